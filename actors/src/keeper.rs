//! Keeps the node's cluster map: merges new facts, writes the map to disk, publishes it, and exchanges it with peers.
//!
//! Facts go into a draft. The rest of the node, its peers and operators only ever see a map that is on disk, so no crash
//! takes back what they have seen. Everything here runs on the main thread, except for the writing.
//!
//! The node sends its map to a peer when their link goes up, and to a random peer once a second. A change that begins here
//! goes to all peers at once. One that came from a peer goes to a few, because its source has told the others; unless it
//! concerns a group, about which the others may not believe the source. [`Trust`] decides what is believed.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId, Origin};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::members::ClusterDone;
use drachma_protocol::message::operator::OperatorAnswer;
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult, GroupFact, Merged, NodeFact};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::placement::trust::{Hosted, Trust};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Date;
use drachma_protocol::wire::frame::Kind;
use tokio::sync::{Notify, watch};
use tokio::time::MissedTickBehavior;

use crate::counters::Counters;
use crate::mailbox::GatewayMailbox;
use crate::shell::{Log, blocking};
use crate::transport::Links;

/// Interval between two maps to random peers.
const GOSSIP: Duration = Duration::from_secs(1);
/// The number of random peers that get a change which came from a peer.
const FORWARDS: usize = 2;
/// Maximum number of different conflicts that are logged.
const CONFLICTS: usize = 256;

/// The owner of the node's cluster map.
pub(crate) struct MapKeeper {
    node: NodeId,
    draft: RefCell<Draft>,
    trust: RefCell<Trust>,
    /// The replicas in the log, which the host keeps up to date.
    pub(crate) hosted: RefCell<Hosted>,
    wake: Notify,
    saved: watch::Sender<Arc<ClusterMap>>,
    links: Rc<Links>,
    counters: Arc<Counters>,
    // Each is logged once, although peers keep sending it.
    conflicts: RefCell<BTreeSet<String>>,
}

#[derive(Default)]
struct Draft {
    map: ClusterMap,
    // Where the changes since the last write came from; `None` if there are none.
    news: Option<Source>,
    // The orders that are answered after the next write.
    orders: Vec<(Origin, ClusterResult)>,
}

/// The source of a change, in the order of precedence.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Source {
    Peer,
    Here,
}

impl MapKeeper {
    /// A keeper of the map in `saved`, which it sends over `links`.
    pub(crate) fn new(
        node: NodeId,
        saved: watch::Sender<Arc<ClusterMap>>,
        links: Rc<Links>,
        counters: Arc<Counters>,
    ) -> MapKeeper {
        let draft = RefCell::new(Draft { map: ClusterMap::clone(&saved.borrow()), ..Draft::default() });
        let (trust, hosted) = (RefCell::new(Trust::new(node)), RefCell::default());
        MapKeeper {
            node,
            draft,
            trust,
            hosted,
            wake: Notify::new(),
            saved,
            links,
            counters,
            conflicts: RefCell::default(),
        }
    }

    /// Merges what is believed of a peer's valid map, and sends the peer the reports that it lacks.
    pub(crate) fn merge(&self, from: Option<NodeId>, map: &ClusterMap) {
        self.counters.maps_received.bump();
        let Some(from) = from else {
            // Without TLS, any caller could let these nodes join.
            let nodes = ClusterMap { nodes: map.present_nodes().cloned().collect(), ..ClusterMap::default() };
            return self.change(Source::Peer, |draft| draft.merge(&nodes));
        };
        self.change(Source::Peer, |draft| self.trust.borrow_mut().on_map(draft, &self.hosted.borrow(), from, map));
        let groups = self.trust.borrow().reports_for(&self.saved.borrow(), map);
        if !groups.is_empty() {
            self.links.send_map(Kind::Report, &[from], &ClusterMap { groups, ..ClusterMap::default() });
        }
    }

    /// Merges the reports of a peer's replicas.
    pub(crate) fn merge_reports(&self, from: NodeId, reports: &[GroupFact]) {
        self.change(Source::Peer, |draft| {
            self.trust.borrow_mut().on_reports(draft, &self.hosted.borrow(), from, reports)
        });
    }

    /// See [`ClusterMap::is_member`]. By the draft, so that a slow disk does not keep out a new member.
    pub(crate) fn is_member(&self, group: GroupId, node: NodeId) -> bool {
        self.draft.borrow().map.is_member(group, node)
    }

    /// See [`Trust::unverified`].
    pub(crate) fn unverified(&self) -> Vec<(GroupId, NodeId)> {
        self.trust.borrow().unverified().collect()
    }

    /// See [`Trust::take_confirmation`].
    pub(crate) fn take_confirmation(&self, group: GroupId) -> bool {
        self.trust.borrow_mut().take_confirmation(group)
    }

    /// Merges a fact from a replica of this node.
    pub(crate) fn learn_group(&self, fact: &GroupFact) {
        self.change(Source::Here, |draft| self.trust.borrow_mut().on_own_report(draft, &self.hosted.borrow(), fact));
    }

    /// Merges owners from a role of this node.
    pub(crate) fn learn_owners(&self, owners: Vec<Ownership>) {
        self.change(Source::Here, |draft| merged(draft.learn_owners(owners)));
    }

    /// Records the address with which the node starts.
    pub(crate) fn assert_address(&self, address: &str, now: Date) {
        self.change(Source::Here, |draft| merged(draft.assert_address(self.node, address, None, now)));
    }

    /// Handles a peer that says that this node was removed, in place of sending its map.
    pub(crate) fn learn_removal(&self, from: NodeId) {
        self.change(Source::Peer, |draft| self.trust.borrow().on_removal(draft, from));
    }

    /// Carries out an operator's order. It is answered when the map is on disk, also if it only repeats an earlier one.
    pub(crate) fn order(&self, origin: Origin, order: ClusterOrder) {
        let mut draft = self.draft.borrow_mut();
        let before = draft.map.clone();
        let result = draft.map.order(order);
        if draft.map != before {
            draft.news = Some(Source::Here);
        }
        draft.orders.push((origin, result));
        self.wake.notify_one();
    }

    /// Sends the map to a peer whose link has come up.
    pub(crate) fn greet(&self, peer: NodeId) {
        self.links.send_map(Kind::Cluster, &[peer], &self.saved.borrow());
    }

    fn change(&self, source: Source, change: impl FnOnce(&mut ClusterMap) -> Merged) {
        let mut draft = self.draft.borrow_mut();
        let Merged { is_new, conflicts } = change(&mut draft.map);
        if is_new {
            draft.news = draft.news.max(Some(source));
            self.wake.notify_one();
        }
        let mut known = self.conflicts.borrow_mut();
        for conflict in conflicts {
            self.counters.map_conflicts.bump();
            if known.len() < CONFLICTS && known.insert(conflict.clone()) {
                tracing::error!(node = %self.node, "conflict in the cluster map: {conflict}");
            }
        }
    }

    /// Writes and spreads changes until it is dropped.
    pub(crate) async fn run(self: Rc<Self>, log: Arc<dyn Log>, gateway: GatewayMailbox, seed: u64) {
        let mut rng = Rng::new(seed);
        let mut gossip = tokio::time::interval_at(tokio::time::Instant::now() + GOSSIP, GOSSIP);
        gossip.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.wake.notified() => {}
                _ = gossip.tick() => {
                    let peers = Vec::from_iter(self.trust.borrow_mut().next_round(&self.draft.borrow().map));
                    self.links.send_map(Kind::Cluster, &peers, &self.saved.borrow());
                    self.spread(1, &mut rng);
                    continue;
                }
            }
            let (news, orders) = {
                let mut draft = self.draft.borrow_mut();
                (
                    draft.news.take().map(|source| (source, Arc::new(draft.map.clone()))),
                    std::mem::take(&mut draft.orders),
                )
            };
            if let Some((source, map)) = news {
                let written = map.clone();
                if blocking(&log, move |log| log.save_map(&written)).await.is_err() {
                    return;
                }
                self.counters.maps_written.bump();
                let old = self.saved.send_replace(map.clone());
                self.tell(&old, &map);
                self.spread(
                    if source == Source::Here || old.groups != map.groups { usize::MAX } else { FORWARDS },
                    &mut rng,
                );
            }
            if !orders.is_empty() {
                let answer = |result| Response::Operator(OperatorAnswer::ChangeCluster(ClusterDone { result }));
                gateway.deliver(orders.into_iter().map(|(origin, result)| (origin, answer(result))).collect());
            }
        }
    }

    /// Sends the map to at most `count` random peers that are reachable.
    fn spread(&self, count: usize, rng: &mut Rng) {
        let mut peers: Vec<NodeId> =
            self.links.states().into_iter().filter_map(|(node, up)| up.then_some(node)).collect();
        while peers.len() > count {
            peers.swap_remove(rng.below(peers.len() as u64) as usize);
        }
        self.links.send_map(Kind::Cluster, &peers, &self.saved.borrow());
    }

    /// Logs what has changed about nodes and groups.
    fn tell(&self, old: &ClusterMap, new: &ClusterMap) {
        let node = self.node;
        let is_known = |fact: &NodeFact| {
            old.node(fact.node).is_some_and(|old| (&old.address, old.is_removed) == (&fact.address, fact.is_removed))
        };
        for fact in new.nodes.iter().filter(|fact| !is_known(fact)) {
            tracing::info!(%node, peer = %fact.node, address = fact.address, removed = fact.is_removed, "cluster map");
        }
        for fact in new.groups.iter().filter(|fact| old.group(fact.group) != Some(fact)) {
            let nodes = fact.nodes().map(|node| node.to_string()).collect::<Vec<_>>().join(",");
            tracing::info!(%node, group = %fact.group, stage = ?fact.stage, version = fact.version.0, nodes, "cluster map");
        }
    }
}

fn merged(is_new: bool) -> Merged {
    Merged { is_new, conflicts: Vec::new() }
}

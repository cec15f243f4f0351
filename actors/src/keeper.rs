//! Keeps the node's cluster map: merges new facts, writes the map to disk, publishes it, and exchanges it with peers.
//!
//! Facts go into a draft. The rest of the node, its peers and operators only ever see a map that is on disk, so no crash
//! takes back what they have seen. Everything here runs on the main thread, except for the writing.
//!
//! The node sends its map to a peer when their link goes up, and to a random peer once a second. A change that begins here
//! goes to all peers at once. One that came from a peer goes to a few, because its source has told the others.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::members::ClusterDone;
use drachma_protocol::message::operator::OperatorAnswer;
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult, GroupFact, Merged, NodeFact};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Date;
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
        MapKeeper { node, draft, wake: Notify::new(), saved, links, counters, conflicts: RefCell::default() }
    }

    /// Merges the valid map of a peer.
    pub(crate) fn merge(&self, map: &ClusterMap) {
        self.counters.maps_received.bump();
        self.change(Source::Peer, |draft| draft.merge(map));
    }

    /// Merges a fact from a replica of this node.
    pub(crate) fn learn_group(&self, fact: &GroupFact) {
        self.change(Source::Here, |draft| draft.learn_group(fact));
    }

    /// Merges owners from a role of this node.
    pub(crate) fn learn_owners(&self, owners: Vec<Ownership>) {
        self.change(Source::Here, |draft| merged(draft.learn_owners(owners)));
    }

    /// Records the address with which the node starts.
    pub(crate) fn assert_address(&self, address: &str, now: Date) {
        self.change(Source::Here, |draft| merged(draft.assert_address(self.node, address, now)));
    }

    /// Records that this node was removed, as a peer has said in place of sending its map.
    pub(crate) fn learn_removal(&self) {
        self.change(Source::Peer, |draft| {
            let own = draft.nodes.iter_mut().find(|fact| fact.node == self.node);
            merged(own.is_some_and(|fact| !std::mem::replace(&mut fact.is_removed, true)))
        });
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
        self.links.send_map(&[peer], &self.saved.borrow());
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
                self.tell(&self.saved.send_replace(map.clone()), &map);
                self.spread(if source == Source::Here { usize::MAX } else { FORWARDS }, &mut rng);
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
        self.links.send_map(&peers, &self.saved.borrow());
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

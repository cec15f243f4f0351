//! Runs the node's [`Keeper`]: writes its cluster map to disk, publishes it, and sends its messages. Everything here runs on the
//! main thread, except for the writing.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use drachma_protocol::ids::{GroupId, NodeId, Origin};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::Response;
use drachma_protocol::message::members::ClusterDone;
use drachma_protocol::message::operator::OperatorAnswer;
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult, NodeFact};
use drachma_protocol::placement::keeper::{Keeper, MapMessage, Output, ROUND};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::placement::trust::Hosted;
use drachma_protocol::role::Input;
use tokio::sync::{Notify, watch};
use tokio::time::MissedTickBehavior;

use crate::clock::duration;
use crate::counters::Counters;
use crate::mailbox::{Learned, MailboxRegistry};
use crate::shell::{Log, blocking};
use crate::transport::Links;

/// Maximum number of different conflicts that are logged.
const CONFLICTS: usize = 256;

/// The owner of the node's cluster map.
pub(crate) struct MapKeeper {
    node: NodeId,
    keeper: RefCell<Keeper>,
    /// The replicas in the log, which the host keeps up to date.
    pub(crate) hosted: RefCell<Hosted>,
    // The map to write next, and the signal that there is one.
    unwritten: Cell<Option<Arc<ClusterMap>>>,
    wake: Notify,
    // The orders that wait for the disk, each with the number of writes that it still needs.
    orders: RefCell<Vec<(u64, Origin, ClusterResult)>>,
    saved: watch::Sender<Arc<ClusterMap>>,
    links: Rc<Links>,
    registry: MailboxRegistry,
    counters: Arc<Counters>,
    // Each is logged once, although peers keep sending it.
    conflicts: RefCell<BTreeSet<String>>,
}

impl MapKeeper {
    /// A keeper of the map in `saved`, which it sends over `links`.
    pub(crate) fn new(
        (node, seed): (NodeId, u64),
        saved: watch::Sender<Arc<ClusterMap>>,
        links: Rc<Links>,
        registry: MailboxRegistry,
        counters: Arc<Counters>,
    ) -> MapKeeper {
        let keeper = RefCell::new(Keeper::new(node, saved.borrow().clone(), seed));
        let (hosted, unwritten, wake, orders, conflicts) = Default::default();
        MapKeeper { node, keeper, hosted, unwritten, wake, orders, saved, links, registry, counters, conflicts }
    }

    /// See [`Keeper::draft`].
    pub(crate) fn draft(&self) -> Ref<'_, ClusterMap> {
        Ref::map(self.keeper.borrow(), Keeper::draft)
    }

    /// See [`Keeper::unverified`].
    pub(crate) fn unverified(&self) -> Vec<(GroupId, NodeId)> {
        self.keeper.borrow().unverified()
    }

    /// Calls the keeper with the node's replicas, and executes its outputs.
    pub(crate) fn with<T>(&self, call: impl FnOnce(&mut Keeper, &Hosted) -> T) -> T {
        let result = call(&mut self.keeper.borrow_mut(), &self.hosted.borrow());
        let next = || self.keeper.borrow_mut().pop();
        std::iter::from_fn(next).for_each(|output| self.execute(output));
        result
    }

    /// Handles a message of another node; `from` is `None` for an introduction without TLS.
    pub(crate) fn on_message(&self, from: Option<NodeId>, message: &MapMessage) {
        match message {
            MapMessage::Map(_) => self.counters.maps_received.bump(),
            MapMessage::Digest(_) => self.counters.map_digests_received.bump(),
            _ => self.counters.map_updates_received.bump(),
        }
        self.with(|keeper, hosted| match (from, message) {
            (Some(from), message) => keeper.on_message(hosted, from, message),
            (None, MapMessage::Map(map)) => keeper.on_introduction(map),
            (None, _) => {}
        });
    }

    /// Executes an operator's order. It is answered when the map is on disk, also if it only repeats an earlier one.
    pub(crate) fn order(&self, origin: Origin, order: ClusterOrder) {
        let (result, writes) = self.with(|keeper, _| (keeper.order(order), keeper.writes_left()));
        self.orders.borrow_mut().push((writes, origin, result));
        self.answer_orders();
    }

    /// Gives owners to the coordinator of a group.
    pub(crate) fn tell_owners(&self, group: GroupId, owners: &[Ownership]) {
        if !owners.is_empty() {
            // The placement group has no coordinator.
            let _ = self.registry.deliver(group, RoleKind::Coordinator, vec![Input::Owners(owners.to_vec())]);
        }
    }

    fn execute(&self, output: Output) {
        match output {
            Output::Send(nodes, message) => self.links.send_frame(message.kind(), &nodes, &message),
            Output::Owners(owners) => {
                self.registry.groups().into_iter().for_each(|group| self.tell_owners(group, &owners));
                self.registry.gateway().learn(Learned::Owners(owners));
            }
            Output::Save(map) => {
                self.unwritten.set(Some(map));
                self.wake.notify_one();
            }
            Output::Conflict(conflict) => {
                self.counters.map_conflicts.bump();
                let mut known = self.conflicts.borrow_mut();
                if known.len() < CONFLICTS && known.insert(conflict.clone()) {
                    tracing::error!(node = %self.node, "conflict in the cluster map: {conflict}");
                }
            }
        }
    }

    fn answer_orders(&self) {
        let answer =
            |(_, origin, result)| (origin, Response::Operator(OperatorAnswer::ChangeCluster(ClusterDone { result })));
        let replies: Vec<_> =
            self.orders.borrow_mut().extract_if(.., |(writes, ..)| *writes == 0).map(answer).collect();
        if !replies.is_empty() {
            self.registry.gateway().deliver(replies);
        }
    }

    /// Writes the map and begins rounds, until it is dropped or the log is closed.
    pub(crate) async fn run(self: Rc<Self>, log: Arc<dyn Log>) {
        let mut rounds = tokio::time::interval_at(tokio::time::Instant::now() + duration(ROUND), duration(ROUND));
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let is_up = |node| !self.links.is_down(node);
        loop {
            tokio::select! {
                () = self.wake.notified() => {}
                _ = rounds.tick() => self.with(|keeper, _| keeper.next_round(is_up)),
            }
            let Some(map) = self.unwritten.take() else { continue };
            let written = map.clone();
            if blocking(&log, move |log| log.save_map(&written)).await.is_err() {
                return;
            }
            self.counters.maps_written.bump();
            self.log_changes(&self.saved.send_replace(map.clone()), &map);
            self.with(|keeper, _| keeper.on_saved(is_up));
            self.orders.borrow_mut().iter_mut().for_each(|(writes, ..)| *writes -= 1);
            self.answer_orders();
        }
    }

    /// Logs what has changed about nodes and groups.
    fn log_changes(&self, old: &ClusterMap, new: &ClusterMap) {
        let node = self.node;
        let is_known = |fact: &NodeFact| {
            old.node(fact.node).is_some_and(|old| *old == NodeFact { version: old.version, ..fact.clone() })
        };
        for NodeFact { node: peer, address, zone, is_removed, .. } in new.nodes.iter().filter(|fact| !is_known(fact)) {
            tracing::info!(%node, %peer, address, zone, removed = is_removed, "cluster map");
        }
        for fact in new.groups.iter().filter(|fact| old.group(fact.group) != Some(fact)) {
            let nodes = fact.nodes().map(|node| node.to_string()).collect::<Vec<_>>().join(",");
            tracing::info!(%node, group = %fact.group, stage = ?fact.stage, version = fact.version.0, nodes, "cluster map");
        }
    }
}

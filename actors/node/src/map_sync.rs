//! Runs the node's [`ClusterMapSync`]: writes its cluster map and access list to disk, publishes them, and sends its
//! messages. Everything here runs on the main thread, except for the writing.
//!
//! The map consists of *facts*, each a versioned statement about one node or group. An *order* is an operator's request
//! to change it. The *draft* is the newest map in memory, which may not be on disk yet.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use drachma_actors::gossip::access::AccessLag;
use drachma_actors::gossip::{ClusterMapSync, MapSyncOutput, ROUND};
use drachma_actors::role::Input;
use drachma_protocol::ids::{GroupId, NodeId, Origin};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::Response;
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::message::members::ClusterDone;
use drachma_protocol::message::operator::OperatorAnswer;
use drachma_protocol::placement::access::{AccessList, AccessVersion};
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult, NodeFact};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::placement::trust::HostedReplicas;
use tokio::sync::{Notify, watch};
use tokio::time::MissedTickBehavior;

use crate::process::clock::duration;
use crate::process::counters::Counters;
use crate::process::random_u64;
use crate::roles::mailbox::{MailboxRegistry, MapDiscovery};
use crate::security::Security;
use crate::storage::{NodeStorage, StoredAccess, blocking};
use crate::transport::Links;

/// Maximum number of different conflicts that are logged.
const MAX_LOGGED_CONFLICTS: usize = 256;
/// How long a starting node waits for the newest access list before it admits users, and how often it checks.
const ACCESS_WAIT: Duration = Duration::from_secs(2);
const ACCESS_POLL: Duration = Duration::from_millis(5);

/// The owner of the node's cluster map.
pub(crate) struct MapSyncDriver {
    node: NodeId,
    sync: RefCell<ClusterMapSync>,
    /// The replicas in the log, which the host keeps up to date.
    pub(crate) hosted: RefCell<HostedReplicas>,
    // The map to write next, and the signal that there is one.
    unsaved_map: Cell<Option<Arc<ClusterMap>>>,
    map_changed: Notify,
    // The same for the access list.
    unsaved_access: Cell<Option<Arc<AccessList>>>,
    access_changed: Notify,
    orders: RefCell<Vec<UnsavedOrder>>,
    saved: watch::Sender<Arc<ClusterMap>>,
    links: Rc<Links>,
    registry: MailboxRegistry,
    counters: Arc<Counters>,
    // The conflicts that were logged. Each is logged once, although peers keep sending it.
    conflicts: RefCell<BTreeSet<String>>,
}

/// An order that is answered once the map has been saved `writes_left` more times.
struct UnsavedOrder {
    origin: Origin,
    result: ClusterResult,
    writes_left: u64,
}

impl MapSyncDriver {
    /// Synchronises the map in `saved` with the peers, over `links`.
    pub(crate) fn new(
        node: NodeId,
        saved: watch::Sender<Arc<ClusterMap>>,
        links: Rc<Links>,
        registry: MailboxRegistry,
        counters: Arc<Counters>,
    ) -> MapSyncDriver {
        let sync = RefCell::new(ClusterMapSync::new(node, saved.borrow().clone(), random_u64()));
        MapSyncDriver {
            node,
            sync,
            hosted: RefCell::default(),
            unsaved_map: Cell::default(),
            map_changed: Notify::new(),
            unsaved_access: Cell::default(),
            access_changed: Notify::new(),
            orders: RefCell::default(),
            saved,
            links,
            registry,
            counters,
            conflicts: RefCell::default(),
        }
    }

    /// See [`ClusterMapSync::draft`].
    pub(crate) fn draft(&self) -> Ref<'_, ClusterMap> {
        Ref::map(self.sync.borrow(), ClusterMapSync::draft)
    }

    /// See [`ClusterMapSync::unverified`].
    pub(crate) fn unverified(&self) -> Vec<(GroupId, NodeId)> {
        self.sync.borrow().unverified()
    }

    /// The access list on the node's disk.
    pub(crate) fn access_list(&self) -> Option<Arc<AccessList>> {
        self.sync.borrow().access().held().cloned()
    }

    /// How the node's access list lags behind the cluster's, if it does.
    pub(crate) fn access_lag(&self) -> Option<AccessLag> {
        let missing = self.access_list().is_none().then_some(AccessLag::Missing);
        missing.or_else(|| self.sync.borrow().access().lag(&self.draft()))
    }

    /// Whether the node knows of a newer list, and cannot get it.
    pub(crate) fn is_access_outdated(&self) -> bool {
        self.sync.borrow().access().is_outdated(&self.draft())
    }

    /// Whether the node knows that the cluster has a list.
    pub(crate) fn knows_of_access_list(&self) -> bool {
        self.sync.borrow().access().knows_of_list(&self.draft())
    }

    /// A peer with a later list of a replaced placement group, and that list's version.
    pub(crate) fn missed_access(&self) -> Option<(NodeId, AccessVersion)> {
        self.sync.borrow().access().missed(&self.draft())
    }

    /// Calls the state machine with the node's replicas, and executes its outputs.
    pub(crate) fn with<T>(&self, call: impl FnOnce(&mut ClusterMapSync, &HostedReplicas) -> T) -> T {
        let result = call(&mut self.sync.borrow_mut(), &self.hosted.borrow());
        let next = || self.sync.borrow_mut().pop();
        for output in std::iter::from_fn(next) {
            self.execute(output);
        }
        result
    }

    /// Handles a message of another node; `from` is `None` for an introduction without TLS.
    pub(crate) fn on_message(&self, from: Option<NodeId>, message: &MapMessage) {
        match message {
            MapMessage::Map(_) => self.counters.maps_received.increment(),
            MapMessage::Digest(_) => self.counters.map_digests_received.increment(),
            _ => self.counters.map_updates_received.increment(),
        }
        self.with(|sync, hosted| match (from, message) {
            (Some(from), message) => sync.on_message(hosted, from, message),
            (None, MapMessage::Map(map)) => sync.on_introduction(map),
            (None, _) => {}
        });
    }

    /// Executes an operator's order. It is answered when the map is on disk, also if it only repeats an earlier one.
    pub(crate) fn order(&self, origin: Origin, order: ClusterOrder) {
        let (result, writes_left) = self.with(|sync, _| (sync.order(order), sync.writes_left()));
        self.orders.borrow_mut().push(UnsavedOrder { origin, result, writes_left });
        self.answer_orders();
    }

    /// Sends the owners of shards to a group's coordinator.
    pub(crate) fn send_owners(&self, group: GroupId, owners: &[Ownership]) {
        if !owners.is_empty() {
            // The placement group has no coordinator.
            let _ = self.registry.deliver(group, RoleKind::Coordinator, vec![Input::Owners(owners.to_vec())]);
        }
    }

    fn execute(&self, output: MapSyncOutput) {
        match output {
            MapSyncOutput::Send(nodes, message) => {
                self.links.send_encoded(&nodes, |out, version| message.encode_frame(out, version))
            }
            MapSyncOutput::Owners(owners) => {
                for group in self.registry.groups() {
                    self.send_owners(group, &owners);
                }
                self.registry.gateway().learn(MapDiscovery::Owners(owners));
            }
            MapSyncOutput::Save(map) => {
                self.unsaved_map.set(Some(map));
                self.map_changed.notify_one();
            }
            MapSyncOutput::Access(list) => {
                self.unsaved_access.set(Some(list));
                self.access_changed.notify_one();
            }
            MapSyncOutput::Conflict(conflict) => {
                self.counters.map_conflicts.increment();
                let mut known = self.conflicts.borrow_mut();
                if known.len() < MAX_LOGGED_CONFLICTS && known.insert(conflict.clone()) {
                    tracing::error!(node = %self.node, "conflict in the cluster map: {conflict}");
                }
            }
        }
    }

    fn answer_orders(&self) {
        let answer = |UnsavedOrder { origin, result, .. }| {
            (origin, Response::Operator(OperatorAnswer::ChangeCluster(ClusterDone { result })))
        };
        let replies: Vec<_> =
            self.orders.borrow_mut().extract_if(.., |order| order.writes_left == 0).map(answer).collect();
        if !replies.is_empty() {
            self.registry.gateway().deliver(replies);
        }
    }

    /// Saves the map and starts the gossip rounds, until it is dropped or the log is closed.
    pub(crate) async fn run(self: Rc<Self>, log: Arc<dyn NodeStorage>) {
        let mut rounds = tokio::time::interval_at(tokio::time::Instant::now() + duration(ROUND), duration(ROUND));
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let is_up = |node| !self.links.is_down(node);
        loop {
            tokio::select! {
                () = self.map_changed.notified() => {}
                _ = rounds.tick() => self.with(|sync, _| sync.next_round(is_up)),
            }

            // Publish a map only once it is durable, because the node creates and deletes replicas by it.
            let Some(map) = self.unsaved_map.take() else { continue };
            let written = map.clone();
            if blocking(&log, move |log| log.save_map(&written)).await.is_err() {
                return;
            }
            self.counters.maps_written.increment();
            self.log_changes(&self.saved.send_replace(map.clone()), &map);
            self.with(|sync, _| sync.on_saved(is_up));
            for order in self.orders.borrow_mut().iter_mut() {
                order.writes_left -= 1;
            }
            self.answer_orders();
        }
    }

    /// Puts the stored access list and denials in force, and asks for a newer list.
    pub(crate) fn load_access(&self, StoredAccess { list, denials }: StoredAccess, security: Option<&Security>) {
        let is_usable = |list: &Arc<AccessList>| security.is_none_or(|security| activate_access_list(security, list));
        let list = list.filter(is_usable);
        self.with(|sync, _| sync.on_stored_access(list));
        let Some(security) = security else { return };
        security.deny(denials.iter().filter_map(|denial| denial.parse().ok()));
        if self.access_list().is_none() {
            tracing::warn!(node = %self.node, "admits no users until it has fetched the access list");
        }
    }

    /// Waits until the node has the newest access list, but at most for [`ACCESS_WAIT`].
    pub(crate) async fn wait_for_access(&self) {
        let end = tokio::time::Instant::now() + ACCESS_WAIT;
        let is_settled = || self.sync.borrow().access().is_settled(&self.draft(), |node| !self.links.is_down(node));
        while !is_settled() {
            if tokio::time::Instant::now() >= end {
                tracing::warn!(node = %self.node, "the placement group has not confirmed this node's access list");
                return;
            }
            tokio::time::sleep(ACCESS_POLL).await;
        }
    }

    /// Puts new access lists in force and writes them, until it is dropped or the log is closed.
    pub(crate) async fn store_access(self: Rc<Self>, log: Arc<dyn NodeStorage>, security: Option<Arc<Security>>) {
        loop {
            self.access_changed.notified().await;
            let Some(list) = self.unsaved_access.take() else { continue };
            let written = list.clone();
            let security = security.clone();
            // Activate it before saving it, so that a slow disk delays no revocation.
            let store = move |log: &dyn NodeStorage| {
                if security.is_none_or(|security| activate_access_list(&security, &written)) {
                    log.save_access(written).map(|()| true)
                } else {
                    Ok(false)
                }
            };
            match blocking(&log, store).await {
                Ok(true) => {
                    tracing::info!(
                        target: "audit",
                        node = %self.node,
                        version = %list.version,
                        "stored an access list"
                    );
                    self.with(|sync, _| sync.on_access_saved(list));
                }
                Ok(false) => {}
                Err(_) => return,
            }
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
            tracing::info!(
                %node,
                group = %fact.group,
                stage = ?fact.stage,
                version = fact.version.0,
                nodes,
                "cluster map"
            );
        }
    }
}

/// Returns false if this node cannot parse the list, for example because it has another version or `[tls] domain`.
fn activate_access_list(security: &Security, list: &AccessList) -> bool {
    let result = security.set_list(list.text.clone());
    result.inspect_err(|error| tracing::error!(version = %list.version, %error, "cannot use an access list")).is_ok()
}

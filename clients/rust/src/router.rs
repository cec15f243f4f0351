//! Determines which group owns an account, which node leads the group, and how to reach it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use drachma_protocol::ids::{AccountId, ClusterId, GroupId, NodeId};
use drachma_protocol::message::client::{Call, MapCall, MapDone, Request, Response};
use drachma_protocol::message::hello::{Caller, Hello};
use drachma_protocol::placement::account_locations::{AccountLocator, ClientLocationCache};
use drachma_protocol::placement::map::MovedAccountTally;
use drachma_protocol::placement::routes::Routes;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::backoff::random;
use crate::connection::ConnectionError;
use crate::dial::Dialer;
use crate::hedge::Hedging;
use crate::link::Link;
use crate::maps;
use crate::outage::Outages;
use crate::race::{first_completed, race, within};
use crate::route::{LocateQueue, Route, RoutingContext, RoutingVersion};
use crate::succession::next_leader;

/// Timeout for getting the shard map from a node. The network's allowance is added to this and the next one.
const MAP_TIMEOUT: Duration = Duration::from_millis(500);
/// When all nodes are asked for their maps, the others have this much time left once one has responded.
const MAP_GRACE: Duration = Duration::from_millis(100);
/// Minimum interval at which a client looks for moves because a group does not respond.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which the map is refreshed in any case, so that an idle client still knows some nodes when it needs
/// them.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum pause between two refreshes in the background.
const REFRESH_PAUSE: Duration = Duration::from_millis(25);
/// How long a group must be without a leader to count as down, beyond the network's allowance. An election on slow disks
/// may take longer. Calls that fail fast then end without an outcome, and their callers repeat them.
const DOWN_AFTER: Duration = Duration::from_secs(1);

/// The shard map, the known leaders, and a link to every node.
pub(crate) struct Router {
    state: Arc<Mutex<State>>,
    pub(crate) dialer: Dialer,
    pub(crate) outages: Outages,
    // Counts the refreshes. Locked during one, so that several requests that get `Moved` cause only one.
    refreshed: tokio::sync::Mutex<u64>,
    // Signals that the map seems outdated.
    refresh_requested: Notify,
    // The endpoints that are not addresses in the first map. They may lead to other nodes by now.
    endpoints: Vec<Arc<Link>>,
}

struct State {
    map: Arc<MapDone>,
    routes: Routes,
    links: BTreeMap<NodeId, Arc<Link>>,
    operator_links: BTreeMap<NodeId, Arc<Link>>,
    confirmed: BTreeMap<GroupId, ConfirmedLeader>,
    // Signals that `confirmed` has another node for some group.
    leader_changed: Arc<Notify>,
    // The last search for a successor in each group.
    watches: BTreeMap<GroupId, AbortOnDropHandle<()>>,
    // Nodes that left requests without a response and have sent nothing since, in any group. They are tried last.
    silent: BTreeSet<NodeId>,
    hedging: Hedging,
    refreshes: u64,
    // See `RoutingVersion::version`.
    version: u64,
    // For each group, the first version without the shard or account that it lost last.
    losses: BTreeMap<GroupId, u64>,
    // Whether the map shows that any account has ever moved.
    has_moved_accounts: bool,
    locations: ClientLocationCache,
    to_locate: LocateQueue,
    next_probe: Instant,
    // The node whose response has last suggested that the map is outdated.
    refresh_source: Option<NodeId>,
}

struct ConfirmedLeader {
    node: NodeId,
    // When it last responded, or was named as the successor of a silent node.
    at: Instant,
}

impl State {
    fn routing_version(&self) -> RoutingVersion {
        RoutingVersion { epoch: self.map.map.epoch, version: self.version, refreshes: self.refreshes }
    }

    fn owner_of(&self, account: AccountId) -> Option<GroupId> {
        self.locations.owner_of(&self.map.map, account)
    }

    /// Records the locations that a node has reported for the accounts `asked`.
    fn locate(&mut self, asked: &[AccountId], response: &MapDone) {
        let before: Vec<Option<GroupId>> = asked.iter().map(|account| self.owner_of(*account)).collect();
        if self.locations.learn(asked, &response.map, &response.located) {
            self.version += 1;
            for (account, before) in asked.iter().zip(before) {
                if self.owner_of(*account) != before {
                    self.losses.extend(before.map(|group| (group, self.version)));
                }
            }
        }
    }

    fn links_of<'a>(&self, groups: impl Iterator<Item = &'a GroupId>) -> Vec<Arc<Link>> {
        let nodes: BTreeSet<NodeId> = groups.flat_map(|group| self.routes.voters(*group)).collect();
        nodes.iter().filter_map(|node| self.links.get(node).cloned()).collect()
    }

    /// Whether a node is tried after the others: because it is silent, or connecting to it last failed.
    fn is_suspect(&self, node: NodeId) -> bool {
        self.silent.contains(&node) || self.links.get(&node).is_none_or(|link| link.has_failed())
    }

    fn seems_down(&self, group: GroupId) -> bool {
        let nodes = self.routes.nodes(group);
        let is_lost = |node: &NodeId| self.silent.contains(node) || self.routes.cannot_lead(group, *node);
        // A group that was closed has no nodes, and its requests must go on to find their new group.
        !nodes.is_empty() && (self.routes.unavailable(group) || nodes.iter().all(is_lost))
    }

    fn confirm_leader(&mut self, group: GroupId, node: NodeId) {
        self.mark_responsive(node);
        self.routes.confirm(group, node);
        if self
            .confirmed
            .insert(group, ConfirmedLeader { node, at: Instant::now() })
            .is_none_or(|before| before.node != node)
        {
            self.leader_changed.notify_waiters();
        }
    }

    /// Another node than `node` that has led `group` since `sent`.
    fn successor(&self, group: GroupId, node: NodeId, sent: Instant) -> Option<NodeId> {
        self.confirmed.get(&group).filter(|leader| leader.node != node && leader.at >= sent).map(|leader| leader.node)
    }

    fn mark_responsive(&mut self, node: NodeId) {
        if !self.silent.is_empty() {
            self.silent.remove(&node);
        }
    }
}

impl Router {
    /// A router for a valid `map`. `dialer` knows the cluster. `responder` has just responded, so it is tried first in
    /// its groups.
    pub(crate) fn new(map: MapDone, dialer: Dialer, responder: NodeId, endpoints: &[String]) -> Router {
        let mut routes = Routes::new([]);
        for group in map.all_groups() {
            routes.set(group.group, &group.nodes, &group.witnesses);
            routes.confirm(group.group, responder);
        }
        let others = endpoints.iter().filter(|endpoint| map.nodes.iter().all(|known| known.address != **endpoint));
        let link = |endpoint: &String| Arc::new(Link::new(endpoint.clone(), dialer.clone(), None, Box::new(|_| {})));
        let endpoints = others.map(link).collect();
        let nearest = map.nodes.iter().map(|known| dialer.round_trips.to(&known.address)).min();
        let state = State {
            routes,
            has_moved_accounts: has_moved_accounts(&map),
            map: Arc::new(map),
            links: BTreeMap::new(),
            operator_links: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            leader_changed: Arc::default(),
            watches: BTreeMap::new(),
            silent: BTreeSet::new(),
            hedging: Hedging::new(nearest.unwrap_or_default()),
            refreshes: 0,
            version: 0,
            losses: BTreeMap::new(),
            locations: ClientLocationCache::default(),
            to_locate: LocateQueue::default(),
            next_probe: Instant::now(),
            refresh_source: None,
        };
        let refreshed = tokio::sync::Mutex::new(0);
        let refresh_requested = Notify::new();
        let outages = Outages::default();
        let router =
            Router { state: Arc::new(Mutex::new(state)), dialer, outages, refreshed, refresh_requested, endpoints };
        router.update_links(&mut router.state());
        router
    }

    // No panic can leave the state inconsistent, so a poisoned lock is still usable.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn map(&self) -> Arc<MapDone> {
        Arc::clone(&self.state().map)
    }

    pub(crate) fn version(&self) -> RoutingVersion {
        self.state().routing_version()
    }

    /// Reads both under one lock, so that the version is that of the map.
    pub(crate) fn versioned_map(&self) -> (Arc<MapDone>, RoutingVersion) {
        let state = self.state();
        (Arc::clone(&state.map), state.routing_version())
    }

    /// Routes a request with these accounts.
    pub(crate) fn route(&self, accounts: impl IntoIterator<Item = AccountId>) -> Route {
        let accounts: Vec<_> = accounts.into_iter().collect();
        let state = self.state();
        let anchors = accounts.iter().take_while(|_| state.has_moved_accounts).map(|account| account.anchor());
        let hosts = anchors.filter_map(|account| Some((account, state.locations.host(account)?))).collect();
        Route {
            map: Arc::clone(&state.map),
            hosts,
            routed: RoutingContext { routed_at: state.routing_version(), accounts },
        }
    }

    /// The groups of a few accounts, without an allocation.
    pub(crate) fn groups_of<const N: usize>(&self, accounts: [AccountId; N]) -> ([Option<GroupId>; N], RoutingVersion) {
        let state = self.state();
        (accounts.map(|account| state.owner_of(account)), state.routing_version())
    }

    /// Whether any account is known to have moved.
    pub(crate) fn has_moved_accounts(&self) -> bool {
        self.state().has_moved_accounts
    }

    /// Whether one of these groups is known to have lost a shard or an account since `routed_at`.
    pub(crate) fn has_lost(&self, groups: &BTreeSet<GroupId>, routed_at: RoutingVersion) -> bool {
        let state = self.state();
        groups.iter().any(|group| state.losses.get(group).is_some_and(|lost| *lost > routed_at.version))
    }

    /// Queues the accounts of a request that gets no response, so that the next probe of the map locates them. They may
    /// have left a group that is down.
    pub(crate) fn queue_locate(&self, routed: &RoutingContext) {
        let mut state = self.state();
        if state.has_moved_accounts {
            state.to_locate.add(&routed.accounts);
        }
    }

    pub(crate) fn is_closed(&self, group: GroupId) -> bool {
        self.state().map.closed.contains(&group)
    }

    /// The next node to try for `group`, except for those that are `excluded`: the probable leader, then the others in
    /// turn. Silent and unreachable nodes come last.
    pub(crate) fn next_node(&self, group: GroupId, excluded: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let state = self.state();
        let target = state.routes.target(group)?;
        if !excluded(target) && !state.silent.contains(&target) {
            return Some(target);
        }
        let nodes = state.routes.nodes(group);
        let (before, after) = nodes.split_at(nodes.iter().position(|node| *node == target)?);
        let in_turn = after.iter().chain(before).copied();
        in_turn.filter(|node| !excluded(*node)).min_by_key(|node| state.is_suspect(*node))
    }

    /// The number of connections that have ended. While it stays the same, no node that this client talks to has
    /// restarted.
    pub(crate) fn disconnections(&self) -> u64 {
        self.dialer.disconnections.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Moves silent and unreachable nodes to the end, and keeps the order otherwise.
    pub(crate) fn sort_responsive_first(&self, nodes: &mut [NodeId]) {
        let state = self.state();
        nodes.sort_by_key(|node| state.is_suspect(*node));
    }

    /// How long to wait for a node before another one gets the request, too.
    pub(crate) fn hedge_delay(&self) -> Duration {
        self.state().hedging.delay()
    }

    /// The time to add to a timeout for a request to one node.
    pub(crate) fn network_allowance(&self) -> Duration {
        self.dialer.round_trips.allowance()
    }

    /// The time to add to a short timeout for a request to a leader, which also waits for its group.
    pub(crate) fn leader_allowance(&self) -> Duration {
        let latency = self.state().hedging.allowance();
        latency + self.network_allowance()
    }

    /// A duration that hardly any response exceeds, as far as measured.
    pub(crate) fn latency_bound(&self) -> Duration {
        self.state().hedging.latency_bound()
    }

    /// Whether another node may be asked concurrently with `node`, which has not responded since `sent`: if another one
    /// has responded as the group's leader since, or the budget allows it.
    pub(crate) fn may_hedge(&self, group: GroupId, node: NodeId, sent: Instant) -> bool {
        let mut state = self.state();
        state.successor(group, node, sent).is_some() || state.hedging.take()
    }

    /// Asks the other nodes of `group` to name the successor of `silent`, which has not responded since `sent`, unless
    /// that is in progress or known.
    pub(crate) fn watch_for_successor(&self, group: GroupId, silent: NodeId, sent: Instant) {
        let mut state = self.state();
        if state.successor(group, silent, sent).is_none() {
            self.watch_for_leader(&mut state, group, Some(silent));
        }
    }

    /// Asks the nodes of `group` to name its leader, unless that is in progress. A `silent` node is not asked, and does
    /// not count as the answer.
    fn watch_for_leader(&self, state: &mut State, group: GroupId, silent: Option<NodeId>) {
        let is_watched = state.watches.get(&group).is_some_and(|watch| !watch.is_finished());
        let Some(former) = silent.or_else(|| state.routes.target(group)).filter(|_| !is_watched) else { return };
        let others = state.routes.nodes(group).iter().filter(|node| Some(**node) != silent);
        let others: Vec<Arc<Link>> = others.filter_map(|node| state.links.get(node).cloned()).collect();
        // Weak, because the task belongs to the state.
        let weak = Arc::downgrade(&self.state);
        let watch = tokio::spawn(async move {
            let successor = next_leader(group, former, others).await.filter(|leader| Some(*leader) != silent);
            if let Some((leader, state)) = successor.zip(weak.upgrade()) {
                state.lock().unwrap_or_else(PoisonError::into_inner).confirm_leader(group, leader);
            }
        });
        state.watches.insert(group, AbortOnDropHandle::new(watch));
    }

    /// Waits until another node than `node` and `except` is known to have led `group` since `sent`.
    pub(crate) async fn successor(
        &self,
        group: GroupId,
        node: NodeId,
        sent: Instant,
        except: Option<NodeId>,
    ) -> NodeId {
        let leader_changed = Arc::clone(&self.state().leader_changed);
        loop {
            // Before the check, so that no signal is missed.
            let signal = leader_changed.notified();
            let successor = self.state().successor(group, node, sent);
            match successor.filter(|leader| Some(*leader) != except) {
                Some(leader) => return leader,
                None => signal.await,
            }
        }
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.dialer.hello.cluster.expect("the Hello contains the cluster")
    }

    /// The voters of a group that have its state.
    pub(crate) fn nodes(&self, group: GroupId) -> Vec<NodeId> {
        self.state().routes.nodes(group).to_vec()
    }

    /// The voters of a group, including witnesses.
    pub(crate) fn voters(&self, group: GroupId) -> Vec<NodeId> {
        self.state().routes.voters(group).collect()
    }

    /// The nodes that serve reads from any replica: the voters that have the state, and the read-only members.
    pub(crate) fn readers(&self, group: GroupId) -> Vec<NodeId> {
        let state = self.state();
        let read_only =
            state.map.groups.iter().filter(|members| members.group == group).flat_map(|members| &members.read_only);
        state.routes.nodes(group).iter().chain(read_only).copied().collect()
    }

    pub(crate) fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        self.state().links.get(&node).cloned()
    }

    /// A separate link to a node for operators' requests.
    pub(crate) fn operator_link(&self, node: NodeId) -> Option<Arc<Link>> {
        let mut state = self.state();
        if let Some(link) = state.operator_links.get(&node) {
            return Some(Arc::clone(link));
        }
        let address = state.links.get(&node)?.address().to_owned();
        let mut dialer = self.dialer.clone();
        dialer.hello.caller = Caller::Operator;
        let link = Arc::new(Link::new(address, dialer, Some(node), Box::new(|_| {})));
        state.operator_links.insert(node, Arc::clone(&link));
        Some(link)
    }

    /// Records that `node` executed a request with this latency.
    pub(crate) fn record_response(&self, node: NodeId, latency: Duration) {
        let mut state = self.state();
        state.hedging.record_latency(latency);
        state.mark_responsive(node);
    }

    /// Records that `node` has sent something.
    pub(crate) fn mark_responsive(&self, node: NodeId) {
        self.state().mark_responsive(node);
    }

    /// Records that `node` responded as the leader of `group`, with this latency.
    pub(crate) fn confirm_leader(&self, group: GroupId, node: NodeId, latency: Duration) {
        let mut state = self.state();
        state.hedging.record_latency(latency);
        state.confirm_leader(group, node);
    }

    /// Records that `node` does not serve `group`, and that `leader` may.
    pub(crate) fn redirect(&self, group: GroupId, node: NodeId, leader: Option<NodeId>, no_quorum: bool) {
        let mut state = self.state();
        state.routes.redirect(group, node, leader, no_quorum);
        let is_unknown = leader.is_some_and(|leader| !state.routes.nodes(group).contains(&leader));
        drop(state);
        if is_unknown {
            self.request_refresh(Some(node));
        }
    }

    /// Records that a request to `node` was not sent, or lost its connection, so that the group's next node is tried.
    pub(crate) fn record_lost_request(&self, group: GroupId, node: NodeId) {
        self.redirect(group, node, None, false);
    }

    /// Requests a background refresh of the map, from `node` if possible, because the map seems outdated.
    pub(crate) fn request_refresh(&self, node: Option<NodeId>) {
        self.state().refresh_source = node;
        self.refresh_requested.notify_one();
    }

    /// Refreshes the map on request, and at intervals. Never returns.
    pub(crate) async fn refresh_loop(self: Arc<Router>) {
        loop {
            let is_requested = timeout(REFRESH_INTERVAL, self.refresh_requested.notified()).await.is_ok();
            let mut nodes = self.nodes_in_random_order();
            {
                let mut state = self.state();
                let first = state.refresh_source.take();
                // A routine refresh is not worth a new connection.
                let is_open = |node: &NodeId| state.links.get(node).is_some_and(|link| link.connection().is_some());
                nodes.sort_by_key(|node| if is_requested { Some(*node) != first } else { !is_open(node) });
            }
            self.learn_from_any(nodes, &[]).await;
            sleep(REFRESH_PAUSE).await;
        }
    }

    /// Records that `node` is overloaded for `group`, which counts as a response.
    pub(crate) fn record_overload(&self, group: GroupId, node: NodeId) {
        let mut state = self.state();
        if let Some(leader) = state.confirmed.get_mut(&group).filter(|leader| leader.node == node) {
            leader.at = Instant::now();
        }
    }

    /// Records that `node` has sent nothing for a while, in any group.
    pub(crate) fn mark_silent(&self, node: NodeId) {
        self.state().silent.insert(node);
    }

    /// Records that `node` has not responded to a request sent at `sent`. If it has responded to others since, only
    /// this request waits, and the node remains the group's preferred one.
    pub(crate) fn record_no_response(&self, group: GroupId, node: NodeId, sent: Instant) {
        let mut state = self.state();
        let served = state.confirmed.get(&group).is_some_and(|leader| leader.node == node && leader.at >= sent);
        if !served && state.routes.target(group) == Some(node) {
            state.routes.on_timeout(group);
        }
    }

    /// Tries to connect to every node of these groups. Their reachability distinguishes unavailable from unknown, and a
    /// node that was down may lead by now.
    pub(crate) fn connect_groups(&self, groups: &BTreeSet<GroupId>) {
        let links = self.state().links_of(groups.iter());
        for link in &links {
            link.start_connecting();
        }
    }

    /// Tries to connect to every node of those groups that seemed unavailable at the last attempt.
    pub(crate) fn reconnect_unavailable(&self, groups: &BTreeSet<GroupId>) {
        let links = {
            let state = self.state();
            state.links_of(groups.iter().filter(|group| state.routes.unavailable(**group)))
        };
        for link in &links {
            link.start_connecting();
        }
    }

    /// Whether `group` seems unavailable from here.
    pub(crate) fn is_unavailable(&self, group: GroupId) -> bool {
        self.state().routes.unavailable(group)
    }

    /// Whether `group` seems unavailable or hangs, and has had no leader for longer than an election. If so, the caller
    /// sends it no request, which would have shown its return. So this looks for that in the background.
    pub(crate) fn check_down(&self, group: GroupId) -> bool {
        if !self.state().seems_down(group) {
            return false;
        }
        let patience = DOWN_AFTER + self.network_allowance();
        self.connect_groups(&BTreeSet::from([group]));
        let mut state = self.state();
        let is_down = state.confirmed.get(&group).is_none_or(|leader| leader.at.elapsed() >= patience);
        if is_down {
            self.watch_for_leader(&mut state, group, None);
        }
        is_down
    }

    /// The reason, if connecting to each node of `group` last failed because of an identity.
    pub(crate) fn refusal(&self, group: GroupId) -> Option<String> {
        let state = self.state();
        state.routes.nodes(group).iter().try_fold(None, |_, node| state.links.get(node)?.refusal().map(Some))?
    }

    /// Refreshes the shard map and locates a request's accounts, at `first` if possible, unless another request does
    /// that meanwhile.
    pub(crate) async fn refresh(&self, RoutingContext { routed_at, accounts }: &RoutingContext, first: Option<NodeId>) {
        let question = self.state().to_locate.add(accounts);
        let mut refreshed = self.refreshed.lock().await;
        let is_done = match &*self.state() {
            state if state.has_moved_accounts && !accounts.is_empty() => state.to_locate.were_asked(accounts, question),
            state => *refreshed > routed_at.refreshes || state.map.map.epoch > routed_at.epoch,
        };
        if is_done {
            return;
        }
        let mut nodes = self.nodes_in_random_order();
        nodes.sort_by_key(|node| Some(*node) != first);
        self.learn_from_any(nodes, accounts).await;
        *refreshed += 1;
        self.state().refreshes = *refreshed;
    }

    /// Whether it is time to probe for changes of the map again. The caller then does so for all requests.
    pub(crate) fn take_probe_turn(&self) -> bool {
        let mut state = self.state();
        let now = Instant::now();
        let is_due = state.next_probe <= now;
        if is_due {
            state.next_probe = now + PROBE_INTERVAL;
        }
        is_due
    }

    /// Asks whether a group that does not respond has lost shards or accounts, or has other members. Its own nodes are
    /// asked last.
    pub(crate) async fn probe_map(&self, silent: GroupId) {
        let mut nodes = self.nodes_in_random_order();
        let members = self.nodes(silent);
        nodes.sort_by_key(|node| members.contains(node));
        self.learn_from_any(nodes, &[]).await;
    }

    /// All nodes, from a random one on, because any of them may have an outdated map. Silent ones come last.
    fn nodes_in_random_order(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.map().nodes.iter().map(|known| known.node).collect();
        let turn = usize::try_from(random() % nodes.len().max(1) as u64).unwrap_or(0);
        nodes.rotate_left(turn);
        self.sort_responsive_first(&mut nodes);
        nodes
    }

    /// Merges the map of the first node that responds. It also locates these accounts, and those that other requests
    /// want.
    async fn learn_from_any(&self, nodes: Vec<NodeId>, own: &[AccountId]) {
        let accounts = self.state().to_locate.take(own);
        let accounts = &accounts;
        let links = nodes.into_iter().filter_map(|node| self.link(node)).chain(self.endpoints.iter().cloned());
        let fetches = links.map(|link| async move { self.learn_at(&link, accounts).await.then_some(()) });
        race(fetches.collect(), self.hedge_delay()).await;
    }

    /// Merges the maps of all nodes into this one, except for those that are much slower than the first.
    pub(crate) async fn learn_from_all(&self) {
        let links: Vec<Arc<Link>> = self.state().links.values().chain(&self.endpoints).cloned().collect();
        let mut running: Vec<_> = links.iter().map(|link| Box::pin(self.learn_at(link, &[]))).collect();
        let mut until = None;
        while !running.is_empty() {
            let Some(has_responded) = within(until, first_completed(&mut running)).await else { return };
            until = until.or(has_responded.then(|| Instant::now() + MAP_GRACE + self.network_allowance()));
        }
    }

    /// Merges the map of a node into this one. Returns whether the node has responded.
    pub(crate) async fn learn_from(&self, node: NodeId) -> bool {
        let Some(link) = self.link(node) else { return false };
        self.learn_at(&link, &[]).await
    }

    async fn learn_at(&self, link: &Link, accounts: &[AccountId]) -> bool {
        let call = MapCall { epoch: self.version().epoch, accounts: accounts.to_vec() };
        let fetched = ask_map(link, call, Instant::now() + MAP_TIMEOUT + self.network_allowance()).await;
        let fetched = fetched.inspect_err(|trouble| tracing::debug!(?trouble, "no map"));
        fetched.map(|other| self.merge(other, accounts)).is_ok()
    }

    /// Merges whatever is newer in another map, and the locations that it reports for the accounts `asked`.
    fn merge(&self, other: MapDone, asked: &[AccountId]) {
        let mut state = self.state();
        let old = Arc::clone(&state.map);
        if other.map.layout != old.map.layout {
            return;
        }
        state.has_moved_accounts |= has_moved_accounts(&other);
        state.locate(asked, &other);
        if other == *old {
            return;
        }

        let has_failed =
            |node| state.is_suspect(node) || state.operator_links.get(&node).is_some_and(|link| link.has_failed());
        let merged = maps::merged(&old, other, has_failed);
        if merged == *old || maps::check(&merged).is_err() {
            return;
        }
        tracing::debug!(epoch = %merged.map.epoch, "the map has changed");

        // Record which groups have lost a shard, so that requests that are stuck on them are routed again.
        let owners = old.map.owners.iter().zip(&merged.map.owners);
        let version = state.version + u64::from(merged.map.epoch > old.map.epoch);
        state.losses.extend(owners.filter(|(before, now)| before != now).map(|(before, _)| (*before, version)));
        state.version = version;
        for group in merged.all_groups() {
            state.routes.set(group.group, &group.nodes, &group.witnesses);
        }
        for group in &merged.closed {
            state.routes.remove(*group);
        }
        state.map = Arc::new(merged);
        self.update_links(&mut state);
    }

    /// Creates a link for each node of the map. Keeps those whose address has not changed.
    fn update_links(&self, state: &mut State) {
        let map = Arc::clone(&state.map);
        let mut old = std::mem::take(&mut state.links);
        for known in &map.nodes {
            let kept = old.remove(&known.node).filter(|link| link.address() == known.address);
            let link = kept.unwrap_or_else(|| {
                state.routes.on_link_change(known.node, true);
                state.silent.remove(&known.node);
                self.new_link(known.node, known.address.clone())
            });
            state.links.insert(known.node, link);
        }
        let State { links, operator_links, routes, .. } = state;
        let voters = map.all_groups().flat_map(|group| &group.nodes);
        for node in voters.filter(|node| !links.contains_key(node)) {
            routes.on_link_change(*node, false);
        }
        operator_links.retain(|node, link| links.get(node).is_some_and(|new| new.address() == link.address()));
    }

    fn new_link(&self, node: NodeId, address: String) -> Arc<Link> {
        // Weak, because the links belong to the state, and their tasks must not keep it alive.
        let state = Arc::downgrade(&self.state);
        let on_change = move |up| {
            if let Some(state) = state.upgrade() {
                state.lock().unwrap_or_else(PoisonError::into_inner).routes.on_link_change(node, up);
            }
        };
        Arc::new(Link::new(address, self.dialer.clone(), Some(node), Box::new(on_change)))
    }
}

fn has_moved_accounts(map: &MapDone) -> bool {
    !map.located.is_empty() || map.map.moved_accounts.iter().any(|tally| *tally != MovedAccountTally::default())
}

/// Gets the shard map of a node.
async fn ask_map(link: &Link, call: MapCall, until: Instant) -> Result<MapDone, ConnectionError> {
    timeout_at(until, fetch_map(link, call))
        .await
        .unwrap_or_else(|_| Err(ConnectionError::Silent(format!("{}: no response", link.address()))))
        .map(|fetched| fetched.map)
}

pub(crate) struct FetchedMap {
    pub(crate) map: MapDone,
    pub(crate) cluster: ClusterId,
    pub(crate) responder: NodeId,
}

/// Gets the shard map from the node at the end of `link`, and checks it.
pub(crate) async fn fetch_map(link: &Link, call: MapCall) -> Result<FetchedMap, ConnectionError> {
    let address = link.address();
    let (connection, welcome) = link.connect().await?;
    let request = Request { group: GroupId::NONE, call: Call::Map(call) };
    let lost = || ConnectionError::Unreachable(format!("{address}: connection lost"));
    let answer = connection.send(&request).await.map_err(|_| lost())?.await;
    match answer.ok_or_else(lost)? {
        Response::Map(map) => {
            maps::check(&map)
                .map_err(|reason| ConnectionError::Protocol(format!("{address}: invalid shard map: {reason}")))?;
            Ok(FetchedMap { map: *map, cluster: welcome.cluster, responder: welcome.node })
        }
        Response::Refused(refused) => {
            Err(ConnectionError::Unreachable(format!("{address}: refused: {:?}", refused.why)))
        }
        _ => Err(ConnectionError::Protocol(format!("{address}: unexpected response"))),
    }
}

/// The Hello of a client that does not know its cluster.
pub(crate) fn hello() -> Hello {
    use drachma_protocol::wire::frame::VERSIONS;
    let lowest = *VERSIONS.start();
    let highest = *VERSIONS.end();
    Hello {
        lowest,
        highest,
        cluster: None,
        caller: Caller::Client,
        node: None,
        directory: None,
        process: None,
        token: None,
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{ShardGeneration, ShardId};
    use drachma_protocol::placement::map::Ownership;

    use super::*;

    #[tokio::test]
    async fn maps_with_the_same_epoch_are_merged_and_an_older_one_changes_nothing() {
        let first = maps::tests::map();
        let router = Router::new(first.clone(), Dialer::new(hello(), None, &[]), NodeId(1), &[]);
        let after = |shard, owner| {
            let mut map = first.clone();
            let moved_accounts = MovedAccountTally::default();
            map.map.learn([Ownership {
                shard: ShardId(shard),
                generation: ShardGeneration(2),
                owner: GroupId(owner),
                moved_accounts,
            }]);
            map
        };
        router.merge(after(0, 2), &[]);
        let seen = router.version();
        for map in [after(1, 1), first.clone()] {
            router.merge(map, &[]);
        }
        assert_eq!(router.map().map.owners, [GroupId(2), GroupId(1)]);
        let has_lost = |group| router.has_lost(&BTreeSet::from([GroupId(group)]), seen);
        assert_eq!((has_lost(1), has_lost(2)), (false, true));
    }
}

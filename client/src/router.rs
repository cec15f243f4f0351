//! Determines which group owns an account, which node leads the group, and how to reach it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use drachma_protocol::ids::{ClusterId, Epoch, GroupId, NodeId};
use drachma_protocol::message::client::{Call, MapCall, MapDone, Request, Response};
use drachma_protocol::message::hello::{Caller, Hello};
use drachma_protocol::placement::routes::Routes;
use tokio::time::{Instant, timeout_at};

use crate::backoff::random;
use crate::connection::ConnectionError;
use crate::dial::Dialer;
use crate::hedge::Hedging;
use crate::link::Link;
use crate::race::race;

/// Timeout for getting the shard map from a node.
const MAP_TIMEOUT: Duration = Duration::from_millis(500);
/// Minimum interval at which a client looks for moves because a group does not respond.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The version of the map by which a request was routed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    pub(crate) epoch: Epoch,
    refreshes: u64,
}

/// The shard map, the known leaders, and a link to every node.
pub(crate) struct Router {
    state: Arc<Mutex<State>>,
    pub(crate) dialer: Dialer,
    // Counts the refreshes. Locked during one, so that several requests that get `Moved` cause only one.
    refreshed: tokio::sync::Mutex<u64>,
}

struct State {
    map: Arc<MapDone>,
    routes: Routes,
    links: BTreeMap<NodeId, Arc<Link>>,
    operator_links: BTreeMap<NodeId, Arc<Link>>,
    // When the leader of a group last responded.
    confirmed: BTreeMap<GroupId, (NodeId, Instant)>,
    // Nodes that left requests without a response and have sent nothing since, in any group. They are tried last.
    silent: BTreeSet<NodeId>,
    hedging: Hedging,
    refreshes: u64,
    // For each group, the epoch of the first map without the shard that it lost last.
    losses: BTreeMap<GroupId, Epoch>,
    next_look: Instant,
}

impl State {
    fn links_of<'a>(&self, groups: impl Iterator<Item = &'a GroupId>) -> Vec<Arc<Link>> {
        let nodes: BTreeSet<NodeId> = groups.flat_map(|group| self.routes.nodes(*group)).copied().collect();
        nodes.iter().filter_map(|node| self.links.get(node).cloned()).collect()
    }

    /// Whether a node is tried after the others: because it is silent, or connecting to it last failed.
    fn is_last(&self, node: NodeId) -> bool {
        self.silent.contains(&node) || self.links.get(&node).is_none_or(|link| link.has_failed())
    }

    fn heard(&mut self, node: NodeId) {
        if !self.silent.is_empty() {
            self.silent.remove(&node);
        }
    }
}

impl Router {
    /// A router for a valid `map`. `dialer` knows the cluster. `awake` has just responded, so it is tried first in
    /// its groups.
    pub(crate) fn new(map: MapDone, dialer: Dialer, awake: NodeId) -> Router {
        let mut routes = routes(&map);
        map.groups.iter().for_each(|group| routes.confirm(group.group, awake));
        let state = State {
            routes,
            map: Arc::new(map),
            links: BTreeMap::new(),
            operator_links: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            silent: BTreeSet::new(),
            hedging: Hedging::new(),
            refreshes: 0,
            losses: BTreeMap::new(),
            next_look: Instant::now(),
        };
        let router = Router { state: Arc::new(Mutex::new(state)), dialer, refreshed: tokio::sync::Mutex::new(0) };
        router.lay_links();
        router
    }

    // No panic can leave the state inconsistent, so a poisoned lock is still usable.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The shard map, and its version.
    pub(crate) fn map(&self) -> (Arc<MapDone>, Seen) {
        let state = self.state();
        (Arc::clone(&state.map), Seen { epoch: state.map.map.epoch, refreshes: state.refreshes })
    }

    /// Whether one of these groups is known to have lost a shard since the map with this epoch.
    pub(crate) fn has_lost(&self, groups: &BTreeSet<GroupId>, since: Epoch) -> bool {
        let state = self.state();
        groups.iter().any(|group| state.losses.get(group).is_some_and(|lost| *lost > since))
    }

    /// The next node to try for `group`, except for those that are `excluded`: the probable leader, then the others in
    /// turn. Silent and unreachable nodes come last.
    pub(crate) fn next(&self, group: GroupId, excluded: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let state = self.state();
        let target = state.routes.target(group)?;
        if !excluded(target) && !state.silent.contains(&target) {
            return Some(target);
        }
        let nodes = state.routes.nodes(group);
        let (before, after) = nodes.split_at(nodes.iter().position(|node| *node == target)?);
        let in_turn = after.iter().chain(before).copied();
        in_turn.filter(|node| !excluded(*node)).min_by_key(|node| state.is_last(*node))
    }

    /// Moves silent and unreachable nodes to the end, and keeps the order otherwise.
    pub(crate) fn by_silence(&self, nodes: &mut [NodeId]) {
        let state = self.state();
        nodes.sort_by_key(|node| state.is_last(*node));
    }

    /// How long to wait for a node before another one gets the request, too.
    pub(crate) fn hedge_delay(&self) -> Duration {
        self.state().hedging.delay()
    }

    /// A duration that hardly any response exceeds, as far as measured.
    pub(crate) fn usual(&self) -> Duration {
        self.state().hedging.usual()
    }

    /// Whether another node may be asked concurrently with `node`, which has not responded since `sent`: if another one
    /// has responded as the group's leader since, or the budget allows it.
    pub(crate) fn may_hedge(&self, group: GroupId, node: NodeId, sent: Instant) -> bool {
        let mut state = self.state();
        state.confirmed.get(&group).is_some_and(|(leader, at)| *leader != node && *at >= sent) || state.hedging.take()
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.dialer.hello.cluster.expect("the Hello contains the cluster")
    }

    pub(crate) fn nodes(&self, group: GroupId) -> Vec<NodeId> {
        self.state().routes.nodes(group).to_vec()
    }

    /// The link to a node of the cluster.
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

    /// Records that `node` executed a request in `took`.
    pub(crate) fn served(&self, node: NodeId, took: Duration) {
        let mut state = self.state();
        state.hedging.measured(took);
        state.heard(node);
    }

    /// Records that `node` has sent something.
    pub(crate) fn heard(&self, node: NodeId) {
        self.state().heard(node);
    }

    /// Records that `node` responded as the leader of `group` after `took`.
    pub(crate) fn confirm(&self, group: GroupId, node: NodeId, took: Duration) {
        let mut state = self.state();
        state.hedging.measured(took);
        state.heard(node);
        state.routes.confirm(group, node);
        state.confirmed.insert(group, (node, Instant::now()));
    }

    /// Records that `node` does not serve `group`, and that `leader` may.
    pub(crate) fn redirect(&self, group: GroupId, node: NodeId, leader: Option<NodeId>, no_quorum: bool) {
        self.state().routes.redirect(group, node, leader, no_quorum);
    }

    /// Records that `node` is overloaded for `group`, which counts as a response.
    pub(crate) fn busy(&self, group: GroupId, node: NodeId) {
        let mut state = self.state();
        if let Some((_, at)) = state.confirmed.get_mut(&group).filter(|(leader, _)| *leader == node) {
            *at = Instant::now();
        }
    }

    /// Records that `node` has sent nothing for a while, in any group.
    pub(crate) fn silent(&self, node: NodeId) {
        self.state().silent.insert(node);
    }

    /// Records that `node` has not responded to a request sent at `sent`. If it has responded to others since, only
    /// this request waits, and the node remains the group's preferred one.
    pub(crate) fn unanswered(&self, group: GroupId, node: NodeId, sent: Instant) {
        let mut state = self.state();
        let served = state.confirmed.get(&group).is_some_and(|(leader, at)| *leader == node && *at >= sent);
        if !served && state.routes.target(group) == Some(node) {
            state.routes.unanswered(group);
        }
    }

    /// Tries to connect to every node of these groups. Their reachability distinguishes unavailable from unknown, and a
    /// node that was down may lead by now.
    pub(crate) fn poke(&self, groups: &BTreeSet<GroupId>) {
        let links = self.state().links_of(groups.iter());
        links.iter().for_each(|link| link.poke());
    }

    /// The same for those groups that seemed unavailable at the last attempt.
    pub(crate) fn poke_lost(&self, groups: &BTreeSet<GroupId>) {
        let links = {
            let state = self.state();
            state.links_of(groups.iter().filter(|group| state.routes.unavailable(**group)))
        };
        links.iter().for_each(|link| link.poke());
    }

    /// Whether `group` seems unavailable from here.
    pub(crate) fn unavailable(&self, group: GroupId) -> bool {
        self.state().routes.unavailable(group)
    }

    /// The reason, if connecting to each node of `group` last failed because of an identity.
    pub(crate) fn refusal(&self, group: GroupId) -> Option<String> {
        let state = self.state();
        state.routes.nodes(group).iter().try_fold(None, |_, node| state.links.get(node)?.refusal().map(Some))?
    }

    /// Refreshes the shard map, from `first` if possible, unless another request has done so since `seen`.
    pub(crate) async fn refresh(&self, seen: Seen, first: Option<NodeId>) {
        let mut refreshed = self.refreshed.lock().await;
        if *refreshed > seen.refreshes || self.map().1.epoch > seen.epoch {
            return;
        }
        let mut nodes = self.in_turn();
        nodes.sort_by_key(|node| Some(*node) != first);
        self.learn_from_any(nodes).await;
        *refreshed += 1;
        self.state().refreshes = *refreshed;
    }

    /// Whether it is time to [look](Router::look) for moves again. The caller then does so for all requests.
    pub(crate) fn may_look(&self) -> bool {
        let (mut state, now) = (self.state(), Instant::now());
        let is_due = state.next_look <= now && state.map.groups.len() > 1;
        if is_due {
            state.next_look = now + LOOK_EVERY;
        }
        is_due
    }

    /// Asks another group whether shards have left one that does not respond.
    pub(crate) async fn look(&self, silent: GroupId) {
        let (mut nodes, members) = (self.in_turn(), self.nodes(silent));
        nodes.sort_by_key(|node| members.contains(node));
        self.learn_from_any(nodes).await;
    }

    /// All nodes, from a random one on, because any of them may have an outdated map. Silent ones come last.
    fn in_turn(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.map().0.nodes.iter().map(|known| known.node).collect();
        let turn = usize::try_from(random() % nodes.len().max(1) as u64).unwrap_or(0);
        nodes.rotate_left(turn);
        self.by_silence(&mut nodes);
        nodes
    }

    async fn learn_from_any(&self, nodes: Vec<NodeId>) {
        let asked = nodes.into_iter().map(|node| async move { self.learn_from(node).await.then_some(()) });
        race(asked.collect(), self.hedge_delay()).await;
    }

    /// Merges the map of a node into this one. Returns whether the node has responded.
    pub(crate) async fn learn_from(&self, node: NodeId) -> bool {
        let Some(link) = self.link(node) else { return false };
        let asked = ask_map(&link, self.map().1.epoch, Instant::now() + MAP_TIMEOUT).await;
        asked.inspect_err(|trouble| tracing::debug!(%node, ?trouble, "no map")).map(|other| self.merge(other)).is_ok()
    }

    /// Takes the owners with a greater term from another map. No map replaces this one as a whole, because each may know
    /// moves that the other does not (hazard G42).
    fn merge(&self, other: MapDone) {
        let mut state = self.state();
        let old = Arc::clone(&state.map);
        let mut map = old.map.clone();
        if other.map.layout != map.layout || !map.learn(other.map.moved()) {
            return;
        }
        let merged = MapDone { map, ..other };
        if sound(&merged).is_err() {
            return;
        }
        tracing::debug!(epoch = %merged.map.epoch, "shards have moved");
        let owners = old.map.owners.iter().zip(&merged.map.owners);
        state
            .losses
            .extend(owners.filter(|(before, now)| before != now).map(|(before, _)| (*before, merged.map.epoch)));
        if merged.groups != old.groups {
            state.routes = routes(&merged);
        }
        state.map = Arc::new(merged);
        drop(state);
        self.lay_links();
    }

    /// Creates a link for each node of the map. Keeps those whose address has not changed.
    fn lay_links(&self) {
        let mut state = self.state();
        let map = Arc::clone(&state.map);
        let mut old = std::mem::take(&mut state.links);
        for known in &map.nodes {
            let kept = old.remove(&known.node).filter(|link| link.address() == known.address);
            let link = kept.unwrap_or_else(|| self.new_link(known.node, known.address.clone()));
            state.links.insert(known.node, link);
        }
        let State { links, operator_links, .. } = &mut *state;
        operator_links.retain(|node, link| links.get(node).is_some_and(|new| new.address() == link.address()));
    }

    fn new_link(&self, node: NodeId, address: String) -> Arc<Link> {
        // Weak, because the links belong to the state, and their tasks must not keep it alive.
        let state = Arc::downgrade(&self.state);
        let on_change = move |up| {
            if let Some(state) = state.upgrade() {
                state.lock().unwrap_or_else(PoisonError::into_inner).routes.link(node, up);
            }
        };
        Arc::new(Link::new(address, self.dialer.clone(), Some(node), Box::new(on_change)))
    }
}

fn routes(map: &MapDone) -> Routes {
    Routes::new(map.groups.iter().map(|group| (group.group, group.nodes.clone())))
}

/// Gets the shard map of a node.
async fn ask_map(link: &Link, epoch: Epoch, until: Instant) -> Result<MapDone, ConnectionError> {
    timeout_at(until, fetch_map(link, MapCall { epoch }))
        .await
        .unwrap_or_else(|_| Err(ConnectionError::Silent(format!("{}: no response", link.address()))))
        .map(|(map, ..)| map)
}

/// Gets the shard map from the node at the end of `link`, with the Hello for the other nodes of its cluster, and the
/// node's id.
pub(crate) async fn fetch_map(link: &Link, call: MapCall) -> Result<(MapDone, Hello, NodeId), ConnectionError> {
    let address = link.address();
    let (pipe, welcome) = link.pipe(false).await?;
    let request = Request { group: GroupId::NONE, call: Call::Map(call) };
    let lost = || ConnectionError::Unreachable(format!("{address}: connection lost"));
    let answer = pipe.send(&request).await.map_err(|_| lost())?.await;
    match answer.ok_or_else(lost)? {
        Response::Map(map) => {
            sound(&map).map_err(|what| ConnectionError::Protocol(format!("{address}: invalid shard map: {what}")))?;
            let hello = Hello { cluster: Some(welcome.cluster), ..hello() };
            Ok((map, hello, welcome.node))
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
    let (lowest, highest) = (*VERSIONS.start(), *VERSIONS.end());
    Hello { lowest, highest, cluster: None, caller: Caller::Client, node: None, directory: None }
}

/// Checks the invariants on which this module relies. Invalid maps are ignored.
fn sound(map: &MapDone) -> Result<(), &'static str> {
    map.map.check()?;
    let nodes: BTreeSet<NodeId> = map.nodes.iter().map(|known| known.node).collect();
    let groups: BTreeSet<GroupId> = map.groups.iter().map(|known| known.group).collect();
    if map.groups.iter().any(|group| group.nodes.is_empty() || !group.nodes.iter().all(|node| nodes.contains(node))) {
        return Err("a group has no nodes, or unknown ones");
    }
    if !map.map.owners.iter().all(|owner| groups.contains(owner)) {
        return Err("a shard belongs to an unknown group");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, ShardId, Term};
    use drachma_protocol::message::client::{GroupNodes, NodeAddress};
    use drachma_protocol::placement::layout::{AccountRange, Layout};
    use drachma_protocol::placement::map::{Ownership, ShardMap};

    use super::*;

    fn map() -> MapDone {
        let range = AccountRange { first: AccountId(1), last: AccountId(9) };
        MapDone {
            map: ShardMap::new(Layout::Range(vec![range]), vec![GroupId(1)]),
            groups: vec![GroupNodes { group: GroupId(1), nodes: vec![NodeId(1)], ..GroupNodes::default() }],
            closed: Vec::new(),
            removed: Vec::new(),
            nodes: vec![NodeAddress { node: NodeId(1), address: "127.0.0.1:1".to_owned() }],
            name: "test".to_owned(),
        }
    }

    #[tokio::test]
    async fn g42_maps_with_the_same_epoch_are_merged_and_an_older_one_changes_nothing() {
        let groups = [1, 2]
            .map(|group| GroupNodes { group: GroupId(group), nodes: vec![NodeId(1)], ..GroupNodes::default() })
            .to_vec();
        let first = MapDone { map: ShardMap::new(Layout::hash(2), vec![GroupId(1), GroupId(2)]), groups, ..map() };
        let router = Router::new(first.clone(), Dialer { hello: hello(), identity: None }, NodeId(1));
        let after = |shard, owner| {
            let mut map = first.clone();
            map.map.learn([Ownership { shard: ShardId(shard), term: Term(2), owner: GroupId(owner) }]);
            map
        };
        [after(0, 2), after(1, 1), first.clone()].into_iter().for_each(|map| router.merge(map));
        assert_eq!(router.map().0.map.owners, [GroupId(2), GroupId(1)]);
        let has_lost = |group| router.has_lost(&BTreeSet::from([GroupId(group)]), Epoch(2));
        assert_eq!((has_lost(1), has_lost(2)), (false, true));
    }

    #[test]
    fn a_map_that_would_make_routing_fail_is_not_believed() {
        assert_eq!(sound(&map()), Ok(()));
        let change = |change: fn(&mut MapDone)| {
            let mut map = map();
            change(&mut map);
            sound(&map)
        };
        assert!(change(|map| map.map.owners.clear()).is_err());
        assert!(change(|map| map.map.owners.push(GroupId(1))).is_err());
        assert!(change(|map| map.map.owners[0] = GroupId(2)).is_err());
        assert!(change(|map| map.groups[0].nodes.clear()).is_err());
        assert!(change(|map| map.nodes.clear()).is_err());
        assert!(change(|map| map.map.layout = Layout::Range(Vec::new())).is_err());
    }
}

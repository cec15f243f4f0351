//! Simulates an admin who changes the access list, and nodes that forge or lose it. Checks these properties:
//!
//! - A node only takes lists that a placement group has logged, or the founders' first one.
//! - It never has an older list in force than its map names.
//! - After the healing, every node has the newest list, also of a group that has replaced another.

use std::collections::BTreeMap;
use std::sync::Arc;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::access::SetAccessCall;
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::placement::access::{AccessList, AccessVersion};
use drachma_protocol::rng::Rng;

use super::Runtime;
use super::maps::{self, ClusterMaps};
use super::placement::PlacerMonitor;
use crate::checkers::ViolationClass;
use crate::coverage::CoverageKind;
use crate::draw::pick;
use crate::world::cluster::Cluster;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::faults::forged_maps;
use crate::world::operators::submitter;

/// The lists that were logged and stored.
#[derive(Default)]
pub(crate) struct AccessLists {
    /// The text of the first list.
    initial_users: String,
    /// The list with which the cluster was created. It is in no log.
    first: Option<Arc<AccessList>>,
    logged: Vec<Arc<AccessList>>,
    /// The lists that each node has written, in order.
    stored: BTreeMap<NodeId, Vec<Arc<AccessList>>>,
}

impl AccessLists {
    pub(crate) fn new(initial_users: String) -> AccessLists {
        AccessLists { initial_users, ..AccessLists::default() }
    }

    fn first_of(&self, group: GroupId) -> Option<&Arc<AccessList>> {
        self.first.as_ref().filter(|list| list.version.group == group)
    }
}

/// The admin's next call to the open placement group, if it makes one. A forger may act first.
pub(crate) fn draw_change(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    runtime: &mut Runtime,
    rng: &mut Rng,
) -> Option<OperatorCall> {
    let (group, catalog) = runtime.placer_monitor.catalog(&cluster.memberships)?;
    let newest = catalog.access.as_ref().or(runtime.maps.lists.first_of(group));
    let after = newest.map_or(0, |list| list.version.number);
    let lacks_list = catalog.access.is_none() && !runtime.maps.lists.logged.is_empty();
    let is_due = if ctx.healed { lacks_list } else { rng.chance(50) };
    if !ctx.healed && rng.chance(20) {
        forge(ctx, cluster, runtime, group, rng);
    }
    is_due.then(|| OperatorCall::SetAccess(SetAccessCall { after, text: format!("{}", rng.next_u64()) }))
}

/// Sends a node a forged list, from a node that is not a voter of the placement group.
fn forge(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime, group: GroupId, rng: &mut Rng) {
    let node = rng.below(cluster.nodes.len() as u64) as usize;
    let own = cluster.nodes[node].id;
    let voters = cluster.nodes[node].map_sync.draft().access_sources();
    let others = cluster.nodes.iter().map(|host| host.id).filter(|peer| *peer != own && !voters.contains(peer));
    let from = pick(rng, &others.chain([forged_maps::FORGER]).collect::<Vec<_>>());
    let list = AccessList { version: AccessVersion { group, number: 1_000 }, text: "forged".to_owned() };
    maps::on_map(ctx, cluster, runtime, node, from, &MapMessage::AccessList(list.into()));
}

/// A node's replica has applied a list.
pub(crate) fn on_applied(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    maps: &mut ClusterMaps,
    node: usize,
    list: Arc<AccessList>,
) {
    if !maps.lists.logged.contains(&list) {
        maps.lists.logged.push(list.clone());
    }
    maps.with_sync(ctx, cluster, node, |sync, _| sync.on_own_access(list));
}

/// Checks and stores a list that a node has accepted.
pub(crate) fn store(
    ctx: &mut Context<'_>,
    nodes: &mut Nodes,
    maps: &mut ClusterMaps,
    node: usize,
    list: Arc<AccessList>,
) {
    let id = nodes[node].id;
    if !maps.lists.logged.contains(&list) && maps.lists.first.as_ref() != Some(&list) {
        ctx.fail("access", ViolationClass::Safety, format!("{id} takes {list:?}, which no placement group has logged"));
    }
    check_version(ctx, nodes, node, list.version);
    ctx.count(CoverageKind::Growth, "access list stored");
    maps.lists.stored.entry(id).or_default().push(list.clone());
    nodes[node].map_sync.on_access_saved(list);
}

/// Gives a starting node its list. Now and then its disk has lost the last writes, or the whole file.
pub(crate) fn on_start(ctx: &mut Context<'_>, cluster: &mut Cluster, maps: &mut ClusterMaps, node: usize) {
    let id = cluster.nodes[node].id;
    let is_first_start = !maps.lists.stored.contains_key(&id);
    let stored = maps.lists.stored.entry(id).or_default();
    // The other runs stand for clusters that were created without TLS.
    if is_first_start && submitter::is_active(ctx.swarm) && !cluster.nodes[node].has_replaced_disk() {
        let first = maps.lists.first.get_or_insert_with(|| AccessList::first(maps.lists.initial_users.clone()).into());
        stored.push(first.clone());
    }
    if !stored.is_empty() && maps.rng.chance(20) {
        stored.truncate(maps.rng.below(stored.len() as u64) as usize);
    }
    let last = stored.last().cloned();
    maps.with_sync(ctx, cluster, node, |sync, _| sync.on_stored_access(last));
    if let Some(version) = cluster.nodes[node].map_sync.access().held().map(|list| list.version) {
        check_version(ctx, &cluster.nodes, node, version);
    }
}

/// Checks that a node's list is not older than the one that its map names.
fn check_version(ctx: &mut Context<'_>, nodes: &Nodes, node: usize, version: AccessVersion) {
    let host = &nodes[node];
    if let Some(last) = host.disk.map.access.filter(|last| last.group == version.group && last.number > version.number)
    {
        ctx.fail(
            "access",
            ViolationClass::Safety,
            format!("{} goes back from access list {last} to {version}", host.id),
        );
    }
}

/// A healed node that lacks the newest list.
pub(crate) fn pending_work(cluster: &Cluster, maps: &ClusterMaps, placer_monitor: &PlacerMonitor) -> Option<String> {
    let (group, catalog) = placer_monitor.catalog(&cluster.memberships)?;
    let Some(newest) = &catalog.access else {
        return (!maps.lists.logged.is_empty()).then(|| format!("{group} has no access list"));
    };
    let mut healthy =
        cluster.nodes.iter().filter(|host| cluster.healthy.contains(&host.id) && cluster.includes(host.id));
    healthy.find_map(|host| {
        let held = host.map_sync.access().held();
        (held != Some(newest)).then(|| format!("{} has {held:?} instead of {newest:?}", host.id))
    })
}

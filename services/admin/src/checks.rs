//! Checks the nodes and groups that an operation names, before it changes anything.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::cluster::{ClusterMap, GROUPS_PER_NODE_LIMIT, GroupFact, GroupStage};
use drachma_protocol::quorum::Quorum;

use crate::{Admin, Error, node};

/// Returns the group's record in the cluster map (its *fact*). Fails unless the group is open.
pub(crate) fn group(map: &ClusterMap, group: GroupId) -> Result<&GroupFact, Error> {
    let groups = map.data_groups().map(|fact| fact.group).collect();
    match map.group(group) {
        Some(fact) if fact.stage == GroupStage::Open => Ok(fact),
        Some(fact) if fact.stage == GroupStage::Closed => Err(Error::GroupRemoved { group, groups }),
        _ => Err(Error::NoSuchGroup { group, groups }),
    }
}

/// The group must be open, and not the placement group.
pub(crate) fn data_group(map: &ClusterMap, id: GroupId) -> Result<&GroupFact, Error> {
    if map.is_placement(id) { Err(Error::PlacementGroup(id)) } else { group(map, id) }
}

/// The nodes must belong to the cluster, and be named once each.
pub(crate) fn nodes(map: &ClusterMap, nodes: &[NodeId]) -> Result<(), Error> {
    let mut seen = BTreeSet::new();
    nodes.iter().try_for_each(|node| match map.node(*node) {
        None => Err(Error::NoSuchNode(*node)),
        Some(fact) if fact.is_removed => Err(Error::NodeRemoved(*node)),
        Some(_) if !seen.insert(*node) => Err(Error::NodeNamedTwice(*node)),
        Some(_) => Ok(()),
    })
}

pub(crate) fn present_nodes(map: &ClusterMap) -> BTreeSet<NodeId> {
    map.present_nodes().map(|fact| fact.node).collect()
}

/// The data groups that have a replica on a node, or are about to get one.
pub(crate) fn hosted_groups(map: &ClusterMap, node: NodeId) -> impl Iterator<Item = GroupId> + use<'_> {
    map.data_groups().filter(move |fact| fact.has(node)).map(|fact| fact.group)
}

/// The subset of `nodes` that responds.
pub(crate) async fn responding_nodes(admin: &Admin, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    node::statuses_of(admin, nodes.iter().copied().collect()).await.into_keys().collect()
}

/// The highest format version of an open group. A node that supports it can take any replica.
pub(crate) fn highest_format_version(map: &ClusterMap) -> u8 {
    map.open_groups().map(|fact| fact.format_version).max().unwrap_or_default()
}

/// The subset of `nodes` that responds and supports the format version of every group.
pub(crate) async fn eligible_nodes(admin: &Admin, map: &ClusterMap, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let statuses = node::statuses_of(admin, nodes.iter().copied().collect()).await;
    let version = highest_format_version(map);
    statuses.into_iter().filter(|(_, status)| status.supported_format >= version).map(|(node, _)| node).collect()
}

/// Checks that those of these nodes that respond support the format version.
pub(crate) async fn require_format_version(admin: &Admin, nodes: &[NodeId], version: u8) -> Result<(), Error> {
    let statuses = node::statuses_of(admin, nodes.to_vec()).await.into_iter();
    let nodes: Vec<NodeId> =
        statuses.filter(|(_, status)| status.supported_format < version).map(|(node, _)| node).collect();
    if nodes.is_empty() { Ok(()) } else { Err(Error::NotUpgraded { nodes, version }) }
}

/// The nodes that respond, which must be a majority to create a group.
pub(crate) async fn require_majority(
    admin: &Admin,
    map: &ClusterMap,
    group: GroupId,
) -> Result<BTreeSet<NodeId>, Error> {
    let nodes = present_nodes(map);
    let up = responding_nodes(admin, &nodes).await;
    if Quorum::new(nodes.len()).is_quorum(up.len()) {
        Ok(up)
    } else {
        Err(Error::NoMajority { group, up: up.len(), nodes: nodes.len() })
    }
}

/// Checks the nodes that get new replicas, each given with its group's format version. They must have capacity,
/// respond, and support that version, or the group would wait for them.
pub(crate) async fn can_host(admin: &Admin, map: &ClusterMap, new: &[(NodeId, u8)]) -> Result<(), Error> {
    let nodes: BTreeSet<NodeId> = new.iter().map(|(node, _)| *node).collect();
    let count =
        |node: NodeId| hosted_groups(map, node).count() + new.iter().filter(|(other, _)| *other == node).count();
    if let Some(node) = nodes.iter().find(|node| count(**node) > GROUPS_PER_NODE_LIMIT) {
        return Err(Error::NodeFull(*node));
    }
    let statuses = node::statuses_of(admin, nodes.iter().copied().collect()).await;
    if let Some(node) = nodes.iter().find(|node| !statuses.contains_key(node)) {
        return Err(Error::NewMemberSilent(*node));
    }
    let outdated: BTreeMap<NodeId, u8> =
        new.iter().copied().filter(|(node, version)| statuses[node].supported_format < *version).collect();
    match outdated.values().copied().max() {
        Some(version) => Err(Error::NotUpgraded { nodes: outdated.into_keys().collect(), version }),
        None => Ok(()),
    }
}

//! Checks of the nodes and groups that a command names, before it changes anything.

use std::collections::BTreeSet;

use drachma_config::GROUPS_PER_NODE_LIMIT;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact, GroupStage};

use crate::commands::Context;
use crate::exit::Failure;
use crate::output;

/// The group must be open.
pub(in crate::commands) fn group(map: &ClusterMap, group: GroupId) -> Result<&GroupFact, Failure> {
    let groups = output::list(map.open_groups().map(|fact| fact.group));
    match map.group(group) {
        Some(fact) if fact.stage == GroupStage::Open => Ok(fact),
        Some(fact) if fact.stage == GroupStage::Closed => {
            Err(Failure::usage(format!("{group} was removed; the groups are {groups}")))
        }
        _ => Err(Failure::usage(format!("there is no group {group}; the groups are {groups}"))),
    }
}

/// The nodes must belong to the cluster, and be named once each.
pub(in crate::commands) fn nodes(map: &ClusterMap, nodes: &[NodeId]) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    nodes.iter().try_for_each(|node| match map.node(*node) {
        None => Err(Failure::usage(format!("there is no node {node} in the cluster"))
            .hint("`drachma node list` shows the nodes; a new one must join first, see `drachma node --help`")),
        Some(fact) if fact.is_removed => Err(Failure::usage(format!("{node} was removed from the cluster"))
            .hint("its machine can join again under a new id, with an empty data directory")),
        Some(_) if !seen.insert(*node) => Err(Failure::usage(format!("{node} is named twice"))),
        Some(_) => Ok(()),
    })
}

/// The open groups that have a replica on a node, or shall get one.
pub(in crate::commands) fn hosted(map: &ClusterMap, node: NodeId) -> impl Iterator<Item = GroupId> + use<'_> {
    map.open_groups().filter(move |fact| fact.nodes().any(|other| other == node)).map(|fact| fact.group)
}

/// Those of these nodes that respond.
pub(in crate::commands) async fn responding(context: &Context, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let call = |node: &NodeId| (*node, GroupId::NONE, OperatorCall::NodeStatus(NoArguments {}));
    let answers = context.ask_all(nodes.iter().map(call).collect()).await;
    nodes.iter().zip(answers).filter(|(_, answer)| answer.is_ok()).map(|(node, _)| *node).collect()
}

/// Nodes that get a new replica, once for each time that they are named, must have room for it. They must also respond, or
/// the group would wait for them.
pub(in crate::commands) async fn can_host(context: &Context, map: &ClusterMap, new: &[NodeId]) -> Result<(), Failure> {
    let nodes: BTreeSet<NodeId> = new.iter().copied().collect();
    let count = |node: NodeId| hosted(map, node).count() + new.iter().filter(|other| **other == node).count();
    if let Some(node) = nodes.iter().find(|node| count(**node) > GROUPS_PER_NODE_LIMIT) {
        return Err(Failure::failed(format!("{node} would have more than {GROUPS_PER_NODE_LIMIT} replicas"))
            .hint("choose another node"));
    }
    match nodes.difference(&responding(context, &nodes).await).next() {
        Some(node) => Err(Failure::unavailable(format!("{node} does not respond, so it cannot get a replica"))
            .hint("start it, or choose another node; `drachma node list` shows which are up")),
        None => Ok(()),
    }
}

/// The failure for a group without a leader.
pub(in crate::commands) fn no_leader(group: GroupId) -> Failure {
    Failure::unavailable(format!("{group} has no leader")).hint("`drachma status` shows which nodes are down")
}

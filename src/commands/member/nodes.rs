//! `drachma node list`, `drain`, `remove` and `sync`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Subcommand;
use drachma_config::GROUPS_PER_NODE_LIMIT;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::members::{ClusterCall, ClusterDone};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult};
use tokio::time::{Instant, sleep};

use super::execute::{self, Change};
use super::goal::{Goal, Standing};
use super::{ChangeOptions, checks, replicas};
use crate::commands::context::unexpected;
use crate::commands::rights::require_operator;
use crate::commands::{Context, ask};
use crate::exit::{Exit, Failure, Outcome};
use crate::globals::Globals;
use crate::output::{self, Cell};

/// Interval between orders to nodes whose maps are behind.
const PAUSE: Duration = Duration::from_millis(50);

/// The commands of `drachma node` that ask a running cluster.
#[derive(Clone, Debug, Subcommand)]
pub enum NodeCommand {
    /// Show the cluster's nodes and their groups
    List,
    /// Replace nodes in all their groups by the other nodes with the fewest replicas
    Drain {
        /// The nodes to empty
        #[arg(required = true, value_delimiter = ',')]
        nodes: Vec<NodeId>,
        /// Choose only among these nodes, comma-separated [default: all that are up]
        #[arg(long, value_name = "NODES", value_delimiter = ',')]
        to: Vec<NodeId>,
        /// How to make the change
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Remove nodes that are in no group from the cluster; their ids are never used again
    Remove {
        /// The nodes
        #[arg(required = true, value_delimiter = ',')]
        nodes: Vec<NodeId>,
    },
    /// Give a node the cluster map of another one, if it has missed changes that it cannot verify
    Sync {
        /// The node whose map is outdated
        node: NodeId,
        /// A node that you trust: everything in its map is believed
        #[arg(long, value_name = "NODE")]
        from: NodeId,
    },
}

/// Runs a command.
///
/// # Errors
/// Exit status 2 if a node does not exist, 1 if the change is refused, 3 if the cluster does not respond.
pub fn node(command: &NodeCommand, globals: &Globals) -> Outcome {
    ask(globals, async |context| {
        require_operator(context).await?;
        let map = context.client.cluster_map(context.timeout).await?;
        match command {
            NodeCommand::List => list(context, &map).await,
            NodeCommand::Drain { nodes, to, options } => drain(context, &map, nodes, to, *options).await,
            NodeCommand::Remove { nodes } => remove(context, &map, nodes).await,
            NodeCommand::Sync { node, from } => sync(context, *node, *from).await,
        }
    })
}

fn present(map: &ClusterMap) -> BTreeSet<NodeId> {
    map.present_nodes().map(|fact| fact.node).collect()
}

async fn list(context: &Context, map: &ClusterMap) -> Outcome {
    let up = checks::responding(context, &present(map)).await;
    let groups = if up.len() < present(map).len() { replicas::of_all_groups(context).await } else { Vec::new() };
    let mut rows = Vec::new();
    for fact in &map.nodes {
        let state = match fact.is_removed {
            true => "removed",
            false if up.contains(&fact.node) => "up",
            false => replicas::absence(&groups, fact.node),
        };
        let groups = Cell::list(checks::hosted(map, fact.node));
        rows.push(vec![Cell::text(fact.node), Cell::text(&fact.address), Cell::text(state), groups]);
    }
    output::print(context.format, &["node", "address", "state", "groups"], &rows)?;
    Ok(Exit::Done)
}

async fn drain(
    context: &Context,
    map: &ClusterMap,
    nodes: &[NodeId],
    to: &[NodeId],
    options: ChangeOptions,
) -> Outcome {
    checks::nodes(map, &[nodes, to].concat())?;
    let mut allowed = present(map);
    allowed.retain(|node| !nodes.contains(node) && (to.is_empty() || to.contains(node)));
    let up = checks::responding(context, &allowed).await;
    let mut loads: BTreeMap<NodeId, usize> =
        up.iter().map(|node| (*node, checks::hosted(map, *node).count())).collect();
    let mut changes = Vec::new();
    for led in replicas::groups_of(context, map, nodes).await? {
        let mut goal = Goal { roles: nodes.iter().map(|node| (*node, None)).collect(), even: false };
        for old in nodes {
            // A node that is leaving has its successor already.
            let Some(role) = Standing::of(&led.members, *old).and_then(Standing::future) else { continue };
            let is_free = |node| Standing::of(&led.members, node).is_none() && !goal.roles.contains_key(&node);
            let new = choose(&mut loads, is_free).ok_or_else(|| {
                Failure::failed(format!("{} would be left short: no other node can take the place of {old}", led.group))
                    .hint("it must be up and not in that group; let a new node join, or shrink the group with `drachma member remove`")
            })?;
            goal.roles.insert(new, Some(role));
        }
        changes.push(Change { led, goal });
    }
    if changes.is_empty() {
        output::remark(format!("Nothing to do: no group has a replica on {}", output::list(nodes)));
    }
    execute::carry_out(context, map, changes, options).await
}

/// The free node with the fewest replicas, which gets one more.
fn choose(loads: &mut BTreeMap<NodeId, usize>, is_free: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let suitable = loads.iter_mut().filter(|(node, load)| is_free(**node) && **load < GROUPS_PER_NODE_LIMIT);
    let (node, load) = suitable.min_by_key(|(_, load)| **load)?;
    *load += 1;
    Some(*node)
}

async fn remove(context: &Context, map: &ClusterMap, nodes: &[NodeId]) -> Outcome {
    let mut left = nodes.to_vec();
    left.retain(|node| !map.node(*node).is_some_and(|fact| fact.is_removed));
    checks::nodes(map, &left)?;
    for led in replicas::groups_of(context, map, &left).await? {
        if let Some(node) = led.members.nodes().find(|node| left.contains(node)) {
            return Err(in_use(node, led.group));
        }
    }
    let mut others = present(map);
    others.retain(|node| !left.contains(node));
    for node in left {
        let end = Instant::now() + context.timeout;
        loop {
            let results = order_all(context, &others, &ClusterOrder::RemoveNode(node)).await;
            match results.iter().find(|result| matches!(result, ClusterResult::Done(_))).or(results.first()) {
                Some(ClusterResult::Done(_)) => break,
                // The node has just left its last group, and the maps do not say so yet.
                _ if Instant::now() < end => sleep(PAUSE).await,
                Some(ClusterResult::InUse(group)) => return Err(in_use(node, *group)),
                _ => {
                    return Err(Failure::unavailable(format!("no node has confirmed the removal of {node}"))
                        .hint("it may still take effect; repeating the command is safe"));
                }
            }
        }
    }
    let rows: Vec<Vec<Cell>> = nodes.iter().map(|node| vec![Cell::text(node), Cell::text("removed")]).collect();
    output::print(context.format, &["node", "state"], &rows)?;
    Ok(Exit::Done)
}

async fn sync(context: &Context, node: NodeId, from: NodeId) -> Outcome {
    let ask = async |node, call| {
        let answer = context.ask(node, GroupId::NONE, call).await;
        answer.map_err(|error| Failure::unavailable(format!("{node} does not respond: {error}")))
    };
    let order = match ask(from, OperatorCall::Cluster(NoArguments {})).await? {
        OperatorAnswer::Cluster(page) => ClusterOrder::AdoptMap(page.map),
        other => return Err(unexpected(&other)),
    };
    match ask(node, OperatorCall::ChangeCluster(ClusterCall { order })).await? {
        OperatorAnswer::ChangeCluster(ClusterDone { result: ClusterResult::Done(_) }) => {}
        _ => return Err(Failure::failed(format!("{node} refuses the cluster map of {from} as invalid"))),
    }
    output::remark(format!("{node} has taken the cluster map of {from}"));
    Ok(Exit::Done)
}

fn in_use(node: NodeId, group: GroupId) -> Failure {
    Failure::failed(format!("{node} has a replica of {group}"))
        .hint(format!("first run `drachma node drain {node}`, or `drachma member replace {node} NEW`"))
}

/// Gives an order to the maps of several nodes; returns the results of those that respond.
pub(in crate::commands) async fn order_all(
    context: &Context,
    nodes: &BTreeSet<NodeId>,
    order: &ClusterOrder,
) -> Vec<ClusterResult> {
    let call =
        |node: &NodeId| (*node, GroupId::NONE, OperatorCall::ChangeCluster(ClusterCall { order: order.clone() }));
    let result = |answer| if let Ok(OperatorAnswer::ChangeCluster(done)) = answer { Some(done.result) } else { None };
    context.ask_all(nodes.iter().map(call).collect()).await.into_iter().filter_map(result).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_go_to_the_free_nodes_with_the_fewest() {
        let mut loads = [(1, 0), (2, 1), (3, 0), (4, GROUPS_PER_NODE_LIMIT)].map(|(n, load)| (NodeId(n), load)).into();
        let chosen = [(); 3].map(|()| choose(&mut loads, |node| node != NodeId(1)).unwrap().0);
        assert_eq!(chosen, [3, 2, 3]);
        assert_eq!(choose(&mut loads, |node| node == NodeId(4)), None);
    }
}

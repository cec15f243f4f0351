//! Lists and removes nodes, and repairs their cluster maps. To empty a node, see [`MembershipPlan::drain`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::activity::{ActivityCall, ActivityInterval};
use drachma_protocol::message::members::{ClusterCall, ClusterDone};
use drachma_protocol::message::operator::{NoArguments, NodeStatus, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterOrder, ClusterResult};
use drachma_protocol::time::Date;
use tokio::time::{Instant, sleep};

use crate::event::{EventWatcher, FollowUntil};
use crate::member::MembershipPlan;
use crate::replicas::{self, Absence};
use crate::{Admin, Error, checks};

/// Interval between orders to nodes whose maps are behind.
const PAUSE: Duration = Duration::from_millis(50);

/// A present or former node of the cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NodeSummary {
    pub id: NodeId,
    /// Its address, `host:port`.
    pub address: String,
    pub zone: Option<String>,
    pub state: NodeAvailability,
    /// The groups that have a replica on it, or are about to get one; the placement group last.
    pub groups: Vec<GroupId>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NodeAvailability {
    Up,
    Absent(Absence),
    Removed,
}

/// Lists all nodes, including removed ones.
///
/// # Errors
/// If no node responds.
pub async fn list(admin: &Admin) -> Result<Vec<NodeSummary>, Error> {
    let map = admin.cluster_map().await?;
    let present = checks::present_nodes(&map);
    let up = checks::responding_nodes(admin, &present).await;
    let groups = if up.len() < present.len() { replicas::with_placement_group(admin).await } else { Vec::new() };
    let nodes = map.nodes.iter().map(|fact| NodeSummary {
        id: fact.node,
        address: fact.address.to_string(),
        zone: fact.zone.clone(),
        state: if fact.is_removed {
            NodeAvailability::Removed
        } else if up.contains(&fact.node) {
            NodeAvailability::Up
        } else {
            NodeAvailability::Absent(admin.absence(&groups, fact.node))
        },
        groups: map.groups_on(&[fact.node]).map(|fact| fact.group).collect(),
    });
    Ok(nodes.collect())
}

/// The status of each node that responds.
pub async fn statuses(admin: &Admin) -> BTreeMap<NodeId, NodeStatus> {
    statuses_of(admin, admin.nodes()).await
}

/// The status of each of these nodes that responds.
pub(crate) async fn statuses_of(admin: &Admin, nodes: Vec<NodeId>) -> BTreeMap<NodeId, NodeStatus> {
    let answers = admin.ask_nodes(nodes, OperatorCall::NodeStatus(NoArguments {})).await;
    let status = |(node, answer)| {
        if let OperatorAnswer::NodeStatus(node_status) = answer { Some((node, node_status)) } else { None }
    };
    answers.into_iter().filter_map(status).collect()
}

/// The writes that all responding nodes have answered in the last complete `periods` before `now`, the oldest first.
pub async fn activity(admin: &Admin, now: Date, periods: u32) -> Vec<ActivityInterval> {
    // One more, because a node may have begun the next period when it responds.
    let call = OperatorCall::Activity(ActivityCall { periods: periods.saturating_add(1) });
    let page = |(_, answer)| if let OperatorAnswer::Activity(page) = answer { Some(page) } else { None };
    ActivityInterval::sum(admin.ask_nodes(admin.nodes(), call).await.into_iter().filter_map(page), now, periods)
}

/// Removes nodes from the cluster; their ids are never used again. Skips those that are removed already. Their replicas
/// of the placement group, which no operator has put there, move to other nodes first.
///
/// # Errors
/// If a node does not exist or still has a replica of a data group, the placement group cannot move, or no other node
/// confirms the removal.
pub async fn remove(admin: &Admin, nodes: &[NodeId]) -> Result<(), Error> {
    let map = admin.cluster_map().await?;
    let mut left = nodes.to_vec();
    left.retain(|node| !map.node(*node).is_some_and(|fact| fact.is_removed));
    checks::nodes(&map, &left)?;
    for view in replicas::groups_of(admin, &map, &left).await? {
        if map.is_placement(view.group) {
            // The placement group is listed last, so the nodes are in no data group.
            if let Some(request) = MembershipPlan::drain(admin, &left, &[]).await?.event() {
                EventWatcher::submit(admin, request).await?.follow(admin, FollowUntil::Ended, |_| {}).await?;
            }
        } else if let Some(node) = view.members.nodes().find(|node| left.contains(node)) {
            return Err(Error::NodeInUse { node, group: view.group });
        }
    }
    let mut others = checks::present_nodes(&map);
    others.retain(|node| !left.contains(node));
    for node in left {
        let deadline = Instant::now() + admin.timeout;
        loop {
            let results = order_all(admin, &others, ClusterOrder::RemoveNode(node)).await;
            match results.iter().find(|result| matches!(result, ClusterResult::Done(_))).or(results.first()) {
                Some(ClusterResult::Done(_)) => break,
                // The node has just left its last group, and the maps do not say so yet.
                _ if Instant::now() < deadline => sleep(PAUSE).await,
                Some(ClusterResult::InUse(group)) => return Err(Error::NodeInUse { node, group: *group }),
                _ => return Err(Error::NodeRemovalUnconfirmed(node)),
            }
        }
    }
    Ok(())
}

/// Gives `node` the cluster map of `from`, which it believes without proof. For a node that has missed changes that it
/// cannot verify.
///
/// # Errors
/// If one of the two does not respond, or the map is invalid.
pub async fn sync(admin: &Admin, node: NodeId, from: NodeId) -> Result<(), Error> {
    // So that the client can reach nodes that have just joined.
    admin.cluster_map().await?;
    let answer = admin.ask(from, GroupId::NONE, OperatorCall::Cluster(NoArguments {})).await;
    let order = match answer.map_err(|error| Error::NodeSilent(from, error))? {
        OperatorAnswer::Cluster(page) => ClusterOrder::AdoptMap(page.map),
        other => return Err(Error::unexpected(&other)),
    };
    let answer = admin.ask(node, GroupId::NONE, OperatorCall::ChangeCluster(ClusterCall { order })).await;
    match answer.map_err(|error| Error::NodeSilent(node, error))? {
        OperatorAnswer::ChangeCluster(ClusterDone { result: ClusterResult::Done(_) }) => Ok(()),
        _ => Err(Error::MapRefused { node, from }),
    }
}

/// Sends an order to the cluster maps of several nodes; returns the results of those that respond.
pub(crate) async fn order_all(admin: &Admin, nodes: &BTreeSet<NodeId>, order: ClusterOrder) -> Vec<ClusterResult> {
    let answers =
        admin.ask_nodes(nodes.iter().copied().collect(), OperatorCall::ChangeCluster(ClusterCall { order })).await;
    let result = |(_, answer)| if let OperatorAnswer::ChangeCluster(done) = answer { Some(done.result) } else { None };
    answers.into_iter().filter_map(result).collect()
}

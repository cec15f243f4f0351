//! Creates and closes groups.

use std::collections::BTreeSet;
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::members::CloseResult;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult, GroupFact, GroupStage};
use drachma_protocol::quorum::Quorum;
use tokio::time::{Instant, sleep};

use crate::node::order_all;
use crate::{Admin, Error, Waiting, checks};

/// Interval between requests to a group that is not ready.
pub(super) const PAUSE: Duration = Duration::from_millis(50);

/// Whether this order was executed before. Fails if the id is that of another group.
pub(super) fn is_founded(map: &ClusterMap, order: &GroupFact) -> Result<bool, Error> {
    let group = order.group;
    let free = (1..GroupId::NONE.0).map(GroupId).find(|group| map.group(*group).is_none());
    if [GroupId(0), GroupId::NONE].contains(&group) || map.is_placement(group) {
        return Err(Error::GroupIdReserved { group, free });
    }
    let set = |nodes: &[NodeId]| BTreeSet::from_iter(nodes.iter().copied());
    let is_same = |it: &GroupFact| (set(&it.voters), set(&it.witnesses)) == (set(&order.voters), set(&order.witnesses));
    match map.group(group).map(|known| (known.stage, known)) {
        None | Some((GroupStage::Reserved, _)) => Ok(false),
        Some((GroupStage::Open, known)) if is_same(known) => Ok(true),
        Some((GroupStage::Open, known)) => Err(Error::GroupExists { group, voters: known.voters.clone(), free }),
        Some((GroupStage::Closed, _)) => Err(Error::GroupIdUsed { group, free }),
    }
}

/// Reserves the group's id at a majority of the nodes, so that no second group gets it (hazard G43), and founds the group.
pub(super) async fn found(admin: &Admin, map: &ClusterMap, order: &GroupFact) -> Result<(), Error> {
    let (group, nodes) = (order.group, checks::present(map));
    let reserve = (ClusterOrder::ReserveGroup(order.clone()), Quorum::new(nodes.len()));
    // One node suffices for the founding: it tells the others.
    for (step, quorum) in [reserve, (ClusterOrder::FoundGroup(order.clone()), Quorum::new(1))] {
        let end = Instant::now() + admin.timeout;
        loop {
            let results = order_all(admin, &nodes, step.clone()).await;
            let agreed = results.iter().filter(|result| matches!(result, ClusterResult::Done(_))).count();
            if quorum.is_quorum(agreed) {
                break;
            }
            if results.iter().any(|result| matches!(result, ClusterResult::IdTaken(_))) {
                return Err(Error::GroupIdTaken(group));
            }
            if results.iter().any(|result| matches!(result, ClusterResult::Invalid(_))) {
                return Err(Error::NoRoomForGroup(group));
            }
            // A node that does not know one of the founders yet soon will.
            if Instant::now() >= end {
                return Err(match results.iter().find(|result| matches!(result, ClusterResult::NoSuchNode(_))) {
                    Some(ClusterResult::NoSuchNode(node)) => Error::FounderUnknown(*node),
                    _ => Error::CreationUnconfirmed { group, agreed, nodes: nodes.len() },
                });
            }
            sleep(PAUSE).await;
        }
    }
    Ok(())
}

/// Waits until a new group has elected its first leader.
pub(super) async fn await_leader(admin: &Admin, group: GroupId, mut progress: impl FnMut(Waiting)) {
    loop {
        admin.client.refresh_map(admin.timeout).await;
        if admin.leader(group).await.is_some() {
            return;
        }
        progress(Waiting::FirstLeader(group));
        sleep(PAUSE).await;
    }
}

/// Closes a group that has no shards; its nodes delete their replicas. Waits while another group may still need it (hazard G31).
///
/// # Errors
/// If it has never existed, or still has a shard after the timeout.
pub async fn close(admin: &Admin, group: GroupId, mut progress: impl FnMut(Waiting)) -> Result<(), Error> {
    let end = Instant::now() + admin.timeout;
    loop {
        // The group may have ended before it could respond.
        match admin.cluster_map().await.map(|map| checks::group(&map, group).map(drop)) {
            Ok(Err(Error::GroupRemoved { .. })) => return Ok(()),
            // For a while, the nodes that respond may not know a new group.
            Ok(Err(error)) if Instant::now() >= end => return Err(error),
            _ => {}
        }
        let waiting = match admin.leader(group).await {
            None => Waiting::Leader(group),
            Some((leader, _)) => match admin.ask(leader, group, OperatorCall::Close(NoArguments {})).await {
                Ok(OperatorAnswer::Close(done)) => match done.result {
                    CloseResult::Closed => Waiting::Closed(group),
                    CloseResult::HasShards if Instant::now() >= end => return Err(Error::GroupHasShards(group)),
                    CloseResult::HasShards => Waiting::Shards(group),
                    CloseResult::Busy => Waiting::Transactions(group),
                },
                Ok(other) => return Err(Error::unexpected(&other)),
                Err(error) => Waiting::Closing(group, error),
            },
        };
        progress(waiting);
        sleep(PAUSE).await;
    }
}

/// A group that has never had a leader, and so has no shard, and no log in which it could close.
///
/// Its first entry needs the promises of all founders, and a majority of them to be chosen. So it cannot begin while one is
/// missing, and should that one return just now, the nodes that have seen the beginning refuse to abandon it.
#[derive(Debug)]
pub struct Unborn {
    group: GroupId,
    founders: BTreeSet<NodeId>,
    others: BTreeSet<NodeId>,
}

impl Unborn {
    /// Fails if a replica has a log entry.
    pub(super) async fn check(admin: &Admin, map: &ClusterMap, fact: &GroupFact) -> Result<Unborn, Error> {
        let group = fact.group;
        let replicas: Vec<_> = fact.nodes().map(|node| (node, group)).collect();
        let answers = admin.ask_replicas(&replicas, OperatorCall::ReplicaStatus(NoArguments {})).await;
        if answers.iter().any(|answer| matches!(answer, Ok(OperatorAnswer::ReplicaStatus(it)) if it.length.0 > 0)) {
            return Err(Error::GroupStarting(group));
        }
        let (founders, others) = checks::present(map).into_iter().partition(|node| fact.has(*node));
        Ok(Unborn { group, founders, others })
    }

    /// Removes the group from the cluster map.
    ///
    /// # Errors
    /// If it has begun to elect a leader, or no node confirms the removal.
    pub async fn abandon(&self, admin: &Admin) -> Result<(), Error> {
        let mut is_done = false;
        // The founders first, because they would know of a beginning.
        for nodes in [&self.founders, &self.others] {
            let results = order_all(admin, nodes, ClusterOrder::AbandonGroup(self.group)).await;
            if results.iter().any(|result| matches!(result, ClusterResult::InUse(_))) {
                return Err(Error::GroupStarting(self.group));
            }
            is_done |= results.iter().any(|result| matches!(result, ClusterResult::Done(_)));
        }
        if is_done { Ok(()) } else { Err(Error::GroupRemovalUnconfirmed(self.group)) }
    }
}

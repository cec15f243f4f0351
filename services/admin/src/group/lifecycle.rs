//! Checks whether a group can be bootstrapped or abandoned.

use std::collections::BTreeSet;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact, GroupStage};

use crate::{Admin, Error};

/// Whether the group that `order` describes exists already. Fails if its id belongs to another group.
pub(super) fn is_bootstrapped(map: &ClusterMap, order: &GroupFact) -> Result<bool, Error> {
    let group = order.group;
    let free = (1..GroupId::NONE.0).map(GroupId).find(|group| map.group(*group).is_none());
    if [GroupId(0), GroupId::NONE].contains(&group) || map.is_placement(group) {
        return Err(Error::GroupIdReserved { group, free });
    }
    let set = |nodes: &[NodeId]| nodes.iter().copied().collect::<BTreeSet<_>>();
    let is_same =
        |fact: &GroupFact| (set(&fact.voters), set(&fact.witnesses)) == (set(&order.voters), set(&order.witnesses));
    match map.group(group).map(|known| (known.stage, known)) {
        None | Some((GroupStage::Reserved, _)) => Ok(false),
        Some((GroupStage::Open, known)) if is_same(known) => Ok(true),
        Some((GroupStage::Open, known)) => Err(Error::GroupExists { group, voters: known.voters.clone(), free }),
        Some((GroupStage::Closed, _)) => Err(Error::GroupIdUsed { group, free }),
    }
}

/// Fails if a replica of a group that has never had a leader has a log entry, so that the group cannot be abandoned.
pub(super) async fn check_never_started(admin: &Admin, fact: &GroupFact) -> Result<(), Error> {
    let replicas: Vec<_> = fact.nodes().map(|node| (node, fact.group)).collect();
    let answers = admin.ask_replicas(&replicas, OperatorCall::ReplicaStatus(NoArguments {})).await;
    let has_entry = |answer| matches!(answer, Ok(OperatorAnswer::ReplicaStatus(status)) if status.length.0 > 0);
    if answers.into_iter().any(has_entry) { Err(Error::GroupStarting(fact.group)) } else { Ok(()) }
}

//! The steps that bootstrap or close a group, or hand its leadership over. None of them can be undone.

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::members::{CloseResult, ClusterCall};
use drachma_protocol::message::operator::{
    LeaderHandoverCall, LeaderHandoverResult, NoArguments, OperatorAnswer, OperatorCall,
};
use drachma_protocol::placement::cluster::{ClusterOrder, ClusterResult, GroupFact};
use drachma_protocol::placement::event::{OrderKind, StepOrder, StepStage};
use drachma_protocol::quorum::Quorum;

use super::{Decision, Progress, RequestState, StepContext, no_leader};
use crate::placer::balancer::check_zones;

/// The logged order of a step that is in progress. For any other step, the error is the stage to enter next.
fn logged_order(group: GroupId, stage: &StepStage) -> Result<StepOrder, Progress> {
    match stage {
        StepStage::Sending(order) | StepStage::Running(order) => Ok(*order),
        StepStage::Cancelling((_, skip)) => Err(Progress::Enter(StepStage::Skipped(skip.clone()))),
        _ => Err(Progress::Enter(StepStage::Sending(StepOrder { verb: OrderKind::Start, group, version: 0 }))),
    }
}

/// The responses of several nodes to an order for their cluster maps.
struct Tally<'a> {
    nodes: usize,
    /// The nodes that have neither responded nor timed out.
    pending: usize,
    agreed: usize,
    refusals: Vec<&'a ClusterResult>,
}

fn order_all<'a>(order: ClusterOrder, is_asked: impl Fn(NodeId) -> bool, cx: &mut StepContext<'a>) -> Tally<'a> {
    let mut tally = Tally { nodes: 0, pending: 0, agreed: 0, refusals: Vec::new() };
    for node in cx.cluster.map.present_nodes().map(|fact| fact.node).filter(|node| is_asked(*node)) {
        tally.nodes += 1;
        match cx.ask(Some(node), GroupId::NONE, OperatorCall::ChangeCluster(ClusterCall { order: order.clone() })) {
            RequestState::Answer(OperatorAnswer::ChangeCluster(done)) => match &done.result {
                ClusterResult::Done(_) => tally.agreed += 1,
                refusal => tally.refusals.push(refusal),
            },
            RequestState::Pending => tally.pending += 1,
            _ => {}
        }
    }
    tally
}

/// Reserves the group's id at a majority of the nodes, so that no second group gets it. Then bootstraps the group, and
/// waits for its first leader.
pub(super) fn bootstrap(fact: &GroupFact, stage: &StepStage, cx: &mut StepContext<'_>) -> Decision {
    // The placement group is exempt from the zone rule: a badly spread one is better than none.
    if *stage == StepStage::PLANNED && fact.is_data() && cx.cluster.map.group(fact.group).is_none() {
        cx.unless_forced(check_zones(cx.cluster.map, fact.group, &[], &fact.voters))?;
    }
    let group = fact.group;
    let order = logged_order(fact.group, stage)?;
    cx.require_open(group)?;
    if matches!(stage, StepStage::Running(_)) {
        let status = cx.ask_leader(group, OperatorCall::LeaderStatus(NoArguments {}));
        return Ok(match status {
            Ok(_) => Progress::done(),
            Err(_) => Progress::Unresponsive(format!("{group} has no leader yet; all its nodes must be up")),
        });
    }
    let (sent, next) = match order.verb {
        OrderKind::Bootstrap => (ClusterOrder::BootstrapGroup(fact.clone()), StepStage::Running(order)),
        _ => (
            ClusterOrder::ReserveGroup(fact.clone()),
            StepStage::Sending(StepOrder { verb: OrderKind::Bootstrap, ..order }),
        ),
    };
    let Tally { nodes, pending, agreed, refusals } = order_all(sent, |_| true, cx);
    if Quorum::new(nodes.max(1)).is_quorum(agreed) {
        return Ok(Progress::Enter(next));
    }
    let is_removed = |node: &NodeId| cx.cluster.map.node(*node).is_some_and(|fact| fact.is_removed);
    let text = refusals.into_iter().filter(|_| pending == 0).find_map(|refusal| match refusal {
        ClusterResult::IdTaken(_) => {
            Some(format!("another order has reserved {group} for other nodes; choose another id"))
        }
        ClusterResult::NoSuchNode(node) if is_removed(node) => Some(format!("{node} was removed from the cluster")),
        // A node that does not know one of the founders yet soon will.
        ClusterResult::NoSuchNode(_) => None,
        ClusterResult::InUse(other) => Some(format!("{other} is still the placement group")),
        _ => {
            Some(format!("cannot create {group}: the cluster has had too many groups, or a node has too many replicas"))
        }
    });
    let waiting = Progress::Unresponsive(format!("only {agreed} of {nodes} nodes have agreed to create {group}"));
    Ok(match text {
        Some(text) => Progress::refused(text),
        None if order.verb == OrderKind::Start => cx.retry(waiting),
        None => waiting,
    })
}

/// Closes a group that has no shards. Waits while another group may still need it.
pub(super) fn close(group: GroupId, stage: &StepStage, cx: &mut StepContext<'_>) -> Decision {
    // The group may have ended before it could respond.
    if cx.is_closed(group) || matches!(stage, StepStage::Cancelling(_)) {
        return Ok(Progress::done());
    }
    if cx.cluster.map.is_placement(group) {
        return Ok(Progress::refused(format!("{group} is the placement group")));
    }
    let order = logged_order(group, stage)?;
    if matches!(stage, StepStage::Running(_)) {
        return Ok(Progress::Unresponsive(format!("{group} is closed; waiting for its nodes to record that")));
    }
    let OperatorAnswer::Close(done) = cx.ask_leader(group, OperatorCall::Close(NoArguments {}))? else {
        return Err(no_leader(group));
    };
    Ok(match (done.result, cx.cluster.shards.shards_of(group).first()) {
        (CloseResult::Closed, _) => Progress::Enter(StepStage::Running(order)),
        (CloseResult::HasShards, Some(shard)) => {
            Progress::refused(format!("{group} has got {shard} meanwhile; repeat the command to move it away"))
        }
        (CloseResult::HasShards, None) => {
            cx.retry(Progress::Unresponsive(format!("another order is moving a shard to {group}")))
        }
        (CloseResult::Busy, _) => {
            let text = format!("{group} waits for other groups to finish transactions; see `drachma txn in-doubt`");
            cx.retry(Progress::Unresponsive(text))
        }
    })
}

/// Closes a group that has never had a leader, and so has no shard, and no log in which it could close.
///
/// Its first entry needs the promises of all founders, and a majority of them to be chosen. So it cannot begin while
/// one is missing, and should that one return just now, the nodes that have seen the beginning refuse to abandon it.
pub(super) fn abandon(group: GroupId, stage: &StepStage, cx: &mut StepContext<'_>) -> Decision {
    logged_order(group, stage)?;
    let founders = cx.cluster.map.group(group).map_or(&[][..], |fact| &fact.founders);
    let mut agreed = 0;
    let waiting = || Progress::Unresponsive(format!("no node has confirmed the removal of {group}"));
    // Ask the founders first, because only they know whether an election has begun.
    for are_founders in [true, false] {
        let tally = order_all(ClusterOrder::AbandonGroup(group), |node| founders.contains(&node) == are_founders, cx);
        if tally.refusals.iter().any(|refusal| matches!(refusal, ClusterResult::InUse(_))) {
            return Ok(Progress::refused(format!(
                "{group} has begun to elect a leader; repeat the command once it has one"
            )));
        }
        if tally.pending > 0 {
            return Ok(waiting());
        }
        agreed += tally.agreed;
    }
    Ok(if agreed > 0 { Progress::done() } else { waiting() })
}

pub(super) fn hand_over(group: GroupId, node: NodeId, stage: &StepStage, cx: &mut StepContext<'_>) -> Decision {
    cx.require_open(group)?;
    logged_order(group, stage)?;
    let call = OperatorCall::LeaderHandover(LeaderHandoverCall { target: Some(node) });
    let OperatorAnswer::LeaderHandover(done) = cx.ask_leader(group, call)? else { return Err(no_leader(group)) };
    Ok(match done.end {
        LeaderHandoverResult::Moved | LeaderHandoverResult::Already if done.leader == node => Progress::done(),
        LeaderHandoverResult::Busy => Progress::Unresponsive(format!("{group} is handing over its leadership")),
        _ => Progress::refused(format!("{node} has not taken over; {} leads {group}", done.leader)),
    })
}

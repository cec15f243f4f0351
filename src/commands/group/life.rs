//! The beginning and the end of a group.

use std::collections::BTreeSet;
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::members::CloseResult;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult, GroupFact, GroupStage};
use drachma_protocol::quorum::Quorum;
use tokio::time::{Instant, sleep};

use crate::commands::Context;
use crate::commands::context::unexpected;
use crate::commands::member::order_all;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use crate::progress::Progress;

/// Interval between requests to a group that is not ready.
const PAUSE: Duration = Duration::from_millis(50);
/// Steps that end sooner need no status line.
const QUIET: Duration = Duration::from_secs(2);

/// Whether this order was carried out before. Fails if the id is that of another group.
pub(super) fn is_founded(map: &ClusterMap, order: &GroupFact) -> Result<bool, Failure> {
    let group = order.group;
    if [GroupId(0), GroupId::NONE].contains(&group) {
        return Err(Failure::usage(format!("{group} is reserved")).hint(other_id(map)));
    }
    let set = |nodes: &[NodeId]| BTreeSet::from_iter(nodes.iter().copied());
    let is_same = |it: &GroupFact| (set(&it.voters), set(&it.witnesses)) == (set(&order.voters), set(&order.witnesses));
    match map.group(group).map(|known| (known.stage, known)) {
        None | Some((GroupStage::Reserved, _)) => Ok(false),
        Some((GroupStage::Open, known)) if is_same(known) => Ok(true),
        Some((GroupStage::Open, known)) => {
            Err(Failure::failed(format!("{group} already exists, on {}", output::list(&known.voters)))
                .hint(format!("{}; `drachma group relocate` moves a group to other nodes", other_id(map))))
        }
        Some((GroupStage::Closed, _)) => {
            Err(Failure::failed(format!("{group} was removed, and its id is never used again")).hint(other_id(map)))
        }
    }
}

fn other_id(map: &ClusterMap) -> String {
    let free = (1..GroupId::NONE.0).map(GroupId).find(|group| map.group(*group).is_none());
    format!("choose another id{}", free.map_or_else(String::new, |free| format!(", such as {free}")))
}

/// Reserves the group's id at a majority of the nodes, so that no second group gets it (hazard G43), and founds the group.
pub(super) async fn found(context: &Context, map: &ClusterMap, order: &GroupFact) -> Result<(), Failure> {
    let nodes: BTreeSet<NodeId> = map.present_nodes().map(|fact| fact.node).collect();
    let reserve = (ClusterOrder::ReserveGroup(order.clone()), Quorum::new(nodes.len()));
    // One node suffices for the founding: it tells the others.
    for (step, quorum) in [reserve, (ClusterOrder::FoundGroup(order.clone()), Quorum::new(1))] {
        let end = Instant::now() + context.timeout;
        loop {
            let results = order_all(context, &nodes, &step).await;
            let done = results.iter().filter(|result| matches!(result, ClusterResult::Done(_))).count();
            if quorum.is_quorum(done) {
                break;
            }
            let group = order.group;
            if results.iter().any(|result| matches!(result, ClusterResult::IdTaken(_))) {
                let failure = Failure::failed(format!("another `group add` has reserved {group} for other nodes"));
                return Err(failure.hint("repeat that command, or choose another id"));
            }
            if results.iter().any(|result| matches!(result, ClusterResult::Invalid(_))) {
                let why = "the cluster has had too many groups, or one of the nodes has too many replicas";
                return Err(Failure::failed(format!("cannot create {group}: {why}")));
            }
            // A node that does not know one of the founders yet soon will.
            if Instant::now() >= end {
                if let Some(ClusterResult::NoSuchNode(node)) =
                    results.iter().find(|result| matches!(result, ClusterResult::NoSuchNode(_)))
                {
                    let failure =
                        Failure::failed(format!("{node} was removed meanwhile, or most nodes do not know it"));
                    return Err(
                        failure.hint("see `drachma node list`; with other nodes, choose another id for the group")
                    );
                }
                let failure = format!("only {done} of {} nodes have agreed to create {group}", nodes.len());
                return Err(Failure::unavailable(failure)
                    .hint("a majority must be up; `drachma node list` shows them. Repeating the command is safe"));
            }
            sleep(PAUSE).await;
        }
    }
    Ok(())
}

/// Waits until a new group has elected its first leader, which needs all its nodes.
pub(super) async fn await_leader(context: &Context, group: GroupId) -> Exit {
    let waiting = format!("{group} has no leader yet; all its nodes must be up");
    let step = async || {
        context.client.refresh_map(context.timeout).await;
        Ok(context.leader(group).await.is_none().then(|| waiting.clone()))
    };
    until_done(step).await.unwrap_or(Exit::Interrupted)
}

/// Closes a group that has no shards. It refuses while another group may still need it (hazard G31).
pub(super) async fn close(context: &Context, group: GroupId) -> Outcome {
    let end = Instant::now() + context.timeout;
    until_done(async || {
        // The group may have ended before it could respond.
        let map = context.client.cluster_map(context.timeout).await;
        if map.is_ok_and(|map| map.group(group).is_some_and(|fact| fact.stage == GroupStage::Closed)) {
            return Ok(None);
        }
        let Some((leader, _)) = context.leader(group).await else { return Ok(Some(format!("{group} has no leader"))) };
        Ok(Some(match context.ask(leader, group, OperatorCall::Close(NoArguments {})).await {
            Ok(OperatorAnswer::Close(done)) => match done.result {
                CloseResult::Closed => format!("{group} is closed; waiting for its nodes to record that"),
                CloseResult::HasShards if Instant::now() >= end => {
                    return Err(Failure::failed(format!(
                        "another order is moving a shard to {group}, or has moved one"
                    ))
                    .hint("`drachma shard list` shows it; repeat the command to move it away"));
                }
                CloseResult::HasShards => format!("{group} still has a shard"),
                CloseResult::Busy => {
                    format!("{group} waits for other groups to finish transactions; see `drachma in-doubt`")
                }
            },
            Ok(other) => return Err(unexpected(&other)),
            Err(error) => format!("closing {group}: {error}"),
        }))
    })
    .await
}

/// Removes a group that has never had a leader, and so has no shard, and no log in which it could close.
///
/// Its first entry needs the promises of all founders, and a majority of them to be chosen. So it cannot begin while one is
/// missing, and should that one return just now, the nodes that have seen the beginning refuse.
pub(super) async fn abandon(context: &Context, map: &ClusterMap, fact: &GroupFact, is_dry_run: bool) -> Outcome {
    let group = fact.group;
    let calls = fact.nodes().map(|node| (node, group, OperatorCall::ReplicaStatus(NoArguments {}))).collect();
    let has_entries = |answer: &_| matches!(answer, Ok(OperatorAnswer::ReplicaStatus(it)) if it.length.0 > 0);
    let has_begun = || {
        Failure::unavailable(format!("{group} has begun to elect a leader")).hint("repeat the command once it has one")
    };
    if context.ask_all(calls).await.iter().any(has_entries) {
        return Err(has_begun());
    }
    if is_dry_run {
        output::remark(format!("Dry run: {group} has never had a leader, and would be removed"));
        return Ok(Exit::Done);
    }
    // The founders first, because they would know of a beginning.
    let (founders, others) = map.present_nodes().map(|it| it.node).partition(|node| fact.has(*node));
    let mut is_done = false;
    for nodes in [founders, others] {
        let results = order_all(context, &nodes, &ClusterOrder::AbandonGroup(group)).await;
        if results.iter().any(|result| matches!(result, ClusterResult::InUse(_))) {
            return Err(has_begun());
        }
        is_done |= results.iter().any(|result| matches!(result, ClusterResult::Done(_)));
    }
    if !is_done {
        let failure = Failure::unavailable(format!("no node has confirmed the removal of {group}"));
        return Err(failure.hint("it may still take effect; repeating the command is safe"));
    }
    output::remark(format!("{group} was removed; it has never had a leader"));
    Ok(Exit::Done)
}

/// Repeats a step for as long as it says what it waits for, or until the user interrupts it.
pub(super) async fn until_done(step: impl AsyncFn() -> Result<Option<String>, Failure>) -> Outcome {
    let (mut progress, begun) = (Progress::without_end(), Instant::now());
    let repeat = async {
        while let Some(waiting) = step().await? {
            if begun.elapsed() >= QUIET {
                progress.draw(begun.elapsed(), |_| waiting);
            }
            sleep(PAUSE).await;
        }
        Ok(Exit::Done)
    };
    let outcome = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Ok(Exit::Interrupted),
        outcome = repeat => outcome,
    };
    progress.end();
    if matches!(outcome, Ok(Exit::Interrupted)) {
        output::remark("Interrupted; repeat the command to finish the plan");
    }
    outcome
}

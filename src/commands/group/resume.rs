//! `drachma group resume`: ends the quarantine of a group's replicas.

use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall, ReplicaStatus};
use drachma_protocol::placement::cluster::GroupFact;

use super::life::until_done;
use crate::commands::Context;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;

/// How long a node may be silent before its replica counts as having panicked again.
const SILENCE: Duration = Duration::from_secs(2);

async fn status(context: &Context, node: NodeId, group: GroupId) -> Option<ReplicaStatus> {
    let call = OperatorCall::ReplicaStatus(NoArguments {});
    match context.client.operator(node, group, call, context.timeout.max(SILENCE)).await {
        Ok(OperatorAnswer::ReplicaStatus(status)) => Some(status),
        _ => None,
    }
}

/// Resumes the replicas one by one, and stops at the first that panics again, so that a wrong build stops only one node.
pub(super) async fn resume(context: &Context, fact: &GroupFact) -> Outcome {
    let (group, mut silent, mut resumed) = (fact.group, Vec::new(), Vec::new());
    for node in fact.nodes() {
        let Some(before) = status(context, node, group).await else {
            silent.push(node);
            continue;
        };
        let Some(slot) = before.quarantined else { continue };
        // The node may panic before it responds.
        let _ = context.ask(node, group, OperatorCall::Resume(NoArguments {})).await;
        // An entry that is not known to be chosen is only applied once the group has a leader, which may need the others.
        if await_applied(context, (node, group), before.chosen.min(slot.next()), slot).await? == Exit::Interrupted {
            return Ok(Exit::Interrupted);
        }
        resumed.push((node, slot));
    }
    for (node, slot) in &resumed {
        if await_applied(context, (*node, group), slot.next(), *slot).await? == Exit::Interrupted {
            return Ok(Exit::Interrupted);
        }
        output::remark(format!("{node} has applied slot {slot} of {group}, and runs again"));
    }
    if !silent.is_empty() {
        let failure = format!("no response from {}, where {group} may still be quarantined", output::list(silent));
        return Err(Failure::unavailable(failure).hint("repeat the command when all nodes are up"));
    }
    if resumed.is_empty() {
        output::remark(format!("Nothing to do: no replica of {group} is quarantined"));
    }
    Ok(Exit::Done)
}

async fn await_applied(context: &Context, (node, group): (NodeId, GroupId), length: Slot, slot: Slot) -> Outcome {
    until_done(async || match status(context, node, group).await.filter(|status| status.quarantined.is_none()) {
        Some(status) => Ok((status.applied < length).then(|| format!("{node} has not applied slot {slot} yet"))),
        None => Err(Failure::failed(format!(
            "{node} has not applied slot {slot} of {group}; it has probably panicked again"
        ))
        .hint("see its log. Start it with a corrected build, and repeat the command")),
    })
    .await
}

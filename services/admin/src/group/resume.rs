//! Ends the quarantine of a group's replicas.

use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall, ReplicaStatus};
use tokio::time::sleep;

use crate::{Admin, Error, checks};

/// Interval between requests to a replica that is not ready.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a node may be silent before its replica counts as having panicked again.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub enum ResumeEvent {
    /// This node has not applied the entry in this slot yet.
    Waiting(NodeId, Slot),
    /// This node has applied the entry in this slot, and runs again.
    Resumed(NodeId, Slot),
}

/// Resumes a group's quarantined replicas one by one, and returns their nodes. Stops at the first that panics again, so
/// that a wrong build stops only one node.
///
/// # Errors
/// If the group does not exist, a replica panics again, or one does not respond.
pub async fn resume(
    admin: &Admin,
    group: GroupId,
    mut progress: impl FnMut(ResumeEvent),
) -> Result<Vec<NodeId>, Error> {
    let map = admin.cluster_map().await?;
    let nodes: Vec<NodeId> = checks::group(&map, group)?.nodes().collect();
    let mut silent = Vec::new();
    let mut resumed = Vec::new();
    for node in nodes {
        let Some(before) = status(admin, node, group).await else {
            silent.push(node);
            continue;
        };
        let Some(slot) = before.quarantined else { continue };
        // The node may panic before it responds.
        let _ = admin.ask(node, group, OperatorCall::Resume(NoArguments {})).await;
        // An entry that is not known to be chosen is only applied once the group has a leader, which may need the
        // others.
        await_applied(admin, node, group, before.chosen.min(slot.next()), slot, &mut progress).await?;
        resumed.push((node, slot));
    }
    for (node, slot) in &resumed {
        await_applied(admin, *node, group, slot.next(), *slot, &mut progress).await?;
        progress(ResumeEvent::Resumed(*node, *slot));
    }
    if !silent.is_empty() {
        return Err(Error::ResumeUnconfirmed { group, nodes: silent });
    }
    Ok(resumed.into_iter().map(|(node, _)| node).collect())
}

async fn status(admin: &Admin, node: NodeId, group: GroupId) -> Option<ReplicaStatus> {
    let call = OperatorCall::ReplicaStatus(NoArguments {});
    match admin.client.operator(node, group, call, admin.timeout.max(RESPONSE_TIMEOUT)).await {
        Ok(OperatorAnswer::ReplicaStatus(status)) => Some(*status),
        _ => None,
    }
}

/// Waits until a replica has applied `length` entries. `slot` is the entry that had panicked.
async fn await_applied(
    admin: &Admin,
    node: NodeId,
    group: GroupId,
    length: Slot,
    slot: Slot,
    progress: &mut impl FnMut(ResumeEvent),
) -> Result<(), Error> {
    loop {
        let status = status(admin, node, group).await.filter(|status| status.quarantined.is_none());
        if status.ok_or(Error::PanickedAgain { node, group, slot })?.applied >= length {
            return Ok(());
        }
        progress(ResumeEvent::Waiting(node, slot));
        sleep(PAUSE).await;
    }
}

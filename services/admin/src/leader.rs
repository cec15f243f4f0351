//! Hands over a group's leadership.

use std::time::Duration;

use drachma_protocol::ids::{Ballot, GroupId, NodeId};
use drachma_protocol::message::operator::{
    LeaderHandoverCall, LeaderHandoverDone, LeaderHandoverResult, LeaderPhase, NoArguments, OperatorAnswer,
    OperatorCall,
};
use tokio::time::{Instant, sleep};

use crate::{Admin, Error, FullReplicas, Role};

/// Interval between requests to a group without a leader.
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug)]
pub struct CompletedHandover {
    /// The previous leader; the node itself if it was the leader already.
    pub from: NodeId,
    /// The new leader's ballot.
    pub ballot: Ballot,
}

/// Makes `node` the leader of `group`, and waits until it serves requests. No request is lost.
///
/// # Errors
/// If the node has no full voting replica of the group, or does not serve as its leader within the timeout.
pub async fn hand_over(admin: &Admin, group: GroupId, node: NodeId) -> Result<CompletedHandover, Error> {
    check(admin, group, node)?;
    let deadline = Instant::now() + admin.timeout;
    let (from, LeaderHandoverDone { leader, end, ballot, .. }) = request_handover(admin, group, node, deadline).await?;
    if leader != node || !matches!(end, LeaderHandoverResult::Moved | LeaderHandoverResult::Already) {
        return Err(Error::HandoverFailed { node, group, leader, result: end });
    }
    loop {
        let answer = admin.ask(node, group, OperatorCall::LeaderStatus(NoArguments {})).await;
        if matches!(answer, Ok(OperatorAnswer::LeaderStatus(status)) if status.phase == LeaderPhase::Serving) {
            return Ok(CompletedHandover { from, ballot });
        }
        if Instant::now() >= deadline {
            return Err(Error::LeaderNotServing { node, group });
        }
        sleep(Duration::from_millis(1)).await;
    }
}

fn check(admin: &Admin, group: GroupId, node: NodeId) -> Result<(), Error> {
    let map = admin.client.map();
    let Some(known) = map.all_groups().find(|known| known.group == group) else {
        return Err(Error::NoSuchGroup {
            group,
            groups: FullReplicas::from_map(&map).iter().map(|replicas| replicas.id).collect(),
        });
    };
    Err(match node {
        _ if known.witnesses.contains(&node) => Error::NeverLeads { node, group, role: Role::Witness },
        _ if known.read_only.contains(&node) => Error::NeverLeads { node, group, role: Role::ReadOnly },
        _ if known.nodes.contains(&node) => return Ok(()),
        _ if !map.nodes.iter().any(|known| known.node == node) => Error::NoSuchNode(node),
        _ => Error::NoReplica { node, group, voters: known.nodes.clone() },
    })
}

/// Sends the order to the current leader, until one reports the result. Also returns the previous leader.
async fn request_handover(
    admin: &Admin,
    group: GroupId,
    node: NodeId,
    deadline: Instant,
) -> Result<(NodeId, LeaderHandoverDone), Error> {
    let mut from = node;
    let mut last_error = Error::NoLeader(group);
    while Instant::now() < deadline {
        if let Some((leader, _)) = admin.leader(group).await {
            // If the successor is slow, the leader steps down without a result, and the retry goes to the successor.
            if leader != node {
                from = leader;
            }
            let call = OperatorCall::LeaderHandover(LeaderHandoverCall { target: Some(node) });
            match admin.ask(leader, group, call).await {
                Ok(OperatorAnswer::LeaderHandover(done)) => return Ok((from, done)),
                Ok(other) => return Err(Error::unexpected(&other)),
                Err(error) => last_error = Error::Client(error),
            }
        }
        sleep(PAUSE).await;
    }
    Err(last_error)
}

//! `drachma leader`.

use std::time::Duration;

use clap::{Args, Subcommand};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{
    LeaderPhase, LeaderTransferCall, LeaderTransferDone, LeaderTransferEnd, OperatorAnswer, OperatorCall,
};
use tokio::time::{Instant, sleep};

use super::Context;
use super::context::unexpected;
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Cell};

/// `drachma leader`.
#[derive(Args, Clone, Copy, Debug)]
pub struct LeaderArgs {
    /// Nothing shows the leaders
    #[command(subcommand)]
    pub command: Option<LeaderCommand>,
}

/// `drachma leader move`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub enum LeaderCommand {
    /// Transfer the leadership of a group to one of its nodes; no request is lost
    Move {
        /// The group
        group: GroupId,
        /// The new leader, a node of the group
        node: NodeId,
    },
}

/// Interval between requests to a group without a leader.
const PAUSE: Duration = Duration::from_millis(10);

/// Shows the leader of every group.
///
/// # Errors
/// If standard output fails. The exit status is 3 if a group has no leader.
pub async fn leader(context: &Context) -> Outcome {
    let (mut rows, mut exit) = (Vec::new(), Exit::Done);
    for group in &context.topology().groups {
        let row = match context.leader(group.id).await {
            Some((node, status)) => vec![
                Cell::text(group.id),
                Cell::text(node),
                Cell::text(status.ballot),
                Cell::number(status.waiting),
                Cell::number(status.in_flight),
            ],
            None => {
                exit = Exit::Unavailable;
                vec![Cell::text(group.id), Cell::None, Cell::None, Cell::None, Cell::None]
            }
        };
        rows.push(row);
    }
    output::print(context.format, &["group", "leader", "ballot", "waiting", "in_flight"], &rows)?;
    Ok(exit)
}

/// Transfers the leadership of `group` to `node`, and waits until it serves requests.
///
/// # Errors
/// Exit status 2 if the group does not exist or has no replica on the node, 3 if the node does not become leader.
pub async fn move_to(context: &Context, group: GroupId, node: NodeId) -> Outcome {
    check(context, group, node)?;
    let begun = Instant::now();
    let (from, done) = leader_transfer(context, group, node, begun + context.timeout).await?;
    if done.leader != node || !matches!(done.end, LeaderTransferEnd::Moved | LeaderTransferEnd::Already) {
        return Err(refusal(group, node, &done));
    }
    if done.end == LeaderTransferEnd::Already {
        output::remark(format!("{node} already leads {group}"));
    }
    while context.leader_status(node, group).await.is_none_or(|status| status.phase != LeaderPhase::Serving) {
        if begun.elapsed() >= context.timeout {
            return Err(Failure::unavailable(format!(
                "{node} was elected leader of {group}, but does not serve yet; `drachma leader` shows when it does"
            )));
        }
        sleep(Duration::from_millis(1)).await;
    }
    let row = vec![
        Cell::text(group),
        Cell::text(from),
        Cell::text(node),
        Cell::text(done.ballot),
        Cell::number(begun.elapsed().as_millis() as u64),
    ];
    output::print(context.format, &["group", "from", "leader", "ballot", "ms"], &[row])?;
    Ok(Exit::Done)
}

fn check(context: &Context, group: GroupId, node: NodeId) -> Result<(), Failure> {
    let map = context.client.map();
    let Some(known) = map.groups.iter().find(|known| known.group == group) else {
        return Err(Failure::usage(format!("there is no group {group} in the cluster")));
    };
    let why = match node {
        _ if known.witnesses.contains(&node) => format!("{node} is a witness of {group}, which never leads"),
        _ if known.read_only.contains(&node) => format!("{node} is a read-only member of {group}, which never leads"),
        _ if known.nodes.contains(&node) => return Ok(()),
        _ if !map.nodes.iter().any(|known| known.node == node) => format!("there is no node {node} in the cluster"),
        _ => format!("{node} has no replica of {group}; its nodes are {}", output::list(&known.nodes)),
    };
    Err(Failure::usage(why))
}

/// Sends the request to the current leader, until one reports the result.
async fn leader_transfer(
    context: &Context,
    group: GroupId,
    node: NodeId,
    end: Instant,
) -> Result<(NodeId, LeaderTransferDone), Failure> {
    let mut last = format!("{group} has no leader; `drachma status` shows its replicas");
    while Instant::now() < end {
        if let Some((leader, _)) = context.leader(group).await {
            let call = OperatorCall::LeaderTransfer(LeaderTransferCall { target: Some(node) });
            match context.ask(leader, group, call).await {
                Ok(OperatorAnswer::LeaderTransfer(done)) => return Ok((leader, done)),
                Ok(other) => return Err(unexpected(&other)),
                Err(error) => last = format!("{error}; `drachma leader` shows the leaders"),
            }
        }
        sleep(PAUSE).await;
    }
    Err(Failure::unavailable(last))
}

/// Why the node does not lead, and what to do.
fn refusal(group: GroupId, node: NodeId, done: &LeaderTransferDone) -> Failure {
    let leads = format!("{} leads {group}", done.leader);
    Failure::unavailable(match done.end {
        LeaderTransferEnd::Moved | LeaderTransferEnd::Already => format!("{leads}: it was elected in the meantime"),
        LeaderTransferEnd::NotMember => return Failure::usage(format!("{node} has no replica of {group}")),
        LeaderTransferEnd::Down => {
            format!("{node} is unreachable or does not vote; {leads}. `drachma status` shows its state")
        }
        LeaderTransferEnd::Lagging => {
            format!(
                "{node} is too far behind in the log; {leads}. Try again when `drachma status` shows that it has caught up"
            )
        }
        LeaderTransferEnd::NotTaken => format!("{node} did not take over in time; {leads}. Try again"),
        LeaderTransferEnd::Busy => format!("another leader transfer of {group} is in progress; {leads}. Try again"),
    })
}

//! `drachma leader`: shows or hands over leadership.

use std::time::Instant;

use clap::{Args, Subcommand};
use drachma_admin::{Error, leader, placement};
use drachma_protocol::ids::{GroupId, NodeId};

use crate::cli::action::{Action, Requires};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Cell, Format};
use crate::cli::{Context, advice};

/// `drachma leader`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct LeaderArgs {
    /// Without a subcommand, it shows the leaders
    #[command(subcommand)]
    pub command: Option<LeaderCommand>,
}

/// `drachma leader move`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum LeaderCommand {
    /// Transfer a group's leadership to another of its nodes; no request is lost
    Move {
        /// The group, such as g1
        group: GroupId,
        /// The new leader, a node of the group
        node: NodeId,
    },
}

impl LeaderArgs {
    pub(crate) fn action(self) -> Action {
        Action::connected(Requires::Operator, async move |context, _| match self.command {
            None => leader(context).await,
            Some(LeaderCommand::Move { group, node }) => move_to(context, group, node).await,
        })
    }
}

/// Shows the leader of every group.
///
/// # Errors
/// If standard output fails. The exit status is 3 if a group has no leader.
pub(crate) async fn leader(context: &Context) -> Outcome {
    let mut rows = Vec::new();
    let mut exit = Exit::Done;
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

/// Hands the leadership of `group` to `node`, and waits until it serves requests. Balancing then leaves it there
/// for `rest_for`, and the preferred zones for up to an hour.
///
/// # Errors
/// Exit status 2 if the group does not exist or has no replica on the node, 3 if the node does not become leader.
pub(crate) async fn move_to(context: &Context, group: GroupId, node: NodeId) -> Outcome {
    let begun = Instant::now();
    let done = leader::hand_over(&context.admin(), group, node).await.map_err(|error| match error {
        Error::NoSuchGroup { .. } => Failure::usage(format!("there is no group {group} in the cluster")),
        Error::NoSuchNode(_) => Failure::usage(error),
        error => advice::failure_after_retries(error),
    })?;
    if done.from == node {
        output::remark(format!("{node} already leads {group}"));
    }
    let took = begun.elapsed();
    if placement::keep_leader(&context.admin(), group).await.is_err() {
        output::remark(format!(
            "warning: the placement group does not respond, so balancing may move {group}'s leader again"
        ));
    }
    let (header, took) = match context.format {
        Format::Table => ("took", Cell::Text(output::latency(took.as_micros() as u64))),
        Format::Json => ("ms", Cell::number(took.as_millis() as u64)),
    };
    let row = vec![Cell::text(group), Cell::text(done.from), Cell::text(node), Cell::text(done.ballot), took];
    output::print(context.format, &["group", "from", "leader", "ballot", header], &[row])?;
    Ok(Exit::Done)
}

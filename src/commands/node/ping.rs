//! `drachma node ping`: checks that every node responds.

use std::time::Instant;

use drachma_admin::replicas;
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};

use crate::cli::Context;
use crate::cli::exit::{Exit, Outcome};
use crate::cli::output::{self, Cell};

const HEADERS: [&str; 6] = ["node", "address", "state", "round_trip_us", "process", "uptime_s"];

/// Checks that every node responds, and how fast.
///
/// # Errors
/// If standard output fails. The exit status is 3 if a node does not respond.
pub(crate) async fn ping(context: &Context) -> Outcome {
    let mut rows = Vec::new();
    let mut exit = Exit::Done;
    let nodes = &context.topology().nodes;
    let call = || OperatorCall::NodeStatus(NoArguments {});
    let answers = context.call_all(nodes.iter().map(|node| (node.id, GroupId::NONE, call())).collect()).await;
    let groups =
        if answers.iter().any(Result::is_err) { replicas::of_all_groups(&context.admin()).await } else { Vec::new() };
    for (node, mut answer) in nodes.iter().zip(answers) {
        // Timed one by one, over the existing connection.
        let sent_at = Instant::now();
        if answer.is_ok() {
            answer = context.call(node.id, GroupId::NONE, call()).await;
        }
        let took = sent_at.elapsed().as_micros() as u64;
        let mut row = vec![Cell::text(node.id), Cell::text(&node.address)];
        match answer {
            Ok(OperatorAnswer::NodeStatus(status)) => row.extend([
                Cell::text("up"),
                Cell::number(took),
                Cell::number(status.process),
                Cell::number(status.uptime / 1_000_000),
            ]),
            _ => {
                exit = Exit::Unavailable;
                row.extend([Cell::text(context.admin().absence(&groups, node.id)), Cell::None, Cell::None, Cell::None]);
            }
        }
        rows.push(row);
    }
    output::print(context.format, &HEADERS, &rows)?;
    Ok(exit)
}

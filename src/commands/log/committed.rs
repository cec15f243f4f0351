//! `drachma log committed`: the transfers that replicas have applied.

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall, PageCall};
use drachma_protocol::model::{PostedTransfer, Sides, UserName};

use crate::cli::context::unexpected;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Cell};
use crate::cli::{Context, target};

/// Transfers per request.
const PAGE: u32 = 1000;
const HEADERS: [&str; 9] = ["node", "group", "id", "debit", "credit", "amount", "sides", "posted_at", "by"];

/// Shows the transfers that each replica of a target has applied, in order. Those of a shard that has moved are shown
/// at its new group.
///
/// # Errors
/// Exit status 2 if the target does not exist. The exit status is 3 if a node does not respond.
pub(crate) async fn committed(context: &Context, target: &str) -> Outcome {
    let replicas = target::replicas(target, &context.topology()).map_err(Failure::usage)?;
    let mut rows = Vec::new();
    let mut exit = Exit::Done;
    for (group, node) in replicas {
        let mut from = 0;
        loop {
            let call = OperatorCall::Posted(PageCall { from, limit: PAGE });
            let page = match context.call(node, group, call).await {
                Ok(OperatorAnswer::Posted(page)) => page,
                Ok(other) => return Err(unexpected(&other)),
                Err(_) => {
                    output::remark(format!("{node} does not respond"));
                    exit = Exit::Unavailable;
                    break;
                }
            };
            for (index, posted) in page.rows.iter().enumerate() {
                rows.push(row(node, group, posted, page.by.get(index).and_then(Option::as_ref)));
            }
            if page.next <= from || page.next >= page.total {
                break;
            }
            from = page.next;
        }
    }
    output::print(context.format, &HEADERS, &rows)?;
    Ok(exit)
}

fn row(node: NodeId, group: GroupId, posted: &PostedTransfer, by: Option<&UserName>) -> Vec<Cell> {
    let sides = match posted.sides {
        Sides::Debit => "debit",
        Sides::Credit => "credit",
        Sides::Both => "both",
    };
    vec![
        Cell::text(node),
        Cell::text(group),
        Cell::text(posted.transfer.id),
        Cell::number(posted.transfer.debit),
        Cell::number(posted.transfer.credit),
        Cell::number(posted.transfer.amount),
        Cell::text(sides),
        Cell::moment(posted.posted_at),
        Cell::maybe(by),
    ]
}

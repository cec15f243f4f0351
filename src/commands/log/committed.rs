//! `drachma committed`: the transfers that replicas have applied.

use drachma_formats::json::AppliedTransfer;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall, PageCall};

use crate::cli::context::unexpected;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::lists::with_users;
use crate::cli::{Context, output, target};

/// Transfers per request.
const PAGE: u32 = 1000;

/// Shows the transfers that each replica of a target has applied, in order. Those of a shard that has moved are shown
/// at its new group.
///
/// # Errors
/// Exit status 2 if the target does not exist. The exit status is 3 if a node does not respond.
pub async fn committed(context: &Context, target: &str) -> Outcome {
    let replicas = target::replicas(target, &context.topology()).map_err(Failure::usage)?;
    let (mut rows, mut exit) = (Vec::new(), Exit::Done);
    for (group, node) in replicas {
        let mut from = 0;
        loop {
            let call = OperatorCall::Posted(PageCall { from, limit: PAGE });
            let page = match context.ask(node, group, call).await {
                Ok(OperatorAnswer::Posted(page)) => page,
                Ok(other) => return Err(unexpected(&other)),
                Err(_) => {
                    output::remark(format!("{node} does not respond"));
                    exit = Exit::Unavailable;
                    break;
                }
            };
            rows.extend(
                with_users(&page.rows, &page.by).map(|(posted, by)| AppliedTransfer::new(node, group, posted, by)),
            );
            if page.next <= from || page.next >= page.total {
                break;
            }
            from = page.next;
        }
    }
    output::print_rows(context.format, rows)?;
    Ok(exit)
}

//! `drachma log committed`: the transfers that replicas have applied.

use drachma_admin::names::AccountNames;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall, PageCall};
use drachma_protocol::model::{Balance, PostedTransfer, Sides, UserName};

use crate::cli::context::unexpected;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::names::ShownAccount;
use crate::cli::output::{self, Cell, Format};
use crate::cli::{Context, target};

/// Transfers per request.
const PAGE: u32 = 1000;
const HEADERS: [&str; 9] = ["node", "group", "id", "debit", "credit", "amount", "sides", "posted_at", "by"];
const JSON_HEADERS: [&str; 3] = ["debit_name", "credit_name", "ledger"];

/// Shows the transfers that each replica of a target has applied, in order. Those of a shard that has moved are shown
/// at its new group.
///
/// # Errors
/// Exit status 2 if the target does not exist. The exit status is 3 if a node does not respond.
pub(crate) async fn committed(context: &Context, target: &str) -> Outcome {
    let replicas = target::replicas(target, &context.topology()).map_err(Failure::usage)?;
    let mut rows = Vec::new();
    let mut names = AccountNames::default();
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
            let accounts = page.rows.iter().flat_map(|posted| [posted.transfer.debit, posted.transfer.credit]);
            names.load(&context.admin(), accounts).await;
            for (index, posted) in page.rows.iter().enumerate() {
                let by = page.by.get(index).and_then(Option::as_ref);
                rows.push(row(context.format, node, group, posted, by, &names));
            }
            if page.next <= from || page.next >= page.total {
                break;
            }
            from = page.next;
        }
    }
    let mut headers = HEADERS.to_vec();
    if context.format == Format::Json {
        headers.extend(JSON_HEADERS);
    }
    output::print(context.format, &headers, &rows)?;
    Ok(exit)
}

fn row(
    format: Format,
    node: NodeId,
    group: GroupId,
    posted: &PostedTransfer,
    by: Option<&UserName>,
    names: &AccountNames,
) -> Vec<Cell> {
    let sides = match posted.sides {
        Sides::Debit => "debit",
        Sides::Credit => "credit",
        Sides::Both => "both",
    };
    let debit = ShownAccount::new(posted.transfer.debit, names);
    let credit = ShownAccount::new(posted.transfer.credit, names);
    // Both are in the same ledger, but one may have only a number.
    let named = if debit.is_named() { &debit } else { &credit };
    let mut row = vec![
        Cell::text(node),
        Cell::text(group),
        Cell::text(posted.transfer.id),
        debit.cell(format),
        credit.cell(format),
        Cell::wide(named.amount(format, Balance { negative: false, magnitude: posted.transfer.amount })),
        Cell::text(sides),
        Cell::moment(posted.posted_at),
        Cell::maybe(by),
    ];
    if format == Format::Json {
        row.extend([debit.name(), credit.name(), named.ledger()]);
    }
    row
}

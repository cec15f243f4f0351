//! `drachma in-doubt`: transactions across groups that are not decided everywhere.

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::operator::{InDoubtPage, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::Action;

use crate::cli::Context;
use crate::cli::exit::{Exit, Outcome};
use crate::cli::output::{self, Cell};

const HEADERS: [&str; 7] = ["group", "id", "account", "state", "since", "decided_by", "name"];

/// Shows the transactions in doubt at each group's leader, since when, and which group decides them. Only the
/// oldest 100 of a group have their names.
///
/// # Errors
/// If standard output fails. The exit status is 3 if a group has no leader.
pub async fn in_doubt(context: &Context) -> Outcome {
    let (mut rows, mut exit) = (Vec::new(), Exit::Done);
    for group in &context.topology().groups {
        let Some(page) = page(context, group.id).await else {
            output::remark(format!("{} has no leader: its transactions in doubt are unknown", group.id));
            exit = Exit::Unavailable;
            continue;
        };
        rows.extend(page.rows.iter().map(|row| {
            let name = if let Some(Action::Transaction(transaction)) = &row.action { transaction.name() } else { None };
            vec![
                Cell::text(group.id),
                Cell::text(row.txn.id),
                Cell::maybe(Some(row.txn.first).filter(|first| !first.is_name_home())),
                Cell::text(if row.waiting { "waiting for its vote" } else { "voted yes" }),
                Cell::moment(row.since),
                Cell::text(row.attempt.home),
                Cell::maybe(name),
            ]
        }));
        let shown = page.rows.len() as u64;
        if page.total > shown || page.waiting > 0 {
            let (more, waiting) = (page.total.saturating_sub(shown), page.waiting);
            output::remark(format!("{}: {more} more in doubt, {waiting} operations waiting", group.id));
        }
    }
    output::print(context.format, &HEADERS, &rows)?;
    Ok(exit)
}

async fn page(context: &Context, group: GroupId) -> Option<InDoubtPage> {
    let (node, _) = context.leader(group).await?;
    match context.ask(node, group, OperatorCall::InDoubt(NoArguments {})).await {
        Ok(OperatorAnswer::InDoubt(page)) => Some(page),
        _ => None,
    }
}

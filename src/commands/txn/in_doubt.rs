//! `drachma txn in-doubt`: transactions across groups that are not decided everywhere.

use drachma_admin::health::Health;

use crate::cli::exit::{Exit, Outcome};
use crate::cli::tables::{self, Column};
use crate::cli::{Context, output};

const IN_DOUBT: &[Column] = &[
    Column::text("transaction", "/id"),
    Column::text("since", "/since"),
    Column::text("decided_by", "/home"),
    Column::text("held_by", "/held_by"),
    Column::text("waits_for", "/waits_for"),
    Column::text("from", "/transfers/*/from"),
    Column::text("to", "/transfers/*/to"),
];

/// Shows the oldest transactions in doubt. The exit status is 3 if no replica of some group responds.
pub(super) async fn in_doubt(context: &Context) -> Outcome {
    let admin = context.admin();
    let list = drachma_http::list_in_doubt(&admin, &context.books, &Health::take(&admin).await).await;
    tables::print(context.format, IN_DOUBT, &list.data)?;
    let omitted = list.total.saturating_sub(list.data.len() as u64);
    if omitted > 0 {
        output::remark(format!("{omitted} more are in doubt"));
    }
    for group in &list.silent {
        output::remark(format!("No replica of {group} responds, so its transactions in doubt are unknown"));
    }
    Ok(if list.silent.is_empty() { Exit::Done } else { Exit::Unavailable })
}

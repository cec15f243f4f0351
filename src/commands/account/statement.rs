//! `drachma account statement` in a ledger with a name, or by effective dates.

use drachma_client::books::{AccountRef, LedgerRef, Paging, Period, Statement};
use drachma_formats::json::{Optional, named};
use drachma_protocol::time::Date;

use crate::cli::advice::IMPORTED_LATER;
use crate::cli::exit::Outcome;
use crate::cli::lists::HistoryArgs;
use crate::cli::output::{self, Format};
use crate::cli::{Context, paging};
use crate::named::rows;

/// Shows the opening and closing balance of a period, and then a page of its entries.
///
/// # Errors
/// Exit status 1 if the account does not exist, 2 if the page is invalid, 3 if a group does not respond in time.
pub(super) async fn statement(
    context: &Context,
    ledger: &LedgerRef,
    account: &AccountRef,
    args: &HistoryArgs,
) -> Outcome {
    let (page, mut last, mut changes) = (&args.page, None, None);
    let period = Period {
        since: page.since.map(Date),
        until: page.until.map(Date),
        effective: args.effective.then_some(true),
        newest: page.newest.then_some(true),
    };
    let (entries, next) = paging::collect(paging::cursor(&page.from)?, page.limit, async |paging| {
        let Statement { ledger, opening, closing, complete, page, updates } =
            context.books.statement(ledger, account, period, paging, Some(context.timeout)).await?;
        let (opening, closing) = (rows::decimal(opening), rows::decimal(closing));
        let updates = Optional(Some(changes.get_or_insert(updates).rows.len()).filter(|count| *count > 0));
        let (account, ledger) = (account.to_string(), ledger.to_string());
        let head = named::Statement { account, ledger, opening, closing, complete, updates };
        // The page with the newest entry has the closing balance that fits it. The first page says whether all are complete.
        last = Some(match last.take() {
            Some(first) if args.page.newest => first,
            Some(named::Statement { complete, .. }) => named::Statement { complete, ..head },
            None => head,
        });
        Ok(page)
    })
    .await?;
    output::print_rows(context.format, last)?;
    if context.format == Format::Table {
        output::line("")?;
        // Not in JSON, where programs take every further object for an entry.
        if let Some(changes) = changes.filter(|it| !it.rows.is_empty()) {
            output::print_rows(context.format, changes.rows.into_iter().map(rows::update))?;
            output::line("")?;
            changes.next.iter().for_each(|_| output::remark("More updates may exist; `account updates` lists them"));
        }
    }
    if entries.is_empty() && next.is_none() && page.from.is_none() && page.until.is_some() && !args.effective {
        let (period, paging) = (Period { effective: Some(true), ..period }, Paging { cursor: None, limit: 1 });
        let other = context.books.statement(ledger, account, period, &paging, Some(context.timeout)).await;
        if other.is_ok_and(|it| !it.page.rows.is_empty()) {
            output::remark(IMPORTED_LATER);
        }
    }
    paging::print(context, entries.into_iter().map(rows::entry).collect(), next)
}

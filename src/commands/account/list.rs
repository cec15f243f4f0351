//! `drachma account list`.

use clap::Args;
use drachma_client::books::{self, LedgerRef, Pattern};
use drachma_formats::literals::read;
use drachma_http::json::responses::Account;

use super::show::ACCOUNT_COLUMNS;
use crate::cli::Context;
use crate::cli::exit::{Failure, Outcome};
use crate::cli::paging::{self, PageArgs};

/// `drachma account list`.
#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// The ledger, such as EUR
    #[arg(long)]
    ledger: LedgerRef,
    /// Only accounts with this code
    #[arg(long, value_name = "N", value_parser = read::<u16>)]
    code: Option<u16>,
    /// Only accounts with such a name, in which one `*` stands for any text: 'customer:*'
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<Pattern>,
    #[command(flatten)]
    page: PageArgs,
}

/// Lists accounts by name. Exit status 3 if a group does not respond in time.
pub(super) async fn list(context: &Context, args: &ListArgs) -> Outcome {
    let Some(pattern) = &args.pattern else {
        let accounts = accounts_of_ledger(context, &args.ledger, args.code).await?;
        let rows = accounts.into_iter().map(|account| (account.name.to_string(), Account::from(account)));
        return args.page.print(context, ACCOUNT_COLUMNS, rows);
    };
    let limit = args.page.limit.unwrap_or(u32::MAX);
    let (accounts, next) = paging::collect(paging::cursor(&args.page.from)?, limit, async |page| {
        context.books.accounts_by_name(&args.ledger, Some(pattern), args.code, page, Some(context.timeout)).await
    })
    .await?;
    paging::print(context, ACCOUNT_COLUMNS, accounts.into_iter().map(Account::from).collect(), next)
}

/// The accounts of a ledger, or those with a code. Needs only the right to read that ledger.
pub(super) async fn accounts_of_ledger(
    context: &Context,
    ledger: &LedgerRef,
    code: Option<u16>,
) -> Result<Vec<books::Account>, Failure> {
    let timeout = Some(context.timeout);
    context
        .between_moves(|| paging::all(async move |page| context.books.accounts(ledger, code, page, timeout).await))
        .await
}

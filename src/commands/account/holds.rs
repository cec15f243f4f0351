//! `drachma account holds`: transfers with reserved amounts.

use clap::Args;
use drachma_client::books::{AccountRef, LedgerRef};
use drachma_http::json::responses::Hold;

use super::list::accounts_of_ledger;
use crate::cli::Context;
use crate::cli::exit::Outcome;
use crate::cli::paging::{self, PageArgs, TransferKey};
use crate::cli::tables::Column;

const HOLD_COLUMNS: &[Column] = &[
    Column::text("transaction", "/transaction"),
    Column::text("from", "/from"),
    Column::text("to", "/to"),
    Column::number("amount", "/amount"),
    Column::number("code", "/code"),
    Column::text("at", "/at"),
    Column::text("expires_at", "/expires_at"),
    Column::text("reference", "/reference"),
];

/// `drachma account holds`.
#[derive(Args, Debug)]
pub(crate) struct HoldsArgs {
    /// Only holds from or for this account [default: all]
    account: Option<AccountRef>,
    /// The ledger, such as EUR
    #[arg(long)]
    ledger: LedgerRef,
    #[command(flatten)]
    page: PageArgs,
}

/// Lists open holds, oldest first. Exit status 1 if the account does not exist, 3 if a group does not respond in time.
pub(super) async fn holds(context: &Context, args: &HoldsArgs) -> Outcome {
    let accounts = match &args.account {
        Some(account) => vec![account.clone()],
        None => {
            let accounts = accounts_of_ledger(context, &args.ledger, None).await?.into_iter();
            accounts.filter(|account| account.raw.debits_pending > 0).map(|account| account.name).collect()
        }
    };
    let timeout = Some(context.timeout);
    let mut rows = Vec::new();
    for account in &accounts {
        for hold in paging::all(async |page| context.books.holds(&args.ledger, account, page, timeout).await).await? {
            // The list of a whole ledger has each hold once, at its debit account.
            if args.account.is_some() || hold.transfer.from == *account {
                let key = TransferKey::new(hold.at, hold.id, hold.transfer.from.id(hold.transfer.ledger.number));
                rows.push((key, Hold::from(hold)));
            }
        }
    }
    args.page.print(context, HOLD_COLUMNS, rows.into_iter())
}

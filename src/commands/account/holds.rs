//! `drachma pending`: transfers with reserved amounts.

use clap::Args;
use drachma_client::books::{LedgerRef, OpenHold};
use drachma_formats::json::OpenTransfer;
use drachma_formats::literals::Word;
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Filter, List, ListOf, ListedRows, PendingTransfer};

use crate::cli::exit::{Failure, Outcome};
use crate::cli::paging::{self, PageArgs, TransferKey};
use crate::cli::{Context, lists};
use crate::commands::account;
use crate::named::{LedgerArg, rows};

/// `drachma pending`.
#[derive(Args, Clone, Debug)]
pub struct PendingArgs {
    /// Only pending transfers from or to this account [default: all]
    pub account: Option<Word>,
    /// Their ledger
    #[command(flatten)]
    pub ledger: LedgerArg,
    /// Which page
    #[command(flatten)]
    pub page: PageArgs,
}

/// Lists the pending transfers that have not ended, the oldest first.
///
/// # Errors
/// Exit status 1 if the account does not exist, 3 if a group does not respond in time.
pub async fn pending(context: &Context, args: &PendingArgs) -> Outcome {
    if let Some(ledger) = args.ledger.named() {
        return named(context, &ledger, args).await;
    }
    let mut open = Vec::new();
    match &args.account {
        Some(account) => open = open_at(context, account.raw().map_err(Failure::usage)?).await?,
        // Each is listed once, at its debit account.
        None => {
            let accounts = account::all_accounts(context, false).await?;
            for account in accounts.iter().filter(|account| account.debits_pending > 0) {
                let here = open_at(context, account.id).await?;
                open.extend(here.into_iter().filter(|row| row.transfer.debit == account.id));
            }
        }
    }
    open.retain(|row| args.ledger.number().is_none_or(|ledger| row.transfer.ledger == ledger));
    let rows = open.iter().map(|open| (TransferKey::new(open.made_at, &open.transfer), OpenTransfer::from(open)));
    args.page.print(context, rows)
}

async fn named(context: &Context, ledger: &LedgerRef, args: &PendingArgs) -> Outcome {
    let accounts = match &args.account {
        Some(account) => vec![account.named().map_err(Failure::usage)?],
        None => {
            let accounts = account::of_ledger(context, ledger, None).await?.into_iter();
            accounts.filter(|account| account.raw.debits_pending > 0).map(|account| account.name).collect()
        }
    };
    let mut open: Vec<OpenHold> = Vec::new();
    for account in &accounts {
        let here =
            paging::all(async |page| context.books.holds(ledger, account, page, Some(context.timeout)).await).await?;
        // In the list of all, each is listed once, at its debit account.
        open.extend(here.into_iter().filter(|hold| args.account.is_some() || hold.transfer.from == *account));
    }
    let key = |hold: &OpenHold| TransferKey::of(hold.at, hold.id, hold.transfer.from.id(hold.transfer.ledger.number));
    args.page.print(context, open.iter().map(|hold| (key(hold), rows::hold(hold))))
}

async fn open_at(context: &Context, account: AccountId) -> Result<Vec<PendingTransfer>, Failure> {
    let list = List { of: ListOf::Open(account), newest: false, since: None, until: None, from: None, limit: u32::MAX };
    let (pages, _) = lists::pages_of(context, account, list, Filter::default()).await?;
    let rows =
        pages.into_iter().flat_map(|page| if let ListedRows::Pending(rows) = page.rows { rows } else { Vec::new() });
    Ok(rows.collect())
}

//! `drachma pending`: transfers with reserved amounts.

use clap::Args;
use drachma_formats::json::OpenTransfer;
use drachma_formats::literals::read;
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Filter, List, ListOf, ListedRows, PendingState, PendingTransfer};

use super::paging::{PageArgs, TransferKey};
use super::{Context, account, lists};
use crate::exit::{Failure, Outcome};

/// `drachma pending`.
#[derive(Args, Clone, Debug)]
pub struct PendingArgs {
    /// Only pending transfers from or to this account [default: all]
    #[arg(value_parser = read::<AccountId>)]
    pub account: Option<AccountId>,
    /// Which page
    #[command(flatten)]
    pub page: PageArgs,
}

/// Lists the pending transfers that have not ended, the oldest first.
///
/// # Errors
/// Exit status 1 if the account does not exist, 3 if a group does not respond in time.
pub async fn pending(context: &Context, args: &PendingArgs) -> Outcome {
    let mut open = Vec::new();
    match args.account {
        Some(account) => open = open_at(context, account).await?,
        // Each is listed once, at its debit account.
        None => {
            let accounts = account::all_accounts(context, false).await?;
            for account in accounts.iter().filter(|account| account.debits_pending > 0) {
                let here = open_at(context, account.id).await?;
                open.extend(here.into_iter().filter(|row| row.transfer.debit == account.id));
            }
        }
    }
    let rows = open.iter().map(|open| (TransferKey::new(open.made_at, &open.transfer), OpenTransfer::from(open)));
    args.page.print(context, rows)
}

async fn open_at(context: &Context, account: AccountId) -> Result<Vec<PendingTransfer>, Failure> {
    let list =
        List { of: ListOf::Pending(account), newest: false, since: None, until: None, from: None, limit: u32::MAX };
    let (pages, _) = lists::pages_of(context, account, list, Filter::default()).await?;
    let rows =
        pages.into_iter().flat_map(|page| if let ListedRows::Pending(rows) = page.rows { rows } else { Vec::new() });
    Ok(rows.filter(|row| row.state == PendingState::Open).collect())
}

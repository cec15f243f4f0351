//! `drachma balance`: shows account balances.

use clap::Args;
use drachma_client::Status;
use drachma_formats::json::{AccountBalance, Optional};
use drachma_formats::literals::read;
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Account, Operation, Reply};

use super::Context;
use super::level::{LevelArgs, Requests, Unread};
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Format};

/// `drachma balance`.
#[derive(Args, Clone, Debug)]
pub struct BalanceArgs {
    /// The account, or several, read as one consistent snapshot
    #[arg(required = true, value_name = "ID", value_parser = read::<AccountId>)]
    pub ids: Vec<AccountId>,
    /// How consistent
    #[command(flatten)]
    pub at: LevelArgs,
}

/// Reads the balance of one account, or of several as a consistent snapshot. For a single account, standard output has
/// only the number; the amount held by pending transfers goes to standard error.
///
/// # Errors
/// Exit status 1 if the account does not exist or replicas differ, 3 if it cannot be read in time. The exit status is
/// also 3 if the level requires every replica and one has not responded.
pub async fn balance(context: &Context, args: &BalanceArgs) -> Outcome {
    let requests = Requests::open(context, &args.at)?;
    let reads: Vec<Operation> = args.ids.iter().map(|id| Operation::Read(*id)).collect();
    let read = requests.query(&reads).await.map_err(|unread| match unread {
        Unread::Status(status) => not_read(&args.ids, status),
        Unread::Failure(failure) => failure,
    })?;
    let mut accounts: Vec<Account> = Vec::new();
    for (id, reply) in args.ids.iter().zip(&read.replies) {
        let Reply::Account(account) = reply else { return Err(no_account(*id)) };
        accounts.push(*account);
    }
    let freshness = requests.freshness(&read);
    match (&accounts[..], context.format) {
        ([account], Format::Table) => {
            output::line(account.balance())?;
            if account.available() != account.balance() {
                let (id, available) = (account.id, account.available());
                output::remark(format!("available: {available}; `drachma pending {id}` shows what holds the rest"));
            }
        }
        (_, format) => {
            let row = |account: &Account| {
                let slot = context.client.group_of(account.id).and_then(|group| read.slots.get(&group));
                let mut row = AccountBalance::new(account, slot.copied(), freshness.clone());
                // A table only has the most important columns.
                if format == Format::Table {
                    (row.slot, row.freshness.level_met) = (Optional(None), Optional(None));
                }
                row
            };
            output::print_rows(format, accounts.iter().map(row))?;
        }
    }
    Ok(requests.exit(Exit::Done, read.level_met))
}

/// The failure of a read without a response.
pub(super) fn not_read(ids: &[AccountId], status: Status) -> Failure {
    let named = match ids {
        [id] => format!("account {id}"),
        ids => format!("one of the accounts {}", ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
    };
    match status {
        Status::Denied => super::rights::denied(format!("read {named}")),
        Status::Unavailable => {
            Failure::unavailable(format!("unavailable: the group of {named} has no majority of running nodes"))
                .hint("`drachma status` shows which nodes are down")
        }
        _ => Failure::unavailable(format!("timed out reading {named}")).hint("a longer --timeout may help"),
    }
}

pub(super) fn no_account(id: AccountId) -> Failure {
    Failure::failed(format!("account {id} does not exist"))
}

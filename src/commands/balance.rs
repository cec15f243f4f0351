//! `drachma balance`: shows account balances.

use clap::Args;
use drachma_client::Status;
use drachma_client::books::{AccountRef, Found, LedgerRef, Read};
use drachma_formats::date;
use drachma_formats::json::{AccountBalance, Decimal, Optional, named};
use drachma_formats::literals::Word;
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Account, Operation, Reason, Reply};
use drachma_protocol::time::{Date, Dated};

use crate::cli::Context;
use crate::cli::action::{Action, Needs};
use crate::cli::advice::{no_account, not_read};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::level::{LevelArgs, Requests, Unread};
use crate::cli::output::{self, Format};
use crate::named::{LedgerArg, Target, rows};

/// `drachma balance`.
#[derive(Args, Clone, Debug)]
pub struct BalanceArgs {
    /// The account, or several, read as one consistent snapshot
    #[arg(required = true, value_name = "ACCOUNT")]
    pub accounts: Vec<Word>,
    /// Their ledger
    #[command(flatten)]
    pub ledger: LedgerArg,
    /// The balance of everything that was posted before this date: 2026-11-01, yesterday, 2026-11-01T10:00:00Z, 3d (ago)
    #[arg(long = "at", value_name = "DATE", value_parser = date::parse)]
    pub date: Option<u64>,
    /// How consistent
    #[command(flatten)]
    pub at: LevelArgs,
}

impl BalanceArgs {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        self.ledger.check(&self.accounts).map_err(Failure::usage)?;
        Ok(Action::connected(Needs::Data, async move |context, _| balance(context, &self).await))
    }
}

/// Reads the balance of one account, or of several as a consistent snapshot. For a single account, standard output has
/// only the number; the amount held by pending transfers goes to standard error.
///
/// # Errors
/// Exit status 1 if the account does not exist or replicas differ, 3 if it cannot be read in time. The exit status is
/// also 3 if the level requires every replica and one has not responded.
pub async fn balance(context: &Context, args: &BalanceArgs) -> Outcome {
    if let Some(date) = args.date {
        return in_the_past(context, args, Date(date)).await;
    }
    if let Some(ledger) = args.ledger.named() {
        return by_name(context, args, ledger).await;
    }
    let ids: Vec<AccountId> = args.accounts.iter().map(Word::raw).collect::<Result<_, _>>().map_err(Failure::usage)?;
    let requests = Requests::open(context, &args.at)?;
    let reads: Vec<Operation> = ids.iter().map(|id| Operation::Read(*id)).collect();
    let read = requests.query(&reads).await.map_err(|unread| match unread {
        Unread::Status(status) => not_read(&ids, status),
        Unread::Failure(failure) => failure,
    })?;
    let mut accounts: Vec<Account> = Vec::new();
    for (id, reply) in ids.iter().zip(&read.replies) {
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

async fn by_name(context: &Context, args: &BalanceArgs, ledger: LedgerRef) -> Outcome {
    args.at.require_linearizable(context)?;
    let names: Vec<AccountRef> =
        args.accounts.iter().map(Word::named).collect::<Result<_, _>>().map_err(Failure::usage)?;
    let reads: Vec<Read> = names.iter().map(|name| Read::Account(ledger.clone(), name.clone())).collect();
    let row = |(name, found): (&AccountRef, Found)| {
        let Found::Account(Some(account)) = found else {
            return Err(Failure::failed(format!("ledger {ledger} has no account {name}")));
        };
        let (balance, available) = (rows::decimal(account.balance), Optional(Some(rows::decimal(account.available))));
        Ok(named::Balance { account: name.to_string(), balance, available })
    };
    let found = context.books.read(&reads, Some(context.timeout)).await?;
    show(context, args, names.iter().zip(found).map(row).collect::<Result<_, _>>()?)
}

async fn in_the_past(context: &Context, args: &BalanceArgs, date: Date) -> Outcome {
    args.at.require_linearizable(context)?;
    let (timeout, mut found) = (Some(context.timeout), Vec::new());
    for word in &args.accounts {
        let (account, balance) = match args.ledger.target(word).map_err(Failure::usage)? {
            Target::Named(ledger, name) => (
                name.to_string(),
                rows::decimal(context.books.account_at(&ledger, &name, date, timeout).await?.balance),
            ),
            Target::Raw(id) => match context.client.balance_at(id, Some(date), Dated::Posted, timeout).await {
                Ok(totals) => (id.to_string(), Decimal(totals.balance().to_string())),
                Err(Status::Rejected(Reason::NoSuchAccount)) => return Err(no_account(id)),
                Err(status) => return Err(not_read(&[id], status)),
            },
        };
        found.push(named::Balance { account, balance, available: Optional(None) });
    }
    show(context, args, found)
}

fn show(context: &Context, args: &BalanceArgs, rows: Vec<named::Balance>) -> Outcome {
    let ([row], Format::Table) = (&rows[..], context.format) else {
        output::print_rows(context.format, rows)?;
        return Ok(Exit::Done);
    };
    output::line(&row.balance.0)?;
    if let (Some(Decimal(available)), Some(ledger)) = (&row.available.0, args.ledger.named())
        && *available != row.balance.0
    {
        // A shell could expand `~`.
        let account = if row.account.starts_with('~') { format!("'{}'", row.account) } else { row.account.clone() };
        output::remark(format!(
            "available: {available}; `drachma pending {account} --ledger {ledger}` shows what holds the rest"
        ));
    }
    Ok(Exit::Done)
}

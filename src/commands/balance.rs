//! `drachma balance`: shows account balances.

use clap::Args;
use drachma_client::Status;
use drachma_client::books::{self, Calendar, GivenDate, LedgerRef, Read, ReadValue};
use drachma_formats::date;
use drachma_formats::json::Freshness;
use drachma_http::json::responses;
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Account, Operation, Reply};
use drachma_protocol::time::{Date, DateBasis};
use serde::Serialize;

use crate::cli::accounts::{AccountTarget, LedgerArg, account_name, account_number, in_whole_units};
use crate::cli::action::{Action, Requires};
use crate::cli::advice::{no_account, read_failure};
use crate::cli::dates::DatesArg;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::level::{LevelArgs, ReadFailure, RequestSender};
use crate::cli::output::{self, Format};
use crate::cli::tables::{self, Column};
use crate::cli::{Context, text};

/// `drachma balance`.
#[derive(Args, Debug)]
#[command(mut_group("DatesArg", |group| group.requires("at")))]
pub(crate) struct BalanceArgs {
    /// The account, or several, read as one consistent snapshot
    #[arg(required = true, value_name = "ACCOUNT")]
    accounts: Vec<String>,
    #[command(flatten)]
    ledger: LedgerArg,
    /// The balance before this date, in the ledger's time zone: 2026-11-01, yesterday, 2026-11-01T10:00:00Z, 3d (ago)
    #[arg(long, value_name = "DATE", value_parser = date::parse_given)]
    at: Option<GivenDate>,
    #[command(flatten)]
    dates: DatesArg,
    #[command(flatten)]
    level: LevelArgs,
}

impl BalanceArgs {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        self.ledger.check(&self.accounts).map_err(Failure::usage)?;
        Ok(Action::connected(Requires::Nothing, async move |context, _| balance(context, &self).await))
    }
}

/// The date of a past balance.
struct Past {
    at: Date,
    dates: DateBasis,
    calendar: Calendar,
}

/// An account, with what a consistency level adds to it.
#[derive(Serialize)]
struct Reading<A> {
    #[serde(flatten)]
    account: A,
    /// The log position at which it was read, if the read belongs to a session.
    #[serde(skip_serializing_if = "Option::is_none")]
    slot: Option<u64>,
    #[serde(flatten)]
    freshness: Option<Freshness>,
}

/// The exit status is 1 if an account does not exist or replicas differ, and 3 if it cannot be read in time or the
/// level was not met.
async fn balance(context: &Context, args: &BalanceArgs) -> Outcome {
    let mut past = None;
    if let Some(given) = args.at {
        let calendar = match &args.ledger.ledger {
            Some(ledger) => context.books.calendar_of_request(ledger, &[args.at], Some(context.timeout)).await?,
            None => context.books.calendar_for(None, &[args.at], Some(context.timeout)).await?.unwrap_or_default(),
        };
        let dates = args.dates.given().unwrap_or(DateBasis::Posted);
        past = Some(Past { at: calendar.resolve(given), dates, calendar });
    }
    let accounts = match (&past, &args.ledger.ledger) {
        (None, None) => return by_number(context, args).await,
        (None, Some(ledger)) => by_name(context, args, ledger).await?,
        (Some(past), _) => in_the_past(context, args, past).await?,
    };
    let readings = accounts.into_iter().map(|account| Reading { account, slot: None, freshness: None });
    show(context, args, past.as_ref(), readings.collect())?;
    Ok(Exit::Done)
}

async fn by_number(context: &Context, args: &BalanceArgs) -> Outcome {
    let ids: Vec<AccountId> =
        args.accounts.iter().map(|word| account_number(word)).collect::<Result<_, _>>().map_err(Failure::usage)?;
    let requests = RequestSender::open(context, &args.level)?;
    let reads: Vec<Operation> = ids.iter().map(|id| Operation::Read(*id)).collect();
    let read = requests.query(&reads).await.map_err(|error| match error {
        ReadFailure::Status(status) => read_failure(&ids, status),
        ReadFailure::Failure(failure) => failure,
    })?;
    let freshness = requests.freshness(&read);
    let mut readings = Vec::new();
    for (id, reply) in ids.iter().zip(&read.replies) {
        let Reply::Account(account) = reply else { return Err(no_account(*id)) };
        let slot = context.client.group_of(*id).and_then(|group| read.slots.get(&group)).map(|slot| slot.0);
        readings.push(Reading { account: in_whole_units(*account), slot, freshness: Some(freshness.clone()) });
    }
    show(context, args, None, readings)?;
    Ok(requests.exit(Exit::Done, read.level_met))
}

async fn by_name(context: &Context, args: &BalanceArgs, ledger: &LedgerRef) -> Result<Vec<books::Account>, Failure> {
    args.level.require_linearizable(context)?;
    let mut reads = Vec::new();
    for word in &args.accounts {
        reads.push(Read::Account(ledger.clone(), account_name(word).map_err(Failure::usage)?));
    }
    let found = context.books.read(&reads, Some(context.timeout)).await?;
    let existing = |(word, found)| match found {
        ReadValue::Account(Some(account)) => Ok(*account),
        _ => Err(Failure::failed(format!("ledger {ledger} has no account {word}"))),
    };
    args.accounts.iter().zip(found).map(existing).collect()
}

async fn in_the_past(context: &Context, args: &BalanceArgs, past: &Past) -> Result<Vec<books::Account>, Failure> {
    args.level.require_linearizable(context)?;
    let timeout = Some(context.timeout);
    let mut accounts = Vec::new();
    for word in &args.accounts {
        accounts.push(match args.ledger.target(word).map_err(Failure::usage)? {
            AccountTarget::Named(ledger, name) => {
                context.books.account_at(&ledger, &name, past.at, past.dates, timeout).await?
            }
            AccountTarget::Numbered(id) => {
                let failure = |status: Status| read_failure(&[id], status);
                let now = context.client.read(id, timeout).await.account.map_err(failure)?;
                let now = now.ok_or_else(|| no_account(id))?;
                let then = context.client.balance_at(id, Some(past.at), past.dates, timeout).await.map_err(failure)?;
                in_whole_units(Account {
                    debits_posted: then.debits_posted,
                    credits_posted: then.credits_posted,
                    ..now
                })
            }
        });
    }
    Ok(accounts)
}

/// For a single account, standard output has only the number, so that scripts can use it.
fn show(
    context: &Context,
    args: &BalanceArgs,
    past: Option<&Past>,
    readings: Vec<Reading<books::Account>>,
) -> Result<(), Failure> {
    if let Some(past) = past
        && context.format == Format::Table
    {
        output::remark(text::period(past.dates, &past.calendar, None, Some(past.at)));
    }
    if let [Reading { account, .. }] = &readings[..]
        && context.format == Format::Table
    {
        output::line(account.balance)?;
        if args.at.is_none() && account.available != account.balance {
            let name = text::quoted(&account.name.to_string());
            output::remark(format!(
                "available: {}; `drachma account holds {name} --ledger {}` shows what holds the rest",
                account.available, account.ledger
            ));
        }
        return Ok(());
    }
    let first = match args.ledger.ledger {
        Some(_) => Column::text("account", "/name"),
        None => Column::number("account", "/number"),
    };
    let columns = [first, Column::number("balance", "/balance"), Column::number("available", "/available")];
    let objects = readings.into_iter().map(|Reading { account, slot, freshness }| {
        let mut account = responses::Account::from(account);
        if let Some(past) = past {
            account = account.at(past.at, past.dates, &past.calendar);
        }
        Reading { account, slot, freshness }
    });
    Ok(tables::print(context.format, &columns, objects)?)
}

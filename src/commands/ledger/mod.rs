//! `drachma ledger`: defines ledgers, closes their periods, and reports on them.

mod export;
mod report;
mod source;
mod trial_balance;

use std::path::PathBuf;

use clap::Subcommand;
use drachma_client::books::{Calendar, Code, LedgerName, LedgerRef};
use drachma_formats::literals::read;
use drachma_http::json::responses::Ledger;
use drachma_protocol::model::SCALE_LIMIT;

use self::trial_balance::{TrialBalanceArgs, trial_balance};
use crate::cli::action::{Action, Requires};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::tables::{self, Column, Created};
use crate::cli::{Context, block_on, confirm, output, paging};

/// `drachma ledger`.
#[derive(Debug, Subcommand)]
pub(crate) enum LedgerCommand {
    /// Give a ledger its name, scale and time zone, which can never change; repeating it is harmless
    Define {
        /// The name, such as EUR
        name: LedgerName,
        /// Digits after the decimal point, such as 2 for cents
        #[arg(long, value_name = "DIGITS", value_parser = clap::value_parser!(u8).range(..=i64::from(SCALE_LIMIT)))]
        scale: u8,
        /// Name the ledger that has this number, with any raw accounts in it [default: an unused number]
        #[arg(long, value_parser = read::<u32>)]
        number: Option<u32>,
        /// The IANA time zone of its days and months, such as America/Chicago; a ledger from 0.3.0 may get it once
        /// [default: UTC]
        #[arg(long, value_name = "ZONE")]
        time_zone: Option<Calendar>,
        /// Confirm that a ledger from 0.3.0 gets the time zone, which also moves its past days and months
        #[arg(long, requires = "time_zone")]
        yes: bool,
    },
    /// List the ledgers that have a name
    List,
    /// Show a ledger's chart of accounts, or replace it
    #[command(after_help = report::CHART_HELP)]
    Chart {
        /// The ledger, such as EUR
        name: LedgerName,
        /// Replace the chart with the one in this JSON file
        #[arg(long, value_name = "FILE")]
        set: Option<PathBuf>,
    },
    /// Close a ledger before a date, for good: earlier effective dates are rejected, and reports become final;
    /// repeating it is harmless
    ClosePeriod(report::ClosePeriodArgs),
    /// Show the date before which a ledger is closed
    Closing {
        /// The ledger, such as EUR
        name: LedgerName,
    },
    /// Add up a ledger by its chart of accounts, by name or by code
    #[command(after_help = report::HELP)]
    Report(Box<report::ReportArgs>),
    /// Add up a ledger's debits and credits by account code
    #[command(
        after_help = "The sums are those of one moment, also while payments continue. Exit status 1 if they differ."
    )]
    TrialBalance(Box<TrialBalanceArgs>),
    /// Write the books as of a date to CSV or JSON files
    Export(Box<export::ExportArgs>),
}

impl LedgerCommand {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        match &self {
            LedgerCommand::TrialBalance(args) => args.source.check(trial_balance::DEFAULT_DATES)?,
            LedgerCommand::Export(args) => args.source.check(export::DEFAULT_DATES)?,
            _ => {}
        }
        Ok(match self {
            LedgerCommand::Report(args) if args.input.backup.is_some() => {
                Action::standalone(move |globals| block_on(report::report(None, &args, globals)))
            }
            LedgerCommand::TrialBalance(args) if args.source.input.backup.is_some() => {
                Action::standalone(move |globals| block_on(trial_balance(None, &args, globals.output)))
            }
            LedgerCommand::Export(args) if args.source.input.backup.is_some() => {
                Action::standalone(move |globals| block_on(export::export(None, &args, globals.output)))
            }
            command => Action::connected(Requires::Nothing, async move |context, globals| {
                ledger(context, &command, globals).await
            }),
        })
    }
}

/// Whether a ledger exists, and has no time zone yet.
async fn lacks_time_zone(context: &Context, name: &LedgerName) -> Result<bool, Failure> {
    match context.books.has_time_zone(&name.clone().into(), Some(context.timeout)).await {
        Err(error) if error.code() == Some(Code::NoSuchLedger) => Ok(false),
        result => Ok(!result?),
    }
}

/// Asks before an existing ledger leaves UTC, because that regroups its past.
async fn confirm_late_time_zone(context: &Context, name: &LedgerName, calendar: &Calendar) -> Result<(), Failure> {
    let ledger = LedgerRef::Name(name.clone());
    let timeout = Some(context.timeout);
    output::remark("Transfers keep their instants, so some may fall in another day or month, also in closed periods");
    output::remark("Finish your retries and imports first: those with a plain date will be conflicts");
    if let Some(closed) = context.books.closed_before(&ledger, timeout).await? {
        output::remark(format!("{name} stays closed before {}", calendar.show(closed)));
    }
    confirm::confirm(&format!("this moves {name} from UTC to {calendar} for good"))?;
    Ok(())
}

/// Runs the subcommand.
///
/// # Errors
/// Exit status 1 if the name or the number has another definition, 3 if a group does not respond in time.
pub(crate) async fn ledger(context: &Context, command: &LedgerCommand, globals: &Globals) -> Outcome {
    let books = &context.books;
    let timeout = Some(context.timeout);
    match command {
        LedgerCommand::Define { name, number, scale, time_zone, yes } => {
            if let Some(calendar) = time_zone
                && lacks_time_zone(context, name).await?
            {
                // A definition that differs must change nothing.
                books.define_in_zone(name, *scale, *number, None, timeout).await?;
                if !*yes && *calendar != Calendar::default() {
                    confirm_late_time_zone(context, name, calendar).await?;
                }
                books.set_time_zone(name, calendar, timeout).await?;
            }
            let defined = books.define_in_zone(name, *scale, *number, time_zone.as_ref(), timeout).await?;
            let calendar = books.calendar(&name.clone().into(), timeout).await?;
            let columns = [
                Column::text("ledger", "/name"),
                Column::number("scale", "/scale"),
                Column::text("time_zone", "/time_zone"),
                Column::text("result", "/result"),
            ];
            tables::print_outcome(
                context.format,
                &columns,
                [Created::new(defined.is_new, Ledger::from((defined.value, calendar.to_string())))],
            )?;
        }
        LedgerCommand::List => {
            let ledgers = paging::all(async |page| books.ledgers(page, timeout).await).await?;
            let columns = [
                Column::text("ledger", "/name"),
                Column::number("scale", "/scale"),
                Column::number("number", "/number"),
                Column::text("time_zone", "/time_zone"),
            ];
            let zones = books.time_zones(&ledgers, timeout).await?;
            tables::print(context.format, &columns, ledgers.into_iter().zip(zones).map(Ledger::from))?;
        }
        LedgerCommand::Chart { name, set } => report::chart(context, name, set.as_deref()).await?,
        LedgerCommand::ClosePeriod(args) => report::close_period(context, args, globals).await?,
        LedgerCommand::Closing { name } => report::closing(context, name).await?,
        LedgerCommand::Report(args) => return report::report(Some(context), args, globals).await,
        LedgerCommand::TrialBalance(args) => return trial_balance(Some(context), args, context.format).await,
        LedgerCommand::Export(args) => return export::export(Some(context), args, context.format).await,
    }
    Ok(Exit::Done)
}

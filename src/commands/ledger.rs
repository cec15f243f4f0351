//! `drachma ledger` and `drachma trial-balance`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use drachma_client::books::{LedgerDefinition, LedgerName, Sum, Sums};
use drachma_formats::json::{Decimal, Optional, Table, named};
use drachma_formats::literals::{LedgerWord, read};
use drachma_protocol::model::SCALE_LIMIT;

use super::export::{self, FileFormat, SourceArgs};
use super::{Context, paging, report};
use crate::exit::{Exit, Failure, Outcome};
use crate::globals::Globals;
use crate::named::{request, rows};
use crate::output::{self, Format};

/// `drachma ledger`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum LedgerCommand {
    /// Give a ledger its name and scale, which can never change; repeating it is harmless
    Define {
        /// The name, such as EUR
        name: LedgerName,
        /// The ledger's number in raw requests and in access.toml, such as 978 (the ISO 4217 code of the euro)
        #[arg(long, value_parser = read::<u32>)]
        number: u32,
        /// Digits after the decimal point, such as 2 for cents
        #[arg(long, value_name = "DIGITS", value_parser = clap::value_parser!(u8).range(..=i64::from(SCALE_LIMIT)))]
        scale: u8,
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
    /// Close a ledger before a date, for good: earlier effective dates are rejected, and reports become final; repeating it is harmless
    ClosePeriod(report::ClosePeriodArgs),
    /// Show the date before which a ledger is closed
    Closing {
        /// The ledger, such as EUR
        name: LedgerName,
    },
}

/// `drachma trial-balance`.
#[derive(Args, Clone, Debug)]
pub(crate) struct TrialBalanceArgs {
    /// The ledger. With a name, such as EUR, amounts are decimal; with a number, they are smallest units [default: 1]
    #[arg(long, value_parser = read::<LedgerWord>)]
    ledger: Option<LedgerWord>,
    /// Print the rows in the format of an export instead of a table
    #[arg(long = "as", value_name = "FORMAT", value_enum)]
    format: Option<FileFormat>,
    #[command(flatten)]
    pub(crate) source: SourceArgs,
}

/// Runs the subcommand.
///
/// # Errors
/// Exit status 1 if the name or the number has another definition, 3 if a group does not respond in time.
pub(crate) async fn ledger(context: &Context, command: &LedgerCommand, globals: &Globals) -> Outcome {
    let (books, timeout) = (&context.books, Some(context.timeout));
    match command {
        LedgerCommand::Define { name, number, scale } => {
            let made =
                books.define(&LedgerDefinition { name: name.clone(), number: *number, scale: *scale }, timeout).await?;
            let result = Optional(Some(if made.is_new { "created" } else { "exists" }));
            output::outcome(context.format, [named::Ledger { result, ..rows::ledger(&made.value) }])?;
        }
        LedgerCommand::List => {
            let ledgers = paging::all(async |page| books.ledgers(page, timeout).await).await?;
            output::print_rows(context.format, ledgers.iter().map(rows::ledger))?;
        }
        LedgerCommand::Chart { name, set } => report::chart(context, name, set.as_deref()).await?,
        LedgerCommand::ClosePeriod(args) => report::close_period(context, args, globals).await?,
        LedgerCommand::Closing { name } => report::closing(context, name).await?,
    }
    Ok(Exit::Done)
}

/// Shows the sums of a ledger's accounts by code, at one moment. With `--backup` it needs no `context`.
///
/// # Errors
/// Exit status 1 if debits and credits differ, 3 if a group does not respond in time.
pub(crate) async fn trial_balance(context: Option<&Context>, args: &TrialBalanceArgs, format: Format) -> Outcome {
    let ledger = args.ledger.clone().unwrap_or_default();
    let found = match context.filter(|_| args.source.is_live()) {
        Some(context) => context.books.trial_balance(&request::ledger(&ledger), Some(context.timeout)).await?,
        None => export::trial_balance(context, &args.source, &ledger).await?,
    };
    let scale = if ledger.name().is_some() { found.ledger.scale } else { 0 };
    let shown = |it: Sum| Decimal(Sum { scale, ..it }.to_string());
    let row = |code, sums: &Sums| named::Sums {
        code: named::Code(code),
        accounts: sums.accounts,
        debits: shown(sums.debits),
        credits: shown(sums.credits),
        balance: shown(sums.balance),
    };
    let codes = found.codes.iter().map(|(code, sums)| row(Some(*code), sums));
    let table = Table::of(codes.chain([row(None, &found.total)]));
    match args.format {
        None => output::page(format, table, None)?,
        Some(format) => format.print(table)?,
    }
    if args.ledger.is_none() && format == Format::Table {
        output::remark("This is ledger 1 only; choose another with --ledger");
    }
    if found.total.debits != found.total.credits {
        return Err(Failure::failed("debits and credits differ").hint("`drachma audit` shows where"));
    }
    Ok(Exit::Done)
}

//! `drachma ledger trial-balance`: adds up a ledger's debits and credits by account code.

use clap::Args;
use drachma_client::books::{Sum, Sums};
use drachma_formats::json::{Decimal, Table, named};
use drachma_formats::literals::{LedgerWord, read};

use super::export::{self, FileFormat, SourceArgs};
use crate::cli::Context;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Format};
use crate::named::request;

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

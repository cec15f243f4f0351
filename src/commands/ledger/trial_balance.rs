//! `drachma ledger trial-balance`: adds up a ledger's debits and credits by account code.

use clap::Args;
use drachma_backup::export::{AsOf, FileFormat};
use drachma_client::books::{DateBasis, LedgerRef, Sums, TrialBalance};
use drachma_formats::date;
use drachma_formats::json::Table;
use drachma_http::json::responses;

use super::export::{file_format, print_as};
use super::report::check_balanced;
use super::source::SourceArgs;
use crate::cli::Context;
use crate::cli::accounts::NUMBERED_LEDGER;
use crate::cli::exit::{Failure, Outcome};
use crate::cli::output::{self, Cell, Format};

/// A trial balance must agree with the reports of its date.
pub(super) const DEFAULT_DATES: DateBasis = DateBasis::Effective;

/// `drachma ledger trial-balance`.
#[derive(Args, Clone, Debug)]
pub(crate) struct TrialBalanceArgs {
    /// The ledger, such as EUR [default: 1]
    #[arg(long)]
    ledger: Option<LedgerRef>,
    /// Print the rows in the format of an export instead of a table
    #[arg(long = "as", value_name = "FORMAT", value_parser = file_format())]
    format: Option<FileFormat>,
    #[command(flatten)]
    pub(crate) source: SourceArgs,
}

/// Shows the sums of a ledger's accounts by code, at one moment. With `--backup` it needs no `context`.
///
/// # Errors
/// Exit status 1 if debits and credits differ, 2 if there is no ledger to show, 3 if a group does not respond in time.
pub(crate) async fn trial_balance(context: Option<&Context>, args: &TrialBalanceArgs, format: Format) -> Outcome {
    let ledger = args.ledger.clone().unwrap_or(LedgerRef::Number(NUMBERED_LEDGER));
    let as_of = args.source.as_of(context, Some(&ledger), DEFAULT_DATES).await?;
    let found = match (context, as_of) {
        (Some(context), AsOf::Cursor(None)) => context.books.trial_balance(&ledger, Some(context.timeout)).await?,
        (_, as_of) => {
            args.source.input.read(context, as_of, async |source| source.trial_balance(&ledger).await).await?
        }
    };
    // The zeros of an unused ledger would pass for proof that the real books balance.
    if found.ledger.name.is_none() && found.total.accounts == 0 {
        let list = if context.is_some() { "ledger list" } else { "backup verify" };
        let problem = match args.ledger {
            Some(_) => format!("ledger {} is not defined, and has no accounts", found.ledger.number),
            None => "name a ledger with --ledger, because the default, ledger 1, is not in use".to_owned(),
        };
        return Err(Failure::usage(problem).hint(format!("`drachma {list}` shows the ledgers")));
    }
    let shown = found.ledger.name.as_ref().map_or_else(|| found.ledger.number.to_string(), ToString::to_string);
    let outcome = check_balanced(found.total.balance);
    match (args.format, format) {
        (Some(file_format), _) => print_as(file_format, table(&found))?,
        (None, Format::Json) => output::json_line(&responses::TrialBalance::from(found))?,
        (None, Format::Table) => output::print_table(format, table(&found))?,
    }
    match as_of {
        AsOf::Date(at) => output::remark(format!("By posting dates, before {}", date::show(at.0))),
        AsOf::Effective(at, _) => output::remark(format!("By effective dates, before {}", date::show(at.0))),
        AsOf::Cursor(_) => {}
    }
    if args.ledger.is_none() && format == Format::Table {
        output::remark(format!("This is ledger {shown} only; choose another with --ledger"));
    }
    outcome
}

fn table(balance: &TrialBalance) -> Table {
    let row = |code, Sums { accounts, debits, credits, balance }| {
        vec![code, Cell::number(accounts), Cell::wide(debits), Cell::wide(credits), Cell::wide(balance)]
    };
    let mut rows: Vec<_> = balance.codes.iter().map(|&(code, sums)| row(Cell::number(code), sums)).collect();
    rows.push(row(Cell::text("all"), balance.total));
    Table { headers: vec!["code", "accounts", "debits", "credits", "balance"], rows }
}

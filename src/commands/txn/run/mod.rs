//! `drachma txn run`: checks a file of named transactions, records its rows in the run's manifest, and sends them.

mod check;
mod report;

use std::collections::HashSet;
use std::path::PathBuf;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use drachma_client::books::{Error, LedgerName, Receipt, TxnName};
use drachma_formats::run_file::{Mapping, PaymentOptions};
use tokio::task::JoinSet;

use crate::cli::Context;
use crate::cli::exit::{Failure, Outcome};
use crate::cli::level::LevelArgs;
use crate::import::files::{FileRow, TransactionFiles};
use crate::import::manifest::{self, PlannedRun};
use crate::import::{self, CLIENTS_LIMIT};
use check::CheckedRows;
use report::Report;

const HELP: &str = r#"CSV has one payment in each row, and may have its name in the column `id`:
  from,to,amount,reference
  bank,alice,310.00,wages

JSON has one object after another. Each is the body of POST /v1/transactions, and may have its name in "id":
  {"id": "order-1", "transfers": [{"ledger": "EUR", "from": "alice", "to": "bob", "amount": "20.00"}]}
  {"id": "claim-1", "conditions": [{"key": "seat/7", "exists": false}], "writes": [{"key": "seat/7", "put": "bob"}]}

Exit status: 0 all rows committed; 1 one was rejected or refused; 2 the file was refused, and nothing was paid;
3 an outcome is unknown, so repeat the command; 6 a name belongs to another transaction."#;

/// `drachma txn run`.
#[derive(Args, Clone, Debug)]
#[command(after_help = HELP)]
pub(crate) struct RunArgs {
    /// A file in CSV or JSON lines; `-` is standard input
    file: PathBuf,
    /// Names this import, such as salaries-november. Repeating it pays only rows that were added, and is refused if one
    /// was changed or removed. Required, except for a single JSON object with an `id`
    #[arg(long, value_name = "ID", value_parser = import::run_id, allow_hyphen_values = true)]
    run_id: Option<String>,
    /// Ledger of CSV rows that name none, such as EUR
    #[arg(long)]
    ledger: Option<LedgerName>,
    /// Transfer type of CSV rows that have none [default: 1]
    #[arg(long, value_name = "N")]
    code: Option<u16>,
    /// Say which column is which, by header or number: `from=Payer`, `amount=3`, `metadata.memo=Memo`, `ignore=Notes`;
    /// may be repeated
    #[arg(long, value_name = "FIELD=HEADER")]
    column: Vec<Mapping>,
    /// Number of rows in flight. With more than one, rows may overtake each other
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=CLIENTS_LIMIT as u64))]
    clients: usize,
    /// Resume a run whose rows the cluster has not recorded. You confirm that its files are unchanged
    #[arg(long, requires = "run_id")]
    adopt: bool,
}

/// The result of sending a row.
struct Answer {
    index: usize,
    line: usize,
    name: TxnName,
    result: Result<Receipt, Error>,
}

/// Carries out `drachma txn run`.
pub(crate) async fn run(context: &Context, args: &RunArgs) -> Outcome {
    LevelArgs::default().require_linearizable(context)?;
    let options = PaymentOptions { ledger: args.ledger.clone(), code: args.code, mappings: args.column.clone() };
    let files = TransactionFiles::read(&args.file, &options)?;
    let CheckedRows { rows: checked, predecessors, continues_series } =
        check::check(context, &files, args.run_id.as_deref()).await?;
    if let Some(id) = &args.run_id {
        let run = PlannedRun { id, rows: &checked, is_new: false, adopt: args.adopt, continues_series };
        manifest::register(&context.books, &run, context.timeout).await?;
    }

    let mut report = Report::new(context.format, checked.len());
    let mut rows = files.rows().zip(&checked).enumerate().peekable();
    // The rows that a later one waits for.
    let mut awaited: HashSet<usize> = predecessors.values().copied().collect();
    let mut in_flight = JoinSet::new();
    loop {
        // Later rows may need the money of one without an outcome, and their rejection would be permanent.
        while in_flight.len() < args.clients
            && !report.has_unknown()
            && let Some((index, (row, (entry, _)))) =
                rows.next_if(|(index, _)| predecessors.get(index).is_none_or(|earlier| !awaited.contains(earlier)))
        {
            let FileRow { position, payment, .. } = row?;
            let line = position.line;
            let name = entry.txn_name(args.run_id.as_deref().unwrap_or_default())?;
            let books = context.books.clone();
            let timeout = context.timeout;
            in_flight.spawn(async move {
                let result = books.pay(&name, &payment, Some(timeout)).await;
                Answer { index, line, name, result }
            });
        }
        let Some(ended) = in_flight.join_next().await else { return report.finish() };
        let Answer { index, line, name, result } = ended.map_err(Failure::unavailable)?;
        if matches!(result, Ok(_) | Err(Error::Rejected(_))) {
            awaited.remove(&index);
        }
        report.row(line, &name, result);
    }
}

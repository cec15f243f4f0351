//! Prints the outcomes of an import. Payments continue if the output fails.

use std::io;

use drachma_admin::count;
use drachma_client::books::{Error, Receipt, TxnName};
use drachma_protocol::model::Outcome as Decided;
use indicatif::ProgressBar;

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Format};
use crate::cli::payment::PaymentResponse;

/// From this many rows on there is a progress bar, and the table only has the rows that did not commit.
const LONG_FILE_ROWS: usize = 1000;

#[derive(Default)]
struct Totals {
    committed: usize,
    replayed: usize,
    rejected: usize,
    rejected_earlier: usize,
    refused: usize,
    conflicts: usize,
    unknown: usize,
}

pub(super) struct Report {
    format: Format,
    rows: usize,
    answered: usize,
    totals: Totals,
    progress: ProgressBar,
    write_error: Option<io::Error>,
}

impl Report {
    pub(super) fn new(format: Format, rows: usize) -> Report {
        let has_progress = rows >= LONG_FILE_ROWS && format == Format::Table;
        let progress = if has_progress { ProgressBar::new(rows as u64) } else { ProgressBar::hidden() };
        Report { format, rows, answered: 0, totals: Totals::default(), progress, write_error: None }
    }

    pub(super) fn has_unknown(&self) -> bool {
        self.totals.unknown > 0
    }

    pub(super) fn row(&mut self, line: usize, name: &TxnName, result: Result<Receipt, Error>) {
        let total = match &result {
            Ok(receipt) if receipt.replayed => &mut self.totals.replayed,
            Ok(_) => &mut self.totals.committed,
            Err(Error::Rejected(receipt)) if receipt.replayed => &mut self.totals.rejected_earlier,
            Err(Error::Rejected(_)) => &mut self.totals.rejected,
            Err(Error::Refused(_)) => &mut self.totals.refused,
            Err(Error::Conflict(_)) => &mut self.totals.conflicts,
            Err(Error::Unknown(_) | Error::Contended(_)) => &mut self.totals.unknown,
        };
        *total += 1;
        self.answered += 1;
        self.progress.inc(1);
        let written = match self.format {
            Format::Json => output::json_line(&PaymentResponse::new(name, result)),
            Format::Table if self.rows >= LONG_FILE_ROWS && result.is_ok() => Ok(()),
            Format::Table => {
                self.progress.suspend(|| output::line(format!("line {line}  {name}  {}", describe_result(&result))))
            }
        };
        if let Err(error) = written {
            self.write_error.get_or_insert(error);
        }
    }

    /// Prints the totals, and returns the exit status.
    pub(super) fn finish(self) -> Outcome {
        self.progress.finish_and_clear();
        let Totals { committed, replayed, rejected, rejected_earlier, refused, conflicts, unknown } = self.totals;
        let totals = [
            (committed + replayed, "committed"),
            (replayed, "of them replayed"),
            (rejected + rejected_earlier, "rejected"),
            (refused, "refused"),
            (conflicts, "in conflict"),
            (unknown, "unknown"),
            (self.rows - self.answered, "not sent"),
        ];
        let totals = totals.iter().filter(|(number, _)| *number > 0).map(|(number, word)| format!("{number} {word}"));
        let summary = format!("{}: {}", count(self.rows, "row"), totals.collect::<Vec<_>>().join(", "));
        // The summary goes to standard error if standard output is for JSON, or cannot take it.
        if self.format == Format::Json || output::line(&summary).is_err() || output::is_closed() {
            output::remark(summary);
        }
        if rejected_earlier > 0 {
            output::remark(
                "A replayed rejection is from an earlier run or attempt, and its row may have been replaced since. \
                 Keep the row, and check that no replacement was paid before you add one.",
            );
        }
        if rejected > 0 {
            output::remark("A new rejection is final. To try again, keep that row and add another one.");
        }
        if unknown == 0 && self.answered < self.rows {
            output::remark(
                "The run has stopped, because the next row differs from a refused or conflicting one only in keys or \
                 account metadata. Remove the cause, such as a concurrent run, and repeat the command.",
            );
        }
        if unknown > 0 {
            output::remark("To finish the run, repeat the command with the same file; then nothing is paid twice.");
            Ok(Exit::Unavailable)
        } else if conflicts > 0 {
            Ok(Exit::IdConflict)
        } else if let Some(error) = self.write_error {
            Err(Failure::failed(format!("cannot write the results: {error}")).hint("repeat the command to see them"))
        } else {
            Ok(if rejected + rejected_earlier + refused > 0 { Exit::Failed } else { Exit::Done })
        }
    }
}

fn describe_result(result: &Result<Receipt, Error>) -> String {
    let receipt = match result {
        Ok(receipt) => receipt,
        Err(Error::Rejected(receipt)) => receipt,
        Err(error @ Error::Refused(_)) => return format!("refused: {error}"),
        Err(error @ Error::Conflict(_)) => return format!("conflict: {error}"),
        Err(Error::Unknown(_)) => return "unknown".to_owned(),
        Err(Error::Contended(subject)) => return format!("unknown: it waited for {subject}"),
    };
    let mut text = match receipt.outcome {
        Decided::Committed => "committed".to_owned(),
        Decided::Rejected(reason) => format!("rejected: {reason}"),
    };
    if let Some(account) = &receipt.culprit.account {
        text += &format!(", account {account}");
    }
    if let Some(field) = &receipt.culprit.field {
        text += &format!(", at {field}");
    }
    if receipt.replayed {
        text += " (replayed)";
    }
    text
}

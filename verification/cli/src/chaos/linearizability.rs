//! Checks the recorded history for the report.

use std::time::{Duration, Instant};

use drachma_admin::count;
use drachma_sim::verify;
use drachma_sim::verify::clients::ClientHistory;

use super::interrupt;
use super::report::{CheckStatus, Verdict};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Checks a history, real or simulated.
pub(super) fn check(recorded: &ClientHistory) -> Verdict {
    let started_at = Instant::now();
    let verify::HistorySize { operations, keys, accounts } = recorded.size();
    let (state, text) = match recorded.check(&|| started_at.elapsed() > TIMEOUT || interrupt::is_requested()) {
        verify::Verdict::Good => {
            let verb = if operations == 1 { "is" } else { "are" };
            let subjects = match (keys, accounts) {
                (0, _) => count(accounts, "account"),
                (_, 0) => count(keys, "key"),
                _ => format!("{} and {}", count(keys, "key"), count(accounts, "account")),
            };
            let operations = count(operations, "operation");
            (CheckStatus::Pass, format!("{operations} on {subjects} {verb} linearizable, including setup"))
        }
        verify::Verdict::Undecided { keys } => (
            CheckStatus::Undecided,
            format!("{} could not be checked within {} s", count(keys.len(), "key"), TIMEOUT.as_secs()),
        ),
        verify::Verdict::Unclear(reason) => (CheckStatus::Undecided, reason),
        verify::Verdict::NothingRead => (CheckStatus::Undecided, crate::verify::NOTHING_READ.to_owned()),
        verify::Verdict::Bad { about, part, .. } => {
            let part: Vec<String> =
                part.iter().map(|operation| format!("process {}: {}", operation.process, operation.what)).collect();
            (CheckStatus::Fail, format!("not linearizable, operations on {about}: {}", part.join("; ")))
        }
    };
    Verdict { checker: "history", state, text }
}

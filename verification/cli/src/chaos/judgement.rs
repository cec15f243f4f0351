//! Checks the recorded history for the report.

use std::time::{Duration, Instant};

use drachma_admin::count;
use drachma_sim::verify;
use drachma_sim::verify::clients::Recorded;

use super::report::{State, Verdict};

/// Timeout of the check.
const PATIENCE: Duration = Duration::from_secs(60);

/// Checks a history, real or simulated.
pub(super) fn judge(recorded: &Recorded) -> Verdict {
    let begun = Instant::now();
    let (operations, keys, accounts) = recorded.size();
    let (state, text) = match recorded.judge(&|| begun.elapsed() > PATIENCE) {
        verify::Verdict::Good => {
            let verb = if operations == 1 { "is" } else { "are" };
            let subjects = format!("{} and {}", count(keys, "key"), count(accounts, "account"));
            (State::Good, format!("{} on {subjects} {verb} linearizable", count(operations, "operation")))
        }
        verify::Verdict::Undecided { keys } => (
            State::Undecided,
            format!("{} could not be checked within {} s", count(keys.len(), "key"), PATIENCE.as_secs()),
        ),
        verify::Verdict::Unclear(reason) => (State::Undecided, reason),
        verify::Verdict::NothingRead => (State::Undecided, crate::verify::NOTHING_READ.to_owned()),
        verify::Verdict::Bad { about, part, .. } => {
            let part: Vec<String> =
                part.iter().map(|operation| format!("process {}: {}", operation.process, operation.what)).collect();
            (State::Bad, format!("not linearizable, operations on {about}: {}", part.join("; ")))
        }
    };
    Verdict { checker: "history", state, text }
}

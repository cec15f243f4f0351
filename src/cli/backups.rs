//! Shows the progress and the warnings of commands that read or write a backup.

use std::time::Duration;

use drachma_admin::count;
use drachma_backup::{BackupActivity, BackupAge, Error, moment};
use drachma_client::ChangesError;
use drachma_formats::{date, units};
use drachma_ledger::backup::LatePostings;
use drachma_ledger::backup::chain::{BackupCorruption, FIRST_TIMESTAMP};
use drachma_protocol::model::PeriodFence;
use tokio::sync::watch::Receiver;

use super::exit::{Exit, Failure};
use super::output;
use super::watch::StatusLine;

/// The age beyond which a backup counts as stale, unless `--max-age` says otherwise.
const STALE_AFTER: Duration = Duration::from_secs(86_400);

/// The value of `--max-age`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MaxAge {
    Limit(Duration),
    Off,
}

impl MaxAge {
    pub(crate) fn parse(text: &str) -> Result<MaxAge, String> {
        if text == "off" { Ok(MaxAge::Off) } else { units::parse(text).map(MaxAge::Limit) }
    }

    /// Fails unless a backup of this age is known to be young enough.
    pub(crate) fn check(given: Option<MaxAge>, age: BackupAge) -> Result<(), Failure> {
        match given.unwrap_or(MaxAge::Limit(STALE_AFTER)) {
            MaxAge::Limit(limit) if !age.is_within(limit) => {
                let reason = format!("the backup {}; --max-age is {}", describe_age(age), units::show(limit));
                Err(Failure::failed(reason).hint(
                    "check that `drachma backup` still writes to this location, and that the clocks are right. For a \
                     backup that is no longer continued, pass --max-age off",
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Continues a sentence that begins with the backup.
pub(crate) fn describe_age(age: BackupAge) -> String {
    match age {
        // Not "complete": the result of a recovery may lack earlier changes.
        BackupAge::Known { end, age } => {
            format!("is {} old, and dates from {}", rough_duration(age), date::show(end.0))
        }
        BackupAge::Future(end) => {
            format!("has an unknown age, because it ends in the future, at {}", date::show(end.0))
        }
        BackupAge::Empty => "has no changes yet".to_owned(),
    }
}

/// A duration in one unit, rounded down.
pub(crate) fn rough_duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => count(seconds, "second"),
        seconds @ 120..7_200 => count(seconds / 60, "minute"),
        seconds @ 7_200..172_800 => count(seconds / 3_600, "hour"),
        seconds => count(seconds / 86_400, "day"),
    }
}

/// Warns if a backup that is read up to its end is stale. Returns whether it is.
pub(crate) fn warn_if_stale(age: BackupAge) -> bool {
    let is_stale = !age.is_within(STALE_AFTER);
    if is_stale {
        output::remark(format!("warning: the backup {}. Check whether a newer one exists", describe_age(age)));
    }
    is_stale
}

/// Shows the progress of work on a backup until it ends or the user interrupts it.
pub(crate) async fn with_interruptible_progress<T>(
    activity: Receiver<BackupActivity>,
    verb: &str,
    work: impl Future<Output = Result<T, impl Into<Failure>>>,
) -> Result<T, Failure> {
    let work = async {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => Err(Failure::silent(Exit::Interrupted)),
            ended = work => ended.map_err(Into::into),
        }
    };
    with_progress(activity, verb, work).await
}

/// Shows the progress of work on a backup until it ends.
pub(crate) async fn with_progress<T>(
    activity: Receiver<BackupActivity>,
    verb: &str,
    work: impl Future<Output = T>,
) -> T {
    let mut status_line = StatusLine::new(0);
    let mut reported = [None, None];
    let show = async {
        loop {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let BackupActivity { changes, bytes, position, done, waiting, alarm, .. } = activity.borrow().clone();
            for (reported, (current, resolved_message)) in
                reported.iter_mut().zip([(&waiting, "continuing"), (&alarm, "the objects are there again")])
            {
                if current != reported {
                    status_line.event(current.as_deref().unwrap_or(resolved_message));
                    reported.clone_from(current);
                }
            }
            status_line.advance(done, || {
                // The position is unknown until something has been read.
                let at = if position > FIRST_TIMESTAMP {
                    format!(", reading at {}", moment(position))
                } else {
                    String::new()
                };
                let alarm = alarm.map(|alarm| format!("{alarm}; ")).unwrap_or_default();
                let size = if bytes > 0 { format!(" ({})", output::bytes(bytes)) } else { String::new() };
                format!("{alarm}{verb} {}{size}{at}", count(changes, "change"))
            });
        }
    };
    tokio::select! {
        ended = work => ended,
        never = show => never,
    }
}

/// Warns of closings whose kept totals differ from the postings.
pub(crate) fn warn_of_wrong_closings(closings: &[PeriodFence]) {
    if let Some(PeriodFence { ledger, before }) = closings.first() {
        output::remark(format!(
            "warning: the totals of {} differ from the postings, first in ledger {ledger} before {}. A restore \
             recomputes them; compare its reports with those that you signed off",
            count(closings.len() as u64, "closing"),
            date::show(before.0)
        ));
    }
}

pub(crate) fn warn_of_late_postings(late: Option<LatePostings>) {
    if let Some(LatePostings { transactions, first, .. }) = late {
        output::remark(format!(
            "warning: closed periods have changed, by {}; the first is {first}. A closing was recorded that not all groups \
             enforced; `drachma changes` shows who sent it. Compare the reports that you signed off with --recompute",
            count(transactions, "later transaction")
        ));
    }
}

/// Exit status 1 for a bad backup, 2 if the command line can fix it, 3 if waiting may help.
impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Changes(ChangesError::Waiting(_)) => {
                Failure::unavailable(error).hint("`drachma cluster health` shows why, and what to do")
            }
            Error::Store { .. } | Error::KeysTooFast => Failure::unavailable(error),
            Error::Changes(ChangesError::Denied) => {
                Failure::failed("denied: a backup needs a user who may read everything, with the role backup")
                    .hint("`drachma access whoami` shows your rights")
            }
            Error::Object { corruption: BackupCorruption::FormatVersion(_), .. } => Failure::usage(error),
            Error::Missing(_)
            | Error::Replaced(_)
            | Error::Object { .. }
            | Error::Books { .. }
            | Error::NotCovered { .. }
            | Error::Scratch { .. }
            | Error::Changes(_) => Failure::failed(error),
            _ => Failure::usage(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_waits_for_a_group_has_a_hint() {
        let failure = Failure::from(Error::Changes(ChangesError::Waiting(Vec::new())));
        assert!(failure.to_string().contains("drachma cluster health"), "{failure}");
    }
}

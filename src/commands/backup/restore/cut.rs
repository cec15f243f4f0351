//! Finds the cut that the options of a restore name.

use std::fmt;

use clap::Args;
use drachma_admin::count;
use drachma_backup::Backup;
use drachma_formats::date;
use drachma_formats::literals::not_an_option;
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{Change, TxnName};
use drachma_protocol::stream::{ChangeCursor, CursorError};
use drachma_protocol::time::{Date, GivenDate, Span, Timestamp};

use crate::cli::backups::with_progress;
use crate::cli::exit::Failure;
use crate::cli::output;

/// How far dates may be out of order in a healthy cluster under load. Refusing that would refuse almost every `--at`.
const ORDINARY_SKEW: Span = Span::from_millis(1_000);

#[derive(Args, Debug)]
#[group(multiple = false)]
pub(super) struct CutArgs {
    /// Stop before the first change at or after this moment: a time with an offset (2026-11-01T10:00:00Z), or an age
    /// (24h) [default: the end of the backup]
    #[arg(long, value_name = "MOMENT", value_parser = instant)]
    at: Option<Date>,
    /// Stop before this transaction: a name, an id, or ID@ACCOUNT
    #[arg(long, value_name = "NAME", value_parser = not_an_option, allow_hyphen_values = true)]
    before: Option<String>,
    /// Stop at this cursor of the change stream
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<ChangeCursor>,
}

/// Other commands read a plain date in their ledger's time zone. A cut applies to all ledgers, and a wrong guess would
/// drop hours of payments.
fn instant(text: &str) -> Result<Date, String> {
    match date::parse_given(text)? {
        GivenDate::Instant(date) => Ok(date),
        _ => {
            Err("this depends on a time zone; write a time with an offset (2026-11-01T00:00:00+01:00, or Z for UTC), \
                  or an age (24h)"
                .to_owned())
        }
    }
}

impl CutArgs {
    pub(super) fn is_given(&self) -> bool {
        self.at.is_some() || self.before.is_some() || self.cursor.is_some()
    }

    /// What a restore with these options contains. It names no date, because a cut's timestamp may be far ahead of the
    /// dates of the changes that follow it.
    pub(super) fn contents(&self) -> &'static str {
        if self.is_given() { "the changes before the chosen cut" } else { "all changes of the backup" }
    }

    /// The cut that the options name, or else the end of the backup at `url`.
    pub(super) async fn find(&self, backup: &Backup, url: &str) -> Result<Timestamp, Failure> {
        if let Some(cursor) = self.cursor {
            at_cursor(backup, cursor, url).await
        } else if let Some(date) = self.at {
            at_date(backup, date, url).await
        } else if let Some(text) = &self.before {
            before_transaction(backup, text, url).await
        } else {
            Ok(backup.end())
        }
    }
}

fn beyond_end(backup: &Backup, noun: &str, url: &str) -> Failure {
    let complete = date::show(backup.complete_before().0);
    Failure::usage(format!("the backup ends before this {noun}; it is complete up to {complete}"))
        .hint(format!("`drachma backup verify {url}` shows what it has"))
}

async fn at_cursor(backup: &Backup, cursor: ChangeCursor, url: &str) -> Result<Timestamp, Failure> {
    let cursor = cursor.in_stream(backup.cluster(), backup.origin()).map_err(Failure::usage)?;
    let cut = Timestamp(cursor.timestamp.0.saturating_add(cursor.txn.is_some().into()).max(1));
    if cut > backup.end() {
        return Err(beyond_end(backup, "cursor", url));
    }
    if backup.proves(&cursor).await? { Ok(cut) } else { Err(Failure::usage(CursorError::Lost)) }
}

/// The cut before the first change with this date or a later one.
///
/// The stream is not in the order of dates, so that cut may also drop changes with earlier dates. This names them, and
/// refuses if ordinary skew does not explain them.
async fn at_date(backup: &Backup, date: Date, url: &str) -> Result<Timestamp, Failure> {
    let shown = date::show(date.0);
    let complete = backup.complete_before();
    let Some((cut, is_first)) = backup.first_dated(date).await? else {
        if date > complete {
            return Err(beyond_end(backup, "date", url));
        }
        output::remark(format!("The backup has no changes from {shown} on, so nothing is left out"));
        return Ok(backup.end());
    };
    let option = |cut| format!("`--cursor {}`", ChangeCursor::before(backup.cluster(), cut));
    let first_choice = format!("{} stops before the first change from {shown} on", option(cut));
    let search = with_progress(backup.activity(), "searched", Stragglers::find(backup, cut, date));
    let stragglers = search.await.map_err(|failure| failure.hint(&first_choice))?;
    match &stragglers {
        Some(found) if is_first || found.earliest + ORDINARY_SKEW < date => {
            let reason = format!("a cut at {shown} would also drop {found}, because clocks were ahead or differed");
            return Err(Failure::usage(reason).hint(format!(
                "choose the cut yourself: {} keeps them, and with them some changes that have later dates; \
                 {first_choice}, and drops them. See docs/operations/backup.md#choose-the-cut",
                option(found.end)
            )));
        }
        None if is_first => return Err(Failure::usage("the backup has no change before this date")),
        // A clock that is ahead dates changes beyond the moment at which the backup ends.
        _ if complete + ORDINARY_SKEW < date => return Err(beyond_end(backup, "date", url).hint(first_choice)),
        _ => {}
    }

    output::remark(format!("Leaving out the changes from {shown} on"));
    if let Some(found) = stragglers {
        output::remark(format!(
            "warning: also leaving out {found}, because the change stream has a later date before them. {} keeps them, \
             and with them some changes that have later dates",
            option(found.end)
        ));
    }
    if complete < date {
        output::remark(format!("warning: the backup may lack changes from {} on", date::show(complete.0)));
    }
    Ok(cut)
}

/// The transactions that follow a cut in the stream, although they are dated before the chosen moment.
struct Stragglers {
    count: u64,
    earliest: Date,
    /// The first cut that includes them all.
    end: Timestamp,
}

impl Stragglers {
    /// Reads from `cut` until the stream is complete up to `date`.
    async fn find(backup: &Backup, cut: Timestamp, date: Date) -> Result<Option<Stragglers>, Failure> {
        let mut found = Stragglers { count: 0, earliest: date, end: cut };
        let mut windows = backup.windows(cut);
        while let Some(window) = windows.next().await? {
            for row in window.transactions().filter_map(<[Change]>::first).filter(|row| row.at.date < date) {
                found.count += 1;
                found.earliest = found.earliest.min(row.at.date);
                found.end = row.at.timestamp.next();
            }
            if window.complete >= date {
                break;
            }
        }
        Ok((found.count > 0).then_some(found))
    }
}

impl fmt::Display for Stragglers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} dated earlier (back to {})", count(self.count, "transaction"), date::show(self.earliest.0))
    }
}

async fn before_transaction(backup: &Backup, text: &str, url: &str) -> Result<Timestamp, Failure> {
    let row = with_progress(backup.activity(), "searched", find_transaction(backup, text, url)).await?;
    output::remark(format!("Leaving out {}, and all that follows it in the change stream", describe(&row)));
    Ok(row.at.timestamp)
}

/// The first row of the transaction that `text` names.
///
/// An id is only unique for its first account, and a name may look like an id. So unless `text` has the account, this
/// reads the whole backup and refuses a second match: a cut at the wrong transaction would drop payments.
async fn find_transaction(backup: &Backup, text: &str, url: &str) -> Result<Change, Failure> {
    let (id, account) = match text.split_once('@') {
        Some((id, account)) => {
            account.parse::<AccountId>().map_or((None, None), |account| (id.parse().ok(), Some(account)))
        }
        None => (text.parse::<TransferId>().ok(), None),
    };
    let name = text.parse::<TxnName>().ok().map(|name| name.id());
    let is_wanted = |row: &&Change| {
        (Some(row.txn.id) == id && account.is_none_or(|account| account == row.txn.first)) || Some(row.txn.id) == name
    };
    let text = output::printable(text);
    let mut found: Option<Change> = None;
    let mut windows = backup.windows(Timestamp(1));
    while found.is_none() || account.is_none() {
        let window = windows.next().await.map_err(|error| match &found {
            Some(first) => Failure::from(error).hint(format!("`--before {}` stops at the first match", first.txn)),
            None => Failure::from(error),
        })?;
        let Some(window) = window else { break };
        for row in window.rows.iter().filter(is_wanted) {
            let first = found.get_or_insert_with(|| row.clone());
            if first.txn != row.txn {
                let matches = format!("{} and {}", describe(first), describe(row));
                return Err(Failure::usage(format!("`{text}` matches several transactions, among them {matches}"))
                    .hint("choose one with `--before ID@ACCOUNT`"));
            }
        }
    }
    found.ok_or_else(|| {
        Failure::usage(format!("the backup has no transaction `{text}`"))
            .hint(format!("`drachma changes --backup {url}` lists its transactions"))
    })
}

fn describe(row: &Change) -> String {
    format!("{} of {}", row.txn, date::show(row.at.date.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_that_depends_on_a_time_zone_is_refused() {
        for text in ["2026-11-01", "2026-11-01T10:00:00", "today", "yesterday"] {
            assert!(instant(text).unwrap_err().contains("time zone"), "{text}");
        }
        assert_eq!(instant("2026-11-01T01:00:00+01:00"), Ok(Date(1_793_491_200_000_000)));
        assert!(instant("24h").unwrap().0 <= date::now() - GivenDate::DAY.0);
    }
}

//! Checks the backup at the end of a run: `backup verify` accepts it, it has all changes in order, and its books equal
//! the cluster's at every cut that it calls restorable.

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::backup::chain::{BackupPart, BackupTip, FIRST_TIMESTAMP};
use drachma_ledger::backup::{Replay, Verifier};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::message::cut::StateCheck;
use drachma_protocol::model::{Change, ChangeContent, ChangeFilter, Key, KeyEntry, Outcome};
use drachma_protocol::stream::ChangeWindow;
use drachma_protocol::time::Timestamp;

use super::replay::ReplayState;
use super::windows::check_rows;
use crate::backup;
use crate::checkers::{FinalState, Verdict};
use crate::history::WindowRecord;

/// `all` is the order of all changes, and `last` the state of the cluster.
pub(super) fn check(all: &[Change], last: &ReplayState, end: &FinalState<'_>) -> Verdict {
    let (header, mut parts) = end.history.backup.read().map_err(|corruption| format!("an object {corruption}"))?;
    let origin = &header.origin;
    let tips = backup::tips(&header.origin, &parts)?;
    verify(origin, &parts, &tips)?;
    let rows = backup::rows(&parts).filter(|row| !matches!(row.what, ChangeContent::Key(_))).cloned().collect();
    let window = ChangeWindow { since: FIRST_TIMESTAMP, until: Timestamp(u64::MAX), rows, ..ChangeWindow::default() };
    check_rows(all, &WindowRecord { filter: ChangeFilter::LEDGER, window })?;
    let books = replay_parts(all, origin, parts.iter().zip(&tips), &end.history.checks)?;
    ReplayState {
        accounts: books.accounts().map(|account| (account.id, *account)).collect(),
        keys: books.keys.into_map(),
    }
    .check_equal(last)?;

    // The verifier must also notice a loss that changes no sum.
    match parts.iter_mut().find_map(lose_rejection) {
        Some(lost) if verify(origin, &parts, &tips).is_ok() => Err(format!("it is accepted without {lost:?}")),
        _ => Ok(()),
    }
}

/// What `backup verify` requires.
pub(super) fn verify(origin: &StreamOrigin, parts: &[BackupPart], tips: &[BackupTip]) -> Verdict {
    let mut verifier = Verifier::new(origin);
    let mut decided = Vec::new();
    let mut seen = BTreeSet::new();
    parts.iter().zip(tips).try_for_each(|(part, tip)| verifier.apply(part, tip, &mut decided))?;
    verifier.sums()?;
    decided.into_iter().find(|id| !seen.insert(*id)).map_or(Ok(()), |id| Err(format!("{id} has two outcomes")))
}

/// Removes a rejection, which changes no sum.
fn lose_rejection(part: &mut BackupPart) -> Option<Change> {
    let BackupPart::Changes(batch) = part else { return None };
    let is_rejection =
        |row: &Change| matches!(&row.what, ChangeContent::Outcome(decided) if decided.outcome != Outcome::Committed);
    batch.rows.iter().position(is_rejection).map(|index| batch.rows.remove(index))
}

/// What the cluster had at cuts, which are visited in ascending order.
struct ExpectedState<'a> {
    keys: BTreeMap<Key, KeyEntry>,
    rest: &'a [Change],
    /// The auditor's checks, the next one last.
    checks: Vec<&'a StateCheck>,
}

impl ExpectedState<'_> {
    /// Compares `books`, which have exactly the changes below `cut`, with the auditor's checks up to that cut.
    fn check_digests(&mut self, books: &Replay, tip: &BackupTip, cut: Timestamp) -> Verdict {
        while let Some(check) = self.checks.pop_if(|check| check.cut <= cut) {
            books.check(check, tip.has_keys_at(check.cut)).map_err(|error| format!("the auditor's check: {error}"))?;
        }
        Ok(())
    }

    /// Checks the keys at a cut: a scan must neither undo a change nor keep a deleted key. If the backup has missed
    /// changes of keys (`is_in_gap`), only the unaffected keys are compared.
    fn check_keys(&mut self, books: &Replay, cut: Timestamp, is_in_gap: bool) -> Verdict {
        let (below, rest) = self.rest.split_at(self.rest.partition_point(|row| row.at.timestamp < cut));
        self.rest = rest;
        for row in below {
            match &row.what {
                ChangeContent::Key((key, Some(entry))) => _ = self.keys.insert(key.clone(), entry.clone()),
                ChangeContent::Key((key, None)) => _ = self.keys.remove(key),
                _ => {}
            }
        }
        let mut known = self.keys.keys().chain(books.keys.keys()).filter(|key| !is_in_gap || !books.lost.has(key));
        let wrong = known.find(|key| self.keys.get(key) != books.keys.get(key));
        wrong.map_or(Ok(()), |key| Err(format!("it calls {cut:?} restorable, but has a wrong entry of {key:?} there")))
    }
}

/// Replays all parts. The keys are compared at the first and the last restorable cut of each.
fn replay_parts<'a>(
    all: &[Change],
    origin: &StreamOrigin,
    parts: impl Iterator<Item = (&'a BackupPart, &'a BackupTip)>,
    checks: &[StateCheck],
) -> Result<Replay, String> {
    let mut books = Replay::new(origin);
    let mut expected = ExpectedState { keys: BTreeMap::new(), rest: all, checks: checks.iter().collect() };
    expected.checks.sort_by_key(|check| std::cmp::Reverse(check.cut));
    for (part, tip) in parts {
        let mut is_compared = false;
        for rows in part.transactions_below(FIRST_TIMESTAMP, tip.end.next()).unwrap_or_default() {
            let cut = rows[0].at.timestamp;
            expected.check_digests(&books, tip, cut)?;
            if !is_compared && tip.has_keys_at(cut) {
                is_compared = true;
                expected.check_keys(&books, cut, false)?;
            }
            books.apply(rows).map_err(|error| error.to_string())?;
        }
        part.apply_keys_and_checks(tip, &mut books).map_err(|error| error.to_string())?;
        expected.check_digests(&books, tip, tip.end)?;
        expected.check_keys(&books, tip.end, !tip.has_keys_at(tip.end))?;
    }
    Ok(books)
}

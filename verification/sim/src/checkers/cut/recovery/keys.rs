//! Checks that the keys of a recovery are those that the kept requests give when they run in order.
//!
//! Expiries and unrecorded writes run among them, although the result has no rows of them. Each has read its key, so it
//! only counts if the key is as it required. Below the cut, it must then be in the result. Above the cut it may be
//! lost, unless a kept request has written the key after it.

use std::collections::BTreeMap;

use drachma_protocol::model::{Change, ChangeContent, Key, KeyEntry, Operation, Subject};
use drachma_protocol::time::{Span, Timestamp};

use super::super::revisions::{holds_for_key, revision_at, write_keys};
use super::{Recoveries, RecoveryResult, position_of};
use crate::checkers::Verdict;

#[derive(Default)]
struct ExpectedKeys {
    /// The keys if no expiry and no unrecorded write is lost.
    latest: BTreeMap<Key, KeyEntry>,
    /// The states that a key may have instead, because it has lost its last such changes.
    earlier: BTreeMap<Key, Vec<Option<KeyEntry>>>,
}

impl ExpectedKeys {
    /// Applies an expiry or an unrecorded write, if it finds what it requires.
    fn apply(&mut self, recoveries: &Recoveries, row: &Change, is_certain: bool) {
        let ChangeContent::Key((key, entry)) = &row.what else { return };
        let before = self.latest.get(key);
        let applies = match recoveries.unrecorded.get(&row.txn.id) {
            Some(request) => request.conditions.iter().all(|condition| holds_for_key(condition, before)),
            None => before.is_some_and(|before| before.is_overdue(row.at.date)),
        };
        if !applies {
            return;
        }
        let earlier = self.earlier.entry(key.clone()).or_default();
        earlier.push(self.latest.remove(key));
        if is_certain {
            earlier.clear();
        }
        self.latest.extend(entry.clone().map(|entry| (key.clone(), entry)));
    }
}

/// `traces` are the rows on the replicas that the recovery has used.
pub(super) fn check(recoveries: &Recoveries, result: &RecoveryResult, traces: &[Change]) -> Verdict {
    // A row that only a survivor's tail has may never have been chosen.
    let happened = || recoveries.written_rows.iter().map(|written| &written.row).chain(&result.healthy.tails);
    let rows = traces.iter().map(|row| (row, false)).chain(happened().map(|row| (row, true)));
    let mut unrecorded = BTreeMap::new();
    let mut entries: BTreeMap<(&Key, Timestamp), &KeyEntry> = BTreeMap::new();
    for (row, has_happened) in rows {
        let ChangeContent::Key((key, entry)) = &row.what else { continue };
        entries.extend(entry.as_ref().map(|entry| ((key, row.at.timestamp), entry)));
        if row.is_unrecorded() {
            unrecorded.insert((position_of(row), key), (row, has_happened && result.is_exact(row.at.timestamp)));
        }
    }

    let mut unrecorded = unrecorded.into_values().peekable();
    let mut expected = ExpectedKeys::default();
    for (&(timestamp, txn), (date, rows)) in &result.stream.transactions {
        while let Some((row, is_certain)) = unrecorded.next_if(|(row, _)| row.at.timestamp < timestamp) {
            expected.apply(recoveries, row, is_certain);
        }
        let Some(request) = recoveries.committed(txn, rows).filter(|request| request.writes_keys()) else { continue };
        // Only a group that has applied a put knows the date from which its lifetime counts.
        let expiry_of = |key: &Key, ttl: Span| {
            entries.get(&(key, timestamp)).and_then(|entry| entry.expires_at).unwrap_or(*date + ttl)
        };
        write_keys(&mut expected.latest, request, revision_at(timestamp), expiry_of);
        let written = request.operations.iter().filter(|operation| operation.writes_key());
        for subject in written.flat_map(Operation::subjects).flatten() {
            if let Subject::Key(key) = subject {
                expected.earlier.remove(key);
            }
        }
    }
    for (row, is_certain) in unrecorded {
        expected.apply(recoveries, row, is_certain);
    }

    for key in expected.latest.keys().chain(expected.earlier.keys()).chain(result.keys.keys()) {
        let found = result.keys.get(key);
        // Without the row of a put, the recovery can only estimate its expiry.
        let has_row = |entry: &KeyEntry| {
            traces.iter().any(
                |row| matches!(&row.what, ChangeContent::Key((own, Some(traced))) if own == key && traced == entry),
            )
        };
        let fits = |possible: Option<&KeyEntry>| {
            found == possible
                || found.zip(possible).is_some_and(|(found, possible)| {
                    let estimated =
                        KeyEntry { expires_at: possible.expires_at.and(found.expires_at), ..possible.clone() };
                    found.expires_at.is_some() && *found == estimated && !has_row(possible)
                })
        };
        let latest = expected.latest.get(key);
        let earlier = expected.earlier.get(key).map_or(&[][..], Vec::as_slice);
        if !fits(latest) && !earlier.iter().map(Option::as_ref).any(fits) && !result.has_lost(key) {
            return Err(format!("{key:?} is {found:?} instead of {latest:?}, or else one of {earlier:?}"));
        }
    }
    Ok(())
}

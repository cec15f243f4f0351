//! Checks the revisions and the expiry of keys, and everything that clients have seen of them.
//!
//! The changes of a key are its *versions*. Each has a later timestamp than the one that was applied before it, even
//! after a deletion or a move, and a revision that follows from that timestamp. An expiry only deletes a version that
//! is due.
//!
//! Every read of a key, and every failed condition, must fit a version that can have been current between its request
//! and its answer: one that was applied by the answer, and whose successor no client knew before the request. Together
//! with the order of the versions, this makes each key linearizable. A scan or a list reads every key in its range,
//! including the absent ones. [`replay`](super::replay) checks the conditions that have held.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{
    Change, ChangeContent, Condition, Key, KeyEntry, Operation, Outcome, Reason, Reply, Revision, ScanRows, Subject,
    Transaction, Value,
};
use drachma_protocol::time::{Date, Moment, Span, Timestamp};

use super::replay::decided;
use crate::checkers::Verdict;
use crate::history::{History, KeyListRecord, TransactionRecord};

/// When a group has applied some changes for the first time.
#[derive(Clone, Debug)]
pub(super) struct Application {
    /// A lower bound of the simulated time, in microseconds.
    pub(super) not_before: u64,
    /// The group's dates meanwhile. The end of a move may raise the date within an entry.
    pub(super) dates: RangeInclusive<Date>,
}

#[derive(Debug)]
struct Version {
    at: Moment,
    entry: Option<KeyEntry>,
    applied: Application,
    /// When a client first knew of it or of a later version, in microseconds.
    known_at: u64,
}

/// The time of an operation, from its first request to an answer, in microseconds.
#[derive(Clone, Copy, Debug)]
struct Period {
    invoked: u64,
    completed: u64,
}

/// The outcome of a transaction in the rows of the cluster.
#[derive(Clone, Copy)]
struct Decided {
    at: Moment,
    outcome: Outcome,
}

/// The versions of all keys.
#[derive(Default)]
pub(super) struct KeyHistory {
    versions: BTreeMap<Key, Vec<Version>>,
    /// The moments at which each transaction has written keys.
    writes: BTreeMap<TxnId, Vec<Moment>>,
    /// The earliest date of any yes vote on each transaction across groups.
    votes: BTreeMap<TxnId, Date>,
}

/// The revision of a write in a cluster that was never restored.
pub(super) fn revision_at(timestamp: Timestamp) -> Revision {
    Revision(timestamp.0)
}

/// Whether a condition on a key holds for this entry.
pub(super) fn holds_for_key(condition: &Condition, entry: Option<&KeyEntry>) -> bool {
    let value = entry.map(|entry| &entry.value);
    match condition {
        Condition::Is(is) => value == is.value.as_ref(),
        Condition::IsNot(is) => value != is.value.as_ref(),
        Condition::Revision(required) => entry.is_some_and(|entry| entry.revision == required.revision),
        _ => true,
    }
}

/// Runs the writes of a committed transaction. A put replaces the expiry of its key, with the date that `expiry_of`
/// gives for its lifetime. Every other write keeps it.
pub(super) fn write_keys(
    keys: &mut BTreeMap<Key, KeyEntry>,
    transaction: &Transaction,
    revision: Revision,
    expiry_of: impl Fn(&Key, Span) -> Date,
) {
    for operation in &transaction.operations {
        let value_of = |key: &Key| keys.get(key).map(|entry| entry.value.clone());
        let writes = match operation {
            Operation::Put(put) => vec![(&put.key, Some(put.value.clone()))],
            Operation::Delete(key) => vec![(key, None)],
            Operation::Append(put) => vec![(&put.key, value_of(&put.key).unwrap_or_default().extended(&put.value))],
            Operation::Add(add) => {
                let before = value_of(&add.key).as_ref().and_then(Value::number).unwrap_or(0);
                vec![(&add.key, Some(before.wrapping_add(add.delta).into()))]
            }
            Operation::Swap(swap) => vec![(&swap.left, value_of(&swap.right)), (&swap.right, value_of(&swap.left))],
            _ => continue,
        };
        for (key, value) in writes {
            let kept = keys.remove(key).and_then(|entry| entry.expires_at);
            let expires_at =
                if let Operation::Put(put) = operation { put.ttl.map(|ttl| expiry_of(key, ttl)) } else { kept };
            keys.extend(value.map(|value| (key.clone(), KeyEntry { value, revision, expires_at })));
        }
    }
}

/// The keys of a transaction's conditions and operations, apart from its scans.
fn used_keys(transaction: &Transaction) -> BTreeSet<&Key> {
    let operations = transaction.operations.iter().filter(|operation| !matches!(operation, Operation::Scan(_)));
    let subjects =
        operations.flat_map(Operation::subjects).chain(transaction.conditions.iter().map(Condition::subject));
    subjects.filter_map(|subject| if let Some(Subject::Key(key)) = subject { Some(key) } else { None }).collect()
}

/// Every read with a reply, by a transaction or a query.
fn reads(history: &History) -> Vec<(&Operation, &Reply, Period)> {
    let mut reads = Vec::new();
    for record in history.transactions.values() {
        for answer in &record.answers {
            let period = Period { invoked: record.invoked, completed: answer.at };
            let replies = record.transaction.operations.iter().zip(answer.replies.iter().flatten());
            reads.extend(replies.map(|(operation, reply)| (operation, reply, period)));
        }
    }
    for query in &history.queries {
        let period = Period { invoked: query.invoked, completed: query.completed };
        reads.extend(query.operations.iter().zip(&query.replies).map(|(operation, reply)| (operation, reply, period)));
    }
    reads
}

impl KeyHistory {
    pub(super) fn note_vote(&mut self, txn: TxnId, date: Date) {
        let earliest = self.votes.entry(txn).or_insert(date);
        *earliest = date.min(*earliest);
    }

    /// Adds the changes of keys among some rows, which follow all earlier ones.
    pub(super) fn add(&mut self, rows: &[Change], applied: &Application) -> Verdict {
        let mut rows: Vec<&Change> = rows.iter().filter(|row| matches!(row.what, ChangeContent::Key(_))).collect();
        rows.sort_by_key(|row| row.at.timestamp);
        for row in rows {
            let ChangeContent::Key((key, entry)) = &row.what else { continue };
            let revision = revision_at(row.at.timestamp);
            let versions = self.versions.entry(key.clone()).or_default();
            let last = versions.last();
            let before = last.and_then(|last| last.entry.as_ref());
            if entry.as_ref().is_some_and(|entry| entry.revision != revision) {
                return Err(format!("{row:?} does not have the revision of its timestamp"));
            }
            if last.is_some_and(|last| last.at.timestamp >= row.at.timestamp) {
                return Err(format!("the revision of {row:?} does not exceed that of {last:?}"));
            }
            if row.is_key_expiry() && !before.is_some_and(|before| before.is_overdue(row.at.date)) {
                return Err(format!("{row:?} is no expiry of {before:?}"));
            }
            versions.push(Version { at: row.at, entry: entry.clone(), applied: applied.clone(), known_at: u64::MAX });
            let moments = self.writes.entry(row.txn).or_default();
            if moments.last() != Some(&row.at) {
                moments.push(row.at);
            }
        }
        Ok(())
    }

    /// Checks what clients were told. `all` are the rows of the cluster.
    pub(super) fn check(&mut self, history: &History, all: &[Change]) -> Verdict {
        let mut outcomes = BTreeMap::new();
        for row in all {
            outcomes.extend(decided(row.txn, &row.what).map(|(id, outcome)| (id, Decided { at: row.at, outcome })));
        }
        let reads = reads(history);
        self.note_knowledge(history, &reads);
        for (txn, record) in history.transactions.iter().chain(&history.pending_accounts) {
            let decided = outcomes.get(txn).copied();
            let in_rows = if record.transaction.is_unrecorded { TxnId::unrecorded(txn.id) } else { *txn };
            self.check_writes(in_rows, record, decided.map(|decided| decided.outcome))
                .and_then(|()| self.check_not_overdue(in_rows, &record.transaction, decided))
                .and_then(|()| self.check_failed_conditions(record))
                .map_err(|text| format!("{txn} {text}: {record:?}"))?;
        }
        for (operation, reply, period) in reads {
            let checked = match (operation, reply) {
                (Operation::Get(key), Reply::Value(entry)) => self.check_read(key, entry.as_ref(), period),
                (Operation::Scan(scan), Reply::Rows(found)) => {
                    self.check_page(found, Some(&scan.from), |key| scan.covers(key), period)
                }
                _ => Ok(()),
            };
            checked.map_err(|text| format!("{operation:?} in {period:?}: {text}"))?;
        }
        history
            .key_lists
            .iter()
            .try_for_each(|page| self.check_list(page, history).map_err(|text| format!("{text}: {page:?}")))
    }

    /// A transaction that has committed with rows has not used an overdue key.
    ///
    /// Across groups, a key may come due between a vote and the decision. But each group has checked its own keys when
    /// it voted, so none was overdue at the date of the earliest vote.
    fn check_not_overdue(&self, txn: TxnId, transaction: &Transaction, decided: Option<Decided>) -> Verdict {
        let committed = decided.filter(|decided| decided.outcome == Outcome::Committed).map(|decided| decided.at);
        let Some(at) = committed.or_else(|| self.writes.get(&txn)?.first().copied()) else { return Ok(()) };
        let date = self.votes.get(&txn).map_or(at.date, |voted| at.date.min(*voted));
        let is_overdue = |key: &&Key| self.entry_before(key, at.timestamp).is_some_and(|entry| entry.is_overdue(date));
        match used_keys(transaction).into_iter().find(is_overdue) {
            Some(key) => Err(format!("has used {key:?} at {at:?}, when it was overdue")),
            None => Ok(()),
        }
    }

    fn versions_of(&self, key: &Key) -> &[Version] {
        self.versions.get(key).map_or(&[], Vec::as_slice)
    }

    fn entry_before(&self, key: &Key, timestamp: Timestamp) -> Option<&KeyEntry> {
        let versions = self.versions_of(key);
        versions[..versions.partition_point(|version| version.at.timestamp < timestamp)].last()?.entry.as_ref()
    }

    fn version_at(&self, key: &Key, timestamp: Timestamp) -> Option<&Version> {
        let versions = self.versions_of(key);
        versions.binary_search_by_key(&timestamp, |version| version.at.timestamp).ok().map(|index| &versions[index])
    }

    /// Finds when each version became known: by the answer to its write, or to a read that has returned it.
    fn note_knowledge(&mut self, history: &History, reads: &[(&Operation, &Reply, Period)]) {
        let mut known: Vec<(&Key, Revision, u64)> = Vec::new();
        for record in history.transactions.values() {
            for answer in &record.answers {
                let Some(revision) = answer.revision else { continue };
                known.extend(used_keys(&record.transaction).into_iter().map(|key| (key, revision, answer.at)));
            }
        }
        let mut pages: Vec<(&ScanRows, u64)> = Vec::new();
        for (operation, reply, period) in reads {
            match (operation, reply) {
                (Operation::Get(key), Reply::Value(Some(entry))) => known.push((key, entry.revision, period.completed)),
                (_, Reply::Rows(found)) => pages.push((found, period.completed)),
                _ => {}
            }
        }
        pages.extend(history.key_lists.iter().filter_map(|page| Some((page.found.as_ref()?, page.completed))));
        for (page, at) in pages {
            known.extend(page.rows.iter().map(|(key, entry)| (key, entry.revision, at)));
        }

        for (key, revision, at) in known {
            let Some(versions) = self.versions.get_mut(key) else { continue };
            let found = versions.binary_search_by_key(&revision, |version| revision_at(version.at.timestamp));
            if let Ok(index) = found {
                versions[index].known_at = at.min(versions[index].known_at);
            }
        }
        for versions in self.versions.values_mut() {
            let mut earliest = u64::MAX;
            for version in versions.iter_mut().rev() {
                earliest = earliest.min(version.known_at);
                version.known_at = earliest;
            }
        }
    }

    /// The states that a key can have had during a period.
    fn possible_entries(&self, key: &Key, period: Period) -> Vec<Option<&KeyEntry>> {
        let versions = self.versions_of(key);
        let known = versions.partition_point(|version| version.known_at < period.invoked);
        let applied = versions.partition_point(|version| version.applied.not_before <= period.completed);
        (known..=applied).map(|count| versions[..count].last()?.entry.as_ref()).collect()
    }

    /// A transaction writes its keys at most once, as requested, and each answer has the revision of that write.
    fn check_writes(&self, txn: TxnId, record: &TransactionRecord, outcome: Option<Outcome>) -> Verdict {
        let transaction = &record.transaction;
        let at = match self.writes.get(&txn).map_or(&[][..], Vec::as_slice) {
            [] => None,
            [at] => Some(*at),
            several => return Err(format!("has written keys at {several:?}")),
        };
        let revision = at.map(|at| revision_at(at.timestamp));
        for answer in &record.answers {
            let has_written = answer.outcome == Outcome::Committed && transaction.writes_keys();
            if answer.revision != revision.filter(|_| has_written) || has_written && revision.is_none() {
                return Err(format!("has written keys with {revision:?}, but is told {answer:?}"));
            }
        }
        if transaction.is_unrecorded
            && matches!(outcome, Some(Outcome::Committed | Outcome::Rejected(Reason::Condition)))
        {
            return Err(format!("is unrecorded, but has the outcome {outcome:?}"));
        }
        let (Some(at), Some(revision)) = (at, revision) else { return Ok(()) };
        if !transaction.is_unrecorded && outcome != Some(Outcome::Committed) {
            return Err(format!("has written keys, but has the outcome {outcome:?}"));
        }

        let used = used_keys(transaction);
        let before = |key: &&Key| Some(((*key).clone(), self.entry_before(key, at.timestamp)?.clone()));
        let mut expected: BTreeMap<Key, KeyEntry> = used.iter().filter_map(before).collect();
        // A lifetime counts from one of the dates that the key's group had when it applied the write.
        let expiry_of = |key: &Key, ttl: Span| {
            let Some(Version { entry, applied, .. }) = self.version_at(key, at.timestamp) else { return Date(0) };
            let found = entry.as_ref().and_then(|entry| entry.expires_at).unwrap_or_default();
            found.clamp(*applied.dates.start() + ttl, *applied.dates.end() + ttl)
        };
        write_keys(&mut expected, transaction, revision, expiry_of);
        for key in used {
            let found = self.entry_before(key, at.timestamp.next());
            if found != expected.get(key) {
                return Err(format!("leaves {key:?} as {found:?} instead of {:?}", expected.get(key)));
            }
        }
        Ok(())
    }

    /// If a transaction is rejected for its conditions on keys, one of them can have been false.
    fn check_failed_conditions(&self, record: &TransactionRecord) -> Verdict {
        for answer in record.answers.iter().filter(|answer| answer.outcome == Outcome::Rejected(Reason::Condition)) {
            let period = Period { invoked: record.invoked, completed: answer.at };
            let may_fail = |condition: &Condition| match condition.subject() {
                Some(Subject::Key(key)) => {
                    self.possible_entries(key, period).into_iter().any(|entry| !holds_for_key(condition, entry))
                }
                _ => true,
            };
            if !record.transaction.conditions.iter().any(may_fail) {
                return Err(format!("is rejected, although its conditions held throughout {period:?}"));
            }
        }
        Ok(())
    }

    fn check_read(&self, key: &Key, found: Option<&KeyEntry>, period: Period) -> Verdict {
        let possible = self.possible_entries(key, period);
        if possible.contains(&found) {
            Ok(())
        } else {
            Err(format!("{key:?} is read as {found:?}, but was {possible:?}"))
        }
    }

    /// Checks a page that begins at `from`, and must have the keys that it `covers`.
    fn check_page(
        &self,
        page: &ScanRows,
        from: Option<&Key>,
        covers: impl Fn(&Key) -> bool,
        period: Period,
    ) -> Verdict {
        let keys = || page.rows.iter().map(|(key, _)| key).chain(&page.next);
        if !keys().is_sorted_by(|one, next| one < next) {
            return Err("its keys are out of order, or repeated".to_owned());
        }
        page.rows.iter().try_for_each(|(key, entry)| self.check_read(key, Some(entry), period))?;
        let start = from.map_or(Bound::Unbounded, Bound::Included);
        let all = self.versions.range::<Key, _>((start, Bound::Unbounded)).map(|(key, _)| key);
        all.take_while(|key| page.next.as_ref().is_none_or(|next| *key < next))
            .filter(|key| covers(key) && page.rows.binary_search_by_key(key, |(key, _)| key).is_err())
            .try_for_each(|key| self.check_read(key, None, period))
    }

    /// A list may omit the keys that its user could not read on some node meanwhile. The checker of grants requires
    /// that it does.
    fn check_list(&self, record: &KeyListRecord, history: &History) -> Verdict {
        let KeyListRecord { client, ref list, found: Some(ref page), invoked, completed } = *record else {
            return Ok(());
        };
        let is_listed = |key: &Key| list.covers(key) && !key.is_reserved();
        if page.rows.len() > list.max_rows() || !page.rows.iter().all(|(key, _)| is_listed(key)) {
            return Err("a list has keys that were not asked for".to_owned());
        }
        let mut bounds: Vec<_> = history.bounded_key_lists.iter().filter(|bound| bound.client == client).collect();
        bounds.retain(|bound| (invoked..=completed).contains(&bound.at));
        let is_readable =
            |key: &Key| bounds.iter().all(|bound| bound.parts.iter().any(|part| part.as_bytes() == key.part()));
        self.check_page(
            page,
            list.from.as_ref(),
            |key| is_listed(key) && is_readable(key),
            Period { invoked, completed },
        )
    }
}

#[cfg(test)]
mod tests;

//! Identifies rows that have erasable values, without storing a hash of those values.
//!
//! Names and manifests are permanent, and readers see them. A hash of a date of birth in either would give the date
//! away after its erasure. A secret salt would prevent that, but a recovery could lose it and keep the rows, which
//! would then be paid again under other names. So a row's identity depends only on its
//! [permanent](super::content::permanent) content, and needs nothing that can be lost.
//!
//! Rows without an id whose permanent content is equal form a *series*, and share the names with the numbers 0, 1, 2
//! and so on. The name alone no longer says which row it has paid. Its record does, by the digest of the request, which
//! the cluster withholds from readers. A run follows two rules:
//!
//! 1. Before it sends anything, it reads the records of a series, and gives each name to a row with the same digest. If
//!    there is no such row, a paid row has changed, and the run is refused.
//! 2. The other rows get the free names in ascending order, and each is only sent once the one before has an outcome of
//!    its own. A conflict ends the run.
//!
//! **No row is paid twice.** Take the last commit in a series, and the run that sent it. That run has matched every
//! lower name with another row of its file, by rule 1 or 2. No run can have used a higher name since rule 1 was
//! applied, because by rule 2 it would have waited for this outcome. So all names belong to different rows of one file.
//! The argument uses only the rows' own records, and so also holds if runs race, or if a recovery has lost the manifest
//! or some of the rows. Only after such a loss can a file that is too short miss a name, so the manifest then refuses
//! to continue a series.
//!
//! Version 0.4.0 hashed the whole row. A row keeps that identity if the manifest lists it, or if that name has an
//! outcome. No other row can ever get such an identity, so all runs agree on which rows have one.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use drachma_client::books::{Books, Date};
use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{Outcome, Reason, RecordReply};

use super::manifest::{self, Listing, ManifestEntry};
use super::{LOOKUP_ROWS, explicit_fingerprint, row_id};
use crate::cli::exit::Failure;

pub(crate) type RequestDigest = [u8; 32];

/// A row that writes or compares keys, or sets an account's metadata.
pub(crate) struct ErasableRow {
    /// Its index among all rows of the run.
    pub(crate) index: usize,
    /// The entry that version 0.4.0 would have made for it.
    pub(crate) old_entry: ManifestEntry,
    pub(crate) permanent_content: String,
    pub(crate) digest: RequestDigest,
}

impl ErasableRow {
    /// Its entry, if it has an id or takes this number in its series.
    fn entry(&self, run_id: &str, number: usize) -> ManifestEntry {
        let fingerprint = match &self.old_entry.explicit_id {
            Some(explicit_id) => explicit_fingerprint(explicit_id, &self.permanent_content),
            None => row_id(run_id, &self.permanent_content, number as u32),
        };
        ManifestEntry { fingerprint, ..self.old_entry.clone() }
    }
}

/// The new identities of a run's rows, by their indexes.
#[derive(Default)]
pub(crate) struct Identities {
    pub(crate) fingerprints: HashMap<usize, u128>,
    /// For a row of a series: the row that must have its own outcome before this one is sent.
    pub(crate) predecessors: HashMap<usize, usize>,
    /// Whether a row of a series has no record yet.
    pub(crate) continues_series: bool,
}

/// What the cluster has under a name.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum NameState {
    Free,
    /// A cancellation answers every request.
    Cancelled,
    Used {
        digest: RequestDigest,
        at: Date,
    },
    /// It has an outcome, but no digest that the user may see.
    Unreadable,
}

impl From<RecordReply> for NameState {
    fn from(reply: RecordReply) -> NameState {
        match reply {
            RecordReply::Absent => NameState::Free,
            RecordReply::Hidden => NameState::Unreadable,
            RecordReply::Found(record, _) => match record.request_digest() {
                Some(digest) => NameState::Used { digest, at: record.decision.at },
                None if record.decision.outcome == Outcome::Rejected(Reason::Cancelled) => NameState::Cancelled,
                None => NameState::Unreadable,
            },
        }
    }
}

/// Which row of a series gets which name.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct Assignment {
    /// For each row, the number of its name.
    pub(super) numbers: Vec<usize>,
    /// The rows that no record belongs to, in the order in which they must be sent.
    pub(super) unsent: Vec<usize>,
}

/// Assigns as many names as a series has rows.
///
/// # Errors
/// The numbers of the names whose records belong to none of the rows.
pub(super) fn assign(digests: &[RequestDigest], names: &[NameState]) -> Result<Assignment, Vec<usize>> {
    let mut rows_with: HashMap<&RequestDigest, VecDeque<usize>> = HashMap::new();
    for (row, digest) in digests.iter().enumerate() {
        rows_with.entry(digest).or_default().push_back(row);
    }
    let mut numbers = vec![0; digests.len()];
    let mut free = Vec::new();
    let mut changed = Vec::new();
    for (number, state) in names.iter().enumerate() {
        match state {
            NameState::Free | NameState::Cancelled => free.push(number),
            NameState::Used { digest, .. } => match rows_with.get_mut(digest).and_then(VecDeque::pop_front) {
                Some(row) => numbers[row] = number,
                None => changed.push(number),
            },
            NameState::Unreadable => changed.push(number),
        }
    }
    if !changed.is_empty() {
        return Err(changed);
    }
    let mut unsent: Vec<usize> = rows_with.into_values().flatten().collect();
    unsent.sort_unstable();
    for (row, number) in unsent.iter().zip(free) {
        numbers[*row] = number;
    }
    Ok(Assignment { numbers, unsent })
}

/// Finds the identities of rows, which are in the order of their file. Those that keep their old one are left out.
///
/// # Errors
/// Exit status 2 if a row has changed since it was sent; otherwise as [`manifest::register`].
pub(crate) async fn identify(
    books: &Books,
    run_id: &str,
    rows: &[ErasableRow],
    timeout: Duration,
) -> Result<Identities, Failure> {
    if rows.is_empty() {
        return Ok(Identities::default());
    }
    let listed = manifest::listed(books, run_id, timeout).await?;
    let run = Run { books, id: run_id, listed, timeout };

    let unlisted = rows.iter().filter(|row| !run.listed.contains_key(&row.old_entry.fingerprint));
    let (with_id, without_id): (Vec<_>, Vec<_>) = unlisted.partition(|row| row.old_entry.explicit_id.is_some());
    let mut identities = Identities::default();
    let mut changed = run.identify_by_id(&with_id, &mut identities).await?;
    changed.extend(run.identify_in_series(&without_id, &mut identities).await?);
    if changed.is_empty() {
        return Ok(identities);
    }
    for entry in &mut changed {
        entry.line = run.listed.get(&entry.fingerprint).map_or(entry.line, |listing| listing.line);
    }
    changed.sort_by_key(|entry| entry.line);
    Err(manifest::changed_rows(books, run_id, &changed, changed.len()).await)
}

struct Run<'a> {
    books: &'a Books,
    id: &'a str,
    listed: HashMap<u128, Listing>,
    timeout: Duration,
}

impl Run<'_> {
    /// Identifies rows that have ids, and returns the entries of those that have changed.
    ///
    /// Such a row cannot be paid twice. It is compared only to refuse the file before anything is sent. A record from
    /// before the row was listed belongs to another transaction, and must not keep the other rows from being paid.
    async fn identify_by_id(
        &self,
        rows: &[&ErasableRow],
        identities: &mut Identities,
    ) -> Result<Vec<ManifestEntry>, Failure> {
        let entries: Vec<ManifestEntry> = rows.iter().map(|row| row.entry(self.id, 0)).collect();
        let states = self.states(entries.iter()).await?;
        let mut changed = Vec::new();
        for ((row, entry), state) in rows.iter().zip(entries).zip(states) {
            identities.fingerprints.insert(row.index, entry.fingerprint);
            if let NameState::Used { digest, at } = state
                && digest != row.digest
                && self.listed.get(&entry.fingerprint).is_some_and(|listing| listing.at <= at)
            {
                changed.push(entry);
            }
        }
        Ok(changed)
    }

    /// Identifies rows without ids, and returns the entries of the names that belong to none of them.
    async fn identify_in_series(
        &self,
        rows: &[&ErasableRow],
        identities: &mut Identities,
    ) -> Result<Vec<ManifestEntry>, Failure> {
        let old_states = self.states(rows.iter().map(|row| &row.old_entry)).await?;
        let mut all_series: BTreeMap<&str, Vec<&ErasableRow>> = BTreeMap::new();
        for (row, _) in rows.iter().zip(old_states).filter(|(_, state)| *state == NameState::Free) {
            all_series.entry(&row.permanent_content).or_default().push(row);
        }

        let numbered = all_series.values().flat_map(|series| series.iter().enumerate());
        let entries: Vec<ManifestEntry> = numbered.map(|(number, row)| row.entry(self.id, number)).collect();
        let states = self.states(entries.iter()).await?;
        let mut changed = Vec::new();
        let mut start = 0;
        for series in all_series.values() {
            let digests: Vec<RequestDigest> = series.iter().map(|row| row.digest).collect();
            match assign(&digests, &states[start..start + series.len()]) {
                Ok(Assignment { numbers, unsent }) => {
                    for (row, number) in series.iter().zip(numbers) {
                        identities.fingerprints.insert(row.index, entries[start + number].fingerprint);
                    }
                    identities.continues_series |= !unsent.is_empty();
                    for pair in unsent.windows(2) {
                        identities.predecessors.insert(series[pair[1]].index, series[pair[0]].index);
                    }
                }
                Err(numbers) => changed.extend(numbers.into_iter().map(|number| entries[start + number].clone())),
            }
            start += series.len();
        }
        Ok(changed)
    }

    async fn states(&self, entries: impl Iterator<Item = &ManifestEntry>) -> Result<Vec<NameState>, Failure> {
        let txn = |entry: &ManifestEntry| entry.txn_name(self.id).map(|name| self.books.txn(&name));
        let txns: Vec<TxnId> = entries.map(txn).collect::<Result<_, _>>()?;
        let mut states = Vec::with_capacity(txns.len());
        for txns in txns.chunks(LOOKUP_ROWS) {
            let replies = self.books.client().records(txns, Some(self.timeout.max(manifest::MIN_TIMEOUT))).await;
            let replies = replies.map_err(|status| manifest::not_started(self.id, status))?;
            states.extend(replies.into_iter().map(NameState::from));
        }
        Ok(states)
    }
}

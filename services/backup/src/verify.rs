//! Verifies, without a cluster, that a backup is complete and that its books are correct.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use drachma_types::ids::{AccountId, TransferId, TxnId};
use drachma_types::model::{ChangeContent, Label, LedgerDefinition, PeriodFence, Transition};
use drachma_types::stream::chain::BackupPart;
use drachma_types::stream::closing::Recount;
use drachma_types::stream::{LatePostings, LedgerSums, Replay, Verifier};
use drachma_types::time::Timestamp;

use crate::read::fits_memory;
use crate::{Backup, Error};

/// The number of ids that are sorted in memory: 32 MiB.
const IDS_PER_RUN: usize = 1 << 20;
/// The size of an id in the temporary file, in bytes.
const ID_BYTES: usize = 32;

/// What a correct backup contains.
#[derive(Clone, Debug)]
pub struct VerificationReport {
    /// The number of its objects, including the bootstrap object.
    pub objects: u64,
    /// The number of its transactions.
    pub transactions: u64,
    /// The number of its checks, which have all matched.
    pub checks: u64,
    /// The cut of the last one. Later changes obey all rules, but were not compared with the cluster's state.
    pub checked: Option<Timestamp>,
    /// The sums of each ledger at the end.
    pub ledgers: BTreeMap<u32, LedgerSums>,
    /// The names and scales of those that have them.
    pub definitions: BTreeMap<u32, LedgerDefinition>,
    /// The first and last cut of each period that can be restored with keys.
    pub periods: Vec<(Timestamp, Timestamp)>,
    /// The postings that have joined closed periods, unless all precede the cluster's restore. The backup can be
    /// restored all the same.
    pub late: Option<LatePostings>,
    /// The closings whose kept totals differ from the postings. A restore corrects them.
    pub wrong_closings: Vec<PeriodFence>,
}

impl VerificationReport {
    /// Whether the figures of all closed periods are still those of their closings.
    pub fn are_closings_right(&self) -> bool {
        self.late.is_none() && self.wrong_closings.is_empty()
    }
}

impl Backup {
    /// Reads and replays the whole backup. Needs 32 bytes in a temporary file for each id.
    ///
    /// # Errors
    /// The first damaged object or broken rule.
    pub async fn verify(&self) -> Result<VerificationReport, Error> {
        fits_memory(self.origin())?;
        let mut verifier = Verifier::new(self.origin());
        let mut parts = self.parts(self.first.clone());
        let mut ids = DuplicateFinder::default();
        let mut definitions = BTreeMap::new();
        while let Some(part) = parts.next().await? {
            verifier.apply(&part, &parts.tip, &mut ids.unsorted).map_err(|fault| parts.books_error(fault))?;
            if let BackupPart::Changes(changes) = &part {
                for row in &changes.rows {
                    if let ChangeContent::Transition(transition) = &row.what
                        && let Transition::Created((_, Some(Label::Ledger(definition)))) = &**transition
                    {
                        definitions.insert(definition.number, definition.clone());
                    }
                }
            }
            if ids.unsorted.len() >= IDS_PER_RUN {
                ids.spill().map_err(Error::Temporary)?;
            }
            // Decoding never waits, and the caller may want to show progress.
            tokio::task::yield_now().await;
        }
        let wrong = |cause| Error::Books { place: self.store.url.clone(), cause };
        if let Some(id) = ids.find_duplicate().map_err(Error::Temporary)? {
            return Err(wrong(format!("id {id} has two outcomes")));
        }
        let ledgers = verifier.sums().map_err(wrong)?;
        let Verifier { mut books, transactions, checks, periods, .. } = verifier;
        if !self.has_keys() {
            // An unfinished scan may have the key of a closing that follows the backup's end.
            books.keys.retain(|key, _| !books.lost.has(key));
        }
        let wrong_closings = self.recompute_closings(&mut books, self.end()).await?;
        // A restore has warned of the late postings before it, and has counted them in the totals.
        let restored_at = self.origin().ancestors.last().map_or(Timestamp(0), |(_, cut)| *cut);
        let late = books.late.filter(|late| late.last_at >= restored_at);
        let checked = (checks > 0).then_some(parts.tip.checked);
        Ok(VerificationReport {
            objects: self.last.number + 1,
            transactions,
            checks,
            checked,
            ledgers,
            definitions,
            periods,
            late,
            wrong_closings,
        })
    }

    /// Gives the books at a cut the recomputed totals of their closings, and returns the closings that had wrong ones.
    /// If any period is closed, this reads the backup up to the cut once more.
    ///
    /// # Errors
    /// If the backup is damaged.
    pub async fn recompute_closings(&self, books: &mut Replay, cut: Timestamp) -> Result<Vec<PeriodFence>, Error> {
        let closings = books.closings();
        if closings.is_empty() {
            return Ok(books.replace_closings(&[]));
        }
        self.store.activity.send_modify(|activity| {
            activity.changes = 0;
            activity.bytes = 0;
        });
        let mut recount = Recount::new(self.origin(), closings);
        let mut parts = self.parts(self.first.clone());
        while parts.tip.end < cut
            && let Some(part) = parts.next().await?
        {
            let BackupPart::Changes(changes) = &part else { continue };
            for row in changes.rows.iter().filter(|row| row.at.timestamp < cut) {
                recount.add(row);
            }
            tokio::task::yield_now().await;
        }
        Ok(books.replace_closings(&recount.finish()))
    }
}

/// Finds a duplicate id with an external merge sort.
#[derive(Default)]
struct DuplicateFinder {
    unsorted: Vec<TxnId>,
    file: Option<File>,
    runs: Vec<Run>,
}

/// Sorted ids in the file.
struct Run {
    unread: Range<u64>,
    /// The buffered ids in reverse order, so that `pop` returns the next one.
    read: Vec<TxnId>,
}

impl Run {
    fn next(&mut self, file: &File) -> io::Result<Option<TxnId>> {
        if self.read.is_empty() {
            let mut bytes = vec![0; (self.unread.end - self.unread.start).min(512 * ID_BYTES as u64) as usize];
            file.read_exact_at(&mut bytes, self.unread.start)?;
            self.unread.start += bytes.len() as u64;
            self.read.extend(bytes.as_chunks::<16>().0.as_chunks::<2>().0.iter().rev().map(|pair| {
                let [id, first] = pair.map(u128::from_le_bytes);
                TxnId { id: TransferId(id), first: AccountId(first) }
            }));
        }
        Ok(self.read.pop())
    }
}

impl DuplicateFinder {
    fn spill(&mut self) -> io::Result<()> {
        let file = self.file.take().map_or_else(tempfile::tempfile, Ok)?;
        let start = self.runs.last().map_or(0, |run| run.unread.end);
        self.runs.push(Run { unread: start..start + (self.unsorted.len() * ID_BYTES) as u64, read: Vec::new() });
        self.unsorted.sort_unstable();
        let mut out = io::BufWriter::with_capacity(1 << 16, self.file.insert(file));
        for txn in self.unsorted.drain(..) {
            out.write_all([txn.id.0, txn.first.0].map(u128::to_le_bytes).as_flattened())?;
        }
        out.flush()
    }

    fn find_duplicate(mut self) -> io::Result<Option<TxnId>> {
        self.spill()?;
        let Some(file) = &self.file else { return Ok(None) };
        let mut heads = BinaryHeap::new();
        let mut previous = None;
        for (index, run) in self.runs.iter_mut().enumerate() {
            heads.extend(run.next(file)?.map(|id| Reverse((id, index))));
        }
        while let Some(Reverse((id, index))) = heads.pop() {
            if previous.replace(id) == Some(id) {
                return Ok(previous);
            }
            heads.extend(self.runs[index].next(file)?.map(|id| Reverse((id, index))));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_found_twice_in_different_runs() {
        let txn = |id| TxnId { id: TransferId(id), first: AccountId(u128::MAX - id) };
        for again in [None, Some(txn(0)), Some(txn(2999))] {
            let mut ids = DuplicateFinder::default();
            for run in 0..3 {
                ids.unsorted.extend((0..1000).rev().map(|n| txn(3 * n + run)));
                ids.spill().unwrap();
            }
            ids.unsorted.extend(again);
            assert_eq!(ids.find_duplicate().unwrap(), again);
        }
    }
}

//! Garbage collection: replaces rows that are no longer needed by gaps, and removes their index entries.
//!
//! A pass goes through the batches of a log, and then through its runs of ids, with one background task at a time. A
//! task writes new files; the old ones stay valid for the snapshots and tasks that share them. So a crash loses nothing
//! but the work since the last snapshot. A pass waits for the repair of a damaged batch, and skips one with lost rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use drachma_protocol::wire::codec::{Decode, Encode};

use super::attribute_index::{FlushedAttributes, Indexed};
use super::file::{PageWriter, PagedFile, RowDevice};
use super::id_index::Compaction;
use super::row_log::{RowBlock, RowLog, RowOrGap, RowSums, read_rows, write_rows};
use super::{CHUNKS_PER_BATCH, Job, Runnable, StorageTask, TaskKind};

/// Whether it pays to rewrite `all` rows or ids to remove some: from a sixteenth on. That bounds both the wasted space
/// and the bytes written for each byte that is freed.
pub(super) fn is_worth_rewriting(removed: usize, all: usize) -> bool {
    removed > 0 && removed * 16 >= all
}

/// What garbage collection does with a row.
pub(crate) enum GcDecision {
    Keep,
    /// The row stays, but need not be found by its id.
    KeepWithoutId,
    /// The row, which has this digest, becomes a gap.
    Remove(u128),
}

/// A set of positions, with one bit for each.
#[derive(Clone, Default)]
pub(super) struct PositionSet(Vec<u64>);

impl PositionSet {
    pub(super) fn has(&self, position: u64) -> bool {
        self.0.get((position / 64) as usize).is_some_and(|word| word >> (position % 64) & 1 == 1)
    }

    fn add(&mut self, position: u64) {
        let word = (position / 64) as usize;
        self.0.resize(self.0.len().max(word + 1), 0);
        self.0[word] |= 1 << (position % 64);
    }
}

/// The work of a step, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct GcCost {
    /// The bytes that the step has read and written.
    pub io_bytes: u64,
    /// The bytes of files and chunks that were replaced. They take disk space until the next snapshot.
    pub replaced: u64,
}

/// What garbage collection does next.
pub enum GcStep {
    /// This task has to run.
    Run(StorageTask),
    /// Wait for a task that is running.
    Wait,
    /// A step has ended.
    Ended(GcCost),
}

#[derive(Clone)]
enum Batch {
    Files(Arc<PagedFile>, Arc<FlushedAttributes>),
    /// Its full chunks. Their index entries are removed when they are flushed.
    Memory(Vec<Arc<RowBlock>>),
}

impl Batch {
    fn bytes(&self) -> u64 {
        match self {
            Batch::Files(rows, attributes) => rows.bytes() + attributes.pages().bytes(),
            Batch::Memory(chunks) => chunks.iter().map(|chunk| chunk.bytes()).sum(),
        }
    }
}

/// Decides on the encoded row at a position. Also returns whether it has an id.
type RowFilter = Box<dyn Fn(u64, &[u8]) -> RowOrGap<(GcDecision, bool)> + Send + Sync>;

/// Collects the garbage of one batch.
pub(super) struct GcBatch {
    first: u64,
    /// Rows per chunk.
    chunk: usize,
    batch: Batch,
    filter: RowFilter,
}

#[derive(Default)]
pub(super) struct GcResult {
    /// `None` if the batch stays as it is.
    batch: Option<Batch>,
    /// The rows whose ids need not be found, counted from the first one.
    stale: PositionSet,
    /// The number of rows that were not gaps before, and of those that have become gaps.
    rows: usize,
    removed: usize,
}

impl GcBatch {
    fn chunks(&self) -> Vec<Arc<RowBlock>> {
        let pages = match &self.batch {
            Batch::Files(pages, _) => pages,
            Batch::Memory(chunks) => return chunks.clone(),
        };
        let mut chunks = vec![RowBlock::default(); CHUNKS_PER_BATCH];
        read_rows(pages, self.chunk * CHUNKS_PER_BATCH, |at, row| chunks[at / self.chunk].push_encoded(row));
        chunks.into_iter().map(Arc::new).collect()
    }

    /// Rewrites the chunk with this number without its garbage.
    fn collect_chunk(&self, number: usize, chunk: &RowBlock, result: &mut GcResult) -> Arc<RowBlock> {
        let mut sums = RowSums::default();
        let mut kept = Vec::with_capacity(self.chunk);
        for (row, at) in chunk.rows().zip((number * self.chunk) as u64..) {
            let decision = (self.filter)(self.first + at, row);
            result.rows += usize::from(matches!(decision, RowOrGap::Row(_)));
            if !matches!(decision, RowOrGap::Row((GcDecision::Keep, _) | (_, false))) {
                result.stale.add(at);
            }
            kept.push(
                matches!(decision, RowOrGap::Row((GcDecision::Keep | GcDecision::KeepWithoutId, _))).then_some(row),
            );
            match decision {
                RowOrGap::Gap(carried) => sums.add(carried.unwrap_or_default()),
                RowOrGap::Row((GcDecision::Remove(digest), has_id)) => {
                    sums.add(RowSums { digest, named: has_id.into() });
                    result.removed += 1;
                }
                RowOrGap::Row(_) => {}
            }
        }

        // The first gap carries the sums of all removed rows.
        let mut block = RowBlock::default();
        let mut sums = Some(sums);
        for row in kept {
            match row {
                Some(row) => block.push_encoded(row),
                None => block.push_gap(sums.take()),
            }
        }
        Arc::new(block)
    }
}

impl Runnable for GcBatch {
    type Output = GcResult;

    fn run<D: RowDevice>(&self, device: &mut D) -> Result<GcResult, D::Error> {
        let mut result = GcResult::default();
        let chunks: Vec<_> =
            self.chunks().iter().enumerate().map(|(at, chunk)| self.collect_chunk(at, chunk, &mut result)).collect();
        result.batch = match &self.batch {
            _ if !is_worth_rewriting(result.removed, result.rows) => None,
            Batch::Memory(_) => Some(Batch::Memory(chunks)),
            Batch::Files(rows, _) if rows.has_holes() => None,
            Batch::Files(_, attributes) => {
                let is_kept = |chunk: usize, row| chunks[chunk].has_row(row);
                let attributes = Arc::new(attributes.rewrite(is_kept, PageWriter::new(device, true)?)?);
                Some(Batch::Files(write_rows(self.first, &chunks, PageWriter::new(device, true)?)?, attributes))
            }
        };
        Ok(result)
    }
}

#[derive(Clone)]
enum RunningJob {
    Batch(Arc<Job<GcBatch>>),
    Purge {
        job: Arc<Job<Compaction>>,
        /// The number of the run's old file.
        number: u64,
        /// The size of that file.
        bytes: u64,
    },
}

/// A garbage collection pass in progress.
#[derive(Clone)]
pub(super) struct GcPass {
    /// The next batch, and the position at which the pass ends.
    batch: usize,
    end: u64,
    stale: Arc<PositionSet>,
    /// The file numbers of the runs that have been purged, or have resulted from that.
    purged: BTreeSet<u64>,
    running: Option<RunningJob>,
}

impl<T: Encode + Decode + Indexed + 'static> RowLog<T> {
    /// Begins a garbage collection pass over the full chunks before position `end`.
    pub(crate) fn begin_gc(&mut self, end: u64) {
        assert!(self.gc.is_none(), "a log has one garbage collection at a time");
        let end = end.min(self.len()) / self.stored.rows_per_chunk as u64 * self.stored.rows_per_chunk as u64;
        self.gc = Some(GcPass { batch: 0, end, stale: Arc::default(), purged: BTreeSet::new(), running: None });
    }

    /// Whether a pass has begun, and not ended.
    pub(crate) fn is_gc_running(&self) -> bool {
        self.gc.is_some()
    }

    /// Continues the pass; returns `None` if there is none, or it has ended. Once `filter` has given up a row, it must
    /// never need it again. Runs of more than `space` bytes stay as they are.
    pub(crate) fn gc_step(
        &mut self,
        space: u64,
        filter: impl Fn(u64, &T) -> GcDecision + Send + Sync + 'static,
    ) -> Option<GcStep> {
        let mut pass = self.gc.take()?;
        let step = match pass.running.clone() {
            Some(running) => self.end_step(&mut pass, &running).map_or(GcStep::Wait, GcStep::Ended),
            None if ((pass.batch * CHUNKS_PER_BATCH * self.stored.rows_per_chunk) as u64) < pass.end => {
                let filter = move |position, row: &[u8]| match RowOrGap::<T>::from_bytes(row) {
                    RowOrGap::Row(row) => RowOrGap::Row((filter(position, &row), row.id().is_some())),
                    RowOrGap::Gap(sums) => RowOrGap::Gap(sums),
                };
                self.collect_batch(&mut pass, Box::new(filter))
            }
            None => self.purge_run(&mut pass, space)?,
        };
        self.gc = Some(pass);
        Some(step)
    }

    /// Where the chunks of a batch begin among those in memory; `None` if it is flushed, or being flushed.
    fn first_chunk(&self, batch: usize) -> Option<usize> {
        let after = batch.checked_sub(self.stored.flushed.len())?;
        (after > 0 || self.flush.is_none()).then_some(after * CHUNKS_PER_BATCH)
    }

    fn collect_batch(&self, pass: &mut GcPass, filter: RowFilter) -> GcStep {
        let chunk = self.stored.rows_per_chunk;
        let number = pass.batch;
        let first = (number * CHUNKS_PER_BATCH * chunk) as u64;
        let batch = match (self.stored.flushed.get(number), self.first_chunk(number)) {
            (Some(rows), _) if rows.has_lost_pages() => {
                pass.batch += 1;
                return GcStep::Ended(GcCost::default());
            }
            (Some(rows), _) if rows.is_damaged() || self.index.flushed()[number].pages().is_damaged() => {
                return GcStep::Wait;
            }
            (Some(rows), _) => Batch::Files(rows.clone(), self.index.flushed()[number].clone()),
            (None, Some(at)) => {
                let chunks = ((pass.end - first) as usize / chunk).min(CHUNKS_PER_BATCH);
                Batch::Memory(self.stored.full.range(at..at + chunks).cloned().collect())
            }
            (None, None) => return GcStep::Wait,
        };
        let end = pass.end;
        let filter = Box::new(move |position, row: &[u8]| match filter(position, row) {
            RowOrGap::Row((_, has_id)) if position >= end => RowOrGap::Row((GcDecision::Keep, has_id)),
            decision => decision,
        });
        let job = Job::new(GcBatch { first, chunk, batch, filter });
        pass.running = Some(RunningJob::Batch(job.clone()));
        GcStep::Run(StorageTask(TaskKind::Gc(job)))
    }

    /// Purges the next run; returns `None` after the last.
    fn purge_run(&mut self, pass: &mut GcPass, space: u64) -> Option<GcStep> {
        if pass.stale.0.is_empty() {
            return None;
        }
        if self.ids.is_merging() {
            return Some(GcStep::Wait);
        }
        let is_next = |pages: &PagedFile| {
            pages.bytes() <= space && !pages.is_damaged() && !pass.purged.contains(&pages.file().number())
        };
        let run = self.ids.runs().iter().find(|run| is_next(run.pages()))?.clone();
        let number = run.pages().file().number();
        let bytes = run.pages().bytes();
        let job = self.ids.purge(run, pass.stale.clone());
        pass.running = Some(RunningJob::Purge { job: job.clone(), number, bytes });
        Some(GcStep::Run(StorageTask(TaskKind::Compaction(job))))
    }

    /// Uses the result of a task, if it is done.
    fn end_step(&mut self, pass: &mut GcPass, running: &RunningJob) -> Option<GcCost> {
        let (old, new) = match running {
            RunningJob::Batch(job) if job.result()?.is_err() => (0, None),
            RunningJob::Purge { job, .. } if job.result()?.is_err() => (0, None),
            RunningJob::Batch(job) => {
                let result = job.result()?.ok()?;
                if self.replace_batch(pass.batch, result.batch.as_ref()) {
                    if !result.stale.0.is_empty() {
                        let PositionSet(stale) = Arc::make_mut(&mut pass.stale);
                        stale.resize((job.work.first / 64) as usize, 0);
                        stale.extend(&result.stale.0);
                    }
                    pass.batch += 1;
                }
                (job.work.batch.bytes(), result.batch.as_ref().map(Batch::bytes))
            }
            RunningJob::Purge { job, number, bytes } => {
                let new = job.result()?.ok()?.as_ref().map(|run| (run.pages().file().number(), run.pages().bytes()));
                pass.purged.extend(new.map(|(number, _)| number));
                let is_same = new.is_some_and(|(new, _)| new == *number);
                (*bytes, (!is_same).then(|| new.map_or(0, |(_, bytes)| bytes)))
            }
        };
        pass.running = None;
        Some(GcCost { io_bytes: old + new.unwrap_or(0), replaced: new.map_or(0, |_| old) })
    }

    /// Returns false if a flush of the batch has begun meanwhile, so that it must be collected again.
    fn replace_batch(&mut self, number: usize, batch: Option<&Batch>) -> bool {
        match batch {
            None => {}
            Some(Batch::Files(rows, attributes)) => {
                self.stored.flushed.replace(number, rows.clone());
                self.index.replace_flushed(number, attributes.clone());
            }
            Some(Batch::Memory(chunks)) => {
                let Some(first) = self.first_chunk(number) else { return false };
                for (old, new) in self.stored.full.range_mut(first..).zip(chunks) {
                    *old = new.clone();
                }
                self.compressed_until =
                    self.compressed_until.max((number * CHUNKS_PER_BATCH * self.stored.rows_per_chunk) as u64 + 1);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, TransferId, TxnId};
    use drachma_protocol::rng::Rng;
    use drachma_protocol::time::{Date, DateBasis};
    use drachma_protocol::wire::codec::{Reader, wire_struct};

    use super::super::attribute_index::RowQuery;
    use super::super::file::{MemoryDevice, MemoryFile};
    use super::super::repair::CopyOutcome;
    use super::*;

    #[derive(Clone, Copy, Debug, Eq, PartialEq)]
    struct Row {
        position: u64,
    }
    wire_struct!(Row { position });

    impl Indexed for Row {
        type Attribute = u64;

        const IS_COMPRESSED: bool = false;

        fn attributes(&self) -> impl Iterator<Item = u64> {
            [self.position % 5].into_iter()
        }

        fn date(&self) -> Date {
            Date(self.position)
        }

        fn id(&self) -> Option<TxnId> {
            Some(txn(self.position))
        }
    }

    fn txn(position: u64) -> TxnId {
        TxnId { id: TransferId(u128::from(position * 7_919 % 100_003) << 104), first: AccountId(u128::MAX) }
    }

    fn digest(position: u64) -> u128 {
        u128::from(position + 1).wrapping_mul(u128::MAX / 7)
    }

    fn push(log: &mut RowLog<Row>) {
        log.push(&Row { position: log.len() }, digest(log.len()));
    }

    /// Collects the rows that `is_removed` selects, while rows are added, flushed and merged in any order.
    fn collect_garbage(log: &mut RowLog<Row>, is_removed: fn(u64) -> bool, rng: &mut Rng, device: &mut MemoryDevice) {
        let filter = move |at, _: &Row| if is_removed(at) { GcDecision::Remove(digest(at)) } else { GcDecision::Keep };
        let mut tasks = Vec::new();
        log.begin_gc(u64::MAX);
        while log.is_gc_running() || !tasks.is_empty() {
            if let Some(GcStep::Run(task)) = log.gc_step(u64::MAX, filter) {
                tasks.push(task);
            }
            for _ in 0..rng.below(3) {
                push(log);
            }
            tasks.extend(log.next_task());
            if !tasks.is_empty() && rng.chance(70) {
                tasks.swap_remove(rng.below(tasks.len() as u64) as usize).execute(device).unwrap();
                log.collect_finished();
            }
        }
    }

    /// Loads a snapshot of `log` into a log that has its first rows.
    fn fetched(log: &RowLog<Row>, known: u64) -> RowLog<Row> {
        let mut other = RowLog::new(2, log.stored.rows_per_chunk / super::super::ROWS_PER_PART);
        let snapshot = log.snapshot();
        for _ in 0..known {
            push(&mut other);
        }
        other.keep_full_chunks();
        let mut open = |number| snapshot.files.iter().find(|file| file.number() == number).cloned();
        while other.len() < log.len() {
            let mut bytes = Vec::new();
            match other.len().checked_sub(snapshot.links.rows()) {
                None => _ = snapshot.links.read(other.len(), 1, &mut open, &mut bytes),
                Some(row) => snapshot.encode(row as usize, &mut bytes),
            }
            match RowOrGap::<Row>::decode(&mut Reader::new(&bytes)).unwrap() {
                RowOrGap::Row(row) => other.push(&row, digest(row.position)),
                RowOrGap::Gap(sums) => other.push_gap(sums),
            }
        }
        other
    }

    #[test]
    fn garbage_collection_removes_what_it_may_and_keeps_positions_indexes_and_sums() {
        let rules: [fn(u64) -> bool; 2] = [|at| at % 3 == 1, |at| at % 3 != 0];
        for seed in 0..6 {
            let mut log = RowLog::new(1, 1);
            let mut rng = Rng::new(seed);
            let mut device = MemoryDevice::default();
            for _ in 0..300 + 150 * seed {
                push(&mut log);
            }
            for is_removed in rules {
                // A pass covers only full chunks. Here a chunk has 4 rows, and a batch 64.
                let end = log.len() / 4 * 4;
                collect_garbage(&mut log, is_removed, &mut rng, &mut device);
                for position in 0..log.len() {
                    let row = log.at(position);
                    assert_eq!(log.find(txn(position), |_, _| true), row, "seed {seed}, at {position}");
                    assert!(row == Some(Row { position }) || row.is_none() && is_removed(position));
                }
                // The last batch may have too few rows to be worth it.
                assert!(log.rows(0..end / 64 * 64).all(|(position, _)| !is_removed(position)), "seed {seed}");
                let positions = 0..log.len();
                let dates = Date(0)..=Date(u64::MAX);
                let query = RowQuery {
                    attribute: 2,
                    ledgers: None,
                    dated: DateBasis::Posted,
                    positions,
                    dates,
                    newest_first: false,
                    limit: usize::MAX,
                };
                let found = log.index().find(query, &mut usize::MAX.clone(), |at| log.at(at));
                assert!(log.rows(0..u64::MAX).map(|(_, row)| row).filter(|row| row.position % 5 == 2).eq(found.rows));
                for known in [0, 1, 66, 131, end - 1] {
                    assert_eq!(fetched(&log, known).sums(), log.sums(), "seed {seed}, {known} rows known");
                }
            }
        }
    }

    #[test]
    fn a_chunk_with_gaps_comes_whole_from_one_replica_and_any_other_page_by_page() {
        // A chunk has two pages. Each log lacks one of the first chunk's, or none.
        let log = |is_removed: fn(u64) -> bool, hole: Option<usize>| {
            let mut log = RowLog::new(1, 32);
            let mut rng = Rng::new(1);
            let mut device = MemoryDevice::default();
            for _ in 0..2_049 {
                push(&mut log);
            }
            log.next_task().unwrap().execute(&mut device).unwrap();
            log.collect_finished();
            collect_garbage(&mut log, is_removed, &mut rng, &mut device);
            let pages = &log.stored.flushed[0];
            let mut file = MemoryFile { number: pages.file().number(), bytes: vec![0; pages.bytes() as usize] };
            pages.file().read(0, &mut file.bytes);
            if let Some(page) = hole {
                file.bytes[pages.ends()[page] as usize - 1] ^= 1;
            }
            log.stored.flushed.replace(0, Arc::new(PagedFile::open::<u64>(Arc::new(file)).unwrap().0));
            log
        };
        let [kept, collected, other]: [fn(u64) -> bool; 3] = [|_| false, |at| at % 3 == 0, |at| at % 4 == 1];
        for (case, (own, peer, expected)) in [
            (log(kept, Some(1)), log(kept, Some(0)), CopyOutcome::Filled),
            (log(collected, Some(1)), log(kept, None), CopyOutcome::Filled),
            (log(kept, Some(1)), log(collected, None), CopyOutcome::Filled),
            (log(collected, Some(0)), log(other, None), CopyOutcome::Filled),
            (log(collected, Some(1)), log(kept, Some(0)), CopyOutcome::Damaged),
            (log(kept, Some(0)), log(collected, Some(1)), CopyOutcome::Damaged),
        ]
        .into_iter()
        .enumerate()
        {
            let mut own = own;
            let mut device = MemoryDevice::after(100);
            let (read, repair) = own.begin_repair(0);
            let (read_for_peer, copy) = peer.stored().read_for_peer(0);
            for task in &[read, read_for_peer] {
                task.execute(&mut device).unwrap();
            }
            let mut repair = repair.get().unwrap().clone().unwrap();
            let copy = copy.get().unwrap().clone().unwrap();
            let swapped = [copy[1].clone(), copy[0].clone()];
            assert!(
                case != 2 || repair.offer(0, &swapped, true) == Some(CopyOutcome::Invalid),
                "other rows are refused"
            );
            assert_eq!(repair.offer(0, &copy, true), Some(expected), "case {case}");
            let Some((task, pending)) = repair.finish(&BTreeSet::new()) else {
                assert_eq!(expected, CopyOutcome::Damaged, "case {case}");
                continue;
            };
            task.execute(&mut device).unwrap();
            own.end_repair(pending);
            assert_eq!(fetched(&own, 0).sums(), own.sums(), "case {case}");
        }
    }

    #[test]
    fn a_rebuild_discards_the_runs_of_an_earlier_one_that_a_merge_made_obsolete() {
        let mut device = MemoryDevice::default();
        let [mut log, merged] = [(); 2].map(|()| {
            let mut log: RowLog<Row> = RowLog::new(1, 1);
            for _ in 0..200 {
                push(&mut log);
            }
            while let Some(task) = log.next_task() {
                task.execute(&mut device).unwrap();
                log.collect_finished();
            }
            log
        });
        log.ids.runs()[0].pages().record_hole(0);
        log.next_rebuild().unwrap().execute(&mut device).unwrap();
        log.collect_finished();
        // While the second table is rebuilt, a merge ends that has read the page in time. Then its run is damaged, too.
        let second = log.next_rebuild().unwrap();
        log.ids.replace_runs(merged.ids.runs().to_vec());
        assert!(log.next_rebuild().is_none());
        log.ids.runs()[0].pages().record_hole(0);
        second.execute(&mut device).unwrap();
        log.collect_finished();
        while let Some(task) = log.next_rebuild() {
            task.execute(&mut device).unwrap();
            log.collect_finished();
        }
        assert!(log.damaged().is_empty());
        assert!((0..200).all(|position| log.find(txn(position), |_, _| true) == Some(Row { position })));
    }

    #[test]
    fn files_shrink_with_their_indexes_unless_too_little_is_removed() {
        let mut log = RowLog::new(1, 8);
        let mut rng = Rng::new(1);
        let mut device = MemoryDevice::default();
        for _ in 0..8_200 {
            push(&mut log);
        }
        while let Some(task) = log.next_task() {
            task.execute(&mut device).unwrap();
            log.collect_finished();
        }
        let before = log.file_bytes();
        collect_garbage(&mut log, |at| at % 50 == 0, &mut rng, &mut device);
        assert_eq!(log.file_bytes(), before);
        collect_garbage(&mut log, |_| true, &mut rng, &mut device);
        assert!(log.file_bytes() < before / 10, "{} of {before} bytes", log.file_bytes());
    }
}

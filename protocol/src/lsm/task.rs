//! Background tasks for a row log: prefetching pages, flushing rows, merging runs, collecting garbage, scanning and
//! repairing. Decoding entries ahead uses the same mechanism.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

use super::file::{Absence, Page, Pages, RowDevice, Unreadable, readable};
use super::id_index::Compaction;
use super::job::{Job, Runnable};
use super::rebuild::{RebuildAttributes, RebuildRun};
use super::repair::Patch;
use super::row_log::FlushBatch;
use super::sweep::SweepBatch;

/// A page to read before it is needed.
#[derive(Clone)]
pub(crate) struct PageRef(pub(super) Arc<Pages>, pub(super) usize, pub(super) Absence);

impl PageRef {
    /// The number of its file, if the page is known to be a hole.
    pub(crate) fn hole(&self) -> Option<u64> {
        (self.2 == Absence::Hole).then(|| self.0.file().number())
    }
}

/// Pages that stay in memory, so that reading them again cannot fail.
#[derive(Clone, Default)]
pub(crate) struct Pins(Vec<Page>);

impl Pins {
    /// Adds a page, unless it must be waited for.
    pub(super) fn add(&mut self, pages: &Arc<Pages>, number: usize) -> Result<&Page, PageRef> {
        self.0.push(pages.pin(number).map_err(|why| PageRef(pages.clone(), number, why))?);
        Ok(&self.0[self.0.len() - 1])
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Releases all but the first pages.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.0.truncate(len);
    }
}

/// Pages to read together. They stay in memory as long as the result exists.
pub(crate) struct Reading(Vec<PageRef>);

impl Reading {
    pub(crate) fn new(pages: Vec<PageRef>) -> Reading {
        Reading(pages)
    }
}

impl Runnable for Reading {
    type Output = Pins;

    fn run<D: RowDevice>(&self, _device: &mut D) -> Result<Pins, D::Error> {
        Ok(Pins(self.0.iter().filter_map(|PageRef(pages, page, _)| pages.read_ahead(*page)).collect()))
    }
}

/// How urgent a task is, and how long it may take. No task should wait for one with a lower priority.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Priority {
    /// An entry waits for the result, here or on another replica.
    Urgent,
    /// Memory is freed afterwards, or a hole is filled.
    Normal,
    /// May involve all rows of the history.
    Background,
    /// Reads rows for a shard move or a new index of ids, which must neither delay flushing nor wait for a long merge.
    Scan,
    /// Decodes an entry before it is applied. Nothing waits for such a task, so it may be dropped, and its end need not
    /// be reported.
    Decode,
}

/// Where a task that only reads leaves its result.
pub(crate) type Scanned<T> = Arc<OnceLock<Result<T, Unreadable>>>;

/// Work on the history of a ledger, to be done on a thread that may wait for a disk. The ledger continues meanwhile.
#[derive(Clone)]
pub struct StorageTask(pub(super) Work);

#[derive(Clone)]
pub(super) enum Work {
    Read(Arc<Job<Reading>>),
    FlushBatch(Arc<Job<FlushBatch>>),
    Compaction(Arc<Job<Compaction>>),
    Sweep(Arc<Job<SweepBatch>>),
    Patch(Arc<Job<Patch>>),
    Attributes(Arc<Job<RebuildAttributes>>),
    Run(Arc<Job<RebuildRun>>),
    Scan(Priority, Arc<dyn Fn() + Send + Sync>),
    /// Dropping the last reference frees the value and its files.
    NoUse {
        _value: Arc<dyn Any + Send + Sync>,
    },
}

impl StorageTask {
    /// A task that frees a large unused value.
    pub fn free(value: impl Send + Sync + 'static) -> StorageTask {
        StorageTask(Work::NoUse { _value: Arc::new(value) })
    }

    /// A task that reads pages. They stay in memory as long as the job exists.
    pub(crate) fn read(pages: &Arc<Job<Reading>>) -> StorageTask {
        StorageTask(Work::Read(pages.clone()))
    }

    /// A task that only reads, and the cell in which it leaves its result.
    pub(crate) fn scan<T: Send + Sync + 'static>(
        priority: Priority,
        work: impl Fn() -> T + Send + Sync + 'static,
    ) -> (StorageTask, Scanned<T>) {
        let result = Arc::new(OnceLock::new());
        let cell = result.clone();
        let work = move || {
            cell.get_or_init(|| readable(&work));
        };
        (StorageTask(Work::Scan(priority, Arc::new(work))), result)
    }

    /// A task that needs no disk, and whose result is optional.
    pub fn decode(work: impl Fn() + Send + Sync + 'static) -> StorageTask {
        StorageTask(Work::Scan(Priority::Decode, Arc::new(work)))
    }

    /// Does the work. [`Ledger::collect_finished`](crate::ledger::Ledger::collect_finished) then uses the result.
    ///
    /// # Errors
    /// If the device fails; the rows then stay where they are.
    pub fn carry_out<D: RowDevice>(&self, device: &mut D) -> Result<(), D::Error> {
        match &self.0 {
            Work::Read(job) => job.carry_out(device),
            Work::FlushBatch(job) => job.carry_out(device),
            Work::Compaction(job) => job.carry_out(device),
            Work::Sweep(job) => job.carry_out(device),
            Work::Patch(job) => job.carry_out(device),
            Work::Attributes(job) => job.carry_out(device),
            Work::Run(job) => job.carry_out(device),
            Work::Scan(_, work) => {
                work();
                Ok(())
            }
            Work::NoUse { .. } => Ok(()),
        }
    }

    /// Whether the history can do without it.
    pub fn is_optional(&self) -> bool {
        matches!(&self.0, Work::Compaction(job) if job.what.is_optional())
    }

    /// Ends an optional task without doing it, and returns false for any other. A merge must not wait for disk space,
    /// because the garbage collection that frees some waits for the merge. It is requested again after the next run.
    pub fn skip(&self) -> bool {
        match &self.0 {
            Work::Compaction(job) if job.what.is_optional() => job.skip(),
            _ => return false,
        }
        true
    }

    /// How urgent it is.
    pub fn priority(&self) -> Priority {
        match &self.0 {
            Work::Read(_) => Priority::Urgent,
            Work::FlushBatch(_) | Work::Patch(_) | Work::Attributes(_) => Priority::Normal,
            Work::Compaction(job) if job.what.is_long() => Priority::Background,
            Work::Compaction(_) => Priority::Normal,
            Work::Sweep(_) | Work::NoUse { .. } => Priority::Background,
            Work::Run(_) => Priority::Scan,
            Work::Scan(priority, _) => *priority,
        }
    }
}

impl fmt::Debug for StorageTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.0 {
            Work::Read(_) => "StorageTask(pages)",
            Work::FlushBatch(_) => "StorageTask(rows)",
            Work::Compaction(_) => "StorageTask(ids)",
            Work::Sweep(_) => "StorageTask(sweep)",
            Work::Patch(_) | Work::Attributes(_) | Work::Run(_) => "StorageTask(repair)",
            Work::Scan(Priority::Decode, _) => "StorageTask(decode)",
            Work::Scan(..) => "StorageTask(scan)",
            Work::NoUse { .. } => "StorageTask(of no use)",
        })
    }
}

//! Background tasks for a row log: prefetching pages, flushing rows, merging runs, sweeping and scanning.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

use super::file::{Pages, RowDevice};
use super::id_index::Compaction;
use super::job::{Job, Runnable};
use super::row_log::FlushBatch;
use super::sweep::SweepBatch;

/// A page to read before it is needed.
#[derive(Clone)]
pub(crate) struct PageRef(pub(super) Arc<Pages>, pub(super) usize);

/// Pages to read together. They stay in memory as long as this value exists.
pub(crate) struct Reading(Vec<PageRef>);

impl Reading {
    pub(crate) fn new(pages: Vec<PageRef>) -> Reading {
        Reading(pages)
    }
}

impl Runnable for Reading {
    type Output = ();

    fn run<D: RowDevice>(&self, _device: &mut D) -> Result<(), D::Error> {
        self.0.iter().for_each(|PageRef(pages, page)| pages.read_ahead(*page));
        Ok(())
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.iter().for_each(|PageRef(pages, page)| pages.forget(*page));
    }
}

/// How urgent a task is, and how long it may take. No task should wait for one with a lower priority.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Priority {
    /// An entry waits for the result.
    Urgent,
    /// Memory is freed afterwards.
    Normal,
    /// May involve all rows of the history.
    Background,
    /// Reads rows for a shard move, which must neither delay flushing nor wait for a long merge.
    Scan,
}

/// Work on the history of a ledger, to be done on a thread that may wait for a disk. The ledger continues meanwhile.
#[derive(Clone)]
pub struct StorageTask(pub(super) Work);

#[derive(Clone)]
pub(super) enum Work {
    Read(Arc<Job<Reading>>),
    FlushBatch(Arc<Job<FlushBatch>>),
    Compaction(Arc<Job<Compaction>>),
    Sweep(Arc<Job<SweepBatch>>),
    Scan(Arc<dyn Fn() + Send + Sync>),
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

    /// A task that only reads, and the place in which it leaves its result.
    pub(crate) fn scan<T: Send + Sync + 'static>(
        work: impl Fn() -> T + Send + Sync + 'static,
    ) -> (StorageTask, Arc<OnceLock<T>>) {
        let result = Arc::new(OnceLock::new());
        let place = result.clone();
        let work = move || {
            place.get_or_init(&work);
        };
        (StorageTask(Work::Scan(Arc::new(work))), result)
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
            Work::Scan(work) => {
                work();
                Ok(())
            }
            Work::NoUse { .. } => Ok(()),
        }
    }

    /// How urgent it is.
    pub fn priority(&self) -> Priority {
        match &self.0 {
            Work::Read(_) => Priority::Urgent,
            Work::FlushBatch(_) => Priority::Normal,
            Work::Compaction(job) if job.what.is_long() => Priority::Background,
            Work::Compaction(_) => Priority::Normal,
            Work::Sweep(_) | Work::NoUse { .. } => Priority::Background,
            Work::Scan(_) => Priority::Scan,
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
            Work::Scan(_) => "StorageTask(scan)",
            Work::NoUse { .. } => "StorageTask(of no use)",
        })
    }
}

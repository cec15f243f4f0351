//! Background tasks for a row log: prefetching pages, flushing rows, merging runs.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use super::file::{Pages, RowDevice};
use super::id_index::Compaction;
use super::job::{Job, Runnable};
use super::row_log::FlushBatch;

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
}

/// Work on the history of a ledger, to be done on a thread that may wait for a disk. The ledger continues meanwhile.
#[derive(Clone)]
pub struct StorageTask(pub(super) Work);

#[derive(Clone)]
pub(super) enum Work {
    Read(Arc<Job<Reading>>),
    FlushBatch(Arc<Job<FlushBatch>>),
    Compaction(Arc<Job<Compaction>>),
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

    /// Does the work. [`Ledger::collect_finished`](crate::ledger::Ledger::collect_finished) then uses the result.
    ///
    /// # Errors
    /// If the device fails; the rows then stay where they are.
    pub fn carry_out<D: RowDevice>(&self, device: &mut D) -> Result<(), D::Error> {
        match &self.0 {
            Work::Read(job) => job.carry_out(device),
            Work::FlushBatch(job) => job.carry_out(device),
            Work::Compaction(job) => job.carry_out(device),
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
            Work::NoUse { .. } => Priority::Background,
        }
    }
}

impl fmt::Debug for StorageTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.0 {
            Work::Read(_) => "StorageTask(pages)",
            Work::FlushBatch(_) => "StorageTask(rows)",
            Work::Compaction(_) => "StorageTask(ids)",
            Work::NoUse { .. } => "StorageTask(of no use)",
        })
    }
}

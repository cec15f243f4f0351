//! Background tasks for a row log: prefetching pages, flushing rows, merging runs, collecting garbage, scanning and
//! repairing. Decoding entries ahead uses the same mechanism.

use std::any::Any;
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use super::copy::CopyStore;
use super::file::{Page, PageMiss, PagedFile, RowDevice, Unreadable, catch_holes};
use super::gc::GcBatch;
use super::id_index::Compaction;
use super::job::{Job, Runnable};
use super::rebuild::{RebuildAttributes, RebuildRun};
use super::repair::FileRepair;
use super::row_log::FlushBatch;

/// A page to read before it is needed.
#[derive(Clone)]
pub struct PageRef {
    pub(super) pages: Arc<PagedFile>,
    pub(super) number: usize,
    pub(super) miss: PageMiss,
}

impl PageRef {
    /// The number of its file, if the page is known to be a hole.
    pub(crate) fn hole(&self) -> Option<u64> {
        (self.miss == PageMiss::Hole).then(|| self.pages.file().number())
    }
}

/// Pages that stay in memory, so that reading them again cannot fail.
#[derive(Clone, Default)]
pub struct PinnedPages(Vec<Page>);

impl PinnedPages {
    /// Adds a page, unless it must be waited for.
    pub(super) fn add(&mut self, pages: &Arc<PagedFile>, number: usize) -> Result<&Page, PageRef> {
        self.0.push(pages.pin(number).map_err(|miss| PageRef { pages: pages.clone(), number, miss })?);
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
pub struct PageReads(Vec<PageRef>);

impl PageReads {
    pub(crate) fn new(pages: Vec<PageRef>) -> PageReads {
        PageReads(pages)
    }
}

impl Runnable for PageReads {
    type Output = PinnedPages;

    fn run<D: RowDevice>(&self, _device: &mut D) -> Result<PinnedPages, D::Error> {
        Ok(PinnedPages(self.0.iter().filter_map(|page| page.pages.read_ahead(page.number)).collect()))
    }
}

/// How urgent a task is, and how long it may take. No task should wait for one with a lower priority.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TaskPriority {
    /// An entry waits for the result, here or on another replica.
    Urgent,
    /// Memory is freed afterwards, or a hole is filled.
    Normal,
    /// May involve all rows of the history.
    Background,
    /// Reads rows for a shard move or a new index of ids, or copies files. That must neither delay flushing nor wait
    /// for a long merge.
    Scan,
    /// Decodes an entry before it is applied. Nothing waits for such a task, so it may be dropped, and its end need not
    /// be reported.
    Decode,
}

/// Where a task that only reads leaves its result.
pub type ScanResult<T> = Arc<OnceLock<Result<T, Unreadable>>>;

/// Where a task on copied files leaves its result.
pub type CopyResult<T> = Arc<OnceLock<io::Result<T>>>;

type CopyWork = dyn Fn(Option<&mut dyn CopyStore>) + Send + Sync;

/// Work on the history of a ledger, to be done on a thread that may wait for a disk. The ledger continues meanwhile.
#[derive(Clone)]
pub struct StorageTask(pub(super) TaskKind);

#[derive(Clone)]
pub(super) enum TaskKind {
    Read(Arc<Job<PageReads>>),
    FlushBatch(Arc<Job<FlushBatch>>),
    Compaction(Arc<Job<Compaction>>),
    Gc(Arc<Job<GcBatch>>),
    Repair(Arc<Job<FileRepair>>),
    Attributes(Arc<Job<RebuildAttributes>>),
    Run(Arc<Job<RebuildRun>>),
    Scan(TaskPriority, Arc<dyn Fn() + Send + Sync>),
    Decode(Arc<dyn Fn(usize) + Send + Sync>),
    Copy(Arc<CopyWork>),
    /// Dropping the last reference frees the value and its files.
    Free {
        _value: Arc<dyn Any + Send + Sync>,
    },
}

impl StorageTask {
    /// A task that frees a large unused value.
    pub fn free(value: impl Send + Sync + 'static) -> StorageTask {
        StorageTask(TaskKind::Free { _value: Arc::new(value) })
    }

    /// A task that reads pages. They stay in memory as long as the job exists.
    pub(crate) fn read(pages: &Arc<Job<PageReads>>) -> StorageTask {
        StorageTask(TaskKind::Read(pages.clone()))
    }

    /// A task that only reads, and the cell in which it leaves its result.
    pub fn scan<T: Send + Sync + 'static>(
        priority: TaskPriority,
        work: impl Fn() -> T + Send + Sync + 'static,
    ) -> (StorageTask, ScanResult<T>) {
        let result = Arc::new(OnceLock::new());
        let cell = result.clone();
        let work = move || {
            cell.get_or_init(|| catch_holes(&work));
        };
        (StorageTask(TaskKind::Scan(priority, Arc::new(work))), result)
    }

    /// A task on the files that a replica copies from a peer, and the cell in which it leaves its result.
    pub fn copy<T: Send + Sync + 'static>(
        work: impl Fn(&mut dyn CopyStore) -> io::Result<T> + Send + Sync + 'static,
    ) -> (StorageTask, CopyResult<T>) {
        let result = Arc::new(OnceLock::new());
        let cell = result.clone();
        let work = move |store: Option<&mut dyn CopyStore>| {
            cell.get_or_init(|| work(store.ok_or(io::ErrorKind::Unsupported)?));
        };
        (StorageTask(TaskKind::Copy(Arc::new(work))), result)
    }

    /// A task that deletes the files that a replica has copied from a peer.
    pub fn clear_copies() -> StorageTask {
        StorageTask::copy(|store| store.clear()).0
    }

    /// A task that needs no disk, and whose result is optional. `work` gets the most transactions that it may decode.
    pub fn decode(work: impl Fn(usize) + Send + Sync + 'static) -> StorageTask {
        StorageTask(TaskKind::Decode(Arc::new(work)))
    }

    /// Runs a decoding task for at most this many transactions, to simulate a thread that is late. Ignores other tasks.
    pub fn decode_at_most(&self, transactions: usize) {
        if let TaskKind::Decode(work) = &self.0 {
            work(transactions);
        }
    }

    /// Does the work. [`Ledger::collect_finished`](crate::Ledger::collect_finished) then uses the result.
    ///
    /// # Errors
    /// If the device fails; the rows then stay where they are.
    pub fn execute<D: RowDevice>(&self, device: &mut D) -> Result<(), D::Error> {
        match &self.0 {
            TaskKind::Read(job) => job.execute(device),
            TaskKind::FlushBatch(job) => job.execute(device),
            TaskKind::Compaction(job) => job.execute(device),
            TaskKind::Gc(job) => job.execute(device),
            TaskKind::Repair(job) => job.execute(device),
            TaskKind::Attributes(job) => job.execute(device),
            TaskKind::Run(job) => job.execute(device),
            TaskKind::Scan(_, work) => {
                work();
                Ok(())
            }
            TaskKind::Decode(work) => {
                work(usize::MAX);
                Ok(())
            }
            TaskKind::Copy(work) => {
                work(device.copies());
                Ok(())
            }
            TaskKind::Free { .. } => Ok(()),
        }
    }

    /// Whether the history can do without it.
    pub fn is_optional(&self) -> bool {
        matches!(&self.0, TaskKind::Compaction(job) if job.work.is_optional())
    }

    /// Ends an optional task without doing it, and returns false for any other. A merge must not wait for disk space,
    /// because the garbage collection that frees some waits for the merge. It is requested again after the next run.
    pub fn skip(&self) -> bool {
        match &self.0 {
            TaskKind::Compaction(job) if job.work.is_optional() => job.skip(),
            _ => return false,
        }
        true
    }

    pub fn priority(&self) -> TaskPriority {
        match &self.0 {
            TaskKind::Read(_) => TaskPriority::Urgent,
            TaskKind::FlushBatch(_) | TaskKind::Repair(_) | TaskKind::Attributes(_) => TaskPriority::Normal,
            TaskKind::Compaction(job) if job.work.rewrites_runs() => TaskPriority::Background,
            TaskKind::Compaction(_) => TaskPriority::Normal,
            TaskKind::Gc(_) | TaskKind::Free { .. } => TaskPriority::Background,
            TaskKind::Run(_) | TaskKind::Copy(_) => TaskPriority::Scan,
            TaskKind::Scan(priority, _) => *priority,
            TaskKind::Decode(_) => TaskPriority::Decode,
        }
    }
}

impl fmt::Debug for StorageTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.0 {
            TaskKind::Read(_) => "StorageTask(pages)",
            TaskKind::FlushBatch(_) => "StorageTask(rows)",
            TaskKind::Compaction(_) => "StorageTask(ids)",
            TaskKind::Gc(_) => "StorageTask(sweep)",
            TaskKind::Repair(_) | TaskKind::Attributes(_) | TaskKind::Run(_) => "StorageTask(repair)",
            TaskKind::Decode(_) => "StorageTask(decode)",
            TaskKind::Scan(..) => "StorageTask(scan)",
            TaskKind::Copy(_) => "StorageTask(copy)",
            TaskKind::Free { .. } => "StorageTask(of no use)",
        })
    }
}

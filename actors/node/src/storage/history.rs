//! History files, and the threads that write them.
//!
//! History files are an extension of memory: they are durable only once a snapshot links them, and after a restart only
//! those remain. A file is opened for each page that is read, because there may be more files than a process can have
//! open. A read that fails because of damage returns no bytes, and is then treated like a checksum mismatch.

use std::fs::{self, File};
use std::io::{Error, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, unbounded};
use drachma_actors::role::FreeSpace;
use drachma_config::NodeLimits;
use drachma_ledger::lsm::{RowDevice, StorageTask, TaskPriority, copy};
use drachma_protocol::ids::GroupId;
use rustix::process::{Resource, getrlimit};

use super::fatal::{AbortOnPanic, fail};
use super::files::{self, DataLayout};
use super::history_file::{HistoryFile, OpenCount};
use super::volume::{PostponedWrite, SpaceBudget, Volume};
use super::{LogEvent, StorageError, private};
use crate::process::{locked, memory, panics};

/// There is one count for the process, because the limit of open files applies to the process.
static OPEN_FILES: LazyLock<OpenCount> = LazyLock::new(Arc::default);

/// The history files of a data directory.
#[derive(Clone)]
pub(super) struct HistoryFiles {
    pub(super) layout: DataLayout,
    /// Set when the history is no longer needed.
    closed: Arc<AtomicBool>,
    open: &'static OpenCount,
    /// Maximum finished files that stay open. Further ones are synced at once, so that they can be closed.
    max_open: usize,
    /// The group whose files it creates.
    pub(super) group: GroupId,
    /// Whether loading a snapshot has failed for lack of space.
    pub(super) is_full: bool,
    /// Whether files are synced while they grow, for the sake of a log on the same disk.
    pub(super) syncs_in_steps: bool,
    /// The disk space that the current task may use.
    budget: Option<SpaceBudget>,
}

impl HistoryFiles {
    pub(super) fn new(layout: DataLayout) -> HistoryFiles {
        let limit = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize);
        let open = LazyLock::force(&OPEN_FILES);
        let max_open = NodeLimits::unsynced_files(limit);
        HistoryFiles {
            layout,
            closed: Arc::default(),
            open,
            max_open,
            group: GroupId::NONE,
            is_full: false,
            syncs_in_steps: true,
            budget: None,
        }
    }

    /// Creates the directory, and removes files left by an earlier process.
    pub(super) fn clear(&self) -> Result<(), StorageError> {
        let directory = self.layout.history();
        private::make_directory(&directory).map_err(StorageError::io(&directory))?;
        for entry in fs::read_dir(&directory).map_err(StorageError::io(&directory))? {
            let path = entry.map_err(StorageError::io(&directory))?.path();
            if path.extension().is_some_and(|extension| extension == "rows") {
                files::remove_file(&path)?;
            }
        }
        Ok(())
    }
}

impl RowDevice for HistoryFiles {
    type Error = StorageError;
    type File = HistoryFile;

    fn create(&mut self) -> Result<HistoryFile, StorageError> {
        HistoryFile::create(&self.layout, self.group, Arc::clone(self.open))
    }

    fn append(&mut self, file: &mut HistoryFile, bytes: &[u8]) -> Result<(), StorageError> {
        if self.closed.load(Ordering::Relaxed) {
            return Err(StorageError::io(&self.layout.history())(ErrorKind::Interrupted.into()));
        }
        if let Some(budget) = &mut self.budget {
            budget.take(bytes.len() as u64)?;
        }
        file.append(bytes, self.syncs_in_steps)
    }

    fn copies(&mut self) -> Option<&mut dyn copy::CopyStore> {
        Some(self)
    }

    fn has_space(&self) -> bool {
        !self.is_full
    }

    fn finish(&mut self, file: &mut HistoryFile) -> Result<(), StorageError> {
        // Subtract the reference of the static itself, which stands for no file.
        file.finish(Arc::strong_count(self.open) - 1 <= self.max_open)
    }
}

/// Does a task. Returns when to repeat it, if it has to wait for disk space.
fn try_task(
    task: &StorageTask,
    mut files: HistoryFiles,
    volume: &Arc<Volume>,
) -> Result<Option<PostponedWrite>, StorageError> {
    let kept_free: fn(FreeSpace) -> u64 = match task.priority() {
        _ if task.is_optional() => |space| space.reserve,
        TaskPriority::Background => FreeSpace::kept_for_log,
        // Applying waits for flushes and repairs, and reads wait for applying.
        _ => |_| 0,
    };
    files.budget = Some(SpaceBudget::new(volume, kept_free));
    let Err(error) = task.execute(&mut files) else { return Ok(None) };
    let postponed = files.budget.expect("it was just set").postpone(error)?;
    Ok((!task.skip()).then_some(postponed))
}

/// How long the files of merged runs may remain when no other task arrives.
const IDLE: Duration = Duration::from_secs(1);
/// An idle flush or decode thread releases its free memory after every this many periods of [`IDLE`]. A busy one reuses
/// it instead.
const RELEASE_MEMORY_EVERY: u64 = 5;

enum HistoryRequest {
    Task(GroupId, StorageTask),
    ReleaseMemory,
    Stop,
}

/// Passes tasks to the threads. Never blocks.
#[derive(Clone)]
pub(super) struct HistoryHandle {
    /// One for each [`TaskPriority`], except that the last one, decoding, may have several.
    queues: Vec<Sender<HistoryRequest>>,
    closed: Arc<AtomicBool>,
    threads: Arc<Mutex<Vec<JoinHandle<()>>>>,
}

impl HistoryHandle {
    /// Begins a task on a group's history; completed by `LogEvent::TaskDone`.
    pub(super) fn run_task(&self, group: GroupId, task: StorageTask) {
        let mut index = task.priority() as usize;
        if task.priority() == TaskPriority::Decode {
            // A group keeps its thread, which then decodes its entries in order and frees what it has allocated.
            index += group.0 as usize % (self.queues.len() - index);
        }
        // Once the threads have ended, no caller waits for the result.
        let _ = self.queues[index].send(HistoryRequest::Task(group, task));
    }

    /// Asks each thread to [release](memory::release_free) its free memory once its queued tasks are done.
    pub(super) fn release_memory(&self) {
        for queue in &self.queues {
            let _ = queue.send(HistoryRequest::ReleaseMemory);
        }
    }

    /// Ends the threads, and abandons unfinished tasks.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        for queue in &self.queues {
            let _ = queue.send(HistoryRequest::Stop);
        }
        let threads = std::mem::take(&mut *locked(&self.threads));
        for thread in threads {
            // A panic on that thread would have ended the process.
            let _ = thread.join();
        }
    }
}

/// The maximum number of threads that decode entries ahead.
const MAX_DECODE_THREADS: usize = 8;

/// Starts the threads. `lock` protects the directory until they have ended. A disk error ends the process.
pub(super) fn start(
    files: &HistoryFiles,
    volume: &Arc<Volume>,
    lock: &Arc<File>,
    sink: &Arc<dyn Fn(LogEvent) + Send + Sync>,
) -> std::io::Result<HistoryHandle> {
    let mut threads = Vec::new();
    let mut start = |name: &str| {
        let (queue, work) = unbounded::<HistoryRequest>();
        let files = files.clone();
        let lock = lock.clone();
        let sink = sink.clone();
        let volume = volume.clone();
        let releases_memory = matches!(name, "history" | "decode");
        threads.push(std::thread::Builder::new().name(name.into()).spawn(move || {
            let _guard = AbortOnPanic;
            let _lock = lock;
            // Keep the last task until the next one, because dropping it frees memory, which takes a while and must not
            // happen on the replica's thread.
            let mut _last = None;
            let mut idle = 0u64;
            // Tasks that wait for disk space. They do not hold up later tasks, which may free that space.
            let mut waiting: Vec<(PostponedWrite, HistoryRequest)> = Vec::new();
            loop {
                let due = waiting.iter().position(|(postponed, _)| postponed.is_due());
                let next = match due.map(|index| waiting.remove(index)) {
                    Some((_, request)) => Ok(request),
                    None => work.recv_timeout(IDLE),
                };
                let (group, task) = match next {
                    Ok(HistoryRequest::Task(group, task)) => (group, task),
                    Ok(HistoryRequest::ReleaseMemory) => {
                        _last = None;
                        memory::release_free();
                        continue;
                    }
                    Err(RecvTimeoutError::Timeout) => {
                        _last = None;
                        idle += 1;
                        if releases_memory && idle.is_multiple_of(RELEASE_MEMORY_EVERY) {
                            memory::release_free();
                        }
                        continue;
                    }
                    Ok(HistoryRequest::Stop) | Err(RecvTimeoutError::Disconnected) => return,
                };

                let mut device = HistoryFiles { group, ..files.clone() };
                idle = 0;
                if task.priority() == TaskPriority::Decode {
                    // Ending the process here would bypass the quarantine. The replica decodes the entry again, and
                    // meets the same panic if it is real.
                    if panics::run_catching(|| drop(task.execute(&mut device))) {
                        continue;
                    }
                    return tracing::error!(
                        "decoding ahead has failed, so large batches are slower until the node restarts"
                    );
                }
                match try_task(&task, device, &volume) {
                    Ok(None) => sink(LogEvent::TaskDone(group)),
                    Ok(Some(postponed)) => waiting.push((postponed, HistoryRequest::Task(group, task.clone()))),
                    Err(_) if files.closed.load(Ordering::Relaxed) => return,
                    Err(error) => fail(&error),
                }
                _last = Some(task);
            }
        })?);
        Ok::<_, Error>(queue)
    };
    // In the order of `TaskPriority`, which indexes them.
    let mut queues = vec![start("history-read")?, start("history")?, start("history-merge")?, start("history-scan")?];
    // Decoding a transaction takes about half as long as applying it, so one thread cannot keep up with many groups.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    for _ in 0..(cores / 2).clamp(1, MAX_DECODE_THREADS) {
        queues.push(start("decode")?);
    }
    Ok(HistoryHandle { queues, closed: files.closed.clone(), threads: Arc::new(Mutex::new(threads)) })
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, LazyLock};

    use drachma_ledger::lsm::{RowDevice, RowFile};

    use super::{DataLayout, HistoryFile, HistoryFiles, OpenCount};

    #[test]
    fn finished_files_beyond_the_limit_are_synced_and_closed() {
        // A separate count, because other tests have open files too.
        static OWN: LazyLock<OpenCount> = LazyLock::new(Arc::default);
        let directory = tempfile::tempdir().unwrap();
        let layout = DataLayout::new(directory.path());
        let mut history = HistoryFiles { open: LazyLock::force(&OWN), max_open: 2, ..HistoryFiles::new(layout) };
        history.clear().unwrap();
        let mut write = || {
            let mut file = history.create().unwrap();
            history.append(&mut file, b"rows").unwrap();
            history.finish(&mut file).unwrap();
            file
        };
        let is_open = HistoryFile::is_open;

        let [linked, dropped, closed] = [write(), write(), write()];
        assert_eq!([&linked, &dropped, &closed].map(is_open), [true, true, false]);
        let mut bytes = [0; 4];
        closed.read(0, &mut bytes);
        assert_eq!(&bytes, b"rows");

        // Linking a file and dropping one each make room for another.
        linked.link(&directory.path().join("linked")).unwrap();
        drop(dropped);
        let later = [write(), write(), write()];
        assert_eq!(later.each_ref().map(is_open), [true, true, false]);
    }
}

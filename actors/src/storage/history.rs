//! History files, and the threads that write them.
//!
//! They extend memory: they are durable only once a snapshot links them, and after a restart only those remain. A file
//! is opened for each page that is read, because there may be more files than a process can have open. A read that
//! fails because of damage returns no bytes, so it makes a hole like a wrong checksum.

use std::fs::{self, File};
use std::io::{Error, ErrorKind, IoSliceMut};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, unbounded};
use drachma_config::NodeLimits;
use drachma_protocol::ids::GroupId;
use drachma_protocol::lsm::{Priority, RowDevice, RowFile, StorageTask};
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use rustix::process::{Resource, getrlimit};

use super::fatal::{AbortOnPanic, fail};
use super::files::{self, Layout, Steps};
use super::{LogEvent, StorageError, private};
use crate::{factory, memory, panics};

/// Counts open files: each holds a clone, so it is no longer counted however it is closed.
type OpenCount = Arc<()>;

/// There is one count for the process, because the limit of open files applies to the process.
static OPEN: LazyLock<OpenCount> = LazyLock::new(Arc::default);

/// The history files of a data directory.
#[derive(Clone)]
pub(super) struct HistoryFiles {
    layout: Layout,
    /// Set when the history is no longer needed.
    closed: Arc<AtomicBool>,
    open: &'static OpenCount,
    /// Maximum finished files that stay open. Further ones are synced at once, so that they can be closed.
    most_open: usize,
}

impl HistoryFiles {
    pub(super) fn new(layout: Layout) -> HistoryFiles {
        let limit = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize);
        let (open, most_open) = (LazyLock::force(&OPEN), NodeLimits::unsynced_files(limit));
        HistoryFiles { layout, closed: Arc::default(), open, most_open }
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

/// A file of the history. It is deleted when the last reference is dropped.
pub(super) struct Written {
    layout: Layout,
    path: PathBuf,
    number: u64,
    /// Kept open until it is durable, because an I/O error might not be reported to a file that is opened again.
    unsynced: Mutex<Option<(File, Steps, OpenCount)>>,
    /// Its name in the last snapshot, which serves if its own name is lost.
    linked: Mutex<Option<PathBuf>>,
}

impl Written {
    fn new(layout: &Layout, path: PathBuf, number: u64) -> Written {
        let (unsynced, linked) = Default::default();
        Written { layout: layout.clone(), path, number, unsynced, linked }
    }

    /// Opens a file in the `directory` of a snapshot under a separate name; returns `None` if it is missing.
    pub(super) fn open(layout: &Layout, directory: &Path, number: u64) -> Result<Option<Written>, StorageError> {
        let linked = directory.join(files::rows_file(number));
        let path = new_name(layout, factory::seed());
        match with_directory(layout, || fs::hard_link(&linked, &path)) {
            Ok(()) => {
                let mut file = Written::new(layout, path, number);
                file.linked = Mutex::new(Some(linked));
                Ok(Some(file))
            }
            Err(error) if files::is_damage(&error) => Ok(None),
            Err(error) => Err(StorageError::io(&linked)(error)),
        }
    }

    /// Uses the file by its name.
    fn by_name<T>(&self, action: impl Fn(&Path) -> std::io::Result<T>) -> std::io::Result<T> {
        action(&self.path).or_else(|error| {
            let linked = self.linked.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let linked = linked.filter(|_| error.kind() == ErrorKind::NotFound).ok_or(error)?;
            with_directory(&self.layout, || fs::hard_link(&linked, &self.path)).or_else(ignore_existing)?;
            action(&self.path)
        })
    }

    /// `None` if the file is damaged. Any other error ends the process.
    fn unless_damaged<T>(&self, result: std::io::Result<T>) -> Option<T> {
        match result {
            Err(error) if !files::is_damage(&error) => fail(&StorageError::io(&self.path)(error)),
            result => result.ok(),
        }
    }
}

fn ignore_existing(error: Error) -> std::io::Result<()> {
    if error.kind() == ErrorKind::AlreadyExists { Ok(()) } else { Err(error) }
}

/// Adds a name to the directory of the history, and creates that again if it is lost.
fn with_directory<T>(layout: &Layout, add: impl Fn() -> std::io::Result<T>) -> std::io::Result<T> {
    match add() {
        Err(error) if error.kind() == ErrorKind::NotFound && !layout.history().exists() => {
            private::make_directory(&layout.history()).and_then(|_| add())
        }
        added => added,
    }
}

/// Generates a unique name, because an earlier process that has not quite ended may still delete its files.
fn new_name(layout: &Layout, name: u64) -> PathBuf {
    layout.history().join(files::rows_file(name))
}

impl RowDevice for HistoryFiles {
    type Error = StorageError;
    type File = Written;

    fn create(&mut self) -> Result<Written, StorageError> {
        let number = factory::seed();
        let path = new_name(&self.layout, number);
        let file = with_directory(&self.layout, || private::options().append(true).create_new(true).open(&path));
        let file = file.map_err(StorageError::io(&path))?;
        let mut written = Written::new(&self.layout, path, number);
        written.unsynced = Mutex::new(Some((file, Steps::default(), Arc::clone(self.open))));
        Ok(written)
    }

    fn append(&mut self, file: &mut Written, bytes: &[u8]) -> Result<(), StorageError> {
        let Written { path, unsynced, .. } = file;
        let open = unsynced.get_mut().unwrap_or_else(PoisonError::into_inner).as_mut();
        let written = match open.filter(|_| !self.closed.load(Ordering::Relaxed)) {
            None => Err(Error::from(ErrorKind::Interrupted)),
            Some((file, steps, _)) => steps.write(file, bytes),
        };
        written.map_err(StorageError::io(path))
    }

    fn finish(&mut self, file: &mut Written) -> Result<(), StorageError> {
        let Written { path, unsynced, .. } = file;
        let open = unsynced.get_mut().unwrap_or_else(PoisonError::into_inner);
        // One reference is the count itself.
        if let Some((file, ..)) = open.take_if(|_| Arc::strong_count(self.open) - 1 > self.most_open) {
            file.sync_all().map_err(StorageError::io(path))?;
        }
        Ok(())
    }
}

impl RowFile for Written {
    fn read(&self, offset: u64, into: &mut [u8]) {
        self.unless_damaged(self.by_name(|path| File::open(path)).and_then(|file| files::read_at(&file, offset, into)));
    }

    fn read_at_once(&self, offset: u64, into: &mut [u8]) -> bool {
        let wanted = into.len();
        let Ok(file) = File::open(&self.path) else { return false };
        match preadv2(&file, &mut [IoSliceMut::new(into)], offset, ReadWriteFlags::NOWAIT) {
            Ok(read) => read == wanted,
            // Not all file systems support this.
            Err(Errno::OPNOTSUPP) => files::read_at(&file, offset, into).is_ok_and(|read| read == wanted),
            Err(_) => false,
        }
    }

    fn size(&self) -> u64 {
        self.unless_damaged(self.by_name(|path| fs::metadata(path))).map_or(0, |metadata| metadata.len())
    }

    fn link(&self, name: &Path) -> std::io::Result<u64> {
        let mut unsynced = self.unsynced.lock().unwrap_or_else(PoisonError::into_inner);
        let mut written = 0;
        if let Some((file, steps, _)) = &*unsynced {
            file.sync_all()?;
            written = steps.unsynced() as u64;
        }
        *unsynced = None;
        match self.by_name(|path| fs::hard_link(path, name)).or_else(ignore_existing) {
            Ok(()) => *self.linked.lock().unwrap_or_else(PoisonError::into_inner) = Some(name.to_owned()),
            // The snapshot names it all the same, so the scrubber or the next start finds the hole (hazard D26).
            Err(error) if files::is_damage(&error) && self.size() == 0 => {}
            Err(error) => return Err(error),
        }
        Ok(written)
    }

    fn number(&self) -> u64 {
        self.number
    }
}

impl Drop for Written {
    fn drop(&mut self) {
        if let Err(error) = files::remove_file(&self.path) {
            tracing::warn!(%error, "cannot delete a file: it uses disk space until the node restarts");
        }
    }
}

/// How long the files of merged runs may remain when no other task arrives.
const IDLE: Duration = Duration::from_secs(1);
/// While no history is flushed, or no entry decoded, freed memory is given back after every this many periods of [`IDLE`]. A busy node
/// reuses it instead.
const GIVE_BACK_EVERY: u64 = 5;

enum Work {
    Task(GroupId, StorageTask),
    GiveBack,
    Stop,
}

/// Passes tasks to the threads. Never blocks.
#[derive(Clone)]
pub(super) struct HistoryHandle {
    /// One for each [`Priority`].
    queues: [Sender<Work>; 5],
    closed: Arc<AtomicBool>,
    threads: Arc<Mutex<Vec<JoinHandle<()>>>>,
}

impl HistoryHandle {
    /// Begins a task on a group's history; completed by `LogEvent::TaskDone`.
    pub(super) fn run_task(&self, group: GroupId, task: StorageTask) {
        // Once the threads have ended, no caller waits for the result.
        let _ = self.queues[task.priority() as usize].send(Work::Task(group, task));
    }

    /// Has each thread [give back](memory::give_back) the memory of the tasks that it has received so far, when they are done.
    pub(super) fn give_back(&self) {
        for queue in &self.queues {
            let _ = queue.send(Work::GiveBack);
        }
    }

    /// Ends the threads, and abandons unfinished tasks.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        for queue in &self.queues {
            let _ = queue.send(Work::Stop);
        }
        let threads = std::mem::take(&mut *self.threads.lock().unwrap_or_else(PoisonError::into_inner));
        for thread in threads {
            // A panic on that thread would have ended the process.
            let _ = thread.join();
        }
    }
}

/// Starts the threads. `lock` protects the directory until they have ended. A disk error ends the process.
pub(super) fn start(
    files: &HistoryFiles,
    lock: &Arc<File>,
    sink: &Arc<dyn Fn(LogEvent) + Send + Sync>,
) -> std::io::Result<HistoryHandle> {
    let mut threads = Vec::new();
    let mut start = |name: &str| {
        let (queue, work) = unbounded::<Work>();
        let (files, lock, sink) = (files.clone(), lock.clone(), sink.clone());
        let gives_back = matches!(name, "history" | "decode");
        threads.push(std::thread::Builder::new().name(name.into()).spawn(move || {
            let _guard = AbortOnPanic;
            let _lock = lock;
            // Keep the last task until the next one, because dropping it frees memory, which takes a while and must not
            // happen on the replica's thread.
            let mut _last = None;
            let mut idle = 0u64;
            loop {
                let (group, task) = match work.recv_timeout(IDLE) {
                    Ok(Work::Task(group, task)) => (group, task),
                    Ok(Work::GiveBack) => {
                        _last = None;
                        memory::give_back();
                        continue;
                    }
                    Err(RecvTimeoutError::Timeout) => {
                        _last = None;
                        idle += 1;
                        if gives_back && idle.is_multiple_of(GIVE_BACK_EVERY) {
                            memory::give_back();
                        }
                        continue;
                    }
                    Ok(Work::Stop) | Err(RecvTimeoutError::Disconnected) => return,
                };
                let mut files = files.clone();
                idle = 0;
                if task.priority() == Priority::Decode {
                    // Ending the process here would bypass the quarantine. The replica decodes the entry again, and meets the
                    // same panic if it is real.
                    if panics::survives(|| drop(task.carry_out(&mut files))) {
                        continue;
                    }
                    return tracing::error!(
                        "decoding ahead has failed, so large batches are slower until the node restarts"
                    );
                }
                match task.carry_out(&mut files) {
                    Ok(()) => sink(LogEvent::TaskDone(group)),
                    Err(_) if files.closed.load(Ordering::Relaxed) => return,
                    Err(error) => fail(&error),
                }
                _last = Some(task);
            }
        })?);
        Ok::<_, Error>(queue)
    };
    let queues =
        [start("history-read")?, start("history")?, start("history-merge")?, start("history-scan")?, start("decode")?];
    Ok(HistoryHandle { queues, closed: files.closed.clone(), threads: Arc::new(Mutex::new(threads)) })
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, LazyLock};

    use drachma_protocol::lsm::{RowDevice, RowFile};

    use super::{HistoryFiles, Layout, OpenCount, Written};

    #[test]
    fn finished_files_beyond_the_limit_are_synced_and_closed() {
        // A separate count, because other tests have open files too.
        static OWN: LazyLock<OpenCount> = LazyLock::new(Arc::default);
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let mut history = HistoryFiles { open: LazyLock::force(&OWN), most_open: 2, ..HistoryFiles::new(layout) };
        history.clear().unwrap();
        let mut write = || {
            let mut file = history.create().unwrap();
            history.append(&mut file, b"rows").unwrap();
            history.finish(&mut file).unwrap();
            file
        };
        let is_open = |file: &Written| file.unsynced.lock().unwrap().is_some();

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

//! The threads of a restore that build the groups' files, one for each group.

use std::sync::Arc;
use std::thread::JoinHandle;

use drachma_config::Settings;
use drachma_ledger::Genesis;
use drachma_ledger::backup::Replay;
use drachma_ledger::restore::{GroupCheckpoint, GroupRows, RestoreError, RestoreManifest, RestoredGroup};
use drachma_node::storage::{OfflineGroup, RestoreDirectory, StorageError};
use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::time::Date;
use tokio::sync::{mpsc, oneshot};

use crate::cli::exit::Failure;

/// The number of batches by which the reader may be ahead, so that it continues while a group writes a file. A batch has
/// about 1 MiB for all groups together.
const QUEUED_BATCHES: usize = 32;

enum Job {
    Add(GroupRows),
    Checkpoint(Slot, oneshot::Sender<GroupCheckpoint>),
    Finish {
        genesis: Box<Genesis>,
        date: Option<Date>,
        capacity: Capacity,
        books: Arc<Replay>,
        reply: oneshot::Sender<RestoredGroup>,
    },
}

/// The threads of all groups, in the order of the manifest. Dropping this waits for them to end.
pub(super) struct Workers(Vec<Worker>);

struct Worker {
    group: GroupId,
    jobs: mpsc::Sender<Job>,
    thread: Option<JoinHandle<Result<(), Failure>>>,
}

impl Workers {
    /// Starts the threads, which first load the manifest's checkpoint.
    pub(super) fn start(directory: &Arc<RestoreDirectory>, manifest: &RestoreManifest) -> Result<Workers, Failure> {
        let mut workers = Workers(Vec::new());
        for &group in &manifest.target().groups {
            let (jobs, queue) = mpsc::channel(QUEUED_BATCHES);
            let directory = Arc::clone(directory);
            let manifest = manifest.clone();
            let thread = std::thread::Builder::new().name(format!("restore-{group}")).spawn(move || {
                let opened = OfflineGroup::open(&directory, &manifest, group);
                // It contains the saved books, which may be large.
                drop(manifest);
                opened.and_then(|files| work(files, queue)).map_err(|error| match error {
                    RestoreError::Device(error) => write_failure(error),
                    RestoreError::Fault(fault) => Failure::failed(format!("{}: {fault}", directory.path().display())),
                })
            })?;
            workers.0.push(Worker { group, jobs, thread: Some(thread) });
        }
        Ok(workers)
    }

    pub(super) async fn add(&mut self, batch: Vec<GroupRows>) -> Result<(), Failure> {
        for (worker, rows) in self.0.iter_mut().zip(batch) {
            worker.send(Job::Add(rows)).await?;
        }
        Ok(())
    }

    /// Makes all queued rows durable.
    pub(super) async fn checkpoint(&mut self, slot: Slot) -> Result<Vec<GroupCheckpoint>, Failure> {
        self.ask_all(|_, reply| Job::Checkpoint(slot, reply)).await
    }

    /// Writes the final snapshots from the books at the cut.
    pub(super) async fn finish(
        mut self,
        settings: &Settings,
        capacity: Capacity,
        books: &Arc<Replay>,
    ) -> Result<Vec<RestoredGroup>, Failure> {
        let job = |group, reply| Job::Finish {
            genesis: Box::new(settings.genesis(group)),
            date: settings.restore_source().and_then(|source| source.date),
            capacity,
            books: Arc::clone(books),
            reply,
        };
        self.ask_all(job).await
    }

    async fn ask_all<T>(&mut self, job: impl Fn(GroupId, oneshot::Sender<T>) -> Job) -> Result<Vec<T>, Failure> {
        let mut replies = Vec::new();
        for worker in &mut self.0 {
            let (sender, reply) = oneshot::channel();
            worker.send(job(worker.group, sender)).await?;
            replies.push(reply);
        }
        let mut results = Vec::new();
        for (worker, reply) in self.0.iter_mut().zip(replies) {
            results.push(reply.await.map_err(|_| worker.failure())?);
        }
        Ok(results)
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        // Close all queues before waiting for any thread.
        let threads: Vec<_> = self.0.drain(..).filter_map(|worker| worker.thread).collect();
        for thread in threads {
            // Every result that matters has been awaited.
            let _ = thread.join();
        }
    }
}

impl Worker {
    async fn send(&mut self, job: Job) -> Result<(), Failure> {
        let sent = self.jobs.send(job).await;
        sent.map_err(|_| self.failure())
    }

    /// Why the thread has ended early.
    fn failure(&mut self) -> Failure {
        match self.thread.take().map(JoinHandle::join) {
            Some(Ok(Err(failure))) => failure,
            _ => Failure::failed(format!("the thread that restores {} has crashed", self.group)),
        }
    }
}

fn work(mut group: OfflineGroup, mut queue: mpsc::Receiver<Job>) -> Result<(), RestoreError<StorageError>> {
    // A reply has no receiver if another group has failed.
    while let Some(job) = queue.blocking_recv() {
        match job {
            Job::Add(rows) => group.add(rows)?,
            Job::Checkpoint(slot, reply) => _ = reply.send(group.checkpoint(slot)?),
            Job::Finish { genesis, date, capacity, books, reply } => {
                if let Some(date) = date {
                    group.limit_date(date, &books);
                }
                _ = reply.send(group.finish(&genesis, capacity, &books)?);
                break;
            }
        }
    }
    Ok(())
}

/// The failure of a file operation, after which the restore can be continued.
pub(super) fn write_failure(error: StorageError) -> Failure {
    let remedy = if error.is_disk_full() { "add disk space" } else { "correct that" };
    Failure::failed(error).hint(format!("{remedy}, and repeat the command; it continues from its last checkpoint"))
}

//! Fetches and hashes the objects of a backup ahead of their reader, within a budget of memory.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use drachma_ledger::backup::chain::{BackupLink, hash_of};
use futures_util::future::try_join_all;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::Error;
use crate::store::BackupStore;

/// The most requests in flight.
const REQUESTS: usize = 32;
/// The most bytes of objects in memory. A larger object is fetched alone.
pub(crate) const FETCHED_BYTES: usize = 40 << 20;
/// A request takes about as long as verifying this many bytes.
const REQUEST_BYTES: u64 = 32 << 10;

/// Background work that is cancelled when it is dropped.
pub(crate) struct Task<T>(pub(crate) JoinHandle<T>);

impl<T> Task<T> {
    pub(crate) async fn result(&mut self) -> T {
        match (&mut self.0).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and drops the caller next.
            Err(_) => std::future::pending().await,
        }
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// An intact object of the right backup. Its link to the one before is not checked yet.
pub(crate) struct FetchedObject {
    pub(crate) link: BackupLink,
    pub(crate) hash: Bytes,
    pub(crate) size: usize,
    /// Its share of the budget. The next object may wait until this is dropped.
    pub(crate) memory: OwnedSemaphorePermit,
}

/// Returns objects in the order of their numbers. An error surfaces only when its object is next.
pub(crate) struct ObjectFetcher {
    store: Arc<BackupStore>,
    backup: u128,
    unrequested: Range<u64>,
    requests: VecDeque<Task<Result<FetchedObject, Error>>>,
    /// The number of requests to keep in flight. It begins at 1, because many readers need only one object.
    window: usize,
    budget: usize,
    memory: Arc<Semaphore>,
    /// Closes once the last request has its memory. If later objects could take it first, the reader would wait forever.
    last_turn: oneshot::Receiver<()>,
}

impl ObjectFetcher {
    pub(crate) fn new(store: Arc<BackupStore>, backup: u128, numbers: Range<u64>, budget: usize) -> ObjectFetcher {
        ObjectFetcher {
            store,
            backup,
            unrequested: numbers,
            requests: VecDeque::new(),
            window: 1,
            budget,
            memory: Arc::new(Semaphore::new(budget)),
            last_turn: oneshot::channel().1,
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.requests.front().is_some_and(|request| request.0.is_finished())
    }

    pub(crate) async fn next(&mut self) -> Option<Result<FetchedObject, Error>> {
        self.fill_window();
        let fetched = self.requests.front_mut()?.result().await;
        self.requests.pop_front();
        if let Ok(object) = &fetched {
            // Responses that wait long for memory would time out.
            self.window = (self.window + 1).min(self.budget / object.size).clamp(1, REQUESTS);
            self.fill_window();
        }
        Some(fetched)
    }

    fn fill_window(&mut self) {
        while self.requests.len() < self.window
            && let Some(number) = self.unrequested.next()
        {
            // Requests take their memory in order: each waits until its predecessor drops the sender of this channel.
            let (own_turn, end_of_turn) = oneshot::channel();
            let earlier_turn = std::mem::replace(&mut self.last_turn, end_of_turn);
            let store = self.store.clone();
            let memory = self.memory.clone();
            let ObjectFetcher { backup, budget, .. } = *self;
            self.requests.push_back(Task(tokio::spawn(async move {
                let response = store.request(number).await;
                // A failed request waits too, or its successors would overtake its predecessors.
                _ = earlier_turn.await;
                let response = response?;
                let needed = response.meta.size.min(budget as u64) as u32;
                let memory = memory.acquire_many_owned(needed).await.expect("the semaphore is never closed");
                drop(own_turn);

                let bytes = match response.bytes().await {
                    Ok(bytes) => bytes,
                    // This repeats the request, or explains its failure.
                    Err(_) => store.get(number).await?.ok_or_else(|| Error::Missing(store.object_url(number)))?,
                };
                let unseal = move || {
                    let link = store.unseal_link(backup, number, &bytes)?;
                    Ok(FetchedObject { link, hash: hash_of(&bytes), size: bytes.len(), memory })
                };
                Task(spawn_blocking(unseal)).result().await
            })));
        }
    }
}

/// Estimates how much of the reading is done. Counting objects would mislead, because a backup usually begins with
/// large ones and continues with many small ones.
pub(crate) struct WorkEstimate {
    /// Consecutive ranges of objects, with the cost of one object in each.
    ranges: Vec<(Range<u64>, u64)>,
}

impl WorkEstimate {
    /// Assumes that all objects are alike.
    pub(crate) fn uniform(numbers: Range<u64>) -> WorkEstimate {
        WorkEstimate { ranges: vec![(numbers, 1)] }
    }

    /// Asks for the sizes of some objects, most densely at the beginning.
    pub(crate) async fn sampled(store: &BackupStore, numbers: Range<u64>) -> Result<WorkEstimate, Error> {
        let samples = REQUESTS as u64;
        let border = |index: u64| numbers.start + (numbers.end - numbers.start) * index.pow(3) / samples.pow(3);
        let ranges = (0..samples).map(|index| border(index)..border(index + 1)).filter(|range| !range.is_empty());
        let requests = ranges.map(|range| async move {
            let size = store.size(range.start.midpoint(range.end)).await?;
            Ok::<_, Error>((range, size.unwrap_or(0).max(REQUEST_BYTES)))
        });
        Ok(WorkEstimate { ranges: try_join_all(requests).await? })
    }

    /// The share of the work that precedes an object, from 0 to 1.
    pub(crate) fn done_before(&self, number: u64) -> f64 {
        let work_before = |number: u64| {
            let count = |range: &Range<u64>| number.min(range.end).saturating_sub(range.start) as f64;
            self.ranges.iter().map(|(range, cost)| count(range) * *cost as f64).sum::<f64>()
        };
        work_before(number) / work_before(u64::MAX).max(1.0)
    }
}

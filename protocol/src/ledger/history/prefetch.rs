//! Prefetches history pages in the background before an entry needs them, so that the thread that applies entries
//! never waits for a disk.
//!
//! Memory usually suffices to find that an id is new, and most of the required pages are in the page cache. The other
//! pages are collected, and the entry continues when all of them are read. They may lead to further pages: from an id
//! to its row.

use std::sync::Arc;

use super::History;
use crate::ids::TxnId;
use crate::lsm::{Job, PageRef, Reading, StorageTask};

/// Maximum number of pages read together.
const AT_ONCE: usize = 64;

/// What an entry is about to look up.
#[derive(Clone, Copy, PartialEq)]
enum Lookup {
    Outcome(TxnId),
    /// The end of a pending transfer.
    End(TxnId),
}

/// The pages that an entry waits for.
#[derive(Clone, Default)]
pub(super) struct Prefetch {
    /// Lookups, each with a page that it requires.
    wanted: Vec<(Lookup, PageRef)>,
    /// The pages being read, and the lookups that require them.
    reading: Option<(Arc<Job<Reading>>, Vec<Lookup>)>,
    /// Whether the task of reading them has not been handed out yet.
    is_new: bool,
    /// The pages read so far.
    at_hand: Vec<Arc<Job<Reading>>>,
}

impl Prefetch {
    /// Whether pages are being read.
    pub(super) fn is_reading(&self) -> bool {
        self.reading.as_ref().is_some_and(|(job, _)| !job.is_done())
    }

    /// Whether required pages are missing.
    pub(super) fn lacks_pages(&self) -> bool {
        !self.wanted.is_empty() || self.reading.is_some()
    }

    /// The task of reading the required pages.
    pub(super) fn next_task(&mut self) -> Option<StorageTask> {
        let (job, _) = self.reading.as_ref().filter(|_| self.is_new)?;
        self.is_new = false;
        Some(StorageTask::read(job))
    }

    /// Releases all pages.
    pub(super) fn forget(&mut self) {
        self.at_hand.clear();
    }
}

impl History {
    /// Makes memory fetch the data for looking up these ids, and collects the pages that must be read first.
    pub(crate) fn fetch(&mut self, txns: &[TxnId]) {
        self.posted.fetch(txns);
        self.outcomes.fetch(txns);
        txns.iter().for_each(|txn| self.prefetch(*txn));
    }

    /// Whether pages are being read.
    pub(crate) fn is_reading(&self) -> bool {
        self.prefetch.is_reading()
    }

    /// Whether required pages are missing.
    pub(crate) fn lacks_pages(&self) -> bool {
        self.prefetch.lacks_pages()
    }

    /// Releases the pages read for the last entry.
    pub(crate) fn forget_pages(&mut self) {
        self.prefetch.forget();
    }

    /// Collects the pages that must be read before looking up an id.
    pub(crate) fn prefetch(&mut self, txn: TxnId) {
        let wants = [self.posted.prefetch(txn), self.outcomes.prefetch(txn)];
        self.prefetch.wanted.extend(wants.into_iter().flatten().map(|want| (Lookup::Outcome(txn), want)));
    }

    /// Whether the entry has to wait for collected pages. If so, [`next_task`](History::next_task) reads them.
    pub(crate) fn awaits_pages(&mut self) -> bool {
        if !self.prefetch.lacks_pages() || self.prefetch.is_reading() {
            return self.prefetch.is_reading();
        }
        if let Some((job, ids)) = self.prefetch.reading.take() {
            self.prefetch.at_hand.push(job);
            ids.into_iter().for_each(|lookup| match lookup {
                Lookup::Outcome(txn) => self.prefetch(txn),
                Lookup::End(txn) => end(self, txn),
            });
        }
        if self.prefetch.wanted.is_empty() {
            return false;
        }
        // Read the others later, so that a waiting replica sees progress.
        let first = self.prefetch.wanted.len().min(AT_ONCE);
        let (mut ids, pages): (Vec<Lookup>, _) = self.prefetch.wanted.drain(..first).unzip();
        ids.dedup(); // Both logs may require a page for the same id.
        self.prefetch.reading = Some((Job::new(Reading::new(pages)), ids));
        self.prefetch.is_new = true;
        true
    }
}

/// Collects the pages that must be read before looking up how a pending transfer has ended.
pub(crate) fn end(history: &mut History, txn: TxnId) {
    history.prefetch.wanted.extend(history.transitions.prefetch(txn).map(|want| (Lookup::End(txn), want)));
}

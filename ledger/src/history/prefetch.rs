//! Prefetches history pages in the background before an entry needs them. So the thread that applies entries never
//! waits for a disk, and never finds a damaged page halfway through an operation, which it could not roll back.
//!
//! Memory usually suffices to find that an id is new, and most of the required pages are in the page cache. The other
//! pages are collected, and the entry continues when all of them are read. They may lead to further pages: from an id
//! to its row. All of them stay pinned until the operations have run. If files change meanwhile, the lookups are
//! prepared again. If a page is a hole, the entry waits for its repair.

use std::sync::Arc;

use drachma_protocol::ids::TxnId;
use drachma_protocol::planted::planted;

use super::History;
use super::records::pin_rows;
use crate::lsm::{Job, PageReads, PageRef, PinnedPages, StorageTask};

/// Maximum number of pages read together.
const PAGES_PER_READ: usize = 64;

/// What an entry is about to look up.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum HistoryLookup {
    Outcome(TxnId),
    /// The ledgers in the record of a name.
    Ledgers(TxnId),
    /// The record of a payment that is refunded.
    Refunded(TxnId),
    /// The end of a pending transfer.
    End(TxnId),
    /// The end of a pending transfer that was still open when it was prefetched. If it ends before the lookup, its row
    /// is the newest one, and stays in memory until files change.
    Open(TxnId),
}

/// The lookups of the next operations, and their pages.
#[derive(Clone, Default)]
pub(super) struct Prefetch {
    lookups: Vec<HistoryLookup>,
    pins: PinnedPages,
    /// Lookups, each with a page that it requires.
    wanted: Vec<(HistoryLookup, PageRef)>,
    /// The pages being read, and the lookups that require them.
    reading: Option<(Arc<Job<PageReads>>, Vec<HistoryLookup>)>,
    /// Whether the task of reading them has not been handed out yet.
    is_new: bool,
    /// The number of a file in which a required page is damaged.
    hole: Option<u64>,
    /// Whether files have changed since the lookups were prepared.
    is_stale: bool,
    /// Whether operations are running.
    pub(super) is_applying: bool,
}

impl Prefetch {
    /// Whether pages are being read, or wait for their repair.
    pub(super) fn is_reading(&self) -> bool {
        self.reading.as_ref().is_some_and(|(job, _)| !job.is_done()) || self.hole().is_some()
    }

    /// The number of the damaged file that the entry waits for.
    pub(super) fn hole(&self) -> Option<u64> {
        self.hole.filter(|_| !self.is_stale)
    }

    pub(super) fn lacks_pages(&self) -> bool {
        !self.wanted.is_empty() || self.reading.is_some() || self.hole.is_some()
    }

    /// The task of reading the required pages.
    pub(super) fn next_task(&mut self) -> Option<StorageTask> {
        let (job, _) = self.reading.as_ref().filter(|_| self.is_new)?;
        self.is_new = false;
        Some(StorageTask::read(job))
    }

    /// A file has been added or replaced, so the lookups may need other pages.
    pub(super) fn on_files_changed(&mut self) {
        self.is_stale = !self.lookups.is_empty();
    }

    /// Asserts that operations only make lookups that were prepared. Builds for tests do that whether a page is read or
    /// not.
    #[inline]
    pub(super) fn check(&self, lookup: HistoryLookup) {
        if cfg!(any(feature = "planted", debug_assertions)) && self.is_applying {
            let open = if let HistoryLookup::End(txn) = lookup { HistoryLookup::Open(txn) } else { lookup };
            assert!(
                self.lookups.iter().any(|prepared| *prepared == lookup || *prepared == open),
                "{lookup:?} was not prefetched"
            );
        }
    }

    fn want(&mut self, lookup: HistoryLookup, page: Option<PageRef>) {
        let Some(page) = page else { return };
        match page.hole() {
            Some(file) => self.hole = planted!(Bug::HoleIsGap => None, else Some(file)),
            None => self.wanted.push((lookup, page)),
        }
    }
}

impl History {
    /// Warms the CPU cache for looking up these ids, and collects the pages that must be read first.
    pub(crate) fn prefetch_all(&mut self, txns: &[TxnId]) {
        self.posted.warm_for_lookup(txns);
        self.outcomes.warm_for_lookup(txns);
        for txn in txns {
            self.prefetch(*txn);
        }
    }

    /// Whether pages are being read, or wait for their repair.
    pub(crate) fn is_reading(&self) -> bool {
        self.prefetch.is_reading()
    }

    pub(crate) fn lacks_pages(&self) -> bool {
        self.prefetch.lacks_pages()
    }

    /// Releases the pages of the operations that have run.
    pub(crate) fn unpin_pages(&mut self) {
        release(self, Savepoint { lookups: 0, pins: 0 });
    }

    /// Collects the pages that must be read before looking up an id.
    pub(crate) fn prefetch(&mut self, txn: TxnId) {
        self.prefetch.lookups.push(HistoryLookup::Outcome(txn));
        prepare(self, HistoryLookup::Outcome(txn));
    }

    /// Whether the entry has to wait for collected pages, or for a repair. [`next_task`](History::next_task) reads the
    /// pages.
    #[inline]
    pub(crate) fn awaits_pages(&mut self) -> bool {
        (self.prefetch.lacks_pages() || self.prefetch.is_stale) && (self.prefetch.is_reading() || resume(self))
    }
}

#[inline]
fn prepare(history: &mut History, lookup: HistoryLookup) {
    let History { posted, outcomes, transitions, records, prefetch, .. } = history;
    let pages = match lookup {
        HistoryLookup::Outcome(txn) => {
            [posted.prefetch(txn, &mut prefetch.pins), outcomes.prefetch(txn, &mut prefetch.pins)]
        }
        HistoryLookup::Ledgers(txn) | HistoryLookup::Refunded(txn) => {
            let pins = &mut prefetch.pins;
            let page = outcomes.prefetch(txn, pins).or_else(|| pin_rows(outcomes, records, lookup, txn, pins));
            [page, None]
        }
        HistoryLookup::End(txn) | HistoryLookup::Open(txn) => [transitions.prefetch(txn, &mut prefetch.pins), None],
    };
    for page in pages {
        prefetch.want(lookup, page);
    }
}

/// Continues after pages were read, or files have changed. Returns whether the entry has to wait again.
fn resume(history: &mut History) -> bool {
    let prefetch = &mut history.prefetch;
    // The job and the old pins keep their pages in memory until the lookups have pinned them again.
    let (_job, mut lookups) = prefetch.reading.take().map_or((None, Vec::new()), |(job, lookups)| (Some(job), lookups));
    let mut _pins = None;
    if std::mem::take(&mut prefetch.is_stale) {
        _pins = Some(std::mem::take(&mut prefetch.pins));
        lookups = prefetch.lookups.clone();
        prefetch.hole = None;
        prefetch.wanted.clear();
    }
    for lookup in lookups {
        prepare(history, lookup);
    }

    let prefetch = &mut history.prefetch;
    if prefetch.hole.is_none() && !prefetch.wanted.is_empty() {
        // Read the others later, so that a waiting replica sees progress.
        let first = prefetch.wanted.len().min(PAGES_PER_READ);
        let (mut lookups, pages): (Vec<HistoryLookup>, _) = prefetch.wanted.drain(..first).unzip();
        lookups.dedup(); // Both logs may require a page for the same id.
        prefetch.reading = Some((Job::new(PageReads::new(pages)), lookups));
        prefetch.is_new = true;
    }
    prefetch.lacks_pages()
}

/// Collects the pages that must be read before looking up how a pending transfer has ended. One that `is_open` needs
/// none yet.
pub(crate) fn hold_end(history: &mut History, txn: TxnId, is_open: bool) {
    history.prefetch.lookups.push(if is_open { HistoryLookup::Open(txn) } else { HistoryLookup::End(txn) });
    if !is_open {
        prepare(history, HistoryLookup::End(txn));
    }
}

/// Collects the pages that must be read before looking up the ledgers of a name.
pub(crate) fn ledgers(history: &mut History, txn: TxnId) {
    history.prefetch.lookups.push(HistoryLookup::Ledgers(txn));
    prepare(history, HistoryLookup::Ledgers(txn));
}

/// Collects the pages that must be read before looking up the record of a payment that is refunded.
pub(crate) fn refunded(history: &mut History, txn: TxnId) {
    history.prefetch.lookups.push(HistoryLookup::Refunded(txn));
    prepare(history, HistoryLookup::Refunded(txn));
}

/// The number of lookups and pinned pages at some point.
#[derive(Clone, Copy)]
pub(crate) struct Savepoint {
    lookups: usize,
    pins: usize,
}

pub(crate) fn savepoint(history: &History) -> Savepoint {
    Savepoint { lookups: history.prefetch.lookups.len(), pins: history.prefetch.pins.len() }
}

/// Releases the lookups and pinned pages since a [`savepoint`].
#[inline]
pub(crate) fn release(history: &mut History, Savepoint { lookups, pins }: Savepoint) {
    history.prefetch.lookups.truncate(lookups);
    history.prefetch.pins.truncate(pins);
}

/// Says whether operations are running, as opposed to queries.
pub(crate) fn set_applying(history: &mut History, is_applying: bool) {
    history.prefetch.is_applying = is_applying;
}

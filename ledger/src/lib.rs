//! The replicated state machine: accounts, keys, their history, wait queues, and two-phase commit records.
//!
//! This is state machine replication (Schneider, "Implementing Fault-Tolerant Services Using the State Machine
//! Approach", 1990). All replicas of a group apply the same log entries in the same order, so they have the same state
//! after each entry and produce the same [`ApplyOutput`]s. Only the leader's node acts on the outputs.
//!
//! The word *ledger* has two meanings here. The type [`Ledger`] is a group's state machine. An account's ledger is a
//! number that identifies its currency or asset; a transfer stays within one such ledger.
//!
//! **Invariants.**
//!
//! - The state and the outputs depend on the log alone, so votes and responses survive a failover. Where behaviour
//!   differs between releases, the group's [format version](drachma_protocol::format) selects it, never the running
//!   build. Otherwise replicas would diverge during a rolling upgrade.
//! - Log time, the date and timestamps never go backwards, even if a new leader's clock is behind.
//! - A transaction id takes effect at most once. A retry gets the stored outcome.
//! - A transaction that has voted yes can always be applied, however the other in-doubt transactions end
//!   ([`admission`]).
//! - Money is conserved: for each ledger number, debits minus credits equal the amount sent to other groups minus the
//!   amount received from them. Debits and credits are equal only across the whole cluster.
//!
//! **Applying an entry** always takes these steps in this order:
//!
//! 1. Log time and the date advance to those of the entry.
//! 2. Expired operations are removed, and the operations that this unblocks run.
//! 3. Each command runs, followed by the queued operations that it unblocks, in queue order, until none can proceed.
//!    This terminates, because an operation that runs leaves the queue.
//!
//! An entry may contain thousands of operations, so [`Ledger::apply`] takes a budget and resumes where it stopped. The
//! work of a whole entry is limited, too ([`admission::budget`]).
//!
//! **Parts of the state**, each using only those before it: [`users`], [`history`], [`shards`], [`admission`],
//! [`commit`], [`replies`] and [`moves`]; in the placement group also the [`Catalog`]. [`apply`] connects and changes
//! them, [`query`] reads them, and [`snapshot`] saves and loads them. [`access`] decides what a user may change or
//! read.
//!
//! **Invalid input.** A leader encodes the envelope of an entry, so an undecodable entry is a broken invariant and
//! panics. A client's command stays opaque until it is applied here; whatever it contains, it produces an output.
//!
//! # Besides the state machine
//!
//! No module opens a file. Those that store data use a device, which is a real disk in a node and a simulated one in
//! tests.
//!
//! | module | what it has |
//! |---|---|
//! | [`wal`] | the write-ahead log that a node's replicas share, and its recovery after a crash |
//! | [`lsm`] | the LSM tree that stores the history |
//! | [`mirror`] | the format of small files that a node stores twice |
//! | [`scrub`] | the scrubber, which reads a node's files in the background to find damage |
//! | [`backup`] | the format of backups, and the checks of their contents |
//! | [`restore`] | the construction of a new cluster's groups from a backup |
//! | [`recover`] | disaster recovery, which makes a backup from what is left of a cluster |
//! | [`catalog`] | the replicated state of the placement group |
//! | [`output`] | what an applied entry tells clients and the other roles |
//! | [`collections`] | the in-memory tables, some of which the roles use too |

mod access;
mod admission;
mod apply;
pub mod backup;
pub mod catalog;
pub mod collections;
pub mod commit;
mod digest;
mod genesis;
mod history;
pub mod lsm;
mod meter;
pub mod mirror;
mod moves;
pub mod output;
mod query;
pub mod recover;
mod replies;
pub mod restore;
mod salvage;
pub mod scrub;
mod section;
mod shards;
pub mod snapshot;
mod state;
#[doc(hidden)]
pub mod testing;
mod users;
pub mod wal;

#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use drachma_protocol::ids::{Slot, TxnId};
use drachma_protocol::log::lineage::Lineage;
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::model::{Grant, Operation, Outcome, Permission, TxnName};
use drachma_protocol::planted::planted;
use drachma_protocol::time::Date;

use crate::catalog::Catalog;
use crate::collections::table::PARTS;
use crate::lsm::StorageTask;
use crate::lsm::file::reads;
use crate::lsm::gc::GcStep;
use crate::output::ApplyOutput;
use access::AccessCheck;
use apply::batch::BatchBuffers;
use apply::decoded::Lookahead;
use apply::entry::EntryCursor;
use shards::accounts::AccountLookup;
use snapshot::Snapshot;

pub use commit::bundles::Bundles;
pub use genesis::{Genesis, LedgerLimits, RESTORED_SLOT};
pub use history::holes::{HistoryFile, HistoryFileSet, HistoryRepairs};
pub use history::lending::{LendableFiles, LentList};
pub use history::outcomes::PriorOutcome;
pub use query::account_locations::LocationView;
pub use query::check::ChecksumScan;
pub use query::export::{MoveExport, PieceNotReady};
pub use query::names::AccountNameCache;
pub use query::read::{AccountReadResult, LedgerQueryResult};
pub use query::shared_scan::SharedScan;
pub use query::sums::TrialBalanceScan;
pub use query::timeline::{KeyQueue, Timeline, UnfinishedClosing};
pub use query::totals::TotalsScan;
pub use query::waits::{Contender, Wait};
pub use shards::evaluate::{merge_replies, swap_replies};
pub use state::{LedgerState, LedgerView};

/// Cost of reading one page of the history, in operations.
const READ_WORK: usize = 16;

/// A group's state and the entry being applied to it. Queries that are valid at any time are methods of
/// [`LedgerState`].
#[derive(Clone)]
pub struct Ledger {
    state: LedgerState,
    entry: Option<Box<EntryCursor>>,
    lookahead: Lookahead,
    buffers: BatchBuffers,
    last_work: usize,
    /// The peak cost of recent entries. It decays by half with each entry.
    recent_cost: usize,
}

impl Deref for Ledger {
    type Target = LedgerState;

    fn deref(&self) -> &LedgerState {
        &self.state
    }
}

/// A ledger between two entries.
impl From<LedgerState> for Ledger {
    fn from(state: LedgerState) -> Ledger {
        let (lookahead, buffers) = Default::default();
        Ledger { state, entry: None, lookahead, buffers, last_work: 0, recent_cost: 0 }
    }
}

impl Ledger {
    /// The state before the first entry. `seed` is for the hash tables and may differ between replicas.
    ///
    /// # Panics
    /// If the opening balances of a shard do not fit 128 bits; configuration loading rules that out.
    pub fn new(seed: u64, genesis: &Genesis) -> Ledger {
        Ledger::with_parts(seed, genesis, PARTS)
    }

    /// As [`Ledger::new`], with the large tables split into `parts` parts. A model checker keeps thousands of small
    /// ledgers and needs few.
    ///
    /// # Panics
    /// As [`Ledger::new`], and if `parts` is not a power of two.
    pub fn with_parts(seed: u64, genesis: &Genesis, parts: usize) -> Ledger {
        LedgerState::initial(seed, genesis, parts).into()
    }

    /// Begins to apply the entry at `slot`. `entry` is an encoded `command::Entry`.
    ///
    /// # Panics
    /// If `slot` is not the next one, the previous entry is unfinished, or `entry` does not decode: only entries made
    /// by a leader are ever chosen.
    pub fn begin(&mut self, slot: Slot, entry: impl Into<Bytes>) {
        assert!(self.entry.is_none(), "entries are applied one after the other");
        let clock = &mut self.state.clock;
        assert_eq!(slot, clock.applied, "entries are applied in their order");

        let entry: Bytes = entry.into();
        let decoded = self.lookahead.of(slot, &entry);
        let entry = EntryCursor::new(slot, entry, decoded, std::mem::take(&mut self.buffers));

        // A new leader's clock may be behind its predecessor's. Taking the maximum keeps expired things expired.
        clock.time = planted!(Bug::LogTimeBack => entry.time(), else clock.time.max(entry.time()));
        clock.date = clock.date.max(entry.date());
        self.entry = Some(Box::new(entry));
    }

    /// Applies about `budget` operations of the current entry; returns whether the entry is finished. It may have to
    /// wait for the history: see [`is_reading`](LedgerState::is_reading).
    ///
    /// # Panics
    /// If no entry was begun.
    pub fn apply(&mut self, budget: usize, outputs: &mut Vec<ApplyOutput>) -> bool {
        let mut entry = self.entry.take().expect("no entry was begun");
        let mut steps = 0;
        let reads_before = reads();
        self.last_work = 0;

        // Take at least one step, so that every budget makes progress.
        while !self.state.history.awaits_pages() && (steps == 0 || self.last_work < budget) {
            steps += 1;
            history::prefetch::set_applying(&mut self.state.history, true);
            let ended = self.state.advance(&mut entry, outputs);
            history::prefetch::set_applying(&mut self.state.history, false);
            self.last_work = steps + READ_WORK * reads().wrapping_sub(reads_before);
            if ended {
                self.buffers = entry.into_buffers();
                self.recent_cost = self.state.admission.budget.total().max(self.recent_cost / 2);
                self.state.end_entry();
                return true;
            }
        }
        self.entry = Some(entry);
        false
    }

    /// Operations applied by the last call of [`apply`](Ledger::apply); each page read from the history counts as
    /// several.
    pub fn last_work(&self) -> usize {
        self.last_work
    }

    /// The steps that costly operations have taken per entry lately: an estimate for the next entries. Plain transfers
    /// and small transactions do not count.
    pub fn recent_cost(&self) -> usize {
        self.recent_cost.max(self.state.admission.budget.total())
    }

    /// Whether the group has a shard, or one is arriving.
    pub fn has_shards(&self) -> bool {
        self.state.moves.has_shards(&self.state.shards)
    }

    /// The group's [format version](drachma_protocol::format).
    pub fn format_version(&self) -> u8 {
        self.state.clock.format_version()
    }

    /// Whether the group has been closed permanently, so that it can be removed from the cluster.
    pub fn is_closed(&self) -> bool {
        self.state.moves.is_closed
    }

    /// The state of the placement service; empty in a data group.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.state.catalog
    }

    /// Whether an entry is partly applied.
    pub fn is_busy(&self) -> bool {
        self.entry.is_some()
    }

    /// Pauses applying while more than `bytes` of the history are queued behind a flush. `None` removes the limit. This
    /// affects only timing, never results.
    pub fn limit_backlog(&mut self, bytes: Option<u64>) {
        self.state.history.backlog_limit = bytes.unwrap_or(u64::MAX);
        self.state.history.is_backlog_unlimited = bytes.is_none();
    }

    /// The next background task that decodes an upcoming entry or frees a decoded one. Call it until it returns `None`.
    ///
    /// `entry_at` returns the entry in a slot, whether it is chosen or not. Entries below `min_bytes` are decoded when
    /// they are applied. The tasks only fill a cache, so results do not depend on whether or when they run.
    pub fn decode_ahead<'a>(
        &mut self,
        min_bytes: usize,
        entry_at: impl Fn(Slot) -> Option<&'a Bytes>,
    ) -> Option<StorageTask> {
        let applied = self.applied();
        let begun = usize::from(self.is_busy());
        self.lookahead.free(applied).or_else(|| self.lookahead.decode(applied.plus(begun), min_bytes, entry_at))
    }

    /// Compresses one chunk of the history in memory; returns whether there was one. No result depends on it.
    pub fn compress_history(&mut self) -> bool {
        history::compress_chunk(&mut self.state.history)
    }

    /// The next background task for the history: rows to flush, files to merge, pages to read or indexes to rebuild; or
    /// a shard to free. Call it until it returns `None`.
    pub fn next_task(&mut self) -> Option<StorageTask> {
        let task = self.state.history.next_task().or_else(|| self.repairs().next_rebuild());
        task.or_else(|| self.state.moves.garbage.pop())
    }

    /// The files of the history. If they may have holes, every query must run within
    /// [`catch_holes`](crate::lsm::catch_holes).
    pub fn files(&self) -> HistoryFileSet<'_> {
        HistoryFileSet(&self.state.history)
    }

    /// The present files of the history, for a peer to copy; `None` if it has none.
    pub fn lendable_files(&self) -> Option<Arc<LendableFiles>> {
        LendableFiles::new(self.applied(), &self.state.history.snapshot())
    }

    /// Mutable access to the files of the history, for repairs.
    pub fn repairs(&mut self) -> HistoryRepairs<'_> {
        HistoryRepairs(&mut self.state.history)
    }

    /// Frees the memory of rows that have been flushed.
    pub fn collect_finished(&mut self) {
        self.state.history.collect_finished();
    }

    /// The state, which must be between two entries.
    fn between_entries(&mut self) -> &mut LedgerState {
        assert!(self.entry.is_none(), "the current entry is unfinished");
        &mut self.state
    }

    /// Reads keys and accounts from the current state, outside the log.
    ///
    /// # Panics
    /// If an entry is partly applied.
    pub fn query(&self, operations: &[Operation], by: &Grant) -> LedgerQueryResult {
        self.run_query(operations, by, Some(self.date()))
    }

    /// Like [`Ledger::query`], but lists do not wait for transactions that were prepared after `requested_at`.
    ///
    /// # Panics
    /// If an entry is partly applied.
    pub fn query_as_of(&self, operations: &[Operation], by: &Grant, requested_at: Date) -> LedgerQueryResult {
        self.run_query(operations, by, Some(requested_at))
    }

    /// As [`Ledger::query`], but ignores in-doubt transactions: returns the values from before they were prepared.
    ///
    /// # Panics
    /// If an entry is partly applied.
    pub fn peek(&self, operations: &[Operation], by: &Grant) -> LedgerQueryResult {
        self.run_query(operations, by, None)
    }

    fn run_query(&self, operations: &[Operation], by: &Grant, requested_at: Option<Date>) -> LedgerQueryResult {
        assert!(self.entry.is_none(), "a state is read between two entries");
        if planted!(Bug::ReadUnchecked => false, else AccessCheck::cross_group(self, by).denies_any(operations)) {
            return LedgerQueryResult::Denied;
        }
        self.state.view().run_query(operations, by, requested_at)
    }

    /// The outcome of an id or name, for a user.
    ///
    /// # Errors
    /// If the id belongs to another group, or the user may not know it.
    pub fn outcome_for(
        &self,
        txn: TxnId,
        name: Option<&TxnName>,
        by: &Grant,
    ) -> Result<Option<Outcome>, RefusalReason> {
        if self.shards.lookup(txn.first) == AccountLookup::Remote {
            return Err(RefusalReason::Moved);
        }
        AccessCheck::single_group(self, by).id(Permission::Read, txn, name)?;
        Ok(self.view().outcome(txn))
    }

    /// Begins to compute the totals of the current state.
    ///
    /// # Panics
    /// If an entry is partly applied.
    pub fn scan_totals(&mut self) -> Box<TotalsScan> {
        self.between_entries().scan_totals()
    }

    /// Freezes the current state. Costs a few instructions per chunk of rows; while the snapshot exists, a chunk is
    /// copied or packed before its first change.
    ///
    /// # Panics
    /// If an entry is partly applied.
    pub fn snapshot(&mut self) -> Snapshot {
        self.between_entries().snapshot()
    }

    /// Whether the history has obsolete rows that garbage collection has yet to remove.
    pub fn needs_gc(&self) -> bool {
        history::gc::is_needed(&self.state.history)
    }

    /// Whether the group is the source or the target of a move.
    pub fn has_moves(&self) -> bool {
        !self.state.moves.departures.is_empty() || !self.state.moves.arrivals.is_empty()
    }

    /// Starts garbage collection of the history if it is due and not yet running.
    pub fn begin_gc(&mut self) {
        let end = self.state.history.end();
        history::gc::begin(&mut self.state.history, end);
    }

    /// Takes one step of garbage collection, or returns `None` if none is running. Writes no file larger than
    /// `free_bytes`.
    pub fn gc_step(&mut self, free_bytes: u64) -> Option<GcStep> {
        history::gc::step(&mut self.state.history, self.state.clock.applied, free_bytes)
    }

    /// Begins the next round of copying a shard, with its current state.
    ///
    /// # Panics
    /// If an entry is partly applied, the export is [within a round](MoveExport::is_in_round), or the shard is not
    /// here.
    pub fn begin_round(&mut self, export: &mut MoveExport) {
        export.begin_round(self.between_entries());
    }

    /// Flips a bit of the first account's balance, like faulty memory: for tests of the checks that must detect it.
    pub fn corrupt_balance(&mut self) {
        self.state.corrupt_balance();
    }

    /// Changes the result of the last entry, like a build that ignores the group's format version.
    #[cfg(any(feature = "planted", debug_assertions))]
    pub fn end_entry_differently(&mut self) {
        // Any replicated value would do. This counter is part of the state's digest, and moves no money.
        let arrivals = self.state.admission.queue().arrivals();
        self.state.admission.load_arrivals(arrivals.saturating_add(1));
    }

    /// The last leaders whose first entries are applied.
    pub fn lineage(&self) -> &Lineage {
        &self.state.clock.lineage
    }
}

/// Shows what distinguishes two states, not their rows, which the digest covers.
impl fmt::Debug for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let totals = self.view().totals();
        let mut text = f.debug_struct("Ledger");
        text.field("group", &self.shards.group()).field("applied", &self.applied()).field("date", &self.date());
        text.field("busy", &self.entry.as_ref().map(|_| self.last_work)).field("posted", &totals.posted);
        text.field("digest", &format_args!("{:032x}", totals.digest)).finish()
    }
}

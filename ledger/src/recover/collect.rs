//! The first step of a recovery: turns a replica, or a backup, into a [`Salvage`] and its [`SalvageBlock`]s.
//!
//! A replica's log ends with a *tail*: entries that it has accepted, but does not know to be chosen. The collector
//! applies those too, and records the state both before and after them, because only the merge can decide whether they
//! count.
//!
//! # Invariants
//!
//! - The applied commands are a prefix of the log. The collector stops at an entry that is damaged or panics, and never
//!   skips it.
//! - A block of rows comes either entirely from the tail, or entirely from before it.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use drachma_protocol::ids::{Ballot, ClusterId, GroupId, Incarnation, NodeId, ShardId, Slot, TxnId};
use drachma_protocol::log::lineage::{Leadership, LogMark};
use drachma_protocol::log::record::{RecoveredLog, RememberedAck};
use drachma_protocol::message::changes::{PAGE_BYTES, StreamOrigin};
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::model::{
    Account, Change, ChangeContent, Key, KeyEntry, KeyParts, Posting, PostingKind, Sides, Transfer, UserName,
};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Moment, Timestamp};
use drachma_protocol::wire::codec::{wire_enum, wire_struct};

use crate::Ledger;
use crate::backup::chain::{BackupPart, BackupTip};
use crate::backup::{Replay, ReplayError};
use crate::lsm::RowDevice;
use crate::lsm::dates::TimestampRange;
use crate::salvage::{KeyTable, LostRows, SalvagedRow, StateSalvager, StateSummary};
use crate::shards::key_changes::KeysVersion;

/// The data collected from one replica or backup. Its rows, keys and accounts are stored separately, in numbered
/// [`SalvageBlock`]s.
#[derive(Clone, Debug, PartialEq)]
pub struct Salvage {
    pub cluster: ClusterId,
    /// The state before its first change.
    pub origin: StreamOrigin,
    /// The replica's Paxos state. `None` for a backup, and for a salvage that only carries a node's log marks.
    pub replica: Option<ReplicaLog>,
    /// `None` for a witness, or if the state cannot be loaded. The replica's log still counts as a vote.
    pub contents: Option<SalvagedState>,
    /// The log positions that its node or backup knows each group to have reached.
    pub marks: KnownLogMarks,
}
wire_struct!(Salvage { cluster, origin, replica, contents, marks });

/// Log positions that groups are known to have reached. A group that lacks one of them has been rolled back.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KnownLogMarks {
    /// Entries that were seen chosen.
    pub seen: Vec<(GroupId, LogMark)>,
    /// The marks that an operator has declared false.
    pub dismissed: Vec<(GroupId, LogMark)>,
    /// The lengths that voters are known to have acknowledged. A disk with less is an old copy.
    pub acknowledged: Vec<(GroupId, RememberedAck)>,
}
wire_struct!(KnownLogMarks { seen, dismissed, acknowledged });

impl KnownLogMarks {
    /// Adds what a replica of `group` has stored.
    pub fn add(&mut self, group: GroupId, log: &RecoveredLog) {
        self.seen.extend(log.claims.open().map(|claim| (group, claim.mark)));
        self.seen.extend(log.neighbours.iter().map(|other| (other.group, other.mark)));
        self.dismissed.extend(log.claims.dismissed_marks().into_iter().map(|mark| (group, mark)));
        self.acknowledged.extend(log.remembered.iter().map(|ack| (group, *ack)));
        // A witness has no state that shows its chosen entries. An election alone is no write.
        if let Some(leadership) = log.leadership.filter(|_| log.incarnation.is_witness())
            && log.chosen > leadership.slot.next()
        {
            self.seen.push((group, LogMark { leadership, length: log.chosen }));
        }
    }
}

impl Salvage {
    /// Whether a collector could have produced this salvage. Merging a malformed one could take unbounded memory.
    pub(super) fn is_well_formed(&self) -> bool {
        let rows = self.contents.iter().flat_map(|contents| &contents.rows);
        self.origin.is_valid() && rows.is_sorted_by(|one, next| one.number < next.number)
    }
}

/// What an election would learn about a replica.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ReplicaLog {
    pub group: GroupId,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The ballot under which its log was last accepted.
    pub accepted: Ballot,
    /// The number of entries that it knows to be chosen.
    pub chosen: Slot,
    pub length: Slot,
    /// The greatest length that it has accepted under that ballot. Entries that were only learned do not count.
    pub reached: Slot,
    /// Whether it may have acknowledged more than that.
    pub maybe_truncated: bool,
}
wire_struct!(ReplicaLog { group, node, incarnation, accepted, chosen, length, reached, maybe_truncated });

impl ReplicaLog {
    /// Summarises a log that was read from disk.
    pub fn new(group: GroupId, node: NodeId, log: &RecoveredLog) -> ReplicaLog {
        let RecoveredLog { incarnation, accepted, chosen, reached, maybe_truncated, .. } = *log;
        let length = Slot(chosen.0 + log.tail.len() as u64);
        ReplicaLog { group, node, incarnation, accepted, chosen, length, reached, maybe_truncated }
    }
}

/// The state of a replica, and an index of its blocks.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SalvagedState {
    /// The entry that could not be applied to its end, if there is one.
    pub stopped: Option<Slot>,
    /// The state after the entries that are known to be chosen, and were applied as a whole.
    pub(super) chosen: StateSummary,
    /// The state after all the others, which are the *tail*.
    pub(super) accepted: StateSummary,
    pub(super) rows: Vec<RowBlock>,
    /// For each shard, the older first: its keys before the tail, and after it if they differ.
    pub(super) keys: Vec<KeyCopy>,
    /// For a backup that ends within a gap of its keys: those that it may lack, or have with old values.
    pub(super) unknown_keys: Option<KeyParts>,
    pub(super) accounts: Vec<u64>,
    /// The slot of each leader's first entry since the snapshot, and the watermark before it.
    pub(super) elections: Vec<(Slot, Moment)>,
    /// Whether the collector stopped because the entry at `stopped`, or a row that it needs, is damaged.
    pub is_at_hole: bool,
    /// The rows that could not be read.
    pub lost: Vec<LostRows>,
}
wire_struct!(SalvagedState {
    stopped,
    chosen,
    accepted,
    rows,
    keys,
    unknown_keys,
    accounts,
    elections,
    is_at_hole,
    lost
});

/// Describes a [`SalvageBlock::Rows`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct RowBlock {
    pub(super) number: u64,
    pub(super) span: TimestampRange,
    /// Whether the tail has written its rows.
    pub(super) is_tail: bool,
}
wire_struct!(RowBlock { number, span, is_tail });

/// Describes the keys of a shard.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct KeyCopy {
    pub(super) shard: ShardId,
    pub(super) version: KeysVersion,
    pub(super) blocks: Vec<u64>,
    /// See [`KeyTable::gaps`].
    pub(super) gaps: Vec<(Timestamp, KeyParts)>,
    /// Whether it is from after the tail.
    pub(super) is_tail: bool,
}
wire_struct!(KeyCopy { shard, version, blocks, gaps, is_tail });

/// A piece of a salvage, about half a megabyte in size. Its last row may exceed that.
#[derive(Clone, Debug, PartialEq)]
pub enum SalvageBlock {
    /// Rows in the order of the replica's history, each with its sides in the group.
    Rows(Vec<SalvagedRow>),
    /// Keys of one shard, sorted.
    Keys(Vec<(Key, KeyEntry)>),
    /// Accounts, after the tail.
    Accounts(Vec<Account>),
}
wire_enum!(SalvageBlock { 1 => Rows, 2 => Keys, 3 => Accounts });

pub(super) fn pages(rows: impl IntoIterator<Item = (Key, KeyEntry)>) -> Vec<Vec<(Key, KeyEntry)>> {
    let mut pages = Vec::<Vec<_>>::new();
    let mut bytes_left = 0usize;
    for (key, entry) in rows {
        if bytes_left == 0 {
            pages.push(Vec::new());
            bytes_left = PAGE_BYTES;
        }
        bytes_left = bytes_left.saturating_sub(entry.row_bytes(&key));
        pages.last_mut().expect("a page was just begun").push((key, entry));
    }
    pages
}

/// Makes the blocks of a salvage, and their index.
#[derive(Default)]
struct BlockWriter {
    contents: SalvagedState,
    blocks: u64,
    before_tail: OpenBlock,
    tail: OpenBlock,
    /// The transaction of the last posting.
    current: PostingTransaction,
    /// How often each posting has been repeated within `current`.
    postings: BTreeMap<(Transfer, Sides), u32>,
}

/// Rows that do not fill a block yet.
#[derive(Default)]
struct OpenBlock {
    rows: Vec<SalvagedRow>,
    bytes: usize,
}

#[derive(Clone, Copy, Default, PartialEq)]
struct PostingTransaction {
    at: Timestamp,
    txn: TxnId,
    /// The ownership period. A move may bring the same rows to a group again, and those are copies.
    period: u64,
}

impl BlockWriter {
    fn open_block(&mut self, is_tail: bool) -> &mut OpenBlock {
        if is_tail { &mut self.tail } else { &mut self.before_tail }
    }

    fn write_block<E>(
        &mut self,
        block: &SalvageBlock,
        emit: &mut impl FnMut(&SalvageBlock) -> Result<(), E>,
    ) -> Result<u64, E> {
        emit(block)?;
        self.blocks += 1;
        Ok(self.blocks - 1)
    }

    /// Counts the identical postings of the same transaction that precede this row, so that the merge does not mistake
    /// them for copies of one posting.
    fn count_repeats(&mut self, row: &Change, period: u64) -> u32 {
        let ChangeContent::Posted(Posting { transfer, sides, kind: PostingKind::Within }) = row.what else { return 0 };
        let current = PostingTransaction { at: row.at.timestamp, txn: row.txn, period };
        if std::mem::replace(&mut self.current, current) != current {
            self.postings.clear();
        }
        *self.postings.entry((transfer, sides)).and_modify(|count| *count += 1).or_default()
    }

    fn write_row<E>(
        &mut self,
        mut row: SalvagedRow,
        period: u64,
        is_tail: bool,
        emit: &mut impl FnMut(&SalvageBlock) -> Result<(), E>,
    ) -> Result<(), E> {
        row.repeat = self.count_repeats(&row.change, period);
        let OpenBlock { rows, bytes } = self.open_block(is_tail);
        *bytes += row.change.bytes();
        rows.push(row);
        if *bytes >= PAGE_BYTES { self.flush(is_tail, emit) } else { Ok(()) }
    }

    fn flush<E>(&mut self, is_tail: bool, emit: &mut impl FnMut(&SalvageBlock) -> Result<(), E>) -> Result<(), E> {
        let rows = std::mem::take(self.open_block(is_tail)).rows;
        let timestamps = rows.iter().map(|row| row.change.at.timestamp);
        let Some((first, last)) = timestamps.clone().min().zip(timestamps.max()) else { return Ok(()) };
        let span = TimestampRange { first, last };
        let number = self.write_block(&SalvageBlock::Rows(rows), emit)?;
        self.contents.rows.push(RowBlock { number, span, is_tail });
        Ok(())
    }

    fn write_keys<E>(
        &mut self,
        tables: Vec<KeyTable>,
        is_tail: bool,
        emit: &mut impl FnMut(&SalvageBlock) -> Result<(), E>,
    ) -> Result<(), E> {
        for KeyTable { shard, version, rows, changes, gaps } in tables {
            for change in changes {
                self.write_row(change.into(), 0, is_tail, emit)?;
            }
            let blocks = pages(rows).into_iter().map(|page| self.write_block(&SalvageBlock::Keys(page), emit));
            let blocks = blocks.collect::<Result<_, E>>()?;
            self.contents.keys.push(KeyCopy { shard, version, blocks, gaps, is_tail });
        }
        Ok(())
    }

    fn finish<E>(mut self, emit: &mut impl FnMut(&SalvageBlock) -> Result<(), E>) -> Result<SalvagedState, E> {
        self.flush(false, emit)?;
        self.flush(true, emit)?;
        Ok(self.contents)
    }
}

/// A step of applying a log. The same ledger and entries always lead to the same steps.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct ApplyStep {
    pub slot: Slot,
    /// The number of its steps before this one.
    pub done: u64,
}

/// The parts of the state before the tail that go into the salvage.
struct BeforeTail {
    summary: StateSummary,
    end: HistoryCursor,
    keys: Vec<KeyTable>,
}

impl BeforeTail {
    fn from_ledger(ledger: &Ledger) -> BeforeTail {
        let salvager = StateSalvager::of(ledger);
        BeforeTail { summary: salvager.summary(), end: ledger.timeline().end(), keys: salvager.keys(|_, _| true) }
    }
}

/// Applies the rest of a replica's log to its snapshot. It writes no file, except to replace a damaged index.
pub struct Collector {
    ledger: Ledger,
    chosen: Slot,
    stop: Option<ApplyStep>,
    step: ApplyStep,
    has_stopped: bool,
    is_at_hole: bool,
    /// Above the timestamps of all rows in files.
    files_end: Timestamp,
    before: Option<BeforeTail>,
    elections: Vec<(Slot, Moment)>,
    /// The changes of keys in the tail.
    key_changes: Vec<Change>,
    /// For each shard and each user's queue, the number of the next change to collect.
    seen: BTreeMap<ShardId, BTreeMap<Option<UserName>, u64>>,
}

impl Collector {
    /// Starts from a snapshot or the initial state. `chosen` is the chosen length of the replica's log. Nothing is
    /// applied from `stop` onwards.
    pub fn new(ledger: Ledger, chosen: Slot, stop: Option<ApplyStep>) -> Collector {
        Collector {
            chosen: stop.map_or(chosen, |stop| chosen.min(stop.slot)),
            stop,
            step: ApplyStep { slot: ledger.applied(), done: 0 },
            has_stopped: false,
            is_at_hole: false,
            files_end: ledger.timeline().next().timestamp,
            before: None,
            elections: Vec::new(),
            key_changes: Vec::new(),
            seen: BTreeMap::new(),
            ledger,
        }
    }

    /// Applies nothing more, because of damage: the log lacks the entry that it [wants](Collector::next_slot), or its
    /// stop is the step at which another collector was [at a hole](Collector::is_at_hole).
    pub fn stop_at_hole(&mut self) {
        self.has_stopped = true;
        self.is_at_hole = true;
    }

    /// Whether damage has stopped the collector. If [`apply`](Collector::apply) has met an unreadable row, start over
    /// as after a panic. The row may hold the id of the command being applied, so guessing could pay twice.
    pub fn is_at_hole(&self) -> bool {
        self.is_at_hole
    }

    /// The state after the steps that it has applied.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The entry that it needs next; `None` once it has stopped.
    pub fn next_slot(&self) -> Option<Slot> {
        (!self.has_stopped).then_some(self.step.slot)
    }

    /// The next step; after a panic in [`apply`](Collector::apply), the one that has panicked.
    pub fn step(&self) -> ApplyStep {
        self.step
    }

    /// Applies the next entry, chosen or not. `device` takes the indexes that are rebuilt, which may not fit into
    /// memory: one damaged page replaces all runs of ids. Their files are deleted with the collector.
    ///
    /// # Errors
    /// Those of `device`. The entry is then half applied, so drop the collector.
    ///
    /// # Panics
    /// If the entry panics every replica. Begin again with its [`step`](Collector::step) as the stop: the commands
    /// before that may have been acknowledged, and nothing after it may be applied without it.
    pub fn apply<D: RowDevice>(&mut self, entry: Bytes, device: &mut D) -> Result<(), D::Error> {
        assert!(!self.has_stopped, "no entry is skipped");
        if self.before.is_none() && self.step.slot >= self.chosen {
            self.before = Some(BeforeTail::from_ledger(&self.ledger));
            self.collect_key_changes();
        }

        let is_at_stop = |step: ApplyStep| {
            let is_reached =
                |stop: ApplyStep| planted!(Bug::RecoverSkipsEntry => step.slot == stop.slot, else step == stop);
            self.stop.is_some_and(is_reached)
        };
        let mut outputs = Vec::new();
        self.has_stopped = is_at_stop(self.step);
        if self.has_stopped {
            return Ok(());
        }

        if Leadership::among(self.step.slot, [&entry]).next().is_some() {
            self.elections.push((self.step.slot, self.ledger.timeline().watermark()));
        }

        // Apply one step at a time, so that the collector can stop in the middle of an entry.
        let stop = self.stop;
        self.ledger.begin(self.step.slot, entry);
        loop {
            let is_finished = self.ledger.apply(1, &mut outputs);
            outputs.clear();
            self.step.done += 1;
            self.collect_key_changes();
            if is_finished {
                self.step = ApplyStep { slot: self.step.slot.next(), done: 0 };
                return Ok(());
            }
            self.has_stopped = stop == Some(self.step);
            if self.has_stopped {
                return Ok(());
            }
            if self.ledger.is_reading() && !self.read_pages(device)? {
                self.stop_at_hole();
                return Ok(());
            }
        }
    }

    /// Reads the pages that the entry waits for, or rebuilds their index. Returns false if they are lost.
    fn read_pages<D: RowDevice>(&mut self, device: &mut D) -> Result<bool, D::Error> {
        if self.ledger.files().awaited_file().is_none() {
            // The task of reading pages comes first. Rows are not flushed.
            self.ledger.next_task().iter().try_for_each(|task| task.execute(device))?;
        }
        while self.ledger.files().awaited_file().is_some() {
            let Some(task) = self.ledger.repairs().next_rebuild() else { return Ok(false) };
            task.execute(device)?;
            self.ledger.collect_finished();
        }
        Ok(true)
    }

    /// Runs after each step of the tail, because a later step may drop the changes.
    fn collect_key_changes(&mut self) {
        let Some(before) = &self.before else { return };
        let timeline = self.ledger.timeline();
        for shard in before.summary.shards.iter().map(|holding| holding.shard) {
            let Some(queues) = timeline.key_queues(shard) else { continue };
            // The changes that a shard has when it is first seen predate the tail. A queue that appears later belongs
            // to the tail.
            let is_known = self.seen.contains_key(&shard);
            let seen = self.seen.entry(shard).or_default();
            for queue in queues {
                let Range { start, end } = queue.numbers();
                let first = seen.insert(queue.user.cloned(), end).unwrap_or(if is_known { 0 } else { end });
                self.key_changes.extend(queue.changes(first.max(start)));
            }
        }
    }

    /// Passes all blocks to `emit`, which must number them from 0.
    ///
    /// # Errors
    /// Those of `emit`.
    pub fn finish<E>(self, mut emit: impl FnMut(&SalvageBlock) -> Result<(), E>) -> Result<SalvagedState, E> {
        let BeforeTail { summary, end, keys } = self.before.unwrap_or_else(|| BeforeTail::from_ledger(&self.ledger));
        let salvager = StateSalvager::of(&self.ledger);
        let mut writer = BlockWriter::default();
        writer.contents.chosen = summary;
        writer.contents.accepted = salvager.summary();
        writer.contents.stopped = self.has_stopped.then_some(self.step.slot);

        let mut lost = salvager.rows(end, |row, period, is_tail| writer.write_row(row, period, is_tail, &mut emit))?;
        // The index of the lost rows may be lost too, but they cannot be newer than the files that held them.
        for rows in &mut lost {
            rows.to = rows.to.min(Timestamp(self.files_end.0.saturating_sub(1)));
        }
        writer.contents.is_at_hole = self.is_at_hole;
        writer.contents.lost = lost;
        writer.contents.elections = self.elections;
        for change in self.key_changes {
            writer.write_row(change.into(), 0, true, &mut emit)?;
        }

        let mut accounts = salvager.accounts().peekable();
        while accounts.peek().is_some() {
            let block = SalvageBlock::Accounts(accounts.by_ref().take(PAGE_BYTES / size_of::<Account>()).collect());
            let number = writer.write_block(&block, &mut emit)?;
            writer.contents.accounts.push(number);
        }

        // Write a second copy of a shard's keys only if the tail has changed them.
        let versions: BTreeMap<_, _> = keys.iter().map(|table| (table.shard, table.version)).collect();
        writer.write_keys(keys, false, &mut emit)?;
        writer.write_keys(salvager.keys(|shard, version| versions.get(&shard) != Some(&version)), true, &mut emit)?;
        writer.finish(&mut emit)
    }
}

/// Turns a backup into a salvage that stands in for all groups, up to its end.
pub struct BackupCollector {
    books: Replay,
    layout: Layout,
    tip: BackupTip,
    writer: BlockWriter,
}

impl BackupCollector {
    /// Creates a collector that expects the backup's first part.
    pub fn new(origin: &StreamOrigin) -> BackupCollector {
        let books = Replay::new(origin);
        let layout = origin.layout.clone();
        BackupCollector { books, layout, tip: BackupTip::EMPTY, writer: BlockWriter::default() }
    }

    /// Adds the next part; `tip` is the state after it.
    ///
    /// # Errors
    /// Those of `emit`; if the part breaks a rule.
    pub fn add<E: From<ReplayError>>(
        &mut self,
        part: &BackupPart,
        tip: &BackupTip,
        mut emit: impl FnMut(&SalvageBlock) -> Result<(), E>,
    ) -> Result<(), E> {
        if let BackupPart::Changes(batch) = part {
            batch.transactions().try_for_each(|rows| self.books.apply(rows))?;
            let mut rows = batch.rows.iter().filter(|row| !matches!(row.what, ChangeContent::Key(_)));
            rows.try_for_each(|row| self.writer.write_row(row.clone().into(), 0, false, &mut emit))?;
        }
        self.tip = tip.clone();
        Ok(part.apply_keys_and_checks(tip, &mut self.books)?)
    }

    /// Passes the remaining blocks to `emit`.
    ///
    /// # Errors
    /// Those of `emit`.
    pub fn finish<E>(mut self, mut emit: impl FnMut(&SalvageBlock) -> Result<(), E>) -> Result<SalvagedState, E> {
        let watermark = Moment { date: self.tip.complete, timestamp: self.tip.end };
        self.writer.contents.unknown_keys = (!self.tip.has_keys_at(self.tip.end)).then_some(self.books.lost);
        self.writer.contents.chosen = StateSummary { watermark, next: watermark, ..StateSummary::default() };
        self.writer.contents.accepted = self.writer.contents.chosen.clone();
        let last = Timestamp(watermark.timestamp.0.saturating_sub(1));
        // A backup has the values of keys but none of their changes, so each table has one gap that covers all time.
        let empty = |shard| KeyTable {
            shard: ShardId(shard),
            version: KeysVersion { newest: last, changes: u64::MAX },
            rows: Vec::new(),
            changes: Vec::new(),
            gaps: vec![(last, KeyParts::default())],
        };
        let mut tables: Vec<KeyTable> = (0..self.layout.shards() as u16).map(empty).collect();
        for (key, entry) in self.books.keys {
            tables[usize::from(self.layout.shard_of_key(&key).0)].rows.push((key, entry));
        }
        self.writer.write_keys(tables, false, &mut emit)?;
        self.writer.finish(&mut emit)
    }
}

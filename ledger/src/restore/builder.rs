//! Writes the history and the snapshots of one restored group.

use std::sync::Arc;

use drachma_protocol::format::{FORMAT, OLDEST};
use drachma_protocol::ids::{GroupId, ShardId, Slot, TxnId};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::model::{
    Change, ChangeContent, Checksums, Outcome, OutcomeChange, PostedTransfer, Posting, PostingKind, Reason, Sides,
    Transfer,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Date;
use smallvec::SmallVec;

use super::tables::{self, PERIOD};
use super::{GroupCheckpoint, GroupRows, RestoreError, RestoreFault, RestoreManifest, RestoreTarget, UNFOUNDED};
use crate::backup::Replay;
use crate::history::balances::{self, BalanceRow};
use crate::history::holes::HistoryFileSet;
use crate::history::outcomes::{self, OutcomeRow};
use crate::history::posted::{self, PostedRow};
use crate::history::row_owners::{OwnedShard, RowOwners};
use crate::history::transitions::{self, TransitionRow};
use crate::lsm::{RowDevice, catch_holes};
use crate::snapshot::file::{self, LedgerSetup, LoadError, SnapshotDevice, SnapshotName};
use crate::state::LedgerState;
use crate::users::Stamp;
use crate::{Genesis, Ledger, LedgerLimits, RESTORED_SLOT};

// The format version is stored with the members, which a restored group only gets from its first leader.
const _: () =
    assert!(FORMAT == OLDEST, "a restored snapshot counts as the oldest format, so it must record a newer one");

/// The number of changes whose ids are looked up together, so that their cache misses overlap.
const LOOKUP_BATCH: usize = 32;

/// Builds one group. It needs as much memory as a replica's history. After an error it must be dropped.
pub struct GroupBuilder {
    /// Has the history, its users and its latest date, but no shard.
    state: LedgerState,
    shards: Vec<ShardId>,
    /// The negated effect of all rows so far.
    undone: Checksums,
    seed: u64,
    parts: usize,
}

/// A group whose snapshot is written and checked.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RestoredGroup {
    pub group: GroupId,
    /// The digest of its state, including its history. It is the same on every machine.
    pub digest: u128,
    /// The checksum of the outcomes in its history.
    outcomes: u128,
}

/// Checks that the groups' histories together have exactly the outcomes of the books. The books have only one sum of
/// them, so this passes if other machines build some of the shards.
///
/// # Errors
/// If they differ.
pub fn check_outcomes(target: &RestoreTarget, books: &Replay, groups: &[RestoredGroup]) -> Result<(), RestoreFault> {
    let has_all_shards = target.map.owners.iter().all(|owner| target.groups.contains(owner));
    let sum = groups.iter().map(|group| group.outcomes).fold(0, u128::wrapping_add);
    if has_all_shards && sum != books.outcome_sum() { Err(RestoreFault::Differs("outcomes")) } else { Ok(()) }
}

impl GroupBuilder {
    /// A builder without rows. `seed` is for the hash tables.
    pub fn new(target: &RestoreTarget, group: GroupId, seed: u64) -> GroupBuilder {
        let state = LedgerState::initial(seed, &checkpoint_genesis(target, group), target.parts);
        GroupBuilder::with_state(state, target, seed)
    }

    fn with_state(mut state: LedgerState, target: &RestoreTarget, seed: u64) -> GroupBuilder {
        let shards = target.map.shards_of(state.shards.group());
        let mut row_owners = RowOwners::clone(state.history.row_owners());
        for shard in &shards {
            row_owners.shards[usize::from(shard.0)] = Some(OwnedShard { period: PERIOD, moved_out: Arc::default() });
        }
        state.history.set_row_owners(row_owners, Slot(0));
        GroupBuilder { state, shards, undone: Checksums::default(), seed, parts: target.parts }
    }

    /// Continues from the manifest's checkpoint, if it has one. Reads the indexes of all history files, and all pages
    /// of a thirtieth of them.
    ///
    /// # Errors
    /// If a device fails, or a file is damaged, missing, or not the one that the manifest names.
    pub fn open<D: SnapshotDevice<Error: From<H::Error>>, H: RowDevice>(
        snapshots: &mut D,
        files: &mut H,
        manifest: &RestoreManifest,
        group: GroupId,
        seed: u64,
    ) -> Result<GroupBuilder, RestoreError<D::Error>> {
        let target = manifest.target();
        let Some(slot) = manifest.slot() else { return Ok(GroupBuilder::new(target, group, seed)) };
        let checkpoint = manifest.checkpoint_of(group).ok_or(RestoreFault::DamagedManifest)?;
        let mut ledger = load(
            snapshots,
            files,
            slot,
            LedgerSetup { seed, genesis: &checkpoint_genesis(target, group), parts: target.parts },
        )?;
        if ledger.snapshot().digest() != checkpoint.digest {
            return Err(RestoreFault::OtherSnapshot(group).into());
        }
        ledger.files().scrub(|number| manifest.scrubs(number));
        check_files(&ledger)?;

        let mut builder = GroupBuilder::with_state(ledger.state, target, seed);
        builder.undone = checkpoint.undone;
        for (shard, rows) in builder.shards.iter().zip(&checkpoint.shard_rows) {
            builder.state.history.set_rows_of(*shard, *rows);
        }
        Ok(builder)
    }

    /// Appends the group's next rows, and writes the files that they complete.
    ///
    /// # Errors
    /// If the device fails, an id has an outcome already, or a damaged file might hide one.
    pub fn add<H: RowDevice>(&mut self, files: &mut H, rows: GroupRows) -> Result<(), RestoreError<H::Error>> {
        let group = self.state.shards.group();
        catch_holes(|| self.add_changes(&rows.changes)).map_err(|_| RestoreFault::DamagedHistory(group))??;
        let LedgerState { history, clock, .. } = &mut self.state;
        for row in rows.balances {
            balances::import(history, BalanceRow { period: PERIOD.number, ..row });
        }
        clock.date = clock.date.max(rows.date);
        while let Some(task) = history.next_task() {
            task.execute(files).map_err(RestoreError::Device)?;
            history.collect_finished();
        }
        Ok(())
    }

    fn add_changes(&mut self, changes: &[Change]) -> Result<(), RestoreFault> {
        let mut named = NamedPostings::default();
        for batch in changes.chunks(LOOKUP_BATCH) {
            let ids: SmallVec<TxnId, LOOKUP_BATCH> = batch.iter().filter_map(decided_id).collect();
            self.state.history.posted().warm_for_lookup(&ids);
            self.state.history.outcomes().warm_for_lookup(&ids);
            for change in batch {
                named.add(change);
                self.add_change(change, &named)?;
            }
        }
        Ok(())
    }

    fn add_change(&mut self, change: &Change, named: &NamedPostings) -> Result<(), RestoreFault> {
        let LedgerState { history, users, .. } = &mut self.state;
        if let Some(id) = decided_id(change)
            && history.find(id).is_some()
        {
            return Err(RestoreFault::SecondOutcome(id));
        }
        let stamp = Stamp::new(change.at, users.number(change.by.as_ref()), change.txn);
        match &change.what {
            ChangeContent::Posted(posting) => posted::add(history, posted_row(posting, stamp)),
            // A conflict is the answer to an id that has another outcome.
            ChangeContent::Outcome(decided) if decided.outcome == Outcome::Rejected(Reason::IdConflict) => {
                return Err(RestoreFault::SecondOutcome(decided.id));
            }
            ChangeContent::Outcome(decided) => {
                outcomes::import(history, decided.id, outcome_row(decided, named, stamp), decided.record.as_ref());
            }
            ChangeContent::Transition(transition) => {
                let transition = (**transition).clone();
                transitions::import(history, &TransitionRow { transition, stamp, period: PERIOD.number });
            }
            ChangeContent::Key(_) => {}
        }
        self.undone.undo(change);
        Ok(())
    }

    /// Makes the rows so far durable, in a snapshot at the manifest's [next slot](RestoreManifest::next_slot).
    ///
    /// # Errors
    /// If the device fails, or a file is damaged.
    pub fn checkpoint<D: SnapshotDevice>(
        &mut self,
        snapshots: &mut D,
        slot: Slot,
    ) -> Result<GroupCheckpoint, RestoreError<D::Error>> {
        self.state.clock.applied = slot;
        let digest = write(snapshots, &mut self.state)?;
        let shard_rows = self.shards.iter().map(|shard| self.state.history.rows_of(*shard)).collect();
        Ok(GroupCheckpoint { group: self.state.shards.group(), digest, undone: self.undone, shard_rows })
    }

    /// Lets the group continue from `today`, if the backup has later dates. Call it after the last rows.
    ///
    /// Such dates come from clocks that were ahead, perhaps in one group only. Continuing from them would end every
    /// hold that is due until then, and misdate new payments for twice as long as the clocks were ahead. A group may
    /// have rows beyond its date, as after any transaction with a group that is ahead. But payments without an
    /// effective date must stay out of closed periods, so the date never falls below a closing.
    pub fn limit_date(&mut self, today: Date, books: &Replay) {
        let earliest = books.accounts().map(|account| account.controls.closed_before).fold(today, Date::max);
        self.state.clock.date = self.state.clock.date.min(earliest);
    }

    /// The group's state at the cut of the genesis' last ancestor, without a snapshot. `books` are those at that cut.
    ///
    /// # Errors
    /// If the group cannot take its part of them.
    ///
    /// # Panics
    /// Unless the genesis is that of this group in a restored cluster with the target's map.
    pub fn into_ledger(self, genesis: &Genesis, capacity: Capacity, books: &Replay) -> Result<Ledger, RestoreFault> {
        assert_eq!(genesis.map.shards_of(genesis.group), self.shards, "the history is that of these shards");
        let LedgerState { users, history, clock, .. } = self.state;
        let mut state = LedgerState { users, history, ..LedgerState::initial(self.seed, genesis, self.parts) };
        state.clock.applied = RESTORED_SLOT;
        tables::attach_shards(&mut state, genesis, books)?;
        tables::check_capacity(&state, capacity)?;
        tables::raise_clocks_and_fences(&mut state, genesis, books, clock.date);
        Ok(state.into())
    }

    /// Writes the snapshot with which the group's replicas start, at [`RESTORED_SLOT`]. Then loads it as they will, and
    /// compares it with the books. The last checkpoint stays valid.
    ///
    /// # Errors
    /// As [`into_ledger`](Self::into_ledger); if a device fails, or the snapshot is wrong. It must not be used then.
    ///
    /// # Panics
    /// As [`into_ledger`](Self::into_ledger).
    pub fn finish<D: SnapshotDevice<Error: From<H::Error>>, H: RowDevice>(
        self,
        snapshots: &mut D,
        files: &mut H,
        genesis: &Genesis,
        capacity: Capacity,
        books: &Replay,
    ) -> Result<RestoredGroup, RestoreError<D::Error>> {
        let GroupBuilder { undone, seed, parts, .. } = self;
        let mut built = self.into_ledger(genesis, capacity, books)?;
        let digest = write(snapshots, &mut built.state)?;
        // The machine may have memory for only one copy.
        drop(built);

        let mut loaded = load(snapshots, files, RESTORED_SLOT, LedgerSetup { seed, genesis, parts })?;
        check_files(&loaded)?;
        tables::compare(&mut loaded, genesis, books, undone)?;
        let outcomes = undone.outcomes.wrapping_neg();
        Ok(RestoredGroup { group: genesis.group, digest, outcomes })
    }
}

/// The genesis of checkpoints. It has nothing that may change before the restore finishes.
fn checkpoint_genesis(target: &RestoreTarget, group: GroupId) -> Genesis {
    let map = ShardMap { owners: vec![GroupId::NONE; target.map.owners.len()], ..target.map.clone() };
    Genesis { group, map, accounts: 0, initial_balance: 0, limits: LedgerLimits::default(), ancestors: Vec::new() }
}

/// Fails if any read has found damage. A builder has no peer to repair it from.
fn check_files(state: &LedgerState) -> Result<(), RestoreFault> {
    let is_intact = HistoryFileSet(&state.history).holes().is_empty();
    if is_intact { Ok(()) } else { Err(RestoreFault::DamagedHistory(state.shards.group())) }
}

/// Writes a snapshot, and returns its digest.
fn write<D: SnapshotDevice>(snapshots: &mut D, state: &mut LedgerState) -> Result<u128, RestoreError<D::Error>> {
    check_files(state)?;
    let group = state.shards.group();
    let snapshot = state.snapshot();
    let digest = snapshot.digest();
    match file::write(snapshots, UNFOUNDED, group, snapshot).map_err(RestoreError::Device)? {
        Some(_) => Ok(digest),
        None => Err(RestoreFault::DamagedHistory(group).into()),
    }
}

fn load<D: SnapshotDevice<Error: From<H::Error>>, H: RowDevice>(
    snapshots: &mut D,
    files: &mut H,
    slot: Slot,
    setup: LedgerSetup<'_>,
) -> Result<Ledger, RestoreError<D::Error>> {
    let group = setup.genesis.group;
    let name = SnapshotName { cluster: UNFOUNDED, group, slot };
    file::load(snapshots, files, name, setup, FORMAT).map_err(|error| match error {
        LoadError::Device(error) => RestoreError::Device(error),
        LoadError::Snapshot(error) => RestoreFault::DamagedSnapshot(group, error).into(),
    })
}

/// The id to which a row gives its outcome in this group, if any.
fn decided_id(change: &Change) -> Option<TxnId> {
    match &change.what {
        ChangeContent::Posted(posting) if posting.kind == PostingKind::Alone && posting.sides != Sides::Credit => {
            Some(TxnId::from(&posting.transfer))
        }
        ChangeContent::Outcome(decided) => Some(decided.id),
        _ => None,
    }
}

fn posted_row(&Posting { transfer, sides, kind }: &Posting, stamp: Stamp) -> PostedRow {
    let transaction = (kind == PostingKind::Within).then_some(stamp.txn);
    PostedRow {
        posted: PostedTransfer { transfer, sides, posted_at: stamp.date, transaction },
        is_outcome: kind == PostingKind::Alone,
        by: stamp.by,
        period: PERIOD.number,
        lead: stamp.moment().lead(),
    }
}

/// The transfers that the current transaction has posted, if it has a name. A backup does not say which outcomes are
/// reversals, but it has a transaction's postings right before its outcomes.
#[derive(Default)]
struct NamedPostings {
    txn: TxnId,
    transfers: Vec<Transfer>,
}

impl NamedPostings {
    fn add(&mut self, change: &Change) {
        if change.txn != self.txn {
            self.txn = change.txn;
            self.transfers.clear();
        }
        if let ChangeContent::Posted(posting) = &change.what
            && change.txn.first.is_name_home()
        {
            self.transfers.push(posting.transfer);
        }
    }

    /// Whether an outcome is that of one of the transfers. A capture is posted, too, but has another digest.
    fn include(&self, decided: &OutcomeChange) -> bool {
        let is_own =
            |transfer: &Transfer| TxnId::from(transfer) == decided.id && Some(transfer.digest()) == decided.digest;
        self.transfers.iter().any(is_own)
    }
}

fn outcome_row(decided: &OutcomeChange, named: &NamedPostings, stamp: Stamp) -> OutcomeRow {
    OutcomeRow {
        digest: decided.digest.unwrap_or_default(),
        matches_any: decided.digest.is_none(),
        outcome: decided.outcome,
        at: stamp.moment(),
        within: (stamp.txn != decided.id).then_some(stamp.txn),
        posted: 0,
        records: 0,
        by: stamp.by,
        is_pinned: false,
        period: PERIOD.number,
        blame: decided.blame,
        footprint: None,
        is_reversal: named.include(decided),
    }
}

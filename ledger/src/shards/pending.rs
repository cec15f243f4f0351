//! The open holds (pending transfers) of a shard.
//!
//! An open hold has a row in the shard of each of its accounts, so that the shards can move separately. Creating or
//! ending a hold locks it, so both rows change by one decision. When it ends, its rows leave memory, and a second
//! attempt to end it learns from the [history](crate::history::transitions) how it ended.
//!
//! Two accounts of one shard share a row. An account that moves takes its side along, and its new shard adds a row for
//! it. So a row is found by its id and side, and a shard may have two rows of one hold.
//!
//! A row keeps its position while it exists, so that a move can copy only the changes. A new row takes the first vacant
//! position. Empty chunks share their memory, so a node that is full of holds gets it back when they end.
//!
//! **Expiry** is decided only by the date of the debit account's group. If this group owns both accounts, the hold ends
//! at the beginning of an entry, like everything else that expires. Otherwise the group's coordinator begins a separate
//! transaction ([`Expire`](drachma_protocol::model::Expire)) that ends both rows. The amount stays reserved until that
//! is decided, but captures and releases are refused from the first entry at or after the expiry date. One that is
//! already prepared holds the lock, and is decided first.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::ops::RangeInclusive;
use std::sync::Arc;

use drachma_protocol::ids::{AccountId, ShardId, TransferId, TxnId};
use drachma_protocol::model::{PendingState, PendingTransfer, Sides, Transfer};
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::{Encode, to_vec, wire_struct};
use foldhash::quality::FixedState;

use super::accounts::SideChange;
use super::{Shard, Shards};
use crate::collections::arena::{Arena, FrozenArena};
use crate::collections::ordered::SortedIndex;
use crate::collections::usage::UsageByUser;
use crate::section::{InvalidRow, SectionRows};
use crate::users::UserNumber;

/// Rows per chunk, the unit of allocation and of copying after a snapshot.
pub(super) const CHUNK: usize = 64;

/// One of the two accounts of a pending transfer.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum HoldSide {
    Debit,
    Credit,
}

/// An open pending transfer with the group's additional data.
#[derive(Clone, Eq, PartialEq)]
pub(crate) struct PendingRow {
    /// The pending transfer, with its sides in this shard.
    pub(crate) pending: PendingTransfer,
    /// The date at which its expiry has to be handled; `None` if it never has to be.
    pub(crate) due_at: Option<Date>,
    /// The user who reserved the amount.
    pub(crate) by: UserNumber,
}
wire_struct!(PendingRow { pending, due_at, by });

/// The sort key of an account's holds: oldest first, and the same in every group.
pub(crate) type HoldRank = (Date, TxnId);

pub(crate) const ALL_RANKS: RangeInclusive<HoldRank> = (Date(0), TxnId { id: TransferId(0), first: AccountId(0) })
    ..=(Date(u64::MAX), TxnId { id: TransferId(u128::MAX), first: AccountId(u128::MAX) });

impl HoldSide {
    /// The side that an account has in the pending transfer with this identity.
    pub(crate) fn of(txn: TxnId, account: AccountId) -> HoldSide {
        if account == txn.first { HoldSide::Debit } else { HoldSide::Credit }
    }
}

impl PendingRow {
    pub(crate) fn txn(&self) -> TxnId {
        TxnId::from(&self.pending.transfer)
    }

    pub(crate) fn rank(&self) -> HoldRank {
        (self.pending.made_at, self.txn())
    }

    /// Its sides in this shard, each with its account.
    pub(crate) fn sides(&self) -> impl Iterator<Item = (HoldSide, AccountId)> + use<> {
        let PendingTransfer { transfer, sides, .. } = self.pending;
        let debit = (sides != Sides::Credit).then_some((HoldSide::Debit, transfer.debit));
        debit.into_iter().chain((sides != Sides::Debit).then_some((HoldSide::Credit, transfer.credit)))
    }

    /// The row with only one of its sides. The debit side alone expires.
    fn only(&self, side: HoldSide) -> PendingRow {
        match side {
            HoldSide::Debit => PendingRow { pending: self.pending.with_sides(Sides::Debit), ..*self },
            HoldSide::Credit => PendingRow { pending: self.pending.with_sides(Sides::Credit), due_at: None, ..*self },
        }
    }

    /// The row that an account takes along. It does not change while the account is frozen, although its expiry is
    /// postponed.
    pub(super) fn taken_by(&self, account: AccountId) -> PendingRow {
        let row = self.only(HoldSide::of(self.txn(), account));
        PendingRow { due_at: row.due_at.and(row.pending.expires_at), ..row }
    }

    /// How ending it changes each side. `amount` is `None` for a release, otherwise the amount to post, or `Some(None)`
    /// for all of it.
    pub(crate) fn ending(&self, amount: Option<Option<u128>>) -> SideChange {
        let reserved = self.pending.transfer.amount;
        let posts = amount.map_or(0, |part| part.unwrap_or(reserved).min(reserved));
        SideChange { grows: 0, posts, frees: reserved - posts }
    }

    fn hash(&self, position: u32) -> u128 {
        xxhash_rust::xxh3::xxh3_128(&to_vec(&(b'u', position, self)))
    }
}

/// A [`PendingRow`] as it is kept in memory: without the fields of its end, and without padding.
#[derive(Clone)]
pub(crate) struct StoredRow {
    id: TransferId,
    credit: AccountId,
    amount: u128,
    ledger: u32,
    code: u16,
    /// 0 if the hold never expires.
    expires_at: u64,
    /// Only the debit side has this date; 0 if there is none.
    due_at: u64,
    /// A bit each for having a timeout, an expiry and `due_at`.
    present: u8,
    sides: Sides,
    shared: Arc<SharedHoldFields>,
}
// With the counts of an `Arc`, both are sizes of the allocator's blocks.
const _: () = assert!(size_of::<Option<StoredRow>>() <= 80 && size_of::<SharedHoldFields>() <= 112);

/// The fields that are the same in the rows of both sides, and usually in all legs that a transaction holds from one
/// account. Rows share them where they can; no result depends on that.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) struct SharedHoldFields {
    debit: AccountId,
    user_data: UserData,
    begun_by: TxnId,
    effective_at: Date,
    made_at: Date,
    /// 0 if there is none.
    timeout: u64,
    by: UserNumber,
}

#[derive(Clone, Copy, Eq, PartialEq)]
#[repr(Rust, packed(4))]
struct UserData(u128, u64, u32);

impl StoredRow {
    /// Packs a row. Reuses the shared fields in `last` if they are equal, and otherwise replaces them.
    fn of(PendingRow { pending, due_at, by }: &PendingRow, last: &mut Option<Arc<SharedHoldFields>>) -> StoredRow {
        let PendingTransfer { transfer, sides, made_at, timeout, expires_at, begun_by, .. } = *pending;
        let Transfer {
            id,
            debit,
            credit,
            amount,
            ledger,
            code,
            user_data_128,
            user_data_64,
            user_data_32,
            effective_at,
        } = transfer;
        let optional = [timeout.map(|span| span.0), expires_at.map(|date| date.0), due_at.map(|date| date.0)];
        let present = (0..3).map(|index| u8::from(optional[index].is_some()) << index).sum();
        let [timeout, expires_at, due_at] = optional.map(Option::unwrap_or_default);
        let user_data = UserData(user_data_128, user_data_64, user_data_32);
        let own = SharedHoldFields { debit, user_data, begun_by, effective_at, made_at, timeout, by: *by };
        let shared = last.take().filter(|last| **last == own).unwrap_or_else(|| Arc::new(own));
        *last = Some(Arc::clone(&shared));
        StoredRow { id, credit, amount, ledger, code, expires_at, due_at, present, sides, shared }
    }

    fn txn(&self) -> TxnId {
        TxnId { id: self.id, first: self.shared.debit }
    }

    pub(crate) fn row(&self) -> PendingRow {
        let StoredRow { id, credit, amount, ledger, code, expires_at, due_at, present, sides, ref shared } = *self;
        let SharedHoldFields { debit, user_data, begun_by, effective_at, made_at, timeout, by } = **shared;
        let UserData(user_data_128, user_data_64, user_data_32) = user_data;
        let optional = [timeout, expires_at, due_at];
        let [timeout, expires_at, due_at] =
            [0, 1, 2].map(|index| (present >> index & 1 == 1).then_some(optional[index]));
        let transfer = Transfer {
            id,
            debit,
            credit,
            amount,
            ledger,
            code,
            user_data_128,
            user_data_64,
            user_data_32,
            effective_at,
        };
        let pending = PendingTransfer {
            transfer,
            sides,
            made_at,
            timeout: timeout.map(Span),
            expires_at: expires_at.map(Date),
            state: PendingState::Open,
            ended_at: None,
            posted: 0,
            begun_by,
            ended_by: None,
        };
        PendingRow { pending, due_at: due_at.map(Date), by }
    }
}

type StoredRows = Arena<Option<StoredRow>, CHUNK>;

/// The rows of a shard by position, as of one moment; `None` at a vacant one.
pub(super) type FrozenRows = FrozenArena<Option<StoredRow>, CHUNK>;

/// The row at a position of a frozen table, unless that is vacant or beyond its end.
pub(super) fn frozen_row(rows: &FrozenRows, position: usize) -> Option<PendingRow> {
    (position < rows.len()).then(|| rows.at(position).as_ref().map(StoredRow::row))?
}

fn stored(rows: &StoredRows, position: u32) -> &StoredRow {
    rows.at(position as usize).as_ref().expect("the indexes only have the positions of rows")
}

/// An entry of the indexes: one side of the row at a position. `entry / 2` is the position, and `entry % 2` the side.
fn entry(position: u32, side: HoldSide) -> u32 {
    position * 2 + side as u32
}

/// The sort key of an entry in the index by account.
fn account_key(rows: &StoredRows, entry: u32) -> (AccountId, HoldRank) {
    let row = stored(rows, entry / 2);
    (if entry % 2 == HoldSide::Debit as u32 { row.shared.debit } else { row.credit }, (row.shared.made_at, row.txn()))
}

/// The sort key of a row in the index of expiries.
fn due_key(rows: &StoredRows, position: u32) -> (Date, u32) {
    (Date(stored(rows, position).due_at), position)
}

/// The amounts on hold in a ledger.
#[derive(Clone, Copy, Default)]
pub(crate) struct HeldTotals {
    /// The amounts of the debit sides, modulo 2^128.
    pub(crate) debits: u128,
    /// The amounts of the credit sides, modulo 2^128.
    pub(crate) credits: u128,
    pub(crate) sides: u64,
}

/// The vacant positions of a table.
#[derive(Clone, Default)]
struct Vacancies {
    /// For each chunk that has any: a bit for each position.
    masks: BTreeMap<u32, u64>,
    len: usize,
    /// The chunk that has lost its last row most recently. It keeps its memory, or a single hold that begins and ends
    /// again and again would allocate a chunk each time.
    emptied: Option<u32>,
    /// The rows of all other empty chunks.
    blank: Option<Arc<Vec<Option<StoredRow>>>>,
}
const _: () = assert!(CHUNK == u64::BITS as usize);

impl Vacancies {
    fn chunk_and_bit(position: u32) -> (u32, u64) {
        (position / u64::BITS, 1 << (position % u64::BITS))
    }

    fn first(&self) -> Option<u32> {
        self.masks.first_key_value().map(|(chunk, mask)| chunk * u64::BITS + mask.trailing_zeros())
    }

    /// Adds a position that is vacant in `rows`, and frees an empty chunk of them.
    fn insert(&mut self, position: u32, rows: &mut StoredRows) {
        let (chunk, bit) = Vacancies::chunk_and_bit(position);
        let mask = self.masks.entry(chunk).or_default();
        self.len += usize::from(*mask & bit == 0);
        *mask |= bit;
        if *mask != u64::MAX {
            return;
        }
        let earlier = self.emptied.replace(chunk);
        if let Some(earlier) = earlier.filter(|other| *other != chunk && self.masks.get(other) == Some(&u64::MAX)) {
            rows.replace_chunk(earlier as usize, self.blank.get_or_insert_with(|| Arc::new(vec![None; CHUNK])));
        }
    }

    /// Returns whether the position was vacant.
    fn remove(&mut self, position: u32) -> bool {
        let (chunk, bit) = Vacancies::chunk_and_bit(position);
        let Some(mask) = self.masks.get_mut(&chunk).filter(|mask| **mask & bit != 0) else { return false };
        *mask &= !bit;
        if *mask == 0 {
            self.masks.remove(&chunk);
        }
        self.len -= 1;
        true
    }
}

#[derive(Clone)]
pub(crate) struct PendingTransfers {
    /// Vacant positions at the end make no difference, so replicas and copies may differ in them.
    rows: StoredRows,
    // The remaining fields are derived from the rows.
    vacant: Vacancies,
    hasher: FixedState,
    /// Each [`entry`], preceded by a hash of its hold's id.
    by_id: BTreeSet<(u32, u32)>,
    /// Each entry, by [`account_key`].
    by_account: SortedIndex,
    /// The position of each row that expires, by [`due_key`].
    due: SortedIndex,
    held: BTreeMap<u32, HeldTotals>,
    user_sides: UsageByUser<UserNumber>,
    sum: u128,
    /// The fields that the next row will share if they equal its own: those of the previous row, or of its other side.
    pub(super) next_shared: Option<Arc<SharedHoldFields>>,
}

impl PendingTransfers {
    /// No pending transfers. `seed` is for the hashes.
    pub(crate) fn new(seed: u64) -> PendingTransfers {
        let (vacant, by_id, by_account, due, held) = Default::default();
        let hasher = FixedState::with_seed(seed);
        PendingTransfers {
            rows: Arena::new(),
            vacant,
            hasher,
            by_id,
            by_account,
            due,
            held,
            user_sides: UsageByUser::default(),
            sum: 0,
            next_shared: None,
        }
    }

    /// The row with one side of the pending transfer with this identity.
    pub(crate) fn get(&self, txn: TxnId, side: HoldSide) -> Option<PendingRow> {
        self.position(txn, side).map(|position| self.at(position))
    }

    /// A row of the pending transfer with this identity, that of the debit side first.
    pub(crate) fn any(&self, txn: TxnId) -> Option<PendingRow> {
        self.get(txn, HoldSide::Debit).or_else(|| self.get(txn, HoldSide::Credit))
    }

    /// The shared fields of the row with one side of a hold.
    pub(super) fn shared_fields(&self, txn: TxnId, side: HoldSide) -> Option<Arc<SharedHoldFields>> {
        self.position(txn, side).map(|position| Arc::clone(&stored(&self.rows, position).shared))
    }

    fn position(&self, txn: TxnId, side: HoldSide) -> Option<u32> {
        let hash = self.hasher.hash_one(txn) as u32;
        let mut entries = self.by_id.range((hash, 0)..=(hash, u32::MAX)).map(|(_, entry)| *entry);
        entries
            .find(|entry| entry % 2 == side as u32 && stored(&self.rows, entry / 2).txn() == txn)
            .map(|entry| entry / 2)
    }

    /// The rows of an account with these ranks, in order.
    pub(crate) fn of_account(
        &self,
        account: AccountId,
        ranks: RangeInclusive<HoldRank>,
    ) -> impl DoubleEndedIterator<Item = PendingRow> {
        let keys = ((account, *ranks.start()), (account, *ranks.end()));
        self.by_account.between(keys, |entry| account_key(&self.rows, entry)).map(|entry| self.at(entry / 2))
    }

    /// Takes the side of an account that leaves out of all its rows.
    pub(super) fn remove_account(&mut self, account: AccountId) {
        for txn in self.of_account(account, ALL_RANKS).map(|row| row.txn()).collect::<Vec<_>>() {
            let side = HoldSide::of(txn, account);
            let position = self.position(txn, side).expect("the row was just listed");
            let row = self.at(position);
            let rest = row.sides().find(|(other, _)| *other != side).map(|(other, _)| row.only(other));
            self.set(position, rest);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = PendingRow> {
        self.rows.from(0).flatten().map(StoredRow::row)
    }

    fn at(&self, position: u32) -> PendingRow {
        stored(&self.rows, position).row()
    }

    /// The number of sides in all rows.
    pub(crate) fn sides(&self) -> u64 {
        self.by_id.len() as u64
    }

    pub(super) fn sides_of(&self, user: UserNumber) -> usize {
        self.user_sides.used_by(user.owner())
    }

    pub(crate) fn len(&self) -> u64 {
        (self.rows.len() - self.vacant.len) as u64
    }

    /// The number of positions, including vacant ones.
    pub(super) fn positions(&self) -> u32 {
        i32::try_from(self.rows.len()).expect("a shard has fewer than 2^31 open pending transfers") as u32
    }

    /// The amounts on hold, by ledger.
    pub(crate) fn held(&self) -> &BTreeMap<u32, HeldTotals> {
        &self.held
    }

    /// The order-independent digest of all rows and their positions.
    pub(crate) fn sum(&self) -> u128 {
        self.sum
    }

    /// The first hold that is due to expire by `now`, with its due date and position.
    pub(crate) fn due(&self, now: Date) -> Option<(Date, u32, PendingTransfer)> {
        let (time, position) = due_key(&self.rows, self.due.first()?);
        (time <= now).then(|| (time, position, self.at(position).pending))
    }

    pub(crate) fn next_due(&self) -> Option<Date> {
        self.due.first().map(|position| due_key(&self.rows, position).0)
    }

    pub(super) fn insert(&mut self, row: PendingRow) {
        self.set(self.vacant.first().unwrap_or(self.positions()), Some(row));
    }

    pub(super) fn remove(&mut self, txn: TxnId, side: HoldSide) -> PendingRow {
        let position = self.position(txn, side).expect("a pending transfer ends only once");
        let row = self.set(position, None).expect("the indexes only have the positions of rows");
        // A chunk at a time, so that the last of a million rows does not free them all in one step.
        for _ in 0..CHUNK {
            if self.positions().checked_sub(1).is_none_or(|last| !self.vacant.remove(last)) {
                break;
            }
            self.rows.pop();
        }
        row
    }

    pub(super) fn set_due_at(&mut self, position: u32, date: Date) {
        self.set(position, Some(PendingRow { due_at: Some(date), ..self.at(position) }));
    }

    /// Replaces what is at a position, which may be the one after the last, and returns it.
    fn set(&mut self, position: u32, new: Option<PendingRow>) -> Option<PendingRow> {
        if position == self.positions() {
            self.rows.push(None);
        }
        let old = self.rows.at(position as usize).as_ref().map(StoredRow::row);
        if let Some(row) = &old {
            self.update_indexes(position, row, false);
        }
        *self.rows.at_mut(position as usize) = new.as_ref().map(|row| StoredRow::of(row, &mut self.next_shared));
        if let Some(row) = &new {
            self.update_indexes(position, row, true);
        }
        if new.is_some() {
            self.vacant.remove(position);
        } else {
            self.vacant.insert(position, &mut self.rows);
        }
        old
    }

    /// Adds the row at a position to the sums and indexes, or removes it.
    fn update_indexes(&mut self, position: u32, row: &PendingRow, is_added: bool) {
        const ONCE: &str = "a pending transfer begins once, and ends once";
        let change = |sum: &mut u128, by: u128| *sum = sum.wrapping_add(if is_added { by } else { by.wrapping_neg() });
        let Transfer { ledger, amount, .. } = row.pending.transfer;
        let hash = self.hasher.hash_one(row.txn()) as u32;
        change(&mut self.sum, row.hash(position));
        for (side, _) in row.sides() {
            assert!(!is_added || self.position(row.txn(), side).is_none(), "{ONCE}");
            let held = self.held.entry(ledger).or_default();
            let entry = entry(position, side);
            change(if side == HoldSide::Debit { &mut held.debits } else { &mut held.credits }, amount);
            let key = |entry| account_key(&self.rows, entry);
            if is_added {
                held.sides += 1;
                self.user_sides.add(row.by.owner(), 1);
                self.by_id.insert((hash, entry));
                self.by_account.insert(entry, key);
            } else {
                held.sides -= 1;
                self.user_sides.remove(row.by.owner(), 1);
                assert!(self.by_id.remove(&(hash, entry)), "{ONCE}");
                self.by_account.remove(entry, key);
            }
        }
        if row.due_at.is_some() {
            let key = |position| due_key(&self.rows, position);
            if is_added { self.due.insert(position, key) } else { self.due.remove(position, key) }
        }
    }

    /// Puts a row or a vacancy of a snapshot or of another group at its position: after the others, or in the place of
    /// an earlier one, which it returns.
    pub(super) fn load(&mut self, position: u64, row: Option<PendingRow>) -> Result<Option<PendingRow>, InvalidRow> {
        let position = u32::try_from(position).ok().filter(|position| *position <= self.positions());
        let position = position.ok_or("a pending transfer out of order")?;
        if let Some(row @ PendingRow { pending, due_at, .. }) = &row {
            if due_at.is_some() != pending.expires_at.is_some() {
                return Err("a pending transfer that is to be looked at and does not end by itself, or the reverse");
            }
            check_open(pending)?;
            if row.sides().any(|(side, _)| self.position(row.txn(), side).is_some_and(|other| other != position)) {
                return Err("a pending transfer twice");
            }
        }
        Ok(self.set(position, row))
    }

    /// A copy of the current rows, which shares their chunks.
    pub(super) fn freeze(&mut self) -> FrozenRows {
        // The remaining fields are derived from the rows.
        let PendingTransfers {
            rows,
            vacant: _,
            hasher: _,
            by_id: _,
            by_account: _,
            due: _,
            held: _,
            user_sides: _,
            sum: _,
            next_shared: _,
        } = self;
        rows.freeze()
    }
}

/// Checks that a hold from outside is one that the table can store.
pub(crate) fn check_open(pending: &PendingTransfer) -> Result<(), InvalidRow> {
    let end = (pending.state, pending.ended_at, pending.ended_by, pending.posted);
    if end != (PendingState::Open, None, None, 0) || pending.transfer.debit == pending.transfer.credit {
        return Err("a pending transfer that has ended, or with one account");
    }
    Ok(())
}

#[derive(Clone)]
pub(crate) struct PendingSnapshot(Vec<(ShardId, FrozenRows)>);

/// A row of a snapshot, or a vacant position. Within a shard, they are in the order of their positions.
pub(crate) type SnapshotRow = (ShardId, Option<PendingRow>);

impl PendingSnapshot {
    /// Captures the current pending transfers.
    pub(super) fn new(shards: &mut [Option<Shard>]) -> PendingSnapshot {
        let shards = shards.iter_mut().zip(0..).filter_map(|(shard, id)| Some((ShardId(id), shard.as_mut()?)));
        PendingSnapshot(shards.map(|(id, shard)| (id, shard.pending.freeze())).collect())
    }

    /// Captures the pending transfers of all shards of a group.
    pub(crate) fn of(shards: &mut Shards) -> PendingSnapshot {
        PendingSnapshot::new(&mut shards.own.0)
    }

    /// Removes and returns the last chunk of rows.
    pub(crate) fn pop(&mut self) -> Option<Arc<Vec<Option<StoredRow>>>> {
        loop {
            if let Some((_, rows)) = self.0.last_mut()?.1.pop() {
                return Some(rows);
            }
            self.0.pop();
        }
    }
}

impl SectionRows for PendingSnapshot {
    fn parts(&self) -> usize {
        self.0.len()
    }

    fn len(&self, part: usize) -> usize {
        self.0[part].1.len()
    }

    fn encode(&self, part: usize, row: usize, out: &mut Vec<u8>) {
        let (shard, rows) = &self.0[part];
        (shard, frozen_row(rows, row)).encode(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hold(id: u128) -> PendingRow {
        let debit = AccountId(1);
        let credit = AccountId(2);
        let transfer = Transfer { id: TransferId(id), debit, credit, amount: 1, ..Transfer::default() };
        let pending = PendingTransfer {
            transfer,
            sides: Sides::Both,
            made_at: Date(1),
            timeout: None,
            expires_at: None,
            state: PendingState::Open,
            ended_at: None,
            posted: 0,
            begun_by: TxnId::from(&transfer),
            ended_by: None,
        };
        PendingRow { pending, due_at: None, by: UserNumber::NONE }
    }

    fn allocated_chunks(table: &mut PendingTransfers) -> usize {
        let chunks: Vec<_> = table.freeze().into_chunks().collect();
        chunks.iter().map(Arc::as_ptr).collect::<BTreeSet<_>>().len()
    }

    #[test]
    fn rows_share_equal_fields_and_stay_as_they_were() {
        let mut table = PendingTransfers::new(1);
        let mut rows = [1, 2, 3].map(hold);
        rows[1].pending.transfer.credit = AccountId(7);
        rows[1].pending.transfer.amount = 9;
        rows[2].pending.transfer.user_data_32 = 1;
        for (row, date) in rows.iter_mut().zip([30, 10, 20].map(Date)) {
            row.pending.begun_by = hold(1).txn();
            row.pending.timeout = Some(Span(5));
            row.pending.expires_at = Some(date);
            row.due_at = Some(date);
            table.insert(row.clone());
        }
        let shared = rows.each_ref().map(|row| table.shared_fields(row.txn(), HoldSide::Debit).unwrap());
        assert!(Arc::ptr_eq(&shared[0], &shared[1]) && !Arc::ptr_eq(&shared[1], &shared[2]));
        assert!(table.iter().eq(rows));
        assert_eq!(table.next_due(), Some(Date(10)));
        table.set_due_at(1, Date(40));
        assert_eq!(table.due(Date(50)).map(|(date, position, _)| (date, position)), Some((Date(20), 2)));
    }

    #[test]
    fn holds_that_end_free_their_chunks_although_a_later_one_stays() {
        let last = 20 * CHUNK as u128;
        for ended in [(0..last).collect::<Vec<_>>(), (0..last).rev().collect::<Vec<_>>()] {
            let mut table = PendingTransfers::new(1);
            let mut loaded = PendingTransfers::new(1);
            for id in 0..=last {
                table.insert(hold(id));
            }
            let before = table.freeze();
            let sum = table.sum();
            for id in ended {
                assert!(table.remove(hold(id).txn(), HoldSide::Debit) == hold(id));
            }
            let after = table.freeze();
            for position in 0..after.len() {
                assert!(loaded.load(position as u64, frozen_row(&after, position)).is_ok());
                assert!(frozen_row(&before, position) == Some(hold(position as u128)));
            }
            for table in [&mut table, &mut loaded] {
                // The last hold's chunk, the one that was emptied last, and the shared one.
                assert_eq!((table.len(), allocated_chunks(table)), (1, 3));
                for id in 0..last {
                    table.insert(hold(id));
                }
                assert_eq!((table.sum(), allocated_chunks(table)), (sum, 21));
                assert!(table.iter().eq((0..=last).map(hold)));
            }
        }
    }
}

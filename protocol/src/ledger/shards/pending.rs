//! Two-phase transfers: reserved amounts, and how they end.
//!
//! A pending transfer has a permanent row in the shard of each of its accounts (hazard G25), so that a second attempt to end
//! it learns how it ended. Beginning or ending one locks it, so both rows change by one decision.
//!
//! Two accounts of one shard share a row. An account that moves takes its side along, and its host appends a row for it. So a
//! row is found by its id and side, and a shard may have two rows of a pending transfer.
//!
//! **Expiry** is decided only by the date of the debit account's group. If this group owns both accounts, the row ends
//! at the beginning of an entry, like everything else that expires. Otherwise the group's coordinator begins a separate
//! transaction ([`Expire`](crate::model::Expire)) that ends both rows. The amount stays reserved until that is decided,
//! but nothing else can end the transfer any more: from the first entry at or after the expiry date, posting or voiding
//! it is refused. A posting or voiding that is already prepared holds the lock, and is decided first.

use std::collections::{BTreeMap, BTreeSet};

use super::Shard;
use super::accounts::SideChange;
use crate::collections::arena::{Arena, Frozen};
use crate::collections::table::Table;
use crate::ids::{AccountId, ShardId, TxnId};
use crate::ledger::digest::RowHasher;
use crate::ledger::history::attribute::Attribute;
use crate::ledger::section::{Fault, Rows};
use crate::ledger::users::UserNumber;
use crate::lsm::attribute_index::{AttributeIndex, Indexed, RUN, Wanted};
use crate::model::{PendingState, PendingTransfer, Sides, Transfer};
use crate::time::Date;
use crate::wire::codec::{Encode, to_vec, wire_struct};

/// Rows per chunk, the unit of allocation and of copying after a snapshot.
pub(super) const CHUNK: usize = 64;

/// One of the two accounts of a pending transfer.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Side {
    Debit,
    Credit,
}

/// A pending transfer with the group's additional data.
#[derive(Clone, Eq, PartialEq)]
pub(crate) struct PendingRow {
    /// The pending transfer, with its sides in this shard.
    pub(crate) pending: PendingTransfer,
    /// The date at which its expiry has to be handled; `None` if it never has to be.
    pub(crate) look_at: Option<Date>,
    /// The user who reserved the amount.
    pub(crate) by: UserNumber,
    /// Whether its accounts have left the shard. Then it only keeps its position.
    pub(crate) is_gone: bool,
}
wire_struct!(PendingRow { pending, look_at, by, is_gone });

impl Indexed for &PendingRow {
    type Attribute = Attribute;

    fn attributes(&self) -> impl Iterator<Item = Attribute> {
        self.pending.attributes().filter(|_| !self.is_gone)
    }

    fn date(&self) -> Date {
        self.pending.date()
    }
}

impl PendingRow {
    /// Whether the amount is still reserved.
    pub(crate) fn is_open(&self) -> bool {
        self.pending.state == PendingState::Open && !self.is_gone
    }

    /// Its sides in this shard, each with its account.
    pub(crate) fn sides(&self) -> impl Iterator<Item = (Side, AccountId)> + use<> {
        let PendingTransfer { transfer, sides, .. } = self.pending;
        let debit = (!self.is_gone && sides != Sides::Credit).then_some((Side::Debit, transfer.debit));
        debit.into_iter().chain((!self.is_gone && sides != Sides::Debit).then_some((Side::Credit, transfer.credit)))
    }

    /// The row with only one of its sides. The debit side alone expires.
    fn only(&self, side: Side) -> PendingRow {
        let (sides, expires_at, look_at) = match side {
            Side::Debit => (Sides::Debit, self.pending.expires_at, self.look_at),
            Side::Credit => (Sides::Credit, None, None),
        };
        PendingRow { pending: PendingTransfer { sides, expires_at, ..self.pending }, look_at, ..*self }
    }

    /// The row that an account takes along. It does not change while the account is frozen, although its expiry is postponed.
    pub(super) fn taken_by(&self, account: AccountId) -> PendingRow {
        let row = self.only(if self.pending.transfer.debit == account { Side::Debit } else { Side::Credit });
        PendingRow { look_at: row.look_at.and(row.pending.expires_at), ..row }
    }

    /// How ending it changes each side. `amount` is `None` for a release, otherwise the amount to post, or `Some(None)`
    /// for all of it.
    pub(crate) fn ending(&self, amount: Option<Option<u128>>) -> SideChange {
        let reserved = self.pending.transfer.amount;
        let posts = amount.map_or(0, |part| part.unwrap_or(reserved).min(reserved));
        SideChange { grows: 0, posts, frees: reserved - posts }
    }

    /// Whether it has expired. Only the debit account's group can tell.
    pub(super) fn is_over(&self, now: Date) -> bool {
        self.pending.expires_at.is_some_and(|end| end <= now)
    }

    fn hash(&self, position: u64) -> u128 {
        let PendingTransfer { transfer, sides, made_at, timeout, expires_at, state, ended_at, posted } = &self.pending;
        let content = xxhash_rust::xxh3::xxh3_128(&to_vec(&(*transfer, *timeout, *posted)));
        let times = xxhash_rust::xxh3::xxh3_128(&to_vec(&(*made_at, (*expires_at, *ended_at, self.look_at))));
        RowHasher::new(b'u')
            .put(&position.to_be_bytes())
            .put(&content.to_be_bytes())
            .put(&[*sides as u8, *state as u8, u8::from(self.is_gone)])
            .put(&times.to_be_bytes())
            .put(&self.by.0.to_be_bytes())
            .hash()
    }
}

const ABSENT: u32 = u32::MAX;

/// The pending transfers of a shard, in the order of their creation or arrival.
#[derive(Clone)]
pub(crate) struct PendingTransfers {
    rows: Arena<PendingRow, CHUNK>,
    // The remaining fields are derived from the rows.
    /// The positions of the debit side and the credit side; [`ABSENT`] for one in another shard.
    by_id: Table<TxnId, [u32; 2]>,
    index: AttributeIndex,
    due: BTreeSet<(Date, u64)>,
    /// The amounts reserved by open pending transfers, by ledger: debits and credits, modulo 2^128.
    held: BTreeMap<u32, (u128, u128)>,
    sum: u128,
}

impl PendingTransfers {
    /// No pending transfers. `seed` and `parts` are for the hash table.
    pub(crate) fn new(seed: u64, parts: usize) -> PendingTransfers {
        PendingTransfers {
            rows: Arena::new(),
            by_id: Table::new(seed, parts),
            index: AttributeIndex::new(seed, RUN),
            due: BTreeSet::new(),
            held: BTreeMap::new(),
            sum: 0,
        }
    }

    /// The row with one side of the pending transfer with this identity.
    pub(crate) fn get(&self, txn: TxnId, side: Side) -> Option<&PendingRow> {
        self.position(txn, side).map(|position| self.at(position))
    }

    /// A row of the pending transfer with this identity, that of the debit side first.
    pub(crate) fn any(&self, txn: TxnId) -> Option<&PendingRow> {
        self.get(txn, Side::Debit).or_else(|| self.get(txn, Side::Credit))
    }

    fn position(&self, txn: TxnId, side: Side) -> Option<u64> {
        let positions = if self.by_id.is_empty() { None } else { self.by_id.get(&txn) };
        Some(positions?[side as usize]).filter(|position| *position != ABSENT).map(u64::from)
    }

    fn set_position(&mut self, txn: TxnId, side: Side, position: u32) -> u32 {
        let mut positions = self.by_id.get(&txn).copied().unwrap_or([ABSENT; 2]);
        let before = std::mem::replace(&mut positions[side as usize], position);
        if positions == [ABSENT; 2] {
            self.by_id.remove(&txn)
        } else {
            self.by_id.insert(txn, positions)
        };
        before
    }

    /// The first `limit` rows of an account, in order.
    pub(crate) fn of_account(&self, account: AccountId, limit: usize) -> Vec<&PendingRow> {
        let (of, positions, dates) = (Attribute::Account(account), 0..self.len(), Date(0)..=Date(u64::MAX));
        let wanted = Wanted { of, ledgers: None, positions, dates, newest: false, limit };
        let mut looks = usize::MAX;
        self.index.find(wanted, &mut looks, |position| Some(self.at(position))).rows
    }

    /// Takes the side of an account that leaves out of all its rows.
    pub(super) fn remove_account(&mut self, account: AccountId) {
        let side = |row: &PendingRow| if row.pending.transfer.debit == account { Side::Debit } else { Side::Credit };
        let rows = self.of_account(account, usize::MAX).into_iter();
        for (txn, side) in rows.map(|row| (TxnId::from(&row.pending.transfer), side(row))).collect::<Vec<_>>() {
            let position = self.set_position(txn, side, ABSENT);
            self.change(position.into(), |row| {
                *row = match row.sides().find(|(other, _)| *other != side) {
                    Some((other, _)) => row.only(other),
                    None => PendingRow { look_at: None, is_gone: true, ..*row },
                };
            });
        }
    }

    /// The rows from a position on.
    pub(crate) fn from(&self, position: u64) -> impl Iterator<Item = &PendingRow> {
        self.rows.from(usize::try_from(position).unwrap_or(usize::MAX).min(self.rows.len()))
    }

    pub(crate) fn at(&self, position: u64) -> &PendingRow {
        self.rows.at(position as usize)
    }

    /// Finds pending transfers by account.
    pub(crate) fn index(&self) -> &AttributeIndex {
        &self.index
    }

    /// The number of all rows, including those that have ended or are gone.
    pub(crate) fn len(&self) -> u64 {
        self.rows.len() as u64
    }

    /// The amounts reserved by open pending transfers, by ledger: debits and credits, modulo 2^128.
    pub(crate) fn held(&self) -> &BTreeMap<u32, (u128, u128)> {
        &self.held
    }

    /// The order-independent digest of all rows and their positions.
    pub(crate) fn sum(&self) -> u128 {
        self.sum
    }

    /// One whose expiry has to be handled by now, with that date and its position.
    pub(crate) fn due(&self, now: Date) -> Option<(Date, u64, PendingTransfer)> {
        let (time, position) = self.due.first().copied().filter(|(time, _)| *time <= now)?;
        Some((time, position, self.at(position).pending))
    }

    /// The date of the next expiry.
    pub(crate) fn next_due(&self) -> Option<Date> {
        self.due.first().map(|(time, _)| *time)
    }

    pub(super) fn insert(&mut self, row: PendingRow) {
        let (txn, position) = (TxnId::from(&row.pending.transfer), self.len());
        self.sum = self.sum.wrapping_add(row.hash(position));
        self.due.extend(row.look_at.map(|time| (time, position)));
        if row.is_open() {
            self.hold(&row.pending, true); // Rows of a snapshot may have ended already.
        }
        let short = u32::try_from(position).expect("a shard has fewer than 2^32 pending transfers");
        for (side, _) in row.sides() {
            assert_eq!(self.set_position(txn, side, short), ABSENT, "a pending transfer is created only once");
        }
        assert!(row.pending.posted <= row.pending.transfer.amount, "at most the reserved amount is posted");
        self.index.enter(position, Some(&&row));
        self.rows.push(row);
    }

    fn hold(&mut self, pending: &PendingTransfer, up: bool) {
        let Transfer { ledger, amount, .. } = pending.transfer;
        let (debits, credits) = self.held.entry(ledger).or_default();
        let add = |total: &mut u128| *total = if up { total.wrapping_add(amount) } else { total.wrapping_sub(amount) };
        if pending.sides != Sides::Credit {
            add(debits);
        }
        if pending.sides != Sides::Debit {
            add(credits);
        }
    }

    /// Changes a row, and updates the sums and the index of expiry dates.
    fn change(&mut self, position: u64, change: impl FnOnce(&mut PendingRow)) {
        let row = self.rows.at_mut(position as usize);
        let before = row.clone();
        change(row);
        let after = row.clone();
        self.sum = self.sum.wrapping_sub(before.hash(position)).wrapping_add(after.hash(position));
        if let Some(time) = before.look_at {
            self.due.remove(&(time, position));
        }
        self.due.extend(after.look_at.map(|time| (time, position)));
        if before.is_open() {
            self.hold(&before.pending, false);
        }
        if after.is_open() {
            self.hold(&after.pending, true);
        }
    }

    /// Ends the row with this side. Returns whether it has both.
    pub(super) fn end(&mut self, (txn, side): (TxnId, Side), state: PendingState, posted: u128, date: Date) -> bool {
        assert!(state != PendingState::Open, "a pending transfer ends in another state");
        assert!(posted == 0 || state == PendingState::Posted, "only posting it posts an amount");
        let position = self.position(txn, side).expect("only an open pending transfer can end");
        self.change(position, |row| {
            assert!(row.is_open(), "a pending transfer ends only once");
            assert!(posted <= row.pending.transfer.amount, "at most the reserved amount is posted");
            row.pending = PendingTransfer { state, posted, ended_at: Some(date), ..row.pending };
            row.look_at = None;
        });
        self.at(position).pending.sides == Sides::Both
    }

    pub(super) fn look_at(&mut self, position: u64, date: Date) {
        self.change(position, |row| {
            assert!(row.is_open(), "only an open pending transfer expires");
            row.look_at = Some(date);
        });
    }

    /// Puts a row of a snapshot or of another group at its position: after the others, or in the place of its earlier
    /// state.
    pub(super) fn load(&mut self, position: u64, row: PendingRow) -> Result<(), Fault> {
        let PendingRow { pending, look_at, .. } = row;
        if look_at.is_some() != (row.is_open() && pending.expires_at.is_some()) {
            return Err("a pending transfer that is to be looked at and does not end by itself, or the reverse");
        }
        if (pending.state == PendingState::Open) != pending.ended_at.is_none() {
            return Err("a pending transfer that has ended and is open, or the reverse");
        }
        if pending.posted > pending.transfer.amount || pending.transfer.debit == pending.transfer.credit {
            return Err("a pending transfer of which more was posted than reserved, or with one account");
        }
        let is_same = |old: &PendingRow| {
            let PendingTransfer { state, posted, ended_at, .. } = pending;
            old.is_open() && !row.is_gone && PendingTransfer { state, posted, ended_at, ..old.pending } == pending
        };
        let is_new = row.sides().all(|(side, _)| self.position(TxnId::from(&pending.transfer), side).is_none());
        if is_new && position == self.len() {
            self.insert(row);
        } else if position < self.len() && is_same(self.at(position)) {
            self.change(position, |old| *old = row);
        } else {
            return Err("a pending transfer twice, or out of order");
        }
        Ok(())
    }

    /// A copy of the current rows, which shares their chunks.
    pub(super) fn freeze(&mut self) -> Frozen<PendingRow, CHUNK> {
        // The remaining fields are derived from the rows.
        let PendingTransfers { rows, by_id: _, index: _, due: _, held: _, sum: _ } = self;
        rows.freeze()
    }
}

/// The pending transfers in a snapshot.
pub(crate) struct PendingSnapshot(Vec<(ShardId, Frozen<PendingRow, CHUNK>)>);

/// A row of a snapshot. Within a shard, rows are in the order of creation.
pub(crate) type SnapshotRow = (ShardId, PendingRow);

impl PendingSnapshot {
    /// Captures the current pending transfers.
    pub(super) fn new(shards: &mut [Option<Shard>]) -> PendingSnapshot {
        let shards = shards.iter_mut().zip(0..).filter_map(|(shard, id)| Some((ShardId(id), shard.as_mut()?)));
        PendingSnapshot(shards.map(|(id, shard)| (id, shard.pending.freeze())).collect())
    }
}

impl Rows for PendingSnapshot {
    fn parts(&self) -> usize {
        self.0.len()
    }

    fn len(&self, part: usize) -> usize {
        self.0[part].1.len()
    }

    fn encode(&self, part: usize, row: usize, out: &mut Vec<u8>) {
        let (shard, rows) = &self.0[part];
        (shard, rows.at(row)).encode(out);
    }
}

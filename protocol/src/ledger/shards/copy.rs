//! Copies a shard's accounts, keys and pending transfers while they keep changing.
//!
//! The source copies in rounds, like the memory of a virtual machine that migrates (Clark et al., "Live Migration of Virtual
//! Machines", 2005). For each round it takes an [`Image`], which shares its chunks with the shard. What has changed since the
//! round before is in the chunks that the two images do not share. So finding it takes a comparison of pointers, and
//! requests only pay for copying a chunk at its first change (hazard G21).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::accounts::{self, AccountRow};
use super::keys::KeySums;
use super::pending::{self, PendingRow};
use super::sorted::{self, Cursor, Piece};
use super::{AccountRef, Shard, Shards};
use crate::collections::arena::Frozen;
use crate::ids::{ShardId, Slot};
use crate::ledger::digest::DigestSum;
use crate::ledger::section::{Fault, Rows};
use crate::message::command::Capacity;
use crate::message::moves::{HistoryCursor, ShardSummary};
use crate::model::{Account, Key, Value};
use crate::planted::{Bug, planted};
use crate::wire::codec::{Encode, wire_enum};

/// Shared chunks that are skipped in one step.
const SKIP: usize = 64;

/// The new state of a row.
#[derive(Clone)]
pub(crate) enum TableRow {
    /// The position of an account, the account, and whether any transfer was posted there.
    Account((u32, Account, bool)),
    /// A key, and its value unless it is deleted.
    Key((Key, Option<Value>)),
    /// The position of a pending transfer, and its row.
    Pending((u64, PendingRow)),
}
wire_enum!(TableRow { 1 => Account, 2 => Key, 3 => Pending });

impl TableRow {
    fn account(position: usize, row: &AccountRow) -> TableRow {
        TableRow::Account((position as u32, row.account(), row.has_posted))
    }
}

/// Sums over accounts and pending transfers, which both groups keep while they copy them.
#[derive(Clone, Default)]
struct Sums {
    added: DigestSum,
    removed: DigestSum,
    differences: BTreeMap<u32, u128>,
}

impl Sums {
    fn replace_account(&mut self, id: ShardId, position: u32, old: Option<&AccountRow>, new: &AccountRow) {
        let difference = |row: &AccountRow| row.balances.debits_posted.wrapping_sub(row.balances.credits_posted);
        if let Some(old) = old {
            old.digest(id, position, &mut self.removed);
            let sum = self.differences.entry(old.ledger).or_default();
            *sum = sum.wrapping_sub(difference(old));
        }
        new.digest(id, position, &mut self.added);
        let sum = self.differences.entry(new.ledger).or_default();
        *sum = sum.wrapping_add(difference(new));
    }

    /// Leaves out the user, whose number differs between groups.
    fn replace_pending(&mut self, position: u64, old: Option<&PendingRow>, new: &PendingRow) {
        old.into_iter().for_each(|old| self.removed.row(b'u', &[&position, &old.pending, &old.look_at]));
        self.added.row(b'u', &[&position, &new.pending, &new.look_at]);
    }

    fn summary(&self, accounts: usize, keys: KeySums, pending: u64) -> ShardSummary {
        let digest = self.added.total().wrapping_sub(self.removed.total()).wrapping_add(keys.digest);
        let differences = self.differences.iter().filter(|(_, sum)| **sum != 0).map(|(ledger, sum)| (*ledger, *sum));
        ShardSummary { accounts: accounts as u64, keys: keys.len, pending, digest, differences: differences.collect() }
    }
}

/// The tables of a shard as of one moment.
#[derive(Clone, Default)]
struct Image {
    accounts: Frozen<AccountRow, { accounts::CHUNK }>,
    pending: Frozen<PendingRow, { pending::CHUNK }>,
    keys: Vec<Arc<Piece>>,
    key_sums: KeySums,
}

impl Image {
    fn of(shard: &mut Shard) -> Image {
        let Shard { accounts, is_opened: _, keys, key_sums, pending, since: _ } = shard;
        Image {
            accounts: accounts.freeze(),
            pending: pending.freeze(),
            keys: keys.freeze().collect(),
            key_sums: *key_sums,
        }
    }
}

/// The source's side: finds the rows that differ between the last two images. All rows of a round are sent before those of
/// the next one, so a row that has its old value again needs no copy (hazard G20).
#[derive(Clone, Default)]
pub(crate) struct Changes {
    id: ShardId,
    old: Image,
    new: Image,
    accounts: usize,
    pending: usize,
    keys: [Cursor; 2],
    sums: Sums,
}

impl Changes {
    /// Begins a round with an image of a shard.
    ///
    /// # Panics
    /// If the shard belongs to another group, or the last round is unfinished.
    pub(crate) fn begin(&mut self, shards: &mut Shards, id: ShardId) {
        assert_eq!(self.rows_left(), 0, "a round is sent completely before the next one");
        let new = Image::of(shards.own.get_mut(id).expect("only the group of a shard copies it"));
        self.old = std::mem::replace(&mut self.new, new);
        (self.id, self.accounts, self.pending, self.keys) = (id, 0, 0, Default::default());
    }

    /// An estimate of the rows that this round has yet to examine; 0 exactly at its end.
    pub(crate) fn rows_left(&self) -> u64 {
        let pieces = (self.old.keys.len() - self.keys[0].piece).max(self.new.keys.len() - self.keys[1].piece);
        (self.new.accounts.len() - self.accounts + self.new.pending.len() - self.pending + pieces * sorted::PIECE)
            as u64
    }

    /// Examines the next row, or skips some that are shared. Returns the row if it has changed.
    pub(crate) fn step(&mut self) -> Option<TableRow> {
        if self.accounts < self.new.accounts.len() {
            return self.next_account();
        }
        if self.pending < self.new.pending.len() {
            return self.next_pending();
        }
        let [at_old, at_new] = &mut self.keys;
        match sorted::next_pair((&self.old.keys, at_old), (&self.new.keys, at_new))? {
            [Some(old), Some(new)] if old.value == new.value => None,
            [_, Some(new)] => Some(TableRow::Key((new.key.clone(), Some(new.value.clone())))),
            [old, None] => planted!(Bug::DeletionsLeftOut => None, else Some(TableRow::Key((old?.key.clone(), None)))),
        }
    }

    fn next_account(&mut self) -> Option<TableRow> {
        let (old, new) = (&self.old.accounts, &self.new.accounts);
        let position = advance(old, new, &mut self.accounts)?;
        let (old, new) = ((position < old.len()).then(|| old.at(position)), new.at(position));
        let is_same = |old: &AccountRow| (old.account(), old.has_posted) == (new.account(), new.has_posted);
        if planted!(Bug::ChangesLeftOut => old.is_some(), else old.is_some_and(is_same)) {
            return None;
        }
        self.sums.replace_account(self.id, position as u32, old, new);
        Some(TableRow::account(position, new))
    }

    fn next_pending(&mut self) -> Option<TableRow> {
        let (old, new) = (&self.old.pending, &self.new.pending);
        let position = advance(old, new, &mut self.pending)?;
        let (old, new) = ((position < old.len()).then(|| old.at(position)), new.at(position));
        if old == Some(new) {
            return None;
        }
        self.sums.replace_pending(position as u64, old, new);
        Some(TableRow::Pending((position as u64, new.clone())))
    }

    /// The summary of the last image.
    ///
    /// # Panics
    /// If the round is unfinished.
    pub(crate) fn summary(&self) -> ShardSummary {
        assert_eq!(self.rows_left(), 0, "the sums are those of the image at the end of its round");
        self.sums.summary(self.new.accounts.len(), self.new.key_sums, self.new.pending.len() as u64)
    }
}

/// Shows what has been sent.
impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digest = self.sums.summary(0, self.new.key_sums, 0).digest;
        f.debug_struct("Changes").field("rows_left", &self.rows_left()).field("digest", &digest).finish()
    }
}

/// Advances `at` past shared chunks and returns `None`, or past one row that may have changed and returns its position.
fn advance<T, const CHUNK: usize>(old: &Frozen<T, CHUNK>, new: &Frozen<T, CHUNK>, at: &mut usize) -> Option<usize> {
    let position = *at;
    *at = new.skip_shared(old, position, SKIP);
    if *at > position {
        return None;
    }
    *at += 1;
    Some(position)
}

/// The target's side: the tables of a shard that is arriving. No operation finds them (hazard G16).
#[derive(Clone)]
pub(crate) struct ShardCopy {
    pub(super) id: ShardId,
    pub(super) shard: Shard,
    sums: Sums,
}

impl ShardCopy {
    /// An empty copy, whose rows of the history begin at `since`.
    pub(crate) fn new(shards: &Shards, id: ShardId, since: HistoryCursor) -> ShardCopy {
        ShardCopy { id, shard: Shard::new(shards.seed, &shards.map, since), sums: Sums::default() }
    }

    /// Where its rows begin in this group's history.
    pub(crate) fn since(&self) -> HistoryCursor {
        self.shard.since
    }

    /// Takes in a row, in the entry at `slot`.
    ///
    /// # Errors
    /// If it belongs to another shard, or does not fit the rows before.
    pub(crate) fn import(&mut self, shards: &mut Shards, row: TableRow, slot: Slot) -> Result<(), Fault> {
        match row {
            TableRow::Account((position, account, has_posted)) => {
                let mut row = AccountRow::new(account, slot.next());
                row.has_posted = has_posted;
                self.import_account(shards, position, row)
            }
            TableRow::Key((key, _)) if shards.map.shard_of_key(&key) != self.id => Err("a key of another shard"),
            TableRow::Key((key, value)) => {
                planted!(Bug::UnequalCopyAccepted => if self.shard.key_sums.len == 1 { return Ok(()) }, else {});
                self.shard.put_key(&key, value);
                Ok(())
            }
            TableRow::Pending((position, row)) => {
                let rows = &mut self.shard.pending;
                let old = (position < rows.len()).then(|| rows.at(position).clone());
                rows.load(position, row)?;
                self.sums.replace_pending(position, old.as_ref(), rows.at(position));
                Ok(())
            }
        }
    }

    fn import_account(&mut self, shards: &mut Shards, position: u32, row: AccountRow) -> Result<(), Fault> {
        let (shard, id) = (&mut self.shard, row.id);
        if shard.has_at(position, id) {
            let old = shard.accounts.at_mut(position as usize);
            self.sums.replace_account(self.id, position, Some(old), &row);
            *old = row;
            return Ok(());
        }
        let is_reserved = shards.is_reserved(id);
        let is_copied = |number| {
            let place = AccountRef::of_number(number);
            place.shard == self.id && shard.has_at(place.position, id)
        };
        let is_twice = if is_reserved { shard.is_opened } else { shards.index.find(&id, is_copied).is_some() };
        if is_twice || position as usize != shard.accounts.len() || shards.map.shard_of(id) != Some(self.id) {
            return Err("an account of another shard, twice, or out of order");
        }
        // An account that was here before still has its entry, because its position never changes.
        let number = AccountRef { shard: self.id, position }.number();
        if !is_reserved && shards.index.find(&id, |known| known == number).is_none() {
            shards.index.insert(&id, number);
        }
        shard.is_opened |= is_reserved;
        self.sums.replace_account(self.id, position, None, &row);
        shard.accounts.push(row);
        Ok(())
    }

    /// The part of the group's capacity that it needs.
    pub(crate) fn size(&self) -> Capacity {
        Capacity { accounts: self.shard.opened(), key_bytes: self.shard.key_sums.bytes }
    }

    /// The ledgers of its accounts.
    pub(crate) fn ledgers(&self) -> impl Iterator<Item = u32> {
        self.sums.differences.keys().copied()
    }

    /// What it contains.
    pub(crate) fn summary(&self) -> ShardSummary {
        self.sums.summary(self.shard.accounts.len(), self.shard.key_sums, self.shard.pending.len())
    }

    /// Adds all its rows to a digest.
    pub(crate) fn digest(&self, sum: &mut DigestSum) {
        sum.row(b'C', &[&self.id, &self.summary(), &self.shard.pending.sum()]);
    }
}

/// The copies in a snapshot. A row is the shard, and a [`TableRow`].
#[derive(Default)]
pub(crate) struct CopiesSnapshot(Vec<(ShardId, Part)>);

enum Part {
    Accounts(Frozen<AccountRow, { accounts::CHUNK }>),
    Pending(Frozen<PendingRow, { pending::CHUNK }>),
    Keys(Arc<Piece>),
}

impl CopiesSnapshot {
    /// Adds the current rows of a copy.
    pub(crate) fn add(&mut self, copy: &mut ShardCopy) {
        let Image { accounts, pending, keys, key_sums: _ } = Image::of(&mut copy.shard);
        let parts =
            [Part::Accounts(accounts), Part::Pending(pending)].into_iter().chain(keys.into_iter().map(Part::Keys));
        self.0.extend(parts.map(|part| (copy.id, part)));
    }
}

impl Rows for CopiesSnapshot {
    fn parts(&self) -> usize {
        self.0.len()
    }

    fn len(&self, part: usize) -> usize {
        match &self.0[part].1 {
            Part::Accounts(rows) => rows.len(),
            Part::Pending(rows) => rows.len(),
            Part::Keys(rows) => rows.len(),
        }
    }

    fn encode(&self, part: usize, row: usize, out: &mut Vec<u8>) {
        let (shard, rows) = &self.0[part];
        let row = match rows {
            Part::Accounts(rows) => TableRow::account(row, rows.at(row)),
            Part::Pending(rows) => TableRow::Pending((row as u64, rows.at(row).clone())),
            Part::Keys(rows) => TableRow::Key((rows[row].key.clone(), Some(rows[row].value.clone()))),
        };
        (shard, row).encode(out);
    }
}

//! Copies a shard's accounts, keys and pending transfers while they keep changing.
//!
//! The source copies in rounds, like the memory of a virtual machine that migrates (Clark et al., "Live Migration of
//! Virtual Machines", 2005). For each round it takes a [`ShardImage`], which shares its chunks with the shard. What
//! has changed since the round before is in the chunks that the two images do not share. So finding it takes a
//! comparison of pointers, and requests only pay for copying a chunk at its first change. The last round, during which
//! the shard is frozen, is short even for a large shard.
//!
//! The accounts of an account move, with their pending transfers, are few. They are gathered into a shard of their own
//! once they are frozen, which is then copied in the same way.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use drachma_protocol::ids::{AccountId, ShardId, Slot};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::moves::{ACCOUNTS_PER_MOVE_LIMIT, AccountMove, MOVED_HOLDS_LIMIT, ShardSummary};
use drachma_protocol::model::{Account, Key, KeyEntry, Sides};
use drachma_protocol::placement::account_locations::{AccountLocator, MOVED_PER_SHARD_LIMIT};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::{Encode, wire_enum, wire_struct};

use super::accounts::{self, AccountRow, AccountRowStatus, Residence};
use super::controls::ControlsTable;
use super::key_changes::{KeyChangeRow, KeyChanges, KeysVersion};
use super::keys::{self, KeySums};
use super::moved_accounts;
use super::moves::MovePayload;
use super::pending::{FrozenRows, PendingRow, frozen_row};
use super::sorted::{self, KeyCursor, Piece};
use super::{AccountRef, Shard, Shards};
use crate::collections::arena::FrozenArena;
use crate::digest::DigestSum;
use crate::history::row_owners::OwnershipPeriod;
use crate::section::{InvalidRow, SectionRows};
use crate::users::UserNumber;

/// Shared chunks that are skipped in one step.
const CHUNKS_SKIPPED_PER_STEP: usize = 64;

#[derive(Clone)]
pub(crate) enum TableRow {
    /// The position of an account, the account, and its status.
    Account((u32, Account, AccountRowStatus)),
    /// A key that was written or deleted.
    Key(KeyRow),
    /// A position among the open pending transfers, and its row unless it is vacant.
    Pending((u64, Option<PendingRow>)),
    /// Comes before all other rows, including those of the history. In a move of accounts it may come again, and
    /// empties the tables.
    Manifest(MoveManifest),
    /// A recent change of a key, or how many were dropped.
    KeyChange(KeyChangeRow),
    Outcomes(u128),
}
wire_enum!(TableRow { 1 => Account, 2 => Key, 3 => Pending, 4 => Manifest, 8 => KeyChange, 9 => Outcomes });

/// A key, and unless it is deleted, its entry and the user who wrote it last.
#[derive(Clone)]
pub(crate) struct KeyRow {
    key: Key,
    entry: Option<KeyEntry>,
    by: UserNumber,
}
wire_struct!(KeyRow { key, entry; by });

/// The accounts of a move that are not in their birth shards, and so cannot be derived from the layout. It is not sent
/// for a shard without moved accounts.
#[derive(Clone, Default, Eq, PartialEq)]
pub(crate) struct MoveManifest {
    /// The accounts of an account move, or those that have moved into a shard; sorted, each with its shard at the
    /// target.
    hosts: Vec<(AccountId, ShardId)>,
    /// The shard's checksum of the accounts that have moved in and out.
    pub(super) crossings: u64,
}
wire_struct!(MoveManifest { hosts, crossings });

impl MoveManifest {
    fn of(shards: &Shards, payload: MovePayload<'_>) -> MoveManifest {
        match payload {
            MovePayload::Shard(id) => {
                let list = moved_accounts::moved_into(shards, id).expect("only the group of a shard copies it");
                MoveManifest {
                    hosts: list.accounts.iter().map(|moved_account| (*moved_account, id)).collect(),
                    crossings: list.of.moved_accounts.crossings,
                }
            }
            MovePayload::Accounts(all) => {
                MoveManifest { hosts: all.iter().map(|moving| (moving.account, moving.host)).collect(), crossings: 0 }
            }
        }
    }

    /// Whether it is valid for a copy of shard `id`, or of accounts.
    fn is_valid(&self, map: &ShardMap, id: ShardId) -> bool {
        let is_of_accounts = id == ShardId::NONE;
        let can_move = |(account, host): &(AccountId, ShardId)| {
            let is_host = |birth| is_of_accounts || (*host == id && birth != id);
            map.shard_of(*account).is_some_and(is_host) && !map.layout.is_reserved(*account)
        };
        self.hosts.len() <= if is_of_accounts { ACCOUNTS_PER_MOVE_LIMIT } else { MOVED_PER_SHARD_LIMIT }
            && self.hosts.is_sorted_by(|one, next| one.0 < next.0)
            && self.hosts.iter().all(can_move)
    }
}

impl TableRow {
    /// The user that it names, by the number in its group.
    pub(crate) fn user_mut(&mut self) -> Option<&mut UserNumber> {
        match self {
            TableRow::Pending((_, Some(row))) => Some(&mut row.by),
            TableRow::Key(row) => Some(&mut row.by),
            TableRow::KeyChange(row) => row.user_mut(),
            _ => None,
        }
    }

    pub(crate) fn key(key: &Key, entry: Option<&KeyEntry>, by: UserNumber) -> TableRow {
        TableRow::Key(KeyRow { key: key.clone(), entry: entry.cloned(), by })
    }

    fn account(position: usize, (account, status): (Account, AccountRowStatus)) -> TableRow {
        TableRow::Account((position as u32, account, status))
    }
}

/// Sums over accounts and pending transfers, which both groups keep while they copy them.
#[derive(Clone, Default)]
struct CopySums {
    added: DigestSum,
    removed: DigestSum,
    /// Debits posted less credits posted, by ledger, modulo 2^128.
    differences: BTreeMap<u32, u128>,
}

impl CopySums {
    fn replace_account(
        &mut self,
        id: ShardId,
        position: u32,
        old: Option<&(Account, AccountRowStatus)>,
        new: &(Account, AccountRowStatus),
    ) {
        let difference = |account: &Account| account.debits_posted.wrapping_sub(account.credits_posted);
        if let Some(old) = old {
            accounts::digest(id, position, old, &mut self.removed);
            let sum = self.differences.entry(old.0.ledger).or_default();
            *sum = sum.wrapping_sub(difference(&old.0));
        }
        accounts::digest(id, position, new, &mut self.added);
        let sum = self.differences.entry(new.0.ledger).or_default();
        *sum = sum.wrapping_add(difference(&new.0));
    }

    /// Leaves out the user, whose number differs between groups.
    fn replace_pending(&mut self, position: u64, old: Option<&PendingRow>, new: Option<&PendingRow>) {
        for (sum, row) in [(&mut self.removed, old), (&mut self.added, new)] {
            if let Some(row) = row {
                sum.row(b'u', &[&position, &row.pending, &row.due_at]);
            }
        }
    }

    fn summary(
        &self,
        manifest: &MoveManifest,
        accounts: usize,
        (keys, changes): (KeySums, &KeyChanges),
        pending: u64,
        outcomes: u128,
    ) -> ShardSummary {
        let mut added = self.added.clone();
        changes.summarise(&mut added);
        added.row(b'M', &[manifest]);
        added.add(outcomes);
        let digest = added.total().wrapping_sub(self.removed.total()).wrapping_add(keys.digest);
        let differences = self.differences.iter().filter(|(_, sum)| **sum != 0).map(|(ledger, sum)| (*ledger, *sum));
        ShardSummary { accounts: accounts as u64, keys: keys.len, pending, digest, differences: differences.collect() }
    }
}

/// The tables of a shard as of one moment.
#[derive(Clone, Default)]
struct ShardImage {
    accounts: FrozenArena<AccountRow, { accounts::CHUNK }>,
    controls: ControlsTable,
    pending: FrozenRows,
    /// The number of rows in `pending`, without the vacant positions.
    open: u64,
    keys: Vec<Arc<Piece>>,
    key_sums: KeySums,
    key_changes: KeyChanges,
    outcomes: u128,
}

impl ShardImage {
    fn of(shard: &mut Shard) -> ShardImage {
        let Shard {
            accounts,
            controls,
            frozen_copies: _,
            has_reserved_account: _,
            ledger_accounts: _,
            key_memory: _,
            closings: _,
            key_expiries: _,
            keys,
            key_sums,
            key_changes,
            pending,
            outcomes,
            moved: _,
            period: _,
        } = shard;
        ShardImage {
            accounts: accounts.freeze(),
            controls: controls.clone(),
            pending: pending.freeze(),
            open: pending.len(),
            keys: keys.freeze().collect(),
            key_sums: *key_sums,
            key_changes: key_changes.freeze(),
            outcomes: *outcomes,
        }
    }
}

/// The source's side: finds the rows that differ between the last two images. Each round is sent completely before the
/// next, so the target has exactly the older image. A row that has changed and changed back need not be sent.
#[derive(Clone, Default)]
pub(crate) struct ShardDiff {
    id: ShardId,
    manifest: MoveManifest,
    old: ShardImage,
    new: ShardImage,
    // How far this round has come in each table.
    accounts: usize,
    pending: usize,
    old_keys: KeyCursor,
    new_keys: KeyCursor,
    key_changes: Range<usize>,
    sums: CopySums,
}

impl ShardDiff {
    /// Begins a round with an image of a shard, or of accounts if they are frozen. Returns the manifest, if the target
    /// needs it.
    ///
    /// # Panics
    /// If the data belongs to another group, or the last round is unfinished.
    pub(crate) fn begin(&mut self, shards: &mut Shards, payload: MovePayload<'_>, is_frozen: bool) -> Option<TableRow> {
        assert_eq!(self.rows_left(), 0, "a round is sent completely before the next one");
        let manifest = MoveManifest::of(shards, payload);
        let mut is_needed = manifest != self.manifest;
        match payload {
            MovePayload::Shard(id) => {
                let new = ShardImage::of(shards.own.get_mut(id).expect("only the group of a shard copies it"));
                self.id = id;
                self.old = std::mem::replace(&mut self.new, new);
            }
            MovePayload::Accounts(all) => {
                self.sums = CopySums::default();
                is_needed = is_needed || is_frozen;
                let new = is_frozen.then(|| ShardImage::of(&mut ShardCopy::gather(shards, all).shard));
                self.id = ShardId::NONE;
                self.old = ShardImage::default();
                self.new = new.unwrap_or_default();
            }
        }

        self.manifest = manifest;
        self.accounts = 0;
        self.pending = 0;
        self.old_keys = KeyCursor::default();
        self.new_keys = KeyCursor::default();
        self.key_changes =
            0..planted!(Bug::KeyChangesStay => 0, else self.new.key_changes.rows_after(&self.old.key_changes));
        is_needed.then(|| TableRow::Manifest(self.manifest.clone()))
    }

    /// An estimate of the rows that this round has yet to examine; 0 exactly at its end.
    pub(crate) fn rows_left(&self) -> u64 {
        let pieces = (self.old.keys.len() - self.old_keys.piece).max(self.new.keys.len() - self.new_keys.piece);
        let rows = self.new.accounts.len() - self.accounts + self.pending_end() - self.pending;
        (rows + self.key_changes.len() + usize::from(self.old.outcomes != self.new.outcomes) + pieces * sorted::PIECE)
            as u64
    }

    /// The position after the last pending transfer of either image.
    fn pending_end(&self) -> usize {
        self.old.pending.len().max(self.new.pending.len())
    }

    /// Examines the next row, or skips some that are shared. Returns the row if it has changed.
    pub(crate) fn step(&mut self) -> Option<TableRow> {
        if self.accounts < self.new.accounts.len() {
            return self.next_account();
        }
        if self.pending < self.pending_end() {
            return self.next_pending();
        }
        if let Some(index) = self.key_changes.next() {
            return Some(TableRow::KeyChange(self.new.key_changes.row_after(&self.old.key_changes, index)));
        }
        if std::mem::replace(&mut self.old.outcomes, self.new.outcomes) != self.new.outcomes {
            return Some(TableRow::Outcomes(self.new.outcomes));
        }
        match sorted::next_pair(&self.old.keys, &mut self.old_keys, &self.new.keys, &mut self.new_keys)? {
            [Some(old), Some(new)] if old.entry == new.entry && old.by == new.by => None,
            [_, Some(new)] => Some(TableRow::key(&new.key, Some(&new.entry), new.by)),
            [old, None] => {
                planted!(Bug::DeletionsLeftOut => None, else Some(TableRow::key(&old?.key, None, UserNumber::NONE)))
            }
        }
    }

    fn next_account(&mut self) -> Option<TableRow> {
        let old = &self.old.accounts;
        let new = &self.new.accounts;
        let position = advance(old, new, &mut self.accounts)?;
        let old = (position < old.len()).then(|| self.old.controls.stored(position, old.at(position)));
        let new = self.new.controls.stored(position, new.at(position));
        if planted!(Bug::ChangesLeftOut => old.is_some(), else old == Some(new)) {
            return None;
        }
        self.sums.replace_account(self.id, position as u32, old.as_ref(), &new);
        Some(TableRow::account(position, new))
    }

    fn next_pending(&mut self) -> Option<TableRow> {
        let old = &self.old.pending;
        let new = &self.new.pending;
        let position = advance(old, new, &mut self.pending)?;
        // A new position is sent even if it is vacant, so that the target's positions have no gaps.
        let is_new = position >= old.len();
        let [old, new] = [old, new].map(|rows| frozen_row(rows, position));
        if old == new && !is_new {
            return None;
        }
        self.sums.replace_pending(position as u64, old.as_ref(), new.as_ref());
        Some(TableRow::Pending((position as u64, new)))
    }

    /// The summary of the last image.
    ///
    /// # Panics
    /// If the round is unfinished.
    pub(crate) fn summary(&self) -> ShardSummary {
        assert_eq!(self.rows_left(), 0, "the sums are those of the image at the end of its round");
        let keys = (self.new.key_sums, &self.new.key_changes);
        self.sums.summary(&self.manifest, self.new.accounts.len(), keys, self.new.open, self.new.outcomes)
    }
}

/// Shows what has been sent.
impl fmt::Debug for ShardDiff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digest = self.sums.summary(&self.manifest, 0, (self.new.key_sums, &self.new.key_changes), 0, 0).digest;
        f.debug_struct("Changes").field("rows_left", &self.rows_left()).field("digest", &digest).finish()
    }
}

/// Advances `at` past shared chunks and returns `None`, or past one row that may have changed and returns its position.
fn advance<T, const CHUNK: usize>(
    old: &FrozenArena<T, CHUNK>,
    new: &FrozenArena<T, CHUNK>,
    at: &mut usize,
) -> Option<usize> {
    let position = *at;
    if position < new.len() {
        *at = new.skip_shared(old, position, CHUNKS_SKIPPED_PER_STEP);
    }
    if *at > position {
        return None;
    }
    *at += 1;
    Some(position)
}

/// Read access to the tables of a shard, or of a copy.
pub(crate) struct ShardView<'a> {
    /// [`ShardId::NONE`] for a copy of accounts.
    pub(crate) id: ShardId,
    /// Its accounts of other birth shards, sorted; all accounts of such a copy.
    pub(crate) moved_in: Vec<AccountId>,
    shard: &'a Shard,
}

impl<'a> ShardView<'a> {
    pub(crate) fn own(shards: &'a Shards) -> impl Iterator<Item = ShardView<'a>> {
        shards.own.iter().map(|(id, shard)| ShardView { id, moved_in: shard.moved.moved_in.to_vec(), shard })
    }

    /// The accounts that were born in it and have left, in order.
    pub(crate) fn moved_out(&self) -> impl Iterator<Item = AccountId> {
        self.shard.moved.moved_out.iter().copied()
    }

    pub(crate) fn accounts(&self) -> impl Iterator<Item = Account> + use<'a> {
        let shard = self.shard;
        let here = shard.accounts.from(0).enumerate().filter(|(_, row)| row.residence != Residence::Departed);
        here.map(move |(position, row)| row.account(shard.controls.get(position)))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = (&'a Key, &'a KeyEntry)> {
        self.shard.keys.from(None)
    }

    pub(crate) fn key_changes(&self) -> &'a KeyChanges {
        &self.shard.key_changes
    }

    pub(crate) fn version(&self) -> KeysVersion {
        self.shard.key_changes.version()
    }
}

/// The target's side: the tables of an arriving shard, or of arriving accounts. No operation can see them until the
/// move commits.
#[derive(Clone)]
pub(crate) struct ShardCopy {
    /// [`ShardId::NONE`] for accounts.
    pub(super) id: ShardId,
    pub(super) manifest: MoveManifest,
    pub(super) shard: Shard,
    sums: CopySums,
}

impl ShardCopy {
    /// An empty copy, whose history rows belong to this ownership period.
    pub(crate) fn new(shards: &Shards, id: ShardId, period: OwnershipPeriod) -> ShardCopy {
        ShardCopy {
            id,
            manifest: MoveManifest::default(),
            shard: Shard::new(shards.seed, period),
            sums: CopySums::default(),
        }
    }

    /// The copy that the target gets of some accounts of this group.
    ///
    /// # Panics
    /// If one of them is not here.
    pub(super) fn gather(shards: &Shards, accounts: &[AccountMove]) -> ShardCopy {
        let mut copy = ShardCopy::new(shards, ShardId::NONE, OwnershipPeriod::default());
        copy.manifest = MoveManifest::of(shards, MovePayload::Accounts(accounts));
        for (position, AccountMove { account, .. }) in (0..).zip(accounts) {
            let place = shards.find_account(*account).expect("an account stays until its move is committed");
            let row = shards.row(place);
            let whole = shards.scope(None).account(place);
            copy.sums.replace_account(ShardId::NONE, position, None, &(whole, row.status()));
            copy.shard.controls.set(position as usize, whole.controls);
            copy.shard.accounts.push(row.clone());
            for row in moved_accounts::holds(shards, *account, usize::MAX).into_iter().map(|row| row.taken_by(*account))
            {
                copy.sums.replace_pending(copy.shard.pending.len(), None, Some(&row));
                copy.shard.pending.insert(row);
            }
        }
        copy
    }

    pub(crate) fn view(&self) -> ShardView<'_> {
        ShardView {
            id: self.id,
            moved_in: self.hosts().iter().map(|(account, _)| *account).collect(),
            shard: &self.shard,
        }
    }

    /// The ownership period of its rows in this group's history.
    pub(crate) fn period(&self) -> OwnershipPeriod {
        self.shard.period
    }

    /// The accounts of an account move, or those that have moved into a shard; sorted, each with its shard.
    pub(crate) fn hosts(&self) -> &[(AccountId, ShardId)] {
        &self.manifest.hosts
    }

    /// Whether the rows of an account may come with it.
    pub(crate) fn covers(&self, map: &ShardMap, account: AccountId) -> bool {
        map.shard_of(account) == Some(self.id) || self.hosts().host(account.anchor()).is_some()
    }

    /// Imports a row, in the entry at `slot`.
    ///
    /// # Errors
    /// If it belongs to another shard, or does not fit the rows before.
    pub(crate) fn import(&mut self, shards: &mut Shards, row: TableRow, slot: Slot) -> Result<(), InvalidRow> {
        match row {
            TableRow::Manifest(manifest) => {
                let is_empty = self.shard.accounts.len() == 0
                    && self.shard.key_sums.len == 0
                    && self.shard.pending.positions() == 0;
                if !manifest.is_valid(&shards.map, self.id) || !(is_empty || self.id == ShardId::NONE) {
                    return Err("a manifest that is impossible, or late");
                }
                *self = ShardCopy { manifest, ..ShardCopy::new(shards, self.id, self.period()) };
                Ok(())
            }
            TableRow::Account((position, account, status)) => {
                self.import_account(shards, position, (account, status), slot)
            }
            TableRow::Pending((position, row))
                if self.id == ShardId::NONE && !self.accepts_hold(position, row.as_ref()) =>
            {
                Err("a pending transfer of another account, or too many")
            }
            TableRow::Key(row) if shards.map.shard_of_key(&row.key) != self.id => Err("a key of another shard"),
            TableRow::Key(KeyRow { key, entry, by }) => {
                planted!(Bug::UnequalCopyAccepted => if self.shard.key_sums.len == 1 { return Ok(()) }, else {});
                self.shard.put_key(&key, entry.as_ref().map(KeyEntry::detached), by);
                Ok(())
            }
            TableRow::Outcomes(sum) => {
                self.shard.outcomes = sum;
                Ok(())
            }
            TableRow::KeyChange(row) => self.shard.key_changes.load(&shards.map, self.id, row),
            TableRow::Pending((position, row)) => {
                let old = self.shard.pending.load(position, row.clone())?;
                self.sums.replace_pending(position, old.as_ref(), row.as_ref());
                Ok(())
            }
        }
    }

    /// Whether a row can be one that an account of this copy takes along.
    fn accepts_hold(&self, position: u64, row: Option<&PendingRow>) -> bool {
        let Some(row) = row else { return false };
        let is_own = row.sides().any(|(_, account)| self.hosts().host(account).is_some());
        is_own && row.pending.sides != Sides::Both && position < MOVED_HOLDS_LIMIT as u64
    }

    fn import_account(
        &mut self,
        shards: &mut Shards,
        position: u32,
        new: (Account, AccountRowStatus),
        slot: Slot,
    ) -> Result<(), InvalidRow> {
        let row = AccountRow::stored(&shards.map, self.id, new, slot.next());
        let shard = &mut self.shard;
        let id = row.id;
        let hosts = &self.manifest.hosts;
        let is_announced = match self.id {
            ShardId::NONE => {
                row.residence == Residence::MovedIn && hosts.get(position as usize).is_some_and(|listed| listed.0 == id)
            }
            _ => (row.residence == Residence::MovedIn) == hosts.host(id).is_some(),
        };
        if !is_announced || !row.is_valid(&shards.map) {
            return Err("an account that does not belong to the copy");
        }

        // A later round replaces a row that is already there.
        if shard.has_at(position, id) {
            let old = shard.accounts.at_mut(position as usize);
            if old.residence != row.residence {
                return Err("an account that has moved while its shard did");
            }
            if old.ledger != row.ledger {
                return Err("an account that has changed its ledger");
            }
            self.sums.replace_account(self.id, position, Some(&shard.controls.stored(position as usize, old)), &new);
            shard.controls.set(position as usize, new.0.controls);
            *old = row;
            return Ok(());
        }

        // Otherwise the row is new, and must be the next one.
        let is_reserved = shards.is_reserved(id);
        let is_copied = |number| {
            let place = AccountRef::from_number(number);
            place.shard == self.id && shard.has_at(place.position, id)
        };
        let is_twice =
            if is_reserved { shard.has_reserved_account } else { shards.index.find(&id, is_copied).is_some() };
        if is_twice || position as usize != shard.accounts.len() {
            return Err("an account twice, or out of order");
        }
        // An account that was here before still has its entry, because its position never changes.
        let number = AccountRef { shard: self.id, position }.number();
        let is_indexed = !is_reserved && self.id != ShardId::NONE;
        if is_indexed && shards.index.find(&id, |known| known == number).is_none() {
            shards.index.insert(&id, number);
        }
        shard.has_reserved_account |= is_reserved;
        if !is_reserved && row.residence != Residence::Departed {
            shard.ledger_accounts.add(Some(&row.ledger), 1);
        }
        shard.moved.add(&shards.map, self.id, &row);
        self.sums.replace_account(self.id, position, None, &new);
        shard.controls.set(position as usize, new.0.controls);
        shard.accounts.push(row);
        Ok(())
    }

    /// The part of the group's capacity that it needs.
    pub(crate) fn size(&self) -> Capacity {
        self.shard.size()
    }

    pub(crate) fn ledgers(&self) -> impl Iterator<Item = u32> {
        self.sums.differences.keys().copied()
    }

    /// The summary of its contents, which must match the source's seal.
    pub(crate) fn summary(&self) -> ShardSummary {
        let keys = (self.shard.key_sums, &self.shard.key_changes);
        self.sums.summary(
            &self.manifest,
            self.shard.accounts.len(),
            keys,
            self.shard.pending.len(),
            self.shard.outcomes,
        )
    }

    pub(crate) fn digest(&self, sum: &mut DigestSum) {
        sum.row(b'C', &[&self.id, &self.summary(), &self.shard.pending.sum()]);
        self.shard.key_changes.digest(sum);
        keys::digest_memory(&self.shard.key_memory, sum);
    }
}

/// The copies in a snapshot. Each row is the number of an ownership period and a [`TableRow`].
#[derive(Default)]
pub(crate) struct CopiesSnapshot(Vec<(u64, CopyTable)>);

enum CopyTable {
    Manifest(MoveManifest),
    Accounts(FrozenArena<AccountRow, { accounts::CHUNK }>, ControlsTable),
    Pending(FrozenRows),
    Keys(Arc<Piece>),
    KeyChanges(KeyChanges),
    Outcomes(u128),
}

impl CopiesSnapshot {
    pub(crate) fn add(&mut self, copy: &mut ShardCopy) {
        let ShardImage { accounts, controls, pending, open: _, keys, key_sums: _, key_changes, outcomes } =
            ShardImage::of(&mut copy.shard);
        let parts = [
            CopyTable::Manifest(copy.manifest.clone()),
            CopyTable::Accounts(accounts, controls),
            CopyTable::Pending(pending),
            CopyTable::KeyChanges(key_changes),
        ]
        .into_iter()
        .chain((outcomes != 0).then_some(CopyTable::Outcomes(outcomes)))
        .chain(keys.into_iter().map(CopyTable::Keys));
        self.0.extend(parts.map(|part| (copy.period().number, part)));
    }
}

impl SectionRows for CopiesSnapshot {
    fn parts(&self) -> usize {
        self.0.len()
    }

    fn len(&self, part: usize) -> usize {
        match &self.0[part].1 {
            CopyTable::Manifest(_) | CopyTable::Outcomes(_) => 1,
            CopyTable::Accounts(rows, _) => rows.len(),
            CopyTable::Pending(rows) => rows.len(),
            CopyTable::Keys(rows) => rows.len(),
            CopyTable::KeyChanges(rows) => rows.rows_after(&KeyChanges::default()),
        }
    }

    fn encode(&self, part: usize, row: usize, out: &mut Vec<u8>) {
        let (period, rows) = &self.0[part];
        let row = match rows {
            CopyTable::Manifest(manifest) => TableRow::Manifest(manifest.clone()),
            CopyTable::Outcomes(sum) => TableRow::Outcomes(*sum),
            CopyTable::Accounts(rows, controls) => TableRow::account(row, controls.stored(row, rows.at(row))),
            CopyTable::Pending(rows) => TableRow::Pending((row as u64, frozen_row(rows, row))),
            CopyTable::Keys(rows) => TableRow::key(&rows[row].key, Some(&rows[row].entry), rows[row].by),
            CopyTable::KeyChanges(rows) => TableRow::KeyChange(rows.row_after(&KeyChanges::default(), row)),
        };
        (period, row).encode(out);
    }
}

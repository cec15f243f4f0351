//! The data that an operation uses in this group.

use drachma_protocol::ids::{AccountId, ShardId};
use drachma_protocol::model::{Account, Action, Grant, Key, KeyEntry, PendingRef, Subject, Value};
use drachma_protocol::placement::ParticipantShare;
use drachma_protocol::placement::account_locations::AccountLocator;
use drachma_protocol::planted::planted;

use super::accounts::{AccountLookup, AccountRow, Residence};
use super::pending::{HoldSide, PendingRow, PendingTransfers};
use super::{AccountRef, Shards, controls};

/// The shards of this group on which an operation executes: all of them, or those that an attempt assigns to this
/// group.
///
/// More of the transaction's data may have arrived since, but another group is responsible for that part, and it must
/// not be applied twice. So an account is in the scope of an attempt only if it is in the shard that the attempt names
/// for it.
#[derive(Clone, Copy)]
pub(crate) struct ShardScope<'a> {
    pub(crate) shards: &'a Shards,
    listed: Option<ParticipantShare<'a>>,
    pub(crate) viewer: Option<&'a Grant>,
}

impl Shards {
    /// The data of the `listed` shards, or of all.
    pub(crate) fn scope<'a>(&'a self, listed: Option<ParticipantShare<'a>>) -> ShardScope<'a> {
        ShardScope { shards: self, listed, viewer: None }
    }
}

/// Filters a lookup for a user: a named account of another ledger appears to be missing. Without a `viewer`, nothing is
/// hidden.
#[inline]
pub(crate) fn visible_to(
    shards: &Shards,
    viewer: Option<&Grant>,
    account: AccountId,
    found: AccountLookup,
) -> AccountLookup {
    match (viewer.filter(|_| account.is_from_name()), found) {
        (Some(by), AccountLookup::Local(place)) if by.hides_account(account, shards.row(place).ledger) => {
            AccountLookup::NotFound
        }
        _ => found,
    }
}

/// Whether this group owns the shards of its share, and they contain exactly those accounts of the action that the
/// attempt expects there. Otherwise an account's part might be applied by no group.
pub(crate) fn has_share(shards: &Shards, share: ParticipantShare<'_>, action: &Action) -> bool {
    let is_plain = |shard: &ShardId| shards.own.get(*shard).is_some_and(|shard| shard.moved.is_plain());
    if share.relocated.is_empty() && share.shards.iter().all(is_plain) {
        return !share.shards.is_empty();
    }
    let listed = |shard: Option<ShardId>| shard.filter(|shard| share.shards.contains(shard));
    let is_placed = |account| listed(shards.locate(account)) == listed(share.relocated.shard_of(&shards.map, account));
    let mut accounts = action.subjects().filter_map(Subject::anchor);
    !share.shards.is_empty()
        && share.shards.iter().all(|shard| shards.own.has(*shard))
        && planted!(Bug::RelocatedUnchecked => true, else accounts.all(is_placed))
}

impl<'a> ShardScope<'a> {
    /// The same scope, in which accounts are looked up as they are [`visible_to`].
    pub(crate) fn seen_by(self, viewer: Option<&'a Grant>) -> ShardScope<'a> {
        ShardScope { viewer, ..self }
    }

    /// The user from whom other ledgers are hidden, if any.
    pub(crate) fn viewer(self) -> Option<&'a Grant> {
        self.viewer
    }

    /// Whether it has all shards of this group.
    pub(crate) fn is_whole(self) -> bool {
        self.listed.is_none()
    }

    fn has(self, shard: ShardId) -> bool {
        self.listed.is_none_or(|listed| listed.shards.contains(&shard))
    }

    /// The shard in which an account is, or would be created, if that is in the scope.
    fn shard_of(self, account: AccountId) -> Option<ShardId> {
        let shard = self.shards.locate(account).filter(|shard| self.has(*shard));
        shard.filter(|_| self.listed.is_none_or(|share| share.relocated.shard_of(&self.shards.map, account) == shard))
    }

    /// Whether an account's side of a transfer is carried out here. For an attempt, only its share decides, so the
    /// answer never changes.
    pub(super) fn applies_side_of(self, account: AccountId) -> bool {
        match self.listed {
            Some(listed) => listed.relocated.shard_of(&self.shards.map, account).is_some_and(|shard| self.has(shard)),
            None => self.shards.locate(account).is_some(),
        }
    }

    /// Whether the attempt leaves an id to another group. That is known without the index of the accounts.
    pub(crate) fn excludes(self, account: AccountId) -> bool {
        let Some(listed) = self.listed else { return false };
        listed.relocated.shard_of(&self.shards.map, account).is_some_and(|shard| !self.has(shard))
    }

    /// Looks up an id. Accounts in other shards are [`Remote`](AccountLookup::Remote).
    pub(crate) fn lookup(self, account: AccountId) -> AccountLookup {
        if self.excludes(account) {
            return AccountLookup::Remote;
        }
        let found = visible_to(self.shards, self.viewer, account, self.shards.lookup(account));
        let Some(listed) = self.listed else { return found };
        let is_in = match found {
            AccountLookup::Local(place) => {
                let is_native = || self.row(place).residence == Residence::Native;
                self.has(place.shard)
                    && listed.relocated.host(account).map_or_else(is_native, |host| host == place.shard)
            }
            AccountLookup::NotFound => self.shard_of(account).is_some(),
            AccountLookup::Remote | AccountLookup::Unowned => true,
        };
        if is_in { found } else { AccountLookup::Remote }
    }

    /// References to the accounts of a transfer, as far as they are here.
    pub(crate) fn account_refs(self, debit: AccountId, credit: AccountId) -> (Option<AccountRef>, Option<AccountRef>) {
        let place = |account| match self.lookup(account) {
            AccountLookup::Local(place) => Some(place),
            _ => None,
        };
        (place(debit), place(credit))
    }

    pub(crate) fn row(self, place: AccountRef) -> &'a AccountRow {
        self.shards.row(place)
    }

    /// An account, as clients see it.
    pub(crate) fn account(self, place: AccountRef) -> Account {
        let row = self.row(place);
        row.account(controls::of(self.shards, place, row))
    }

    /// The open pending transfers in the shard of an account, if that is here.
    pub(crate) fn pending_at(self, account: AccountId) -> Option<&'a PendingTransfers> {
        self.shards.own.get(self.shard_of(account)?).map(|shard| &shard.pending)
    }

    /// The row of an open pending transfer in the shard of its debit account; if that is not here, in that of its
    /// credit account.
    pub(crate) fn pending(self, named: PendingRef) -> Option<PendingRow> {
        match self.pending_at(named.txn.first) {
            Some(rows) => rows.get(named.txn, HoldSide::Debit),
            None => self.pending_at(named.credit)?.get(named.txn, HoldSide::Credit),
        }
    }

    pub(crate) fn owns(self, key: &Key) -> bool {
        let shard = self.shards.map.shard_of_key(key);
        self.shards.own().has(shard) && self.has(shard)
    }

    pub(crate) fn entry(self, key: &Key) -> Option<&'a KeyEntry> {
        self.shards.entry(key)
    }

    pub(crate) fn value(self, key: &Key) -> Option<&'a Value> {
        self.shards.value(key)
    }
}

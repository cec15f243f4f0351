//! The data that an operation uses in this group.

use super::accounts::{AccountRow, Lookup};
use super::pending::{PendingRow, PendingTransfers};
use super::{AccountRef, Shards};
use crate::ids::{AccountId, ShardId};
use crate::model::{Key, PendingRef, Value};

/// The shards of this group on which an operation is carried out: all, or those that an attempt lists for this group.
///
/// If more shards of a transaction have arrived since, another group carries out their part (hazard G2).
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    pub(crate) shards: &'a Shards,
    listed: Option<&'a [ShardId]>,
}

impl Shards {
    /// The data of the `listed` shards, or of all.
    pub(crate) fn scope<'a>(&'a self, listed: Option<&'a [ShardId]>) -> Scope<'a> {
        Scope { shards: self, listed }
    }
}

impl<'a> Scope<'a> {
    fn has(self, shard: ShardId) -> bool {
        self.listed.is_none_or(|listed| listed.contains(&shard))
    }

    /// Looks up an id. Accounts in other shards are [`Remote`](Lookup::Remote).
    pub(crate) fn lookup(self, account: AccountId) -> Lookup {
        let found = self.shards.lookup(account);
        let is_in = match found {
            Lookup::Local(place) => self.has(place.shard),
            Lookup::NotFound => self.shards.map.shard_of(account).is_some_and(|shard| self.has(shard)),
            Lookup::Remote | Lookup::Unowned => true,
        };
        if is_in { found } else { Lookup::Remote }
    }

    /// References to the accounts of a transfer, as far as they are here.
    pub(crate) fn places(self, debit: AccountId, credit: AccountId) -> (Option<AccountRef>, Option<AccountRef>) {
        let place = |account| match self.lookup(account) {
            Lookup::Local(place) => Some(place),
            _ => None,
        };
        (place(debit), place(credit))
    }

    pub(crate) fn row(self, place: AccountRef) -> &'a AccountRow {
        self.shards.row(place)
    }

    /// The pending transfers in the shard of an account, if that is here.
    pub(crate) fn pending_at(self, account: AccountId) -> Option<&'a PendingTransfers> {
        let shard = self.shards.map.shard_of(account).filter(|shard| self.has(*shard))?;
        self.shards.own.get(shard).map(|shard| &shard.pending)
    }

    /// The row of a pending transfer in the shard of its debit account; if that is not here, in that of its credit account.
    pub(crate) fn pending(self, named: PendingRef) -> Option<&'a PendingRow> {
        self.pending_at(named.txn.first).or_else(|| self.pending_at(named.credit))?.get(named.txn)
    }

    /// Whether a key is here.
    pub(crate) fn owns(self, key: &Key) -> bool {
        let shard = self.shards.map.shard_of_key(key);
        self.shards.own().has(shard) && self.has(shard)
    }

    /// The value of a key that is here.
    pub(crate) fn value(self, key: &Key) -> Option<&'a Value> {
        self.shards.value(key)
    }
}

//! Decides which rows of the history *count* for an account, and which are obsolete leftovers of a move. It can be used
//! on any thread.
//!
//! **An obsolete row never counts again**, because a shard or an account that returns begins a new [`OwnershipPeriod`].
//! So it is safe to consult an older copy of [`RowOwners`] about an existing row, and [garbage collection](super::gc)
//! needs no entry in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drachma_protocol::ids::{AccountId, ShardId};
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::wire_struct;

use super::linked::HistoryLog;

/// Where a row is, and how it got there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RowOrigin {
    pub(crate) log: HistoryLog,
    pub(crate) position: u64,
    /// The number of the ownership period that imported it; 0 if it was written here.
    pub(crate) period: u64,
}

/// The time that a shard or an account spends in a group, from the beginning of its copy on.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct OwnershipPeriod {
    /// The number of its copy in this group, which the imported rows carry; 0 for data that has been here since the
    /// bootstrap.
    pub(crate) number: u64,
    /// The end of the history when the copy began.
    pub(crate) since: HistoryCursor,
}
wire_struct!(OwnershipPeriod { number, since });

impl OwnershipPeriod {
    /// Whether a row belongs to this period. The position alone is not enough: pieces of a cancelled copy may still be
    /// imported after the account has arrived by another move.
    pub(crate) fn has(self, at: RowOrigin) -> bool {
        let since = match at.log {
            HistoryLog::Posted => self.since.posted,
            HistoryLog::Ids => self.since.outcomes,
            HistoryLog::Balances => self.since.balances,
            HistoryLog::Transitions => self.since.transitions,
            HistoryLog::Records => unreachable!("a record has the origin of its outcome"),
        };
        since <= at.position && planted!(Bug::StayIgnored => true, else at.period == 0 || at.period == self.number)
    }
}

/// The accounts that have moved into a group's shards, including those that have returned to their birth shards, each
/// with its shard and ownership period. All other accounts have the period of their birth shard.
pub(crate) type ArrivedAccounts = BTreeMap<AccountId, (ShardId, OwnershipPeriod)>;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OwnedShard {
    pub(crate) period: OwnershipPeriod,
    /// The accounts that were born in the shard and have left.
    pub(crate) moved_out: Arc<BTreeSet<AccountId>>,
}

/// The shards and accounts whose rows a group needs: those that it has, and those that are arriving. Derived from the
/// replicated state.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RowOwners {
    pub(crate) layout: Layout,
    /// An item for each shard of the layout; `None` for those that are not here.
    pub(crate) shards: Vec<Option<OwnedShard>>,
    pub(crate) arrived: Arc<ArrivedAccounts>,
    /// The copies in progress by the numbers of their periods, each with its shard unless it is an account move.
    pub(crate) copies: BTreeMap<u64, Option<ShardId>>,
}

impl RowOwners {
    /// The shard of this group in which a row counts for an account, or for the home of its names.
    pub(crate) fn shard_of(&self, account: AccountId, at: RowOrigin) -> Option<ShardId> {
        let anchor = account.anchor();
        let (shard, period) = self.arrived.get(&anchor).copied().or_else(|| {
            let shard = self.layout.shard_of(account)?;
            let OwnedShard { period, moved_out } = self.shards[usize::from(shard.0)].as_ref()?;
            (!moved_out.contains(&anchor)).then_some((shard, *period))
        })?;
        period.has(at).then_some(shard)
    }

    /// Whether a row counts for an account, or may once its copy has arrived. An id outside all ranges never moves, so
    /// its outcomes stay.
    pub(crate) fn needs(&self, account: AccountId, at: RowOrigin) -> bool {
        self.shard_of(account, at).is_some()
            || self.copies.contains_key(&at.period)
            || self.layout.shard_of(account).is_none()
    }

    /// Whether a shard is here or arriving.
    pub(crate) fn has(&self, shard: ShardId) -> bool {
        self.shards[usize::from(shard.0)].is_some() || self.copies.values().any(|copied| *copied == Some(shard))
    }

    /// Whether changing to `newer` may make some rows obsolete.
    pub(crate) fn loses_rows_to(&self, newer: &RowOwners) -> bool {
        let has_lost = |(old, new): (&Option<OwnedShard>, &Option<OwnedShard>)| match (old, new) {
            (Some(old), Some(new)) => {
                let has_new_departures =
                    || !Arc::ptr_eq(&old.moved_out, &new.moved_out) && !new.moved_out.is_subset(&old.moved_out);
                old.period != new.period || has_new_departures()
            }
            (old, _) => old.is_some(),
        };
        let has_left =
            |(account, period): (&AccountId, &(ShardId, OwnershipPeriod))| newer.arrived.get(account) != Some(period);
        let periods = || {
            let of_shards = newer.shards.iter().flatten().map(|shard| shard.period);
            of_shards.chain(newer.arrived.values().map(|(_, period)| *period))
        };
        let is_dropped =
            |number: &u64| !newer.copies.contains_key(number) && periods().all(|period| period.number != *number);
        self.shards.iter().zip(&newer.shards).any(has_lost)
            || (!Arc::ptr_eq(&self.arrived, &newer.arrived) && self.arrived.iter().any(has_left))
            || self.copies.keys().any(is_dropped)
    }
}

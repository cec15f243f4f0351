//! The data that a group owns: accounts and keys, by shard, and the pending transfers of these accounts.
//!
//! Rows are stored by shard, because shards move between groups ([`moves`]). But there is only one index from account
//! ids to rows per group, because separate tables for each of 4,096 shards would mostly be empty.
//!
//! Posted balances change only in [`Shards::post`], pending balances only in [`Shards::begin_pending`] and
//! [`Shards::end_pending`].

pub(crate) mod accounts;
pub(crate) mod controls;
pub(crate) mod copy;
pub(crate) mod evaluate;
pub(crate) mod flows;
pub(crate) mod frozen;
pub(crate) mod key_changes;
pub(crate) mod keys;
pub(crate) mod moved_accounts;
pub(crate) mod moves;
pub(crate) mod own;
pub(crate) mod pending;
pub(crate) mod post;
pub(crate) mod reserve;
pub(crate) mod scope;
mod sorted;
pub(crate) mod versions;

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, ShardId, Slot};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::model::Key;
use drachma_protocol::placement::layout::SHARDS_LIMIT;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::wire_struct;

use crate::collections::arena::Arena;
use crate::collections::index::HashIndex;
use crate::collections::usage::UsageByUser;
use crate::digest::DigestSum;
use crate::genesis::Genesis;
use crate::history::row_owners::OwnershipPeriod;
use crate::section::SectionRow;
use crate::users::UserNumber;
use accounts::{AccountRow, CHUNK};
use controls::ControlsTable;
use flows::Flow;
use frozen::{AccountsSnapshot, FrozenCopies};
use key_changes::{KeyChanges, KeyChangesSnapshot};
use keys::{GroupKeys, KeySums, KeysSnapshot};
use moved_accounts::{AccountPeriods, MovedAccounts, PeriodRow};
use moves::{DepartingItem, MoveRestriction};
use own::{OutcomeSum, OwnShards};
use pending::{PendingSnapshot, PendingTransfers};
use sorted::SortedKeys;
use versions::Versions;

/// A reference to an account of this group: the place of its row. Variables of this type are called `place`.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) struct AccountRef {
    pub(crate) shard: ShardId,
    /// Its position in the shard, in the order of creation or arrival. It never changes.
    pub(crate) position: u32,
}
wire_struct!(AccountRef { shard, position });

impl AccountRef {
    /// The bits of [`number`](AccountRef::number): 12 for one of [`SHARDS_LIMIT`] shards, 32 for the position.
    const BITS: u32 = SHARDS_LIMIT.ilog2() + u32::BITS;

    /// The reference as a single number, which sorts in the same order.
    pub(crate) fn number(self) -> u64 {
        u64::from(self.shard.0) << u32::BITS | u64::from(self.position)
    }

    pub(crate) fn from_number(number: u64) -> AccountRef {
        AccountRef { shard: ShardId((number >> u32::BITS) as u16), position: number as u32 }
    }
}

#[derive(Clone)]
struct Shard {
    accounts: Arena<AccountRow, CHUNK>,
    controls: ControlsTable,
    frozen_copies: FrozenCopies,
    has_reserved_account: bool,
    /// The number of accounts that clients can use, by ledger.
    ledger_accounts: UsageByUser<u32>,
    keys: SortedKeys,
    key_sums: KeySums,
    /// The cost of its keys, by the user who wrote each last.
    key_memory: UsageByUser<UserNumber>,
    /// Derived from the keys: the dates of the unfinished closings, by ledger.
    closings: BTreeMap<u32, Date>,
    /// Derived from the keys: those that expire, by date.
    key_expiries: BTreeSet<(Date, Key)>,
    key_changes: KeyChanges,
    pending: PendingTransfers,
    /// The checksum of the outcomes that were recorded here. It stays when an account leaves: only the sum of all
    /// shards counts.
    outcomes: u128,
    /// Derived from the accounts.
    moved: MovedAccounts,
    /// Identifies its rows in this group's history, as opposed to those left by an earlier period or a cancelled move.
    period: OwnershipPeriod,
}

impl Shard {
    /// An empty shard. `seed` is for the hash tables.
    fn new(seed: u64, period: OwnershipPeriod) -> Shard {
        Shard {
            accounts: Arena::new(),
            controls: ControlsTable::default(),
            frozen_copies: FrozenCopies::default(),
            has_reserved_account: false,
            ledger_accounts: UsageByUser::default(),
            keys: SortedKeys::default(),
            key_sums: KeySums::default(),
            key_memory: UsageByUser::default(),
            closings: BTreeMap::new(),
            key_expiries: BTreeSet::new(),
            key_changes: KeyChanges::default(),
            pending: PendingTransfers::new(seed),
            outcomes: 0,
            moved: MovedAccounts::default(),
            period,
        }
    }

    /// The part of a group's capacity that it takes.
    fn size(&self) -> Capacity {
        Capacity {
            accounts: self.client_accounts(),
            key_bytes: self.key_memory.total() as u64,
            key_change_bytes: self.key_changes.bytes(),
            holds: self.pending.sides().div_ceil(2),
            ..Capacity::ZERO
        }
    }
}

/// The accounts, keys and pending transfers of a group.
///
/// A shard's reserved account balances the opening balances of the others. It has a row, for digests, totals and
/// audits, but no index entry. So no operation finds it, and no money can come from it.
#[derive(Clone)]
pub(crate) struct Shards {
    group: GroupId,
    /// Exact for the shards of this group. For the others, it reflects only the bootstrap and this group's own moves.
    map: ShardMap,
    own: OwnShards,
    accounts: AccountCounts,
    /// The shards and accounts that are about to leave.
    restrictions: BTreeMap<DepartingItem, MoveRestriction>,
    periods: AccountPeriods,
    /// Maps account ids to [`AccountRef`]s.
    index: HashIndex<{ AccountRef::BITS }>,
    keys: GroupKeys,
    /// The date of the next hold expiry in each shard that is not frozen.
    due: BTreeSet<(Date, ShardId)>,
    /// Money sent and received, by ledger.
    flows: BTreeMap<u32, Flow>,
    /// The number of those ledgers that each user has begun.
    ledgers_by_user: UsageByUser<UserNumber>,
    versions: Versions,
    /// For the hash tables.
    seed: u64,
}

/// The numbers of a group's accounts, without those that have left.
#[derive(Clone, Default)]
struct AccountCounts {
    /// All accounts, including the reserved ones.
    all: usize,
    /// The accounts that clients can use, by ledger.
    by_ledger: UsageByUser<u32>,
    /// The accounts with ids from 1 to this number were created at bootstrap, across all groups.
    opening: u64,
    /// The credits with which each of them begins.
    initial_balance: u128,
    /// The sides of open pending transfers at all accounts.
    hold_sides: u64,
}

pub(crate) struct ShardsSnapshot {
    pub(crate) accounts: AccountsSnapshot,
    pub(crate) periods: Vec<PeriodRow>,
    pub(crate) keys: KeysSnapshot,
    pub(crate) key_changes: KeyChangesSnapshot,
    pub(crate) pendings: PendingSnapshot,
    pub(crate) flows: Vec<(u32, Flow)>,
    pub(crate) outcomes: Vec<OutcomeSum>,
}

impl Shards {
    /// The opening accounts: ids 1 to `genesis.accounts` in the group's shards, and each shard's reserved account with
    /// the opposite balance.
    ///
    /// # Panics
    /// If the opening balances of a shard do not fit 128 bits; configuration loading rules that out.
    pub(crate) fn new(seed: u64, genesis: &Genesis, parts: usize) -> Shards {
        let genesis = &Genesis { map: genesis.initial_map(), ..genesis.clone() };
        let mut shards = Shards::empty(seed, genesis.group, genesis.map.clone(), &[], Slot(0), parts);
        accounts::create_opening_accounts(&mut shards, genesis);
        shards
    }

    /// The shards that the map gives to a group, without any data. `arrived` has the ownership periods of those that
    /// have moved here. All versions are `since`, as if everything had changed right before that slot.
    pub(crate) fn empty(
        seed: u64,
        group: GroupId,
        map: ShardMap,
        arrived: &[(ShardId, OwnershipPeriod)],
        since: Slot,
        parts: usize,
    ) -> Shards {
        let shard = |owner: &GroupId| (*owner == group).then(|| Shard::new(seed, OwnershipPeriod::default()));
        let mut own = OwnShards(map.owners.iter().map(shard).collect());
        for (id, period) in arrived {
            if let Some(shard) = own.get_mut(*id) {
                shard.period = *period;
            }
        }
        Shards {
            group,
            own,
            accounts: AccountCounts::default(),
            restrictions: BTreeMap::new(),
            periods: AccountPeriods::default(),
            map,
            index: HashIndex::new(seed, parts),
            keys: GroupKeys::default(),
            due: BTreeSet::new(),
            flows: BTreeMap::new(),
            ledgers_by_user: UsageByUser::default(),
            versions: Versions::since(since, parts),
            seed,
        }
    }

    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    pub(crate) fn map(&self) -> &ShardMap {
        &self.map
    }

    pub(crate) fn versions(&self) -> &Versions {
        &self.versions
    }

    pub(crate) fn own(&self) -> &OwnShards {
        &self.own
    }

    /// The order-independent digest of the keys and their changes, the pending transfers, and the moves of shards.
    pub(crate) fn sum(&self) -> u128 {
        let mut sum = DigestSum::default();
        sum.row(b't', &[&self.map.moved(), &self.own.arrived()]);
        sum.add(self.keys.sums.digest);
        keys::digest_memory(keys::memory(self), &mut sum);
        for (_, shard) in self.own.iter() {
            shard.key_changes.digest(&mut sum);
        }
        sum.add(self.periods.sum);
        for row in self.own.outcome_sums() {
            sum.row(b'O', &[&row]);
        }
        for pending in self.own.pending() {
            sum.add(pending.sum());
        }
        sum.total()
    }

    /// Adds everything except the accounts to a digest.
    pub(crate) fn digest_all_but_accounts(&self, sum: &mut DigestSum) {
        for (ledger, flow) in &self.flows {
            (*ledger, *flow).digest(sum);
        }
        sum.add(self.sum());
    }

    /// Captures the current data.
    pub(crate) fn snapshot(&mut self) -> ShardsSnapshot {
        let outcomes = self.own.outcome_sums().collect();
        // The map is in the head of the snapshot. The index, sums and dates are derived from the rows, and the
        // restrictions from the moves. Versions are not part of the replicated state.
        let Shards {
            group: _,
            map: _,
            own: OwnShards(own),
            accounts: _,
            restrictions: _,
            periods,
            index: _,
            keys: _,
            due: _,
            flows,
            ledgers_by_user: _,
            versions: _,
            seed: _,
        } = self;
        ShardsSnapshot {
            accounts: AccountsSnapshot::new(own),
            periods: periods.snapshot(),
            keys: KeysSnapshot::new(own),
            key_changes: KeyChangesSnapshot::new(own),
            pendings: PendingSnapshot::new(own),
            flows: flows.iter().map(|(ledger, flow)| (*ledger, *flow)).collect(),
            outcomes,
        }
    }

    pub(crate) fn accounts_snapshot(&mut self) -> AccountsSnapshot {
        AccountsSnapshot::new(&mut self.own.0)
    }

    /// Asserts the invariants that hold between two entries.
    pub(crate) fn check(&self) {
        assert!(self.accounts.by_ledger.total() <= self.accounts.all, "reserved accounts count, too");
        assert_eq!(self.accounts.hold_sides, self.own.pending().map(PendingTransfers::sides).sum::<u64>());
        for flow in self.flows.values() {
            flow.check();
        }
        assert!(self.due.len() <= self.own.0.len(), "each shard has at most one next date");
        let is_here = |leaving: &DepartingItem| match *leaving {
            DepartingItem::Shard(shard) => self.own.has(shard),
            DepartingItem::Account(account) => self.find_account(account).is_some(),
        };
        assert!(self.restrictions.keys().all(is_here), "only what is here can leave");
    }
}

//! Locates the accounts that have moved, and moves them into and out of shards.
//!
//! An account's *birth shard* is the one that the layout derives from its id, and its *host* is the shard that it has
//! moved to. An account that leaves keeps a *departed* row, so that its birth shard never reports it as missing or
//! creates it again.
//!
//! A shard's *crossings* are a checksum of the accounts that have moved into and out of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drachma_protocol::ids::{AccountId, MoveId, ShardGeneration, ShardId, Slot};
use drachma_protocol::message::moves::{AccountMove, HistoryCursor, ShardSummary};
use drachma_protocol::model::AccountControls;
use drachma_protocol::placement::account_locations::{AccountLocator, MovedAccountList};
use drachma_protocol::placement::map::{MovedAccountTally, Ownership, ShardMap};
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::to_vec;

use super::accounts::{self, AccountRow, Residence};
use super::copy::ShardCopy;
use super::moves::{self, MovePayload};
use super::pending::{ALL_RANKS, PendingRow};
use super::{Shard, Shards, reserve};
use crate::digest::DigestSum;
use crate::history::row_owners::{ArrivedAccounts, OwnedShard, OwnershipPeriod, RowOwners};
use crate::section::{InvalidRow, SectionRow};

/// The accounts that have moved into or out of a shard. Derived from its rows.
#[derive(Clone, Default)]
pub(super) struct MovedAccounts {
    /// The accounts here that were born in other shards, sorted.
    pub(super) moved_in: Arc<Vec<AccountId>>,
    /// The accounts that were born here, and have left.
    pub(super) moved_out: Arc<BTreeSet<AccountId>>,
    /// The number of departed rows, including those of accounts that were born elsewhere.
    pub(super) departed: usize,
}

impl MovedAccounts {
    /// Whether the shard has exactly the accounts that the layout gives it.
    pub(super) fn is_plain(&self) -> bool {
        self.moved_in.is_empty() && self.moved_out.is_empty()
    }

    pub(super) fn add(&mut self, map: &ShardMap, id: ShardId, row: &AccountRow) {
        match row.residence {
            Residence::Native => {}
            Residence::MovedIn => {
                let at = self.moved_in.partition_point(|moved_account| *moved_account < row.id);
                Arc::make_mut(&mut self.moved_in).insert(at, row.id);
            }
            Residence::Departed => {
                self.departed += 1;
                if map.shard_of(row.id) == Some(id) {
                    Arc::make_mut(&mut self.moved_out).insert(row.id);
                }
            }
        }
    }

    fn remove(&mut self, row: &AccountRow) {
        if let Ok(at) = self.moved_in.binary_search(&row.id) {
            Arc::make_mut(&mut self.moved_in).remove(at);
        }
        if self.moved_out.contains(&row.id) {
            Arc::make_mut(&mut self.moved_out).remove(&row.id);
        }
        self.departed -= usize::from(row.residence == Residence::Departed);
    }
}

/// The ownership periods of the accounts that have moved into a shard of this group.
#[derive(Clone, Default)]
pub(super) struct AccountPeriods {
    pub(super) all: Arc<ArrivedAccounts>,
    pub(super) sum: u128,
}

pub(crate) type PeriodRow = (AccountId, ShardId, OwnershipPeriod);

/// [`Shards::sum`] covers the rows.
impl SectionRow for PeriodRow {
    fn digest(&self, _sum: &mut DigestSum) {}
}

impl AccountPeriods {
    /// Sets or removes the shard and ownership period of an account.
    pub(super) fn set(&mut self, account: AccountId, new: Option<(ShardId, OwnershipPeriod)>) {
        let hash = |location: Option<(ShardId, OwnershipPeriod)>| {
            location.map_or(0, |location| xxhash_rust::xxh3::xxh3_128(&to_vec(&(account, location))))
        };
        let all = Arc::make_mut(&mut self.all);
        let old = match new {
            Some(new) => all.insert(account, new),
            None => all.remove(&account),
        };
        self.sum = self.sum.wrapping_sub(hash(old)).wrapping_add(hash(new));
    }

    pub(super) fn remove_shard(&mut self, shard: ShardId) {
        let gone = self.all.iter().filter(|(_, (of, _))| *of == shard).map(|(account, _)| *account);
        for account in gone.collect::<Vec<_>>() {
            self.set(account, None);
        }
    }

    pub(super) fn snapshot(&self) -> Vec<PeriodRow> {
        self.all.iter().map(|(account, (shard, period))| (*account, *shard, *period)).collect()
    }
}

impl Shards {
    /// The shard of this group in which an account is, or would be created.
    pub(crate) fn locate(&self, account: AccountId) -> Option<ShardId> {
        period_of(self, account).map(|(shard, _)| shard)
    }
}

/// The shard of this group in which an account is, or would be created, and its ownership period.
pub(crate) fn period_of(shards: &Shards, account: AccountId) -> Option<(ShardId, OwnershipPeriod)> {
    let anchor = account.anchor();
    shards.periods.all.get(&anchor).copied().or_else(|| {
        let id = shards.map.shard_of(account)?;
        let has =
            |shard: &&Shard| planted!(Bug::DepartedIsMissing => true, else !shard.moved.moved_out.contains(&anchor));
        shards.own.get(id).filter(has).map(|shard| (id, shard.period))
    })
}

/// The shards and accounts of this group, and these [copies](RowOwners::copies). Shares the large parts.
pub(crate) fn row_owners(shards: &Shards, copies: BTreeMap<u64, Option<ShardId>>) -> RowOwners {
    let owned = |shard: &Shard| OwnedShard { period: shard.period, moved_out: shard.moved.moved_out.clone() };
    let own = shards.own.0.iter().map(|shard| shard.as_ref().map(owned));
    RowOwners { layout: shards.map.layout.clone(), shards: own.collect(), arrived: shards.periods.all.clone(), copies }
}

/// The position before which the history has no rows of the moving data.
pub(crate) fn history_start(shards: &Shards, payload: MovePayload<'_>) -> HistoryCursor {
    let periods: Vec<OwnershipPeriod> = match payload {
        MovePayload::Shard(id) => {
            let arrived = shards.periods.all.values().filter(|(shard, _)| *shard == id);
            arrived.map(|(_, period)| *period).chain(shards.own.period(id)).collect()
        }
        MovePayload::Accounts(all) => {
            all.iter().filter_map(|moving| Some(period_of(shards, moving.account)?.1)).collect()
        }
    };
    periods.iter().map(|period| period.since).reduce(HistoryCursor::earliest).unwrap_or_default()
}

/// The accounts that have moved into a shard of this group.
pub(crate) fn moved_into(shards: &Shards, shard: ShardId) -> Option<MovedAccountList> {
    Some(MovedAccountList { of: shards.map.ownership(shard)?, accounts: shards.own.get(shard)?.moved.moved_in.clone() })
}

/// The first `limit` open pending transfers of an account of this group.
pub(crate) fn holds(shards: &Shards, account: AccountId, limit: usize) -> Vec<PendingRow> {
    let rows = shards.scope(None).pending_at(account);
    rows.into_iter().flat_map(|rows| rows.of_account(account, ALL_RANKS)).take(limit).collect()
}

/// The hash that a moving account adds to the crossings of its former shard, and subtracts from those of its host. The
/// crossings of all shards therefore cancel out only if a reader has seen both ends of every move.
fn crossing(id: MoveId, account: AccountId) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&to_vec(&(id, account)))
}

/// Advances each of these shards to a generation above `least`, and adds to its crossings. Returns the greatest new
/// generation.
fn advance_generations(
    shards: &mut Shards,
    crossings: BTreeMap<ShardId, u64>,
    least: ShardGeneration,
) -> ShardGeneration {
    let mut greatest = ShardGeneration(0);
    for (shard, more) in crossings {
        let MovedAccountList { of, accounts } =
            moved_into(shards, shard).expect("a shard does not move while accounts move to or from it");
        let moved_accounts = MovedAccountTally {
            count: accounts.len() as u32,
            crossings: of.moved_accounts.crossings.wrapping_add(more),
        };
        let generation = ShardGeneration(of.generation.max(least).0.saturating_add(1));
        shards.map.learn([Ownership { generation, moved_accounts, ..of }]);
        greatest = greatest.max(generation);
    }
    greatest
}

/// Detaches frozen accounts, and returns the greatest new generation of their shards. Returns `None` and keeps the
/// accounts if they do not match `summary`.
pub(crate) fn detach(
    shards: &mut Shards,
    id: MoveId,
    accounts: &[AccountMove],
    summary: &ShardSummary,
) -> Option<ShardGeneration> {
    if ShardCopy::gather(shards, accounts).summary() != *summary {
        return None;
    }

    moves::restrict(shards, MovePayload::Accounts(accounts), None);
    let mut crossings: BTreeMap<ShardId, u64> = BTreeMap::new();
    for AccountMove { account, from, .. } in accounts.iter().copied() {
        let place = shards.find_account(account).expect("an account stays until its move is committed");
        assert!(place.shard == from && !shards.row(place).busy, "nothing refers to an account that leaves");
        reserve::change(shards, from, |rows| rows.remove_account(account));
        let departed = shards.row(place).departed();
        replace(shards, from, place.position, departed, AccountControls::default());
        shards.periods.set(account, None);
        shards.accounts.all -= 1;
        let sum = crossings.entry(from).or_default();
        *sum = sum.wrapping_add(crossing(id, account));
    }
    moves::book_departure(shards, summary);
    Some(advance_generations(shards, crossings, ShardGeneration(0)))
}

/// Replaces the row of an account that leaves or returns.
fn replace(shards: &mut Shards, id: ShardId, position: u32, row: AccountRow, new: AccountControls) {
    let Shard { accounts, controls, moved, ledger_accounts, .. } =
        shards.own.get_mut(id).expect("only rows of this group change");
    controls.set(position as usize, new);
    let old = accounts.at_mut(position as usize);
    for counts in [ledger_accounts, &mut shards.accounts.by_ledger] {
        if row.residence == Residence::Departed {
            counts.remove(Some(&old.ledger), 1);
        } else {
            counts.add(Some(&row.ledger), 1);
        }
    }
    moved.remove(old);
    moved.add(&shards.map, id, &row);
    *old = row;
}

/// Whether the accounts of a copy can be attached: the copy has a row for each, their hosts are here, and the accounts
/// are not here yet. Otherwise the move was cancelled long ago, or its source is faulty.
pub(crate) fn may_attach(shards: &Shards, copy: &ShardCopy) -> bool {
    let hosts = copy.hosts();
    let is_new = |row: PendingRow| {
        row.sides().all(|(side, account)| {
            let host = hosts.host(account).and_then(|host| shards.own.get(host));
            host.is_some_and(|host| host.pending.get(row.txn(), side).is_none())
        })
    };
    copy.shard.accounts.len() == hosts.len()
        && hosts.iter().all(|(account, host)| shards.own.has(*host) && shards.locate(*account).is_none())
        && copy.shard.pending.iter().all(is_new)
}

/// Attaches the accounts of a complete copy to their hosts, in the entry at `slot`.
///
/// The hosts advance beyond `source_generation`, the greatest generation of the former shards. So an account's
/// generation only grows, and old attempts, versions and cursors never look current.
///
/// # Panics
/// Unless [`may_attach`].
pub(crate) fn attach(
    shards: &mut Shards,
    id: MoveId,
    copy: &ShardCopy,
    source_generation: ShardGeneration,
    slot: Slot,
) {
    let hosts = copy.hosts();
    let mut crossings = BTreeMap::<ShardId, u64>::new();
    for ((position, row), (account, host)) in copy.shard.accounts.from(0).enumerate().zip(hosts.iter().copied()) {
        let stored = copy.shard.controls.stored(position, row);
        let row = AccountRow::stored(&shards.map, host, stored, slot.next());
        let controls = stored.0.controls;
        match accounts::row_in(shards, host, account) {
            Some(place) => {
                assert_eq!(shards.row(place).residence, Residence::Departed, "an account is in one shard");
                replace(shards, host, place.position, row, controls);
                shards.accounts.all += 1;
            }
            None => _ = accounts::push(shards, host, row, controls),
        }
        shards.periods.set(account, Some((host, copy.period())));
        let sum = crossings.entry(host).or_default();
        *sum = sum.wrapping_sub(crossing(id, account));
    }

    for row in copy.shard.pending.iter() {
        let host = row.sides().find_map(|(_, account)| hosts.host(account)).expect("its account has a host");
        reserve::change(shards, host, |rows| rows.insert(row));
    }
    moves::book_arrival(shards, &copy.summary());
    advance_generations(shards, crossings, planted!(Bug::HostTermTooLow => ShardGeneration(0), else source_generation));
}

/// Loads the next row of a snapshot.
pub(crate) fn load(shards: &mut Shards, (account, shard, period): PeriodRow) -> Result<(), InvalidRow> {
    if shards.find_account(account).is_none_or(|place| place.shard != shard)
        || shards.periods.all.contains_key(&account)
    {
        return Err("an ownership period that is repeated, or whose account is not here");
    }
    shards.periods.set(account, Some((shard, period)));
    Ok(())
}

/// Whether each moved account in a snapshot has an ownership period, and the map has the right counts.
pub(crate) fn is_consistent(shards: &Shards) -> bool {
    shards.own.iter().all(|(id, Shard { moved, .. })| {
        shards
            .map
            .ownership(id)
            .is_some_and(|ownership| ownership.moved_accounts.count as usize == moved.moved_in.len())
            && moved.moved_in.iter().all(|moved_account| shards.periods.all.contains_key(moved_account))
    })
}

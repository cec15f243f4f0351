//! Gives a restored group its accounts, holds, keys and clocks, and compares the result with the books.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, ShardGeneration, ShardId, Slot, TxnId};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::model::{Checksums, LEDGERS_LIMIT, PeriodFence, checksum};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::planted::planted;
use drachma_protocol::stream::OpeningWindows;
use drachma_protocol::time::{Date, Timestamp};

use super::RestoreFault;
use super::split::restricted_to;
use crate::backup::Replay;
use crate::history::row_owners::OwnershipPeriod;
use crate::query::check::ChecksumScan;
use crate::shards::accounts::AccountRowStatus;
use crate::shards::copy::{ShardCopy, TableRow};
use crate::shards::key_changes::KeyChangeRow;
use crate::shards::moves;
use crate::shards::pending::{PendingRow, check_open};
use crate::state::LedgerState;
use crate::users::UserNumber;
use crate::{Genesis, Ledger};

/// The ownership period of all restored shards. They share it, so that one row can have both sides of a transfer.
pub(super) const PERIOD: OwnershipPeriod =
    OwnershipPeriod { number: 1, since: HistoryCursor { posted: 0, outcomes: 0, balances: 0, transitions: 0 } };

/// The generation of restored shards. In the first one they have no owner: see [`Genesis::initial_map`].
const GENERATION: ShardGeneration = ShardGeneration(2);

fn cut_of(genesis: &Genesis) -> Timestamp {
    genesis.ancestors.last().expect("a restored cluster has an ancestor").1
}

/// The tables of a shard, and the positions of its next account and hold.
struct ShardTables {
    copy: ShardCopy,
    accounts: u32,
    holds: u64,
}

impl ShardTables {
    fn import(&mut self, state: &mut LedgerState, shard: ShardId, row: TableRow) -> Result<(), RestoreFault> {
        self.copy.import(&mut state.shards, row, Slot(0)).map_err(|fault| RestoreFault::InvalidRow(shard, fault))
    }
}

/// Checks that the shards of any cluster can take the books. Every verification of a backup calls this, so that a
/// restore can then only fail because of the new cluster's configuration.
///
/// # Errors
/// The first account, hold or shard that cannot be restored.
pub fn check_books(layout: &Layout, books: &Replay) -> Result<(), String> {
    let mut ledgers = BTreeMap::<ShardId, BTreeSet<u32>>::new();
    for account in books.accounts() {
        let id = account.id;
        let shard = layout.shard_of(id).ok_or_else(|| format!("account {id} is in no shard"))?;
        if layout.is_reserved(id) && id != ShardMap::reserved(shard) {
            return Err(format!("account {id} has a reserved number"));
        }
        let of_shard = ledgers.entry(shard).or_default();
        if of_shard.insert(account.ledger) && of_shard.len() > LEDGERS_LIMIT {
            return Err(format!("shard {shard} has more than {LEDGERS_LIMIT} ledgers"));
        }
    }
    for (hold, _) in books.holds() {
        check_open(hold).map_err(|fault| format!("hold {} is {fault}", TxnId::from(&hold.transfer)))?;
    }
    Ok(())
}

/// Attaches the group's shards, with their part of the books.
pub(super) fn attach_shards(state: &mut LedgerState, genesis: &Genesis, books: &Replay) -> Result<(), RestoreFault> {
    let map = &genesis.map;
    let mut own = BTreeMap::new();
    for shard in map.shards_of(genesis.group) {
        own.insert(shard, ShardTables { copy: ShardCopy::new(&state.shards, shard, PERIOD), accounts: 0, holds: 0 });
    }

    for account in books.accounts() {
        let Some(shard) = map.shard_of(account.id) else { continue };
        let Some(tables) = own.get_mut(&shard) else { continue };
        let status = if books.has_posted(account.id) { AccountRowStatus::Posted } else { AccountRowStatus::Unused };
        tables.import(state, shard, TableRow::Account((tables.accounts, *account, status)))?;
        tables.accounts += 1;
    }
    for (hold, by) in books.holds() {
        let debit = map.shard_of(hold.transfer.debit);
        let credit = map.shard_of(hold.transfer.credit);
        let shards = if debit == credit { [debit, None] } else { [debit, credit] };
        for shard in shards.into_iter().flatten() {
            let Some(tables) = own.get_mut(&shard) else { continue };
            let is_here = |account| map.shard_of(account) == Some(shard);
            let Some(sides) = hold.sides.restricted_to(&hold.transfer, is_here) else { continue };
            let pending = hold.with_sides(sides);
            let row = PendingRow { pending, due_at: pending.expires_at, by: state.users.number(by) };
            tables.import(state, shard, TableRow::Pending((tables.holds, Some(row))))?;
            tables.holds += 1;
        }
    }
    for (key, entry) in &books.keys {
        let shard = map.shard_of_key(key);
        let Some(tables) = own.get_mut(&shard) else { continue };
        tables.import(state, shard, TableRow::key(key, Some(entry), UserNumber::NONE))?;
    }

    let last_restored = Timestamp(cut_of(genesis).0.saturating_sub(1));
    for (shard, mut tables) in own {
        // Key changes are not restored. Mark them as dropped, so that readers of the stream notice the gap.
        tables.import(state, shard, TableRow::KeyChange(KeyChangeRow::Dropped((1, last_restored))))?;
        // Only the sum over all shards counts.
        if shard == ShardId(0) {
            tables.import(state, shard, TableRow::Outcomes(books.outcome_sum()))?;
        }
        if !state.shards.has_capacity_for(tables.copy.ledgers()) {
            return Err(RestoreFault::TooManyLedgers(genesis.group));
        }
        for ledger in tables.copy.ledgers() {
            state.shards.add_ledger(ledger);
        }
        moves::attach(&mut state.shards, tables.copy, GENERATION);
    }
    state.moves.last_period = PERIOD.number;
    state.history.set_row_owners(state.moves.row_owners(&state.shards), state.clock.applied);
    Ok(())
}

/// Makes new changes sort after the restored ones, and keeps them out of closed periods, whatever the new nodes' clocks
/// say. `date` is the one from which the group continues. A closing that was not recorded leaves no fence.
pub(super) fn raise_clocks_and_fences(state: &mut LedgerState, genesis: &Genesis, books: &Replay, date: Date) {
    if planted!(Bug::RestoredClockNotRaised => false, else true) {
        state.clock.date = date;
        state.clock.observe(cut_of(genesis));
    }
    state.clock.moved = state.clock.last;
    if planted!(Bug::RestoredFencesNotRaised => false, else true) {
        for account in books.accounts() {
            let before = account.controls.closed_before.min(date);
            state.admission.fences.raise(PeriodFence { ledger: account.ledger, before });
        }
    }
}

/// Checks that the group fits its nodes. Holds do not count, because their money is reserved whatever the limit is.
pub(super) fn check_capacity(state: &LedgerState, capacity: Capacity) -> Result<(), RestoreFault> {
    let used = state.view().used();
    let limits = [("accounts", used.accounts, capacity.accounts), ("key_bytes", used.key_bytes, capacity.key_bytes)];
    for (setting, needed, limit) in limits {
        if needed > limit {
            return Err(RestoreFault::OverCapacity { group: state.shards.group(), setting, needed });
        }
    }
    Ok(())
}

/// Compares a group's tables with its part of the books, and with its history, whose negated effect is `undone`. The
/// replicas cannot find a fault here later, because all of them would have it.
pub(super) fn compare(
    ledger: &mut Ledger,
    genesis: &Genesis,
    books: &Replay,
    mut undone: Checksums,
) -> Result<(), RestoreFault> {
    let map = &genesis.map;
    let is_own = |account: AccountId| map.owner_of(account) == Some(genesis.group);
    let mut expected = Checksums::default();
    for account in books.accounts().filter(|account| is_own(account.id)) {
        expected.add_account(account);
    }
    for (hold, _) in books.holds() {
        if let Some(sides) = hold.sides.restricted_to(&hold.transfer, is_own) {
            expected.add_hold(&hold.with_sides(sides));
        }
    }
    if map.owner(ShardId(0)) == genesis.group {
        expected.outcomes = books.outcome_sum();
    }
    let own_keys = books.keys.iter().filter(|(key, _)| map.owner_of_key(key) == genesis.group);
    let expected_keys = own_keys.map(|(key, entry)| checksum::of_key(key, entry)).fold(0, u128::wrapping_add);

    // Without the history and the opening balances, nothing may remain of the accounts. That covers the amounts of
    // holds, but not their dates, in which a valid backup's end of a hold may differ from its beginning.
    let Genesis { accounts, initial_balance, .. } = *genesis;
    let origin = StreamOrigin { layout: map.layout.clone(), accounts, initial_balance, ancestors: Vec::new() };
    for change in OpeningWindows::with_reserved(&origin).flat_map(|window| window.rows) {
        if let Some(own) = restricted_to(&change, is_own) {
            undone.undo(&own);
        }
    }

    let end = ledger.timeline().end();
    let mut scan = ChecksumScan::begin(ledger, cut_of(genesis), end);
    let found = loop {
        if let Some(check) = scan.step(ledger, usize::MAX).expect("no shard moves during a restore") {
            break check.sums;
        }
    };
    for (differs, part) in [
        (found.accounts != expected.accounts, "accounts"),
        (found.holds != expected.holds, "open holds"),
        (found.outcomes != expected.outcomes, "outcomes"),
        (ledger.shards.key_sums().digest != expected_keys, "keys"),
        (found.accounts.wrapping_add(undone.accounts) != 0, "postings and transitions"),
    ] {
        if differs {
            return Err(RestoreFault::Differs(part));
        }
    }
    Ok(())
}

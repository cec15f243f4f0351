//! Ledger totals. They are the same on all replicas at the same position, and must balance.
//!
//! They are recomputed from the accounts, because running sums could not reveal a wrong balance. A million accounts
//! take a tenth of a second or more, and no transfer should wait that long. So a [`TotalsScan`] works through a frozen
//! copy, a part at a time, while the ledger continues.

use std::collections::BTreeMap;
use std::fmt;

use drachma_protocol::ids::{ShardId, Slot};
use drachma_protocol::message::operator::{LedgerTotals, Totals};
use drachma_protocol::model::AccountControls;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Span;

use crate::digest::DigestSum;
use crate::shards::AccountRef;
use crate::shards::accounts::{self, AccountRow};
use crate::shards::controls;
use crate::shards::frozen::{AccountsChunk, AccountsSnapshot};
use crate::shards::pending::HeldTotals;
use crate::state::{LedgerState, LedgerView};

/// Replicas compare their states at positions that are multiples of at least this number of entries.
const COMPARE_EVERY: u64 = 4096;
/// The number is greater if there are more accounts than this per entry.
const ACCOUNTS_PER_ENTRY: u64 = 4;
/// Replicas also compare their states after a period without entries: this long, or 100 times as long as scanning the
/// accounts takes, if that is more.
const COMPARE_AFTER: Span = Span::from_millis(1_000);
const MICROS_PER_ACCOUNT: u64 = 10;

#[derive(Clone)]
struct RunningTotals {
    /// Everything that does not require a scan of the accounts.
    totals: Totals,
    ledgers: BTreeMap<u32, LedgerTotals>,
    /// The amounts held by pending transfers in each ledger: debits and credits.
    held: BTreeMap<u32, (u128, u128)>,
    sum: DigestSum,
}

impl RunningTotals {
    /// The totals of everything but the accounts.
    fn new(view: LedgerView<'_>) -> RunningTotals {
        let mut sum = DigestSum::default();
        view.digest_all_but_accounts(&mut sum);
        let mut held: BTreeMap<u32, (u128, u128)> = BTreeMap::new();
        for (ledger, HeldTotals { debits, credits, .. }) in
            view.state.shards.own().pending().flat_map(|pending| pending.held())
        {
            let (all_debits, all_credits) = held.entry(*ledger).or_default();
            *all_debits = all_debits.wrapping_add(*debits);
            *all_credits = all_credits.wrapping_add(*credits);
        }
        let bundled = view.state.commits.bundles.held_len();
        let ends = view.state.commits.bundles.ends_len();
        let totals = Totals {
            applied: view.state.clock.applied,
            digest: 0,
            accounts: view.state.shards.accounts() as u64,
            reserved_moved: 0,
            posted: view.state.history.posted().len(),
            keys: view.state.shards.key_sums().len,
            key_bytes: view.state.shards.key_sums().bytes,
            ids: view.state.history.ids(),
            in_doubt: (view.state.commits.prepared_len() + bundled) as u64,
            coordinated: (view.state.commits.records_len() + ends) as u64,
            waiting: view.state.admission.queue().len() as u64,
            ledgers: Vec::new(),
            epoch: view.map().epoch,
        };
        RunningTotals {
            totals,
            ledgers: view.state.shards.flows().map(|totals| (totals.ledger, totals)).collect(),
            held,
            sum,
        }
    }

    fn add(&mut self, shard: ShardId, position: u32, row: &AccountRow, controls: AccountControls) {
        if row.id == ShardMap::reserved(shard) && row.has_activity() {
            self.totals.reserved_moved += 1;
        }
        let totals = self.ledgers.entry(row.ledger).or_default();
        totals.debits = totals.debits.wrapping_add(row.balances.debits_posted);
        totals.credits = totals.credits.wrapping_add(row.balances.credits_posted);
        totals.debits_pending = totals.debits_pending.wrapping_add(row.balances.debits_pending);
        totals.credits_pending = totals.credits_pending.wrapping_add(row.balances.credits_pending);
        accounts::digest(shard, position, &(row.account(controls), row.status()), &mut self.sum);
    }

    /// Checks and returns the totals after the last account.
    fn end(self) -> Totals {
        for (ledger, held) in &self.held {
            let totals = self.ledgers.get(ledger);
            let pending = totals.map_or((0, 0), |totals| (totals.debits_pending, totals.credits_pending));
            assert_eq!(pending, *held, "pending balances of accounts equal the amounts held by pending transfers");
        }
        let ledgers = self.ledgers.into_iter().map(|(ledger, totals)| LedgerTotals { ledger, ..totals });
        Totals { digest: self.sum.total(), ledgers: ledgers.collect(), ..self.totals }
    }
}

/// A computation of a ledger's totals at one position.
///
/// The ledger packs what it changes meanwhile. Scanned accounts are released at once, so that the ledger need not pack
/// them, and no thread has to free all of them together.
#[derive(Clone)]
pub struct TotalsScan {
    running: RunningTotals,
    /// The accounts not scanned yet, in any order.
    accounts: AccountsSnapshot,
}

impl TotalsScan {
    /// Scans about `accounts` more accounts.
    ///
    /// # Errors
    /// Returns the remaining scan as long as it is not complete.
    pub fn step(mut self, accounts: usize) -> Result<Totals, Box<TotalsScan>> {
        let mut looked_at = 0;
        while looked_at < accounts {
            let Some(AccountsChunk { shard, first, rows, controls }) = self.accounts.pop() else {
                return Ok(self.running.end());
            };
            for (row, position) in rows.iter().zip(first as u32..) {
                self.running.add(shard, position, row, controls.get(position as usize));
            }
            looked_at += rows.len();
        }
        Err(Box::new(self))
    }
}

impl fmt::Debug for TotalsScan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TotalsScan").field("applied", &self.running.totals.applied).finish_non_exhaustive()
    }
}

impl LedgerView<'_> {
    /// Whether all replicas compare their states at this position. With more accounts a comparison takes longer, so
    /// there are fewer of these positions, and the cost stays negligible.
    pub fn is_compared(self) -> bool {
        let every = (self.state.shards.accounts() as u64 / ACCOUNTS_PER_ENTRY).next_power_of_two().max(COMPARE_EVERY);
        self.state.clock.applied > Slot(0) && self.state.clock.applied.0.is_multiple_of(every)
    }

    /// The idle time after which the replicas compare their states at any position. It also grows with the number of
    /// accounts.
    pub fn compare_after(self) -> Span {
        Span(COMPARE_AFTER.0.saturating_add(self.state.shards.accounts() as u64 * MICROS_PER_ACCOUNT))
    }

    /// Computes the totals in one step, which may take long. They are equal on all replicas at the same position.
    pub fn totals(self) -> Totals {
        let mut running = RunningTotals::new(self);
        for (place, row) in self.state.shards.accounts_from(AccountRef::default()) {
            running.add(place.shard, place.position, row, controls::of(&self.state.shards, place, row));
        }
        running.end()
    }
}

impl LedgerState {
    /// Starts computing the totals of the current state.
    pub(crate) fn scan_totals(&mut self) -> Box<TotalsScan> {
        Box::new(TotalsScan { running: RunningTotals::new(self.view()), accounts: self.shards.accounts_snapshot() })
    }

    /// Flips a bit of the first account's balance, like faulty memory: for tests of the checks that must detect it.
    pub(crate) fn corrupt_balance(&mut self) {
        let first = self.shards.accounts_from(AccountRef::default()).next().map(|(place, _)| place);
        if let Some(place) = first {
            self.shards.row_mut(place).balances.credits_posted ^= 1;
        }
    }
}

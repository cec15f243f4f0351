//! Determines which state of an account a read saw. Amounts are never zero, so the totals of an account determine how
//! many of its transfers were posted.

use std::collections::BTreeMap;
use std::fmt;

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{Account, Sides};

use super::{FinalState, sides_of};
use crate::history::History;
use crate::shape::ClusterShape;

/// The two totals of an account, or a change of them.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Amounts {
    pub debits: u128,
    pub credits: u128,
}

impl Amounts {
    pub(super) fn posted(account: &Account) -> Amounts {
        Amounts { debits: account.debits_posted, credits: account.credits_posted }
    }

    pub(super) fn plus(self, debit: u128, credit: u128) -> Amounts {
        Amounts { debits: self.debits + debit, credits: self.credits + credit }
    }
}

impl fmt::Display for Amounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({}, {})", self.debits, self.credits)
    }
}

/// A transfer, as seen by one of its accounts.
#[derive(Clone, Copy, Debug)]
pub struct VersionStep {
    pub txn: TxnId,
    pub debit: u128,
    pub credit: u128,
    /// Whether the other account was in another group. Its client may know the outcome before it is posted.
    pub across: bool,
    /// When it was first requested, in microseconds.
    pub invoked: u64,
    /// When its client knew that it had committed.
    pub committed: Option<u64>,
}

/// All states of an account.
#[derive(Debug, Default)]
pub struct Versions {
    /// Debits and credits before the first transfer.
    pub opening: Amounts,
    /// Its transfers, in the order of posting.
    pub changes: Vec<VersionStep>,
    // The number of posted transfers in each state.
    states: BTreeMap<Amounts, usize>,
    // For each time at which a transfer was known: the minimum number of posted transfers.
    known: Vec<(u64, usize)>,
    // For each time at which a transfer was requested: the first position of this and all later ones.
    requested: Vec<(u64, usize)>,
}

impl Versions {
    /// `steps` are in the order of posting.
    pub(super) fn new(opening: Amounts, steps: Vec<VersionStep>) -> Versions {
        let mut totals = opening;
        let mut states = BTreeMap::from([(totals, 0)]);
        for (index, step) in steps.iter().enumerate() {
            totals = totals.plus(step.debit, step.credit);
            states.insert(totals, index + 1);
        }
        let numbered = steps.iter().enumerate();
        let mut known: Vec<(u64, usize)> =
            numbered.filter_map(|(index, step)| Some((step.committed?, index + 1))).collect();
        known.sort_unstable();
        let mut most = 0;
        for (_, count) in &mut known {
            most = most.max(*count);
            *count = most;
        }
        let mut requested: Vec<(u64, usize)> =
            steps.iter().enumerate().map(|(index, step)| (step.invoked, index)).collect();
        requested.sort_unstable();
        let mut least = usize::MAX;
        for (_, index) in requested.iter_mut().rev() {
            least = least.min(*index);
            *index = least;
        }
        Versions { opening, changes: steps, states, known, requested }
    }

    /// The number of transfers posted in this state; `None` if the account never had it.
    pub fn version_of(&self, account: &Account) -> Option<usize> {
        self.states.get(&Amounts::posted(account)).copied()
    }

    /// The minimum number of transfers seen by a read that began at `time`: all up to the last one that a client knew.
    pub fn min_version(&self, time: u64) -> usize {
        let before = self.known.partition_point(|(at, _)| *at < time);
        self.known[..before].last().map_or(0, |(_, count)| *count)
    }

    /// The maximum number of transfers seen by a read that ended at `time`: all before the first one requested later.
    pub fn max_version(&self, time: u64) -> usize {
        let until = self.requested.partition_point(|(at, _)| *at <= time);
        self.requested.get(until).map_or(self.changes.len(), |(_, index)| *index)
    }
}

pub(super) fn versions(end: &FinalState<'_>) -> BTreeMap<AccountId, Versions> {
    let openings = openings(end.shape);
    let mut steps: BTreeMap<AccountId, Vec<VersionStep>> =
        openings.keys().map(|account| (*account, Vec::new())).collect();
    for row in end.furthest().flat_map(|(_, replica)| &replica.posted) {
        let txn = TxnId::from(&row.transfer);
        let amount = row.transfer.amount;
        let (invoked, committed) = request_times(end.history, txn);
        let across = row.sides != Sides::Both && !end.local_transfers.is_some_and(|whole| whole.contains(&txn));
        for (account, is_debit) in sides_of(row) {
            let (debit, credit) = if is_debit { (amount, 0) } else { (0, amount) };
            steps.entry(account).or_default().push(VersionStep { txn, debit, credit, across, invoked, committed });
        }
    }
    let opening = |account| openings.get(&account).copied().unwrap_or_default();
    steps.into_iter().map(|(account, steps)| (account, Versions::new(opening(account), steps))).collect()
}

/// Debits and credits of every account that exists from the beginning.
fn openings(shape: &ClusterShape) -> BTreeMap<AccountId, Amounts> {
    let mut openings: BTreeMap<AccountId, Amounts> = BTreeMap::new();
    for account in (1..=shape.accounts).map(|id| AccountId(u128::from(id))) {
        openings.entry(account).or_default().credits += shape.initial_balance;
    }
    openings
}

/// When a transfer was requested, and when its client knew that it had committed.
fn request_times(history: &History, txn: TxnId) -> (u64, Option<u64>) {
    history.transfers.get(&txn).map_or((0, None), |record| (record.invoked, record.committed_at()))
}

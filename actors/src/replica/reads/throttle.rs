//! Shares a replica's time among readers. Taking turns is not enough, because one reader could still keep the group's
//! thread busy, and every step of a payment would wait for a page.
//!
//! Each kind of read is charged here by its effort, and a user in debt waits. The price rises
//! with the number of users in debt: one gets an eighth of the time, and any number together less than a quarter.
//! Readers of everything pay a quarter of the price, because they must keep up with the writes of all users. Backups,
//! operators and callers without a user pay nothing.

use std::collections::BTreeMap;

use drachma_ledger::lsm::effort;
use drachma_protocol::model::{Grant, UserName};
use drachma_protocol::time::{Span, Time};

/// The effort of receiving and answering a call for a page or a cut, in nanoseconds.
pub(super) const CALL_COST: usize = 10_000;
/// The price factor for users that may read only part of the data. Together they get less than its inverse as their
/// share of the time.
const PRICE_FACTOR: u64 = 4;
/// The debt that a user may have without waiting, so that occasional requests are never delayed.
const CREDIT: Span = Span::from_millis(50);
/// The debt beyond which a read that has no queue to wait in is refused.
const DEBT_LIMIT: Span = Span::from_millis(1_000);

/// The debts of a replica's readers: the time that each must wait to pay for its past reads.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadThrottle {
    /// When each user's debt ends.
    debts: BTreeMap<UserName, Time>,
    /// The charges of this turn in nanoseconds. They count from its end, or a user's first queue would starve its
    /// others.
    charges: BTreeMap<UserName, u64>,
    /// When the next user that has to wait may continue.
    wake_at: Option<Time>,
}

impl ReadThrottle {
    /// Runs a read, and charges its user.
    pub(super) fn run<T>(&mut self, by: &Grant, read: impl FnOnce() -> T) -> T {
        let (result, nanoseconds) = effort::measure(read);
        self.charge(by, nanoseconds);
        result
    }

    /// Charges a user for work that was not measured.
    pub(super) fn charge(&mut self, by: &Grant, nanoseconds: usize) {
        if nanoseconds > 0
            && !by.is_essential()
            && let Some(user) = by.user()
        {
            let price = if by.reads_everything() { 1 } else { PRICE_FACTOR };
            *self.charges.entry(user.clone()).or_default() += nanoseconds as u64 * price;
        }
    }

    /// Ends a turn: its charges become debts.
    pub(super) fn settle(&mut self, now: Time) {
        self.debts.retain(|_, end| *end > now);
        while let Some((user, nanoseconds)) = self.charges.pop_first() {
            let others = self.debts.len() - usize::from(self.debts.contains_key(&user));
            let end = self.debts.entry(user).or_insert(now);
            // With n users in debt, each waits n + 1 times its charge. So their shares add up to less than the inverse
            // of the price.
            *end = *end + Span((nanoseconds * (others as u64 + 2)).div_ceil(1_000));
        }
        self.on_timer(now);
    }

    /// Whether more work may be done for a user.
    pub(super) fn allows(&self, user: Option<&UserName>, now: Time) -> bool {
        self.owes_at_most(user, CREDIT, now)
    }

    /// Whether a user may make a small read that cannot be queued.
    pub(super) fn allows_at_once(&self, user: Option<&UserName>, now: Time) -> bool {
        self.owes_at_most(user, DEBT_LIMIT, now)
    }

    fn owes_at_most(&self, user: Option<&UserName>, most: Span, now: Time) -> bool {
        user.and_then(|user| self.debts.get(user)).is_none_or(|end| *end <= now + most)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.wake_at
    }

    /// A turn follows, which serves the users that have waited.
    pub(super) fn on_timer(&mut self, now: Time) {
        self.wake_at = self.debts.values().map(|end| *end - CREDIT).filter(|at| *at > now).min();
    }
}

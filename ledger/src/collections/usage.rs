//! Counts how much of a shared queue's capacity each user holds.

use std::collections::BTreeMap;

use drachma_protocol::share::Pool;

/// The capacity in use, in total and by user. Some of it may belong to no user.
#[derive(Clone, Debug)]
pub struct UsageByUser<U> {
    all: usize,
    users: BTreeMap<U, usize>,
}

impl<U> Default for UsageByUser<U> {
    fn default() -> UsageByUser<U> {
        UsageByUser { all: 0, users: BTreeMap::new() }
    }
}

impl<U: Clone + Ord> UsageByUser<U> {
    pub(crate) fn used_by(&self, user: Option<&U>) -> usize {
        user.and_then(|user| self.users.get(user)).copied().unwrap_or(0)
    }

    /// A user's view of a capacity of `limit`, whose use is the sum of `tallies`.
    pub fn pool(tallies: &[&UsageByUser<U>], user: Option<&U>, limit: usize) -> Pool {
        let used = tallies.iter().map(|tally| tally.all).sum();
        Pool { limit, used, own: user.map(|_| tallies.iter().map(|tally| tally.used_by(user)).sum()) }
    }

    pub fn add(&mut self, user: Option<&U>, amount: usize) {
        self.all += amount;
        if let Some(user) = user {
            *self.users.entry(user.clone()).or_default() += amount;
        }
    }

    pub fn remove(&mut self, user: Option<&U>, amount: usize) {
        self.all -= amount;
        if let Some(own) = user.and_then(|user| self.users.get_mut(user)) {
            *own -= amount;
        }
    }

    pub(crate) fn total(&self) -> usize {
        self.all
    }

    /// The users that hold anything, each with the amount.
    pub(crate) fn owners(&self) -> impl Iterator<Item = (&U, usize)> {
        self.users.iter().map(|(user, amount)| (user, *amount)).filter(|(_, amount)| *amount > 0)
    }

    pub(crate) fn add_all(&mut self, other: &UsageByUser<U>) {
        let all = self.all + other.all;
        for (user, amount) in other.owners() {
            self.add(Some(user), amount);
        }
        self.all = all;
    }

    /// Subtracts all amounts of `other`, which must be part of this one.
    pub(crate) fn remove_all(&mut self, other: &UsageByUser<U>) {
        let all = self.all - other.all;
        for (user, amount) in other.owners() {
            self.remove(Some(user), amount);
        }
        self.all = all;
    }
}

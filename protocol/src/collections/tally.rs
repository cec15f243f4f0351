//! Counts who holds the places of a shared queue.

use std::collections::BTreeMap;

use crate::share::Pool;

/// The places that are taken, in all and by user. A place may have no user.
#[derive(Clone, Debug)]
pub(crate) struct Tally<U> {
    all: usize,
    users: BTreeMap<U, usize>,
}

impl<U> Default for Tally<U> {
    fn default() -> Tally<U> {
        Tally { all: 0, users: BTreeMap::new() }
    }
}

impl<U: Clone + Ord> Tally<U> {
    /// The places of a user.
    pub(crate) fn of(&self, user: Option<&U>) -> usize {
        user.and_then(|user| self.users.get(user)).copied().unwrap_or(0)
    }

    /// A user's view of `limit` places, which the tallies count together.
    pub(crate) fn pool(tallies: &[&Tally<U>], user: Option<&U>, limit: usize) -> Pool {
        let used = tallies.iter().map(|tally| tally.all).sum();
        Pool { limit, used, own: user.map(|_| tallies.iter().map(|tally| tally.of(user)).sum()) }
    }

    pub(crate) fn add(&mut self, user: Option<&U>, places: usize) {
        self.all += places;
        if let Some(user) = user {
            *self.users.entry(user.clone()).or_default() += places;
        }
    }

    pub(crate) fn remove(&mut self, user: Option<&U>, places: usize) {
        self.all -= places;
        if let Some(own) = user.and_then(|user| self.users.get_mut(user)) {
            *own -= places;
        }
    }
}

impl<U: Clone + Ord> Tally<U> {
    /// All places that are taken.
    pub(crate) fn total(&self) -> usize {
        self.all
    }

    /// The users that have places, each with their number.
    pub(crate) fn owners(&self) -> impl Iterator<Item = (&U, usize)> {
        self.users.iter().map(|(user, places)| (user, *places)).filter(|(_, places)| *places > 0)
    }

    /// Adds the places of another tally.
    pub(crate) fn add_all(&mut self, other: &Tally<U>) {
        let all = self.all + other.all;
        for (user, places) in other.owners() {
            self.add(Some(user), places);
        }
        self.all = all;
    }

    /// Removes the places of a tally that is part of this one.
    pub(crate) fn remove_all(&mut self, other: &Tally<U>) {
        let all = self.all - other.all;
        for (user, places) in other.owners() {
            self.remove(Some(user), places);
        }
        self.all = all;
    }
}

//! Counts who holds the places of a shared queue.

use std::collections::BTreeMap;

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

    /// Whether a user may take one more of `limit` places, which the tallies count together. It leaves half to the others.
    pub(crate) fn has_room(tallies: &[&Tally<U>], user: Option<&U>, limit: usize) -> bool {
        let free = limit.saturating_sub(tallies.iter().map(|tally| tally.all).sum());
        tallies.iter().map(|tally| tally.of(user)).sum::<usize>() < free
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

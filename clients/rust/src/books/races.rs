//! Keeps payments that race for the same sources from costing more with each rival.
//!
//! All of them read the same balances, so whenever one empties a source, the others have been logged in vain. Most
//! succeed at the next attempt, side by side. Those that lose again take turns.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::Account;
use tokio::sync::{Mutex as Turn, OwnedMutexGuard};
use tokio::time::Instant;

use crate::race::within;

/// The races that a payment loses before it waits for its turn.
const PARALLEL_RACES: u32 = 2;

/// The turns of one client's payments, by their first source.
#[derive(Default)]
pub(super) struct Turns(Mutex<HashMap<AccountId, Weak<Turn<()>>>>);

impl Turns {
    fn of(&self, source: AccountId) -> Arc<Turn<()>> {
        let mut turns = self.0.lock().expect("no panic while the turns are locked");
        if let Some(turn) = turns.get(&source).and_then(Weak::upgrade) {
            return turn;
        }
        if turns.len() == turns.capacity() {
            turns.retain(|_, turn| turn.strong_count() > 0);
        }
        let turn = Arc::default();
        turns.insert(source, Arc::downgrade(&turn));
        turn
    }
}

/// What one payment knows about its races.
#[derive(Default)]
pub(super) struct Races {
    lost: u32,
    /// Its sources as they were last read.
    sources: Vec<Account>,
    /// The first source that differed between two reads.
    changed: Option<AccountId>,
    turn: Option<OwnedMutexGuard<()>>,
}

impl Races {
    pub(super) fn on_read(&mut self, found: &[Option<Account>]) {
        let sources: Vec<Account> = found.iter().flatten().copied().collect();
        let has_changed = |now: &&Account| self.sources.iter().any(|before| before.id == now.id && before != *now);
        self.changed = sources.iter().find(has_changed).map(|source| source.id).or(self.changed);
        self.sources = sources;
    }

    /// Counts a lost race, and returns the source that it was probably for.
    pub(super) fn on_lost(&mut self) -> Option<AccountId> {
        self.lost += 1;
        self.changed.or(self.sources.first().map(|source| source.id))
    }

    /// Waits for the payment's turn if it needs one, and keeps that to its end. Returns whether it has just got it.
    ///
    /// It waits for at most half of its time, because the turn may be with a payment to a group that is down.
    pub(super) async fn take_turn(&mut self, turns: &Turns, until: Option<Instant>) -> bool {
        let needs_turn = self.lost >= PARALLEL_RACES && self.turn.is_none();
        let Some(first) = self.sources.first().filter(|_| needs_turn) else { return false };
        let halfway = until.map(|until| until - until.saturating_duration_since(Instant::now()) / 2);
        self.turn = within(halfway, turns.of(first.id).lock_owned()).await;
        self.turn.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn source(id: u128, credits_posted: u128) -> Option<Account> {
        Some(Account { id: AccountId(id), credits_posted, ..Account::default() })
    }

    fn loser(first: u128, races: u32) -> Races {
        let mut loser = Races { lost: races, ..Races::default() };
        loser.on_read(&[source(first, 5)]);
        loser
    }

    #[tokio::test(start_paused = true)]
    async fn those_that_lose_again_take_turns_at_the_same_source() {
        let turns = Turns::default();
        let start = Instant::now();
        let until = Some(start + Duration::from_secs(10));
        assert!(!loser(1, 1).take_turn(&turns, until).await);
        let mut first = loser(1, 2);
        assert!(first.take_turn(&turns, until).await && loser(2, 2).take_turn(&turns, until).await);
        assert_eq!(start.elapsed(), Duration::ZERO);

        let mut second = loser(1, 2);
        assert!(!second.take_turn(&turns, until).await);
        assert_eq!(start.elapsed(), Duration::from_secs(5));
        drop(first);
        assert!(second.take_turn(&turns, until).await);
    }

    #[test]
    fn a_lost_race_is_blamed_on_the_source_that_changes() {
        let mut races = Races::default();
        races.on_read(&[source(1, 5), source(2, 5)]);
        races.on_read(&[source(1, 5), source(2, 6)]);
        assert_eq!(races.on_lost(), Some(AccountId(2)));
    }
}

//! Customers who mostly pay within their own community: the traffic on which resharding gains the most.

use std::sync::Arc;

use drachma_protocol::ids::AccountId;
use drachma_protocol::rng::Rng;

/// Who pays whom.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The number of accounts, with ids from 1. A multiple of `size`.
    pub accounts: u64,
    /// The accounts of a community, at least 2. With one community, all partners are random.
    pub size: u64,
    /// The percentage of transfers that go to a random account.
    pub noise_percent: u64,
}

/// An endless sequence of debit and credit accounts. An account's id does not reveal its community.
#[derive(Clone, Debug)]
pub struct Communities {
    settings: Settings,
    /// The accounts, community by community.
    members: Arc<[u64]>,
    rng: Rng,
}

impl Communities {
    /// Forms the communities at random.
    pub fn new(settings: Settings, seed: u64) -> Communities {
        let mut rng = Rng::new(seed);
        let mut members: Vec<_> = (1..=settings.accounts).collect();
        rng.shuffle(&mut members);
        Communities { settings, members: members.into(), rng }
    }

    /// The debit and the credit account of the next transfer, which differ.
    pub fn draw(&mut self) -> [AccountId; 2] {
        let Settings { accounts, size, noise_percent } = self.settings;
        let rng = &mut self.rng;
        let first = size * rng.below(accounts / size);
        let offset = rng.below(size);
        let member = |at: u64| self.members[at as usize];
        let credit = if rng.below(100) < noise_percent {
            member((first + offset + 1 + rng.below(accounts - 1)) % accounts)
        } else {
            member(first + (offset + 1 + rng.below(size - 1)) % size)
        };
        [member(first + offset), credit].map(|id| AccountId(id.into()))
    }
}

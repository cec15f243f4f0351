//! The routing information of a request: the shard map, and the host shards of those of its accounts that have moved.
//!
//! A client does not hold the locations of all moved accounts. When a request gets `Moved`, its accounts are named in
//! the next request for the map, and the hosts in the response are cached. Requests that wait together share that
//! request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drachma_protocol::ids::{AccountId, Epoch, GroupId, ShardId};
use drachma_protocol::message::client::MapDone;
use drachma_protocol::model::Subject;
use drachma_protocol::placement::account_locations::{AccountLocator, LOCATE_LIMIT};
use drachma_protocol::placement::map::ShardMap;

/// The version of the client's routing information when it routed a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoutingVersion {
    /// The epoch of the shard map.
    pub(crate) epoch: Epoch,
    /// Grows whenever the client learns of a move, of a shard or an account.
    pub(crate) version: u64,
    /// How often requests have refreshed the map.
    pub(crate) refreshes: u64,
}

/// What a request needs in order to follow a move.
#[derive(Clone, Debug)]
pub(crate) struct RoutingContext {
    pub(crate) routed_at: RoutingVersion,
    /// The accounts of the request; they may repeat.
    pub(crate) accounts: Vec<AccountId>,
}

/// The groups of one request's accounts and keys, at one moment.
pub(crate) struct Route {
    pub(crate) map: Arc<MapDone>,
    /// The host shard of each of its accounts that has moved.
    pub(crate) hosts: BTreeMap<AccountId, ShardId>,
    pub(crate) routed: RoutingContext,
}

impl Route {
    pub(crate) fn shards(&self) -> &ShardMap {
        &self.map.map
    }

    /// The group of one of the request's accounts; `None` if the id is outside all ranges.
    pub(crate) fn owner_of(&self, account: AccountId) -> Option<GroupId> {
        self.hosts.owner_of(self.shards(), account)
    }

    /// The group that owns an account or a key.
    pub(crate) fn owner(&self, subject: Subject<'_>) -> Option<GroupId> {
        subject.owner_with(self.shards(), &self.hosts)
    }
}

/// The accounts whose locations are to be looked up with the next requests for the map. Those requests are called
/// *questions* here, and are numbered.
#[derive(Default)]
pub(crate) struct LocateQueue {
    /// Each with the number of the first question that may name it.
    accounts: BTreeMap<AccountId, u64>,
    questions: u64,
}

impl LocateQueue {
    /// Adds accounts, and returns the number of the next question.
    pub(crate) fn add(&mut self, accounts: &[AccountId]) -> u64 {
        for account in accounts {
            self.accounts.entry(*account).or_insert(self.questions);
        }
        self.questions
    }

    /// Whether all accounts were named in this question, or in later ones.
    pub(crate) fn were_asked(&self, accounts: &[AccountId], question: u64) -> bool {
        accounts.iter().all(|account| self.accounts.get(account).is_none_or(|next| *next > question))
    }

    /// The accounts of the next question: the caller's `own`, and as many others as fit.
    pub(crate) fn take(&mut self, own: &[AccountId]) -> Vec<AccountId> {
        let mut taken = BTreeSet::new();
        for account in own.iter().chain(self.accounts.keys()) {
            if taken.insert(*account) && taken.len() == LOCATE_LIMIT {
                break;
            }
        }
        self.accounts.retain(|account, _| !taken.contains(account));
        self.questions += 1;
        taken.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_callers_accounts_are_located_first_and_the_overflow_stays_queued() {
        let many: Vec<AccountId> = (0..LOCATE_LIMIT as u128).map(AccountId).collect();
        let own = [AccountId(u128::MAX)];
        let mut wanted = LocateQueue::default();
        let question = wanted.add(&many);
        wanted.add(&own);
        assert_eq!(wanted.take(&own), [&many[..LOCATE_LIMIT - 1], &own].concat());
        wanted.add(&own);
        assert!(wanted.were_asked(&own, question) && !wanted.were_asked(&many, question));
        assert_eq!(wanted.take(&[]).len(), 2);
        assert!(wanted.were_asked(&many, question));
    }
}

//! Fetches the lists of accounts that have moved into other groups' shards, so that the coordinator and its node can
//! locate them.
//!
//! The map only says how many moved accounts a shard hosts. When the generation of such a shard rises, the coordinator
//! asks the nodes of its owner in turn, until one has the list. It does so whether or not it leads: its node answers
//! clients, and it may lead soon. So this is part of [`GroupRole`](super::role::GroupRole), which outlives a
//! leadership. If no account has moved, nothing is sent.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, ShardGeneration, ShardId};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::txn::{MovedAccountsRequest, REQUESTED_LISTS_LIMIT, TxnMessage};
use drachma_protocol::placement::account_locations::{AccountDirectory, MovedAccountList};
use drachma_protocol::time::{Span, Time};

use super::role::Context;
use crate::role::{Effect, Timer};

/// The first pause before another node is asked. Writes wait for the list, and a follower may not have it yet.
const FIRST_PAUSE: Span = Span::from_millis(5);
/// How often the pause doubles: up to 640 ms.
const DOUBLINGS: u32 = 7;

/// The account locations that a coordinator knows, and the lists that it lacks.
#[derive(Clone, Debug, Default)]
pub(crate) struct AccountLocations {
    pub(crate) directory: AccountDirectory,
    missing: BTreeMap<GroupId, MissingLists>,
}

#[derive(Clone, Debug)]
struct MissingLists {
    /// The next ones to ask for.
    shards: Vec<(ShardId, ShardGeneration)>,
    /// The shards and generations in the last request.
    asked: Vec<(ShardId, ShardGeneration)>,
    due: Time,
    tries: u32,
}

impl AccountLocations {
    /// When the next request is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.missing.values().map(|missing| missing.due).min()
    }
}

impl Context<'_> {
    /// Finds the lists that are missing, after the map or the directory has changed.
    pub(crate) fn find_missing_locations(&mut self) {
        let AccountLocations { directory, missing } = &mut self.shared.locations;
        let before = std::mem::take(missing);
        for ownership in directory.sync_with(&self.shared.map) {
            let new = || MissingLists { shards: Vec::new(), asked: Vec::new(), due: self.now, tries: 0 };
            let shards = &mut missing.entry(ownership.owner).or_insert_with(new).shards;
            if shards.len() < REQUESTED_LISTS_LIMIT {
                shards.push((ownership.shard, ownership.generation));
            }
        }
        for (group, MissingLists { asked, due, tries, .. }) in before {
            // While a response is outstanding, further shards wait for it.
            if let Some(current) =
                missing.get_mut(&group).filter(|current| asked.iter().any(|shard| current.shards.contains(shard)))
            {
                current.asked = asked;
                current.due = due;
                current.tries = tries;
            }
        }
    }

    pub(crate) fn request_locations(&mut self) {
        let now = self.now;
        let mut due = Vec::new();
        for (group, missing) in self.shared.locations.missing.iter_mut().filter(|(_, missing)| missing.due <= now) {
            due.push((*group, missing.tries, missing.shards.clone()));
            missing.asked.clone_from(&missing.shards);
            missing.due =
                now + Span(FIRST_PAUSE.0 << missing.tries.min(DOUBLINGS)) + self.shared.leaders.allowance(*group);
            missing.tries = missing.tries.wrapping_add(1);
        }
        for (group, tries, shards) in due {
            self.effects.timer(Timer::CoordinatorLocations);
            let me = self.shared.me;
            let to = self.shared.leaders.rotate(group, tries).map(|node| Address { node, group, ..me });
            if let Some(to) = to.filter(|to| *to != me) {
                self.send_location_message(
                    to,
                    TxnMessage::AskMovedAccounts(MovedAccountsRequest { group: me.group, shards }),
                );
            }
        }
    }

    /// Sends the lists of this group that are new enough.
    pub(crate) fn on_locations_request(&mut self, from: Address, ask: &MovedAccountsRequest) {
        for (shard, generation) in ask.shards.iter().take(REQUESTED_LISTS_LIMIT) {
            let list = self.shared.locations.directory.list(*shard);
            if let Some(list) =
                list.filter(|list| list.of.owner == self.shared.me.group && list.of.generation >= *generation)
            {
                self.send_location_message(from, TxnMessage::MovedAccounts(list.clone()));
            }
        }
    }

    /// Takes in lists, and passes the new ones on to the node.
    pub(crate) fn learn_locations(&mut self, lists: impl IntoIterator<Item = MovedAccountList>) {
        for list in lists {
            if self.shared.locations.directory.learn(&self.shared.map, list.clone()) {
                self.effects.push(Effect::AccountLocations(list));
            }
        }
        self.find_missing_locations();
    }

    /// Sends a message directly within this group, and to another group on the working path, which may use a relay. The
    /// first case arises because a witness, or a replica that lags, asks its own group.
    fn send_location_message(&mut self, to: Address, message: TxnMessage) {
        if to.group == self.shared.me.group { self.effects.send_txn(to, message) } else { self.send_to(to, message) }
    }
}

//! Fetches the lists of accounts that have moved into other groups' shards, so that the coordinator and its node can
//! locate them.
//!
//! The map only says how many moved accounts a shard hosts. When the generation of such a shard rises, the coordinator
//! asks the nodes of its owner in turn, until one has the list. It does so whether or not it leads: its node answers
//! clients, and it may lead soon. If no account has moved, nothing is sent.

use std::collections::BTreeMap;

use super::role::Context;
use crate::ids::{GroupId, ShardId, Term};
use crate::message::address::Address;
use crate::message::txn::{ASKED_LISTS_LIMIT, AskGuests, TxnMessage};
use crate::placement::guests::{Directory, GuestList};
use crate::role::{Effect, Timer};
use crate::time::{Span, Time};

/// The first pause before another node is asked. Writes wait for the list, and a follower may not have it yet.
const FIRST_PAUSE: Span = Span::from_millis(5);
/// How often the pause doubles: up to 640 ms.
const DOUBLINGS: u32 = 7;

/// The account locations that a coordinator knows, and the lists that it lacks.
#[derive(Clone, Debug, Default)]
pub(super) struct Guests {
    pub(super) directory: Directory,
    lacking: BTreeMap<GroupId, Lacking>,
}

/// The missing lists of one group.
#[derive(Clone, Debug)]
struct Lacking {
    /// The next ones to ask for.
    shards: Vec<(ShardId, Term)>,
    /// Those of the last request.
    asked: Vec<(ShardId, Term)>,
    due: Time,
    tries: u32,
}

impl Guests {
    /// When the next request is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.lacking.values().map(|lacking| lacking.due).min()
    }
}

impl Context<'_> {
    /// Finds the lists that are missing, after the map or the directory has changed.
    pub(super) fn follow_guests(&mut self) {
        let Guests { directory, lacking: missing } = &mut self.shared.guests;
        let before = std::mem::take(missing);
        for ownership in directory.follow(&self.shared.map) {
            let new = || Lacking { shards: Vec::new(), asked: Vec::new(), due: self.now, tries: 0 };
            let shards = &mut missing.entry(ownership.owner).or_insert_with(new).shards;
            shards.extend((shards.len() < ASKED_LISTS_LIMIT).then_some((ownership.shard, ownership.term)));
        }
        for (group, Lacking { asked, due, tries, .. }) in before {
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

    /// Sends the requests that are due.
    pub(super) fn ask_for_guests(&mut self) {
        let now = self.now;
        let mut due = Vec::new();
        for (group, missing) in self.shared.guests.lacking.iter_mut().filter(|(_, missing)| missing.due <= now) {
            due.push((*group, missing.tries, missing.shards.clone()));
            missing.asked.clone_from(&missing.shards);
            missing.due = now + Span(FIRST_PAUSE.0 << missing.tries.min(DOUBLINGS));
            missing.tries = missing.tries.wrapping_add(1);
        }
        for (group, tries, shards) in due {
            self.effects.timer(Timer::CoordinatorGuests);
            let me = self.shared.me;
            let to = self.shared.leaders.rotate(group, tries).map(|node| Address { node, group, ..me });
            if let Some(to) = to.filter(|to| *to != me) {
                self.send_about_guests(to, TxnMessage::AskGuests(AskGuests { group: me.group, shards }));
            }
        }
    }

    /// Sends the lists of this group that are new enough.
    pub(super) fn on_ask_guests(&mut self, from: Address, ask: &AskGuests) {
        for (shard, generation) in ask.shards.iter().take(ASKED_LISTS_LIMIT) {
            let list = self.shared.guests.directory.list(*shard);
            if let Some(list) = list.filter(|list| list.of.owner == self.shared.me.group && list.of.term >= *generation)
            {
                self.send_about_guests(from, TxnMessage::Guests(list.clone()));
            }
        }
    }

    /// Takes in lists, and passes the new ones on to the node.
    pub(super) fn learn_guests(&mut self, lists: impl IntoIterator<Item = GuestList>) {
        for list in lists {
            if self.shared.guests.directory.learn(&self.shared.map, list.clone()) {
                self.effects.push(Effect::Guests(list));
            }
        }
        self.follow_guests();
    }

    /// A witness, or a replica that lags, asks its own group. Relays are only for other groups.
    fn send_about_guests(&mut self, to: Address, message: TxnMessage) {
        if to.group == self.shared.me.group { self.effects.send_txn(to, message) } else { self.send_to(to, message) }
    }
}

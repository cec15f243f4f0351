//! Limits each user's share of the entries that are proposed but not yet applied.
//!
//! Users take turns for the next entry, but a command still waits for every entry ahead of it. So a user whose share is
//! full gets no turn until some of its entries are applied, and other users' commands go first. For example, of eight 4
//! MiB writes that arrive together, one is proposed, and another user's transfer waits for that one only.
//!
//! A huge entry keeps the disks and processors of all replicas busy. While several users are active, its sender then
//! pauses for three times as long as the entry took. Nothing here affects safety.

use std::collections::VecDeque;

use drachma_protocol::ids::Slot;
use drachma_protocol::message::command::{Command, Submission};
use drachma_protocol::model::{Grant, UserName};
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::Encode;

use crate::role::local::LARGE_ENTRY;

/// A share in bytes while several users are active: two full batches of transfers. The last entry may exceed it.
const SHARE: usize = 512 * 1024;
/// The share of the only active user. It bounds the wait for the first command of a second one.
const SOLE_SHARE: usize = 4 * SHARE;
/// The size in bytes from which a step of a transaction across groups takes a share, and waits if that is full.
pub(super) const LARGE_STEP: usize = 4096;
/// How long a user counts as active after a command.
const ACTIVE_PERIOD: Span = Span::from_millis(60_000);
/// The size in bytes from which an entry is followed by a pause.
const HUGE_ENTRY: usize = 1024 * 1024;
/// The length of a pause, as a multiple of the time from proposing the entry to applying it. Replicas that were not in
/// the majority, and the preparation of the next log segment, take about as long again.
const PAUSE_FACTOR: u64 = 3;
/// The longest pause. It ends with the next turn, so at most a heartbeat later.
const LONGEST_PAUSE: Span = Span::from_millis(500);

/// The owner of a share.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Sender {
    /// The clients of a user; all clients if there are no users.
    User(Option<UserName>),
    /// All transactions across groups, because their decisions name no user.
    Transactions,
}

/// The bytes of one sender in one entry.
#[derive(Clone, Debug)]
struct Load {
    slot: Slot,
    sender: Sender,
    bytes: usize,
    proposed: Time,
}

/// The large entries that are not applied yet, by sender.
#[derive(Clone, Debug, Default)]
pub(super) struct Shares {
    loads: VecDeque<Load>,
    pauses: Vec<(Sender, Time)>,
    // The user of the last command, and until when it is active.
    last_user: Option<UserName>,
    last_active_until: Time,
    // Until when another user is active, too.
    shared_until: Time,
}

impl Shares {
    pub(super) fn on_command(&mut self, by: &Grant, now: Time) {
        if self.last_user.as_ref() != by.user() {
            self.shared_until = self.last_active_until;
            self.last_user = by.user().cloned();
        }
        self.last_active_until = now + ACTIVE_PERIOD;
    }

    /// Counts the commands of a new entry.
    pub(super) fn on_proposed(&mut self, slot: Slot, commands: &[Command], now: Time) {
        let mut loads: Vec<Load> = Vec::new();
        for command in commands {
            let (sender, bytes) = match command {
                Command::Client(Submission { command, by }) => (Sender::User(by.user().cloned()), command.body.len()),
                // Steps that never wait must not fill the share, or they could keep the others waiting forever.
                _ if command.transaction().is_some() && command.encoded_len() >= LARGE_STEP => {
                    (Sender::Transactions, command.encoded_len())
                }
                _ => continue, // Bundles and shard moves have windows of their own.
            };
            match loads.iter_mut().find(|load| load.sender == sender) {
                Some(load) => load.bytes += bytes,
                None => loads.push(Load { slot, sender, bytes, proposed: now }),
            }
        }
        // The replica does not report when it has applied a smaller entry.
        self.loads.extend(loads.into_iter().filter(|load| load.bytes >= LARGE_ENTRY));
    }

    /// Frees the shares of the first `applied` entries.
    pub(super) fn on_applied(&mut self, applied: Slot, now: Time) {
        while let Some(load) = self.loads.pop_front_if(|load| load.slot < applied) {
            if load.bytes >= HUGE_ENTRY && now < self.shared_until {
                let pause = Span(now.since(load.proposed).0.saturating_mul(PAUSE_FACTOR));
                self.pauses.push((load.sender, now + pause.min(LONGEST_PAUSE)));
            }
        }
    }

    /// The senders that get no turn for the next entry.
    pub(super) fn blocked(&mut self, now: Time) -> Vec<Sender> {
        self.pauses.retain(|(_, until)| now < *until);
        let mut blocked: Vec<_> = self.pauses.iter().map(|(sender, _)| sender.clone()).collect();
        let share = if now < self.shared_until { SHARE } else { SOLE_SHARE };
        for Load { sender, .. } in &self.loads {
            let own = self.loads.iter().filter(|load| load.sender == *sender);
            if !blocked.contains(sender) && own.map(|load| load.bytes).sum::<usize>() >= share {
                blocked.push(sender.clone());
            }
        }
        blocked
    }
}

//! Responds at consistency levels other than linearizable: level `any` omits the result, and level `all` waits until
//! every replica has accepted the log.

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::collections::usage::UsageByUser;
use drachma_protocol::ids::{Origin, Slot};
use drachma_protocol::message::client::DEADLINE_LIMIT;
use drachma_protocol::message::client::Response;
use drachma_protocol::message::level::{Level, PositionDone, WriteDone, WriteResult};
use drachma_protocol::model::UserName;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::Nothing;

use crate::role::{Effects, Timer};

/// What kind of response a client waits for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum AckLevel {
    /// The result of its command.
    Result,
    /// The result with the group's position, or less. At level `all`, it is sent at `until` at the latest.
    At { level: Level, until: Time },
}

/// Three quarters of the way to a deadline. The leader then reports that a level is not met while the client still
/// waits. At most [`DEADLINE_LIMIT`], so that a request does not long outlive its connection.
pub(super) fn level_deadline(now: Time, deadline: Span) -> Time {
    now + Span(deadline.0 - deadline.0 / 4).min(DEADLINE_LIMIT)
}

/// Responses sent when every replica has accepted the log up to a slot, or at their deadline.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingAcks {
    waiting: BTreeMap<AckKey, PendingAck>,
    deadlines: BTreeSet<(Time, AckKey)>,
    last: u64,
    position_requests: UsageByUser<UserName>,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct AckKey {
    slot: Slot,
    // Distinguishes the responses that wait for the same slot.
    number: u64,
}

#[derive(Clone, Debug)]
struct PendingAck {
    origin: Origin,
    until: Time,
    request: AckRequest,
}

#[derive(Clone, Debug)]
enum AckRequest {
    /// A command with this result.
    Write(WriteResult),
    Position(Option<UserName>),
}

impl PendingAcks {
    pub(super) fn position_requests(&self) -> &UsageByUser<UserName> {
        &self.position_requests
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    pub(super) fn into_origins(self) -> impl Iterator<Item = Origin> {
        self.waiting.into_values().map(|ack| ack.origin)
    }

    /// Responds to a command that is applied, at the level that its client wants. `chosen` is the chosen length.
    pub(super) fn answer(
        &mut self,
        origin: Origin,
        ack_level: AckLevel,
        response: Response,
        chosen: Slot,
        effects: &mut Effects,
    ) {
        let AckLevel::At { level, until } = ack_level else { return effects.reply(origin, response) };
        let result = match response {
            Response::Transfers(_) | Response::Transaction(_) if level == Level::Any => {
                WriteResult::Accepted(Nothing {})
            }
            Response::Transfers(done) => WriteResult::Transfers(done),
            Response::Transaction(done) => WriteResult::Transaction(done),
            other => return effects.reply(origin, other),
        };
        // An applied command is chosen, so the chosen length includes it.
        let slot = if level == Level::Any { Slot(0) } else { chosen };
        if level == Level::All {
            self.wait(slot, PendingAck { origin, until, request: AckRequest::Write(result) });
        } else {
            effects.reply(origin, Response::Written(WriteDone { result, slot, level_met: true }));
        }
    }

    /// Responds to a request for the group's position when every replica has accepted the log up to `slot`, or at
    /// `until`.
    pub(super) fn await_position(&mut self, origin: Origin, user: Option<UserName>, slot: Slot, until: Time) {
        self.position_requests.add(user.as_ref(), 1);
        self.wait(slot, PendingAck { origin, until, request: AckRequest::Position(user) });
    }

    fn wait(&mut self, slot: Slot, ack: PendingAck) {
        self.last += 1;
        let key = AckKey { slot, number: self.last };
        assert!(self.deadlines.insert((ack.until, key)), "each response has its own number");
        self.waiting.insert(key, ack);
    }

    /// Sends the responses that waited for this length, which every replica has accepted.
    pub(super) fn on_accepted(&mut self, everywhere: Slot, effects: &mut Effects) {
        while let Some((key, _)) = self.waiting.first_key_value().filter(|(key, _)| key.slot <= everywhere) {
            let key = *key;
            self.end(key, true, effects);
        }
    }

    /// Sends the responses whose deadline has passed, saying that not every replica has the entry.
    pub(super) fn on_timer(&mut self, now: Time, effects: &mut Effects) {
        while let Some((_, key)) = self.deadlines.first().copied().filter(|(at, _)| *at <= now) {
            effects.timer(Timer::LeaderAckDeadline);
            self.end(key, false, effects);
        }
    }

    fn end(&mut self, key: AckKey, level_met: bool, effects: &mut Effects) {
        let ack = self.waiting.remove(&key).expect("a response waits until it is sent");
        assert!(self.deadlines.remove(&(ack.until, key)), "every waiting response has a deadline");
        let slot = key.slot;
        let response = match ack.request {
            AckRequest::Write(result) => Response::Written(WriteDone { result, slot, level_met }),
            AckRequest::Position(user) => {
                self.position_requests.remove(user.as_ref(), 1);
                Response::Position(PositionDone { slot, everywhere: level_met })
            }
        };
        effects.reply(ack.origin, response);
    }

    pub(super) fn check(&self) {
        assert_eq!(self.waiting.len(), self.deadlines.len(), "every waiting response has a deadline");
    }
}

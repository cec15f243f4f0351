//! Reads by any replica. At level `session`, a read waits until the replica has applied everything that the session has
//! seen, and nothing it reads is in doubt. At level `any`, it returns the current state with its age.
//!
//! **Age.** Neither a leader's timestamps nor wall clocks tell how old a state is. So the replica requests
//! the current chosen length from its leader, and notes the time of the request. The leader responds after a quorum has
//! confirmed it, in a round that began after the request arrived. So the returned length includes everything
//! acknowledged before the request, and once that is applied here, the state is no older than the request. A replica
//! that is cut off gets no response, and its age grows. Replicas only make these requests while clients read at level
//! `any`.

use std::collections::VecDeque;
use std::sync::Arc;

use drachma_ledger::collections::round_robin::RoundRobin;
use drachma_ledger::lsm::catch_holes;
use drachma_ledger::{Ledger, LedgerQueryResult};
use drachma_protocol::ids::{Origin, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{RefusalReason, Refused, Response, only_reads};
use drachma_protocol::message::level::{ReplicaReadCall, ReplicaReadDone};
use drachma_protocol::message::paxos::{ReadIndex, ReadIndexReply};
use drachma_protocol::model::{Grant, Operation, UserName};
use drachma_protocol::planted::planted;
use drachma_protocol::share::Pool;
use drachma_protocol::time::{Span, Time};

use super::context::{ReadContext, SLICE, cost, respond};
use crate::replica::common::Common;
use crate::role::{Effect, Timer};

/// Maximum number of waiting reads.
const LIMIT: usize = 4096;
/// How long a read waits for this replica to catch up, or for transactions in doubt. Then the client should try another
/// replica or the leader, which is quicker than a longer wait on a slow network, too.
const CATCH_UP_TIMEOUT: Span = Span::from_millis(50);
/// Maximum age that requires no new request to the leader.
const FRESH_AGE: Span = Span::from_millis(100);
/// How long a read waits for the state's age.
const AGE_TIMEOUT: Span = Span::from_millis(20);
/// Minimum interval between requests to the leader.
const RETRY_INTERVAL: Span = Span::from_millis(10);
/// Maximum number of the leader's responses that wait until their chosen length is applied.
const ANSWERS_LIMIT: usize = 16;

/// Waiting reads, and the age of the state.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalReads {
    // Reads that were not examined at this position yet. Users take turns.
    arrived: RoundRobin<Option<UserName>, VecDeque<WaitingRead>>,
    waiting: Vec<WaitingRead>,
    // The earliest deadline of the waiting reads, or an earlier time.
    first_end: Option<Time>,
    last_examined: Position,
    age: Staleness,
}

#[derive(Clone, Debug)]
struct WaitingRead {
    origin: Origin,
    by: Grant,
    operations: Arc<[Operation]>,
    // The length that must be applied first.
    after: Slot,
    // Whether it waits for transactions in doubt, as at level `session`.
    settled: bool,
    until: Time,
}

/// What decides whether a waiting read can be served.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Position {
    applied: Slot,
    // The last time at which the state was known to be complete.
    fresh: Option<Time>,
}

/// The state from which reads are served.
pub(super) struct State<'a> {
    pub(super) ledger: &'a Ledger,
    /// Whether it does not match this replica's log yet.
    pub(super) is_restoring: bool,
}

#[derive(Clone, Debug, Default)]
struct Staleness {
    // Everything acknowledged before this time is applied.
    fresh: Option<Time>,
    answers: Vec<IndexAnswer>,
    asked: Option<Time>,
}

/// Everything acknowledged before the time `asked` is applied once the length `chosen` is.
#[derive(Clone, Debug)]
struct IndexAnswer {
    asked: Time,
    chosen: Slot,
}

impl LocalReads {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.first_end
    }

    /// Handles a client's read, whether this node leads or not.
    pub(super) fn on_read(
        &mut self,
        origin: Origin,
        call: ReplicaReadCall,
        by: Grant,
        applied: Slot,
        cx: &mut ReadContext<'_>,
    ) {
        if !only_reads(&call.operations) {
            return cx.effects.reply(origin, Response::refused(RefusalReason::Malformed));
        }
        let user = by.user().cloned();
        let used = self.waiting.len() + self.arrived.len();
        // Counting the user's waiting reads takes a scan, and only matters once the queue is half full.
        let waiting = if used >= LIMIT / 2 {
            self.waiting.iter().filter(|other| other.by.user() == by.user()).count()
        } else {
            0
        };
        let own = self.arrived.get(&user).map_or(0, VecDeque::len) + waiting;
        if !by.may_take(1, Pool { limit: LIMIT, used, own: Some(own) }) {
            let refused = Refused { why: RefusalReason::Overloaded, leader: None, after: Span::from_millis(5) };
            return cx.effects.reply(origin, Response::Refused(refused));
        }
        let ReplicaReadCall { operations, after, settled, deadline, .. } = call;
        let now = cx.common.now;
        let timeout = if settled { CATCH_UP_TIMEOUT } else { AGE_TIMEOUT };
        let until = now + timeout.min(deadline);
        let read = WaitingRead { origin, by, operations: operations.into(), after, settled, until };
        self.arrived.push(user, |queue| queue.push_back(read));
        let is_young = |fresh: Time| now.since(fresh) < FRESH_AGE;
        if !settled && !self.age.fresh(applied).is_some_and(is_young) {
            self.age.ask(cx);
        }
    }

    /// Handles the leader's response with the chosen length.
    pub(super) fn on_read_index_reply(&mut self, reply: &ReadIndexReply, common: &Common) {
        let ReadIndexReply { request, chosen } = *reply;
        if request.nonce != common.config.process_nonce() || request.sent_at > common.now {
            return; // A response to an earlier process, which had another clock.
        }
        let answers = &mut self.age.answers;
        if answers.len() == ANSWERS_LIMIT {
            answers.pop(); // Keep the first one, because this replica reaches it first.
        }
        let asked = planted!(Bug::AgeFromAnswer => common.now, else request.sent_at);
        answers.push(IndexAnswer { asked, chosen });
    }

    /// Serves all reads that are possible now, and refuses those that have waited too long.
    pub(super) fn serve(&mut self, state: &State<'_>, cx: &mut ReadContext<'_>) {
        let ledger = state.ledger;
        if ledger.is_busy() && ledger.view().awaits_disk() {
            return self.refuse_expired(cx);
        }
        if ledger.is_busy() || (self.arrived.is_empty() && self.waiting.is_empty()) {
            return;
        }
        let position = Position { applied: ledger.applied(), fresh: self.age.fresh(ledger.applied()) };
        if self.last_examined != position || self.first_end.is_some_and(|end| end <= cx.common.now) {
            // Looking at a read again costs as much as the first time, so it takes its turn again.
            self.last_examined = position;
            self.first_end = None;
            for waiting in self.waiting.drain(..) {
                self.arrived.push(waiting.by.user().cloned(), |queue| queue.push_back(waiting));
            }
        }
        let mut budget = SLICE;
        while budget > 0
            && self.arrived.skip_to(|user| cx.allows(user.as_ref()))
            && let Some(waiting) = self.arrived.pop(VecDeque::pop_front)
        {
            budget = budget.saturating_sub(cost(&waiting.operations) + self.serve_or_keep(waiting, state, cx));
        }
        if budget == 0 && !self.arrived.is_empty() {
            cx.effects.push(Effect::Continue);
        }
    }

    /// Refuses expired reads while an entry waits for a disk, perhaps for long. Nothing can be read meanwhile.
    fn refuse_expired(&mut self, cx: &mut ReadContext<'_>) {
        let now = cx.common.now;
        if self.arrived.is_empty() && self.first_end.is_none_or(|end| now < end) {
            return;
        }
        // Also move new reads to the waiting ones, because the position will be different when the entry ends.
        let waiting = std::mem::take(&mut self.waiting)
            .into_iter()
            .chain(std::mem::take(&mut self.arrived).into_queues().flatten());
        let (expired, waiting): (Vec<_>, Vec<_>) = waiting.partition(|waiting| waiting.until <= now);
        self.first_end = waiting.iter().map(|waiting| waiting.until).min();
        self.waiting = waiting;
        for waiting in expired {
            refuse(waiting.origin, cx);
        }
    }

    /// Asserts the invariants that hold between two inputs.
    pub(super) fn check(&self) {
        assert!(self.waiting.is_empty() || self.first_end.is_some(), "waiting reads have a deadline");
        assert!(
            self.waiting.len() + self.arrived.len() <= Pool::ceiling(LIMIT),
            "the number of waiting reads is limited"
        );
    }

    /// Answers a read, or keeps it waiting. Returns the cost of the response.
    fn serve_or_keep(&mut self, waiting: WaitingRead, state: &State<'_>, cx: &mut ReadContext<'_>) -> usize {
        let ledger = state.ledger;
        let now = cx.common.now;
        let is_expired = now >= waiting.until;
        let age = self.age.fresh.map(|fresh| now.since(fresh));
        let is_behind = planted!(Bug::SessionBelowToken => false, else ledger.applied() < waiting.after);
        let read = || match (is_behind || state.is_restoring, waiting.settled) {
            (true, _) => None,
            (false, true) => match ledger.query(&waiting.operations, &waiting.by) {
                LedgerQueryResult::InDoubt => None,
                result => Some(result),
            },
            // The state may be younger than known, so wait for the leader's response.
            (false, false) if !is_expired && age.is_none_or(|age| age >= FRESH_AGE) => None,
            (false, false) => Some(ledger.peek(&waiting.operations, &waiting.by)),
        };
        let Ok(result) = cx.throttle.run(&waiting.by, || catch_holes(read)) else {
            return respond(waiting.origin, Response::refused(RefusalReason::Lagging), cx.effects);
        };
        let done = |found| Response::ReplicaRead(ReplicaReadDone { slot: ledger.applied(), age, found });
        let response = match result {
            Some(LedgerQueryResult::Ready(found)) => done(Some(found)),
            Some(LedgerQueryResult::Moved) => Response::refused(RefusalReason::Moved),
            Some(LedgerQueryResult::Denied) => Response::refused(RefusalReason::Denied),
            Some(LedgerQueryResult::BadCursor) => Response::refused(RefusalReason::Malformed),
            // Nothing is in doubt, so the result exceeds the size limit.
            Some(LedgerQueryResult::InDoubt) => done(None),
            None if is_expired => {
                refuse(waiting.origin, cx);
                return 0;
            }
            None => {
                let first = self.first_end.map_or(waiting.until, |first| first.min(waiting.until));
                self.first_end = Some(first);
                self.waiting.push(waiting);
                return 0;
            }
        };
        respond(waiting.origin, response, cx.effects)
    }
}

impl Staleness {
    /// The last time at which the state was known to be complete, given the applied length.
    fn fresh(&mut self, applied: Slot) -> Option<Time> {
        for IndexAnswer { asked, .. } in self.answers.extract_if(.., |answer| answer.chosen <= applied) {
            self.fresh = self.fresh.max(Some(asked));
        }
        self.fresh
    }

    /// Requests the chosen length from the leader, but not too often.
    fn ask(&mut self, cx: &mut ReadContext<'_>) {
        let now = cx.common.now;
        let nonce = cx.common.config.process_nonce();
        let Some(leader) = cx.common.leader_node() else { return };
        if self.asked.is_some_and(|at| now < at + RETRY_INTERVAL) {
            return;
        }
        self.asked = Some(now);
        cx.effects.send_paxos(leader, RoleKind::Leader, PaxosMessage::ReadIndex(ReadIndex { nonce, sent_at: now }));
    }
}

fn refuse(origin: Origin, cx: &mut ReadContext<'_>) {
    cx.effects.timer(Timer::ReplicaLevelDeadline);
    let refused = Refused { why: RefusalReason::Lagging, leader: cx.common.leader_node(), after: Span(0) };
    cx.effects.reply(origin, Response::Refused(refused));
}

#[cfg(test)]
mod tests {
    use drachma_ledger::lsm::MemoryDevice;
    use drachma_ledger::testing::flushed_and_next;
    use drachma_protocol::ids::{AccountId, Epoch, GroupId, NodeId};
    use drachma_protocol::log::record::RecoveredLog;
    use drachma_protocol::message::address::Address;
    use drachma_protocol::message::client::{Call, Request};

    use super::*;
    use crate::paxos::testing::lone_config;
    use crate::replica::Replica;
    use crate::role::{Effect, Effects, Input, Role};

    #[test]
    fn reads_still_time_out_while_an_entry_waits_for_the_disk() {
        let node = NodeId(1);
        let group = GroupId(1);
        let (ledger, entry) = flushed_and_next();
        let start = ledger.applied();
        let recovered = RecoveredLog { start, chosen: start, ..RecoveredLog::default() };
        let mut replica = Replica::with_ledger(lone_config(), recovered, ledger);
        replica.acceptor.learn(vec![entry.into()], &mut Effects::new(Address { node, group, role: RoleKind::Replica }));
        let tasks = std::cell::RefCell::new(Vec::new());
        let step = |replica: &mut Replica, now: Span, input: Input| {
            let mut answers = Vec::new();
            for input in [input, Input::Turn] {
                let mut effects = Effects::new(Address { node, group, role: RoleKind::Replica });
                replica.step(Time(0) + now, input, &mut effects);
                for effect in std::iter::from_fn(|| effects.pop()) {
                    match effect {
                        Effect::RunTask(task) => tasks.borrow_mut().push(task),
                        Effect::Reply { response, .. } => answers.push(response),
                        _ => {}
                    }
                }
            }
            answers
        };
        let ask = || {
            let operations = vec![Operation::Read(AccountId(1))];
            let deadline = Span::from_millis(1_000);
            let call = ReplicaReadCall { operations, after: start, settled: true, deadline, epoch: Epoch(1) };
            let request = Request { group, call: Call::ReplicaRead(call) };
            Input::Request { origin: Origin { connection: 1, correlation: 1 }, request, by: Grant::UNRESTRICTED }
        };

        // The entry waits for a read of the history, so a client's read is refused at its timeout.
        assert_eq!(step(&mut replica, Span(0), Input::Turn), []);
        assert!(replica.ledger().is_reading());
        assert_eq!(step(&mut replica, Span(0), ask()), []);
        assert_eq!(replica.deadline(), Some(Time(0) + CATCH_UP_TIMEOUT));
        let late = step(&mut replica, CATCH_UP_TIMEOUT, Input::Timer);
        assert!(matches!(&late[..], [Response::Refused(refused)] if refused.why == RefusalReason::Lagging), "{late:?}");

        // A second read is answered, because the disk responds in time.
        assert_eq!(step(&mut replica, CATCH_UP_TIMEOUT, ask()), []);
        let mut answers = Vec::new();
        while answers.is_empty() {
            for task in &tasks.take() {
                let Ok(()) = task.execute(&mut MemoryDevice::default());
            }
            answers = step(&mut replica, CATCH_UP_TIMEOUT, Input::TaskDone);
        }
        assert!(matches!(answers[..], [Response::ReplicaRead(_)]), "{answers:?}");
    }
}

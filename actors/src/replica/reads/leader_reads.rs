//! Linearizable reads, after a quorum has confirmed the leader.
//!
//! A read must be evaluated at a log position where nothing that it reads is in doubt, because such a transaction may
//! already be visible in another group. Usually that is the current one. Otherwise the read is parked, because most
//! transactions are resolved within a round trip. If that does not happen, one command in the log serves all waiting
//! reads of the account. There it holds back later prepares, so that even a hot account reaches such a position. This
//! happens at most every 20 ms per account.

use std::collections::{BTreeMap, VecDeque};

use drachma_ledger::collections::round_robin::RoundRobin;
use drachma_ledger::lsm::catch_holes;
use drachma_ledger::{AccountReadResult, Ledger, LedgerQueryResult};
use drachma_protocol::ids::{AccountId, Ballot, Origin, Slot};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{QueryCall, QueryDone, ReadDone, RefusalReason, Refused, Response};
use drachma_protocol::message::command::{Command, ReadCommand};
use drachma_protocol::model::{Account, Grant, Permission, UserName};
use drachma_protocol::planted::planted;
use drachma_protocol::share::Pool;
use drachma_protocol::time::{Date, Span, Time, Timestamp};

use super::context::{ReadContext, SLICE, cost, respond};
use super::cuts::Cuts;
#[cfg(any(feature = "planted", debug_assertions))]
use super::planted::CapturedReads;
use crate::role::local::{ConfirmedReads, PendingRead, QueryTicket, ReadTicket};
use crate::role::{Effect, Effects, LocalMessage, ReplyQueue, Timer};

/// Maximum number of confirmed reads that wait for their slot. The leader has the same limit for reads that wait for
/// their round.
const LIMIT: usize = 65_536;

/// How long a read is parked before a command goes through the log.
const GRACE: Span = Span::from_millis(5);

/// Maximum number of lists that wait for transactions in doubt. Further ones are answered with "in doubt".
const LISTS_LIMIT: usize = 64;

/// Minimum interval between such commands for an account.
const DRAIN_INTERVAL: Span = Span::from_millis(20);

/// The reads that the leader's replica has yet to answer.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaderReads {
    // Users take turns.
    queued: RoundRobin<Option<UserName>, VecDeque<QueuedRead>>,
    // Lists affected by transactions in doubt.
    lists: Vec<PendingQuery>,
    // The applied length when these lists were last examined.
    last_examined: Slot,
    parked: BTreeMap<AccountId, ParkedRead>,
    // The time of the last command for each account; removed after `DRAIN_INTERVAL`.
    drained: BTreeMap<AccountId, Time>,
    cuts: Cuts,
    // Responses that are too many for one turn.
    answers: ReplyQueue,
    #[cfg(any(feature = "planted", debug_assertions))]
    captured: CapturedReads,
}

#[derive(Clone, Debug)]
struct QueuedRead {
    // The length that must be applied first.
    at: Slot,
    read: PendingRead,
}

#[derive(Clone, Debug)]
struct PendingQuery {
    ticket: QueryTicket,
    // The group's date at the request.
    asked: Date,
    end: Time,
}

#[derive(Clone, Debug)]
struct ParkedRead {
    // Each with its deadline.
    tickets: Vec<(ReadTicket, Time)>,
    // When to send a command through the log; `None` once that is done.
    ask_at: Option<Time>,
    // The earliest deadline of the reads, or an earlier time.
    first_end: Time,
}

impl LeaderReads {
    pub(super) fn deadline(&self) -> Option<Time> {
        let asks = self.parked.values().filter_map(|parked| parked.ask_at);
        let ends = self.parked.values().map(|parked| parked.first_end);
        asks.chain(ends).chain(self.lists.iter().map(|list| list.end)).chain(self.cuts.deadline()).min()
    }

    /// The next read that can be served with this applied length.
    fn next(&mut self, applied: Slot, cx: &ReadContext<'_>) -> Option<PendingRead> {
        if !self.queued.skip_to(|user| cx.allows(user.as_ref())) {
            return None;
        }
        // A state before the confirmed slot could lack a write that was acknowledged before the read began.
        Some(self.queued.pop(|queue| queue.pop_front_if(|queued| queued.at <= applied))?.read)
    }

    /// Queues a read until `at` is applied; returns false if there is no space for its user.
    fn queue(&mut self, at: Slot, read: PendingRead) -> bool {
        let user = read.by().user().cloned();
        let own = self.queued.get(&user).map_or(0, VecDeque::len);
        let has_capacity = read.by().may_take(1, Pool { limit: LIMIT, used: self.queued.len(), own: Some(own) });
        if has_capacity {
            self.queued.push(user, |queue| queue.push_back(QueuedRead { at, read }));
        }
        has_capacity
    }

    /// Handles reads that a quorum has confirmed. This node serves them if it has applied its first entry, under the
    /// ballot `serving`.
    pub(super) fn on_confirmed(&mut self, reads: ConfirmedReads, serving: Option<Ballot>, cx: &mut ReadContext<'_>) {
        let serves = planted!(Bug::ServesUnapplied => true, else serving.is_some());
        let mut refused = Vec::new();
        for read in reads.reads {
            let origin = read.origin();
            if !serves || !self.queue(reads.at, read) {
                refused.push((origin, if serves { overloaded() } else { cx.common.not_leader() }));
            }
        }
        if !refused.is_empty() {
            self.answers.send(refused, cx.effects);
        }
    }

    /// Sends the next of the responses that earlier turns have left.
    pub(super) fn send_queued(&mut self, effects: &mut Effects) {
        self.answers.on_turn(effects);
    }

    /// Does a turn's share of the work. `announced` is the greatest timestamp that another group has reported.
    pub(super) fn serve(&mut self, ledger: &mut Ledger, announced: Timestamp, cx: &mut ReadContext<'_>) {
        self.serve_slice(ledger, cx);
        self.cuts.serve(ledger, announced, cx);
    }

    /// Serves one slice of the reads that are possible at this position.
    fn serve_slice(&mut self, ledger: &Ledger, cx: &mut ReadContext<'_>) {
        if ledger.is_busy() {
            return;
        }
        let mut budget = SLICE;
        while budget > 0
            && let Some(read) = self.next(ledger.applied(), cx)
        {
            match read {
                PendingRead::Account(ticket) => {
                    budget -= 1;
                    self.serve_read(ticket, ledger, cx);
                }
                PendingRead::Cut(ticket) => {
                    budget = budget.saturating_sub(SLICE / 16);
                    self.cuts.push(ticket, cx);
                }
                PendingRead::Query(ticket) => {
                    budget = budget.saturating_sub(cost(&ticket.operations));
                    let query = PendingQuery { asked: ledger.date(), end: cx.common.now + ticket.deadline, ticket };
                    budget = budget.saturating_sub(self.serve_query(query, ledger, cx));
                }
            }
        }
        if budget == 0 {
            cx.effects.push(Effect::Continue);
        }
        #[cfg(any(feature = "planted", debug_assertions))]
        self.captured.serve(ledger, cx.effects);
        self.serve_parked(ledger, cx);
        self.serve_lists(ledger, cx);
    }

    /// Asserts the invariants that hold between two inputs.
    pub(super) fn check(&self) {
        assert!(self.lists.len() <= Pool::ceiling(LISTS_LIMIT), "the number of waiting lists is limited");
    }

    /// Examines waiting lists again after more entries were applied. They do not wait for transactions that came into
    /// doubt after the request, so they complete under any load.
    fn serve_lists(&mut self, ledger: &Ledger, cx: &mut ReadContext<'_>) {
        if self.last_examined != ledger.applied() {
            self.last_examined = ledger.applied();
            for query in std::mem::take(&mut self.lists) {
                self.serve_query(query, ledger, cx);
            }
        }
    }

    /// Serves parked reads whose accounts have nothing in doubt any more.
    fn serve_parked(&mut self, ledger: &Ledger, cx: &mut ReadContext<'_>) {
        let mut answers = Vec::new();
        self.parked.retain(|account, parked| {
            let response = match ledger.view().read(*account) {
                AccountReadResult::Ready(account) => read_done(account, ledger.applied()),
                AccountReadResult::Moved => Response::refused(RefusalReason::Moved),
                AccountReadResult::InDoubt => return true,
            };
            answers.extend(
                parked.tickets.drain(..).map(|(ticket, _)| (ticket.origin, authorize(&ticket.by, response.clone()))),
            );
            false
        });
        if !answers.is_empty() {
            self.answers.send(answers, cx.effects);
        }
    }

    fn serve_read(&mut self, ticket: ReadTicket, ledger: &Ledger, cx: &mut ReadContext<'_>) {
        match ledger.view().read(ticket.account) {
            AccountReadResult::Ready(account) => {
                cx.effects.reply(ticket.origin, authorize(&ticket.by, read_done(account, ledger.applied())))
            }
            AccountReadResult::Moved => cx.effects.reply(ticket.origin, Response::refused(RefusalReason::Moved)),
            #[cfg(any(feature = "planted", debug_assertions))]
            AccountReadResult::InDoubt if self.captured.capture(&ticket, ledger) => {}
            AccountReadResult::InDoubt => {
                let now = cx.common.now;
                let drained = self.drained.get(&ticket.account).map(|at| *at + DRAIN_INTERVAL);
                let ask_at = (now + GRACE).max(drained.unwrap_or_default());
                let end = now + ticket.deadline;
                let new = || ParkedRead { tickets: Vec::new(), ask_at: Some(ask_at), first_end: end };
                let parked = self.parked.entry(ticket.account).or_insert_with(new);
                parked.first_end = parked.first_end.min(end);
                parked.tickets.push((ticket, end));
            }
        }
    }

    /// Serves a read of several keys and accounts at this position. If something is in doubt, the client reads again in
    /// a transaction, which waits. Transactions cannot read lists, so these wait here. Returns the cost of the
    /// response.
    fn serve_query(
        &mut self,
        PendingQuery { ticket, asked, end }: PendingQuery,
        ledger: &Ledger,
        cx: &mut ReadContext<'_>,
    ) -> usize {
        let own = self.lists.iter().filter(|other| other.ticket.by.user() == ticket.by.user()).count();
        let has_capacity = ticket.by.may_take(1, Pool { limit: LISTS_LIMIT, used: self.lists.len(), own: Some(own) });
        let must_wait = || catch_holes(|| ledger.view().must_wait(&ticket.operations, &ticket.by, asked)) == Ok(true);
        if cx.common.now < end && has_capacity && must_wait() {
            self.lists.push(PendingQuery { ticket, asked, end });
            return 0;
        }
        let done = |found| Response::Queried(QueryDone { slot: ledger.applied(), found });
        let read = || catch_holes(|| ledger.query_as_of(&ticket.operations, &ticket.by, asked));
        let response = match cx.throttle.run(&ticket.by, read) {
            Ok(LedgerQueryResult::Ready(found)) => done(Some(found)),
            Ok(LedgerQueryResult::InDoubt) => done(None),
            Ok(LedgerQueryResult::Denied) => Response::refused(RefusalReason::Denied),
            Ok(LedgerQueryResult::Moved) => Response::refused(RefusalReason::Moved),
            Ok(LedgerQueryResult::BadCursor) => Response::refused(RefusalReason::Malformed),
            Err(_) => Response::refused(RefusalReason::Lagging),
        };
        respond(ticket.origin, response, cx.effects)
    }

    /// Reads the applied state between two entries, without confirmation.
    pub(super) fn on_query(&mut self, origin: Origin, query: QueryCall, by: Grant, effects: &mut Effects) {
        let ticket = QueryTicket { origin, operations: query.operations.into(), deadline: Span(0), by };
        if !self.queue(Slot(0), PendingRead::Query(ticket)) {
            effects.reply(origin, overloaded());
        }
    }

    /// Handles the result of a command that read an account right before `slot`.
    pub(super) fn on_output(&mut self, account: AccountId, value: Option<Account>, slot: Slot, effects: &mut Effects) {
        self.answer_parked(account, &read_done(value, slot), effects);
    }

    /// Handles such a command that has expired.
    pub(super) fn on_expired(&mut self, account: AccountId, effects: &mut Effects) {
        self.answer_parked(account, &overloaded(), effects);
    }

    /// Sends the same response to all reads that wait for this account.
    fn answer_parked(&mut self, account: AccountId, response: &Response, effects: &mut Effects) {
        let parked = self.parked.remove(&account);
        let tickets = parked.into_iter().flat_map(|parked| parked.tickets);
        self.answers.send(tickets.map(|(ticket, _)| (ticket.origin, authorize(&ticket.by, response.clone()))), effects);
    }

    pub(super) fn on_timer(&mut self, cx: &mut ReadContext<'_>) {
        self.cuts.on_timer(cx);
        let now = cx.common.now;
        let effects = &mut *cx.effects;
        for list in self.lists.extract_if(.., |list| now >= list.end) {
            expire(list.ticket.origin, effects);
        }
        self.drained.retain(|_, at| now < *at + DRAIN_INTERVAL);

        let mut commands = Vec::new();
        for (account, parked) in &mut self.parked {
            if now < parked.first_end && parked.ask_at.is_none_or(|at| now < at) {
                continue;
            }
            for (ticket, _) in parked.tickets.extract_if(.., |(_, end)| now >= *end) {
                expire(ticket.origin, effects);
            }
            parked.first_end = parked.tickets.iter().map(|(_, end)| *end).min().unwrap_or(now);
            if parked.ask_at.is_some_and(|at| now >= at) {
                effects.timer(Timer::ReplicaQueuedRead);
                parked.ask_at = None;
                self.drained.insert(*account, now);
                let longest = parked.tickets.iter().map(|(_, end)| *end).max().unwrap_or(now);
                commands.push(Command::Read(ReadCommand { account: *account, deadline: longest.since(now) }));
            }
        }
        self.parked.retain(|_, parked| !parked.tickets.is_empty());
        if !commands.is_empty() {
            effects.send_local(RoleKind::Leader, LocalMessage::Propose(commands));
        }
    }

    /// Refuses all waiting reads, because this node no longer leads.
    pub(super) fn refuse(&mut self, cx: &mut ReadContext<'_>) {
        let reads = std::mem::take(self);
        self.answers = reads.answers;
        let queued = reads.queued.into_queues().flatten().map(|queued| queued.read.origin());
        let parked = reads.parked.into_values().flat_map(|parked| parked.tickets).map(|(ticket, _)| ticket.origin);
        let refusal = cx.common.not_leader();
        let lists = reads.lists.into_iter().map(|list| list.ticket.origin);
        let origins = queued.chain(parked).chain(lists).chain(reads.cuts.origins());
        self.answers.send(origins.map(|origin| (origin, refusal.clone())), cx.effects);
    }
}

fn expire(origin: Origin, effects: &mut Effects) {
    effects.timer(Timer::ReplicaReadDeadline);
    effects.reply(origin, Response::refused(RefusalReason::Expired));
}

/// The response to a read at the position `slot`.
fn read_done(account: Option<Account>, slot: Slot) -> Response {
    Response::Read(ReadDone { account, slot })
}

/// The response for a user. Checked last, because the account may be created while the read waits.
fn authorize(by: &Grant, response: Response) -> Response {
    match &response {
        Response::Read(ReadDone { account: Some(account), slot }) if by.hides_account(account.id, account.ledger) => {
            read_done(None, *slot)
        }
        Response::Read(ReadDone { account: Some(account), .. })
            if !by.has_in_ledger(Permission::Read, account.ledger) =>
        {
            Response::refused(RefusalReason::Denied)
        }
        _ => response,
    }
}

pub(super) fn overloaded() -> Response {
    Response::Refused(Refused { why: RefusalReason::Overloaded, leader: None, after: DRAIN_INTERVAL })
}

#[cfg(test)]
mod tests {
    use drachma_ledger::testing::with_credit_in_doubt;
    use drachma_protocol::ids::{Epoch, GroupId, NodeId};
    use drachma_protocol::log::record::RecoveredLog;
    use drachma_protocol::message::address::Address;
    use drachma_protocol::message::client::{Call, Request};
    use drachma_protocol::message::level::ReplicaReadCall;
    use drachma_protocol::model::UserRole;
    use drachma_protocol::model::{Key, List, ListOf, Operation, Scan};

    use super::*;
    use crate::paxos::testing::{lone_config, lone_replica};
    use crate::replica::common::Common;
    use crate::replica::reads::throttle::ReadThrottle;
    use crate::role::{Input, Message, Role};

    #[test]
    fn the_queries_of_one_user_do_not_delay_those_of_another() {
        let scan = Operation::Scan(Scan { from: Key::new("a").unwrap(), to: None, limit: 1 });
        let operations = vec![scan; 1024];
        let deadline = Span(1_000);
        let epoch = Epoch(1);
        let of_leader = Call::Query(QueryCall { operations: operations.clone(), confirmed: false, deadline, epoch });
        let of_replica =
            Call::ReplicaRead(ReplicaReadCall { operations, after: Slot(0), settled: true, deadline, epoch });
        for call in [of_leader, of_replica] {
            let mut replica = lone_replica(RecoveredLog::default());
            let group = GroupId(1);
            replica.executor.pretend_to_serve();
            let mut effects = Effects::new(Address { node: NodeId(1), group, role: RoleKind::Replica });
            for (connection, user) in (0..).zip(["greedy"; 8].into_iter().chain(["modest"])) {
                let by = Grant::new(user.parse().unwrap(), &[UserRole::Reader], None, None).unwrap();
                let origin = Origin { connection, correlation: 0 };
                let request = Request { group, call: call.clone() };
                replica.step(Time(1), Input::Request { origin, request, by }, &mut effects);
            }
            for _ in 0..3 {
                replica.step(Time(1), Input::Turn, &mut effects);
            }
            let served = std::iter::from_fn(|| effects.pop()).filter_map(|effect| match effect {
                Effect::Reply { to, .. } => Some(to.connection),
                _ => None,
            });
            // Connection 8 is the modest user's.
            assert_eq!(served.collect::<Vec<_>>(), [0, 8, 1], "one in each turn");
        }
    }

    #[test]
    fn a_user_gets_only_its_share_of_the_waiting_lists() {
        let ledger = with_credit_in_doubt();
        let mut reads = LeaderReads::default();
        let mut throttle = ReadThrottle::default();
        let common = Common::new(lone_config());
        let mut effects = Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica });
        let of = ListOf::Account(AccountId(1));
        let list = Operation::List(List { of, newest: false, since: None, until: None, from: None, limit: 1 });
        for user in ["greedy"; LISTS_LIMIT].into_iter().chain(["modest"]) {
            let by = Grant::new(user.parse().unwrap(), &[UserRole::Reader], None, None).unwrap();
            let operations = vec![list.clone()].into();
            let ticket = QueryTicket { origin: Origin::default(), operations, deadline: Span(1), by };
            let query = PendingQuery { ticket, asked: ledger.date(), end: Time(1) };
            reads.serve_query(query, &ledger, &mut ReadContext::new(&mut throttle, &mut common.with(&mut effects)));
        }
        assert_eq!(reads.lists.len(), LISTS_LIMIT / 2 + 1);
    }

    #[test]
    fn many_reads_that_waited_for_one_slot_are_served_in_slices_and_none_is_lost() {
        let node = NodeId(1);
        let group = GroupId(1);
        let mut replica = lone_replica(RecoveredLog::default());
        replica.executor.pretend_to_serve();
        let me = Address { node, group, role: RoleKind::Replica };
        let mut effects = Vec::new();
        let mut step = |input: Input| {
            let mut these = Effects::new(me);
            replica.step(Time(1), input, &mut these);
            effects.extend(std::iter::from_fn(|| these.pop()));
            let again = effects.iter().any(|effect| matches!(effect, Effect::Continue));
            let answered = effects.extract_if(.., |_| true).filter_map(|effect| match effect {
                Effect::Reply { to, response: Response::Read(_) } => Some(to.correlation),
                _ => None,
            });
            (answered.collect::<Vec<_>>(), again)
        };
        let ticket = |correlation| {
            let origin = Origin { connection: 1, correlation };
            PendingRead::Account(ReadTicket {
                origin,
                account: AccountId(1),
                deadline: Span::from_millis(100),
                by: Grant::UNRESTRICTED,
            })
        };
        // 600 reads can be served now. One more waits for a slot that is never applied.
        let later = ConfirmedReads { at: Slot(1), reads: vec![ticket(600)] };
        for reads in [ConfirmedReads { at: Slot(0), reads: (0..600).map(ticket).collect() }, later] {
            let message = Message::Local(LocalMessage::Read(reads));
            assert!(step(Input::Message { from: me, message }).0.is_empty());
        }
        let slices: Vec<(Vec<u64>, bool)> = (0..4).map(|_| step(Input::Turn)).collect();
        assert_eq!(
            slices.iter().map(|(slice, again)| (slice.len(), *again)).collect::<Vec<_>>(),
            [(SLICE, true), (SLICE, true), (600 - 2 * SLICE, false), (0, false)]
        );
        assert!(slices.into_iter().flat_map(|(slice, _)| slice).eq(0..600));
    }
}

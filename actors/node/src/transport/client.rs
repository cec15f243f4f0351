//! The gateway's state for a client connection: outstanding requests and unread responses.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use drachma_config::NodeLimits;
use drachma_protocol::ids::{GroupId, Origin, TxnId};
use drachma_protocol::message::changes::{ChangesCall, PAGE_BYTES};
use drachma_protocol::message::client::{Call, QueryCall, RefusalReason, Request, Response};
use drachma_protocol::message::cut::{CutCall, CutRequest};
use drachma_protocol::message::faults::FailpointStep;
use drachma_protocol::message::hello::{ConnectionRefusal, Goodbye};
use drachma_protocol::message::level::{ReplicaReadCall, WriteCall};
use drachma_protocol::message::operator::{IN_DOUBT_BYTES, InDoubtRow, OperatorAnswer, OperatorCall};
use drachma_protocol::message::report::{ReportCall, ReportPass};
use drachma_protocol::model::{
    Account, BATCH_LIMIT, Grant, LIST_LIMIT, Operation, Outcome, PendingTransfer, PostedTransfer, RECORD_LIMIT,
    REPLIES_LIMIT, VALUE_LIMIT,
};
use drachma_protocol::placement::access::ACCESS_LIMIT;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::frame::{self, FrameKind, LIMIT_CLIENT, LIMIT_PEER};

use super::Budget;
use super::faults::{Faults, trigger_failpoint};
use super::hello::goodbye;
use super::owner::OwnerUsage;
use super::request_kind::RequestKind;
use super::slots::{ABANDON_AFTER, ConnectionSlot};
use super::writer::Outbox;
use crate::process::counters::Counters;

/// Bytes of memory that an idle client's outbox keeps.
const IDLE_BUFFER_BYTES: usize = 1024;
/// Maximum number of rows in a page of transactions in doubt.
const IN_DOUBT_ROWS: usize = 1_000;
/// Minimum interval between searches for abandoned requests.
const EXPIRY_INTERVAL: Span = Span::from_millis(1_000);

#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRequest {
    pub(crate) kind: RequestKind,
    /// When it arrived.
    pub(crate) since: Time,
    /// The number of its transfers or transactions.
    pub(crate) count: u32,
    group: GroupId,
    bytes: usize,
    // The number of results that follow one by one, once the first response is sent.
    late_results: usize,
}

/// State shared by the connections of clients.
#[derive(Clone)]
pub(crate) struct ClientResources {
    pub(crate) limits: NodeLimits,
    pub(crate) counters: Arc<Counters>,
    /// See [`ServerState::requests`](super::ServerState).
    pub(crate) requests: Rc<Budget>,
    /// See [`ServerState::answers`](super::ServerState).
    pub(crate) answers: Rc<Budget>,
    /// The resource usage of the client's owner.
    pub(crate) usage: Rc<OwnerUsage>,
    /// See [`ServerState::faults`](super::ServerState).
    pub(crate) faults: Option<Arc<Faults>>,
}

/// An upper bound for the average size of one code's totals in a trial balance, in bytes.
const CODE_BYTES: usize = 50;

/// The memory that a request needs until it is answered, in addition to its size: ids that are larger when decoded, and
/// responses that are large regardless of the request's size.
fn reserved_bytes(call: &Call) -> usize {
    let rows = |limit: u32| (limit as usize).min(BATCH_LIMIT);
    match call {
        Call::Operator(OperatorCall::Keys(_)) => REPLIES_LIMIT,
        Call::Operator(OperatorCall::Access(call)) if call.with_text || call.with_certificates => ACCESS_LIMIT,
        Call::Operator(OperatorCall::Bootstrap(_)) => ACCESS_LIMIT,
        Call::Cut(CutCall { question: CutRequest::Now(_) | CutRequest::Check(_), .. }) => REPLIES_LIMIT,
        Call::Cut(CutCall { question: CutRequest::Reach(_), .. }) | Call::Changes(ChangesCall::Origin(_)) => {
            PAGE_BYTES / 2
        }
        Call::Changes(ChangesCall::Rows(_) | ChangesCall::Keys(_) | ChangesCall::Records(_)) => 2 * PAGE_BYTES,
        Call::Report(ReportCall::Page(question)) => match &question.pass {
            ReportPass::Beyond(pass) => PAGE_BYTES + size_of_val(&pass.readings[..]),
            _ => PAGE_BYTES,
        },
        Call::Cut(CutCall { question: CutRequest::Sums(_), .. }) => CODE_BYTES << u16::BITS,
        Call::Query(QueryCall { operations, .. }) | Call::ReplicaRead(ReplicaReadCall { operations, .. }) => {
            operations.iter().map(max_result_size).sum::<usize>().min(REPLIES_LIMIT)
        }
        Call::Operator(OperatorCall::Accounts(call)) => rows(call.limit) * size_of::<Account>(),
        Call::Operator(OperatorCall::Posted(call)) => rows(call.limit) * size_of::<PostedTransfer>(),
        Call::Operator(OperatorCall::InDoubt(_)) => IN_DOUBT_ROWS * size_of::<InDoubtRow>() + IN_DOUBT_BYTES,
        Call::Operator(OperatorCall::Outcomes(call)) => call.ids.len() * size_of::<(TxnId, Option<Outcome>)>(),
        _ => 0,
    }
}

/// The maximum size of an operation's result in a query.
fn max_result_size(operation: &Operation) -> usize {
    match operation {
        Operation::Get(_) => VALUE_LIMIT,
        Operation::Scan(_) | Operation::Keys(_) => REPLIES_LIMIT / 2,
        Operation::List(list) => list.limit.min(LIST_LIMIT) as usize * list.of.row_size(),
        Operation::Record(_) => RECORD_LIMIT,
        Operation::Label(_) | Operation::ReadHold(_) | Operation::Outcome(_) => size_of::<PendingTransfer>(),
        _ => size_of::<Account>(),
    }
}

pub(crate) struct ConnectedClient {
    pub(crate) slot: Rc<ConnectionSlot>,
    shared: ClientResources,
    waiting: RefCell<HashMap<u64, PendingRequest>>,
    // The size of the requests in `waiting`.
    bytes: Cell<usize>,
    // The size of its responses counted in the node's budget.
    charged: Cell<usize>,
    last_expiry: Cell<Time>,
    // Whether the connection must end because the client does not read its responses. It gets no Goodbye, which it
    // would not read either.
    is_disconnected: Cell<bool>,
}

/// The result of reading a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RequestAdmission {
    /// It was accepted and waits for its response.
    Admitted,
    /// It was refused because the node has too many requests.
    Overloaded,
    /// Another request with the same correlation id is waiting.
    Repeated,
}

impl ConnectedClient {
    pub(crate) fn new(slot: Rc<ConnectionSlot>, shared: ClientResources) -> ConnectedClient {
        ConnectedClient {
            slot,
            shared,
            waiting: RefCell::default(),
            bytes: Cell::new(0),
            charged: Cell::new(0),
            last_expiry: Cell::new(Time(0)),
            is_disconnected: Cell::new(false),
        }
    }

    pub(crate) fn connection(&self) -> u64 {
        self.slot.connection
    }

    /// The client's current rights; unrestricted without TLS.
    pub(crate) fn grant(&self) -> Grant {
        self.slot.grant.borrow().clone()
    }

    /// The resource usage of the client's owner.
    pub(crate) fn usage(&self) -> &Rc<OwnerUsage> {
        &self.shared.usage
    }

    /// Records activity, which protects the connection from eviction.
    pub(crate) fn touch(&self, now: Time) {
        self.slot.touch(now);
        self.slot.has_pending.set(self.has_pending());
    }

    pub(crate) fn outbox() -> Outbox {
        Outbox::new(IDLE_BUFFER_BYTES)
    }

    /// Registers a request of `bytes` bytes.
    pub(crate) fn admit(&self, correlation: u64, request: &Request, bytes: usize, now: Time) -> RequestAdmission {
        if self.waiting.borrow().contains_key(&correlation) {
            return RequestAdmission::Repeated;
        }

        let reserved = reserved_bytes(&request.call);
        let bytes = bytes + reserved;
        // A single read may contain many requests with large responses, so their limit is checked here, too.
        let too_many = reserved > 0 && self.is_at_limit();
        let owned = &self.usage().request_bytes;
        let is_over = || !self.shared.requests.admits(&self.slot.grant.borrow(), Some(owned.get()), bytes);
        if too_many || is_over() {
            self.expire_requests(now);
            if too_many || is_over() {
                self.shared.counters.requests_overloaded.increment();
                self.respond(correlation, &Response::refused(RefusalReason::Overloaded));
                return RequestAdmission::Overloaded;
            }
        }

        let kind = RequestKind::of(&request.call);
        let count = match &request.call {
            Call::Command(command) | Call::Write(WriteCall { command, .. }) => command.count,
            _ => 0,
        };
        self.waiting.borrow_mut().insert(
            correlation,
            PendingRequest { kind, since: now, count, group: request.group, bytes, late_results: 0 },
        );
        self.shared.requests.take(bytes);
        self.usage().admit(bytes);
        self.bytes.set(self.bytes.get() + bytes);
        self.shared.counters.requests.increment();
        RequestAdmission::Admitted
    }

    /// Whether a request is unanswered.
    pub(crate) fn waits_for(&self, correlation: u64) -> bool {
        self.waiting.borrow().contains_key(&correlation)
    }

    /// The unanswered requests for a group.
    pub(crate) fn waiting_for(&self, group: GroupId) -> Vec<Origin> {
        let waiting = self.waiting.borrow();
        waiting
            .iter()
            .filter(|(_, request)| request.group == group)
            .map(|(correlation, _)| self.origin(*correlation))
            .collect()
    }

    /// Whether so much is unanswered that the connection is not read. One without requests is always read, so that an
    /// owner's busy connections do not block its quiet ones.
    pub(crate) fn is_full(&self) -> bool {
        self.is_at_limit() || (self.usage().is_full(&self.shared.limits) && self.has_pending())
    }

    fn is_at_limit(&self) -> bool {
        let limits = &self.shared.limits;
        self.bytes.get() >= limits.request_bytes_per_client || self.waiting.borrow().len() >= limits.requests_per_client
    }

    /// Sends a response to a request. Returns the request, unless it was not waiting any more.
    pub(crate) fn answer(&self, correlation: u64, response: &Response) -> Option<PendingRequest> {
        let was_full = self.is_full();
        let waiting = self.record_response(correlation, response)?;
        if waiting.late_results == 0 {
            self.release(1, waiting.bytes);
            self.shrink();
        }
        self.shared.counters.responses.increment();
        match &self.shared.faults {
            Some(faults) if waiting.kind != RequestKind::Operator => {
                self.respond_with_faults(faults, correlation, response)
            }
            _ => self.respond(correlation, response),
        }
        if was_full && !self.is_full() {
            self.slot.outbox.wake();
        }
        Some(waiting)
    }

    // The request that gets this response. It stays pending if late results will follow.
    fn record_response(&self, correlation: u64, response: &Response) -> Option<PendingRequest> {
        let mut requests = self.waiting.borrow_mut();
        let waiting = requests.get_mut(&correlation)?;
        waiting.late_results = match response {
            Response::Late(_) => waiting.late_results.saturating_sub(1),
            _ => response.waiting_indexes().len(),
        };
        if waiting.late_results == 0 { requests.remove(&correlation) } else { Some(*waiting) }
    }

    /// Sends a response under fault injection, which may drop it or trigger a failpoint.
    fn respond_with_faults(&self, faults: &Faults, correlation: u64, response: &Response) {
        let failpoint = faults.take_failpoint(FailpointStep::Answer);
        if let Some(failpoint) = failpoint.filter(|failpoint| failpoint.before) {
            trigger_failpoint(failpoint);
        }
        if !faults.drops_responses() {
            self.respond(correlation, response);
        }
        if let Some(failpoint) = failpoint.filter(|failpoint| !failpoint.before) {
            self.flush();
            trigger_failpoint(failpoint);
        }
    }

    /// Writes as much as the socket accepts.
    pub(crate) fn flush(&self) {
        self.slot.outbox.flush();
        self.release_written();
    }

    /// Returns the budget of the responses that the socket has accepted.
    pub(crate) fn release_written(&self) {
        let waiting = self.slot.outbox.waiting();
        if let Some(read) = self.charged.get().checked_sub(waiting) {
            self.release_answers(read);
        }
    }

    fn release_answers(&self, bytes: usize) {
        self.shared.answers.release(bytes);
        self.usage().answer_bytes.update(|sum| sum - bytes);
        self.charged.update(|sum| sum - bytes);
    }

    /// Whether the connection must end because the client does not read its responses.
    pub(crate) fn is_disconnected(&self) -> bool {
        self.is_disconnected.get()
    }

    /// Abandons requests that never got a response.
    pub(crate) fn expire_requests(&self, now: Time) {
        if now.since(self.last_expiry.get()) < EXPIRY_INTERVAL {
            return;
        }
        self.last_expiry.set(now);
        for (_, waiting) in self.waiting.borrow_mut().extract_if(|_, waiting| now.since(waiting.since) >= ABANDON_AFTER)
        {
            self.release(1, waiting.bytes);
        }
    }

    fn release(&self, requests: usize, bytes: usize) {
        self.usage().release(requests, bytes, &self.shared.limits);
        self.shared.requests.release(bytes);
        self.bytes.set(self.bytes.get() - bytes);
    }

    // Free the table after a burst of requests.
    fn shrink(&self) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.is_empty() && waiting.capacity() > 4_096 {
            *waiting = HashMap::new();
        }
    }

    // Appends a response. Disconnects the client if it has too many unread ones.
    fn respond(&self, correlation: u64, response: &Response) {
        if self.is_disconnected() {
            return;
        }
        self.release_written();
        let limits = &self.shared.limits;
        let before = self.slot.outbox.waiting();
        if before > limits.answer_bytes_per_client {
            return self.disconnect();
        }

        let version = self.slot.outbox.version();
        let encode = |out: &mut Vec<u8>| frame::encode(out, version, FrameKind::Response, correlation, response);
        // An entry of the log may be a little larger than the request in it.
        let limit =
            if matches!(response, Response::Operator(OperatorAnswer::Log(_))) { LIMIT_PEER } else { LIMIT_CLIENT };
        let mut added = self.slot.outbox.append(limit, encode);
        if added > limit {
            self.shared.counters.responses_oversized.increment();
            tracing::error!(connection = self.connection(), bytes = added, "response larger than a frame");
            let refused = Response::refused(RefusalReason::Malformed);
            added = self
                .slot
                .outbox
                .append(LIMIT_CLIENT, |out| frame::encode(out, version, FrameKind::Response, correlation, &refused));
        }

        // Beyond a small reserve, unread responses must fit the owner's share of the node's budget.
        let owned = &self.usage().answer_bytes;
        if before + added > limits.answer_bytes_reserved
            && !self.shared.answers.admits(&self.slot.grant.borrow(), Some(owned.get()), added)
        {
            return self.disconnect();
        }
        self.shared.answers.take(added);
        owned.update(|sum| sum + added);
        self.charged.set(self.charged.get() + added);
    }

    fn disconnect(&self) {
        self.shared.counters.slow_clients_disconnected.increment();
        tracing::info!(connection = self.connection(), "disconnected a client that does not read its responses");
        self.is_disconnected.set(true);
        self.slot.outbox.detach();
        self.release_written();
        self.slot.outbox.wake();
    }

    /// Disconnects the client, because its socket has accepted nothing for too long.
    pub(crate) fn disconnect_stalled(&self) {
        if !self.is_disconnected() {
            self.disconnect();
        }
    }

    /// Whether any request is unanswered.
    pub(crate) fn has_pending(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }

    /// Moves the unanswered requests of an ended connection to a client without a socket; `None` if there are none. The
    /// roles still hold them, so they must count until they are answered. Otherwise reconnecting would reset all
    /// budgets.
    pub(crate) fn orphan(&self) -> Option<ConnectedClient> {
        if !self.has_pending() {
            return None;
        }
        let slot = ConnectionSlot::new(self.connection(), self.slot.address, ConnectedClient::outbox(), Time(0));
        let orphan = ConnectedClient::new(Rc::new(slot), self.shared.clone());
        orphan.waiting.swap(&self.waiting);
        orphan.waiting.borrow_mut().shrink_to_fit();
        orphan.bytes.swap(&self.bytes);
        orphan.is_disconnected.set(true);
        Some(orphan)
    }

    /// The destination of responses to this client.
    pub(crate) fn origin(&self, correlation: u64) -> Origin {
        Origin { connection: self.connection(), correlation }
    }
}

impl Drop for ConnectedClient {
    fn drop(&mut self) {
        self.release(self.waiting.borrow().len(), self.bytes.get());
        self.release_answers(self.charged.get());
    }
}

/// The error for a client that reuses a correlation id.
pub(crate) fn duplicate_correlation() -> Goodbye {
    goodbye(ConnectionRefusal::Malformed, "another request with this correlation id is in flight")
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::Epoch;
    use drachma_protocol::message::client::{TransactionItem, TransactionsDone};
    use drachma_protocol::message::operator::AccountsCall;
    use drachma_protocol::model::{List, ListOf, TransferResult};

    use super::*;
    use crate::testing::{read, response_of_size};

    fn shared(limits: NodeLimits) -> ClientResources {
        ClientResources {
            limits,
            counters: Arc::default(),
            requests: Rc::new(Budget::new(limits.request_bytes)),
            answers: Rc::new(Budget::new(limits.answer_bytes)),
            usage: Rc::default(),
            faults: None,
        }
    }

    // Without a socket nothing is ever written, as for a client that never reads.
    fn client(shared: &ClientResources) -> ConnectedClient {
        let slot = ConnectionSlot::new(1, std::net::Ipv4Addr::LOCALHOST.into(), ConnectedClient::outbox(), Time(0));
        ConnectedClient::new(Rc::new(slot), shared.clone())
    }

    fn ask(client: &ConnectedClient, correlation: u64, bytes: usize, now: u64) -> RequestAdmission {
        let request = Request { group: GroupId(1), call: read(1) };
        client.admit(correlation, &request, bytes, Time(now))
    }

    #[test]
    fn a_page_request_reserves_memory_until_it_is_answered() {
        let shared = shared(NodeLimits::default());
        let client = client(&shared);
        let page = |limit| {
            let call = AccountsCall { from: 0, limit, changed: false, reserved: false };
            Request { group: GroupId(1), call: Call::Operator(OperatorCall::Accounts(call)) }
        };
        let ask = |correlation| client.admit(correlation, &page(u32::MAX), 30, Time(0));
        let admitted = (0..1_000).take_while(|n| ask(*n) == RequestAdmission::Admitted).count();
        let largest = BATCH_LIMIT * size_of::<Account>();
        assert_eq!(admitted, NodeLimits::default().request_bytes_per_client.div_ceil(largest + 30));
        assert!(client.answer(0, &Response::refused(RefusalReason::Expired)).is_some());
        assert_eq!(ask(2_000), RequestAdmission::Admitted);
        // Small requests from the same read are still accepted.
        assert_eq!(
            client.admit(3_000, &Request { group: GroupId(1), call: read(1) }, 30, Time(0)),
            RequestAdmission::Admitted
        );
        drop(client);
        assert_eq!(shared.requests.used(), 0);
    }

    #[test]
    fn a_query_holds_capacity_for_the_lists_that_it_asks_for() {
        let list = |limit| {
            let of = ListOf::Code(1);
            Operation::List(List { of, newest: true, since: None, until: None, from: None, limit })
        };
        let reserved = |lists: Vec<Operation>| {
            reserved_bytes(&Call::Query(QueryCall {
                operations: lists,
                epoch: Epoch(1),
                deadline: Span(1),
                confirmed: true,
            }))
        };
        assert_eq!(reserved(vec![list(10)]), 10 * size_of::<PostedTransfer>());
        assert_eq!(reserved(vec![list(u32::MAX)]), LIST_LIMIT as usize * size_of::<PostedTransfer>());
        assert_eq!(reserved(vec![list(u32::MAX); 100]), REPLIES_LIMIT);
    }

    #[test]
    fn a_request_for_the_access_list_holds_capacity_for_it() {
        use drachma_protocol::message::{access::AccessCall, operator::NoArguments};
        let access = |with_text| OperatorCall::Access(AccessCall { with_text, with_certificates: false });
        let calls = [access(false), access(true), OperatorCall::Bootstrap(NoArguments {})];
        assert_eq!(calls.map(|call| reserved_bytes(&Call::Operator(call))), [0, ACCESS_LIMIT, ACCESS_LIMIT]);
    }

    #[test]
    fn sums_reserve_space_for_every_code() {
        use drachma_protocol::message::cut::{CodeTotals, TrialBalanceRequest};
        use drachma_protocol::model::Total;
        use drachma_protocol::{model::ListCursor, time::Timestamp, wire::codec::Encode};
        let sums = TrialBalanceRequest { ledger: 1, cut: Timestamp(1), bookmark: ListCursor::new(&[0]).unwrap() };
        let most = Total { carries: 60_000, low: u128::MAX };
        let largest = CodeTotals { code: u16::MAX, accounts: 60_000, debits: most, credits: most };
        let call = Call::Cut(CutCall { question: CutRequest::Sums(sums), deadline: Span(1) });
        assert!(reserved_bytes(&call) >= largest.encoded_len() * 65_536);
    }

    #[test]
    fn a_page_of_the_log_may_have_the_largest_entry() {
        use drachma_protocol::ids::Slot;
        use drachma_protocol::message::{command::COMMAND_LIMIT, operator::LogPage};
        let shared = shared(NodeLimits::default());
        let client = client(&shared);
        let page = LogPage { from: Slot(0), entries: vec![vec![0; COMMAND_LIMIT + 64].into()], chosen: Slot(1) };
        ask(&client, 1, 1, 0);
        client.answer(1, &Response::Operator(OperatorAnswer::Log(page)));
        assert!(shared.answers.used() > COMMAND_LIMIT && shared.counters.responses_oversized.get() == 0);
    }

    #[test]
    fn every_byte_that_was_taken_is_given_back() {
        let shared = shared(NodeLimits::default());
        let client = client(&shared);
        assert_eq!(ask(&client, 1, 100, 0), RequestAdmission::Admitted);
        assert_eq!(ask(&client, 2, 30, 0), RequestAdmission::Admitted);
        assert_eq!(shared.requests.used(), 130);
        assert!(client.answer(1, &response_of_size(500)).is_some());
        assert!(client.answer(1, &response_of_size(500)).is_none(), "the request is answered only once");
        assert_eq!(shared.requests.used(), 30);
        assert!((500..600).contains(&shared.answers.used()));
        drop(client);
        assert_eq!((shared.requests.used(), shared.answers.used()), (0, 0));
    }

    #[test]
    fn requests_count_until_their_responses_even_if_the_connection_ends() {
        let shared = shared(NodeLimits::default());
        let client = client(&shared);
        assert!(client.orphan().is_none());
        assert_eq!([1, 2].map(|correlation| ask(&client, correlation, 100, 0)), [RequestAdmission::Admitted; 2]);
        let orphan = client.orphan().unwrap();
        drop(client);
        let used = || (shared.requests.used(), shared.usage.request_bytes.get(), shared.answers.used());
        assert_eq!(used(), (200, 200, 0));
        orphan.answer(1, &response_of_size(500));
        assert_eq!(used(), (100, 100, 0));
        orphan.expire_requests(Time(0) + ABANDON_AFTER);
        assert_eq!((used(), orphan.has_pending()), ((0, 0, 0), false));
    }

    #[test]
    fn a_request_waits_until_its_last_late_result() {
        let shared = shared(NodeLimits::default());
        let client = client(&shared);
        assert_eq!(ask(&client, 1, 100, 0), RequestAdmission::Admitted);
        let item = |index| TransactionItem { index, done: TransferResult::Waiting.into() };
        let first = Response::Transactions(TransactionsDone { items: vec![item(0), item(3)] });
        let late = |index| Response::Late(TransactionItem { index, done: TransferResult::Retry.into() });
        for (response, waits) in [(first, true), (late(3), true), (late(0), false)] {
            assert!(client.answer(1, &response).is_some());
            assert_eq!((client.waits_for(1), shared.requests.used()), (waits, if waits { 100 } else { 0 }));
        }
        assert!(client.answer(1, &late(0)).is_none());
    }

    #[test]
    fn unread_responses_exceed_a_clients_budget_by_at_most_one() {
        let limits = NodeLimits { answer_bytes_per_client: 10_000, ..NodeLimits::default() };
        let shared = shared(limits);
        let client = client(&shared);
        let mut most = 0;
        for correlation in 0..100 {
            ask(&client, correlation, 1, 0);
            client.answer(correlation, &response_of_size(3_000));
            most = most.max(shared.answers.used());
        }
        assert!((10_000..10_000 + 3_100).contains(&most), "{most}");
        assert!(client.is_disconnected());
        assert_eq!(shared.answers.used(), 0, "its memory is freed at once");
        assert_eq!(shared.counters.slow_clients_disconnected.get(), 1);
    }

    #[test]
    fn all_unread_answers_together_are_bounded_and_small_ones_have_capacity() {
        let limits = NodeLimits { answer_bytes: 10_000, answer_bytes_reserved: 1_000, ..NodeLimits::default() };
        let shared = shared(limits);
        let greedy = client(&shared);
        let modest = client(&shared);
        let late = client(&shared);
        for (client, size) in [(&greedy, 9_500), (&modest, 800), (&late, 1_200)] {
            ask(client, 1, 1, 0);
            client.answer(1, &response_of_size(size));
        }
        assert!(!greedy.is_disconnected() && !modest.is_disconnected());
        assert!(late.is_disconnected());
        assert!(shared.answers.used() < 10_000 + 1_000);
    }

    #[test]
    fn a_request_whose_answer_never_comes_is_given_up_in_the_end() {
        let shared = shared(NodeLimits { request_bytes: 100, ..NodeLimits::default() });
        let client = client(&shared);
        assert_eq!(ask(&client, 1, 80, 1), RequestAdmission::Admitted);
        // The first request is abandoned after 600 s.
        assert_eq!(ask(&client, 2, 80, 500_000_000), RequestAdmission::Overloaded);
        assert_eq!(ask(&client, 3, 80, 601_000_000), RequestAdmission::Admitted);
        assert_eq!(shared.requests.used(), 80);
    }

    #[test]
    fn one_owner_leaves_half_of_each_budget_to_the_others() {
        let request_bytes = 10_000;
        let answer_bytes = 10_000;
        let answer_bytes_reserved = 0;
        let greedy = shared(NodeLimits { request_bytes, answer_bytes, answer_bytes_reserved, ..NodeLimits::default() });
        let other = client(&ClientResources { usage: Rc::default(), ..greedy.clone() });
        let crowd: Vec<ConnectedClient> = (0..20).map(|_| client(&greedy)).collect();
        assert_eq!(crowd.iter().filter(|client| ask(client, 1, 1_000, 0) == RequestAdmission::Admitted).count(), 5);
        assert_eq!(ask(&other, 1, 1_900, 0), RequestAdmission::Admitted);
        for client in crowd.iter().chain([&other]) {
            client.answer(1, &response_of_size(2_500));
        }
        assert!(crowd[2].is_disconnected() && !other.is_disconnected());
        drop(crowd);
        let OwnerUsage { requests, request_bytes, answer_bytes, .. } = &*greedy.usage;
        assert_eq!([requests, request_bytes, answer_bytes].map(Cell::get), [0; 3]);
    }

    #[test]
    fn an_owner_is_full_at_eight_times_the_limit_of_a_connection() {
        let shared = shared(NodeLimits { requests_per_client: 2, ..NodeLimits::default() });
        let crowd: Vec<ConnectedClient> = (0..16).map(|_| client(&shared)).collect();
        for client in &crowd {
            assert!(!crowd[0].is_full());
            ask(client, 1, 1, 0);
        }
        assert!(crowd.iter().all(ConnectedClient::is_full) && !client(&shared).is_full());
        let resumed = shared.usage.has_capacity.notified();
        crowd[9].answer(1, &response_of_size(1));
        assert!(!crowd[0].is_full() && futures_util::FutureExt::now_or_never(resumed).is_some());
    }

    #[test]
    fn a_client_is_full_by_number_and_by_bytes() {
        let limits = NodeLimits { requests_per_client: 2, request_bytes_per_client: 100, ..NodeLimits::default() };
        let shared = shared(limits);
        let client = client(&shared);
        ask(&client, 1, 1, 0);
        assert!(!client.is_full());
        ask(&client, 2, 1, 0);
        assert!(client.is_full());
        client.answer(1, &response_of_size(1));
        assert!(!client.is_full());
        client.answer(2, &response_of_size(1));
        ask(&client, 3, 100, 0);
        assert!(client.is_full());
    }
}

//! The retry loop: resends a request to a group until there is a response or the deadline passes.
//!
//! If an attempt is refused, or its connection is lost, the next one follows at once, to a node that was not tried in
//! this round, beginning with the probable leader. When all have been tried, the next round begins after a pause.
//! Requests that wait for the same groups [share a budget](crate::outage) for these rounds. A request of many
//! bytes is too costly for polling, so its next round also waits until a node names a leader, for up to half a second.
//!
//! An attempt without a response is not abandoned, and a node that works on it gets no copy, because a copy costs as
//! much as the request, and would wait in the same queue. The node is asked with a small message instead, a *ping*,
//! whether it still works on the request. If it does not, the request was lost, and is repeated at once.
//!
//! If a node sends nothing at all for some tens of milliseconds ([`Hedging`](crate::hedge)), not even the response to a
//! ping, the other nodes of the group are asked, too, because one of them may lead by now. The first response counts.
//! This is safe, because every request is either a read, or executed only once however often it arrives.
//!
//! The cost: while a request waits and its node is silent, the group's other nodes, which usually refuse it, are asked
//! in rounds, with pauses that grow to a second. Within the first half second this is limited by the client's budget.
//! The pauses do not delay a failover: the other nodes [name the successor](crate::succession) as soon as it is
//! elected, and it gets all waiting requests at once.
//!
//! After a round without a response, another node is asked for its map, because the data may have moved, or the group
//! may have other members.

use std::collections::BTreeSet;
use std::future::{Future, pending, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use drachma_protocol::ids::{Epoch, GroupId, NodeId};
use drachma_protocol::message::client::{Call, RefusalReason, Refused, Request, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::{Encode, encode_array_len};
use tokio::time::{Instant, sleep_until};

use crate::Status;
use crate::backoff::Backoff;
use crate::connection::{LateResults, PendingResponse, SendError, cost};
use crate::fail_fast;
use crate::link::Link;
use crate::other_attempts::OtherAttempts;
use crate::outage::Waiter;
use crate::route::RoutingContext;
use crate::router::Router;
use crate::succession::next_leader;

/// Interval at which a node that responds to other requests is asked about this one. Longer if responses usually take
/// longer.
const PING_INTERVAL: Duration = Duration::from_millis(500);
const MAX_PING_INTERVAL: Duration = Duration::from_secs(4);
/// The remaining time that a request without a deadline announces to the node. It is retried after that.
const NO_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum pause that a node may request.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(1);
/// Maximum pause between rounds of asking the other nodes, while one has not responded.
const MAX_HEDGE_DELAY: Duration = Duration::from_secs(1);
/// The longest silence of a node before the others are asked to name its successor. That sends no copy of a request, so
/// it need not wait for a latency that may have been measured while the network was slow.
const MAX_WATCH_DELAY: Duration = Duration::from_millis(250);
/// With pauses this long, the result `Retry` is not due to a handover, but to a group that does not respond to its
/// coordinator.
const MAX_HANDOVER_PAUSE: Duration = Duration::from_millis(50);
/// The size in bytes from which a request waits for a leader instead of polling for one.
const COSTLY_BYTES: usize = 8 * 1024;

/// The typical encoded size of a transfer.
pub(crate) const TYPICAL_TRANSFER_BYTES: usize = 40;

/// The deadline of a request that begins now; `None` for no limit.
pub(crate) fn deadline_in(duration: Option<Duration>) -> Option<Instant> {
    Instant::now().checked_add(duration?)
}

/// Builds a command for these items.
pub(crate) fn command<'a, T: Encode + 'a>(
    kind: CommandKind,
    epoch: Epoch,
    items: impl ExactSizeIterator<Item = &'a T>,
) -> ClientCommand {
    let count = items.len();
    let mut body = Vec::with_capacity(8 + count * TYPICAL_TRANSFER_BYTES);
    encode_array_len(&mut body, count);
    for item in items {
        item.encode(&mut body);
    }
    ClientCommand {
        kind,
        deadline: Default::default(),
        epoch,
        count: u32::try_from(count).expect("a command has at most BATCH_LIMIT items"),
        body: Bytes::from(body),
    }
}

/// The events of a [`RetryLoop`] that its caller must handle.
pub(crate) enum AttemptResult {
    /// A response, which may not be final, or not of the right kind.
    Answer(Response),
    /// `Moved` or `Malformed`; all others are handled here.
    Refused(RefusalReason),
    /// The deadline has passed, the request was denied, or all nodes refuse the client's identity.
    GaveUp,
}

/// Something that a request waits for besides its attempts.
type SideTask<'a> = Option<Pin<Box<dyn Future<Output = ()> + Send + 'a>>>;

/// A request in progress.
pub(crate) struct RetryLoop<'a> {
    router: &'a Router,
    group: GroupId,
    // All groups that must be reachable for a result.
    needed: BTreeSet<GroupId>,
    deadline: Option<Instant>,
    // The number of attempts that were put on a connection.
    attempts: u32,
    // The number of attempts, including those that were not sent.
    attempts_started: u32,
    // The number of attempts that a node has refused without effect.
    refusals: u32,
    outstanding: Vec<NodeAttempt>,
    // When the next attempt is due.
    due: Instant,
    // When to ask the other nodes while one has not responded; grows with each round.
    hedge_delay: Duration,
    ping_interval: Duration,
    // Whether an attempt has taken unusually long. Only then is it worth waiting for a change of leader, too.
    has_waited: bool,
    // The last successor that got the request, so that its refusal is followed by a pause like any other.
    followed: Option<NodeId>,
    // Whether copies are so costly that other nodes are asked late: see `limit_hedging`.
    is_large: bool,
    // The approximate size of the last attempt.
    bytes: usize,
    is_denied: bool,
    // The nodes tried in this round.
    tried: Vec<NodeId>,
    backoff: Backoff,
    // The node that responded last.
    last_node: Option<NodeId>,
    // The results that follow the last response.
    late: Option<LateResults>,
    // How the request was routed, if the caller can route it again.
    routed: Option<&'a RoutingContext>,
    // Whether a whole round has failed.
    is_stuck: bool,
    // A request for another group's map.
    map_probe: SideTask<'a>,
    // Ends the current pause early, once the group has a leader.
    election: SideTask<'a>,
    // The pauses after the result `Retry`.
    handover_backoff: Backoff,
    // This request's registration among those that wait for the same groups, once a round has failed.
    waiter: Option<Waiter>,
}

/// One attempt of a request, at one node.
struct NodeAttempt {
    number: u32,
    node: NodeId,
    started_at: Instant,
    // Whether the node was pinged about it, and has not responded since.
    pinged: bool,
    // Whether a response shows that the node leads. Not the case for a lookup, which any replica serves.
    for_leader: bool,
    stage: Stage,
}

enum Stage {
    // Waiting for a connection, or for capacity on it.
    Sending(Pin<Box<dyn Future<Output = Option<PendingResponse>> + Send>>),
    Sent(PendingResponse),
}

impl NodeAttempt {
    /// Asks the node whether it still works on the request. Returns the time to allow for the network.
    fn ping(&mut self) -> Duration {
        self.pinged = true;
        match &mut self.stage {
            Stage::Sending(_) => Duration::ZERO,
            Stage::Sent(answer) => answer.ping(),
        }
    }

    /// Whether the node has sent nothing at all since the request or the last ping.
    fn is_silent(&self) -> bool {
        match &self.stage {
            Stage::Sending(_) => true,
            Stage::Sent(answer) => answer.is_silent(),
        }
    }

    /// How long the node has sent nothing.
    fn silent_for(&self) -> Duration {
        match &self.stage {
            Stage::Sending(_) => self.started_at.elapsed(),
            Stage::Sent(answer) => answer.connection().silent_for(),
        }
    }

    /// The results that follow its response.
    fn into_late(self) -> Option<LateResults> {
        match self.stage {
            Stage::Sending(_) => None,
            Stage::Sent(answer) => answer.into_late(),
        }
    }

    fn latency(&self) -> Duration {
        match &self.stage {
            Stage::Sending(_) => self.started_at.elapsed(),
            Stage::Sent(answer) => answer.sent().elapsed(),
        }
    }

    /// The response, or `None` if there will be none. Counts the attempt when it is put on a connection.
    fn poll(&mut self, attempts: &mut u32, context: &mut Context<'_>) -> Poll<Option<Response>> {
        if let Stage::Sending(sending) = &mut self.stage {
            let Some(answer) = std::task::ready!(sending.as_mut().poll(context)) else { return Poll::Ready(None) };
            *attempts = attempts.saturating_add(1);
            self.stage = Stage::Sent(answer);
        }
        match &mut self.stage {
            Stage::Sent(answer) => Pin::new(answer).poll(context),
            Stage::Sending(_) => Poll::Pending,
        }
    }
}

/// What wakes the retry loop.
enum Event {
    DeadlinePassed,
    AttemptDue,
    MapProbed,
    NewLeader(NodeId),
    AttemptEnded(Box<(NodeAttempt, Option<Response>)>),
}

impl<'a> RetryLoop<'a> {
    /// A request to `group` that depends on all groups in `needed`.
    pub(crate) fn new(
        router: &'a Router,
        group: GroupId,
        needed: BTreeSet<GroupId>,
        deadline: Option<Instant>,
    ) -> RetryLoop<'a> {
        // At the deadline, the reachability of nodes must not be outdated.
        router.reconnect_unavailable(&needed);
        RetryLoop {
            router,
            group,
            needed,
            deadline,
            attempts: 0,
            attempts_started: 0,
            refusals: 0,
            outstanding: Vec::new(),
            due: Instant::now(),
            hedge_delay: router.hedge_delay(),
            ping_interval: router.latency_bound().clamp(PING_INTERVAL, MAX_PING_INTERVAL),
            has_waited: false,
            followed: None,
            is_large: false,
            bytes: 0,
            is_denied: false,
            tried: Vec::new(),
            backoff: Backoff::for_requests(),
            last_node: None,
            late: None,
            routed: None,
            is_stuck: false,
            map_probe: None,
            election: None,
            handover_backoff: Backoff::for_moves(),
            waiter: None,
        }
    }

    /// Lets the request end with `Moved` if it gets no response, and one of its groups has lost a shard or an account
    /// since it was routed. A request to a closed group ends so in any case.
    pub(crate) fn routed_by(self, routed: &'a RoutingContext) -> RetryLoop<'a> {
        RetryLoop { routed: Some(routed), ..self }
    }

    fn has_moved(&self) -> bool {
        let has_lost = |routed: &RoutingContext| self.router.has_lost(&self.needed, routed.routed_at);
        self.is_stuck && (self.routed.is_some_and(has_lost) || self.router.is_closed(self.group))
    }

    /// Limits copies, because the request is large: the other nodes are asked only after [`PING_INTERVAL`].
    pub(crate) fn limit_hedging(&mut self) {
        self.is_large = true;
    }

    /// How long a node may be silent before the others are asked, too.
    fn silence_limit(&self) -> Duration {
        if self.is_large { self.ping_interval } else { self.hedge_delay }
    }

    /// How often the request was sent.
    pub(crate) fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Ends the request after a response, and returns its other attempts. A denial only proves that the request had no
    /// effect if those are refused, too, because the user may have had other rights when they arrived.
    pub(crate) fn take_other_attempts(&mut self) -> OtherAttempts {
        let sent = |attempt: NodeAttempt| if let Stage::Sent(answer) = attempt.stage { Some(answer) } else { None };
        let open: Vec<PendingResponse> = self.outstanding.drain(..).filter_map(sent).collect();
        // Every attempt must be refused, still open, or the one that was answered. A lost one may have been executed.
        let all_accounted_for = self.attempts.saturating_sub(self.refusals) as usize <= open.len() + 1;
        let wait_until = Instant::now() + self.ping_interval;
        OtherAttempts::new(
            all_accounted_for.then_some(open),
            self.deadline.map_or(wait_until, |deadline| deadline.min(wait_until)),
        )
    }

    /// Records that, according to the last response, its attempt had no effect.
    pub(crate) fn count_refusal(&mut self) {
        self.refusals = self.refusals.saturating_add(1);
    }

    /// Whether every attempt was refused without effect.
    pub(crate) fn all_refused(&self) -> bool {
        self.attempts <= self.refusals
    }

    /// The node that sent the last response or refusal.
    pub(crate) fn last_node(&self) -> Option<NodeId> {
        self.last_node
    }

    /// The results that follow the last response.
    pub(crate) fn take_late(&mut self) -> Option<LateResults> {
        self.late.take()
    }

    /// The next response to `call`, which is built for each attempt with the remaining time.
    pub(crate) async fn next_response(&mut self, call: &(impl Fn(Span) -> Call + Sync)) -> AttemptResult {
        loop {
            self.set_answered(false);
            let event = self.next_event().await;
            // If the loop ends for any reason but the deadline, the outage may be over for the other waiting requests,
            // too.
            self.set_answered(!matches!(event, Event::DeadlinePassed));
            match event {
                Event::DeadlinePassed => return AttemptResult::GaveUp,
                Event::AttemptDue | Event::MapProbed if self.has_moved() => {
                    return AttemptResult::Refused(RefusalReason::Moved);
                }
                Event::MapProbed => {}
                Event::NewLeader(leader) => {
                    self.followed = Some(leader);
                    if self.outstanding.iter().all(|waiting| waiting.node != leader) {
                        self.tried.clear();
                        self.send_to(leader, call);
                    }
                }
                Event::AttemptDue if fail_fast::must_stop(self.router, &self.needed) => return pending().await,
                Event::AttemptDue => {
                    self.election = None;
                    if self.may_send() {
                        self.send(call);
                    }
                }
                Event::AttemptEnded(ended) => match *ended {
                    (ended, None) => {
                        self.router.record_lost_request(self.group, ended.node);
                        self.on_failure(ended.number, None);
                        // Waiting does not help a client whose certificate is revoked or has expired.
                        if self.deadline.is_some() && self.router.refusal(self.group).is_some() {
                            return AttemptResult::GaveUp;
                        }
                    }
                    (_, Some(Response::Refused(Refused { why: RefusalReason::Denied, .. }))) => {
                        self.is_denied = true;
                        return AttemptResult::GaveUp;
                    }
                    (ended, Some(Response::Refused(refused))) => {
                        if let Some(why) = self.on_refusal(&ended, &refused) {
                            return AttemptResult::Refused(why);
                        }
                    }
                    (ended, Some(response)) => {
                        if ended.for_leader {
                            self.router.confirm_leader(self.group, ended.node, ended.latency());
                        } else {
                            self.router.record_response(ended.node, ended.latency());
                        }
                        self.last_node = Some(ended.node);
                        self.late = ended.into_late();
                        return AttemptResult::Answer(response);
                    }
                },
            }
        }
    }

    fn set_answered(&mut self, is_answered: bool) {
        if let Some(waiter) = &mut self.waiter {
            waiter.is_answered = is_answered;
        }
    }

    /// Makes the next round depend on the budget of all requests that wait for the same groups.
    fn wait_with_others(&mut self) {
        self.waiter.get_or_insert_with(|| self.router.outages.join(&self.needed)).record_failed_round();
    }

    /// Retries after the result `Unavailable`.
    pub(crate) fn retry_after_outage(&mut self) {
        // Only the coordinator has tried to reach the other groups so far.
        self.router.connect_groups(&self.needed);
        self.retry();
        self.wait_with_others();
    }

    /// Records that a part of the request has got its result, so that the next retry comes after a short pause.
    pub(crate) fn record_progress(&mut self) {
        self.backoff.reset();
        self.ping_interval = self.router.latency_bound().clamp(PING_INTERVAL, MAX_PING_INTERVAL);
    }

    /// Retries after a response that was not final. The pause grows with each retry.
    pub(crate) fn retry(&mut self) {
        let pause = self.backoff.pause();
        self.start_over(pause);
    }

    /// Retries after the result `Retry`, which a shard returns for the few milliseconds of its handover.
    pub(crate) fn retry_after_handover(&mut self) {
        let pause = self.handover_backoff.pause();
        if pause >= MAX_HANDOVER_PAUSE && self.needed.len() > 1 {
            self.router.connect_groups(&self.needed);
            self.wait_with_others();
        }
        self.start_over(pause);
    }

    fn start_over(&mut self, pause: Duration) {
        self.hedge_delay = self.router.hedge_delay();
        // Later responses to these attempts are irrelevant.
        self.outstanding.clear();
        self.election = None;
        self.tried.clear();
        self.is_stuck = false;
        self.followed = None;
        self.due = Instant::now() + pause;
    }

    /// The status of a request that has ended without a final result.
    pub(crate) fn status(&self) -> Status {
        if self.is_denied { Status::Denied } else { status(self.router, &self.needed) }
    }

    /// Waits for the first of: the end of an attempt, a change of leader, the deadline, the time of the next attempt.
    async fn next_event(&mut self) -> Event {
        let now = Instant::now();
        let is_expired = self.deadline.is_some_and(|deadline| deadline <= now);
        if self.outstanding.is_empty() && !is_expired && self.due <= now {
            return Event::AttemptDue;
        }
        let wake = self.deadline.map_or(self.due, |deadline| deadline.min(self.due));
        let router = self.router;
        let group = self.group;
        let followed = self.followed;
        let slow = self.outstanding.last().filter(|_| self.has_waited).map(|last| (last.node, last.started_at));
        let new_leader = async move {
            let Some((node, started_at)) = slow else { return pending().await };
            // Boxed, because futures are moved, and this one is rarely needed.
            Box::pin(router.successor(group, node, started_at, followed)).await
        };
        let outstanding = &mut self.outstanding;
        let attempts = &mut self.attempts;
        tokio::select! {
            biased;
            ended = poll_fn(|context| poll_attempts(outstanding, attempts, context)) => {
                Event::AttemptEnded(Box::new(ended))
            }
            () = poll_fn(|context| poll_side_task(&mut self.map_probe, context)) => Event::MapProbed,
            () = sleep_until(wake) => match self.deadline {
                Some(deadline) if deadline <= Instant::now() => Event::DeadlinePassed,
                _ => Event::AttemptDue,
            },
            () = poll_fn(|context| poll_side_task(&mut self.election, context)) => Event::AttemptDue,
            leader = new_leader => Event::NewLeader(leader),
        }
    }

    /// Whether another attempt may be made now, concurrently with those in progress. If not, postpones it.
    fn may_send(&mut self) -> bool {
        let now = Instant::now();
        let silence_limit = self.silence_limit();
        let Some(last) = self.outstanding.last_mut() else { return true };
        let ping_at = last.started_at + self.ping_interval;
        self.has_waited = true;
        // After `ping_at`, a quiet connection is normal until a ping has no response.
        if (last.pinged || now < ping_at) && last.silent_for() >= self.hedge_delay.min(MAX_WATCH_DELAY) {
            self.router.watch_for_successor(self.group, last.node, last.started_at);
        }

        // Ping the node before sending a copy anywhere else.
        if !last.pinged {
            if !last.is_silent() && now < ping_at {
                // The node may still fall silent.
                self.due = ping_at.min(now + self.hedge_delay);
            } else {
                let network_time = last.ping();
                self.due = now + network_time.max(silence_limit / 2);
            }
            return false;
        }
        if !last.is_silent() {
            // The node works on the request; otherwise the attempt would have ended.
            last.pinged = false;
            self.due = now + self.ping_interval;
            return false;
        }

        // The node has not answered the ping. Early copies are limited by the client's hedging budget.
        if now < ping_at && !self.is_large && !self.router.may_hedge(self.group, last.node, last.started_at) {
            self.due = ping_at.min(now + self.hedge_delay);
            return false;
        }

        // Mark the unresponsive nodes, so that other requests avoid them, too.
        for waiting in &self.outstanding {
            if waiting.is_silent() {
                self.router.mark_silent(waiting.node);
            }
            self.router.record_no_response(self.group, waiting.node, waiting.started_at);
            if let Stage::Sent(answer) = &waiting.stage {
                answer.connection().close_if_silent();
            }
        }
        self.router.connect_groups(&self.needed);
        true
    }

    /// The next node that was not tried in this round and does not have the request already.
    fn next_node(&self) -> Option<NodeId> {
        let has_request = |node| self.outstanding.iter().any(|attempt| attempt.node == node);
        self.router.next_node(self.group, |node| self.tried.contains(&node) || has_request(node))
    }

    fn send(&mut self, call: &(impl Fn(Span) -> Call + Sync)) {
        if self.waiter.as_mut().is_some_and(|waiter| !waiter.may_try()) {
            return self.pause(Duration::ZERO);
        }
        match self.next_node() {
            Some(node) => self.send_to(node, call),
            None => self.end_round(Duration::ZERO),
        }
    }

    fn send_to(&mut self, node: NodeId, call: &(impl Fn(Span) -> Call + Sync)) {
        self.tried.push(node);
        let Some(link) = self.router.link(node) else { return self.on_failure(self.attempts_started, None) };
        let request = Request { group: self.group, call: call(self.remaining()) };
        self.bytes = cost(&request);
        let for_leader = !matches!(request.call, Call::Lookup(_));
        let started_at = Instant::now();
        self.attempts_started = self.attempts_started.saturating_add(1);
        let stage = match link.connection().and_then(|connection| connection.send_now(&request)) {
            Some(Ok(answer)) => {
                self.attempts = self.attempts.saturating_add(1);
                Stage::Sent(answer)
            }
            Some(Err(error)) => {
                log_send_error(self.group, error);
                self.router.record_lost_request(self.group, node);
                return self.on_failure(self.attempts_started, None);
            }
            None => Stage::Sending(Box::pin(connect_and_send(self.group, link, request))),
        };
        self.outstanding.push(NodeAttempt {
            number: self.attempts_started,
            node,
            started_at,
            pinged: false,
            for_leader,
            stage,
        });
        self.due = started_at + self.silence_limit() / 2;
    }

    /// Reacts to a refusal, or returns its reason if the caller must do so.
    fn on_refusal(&mut self, ended: &NodeAttempt, refused: &Refused) -> Option<RefusalReason> {
        tracing::trace!(group = %self.group, node = %ended.node, why = ?refused.why, "refused");
        self.last_node = Some(ended.node);
        self.router.mark_responsive(ended.node);
        // `Malformed` ends the request like a denial, so it is the one response that `take_other_attempts` allows for.
        let is_counted = !matches!(refused.why, RefusalReason::Deposed | RefusalReason::Malformed);
        self.refusals = self.refusals.saturating_add(u32::from(is_counted));
        let retry_after = Some(Duration::from_micros(refused.after.0));
        match refused.why {
            RefusalReason::NotLeader
            | RefusalReason::Deposed
            | RefusalReason::NoQuorum
            | RefusalReason::WrongNode
            | RefusalReason::Lagging => {
                let no_quorum = refused.why == RefusalReason::NoQuorum;
                self.router.redirect(self.group, ended.node, refused.leader, no_quorum);
                if let Some(link) = refused.leader.and_then(|leader| self.router.link(leader)) {
                    link.close_if_broken(self.router.latency_bound());
                }
                if refused.why == RefusalReason::WrongNode {
                    self.router.request_refresh(Some(ended.node));
                }
                self.on_failure(ended.number, retry_after.filter(|retry_after| !retry_after.is_zero()));
                None
            }
            RefusalReason::Overloaded | RefusalReason::Expired => {
                // The same node may accept it later; the others would only redirect to it.
                self.router.record_overload(self.group, ended.node);
                self.on_failure(ended.number, retry_after);
                None
            }
            RefusalReason::Moved | RefusalReason::Malformed | RefusalReason::Level | RefusalReason::Denied => {
                Some(refused.why)
            }
        }
    }

    /// Handles a failed attempt. Only the latest attempt determines when the next one is due. `retry_after` is the
    /// minimum pause that the node has requested.
    fn on_failure(&mut self, number: u32, retry_after: Option<Duration>) {
        if number != self.attempts_started {
            return;
        }
        self.router.connect_groups(&self.needed);
        match retry_after {
            None if self.next_node().is_some() => self.due = Instant::now(),
            _ => self.end_round(retry_after.unwrap_or_default()),
        }
    }

    /// Begins the next round after a pause of at least `retry_after`.
    fn end_round(&mut self, retry_after: Duration) {
        // A node that asks for a pause still serves the group, so the request is stuck only if none has asked.
        self.is_stuck = retry_after.is_zero();
        self.wait_with_others();
        let probable_leader = self.tried.first().copied();
        self.pause(retry_after);
        if let Some(node) = probable_leader
            && self.is_stuck
            && self.outstanding.is_empty()
            && self.bytes >= COSTLY_BYTES
        {
            self.await_leader(node);
        }
    }

    /// Extends the pause until a node has a new sign of a leader, or to at most [`PING_INTERVAL`].
    fn await_leader(&mut self, former: NodeId) {
        let nodes = self.router.nodes(self.group);
        let links = nodes.into_iter().filter_map(|node| self.router.link(node)).collect();
        let named = next_leader(self.group, former, links);
        let earliest = self.due;
        self.due = earliest.max(Instant::now() + PING_INTERVAL);
        self.election = Some(Box::pin(async move {
            named.await;
            // A node may name a leader that does not serve yet, or that this client cannot reach.
            sleep_until(earliest).await;
        }));
    }

    /// Pauses for at least `retry_after`, and meanwhile finds out whether the data of a stuck request has moved.
    fn pause(&mut self, retry_after: Duration) {
        if self.is_stuck
            && let Some(routed) = self.routed
        {
            self.router.queue_locate(routed);
        }
        if self.is_stuck && self.map_probe.is_none() && self.router.take_probe_turn() {
            self.map_probe = Some(Box::pin(self.router.probe_map(self.group)));
        }
        self.tried.clear();
        let mut pause = self.backoff.pause().max(retry_after.min(MAX_RETRY_AFTER));
        if !self.outstanding.is_empty() {
            pause = pause.max(self.hedge_delay);
            self.hedge_delay = (self.hedge_delay * 3 / 2).min(MAX_HEDGE_DELAY);
        }
        self.due = Instant::now() + pause;
    }

    /// The remaining time to announce to the node.
    fn remaining(&self) -> Span {
        let remaining = self.deadline.map_or(NO_DEADLINE, |deadline| deadline - Instant::now());
        Span(u64::try_from(remaining.as_micros()).unwrap_or(u64::MAX).max(1))
    }
}

/// Sends a request once there is a connection with capacity for it; returns `None` if there is none.
async fn connect_and_send(group: GroupId, link: Arc<Link>, request: Request) -> Option<PendingResponse> {
    let (connection, _) = link.connect().await.ok()?;
    connection.send(&request).await.inspect_err(|error| log_send_error(group, *error)).ok()
}

fn log_send_error(group: GroupId, error: SendError) {
    if error == SendError::TooLarge {
        tracing::error!(%group, "the request is larger than a frame");
    }
}

/// The status of a request that depends on `groups` and has no final result.
pub(crate) fn status<'g>(router: &Router, groups: impl IntoIterator<Item = &'g GroupId>) -> Status {
    if groups.into_iter().any(|group| router.is_unavailable(*group)) { Status::Unavailable } else { Status::Unknown }
}

/// Ready once, when the task ends.
fn poll_side_task(task: &mut SideTask<'_>, context: &mut Context<'_>) -> Poll<()> {
    let Some(future) = task else { return Poll::Pending };
    std::task::ready!(future.as_mut().poll(context));
    *task = None;
    Poll::Ready(())
}

/// The first attempt that has ended, the latest being checked first.
fn poll_attempts(
    outstanding: &mut Vec<NodeAttempt>,
    attempts: &mut u32,
    context: &mut Context<'_>,
) -> Poll<(NodeAttempt, Option<Response>)> {
    for index in (0..outstanding.len()).rev() {
        if let Poll::Ready(response) = outstanding[index].poll(attempts, context) {
            return Poll::Ready((outstanding.remove(index), response));
        }
    }
    Poll::Pending
}

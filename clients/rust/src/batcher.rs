//! Combines single transfers and small transactions of many callers into one command.
//!
//! For a node, a command costs several times as much as a transfer in it. So while several commands of this kind are in
//! progress for a group, further transfers are collected, and sent as one command when a response arrives, or when
//! they are as many as those in progress. There is no timer: a few callers never wait for others, and more callers lead
//! to larger commands. If even the quickest commands take long, further ones are sent at an even [`Pace`].
//!
//! No caller is delayed by another one's transfer: the results of those that have to wait follow separately. The
//! command is sent once; transfers that end without an outcome continue separately.
//!
//! Requests that may share a command form a *lane*. Transfers and plain payments have two lanes for each home: within
//! the group, and across groups. The coordinator bundles those, and responds without the ones whose other groups are
//! late. It does not for other transactions, so these have a lane for each set of groups. Either way, a group that is
//! down or slow delays only the requests that need it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use drachma_protocol::delay::Pace;
use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::client::{Call, RefusalReason, Response, TransactionDone, TransactionItem};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{Outcome, Reason, Transaction, TransferResult};
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::Encode;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::connection::LateResults;
use crate::other_attempts::OtherAttempts;
use crate::race::within;
use crate::request::{AttemptResult, RetryLoop, command, status};
use crate::route::{RoutingContext, RoutingVersion};
use crate::{Inner, Status, fail_fast};

/// Commands in progress in a lane before further transfers are collected, so that a few callers never wait for each
/// other.
const MAX_COMMANDS_IN_FLIGHT: usize = 4;
/// The number of collected requests that is worth a command, however many are in progress.
const WORTHWHILE_BATCH: usize = 64;
/// A lane's latency is the shortest of the current period of this length, and of the one before. An average would grow
/// with the load, when commands should become larger, not more.
const LATENCY_PERIOD: Duration = Duration::from_secs(300);

/// The numbers of commands and requests that are in flight in a lane.
#[derive(Clone, Copy, Default)]
struct LaneLoad {
    commands: usize,
    requests: usize,
}

impl LaneLoad {
    /// Whether this many collected requests are sent now. After a response, its callers submit their next requests one
    /// by one; sending the first of them at once would make most commands tiny.
    fn admits(self, collected: usize) -> bool {
        self.commands < MAX_COMMANDS_IN_FLIGHT
            && (self.requests < MAX_COMMANDS_IN_FLIGHT || collected >= self.requests.min(WORTHWHILE_BATCH))
    }
}

/// How long the commands of a lane take without a queue, and when the last one was sent.
#[derive(Clone, Copy)]
struct LaneTiming {
    // The shortest latency of the current period, and of the one before.
    shortest: [Option<Duration>; 2],
    period_start: Instant,
    last_sent: Instant,
}

impl LaneTiming {
    fn new(now: Instant) -> LaneTiming {
        LaneTiming { shortest: [None; 2], period_start: now, last_sent: now }
    }

    fn record(&mut self, sent: Instant, now: Instant) {
        let took = now - sent;
        let [current, previous] = &mut self.shortest;
        if now - self.period_start >= LATENCY_PERIOD {
            *previous = current.take();
            self.period_start = now;
        }
        *current = Some(current.map_or(took, |current| current.min(took)));
    }

    /// Whether a further command is due, with this number in flight.
    fn admits(&self, commands: usize, now: impl FnOnce() -> Instant) -> bool {
        let shortest = self.shortest.into_iter().flatten().min().unwrap_or_default();
        Pace::of(Span(shortest.as_micros() as u64)).is_some_and(|Pace { places, pause }| {
            commands < MAX_COMMANDS_IN_FLIGHT + places && now() - self.last_sent >= Duration::from_micros(pause.0)
        })
    }
}

/// The groups that a request needs.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Groups {
    /// The group that gets the command.
    home: GroupId,
    /// Padded with `home`.
    others: [GroupId; 2],
}

impl Groups {
    /// `groups` may repeat. Returns `None` for more than three groups, because such requests are too rare to batch.
    pub(crate) fn of(home: GroupId, groups: impl IntoIterator<Item = GroupId>) -> Option<Groups> {
        let mut others = [home; 2];
        for group in groups.into_iter().filter(|group| *group != home) {
            // Take the first place that is still padding, or has this group already.
            *others.iter_mut().find(|other| [home, group].contains(other))? = group;
        }
        others.sort_unstable();
        Some(Groups { home, others })
    }

    pub(crate) fn is_across(self) -> bool {
        self.others != [self.home; 2]
    }

    /// Whether all but the home seem available. If not, batching would only delay the request's own retries.
    pub(crate) fn are_others_available(self, inner: &Inner) -> bool {
        self.others.iter().all(|other| *other == self.home || !inner.router.is_unavailable(*other))
    }

    fn all(self) -> [GroupId; 3] {
        [self.home, self.others[0], self.others[1]]
    }
}

/// The requests that may share a command.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Lane {
    home: GroupId,
    pub(crate) is_across: bool,
    /// The other groups that all its requests need; `None` if they may differ.
    others: Option<[GroupId; 2]>,
    work: Work,
}

/// A full group admits each of these on its own terms. A refused command occupies its lane until its deadline, so
/// payments must not share one with captures, nor captures with freezes.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
enum Work {
    New,
    StoresNothing,
    Freeze,
}

impl Lane {
    pub(crate) fn of_transfer(groups: Groups) -> Lane {
        Lane { home: groups.home, is_across: groups.is_across(), others: None, work: Work::New }
    }

    pub(crate) fn of_transaction(groups: Groups, transaction: &Transaction) -> Lane {
        let work = if transaction.takes_memory() {
            Work::New
        } else if transaction.is_freeze() {
            Work::Freeze
        } else {
            Work::StoresNothing
        };
        let is_across = groups.is_across();
        let others = (is_across && !transaction.is_plain_payment()).then_some(groups.others);
        Lane { home: groups.home, is_across, others, work }
    }
}

/// A request that can be combined with others of its type.
pub(crate) trait Batchable: Encode + Clone + PartialEq + Send + Sync + 'static {
    /// Maximum number of requests in a command.
    const LIMIT: usize;
    type Answer: Send + 'static;

    /// The kind of command for a batch in this lane. The node responds without waiting for blocked requests.
    fn kind(lane: Lane) -> CommandKind;

    fn accounts(&self) -> impl Iterator<Item = AccountId>;

    /// See [`Transaction::is_unrecorded`].
    fn is_unrecorded(&self) -> bool {
        false
    }

    fn batcher(inner: &Inner) -> &Batcher<Self>;

    /// One result for each of `count` requests; `None` if the response does not match.
    fn results(response: Response, count: usize) -> Option<Vec<TransactionDone>>;

    /// The answer with this result; `None` if that is no outcome.
    fn answer(done: TransactionDone, attempts: u32) -> Option<Self::Answer>;

    fn without_outcome(status: Status, attempts: u32) -> Self::Answer;
}

/// The collected requests of each lane.
pub(crate) struct Batcher<T: Batchable>(Mutex<HashMap<Lane, Queue<T>>>);

struct Queue<T: Batchable> {
    in_flight: LaneLoad,
    timing: LaneTiming,
    waiting: Vec<QueuedRequest<T>>,
}

/// A request with its waiting caller.
struct QueuedRequest<T: Batchable> {
    item: T,
    groups: Groups,
    // The version of the map by which it was routed.
    routed_at: RoutingVersion,
    deadline: Option<Instant>,
    caller: oneshot::Sender<BatchedAnswer<T::Answer>>,
}

/// The reply to a caller.
struct BatchedAnswer<A> {
    /// `None` if there is no outcome yet.
    answer: Option<A>,
    /// With a denial, or the failed condition of an unrecorded transaction: the command's other attempts. The answer is
    /// only final if these have no effect.
    other_attempts: Option<Arc<OtherAttempts>>,
    sent: PriorAttempts,
}

/// The attempts of a request so far.
#[derive(Clone, Copy, Default)]
pub(crate) struct PriorAttempts {
    pub(crate) attempts: u32,
    /// Whether one of them may have taken effect. If so, a later denial does not prove that the request has failed.
    pub(crate) is_in_doubt: bool,
    /// As in [`TransactionDone`].
    pub(crate) waited_for: Option<u32>,
}

/// The attempts of a command that has ended.
struct Attempts {
    count: u32,
    /// Most callers do not wait for these: see [`BatchedAnswer::other_attempts`].
    other_attempts: Arc<OtherAttempts>,
    /// Whether all attempts were refused, except for the one that got results.
    are_others_refused: bool,
}

impl Attempts {
    /// The reply for a request with this result. It has an answer if that is an outcome or a denial.
    fn reply<T: Batchable>(&self, done: TransactionDone, is_unrecorded: bool) -> BatchedAnswer<T::Answer> {
        let is_in_doubt = done.result != TransferResult::Moved || !self.are_others_refused;
        let waited_for = done.waited_for;
        let is_denied = done.result == TransferResult::Denied;
        let may_be_repeat = is_unrecorded && done.result == TransferResult::Done(Outcome::Rejected(Reason::Condition));
        let answer =
            if is_denied { Some(T::without_outcome(Status::Denied, self.count)) } else { T::answer(done, self.count) };
        let other_attempts = (is_denied || may_be_repeat).then(|| Arc::clone(&self.other_attempts));
        BatchedAnswer { answer, other_attempts, sent: PriorAttempts { attempts: self.count, is_in_doubt, waited_for } }
    }

    /// The reply for a request without a result.
    fn unknown<A>(&self) -> BatchedAnswer<A> {
        let sent = PriorAttempts { attempts: self.count, is_in_doubt: self.count > 0, waited_for: None };
        BatchedAnswer { answer: None, other_attempts: None, sent }
    }
}

impl<T: Batchable> Default for Batcher<T> {
    fn default() -> Batcher<T> {
        Batcher(Mutex::default())
    }
}

impl<T: Batchable> Default for Queue<T> {
    fn default() -> Queue<T> {
        Queue { in_flight: LaneLoad::default(), timing: LaneTiming::new(Instant::now()), waiting: Vec::new() }
    }
}

impl<T: Batchable> Queue<T> {
    /// Adds a request. Those of dropped callers do not pile up while no command can be sent.
    fn push(&mut self, waiting: QueuedRequest<T>) {
        if self.waiting.len() == self.waiting.capacity() {
            self.forget_dropped();
            // Keeps the cost of each request constant.
            self.waiting.reserve(self.waiting.len());
        }
        self.waiting.push(waiting);
    }

    fn forget_dropped(&mut self) {
        self.waiting.retain(|waiting| !waiting.caller.is_closed());
    }
}

impl<T: Batchable> Batcher<T> {
    // No panic can leave the state inconsistent, so a poisoned lock is still usable.
    fn lanes(&self) -> MutexGuard<'_, HashMap<Lane, Queue<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes a request whose caller no longer waits; returns false if it is in progress.
    fn withdraw(&self, lane: Lane, item: &T) -> bool {
        let mut lanes = self.lanes();
        let waiting = &mut lanes.entry(lane).or_default().waiting;
        let index = waiting.iter().position(|waiting| waiting.caller.is_closed() && waiting.item == *item);
        index.map(|index| waiting.swap_remove(index)).is_some()
    }
}

/// The right to have a command in progress. When it ends, the requests collected meanwhile are sent.
struct SendPermit<T: Batchable> {
    inner: Arc<Inner>,
    lane: Lane,
    /// The number of its requests.
    count: usize,
    sent: Instant,
    /// Whether a node has responded with a result. A refusal, or `Waiting`, says nothing about the time to commit.
    is_answered: bool,
    requests: Vec<QueuedRequest<T>>,
}

impl<T: Batchable> SendPermit<T> {
    /// Takes the collected requests of a lane, if another command may be sent now.
    fn take(inner: &Arc<Inner>, lane: Lane) -> Option<SendPermit<T>> {
        let mut lanes = T::batcher(inner).lanes();
        let queue = lanes.entry(lane).or_default();
        if !queue.in_flight.admits(queue.waiting.len()) && !queue.timing.admits(queue.in_flight.commands, Instant::now)
        {
            return None;
        }
        queue.forget_dropped();
        if queue.waiting.is_empty() {
            return None;
        }
        let count = queue.waiting.len().min(T::LIMIT);
        queue.in_flight.commands += 1;
        queue.in_flight.requests += count;
        // Probably as many will be collected until the next command.
        let mut rest = Vec::with_capacity(queue.waiting.len());
        rest.extend(queue.waiting.drain(count..));
        let requests = std::mem::replace(&mut queue.waiting, rest);
        let sent = Instant::now();
        queue.timing.last_sent = sent;
        Some(SendPermit { inner: Arc::clone(inner), lane, count, sent, is_answered: false, requests })
    }

    /// Executes the command in its own task, so that it continues if callers are dropped.
    fn spawn(mut self) {
        // Without a runtime there are no callers either.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { self.execute().await });
        }
    }

    async fn execute(&mut self) {
        let inner = &*self.inner;
        let mut waiting = std::mem::take(&mut self.requests);
        let group = self.lane.home;
        let kind = T::kind(self.lane);
        let Some(routed_at) = waiting.iter().map(|waiting| waiting.routed_at).min_by_key(|routed_at| routed_at.version)
        else {
            return;
        };
        let routed = RoutingContext {
            routed_at,
            accounts: waiting.iter().flat_map(|waiting| waiting.item.accounts()).collect(),
        };
        let command = command(kind, routed_at.epoch, waiting.iter().map(|waiting| &waiting.item));
        // The command runs as long as any caller waits, so no deadline counts as the latest.
        let latest_deadline =
            waiting.iter().map(|waiting| waiting.deadline).max_by_key(|deadline| (deadline.is_none(), *deadline));
        let latest_deadline = latest_deadline.flatten();
        let mut needed = BTreeSet::new();
        needed.extend(waiting.iter().flat_map(|waiting| waiting.groups.all()));
        let mut retries = RetryLoop::new(&inner.router, group, needed, latest_deadline).routed_by(&routed);
        let attempt =
            retries.next_response(&|deadline| Call::Command(ClientCommand { deadline, ..command.clone() })).await;

        let other_attempts = Arc::new(retries.take_other_attempts());
        let mut late = BTreeSet::new();
        if let AttemptResult::Answer(response) = &attempt {
            late.extend(response.waiting_indexes());
            self.is_answered = late.len() < waiting.len();
            // Count this attempt as refused for now. `Attempts::reply` decides for each request, from its result,
            // whether the attempt may have had an effect.
            retries.count_refusal();
        }
        let attempts =
            Attempts { count: retries.attempts(), other_attempts, are_others_refused: retries.all_refused() };
        let for_all = |result: TransferResult| vec![result.into(); waiting.len()];
        let results = match attempt {
            AttemptResult::Answer(response) => T::results(response, waiting.len()).unwrap_or_default(),
            AttemptResult::GaveUp if retries.status() == Status::Denied => for_all(TransferResult::Denied),
            AttemptResult::Refused(RefusalReason::Moved) => for_all(TransferResult::Moved),
            // Of several requests, each must find out separately whether it is the malformed one.
            AttemptResult::Refused(RefusalReason::Malformed) if waiting.len() == 1 => {
                tracing::error!(%group, ?kind, "a node rejected a command as malformed");
                let answer = Some(T::without_outcome(Status::Unknown, attempts.count));
                let _ = waiting.remove(0).caller.send(BatchedAnswer { answer, ..attempts.unknown() });
                return;
            }
            _ => Vec::new(),
        };

        // Reply at once, except to callers whose results follow later, and to those that need a newer map before they
        // can retry.
        let has_moved = results.iter().any(|done| done.result == TransferResult::Moved);
        let mut results = results.into_iter();
        let mut late_callers = BTreeMap::new();
        let mut moved = Vec::new();
        for (index, request) in (0..).zip(waiting) {
            let is_unrecorded = request.item.is_unrecorded();
            let reply =
                results.next().map_or_else(|| attempts.unknown(), |done| attempts.reply::<T>(done, is_unrecorded));
            if late.contains(&index) {
                late_callers.insert(index, request);
            } else if has_moved && reply.answer.is_none() {
                moved.push((request.caller, reply));
            } else {
                // Sending only fails if the caller has stopped waiting.
                let _ = request.caller.send(reply);
            }
        }
        if let Some(results) = retries.take_late() {
            tokio::spawn(forward_late_results::<T>(results, late_callers, attempts));
        }
        if has_moved {
            within(latest_deadline, inner.router.refresh(&routed, retries.last_node())).await;
            for (caller, reply) in moved {
                let _ = caller.send(reply);
            }
        }
    }
}

/// Passes late results to the callers. Those that get none have to continue separately.
async fn forward_late_results<T: Batchable>(
    mut results: LateResults,
    mut callers: BTreeMap<u32, QueuedRequest<T>>,
    attempts: Attempts,
) {
    while let Some(TransactionItem { index, done }) = results.next().await {
        if let Some(QueuedRequest { item, caller, .. }) = callers.remove(&index) {
            let _ = caller.send(attempts.reply::<T>(done, item.is_unrecorded()));
        }
    }
    for QueuedRequest { caller, .. } in callers.into_values() {
        let _ = caller.send(attempts.unknown());
    }
}

impl<T: Batchable> Drop for SendPermit<T> {
    fn drop(&mut self) {
        if let Some(Queue { in_flight, timing, .. }) = T::batcher(&self.inner).lanes().get_mut(&self.lane) {
            in_flight.commands -= 1;
            in_flight.requests -= self.count;
            if self.is_answered {
                timing.record(self.sent, Instant::now());
            }
        }
        if let Some(permit) = SendPermit::<T>::take(&self.inner, self.lane) {
            permit.spawn();
        }
    }
}

/// Executes a request together with others of its lane. `routed_at` identifies the map by which it was routed. If there
/// is no outcome, the caller has to continue separately.
pub(crate) async fn execute_batched<T: Batchable>(
    inner: &Arc<Inner>,
    lane: Lane,
    groups: Groups,
    routed_at: RoutingVersion,
    item: T,
    deadline: Option<Instant>,
) -> (Option<T::Answer>, PriorAttempts) {
    // The command may run in another task, which cannot stop this call.
    if fail_fast::must_stop(&inner.router, &groups.all()) {
        return pending().await;
    }
    let (caller, reply) = oneshot::channel();
    let waiting = QueuedRequest { item: item.clone(), groups, routed_at, deadline, caller };
    let in_flight = {
        let mut lanes = T::batcher(inner).lanes();
        let queue = lanes.entry(lane).or_default();
        queue.push(waiting);
        queue.in_flight
    };
    // The caller may be about to make many requests. Unless those can join, the first few each get a command, and the
    // rest wait for one of these.
    if (1..MAX_COMMANDS_IN_FLIGHT).contains(&in_flight.requests) {
        tokio::task::yield_now().await;
    }
    match SendPermit::<T>::take(inner, lane) {
        // A single request needs no task.
        Some(mut permit) if permit.requests.len() == 1 && permit.requests[0].item == item => {
            Box::pin(permit.execute()).await;
        }
        Some(permit) => permit.spawn(),
        None => {}
    }
    match within(deadline, reply).await {
        Some(Ok(BatchedAnswer { answer: Some(refusal), other_attempts: Some(other_attempts), sent })) => {
            let is_final = Box::pin(within(deadline, other_attempts.have_no_effect())).await == Some(true);
            (is_final.then_some(refusal), sent)
        }
        Some(Ok(BatchedAnswer { answer, sent, .. })) => (answer, sent),
        // The task that executed its command has ended.
        Some(Err(_)) => (None, PriorAttempts { attempts: 1, is_in_doubt: true, waited_for: None }),
        // The deadline has passed. A request that can still be withdrawn was never sent.
        None => {
            let attempts = u32::from(!T::batcher(inner).withdraw(lane, &item));
            (
                Some(T::without_outcome(status(&inner.router, &groups.all()), attempts)),
                PriorAttempts { attempts, is_in_doubt: attempts > 0, waited_for: None },
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lane_whose_quickest_commands_are_slow_sends_further_ones() {
        let start = Instant::now();
        let after = |millis| start + Duration::from_millis(millis);
        let mut timing = LaneTiming::new(start);
        timing.record(start, after(120));
        assert!(!timing.admits(MAX_COMMANDS_IN_FLIGHT, || after(4)));
        assert_eq!((0..100).filter(|commands| timing.admits(*commands, || after(5))).count(), 28);

        timing.record(after(120), after(121));
        for (periods, admits) in [(1, false), (2, true)] {
            let sent = after(121) + LATENCY_PERIOD * periods;
            timing.record(sent, sent + Duration::from_millis(120));
            assert_eq!(timing.admits(MAX_COMMANDS_IN_FLIGHT, || sent), admits);
        }
    }

    #[test]
    fn the_minimum_batch_grows_with_the_requests_in_flight() {
        let min_batch = |(commands, requests)| (1..1000).find(|count| LaneLoad { commands, requests }.admits(*count));
        assert_eq!([(0, 0), (1, 1), (3, 3)].map(min_batch), [Some(1); 3]);
        assert_eq!([(1, 4), (2, 30), (3, 512)].map(min_batch), [Some(4), Some(30), Some(WORTHWHILE_BATCH)]);
        assert_eq!(min_batch((MAX_COMMANDS_IN_FLIGHT, MAX_COMMANDS_IN_FLIGHT)), None);
    }
}

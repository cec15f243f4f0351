//! Decides when to send which event to a receiver: side by side, in order for each account, and at least once.
//!
//! An event waits in one *lane* for each account whose order matters, and is sent when it is the first in all of them.
//!
//! A status alone does not tell a bad event from a broken receiver. So a refusal only counts against an event, as a
//! *strike*, if the receiver has accepted another request since the event last failed. If there is no such request,
//! for example because all events wait in one lane, the last delivered event is repeated as a *probe*. Trying a later
//! event instead would break the order whenever the receiver has just recovered.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use drachma_protocol::stream::ChangeCursor;
use drachma_protocol::time::Date;

use crate::event::EventId;

/// The pause after the first failed attempt. It doubles up to `MAX_BACKOFF`.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The longest pause that a receiver can ask for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(600);
/// The number of requests at once before the receiver has answered any.
const FIRST_CONCURRENCY: usize = 4;

/// An event is set aside only after this many failures, which take at least 15 seconds.
const MIN_FAILURES: u32 = 7;
/// How many of them must be strikes.
const MIN_STRIKES: u32 = 3;
/// How long a probe waits for an ordinary delivery to make it unnecessary.
const PROBE_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of events that are set aside without a delivery between them. A receiver that cannot store anything
/// may still accept probes.
pub(crate) const MAX_SET_ASIDE_IN_A_ROW: usize = 10;

/// The number of undelivered events, and the size of their bodies, at which a schedule is full.
pub(crate) const MAX_EVENTS: usize = 10_000;
pub(crate) const MAX_BYTES: usize = 32 << 20;
/// It is also full with this many events after its cursor, all of which a restart would repeat.
pub(crate) const MAX_AHEAD: u64 = 100_000;
/// The number of waiting events from which sending one at a time deserves a remark.
const LONG_QUEUE: usize = 200;

/// An event as it is sent.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Delivery {
    /// The event's id, which is the same in every attempt.
    pub id: EventId,
    /// When it happened.
    pub at: Date,
    pub body: Arc<[u8]>,
}

/// The earlier events that an event waits for.
#[derive(Clone, Debug)]
pub enum DeliveryOrder {
    /// Those that share one of these lanes.
    Lanes(BTreeSet<u64>),
    /// All of them.
    AfterAll,
}

/// A request in progress. Pass it to [`DeliverySchedule::finish`].
#[derive(Debug)]
pub struct DeliveryAttempt {
    /// The event to send.
    pub delivery: Delivery,
    /// Attempts are numbered from 1, in the order of their starts.
    number: u64,
    /// The event's position; `None` for a probe.
    position: Option<u64>,
    /// Whether a refusal would be a strike.
    can_strike: bool,
}

/// Why an attempt has failed.
#[derive(Clone, Copy, Debug)]
pub struct DeliveryFailure {
    /// Whether the event may be the cause. It is not if the receiver is unreachable, or says that it is busy.
    pub is_refusal: bool,
    /// The pause that the receiver asks for.
    pub retry_after: Option<Duration>,
}

/// The consequence of an attempt.
#[derive(Debug, Eq, PartialEq)]
#[must_use]
pub enum DeliveryVerdict {
    /// The receiver has the event.
    Delivered {
        /// The number of its failed attempts.
        failures: u32,
    },
    /// The event will be sent again.
    Retry {
        /// The number of its failed attempts.
        failures: u32,
        /// The minimum time until the next one.
        pause: Duration,
    },
    /// The schedule has dropped the event. Store it durably **before** you store the cursor again.
    SetAside(Delivery),
    Probed,
}

/// An undelivered event.
struct Pending {
    delivery: Delivery,
    order: DeliveryOrder,
    /// A cursor from which the stream has this event.
    before: ChangeCursor,
    /// The number of lanes in which it is not the first; for `AfterAll`, 1 while an earlier event is undelivered.
    blockers: usize,
    failures: u32,
    strikes: u32,
    /// The number of the newest attempt at the time of its last failure.
    failed_after: Option<u64>,
}

/// The undelivered events of one receiver. All times count from an arbitrary start.
pub struct DeliverySchedule {
    /// By position in the stream. Each is blocked, ready, in flight or paused.
    pending: BTreeMap<u64, Pending>,
    lanes: BTreeMap<u64, VecDeque<u64>>,
    ready: BTreeSet<u64>,
    paused: BTreeSet<(Duration, u64)>,
    bytes: usize,
    next_position: u64,
    /// The cursor after all events that were pushed.
    end: ChangeCursor,
    throttle: Throttle,
    newest_attempt: u64,
    newest_accepted: u64,
    last_delivered: Option<Delivery>,
    probe_at: Option<Duration>,
    set_aside_in_a_row: usize,
}

impl DeliverySchedule {
    /// An empty schedule for the events after a cursor, with at most `concurrency` requests at once.
    pub fn new(cursor: ChangeCursor, concurrency: usize) -> DeliverySchedule {
        DeliverySchedule {
            pending: BTreeMap::new(),
            lanes: BTreeMap::new(),
            ready: BTreeSet::new(),
            paused: BTreeSet::new(),
            bytes: 0,
            next_position: 0,
            end: cursor,
            throttle: Throttle::new(concurrency.max(1)),
            newest_attempt: 0,
            newest_accepted: 0,
            last_delivered: None,
            probe_at: None,
            set_aside_in_a_row: 0,
        }
    }

    /// Whether the caller must stop reading events.
    pub fn is_full(&self) -> bool {
        let ahead = self.pending.keys().next().map_or(0, |first| self.next_position - first);
        self.pending.len() >= MAX_EVENTS || self.bytes >= MAX_BYTES || ahead >= MAX_AHEAD
    }

    /// Whether many events wait, and only their order keeps them from being sent side by side.
    pub fn is_serialised(&self) -> bool {
        self.pending.len() >= LONG_QUEUE
            && self.ready.is_empty()
            && self.paused.is_empty()
            && self.throttle.in_flight == 1
    }

    /// Adds the next event of the stream.
    pub fn push(&mut self, delivery: Delivery, order: DeliveryOrder) {
        let position = self.next_position;
        self.next_position += 1;
        let mut blockers = 0;
        match &order {
            DeliveryOrder::AfterAll => blockers += usize::from(!self.pending.is_empty()),
            DeliveryOrder::Lanes(lanes) => {
                for lane in lanes {
                    let queue = self.lanes.entry(*lane).or_default();
                    blockers += usize::from(!queue.is_empty());
                    queue.push_back(position);
                }
            }
        }
        if blockers == 0 {
            self.ready.insert(position);
        }
        self.bytes += delivery.body.len();
        let before = self.end;
        let event = Pending { delivery, order, before, blockers, failures: 0, strikes: 0, failed_after: None };
        self.pending.insert(position, event);
    }

    /// Records that all events before a cursor have been pushed.
    pub fn advance(&mut self, cursor: ChangeCursor) {
        self.end = cursor;
    }

    /// Where to continue after a restart: every earlier event is delivered or set aside.
    pub fn cursor(&self) -> ChangeCursor {
        self.pending.values().next().map_or(self.end, |event| event.before)
    }

    /// The first undelivered event.
    pub fn oldest(&self) -> Option<&Delivery> {
        self.pending.values().next().map(|event| &event.delivery)
    }

    /// When [`DeliverySchedule::start`] has more to do, unless an event is pushed or an attempt ends first.
    pub fn deadline(&self) -> Option<Duration> {
        let retry_at = self.paused.first().map(|(due, _)| *due);
        let due = if self.ready.is_empty() { retry_at.into_iter().chain(self.probe_at).min()? } else { Duration::ZERO };
        Some(due.max(self.throttle.opens_at()?))
    }

    /// The next request to send. Call it until it returns `None`.
    pub fn start(&mut self, now: Duration) -> Option<DeliveryAttempt> {
        if now < self.throttle.opens_at()? {
            return None;
        }
        while let Some(&(due, position)) = self.paused.first()
            && due <= now
        {
            self.paused.pop_first();
            self.ready.insert(position);
        }
        let number = self.newest_attempt + 1;
        let attempt = if self.probe_at.is_some_and(|due| due <= now) {
            self.probe_at = None;
            DeliveryAttempt { delivery: self.last_delivered.clone()?, number, position: None, can_strike: false }
        } else {
            let position = self.next_ready()?;
            self.ready.remove(&position);
            let event = &self.pending[&position];
            let can_strike = event.failed_after.is_some_and(|failed| self.newest_accepted > failed);
            DeliveryAttempt { delivery: event.delivery.clone(), number, position: Some(position), can_strike }
        };
        self.newest_attempt = number;
        self.throttle.in_flight += 1;
        Some(attempt)
    }

    /// Prefers the oldest event, which holds back the cursor. While attempts are scarce, events take turns instead, so
    /// that a run of bad ones cannot use them all. The newest is the least likely to belong to that run.
    fn next_ready(&self) -> Option<u64> {
        if self.throttle.is_scarce() {
            self.ready.iter().copied().min_by_key(|position| (self.pending[position].failed_after, Reverse(*position)))
        } else {
            self.ready.first().copied()
        }
    }

    /// Ends an attempt. `has_room` says whether the caller could store another event that is set aside.
    pub fn finish(
        &mut self,
        now: Duration,
        attempt: DeliveryAttempt,
        result: Result<(), DeliveryFailure>,
        has_room: bool,
    ) -> DeliveryVerdict {
        self.throttle.finish(now, result);
        if result.is_ok() {
            self.newest_accepted = self.newest_accepted.max(attempt.number);
            self.probe_at = None;
            if attempt.position.is_none() {
                // The refusals were about their events, so they must not slow down the others.
                self.throttle.limit = self.throttle.concurrency;
            }
        }
        let Some(position) = attempt.position else { return DeliveryVerdict::Probed };
        let Some(event) = self.pending.get_mut(&position) else { unreachable!("an event has one attempt at a time") };
        let Err(failure) = result else {
            let failures = event.failures;
            self.remove(position);
            self.last_delivered = Some(attempt.delivery);
            self.set_aside_in_a_row = 0;
            return DeliveryVerdict::Delivered { failures };
        };

        let failures = event.failures.saturating_add(1);
        let is_strike = failure.is_refusal && attempt.can_strike;
        event.failures = failures;
        event.failed_after = Some(self.newest_attempt);
        event.strikes = if failure.is_refusal { event.strikes.saturating_add(u32::from(is_strike)) } else { 0 };
        let is_at_fault = is_strike && event.strikes >= MIN_STRIKES && failures >= MIN_FAILURES;
        if is_at_fault && has_room && self.set_aside_in_a_row < MAX_SET_ASIDE_IN_A_ROW {
            self.remove(position);
            self.set_aside_in_a_row += 1;
            return DeliveryVerdict::SetAside(attempt.delivery);
        }
        if failure.is_refusal && self.last_delivered.is_some() {
            if self.throttle.is_scarce() {
                self.probe_at = Some(now);
            } else if failures >= MIN_FAILURES - MIN_STRIKES {
                self.probe_at.get_or_insert(now + PROBE_DELAY);
            }
        }
        let pause = backoff(failures, failure.retry_after);
        self.paused.insert((now + pause, position));
        DeliveryVerdict::Retry { failures, pause }
    }

    /// Removes an event that was in flight, and unblocks its successors.
    fn remove(&mut self, position: u64) {
        let Some(event) = self.pending.remove(&position) else { return };
        self.bytes -= event.delivery.body.len();
        if let DeliveryOrder::Lanes(lanes) = event.order {
            for lane in lanes {
                let queue = self.lanes.entry(lane).or_default();
                queue.pop_front();
                match queue.front().copied() {
                    Some(next) => self.unblock(next),
                    None => _ = self.lanes.remove(&lane),
                }
            }
        }
        if let Some((&first, next)) = self.pending.first_key_value()
            && first > position
            && matches!(next.order, DeliveryOrder::AfterAll)
        {
            self.unblock(first);
        }
    }

    fn unblock(&mut self, position: u64) {
        let Some(event) = self.pending.get_mut(&position) else { return };
        event.blockers -= 1;
        if event.blockers == 0 {
            self.ready.insert(position);
        }
    }
}

/// Adapts the number of requests to the receiver. One that is down gets one request at a time, with growing pauses,
/// however many events wait.
struct Throttle {
    concurrency: usize,
    /// The present limit, from 1 to `concurrency`.
    limit: usize,
    in_flight: usize,
    /// The number of pauses since the last success.
    pauses: u32,
    paused_until: Duration,
}

impl Throttle {
    fn new(concurrency: usize) -> Throttle {
        let limit = concurrency.min(FIRST_CONCURRENCY);
        Throttle { concurrency, limit, in_flight: 0, pauses: 0, paused_until: Duration::ZERO }
    }

    /// When the next request may start; `None` if one must end first.
    fn opens_at(&self) -> Option<Duration> {
        (self.in_flight < self.limit).then_some(self.paused_until)
    }

    fn is_scarce(&self) -> bool {
        self.pauses > 0
    }

    fn finish(&mut self, now: Duration, result: Result<(), DeliveryFailure>) {
        self.in_flight -= 1;
        let Err(failure) = result else {
            self.limit = self.concurrency.min(self.limit + 1);
            self.pauses = 0;
            return;
        };
        // Requests that fail together cause only one pause.
        if self.limit == 1 && now >= self.paused_until {
            self.pauses = self.pauses.saturating_add(1);
            self.paused_until = now + backoff(self.pauses, failure.retry_after);
        }
        let lowered = if failure.is_refusal { self.limit - 1 } else { self.limit / 2 };
        self.limit = lowered.max(1);
    }
}

/// How long to wait after this many failures.
pub(crate) fn backoff(failures: u32, retry_after: Option<Duration>) -> Duration {
    let own = MIN_BACKOFF.saturating_mul(2u32.saturating_pow(failures - 1)).min(MAX_BACKOFF);
    own.max(retry_after.unwrap_or_default().min(MAX_RETRY_AFTER))
}

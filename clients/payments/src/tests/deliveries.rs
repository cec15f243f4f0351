//! Runs the schedule of webhooks against simulated receivers, and checks its promises at every step.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use drachma_protocol::ids::ClusterId;
use drachma_protocol::stream::ChangeCursor;
use drachma_protocol::time::{Date, Timestamp};

use crate::delivery::{MAX_AHEAD, MAX_BYTES, MAX_EVENTS, MAX_SET_ASIDE_IN_A_ROW, backoff};
use crate::{Delivery, DeliveryAttempt, DeliveryFailure, DeliveryOrder, DeliverySchedule, DeliveryVerdict};

type Answer = Result<(), DeliveryFailure>;

const REFUSED: Answer = Err(DeliveryFailure { is_refusal: true, retry_after: None });
const BUSY: Answer = Err(DeliveryFailure { is_refusal: false, retry_after: None });
const HOUR: u64 = 3600;

/// A random number below `bound`, which depends only on `key`.
fn draw(key: impl Hash, bound: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish() % bound
}

fn before(event: usize) -> ChangeCursor {
    ChangeCursor::before(ClusterId(1), Timestamp(event as u64))
}

fn delivery(event: usize, bytes: usize) -> Delivery {
    Delivery { id: format!("evt_{event:032x}").parse().unwrap(), at: Date(event as u64), body: vec![0; bytes].into() }
}

fn lanes(lanes: impl IntoIterator<Item = u64>) -> DeliveryOrder {
    DeliveryOrder::Lanes(lanes.into_iter().collect())
}

struct World {
    stream: Vec<DeliveryOrder>,
    concurrency: usize,
    schedule: DeliverySchedule,
    now: Duration,
    /// By the time of the response, and the number of the request.
    in_flight: BTreeMap<(Duration, usize), (DeliveryAttempt, Answer)>,
    requests: usize,
    /// The events that the receiver has not taken, and that are not set aside.
    missing: BTreeSet<usize>,
    set_aside: BTreeSet<usize>,
    room: usize,
}

impl World {
    fn new(stream: Vec<DeliveryOrder>, concurrency: usize) -> World {
        let mut world = World {
            missing: (0..stream.len()).collect(),
            stream,
            concurrency,
            schedule: DeliverySchedule::new(before(0), concurrency),
            now: Duration::ZERO,
            in_flight: BTreeMap::new(),
            requests: 0,
            set_aside: BTreeSet::new(),
            room: usize::MAX,
        };
        world.restart();
        world
    }

    /// Kills the sender, which keeps only its cursor and the events that are set aside.
    fn restart(&mut self) {
        let cursor = self.schedule.cursor();
        self.in_flight.clear();
        self.schedule = DeliverySchedule::new(cursor, self.concurrency);
        for event in cursor.timestamp.0 as usize..self.stream.len() {
            self.push(event);
        }
    }

    fn push(&mut self, event: usize) {
        if !self.set_aside.contains(&event) {
            self.schedule.push(delivery(event, 1), self.stream[event].clone());
        }
        self.schedule.advance(before(event + 1));
    }

    fn append(&mut self, order: DeliveryOrder) {
        let event = self.stream.len();
        self.stream.push(order);
        self.missing.insert(event);
        self.push(event);
    }

    fn check_order(&self, event: usize) {
        for earlier in self.missing.range(..event) {
            let may_overtake = match (&self.stream[event], &self.stream[*earlier]) {
                (DeliveryOrder::AfterAll, _) => false,
                (_, DeliveryOrder::AfterAll) => true,
                (DeliveryOrder::Lanes(own), DeliveryOrder::Lanes(other)) => own.is_disjoint(other),
            };
            assert!(may_overtake, "{event} overtakes {earlier}");
        }
    }

    /// Runs against a receiver that takes 100 ms on average.
    fn run(&mut self, seconds: u64, mut receiver: impl FnMut(usize) -> Answer) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            while let Some(attempt) = self.schedule.start(self.now) {
                let event = attempt.delivery.at.0 as usize;
                self.check_order(event);
                self.requests += 1;
                let due = self.now + Duration::from_millis(1 + draw((self.now, event), 199));
                self.in_flight.insert((due, self.requests), (attempt, receiver(event)));
            }
            assert!(self.in_flight.len() <= self.concurrency);
            let deadline = self.schedule.deadline().unwrap_or(end);
            assert!(deadline > self.now, "the sender would spin");
            self.now = deadline.min(end);
            if let Some(response) = self.in_flight.first_entry()
                && response.key().0 <= self.now
            {
                self.now = response.key().0;
                let (attempt, answer) = response.remove();
                self.finish(attempt, answer);
            }
        }
    }

    fn finish(&mut self, attempt: DeliveryAttempt, answer: Answer) {
        let event = attempt.delivery.at.0 as usize;
        let verdict = self.schedule.finish(self.now, attempt, answer, self.set_aside.len() < self.room);
        if matches!(verdict, DeliveryVerdict::SetAside(_)) {
            self.set_aside.insert(event);
        }
        if answer.is_ok() || self.set_aside.contains(&event) {
            self.missing.remove(&event);
        }
        let cursor = self.schedule.cursor().timestamp.0 as usize;
        assert_eq!(self.missing.range(..cursor).next(), None, "a crash would lose this event");
    }

    fn is_done(&self) -> bool {
        self.missing.is_empty() && self.schedule.cursor() == before(self.stream.len())
    }
}

#[test]
fn random_failures_and_kills_neither_lose_nor_reorder_events() {
    let mut set_aside = 0;
    for seed in 0..300 {
        println!("seed {seed}");
        let mut draws = 0;
        let mut below = |bound| {
            draws += 1;
            draw((seed, draws), bound)
        };
        let accounts = 1 + below(30);
        let bad: BTreeSet<usize> = (0..below(6)).map(|_| below(80) as usize).collect();
        let healthy = |event: usize| if bad.contains(&event) { REFUSED } else { Ok(()) };
        let is_flaky = below(2) == 0;
        let mut world = World::new(Vec::new(), 1 + below(20) as usize);
        for _ in 0..12 {
            for _ in 0..below(20) {
                let own = lanes((0..below(4)).map(|_| below(accounts)));
                world.append(if below(20) == 0 { DeliveryOrder::AfterAll } else { own });
            }
            let seconds = 1 << below(9);
            match below(6) {
                0 => world.restart(),
                1 => world.run(seconds, |_| REFUSED),
                2 => world.run(seconds, |_| BUSY),
                3 if is_flaky => world.run(seconds, |event| [REFUSED, BUSY, healthy(event)][below(3) as usize]),
                _ => world.run(seconds, healthy),
            }
        }
        // After a restart, only a delivery can show that the receiver works.
        for _ in 0..=bad.len() {
            world.append(lanes([]));
        }
        world.run(HOUR, healthy);
        assert!(world.is_done(), "{:?}", world.missing);
        assert!(is_flaky || world.set_aside.is_subset(&bad), "{:?}", world.set_aside);
        set_aside += world.set_aside.len();
    }
    assert!(set_aside > 300, "{set_aside}");
}

#[test]
fn unrelated_events_pass_side_by_side_while_one_is_refused() {
    let mut world = World::new((0..3000).map(|event| lanes([event % 1000])).collect(), 100);
    world.run(4, |event| if event == 7 { REFUSED } else { Ok(()) });
    assert_eq!(world.missing, BTreeSet::from([7, 1007, 2007]));
}

#[test]
fn a_refused_event_is_set_aside_even_if_all_others_wait_for_it() {
    let receiver = |event: usize| if event == 1 { REFUSED } else { Ok(()) };
    let mut world = World::new(vec![lanes([1]); 5], 100);
    world.run(15, receiver);
    assert!(world.set_aside.is_empty());
    world.run(5, receiver);
    assert!(world.is_done());
    assert_eq!(world.set_aside, BTreeSet::from([1]));
}

#[test]
fn a_run_of_refused_events_does_not_hold_up_the_others() {
    for bad in [0..200, 1..21, 1..200] {
        let mut world = World::new(vec![lanes([]); 250], 100);
        world.run(30, |event| if bad.contains(&event) { REFUSED } else { Ok(()) });
        assert!(world.missing.iter().all(|event| bad.contains(event)), "{bad:?}");
    }
}

#[test]
fn a_receiver_that_is_down_gets_few_requests_and_nothing_is_set_aside() {
    for answer in [REFUSED, BUSY] {
        for accounts in [1, 2000] {
            let mut world = World::new((0..2000).map(|event| lanes([event % accounts])).collect(), 100);
            world.run(1, |_| Ok(()));
            assert_eq!(world.schedule.is_serialised(), accounts == 1);
            let earlier = world.requests;
            world.run(HOUR, |_| answer);
            assert!(world.requests - earlier < 300, "{}", world.requests - earlier);
            world.run(300, |_| Ok(()));
            assert!(world.is_done() && world.set_aside.is_empty());
        }
    }
}

#[test]
fn few_events_are_set_aside_if_only_probes_pass_or_room_is_short() {
    for (answer, room, expected) in [(REFUSED, 100, MAX_SET_ASIDE_IN_A_ROW), (REFUSED, 2, 2), (BUSY, 100, 0)] {
        let mut world = World::new((0..50).map(|event| lanes([event % 5])).collect(), 100);
        world.room = room;
        world.run(HOUR, |event| if event == 0 { Ok(()) } else { answer });
        assert_eq!(world.set_aside.len(), expected);
        world.run(HOUR, |_| Ok(()));
        assert!(world.is_done());
    }
}

#[test]
fn a_schedule_is_full_by_events_by_bytes_or_by_the_distance_from_its_cursor() {
    for (bytes, others_pass, expected) in
        [(1, false, MAX_EVENTS), (MAX_BYTES / 32, false, 32), (1000, true, MAX_AHEAD as usize)]
    {
        let event = delivery(0, bytes);
        let mut schedule = DeliverySchedule::new(before(0), 2);
        schedule.push(event.clone(), lanes([]));
        let hanging = schedule.start(Duration::ZERO).unwrap();
        for _ in 1..expected {
            assert!(!schedule.is_full());
            schedule.push(event.clone(), lanes([]));
            if others_pass {
                let attempt = schedule.start(Duration::ZERO).unwrap();
                let _ = schedule.finish(Duration::ZERO, attempt, Ok(()), true);
            }
        }
        assert!(schedule.is_full());
        let _ = schedule.finish(Duration::ZERO, hanging, Ok(()), true);
        assert!(!schedule.is_full());
    }
}

#[test]
fn pauses_grow_to_a_minute_and_a_receiver_can_ask_for_ten() {
    assert_eq!(
        [1, 2, 8, 9, u32::MAX].map(|failures| backoff(failures, None).as_millis()),
        [250, 500, 32_000, 60_000, 60_000]
    );
    assert_eq!([0, 5, u64::MAX].map(|seconds| backoff(3, Some(Duration::from_secs(seconds))).as_secs()), [1, 5, 600]);
}

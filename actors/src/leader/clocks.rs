//! Determines the group's date: a leader proposes the time on which the wall clocks of a majority agree.
//!
//! Each response to a heartbeat contains the replica's wall-clock time. Promises do, too, so a new leader knows the
//! date at once. The clock was read at some moment between request and response, which bounds its difference from the
//! leader's monotonic clock (Marzullo, 1984). The date is the median of the largest set of clocks within [`TOLERANCE`]
//! of each other, if that is a majority of the members. So a minority of wrong clocks has no effect. If two of three
//! clocks are an hour apart, there may be no agreement.
//!
//! A reading is only as precise as its round trip is short. One that is less precise than the tolerance counts only if
//! the replica's responses stay that slow, as on a long link, and not after a single pause.
//!
//! **Without agreement** the date continues from its last value with the leader's monotonic clock. **It never goes
//! back**: each leader ensures this for its own proposals, and the ledger ensures it across leaders. If a majority was
//! ahead and is corrected, the date runs at half speed until the clocks have caught up, so holds still expire.
//!
//! **Before the first agreement** there is nothing to continue from. The date is then unknown, and the group refuses
//! writes.

use std::collections::{BTreeMap, VecDeque};

use drachma_protocol::ids::ReplicaId;
use drachma_protocol::message::operator::{ClockStatus, ClocksStatus};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Span, Time};

use super::common::{Common, Context};
use crate::paxos::membership::Membership;
use crate::role::Event;

/// Maximum difference between clocks that agree. Enough for a leap second that only some clocks smear.
const TOLERANCE: Span = Span::from_millis(1_000);
/// The longest round trip of a reading. Its middle is then off by at most [`TOLERANCE`], so it makes no correct clock
/// look wrong.
const MAX_ROUND_TRIP: Span = Span(2 * TOLERANCE.0);
/// Minimum time for which a reading is valid, from its arrival.
const LIFETIME: Span = Span::from_millis(2_000);
/// Minimum time after a comparison of the clocks for which the leader's monotonic clock alone may advance the date.
const MONOTONIC_TRUST: Span = Span::from_millis(250);
/// Number of heartbeats that [`LIFETIME`] and [`MONOTONIC_TRUST`] are extended to, if heartbeats are rare.
const HEARTBEATS: u64 = 4;
/// Age at which a reading is replaced by a less precise one.
const REPLACED_AFTER: Span = Span::from_millis(500);
/// Rounds of heartbeats whose start times are remembered.
const ROUNDS: usize = 64;
/// Minimum interval between reports to operators.
const REPORT_INTERVAL: Span = Span::from_millis(10_000);

/// A wall clock, compared with the leader's monotonic clock: it is ahead by at least `min_offset` and at most
/// `max_offset` microseconds.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    at: Time,
    min_offset: i128,
    max_offset: i128,
}

impl ClockReading {
    /// A reading taken between `asked` and `now`.
    fn new(clock: Date, asked: Time, now: Time) -> ClockReading {
        let clock = i128::from(clock.0);
        ClockReading { at: now, min_offset: clock - i128::from(now.0), max_offset: clock - i128::from(asked.0) }
    }

    fn width(&self) -> i128 {
        self.max_offset - self.min_offset
    }

    fn middle(&self) -> i128 {
        self.min_offset + self.width() / 2
    }
}

/// What operators were last told about the clocks.
#[derive(Clone, Copy, Debug)]
struct ClockReport {
    agree: bool,
    at: Time,
}

/// A quorum of clocks that agree. `spread` and `median` are of their offsets, in microseconds.
#[derive(Clone, Copy, Debug)]
struct Agreement {
    count: usize,
    spread: i128,
    median: i128,
}

/// The date at a leader.
///
/// Invariant: [`GroupClock::date`] never goes back. Whenever its inputs change, it continues from the previous value.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupClock {
    // How long a reading is valid.
    lifetime: Span,
    // How much of a gap between two comparisons counts as time that has passed. The monotonic clock may jump when a
    // machine is migrated or resumed. The next readings correct the agreed date, but the time that has passed is added
    // to the last date, so its errors add up.
    monotonic_trust: Span,
    // The start times of the latest rounds of heartbeats to all.
    rounds: VecDeque<(u64, Time)>,
    readings: BTreeMap<ReplicaId, ClockReading>,
    // Since when all responses of a replica have taken longer than the tolerance.
    slow_since: BTreeMap<ReplicaId, Time>,
    // The agreed difference between the date and the monotonic clock.
    offset: Option<i128>,
    // Whether the clocks have agreed at any time since the election.
    has_agreed: bool,
    // The date continues from `last_date`, which it had at `last_at`.
    last_date: Date,
    last_at: Time,
    // When the clocks were last compared.
    compared_at: Time,
    last_report: Option<ClockReport>,
}

impl GroupClock {
    /// No readings yet. `heartbeat` is the interval between readings.
    pub(super) fn new(heartbeat: Span) -> GroupClock {
        let heartbeats = Span(heartbeat.0.saturating_mul(HEARTBEATS));
        GroupClock {
            lifetime: LIFETIME.max(heartbeats),
            monotonic_trust: MONOTONIC_TRUST.max(heartbeats),
            ..GroupClock::default()
        }
    }

    /// Whether the clocks have agreed at any time since the election.
    pub(super) fn has_agreed(&self) -> bool {
        self.has_agreed
    }

    /// The date of the next entry.
    pub(super) fn date(&self, now: Time) -> Date {
        let now = now.min(self.compared_at + self.lifetime);
        let passed = now.min(self.compared_at + self.monotonic_trust).since(self.last_at);
        match self.offset {
            None => self.last_date + passed,
            Some(ahead) => clamped_date(i128::from(now.0) + ahead).max(self.last_date + Span(passed.0 / 2)),
        }
    }

    /// The time at which the given date will be reached, if the clocks continue as they do.
    pub(super) fn time_of(&self, date: Date) -> Time {
        let left = date.since(self.last_date);
        match self.offset {
            None => self.last_at + left,
            Some(ahead) => {
                let agreed = (i128::from(date.0) - ahead).clamp(i128::from(self.last_at.0), i128::from(u64::MAX));
                Time(agreed as u64).min(self.last_at + Span(left.0.saturating_mul(2)))
            }
        }
    }

    pub(super) fn continue_from(&mut self, date: Date, now: Time) {
        let before = self.date(now);
        self.last_date = before.max(date);
        self.last_at = now;
        // After so long a time the monotonic clock may have jumped, and an old difference would move the date with it.
        if now >= self.compared_at + self.lifetime {
            self.offset = None;
        }
        self.compared_at = self.compared_at.max(now);
        assert!(self.date(now) >= before, "the date never goes back");
    }

    pub(super) fn begin_round(&mut self, round: u64, now: Time) {
        assert!(self.rounds.back().is_none_or(|(last, _)| *last < round), "rounds begin in order");
        if self.rounds.len() == ROUNDS {
            self.rounds.pop_front();
        }
        self.rounds.push_back((round, now));
    }

    /// When a recent round of heartbeats to all began.
    pub(super) fn round_start(&self, round: u64) -> Option<Time> {
        self.rounds.iter().rev().find(|(of, _)| *of == round).map(|(_, asked)| *asked)
    }

    /// Handles a response to a heartbeat; returns whether its reading was kept.
    pub(super) fn on_answer(&mut self, replica: ReplicaId, round: u64, clock: Date, now: Time) -> bool {
        self.round_start(round).is_some_and(|asked| self.add_reading(replica, clock, asked, now))
    }

    /// Adds a reading of a replica's wall clock, taken between `asked` and `now`.
    pub(super) fn add_reading(&mut self, replica: ReplicaId, clock: Date, asked: Time, now: Time) -> bool {
        assert!(asked <= now, "a response comes after its request");
        let new = ClockReading::new(clock, asked, now);
        let known = self.readings.get(&replica).filter(|known| now < known.at + REPLACED_AFTER);
        let is_better = known.is_none_or(|known| new.width() <= known.width());
        let round_trip = now.since(asked);
        let is_usable = if round_trip <= TOLERANCE {
            self.slow_since.remove(&replica);
            true
        } else {
            let slow_since = *self.slow_since.entry(replica).or_insert(now);
            round_trip <= MAX_ROUND_TRIP && now >= slow_since + REPLACED_AFTER
        };
        let counts = is_better && is_usable;
        if counts {
            self.readings.insert(replica, new);
        }
        counts
    }

    pub(super) fn update_offset(&mut self, common: &Common) {
        let now = common.now;
        let before = self.date(common.now);
        self.readings.retain(|_, reading| now < reading.at + self.lifetime);
        let agreed = self.agreed_offset(&common.membership);
        self.has_agreed |= agreed.is_some();
        let ahead = planted!(
            Bug::OwnClockTrusted => common.me().and_then(|own| self.readings.get(&own)).map(ClockReading::middle),
            Bug::DateFromLastEntry => None,
            else agreed
        );
        if ahead != self.offset || now >= self.compared_at + self.monotonic_trust {
            self.last_date = before;
            self.last_at = now;
            self.offset = ahead;
        }
        self.compared_at = now;
        assert!(self.date(now) >= before, "the date never goes back");
    }

    /// The median of the largest set of clocks that agree, if it is a majority. Of two equally large sets, the one with
    /// the smaller spread counts.
    fn agreed_offset(&self, membership: &Membership) -> Option<i128> {
        let mut all: Vec<(ReplicaId, ClockReading)> =
            self.readings.iter().map(|(id, reading)| (*id, *reading)).collect();
        all.sort_by_key(|(id, reading)| (reading.middle(), *id));
        let mut best: Option<Agreement> = None;
        for first in 0..all.len() {
            for end in first + 1..=all.len() {
                let set = &all[first..end];
                let latest = set.iter().map(|(_, reading)| reading.min_offset).max()?;
                let earliest = set.iter().map(|(_, reading)| reading.max_offset).min()?;
                let agree = latest - earliest <= i128::from(TOLERANCE.0);
                if !agree || !membership.is_quorum(|replica| set.iter().any(|(id, _)| *id == replica)) {
                    continue;
                }
                let middle = |at: usize| {
                    let (_, reading) = set[at];
                    reading.middle()
                };
                let count = set.len();
                let spread = middle(count - 1) - middle(0);
                let median = (middle((count - 1) / 2) + middle(count / 2)) / 2;
                if best.is_none_or(|best| count > best.count || (count == best.count && spread < best.spread)) {
                    best = Some(Agreement { count, spread, median });
                }
            }
        }
        best.map(|best| best.median)
    }

    pub(super) fn status(&self, common: &Common) -> ClocksStatus {
        let now = common.now;
        let date = self.date(common.now);
        let clock = |(replica, reading): (&ReplicaId, &ClockReading)| {
            let ahead = reading.middle() + i128::from(now.0) - i128::from(date.0);
            let ahead = ahead.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
            Some(ClockStatus { node: common.membership.node(*replica)?, ahead })
        };
        ClocksStatus { date, agree: self.offset.is_some(), clocks: self.readings.iter().filter_map(clock).collect() }
    }

    /// The status of a group without a date. Its clocks are compared with their median instead.
    pub(super) fn status_without_date(&self, common: &Common) -> ClocksStatus {
        let mut clocks = self.status(common).clocks;
        let mut offsets: Vec<i64> = clocks.iter().map(|clock| clock.ahead).collect();
        offsets.sort_unstable();
        let median = offsets.get(offsets.len() / 2).copied().unwrap_or(0);
        for clock in &mut clocks {
            clock.ahead = clock.ahead.saturating_sub(median);
        }
        ClocksStatus { date: Date(0), agree: false, clocks }
    }

    /// Reports to operators when the clocks begin or cease to agree.
    pub(super) fn report(&mut self, cx: &mut Context<'_>) {
        let now = cx.common.now;
        self.update_offset(cx.common);
        let agree = self.offset.is_some();
        // A new leader may have readings of only a few clocks.
        let last = *self.last_report.get_or_insert(ClockReport { agree: true, at: now });
        let interval = if last.agree { self.lifetime } else { REPORT_INTERVAL };
        if agree == last.agree || now < last.at + interval {
            return;
        }
        self.last_report = Some(ClockReport { agree, at: now });
        let status = self.status(cx.common);
        let clocks = status.clocks.iter().map(|clock| format!("{} {:+.3} s", clock.node, clock.ahead as f64 / 1e6));
        let clocks = clocks.collect::<Vec<_>>().join(", ");
        let (event, message) = if agree {
            (Event::ClocksAgree, "the wall clocks of a majority agree again")
        } else {
            (Event::ClocksDisagree, "no majority of the wall clocks agrees: the date advances without them")
        };
        cx.effects.notice(event, format!("{message} ({clocks})"));
    }
}

/// Converts to a date, limited to the valid range.
fn clamped_date(micros: i128) -> Date {
    Date(micros.clamp(0, u64::MAX.into()) as u64)
}

#[cfg(test)]
mod tests {
    use drachma_protocol::format::FORMAT;
    use drachma_protocol::ids::{Ballot, GroupId, Incarnation, NodeId};
    use drachma_protocol::message::command::Capacity;
    use drachma_protocol::model::{Member, Members};

    use super::*;
    use crate::leader::{Leader, LeaderConfig, PipelineLimits};

    const SECOND: u64 = 1_000_000;
    const HOUR: u64 = 3_600 * SECOND;
    const NOW: Date = Date(1_800_000_000 * SECOND);

    /// The state of a leader in a group with this many members, at 5 s.
    fn common(count: u32) -> Common {
        let nodes: Vec<NodeId> = (1..=count as u16).map(NodeId).collect();
        let member = |id: u32| Member { replica: ReplicaId(id), node: NodeId(id as u16), incarnation: Incarnation(1) };
        let mut common = Leader::new(LeaderConfig {
            node: NodeId(1),
            group: GroupId(1),
            founders: nodes,
            incarnation: Incarnation(1),
            heartbeat: Span(0),
            leader_timeout: Span::from_millis(250),
            restart_wait: Span(0),
            promise: Ballot::default(),
            capacity: Capacity::default(),
            seed: 1,
            supported_format: FORMAT,
            initial_format: FORMAT,
            pipeline: PipelineLimits::default(),
            first_members: None,
        })
        .common;
        common.membership.apply(Members {
            last: ReplicaId(count),
            voters: (1..=count).map(member).collect(),
            ..Members::default()
        });
        common.now = Time(5 * SECOND);
        common
    }

    /// Clocks that differ from [`NOW`] by these microseconds, all read 2 ms ago.
    fn clocks(differences: &[i64], count: u32) -> (GroupClock, Common) {
        let mut clocks = GroupClock::new(Span(LIFETIME.0 / HEARTBEATS));
        let common = common(count);
        for (id, difference) in (1..).zip(differences) {
            let clock = Date(NOW.0.checked_add_signed(*difference).unwrap());
            clocks.add_reading(ReplicaId(id), clock, Time(common.now.0 - 2000), common.now);
        }
        clocks.update_offset(&common);
        (clocks, common)
    }

    /// The difference between the agreed date and [`NOW`], if there is one.
    fn agreed(differences: &[i64], count: u32) -> Option<i64> {
        let (clocks, common) = clocks(differences, count);
        // The middle of each reading's 2 ms round trip is 1,000 microseconds ago.
        clocks.offset.map(|_| clocks.date(common.now).0 as i64 - NOW.0 as i64 - 1000)
    }

    #[test]
    fn a_minority_of_wrong_clocks_moves_nothing() {
        let hour = HOUR as i64;
        for wrong in [hour, -hour, i64::MAX / 2, -(NOW.0 as i64)] {
            assert_eq!(agreed(&[wrong, 10, 20], 3), Some(15), "the leader's own clock may be the wrong one");
            assert_eq!(agreed(&[10, 20, wrong], 3), Some(15));
            assert_eq!(agreed(&[wrong, 10, wrong, 20, 30], 5), Some(20), "wrong clocks may agree with each other");
        }
        assert_eq!(agreed(&[10, 20, 900_000], 3), Some(20), "a tolerated difference has no effect");
    }

    #[test]
    fn without_a_majority_that_agrees_there_is_no_date_to_agree_on() {
        let hour = HOUR as i64;
        for (differences, count) in [
            (&[0, hour][..], 3),
            (&[0, hour], 2),
            (&[0, hour, -hour], 3),
            (&[0], 3),
            (&[], 1),
            (&[0, 0, hour, hour], 4),
            (&[0, 0], 5),
        ] {
            assert_eq!(agreed(differences, count), None, "{differences:?} of {count}");
        }
        assert_eq!((agreed(&[0, 0], 3), agreed(&[7], 1)), (Some(0), Some(7)));
    }

    #[test]
    fn imprecise_and_expired_clock_readings_are_ignored() {
        let (mut clocks, mut common) = clocks(&[0, 0], 3);
        assert!(!clocks.add_reading(ReplicaId(3), Date(0), Time(0), Time(SECOND + 1)));
        common.now = common.now + LIFETIME;
        clocks.update_offset(&common);
        assert!(clocks.offset.is_none() && clocks.readings.is_empty());
    }

    /// The error of the agreed date after a second in which a follower's responses took `round_trip`. Its clock is
    /// ahead by `difference`, and the third member is down.
    fn agreed_with_distant_clock(round_trip: Span, difference: Span) -> Option<u64> {
        let (mut clocks, mut common) = clocks(&[], 3);
        let wall_clock = |at: Time| NOW + Span(at.0);
        for _ in 0..10 {
            let now = common.now + Span::from_millis(100);
            common.now = now;
            clocks.add_reading(ReplicaId(1), wall_clock(now), now, now);
            let distant = wall_clock(now - Span(round_trip.0 / 2)) + difference;
            clocks.add_reading(ReplicaId(2), distant, now - round_trip, now);
            clocks.update_offset(&common);
        }
        clocks.offset.map(|_| clocks.date(common.now).0.abs_diff(wall_clock(common.now).0))
    }

    #[test]
    fn clocks_are_compared_over_a_long_link() {
        let round_trip = Span::from_millis(1_100);
        assert_eq!(agreed_with_distant_clock(round_trip, Span(0)), Some(0));
        assert_eq!(agreed_with_distant_clock(round_trip, Span::from_millis(1_600)), None);
        assert_eq!(agreed_with_distant_clock(MAX_ROUND_TRIP, Span(0)), Some(0));
        assert_eq!(agreed_with_distant_clock(Span(MAX_ROUND_TRIP.0 + 1), Span(0)), None);
    }

    #[test]
    fn the_date_never_goes_back_and_never_stands_still() {
        let (mut clocks, mut common) = clocks(&[HOUR as i64; 3], 3);
        let mut date = clocks.date(common.now);
        let set = |clocks: &mut GroupClock, common: &Common, difference: i64| {
            let now = common.now;
            clocks.readings.clear();
            let clock = Date((NOW.0 + now.0 - 5 * SECOND).checked_add_signed(difference).unwrap());
            for id in 1..=3 {
                assert!(clocks.add_reading(ReplicaId(id), clock, now, now));
            }
            clocks.update_offset(common);
        };
        // The clocks are corrected: the date runs at half speed until they have caught up.
        let begun = common.now;
        let mut now = common.now;
        while clocks.date(now).0 > NOW.0 + now.0 - 5 * SECOND {
            now = now + Span(SECOND);
            common.now = now;
            set(&mut clocks, &common, 0);
            assert!(clocks.date(now) >= date + Span(SECOND / 2 - 1), "{now:?}");
            date = clocks.date(now);
        }
        assert_eq!(now.since(begun).0 / HOUR, 2);
        // The clocks jump, and agree only at times.
        for (step, difference) in [0, 5, -3, HOUR as i64, 0, -7].into_iter().cycle().take(600).enumerate() {
            now = now + Span(100_000);
            common.now = now;
            set(&mut clocks, &common, difference);
            if step % 5 == 0 {
                clocks.readings.clear();
                clocks.update_offset(&common);
            }
            assert!(clocks.date(now) >= date + Span(40_000), "{now:?}");
            date = clocks.date(now);
            for wait in [0, 1, 999, 900_000] {
                let wanted = date + Span(wait);
                let when = clocks.time_of(wanted).max(now);
                assert!(clocks.date(when) >= wanted, "the date is reached then");
                assert!(when == now || clocks.date(Time(when.0 - 1)) < wanted, "the date is not reached before");
            }
        }
    }

    #[test]
    fn a_jump_before_the_first_entry_is_applied_does_not_move_the_date() {
        let (mut clocks, common) = clocks(&[0, 0, 0], 3);
        let date = clocks.date(common.now);
        let later = common.now + Span(HOUR);
        clocks.continue_from(date, later);
        assert_eq!(clocks.date(later), date + LIFETIME);
    }

    #[test]
    fn repeated_jumps_of_the_monotonic_clock_do_not_add_up() {
        let heartbeat = Span::from_millis(50);
        for jump in [Span::from_millis(400), Span::from_millis(1_900), Span(HOUR)] {
            let mut clocks = GroupClock::new(heartbeat);
            let mut common = common(1);
            let mut wall_clock = NOW;
            for round in 1..1_000 {
                wall_clock = wall_clock + heartbeat;
                common.now = common.now + heartbeat;
                if round % 8 == 0 {
                    common.now = common.now + jump;
                }
                clocks.update_offset(&common);
                clocks.add_reading(ReplicaId(1), wall_clock, common.now, common.now);
                clocks.update_offset(&common);
                let date = clocks.date(common.now);
                assert!((wall_clock..=wall_clock + LIFETIME).contains(&date), "{jump:?}, round {round}: {date:?}");
            }
        }
    }

    #[test]
    fn a_new_leader_goes_on_from_the_groups_date() {
        let mut clocks = GroupClock::new(Span(0));
        clocks.continue_from(NOW, Time(7));
        assert_eq!((clocks.date(Time(7)), clocks.date(Time(107))), (NOW, NOW + Span(100)));
        assert_eq!(clocks.date(Time(HOUR)), NOW + MONOTONIC_TRUST, "only the start of a jump counts");
        clocks.continue_from(Date(5), Time(107));
        assert_eq!(clocks.date(Time(107)), NOW + Span(100));
    }
}

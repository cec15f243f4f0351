//! A node's clocks: a monotonic clock with drift and jumps, and a wall clock that may be arbitrarily wrong.

use drachma_protocol::rng::Rng;
use drachma_protocol::time::Time;

use crate::draw::{between, pick};

/// The correct rate, in millionths.
pub const NOMINAL: u64 = 1_000_000;

/// One hour, the longest clock jump, in microseconds.
pub const HOUR: u64 = 3_600_000_000;

/// Wall-clock time at the start of a run, in microseconds since 1970.
pub const EPOCH: u64 = 1_800_000_000_000_000;

/// How long a reading of a wall clock may count, in microseconds. A replica reads its clock every 100 ms, a response
/// may take a second, and a leader keeps it for two; all by monotonic clocks that may run at half speed.
const READING_LIFETIME: u64 = 6_200_000;

/// The clocks of a node. The monotonic clock starts at zero with each start of the process and never goes back.
#[derive(Clone, Debug)]
pub struct Clock {
    // Simulated time of the last change of rate or jump.
    base: u64,
    // The monotonic clock at `base`. Since then it has advanced at `rate` millionths of the correct rate.
    reading: u64,
    rate: u64,
    // The error of the wall clock.
    wall: WallClockError,
    // When the wall clock was last corrected, in simulated time.
    corrected: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
enum WallClockError {
    None,
    /// Off by this many microseconds.
    Off(i64),
    /// Off by this many microseconds until that time, when it is first synchronised.
    Unsynchronised {
        by: i64,
        until: u64,
    },
    /// Jumps back and forth by this many microseconds.
    Strobe(i64),
    /// Since this time it has run at this many thousandths of the correct rate.
    Drift(u64, u64),
}

/// Interval between the jumps of [`WallClockError::Strobe`], in microseconds.
const STROBE: u64 = 170_000;
/// When [`WallClockError::Unsynchronised`] ends at the latest, in microseconds.
const LATEST_SYNCHRONISATION: u64 = 5_000_000;

/// How much the monotonic clocks of a run drift.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Drift {
    None,
    /// Within 1 %.
    Usual,
    /// From half to twice the right speed.
    Extreme,
}

impl Drift {
    /// Draws the rate of one node's clock.
    pub fn draw(self, rng: &mut Rng) -> u64 {
        match self {
            Drift::None => NOMINAL,
            Drift::Usual => between(rng, NOMINAL * 99 / 100, NOMINAL * 101 / 100),
            Drift::Extreme => pick(rng, &[NOMINAL / 2, NOMINAL * 3 / 4, NOMINAL, NOMINAL * 3 / 2, NOMINAL * 2]),
        }
    }
}

impl Clock {
    /// A clock with this rate that has not been started.
    pub fn new(rate: u64) -> Clock {
        Clock { base: 0, reading: 0, rate, wall: WallClockError::None, corrected: None }
    }

    /// The process starts, and its monotonic clock with it.
    pub fn start(&mut self, now: u64) {
        self.base = now;
        self.reading = 0;
    }

    /// The reading of the monotonic clock at the simulated time `now`.
    pub fn now(&self, now: u64) -> Time {
        Time(self.reading + (now - self.base) * self.rate / NOMINAL)
    }

    /// The earliest simulated time at which the clock shows `time`, at its current rate.
    pub fn when_reaches(&self, time: Time) -> u64 {
        let left = time.0.saturating_sub(self.reading);
        let wait = (u128::from(left) * u128::from(NOMINAL)).div_ceil(u128::from(self.rate));
        self.base.saturating_add(u64::try_from(wait).unwrap_or(u64::MAX))
    }

    pub fn set_rate(&mut self, now: u64, rate: u64) {
        self.reading = self.now(now).0;
        self.base = now;
        self.rate = rate;
    }

    /// The monotonic clock jumps forward.
    pub fn jump(&mut self, now: u64, by: u64) {
        self.reading = self.now(now).0 + by;
        self.base = now;
    }

    /// Makes the wall clock wrong from now on: up to an hour off in either direction, jumping, too slow or too fast.
    pub fn set_wrong(&mut self, now: u64, rng: &mut Rng) {
        let off = rng.below(2 * HOUR) as i64 - HOUR as i64;
        self.wall = match rng.below(4) {
            0 => WallClockError::Strobe(off),
            1 => WallClockError::Drift(now, rng.below(5_000)),
            _ => WallClockError::Off(off),
        };
    }

    /// Makes the wall clock wrong for the first seconds of a run, so that a group may begin without a date.
    pub fn synchronise_late(&mut self, rng: &mut Rng) {
        let by = rng.below(2 * HOUR) as i64 - HOUR as i64;
        self.wall = WallClockError::Unsynchronised { by, until: rng.below(LATEST_SYNCHRONISATION) };
    }

    /// Makes the wall clock correct from now on.
    pub fn set_right(&mut self, now: u64) {
        if !matches!(std::mem::replace(&mut self.wall, WallClockError::None), WallClockError::None) {
            self.corrected = Some(now);
        }
    }

    /// Whether the wall clock is wrong, or was so recently that a leader may still count a wrong reading.
    pub fn was_wrong(&self, now: u64) -> bool {
        !matches!(self.wall, WallClockError::None)
            || self.corrected.is_some_and(|corrected| now < corrected + READING_LIFETIME)
    }

    /// The wall clock, in microseconds since 1970.
    pub fn wall(&self, now: u64) -> u64 {
        let right = EPOCH + now;
        match self.wall {
            WallClockError::None => right,
            WallClockError::Off(by) => right.saturating_add_signed(by),
            WallClockError::Strobe(by) if (now / STROBE).is_multiple_of(2) => right.saturating_add_signed(by),
            WallClockError::Unsynchronised { by, until } if now < until => right.saturating_add_signed(by),
            WallClockError::Strobe(_) | WallClockError::Unsynchronised { .. } => right,
            WallClockError::Drift(since, rate) => EPOCH + since + now.saturating_sub(since) * rate / 1_000,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrected_clock_counts_as_wrong_while_its_readings_do() {
        let mut clock = Clock::new(NOMINAL);
        clock.set_right(5);
        assert!(!clock.was_wrong(5));
        clock.set_wrong(10, &mut Rng::new(1));
        clock.set_right(20);
        assert!(clock.was_wrong(20 + READING_LIFETIME - 1) && !clock.was_wrong(20 + READING_LIFETIME));
    }

    #[test]
    fn a_clock_never_goes_back_and_comes_to_each_moment_in_time() {
        let mut rng = Rng::new(7);
        let mut clock = Clock::new(Drift::Extreme.draw(&mut rng));
        clock.start(500);
        assert_eq!(clock.now(500), Time(0));
        let mut now = 500;
        let mut last = Time(0);
        for _ in 0..10_000 {
            now += rng.below(1000);
            match rng.below(20) {
                0 => clock.set_rate(now, Drift::Extreme.draw(&mut rng)),
                1 => clock.jump(now, rng.below(HOUR)),
                2 => clock.set_wrong(now, &mut rng),
                3 => clock.set_right(0),
                _ => {}
            }
            assert!(clock.now(now) >= last);
            last = clock.now(now);
            let wanted = Time(last.0 + 1 + rng.below(5000));
            let moment = clock.when_reaches(wanted);
            assert!(clock.now(moment) >= wanted && clock.now(moment - 1) < wanted);
            assert!(clock.wall(now).abs_diff(EPOCH + now) <= HOUR);
        }
    }

    #[test]
    fn speeds_are_what_they_are_called() {
        let mut clock = Clock::new(NOMINAL / 2);
        clock.start(1_000_000);
        assert_eq!(clock.now(3_000_000), Time(1_000_000));
        assert_eq!(clock.when_reaches(Time(1_000_000)), 3_000_000);
    }
}

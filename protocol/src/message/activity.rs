//! A node's recent outcomes and latencies, for charts. Unlike `Performance`, reading them resets nothing, so any number
//! of operators can watch.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::time::{Date, Span};
use crate::wire::tolerant::{strict, tolerant};

tolerant!(ActivityCall, ActivityPage);

/// The length of an [`ActivityInterval`].
pub const PERIOD: Span = Span::from_millis(2_000);
/// The number of complete periods that a node keeps: ten minutes.
pub const PERIODS_LIMIT: u32 = 300;

/// Asks a node for its recent activity.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ActivityCall {
    /// The number of periods before the current one.
    pub periods: u32,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ActivityPage {
    /// The present, by the clock that numbers the periods.
    pub date: Date,
    /// The oldest first, without idle ones. The last may be incomplete.
    pub periods: Vec<ActivityInterval>,
}

/// The writes that were answered during one [`PERIOD`].
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ActivityInterval {
    /// The number of periods between 1970 and this one.
    pub number: u64,
    /// The transfers and transactions that committed, without replays.
    pub committed: u64,
    /// The transfers and transactions that were rejected.
    pub rejected: u64,
    /// A histogram of the requests' latencies: each bucket that is not empty with its count, sorted. Bucket `8 e + m`
    /// ends before `2^e (9 + m) / 8` microseconds.
    #[serde(with = "strict")]
    pub latencies: Vec<(u8, u64)>,
}

impl ActivityInterval {
    pub fn end(&self) -> Date {
        Date(self.number.saturating_add(1).saturating_mul(PERIOD.0))
    }

    /// The latency that this share of the requests did not exceed, at most an eighth too high; `None` without requests.
    pub fn percentile(&self, percent: u8) -> Option<Span> {
        let total: u128 = self.latencies.iter().map(|(_, count)| u128::from(*count)).sum();
        let mut seen = 0;
        let (bucket, _) = self.latencies.iter().find(|(_, count)| {
            seen += u128::from(*count);
            seen * 100 >= total * u128::from(percent)
        })?;
        Some(Span((9 + u64::from(bucket % 8)) << (bucket / 8) >> 3))
    }

    fn count(&mut self, bucket: u8, count: u64) {
        match self.latencies.binary_search_by_key(&bucket, |(bucket, _)| *bucket) {
            Ok(at) => self.latencies[at].1 = self.latencies[at].1.saturating_add(count),
            Err(at) => self.latencies.insert(at, (bucket, count)),
        }
    }

    /// Adds up the pages of several nodes, which were asked at `now`. Returns the last `periods` complete periods, the
    /// oldest first. The page of a node whose clock is wrong is shifted to `now`.
    pub fn sum(pages: impl IntoIterator<Item = ActivityPage>, now: Date, periods: u32) -> Vec<ActivityInterval> {
        let current = now.0 / PERIOD.0;
        let numbers = current.saturating_sub(periods.min(PERIODS_LIMIT).into())..current;
        let mut sums: BTreeMap<u64, ActivityInterval> =
            numbers.map(|number| (number, ActivityInterval { number, ..ActivityInterval::default() })).collect();
        for page in pages {
            let behind = now.since(page.date).0 / PERIOD.0;
            let ahead = page.date.since(now).0 / PERIOD.0;
            for period in page.periods {
                let Some(sum) = sums.get_mut(&period.number.saturating_add(behind).saturating_sub(ahead)) else {
                    continue;
                };
                sum.committed = sum.committed.saturating_add(period.committed);
                sum.rejected = sum.rejected.saturating_add(period.rejected);
                for (bucket, count) in period.latencies {
                    sum.count(bucket, count);
                }
            }
        }
        sums.into_values().collect()
    }
}

/// Records the activity of one node. The dates that it is given must not go back.
#[derive(Debug, Default)]
pub struct Activity(VecDeque<ActivityInterval>);

impl Activity {
    /// Records the response to a write, with the number of its outcomes.
    pub fn record(&mut self, now: Date, latency: Span, committed: u64, rejected: u64) {
        let number = now.0 / PERIOD.0;
        if self.0.back().is_none_or(|last| last.number < number) {
            if self.0.len() > PERIODS_LIMIT as usize {
                self.0.pop_front();
            }
            self.0.push_back(ActivityInterval { number, ..ActivityInterval::default() });
        }
        let period = self.0.back_mut().expect("there is a current period");
        period.committed += committed;
        period.rejected += rejected;
        let micros = latency.0.clamp(1, u32::MAX.into());
        let exponent = micros.ilog2();
        period.count((8 * exponent + (micros << 3 >> exponent) as u32 % 8) as u8, 1);
    }

    /// The response to an operator.
    pub fn page(&self, now: Date, call: ActivityCall) -> ActivityPage {
        let first = (now.0 / PERIOD.0).saturating_sub(call.periods.into());
        ActivityPage { date: now, periods: self.0.iter().filter(|period| period.number >= first).cloned().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: ActivityCall = ActivityCall { periods: u32::MAX };

    fn at(period: u64) -> Date {
        Date(period * PERIOD.0 + 5)
    }

    #[test]
    fn a_percentile_is_at_most_an_eighth_too_high() {
        for micros in [1, 7, 8, 9, 100, 1_023, 1_024, 250_000, u64::from(u32::MAX)] {
            let mut activity = Activity::default();
            activity.record(at(1), Span(micros), 1, 0);
            let reported = activity.page(at(1), ALL).periods[0].percentile(99).unwrap().0;
            assert!((micros..=micros + micros / 8).contains(&reported), "{micros} became {reported}");
        }
    }

    #[test]
    fn nodes_add_up_although_their_clocks_differ() {
        let mut fast = Activity::default();
        let mut slow = Activity::default();
        for _ in 0..98 {
            fast.record(at(508), Span(1_000), 2, 0);
        }
        for _ in 0..2 {
            slow.record(at(8), Span(64_000), 0, 1);
        }
        slow.record(at(10), Span(1), 1, 1);
        let sums = ActivityInterval::sum([fast.page(at(510), ALL), slow.page(at(10), ALL)], at(100), 3);
        let counts: Vec<_> = sums.iter().map(|sum| (sum.number, sum.committed, sum.rejected)).collect();
        assert_eq!(counts, [(97, 0, 0), (98, 196, 2), (99, 0, 0)]);
        assert_eq!([50, 99].map(|percent| sums[1].percentile(percent)), [Some(Span(1_024)), Some(Span(65_536))]);
        assert_eq!(sums[0].percentile(50), None);
    }

    #[test]
    fn only_the_last_periods_are_kept() {
        let mut activity = Activity::default();
        for period in 0..1_000 {
            activity.record(at(period), Span(u64::MAX), 1, 0);
        }
        let first = |periods| activity.page(at(999), ActivityCall { periods }).periods[0].number;
        assert_eq!([first(2), first(u32::MAX)], [997, 999 - u64::from(PERIODS_LIMIT)]);
    }
}

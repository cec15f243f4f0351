//! The dates of a log's rows, by which searches skip the runs outside their period.
//!
//! Dates mostly grow with the position, but a move appends old rows, and an effective date may be anywhere. So no
//! search bisects. Each run has the bounds of its dates, a *summary* has those of 16 flushed runs, the next level those
//! of 16 summaries, and so on. A search passes a billion rows in about a hundred skips.

use std::collections::BinaryHeap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, DateBasis, Timestamp};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct};

use super::CHUNKS_PER_BATCH;
use super::attribute_index::Indexed;

/// The runs or summaries that a summary covers. The lowest ones cover a batch each.
const FANOUT: usize = CHUNKS_PER_BATCH;
/// The runs that an estimate examines.
const SAMPLES: u64 = 32;
/// The runs and summaries after which the choice of a window opens no further summary.
const WINDOW_WORK: usize = 8192;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct TimestampRange {
    pub(crate) first: Timestamp,
    pub(crate) last: Timestamp,
}
wire_struct!(TimestampRange { first, last });

impl TimestampRange {
    const UNUSED: TimestampRange = TimestampRange { first: Timestamp(0), last: Timestamp(0) };
}

/// The timestamps of a run of rows, as a few inclusive ranges. With only one, a run that has both new rows and the old
/// ones of a move would overlap every window of the change stream.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct TimestampRanges {
    /// In ascending order, with space for one more while the nearest two are merged.
    all: [TimestampRange; TimestampRanges::LIMIT + 1],
    len: usize,
}

impl TimestampRanges {
    const LIMIT: usize = 8;
    const NONE: TimestampRanges = TimestampRanges { all: [TimestampRange::UNUSED; TimestampRanges::LIMIT + 1], len: 0 };
    /// A timestamp that is at most this many nanoseconds after the last range extends it.
    const NEAR: u64 = 10_000_000;

    #[inline]
    fn add(&mut self, timestamp: Timestamp) {
        match self.all[..self.len].last_mut() {
            Some(TimestampRange { first, last })
                if *first <= timestamp && timestamp.0.saturating_sub(last.0) <= TimestampRanges::NEAR =>
            {
                *last = timestamp.max(*last);
            }
            _ => self.insert(timestamp),
        }
    }

    fn insert(&mut self, timestamp: Timestamp) {
        let at = self.all[..self.len].partition_point(|range| range.last < timestamp);
        if at < self.len && self.all[at].first <= timestamp {
            return;
        }
        self.all.copy_within(at..self.len, at + 1);
        self.all[at] = TimestampRange { first: timestamp, last: timestamp };
        self.len += 1;
        self.shrink();
    }

    /// Adds a range that begins no earlier than any other.
    fn append(&mut self, range: TimestampRange) {
        match self.all[..self.len].last_mut() {
            Some(newest) if range.first <= newest.last => newest.last = range.last.max(newest.last),
            _ => {
                self.all[self.len] = range;
                self.len += 1;
                self.shrink();
            }
        }
    }

    /// Beyond the limit, merges the two ranges with the smallest gap.
    fn shrink(&mut self) {
        let gap = |at: &usize| self.all[*at].first.0.saturating_sub(self.all[*at - 1].last.0);
        if self.len > TimestampRanges::LIMIT
            && let Some(at) = (1..self.len).min_by_key(gap)
        {
            self.all[at - 1].last = self.all[at].last;
            self.all.copy_within(at + 1.., at);
            self.len -= 1;
            self.all[self.len] = TimestampRange::UNUSED;
        }
    }

    /// The greatest timestamp below `until` that a row of the run may have.
    fn newest_below(&self, until: Timestamp) -> Option<Timestamp> {
        let range = self.all[..self.len].iter().rfind(|range| range.first < until)?;
        Some(Timestamp(range.last.0.min(until.0 - 1)))
    }
}

impl Encode for TimestampRanges {
    fn encode(&self, out: &mut Vec<u8>) {
        self.all[..self.len].encode(out);
    }
}

impl Decode for TimestampRanges {
    fn decode(reader: &mut Reader<'_>) -> Result<TimestampRanges, DecodeError> {
        let found = Vec::<TimestampRange>::decode(reader)?;
        let mut ranges = TimestampRanges { len: found.len(), ..TimestampRanges::NONE };
        ranges.all[..TimestampRanges::LIMIT].get_mut(..found.len()).ok_or(DecodeError::Number)?.copy_from_slice(&found);
        Ok(ranges)
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct DateRange {
    first: Date,
    last: Date,
}
wire_struct!(DateRange { first, last });

impl DateRange {
    const EMPTY: DateRange = DateRange { first: Date(u64::MAX), last: Date(0) };
    const ALL: DateRange = DateRange { first: Date(0), last: Date(u64::MAX) };

    #[inline]
    fn widen(self, other: DateRange) -> DateRange {
        DateRange { first: self.first.min(other.first), last: self.last.max(other.last) }
    }
}

/// The earliest and latest dates of one or more runs of rows.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct DateBounds {
    posted: DateRange,
    effective: DateRange,
    timestamps: TimestampRanges,
}
wire_struct!(DateBounds { posted, effective, timestamps });

impl DateBounds {
    /// No rows yet.
    const NONE: DateBounds =
        DateBounds { posted: DateRange::EMPTY, effective: DateRange::EMPTY, timestamps: TimestampRanges::NONE };

    /// The bounds for rows whose index cannot be read. They match every period, so that a search runs into the hole
    /// instead of silently skipping these rows.
    pub(super) fn unknown() -> DateBounds {
        let mut timestamps = TimestampRanges { len: 1, ..TimestampRanges::NONE };
        timestamps.all[0] = TimestampRange { first: Timestamp(0), last: Timestamp(u64::MAX) };
        let all = DateBounds { posted: DateRange::ALL, effective: DateRange::ALL, timestamps };
        planted!(Bug::UnknownDatesEmpty => DateBounds::NONE, else all)
    }

    pub(super) fn add(&mut self, row: &impl Indexed) {
        let with = |range: DateRange, date| range.widen(DateRange { first: date, last: date });
        self.posted = with(self.posted, row.date());
        self.effective = with(self.effective, row.effective());
        if let Some(timestamp) = row.timestamp() {
            self.timestamps.add(timestamp);
        }
    }

    /// Bounds that include all of these.
    fn union(parts: &[DateBounds]) -> DateBounds {
        let mut all = DateBounds::NONE;
        let mut ranges = Vec::new();
        for part in planted!(Bug::SummaryOfLastRun => &parts[FANOUT - 1..], else parts) {
            all.posted = all.posted.widen(part.posted);
            all.effective = all.effective.widen(part.effective);
            ranges.extend_from_slice(&part.timestamps.all[..part.timestamps.len]);
        }
        ranges.sort_unstable();
        for range in ranges {
            all.timestamps.append(range);
        }
        all
    }

    fn dates(&self, dated: DateBasis) -> DateRange {
        if dated == DateBasis::Posted { self.posted } else { self.effective }
    }

    /// Whether a row may have one of these dates.
    pub(crate) fn has_dates(&self, wanted: &RangeInclusive<Date>, dated: DateBasis) -> bool {
        let DateRange { first, last } = self.dates(dated);
        first <= *wanted.end() && *wanted.start() <= last
    }

    /// Whether a row may have one of these timestamps.
    pub(crate) fn has_timestamps(&self, wanted: &Range<Timestamp>) -> bool {
        let TimestampRanges { all, len } = &self.timestamps;
        all[..*len].iter().any(|range| range.first < wanted.end && wanted.start <= range.last)
    }
}

/// The bounds of all runs of a log, and their summaries. The runs are level 0.
#[derive(Clone)]
pub(crate) struct DateTree {
    rows_per_run: u64,
    /// The runs of each flushed batch: 184 bytes for thousands of rows.
    flushed: Vec<Arc<[DateBounds]>>,
    /// The runs after them.
    recent: Vec<DateBounds>,
    /// The levels from 1 on. A summary exists once all of its runs are flushed.
    summaries: Vec<Vec<DateBounds>>,
}

impl DateTree {
    pub(super) fn new(rows_per_run: usize) -> DateTree {
        DateTree { rows_per_run: rows_per_run as u64, flushed: Vec::new(), recent: Vec::new(), summaries: Vec::new() }
    }

    #[inline]
    pub(super) fn newest_run(&mut self, run: usize) -> &mut DateBounds {
        let index = run - self.flushed.len() * FANOUT;
        if index >= self.recent.len() {
            self.recent.resize(index + 1, DateBounds::NONE);
        }
        &mut self.recent[index]
    }

    /// The runs that are flushed next. They must exist.
    pub(super) fn next_batch(&self) -> &[DateBounds] {
        &self.recent[..FANOUT]
    }

    /// Adds the next flushed batch. It replaces the oldest recent runs, if there are any.
    pub(super) fn add_flushed(&mut self, runs: Arc<[DateBounds]>) {
        self.recent.drain(..self.recent.len().min(FANOUT));
        self.flushed.push(runs);
        self.summarise(self.flushed.len() - 1);
    }

    pub(super) fn replace_flushed(&mut self, batch: usize, runs: Arc<[DateBounds]>) {
        self.flushed[batch] = runs;
        self.summarise(batch);
    }

    /// Computes the summaries that cover a batch.
    fn summarise(&mut self, batch: usize) {
        let mut summary = DateBounds::union(&self.flushed[batch]);
        let mut index = batch;
        for depth in 0.. {
            if depth == self.summaries.len() {
                self.summaries.push(Vec::new());
            }
            let level = &mut self.summaries[depth];
            level.resize(level.len().max(index + 1), DateBounds::NONE);
            level[index] = summary;
            index /= FANOUT;
            let Some(siblings) = level.get(index * FANOUT..(index + 1) * FANOUT) else { return };
            summary = DateBounds::union(siblings);
        }
    }

    /// The number of runs or summaries on a level.
    fn width(&self, level: usize) -> usize {
        match level {
            0 => self.flushed.len() * FANOUT + self.recent.len(),
            _ => self.summaries.get(level - 1).map_or(0, Vec::len),
        }
    }

    fn bounds(&self, level: usize, index: usize) -> &DateBounds {
        if level > 0 {
            return &self.summaries[level - 1][index];
        }
        match self.flushed.get(index / FANOUT) {
            Some(runs) => &runs[index % FANOUT],
            None => &self.recent[index - self.flushed.len() * FANOUT],
        }
    }

    fn bounds_at(&self, position: u64) -> &DateBounds {
        self.bounds(0, (position / self.rows_per_run) as usize)
    }

    /// The positions of the run that has a position, including those that it has yet to get.
    pub(crate) fn run_at(&self, position: u64) -> Range<u64> {
        let first = position - position % self.rows_per_run;
        first..first + self.rows_per_run
    }

    /// Removes the next run from `positions` unless it `is_wanted`, together with the largest unwanted summary that
    /// covers it. Returns whether it has removed any. The positions must exist, and must not be empty.
    pub(crate) fn skip(
        &self,
        positions: &mut Range<u64>,
        newest_first: bool,
        is_wanted: impl Fn(&DateBounds) -> bool,
    ) -> bool {
        let edge = if newest_first { positions.end - 1 } else { positions.start };
        let mut index = (edge / self.rows_per_run) as usize;
        if is_wanted(self.bounds(0, index)) {
            return false;
        }
        let mut rows = self.rows_per_run;
        for level in &self.summaries {
            if level.get(index / FANOUT).is_none_or(&is_wanted) {
                break;
            }
            index /= FANOUT;
            rows *= FANOUT as u64;
        }
        let first = index as u64 * rows;
        if newest_first {
            positions.end = first.max(positions.start);
        } else {
            positions.start = (first + rows).min(positions.end);
        }
        true
    }

    /// Estimates whether fewer runs at these positions have rows before a date than from it on.
    pub(crate) fn has_fewer_before(&self, positions: &Range<u64>, date: Date, dated: DateBasis) -> bool {
        let step = positions.end.saturating_sub(positions.start) / SAMPLES + 1;
        let samples = positions.clone().step_by(step as usize).map(|position| self.bounds_at(position).dates(dated));
        samples.clone().filter(|dates| dates.first < date).count() < samples.filter(|dates| dates.last >= date).count()
    }

    /// Where a window of timestamps that ends at `until` begins, if it is to cover the wanted runs that reach its end,
    /// and the next `runs` ones. It is only empty if `until` is 0. Also returns the number of bounds examined.
    pub(crate) fn window_start(
        &self,
        until: Timestamp,
        mut runs: u32,
        is_wanted: impl Fn(&DateBounds) -> bool,
    ) -> (Timestamp, usize) {
        let candidate = |level: usize, index: usize| {
            let bounds = self.bounds(level, index);
            if is_wanted(bounds) { Some((bounds.timestamps.newest_below(until)?, level, index)) } else { None }
        };
        let mut newest = BinaryHeap::new();
        let mut work = 0;
        for level in 0..=self.summaries.len() {
            let unsummarised = self.width(level + 1) * FANOUT..self.width(level);
            work += unsummarised.len();
            newest.extend(unsummarised.filter_map(|index| candidate(level, index)));
        }
        // No run is newer than its summary, so the runs leave the heap from the newest down.
        while let Some((timestamp, level, index)) = newest.pop() {
            if level > 0 && work < WINDOW_WORK {
                work += FANOUT;
                newest.extend((index * FANOUT..(index + 1) * FANOUT).filter_map(|child| candidate(level - 1, child)));
            } else if timestamp.next() < until {
                if runs == 0 || level > 0 {
                    return (timestamp.next(), work);
                }
                runs -= 1;
            }
        }
        (Timestamp(0), work)
    }

    /// The dates that flushed rows at these positions may have.
    pub(super) fn dates_of(&self, positions: &Range<u64>) -> RangeInclusive<Date> {
        let runs = positions.start / self.rows_per_run..positions.end.div_ceil(self.rows_per_run);
        let DateRange { first, last } =
            runs.map(|run| self.bounds(0, run as usize).posted).fold(DateRange::EMPTY, DateRange::widen);
        first..=last
    }

    /// The lowest and the greatest timestamp that a flushed row may have.
    pub(crate) fn timestamps_of(&self, position: u64) -> TimestampRange {
        let TimestampRanges { all, len } = &self.bounds_at(position).timestamps;
        TimestampRange { first: all[0].first, last: all[len.saturating_sub(1)].last }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::rng::Rng;

    use super::*;

    /// A run whose dates and timestamps are these numbers.
    fn run(numbers: &[u64]) -> DateBounds {
        let mut bounds = DateBounds::NONE;
        for number in numbers {
            bounds.posted = bounds.posted.widen(DateRange { first: Date(*number), last: Date(*number) });
            bounds.timestamps.insert(Timestamp(*number));
        }
        DateBounds { effective: bounds.posted, ..bounds }
    }

    /// A tree with one position for each run.
    fn tree(runs: impl Iterator<Item = DateBounds>) -> DateTree {
        let mut tree = DateTree::new(1);
        for (number, bounds) in runs.enumerate() {
            *tree.newest_run(number) = bounds;
            if tree.recent.len() > FANOUT {
                tree.add_flushed(tree.next_batch().into());
            }
        }
        tree
    }

    /// The wanted runs in ascending order, and the number of skips.
    fn search(tree: &DateTree, newest_first: bool, is_wanted: &dyn Fn(&DateBounds) -> bool) -> (Vec<u64>, usize) {
        let mut positions = 0..tree.width(0) as u64;
        let mut found = Vec::new();
        let mut skips = 0;
        while !positions.is_empty() {
            if tree.skip(&mut positions, newest_first, is_wanted) {
                skips += 1;
            } else {
                found.extend(if newest_first { positions.next_back() } else { positions.next() });
            }
        }
        found.sort_unstable();
        (found, skips)
    }

    #[test]
    fn summaries_hide_no_run_although_old_rows_follow_new_ones() {
        let mut rng = Rng::new(1);
        let next = |now: u64| match rng.below(40) {
            0 => run(&[]),
            1 => run(&[rng.below(now)]),
            2 => run(&[rng.below(now), now]),
            _ => run(&[now, now + 12]),
        };
        let runs: Vec<DateBounds> = (10..45_000).step_by(10).map(next).collect();
        let tree = tree(runs.iter().copied());
        for _ in 0..30 {
            let since = rng.below(45_000);
            let until = Timestamp(since + 1 + rng.below(300));
            let filters: [&dyn Fn(&DateBounds) -> bool; 3] = [
                &|bounds| bounds.has_dates(&(Date(since)..=Date(until.0)), DateBasis::Posted),
                &|bounds| bounds.has_dates(&(Date(since)..=Date(until.0)), DateBasis::Effective),
                &|bounds| bounds.has_timestamps(&(Timestamp(since)..until)),
            ];
            for is_wanted in filters {
                let expected: Vec<u64> = (0..runs.len() as u64).filter(|at| is_wanted(&runs[*at as usize])).collect();
                assert_eq!(search(&tree, false, is_wanted).0, expected);
                assert_eq!(search(&tree, true, is_wanted).0, expected);
            }
            let ends = runs.iter().filter_map(|bounds| bounds.timestamps.newest_below(until)).map(Timestamp::next);
            let mut ends: Vec<Timestamp> = ends.filter(|end| *end < until).collect();
            ends.sort_unstable();
            assert_eq!(tree.window_start(until, 5, |_| true).0, ends.into_iter().nth_back(5).unwrap_or_default());
        }
    }

    #[test]
    fn the_runs_of_half_a_billion_rows_are_passed_in_few_steps() {
        let tree = tree((0..125_000).map(|number| run(&[number])));
        for (number, newest_first) in [(3, true), (3, false), (60_000, true), (124_999, false)] {
            let wanted = Timestamp(number)..Timestamp(number + 1);
            let (found, skips) = search(&tree, newest_first, &|bounds| bounds.has_timestamps(&wanted));
            assert!(found == [number] && skips < 120, "{skips} skips");
            let (start, work) = tree.window_start(wanted.end, 2, |_| true);
            assert!(start == Timestamp(number - 2) && work < 200, "{start:?} after {work} bounds");
        }
        let (start, work) = tree.window_start(Timestamp(125_000), u32::MAX, |_| true);
        assert!((100_000..125_000).contains(&start.0) && work <= WINDOW_WORK + FANOUT, "a forged window is bounded");
    }

    #[test]
    fn summaries_follow_a_replaced_batch() {
        let mut tree = tree((0..600).map(|number| run(&[number])));
        let is_wanted = |bounds: &DateBounds| bounds.has_dates(&(Date(900)..=Date(901)), DateBasis::Posted);
        let before = search(&tree, false, &is_wanted);
        let intact = tree.flushed[3].clone();
        tree.replace_flushed(3, [DateBounds::unknown(); FANOUT].into());
        assert!(search(&tree, false, &is_wanted).0.into_iter().eq(48..64));
        tree.replace_flushed(3, intact);
        assert_eq!(search(&tree, false, &is_wanted), before);
    }
}

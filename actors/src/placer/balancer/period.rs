//! A group's load over the last *period*, whose length is the setting `skew_for`. The period is divided into slices, so
//! that a lasting overload can be distinguished from a spike.

use std::collections::VecDeque;

use drachma_protocol::ids::{AccountId, ShardId};
use drachma_protocol::message::load::GroupReport;
use drachma_protocol::time::Span;

use crate::placer::plan::capacity::COST_OF_SINGLES;

/// A period has about this many slices, however long it is. By default, each has one report.
const SLICES: u64 = 12;

/// The cost of one group's side of a transfer across groups, relative to a transfer within a group. `COST_OF_SINGLES`
/// is the cost of both sides together, for transfers that are not sent in batches.
pub(super) const SIDE_COST: f64 = COST_OF_SINGLES / 2.0;

/// A group's mean load over an interval.
#[derive(Clone, Debug, Default)]
pub(super) struct LoadSlice {
    span: Span,
    /// How busy the thread was, in percent.
    pub(super) busy: f64,
    /// Operations per second.
    pub(super) rate: f64,
    /// The operations, weighted by their cost.
    pub(super) load: f64,
    /// The largest sample of operations among its reports. Each pair has the two shards of one operation, the first of
    /// which belongs to this group.
    pub(super) pairs: Vec<(ShardId, ShardId)>,
    /// The most frequent account in that sample, with its number of operations there.
    hottest: Option<(AccountId, u32)>,
}

impl LoadSlice {
    /// The slice of one report, which covers `span` of the placer's time.
    pub(super) fn from_report(report: &GroupReport, span: Span) -> LoadSlice {
        let load = &report.load;
        let is_own = |shard: &ShardId| load.shards.binary_search_by_key(shard, |size| size.shard).is_ok();
        let pairs: Vec<_> = load.pairs.iter().copied().filter(|(own, _)| is_own(own)).collect();
        let cross_group_share =
            pairs.iter().filter(|(_, other)| !is_own(other)).count() as f64 / pairs.len().max(1) as f64;
        let rate = load.operations as f64 * 1e6 / load.span.0.max(1) as f64;
        let busy = report.busy.min(100).into();
        let hottest = load.hottest;
        LoadSlice { span, busy, rate, load: rate * (1.0 + cross_group_share * (SIDE_COST - 1.0)), pairs, hottest }
    }

    fn merge(&mut self, next: LoadSlice) {
        self.span = Span(self.span.0.saturating_add(next.span.0));
        let share = next.span.0 as f64 / self.span.0.max(1) as f64;
        for (mean, value) in [(&mut self.busy, next.busy), (&mut self.rate, next.rate), (&mut self.load, next.load)] {
            *mean += (value - *mean) * share;
        }
        if next.pairs.len() >= self.pairs.len() {
            self.pairs = next.pairs;
            self.hottest = next.hottest;
        }
    }
}

/// Consecutive reports of one leader about the same shards.
#[derive(Clone, Debug, Default)]
pub(super) struct LoadPeriod {
    /// The complete slices, oldest first.
    slices: VecDeque<LoadSlice>,
    /// The slice that still collects reports.
    open: LoadSlice,
}

impl LoadPeriod {
    /// Adds a report, and forgets what is older than `length`.
    pub(super) fn push(&mut self, slice: LoadSlice, length: Span) {
        self.open.merge(slice);
        // Reports arrive a little early or late, which must not decide whether a slice has one or two.
        if self.open.span.0 >= length.0 / (SLICES + 1) {
            self.slices.push_back(std::mem::take(&mut self.open));
        }
        while self.slices.front().is_some_and(|oldest| self.covered().0 - oldest.span.0 >= length.0.max(1))
            || self.slices.len() as u64 > 2 * SLICES
        {
            self.slices.pop_front();
        }
    }

    pub(super) fn covered(&self) -> Span {
        Span(self.slices.iter().map(|slice| slice.span.0).sum())
    }

    pub(super) fn slices(&self) -> impl Iterator<Item = &LoadSlice> {
        self.slices.iter()
    }

    pub(super) fn lowest(&self, value: fn(&LoadSlice) -> f64) -> f64 {
        self.slices().map(value).fold(f64::INFINITY, f64::min)
    }

    pub(super) fn highest(&self, value: fn(&LoadSlice) -> f64) -> f64 {
        self.slices().map(value).fold(0.0, f64::max)
    }

    pub(super) fn mean(&self, value: fn(&LoadSlice) -> f64) -> f64 {
        self.slices().map(|slice| value(slice) * slice.span.0 as f64).sum::<f64>() / self.covered().0.max(1) as f64
    }

    /// The account that is the most frequent one in the newest slice, with its share of the period's operations.
    pub(super) fn hottest(&self) -> Option<(AccountId, f64)> {
        let (account, _) = self.slices.back()?.hottest?;
        let counts = self.slices().filter_map(|slice| slice.hottest).filter(|(other, _)| *other == account);
        let all: usize = self.slices().map(|slice| slice.pairs.len()).sum();
        Some((account, (counts.map(|(_, count)| f64::from(count)).sum::<f64>() / all.max(1) as f64).min(1.0)))
    }
}

//! Counts a replica's operations, and samples their shards, for load reports. Not part of the replicated state.
//!
//! Most operations only decrement a counter. The gaps between samples are random, so that they cannot fall in step with
//! a workload. A full sample loses a random half, and the gaps double, so it stays uniform.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, ShardId};
use drachma_protocol::message::load::{GroupLoad, Measurement, PAIRS_LIMIT};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Span, Time};

/// The target of a sampled operation. The shard of an account is only looked up for a report.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LoadSample {
    /// The two accounts of a transfer, or one account twice.
    Accounts(AccountId, AccountId),
    /// A key in this shard.
    Key(ShardId),
}

impl LoadSample {
    /// An operation on one account, or on a home of names. The load of an account's names moves with that account.
    pub(crate) fn at(account: AccountId) -> LoadSample {
        LoadSample::Accounts(account.anchor(), account.anchor())
    }
}

/// The shard of an account; for one of another group, its birth shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SampleLocation {
    pub(crate) shard: ShardId,
    pub(crate) is_local: bool,
}

/// The operations since the last report. Measures nothing before the first one, so followers keep no samples.
#[derive(Clone)]
pub(crate) struct LoadMeter {
    /// The operations until the next sample.
    left: u64,
    /// The operations up to and including the next sample.
    counted: u64,
    /// The mean gap between two samples.
    gap: u64,
    samples: Vec<LoadSample>,
    since: Option<Time>,
    rng: Rng,
}

impl LoadMeter {
    pub(crate) fn new(seed: u64) -> LoadMeter {
        LoadMeter { left: u64::MAX, counted: u64::MAX, gap: 1, samples: Vec::new(), since: None, rng: Rng::new(seed) }
    }

    #[inline]
    pub(crate) fn count(&mut self, sample: impl FnOnce() -> LoadSample) {
        self.left -= 1;
        if self.left == 0 {
            self.keep(sample());
        }
    }

    #[cold]
    fn keep(&mut self, sample: LoadSample) {
        self.samples.push(sample);
        if self.samples.len() >= PAIRS_LIMIT {
            self.samples.retain(|_| self.rng.chance(50));
            self.gap *= 2;
        }
        self.left = 1 + self.rng.below(2 * self.gap - 1);
        self.counted += self.left;
    }

    /// Returns the measurement, without the shards' sizes, and begins the next one.
    pub(crate) fn take(&mut self, now: Time, locate: impl Fn(AccountId) -> Option<SampleLocation>) -> Measurement {
        let span = self.since.replace(now).map_or(Span(0), |since| now.since(since));
        let operations = self.counted - self.left;
        self.left = 1;
        self.counted = 1;
        self.gap = 1;

        // Turn each sample into a pair of shards, the local one first, and count the samples of each local account.
        let mut pairs = Vec::new();
        let mut partners = Vec::new();
        let mut counts = BTreeMap::<AccountId, u32>::new();
        for sample in self.samples.drain(..) {
            let (one, two) = match sample {
                LoadSample::Accounts(one, two) => (one, two),
                LoadSample::Key(shard) => {
                    pairs.push((shard, shard));
                    continue;
                }
            };
            let ((own, place), (other, other_place)) = match locate(one).zip(locate(two)) {
                Some((first, second)) if first.is_local => ((one, first), (two, second)),
                Some((first, second)) if second.is_local => ((two, second), (one, first)),
                _ => continue,
            };
            *counts.entry(own).or_default() += 1;
            if !other_place.is_local {
                partners.push((pairs.len() as u16, other));
            } else if other != own {
                *counts.entry(other).or_default() += 1;
            }
            pairs.push((place.shard, other_place.shard));
        }
        let hottest = counts.into_iter().max_by_key(|(_, count)| *count);
        Measurement { load: GroupLoad { span, operations, pairs, hottest, shards: Vec::new() }, partners }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Accounts below 100 are local; an account's shard is its last digit.
    fn take(meter: &mut LoadMeter, now: u64) -> GroupLoad {
        let locate = |account: AccountId| {
            Some(SampleLocation { shard: ShardId((account.0 % 10) as u16), is_local: account.0 < 100 })
        };
        meter.take(Time(now), locate).load
    }

    #[test]
    fn few_operations_are_all_reported_with_the_own_shard_first() {
        let mut meter = LoadMeter::new(1);
        meter.count(|| LoadSample::Key(ShardId(9)));
        assert_eq!((take(&mut meter, 5).span, take(&mut meter, 6).operations), (Span(0), 0));
        for (one, two) in [(1, 102), (103, 1), (4, 4)] {
            meter.count(|| LoadSample::Accounts(AccountId(one), AccountId(two)));
        }
        let load = take(&mut meter, 16);
        assert_eq!((load.span, load.operations, load.hottest), (Span(10), 3, Some((AccountId(1), 2))));
        assert_eq!(load.pairs, [(1, 2), (1, 3), (4, 4)].map(|(one, two)| (ShardId(one), ShardId(two))));
    }

    #[test]
    fn many_operations_are_counted_exactly_and_sampled_evenly() {
        let mut meter = LoadMeter::new(1);
        take(&mut meter, 0);
        // Two shards take turns in each half of the time.
        for at in 0..200_000u32 {
            meter.count(|| LoadSample::Key(ShardId((at % 2 + at / 100_000 * 2) as u16)));
        }
        let load = take(&mut meter, 1);
        assert!(load.operations == 200_000 && (400..PAIRS_LIMIT).contains(&load.pairs.len()));
        for shard in 0..4 {
            let share = load.pairs.iter().filter(|(own, _)| own.0 == shard).count() * 100 / load.pairs.len();
            assert!((20..30).contains(&share), "s{shard}: {share} %");
        }
    }
}

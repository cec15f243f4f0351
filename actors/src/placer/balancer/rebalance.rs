//! Searches the shards whose moves relieve an overloaded group most.
//!
//! A move changes the cost of the shard's transfers, because some then cross groups, and others no longer do. The
//! source takes part in all of them, so its own sample predicts the new loads of source and target. Shards that mostly
//! pay each other only help if they move together, so each step of the search takes a shard with its closest partners.

use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::message::load::ShardSize;
use drachma_protocol::placement::map::ShardMap;

use super::period::{LoadPeriod, SIDE_COST};

/// Maximum number of shards in one step of balancing: the lower limit if that gains enough, else the higher. With
/// random partners, the first shards that leave a large group turn as many of its transfers into costlier ones across
/// groups as they take away.
pub(super) const SHARD_LIMITS: [usize; 2] = [8, CANDIDATES];
/// The search considers this many of the source's busiest shards, and of the idlest targets. That bounds its time.
const CANDIDATES: usize = 24;
const TARGETS: usize = 8;
/// No shard moves for less than this share of the source's load.
const MIN_GAIN_PER_SHARD: f64 = 0.005;

/// A group that may get shards.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    pub(super) group: GroupId,
    pub(super) load: f64,
}

#[derive(Clone, Debug)]
pub(super) struct RebalancePlan {
    /// The shards with their targets, sorted.
    pub(super) moves: Vec<(ShardId, GroupId)>,
    /// The highest load among the source and these targets afterwards.
    pub(super) peak_load: f64,
    /// The size of these shards.
    pub(super) bytes: u64,
}

/// A shard that may move, with its operations per second.
#[derive(Clone, Debug)]
struct Candidate {
    size: ShardSize,
    /// The operations within the shard.
    within: f64,
    /// The operations with any other shard.
    outside: f64,
    /// The part of `outside` that involves shards that are in the source.
    with_source: f64,
    /// With the shards of each target.
    with_target: [f64; TARGETS],
    /// With each other candidate.
    with_candidate: [f64; CANDIDATES],
    has_moved: bool,
}

/// Some candidates that move to one target, and the loads afterwards.
#[derive(Clone, Debug)]
struct SearchStep {
    members: Vec<usize>,
    target: usize,
    source_load: f64,
    target_load: f64,
    bytes: u64,
    /// How far the higher of the two new loads is below the source's present load, per shard.
    gain_per_shard: f64,
}

impl SearchStep {
    /// The score of the step. While the source stays the busiest, every target gains the same, and the idlest one wins.
    fn rank(&self) -> f64 {
        self.gain_per_shard - self.target_load * 1e-3
    }
}

struct Search {
    load: f64,
    candidates: Vec<Candidate>,
    targets: Vec<PlannedTarget>,
}

/// A target after the steps so far.
#[derive(Clone, Copy)]
struct PlannedTarget {
    group: GroupId,
    load: f64,
    /// The size of the shards that it gets; `None` while it gets none.
    bytes: Option<u64>,
}

impl RebalancePlan {
    /// Greedily chooses up to `limit` of `shards` to move, starting from the source's lowest load in the period.
    /// `has_space` says whether a target can take a number of bytes.
    pub(super) fn search(
        period: &LoadPeriod,
        source: GroupId,
        shards: &[ShardSize],
        limit: usize,
        targets: &[Target],
        map: &ShardMap,
        has_space: &dyn Fn(GroupId, u64) -> bool,
    ) -> RebalancePlan {
        assert!(targets.iter().all(|target| target.group != source), "a group is its own target");
        let mut targets: Vec<Target> = targets.iter().copied().filter(|target| has_space(target.group, 0)).collect();
        targets.sort_by(|one, two| one.load.total_cmp(&two.load));
        targets.truncate(TARGETS);
        let load = period.lowest(|slice| slice.load);
        let candidates = candidates(period, source, shards, &targets, map);
        let targets =
            targets.into_iter().map(|Target { group, load }| PlannedTarget { group, load, bytes: None }).collect();
        let mut search = Search { load, candidates, targets };

        // Stop once a target would be the busiest group, or no step gains enough.
        let mut moves = Vec::new();
        let min_gain = load * MIN_GAIN_PER_SHARD;
        while search.load >= search.highest()
            && let Some(step) =
                search.best(limit - moves.len(), has_space).filter(|step| step.gain_per_shard > min_gain)
        {
            let target = search.targets[step.target].group;
            moves.extend(step.members.iter().map(|member| (search.candidates[*member].size.shard, target)));
            search.apply(&step);
        }
        assert!(moves.len() <= limit, "the plan moves more shards than allowed");

        moves.sort_unstable();
        let bytes = search.targets.iter().filter_map(|target| target.bytes).fold(0, u64::saturating_add);
        RebalancePlan { moves, peak_load: search.highest(), bytes }
    }
}

/// The busiest of `shards`, with the period's mean traffic scaled down to its lowest load.
fn candidates(
    period: &LoadPeriod,
    source: GroupId,
    shards: &[ShardSize],
    targets: &[Target],
    map: &ShardMap,
) -> Vec<Candidate> {
    let scale =
        period.lowest(|slice| slice.load) / period.slices().map(|slice| slice.load).sum::<f64>().max(f64::EPSILON);
    let samples = || {
        period.slices().flat_map(move |slice| {
            let weight = scale * slice.rate / slice.pairs.len() as f64;
            slice.pairs.iter().map(move |(one, two)| (usize::from(one.0), usize::from(two.0), weight))
        })
    };

    // Rank the shards by their traffic.
    let mut weights = vec![0.0; map.owners.len()];
    for (one, two, weight) in samples() {
        weights[one] += weight / 2.0;
        weights[two] += weight / 2.0;
    }
    let weight = |size: &ShardSize| weights[usize::from(size.shard.0)];
    let mut busiest: Vec<ShardSize> = shards.iter().copied().filter(|size| weight(size) > 0.0).collect();
    busiest.sort_by(|one, two| weight(two).total_cmp(&weight(one)));
    let mut index = vec![None; map.owners.len()];
    let mut all = Vec::new();
    for size in busiest.into_iter().take(CANDIDATES) {
        index[usize::from(size.shard.0)] = Some(all.len());
        let with_target = [0.0; TARGETS];
        let with_candidate = [0.0; CANDIDATES];
        all.push(Candidate {
            size,
            within: 0.0,
            outside: 0.0,
            with_source: 0.0,
            with_target,
            with_candidate,
            has_moved: false,
        });
    }

    // Break each candidate's traffic down by the location of the other shard.
    for (one, two, weight) in samples() {
        for (own, other) in [(one, two), (two, one)] {
            let Some(candidate) = index[own].map(|at| &mut all[at]) else { continue };
            if own == other {
                candidate.within += weight / 2.0;
                continue;
            }
            candidate.outside += weight;
            if map.owners[other] == source {
                candidate.with_source += weight;
            } else if let Some(target) = targets.iter().position(|target| target.group == map.owners[other]) {
                candidate.with_target[target] += weight;
            }
            if let Some(partner) = index[other] {
                candidate.with_candidate[partner] += weight;
            }
        }
    }
    all
}

impl Search {
    /// The highest load among the source and the targets that get a shard.
    fn highest(&self) -> f64 {
        self.targets.iter().filter(|target| target.bytes.is_some()).map(|target| target.load).fold(self.load, f64::max)
    }

    /// The best step of at most `limit` shards. Starting from each candidate, it adds the closest partner one at a
    /// time, and tries each of these sets with each target.
    fn best(&self, limit: usize, has_space: &dyn Fn(GroupId, u64) -> bool) -> Option<SearchStep> {
        let remaining = || (0..self.candidates.len()).filter(|at| !self.candidates[*at].has_moved);
        let mut best: Option<SearchStep> = None;
        for first in remaining() {
            let mut members = Vec::new();
            let mut next = Some(first);
            let mut affinity = [0.0; CANDIDATES];
            // The operations between two members.
            let mut between = 0.0;
            while let Some(member) = next.filter(|_| members.len() < limit) {
                members.push(member);
                between += affinity[member];
                for (sum, weight) in affinity.iter_mut().zip(self.candidates[member].with_candidate) {
                    *sum += weight;
                }
                for target in 0..self.targets.len() {
                    let step = self.step(&members, between, target);
                    if best.as_ref().is_none_or(|best| step.rank() > best.rank())
                        && has_space(self.targets[target].group, step.bytes)
                    {
                        best = Some(SearchStep { members: members.clone(), ..step });
                    }
                }
                let partners = remaining().filter(|at| affinity[*at] > 0.0 && !members.contains(at));
                next = partners.max_by(|one, two| affinity[*one].total_cmp(&affinity[*two]));
            }
        }
        best
    }

    /// The result of moving `members` to a target. Leaves its own `members` empty, because most steps are discarded.
    fn step(&self, members: &[usize], between: f64, target: usize) -> SearchStep {
        let all = || members.iter().map(|member| &self.candidates[*member]);
        let within = all().map(|shard| shard.within).sum::<f64>() + between;
        let with_source = all().map(|shard| shard.with_source).sum::<f64>() - 2.0 * between;
        let with_target = all().map(|shard| shard.with_target[target]).sum::<f64>();
        let with_others = all().map(|shard| shard.outside - shard.with_source).sum::<f64>() - with_target;
        // Transfers with the source's other shards begin to cross groups, and those with the target's shards stop
        // crossing. Transfers within the members, and those with third groups, take their cost along to the target.
        let source_load =
            self.load - within + with_source * (SIDE_COST - 1.0) - (with_target + with_others) * SIDE_COST;
        let PlannedTarget { load, bytes, .. } = self.targets[target];
        let target_load = load + within + (with_source + with_others) * SIDE_COST - with_target * (SIDE_COST - 1.0);
        let bytes = all().map(|shard| shard.size.bytes).fold(bytes.unwrap_or_default(), u64::saturating_add);
        let gain_per_shard = (self.load - source_load.max(target_load)) / members.len() as f64;
        SearchStep { members: Vec::new(), target, source_load, target_load, bytes, gain_per_shard }
    }

    fn apply(&mut self, step: &SearchStep) {
        let target = &mut self.targets[step.target];
        self.load = step.source_load;
        target.load = step.target_load;
        target.bytes = Some(step.bytes);
        for member in &step.members {
            assert!(!self.candidates[*member].has_moved, "the plan moves a shard twice");
            self.candidates[*member].has_moved = true;
            for other in &mut self.candidates {
                other.with_source -= other.with_candidate[*member];
                other.with_target[step.target] += other.with_candidate[*member];
            }
        }
    }
}

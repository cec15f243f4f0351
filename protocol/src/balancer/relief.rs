//! Searches the shards whose moves relieve an overloaded group most.
//!
//! A move changes the cost of the shard's transfers, because some then cross groups, and others no longer do. The source takes part
//! in all of them, so its own sample predicts the new loads of source and target. Shards that mostly pay each other only help if
//! they move together, so each step of the search takes a shard with its closest partners.

use super::period::{Period, SIDE_COST};
use crate::ids::{GroupId, ShardId};
use crate::message::load::ShardSize;
use crate::placement::map::ShardMap;

/// Maximum number of shards in one step of balancing: the first if that gains enough, else the second. With random partners, the
/// first shards that leave a large group turn as many of its transfers into costlier ones across groups as they take away.
pub(super) const SHARD_LIMITS: [usize; 2] = [8, CANDIDATES];
/// The search considers this many of the source's busiest shards, and of the idlest targets. That bounds its time.
const CANDIDATES: usize = 24;
const TARGETS: usize = 8;
/// No shard moves for less than this share of the source's load.
const LEAST_WORTH: f64 = 0.005;

/// A group that may get shards.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    pub(super) group: GroupId,
    pub(super) load: f64,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub(super) struct Relief {
    /// The shards with their targets, sorted.
    pub(super) moves: Vec<(ShardId, GroupId)>,
    /// The highest load among the source and these targets afterwards.
    pub(super) highest: f64,
    /// The size of these shards.
    pub(super) bytes: u64,
}

/// A shard that may move, with its operations per second.
#[derive(Clone, Debug)]
struct Candidate {
    size: ShardSize,
    /// Those within the shard.
    within: f64,
    /// Those with any other shard.
    outside: f64,
    /// Of these, with shards that are in the source.
    with_source: f64,
    /// With the shards of each target.
    with_target: [f64; TARGETS],
    /// With each other candidate.
    with: [f64; CANDIDATES],
    has_moved: bool,
}

/// Some candidates that move to one target, and the loads afterwards.
#[derive(Clone, Debug)]
struct Step {
    members: Vec<usize>,
    target: usize,
    source_load: f64,
    target_load: f64,
    bytes: u64,
    /// The fall of the higher of both loads, per shard.
    worth: f64,
}

impl Step {
    /// Its worth. While the source stays the busiest, that is the same for every target, and then the idlest one wins.
    fn rank(&self) -> f64 {
        self.worth - self.target_load * 1e-3
    }
}

struct Search {
    load: f64,
    candidates: Vec<Candidate>,
    /// Each with the bytes that it gets; `None` while it gets no shard.
    targets: Vec<(Target, Option<u64>)>,
}

impl Relief {
    /// The best moves of up to `limit` of `shards`, from the source's lowest load in the period. `has_room` says whether a target can take
    /// some bytes.
    pub(super) fn search(
        period: &Period,
        (source, shards): (GroupId, &[ShardSize]),
        limit: usize,
        targets: &[Target],
        map: &ShardMap,
        has_room: &dyn Fn(GroupId, u64) -> bool,
    ) -> Relief {
        let mut targets: Vec<Target> = targets.iter().copied().filter(|it| has_room(it.group, 0)).collect();
        targets.sort_by(|one, two| one.load.total_cmp(&two.load));
        targets.truncate(TARGETS);
        let load = period.lowest(|it| it.load);
        let candidates = candidates(period, (source, shards), &targets, map);
        let mut search = Search { load, candidates, targets: targets.into_iter().map(|it| (it, None)).collect() };
        let mut moves = Vec::new();
        let least = load * LEAST_WORTH;
        while search.load >= search.highest()
            && let Some(step) = search.best(limit - moves.len(), has_room).filter(|step| step.worth > least)
        {
            let target = search.targets[step.target].0.group;
            moves.extend(step.members.iter().map(|member| (search.candidates[*member].size.shard, target)));
            search.take(&step);
        }
        moves.sort_unstable();
        let bytes = search.targets.iter().filter_map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
        Relief { moves, highest: search.highest(), bytes }
    }
}

/// The busiest of `shards`, with the period's mean traffic scaled down to its lowest load.
fn candidates(
    period: &Period,
    (source, shards): (GroupId, &[ShardSize]),
    targets: &[Target],
    map: &ShardMap,
) -> Vec<Candidate> {
    let scale = period.lowest(|it| it.load) / period.slices().map(|it| it.load).sum::<f64>().max(f64::EPSILON);
    let samples = || {
        period.slices().flat_map(move |slice| {
            let weight = scale * slice.rate / slice.pairs.len() as f64;
            slice.pairs.iter().map(move |(one, two)| (usize::from(one.0), usize::from(two.0), weight))
        })
    };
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
        let with = [0.0; CANDIDATES];
        all.push(Candidate { size, within: 0.0, outside: 0.0, with_source: 0.0, with_target, with, has_moved: false });
    }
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
                candidate.with[partner] += weight;
            }
        }
    }
    all
}

impl Search {
    /// The highest load among the source and the targets that get a shard.
    fn highest(&self) -> f64 {
        self.targets.iter().filter(|(_, bytes)| bytes.is_some()).map(|(it, _)| it.load).fold(self.load, f64::max)
    }

    /// The step of at most `room` shards with the greatest worth.
    fn best(&self, room: usize, has_room: &dyn Fn(GroupId, u64) -> bool) -> Option<Step> {
        let left = || (0..self.candidates.len()).filter(|at| !self.candidates[*at].has_moved);
        let mut best: Option<Step> = None;
        for seed in left() {
            let mut members = Vec::new();
            let mut next = Some(seed);
            let mut pull = [0.0; CANDIDATES];
            // The operations between two members.
            let mut between = 0.0;
            while let Some(member) = next.filter(|_| members.len() < room) {
                members.push(member);
                between += pull[member];
                for (sum, weight) in pull.iter_mut().zip(self.candidates[member].with) {
                    *sum += weight;
                }
                for target in 0..self.targets.len() {
                    let step = self.step(&members, between, target);
                    if best.as_ref().is_none_or(|best| step.rank() > best.rank())
                        && has_room(self.targets[target].0.group, step.bytes)
                    {
                        best = Some(Step { members: members.clone(), ..step });
                    }
                }
                let partners = left().filter(|at| pull[*at] > 0.0 && !members.contains(at));
                next = partners.max_by(|one, two| pull[*one].total_cmp(&pull[*two]));
            }
        }
        best
    }

    /// The result of moving `members` to a target. Leaves its own `members` empty, because most steps are discarded.
    fn step(&self, members: &[usize], between: f64, target: usize) -> Step {
        let all = || members.iter().map(|member| &self.candidates[*member]);
        let within = all().map(|it| it.within).sum::<f64>() + between;
        let with_source = all().map(|it| it.with_source).sum::<f64>() - 2.0 * between;
        let with_target = all().map(|it| it.with_target[target]).sum::<f64>();
        let with_others = all().map(|it| it.outside - it.with_source).sum::<f64>() - with_target;
        let source_load =
            self.load - within + with_source * (SIDE_COST - 1.0) - (with_target + with_others) * SIDE_COST;
        let (Target { load, .. }, bytes) = self.targets[target];
        let target_load = load + within + (with_source + with_others) * SIDE_COST - with_target * (SIDE_COST - 1.0);
        let bytes = all().map(|it| it.size.bytes).fold(bytes.unwrap_or_default(), u64::saturating_add);
        let worth = (self.load - source_load.max(target_load)) / members.len() as f64;
        Step { members: Vec::new(), target, source_load, target_load, bytes, worth }
    }

    fn take(&mut self, step: &Step) {
        let (target, bytes) = &mut self.targets[step.target];
        self.load = step.source_load;
        target.load = step.target_load;
        *bytes = Some(step.bytes);
        for member in &step.members {
            self.candidates[*member].has_moved = true;
            for other in &mut self.candidates {
                other.with_source -= other.with[*member];
                other.with_target[step.target] += other.with[*member];
            }
        }
    }
}

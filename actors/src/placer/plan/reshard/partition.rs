//! Divides a graph among groups of equal load, with few edges between them and few vertices moved.
//!
//! It is a multilevel scheme (Hendrickson and Leland, 1995): contract clusters until none is left, place the result,
//! then undo the contractions one by one, and improve the placement at each level.

use std::cmp::Reverse;

use super::graph::{Graph, Tally};

/// A cluster's load is limited to a group's load divided by one of these numbers. Small clusters can be spread evenly,
/// and large ones keep a few big communities whole, so each is tried.
const CLUSTERS_PER_GROUP: [u64; 3] = [8, 3, 1];
/// Maximum number of passes over the vertices of one level.
const PASSES: usize = 8;
/// Marks a vertex that is not placed yet.
const NOWHERE: usize = usize::MAX;

/// The group of each vertex, and the resulting loads.
#[derive(Clone, Debug)]
pub(super) struct Partition {
    pub(super) groups: Vec<usize>,
    loads: Vec<u64>,
    /// The most load that a group may get: 1.1 times the mean, or that of the busiest account.
    limit: u64,
}

/// The result of one limit on the size of clusters.
struct Attempt {
    partition: Partition,
    /// The cluster of each vertex, below `count`.
    clusters: Vec<u32>,
    count: usize,
}

/// The effect of moving a unit.
struct Trial {
    gain: i64,
    is_kept: bool,
}

/// Finds a group for each vertex. `homes` are the present ones, and `fixed` is each group's load that cannot move. At
/// most `moves` vertices change their group.
pub(super) fn partition(graph: &Graph, homes: &[usize], fixed: &[u64], moves: usize) -> Vec<usize> {
    let total: u64 = graph.loads.iter().chain(fixed).sum();
    let limit = graph.loads.iter().copied().fold(total * 11 / (10 * fixed.len() as u64), u64::max);
    let empty = Partition { groups: Vec::new(), loads: fixed.to_vec(), limit };
    let attempt = |parts: u64| {
        let (clusters, count) = graph.cluster(limit / parts);
        Attempt { partition: empty.clone().solve(graph, &clusters, count, limit / parts), clusters, count }
    };
    // A difference of a hundredth is the noise of the sample.
    let better = |kept: Attempt, next: Attempt| {
        let (overload, gain) = kept.partition.quality(graph);
        let other = next.partition.quality(graph);
        if other > (overload, gain + gain / 100) { next } else { kept }
    };
    let Attempt { partition, clusters, count } =
        CLUSTERS_PER_GROUP.into_iter().map(attempt).reduce(better).expect("there are attempts");
    let best = partition.groups;
    if best.iter().zip(homes).filter(|(group, home)| group != home).count() <= moves {
        return best;
    }

    // The best partition needs too many moves. Start from the present one, and move the most rewarding clusters.
    let mut present = Partition { groups: homes.to_vec(), ..empty };
    for (home, load) in homes.iter().zip(&graph.loads) {
        present.loads[*home] += load;
    }
    let mut units = vec![Vec::new(); count];
    for vertex in (0..graph.len()).filter(|vertex| best[*vertex] != homes[*vertex]) {
        units[clusters[vertex] as usize].push((vertex, best[vertex]));
    }
    units.retain(|unit| !unit.is_empty());
    present.take_best(graph, units, moves);
    present.groups
}

impl Partition {
    /// Places a graph with these clusters into groups that have only their fixed load. No cluster grows beyond the load
    /// `largest`.
    fn solve(mut self, graph: &Graph, clusters: &[u32], count: usize, largest: u64) -> Partition {
        // Each level must be smaller by a twentieth, which bounds the depth.
        if count * 20 >= graph.len() * 19 {
            self.place(graph);
        } else {
            let coarse = graph.contract(clusters, count);
            let (next, count) = coarse.cluster(largest);
            self = self.solve(&coarse, &next, count, largest);
            self.groups = clusters.iter().map(|cluster| self.groups[*cluster as usize]).collect();
        }
        self.refine(graph);
        self
    }

    /// Greater for a better partition: the least overload first, then the greatest gain.
    fn quality(&self, graph: &Graph) -> (Reverse<u64>, u64) {
        let gain = |(vertex, group): (usize, &usize)| {
            let affinities = graph.affinities.of(vertex).filter(|(other, _)| other == group);
            let edges = graph.edges.of(vertex).filter(|(other, _)| *other < vertex && self.groups[*other] == *group);
            affinities.chain(edges).map(|(_, weight)| weight).sum::<u64>()
        };
        (Reverse(self.loads.iter().copied().fold(self.limit, u64::max)), self.groups.iter().enumerate().map(gain).sum())
    }

    /// Counts what a vertex gains in each group.
    fn score(&self, graph: &Graph, vertex: usize, tally: &mut Tally) {
        let partners = graph.edges.of(vertex).map(|(other, weight)| (self.groups[other], weight));
        tally.count(graph.affinities.of(vertex).chain(partners.filter(|(group, _)| *group != NOWHERE)));
    }

    /// The group with capacity for `load` that has the best score, and among those the least load.
    fn best(&self, candidates: impl Iterator<Item = usize>, load: u64, tally: &Tally) -> Option<usize> {
        let fitting = candidates.filter(|group| self.loads[*group] + load <= self.limit);
        fitting.max_by_key(|group| (tally.get(*group), Reverse(self.loads[*group])))
    }

    fn shift(&mut self, graph: &Graph, vertex: usize, to: usize) {
        self.loads[self.groups[vertex]] -= graph.loads[vertex];
        self.loads[to] += graph.loads[vertex];
        self.groups[vertex] = to;
    }

    /// Places all vertices, the heaviest first.
    fn place(&mut self, graph: &Graph) {
        let mut tally = Tally::new(self.loads.len());
        let all = 0..self.loads.len();
        let total = graph.loads.iter().sum::<u64>() as f64;
        let mut order: Vec<usize> = (0..graph.len()).collect();
        order.sort_by_key(|vertex| Reverse(graph.loads[*vertex]));
        self.groups = vec![NOWHERE; graph.len()];
        for vertex in order {
            self.score(graph, vertex, &mut tally);
            let load = graph.loads[vertex];
            // A group attracts by chance in proportion to its load.
            let score = |group: usize| tally.get(group) as f64 - load as f64 * self.loads[group] as f64 / total;
            let fitting = all.clone().filter(|group| self.loads[*group] + load <= self.limit);
            let best = fitting.max_by(|one, other| score(*one).total_cmp(&score(*other)));
            let group = best.or_else(|| all.clone().min_by_key(|group| self.loads[*group])).expect("there is a group");
            self.groups[vertex] = group;
            self.loads[group] += load;
        }
    }

    /// Moves single vertices while that gains something.
    fn refine(&mut self, graph: &Graph) {
        let mut tally = Tally::new(self.loads.len());
        for _ in 0..PASSES {
            let mut has_changed = self.reduce_overload(graph, &mut tally);
            for vertex in 0..graph.len() {
                self.score(graph, vertex, &mut tally);
                let better = tally.used().filter(|group| tally.get(*group) > tally.get(self.groups[vertex]));
                if let Some(group) = self.best(better, graph.loads[vertex], &tally) {
                    self.shift(graph, vertex, group);
                    has_changed = true;
                }
            }
            if !has_changed {
                return;
            }
        }
    }

    /// Moves those vertices out of overloaded groups that lose the least for their load. Returns whether any has moved.
    fn reduce_overload(&mut self, graph: &Graph, tally: &mut Tally) -> bool {
        let mut way_out = |now: &Partition, vertex: usize| {
            let group = now.groups[vertex];
            let load = graph.loads[vertex];
            if now.loads[group] <= now.limit {
                return None;
            }
            now.score(graph, vertex, tally);
            let to = now.best(0..now.loads.len(), load, tally)?;
            Some((to, (tally.get(group) as f64 - tally.get(to) as f64) / load as f64))
        };
        let mut order: Vec<(usize, f64)> =
            (0..graph.len()).filter_map(|vertex| way_out(self, vertex).map(|(_, loss)| (vertex, loss))).collect();
        order.sort_by(|(_, one), (_, other)| one.total_cmp(other));
        for (vertex, _) in &order {
            if let Some((to, _)) = way_out(self, *vertex) {
                self.shift(graph, *vertex, to);
            }
        }
        !order.is_empty()
    }

    /// Makes at most `moves` moves in whole units, beginning with the greatest gain per move. A *unit* is the moves of
    /// one cluster, as (vertex, target group). The load limit is enforced, because the most rewarding moves all lead to
    /// the same hub.
    fn take_best(&mut self, graph: &Graph, mut units: Vec<Vec<(usize, usize)>>, mut moves: usize) {
        let mut tally = Tally::new(self.loads.len());
        // A unit that does not fit, or gains nothing, may become worthwhile after others have moved.
        for _ in 0..PASSES {
            let rate =
                |unit: Vec<_>| (self.try_moves(graph, &unit, &mut tally, false).gain as f64 / unit.len() as f64, unit);
            let mut rated: Vec<(f64, Vec<(usize, usize)>)> = units.drain(..).map(rate).collect();
            rated.sort_by(|(one, _), (other, _)| other.total_cmp(one));
            let before = moves;
            for (_, unit) in rated {
                if unit.len() <= moves && self.try_moves(graph, &unit, &mut tally, true).is_kept {
                    moves -= unit.len();
                } else {
                    units.push(unit);
                }
            }
            if moves == before {
                return;
            }
        }
    }

    /// The gain of some moves. They stay in effect if the caller wants to `keep` them, they gain something, and they
    /// overload no group.
    fn try_moves(&mut self, graph: &Graph, unit: &[(usize, usize)], tally: &mut Tally, keep: bool) -> Trial {
        let before: Vec<(usize, u64)> =
            unit.iter().map(|(vertex, to)| (self.groups[*vertex], self.loads[*to])).collect();
        let mut gain = 0;
        for (vertex, to) in unit.iter().copied() {
            self.score(graph, vertex, tally);
            gain += tally.get(to) as i64 - tally.get(self.groups[vertex]) as i64;
            self.shift(graph, vertex, to);
        }
        let fits = unit.iter().zip(&before).all(|((_, to), (_, load))| self.loads[*to] <= self.limit.max(*load));
        let is_kept = keep && fits && gain > 0;
        if !is_kept {
            for ((vertex, _), (home, _)) in unit.iter().zip(before) {
                self.shift(graph, *vertex, home);
            }
        }
        Trial { gain, is_kept }
    }
}

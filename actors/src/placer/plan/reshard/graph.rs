//! The graph of who pays whom, and its contraction into clusters.

/// The weight of one transaction between two vertices.
pub(super) const TRANSACTION: u64 = 2;
/// The price of moving one account: half a transaction.
pub(super) const MOVE: u64 = 1;

/// One item of a vertex's list.
#[derive(Clone, Copy)]
pub(super) struct Link {
    pub(super) vertex: u32,
    pub(super) index: u32,
    pub(super) weight: u64,
}

/// For each vertex a list of indexes with weights, each index once.
#[derive(Debug)]
pub(super) struct AdjacencyLists {
    /// Where each list begins, and where the last one ends.
    starts: Vec<usize>,
    items: Vec<(u32, u64)>,
}

impl AdjacencyLists {
    /// The lists of `count` vertices. Links with the same vertex and index are added up.
    pub(super) fn new(count: usize, mut links: Vec<Link>) -> AdjacencyLists {
        links.sort_unstable_by_key(|link| u64::from(link.vertex) << 32 | u64::from(link.index));
        let mut starts = vec![0; count + 1];
        let mut items = Vec::new();
        for same in links.chunk_by(|one, next| one.vertex == next.vertex && one.index == next.index) {
            let Link { vertex, index, .. } = same[0];
            items.push((index, same.iter().map(|link| link.weight).sum()));
            starts[vertex as usize + 1] += 1;
        }
        for vertex in 0..count {
            starts[vertex + 1] += starts[vertex];
        }
        AdjacencyLists { starts, items }
    }

    pub(super) fn of(&self, vertex: usize) -> impl Iterator<Item = (usize, u64)> + use<'_> {
        self.items[self.starts[vertex]..self.starts[vertex + 1]]
            .iter()
            .map(|(index, weight)| (*index as usize, *weight))
    }
}

/// Sums by index, for many small lists in turn: clearing costs only as much as was added.
pub(super) struct Tally {
    sums: Vec<u64>,
    used: Vec<usize>,
}

impl Tally {
    pub(super) fn new(indexes: usize) -> Tally {
        Tally { sums: vec![0; indexes], used: Vec::new() }
    }

    /// Replaces the sums with those of these positive weights.
    pub(super) fn count(&mut self, weights: impl Iterator<Item = (usize, u64)>) {
        for index in self.used.drain(..) {
            self.sums[index] = 0;
        }
        for (index, weight) in weights {
            if self.sums[index] == 0 {
                self.used.push(index);
            }
            self.sums[index] += weight;
        }
    }

    pub(super) fn get(&self, index: usize) -> u64 {
        self.sums[index]
    }

    /// The indexes with a sum.
    pub(super) fn used(&self) -> impl Iterator<Item = usize> + use<'_> {
        self.used.iter().copied()
    }
}

/// Vertices are accounts, or clusters of them.
#[derive(Debug)]
pub(super) struct Graph {
    /// The load of each vertex: the transactions of its accounts.
    pub(super) loads: Vec<u64>,
    /// The other vertices that it trades with.
    pub(super) edges: AdjacencyLists,
    /// What it gains by being in a group: its accounts there need not move, and it may trade with keys there.
    pub(super) affinities: AdjacencyLists,
}

impl Graph {
    pub(super) fn len(&self) -> usize {
        self.loads.len()
    }

    /// Finds clusters with at most `limit` load, by label propagation (Raghavan and others, 2007). Returns the cluster
    /// of each vertex, and their number.
    ///
    /// A vertex joins the cluster with which it trades the most beyond chance. Without that penalty, which is
    /// modularity's, a hub would swallow everything.
    pub(super) fn cluster(&self, limit: u64) -> (Vec<u32>, usize) {
        const ROUNDS: usize = 5;
        let total = self.loads.iter().sum::<u64>() as f64;
        let mut labels: Vec<u32> = (0..self.len() as u32).collect();
        let mut loads = self.loads.clone();
        let mut tally = Tally::new(self.len());
        let mut order: Vec<usize> = (0..self.len()).collect();
        order.sort_by_key(|vertex| self.loads[*vertex]);
        for _ in 0..ROUNDS {
            let mut changed = 0;
            for vertex in order.iter().copied() {
                let old = labels[vertex] as usize;
                let load = self.loads[vertex];
                tally.count(self.edges.of(vertex).map(|(other, weight)| (labels[other] as usize, weight)));
                loads[old] -= load;
                let chance = (TRANSACTION * load) as f64 / total;
                let score = |label: usize| tally.get(label) as f64 - chance * loads[label] as f64;
                let fitting = tally.used().filter(|label| loads[*label] + load <= limit);
                let best = fitting.fold(old, |best, label| if score(label) > score(best) { label } else { best });
                loads[best] += load;
                labels[vertex] = best as u32;
                changed += usize::from(best != old);
            }
            if changed <= self.len() / 100 {
                break;
            }
        }

        // Renumber the remaining labels from 0.
        let mut numbers = vec![None; self.len()];
        let mut count = 0;
        for label in &mut labels {
            *label = *numbers[*label as usize].get_or_insert_with(|| {
                count += 1;
                count as u32 - 1
            });
        }
        (labels, count)
    }

    /// The graph whose `count` vertices are these clusters.
    pub(super) fn contract(&self, labels: &[u32], count: usize) -> Graph {
        let mut loads = vec![0; count];
        let mut edges = Vec::new();
        let mut affinities = Vec::new();
        for (vertex, label) in labels.iter().copied().enumerate() {
            loads[label as usize] += self.loads[vertex];
            let all = self.edges.of(vertex).map(|(other, weight)| Link { vertex: label, index: labels[other], weight });
            edges.extend(all.filter(|link| link.index != label));
            for (group, weight) in self.affinities.of(vertex) {
                affinities.push(Link { vertex: label, index: group as u32, weight });
            }
        }
        Graph { loads, edges: AdjacencyLists::new(count, edges), affinities: AdjacencyLists::new(count, affinities) }
    }
}

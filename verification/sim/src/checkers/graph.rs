//! A precedence graph of operations. Finds the smallest cycle, if there is one.
//!
//! Real time is represented by a chain of moments: an operation comes before the moment of its end, and after the last
//! moment before its start. These helper nodes keep the number of edges linear in the number of operations. Cycles are
//! reported without them, with a reason for each edge.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

/// The reason why an operation must come before the next one in a cycle.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EdgeReason {
    /// It ended before the next one began.
    RealTime,
    /// The next one saw its effect.
    Seen,
    /// It did not see the effect of the next one.
    NotSeen,
    /// It found a smaller value than the next one, of something that only grows.
    FoundLess,
    /// The next one overwrote its write.
    Overwritten,
    /// If the next one had come before it, it would not have been rejected.
    RejectedBefore,
    /// If it had come after the next one, that would not have been rejected.
    RejectedAfter,
}

impl fmt::Display for EdgeReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            EdgeReason::RealTime => "ended before the beginning of",
            EdgeReason::Seen => "was seen by",
            EdgeReason::NotSeen => "did not see",
            EdgeReason::FoundLess => "found less than",
            EdgeReason::Overwritten => "was written over by",
            EdgeReason::RejectedBefore => "was rejected, so it did not see",
            EdgeReason::RejectedAfter => "is why this was rejected:",
        })
    }
}

/// An operation or a helper in the graph.
pub type Node = usize;

/// When an operation ran, in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct Interval {
    pub begin: u64,
    /// `None` if its client never learned the result.
    pub end: Option<u64>,
}

/// A precedence graph: an edge means that one operation must come before another.
#[derive(Default)]
pub struct Graph {
    // `None` for a helper.
    names: Vec<Option<String>>,
    successors: Vec<Vec<(Node, EdgeReason)>>,
}

/// A cycle: each operation, with the reason why it must come before the next one. The last one comes before the first.
#[derive(Debug, Eq, PartialEq)]
pub struct Cycle(pub Vec<(String, EdgeReason)>);

impl fmt::Display for Cycle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, reason) in &self.0 {
            write!(f, "{name} {reason} ")?;
        }
        f.write_str(self.0.first().map_or("", |(name, _)| name))
    }
}

/// Maximum number of edges examined in the search for the smallest cycle. After that, the smallest one found so far is
/// reported.
const SEARCH_BUDGET: usize = 50_000_000;

impl Graph {
    pub fn add_operation(&mut self, name: String) -> Node {
        self.add(Some(name))
    }

    /// Adds a helper.
    pub fn add_helper(&mut self) -> Node {
        self.add(None)
    }

    fn add(&mut self, name: Option<String>) -> Node {
        self.names.push(name);
        self.successors.push(Vec::new());
        self.names.len() - 1
    }

    /// Adds an edge from `before` to `after`. If there are helpers between two operations, the reason of the first edge
    /// counts.
    pub fn add_edge(&mut self, before: Node, after: Node, reason: EdgeReason) {
        self.successors[before].push((after, reason));
    }

    /// Orders each operation after all that had ended when it began. A chain of helpers, one for each end, keeps the
    /// number of edges linear.
    pub fn add_real_time_edges(&mut self, intervals: &[(Node, Interval)]) {
        let mut ends: Vec<u64> = intervals.iter().filter_map(|(_, interval)| interval.end).collect();
        ends.sort_unstable();
        ends.dedup();
        let first = self.names.len();
        for index in 0..ends.len() {
            let moment = self.add_helper();
            if index > 0 {
                self.add_edge(moment - 1, moment, EdgeReason::RealTime);
            }
        }
        for (operation, Interval { begin, end }) in intervals {
            if let Some(end) = end {
                self.add_edge(*operation, first + ends.partition_point(|at| at < end), EdgeReason::RealTime);
            }
            let earlier_ends = ends.partition_point(|at| at < begin);
            if earlier_ends > 0 {
                self.add_edge(first + earlier_ends - 1, *operation, EdgeReason::RealTime);
            }
        }
    }

    /// The smallest cycle by number of operations; `None` if there is a serial order.
    pub fn smallest_cycle(&self) -> Option<Cycle> {
        let components = self.components();
        let mut sizes = vec![0usize; self.names.len()];
        for component in &components {
            sizes[*component] += 1;
        }
        let mut best: Option<Vec<Node>> = None;
        let mut budget = SEARCH_BUDGET;
        for start in (0..self.names.len()).filter(|node| self.names[*node].is_some()) {
            if sizes[components[start]] > 1 && budget > 0 {
                let longest = best.as_ref().map_or(usize::MAX, |best| self.length(best));
                best = self.shortest(start, &components, longest, &mut budget).or(best);
            }
        }
        best.map(|path| self.describe_cycle(&path))
    }

    fn length(&self, path: &[Node]) -> usize {
        path.iter().filter(|node| self.names[**node].is_some()).count()
    }

    /// The strongly connected component of each node, using Tarjan's algorithm without recursion.
    fn components(&self) -> Vec<usize> {
        const NEW: usize = usize::MAX;
        let count = self.names.len();
        let mut order = vec![NEW; count];
        let mut low = vec![0; count];
        let mut component = vec![NEW; count];
        let mut open = Vec::new();
        let mut next = 0;
        let mut found = 0;
        for root in 0..count {
            if order[root] != NEW {
                continue;
            }
            // The stack of the depth-first search: each node with the index of its next edge.
            let mut path: Vec<(Node, usize)> = vec![(root, 0)];
            while let Some((node, edge)) = path.last_mut() {
                let node = *node;
                if *edge == 0 {
                    order[node] = next;
                    low[node] = next;
                    next += 1;
                    open.push(node);
                }
                if let Some((target, _)) = self.successors[node].get(*edge) {
                    *edge += 1;
                    if order[*target] == NEW {
                        path.push((*target, 0));
                    } else if component[*target] == NEW {
                        low[node] = low[node].min(order[*target]);
                    }
                    continue;
                }
                path.pop();
                if let Some((parent, _)) = path.last() {
                    low[*parent] = low[*parent].min(low[node]);
                }
                // The node reaches no open node that was visited before it, so it is the root of a component.
                if low[node] == order[node] {
                    while let Some(member) = open.pop() {
                        component[member] = found;
                        if member == node {
                            break;
                        }
                    }
                    found += 1;
                }
            }
        }
        component
    }

    /// The shortest path from `start` back to itself within its component, with fewer than `longest` operations.
    fn shortest(&self, start: Node, components: &[usize], longest: usize, budget: &mut usize) -> Option<Vec<Node>> {
        let mut distance = BTreeMap::from([(start, Reached { steps: 1, previous: start })]);
        let mut queue = VecDeque::from([(start, 1usize)]);
        while let Some((node, steps)) = queue.pop_front() {
            if distance[&node].steps < steps {
                continue; // A shorter path was found meanwhile.
            }
            for (target, _) in &self.successors[node] {
                *budget = budget.saturating_sub(1);
                if *target == start {
                    return Some(path_between(&distance, start, node));
                }
                let is_operation = self.names[*target].is_some();
                let length = steps + usize::from(is_operation);
                let known = distance.get(target).map_or(usize::MAX, |known| known.steps);
                if components[*target] != components[start] || length >= longest.min(known) || *budget == 0 {
                    continue;
                }
                distance.insert(*target, Reached { steps: length, previous: node });
                if is_operation {
                    queue.push_back((*target, length));
                } else {
                    // A helper adds no length, so it goes first and the queue stays sorted.
                    queue.push_front((*target, length));
                }
            }
        }
        None
    }

    fn describe_cycle(&self, path: &[Node]) -> Cycle {
        let mut cycle = Vec::new();
        for (index, node) in path.iter().enumerate() {
            let Some(name) = &self.names[*node] else { continue };
            let next = path[(index + 1) % path.len()];
            let reason = self.successors[*node].iter().find(|(target, _)| *target == next);
            cycle.push((name.clone(), reason.map_or(EdgeReason::RealTime, |(_, reason)| *reason)));
        }
        Cycle(cycle)
    }
}

/// The last edge of the shortest known path to a node.
struct Reached {
    /// The operations on the path; helpers do not count.
    steps: usize,
    previous: Node,
}

fn path_between(distance: &BTreeMap<Node, Reached>, start: Node, last: Node) -> Vec<Node> {
    let mut path = vec![last];
    let mut node = last;
    while node != start {
        node = distance[&node].previous;
        path.push(node);
    }
    path.reverse();
    path
}

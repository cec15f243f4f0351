//! Detects two processes that run as one node, such as a copy of a data directory beside its original. Both would
//! vote as the same replicas, each without knowing what the other has promised.
//!
//! Every process names itself in its Hello, and a node listens only to the one that called last. After a restart, the
//! old process stays away. If two come back after being replaced, both are alive, and both are refused until one of
//! them has stopped calling. No clock has to be right for this.

use std::collections::BTreeMap;

use drachma_protocol::ids::{NodeId, ProcessId};
use drachma_protocol::time::{Span, Time};

/// Time without a Hello after which a refused process counts as stopped. Its links try again at least twice a second.
const STOPPED_AFTER: Span = Span::from_millis(3_000);
/// Maximum number of processes that are remembered for one node.
const MAX_PROCESSES: usize = 8;

/// The processes that have recently called as each node.
#[derive(Debug, Default)]
pub(crate) struct PeerProcesses(BTreeMap<NodeId, Vec<Process>>);

#[derive(Debug)]
struct Process {
    id: ProcessId,
    // The time of its last Hello.
    last_hello: Time,
    // Whether it has called again after another process had replaced it.
    has_returned: bool,
}

/// What a Hello means for the connections of its node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ProcessVerdict {
    /// It is the process that called last, or the first one.
    Same,
    /// It replaces another process, whose connections must be closed.
    Successor,
    /// Several processes are alive. All connections must be closed, and the caller refused.
    Duplicate,
}

impl PeerProcesses {
    /// Records the Hello of a process that is known to be allowed to speak for `node`.
    pub(crate) fn on_hello(&mut self, node: NodeId, id: ProcessId, now: Time) -> ProcessVerdict {
        // In the order of their last calls.
        let known = self.0.entry(node).or_default();
        let is_successor = known.last().is_some_and(|last| last.id != id);
        let before = known.iter().position(|process| process.id == id).map(|at| known.remove(at));
        let has_returned = before.is_some_and(|before| before.has_returned || is_successor);
        known.retain(|process| now.since(process.last_hello) < STOPPED_AFTER);
        known.drain(..known.len().saturating_sub(MAX_PROCESSES - 1));
        known.push(Process { id, last_hello: now, has_returned });
        match known.iter().filter(|process| process.has_returned).count() {
            2.. => ProcessVerdict::Duplicate,
            _ if is_successor => ProcessVerdict::Successor,
            _ => ProcessVerdict::Same,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ProcessVerdict::{Duplicate, Same, Successor};
    use super::*;

    /// The verdicts on the Hellos of processes of one node, each with its time in milliseconds.
    fn verdicts<const N: usize>(hellos: [(u128, u64); N]) -> [ProcessVerdict; N] {
        let mut processes = PeerProcesses::default();
        hellos.map(|(id, ms)| processes.on_hello(NodeId(2), ProcessId(id), Time(0) + Span::from_millis(ms)))
    }

    #[test]
    fn restarts_are_never_refused_even_with_a_late_hello() {
        assert_eq!(verdicts([(1, 0), (1, 1), (2, 2), (3, 3), (3, 4)]), [Same, Same, Successor, Successor, Same]);
        assert_eq!(verdicts([(2, 0), (1, 1), (2, 20), (2, 21)]), [Same, Successor, Successor, Same]);
    }

    #[test]
    fn two_processes_of_one_node_are_refused_until_one_is_gone() {
        let hellos =
            [(1, 0), (2, 60_000), (1, 60_020), (2, 60_040), (1, 60_060), (2, 60_080), (1, 63_000), (1, 63_080)];
        assert_eq!(verdicts(hellos), [Same, Successor, Successor, Successor, Duplicate, Duplicate, Duplicate, Same]);
    }

    #[test]
    fn three_processes_of_one_node_are_detected() {
        assert_eq!(verdicts([(1, 0), (2, 1), (3, 2), (1, 3), (2, 4), (3, 5)])[4..], [Duplicate, Duplicate]);
    }

    #[test]
    fn the_remembered_processes_of_a_node_are_bounded() {
        let mut processes = PeerProcesses::default();
        for id in 0..100 {
            assert_ne!(processes.on_hello(NodeId(2), ProcessId(id), Time(0)), Duplicate);
        }
        assert_eq!(processes.0[&NodeId(2)].len(), MAX_PROCESSES);
    }
}

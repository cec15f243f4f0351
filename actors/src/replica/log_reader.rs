//! Reads entries that are no longer in memory back from the disk: to apply them, for another replica, or for an
//! operator.

use std::collections::VecDeque;
use std::ops::Range;

use drachma_protocol::ids::{NodeId, Origin, Slot};

use super::acceptor::Acceptor;
use super::executor::Executor;
use crate::paxos::PART_BYTES;
use crate::role::{Effect, Effects};

/// The reads in progress. Their results arrive in the order of the requests.
#[derive(Clone, Debug, Default)]
pub(super) struct LogReader {
    reads: VecDeque<Read>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
struct Read {
    from: Slot,
    purpose: Purpose,
}

/// What to do with the entries of a read.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Purpose {
    Apply,
    /// Send them to another replica.
    Send {
        node: NodeId,
        is_filling_hole: bool,
    },
    /// Show them to an operator.
    Show(Origin),
}

impl LogReader {
    /// Begins to read the entries before `until`, or as many as fit into one part.
    pub(super) fn read(&mut self, purpose: Purpose, from: Slot, until: Slot, effects: &mut Effects) {
        self.read_up_to(PART_BYTES, purpose, from..until, effects);
    }

    /// Begins to read as many of these entries as fit `bytes`, but at least one.
    pub(super) fn read_up_to(&mut self, bytes: usize, purpose: Purpose, slots: Range<Slot>, effects: &mut Effects) {
        let Range { start: from, end: until } = slots;
        assert!(from < until, "at least one entry is requested");
        self.reads.push_back(Read { from, purpose });
        effects.push(Effect::Fetch { from, until, bytes });
    }

    /// Reads the next entries to apply, so that the disk works while the backlog is applied.
    pub(super) fn read_ahead(&mut self, acceptor: &Acceptor, executor: &Executor, effects: &mut Effects) {
        let from = executor.end();
        if executor.wants_refill(acceptor) && !self.reads.contains(&Read { from, purpose: Purpose::Apply }) {
            self.read(Purpose::Apply, from, acceptor.log().start(), effects);
        }
    }

    /// Ends the oldest read, whose result begins at `start`.
    pub(super) fn finish(&mut self, start: Slot) -> Purpose {
        let read = self.reads.pop_front().expect("the shell only returns requested entries");
        assert_eq!(start, read.from, "results arrive in the order of the requests");
        read.purpose
    }

    pub(super) fn in_progress(&self) -> usize {
        self.reads.len()
    }

    pub(super) fn is_reading_for(&self, node: NodeId) -> bool {
        self.reads.iter().any(|read| matches!(read.purpose, Purpose::Send { node: to, .. } if to == node))
    }
}

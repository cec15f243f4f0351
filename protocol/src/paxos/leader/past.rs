//! Detects forks: replicas of one group with different chosen entries.
//!
//! An old copy of a disk and a replica that was down can elect a leader while all replicas that know better are away. That
//! leader lacks acknowledged entries, and chooses others in their place. No protocol can prevent this, but it shows when such
//! a replica returns: the marks and lineages in promises and requests for entries contradict each other
//! ([`crate::wal::lineage`]). Then neither side gets entries from the other, the returning replica does not count, and the
//! leader serves no reads and no writes until an operator has replaced or removed that replica.
//!
//! Only chosen entries are compared, so a deposed leader or a lagging replica raises no alarm.

use std::collections::BTreeMap;

use crate::ids::{NodeId, ReplicaId, Slot};
use crate::message::paxos::Evidence;
use crate::paxos::memory::Memory;
use crate::planted::{Bug, planted};
use crate::role::{Effects, Event};
use crate::wal::lineage::{Lineage, LogMark};
use crate::wal::record::Remembered;

/// What a leader role knows about its group's past.
#[derive(Clone, Debug, Default)]
pub(super) struct Past {
    // The other replicas' acknowledged lengths.
    pub(super) memory: Memory,
    // The last leaders among the own replica's applied entries.
    pub(super) lineage: Lineage,
    // The nodes with other chosen entries, each with the replicas that had acknowledged these.
    forks: BTreeMap<NodeId, Vec<ReplicaId>>,
}

impl Past {
    /// Compares the chosen entries in a node's promise with the own ones, and returns whether they fit. `applied` must not
    /// exceed the own applied length, unless no leadership begins in between.
    pub(super) fn compare(&mut self, node: NodeId, evidence: &Evidence, applied: Slot, effects: &mut Effects) -> bool {
        let lacks = |mark: LogMark| self.lineage.contradicts(applied, mark);
        let is_lacked = |own: LogMark| evidence.lineage.contradicts(Slot(0), own);
        let forks = evidence.mark.is_some_and(lacks) || self.lineage.mark(applied).is_some_and(is_lacked);
        if planted!(Bug::OldCopyVotes => true, else !forks) {
            self.forks.remove(&node);
            return true;
        }
        let has_lost = |row: &&Remembered| {
            let mark = evidence.mark.filter(|mark| mark.leadership.ballot == row.ballot);
            mark.is_some_and(|mark| !self.lineage.contains(LogMark { length: row.length.min(mark.length), ..mark }))
        };
        let losers = evidence.remembered.iter().filter(has_lost).map(|row| row.replica).collect();
        if self.forks.insert(node, losers).is_none() {
            let detail = format!(
                "the logs of {node} and of this node have diverged, because a node started from an old copy of its disk: keep \
                 all data directories of the group"
            );
            effects.note(Event::Fork, detail);
        }
        false
    }

    /// The nodes with other chosen entries.
    pub(super) fn forked(&self) -> impl Iterator<Item = NodeId> {
        self.forks.keys().copied()
    }

    /// Whether there are any.
    pub(super) fn is_forked(&self) -> bool {
        !self.forks.is_empty()
    }

    /// Whether a replica had acknowledged entries that only those nodes have.
    pub(super) fn had_more(&self, replica: ReplicaId) -> bool {
        self.forks.values().any(|losers| losers.contains(&replica))
    }

    /// Forgets the forks of all other nodes.
    pub(super) fn keep(&mut self, is_kept: impl Fn(NodeId) -> bool) {
        self.forks.retain(|node, _| is_kept(*node));
    }
}

//! Holes in the replica's own log: chosen entries that its disk has lost.
//!
//! They do not affect its vote, because a promise has no chosen entries, and a candidate waits until it has them from
//! somewhere. The replica applies its log up to a hole. There it counts as [restoring](super::restore): it gets the
//! entries from another replica and applies them without writing them, or installs that replica's snapshot. Meanwhile
//! it serves the entries around the hole. None of this needs a leader. After the last hole it takes a snapshot, which
//! makes the repair durable.
//!
//! A witness applies nothing, so its holes stay until it deletes these entries.

use std::collections::BTreeMap;
use std::ops::Range;

use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::log::record::LogDamage;
use drachma_protocol::message::damage::{DamageStatus, Hole};
use drachma_protocol::planted::planted;

use crate::replica::acceptor::Acceptor;
use crate::replica::common::Common;

/// The damage of the log. Whatever lies before the log's start is repaired.
#[derive(Clone, Debug)]
pub(super) struct Holes {
    damage: LogDamage,
}

/// The responses of nodes that lack an entry, numbered in order of arrival.
#[derive(Clone, Debug, Default)]
pub(super) struct Refusals {
    count: u64,
    by_node: BTreeMap<NodeId, RefusalNumbers>,
}

#[derive(Clone, Debug)]
struct RefusalNumbers {
    first: u64,
    last: u64,
}

impl Refusals {
    pub(super) fn record(&mut self, node: NodeId) {
        self.count += 1;
        self.by_node.entry(node).or_insert(RefusalNumbers { first: self.count, last: 0 }).last = self.count;
    }

    /// Whether each node has refused again after all had refused once. A single round proves nothing: n2 refuses, gets
    /// the entry from n3, and then n3 is damaged and refuses.
    pub(super) fn are_from_all(&self, nodes: &[NodeId]) -> bool {
        let all: Option<Vec<&RefusalNumbers>> = nodes.iter().map(|node| self.by_node.get(node)).collect();
        all.is_some_and(|all| all.iter().all(|one| all.iter().all(|other| one.last > other.first)))
    }
}

impl Holes {
    pub(super) fn new(damage: LogDamage) -> Holes {
        Holes { damage }
    }

    /// Adds damage to a log that begins at `start`.
    pub(super) fn add(&mut self, damage: LogDamage, start: Slot) {
        let holes = &mut self.damage.holes;
        holes.extend(damage.holes);
        holes.retain(|hole| hole.end > start);
        holes.sort_unstable_by_key(|hole| hole.start);
        // Merge holes that overlap or touch.
        holes.dedup_by(|next, hole| {
            let overlaps = next.start <= hole.end;
            hole.end = if overlaps { hole.end.max(next.end) } else { hole.end };
            overlaps
        });
        self.damage.until = self.damage.until.max(damage.until);
    }

    /// Whether a log that begins at `start` would be free of damage if it began at `slot`.
    pub(super) fn are_repaired_at(&self, slot: Slot, start: Slot) -> bool {
        start < self.damage.until && self.damage.until <= slot
    }

    fn open(&self, start: Slot) -> impl Iterator<Item = Range<Slot>> {
        self.damage.holes.iter().filter(move |hole| hole.end > start).map(move |hole| hole.start.max(start)..hole.end)
    }

    /// The length up to which the replica has all chosen entries on its disk. Witnesses delete what every full replica
    /// has, so counting a hole could delete its last copy.
    pub(super) fn intact_chosen_length(&self, acceptor: &Acceptor) -> Slot {
        let chosen = acceptor.written_chosen();
        let first = self.open(acceptor.disk_start()).next();
        planted!(Bug::KeptBeyondHole => chosen, else first.map_or(chosen, |hole| hole.start.min(chosen)))
    }

    /// The open damage of the log. `lost` is an entry that no member has. The node counts the damaged files.
    pub(super) fn status(
        &self,
        applied: Slot,
        lost: Option<Slot>,
        acceptor: &Acceptor,
        common: &Common,
    ) -> DamageStatus {
        let mut status = DamageStatus::default();
        for slots in self.open(acceptor.disk_start()) {
            let is_covered = slots.end <= applied || common.is_witness();
            let hole = Hole { is_covered, ..Hole::range("log entries", slots.start.0..slots.end.0) };
            status.add(hole.lost_if(lost.is_some_and(|lost| slots.contains(&lost))));
        }
        let tail = acceptor.tail_status();
        if tail.lost_tail || tail.majority_lost_tail {
            status.add(Hole::whole("the end of the log").lost_if(tail.majority_lost_tail));
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_lost_only_after_a_second_round_of_refusals() {
        let nodes = [NodeId(2), NodeId(3)];
        let mut refusals = Refusals::default();
        let mut after = |node: u16| {
            refusals.record(NodeId(node));
            refusals.are_from_all(&nodes)
        };
        assert_eq!([2, 2, 3, 3, 2].map(&mut after), [false, false, false, false, true]);
        assert!(Refusals::default().are_from_all(&[]), "a group of one has nobody to ask");
    }
}

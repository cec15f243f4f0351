//! Holes in the replica's own log: chosen entries that its disk has lost.
//!
//! They do not affect its vote, because a promise has no chosen entries, and a candidate waits until it has them from
//! somewhere. The replica applies its log up to a hole. There it counts as [restoring](super::restore): it gets the
//! entries from another replica and applies them without writing them, or installs that replica's snapshot. Meanwhile
//! it serves the entries around the hole. None of this needs a leader. After the last hole it takes a snapshot, which
//! makes the repair durable.
//!
//! A witness applies nothing, so its holes stay until it deletes these entries.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::log::record::LogDamage;
use drachma_protocol::message::damage::{DamageStatus, Hole};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::planted::planted;

use super::Replica;

/// The damage of the log. Whatever lies before the log's start is repaired.
#[derive(Clone, Debug, Default)]
pub(super) struct Holes {
    damage: LogDamage,
    // The last entry that could not be read back for applying, and the nodes that have said that they lack it, too.
    needed: Option<(Slot, Refusals)>,
}

/// The responses of nodes that lack an entry. They are numbered in order of arrival, and the numbers of each node's
/// first and last one are kept.
#[derive(Clone, Debug, Default)]
struct Refusals {
    count: u64,
    by_node: BTreeMap<NodeId, (u64, u64)>,
}

impl Refusals {
    fn record(&mut self, node: NodeId) {
        self.count += 1;
        let (_, last) = self.by_node.entry(node).or_insert((self.count, 0));
        *last = self.count;
    }

    /// Whether each node has refused again after all had refused once. A single round proves nothing: n2 refuses, gets
    /// the entry from n3, and then n3 is damaged and refuses.
    fn are_from_all(&self, nodes: &[NodeId]) -> bool {
        let all: Option<Vec<(u64, u64)>> = nodes.iter().map(|node| self.by_node.get(node).copied()).collect();
        all.is_some_and(|all| all.iter().all(|(_, last)| all.iter().all(|(first, _)| last > first)))
    }
}

impl Holes {
    pub(super) fn new(damage: LogDamage) -> Holes {
        Holes { damage, ..Holes::default() }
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

    /// Records that the disk could not return the next entry to apply.
    pub(super) fn on_unreadable(&mut self, slot: Slot, start: Slot) {
        self.add(LogDamage { holes: Vec::from([slot..slot.next()]), until: slot.next() }, start);
        self.needed = Some((slot, Refusals::default()));
    }

    /// The next entry to apply is before the log's start, because the snapshot is lost.
    pub(super) fn on_before_start(&mut self, slot: Slot) {
        if !self.needs(slot) {
            self.needed = Some((slot, Refusals::default()));
        }
    }

    /// Whether this entry must come from another replica.
    pub(super) fn needs(&self, slot: Slot) -> bool {
        self.needed.as_ref().is_some_and(|(needed, _)| *needed == slot)
    }

    /// A node has said that it lacks an entry. Returns whether that is the needed one.
    pub(super) fn on_refused(&mut self, node: NodeId, slot: Slot) -> bool {
        match &mut self.needed {
            Some((needed, refusals)) if *needed == slot => {
                refusals.record(node);
                true
            }
            _ => false,
        }
    }

    /// A node has offered a snapshot, so earlier refusals are outdated.
    pub(super) fn on_offer(&mut self) {
        if let Some((_, refusals)) = &mut self.needed {
            *refusals = Refusals::default();
        }
    }

    /// Whether a log that begins at `start` would be free of damage if it began at `slot`.
    pub(super) fn are_repaired_at(&self, slot: Slot, start: Slot) -> bool {
        start < self.damage.until && self.damage.until <= slot
    }

    fn open(&self, start: Slot) -> impl Iterator<Item = Range<Slot>> {
        self.damage.holes.iter().filter(move |hole| hole.end > start).map(move |hole| hole.start.max(start)..hole.end)
    }
}

/// The length up to which the replica has all chosen entries on its disk. Witnesses delete what every full replica has,
/// so counting a hole could delete its last copy.
pub(super) fn intact_chosen_length(replica: &Replica) -> Slot {
    let chosen = replica.acceptor.written_chosen();
    let first = replica.learner.holes.open(replica.snapshots.start()).next();
    planted!(Bug::KeptBeyondHole => chosen, else first.map_or(chosen, |hole| hole.start.min(chosen)))
}

/// The nodes to ask for chosen entries. The members that were applied before a hole may be long gone, so those in the
/// map count, too.
pub(super) fn sources(replica: &Replica) -> Vec<NodeId> {
    let mut nodes: BTreeSet<NodeId> = replica.common.others().collect();
    if replica.is_restoring() {
        nodes.extend(replica.learner.rows.mapped.iter().flat_map(GroupFact::nodes));
    }
    nodes.into_iter().filter(|node| *node != replica.common.config.node).collect()
}

/// Whether no member has the next entry to apply, or a state after it.
pub(super) fn is_lost(replica: &Replica) -> bool {
    let Some((slot, refused)) = &replica.learner.holes.needed else { return false };
    if *slot != replica.executor.end() || !replica.transfer.is_idle() {
        return false;
    }
    // Only the present members count, because a former one may never respond. The map may lag, and the entries from the
    // hole on may have admitted a node that was joining.
    let newest = replica.learner.rows.newest_members(&replica.executor.ledger, &replica.common.config);
    let members = |fact: GroupFact| [fact.voters, fact.joining, fact.read_only].concat();
    let mut members = newest.map_or_else(|| sources(replica), members);
    members.extend(replica.common.leader_node());
    members.retain(|node| *node != replica.common.config.node);
    refused.are_from_all(&members)
}

/// The open damage of the log. The node counts the damaged files.
pub(super) fn status(replica: &Replica) -> DamageStatus {
    let holes = &replica.learner.holes;
    let applied = replica.executor.ledger.applied();
    let is_lost = is_lost(replica);
    let mut status = DamageStatus::default();
    for slots in holes.open(replica.snapshots.start()) {
        let is_covered = slots.end <= applied || replica.common.is_witness();
        let hole = Hole { is_covered, ..Hole::range("log entries", slots.start.0..slots.end.0) };
        status.add(hole.lost_if(is_lost && slots.contains(&applied)));
    }
    let tail = replica.acceptor.tail_status();
    if tail.lost_tail || tail.majority_lost_tail {
        status.add(Hole::whole("the end of the log").lost_if(tail.majority_lost_tail));
    }
    status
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

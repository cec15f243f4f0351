//! An operator who replaces lost disks and has the new ones admitted.
//!
//! Until its group has admitted it, a new disk counts for nothing, and the node stays damaged. It is as good as any other once
//! every majority of the voters has a replica that knows of the admission, which is when a leader tells the operator. So
//! another disk may be damaged then.
//!
//! The operator makes mistakes. One is to replace a good disk, and to put it back when the new one is about to be
//! admitted, or has been. The old disk has everything that it ever acknowledged, but it belongs to a group only until
//! that group has replaced it (hazard S24). Such a node counts as damaged until it has a new disk again.
//!
//! The other is to restore an old copy of a disk. The node has then forgotten everything accepted and promised since,
//! and its groups must notice. It counts as damaged until they have removed it and admitted it again. No other node may
//! remember what it acknowledged last, so this is done only if every other member has stored on its disk that this node
//! had more. No other node may be removed.

use std::collections::BTreeMap;

use drachma_protocol::ids::{Ballot, DirectoryId, GroupId, NodeId, ReplicaId, Slot};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::operator::{OperatorCall, ReplaceDiskCall};
use drachma_protocol::model::{Member, Members};
use drachma_protocol::wal::record::Recovered;

use super::census::Group;
use super::damage::RETRY;
use super::{Event, World};
use crate::checkers::Class;
use crate::coverage::Kind;
use crate::disk::{Crash, Disk};
use crate::draw::{exponential, pick};
use crate::faults::Point;
use crate::trace_event::TraceEvent;

/// How long a node that has applied the admission of a new disk stays down, so that no other node knows of it: mean in
/// microseconds.
const ABSENCE: u64 = 1_000_000;

impl World<'_> {
    /// The operator checks the disks and repairs one.
    pub(super) fn on_repair(&mut self) {
        let Some(mean) = self.swarm.repairs.filter(|_| !self.healed) else { return };
        let pause = 1 + exponential(&mut self.rng, mean);
        self.at(self.now + pause, Event::Repair);
        for node in 0..self.nodes.len() {
            self.on_recovery(node);
        }
        let mut broken: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].damaged).collect();
        broken.retain(|node| self.nodes[*node].lost || self.nodes[*node].is_up());
        if broken.is_empty() {
            // A script defines its faults itself.
            return if self.scripted.is_none() {
                self.make_a_mistake()
            };
        }
        let node = pick(&mut self.rng, &broken);
        if self.nodes[node].lost || self.nodes[node].old_disk {
            self.crash(node, Crash::Kill, RETRY);
            return drop(self.replace_disk(node));
        }
        let id = self.nodes[node].id;
        let strange: Vec<GroupId> = self
            .census
            .open()
            .filter(|it| it.voters().contains(&id) && !self.admits(it.id(), id))
            .map(|it| it.id())
            .collect();
        if !strange.is_empty() {
            let group = pick(&mut self.rng, &strange);
            self.request_disk_replacement(id, group);
        }
    }

    /// Gives a node that is down a new, formatted disk and schedules its start; returns the old disk.
    fn replace_disk(&mut self, node: usize) -> (DirectoryId, Disk) {
        let map = self.map_for_new_disk(self.nodes[node].id);
        let host = &mut self.nodes[node];
        let directory = DirectoryId(u128::from(host.rng.next_u64()) | 1 << 100);
        let disk = Disk::new(host.disk.cluster(), host.id, directory, &[], map);
        let old = (std::mem::replace(&mut host.directory, directory), std::mem::replace(&mut host.disk, disk));
        host.lost = false;
        host.rotten = false;
        host.old_disk = false;
        host.spare = None;
        host.copy = None;
        host.outdated = BTreeMap::new();
        let id = host.id;
        self.count(Kind::Damage, "disk replaced");
        self.trace.event(self.now, b"replaced", || TraceEvent::Node(id, "gets a new disk", String::new()));
        self.start_later(node);
        old
    }

    /// Makes a mistake now and then, if the groups of a node can tolerate it.
    fn make_a_mistake(&mut self) {
        let node = self.rng.below(self.nodes.len() as u64) as usize;
        if !self.rng.chance(20) || !self.nodes[node].is_up() || !self.may_damage(node) {
            return;
        }
        match self.rng.below(3) {
            0 => self.mistake_a_disk(node),
            _ => self.use_a_copy(node),
        }
    }

    /// Restores an old copy of a disk, if there is one that the groups must notice; otherwise makes a copy.
    fn use_a_copy(&mut self, node: usize) {
        let noticed = (0..self.nodes.len()).find_map(|node| Some((node, self.must_notice(node)?)));
        let (node, outdated) = noticed.unwrap_or((node, BTreeMap::new()));
        self.crash(node, Crash::Kill, RETRY);
        let host = &mut self.nodes[node];
        if host.is_up() || host.disk.is_maybe_truncated() || !host.wounds().is_empty() {
            return;
        }
        let id = host.id;
        if outdated.is_empty() {
            host.copy = Some(host.disk.copy());
            return self.count(Kind::Damage, "disk copied");
        }
        let Some(mut copy) = host.copy.take() else { return };
        self.prevent_founding(id, &mut copy.map);
        let host = &mut self.nodes[node];
        copy.share_wounds(&host.disk);
        host.disk = copy;
        host.damaged = true;
        host.outdated = outdated;
        host.outdated_in_doubt.clear();
        self.count(Kind::Damage, "old copy put back");
        self.trace.event(self.now, b"copy", || TraceEvent::Node(id, "gets an old copy of its disk", String::new()));
    }

    /// The groups that must notice if a node is restored from the copy of its disk, with its replica id in the copy.
    /// Nothing if there is none, or if some other member might not know that it had more.
    fn must_notice(&self, node: usize) -> Option<BTreeMap<GroupId, ReplicaId>> {
        let host = &self.nodes[node];
        let copy = host.copy.as_ref().filter(|_| host.is_up() && self.may_damage(node) && !self.is_hurt(node))?;
        let mut outdated = BTreeMap::new();
        // Members that were added since have never known it, and removed ones may not know that they are.
        let is_unchanged = |group: &Group| {
            let version = copy.map.group(group.id()).map(|fact| fact.version);
            !group.is_closed && group.is_steady() && version == group.members.as_ref().map(|members| members.last)
        };
        if copy.hosted() != host.disk.hosted() || !self.groups_with(host.id).all(is_unchanged) {
            return None;
        }
        // The copy may have more than was acknowledged at its time. In an idle group, that may be all there is.
        let recovered = copy.copy().start().ok()?;
        for group in self.groups_with(host.id).map(Group::id) {
            let now = host.disk.acknowledged(group)?;
            let then = recovered.get(&group)?;
            if (now.promise, reached(now)) == (then.promise, reached(then)) {
                continue;
            }
            let replica = self.replica_of(group, host.id)?;
            let knows = |other: &NodeId| {
                let known = self.index_of(*other).and_then(|other| self.nodes[other].disk.acknowledged(group));
                known.is_some_and(|known| {
                    let mut rows = known.remembered.iter().filter(|row| row.replica == replica);
                    reached(known) > reached(then) && rows.any(|row| (row.ballot, row.length) > reached(then))
                })
            };
            if !self.census.voters(group).iter().filter(|other| **other != host.id).all(knows) {
                return None;
            }
            outdated.insert(group, replica);
        }
        Some(outdated).filter(|outdated| !outdated.is_empty())
    }

    /// A node that runs on an old copy of its disk, and a group that has not noticed.
    ///
    /// A group need not notice a copy whose log is also possibly truncated. That replica itself says that it may have
    /// lost promises and entries, so a shorter log contradicts nothing, and it is in no quorum until a leader has
    /// synchronised it. The planted bug `old-copy-votes` shows that other copies must still be noticed.
    pub(super) fn unnoticed(&self) -> Option<(NodeId, GroupId)> {
        for node in self.nodes.iter().filter(|node| self.healthy.contains(&node.id)) {
            for (group, replica) in &node.outdated {
                if self.replica_of(*group, node.id) == Some(*replica) && !node.outdated_in_doubt.contains(group) {
                    return Some((node.id, *group));
                }
            }
        }
        None
    }

    /// Replaces a good disk by mistake.
    fn mistake_a_disk(&mut self, node: usize) {
        self.count(Kind::Damage, "good disk taken out");
        self.crash(node, Crash::Kill, RETRY);
        self.nodes[node].damaged = true;
        let old = self.replace_disk(node);
        self.nodes[node].spare = Some(old);
    }

    /// Puts back a disk that was taken out of a node.
    pub(super) fn put_back(&mut self, node: usize) {
        let is_bearable = self.nodes[node].damaged || self.may_damage(node);
        if self.healed || self.nodes[node].spare.is_none() || !is_bearable {
            return;
        }
        self.crash(node, Crash::Kill, RETRY);
        let host = &mut self.nodes[node];
        let Some((directory, mut disk)) = host.spare.take() else { return };
        self.prevent_founding(self.nodes[node].id, &mut disk.map);
        let host = &mut self.nodes[node];
        host.directory = directory;
        host.disk = disk;
        host.damaged = true;
        host.rotten = false;
        host.lost = false;
        host.old_disk = true;
        host.copy = None;
        let id = host.id;
        self.count(Kind::Damage, "old disk put back");
        self.trace.event(self.now, b"put back", || TraceEvent::Node(id, "gets its old disk back", String::new()));
        self.start_later(node);
    }

    fn request_disk_replacement(&mut self, node: NodeId, group: GroupId) {
        let nodes = self.census.voters(group);
        let known = self.leaders.get(&group).copied().filter(|_| self.rng.chance(90));
        let leader = known.unwrap_or_else(|| pick(&mut self.rng, &nodes));
        // Sometimes the operator names the wrong node.
        let node = if self.rng.chance(10) { pick(&mut self.rng, &self.swarm.shape.nodes()) } else { node };
        let call = Call::Operator(OperatorCall::ReplaceDisk(ReplaceDiskCall { node }));
        let correlation = self.rng.next_u64();
        self.ask(self.swarm.client_count + 1, leader, correlation, &Request { group, call });
    }

    /// Whether a group has the replica on a node among its voters.
    pub(super) fn admits(&self, group: GroupId, node: NodeId) -> bool {
        match self.census.members(group) {
            Some(members) => members.voter(node).is_some_and(|member| self.holds(group, member)),
            // The first leader of an added group accepts any replica on a founder's node.
            None => self.census.get(group).is_some_and(|group| {
                let is_bound = self.index_of(node).is_some_and(|node| !self.nodes[node].replaced());
                group.voters().contains(&node) && (is_bound || !group.is_first)
            }),
        }
    }

    /// Whether a member's replica is on the disk of its node.
    pub(super) fn holds(&self, group: GroupId, member: &Member) -> bool {
        self.index_of(member.node)
            .is_some_and(|node| self.nodes[node].disk.incarnation(group) == Some(member.incarnation))
    }

    /// The replica id of a node in an open group, if it is a voter that is trusted.
    fn replica_of(&self, group: GroupId, node: NodeId) -> Option<ReplicaId> {
        let members = self.census.get(group).filter(|group| !group.is_closed)?.members.as_ref()?;
        members.voter(node).filter(|member| !member.incarnation.is_vacant()).map(|member| member.replica)
    }

    /// Checks that new members dismiss no node with a good disk.
    pub(super) fn judge_dismissals(&mut self, group: GroupId, members: &Members) {
        let is_good = |member: &&Member| self.nodes.iter().any(|node| node.id == member.node && !node.damaged);
        let dismissed = members.voters.iter().filter(|member| member.incarnation.is_vacant()).find(is_good);
        if let Some(Member { node, .. }) = dismissed {
            let text = format!("{group} has dismissed {node}, whose disk has all that it ever had");
            self.fail("members", Class::Safety, text);
        }
    }

    /// May put back a disk that a group has just replaced; the replica on node `first` is the first to know.
    pub(super) fn tempt_with_old_disk(&mut self, first: usize, group: GroupId) {
        let admitted = |node: &usize| self.nodes[*node].spare.is_some() && self.admits(group, self.nodes[*node].id);
        let Some(node) = (0..self.nodes.len()).find(admitted) else { return };
        match self.rng.below(4) {
            0 => self.at(self.now, Event::PutBack { node }),
            1 => {
                let later = exponential(&mut self.rng, self.swarm.mean_length);
                self.at(self.now + later, Event::PutBack { node });
            }
            // The other nodes do not know yet that the change is chosen, and will not for a while.
            2 => {
                let length = exponential(&mut self.rng, ABSENCE);
                self.set_trap(Some(self.nodes[first].id), Point::Effects(1), 0, (Some(Crash::Kill), length));
                self.at(self.now, Event::PutBack { node });
            }
            _ => {}
        }
    }

    /// Checks whether a damaged node is a good member of all its groups again, or has none left.
    pub(super) fn on_recovery(&mut self, node: usize) {
        let host = &self.nodes[node];
        // An old disk may still be a member's while its replacement is in progress, so it must not be relied on.
        let id = host.id;
        let is_another = if host.outdated.is_empty() {
            host.replaced()
        } else {
            host.outdated.iter().all(|(group, was)| self.replica_of(*group, id) != Some(*was))
        };
        if !host.damaged || !host.is_up() || host.rotten || host.old_disk || !is_another {
            return;
        }
        let votes = |group: GroupId| {
            let mut role_slots = host.role_slots.iter().filter(|role_slot| role_slot.address.group == group);
            self.admits(group, id)
                && role_slots.all(|role_slot| role_slot.address.role != RoleKind::Replica || role_slot.role.may_vote())
        };
        if self.groups_with(id).all(|group| votes(group.id()) && group.knows_admission(id)) {
            self.nodes[node].damaged = false;
            self.nodes[node].outdated = BTreeMap::new();
            self.count(Kind::Damage, "admitted again");
            self.trace
                .event(self.now, b"admitted", || TraceEvent::Node(id, "belongs to its groups again", String::new()));
        }
    }
}

/// The progress of a log: the last ballot under which it accepted entries, and its length.
fn reached(state: &Recovered) -> (Ballot, Slot) {
    (state.accepted, state.reached)
}

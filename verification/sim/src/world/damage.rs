//! Damage that may cost a node its votes or its disk, and how much of it a group can tolerate. [`decay`] does the damage that nodes
//! repair by themselves.
//!
//! # Which damage is done
//!
//! A flipped bit or a misdirected write may remove a record that its replica has acknowledged. Such a node counts as
//! damaged until its groups have admitted a replacement disk (`repair`). Damage is done only so that **in every group a
//! majority of the nodes is never damaged**, in each set of voters while they change (`census`). This is sufficient for agreement: an entry is chosen when a majority has
//! it, and two majorities have a node in common, so an undamaged node always has it. A damaged node does one of the
//! following:
//!
//! - It detects the damage and stays down: a permanent crash, of a minority.
//! - It detects a possibly truncated tail. Then it counts in an election only if every replica responds, including the
//!   undamaged one that has the entry, or it waits for the synchronisation by a leader that others have elected (hazard
//!   S28).
//! - It repairs what it has stored twice: a slot of a promise.
//! - It has another directory id, so its group does not admit it.
//! - It has an older copy of its data; its group notices that and no longer admits it (`repair`).
//!
//! In none of these cases does it vote with less than it had acknowledged without anybody noticing. One case would be
//! different: if the very last write of a node is lost, or goes elsewhere and leaves zeros, it looks exactly like a
//! write that was never made. An entry that just one majority has accepted could then be lost by a single such node,
//! even with an undamaged majority: {A, B} have it, A forgets it, {A, C} elect without it. So a misdirected write is
//! never the last one of its disk, unless it overwrites the log's own bytes before it, or after it in the same segment,
//! where it is detected.
//!
//! # What keeps a group alive
//!
//! If all replicas of a group that may vote are in doubt, it can only elect with all of them; with one of them lost it
//! would be stuck forever, and rightly so. So torn writes (a power loss or a failed sync, which cause doubt without
//! damage) do not happen to the other nodes of a group with a damaged one, and no node is damaged while an undamaged
//! one is in doubt. An added group's first leader needs every replica, so no node is damaged here before a majority of
//! undamaged ones has the first entry. `creation` empties the cluster's founders before that.

use drachma_protocol::ids::{DirectoryId, NodeId};
use drachma_protocol::rng::Rng;
use drachma_protocol::wal::segment::{HEAD, HEADER, claimed_length};

use super::census::Group;
use super::decay::budget;
use super::{Event, World, decay};
use crate::checkers::Class;
use crate::coverage::Kind;
use crate::disk::device::File;
use crate::disk::{Crash, Refusal, Trouble};
use crate::draw::{between, pick};
use crate::faults::{Harm, Manner};
use crate::node::Node;
use crate::trace_event::TraceEvent;

/// Minimum time until a node that could not start is started again, in microseconds.
pub(super) const RETRY: u64 = 50_000;

impl World<'_> {
    /// Does this damage to a node's disk, if its groups can tolerate it.
    pub(super) fn damage(&mut self, node: usize, harm: Harm, length: u64) {
        // Drawn from a separate stream, so that existing seeds change in nothing else.
        let cuts = Rng::new(self.nodes[node].rng.clone().next_u64()).chance(10);
        let harm = if harm == Harm::Rot && cuts && self.scripted.is_none() { Harm::Truncate } else { harm };
        let heals = self.swarm.decay.gap.is_some() && self.nodes[node].disk.summarised().is_some();
        let done = match harm {
            Harm::Rot if heals => decay::befall(self, node, Manner::Flip),
            Harm::Misdirect if heals => decay::befall(self, node, Manner::Misdirected),
            Harm::Truncate if heals => decay::befall(self, node, Manner::Truncated),
            Harm::Rot => self.may_damage(node) && self.rot(node),
            Harm::Misdirect => self.may_damage(node) && self.misplace(node),
            Harm::Truncate => self.may_damage(node) && self.truncate(node, length),
            Harm::Wipe { formatted } => self.may_damage(node) && self.wipe(node, formatted, length),
            Harm::Misread => self.expect(node, Trouble::Misread),
            Harm::Fill => self.expect(node, |_| Trouble::Full),
            Harm::FailSync => may_tear(self, node) && self.expect(node, |at| Trouble::FailedSync((at % 4) as u32)),
        };
        if !done {
            return;
        }
        let id = self.nodes[node].id;
        self.count(
            Kind::Damage,
            match harm {
                Harm::Rot => "bit flipped",
                Harm::Misdirect => "write misdirected",
                Harm::Truncate => "file truncated",
                Harm::Wipe { formatted: false } => "directory wiped",
                Harm::Wipe { formatted: true } => "directory formatted anew",
                Harm::Misread | Harm::Fill | Harm::FailSync => "disk about to fail",
            },
        );
        self.trace.event(self.now, b"damage", || TraceEvent::Node(id, "has its disk damaged", format!("{harm:?}")));
        // Damage is mostly detected at the next start.
        if matches!(harm, Harm::Rot | Harm::Misdirect) && self.rng.chance(60) {
            let crash = if self.rng.chance(50) { Crash::Kill } else { Crash::PowerLoss { torn: 0 } };
            self.crash(node, crash, length);
        }
    }

    /// The groups in which a node votes, or may come to. A closed group counts until its undamaged nodes know that.
    pub(super) fn groups_with(&self, node: NodeId) -> impl Iterator<Item = &Group> {
        self.census.all().filter(move |group| {
            let involved = group.involved();
            let is_done = |node: &NodeId| self.is_damaged(*node) || self.knows_closed(*node, group.id());
            involved.contains(&node) && !(group.is_closed && involved.iter().all(is_done))
        })
    }

    fn is_damaged(&self, node: NodeId) -> bool {
        self.nodes.iter().any(|other| other.id == node && other.is_unsure())
    }

    /// Whether every group of a node keeps a majority of undamaged nodes, none of them in doubt, if this node is
    /// damaged.
    pub(super) fn may_damage(&self, node: usize) -> bool {
        if self.nodes[node].is_waiting {
            return false;
        }
        let id = self.nodes[node].id;
        self.groups_with(id).all(|group| {
            let involved = group.involved();
            let voters = group.voters();
            let is_whole = |other: &&Node| other.id != id && !other.is_unsure() && involved.contains(&other.id);
            let whole = || self.nodes.iter().filter(is_whole);
            let begun = whole().filter(|other| voters.contains(&other.id) && other.disk.has_begun(group.id())).count();
            let is_bad = |other| other == id || self.is_damaged(other);
            group.tolerates(is_bad)
                && group.tolerates_while_unaware(is_bad)
                && begun * 2 > voters.len()
                && !whole().any(budget::is_doubtful)
                && (group.is_closed || budget::keeps_copies(self, group, Some(id)))
        })
    }

    /// Whether any group of a node has a damaged replica.
    pub(super) fn is_hurt(&self, node: usize) -> bool {
        self.groups_with(self.nodes[node].id)
            .any(|group| group.involved().into_iter().any(|other| self.is_damaged(other)))
    }

    /// The crash without torn writes if a group could not tolerate the resulting doubt.
    pub(super) fn bearable(&self, node: usize, crash: Crash) -> Crash {
        match crash {
            Crash::PowerLoss { .. } if !may_tear(self, node) => Crash::PowerLoss { torn: 0 },
            crash => crash,
        }
    }

    fn rot(&mut self, node: usize) -> bool {
        let host = &mut self.nodes[node];
        let files = host.disk.device().files();
        let (file, size) = pick(&mut host.rng, &files);
        let bytes = host.disk.device().bytes(file);
        // Mostly in the used part of the file.
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(size, |last| last + 1);
        let until = if host.rng.chance(90) { used } else { size };
        if until == 0 {
            return false;
        }
        let at = host.rng.below(until as u64) as usize;
        let flipped = bytes[at] ^ (1 << host.rng.below(8));
        host.disk.device_mut().damage(file, at, &[flipped]);
        host.damaged = true;
        host.rotten = true;
        true
    }

    /// A record was written to the wrong location, over or after other records.
    fn misplace(&mut self, node: usize) -> bool {
        let host = &mut self.nodes[node];
        let segments: Vec<File> = host
            .disk
            .device()
            .files()
            .into_iter()
            .map(|(file, _)| file)
            .filter(|f| matches!(f, File::Segment(_)))
            .collect();
        let file = pick(&mut host.rng, &segments);
        let bytes = host.disk.device().bytes(file).to_vec();
        let records = records(&bytes);
        let Some(end) = records.last().map(|(start, length)| start + length) else { return false };
        let (from, length) = pick(&mut host.rng, &records);
        // Within the records, or immediately after them.
        let to = between(&mut host.rng, u64::from(HEADER), end as u64 + 4096) as usize;
        if to == from || to + length > bytes.len() {
            return false;
        }
        let device = host.disk.device_mut();
        device.damage(file, from, &vec![0; length]);
        device.damage(file, to, &bytes[from..from + length]);
        host.damaged = true;
        host.rotten = true;
        true
    }

    /// Truncates a file. It is detected because the size is recorded elsewhere.
    fn truncate(&mut self, node: usize, length: u64) -> bool {
        // A file is not truncated while it is being written.
        self.crash(node, Crash::Kill, length);
        let host = &mut self.nodes[node];
        let files = host.disk.device().files();
        let (file, size) = pick(&mut host.rng, &files);
        if size == 0 {
            return false;
        }
        let left = host.rng.below(size as u64) as usize;
        host.disk.device_mut().truncate(file, left);
        host.damaged = true;
        host.rotten = true;
        true
    }

    fn wipe(&mut self, node: usize, formatted: bool, length: u64) -> bool {
        self.crash(node, Crash::PowerLoss { torn: 0 }, length);
        let map = self.map_for_new_disk(self.nodes[node].id);
        let host = &mut self.nodes[node];
        if host.is_up() {
            return false;
        }
        host.disk.wipe();
        host.damaged = true;
        host.rotten = false;
        host.is_at_risk = false;
        host.copy = None;
        host.outdated.clear();
        if formatted {
            host.directory = DirectoryId(u128::from(host.rng.next_u64()) | 1 << 100);
            host.disk.map = map;
            host.disk.format(host.directory, &[]);
        }
        true
    }

    fn expect(&mut self, node: usize, trouble: impl Fn(u64) -> Trouble) -> bool {
        let host = &mut self.nodes[node];
        let at = host.rng.next_u64();
        host.disk.device_mut().expect(trouble(at));
        host.is_up()
    }

    /// The process stops after the first failure of its disk.
    pub(super) fn disk_failed(&mut self, node: usize, refusal: &Refusal) {
        let id = self.nodes[node].id;
        if let Refusal::Broken(text) = refusal {
            return self.fail("durability", Class::Safety, format!("{id}: {text}"));
        }
        let host = &self.nodes[node];
        if !host.disk.device().has_failed() && !host.damaged {
            return self.fail(
                decay::checks::NAME,
                Class::Liveness,
                format!("{id} exits, but no write has failed: {refusal}"),
            );
        }
        self.count(Kind::Damage, "stopped by its disk");
        self.trace.event(self.now, b"disk", || TraceEvent::Node(id, "stops", refusal.to_string()));
        let length = RETRY + between(&mut self.rng, 0, 1_000_000);
        self.crash(node, Crash::Kill, length);
        self.nodes[node].disk.device_mut().relieve();
    }

    /// Whether a node goes down again before its recovery is complete.
    pub(super) fn is_interrupted(&mut self, node: usize) -> bool {
        if self.healed || self.swarm.kinds.is_empty() || self.nodes[node].boot == 0 || !self.rng.chance(5) {
            return false;
        }
        let torn = if self.rng.chance(50) { 1000 } else { 0 };
        let crash = if self.rng.chance(30) { Crash::Kill } else { Crash::PowerLoss { torn } };
        let crash = self.bearable(node, crash);
        let host = &mut self.nodes[node];
        host.disk.start_in_vain(crash, &mut host.rng);
        self.count(Kind::Damage, "crash while it starts");
        true
    }

    pub(super) fn start_later(&mut self, node: usize) {
        let boot = self.nodes[node].boot;
        self.at(self.now + RETRY, Event::Start { node, boot });
    }

    /// A node has refused to start.
    pub(super) fn not_started(&mut self, node: usize, refusal: &Refusal) {
        let host = &mut self.nodes[node];
        let id = host.id;
        let damaged = host.damaged;
        host.disk.crash(Crash::Kill, &mut host.rng);
        self.trace.event(self.now, b"refused", || TraceEvent::Node(id, "does not start", refusal.to_string()));
        match refusal {
            Refusal::Broken(text) => self.fail("durability", Class::Safety, format!("{id}: {text}")),
            Refusal::Failed(_) => {
                self.nodes[node].disk.device_mut().relieve();
                self.start_later(node);
            }
            Refusal::Newer(_) => {
                super::upgrade::on_refused(self, node);
                self.start_later(node);
            }
            Refusal::Unusable(_) | Refusal::NotFormatted if damaged => {
                self.count(Kind::Damage, "refuses its disk");
                self.lose_for_good(node);
            }
            _ => self.fail(
                "durability",
                Class::Safety,
                format!("{id} has no damage that needs an operator, and refuses: {refusal}"),
            ),
        }
    }
}

/// Whether a write of a node may be torn: its groups can tolerate the doubt, and it has both copies of each promise.
fn may_tear(world: &World<'_>, node: usize) -> bool {
    !world.is_hurt(node) && !budget::has_single_promise(&world.nodes[node])
}

/// The offset and length of each record in a segment.
pub(super) fn records(bytes: &[u8]) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    let mut at = HEADER as usize;
    while let Some(length) = bytes.get(at..).and_then(claimed_length) {
        if at + length as usize > bytes.len() || length < HEAD {
            break;
        }
        found.push((at, length as usize));
        at += length as usize;
    }
    found
}

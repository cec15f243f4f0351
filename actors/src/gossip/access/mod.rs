//! The cluster's access list: how it gets from the placement group's log to every node.
//!
//! The list is the text of an `access.toml` with a version. A node's cluster map has the version of the last list that
//! the node has stored, so versions spread like other facts. But a peer's version never enters the map: it only makes
//! the node ask for the list.
//!
//! A peer's *claim* is its statement that a newer list exists. A *round* is one periodic step of the cluster map sync.
//!
//! The founders store the first list when the cluster is created, so no node ever admits users by a file of its own.
//!
//! A node accepts a list only under these conditions:
//!
//! - It comes from the node's own replica, or from a full voter of the open placement group. Any other node could forge
//!   one.
//! - That group has logged it. A voter may still hold the list of a replaced group.
//! - It is newer than the node's own, and as new as its map says. Otherwise a lagging voter would revive a revoked
//!   token.
//!
//! A node that knows of a newer list, and cannot get it, is [outdated](AccessLag::Outdated) and must serve no users.
//! Any member's claim suffices for that, unless a majority of the voters contradicts it. So while they respond, only a
//! voter can stop a node with a false claim, and only until it is revoked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact, GroupStage};
use drachma_protocol::planted::planted;
use drachma_protocol::quorum::Quorum;

use drachma_protocol::placement::access::{AccessList, AccessVersion};

/// A claim that a majority of the voters contradicts is dropped after it has not been repeated for this many rounds.
const FORGET_ROUNDS: u32 = 10;
/// The number of rounds in which a node must fetch a newer list, or stop serving users.
const FETCH_ROUNDS: u32 = 2;
/// The number of rounds in which a node must store a fetched list. The list is in force while it is written, unless the
/// node cannot read it.
const STORE_ROUNDS: u32 = 10;

/// Why a node's list is not the cluster's.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum AccessLag {
    /// The cluster has a list, and the node has none, so it admits no users.
    Missing,
    /// The given peer has the given newer list.
    Behind(NodeId, AccessVersion),
    /// The given peer has the given newer list, and fetching it has failed. That list may revoke any user, so the node
    /// serves none.
    Outdated(NodeId, AccessVersion),
    /// The list's placement group was replaced by this one, which has no list yet.
    Orphaned(GroupId),
}

/// Whether a list of this version would replace the one that a node holds.
fn is_upgrade(map: &ClusterMap, version: AccessVersion, held: Option<AccessVersion>) -> bool {
    map.placement_group().is_some_and(|open| open.group == version.group)
        && held.is_none_or(|held| version.replaces(held))
}

/// Like `is_upgrade`, but also true for a list of a group that the node does not know, as after a missed
/// `cluster placement reset`.
fn may_be_upgrade(map: &ClusterMap, version: AccessVersion, held: Option<AccessVersion>) -> bool {
    is_upgrade(map, version, held) || map.group(version.group).is_none_or(|fact| fact.stage == GroupStage::Reserved)
}

/// Whether the node has stored a newer list than this one.
fn has_stored_newer(map: &ClusterMap, version: AccessVersion) -> bool {
    let is_later = |last: AccessVersion| last.includes(version) || is_upgrade(map, last, Some(version));
    map.access.is_some_and(|last| last != version && is_later(last))
}

/// A newer version that a peer has named.
#[derive(Clone, Copy, Debug)]
struct VersionClaim {
    from: NodeId,
    version: AccessVersion,
    // Rounds since it was last repeated.
    silence: u32,
}

/// The part of [`ClusterMapSync`](super::ClusterMapSync) that keeps the access list up to date. Each `map`
/// parameter is the node's newest map, which may not be on disk yet.
#[derive(Clone, Debug, Default)]
pub struct AccessListSync {
    node: NodeId,
    // The list on the node's disk.
    held: Option<Arc<AccessList>>,
    // The version of the last accepted list. It is ahead of `held` while that list is being written to disk.
    accepted: Option<AccessVersion>,
    // The claim of a newer list that the node is trying to fetch.
    claim: Option<VersionClaim>,
    // The last claim of a later list than `held`, also of a replaced group, whose lists the node can no longer take.
    missed: Option<VersionClaim>,
    // Whether an unverified claim has caused a request in this round.
    has_asked: bool,
    // The voters that have reported their versions to this process.
    heard: BTreeSet<NodeId>,
    // The voters that have reported no newer list in this round.
    heard_lately: BTreeSet<NodeId>,
    // The number of successive rounds that have ended with a claim which the voters have not contradicted.
    rounds_behind: u32,
    // The list that each peer was sent in this round.
    served: BTreeMap<NodeId, AccessVersion>,
}

impl AccessListSync {
    pub(super) fn new(node: NodeId) -> AccessListSync {
        AccessListSync { node, ..AccessListSync::default() }
    }

    pub fn held(&self) -> Option<&Arc<AccessList>> {
        self.held.as_ref()
    }

    /// Whether the node knows that the cluster has a list. Unverified claims do not count.
    pub fn knows_of_list(&self, map: &ClusterMap) -> bool {
        let is_trusted = |claim: VersionClaim| claim.from == self.node || map.access_sources().contains(&claim.from);
        self.held.is_some() || map.access.is_some() || self.claim.is_some_and(is_trusted)
    }

    /// Why the node's list is not the cluster's, as far as it knows.
    pub fn lag(&self, map: &ClusterMap) -> Option<AccessLag> {
        let held = self.version();
        if held.is_none() && map.access.is_some() {
            return Some(AccessLag::Missing);
        }
        let claim = self.claim.filter(|claim| may_be_upgrade(map, claim.version, held));
        let successor = map
            .placement_group()
            .map(|open| open.group)
            .filter(|group| held.is_some_and(|version| version.group != *group));
        let Some(claim) = claim else { return successor.map(AccessLag::Orphaned) };
        let allowed_rounds = if self.accepted == held { FETCH_ROUNDS } else { STORE_ROUNDS };
        if self.rounds_behind >= allowed_rounds {
            Some(AccessLag::Outdated(claim.from, claim.version))
        } else {
            Some(AccessLag::Behind(claim.from, claim.version))
        }
    }

    /// Whether the node must serve no users. Cheap while its list is the newest.
    pub fn is_outdated(&self, map: &ClusterMap) -> bool {
        self.rounds_behind > 0 && matches!(self.lag(map), Some(AccessLag::Outdated(..)))
    }

    /// A peer that has recently claimed a newer list of a replaced placement group, with that version. This node must
    /// then not decide who may give the successor its first list, because the list that it missed may revoke an admin.
    pub fn missed(&self, map: &ClusterMap) -> Option<(NodeId, AccessVersion)> {
        let open = map.placement_group()?.group;
        let is_seeded = self.version().is_some_and(|held| held.group == open);
        let is_replaced =
            |fact: &GroupFact| !fact.is_data() && fact.group != open && fact.stage != GroupStage::Reserved;
        let claim = self.missed.filter(|claim| !is_seeded && self.is_later_than_held(claim.version));
        let claim = claim.filter(|claim| map.group(claim.version.group).is_some_and(is_replaced));
        claim.map(|claim| (claim.from, claim.version))
    }

    /// Whether this version is later than the stored list, even if its group has been replaced and it cannot be
    /// fetched.
    fn is_later_than_held(&self, version: AccessVersion) -> bool {
        self.version().is_none_or(|held| held.rank() < version.rank())
    }

    /// Whether a starting node need not wait longer for the newest list: a majority of the voters has none that is
    /// newer. A node that knows of no list does not wait for voters that it cannot reach.
    pub fn is_settled(&self, map: &ClusterMap, is_up: impl Fn(NodeId) -> bool) -> bool {
        let sources = map.access_sources();
        let is_heard = |node: &NodeId| *node == self.node || self.heard.contains(node);
        let has_majority = self.is_majority(map, &self.heard);
        let is_alone = self.held.is_none() && sources.iter().all(|node| is_heard(node) || !is_up(*node));
        matches!(self.lag(map), None | Some(AccessLag::Orphaned(_))) && (has_majority || is_alone || sources.is_empty())
    }

    /// Whether these peers and this node include a majority of the voters.
    fn is_majority(&self, map: &ClusterMap, peers: &BTreeSet<NodeId>) -> bool {
        let sources = map.access_sources();
        let count = sources.iter().filter(|node| **node == self.node || peers.contains(node)).count();
        Quorum::new(sources.len().max(1)).is_quorum(count)
    }

    /// The version of the list on the node's disk.
    pub(super) fn version(&self) -> Option<AccessVersion> {
        self.held.as_ref().map(|list| list.version)
    }

    /// Begins with the stored list, unless the map shows that the disk has lost a later one. Returns the peers to ask.
    pub(super) fn on_start(&mut self, map: &ClusterMap, stored: Option<Arc<AccessList>>) -> Vec<NodeId> {
        self.held = stored.filter(|list| !has_stored_newer(map, list.version));
        self.accepted = self.version();
        self.other_sources(map)
    }

    /// Merges the version in a peer's map, or in a part of it. Returns the peers to ask.
    pub(super) fn on_facts(
        &mut self,
        map: &ClusterMap,
        from: NodeId,
        facts: &ClusterMap,
        is_whole: bool,
    ) -> Vec<NodeId> {
        let is_source = map.access_sources().contains(&from);
        if is_source && is_whole {
            self.heard.insert(from);
            if !facts.access.is_some_and(|version| may_be_upgrade(map, version, self.version())) {
                self.heard_lately.insert(from);
            }
        }
        let Some(version) = facts.access else { return Vec::new() };
        if !map.is_in_any_group(from) {
            return Vec::new();
        }
        if self.is_later_than_held(version) {
            self.missed = Some(VersionClaim { from, version, silence: 0 });
        }
        if !may_be_upgrade(map, version, self.version()) {
            return Vec::new();
        }
        self.record_claim(map, from, version);
        if !is_upgrade(map, version, self.accepted) {
            return Vec::new();
        }
        if is_source {
            return vec![from];
        }

        // The peer is not trusted with the list, so ask the voters, at most once a round.
        let has_asked = std::mem::replace(&mut self.has_asked, true);
        if has_asked { Vec::new() } else { self.other_sources(map) }
    }

    /// Whether to store a list from a peer, or from the node's own replica.
    pub(super) fn accept(&mut self, map: &ClusterMap, from: NodeId, list: &AccessList) -> bool {
        let is_source = map.access_sources().contains(&from);
        let is_trusted = planted!(Bug::AccessHearsayTaken => true, else is_source || from == self.node);
        if !is_trusted || !is_upgrade(map, list.version, self.accepted) || has_stored_newer(map, list.version) {
            return false;
        }
        if is_source {
            self.heard.insert(from);
        }
        self.record_claim(map, from, list.version);
        self.accepted = Some(list.version);
        true
    }

    pub(super) fn on_saved(&mut self, list: Arc<AccessList>) {
        self.held = Some(list);
        self.rounds_behind = 0;
    }

    /// The list for a peer that has this version, if it is better.
    pub(super) fn newer_than(&self, map: &ClusterMap, theirs: Option<AccessVersion>) -> Option<Arc<AccessList>> {
        self.held.clone().filter(|list| is_upgrade(map, list.version, theirs))
    }

    /// Whether to send a peer this list: only once a round, because a request of a few bytes costs up to a megabyte.
    pub(super) fn should_send(&mut self, peer: NodeId, version: AccessVersion) -> bool {
        self.served.insert(peer, version) != Some(version)
    }

    /// A list that was sent before the link came up is lost.
    pub(super) fn on_link_up(&mut self, peer: NodeId) {
        self.served.remove(&peer);
    }

    /// Begins a round. Returns the peers to ask.
    pub(super) fn next_round(&mut self, map: &ClusterMap) -> Vec<NodeId> {
        self.served.clear();
        let held = self.version();
        // One voter may be ahead of the others, but not for long.
        let is_disputable = |claim: VersionClaim| {
            claim.from != self.node && (claim.silence >= FORGET_ROUNDS || !map.access_sources().contains(&claim.from))
        };
        let is_contradicted = self.claim.is_some_and(is_disputable) && self.is_majority(map, &self.heard_lately);
        self.heard_lately.clear();

        // Age the claims, and drop those that are satisfied or have expired.
        for claim in [&mut self.claim, &mut self.missed].into_iter().flatten() {
            claim.silence = claim.silence.saturating_add(1);
        }
        self.claim.take_if(|claim| {
            !may_be_upgrade(map, claim.version, held) || (is_contradicted && claim.silence > FORGET_ROUNDS)
        });
        self.missed.take_if(|claim| claim.silence > FORGET_ROUNDS);

        let is_behind = self.claim.is_some() && !is_contradicted;
        self.rounds_behind = if is_behind { self.rounds_behind.saturating_add(1) } else { 0 };
        let is_missing = self.accepted.is_none() && map.access.is_some();
        self.has_asked =
            is_missing || self.claim.is_some_and(|claim| may_be_upgrade(map, claim.version, self.accepted));
        if self.has_asked { self.other_sources(map) } else { Vec::new() }
    }

    /// Records a claim, unless an open one from a trusted source already covers it.
    fn record_claim(&mut self, map: &ClusterMap, from: NodeId, version: AccessVersion) {
        let is_trusted = |node| node == self.node || map.access_sources().contains(&node);
        let stays = |claim: VersionClaim| {
            let is_open = is_upgrade(map, claim.version, self.version()) && is_trusted(claim.from);
            is_open && (!is_trusted(from) || claim.version.includes(version))
        };
        if !self.claim.is_some_and(stays) {
            self.claim = Some(VersionClaim { from, version, silence: 0 });
        }
    }

    fn other_sources(&self, map: &ClusterMap) -> Vec<NodeId> {
        map.access_sources().into_iter().filter(|node| *node != self.node).collect()
    }
}

#[cfg(test)]
mod tests;

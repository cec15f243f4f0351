//! The cluster map: one node's view of the nodes, groups and shard owners.
//!
//! The map consists of *facts*, each of which describes one node, group or shard. Each fact has one source and a
//! version that only grows: a node's address comes from the node, a group's members from the group's log, a shard's
//! owner from the logs of its owners. Two maps are merged fact by fact, so none overrules another as a whole. No vote
//! and no applied entry depends on a map.
//!
//! A node creates and deletes replicas only because its map says so ([`ClusterMap::reconcile_actions`]), after the map
//! is on its disk. So a map never falls behind what its node has done, and a crash at any step only repeats the step.
//! [`trust`](super::trust) decides which facts of its peers get into that map.

use super::access::AccessVersion;
use super::layout::SHARDS_LIMIT;
use super::map::Ownership;
use super::zones::LeaderZones;
use crate::format::{FORMAT, OLDEST};
use crate::ids::{DirectoryId, GroupId, Incarnation, NodeId, ReplicaId};
use crate::model::{Members, REPLICAS_LIMIT, RETIRED_LIMIT, are_distinct};
use crate::time::Date;
use crate::wire::codec::{Nothing, wire_enum, wire_struct, wire_tags};

/// The maximum number of nodes that a cluster ever has, including removed ones.
pub const NODES_LIMIT: usize = 4096;
/// The maximum number of groups that a cluster ever has, including closed ones.
pub const GROUPS_LIMIT: usize = 4096;
/// The maximum number of nodes that a cluster has at a time.
pub const PRESENT_NODES_LIMIT: usize = 1000;
/// The maximum number of data groups with a replica on one node.
pub const GROUPS_PER_NODE_LIMIT: usize = 64;
/// The maximum length of a node's address in bytes.
pub const ADDRESS_LIMIT: usize = 260;
/// The maximum length of a zone's name in bytes.
pub const ZONE_LIMIT: usize = 64;

/// Whether a text can name a zone: 1 to [`ZONE_LIMIT`] letters, digits, `-`, `_` and `.`.
pub fn is_zone_name(name: &str) -> bool {
    (1..=ZONE_LIMIT).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// A node's entry in the cluster map.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct NodeFact {
    pub node: NodeId,
    /// Whether it has left the cluster for good. Its id is never used again.
    pub is_removed: bool,
    /// 0 for a founder, 1 for a node that has joined. The node raises it whenever it starts.
    pub version: u64,
    /// Host and port.
    pub address: String,
    /// The data directory with which it has joined; `None` for the cluster's first nodes.
    pub joined_with: Option<DirectoryId>,
    /// Its failure domain, such as a rack or a data centre. A node without one shares a zone with no other node.
    pub zone: Option<String>,
}
wire_struct!(NodeFact { node, is_removed, version, address, joined_with, zone });

/// What a group is for. It never changes.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum GroupKind {
    /// It may own shards.
    Data,
    /// It runs the placement service, and never owns a shard. A cluster is bootstrapped with g0; a successor has
    /// another id.
    Placement,
}
wire_tags!(GroupKind { 1 => Data, 2 => Placement });

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum GroupStage {
    /// An operator has asked for its id. It has no replicas yet.
    Reserved,
    /// It is in service.
    Open,
    /// It has given everything away and ended. Its id is never used again.
    Closed,
}
wire_tags!(GroupStage { 1 => Reserved, 2 => Open, 3 => Closed });

/// A group's entry in the cluster map.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct GroupFact {
    pub group: GroupId,
    pub stage: GroupStage,
    /// [`Members::last`]; 0 until the group has chosen its first entry.
    pub version: ReplicaId,
    /// The nodes of its first members, in the order of their replica ids.
    pub founders: Vec<NodeId>,
    /// The nodes of its voters, including witnesses.
    pub voters: Vec<NodeId>,
    /// Learners that will become voters.
    pub joining: Vec<NodeId>,
    /// The witnesses among the voters and those who join.
    pub witnesses: Vec<NodeId>,
    /// See [`Members::read_only`].
    pub read_only: Vec<NodeId>,
    /// See [`Members::retired`].
    pub retired: Vec<NodeId>,
    /// Whether it is a data group or a placement group.
    pub kind: GroupKind,
    /// [`Members::format_version`]; until the group has chosen its first entry, the version at which it shall begin.
    pub format_version: u8,
}
wire_struct!(GroupFact {
    group,
    stage,
    version,
    founders,
    voters,
    joining,
    witnesses,
    read_only,
    retired,
    kind,
    format_version
});

impl GroupFact {
    /// The initial fact of a data group, which is also the order to bootstrap it. `witnesses` are among the `founders`.
    pub fn bootstrap(group: GroupId, founders: Vec<NodeId>, witnesses: Vec<NodeId>) -> GroupFact {
        GroupFact {
            group,
            stage: GroupStage::Open,
            version: ReplicaId(0),
            voters: founders.clone(),
            founders,
            joining: Vec::new(),
            witnesses,
            read_only: Vec::new(),
            retired: Vec::new(),
            kind: GroupKind::Data,
            format_version: FORMAT,
        }
    }

    /// Like [`GroupFact::bootstrap`], for a placement group.
    pub fn bootstrap_placement(group: GroupId, founders: Vec<NodeId>) -> GroupFact {
        GroupFact { kind: GroupKind::Placement, ..GroupFact::bootstrap(group, founders, Vec::new()) }
    }

    /// An open data group with these members. A log does not know its group's kind, so [`ClusterMap::with_kind`]
    /// corrects it.
    pub fn of(group: GroupId, founders: Vec<NodeId>, members: &Members) -> GroupFact {
        GroupFact {
            group,
            stage: GroupStage::Open,
            version: members.last,
            founders,
            voters: members.voters.iter().map(|member| member.node).collect(),
            joining: members.change.joining().collect(),
            witnesses: members.nodes().filter(|node| members.is_witness(*node)).collect(),
            read_only: members.staying_read_only().collect(),
            retired: members.retired.clone(),
            kind: GroupKind::Data,
            format_version: members.format_version,
        }
    }

    /// Whether the group may own shards.
    pub fn is_data(&self) -> bool {
        self.kind == GroupKind::Data
    }

    /// Whether replicas with empty logs may bootstrap the group. Once it is known to have begun, that would start a
    /// second group under the same id.
    pub fn may_bootstrap(&self) -> bool {
        self.version == ReplicaId(0)
    }

    /// All nodes that have a replica or shall get one, the voters first.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<'_> {
        [&self.voters, &self.joining, &self.read_only, &self.retired].into_iter().flatten().copied()
    }

    /// The nodes that have the group's state, or shall get it.
    pub fn full_replicas(&self) -> Vec<NodeId> {
        self.nodes().filter(|node| !self.witnesses.contains(node) && !self.retired.contains(node)).collect()
    }

    /// Whether a node has a replica or shall get one.
    pub fn has(&self, node: NodeId) -> bool {
        self.nodes().any(|other| other == node)
    }

    /// Whether two facts are about the same group, and not only about the same id.
    pub(super) fn is_same_group(&self, other: &GroupFact) -> bool {
        (&self.founders, self.kind) == (&other.founders, other.kind)
    }

    /// Whether the group needs the replica that a node has.
    pub(super) fn needs(&self, node: NodeId, replica: Incarnation) -> bool {
        // A replica can be of the wrong kind (full or witness) if its node was down while it was removed and added
        // again, or created it from an older map, such as the one in its configuration. No leader admits such a
        // replica.
        let is_voter = self.voters.contains(&node) || self.joining.contains(&node);
        let is_wrong_kind = (is_voter && self.witnesses.contains(&node) != replica.is_witness())
            || (self.read_only.contains(&node) && replica.is_witness());
        self.stage != GroupStage::Closed && (self.may_bootstrap() || (self.has(node) && !is_wrong_kind))
    }

    pub(super) fn is_valid(&self) -> bool {
        let lists = [&self.founders, &self.voters, &self.joining, &self.read_only];
        self.group != GroupId::NONE
            && self.format_version >= OLDEST
            && lists.iter().all(|list| list.len() <= REPLICAS_LIMIT)
            && self.retired.len() <= RETIRED_LIMIT
            && !self.founders.is_empty()
            && self.voters.iter().any(|node| !self.witnesses.contains(node))
            && self.witnesses.iter().all(|node| self.voters.contains(node) || self.joining.contains(node))
            && [&self.founders, &self.witnesses].into_iter().all(are_distinct)
            && are_distinct(self.nodes())
    }
}

/// The nodes, groups and shard owners of a cluster.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ClusterMap {
    /// All nodes, sorted.
    pub nodes: Vec<NodeFact>,
    /// All groups, sorted.
    pub groups: Vec<GroupFact>,
    /// The owners of the shards that have moved, sorted.
    pub owners: Vec<Ownership>,
    /// The last [access list](super::access) that the node has stored, or that the cluster had when it was formatted.
    /// It is never merged from another map.
    pub access: Option<AccessVersion>,
    /// The zones that are preferred for leaders, once they have been set.
    pub leader_zones: Option<Box<LeaderZones>>,
}
wire_struct!(ClusterMap { nodes, groups, owners; access, leader_zones });

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct MergeResult {
    pub is_new: bool,
    /// Descriptions of facts that were refused, because they concern another node or group of the same name.
    pub conflicts: Vec<String>,
}

/// What a node has to do so that its replicas match its map.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ReconcileAction {
    /// Create an empty replica with a new incarnation.
    CreateReplica { group: GroupId, is_witness: bool },
    /// Stop the replica of this group, move it aside, and take it out of the log.
    DeleteReplica(GroupId),
}

/// An operator's change of the map.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ClusterOrder {
    /// Add a node, with its address and data directory.
    Join((NodeId, String, DirectoryId)),
    /// Remove a node that no group names.
    RemoveNode(NodeId),
    /// Reserve a group's id for the founders in this [bootstrap order](GroupFact::bootstrap). A node agrees to only
    /// one, so at most one order gets a majority of the nodes.
    ReserveGroup(GroupFact),
    /// Bootstrap a group whose id a majority of the nodes has reserved.
    BootstrapGroup(GroupFact),
    /// Merge the map of another node, for which the operator vouches.
    AdoptMap(ClusterMap),
    /// Close a group that cannot close itself: one that has not begun, or a placement group that is lost.
    AbandonGroup(GroupId),
    /// Change the zones that are preferred for leaders, unless the node knows of a later change.
    PreferZones(LeaderZones),
}
wire_enum!(ClusterOrder {
    1 => Join, 2 => RemoveNode, 3 => ReserveGroup, 4 => BootstrapGroup, 5 => AdoptMap, 6 => AbandonGroup,
    7 => PreferZones,
});

/// The result of a [`ClusterOrder`]. Only `Done` changes anything.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ClusterResult {
    /// It is carried out, now or before.
    Done(Nothing),
    /// Another node or group has or had this id.
    IdTaken(Nothing),
    /// The given node already has that address.
    AddressTaken(NodeId),
    /// This node is unknown, or removed.
    NoSuchNode(NodeId),
    /// This group still names the node; or, to be abandoned, it has begun or owns a shard; or it is the placement
    /// group, and must be closed before a successor is bootstrapped.
    InUse(GroupId),
    /// The order makes no sense, or the cluster would exceed a limit.
    Invalid(Nothing),
}
wire_enum!(ClusterResult { 1 => Done, 2 => IdTaken, 3 => AddressTaken, 4 => NoSuchNode, 5 => InUse, 6 => Invalid });

impl ClusterMap {
    pub fn bootstrap(
        nodes: impl IntoIterator<Item = (NodeId, String)>,
        groups: impl IntoIterator<Item = GroupFact>,
    ) -> ClusterMap {
        let fact =
            |(node, address)| NodeFact { node, is_removed: false, version: 0, address, joined_with: None, zone: None };
        let nodes = nodes.into_iter().map(fact).collect();
        let groups = groups.into_iter().collect();
        let mut map = ClusterMap { nodes, groups, ..ClusterMap::default() };
        map.nodes.sort_by_key(|fact| fact.node);
        map.groups.sort_by_key(|fact| fact.group);
        map
    }

    /// Checks a map received from elsewhere.
    ///
    /// # Errors
    /// If the map is invalid. It must then be neither used nor merged.
    pub fn check(&self) -> Result<(), &'static str> {
        let is_sorted = self.nodes.is_sorted_by(|one, two| one.node < two.node)
            && self.groups.is_sorted_by(|one, two| one.group < two.group)
            && self.owners.is_sorted_by(|one, two| one.shard < two.shard);
        let is_bounded = self.nodes.len() <= NODES_LIMIT
            && self.groups.len() <= GROUPS_LIMIT
            && self.nodes.iter().all(|fact| fact.address.len() <= ADDRESS_LIMIT)
            && self.nodes.iter().filter_map(|fact| fact.zone.as_ref()).all(|zone| is_zone_name(zone))
            && self.leader_zones.as_deref().is_none_or(LeaderZones::is_valid)
            && self.owners.iter().all(|owner| usize::from(owner.shard.0) < SHARDS_LIMIT);
        if !is_sorted {
            Err("its facts are not sorted, or occur twice")
        } else if !is_bounded {
            Err("it exceeds a limit")
        } else if !self.groups.iter().all(GroupFact::is_valid) {
            Err("a group has impossible members")
        } else {
            Ok(())
        }
    }

    /// The entry of a node, even a removed one.
    pub fn node(&self, node: NodeId) -> Option<&NodeFact> {
        self.nodes.binary_search_by_key(&node, |fact| fact.node).ok().map(|at| &self.nodes[at])
    }

    /// The entry of a group, at any stage.
    pub fn group(&self, group: GroupId) -> Option<&GroupFact> {
        self.groups.binary_search_by_key(&group, |fact| fact.group).ok().map(|at| &self.groups[at])
    }

    /// The nodes that are not removed.
    pub fn present_nodes(&self) -> impl Iterator<Item = &NodeFact> {
        self.nodes.iter().filter(|fact| !fact.is_removed)
    }

    /// The groups in service, including the placement group.
    pub fn open_groups(&self) -> impl Iterator<Item = &GroupFact> {
        self.groups.iter().filter(|fact| fact.stage == GroupStage::Open)
    }

    /// The open groups that may own shards. Clients, counts and lists of "the groups" mean these.
    pub fn data_groups(&self) -> impl Iterator<Item = &GroupFact> {
        self.open_groups().filter(|fact| fact.is_data())
    }

    /// The open placement group; `None` between the loss of one and the bootstrap of its successor.
    pub fn placement_group(&self) -> Option<&GroupFact> {
        self.open_groups().filter(|fact| !fact.is_data()).last()
    }

    /// The open groups that have a replica on one of these nodes, or are about to get one. The placement group comes
    /// last.
    pub fn groups_on<'a>(&'a self, nodes: &'a [NodeId]) -> impl Iterator<Item = &'a GroupFact> {
        self.data_groups().chain(self.placement_group()).filter(|fact| fact.nodes().any(|node| nodes.contains(&node)))
    }

    pub fn is_placement(&self, group: GroupId) -> bool {
        self.group(group).is_some_and(|fact| !fact.is_data())
    }

    /// A replica's report, with the kind that its group has in this map.
    pub fn with_kind(&self, report: GroupFact) -> GroupFact {
        GroupFact { kind: self.group(report.group).map_or(report.kind, |known| known.kind), ..report }
    }

    pub fn zone(&self, node: NodeId) -> Option<&str> {
        self.node(node)?.zone.as_deref()
    }

    /// Whether a node may have a replica of this group, given those of the other groups. The placement group does not
    /// count.
    pub fn has_capacity(&self, node: NodeId, group: GroupId) -> bool {
        let hosted = self.data_groups().filter(|fact| fact.group != group && fact.has(node));
        self.is_placement(group) || hosted.count() < GROUPS_PER_NODE_LIMIT
    }

    /// Merges the newer facts of a [valid](Self::check) map.
    pub fn merge(&mut self, other: &ClusterMap) -> MergeResult {
        let mut merged = MergeResult::default();
        for fact in &other.nodes {
            self.merge_node(fact, &mut merged);
        }
        for fact in &other.groups {
            self.merge_group(fact, &mut merged);
        }
        merged.is_new |= self.learn_owners(other.owners.iter().copied());
        merged.is_new |= self.learn_leader_zones(other.leader_zones.as_deref());
        merged
    }

    /// The facts of this map that another one lacks, or has in an older version.
    pub fn newer_than(&self, other: &ClusterMap) -> ClusterMap {
        let is_newer_node = |fact: &&NodeFact| {
            other
                .node(fact.node)
                .is_none_or(|known| (known.is_removed, known.version) < (fact.is_removed, fact.version))
        };
        let is_newer_owner = |owner: &&Ownership| {
            let known = other.owners.binary_search_by_key(&owner.shard, |known| known.shard);
            !known.is_ok_and(|at| other.owners[at].generation >= owner.generation)
        };
        ClusterMap {
            nodes: self.nodes.iter().filter(is_newer_node).cloned().collect(),
            groups: self.groups.iter().filter(|fact| other.lacks(fact)).cloned().collect(),
            owners: self.owners.iter().filter(is_newer_owner).copied().collect(),
            access: self.access.filter(|own| !other.access.is_some_and(|theirs| theirs.includes(*own))),
            leader_zones: self.leader_zones.clone().filter(|_| self.leader_zones > other.leader_zones),
        }
    }

    /// Merges a fact from a replica of the group.
    pub fn learn_group(&mut self, fact: &GroupFact) -> MergeResult {
        let mut merged = MergeResult::default();
        self.merge_group(fact, &mut merged);
        merged
    }

    /// Merges the owners with a greater generation than this map knows. Returns whether there were any.
    pub fn learn_owners(&mut self, owners: impl IntoIterator<Item = Ownership>) -> bool {
        let mut is_new = false;
        for owner in owners {
            match self.owners.binary_search_by_key(&owner.shard, |known| known.shard) {
                Ok(at) if self.owners[at].generation >= owner.generation => continue,
                Ok(at) => self.owners[at] = owner,
                Err(at) => self.owners.insert(at, owner),
            }
            is_new = true;
        }
        is_new
    }

    pub(super) fn merge_node(&mut self, fact: &NodeFact, merged: &mut MergeResult) {
        match self.nodes.binary_search_by_key(&fact.node, |known| known.node) {
            Err(_) if self.nodes.len() >= NODES_LIMIT => return,
            Err(at) => self.nodes.insert(at, fact.clone()),
            Ok(at) => {
                let known = &mut self.nodes[at];
                // A removal ends the conflict, whichever of the two it names.
                if known.joined_with != fact.joined_with && !known.is_removed && !fact.is_removed {
                    let node = fact.node;
                    let one = &known.address;
                    let two = &fact.address;
                    return merged.conflicts.push(format!("two nodes have joined as {node}, at {one} and at {two}"));
                }
                if (fact.is_removed, fact.version) <= (known.is_removed, known.version) {
                    return;
                }
                *known = fact.clone();
            }
        }
        merged.is_new = true;
    }

    pub(super) fn merge_group(&mut self, fact: &GroupFact, merged: &mut MergeResult) {
        match self.groups.binary_search_by_key(&fact.group, |known| known.group) {
            Err(_) if self.groups.len() >= GROUPS_LIMIT => return,
            Err(at) => self.groups.insert(at, fact.clone()),
            Ok(at) => {
                let known = &mut self.groups[at];
                if !known.is_same_group(fact) && known.stage.min(fact.stage) > GroupStage::Reserved {
                    return merged.conflicts.push(format!("two groups were created as {}", fact.group));
                }
                if (fact.stage, fact.version) <= (known.stage, known.version) {
                    return;
                }
                *known = fact.clone();
            }
        }
        merged.is_new = true;
    }

    /// Records a node's own address when it starts, and its zone unless that is `None`. Returns whether the map knows
    /// the node.
    ///
    /// The version is at least the date, because the cluster may know a later address than this map does: the directory
    /// may be from a backup, or a copy of it may have run elsewhere.
    pub fn record_own_address(&mut self, node: NodeId, address: &str, zone: Option<&str>, now: Date) -> bool {
        let Some(fact) = self.nodes.iter_mut().find(|fact| fact.node == node) else { return false };
        fact.version = fact.version.saturating_add(1).max(now.0);
        address.clone_into(&mut fact.address);
        fact.zone = zone.map(str::to_owned).or(fact.zone.take());
        true
    }

    /// Carries out an operator's order, or changes nothing. Every order may be repeated.
    pub fn order(&mut self, order: ClusterOrder) -> ClusterResult {
        let result = match order {
            ClusterOrder::Join((node, address, directory)) => self.join(node, address, directory),
            ClusterOrder::RemoveNode(node) => self.remove(node),
            ClusterOrder::ReserveGroup(fact) => self.bootstrap_group(fact, GroupStage::Reserved),
            ClusterOrder::BootstrapGroup(fact) => self.bootstrap_group(fact, GroupStage::Open),
            ClusterOrder::AdoptMap(map) => {
                map.check().map(|()| drop(self.merge(&map))).map_err(|_| ClusterResult::Invalid(Nothing {}))
            }
            ClusterOrder::AbandonGroup(group) => self.abandon(group),
            ClusterOrder::PreferZones(fact) if fact.is_valid() => {
                self.learn_leader_zones(Some(&fact));
                Ok(())
            }
            ClusterOrder::PreferZones(_) => Err(ClusterResult::Invalid(Nothing {})),
        };
        result.err().unwrap_or(ClusterResult::Done(Nothing {}))
    }

    fn join(&mut self, node: NodeId, address: String, directory: DirectoryId) -> Result<(), ClusterResult> {
        if let Some(known) = self.node(node) {
            let is_repeated = known.joined_with == Some(directory) && !known.is_removed;
            return if is_repeated { Ok(()) } else { Err(ClusterResult::IdTaken(Nothing {})) };
        }
        if let Some(other) = self.present_nodes().find(|other| other.address == address) {
            return Err(ClusterResult::AddressTaken(other.node));
        }
        if node == NodeId(0) || address.is_empty() || address.len() > ADDRESS_LIMIT || self.nodes.len() >= NODES_LIMIT {
            return Err(ClusterResult::Invalid(Nothing {}));
        }
        if self.present_nodes().count() >= PRESENT_NODES_LIMIT {
            return Err(ClusterResult::Invalid(Nothing {}));
        }
        let fact = NodeFact { node, is_removed: false, version: 1, address, joined_with: Some(directory), zone: None };
        self.merge_node(&fact, &mut MergeResult::default());
        Ok(())
    }

    fn remove(&mut self, node: NodeId) -> Result<(), ClusterResult> {
        if let Some(user) = self.open_groups().find(|fact| fact.has(node)) {
            return Err(ClusterResult::InUse(user.group));
        }
        let fact = self.nodes.iter_mut().find(|fact| fact.node == node).ok_or(ClusterResult::NoSuchNode(node))?;
        fact.is_removed = true;
        Ok(())
    }

    fn abandon(&mut self, group: GroupId) -> Result<(), ClusterResult> {
        let fact = self.groups.iter_mut().find(|fact| fact.group == group).ok_or(ClusterResult::Invalid(Nothing {}))?;
        if fact.is_data() && !fact.may_bootstrap() && fact.stage != GroupStage::Closed {
            return Err(ClusterResult::InUse(group));
        }
        fact.stage = GroupStage::Closed;
        Ok(())
    }

    fn bootstrap_group(&mut self, fact: GroupFact, stage: GroupStage) -> Result<(), ClusterResult> {
        let order = GroupFact::bootstrap(fact.group, fact.founders.clone(), fact.witnesses.clone());
        let is_order = fact == GroupFact { kind: fact.kind, format_version: fact.format_version, ..order };
        let has_capacity = (self.groups.len() < GROUPS_LIMIT || self.group(fact.group).is_some())
            && (!fact.is_data()
                || fact.founders.iter().take(REPLICAS_LIMIT).all(|node| self.has_capacity(*node, fact.group)));
        let is_sound = fact.is_valid() && Members::is_valid_size(fact.voters.len(), fact.witnesses.len());
        if !is_order || !is_sound || !has_capacity || fact.group == GroupId(0) {
            return Err(ClusterResult::Invalid(Nothing {}));
        }
        if let Some(node) = fact.founders.iter().find(|node| self.node(**node).is_none_or(|known| known.is_removed)) {
            return Err(ClusterResult::NoSuchNode(*node));
        }
        if let Some(open) = self.placement_group().filter(|open| !fact.is_data() && open.group != fact.group) {
            return Err(ClusterResult::InUse(open.group));
        }
        // The reservation of a minority gives way to the order that a majority has agreed to.
        let is_taken = |known: &GroupFact| {
            let gives_way = (known.stage, stage) == (GroupStage::Reserved, GroupStage::Open);
            let differs = !known.is_same_group(&fact) || (known.may_bootstrap() && known.witnesses != fact.witnesses);
            known.stage == GroupStage::Closed || (differs && !gives_way)
        };
        if self.group(fact.group).is_some_and(is_taken) {
            return Err(ClusterResult::IdTaken(Nothing {}));
        }
        // The operator's build may be newer or older than the cluster.
        self.learn_group(&GroupFact { stage, format_version: self.bootstrap_format_version(), ..fact });
        Ok(())
    }

    /// The format version at which a new group begins: the lowest of the open groups.
    pub fn bootstrap_format_version(&self) -> u8 {
        self.open_groups().map(|open| open.format_version).min().unwrap_or(FORMAT)
    }

    /// The actions, in order, that make the replicas `hosted` of a node match this map.
    pub fn reconcile_actions(
        &self,
        node: NodeId,
        hosted: impl IntoIterator<Item = (GroupId, Incarnation)>,
    ) -> Vec<ReconcileAction> {
        // A replica is only deleted because of a fact about its group, never because the group is unknown.
        let is_needed = |(group, replica): &(GroupId, Incarnation)| {
            self.group(*group).is_none_or(|fact| fact.needs(node, *replica))
        };
        let (kept, gone): (Vec<_>, Vec<_>) = hosted.into_iter().partition(is_needed);
        let is_missing = |fact: &&GroupFact| {
            let is_wanted = fact.has(node) && !fact.retired.contains(&node);
            is_wanted && !kept.iter().any(|(group, _)| *group == fact.group)
        };
        let create = |fact: &GroupFact| ReconcileAction::CreateReplica {
            group: fact.group,
            is_witness: fact.witnesses.contains(&node),
        };
        gone.iter()
            .map(|(group, _)| ReconcileAction::DeleteReplica(*group))
            .chain(self.open_groups().filter(is_missing).map(create))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ShardGeneration, ShardId};
    use crate::wire::codec::{from_slice, to_vec};

    const G1: GroupId = GroupId(1);
    const DONE: ClusterResult = ClusterResult::Done(Nothing {});
    const TAKEN: ClusterResult = ClusterResult::IdTaken(Nothing {});

    fn nodes(ids: &[u16]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// The order to bootstrap a data group on these nodes.
    fn order(group: u16, founders: &[u16]) -> GroupFact {
        GroupFact::bootstrap(GroupId(group), nodes(founders), Vec::new())
    }

    /// Five nodes, and g1 on the first three.
    fn initial_map() -> ClusterMap {
        ClusterMap::bootstrap((1..=5).map(|node| (NodeId(node), format!("host:{node}"))), [order(1, &[1, 2, 3])])
    }

    #[test]
    fn a_new_group_begins_at_the_oldest_format_version_of_the_others() {
        for (versions, expected) in [([1, 2], 1), ([2, 2], 2)] {
            let groups = [1, 2]
                .map(|group| GroupFact { format_version: versions[usize::from(group) - 1], ..order(group, &[1]) });
            let mut map = ClusterMap::bootstrap([(NodeId(1), "a:1".to_owned())], groups);
            assert_eq!(
                map.order(ClusterOrder::BootstrapGroup(GroupFact { format_version: 7, ..order(3, &[1]) })),
                DONE
            );
            assert_eq!(map.group(GroupId(3)).map(|fact| fact.format_version), Some(expected));
        }
    }

    /// The fact of g1 at this version of its members.
    fn at(version: u32, voters: &[u16]) -> GroupFact {
        GroupFact { version: ReplicaId(version), voters: nodes(voters), ..order(1, &[1, 2, 3]) }
    }

    fn join(node: u16, address: &str, directory: u128) -> ClusterOrder {
        ClusterOrder::Join((NodeId(node), address.to_owned(), DirectoryId(directory)))
    }

    #[test]
    fn maps_are_merged_fact_by_fact_in_any_order() {
        let mut one = initial_map();
        let mut two = initial_map();
        one.learn_group(&at(9, &[1, 2, 4]));
        two.learn_group(&at(4, &[1, 2, 3]));
        assert!(two.record_own_address(NodeId(5), "new:5", None, Date(0)));
        assert!(two.learn_owners([Ownership {
            shard: ShardId(3),
            generation: ShardGeneration(2),
            owner: G1,
            moved_accounts: Default::default()
        }]));
        let before = one.clone();
        assert!(one.merge(&two).is_new && two.merge(&before).is_new && !one.merge(&initial_map()).is_new);
        assert_eq!((&one, one.check()), (&two, Ok(())));
        assert_eq!((one.groups[0].version.0, one.nodes[4].address.as_str(), one.owners.len()), (9, "new:5", 1));
        assert_eq!(from_slice(&to_vec(&one)), Ok(one));
    }

    #[test]
    fn the_address_of_the_last_start_counts_even_from_an_older_map() {
        let mut original = initial_map();
        let mut copy = initial_map();
        copy.record_own_address(NodeId(5), "copy:5", None, Date(100));
        original.record_own_address(NodeId(5), "host:5", None, Date(200));
        assert!(!original.merge(&copy).is_new && copy.merge(&original).is_new);
        assert_eq!(copy.nodes[4].address, "host:5");
        original.record_own_address(NodeId(5), "new:5", None, Date(7));
        assert!(copy.merge(&original).is_new, "a clock that went back");
    }

    #[test]
    fn a_node_creates_and_deletes_replicas_as_its_map_says() {
        let full = Incarnation::new(7, false);
        let witness = Incarnation::new(7, true);
        let actions = |fact: GroupFact, hosted: Option<Incarnation>| {
            let mut map = initial_map();
            map.learn_group(&fact);
            map.reconcile_actions(NodeId(4), hosted.map(|incarnation| (G1, incarnation)))
        };
        let create = |is_witness| ReconcileAction::CreateReplica { group: G1, is_witness };
        let without = at(9, &[1, 2, 3]);
        let n4 = nodes(&[4]);
        let joining = GroupFact { joining: n4.clone(), ..without.clone() };
        let retired = GroupFact { retired: n4.clone(), ..without.clone() };
        assert_eq!(
            (actions(joining.clone(), None), actions(joining.clone(), Some(full))),
            (vec![create(false)], vec![])
        );
        assert_eq!((actions(retired.clone(), None), actions(retired, Some(full))), (vec![], vec![]));
        assert_eq!(actions(without, Some(witness)), [ReconcileAction::DeleteReplica(G1)]);
        assert_eq!(
            actions(GroupFact { witnesses: n4, ..joining }, Some(full)),
            [ReconcileAction::DeleteReplica(G1), create(true)]
        );
        assert_eq!(
            actions(GroupFact { stage: GroupStage::Closed, ..at(9, &[4]) }, Some(full)),
            [ReconcileAction::DeleteReplica(G1)]
        );
        let hosted = [(G1, full), (GroupId(9), full)];
        assert_eq!(initial_map().reconcile_actions(NodeId(4), hosted), [], "a map that knows nothing deletes nothing");
    }

    #[test]
    fn a_voter_replaces_a_replica_of_the_wrong_kind() {
        for is_witness in [false, true] {
            let witnesses = if is_witness { nodes(&[3]) } else { Vec::new() };
            let mut map = initial_map();
            map.learn_group(&GroupFact { witnesses, ..at(9, &[1, 2, 3]) });
            let actions = |kind| map.reconcile_actions(NodeId(3), [(G1, Incarnation::new(7, kind))]);
            assert_eq!(actions(is_witness), []);
            assert_eq!(
                actions(!is_witness),
                [ReconcileAction::DeleteReplica(G1), ReconcileAction::CreateReplica { group: G1, is_witness }]
            );
        }
    }

    #[test]
    fn a_second_node_of_the_same_name_is_refused() {
        let mut one = initial_map();
        let mut two = initial_map();
        assert_eq!(
            [join(6, "a:6", 1), join(6, "a:6", 1), join(6, "b:6", 2), join(5, "b:5", 2)]
                .map(|request| one.order(request)),
            [DONE, DONE, TAKEN, TAKEN]
        );
        assert_eq!(one.order(join(7, "a:6", 3)), ClusterResult::AddressTaken(NodeId(6)));
        assert_eq!(two.order(join(6, "b:6", 2)), DONE, "another seed has not heard of the first");
        let merged = one.merge(&two);
        assert_eq!((merged.is_new, merged.conflicts.len()), (false, 1));
        assert_eq!(one.order(ClusterOrder::RemoveNode(NodeId(3))), ClusterResult::InUse(G1));
        assert_eq!(
            [ClusterOrder::RemoveNode(NodeId(6)), join(6, "a:6", 1)].map(|request| one.order(request)),
            [DONE, TAKEN]
        );
        assert_eq!(two.merge(&one), MergeResult { is_new: true, conflicts: Vec::new() });
    }

    #[test]
    fn a_second_group_of_the_same_name_is_refused() {
        let mut one = initial_map();
        let mut two = initial_map();
        let first = order(2, &[4]);
        let second = order(2, &[5]);
        assert_eq!(
            [first.clone(), first.clone(), second.clone()].map(|fact| one.order(ClusterOrder::ReserveGroup(fact))),
            [DONE, DONE, TAKEN]
        );
        assert_eq!(two.order(ClusterOrder::ReserveGroup(second.clone())), DONE);
        assert_eq!((one.merge(&two), one.reconcile_actions(NodeId(4), [])), (MergeResult::default(), vec![]));

        // Orders that differ only in their witnesses conflict, too.
        let mut third = initial_map();
        let orders = [order(2, &[3, 4, 5]), GroupFact { witnesses: nodes(&[5]), ..order(2, &[3, 4, 5]) }];
        assert_eq!(orders.map(|fact| third.order(ClusterOrder::ReserveGroup(fact))), [DONE, TAKEN]);

        // If both orders are executed anyway, merging reports a conflict and changes nothing.
        let mut reckless = two.clone();
        assert_eq!(one.order(ClusterOrder::BootstrapGroup(first)), DONE);
        assert!(two.merge(&one).is_new && two == one, "the reservation of a minority gives way");
        assert_eq!(
            [&mut two, &mut reckless].map(|map| map.order(ClusterOrder::BootstrapGroup(second.clone()))),
            [TAKEN, DONE]
        );
        assert_eq!((one.merge(&reckless).conflicts.len(), &one), (1, &two));
    }

    #[test]
    fn orders_obey_the_limits_of_a_configuration() {
        const INVALID: ClusterResult = ClusterResult::Invalid(Nothing {});
        let mut map = initial_map();
        let bootstrap = |group| ClusterOrder::BootstrapGroup(order(group, &[1]));
        assert_eq!(
            (2..100).take_while(|group| map.order(bootstrap(*group)) == DONE).count(),
            GROUPS_PER_NODE_LIMIT - 1
        );
        assert_eq!(map.order(ClusterOrder::ReserveGroup(order(200, &[4, 1, 5]))), INVALID);
        assert_eq!(map.order(bootstrap(2)), DONE, "an order may be repeated");
        assert!(map.has_capacity(NodeId(1), G1) && map.has_capacity(NodeId(2), GroupId(200)));
        let joined = (6..2000).take_while(|node| map.order(join(*node, &format!("host:{node}"), 1)) == DONE).count();
        assert_eq!(joined + 5, PRESENT_NODES_LIMIT);
    }

    #[test]
    fn only_a_group_that_has_not_begun_is_abandoned() {
        let mut map = initial_map();
        let abandon = ClusterOrder::AbandonGroup(G1);
        let mut begun = ClusterMap { groups: vec![at(3, &[1, 2, 3])], ..initial_map() };
        assert_eq!((begun.order(abandon.clone()), begun.open_groups().count()), (ClusterResult::InUse(G1), 1));
        assert_eq!([map.order(abandon.clone()), map.order(abandon)], [DONE, DONE]);
        assert_eq!(map.order(ClusterOrder::BootstrapGroup(order(1, &[1, 2, 3]))), TAKEN);
        assert_eq!(map.order(ClusterOrder::RemoveNode(NodeId(3))), DONE);
    }

    #[test]
    fn impossible_groups_are_refused() {
        let witnesses = |ids: &[u16]| GroupFact { witnesses: nodes(ids), ..order(2, &[3, 4, 5]) };
        for fact in [order(2, &[]), order(2, &[4, 4]), order(0, &[4]), witnesses(&[4, 5]), witnesses(&[1]), at(3, &[1])]
        {
            assert_eq!(
                initial_map().order(ClusterOrder::BootstrapGroup(fact.clone())),
                ClusterResult::Invalid(Nothing {}),
                "{fact:?}"
            );
        }
        assert_eq!(
            initial_map().order(ClusterOrder::BootstrapGroup(order(2, &[9]))),
            ClusterResult::NoSuchNode(NodeId(9))
        );
        assert!(ClusterMap { groups: vec![order(2, &[])], ..initial_map() }.check().is_err());
        assert!(ClusterMap { groups: vec![order(2, &[1]); 2], ..initial_map() }.check().is_err());
    }

    #[test]
    fn a_node_keeps_its_zone_until_it_names_another() {
        let mut map = initial_map();
        let zones = [Some("a"), None, Some("b")].map(|zone| {
            map.record_own_address(NodeId(5), "host:5", zone, Date(0));
            map.zone(NodeId(5)).map(str::to_owned)
        });
        assert_eq!(zones, ["a", "a", "b"].map(|zone| Some(zone.to_owned())));
        map.nodes[0].zone = Some("a\nb".to_owned());
        assert!(map.check().is_err());
    }

    #[test]
    fn a_cluster_has_one_placement_group_at_a_time() {
        let placement = |group| GroupFact::bootstrap_placement(GroupId(group), nodes(&[4]));
        let mut map = initial_map();
        map.learn_group(&placement(0));
        assert_eq!((map.placement_group(), map.data_groups().count()), (Some(&placement(0)), 1));
        assert_eq!(map.with_kind(order(0, &[4])), placement(0));
        assert_eq!(map.order(ClusterOrder::RemoveNode(NodeId(4))), ClusterResult::InUse(GroupId(0)));
        assert_eq!(map.order(ClusterOrder::BootstrapGroup(placement(2))), ClusterResult::InUse(GroupId(0)));
        map.learn_group(&GroupFact { stage: GroupStage::Closed, ..placement(0) });
        assert_eq!(map.order(ClusterOrder::BootstrapGroup(placement(2))), DONE);
        assert_eq!((map.placement_group(), map.data_groups().count()), (Some(&placement(2)), 1));
        assert_eq!(map.order(ClusterOrder::BootstrapGroup(order(2, &[4]))), TAKEN);
        let as_data = GroupFact { version: ReplicaId(9), ..order(2, &[4]) };
        assert_eq!(map.learn_group(&as_data).conflicts.len(), 1, "a group's kind never changes");
    }
}

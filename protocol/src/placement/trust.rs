//! Decides which *facts* of a peer's cluster map to trust. A fact is the map's entry for one node, group or shard.
//!
//! A certificate proves who a node is, but not that its facts are true. So the map that the receiver already has
//! decides which facts a peer is trusted with:
//!
//! | fact | is trusted from |
//! |---|---|
//! | the members of a group, or its end | a member of that group |
//! | a new group, a shard's owner, a node's address | a member of any group; an address also from its node |
//! | the zones that are preferred for leaders | a member of any group |
//! | a placement group, while the receiver has another open one | no node |
//! | the [access list](super::access) | a full voter of the open placement group |
//! | the removal of a node | a member of every group that still has the node |
//! | a fact that takes a replica from the receiver | no map: only that replica's log, or the *report* of a member |
//!
//! Read-only members are not trusted about their group or its nodes.
//!
//! A report is a fact that the sender's own replica has applied and has on disk. It is never passed on, so no chain of
//! honest nodes turns one false map into a report. Until it has one, the receiver's map stays as it is and its replica
//! runs.
//!
//! A node that missed the replacement of all members of a group that it knew cannot verify the new ones. It says so
//! ([`MapTrust::unverified`]), and an operator gives it another node's map ([`ClusterOrder::AdoptMap`]).
//!
//! [`ClusterOrder::AdoptMap`]: super::cluster::ClusterOrder::AdoptMap

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::{ClusterMap, GROUPS_LIMIT, GroupFact, GroupStage, MergeResult};
use crate::ids::{GroupId, Incarnation, NodeId};
use crate::planted::planted;

/// The number of rounds after which a claim that is not repeated is forgotten.
const FORGET_ROUNDS: u32 = 5;
/// The number of rounds after which a claim that is still repeated needs an operator.
const UNVERIFIED_ROUNDS: u32 = 10;

/// The replicas of a node.
pub type HostedReplicas = BTreeMap<GroupId, Incarnation>;

/// The unverified claims that a node has received about groups, and the facts that it can report itself.
#[derive(Clone, Debug, Default)]
pub struct MapTrust {
    node: NodeId,
    // The last report of each replica of this process, including deleted ones.
    reports: BTreeMap<GroupId, GroupFact>,
    claims: BTreeMap<GroupId, UnverifiedFact>,
    // The nodes that have a group according to a member's map that takes it from this node. Their reports count, too.
    successors: BTreeMap<GroupId, Vec<NodeId>>,
    // The groups whose logs have confirmed that this node's replica is no longer needed.
    confirmed: BTreeSet<GroupId>,
}

/// A newer fact about a group that was not trusted.
#[derive(Clone, Debug)]
struct UnverifiedFact {
    from: NodeId,
    fact: GroupFact,
    // Rounds since the first claim.
    age: u32,
    // Rounds since the last claim.
    silence: u32,
}

impl GroupFact {
    /// Whether a node is trusted about this group. A read-only member cannot harm the group through its log, so it must
    /// not through the map either.
    fn has_trusted_member(&self, node: NodeId) -> bool {
        self.has(node) && (!self.read_only.contains(&node) || self.joining.contains(&node))
    }
}

impl ClusterMap {
    /// Whether a node has a replica of a group, or shall get one. Paxos messages of other nodes are dropped.
    pub fn is_member(&self, group: GroupId, node: NodeId) -> bool {
        planted!(Bug::StrangerHeard => true, else self.group(group).is_some_and(|fact| fact.has(node)))
    }

    /// Merges what a node without replicas would believe of the [valid](Self::check) maps of several nodes, beginning
    /// with the first one whose placement group is not closed in most of them. Also returns the nodes that have
    /// contributed.
    pub fn gather(maps: &[(NodeId, ClusterMap)]) -> (ClusterMap, BTreeSet<NodeId>) {
        // No log records the end of a placement group, so no member's word would correct a node that has missed it.
        let is_replaced = |open: &GroupFact| {
            let facts = maps.iter().filter_map(|(_, map)| map.group(open.group));
            2 * facts.filter(|fact| fact.stage == GroupStage::Closed).count() > maps.len()
        };
        let current = maps.iter().find(|(_, map)| !map.placement_group().is_some_and(is_replaced));
        let Some((first, map)) = current.or(maps.first()) else { return Default::default() };
        let mut map = map.clone();
        let mut sources = BTreeSet::from([*first]);
        // One map may name the members that are trusted about the next change.
        loop {
            let mut is_new = false;
            for (node, other) in maps {
                if MapTrust::default().on_map(&mut map, &HostedReplicas::new(), *node, other).is_new {
                    is_new = true;
                    sources.insert(*node);
                }
            }
            if !is_new {
                let voters = map.access_sources();
                let open = map.placement_group().map(|fact| fact.group);
                let lists = maps.iter().filter(|(node, _)| voters.contains(node)).filter_map(|(_, other)| other.access);
                map.access = lists.max_by_key(|list| (Some(list.group) == open, list.number)).or(map.access);
                return (map, sources);
            }
        }
    }

    pub fn is_in_any_group(&self, node: NodeId) -> bool {
        self.open_groups().any(|fact| fact.has(node))
    }

    /// Whether the fact is newer than what this map has.
    pub fn lacks(&self, fact: &GroupFact) -> bool {
        self.group(fact.group).is_none_or(|known| (known.stage, known.version) < (fact.stage, fact.version))
    }

    /// Whether a peer is trusted about a group.
    pub fn trusts(&self, from: NodeId, fact: &GroupFact) -> bool {
        match self.group(fact.group) {
            // Nodes obey the placement group, so no node may bootstrap a second one.
            _ if !fact.is_data() && self.placement_group().is_some_and(|open| open.group != fact.group) => false,
            Some(known) if known.has_trusted_member(from) => true,
            // Operators reserve, bootstrap and abandon groups. No log records that, so any group's member may pass it
            // on.
            Some(known) if known.stage > GroupStage::Reserved && !(known.may_bootstrap() && fact.may_bootstrap()) => {
                false
            }
            _ => self.is_in_any_group(from),
        }
    }
}

impl MapTrust {
    /// The state of a node that has just started.
    pub fn new(node: NodeId) -> MapTrust {
        MapTrust { node, ..MapTrust::default() }
    }

    /// Merges the trusted facts of a peer's [valid](ClusterMap::check) map, or of a part of it, into `map`.
    pub fn on_map(
        &mut self,
        map: &mut ClusterMap,
        hosted: &HostedReplicas,
        from: NodeId,
        other: &ClusterMap,
    ) -> MergeResult {
        planted!(Bug::HearsayBelieved => return map.merge(other), else {});
        let was_member = map.is_in_any_group(from);
        let (trusted, untrusted): (Vec<_>, Vec<_>) = other.groups.iter().partition(|fact| map.trusts(from, fact));
        for fact in untrusted {
            self.record_unverified(map, from, fact);
        }
        let mut merged = MergeResult::default();
        for fact in trusted {
            if planted!(Bug::DeletedUnconfirmed => false, else self.would_delete_replica(map, hosted, fact)) {
                self.successors
                    .insert(fact.group, fact.nodes().filter(|node| fact.has_trusted_member(*node)).collect());
                self.record_unverified(map, from, fact);
            } else {
                map.merge_group(fact, &mut merged);
            }
        }
        let is_member = was_member || map.is_in_any_group(from);
        for fact in &other.nodes {
            let is_trusted = if fact.is_removed {
                is_member && map.open_groups().all(|group| !group.has(fact.node) || group.has_trusted_member(from))
            } else {
                is_member || fact.node == from
            };
            if is_trusted {
                map.merge_node(fact, &mut merged);
            }
        }
        merged.is_new |= is_member && map.learn_owners(other.owners.iter().copied());
        merged.is_new |= is_member && map.learn_leader_zones(other.leader_zones.as_deref());
        merged
    }

    /// The reports for a peer that has sent `other`: what this node knows first hand, and the peer does not.
    pub fn reports_for(&self, map: &ClusterMap, other: &ClusterMap) -> Vec<GroupFact> {
        // A member's map only has the end of a group once that is confirmed, and it outlasts the replica and the
        // process.
        let ended = map.groups.iter().filter(|fact| fact.stage == GroupStage::Closed && fact.has(self.node));
        let mut reports = self.reports.clone();
        reports.extend(ended.map(|fact| (fact.group, fact.clone())));
        reports.into_values().filter(|fact| other.lacks(fact)).collect()
    }

    /// Merges the report of a replica of this node.
    pub fn on_own_report(&mut self, map: &mut ClusterMap, hosted: &HostedReplicas, fact: &GroupFact) -> MergeResult {
        let fact = &map.with_kind(fact.clone());
        self.reports.insert(fact.group, fact.clone());
        let mut merged = MergeResult::default();
        self.confirm(map, hosted, fact, &mut merged);
        merged
    }

    /// Merges a peer's reports about the groups of which it is a member.
    pub fn on_reports(
        &mut self,
        map: &mut ClusterMap,
        hosted: &HostedReplicas,
        from: NodeId,
        facts: &[GroupFact],
    ) -> MergeResult {
        let mut merged = MergeResult::default();
        for fact in facts {
            let is_successor = self.successors.get(&fact.group).is_some_and(|nodes| nodes.contains(&from));
            if is_successor || map.group(fact.group).is_some_and(|known| known.has_trusted_member(from)) {
                self.confirm(map, hosted, fact, &mut merged);
            }
        }
        merged
    }

    /// Handles a peer that refuses this node as removed, and so sends no map. It must share a group with this node, if
    /// that has any.
    pub fn on_removal(&self, map: &mut ClusterMap, from: NodeId) -> MergeResult {
        let has_groups = map.is_in_any_group(self.node);
        let is_trusted =
            map.open_groups().any(|fact| fact.has_trusted_member(from) && (!has_groups || fact.has(self.node)));
        if !is_trusted {
            return MergeResult::default();
        }
        let own = map.nodes.iter_mut().find(|fact| fact.node == self.node);
        MergeResult {
            is_new: own.is_some_and(|fact| !std::mem::replace(&mut fact.is_removed, true)),
            conflicts: Vec::new(),
        }
    }

    /// Begins a round, about once a second. Returns the peers that should get this node's map: those that can verify a
    /// claim, which then see that this node is behind.
    pub fn next_round(&mut self, map: &ClusterMap) -> BTreeSet<NodeId> {
        self.claims.retain(|_, claim| {
            claim.age = claim.age.saturating_add(1);
            claim.silence += 1;
            claim.silence <= FORGET_ROUNDS && map.lacks(&claim.fact)
        });
        self.successors.retain(|group, _| self.claims.contains_key(group));
        let mut peers = BTreeSet::new();
        for claim in self.claims.values() {
            peers.extend(map.open_groups().flat_map(GroupFact::nodes).filter(|node| map.trusts(*node, &claim.fact)));
        }
        peers.extend(self.successors.values().flatten());
        peers.remove(&self.node);
        peers
    }

    /// The groups about which a peer keeps claiming what this node cannot verify, each with that peer.
    pub fn unverified(&self) -> impl Iterator<Item = (GroupId, NodeId)> + use<'_> {
        let lasting = self.claims.iter().filter(|(_, claim)| claim.age >= UNVERIFIED_ROUNDS);
        lasting.map(|(group, claim)| (*group, claim.from))
    }

    /// Whether a group's log has confirmed that this node's replica is no longer needed. The confirmation is consumed,
    /// so it cannot apply to a later replica.
    pub fn take_confirmation(&mut self, group: GroupId) -> bool {
        self.confirmed.remove(&group)
    }

    fn confirm(&mut self, map: &mut ClusterMap, hosted: &HostedReplicas, fact: &GroupFact, merged: &mut MergeResult) {
        if !fact.is_data() && map.group(fact.group).is_none_or(|known| known.is_data()) {
            return; // A reservation for a data group makes no node a placer.
        }
        if self.would_delete_replica(map, hosted, fact) {
            self.confirmed.insert(fact.group);
        }
        map.merge_group(fact, merged);
    }

    fn record_unverified(&mut self, map: &ClusterMap, from: NodeId, fact: &GroupFact) {
        let age = self.claims.get(&fact.group).map(|claim| claim.age);
        if map.lacks(fact) && (age.is_some() || self.claims.len() < GROUPS_LIMIT) {
            self.claims
                .insert(fact.group, UnverifiedFact { from, fact: fact.clone(), age: age.unwrap_or(0), silence: 0 });
        }
    }

    /// Whether merging the fact would take a replica from this node.
    fn would_delete_replica(&self, map: &ClusterMap, hosted: &HostedReplicas, fact: &GroupFact) -> bool {
        let Some((known, replica)) = map.group(fact.group).zip(hosted.get(&fact.group)) else { return false };
        let is_newer = map.lacks(fact) && known.is_same_group(fact);
        is_newer && known.needs(self.node, *replica) && !fact.needs(self.node, *replica)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{DirectoryId, ReplicaId, ShardGeneration, ShardId};
    use crate::placement::cluster::{ClusterOrder, ReconcileAction};
    use crate::placement::map::Ownership;

    const G1: GroupId = GroupId(1);

    fn ids(nodes: &[u16]) -> Vec<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    fn g1(version: u32, voters: &[u16]) -> GroupFact {
        let initial = GroupFact::bootstrap(G1, ids(&[1, 2, 3]), Vec::new());
        GroupFact { version: ReplicaId(version), voters: ids(voters), ..initial }
    }

    fn closed() -> GroupFact {
        GroupFact { stage: GroupStage::Closed, ..g1(3, &[1, 2, 3]) }
    }

    /// Nine nodes, with g2 on n4.
    fn with(g1: GroupFact) -> ClusterMap {
        let g2 = GroupFact::bootstrap(GroupId(2), ids(&[4]), Vec::new());
        ClusterMap::bootstrap((1..=9).map(|node| (NodeId(node), format!("host:{node}"))), [g1, g2])
    }

    fn usual() -> ClusterMap {
        with(g1(3, &[1, 2, 3]))
    }

    struct Node {
        trust: MapTrust,
        map: ClusterMap,
        hosted: HostedReplicas,
    }

    impl Node {
        fn new(id: u16) -> Node {
            let map = usual();
            let node = NodeId(id);
            let hosted = map.groups.iter().filter(|fact| fact.has(node)).map(|fact| (fact.group, Incarnation(2)));
            Node { trust: MapTrust::new(node), map: usual(), hosted: hosted.collect() }
        }

        fn accepts_map(&mut self, from: u16, map: &ClusterMap) -> bool {
            self.trust.on_map(&mut self.map, &self.hosted, NodeId(from), map).is_new
        }

        fn accepts_report(&mut self, from: u16, fact: GroupFact) -> bool {
            self.trust.on_reports(&mut self.map, &self.hosted, NodeId(from), &[fact]).is_new
        }

        fn leaves(&self) -> bool {
            self.map.reconcile_actions(self.trust.node, self.hosted.clone()) == [ReconcileAction::DeleteReplica(G1)]
        }
    }

    #[test]
    fn only_members_are_believed_about_a_group() {
        for fact in [closed(), g1(1000, &[1, 2, 3, 9]), g1(1000, &[9])] {
            let mut node = Node::new(5);
            for stranger in [4, 9, 10] {
                assert!(
                    !node.accepts_map(stranger, &with(fact.clone())) && !node.accepts_report(stranger, fact.clone())
                );
            }
            assert!(node.accepts_map(2, &with(fact.clone())) && node.map == with(fact));
        }
    }

    #[test]
    fn a_read_only_member_takes_no_replica_from_a_voter() {
        for fact in [closed(), g1(1000, &[9]), g1(1000, &[1, 2, 3, 9])] {
            let mut node = Node::new(1);
            node.map = with(GroupFact { read_only: ids(&[9]), ..g1(3, &[1, 2, 3]) });
            assert!(
                !node.accepts_map(9, &with(fact.clone())) && !node.accepts_report(9, fact.clone()) && !node.leaves()
            );
            assert!(!node.trust.on_removal(&mut node.map, NodeId(9)).is_new);
            assert!(node.accepts_report(2, fact));
        }
    }

    #[test]
    fn a_node_without_a_group_is_only_believed_about_itself() {
        let forgeries: [fn(&mut ClusterMap); 5] = [
            |map| map.groups.push(GroupFact::bootstrap(GroupId(3), ids(&[9]), Vec::new())),
            |map| {
                map.owners.push(Ownership {
                    shard: ShardId(0),
                    generation: ShardGeneration(9),
                    owner: G1,
                    moved_accounts: Default::default(),
                })
            },
            |map| {
                map.nodes[0].version = 9;
                map.nodes[0].address = "elsewhere:1".to_owned();
            },
            |map| map.nodes[7].is_removed = true,
            |map| _ = map.order(ClusterOrder::Join((NodeId(10), "new:1".to_owned(), DirectoryId(1)))),
        ];
        for forge in forgeries {
            let mut node = Node::new(1);
            let mut map = usual();
            forge(&mut map);
            assert!(!node.accepts_map(9, &map) && node.accepts_map(4, &map) && node.map == map, "{map:?}");
        }
        let mut joined = usual();
        forgeries[4](&mut joined);
        assert!(Node::new(1).accepts_map(10, &joined));
    }

    #[test]
    fn no_node_bootstraps_a_second_placement_group() {
        let mut node = Node::new(5);
        let mut map = usual().with_placement_group();
        node.map = map.clone();
        let forged = GroupFact::bootstrap_placement(GroupId(3), ids(&[2]));
        node.map.order(ClusterOrder::ReserveGroup(GroupFact::bootstrap(GroupId(3), ids(&[2]), Vec::new())));
        map.groups.push(forged.clone());
        assert!(!node.accepts_map(2, &map) && !node.accepts_report(2, forged.clone()));
        node.map.groups[0].stage = GroupStage::Closed;
        assert!(node.accepts_map(2, &map) && node.map.placement_group() == Some(&forged));
    }

    #[test]
    fn a_member_is_only_removed_by_the_word_of_its_groups() {
        let mut node = Node::new(1);
        let mut map = usual();
        map.nodes[0].is_removed = true;
        assert!(!node.accepts_map(4, &map) && !node.accepts_map(9, &map));
        let removes = |own, from| MapTrust::new(NodeId(own)).on_removal(&mut usual(), NodeId(from)).is_new;
        assert_eq!([(1, 9), (1, 4), (8, 9)].map(|(own, from)| removes(own, from)), [false; 3]);
        assert!(removes(1, 2) && removes(8, 4));
    }

    #[test]
    fn no_map_takes_a_replica_away_but_a_report_does() {
        let as_witness = GroupFact { joining: ids(&[1]), witnesses: ids(&[1]), ..g1(9, &[2, 3]) };
        for fact in [closed(), g1(9, &[2, 3, 5]), as_witness] {
            let mut node = Node::new(1);
            assert!(!node.accepts_map(2, &with(fact.clone())) && !node.accepts_map(3, &with(fact.clone())));
            assert!(node.trust.next_round(&node.map).is_superset(&ids(&[2, 3]).into_iter().collect()));
            assert!(!node.accepts_report(9, fact.clone()) && !node.trust.take_confirmation(G1));
            assert!(node.accepts_report(2, fact.clone()) && node.trust.take_confirmation(G1));
            let mut own = Node::new(1);
            assert!(
                own.trust.on_own_report(&mut own.map, &own.hosted, &fact).is_new && own.trust.take_confirmation(G1)
            );
            assert!(own.map.reconcile_actions(NodeId(1), own.hosted).contains(&ReconcileAction::DeleteReplica(G1)));
        }
    }

    #[test]
    fn the_successors_that_a_member_names_may_report() {
        let mut node = Node::new(1);
        let moved = g1(9, &[5, 6, 7]);
        assert!(!node.accepts_map(5, &with(moved.clone())) && !node.accepts_report(5, moved.clone()));
        assert!(!node.accepts_map(2, &with(moved.clone())) && node.trust.next_round(&node.map).contains(&NodeId(5)));
        assert!(node.accepts_report(5, moved) && node.leaves());
    }

    #[test]
    fn a_fact_learned_from_a_peer_is_not_reported_as_first_hand() {
        let mut node = Node::new(2);
        assert!(node.accepts_map(3, &with(g1(9, &[2, 3]))));
        assert_eq!(node.trust.reports_for(&node.map, &usual()), []);
        node.trust.on_own_report(&mut node.map, &node.hosted, &g1(9, &[2, 3]));
        assert_eq!(node.trust.reports_for(&node.map, &usual()), [g1(9, &[2, 3])]);
        let after_restart = |id| MapTrust::new(NodeId(id)).reports_for(&with(closed()), &usual());
        assert_eq!((after_restart(2), after_restart(4)), (vec![closed()], vec![]));
    }

    #[test]
    fn a_claim_needs_an_operator_only_while_it_is_repeated() {
        let mut node = Node::new(1);
        let moved = with(g1(9, &[5, 6, 7]));
        // Runs `rounds` rounds. In the first `claims` of them, n5 claims the new members.
        let mut after = |claims: u32, rounds: u32| {
            for round in 0..rounds {
                assert!(round >= claims || !node.accepts_map(5, &moved));
                node.trust.next_round(&node.map);
            }
            node.trust.unverified().collect::<Vec<_>>()
        };
        assert_eq!((after(1, 20), after(20, 20), after(0, 20)), (vec![], vec![(G1, NodeId(5))], vec![]));
        node.map.order(ClusterOrder::AdoptMap(moved));
        assert!(node.leaves() && !node.trust.take_confirmation(G1));
    }

    #[test]
    fn gathering_maps_follows_the_chain_of_trusted_members() {
        let next = with(g1(5, &[2, 3, 5]));
        let last = with(g1(9, &[5, 6, 7]));
        let maps = [(4, usual()), (9, with(closed())), (5, last.clone()), (2, next)];
        let (map, sources) = ClusterMap::gather(&maps.map(|(node, map)| (NodeId(node), map)));
        assert_eq!((map, sources.into_iter().collect::<Vec<_>>()), (last, ids(&[2, 4, 5])));
    }

    #[test]
    fn a_node_that_has_missed_a_reset_is_outvoted() {
        let old = usual().with_placement_group();
        let mut new = old.clone();
        new.groups[0].stage = GroupStage::Closed;
        new.groups.push(GroupFact::bootstrap_placement(GroupId(1000), ids(&[2])));
        let gathered = |second: &ClusterMap| {
            let maps = [(1, &old), (10, second), (11, &new)].map(|(node, map)| (NodeId(node), map.clone()));
            ClusterMap::gather(&maps).0.placement_group().map(|fact| fact.group)
        };
        assert_eq!([gathered(&new), gathered(&old)], [Some(GroupId(1000)), Some(GroupId(0))]);
    }
}

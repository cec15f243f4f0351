//! The first members of the groups with which a cluster is created.
//!
//! Their ids follow from the cluster's id, so every node knows them before the first election. Only the one disk of
//! each founder that is bound to the cluster takes such an id, and only when it is formatted, which ends the binding.
//! All other replicas have random ids.

use drachma_protocol::ids::{ClusterId, GroupId, Incarnation, NodeId, ReplicaId};
use drachma_protocol::model::Member;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact, ReconcileAction};
use drachma_protocol::planted::planted;

use super::node::DiskBinding;

/// The first members of a group in the map with which `cluster` was created, in the order of their nodes.
pub fn first_members(cluster: ClusterId, fact: &GroupFact) -> Vec<Member> {
    let mut members = Vec::new();
    for (replica, &node) in (1..).map(ReplicaId).zip(&fact.founders) {
        let incarnation = bound_replica(cluster, fact.group, node, fact.witnesses.contains(&node));
        members.push(Member { replica, node, incarnation });
    }
    members.sort_by_key(|member| member.node);
    members
}

impl DiskBinding {
    /// The id of a replica with which this disk is formatted for `cluster`; `None` if it must be random.
    pub fn replica(&self, cluster: ClusterId, group: GroupId, is_witness: bool) -> Option<Incarnation> {
        let is_bound = planted!(Bug::EmptiedFounderVotes => true, else self.spec_of(cluster).is_some());
        is_bound.then(|| bound_replica(cluster, group, self.node, is_witness))
    }

    /// The groups whose logs begin at a restored snapshot if this disk is formatted with `map`, each with whether its
    /// replica is a witness, and so needs no files. All other replicas begin empty, whatever the disk contains.
    pub fn restored_replicas(&self, cluster: ClusterId, map: &ClusterMap) -> Vec<(GroupId, bool)> {
        let Some(spec) = self.spec_of(cluster) else { return Vec::new() };
        let mut replicas = Vec::new();
        for action in map.reconcile_actions(self.node, []) {
            if let ReconcileAction::CreateReplica { group, is_witness } = action
                && spec.restored.contains(&group)
                && map.group(group).is_some_and(|fact| fact.founders.contains(&self.node))
            {
                replicas.push((group, is_witness));
            }
        }
        replicas
    }
}

fn bound_replica(cluster: ClusterId, group: GroupId, node: NodeId, is_witness: bool) -> Incarnation {
    Incarnation::new(cluster.0 ^ (u128::from(group.0) << 16) ^ u128::from(node.0), is_witness)
}

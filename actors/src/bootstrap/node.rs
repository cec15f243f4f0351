//! The decisions of a node that has no data.

use drachma_protocol::ids::{ClusterId, GroupId, NodeId};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::wire_struct;

use super::restore::RestoredDisk;

/// The settings on which all founders, the nodes of the initial cluster, must agree.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ClusterSpec {
    pub cluster: ClusterId,
    /// Its shape; see [`EmptyNode::shape`].
    pub shape: String,
    /// Its first access list; `None` without TLS.
    pub users: Option<String>,
    /// The groups whose logs begin at a restored snapshot.
    pub restored: Vec<GroupId>,
}
wire_struct!(ClusterSpec { cluster, shape, users, restored });

/// The state of a disk without data. It is only stored once it is bound to a cluster, so that a machine image taken
/// earlier cannot duplicate its random number.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct DiskBinding {
    pub node: NodeId,
    /// A random number, which is lost with the disk's contents.
    pub disk: u128,
    /// How often the disk was bound.
    pub generation: u64,
    /// The cluster that this disk may help to create.
    pub spec: Option<ClusterSpec>,
}
wire_struct!(DiskBinding { node, disk, generation, spec });

impl DiskBinding {
    /// An empty disk. `random` must never have been used for a disk that was bound.
    pub fn unbound(node: NodeId, random: u128) -> DiskBinding {
        DiskBinding { node, disk: random, generation: 0, spec: None }
    }

    /// The specification that this disk is bound to, if it is that of `cluster`.
    pub fn spec_of(&self, cluster: ClusterId) -> Option<&ClusterSpec> {
        self.spec.as_ref().filter(|spec| spec.cluster == cluster)
    }
}

/// A node that has never run, as it describes itself to `init`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct EmptyNode {
    pub binding: DiskBinding,
    /// The part of its configuration that never changes once the cluster exists.
    pub shape: String,
    /// The finished restore on its disk. Changing that ends the disk's binding.
    pub restored: Option<RestoredDisk>,
}
wire_struct!(EmptyNode { binding, shape, restored });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct InitOrder {
    /// The founder as `init` has seen it. It ignores the order if it has changed since.
    pub seen: EmptyNode,
    /// The specification to bind the disk to. With `None`, the founder creates the cluster to which it is bound.
    pub bind: Option<ClusterSpec>,
}
wire_struct!(InitOrder { seen, bind });

/// What a founder must make durable before it answers anything else.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum FounderAction {
    Store(DiskBinding),
    /// Create the data directory of this cluster, with the groups of the configuration.
    Create(ClusterSpec),
}

/// How an empty node enters a cluster that it has found.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum JoinMode {
    /// Its disk is bound to this cluster, and has only missed the order to create it.
    Founder(ClusterSpec),
    /// The node has lost its disk. Its new replicas have no vote until their groups admit them.
    WithoutVote,
    /// The cluster does not know it, so it asks to join.
    NewNode,
    /// Its id was removed, and is never used again.
    Removed,
}

impl EmptyNode {
    /// Decides on an order; `None` if it is outdated, or was meant for another disk.
    pub fn on_order(&self, order: InitOrder) -> Option<FounderAction> {
        if planted!(Bug::OutdatedInitObeyed => false, else order.seen != *self) {
            return None;
        }
        match order.bind {
            Some(spec) => {
                let generation = self.binding.generation.checked_add(1)?;
                Some(FounderAction::Store(DiskBinding { generation, spec: Some(spec), ..self.binding }))
            }
            None => self.binding.spec.clone().filter(|spec| spec.shape == self.shape).map(FounderAction::Create),
        }
    }

    /// Decides how to enter a running cluster, which has the map `present`.
    pub fn on_cluster(&self, cluster: ClusterId, present: &ClusterMap) -> JoinMode {
        match (present.node(self.binding.node), self.binding.spec_of(cluster)) {
            (None, _) => JoinMode::NewNode,
            (Some(fact), _) if fact.is_removed => JoinMode::Removed,
            (Some(_), Some(spec)) => JoinMode::Founder(spec.clone()),
            (Some(_), None) => JoinMode::WithoutVote,
        }
    }
}

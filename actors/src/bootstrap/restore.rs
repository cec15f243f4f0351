//! The checks that `init` makes on the founders of a cluster that is restored from a backup.
//!
//! Each machine builds its own snapshots, and no log entry vouches for them. Replicas that began with different states
//! would never agree, and one that began empty would take every used id for a free one.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::wire_struct;

use super::init::InitRefusal;
use super::node::EmptyNode;

/// A finished restore, on a disk from which no node has run yet.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RestoredDisk {
    pub node: NodeId,
    /// The [shape](EmptyNode::shape) for which it was built, which includes the backup and the cut.
    pub shape: String,
    /// The digest of the state and the history of each of the node's [`restored_groups`], in their order.
    pub digests: Vec<(GroupId, u128)>,
}
wire_struct!(RestoredDisk { node, shape, digests });

/// The groups of which `node` needs a snapshot to found a restored cluster with this map, in ascending order.
pub fn restored_groups(map: &ClusterMap, node: NodeId) -> Vec<GroupId> {
    let has_state = |fact: &&GroupFact| fact.founders.contains(&node) && !fact.witnesses.contains(&node);
    map.data_groups().filter(has_state).map(|fact| fact.group).collect()
}

/// Checks that the founders have the restore of their shape and no other. `map` is that of a restored cluster.
pub(super) fn check(map: Option<&ClusterMap>, founders: &[&EmptyNode]) -> Result<(), InitRefusal> {
    let mut lacking = Vec::new();
    let mut first = BTreeMap::new();
    for founder in founders {
        let node = founder.binding.node;
        let digests = match &founder.restored {
            Some(disk) if disk.shape != founder.shape => {
                return Err(InitRefusal::OtherRestore(node, disk.shape.clone()));
            }
            Some(disk) => disk.digests.as_slice(),
            None => &[],
        };
        let needed = map.map(|map| restored_groups(map, node)).unwrap_or_default();
        if !digests.iter().map(|(group, _)| group).eq(&needed) {
            lacking.push(node);
        }
        for &(group, digest) in digests {
            let (other, expected) = *first.entry(group).or_insert((node, digest));
            if planted!(Bug::UnequalFoundersAccepted => false, else digest != expected) {
                return Err(InitRefusal::UnequalRestores(group, [other, node]));
            }
        }
    }
    if planted!(Bug::EmptyFounderAccepted => false, else !lacking.is_empty()) {
        return Err(InitRefusal::NotRestored(lacking));
    }
    Ok(())
}

//! Long links, narrow links and slow disks. Unlike faults, they last for the whole run, so the cluster must be live
//! despite them.

use drachma_protocol::ids::NodeId;

use crate::network::{Endpoint, Network};

/// The number of regions of an uneven cluster. Nodes are spread over them in turn, as over three zones.
const REGIONS: u16 = 3;

/// Steady delays on top of those of a local network and a fast disk. Clients are always near their nodes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Slowness {
    /// The longest round trip between two nodes, in microseconds.
    pub round_trip: u64,
    /// Of each direction of each link, in kbit/s; 0 for no limit.
    pub bandwidth: u64,
    /// The longest sync, in microseconds.
    pub sync: u64,
    /// The nodes are in three regions. Links within a region are fast, and one region is far from the others and has
    /// the slowest disks.
    pub has_regions: bool,
}

impl Slowness {
    /// Sets the delay and the bandwidth of the links between these nodes.
    pub(crate) fn apply_to_links(&self, network: &mut Network, nodes: &[NodeId]) {
        for from in nodes {
            for to in nodes {
                let fifths = match (self.has_regions, from.0 % REGIONS, to.0 % REGIONS) {
                    (true, one, other) if one == other => continue,
                    (true, 0, 2) | (true, 2, 0) => 1,
                    (true, 0, 1) | (true, 1, 0) => 4,
                    _ => 5,
                };
                let link = (Endpoint::Node(*from), Endpoint::Node(*to));
                network.set_delay(link, self.round_trip / 2 * fifths / 5);
                network.set_bandwidth(link, (self.bandwidth > 0).then_some(self.bandwidth * 1_000 / 8));
            }
        }
    }

    /// The steady part of a node's syncs, in microseconds.
    pub(crate) fn sync_of(&self, node: NodeId) -> u64 {
        match (self.has_regions, node.0 % REGIONS) {
            (true, 0) => 0,
            (true, 2) => self.sync / 4,
            _ => self.sync,
        }
    }
}

//! Long links, narrow links and slow disks. Unlike faults, they last for the whole run, so the cluster must be live
//! despite them.

use drachma_protocol::ids::NodeId;
use drachma_protocol::rng::Rng;

use crate::draw::{between, pick};
use crate::network::{Endpoint, Network};

/// The percentage of the seeds that are slow without the option `delays=1`.
pub const SLOW_SEEDS_PERCENT: u64 = 10;
/// The commits for which a simulated client waits: a transaction across groups takes four in sequence.
const PATIENCE: u64 = 6;
/// The size of a large entry, or of what is queued before a message, in bytes.
const USUAL_BACKLOG: u64 = 16_000;

/// The number of regions of an uneven cluster. Nodes are spread over them in turn, as over three zones.
pub(crate) const REGIONS: u16 = 3;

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
    /// Draws long links, narrow links, slow disks, or several of them.
    pub(crate) fn draw(rng: &mut Rng) -> Slowness {
        // The limit itself is as likely as each order of magnitude below it.
        let delay = |rng: &mut Rng| {
            let [least, most] = pick(rng, &[[10, 100], [100, 300], [300, 1_000], [1_000, 1_000]]);
            between(rng, least * 1_000, most * 1_000)
        };
        let all = Slowness {
            round_trip: delay(rng),
            bandwidth: pick(rng, &[2_000, 2_000, 20_000]),
            sync: delay(rng),
            has_regions: rng.chance(40),
        };
        match rng.below(6) {
            0 => Slowness { bandwidth: 0, sync: 0, ..all },
            1 => Slowness { round_trip: 0, bandwidth: 0, ..all },
            2 | 3 => Slowness { sync: 0, ..all },
            4 => Slowness { bandwidth: 0, ..all },
            _ => all,
        }
    }

    pub fn is_slow(&self) -> bool {
        self.round_trip + self.bandwidth + self.sync > 0
    }

    /// How much longer a commit may take than in a fast cluster, in microseconds: a round trip, the time on the link, and
    /// two syncs, because one may be in progress. The time limits of a run grow by multiples of this.
    pub fn commit_time(&self) -> u64 {
        self.round_trip + self.time_on_link(USUAL_BACKLOG) + 2 * self.sync
    }

    /// How much longer clients wait for a response, in microseconds.
    pub(crate) fn patience(&self) -> u64 {
        PATIENCE * self.commit_time()
    }

    /// What a request of this many bytes needs on top of that, because each step carries it over a narrow link. For
    /// example, a value of 256 KiB takes a second at 2 Mbit/s.
    pub(crate) fn patience_for_size(&self, bytes: u64) -> u64 {
        PATIENCE * self.time_on_link(bytes.saturating_sub(USUAL_BACKLOG))
    }

    fn time_on_link(&self, bytes: u64) -> u64 {
        (bytes * 8_000).checked_div(self.bandwidth).unwrap_or(0)
    }

    /// How much longer the clients that poll wait between two turns, in microseconds.
    pub(crate) fn polling_pause(&self) -> u64 {
        self.commit_time() / 8
    }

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

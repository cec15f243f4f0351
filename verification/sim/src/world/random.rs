//! Derives the random streams of a run from its seed.

use drachma_protocol::rng::Rng;

/// One random stream for each purpose, so that fewer draws for one do not shift those of another.
pub(crate) struct RandomStreams {
    pub(crate) nodes: Rng,
    pub(crate) clients: Rng,
    /// Only used to derive side streams.
    pub(crate) base: Rng,
    pub(crate) network: Rng,
    pub(crate) scenarios: Rng,
    pub(crate) hostile: Rng,
    pub(crate) faults: Rng,
    pub(crate) shared: Rng,
}

impl RandomStreams {
    /// Changing the order of these forks changes the run of every seed. A new purpose takes a [`side_stream`] instead.
    pub(crate) fn new(rng: &mut Rng) -> RandomStreams {
        let nodes = rng.fork();
        let clients = rng.fork();
        let base = rng.clone();
        let network = rng.fork();
        let scenarios = network.clone().fork();
        let hostile = rng.fork();
        let faults = rng.fork();
        let shared = rng.fork();
        RandomStreams { nodes, clients, base, network, scenarios, hostile, faults, shared }
    }
}

/// Derives a stream from `parent` without advancing it. The label has at most eight bytes.
pub(crate) fn side_stream(parent: &Rng, label: &[u8]) -> Rng {
    let salt = label.iter().fold(0, |salt: u64, byte| (salt << 8) | u64::from(*byte));
    Rng::new(parent.clone().next_u64() ^ salt)
}

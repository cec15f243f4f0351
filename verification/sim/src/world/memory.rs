//! Nodes that lack memory now and then, until the faults end. Each does so at times of its own, so nothing that is replicated may
//! depend on it (hazard D17).

use drachma_protocol::rng::Rng;
use drachma_protocol::role::MemoryState;

use super::World;

/// How long a node keeps its state, in microseconds: several heartbeats, so that its leader hears of it.
const PERIOD: u64 = 700_000;

/// What the replicas of a node are told about its memory.
pub(super) fn of_node(world: &World<'_>, node: usize) -> MemoryState {
    let percent = if world.healed || world.scripted.is_some() { 0 } else { world.swarm.shape.lacks_memory };
    let drawn = Rng::new((world.now / PERIOD) << 16 | node as u64).below(100);
    let is_low = drawn < 2 * percent;
    let is_full = drawn < percent;
    MemoryState { is_low, is_full, backlog: if is_full { 0 } else { u64::MAX } }
}

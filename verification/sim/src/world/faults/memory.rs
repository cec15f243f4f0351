//! Makes nodes run short of memory now and then, until the faults end. The nodes do so independently, which tests that
//! no replicated state depends on free memory.

use drachma_actors::role::MemoryState;
use drachma_protocol::rng::Rng;

use crate::world::context::Context;

/// How long a node keeps its state, in microseconds: several heartbeats, so that its leader hears of it.
const PERIOD: u64 = 700_000;

/// The state of a node's memory, as reported to its roles.
pub(crate) fn memory_state(ctx: &Context<'_>, node: usize) -> MemoryState {
    let percent = if ctx.healed || ctx.is_scripted { 0 } else { ctx.swarm.shape.lacks_memory };
    let drawn = Rng::new((ctx.now / PERIOD) << 16 | node as u64).below(100);
    let is_low = drawn < 2 * percent;
    let is_full = drawn < percent;
    MemoryState { is_low, is_full, free: 0, backlog: if is_full { 0 } else { u64::MAX } }
}

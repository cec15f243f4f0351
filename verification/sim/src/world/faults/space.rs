//! Nearly full disks. Until the faults end, their groups must take no shards, and their learners no entries.
//!
//! In runs with memory shortages, the other disks also fill up for a while, independently of each other.

use drachma_actors::role::{FreeSpace, Message};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::command::Command;
use drachma_protocol::message::moves::{CopyState, MoveCommand, MoveMessage};
use drachma_protocol::rng::Rng;

use crate::checkers::ViolationClass;
use crate::coverage::{self, CoverageKind};
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;

const RESERVE: u64 = 1 << 30;
/// How long a disk keeps its state, in microseconds: long enough for its leader to hand over.
const PERIOD: u64 = 1_100_000;

/// Whether random faults are active. A scripted run has only the faults of its script.
fn has_drawn_faults(ctx: &Context<'_>) -> bool {
    !ctx.healed && !ctx.is_scripted && !ctx.swarm.kinds.is_empty()
}

/// The free space on a node's disk, as reported to its replicas.
pub(crate) fn free_space(ctx: &Context<'_>, nodes: &Nodes, node: usize) -> FreeSpace {
    let percent = ctx.swarm.shape.lacks_memory;
    let free = match Rng::new(!((ctx.now / PERIOD) << 16 | node as u64)).below(400) {
        _ if !has_drawn_faults(ctx) => return FreeSpace::UNLIMITED,
        _ if nodes[node].is_low_on_space => RESERVE,
        drawn if drawn < percent => 0,
        drawn if drawn < 2 * percent => RESERVE / 2,
        _ => return FreeSpace::UNLIMITED,
    };
    FreeSpace { free, reserve: RESERVE }
}

/// Counts a refusal, which unlike the other states of a copy does not come from the log.
pub(crate) fn count_refused_copy(ctx: &mut Context<'_>, message: &Message) {
    if let Message::Txn(TxnMessage::Move(MoveMessage::Progress(progress))) = message
        && progress.state == CopyState::DiskFull
    {
        ctx.count(CoverageKind::Copy, coverage::copy(progress.state));
    }
}

/// Checks that a leader without disk space proposes no part of a copy. It may not have heard about its followers'
/// disks, so they are not checked.
pub(crate) fn check_proposals(ctx: &mut Context<'_>, nodes: &Nodes, node: usize, commands: &[Command]) {
    let copies = |command: &Command| matches!(command, Command::Move(MoveCommand::Expect(_) | MoveCommand::Import(_)));
    if nodes[node].is_low_on_space && has_drawn_faults(ctx) && commands.iter().any(copies) {
        let text = format!("{} takes the copy of a shard, and its disk has no space", nodes[node].id);
        ctx.fail("moves", ViolationClass::Safety, text);
    }
}

//! Nearly full disks. Until the faults end, their groups must take no shards, and their learners no entries.
//!
//! Where nodes lack memory now and then, other disks are also full for a while, each at times of its own.

use drachma_protocol::message::command::Command;
use drachma_protocol::message::moves::{CopyState, MoveCommand, MoveMessage};
use drachma_protocol::message::{Message, TxnMessage};
use drachma_protocol::rng::Rng;
use drachma_protocol::role::FreeSpace;

use super::World;
use crate::checkers::Class;
use crate::coverage::{self, Kind};

const RESERVE: u64 = 1 << 30;
/// How long a disk keeps its state, in microseconds: long enough for its leader to hand over.
const PERIOD: u64 = 1_100_000;

impl World<'_> {
    /// A script defines its faults itself.
    fn has_drawn_faults(&self) -> bool {
        !self.healed && self.scripted.is_none() && !self.swarm.kinds.is_empty()
    }

    /// What the replicas of a node are told about its disk.
    pub(super) fn free_space(&self, node: usize) -> FreeSpace {
        let percent = self.swarm.shape.lacks_memory;
        let free = match Rng::new(!((self.now / PERIOD) << 16 | node as u64)).below(400) {
            _ if !self.has_drawn_faults() => return FreeSpace::UNLIMITED,
            _ if self.nodes[node].is_tight => RESERVE,
            drawn if drawn < percent => 0,
            drawn if drawn < 2 * percent => RESERVE / 2,
            _ => return FreeSpace::UNLIMITED,
        };
        FreeSpace { free, reserve: RESERVE }
    }

    /// Counts a refusal, which unlike the other states of a copy does not come from the log.
    pub(super) fn count_refused_copy(&mut self, message: &Message) {
        if let Message::Txn(TxnMessage::Move(MoveMessage::Progress(progress))) = message
            && progress.state == CopyState::DiskFull
        {
            self.count(Kind::Copy, coverage::copy(progress.state));
        }
    }

    /// Checks that a leader without room proposes no part of a copy. The disks of its followers it may not have heard of.
    pub(super) fn judge_room(&mut self, node: usize, commands: &[Command]) {
        // The offer of a restore has no size, and a repeated seal no rows.
        let is_restored = !self.swarm.shape.ancestors.is_empty();
        let copies = |command: &Command| match command {
            Command::Move(MoveCommand::Expect(_)) => !is_restored,
            Command::Move(MoveCommand::Import(piece)) => !is_restored || !piece.rows.is_empty(),
            _ => false,
        };
        if self.nodes[node].is_tight && self.has_drawn_faults() && commands.iter().any(copies) {
            let text = format!("{} takes the copy of a shard, and its disk has no room", self.nodes[node].id);
            self.fail("moves", Class::Safety, text);
        }
    }
}

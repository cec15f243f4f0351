//! Nearly full disks. Until the faults end, their groups must take no shards, and their learners no entries.

use drachma_protocol::message::command::Command;
use drachma_protocol::message::moves::{CopyState, MoveCommand, MoveMessage};
use drachma_protocol::message::{Message, TxnMessage};
use drachma_protocol::role::FreeSpace;

use super::World;
use crate::checkers::Class;
use crate::coverage::{self, Kind};

impl World<'_> {
    /// What the replicas of a node are told about its disk.
    pub(super) fn free_space(&self, node: usize) -> FreeSpace {
        // A script defines its faults itself.
        let has_faults = !self.healed && self.scripted.is_none() && !self.swarm.kinds.is_empty();
        if self.nodes[node].is_tight && has_faults {
            FreeSpace { free: 1 << 30, reserve: 1 << 30 }
        } else {
            FreeSpace::UNLIMITED
        }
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
        if self.free_space(node).room() == 0 && commands.iter().any(copies) {
            let text = format!("{} takes the copy of a shard, and its disk has no room", self.nodes[node].id);
            self.fail("moves", Class::Safety, text);
        }
    }
}

//! Takes the messages of a restore from an operator, who acts as the mover of [`GroupId::NONE`].
//!
//! A shard is restored only into the group that owns it at bootstrap, and only in its first generation. So it cannot
//! get two owners, whatever operators send, and a shard that has served is never replaced.

use std::collections::BTreeSet;

use super::{ORDERS_LIMIT, ServingMover};
use crate::ids::{GroupId, MoveId, Origin, ShardGeneration, ShardId};
use crate::message::client::{RefusalReason, Response};
use crate::message::moves::{CopyProgress, CopyState, HistoryCursor, MoveCommand, MoveEnd, MoveMessage};
use crate::message::operator::{OperatorAnswer, RestoreCall, RestoreDone};
use crate::model::{Grant, Permission, UserRole};
use crate::placement::map::ShardMap;
use crate::txn::role::Context;
use crate::wire::codec::from_slice;

/// The state of a restore. Empty unless the cluster was bootstrapped for one, and shards of the group are still
/// missing.
#[derive(Clone, Debug)]
pub(super) struct RestoreState {
    /// The shards that the group waits for.
    pub(super) awaited: BTreeSet<ShardId>,
    /// The calls that wait, each with its shard, and the number of applied pieces that answers it.
    pub(super) calls: Vec<(Origin, ShardId, u64)>,
}

fn answer(origin: Origin, progress: Option<CopyProgress>, cx: &mut Context<'_>) {
    cx.effects.reply(origin, Response::Operator(OperatorAnswer::Restore(RestoreDone::new(progress))));
}

impl RestoreState {
    /// `map` is that of the group's applied state.
    pub(super) fn new(map: &ShardMap) -> RestoreState {
        RestoreState { awaited: map.shards_of(GroupId::NONE).into_iter().collect(), calls: Vec::new() }
    }

    pub(super) fn on_progress(&mut self, progress: CopyProgress, cx: &mut Context<'_>) {
        let is_answered = |(_, shard, pieces): &mut (Origin, ShardId, u64)| {
            let is_refused = matches!(progress.state, CopyState::Differs | CopyState::LevelsDiffer);
            *shard == progress.stream.id.shard && (*pieces <= progress.pieces || is_refused)
        };
        for (origin, ..) in self.calls.extract_if(.., is_answered) {
            answer(origin, Some(progress), cx);
        }
    }

    pub(super) fn on_ended(&mut self, id: MoveId, cx: &mut Context<'_>) {
        self.awaited.remove(&id.shard);
        for (origin, ..) in self.calls.extract_if(.., |(_, shard, _)| *shard == id.shard) {
            answer(origin, None, cx);
        }
    }
}

impl ServingMover {
    pub(super) fn on_restore(&mut self, origin: Origin, call: &RestoreCall, by: &Grant, cx: &mut Context<'_>) {
        // A restore writes balances, keys and the outcomes of names, so it needs unrestricted rights to all of them.
        let needed = UserRole::Manager.permissions().with(Permission::Operate);
        if !by.permissions().has_all(needed) || !by.has_everywhere(Permission::Write) || by.names().is_some() {
            return cx.effects.reply(origin, Response::refused(RefusalReason::Denied));
        }
        // The call is answered once `pieces` are applied. No number of pieces answers an `End`; `on_ended` does.
        let (id, pieces, command) = match from_slice(&call.message) {
            Ok(MoveMessage::Offer(offer)) => (offer.stream.id, 0, MoveCommand::Expect(offer)),
            Ok(MoveMessage::Piece(piece)) => {
                (piece.stream.id, piece.number.saturating_add(1), MoveCommand::Import(piece))
            }
            Ok(MoveMessage::End(end @ MoveEnd { committed: Some(_), .. })) => (end.id, u64::MAX, MoveCommand::End(end)),
            _ => return cx.effects.reply(origin, Response::refused(RefusalReason::Malformed)),
        };
        if (id.source, id.generation) != (GroupId::NONE, ShardGeneration(1)) {
            return cx.effects.reply(origin, Response::refused(RefusalReason::Malformed));
        }
        if !self.restoring.awaited.contains(&id.shard) {
            return answer(origin, None, cx);
        }

        // A full disk has its own answer below, which tells the operator what to do.
        let lacks_memory =
            cx.shared.limits.pressure.is_full() && self.free_space > 0 && matches!(command, MoveCommand::Import(_));
        if self.restoring.calls.len() >= ORDERS_LIMIT || lacks_memory {
            return cx.effects.reply(origin, Response::refused(RefusalReason::Overloaded));
        }
        if let MoveCommand::Import(piece) = &command {
            if !self.has_space(piece.rows.len() as u64) {
                let stream = piece.stream;
                let target = cx.shared.me.group;
                let history = HistoryCursor::default();
                let state = CopyState::DiskFull;
                return answer(
                    origin,
                    Some(CopyProgress { stream, target, pieces: 0, history, state, refusal: None }),
                    cx,
                );
            }
            self.free_space = self.free_space.saturating_sub(super::COPIES_ON_DISK * piece.rows.len() as u64);
        }
        self.restoring.calls.push((origin, id.shard, pieces));
        self.proposals.push(command);
    }
}

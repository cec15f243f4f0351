//! The steps of a shard's move.

use drachma_protocol::ids::{GroupId, ShardGeneration};
use drachma_protocol::message::moves::{CancelReason, Destination, MoveAction, MoveOrder, OrderResult};
use drachma_protocol::message::operator::{
    MoveCall, MovePhase, MoveStatus, MovesPage, NoArguments, OperatorAnswer, OperatorCall,
};
use drachma_protocol::placement::event::{MoveGoal, MoveStats, OrderKind, SkipCause, StepOrder, StepSkip, StepStage};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::Nothing;

use super::{Decision, Progress, StepContext};

pub fn cancel_reason(reason: Option<CancelReason>, target: GroupId) -> String {
    match reason {
        Some(CancelReason::TargetFull) => format!("{target} has no room for it; see [limits] in the configuration"),
        Some(CancelReason::TargetDiskFull) => format!("a node of {target} has too little free disk space for it"),
        Some(CancelReason::CopyDiffers) => "the copy differed from its source; run `drachma cluster audit`".to_owned(),
        Some(CancelReason::TargetClosed) => format!("{target} is closed"),
        Some(CancelReason::AllSkipped) => "all its accounts were skipped".to_owned(),
        _ => "by an operator".to_owned(),
    }
}

pub(super) fn decide(goal: MoveGoal, stage: &StepStage, cx: &mut StepContext<'_>) -> Decision {
    let Some(ownership) = cx.cluster.shards.ownership(goal.shard) else {
        return Ok(Progress::refused(format!("there is no shard {}", goal.shard)));
    };
    let step = MoveGoalStep { goal, ownership };
    match stage {
        StepStage::Sending(order) if order.verb == OrderKind::Pause => step.stop(*order, None, cx),
        StepStage::Sending(order) => step.start(*order, cx),
        StepStage::Running(order) => step.watch(*order, cx),
        StepStage::Cancelling((order, skip)) => step.stop(*order, Some(skip), cx),
        _ => step.plan(cx),
    }
}

pub(super) fn moves<'a>(group: GroupId, cx: &mut StepContext<'a>) -> Result<&'a MovesPage, Progress> {
    match cx.ask_leader(group, OperatorCall::Moves(NoArguments {}))? {
        OperatorAnswer::Moves(page) => Ok(page),
        _ => Err(super::no_leader(group)),
    }
}

/// A goal, and the shard's newest known owner.
struct MoveGoalStep {
    goal: MoveGoal,
    ownership: Ownership,
}

impl MoveGoalStep {
    fn plan(&self, cx: &mut StepContext<'_>) -> Decision {
        let MoveGoal { shard, to, .. } = self.goal;
        let Ownership { owner, generation, .. } = self.ownership;
        cx.require_open(to)?;
        if cx.cluster.map.is_placement(to) {
            return Ok(Progress::refused(format!("{to} is the placement group, which takes no shards")));
        }
        // The map may lag, so the owner has to confirm even that there is nothing to do.
        let page = moves(owner, cx)?;
        if generation > ShardGeneration(1)
            && !page.owners.iter().any(|known| (known.shard, known.generation) == (shard, generation))
        {
            return Ok(self.arriving());
        }
        self.require_no_other_move(page)?;
        Ok(if owner == to {
            Progress::done()
        } else {
            Progress::Enter(StepStage::Sending(StepOrder {
                verb: OrderKind::Start,
                group: owner,
                version: generation.0,
            }))
        })
    }

    fn start(&self, order: StepOrder, cx: &mut StepContext<'_>) -> Decision {
        let MoveGoal { shard, to, .. } = self.goal;
        if self.ownership.generation.0 > order.version {
            return Ok(Progress::Enter(if self.ownership.owner == to {
                StepStage::Running(order)
            } else {
                StepStage::PLANNED
            }));
        }
        let from = order.group;
        let action = MoveAction::Start(Destination::at(to, cx.event.request.pace));
        Ok(match self.send(order, action, cx)? {
            OrderResult::Accepted => Progress::Enter(StepStage::Running(order)),
            OrderResult::Outdated => moves(from, cx).map(|_| cx.retry(self.arriving()))?,
            OrderResult::OtherTarget => Progress::refused(format!("{shard} is already moving to another group")),
            OrderResult::NoSuchGroup => {
                cx.require_open(to)?;
                cx.retry(Progress::Unresponsive(format!("{from} knows no group {to}")))
            }
            _ => cx.retry(Progress::Wait(format!("{shard} waits for other moves into or out of {from}"))),
        })
    }

    fn watch(&self, order: StepOrder, cx: &mut StepContext<'_>) -> Decision {
        let MoveGoal { shard, to, .. } = self.goal;
        let status = if cx.is_closed(order.group) { None } else { self.status(order, moves(order.group, cx)?) };
        let Some(status) = status else {
            // The report may be a deposed leader's. A pause goes through the log, so it finds out whether the move
            // exists.
            let probe = Progress::Enter(StepStage::Sending(StepOrder { verb: OrderKind::Pause, ..order }));
            return Ok(self.outcome(order).unwrap_or(probe));
        };
        cx.status = Some(*status);
        let verb = cx.move_verb();
        Ok(match status.phase {
            MovePhase::Done => {
                let stats = MoveStats { bytes: status.bytes, attempts: status.attempts, pause: Span(status.pause) };
                Progress::Enter(StepStage::Done(stats))
            }
            MovePhase::Cancelled => self.cancelled(order, Some(status)),
            MovePhase::Committed => Progress::Unresponsive(format!("{to} has not confirmed {shard} yet")),
            // An operator has paused this move, and only an operator resumes it.
            MovePhase::Paused if order.verb == OrderKind::Start => {
                Progress::Wait(format!("the move of {shard} is paused"))
            }
            _ if order.verb != verb => Progress::Enter(StepStage::Sending(StepOrder { verb, ..order })),
            MovePhase::Paused => Progress::Wait(format!("the move of {shard} is paused")),
            MovePhase::Waiting => match status.waits_for.filter(|group| *group != to) {
                Some(group) => Progress::Unresponsive(format!("a transaction in doubt in {shard} needs {group}")),
                None => Progress::Unresponsive(format!("no response from {to}, the target of {shard}")),
            },
            MovePhase::DatesDiffer => Progress::Wait(format!("the clocks of {to} are behind those of {}", order.group)),
            _ => Progress::Wait(format!("copying {shard} to {to}")),
        })
    }

    /// Pauses the move; or cancels it, and then skips the step with this record.
    fn stop(&self, order: StepOrder, skip: Option<&StepSkip>, cx: &mut StepContext<'_>) -> Decision {
        if let Some(outcome) = self.outcome(order) {
            return Ok(outcome);
        }
        // The order names no target, so it would stop a move that has taken this one's place.
        let page = moves(order.group, cx)?;
        self.require_no_other_move(page)?;
        let action = if skip.is_some() { MoveAction::Cancel(Nothing {}) } else { MoveAction::Pause(Nothing {}) };
        Ok(match (self.send(order, action, cx)?, skip) {
            (OrderResult::Accepted | OrderResult::NotMoving, Some(skip)) => {
                Progress::Enter(StepStage::Skipped(skip.clone()))
            }
            (OrderResult::Accepted, None) => Progress::Enter(StepStage::Running(order)),
            (OrderResult::NotMoving, None) => self.cancelled(order, self.status(order, page)),
            _ => Progress::Unresponsive(format!("{} has not said where {} is", order.group, self.goal.shard)),
        })
    }

    fn send(&self, order: StepOrder, action: MoveAction, cx: &mut StepContext<'_>) -> Result<OrderResult, Progress> {
        let call = MoveCall {
            order: MoveOrder { shard: self.goal.shard, generation: ShardGeneration(order.version), action },
        };
        match cx.ask_leader(order.group, OperatorCall::Move(call))? {
            OperatorAnswer::Move(done) => Ok(done.result),
            _ => Err(super::no_leader(order.group)),
        }
    }

    fn status<'a>(&self, order: StepOrder, page: &'a MovesPage) -> Option<&'a MoveStatus> {
        page.moves.iter().find(|status| {
            (status.shard, status.generation.0, status.target) == (self.goal.shard, order.version, self.goal.to)
        })
    }

    fn require_no_other_move(&self, page: &MovesPage) -> Result<(), Progress> {
        let MoveGoal { shard, to, .. } = self.goal;
        let is_open = |status: &&MoveStatus| !matches!(status.phase, MovePhase::Done | MovePhase::Cancelled);
        let mut open = page.moves.iter().filter(is_open);
        match open.find(|status| {
            (status.shard, status.generation) == (shard, self.ownership.generation) && status.target != to
        }) {
            Some(rival) => Err(Progress::refused(format!("{shard} is already moving to {}", rival.target))),
            None => Ok(()),
        }
    }

    /// How the step has ended, if the shard's generation has advanced past that of the order.
    fn outcome(&self, order: StepOrder) -> Option<Progress> {
        let MoveGoal { shard, to, .. } = self.goal;
        let owner = self.ownership.owner;
        (self.ownership.generation.0 > order.version).then(|| match owner {
            _ if owner == to => Progress::done(),
            _ if owner == order.group => self.cancelled(order, None),
            _ => Progress::refused(format!("another order has moved {shard} to {owner}")),
        })
    }

    fn cancelled(&self, order: StepOrder, status: Option<&MoveStatus>) -> Progress {
        let MoveGoal { shard, to, .. } = self.goal;
        let reason = status.and_then(|status| status.cancelled);
        let why = status
            .filter(|_| reason.is_some())
            .map_or_else(String::new, |status| format!(" ({})", cancel_reason(status.cancelled, to)));
        let is_ordered = reason.is_none_or(|reason| reason == CancelReason::Ordered);
        let cause = if is_ordered { SkipCause::Cancelled } else { SkipCause::Refused };
        let text = format!("the move of {shard} to {to} was cancelled{why}; it stays in {}", order.group);
        Progress::Enter(StepStage::Skipped(StepSkip::new(cause, text)))
    }

    fn arriving(&self) -> Progress {
        Progress::Unresponsive(format!("{} has not arrived in {} yet", self.goal.shard, self.ownership.owner))
    }
}

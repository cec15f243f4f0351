//! The steps of a shard's move.

use super::{Context, Decision, Progress};
use crate::ids::{GroupId, Term};
use crate::message::moves::{CancelReason, Destination, MoveAction, MoveOrder, OrderResult};
use crate::message::operator::{MoveCall, MovePhase, MoveStatus, MovesPage, NoArguments, OperatorAnswer, OperatorCall};
use crate::placement::event::{Figures, MoveGoal, Order, Skip, SkipCause, Stage, Verb};
use crate::placement::map::Ownership;
use crate::time::Span;
use crate::wire::codec::Nothing;

/// Explains why a cancelled move was cancelled.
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

pub(super) fn decide(goal: MoveGoal, stage: &Stage, cx: &mut Context<'_>) -> Decision {
    let Some(ownership) = cx.around.shards.ownership(goal.shard) else {
        return Ok(Progress::refused(format!("there is no shard {}", goal.shard)));
    };
    let step = Move { goal, now: ownership };
    match stage {
        Stage::Sending(order) if order.verb == Verb::Pause => step.stop(*order, None, cx),
        Stage::Sending(order) => step.start(*order, cx),
        Stage::Running(order) => step.watch(*order, cx),
        Stage::Cancelling((order, skip)) => step.stop(*order, Some(skip), cx),
        _ => step.plan(cx),
    }
}

pub(super) fn moves<'a>(group: GroupId, cx: &mut Context<'a>) -> Result<&'a MovesPage, Progress> {
    match cx.ask_leader(group, OperatorCall::Moves(NoArguments {}))? {
        OperatorAnswer::Moves(page) => Ok(page),
        _ => Err(super::no_leader(group)),
    }
}

/// A goal, and the shard's newest known owner.
struct Move {
    goal: MoveGoal,
    now: Ownership,
}

impl Move {
    fn plan(&self, cx: &mut Context<'_>) -> Decision {
        let MoveGoal { shard, to, .. } = self.goal;
        let Ownership { owner, term, .. } = self.now;
        cx.require_open(to)?;
        if cx.around.map.is_placement(to) {
            return Ok(Progress::refused(format!("{to} is the placement group, which takes no shards")));
        }
        // The map may lag, so the owner has to confirm even that there is nothing to do.
        let page = moves(owner, cx)?;
        if term > Term(1) && !page.owners.iter().any(|known| (known.shard, known.term) == (shard, term)) {
            return Ok(self.arriving());
        }
        self.require_no_rival(page)?;
        Ok(if owner == to {
            Progress::done()
        } else {
            Progress::To(Stage::Sending(Order { verb: Verb::Start, group: owner, version: term.0 }))
        })
    }

    fn start(&self, order: Order, cx: &mut Context<'_>) -> Decision {
        let MoveGoal { shard, to, .. } = self.goal;
        if self.now.term.0 > order.version {
            return Ok(Progress::To(if self.now.owner == to { Stage::Running(order) } else { Stage::PLANNED }));
        }
        let from = order.group;
        let action = MoveAction::Start(Destination::at(to, cx.event.request.pace));
        Ok(match self.send(order, action, cx)? {
            OrderResult::Accepted => Progress::To(Stage::Running(order)),
            OrderResult::Outdated => moves(from, cx).map(|_| cx.retry(self.arriving()))?,
            OrderResult::OtherTarget => Progress::refused(format!("{shard} is already moving to another group")),
            OrderResult::NoSuchGroup => {
                cx.require_open(to)?;
                cx.retry(Progress::Silence(format!("{from} knows no group {to}")))
            }
            _ => cx.retry(Progress::Wait(format!("{shard} waits for other moves into or out of {from}"))),
        })
    }

    fn watch(&self, order: Order, cx: &mut Context<'_>) -> Decision {
        let MoveGoal { shard, to, .. } = self.goal;
        let status = if cx.is_closed(order.group) { None } else { self.status(order, moves(order.group, cx)?) };
        let Some(status) = status else {
            // The report may be a deposed leader's. A pause goes through the log, so it finds out whether the move
            // exists.
            let probe = Progress::To(Stage::Sending(Order { verb: Verb::Pause, ..order }));
            return Ok(self.outcome(order).unwrap_or(probe));
        };
        cx.status = Some(*status);
        let verb = cx.move_verb();
        Ok(match status.phase {
            MovePhase::Done => {
                let figures = Figures { bytes: status.bytes, attempts: status.attempts, pause: Span(status.pause) };
                Progress::To(Stage::Done(figures))
            }
            MovePhase::Cancelled => self.cancelled(order, Some(status)),
            MovePhase::Committed => Progress::Silence(format!("{to} has not confirmed {shard} yet")),
            // An operator has paused this move, and only an operator resumes it.
            MovePhase::Paused if order.verb == Verb::Start => Progress::Wait(format!("the move of {shard} is paused")),
            _ if order.verb != verb => Progress::To(Stage::Sending(Order { verb, ..order })),
            MovePhase::Paused => Progress::Wait(format!("the move of {shard} is paused")),
            MovePhase::Waiting => match status.waits_for.filter(|group| *group != to) {
                Some(group) => Progress::Silence(format!("a transaction in doubt in {shard} needs {group}")),
                None => Progress::Silence(format!("no response from {to}, the target of {shard}")),
            },
            MovePhase::DatesDiffer => Progress::Wait(format!("the clocks of {to} are behind those of {}", order.group)),
            _ => Progress::Wait(format!("copying {shard} to {to}")),
        })
    }

    /// Pauses the move; or cancels it, and then skips the step with this record.
    fn stop(&self, order: Order, skip: Option<&Skip>, cx: &mut Context<'_>) -> Decision {
        if let Some(outcome) = self.outcome(order) {
            return Ok(outcome);
        }
        // The order names no target, so it would stop a move that has taken this one's place.
        let page = moves(order.group, cx)?;
        self.require_no_rival(page)?;
        let action = if skip.is_some() { MoveAction::Cancel(Nothing {}) } else { MoveAction::Pause(Nothing {}) };
        Ok(match (self.send(order, action, cx)?, skip) {
            (OrderResult::Accepted | OrderResult::NotMoving, Some(skip)) => Progress::To(Stage::Skipped(skip.clone())),
            (OrderResult::Accepted, None) => Progress::To(Stage::Running(order)),
            (OrderResult::NotMoving, None) => self.cancelled(order, self.status(order, page)),
            _ => Progress::Silence(format!("{} has not said where {} is", order.group, self.goal.shard)),
        })
    }

    fn send(&self, order: Order, action: MoveAction, cx: &mut Context<'_>) -> Result<OrderResult, Progress> {
        let call = MoveCall { order: MoveOrder { shard: self.goal.shard, term: Term(order.version), action } };
        match cx.ask_leader(order.group, OperatorCall::Move(call))? {
            OperatorAnswer::Move(done) => Ok(done.result),
            _ => Err(super::no_leader(order.group)),
        }
    }

    fn status<'a>(&self, order: Order, page: &'a MovesPage) -> Option<&'a MoveStatus> {
        page.moves.iter().find(|status| {
            (status.shard, status.term.0, status.target) == (self.goal.shard, order.version, self.goal.to)
        })
    }

    fn require_no_rival(&self, page: &MovesPage) -> Result<(), Progress> {
        let MoveGoal { shard, to, .. } = self.goal;
        let is_open = |status: &&MoveStatus| !matches!(status.phase, MovePhase::Done | MovePhase::Cancelled);
        let mut open = page.moves.iter().filter(is_open);
        match open.find(|status| (status.shard, status.term) == (shard, self.now.term) && status.target != to) {
            Some(rival) => Err(Progress::refused(format!("{shard} is already moving to {}", rival.target))),
            None => Ok(()),
        }
    }

    /// How the step has ended, if the shard's generation has advanced past that of the order.
    fn outcome(&self, order: Order) -> Option<Progress> {
        let MoveGoal { shard, to, .. } = self.goal;
        let owner = self.now.owner;
        (self.now.term.0 > order.version).then(|| match owner {
            _ if owner == to => Progress::done(),
            _ if owner == order.group => self.cancelled(order, None),
            _ => Progress::refused(format!("another order has moved {shard} to {owner}")),
        })
    }

    fn cancelled(&self, order: Order, status: Option<&MoveStatus>) -> Progress {
        let MoveGoal { shard, to, .. } = self.goal;
        let reason = status.and_then(|status| status.cancelled);
        let why = status
            .filter(|_| reason.is_some())
            .map_or_else(String::new, |status| format!(" ({})", cancel_reason(status.cancelled, to)));
        let is_ordered = reason.is_none_or(|reason| reason == CancelReason::Ordered);
        let cause = if is_ordered { SkipCause::Cancelled } else { SkipCause::Refused };
        let text = format!("the move of {shard} to {to} was cancelled{why}; it stays in {}", order.group);
        Progress::To(Stage::Skipped(Skip::new(cause, text)))
    }

    fn arriving(&self) -> Progress {
        Progress::Silence(format!("{} has not arrived in {} yet", self.goal.shard, self.now.owner))
    }
}

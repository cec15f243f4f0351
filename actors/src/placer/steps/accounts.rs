//! The steps of a move of accounts.
//!
//! The order has a number that follows from the event and the goal, and the source starts one move for each number. So
//! any placer may repeat it.

use drachma_protocol::message::moves::{self, AccountOrder, CancelReason, Destination, MoveAction, OrderResult};
use drachma_protocol::message::operator::{
    AccountOrderCall, AccountOrderStatus, MoveAccountsCall, MovePhase, MoveStatus, OperatorAnswer, OperatorCall,
};
use drachma_protocol::placement::account_locations::{MOVED_PER_CLUSTER_LIMIT, MOVED_PER_SHARD_LIMIT};
use drachma_protocol::placement::event::{AccountsGoal, OrderKind, SkipCause, StepOrder, StepSkip, StepStage};
use drachma_protocol::wire::codec::{Nothing, to_vec};
use xxhash_rust::xxh3::xxh3_64;

use super::moves::{cancel_reason, moves};
use super::{Decision, Progress, StepContext};

/// Explains why an account stays.
pub fn skip_reason(skip: moves::AccountSkipReason) -> String {
    match skip {
        moves::AccountSkipReason::Missing => "it does not exist".to_owned(),
        moves::AccountSkipReason::NotHere | moves::AccountSkipReason::Moving => "it is in another move".to_owned(),
        moves::AccountSkipReason::Reserved => "it is the reserved account of a shard".to_owned(),
        moves::AccountSkipReason::TooManyHolds => {
            format!("it has more than {} holds, including ended ones", moves::MOVED_HOLDS_LIMIT)
        }
        moves::AccountSkipReason::OrderFull => "its holds did not fit the move".to_owned(),
        moves::AccountSkipReason::NoHost => "its host is not in the target group".to_owned(),
        moves::AccountSkipReason::HostMoving => "its host is moving".to_owned(),
        moves::AccountSkipReason::HostFull => {
            format!("its host has {MOVED_PER_SHARD_LIMIT} moved accounts, which is the limit")
        }
    }
}

pub(super) fn decide(goal: &AccountsGoal, stage: &StepStage, cx: &mut StepContext<'_>) -> Decision {
    cx.require_open(goal.from)?;
    match stage {
        StepStage::Sending(order) if order.verb == OrderKind::Pause => {
            send(goal, *order, MoveAction::Pause(Nothing {}), cx).map(|_| Progress::Enter(StepStage::Running(*order)))
        }
        StepStage::Sending(order) => start(goal, *order, cx),
        StepStage::Running(order) => watch(goal, *order, cx),
        StepStage::Cancelling((order, skip)) => {
            send(goal, *order, MoveAction::Cancel(Nothing {}), cx)?;
            let status = outcome(*order, cx)?;
            Ok(match status.phase {
                MovePhase::Cancelled => Progress::Enter(StepStage::Skipped(skip.clone())),
                _ => ended(goal, status),
            })
        }
        _ => {
            cx.require_open(goal.to)?;
            let version = xxh3_64(&to_vec(&(cx.event.request.id, goal)));
            Ok(Progress::Enter(StepStage::Sending(StepOrder { verb: OrderKind::Start, group: goal.from, version })))
        }
    }
}

fn start(goal: &AccountsGoal, order: StepOrder, cx: &mut StepContext<'_>) -> Decision {
    let from = goal.from;
    let to = goal.to;
    Ok(match send(goal, order, MoveAction::Start(Destination::at(to, cx.event.request.pace)), cx)? {
        OrderResult::Accepted => Progress::Enter(StepStage::Running(order)),
        OrderResult::TooMany => cx.retry(Progress::Wait(format!("accounts wait for other moves out of {from}"))),
        OrderResult::TargetDown | OrderResult::NoSuchGroup => {
            cx.require_open(to)?;
            cx.retry(Progress::Unresponsive(format!("{from} does not reach {to}")))
        }
        OrderResult::TooManyMovedAccounts => {
            Progress::refused(format!("the cluster would have more than {MOVED_PER_CLUSTER_LIMIT} moved accounts"))
        }
        result => Progress::refused(format!("{from} has refused to move accounts to {to}: {result:?}")),
    })
}

fn watch(goal: &AccountsGoal, order: StepOrder, cx: &mut StepContext<'_>) -> Decision {
    let from = goal.from;
    let to = goal.to;
    let Some(running) = moves(from, cx)?.accounts.iter().find(|status| status.order == order.version) else {
        return Ok(ended(goal, outcome(order, cx)?));
    };
    let MoveStatus { phase, waits_for, .. } = running.progress;
    cx.status = Some(running.progress);
    let verb = cx.move_verb();
    Ok(match phase {
        MovePhase::Done | MovePhase::Cancelled => ended(goal, outcome(order, cx)?),
        MovePhase::Committed => Progress::Unresponsive(format!("{to} has not confirmed the accounts from {from} yet")),
        // If an operator has paused this move, only an operator resumes it.
        _ if order.verb != verb && (phase, order.verb) != (MovePhase::Paused, OrderKind::Start) => {
            Progress::Enter(StepStage::Sending(StepOrder { verb, ..order }))
        }
        MovePhase::Paused => Progress::Wait(format!("the move of accounts from {from} to {to} is paused")),
        MovePhase::Waiting => match waits_for.filter(|group| *group != to) {
            Some(group) => Progress::Unresponsive(format!("a transaction in doubt in {from} needs {group}")),
            None => Progress::Unresponsive(format!("no response from {to}, the target of accounts from {from}")),
        },
        MovePhase::DatesDiffer => Progress::Wait(format!("the clocks of {to} are behind those of {from}")),
        _ => Progress::Wait(format!("copying accounts from {from} to {to}")),
    })
}

fn send(
    goal: &AccountsGoal,
    order: StepOrder,
    action: MoveAction,
    cx: &mut StepContext<'_>,
) -> Result<OrderResult, Progress> {
    let accounts = if matches!(action, MoveAction::Start(_)) { goal.accounts.clone() } else { Vec::new() };
    let call = MoveAccountsCall { order: AccountOrder { number: order.version, action, accounts } };
    match cx.ask_leader(order.group, OperatorCall::MoveAccounts(call))? {
        OperatorAnswer::MoveAccounts(done) => Ok(done.result),
        _ => Err(super::no_leader(order.group)),
    }
}

/// The replicated state of an order that its group has accepted.
fn outcome<'a>(order: StepOrder, cx: &mut StepContext<'a>) -> Result<&'a AccountOrderStatus, Progress> {
    let answer = cx.ask_leader(order.group, OperatorCall::AccountOrder(AccountOrderCall { number: order.version }))?;
    let status = if let OperatorAnswer::AccountOrder(page) = answer { page.order.as_ref() } else { None };
    // A replica that lags may have responded.
    status
        .ok_or_else(|| Progress::Unresponsive(format!("{} has not said how a move of accounts has ended", order.group)))
}

/// How a step ends, if its move has. One that has left accounts behind counts as skipped, so that the event names them.
fn ended(AccountsGoal { from, to, .. }: &AccountsGoal, status: &AccountOrderStatus) -> Progress {
    match (status.phase, status.cancelled) {
        (MovePhase::Done, _) if status.skipped.is_empty() => Progress::done(),
        (MovePhase::Done, _) | (MovePhase::Cancelled, Some(CancelReason::AllSkipped)) => {
            let named =
                status.skipped.iter().take(4).map(|(account, skip)| format!("{account} ({})", skip_reason(*skip)));
            let count = status.skipped.len();
            let named = named.collect::<Vec<_>>().join(", ");
            Progress::refused(format!("{count} of the accounts for {to} stay in {from}: {named}"))
        }
        (MovePhase::Cancelled, Some(CancelReason::Ordered)) => {
            Progress::Enter(StepStage::Skipped(StepSkip::new(SkipCause::Cancelled, "cancelled by an operator")))
        }
        (MovePhase::Cancelled, reason) => {
            Progress::refused(format!("the move from {from} to {to} was cancelled ({})", cancel_reason(reason, *to)))
        }
        _ => Progress::Unresponsive(format!("{to} has not confirmed the accounts from {from} yet")),
    }
}

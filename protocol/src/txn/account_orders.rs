//! Decides which orders for accounts an operator sends next, and takes in the responses.
//!
//! A source starts one move for each order number, so every call may be repeated.

use std::collections::BTreeMap;

use crate::ids::{AccountId, GroupId};
use crate::message::moves::{
    AccountMove, AccountOrder, CancelReason, Destination, MOVES_LIMIT, MoveAction, OrderResult, Skip,
};
use crate::message::operator::{
    AccountOrderCall, AccountOrderPage, MoveAccountsCall, MovePhase, OperatorAnswer, OperatorCall,
};

/// Accounts that shall move together.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct AccountsGoal {
    /// Their group.
    pub from: GroupId,
    /// The target.
    pub to: GroupId,
    /// The accounts with their hosts, within the limits of one order. Empty for a step that resumes an earlier order.
    pub accounts: Vec<AccountMove>,
}

/// How far a step has got.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Stage {
    /// The source has not confirmed the order; with its last reason to wait.
    Planned(Option<OrderResult>),
    /// The groups complete the move on their own, unless it is paused.
    Running(MovePhase),
    /// This number of accounts has moved.
    Done(u64),
    /// The move was cancelled.
    Cancelled(CancelReason),
    /// The source will never accept the order.
    Refused(OrderResult),
}

/// One order for accounts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Step {
    /// See [`AccountOrder::number`].
    pub number: u64,
    /// What it shall achieve.
    pub goal: AccountsGoal,
    /// How far it has got.
    pub stage: Stage,
    /// The accounts that the groups have taken out of it.
    pub skipped: Vec<(AccountId, Skip)>,
}

impl Step {
    /// A step that is not ordered yet.
    pub fn new(number: u64, goal: AccountsGoal) -> Step {
        Step { number, goal, stage: Stage::Planned(None), skipped: Vec::new() }
    }

    /// Whether an operator has cancelled it.
    pub fn is_called_off(&self) -> bool {
        self.stage == Stage::Cancelled(CancelReason::Ordered)
    }

    /// Takes in the response to its [call](next_calls).
    pub fn learn(&mut self, answer: OperatorAnswer) {
        self.stage = match answer {
            OperatorAnswer::MoveAccounts(done) => match done.result {
                OrderResult::Accepted => Stage::Running(MovePhase::Copying),
                wait @ (OrderResult::TooMany | OrderResult::TargetDown) => Stage::Planned(Some(wait)),
                refusal => Stage::Refused(refusal),
            },
            OperatorAnswer::AccountOrder(AccountOrderPage { order: Some(status) }) => {
                self.skipped = status.skipped;
                match status.phase {
                    MovePhase::Done => Stage::Done(status.accounts),
                    MovePhase::Cancelled => Stage::Cancelled(status.cancelled.unwrap_or(CancelReason::Ordered)),
                    phase => Stage::Running(phase),
                }
            }
            // The group has forgotten the order, or a deposed leader has responded. Repeating it finds out.
            OperatorAnswer::AccountOrder(_) => Stage::Planned(None),
            _ => self.stage,
        };
    }
}

/// The calls for the leaders of the sources, each with the index of its step; none once there is nothing to wait for.
///
/// The moves out of a group run in waves of [`MOVES_LIMIT`], which share a pass over its history. No move begins while one is paused,
/// or after an operator has cancelled one. `destination` has the pace of a move to a group.
pub fn next_calls(steps: &[Step], destination: impl Fn(GroupId) -> Destination) -> Vec<(usize, OperatorCall)> {
    let is_held = steps.iter().any(|step| step.is_called_off() || step.stage == Stage::Running(MovePhase::Paused));
    // For each source: the number of its steps so far, and the wave of the first open one.
    let mut sources: BTreeMap<GroupId, (usize, Option<usize>)> = BTreeMap::new();
    let call = |(index, Step { number, goal, stage, .. }): (usize, &Step)| {
        let (count, current) = sources.entry(goal.from).or_default();
        let wave = std::mem::replace(count, *count + 1) / MOVES_LIMIT;
        let has_turn = matches!(stage, Stage::Planned(_) | Stage::Running(_)) && *current.get_or_insert(wave) == wave;
        match stage {
            Stage::Running(_) => Some((index, OperatorCall::AccountOrder(AccountOrderCall { number: *number }))),
            Stage::Planned(_) if has_turn && !is_held => {
                let (action, accounts) = (MoveAction::Start(destination(goal.to)), goal.accounts.clone());
                Some((
                    index,
                    OperatorCall::MoveAccounts(MoveAccountsCall {
                        order: AccountOrder { number: *number, action, accounts },
                    }),
                ))
            }
            _ => None,
        }
    };
    steps.iter().enumerate().filter_map(call).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::operator::{AccountOrderStatus, MoveDone};

    /// A wave and one more step out of g1, then one out of g2.
    fn steps() -> Vec<Step> {
        let goal = |from| AccountsGoal { from: GroupId(from), to: GroupId(3), accounts: Vec::new() };
        (0..)
            .zip([1; MOVES_LIMIT + 1].into_iter().chain([2]))
            .map(|(number, from)| Step::new(number, goal(from)))
            .collect()
    }

    fn ordered(steps: &[Step]) -> Vec<usize> {
        next_calls(steps, Destination::new)
            .into_iter()
            .filter(|(_, call)| call.is_change())
            .map(|(index, _)| index)
            .collect()
    }

    fn status(phase: MovePhase, cancelled: Option<CancelReason>) -> OperatorAnswer {
        let skipped = vec![(AccountId(7), Skip::Missing)];
        let order = Some(AccountOrderStatus { target: GroupId(3), phase, cancelled, accounts: 5, skipped });
        OperatorAnswer::AccountOrder(AccountOrderPage { order })
    }

    #[test]
    fn moves_run_in_waves_and_a_full_target_does_not_hold_up_the_others() {
        let mut steps = steps();
        assert_eq!(ordered(&steps), Vec::from_iter((0..MOVES_LIMIT).chain([MOVES_LIMIT + 1])));
        steps[1..MOVES_LIMIT].iter_mut().for_each(|step| step.learn(status(MovePhase::Done, None)));
        steps[0].learn(OperatorAnswer::MoveAccounts(MoveDone { result: OrderResult::TargetDown }));
        assert_eq!(ordered(&steps), [0, MOVES_LIMIT + 1]);
        steps[0].learn(status(MovePhase::Cancelled, Some(CancelReason::TargetFull)));
        assert_eq!(ordered(&steps), [MOVES_LIMIT, MOVES_LIMIT + 1]);
        assert_eq!((steps[1].stage, steps[1].skipped.len()), (Stage::Done(5), 1));
    }

    #[test]
    fn nothing_begins_while_a_move_is_paused_or_after_one_was_cancelled() {
        let mut steps = steps();
        steps[0].learn(status(MovePhase::Paused, None));
        assert_eq!((next_calls(&steps, Destination::new).len(), ordered(&steps)), (1, vec![]));
        steps[0].learn(status(MovePhase::Cancelled, Some(CancelReason::Ordered)));
        assert_eq!(next_calls(&steps, Destination::new), []);
    }
}

//! Orders the moves of a plan, and waits for them.
//!
//! The groups complete a move on their own once it is ordered, so the caller can stop at any moment. The upper half of an order's
//! number is a digest of the plan. So a later caller finds the moves of the same plan, and resumes them.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::moves::{AccountOrder, MoveAction, OrderResult};
use drachma_protocol::message::operator::{
    AccountMoveStatus, MoveAccountsCall, MovePhase, NoArguments, OperatorAnswer, OperatorCall,
};
use drachma_protocol::placement::plan::reshard::PlannedMove;
use drachma_protocol::txn::account_orders::{AccountsGoal, Stage, Step, next_calls};
use drachma_protocol::wire::codec::Nothing;
use tokio::time::{Instant, sleep};

use super::Review;
use crate::admin::PAUSE;
use crate::shard::{Pace, Stop, is_in_progress};
use crate::{Admin, Error};

/// The polling interval is a tenth of the time so far, up to this.
const LONGEST_POLL: Duration = Duration::from_millis(250);

/// The groups that have a leader: that node, and its moves of accounts in progress.
pub type Sources = BTreeMap<GroupId, (NodeId, Vec<AccountMoveStatus>)>;

/// The application of a [checked](super::check) plan.
#[derive(Debug)]
pub struct Execution<'a> {
    plan: &'a [PlannedMove],
    /// The number of accounts that were in their target groups at the start.
    pub in_place: usize,
    /// The state of the accounts before the current steps. After [`Execution::run`] it is final, and has no moves.
    pub review: Review,
    /// The current steps.
    pub steps: Vec<Step>,
    /// What the groups have reported last.
    pub sources: Sources,
}

impl<'a> Execution<'a> {
    /// Reviews the plan, and changes nothing.
    ///
    /// # Errors
    /// See [`Review::take`].
    pub async fn new(admin: &Admin, plan: &'a [PlannedMove]) -> Result<Execution<'a>, Error> {
        let review = Review::take(admin, plan).await?;
        Ok(Execution { plan, in_place: review.arrived, review, steps: Vec::new(), sources: sources(admin).await })
    }

    /// Moves all accounts that can move. Moves of the same plan that are in progress or paused continue at the new pace. There is
    /// no deadline: a move waits for a group that has failed.
    ///
    /// # Errors
    /// If a group has no leader when the result is reviewed.
    pub async fn run(
        &mut self,
        admin: &Admin,
        pace: Pace,
        mut progress: impl FnMut(&Execution<'_>),
    ) -> Result<(), Error> {
        loop {
            let is_resumed = self.next_steps();
            if self.steps.is_empty() {
                return Ok(());
            }
            self.follow(admin, pace, None, &mut progress).await;
            let before = self.review.arrived;
            (self.review, self.sources) = (Review::take(admin, self.plan).await?, sources(admin).await);
            // An account that was skipped may fit the next order.
            let is_refused = self.steps.iter().any(|step| matches!(step.stage, Stage::Refused(_)));
            let goes_on = self.review.arrived > before || is_resumed && !is_refused;
            if !goes_on || self.steps.iter().any(Step::is_called_off) {
                self.review.give_up(&self.steps);
                return Ok(());
            }
        }
    }

    /// Resumes the plan's moves, or else orders its first wave. Waits only until the sources have confirmed that, at most for the
    /// timeout. The [steps](Execution::steps) then show what has begun.
    pub async fn start(&mut self, admin: &Admin, pace: Pace) {
        self.next_steps();
        self.follow(admin, pace, Some(admin.timeout), &mut |_| {}).await;
    }

    /// Takes the plan's moves in progress as steps, or if there are none, those of the review. Returns whether there are any.
    fn next_steps(&mut self) -> bool {
        let mut digest = DefaultHasher::new();
        self.plan.iter().for_each(|it| (it.account, it.to, it.host).hash(&mut digest));
        let mark = digest.finish() >> 32;
        let open = self.sources.iter().flat_map(|(from, (_, moves))| moves.iter().map(move |it| (*from, it)));
        let resumed = |(from, it): (GroupId, &AccountMoveStatus)| {
            Step::new(it.order, AccountsGoal { from, to: it.progress.target, accounts: Vec::new() })
        };
        self.steps = open.filter(|(_, it)| it.order >> 32 == mark).map(resumed).collect();
        let is_resumed = !self.steps.is_empty();
        if !is_resumed {
            let first = drachma_client::new_id().0 as u32;
            let step = |(index, goal): (u32, &AccountsGoal)| {
                Step::new(mark << 32 | u64::from(first.wrapping_add(index)), goal.clone())
            };
            self.steps = (0..).zip(&self.review.moves).map(step).collect();
        }
        is_resumed
    }

    /// Advances the steps until they have ended. With `detach`, only until they are ordered, and at most for that time.
    async fn follow(
        &mut self,
        admin: &Admin,
        pace: Pace,
        detach: Option<Duration>,
        progress: &mut impl FnMut(&Execution<'_>),
    ) {
        let begun = Instant::now();
        loop {
            let mut calls = next_calls(&self.steps, |to| pace.destination(to));
            calls.retain(|(_, call)| detach.is_none_or(|limit| call.is_change() && begun.elapsed() < limit));
            if calls.is_empty() {
                return;
            }
            let address = |(index, call): (usize, OperatorCall)| {
                let from = self.steps[index].goal.from;
                Some((index, (self.sources.get(&from)?.0, from, call)))
            };
            let (indexes, asked): (Vec<usize>, Vec<_>) = calls.into_iter().filter_map(address).unzip();
            for (index, answer) in indexes.into_iter().zip(admin.client.operators(asked, admin.timeout).await) {
                answer.into_iter().for_each(|answer| self.steps[index].learn(answer));
            }
            sleep((begun.elapsed() / 10).clamp(PAUSE, LONGEST_POLL)).await;
            self.sources = sources(admin).await;
            progress(self);
        }
    }
}

async fn sources(admin: &Admin) -> Sources {
    let replicas = admin.full_replicas(|_| true);
    let answers = admin.ask_replicas(&replicas, OperatorCall::Moves(NoArguments {})).await;
    let mut sources = Sources::new();
    for ((node, group), answer) in replicas.iter().zip(answers) {
        if let Ok(OperatorAnswer::Moves(mut page)) = answer {
            page.accounts.retain(|it| is_in_progress(&it.progress));
            sources.insert(*group, (*node, page.accounts));
        }
    }
    if replicas.iter().any(|(_, group)| !sources.contains_key(group)) {
        // The group may have other members by now.
        admin.client.refresh_map(admin.timeout).await;
    }
    sources
}

/// Pauses or cancels all moves of accounts that have not committed. `stopped` gets each of them, with its source.
///
/// # Errors
/// If a group has no leader or does not confirm an order. The moves out of the other groups are still stopped.
pub async fn stop(admin: &Admin, how: Stop, mut stopped: impl FnMut(GroupId, &AccountMoveStatus)) -> Result<(), Error> {
    let sources = sources(admin).await;
    let leaderless = admin.client.map().map.owners.into_iter().find(|group| !sources.contains_key(group));
    let mut result = leaderless.map_or(Ok(()), |group| Err(Error::NoLeader(group)));
    let action = if how == Stop::Pause { MoveAction::Pause(Nothing {}) } else { MoveAction::Cancel(Nothing {}) };
    for (group, (leader, moves)) in sources {
        for status in moves.into_iter().filter(|it| it.progress.phase != MovePhase::Committed) {
            let order = AccountOrder { number: status.order, action, accounts: Vec::new() };
            match admin.ask(leader, group, OperatorCall::MoveAccounts(MoveAccountsCall { order })).await {
                Ok(OperatorAnswer::MoveAccounts(done)) if done.result == OrderResult::Accepted => {
                    stopped(group, &status)
                }
                // It has committed meanwhile.
                Ok(_) => {}
                Err(error) => result = Err(error.into()),
            }
        }
    }
    result
}

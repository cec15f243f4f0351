//! Submits a plan's moves, and waits for them.
//!
//! The groups complete a move on their own once it is ordered, so the caller can stop at any moment.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::moves::{MOVES_LIMIT, MoveAction, MoveOrder, OrderResult};
use drachma_protocol::message::operator::{MovePhase, MoveStatus};
use tokio::time::{Instant, sleep};

use super::Pace;
use super::plan::{Plan, Stage, Step};
use super::survey::Survey;
use crate::{Admin, Error};

/// The polling interval is a tenth of the time since the last order, within these limits.
const SHORTEST_POLL: Duration = Duration::from_millis(10);
const LONGEST_POLL: Duration = Duration::from_millis(250);

/// The progress of a plan.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// This move has ended: the target serves the shard.
    Moved(&'a Step),
    /// The groups have reported again.
    Polled(&'a Plan),
}

impl Plan {
    /// Orders the moves, and waits until all have ended. Each group gives up to [`MOVES_LIMIT`] shards at once, which share one
    /// pass over its history. Moves that are in progress or paused continue at the new pace.
    ///
    /// # Errors
    /// If a move is refused or cancelled, or a group does not confirm an order. No further move is started then.
    pub async fn execute(&mut self, admin: &Admin, pace: Pace, progress: impl FnMut(Event<'_>)) -> Result<(), Error> {
        Execution { admin, pace, detach: false, plan: self, last_order: Instant::now() }.run(progress).await
    }

    /// Orders all moves at once, and waits only until the targets have accepted them, at most for the timeout.
    ///
    /// # Errors
    /// Those of [`Plan::execute`]; also if more than [`MOVES_LIMIT`] shards would leave one group.
    pub async fn start(&mut self, admin: &Admin, pace: Pace, progress: impl FnMut(Event<'_>)) -> Result<(), Error> {
        check_limit(&self.survey, &self.steps)?;
        Execution { admin, pace, detach: true, plan: self, last_order: Instant::now() }.run(progress).await
    }
}

/// Checks that all moves can run at once.
fn check_limit(survey: &Survey, steps: &[Step]) -> Result<(), Error> {
    let mut counts: BTreeMap<GroupId, usize> = BTreeMap::new();
    let is_planned = |shard| steps.binary_search_by_key(&shard, |step| step.shard).is_ok();
    for shard in survey.ids().filter(|shard| is_planned(*shard) || survey.undecided(*shard).is_some()) {
        *counts.entry(survey.owner(shard).owner).or_default() += 1;
    }
    let excess = counts.into_iter().find(|(_, count)| *count > MOVES_LIMIT);
    excess.map_or(Ok(()), |(group, count)| Err(Error::TooManyAtOnce { group, count }))
}

struct Execution<'a> {
    admin: &'a Admin,
    pace: Pace,
    detach: bool,
    plan: &'a mut Plan,
    last_order: Instant,
}

impl Execution<'_> {
    async fn run(&mut self, mut progress: impl FnMut(Event<'_>)) -> Result<(), Error> {
        // A second execution of the plan orders these again, instead of waiting for them in vain.
        for step in self.plan.steps.iter_mut().filter(|step| step.stage == Stage::Cancelled) {
            (step.stage, step.status) = (Stage::Planned, None);
        }
        loop {
            self.order().await?;
            if self.is_done() {
                return Ok(());
            }
            sleep((self.last_order.elapsed() / 10).clamp(SHORTEST_POLL, LONGEST_POLL)).await;
            let open = self.plan.steps.iter().filter(|step| matches!(step.stage, Stage::Planned | Stage::Ordered(_)));
            let groups: BTreeSet<GroupId> = open.flat_map(|step| [step.from, step.to]).collect();
            self.plan.survey.update(self.admin, |group| groups.contains(&group)).await;
            self.observe(&mut progress)?;
            progress(Event::Polled(self.plan));
        }
    }

    fn is_done(&self) -> bool {
        // A target refuses a shard for which it has no room before it takes the first piece.
        let is_taken = |status: MoveStatus| status.bytes > 0 || status.phase != MovePhase::Copying;
        self.plan.steps.iter().all(|step| match step.stage {
            Stage::Ordered(at) if self.detach => {
                step.status.is_some_and(is_taken) || at.elapsed() >= self.admin.timeout
            }
            stage => matches!(stage, Stage::Moved(_)),
        })
    }

    /// Orders the moves whose turn has come. Those that are in progress already get the new pace at once.
    async fn order(&mut self) -> Result<(), Error> {
        // A move that joins late makes the pass begin again, so the next moves of a group wait until all others have ended.
        let is_busy = |step: &&Step| step.is_ordered() && step.status.is_some_and(|it| it.phase != MovePhase::Paused);
        let busy: BTreeSet<GroupId> = self.plan.steps.iter().filter(is_busy).map(|step| step.from).collect();
        for is_running in [true, false] {
            for index in 0..self.plan.steps.len() {
                let Step { shard, from, .. } = self.plan.steps[index];
                let ordered = || self.plan.steps.iter().filter(|step| step.is_ordered() && step.from == from).count();
                if self.plan.steps[index].stage == Stage::Planned
                    && self.plan.survey.undecided(shard).is_some() == is_running
                    && (is_running || self.detach || !busy.contains(&from) && ordered() < MOVES_LIMIT)
                {
                    self.start(index).await?;
                }
            }
        }
        Ok(())
    }

    async fn start(&mut self, index: usize) -> Result<(), Error> {
        let Step { shard, term, from, to, .. } = self.plan.steps[index];
        // The shard's last move is committed, and the group is about to get it.
        if self.plan.survey.owner(shard).term == term
            && self.plan.survey.size(shard).is_none()
            && self.plan.survey.leader(from).is_some()
        {
            return Ok(());
        }
        let order = MoveOrder { shard, term, action: MoveAction::Start(self.pace.destination(to)) };
        let at = Instant::now();
        match self.plan.survey.order(self.admin, from, order).await? {
            // If the shard has moved since, the next survey shows where to.
            OrderResult::Accepted | OrderResult::Outdated => {}
            OrderResult::OtherTarget => return Err(Error::AlreadyMoving { shard, target: None }),
            OrderResult::TooMany => return Err(Error::TooManyMoves(from)),
            // The news of a group that was just founded is still spreading.
            OrderResult::NoSuchGroup if self.last_order.elapsed() < self.admin.timeout => return Ok(()),
            OrderResult::NoSuchGroup => return Err(Error::UnknownTarget { from, to }),
            result => {
                return Err(Error::MoveRefused { shard, from, result });
            }
        }
        (self.plan.steps[index].stage, self.last_order) = (Stage::Ordered(at), at);
        Ok(())
    }

    /// Takes in the last survey. Fails if a move has ended in another way than planned.
    fn observe(&mut self, progress: &mut impl FnMut(Event<'_>)) -> Result<(), Error> {
        let (survey, mut result) = (&self.plan.survey, Ok(()));
        for step in &mut self.plan.steps {
            let Step { stage: Stage::Ordered(at), shard, term, from, to, .. } = *step else { continue };
            let status = survey.moves(from).find(|it| (it.shard, it.term, it.target) == (shard, term, to)).copied();
            step.status = status.or(step.status);
            let now = survey.owner(shard);
            if now.term > term && now.owner == from && step.status.is_none() {
                // Accounts have moved to or from it, so the order was outdated.
                (step.term, step.stage) = (now.term, Stage::Planned);
            } else if now.term > term && now.owner != to {
                step.stage = Stage::Cancelled;
                result = Err(Error::MovedElsewhere { shard, owner: now.owner, to });
            } else if now.term > term {
                // The source's report may be older than its commit, and lack the last figures.
                let is_final = status
                    .is_none_or(|it| matches!(it.phase, MovePhase::Committed | MovePhase::Done | MovePhase::Cancelled));
                if is_final && survey.size(shard).is_some() {
                    step.stage = Stage::Moved(at.elapsed());
                    progress(Event::Moved(step));
                }
            } else if survey.leader(from).is_some() && status.is_none_or(|it| it.phase == MovePhase::Cancelled) {
                step.stage = Stage::Cancelled;
                result = Err(Error::MoveCancelled { shard, from, to, status: status.map(Box::new) });
            }
        }
        result
    }
}

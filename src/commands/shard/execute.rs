//! Orders the moves of a plan, and waits for them.
//!
//! The groups carry out a move on their own once it is ordered, so this command can end at any moment. It orders one move at a
//! time from each group, because each reads the whole history of its source.

use std::collections::BTreeSet;
use std::time::Duration;

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::moves::{MOVES_LIMIT, MoveAction, MoveOrder, OrderResult};
use drachma_protocol::message::operator::{MovePhase, MoveStatus};
use tokio::time::{Instant, sleep};

use super::args::MoveOptions;
use super::plan::{Planned, other_target};
use super::survey::Survey;
use super::words;
use crate::commands::Context;
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Cell};
use crate::progress::Progress;

/// The polling interval is a tenth of the time since the last order, within these limits.
const SHORTEST_POLL: Duration = Duration::from_millis(10);
const LONGEST_POLL: Duration = Duration::from_millis(250);
/// Moves that end sooner need no status line.
const QUIET: Duration = Duration::from_secs(1);

const HEADERS: [&str; 8] = ["shard", "from", "to", "result", "ms", "bytes", "attempts", "pause_us"];

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Stage {
    Planned,
    Ordered(Instant),
    Moved(Duration),
    Cancelled,
}

struct Step {
    planned: Planned,
    stage: Stage,
    /// The last report of its source.
    status: Option<MoveStatus>,
}

impl Step {
    fn is_ordered(&self) -> bool {
        matches!(self.stage, Stage::Ordered(_))
    }

    fn row(&self) -> Vec<Cell> {
        let (result, took) = match self.stage {
            Stage::Planned => ("not_started", None),
            Stage::Ordered(_) => ("moving", None),
            Stage::Moved(took) => ("moved", Some(took.as_millis() as u64)),
            Stage::Cancelled => ("cancelled", None),
        };
        let status = self.status.filter(|_| took.is_some());
        let counts = [took, status.map(|it| it.bytes), status.map(|it| it.attempts), status.map(|it| it.pause)];
        let mut row = self.planned.cells();
        row.push(Cell::text(result));
        row.extend(counts.map(|count| count.map_or(Cell::None, Cell::number)));
        row
    }
}

struct Execution<'a> {
    context: &'a Context,
    options: &'a MoveOptions,
    survey: Survey,
    steps: Vec<Step>,
    progress: Progress,
    begun: Instant,
    last_order: Instant,
}

/// Carries out a plan, and prints a row for each move. After a move has failed, no further one is started.
pub(super) async fn execute(context: &Context, survey: Survey, plan: Vec<Planned>, options: &MoveOptions) -> Outcome {
    let steps = plan.into_iter().map(|planned| Step { planned, stage: Stage::Planned, status: None }).collect();
    let (progress, begun) = (Progress::without_end(), Instant::now());
    let mut execution = Execution { context, options, survey, steps, progress, begun, last_order: begun };
    let outcome = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Ok(Exit::Interrupted),
        outcome = execution.run() => outcome,
    };
    execution.progress.end();
    let steps = &execution.steps;
    if steps.iter().any(|step| step.stage != Stage::Planned) {
        let columns = if options.detach { 4 } else { HEADERS.len() };
        let rows: Vec<Vec<Cell>> = steps.iter().map(|step| step.row().into_iter().take(columns).collect()).collect();
        output::print(context.format, &HEADERS[..columns], &rows)?;
    }
    if steps.iter().any(Step::is_ordered) {
        output::remark(
            "Started moves continue; `drachma shard list --moving` shows them, and `drachma shard cancel` ends them",
        );
    }
    if matches!(outcome, Ok(Exit::Interrupted)) {
        output::remark("Interrupted; repeat the command to finish the plan");
    }
    outcome
}

impl Execution<'_> {
    async fn run(&mut self) -> Outcome {
        loop {
            self.order().await?;
            if self.is_done() {
                return Ok(Exit::Done);
            }
            sleep((self.last_order.elapsed() / 10).clamp(SHORTEST_POLL, LONGEST_POLL)).await;
            let open = self.steps.iter().filter(|step| matches!(step.stage, Stage::Planned | Stage::Ordered(_)));
            let groups: BTreeSet<GroupId> = open.flat_map(|step| [step.planned.from, step.planned.to]).collect();
            self.survey.update(self.context, |group| groups.contains(&group)).await;
            self.observe()?;
            self.draw();
        }
    }

    fn is_done(&self) -> bool {
        // A target refuses a shard for which it has no room before it takes the first piece.
        let is_taken = |status: MoveStatus| status.bytes > 0 || status.phase != MovePhase::Copying;
        self.steps.iter().all(|step| match step.stage {
            Stage::Ordered(at) if self.options.detach => {
                step.status.is_some_and(is_taken) || at.elapsed() >= self.context.timeout
            }
            stage => matches!(stage, Stage::Moved(_)),
        })
    }

    /// Orders the moves whose turn has come. Those that are in progress already get the new options at once.
    async fn order(&mut self) -> Result<(), Failure> {
        for is_running in [true, false] {
            for index in 0..self.steps.len() {
                let Planned { shard, from, .. } = self.steps[index].planned;
                let is_busy = |step: &Step| {
                    step.is_ordered()
                        && step.planned.from == from
                        && step.status.is_none_or(|it| it.phase != MovePhase::Paused)
                };
                if self.steps[index].stage == Stage::Planned
                    && self.survey.undecided(shard).is_some() == is_running
                    && (is_running || self.options.detach || !self.steps.iter().any(is_busy))
                {
                    self.start(index).await?;
                }
            }
        }
        Ok(())
    }

    async fn start(&mut self, index: usize) -> Result<(), Failure> {
        let Planned { shard, term, from, to } = self.steps[index].planned;
        // The shard's last move is committed, and the group is about to get it.
        if self.survey.owner(shard).term == term
            && self.survey.size(shard).is_none()
            && self.survey.leader(from).is_ok()
        {
            return Ok(());
        }
        let order = MoveOrder { shard, term, action: MoveAction::Start(self.options.pace.destination(to)) };
        let at = Instant::now();
        match self.survey.order(self.context, from, order).await? {
            // If the shard has moved since, the next survey shows where to.
            OrderResult::Accepted | OrderResult::Outdated => {}
            OrderResult::OtherTarget => return Err(other_target(shard, None)),
            OrderResult::TooMany => {
                let failure =
                    Failure::failed(format!("{from} is already moving {MOVES_LIMIT} shards, which is the limit"));
                return Err(
                    failure.hint("wait for one of them, or cancel one; `drachma shard list --moving` shows them")
                );
            }
            // The news of a group that was just founded is still spreading.
            OrderResult::NoSuchGroup if self.last_order.elapsed() < self.context.timeout => return Ok(()),
            OrderResult::NoSuchGroup => return Err(Failure::usage(format!("{from} knows no group {to}"))),
            result @ (OrderResult::SameGroup | OrderResult::NotMoving) => {
                return Err(Failure::failed(format!("{from} has refused to move {shard}: {result:?}")));
            }
        }
        (self.steps[index].stage, self.last_order) = (Stage::Ordered(at), at);
        Ok(())
    }

    /// Takes in the last survey. Fails if a move has ended in another way than planned.
    fn observe(&mut self) -> Result<(), Failure> {
        let (survey, count, mut result) = (&self.survey, self.steps.len(), Ok(()));
        for step in &mut self.steps {
            let (Stage::Ordered(at), Planned { shard, term, from, to }) = (step.stage, step.planned) else { continue };
            let status = survey.moves(from).find(|it| (it.shard, it.term, it.target) == (shard, term, to)).copied();
            step.status = status.or(step.status);
            let now = survey.owner(shard);
            if now.term > term && now.owner != to {
                step.stage = Stage::Cancelled;
                let failure = Failure::failed(format!("another order has moved {shard} to {}", now.owner));
                result = Err(failure.hint(format!("repeat the command to move it from there to {to}")));
            } else if now.term > term {
                // The source's report may be older than its commit, and lack the last figures.
                let is_final = status
                    .is_none_or(|it| matches!(it.phase, MovePhase::Committed | MovePhase::Done | MovePhase::Cancelled));
                if is_final && survey.size(shard).is_some() {
                    step.stage = Stage::Moved(at.elapsed());
                    if count > 1 && self.begun.elapsed() >= QUIET {
                        self.progress.tell(self.begun.elapsed(), &format!("{shard} moved from {from} to {to}"));
                    }
                }
            } else if survey.leader(from).is_ok() && status.is_none_or(|it| it.phase == MovePhase::Cancelled) {
                step.stage = Stage::Cancelled;
                let why = status.as_ref().and_then(words::detail).map_or_else(String::new, |why| format!(" ({why})"));
                result =
                    Err(Failure::failed(format!("the move of {shard} to {to} was cancelled{why}; it stays in {from}")));
            }
        }
        result
    }

    fn draw(&mut self) {
        let moved = self.steps.iter().filter(|step| matches!(step.stage, Stage::Moved(_))).count();
        if self.begun.elapsed() < QUIET || moved == self.steps.len() {
            return;
        }
        let doing = |step: &Step| match self.survey.leader(step.planned.from) {
            Ok(_) => words::remark(step.status.as_ref()?),
            Err(failure) => Some(format!("{} to {}: {}", step.planned.shard, step.planned.to, failure.message)),
        };
        let total = (self.steps.len() > 1).then(|| format!("{moved} of {} moved", self.steps.len()));
        let parts = total.into_iter().chain(self.steps.iter().filter(|step| step.is_ordered()).filter_map(doing));
        self.progress.draw(self.begun.elapsed(), |_| parts.collect::<Vec<_>>().join("; "));
    }
}

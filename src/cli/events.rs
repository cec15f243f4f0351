//! Submits a command's event (a change of groups, members or shard owners that the placement group executes), follows
//! it, and describes its steps.

use std::cell::RefCell;
use std::future::pending;
use std::io;
use std::time::Duration;

use clap::Args;
use drachma_actors::placer::detail;
use drachma_admin::event::{
    ClusterEvent, EventRequest, EventState, EventWatcher, FollowUntil, Goal, StepStage, StepWait,
};
use drachma_admin::shard::describe;
use drachma_protocol::placement::event::{EventStep, MoveGoal, SkipCause, TEXT_LIMIT};
use drachma_protocol::progress::fraction;

use super::Context;
use super::exit::{Exit, Outcome};
use super::output::{self, Cell};
use super::startup::date_warnings;
use super::watch::StatusLine;

/// Maximum number of steps in the status line.
const SHOWN_STEPS: usize = 4;
/// How long an event runs before the command checks whether it waits for a group without a date.
const DATE_CHECK_AFTER: Duration = Duration::from_secs(2);

/// How a command's event is submitted.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct EventOptions {
    /// Why you make the change; `drachma cluster events` shows it
    #[arg(long, value_name = "TEXT", value_parser = parse_reason)]
    pub reason: Option<String>,
    /// Allow a majority of a group in one zone, and copies to disks that are nearly full
    #[arg(long)]
    pub force: bool,
    /// Run the steps in this command, without the placement group, for when that is down
    #[arg(long, conflicts_with = "reason")]
    pub direct: bool,
}

fn parse_reason(text: &str) -> Result<String, String> {
    let is_plain = text.len() <= TEXT_LIMIT && !text.chars().any(char::is_control);
    is_plain.then(|| text.to_owned()).ok_or_else(|| format!("expected one line of at most {TEXT_LIMIT} bytes"))
}

/// Submits an event, and follows it until it has ended, or with `detach` until it has started. Then, also after an
/// error or an interruption, `report` prints how far it has got.
pub(crate) async fn run(
    context: &Context,
    request: EventRequest,
    options: &EventOptions,
    detach: bool,
    report: impl FnOnce(&ClusterEvent) -> io::Result<()>,
) -> Outcome {
    let request = EventRequest { reason: options.reason.clone().unwrap_or_default(), force: options.force, ..request };
    let admin = &context.admin();
    let groups: Vec<_> = request.groups().into_iter().collect();
    let mut submitted = None;
    let outcome = StatusLine::new(1).run(async |status_line| {
        let watcher = submitted.insert(if options.direct {
            EventWatcher::direct(admin, request).await?
        } else {
            EventWatcher::submit(admin, request).await?
        });
        if watcher.is_repeated() {
            output::remark(format!("Following event {}, which is already open", watcher.event().number));
        }
        // A repeated command does not report the steps that had ended before it.
        let mut reported: Vec<_> = watcher.event().steps.iter().map(|step| step.stage.has_ended()).collect();
        let mut copies = vec![FirstRound::default(); reported.len()];
        // To the placer, a group without a date only looks silent.
        let warnings = RefCell::new(Vec::new());
        let check_dates = async {
            tokio::time::sleep(DATE_CHECK_AFTER).await;
            warnings.replace(date_warnings(&context.client, &groups).await);
            pending().await
        };
        let until = if detach { FollowUntil::Started } else { FollowUntil::Ended };
        let follow = watcher.follow(admin, until, |current| {
            for warning in warnings.take() {
                status_line.event(&warning);
            }
            show(current, &mut reported, &mut copies, status_line);
        });
        tokio::select! {
            result = Box::pin(follow) => result,
            never = Box::pin(check_dates) => never,
        }
    });
    let outcome = outcome.await;
    if let Some(watcher) = &submitted {
        report(watcher.event())?;
    }
    let open = submitted
        .as_ref()
        .filter(|watcher| !watcher.event().state.has_ended())
        .and_then(|watcher| Some((watcher.number()?, watcher.event())));
    match (&outcome, open) {
        (Ok(exit), Some((number, event))) => {
            let state = match (event.waits_for, event.state) {
                (Some(other), _) => format!("continues after event {other}"),
                (_, EventState::Running) => "continues".to_owned(),
                (_, state) => format!("is {state}"),
            };
            let start = if *exit == Exit::Interrupted { "Interrupted; event" } else { "Event" };
            output::remark(format!(
                "{start} {number} {state}. Repeat the command to follow it; `drachma cluster events cancel {number}` ends it"
            ));
        }
        (Ok(Exit::Interrupted), None) => {
            output::remark("Interrupted; steps that have begun continue. Repeat the command to finish the plan");
        }
        _ => {}
    }
    outcome
}

/// Prints the moves that have ended since the last call, and updates the status line.
fn show(watcher: &EventWatcher, reported: &mut [bool], copies: &mut [FirstRound], status_line: &mut StatusLine) {
    let event = watcher.event();
    let several = event.steps.len() > 1;
    for ((goal, step), is_reported) in event.goals().zip(reported) {
        if let (Goal::Move(MoveGoal { shard, from, to }), StepStage::Done(_)) = (goal, &step.stage)
            && !std::mem::replace(is_reported, true)
            && several
        {
            status_line.event(&format!("{shard} moved from {from} to {to}"));
        }
    }
    if event.state.has_ended() {
        return;
    }
    let mut parts: Vec<_> =
        several.then(|| format!("{} done", progress(event.done(), event.steps.len()))).into_iter().collect();
    parts.extend((event.state == EventState::Paused).then(|| "paused".to_owned()));
    parts.extend(Some(detail(event, None)).filter(|text| !text.is_empty()));
    if watcher.is_stale() {
        parts.push("the placement group has no leader, so new steps wait".to_owned())
    } else {
        parts.extend(watcher.waits().iter().take(SHOWN_STEPS).map(describe_wait))
    }
    parts.dedup();
    let name = watcher.number().map_or_else(String::new, |number| format!("event {number}: "));
    let line = format!("{name}{}", output::printable(&parts.join("; ")));
    match moved_fraction(watcher, copies) {
        Some(done) => status_line.advance(done, || line),
        None => status_line.status(line),
    }
}

/// The first round of a move, which takes nearly all of its time.
#[derive(Clone, Copy, Default)]
struct FirstRound {
    /// The most rows that this command has seen it have left.
    rows: u64,
    done: f64,
}

/// The completed fraction of an event, once it has begun to move shards or accounts. All steps count alike.
fn moved_fraction(watcher: &EventWatcher, copies: &mut [FirstRound]) -> Option<f64> {
    for wait in watcher.waits() {
        let Some(status) = &wait.status else { continue };
        let Some(copy) = copies.get_mut(wait.step as usize) else { continue };
        copy.rows = copy.rows.max(status.rows_left);
        if status.rounds > 0 {
            copy.done = 1.0;
        } else if status.rows_left > 0 {
            copy.done = fraction(copy.rows - status.rows_left, copy.rows);
        }
    }
    let steps = watcher.event().steps.iter().zip(&*copies);
    let done: f64 = steps.map(|(step, copy)| if step.stage.has_ended() { 1.0 } else { copy.done }).sum();
    let has_moves = copies.iter().any(|copy| copy.rows > 0 || copy.done > 0.0);
    has_moves.then(|| done / copies.len() as f64)
}

/// What a step waits for, with the progress of a move.
pub(crate) fn describe_wait(wait: &StepWait) -> String {
    wait.status.as_ref().and_then(describe::summary).unwrap_or_else(|| wait.text.clone())
}

pub(crate) fn progress(done: usize, steps: usize) -> String {
    format!("{done}/{steps} steps")
}

/// Whether an event's steps are worth a table. If they were only refused, the error says it all.
pub(crate) fn has_begun(event: &ClusterEvent) -> bool {
    event.steps.iter().any(|step| ![NOT_STARTED, REFUSED].contains(&result_label(step, ["", ""])))
}

const NOT_STARTED: &str = "not_started";

const REFUSED: &str = "refused";

/// A step's column `result_label`, given the words for a step that is running and for one that is done.
pub(crate) fn result_label(step: &EventStep, [running, done]: [&'static str; 2]) -> &'static str {
    match &step.stage {
        StepStage::Planned(_) => NOT_STARTED,
        StepStage::Skipped(skip) if skip.cause == SkipCause::NotStarted => NOT_STARTED,
        StepStage::Skipped(skip) if skip.cause == SkipCause::Refused => REFUSED,
        StepStage::Skipped(_) => "cancelled",
        StepStage::Sending(_) | StepStage::Running(_) | StepStage::Cancelling(_) => running,
        StepStage::Done(_) => done,
    }
}

/// A step's column `ms`.
pub(crate) fn duration_cell(step: &EventStep) -> Cell {
    if matches!(step.stage, StepStage::Done(_)) { Cell::number(step.took.as_millis()) } else { Cell::None }
}

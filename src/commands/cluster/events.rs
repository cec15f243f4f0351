//! `drachma cluster events`: lists and controls the changes that the placement group executes.

use clap::{Args, Subcommand};
use drachma_actors::placer::summary;
use drachma_admin::event::{self, EventControl, EventSummary, EventWatcher, StepStage};
use drachma_protocol::placement::event::{EventAuthor, EventStep};

use crate::cli::Context;
use crate::cli::events::{describe_wait, duration_cell, progress};
use crate::cli::exit::{Exit, Outcome};
use crate::cli::output::{self, Cell, Format};

const EVENT_COLUMNS: [&str; 6] = ["id", "kind", "state", "by", "progress", "detail"];
/// The further fields of an event in JSON.
const JSON_FIELDS: [&str; 7] = ["subject", "reason", "steps", "done", "skipped", "submitted", "changed"];
const STEP_COLUMNS: [&str; 6] = ["event", "step", "goal", "stage", "ms", "detail"];

/// `drachma cluster events`.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct EventsArgs {
    /// How many ended events to list, after all open ones
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub limit: u32,
    /// What to do with one event
    #[command(subcommand)]
    pub command: Option<EventsCommand>,
}

/// The commands for one event.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum EventsCommand {
    /// Show an event with its steps, and what they wait for
    Show {
        /// The event
        id: u64,
    },
    /// Pause an event's moves, and begin no further step; other events go first meanwhile
    Pause {
        /// The event
        id: u64,
    },
    /// Resume a paused event
    Resume {
        /// The event
        id: u64,
    },
    /// Cancel an event; completed steps are not undone
    Cancel {
        /// The event
        id: u64,
    },
}

/// Runs the command.
///
/// # Errors
/// Exit status 2 if the event does not exist, 1 if it has ended and cannot be changed, 3 if the placement group is
/// down.
pub(crate) async fn events(context: &Context, args: &EventsArgs) -> Outcome {
    let admin = &context.admin();
    let (id, control) = match args.command {
        None => return print(context, &event::list(admin, args.limit).await?),
        Some(EventsCommand::Show { id }) => return show(context, &EventWatcher::get(admin, id).await?),
        Some(EventsCommand::Pause { id }) => (id, EventControl::Pause),
        Some(EventsCommand::Resume { id }) => (id, EventControl::Resume),
        Some(EventsCommand::Cancel { id }) => (id, EventControl::Cancel),
    };
    print(context, &[summary(event::control(admin, id, control).await?.event(), None)])
}

fn print(context: &Context, events: &[EventSummary]) -> Outcome {
    let is_json = context.format == Format::Json;
    let row = |event: &EventSummary| {
        let by = match &event.by {
            EventAuthor::User(user) => Cell::maybe(user.as_ref().map(|user| user.as_str())),
            EventAuthor::Placer(_) => Cell::text("placer"),
        };
        let mut row = vec![Cell::number(event.number), Cell::text(event.kind), Cell::text(event.state), by];
        row.push(Cell::text(progress(event.done as usize, event.steps as usize)));
        if is_json {
            row.extend([&event.detail, &event.subject, &event.reason].map(Cell::text));
            row.extend([event.steps, event.done, event.skipped].map(Cell::number));
            row.extend([event.submitted, event.changed].map(Cell::moment));
        } else {
            let parts = [&event.subject, &event.reason, &event.detail].map(String::as_str);
            row.push(Cell::Text(parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("; ")));
        }
        row
    };
    let headers = [&EVENT_COLUMNS[..], if is_json { &JSON_FIELDS } else { &[] }].concat();
    output::print(context.format, &headers, &events.iter().map(row).collect::<Vec<_>>())?;
    Ok(Exit::Done)
}

/// Prints the event's row, and then one for each step.
fn show(context: &Context, watcher: &EventWatcher) -> Outcome {
    let event = watcher.event();
    let waits = watcher.waits();
    print(context, &[summary(event, waits.first())])?;
    let row = |(index, (goal, step)): (u32, (_, &EventStep))| {
        let wait = waits.iter().find(|wait| wait.step == index).map(describe_wait);
        let (stage, detail) = match &step.stage {
            StepStage::Planned(_) => ("planned", wait),
            StepStage::Sending(_) => ("ordering", wait),
            StepStage::Running(_) => ("running", wait),
            StepStage::Cancelling(_) => ("cancelling", wait),
            StepStage::Done(_) => ("done", None),
            StepStage::Skipped(skip) => ("skipped", Some(skip.text.clone())),
        };
        let event = Cell::number(event.number);
        let index = Cell::number(index + 1);
        vec![event, index, Cell::text(goal), Cell::text(stage), duration_cell(step), Cell::maybe(detail)]
    };
    if context.format == Format::Table {
        output::line("")?;
    }
    output::print(context.format, &STEP_COLUMNS, &(0..).zip(event.goals()).map(row).collect::<Vec<_>>())?;
    Ok(Exit::Done)
}

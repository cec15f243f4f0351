//! `drachma shard`: lists shards, and moves them between groups.

mod args;
mod file;

use std::collections::BTreeSet;

use drachma_admin::Error;
use drachma_admin::shard::{
    self, ShardMovePlan, ShardMoveStep, ShardSelection, ShardSurvey, StopAction, StoppedMove, SurveyedShard,
};
use drachma_formats::text_file;
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::operator::MoveStatus;
use drachma_protocol::placement::layout::Layout;

pub(crate) use args::ShardCommand;

use crate::cli::Context;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::moves::{MoveOptions, report, run};
use crate::cli::output::{self, Cell, Format};

const SHARD_COLUMNS: [&str; 10] =
    ["shard", "group", "term", "range", "accounts", "keys", "key_bytes", "to", "phase", "remark"];
/// The further fields of a move in JSON.
const PROGRESS_FIELDS: [&str; 6] = ["bytes", "bytes_per_second", "rounds", "rows_left", "attempts", "waits_for"];

/// Runs a command.
///
/// # Errors
/// Exit status 2 if a shard or group does not exist or a file is invalid, 1 if a move is refused or cancelled, 3 if a
/// group does not respond, 130 if it is interrupted.
pub(crate) async fn shard(context: &Context, command: &ShardCommand) -> Outcome {
    let admin = &context.admin();
    match command {
        ShardCommand::List { moving } => list(context, *moving).await,
        ShardCommand::Move { shards, group, options } => {
            execute(context, ShardMovePlan::move_to(admin, shards, *group).await?, options).await
        }
        ShardCommand::Pause { shards } => stop(context, shards, StopAction::Pause).await,
        ShardCommand::Cancel { shards } => stop(context, shards, StopAction::Cancel).await,
        ShardCommand::Load { file, options } => {
            let text = text_file::read(file).map_err(Failure::usage)?;
            let targets =
                file::targets(&text, &context.client.map().map.layout, &groups(context)).map_err(|error| {
                    let at = error.line.map_or_else(String::new, |line| format!(":{line}"));
                    Failure::usage(format!("{}{at}: {}", file.display(), error.message))
                })?;
            execute(context, ShardMovePlan::new(admin, &targets).await?, options).await
        }
        ShardCommand::Balance { without, options } => {
            execute(context, ShardMovePlan::balance(admin, without).await?, options).await
        }
    }
}

fn groups(context: &Context) -> BTreeSet<GroupId> {
    context.topology().groups.iter().map(|group| group.id).collect()
}

/// Exit status 3 if a group has no leader, so that its moves are unknown.
async fn list(context: &Context, only_moving: bool) -> Outcome {
    let survey = ShardSurvey::take(&context.admin()).await;
    let is_json = context.format == Format::Json;
    let mut rows = Vec::new();
    for SurveyedShard { id: shard, ownership: owner, size, last_move: status } in survey.shards() {
        if only_moving && !status.is_some_and(shard::is_in_progress) {
            continue;
        }
        let range = match &survey.map().layout {
            Layout::Range(ranges) => {
                ranges.get(usize::from(shard.0)).map(|range| format!("{}-{}", range.first, range.last))
            }
            Layout::Hash(_) => None,
        };
        let mut row =
            vec![Cell::text(shard), Cell::text(owner.owner), Cell::number(owner.generation.0), Cell::maybe(range)];
        let sizes = [size.map(|size| size.accounts), size.map(|size| size.keys), size.map(|size| size.key_bytes)];
        row.extend(sizes.map(|size| size.map_or(Cell::None, Cell::number)));
        row.push(Cell::maybe(status.map(|status| status.target)));
        row.push(Cell::maybe(status.map(|status| shard::describe::phase(status.phase))));
        row.push(Cell::maybe(status.and_then(shard::describe::detail)));
        if is_json && let Some(status) = status {
            row.extend(progress(status));
        }
        rows.push(row);
    }
    let mut headers = SHARD_COLUMNS.to_vec();
    if is_json {
        headers.extend(PROGRESS_FIELDS);
    }
    if !is_json && matches!(survey.map().layout, Layout::Hash(_)) {
        const RANGE_COLUMN: usize = 3;
        headers.remove(RANGE_COLUMN);
        for row in &mut rows {
            row.remove(RANGE_COLUMN);
        }
    }
    output::print(context.format, &headers, &rows)?;
    groups(context).into_iter().try_for_each(|group| survey.leader(group).map(drop).ok_or(Error::NoLeader(group)))?;
    Ok(Exit::Done)
}

fn progress(status: &MoveStatus) -> impl Iterator<Item = Cell> + use<> {
    let counts = [status.bytes, status.bytes_per_second, status.rounds, status.rows_left, status.attempts];
    counts.map(Cell::number).into_iter().chain([Cell::maybe(status.waits_for)])
}

/// Executes a plan and prints a row for each move, or only shows the plan.
async fn execute(context: &Context, plan: ShardMovePlan, options: &MoveOptions) -> Outcome {
    let Some(request) = plan.event() else {
        output::remark("Nothing to move");
        return Ok(Exit::Done);
    };
    if options.dry_run {
        return show(context, &plan);
    }
    run(context, request, options, |event| report(context, event, options)).await
}

fn show(context: &Context, plan: &ShardMovePlan) -> Outcome {
    let row = |step: &ShardMoveStep| {
        let sizes = step.size.into_iter().flat_map(|size| [size.accounts, size.keys, size.key_bytes, size.disk_bytes]);
        [Cell::text(step.shard), Cell::text(step.from), Cell::text(step.to)]
            .into_iter()
            .chain(sizes.map(Cell::number))
            .collect()
    };
    let rows: Vec<Vec<Cell>> = plan.steps().iter().map(row).collect();
    output::print(context.format, &["shard", "from", "to", "accounts", "keys", "key_bytes", "disk_bytes"], &rows)?;
    output::remark(format!("Dry run: {} of {} shards would move", rows.len(), plan.survey().map().owners.len()));
    Ok(Exit::Done)
}

/// Pauses or cancels moves. Exit status 1 if a shard that is named is not moving.
async fn stop(context: &Context, selections: &[ShardSelection], action: StopAction) -> Outcome {
    let mut exit = Exit::Done;
    let warn = |StoppedMove { shard, from, result, .. }: &StoppedMove| {
        if result.is_none() {
            output::remark(format!("Too late: {shard} has moved; `drachma shard move {shard} {from}` moves it back"));
            exit = Exit::Failed;
        }
    };
    let stopped = shard::stop(&context.admin(), selections, action, warn).await?;
    if stopped.moves.is_empty() {
        output::remark("No shard is moving");
        return Ok(Exit::Done);
    }
    let row = |StoppedMove { shard, from, to, result }: &StoppedMove| {
        let result = match result {
            Some(StopAction::Pause) => "paused",
            Some(StopAction::Cancel) => "cancelled",
            None => "moved",
        };
        vec![Cell::text(shard), Cell::text(from), Cell::text(to), Cell::text(result)]
    };
    let rows: Vec<Vec<Cell>> = stopped.moves.iter().map(row).collect();
    output::print(context.format, &["shard", "from", "to", "result"], &rows)?;
    stopped.leaderless.map_or(Ok(exit), |group| Err(Error::NoLeader(group).into()))
}

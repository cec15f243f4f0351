//! `drachma shard`: lists shards, and moves them between groups.
//!
//! `move`, `load` and `balance` each determine a target for some shards. [`plan`] checks that against the cluster, and
//! [`execute`] orders the moves and waits for them.

mod args;
mod balance;
mod execute;
mod file;
pub(super) mod plan;
pub(super) mod survey;
mod words;

use std::collections::{BTreeMap, BTreeSet};

use drachma_formats::text_file;
use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::message::moves::{MoveAction, MoveOrder, OrderResult};
use drachma_protocol::message::operator::MoveStatus;
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::wire::codec::Nothing;

pub use args::{MoveOptions, Pace, Selection, ShardCommand};
pub(super) use words::{remark, shards};

use super::Context;
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Cell, Format};
use survey::Survey;

const SHARDS: [&str; 10] =
    ["shard", "group", "term", "range", "accounts", "keys", "key_bytes", "to", "phase", "remark"];
/// The further fields of a move in JSON.
const PROGRESS: [&str; 6] = ["bytes", "bytes_per_second", "rounds", "rows_left", "attempts", "waits_for"];

/// Runs a command.
///
/// # Errors
/// Exit status 2 if a shard or group does not exist or a file is invalid, 1 if a move is refused or cancelled, 3 if a group
/// does not respond, 130 if it is interrupted.
pub async fn shard(context: &Context, command: &ShardCommand) -> Outcome {
    match command {
        ShardCommand::List { moving } => list(context, *moving).await,
        ShardCommand::Move { shards, group, options } => move_to(context, shards, *group, options).await,
        ShardCommand::Pause { shards } => stop(context, shards, MoveAction::Pause(Nothing {})).await,
        ShardCommand::Cancel { shards } => stop(context, shards, MoveAction::Cancel(Nothing {})).await,
        ShardCommand::Load { file, options } => {
            let text = text_file::read(file).map_err(Failure::usage)?;
            let targets =
                file::targets(&text, &context.client.map().map.layout, &groups(context)).map_err(|wrong| {
                    let at = wrong.line.map_or_else(String::new, |line| format!(":{line}"));
                    Failure::usage(format!("{}{at}: {}", file.display(), wrong.message))
                })?;
            plan::carry_out(context, Survey::take(context).await, &targets, options).await
        }
        ShardCommand::Balance { without, options } => even_out(context, without, options).await,
    }
}

fn groups(context: &Context) -> BTreeSet<GroupId> {
    context.topology().groups.iter().map(|group| group.id).collect()
}

fn check_group(context: &Context, group: GroupId) -> Result<(), Failure> {
    let groups = groups(context);
    if groups.contains(&group) {
        return Ok(());
    }
    Err(Failure::usage(format!("there is no group {group}; the groups are {}", output::list(groups))))
}

/// The shards that are named, each once.
fn named(context: &Context, selections: &[Selection]) -> Result<BTreeSet<ShardId>, Failure> {
    let all: Vec<ShardId> = (0..).map(ShardId).take(context.client.map().map.owners.len()).collect();
    let mut shards = BTreeSet::new();
    for selection in selections {
        match *selection {
            Selection::All => shards.extend(&all),
            Selection::Range(first, last) => {
                shards.extend(all.get(first.0.into()..=last.0.into()).ok_or_else(|| {
                    Failure::usage(format!("there is no shard {last}; the shards are s0 to s{}", all.len() - 1))
                })?)
            }
        }
    }
    Ok(shards)
}

/// Exit status 3 if a group has no leader, so that its moves are unknown.
async fn list(context: &Context, moving: bool) -> Outcome {
    let survey = Survey::take(context).await;
    let is_json = context.format == Format::Json;
    let mut rows = Vec::new();
    for shard in survey.shards() {
        let (owner, size, status) = (survey.owner(shard), survey.size(shard), survey.last_move(shard));
        if moving && !status.is_some_and(words::is_in_progress) {
            continue;
        }
        let range = match &survey.map.layout {
            Layout::Range(ranges) => ranges.get(usize::from(shard.0)).map(|it| format!("{}-{}", it.first, it.last)),
            Layout::Hash(_) => None,
        };
        let mut row = vec![Cell::text(shard), Cell::text(owner.owner), Cell::number(owner.term.0), Cell::maybe(range)];
        let sizes = [size.map(|it| it.accounts), size.map(|it| it.keys), size.map(|it| it.key_bytes)];
        row.extend(sizes.map(|size| size.map_or(Cell::None, Cell::number)));
        row.push(Cell::maybe(status.map(|status| status.target)));
        row.push(Cell::maybe(status.map(|status| words::phase(status.phase))));
        row.push(Cell::maybe(status.and_then(words::detail)));
        row.extend(status.filter(|_| is_json).into_iter().flat_map(progress));
        rows.push(row);
    }
    let mut headers = SHARDS.to_vec();
    headers.extend(PROGRESS.iter().filter(|_| is_json));
    if !is_json && matches!(survey.map.layout, Layout::Hash(_)) {
        headers.remove(3);
        rows.iter_mut().for_each(|row| drop(row.remove(3)));
    }
    output::print(context.format, &headers, &rows)?;
    groups(context).into_iter().try_for_each(|group| survey.leader(group).map(drop))?;
    Ok(Exit::Done)
}

fn progress(status: &MoveStatus) -> impl Iterator<Item = Cell> + use<> {
    let counts = [status.bytes, status.bytes_per_second, status.rounds, status.rows_left, status.attempts];
    counts.map(Cell::number).into_iter().chain([Cell::maybe(status.waits_for)])
}

async fn move_to(context: &Context, shards: &[Selection], group: GroupId, options: &MoveOptions) -> Outcome {
    check_group(context, group)?;
    let shards = named(context, shards)?;
    let survey = Survey::take(context).await;
    if shards.iter().all(|shard| survey.owner(*shard).owner == group) {
        let failure = Failure::failed(format!("{group} already has {}", words::shards(shards)));
        return Err(failure.hint("`drachma shard list` shows the group of each shard"));
    }
    plan::carry_out(context, survey, &shards.into_iter().map(|shard| (shard, group)).collect(), options).await
}

async fn even_out(context: &Context, without: &[GroupId], options: &MoveOptions) -> Outcome {
    without.iter().try_for_each(|group| check_group(context, *group))?;
    let mut survey = Survey::take(context).await;
    let mut groups = groups(context);
    survey.await_leaders(context, groups.clone()).await?;
    groups.retain(|group| !without.contains(group));
    let targets = even(&survey, &groups).ok_or_else(|| Failure::usage("--without leaves no group for the shards"))?;
    plan::carry_out(context, survey, &targets, options).await
}

/// A group for each shard, so that these groups have equal shares after the fewest moves. `None` if there is no group.
pub(super) fn even(survey: &Survey, groups: &BTreeSet<GroupId>) -> Option<BTreeMap<ShardId, GroupId>> {
    // Moves in progress count as done, so that a command continues where it was interrupted.
    let owners: Vec<GroupId> = survey.shards().map(|shard| survey.heading(shard)).collect();
    Some(survey.shards().zip(balance::even_out(&owners, groups)?).collect())
}

/// Pauses or cancels moves. Exit status 1 if a shard that is named is not moving.
async fn stop(context: &Context, selections: &[Selection], action: MoveAction) -> Outcome {
    let mut shards = named(context, selections)?;
    let mut survey = Survey::take(context).await;
    let led = survey.await_leaders(context, survey.owners(&shards)).await;
    let idle: Vec<ShardId> = shards.extract_if(.., |shard| survey.undecided(*shard).is_none()).collect();
    let is_all = selections.contains(&Selection::All);
    if is_all && shards.is_empty() {
        led?;
        output::remark("No shard is moving");
        return Ok(Exit::Done);
    }
    if !is_all && !idle.is_empty() {
        led?;
        let failure = Failure::failed(format!("there is no move of {} in progress", words::shards(idle)));
        return Err(failure.hint("`drachma shard list --moving` shows the moves; to undo one, move the shard back"));
    }
    let moves: Vec<_> =
        shards.iter().filter_map(|shard| Some((survey.owner(*shard).owner, *survey.undecided(*shard)?))).collect();
    let (mut rows, mut exit) = (Vec::new(), Exit::Done);
    for (source, MoveStatus { shard, term, target, .. }) in moves {
        let result = match (survey.order(context, source, MoveOrder { shard, term, action }).await?, action) {
            (OrderResult::Accepted, MoveAction::Pause(_)) => "paused",
            (OrderResult::Accepted | OrderResult::NotMoving, _) => "cancelled",
            _ => {
                output::remark(format!(
                    "Too late: {shard} has moved; `drachma shard move {shard} {source}` moves it back"
                ));
                exit = Exit::Failed;
                "moved"
            }
        };
        rows.push(vec![Cell::text(shard), Cell::text(source), Cell::text(target), Cell::text(result)]);
    }
    output::print(context.format, &["shard", "from", "to", "result"], &rows)?;
    // A group without a leader may have further moves.
    led.map(|()| exit)
}

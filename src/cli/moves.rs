//! The options and the report of commands that move shards or accounts.

use std::io;
use std::time::Duration;

use clap::Args;
use drachma_admin::event::{ClusterEvent, EventRequest, Goal, StepStage};
use drachma_admin::shard;
use drachma_formats::units;
use drachma_protocol::placement::event::MoveGoal;

use super::Context;
use super::events::{self, EventOptions};
use super::exit::Outcome;
use super::output::{self, Cell};

/// How fast shards are moved.
#[derive(Args, Clone, Copy, Debug)]
pub struct RateLimitArgs {
    /// Maximum copy rate of each source group per second, such as `500KiB` or `64MiB` [default: 4MiB]
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    pub rate: Option<u64>,
    /// Time limit for each of the two steps of a handover, during which writes wait; the first attempt gets 45ms,
    /// and distant groups get the round trips that they need [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = parse_pause)]
    pub longest_pause: Option<Duration>,
}

/// How shards are moved.
#[derive(Args, Clone, Debug)]
pub(crate) struct MoveOptions {
    /// How fast
    #[command(flatten)]
    pub pace: RateLimitArgs,
    /// Start the moves, and return without waiting for them
    #[arg(long, conflicts_with = "direct")]
    pub detach: bool,
    /// Print the planned moves without starting them
    #[arg(long, conflicts_with = "detach")]
    pub dry_run: bool,
    /// How to submit them
    #[command(flatten)]
    pub event: EventOptions,
}

impl From<RateLimitArgs> for shard::MovePace {
    fn from(pace: RateLimitArgs) -> shard::MovePace {
        shard::MovePace { bytes_per_second: pace.rate, longest_pause: pace.longest_pause.map(units::span) }
    }
}

/// Parses a rate such as `16MiB` into bytes per second.
fn parse_rate(text: &str) -> Result<u64, String> {
    let text = text.strip_suffix("/s").unwrap_or(text);
    let read = |(unit, shift): (&str, u32)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(1 << shift);
    let rate = [("KiB", 10), ("MiB", 20), ("GiB", 30)].into_iter().find_map(read).filter(|rate| *rate > 0);
    rate.ok_or_else(|| "expected a whole number above 0 with the unit KiB, MiB or GiB, such as `16MiB`".to_owned())
}

fn parse_pause(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(1)..=Duration::from_secs(60);
    Some(units::parse(text)?).filter(|pause| allowed.contains(pause)).ok_or_else(|| "expected 1ms to 1m".to_owned())
}

const MOVE_COLUMNS: [&str; 8] = ["shard", "from", "to", "result", "ms", "bytes", "attempts", "pause_us"];

pub(crate) async fn run(
    context: &Context,
    request: EventRequest,
    options: &MoveOptions,
    report: impl FnOnce(&ClusterEvent) -> io::Result<()>,
) -> Outcome {
    events::run(context, EventRequest { pace: options.pace.into(), ..request }, &options.event, options.detach, report)
        .await
}

/// Prints a row for each move of an event, if it has begun.
pub(crate) fn report(context: &Context, event: &ClusterEvent, options: &MoveOptions) -> io::Result<()> {
    // A detached command has no figures yet, so its table ends with the column `result_label`.
    let columns = if options.detach { 4 } else { MOVE_COLUMNS.len() };
    let mut rows = Vec::new();
    for (goal, step) in event.goals() {
        let Goal::Move(MoveGoal { shard, from, to }) = goal else { continue };
        let result = events::result_label(step, ["moving", "moved"]);
        let mut row =
            vec![Cell::text(shard), Cell::text(from), Cell::text(to), Cell::text(result), events::duration_cell(step)];
        if let StepStage::Done(figures) = &step.stage
            && figures.attempts > 0
        {
            row.extend([figures.bytes, figures.attempts, figures.pause.0].map(Cell::number));
        }
        row.resize(columns, Cell::None);
        rows.push(row);
    }
    if rows.is_empty() || !events::has_begun(event) {
        Ok(())
    } else {
        output::print(context.format, &MOVE_COLUMNS[..columns], &rows)
    }
}

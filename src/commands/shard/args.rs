//! The arguments of `drachma shard`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use drachma_admin::shard::{self, Selection};
use drachma_formats::units;
use drachma_protocol::ids::GroupId;

use crate::commands::events::EventOptions;

/// `drachma shard`.
#[derive(Clone, Debug, Subcommand)]
pub enum ShardCommand {
    /// Show every shard: its group, its size, and its move in progress
    List {
        /// Only shards that are moving
        #[arg(long)]
        moving: bool,
    },
    /// Move shards to a group; no request fails. Also resumes a paused move, or changes its rate
    Move {
        /// The shards: s5, s5,s7, s5-s9, or `all`
        #[arg(required = true, value_delimiter = ',')]
        shards: Vec<Selection>,
        /// The target group
        group: GroupId,
        /// How to move them
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Pause moves and keep the data copied so far; `shard move` resumes them
    Pause {
        /// The shards: s5, s5,s7, s5-s9, or `all`
        #[arg(required = true, value_delimiter = ',')]
        shards: Vec<Selection>,
    },
    /// Cancel moves; the shards stay where they are
    Cancel {
        /// The shards: s5, s5,s7, s5-s9, or `all`
        #[arg(required = true, value_delimiter = ',')]
        shards: Vec<Selection>,
    },
    /// Move shards to the groups named in a file of `Shard,Cluster,Range` lines
    Load {
        /// Lines such as `D1,g2,1-3000`: a label, a group, and account ids (placement `range`) or shard numbers (`hash`)
        file: PathBuf,
        /// How to move them
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Spread shards evenly over the groups, with the fewest moves
    Balance {
        /// Move all shards out of this group
        #[arg(long, value_name = "GROUP", value_delimiter = ',')]
        without: Vec<GroupId>,
        /// How to move them
        #[command(flatten)]
        options: MoveOptions,
    },
}

/// How fast shards are moved.
#[derive(Args, Clone, Copy, Debug)]
pub struct Pace {
    /// Maximum copy rate of each source group per second, such as `500KiB` or `64MiB` [default: 4MiB]
    #[arg(long, value_name = "BYTES", value_parser = rate)]
    pub rate: Option<u64>,
    /// Time limit for each of the two steps of a handover, during which writes wait; the first attempt gets 45ms [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = pause)]
    pub longest_pause: Option<Duration>,
}

/// How shards are moved.
#[derive(Args, Clone, Debug)]
pub struct MoveOptions {
    /// How fast
    #[command(flatten)]
    pub pace: Pace,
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

impl From<Pace> for shard::Pace {
    fn from(pace: Pace) -> shard::Pace {
        shard::Pace { bytes_per_second: pace.rate, longest_pause: pace.longest_pause.map(units::span) }
    }
}

/// Reads bytes per second.
fn rate(text: &str) -> Result<u64, String> {
    let text = text.strip_suffix("/s").unwrap_or(text);
    let read = |(unit, shift): (&str, u32)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(1 << shift);
    let rate = [("KiB", 10), ("MiB", 20), ("GiB", 30)].into_iter().find_map(read).filter(|rate| *rate > 0);
    rate.ok_or_else(|| "expected a whole number above 0 with the unit KiB, MiB or GiB, such as `16MiB`".to_owned())
}

fn pause(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(1)..=Duration::from_secs(60);
    Some(units::parse(text)?).filter(|pause| allowed.contains(pause)).ok_or_else(|| "expected 1ms to 1m".to_owned())
}

//! The arguments of `drachma shard`.

use std::path::PathBuf;

use clap::Subcommand;
use drachma_admin::shard::ShardSelection;
use drachma_protocol::ids::GroupId;

use crate::cli::moves::MoveOptions;

/// `drachma shard`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ShardCommand {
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
        shards: Vec<ShardSelection>,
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
        shards: Vec<ShardSelection>,
    },
    /// Cancel moves; the shards stay where they are
    Cancel {
        /// The shards: s5, s5,s7, s5-s9, or `all`
        #[arg(required = true, value_delimiter = ',')]
        shards: Vec<ShardSelection>,
    },
    /// Move shards to the groups named in a file of `Shard,Cluster,Range` lines
    Load {
        /// Lines such as `D1,g2,1-3000`: a label, a group, and account ids (placement `range`) or shard numbers
        /// (`hash`)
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

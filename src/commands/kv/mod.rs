//! `drachma kv`: reads, writes, lists and watches keys.

mod list;
mod print;
mod read;
mod watch;
mod write;

use clap::{Args, Subcommand};
use drachma_formats::bytes;
use drachma_protocol::model::Key;

use crate::cli::Context;
use crate::cli::exit::Outcome;
use crate::cli::level::LevelArgs;

/// The commands for keys.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Read a key
    #[command(after_help = "It prints the value and a line break. `--output json` adds the revision and the expiry.")]
    Get {
        /// The key
        #[arg(value_parser = bytes::key)]
        key: Key,
        /// Print exactly the value's bytes, without a line break
        #[arg(long, conflicts_with = "hex")]
        raw: bool,
        #[command(flatten)]
        request: ReadArgs,
    },
    /// Read several keys as one consistent snapshot
    Mget {
        /// The keys
        #[arg(required = true, value_name = "KEY", value_parser = bytes::key)]
        keys: Vec<Key>,
        #[command(flatten)]
        request: ReadArgs,
    },
    /// List the keys with a prefix, or in a range, in order
    #[command(visible_alias = "scan")]
    List(list::ListArgs),
    /// Print the keys with a prefix, and then their changes
    Watch(watch::WatchArgs),
    #[command(flatten)]
    Write(write::WriteCommand),
}

/// The options of a command that reads keys.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReadArgs {
    /// Show values as hexadecimal digits
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    consistency: LevelArgs,
}

/// Runs a command for keys.
///
/// # Errors
/// Exit status 2 if it is invalid, 1 if a write is rejected, 3 if a read has no result in time or the outcome of a
/// write is unknown. In that case the command that gets a final answer is printed.
pub(crate) async fn keys(context: &Context, command: &KeyCommand) -> Outcome {
    match command {
        KeyCommand::Get { key, raw, request } => read::get(context, key, *raw, request).await,
        KeyCommand::Mget { keys, request } => read::mget(context, keys, request).await,
        KeyCommand::List(args) => list::list(context, args).await,
        KeyCommand::Watch(args) => watch::watch(context, args).await,
        KeyCommand::Write(command) => write::write(context, command).await,
    }
}

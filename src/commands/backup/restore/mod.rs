//! `drachma backup restore`: builds the data directories of a new cluster from a backup, up to a timestamp (the *cut*).
//!
//! `--prepare` writes a configuration that fixes what all machines must agree on. With it, each machine builds its own
//! nodes' files, without a running cluster. A *standby* is a restore that stops before it finishes, to be continued.

mod build;
mod cut;
mod prepare;
mod report;
mod workers;

use std::path::{Path, PathBuf};

use clap::Args;
use drachma_backup::{Backup, KnownUsers, moment};
use drachma_config::{RestoredKeys, Settings};
use drachma_protocol::ids::NodeId;
use drachma_protocol::stream::ChangeCursor;

pub(super) use self::build::Destination;
use self::cut::CutArgs;
pub(super) use self::prepare::{configuration, rehearse, warn_if_ahead};
use super::users;
use crate::cli::backups::{MaxAge, describe_age, warn_if_stale};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::{block_on, data_dir, output, settings};

/// The arguments of `drachma backup restore`.
#[derive(Args, Debug)]
#[command(after_help = "First write the new cluster's configuration with --prepare. Then run the command with that \
                        configuration, and start the nodes. An interrupted restore continues when you repeat it.")]
pub(crate) struct RestoreArgs {
    /// The backup: a directory, file://PATH or s3://BUCKET/PREFIX
    #[arg(value_parser = crate::cli::files::location)]
    url: String,
    /// File with the key of an encrypted backup
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Only write the new cluster's configuration to this file, with the nodes and groups of --config
    #[arg(long, value_name = "FILE", value_parser = crate::cli::files::local())]
    prepare: Option<PathBuf>,
    /// The directory for the nodes' data; --prepare records it [default: from the configuration]
    #[arg(long, value_name = "DIR", value_parser = crate::cli::files::local())]
    into: Option<PathBuf>,
    /// Build only this node's data [default: all nodes]
    #[arg(long, conflicts_with = "prepare")]
    node: Option<NodeId>,
    /// Stop before finishing, so that a later run only adds the newer changes; needs no --prepare
    #[arg(long, requires = "into", conflicts_with = "prepare")]
    standby: bool,
    /// With --standby, fail if the backup's end is older than this; `off` accepts any age [default: 1d]
    #[arg(long, value_name = "DURATION|off", value_parser = MaxAge::parse)]
    max_age: Option<MaxAge>,
    #[command(flatten)]
    cut: CutArgs,
    /// The new cluster's users, in the format of access.toml [default: the backup's newest access list]
    #[arg(long, value_name = "FILE", value_parser = crate::cli::files::local())]
    access: Option<PathBuf>,
    /// Restore the ledgers with their settings, but no keys and no account metadata
    #[arg(long)]
    without_keys: bool,
    /// If the backup has missed changes of some keys at that moment, restore only the other keys
    #[arg(long, conflicts_with = "without_keys")]
    without_lost_keys: bool,
}

impl RestoreArgs {
    fn keys(&self) -> RestoredKeys {
        if self.without_keys {
            RestoredKeys::None
        } else if self.without_lost_keys {
            RestoredKeys::WithoutLost
        } else {
            RestoredKeys::All
        }
    }
}

/// Prepares a restore, runs it, or updates a standby.
///
/// # Errors
/// Exit status 1 if the backup or the restored files are damaged or cannot be written; 2 if the configuration or the
/// cut does not fit the backup, or the directory cannot be used or continued; 3 if the store does not respond.
pub(crate) fn restore(args: &RestoreArgs, globals: &Globals) -> Outcome {
    if args.prepare.is_none() && (args.access.is_some() || args.keys() != RestoredKeys::All) {
        return Err(Failure::usage("--access, --without-keys and --without-lost-keys belong to --prepare")
            .hint("the configuration that it writes keeps them"));
    }
    if args.max_age.is_some() && !args.standby {
        return Err(Failure::usage("--max-age belongs to --standby").hint("a restore accepts a backup of any age"));
    }
    block_on(Box::pin(run(args, globals)))
}

async fn run(args: &RestoreArgs, globals: &Globals) -> Outcome {
    let (backup, is_whole) = open(args).await?;
    let settings = settings(globals)?;
    if let Some(file) = &args.prepare {
        announce_age(&backup);
        // The part that this version cannot read may have revocations.
        let saved = if is_whole { backup.users().await? } else { KnownUsers::default() };
        return prepare::prepare(args, &backup, &saved, settings, file, globals).await;
    }

    let data = args.into.clone().unwrap_or_else(|| data_dir(globals, &settings));
    // The old cluster's configuration has a source, too, if that cluster was itself restored.
    let source = settings.restore_source().filter(|source| source.cluster == backup.cluster());
    if args.standby {
        if source.is_some() {
            let reason = format!("{} has a fixed cut, which a standby would pass", settings.origin());
            return Err(Failure::usage(reason).hint("use the configuration from before --prepare"));
        }
        return update_standby(args, &backup, &settings, &data, globals).await;
    }
    let Some(source) = source else {
        let reason = format!("{} was not prepared for this backup", settings.origin());
        return Err(
            Failure::usage(reason).hint("first add `--prepare new.toml`, to write the new cluster's configuration")
        );
    };
    if args.cut.is_given() {
        let reason = format!("{} already has a cut, and all machines must use the same", settings.origin());
        return Err(Failure::usage(reason).hint("choose the cut with --prepare"));
    }

    let destination = Destination::new(&settings, &data, args.node)?;
    users::check_unchanged(&backup, &settings).await?;
    let backup = prepare::as_prepared(backup, &source).await?;
    announce_age(&backup);
    let summary = destination.restore(&backup).await?;
    report::next_steps(&settings, &data, args.node);
    summary.map_or(Ok(Exit::Done), |summary| summary.print(globals.output))
}

/// An old backup may be all that is left, so its age never stops a restore or a recovery.
pub(super) fn announce_age(backup: &Backup) {
    let age = backup.age();
    if !warn_if_stale(age) {
        output::remark(format!("The backup {}", describe_age(age)));
    }
}

async fn update_standby(
    args: &RestoreArgs,
    backup: &Backup,
    template: &Settings,
    data: &Path,
    globals: &Globals,
) -> Outcome {
    let freshness = MaxAge::check(args.max_age, backup.age());
    let cut = match args.cut.find(backup, &args.url).await {
        Ok(cut) => cut,
        // A dead backup also ends before `--at 24h`, and its age is the better explanation.
        Err(failure) => return freshness.and(Err(failure)),
    };
    let settings = Settings::parse(&configuration(template, backup, cut, RestoredKeys::All)?, template.origin())?;
    let summary = Destination::new(&settings, data, args.node)?.update_standby(backup).await?;
    let age = describe_age(backup.age());
    output::remark(format!("The standby in {} has {}. The backup {age}", data.display(), args.cut.contents()));
    let exit = summary.print(globals.output)?;
    // The standby is updated even so, because after a disaster it needs all that the backup has.
    freshness?;
    rehearse(backup, &backup.users().await?).map(|()| exit)
}

/// Opens the backup, and returns whether all of it is readable. Any part in a newer format is left out, which allows a
/// downgrade by restoring.
async fn open(args: &RestoreArgs) -> Result<(Backup, bool), Failure> {
    let (backup, newer) = Backup::open_readable(&args.url, args.key.as_deref()).await?;
    let Some(newer) = newer else { return Ok((backup, true)) };
    let end = moment(backup.end());
    let cursor = ChangeCursor::before(backup.cluster(), backup.end());
    // Otherwise the cut is in the configuration.
    if (args.prepare.is_some() || args.standby) && !args.cut.is_given() {
        let hint = format!("or restore only the changes up to {end}, and lose all later ones, with --cursor {cursor}");
        return Err(Failure::from(newer).hint(hint));
    }
    output::remark(format!(
        "warning: this version reads the backup only up to {end}; all later changes have a newer format version, and are ignored"
    ));
    Ok((backup, false))
}

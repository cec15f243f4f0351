//! `drachma backup recover`: builds a new cluster from the surviving disks of one that has lost a majority, or cannot
//! apply an entry.
//!
//! [`drachma_ledger::recover`] makes every decision. This module handles the files, the confirmations and the report.
//! Each output is written under a temporary name and renamed when complete, so an interrupted command can be repeated.

mod collect;
mod file;
mod merge;
mod rebuild;
mod report;

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use drachma_node::storage::{SurvivingDirectory, private};
use drachma_tls::Directory;

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::{output, settings_without_warnings};
use crate::local::tls;

/// The arguments of `drachma backup recover`.
#[derive(Args, Debug)]
#[command(
    subcommand_negates_reqs = true,
    args_conflicts_with_subcommands = true,
    after_help = "Stop all nodes first. With --into, one command collects, merges and restores; the new cluster gets the nodes and \
                  groups of --config. If the disks are on several machines, run `collect` on each, then `merge`, then `drachma \
                  backup restore`. Acknowledged payments may be lost even if the exit status is 0, so resend them from the date in the \
                  report. Read docs/operations/recover.md first."
)]
pub(crate) struct RecoverArgs {
    #[command(subcommand)]
    command: Option<RecoverCommand>,
    /// A surviving data directory, or a directory that contains some; can be repeated
    #[arg(long, value_name = "DIR", required = true)]
    data: Vec<PathBuf>,
    /// The directory for the new cluster's configuration and data, and for the report
    #[arg(long, value_name = "DIR", required = true, value_parser = crate::cli::files::local())]
    into: Option<PathBuf>,
    /// The new cluster's users, in the format of access.toml [default: the newest access list that survives]
    #[arg(long, value_name = "FILE", value_parser = crate::cli::files::local())]
    access: Option<PathBuf>,
    #[command(flatten)]
    merge: MergeArgs,
}

#[derive(Debug, Subcommand)]
enum RecoverCommand {
    /// Save the contents of stopped nodes, which then refuse to start
    Collect {
        /// A surviving data directory, or a directory that contains some; can be repeated
        #[arg(long, value_name = "DIR", required = true)]
        data: Vec<PathBuf>,
        /// The directory that gets one salvage file for each node
        #[arg(value_parser = crate::cli::files::local())]
        out: PathBuf,
        /// Continue without asking; required without a terminal
        #[arg(long)]
        yes: bool,
    },
    /// Merge the salvage files of all surviving nodes into a verified backup
    Merge {
        /// The directory with the salvage files; it gets `backup` and `report.jsonl`
        #[arg(value_parser = crate::cli::files::local())]
        dir: PathBuf,
        #[command(flatten)]
        merge: MergeArgs,
    },
}

#[derive(Args, Debug)]
struct MergeArgs {
    /// Also use this backup of the old cluster: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL", value_parser = crate::cli::files::location)]
    backup: Option<String>,
    /// The file with that backup's encryption key
    #[arg(long, value_name = "FILE", requires = "backup")]
    key: Option<PathBuf>,
    /// Continue without asking; required without a terminal
    #[arg(long)]
    yes: bool,
}

/// Runs `drachma backup recover`.
///
/// # Errors
/// Exit status 1 if a file is damaged or the merge fails, 2 if a node runs, a directory is unusable or the user does
/// not confirm.
pub(crate) fn recover(args: &RecoverArgs, globals: &Globals) -> Outcome {
    match (&args.command, &args.into) {
        (Some(RecoverCommand::Collect { data, out, yes }), _) => {
            collect::collect(collect::lock_survivors(data)?, out, *yes, globals)?;
            let out = out.display();
            output::remark(format!(
                "Collect every other surviving node, and copy all salvage files into one directory. Then run:\n  \
                 drachma backup recover merge {out}"
            ));
        }
        (Some(RecoverCommand::Merge { dir, merge }), _) => {
            merge::merge(dir, merge, globals.output)?;
            let backup = dir.join(merge::BACKUP);
            output::remark(format!(
                "Restore it into a new cluster, with the nodes and groups of --config:\n  drachma backup restore {} --prepare new.toml",
                backup.display()
            ));
        }
        (None, Some(into)) => rebuild::rebuild(args, into, globals)?,
        (None, None) => return Err(Failure::usage("name the new cluster's directory with --into")),
    }
    Ok(Exit::Done)
}

/// Where this machine may have the old cluster's TLS files: as configured, or beside the surviving directories.
fn tls_directories(survivors: &[SurvivingDirectory], globals: &Globals) -> Vec<Directory> {
    let mut directories = Vec::new();
    if let Ok(settings) = settings_without_warnings(globals) {
        directories.push(tls::directory(&settings, settings.data_dir()));
    }
    for survivor in survivors {
        directories.extend(survivor.path.parent().map(|data| tls::directory(&survivor.bootstrap_settings, data)));
    }
    directories.dedup_by(|one, other| one.path() == other.path());
    directories
}

/// Adds the path to the error of a file operation.
fn path_error(path: &Path) -> impl Fn(std::io::Error) -> Failure {
    move |error| Failure::usage(format!("{}: {error}", path.display()))
}

/// Creates a private directory, and locks it against other recoveries until the result is dropped.
fn lock_directory(directory: &Path) -> Result<File, Failure> {
    let file =
        private::make_directory(directory).and_then(|()| File::open(directory)).map_err(path_error(directory))?;
    match file.try_lock() {
        Err(std::fs::TryLockError::WouldBlock) => {
            Err(Failure::usage(format!("another `drachma backup recover` is using {}", directory.display())))
        }
        // Not all network file systems have locks.
        _ => Ok(file),
    }
}

/// The temporary name under which a file or directory is written.
fn unfinished_path(path: &Path) -> PathBuf {
    path.with_added_extension("unfinished")
}

/// Deletes what an interrupted run has left of a directory. Returns the name under which to write it.
fn begin_directory(path: &Path) -> Result<PathBuf, Failure> {
    let path = unfinished_path(path);
    if path.exists() {
        std::fs::remove_dir_all(&path).map_err(path_error(&path))?;
    }
    Ok(path)
}

/// Begins a private file, for reading and writing.
fn begin_file(path: &Path) -> Result<File, Failure> {
    let path = unfinished_path(path);
    private::options().read(true).write(true).create(true).truncate(true).open(&path).map_err(path_error(&path))
}

/// Gives a file or directory its final name, durably.
fn commit_rename(path: &Path) -> Result<(), Failure> {
    let from = unfinished_path(path);
    let sync = |path: &Path| File::open(path)?.sync_all();
    let renamed = sync(&from).and_then(|()| std::fs::rename(&from, path)).and_then(|()| std::path::absolute(path));
    let whole = renamed.map_err(path_error(path))?;
    let parent = whole.parent().unwrap_or(&whole);
    // The directory may be new itself, so sync its parent, too. If that cannot be opened, we have not created the
    // directory.
    let _ = sync(&parent.join(".."));
    sync(parent).map_err(path_error(parent))
}

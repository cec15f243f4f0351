//! `drachma node disk check`: verifies the data directory of a stopped node.

use std::path::PathBuf;

use clap::Subcommand;
use drachma_node::storage::{self, CheckReport, StorageError};

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Cell, Format};
use crate::cli::version::supported_format;
use crate::cli::watch::StatusLine;

/// `drachma node disk`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum DiskCommand {
    /// Verify the checksums of all files of a stopped node, and list the damaged ones
    #[command(
        after_help = "It changes nothing. A running node checks its files itself, and reports damage in `drachma cluster health`.\n\
                            Exit status: 0 no damage; 1 damage; 2 not a data directory, or in use."
    )]
    Check {
        /// The node's data directory, such as `data/n1`
        #[arg(value_name = "DIR", value_parser = crate::cli::files::local())]
        directory: PathBuf,
    },
}

/// Prints the damaged files of a data directory.
///
/// # Errors
/// Exit status 2 if the directory cannot be checked. The exit status is 1 if a file is damaged.
pub(crate) fn disk(DiskCommand::Check { directory }: &DiskCommand, format: Format) -> Outcome {
    let mut status_line = StatusLine::new(2);
    let progress = move |done| status_line.advance(done, || "checking the files".to_owned());
    let CheckReport { bytes, damaged } =
        storage::check(directory, supported_format(), progress).map_err(|error| match error {
            StorageError::InUse { .. } => {
                Failure::usage(error).hint("a running node checks its files itself; see `drachma cluster health`")
            }
            error => Failure::usage(error),
        })?;
    if damaged.is_empty() {
        if format == Format::Table {
            output::line(format!("no damage in {} ({} MiB read)", directory.display(), bytes.div_ceil(1 << 20)))?;
        }
        return Ok(Exit::Done);
    }
    let row = |(path, damage): (&PathBuf, &String)| vec![Cell::text(path.display()), Cell::text(damage)];
    output::print(format, &["file", "damage"], &damaged.iter().map(row).collect::<Vec<_>>())?;
    if format == Format::Table {
        output::remark(
            "hint: delete nothing, and start the node: it repairs these files from its own copies and from its peers",
        );
        if damaged.keys().filter(|path| path.ends_with("access")).count() > 1 {
            output::remark("hint: both copies of `access` are lost, so repeat all direct revocations afterwards");
        }
    }
    Ok(Exit::Failed)
}

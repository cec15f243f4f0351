//! The arguments of `drachma run` and `drachma shell`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use drachma_formats::literals::read;
use drachma_formats::units;

use crate::cli::level::LevelArgs;

pub(crate) const RUN_EXIT_HELP: &str = "Exit status: 0 all payments committed; 1 a payment was rejected; 3 an \
    outcome is unknown; 6 an id is already used by another payment. With --embedded or --expect, rejections are part \
    of the scenario, and 1 means that the audit or the comparison failed.";

/// `drachma run`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RunArgs {
    /// Scenario files, with numbered accounts; `drachma txn run` imports payments with names
    #[arg(required = true, value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Start a temporary cluster on free ports, and stop it after the run
    #[arg(long)]
    pub(crate) embedded: bool,
    /// Delete all data before each set (needs --embedded)
    #[arg(long)]
    pub(crate) isolate_sets: bool,
    /// Number of rows to send concurrently
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) clients: usize,
    /// Timeout per row; `none` retries until every row has a final outcome [default: 2s; with --embedded 60s, or 5s
    /// while too few nodes are running]
    #[arg(long, value_name = "DURATION")]
    pub(crate) deadline: Option<Deadline>,
    /// Run id, which makes a retry safe: a repeated run pays only new transfers, and is refused if any were changed or
    /// removed [default: a new id]
    #[arg(long, value_name = "ID", value_parser = crate::import::run_id, allow_hyphen_values = true)]
    pub(crate) run_id: Option<String>,
    /// Resume a run whose rows the cluster has not recorded. You confirm that its files are unchanged
    #[arg(long, requires = "run_id")]
    pub(crate) adopt: bool,
    /// The options of `txn run`. They are accepted only to refer the user to that command
    #[arg(long = "ledger", alias = "column", hide = true)]
    pub(crate) import_options: Vec<String>,
    /// Transfer type, for files without a `code` column
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = read::<u16>)]
    pub(crate) code: u16,
    /// Compare the results with the expected ones in this JSON file
    #[arg(long, value_name = "FILE")]
    pub(crate) expect: Option<PathBuf>,
    /// Open the shell after each set; Enter continues
    #[arg(long)]
    pub(crate) step: bool,
    /// Record all requests and responses in this file, for `drachma sim verify`
    #[arg(long, value_name = "FILE", value_parser = crate::cli::files::local())]
    pub(crate) history: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Deadline(pub(crate) Option<Duration>);

impl std::str::FromStr for Deadline {
    type Err = String;
    fn from_str(text: &str) -> Result<Deadline, String> {
        if text == "none" { Ok(Deadline(None)) } else { units::parse(text).map(|duration| Deadline(Some(duration))) }
    }
}

/// `drachma shell`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ShellArgs {
    /// Continue a script after errors; the first error sets the exit status
    #[arg(long)]
    pub(crate) keep_going: bool,
    /// The default consistency level and session of the shell's commands
    #[command(flatten)]
    pub(crate) consistency: LevelArgs,
}

//! Sends the log of a node's code to standard error.

use std::io::IsTerminal;

use drachma_config::LogSettings;
use drachma_node::logging;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use super::exit::Failure;

pub(crate) fn start_logging(log: &LogSettings) -> Result<(), Failure> {
    let filter = LogSettings::filter(&log.level).map_err(Failure::usage)?;
    let ansi = std::io::stderr().is_terminal();
    let lines = tracing_subscriber::fmt::layer().with_writer(|| logging::Stderr).with_ansi(ansi);
    // The subscriber would write its own errors to standard error directly, and panic if that fails.
    let lines = lines.log_internal_errors(false);
    let filtered = tracing_subscriber::registry().with(filter);
    let started = if log.json { filtered.with(lines.json()).try_init() } else { filtered.with(lines).try_init() };
    started.map_err(Failure::usage)
}

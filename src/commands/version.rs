//! `drachma version`: prints the program, protocol and format versions.

use drachma_protocol::message::command::FORMAT;
use drachma_protocol::wire::frame::VERSIONS;

use crate::exit::{Exit, Outcome};
use crate::globals::Globals;
use crate::output::{self, Cell};

/// Prints the versions of the program, of its wire protocol, and of the commands that it writes to the log.
///
/// # Errors
/// If standard output fails.
pub fn version(globals: &Globals) -> Outcome {
    let protocol = format!("{} to {}", VERSIONS.start(), VERSIONS.end());
    let row = vec![Cell::text(env!("CARGO_PKG_VERSION")), Cell::text(protocol), Cell::number(FORMAT)];
    output::print(globals.output, &["drachma", "protocol", "command_format"], &[row])?;
    Ok(Exit::Done)
}

//! `drachma version`: prints the program, protocol and format versions.

use drachma_protocol::format::{FIRST, FORMAT, NEXT};
use drachma_protocol::wire::frame::VERSIONS;

use super::exit::{Exit, Outcome};
use super::globals::Globals;
use super::output::{self, Cell};

/// `release`, or `debug` for the builds of `cargo run` and `cargo test`, which are several times slower.
pub const BUILD: &str = env!("DRACHMA_BUILD");

/// Whether this is a [debug build](BUILD).
pub fn is_debug_build() -> bool {
    BUILD != "release"
}

/// The highest format level that this program knows. Only test builds know the test level.
pub(crate) fn known_level() -> u8 {
    let is_asked = cfg!(debug_assertions) && std::env::var_os("DRACHMA_NEXT_LEVEL").is_some_and(|value| value == "1");
    if is_asked { NEXT } else { FORMAT }
}

/// Prints the versions of the program and of its wire protocol, the format levels that it knows, and its [`BUILD`].
///
/// # Errors
/// If standard output fails.
pub fn version(globals: &Globals) -> Outcome {
    let protocol = format!("{} to {}", VERSIONS.start(), VERSIONS.end());
    let levels = format!("{FIRST} to {}", known_level());
    let row = vec![Cell::text(env!("CARGO_PKG_VERSION")), Cell::text(protocol), Cell::text(levels), Cell::text(BUILD)];
    output::print(globals.output, &["drachma", "protocol", "format_levels", "build"], &[row])?;
    Ok(Exit::Done)
}

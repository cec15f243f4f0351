//! The versions of the program, its protocol and its formats.

use std::sync::LazyLock;

use drachma_protocol::format::{FORMAT, NEXT, OLDEST};
use drachma_protocol::wire::frame::VERSIONS;

/// `release`, or `debug` for the builds of `cargo run` and `cargo test`, which are several times slower.
pub const BUILD: &str = env!("DRACHMA_BUILD");

pub fn is_debug_build() -> bool {
    BUILD != "release"
}

/// The newest format version that this program supports. Debug builds can be made to support the next one, for tests of
/// upgrades.
pub(crate) fn supported_format() -> u8 {
    let wants_next =
        cfg!(debug_assertions) && std::env::var_os("DRACHMA_NEXT_FORMAT").is_some_and(|value| value == "1");
    if wants_next { NEXT } else { FORMAT }
}

/// The text of `--version` after the program's name. Its first word is the version.
pub(crate) fn description() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let protocol = format!("protocol {} to {}", VERSIONS.start(), VERSIONS.end());
        let formats = format!("format versions {OLDEST} to {}", supported_format());
        format!("{} ({protocol}, {formats}, {BUILD} build)", env!("CARGO_PKG_VERSION"))
    });
    &TEXT
}

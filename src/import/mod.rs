//! Files that pay each row once, however often they are run.
//!
//! [`files`] reads named transactions from CSV and JSON. A row without a name of its own is identified by
//! [`row_id`], so an edited row would be paid again. The run's [`manifest`] prevents that, also for scenarios.
//! Neither may reveal a value that can be erased; see [`erasable`].

pub(crate) mod content;
pub(crate) mod erasable;
pub(crate) mod files;
pub(crate) mod manifest;
mod markers;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use drachma_formats::literals::not_an_option;
use xxhash_rust::xxh3::xxh3_128;

const RUN_ID_LIMIT: usize = 64;
/// Ends a generated run id. A user who passes such an id repeats a run, even if the cluster has no manifest of it.
pub(crate) const GENERATED_SUFFIX: &str = ".auto";
/// The number of outcomes that are read at once.
const LOOKUP_ROWS: usize = 1000;
/// Maximum number of rows in flight.
pub(crate) const CLIENTS_LIMIT: usize = 10_000;

pub(crate) fn run_id(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b':' | b'/');
    if !(1..=RUN_ID_LIMIT).contains(&text.len()) || !text.bytes().all(is_allowed) {
        return Err(format!(
            "expected 1 to {RUN_ID_LIMIT} letters, digits, dots, colons, slashes, hyphens and underscores"
        ));
    }
    if text.contains("/.") {
        return Err("a dot must not follow a slash".to_owned());
    }
    not_an_option(text).map_err(|error| error.to_string())
}

/// Identifies a row by its content and the number of equal rows before it, so that its position does not matter.
/// Clusters store the result, so the derivation must never change.
pub(crate) fn row_id(run_id: &str, content: &str, equal_before: u32) -> u128 {
    xxh3_128(&[run_id.as_bytes(), b"\0", content.as_bytes(), b"\0", &equal_before.to_be_bytes()].concat())
}

/// The fingerprint of a row that has a name or an id of its own.
pub(crate) fn explicit_fingerprint(explicit_id: &str, content: &str) -> u128 {
    xxh3_128(&[b"\0", explicit_id.as_bytes(), b"\0", content.as_bytes()].concat())
}

/// Counts equal rows.
#[derive(Default)]
pub(crate) struct EqualRows(HashMap<[u8; 16], u32>);

impl EqualRows {
    /// Adds a row, and returns the number of equal rows before it.
    pub(crate) fn add(&mut self, content: &str) -> u32 {
        let count = self.0.entry(xxh3_128(content.as_bytes()).to_be_bytes()).or_default();
        *count += 1;
        *count - 1
    }
}

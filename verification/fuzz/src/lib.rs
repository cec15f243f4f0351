//! The fuzz targets: one function each, which gets the fuzzer's bytes and panics if something is wrong. The binaries in
//! `targets/` call them.
//!
//! Two rules are tested. External input (from a client, a peer, a file) leads to a typed error: it never causes a panic
//! or disproportionate memory use. And accepted input is correct: each value has one encoding, a recovered log is one
//! that was written, and replicas that apply the same entries agree.
//!
//! The settings, the run files and the frame reader are compiled from their source files, because their crates depend
//! on a runtime that takes minutes to build with instrumentation.

#![forbid(unsafe_code)]

mod draw;
mod files;
mod ledger;
mod log;
mod moves;
mod operations;
mod roles;
mod snapshot;
mod tls;
mod values;
mod wire;
mod world;

#[allow(dead_code, unreachable_pub, reason = "a source of the product, linted where it belongs")]
#[path = "../../../src/literals.rs"]
mod literals;
#[allow(dead_code, missing_docs, unreachable_pub, reason = "a source of the product, linted where it belongs")]
#[path = "../../../actors/src/transport/reader.rs"]
mod reader;
#[allow(dead_code, unreachable_pub, reason = "a source of the product, linted where it belongs")]
#[path = "../../../src/scenario/mod.rs"]
mod scenario;
#[allow(dead_code, unreachable_pub, unused_imports, reason = "a source of the product, linted where it belongs")]
#[path = "../../../src/settings/mod.rs"]
mod settings;
#[allow(dead_code, unreachable_pub, reason = "a source of the product, linted where it belongs")]
#[path = "../../../src/text_file.rs"]
mod text_file;

pub use files::{cluster_toml, run_file};
pub use ledger::ledger_entry;
pub use log::log_recovery;
pub use roles::{coordinator, leader, participant, replica};
pub use snapshot::ledger_snapshot;
pub use tls::{handshake, records, tls_files};
pub use wire::{frame, message};

#[global_allocator]
static MEMORY: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;

/// Runs `work` and returns its result, with its peak memory use in bytes.
fn measured<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = MEMORY.current_usage();
    MEMORY.reset_peak_usage();
    let result = work();
    (result, MEMORY.peak_usage().saturating_sub(before))
}

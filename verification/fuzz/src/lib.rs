//! The fuzz targets: one function each, which gets the fuzzer's bytes and panics if something is wrong. The binaries in
//! `targets/` call them.
//!
//! Two rules are tested. External input (from a client, a peer, a file) leads to a typed error: it never causes a panic
//! or disproportionate memory use. And accepted input is correct: each value has one encoding, a recovered log is one
//! that was written, replicas that apply the same entries agree, and whatever they commit can be read.

#![forbid(unsafe_code)]

mod draw;
mod files;
mod history;
mod ledger;
mod log;
mod moves;
mod operations;
mod placement;
mod roles;
mod snapshot;
mod tls;
mod values;
mod wire;
mod world;

pub use files::{cluster_toml, plan_file, run_file};
pub use history::history;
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

//! The fuzz targets: one function each, which gets the fuzzer's bytes and panics if something is wrong. The binaries in
//! `targets/` call them.
//!
//! Two rules are tested. External input (from a client, a peer, a file) leads to a typed error: it never causes a panic
//! or disproportionate memory use. And accepted input is correct: each value has one encoding, a recovered log is one
//! that was written, replicas that apply the same entries agree, and whatever they commit can be read.

#![forbid(unsafe_code)]

mod files;
mod history;
mod input;
mod ledger;
mod log;
mod moves;
mod operations;
mod pages;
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
pub use pages::history_page;
pub use roles::{coordinator, leader, participant, replica};
pub use snapshot::ledger_snapshot;
pub use tls::{handshake, records, tls_files};
pub use wire::{frame, message};

/// How far an input has come. A target returns it on every path, so that a test notices a corpus whose inputs no longer
/// reach the checks, as after a change of an encoding.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Checked {
    /// The input was rejected or had no effect, so some checks had nothing to look at.
    Partly,
    /// The input has reached the target's last checks.
    Fully,
}

impl Checked {
    fn fully_if(has_reached_checks: bool) -> Checked {
        if has_reached_checks { Checked::Fully } else { Checked::Partly }
    }
}

#[global_allocator]
static MEMORY: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;

/// Runs `work` and returns its result, with its peak memory use in bytes.
fn with_peak_memory<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = MEMORY.current_usage();
    MEMORY.reset_peak_usage();
    let result = work();
    (result, MEMORY.peak_usage().saturating_sub(before))
}

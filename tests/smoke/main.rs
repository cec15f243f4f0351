//! The quick tests of the binary `drachma`: each main use once on real processes, the command line, and the
//! repository's structure.
//!
//! They use fixed seeds, and no result depends on the machine's speed. The thorough tests are in `tests/cluster/`.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

#[path = "../support/mod.rs"]
#[allow(dead_code, unused_imports, reason = "the tests in tests/cluster use the rest")]
mod support;

mod command_line;
mod command_names;
mod docs;
mod hazards;
mod imports;
mod paths;
mod payments;
mod runner;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Waits until no other test runs a cluster. Unoptimised nodes are slow enough without competing for the processors.
fn take_turn() -> MutexGuard<'static, ()> {
    static CLUSTER: Mutex<()> = Mutex::new(());
    // A failed test has stopped its nodes, so the next one can run.
    CLUSTER.lock().unwrap_or_else(PoisonError::into_inner)
}

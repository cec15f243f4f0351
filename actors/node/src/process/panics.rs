//! Catches a role's panic, so that the process can report where it occurred before it ends.
//!
//! An entry that panics does so on every replica, and again at each start. So the node notes its slot in the data
//! directory. After the second panic there, the replica is quarantined at its next start, and the node's other groups
//! run. The first panic proves nothing: it may come from faulty memory, which a restart cures.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// Runs a role's step, and returns false if it has panicked. The caller must then end the process, unless the work has
/// changed nothing, and a role repeats it.
pub(crate) fn run_catching(step: impl FnOnce()) -> bool {
    IS_CAUGHT.set(true);
    let result = catch_unwind(AssertUnwindSafe(step));
    IS_CAUGHT.set(false);
    result.is_ok()
}

/// Whether a panic on this thread will reach [`run_catching`].
pub(crate) fn is_caught() -> bool {
    IS_CAUGHT.get()
}

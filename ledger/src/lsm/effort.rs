//! Estimates how long reads keep a thread busy, without a clock.
//!
//! Effort is counted where rows and pages are touched, so it includes those that a reader never gets. It depends on
//! what a replica has in memory, so it may delay a read, but must never affect the replicated state.

use std::cell::Cell;

/// Examining a row of the history, in nanoseconds.
pub const ROW: usize = 500;
/// Reading, checking and unpacking a page of a file, in nanoseconds.
pub(super) const PAGE: usize = 10_000;

thread_local! {
    static SPENT: Cell<usize> = const { Cell::new(0) };
}

/// Counts work of this thread.
#[inline]
pub(crate) fn spend(nanoseconds: usize) {
    SPENT.set(SPENT.get().wrapping_add(nanoseconds));
}

/// Runs a read, and returns its effort in nanoseconds, too.
pub fn measure<T>(read: impl FnOnce() -> T) -> (T, usize) {
    let before = SPENT.get();
    let result = read();
    (result, SPENT.get().wrapping_sub(before))
}

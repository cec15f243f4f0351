//! Terminates the process when a role panics, and reports where.
//!
//! An entry that panics does so on every replica, and again at each start. So the node notes its slot in the data
//! directory. After the second panic there, the replica is quarantined at its next start, and the node's other groups
//! run. The first panic proves nothing: it may come from faulty memory, which a restart cures.

use std::cell::Cell;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

use drachma_protocol::ids::Slot;
use drachma_protocol::message::address::Address;

use crate::logging;
use crate::mailbox::name;

thread_local! {
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// Runs a role's step, and returns false if it has panicked. The caller must then call [`abort`], unless the work has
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

/// Ends the process. `entry` is the slot that the role was applying, with the result of noting it.
pub(crate) fn abort(Address { node, group, role }: Address, entry: Option<(Slot, Result<bool, impl Display>)>) -> ! {
    let detail = entry.map_or_else(String::new, |(slot, noted)| {
        let next = match noted {
            Ok(false) => "Start the node again; a second panic there quarantines this replica".to_owned(),
            Ok(true) => {
                "Start the node again: this replica is now quarantined, and the other groups will run".to_owned()
            }
            Err(error) => format!("Cannot quarantine this replica: {error}"),
        };
        format!(" while applying the entry at slot {slot}. {next}")
    });
    tracing::error!(%node, %group, "this node stops: the {} of {group} has failed{detail}", name(role));
    logging::flush();
    std::process::abort()
}

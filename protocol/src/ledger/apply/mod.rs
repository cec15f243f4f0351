//! Applies log entries. This module connects the parts of the state, and only it may change all of them.

mod arrival;
mod balances;
pub(super) mod batch;
mod bundle;
mod close;
mod commit;
pub(super) mod decoded;
mod departure;
pub(super) mod entry;
mod execute;
mod names;
mod needs;
mod pending;
#[cfg(any(feature = "planted", debug_assertions))]
mod planted;
mod prefetch;
mod room;
mod terms;
mod transaction;
mod transfer;

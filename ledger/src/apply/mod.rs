//! Applies log entries. This module connects the parts of the state, and only it may change all of them.
//!
//! Start at `entry`, which dispatches each command. Single-group operations continue in `transfer` and `transaction`,
//! cross-group ones in `commit`, `bundle` and `bundle_decision`, and moves in `departure` and `arrival`. `plain` is the
//! short path for plain payments.
//!
//! # Invariants
//!
//! - Results depend only on the replicated state and the entry: never on the local clock, caches, measured memory or
//!   the order of a hash table.
//! - An operation passes all its checks before it changes an account or key. There is no rollback.
//! - An operation's effects and its outcome are written in the same step, so a retry finds both or neither.
//! - Only final results are stored as outcomes. After `Retry`, `Moved` or `Denied`, the id can still be used.
//! - The history pages on which a result depends are loaded beforehand (`prefetch`), so a damaged page cannot interrupt
//!   an operation or make a used id look new.

mod arrival;
mod balances;
pub(crate) mod batch;
mod bundle;
mod bundle_decision;
mod capacity;
mod close;
mod commit;
mod controls;
pub(crate) mod decoded;
mod departure;
pub(crate) mod entry;
mod execute;
mod guards;
mod key_expiry;
mod names;
mod needs;
mod pending;
pub(crate) mod plain;
#[cfg(any(feature = "planted", debug_assertions))]
mod planted;
mod prefetch;
mod transaction;
mod transfer;

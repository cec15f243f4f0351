//! Tests the client library against fake nodes.
//!
//! The clock is paused and only advances while all tasks wait, so no result depends on the machine's speed.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod batches;
mod client;
mod conflicts;
mod fake;
mod growth;
mod hanging;
mod keys;
mod levels;
mod local_reads;
mod moves;
mod outages;
mod reports;
mod transactions;

//! Tests the client library against fake nodes.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod batches;
mod client;
mod conflicts;
mod fake;
mod growth;
mod hanging;
mod levels;
mod moves;
mod outages;
mod reports;
mod transactions;

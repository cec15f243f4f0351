//! The wire protocol: the values and messages that Drachma's clients and nodes exchange, and their encoding.
//!
//! This crate is pure: it never reads a clock, opens a file or a socket, starts a thread or asks the operating system
//! for randomness. Every client compiles it, so the logic of nodes belongs in `drachma-ledger` and `drachma-actors`.
//!
//! Each layer uses only those above it in this table:
//!
//! | layer | modules |
//! |---|---|
//! | encoding and helpers | [`wire`], [`rng`], [`share`], [`planted`] |
//! | basic types | [`ids`], [`time`], [`progress`], [`quorum`], [`durable`], [`format`](mod@format) |
//! | data | [`model`]: accounts, transfers, keys, transactions; [`log`]: the records of a replica's log |
//! | data placement | [`placement`] |
//! | messages | [`message`] |
//! | readers | [`stream`]: all changes in one order |

pub mod delay;
pub mod durable;
pub mod format;
pub mod ids;
pub mod log;
pub mod message;
pub mod model;
pub mod placement;
pub mod planted;
pub mod progress;
pub mod quorum;
pub mod rng;
pub mod share;
pub mod stream;
pub mod time;
pub mod wire;

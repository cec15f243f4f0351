//! The values and messages that Drachma's clients and nodes share, and their encoding.
//!
//! This crate is pure: it never reads a clock, opens a file or a socket, starts a thread or asks the operating system
//! for randomness. The engine, `drachma-protocol`, builds on it and re-exports its modules.
//!
//! Each layer uses only those above it in this table:
//!
//! | layer | modules |
//! |---|---|
//! | encoding and tables | [`wire`], [`table`], [`rng`], [`share`], [`planted`] |
//! | basic types | [`ids`], [`time`], [`progress`], [`quorum`], [`durable`], [`format`](mod@format) |
//! | data | [`model`]: accounts, transfers, keys, transactions; [`wal`]: the records of a replica's log |
//! | data placement | [`placement`] |
//! | messages | [`message`] |
//! | readers | [`stream`]: all changes in one order |

pub mod durable;
pub mod format;
pub mod ids;
pub mod message;
pub mod model;
pub mod placement;
pub mod planted;
pub mod progress;
pub mod quorum;
pub mod rng;
pub mod share;
pub mod stream;
pub mod table;
pub mod time;
pub mod wal;
pub mod wire;

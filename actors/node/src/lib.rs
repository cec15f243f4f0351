//! The node: one actix actor per role, plus networking and storage.
//!
//! `drachma-protocol` makes every decision; this crate only transports bytes, time and files. [`node::run`] starts a
//! node from its [`NodeConfig`](drachma_config::NodeConfig).
//!
//! The path of an input: a connection task (`transport`) reads a socket, decodes all complete frames of one read, and
//! passes them on as one message per role: those of a peer directly to the role's `mailbox`, those of a client via the
//! `gateway`. The role's actor (`role_actor`) steps its pure role with each of them (`role_driver`) and carries out the
//! effects: messages to roles of this node go to their mailboxes, messages to other nodes into the buffers of the
//! `transport`'s links, records to the log thread (`storage`), responses to the gateway. Nothing here blocks: a full
//! queue drops and counts (`counters`), or stops reading.
//!
//! The node follows its cluster map. `map_sync` writes the map and exchanges it with peers, and all threads read it
//! through a `view`. The `host` starts and stops groups accordingly, and the `transport` its links.
//!
//! Everything that needs an operator is collected in `problems`.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod clock;
mod counters;
mod disk;
mod erasure;
pub mod factory;
mod gateway;
mod group;
mod group_sync;
mod group_view;
mod host;
mod listeners;
pub mod logging;
mod mailbox;
mod map_sync;
mod memory;
mod metrics;
pub mod node;
mod outcomes;
mod panics;
mod performance;
mod problems;
mod progress;
mod reports;
mod role_actor;
mod role_driver;
mod security;
pub mod signals;
pub mod storage;
mod tasks;
#[cfg(test)]
mod testing;
mod transport;
mod view;
pub mod waiting;
pub mod web;

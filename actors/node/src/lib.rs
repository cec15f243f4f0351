//! The node: one actix actor per role, plus networking and storage.
//!
//! `drachma-actors` makes every decision; this crate only transports bytes, time and files. [`node::run`] starts a
//! node from its [`NodeConfig`](drachma_config::NodeConfig).
//!
//! The path of an input: a connection's task decodes all complete frames of one read, and passes them on as one message
//! per role: those of a peer directly to the role's mailbox, those of a client via the gateway. The role's actor steps
//! its pure role with each of them and executes the effects: messages to roles of this node go to their mailboxes,
//! messages to other nodes to the links, records to the log thread, and responses to the gateway. Nothing on this path
//! blocks: a full queue drops and counts, or stops reading.
//!
//! Each module imports only those below it:
//!
//! | module | task |
//! |---|---|
//! | [`waiting`] | serves `cluster init` while the node has no data |
//! | [`node`] | starts and stops the node, and the groups that its cluster map gives it |
//! | `gateway` | routes clients' requests to the roles, and their responses back |
//! | `monitor` | derives problems, metrics, readiness and load reports from the roles' status |
//! | `map_sync` | saves the cluster map and the access list, and exchanges them with peers |
//! | `roles` | runs each role in an actor: its mailbox, its driver, and its group's threads |
//! | `transport` | accepts connections, keeps the links to peers, and serves HTTP |
//! | `map_view` | shares the saved cluster map with all threads |
//! | `security` | holds the certificates and the access rules, and writes the audit log |
//! | [`storage`] | owns the data directory: the log, snapshots and history |
//! | `process` | has the clock, counters, memory, signals, tasks and standard error |

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod gateway;
mod map_sync;
mod map_view;
mod monitor;
pub mod node;
mod process;
mod roles;
mod security;
pub mod storage;
#[cfg(test)]
mod testing;
mod transport;
pub mod waiting;

pub use process::{logging, signals};
pub use roles::factory;
pub use transport::web;

//! All messages: one file per protocol, one struct per message.
//!
//! | modules | contents |
//! |---|---|
//! | [`client`], [`cut`], [`level`], [`report`], [`token`] | the public protocol: `docs/reference/wire-protocol.md` |
//! | [`operator`] | requests of the command line |
//! | [`health`], [`damage`] | problem reports |
//! | [`members`], [`placer`] | changes to the shape of a cluster |
//! | [`faults`] | fault injection, for tests of whole clusters |
//! | [`paxos`] | replication within a group |
//! | [`txn`], [`bundle`], [`step_batch`] | transactions across groups |
//! | [`moves`] | moves of shards and accounts between groups |
//! | [`peer`], [`gossip`] | the frames between nodes |
//! | [`command`] | the contents of the log |

pub mod access;
pub mod activity;
pub mod address;
pub mod bundle;
pub mod changes;
pub mod client;
pub mod command;
pub mod cut;
pub mod damage;
pub mod erasure;
pub mod faults;
pub mod gossip;
pub mod health;
pub mod hello;
pub mod history;
pub mod level;
pub mod load;
pub mod members;
pub mod memory;
pub mod moves;
pub mod operator;
pub mod paxos;
pub mod peer;
pub mod placer;
pub mod report;
pub mod step_batch;
pub mod token;
pub mod txn;

pub use paxos::PaxosMessage;
pub use txn::TxnMessage;

//! The engine of Drachma: all decisions of a node.
//!
//! This crate never reads a clock, opens a file or a socket, starts a thread or asks the operating system for
//! randomness. Every role is a state machine behind [`role::Role`]: it takes inputs and returns effects, which the
//! shell (the `actors` crate) or the simulator (`sim`) carries out. This makes every decision testable.
//!
//! It re-exports the values and messages of [`drachma_types`]. Each layer uses only these, and the layers above it in
//! this table:
//!
//! | layer | modules |
//! |---|---|
//! | tables | [`collections`] |
//! | storage | [`lsm`]: rows that never change; [`wal`]: the write-ahead log; [`mirror`]: small files stored twice |
//! | replicated state machine; policies | [`ledger`]; [`balancer`]: when to move shards or leaders, or replace nodes |
//! | new clusters | [`bootstrap`]: `cluster init`, and nodes without data |
//! | interface of the roles | [`role`] |
//! | roles | [`paxos`]: replication; [`txn`]: commits across groups, shard moves; [`placer`]: placement events |
//! | damaged disks | [`scrub`]: reads all files in the background, and verifies their checksums |
//! | disasters | [`recover`]: merges the surviving replicas into a backup |

pub mod balancer;
pub mod bootstrap;
pub mod collections;
#[cfg(test)]
mod golden;
pub mod ledger;
pub mod lsm;
pub mod mirror;
pub mod paxos;
pub mod placer;
pub mod recover;
pub mod role;
pub mod scrub;
pub mod txn;
pub mod wal;

pub use drachma_types::{
    durable, format, ids, message, model, placement, planted, progress, quorum, rng, share, stream, time, wire,
};

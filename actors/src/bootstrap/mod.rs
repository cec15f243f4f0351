//! Creates a cluster: the decisions of `drachma cluster init` ([`Init`]), and those of a node without data
//! ([`EmptyNode`]).
//!
//! `init` first binds the disk of every founder to one [`ClusterSpec`], then records the cluster's id, and only then
//! lets the founders create their replicas. It keeps no state besides that record, and acts only on what the founders
//! report, so it can be killed, repeated and raced. `docs/internals/replication.md#bootstrapping-a-cluster` explains
//! why this never yields two clusters.

mod init;
mod members;
mod node;
mod restore;
#[cfg(test)]
mod tests;

pub use init::{FounderState, Init, InitRefusal, InitStep};
pub use members::first_members;
pub use node::{ClusterSpec, DiskBinding, EmptyNode, FounderAction, InitOrder, JoinMode};
pub use restore::{RestoredDisk, restored_groups};

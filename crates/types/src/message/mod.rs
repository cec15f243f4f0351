//! All messages: one file per protocol, one struct per message.
//!
//! [`client`], [`cut`], [`level`], [`report`] and [`token`] are the public protocol, described in `docs/reference/wire-protocol.md`. [`operator`] serves
//! the command line, [`health`] and [`damage`] report problems, [`members`] and [`placer`] change the shape of a cluster, and [`faults`] injects faults for tests of whole clusters. [`paxos`] is for the replicas of a
//! group, [`txn`] and [`bundle`] for transactions across groups, [`moves`] for shards that change their group, and [`local`] for the roles of one group on one node. [`command`] has
//! the contents of the log.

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
pub mod health;
pub mod hello;
pub mod history;
pub mod level;
pub mod load;
pub mod local;
pub mod members;
pub mod memory;
pub mod moves;
pub mod operator;
pub mod output;
pub mod paxos;
pub mod peer;
pub mod placer;
pub mod report;
pub mod token;
pub mod txn;

pub use local::LocalMessage;
pub use paxos::PaxosMessage;
pub use txn::TxnMessage;

/// A message between roles.
#[derive(Clone, Debug)]
pub enum Message {
    /// Within a group.
    Paxos(PaxosMessage),
    /// Between groups.
    Txn(TxnMessage),
    /// Between the roles of one group on one node.
    Local(LocalMessage),
}

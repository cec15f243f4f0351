//! The roles of a Drachma node, as pure state machines. `drachma-node` runs each of them in an actix actor.
//!
//! This crate never reads a clock, opens a file or a socket, starts a thread or asks the operating system for
//! randomness. Every role is a state machine behind [`role::Role`]: it takes inputs and returns effects, which the node
//! or the simulator carries out. This makes every decision testable.
//!
//! | protocol, with its proof | roles |
//! |---|---|
//! | [`paxos`] | the [`leader`] orders a group's commands; each [`replica`] stores and applies them |
//! | [`two_phase_commit`] | the [`coordinator`] decides a transaction across groups; each [`participant`] votes on it |
//!
//! Three more roles change the cluster: the [`mover`] moves shards and accounts, the [`closer`] closes accounting
//! periods, and the [`placer`] carries out changes of groups and members. Outside any group, a node creates its cluster
//! by [`bootstrap`], and learns the cluster map by [`gossip`].

#[cfg(test)]
mod bad_peer_tests;
pub mod bootstrap;
mod closer;
pub mod coordinator;
#[cfg(test)]
mod golden;
pub mod gossip;
pub mod leader;
pub mod mover;
pub mod participant;
pub mod paxos;
pub mod placer;
pub mod replica;
pub mod role;
#[cfg(test)]
mod testing;
pub mod two_phase_commit;

//! Deterministic simulation: a whole cluster of the real roles in one thread, with simulated network, disks, clocks and
//! clients, and faults in all of them.
//!
//! **One seed determines everything**: the cluster's shape, the kinds of faults and their strength, what the clients
//! do, and then every delay, loss and crash ([`faults::Swarm`]). Two runs of a seed are equal. A run has a safety
//! phase, in which anything may fail, and a liveness phase, in which at least a quorum of each group is healed and must
//! recover in bounded simulated time. The [`checkers`] watch both.
//!
//! **Only the devices are simulated.** The roles are those of real nodes ([`roles`]), and messages between nodes are
//! encoded as on the wire. The files:
//!
//! | file | content |
//! |---|---|
//! | [`run`], [`ending`] | a seed from the draw to the verdict; hunting over many seeds |
//! | [`plan`], [`shrink`] | a seed with parts left out; the smallest plan that still fails |
//! | [`failover`] | how long a group is unavailable after losing its leader |
//! | `bootstrap` | `cluster init` under faults, which creates the cluster of a run |
//! | [`world`] | the event queue; running the roles and carrying out their effects and the faults |
//! | [`node`], [`disk`], [`network`], [`clock`] | the simulated machines |
//! | [`client`], [`shop`], [`malformed_client`], [`greedy_client`], [`users`] | the clients and their rights |
//! | [`leader_mover`], [`shard_mover`], [`member_changer`] | the orders that operators draw |
//! | [`faults`], [`shape`] | what a seed draws |
//! | [`script`] | fault scripts, for a simulated or a real cluster |
//! | [`history`], [`checkers`] | what clients saw, and what must hold |
//! | [`recorded`] | histories of real clients, read from a file |
//! | `planted`, `bundle_trials` | hunts for known bugs, in a build that has them |
//! | [`coverage`] | counts of everything that can happen |
//! | [`trace`], [`trace_event`], `trace_rows` | each run's hash; a failure's events, as lines or for a viewer |

pub mod backup;
mod bootstrap;
pub mod bugs;
mod bundle_trials;
pub mod checkers;
pub mod client;
pub mod clock;
pub mod coverage;
pub mod disk;
mod draw;
pub mod ending;
pub mod failover;
pub mod faults;
pub mod greedy_client;
pub mod history;
pub mod leader_mover;
pub mod malformed_client;
pub mod member_changer;
pub mod model;
pub mod network;
pub mod node;
mod panics;
pub mod plan;
pub mod planted;
pub mod recorded;
mod restore;
pub mod roles;
pub mod run;
pub mod script;
pub mod shape;
pub mod shard_mover;
pub mod shop;
pub mod shrink;
pub mod slowness;
pub mod trace;
pub mod trace_event;
mod trace_rows;
pub mod users;
pub mod verify;
pub mod world;

//! Clusters of real processes: nine nodes in three groups, killed, paused and restarted under load.
//!
//! Environment variables set the duration, see `docs/internals/testing.md`.

mod application;
mod backup;
mod balance;
mod books;
mod changes;
mod cleanup;
mod commands;
mod coordinators;
mod dates;
mod deploy;
mod disks;
mod events;
mod example;
mod export;
mod first_steps;
mod growth;
mod health;
mod hot;
mod joins;
mod journal;
mod keys;
mod leaders;
mod levels;
mod lists;
pub(crate) mod members;
mod metrics;
mod mixtures;
mod moves;
mod named_commands;
mod paused;
mod placement_group;
mod planted;
mod quarantine;
mod reads;
mod recover;
mod reshard;
mod restarts;
mod restore;
mod rolling;
mod scrub;
mod shell;
mod snapshots;
mod supervised;
mod tutorial;
mod workloads;

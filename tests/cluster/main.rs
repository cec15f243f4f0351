//! Clusters of real processes over real TCP and disks, which are killed, paused, restarted and tampered with under
//! load.
//!
//! `cargo test` leaves this target out, and `./check.sh clusters` runs it. See `docs/internals/testing.md`.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

#[path = "../support/mod.rs"]
mod support;

mod application;
mod backup;
mod bad_input;
mod balance;
mod books;
mod changes;
mod commands;
mod coordinators;
mod dates;
mod deploy;
mod disk_matrix;
mod disks;
mod events;
mod example;
mod export;
mod first_steps;
mod flood;
mod garbage_collection;
mod growth;
mod guides;
mod health;
mod hot;
mod http;
mod import;
mod joins;
mod journal;
mod keys;
mod large_run;
mod leaders;
mod levels;
mod links;
mod lists;
mod members;
mod memory;
mod metrics;
mod mixtures;
mod moves;
mod named_commands;
mod names_in_logs;
mod paused;
mod periods;
mod placement_group;
mod planted;
mod quarantine;
mod raw_holds;
mod reads;
mod recover;
mod releases;
mod reshard;
mod restarts;
mod restore;
mod rolling;
mod run;
mod scrub;
mod shell;
mod snapshots;
mod supervised;
mod tls;
mod tutorial;
mod workloads;

//! The binary `drachma` from a user's point of view: the command line, and clusters of real processes over real TCP and
//! disks.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod bad_input;
mod cluster;
mod command_line;
mod disks;
mod docs;
mod flood;
mod http;
mod imports;
mod large_run;
mod links;
mod memory;
mod releases;
mod rig;
mod run;
mod tls;

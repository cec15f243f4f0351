//! Drachma's binary as a library: the command line and clusters of local node processes.
//!
//! `main.rs` only calls [`main`]. The load generator and the tests use [`local::LocalCluster`].

// These macros panic if the reader of the output has gone away; `output` does not.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

pub mod cli;
mod commands;
mod entry;
pub mod id;
mod import;
pub mod local;
pub mod program;
mod run;
mod shell;

pub use entry::main;

//! One file per command. Commands that send requests to a running cluster take a [`Context`], which `run --step` also
//! has.

pub mod account;
mod advice;
pub mod audit;
pub mod balance;
pub mod beside;
pub mod cert;
pub mod committed;
pub mod config;
pub mod console;
mod context;
pub mod db;
pub mod events;
pub mod group;
pub mod health;
pub mod in_doubt;
mod join;
pub mod keys;
pub mod leader;
pub mod level;
pub mod lists;
pub mod log;
pub mod lookup;
pub mod member;
pub mod node;
pub mod nodes;
mod outlook;
mod paging;
pub mod pending;
pub mod performance;
pub mod ping;
pub mod placement;
pub mod reshard;
pub mod rights;
pub mod shard;
pub mod status;
pub mod text;
pub mod token;
pub mod transfer;
pub mod txn;
pub mod up;
pub mod version;
mod watch;

pub use context::{Context, ask, block_on, connect, data_dir, identity, present, settings, timeout};

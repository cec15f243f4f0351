//! One module for each top-level command. None imports another: what they share is in [`crate::cli`].

pub(crate) mod access;
pub(crate) mod account;
pub(crate) mod backup;
pub(crate) mod balance;
pub(crate) mod changes;
pub(crate) mod cluster;
pub(crate) mod console;
pub(crate) mod db;
pub(crate) mod down;
pub(crate) mod group;
pub(crate) mod kv;
pub(crate) mod leader;
pub(crate) mod ledger;
pub(crate) mod log;
pub(crate) mod node;
pub(crate) mod pay;
pub(crate) mod performance;
pub(crate) mod reshard;
pub(crate) mod shard;
pub(crate) mod status;
pub(crate) mod transfer;
pub(crate) mod txn;
pub(crate) mod up;

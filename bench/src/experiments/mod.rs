//! The experiments: measurements with a cluster, a load and a report of their own. Each has a subcommand.
//!
//! [`figures`] makes all measurements that are published. [`moves`] measures shard moves under load, [`reclaim`] their disk space,
//! [`growth`] changes of nodes and groups, [`reshard`] moves of accounts, [`balance`] automatic balancing, and [`costly`] the effect
//! of one user on another; they use the clients of [`transfers`]. [`payments`] measures the HTTP API and [`scale`] the capacity of
//! several groups, both with the clients of [`payer`]. [`stream`] measures the change stream, backups and restores, and
//! [`large`] the memory and the restart of a large node. [`upgrade`] replaces the build of a cluster under load.
//! [`repair`] measures the repair of a damaged page, [`books`] reports, lists and events, and [`controls`] freezes and closings.

pub(crate) mod balance;
pub(crate) mod books;
#[cfg(feature = "compare")]
pub(crate) mod compare;
pub(crate) mod controls;
pub(crate) mod costly;
pub(crate) mod figures;
pub(crate) mod growth;
pub(crate) mod large;
pub(crate) mod moves;
mod payer;
pub(crate) mod payments;
pub(crate) mod reclaim;
pub(crate) mod repair;
pub(crate) mod reshard;
pub(crate) mod scale;
pub(crate) mod stream;
mod transfers;
pub(crate) mod upgrade;

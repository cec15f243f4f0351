//! The experiments: measurements with a cluster, a load and a report of their own. Each has a subcommand.
//!
//! They share the clients of [`transfers`] and [`payer`], and the formatting of [`spread`].

pub(crate) mod costly;
pub(crate) mod networks;
pub(crate) mod objects;
pub(crate) mod payer;
pub(crate) mod replication;
pub(crate) mod scale;
mod spread;
pub(crate) mod stream;
mod transfers;
pub(crate) mod upgrade;

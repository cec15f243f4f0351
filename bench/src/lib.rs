//! The part of the load generator that `drachma chaos` shares: running a workload on a real cluster, and calling its
//! HTTP API.

pub mod driver;
pub mod http;

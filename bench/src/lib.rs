//! The part of the load generator that `drachma chaos` shares: running a workload on a real cluster.

pub mod play;

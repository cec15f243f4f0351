//! Watches the node: its problems, metrics, latencies, load reports and the progress of erasure.

pub(crate) mod disk;
pub(crate) mod erasure;
pub(crate) mod group_view;
pub(crate) mod metrics;
pub(crate) mod outcomes;
pub(crate) mod performance;
pub(crate) mod problems;
pub(crate) mod reports;

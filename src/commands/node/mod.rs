//! `drachma node`: runs a node, or controls and inspects nodes.

mod disk;
mod join;
mod manage;
mod ping;
pub(crate) mod processes;
mod serve;

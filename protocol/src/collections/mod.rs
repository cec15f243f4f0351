//! In-memory tables, some with copy-on-write snapshots.

pub(crate) mod arena;
pub(crate) mod chunk;
pub(crate) mod fifo;
pub(crate) mod small_map;
pub mod table;
pub(crate) mod turns;

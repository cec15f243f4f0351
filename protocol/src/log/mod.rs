//! The parts of the write-ahead log that messages carry, too: the head of an [`entry`], the [`lineage`] of a log, and a
//! replica's [`record`]s and [`claim`]s. Segments and their recovery are in `ledger/src/wal`.

pub mod claim;
pub mod entry;
pub mod lineage;
pub mod proof;
pub mod record;

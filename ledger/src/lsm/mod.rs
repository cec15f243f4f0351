//! A small LSM tree over an append-only log of immutable rows.
//!
//! The newest rows are in memory. Every full batch is flushed to files in the background ([`StorageTask`]), and memory
//! keeps only a few bytes of index for each. Results do not depend on when rows are flushed, so replicas may differ in
//! it. The files extend memory; they do not replace the log. After a restart only the files that the snapshot links
//! remain, and the snapshot contains the other rows.
//!
//! [`row_log`] stores the rows. [`attribute_index`] finds them by attribute, [`id_index`] by the id whose outcome they
//! record, with a [`bloom`] filter for each file. [`mod@file`] reads and writes the files, [`mod@pack`] shrinks their
//! pages, and [`task`] has the work that runs in the background. Garbage collection ([`gc`]) replaces rows that are no
//! longer needed by gaps, so that positions never change.
//!
//! A page that cannot be read is a *hole*. [`repair`] fills it with the rows of other replicas, and [`rebuild`] writes
//! damaged indexes again.

pub(crate) mod attribute_index;
mod batch_files;
mod bloom;
pub mod copy;
pub(crate) mod dates;
pub mod effort;
pub mod file;
pub mod gc;
pub(crate) mod id_index;
mod job;
pub mod pack;
pub(crate) mod rebuild;
pub mod repair;
pub(crate) mod row_log;
mod sorted_ids;
mod task;

pub use file::{MemoryDevice, MemoryFile, RowDevice, RowFile, Unreadable, catch_holes};
pub(crate) use job::{Job, Runnable};
pub use rebuild::{FileContent, FileLayout, FileOrigin, RowFileDamage};
use task::TaskKind;
pub use task::{CopyResult, PageReads, PageRef, PinnedPages, ScanResult};
pub use task::{StorageTask, TaskPriority};

use crate::collections::table::PARTS;

/// Rows per chunk in memory, for each part of the ledger's tables: 4,096 with the default number of parts.
const ROWS_PER_PART: usize = 4;
/// Chunks per batch, the unit of flushing.
const CHUNKS_PER_BATCH: usize = 16;
/// The number of parts, divided by this, gives the batches in a new run: eight by default.
const PARTS_PER_RUN_BATCH: usize = 128;
/// Number of batches waiting to be flushed beyond which no rows should be added.
const MAX_UNFLUSHED_BATCHES: usize = 8;

// A snapshot only loads if its files have the expected numbers of rows. The stored data of releases has small tables,
// so it would not reveal a change of the default.
const _: () = assert!(
    PARTS * ROWS_PER_PART * CHUNKS_PER_BATCH == 65_536 && PARTS / PARTS_PER_RUN_BATCH == 8,
    "other sizes of history files need a new format version"
);

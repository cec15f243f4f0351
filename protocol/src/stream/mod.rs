//! The change stream: all changes of a cluster in one order, and what can be derived from them.
//!
//! Everything here runs outside the replicas, in a client or a tool. The [`StreamReader`] merges the rows of all groups
//! into [`ChangeWindow`]s of whole transactions. A [`ChangeCursor`] names a place in that order. A [`report`] adds up
//! accounts and postings at one cut. `docs/internals/change-stream.md` says why the order is right.

pub mod closing;
mod cursor;
mod reader;
pub mod report;
mod window;

pub use cursor::{ChangeCursor, CursorError};
pub use reader::{ReaderStep, StreamError, StreamReader, StreamRequest};
pub use window::{ChangeWindow, OpeningWindows, RowKind, rank};

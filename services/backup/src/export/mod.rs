//! The books as of a date or a cursor, computed from the changes in a cluster or a backup.
//!
//! Open an [`ExportSource`], and then [write its rows to files](ExportSource::export), or add them up to a
//! [report](ExportSource::report) or a [trial balance](ExportSource::trial_balance).

mod error;
mod files;
mod report;
mod source;
mod table_writer;
mod tally;

pub use error::ExportError;
pub use files::Destination;
pub use source::{AsOf, ExportSource};
pub use table_writer::FileFormat;

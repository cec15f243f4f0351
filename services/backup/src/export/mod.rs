//! The books as of a date or a cursor, computed from the changes in a cluster or a backup.
//!
//! Open a [`Source`], and then [write its rows to files](Source::export), or add them up to a
//! [report](Source::report) or a [trial balance](Source::trial_balance).

mod error;
mod files;
mod report;
mod sheet;
mod source;
mod tally;

pub use error::ExportError;
pub use files::Destination;
pub use sheet::FileFormat;
pub use source::{AsOf, Source};

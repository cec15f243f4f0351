//! Backups: the change stream of a cluster from its founding on, in a directory or an S3 bucket.
//!
//! [`Backup`] reads one. The format is in [`drachma_protocol::stream::chain`].

mod error;
mod read;
mod store;

pub use error::Error;
pub use read::{Backup, Windows};
pub use store::Activity;

//! Backups: the change stream of a cluster since its bootstrap, in a directory or an S3 bucket.
//!
//! [`Backup`] writes, reads and verifies one. The format is in [`drachma_ledger::backup::chain`].
//! [`export`] computes the books of any moment from a backup, or from the change stream of a cluster.
//!
//! A backup is a hash chain of numbered *objects* (files). Object 0 is the *bootstrap object*, which identifies the
//! cluster. Every later one holds *parts*: batches of changes, pages of keys, and *checks*, which summarize the
//! cluster's state at one timestamp so that a replay can be compared with it. The *tip* says how far the chain reaches.

mod age;
mod bucket;
mod closings;
mod coverage;
mod duplicates;
mod error;
pub mod export;
mod fetch;
mod files;
mod fork;
mod ledger_settings;
mod location;
mod log_marks;
mod missing_objects;
mod parts;
mod read;
mod recover;
mod scratch;
mod store;
#[cfg(test)]
mod tests;
mod users;
mod verified_reader;
mod verify;
mod write;

pub use age::BackupAge;
pub use error::{Error, moment};
pub use files::create_file;
pub use location::{check_local, check_location};
pub use read::{Backup, Windows, fits_memory};
pub use recover::BackupBuilder;
pub use store::BackupActivity;
pub use users::KnownUsers;
pub use verified_reader::{KeyChoice, VerifiedBooks, VerifiedReader};
pub use verify::VerificationReport;

//! The errors of backups.

use drachma_client::ChangesError;
use drachma_formats::date;
use drachma_ledger::backup::chain::{BackupCorruption, FIRST_TIMESTAMP};
use drachma_protocol::ids::ClusterId;
use drachma_protocol::model::KeyParts;
use drachma_protocol::time::Timestamp;

/// Why a backup cannot be written, read or restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The location or the key cannot be used.
    #[error("{0}")]
    Usage(String),
    /// The location is empty, or does not exist.
    #[error("there is no backup in {0}")]
    NoBackup(String),
    /// A new backup was to be created at this location.
    #[error("{0} already has a backup; leave out --create to continue it, or choose another location")]
    Exists(String),
    /// The store does not respond, or refuses.
    #[error("cannot access {place}: {cause}")]
    Store {
        /// The backup or the object.
        place: String,
        cause: String,
    },
    /// Version 0.3.0 or an earlier one has written the backup at this location.
    #[error(
        "the backup in {0} was written by Drachma 0.3.0 or earlier, which this version cannot read. Restore it with \
         0.4.0, and back up that cluster; this version restores the new backup. See docs/operations/upgrade.md"
    )]
    TooOld(String),
    /// An object of the chain is not there.
    #[error("{0} is missing; put it back from a copy, or start a new backup in another location")]
    Missing(String),
    /// The object after which a writer was about to store the next one is no longer the one that it knows.
    #[error(
        "{0} was replaced while this command ran, as when the store goes back and another writer continues; run the \
         command again, and verify the backup"
    )]
    Replaced(String),
    #[error("{object} {corruption}; {}", advice(corruption))]
    Object { object: String, corruption: BackupCorruption },
    /// The objects are intact, but their changes break a rule or differ from a check.
    #[error("the books are wrong in {place}: {cause}; do not restore beyond it, and run `drachma cluster audit`")]
    Books {
        /// The backup or the object.
        place: String,
        cause: String,
    },
    /// The location has the backup of another cluster.
    #[error("{url} has a backup of cluster {found}, but this is cluster {expected}; choose another location")]
    OtherCluster {
        url: String,
        /// The cluster of the backup.
        found: ClusterId,
        /// The running cluster.
        expected: ClusterId,
    },
    /// The cluster was set back since it was backed up.
    #[error(
        "the history in {0} differs from the cluster's, as after a return to old disks; keep this backup, and see \
         docs/operations/runbook.md#lost-writes"
    )]
    Diverged(String),
    #[error("the backup ends at {}, before {}; `drachma backup verify` lists the restorable periods", moment(*end), moment(*cut))]
    BeyondEnd { cut: Timestamp, end: Timestamp },
    /// The cut is in a period for which the backup lacks changes of keys.
    #[error(
        "the backup has no valid keys at {}; pass --without-lost-keys or --without-keys, or choose a period that \
         `drachma backup verify` lists",
        moment(*.0)
    )]
    NoKeys(Timestamp),
    /// The cut is in a period for which the backup lacks the changes of some keys.
    #[error(
        "at {}, the backup lacks the keys of {parts}; pass --without-lost-keys to restore all others, or choose a period that `drachma \
         backup verify` lists",
        moment(*cut)
    )]
    LostKeys { cut: Timestamp, parts: KeyParts },
    /// Every scan of the keys was overtaken by their changes.
    #[error(
        "some keys change faster than the backup reads them; it has everything else, and restores with \
         --without-lost-keys. Raise [limits] key_change_bytes"
    )]
    KeysTooFast,
    /// The cluster refuses the change stream.
    #[error(transparent)]
    Changes(#[from] ChangesError),
    /// The opening accounts alone exceed the machine's memory.
    #[error("the backup has {0} opening accounts, which do not fit into this machine's memory; use a larger one")]
    TooLarge(u64),
    /// The saved state of a reader is damaged, or does not fit the backup or the cut.
    #[error("cannot continue the earlier restore: {0}; restore into an empty directory")]
    Resume(String),
    /// The scratch file of a restore failed.
    #[error("cannot use {}: {cause}; check its disk and the free space, and run the command again", path.display())]
    Scratch { path: std::path::PathBuf, cause: std::io::Error },
    /// A new backup cannot replace an old one.
    #[error("this backup does not cover {old}, so keep both: {cause}")]
    NotCovered {
        /// The location of the old backup.
        old: String,
        /// What the new one lacks.
        cause: String,
    },
    #[error("cannot use a temporary file: {0}; set TMPDIR to a directory with more space")]
    Temporary(#[source] std::io::Error),
}

/// The approximate date of a timestamp, for people.
pub fn moment(timestamp: Timestamp) -> String {
    if timestamp <= FIRST_TIMESTAMP { "the cluster's creation".to_owned() } else { date::show(timestamp.0 / 1000) }
}

fn advice(corruption: &BackupCorruption) -> &'static str {
    match corruption {
        BackupCorruption::FormatVersion(_) => "use a newer release",
        BackupCorruption::TooLarge(_) => "use such a machine, or put it back from a copy if it was replaced",
        _ => "put it back from a copy, or start a new backup in another location",
    }
}

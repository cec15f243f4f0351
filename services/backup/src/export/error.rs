//! The errors of exports.

use std::io;
use std::path::PathBuf;

use drachma_client::ChangesError;
use drachma_client::books::{self, LedgerName};
use drachma_formats::date;
use drachma_protocol::ids::AccountId;
use drachma_protocol::stream::ChangeCursor;
use drachma_protocol::time::Date;

/// Why the books of a moment cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("{} is in the future", date::show(.0.0))]
    FutureDate(Date),
    #[error("{} is outside the backup, which is complete up to {}", date::show(at.0), date::show(complete.0))]
    DateAfterBackup {
        at: Date,
        /// The backup has all changes before this date.
        complete: Date,
    },
    /// The backup ends at this cursor, before the requested one.
    #[error("the cursor is outside the backup, which ends at {0}")]
    CursorAfterBackup(ChangeCursor),
    /// The groups have not agreed on a cut in time.
    #[error("a group does not respond, or its clock has not reached the date")]
    NoCut,
    /// The cluster has sent all its changes, and they end too early.
    #[error("the change stream has not reached that date or cursor")]
    NotReached,
    #[error("the backup has no ledger named {name}")]
    UnknownLedger { name: LedgerName, defined: Vec<LedgerName> },
    /// The backup has lost the key of the ledger's chart.
    #[error("the backup ends in a gap of its keys, so it lacks the chart")]
    LostChart,
    /// The backup has lost the key of a ledger's time zone.
    #[error("the backup ends in a gap of its keys, so it lacks the time zone")]
    LostTimeZone,
    /// The changes are incomplete.
    #[error("the changes use account {0}, but do not create it")]
    UnknownAccount(AccountId),
    /// The changes give an account more than it can hold.
    #[error("a sum of account {0} exceeds 128 bits")]
    Overflow(AccountId),
    /// An export never replaces anything.
    #[error("{0} exists")]
    Exists(PathBuf),
    #[error("cannot write {0}: {1}")]
    Write(PathBuf, #[source] io::Error),
    /// The change stream cannot be read, or the cursor does not belong to it.
    #[error(transparent)]
    Changes(#[from] ChangesError),
    /// The ledger or its chart cannot be read, or the request is invalid.
    #[error(transparent)]
    Books(#[from] books::Error),
    /// The backup cannot be read, or fails its verification.
    #[error(transparent)]
    Backup(#[from] crate::Error),
}

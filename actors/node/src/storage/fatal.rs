//! Terminates the process on a fatal storage error.

use super::StorageError;
use crate::process::logging;

/// The exit status of a node whose disk has failed (EX_IOERR).
pub const EXIT_DISK: i32 = 74;

/// Ends the process because a storage thread cannot be started.
pub(super) fn cannot_start(name: &str, error: &std::io::Error) -> ! {
    tracing::error!(%error, "the {name} thread cannot be started");
    logging::exit(EXIT_DISK)
}

/// Ends the process after a disk error. The disk is never used again, because after a failed sync the next one may
/// report success without having written the data.
pub(super) fn fail(error: &StorageError) -> ! {
    tracing::error!(%error, "disk failure: this node stops");
    logging::exit(EXIT_DISK)
}

/// Ends the process if its thread panics, even where panics unwind, because without the log nothing is ever confirmed.
pub(super) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}

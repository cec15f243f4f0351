//! The file in which a webhook keeps its cursor. Storing it in one of the cluster's keys would require the role
//! `poster`, and would let other users move it past undelivered events.

use std::fmt::Display;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use drachma_client::ChangeCursor;

use crate::cli::exit::Failure;

/// The size of the file. It is overwritten in place, so that its lock stays, and within one sector, so that no crash
/// tears it.
const FILE_BYTES: usize = 128;
/// How long a stored cursor may stay unsynced while further ones are stored. Losing it only repeats events.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// A cursor in a file, which is locked while this value lives.
pub(super) struct CursorFile {
    path: PathBuf,
    file: File,
    cursor: Option<ChangeCursor>,
    /// Since when the cursor differs from the one that is surely on the disk.
    dirty_since: Option<Instant>,
}

fn failure(path: &Path, cause: impl Display) -> Failure {
    Failure::usage(format!("cannot use the cursor file {}: {cause}", path.display()))
}

impl CursorFile {
    /// Opens or creates the file. One that has anything but a cursor is refused, and left as it is.
    pub(super) fn open(path: &Path) -> Result<CursorFile, Failure> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path);
        let file = file.map_err(|error| failure(path, error))?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => failure(path, "another `drachma changes webhook` has locked it")
                .hint("stop that one, or give each receiver a file of its own"),
            TryLockError::Error(error) => failure(path, error),
        })?;
        let mut bytes = Vec::new();
        (&file).take(FILE_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(|error| failure(path, error))?;
        let cursor = String::from_utf8_lossy(&bytes).trim().parse().ok().filter(|_| bytes.len() <= FILE_BYTES);
        if cursor.is_none() && !bytes.is_empty() {
            return Err(failure(path, "it contains no cursor")
                .hint("check the path; if the file is damaged, delete it, and say with --from where to begin"));
        }
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(directory).and_then(|handle| handle.sync_all()).map_err(|error| failure(path, error))?;
        Ok(CursorFile { path: path.to_owned(), file, cursor, dirty_since: None })
    }

    /// `None` if the file is new.
    pub(super) fn cursor(&self) -> Option<ChangeCursor> {
        self.cursor
    }

    /// Stores a cursor, which then survives the end of the process.
    pub(super) fn store(&mut self, cursor: ChangeCursor) -> Result<(), Failure> {
        if self.cursor != Some(cursor) {
            let line = format!("{:1$}\n", cursor.to_string(), FILE_BYTES - 1);
            self.file.write_all_at(line.as_bytes(), 0).map_err(|error| failure(&self.path, error))?;
            self.cursor = Some(cursor);
            self.dirty_since.get_or_insert_with(Instant::now);
        }
        if self.dirty_since.is_some_and(|since| since.elapsed() >= SYNC_INTERVAL) { self.sync() } else { Ok(()) }
    }

    /// Syncs the stored cursor, so that it also survives a power failure.
    pub(super) fn sync(&mut self) -> Result<(), Failure> {
        self.dirty_since.take().map_or(Ok(()), |_| self.file.sync_data()).map_err(|error| failure(&self.path, error))
    }
}

#[cfg(test)]
mod tests {
    use drachma_client::{ClusterId, Timestamp};

    use super::*;

    #[test]
    fn a_cursor_file_is_locked_and_refused_if_invalid() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("hook.cursor");
        let long = ChangeCursor::through(ClusterId(7), Timestamp(9));
        let short = ChangeCursor { txn: None, ..long };

        let mut file = CursorFile::open(&path).unwrap();
        assert_eq!(file.cursor(), None);
        assert!(CursorFile::open(&path).err().unwrap().message.contains("locked"));
        for cursor in [long, short] {
            file.store(cursor).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap().trim_end(), cursor.to_string());
        }
        // A child of another test may have inherited the descriptor.
        file.file.unlock().unwrap();
        let file = CursorFile::open(&path).unwrap();
        assert_eq!(file.cursor(), Some(short));
        file.file.unlock().unwrap();

        for (index, text) in
            ["whsec_AAAA".to_owned(), short.to_string() + &" ".repeat(FILE_BYTES), "\0".repeat(FILE_BYTES)]
                .iter()
                .enumerate()
        {
            let path = path.with_extension(index.to_string());
            std::fs::write(&path, text).unwrap();
            assert!(CursorFile::open(&path).err().unwrap().message.contains("no cursor"), "{text}");
            assert_eq!(std::fs::read_to_string(&path).unwrap(), *text);
        }
    }
}

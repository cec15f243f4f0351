//! A lock that serializes the commands that create, start or stop a local cluster.
//!
//! Each of them checks the data directory and then acts on what it has found. Two at once could delete each other's new
//! directories, or leave running nodes that no state file names.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use drachma_node::logging::Stderr;
use drachma_node::storage::private;

use super::LocalError;

/// The exclusive use of a data directory, until this is dropped or the process ends. Nodes do not take it.
#[derive(Debug, Default)]
pub struct DirectoryLock {
    // The directory itself is locked, so there is no file that could be left behind.
    _directory: Option<File>,
    // The directories that were created for it, the deepest first.
    created: Vec<PathBuf>,
}

impl DirectoryLock {
    /// Creates the directory if necessary, and waits for its lock. If the new directory stays empty, it is deleted
    /// again.
    ///
    /// # Errors
    /// If the directory cannot be created or opened, or is open to other users.
    pub fn create(data: &Path) -> Result<DirectoryLock, LocalError> {
        loop {
            let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
            let created = data.ancestors().take_while(is_missing).map(Path::to_owned).collect();
            if let Some(directory) = private::make_directory(data).and_then(|()| lock(data)).map_err(unusable(data))? {
                return Ok(DirectoryLock { _directory: Some(directory), created });
            }
        }
    }

    /// Waits for the lock of a directory. A missing directory has no cluster, and needs none.
    ///
    /// # Errors
    /// If the directory cannot be opened.
    pub fn wait(data: &Path) -> Result<DirectoryLock, LocalError> {
        while data.exists() {
            if let Some(directory) = lock(data).map_err(unusable(data))? {
                return Ok(DirectoryLock { _directory: Some(directory), created: Vec::new() });
            }
        }
        Ok(DirectoryLock::default())
    }
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // This fails for a directory that has anything in it.
        let _ = self.created.iter().try_for_each(fs::remove_dir);
    }
}

/// Returns `None` if the previous holder has deleted the directory.
fn lock(data: &Path) -> io::Result<Option<File>> {
    let locked = File::open(data).and_then(|directory| {
        // Any other error is from a file system that cannot lock directories, such as NFS. Continue without the lock
        // there.
        if let Err(TryLockError::WouldBlock) = directory.try_lock() {
            let _ = Stderr.write_all(b"waiting for another command that is starting or stopping this cluster\n");
            directory.lock()?;
        }
        Ok((directory.metadata()?.ino() == fs::metadata(data)?.ino()).then_some(directory))
    });
    locked.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(None) } else { Err(error) })
}

fn unusable(data: &Path) -> impl FnOnce(io::Error) -> LocalError {
    move |error| LocalError::io(format!("cannot use {}", data.display()), error)
}

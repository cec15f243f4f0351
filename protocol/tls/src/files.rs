//! Reads and writes files that other users of the machine must not read or change.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::OFlags;

use crate::error::FileError;

/// Maximum size of a file in bytes.
const LIMIT: u64 = 1024 * 1024;
const ROOT: u32 = 0;

/// What other users must not be able to do with a file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Protection {
    /// Other users must neither read nor change it, because it contains a key.
    Secret,
    /// Other users must not change it, because it grants rights.
    Trusted,
    /// No protection is needed, because the file is only displayed.
    None,
}

/// Reads a text file. Follows symbolic links, as Kubernetes uses them for secrets, and checks the file that was opened.
///
/// # Errors
/// If it cannot be read, is too large, or its owner or mode do not give the `protection`.
pub fn read(path: &Path, protection: Protection) -> Result<String, FileError> {
    let cannot = |error: io::Error| FileError::new(path, format!("cannot read it: {error}"));
    // Opening a named pipe would block.
    let flags = OFlags::NONBLOCK.bits().cast_signed();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path).map_err(cannot)?;
    let found = file.metadata().map_err(cannot)?;
    if !found.is_file() || found.len() > LIMIT {
        return Err(FileError::new(path, "expected a regular file of at most 1 MiB"));
    }
    let user = rustix::process::geteuid().as_raw();
    check(protection, found.mode(), found.uid(), user).map_err(|message| FileError::new(path, message))?;
    let text = io::read_to_string(file.take(LIMIT)).map_err(cannot)?;
    // Windows editors put a byte order mark first.
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

pub(crate) fn check(protection: Protection, mode: u32, owner: u32, user: u32) -> Result<(), String> {
    // Root shares a key with a service through a group, as Kubernetes does with `fsGroup`.
    let readers = if owner == user { 0o044 } else { 0o004 };
    match protection {
        Protection::None => Ok(()),
        _ if owner != user && owner != ROOT => {
            Err(format!("it belongs to user {owner}, not to user {user} or root: change its owner with `chown`"))
        }
        _ if mode & 0o022 != 0 => Err("other users can change it: run `chmod 600` on it".to_owned()),
        Protection::Secret if mode & readers != 0 => {
            Err("other users can read it: run `chmod 600` on it, or give its Kubernetes secret `defaultMode: 0400`"
                .to_owned())
        }
        Protection::Secret | Protection::Trusted => Ok(()),
    }
}

/// Takes the group's rights away from a file of this user in a set-group-id directory. Kubernetes makes a volume like
/// that whenever it mounts it with `fsGroup`, and opens every file in it to the group. [`read`] reports what remains
/// wrong.
pub fn remove_group_access(path: &Path) {
    const SET_GROUP_ID: u32 = 0o2000;
    let (Ok(file), Ok(directory)) = (fs::symlink_metadata(path), fs::metadata(path.with_file_name("."))) else {
        return;
    };
    let is_own = file.is_file() && file.uid() == rustix::process::geteuid().as_raw();
    if is_own && directory.mode() & SET_GROUP_ID != 0 && file.mode() & 0o020 != 0 {
        let _ = fs::set_permissions(path, Permissions::from_mode(file.mode() & 0o707));
    }
}

/// Creates or replaces a file atomically and durably. Only its owner can access it.
///
/// # Errors
/// If a file operation fails.
pub fn write(path: &Path, text: &str) -> Result<(), FileError> {
    replace(path, text).map_err(|error| FileError::new(path, format!("cannot write it: {error}")))
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_added_extension("new");
    // Left by a crash, if it exists. If it cannot be removed, creating it fails.
    let _ = fs::remove_file(&new);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(new, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

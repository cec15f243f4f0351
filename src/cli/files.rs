//! Validates the paths that commands write to, and creates files that only their owner can read.

use std::fs::{File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};

/// Parses a path to write to. Refuses a new one that looks like a remote location, such as `s3://vault` or
/// `user@host:x`.
pub(crate) fn local() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        if path.exists() { Ok(path) } else { drachma_backup::check_local(&path.to_string_lossy()).map(|()| path) }
    })
}

/// Parses the location of a backup.
pub(crate) fn location(url: &str) -> Result<String, String> {
    drachma_backup::check_location(url).map(|()| url.to_owned())
}

/// Creates or empties a file, and lets only its owner read it.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    if file.metadata()?.is_file() {
        // The mode above only applies to a new file. Errors are ignored, because some file systems have no modes.
        let _ = file.set_permissions(Permissions::from_mode(0o600));
    }
    Ok(file)
}

//! Files and directories that only the node's user can access, because they contain balances, and the id by which peers
//! recognise the node.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{Error, ErrorKind, Result, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::OFlags;

/// Options for opening files. New files are only accessible to their owner, and symbolic links are not followed,
/// because another user may have created them.
pub fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600).custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    options
}

/// Creates a directory that only its owner can access, and all missing parents.
///
/// # Errors
/// If an operation fails, or the directory exists and other users can write to it, because they could replace its
/// contents.
pub fn make_directory(path: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let found = fs::metadata(path)?;
    let user = rustix::process::geteuid().as_raw();
    let advice = if found.uid() != user && found.uid() != 0 {
        format!(
            "owned by user {}, not by user {user} or root: choose another directory, or change its owner",
            found.uid()
        )
    } else if found.mode() & 0o002 != 0 {
        "every user can write to it: run `chmod o-w`, or choose a new directory within it".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::PermissionDenied, advice))
}

/// Creates or replaces a small file atomically.
///
/// # Errors
/// If an operation fails.
pub fn replace(path: &Path, content: &[u8]) -> Result<()> {
    let new = path.with_extension("new");
    match fs::remove_file(&new) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    options().write(true).create_new(true).open(&new)?.write_all(content)?;
    fs::rename(new, path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_link_that_another_user_has_put_there_is_not_followed() {
        let scratch = tempfile::tempdir().unwrap();
        let [victim, file, new] = ["victim", "file", "file.new"].map(|name| scratch.path().join(name));
        fs::write(&victim, "precious").unwrap();
        symlink(&victim, &file).unwrap();
        assert!(options().append(true).create(true).open(&file).is_err());
        symlink(&victim, &new).unwrap();
        replace(&file, b"mine").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "mine");
        assert_eq!(fs::read_to_string(&victim).unwrap(), "precious");
    }

    #[test]
    fn a_directory_that_every_user_can_write_to_is_refused() {
        let scratch = tempfile::tempdir().unwrap();
        let open = scratch.path().join("open");
        make_directory(&open).unwrap();
        assert_eq!(fs::metadata(&open).unwrap().mode() & 0o777, 0o700);
        fs::set_permissions(&open, fs::Permissions::from_mode(0o777)).unwrap();
        assert_eq!(make_directory(&open).unwrap_err().kind(), ErrorKind::PermissionDenied);
        make_directory(&open.join("within")).unwrap();
    }
}

//! Temporary directories for clusters.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use tempfile::{Builder, TempDir};

use super::LocalError;

/// Creates an empty directory that is deleted when the value is dropped. Only its owner has access (mode 0700), because
/// it will hold a cluster's data and keys.
///
/// # Errors
/// If it cannot be created.
pub fn temporary_directory() -> Result<TempDir, LocalError> {
    let prefix = format!("drachma-{}-", std::process::id());
    let made = Builder::new().prefix(&prefix).permissions(Permissions::from_mode(0o700)).tempdir();
    made.map_err(|error| LocalError::io("cannot make a temporary directory".to_owned(), error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_directory_is_private_and_deleted_on_drop() {
        let directory = temporary_directory().unwrap();
        let path = directory.path().to_owned();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        std::fs::write(path.join("x"), "y").unwrap();
        drop(directory);
        assert!(!path.exists());
    }
}

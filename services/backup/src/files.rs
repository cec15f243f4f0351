//! Creates private files durably and atomically, and never replaces one, with or without hard links.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::store::random;

fn private_directories() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}

/// Creates a private directory and its missing parents, and syncs their directory entries.
pub(crate) fn create_directory(directory: &Path) -> io::Result<()> {
    let directory = std::path::absolute(directory)?;
    let missing = directory.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    private_directories().recursive(true).create(&directory)?;
    directory.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())
}

/// Creates a file that only its owner can read, unless it exists, and returns whether it did. The file appears complete
/// or not at all, and is on disk when this returns. Of several concurrent callers, at most one gets `true`.
///
/// # Errors
/// Those of the file system. The directory must exist.
pub fn create_file(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    create_with(path, bytes, |from, to| fs::hard_link(from, to))
}

fn create_with(path: &Path, bytes: &[u8], link: fn(&Path, &Path) -> io::Result<()>) -> io::Result<bool> {
    let path = std::path::absolute(path)?;
    let staged = temporary_path(&path, unique_suffix()?);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&staged)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    // SMB does not rename open files.
    drop(file);
    let created = written.and_then(|()| match link(&staged, &path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        // Linux reports EPERM for a file system without links.
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::PermissionDenied) => {
            rename_once(&staged, &path)
        }
        Err(error) => Err(error),
    });
    let _ = fs::remove_file(&staged);
    let created = created?;
    // Sync the directory even if another writer created the file, because the caller may build on that file.
    File::open(path.parent().unwrap_or(&path))?.sync_all()?;
    Ok(created)
}

/// A temporary name. Listings of `object_store` skip names that end with `#` and digits.
fn temporary_path(path: &Path, number: u64) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!("#{number}"));
    name.into()
}

fn unique_suffix() -> io::Result<u64> {
    Ok(u64::from_le_bytes(random().map_err(io::Error::other)?).max(1))
}

/// Renames a file unless the target exists, so that two writers never replace each other's file. `RENAME_NOREPLACE`
/// would not do: it is missing in FUSE, and only a local check in SMB.
///
/// Renaming a directory fails if the target has an entry. So a writer puts its file into a directory, and renames that
/// to the *claim*, which therefore has one file at a time. Only the claim's file is renamed to the target. Any writer
/// may do that, so a killed writer blocks no other, and nothing needs a timeout.
fn rename_once(staged: &Path, path: &Path) -> io::Result<bool> {
    let number = unique_suffix()?;
    let own = temporary_path(path, number);
    let claim = temporary_path(path, 0);
    let name = number.to_string();
    private_directories().create(&own)?;
    let claimed = fs::rename(staged, own.join(&name)).and_then(|()| fs::rename(&own, &claim));
    if claimed.is_err() {
        let _ = fs::remove_dir_all(&own);
    }

    // Complete the claim, whichever writer made it.
    let mut is_own = false;
    let mut failure = claimed.err();
    for entry in fs::read_dir(&claim).into_iter().flatten().flatten() {
        // Two writers cannot both get past this check and rename. File names are unique, so a rename succeeds only if
        // its file has been the claim's only file since before the check. No other file can have become the target
        // meanwhile.
        if path.try_exists()? {
            let _ = fs::remove_file(entry.path());
        } else {
            match fs::rename(entry.path(), path) {
                Ok(()) => is_own = entry.file_name() == *name,
                Err(error) => failure = Some(error),
            }
        }
    }
    let _ = fs::remove_dir(&claim);
    if path.try_exists()? { Ok(is_own) } else { Err(failure.unwrap_or_else(|| ErrorKind::NotFound.into())) }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    fn no_link(_: &Path, _: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    #[test]
    fn without_hard_links_no_writer_replaces_the_file_of_another() {
        let directory = tempfile::tempdir().unwrap();
        let barrier = Barrier::new(4);
        let path = |round: usize| directory.path().join(round.to_string());
        let write = |writer: u8| {
            (0..30)
                .map(|round| {
                    barrier.wait();
                    (create_with(&path(round), &[writer], no_link).ok(), fs::read(path(round)).ok())
                })
                .collect::<Vec<_>>()
        };
        let seen = std::thread::scope(|scope| {
            [0, 1, 2, 3].map(|writer| scope.spawn(move || write(writer))).map(|thread| thread.join())
        });
        for (writer, rounds) in (0..).zip(seen) {
            for (round, (created, found)) in rounds.unwrap().into_iter().enumerate() {
                let last = fs::read(path(round)).unwrap();
                assert!(created == Some(false) || (created == Some(true) && last == [writer]), "{created:?}");
                assert_eq!(found, Some(last));
            }
        }
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 30, "no temporary file is left");
    }

    #[test]
    fn the_claim_of_a_killed_writer_is_finished_or_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("object");
        for abandoned in ["first", "too late"] {
            fs::create_dir(temporary_path(&path, 0)).unwrap();
            fs::write(temporary_path(&path, 0).join("7"), abandoned).unwrap();
            assert!(!create_with(&path, b"own", no_link).unwrap());
            assert_eq!(fs::read_to_string(&path).unwrap(), "first");
            assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
        }
        assert!(create_with(&directory.path().join("next"), b"own", no_link).unwrap());
    }
}

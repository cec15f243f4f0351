//! The paths in a configuration. Relative ones are resolved against the file's directory, so that the file
//! means the same cluster in every working directory.

use std::path::{Path, PathBuf};

use super::Settings;

/// A relative path of a configuration that is not in the working directory. Drachma 0.4.0 resolved it against
/// the working directory, so its files may still be there.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MovedPath {
    pub key: PathKey,
    /// The path as written.
    pub former: PathBuf,
    pub present: PathBuf,
}

/// A setting whose value is a path.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PathKey {
    DataDir,
    TlsDir,
    HttpCertificate,
}

impl PathKey {
    pub fn name(self) -> &'static str {
        match self {
            PathKey::DataDir => "data_dir",
            PathKey::TlsDir => "[tls] dir",
            PathKey::HttpCertificate => "[http] certificate",
        }
    }
}

/// The directory to which the paths in a configuration `file` are relative. Links are followed, so that all names of
/// the file agree. The result is empty for the working directory, which keeps paths short in messages, and for a pipe,
/// which is in no directory.
pub fn base_directory(file: &Path) -> PathBuf {
    let real = file.canonicalize().ok().filter(|real| real.is_file());
    let directory = real.as_deref().and_then(Path::parent).filter(|directory| !is_working_directory(directory));
    directory.map(Path::to_owned).unwrap_or_default()
}

fn is_working_directory(directory: &Path) -> bool {
    // Joining makes an empty path usable.
    let real = |path: &Path| Path::new(".").join(path).canonicalize().ok();
    real(directory).is_some_and(|directory| Some(directory) == real(Path::new("")))
}

impl Settings {
    fn paths_mut(&mut self) -> impl Iterator<Item = (PathKey, &mut PathBuf)> {
        let tls = self.tls.dir.as_mut().map(|path| (PathKey::TlsDir, path));
        let certificate = self.http.certificate.as_mut().map(|path| (PathKey::HttpCertificate, path));
        [(PathKey::DataDir, &mut self.data_dir)].into_iter().chain(tls).chain(certificate)
    }

    /// Makes the paths as written in `file` valid in the working directory.
    pub(super) fn resolved(mut self, file: &Path) -> Settings {
        let base = base_directory(file);
        let mut moved = Vec::new();
        for (key, path) in self.paths_mut() {
            let present = base.join(&*path);
            if present != *path {
                moved.push(MovedPath { key, former: std::mem::replace(path, present.clone()), present });
            }
        }
        Settings { moved, ..self }
    }

    /// The paths that Drachma 0.4.0 would have resolved differently.
    pub fn moved_paths(&self) -> &[MovedPath] {
        &self.moved
    }

    /// The same settings with paths that mean the same in a file anywhere on this machine.
    #[must_use]
    pub fn with_absolute_paths(mut self) -> Settings {
        for (_, path) in self.paths_mut() {
            // Joining drops the working directory if the path is absolute.
            *path = std::env::current_dir().unwrap_or_default().join(&*path);
        }
        self
    }

    /// The same settings with paths that mean the same once they are written to `file`. If possible they stay relative,
    /// so that the file also suits other machines.
    #[must_use]
    pub fn for_file(self, file: &Path) -> Settings {
        if file.parent().is_some_and(is_working_directory) { self } else { self.with_absolute_paths() }
    }
}

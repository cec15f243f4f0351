//! The shell's history, in a file that only its owner can read.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Maximum number of lines kept for the next start of the shell.
pub(super) const LINES_LIMIT: usize = 1_000;
/// Their maximum size in bytes; older ones are dropped.
const BYTES_LIMIT: u64 = 1 << 20;
/// Longer lines are not kept.
pub(super) const LINE_LIMIT: usize = 4 << 10;

pub(super) struct History {
    file: File,
}

/// The path of the history: `drachma/history` in `$XDG_STATE_HOME`, else in `~/.local/state`; nothing without a home
/// directory.
pub(super) fn default_path() -> Option<PathBuf> {
    let absolute = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = absolute("XDG_STATE_HOME").or_else(|| absolute("HOME").map(|home| home.join(".local/state")))?;
    Some(state.join("drachma/history"))
}

impl History {
    /// Opens or creates the file; returns its lines, too.
    ///
    /// # Errors
    /// If it or its directory cannot be created, read or written.
    pub(super) fn open(path: &Path) -> io::Result<(History, Vec<String>)> {
        if let Some(directory) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        let mut file = private().read(true).append(true).create(true).open(path)?;
        // An older file may be readable by others.
        file.set_permissions(Permissions::from_mode(0o600))?;
        let length = file.metadata()?.len();
        let dropped = length.saturating_sub(BYTES_LIMIT);
        file.seek(SeekFrom::Start(dropped))?;
        let mut bytes = Vec::new();
        (&file).take(BYTES_LIMIT).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        // After skipping to the last part of the file, the first line is incomplete.
        let all: Vec<&str> = text.lines().skip(usize::from(dropped > 0)).filter(|line| is_kept(line)).collect();
        let kept: Vec<String> = all[all.len().saturating_sub(LINES_LIMIT)..].iter().map(ToString::to_string).collect();
        if dropped > 0 || all.len() > kept.len() {
            rewrite(path, &kept)?;
            file = private().append(true).open(path)?;
        }
        Ok((History { file }, kept))
    }

    /// Adds a line, unless it begins with a blank or is too long.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(super) fn add(&mut self, line: &str) -> io::Result<()> {
        // A single write, so that shells that share the file do not mix their lines.
        if is_kept(line) { self.file.write_all(format!("{line}\n").as_bytes()) } else { Ok(()) }
    }
}

/// Whether to keep a line. A leading blank keeps it out of the history, for secrets.
pub(super) fn is_kept(line: &str) -> bool {
    !line.is_empty() && line.len() <= LINE_LIMIT && !line.starts_with(char::is_whitespace) && !line.contains('\n')
}

fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// Replaces the file atomically.
fn rewrite(path: &Path, lines: &[String]) -> io::Result<()> {
    let temporary = path.with_extension(format!("{}.new", std::process::id()));
    let mut file = private().write(true).create(true).truncate(true).open(&temporary)?;
    lines.iter().try_for_each(|line| writeln!(file, "{line}"))?;
    std::fs::rename(temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "state/drachma/history";

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn only_the_owner_may_read_the_history_file() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join(FILE);
        History::open(&path).unwrap().0.add("put a b").unwrap();
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o600, 0o700));
        std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        assert_eq!(History::open(&path).unwrap().1, ["put a b"]);
        assert_eq!(mode(&path), 0o600, "an older file is made private");
    }

    #[test]
    fn the_history_drops_its_oldest_lines_beyond_the_limit() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join(FILE);
        let mut history = History::open(&path).unwrap().0;
        for n in 0..LINES_LIMIT {
            history.add(&format!("get {n}")).unwrap();
        }
        assert_eq!(History::open(&path).unwrap().1.len(), LINES_LIMIT);
        history.add("get last").unwrap();
        let kept = History::open(&path).unwrap().1;
        assert_eq!((kept.len(), kept[0].as_str(), kept[LINES_LIMIT - 1].as_str()), (LINES_LIMIT, "get 1", "get last"));
        assert_eq!(std::fs::read_to_string(&path).unwrap().lines().count(), LINES_LIMIT, "the file, too, is bounded");
        assert_eq!(mode(&path), 0o600);
    }

    #[test]
    fn a_file_of_too_many_bytes_loses_its_beginning() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join(FILE);
        drop(History::open(&path).unwrap());
        let line = "x".repeat(LINE_LIMIT);
        // Fewer than 256 such lines fit into `BYTES_LIMIT`.
        std::fs::write(&path, format!("{line}\n").repeat(300)).unwrap();
        let kept = History::open(&path).unwrap().1;
        assert!(kept.len() < 256 && kept.iter().all(|kept| *kept == line), "{}", kept.len());
        assert!(std::fs::metadata(&path).unwrap().len() <= BYTES_LIMIT);
    }

    #[test]
    fn lines_that_are_secret_or_long_are_not_kept() {
        let scratch = tempfile::tempdir().unwrap();
        let mut history = History::open(&scratch.path().join(FILE)).unwrap().0;
        let long = "x".repeat(LINE_LIMIT);
        for line in ["", " put secret 1", &format!("{long}x"), &long, "a"] {
            history.add(line).unwrap();
        }
        assert_eq!(History::open(&scratch.path().join(FILE)).unwrap().1, [long.as_str(), "a"]);
    }
}

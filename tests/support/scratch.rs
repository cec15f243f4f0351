//! A test's own directory, and the binary run as a user would run it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use drachma::local::{LocalCluster, LocalOptions, temporary_directory};
use drachma_config::Settings;
use drachma_protocol::ids::NodeId;
use tempfile::TempDir;

use super::{BINARY, TIMEOUT, wait_until};

/// The test's own directory, deleted when this is dropped. With `DRACHMA_KEEP` set, a failed test keeps it.
pub(crate) struct ScratchDir(pub(crate) PathBuf, TempDir);

impl ScratchDir {
    pub(crate) fn new(name: &str) -> ScratchDir {
        let parent = temporary_directory().expect("a directory");
        let path = parent.path().join(name);
        std::fs::create_dir(&path).expect("a directory");
        ScratchDir(path, parent)
    }

    /// The path of a file in it, as a command's argument.
    pub(crate) fn path(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    /// Writes a file, and returns its path.
    pub(crate) fn file(&self, name: &str, content: &str) -> String {
        std::fs::write(self.0.join(name), content).expect("a file");
        self.path(name)
    }

    pub(crate) fn settings(&self) -> Settings {
        Settings::load(Some(&self.0.join("cluster.toml"))).expect("a valid configuration")
    }

    /// Creates the cluster of its `cluster.toml` in `data`, without starting a node.
    pub(crate) fn initialize(&self) {
        let cluster = LocalCluster::create(self.settings(), self.0.join("data"), LocalOptions::detached());
        cluster.and_then(|mut cluster| cluster.initialize()).expect("a new cluster");
    }

    /// A directory with a prepared `cluster.toml`, and the `data` that is restored with it from `backup`.
    pub(crate) fn restored(name: &str, prepared: &str, backup: &str) -> ScratchDir {
        let scratch = ScratchDir::new(name);
        scratch.file("cluster.toml", prepared);
        scratch.run_line(0, &format!("backup restore {backup} --into data"));
        scratch
    }

    /// Runs a command line that must end with this status. Returns standard output, then standard error.
    #[track_caller]
    pub(crate) fn run_line(&self, status: i32, line: &str) -> String {
        let output = command(&self.0, &line.split(' ').collect::<Vec<_>>()).output().expect("the binary runs");
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(status), "{line}:\n{printed}");
        printed
    }

    /// Runs a command line that must exit with `status` and print `part`.
    #[track_caller]
    pub(crate) fn assert_line(&self, status: i32, line: &str, part: &str) {
        let printed = self.run_line(status, line);
        assert!(printed.contains(part), "{line}: no `{part}` in:\n{printed}");
    }

    /// Every file in it, with its bytes.
    pub(crate) fn content(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        content(&self.0)
    }

    /// Runs a command in this directory, as a user does.
    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        let mut command = command(&self.0, arguments);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the binary runs");
        let end = Instant::now() + TIMEOUT;
        // A node that starts although it must not would run forever.
        while child.try_wait().expect("a child").is_none() && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(2));
        }
        // No error if it has ended.
        let _ = child.kill();
        child.wait_with_output().expect("its output")
    }

    /// A command that must fail: with this exit status, and these parts in its output.
    #[track_caller]
    pub(crate) fn refused(&self, arguments: &[&str], status: i32, parts: &[&str]) -> String {
        let output = self.run(arguments);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(status), "{arguments:?}: {stderr}");
        for part in parts {
            assert!(stderr.contains(part), "{arguments:?}: no `{part}` in: {stderr}");
        }
        stderr
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if std::thread::panicking() && std::env::var_os("DRACHMA_KEEP").is_some() {
            self.1.disable_cleanup(true);
            println!("kept: {}", self.0.display());
        }
    }
}

/// Every file below a directory, with its bytes.
pub(crate) fn content(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut open = vec![directory.to_owned()];
    while let Some(directory) = open.pop() {
        for entry in std::fs::read_dir(&directory).expect("a directory").flatten() {
            let path = entry.path();
            if path.is_dir() {
                open.push(path);
            } else {
                let bytes = std::fs::read(&path).expect("a file");
                found.insert(path, bytes);
            }
        }
    }
    found
}

/// Everything that a node has logged so far. A running node's thread `stderr` sleeps only when it has nothing left to
/// write.
pub(crate) fn read_log(data: &Path, node: NodeId) -> String {
    let read = |path: PathBuf| std::fs::read_to_string(path).unwrap_or_default();
    let threads = format!("/proc/{}/task", read(data.join(format!("{node}/lock"))).trim());
    let is_writing = |thread: std::fs::DirEntry| {
        let state = read(thread.path().join("stat"));
        state.contains("(stderr) R") || state.contains("(stderr) D")
    };
    wait_until("the log is written", || !std::fs::read_dir(&threads).into_iter().flatten().flatten().any(is_writing));
    std::fs::read_to_string(data.join(format!("{node}.log"))).expect("a log")
}

/// The binary with arguments, in a directory, without any variables from the environment.
pub(crate) fn command(directory: &Path, arguments: &[&str]) -> Command {
    command_as(Path::new(BINARY), directory, arguments)
}

/// Like `command`, with another program.
pub(crate) fn command_as(program: &Path, directory: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).current_dir(directory);
    command.env_remove("DRACHMA_CONFIG").env_remove("DRACHMA_ENDPOINTS").env_remove("DRACHMA_IDENTITY");
    command.env(drachma::local::NODES_VARIABLE, "1");
    command
}

/// Runs the binary outside any test's directory.
pub(crate) fn drachma(arguments: &[&str]) -> Output {
    command(&std::env::temp_dir(), arguments).stdin(Stdio::null()).output().expect("the binary runs")
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

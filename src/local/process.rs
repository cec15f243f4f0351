//! One node as a process: started here, or found by its state file.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use drachma_node::storage::private;
use drachma_protocol::ids::NodeId;
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use tokio::sync::watch;

use super::LocalError;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum StartupState {
    Starting,
    Ready,
    /// It has closed its standard output without reporting that it serves requests.
    Ended,
}

#[derive(Debug)]
pub(super) struct Process {
    node: NodeId,
    data: PathBuf,
    pid: u32,
    // Only the parent of a process is notified of its end.
    child: Option<Child>,
    pub(super) startup: watch::Receiver<StartupState>,
}

#[derive(Debug)]
pub(super) struct SpawnOptions<'a> {
    pub(super) executable: &'a Path,
    pub(super) node: NodeId,
    pub(super) config: &'a Path,
    pub(super) data: &'a Path,
    pub(super) owned: bool,
    /// The number of nodes that share this machine.
    pub(super) nodes: usize,
    pub(super) extra_args: &'a [String],
}

/// The file with a node's standard error.
pub(super) fn log_file(data: &Path, node: NodeId) -> PathBuf {
    data.join(format!("{node}.log"))
}

impl Process {
    pub(super) fn start(options: &SpawnOptions<'_>) -> Result<Process, LocalError> {
        let path = log_file(options.data, options.node);
        let log = private::options().create(true).append(true).open(&path);
        let log = log.map_err(|error| LocalError::io(format!("cannot write {}", path.display()), error))?;
        let mut command = Command::new(options.executable);
        command
            .args(arguments(options.node, options.data))
            .arg("--config")
            .arg(options.config)
            .args(options.extra_args);
        if options.owned {
            command.arg("--die-with-parent").arg(std::process::id().to_string());
        }
        // The node must use its own identity, not the caller's.
        command.env_remove("DRACHMA_IDENTITY");
        command.env(super::NODES_VARIABLE, options.nodes.to_string());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
        // A Ctrl-C in the terminal is meant for the command, which shuts the nodes down gracefully.
        command.process_group(0);
        let mut child = command.spawn().map_err(|error| {
            LocalError::io(format!("cannot start {} as {}", options.node, options.executable.display()), error)
        })?;
        let (sender, startup) = watch::channel(StartupState::Starting);
        if let Some(output) = child.stdout.take() {
            std::thread::spawn(move || watch_output(output, is_ready_line, &sender));
        }
        let pid = child.id();
        Ok(Process { node: options.node, data: options.data.to_owned(), pid, child: Some(child), startup })
    }

    /// The process named by a state file, if it is still that node.
    pub(super) fn find(node: NodeId, data: &Path, pid: u32) -> Option<Process> {
        let (_, startup) = watch::channel(StartupState::Ready);
        let process = Process { node, data: data.to_owned(), pid, child: None, startup };
        process.is_the_node().then_some(process)
    }

    pub(super) fn pid(&self) -> u32 {
        self.pid
    }

    /// Process ids are reused, and an ended process may not have been waited for, so the arguments must match.
    fn is_the_node(&self) -> bool {
        let Ok(line) = std::fs::read(format!("/proc/{}/cmdline", self.pid)) else { return false };
        let found: Vec<&[u8]> = line.split(|byte| *byte == 0).skip(1).collect();
        let wanted = arguments(self.node, &self.data);
        found.len() > wanted.len() && found.iter().zip(&wanted).all(|(found, wanted)| *found == wanted.as_bytes())
    }

    /// Whether the process is exiting, but may still hold its port and files. A killed process loses its memory, and so
    /// its command line, some milliseconds before it releases those. Its main thread may be a zombie while another
    /// thread still closes them.
    fn is_ending(&self) -> bool {
        let has_lost_its_memory =
            std::fs::read(format!("/proc/{}/cmdline", self.pid)).is_ok_and(|line| line.is_empty());
        let threads = || std::fs::read_dir(format!("/proc/{}/task", self.pid)).map_or(0, Iterator::count);
        has_lost_its_memory && self.state().is_some_and(|state| !matches!(state, 'Z' | 'X') || threads() > 1)
    }

    pub(super) fn is_running(&mut self) -> bool {
        match &mut self.child {
            Some(child) => matches!(child.try_wait(), Ok(None)),
            None => self.is_the_node() || self.is_ending(),
        }
    }

    /// Sends a signal. It is not an error if the process has ended.
    pub(super) fn signal(&mut self, signal: Signal) -> Result<(), LocalError> {
        if !self.is_running() {
            return Ok(());
        }
        let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) else { return Ok(()) };
        match rustix::process::kill_process(pid, signal) {
            Err(error) if error != rustix::io::Errno::SRCH => {
                Err(LocalError::io(format!("cannot signal {} (process {})", self.node, self.pid), error.into()))
            }
            _ => Ok(()),
        }
    }

    /// Its exit status, if it has ended and was started here.
    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().ok().flatten()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.state() == Some('T')
    }

    /// Its state, as the system's one-letter code.
    fn state(&self) -> Option<char> {
        let status = std::fs::read_to_string(format!("/proc/{}/stat", self.pid)).ok()?;
        // The name before it may have any characters, including brackets, but the last bracket ends it.
        status.rsplit_once(") ")?.1.chars().next()
    }

    /// Limits the size of files that it can write to this many bytes.
    pub(super) fn limit_files(&self, bytes: u64) -> Result<(), LocalError> {
        let limit = Rlimit { current: Some(bytes), maximum: None };
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        prlimit(pid, Resource::Fsize, limit).map(drop).map_err(|error| {
            LocalError::io(format!("cannot limit the files of {} (process {})", self.node, self.pid), error.into())
        })
    }

    /// Waits for its end; false if that takes too long.
    pub(super) fn wait(&mut self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        while self.is_running() {
            if Instant::now() >= deadline {
                return false;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        true
    }

    /// Kills it (SIGKILL) and waits for its end.
    pub(super) fn kill(&mut self) -> Result<(), LocalError> {
        const TIMEOUT: Duration = Duration::from_secs(30);
        self.signal(Signal::KILL)?;
        if self.wait(TIMEOUT) {
            return Ok(());
        }
        Err(LocalError::State(format!("{} (process {}) has not exited after SIGKILL", self.node, self.pid)))
    }
}

/// The first arguments of a node's process, which identify it.
fn arguments(node: NodeId, data: &Path) -> Vec<String> {
    ["node", "--id", &node.to_string(), "--data", &data.display().to_string()].map(str::to_owned).into()
}

fn is_ready_line(line: &str) -> bool {
    line.starts_with("ready ")
}

fn watch_output(output: ChildStdout, is_ready: fn(&str) -> bool, sender: &watch::Sender<StartupState>) {
    let ready = BufReader::new(output).lines().map_while(Result::ok).any(|line| is_ready(&line));
    // The receiver may have been dropped.
    let _ = sender.send(if ready { StartupState::Ready } else { StartupState::Ended });
}

/// The end of a node's log since `from`, for an error message.
pub(super) fn log_tail(data: &Path, node: NodeId, from: u64) -> String {
    const LINES: usize = 5;
    const BYTES: u64 = 64 * 1024;
    let path = log_file(data, node);
    let mut bytes = Vec::new();
    // A log that cannot be read counts as empty.
    let _ = File::open(&path).and_then(|mut file| {
        file.seek(SeekFrom::Start(from.max(file.metadata()?.len().saturating_sub(BYTES))))?;
        file.take(BYTES).read_to_end(&mut bytes)
    });
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    if lines.is_empty() {
        return format!("it printed nothing; see {}", path.display());
    }
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}

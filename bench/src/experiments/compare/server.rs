//! Runs other systems' servers as child processes.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// How long a system may take until it serves requests.
pub(super) const START: Duration = Duration::from_secs(30);

/// A process.
pub(super) struct Server(Child);

impl Server {
    /// Starts a process. Its output goes to `log`.
    pub(super) fn start(command: &mut Command, log: &Path) -> Result<Server, String> {
        let cannot = |error: std::io::Error| format!("cannot start {command:?}: {error}", command = log.display());
        let file = File::create(log).map_err(cannot)?;
        let (out, err) = (file.try_clone().map_err(cannot)?, file);
        command.stdin(Stdio::null()).stdout(out).stderr(err).spawn().map(Server).map_err(cannot)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let pid = i32::try_from(self.0.id()).ok().and_then(Pid::from_raw);
        // Ends at once with its children. It is not an error if it has ended already.
        let _ = pid.map(|pid| kill_process(pid, Signal::QUIT));
        let _ = self.0.wait();
    }
}

/// Runs a program to completion.
pub(super) fn run(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output().map_err(|error| format!("{command:?}: {error}"))?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(said);
    }
    Err(format!("{command:?}: {}\n{said}{}", output.status, String::from_utf8_lossy(&output.stderr)))
}

/// Finds a program by name, in these directories or on the path.
pub(super) fn program(name: &str, directories: impl Iterator<Item = PathBuf>) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let all = directories.chain(std::env::split_paths(&path).collect::<Vec<_>>());
    all.map(|directory| directory.join(name)).find(|path| path.is_file())
}

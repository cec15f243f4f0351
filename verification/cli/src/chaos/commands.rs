//! The checks that use the operator's commands: a continuous backup, and `node disk check`.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use drachma::cli::exit::Failure;
use drachma::local::{LocalCluster, data};
use drachma_admin::count;
use rustix::process::{Pid, Signal, kill_process};

use super::nodes::Nodes;
use super::report::Verdict;

pub(super) fn command(local: &LocalCluster, words: &[&str]) -> Command {
    command_with(local, &local.data().join("cluster.toml"), words)
}

/// Like `command`, with another configuration file.
pub(super) fn command_with(local: &LocalCluster, config: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(local.executable());
    command.args(words).arg("--config").arg(config);
    command
        .args(["--timeout", "30s"])
        .env_remove("DRACHMA_ENDPOINTS")
        .env_remove("DRACHMA_IDENTITY")
        .stdin(Stdio::null());
    command
}

/// Runs a command; the error has its output.
pub(super) fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| error.to_string())?;
    let printed = || String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).trim().to_owned();
    if output.status.success() { Ok(()) } else { Err(printed()) }
}

/// A running `drachma backup --follow`.
pub(super) struct Backup {
    process: Child,
    directory: PathBuf,
    log: PathBuf,
}

impl Backup {
    /// Starts the backup, with its directory and its log next to those of the nodes.
    ///
    /// # Errors
    /// If it cannot be created, or a system call fails.
    pub(super) fn start(local: &LocalCluster) -> Result<Backup, Failure> {
        let directory = local.data().join("backup");
        let log = local.data().join("backup.log");
        run(command(local, &["backup", "--create"]).arg(&directory)).map_err(Failure::failed)?;
        let mut follow = command(local, &["backup", "--follow"]);
        let process = follow.arg(&directory).stdout(Stdio::null()).stderr(std::fs::File::create(&log)?).spawn()?;
        Ok(Backup { process, directory, log })
    }

    /// Stops following, backs up the remainder, and runs `backup verify`. The second step adds the cluster's own
    /// digests, against which the backup is verified.
    pub(super) fn verify(mut self, local: &LocalCluster) -> Verdict {
        let has_exited_cleanly = self.process.try_wait().is_ok_and(|status| status.is_none())
            && kill_process(Pid::from_child(&self.process), Signal::TERM).is_ok()
            && self.process.wait().is_ok_and(|status| status.success());
        let followed = if has_exited_cleanly {
            Ok(())
        } else {
            Err(format!(
                "the continuous backup failed: {}",
                std::fs::read_to_string(&self.log).unwrap_or_default().trim()
            ))
        };
        let verified = followed
            .and_then(|()| run(command(local, &["backup"]).arg(&self.directory)))
            .and_then(|()| run(command(local, &["backup", "verify"]).arg(&self.directory)));
        Verdict::of(
            "backup",
            verified.map(|()| "the continuous backup ran throughout, and passes `backup verify`".to_owned()),
        )
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        // The process has ended already, unless the run was interrupted.
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

/// Stops the nodes, and checks that their directories are undamaged. Also fails if too few of the script's bit flips
/// took place, because clean disks would then prove nothing about repair.
///
/// # Errors
/// If a system call fails.
pub(super) fn check_disks(nodes: &mut Nodes) -> Result<Verdict, Failure> {
    let all = nodes.running();
    nodes.local.stop(&all)?;
    let local = &nodes.local;
    let check = |node| run(command(local, &["node", "disk", "check"]).arg(data::directory(local.data(), node)));
    let checked = all.into_iter().try_for_each(check).and_then(|()| nodes.rot.check_flip_count());
    Ok(Verdict::of(
        "disks",
        checked.map(|flips| format!("after {}, `node disk check` finds no damage", count(flips, "flipped bit"))),
    ))
}

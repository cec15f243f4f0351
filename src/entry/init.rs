//! Lets signals end a command that is process 1 of a container.
//!
//! Process 1 only gets the signals that it handles, and most commands leave SIGTERM to the system. So it runs the
//! command as its child, which reacts as it does anywhere else.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitCode;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

/// Runs this process's command line as a child, and passes SIGTERM, SIGINT and SIGHUP on. Returns its exit status, or
/// 128 plus the signal that ended it; `None` if it cannot be started.
pub(super) fn supervise() -> Option<ExitCode> {
    let program = std::env::current_exe().ok()?;
    tokio::runtime::Builder::new_current_thread().enable_io().build().ok()?.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).ok()?;
        let mut interrupt = signal(SignalKind::interrupt()).ok()?;
        let mut child = Command::new(program).args(std::env::args_os().skip(1)).spawn().ok()?;
        // Handle SIGHUP only after the spawn, so that the child still inherits the effect of `nohup`.
        let mut hang_up = signal(SignalKind::hangup()).ok();
        let status = loop {
            let received = tokio::select! {
                status = child.wait() => break status.ok(),
                _ = terminate.recv() => Signal::TERM,
                _ = interrupt.recv() => Signal::INT,
                Some(()) = async { hang_up.as_mut()?.recv().await } => Signal::HUP,
            };
            if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
                let _ = kill_process(pid, received);
            }
        };
        let code = status.and_then(|status| status.code().or(status.signal().map(|signal| 128 + signal)));
        Some(code.map_or(ExitCode::FAILURE, |code| ExitCode::from(code as u8)))
    })
}

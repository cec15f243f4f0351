//! Notices Ctrl-C, also while the main thread simulates or waits for a command.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drachma::cli::exit::Exit;
use drachma_node::signals::StopSignals;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

static IS_REQUESTED: AtomicBool = AtomicBool::new(false);

/// From now on, the first Ctrl-C, SIGTERM or SIGHUP asks the run to stop and report, and the second ends the process.
pub(super) fn listen() -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals = runtime.block_on(async { StopSignals::new() })?;
    let mut wait = move || runtime.block_on(signals.wait());
    std::thread::Builder::new().spawn(move || {
        wait();
        IS_REQUESTED.store(true, Ordering::Relaxed);
        wait();
        std::process::exit(Exit::Interrupted.status().into());
    })?;
    Ok(())
}

pub(super) fn is_requested() -> bool {
    IS_REQUESTED.load(Ordering::Relaxed)
}

/// Runs `work` until it ends or Ctrl-C is pressed.
pub(super) async fn unless_requested<T>(work: impl Future<Output = T>) -> Option<T> {
    let requested = async {
        while !is_requested() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = requested => None,
        result = work => (!is_requested()).then_some(result),
    }
}

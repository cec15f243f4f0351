//! The signals that stop a node.
//!
//! Process 1 of a container only gets signals that it handles. So a node handles them from its first moment, on a
//! thread that neither a silent seed nor a long recovery can hold up.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::process::logging;

/// SIGTERM, SIGINT and SIGHUP; the last one not under `nohup`.
#[derive(Debug)]
pub struct StopSignals(Vec<Signal>);

impl StopSignals {
    /// Installs the handlers. Needs a runtime.
    ///
    /// # Errors
    /// If the operating system refuses.
    pub fn new() -> io::Result<StopSignals> {
        let hang_up = Some(SignalKind::hangup()).filter(|kind| !is_ignored(*kind));
        let kinds = [SignalKind::terminate(), SignalKind::interrupt()].into_iter().chain(hang_up);
        kinds.map(signal).collect::<io::Result<_>>().map(StopSignals)
    }

    /// Waits for one of them.
    pub async fn wait(&mut self) {
        use std::task::Poll::{Pending, Ready};
        let signals = &mut self.0;
        std::future::poll_fn(|cx| {
            if signals.iter_mut().any(|handler| handler.poll_recv(cx).is_ready()) { Ready(()) } else { Pending }
        })
        .await;
    }
}

/// Whether the parent has told this process to ignore a signal. `sigaction` would need unsafe code.
fn is_ignored(kind: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u128::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (kind.as_raw_value() - 1)) != 0)
}

/// The request to stop this process.
#[derive(Clone, Debug, Default)]
pub struct ShutdownSignal {
    is_serving: Arc<AtomicBool>,
    requested: CancellationToken,
}

impl ShutdownSignal {
    /// Handles the [`StopSignals`]. Until the node serves, they end the process at once, with exit status `status`.
    /// That is as safe as a crash, and the node has neither clients nor leaderships yet.
    ///
    /// # Errors
    /// If the handlers cannot be installed, or their thread cannot be started.
    pub fn on_signals(status: i32) -> io::Result<ShutdownSignal> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let mut signals = runtime.block_on(async { StopSignals::new() })?;
        let stop = ShutdownSignal::default();
        let ShutdownSignal { is_serving, requested } = stop.clone();
        std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
            runtime.block_on(signals.wait());
            if !is_serving.load(Ordering::SeqCst) {
                tracing::info!("stopped by a signal while starting");
                logging::exit(status);
            }
            requested.cancel();
        })?;
        Ok(stop)
    }

    /// From now on a signal only resolves [`ShutdownSignal::requested`].
    pub(crate) fn make_graceful(&self) {
        self.is_serving.store(true, Ordering::SeqCst);
    }

    /// Resolves when the node is asked to shut down.
    pub(crate) fn requested(&self) -> impl Future<Output = ()> + use<> {
        self.requested.clone().cancelled_owned()
    }
}

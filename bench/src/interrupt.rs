//! Ctrl-C and SIGTERM, which end a measurement in good order.

use std::io;

use drachma::cli::exit::{Exit, Failure};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// While it exists, these signals no longer end the process.
pub(crate) struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
}

impl Interrupts {
    pub(crate) fn listen() -> io::Result<Interrupts> {
        Ok(Interrupts { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    /// Runs `work` until the next signal; `None` if that comes first.
    pub(crate) async fn run<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => None,
            _ = self.terminate.recv() => None,
            result = work => Some(result),
        }
    }
}

pub(crate) fn interrupted() -> Failure {
    Failure { exit: Exit::Interrupted, ..Failure::failed("interrupted") }
}

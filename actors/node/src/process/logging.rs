//! A node's standard error, written by its own thread.
//!
//! Standard error may be a pipe whose reader has stopped, or a file on a disk that hangs. So other threads only append
//! to a queue. A full queue drops its oldest lines, so the final messages of a dying process survive.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use rustix::io::Errno;

use super::locked;

/// Maximum size of the waiting lines in bytes.
const LIMIT: usize = 4 << 20;
/// Maximum time for which [`flush`] waits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a write to a full descriptor that the supervisor has made non-blocking.
const RETRY: Duration = Duration::from_millis(10);

static QUEUE: OnceLock<Queue> = OnceLock::new();

/// Starts the thread. From then on, [`Stderr`] never blocks.
///
/// # Errors
/// If the thread cannot be started.
pub fn start() -> io::Result<()> {
    let thread = std::thread::Builder::new().name("stderr".to_owned());
    thread.spawn(|| {
        let queue = QUEUE.wait();
        loop {
            queue.write_next(write_line);
        }
    })?;
    QUEUE.get_or_init(Queue::default);
    Ok(())
}

/// Whether [`start`] was called.
pub fn is_started() -> bool {
    QUEUE.get().is_some()
}

/// Waits until the waiting lines are written, for at most two seconds. Call it before the process ends.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH_TIMEOUT);
    }
}

/// Ends the process after [`flush`].
pub fn exit(status: i32) -> ! {
    flush();
    std::process::exit(status)
}

/// The number of lines that were dropped, or could not be written.
pub(crate) fn dropped() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.state().dropped)
}

/// Standard error: through the queue after [`start`], directly before. Write whole lines with each call.
#[derive(Clone, Copy, Debug)]
pub struct Stderr;

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match QUEUE.get() {
            Some(queue) => queue.push(line.to_vec()),
            None => io::stderr().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns whether the whole line was written. Bypasses the lock of `std`, so that no other thread ever waits for this
/// one.
fn write_line(mut line: &[u8]) -> bool {
    while !line.is_empty() {
        match rustix::io::write(io::stderr(), line) {
            Ok(count @ 1..) => line = &line[count..],
            Err(Errno::AGAIN | Errno::INTR) => std::thread::sleep(RETRY),
            Ok(0) | Err(_) => return false,
        }
    }
    true
}

#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    filled: Condvar,
    drained: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    is_writing: bool,
    dropped: u64,
    // How many of the dropped lines the log has reported.
    reported: u64,
}

impl Queue {
    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    fn push(&self, line: Vec<u8>) {
        let mut state = self.state();
        state.bytes += line.len();
        while state.bytes > LIMIT
            && let Some(oldest) = state.lines.pop_front()
        {
            state.bytes -= oldest.len();
            state.dropped += 1;
        }
        state.lines.push_back(line);
        drop(state);
        self.filled.notify_one();
    }

    /// Waits for a line, and writes it.
    fn write_next(&self, write: impl FnOnce(&[u8]) -> bool) {
        let waited = self.filled.wait_while(self.state(), |state| state.lines.is_empty());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let line = state.lines.pop_front().unwrap_or_default();
        state.bytes -= line.len();
        state.is_writing = true;
        drop(state);
        let is_written = write(&line);
        let mut state = self.state();
        state.dropped += u64::from(!is_written);
        // Only after catching up, because the report could otherwise displace a line and cause the next report.
        if is_written && state.lines.is_empty() && state.dropped > state.reported {
            let lines = state.dropped - state.reported;
            state.reported = state.dropped;
            drop(state);
            tracing::warn!(lines, "log lines were lost, because standard error was not read or could not be written");
            state = self.state();
        }
        state.is_writing = false;
        if state.lines.is_empty() {
            self.drained.notify_all();
        }
    }

    fn flush(&self, timeout: Duration) {
        let is_busy = |state: &mut State| state.is_writing || !state.lines.is_empty();
        drop(self.drained.wait_timeout_while(self.state(), timeout, is_busy));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_drops_and_counts_its_oldest_lines() {
        let queue = Queue::default();
        for number in 0..7 {
            queue.push(vec![number; LIMIT / 4]);
        }
        assert_eq!(queue.state().dropped, 3);
        queue.flush(Duration::from_millis(1));
        let mut written = Vec::new();
        for is_written in [true, false, true, true] {
            queue.write_next(|line| {
                written.push(line[0]);
                is_written
            });
        }
        let state = queue.state();
        assert_eq!((written, state.dropped, state.reported, state.bytes), (vec![3, 4, 5, 6], 4, 4, 0));
    }
}

//! Outgoing write buffers.
//!
//! Frames are encoded directly into an [`Outbox`]. At the end of a handler run it is flushed: written to the socket at
//! once, with a single call. Only what the socket does not accept waits for the connection's task. Callers check the
//! budget before they add frames; an outbox itself never blocks and never refuses.
//!
//! With TLS, frames are encrypted when they are flushed, so that the small frames of one turn share a record.

use std::cell::{Cell, RefCell, RefMut};
use std::io::{self, IoSlice};
use std::time::Instant;

use drachma_protocol::wire::frame::HANDSHAKE;
use drachma_tls::RecordLayer;

use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::Notify;

use super::delay_line::{self, DelayLine};

/// The outgoing data of a connection, shared by those that add frames and the task that owns the connection.
pub(crate) struct Outbox {
    state: RefCell<State>,
    changed: Notify,
    // The version of the protocol that was agreed on.
    version: Cell<u8>,
    // Bytes of memory kept while nothing is waiting.
    keep: usize,
}

struct State {
    socket: Option<std::rc::Rc<OwnedWriteHalf>>,
    // `None` without TLS.
    records: Option<Box<RecordLayer>>,
    // `pending[written..]` is waiting.
    pending: Vec<u8>,
    written: usize,
    // Holds back the end of `pending`, if faults may be injected.
    line: Option<Box<DelayLine>>,
    // Whether the socket is full, so that the task must wait until it accepts more.
    stuck: bool,
    // Counts successful writes, to detect a lack of progress.
    progress: u64,
    failed: bool,
}

impl Outbox {
    /// An outbox without a socket. It keeps `keep` bytes of memory while nothing is waiting.
    pub(crate) fn new(keep: usize) -> Outbox {
        let state = State {
            socket: None,
            records: None,
            pending: Vec::new(),
            written: 0,
            line: None,
            stuck: false,
            progress: 0,
            failed: false,
        };
        Outbox { state: RefCell::new(state), changed: Notify::new(), version: Cell::new(HANDSHAKE), keep }
    }

    /// The version of the protocol in which frames are written and read after the handshake.
    pub(crate) fn version(&self) -> u8 {
        self.version.get()
    }

    /// Sets the version, as agreed on in the handshake.
    pub(crate) fn set_version(&self, version: u8) {
        self.version.set(version);
    }

    /// Sends the bytes that are appended from now on through a delay line. While that holds any, the socket counts as
    /// full.
    pub(super) fn set_delay_line(&self, line: DelayLine) {
        self.state.borrow_mut().line = Some(Box::new(line));
    }

    /// Sets the socket with its encryption, and discards the waiting bytes.
    pub(crate) fn attach(&self, socket: OwnedWriteHalf, records: Option<Box<RecordLayer>>) {
        let mut state = self.state.borrow_mut();
        state.discard();
        state.socket = Some(std::rc::Rc::new(socket));
        state.records = records;
        state.failed = false;
    }

    /// The encryption of the connection, which its reader needs, too; `None` without TLS, or without a socket.
    pub(crate) fn records(&self) -> Option<RefMut<'_, RecordLayer>> {
        RefMut::filter_map(self.state.borrow_mut(), |state| state.records.as_deref_mut()).ok()
    }

    /// Removes the socket, and discards the waiting bytes.
    pub(crate) fn detach(&self) {
        let mut state = self.state.borrow_mut();
        state.discard();
        state.socket = None;
        state.records = None;
    }

    /// Whether there is a socket that has not failed.
    pub(crate) fn is_attached(&self) -> bool {
        let state = self.state.borrow();
        state.socket.is_some() && !state.failed
    }

    /// The number of waiting bytes.
    pub(crate) fn waiting(&self) -> usize {
        self.state.borrow().waiting()
    }

    /// Appends what `fill` writes, unless it exceeds `limit` bytes; returns its size.
    pub(crate) fn append(&self, limit: usize, fill: impl FnOnce(&mut Vec<u8>)) -> usize {
        let mut state = self.state.borrow_mut();
        let start = state.pending.len();
        fill(&mut state.pending);
        let added = state.pending.len() - start;
        if added > limit {
            state.pending.truncate(start);
        } else if let Some(line) = &mut state.line {
            line.push(Instant::now(), added);
        }
        added
    }

    /// Writes as much as the socket accepts now, and leaves the rest to the connection's task. Returns the number of
    /// bytes written.
    pub(crate) fn flush(&self) -> usize {
        let mut state = self.state.borrow_mut();
        let Some(socket) = state.socket.clone() else { return 0 };
        if let Some(line) = &mut state.line {
            line.advance(Instant::now());
        }
        let mut taken = 0;
        while !state.failed && state.waiting() > state.held() {
            match state.write(&socket) {
                Ok(0) => state.failed = true,
                Ok(count) => taken += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => state.failed = true,
            }
        }
        state.progress += u64::from(taken > 0);
        let was_stuck = state.stuck;
        state.stuck = state.waiting() > 0;
        state.compact(self.keep);
        if state.failed || (state.stuck && !was_stuck) {
            self.changed.notify_one();
        }
        taken
    }

    /// Ends the connection, whatever is still waiting.
    pub(crate) fn abort(&self) {
        self.state.borrow_mut().failed = true;
        self.changed.notify_one();
    }

    /// Whether the socket is full.
    pub(crate) fn is_stuck(&self) -> bool {
        self.state.borrow().stuck
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.state.borrow().failed
    }

    /// A value that changes whenever the socket has accepted something.
    pub(crate) fn progress(&self) -> u64 {
        self.state.borrow().progress
    }

    /// Waits until the socket may accept more.
    pub(crate) async fn writable(&self) {
        let held_until = self.state.borrow().held_until();
        if let Some(due) = held_until {
            // Boxed, so that other connections do not pay for its timer.
            return Box::pin(delay_line::sleep_until(due)).await;
        }
        let socket = self.state.borrow().socket.clone();
        match socket {
            // The next write reports any error.
            Some(socket) => drop(socket.writable().await),
            None => std::future::pending().await,
        }
    }

    /// Waits for a signal to the connection's task.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Wakes up the connection's task.
    pub(crate) fn wake(&self) {
        self.changed.notify_one();
    }
}

/// Writes to a socket without blocking.
struct Writer<'a>(&'a OwnedWriteHalf);

impl io::Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match parts {
            // `send` costs less than `writev`.
            [bytes] => self.write(bytes),
            _ => self.0.try_write_vectored(parts),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl State {
    fn waiting(&self) -> usize {
        self.pending.len() - self.written + self.records.as_ref().map_or(0, |records| records.unsent())
    }

    fn held(&self) -> usize {
        self.line.as_ref().map_or(0, |line| line.held())
    }

    // When the delay line releases more, if all other bytes are written.
    fn held_until(&self) -> Option<Instant> {
        self.line.as_ref().filter(|line| line.held() == self.waiting())?.deadline()
    }

    // Writes once, and returns the number of bytes that the socket accepted.
    fn write(&mut self, socket: &OwnedWriteHalf) -> io::Result<usize> {
        let rest = &self.pending[self.written..self.pending.len() - self.held()];
        let Some(records) = &mut self.records else {
            return socket.try_write(rest).inspect(|count| self.written += count);
        };
        self.written += records.seal(rest)?;
        records.send(&mut Writer(socket))
    }

    fn discard(&mut self) {
        self.pending = Vec::new();
        self.written = 0;
        self.stuck = false;
        if let Some(line) = &mut self.line {
            line.clear();
        }
    }

    fn compact(&mut self, keep: usize) {
        if self.written == self.pending.len() {
            self.pending.clear();
            self.written = 0;
            if self.pending.capacity() > keep {
                self.pending = Vec::new();
            }
        } else if self.written > self.pending.len() / 2 {
            self.pending.drain(..self.written);
            self.written = 0;
        }
    }
}

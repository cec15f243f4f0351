//! Records histories for checkers: the requests and responses of clients, with their times, one JSON object per line.
//! `docs/reference/file-formats.md#histories` describes the format.
//!
//! There is one line when an operation begins, and one when it ends. An operation without an end may have taken effect
//! or not.

use std::fs::OpenOptions;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use drachma_protocol::ids::TxnId;
use drachma_protocol::message::history::{
    HistoryLine, LineKind, RecordedAnswer, RecordedOperation, RecordedOutcome, RecordedRequest,
};
use drachma_protocol::message::level::Level;
use drachma_protocol::model::{Account, Operation, Outcome, Reason, Reply, Transaction, Transfer};
use drachma_protocol::wire::codec::Nothing;

use crate::{Answer, Client, Status, TransactionAnswer};

/// Writes a history. Clones write to the same one.
#[derive(Clone)]
pub struct Recorder(Arc<RecorderState>);

struct RecorderState {
    began: Instant,
    clients: AtomicU64,
    numbers: AtomicU64,
    out: Mutex<HistorySink>,
}

struct HistorySink {
    to: Box<dyn Write + Send>,
    // The first error. After it nothing more is written, so that the history has no gap.
    failed: Option<io::Error>,
}

impl Recorder {
    /// Writes to a new file, which only its owner can read.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn create(path: &Path) -> io::Result<Recorder> {
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        Ok(Recorder::new(BufWriter::new(file)))
    }

    /// Writes to `to`. Times are relative to this call.
    pub fn new(to: impl Write + Send + 'static) -> Recorder {
        let out = Mutex::new(HistorySink { to: Box::new(to), failed: None });
        let clients = AtomicU64::new(0);
        let numbers = AtomicU64::new(0);
        Recorder(Arc::new(RecorderState { began: Instant::now(), clients, numbers, out }))
    }

    /// Passes everything written so far to the operating system.
    ///
    /// # Errors
    /// If this, or any earlier write, failed.
    pub fn flush(&self) -> io::Result<()> {
        let mut out = self.0.out.lock().unwrap_or_else(PoisonError::into_inner);
        match out.failed.take() {
            Some(error) => Err(error),
            None => out.to.flush(),
        }
    }

    /// A new logical client, for requests that do not go through a [`Client`], such as those over HTTP.
    pub fn client(&self) -> Recording {
        Recording { recorder: self.clone(), client: self.0.clients.fetch_add(1, Ordering::Relaxed) }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.0.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn write_line(&self, line: &HistoryLine) {
        let line = serde_json::to_string(line);
        let mut out = self.0.out.lock().unwrap_or_else(PoisonError::into_inner);
        if out.failed.is_none() {
            out.failed = line.map_err(io::Error::from).and_then(|line| writeln!(out.to, "{line}")).err();
        }
    }
}

/// The recorder of one logical client.
#[derive(Clone)]
pub struct Recording {
    recorder: Recorder,
    client: u64,
}

impl Client {
    /// A handle that shares this client's connections, and whose requests are recorded as one client of the history.
    pub fn recorded(&self, recorder: &Recorder) -> Client {
        Client { inner: Arc::clone(&self.inner), recording: Some(recorder.client()) }
    }

    /// Records the start of an operation, if this handle is recorded.
    pub(crate) fn record_start(&self, request: Invocation<'_>, level: Level) -> Option<RecordedCall> {
        Some(self.recording.as_ref()?.begin_at(request.recorded(), level))
    }
}

impl Recording {
    /// Records the start of a linearizable operation.
    pub fn begin(&self, request: RecordedRequest) -> RecordedCall {
        self.begin_at(request, Level::Linearizable)
    }

    fn begin_at(&self, request: RecordedRequest, level: Level) -> RecordedCall {
        let Recording { recorder, client } = self.clone();
        let number = recorder.0.numbers.fetch_add(1, Ordering::Relaxed);
        let operation = Some(RecordedOperation { request, level });
        // Read the clock last, so that the recorded start is not after the actual one.
        let kind = LineKind::Invoke;
        let start = recorder.now();
        let line = HistoryLine { client, number, kind, operation, answer: None, start, end: None };
        recorder.write_line(&line);
        RecordedCall { recorder, line }
    }
}

/// The content of a request.
pub(crate) enum Invocation<'a> {
    Transfer(&'a Transfer),
    Transact(&'a Transaction),
    Query(&'a [Operation]),
    Cancel(TxnId),
}

impl Invocation<'_> {
    fn recorded(self) -> RecordedRequest {
        match self {
            Invocation::Transfer(transfer) => RecordedRequest::Transfer { id: transfer.id, content: *transfer },
            Invocation::Transact(transaction) => {
                RecordedRequest::Transact { id: transaction.id, content: transaction.clone() }
            }
            Invocation::Query(operations) => RecordedRequest::Query { content: operations.to_vec() },
            Invocation::Cancel(txn) => RecordedRequest::Cancel { id: txn.id, content: txn },
        }
    }
}

/// A recorded operation in progress.
pub struct RecordedCall {
    recorder: Recorder,
    // The line that recorded its start.
    line: HistoryLine,
}

impl RecordedCall {
    fn end(self, kind: LineKind, answer: RecordedAnswer) {
        let RecordedCall { recorder, line } = self;
        let end = Some(recorder.now());
        recorder.write_line(&HistoryLine { kind, operation: None, answer: Some(answer), end, ..line });
    }

    pub fn end_write(self, status: Status, replayed: bool, replies: Option<&Vec<Reply>>) {
        let RecordedStatus { kind, outcome, reason } = status.into();
        let reason = reason.map(|reason| reason.to_string());
        self.end(kind, RecordedAnswer { outcome, replayed: Some(replayed), reason, replies: replies.cloned() });
    }

    pub fn end_read(self, read: Result<&Vec<Reply>, Status>) {
        let (kind, outcome, replies) = match read {
            Ok(replies) => (LineKind::Ok, RecordedOutcome::Ok, Some(replies.clone())),
            Err(status) => (LineKind::Info, RecordedStatus::from(status).outcome, None),
        };
        self.end(kind, RecordedAnswer { outcome, replayed: None, reason: None, replies });
    }
}

/// A status in the terms of the history format.
struct RecordedStatus {
    kind: LineKind,
    outcome: RecordedOutcome,
    reason: Option<Reason>,
}

impl From<Status> for RecordedStatus {
    fn from(status: Status) -> RecordedStatus {
        let (kind, outcome, reason) = match status {
            Status::Committed => (LineKind::Ok, RecordedOutcome::Committed, None),
            Status::Rejected(reason) => (LineKind::Fail, RecordedOutcome::Rejected, Some(reason)),
            // A history has a single word for everything that did not take effect.
            Status::IdConflict(_) => (LineKind::Fail, RecordedOutcome::Rejected, Some(Reason::IdConflict)),
            Status::Accepted => (LineKind::Info, RecordedOutcome::Accepted, None),
            Status::Unavailable => (LineKind::Info, RecordedOutcome::Unavailable, None),
            // An earlier attempt may have had other rights.
            Status::Unknown | Status::Denied => (LineKind::Info, RecordedOutcome::Unknown, None),
        };
        RecordedStatus { kind, outcome, reason }
    }
}

/// Records the end of an operation, if its start was recorded.
pub(crate) trait RecordEnd {
    fn end_transfer(self, answer: &Answer);
    fn end_transaction(self, done: &TransactionAnswer);
    fn end_account_read(self, account: Result<Option<Account>, Status>);
    fn end_cancel(self, outcome: Result<Outcome, Status>);
}

impl RecordEnd for Option<RecordedCall> {
    fn end_transfer(self, answer: &Answer) {
        if let Some(call) = self {
            call.end_write(answer.status, answer.replayed, None);
        }
    }

    fn end_transaction(self, done: &TransactionAnswer) {
        if let Some(call) = self {
            call.end_write(done.status, done.replayed, done.replies.as_ref());
        }
    }

    fn end_account_read(self, account: Result<Option<Account>, Status>) {
        if let Some(call) = self {
            let reply = |account: Option<Account>| account.map_or(Reply::Done(Nothing {}), Reply::Account);
            call.end_read(account.map(|account| vec![reply(account)]).as_ref().map_err(|status| *status));
        }
    }

    fn end_cancel(self, outcome: Result<Outcome, Status>) {
        if let Some(call) = self {
            call.end_write(outcome.map_or_else(|status| status, Status::from), false, None);
        }
    }
}

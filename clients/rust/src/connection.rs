//! A TCP connection to a node, shared by all of this process's requests.
//!
//! A small request costs much less than a connection, so there is only one per node. Requests are encoded directly into
//! the connection's outbox, and a writer task sends the whole outbox with one write. A reader task passes each response
//! to the request with its correlation id. Everything is bounded: a request occupies part of the connection's budget
//! until it is answered or abandoned, and the size of a frame is checked before memory is allocated for it.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use drachma_framing::{FrameCodec, ReadError};
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::client::{Call, PingCall, PingDone, Request, Response, TransactionItem};
use drachma_protocol::message::hello::{ConnectionRefusal, Goodbye};
use drachma_protocol::wire::frame::{self, FrameKind, LIMIT_CLIENT};
use futures_util::StreamExt;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::codec::FramedRead;
use tokio_util::task::AbortOnDropHandle;

/// A connection is closed if a request has waited this long without a single byte from the node. Its machine may have
/// lost power, which TCP would only notice after minutes. It waits longer on a long link, or for a large request.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection is closed sooner, once a ping has had no response for this long, if another node says that its node
/// still leads. Then the connection is at fault: had the node failed, the others would know by now.
const BROKEN_TIMEOUT: Duration = Duration::from_millis(300);
/// The rate in bytes a second at which a request is assumed to arrive at worst. The socket's buffers hide the real one.
const SLOWEST_RATE: f64 = 128.0 * 1024.0;
/// A response counts as arriving for this long after its last bytes.
const ARRIVING_FOR: Duration = Duration::from_secs(1);
/// Interval at which a node is asked whether late results will still follow.
const PING_AFTER: Duration = Duration::from_millis(500);
/// Maximum number of bytes in flight on a connection.
const BUDGET: usize = 64 * 1024 * 1024;
/// Minimum share of the budget per request, so that at most 65,536 are in flight.
const MIN_REQUEST_COST: usize = 1024;
/// Larger buffers are freed when they are empty.
const MAX_IDLE_BUFFER: usize = 1024 * 1024;

/// The reason why a connection cannot be used.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum ConnectionError {
    /// The node is unreachable, or closed the connection.
    Unreachable(String),
    /// The node has no data, and waits for its cluster.
    Waiting(String),
    /// The node accepted the connection, but does not respond.
    Silent(String),
    /// The node refuses this client, or does not speak the protocol.
    Protocol(String),
    /// One side does not accept the other's identity.
    Identity(String),
}

impl ConnectionError {
    /// The same error, with the node's address.
    pub(crate) fn at(mut self, address: &str) -> ConnectionError {
        let (Self::Unreachable(text)
        | Self::Waiting(text)
        | Self::Silent(text)
        | Self::Protocol(text)
        | Self::Identity(text)) = &mut self;
        *text = format!("{address}: {text}");
        self
    }
}

/// The most informative of several errors: a refusal, a waiting node's reason, or else the last one.
pub(crate) fn most_informative(mut errors: Vec<ConnectionError>) -> Option<ConnectionError> {
    let refusal =
        errors.iter().find(|error| matches!(error, ConnectionError::Protocol(_) | ConnectionError::Identity(_)));
    let waiting = errors.iter().find(|error| matches!(error, ConnectionError::Waiting(_)));
    refusal.or(waiting).cloned().or_else(|| errors.pop())
}

impl From<ReadError> for ConnectionError {
    /// A node that is stopping or overloaded is only temporarily unavailable. All other refusals are permanent.
    fn from(error: ReadError) -> ConnectionError {
        let text = error.to_string();
        match error {
            // Frames have a length, so TLS needs no final message to reveal a truncated one.
            ReadError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => ReadError::Closed.into(),
            ReadError::Goodbye(Goodbye { refusal: ConnectionRefusal::Stranger, text }) => {
                ConnectionError::Identity(text)
            }
            ReadError::Goodbye(Goodbye { refusal: ConnectionRefusal::Waiting, text }) => ConnectionError::Waiting(text),
            ReadError::Io(_) | ReadError::Closed => ConnectionError::Unreachable(text),
            ReadError::Goodbye(Goodbye {
                refusal: ConnectionRefusal::Stopping | ConnectionRefusal::Overloaded | ConnectionRefusal::Unreachable,
                ..
            }) => ConnectionError::Unreachable(text),
            _ => ConnectionError::Protocol(text),
        }
    }
}

/// The two sides of a socket, with or without TLS.
pub(crate) type Reader = Box<dyn AsyncRead + Send + Unpin>;
pub(crate) type Writer = Box<dyn AsyncWrite + Send + Unpin>;
/// A connection after its handshake.
pub(crate) type EstablishedConnection = drachma_framing::EstablishedConnection<Reader, Writer>;

/// State that requests share with the tasks of an open connection.
pub(crate) struct Connection {
    // The version of the protocol that was agreed on.
    version: u8,
    // The time to allow for the network's round trip.
    network_time: Duration,
    opened_at: Instant,
    in_flight: Mutex<InFlight>,
    // Signals that the outbox is not empty.
    outbox: Notify,
    // Signals that the connection is to be closed.
    abandoned: Notify,
    budget: Arc<Semaphore>,
}

struct InFlight {
    closed: bool,
    next_correlation: u64,
    waiting: HashMap<u64, oneshot::Sender<(Response, Option<LateResults>)>>,
    late: HashMap<u64, LateResultSender>,
    outbox: Vec<u8>,
    // When the first request without any later response was sent.
    silent_since: Option<Instant>,
    // The same for pings.
    pinged_since: Option<Instant>,
    // Whether it was given up although its node works.
    is_broken: bool,
    // The size of the largest request since the connection was last idle.
    largest_request: usize,
    // When the last bytes of an incomplete response arrived.
    partial_at: Option<Instant>,
    // The number of responses.
    responses: u64,
}

/// The connection's end of [`LateResults`].
struct LateResultSender {
    outstanding: usize,
    sender: mpsc::UnboundedSender<TransactionItem>,
}

/// The reason why a request was not sent.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SendError {
    Closed,
    /// The node does not read, and too much is waiting to be written.
    Congested,
    /// The frame exceeds the limit.
    TooLarge,
}

impl Connection {
    fn new(version: u8, round_trip: Duration) -> Connection {
        let in_flight = InFlight {
            closed: false,
            next_correlation: 1,
            waiting: HashMap::new(),
            late: HashMap::new(),
            outbox: Vec::new(),
            silent_since: None,
            pinged_since: None,
            is_broken: false,
            largest_request: 0,
            partial_at: None,
            responses: 0,
        };
        let budget = Arc::new(Semaphore::new(BUDGET));
        Connection {
            version,
            network_time: round_trip * 3 / 2,
            opened_at: Instant::now(),
            in_flight: Mutex::new(in_flight),
            outbox: Notify::new(),
            abandoned: Notify::new(),
            budget,
        }
    }

    // No panic can leave the state inconsistent, so a poisoned lock is still usable.
    fn in_flight(&self) -> MutexGuard<'_, InFlight> {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request as soon as the connection has capacity for it.
    pub(crate) async fn send(self: Arc<Connection>, request: &Request) -> Result<PendingResponse, SendError> {
        let cost = u32::try_from(cost(request)).map_err(|_| SendError::TooLarge)?;
        let budget = Arc::clone(&self.budget);
        let permit = budget.acquire_many_owned(cost).await.map_err(|_| SendError::Closed)?;
        self.enqueue(request, permit)
    }

    /// Sends a request if the connection has capacity for it now; otherwise returns `None`.
    pub(crate) fn send_now(self: Arc<Connection>, request: &Request) -> Option<Result<PendingResponse, SendError>> {
        let cost = u32::try_from(cost(request)).ok()?;
        let permit = Arc::clone(&self.budget).try_acquire_many_owned(cost).ok()?;
        Some(self.enqueue(request, permit))
    }

    fn enqueue(
        self: Arc<Connection>,
        request: &Request,
        permit: OwnedSemaphorePermit,
    ) -> Result<PendingResponse, SendError> {
        let (sender, receiver) = oneshot::channel();
        let mut in_flight = self.in_flight();
        if in_flight.closed {
            return Err(SendError::Closed);
        }
        // Answered or abandoned requests may still be in the outbox.
        if in_flight.outbox.len() > BUDGET {
            return Err(SendError::Congested);
        }
        let start = in_flight.outbox.len();
        let correlation = in_flight.next_correlation;
        let sent = Instant::now();
        frame::encode(&mut in_flight.outbox, self.version, FrameKind::Request, correlation, request);
        let bytes = in_flight.outbox.len() - start;
        if bytes > LIMIT_CLIENT {
            in_flight.outbox.truncate(start);
            return Err(SendError::TooLarge);
        }
        in_flight.waiting.insert(correlation, sender);
        in_flight.silent_since.get_or_insert(sent);
        in_flight.largest_request = in_flight.largest_request.max(bytes);
        in_flight.next_correlation += 1;
        let responses = in_flight.responses;
        drop(in_flight);
        self.outbox.notify_one();
        Ok(PendingResponse {
            connection: self,
            correlation,
            sent,
            responses_seen: responses,
            receiver,
            is_done: false,
            late: None,
            _permit: permit,
        })
    }

    /// Asks the node whether it is still working on a request. If it is not, the request ends as if the connection was
    /// lost. Returns the number of responses so far.
    fn ping(&self, request: u64) -> u64 {
        let mut in_flight = self.in_flight();
        if !in_flight.closed {
            let ping = Request { group: GroupId::NONE, call: Call::Ping(PingCall { request }) };
            let correlation = in_flight.next_correlation;
            in_flight.next_correlation += 1;
            frame::encode(&mut in_flight.outbox, self.version, FrameKind::Request, correlation, &ping);
            in_flight.pinged_since.get_or_insert_with(Instant::now);
            self.outbox.notify_one();
        }
        in_flight.responses
    }

    /// How long requests have been waiting without any response.
    pub(crate) fn silent_for(&self) -> Duration {
        self.in_flight().silent_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Closes the connection if it has been silent for too long, after a request has waited long.
    pub(crate) fn close_if_silent(&self) {
        let sending = self.in_flight().sending_time();
        if self.silent_for() >= SILENCE_TIMEOUT.max(self.network_time * 2 + sending) {
            self.abandoned.notify_one();
        }
    }

    /// Closes the connection if it has gone silent, although another node has just said that its node leads. A shorter
    /// silence than `usual_wait` is normal.
    pub(crate) fn close_if_broken(&self, usual_wait: Duration) {
        let mut in_flight = self.in_flight();
        let limit = (BROKEN_TIMEOUT + self.network_time).max(usual_wait) + in_flight.sending_time();
        let is_overdue = in_flight.pinged_since.is_some_and(|since| since.elapsed() >= limit);
        // A new connection gets the longer timeout, in case its predecessor was only slow. One that was opened in
        // advance is not new, although it may never have been used.
        let is_new = in_flight.responses == 0
            && in_flight.pinged_since.is_some_and(|since| since < self.opened_at + SILENCE_TIMEOUT);
        if is_overdue && !is_new && !in_flight.is_receiving() {
            in_flight.is_broken = true;
            self.abandoned.notify_one();
        }
    }

    /// Whether [`Connection::close_if_broken`] has closed it.
    pub(crate) fn is_broken(&self) -> bool {
        self.in_flight().is_broken
    }

    /// Whether a long response is arriving, so that others have to wait behind it.
    pub(crate) fn is_receiving(&self) -> bool {
        self.in_flight().is_receiving()
    }

    /// Records that more bytes of an incomplete response have arrived.
    fn on_partial_response(&self) {
        let now = Instant::now();
        let mut in_flight = self.in_flight();
        in_flight.partial_at = Some(now);
        in_flight.silent_since = in_flight.silent_since.map(|_| now);
    }

    /// Whether no request waits for a response.
    pub(crate) fn is_idle(&self) -> bool {
        let in_flight = self.in_flight();
        in_flight.waiting.is_empty() && in_flight.late.is_empty()
    }

    /// Whether any response has ever arrived.
    pub(crate) fn has_responded(&self) -> bool {
        self.in_flight().responses > 0
    }

    fn on_response(self: &Arc<Connection>, correlation: u64, response: Response) {
        let mut in_flight = self.in_flight();
        in_flight.silent_since = None;
        in_flight.pinged_since = None;
        in_flight.partial_at = None;
        in_flight.responses += 1;
        let waiting = in_flight.waiting.remove(&correlation);
        match &response {
            Response::Late(item) => in_flight.forward_late_result(correlation, item.clone()),
            Response::Ping(PingDone { request, waiting: false }) => in_flight.end(*request),
            Response::Refused(_) => in_flight.end(correlation),
            _ => {}
        }
        let outstanding = response.waiting_indexes().len();
        let late = (outstanding > 0 && waiting.is_some()).then(|| {
            let (sender, receiver) = mpsc::unbounded_channel();
            in_flight.late.insert(correlation, LateResultSender { outstanding, sender });
            LateResults { connection: Arc::clone(self), correlation, receiver }
        });
        if !in_flight.waiting.is_empty() || !in_flight.late.is_empty() {
            in_flight.silent_since = Some(Instant::now());
        } else {
            in_flight.largest_request = 0;
        }
        drop(in_flight);
        if let Some(waiting) = waiting {
            // If the request was abandoned, the response is ignored.
            let _ = waiting.send((response, late));
        }
    }

    pub(crate) fn close(&self) {
        self.budget.close();
        let mut in_flight = self.in_flight();
        in_flight.closed = true;
        // Dropping the senders informs the waiting requests.
        in_flight.waiting = HashMap::new();
        in_flight.late = HashMap::new();
        in_flight.outbox = Vec::new();
    }
}

impl InFlight {
    /// The time to allow for sending the requests.
    fn sending_time(&self) -> Duration {
        Duration::from_secs_f64(self.largest_request as f64 / SLOWEST_RATE)
    }

    fn is_receiving(&self) -> bool {
        self.partial_at.is_some_and(|at| at.elapsed() < ARRIVING_FOR)
    }

    /// Whether nothing has arrived since there were this many responses.
    fn is_silent_since(&self, responses: u64) -> bool {
        self.responses == responses && !self.is_receiving()
    }

    /// Passes a late result to the request. The last one ends it.
    fn forward_late_result(&mut self, correlation: u64, item: TransactionItem) {
        let Some(late) = self.late.get_mut(&correlation) else { return };
        late.outstanding -= 1;
        // If the request was abandoned, the result is ignored.
        let _ = late.sender.send(item);
        if late.outstanding == 0 {
            self.late.remove(&correlation);
        }
    }

    /// Ends a request without a response. Dropping the senders informs it.
    fn end(&mut self, correlation: u64) {
        self.waiting.remove(&correlation);
        self.late.remove(&correlation);
    }
}

/// The budget that a request occupies: approximately its size.
pub(crate) fn cost(request: &Request) -> usize {
    match &request.call {
        Call::Command(command) => (command.body.len() + 128).max(MIN_REQUEST_COST),
        _ => MIN_REQUEST_COST,
    }
}

/// The future response to a request. Dropping it abandons the request, so that its response is ignored.
pub(crate) struct PendingResponse {
    connection: Arc<Connection>,
    correlation: u64,
    sent: Instant,
    // The number of responses on the connection when it was sent, or when the node was last asked about it.
    responses_seen: u64,
    receiver: oneshot::Receiver<(Response, Option<LateResults>)>,
    is_done: bool,
    late: Option<LateResults>,
    _permit: OwnedSemaphorePermit,
}

impl PendingResponse {
    /// The connection on which it was sent.
    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// When the request was put on the connection.
    pub(crate) fn sent(&self) -> Instant {
        self.sent
    }

    /// Asks the node whether it still works on the request. Returns the time to allow for the network.
    pub(crate) fn ping(&mut self) -> Duration {
        self.responses_seen = self.connection.ping(self.correlation);
        self.connection.network_time
    }

    /// The results that follow the response.
    pub(crate) fn into_late(mut self) -> Option<LateResults> {
        self.late.take()
    }

    /// Whether the node has sent no response at all since the request was sent, or since the last ping.
    pub(crate) fn is_silent(&self) -> bool {
        self.connection.in_flight().is_silent_since(self.responses_seen)
    }
}

impl Future for PendingResponse {
    /// `None` if the connection was lost.
    type Output = Option<Response>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Response>> {
        let result = std::task::ready!(Pin::new(&mut self.receiver).poll(context));
        self.is_done = true;
        let (response, late) = result.ok().unzip();
        self.late = late.flatten();
        Poll::Ready(response)
    }
}

impl Drop for PendingResponse {
    fn drop(&mut self) {
        if !self.is_done {
            self.connection.in_flight().waiting.remove(&self.correlation);
        }
    }
}

/// The results of transfers or transactions that were `Waiting` in the response to their request.
pub(crate) struct LateResults {
    connection: Arc<Connection>,
    correlation: u64,
    receiver: mpsc::UnboundedReceiver<TransactionItem>,
}

impl LateResults {
    /// The next result; `None` if there is none: all have arrived, the connection was lost, or the node is silent.
    pub(crate) async fn next(&mut self) -> Option<TransactionItem> {
        let mut responses_seen = None;
        loop {
            if let Ok(next) = timeout(PING_AFTER + self.connection.network_time, self.receiver.recv()).await {
                return next;
            }
            if responses_seen.is_some_and(|seen| self.connection.in_flight().is_silent_since(seen)) {
                return None;
            }
            responses_seen = Some(self.connection.ping(self.correlation));
        }
    }
}

impl Drop for LateResults {
    fn drop(&mut self) {
        self.connection.in_flight().late.remove(&self.correlation);
    }
}

/// The tasks of an open connection, as one future that ends with the connection.
pub(crate) struct ConnectionDriver {
    frames: FramedRead<Reader, FrameCodec>,
    writer: Writer,
    connection: Arc<Connection>,
}

impl ConnectionDriver {
    /// Prepares a connection for requests.
    pub(crate) fn new(established: EstablishedConnection, round_trip: Duration) -> (Arc<Connection>, ConnectionDriver) {
        let EstablishedConnection { welcome, frames, writer } = established;
        let connection = Arc::new(Connection::new(welcome.version, round_trip));
        (Arc::clone(&connection), ConnectionDriver { frames, writer, connection })
    }

    /// Runs the connection until it ends, and returns the reason. Calls `ending` before any waiting request learns of
    /// it.
    pub(crate) async fn run(self, ending: impl FnOnce(&ConnectionError)) -> ConnectionError {
        let ConnectionDriver { frames, writer, connection } = self;
        let mut writing = AbortOnDropHandle::new(tokio::spawn(write(writer, Arc::clone(&connection))));
        let reason = tokio::select! {
            Err(error) = read(frames, &connection) => error.into(),
            ended = &mut writing => match ended {
                Ok(Err(error)) => ReadError::Io(error).into(),
                Err(_) => ConnectionError::Unreachable("the writer has ended".to_owned()),
            },
            () = connection.abandoned.notified() => ConnectionError::Silent("timed out: nothing received".to_owned()),
        };
        ending(&reason);
        connection.close();
        reason
    }
}

/// Writes the contents of the outbox. Requests are encoded into it, so nothing is copied on the way to the socket.
async fn write(mut stream: Writer, connection: Arc<Connection>) -> io::Result<Infallible> {
    let mut batch = Vec::new();
    loop {
        std::mem::swap(&mut batch, &mut connection.in_flight().outbox);
        if batch.is_empty() {
            connection.outbox.notified().await;
            continue;
        }
        stream.write_all(&batch).await?;
        stream.flush().await?;
        batch.clear();
        batch.shrink_to(MAX_IDLE_BUFFER);
    }
}

/// Passes each response to the request that waits for it.
async fn read(
    mut frames: FramedRead<Reader, FrameCodec>,
    connection: &Arc<Connection>,
) -> Result<Infallible, ReadError> {
    loop {
        let next = poll_fn(|context| {
            let buffered = frames.read_buffer().len();
            let next = frames.poll_next_unpin(context);
            if next.is_pending() && frames.read_buffer().len() > buffered {
                connection.on_partial_response();
            }
            next
        });
        let answer = next.await.ok_or(ReadError::Closed)??.expect(FrameKind::Response)?;
        connection.on_response(answer.correlation, answer.value()?);
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::wire::frame::LIMIT_PEER;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_is_not_silent_while_its_response_is_arriving() {
        let (reader, mut node) = tokio::io::duplex(64);
        let frames = FramedRead::new(Box::new(reader) as Reader, FrameCodec::new(LIMIT_PEER));
        let connection = Arc::new(Connection::new(frame::NEWEST, Duration::ZERO));
        let reading = Arc::clone(&connection);
        let _reading = AbortOnDropHandle::new(tokio::spawn(async move { read(frames, &reading).await }));
        let request = Request { group: GroupId::NONE, call: Call::Ping(PingCall { request: 0 }) };
        let pending = Arc::clone(&connection).send(&request).await.unwrap();

        let mut response = Vec::new();
        let done = Response::Ping(PingDone { request: 0, waiting: true });
        frame::encode(&mut response, frame::NEWEST, FrameKind::Response, 1, &done);
        for byte in &response[..response.len() - 1] {
            node.write_u8(*byte).await.unwrap();
            sleep(ARRIVING_FOR / 2).await;
            assert!(!pending.is_silent() && connection.silent_for() < ARRIVING_FOR);
        }
        sleep(SILENCE_TIMEOUT).await;
        assert!(pending.is_silent() && connection.silent_for() >= SILENCE_TIMEOUT);
    }
}

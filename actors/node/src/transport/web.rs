//! Serves HTTP/1.1 for the API, the console and the metrics: accepts connections, bounds their number, and closes
//! silent ones.
//!
//! `axum::serve` does none of that, so slow headers would hold connections forever. At the limit, a new connection
//! replaces one of the largest *party* (the connections of one user, or the anonymous ones in one stage), so neither
//! anonymous callers nor one user can lock the others out.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::header::AUTHORIZATION;
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse, Response};
use drachma_protocol::model::UserName;
use drachma_tls::{FIRST_BYTE, Incoming};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::listener::{ACCEPT_BATCH, next_connection};
use crate::process::counters::Counters;
use crate::process::locked;
use crate::process::tasks::Tasks;
use crate::security::Security;

/// Timeout for the TLS handshake and the first request's headers.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for reading a response and sending the next request's headers. Longer than the 60 s for which most load
/// balancers keep an idle connection, so that they close it first.
const NEXT_REQUEST_TIMEOUT: Duration = Duration::from_secs(75);
/// How long input is discarded after the last response.
const LINGER: Duration = Duration::from_secs(2);
/// Maximum number of connections of [`serve_locally`].
const LOCAL_CONNECTIONS: usize = 256;

const NOT_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\nThis port serves HTTPS: use https://\n";

/// What a server is for.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum ServerKind {
    /// Many requests per connection, with tokens. Uses HTTPS if the node has a certificate for that.
    Api,
    /// One request per connection. Callers may use TLS with a certificate of the cluster.
    Metrics,
}

/// An extension of each request: whether its connection has the certificate of a user or node.
#[derive(Clone, Copy)]
pub(crate) struct HasCertificate(pub(crate) bool);

/// Answers requests.
pub type HttpService = Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response> + Send + Sync>;

pub(crate) fn service_of(router: Router) -> HttpService {
    let router = TowerToHyperService::new(router);
    Arc::new(move |request: Request<Body>| router.call(request).map(IntoResponse::into_response).boxed())
}

pub(crate) struct HttpListener {
    pub(crate) kind: ServerKind,
    pub(crate) service: HttpService,
    pub(crate) limit: usize,
    pub(crate) security: Option<Arc<Security>>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) tasks: Tasks,
}

/// Serves plain HTTP outside a node, until it is dropped.
pub async fn serve_locally(listener: TcpListener, service: HttpService) {
    let counters = Arc::default();
    let tasks = Tasks::default();
    HttpListener { kind: ServerKind::Api, service, limit: LOCAL_CONNECTIONS, security: None, counters, tasks }
        .run(listener)
        .await;
}

/// Serves `/metrics` outside a node, until it is dropped. `page` returns Prometheus's text format.
pub async fn serve_metrics(listener: TcpListener, page: impl Fn() -> String + Clone + Send + Sync + 'static) {
    let router = Router::new().route("/metrics", axum::routing::get(move || std::future::ready(page())));
    serve_locally(listener, service_of(router)).await;
}

impl HttpListener {
    /// Accepts connections until it is dropped. Open ones continue until the node stops, and then finish their
    /// requests.
    pub(crate) async fn run(self, listener: TcpListener) {
        let server = Arc::new(self);
        let callers = Arc::new(Mutex::new(Callers::default()));
        // Other threads may serve the connections, so accepting must not run ahead of them: a new one would be
        // displaced before it is read, and displaced ones would use up the node's files.
        let files = Arc::new(Semaphore::new(server.limit + ACCEPT_BATCH));
        let unread = Arc::new(Semaphore::new(ACCEPT_BATCH));
        // The node's own counters are about its main port.
        let uncounted = Counters::default();
        while let (Ok(file), Ok(turn)) = (files.clone().acquire_owned().await, unread.clone().acquire_owned().await) {
            let (stream, from) = next_connection(&listener, &uncounted).await;
            let caller = Caller::enter(&callers, server.limit, from.ip(), &server.counters);
            tokio::spawn(server.tasks.running.track_future(server.clone().serve(stream, caller, file, turn)));
        }
    }

    /// Serves a connection. `turn` limits the connections whose task has not started yet, and is released at once.
    /// `file` limits the file descriptors, and is held until the connection is closed.
    async fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        caller: Caller,
        file: OwnedSemaphorePermit,
        turn: OwnedSemaphorePermit,
    ) {
        drop(turn);
        self.counters.http_connections_open.increment();
        // Count it before the connection closes, so that the metric is up to date when the client notices.
        let silence = async {
            caller.timed_out().await;
            self.counters.http_connections_closed.increment();
        };
        tokio::select! {
            biased;
            ended = self.negotiate(stream, &caller) => {
                if let Err(error) = ended {
                    tracing::debug!(from = %caller.from, %error, "an HTTP connection failed");
                }
            }
            () = caller.displaced.cancelled() => {}
            () = silence => {}
        }
        self.counters.http_connections_open.decrement();
        drop(file);
    }

    /// Chooses between TLS and plain HTTP by the connection's first byte, and then serves its requests.
    async fn negotiate(&self, mut stream: TcpStream, caller: &Caller) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut first = [0];
        self.tasks.stopping.run_until_cancelled(stream.peek(&mut first)).await.transpose()?;
        let security = self.security.as_ref();
        let https = security.and_then(|security| security.https()).filter(|_| self.kind == ServerKind::Api);
        match (first == [FIRST_BYTE], https, security.filter(|_| self.kind == ServerKind::Metrics)) {
            (true, Some(https), _) => {
                let incoming = Incoming::read(stream).await?;
                caller.advance_to(ConnectionStage::Handshake);
                self.serve_requests(incoming.accept_https(&https).await?, caller, HasCertificate(false)).await
            }
            (false, Some(_), _) => {
                stream.write_all(NOT_TLS).await?;
                drachma_tls::linger(stream).await;
                Ok(())
            }
            (true, None, Some(security)) => {
                let incoming = Incoming::read(stream).await?;
                caller.advance_to(ConnectionStage::Handshake);
                let refused = |certificate, why: &str| security.audit.refused(caller.from, certificate, why);
                let accepted = incoming.accept(&security.credentials()).await;
                let (stream, certificate) = accepted.inspect_err(|error| refused(None, &error.to_string()))?;
                let is_known =
                    security.identify(&certificate).inspect_err(|why| refused(Some(&certificate), why)).is_ok();
                if is_known {
                    caller.advance_to(ConnectionStage::Identified(None));
                }
                let _in_use = security.record_use(&certificate);
                self.serve_requests(stream, caller, HasCertificate(is_known)).await
            }
            _ => self.serve_requests(stream, caller, HasCertificate(false)).await,
        }
    }

    async fn serve_requests(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        caller: &Caller,
        has_certificate: HasCertificate,
    ) -> io::Result<()> {
        let is_api = self.kind == ServerKind::Api;
        let service = service_fn(|mut request: Request<hyper::body::Incoming>| {
            let is_anonymous = caller.on_request();
            let has_token = is_api && request.headers().contains_key(AUTHORIZATION);
            // Check the token here: a successful response would not prove it, because public pages accept any token.
            if has_token
                && is_anonymous
                && let Some(user) = self.user_of(&request)
            {
                caller.advance_to(ConnectionStage::Identified(Some(user)));
            }
            if !is_api {
                request.extensions_mut().insert(has_certificate);
            }
            let response = (self.service)(request.map(Body::new));
            async move {
                let response = response.await;
                caller.expect_within(Some(NEXT_REQUEST_TIMEOUT));
                if is_api {
                    self.count(response.status(), has_token, caller.from);
                }
                Ok::<_, Infallible>(response)
            }
        });

        let mut builder = http1::Builder::new();
        builder.keep_alive(is_api).half_close(!is_api).title_case_headers(true).header_read_timeout(None);
        builder.max_buf_size(if is_api { 64 * 1024 } else { 8 * 1024 });
        let mut connection = builder.serve_connection(TokioIo::new(&mut stream), service);
        // A cancellation token takes a lock whenever it is polled, so each connection gets its own.
        let stopping = self.tasks.stopping.child_token();
        let Some(ended) = stopping.run_until_cancelled(&mut connection).await else {
            Pin::new(&mut connection).graceful_shutdown();
            return connection.await.map_err(io::Error::other);
        };
        drop(connection);
        // Closing with unread input resets the connection, and a client that still sends a large body would lose
        // its 413.
        let _ = timeout(LINGER, async { stream.shutdown().await.and(copy(&mut stream, &mut sink()).await) }).await;
        ended.map_err(io::Error::other)
    }

    /// The user whose token a request has.
    fn user_of<B>(&self, request: &Request<B>) -> Option<UserName> {
        let header = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let token = header.and_then(|text| text.rsplit(' ').next()?.parse::<drachma_tls::Token>().ok());
        self.security.as_ref()?.bearer(token?.digest()).ok()?.user().cloned()
    }

    fn count(&self, status: StatusCode, has_token: bool, from: IpAddr) {
        self.counters.http_requests.increment();
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            self.counters.http_unavailable.increment();
        } else if status == StatusCode::UNAUTHORIZED {
            self.counters.http_unauthorized.increment();
            if let Some(security) = self.security.as_ref().filter(|_| has_token) {
                security.audit.refused(from, None, "the bearer token is not in the access list");
            }
        }
    }
}

/// How far a connection has progressed. Connections in the same stage, or of the same user, are one *party*.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
enum ConnectionStage {
    Silent,
    Handshake,
    Requested,
    /// By a user's token; `None` for a certificate.
    Identified(Option<UserName>),
}

impl ConnectionStage {
    fn is_anonymous(&self) -> bool {
        !matches!(self, ConnectionStage::Identified(_))
    }
}

struct HttpConnection {
    stage: ConnectionStage,
    /// When it is closed unless a request arrives; `None` while one is being answered.
    deadline: Option<Instant>,
    displaced: CancellationToken,
}

/// The open connections, in the order in which they were accepted.
#[derive(Default)]
struct Callers {
    connections: BTreeMap<u64, HttpConnection>,
    /// The number of the newest connection.
    last: u64,
}

impl Callers {
    /// The connection to close for a new one. Every user is anonymous at first, so anonymous callers may keep a quarter
    /// of the connections. Beyond that, they lose their oldest one in the fullest stage. Otherwise the user with the
    /// most connections loses its longest idle one, or else its newest.
    fn victim(&self) -> Option<u64> {
        let mut parties = BTreeMap::<&ConnectionStage, usize>::new();
        for state in self.connections.values() {
            *parties.entry(&state.stage).or_default() += 1;
        }
        let anonymous = self.connections.values().filter(|state| state.stage.is_anonymous()).count();
        let is_crowded = anonymous * 4 >= self.connections.len();
        let parties = parties.into_iter().filter(|(party, _)| party.is_anonymous() == is_crowded);
        let (largest, _) = parties.min_by_key(|(_, count)| Reverse(*count))?;
        let mut own = self.connections.iter().filter(|(_, state)| state.stage == *largest);
        let found = if is_crowded {
            own.next()
        } else {
            own.min_by_key(|(number, state)| (state.deadline.is_none(), state.deadline, Reverse(**number)))
        };
        found.map(|(number, _)| *number)
    }
}

/// An open connection. It counts against the limit until it is dropped or displaced.
struct Caller {
    callers: Arc<Mutex<Callers>>,
    number: u64,
    from: IpAddr,
    displaced: CancellationToken,
}

impl Caller {
    /// Adds a connection. At the `limit`, it closes another one.
    fn enter(callers: &Arc<Mutex<Callers>>, limit: usize, from: IpAddr, counters: &Counters) -> Caller {
        let mut all = locked(callers);
        if all.connections.len() >= limit
            && let Some(state) = all.victim().and_then(|number| all.connections.remove(&number))
        {
            state.displaced.cancel();
            counters.http_connections_closed.increment();
        }
        all.last += 1;
        let number = all.last;
        let displaced = CancellationToken::new();
        let deadline = Some(Instant::now() + FIRST_REQUEST_TIMEOUT);
        all.connections
            .insert(number, HttpConnection { stage: ConnectionStage::Silent, deadline, displaced: displaced.clone() });
        Caller { callers: callers.clone(), number, from, displaced }
    }

    fn with<T>(&self, action: impl FnOnce(&mut HttpConnection) -> T) -> Option<T> {
        locked(&self.callers).connections.get_mut(&self.number).map(action)
    }

    fn advance_to(&self, stage: ConnectionStage) {
        self.with(|state| {
            if stage > state.stage {
                state.stage = stage;
            }
        });
    }

    /// Records that a request has arrived. Returns whether its caller is still anonymous.
    fn on_request(&self) -> bool {
        let update = |state: &mut HttpConnection| {
            state.deadline = None;
            if state.stage.is_anonymous() {
                state.stage = ConnectionStage::Requested;
            }
            state.stage.is_anonymous()
        };
        self.with(update) != Some(false)
    }

    fn expect_within(&self, timeout: Option<Duration>) {
        self.with(|state| state.deadline = timeout.map(|timeout| Instant::now() + timeout));
    }

    /// Waits until the deadline has passed. Requests move it without touching the timer.
    async fn timed_out(&self) {
        loop {
            let deadline = self.with(|state| state.deadline).flatten();
            let now = Instant::now();
            if deadline.is_some_and(|deadline| deadline <= now) {
                return;
            }
            sleep_until(deadline.unwrap_or(now + NEXT_REQUEST_TIMEOUT)).await;
        }
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        locked(&self.callers).connections.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 16;

    /// Opens connections that come this far, and then are idle or have a request in progress.
    fn open(
        callers: &Arc<Mutex<Callers>>,
        count: usize,
        progress: fn() -> ConnectionStage,
        is_idle: bool,
    ) -> Vec<Caller> {
        let open = |_| {
            let caller = Caller::enter(callers, LIMIT, [127, 0, 0, 1].into(), &Counters::default());
            caller.advance_to(progress());
            caller.expect_within(is_idle.then_some(NEXT_REQUEST_TIMEOUT));
            caller
        };
        (0..count).map(open).collect()
    }

    fn user(name: &str) -> ConnectionStage {
        ConnectionStage::Identified(Some(name.parse().unwrap()))
    }

    /// The number of these connections that have not been displaced.
    fn left(callers: &[Caller]) -> usize {
        callers.iter().filter(|caller| !caller.displaced.is_cancelled()).count()
    }

    #[test]
    fn anonymous_requests_displace_neither_handshakes_nor_users() {
        for is_idle in [true, false] {
            let callers = Arc::default();
            let users = open(&callers, 8, || user("shop"), is_idle);
            let _early = open(&callers, 8, || ConnectionStage::Requested, is_idle);
            let newcomers = open(&callers, 2, || ConnectionStage::Handshake, true);
            let late = open(&callers, 100, || ConnectionStage::Requested, is_idle);
            assert_eq!((left(&users), left(&newcomers), left(&late)), (8, 2, 6));
        }
    }

    #[test]
    fn a_burst_of_newcomers_displaces_idle_users_up_to_a_quarter() {
        let callers = Arc::default();
        let idle = open(&callers, 8, || user("shop"), true);
        let busy = open(&callers, 8, || user("shop"), false);
        let newcomers = open(&callers, 6, || ConnectionStage::Silent, true);
        assert_eq!((left(&idle), left(&busy), left(&newcomers[2..])), (4, 8, 4));
    }

    #[test]
    fn one_user_cannot_displace_the_connections_of_others() {
        let callers = Arc::default();
        let before = open(&callers, 3, || user("shop"), true);
        let greedy = open(&callers, 100, || user("greedy"), false);
        let after = open(&callers, 3, || user("bank"), false);
        assert_eq!((left(&before), left(&greedy), left(&after)), (3, 10, 3));
    }
}

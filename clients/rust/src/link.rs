//! Connects to a node on demand, and reconnects with backoff.
//!
//! A node that cannot be reached directly is tried through a tunnel. But usually such a node is down, and each tunnel
//! costs another node a handshake, just when thousands of clients fail over. So a tunnel is only tried if a request
//! needs the node or tunnels have helped before, never right after a direct connection has ended, and with a longer
//! backoff. The exception is a connection that went silent while the other nodes still followed its node. A tunnel costs
//! a hop, so the link returns to a direct connection when that works again.
//!
//! When the identity file changes, the link moves to a new connection, so that nodes see which certificate the client
//! has now. The old connection stays until its requests are answered, and for good if the node refuses the new file.

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::hello::Welcome;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::backoff::Backoff;
use crate::connection::{Connection, ConnectionDriver, ConnectionError, EstablishedConnection};
use crate::dial::Dialer;

/// How long a direct connection may take to be accepted, beyond its round trip, before a tunnel is tried, too.
const HEAD_START: Duration = Duration::from_millis(200);
/// Time without tunnels after a direct connection has ended. A failover takes less.
const FAILOVER_GRACE: Duration = Duration::from_secs(1);
/// Interval at which the identity file is checked for a change.
const IDENTITY_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest and the longest pause between attempts to replace a tunnel by a direct connection.
const MIN_DIRECT_PAUSE: Duration = Duration::from_secs(5);
const MAX_DIRECT_PAUSE: Duration = Duration::from_secs(30);
/// The longest time for which a replaced connection waits for its responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which a replaced connection is checked for requests.
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);

/// Called when the node becomes reachable (true) or unreachable (false).
pub(crate) type OnChange = Box<dyn Fn(bool) + Send + Sync>;

/// The link to one node. Dropping it closes the connection.
pub(crate) struct Link {
    shared: Arc<LinkState>,
    task: Mutex<Option<AbortOnDropHandle<()>>>,
}

struct LinkState {
    address: String,
    dialer: Dialer,
    // Why the last attempt failed, if it was because of an identity.
    refusal: Mutex<Option<String>>,
    // The node that must respond; `None` accepts any.
    node: Option<NodeId>,
    state: watch::Sender<ConnectionState>,
    backoff: Mutex<Backoff>,
    // Whether a request has needed the node since the last attempt.
    is_wanted: AtomicBool,
    // How long the last attempt took.
    setup_time: Mutex<Duration>,
    tunnels: Mutex<TunnelSchedule>,
    on_change: OnChange,
}

struct TunnelSchedule {
    not_before: Instant,
    // The pauses after tunnels that fail.
    backoff: Backoff,
}

/// When to connect again after a failure.
#[derive(Clone, Copy, PartialEq)]
enum Reconnect {
    AfterBackoff,
    Now,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ConnectionPath {
    Direct,
    Tunnel,
}

enum ConnectionState {
    // There is no error before the first attempt.
    Down { error: Option<ConnectionError>, retry_at: Instant },
    Connecting,
    Up(Arc<Connection>, Welcome),
}

impl Link {
    /// A link to `address`, without connecting yet.
    pub(crate) fn new(address: String, dialer: Dialer, node: Option<NodeId>, on_change: OnChange) -> Link {
        let state = watch::Sender::new(ConnectionState::Down { error: None, retry_at: Instant::now() });
        let backoff = Mutex::new(Backoff::new(Duration::from_millis(10), Duration::from_millis(500)));
        let tunnel_backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
        let tunnels = Mutex::new(TunnelSchedule { not_before: Instant::now(), backoff: tunnel_backoff });
        let refusal = Mutex::new(None);
        let is_wanted = AtomicBool::new(false);
        let setup_time = Mutex::default();
        let shared =
            LinkState { address, dialer, refusal, node, state, backoff, is_wanted, setup_time, tunnels, on_change };
        Link { shared: Arc::new(shared), task: Mutex::new(None) }
    }

    pub(crate) fn address(&self) -> &str {
        &self.shared.address
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.shared.round_trip()
    }

    /// The open connection, if there is one.
    pub(crate) fn connection(&self) -> Option<Arc<Connection>> {
        match &*self.shared.state.borrow() {
            ConnectionState::Up(connection, _) => Some(Arc::clone(connection)),
            ConnectionState::Down { .. } | ConnectionState::Connecting => None,
        }
    }

    /// As [`Connection::close_if_broken`]. Hardly any response takes longer than `latency_bound`.
    pub(crate) fn close_if_broken(&self, latency_bound: Duration) {
        if let Some(connection) = self.connection() {
            // The latency may be that of nearer nodes, and only the handshake has measured the way through a tunnel.
            let setup_time = *self.shared.setup_time.lock().unwrap_or_else(PoisonError::into_inner);
            connection.close_if_broken(setup_time.max(2 * latency_bound));
        }
    }

    /// Whether the last attempt to connect failed.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(&*self.shared.state.borrow(), ConnectionState::Down { error: Some(_), .. })
    }

    /// Why the last completed attempt to connect failed, if it was because of an identity.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.shared.refusal.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The open connection, and the node at its other end. Connects if necessary. If that has just failed, returns the
    /// reason at once.
    pub(crate) async fn connect(&self) -> Result<(Arc<Connection>, Welcome), ConnectionError> {
        self.connect_when(Reconnect::AfterBackoff).await
    }

    /// As [`Link::connect`], but makes another attempt even if one has just failed.
    pub(crate) async fn connect_now(&self) -> Result<(Arc<Connection>, Welcome), ConnectionError> {
        self.connect_when(Reconnect::Now).await
    }

    async fn connect_when(&self, when: Reconnect) -> Result<(Arc<Connection>, Welcome), ConnectionError> {
        match &*self.shared.state.borrow() {
            ConnectionState::Up(connection, welcome) => return Ok((Arc::clone(connection), welcome.clone())),
            ConnectionState::Down { error: Some(error), retry_at }
                if when == Reconnect::AfterBackoff && Instant::now() < *retry_at =>
            {
                self.shared.is_wanted.store(true, Ordering::Relaxed);
                return Err(error.clone());
            }
            ConnectionState::Down { .. } | ConnectionState::Connecting => {
                self.shared.is_wanted.store(true, Ordering::Relaxed)
            }
        }
        if when == Reconnect::Now && self.shared.dialer.entry_points.is_used() {
            self.shared.tunnels().not_before = Instant::now();
        }
        let mut changes = self.shared.state.subscribe();
        self.start(when);
        let gone = |_| ConnectionError::Unreachable("the client is closed".to_owned());
        match &*changes.wait_for(|state| !matches!(state, ConnectionState::Connecting)).await.map_err(gone)? {
            ConnectionState::Up(connection, welcome) => Ok((Arc::clone(connection), welcome.clone())),
            ConnectionState::Down { error: Some(error), .. } => Err(error.clone()),
            ConnectionState::Down { error: None, .. } | ConnectionState::Connecting => {
                Err(ConnectionError::Unreachable("not connected".to_owned()))
            }
        }
    }

    /// Begins to connect, unless that is in progress or has just failed.
    pub(crate) fn start_connecting(&self) {
        self.start(Reconnect::AfterBackoff);
    }

    fn start(&self, when: Reconnect) {
        let started = self.shared.state.send_if_modified(|state| match state {
            ConnectionState::Down { retry_at, .. } if when == Reconnect::Now || Instant::now() >= *retry_at => {
                *state = ConnectionState::Connecting;
                true
            }
            _ => false,
        });
        if started {
            let task = AbortOnDropHandle::new(tokio::spawn(run(Arc::clone(&self.shared))));
            *self.task.lock().unwrap_or_else(PoisonError::into_inner) = Some(task);
        }
    }
}

/// Connects once, and runs the connection and its replacements until one fails.
async fn run(shared: Arc<LinkState>) {
    let mut file_time = shared.identity_modified();
    let begun = Instant::now();
    // Boxed, because handshakes are large and rare.
    let opened = Box::pin(shared.connect()).await;
    *shared.setup_time.lock().unwrap_or_else(PoisonError::into_inner) = begun.elapsed();
    shared.is_wanted.store(false, Ordering::Relaxed);
    *shared.refusal.lock().unwrap_or_else(PoisonError::into_inner) = match &opened {
        Err(ConnectionError::Identity(why)) => Some(why.clone()),
        _ => None,
    };
    let (mut established, mut way) = match opened {
        Ok(opened) => opened,
        Err(error) => return shared.set_down(error, shared.backoff().pause()),
    };
    tracing::debug!(address = %shared.address, node = %established.welcome.node, ?way, "connected");
    (shared.on_change)(true);
    let mut replaced = JoinSet::new();
    let (connection, error) = loop {
        let welcome = established.welcome.clone();
        let (connection, driver) = ConnectionDriver::new(established, shared.round_trip());
        shared.state.send_replace(ConnectionState::Up(Arc::clone(&connection), welcome));
        // Waiting requests immediately look for another node, so the state must change before they are informed.
        let mut running = Box::pin(driver.run(on_end(Arc::clone(&shared), Arc::clone(&connection))));
        established = tokio::select! {
            biased;
            error = &mut running => break (connection, error),
            renewed = shared.reopen_with_new_identity(&mut file_time, way) => renewed,
            direct = shared.reopen_directly(), if way == ConnectionPath::Tunnel => {
                way = ConnectionPath::Direct;
                direct
            }
        };
        while replaced.try_join_next().is_some() {}
        replaced.spawn(drain(ClosedOnDrop(connection), running));
    };
    if connection.is_broken() {
        shared.is_wanted.store(true, Ordering::Relaxed);
    } else if way == ConnectionPath::Direct {
        shared.tunnels().not_before = Instant::now() + FAILOVER_GRACE;
    }
    // A connection that has worked is replaced at once. One that never did must not cause a busy loop.
    if connection.has_responded() {
        shared.backoff().reset();
        shared.set_down(error, Duration::ZERO);
    } else {
        shared.set_down(error, shared.backoff().pause());
    }
}

/// Records the end of a connection, unless it has been replaced.
fn on_end(shared: Arc<LinkState>, connection: Arc<Connection>) -> impl FnOnce(&ConnectionError) {
    move |error| {
        let is_current = matches!(&*shared.state.borrow(), ConnectionState::Up(up, _) if Arc::ptr_eq(up, &connection));
        if is_current {
            shared.dialer.disconnections.fetch_add(1, Ordering::Relaxed);
            shared.record_failure(error);
        }
    }
}

/// Informs the requests of a replaced connection when its task ends, for whatever reason.
struct ClosedOnDrop(Arc<Connection>);

impl Drop for ClosedOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Runs a replaced connection until its requests are answered.
async fn drain(connection: ClosedOnDrop, running: impl Future<Output = ConnectionError>) {
    let idle = async {
        // A request may have chosen this connection, and not be sent yet.
        sleep(DRAIN_INTERVAL).await;
        while !connection.0.is_idle() {
            sleep(DRAIN_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = running => {}
        _ = timeout(DRAIN_TIMEOUT, idle) => {}
    }
}

impl LinkState {
    fn round_trip(&self) -> Duration {
        self.dialer.round_trips.to(&self.address)
    }

    fn identity_modified(&self) -> Option<SystemTime> {
        self.dialer.identity.as_ref()?.metadata().and_then(|file| file.modified()).ok()
    }

    /// Waits until the identity file is no longer that of the time `known`, and the node accepts it.
    async fn reopen_with_new_identity(
        &self,
        known: &mut Option<SystemTime>,
        way: ConnectionPath,
    ) -> EstablishedConnection {
        if self.dialer.identity.is_none() {
            return pending().await;
        }
        loop {
            sleep(IDENTITY_INTERVAL).await;
            let modified = self.identity_modified();
            if modified.is_none() || modified == *known {
                continue;
            }
            let opened = match (way, self.node) {
                (ConnectionPath::Tunnel, Some(node)) => Box::pin(self.dialer.tunnel(node, None)).await.ok(),
                _ => Box::pin(self.dialer.open(&self.address, self.node, &AtomicBool::new(false))).await.ok(),
            };
            if let Some(established) = opened {
                *known = modified;
                return established;
            }
        }
    }

    /// Waits until the node accepts a direct connection.
    async fn reopen_directly(&self) -> EstablishedConnection {
        let mut backoff = Backoff::new(MIN_DIRECT_PAUSE, MAX_DIRECT_PAUSE);
        loop {
            sleep(backoff.pause()).await;
            if let Ok(established) = Box::pin(self.dialer.open(&self.address, self.node, &AtomicBool::new(false))).await
            {
                return established;
            }
        }
    }

    async fn connect(&self) -> Result<(EstablishedConnection, ConnectionPath), ConnectionError> {
        let accepted = AtomicBool::new(false);
        let mut direct = pin!(self.dialer.open(&self.address, self.node, &accepted));
        let opened = match timeout(HEAD_START + self.round_trip(), &mut direct).await {
            Ok(opened) => opened,
            Err(_) if accepted.load(Ordering::Relaxed) => direct.await,
            Err(_) => tokio::select! {
                biased;
                opened = direct => opened,
                Ok(established) = self.tunnel(Some(&self.address)) => return Ok((established, ConnectionPath::Tunnel)),
            },
        };
        let error = match opened {
            Ok(established) => return Ok((established, ConnectionPath::Direct)),
            Err(error) => error,
        };
        // Requests look for another node meanwhile.
        self.record_failure(&error);
        // A forwarded port may have the address of one node, and lead to another.
        let has_responded = matches!(error, ConnectionError::Protocol(_) | ConnectionError::Identity(_));
        match self.tunnel((!has_responded).then_some(&self.address)).await {
            Ok(established) => Ok((established, ConnectionPath::Tunnel)),
            Err(refusal) => Err(refusal.filter(|_| !has_responded).unwrap_or(error)),
        }
    }

    fn backoff(&self) -> MutexGuard<'_, Backoff> {
        self.backoff.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tunnels(&self) -> MutexGuard<'_, TunnelSchedule> {
        self.tunnels.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`Dialer::tunnel`], if an attempt is worth its cost.
    async fn tunnel(&self, except: Option<&str>) -> Result<EstablishedConnection, Option<ConnectionError>> {
        let is_wanted = self.is_wanted.load(Ordering::Relaxed) || self.dialer.entry_points.is_used();
        let node = self.node.filter(|_| is_wanted && self.tunnels().not_before <= Instant::now()).ok_or(None)?;
        let opened = self.dialer.tunnel(node, except).await;
        let TunnelSchedule { not_before, backoff } = &mut *self.tunnels();
        match opened {
            Ok(_) => backoff.reset(),
            Err(_) => *not_before = Instant::now() + backoff.pause(),
        }
        opened
    }

    /// Records a failure. A node that is merely slow counts as reachable.
    fn record_failure(&self, trouble: &ConnectionError) {
        tracing::debug!(address = %self.address, ?trouble, "not connected");
        if !matches!(trouble, ConnectionError::Silent(_)) {
            (self.on_change)(false);
        }
    }

    /// Records that there is no connection, and that the next attempt must wait for `pause`.
    fn set_down(&self, error: ConnectionError, pause: Duration) {
        self.state.send_replace(ConnectionState::Down { error: Some(error), retry_at: Instant::now() + pause });
    }
}

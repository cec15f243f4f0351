//! Connects to a node on demand, and reconnects after growing pauses.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::hello::Welcome;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::backoff::Backoff;
use crate::connection::{Connection, ConnectionError, Greeted, Running};
use crate::dial::Dialer;

/// Called when the node becomes reachable (true) or unreachable (false).
pub(crate) type OnChange = Box<dyn Fn(bool) + Send + Sync>;

/// The link to one node. Dropping it closes the connection.
pub(crate) struct Link {
    shared: Arc<Shared>,
    task: Mutex<Option<AbortOnDropHandle<()>>>,
}

struct Shared {
    address: String,
    dialer: Dialer,
    // Why the last attempt failed, if it was because of an identity.
    refusal: Mutex<Option<String>>,
    // The node that must respond; `None` accepts any.
    node: Option<NodeId>,
    state: watch::Sender<State>,
    backoff: Mutex<Backoff>,
    on_change: OnChange,
}

enum State {
    // With the reason, if there is one. There is no new attempt before the given time.
    Down(Option<ConnectionError>, Instant),
    Connecting,
    Up(Arc<Connection>, Welcome),
}

impl Link {
    /// A link to `address`, without connecting yet.
    pub(crate) fn new(address: String, dialer: Dialer, node: Option<NodeId>, on_change: OnChange) -> Link {
        let state = watch::Sender::new(State::Down(None, Instant::now()));
        let backoff = Mutex::new(Backoff::new(Duration::from_millis(10), Duration::from_millis(500)));
        let shared = Shared { address, dialer, refusal: Mutex::default(), node, state, backoff, on_change };
        Link { shared: Arc::new(shared), task: Mutex::new(None) }
    }

    pub(crate) fn address(&self) -> &str {
        &self.shared.address
    }

    /// The open connection, if there is one.
    pub(crate) fn open(&self) -> Option<Arc<Connection>> {
        match &*self.shared.state.borrow() {
            State::Up(pipe, _) => Some(Arc::clone(pipe)),
            State::Down(..) | State::Connecting => None,
        }
    }

    /// Whether the last attempt to connect failed.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(&*self.shared.state.borrow(), State::Down(Some(_), _))
    }

    /// Why the last completed attempt to connect failed, if it was because of an identity.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.shared.refusal.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The open connection, and the node at its other end. Connects if necessary. If that has just failed, returns the
    /// reason at once, unless `now` requests another attempt.
    pub(crate) async fn pipe(&self, now: bool) -> Result<(Arc<Connection>, Welcome), ConnectionError> {
        match &*self.shared.state.borrow() {
            State::Up(pipe, welcome) => return Ok((Arc::clone(pipe), welcome.clone())),
            State::Down(Some(trouble), until) if !now && Instant::now() < *until => return Err(trouble.clone()),
            State::Down(..) | State::Connecting => {}
        }
        let mut changes = self.shared.state.subscribe();
        self.start(now);
        let gone = |_| ConnectionError::Unreachable("the client is closed".to_owned());
        match &*changes.wait_for(|state| !matches!(state, State::Connecting)).await.map_err(gone)? {
            State::Up(pipe, welcome) => Ok((Arc::clone(pipe), welcome.clone())),
            State::Down(Some(trouble), _) => Err(trouble.clone()),
            State::Down(None, _) | State::Connecting => Err(ConnectionError::Unreachable("not connected".to_owned())),
        }
    }

    /// Begins to connect, unless that is in progress or has just failed.
    pub(crate) fn poke(&self) {
        self.start(false);
    }

    fn start(&self, now: bool) {
        let started = self.shared.state.send_if_modified(|state| match state {
            State::Down(_, until) if now || Instant::now() >= *until => {
                *state = State::Connecting;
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

/// Connects once, and runs the connection until it ends.
async fn run(shared: Arc<Shared>) {
    let opened = shared.dialer.open(&shared.address, shared.node).await;
    *shared.refusal.lock().unwrap_or_else(PoisonError::into_inner) = match &opened {
        Err(ConnectionError::Identity(why)) => Some(why.clone()),
        _ => None,
    };
    let greeted = match opened.and_then(|greeted| shared.check(greeted)) {
        Ok(greeted) => greeted,
        Err(trouble) => {
            shared.note(&trouble);
            return shared.down(trouble, true);
        }
    };
    tracing::debug!(address = %shared.address, node = %greeted.welcome.node, "connected");
    (shared.on_change)(true);
    let welcome = greeted.welcome.clone();
    let (pipe, running) = Running::new(greeted);
    shared.state.send_replace(State::Up(pipe, welcome));
    // Waiting requests immediately look for another node, so the state must change before they are informed.
    let (trouble, heard) = running.until_the_end(|trouble| shared.note(trouble)).await;
    shared.down(trouble, !heard);
}

impl Shared {
    fn check(&self, greeted: Greeted) -> Result<Greeted, ConnectionError> {
        let welcome = &greeted.welcome;
        if self.dialer.hello.cluster.is_some_and(|cluster| cluster != welcome.cluster) {
            return Err(ConnectionError::Protocol(format!("{}: belongs to cluster {}", self.address, welcome.cluster)));
        }
        if self.node.is_some_and(|node| node != welcome.node) {
            return Err(ConnectionError::Protocol(format!("{}: is {}", self.address, welcome.node)));
        }
        Ok(greeted)
    }

    /// Records a failure. A node that is merely slow counts as reachable.
    fn note(&self, trouble: &ConnectionError) {
        tracing::debug!(address = %self.address, ?trouble, "not connected");
        if !matches!(trouble, ConnectionError::Silent(_)) {
            (self.on_change)(false);
        }
    }

    /// Records that the connection has ended. If it was useful, the next attempt follows at once, otherwise after a
    /// pause.
    fn down(&self, trouble: ConnectionError, pause: bool) {
        let mut backoff = self.backoff.lock().unwrap_or_else(PoisonError::into_inner);
        let until = if pause {
            Instant::now() + backoff.pause()
        } else {
            backoff.reset();
            Instant::now()
        };
        self.state.send_replace(State::Down(Some(trouble), until));
    }
}

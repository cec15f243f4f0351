//! Starts the listeners. With TLS they get their own thread, which also reloads the certificates. The HTTP API has
//! others.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use actix::Recipient;
use actix_rt::Arbiter;
use drachma_protocol::model::Grant;
use drachma_tls::{TokenHash, TokenRefusal};
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::monitor::metrics::http::{self, Scrape};
use crate::security::Security;
use crate::security::reload::TlsReloader;
use crate::transport::handshake::TlsAcceptor;
use crate::transport::web::{HttpListener, HttpService, ServerKind, service_of};
use crate::transport::{ServerState, admission, listener};

/// Finds the rights of a token's user by the rules in force.
pub type TokenAuthenticator = Arc<dyn Fn(TokenHash) -> Result<Grant, TokenRefusal> + Send + Sync>;

/// Creates the HTTP API, on its thread. The API is a client of the cluster, so this crate does not contain it.
/// The token is cancelled when the node stops.
pub type HttpApiFactory = Box<dyn FnOnce(TokenAuthenticator, OutageFlags, CancellationToken) -> HttpService + Send>;

/// Tells the HTTP API when its node cannot serve.
#[derive(Clone, Debug)]
pub struct OutageFlags {
    /// Set while the node has been unable to serve any request for a few seconds, for whatever reason.
    pub is_cut_off: Arc<AtomicBool>,
    /// Set while it has lost its links to every group's majority.
    pub is_isolated: Arc<AtomicBool>,
}

/// The listening sockets of a node, and where their connections go.
pub(crate) struct Listeners {
    pub(crate) main: TcpListener,
    pub(crate) server: Rc<ServerState>,
    pub(crate) metrics: Option<TcpListener>,
    pub(crate) scrape: Recipient<Scrape>,
}

impl Listeners {
    /// Accepts connections without TLS, on the current thread.
    pub(crate) fn open_plain(mut self) {
        if let Some((socket, metrics)) = self.metrics_server() {
            self.server.tasks.spawn(metrics.run(socket));
        }
        self.server.tasks.spawn(listener::accept(self.main, self.server.clone()));
    }

    /// Accepts connections on a new thread, which is returned.
    ///
    /// # Errors
    /// If the sockets cannot be moved there.
    pub(crate) fn open_tls(mut self, reloader: TlsReloader) -> io::Result<Arbiter> {
        let metrics = self.metrics_server().map(|(socket, metrics)| socket.into_std().map(|socket| (socket, metrics)));
        let main = self.main.into_std()?;
        let server = self.server;
        let metrics = metrics.transpose()?;
        let security = reloader.security.clone();
        let counters = server.counters.clone();
        let tasks = server.tasks.clone();

        // The new thread performs the handshakes, and hands the authenticated connections back to this one.
        let (arrivals, arrived) = mpsc::channel(listener::ACCEPT_BATCH);
        let cluster = server.identity.cluster;
        let limits = server.limits;
        let handshakes =
            TlsAcceptor { cluster, security: security.clone(), limits, counters: counters.clone(), arrivals };
        tasks.spawn(admission::reauthorize_all(server.clone(), security));
        tasks.spawn(listener::receive(arrived, server));

        let thread = Arbiter::new();
        thread.spawn_fn(move || {
            tasks.spawn(handshakes.accept(adopt(main)));
            if let Some((socket, metrics)) = metrics {
                tasks.spawn(metrics.run(adopt(socket)));
            }
            tasks.spawn(reloader.run(counters));
        });
        Ok(thread)
    }

    fn metrics_server(&mut self) -> Option<(TcpListener, HttpListener)> {
        let socket = self.metrics.take()?;
        let ServerState { security, counters, tasks, .. } = &*self.server;
        let is_local = socket.local_addr().is_ok_and(|address| address.ip().is_loopback());
        let is_public = is_local || security.as_ref().is_none_or(|security| security.allows_plain);
        let service = service_of(http::router(&self.scrape, is_public));
        let security = security.clone();
        let counters = counters.clone();
        let tasks = tasks.clone();
        Some((
            socket,
            HttpListener {
                kind: ServerKind::Metrics,
                service,
                limit: http::MAX_CONNECTIONS,
                security,
                counters,
                tasks,
            },
        ))
    }
}

/// Serves the HTTP API on new threads, so that JSON delays no heartbeat. Returns the one that accepts connections; the
/// others end with it. All share one service and one server, and so the node's limits.
///
/// # Errors
/// If the socket cannot be moved there, or the threads cannot start.
pub(crate) fn open_api(
    socket: TcpListener,
    threads: usize,
    api: HttpApiFactory,
    node: &ServerState,
    security: Arc<Security>,
    outage: OutageFlags,
) -> io::Result<Arbiter> {
    let socket = socket.into_std()?;
    let limit = node.limits.http_connections;
    let counters = node.counters.clone();
    let tasks = node.tasks.clone();
    let runtime = move || match threads {
        1 => Builder::new_current_thread().enable_all().build(),
        _ => Builder::new_multi_thread().worker_threads(threads).thread_name("http").enable_all().build(),
    };
    let thread = Arbiter::try_with_tokio_rt(runtime)?;
    let users = security.clone();
    thread.spawn_fn(move || {
        let service = api(Arc::new(move |hash| users.bearer(hash)), outage, tasks.stopping.clone());
        let server = HttpListener {
            kind: ServerKind::Api,
            service,
            limit,
            security: Some(security),
            counters,
            tasks: tasks.clone(),
        };
        tasks.spawn(server.run(adopt(socket)));
    });
    Ok(thread)
}

fn adopt(socket: std::net::TcpListener) -> TcpListener {
    TcpListener::from_std(socket).expect("a node that cannot listen must not run")
}

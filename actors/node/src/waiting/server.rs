//! The listeners of a node without data.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use drachma_actors::bootstrap::{EmptyNode, InitOrder};
use drachma_config::NodeConfig;
use drachma_framing::{FrameCodec, ReadError};
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Goodbye, Hello};
use drachma_protocol::model::Permission;
use drachma_protocol::wire::frame::{FrameKind, LIMIT_CLIENT, LIMIT_HELLO, NEWEST};
use drachma_tls::{FIRST_BYTE, Incoming, Principal, VerifiedIdentity};
use futures_util::StreamExt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::timeout;
use tokio_util::codec::FramedRead;

use super::send;
use crate::monitor::metrics::http;
use crate::node::{NodeError, bind};
use crate::process::counters::Counters;
use crate::process::tasks::Tasks;
use crate::security::Security;
use crate::security::reload::TlsReloader;
use crate::transport::handshake::TLS_REQUIRED;
use crate::transport::handshake_queue::{HandshakePermit, HandshakeQueue};
use crate::transport::hello::goodbye;
use crate::transport::listener;
use crate::transport::web::{self, service_of};

const MAX_CONNECTIONS: usize = 256;
/// Maximum number of those that may send a large frame.
const MAX_INITS: usize = 8;
/// The lifetime of a connection.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A request of an authorised `init`.
#[derive(Debug)]
pub enum InitCall {
    /// It asks for the node's state.
    GetState(oneshot::Sender<EmptyNode>),
    /// It gives an order, and waits until the sender is dropped.
    Order(Box<InitOrder>, oneshot::Sender<()>),
}

/// Listens until it is dropped. Passes the requests of `init` to `calls`, and tells clients and probes the `reason` why
/// the node waits.
///
/// # Errors
/// If an address or the node's certificate is unusable.
pub async fn serve(config: &NodeConfig, reason: String, calls: mpsc::Sender<InitCall>) -> Result<(), NodeError> {
    let reloader = config.tls.as_ref().map(|tls| TlsReloader::load(tls, config.node, None)).transpose()?;
    let security = reloader.as_ref().map(|reloader| reloader.security.clone());
    let socket = listener::bind(&config.listen).and_then(|socket| socket.listen(listener::BACKLOG));
    let socket = socket.map_err(|error| NodeError::Listen { address: config.listen.clone(), error })?;
    let counters = Arc::<Counters>::default();
    let tasks = LocalSet::new();
    if let Some(reloader) = reloader {
        tasks.spawn_local(reloader.run(counters.clone()));
    }
    if let Some(address) = &config.metrics {
        let reason = reason.clone();
        let not_ready = move || std::future::ready((StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")));
        let probes = web::HttpListener {
            kind: web::ServerKind::Metrics,
            service: service_of(Router::new().route("/health", get(async || "waiting\n")).fallback(not_ready)),
            limit: http::MAX_CONNECTIONS,
            security: security.clone(),
            counters: counters.clone(),
            tasks: Tasks::default(),
        };
        tasks.spawn_local(probes.run(bind("metrics", address, http::BACKLOG)?()?));
    }
    let server = Rc::new(Server { security, reason, calls, inits: Semaphore::new(MAX_INITS) });
    let queue = HandshakeQueue::new(MAX_CONNECTIONS);
    let start = |stream, from: SocketAddr| {
        spawn_local(server.clone().serve(stream, from.ip(), queue.enter(from.ip())));
    };
    tasks.run_until(listener::accept_each(socket, &counters, start)).await;
    Ok(())
}

struct Server {
    security: Option<Arc<Security>>,
    reason: String,
    calls: mpsc::Sender<InitCall>,
    inits: Semaphore,
}

impl Server {
    async fn serve(self: Rc<Self>, mut stream: TcpStream, from: IpAddr, mut permit: HandshakePermit) {
        let displaced = permit.displaced.clone();
        let served = async {
            if let Err(error) = Box::pin(self.handshake(&mut stream, from, &mut permit)).await {
                tracing::debug!(%from, %error, "connection closed");
            }
            drachma_tls::linger(stream).await;
        };
        displaced.run_until_cancelled(timeout(TIMEOUT, served)).await;
    }

    async fn handshake(
        &self,
        stream: &mut TcpStream,
        from: IpAddr,
        permit: &mut HandshakePermit,
    ) -> Result<(), ReadError> {
        stream.set_nodelay(true)?;
        let mut first = [0];
        stream.peek(&mut first).await?;
        match &self.security {
            Some(security) if first == [FIRST_BYTE] => {
                let incoming = Incoming::read(stream).await?;
                permit.wait_for_turn(incoming.purpose()).await;
                let (stream, certificate) = incoming.accept(&security.credentials()).await?;
                self.exchange(stream, from, Some(&certificate)).await
            }
            Some(security) if !security.allows_plain => {
                Ok(send(stream, FrameKind::Goodbye, &goodbye(ConnectionRefusal::Stranger, TLS_REQUIRED)).await?)
            }
            _ => self.exchange(stream, from, None).await,
        }
    }

    async fn exchange(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        from: IpAddr,
        certificate: Option<&VerifiedIdentity>,
    ) -> Result<(), ReadError> {
        let mut frames = FramedRead::new(stream, FrameCodec::new(LIMIT_HELLO));
        let first = frames.next().await.ok_or(ReadError::Closed)?;
        let authorized = match first.and_then(|frame| frame.expect(FrameKind::Hello)?.value()) {
            Ok(hello) => self.authorize(&hello, from, certificate),
            Err(_) => Err(goodbye(ConnectionRefusal::Malformed, "expected Hello")),
        };
        if let Err(reason) = authorized {
            return Ok(send(frames.get_mut(), FrameKind::Goodbye, &reason).await?);
        }

        let _turn = self.inits.acquire().await;
        let (reply, state) = oneshot::channel();
        self.calls.send(InitCall::GetState(reply)).await.map_err(|_| ReadError::Closed)?;
        send(frames.get_mut(), FrameKind::Bootstrap, &state.await.map_err(|_| ReadError::Closed)?).await?;
        frames.decoder_mut().set_negotiated(LIMIT_CLIENT, NEWEST);
        let order = frames.next().await.ok_or(ReadError::Closed)??.expect(FrameKind::Bootstrap)?.value()?;
        let name = certificate.and_then(|certificate| certificate.names.first());
        tracing::info!(target: "audit", %from, name, "received an order of `cluster init`");
        let (reply, done) = oneshot::channel();
        self.calls.send(InitCall::Order(order, reply)).await.map_err(|_| ReadError::Closed)?;
        // It is dropped without a value.
        let _ = done.await;
        Ok(())
    }

    fn authorize(&self, hello: &Hello, from: IpAddr, certificate: Option<&VerifiedIdentity>) -> Result<(), Goodbye> {
        if hello.caller != Caller::Init {
            return Err(goodbye(ConnectionRefusal::Waiting, self.reason.clone()));
        }
        if !(hello.lowest..=hello.highest).contains(&NEWEST) {
            return Err(goodbye(ConnectionRefusal::Version, "`cluster init` must have the same version as the nodes"));
        }
        let Some(security) = &self.security else { return Ok(()) };
        // Require a certificate even where plain connections are allowed, because an `init` without TLS supplies no
        // users for the new cluster.
        let certificate = certificate.ok_or_else(|| goodbye(ConnectionRefusal::Stranger, TLS_REQUIRED))?;
        let why = match security.rules().file.access().identify(certificate) {
            Ok(Principal::User(grant)) if grant.has(Permission::Admin) && grant.has(Permission::Operate) => {
                return Ok(());
            }
            Ok(_) => {
                "`cluster init` needs a user with the roles admin and operator in the node's access.toml".to_owned()
            }
            Err(why) => why,
        };
        security.audit.refused(from, Some(certificate), &why);
        Err(goodbye(ConnectionRefusal::Stranger, why))
    }
}

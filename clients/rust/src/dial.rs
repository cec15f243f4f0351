//! Opens a connection to a node: TCP or a tunnel through another node, then TLS if the client has an identity, then
//! Hello.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use drachma_framing::{ReadError, greet};
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::hello::Hello;
use drachma_protocol::wire::frame::{self, FrameKind, LIMIT_HELLO, LIMIT_PEER};
use drachma_tls::{Credentials, Purpose};
use futures_util::StreamExt;
use tokio::io::{AsyncRead, AsyncWriteExt, BufReader, Join, ReadBuf, join};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::Notify;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

use crate::connection::{ConnectionError, EstablishedConnection, Reader, Writer, most_informative};
use crate::entry_points::EntryPoints;
use crate::race::race_ok;
use crate::round_trips::RoundTrips;

/// Timeout for the response to Hello. A node that takes longer is slow, not unreachable. The network's
/// [allowance](RoundTrips::allowance) is added to this and the next two.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
/// The longer timeout with TLS. Handshakes queue up after a failover, and a client that gives up wastes the node's
/// work.
const TLS_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the response to a request for a tunnel. The node itself tries for 2 s.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of bytes per read from the socket. `rustls` by itself reads 4 KiB.
const READ_BUFFER_BYTES: usize = 64 * 1024;
/// How long an address or an entry point may take before the next one is tried, too.
const STAGGER: Duration = Duration::from_millis(100);
/// Once an entry point has reported that it cannot reach a node, the others have this much time left.
const TUNNEL_GRACE: Duration = Duration::from_millis(250);

/// The beginning of every HTTP response.
const HTTP: [u8; 4] = *b"HTTP";
/// What to use instead of an address for HTTP.
const PORT_HINT: &str = "The command line and the Rust client need a node's own HOST:PORT, such as 127.0.0.1:7101";

/// How a client introduces itself, and where it can enter the cluster.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) hello: Hello,
    /// The identity file; `None` for plain connections.
    pub(crate) identity: Option<PathBuf>,
    pub(crate) entry_points: Arc<EntryPoints>,
    pub(crate) round_trips: Arc<RoundTrips>,
    /// The number of connections that have ended.
    pub(crate) disconnections: Arc<AtomicU64>,
}

impl Dialer {
    pub(crate) fn new(hello: Hello, identity: Option<PathBuf>, endpoints: &[String]) -> Dialer {
        Dialer {
            hello,
            identity,
            entry_points: Arc::new(EntryPoints::new(endpoints)),
            round_trips: Arc::default(),
            disconnections: Arc::default(),
        }
    }

    /// Connects to `address`, where `node` must respond, or any node if that is `None`. Sets `accepted` when the TCP
    /// connection is made.
    pub(crate) async fn open(
        &self,
        address: &str,
        node: Option<NodeId>,
        accepted: &AtomicBool,
    ) -> Result<EstablishedConnection, ConnectionError> {
        let opened = async {
            if address.contains("://") {
                return Err(ConnectionError::Protocol(format!("this is a URL, as for the HTTP API. {PORT_HINT}")));
            }
            let sockets = timeout(self.round_trips.connect_timeout(address), lookup_host(address))
                .await
                .map_err(connect_timed_out)?
                .map_err(ReadError::Io)?;
            self.open_any(address, sockets.collect(), node, accepted).await
        };
        let opened = opened.await.map_err(|error| error.at(address));
        self.entry_points.record(address, opened.is_ok());
        opened
    }

    /// Connects to one of the addresses of a host name. They may be different nodes, so the first to complete the
    /// handshake wins, not the first to accept.
    async fn open_any(
        &self,
        address: &str,
        sockets: Vec<SocketAddr>,
        node: Option<NodeId>,
        accepted: &AtomicBool,
    ) -> Result<EstablishedConnection, ConnectionError> {
        let open = |socket| async move {
            let started_at = Instant::now();
            let stream = timeout(self.round_trips.connect_timeout(address), TcpStream::connect(socket))
                .await
                .inspect_err(|_| self.round_trips.record(address, None))
                .map_err(connect_timed_out)?
                .map_err(ReadError::Io)?;
            self.round_trips.record(address, Some(started_at.elapsed()));
            accepted.store(true, Ordering::Relaxed);
            // Otherwise a small request would wait for the acknowledgement of the previous one.
            stream.set_nodelay(true).map_err(ReadError::Io)?;
            let (reader, writer) = stream.into_split();
            self.handshake(Box::new(reader), Box::new(writer), node).await
        };
        let none = || ConnectionError::Unreachable("the name has no address".to_owned());
        race_ok(sockets.into_iter().map(open).collect(), STAGGER)
            .await
            .map_err(|errors| most_informative(errors).unwrap_or_else(none))
    }

    /// Connects to `node` through another one, which is not at the address `except`. On failure returns the reason if
    /// all entry points refuse the client's identity.
    pub(crate) async fn tunnel(
        &self,
        node: NodeId,
        except: Option<&str>,
    ) -> Result<EstablishedConnection, Option<ConnectionError>> {
        let refused = &Notify::new();
        let through = |entry: String| async move {
            let outer = self.open(&entry, None, &AtomicBool::new(false)).await?;
            if outer.welcome.node == node {
                return Ok(outer);
            }
            let limit = TUNNEL_TIMEOUT + self.round_trips.allowance();
            let asked = timeout(limit, ask_for_tunnel(outer, node)).await.map_err(connect_timed_out)?;
            let (reader, writer) = asked.inspect_err(|_| refused.notify_one())?;
            self.handshake(reader, writer, Some(node)).await
        };
        let tries = self.entry_points.best(except).into_iter().map(through).collect();
        let ended = tokio::select! {
            biased;
            ended = race_ok(tries, STAGGER) => ended,
            () = async { refused.notified().await; sleep(TUNNEL_GRACE).await } => Err(Vec::new()),
        };
        ended.inspect(|_| self.entry_points.set_used()).map_err(|mut errors| {
            tracing::debug!(%node, ?errors, "no tunnel");
            let is_refused = errors.iter().all(|error| matches!(error, ConnectionError::Identity(_)));
            if is_refused { errors.pop() } else { None }
        })
    }

    /// Runs the TLS and Hello handshakes on a stream, and checks the cluster and the node that respond.
    async fn handshake(
        &self,
        reader: Reader,
        writer: Writer,
        node: Option<NodeId>,
    ) -> Result<EstablishedConnection, ConnectionError> {
        let allowance = self.round_trips.allowance();
        let established = match &self.identity {
            Some(file) => {
                let stream = join(HttpDetector { reader, is_checked: false }, writer);
                timeout(TLS_TIMEOUT + allowance, Box::pin(self.greet_tls(stream, file, node))).await
            }
            None => timeout(HELLO_TIMEOUT + allowance, self.greet(reader, writer)).await,
        };
        let established = established.map_err(|_| ConnectionError::Silent("no response to Hello".to_owned()))??;
        let welcome = &established.welcome;
        if self.hello.cluster.is_some_and(|cluster| cluster != welcome.cluster) {
            return Err(ConnectionError::Protocol(format!("belongs to cluster {}", welcome.cluster)));
        }
        if node.is_some_and(|node| node != welcome.node) {
            return Err(ConnectionError::Protocol(format!("is {}", welcome.node)));
        }
        Ok(established)
    }

    async fn greet_tls(
        &self,
        stream: Join<HttpDetector, Writer>,
        file: &Path,
        node: Option<NodeId>,
    ) -> Result<EstablishedConnection, ConnectionError> {
        let credentials = Credentials::load(file).map_err(|error| ConnectionError::Identity(error.to_string()))?;
        let stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        let connected = drachma_tls::connect(stream, &credentials, node, Purpose::Client).await;
        let (stream, proof) = connected.map_err(|error| handshake_error(error.into()))?;
        let (reader, writer) = tokio::io::split(stream);
        let established = self.greet(Box::new(reader), Box::new(writer)).await?;
        let claimed = established.welcome.node;
        if !proof.names.contains(&credentials.domain().node(claimed)) {
            return Err(ConnectionError::Identity(format!("claims to be {claimed}, but has another certificate")));
        }
        Ok(established)
    }

    async fn greet(&self, reader: Reader, writer: Writer) -> Result<EstablishedConnection, ConnectionError> {
        // A page of the log may be as large as a frame between nodes.
        greet((reader, writer), &self.hello, LIMIT_PEER).await.map_err(handshake_error)
    }
}

/// Turns a new connection into a stream to `node`.
async fn ask_for_tunnel(outer: EstablishedConnection, node: NodeId) -> Result<(Reader, Writer), ReadError> {
    let EstablishedConnection { welcome, mut frames, mut writer } = outer;
    let mut out = Vec::new();
    frame::encode(&mut out, welcome.version, FrameKind::Tunnel, 0, &node);
    writer.write_all(&out).await?;
    writer.flush().await?;
    frames.next().await.ok_or(ReadError::Closed)??.expect(FrameKind::Tunnel)?;
    // No bytes are lost with the buffer, because a node sends nothing before Hello.
    Ok((frames.into_inner(), writer))
}

fn connect_timed_out(_: Elapsed) -> ConnectionError {
    ConnectionError::Unreachable("timed out connecting".to_owned())
}

fn handshake_error(error: ReadError) -> ConnectionError {
    let http = || ConnectionError::Protocol(format!("this port serves HTTP. {PORT_HINT}"));
    match &error {
        // Read as a frame, the response begins with an impossible length.
        ReadError::Frame(found) if frame::length(&HTTP, LIMIT_HELLO).as_ref() == Err(found) => http(),
        ReadError::Io(cause) if cause.get_ref().is_some_and(|source| source.is::<IsHttp>()) => http(),
        ReadError::Io(cause) => drachma_tls::explain(cause).map_or_else(|| error.into(), ConnectionError::Identity),
        _ => error.into(),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the response is HTTP")]
struct IsHttp;

/// Fails with [`IsHttp`] if the first bytes are an HTTP response. TLS could not tell that from a node without TLS.
struct HttpDetector {
    reader: Reader,
    is_checked: bool,
}

impl AsyncRead for HttpDetector {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.reader).poll_read(cx, buffer))?;
        let is_http = !std::mem::replace(&mut self.is_checked, true) && buffer.filled().starts_with(&HTTP);
        Poll::Ready(if is_http { Err(io::Error::other(IsHttp)) } else { Ok(()) })
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::ClusterId;
    use drachma_protocol::message::hello::Welcome;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// A node that welcomes every caller.
    async fn node(node: u16) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut out = Vec::new();
        let welcome = Welcome { version: frame::NEWEST, cluster: ClusterId(1), node: NodeId(node) };
        frame::encode(&mut out, frame::NEWEST, FrameKind::Welcome, 0, &welcome);
        tokio::spawn(async move {
            let mut open = Vec::new();
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.write_all(&out).await.unwrap();
                open.push(stream);
            }
        });
        address
    }

    #[tokio::test(start_paused = true)]
    async fn each_address_of_a_name_is_tried_until_the_wanted_node_responds() {
        let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let refusing = TcpSocket::new_v4().unwrap();
        refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let sockets = vec![hanging.local_addr().unwrap(), refusing.local_addr().unwrap(), node(1).await, node(2).await];
        let dialer = Dialer::new(crate::router::hello(), None, &[]);
        let accepted = AtomicBool::new(false);
        let open = async |node| {
            dialer.open_any("name", sockets.clone(), node, &accepted).await.map(|greeted| greeted.welcome.node)
        };
        assert!(open(None).await.is_ok());
        assert_eq!(open(Some(NodeId(2))).await, Ok(NodeId(2)));
    }
}

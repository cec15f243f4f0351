//! Performs inbound TLS handshakes, on a thread that runs no roles.
//!
//! A handshake takes about a millisecond of CPU. On the leader's thread, 10,000 clients that reconnect after a failover
//! would stop its heartbeats for seconds. So only callers with a valid certificate ever reach the gateway's thread.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use drachma_config::NodeLimits;
use drachma_protocol::ids::ClusterId;
use drachma_protocol::message::hello::ConnectionRefusal;
use drachma_protocol::wire::frame::{self, FrameKind};
use drachma_tls::{FIRST_BYTE, Incoming, RecordLayer, VerifiedIdentity};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::handshake_queue::{HandshakePermit, HandshakeQueue};
use super::hello::goodbye;
use super::listener::{self, AcceptedConnection};
use crate::process::clock::duration;
use crate::process::counters::Counters;
use crate::security::Security;

pub(crate) const TLS_REQUIRED: &str = "this cluster requires TLS: name your identity file, such as data/tls/owner.pem where \
    `drachma up` ran, with --identity or DRACHMA_IDENTITY";

/// Performs handshakes, and passes the connections on.
pub(crate) struct TlsAcceptor {
    pub(crate) cluster: ClusterId,
    pub(crate) security: Arc<Security>,
    pub(crate) limits: NodeLimits,
    pub(crate) counters: Arc<Counters>,
    pub(crate) arrivals: mpsc::Sender<AcceptedConnection>,
}

impl TlsAcceptor {
    /// Accepts connections until it is dropped.
    pub(crate) async fn accept(self, listener: TcpListener) {
        let queue = HandshakeQueue::new(self.limits.before_hello);
        let this = Rc::new(self);
        let start = |stream, from: SocketAddr| {
            actix_rt::spawn(this.clone().serve(stream, from, queue.enter(from.ip())));
        };
        listener::accept_each(listener, &this.counters, start).await;
    }

    async fn serve(self: Rc<Self>, stream: TcpStream, from: SocketAddr, mut permit: HandshakePermit) {
        let displaced = permit.displaced.clone();
        tokio::select! {
            biased;
            () = displaced.cancelled() => self.counters.others_gave_way.increment(),
            ended = timeout(duration(self.limits.hello), self.establish(stream, from, &mut permit)) => match ended {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::debug!(%from, %error, "connection closed during the handshake"),
                Err(_) => self.counters.handshakes_timed_out.increment(),
            },
        }
    }

    async fn establish(&self, mut stream: TcpStream, from: SocketAddr, permit: &mut HandshakePermit) -> io::Result<()> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Ok(()); // A load balancer's health check.
        }
        let tls = match first {
            [FIRST_BYTE] => self.handshake(&mut stream, permit).await.map(Some),
            _ if self.security.allows_plain => Ok(None),
            // The first letter of an HTTP method. As the first byte of a frame's length, it would exceed every limit.
            [b'A'..=b'Z'] => Err(refuse_http(&mut stream, self.cluster).await),
            _ => Err(refuse_plain(&mut stream).await),
        };
        match tls {
            // Sending fails only while the node stops.
            Ok(tls) => drop(self.arrivals.send(AcceptedConnection { stream: stream.into_std()?, from, tls }).await),
            Err(error) => {
                self.security.audit.refused(from.ip(), None, &error.to_string());
                self.counters.handshakes_failed.increment();
                drachma_tls::linger(stream).await;
            }
        }
        Ok(())
    }

    async fn handshake(
        &self,
        stream: &mut TcpStream,
        permit: &mut HandshakePermit,
    ) -> io::Result<(Box<RecordLayer>, VerifiedIdentity)> {
        stream.set_nodelay(true)?;
        let incoming = Incoming::read(stream).await?;
        permit.wait_for_turn(incoming.purpose()).await;
        let (stream, certificate) = incoming.accept(&self.security.credentials()).await?;
        self.counters.handshakes.increment();
        Ok((Box::new(RecordLayer::new(stream.into_inner().1)), certificate))
    }
}

/// Tells an HTTP client that it has the wrong port. After `wrong_cluster`, clients try their other endpoints and then
/// stop at once.
async fn refuse_http(stream: &mut TcpStream, cluster: ClusterId) -> io::Error {
    let problem = concat!(
        r#"{"type":"/problems/wrong_cluster","title":"Wrong port","status":421,"code":"wrong_cluster","#,
        r#""detail":"This port is for nodes, the command line and the Rust client. The HTTP API and the console have their own, "#,
        r#"such as 7100: see the output of `drachma up`, or [http] in the configuration.","outcome":"refused","final":false}"#,
        "\n"
    );
    let response = format!(
        "HTTP/1.1 421 Misdirected Request\r\nContent-Type: application/problem+json\r\nDrachma-Cluster: {cluster}\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n{problem}",
        problem.len()
    );
    stream.write_all(response.as_bytes()).await.err().unwrap_or_else(|| io::Error::other("the caller uses HTTP"))
}

/// Tells a caller without TLS why it is refused, in a frame that it can read.
async fn refuse_plain(stream: &mut TcpStream) -> io::Error {
    let mut out = Vec::new();
    frame::encode(&mut out, frame::NEWEST, FrameKind::Goodbye, 0, &goodbye(ConnectionRefusal::Stranger, TLS_REQUIRED));
    stream.write_all(&out).await.err().unwrap_or_else(|| io::Error::other("the caller does not use TLS"))
}

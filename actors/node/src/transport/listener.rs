//! Accepts connections, and pauses when the operating system has no resources left.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::rc::Rc;
use std::time::Duration;

use drachma_tls::{RecordLayer, VerifiedIdentity};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;

use super::slots::ConnectionSlot;
use super::{ConnectedClient, ServerState, connection};
use crate::process::counters::Counters;

/// Maximum number of connections that wait to be accepted.
pub(crate) const BACKLOG: u32 = 4_096;
/// First pause after a failure; doubles up to [`LONGEST_PAUSE`].
const PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Number of connections accepted before their Hellos are read. Far smaller than the limit for connections without a
/// Hello, so that one which has sent its Hello is not replaced by others that arrive with it.
pub(crate) const ACCEPT_BATCH: usize = 16;

/// Binds `address`, `host:port`, so that no other process can use it. Listening begins later.
///
/// # Errors
/// If none of the addresses that it resolves to can be bound.
pub(crate) fn bind(address: &str) -> io::Result<TcpSocket> {
    let mut last = io::Error::new(io::ErrorKind::AddrNotAvailable, "the name resolves to no address");
    for candidate in address.to_socket_addrs()? {
        match bind_to(candidate) {
            Ok(socket) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn bind_to(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A restarted node must not wait until the system has forgotten its old connections.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Accepts connections until it is dropped. Open connections continue.
pub(crate) async fn accept(listener: TcpListener, server: Rc<ServerState>) {
    accept_each(listener, &server.counters, |stream, from| admit(stream, from, None, &server)).await;
}

/// A connection that the handshake thread has accepted.
pub(crate) struct AcceptedConnection {
    pub(crate) stream: std::net::TcpStream,
    pub(crate) from: SocketAddr,
    /// `None` for a plain connection.
    pub(crate) tls: Option<(Box<RecordLayer>, VerifiedIdentity)>,
}

/// Serves the connections from the handshake thread until it is dropped. Open connections continue.
pub(crate) async fn receive(mut arrivals: mpsc::Receiver<AcceptedConnection>, server: Rc<ServerState>) {
    let mut batch = Vec::new();
    while arrivals.recv_many(&mut batch, ACCEPT_BATCH).await > 0 {
        for AcceptedConnection { stream, from, tls } in batch.drain(..) {
            match TcpStream::from_std(stream) {
                Ok(stream) => admit(stream, from, tls, &server),
                Err(_) => server.counters.accept_errors.increment(),
            }
        }
        tokio::task::yield_now().await;
    }
}

/// Passes each new connection to `start`, until it is dropped.
pub(crate) async fn accept_each(listener: TcpListener, counters: &Counters, start: impl Fn(TcpStream, SocketAddr)) {
    loop {
        for _ in 0..ACCEPT_BATCH {
            let (stream, from) = next_connection(&listener, counters).await;
            start(stream, from);
        }
        tokio::task::yield_now().await;
    }
}

pub(crate) async fn next_connection(listener: &TcpListener, counters: &Counters) -> (TcpStream, SocketAddr) {
    let mut pause = PAUSE;
    loop {
        match listener.accept().await {
            Ok(connection) => {
                counters.connections_accepted.increment();
                return connection;
            }
            Err(error) => {
                counters.accept_errors.increment();
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(LONGEST_PAUSE);
            }
        }
    }
}

fn admit(
    stream: TcpStream,
    from: SocketAddr,
    tls: Option<(Box<RecordLayer>, VerifiedIdentity)>,
    server: &Rc<ServerState>,
) {
    let (records, certificate) = tls.unzip();
    let now = server.clock.now();
    let slot = Rc::new(
        ConnectionSlot::new(server.next_connection(), from.ip(), ConnectedClient::outbox(), now)
            .with_certificate(certificate),
    );
    server.slots.add(slot.clone(), now);
    let guard = SlotGuard::new(server.clone(), slot.clone());
    let task = actix_rt::spawn(async move {
        connection::serve(stream, records, from, &guard.slot, guard.server.clone()).await;
    });
    slot.set_task(task.abort_handle());
}

/// Frees the slot of a connection when it ends.
struct SlotGuard {
    server: Rc<ServerState>,
    slot: Rc<ConnectionSlot>,
}

impl SlotGuard {
    fn new(server: Rc<ServerState>, slot: Rc<ConnectionSlot>) -> SlotGuard {
        server.counters.connections_open.increment();
        SlotGuard { server, slot }
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        self.server.slots.remove(&self.slot);
        self.server.counters.connections_open.decrement();
    }
}

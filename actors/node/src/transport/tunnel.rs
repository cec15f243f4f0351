//! Tunnels: relays bytes between a client and a node that it cannot reach directly.
//!
//! Inside, the client opens an ordinary connection. So TLS and the user's identity hold from end to end, and this node
//! can neither read nor forge a request. A tunnel only leads to a node of the cluster map. It stays a client's
//! connection here: it has a slot, and is closed when its user loses access. Each direction reads only after its last
//! chunk is written, which bounds the memory.

use std::rc::Rc;
use std::time::Duration;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::hello::{ConnectionRefusal, Goodbye};
use drachma_protocol::wire::frame::{self, FrameKind, LIMIT_HELLO};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::ServerState;
use super::admission::certified_node;
use super::hello::goodbye;
use super::owner::OwnerUsage;
use super::slots::ConnectionSlot;
use crate::process::clock::duration;

/// Maximum number of bytes per read, in each direction.
const CHUNK: usize = 16 * 1024;
/// Timeout for connecting to the other node: twice the longest supported round trip. It does not back off, because the
/// other node is usually down, and the client waits for the refusal.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A tunnel from a client's connection. It counts against the limits until it is dropped.
struct Tunnel<'a> {
    server: &'a ServerState,
    slot: &'a ConnectionSlot,
    usage: Rc<OwnerUsage>,
}

/// Connects a client to `node`, and passes bytes until either side closes or stops reading.
///
/// # Errors
/// The Goodbye, if the tunnel is refused.
pub(super) async fn serve(
    server: &ServerState,
    slot: &ConnectionSlot,
    client: impl AsyncRead + Unpin,
    node: NodeId,
) -> Result<(), Goodbye> {
    let open = async {
        let tunnel = Tunnel::admit(server, slot, node)?;
        Ok((tunnel, connect(server, node).await?))
    };
    let (tunnel, mut target) = open.await.inspect_err(|_| server.counters.tunnels_refused.increment())?;
    slot.outbox.append(LIMIT_HELLO, |out| frame::encode(out, slot.outbox.version(), FrameKind::Tunnel, 0, &node));
    slot.is_tunnel.set(true);
    let (from_target, to_target) = target.split();
    tokio::select! {
        _ = tunnel.upstream(client, to_target) => {}
        _ = tunnel.downstream(from_target) => {}
    }
    Ok(())
}

async fn connect(server: &ServerState, node: NodeId) -> Result<TcpStream, Goodbye> {
    let own = server.identity.node;
    let unreachable = |why: &str| goodbye(ConnectionRefusal::Unreachable, format!("{own} cannot reach {node}: {why}"));
    let address = server.identity.view.addresses().remove(&node).filter(|_| node != own);
    let address = address.ok_or_else(|| unreachable("it is not another node of this cluster"))?;
    if server.faults.as_ref().is_some_and(|faults| faults.is_cut(node)) {
        return Err(unreachable("disconnected by fault injection"));
    }
    let connected =
        timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.map_err(|_| unreachable("timed out"))?;
    connected
        .and_then(|stream| super::configure_socket(&stream).map(|()| stream))
        .map_err(|error| unreachable(&error.to_string()))
}

impl<'a> Tunnel<'a> {
    fn admit(server: &'a ServerState, slot: &'a ConnectionSlot, target: NodeId) -> Result<Tunnel<'a>, Goodbye> {
        if server.security.is_some() && slot.certificate.is_none() {
            return Err(goodbye(ConnectionRefusal::Stranger, "a tunnel needs a certificate: name your identity file"));
        }
        // A node's HTTP API needs a way around a broken link. But a joining node chooses its own address, and could so
        // reach any port that this machine reaches. Voters were admitted by an operator, and are trusted with the log.
        if let Some(caller) = certified_node(server, slot) {
            let map = server.identity.view.map();
            let is_voter = |node: NodeId| map.open_groups().any(|fact| fact.voters.contains(&node));
            if !is_voter(caller) || !is_voter(target) {
                return Err(goodbye(
                    ConnectionRefusal::Unreachable,
                    "among nodes, only voters may tunnel, and only to voters",
                ));
            }
        }
        let usage = server.slots.usage(slot);
        if !server.tunnels.admits(&slot.grant.borrow(), Some(usage.tunnels.get()), 1) {
            return Err(goodbye(ConnectionRefusal::Overloaded, "too many tunnels through this node"));
        }
        server.tunnels.take(1);
        usage.tunnels.update(|count| count + 1);
        server.counters.tunnels_open.increment();
        Ok(Tunnel { server, slot, usage })
    }

    /// From the client to the other node.
    async fn upstream(&self, mut client: impl AsyncRead + Unpin, mut target: impl AsyncWrite + Unpin) -> Option<()> {
        let mut received = vec![0; CHUNK];
        let mut plain = Vec::new();
        loop {
            let count = client.read(&mut received).await.ok().filter(|count| *count > 0)?;
            let (bytes, is_closed) = match self.slot.outbox.records() {
                Some(mut records) => {
                    plain.clear();
                    records.open(&received[..count], &mut plain).ok()?;
                    (&plain[..], records.is_closed())
                }
                None => (&received[..count], false),
            };
            timeout(duration(self.server.limits.unread), target.write_all(bytes)).await.ok()?.ok()?;
            if is_closed {
                return None;
            }
            self.on_relayed(count).await;
        }
    }

    /// From the other node to the client.
    async fn downstream(&self, mut target: impl AsyncRead + Unpin) -> Option<()> {
        let mut received = vec![0; CHUNK];
        let outbox = &self.slot.outbox;
        loop {
            outbox.flush();
            while outbox.is_stuck() && !outbox.has_failed() {
                timeout(duration(self.server.limits.unread), outbox.writable()).await.ok()?;
                outbox.flush();
            }
            if outbox.has_failed() {
                return None;
            }
            let count = target.read(&mut received).await.ok().filter(|count| *count > 0)?;
            outbox.append(CHUNK, |out| out.extend_from_slice(&received[..count]));
            self.on_relayed(count).await;
        }
    }

    async fn on_relayed(&self, bytes: usize) {
        self.server.counters.tunnel_bytes.add(bytes as u64);
        self.slot.touch(self.server.clock.now());
        // There is more to read; first give other tasks a turn, because this may be a leader's thread.
        if bytes == CHUNK {
            tokio::task::yield_now().await;
        }
    }
}

impl Drop for Tunnel<'_> {
    fn drop(&mut self) {
        self.server.tunnels.release(1);
        self.usage.tunnels.update(|count| count - 1);
        self.server.counters.tunnels_open.decrement();
    }
}

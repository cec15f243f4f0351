//! The calls of `init` to the founders.

use std::time::Duration;

use drachma_actors::bootstrap::{EmptyNode, FounderState, InitOrder};
use drachma_framing::{FrameCodec, ReadError};
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Hello, Welcome};
use drachma_protocol::wire::frame::{FrameKind, LIMIT_CLIENT, VERSIONS};
use drachma_tls::{Credentials, Purpose};
use futures_util::{StreamExt, stream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::codec::FramedRead;

use super::send;

/// Timeout for one call, from connecting to the last response. It suffices for round trips of 1 s, and the
/// next call shows whether an order has taken effect.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of calls at a time.
const MAX_CONCURRENT_CALLS: usize = 64;

/// Why a founder has not answered.
#[derive(Debug)]
pub enum CallError {
    /// It may answer later.
    Unreachable(String),
    /// One side does not accept the other's identity or version.
    Refused(String),
}

impl From<ReadError> for CallError {
    fn from(error: ReadError) -> CallError {
        let refusal = match &error {
            ReadError::Goodbye(reason)
                if matches!(reason.refusal, ConnectionRefusal::Stranger | ConnectionRefusal::Version) =>
            {
                Some(reason.text.clone())
            }
            ReadError::Io(cause) => drachma_tls::explain(cause),
            _ => None,
        };
        refusal.map_or_else(|| CallError::Unreachable(error.to_string()), CallError::Refused)
    }
}

/// Asks the node at each address for its state, and then gives it the order that is meant for it, if any. Returns one
/// result for each address, in order.
pub async fn call_all(
    addresses: &[String],
    credentials: Option<&Credentials>,
    orders: &[InitOrder],
) -> Vec<Result<(NodeId, FounderState), CallError>> {
    let calls = addresses.iter().map(|address| async move {
        let called = timeout(TIMEOUT, Box::pin(call(address, credentials, orders))).await;
        called.unwrap_or_else(|_| Err(CallError::Unreachable("no response".to_owned())))
    });
    stream::iter(calls).buffered(MAX_CONCURRENT_CALLS).collect().await
}

async fn call(
    address: &str,
    credentials: Option<&Credentials>,
    orders: &[InitOrder],
) -> Result<(NodeId, FounderState), CallError> {
    let socket = TcpStream::connect(address).await.map_err(ReadError::Io)?;
    socket.set_nodelay(true).map_err(ReadError::Io)?;
    let Some(credentials) = credentials else { return Ok(exchange(socket, orders).await?) };
    let (socket, certificate) =
        drachma_tls::connect(socket, credentials, None, Purpose::Client).await.map_err(ReadError::Io)?;
    let (node, answer) = exchange(socket, orders).await?;
    if !certificate.names.contains(&credentials.domain().node(node)) {
        return Err(CallError::Refused(format!("claims to be {node}, but has another certificate")));
    }
    Ok((node, answer))
}

async fn exchange(
    mut socket: impl AsyncRead + AsyncWrite + Unpin,
    orders: &[InitOrder],
) -> Result<(NodeId, FounderState), ReadError> {
    let hello = Hello {
        lowest: *VERSIONS.start(),
        highest: *VERSIONS.end(),
        cluster: None,
        caller: Caller::Init,
        node: None,
        directory: None,
        process: None,
        token: None,
    };
    send(&mut socket, FrameKind::Hello, &hello).await?;
    let mut frames = FramedRead::new(socket, FrameCodec::new(LIMIT_CLIENT));
    let response = frames.next().await.ok_or(ReadError::Closed)??;
    if response.kind == FrameKind::Welcome {
        let welcome: Welcome = response.value()?;
        return Ok((welcome.node, FounderState::Member(welcome.cluster)));
    }
    let state: EmptyNode = response.expect(FrameKind::Bootstrap)?.value()?;
    if let Some(order) = orders.iter().find(|order| order.seen == state) {
        send(frames.get_mut(), FrameKind::Bootstrap, order).await?;
        // The node closes the connection when it is done. The next round shows the result.
        frames.next().await;
    }
    Ok((state.binding.node, FounderState::Empty(state)))
}

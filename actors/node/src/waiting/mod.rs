//! The network of a node without data, and of `drachma cluster init`, which is the only caller that such a node talks
//! to.
//!
//! A waiting node responds to the Hello of `init` with its state, takes at most one order, and closes the connection. A
//! member of a cluster responds with its usual Welcome. [`drachma_actors::bootstrap`] has the decisions of both
//! sides.

mod caller;
mod server;

pub use caller::{CallError, call_all};
pub use server::{InitCall, serve};

use drachma_protocol::wire::codec::Encode;
use drachma_protocol::wire::frame::{self, FrameKind};

use tokio::io::{AsyncWrite, AsyncWriteExt};

async fn send(stream: &mut (impl AsyncWrite + Unpin), kind: FrameKind, body: &impl Encode) -> std::io::Result<()> {
    let mut out = Vec::new();
    frame::encode(&mut out, frame::NEWEST, kind, 0, body);
    stream.write_all(&out).await?;
    stream.flush().await
}

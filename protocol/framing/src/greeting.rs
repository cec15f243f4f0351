//! The handshake: the caller sends Hello, and the node responds.

use drachma_protocol::message::hello::{Hello, Welcome};
use drachma_protocol::wire::frame::{FrameKind, LIMIT_HELLO, VERSIONS};
use futures_util::StreamExt;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_util::codec::{Encoder, FramedRead};

use crate::{FrameCodec, ReadError};

/// A connection after a successful handshake.
#[derive(Debug)]
pub struct EstablishedConnection<R, W> {
    pub welcome: Welcome,
    /// The frames received from the node.
    pub frames: FramedRead<R, FrameCodec>,
    /// Writes frames to the node.
    pub writer: W,
}

/// Sends Hello to a node and waits for its `Welcome`. Afterwards reads frames of at most `limit` bytes.
///
/// # Errors
/// If the node refuses, sends another response, or supports no version of the protocol that this build knows.
pub async fn greet<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    (reader, mut writer): (R, W),
    hello: &Hello,
    limit: usize,
) -> Result<EstablishedConnection<R, W>, ReadError> {
    let mut codec = FrameCodec::new(LIMIT_HELLO);
    let mut out = bytes::BytesMut::new();
    codec.encode((FrameKind::Hello, 0, hello), &mut out)?;
    writer.write_all(&out).await?;
    writer.flush().await?;
    let mut frames = FramedRead::new(reader, codec);
    let answer = frames.next().await.ok_or(ReadError::Closed)??;
    let welcome: Welcome = answer.expect(FrameKind::Welcome)?.value()?;
    if !VERSIONS.contains(&welcome.version) {
        return Err(ReadError::Version(welcome.version));
    }
    frames.decoder_mut().set_negotiated(limit, welcome.version);
    Ok(EstablishedConnection { welcome, frames, writer })
}

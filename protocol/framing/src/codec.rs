//! The [`FrameCodec`], and the frames that it decodes.

use std::io::{self, Read};

use bytes::{Buf, Bytes, BytesMut};
use drachma_protocol::message::hello::Goodbye;
use drachma_protocol::wire::codec::{Decode, Encode, from_slice};
use drachma_protocol::wire::frame::{self, FrameError, FrameKind, HEADER};

use tokio_util::codec::{Decoder, Encoder};

/// Maximum number of bytes per read from the socket.
const READ_BYTES: usize = 64 * 1024;
/// Larger buffers, in bytes, are freed when they are empty.
const RETAINED_BUFFER_BYTES: usize = 1024 * 1024;

/// The reason why no more frames follow.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The connection broke.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The other side closed the connection.
    #[error("the other side closed the connection")]
    Closed,
    /// The received bytes are not a valid frame, or the body is not a valid value of its kind.
    #[error("bad frame: {0}")]
    Frame(#[from] FrameError),
    /// The response to Hello selected a version of the protocol that this build does not support.
    #[error("the other side chose protocol version {0}, which this build does not support")]
    Version(u8),
    /// The other side closed the connection with a reason.
    #[error("refused: {:?}: {}", .0.refusal, .0.text)]
    Goodbye(Goodbye),
    /// A valid frame of a kind that is not allowed here.
    #[error("unexpected frame of kind {0:?}")]
    Unexpected(FrameKind),
}

/// A complete frame with the right checksum.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReceivedFrame {
    /// The type of the body.
    pub kind: FrameKind,
    /// The correlation id of the request.
    pub correlation: u64,
    /// The encoded body. It is a slice of the read buffer, and keeps the whole buffer in memory.
    pub body: Bytes,
}

impl ReceivedFrame {
    /// Decodes the body.
    ///
    /// # Errors
    /// If it is not a valid value of this type.
    pub fn value<T: Decode>(&self) -> Result<T, ReadError> {
        from_slice(&self.body).map_err(|error| ReadError::Frame(FrameError::Body(error)))
    }

    /// Returns the frame if it is of the `expected` kind.
    ///
    /// # Errors
    /// As [`ReceivedFrame::unexpected`].
    pub fn expect(self, expected: FrameKind) -> Result<ReceivedFrame, ReadError> {
        if self.kind == expected { Ok(self) } else { Err(self.unexpected()) }
    }

    /// The error for a frame that is not allowed here: the reason in a `Goodbye`, or the frame's kind.
    pub fn unexpected(&self) -> ReadError {
        match self.kind {
            FrameKind::Goodbye => self.value().map_or_else(|error| error, ReadError::Goodbye),
            kind => ReadError::Unexpected(kind),
        }
    }
}

/// Reads and writes frames.
///
/// The announced length is checked before memory is allocated for a frame. An incomplete frame at the end of the stream
/// is dropped.
#[derive(Clone, Debug)]
pub struct FrameCodec {
    limit: usize,
    version: Option<u8>,
}

impl FrameCodec {
    /// Reads frames of any version, with at most `limit` bytes, including the header.
    pub fn new(limit: usize) -> FrameCodec {
        FrameCodec { limit, version: None }
    }

    /// After the handshake: from now on reads frames of at most `limit` bytes, and only of the negotiated `version`.
    pub fn set_negotiated(&mut self, limit: usize, version: u8) {
        *self = FrameCodec { limit, version: Some(version) };
    }
}

impl Decoder for FrameCodec {
    type Item = ReceivedFrame;
    type Error = ReadError;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<ReceivedFrame>, ReadError> {
        if let Some(length) = frame::length(buffer, self.limit)?.filter(|length| *length <= buffer.len()) {
            let mut body = buffer.split_to(length).freeze();
            let frame = frame::decode(&body)?;
            let frame::Frame { kind, correlation, .. } = frame;
            if self.version.is_some_and(|agreed| !frame.has_version(agreed)) {
                return Err(FrameError::Version.into());
            }
            body.advance(HEADER);
            return Ok(Some(ReceivedFrame { kind, correlation, body }));
        }
        if buffer.is_empty() && buffer.capacity() > RETAINED_BUFFER_BYTES {
            *buffer = BytesMut::new();
        }
        // Otherwise the next read would only use what is left of the buffer, perhaps a few bytes.
        buffer.reserve(READ_BYTES.min(self.limit));
        Ok(None)
    }

    fn decode_eof(&mut self, buffer: &mut BytesMut) -> Result<Option<ReceivedFrame>, ReadError> {
        self.decode(buffer)
    }
}

/// Encodes a frame's kind, correlation id and body. To send many frames, use [`frame::encode`], which writes them into
/// one buffer without copying.
impl<T: Encode + ?Sized> Encoder<(FrameKind, u64, &T)> for FrameCodec {
    type Error = io::Error;

    fn encode(&mut self, (kind, correlation, body): (FrameKind, u64, &T), out: &mut BytesMut) -> io::Result<()> {
        let mut frame = Vec::new();
        frame::encode(&mut frame, self.version.unwrap_or(frame::HANDSHAKE), kind, correlation, body);
        out.extend_from_slice(&frame);
        Ok(())
    }
}

/// Reads the next frame of a blocking stream, for tests that communicate with a node byte by byte. `buffer` keeps the
/// bytes after it.
///
/// # Errors
/// If the stream ends or fails, or the bytes are not a valid frame.
pub fn read_blocking(
    stream: &mut impl Read,
    codec: &mut FrameCodec,
    buffer: &mut BytesMut,
) -> Result<ReceivedFrame, ReadError> {
    let mut piece = [0; 8 * 1024];
    loop {
        if let Some(received) = codec.decode(buffer)? {
            return Ok(received);
        }
        match stream.read(&mut piece)? {
            0 => return Err(ReadError::Closed),
            count => buffer.extend_from_slice(&piece[..count]),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

    use drachma_protocol::wire::frame::{LIMIT_CLIENT, LIMIT_HELLO};

    use super::*;

    /// Numbered frames, one after the other.
    fn stream(count: u64) -> BytesMut {
        let mut out = BytesMut::new();
        for n in 0..count {
            FrameCodec::new(0).encode((FrameKind::Request, n, &vec![n; 100]), &mut out).unwrap();
        }
        out
    }

    #[test]
    fn frames_come_out_whole_however_the_stream_is_cut() {
        let stream = stream(5);
        for size in [1, 2, 3, 19, 20, 21, 120, 700, stream.len()] {
            let mut codec = FrameCodec::new(LIMIT_HELLO);
            let mut buffer = BytesMut::new();
            let mut numbers = Vec::new();
            for piece in stream.chunks(size) {
                buffer.extend_from_slice(piece);
                while let Some(received) = codec.decode(&mut buffer).unwrap() {
                    assert_eq!(received.value::<Vec<u64>>().unwrap(), vec![received.correlation; 100]);
                    numbers.push(received.correlation);
                }
            }
            assert_eq!((numbers, buffer.len()), (vec![0, 1, 2, 3, 4], 0), "pieces of {size}");
        }
    }

    #[test]
    fn a_frame_over_the_limit_is_refused_before_memory_is_taken_for_it() {
        let mut buffer = BytesMut::from(&(3u32 << 20).to_be_bytes()[..]);
        let refused = FrameCodec::new(LIMIT_HELLO).decode(&mut buffer);
        assert!(matches!(refused, Err(ReadError::Frame(FrameError::TooLarge { .. }))), "{refused:?}");
        assert!(matches!(FrameCodec::new(LIMIT_CLIENT).decode(&mut buffer), Ok(None)));
        assert!(buffer.capacity() < 1 << 20, "{} bytes allocated for a frame that has not arrived", buffer.capacity());
    }

    #[test]
    fn after_hello_only_the_version_that_was_agreed_on_is_read() {
        let mut codec = FrameCodec::new(LIMIT_HELLO);
        codec.set_negotiated(LIMIT_CLIENT, 2);
        let refused = codec.decode(&mut stream(1));
        assert!(matches!(refused, Err(ReadError::Frame(FrameError::Version))), "{refused:?}");
    }

    #[test]
    fn a_truncated_last_frame_counts_as_a_closed_connection() {
        let mut stream = stream(2);
        stream.truncate(stream.len() - 1);
        let mut codec = FrameCodec::new(LIMIT_HELLO);
        let mut buffer = BytesMut::new();
        let mut bytes = stream.reader();
        assert_eq!(read_blocking(&mut bytes, &mut codec, &mut buffer).unwrap().correlation, 0);
        assert!(matches!(read_blocking(&mut bytes, &mut codec, &mut buffer), Err(ReadError::Closed)));
        assert!(matches!(codec.decode_eof(&mut buffer), Ok(None)));
    }
}

//! Reads the frames of incoming connections, allocating memory only for data that has arrived.
//!
//! All other code uses [`FrameCodec`](crate::FrameCodec), which has a buffer per connection. A node has
//! thousands of connections, most of them idle. So all connections of a thread share one [`ReadBuffer`] for reading,
//! and have their own memory only while a frame is incomplete: an idle one has none, and one that announces 4 MiB and
//! sends ten bytes has ten. The announced length is checked first.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use drachma_protocol::wire::frame::{self, Frame, FrameError};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::tcp::OwnedReadHalf;

/// Maximum number of bytes per read from a socket.
pub const READ_BYTES: usize = 256 * 1024;

/// The read buffer shared by the connections of a thread, allocated at the first read.
/// Its contents are processed before the next read.
#[derive(Debug, Default)]
pub struct ReadBuffer(RefCell<Vec<u8>>);

impl ReadBuffer {
    /// Reads once, and passes the bytes to `take`. An empty slice means the end of the stream.
    pub fn poll_read<T>(
        &self,
        cx: &mut Context<'_>,
        socket: &mut OwnedReadHalf,
        take: impl FnOnce(&[u8]) -> T,
    ) -> Poll<io::Result<T>> {
        let mut buffer = self.0.borrow_mut();
        if buffer.is_empty() {
            buffer.resize(READ_BYTES, 0);
        }
        let mut window = ReadBuf::new(&mut buffer);
        ready!(Pin::new(socket).poll_read(cx, &mut window))?;
        Poll::Ready(Ok(take(window.filled())))
    }
}

/// Handles decoded frames.
pub trait FrameSink {
    /// The reason why no more frames are accepted.
    type Stop: From<FrameError>;
    /// The maximum size of the next frame, including the header.
    fn limit(&self) -> usize;
    /// Handles a complete frame with the right checksum.
    ///
    /// # Errors
    /// If no more frames are accepted. The rest of the data is discarded.
    fn on_frame(&mut self, frame: Frame<'_>) -> Result<(), Self::Stop>;
}

/// Assembles the frames of one connection.
#[derive(Debug, Default)]
pub struct Assembler {
    // The beginning of an incomplete frame.
    partial: Vec<u8>,
}

impl Assembler {
    /// Processes the bytes of one read.
    ///
    /// # Errors
    /// If a frame is invalid, or `sink` accepts no more.
    pub fn feed<S: FrameSink>(&mut self, mut bytes: &[u8], sink: &mut S) -> Result<(), S::Stop> {
        if !self.partial.is_empty() {
            // Only copy the bytes that complete the frame.
            let Some(length) = self.complete(&mut bytes, sink.limit())? else { return Ok(()) };
            let partial = std::mem::take(&mut self.partial);
            sink.on_frame(frame::decode(&partial[..length])?)?;
        }
        while let Some(length) = frame::length(bytes, sink.limit())? {
            let Some((encoded, rest)) = bytes.split_at_checked(length) else { break };
            sink.on_frame(frame::decode(encoded)?)?;
            bytes = rest;
        }
        self.partial.extend_from_slice(bytes);
        Ok(())
    }

    /// The memory that the incomplete frame takes, in bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.partial.capacity()
    }

    // Moves bytes to the incomplete frame until it is complete, and returns its length; `None` if more must arrive.
    fn complete(&mut self, bytes: &mut &[u8], limit: usize) -> Result<Option<usize>, FrameError> {
        while frame::length(&self.partial, limit)?.is_none() {
            let Some((first, rest)) = bytes.split_first() else { return Ok(None) };
            self.partial.push(*first);
            *bytes = rest;
        }
        let Some(length) = frame::length(&self.partial, limit)? else { return Ok(None) };
        let missing = length.saturating_sub(self.partial.len()).min(bytes.len());
        let (head, rest) = bytes.split_at(missing);
        self.partial.extend_from_slice(head);
        *bytes = rest;
        Ok((self.partial.len() == length).then_some(length))
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::wire::frame::{FrameKind, LIMIT_HELLO};

    use super::*;

    struct Collected {
        limit: usize,
        frames: Vec<(u64, Vec<u8>)>,
    }

    impl FrameSink for Collected {
        type Stop = FrameError;
        fn limit(&self) -> usize {
            self.limit
        }
        fn on_frame(&mut self, frame: Frame<'_>) -> Result<(), FrameError> {
            self.frames.push((frame.correlation, frame.body.to_vec()));
            Ok(())
        }
    }

    fn collected() -> Collected {
        Collected { limit: LIMIT_HELLO, frames: Vec::new() }
    }

    fn frame_of(total: usize, correlation: u64) -> Vec<u8> {
        let mut out = Vec::new();
        // 23 bytes are overhead: 20 for the frame header, and 3 for the header of a byte string of 256 to 65,535 bytes.
        frame::encode(
            &mut out,
            frame::NEWEST,
            FrameKind::Request,
            correlation,
            &bytes::Bytes::from(vec![7; total - 23]),
        );
        assert_eq!(out.len(), total);
        out
    }

    #[test]
    fn frames_come_out_whole_however_the_stream_is_cut() {
        let stream: Vec<u8> = (0..5).flat_map(|n| frame_of(300 + n as usize, n)).collect();
        for size in [1, 2, 3, 19, 20, 21, 299, 300, 301, 700, stream.len()] {
            let mut assembler = Assembler::default();
            let mut sink = collected();
            for piece in stream.chunks(size) {
                assembler.feed(piece, &mut sink).unwrap();
            }
            let correlations: Vec<u64> = sink.frames.iter().map(|(correlation, _)| *correlation).collect();
            assert_eq!(correlations, [0, 1, 2, 3, 4], "pieces of {size}");
            assert_eq!(assembler.buffered_bytes(), 0, "nothing is kept between frames");
        }
    }

    #[test]
    fn a_frame_at_the_limit_passes_and_one_byte_more_does_not() {
        let mut assembler = Assembler::default();
        let mut sink = collected();
        assembler.feed(&frame_of(LIMIT_HELLO, 1), &mut sink).unwrap();
        assert_eq!(sink.frames.len(), 1);
        let over = frame_of(LIMIT_HELLO + 1, 2);
        // The length is refused as soon as it has arrived, not after the whole frame.
        let error = assembler.feed(&over[..4], &mut sink).unwrap_err();
        assert_eq!(error, FrameError::TooLarge { announced: LIMIT_HELLO + 1, limit: LIMIT_HELLO });
        assert_eq!(assembler.buffered_bytes(), 0);
    }

    #[test]
    fn memory_follows_what_arrives_and_not_what_is_announced() {
        let mut sink = Collected { limit: 4 << 20, frames: Vec::new() };
        let mut assembler = Assembler::default();
        let mut announced = frame_of(300, 1);
        // Announce 3 MiB, and adjust the header's check byte for the length to match.
        announced[..4].copy_from_slice(&(3u32 << 20).to_be_bytes());
        announced[11] = 0x30;
        assembler.feed(&announced[..4], &mut sink).unwrap();
        assembler.feed(&announced[4..], &mut sink).unwrap();
        assembler.feed(&[0; 700], &mut sink).unwrap();
        assert!(assembler.buffered_bytes() < 3000, "{} bytes held for 1000", assembler.buffered_bytes());
    }

    #[test]
    fn a_wrong_checksum_is_refused() {
        let mut bad = frame_of(300, 1);
        bad[250] ^= 1;
        assert_eq!(Assembler::default().feed(&bad, &mut collected()), Err(FrameError::Checksum));
    }

    #[test]
    fn random_bytes_are_refused_early_without_a_panic() {
        for seed in 0..2000 {
            let mut rng = drachma_protocol::rng::Rng::new(seed);
            let mut assembler = Assembler::default();
            let mut sink = collected();
            let refused = (0..40).any(|_| {
                let piece: Vec<u8> = (0..rng.below(400)).map(|_| rng.next_u64() as u8).collect();
                assembler.feed(&piece, &mut sink).is_err()
            });
            assert!(refused, "seed {seed}");
            assert!(sink.frames.is_empty(), "seed {seed}");
            assert!(assembler.buffered_bytes() <= 2 * LIMIT_HELLO, "seed {seed}");
        }
    }
}

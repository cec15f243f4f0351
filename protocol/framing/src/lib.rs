//! Frames on a TCP connection: the codec and the opening handshake.
//!
//! Clients, links between nodes, and tests use [`FrameCodec`]. Only a node reads the connections that it accepts
//! differently ([`reader`]), because it has thousands of them, most of them idle.

mod codec;
mod greeting;
pub mod reader;

pub use codec::{FrameCodec, ReadError, ReceivedFrame, read_blocking};
pub use greeting::{EstablishedConnection, greet};

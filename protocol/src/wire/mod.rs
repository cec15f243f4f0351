//! Encoding: the [`codec`] converts values to bytes and back, [`tolerant`] does so for messages that may get more
//! fields, and [`frame`]s carry them.

pub mod codec;
pub mod frame;
pub mod hex;
mod markers;
pub mod tolerant;

/// The checksum of files: CRC32C.
pub fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c(bytes)
}

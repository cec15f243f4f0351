//! Tests the encoding, and its documentation.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod codec_properties;
mod hashes;
mod messages;
mod peers;
mod values;
mod vectors;
mod versions;

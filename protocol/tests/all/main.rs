//! Tests the encoding, its documentation, and invalid inputs from peers, using the public interface.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod bad_peers;
mod codec_properties;
mod hashes;
mod hazards;
mod layers;
mod messages;
mod peers;
mod values;
mod vectors;
mod versions;

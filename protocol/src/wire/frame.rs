//! Frames: a header of 20 bytes, big-endian, and a MessagePack body.
//!
//! | bytes | field |
//! |---|---|
//! | 0..4 | length of everything after the checksum |
//! | 4..8 | CRC32C of everything after it |
//! | 8..10 | kind, see [`FrameKind`] |
//! | 10 | version of the protocol |
//! | 11 | guard: the exclusive or of the length's four bytes |
//! | 12..20 | correlation id: a response has that of its request |
//! | 20.. | body |
//!
//! The checksum can only be verified when the whole frame has arrived. If the length were damaged, that could take
//! long, and the following frames would be lost in it. So the length has its own guard.

use super::codec::{DecodeError, Encode};

/// The versions of the protocol that this build speaks. A program that speaks none of them is refused in the
/// handshake. Only a minor release may raise the oldest.
pub const VERSIONS: std::ops::RangeInclusive<u8> = 4..=4;
/// The newest of them.
pub const NEWEST: u8 = *VERSIONS.end();
/// The version of the frames with which a connection begins and ends. They never change, so that programs of any two
/// versions can agree on one, or say that they have none in common.
pub const HANDSHAKE: u8 = 1;

/// The size of the header in bytes.
pub const HEADER: usize = 20;
/// The part of the header that the length and the checksum cover.
const COVERED: usize = HEADER - 8;
/// The number of bytes needed to read and verify a frame's length.
pub const GUARDED: usize = 12;

/// The maximum size of a frame before the handshake is complete, in bytes, including the header.
pub const LIMIT_HELLO: usize = 4 * 1024;
/// The maximum size of a client's frame in bytes, including the header.
pub const LIMIT_CLIENT: usize = 4 * 1024 * 1024;
/// The maximum size of a frame between nodes. It must fit a client's frame wrapped in an entry and an accept.
pub const LIMIT_PEER: usize = LIMIT_CLIENT + 64 * 1024;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[repr(u16)]
pub enum FrameKind {
    /// The first frame of a connection, sent by the node or client that opened it.
    Hello = 1,
    Welcome = 2,
    /// A typed error, after which the connection is closed.
    Goodbye = 3,
    /// The state of a node without data, or an order of `cluster init` to it.
    Bootstrap = 4,
    /// A node checks its connection to a peer, which echoes the frame. The body is a `Span`: an upper bound of the round
    /// trip.
    Probe = 5,
    /// The peer reports that it is still receiving earlier frames. The body is a `Span`: how long that has lasted.
    Backlog = 6,
    Request = 16,
    Response = 17,
    /// A client asks for a tunnel to the node in the body, or has got it. The rest of the connection belongs to that
    /// node.
    Tunnel = 18,
    /// A message between the replicas of a group.
    Paxos = 32,
    /// A message of two-phase commit, between groups.
    Txn = 33,
    /// A node's cluster map.
    Cluster = 34,
    /// A hash of a node's cluster map.
    Digest = 35,
    /// What the sender's own replicas have applied: a cluster map with only groups.
    Report = 40,
    /// Facts of a cluster map that the sender broadcasts to all nodes.
    Announcement = 41,
    /// Facts of a cluster map that the receiver passes on if it lacked them.
    News = 42,
    /// The version of the sender's access list, with the request for a newer one.
    AccessWanted = 43,
    AccessList = 44,
}

impl FrameKind {
    pub const ALL: [FrameKind; 18] = [
        FrameKind::Hello,
        FrameKind::Welcome,
        FrameKind::Goodbye,
        FrameKind::Bootstrap,
        FrameKind::Probe,
        FrameKind::Backlog,
        FrameKind::Request,
        FrameKind::Response,
        FrameKind::Tunnel,
        FrameKind::Paxos,
        FrameKind::Txn,
        FrameKind::Cluster,
        FrameKind::Digest,
        FrameKind::Report,
        FrameKind::Announcement,
        FrameKind::News,
        FrameKind::AccessWanted,
        FrameKind::AccessList,
    ];

    /// The version that such a frame has on a connection that has negotiated `agreed`.
    fn version(self, agreed: u8) -> u8 {
        if matches!(self, FrameKind::Hello | FrameKind::Welcome | FrameKind::Goodbye) { HANDSHAKE } else { agreed }
    }

    fn from_number(number: u16) -> Option<FrameKind> {
        FrameKind::ALL.into_iter().find(|kind| *kind as u16 == number)
    }
}

/// The reason for refusing a frame. The connection is then closed, and the refusal counted.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum FrameError {
    /// The announced length exceeds the limit.
    #[error("a frame of {announced} bytes is over the limit of {limit}")]
    TooLarge {
        /// The announced size, including the header.
        announced: usize,
        /// The limit, including the header.
        limit: usize,
    },
    /// The announced length is shorter than the header.
    #[error("a frame shorter than its header")]
    TooShort,
    /// The checksum or the guard of the length is wrong.
    #[error("wrong checksum")]
    Checksum,
    /// The kind is unknown to this version.
    #[error("unknown frame kind {0}")]
    Kind(u16),
    /// The version differs from the negotiated one.
    #[error("unknown version")]
    Version,
    /// The body is not a valid value of its kind.
    #[error("malformed body: {0}")]
    Body(#[from] DecodeError),
}

/// A frame in a read buffer, with its body not decoded yet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Frame<'a> {
    pub kind: FrameKind,
    /// The version of the protocol in which it is written.
    pub version: u8,
    /// The correlation id of the request.
    pub correlation: u64,
    pub body: &'a [u8],
}

/// Appends a frame to `out`. `version` is the one that was agreed on for the connection; it does not concern the frames
/// of the handshake.
pub fn encode<T: Encode + ?Sized>(out: &mut Vec<u8>, version: u8, kind: FrameKind, correlation: u64, body: &T) {
    let start = out.len();
    out.extend_from_slice(&[0; 8]);
    out.extend_from_slice(&(kind as u16).to_be_bytes());
    out.push(kind.version(version));
    out.push(0);
    out.extend_from_slice(&correlation.to_be_bytes());
    body.encode(out);
    let length = u32::try_from(out.len() - start - 8).expect("a frame has far fewer than 2^32 bytes");
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    out[start + GUARDED - 1] = guard(length.to_be_bytes());
    let checksum = crc32c::crc32c(&out[start + 8..]);
    out[start + 4..start + 8].copy_from_slice(&checksum.to_be_bytes());
}

/// Computes the guard byte of a length, which reveals damage before the rest of the frame arrives.
fn guard(length: [u8; 4]) -> u8 {
    length.iter().fold(0, |guard, byte| guard ^ byte)
}

/// The total length of the frame at the start of `bytes`; `None` until there are [`GUARDED`] bytes.
///
/// # Errors
/// If the length is damaged or exceeds `limit`, so that no memory is allocated for such a frame.
pub fn length(bytes: &[u8], limit: usize) -> Result<Option<usize>, FrameError> {
    let Some(head) = bytes.first_chunk::<4>() else { return Ok(None) };
    let announced = u32::from_be_bytes(*head) as usize + 8;
    if announced < HEADER {
        return Err(FrameError::TooShort);
    }
    if announced > limit {
        return Err(FrameError::TooLarge { announced, limit });
    }
    match bytes.get(GUARDED - 1) {
        None => Ok(None),
        Some(found) if *found == guard(*head) => Ok(Some(announced)),
        Some(_) => Err(FrameError::Checksum),
    }
}

impl Frame<'_> {
    /// Whether the frame may arrive on a connection that has negotiated `agreed`.
    pub fn has_version(&self, agreed: u8) -> bool {
        self.version == self.kind.version(agreed)
    }
}

/// Decodes one whole frame, whose length [`length`] has returned.
///
/// # Errors
/// If it is damaged or of an unknown kind.
pub fn decode(bytes: &[u8]) -> Result<Frame<'_>, FrameError> {
    if bytes.len() < HEADER {
        return Err(FrameError::TooShort);
    }
    let number = |range: std::ops::Range<usize>| bytes[range].iter().fold(0u64, |n, b| n << 8 | u64::from(*b));
    if number(0..4) as usize != bytes.len() - 8 {
        return Err(FrameError::TooShort);
    }
    let is_guarded = bytes[GUARDED - 1] == guard([bytes[0], bytes[1], bytes[2], bytes[3]]);
    if !is_guarded || number(4..8) != u64::from(crc32c::crc32c(&bytes[8..])) {
        return Err(FrameError::Checksum);
    }
    let number_of_kind = number(8..10) as u16;
    let kind = FrameKind::from_number(number_of_kind).ok_or(FrameError::Kind(number_of_kind))?;
    Ok(Frame { kind, version: bytes[10], correlation: number(12..20), body: &bytes[8 + COVERED..] })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame() -> Vec<u8> {
        let mut out = Vec::new();
        encode(&mut out, NEWEST, FrameKind::Request, 42, &7u64);
        out
    }

    #[test]
    fn a_frame_comes_back() {
        let bytes = frame();
        assert_eq!(length(&bytes, 100), Ok(Some(bytes.len())));
        let frame = decode(&bytes).unwrap();
        assert_eq!((frame.kind, frame.correlation, frame.body), (FrameKind::Request, 42, &[7u8][..]));
    }

    #[test]
    fn a_frame_has_the_version_that_was_agreed_on_unless_it_begins_or_ends_the_connection() {
        for (kind, expected) in
            [(FrameKind::Request, 7), (FrameKind::Paxos, 7), (FrameKind::Hello, 1), (FrameKind::Goodbye, 1)]
        {
            let mut out = Vec::new();
            encode(&mut out, 7, kind, 0, &0u64);
            let frame = decode(&out).unwrap();
            assert_eq!((frame.version, frame.has_version(7), frame.has_version(8)), (expected, true, expected == 1));
        }
    }

    #[test]
    fn every_flipped_bit_is_seen() {
        let good = frame();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&bad).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_damaged_length_is_seen_before_anybody_waits_for_the_rest() {
        let good = frame();
        for bit in 0..32 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(length(&bad[..GUARDED], usize::MAX).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn the_limit_is_checked_before_memory_is_taken() {
        let announce = |total: usize| u32::try_from(total - 8).unwrap().to_be_bytes();
        assert_eq!(length(&announce(LIMIT_CLIENT), LIMIT_CLIENT), Ok(None), "the guard has not arrived yet");
        let over = LIMIT_CLIENT + 1;
        assert_eq!(
            length(&announce(over), LIMIT_CLIENT),
            Err(FrameError::TooLarge { announced: over, limit: LIMIT_CLIENT })
        );
        assert_eq!(length(&[0, 0, 0, 1], LIMIT_CLIENT), Err(FrameError::TooShort));
        assert_eq!(length(&[0, 0], LIMIT_CLIENT), Ok(None));
    }
}

//! Encoding of segment headers and records; see the tables in [`super`].

use drachma_protocol::ids::{ClusterId, DirectoryId, GroupId, NodeId};
use drachma_protocol::planted::planted;

use super::index::RecordPosition;

pub const SEGMENT_HEADER_BYTES: u32 = 4096;
pub const RECORD_HEAD_BYTES: u32 = 40;
/// The largest record in bytes, head included.
pub const MAX_RECORD: u32 = 1 << 30;
/// The largest segment in bytes: room for one record of maximum size.
pub const MAX_SEGMENT: u32 = MAX_RECORD + SEGMENT_HEADER_BYTES + RECORD_HEAD_BYTES;

/// How many segments too early a misdirected record may lie. Without a limit, heads that clients have forged in their
/// values would make the search compute a checksum for each; see [`ChecksumSeed`].
const SEGMENTS_SEARCHED: u32 = 4096;

const MAGIC: [u8; 8] = *b"DRACHLOG";

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LogOwner {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub directory: DirectoryId,
}

/// The version of a segment's format, and what its records are seeded with.
///
/// Recovery searches the bytes after damage for the next record, and these bytes include clients' values. So from
/// version 2 on, a record depends on the directory's random id, which clients do not know. The id also masks the
/// segment's number, so that forged heads cannot make the search compute a checksum for each.
///
/// Nodes and operators know the id: the cluster map has it for nodes that joined. So the seed does not protect against
/// them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ChecksumSeed {
    version: u8,
    checksum: u32,
    mask: u32,
}

impl ChecksumSeed {
    /// Version 1, with which a new log begins.
    pub const NONE: ChecksumSeed = ChecksumSeed { version: 1, checksum: 0, mask: 0 };
    const VERSION: u8 = 2;

    /// Version 2.
    pub fn for_owner(owner: LogOwner) -> ChecksumSeed {
        let id = planted!(Bug::ChecksumsUnseeded => 0, else owner.directory.0);
        ChecksumSeed {
            version: ChecksumSeed::VERSION,
            checksum: crc32c::crc32c(&id.to_be_bytes()),
            mask: (id >> 32) as u32,
        }
    }

    pub fn version(self) -> u8 {
        self.version
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SegmentHeader {
    pub owner: LogOwner,
    /// The segment's number, from 1.
    pub segment: u32,
    /// The size in bytes, including the header.
    pub size: u32,
    /// The sequence number of the first record.
    pub sequence: u64,
    /// The checksum of the previous record; 0 if there is none.
    pub chain: u32,
    /// The previous segment is possibly truncated. In version 2, this segment does not continue it: its bases replace
    /// whatever the earlier records say.
    pub maybe_truncated: bool,
    /// Whether the segment has version 2 of the format.
    pub is_seeded: bool,
    /// The number of groups, each of which has a `WalRecord::Base` at the beginning of the segment. Zero in the first
    /// one.
    pub bases: u16,
}

/// The reason why bytes are not a segment's header.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum HeaderError {
    /// Damaged, or never written.
    Bad,
    /// Intact, but of another version of the format.
    Version(u16),
}

impl SegmentHeader {
    pub fn seed(&self) -> ChecksumSeed {
        if self.is_seeded { ChecksumSeed::for_owner(self.owner) } else { ChecksumSeed::NONE }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(SEGMENT_HEADER_BYTES as usize);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&u16::from(self.seed().version).to_be_bytes());
        out.extend_from_slice(&[u8::from(self.maybe_truncated), 0]);
        out.extend_from_slice(&self.owner.cluster.0.to_be_bytes());
        out.extend_from_slice(&self.owner.node.0.to_be_bytes());
        out.extend_from_slice(&self.owner.directory.0.to_be_bytes());
        out.extend_from_slice(&self.segment.to_be_bytes());
        out.extend_from_slice(&self.size.to_be_bytes());
        out.extend_from_slice(&self.sequence.to_be_bytes());
        out.extend_from_slice(&self.chain.to_be_bytes());
        out.extend_from_slice(&self.bases.to_be_bytes());
        out.resize(SEGMENT_HEADER_BYTES as usize, 0);
        let checksum = crc32c::crc32c(&out[12..]);
        out[8..12].copy_from_slice(&checksum.to_be_bytes());
        out
    }

    /// Decodes a header from a segment's first bytes.
    ///
    /// # Errors
    /// If they are not a valid header.
    pub fn decode(bytes: &[u8]) -> Result<SegmentHeader, HeaderError> {
        let bytes = bytes.get(..SEGMENT_HEADER_BYTES as usize).ok_or(HeaderError::Bad)?;
        if bytes[..8] != MAGIC || u32::from_be_bytes(field(bytes, 8)) != crc32c::crc32c(&bytes[12..]) {
            return Err(HeaderError::Bad);
        }
        let version = u16::from_be_bytes(field(bytes, 12));
        let is_seeded = version == u16::from(ChecksumSeed::VERSION);
        if !is_seeded && version != u16::from(ChecksumSeed::NONE.version) {
            return Err(HeaderError::Version(version));
        }
        let size = u32::from_be_bytes(field(bytes, 54));
        if !(SEGMENT_HEADER_BYTES + RECORD_HEAD_BYTES..=MAX_SEGMENT).contains(&size) {
            return Err(HeaderError::Bad); // No writer makes a segment too small for its end record.
        }
        Ok(SegmentHeader {
            owner: LogOwner {
                cluster: ClusterId(u128::from_be_bytes(field(bytes, 16))),
                node: NodeId(u16::from_be_bytes(field(bytes, 32))),
                directory: DirectoryId(u128::from_be_bytes(field(bytes, 34))),
            },
            segment: u32::from_be_bytes(field(bytes, 50)),
            size,
            sequence: u64::from_be_bytes(field(bytes, 58)),
            chain: u32::from_be_bytes(field(bytes, 66)),
            maybe_truncated: bytes[14] != 0,
            is_seeded,
            bases: u16::from_be_bytes(field(bytes, 70)),
        })
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[repr(u8)]
pub enum RecordKind {
    /// A `WalRecord` of a group.
    Data = 1,
    /// The log was closed gracefully; everything before was synced.
    Closed = 2,
    /// The log continues in the next segment; everything before was synced before anything was written there.
    Continued = 3,
    /// The node creates a replica of the group, with an empty log. The body is the new replica's
    /// [`Incarnation`](drachma_protocol::ids::Incarnation).
    Enter = 4,
    /// The node deletes its replica of the group, with everything in its log.
    Leave = 5,
}

impl RecordKind {
    pub(crate) const ALL: [RecordKind; 5] =
        [RecordKind::Data, RecordKind::Closed, RecordKind::Continued, RecordKind::Enter, RecordKind::Leave];
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RecordHead {
    pub checksum: u32,
    /// The length of the whole record in bytes.
    pub length: u32,
    /// The checksum of the previous record.
    pub chain: u32,
    /// The record's number, from 1.
    pub sequence: u64,
    /// Everything up to this sequence number was synced when this record was written.
    pub synced: u64,
    /// The record's group; [`GroupId::NONE`] for [`RecordKind::Closed`] and [`RecordKind::Continued`].
    pub group: GroupId,
    pub version: u8,
    /// A [`RecordKind`].
    pub kind: u8,
}

/// The fields of a record's head that are known before its body is encoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeadFields {
    pub(crate) seed: ChecksumSeed,
    pub(crate) segment: u32,
    pub(crate) offset: u32,
    pub(crate) chain: u32,
    pub(crate) sequence: u64,
    pub(crate) synced: u64,
}

/// Appends a record to `out`, calling `body` to append its body. Returns its checksum and length in bytes.
pub(crate) fn encode(
    out: &mut Vec<u8>,
    fields: HeadFields,
    group: GroupId,
    kind: RecordKind,
    body: impl FnOnce(&mut Vec<u8>),
) -> (u32, usize) {
    let start = out.len();
    out.extend_from_slice(&[0; 8]);
    out.extend_from_slice(&fields.chain.to_be_bytes());
    out.extend_from_slice(&(fields.segment ^ fields.seed.mask).to_be_bytes());
    out.extend_from_slice(&fields.offset.to_be_bytes());
    out.extend_from_slice(&fields.sequence.to_be_bytes());
    out.extend_from_slice(&fields.synced.to_be_bytes());
    out.extend_from_slice(&group.0.to_be_bytes());
    out.extend_from_slice(&[fields.seed.version, kind as u8]);
    body(out);
    let length = out.len() - start;
    assert!(length <= MAX_RECORD as usize, "a record of {length} bytes exceeds the limit");
    out[start + 4..start + 8].copy_from_slice(&(length as u32).to_be_bytes());
    let checksum = crc32c::crc32c_append(fields.seed.checksum, &out[start + 4..]);
    out[start..start + 4].copy_from_slice(&checksum.to_be_bytes());
    (checksum, length)
}

/// The length in the record head at the start of `bytes`, not verified; `None` if it is impossible.
pub fn claimed_length(bytes: &[u8]) -> Option<u32> {
    let length = u32::from_be_bytes(*bytes.get(4..)?.first_chunk()?);
    (RECORD_HEAD_BYTES..=MAX_RECORD).contains(&length).then_some(length)
}

/// As [`claimed_length`], if the head says that it belongs at `offset` of `segment`.
pub fn length_at(bytes: &[u8], seed: ChecksumSeed, segment: u32, offset: u32) -> Option<u32> {
    let head = bytes.get(..RECORD_HEAD_BYTES as usize)?;
    let belongs_here =
        field(head, 12) == (segment ^ seed.mask).to_be_bytes() && field(head, 16) == offset.to_be_bytes();
    if belongs_here { claimed_length(head) } else { None }
}

/// Decodes the record at the start of `bytes`, if it is intact and says that it belongs at `offset` of `segment`. The
/// caller must check that it follows the previous record.
pub fn decode(bytes: &[u8], seed: ChecksumSeed, segment: u32, offset: u32) -> Option<(RecordHead, &[u8])> {
    let head = bytes.get(..RECORD_HEAD_BYTES as usize)?;
    if field(head, 12) != (segment ^ seed.mask).to_be_bytes() || field(head, 16) != offset.to_be_bytes() {
        return None;
    }
    let length = claimed_length(head)?;
    let record = bytes.get(..length as usize)?;
    let checksum = u32::from_be_bytes(field(head, 0));
    if checksum != crc32c::crc32c_append(seed.checksum, &record[4..]) {
        return None;
    }
    let head = RecordHead {
        checksum,
        length,
        chain: u32::from_be_bytes(field(head, 8)),
        sequence: u64::from_be_bytes(field(head, 20)),
        synced: u64::from_be_bytes(field(head, 28)),
        group: GroupId(u16::from_be_bytes(field(head, 36))),
        version: head[38],
        kind: head[39],
    };
    Some((head, &record[RECORD_HEAD_BYTES as usize..]))
}

/// The intact records of a whole segment from `offset` on, whatever lies between them, each with its offset.
pub(super) fn search(
    bytes: &[u8],
    seed: ChecksumSeed,
    segment: u32,
    offset: u32,
) -> impl Iterator<Item = (u32, RecordHead)> {
    let masked_segment = (segment ^ seed.mask).to_be_bytes();
    let is_empty = is_blank(bytes.get(offset as usize..).unwrap_or_default());
    let end = if is_empty { 0 } else { bytes.len().saturating_sub(RECORD_HEAD_BYTES as usize - 1) };
    // Check the position first, because it is cheap and nearly always wrong.
    let starts = (offset as usize..end).filter(move |start| bytes[start + 12..start + 16] == masked_segment);
    starts.filter_map(move |start| Some((start as u32, decode(&bytes[start..], seed, segment, start as u32)?.0)))
}

/// The last position that any intact record in `bytes` was meant for, wherever the record lies. Only records of the
/// [`SEGMENTS_SEARCHED`] segments from `first` on count.
pub(super) fn last_intended_position(bytes: &[u8], seed: ChecksumSeed, first: u32) -> Option<RecordPosition> {
    let intended_position = |(start, head): (usize, &[u8])| {
        let segment = u32::from_be_bytes(field(head, 12)) ^ seed.mask;
        let offset = u32::from_be_bytes(field(head, 16));
        let is_record =
            segment.wrapping_sub(first) < SEGMENTS_SEARCHED && decode(&bytes[start..], seed, segment, offset).is_some();
        is_record.then_some(RecordPosition { segment, offset })
    };
    bytes.windows(RECORD_HEAD_BYTES as usize).enumerate().filter_map(intended_position).max()
}

pub fn is_blank(bytes: &[u8]) -> bool {
    // In large steps, because a test per byte takes longer than reading the segment.
    bytes.chunks(4096).all(|chunk| chunk.iter().fold(0, |all, byte| all | byte) == 0)
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("callers check that the whole header or head is there")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> SegmentHeader {
        let owner = LogOwner { cluster: ClusterId(1 << 100), node: NodeId(7), directory: DirectoryId(u128::MAX - 1) };
        SegmentHeader {
            owner,
            segment: 3,
            size: 1 << 24,
            sequence: 1 << 40,
            chain: 0x0102_0304,
            maybe_truncated: true,
            is_seeded: true,
            bases: 9,
        }
    }

    #[test]
    fn a_header_with_an_impossible_size_is_rejected() {
        for size in [0, SEGMENT_HEADER_BYTES, SEGMENT_HEADER_BYTES + RECORD_HEAD_BYTES - 1, MAX_SEGMENT + 1] {
            let bytes = SegmentHeader { size, ..header() }.encode();
            assert_eq!(SegmentHeader::decode(&bytes), Err(HeaderError::Bad), "{size}");
        }
        for size in [SEGMENT_HEADER_BYTES + RECORD_HEAD_BYTES, MAX_SEGMENT] {
            let whole = SegmentHeader { size, ..header() };
            assert_eq!(SegmentHeader::decode(&whole.encode()), Ok(whole), "{size}");
        }
    }

    #[test]
    fn a_header_round_trips_and_every_flipped_byte_is_detected() {
        let bytes = header().encode();
        assert_eq!(bytes.len(), SEGMENT_HEADER_BYTES as usize);
        assert_eq!(SegmentHeader::decode(&bytes), Ok(header()));
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 0x10;
            assert_eq!(SegmentHeader::decode(&bad), Err(HeaderError::Bad), "byte {at}");
        }
        assert_eq!(SegmentHeader::decode(&bytes[..4095]), Err(HeaderError::Bad));
    }

    #[test]
    fn the_format_is_the_documented_one() {
        let mut out = Vec::new();
        let fields = HeadFields {
            seed: ChecksumSeed::NONE,
            segment: 1,
            offset: 4096,
            chain: 0x0a0b_0c0d,
            sequence: 2,
            synced: 1,
        };
        let (checksum, length) =
            encode(&mut out, fields, GroupId(3), RecordKind::Data, |out| out.extend_from_slice(b"body"));
        assert_eq!(length, out.len());
        let rest = "0000002c0a0b0c0d00000001000010000000000000000002000000000000000100030101626f6479";
        let hex: String = out.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, format!("{checksum:08x}{rest}"));
        assert_eq!(checksum, crc32c::crc32c(&out[4..]));
    }

    #[test]
    fn a_record_decodes_only_intact_and_at_its_own_position() {
        let mut out = Vec::new();
        let seed = ChecksumSeed::for_owner(header().owner);
        let fields = HeadFields { seed, segment: 5, offset: 8192, chain: 9, sequence: 77, synced: 70 };
        encode(&mut out, fields, GroupId(2), RecordKind::Data, |out| out.extend_from_slice(b"some entry"));
        let (head, body) = decode(&out, seed, 5, 8192).unwrap();
        assert_eq!((head.chain, head.sequence, head.synced, head.group), (9, 77, 70, GroupId(2)));
        assert_eq!(body, b"some entry");
        assert_eq!(decode(&out, seed, 5, 8193), None);
        assert_eq!(decode(&out, seed, 6, 8192), None);
        for bit in 0..out.len() * 8 {
            let mut bad = out.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bad, seed, 5, 8192), None, "bit {bit}");
        }
        for cut in 0..out.len() {
            assert_eq!(decode(&out[..cut], seed, 5, 8192), None, "cut at {cut}");
        }
    }

    #[test]
    fn blank_is_zeros_only() {
        assert!(is_blank(&[]));
        let mut bytes = vec![0; 10_000];
        assert!(is_blank(&bytes));
        for at in [0, 4095, 4096, 9999] {
            bytes[at] = 1;
            assert!(!is_blank(&bytes), "byte {at}");
            bytes[at] = 0;
        }
    }
}

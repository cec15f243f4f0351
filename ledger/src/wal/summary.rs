//! The summary: a small file with the state of every group at one position of the log.
//!
//! The log cannot vouch for itself: records that are lost without a trace look like records that were never written,
//! and a damaged record hides what it said. The summary is a second copy of every replica's whole vote, in another
//! file. So damage before its position only costs chosen entries, which other replicas have.
//!
//! | bytes | field |
//! |---|---|
//! | 0..8 | the text `DRACHSUM` |
//! | 8..12 | CRC32C of the rest |
//! | 12..14 | version of the format. All versions have the same first 14 bytes |
//! | 14.. | the fields of [`SegmentSummary`], in the strict encoding |

use drachma_protocol::ids::{DirectoryId, GroupId};
use drachma_protocol::log::record::BaseRecord;
use drachma_protocol::wire::codec::{self, Encode, wire_struct};

use super::index::RecordPosition;
use super::segment::{HeaderError, LogOwner};

const MAGIC: [u8; 8] = *b"DRACHSUM";
const VERSION: u16 = 1;

/// The state of a log after some records, all of which are synced.
#[derive(Clone, Debug, PartialEq)]
pub struct SegmentSummary {
    pub directory: DirectoryId,
    pub position: RecordPosition,
    /// The sequence number of the last record.
    pub sequence: u64,
    /// The checksum of the last record, which the next one must repeat.
    pub chain: u32,
    /// Whether the node has stopped gracefully, so that no record follows.
    pub is_closed: bool,
    /// The state of each group.
    pub bases: Vec<(GroupId, BaseRecord)>,
}
wire_struct!(SegmentSummary { directory, position, sequence, chain, is_closed, bases });
wire_struct!(RecordPosition { segment, offset });

impl SegmentSummary {
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = [&MAGIC[..], &[0; 4], &VERSION.to_be_bytes()].concat();
        self.encode(&mut out);
        let checksum = crc32c::crc32c(&out[12..]);
        out[8..12].copy_from_slice(&checksum.to_be_bytes());
        out
    }

    /// Decodes the file of `owner`.
    ///
    /// # Errors
    /// If it is damaged, belongs to another directory, or has another version.
    pub fn decode(owner: LogOwner, bytes: &[u8]) -> Result<SegmentSummary, HeaderError> {
        let (checksum, rest) =
            bytes.strip_prefix(&MAGIC).and_then(<[u8]>::split_first_chunk).ok_or(HeaderError::Bad)?;
        if u32::from_be_bytes(*checksum) != crc32c::crc32c(rest) {
            return Err(HeaderError::Bad);
        }
        let (version, body) = rest.split_first_chunk().ok_or(HeaderError::Bad)?;
        if u16::from_be_bytes(*version) != VERSION {
            return Err(HeaderError::Version(u16::from_be_bytes(*version)));
        }
        codec::from_slice::<SegmentSummary>(body)
            .ok()
            .filter(|summary| summary.directory == owner.directory)
            .ok_or(HeaderError::Bad)
    }
}

//! The entry header, the only part of an entry that the log decodes.

use bytes::Bytes;

use crate::format::NEXT;
use crate::ids::Ballot;
use crate::time::{Date, LogTime};
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, encode_array_len};

/// The fields of an entry: format, log time, date and content.
const FIELDS: u32 = 4;
/// The tag of a leader's first entry.
const LEADER_START: u64 = 1;

/// The fields before an entry's content, which every format version has.
pub(crate) struct EntryStart {
    pub(crate) format: u8,
    pub(crate) time: LogTime,
    pub(crate) date: Date,
}

/// The log time and the date that the leader gave an entry, and the tag that says what kind of content follows.
pub struct EntryHeader {
    pub time: LogTime,
    pub date: Date,
    pub tag: u64,
}

/// The format version of an entry. In every version, an entry is an array that begins with it.
pub fn format_version(bytes: &[u8]) -> Option<u8> {
    let mut reader = Reader::new(bytes);
    reader.array_len().ok()?;
    u8::decode(&mut reader).ok()
}

/// The first format version in `entries` that is newer than `supported`.
pub fn unsupported_version<'a>(entries: impl IntoIterator<Item = &'a Bytes>, supported: u8) -> Option<u8> {
    entries.into_iter().filter_map(|entry| format_version(entry)).find(|version| *version > supported)
}

/// Writes everything before the content.
pub(crate) fn encode_start(version: u8, time: LogTime, date: Date, out: &mut Vec<u8>) {
    encode_array_len(out, FIELDS as usize);
    version.encode(out);
    time.encode(out);
    date.encode(out);
}

/// Reads everything before the content.
pub(crate) fn decode_start(reader: &mut Reader<'_>) -> Result<EntryStart, DecodeError> {
    reader.array_of(FIELDS)?;
    Ok(EntryStart { format: u8::decode(reader)?, time: LogTime::decode(reader)?, date: Date::decode(reader)? })
}

/// Reads an entry up to the tag of its content. Fails if this build does not know the entry's format.
pub fn decode_header(reader: &mut Reader<'_>) -> Result<EntryHeader, DecodeError> {
    let EntryStart { format, time, date } = decode_start(reader)?;
    if format > NEXT {
        return Err(DecodeError::Expected("a format version that this build knows"));
    }
    reader.array_of(2)?;
    Ok(EntryHeader { time, date, tag: reader.uint()? })
}

/// The ballot in a leader's first entry; `None` for any other entry.
pub fn leader_ballot(bytes: &[u8]) -> Option<Ballot> {
    leader_start(bytes).map(|(ballot, _)| ballot)
}

/// As [`leader_ballot`], with the entry's date.
pub(super) fn leader_start(bytes: &[u8]) -> Option<(Ballot, Date)> {
    let mut reader = Reader::new(bytes);
    let EntryHeader { date, tag, .. } = decode_header(&mut reader).ok()?;
    if tag != LEADER_START {
        return None;
    }
    reader.array_len().ok()?; // The ballot comes first.
    Some((Ballot::decode(&mut reader).ok()?, date))
}

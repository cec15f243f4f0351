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

/// Reads everything before the content: the format version, and the leader's log time and date.
pub(crate) fn decode_start(reader: &mut Reader<'_>) -> Result<(u8, LogTime, Date), DecodeError> {
    reader.array_of(FIELDS)?;
    let version = u8::decode(reader)?;
    Ok((version, LogTime::decode(reader)?, Date::decode(reader)?))
}

/// Reads the leader's log time and date, and the tag of the content, which follows.
pub fn decode_header(reader: &mut Reader<'_>) -> Result<(LogTime, Date, u64), DecodeError> {
    let (version, time, date) = decode_start(reader)?;
    if version > NEXT {
        return Err(DecodeError::Expected("a format version that this build knows"));
    }
    reader.array_of(2)?;
    Ok((time, date, reader.uint()?))
}

/// The ballot in a leader's first entry; `None` for any other entry.
pub fn leader_ballot(bytes: &[u8]) -> Option<Ballot> {
    leader_start(bytes).map(|(ballot, _)| ballot)
}

/// As [`leader_ballot`], with the entry's date.
pub(super) fn leader_start(bytes: &[u8]) -> Option<(Ballot, Date)> {
    let mut reader = Reader::new(bytes);
    let (_, date, tag) = decode_header(&mut reader).ok()?;
    if tag != LEADER_START {
        return None;
    }
    reader.array_len().ok()?; // The ballot comes first.
    Some((Ballot::decode(&mut reader).ok()?, date))
}

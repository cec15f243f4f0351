//! The entry header, the only part of an entry that the log decodes.

use crate::ids::Ballot;
use crate::time::{Date, LogTime};
use crate::wire::codec::{Decode, DecodeError, Reader};

/// The format version of commands written by this build, which also reads all earlier versions.
pub const FORMAT: u8 = 1;

/// The fields of an entry: format, log time, date and content.
const FIELDS: u32 = 4;
/// The tag of a leader's first entry.
const LEADER_START: u64 = 1;

/// Reads the leader's log time and date, and the tag of the content, which follows.
pub(crate) fn head(reader: &mut Reader<'_>) -> Result<(LogTime, Date, u64), DecodeError> {
    reader.array_of(FIELDS)?;
    if u8::decode(reader)? > FORMAT {
        return Err(DecodeError::Expected("a format that this build knows"));
    }
    let time = LogTime::decode(reader)?;
    let date = Date::decode(reader)?;
    reader.array_of(2)?;
    Ok((time, date, reader.uint()?))
}

/// The ballot in a leader's first entry; `None` for any other entry.
pub(crate) fn leader(bytes: &[u8]) -> Option<Ballot> {
    leader_start(bytes).map(|(ballot, _)| ballot)
}

/// As [`leader`], with the entry's date.
pub(super) fn leader_start(bytes: &[u8]) -> Option<(Ballot, Date)> {
    let mut reader = Reader::new(bytes);
    let (_, date, tag) = head(&mut reader).ok()?;
    if tag != LEADER_START {
        return None;
    }
    reader.array_len().ok()?; // The ballot comes first.
    Some((Ballot::decode(&mut reader).ok()?, date))
}

//! Keys and their values.

use drachma_protocol::model::{Key, Value};

use super::{Cell, Field};

/// A key or a value.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ByteString {
    /// Text, or `{"hex":"00ff"}` if the bytes are not UTF-8.
    Bytes(Vec<u8>),
    /// The value of a key that does not exist.
    Absent,
}

impl ByteString {
    pub fn key(key: &Key) -> ByteString {
        ByteString::Bytes(key.as_bytes().to_vec())
    }

    /// A key's value; `None` if the key does not exist.
    pub fn value(value: Option<&Value>) -> ByteString {
        value.map_or(ByteString::Absent, |value| ByteString::Bytes(value.as_bytes().to_vec()))
    }
}

impl From<ByteString> for Cell {
    fn from(data: ByteString) -> Cell {
        match data {
            ByteString::Bytes(bytes) => Cell::Bytes(bytes),
            ByteString::Absent => Cell::Absent,
        }
    }
}

impl Field for ByteString {
    fn cells(&self, cells: &mut Vec<Cell>) {
        cells.push(self.clone().into());
    }
}

//! Keys and their values.

use drachma_types::model::{Key, Value};

use super::row::row;
use super::{Cell, Field};
use crate::bytes::to_hex;

/// A key or a value.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Data {
    /// Text, or `{"hex":"00ff"}` if the bytes are not UTF-8.
    Bytes(Vec<u8>),
    /// A string of hexadecimal digits, whatever the bytes are.
    Hex(Vec<u8>),
    /// The value of a key that does not exist.
    Absent,
}

impl Data {
    /// A key.
    pub fn key(key: &Key) -> Data {
        Data::Bytes(key.as_bytes().to_vec())
    }

    /// A key's value; `None` if the key does not exist.
    pub fn value(value: Option<&Value>) -> Data {
        value.map_or(Data::Absent, |value| Data::Bytes(value.as_bytes().to_vec()))
    }

    /// The same bytes in hexadecimal digits, if `hex` is set.
    #[must_use]
    pub fn hex_if(self, hex: bool) -> Data {
        match self {
            Data::Bytes(bytes) if hex => Data::Hex(bytes),
            other => other,
        }
    }
}

impl From<Data> for Cell {
    fn from(data: Data) -> Cell {
        match data {
            Data::Bytes(bytes) => Cell::Bytes(bytes),
            Data::Hex(bytes) => Cell::Text(to_hex(&bytes)),
            Data::Absent => Cell::Absent,
        }
    }
}

impl Field for Data {
    fn cells(&self, cells: &mut Vec<Cell>) {
        cells.push(self.clone().into());
    }
}

row! {
    /// A key with its value: `get`, `mget`, `scan`.
    Entry {
        /// The key.
        key: Data,
        /// Its value.
        value: Data,
    }
}

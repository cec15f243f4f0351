//! Single values, and their representation in JSON.

use std::borrow::Borrow;
use std::fmt::Display;

use drachma_protocol::ids::{AccountId, Slot};
use drachma_protocol::model::Balance;
use drachma_protocol::time::Date;
use serde::ser::{Error, SerializeMap};
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use crate::bytes::to_hex;
use crate::date;

/// A value in a row.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Cell {
    Text(String),
    /// A number in decimal digits that every JSON parser reads exactly.
    Number(String),
    /// A whole number in decimal digits that may be too large for that: a string in JSON.
    Wide(String),
    /// A key or a value: text, or in JSON `{"hex":"00ff"}` if it is not UTF-8.
    Bytes(Vec<u8>),
    /// Yes or no.
    Bool(bool),
    /// A time in microseconds since 1970. Shown in RFC 3339; JSON also has the number, under the header with the suffix
    /// `_us`.
    Moment(u64),
    List(Vec<String>),
    /// Texts under their names: an object in JSON.
    Pairs(Vec<(String, String)>),
    /// The value of a key that does not exist: `(none)` in a table, left out in JSON.
    Absent,
    /// No value: blank in a table, left out in JSON.
    None,
}

impl Cell {
    pub fn text(value: impl Display) -> Cell {
        Cell::Text(value.to_string())
    }

    /// A whole number. Its type alone determines whether it is a number or a string in JSON, see [`JsonInteger`].
    pub fn number<N: JsonInteger>(value: N) -> Cell {
        if N::IS_WIDE { Cell::wide(value) } else { Cell::Number(value.to_string()) }
    }

    /// A whole number that is a string in JSON regardless of its type, because it may be 2^53 or more.
    pub fn wide(value: impl Display) -> Cell {
        Cell::Wide(value.to_string())
    }

    pub fn moment(date: Date) -> Cell {
        Cell::Moment(date.0)
    }

    /// Text, or no value.
    pub fn maybe(value: Option<impl Display>) -> Cell {
        value.map_or(Cell::None, Cell::text)
    }

    /// A list, or no value if it is empty.
    pub fn list(items: impl IntoIterator<Item = impl Display>) -> Cell {
        let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
        if items.is_empty() { Cell::None } else { Cell::List(items) }
    }
}

impl Serialize for Cell {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Cell::Text(text) | Cell::Wide(text) => serializer.serialize_str(text),
            Cell::Bytes(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => serializer.serialize_str(text),
                Err(_) => serializer.collect_map([("hex", to_hex(bytes))]),
            },
            Cell::Number(digits) => RawValue::from_string(digits.clone()).map_err(Error::custom)?.serialize(serializer),
            Cell::Moment(micros) => serializer.serialize_str(&date::show(*micros)),
            Cell::Bool(value) => serializer.serialize_bool(*value),
            Cell::List(items) => items.serialize(serializer),
            Cell::Pairs(pairs) => serializer.collect_map(pairs.iter().map(|(name, text)| (name, text))),
            Cell::Absent | Cell::None => serializer.serialize_none(),
        }
    }
}

/// A whole number, with its representation in JSON.
///
/// Most languages read JSON numbers as floating-point numbers, which are exact only below 2^53. So values of types that
/// can exceed this (account ids, amounts, balances, numbers under keys) are always strings of digits, and counts are
/// numbers.
pub trait JsonInteger: Display {
    /// Whether it is a string in JSON.
    const IS_WIDE: bool;
}

macro_rules! whole {
    ($($type:ty: $wide:literal),* $(,)?) => {
        $(impl JsonInteger for $type {
            const IS_WIDE: bool = $wide;
        })*
    };
}
whole!(u8: false, u16: false, u32: false, u64: false, usize: false, Slot: false);
whole!(i64: true, u128: true, i128: true, AccountId: true, Balance: true);

impl<N: JsonInteger> JsonInteger for &N {
    const IS_WIDE: bool = N::IS_WIDE;
}

/// Like [`Cell::wide`], for `serde`.
///
/// # Errors
/// If the serializer fails.
pub fn wide<S: Serializer>(value: &impl Display, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

/// Cells under their names: an object in JSON. Cells without a value are omitted.
pub struct Object<K, C>(pub Vec<(K, C)>);

impl<K: Display, C: Borrow<Cell>> Serialize for Object<K, C> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        for (name, cell) in &self.0 {
            let cell = cell.borrow();
            if !matches!(cell, Cell::Absent | Cell::None) {
                map.serialize_entry(&name.to_string(), cell)?;
            }
            if let Cell::Moment(micros) = cell {
                map.serialize_entry(&format!("{name}_us"), micros)?;
            }
        }
        map.end()
    }
}

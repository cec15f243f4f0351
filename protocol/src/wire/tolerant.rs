//! Messages that may get more fields in later versions: `serde` derives their encoding, which is the same as that of
//! the strict [`codec`](super::codec).
//!
//! `rmp-serde` encodes them, but does not decode them: it rejects a record with more fields than the type has, which is
//! what a newer program sends. So the codec's [`Reader`] is also a `Deserializer`, with the same limits as for
//! everything else.

use std::fmt::{self, Display};
use std::marker::PhantomData;

use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, SeqAccess, Visitor};
use serde::{Serialize, forward_to_deserialize_any};

use super::codec::{AnyValue, DecodeError, Reader};

/// A message that programs of other versions can send and receive, with more or fewer fields.
///
/// Append new fields to a record, with `#[serde(default)]`: older programs ignore them, and newer ones use the default
/// if they are missing.
///
/// All other types with [`Encode`] and [`Decode`] are strict: they have exactly one valid encoding. Everything that is
/// hashed or logged must be strict, and so is the throughput path.
///
/// [`Encode`]: super::codec::Encode
/// [`Decode`]: super::codec::Decode
pub trait Tolerant: Serialize + DeserializeOwned {
    /// Appends the message to `out`.
    fn write(&self, out: &mut Vec<u8>) {
        rmp_serde::encode::write(out, self).expect("writing to memory cannot fail");
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// If a field without a default is missing, or a field has another type.
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::deserialize(reader)
    }
}

/// `tolerant!(A, B)` makes these messages [`Tolerant`].
macro_rules! tolerant {
    ($($name:ident),+ $(,)?) => {$(
        impl $crate::wire::tolerant::Tolerant for $name {}
        impl $crate::wire::codec::Encode for $name {
            fn encode(&self, out: &mut Vec<u8>) {
                $crate::wire::tolerant::Tolerant::write(self, out);
            }
        }
        impl $crate::wire::codec::Decode for $name {
            fn decode(
                reader: &mut $crate::wire::codec::Reader<'_>,
            ) -> Result<$name, $crate::wire::codec::DecodeError> {
                $crate::wire::tolerant::Tolerant::read(reader)
            }
        }
    )+};
}
pub(crate) use tolerant;

/// `strict_field!(A, B)` allows these strict types as fields of tolerant messages, see [`strict`].
macro_rules! strict_field {
    ($($name:ident),+ $(,)?) => {$(
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                $crate::wire::tolerant::strict::serialize(self, serializer)
            }
        }
        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<$name, D::Error> {
                $crate::wire::tolerant::strict::deserialize(deserializer)
            }
        }
    )+};
}
pub(crate) use strict_field;

/// For fields with `#[serde(with = "strict")]`: encodes them with the strict codec, so that no type defines its
/// encoding twice.
pub(crate) mod strict {
    use serde::{Deserializer, Serializer};

    use super::{PhantomData, STRICT, Strict};
    use crate::wire::codec::{Decode, Encode, Reader, to_vec};

    pub(crate) fn serialize<T: Encode, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        serde_transcode::transcode(&mut Reader::new(&to_vec(value)), serializer)
    }

    pub(crate) fn deserialize<'de, T: Decode, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
        deserializer.deserialize_newtype_struct(STRICT, Strict(PhantomData))
    }
}

/// The name by which a strict field requests the bytes of its value from [`Reader`].
const STRICT: &str = "drachma::strict";

struct Strict<T>(PhantomData<T>);

impl<'de, T: super::codec::Decode> Visitor<'de> for Strict<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the bytes of a value")
    }

    fn visit_borrowed_bytes<E: de::Error>(self, bytes: &'de [u8]) -> Result<T, E> {
        super::codec::from_slice(bytes).map_err(E::custom)
    }
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.any_value()? {
            AnyValue::Nil => visitor.visit_unit(),
            AnyValue::Bool(value) => visitor.visit_bool(value),
            AnyValue::Uint(value) => visitor.visit_u64(value),
            AnyValue::Int(value) => visitor.visit_i64(value),
            AnyValue::Bin(value) => visitor.visit_borrowed_bytes(value),
            AnyValue::Text(value) => visitor.visit_borrowed_str(value),
            AnyValue::Array(left) => {
                let mut elements = Elements { reader: self, left };
                let value = visitor.visit_seq(&mut elements)?;
                let Elements { reader, left } = elements;
                reader.skip(left)?; // Fields of a later version.
                Ok(value)
            }
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        if self.skip_nil() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        if name == STRICT {
            visitor.visit_borrowed_bytes(self.raw_value()?)
        } else {
            visitor.visit_newtype_struct(self)
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct enum identifier ignored_any
    }
}

struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, DecodeError> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl de::Error for DecodeError {
    fn custom<T: Display>(_: T) -> DecodeError {
        DecodeError::Field
    }
}

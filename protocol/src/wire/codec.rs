//! Encodes values as MessagePack: arrays with integer tags, and the shortest form of every number.
//!
//! Each value has exactly one valid encoding, which digests and test vectors rely on. Decoding is strict: it rejects
//! arrays of the wrong length, longer forms of numbers, and trailing bytes. No type is recursive, so no input can
//! exhaust the stack. A container allocates memory as its elements arrive, not as its header announces.
//!
//! Optional fields at the end of a struct are omitted while they have their defaults. Only
//! [`Tolerant`](super::tolerant::Tolerant) messages may have more fields than this version knows.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rmp::Marker;

use super::markers::{BIN8, FIX_ARRAY, NIL, U8, U16, U32, U64};

/// The reason why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end within the value.
    #[error("the value is cut off")]
    Truncated,
    /// The value has another type.
    #[error("expected {0}")]
    Expected(&'static str),
    /// The number does not fit, or has a shorter form.
    #[error("a number out of range or not in its shortest form")]
    Number,
    /// An array has the wrong length.
    #[error("an array of {found} where {expected} was expected")]
    Length {
        /// The length that the type has.
        expected: u32,
        found: u32,
    },
    /// The tag is unknown to this version.
    #[error("unknown tag {0}")]
    Tag(u64),
    /// There are more elements than allowed.
    #[error("more than {0} elements")]
    TooMany(usize),
    /// Bytes remain after the value.
    #[error("bytes remain after the value")]
    Trailing,
    /// A field of a [`Tolerant`](super::tolerant::Tolerant) message.
    #[error("a field is missing or of another type")]
    Field,
}

/// The error for a trailing field that should have been omitted.
pub const DEFAULT_AT_END: DecodeError = DecodeError::Expected("no default value in the last, optional field");

pub trait Encode {
    /// Appends the value to `out`.
    fn encode(&self, out: &mut Vec<u8>);

    /// The number of bytes that [`encode`](Encode::encode) appends. Every limit on a size uses this, never an estimate.
    ///
    /// By default it encodes the value. Numbers, containers and the types that the macros of this module define only
    /// count.
    fn encoded_len(&self) -> usize {
        to_vec(self).len()
    }
}

pub trait Decode: Sized {
    /// Decodes the value.
    ///
    /// # Errors
    /// If the bytes are not the valid encoding of a value.
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;
}

/// Byte strings may be slices of a buffer up to this size, even if they are much shorter.
const SMALL_BUFFER: usize = 1024;

/// Reads from a byte slice.
pub struct Reader<'a> {
    bytes: &'a [u8],
    /// The buffer of which decoded byte strings become slices; `None` if they are copied.
    shared: Option<&'a Bytes>,
    /// Maximum memory of a decoded array in bytes.
    array_memory: usize,
}

impl<'a> Reader<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { bytes, shared: None, array_memory: ARRAY_MEMORY }
    }

    /// As [`new`](Self::new), for data that Drachma has stored, and whose checksum is verified. Its arrays grow with a
    /// group's state, so they may have any length. Only the length of `bytes` then limits the memory, so the caller
    /// must limit that.
    pub fn stored(bytes: &'a [u8]) -> Reader<'a> {
        Reader { array_memory: usize::MAX, ..Reader::new(bytes) }
    }

    /// A reader at an offset of `bytes`. Decoded [`Bytes`] are slices of it, and keep all of it in memory.
    ///
    /// # Panics
    /// If the offset is beyond the end.
    #[inline]
    pub fn sharing(bytes: &'a Bytes, offset: usize) -> Reader<'a> {
        Reader { shared: Some(bytes), ..Reader::new(&bytes[offset..]) }
    }

    /// The number of bytes left.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.bytes.len()
    }

    /// Reads `count` bytes.
    ///
    /// # Errors
    /// If fewer are left.
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let (head, rest) = self.bytes.split_at_checked(count).ok_or(DecodeError::Truncated)?;
        self.bytes = rest;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, rest) = self.bytes.split_first_chunk::<N>().ok_or(DecodeError::Truncated)?;
        self.bytes = rest;
        Ok(*head)
    }

    fn marker(&mut self) -> Result<Marker, DecodeError> {
        let [byte] = self.array()?;
        Ok(Marker::from_u8(byte))
    }

    /// Reads an unsigned number.
    ///
    /// # Errors
    /// If there is another type, or the number has a shorter form.
    pub fn uint(&mut self) -> Result<u64, DecodeError> {
        let (value, least) = match self.marker()? {
            Marker::FixPos(value) => return Ok(u64::from(value)),
            Marker::U8 => (u64::from(u8::from_be_bytes(self.array()?)), 1 << 7),
            Marker::U16 => (u64::from(u16::from_be_bytes(self.array()?)), 1 << 8),
            Marker::U32 => (u64::from(u32::from_be_bytes(self.array()?)), 1 << 16),
            Marker::U64 => (u64::from_be_bytes(self.array()?), 1 << 32),
            _ => return Err(DecodeError::Expected("an unsigned number")),
        };
        if value < least { Err(DecodeError::Number) } else { Ok(value) }
    }

    /// Reads an unsigned number of up to 128 bits: encoded as a number if it fits 64 bits, otherwise as 16 bytes.
    ///
    /// # Errors
    /// If there is another type, or the number has a shorter form.
    pub fn uint128(&mut self) -> Result<u128, DecodeError> {
        if self.bytes.first() != Some(&BIN8) {
            return self.uint().map(u128::from);
        }
        self.marker()?;
        if self.array()? != [16] {
            return Err(DecodeError::Number);
        }
        let value = u128::from_be_bytes(self.array()?);
        if value >> 64 == 0 { Err(DecodeError::Number) } else { Ok(value) }
    }

    /// Reads a signed number; zero and above are encoded as unsigned.
    ///
    /// # Errors
    /// If there is another type, or the number has a shorter form.
    pub fn int(&mut self) -> Result<i64, DecodeError> {
        let marker = self.bytes.first().map(|byte| Marker::from_u8(*byte)).ok_or(DecodeError::Truncated)?;
        if !matches!(marker, Marker::FixNeg(_) | Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64) {
            return i64::try_from(self.uint()?).map_err(|_| DecodeError::Number);
        }
        let (value, most) = match self.marker()? {
            Marker::FixNeg(value) => return Ok(i64::from(value)),
            Marker::I8 => (i64::from(i8::from_be_bytes(self.array()?)), -33),
            Marker::I16 => (i64::from(i16::from_be_bytes(self.array()?)), i64::from(i8::MIN) - 1),
            Marker::I32 => (i64::from(i32::from_be_bytes(self.array()?)), i64::from(i16::MIN) - 1),
            _ => (i64::from_be_bytes(self.array()?), i64::from(i32::MIN) - 1),
        };
        if value > most { Err(DecodeError::Number) } else { Ok(value) }
    }

    /// Reads the length of an array.
    ///
    /// # Errors
    /// If there is another type.
    pub fn array_len(&mut self) -> Result<u32, DecodeError> {
        let (len, least) = match self.marker()? {
            Marker::FixArray(len) => return Ok(u32::from(len)),
            Marker::Array16 => (u32::from(u16::from_be_bytes(self.array()?)), 1 << 4),
            Marker::Array32 => (u32::from_be_bytes(self.array()?), 1 << 16),
            _ => return Err(DecodeError::Expected("an array")),
        };
        if len < least { Err(DecodeError::Number) } else { Ok(len) }
    }

    /// Reads the head of an array with exactly `expected` elements.
    ///
    /// # Errors
    /// If there is another type or length.
    pub fn array_of(&mut self, expected: u32) -> Result<(), DecodeError> {
        let found = self.array_len()?;
        if found == expected { Ok(()) } else { Err(DecodeError::Length { expected, found }) }
    }

    /// Whether an array of fewer than 16 elements follows.
    pub(crate) fn is_at_array(&self) -> bool {
        self.bytes.first().is_some_and(|byte| matches!(Marker::from_u8(*byte), Marker::FixArray(_)))
    }

    /// Reads the head of an array with `least` to `most` elements. Returns how many it has beyond `least`.
    pub fn array_within(&mut self, least: usize, most: usize) -> Result<usize, DecodeError> {
        let found = self.array_len()?;
        let expected = (found as usize).clamp(least, most);
        if expected == found as usize {
            Ok(expected - least)
        } else {
            Err(DecodeError::Length { expected: expected as u32, found })
        }
    }

    /// Reads a trailing field, or returns its default if none is `left`.
    #[inline]
    pub fn trailing_field<T: Default>(
        &mut self,
        left: &mut usize,
        decode: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        let Some(rest) = left.checked_sub(1) else { return Ok(T::default()) };
        *left = rest;
        decode(self)
    }

    /// Reads a byte string without copying it.
    ///
    /// # Errors
    /// If there is another type.
    pub fn bin(&mut self) -> Result<&'a [u8], DecodeError> {
        let (len, least) = match self.marker()? {
            Marker::Bin8 => (u32::from(u8::from_be_bytes(self.array()?)), 0),
            Marker::Bin16 => (u32::from(u16::from_be_bytes(self.array()?)), 1 << 8),
            Marker::Bin32 => (u32::from_be_bytes(self.array()?), 1 << 16),
            _ => return Err(DecodeError::Expected("a byte string")),
        };
        if len < least {
            return Err(DecodeError::Number);
        }
        self.take(len as usize)
    }

    /// Reads a byte string that may be kept for long: it is copied out of a large buffer.
    ///
    /// # Errors
    /// If there is another type.
    pub(crate) fn small_bytes(&mut self) -> Result<Bytes, DecodeError> {
        let bytes = self.bin()?;
        let shared = self.shared.filter(|buffer| buffer.len() <= SMALL_BUFFER);
        Ok(shared.map_or_else(|| Bytes::copy_from_slice(bytes), |buffer| buffer.slice_ref(bytes)))
    }

    /// The next value of any type. The elements of an array follow.
    pub(super) fn any_value(&mut self) -> Result<AnyValue<'a>, DecodeError> {
        let marker = self.bytes.first().map(|byte| Marker::from_u8(*byte)).ok_or(DecodeError::Truncated)?;
        Ok(match marker {
            Marker::Null => {
                self.marker()?;
                AnyValue::Nil
            }
            Marker::True | Marker::False => AnyValue::Bool(bool::decode(self)?),
            Marker::FixNeg(_) | Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64 => AnyValue::Int(self.int()?),
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => AnyValue::Bin(self.bin()?),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => AnyValue::Text(self.text()?),
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => match self.array_len()? as usize {
                // Every element has at least one byte. Without this check, a `Vec` would allocate for the announced
                // length.
                len if len > self.remaining() => return Err(DecodeError::Truncated),
                len => AnyValue::Array(len),
            },
            _ => AnyValue::Uint(self.uint()?),
        })
    }

    /// Skips this number of values with their elements. Not recursive, so deep nesting cannot exhaust the stack.
    pub(super) fn skip(&mut self, mut values: usize) -> Result<(), DecodeError> {
        while values > 0 {
            values -= 1;
            if let AnyValue::Array(len) = self.any_value()? {
                values = values.saturating_add(len);
            }
        }
        Ok(())
    }

    /// The bytes of the next value.
    pub(super) fn raw_value(&mut self) -> Result<&'a [u8], DecodeError> {
        let all = self.bytes;
        self.skip(1)?;
        Ok(&all[..all.len() - self.bytes.len()])
    }

    /// Reads a text without copying it.
    pub(crate) fn text(&mut self) -> Result<&'a str, DecodeError> {
        let (len, least) = match self.marker()? {
            Marker::FixStr(len) => (u32::from(len), 0),
            Marker::Str8 => (u32::from(u8::from_be_bytes(self.array()?)), 1 << 5),
            Marker::Str16 => (u32::from(u16::from_be_bytes(self.array()?)), 1 << 8),
            Marker::Str32 => (u32::from_be_bytes(self.array()?), 1 << 16),
            _ => return Err(DecodeError::Expected("a text")),
        };
        if len < least {
            return Err(DecodeError::Number);
        }
        str::from_utf8(self.take(len as usize)?).map_err(|_| DecodeError::Expected("UTF-8"))
    }

    /// Reads a text, or nil as `None`.
    pub(crate) fn optional_text(&mut self) -> Result<Option<&'a str>, DecodeError> {
        if self.skip_nil() { Ok(None) } else { self.text().map(Some) }
    }

    /// Whether the next value is an array of fewer than 16 elements.
    pub(crate) fn is_at_short_array(&self) -> bool {
        self.bytes.first().is_some_and(|byte| matches!(Marker::from_u8(*byte), Marker::FixArray(_)))
    }

    pub(super) fn skip_nil(&mut self) -> bool {
        if self.bytes.first() == Some(&NIL) {
            self.bytes = &self.bytes[1..];
            return true;
        }
        false
    }

    /// Checks that everything was read.
    ///
    /// # Errors
    /// If bytes are left.
    #[inline]
    pub fn finish(&self) -> Result<(), DecodeError> {
        if self.bytes.is_empty() { Ok(()) } else { Err(DecodeError::Trailing) }
    }
}

/// A value of unknown type.
pub(super) enum AnyValue<'a> {
    Nil,
    Bool(bool),
    Uint(u64),
    Int(i64),
    Bin(&'a [u8]),
    Text(&'a str),
    /// The number of elements that follow.
    Array(usize),
}

/// Most encoded values fit this many bytes.
const INITIAL_CAPACITY: usize = 128;

pub fn to_vec<T: Encode + ?Sized>(value: &T) -> Vec<u8> {
    to_vec_with_capacity(value, INITIAL_CAPACITY)
}

/// Encodes one value that probably takes at most `capacity` bytes.
pub fn to_vec_with_capacity<T: Encode + ?Sized>(value: &T, capacity: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(capacity);
    value.encode(&mut out);
    out
}

/// Decodes one value.
///
/// # Errors
/// If `bytes` are not exactly its valid encoding.
pub fn from_slice<T: Decode>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_whole(Reader::new(bytes))
}

/// As [`from_slice`], with [`Reader::stored`].
///
/// # Errors
/// If `bytes` are not exactly the valid encoding of a value.
pub fn from_stored<T: Decode>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_whole(Reader::stored(bytes))
}

#[inline]
fn decode_whole<T: Decode>(mut reader: Reader<'_>) -> Result<T, DecodeError> {
    let value = T::decode(&mut reader)?;
    reader.finish()?;
    Ok(value)
}

// Writing into a `Vec` cannot fail.
const INFALLIBLE: &str = "writing to memory cannot fail";

/// Appends the head of an array.
#[inline]
pub fn encode_array_len(out: &mut Vec<u8>, len: usize) {
    if len < 16 {
        return out.push(FIX_ARRAY | len as u8); // The common case, on every code path.
    }
    let len = u32::try_from(len).expect("encoded arrays have far fewer than 2^32 elements");
    rmp::encode::write_array_len(out, len).expect(INFALLIBLE);
}

/// Appends a byte string.
pub fn encode_bin(out: &mut Vec<u8>, bytes: &[u8]) {
    let len = u32::try_from(bytes.len()).expect("encoded byte strings have far fewer than 2^32 bytes");
    rmp::encode::write_bin_len(out, len).expect(INFALLIBLE);
    out.extend_from_slice(bytes);
}

/// The encoded size of an array's head.
#[inline]
pub const fn array_head_len(len: usize) -> usize {
    match len {
        ..16 => 1,
        16..=0xffff => 3,
        _ => 5,
    }
}

/// The encoded size of a byte string.
#[inline]
const fn bin_len(len: usize) -> usize {
    len + match len {
        ..=0xff => 2,
        0x100..=0xffff => 3,
        _ => 5,
    }
}

/// The encoded size of a number.
#[inline]
const fn uint_len(value: u64) -> usize {
    match value {
        ..=0x7f => 1,
        0x80..=0xff => 2,
        0x100..=0xffff => 3,
        0x1_0000..=0xffff_ffff => 5,
        _ => 9,
    }
}

/// Appends a number in its shortest form with a single write, because frames and digests consist mostly of numbers.
#[inline]
fn encode_uint(value: u64, out: &mut Vec<u8>) {
    if value <= 0x7f { out.push(value as u8) } else { encode_large(value, out) }
}

fn encode_large(value: u64, out: &mut Vec<u8>) {
    match value {
        ..=0xff => out.extend_from_slice(&[U8, value as u8]),
        0x100..=0xffff => {
            let [a, b] = (value as u16).to_be_bytes();
            out.extend_from_slice(&[U16, a, b]);
        }
        0x1_0000..=0xffff_ffff => {
            let [a, b, c, d] = (value as u32).to_be_bytes();
            out.extend_from_slice(&[U32, a, b, c, d]);
        }
        _ => {
            let [a, b, c, d, e, f, g, h] = value.to_be_bytes();
            out.extend_from_slice(&[U64, a, b, c, d, e, f, g, h]);
        }
    }
}

macro_rules! unsigned {
    ($($name:ty),+) => {$(
        impl Encode for $name {
            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                encode_uint(u64::from(*self), out);
            }
            #[inline]
            fn encoded_len(&self) -> usize {
                uint_len(u64::from(*self))
            }
        }
        impl Decode for $name {
            fn decode(reader: &mut Reader<'_>) -> Result<$name, DecodeError> {
                <$name>::try_from(reader.uint()?).map_err(|_| DecodeError::Number)
            }
        }
    )+};
}
unsigned!(u8, u16, u32, u64);

/// Uses the shortest form; zero and above are encoded as unsigned.
impl Encode for i64 {
    fn encode(&self, out: &mut Vec<u8>) {
        rmp::encode::write_sint(out, *self).expect(INFALLIBLE);
    }
}

impl Decode for i64 {
    fn decode(reader: &mut Reader<'_>) -> Result<i64, DecodeError> {
        reader.int()
    }
}

impl Encode for u128 {
    fn encode(&self, out: &mut Vec<u8>) {
        match u64::try_from(*self) {
            Ok(small) => encode_uint(small, out),
            Err(_) => {
                let mut bytes = [0; 18];
                bytes[0] = BIN8;
                bytes[1] = 16;
                bytes[2..].copy_from_slice(&self.to_be_bytes());
                out.extend_from_slice(&bytes);
            }
        }
    }

    fn encoded_len(&self) -> usize {
        u64::try_from(*self).map_or(bin_len(16), uint_len)
    }
}

impl Decode for u128 {
    fn decode(reader: &mut Reader<'_>) -> Result<u128, DecodeError> {
        reader.uint128()
    }
}

impl Encode for bool {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(if *self { Marker::True } else { Marker::False }.to_u8());
    }

    fn encoded_len(&self) -> usize {
        1
    }
}

impl Decode for bool {
    fn decode(reader: &mut Reader<'_>) -> Result<bool, DecodeError> {
        match reader.marker()? {
            Marker::True => Ok(true),
            Marker::False => Ok(false),
            _ => Err(DecodeError::Expected("true or false")),
        }
    }
}

impl Encode for Bytes {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bin(out, self);
    }

    fn encoded_len(&self) -> usize {
        bin_len(self.len())
    }
}

impl Decode for Bytes {
    fn decode(reader: &mut Reader<'_>) -> Result<Bytes, DecodeError> {
        let bytes = reader.bin()?;
        Ok(reader.shared.map_or_else(|| Bytes::copy_from_slice(bytes), |buffer| buffer.slice_ref(bytes)))
    }
}

impl Encode for String {
    fn encode(&self, out: &mut Vec<u8>) {
        self.as_str().encode(out);
    }

    fn encoded_len(&self) -> usize {
        self.as_str().encoded_len()
    }
}

impl Encode for str {
    fn encode(&self, out: &mut Vec<u8>) {
        rmp::encode::write_str(out, self).expect(INFALLIBLE);
    }

    fn encoded_len(&self) -> usize {
        if self.len() < 32 { 1 + self.len() } else { bin_len(self.len()) }
    }
}

impl Decode for String {
    fn decode(reader: &mut Reader<'_>) -> Result<String, DecodeError> {
        Ok(reader.text()?.to_owned())
    }
}

/// `skip_nil` or the value. No encoded type nests two options.
impl<T: Encode> Encode for Option<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            None => out.push(NIL),
            Some(value) => value.encode(out),
        }
    }

    fn encoded_len(&self) -> usize {
        self.as_ref().map_or(1, T::encoded_len)
    }
}

impl<T: Decode> Decode for Option<T> {
    fn decode(reader: &mut Reader<'_>) -> Result<Option<T>, DecodeError> {
        if reader.skip_nil() { Ok(None) } else { T::decode(reader).map(Some) }
    }
}

/// Maximum number of elements for which memory is allocated in advance.
const PREALLOCATE: usize = 256;

/// Maximum memory of an array in a message, in bytes. An element of three bytes may take fifty times as much once it is
/// decoded.
const ARRAY_MEMORY: usize = 16 * 1024 * 1024;

impl<T: Encode> Encode for [T] {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, self.len());
        for item in self {
            item.encode(out);
        }
    }

    fn encoded_len(&self) -> usize {
        array_head_len(self.len()) + self.iter().map(T::encoded_len).sum::<usize>()
    }
}

impl<T: Encode> Encode for Vec<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.as_slice().encode(out);
    }

    fn encoded_len(&self) -> usize {
        self.as_slice().encoded_len()
    }
}

impl<T: Decode> Decode for Vec<T> {
    fn decode(reader: &mut Reader<'_>) -> Result<Vec<T>, DecodeError> {
        let len = reader.array_len()? as usize;
        let mut items = Vec::with_capacity(len.min(PREALLOCATE).min(reader.remaining()));
        let most = reader.array_memory / size_of::<T>().max(1);
        for _ in 0..len.min(most) {
            items.push(T::decode(reader)?);
        }
        if len > most { Err(DecodeError::TooMany(most)) } else { Ok(items) }
    }
}

impl<K: Encode, V: Encode> Encode for BTreeMap<K, V> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, self.len());
        for entry in self {
            entry.encode(out);
        }
    }
}

impl<K: Decode + Ord, V: Decode> Decode for BTreeMap<K, V> {
    fn decode(reader: &mut Reader<'_>) -> Result<BTreeMap<K, V>, DecodeError> {
        let entries = Vec::<(K, V)>::decode(reader)?;
        if !entries.is_sorted_by(|one, next| one.0 < next.0) {
            return Err(DecodeError::Expected("keys in ascending order"));
        }
        Ok(entries.into_iter().collect())
    }
}

impl<T: Encode> Encode for VecDeque<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, self.len());
        for item in self {
            item.encode(out);
        }
    }
}

impl<A: Encode, B: Encode> Encode for (A, B) {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, 2);
        self.0.encode(out);
        self.1.encode(out);
    }

    fn encoded_len(&self) -> usize {
        1 + self.0.encoded_len() + self.1.encoded_len()
    }
}

impl<A: Encode, B: Encode, C: Encode> Encode for (A, B, C) {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, 3);
        self.0.encode(out);
        self.1.encode(out);
        self.2.encode(out);
    }

    fn encoded_len(&self) -> usize {
        1 + self.0.encoded_len() + self.1.encoded_len() + self.2.encoded_len()
    }
}

impl<T: Encode + ?Sized> Encode for Arc<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        (**self).encode(out);
    }

    fn encoded_len(&self) -> usize {
        (**self).encoded_len()
    }
}

impl<T: Decode> Decode for Arc<T> {
    fn decode(reader: &mut Reader<'_>) -> Result<Arc<T>, DecodeError> {
        T::decode(reader).map(Arc::new)
    }
}

impl<T: Encode> Encode for Box<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        (**self).encode(out);
    }

    fn encoded_len(&self) -> usize {
        (**self).encoded_len()
    }
}

impl<T: Decode> Decode for Box<T> {
    fn decode(reader: &mut Reader<'_>) -> Result<Box<T>, DecodeError> {
        T::decode(reader).map(Box::new)
    }
}

impl<T: Encode + ?Sized> Encode for &T {
    fn encode(&self, out: &mut Vec<u8>) {
        (**self).encode(out);
    }

    fn encoded_len(&self) -> usize {
        (**self).encoded_len()
    }
}

impl<A: Decode, B: Decode> Decode for (A, B) {
    fn decode(reader: &mut Reader<'_>) -> Result<(A, B), DecodeError> {
        reader.array_of(2)?;
        Ok((A::decode(reader)?, B::decode(reader)?))
    }
}

impl<A: Decode, B: Decode, C: Decode> Decode for (A, B, C) {
    fn decode(reader: &mut Reader<'_>) -> Result<(A, B, C), DecodeError> {
        reader.array_of(3)?;
        Ok((A::decode(reader)?, B::decode(reader)?, C::decode(reader)?))
    }
}

/// `wire_newtype!(A, B)`: encodes a tuple struct with one field as that field.
#[macro_export]
macro_rules! wire_newtype {
    ($($name:ident),+ $(,)?) => {$(
        impl $crate::wire::codec::Encode for $name {
            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                $crate::wire::codec::Encode::encode(&self.0, out);
            }
            #[inline]
            fn encoded_len(&self) -> usize {
                $crate::wire::codec::Encode::encoded_len(&self.0)
            }
        }
        impl $crate::wire::codec::Decode for $name {
            fn decode(
                reader: &mut $crate::wire::codec::Reader<'_>,
            ) -> Result<$name, $crate::wire::codec::DecodeError> {
                $crate::wire::codec::Decode::decode(reader).map($name)
            }
        }
    )+};
}
pub use wire_newtype;

/// The number of trailing fields that are encoded: up to the last one that does not have its default.
pub fn trailing_field_count<const N: usize>(are_set: [bool; N]) -> usize {
    are_set.iter().rposition(|is_set| *is_set).map_or(0, |last| last + 1)
}

/// Whether a trailing field differs from its default.
pub fn is_set<T: Default + PartialEq>(field: &T) -> bool {
    *field != T::default()
}

/// `wire_struct!(Name { field, field })`: encodes a struct as an array of its fields in that order.
///
/// Fields after a semicolon, as in `Name { field; later, later }`, are *trailing*: the array ends with the last of them
/// that does not have its default. So adding one changes neither the encoding nor the digest of a value that does not
/// use it.
#[macro_export]
macro_rules! wire_struct {
    ($name:ident { $($field:ident),+ ; $($later:ident),+ $(,)? }) => {
        impl $crate::wire::codec::Encode for $name {
            fn encode(&self, out: &mut Vec<u8>) {
                let mut more = self.trailing_fields();
                $crate::wire::codec::encode_array_len(out, $name::REQUIRED + more);
                $($crate::wire::codec::Encode::encode(&self.$field, out);)+
                $(if more > 0 {
                    more -= 1;
                    $crate::wire::codec::Encode::encode(&self.$later, out);
                })+
                debug_assert_eq!(more, 0, "all announced fields follow");
            }
            fn encoded_len(&self) -> usize {
                let more = self.trailing_fields();
                let later = [$($crate::wire::codec::Encode::encoded_len(&self.$later)),+];
                $crate::wire::codec::array_head_len($name::REQUIRED + more)
                    $(+ $crate::wire::codec::Encode::encoded_len(&self.$field))+
                    + later[..more].iter().sum::<usize>()
            }
        }
        impl $crate::wire::codec::Decode for $name {
            fn decode(
                reader: &mut $crate::wire::codec::Reader<'_>,
            ) -> Result<$name, $crate::wire::codec::DecodeError> {
                let more = reader.array_within($name::REQUIRED, $name::FIELDS.len())?;
                let mut left = more;
                let value = $name {
                    $($field: $crate::wire::codec::Decode::decode(reader)?,)+
                    $($later: reader.trailing_field(&mut left, $crate::wire::codec::Decode::decode)?,)+
                };
                if value.trailing_fields() == more { Ok(value) } else { Err($crate::wire::codec::DEFAULT_AT_END) }
            }
        }
        #[allow(unreachable_pub)]
        impl $name {
            /// The names of the fields, in the order of their encoding.
            pub const FIELDS: &'static [&'static str] = &[$(stringify!($field),)+ $(stringify!($later)),+];
            /// The number of fields that are never omitted.
            pub const REQUIRED: usize = [$(stringify!($field)),+].len();

            #[inline]
            fn trailing_fields(&self) -> usize {
                $crate::wire::codec::trailing_field_count([$($crate::wire::codec::is_set(&self.$later)),+])
            }
        }
    };
    ($name:ident { $($field:ident),* $(,)? }) => {
        impl $crate::wire::codec::Encode for $name {
            #[allow(unused_variables)]
            fn encode(&self, out: &mut Vec<u8>) {
                const LEN: usize = $name::FIELDS.len();
                $crate::wire::codec::encode_array_len(out, LEN);
                $($crate::wire::codec::Encode::encode(&self.$field, out);)*
            }
            fn encoded_len(&self) -> usize {
                $crate::wire::codec::array_head_len($name::FIELDS.len())
                    $(+ $crate::wire::codec::Encode::encoded_len(&self.$field))*
            }
        }
        impl $crate::wire::codec::Decode for $name {
            fn decode(
                reader: &mut $crate::wire::codec::Reader<'_>,
            ) -> Result<$name, $crate::wire::codec::DecodeError> {
                const LEN: u32 = $name::FIELDS.len() as u32;
                reader.array_of(LEN)?;
                Ok($name { $($field: $crate::wire::codec::Decode::decode(reader)?),* })
            }
        }
        // Needed for private types, too, because snapshots contain some.
        #[allow(unreachable_pub)]
        impl $name {
            /// The names of the fields, in the order of their encoding.
            pub const FIELDS: &'static [&'static str] = &[$(stringify!($field)),*];
        }
    };
}
pub use wire_struct;

/// `wire_tags!(Name { 1 => First, 2 => Second })`: encodes an enum without data as its tag.
#[macro_export]
macro_rules! wire_tags {
    ($name:ident { $($tag:literal => $variant:ident),+ $(,)? }) => {
        impl $crate::wire::codec::Encode for $name {
            fn encode(&self, out: &mut Vec<u8>) {
                let tag: u64 = match self { $($name::$variant => $tag),+ };
                $crate::wire::codec::Encode::encode(&tag, out);
            }
            fn encoded_len(&self) -> usize {
                let tag: u64 = match self { $($name::$variant => $tag),+ };
                $crate::wire::codec::Encode::encoded_len(&tag)
            }
        }
        impl $crate::wire::codec::Decode for $name {
            fn decode(
                reader: &mut $crate::wire::codec::Reader<'_>,
            ) -> Result<$name, $crate::wire::codec::DecodeError> {
                match reader.uint()? {
                    $($tag => Ok($name::$variant),)+
                    other => Err($crate::wire::codec::DecodeError::Tag(other)),
                }
            }
        }
        #[allow(unreachable_pub, dead_code)]
        impl $name {
            /// Every variant with its tag.
            pub const ALL: &'static [($name, u64)] = &[$(($name::$variant, $tag)),+];
        }
    };
}
pub use wire_tags;

/// `wire_enum!(Name { 1 => First, 2 => Second })`: encodes an enum whose variants have one field each as `[tag,
/// field]`.
#[macro_export]
macro_rules! wire_enum {
    ($name:ident { $($tag:literal => $variant:ident),+ $(,)? }) => {
        impl $crate::wire::codec::Encode for $name {
            fn encode(&self, out: &mut Vec<u8>) {
                $crate::wire::codec::encode_array_len(out, 2);
                match self {
                    $($name::$variant(value) => {
                        $crate::wire::codec::Encode::encode(&($tag as u64), out);
                        $crate::wire::codec::Encode::encode(value, out);
                    })+
                }
            }
            fn encoded_len(&self) -> usize {
                match self {
                    $($name::$variant(value) => $crate::wire::codec::Encode::encoded_len(&($tag as u64, value)),)+
                }
            }
        }
        impl $crate::wire::codec::Decode for $name {
            fn decode(
                reader: &mut $crate::wire::codec::Reader<'_>,
            ) -> Result<$name, $crate::wire::codec::DecodeError> {
                reader.array_of(2)?;
                match reader.uint()? {
                    $($tag => $crate::wire::codec::Decode::decode(reader).map($name::$variant),)+
                    other => Err($crate::wire::codec::DecodeError::Tag(other)),
                }
            }
        }
        #[allow(dead_code, unreachable_pub, reason = "only public messages are listed")]
        impl $name {
            /// The name of every variant with its tag.
            pub const KINDS: &'static [(&'static str, u64)] = &[$((stringify!($variant), $tag)),+];

            pub fn kind(&self) -> &'static str {
                match self { $($name::$variant(_) => stringify!($variant)),+ }
            }
        }
    };
}
pub use wire_enum;

/// An empty struct, for messages and replies without data.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Nothing {}
wire_struct!(Nothing {});

//! The most frequent first bytes of MessagePack values. `Marker::to_u8` is not inlined, and a transfer needs dozens of
//! them.

pub(super) const FIX_ARRAY: u8 = 0x90;
pub(super) const NIL: u8 = 0xc0;
pub(super) const BIN8: u8 = 0xc4;
pub(super) const U8: u8 = 0xcc;
pub(super) const U16: u8 = 0xcd;
pub(super) const U32: u8 = 0xce;
pub(super) const U64: u8 = 0xcf;

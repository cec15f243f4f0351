//! The content digest, which distinguishes a retry from an id conflict.

use std::fmt;

use sha2::{Digest, Sha256};

use crate::wire::codec::{Decode, DecodeError, Encode, Reader, encode_bin, to_vec};

/// The SHA-256 of a request's encoding. The same id with another digest is an `id_conflict`.
///
/// Clients choose both contents, so the hash must resist collisions, and must not be shortened: 128 bits would fall to
/// 2^64 attempts. Digests are stored permanently, so their definition can never change. Transfers, transactions,
/// operations and expiries differ in the number or the types of their fields, so their encodings never coincide.
#[derive(Clone, Copy, Default, Eq, PartialEq)]
pub struct ContentDigest([u8; 32]);

impl ContentDigest {
    pub(crate) fn of(content: &impl Encode) -> ContentDigest {
        ContentDigest::of_encoded(&to_vec(content))
    }

    /// The digest of content that is already encoded. Equal content has equal digests, because each value has only one
    /// valid encoding.
    pub fn of_encoded(bytes: &[u8]) -> ContentDigest {
        ContentDigest(Sha256::digest(bytes).into())
    }

    /// The first 128 bits, for the digest of the state, which only has to detect accidents.
    pub fn checksum(&self) -> u128 {
        u128::from_be_bytes(self.0.as_chunks().0[0])
    }
}

impl fmt::Debug for ContentDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl Encode for ContentDigest {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bin(out, &self.0);
    }
}

impl Decode for ContentDigest {
    fn decode(reader: &mut Reader<'_>) -> Result<ContentDigest, DecodeError> {
        reader.bin()?.try_into().map(ContentDigest).map_err(|_| DecodeError::Expected("a digest of 32 bytes"))
    }
}

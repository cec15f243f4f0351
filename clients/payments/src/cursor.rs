//! Cursors of lists. Each contains its list's filter and its position.

use std::fmt;
use std::str::FromStr;

use drachma_protocol::wire::codec::{Decode, Encode, from_slice, to_vec};
use drachma_protocol::wire::hex::from_hex;
use sha2::{Digest, Sha256};

/// Maximum length in bytes. The largest has the hashes of a whole filter of transactions.
const LIMIT: usize = 512;
/// The length of the checksum, which tells a damaged cursor from a failure of the cluster.
const CHECKSUM: usize = 4;

/// The kind of list to which a cursor belongs.
#[derive(Clone, Copy)]
pub enum CursorKind {
    /// The defined ledgers.
    Ledgers = 1,
    /// The accounts of a ledger.
    Accounts,
    /// The open holds of an account.
    Holds,
    /// The entries of an account.
    Statement,
    /// The transactions with a reference.
    Search,
    /// The transactions that match a filter.
    Transactions,
    /// The accounts of a ledger, by name.
    Sorted,
    /// The updates of an account.
    Updates,
    /// The entries of an account, by effective date.
    SortedStatement,
}

/// Where a list continues. As text, up to 1,024 hexadecimal digits. Any client of the cluster can use it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Cursor(Vec<u8>);

impl Cursor {
    /// The cursor of a list with this filter, at this position.
    pub fn new(kind: CursorKind, filter: &impl Encode, position: &impl Encode) -> Cursor {
        let mut bytes = to_vec(&(kind as u8, filter, position));
        bytes.extend_from_slice(&Sha256::digest(&bytes)[..CHECKSUM]);
        Cursor(bytes)
    }

    /// Whether it belongs to this kind of list.
    pub fn has_kind(&self, kind: CursorKind) -> bool {
        // The kind follows the one-byte array header.
        self.0.get(1) == Some(&(kind as u8))
    }

    /// Its filter and position; `None` if it belongs to another kind of list.
    pub fn open<F: Decode, P: Decode>(&self, kind: CursorKind) -> Option<(F, P)> {
        let (tag, filter, position): (u8, F, P) = from_slice(&self.0[..self.0.len() - CHECKSUM]).ok()?;
        (tag == kind as u8).then_some((filter, position))
    }
}

impl FromStr for Cursor {
    type Err = String;

    fn from_str(digits: &str) -> Result<Cursor, String> {
        let is_whole = |bytes: &Vec<u8>| {
            let parts = bytes.split_last_chunk::<CHECKSUM>();
            parts.is_some_and(|(content, checksum)| Sha256::digest(content).starts_with(checksum))
        };
        let bytes = Some(digits).filter(|digits| digits.len() <= 2 * LIMIT).and_then(from_hex).filter(is_whole);
        bytes.map(Cursor).ok_or_else(|| "not a cursor; pass `next` of the previous page unchanged".to_owned())
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

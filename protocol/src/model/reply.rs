//! Replies to operations.

use super::account::Account;
use super::key::{Key, Value};
use super::key_entry::KeyEntry;
use super::key_list::KeyPage;
use super::list::{IdRecord, ListPage};
use super::name::Label;
use super::pending::PendingTransfer;
use super::record::RecordReply;
use crate::planted::planted;
use crate::wire::codec::{Encode, Nothing, wire_enum, wire_struct};

/// The maximum size of all replies of a transaction in bytes. They are sent in votes and in the decision.
pub const REPLIES_LIMIT: usize = 2 * 1024 * 1024;

/// Maximum number of requests that wait for the same transaction, because each gets a copy of its replies.
pub const REQUESTERS_LIMIT: usize = 16;

/// Bytes counted for each row of a scan in addition to its key and value, because rows cost time, too.
pub const ROW_BYTES: usize = 256;

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Reply {
    /// Success without further data.
    Done(Nothing),
    /// The value of a key, with its revision and expiry; `None` if the key does not exist.
    Value(Option<KeyEntry>),
    Account(Account),
    Rows(ScanRows),
    /// The new number in a counter.
    Number(i64),
    /// The new length of a value in bytes.
    Length(u64),
    /// The previous values of two swapped keys.
    Swapped(SwappedValues),
    Listed(ListPage),
    /// The record of a name.
    Record(RecordReply),
    /// The label with which an account was created; `None` if it has none, or does not exist.
    Label(Option<Label>),
    /// A pending transfer, open or ended; `None` if there is none.
    Hold(Option<Box<PendingTransfer>>),
    /// The outcome of an id, with the first transfer under it; `None` if it has none, or the user may not see it.
    Recorded(Option<Box<IdRecord>>),
    /// A read of a record, label, pending transfer or outcome was left out, because the reads before it in the query
    /// took too many pages or bytes. Ask for it again; the first read of a query is never left out.
    Later(Nothing),
    Keys(KeyPage),
}
wire_enum!(Reply {
    1 => Done, 2 => Value, 3 => Account, 4 => Rows, 5 => Number, 6 => Length, 7 => Swapped, 8 => Listed,
    9 => Record, 10 => Label, 11 => Hold, 12 => Recorded, 13 => Later, 14 => Keys,
});

impl Reply {
    /// The bytes that count towards [`REPLIES_LIMIT`]: never fewer than its encoding has.
    pub fn bytes(&self) -> usize {
        match self {
            Reply::Rows(ScanRows { rows, .. }) => {
                ROW_BYTES * rows.len() + planted!(Bug::ScanEndUncounted => rows.encoded_len(), else self.encoded_len())
            }
            Reply::Keys(page) => ROW_BYTES * page.found.rows.len() + self.encoded_len(),
            Reply::Listed(listed) => self.encoded_len().max(ROW_BYTES * listed.rows.len()),
            _ => self.encoded_len(),
        }
    }
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ScanRows {
    /// In the order of the keys.
    pub rows: Vec<(Key, KeyEntry)>,
    /// The key at which to continue, if the limit was reached before the end of the range.
    pub next: Option<Key>,
}
wire_struct!(ScanRows { rows, next });

impl ScanRows {
    /// The first of some sorted rows: up to `limit` of them, and up to half of [`REPLIES_LIMIT`] bytes.
    pub fn page<'a>(rows: impl Iterator<Item = (&'a Key, &'a KeyEntry)>, limit: usize) -> ScanRows {
        let mut page = ScanRows::default();
        let mut bytes = 0;
        for (key, entry) in rows {
            bytes += entry.row_bytes(key);
            if page.rows.len() == limit || bytes > REPLIES_LIMIT / 2 {
                page.next = Some(key.clone());
                break;
            }
            page.rows.push((key.clone(), entry.clone()));
        }
        page
    }
}

/// The previous values of two swapped keys. Between groups, each one first knows only its own side.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct SwappedValues {
    /// The previous value of the first key.
    pub left: Option<Value>,
    /// The previous value of the second key.
    pub right: Option<Value>,
}
wire_struct!(SwappedValues { left, right });

/// The reply to one operation of a transaction, as sent between groups.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct OperationReply {
    /// The operation's index in the transaction.
    pub operation: u32,
    /// The reply; for a swap only the side that the sender owns.
    pub reply: Reply,
}
wire_struct!(OperationReply { operation, reply });

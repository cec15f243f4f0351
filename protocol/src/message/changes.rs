//! The calls of the change stream. Any replica with a state answers them from what it has applied, and keeps nothing
//! for the reader. [`stream::StreamReader`](crate::stream::StreamReader) turns the answers into one sequence.

use bytes::Bytes;

use crate::ids::{ClusterId, Epoch, ShardId, TxnId};
use crate::model::{Change, ChangeFilter, Key, KeyEntry, KeyParts, ListCursor, RecordFilter, Revision};
use crate::placement::layout::Layout;
use crate::placement::map::Ownership;
use crate::time::{Moment, Timestamp};
use crate::wire::codec::{Nothing, wire_enum, wire_struct};

/// The size of the rows in a page, in bytes of memory. Its last row may exceed that.
pub const PAGE_BYTES: usize = 512 * 1024;

/// A request to any replica.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ChangesCall {
    /// The initial state of the stream.
    Origin(Nothing),
    Watermark(Nothing),
    /// Rows. `Moved` if the replica has a later epoch, `Lagging` if it has an earlier one or its watermark is below
    /// `until`.
    Rows(RowsRequest),
    /// The keys of a shard, for a reader of everything. `Moved` if the shard is not here, `Lagging` if the watermark is
    /// too low.
    Keys(KeysRequest),
    /// The candidates of a list of transactions. Refused like `Rows`.
    Records(RecordsRequest),
}
wire_enum!(ChangesCall { 1 => Origin, 2 => Watermark, 3 => Rows, 4 => Keys, 5 => Records });

/// The answer to the [`ChangesCall`] of the same name.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ChangesAnswer {
    /// The initial state of the stream.
    Origin(StreamOrigin),
    Watermark(ReplicaWatermark),
    Rows(RowsPage),
    Keys(ShardKeys),
    Records(RecordsPage),
}
wire_enum!(ChangesAnswer { 1 => Origin, 2 => Watermark, 3 => Rows, 4 => Keys, 5 => Records });

/// The state before the first change. It is the same in all groups, and never changes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct StreamOrigin {
    /// How accounts and keys are divided into shards.
    pub layout: Layout,
    /// The accounts from 1 to this number exist from the beginning, in ledger 1; 0 for a user who may not read it.
    pub accounts: u64,
    /// The opening balance of each.
    pub initial_balance: u128,
    /// The clusters from whose backups this one descends, each with the cut below which they have the same changes.
    pub ancestors: Vec<(ClusterId, Timestamp)>,
}
wire_struct!(StreamOrigin { layout, accounts, initial_balance, ancestors });

impl StreamOrigin {
    /// The maximum number of opening accounts.
    pub const ACCOUNTS_LIMIT: u64 = 1_000_000_000;

    /// The revision of this cluster's change of a key with this timestamp. The row of a deletion does not state it.
    pub fn revision_at(&self, timestamp: Timestamp) -> Revision {
        Revision::of(timestamp, self.ancestors.len())
    }

    /// Whether a cluster can be bootstrapped with it. Check an origin from outside before any other use.
    pub fn is_valid(&self) -> bool {
        self.layout.check().is_ok()
            && self.accounts <= StreamOrigin::ACCOUNTS_LIMIT
            && self.initial_balance.checked_mul(self.accounts.into()).is_some()
    }
}

/// A replica's watermark: the moment before which its history is complete.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ReplicaWatermark {
    /// The format version of its rows. A reader stops at one above its own.
    pub format_version: u8,
    /// Changes whenever its group gets or loses a shard or an account.
    pub epoch: Epoch,
    /// The [`ownership_checksum`] of its shards.
    pub ownership_checksum: u64,
    /// These shards never get another row with a lower timestamp, or an earlier date.
    pub watermark: Moment,
    /// The greatest timestamp that it has applied. None of its rows is above it.
    pub last: Timestamp,
}
wire_struct!(ReplicaWatermark { format_version, epoch, ownership_checksum, watermark, last });

/// A checksum of the data that some shards own: the sum, modulo 2^64, of each shard's crossings and the XXH3 hash of
/// its number as two big-endian bytes.
///
/// Groups answer at different times, so a reader could miss data that is moving, or see it twice. It has each shard and
/// each account exactly once if their checksums add up to [that of the layout](full_ownership_checksum).
pub fn ownership_checksum(shards: impl IntoIterator<Item = Ownership>) -> u64 {
    shards
        .into_iter()
        .fold(0, |sum, owned| sum.wrapping_add(hash(owned.shard)).wrapping_add(owned.moved_accounts.crossings))
}

/// The [`ownership_checksum`] of a whole cluster.
pub fn full_ownership_checksum(layout: &Layout) -> u64 {
    (0..layout.shards() as u16).fold(0, |sum, shard| sum.wrapping_add(hash(ShardId(shard))))
}

fn hash(shard: ShardId) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&shard.0.to_be_bytes())
}

/// Asks for the rows of a group with `since <= timestamp < until`, in no particular order.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RowsRequest {
    /// From the group's [`ReplicaWatermark`].
    pub epoch: Epoch,
    /// The lowest timestamp.
    pub since: Timestamp,
    /// The first timestamp that is not wanted. It may fall from page to page.
    pub until: Timestamp,
    pub filter: ChangeFilter,
    /// The `position` of the group's last page, of this window or an earlier one; `None` at first. Valid on all its
    /// replicas.
    pub position: Option<ListCursor>,
    /// Asks for `Denied` unless the user may read everything, with digests. Otherwise the page silently lacks what the
    /// user may not read.
    pub needs_all_rights: bool,
}
wire_struct!(RowsRequest { epoch, since, until, filter, position, needs_all_rights });

impl RowsRequest {
    /// Tells a node that a reader cannot get past a row with this timestamp. It asks for nothing, so nodes of any
    /// version take it.
    pub fn report_unreadable(unreadable: Timestamp) -> RowsRequest {
        let epoch = Epoch(0);
        let until = Timestamp(0);
        let filter = ChangeFilter::NONE;
        RowsRequest { epoch, since: unreadable, until, filter, position: None, needs_all_rights: false }
    }

    /// The timestamp of a [report](RowsRequest::report_unreadable).
    pub fn reported_unreadable(&self) -> Option<Timestamp> {
        (self.since > self.until && *self == RowsRequest::report_unreadable(self.since)).then_some(self.since)
    }
}

/// Some of the rows that a [`RowsRequest`] asks for.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RowsPage {
    /// The rows that the user may read, with their sides in this group. There may be none although more follow.
    pub rows: Vec<Change>,
    /// Where the next page begins; after the last page, where a later window may begin.
    pub position: ListCursor,
    pub is_last: bool,
    /// The greatest timestamp of a dropped change of a key, if that is not below `since`. Changes of keys are then
    /// missing. Keys that the filter does not select, or that the user may not read, do not count as far as the replica
    /// can tell.
    pub trimmed: Option<Timestamp>,
    /// The greatest timestamp of a permanent row in the window that was examined for this page, whether the filter
    /// selects it and the user may read it or not; 0 if there is none.
    pub examined: Timestamp,
    /// With `trimmed`: the keys whose changes are missing. Only a reader of everything gets parts.
    pub lost: KeyParts,
}
wire_struct!(RowsPage { rows, position, is_last, trimmed, examined; lost });

/// Asks for the present keys of a shard, in order.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct KeysRequest {
    pub shard: ShardId,
    /// The first key; `None` for the shard's first.
    pub from: Option<Key>,
    /// The page must have all changes below this timestamp.
    pub watermark: Timestamp,
}
wire_struct!(KeysRequest { shard, from, watermark });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ShardKeys {
    pub rows: Vec<(Key, KeyEntry)>,
    /// The key at which the next page begins; `None` after the last.
    pub next: Option<Key>,
    /// The page has no change above this timestamp.
    pub last: Timestamp,
}
wire_struct!(ShardKeys { rows, next, last });

/// Asks for the records of names with `since <= timestamp < until` that a filter selects, from the newest timestamp
/// down.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RecordsRequest {
    /// From the group's [`ReplicaWatermark`].
    pub epoch: Epoch,
    /// The lowest timestamp. It may rise from page to page.
    pub since: Timestamp,
    /// The first timestamp that is not wanted.
    pub until: Timestamp,
    pub filter: RecordFilter,
    /// The maximum number of records in the page.
    pub limit: u32,
    /// The `position` of the group's last page; `None` at first. Valid on all its replicas.
    pub position: Option<ListCursor>,
}
wire_struct!(RecordsRequest { epoch, since, until, filter, limit, position });

/// Some of the records that a [`RecordsRequest`] asks for.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RecordsPage {
    /// The records that are [listed for the user](crate::model::Record::is_listed_for), in no particular order. Some
    /// may be below `searched`, and one may come twice.
    pub rows: Vec<ListedRecord>,
    /// This page and the earlier ones have all records from this timestamp on.
    pub searched: Timestamp,
    /// Where the next page begins; `None` once the search has reached `since`.
    pub position: Option<ListCursor>,
}
wire_struct!(RecordsPage { rows, searched, position });

/// The record of a name, with its place in the change stream.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ListedRecord {
    pub timestamp: Timestamp,
    pub txn: TxnId,
    /// The encoded [`Record`](crate::model::Record).
    pub record: Bytes,
}
wire_struct!(ListedRecord { timestamp, txn, record });

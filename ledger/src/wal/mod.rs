//! The write-ahead log's format and recovery. Pure: the same code runs on files and on simulated disks.
//!
//! A node has one log for all its groups. Its groups are those that have entered the log and not left it. The log
//! consists of segments, numbered from 1; a segment has a header, records, and then zeros. All numbers are big-endian,
//! all checksums CRC32C.
//!
//! | bytes of a segment | field |
//! |---|---|
//! | 0..8 | the text `DRACHLOG` |
//! | 8..12 | checksum of the rest of the header, up to byte 4,096 |
//! | 12..14, 14 | version of the format; 1 if the segment follows a possibly truncated one, else 0 |
//! | 16..32, 32..34, 34..50 | cluster, node and directory that the log belongs to |
//! | 50..54, 54..58 | the segment's number, and its size in bytes |
//! | 58..66, 66..70 | the sequence number of the first record, and the checksum of the previous record |
//! | 70..72 | the number of groups, which all have a base record at the beginning of the segment; 0 in the first one |
//! | 4096.. | records |
//!
//! | bytes of a record | field |
//! |---|---|
//! | 0..4 | checksum of the rest of the record |
//! | 4..8 | length of the whole record |
//! | 8..12 | checksum of the previous record, which chains the records |
//! | 12..16, 16..20 | segment and offset of this record |
//! | 20..28 | sequence number, from 1, over all groups |
//! | 28..36 | the sequence number up to which everything was synced when this record was written |
//! | 36..38, 38, 39 | group; version of the format; [kind](segment::RecordKind) |
//! | 40.. | the body, usually a [`WalRecord`](drachma_protocol::log::record::WalRecord) of the group |
//!
//! # Invariants
//!
//! - The log is append-only: the bytes of a record never change.
//! - A segment is synced before the next one is begun, and its header before any of its records.
//! - A segment is deleted only when no group needs its entries, and a later one has a durable base of every group.
//! - Recovery never silently discards bytes that may hold an acknowledged record. It tells the replica that its log may
//!   be truncated.
//!
//! Telling a torn write from corruption, and repairing the latter from other replicas, follows Alagappan et al.,
//! *Protocol-Aware Recovery for Consensus-Based Storage* (FAST 2018).
//!
//! # What recovery can detect
//!
//! Chain, sequence number and position reveal lost and misdirected writes. The bytes after the last valid record decide
//! what happens:
//!
//! - **Zeros**: the log ends here.
//! - **Anything else, without proof that it was ever synced**: either a crash interrupted the last write, or the last
//!   records were acknowledged and then damaged; these cases cannot be distinguished. All groups of the node count as
//!   possibly truncated until a leader synchronises them. The log continues in a new segment, whose header records
//!   this.
//! - **Anything else, and a later record (or the next segment) proves that it was synced**: damage, which a crash
//!   cannot cause. Each record contains the sequence number synced when it was written, because the pages of an
//!   unsynced write may reach the disk in any order, so a valid record after an invalid one is no proof by itself. A
//!   log of the first format is refused.
//!
//! A full segment ends with a record that says so, so recovery notices if the next segment is missing. A graceful stop
//! writes a final record, which protects the last records before it, too. One case remains undetected: a disk that
//! loses the very last write of a crashed node completely, or puts it outside the log. It leaves zeros, as if nothing
//! had been written.
//!
//! # The second format
//!
//! Once a node knows that its cluster is bootstrapped, segments have version 2, and the log has a [`summary`]. The
//! checksums of records, and their field with the segment's number, then depend on the directory's id
//! ([`segment::ChecksumSeed`]). Recovery skips damage to the next intact record, also past a bad header or a missing
//! segment. Each group takes its *floor*, which is its newest intact base (a record of its whole voting state) in a
//! segment or in the summary, and the unbroken records after it. Then the first matching row decides:
//!
//! | found | the replica |
//! |---|---|
//! | no floor; or a damaged promise slot together with one of the next two rows | is lost, and leaves the log |
//! | a proven loss after the floor | has `lost_tail` |
//! | a bad end without proof; after a crash, records that end before the summary | is possibly truncated |
//! | an intact record anywhere in the log that was meant for its end | is possibly truncated |
//! | a damaged or missing summary | is possibly truncated |
//! | anything else, with or without holes among its chosen entries | votes |
//!
//! A loss is proven by a later record or segment, by a missing segment that the one before announces, or by a promise
//! file that is newer than the log. After damage, the log continues in a new segment, whose number was never used
//! before. Only writes after the last summary can still vanish without a trace.
//!
//! [`segment`] encodes headers and records, [`state`] interprets records, [`index`] finds entries, [`writer`] appends,
//! [`recover`] reads back, [`promise`] keeps the second copy of promises, and [`erasure`] the age of entries.
//! [`store`] combines them over a [`device`], and alone decides what is written and synced when.

pub mod device;
pub mod erasure;
mod floors;
pub mod index;
pub mod promise;
mod reader;
pub mod recover;
pub mod segment;
mod start;
pub mod state;
pub mod store;
pub mod summary;
pub mod writer;

#[cfg(test)]
mod properties;

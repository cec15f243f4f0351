//! Ledger snapshots.
//!
//! A snapshot is the whole state between two entries: everything on which applying and responding depend.
//! Taking one is fast, because it shares the large tables with the ledger, which copies chunks before changing them. So
//! the ledger continues while the snapshot is written.
//!
//! **Encoding.** A snapshot is encoded as chunks of at most [`CHUNK_LIMIT`] bytes, each `[number, section, checksum,
//! bytes]` in MessagePack. The concatenated bytes of a section's chunks are its rows; a row may extend over several
//! chunks. The checksum (64-bit XXH3, seeded with the checksum of the previous chunk, 0 for the first) covers `[number,
//! section]` and the bytes, so a damaged, missing, repeated or misplaced chunk is refused on arrival. The first row is
//! the [`Head`], which begins with the group's [format version](drachma_protocol::format); up to there, all versions
//! are alike. The last row has the digest of the state (as in [`Totals`](drachma_protocol::message::operator::Totals)),
//! which the decoder compares with that of the loaded rows.
//!
//! **Linked files.** The [history](crate::lsm) is by far the largest part, and its rows never change, so a snapshot
//! does not repeat rows that are in files. It contains the numbers of the files
//! ([`linked`](crate::history::linked)), and only the rows after them. A node that has the files opens them,
//! which takes no time; other replicas receive their rows. Replicas differ in which rows are in files, and therefore in
//! the bytes of their snapshots.
//!
//! **Derived data is omitted**: indexes, in-doubt effects, queue positions by account, locks, and counts. Versions of
//! accounts and keys are not replicated; after loading, everything counts as changed at the snapshot's slot. The code
//! destructures every struct by all its fields, here and next to its rows, so that a new field cannot be forgotten.

mod decode;
mod encode;
pub mod file;
pub mod mirror;
#[cfg(test)]
pub(crate) mod tests;

use std::fmt;
use std::sync::Arc;

use drachma_protocol::ids::{Ballot, GroupId, ShardId, Slot};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::model::{Members, PeriodFence, UserName};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::LogTime;
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, encode_array_len, wire_struct, wire_tags};

use crate::admission::order::QueuePosition;
use crate::admission::queue::QueuedOperation;
use crate::catalog::CatalogRow;
use crate::commit::bundles::BundlesSnapshot;
use crate::commit::{CoordinatorRecord, Participation};
use crate::digest::DigestSum;
use crate::genesis::LedgerLimits;
use crate::history::lending::LendableFiles;
use crate::history::linked::HistorySnapshot;
use crate::history::row_owners::OwnershipPeriod;
use crate::lsm::RowFile;
use crate::moves::MoveRecord;
use crate::replies::RepliesSnapshot;
use crate::section::SectionRows;
use crate::shards::ShardsSnapshot;
use crate::shards::copy::CopiesSnapshot;
use crate::state::{LedgerClock, LedgerState};
use crate::users::UserNumber;

pub use crate::history::linked::{HistoryLog, HistoryPosition};
pub use decode::{EncodedRows, KnownRows, LinkedRows, SnapshotDecodeError, SnapshotDecoder};
pub use encode::SnapshotEncoder;

/// Maximum size of a chunk's rows in bytes.
const CHUNK_BYTES: usize = 256 * 1024;

/// Maximum size of a chunk in bytes.
pub const CHUNK_LIMIT: usize = CHUNK_BYTES + 32;

/// Maximum size of a row in bytes: a transfer for which a million requests wait, with up to 48 bytes each. It is also
/// enough for the list of history files, up to 200 billion rows.
const ROW_LIMIT: usize = 64 * 1024 * 1024;

/// The sections of a snapshot, in order. Each depends only on earlier ones.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Section {
    Head,
    Linked,
    Users,
    Accounts,
    Periods,
    Keys,
    KeyChanges,
    OutcomeSums,
    Ids,
    Posted,
    Pendings,
    Balances,
    Transitions,
    NameRecords,
    Flows,
    Fences,
    Records,
    Held,
    Bundles,
    BundleEnds,
    BundleMarks,
    Queue,
    Replies,
    Moves,
    Copies,
    Catalog,
    End,
}
wire_tags!(Section {
    1 => Head, 15 => Linked, 19 => Users, 2 => Accounts, 21 => Periods, 3 => Keys, 40 => KeyChanges, 44 => OutcomeSums,
    4 => Ids, 5 => Posted, 13 => Pendings, 14 => Balances, 41 => Transitions, 42 => NameRecords,
    6 => Flows, 50 => Fences, 8 => Records, 9 => Held, 17 => Bundles, 18 => BundleEnds,
    43 => BundleMarks, 10 => Queue, 11 => Replies, 16 => Moves, 20 => Copies, 30 => Catalog, 12 => End,
});

/// The first row of a snapshot.
#[derive(Clone, Debug)]
struct Head {
    group: GroupId,
    limits: LedgerLimits,
    capacity: Capacity,
    clock: LedgerClock,
    /// The number of operations that have ever entered the wait queue.
    arrivals: u64,
    map: ShardMap,
    /// The group's shards that have arrived by a move, with their ownership periods.
    shards: Vec<(ShardId, OwnershipPeriod)>,
    counts: Counts,
}

/// The number of fields of [`Head`]. The first is the format version, and those of the clock are encoded inline.
const HEAD_FIELDS: u32 = 17;

impl Encode for Head {
    fn encode(&self, out: &mut Vec<u8>) {
        let Head { group, limits, capacity, clock, arrivals, map, shards, counts } = self;
        let LedgerClock { applied, time, date, last, leader, lineage, members, moved, ancestry } = clock;
        let version = clock.format_version();
        encode_array_len(out, HEAD_FIELDS as usize);
        let first: [&dyn Encode; 4] = [&version, group, limits, capacity];
        let clock: [&dyn Encode; 9] = [applied, time, date, last, leader, lineage, members, moved, ancestry];
        let rest: [&dyn Encode; 4] = [arrivals, map, shards, counts];
        for field in first.iter().chain(&clock).chain(&rest) {
            field.encode(out);
        }
    }
}

impl Head {
    /// Decodes a head, unless its format version is above `supported`, in which case the rest cannot be read.
    fn decode(reader: &mut Reader<'_>, supported: u8) -> Result<Head, SnapshotDecodeError> {
        let found = reader.array_len().map_err(SnapshotDecodeError::Row)?;
        let version = u8::decode(reader).map_err(SnapshotDecodeError::Row)?;
        if version > supported {
            return Err(SnapshotDecodeError::NewerFormat(version));
        }
        if found != HEAD_FIELDS {
            return Err(SnapshotDecodeError::Row(DecodeError::Length { expected: HEAD_FIELDS, found }));
        }
        let head = Head::decode_fields(reader).map_err(SnapshotDecodeError::Row)?;
        if head.clock.format_version() == version {
            Ok(head)
        } else {
            Err(SnapshotDecodeError::Inconsistent("members at another format version"))
        }
    }

    fn decode_fields(reader: &mut Reader<'_>) -> Result<Head, DecodeError> {
        Ok(Head {
            group: Decode::decode(reader)?,
            limits: Decode::decode(reader)?,
            capacity: Decode::decode(reader)?,
            clock: LedgerClock {
                applied: Decode::decode(reader)?,
                time: Decode::decode(reader)?,
                date: Decode::decode(reader)?,
                last: Decode::decode(reader)?,
                leader: Decode::decode(reader)?,
                lineage: Decode::decode(reader)?,
                members: Decode::decode(reader)?,
                moved: Decode::decode(reader)?,
                ancestry: Decode::decode(reader)?,
            },
            arrivals: Decode::decode(reader)?,
            map: Decode::decode(reader)?,
            shards: Decode::decode(reader)?,
            counts: Decode::decode(reader)?,
        })
    }
}

/// The number of rows in the large sections.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Counts {
    accounts: u64,
    keys: u64,
    ids: u64,
    posted: u64,
    pendings: u64,
    balances: u64,
    transitions: u64,
    records: u64,
}
wire_struct!(Counts { accounts, keys, ids, posted, pendings, balances, transitions, records });

/// The last row of a snapshot.
struct End {
    digest: u128,
}
wire_struct!(End { digest });

impl Counts {
    fn of(state: &LedgerState) -> Counts {
        Counts {
            accounts: state.shards.accounts() as u64,
            keys: state.shards.key_sums().len,
            ids: state.history.ids(),
            posted: state.history.posted().len(),
            pendings: state.shards.own().pending().map(|pending| pending.len()).sum(),
            balances: state.history.balances().len(),
            transitions: state.history.transitions().len(),
            records: HistoryLog::Records.len_in(&state.history),
        }
    }
}

impl Head {
    fn of(state: &LedgerState) -> Head {
        Head {
            group: state.shards.group(),
            limits: state.limits,
            capacity: state.capacity,
            clock: state.clock.clone(),
            arrivals: state.admission.queue().arrivals(),
            map: state.shards.map().clone(),
            shards: state.shards.own().arrived(),
            counts: Counts::of(state),
        }
    }

    fn digest(&self, sum: &mut DigestSum) {
        self.clock.digest(self.arrivals, self.capacity, self.map.epoch, sum);
    }
}

impl SectionRows for Head {
    fn len(&self, _part: usize) -> usize {
        1
    }

    fn encode(&self, _part: usize, _row: usize, out: &mut Vec<u8>) {
        Encode::encode(self, out);
    }

    fn digest(&self, _part: usize, _row: usize, sum: &mut DigestSum) {
        self.digest(sum);
    }
}

/// The whole state of a [`Ledger`](crate::Ledger) between two entries. Clones share it.
#[derive(Clone)]
pub struct Snapshot(Arc<SnapshotParts>);

struct SnapshotParts {
    head: Head,
    users: Vec<(UserNumber, UserName)>,
    shards: ShardsSnapshot,
    history: HistorySnapshot,
    coordinated: Vec<Arc<CoordinatorRecord>>,
    /// The attempts that the group holds as a participant.
    held: Vec<Arc<Participation>>,
    bundles: BundlesSnapshot,
    queue: Vec<(QueuePosition, Arc<QueuedOperation>)>,
    fences: Vec<PeriodFence>,
    replies: RepliesSnapshot,
    moves: Vec<MoveRecord>,
    /// The rows of the shards and accounts that are arriving.
    copies: CopiesSnapshot,
    catalog: Vec<CatalogRow>,
    /// The sum of the digests that the tables maintain.
    maintained_digest: u128,
}

impl SnapshotParts {
    /// The rows of a section; `None` for the end.
    fn rows(&self, section: Section) -> Option<&dyn SectionRows> {
        Some(match section {
            Section::Head => &self.head,
            Section::Linked => &self.history.linked,
            Section::Users => &self.users,
            Section::Accounts => &self.shards.accounts,
            Section::Periods => &self.shards.periods,
            Section::Keys => &self.shards.keys,
            Section::KeyChanges => &self.shards.key_changes,
            Section::OutcomeSums => &self.shards.outcomes,
            Section::Ids => self.history.rows(HistoryLog::Ids),
            Section::Posted => self.history.rows(HistoryLog::Posted),
            Section::Pendings => &self.shards.pendings,
            Section::Balances => self.history.rows(HistoryLog::Balances),
            Section::Transitions => self.history.rows(HistoryLog::Transitions),
            Section::NameRecords => self.history.rows(HistoryLog::Records),
            Section::Flows => &self.shards.flows,
            Section::Fences => &self.fences,
            Section::Records => &self.coordinated,
            Section::Held => &self.held,
            Section::Bundles => &self.bundles.open,
            Section::BundleEnds => &self.bundles.ends,
            Section::BundleMarks => &self.bundles.marks,
            Section::Queue => &self.queue,
            Section::Replies => &self.replies,
            Section::Moves => &self.moves,
            Section::Copies => &self.copies,
            Section::Catalog => &self.catalog,
            Section::End => return None,
        })
    }
}

impl Snapshot {
    /// The number of applied entries, which is the slot of the next one.
    pub fn slot(&self) -> Slot {
        self.0.head.clock.applied
    }

    /// The group's [format version](drachma_protocol::format).
    pub fn format_version(&self) -> u8 {
        self.0.head.clock.format_version()
    }

    pub fn time(&self) -> LogTime {
        self.0.head.clock.time
    }

    /// The ballot of the last applied `LeaderStart`.
    pub fn leader(&self) -> Ballot {
        self.0.head.clock.leader
    }

    pub fn members(&self) -> Option<&Members> {
        self.0.head.clock.members.as_ref()
    }

    /// The files of the history that the snapshot links. They exist as long as the snapshot does.
    pub fn files(&self) -> impl Iterator<Item = &Arc<dyn RowFile>> {
        self.0.history.files()
    }

    /// The same files, for replicas that copy them; `None` if there are none.
    pub fn lendable_files(&self) -> Option<Arc<LendableFiles>> {
        LendableFiles::new(self.slot(), &self.0.history)
    }

    /// The digest of the state, as in the ledger's totals. Scans all accounts, about 0.1 s for a million, so the thread
    /// that applies entries must not call it. [`SnapshotEncoder::digest`] returns it at no extra cost.
    pub fn digest(&self) -> u128 {
        let mut sum = DigestSum::default();
        sum.add(self.0.maintained_digest);
        for rows in Section::ALL.iter().filter_map(|(section, _)| self.0.rows(*section)) {
            for part in 0..rows.parts() {
                for row in 0..rows.len(part) {
                    rows.digest(part, row, &mut sum);
                }
            }
        }
        sum.total()
    }

    pub fn encoder(self) -> SnapshotEncoder {
        SnapshotEncoder::new(self.0)
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Image").field(&self.0.head).finish()
    }
}

impl LedgerState {
    pub(crate) fn snapshot(&mut self) -> Snapshot {
        let head = Head::of(self);
        // The clock, the limits and the capacity are in the head.
        let LedgerState {
            clock: _,
            limits: _,
            capacity: _,
            users,
            shards,
            history,
            admission,
            commits,
            replies,
            moves,
            catalog,
        } = self;
        let sums = [history.sum(), shards.sum(), replies.sum(), moves.sum(), catalog.digest()];
        let (coordinated, held) = commits.snapshot();
        let (moves, copies) = moves.snapshot();

        Snapshot(Arc::new(SnapshotParts {
            head,
            users: users.snapshot(),
            shards: shards.snapshot(),
            history: history.snapshot(),
            coordinated,
            held,
            bundles: commits.bundles.snapshot(),
            queue: admission.snapshot(),
            fences: admission.fences.all(),
            replies: replies.snapshot(),
            moves,
            copies,
            catalog: catalog.rows(),
            maintained_digest: sums.into_iter().fold(0, u128::wrapping_add),
        }))
    }
}

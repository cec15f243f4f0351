//! Records of outgoing and incoming shards. [`txn::mover`](crate::txn::mover) explains the protocol.
//!
//! Rows of the history never change, so they are not moved but copied: the target appends them to its own logs, and the
//! source [removes](crate::ledger::history::sweep) them later. Which rows count is decided by position, see [`Residents`].

use std::collections::BTreeMap;

use crate::ids::{MoveId, ShardId, Slot, TxnId};
use crate::ledger::digest::DigestSum;
use crate::ledger::history::balances::BalanceRow;
use crate::ledger::history::outcomes::OutcomeRow;
use crate::ledger::history::posted::PostedRow;
use crate::ledger::history::residents::Residents;
use crate::ledger::section::{Fault, Row};
use crate::ledger::shards::Shards;
use crate::ledger::shards::copy::{CopiesSnapshot, ShardCopy, TableRow};
use crate::ledger::shards::moves::{self, Closing};
use crate::ledger::users::UserNumber;
use crate::lsm::StorageTask;
use crate::message::command::Capacity;
use crate::message::moves::{CopyProgress, Departure, DeparturePhase, HistoryCursor};
use crate::model::{Reply, UserName};
use crate::wire::codec::{Nothing, wire_enum, wire_struct};

/// A row of a piece. Users have their numbers in the source.
#[derive(Clone)]
pub(crate) enum ShardRow {
    /// The name of a user in later rows of this piece.
    User((UserNumber, UserName)),
    /// A posted transfer, with its sides in the shard.
    Posted(PostedRow),
    /// The outcome of an id whose first account is in the shard (hazard G6).
    Outcome((TxnId, OutcomeRow)),
    /// The balances of an account after a change.
    Balances(BalanceRow),
    /// The stored replies of a transaction.
    Replies((TxnId, Vec<Reply>)),
    /// An account, a key or a pending transfer.
    Table(TableRow),
}
wire_enum!(ShardRow { 1 => User, 2 => Posted, 3 => Outcome, 4 => Balances, 5 => Replies, 6 => Table });

/// A shard that is arriving.
#[derive(Clone)]
pub(crate) struct Arrival {
    pub(crate) progress: CopyProgress,
    /// Its size when it was offered. Further offers must leave room for it.
    pub(crate) size: Capacity,
    pub(crate) copy: ShardCopy,
}

/// An arrival in a snapshot, without the rows of its copy.
pub(crate) struct ArrivalHead {
    progress: CopyProgress,
    size: Capacity,
    since: HistoryCursor,
}
wire_struct!(ArrivalHead { progress, size, since });

/// A record in a snapshot.
pub(crate) enum MoveRecord {
    Departure(Departure),
    Arrival(ArrivalHead),
    Cancelled(MoveId),
    Closed(Nothing),
}
wire_enum!(MoveRecord { 1 => Departure, 2 => Arrival, 3 => Cancelled, 4 => Closed });

/// [`Moves::sum`] covers the records.
impl Row for MoveRecord {
    fn digest(&self, _sum: &mut DigestSum) {}
}

/// All moves that this group takes part in.
#[derive(Clone, Default)]
pub(crate) struct Moves {
    /// As source. At most one of a shard is undecided (hazard G12).
    pub(crate) departures: BTreeMap<MoveId, Departure>,
    /// As target.
    pub(crate) arrivals: BTreeMap<ShardId, Arrival>,
    /// As target: the last move of each shard that was cancelled, so that a late offer begins no copy.
    pub(crate) cancelled: BTreeMap<ShardId, MoveId>,
    /// Whether the group has ended, so that no shard arrives any more.
    pub(crate) is_closed: bool,
    /// Tasks that free shards and copies. Not part of the replicated state.
    pub(crate) garbage: Vec<StorageTask>,
}

/// What a shard refuses in a phase of its move.
pub(crate) fn closing(phase: DeparturePhase) -> Option<Closing> {
    match phase {
        DeparturePhase::Draining(_) => Some(Closing::Draining),
        DeparturePhase::Frozen(_) => Some(Closing::Frozen),
        _ => None,
    }
}

impl Moves {
    /// The moves from this group that are neither committed nor cancelled.
    pub(crate) fn undecided(&self) -> impl Iterator<Item = &Departure> {
        self.departures.values().filter(|departure| !departure.phase.is_decided())
    }

    /// Whether a shard is in this group, or arriving.
    pub(crate) fn has_shards(&self, shards: &Shards) -> bool {
        !shards.own().is_empty() || !self.arrivals.is_empty()
    }

    /// The shards that are here or arriving, for the history.
    pub(crate) fn residents(&self, shards: &Shards) -> Residents {
        let since = |shard| shards.own().since(shard).or_else(|| Some(self.arrivals.get(&shard)?.copy.since()));
        let all = (0..).map(ShardId).take(shards.map().owners.len());
        Residents::new(shards.map().layout.clone(), all.map(since).collect())
    }

    /// Drops the copy of a shard, if there is one.
    pub(crate) fn drop_copy(&mut self, shard: ShardId) {
        self.garbage.extend(self.arrivals.remove(&shard).map(StorageTask::free));
    }

    fn records(&self) -> Vec<MoveRecord> {
        let Moves { departures, arrivals, cancelled, is_closed, garbage: _ } = self;
        let head = |Arrival { progress, size, copy }: &Arrival| {
            MoveRecord::Arrival(ArrivalHead { progress: *progress, size: *size, since: copy.since() })
        };
        let departures = departures.values().copied().map(MoveRecord::Departure);
        departures
            .chain(arrivals.values().map(head))
            .chain(cancelled.values().copied().map(MoveRecord::Cancelled))
            .chain(is_closed.then_some(MoveRecord::Closed(Nothing {})))
            .collect()
    }

    /// The order-independent digest of all records and copies.
    pub(crate) fn sum(&self) -> u128 {
        let mut sum = DigestSum::default();
        self.records().iter().for_each(|record| sum.row(b'm', &[record]));
        self.arrivals.values().for_each(|arrival| arrival.copy.digest(&mut sum));
        sum.total()
    }

    /// Captures the current records and copies.
    pub(crate) fn snapshot(&mut self) -> (Vec<MoveRecord>, CopiesSnapshot) {
        let mut copies = CopiesSnapshot::default();
        self.arrivals.values_mut().for_each(|arrival| copies.add(&mut arrival.copy));
        (self.records(), copies)
    }

    /// Loads the next record of a snapshot.
    pub(crate) fn load(&mut self, shards: &mut Shards, record: MoveRecord) -> Result<(), Fault> {
        if self.is_closed {
            return Err("a record of a move in a closed group");
        }
        let is_new = match record {
            MoveRecord::Closed(_) if self.has_shards(shards) || !self.departures.is_empty() => {
                return Err("a closed group with a shard or a move");
            }
            MoveRecord::Closed(_) => !std::mem::replace(&mut self.is_closed, true),
            MoveRecord::Departure(departure @ Departure { id, phase, .. }) => {
                if !phase.is_decided() {
                    let is_second = self.undecided().any(|other| other.id.shard == id.shard);
                    if is_second || moves::term(shards, id.shard) != Some(id.term) {
                        return Err("a move of a shard that is not here, or moves already");
                    }
                    moves::close(shards, id.shard, closing(phase));
                }
                self.departures.insert(id, departure).is_none()
            }
            MoveRecord::Arrival(ArrivalHead { progress, size, since }) => {
                let id = progress.stream.id;
                if !may_arrive(shards, id) {
                    return Err("a copy of a shard that is here, or has been since");
                }
                let copy = ShardCopy::new(shards, id.shard, since);
                self.arrivals.insert(id.shard, Arrival { progress, size, copy }).is_none()
            }
            MoveRecord::Cancelled(id) => self.cancelled.insert(id.shard, id).is_none(),
        };
        if is_new { Ok(()) } else { Err("the record of a move twice") }
    }

    /// Loads the next row of a copy, from a snapshot taken before `slot`.
    pub(crate) fn load_row(&mut self, shards: &mut Shards, row: (ShardId, TableRow), slot: Slot) -> Result<(), Fault> {
        let arrival = self.arrivals.get_mut(&row.0).ok_or("a row of a shard that is not arriving")?;
        arrival.copy.import(shards, row.1, slot)
    }

    /// Asserts the invariants that hold between two entries.
    pub(crate) fn check(&self, shards: &Shards) {
        for Departure { id, phase, .. } in self.undecided() {
            assert_eq!(moves::term(shards, id.shard), Some(id.term), "a shard stays until its move is committed");
            assert_eq!(shards.closing([id.shard]), closing(*phase), "a shard is closed as its move says");
        }
        assert!(self.arrivals.keys().all(|shard| !shards.own().has(*shard)), "a shard that is here does not arrive");
        assert!(!self.is_closed || !self.has_shards(shards), "a closed group gets no shard");
    }
}

/// Whether a move can bring a shard here, as far as the terms tell: one from before the shard's last stay cannot (hazard
/// G13).
pub(crate) fn may_arrive(shards: &Shards, id: MoveId) -> bool {
    let known = shards.map().ownership(id.shard);
    id.term.0 < u64::MAX && known.is_some_and(|known| known.owner != shards.group() && known.term <= id.term)
}

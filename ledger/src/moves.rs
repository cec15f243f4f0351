//! Records of outgoing and incoming shards and accounts. `actors/src/mover/mod.rs` explains the protocol.
//!
//! History rows are immutable, so they are copied instead of moved: the target appends them to its own logs, and the
//! source [garbage-collects](crate::history::gc) them later. [`RowOwners`] decides which copy of a row counts.

pub(crate) mod orders;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::digest::DigestSum;
use crate::history::balances::BalanceRow;
use crate::history::outcomes::OutcomeRow;
use crate::history::posted::PostedRow;
use crate::history::row_owners::{OwnershipPeriod, RowOwners};
use crate::history::transitions::TransitionRow;
use crate::shards::{Shards, moved_accounts};
use drachma_protocol::ids::{AccountId, MoveId, ShardId, Slot, TxnId};

use crate::lsm::StorageTask;
use crate::replies::StoredReplies;
use crate::section::{InvalidRow, SectionRow};
use crate::shards::accounts::AccountLookup;
use crate::shards::copy::{CopiesSnapshot, ShardCopy, TableRow};
use crate::shards::moves::{self, MovePayload, MoveRestriction};
use crate::users::UserNumber;
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::moves::{AccountSkipReason, CopyProgress, Departure, DeparturePhase};
use drachma_protocol::model::UserName;
use drachma_protocol::planted::planted;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{Nothing, wire_enum, wire_struct};
use orders::{AccountOrderRecord, AccountOrderRecords};

/// A row in a piece of a move. Users are identified by their numbers at the source.
#[derive(Clone)]
pub(crate) enum ShardRow {
    /// The name of a user in later rows of this piece.
    User((UserNumber, UserName)),
    /// A posted transfer, with its sides in the shard.
    Posted(PostedRow),
    /// The outcome of an id whose first account is in the shard, and its encoded record if it has a name. Without it,
    /// the target would execute a retry again.
    Outcome((TxnId, OutcomeRow, Option<Bytes>)),
    /// The balances of an account after a change.
    Balances(BalanceRow),
    Replies(StoredReplies),
    /// An account, a key or a pending transfer.
    Table(TableRow),
    /// A transition of an account or a pending transfer, with its sides in the shard.
    Transition(TransitionRow),
}
wire_enum!(ShardRow { 1 => User, 2 => Posted, 3 => Outcome, 4 => Balances, 5 => Replies, 6 => Table, 7 => Transition });

/// A shard, or some accounts, that are arriving.
#[derive(Clone)]
pub(crate) struct Arrival {
    pub(crate) progress: CopyProgress,
    /// Its size when it was offered. This capacity is not available to later offers.
    pub(crate) size: Capacity,
    pub(crate) copy: ShardCopy,
    pub(crate) begun: Date,
}

/// An arrival in a snapshot, without the rows of its copy.
pub(crate) struct ArrivalHead {
    progress: CopyProgress,
    size: Capacity,
    period: OwnershipPeriod,
    begun: Date,
}
wire_struct!(ArrivalHead { progress, size, period; begun });

pub(crate) enum MoveRecord {
    Departure(Departure),
    Arrival(ArrivalHead),
    Cancelled(MoveId),
    Closed(Nothing),
    Order(AccountOrderRecord),
    Ended(MoveId),
    LastPeriod(u64),
}
wire_enum!(MoveRecord {
    1 => Departure, 2 => Arrival, 3 => Cancelled, 4 => Closed, 5 => Order, 6 => Ended, 7 => LastPeriod,
});

/// [`Moves::sum`] covers the records.
impl SectionRow for MoveRecord {
    fn digest(&self, _sum: &mut DigestSum) {}
}

/// All moves that this group takes part in.
#[derive(Clone, Default)]
pub(crate) struct Moves {
    /// As source. Each shard has at most one undecided move, so it cannot get two targets.
    pub(crate) departures: BTreeMap<MoveId, Departure>,
    /// As source: the accounts of each account move.
    pub(crate) orders: AccountOrderRecords,
    /// As target, by the [`arrival_key`] of their moves.
    pub(crate) arrivals: BTreeMap<MoveId, Arrival>,
    /// As target: the number of the last ownership period.
    pub(crate) last_period: u64,
    /// As target: every account move that has ended, so that a late offer cannot revive an account that has left since.
    pub(crate) ended: BTreeSet<MoveId>,
    /// As target: the last move of each shard that was cancelled, so that a late offer begins no copy.
    pub(crate) cancelled: BTreeMap<ShardId, MoveId>,
    /// Whether the group has ended, so that no shard arrives any more.
    pub(crate) is_closed: bool,
    /// Tasks that free shards and copies. Not part of the replicated state.
    pub(crate) garbage: Vec<StorageTask>,
}

/// The key of a move in `arrivals`. Moves of the same shard share a key, so a later one replaces an earlier one. Each
/// account move has its own.
pub(crate) fn arrival_key(id: MoveId) -> MoveId {
    if id.is_account_move() { id } else { MoveId { shard: id.shard, ..MoveId::default() } }
}

/// The restriction on the moving data in a phase of its move.
pub(crate) fn restriction_in(phase: DeparturePhase) -> Option<MoveRestriction> {
    match phase {
        DeparturePhase::Draining(_) => Some(MoveRestriction::Draining),
        DeparturePhase::Frozen(_) => Some(MoveRestriction::Frozen),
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

    /// The shards and accounts that are here or arriving, for the history.
    pub(crate) fn row_owners(&self, shards: &Shards) -> RowOwners {
        let copy = |(id, arrival): (&MoveId, &Arrival)| {
            (arrival.copy.period().number, (!id.is_account_move()).then_some(id.shard))
        };
        moved_accounts::row_owners(shards, self.arrivals.iter().map(copy).collect())
    }

    /// What an undecided move from this group takes along.
    pub(crate) fn payload(&self, id: MoveId) -> MovePayload<'_> {
        if id.is_account_move() {
            MovePayload::Accounts(self.orders.get(id.order).map_or(&[], |order| &order.accounts))
        } else {
            MovePayload::Shard(id.shard)
        }
    }

    /// Whether a shard is in an undecided move.
    pub(crate) fn is_leaving(&self, shard: ShardId) -> bool {
        self.undecided().any(|departure| departure.id.shard == shard)
    }

    /// The reason why an account cannot move now, if any. Its holds are checked separately.
    pub(crate) fn skip_reason(&self, shards: &Shards, account: AccountId) -> Option<AccountSkipReason> {
        match shards.lookup(account) {
            _ if shards.is_reserved(account) => Some(AccountSkipReason::Reserved),
            AccountLookup::Local(place) => {
                (self.is_leaving(place.shard) || self.orders.has_account(account)).then_some(AccountSkipReason::Moving)
            }
            AccountLookup::NotFound | AccountLookup::Unowned => Some(AccountSkipReason::Missing),
            AccountLookup::Remote => Some(AccountSkipReason::NotHere),
        }
    }

    /// Whether accounts are moving to or from a shard. The shard itself must not move meanwhile.
    pub(crate) fn has_account_moves(&self, shard: ShardId) -> bool {
        let mut hosts = self.arrivals.values().flat_map(|arrival| arrival.copy.hosts());
        planted!(
            Bug::HostMovesAway => false,
            else self.orders.has_shard(shard) || hosts.any(|(_, host)| *host == shard)
        )
    }

    /// Drops the copy with the arrival key of a move, if there is one.
    pub(crate) fn drop_copy(&mut self, id: MoveId) {
        self.garbage.extend(self.arrivals.remove(&arrival_key(id)).map(StorageTask::free));
    }

    fn records(&self) -> Vec<MoveRecord> {
        let Moves { departures, orders, arrivals, last_period: periods, ended, cancelled, is_closed, garbage: _ } =
            self;
        let head = |Arrival { progress, size, copy, begun }: &Arrival| {
            MoveRecord::Arrival(ArrivalHead { progress: *progress, size: *size, period: copy.period(), begun: *begun })
        };
        let departures = departures.values().copied().map(MoveRecord::Departure);
        orders
            .iter()
            .cloned()
            .map(MoveRecord::Order)
            .chain(departures)
            .chain((*periods > 0).then_some(MoveRecord::LastPeriod(*periods)))
            .chain(arrivals.values().map(head))
            .chain(ended.iter().copied().map(MoveRecord::Ended))
            .chain(cancelled.values().copied().map(MoveRecord::Cancelled))
            .chain(is_closed.then_some(MoveRecord::Closed(Nothing {})))
            .collect()
    }

    /// The order-independent digest of all records and copies.
    pub(crate) fn sum(&self) -> u128 {
        let mut sum = DigestSum::default();
        for record in &self.records() {
            sum.row(b'm', &[record]);
        }
        for arrival in self.arrivals.values() {
            arrival.copy.digest(&mut sum);
        }
        sum.total()
    }

    /// Captures the current records and copies.
    pub(crate) fn snapshot(&mut self) -> (Vec<MoveRecord>, CopiesSnapshot) {
        let mut copies = CopiesSnapshot::default();
        for arrival in self.arrivals.values_mut() {
            copies.add(&mut arrival.copy);
        }
        (self.records(), copies)
    }

    pub(crate) fn load(&mut self, shards: &mut Shards, record: MoveRecord) -> Result<(), InvalidRow> {
        if self.is_closed {
            return Err("a record of a move in a closed group");
        }
        let is_new = match record {
            MoveRecord::Closed(_) if self.has_shards(shards) || !self.departures.is_empty() => {
                return Err("a closed group with a shard or a move");
            }
            MoveRecord::Closed(_) => !std::mem::replace(&mut self.is_closed, true),
            MoveRecord::Order(order) => self.load_order(shards, order)?,
            MoveRecord::Departure(departure) => self.load_departure(shards, departure)?,
            MoveRecord::LastPeriod(periods) => std::mem::replace(&mut self.last_period, periods) == 0,
            MoveRecord::Arrival(ArrivalHead { progress, size, period, begun }) => {
                let id = progress.stream.id;
                if !may_arrive(shards, id) {
                    return Err("a copy of a shard that is here, or has been since");
                }
                let copy = ShardCopy::new(shards, id.shard, period);
                self.arrivals.insert(arrival_key(id), Arrival { progress, size, copy, begun }).is_none()
            }
            MoveRecord::Ended(id) => self.ended.insert(id),
            MoveRecord::Cancelled(id) => self.cancelled.insert(id.shard, id).is_none(),
        };
        if is_new { Ok(()) } else { Err("the record of a move twice") }
    }

    fn load_order(&mut self, shards: &Shards, order: AccountOrderRecord) -> Result<bool, InvalidRow> {
        let is_free = |account, from| {
            matches!(shards.lookup(account), AccountLookup::Local(place) if place.shard == from)
                && !self.orders.has_account(account)
        };
        let is_sorted = order.accounts.is_sorted_by(|one, next| one.account < next.account);
        if !order.id.is_account_move()
            || !is_sorted
            || !order.accounts.iter().all(|moving| is_free(moving.account, moving.from))
        {
            return Err("a move of an account that is not here, or moves already");
        }
        let is_new = self.orders.get(order.id.order).is_none();
        self.orders.push(order);
        Ok(is_new)
    }

    fn load_departure(&mut self, shards: &mut Shards, departure: Departure) -> Result<bool, InvalidRow> {
        let Departure { id, phase, .. } = departure;
        let is_possible = if id.is_account_move() {
            self.orders.get(id.order).is_some_and(|order| order.id == id && order.end.is_none())
        } else {
            phase.is_decided()
                || (!self.is_leaving(id.shard) && moves::generation_of(shards, id.shard) == Some(id.generation))
        };
        if !is_possible {
            return Err("a move without its order, or of a shard that is not here, or moves already");
        }
        if !phase.is_decided() {
            moves::restrict(shards, self.payload(id), restriction_in(phase));
        }
        Ok(self.departures.insert(id, departure).is_none())
    }

    /// Loads the next row of a copy, from a snapshot taken before `slot`.
    pub(crate) fn load_row(&mut self, shards: &mut Shards, row: (u64, TableRow), slot: Slot) -> Result<(), InvalidRow> {
        let (period, row) = row;
        let arrival = self.arrivals.values_mut().find(|arrival| arrival.copy.period().number == period);
        let arrival = arrival.ok_or("a row of a shard that is not arriving")?;
        arrival.copy.import(shards, row, slot)
    }

    /// Asserts the invariants that hold between two entries.
    pub(crate) fn check(&self, shards: &Shards) {
        for Departure { id, phase, .. } in self.undecided() {
            if let MovePayload::Accounts(all) = self.payload(*id) {
                let is_restricted =
                    all.iter().all(|moving| shards.account_restriction([moving.account]) == restriction_in(*phase));
                assert!(!all.is_empty() && is_restricted, "accounts are closed as their move says");
                continue;
            }
            assert_eq!(
                moves::generation_of(shards, id.shard),
                Some(id.generation),
                "a shard stays until its move is committed"
            );
            assert_eq!(
                shards.shard_restriction([id.shard]),
                restriction_in(*phase),
                "a shard is closed as its move says"
            );
        }
        assert!(self.arrivals.keys().all(|id| !shards.own().has(id.shard)), "a shard that is here does not arrive");
        assert!(!self.is_closed || !self.has_shards(shards), "a closed group gets no shard");
    }
}

/// Whether the generations allow a move to bring its shard here. A delayed move from before the shard last left this
/// group would bring outdated data.
pub(crate) fn may_arrive(shards: &Shards, id: MoveId) -> bool {
    if id.is_account_move() {
        return id.source != shards.group();
    }
    let known = shards.map().ownership(id.shard);
    id.generation.0 < u64::MAX
        && known.is_some_and(|known| known.owner != shards.group() && known.generation <= id.generation)
}

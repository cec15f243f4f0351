//! The records that make a replica's state durable.

use std::ops::Range;

use bytes::Bytes;

use super::claim::Claims;
use super::lineage::{Leadership, LogMark, LogStart};
use crate::ids::{Ballot, GroupId, Incarnation, ReplicaId, Slot};
use crate::time::Date;
use crate::wire::codec::{
    DEFAULT_AT_END, Decode, DecodeError, Encode, Reader, encode_array_len, wire_enum, wire_struct,
};

#[derive(Clone, Debug, PartialEq)]
pub enum WalRecord {
    Promise(Ballot),
    /// The next entry, accepted under the log's ballot.
    Accept(AcceptRecord),
    /// Replaces the log from `from` on, and sets its ballot.
    Synchronise(SynchroniseRecord),
    /// Entries known to be chosen. Does not change the log's ballot.
    Learn(LearnRecord),
    /// The new chosen length.
    Chosen(Slot),
    /// Recovery found a possibly truncated log. Cleared by the next `Synchronise`.
    Doubt(TruncationRecord),
    /// Summary of all previous records, without the chosen entries. Every segment except the first begins with one per
    /// group, so that earlier segments can be deleted.
    Base(BaseRecord),
    /// A durable snapshot has the state after this many entries. All of them are chosen, and the log begins there:
    /// earlier entries are no longer needed. A witness has no snapshot: the full replicas have these entries.
    Snapshot(Slot),
    /// The other replicas' acknowledged lengths, as far as this one knows. Replaces the previous such record.
    Remember(Vec<RememberedAck>),
    /// The progress of the other groups, as far as this replica knows. Replaces the previous such record.
    Neighbours(Vec<NeighbourProgress>),
    /// A witness continues from this log of a full replica, without the entries before it. Precedes that `Snapshot`,
    /// and replaces the previous such record.
    Skip(LogStart),
    /// The claims about this group that are open or dismissed. Replaces the previous such record.
    Claims(Claims),
}
wire_enum!(WalRecord {
    1 => Promise, 2 => Accept, 3 => Synchronise, 4 => Learn, 5 => Chosen, 6 => Doubt, 7 => Base, 8 => Snapshot,
    9 => Remember, 10 => Neighbours, 11 => Skip, 12 => Claims,
});

impl WalRecord {
    pub fn entries(&self) -> &[Bytes] {
        match self {
            WalRecord::Accept(accept) => std::slice::from_ref(&accept.entry),
            WalRecord::Synchronise(SynchroniseRecord { entries, .. })
            | WalRecord::Learn(LearnRecord { entries, .. })
            | WalRecord::Base(BaseRecord { tail: entries, .. }) => entries,
            WalRecord::Promise(_)
            | WalRecord::Chosen(_)
            | WalRecord::Doubt(_)
            | WalRecord::Snapshot(_)
            | WalRecord::Remember(_)
            | WalRecord::Neighbours(_)
            | WalRecord::Claims(_)
            | WalRecord::Skip(_) => &[],
        }
    }

    /// The length that this record shows to be chosen.
    pub fn chosen(&self) -> Slot {
        match self {
            WalRecord::Accept(AcceptRecord { chosen, .. })
            | WalRecord::Synchronise(SynchroniseRecord { chosen, .. })
            | WalRecord::Base(BaseRecord { chosen, .. })
            | WalRecord::Chosen(chosen)
            | WalRecord::Snapshot(chosen) => *chosen,
            WalRecord::Learn(learn) => learn.start.plus(learn.entries.len()),
            WalRecord::Promise(_)
            | WalRecord::Doubt(_)
            | WalRecord::Remember(_)
            | WalRecord::Neighbours(_)
            | WalRecord::Claims(_)
            | WalRecord::Skip(_) => Slot(0),
        }
    }
}

/// See [`WalRecord::Doubt`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct TruncationRecord {
    /// See [`RecoveredLog::lost_tail`]. It is encoded only if it is set.
    pub lost_tail: bool,
}

impl Encode for TruncationRecord {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, usize::from(self.lost_tail));
        if self.lost_tail {
            true.encode(out);
        }
    }
}

impl Decode for TruncationRecord {
    fn decode(reader: &mut Reader<'_>) -> Result<TruncationRecord, DecodeError> {
        let lost_tail = reader.array_within(0, 1)? == 1;
        if lost_tail && !bool::decode(reader)? { Err(DEFAULT_AT_END) } else { Ok(TruncationRecord { lost_tail }) }
    }
}

/// See [`WalRecord::Remember`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RememberedAck {
    /// The replica that acknowledged.
    pub replica: ReplicaId,
    pub ballot: Ballot,
    /// The acknowledged length of the log.
    pub length: Slot,
}
wire_struct!(RememberedAck { replica, ballot, length });

/// See [`WalRecord::Neighbours`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct NeighbourProgress {
    /// The other group.
    pub group: GroupId,
    /// The entries that its leader has applied.
    pub mark: LogMark,
    /// Its date after them.
    pub date: Date,
}
wire_struct!(NeighbourProgress { group, mark, date });

/// See [`WalRecord::Accept`].
#[derive(Clone, Debug, PartialEq)]
pub struct AcceptRecord {
    /// The entry's position: the length of the log before it.
    pub slot: Slot,
    /// The chosen length when the entry was accepted.
    pub chosen: Slot,
    pub entry: Bytes,
}
wire_struct!(AcceptRecord { slot, chosen, entry });

/// See [`WalRecord::Synchronise`].
#[derive(Clone, Debug, PartialEq)]
pub struct SynchroniseRecord {
    /// The new ballot of the log.
    pub ballot: Ballot,
    /// The position of the first replaced entry; never below the chosen length.
    pub from: Slot,
    /// The new entries from `from` on.
    pub entries: Vec<Bytes>,
    pub chosen: Slot,
}
wire_struct!(SynchroniseRecord { ballot, from, entries, chosen });

/// See [`WalRecord::Learn`].
#[derive(Clone, Debug, PartialEq)]
pub struct LearnRecord {
    /// The position of the first entry: the previous chosen length. Entries of the log from here on are dropped if they
    /// differ.
    pub start: Slot,
    /// The entries, all of them chosen.
    pub entries: Vec<Bytes>,
}
wire_struct!(LearnRecord { start, entries });

/// See [`WalRecord::Base`].
#[derive(Clone, Debug, PartialEq)]
pub struct BaseRecord {
    /// The id that the replica got when it was created.
    pub incarnation: Incarnation,
    pub promise: Ballot,
    /// The ballot under which the log was last accepted.
    pub accepted: Ballot,
    /// The first slot of the log; a snapshot has the state before it.
    pub start: Slot,
    /// The length of the prefix known to be chosen.
    pub chosen: Slot,
    /// The entries from `chosen` on.
    pub tail: Vec<Bytes>,
    /// The log may be truncated.
    pub maybe_truncated: bool,
    /// The ballot of the last leader whose first entry is known to be chosen.
    pub leader: Ballot,
    /// The leadership of the last chosen entry; `None` if its first entry may have been skipped for a snapshot.
    pub leadership: Option<Leadership>,
    /// The greatest length at which the log was accepted under its ballot. Entries that were only learned do not count.
    pub reached: Slot,
    /// The other replicas' acknowledged lengths.
    pub remembered: Vec<RememberedAck>,
    /// The progress of the other groups.
    pub neighbours: Vec<NeighbourProgress>,
    /// The last [`WalRecord::Skip`]; all zero without one.
    pub skipped: LogStart,
    /// See [`RecoveredLog::lost_tail`].
    pub lost_tail: bool,
    /// The last [`WalRecord::Claims`].
    pub claims: Box<Claims>,
}
wire_struct!(BaseRecord {
    incarnation,
    promise,
    accepted,
    start,
    chosen,
    tail,
    maybe_truncated,
    leader,
    leadership,
    reached,
    remembered,
    neighbours;
    skipped,
    lost_tail,
    claims
});

#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecoveredLog {
    /// The id that the replica got when it was created.
    pub incarnation: Incarnation,
    /// The first slot of the log; the snapshot at this slot has the state before it. 0 means that there is no snapshot.
    pub start: Slot,
    /// The highest promise.
    pub promise: Ballot,
    /// The ballot under which the log was last accepted.
    pub accepted: Ballot,
    /// The length of the prefix known to be chosen.
    pub chosen: Slot,
    /// The entries from `chosen` on. Earlier ones are read when they are needed.
    pub tail: Vec<Bytes>,
    /// The log may have lost acknowledged entries, because damage at its end looks like an interrupted write.
    pub maybe_truncated: bool,
    /// The log has provably lost synced records at its end. Implies `maybe_truncated`.
    pub lost_tail: bool,
    /// The damage among the chosen entries.
    pub damage: LogDamage,
    /// The ballot of the last leader whose first entry is known to be chosen, except for those in snapshots.
    pub leader: Ballot,
    /// The leadership of the last chosen entry; `None` if its first entry may have been skipped for a snapshot.
    pub leadership: Option<Leadership>,
    /// The greatest length at which the log was accepted under its ballot. Entries that were only learned do not count.
    pub reached: Slot,
    /// The other replicas' acknowledged lengths.
    pub remembered: Vec<RememberedAck>,
    /// The progress of the other groups.
    pub neighbours: Vec<NeighbourProgress>,
    /// The last [`WalRecord::Skip`]; all zero without one.
    pub skipped: LogStart,
    /// The last [`WalRecord::Claims`].
    pub claims: Claims,
}

/// What damage to a node's log means for one of its groups. The replica's vote is not affected.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct LogDamage {
    /// Chosen entries that may be unreadable, in ascending order.
    pub holes: Vec<Range<Slot>>,
    /// Once the log begins here or later, it has no hole and needs no damaged segment.
    pub until: Slot,
}

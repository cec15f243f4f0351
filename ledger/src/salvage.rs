//! Extracts from a replica's state everything that a [recovery](crate::recover) needs: its rows, its keys, and its
//! in-doubt transactions.

use drachma_protocol::ids::{AccountId, Attempt, MoveId, ShardId, Slot, TxnId};
use drachma_protocol::log::lineage::Lineage;
use drachma_protocol::message::command::Verdict;
use drachma_protocol::message::moves::{CopyState, DeparturePhase, HistoryCursor};
use drachma_protocol::model::{
    Account, Change, ContentDigest, Key, KeyEntry, KeyParts, Members, Operation, OperationReply, Outcome, PeriodFence,
    Transaction, Transfer, Value,
};
use drachma_protocol::time::{Date, Moment, Timestamp};
use drachma_protocol::wire::codec::{Decode, Encode, wire_struct};

use crate::Ledger;
use crate::commit::Participation;
use crate::commit::bundles::{HeldItem, LocalLeg};
use crate::history::footprint::Footprint;
use crate::history::linked::HistoryLog;
use crate::lsm::attribute_index::Indexed;
use crate::lsm::catch_holes;
use crate::lsm::dates::TimestampRange;
use crate::lsm::row_log::{RowLog, RowScanner};
use crate::output::CoordinatedTxn;
use crate::query::changes::{change_of_key, change_of_outcome, change_of_posting, change_of_transition};
use crate::shards::copy::ShardView;
use crate::shards::evaluate::{NewValue, evaluate_prepared, swapped};
use crate::shards::key_changes::KeysVersion;
use crate::state::LedgerState;

/// A replica's state at one point of its log, without its rows, keys and accounts.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StateSummary {
    /// See [`Timeline::watermark`](crate::Timeline::watermark).
    pub(crate) watermark: Moment,
    /// Its next moment, which is above all its rows and votes.
    pub(crate) next: Moment,
    pub(crate) members: Option<Members>,
    pub(crate) shards: Vec<SalvagedShard>,
    /// The moves away from it that are committed, and whose targets may not know that.
    pub(crate) departed: Vec<MoveId>,
    pub(crate) attempts: Vec<SalvagedAttempt>,
    pub(crate) bundled: Vec<SalvagedItem>,
    pub(crate) applied: Slot,
    pub(crate) lineage: Lineage,
    /// When the group last got or lost a shard or an account.
    pub(crate) moved: Timestamp,
    pub(crate) fences: Vec<PeriodFence>,
}
wire_struct!(StateSummary {
    watermark,
    next,
    members,
    shards,
    departed,
    attempts,
    bundled,
    applied,
    lineage,
    moved,
    fences
});

/// A row as one replica or backup has it.
#[derive(Clone, Debug, PartialEq)]
pub struct SalvagedRow {
    /// The row, with its sides in the replica's group.
    pub change: Change,
    pub(crate) footprint: Option<Footprint>,
    /// For a posting that its transaction has made more than once: the number of equal ones before it. Any other equal
    /// row is a copy.
    pub(crate) repeat: u32,
}
wire_struct!(SalvagedRow { change; footprint, repeat });

impl From<Change> for SalvagedRow {
    fn from(change: Change) -> SalvagedRow {
        SalvagedRow { change, footprint: None, repeat: 0 }
    }
}

/// A shard that a group owns; or the complete copy of a shard, or of some accounts, that is arriving.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SalvagedShard {
    /// [`ShardId::NONE`] for accounts.
    pub(crate) shard: ShardId,
    /// For a copy: its move.
    pub(crate) arrival: Option<MoveId>,
    /// The accounts of other birth shards that are in it, sorted.
    pub(crate) moved_in: Vec<AccountId>,
    /// The accounts that were born in it and have left, sorted.
    pub(crate) moved_out: Vec<AccountId>,
}
wire_struct!(SalvagedShard { shard, arrival, moved_in, moved_out });

/// An attempt on which a group has voted yes, or which it has committed as its home and not yet forgotten.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SalvagedAttempt {
    pub(crate) txn: TxnId,
    pub(crate) attempt: Attempt,
    pub(crate) digest: ContentDigest,
    /// The moment of the vote; `None` after the commit.
    pub(crate) since: Option<Moment>,
    /// `None` for a transfer or an expiry, which can be rebuilt from any one of its rows.
    pub(crate) transaction: Option<Transaction>,
    /// What a commit writes to the group's keys, without swaps.
    pub(crate) writes: Vec<(Key, Option<NewValue>)>,
    /// The values of its swaps' keys before the commit, as far as the group knows them.
    pub(crate) before: Vec<(Key, Option<Value>)>,
    /// The expiries of the swapped keys that it has locked. They stay with the keys.
    pub(crate) expiries: Vec<(Key, Date)>,
}
wire_struct!(SalvagedAttempt { txn, attempt, digest, since, transaction, writes, before, expiries });

/// An item of another group's bundle on which a group has voted yes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SalvagedItem {
    pub(crate) txn: TxnId,
    /// The moment of the vote.
    pub(crate) since: Moment,
    /// The transfers at the group's accounts, with the ids under which they would be posted.
    pub(crate) transfers: Vec<Transfer>,
}
wire_struct!(SalvagedItem { txn, since, transfers });

fn bundled(since: Moment, item: &HeldItem) -> SalvagedItem {
    let posted = |leg: &LocalLeg| if item.is_payment { leg.posted_within(item.txn) } else { leg.transfer };
    SalvagedItem { txn: item.txn, since, transfers: item.legs.iter().map(posted).collect() }
}

/// The previous values of the keys that a transaction swaps, for the keys that satisfy `is_known`.
fn values_before_swaps(
    transaction: Option<&Transaction>,
    values: &[OperationReply],
    is_known: impl Fn(&Key) -> bool,
) -> Vec<(Key, Option<Value>)> {
    let operations = transaction.into_iter().flat_map(|transaction| transaction.operations.iter().enumerate());
    let swaps = operations.filter_map(|(index, operation)| {
        let (Operation::Swap(swap), Some(old)) = (operation, swapped(values, index)) else { return None };
        Some([(swap.left.clone(), old.left.clone()), (swap.right.clone(), old.right.clone())])
    });
    swaps.flatten().filter(|(key, _)| is_known(key)).collect()
}

fn prepared(state: &LedgerState, held: &Participation) -> SalvagedAttempt {
    let scope = held.scope(&state.shards);
    let transaction = held.action.transaction();
    let evaluation = transaction.map(|transaction| evaluate_prepared(scope, transaction)).unwrap_or_default();
    let before = values_before_swaps(transaction, &evaluation.replies, |key| scope.owns(key));
    SalvagedAttempt {
        txn: held.txn,
        attempt: held.attempt,
        digest: held.digest,
        since: Some(held.since),
        transaction: transaction.cloned(),
        expiries: before.iter().filter_map(|(key, _)| Some((key.clone(), scope.entry(key)?.expires_at?))).collect(),
        before,
        writes: evaluation.writes.into_entries().collect(),
    }
}

fn committed(record: &CoordinatedTxn) -> SalvagedAttempt {
    let transaction = record.action.transaction();
    SalvagedAttempt {
        txn: record.txn,
        attempt: record.attempt,
        digest: record.action.digest(),
        since: None,
        transaction: transaction.cloned(),
        before: values_before_swaps(transaction, &record.swapped, |_| true),
        expiries: Vec::new(),
        writes: Vec::new(),
    }
}

/// Adjacent rows of a history that cannot be read.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LostRows {
    /// The kind of rows, such as `postings`.
    pub what: String,
    /// The number of rows.
    pub count: u64,
    /// The lowest timestamp that they may have.
    pub from: Timestamp,
    /// The greatest timestamp that they may have.
    pub to: Timestamp,
}
wire_struct!(LostRows { what, count, from, to });

/// The keys of a shard in one state.
pub(crate) struct KeyTable {
    pub(crate) shard: ShardId,
    pub(crate) version: KeysVersion,
    pub(crate) rows: Vec<(Key, KeyEntry)>,
    pub(crate) changes: Vec<Change>,
    /// For each queue of these: the greatest timestamp that it has dropped, and the keys that those changes may have
    /// had.
    pub(crate) gaps: Vec<(Timestamp, KeyParts)>,
}

/// Reads everything from a state. Valid between any two steps of an entry.
#[derive(Clone, Copy)]
pub(crate) struct StateSalvager<'a>(&'a LedgerState);

impl<'a> StateSalvager<'a> {
    pub(crate) fn of(ledger: &'a Ledger) -> StateSalvager<'a> {
        StateSalvager(&ledger.state)
    }

    /// The shards and the complete copies, each of the latter with its move.
    fn shards(self) -> impl Iterator<Item = (ShardView<'a>, Option<MoveId>)> {
        let complete = self.0.moves.arrivals.values().filter(|arrival| arrival.progress.state == CopyState::Complete);
        let copies = complete.map(|arrival| (arrival.copy.view(), Some(arrival.progress.stream.id)));
        ShardView::own(&self.0.shards).map(|shard| (shard, None)).chain(copies)
    }

    pub(crate) fn summary(self) -> StateSummary {
        let LedgerState { clock, commits, moves, .. } = self.0;
        let holding = |(shard, arrival): (ShardView<'_>, _)| {
            let moved_in = shard.moved_in.clone();
            let moved_out = shard.moved_out().collect();
            SalvagedShard { shard: shard.id, arrival, moved_in, moved_out }
        };
        let held = commits.participations().filter(|held| held.waiting.is_none()).map(|held| prepared(self.0, held));
        let decided = commits.all_coordinated().filter(|record| record.verdict == Some(Verdict::Commit));
        let departed =
            moves.departures.values().filter(|departure| matches!(departure.phase, DeparturePhase::Committed(_)));
        StateSummary {
            watermark: commits.earliest_vote().into_iter().fold(clock.peek(), Moment::earliest),
            next: clock.peek(),
            members: clock.members.clone(),
            applied: clock.applied,
            lineage: clock.lineage.clone(),
            moved: clock.moved,
            fences: self.0.admission.fences.all(),
            shards: self.shards().map(holding).collect(),
            departed: departed.map(|departure| departure.id).collect(),
            attempts: held.chain(decided.map(committed)).collect(),
            bundled: commits.bundles.items().map(|(vote, item)| bundled(vote.at, item)).collect(),
        }
    }

    /// The keys of the shards and copies for which `is_wanted` holds, given their versions.
    pub(crate) fn keys(self, is_wanted: impl Fn(ShardId, KeysVersion) -> bool) -> Vec<KeyTable> {
        let shards = self.shards().map(|(shard, _)| shard).filter(|shard| shard.id != ShardId::NONE);
        let wanted = shards.filter(|shard| is_wanted(shard.id, shard.version()));
        let mut tables = Vec::new();
        for shard in wanted {
            let rows = shard.keys().map(|(key, entry)| (key.clone(), entry.clone())).collect();
            let mut changes = Vec::new();
            let mut gaps = Vec::new();
            for (_, queue) in shard.key_changes().queues() {
                changes.extend(queue.numbers().filter_map(|number| Some(change_of_key(self.0, queue.get(number)?))));
                gaps.push((queue.dropped(), queue.lost().clone()));
            }
            tables.push(KeyTable { shard: shard.id, version: shard.version(), rows, changes, gaps });
        }
        tables
    }

    /// The accounts that the group owns.
    pub(crate) fn accounts(self) -> impl Iterator<Item = Account> {
        ShardView::own(&self.0.shards).flat_map(|shard| shard.accounts())
    }

    /// Calls `each` with every row that is still on disk, and returns the ranges that cannot be read.
    ///
    /// Obsolete rows are included, because a row that a move has left behind may be the only surviving copy. `each`
    /// also gets the number of the ownership period that imported the row, and whether this group wrote it at or after
    /// `from`.
    ///
    /// # Errors
    /// If `each` fails.
    pub(crate) fn rows<E>(
        self,
        from: HistoryCursor,
        mut each: impl FnMut(SalvagedRow, u64, bool) -> Result<(), E>,
    ) -> Result<Vec<LostRows>, E> {
        let state = self.0;
        let history = &self.0.history;
        let mut lost = salvage_log(HistoryLog::Posted, history.posted(), from.posted, &mut each, |_, row| {
            Some((change_of_posting(state, &row, row.posted).into(), row.period))
        })?;
        lost.extend(salvage_log(
            HistoryLog::Transitions,
            history.transitions(),
            from.transitions,
            &mut each,
            |_, row| Some((change_of_transition(state, &row, row.transition.clone()).into(), row.period)),
        )?);
        lost.extend(salvage_log(
            HistoryLog::Ids,
            history.outcomes(),
            from.outcomes,
            &mut each,
            |position, (id, row)| {
                // A participant's pinned commit proves the commit. A pinned rejection proves nothing: the id may have
                // had another outcome at its home.
                let is_proof = !row.is_pinned || row.outcome == Outcome::Committed;
                // An id outside all ranges is not in the stream either: it can never commit, and any group may have
                // rejected it.
                let counts = is_proof && state.shards.map().shard_of(id.first).is_some();
                let change = counts.then(|| change_of_outcome(state, position, id, &row))?;
                Some((SalvagedRow { change, footprint: row.footprint, repeat: 0 }, row.period))
            },
        )?);
        Ok(lost)
    }
}

/// Converts each row of one log and passes it to `each`. An outcome whose record is unreadable counts as lost.
fn salvage_log<T: Clone + Decode + Encode + Indexed, E>(
    name: HistoryLog,
    log: &RowLog<T>,
    from: u64,
    each: &mut impl FnMut(SalvagedRow, u64, bool) -> Result<(), E>,
    convert: impl Fn(u64, T) -> Option<(SalvagedRow, u64)>,
) -> Result<Vec<LostRows>, E> {
    let mut scan = RowScanner::<T>::new(log.stored());
    let mut holes = Vec::<LostRows>::new();
    let mut last_lost = None;
    for position in 0..log.len() {
        let mut known = None;
        let read = catch_holes(|| convert(position, scan.once(position).inspect(|row| known = row.timestamp())?));
        if let Ok(change) = read {
            // A row of a later ownership period has arrived with a move, so it is older than the tail.
            change.map_or(Ok(()), |(change, period)| each(change, period, period == 0 && position >= from))?;
            continue;
        }

        // The row is unreadable. Bound its timestamp, and merge it with an adjacent lost range.
        let TimestampRange { first: from, last: to } = match known {
            Some(at) => TimestampRange { first: at, last: at },
            None => log.index().dates().timestamps_of(position),
        };
        let follows = last_lost.replace(position).is_some_and(|last| last + 1 == position);
        match holes.last_mut() {
            Some(last) if follows => {
                last.count += 1;
                last.from = last.from.min(from);
                last.to = last.to.max(to);
            }
            _ => holes.push(LostRows { what: name.name().to_owned(), count: 1, from, to }),
        }
    }
    Ok(holes)
}

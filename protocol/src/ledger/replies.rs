//! Caches the replies of recent transactions for clients that retry.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::collections::chunk::Chunk;
use crate::collections::table::Table;
use crate::ids::TxnId;
use crate::ledger::section::{Fault, Rows};
use crate::model::Reply;
use crate::planted::{Bug, planted};
use crate::wire::codec::{Encode, to_vec};

/// Maximum number of stored bytes; the oldest replies are removed first.
const LIMIT: usize = 16 * 1024 * 1024;

/// A segment is full when it has this many rows, or this many bytes.
const SEGMENT_ROWS: usize = 64;
const SEGMENT_BYTES: usize = 64 * 1024;

/// A transaction and its replies.
pub(super) type SnapshotRow = (TxnId, Vec<Reply>);

/// The position of a row: its segment, numbered from the first one ever, and its index there.
#[derive(Clone, Copy, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Position {
    segment: u64,
    row: usize,
}

/// The replies of recent transactions. Once they are removed, a retry gets the outcome without replies.
#[derive(Clone)]
pub(super) struct Replies {
    index: Table<TxnId, Position>,
    segments: VecDeque<Chunk<SnapshotRow>>,
    /// The oldest stored row, in the first segment. Earlier rows are freed with their segment.
    oldest: Position,
    /// The size of the rows in the last segment.
    last_bytes: usize,
    bytes: usize,
    sum: u128,
}

impl Replies {
    pub(super) fn new(seed: u64) -> Replies {
        Replies {
            index: Table::new(seed, 64),
            segments: VecDeque::new(),
            oldest: Position::default(),
            last_bytes: 0,
            bytes: 0,
            sum: 0,
        }
    }

    /// Stores the replies of a transaction, unless they contain no data.
    pub(super) fn keep(&mut self, txn: TxnId, replies: &[Reply]) {
        let is_empty = replies.iter().all(|reply| matches!(reply, Reply::Done(_)));
        if planted!(Bug::RepliesForgotten => true, else is_empty) {
            return;
        }
        self.bytes += bytes(replies);
        self.sum = self.sum.wrapping_add(hash(txn, replies));
        self.push(txn, replies);
        while self.bytes > LIMIT {
            self.drop_oldest();
        }
    }

    /// Stores the replies of a transaction whose shard is arriving, unless they are here from an earlier copy.
    pub(super) fn import(&mut self, txn: TxnId, replies: &[Reply]) {
        if self.index.get(&txn).is_none() {
            self.keep(txn, replies);
        }
    }

    fn push(&mut self, txn: TxnId, replies: &[Reply]) {
        let full = |last: &Chunk<SnapshotRow>| last.rows().len() >= SEGMENT_ROWS;
        if self.segments.back().is_none_or(full) || self.last_bytes >= SEGMENT_BYTES {
            self.segments.push_back(Chunk::with_capacity(1));
            self.last_bytes = 0;
        }
        self.last_bytes += bytes(replies);
        let segment = self.oldest.segment + self.segments.len() as u64 - 1;
        let last = self.segments.back_mut().expect("there is a segment").own();
        let before = self.index.insert(txn, Position { segment, row: last.len() });
        assert!(before.is_none(), "a transaction commits only once");
        last.push((txn, replies.to_vec()));
    }

    fn drop_oldest(&mut self) {
        let first = self.segments.front().expect("only rows count towards the size").rows();
        let (txn, gone) = &first[self.oldest.row];
        self.bytes -= bytes(gone);
        self.sum = self.sum.wrapping_sub(hash(*txn, gone));
        self.index.remove(txn).expect("every stored row is in the index");
        self.oldest.row += 1;
        if self.oldest.row == first.len() {
            self.segments.pop_front();
            self.oldest = Position { segment: self.oldest.segment + 1, row: 0 };
        }
    }

    /// The replies of a transaction, if they are still stored.
    pub(super) fn of(&self, txn: TxnId) -> Option<Vec<Reply>> {
        if self.index.is_empty() {
            return None;
        }
        let position = self.index.get(&txn)?;
        let segment = &self.segments[(position.segment - self.oldest.segment) as usize];
        Some(segment.rows()[position.row].1.clone())
    }

    /// The first stored row at or after a position, and the position after it. Positions differ between replicas.
    pub(super) fn next(&self, from: Position) -> Option<(&SnapshotRow, Position)> {
        let Position { segment, row } = from.max(self.oldest);
        match self.segments.get((segment - self.oldest.segment) as usize)?.rows().get(row) {
            Some(found) => Some((found, Position { segment, row: row + 1 })),
            None => self.next(Position { segment: segment + 1, row: 0 }),
        }
    }

    /// The position after the last row.
    pub(super) fn end(&self) -> Position {
        let segment = self.oldest.segment + self.segments.len().saturating_sub(1) as u64;
        Position { segment, row: self.segments.back().map_or(0, |last| last.rows().len()) }
    }

    /// Asserts the invariants that hold between two entries.
    pub(super) fn check(&self) {
        assert!(self.bytes <= LIMIT, "the oldest replies are removed first");
        assert_eq!(self.index.is_empty(), self.bytes == 0, "only stored replies take room");
    }

    /// The order-independent digest of all rows.
    pub(super) fn sum(&self) -> u128 {
        self.sum
    }

    /// Captures the current replies, oldest first.
    pub(super) fn snapshot(&mut self) -> RepliesSnapshot {
        let Replies { index: _, segments, oldest, last_bytes: _, bytes: _, sum: _ } = self;
        RepliesSnapshot { segments: segments.iter_mut().map(Chunk::share).collect(), first: oldest.row }
    }

    /// Loads the next row of a snapshot.
    pub(super) fn load(&mut self, (txn, replies): SnapshotRow) -> Result<(), Fault> {
        if self.index.get(&txn).is_some() {
            return Err("the replies to a transaction twice");
        }
        self.keep(txn, &replies);
        Ok(())
    }
}

/// The replies in a snapshot.
pub(super) struct RepliesSnapshot {
    segments: Vec<Arc<Vec<SnapshotRow>>>,
    /// The number of removed rows in the first segment.
    first: usize,
}

impl RepliesSnapshot {
    fn skipped(&self, part: usize) -> usize {
        if part == 0 { self.first } else { 0 }
    }
}

impl Rows for RepliesSnapshot {
    fn parts(&self) -> usize {
        self.segments.len()
    }

    fn len(&self, part: usize) -> usize {
        self.segments[part].len() - self.skipped(part)
    }

    fn encode(&self, part: usize, row: usize, out: &mut Vec<u8>) {
        self.segments[part][self.skipped(part) + row].encode(out);
    }
}

fn bytes(replies: &[Reply]) -> usize {
    64 + replies.iter().map(Reply::bytes).sum::<usize>()
}

fn hash(txn: TxnId, replies: &[Reply]) -> u128 {
    let mut row = to_vec(&(txn, replies.to_vec()));
    row.push(b'y');
    xxhash_rust::xxh3::xxh3_128(&row)
}

#[cfg(test)]
mod tests {
    use super::{LIMIT, Replies};
    use crate::ids::{AccountId, TransferId, TxnId};
    use crate::model::{Reply, Value};

    fn txn(number: u128) -> TxnId {
        TxnId { id: TransferId(number), first: AccountId(1) }
    }

    #[test]
    fn the_latest_replies_are_part_of_a_snapshot() {
        let reply = |number: u128| {
            let size = if number.is_multiple_of(100) { 200_000 } else { 5_000 };
            vec![Reply::Value(Value::new(vec![number as u8; size]))]
        };
        let mut replies = Replies::new(1);
        for number in 0..6000 {
            replies.keep(txn(number), &reply(number));
            if number % 1000 == 999 {
                let snapshot = replies.snapshot();
                let mut loaded = Replies::new(2);
                for (part, segment) in snapshot.segments.iter().enumerate() {
                    segment[snapshot.skipped(part)..].iter().for_each(|row| loaded.load(row.clone()).expect("a row"));
                }
                assert_eq!((loaded.sum(), loaded.bytes), (replies.sum(), replies.bytes));
                replies = loaded;
            }
        }
        let kept: Vec<u128> = (0..6000).filter(|number| replies.of(txn(*number)).is_some()).collect();
        assert!(kept.iter().all(|number| replies.of(txn(*number)) == Some(reply(*number))));
        assert_eq!(kept, (6000 - kept.len() as u128..6000).collect::<Vec<_>>(), "the oldest go first");
        assert!((LIMIT - 300_000..=LIMIT).contains(&replies.bytes), "{}", replies.bytes);
    }
}

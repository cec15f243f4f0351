//! Caches the replies of recent transactions for clients that retry.

use crate::collections::fifo::Fifo;
use crate::collections::table::Table;
use crate::ids::TxnId;
use crate::ledger::section::{Fault, Rows};
use crate::model::Reply;
use crate::planted::{Bug, planted};
use crate::wire::codec::{Encode, to_vec};

/// Maximum number of stored bytes; the oldest replies are removed first.
const LIMIT: usize = 16 * 1024 * 1024;

/// A transaction and its replies.
pub(super) type SnapshotRow = (TxnId, Vec<Reply>);

/// The replies of recent transactions. Once they are removed, a retry gets the outcome without replies.
#[derive(Clone)]
pub(super) struct Replies {
    /// The number of each row.
    index: Table<TxnId, u64>,
    rows: Fifo<SnapshotRow>,
    bytes: usize,
    sum: u128,
}

impl Replies {
    pub(super) fn new(seed: u64) -> Replies {
        Replies { index: Table::new(seed, 64), rows: Fifo::default(), bytes: 0, sum: 0 }
    }

    /// Stores the replies of a transaction, unless they contain no data.
    pub(super) fn keep(&mut self, txn: TxnId, replies: &[Reply]) {
        let is_empty = replies.iter().all(|reply| matches!(reply, Reply::Done(_)));
        if planted!(Bug::RepliesForgotten => true, else is_empty) {
            return;
        }
        self.bytes += bytes(replies);
        self.sum = self.sum.wrapping_add(hash(txn, replies));
        let number = self.rows.push((txn, replies.to_vec()), bytes(replies));
        assert!(self.index.insert(txn, number).is_none(), "a transaction commits only once");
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

    fn drop_oldest(&mut self) {
        let (txn, gone) = self.rows.front().expect("only rows count towards the size");
        self.bytes -= bytes(gone);
        self.sum = self.sum.wrapping_sub(hash(*txn, gone));
        self.index.remove(txn).expect("every stored row is in the index");
        self.rows.drop_front();
    }

    /// The replies of a transaction, if they are still stored.
    pub(super) fn of(&self, txn: TxnId) -> Option<Vec<Reply>> {
        if self.index.is_empty() {
            return None;
        }
        self.rows.get(*self.index.get(&txn)?).map(|(_, replies)| replies.clone())
    }

    /// The first stored row at or after a position, and the position after it. Positions differ between replicas.
    pub(super) fn next(&self, from: u64) -> Option<(&SnapshotRow, u64)> {
        let number = from.max(self.rows.numbers().start);
        Some((self.rows.get(number)?, number + 1))
    }

    /// The position after the last row.
    pub(super) fn end(&self) -> u64 {
        self.rows.numbers().end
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
        let Replies { index: _, rows, bytes: _, sum: _ } = self;
        RepliesSnapshot(rows.freeze())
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
pub(super) struct RepliesSnapshot(Fifo<SnapshotRow>);

impl Rows for RepliesSnapshot {
    fn len(&self, _part: usize) -> usize {
        self.0.len()
    }

    fn encode(&self, _part: usize, row: usize, out: &mut Vec<u8>) {
        self.0.get(self.0.numbers().start + row as u64).expect("a snapshot has its rows").encode(out);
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
                let rows = snapshot.0.numbers().filter_map(|number| snapshot.0.get(number));
                rows.for_each(|row| loaded.load(row.clone()).expect("a row"));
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

//! Caches the replies of recent transactions for clients that retry.

use std::collections::BTreeSet;

use drachma_protocol::ids::TxnId;
use drachma_protocol::model::Reply;
use drachma_protocol::planted::planted;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{Encode, to_vec, wire_struct};

use crate::collections::fifo::Fifo;
use crate::collections::table::Table;
use crate::section::{InvalidRow, SectionRows};

/// Maximum number of stored bytes; the oldest replies are removed first.
const LIMIT: usize = 16 * 1024 * 1024;

#[derive(Clone)]
pub(crate) struct StoredReplies {
    pub(crate) txn: TxnId,
    /// Empty if the replies have expired, but newer rows before this one keep it in the queue.
    pub(crate) replies: Vec<Reply>,
    /// When they were first stored, in any group.
    pub(crate) at: Date,
}
wire_struct!(StoredReplies { txn, replies; at });

impl StoredReplies {
    fn bytes(&self) -> usize {
        64 + self.replies.iter().map(Reply::bytes).sum::<usize>()
    }

    fn hash(&self) -> u128 {
        let mut row = to_vec(self);
        row.push(b'y');
        xxhash_rust::xxh3::xxh3_128(&row)
    }
}

/// The replies of recent transactions. Once they are removed, a retry gets the outcome without replies.
#[derive(Clone)]
pub(crate) struct ReplyCache {
    /// The number of each row.
    index: Table<TxnId, u64>,
    rows: Fifo<StoredReplies>,
    /// The latest date so far.
    newest: Date,
    /// The dates and numbers of rows that were added after newer ones, as happens in a move. They may expire before
    /// they reach the front.
    out_of_order: BTreeSet<(Date, u64)>,
    bytes: usize,
    sum: u128,
}

impl ReplyCache {
    pub(crate) fn new(seed: u64) -> ReplyCache {
        let index = Table::new(seed, 64);
        let rows = Fifo::default();
        ReplyCache { index, rows, newest: Date(0), out_of_order: BTreeSet::new(), bytes: 0, sum: 0 }
    }

    /// Stores the replies of a transaction, unless they contain no data.
    pub(crate) fn insert(&mut self, txn: TxnId, replies: &[Reply], at: Date) {
        let is_empty = replies.iter().all(|reply| matches!(reply, Reply::Done(_)));
        if !planted!(Bug::RepliesForgotten => true, else is_empty) {
            self.push(StoredReplies { txn, replies: replies.to_vec(), at });
        }
    }

    fn push(&mut self, row: StoredReplies) {
        let txn = row.txn;
        let bytes = row.bytes();
        if row.at < self.newest && !row.replies.is_empty() {
            self.out_of_order.insert((row.at, self.end()));
        }
        self.bytes += bytes;
        self.newest = self.newest.max(row.at);
        self.sum = self.sum.wrapping_add(row.hash());
        let number = self.rows.push(row, bytes);
        assert!(self.index.insert(txn, number).is_none(), "a transaction commits only once");
        while self.bytes > LIMIT {
            self.drop_oldest();
        }
    }

    /// Stores the replies of a transaction whose shard is arriving, unless they are here from an earlier copy.
    pub(crate) fn import(&mut self, row: &StoredReplies) {
        if self.index.get(&row.txn).is_none() {
            self.insert(row.txn, &row.replies, row.at);
        }
    }

    fn drop_oldest(&mut self) {
        let gone = self.rows.front().expect("only rows count towards the size");
        self.bytes -= gone.bytes();
        self.sum = self.sum.wrapping_sub(gone.hash());
        let number = self.index.remove(&gone.txn).expect("every stored row is in the index");
        self.out_of_order.remove(&(gone.at, number));
        self.rows.drop_front();
    }

    /// The earliest date of a row that [`expire_one`](Self::expire_one) would change.
    pub(crate) fn oldest(&self) -> Option<Date> {
        let first = self.rows.front()?.at;
        Some(self.out_of_order.first().map_or(first, |(at, _)| first.min(*at)))
    }

    /// Removes the replies of a transaction whose date is `until` or earlier; returns whether there was one.
    ///
    /// The front row expires first. Loading a snapshot marks a row as out of order only if a newer one still precedes
    /// it, so replicas may differ in that set. They nevertheless end up with the same rows.
    pub(crate) fn expire_one(&mut self, until: Date) -> bool {
        if self.rows.front().is_some_and(|row| row.at <= until) {
            self.drop_oldest();
            return true;
        }
        let Some((at, number)) = self.out_of_order.first().copied().filter(|(at, _)| *at <= until) else {
            return false;
        };
        self.out_of_order.remove(&(at, number));
        let row = self.rows.get_mut(number).expect("only stored rows are overtaken");
        self.bytes -= row.bytes();
        self.sum = self.sum.wrapping_sub(row.hash());
        row.replies = Vec::new();
        self.bytes += row.bytes();
        self.sum = self.sum.wrapping_add(row.hash());
        true
    }

    /// The replies of a transaction, if they are still stored.
    pub(crate) fn get(&self, txn: TxnId) -> Option<Vec<Reply>> {
        if self.index.is_empty() {
            return None;
        }
        self.rows.get(*self.index.get(&txn)?).map(|row| row.replies.clone()).filter(|replies| !replies.is_empty())
    }

    /// The first stored row at or after a position, and the position after it. Positions differ between replicas.
    pub(crate) fn next(&self, from: u64) -> Option<(&StoredReplies, u64)> {
        let number = from.max(self.rows.numbers().start);
        Some((self.rows.get(number)?, number + 1))
    }

    /// The position after the last row.
    pub(crate) fn end(&self) -> u64 {
        self.rows.numbers().end
    }

    /// Asserts the invariants that hold between two entries.
    pub(crate) fn check(&self) {
        assert!(self.bytes <= LIMIT, "the oldest replies are removed first");
        assert_eq!(self.index.is_empty(), self.bytes == 0, "only stored replies take room");
    }

    /// The order-independent digest of all rows.
    pub(crate) fn sum(&self) -> u128 {
        self.sum
    }

    /// Captures the current replies, oldest first.
    pub(crate) fn snapshot(&mut self) -> RepliesSnapshot {
        let ReplyCache { index: _, rows, newest: _, out_of_order: _, bytes: _, sum: _ } = self;
        RepliesSnapshot(rows.freeze())
    }

    pub(crate) fn load(&mut self, row: StoredReplies) -> Result<(), InvalidRow> {
        if self.index.get(&row.txn).is_some() {
            return Err("the replies to a transaction twice");
        }
        self.push(row);
        Ok(())
    }
}

pub(crate) struct RepliesSnapshot(Fifo<StoredReplies>);

impl SectionRows for RepliesSnapshot {
    fn len(&self, _part: usize) -> usize {
        self.0.len()
    }

    fn encode(&self, _part: usize, row: usize, out: &mut Vec<u8>) {
        self.0.get(self.0.numbers().start + row as u64).expect("a snapshot has its rows").encode(out);
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, TransferId, TxnId};
    use drachma_protocol::model::{Reply, Value};
    use drachma_protocol::time::Date;

    use super::{LIMIT, ReplyCache};

    fn txn(number: u128) -> TxnId {
        TxnId { id: TransferId(number), first: AccountId(1) }
    }

    fn reloaded(replies: &mut ReplyCache) -> ReplyCache {
        let snapshot = replies.snapshot();
        let mut loaded = ReplyCache::new(2);
        let rows = snapshot.0.numbers().filter_map(|number| snapshot.0.get(number));
        for row in rows {
            loaded.load(row.clone()).expect("a row");
        }
        assert_eq!((loaded.sum(), loaded.bytes), (replies.sum(), replies.bytes));
        loaded
    }

    #[test]
    fn replies_expire_by_their_dates_in_any_order_and_also_after_a_snapshot() {
        let date = |number: u64| Date(1 + number + number * 37 % 101);
        let mut own = ReplyCache::new(1);
        let mut loaded = ReplyCache::new(1);
        for number in 0..300 {
            for replies in [&mut own, &mut loaded] {
                replies.insert(txn(number.into()), &[Reply::Length(number)], date(number));
                while replies.expire_one(Date(number)) {}
                assert!(replies.oldest() > Some(Date(number)));
                for earlier in 0..=number {
                    let expected = (date(earlier) > Date(number)).then(|| vec![Reply::Length(earlier)]);
                    assert_eq!(replies.get(txn(earlier.into())), expected);
                }
            }
            assert_eq!(own.sum(), loaded.sum());
            loaded = reloaded(&mut loaded);
        }
        while own.expire_one(Date(1_000)) {}
        assert_eq!((own.bytes, own.sum(), own.oldest(), own.out_of_order.len()), (0, 0, None, 0));
    }

    #[test]
    fn the_latest_replies_are_part_of_a_snapshot() {
        let reply = |number: u128| {
            let size = if number.is_multiple_of(100) { 200_000 } else { 5_000 };
            vec![Reply::Value(Value::new(vec![number as u8; size]).map(Into::into))]
        };
        let mut replies = ReplyCache::new(1);
        for number in 0..6000 {
            replies.insert(txn(number), &reply(number), Date(0));
            if number % 1000 == 999 {
                replies = reloaded(&mut replies);
            }
        }
        let kept: Vec<u128> = (0..6000).filter(|number| replies.get(txn(*number)).is_some()).collect();
        assert!(kept.iter().all(|number| replies.get(txn(*number)) == Some(reply(*number))));
        assert_eq!(kept, (6000 - kept.len() as u128..6000).collect::<Vec<_>>(), "the oldest go first");
        assert!((LIMIT - 300_000..=LIMIT).contains(&replies.bytes), "{}", replies.bytes);
    }
}

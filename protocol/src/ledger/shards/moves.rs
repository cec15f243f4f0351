//! Takes a shard out of one group's data and puts it into another's.
//!
//! Nodes do not move shards yet. Tests and the model checker do, in one step for both groups, to show that transactions
//! survive it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Shard, Shards};
use crate::ids::{ShardId, Slot, Term, TxnId};
use crate::ledger::history::History;
use crate::ledger::history::outcomes::OutcomeRow;
use crate::ledger::section::{Fault, Rows};
use crate::ledger::users::Users;
use crate::lsm::row_log::RowsSnapshot;
use crate::wire::codec::{Encode, encode_array_len};

/// A shard that has left one group and not arrived at another.
#[derive(Clone)]
pub struct MovedShard {
    id: ShardId,
    shard: Shard,
    /// The users of the group that it has left, whose numbers its outcomes contain.
    users: Users,
}

impl Shards {
    /// Takes a shard out, with its accounts and keys. `archive` has the outcomes of its ids.
    ///
    /// # Panics
    /// If the shard belongs to another group, or anything in it is pending, in doubt or waited for.
    pub(crate) fn take(&mut self, id: ShardId, archive: History, users: Users) -> MovedShard {
        let mut shard = self.own.0[usize::from(id.0)].take().expect("only the group of a shard gives it away");
        for row in shard.accounts.from(0) {
            assert!(!row.busy, "a shard leaves when nothing in it is in doubt or waited for");
            assert_eq!((row.balances.debits_pending, row.balances.credits_pending), (0, 0), "nothing is pending");
        }
        self.accounts -= shard.accounts.len();
        self.reserved -= usize::from(shard.is_opened);
        shard.keys.from(None).for_each(|(key, value)| self.keys.sub(key, value));
        for (ledger, difference) in differences(&shard) {
            let flow = self.flows.entry(ledger).or_default();
            flow.difference = flow.difference.wrapping_sub(difference);
            flow.received = flow.received.wrapping_add(difference);
        }
        (shard.term, shard.archive) = (Term(shard.term.0 + 1), Some(Arc::new(archive)));
        MovedShard { id, shard, users }
    }

    /// Puts a shard in, in the entry at `slot`.
    ///
    /// # Panics
    /// If the shard is here already.
    pub(crate) fn put(&mut self, moved: MovedShard, users: &mut Users, slot: Slot) {
        let MovedShard { id, mut shard, users: before } = moved;
        shard.archive = shard.archive.map(|archive| Arc::new(archive.renumbered(|by| users.number(before.name(by)))));
        self.accounts += shard.accounts.len();
        self.reserved += usize::from(shard.is_opened);
        shard.keys.from(None).for_each(|(key, value)| self.keys.add(key, value));
        for (ledger, difference) in differences(&shard) {
            let flow = self.flows.entry(ledger).or_default();
            flow.difference = flow.difference.wrapping_add(difference);
            flow.sent = flow.sent.wrapping_add(difference);
        }
        self.has_archives |= shard.archive.is_some();
        let rows = shard.accounts.len();
        let before = self.own.0[usize::from(id.0)].replace(shard);
        assert!(before.is_none(), "a shard belongs to one group");
        self.versions.touch_all(slot);
        for position in 0..rows as u32 {
            let place = super::AccountRef { shard: id, position };
            self.touch(place, slot);
            let account = self.row(place).id;
            // An account that was here before still has its entry, because its position never changes.
            if !self.is_reserved(account) && self.place(account).is_none() {
                self.index.insert(&account, place.number());
            }
        }
    }
}

/// The outcomes that came with shards, in a snapshot.
pub(crate) struct ArchivesSnapshot(Vec<(ShardId, RowsSnapshot)>);

/// A row of a snapshot.
pub(crate) type SnapshotRow = (ShardId, (TxnId, OutcomeRow));

impl ArchivesSnapshot {
    /// Captures the current archives.
    pub(super) fn new(shards: &[Option<Shard>]) -> ArchivesSnapshot {
        let archive = |(shard, id): (&Option<Shard>, u16)| {
            let archive = shard.as_ref()?.archive.as_ref()?;
            Some((ShardId(id), archive.outcomes().snapshot()))
        };
        ArchivesSnapshot(shards.iter().zip(0..).filter_map(archive).collect())
    }
}

impl Rows for ArchivesSnapshot {
    fn parts(&self) -> usize {
        self.0.len()
    }

    fn len(&self, part: usize) -> usize {
        self.0[part].1.len()
    }

    fn encode(&self, part: usize, row: usize, out: &mut Vec<u8>) {
        let (shard, rows) = &self.0[part];
        encode_array_len(out, 2);
        shard.encode(out);
        rows.encode(row, out);
    }
}

/// Loads the next row of a snapshot.
pub(crate) fn load(shards: &mut Shards, (shard, row): SnapshotRow) -> Result<(), Fault> {
    let Some(shard) = shards.own.get_mut(shard) else { return Err("an outcome in a shard of another group") };
    let archive = shard.archive.get_or_insert_with(|| Arc::new(History::new(0, 1)));
    Arc::make_mut(archive).load_outcome(row)?;
    shards.has_archives = true;
    Ok(())
}

/// Debits less credits posted in a shard, by ledger, modulo 2^128: what has crossed its border, which counts as sent or
/// received by its group.
fn differences(shard: &Shard) -> BTreeMap<u32, u128> {
    let mut sums = BTreeMap::new();
    for row in shard.accounts.from(0) {
        let sum: &mut u128 = sums.entry(row.ledger).or_default();
        *sum = sum.wrapping_add(row.balances.debits_posted).wrapping_sub(row.balances.credits_posted);
    }
    sums.retain(|_, sum| *sum != 0);
    sums
}

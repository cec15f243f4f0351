//! Closed periods: the fences that keep transfers out of them.

use super::controls::{AppliedUpdate, Update};
use super::key::Key;
use super::operation::Operation;
use super::transaction::Transaction;
use crate::ids::{AccountId, TransferId};
use crate::time::Date;
use crate::wire::codec::wire_struct;

/// The end of a ledger's closed periods. A group that has it rejects transfers with an earlier effective date.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PeriodFence {
    pub ledger: u32,
    /// The first date that stays open.
    pub before: Date,
}
wire_struct!(PeriodFence { ledger, before });

impl PeriodFence {
    /// The transaction that records the closing. All groups must have the fence, and have decided what they had
    /// admitted before it.
    pub fn record(self, id: TransferId) -> Transaction {
        let unchanged = Update::of(AccountId::of_ledger(self.ledger), self.ledger);
        let update = Update { closed_before: Some(self.before), ..unchanged };
        Transaction::new(id, Vec::new(), vec![Operation::Update(update)])
    }

    /// The key under which its closing is kept. A ledger's keys are in the order of their dates.
    pub fn key(self) -> Key {
        Key::of_ledger(self.ledger, &format!("closings/{:020}", self.before.0))
    }

    /// The closing whose key this is.
    pub fn of_key(key: &Key) -> Option<PeriodFence> {
        let ledger = key.ledger()?;
        let date = key.as_bytes().strip_prefix(Key::of_ledger(ledger, "closings/").as_bytes())?;
        let fence = PeriodFence { ledger, before: Date(str::from_utf8(date).ok()?.parse().ok()?) };
        (fence.key() == *key).then_some(fence)
    }

    /// The closing that an update has recorded. A repeated one closes nothing.
    pub fn of(updated: &AppliedUpdate) -> Option<PeriodFence> {
        let before = updated.after.closed_before;
        (before > updated.before.closed_before).then_some(PeriodFence { ledger: updated.ledger, before })
    }
}

//! Keeps transfers out of closed periods. `docs/internals/payments.md#closing-a-period` explains how a period is
//! closed.

use std::collections::BTreeMap;

use drachma_protocol::model::{Grant, LEDGERS_LIMIT, PeriodFence, Reason, Transfer};
use drachma_protocol::time::Date;

use crate::digest::DigestSum;
use crate::section::{InvalidRow, SectionRow};

/// For each ledger, the earliest effective date that the group still admits. It only rises.
#[derive(Clone, Default)]
pub(crate) struct Fences(BTreeMap<u32, Date>);

impl Fences {
    /// The fence of a ledger; 0 if it has none.
    pub(crate) fn of(&self, ledger: u32) -> Date {
        self.0.get(&ledger).copied().unwrap_or_default()
    }

    /// Rejects a transfer whose effective date is in a closed period. A transfer without one takes the group's date,
    /// which is past the fence.
    ///
    /// Call this only for an id without an outcome, so that the retry of a committed transfer still succeeds. Call it
    /// again after each wait, because the fence may have risen.
    #[inline]
    pub(crate) fn check(&self, transfer: &Transfer) -> Result<(), Reason> {
        let is_late = transfer.effective_at != Date(0) && transfer.effective_at < self.of(transfer.ledger);
        if is_late { Err(Reason::PeriodClosed) } else { Ok(()) }
    }

    /// Whether a closing of this ledger may be accepted. An accepted one cannot be taken back, so its fence is never
    /// refused, and closings that are accepted at the same time may exceed the limit.
    ///
    /// The last eighth is kept for users whose rights list their ledgers, because only the others can close
    /// thousands. `by` is `None` for a request that has passed this check before it waited.
    pub(crate) fn has_capacity_for(&self, ledger: u32, by: Option<&Grant>) -> bool {
        let is_unbounded = by.is_some_and(|by| by.user().is_some() && by.ledgers().is_none());
        let limit = if is_unbounded { LEDGERS_LIMIT / 8 * 7 } else { LEDGERS_LIMIT };
        self.0.len() < limit || self.0.contains_key(&ledger)
    }

    /// The number of ledgers that have a fence.
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Raises the fence of a ledger, unless it is that high already.
    pub(crate) fn raise(&mut self, PeriodFence { ledger, before }: PeriodFence) {
        if before > self.of(ledger) {
            self.0.insert(ledger, before);
        }
    }

    /// All fences, by ledger.
    pub(crate) fn all(&self) -> Vec<PeriodFence> {
        self.0.iter().map(|(&ledger, &before)| PeriodFence { ledger, before }).collect()
    }

    pub(crate) fn load(&mut self, PeriodFence { ledger, before }: PeriodFence) -> Result<(), InvalidRow> {
        self.0.insert(ledger, before).map_or(Ok(()), |_| Err("the fence of a ledger twice"))
    }
}

impl SectionRow for PeriodFence {
    fn digest(&self, sum: &mut DigestSum) {
        sum.row(b'F', &[self]);
    }
}

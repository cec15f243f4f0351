//! Totals the money sent to and received from other groups.

use std::collections::BTreeSet;

use drachma_protocol::message::operator::LedgerTotals;
use drachma_protocol::model::LEDGERS_LIMIT;
use drachma_protocol::wire::codec::wire_struct;

use super::Shards;
use crate::digest::DigestSum;
use crate::section::{InvalidRow, SectionRow};

/// The amounts sent and received in one ledger, and the resulting difference in the accounts; all modulo 2^128.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flow {
    /// The amount sent to other groups.
    pub(super) sent: u128,
    /// The amount received from other groups.
    pub(super) received: u128,
    /// Debits posted less credits posted.
    pub(super) difference: u128,
}
wire_struct!(Flow { sent, received, difference });

impl Flow {
    /// Asserts that the accounts' balances match the amounts sent and received.
    pub(super) fn check(&self) {
        assert_eq!(self.difference, self.sent.wrapping_sub(self.received), "money is neither created nor lost");
    }
}

impl SectionRow for (u32, Flow) {
    fn digest(&self, sum: &mut DigestSum) {
        let (ledger, Flow { sent, received, difference }) = self;
        sum.row(b'f', &[ledger, sent, received, difference]);
    }
}

impl Shards {
    /// Whether these ledgers can be added without exceeding the limit on ledgers.
    pub(crate) fn has_capacity_for(&self, ledgers: impl IntoIterator<Item = u32>) -> bool {
        let new: BTreeSet<u32> = ledgers.into_iter().filter(|ledger| !self.flows.contains_key(ledger)).collect();
        new.is_empty() || self.flows.len() + new.len() <= LEDGERS_LIMIT
    }

    /// Counts a ledger towards [`LEDGERS_LIMIT`], permanently.
    pub(crate) fn add_ledger(&mut self, ledger: u32) {
        self.flows.entry(ledger).or_default();
    }

    /// The amounts sent and received in each ledger, as totals without the accounts.
    pub(crate) fn flows(&self) -> impl Iterator<Item = LedgerTotals> {
        let totals = |(ledger, flow): (&u32, &Flow)| LedgerTotals {
            ledger: *ledger,
            sent: flow.sent,
            received: flow.received,
            ..LedgerTotals::default()
        };
        self.flows.iter().map(totals)
    }
}

/// Loads the next row of a snapshot.
pub(crate) fn load(shards: &mut Shards, (ledger, flow): (u32, Flow)) -> Result<(), InvalidRow> {
    match shards.flows.insert(ledger, flow) {
        None => Ok(()),
        Some(_) => Err("the flow of a ledger twice"),
    }
}

//! Totals the money sent to and received from other groups.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;

use drachma_protocol::message::operator::LedgerTotals;
use drachma_protocol::model::LEDGERS_LIMIT;
use drachma_protocol::wire::codec::wire_struct;

use super::Shards;
use crate::digest::DigestSum;
use crate::section::{InvalidRow, SectionRow};
use crate::users::UserNumber;

/// The amounts sent and received in one ledger, and the resulting difference in the accounts; all modulo 2^128.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flow {
    /// The amount sent to other groups.
    pub(super) sent: u128,
    /// The amount received from other groups.
    pub(super) received: u128,
    /// Debits posted less credits posted.
    pub(super) difference: u128,
    /// The user who has created the ledger's first account here; none if that came with a move or a restore.
    by: UserNumber,
}
wire_struct!(Flow { sent, received, difference; by });

impl Flow {
    /// Asserts that the accounts' balances match the amounts sent and received.
    pub(super) fn check(&self) {
        assert_eq!(self.difference, self.sent.wrapping_sub(self.received), "money is neither created nor lost");
    }
}

impl SectionRow for (u32, Flow) {
    fn digest(&self, sum: &mut DigestSum) {
        let (ledger, Flow { sent, received, difference, by }) = self;
        sum.row(b'f', &[ledger, sent, received, difference]);
        if let Some(user) = by.owner() {
            sum.row(b'l', &[ledger, user]);
        }
    }
}

impl Shards {
    /// Whether these ledgers can be added without exceeding the limit on ledgers.
    pub(crate) fn has_capacity_for(&self, ledgers: impl IntoIterator<Item = u32>) -> bool {
        let new = self.new_ledgers(ledgers);
        new.is_empty() || self.flows.len() + new.len() <= LEDGERS_LIMIT
    }

    /// Those of these ledgers in which the group has never had an account.
    pub(crate) fn new_ledgers(&self, ledgers: impl IntoIterator<Item = u32>) -> BTreeSet<u32> {
        ledgers.into_iter().filter(|ledger| !self.flows.contains_key(ledger)).collect()
    }

    /// The number of ledgers in which the group has ever had an account.
    pub(crate) fn ledger_count(&self) -> usize {
        self.flows.len()
    }

    /// The number of those that count towards a user's share.
    pub(crate) fn ledger_count_of(&self, user: UserNumber) -> usize {
        self.ledgers_by_user.used_by(user.owner())
    }

    /// As [`Shards::add_ledger`], and a new ledger counts towards a user's share.
    pub(crate) fn add_ledger_of(&mut self, ledger: u32, by: UserNumber) {
        if let Entry::Vacant(entry) = self.flows.entry(ledger) {
            entry.insert(Flow { by, ..Flow::default() });
            self.ledgers_by_user.add(by.owner(), 1);
        }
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
    shards.ledgers_by_user.add(flow.by.owner(), 1);
    match shards.flows.insert(ledger, flow) {
        None => Ok(()),
        Some(_) => Err("the flow of a ledger twice"),
    }
}

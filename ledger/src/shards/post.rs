//! Posts transfers. Nothing else changes posted balances.

use drachma_protocol::ids::{ShardId, TxnId};
use drachma_protocol::model::{Flags, PostedTransfer, Sides, Transfer};
use drachma_protocol::planted::planted;

use super::AccountRef;
use super::Shards;
use super::accounts::{AccountRow, Balances, row_mut};
use crate::history::posted::PostedRow;
use crate::users::Stamp;

/// A transfer to be posted, with references to this group's accounts.
pub(crate) struct LocalPosting {
    pub(crate) transfer: Transfer,
    pub(crate) checksum: u128,
    pub(crate) debit: Option<AccountRef>,
    pub(crate) credit: Option<AccountRef>,
    sides: Sides,
    /// Whether the row in the history is also the outcome of the transfer's id.
    is_outcome: bool,
}

impl LocalPosting {
    /// Returns `None` if neither account belongs to this group.
    pub(crate) fn new(
        transfer: Transfer,
        checksum: u128,
        places: (Option<AccountRef>, Option<AccountRef>),
    ) -> Option<LocalPosting> {
        let (debit, credit) = places;
        let sides = Sides::of(debit.is_some(), credit.is_some())?;
        Some(LocalPosting { transfer, checksum, debit, credit, sides, is_outcome: false })
    }

    /// Makes the posted row the only record of the transfer's id.
    pub(crate) fn with_outcome(self) -> LocalPosting {
        LocalPosting { is_outcome: true, ..self }
    }

    /// The shards of its accounts in this group, each once.
    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        let [debit, credit] = [self.debit, self.credit].map(|place| place.map(|place| place.shard));
        debit.into_iter().chain(credit.filter(|_| credit != debit))
    }

    pub(crate) fn places(&self) -> impl Iterator<Item = AccountRef> + use<> {
        [self.debit, self.credit].into_iter().flatten()
    }
}

impl Shards {
    /// Posts a transfer that was granted, and returns its row for the history. `transaction` is the transaction that
    /// contains the transfer, if any.
    ///
    /// # Panics
    /// If a total does not fit 128 bits.
    pub(crate) fn post(&mut self, post: &LocalPosting, stamp: Stamp, transaction: Option<TxnId>) -> PostedRow {
        const FITS: &str = "what was granted can be applied";
        let LocalPosting { transfer, sides, is_outcome, .. } = post;
        let amount = transfer.amount;
        let Shards { own, flows, .. } = self;
        let flow = flows.entry(transfer.ledger).or_default();
        if let Some(place) = post.debit {
            let row = row_mut(&mut own.0, place);
            row.balances.debits_posted = row.balances.debits_posted.checked_add(amount).expect(FITS);
            row.has_posted = true;
            flow.difference = flow.difference.wrapping_add(amount);
        }
        if let Some(place) = post.credit {
            let row = row_mut(&mut own.0, place);
            row.balances.credits_posted = row.balances.credits_posted.checked_add(amount).expect(FITS);
            row.has_posted = true;
            flow.difference = flow.difference.wrapping_sub(amount);
        }
        match sides {
            Sides::Debit => flow.sent = flow.sent.wrapping_add(amount),
            Sides::Credit => {
                planted!(Bug::ReceivedNotCounted => {}, else flow.received = flow.received.wrapping_add(amount));
            }
            Sides::Both => {}
        }
        let posted = PostedTransfer { transfer: *transfer, sides: *sides, posted_at: stamp.date, transaction };
        PostedRow { posted, is_outcome: *is_outcome, by: stamp.by, period: 0, lead: stamp.moment().lead() }
    }
}

impl AccountRow {
    /// Asserts that the account obeys its balance rules, as it must before and after each operation. An account with
    /// controls may legitimately be overdrawn, so callers check its floor themselves.
    pub(crate) fn check_rules(&self) {
        const FITS: &str = "what was granted can be applied";
        let AccountRow { flags, balances, .. } = self;
        let Balances { debits_pending, debits_posted, credits_pending, credits_posted } = balances;
        let debits = debits_posted.checked_add(*debits_pending).expect(FITS);
        let credits = credits_posted.checked_add(*credits_pending).expect(FITS);
        if flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS) && !self.is_updated {
            assert!(debits <= *credits_posted, "debits exceed credits, against the account's rules");
        }
        if flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS) {
            assert!(credits <= *debits_posted, "credits exceed debits, against the account's rules");
        }
    }
}

/// Asserts the invariants that hold after a transfer and everything that belongs to it was posted: no money is
/// created or lost, and the accounts obey their rules. `is_alone` if it is not part of a transaction.
pub(crate) fn check(shards: &Shards, post: &LocalPosting, is_alone: bool) {
    shards.flows.get(&post.transfer.ledger).expect("every posted ledger has a flow").check();
    for place in post.places() {
        let row = shards.row(place);
        row.check_rules();
        if row.is_updated && is_alone && post.debit == Some(place) {
            let account = shards.scope(None).account(place);
            assert!(
                account.overdraft() <= account.controls.overdraft_limit,
                "a transfer takes an account below its floor"
            );
        }
    }
}

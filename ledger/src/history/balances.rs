//! Account balance histories: one row per change, in posting order.

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{BalancesAt, Transfer};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{Encode, encode_array_len, wire_struct};

use super::attribute::{Attribute, effective};
use super::linked::HistoryLog;
use super::row_owners::RowOrigin;
use super::{History, count_row_of};
use crate::lsm::attribute_index::Indexed;

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct AccountTotals {
    debits_pending: u128,
    debits_posted: u128,
    credits_pending: u128,
    credits_posted: u128,
}
wire_struct!(AccountTotals { debits_pending, debits_posted, credits_pending, credits_posted });

/// What one transfer does to one side of an account.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BalanceChange {
    pub(crate) is_debit: bool,
    /// The increase of the pending amount.
    pub(crate) reserved: u128,
    /// The decrease of the pending amount.
    pub(crate) released: u128,
    /// The increase of the posted amount.
    pub(crate) posted: u128,
}
wire_struct!(BalanceChange { is_debit, reserved, released, posted });

/// The transfer behind a change, as far as a statement shows it.
#[derive(Clone, Copy)]
pub(crate) struct BalanceCause {
    /// The transfer's other account.
    pub(crate) other: AccountId,
    pub(crate) code: u16,
    /// The transaction that made the change; `None` for a separate transfer.
    pub(crate) transaction: Option<TxnId>,
    pub(crate) effective_at: Date,
}
wire_struct!(BalanceCause { other, code; transaction, effective_at });

impl BalanceCause {
    /// For the debit or the credit account of a transfer.
    pub(crate) fn of(transfer: &Transfer, is_debit: bool, transaction: Option<TxnId>) -> BalanceCause {
        let other = if is_debit { transfer.credit } else { transfer.debit };
        BalanceCause { other, code: transfer.code, transaction, effective_at: transfer.effective_at }
    }
}

/// The totals of an account after a change, and the change itself: a statement adds up the changes of its period.
#[derive(Clone, Copy)]
pub(crate) struct BalanceRow {
    pub(crate) after: BalancesAt,
    pub(crate) change: BalanceChange,
    pub(crate) cause: BalanceCause,
    /// The number of the [ownership period](super::row_owners::OwnershipPeriod) that imported it; 0 if it was written
    /// here.
    pub(crate) period: u64,
    /// Its timestamp, as the [distance](drachma_protocol::time::Moment::lead) from its date.
    pub(crate) lead: u64,
}
wire_struct!(BalanceRow { after, change, cause, period, lead });

impl BalanceRow {
    pub(crate) fn origin(&self, position: u64) -> RowOrigin {
        RowOrigin { log: HistoryLog::Balances, position, period: self.period }
    }

    pub(super) fn digest(&self, position: u64) -> u128 {
        self.hashed(position, &mut Vec::with_capacity(256)).0
    }

    /// Its digest, and its encoding within `out`, which must be empty.
    fn hashed<'a>(&self, position: u64, out: &'a mut Vec<u8>) -> (u128, &'a [u8]) {
        encode_array_len(out, 2);
        position.encode(out);
        let start = out.len();
        self.encode(out);
        let end = out.len();
        out.push(b'b');
        (xxhash_rust::xxh3::xxh3_128(out), &out[start..end])
    }
}

impl History {
    /// Records the balances of an account after a change.
    pub(crate) fn push_balances(&mut self, row: BalanceRow) {
        count_row_of(self, row.after.account, row.origin(self.balances.len()));
        self.balances.push_hashed(&row, BalanceRow::hashed);
    }
}

/// Adds a row that arrives with its account.
pub(crate) fn import(history: &mut History, row: BalanceRow) {
    history.push_balances(row);
}

// Totals saturate, because a statement takes them from the client's cursor.
impl AccountTotals {
    pub(crate) fn of(row: &BalancesAt) -> AccountTotals {
        let BalancesAt { debits_pending, debits_posted, credits_pending, credits_posted, .. } = *row;
        AccountTotals { debits_pending, debits_posted, credits_pending, credits_posted }
    }

    pub(crate) fn posted(debits_posted: u128, credits_posted: u128) -> AccountTotals {
        AccountTotals { debits_posted, credits_posted, ..AccountTotals::default() }
    }

    /// A row with these totals instead of its own.
    pub(crate) fn in_row(self, row: BalancesAt) -> BalancesAt {
        let AccountTotals { debits_pending, debits_posted, credits_pending, credits_posted } = self;
        BalancesAt { debits_pending, debits_posted, credits_pending, credits_posted, ..row }
    }

    pub(crate) fn with(mut self, change: &BalanceChange) -> AccountTotals {
        let (pending, posted) = self.side(change);
        *pending = pending.saturating_sub(change.released).saturating_add(change.reserved);
        *posted = posted.saturating_add(change.posted);
        self
    }

    pub(crate) fn without(mut self, change: &BalanceChange) -> AccountTotals {
        let (pending, posted) = self.side(change);
        *pending = pending.saturating_sub(change.reserved).saturating_add(change.released);
        *posted = posted.saturating_sub(change.posted);
        self
    }

    fn side(&mut self, change: &BalanceChange) -> (&mut u128, &mut u128) {
        if change.is_debit {
            (&mut self.debits_pending, &mut self.debits_posted)
        } else {
            (&mut self.credits_pending, &mut self.credits_posted)
        }
    }
}

impl Indexed for BalanceRow {
    type Attribute = Attribute;

    fn attributes(&self) -> impl Iterator<Item = Attribute> {
        [Attribute::Account(self.after.account)].into_iter()
    }

    fn date(&self) -> Date {
        self.after.at
    }

    fn effective(&self) -> Date {
        effective(self.cause.effective_at, self.after.at)
    }

    fn id_in(_: &[u8]) -> Option<TxnId> {
        None
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::TransferId;
    use drachma_protocol::wire::codec::to_vec;

    use super::*;

    #[test]
    fn the_digest_of_a_row_covers_its_position_its_encoding_and_a_letter() {
        let after = BalancesAt {
            account: AccountId(7),
            transfer: TransferId(u128::MAX),
            at: Date(300),
            debits_pending: 1,
            debits_posted: 2,
            credits_pending: 3,
            credits_posted: 4,
        };
        let change = BalanceChange { is_debit: true, reserved: 0, released: 0, posted: 2 };
        let row =
            BalanceRow { after, change, cause: BalanceCause::of(&Transfer::default(), true, None), period: 0, lead: 5 };
        for position in [0, 127, 128, 1 << 40] {
            let digest = xxhash_rust::xxh3::xxh3_128(&[to_vec(&(position, &row)), vec![b'b']].concat());
            assert_eq!(row.hashed(position, &mut Vec::new()), (digest, &to_vec(&row)[..]));
        }
    }
}

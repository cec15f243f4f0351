//! Records the balance history of accounts that have it enabled.
//!
//! The transfers of a transaction take effect together, by their net effect, but each has its own row. The rows of an
//! account are ordered so that each of them obeys its rule: money arrives before it leaves.

use drachma_protocol::ids::{TransferId, TxnId};
use drachma_protocol::model::{Account, BalancesAt, Flags, PendingRef, Transfer};
use smallvec::SmallVec;

use crate::history::balances::{AccountTotals, BalanceCause, BalanceChange, BalanceRow};
use crate::shards::post::LocalPosting;
use crate::shards::scope::ShardScope;
use crate::shards::{AccountRef, Shards};
use crate::state::LedgerState;
use crate::users::Stamp;

/// The changes of one operation or transaction to accounts that store their balances.
#[derive(Default)]
pub(super) struct BalanceLegs {
    legs: SmallVec<Leg, 2>,
    /// `None` for a separate transfer.
    transaction: Option<TxnId>,
}

struct Leg {
    place: AccountRef,
    transfer: TransferId,
    change: BalanceChange,
    cause: BalanceCause,
    /// Whether the account's rule limits this side. Without a rule, debits count as limited.
    is_limited: bool,
}

impl BalanceLegs {
    /// An empty list for the changes of a transaction.
    pub(super) fn for_transaction(transaction: TxnId) -> BalanceLegs {
        BalanceLegs { legs: SmallVec::new(), transaction: Some(transaction) }
    }

    /// Adds a change of both sides of a transfer, as far as they are in the scope.
    fn add(&mut self, scope: ShardScope<'_>, transfer: &Transfer, amounts: [u128; 3]) {
        self.add_at(scope.shards, scope.account_refs(transfer.debit, transfer.credit), transfer, amounts);
    }

    fn add_at(
        &mut self,
        shards: &Shards,
        (debit, credit): (Option<AccountRef>, Option<AccountRef>),
        transfer: &Transfer,
        [reserved, released, posted]: [u128; 3],
    ) {
        for (place, is_debit) in [(debit, true), (credit, false)] {
            let Some(place) = place else { continue };
            let flags = shards.row(place).flags;
            if !flags.has(Flags::HISTORY) {
                continue;
            }
            let is_limited = is_debit != flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS);
            let change = BalanceChange { is_debit, reserved, released, posted };
            let cause = BalanceCause::of(transfer, is_debit, self.transaction);
            self.legs.push(Leg { place, transfer: transfer.id, change, cause, is_limited });
        }
    }

    /// Adds a transfer that is posted at once.
    pub(super) fn posting(&mut self, shards: &Shards, LocalPosting { transfer, debit, credit, .. }: &LocalPosting) {
        self.add_at(shards, (*debit, *credit), transfer, [0, 0, transfer.amount]);
    }

    pub(super) fn reserve(&mut self, scope: ShardScope<'_>, transfer: &Transfer) {
        self.add(scope, transfer, [transfer.amount, 0, 0]);
    }

    /// Adds the end of a pending transfer, with the transfer that is posted instead, if any.
    pub(super) fn end(&mut self, scope: ShardScope<'_>, named: PendingRef, posted: Option<&Transfer>) {
        let Some(row) = scope.pending(named) else { return };
        let reserved = &row.pending.transfer;
        self.add(scope, posted.unwrap_or(reserved), [0, reserved.amount, posted.map_or(0, |posted| posted.amount)]);
    }

    /// Writes the rows. All changes must have taken effect.
    pub(super) fn write(mut self, state: &mut LedgerState, stamp: Stamp) {
        let at = stamp.date;
        let lead = stamp.moment().lead();
        // Order each account's legs so that no row breaks its rule: first the unlimited side, then the releases on the
        // limited side, then its increases.
        self.legs.sort_by_key(|leg| (leg.place, leg.is_limited, leg.change.released == 0));
        for legs in self.legs.chunk_by(|one, other| one.place == other.place) {
            let Account { id: account, debits_pending, debits_posted, credits_pending, credits_posted, .. } =
                state.shards.scope(None).account(legs[0].place);
            let transfer = TransferId(0);
            let last =
                BalancesAt { account, transfer, at, debits_pending, debits_posted, credits_pending, credits_posted };

            // Undo all legs to get the totals from before, then redo them one row at a time.
            let mut totals = legs.iter().rfold(AccountTotals::of(&last), |totals, leg| totals.without(&leg.change));
            for Leg { transfer, change, cause, .. } in legs {
                totals = totals.with(change);
                let after = totals.in_row(BalancesAt { transfer: *transfer, ..last });
                state.history.push_balances(BalanceRow { after, change: *change, cause: *cause, period: 0, lead });
            }
            assert_eq!(totals, AccountTotals::of(&last), "an account's rows add up to its totals");
        }
    }
}

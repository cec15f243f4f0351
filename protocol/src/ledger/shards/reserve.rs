//! Begins and ends pending transfers, and changes pending balances.

use std::collections::BTreeMap;

use super::pending::{PendingRow, SnapshotRow};
use super::post::sides;
use super::scope::Scope;
use super::{AccountRef, Shards};
use crate::ids::{AccountId, TxnId};
use crate::ledger::section::Fault;
use crate::ledger::users::Stamp;
use crate::model::{
    Action, Flags, Operation, Pend, PendingRef, PendingState, PendingTransfer, Reason, Sides, Transaction, Transfer,
};
use crate::planted::{Bug, planted};
use crate::time::Date;

impl Shards {
    /// Reserves an amount that was granted at these accounts, debit and credit, at the date `made_at`. Returns the changed
    /// accounts.
    ///
    /// # Panics
    /// If a total does not fit 128 bits, or the pending transfer already exists.
    pub(crate) fn begin_pending(
        &mut self,
        pend: &Pend,
        (debit, credit): (Option<AccountRef>, Option<AccountRef>),
        Stamp { date: made_at, by }: Stamp,
        today: Date,
    ) -> [Option<AccountRef>; 2] {
        const FITS: &str = "what was granted can be applied";
        let Pend { transfer, timeout } = *pend;
        let Some(sides) = sides(debit, credit) else { return [None; 2] };
        if let Some(place) = debit {
            let account = self.row_mut(place);
            account.balances.debits_pending = account.balances.debits_pending.checked_add(transfer.amount).expect(FITS);
        }
        if let Some(place) = credit {
            let account = self.row_mut(place);
            account.balances.credits_pending =
                account.balances.credits_pending.checked_add(transfer.amount).expect(FITS);
        }
        let state = PendingState::Open;
        // `made_at` may come from another group's clock, which may be far ahead of this one's.
        let begun = made_at.min(today);
        let expires_at = timeout.filter(|_| sides != Sides::Credit).map(|timeout| begun + timeout);
        let ended_at = None;
        let pending = PendingTransfer { transfer, sides, made_at, timeout, expires_at, state, ended_at, posted: 0 };
        self.pending.insert(TxnId::from(&transfer), PendingRow { pending, look_at: expires_at, by });
        [debit, credit]
    }

    /// Releases the amount of a pending transfer, and records how and when it ended. Returns the changed accounts. The
    /// caller must post the posted part.
    ///
    /// # Panics
    /// If it is not open.
    pub(crate) fn end_pending(
        &mut self,
        txn: TxnId,
        state: PendingState,
        posted: u128,
        date: Date,
    ) -> [Option<AccountRef>; 2] {
        const HELD: &str = "what is released was reserved";
        let PendingTransfer { transfer: Transfer { debit, credit, amount, .. }, sides, .. } =
            self.pending.get(txn).expect("only an existing pending transfer can end").pending;
        let (debit, credit) = self.scope(None).places(debit, credit);
        let (debit, credit) = (debit.filter(|_| sides != Sides::Credit), credit.filter(|_| sides != Sides::Debit));
        let amount = planted!(Bug::RestHeld => if posted > 0 { posted } else { amount }, else amount);
        if let Some(place) = debit {
            let account = self.row_mut(place);
            account.balances.debits_pending = account.balances.debits_pending.checked_sub(amount).expect(HELD);
        }
        if let Some(place) = credit {
            let account = self.row_mut(place);
            account.balances.credits_pending = account.balances.credits_pending.checked_sub(amount).expect(HELD);
        }
        self.pending.end(txn, state, posted, date);
        [debit, credit]
    }

    /// Closes or reopens an account.
    pub(crate) fn switch_account(&mut self, place: AccountRef, close: bool) {
        let flags = &mut self.row_mut(place).flags;
        *flags = if close { flags.with(Flags::CLOSED) } else { flags.without(Flags::CLOSED) };
    }
}

/// Postpones handling the expiry of a pending transfer that could not end yet.
pub(crate) fn look_again(shards: &mut Shards, position: u64, date: Date) {
    shards.pending.look_at(position, date);
}

/// Whether a transaction's pending transfers can be begun or ended here. Checked when the transaction votes, or
/// runs at once, with its locks free. Not repeated after a yes vote, because time passes.
pub(crate) fn check_pending_transfers(scope: Scope<'_>, transaction: &Transaction, today: Date) -> Result<(), Reason> {
    transaction.operations.iter().try_for_each(|operation| match operation {
        Operation::Post(post) => check_ending(scope, post.named(), post.amount, Some(today)),
        Operation::Void(void) => check_ending(scope, void.named(), None, Some(today)),
        // The debit account's group decides about the id; in any case there is only one row.
        Operation::Pend(pend) if scope.shards.pending.get(TxnId::from(&pend.transfer)).is_some() => {
            Err(Reason::IdConflict)
        }
        _ => Ok(()),
    })
}

/// Like [`check_pending_transfers`], for any action.
pub(crate) fn check_action(scope: Scope<'_>, action: &Action, today: Date) -> Result<(), Reason> {
    match action {
        Action::Transfer(_) => Ok(()),
        Action::Transaction(transaction) => check_pending_transfers(scope, transaction, today),
        // No date, because it has expired.
        Action::Expire(expire) => check_ending(scope, expire.named(), None, None),
    }
}

/// `now` is the date at which it must not have expired.
fn check_ending(scope: Scope<'_>, named: PendingRef, amount: Option<u128>, now: Option<Date>) -> Result<(), Reason> {
    if ![named.txn.first, named.credit].into_iter().any(|account| scope.lookup(account).is_own()) {
        return Ok(()); // It belongs to other groups.
    }
    let row = scope.shards.pending.get(named.txn).ok_or(Reason::PendingNotFound)?;
    let Transfer { credit, amount: reserved, .. } = row.pending.transfer;
    if credit != named.credit {
        return Err(Reason::PendingDifferentAccounts);
    }
    let state = row.pending.state;
    let refusal = planted!(
        Bug::VoidedTwice => state.refusal().filter(|_| state != PendingState::Voided),
        else state.refusal()
    );
    if let Some(reason) = refusal {
        return Err(reason);
    }
    if planted!(Bug::PostedAfterExpiry => false, else now.is_some_and(|now| row.is_over(now))) {
        return Err(Reason::PendingExpired);
    }
    match amount {
        Some(0) => Err(Reason::ZeroAmount),
        Some(amount) if amount > reserved => Err(Reason::ExceedsPendingAmount),
        _ => Ok(()),
    }
}

/// Loads the next row of a snapshot.
pub(crate) fn load(shards: &mut Shards, (pending, look_at, by): SnapshotRow) -> Result<(), Fault> {
    let transfer = pending.transfer;
    let (debit, credit) = shards.scope(None).places(transfer.debit, transfer.credit);
    let mut here = [debit, credit].into_iter().flatten();
    let same_ledger = here.all(|place| shards.row(place).ledger == transfer.ledger);
    if sides(debit, credit) != Some(pending.sides) || !same_ledger {
        return Err("a pending transfer of accounts that are not here, or of another ledger");
    }
    let row = PendingRow { pending, look_at, by };
    if look_at.is_some() != (row.is_open() && pending.expires_at.is_some()) {
        return Err("a pending transfer that is to be looked at and does not end by itself, or the reverse");
    }
    if row.is_open() != pending.ended_at.is_none() {
        return Err("a pending transfer that has ended and is open, or the reverse");
    }
    if pending.posted > transfer.amount {
        return Err("a pending transfer of which more was posted than reserved");
    }
    let txn = TxnId::from(&transfer);
    if shards.pending.get(txn).is_some() {
        return Err("a pending transfer twice");
    }
    shards.pending.insert(txn, row);
    Ok(())
}

/// Whether each account's pending balances equal the amounts of its open pending transfers.
pub(crate) fn is_pending_what_is_held(shards: &Shards) -> bool {
    let mut held: BTreeMap<AccountId, (u128, u128)> = BTreeMap::new();
    for row in shards.pending.from(0).filter(|row| row.is_open()) {
        let PendingTransfer { transfer, sides, .. } = row.pending;
        let none = (0, 0);
        let debit = (transfer.debit, if sides == Sides::Credit { none } else { (transfer.amount, 0) });
        let credit = (transfer.credit, if sides == Sides::Debit { none } else { (0, transfer.amount) });
        for (account, (debits, credits)) in [debit, credit].into_iter().filter(|(_, amounts)| *amounts != none) {
            let sums = held.entry(account).or_default();
            let (Some(debits), Some(credits)) = (sums.0.checked_add(debits), sums.1.checked_add(credits)) else {
                return false;
            };
            *sums = (debits, credits);
        }
    }
    let accounts = shards.accounts_from(AccountRef::default()).map(|(_, row)| row);
    let pending = |(debits, credits): &(u128, u128)| *debits > 0 || *credits > 0;
    let mut amounts =
        accounts.map(|account| (account.id, (account.balances.debits_pending, account.balances.credits_pending)));
    amounts.all(|(account, amounts)| held.remove(&account) == Some(amounts).filter(pending)) && held.is_empty()
}

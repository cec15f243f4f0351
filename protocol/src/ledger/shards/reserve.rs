//! Reserves and releases the amounts of pending transfers.

use std::collections::BTreeMap;

use super::accounts::{Lookup, Residence};
use super::pending::{PendingRow, PendingTransfers, Side, SnapshotRow};
use super::scope::Scope;
use super::{AccountRef, Shards};
use crate::ids::{AccountId, ShardId, TxnId};
use crate::ledger::section::Fault;
use crate::ledger::users::Stamp;
use crate::model::{
    Action, Flags, Operation, Pend, PendingRef, PendingState, PendingTransfer, Reason, Sides, Transaction, Transfer,
};
use crate::placement::Share;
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
        Stamp { date: made_at, by, .. }: Stamp,
        today: Date,
    ) -> [Option<AccountRef>; 2] {
        const FITS: &str = "what was granted can be applied";
        let Pend { transfer, timeout } = *pend;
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
        for (shard, sides) in rows(debit, credit) {
            let (expires_at, ended_at) =
                (timeout.filter(|_| sides != Sides::Credit).map(|timeout| begun + timeout), None);
            let pending = PendingTransfer { transfer, sides, made_at, timeout, expires_at, state, ended_at, posted: 0 };
            change(self, shard, |rows| rows.insert(PendingRow { pending, look_at: expires_at, by, is_gone: false }));
        }
        [debit, credit]
    }

    /// Releases the amount of a pending transfer on the `listed` shards, and records how and when it ended. Returns the
    /// changed accounts. The caller must post the posted part.
    ///
    /// # Panics
    /// If it is not open.
    pub(crate) fn end_pending(
        &mut self,
        named: PendingRef,
        listed: Option<Share<'_>>,
        (state, posted): (PendingState, u128),
        date: Date,
    ) -> [Option<AccountRef>; 2] {
        const HELD: &str = "what is released was reserved";
        let scope = self.scope(listed);
        let Transfer { debit, credit, amount, .. } =
            scope.pending(named).expect("only an existing pending transfer can end").pending.transfer;
        let (debit, credit) = scope.places(debit, credit);
        let amount = planted!(Bug::RestHeld => if posted > 0 { posted } else { amount }, else amount);
        if let Some(place) = debit {
            let account = self.row_mut(place);
            account.balances.debits_pending = account.balances.debits_pending.checked_sub(amount).expect(HELD);
        }
        if let Some(place) = credit {
            let account = self.row_mut(place);
            account.balances.credits_pending = account.balances.credits_pending.checked_sub(amount).expect(HELD);
        }
        for (place, side) in [(debit, Side::Debit), (credit, Side::Credit)] {
            let end = |rows: &mut PendingTransfers| rows.end((named.txn, side), state, posted, date);
            if place.is_some_and(|place| change(self, place.shard, end)) {
                break; // The accounts share a row.
            }
        }
        [debit, credit]
    }

    /// Closes or reopens an account.
    pub(crate) fn switch_account(&mut self, place: AccountRef, close: bool) {
        let flags = &mut self.row_mut(place).flags;
        *flags = if close { flags.with(Flags::CLOSED) } else { flags.without(Flags::CLOSED) };
    }
}

/// The shards that have a row of a pending transfer between these accounts, each with its sides.
fn rows(debit: Option<AccountRef>, credit: Option<AccountRef>) -> impl Iterator<Item = (ShardId, Sides)> {
    let rows = match (debit.map(|place| place.shard), credit.map(|place| place.shard)) {
        (Some(debit), Some(credit)) if debit == credit => [Some((debit, Sides::Both)), None],
        (debit, credit) => [debit.map(|shard| (shard, Sides::Debit)), credit.map(|shard| (shard, Sides::Credit))],
    };
    rows.into_iter().flatten()
}

/// Changes the pending transfers of a shard, and with them the date at which it is due.
pub(super) fn change<R>(shards: &mut Shards, shard: ShardId, change: impl FnOnce(&mut PendingTransfers) -> R) -> R {
    let rows = &mut shards.own.get_mut(shard).expect("only pending transfers of this group change").pending;
    let before = rows.next_due();
    let result = change(rows);
    if rows.next_due() != before {
        before.map(|date| shards.due.remove(&(date, shard)));
        shards.due.extend(rows.next_due().map(|date| (date, shard)));
    }
    result
}

/// A pending transfer whose expiry has to be handled.
pub(crate) struct Due {
    /// Since when.
    pub(crate) date: Date,
    /// Its row in the shard of the debit account.
    pub(crate) pending: PendingTransfer,
    shard: ShardId,
    position: u64,
}

/// The date of the next expiry.
pub(crate) fn next_due(shards: &Shards) -> Option<Date> {
    shards.due.first().map(|(date, _)| *date)
}

/// A pending transfer whose expiry has to be handled by now.
pub(crate) fn due(shards: &Shards, now: Date) -> Option<Due> {
    let (_, shard) = *shards.due.first()?;
    let (date, position, pending) = shards.own.get(shard).expect("a shard that is due is here").pending.due(now)?;
    Some(Due { date, pending, shard, position })
}

/// Postpones handling the expiry of a pending transfer that could not end yet.
pub(crate) fn look_again(shards: &mut Shards, due: &Due, date: Date) {
    change(shards, due.shard, |rows| rows.look_at(due.position, date));
}

/// A pending transfer as clients see it: with all its sides in this group, and its expiry if the debit account is here.
pub(crate) fn shown(shards: &Shards, row: &PendingRow) -> PendingTransfer {
    let (transfer, scope) = (row.pending.transfer, shards.scope(None));
    let of = |account, side| scope.pending_at(account)?.get(TxnId::from(&transfer), side).map(|row| row.pending);
    match (of(transfer.debit, Side::Debit), of(transfer.credit, Side::Credit)) {
        // They differ after one has arrived, while the other still awaits a decision.
        (Some(debit), Some(credit)) if debit.state == credit.state => PendingTransfer { sides: Sides::Both, ..debit },
        _ => row.pending,
    }
}

/// Whether a transaction's pending transfers can be begun or ended here. Checked when the transaction votes, or
/// runs at once, with its locks free. Not repeated after a yes vote, because time passes.
pub(crate) fn check_pending_transfers(scope: Scope<'_>, transaction: &Transaction, today: Date) -> Result<(), Reason> {
    transaction.operations.iter().try_for_each(|operation| match operation {
        Operation::Post(post) => check_ending(scope, post.named(), post.amount, Some(today)),
        Operation::Void(void) => check_ending(scope, void.named(), None, Some(today)),
        // The debit account's group decides about the id; in any case a shard has no second one under it. A row of another
        // ledger at the credit account must not show: the debit account has that ledger, too, so its group votes no.
        Operation::Pend(Pend { transfer, .. }) => {
            let row = |account| scope.pending_at(account)?.any(TxnId::from(transfer));
            let at_credit = row(transfer.credit).filter(|row| row.pending.transfer.ledger == transfer.ledger);
            if row(transfer.debit).or(at_credit).is_some() { Err(Reason::IdConflict) } else { Ok(()) }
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
    let row = scope.pending(named).ok_or(Reason::PendingNotFound)?;
    let Transfer { credit, amount: reserved, .. } = row.pending.transfer;
    if credit != named.credit {
        // Without the debit account, this group has checked the user's rights for neither account of the row.
        let is_checked = scope.lookup(named.txn.first).is_own();
        return Err(if is_checked { Reason::PendingDifferentAccounts } else { Reason::PendingNotFound });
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
pub(crate) fn load(shards: &mut Shards, (shard, row): SnapshotRow) -> Result<(), Fault> {
    let fits = |place: AccountRef| place.shard == shard && shards.row(place).ledger == row.pending.transfer.ledger;
    let is_here = |(_, account)| matches!(shards.lookup(account), Lookup::Local(place) if fits(place));
    if !shards.own.has(shard) || !row.sides().all(is_here) {
        return Err("a pending transfer of accounts that are not here, or of another ledger");
    }
    change(shards, shard, |rows| rows.load(rows.len(), row))
}

/// Whether each account's pending balances equal the amounts of its open pending transfers.
pub(crate) fn is_pending_what_is_held(shards: &Shards) -> bool {
    let mut held: BTreeMap<AccountId, (u128, u128)> = BTreeMap::new();
    for row in shards.own.pending().flat_map(|rows| rows.from(0)).filter(|row| row.is_open()) {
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
    let accounts = accounts.filter(|row| row.residence != Residence::Departed);
    let pending = |(debits, credits): &(u128, u128)| *debits > 0 || *credits > 0;
    let mut amounts =
        accounts.map(|account| (account.id, (account.balances.debits_pending, account.balances.credits_pending)));
    amounts.all(|(account, amounts)| held.remove(&account) == Some(amounts).filter(pending)) && held.is_empty()
}

//! Reserves and releases the amounts of pending transfers.

use std::collections::BTreeMap;
use std::sync::Arc;

use drachma_protocol::ids::{AccountId, ShardId, TxnId};
use drachma_protocol::model::{
    AccountClosure, Action, Flags, Operation, PendingRef, PendingState, PendingTransfer, PlaceHold, Reason, Rejection,
    RejectionCause, Sides, Transaction, Transfer,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::Date;

use super::accounts::{AccountLookup, Residence};
use super::controls::check_closing;
use super::pending::{HoldSide, PendingRow, PendingTransfers, SharedHoldFields, SnapshotRow};
use super::scope::ShardScope;
use super::{AccountRef, Shards};
use crate::history::{History, transitions};
use crate::section::InvalidRow;
use crate::users::{Stamp, UserNumber};

impl Shards {
    /// Reserves an amount that was granted at these accounts, debit and credit. Returns the pending transfer, with its
    /// sides in this group, unless it has none.
    ///
    /// # Panics
    /// If a total does not fit 128 bits, or the pending transfer already exists.
    pub(crate) fn begin_pending(
        &mut self,
        hold: &PlaceHold,
        (debit, credit): (Option<AccountRef>, Option<AccountRef>),
        Stamp { date: made_at, by, txn: begun_by, .. }: Stamp,
        today: Date,
    ) -> Option<PendingTransfer> {
        const FITS: &str = "what was granted can be applied";
        let PlaceHold { transfer, timeout } = *hold;
        if let Some(place) = debit {
            let account = self.row_mut(place);
            account.balances.debits_pending = account.balances.debits_pending.checked_add(transfer.amount).expect(FITS);
        }
        if let Some(place) = credit {
            let account = self.row_mut(place);
            account.balances.credits_pending =
                account.balances.credits_pending.checked_add(transfer.amount).expect(FITS);
        }

        let whole = PendingTransfer {
            transfer,
            sides: Sides::Both,
            made_at,
            timeout,
            // `made_at` may come from another group's clock, which may be far ahead of this one's.
            expires_at: timeout.map(|timeout| made_at.min(today) + timeout),
            state: PendingState::Open,
            ended_at: None,
            posted: 0,
            begun_by,
            ended_by: None,
        };

        // Insert a row into each shard involved. The second row shares the common fields of the first.
        let mut shared: Option<Arc<SharedHoldFields>> = None;
        for (shard, sides) in rows(debit, credit) {
            let pending = whole.with_sides(sides);
            change(self, shard, |rows| {
                rows.next_shared = shared.take().or_else(|| rows.next_shared.take());
                rows.insert(PendingRow { pending, due_at: pending.expires_at, by });
                shared.clone_from(&rows.next_shared);
            });
        }
        Some(whole.with_sides(Sides::of(debit.is_some(), credit.is_some())?))
    }

    /// Releases the amount of a pending transfer at these accounts, debit and credit, and removes its rows. Returns how
    /// it has ended, with its sides in this group. The caller must post the posted part.
    ///
    /// # Panics
    /// If it is not open there.
    pub(crate) fn end_pending(
        &mut self,
        txn: TxnId,
        (debit, credit): (Option<AccountRef>, Option<AccountRef>),
        (state, posted): (PendingState, u128),
        stamp: Stamp,
    ) -> PendingTransfer {
        const HELD: &str = "what is released was reserved";
        assert!(state != PendingState::Open, "a pending transfer ends in another state");
        assert!(posted == 0 || state == PendingState::Posted, "only posting it posts an amount");

        let mut remove =
            |place: Option<AccountRef>, side| Some(change(self, place?.shard, |rows| rows.remove(txn, side)));
        let at_debit = remove(debit, HoldSide::Debit);
        let is_shared = at_debit.as_ref().is_some_and(|row| row.pending.sides == Sides::Both);
        let at_credit = if is_shared { None } else { remove(credit, HoldSide::Credit) };
        let open = at_debit.or(at_credit).expect("a pending transfer ends at an account of this group").pending;
        assert!(posted <= open.transfer.amount, "at most the reserved amount is posted");

        let amount = open.transfer.amount;
        let amount = planted!(Bug::RestHeld => if posted > 0 { posted } else { amount }, else amount);
        if let Some(place) = debit {
            let account = self.row_mut(place);
            account.balances.debits_pending = account.balances.debits_pending.checked_sub(amount).expect(HELD);
        }
        if let Some(place) = credit {
            let account = self.row_mut(place);
            account.balances.credits_pending = account.balances.credits_pending.checked_sub(amount).expect(HELD);
        }

        let sides = Sides::of(debit.is_some(), credit.is_some()).unwrap_or(open.sides);
        let ended_at = Some(stamp.date);
        let ended_by = (state != PendingState::Expired).then_some(stamp.txn);
        PendingTransfer { sides, state, posted, ended_at, ended_by, ..open }
    }

    /// Closes or reopens an account. Returns the change, unless the account was so already.
    pub(crate) fn set_account_closed(&mut self, place: AccountRef, is_closed: bool) -> Option<AccountClosure> {
        let row = self.row_mut(place);
        let was_closed = row.flags.has(Flags::CLOSED);
        row.flags = if is_closed { row.flags.with(Flags::CLOSED) } else { row.flags.without(Flags::CLOSED) };
        (was_closed != is_closed).then_some(AccountClosure { account: row.id, ledger: row.ledger, is_closed })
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
    let sides = rows.sides();
    let result = change(rows);
    shards.accounts.hold_sides = shards.accounts.hold_sides + rows.sides() - sides;
    if rows.next_due() != before {
        if let Some(date) = before {
            shards.due.remove(&(date, shard));
        }
        shards.due.extend(rows.next_due().map(|date| (date, shard)));
    }
    result
}

/// The number of sides of open pending transfers: two for each within the group.
pub(crate) fn open_sides(shards: &Shards) -> u64 {
    shards.accounts.hold_sides
}

/// The number of sides of open pending transfers that a user has reserved. Visits every shard.
pub(crate) fn open_sides_of(shards: &Shards, user: UserNumber) -> usize {
    shards.own.pending().map(|rows| rows.sides_of(user)).sum()
}

/// How many more sides of holds a transaction begins in a scope than it ends there.
pub(crate) fn added_sides(scope: ShardScope<'_>, transaction: &Transaction) -> u64 {
    let sides = |debit, credit| i64::from(scope.applies_side_of(debit)) + i64::from(scope.applies_side_of(credit));
    let change = |operation: &Operation| match operation {
        Operation::Hold(PlaceHold { transfer, .. }) => sides(transfer.debit, transfer.credit),
        Operation::Capture(capture) => -sides(capture.debit, capture.credit),
        Operation::Release(release) => -sides(release.debit, release.credit),
        _ => 0,
    };
    transaction.operations.iter().map(change).sum::<i64>().max(0) as u64
}

/// The ledger with the most open pending transfers.
pub(crate) fn busiest_ledger(shards: &Shards) -> Option<u32> {
    let mut sides = BTreeMap::<u32, u64>::new();
    for (ledger, held) in shards.own.pending().flat_map(PendingTransfers::held) {
        *sides.entry(*ledger).or_default() += held.sides;
    }
    sides.into_iter().max_by_key(|(_, sides)| *sides).map(|(ledger, _)| ledger)
}

/// A pending transfer whose expiry has to be handled.
pub(crate) struct DueHold {
    pub(crate) date: Date,
    /// Its row in the shard of the debit account.
    pub(crate) pending: PendingTransfer,
    shard: ShardId,
    position: u32,
}

pub(crate) fn next_due(shards: &Shards) -> Option<Date> {
    first_due(shards).map(|(date, _)| date)
}

/// The date and shard of the next expiry. The last date means never: dates saturate, so [`postpone_expiry`] could not
/// postpone it.
fn first_due(shards: &Shards) -> Option<(Date, ShardId)> {
    shards.due.first().copied().filter(|(date, _)| date.0 < u64::MAX)
}

/// A pending transfer whose expiry has to be handled by now.
pub(crate) fn due(shards: &Shards, now: Date) -> Option<DueHold> {
    let (_, shard) = first_due(shards)?;
    let (date, position, pending) = shards.own.get(shard).expect("a shard that is due is here").pending.due(now)?;
    Some(DueHold { date, pending, shard, position })
}

/// Postpones handling the expiry of a pending transfer that could not end yet.
pub(crate) fn postpone_expiry(shards: &mut Shards, due: &DueHold, date: Date) {
    change(shards, due.shard, |rows| rows.set_due_at(due.position, date));
}

/// A pending transfer at one of its accounts in a scope, open or ended.
pub(crate) fn at_account(
    scope: ShardScope<'_>,
    history: &History,
    txn: TxnId,
    account: AccountId,
) -> Option<PendingTransfer> {
    let open = scope.pending_at(account)?.get(txn, HoldSide::of(txn, account)).map(|row| row.pending);
    open.or_else(|| transitions::ended_hold(history, txn, |other| other == account))
}

/// Checks that a transaction can create and end its holds here, and close its periods.
///
/// This runs when the transaction votes or executes, with its locks free. It must not be repeated after a yes vote,
/// because a hold may have expired since.
pub(crate) fn check_pending_transfers(
    scope: ShardScope<'_>,
    history: &History,
    transaction: &Transaction,
    today: Date,
) -> Result<(), Rejection> {
    let check = |operation: &Operation| match operation {
        Operation::Capture(capture) => check_ending(scope, history, capture.named(), capture.amount, Some(today)),
        Operation::Release(release) => check_ending(scope, history, release.named(), None, Some(today)),
        // The debit account's group detects a reused id by its outcome. This check only keeps a shard from having two
        // rows under one id. A row of another ledger at the credit account is ignored, so as not to reveal it. The
        // debit account is then in that ledger, too, so its group votes no.
        Operation::Hold(PlaceHold { transfer, .. }) => {
            let row = |account| scope.pending_at(account)?.any(TxnId::from(transfer));
            let at_credit = row(transfer.credit).filter(|row| row.pending.transfer.ledger == transfer.ledger);
            if row(transfer.debit).or(at_credit).is_some() { Err(Reason::IdConflict) } else { Ok(()) }
        }
        Operation::Update(update) => check_closing(scope, transaction, update, today),
        _ => Ok(()),
    };
    (0..).zip(&transaction.operations).try_for_each(|(index, operation)| {
        check(operation).map_err(|reason| Rejection::new(reason).or(RejectionCause::Operation(index)))
    })
}

/// Like [`check_pending_transfers`], for any action.
pub(crate) fn check_action(
    scope: ShardScope<'_>,
    history: &History,
    action: &Action,
    today: Date,
) -> Result<(), Rejection> {
    match action {
        Action::Transfer(_) => Ok(()),
        Action::Transaction(transaction) => check_pending_transfers(scope, history, transaction, today),
        // An expiry passes no date, because it must not be refused for coming after the deadline.
        Action::Expire(expire) => check_ending(scope, history, expire.named(), None, None).map_err(Rejection::new),
    }
}

/// Checks that a hold can be ended. If `now` is given, the hold must not have expired by then.
fn check_ending(
    scope: ShardScope<'_>,
    history: &History,
    named: PendingRef,
    amount: Option<u128>,
    now: Option<Date>,
) -> Result<(), Reason> {
    if ![named.txn.first, named.credit].into_iter().any(|account| scope.lookup(account).is_own()) {
        return Ok(()); // It belongs to other groups.
    }

    let account = if scope.pending_at(named.txn.first).is_some() { named.txn.first } else { named.credit };
    let pending = at_account(scope, history, named.txn, account).ok_or(Reason::PendingNotFound)?;
    let Transfer { credit, amount: reserved, .. } = pending.transfer;
    if credit != named.credit {
        // Without the debit account, this group has checked the user's rights for neither account of the row.
        let is_checked = scope.lookup(named.txn.first).is_own();
        return Err(if is_checked { Reason::PendingDifferentAccounts } else { Reason::PendingNotFound });
    }

    let state = pending.state;
    let refusal = planted!(
        Bug::VoidedTwice => state.refusal().filter(|_| state != PendingState::Voided),
        else state.refusal()
    );
    if let Some(reason) = refusal {
        return Err(reason);
    }

    // Only the debit side has an expiry date, so that one clock decides.
    let has_expired = now.zip(pending.expires_at).is_some_and(|(now, end)| end <= now);
    if planted!(Bug::PostedAfterExpiry => false, else has_expired) {
        return Err(Reason::PendingExpired);
    }
    match amount {
        Some(0) => Err(Reason::ZeroAmount),
        Some(amount) if amount > reserved => Err(Reason::ExceedsPendingAmount),
        _ => Ok(()),
    }
}

pub(crate) fn load(shards: &mut Shards, (shard, row): SnapshotRow) -> Result<(), InvalidRow> {
    let fits = |row: &PendingRow| {
        let is_its =
            |place: AccountRef| place.shard == shard && shards.row(place).ledger == row.pending.transfer.ledger;
        row.sides().all(|(_, account)| matches!(shards.lookup(account), AccountLookup::Local(place) if is_its(place)))
    };
    if !shards.own.has(shard) || !row.iter().all(fits) {
        return Err("a pending transfer of accounts that are not here, or of another ledger");
    }
    let shared = row.as_ref().and_then(|row| shared_fields_of_other_side(shards, row));
    change(shards, shard, |rows| {
        rows.next_shared = shared.or_else(|| rows.next_shared.take());
        rows.load(rows.positions().into(), row).map(drop)
    })
}

/// The shared fields of the same hold's row in another shard of this group.
fn shared_fields_of_other_side(shards: &Shards, row: &PendingRow) -> Option<Arc<SharedHoldFields>> {
    let (side, account) = match row.pending.sides {
        Sides::Debit => (HoldSide::Credit, row.pending.transfer.credit),
        Sides::Credit => (HoldSide::Debit, row.pending.transfer.debit),
        Sides::Both => return None,
    };
    let AccountLookup::Local(place) = shards.lookup(account) else { return None };
    shards.own.get(place.shard)?.pending.shared_fields(row.txn(), side)
}

/// Whether each account's pending balances equal the amounts of its open pending transfers.
pub(crate) fn pending_balances_match_holds(shards: &Shards) -> bool {
    let mut held: BTreeMap<AccountId, (u128, u128)> = BTreeMap::new();
    for row in shards.own.pending().flat_map(PendingTransfers::iter) {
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

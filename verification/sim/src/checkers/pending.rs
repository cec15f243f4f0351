//! Checks holds (pending transfers), chains and closed accounts.
//!
//! - A hold ends at most once, and in the same way in both groups. The captured amount was posted, and does not exceed
//!   the reserved one.
//! - After faults are healed, no expired hold reserves an amount.
//! - Reasons for rejections are true, and the limit of holds is kept.
//! - A chain is posted as a whole or not at all.
//! - A closed account only accepts releases.
//! - Invariants that rest only on the balance conditions of transactions are kept.
//!
//! All of this involves separate accounts ([`PendingAccounts`]), so every posting there belongs to a transaction of the
//! history.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, GroupId, TxnId};
use drachma_protocol::model::{
    Account, Operation, Outcome, PendingState, PendingTransfer, PlaceHold, PostedTransfer, Reason, Sides, Transaction,
    Transfer,
};
use drachma_workload::hostile;

use super::versions::Amounts;
use super::{Checker, FinalState, Verdict};
use crate::client::names;
use crate::client::pending_accounts::{CHAINED, CODE, PendingAccounts};
use crate::history::TransactionRecord;
use crate::shop;

/// Checks holds, chains and closed accounts at the end of a run.
pub struct Pending;

/// Whether a transfer involves these accounts or the named ones, according to its code or ledger.
pub fn is_pending_account(transfer: &Transfer) -> bool {
    [CHAINED, CODE, names::CODE, shop::CODE].contains(&transfer.code) || transfer.ledger == hostile::LEDGER
}

/// Whether the limit of holds may reject a transaction. In the test format version, the reason is then `other`.
pub fn begins_holds(transaction: &Transaction) -> bool {
    transaction.operations.iter().any(|operation| matches!(operation, Operation::Hold(_)))
}

/// Checks that a group with a limit of holds has kept it. Leaders draw up to three times the shape's limit, and moves
/// that were admitted before the group filled up may bring as much again.
fn check_holds_limit(end: &FinalState<'_>, group: GroupId, pending: &[PendingTransfer]) -> Verdict {
    let open = pending.iter().filter(|row| row.state == PendingState::Open);
    let holds = open.map(|row| if row.sides == Sides::Both { 2 } else { 1 }).sum::<u64>() / 2;
    let has_limit = end.shape.holds > 0;
    if has_limit && holds > 6 * end.shape.holds { Err(format!("{group} has {holds} open holds")) } else { Ok(()) }
}

/// The data of all groups, by id.
struct HoldIndex<'a> {
    end: &'a FinalState<'a>,
    rows: BTreeMap<TxnId, BTreeMap<GroupId, &'a PendingTransfer>>,
    posted: BTreeMap<TxnId, BTreeMap<GroupId, &'a PostedTransfer>>,
    // The committed transactions that created each pending transfer, and those that ended it.
    begun_by: BTreeMap<TxnId, &'a TransactionRecord>,
    ended_by: BTreeMap<TxnId, &'a TransactionRecord>,
}

impl Checker for Pending {
    fn name(&self) -> &'static str {
        "pending"
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let rows = BTreeMap::new();
        let posted = BTreeMap::new();
        let mut index = HoldIndex { end, rows, posted, begun_by: BTreeMap::new(), ended_by: BTreeMap::new() };
        for record in end.history.pending_accounts.values().filter(|record| is_committed(record)) {
            for operation in &record.transaction.operations {
                let Some(pending) = hold_of(operation) else { continue };
                let made = matches!(operation, Operation::Hold(_));
                let known = if made { &mut index.begun_by } else { &mut index.ended_by };
                known.insert(pending, record);
            }
        }
        for (group, replica) in end.furthest() {
            for pending in &replica.pending {
                let row = index.rows.entry(TxnId::from(&pending.transfer)).or_default();
                if row.insert(group, pending).is_some() {
                    return Err(format!("{group} has two rows of {:?}", pending.transfer));
                }
            }
            for posted in &replica.posted {
                index.posted.entry(TxnId::from(&posted.transfer)).or_default().insert(group, posted);
            }
            check_pending_balances(group, &replica.accounts, &replica.pending)?;
            check_holds_limit(end, group, &replica.pending)?;
        }
        check_pending_sums(end)?;
        index.rows.values().try_for_each(|rows| index.check_rows(rows))?;
        end.history.pending_accounts.iter().try_for_each(|(txn, record)| index.check_transaction(*txn, record))?;
        index.check_postings()?;
        index.check_endings()?;
        index.check_closings()?;
        check_partners(end)
    }
}

/// Checks that an account's pending balances equal the amounts of its open pending transfers.
fn check_pending_balances(group: GroupId, accounts: &[Account], pending: &[PendingTransfer]) -> Verdict {
    let mut held: BTreeMap<AccountId, Amounts> = BTreeMap::new();
    for row in pending.iter().filter(|row| row.state == PendingState::Open) {
        if row.sides != Sides::Credit {
            held.entry(row.transfer.debit).or_default().debits += row.transfer.amount;
        }
        if row.sides != Sides::Debit {
            held.entry(row.transfer.credit).or_default().credits += row.transfer.amount;
        }
    }
    for account in accounts {
        let expected = held.remove(&account.id).unwrap_or_default();
        if account.debits_pending != expected.debits || account.credits_pending != expected.credits {
            return Err(format!("{group}: what is open holds {expected} of {account:?}"));
        }
    }
    match held.first_key_value() {
        Some((account, _)) => Err(format!("{group}: something is pending at {account}, which does not exist")),
        None => Ok(()),
    }
}

/// Checks that pending debits equal pending credits over all groups, because nothing is in doubt any more.
fn check_pending_sums(end: &FinalState<'_>) -> Verdict {
    let mut sums: BTreeMap<u32, (u128, u128)> = BTreeMap::new();
    for ledger in end.furthest().flat_map(|(_, replica)| &replica.totals.ledgers) {
        let (debits, credits) = sums.entry(ledger.ledger).or_default();
        *debits = debits.wrapping_add(ledger.debits_pending);
        *credits = credits.wrapping_add(ledger.credits_pending);
    }
    match sums.iter().find(|(_, (debits, credits))| debits != credits) {
        Some((ledger, sums)) => Err(format!("in ledger {ledger}, pending as debits and credits are {sums:?}")),
        None => Ok(()),
    }
}

/// Checks that at most one of two partners owes something, and at most 1, as the transactions' conditions require.
fn check_partners(end: &FinalState<'_>) -> Verdict {
    let partners = PendingAccounts::of(end.shape).partners.map(|partner| partner.id);
    let accounts = end.furthest().flat_map(|(_, replica)| &replica.accounts);
    let found: Vec<&Account> = accounts.filter(|account| partners.contains(&account.id)).collect();
    let owed = |account: &&Account| account.debits_posted.wrapping_sub(account.credits_posted);
    match found.iter().map(owed).fold(0u128, u128::saturating_add) {
        0 | 1 => Ok(()),
        _ => Err(format!("conditions kept one of these from borrowing, and did not hold: {found:?}")),
    }
}

impl HoldIndex<'_> {
    fn owners(&self, transfer: &Transfer) -> BTreeSet<GroupId> {
        [transfer.debit, transfer.credit].iter().filter_map(|id| self.end.owner_of(*id)).collect()
    }

    /// Checks that the groups of both accounts have the same record.
    fn check_rows(&self, rows: &BTreeMap<GroupId, &PendingTransfer>) -> Verdict {
        let Some(first) = rows.values().next() else { return Ok(()) };
        let groups: BTreeSet<GroupId> = rows.keys().copied().collect();
        if groups != self.owners(&first.transfer) {
            return Err(format!("only {groups:?} have {first:?}"));
        }
        let content = |row: &PendingTransfer| (row.transfer, row.timeout, row.state, row.posted);
        if let Some(other) = rows.values().find(|row| content(row) != content(first)) {
            return Err(format!("{first:?} in one group is {other:?} in another"));
        }
        if first.posted > first.transfer.amount || (first.state != PendingState::Posted && first.posted > 0) {
            return Err(format!("more is posted than was reserved: {first:?}"));
        }
        let timed = first.timeout.is_some_and(|timeout| timeout < hostile::CENTURY);
        match first.state {
            PendingState::Open if timed => Err(format!("its time is over: {first:?}")),
            PendingState::Expired if !timed => Err(format!("it has no timeout: {first:?}")),
            // Within one group, no operation may hold it after its expiry.
            PendingState::Posted | PendingState::Voided if timed && self.ended_alone(first) => {
                // Only the row of the debit account has the date.
                if rows.values().any(|row| row.ended_at < row.expires_at) {
                    Ok(())
                } else {
                    Err(format!("it ended after its time: {first:?}"))
                }
            }
            _ => Ok(()),
        }
    }

    /// Whether it was ended by a transaction of its group alone, which never waits for other groups.
    fn ended_alone(&self, row: &PendingTransfer) -> bool {
        let ender = self.ended_by.get(&TxnId::from(&row.transfer));
        ender.is_some_and(|record| !record.coordinated && record.transaction.operations.len() == 1)
    }

    /// Checks that all answers agree, that a transaction took effect as a whole or not at all, and that reasons for
    /// rejections are true.
    fn check_transaction(&self, txn: TxnId, record: &TransactionRecord) -> Verdict {
        let Some((_, outcome)) = record.outcome() else { return Ok(()) };
        if let Some((at, other)) = record.outcomes().find(|(_, other)| *other != outcome) {
            return Err(format!("{txn} was answered {outcome:?}, and {other:?} at {at}: {record:?}"));
        }
        for operation in &record.transaction.operations {
            let done = match operation {
                Operation::Transfer(transfer) => self.is_posted(transfer, transfer.amount),
                Operation::Hold(hold) => self.rows.contains_key(&TxnId::from(&hold.transfer)),
                Operation::Capture(capture) => {
                    self.posted.contains_key(&TxnId { id: capture.id, first: capture.debit })
                }
                _ => continue,
            };
            if done != (outcome == Outcome::Committed) {
                return Err(format!("{txn} was answered {outcome:?}, but {operation:?} is done: {done}"));
            }
        }
        match outcome {
            Outcome::Rejected(reason) if !self.is_justified(record, reason) => {
                Err(format!("the reason of a rejection is not true: {reason} of {record:?}"))
            }
            _ => Ok(()),
        }
    }

    fn is_posted(&self, transfer: &Transfer, amount: u128) -> bool {
        self.posted.get(&TxnId::from(transfer)).is_some_and(|rows| {
            rows.keys().copied().collect::<BTreeSet<_>>() == self.owners(transfer)
                && rows.values().all(|row| row.transfer.amount == amount)
        })
    }

    /// Whether a reason that concerns pending transfers can be true.
    fn is_justified(&self, record: &TransactionRecord, reason: Reason) -> bool {
        let state = |operation: &Operation| {
            let pending = hold_of(operation).filter(|_| !matches!(operation, Operation::Hold(_)))?;
            Some(self.rows.get(&pending).and_then(|rows| rows.values().next().copied()))
        };
        let any = |is: &dyn Fn(Option<&PendingTransfer>, &Operation) -> bool| {
            record.transaction.operations.iter().any(|operation| state(operation).is_some_and(|row| is(row, operation)))
        };
        let ended = |wanted: PendingState| any(&|row, _| row.is_some_and(|row| row.state == wanted));
        match reason {
            Reason::PendingAlreadyPosted => ended(PendingState::Posted),
            Reason::PendingAlreadyVoided => ended(PendingState::Voided),
            Reason::PendingExpired => ended(PendingState::Expired),
            // The transfer may have been created later, unless it was known to exist. If the operation has a wrong
            // credit account, that account's group does not have the transfer, and its vote alone counts if preparing
            // ends before the debit account's group has voted.
            Reason::PendingNotFound => any(&|row, operation| {
                let credit = credit_of(operation);
                row.is_some_and(|row| Some(row.transfer.credit) != credit) || !self.was_known(operation, record.invoked)
            }),
            Reason::PendingDifferentAccounts => {
                any(&|row, operation| row.is_some_and(|row| Some(row.transfer.credit) != credit_of(operation)))
            }
            Reason::ExceedsPendingAmount => any(&|row, operation| match operation {
                Operation::Capture(capture) => row.is_some_and(|row| capture.amount > Some(row.transfer.amount)),
                _ => false,
            }),
            Reason::HoldsLimit | Reason::Other => self.end.shape.holds > 0 && begins_holds(&record.transaction),
            // All transactions create these accounts with the same content.
            Reason::LinkedEventFailed | Reason::LinkedEventChainOpen | Reason::ExistsDifferent => false,
            _ => true,
        }
    }

    /// Whether a client knew before `time` that the pending transfer of an operation existed.
    fn was_known(&self, operation: &Operation, time: u64) -> bool {
        let maker = hold_of(operation).and_then(|pending| self.begun_by.get(&pending));
        maker.and_then(|record| record.outcome()).is_some_and(|(at, _)| at < time)
    }

    /// Checks that every posting to these accounts was requested.
    fn check_postings(&self) -> Verdict {
        let mut requested: BTreeSet<TxnId> = BTreeSet::new();
        for operation in self.end.history.pending_accounts.values().flat_map(|record| &record.transaction.operations) {
            requested.extend(
                operation.own_id().filter(|_| !matches!(operation, Operation::Hold(_) | Operation::Release(_))),
            );
        }
        let accounts: BTreeSet<AccountId> =
            PendingAccounts::of(self.end.shape).accounts().map(|account| account.id).collect();
        let unrequested = self.posted.iter().find(|(txn, _)| accounts.contains(&txn.first) && !requested.contains(txn));
        match unrequested {
            Some((_, rows)) => Err(format!("nobody asked for this posting: {rows:?}")),
            None => Ok(()),
        }
    }

    /// Checks that a pending transfer has at most one end, which matches its record.
    fn check_endings(&self) -> Verdict {
        let mut ends: BTreeMap<TxnId, Vec<(&Operation, &TransactionRecord)>> = BTreeMap::new();
        for record in self.end.history.pending_accounts.values().filter(|record| is_committed(record)) {
            for operation in
                record.transaction.operations.iter().filter(|operation| !matches!(operation, Operation::Hold(_)))
            {
                if let Some(pending) = hold_of(operation) {
                    ends.entry(pending).or_default().push((operation, record));
                }
            }
        }
        for (pending, ends) in ends {
            let row = self.rows.get(&pending).and_then(|rows| rows.values().next());
            let agrees = |operation: &Operation, row: &PendingTransfer| match operation {
                Operation::Capture(capture) => {
                    let transfer = capture.posted(&row.transfer);
                    let posted = self.posted.get(&TxnId::from(&transfer)).into_iter().flat_map(BTreeMap::values);
                    (row.state, row.posted) == (PendingState::Posted, transfer.amount)
                        && posted.into_iter().all(|posted| posted.transfer == transfer)
                }
                _ => row.state == PendingState::Voided,
            };
            if ends.len() > 1 || row.is_none_or(|row| !agrees(ends[0].0, row)) {
                return Err(format!("{pending} is {row:?}, and was ended by {ends:?}"));
            }
        }
        Ok(())
    }

    /// Checks that only releases commit while an account is known to be closed.
    fn check_closings(&self) -> Verdict {
        let switches = |close: bool| {
            let records = self.end.history.pending_accounts.values();
            records.flat_map(move |record| {
                record.transaction.operations.iter().filter_map(move |operation| match operation {
                    Operation::Close(account) if close => Some((*account, record)),
                    Operation::Open(account) if !close => Some((*account, record)),
                    _ => None,
                })
            })
        };
        let opened: Vec<(AccountId, &TransactionRecord)> = switches(false).collect();
        for (account, closing) in switches(true) {
            let Some((closed, Outcome::Committed)) = closing.outcome() else { continue };
            // A later opening ends the period for which the account is known to be closed.
            let later = opened.iter().filter(|(other, opening)| {
                let over = opening
                    .outcome()
                    .is_some_and(|(at, outcome)| at < closing.invoked || matches!(outcome, Outcome::Rejected(_)));
                *other == account && !over
            });
            let until = later.map(|(_, opening)| opening.invoked).min().unwrap_or(u64::MAX);
            let wrong = self.end.history.pending_accounts.values().find(|record| {
                let within = record.invoked > closed
                    && record.outcome().is_some_and(|(at, outcome)| at < until && outcome == Outcome::Committed);
                within && record.transaction.operations.iter().any(|operation| needs_open(operation, account))
            });
            if let Some(wrong) = wrong {
                return Err(format!("{account} was closed by {closing:?}, and then {wrong:?} was committed"));
            }
        }
        Ok(())
    }
}

/// The pending transfer that an operation begins or ends.
fn hold_of(operation: &Operation) -> Option<TxnId> {
    match operation {
        Operation::Hold(hold) => Some(TxnId::from(&hold.transfer)),
        Operation::Capture(capture) => Some(TxnId { id: capture.pending, first: capture.debit }),
        Operation::Release(release) => Some(TxnId { id: release.pending, first: release.debit }),
        _ => None,
    }
}

/// The credit account in an operation that ends a pending transfer.
fn credit_of(operation: &Operation) -> Option<AccountId> {
    match operation {
        Operation::Capture(capture) => Some(capture.credit),
        Operation::Release(release) => Some(release.credit),
        _ => None,
    }
}

fn is_committed(record: &TransactionRecord) -> bool {
    record.outcome().is_some_and(|(_, outcome)| outcome == Outcome::Committed)
}

fn needs_open(operation: &Operation, account: AccountId) -> bool {
    let (debit, credit) = match operation {
        Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => {
            (transfer.debit, transfer.credit)
        }
        Operation::Capture(capture) => (capture.debit, capture.credit),
        _ => return false,
    };
    debit == account || credit == account
}

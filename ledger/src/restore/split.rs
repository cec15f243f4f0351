//! Divides the changes of a backup among the groups, and derives the running balances, which backups do not store.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{
    Account, BalancesAt, Change, ChangeContent, Flags, PendingState, PendingTransfer, Posting, PostingKind, Transfer,
    Transition,
};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::planted::planted;
use drachma_protocol::time::Date;

use super::RestoreTarget;
use crate::backup::Replay;
use crate::history::balances::{AccountTotals, BalanceCause, BalanceChange, BalanceRow};

/// The memory of the rows that are handed to the builders together.
const BATCH_BYTES: usize = 1 << 20;

/// The next rows of one group's history.
#[derive(Default)]
pub struct GroupRows {
    /// Postings and holds have only the group's sides. Changes of keys are left out.
    pub(super) changes: Vec<Change>,
    pub(super) balances: Vec<BalanceRow>,
    /// The latest date of these transactions in any group.
    pub(super) date: Date,
}

/// Collects the rows of each group. It has no state to save after [`take`](RowSplitter::take).
pub struct RowSplitter {
    layout: Layout,
    /// For each shard, the index of its group in `groups`; `None` if another machine builds it.
    indexes: Vec<Option<usize>>,
    groups: Vec<GroupRows>,
    date: Date,
    bytes: usize,
}

impl RowSplitter {
    pub fn new(target: &RestoreTarget) -> RowSplitter {
        let indexes = target.map.owners.iter().map(|owner| target.groups.iter().position(|group| group == owner));
        RowSplitter {
            layout: target.map.layout.clone(),
            indexes: indexes.collect(),
            groups: target.groups.iter().map(|_| GroupRows::default()).collect(),
            date: Date(0),
            bytes: 0,
        }
    }

    /// Adds the next transaction. `books` are those right after it.
    pub fn add(&mut self, transaction: &[Change], books: &Replay) {
        let keeps_balances = |id| books.account(id).is_some_and(|account| account.flags.has(Flags::HISTORY));
        let mut has_balances = false;
        for change in transaction {
            self.date = self.date.max(change.at.date);
            let accounts = match &change.what {
                ChangeContent::Outcome(decided) => Some([decided.id.first; 2]),
                other => other.accounts(),
            };
            let Some(accounts) = accounts else { continue };
            let [one, other] = accounts.map(|account| self.index_of(account));
            if one == other {
                self.push(one, change, |_| true);
            } else {
                self.push(one, change, |account| account == accounts[0]);
                self.push(other, change, |account| account == accounts[1]);
            }
            has_balances |= change.what.transfer_and_sides().is_some() && accounts.into_iter().any(keeps_balances);
        }
        if !has_balances {
            return;
        }
        for row in balance_rows(transaction, books) {
            let Some(index) = self.index_of(row.after.account) else { continue };
            self.bytes += size_of::<BalanceRow>();
            self.groups[index].balances.push(row);
        }
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES
    }

    /// The rows since the last call, for each group of the target in order. Even empty ones must reach their builder,
    /// because they advance its date.
    pub fn take(&mut self) -> Vec<GroupRows> {
        self.bytes = 0;
        let mut all = Vec::new();
        for rows in &mut self.groups {
            // Rows are large, so growing the next batch would cost as much as filling it.
            let changes = Vec::with_capacity(rows.changes.len() + rows.changes.len() / 8);
            rows.date = self.date;
            all.push(std::mem::replace(rows, GroupRows { changes, ..GroupRows::default() }));
        }
        all
    }

    fn index_of(&self, account: AccountId) -> Option<usize> {
        self.indexes[usize::from(self.layout.shard_of(account)?.0)]
    }

    fn push(&mut self, index: Option<usize>, change: &Change, is_own: impl Fn(AccountId) -> bool) {
        let Some(index) = index else { return };
        self.bytes += change.bytes();
        self.groups[index].changes.extend(restricted_to(change, is_own));
    }
}

/// The part of a change that belongs to the history of some accounts.
pub(super) fn restricted_to(change: &Change, is_own: impl Fn(AccountId) -> bool) -> Option<Change> {
    let what = match &change.what {
        ChangeContent::Posted(posting) => {
            let sides = posting.sides.restricted_to(&posting.transfer, is_own)?;
            ChangeContent::Posted(Posting { sides, ..*posting })
        }
        ChangeContent::Transition(transition) => ChangeContent::Transition(Box::new(transition.restricted_to(is_own)?)),
        ChangeContent::Outcome(decided) if is_own(decided.id.first) => ChangeContent::Outcome(decided.clone()),
        ChangeContent::Outcome(_) | ChangeContent::Key(_) => return None,
    };
    Some(Change { at: change.at, txn: change.txn, by: change.by.clone(), what })
}

/// The effect of a transfer on the balances of both its accounts.
struct Movement<'a> {
    transfer: &'a Transfer,
    reserved: u128,
    released: u128,
    posted: u128,
}

fn movements(transaction: &[Change]) -> Vec<Movement<'_>> {
    let mut all = Vec::new();
    // The capture of a hold and its posting are one change of the balances.
    let mut released = BTreeMap::<_, Vec<u128>>::new();
    for change in transaction {
        match &change.what {
            ChangeContent::Transition(transition) => {
                let Transition::Hold(PendingTransfer { transfer, state, posted, .. }) = &**transition else {
                    continue;
                };
                match state {
                    PendingState::Open => {
                        all.push(Movement { transfer, reserved: transfer.amount, released: 0, posted: 0 })
                    }
                    PendingState::Posted => {
                        released.entry((transfer.debit, transfer.credit, *posted)).or_default().push(transfer.amount)
                    }
                    PendingState::Voided | PendingState::Expired => {
                        all.push(Movement { transfer, reserved: 0, released: transfer.amount, posted: 0 })
                    }
                }
            }
            ChangeContent::Posted(Posting { transfer, .. }) => {
                let released = released.get_mut(&(transfer.debit, transfer.credit, transfer.amount)).and_then(Vec::pop);
                all.push(Movement { transfer, reserved: 0, released: released.unwrap_or(0), posted: transfer.amount });
            }
            ChangeContent::Outcome(_) | ChangeContent::Key(_) => {}
        }
    }
    all
}

/// The effect of a transfer on one of its two accounts.
struct Leg<'a> {
    account: &'a Account,
    transfer: &'a Transfer,
    change: BalanceChange,
}

/// The running balances of the accounts that store them, in the order of `apply::balances`.
fn balance_rows(transaction: &[Change], books: &Replay) -> Vec<BalanceRow> {
    let Some(first) = transaction.first() else { return Vec::new() };
    let is_separate =
        |change: &Change| matches!(&change.what, ChangeContent::Posted(posting) if posting.kind != PostingKind::Within);
    let mut legs = Vec::new();
    let within = if transaction.iter().any(is_separate) { None } else { Some(first.txn) };
    for Movement { transfer, reserved, released, posted } in movements(transaction) {
        for (account, is_debit) in [(transfer.debit, true), (transfer.credit, false)] {
            let Some(account) = books.account(account).filter(|account| account.flags.has(Flags::HISTORY)) else {
                continue;
            };
            legs.push(Leg { account, transfer, change: BalanceChange { is_debit, reserved, released, posted } });
        }
    }
    legs.sort_by_key(|Leg { account, change, .. }| {
        let is_limited = change.is_debit != account.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS);
        (account.id, is_limited, change.released == 0)
    });

    // For each account, undo all legs to get the totals from before, then redo them one row at a time.
    let mut rows = Vec::new();
    let at = first.at.date;
    let lead = first.at.lead();
    for legs in legs.chunk_by(|one, other| one.account.id == other.account.id) {
        let Account { id: account, debits_pending, debits_posted, credits_pending, credits_posted, .. } =
            *legs[0].account;
        let transfer = TransferId(0);
        let last = BalancesAt { account, transfer, at, debits_pending, debits_posted, credits_pending, credits_posted };
        let before = legs.iter().rfold(AccountTotals::of(&last), |totals, leg| totals.without(&leg.change));
        let mut totals = planted!(Bug::BalancesCopied => AccountTotals::of(&last), else before);
        for Leg { transfer, change, .. } in legs {
            totals = totals.with(change);
            let after = totals.in_row(BalancesAt { transfer: transfer.id, ..last });
            let cause = BalanceCause::of(transfer, change.is_debit, within);
            rows.push(BalanceRow { after, change: *change, cause, period: 0, lead });
        }
    }
    rows
}

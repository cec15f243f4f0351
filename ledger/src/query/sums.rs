//! Computes a group's part of a trial balance: the sums of a ledger's accounts at a cut, by code.
//!
//! Once the group's watermark has reached the cut, its accounts include every change below the cut, and some above it.
//! The latter all come after the reader's bookmark, because the cut is above everything that the group had applied
//! then. So the sums are those of a frozen copy of the accounts, minus the rows since the bookmark that are at or above
//! the cut. Both are read in slices, while the ledger continues.

use std::collections::BTreeMap;
use std::fmt;

use drachma_protocol::ids::{AccountId, Epoch};
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::message::cut::{CodeTotals, TrialBalance, TrialBalanceRequest};
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::model::{ListCursor, Sides, Total, Transition};
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::from_slice;

use crate::Ledger;
use crate::shards::accounts::{AccountLookup, Residence};
use crate::shards::frozen::{AccountsChunk, AccountsSnapshot};
use crate::state::LedgerState;

/// Accounts that take as long to add as one row of the history takes to read.
const ACCOUNTS_PER_ROW: usize = 16;

#[derive(Clone, Copy, Default)]
struct Sum {
    accounts: i64,
    debits: Total,
    credits: Total,
}

/// Sums that are being computed.
#[derive(Clone)]
pub struct TrialBalanceScan {
    ledger: u32,
    cut: Timestamp,
    epoch: Epoch,
    /// The part of the history that is not read yet.
    next: HistoryCursor,
    end: HistoryCursor,
    /// The accounts that are not added yet.
    accounts: AccountsSnapshot,
    codes: BTreeMap<u16, Sum>,
}

impl Ledger {
    /// Where the history ended at a bookmark.
    ///
    /// # Errors
    /// If the bookmark is not one, the group has got or lost data since, or more than `rows` would have to be read. A
    /// client can make up a bookmark, so only this limit bounds the work.
    pub fn since_bookmark(&self, bookmark: &ListCursor, rows: u64) -> Result<HistoryCursor, RefusalReason> {
        let (epoch, from): (Epoch, HistoryCursor) =
            from_slice(bookmark.as_bytes()).map_err(|_| RefusalReason::Malformed)?;
        let behind = HistoryCursor { balances: u64::MAX, ..from }.rows_until(self.timeline().end());
        if epoch == self.view().map().epoch && behind <= rows { Ok(from) } else { Err(RefusalReason::Moved) }
    }
}

impl TrialBalanceScan {
    /// Freezes the accounts. The group's watermark must have reached the cut.
    ///
    /// # Panics
    /// If an entry is partly applied.
    pub fn begin(ledger: &mut Ledger, request: &TrialBalanceRequest, from: HistoryCursor) -> TrialBalanceScan {
        let state = ledger.between_entries();
        let epoch = state.shards.map().epoch;
        let end = state.history.end();
        let accounts = state.shards.accounts_snapshot();
        let ledger = request.ledger;
        let cut = request.cut;
        let codes = BTreeMap::new();
        TrialBalanceScan { ledger, cut, epoch, next: from.earliest(end), end, accounts, codes }
    }

    /// Does about as much as reading `rows` rows of the history. Returns the result once it is complete. May be called
    /// within an entry.
    ///
    /// # Errors
    /// If something moves before the history is read, because other rows count then.
    pub fn step(&mut self, state: &LedgerState, rows: usize) -> Result<Option<TrialBalance>, RefusalReason> {
        if self.next.posted < self.end.posted || self.next.transitions < self.end.transitions {
            if state.shards.map().epoch != self.epoch {
                return Err(RefusalReason::Moved);
            }
            self.subtract_postings(state, rows as u64);
            self.subtract_creations(state, rows as u64);
            return Ok(None);
        }

        let mut left = rows * ACCOUNTS_PER_ROW;
        while left > 0 {
            let Some(AccountsChunk { rows: accounts, .. }) = self.accounts.pop() else {
                return Ok(Some(self.result()));
            };
            left = left.saturating_sub(accounts.len());
            for row in accounts.iter().filter(|row| row.ledger == self.ledger) {
                if row.residence != Residence::Departed && !row.id.is_definition() {
                    let sum = self.codes.entry(row.code).or_default();
                    sum.accounts += i64::from(!state.shards.is_reserved(row.id));
                    sum.debits += row.balances.debits_posted;
                    sum.credits += row.balances.credits_posted;
                }
            }
        }
        Ok(None)
    }

    /// The sum that an account of this group belongs to, if any.
    fn sum_of(&mut self, state: &LedgerState, account: AccountId) -> Option<&mut Sum> {
        let AccountLookup::Local(place) = state.shards.lookup(account) else { return None };
        let row = state.shards.row(place);
        (row.ledger == self.ledger && !account.is_definition()).then(|| self.codes.entry(row.code).or_default())
    }

    fn subtract_postings(&mut self, state: &LedgerState, rows: u64) {
        let positions = self.next.posted..self.end.posted.min(self.next.posted + rows);
        self.next.posted = positions.end;
        for (position, row) in state.history.posted().rows(positions) {
            let is_beyond = row.posted.transfer.ledger == self.ledger && row.moment().timestamp >= self.cut;
            let Some(posted) = is_beyond.then(|| row.counted(position, state.history.row_owners())).flatten() else {
                continue;
            };
            if let Some(sum) = self.sum_of(state, posted.transfer.debit)
                && posted.sides != Sides::Credit
            {
                sum.debits -= posted.transfer.amount;
            }
            if let Some(sum) = self.sum_of(state, posted.transfer.credit)
                && posted.sides != Sides::Debit
            {
                sum.credits -= posted.transfer.amount;
            }
        }
    }

    fn subtract_creations(&mut self, state: &LedgerState, rows: u64) {
        let positions = self.next.transitions..self.end.transitions.min(self.next.transitions + rows);
        self.next.transitions = positions.end;
        for (position, row) in state.history.transitions().rows(positions) {
            if row.stamp.timestamp >= self.cut
                && let Some(Transition::Created((new, _))) = row.counted(position, state.history.row_owners())
                && let Some(sum) = self.sum_of(state, new.id)
            {
                sum.accounts -= 1;
            }
        }
    }

    fn result(&self) -> TrialBalance {
        let row = |(code, sum): (&u16, &Sum)| {
            let accounts = u64::try_from(sum.accounts).unwrap_or_default();
            CodeTotals { code: *code, accounts, debits: sum.debits, credits: sum.credits }
        };
        let codes = self
            .codes
            .iter()
            .map(row)
            .filter(|totals| totals.accounts > 0 || totals.debits.max(totals.credits) > Total::ZERO);
        TrialBalance { cut: self.cut, codes: codes.collect() }
    }
}

impl fmt::Debug for TrialBalanceScan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Summing").field("ledger", &self.ledger).field("cut", &self.cut).finish_non_exhaustive()
    }
}

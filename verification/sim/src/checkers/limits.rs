//! No account ever violates its balance rules, neither after a posting nor in any observed state. The shop's accounts
//! may be below their floors, so [`cut`](super::cut) checks each of their transactions instead.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::model::{Account, Flags, PostedTransfer, Sides};

use super::pending::is_pending_account;
use super::{AccountSample, AppliedEntries, Checker, Verdict};
use crate::faults::Swarm;
use crate::shop;

/// Checks the balance rules of accounts.
#[derive(Default)]
pub struct Limits {
    // Computed from the postings.
    accounts: BTreeMap<AccountId, Account>,
    genesis_accounts: u64,
    initial_balance: u128,
}

impl Limits {
    /// An account before its first posting. The rules of one that was created later are known when it is first
    /// observed.
    fn opening(&self, id: AccountId) -> Account {
        if !(1..=u128::from(self.genesis_accounts)).contains(&id.0) {
            return Account { id, ..Account::default() };
        }
        let flags = Flags::DEBITS_MUST_NOT_EXCEED_CREDITS;
        Account { id, flags, credits_posted: self.initial_balance, ..Account::default() }
    }

    fn post(&mut self, group: GroupId, row: &PostedTransfer) -> Verdict {
        let transfer = &row.transfer;
        let sides = [
            (transfer.debit, transfer.amount, 0, row.sides != Sides::Credit),
            (transfer.credit, 0, transfer.amount, row.sides != Sides::Debit),
        ];
        for (id, debit, credit, _) in sides.into_iter().filter(|(.., is_here)| *is_here) {
            let opening = self.opening(id);
            let account = self.accounts.entry(id).or_insert(opening);
            account.debits_posted = account.debits_posted.wrapping_add(debit);
            account.credits_posted = account.credits_posted.wrapping_add(credit);
            // A chain acts by its net effect, so between two of its postings an account may violate its rules.
            if !is_pending_account(transfer) {
                check_balance_rules(account).map_err(|text| format!("{group} posts {transfer:?}: {text}"))?;
            }
        }
        Ok(())
    }
}

impl Checker for Limits {
    fn name(&self) -> &'static str {
        "limits"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        self.genesis_accounts = swarm.shape.accounts;
        self.initial_balance = swarm.shape.initial_balance;
    }

    fn on_applied(&mut self, applied: &AppliedEntries<'_>) -> Verdict {
        applied.posted.iter().try_for_each(|row| self.post(applied.group, row))
    }

    fn on_sample(&mut self, sample: &AccountSample<'_>) -> Verdict {
        for account in sample.accounts.iter().filter(|account| !(account.id.is_named() && account.code == shop::CODE)) {
            check_balance_rules(account).map_err(|text| format!("{} on {}: {text}", sample.group, sample.node))?;
            if !(1..=u128::from(self.genesis_accounts)).contains(&account.id.0) {
                let opening = Account { debits_posted: 0, credits_posted: 0, ..*account };
                self.accounts.entry(account.id).or_insert(opening).flags = account.flags;
            }
        }
        Ok(())
    }
}

pub(crate) fn check_balance_rules(account: &Account) -> Verdict {
    let debits = account.debits_posted.saturating_add(account.debits_pending);
    let credits = account.credits_posted.saturating_add(account.credits_pending);
    let owes = account.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS) && debits > account.credits_posted;
    let is_owed = account.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS) && credits > account.debits_posted;
    if owes || is_owed { Err(format!("beyond its limit: {account:?}")) } else { Ok(()) }
}

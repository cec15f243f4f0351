//! Jepsen's ledger: an account gets a deposit of 10, then 1 to 16 clients at once withdraw 9 each. Only one withdrawal
//! is covered.
//!
//! A deposit of unknown outcome counts as made, a withdrawal of unknown outcome as not made. So a failed check is never
//! due to an unknown outcome.

use std::collections::{BTreeMap, VecDeque};

use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{CreateResult, Flags, NewAccount, Outcome, Transfer};
use drachma_protocol::rng::Rng;

use crate::{Answer, Observation, Operation, Workload};

pub const DEPOSIT: u128 = 10;
pub const WITHDRAWAL: u128 = 9;
/// The maximum number of withdrawals after one deposit.
const MAX_WITHDRAWALS: u64 = 16;
/// Percentage of rounds that end with a read of the account.
const READ_PERCENT: u64 = 50;

/// The settings of a ledger. Clients may share one.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The accounts, which must not fall below zero. At least one.
    pub accounts: Vec<AccountId>,
    /// The other side of deposits and withdrawals: an account without limits that the ledger creates, too.
    pub outside: AccountId,
    /// The currency.
    pub ledger: u32,
    pub code: u16,
}

impl Settings {
    pub fn new(accounts: Vec<AccountId>, outside: AccountId) -> Settings {
        Settings { accounts, outside, ledger: 1, code: 1 }
    }

    /// The accounts to create, including `outside`.
    pub fn new_accounts(&self) -> Vec<NewAccount> {
        let ledger = self.ledger;
        let code = self.code;
        let limited = Flags::DEBITS_MUST_NOT_EXCEED_CREDITS;
        let own = self.accounts.iter().map(|id| NewAccount {
            id: *id,
            ledger,
            code,
            flags: limited,
            ..NewAccount::default()
        });
        own.chain([NewAccount { id: self.outside, ledger, code, flags: Flags::NONE, ..NewAccount::default() }])
            .collect()
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Phase {
    Opening,
    Depositing,
    Withdrawing,
}

#[derive(Clone, Debug)]
pub struct Ledger {
    settings: Settings,
    rng: Rng,
    phase: Phase,
    busy: bool,
    // The rest of the round, returned without waiting for results, so that the operations are concurrent.
    rest: VecDeque<Operation>,
    account: AccountId,
}

impl Ledger {
    /// The operations determined by `seed`.
    ///
    /// # Panics
    /// If there is no account.
    pub fn new(settings: Settings, seed: u64) -> Ledger {
        assert!(!settings.accounts.is_empty(), "there is an account");
        let account = settings.accounts[0];
        Ledger { settings, rng: Rng::new(seed), phase: Phase::Opening, busy: false, rest: VecDeque::new(), account }
    }

    fn transfer(&mut self, debit: AccountId, credit: AccountId, amount: u128) -> Operation {
        Operation::Transfers(vec![Transfer {
            id: TransferId(self.rng.next_u128()),
            debit,
            credit,
            amount,
            ledger: self.settings.ledger,
            code: self.settings.code,
            ..Transfer::default()
        }])
    }

    fn deposit(&mut self) -> Operation {
        let count = self.settings.accounts.len() as u64;
        self.account = self.settings.accounts[self.rng.below(count) as usize];
        self.transfer(self.settings.outside, self.account, DEPOSIT)
    }

    fn withdrawals(&mut self) {
        for _ in 0..=self.rng.below(MAX_WITHDRAWALS) {
            let withdrawal = self.transfer(self.account, self.settings.outside, WITHDRAWAL);
            self.rest.push_back(withdrawal);
        }
        if self.rng.chance(READ_PERCENT) {
            self.rest.push_back(Operation::Read(self.account));
        }
    }
}

impl Workload for Ledger {
    fn next(&mut self) -> Option<Operation> {
        if self.busy {
            return None;
        }
        if self.phase == Phase::Withdrawing {
            if let Some(operation) = self.rest.pop_front() {
                return Some(operation);
            }
            self.phase = Phase::Depositing;
        }
        self.busy = true;
        Some(match self.phase {
            Phase::Opening => Operation::CreateAccounts(self.settings.new_accounts()),
            Phase::Depositing | Phase::Withdrawing => self.deposit(),
        })
    }

    fn on_result(&mut self, observed: &Observation) {
        let exists =
            |result: &Option<CreateResult>| matches!(result, Some(CreateResult::Created | CreateResult::Exists));
        match self.phase {
            Phase::Opening => {
                self.busy = false;
                if matches!(&observed.answer, Answer::Created(results) if results.iter().all(exists)) {
                    self.phase = Phase::Depositing;
                }
            }
            // Withdrawals of the last round may still end now; only the deposit is waited for.
            Phase::Depositing => {
                let is_deposit = observed.transfers().any(|(transfer, _)| transfer.debit == self.settings.outside);
                if is_deposit {
                    self.busy = false;
                    self.phase = Phase::Withdrawing;
                    self.withdrawals();
                }
            }
            Phase::Withdrawing => {}
        }
    }
}

/// Checks all transfers of a ledger. `transfers` are all that were requested, with their final outcomes, including
/// those of other accounts.
///
/// # Errors
/// An account that has paid out more than it can have received.
pub fn check<'a>(
    settings: &Settings,
    transfers: impl IntoIterator<Item = (&'a Transfer, Option<Outcome>)>,
) -> Result<(), String> {
    let mut deposits: BTreeMap<AccountId, u128> = BTreeMap::new();
    let mut withdrawals: BTreeMap<AccountId, u128> = BTreeMap::new();
    for (transfer, outcome) in transfers {
        if settings.accounts.contains(&transfer.credit) && !matches!(outcome, Some(Outcome::Rejected(_))) {
            *deposits.entry(transfer.credit).or_default() += transfer.amount;
        }
        if settings.accounts.contains(&transfer.debit) && outcome == Some(Outcome::Committed) {
            *withdrawals.entry(transfer.debit).or_default() += transfer.amount;
        }
    }
    for (account, out) in withdrawals {
        let paid_in = deposits.get(&account).copied().unwrap_or_default();
        if out > paid_in {
            return Err(format!("account {account} paid out {out}, but received at most {paid_in}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::Reason;

    use super::*;

    fn settings() -> Settings {
        Settings::new(vec![AccountId(1), AccountId(2)], AccountId(9))
    }

    fn transfer(debit: u128, credit: u128, amount: u128) -> Transfer {
        Transfer { debit: AccountId(debit), credit: AccountId(credit), amount, ..Transfer::default() }
    }

    const DONE: Option<Outcome> = Some(Outcome::Committed);
    const REFUSED: Option<Outcome> = Some(Outcome::Rejected(Reason::ExceedsCredits));

    #[test]
    fn a_round_is_a_deposit_and_then_withdrawals_that_wait_for_nothing() {
        let mut ledger = Ledger::new(settings(), 4);
        let create = ledger.next().unwrap();
        ledger.on_result(&Observation {
            operation: create,
            answer: Answer::Created(vec![Some(CreateResult::Created); 3]),
        });
        let mut sizes = Vec::new();
        for _ in 0..200 {
            let deposit = ledger.next().unwrap();
            let Operation::Transfers(items) = &deposit else { panic!("a deposit comes first") };
            assert_eq!((items[0].debit, items[0].amount), (AccountId(9), DEPOSIT));
            let account = items[0].credit;
            assert_eq!(ledger.next(), None, "withdrawals wait for the deposit");
            ledger.on_result(&Observation { operation: deposit, answer: Answer::Unknown });
            let mut withdrawals = 0;
            while !ledger.rest.is_empty() {
                let operation = ledger.next().unwrap();
                match operation {
                    Operation::Transfers(items) => {
                        assert_eq!((items[0].debit, items[0].amount), (account, WITHDRAWAL));
                        withdrawals += 1;
                    }
                    other => assert_eq!(other, Operation::Read(account)),
                }
            }
            sizes.push(withdrawals);
        }
        assert_eq!((sizes.iter().min(), sizes.iter().max()), (Some(&1), Some(&16)));
    }

    #[test]
    fn one_withdrawal_per_deposit_passes() {
        let history = [(transfer(9, 1, 10), DONE), (transfer(1, 9, 9), DONE), (transfer(1, 9, 9), REFUSED)];
        assert_eq!(check(&settings(), history.iter().map(|(t, outcome)| (t, *outcome))), Ok(()));
    }

    #[test]
    fn a_second_withdrawal_is_found() {
        let history = [(transfer(9, 1, 10), DONE), (transfer(1, 9, 9), DONE), (transfer(1, 9, 9), DONE)];
        assert!(check(&settings(), history.iter().map(|(t, outcome)| (t, *outcome))).is_err());
    }

    #[test]
    fn unknown_deposits_count_and_unknown_withdrawals_do_not() {
        let two = [(transfer(9, 1, 10), None), (transfer(1, 9, 9), DONE), (transfer(1, 9, 9), None)];
        assert_eq!(check(&settings(), two.iter().map(|(t, outcome)| (t, *outcome))), Ok(()));
        let rejected = [(transfer(9, 1, 10), REFUSED), (transfer(1, 9, 9), DONE)];
        assert!(check(&settings(), rejected.iter().map(|(t, outcome)| (t, *outcome))).is_err());
    }

    #[test]
    fn deposits_of_one_account_do_not_pay_for_another() {
        let history = [(transfer(9, 1, 10), DONE), (transfer(2, 9, 9), DONE)];
        assert!(check(&settings(), history.iter().map(|(t, outcome)| (t, *outcome))).is_err());
    }
}

//! SmallBank, variant `conserving`: customers with a savings and a checking account each.
//!
//! Variants of SmallBank differ between implementations (BenchBase's Amalgamate does not conserve money), so name this
//! one with each result. Here all money comes from a cash account and returns to it, and overdraft penalties go to a
//! fee account, so the sum over all accounts is always zero. Savings never fall below zero; checking accounts may,
//! through checks. A transaction that depends on a balance reads it first and makes it a condition; if the condition
//! fails, it starts again.

use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{
    Account, Balance, BalanceCondition, Condition, Flags, NewAccount, Operation, Reason, Reply, Transfer,
};
use drachma_protocol::rng::Rng;

use crate::jobs::{Job, JobGenerator, JobResult, transaction, weighted};

/// The amount of a deposit, in cents.
pub const DEPOSIT: u128 = 130;
/// The amount of a payment, in cents.
pub const PAYMENT: u128 = 500;
/// The amount of a withdrawal from savings, in cents.
pub const SAVINGS: u128 = 2_020;
/// The amount of a check, in cents.
pub const CHECK: u128 = 500;
/// The penalty of an overdraft, in cents.
pub const PENALTY: u128 = 100;
/// The smallest initial balance, in cents.
pub const MIN_BALANCE: u64 = 1_000_000;
/// The largest initial balance, in cents.
pub const MAX_BALANCE: u64 = 5_000_000;
/// Percentages of Amalgamate, Balance, DepositChecking, SendPayment, TransactSavings, WriteCheck.
pub const MIX: [u64; 6] = [15, 15, 15, 25, 15, 15];

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TransactionKind {
    /// Moves the total balance of a customer to another one's checking account.
    Amalgamate,
    /// Reads both accounts of a customer.
    Balance,
    /// Moves cash to a checking account.
    DepositChecking,
    /// Moves an amount from one checking account to another, if the funds are sufficient.
    SendPayment,
    /// Moves savings to cash, if they are sufficient.
    TransactSavings,
    /// Moves an amount from checking to cash, with a penalty if savings and checking together are insufficient.
    WriteCheck,
}

const KINDS: [TransactionKind; 6] = [
    TransactionKind::Amalgamate,
    TransactionKind::Balance,
    TransactionKind::DepositChecking,
    TransactionKind::SendPayment,
    TransactionKind::TransactSavings,
    TransactionKind::WriteCheck,
];

/// The settings of a bank, the same for all of its clients.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The number of customers, at least two.
    pub customers: u64,
    /// The number of hot customers, which are the first ones; may be zero.
    pub hot: u64,
    /// Percentage of draws that hit a hot customer.
    pub hot_percent: u64,
    /// The first of the bank's accounts: cash, then the fees, then savings and checking of each customer.
    pub first: AccountId,
    /// The currency.
    pub ledger: u32,
    pub code: u16,
}

impl Settings {
    /// BenchBase's size: 1,000,000 customers, drawn uniformly.
    pub fn uniform(first: AccountId) -> Settings {
        Settings { customers: 1_000_000, hot: 0, hot_percent: 0, first, ledger: 1, code: 1 }
    }

    /// 100,000 customers, of which 4,000 have 90 % of the draws.
    pub fn hot(first: AccountId) -> Settings {
        Settings { customers: 100_000, hot: 4_000, hot_percent: 90, first, ledger: 1, code: 1 }
    }

    fn at(&self, offset: u64) -> AccountId {
        AccountId(self.first.0 + u128::from(offset))
    }

    /// The source and destination of all money.
    pub fn cash(&self) -> AccountId {
        self.at(0)
    }

    pub fn fees(&self) -> AccountId {
        self.at(1)
    }

    pub fn savings(&self, customer: u64) -> AccountId {
        self.at(2 + 2 * customer)
    }

    pub fn checking(&self, customer: u64) -> AccountId {
        self.at(3 + 2 * customer)
    }

    /// All accounts: the bank's own, then those of each customer.
    pub fn new_accounts(&self) -> Vec<NewAccount> {
        let own = [self.cash(), self.fees()].map(|id| self.account(id, Flags::NONE));
        own.into_iter().chain((0..self.customers).flat_map(|customer| self.accounts(customer))).collect()
    }

    pub fn accounts(&self, customer: u64) -> [NewAccount; 2] {
        let savings = self.account(self.savings(customer), Flags::DEBITS_MUST_NOT_EXCEED_CREDITS);
        [savings, self.account(self.checking(customer), Flags::NONE)]
    }

    fn account(&self, id: AccountId, flags: Flags) -> NewAccount {
        NewAccount { id, ledger: self.ledger, code: self.code, flags, ..NewAccount::default() }
    }

    /// The transfers that fund a customer's accounts, the same for every client. Their ids are those of the accounts.
    pub fn funding(&self, customer: u64) -> [Transfer; 2] {
        let mut rng = Rng::new(customer);
        [self.savings(customer), self.checking(customer)].map(|account| {
            let amount = u128::from(MIN_BALANCE + rng.below(MAX_BALANCE - MIN_BALANCE + 1));
            Transfer { id: TransferId(account.0), ..self.transfer(self.cash(), account, amount) }
        })
    }

    /// A transfer without an id of its own; the id of its transaction is sufficient.
    fn transfer(&self, debit: AccountId, credit: AccountId, amount: u128) -> Transfer {
        Transfer { debit, credit, amount, ledger: self.ledger, code: self.code, ..Transfer::default() }
    }
}

/// The transaction in progress, between the customers `from` and `to`.
#[derive(Clone, Copy, Debug)]
struct Plan {
    kind: TransactionKind,
    from: u64,
    to: u64,
    /// The savings and checking balances of `from`, once they have been read.
    seen: Option<[Balance; 2]>,
}

#[derive(Clone, Debug)]
pub struct Smallbank {
    settings: Settings,
    rng: Rng,
    plan: Option<Plan>,
    busy: bool,
}

impl Smallbank {
    /// The transactions determined by `seed`.
    ///
    /// # Panics
    /// If there are fewer than two customers, or if all are hot.
    pub fn new(settings: Settings, seed: u64) -> Smallbank {
        assert!(settings.customers >= 2 && settings.hot < settings.customers, "{settings:?}");
        Smallbank { settings, rng: Rng::new(seed), plan: None, busy: false }
    }

    /// The type of the current transaction, between a job and its end.
    pub fn kind(&self) -> Option<TransactionKind> {
        self.plan.map(|plan| plan.kind)
    }

    fn customer(&mut self) -> u64 {
        let Settings { customers, hot, hot_percent, .. } = self.settings;
        if hot > 0 && self.rng.chance(hot_percent) {
            self.rng.below(hot)
        } else {
            hot + self.rng.below(customers - hot)
        }
    }

    fn plan(&mut self) -> Plan {
        let kind = KINDS[weighted(&mut self.rng, &MIX)];
        let from = self.customer();
        let mut to = self.customer();
        while to == from {
            to = self.customer();
        }
        Plan { kind, from, to, seen: None }
    }

    fn read_balances(&self, customer: u64) -> Job {
        let accounts = [self.settings.savings(customer), self.settings.checking(customer)];
        Job::Query(accounts.map(Operation::Read).to_vec())
    }

    fn job(&mut self, plan: Plan) -> Job {
        let settings = &self.settings;
        let savings = settings.savings(plan.from);
        let checking = settings.checking(plan.from);
        let mut conditions = Vec::new();
        let mut transfers = Vec::new();
        match (plan.kind, plan.seen) {
            (TransactionKind::Balance, _) | (TransactionKind::Amalgamate | TransactionKind::WriteCheck, None) => {
                return self.read_balances(plan.from);
            }
            (TransactionKind::DepositChecking, _) => {
                transfers.push(settings.transfer(settings.cash(), checking, DEPOSIT))
            }
            (TransactionKind::SendPayment, _) => {
                conditions.push(at_least(checking, balance(PAYMENT)));
                transfers.push(settings.transfer(checking, settings.checking(plan.to), PAYMENT));
            }
            (TransactionKind::TransactSavings, _) => {
                transfers.push(settings.transfer(savings, settings.cash(), SAVINGS))
            }
            (TransactionKind::WriteCheck, Some(seen)) => {
                transfers.push(settings.transfer(checking, settings.cash(), CHECK));
                let pairs = [savings, checking].into_iter().zip(seen);
                if sum(&seen) < CHECK as i128 {
                    transfers.push(settings.transfer(checking, settings.fees(), PENALTY));
                    conditions.extend(pairs.map(|(account, seen)| at_most(account, seen)));
                } else {
                    conditions.extend(pairs.map(|(account, seen)| at_least(account, seen)));
                }
            }
            (TransactionKind::Amalgamate, Some(seen)) => {
                let to = settings.checking(plan.to);
                for (account, seen) in [savings, checking].into_iter().zip(seen) {
                    conditions.extend([at_least(account, seen), at_most(account, seen)]);
                    let (debit, credit) = if seen.negative { (to, account) } else { (account, to) };
                    if seen.magnitude > 0 {
                        transfers.push(settings.transfer(debit, credit, seen.magnitude));
                    }
                }
            }
        }
        transaction(&mut self.rng, conditions, transfers.into_iter().map(Operation::Transfer).collect())
    }
}

impl JobGenerator for Smallbank {
    fn next(&mut self) -> Option<Job> {
        if std::mem::replace(&mut self.busy, true) {
            return None;
        }
        let plan = match self.plan.take() {
            // There is nothing to move.
            Some(Plan {
                kind: TransactionKind::Amalgamate,
                seen: Some([Balance { magnitude: 0, .. }, Balance { magnitude: 0, .. }]),
                ..
            })
            | None => self.plan(),
            Some(plan) => plan,
        };
        self.plan = Some(plan);
        Some(self.job(plan))
    }

    fn on_result(&mut self, result: &JobResult) {
        self.busy = false;
        let Some(plan) = self.plan.take() else { return };
        let needs_balances = matches!(plan.kind, TransactionKind::Amalgamate | TransactionKind::WriteCheck);
        self.plan = match (result, plan.seen) {
            (JobResult::Replies(replies), None) if needs_balances => match replies[..] {
                [Reply::Account(savings), Reply::Account(checking)] => {
                    Some(Plan { seen: Some([savings.balance(), checking.balance()]), ..plan })
                }
                _ => None,
            },
            (JobResult::Rejected(Reason::Condition), Some(_)) => Some(Plan { seen: None, ..plan }),
            _ => None,
        };
    }
}

fn balance(magnitude: u128) -> Balance {
    Balance { negative: false, magnitude }
}

fn at_least(account: AccountId, balance: Balance) -> Condition {
    Condition::AtLeast(BalanceCondition { account, balance })
}

fn at_most(account: AccountId, balance: Balance) -> Condition {
    Condition::AtMost(BalanceCondition { account, balance })
}

pub(crate) fn signed(balance: Balance) -> i128 {
    let magnitude = i128::try_from(balance.magnitude).unwrap_or(i128::MAX);
    if balance.negative { -magnitude } else { magnitude }
}

fn sum(balances: &[Balance]) -> i128 {
    balances.iter().fold(0, |sum, balance| sum.saturating_add(signed(*balance)))
}

/// Checks a read of all accounts of the bank at one moment: they add up to zero, and no savings are below it.
///
/// # Errors
/// Returns a description of the violation.
pub fn check(settings: &Settings, accounts: impl IntoIterator<Item = Account>) -> Result<(), String> {
    let mut total = 0i128;
    for account in accounts {
        let balance = signed(account.balance());
        let offset = account.id.0.wrapping_sub(settings.first.0);
        // Savings accounts are at the even offsets after cash and fees.
        if offset >= 2 && offset.is_multiple_of(2) && balance < 0 {
            return Err(format!("savings account {} is below zero: {balance}", account.id));
        }
        total = total.saturating_add(balance);
    }
    if total == 0 { Ok(()) } else { Err(format!("{total} more than was paid in")) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::jobs::tests::chi_square;

    fn settings() -> Settings {
        Settings { customers: 20, ..Settings::uniform(AccountId(100)) }
    }

    fn post(bank: &mut BTreeMap<AccountId, Account>, transfer: &Transfer) {
        bank.get_mut(&transfer.debit).expect("it is open").debits_posted += transfer.amount;
        bank.get_mut(&transfer.credit).expect("it is open").credits_posted += transfer.amount;
    }

    fn open(settings: &Settings) -> BTreeMap<AccountId, Account> {
        let all = settings.new_accounts().into_iter();
        let mut bank: BTreeMap<AccountId, Account> =
            all.map(|new| (new.id, Account { id: new.id, flags: new.flags, ..Account::default() })).collect();
        for transfer in (0..settings.customers).flat_map(|customer| settings.funding(customer)) {
            post(&mut bank, &transfer);
        }
        bank
    }

    fn carry_out(bank: &mut BTreeMap<AccountId, Account>, job: &Job) -> JobResult {
        let transaction = match job {
            Job::Query(reads) => {
                let read = |operation: &Operation| match operation {
                    Operation::Read(account) => Reply::Account(bank[account]),
                    other => panic!("{other:?}"),
                };
                return JobResult::Replies(reads.iter().map(read).collect());
            }
            Job::Transact(transaction) => transaction,
        };
        assert_eq!(transaction.validation_error(), None);
        let holds = |condition: &Condition| match condition {
            Condition::AtLeast(is) => bank[&is.account].balance().is_at_least(is.balance),
            Condition::AtMost(is) => is.balance.is_at_least(bank[&is.account].balance()),
            other => panic!("{other:?}"),
        };
        if !transaction.conditions.iter().all(holds) {
            return JobResult::Rejected(Reason::Condition);
        }
        let mut after = bank.clone();
        for transfer in transaction.transfers() {
            post(&mut after, transfer);
        }
        let limited = |account: &Account| account.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS);
        if after.values().any(|account| limited(account) && account.balance().negative) {
            return JobResult::Rejected(Reason::ExceedsCredits);
        }
        *bank = after;
        JobResult::Replies(Vec::new())
    }

    #[test]
    fn money_is_conserved_and_all_kinds_happen_as_often_as_they_should() {
        let settings = settings();
        let mut bank = open(&settings);
        let mut clients: Vec<Smallbank> = (0..3).map(|seed| Smallbank::new(settings.clone(), seed)).collect();
        let mut counts = [0u64; 6];
        let mut stale = 0;
        let mut rng = Rng::new(8);
        while counts.iter().sum::<u64>() < 6000 {
            let client = &mut clients[rng.below(3) as usize];
            let is_new = client.plan.is_none();
            let job = client.next().expect("the last one has ended");
            let kind = client.kind().expect("it is under way");
            if is_new {
                counts[KINDS.iter().position(|other| *other == kind).expect("a kind")] += 1;
            }
            let seen = client.plan.is_some_and(|plan| plan.seen.is_some());
            let result = carry_out(&mut bank, &job);
            stale += u64::from(seen && result == JobResult::Rejected(Reason::Condition));
            client.on_result(&result);
            check(&settings, bank.values().copied()).expect("money is conserved");
        }
        // Five degrees of freedom: 20.5 is exceeded once in a thousand.
        let chi = chi_square(&counts, &MIX);
        assert!(chi < 20.5, "{counts:?}: chi-square {chi}");
        assert!(stale > 10, "{stale} found a changed balance");
        assert!(bank[&settings.fees()].credits_posted > 0, "checks were overdrawn");
    }

    #[test]
    fn the_hot_customers_get_90_percent_of_the_draws() {
        let mut client = Smallbank::new(Settings::hot(AccountId(1)), 4);
        let hot = (0..20_000).filter(|_| client.customer() < 4_000).count();
        assert!((17_800..18_200).contains(&hot), "{hot} of 20,000");
        let funding = client.settings.funding(99_999);
        assert!(
            funding.iter().all(|t| (u128::from(MIN_BALANCE)..=u128::from(MAX_BALANCE)).contains(&t.amount)),
            "{funding:?}"
        );
    }

    #[test]
    fn money_from_nowhere_and_savings_below_zero_are_found() {
        let settings = settings();
        let mut bank = open(&settings);
        bank.get_mut(&settings.fees()).expect("it is open").credits_posted += 1;
        assert!(check(&settings, bank.values().copied()).unwrap_err().contains("1 more than was paid in"));
        let mut bank = open(&settings);
        let stolen = Transfer { amount: 9_999_999, ..settings.transfer(settings.savings(1), settings.cash(), 0) };
        post(&mut bank, &stolen);
        assert!(check(&settings, bank.values().copied()).unwrap_err().contains("below zero"));
    }
}

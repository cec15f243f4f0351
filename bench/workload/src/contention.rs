//! Contention: all clients send the same kind of transaction, on the same accounts or keys.
//!
//! Each has a random name, as over HTTP. The name's home is usually in another group, so even a single key stays locked
//! through a two-phase commit.

use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{
    Add, Balance, BalanceCondition, Condition, Flags, Key, KeyCondition, NewAccount, Operation, Transaction, Transfer,
    TxnName, Value,
};
use drachma_protocol::rng::Rng;

use crate::jobs::{Job, JobGenerator, JobResult, key, put};
use crate::smallbank::signed;
use crate::spec::{FinalData, FinalReads};

const LEDGER: u32 = 1;
const CODE: u16 = 1;
/// A limit for the shop's balance that no run reaches.
const SHOP_LIMIT: Balance = Balance { negative: false, magnitude: 1 << 100 };

/// What the clients contend for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Kind {
    /// The bank pays the shop. Payments need not take turns, so this is the baseline.
    Plain,
    /// The same, with a condition on the shop's balance that always holds.
    Condition,
    /// Adds 1 to one key.
    Counter,
    /// Adds 1 to each of four keys, which have different parts.
    Keys,
    /// Each client claims one seat after the other, if it is free, and counts it as sold. One client wins each.
    Swap,
    /// A wallet that must not be overdrawn pays the shop, and gets enough for half of these payments.
    Scarce,
}

/// The settings of a run, the same for all of its clients.
#[derive(Clone, Debug)]
pub struct Settings {
    pub kind: Kind,
    /// The first of three accounts: the bank, the shop and the wallet.
    pub first: AccountId,
    /// The beginning of all keys. It must be new, or all seats are taken already.
    pub prefix: String,
}

impl Settings {
    fn accounts(&self) -> [AccountId; 3] {
        [0, 1, 2].map(|offset| AccountId(self.first.0 + offset))
    }

    fn counters(&self) -> [Key; 4] {
        ["w", "x", "y", "z"].map(|part| key(format!("{}{part}/n", self.prefix)))
    }

    fn seat(&self, name: impl std::fmt::Display) -> Key {
        key(format!("{}seats/{name}", self.prefix))
    }

    /// The accounts that must exist before the first transaction.
    pub fn new_accounts(&self) -> Vec<NewAccount> {
        let rules = [Flags::NONE, Flags::NONE, Flags::DEBITS_MUST_NOT_EXCEED_CREDITS];
        let account = |(id, flags)| NewAccount { id, ledger: LEDGER, code: CODE, flags, ..NewAccount::default() };
        self.accounts().into_iter().zip(rules).map(account).collect()
    }

    /// What [`Settings::check`] needs.
    pub fn final_reads(&self) -> FinalReads {
        match self.kind {
            Kind::Plain | Kind::Condition | Kind::Scarce => FinalReads::Accounts(self.accounts().to_vec()),
            Kind::Counter | Kind::Keys => FinalReads::Keys(self.counters().to_vec()),
            Kind::Swap => FinalReads::Parts(vec![self.seat("")]),
        }
    }

    /// Checks the data after all writes have ended. A single counter has no invariant: only a history shows whether it
    /// has lost an increment.
    ///
    /// # Errors
    /// Returns a description of the violation.
    pub fn check(&self, data: &FinalData) -> Result<(), String> {
        let number = |key: &Key| data.keys.get(key).and_then(Value::number).unwrap_or(0);
        match self.kind {
            Kind::Plain | Kind::Condition | Kind::Scarce => {
                let balance = |id| data.accounts.get(&id).map_or(0, |account| signed(account.balance()));
                let [bank, shop, wallet] = self.accounts().map(balance);
                if bank + shop + wallet != 0 || wallet < 0 {
                    return Err(format!("the bank has {bank}, the shop {shop} and the wallet {wallet}"));
                }
            }
            Kind::Counter => {}
            Kind::Keys => {
                let counts = self.counters().map(|key| number(&key));
                if counts.iter().any(|count| *count != counts[0]) {
                    return Err(format!("the counters differ: {counts:?}"));
                }
            }
            Kind::Swap => {
                let sold = self.seat("sold");
                let taken = data.keys.keys().filter(|key| key.part() == sold.part() && **key != sold).count();
                if number(&sold) != taken as i64 {
                    return Err(format!("{} seats were sold, but {taken} are taken", number(&sold)));
                }
            }
        }
        Ok(())
    }
}

/// The transactions of one client.
#[derive(Clone, Debug)]
pub struct Contention {
    settings: Settings,
    rng: Rng,
    sent: u64,
}

impl Contention {
    /// The transactions whose names are determined by `seed`.
    pub fn new(settings: Settings, seed: u64) -> Contention {
        Contention { settings, rng: Rng::new(seed), sent: 0 }
    }
}

impl JobGenerator for Contention {
    fn next(&mut self) -> Option<Job> {
        let settings = &self.settings;
        let [bank, shop, wallet] = settings.accounts();
        let pay = |debit, credit| {
            let transfer = Transfer { debit, credit, amount: 1, ledger: LEDGER, code: CODE, ..Transfer::default() };
            Operation::Transfer(transfer)
        };
        let count = |key| Operation::Add(Add { key, delta: 1 });
        let mut conditions = Vec::new();
        let operations = match settings.kind {
            Kind::Plain => vec![pay(bank, shop)],
            Kind::Condition => {
                conditions.push(Condition::AtMost(BalanceCondition { account: shop, balance: SHOP_LIMIT }));
                vec![pay(bank, shop)]
            }
            Kind::Counter => settings.counters().into_iter().take(1).map(count).collect(),
            Kind::Keys => settings.counters().map(count).to_vec(),
            Kind::Swap => {
                let seat = settings.seat(self.sent);
                conditions.push(Condition::Is(KeyCondition { key: seat.clone(), value: None }));
                vec![put(seat, 1), count(settings.seat("sold"))]
            }
            Kind::Scarce if self.sent.is_multiple_of(3) => vec![pay(bank, wallet)],
            Kind::Scarce => vec![pay(wallet, shop)],
        };
        self.sent += 1;
        let name: TxnName = format!("contention-{:032x}", self.rng.next_u128()).parse().expect("it is a valid name");
        Some(Job::Transact(Transaction::new(TransferId(0), conditions, operations).named(name)))
    }

    fn on_result(&mut self, _ended: &JobResult) {}
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::Account;

    use super::*;

    fn settings(kind: Kind) -> Settings {
        Settings { kind, first: AccountId(7), prefix: "busy-".to_owned() }
    }

    #[test]
    fn every_kind_is_valid_and_has_new_names() {
        for kind in [Kind::Plain, Kind::Condition, Kind::Counter, Kind::Keys, Kind::Swap, Kind::Scarce] {
            let mut client = Contention::new(settings(kind), 1);
            let [Some(Job::Transact(first)), Some(Job::Transact(second))] = [client.next(), client.next()] else {
                panic!("{kind:?} sends only transactions")
            };
            assert_eq!([first.validation_error(), second.validation_error()], [None, None], "{kind:?}");
            assert_ne!(first.name(), second.name());
        }
    }

    #[test]
    fn the_check_finds_a_part_of_a_transaction() {
        let mut data = FinalData::default();
        let kinds = [Kind::Plain, Kind::Keys, Kind::Swap].map(settings);
        assert!(kinds.iter().all(|settings| settings.check(&data).is_ok()));
        data.accounts.insert(AccountId(8), Account { credits_posted: 1, ..Account::default() });
        data.keys.insert(kinds[1].counters()[2].clone(), Value::from(1));
        data.keys.insert(kinds[2].seat(0), Value::from(1));
        assert!(kinds.iter().all(|settings| settings.check(&data).is_err()));
    }
}

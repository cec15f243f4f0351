//! A complete workload: its setup, the operations of each client, and its final check.
//!
//! To run it on a cluster, simulated or real: first [`Play::opening`], once; then a [`Player`] for each client; and at
//! the end, after all writes have ended, [`Play::check_end`] on the remaining data.

use std::collections::BTreeMap;

use drachma_types::ids::AccountId;
use drachma_types::model::{Account, Key, NewAccount, Operation, Outcome, Reply, Transfer, Value};
use drachma_types::placement::map::ShardMap;
use drachma_types::rng::Rng;

use crate::jobs::Jobs;
use crate::{Workload, bank, cycle, ledger, smallbank, tpcb, transfer, ycsb};

/// The first account of workloads that create their own, beyond those of any data set.
const OWN: u128 = 1 << 40;
/// The accounts of the ledger, the keys of the ring, the customers of SmallBank, the records of YCSB: few enough for
/// clients to conflict.
const FEW: u64 = 30;
/// The first id of the transfers that fund the bank.
const FUNDING: u128 = 0xba << 120;

/// The name of a workload.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Name {
    /// Transfers between the accounts of the data set.
    Transfer,
    /// Jepsen's bank.
    Bank,
    /// Jepsen's ledger.
    Ledger,
    /// FoundationDB's cycle.
    Cycle,
    /// YCSB A.
    Ycsb,
    /// TPC-B.
    Tpcb,
    /// SmallBank.
    Smallbank,
}

impl Name {
    /// Every workload.
    pub const ALL: [Name; 7] =
        [Name::Transfer, Name::Bank, Name::Ledger, Name::Cycle, Name::Ycsb, Name::Tpcb, Name::Smallbank];

    /// Its name on the command line.
    pub const fn word(self) -> &'static str {
        match self {
            Name::Transfer => "transfer",
            Name::Bank => "bank",
            Name::Ledger => "ledger",
            Name::Cycle => "cycle",
            Name::Ycsb => "ycsb",
            Name::Tpcb => "tpcb",
            Name::Smallbank => "smallbank",
        }
    }
}

/// A workload with its settings.
#[derive(Clone, Debug)]
pub enum Play {
    /// See [`transfer`].
    Transfer(transfer::Settings),
    /// See [`bank`].
    Bank(bank::Settings),
    /// See [`ledger`].
    Ledger(ledger::Settings),
    /// See [`cycle`].
    Cycle(cycle::Settings),
    /// See [`ycsb`].
    Ycsb(ycsb::Settings),
    /// See [`tpcb`].
    Tpcb(tpcb::Settings),
    /// See [`smallbank`].
    Smallbank(smallbank::Settings),
}

/// The operations of a client.
pub enum Player {
    /// Transfers, and reads of accounts.
    Accounts(Box<dyn Workload + Send>),
    /// Transactions, and reads of several things at once.
    Keys(Box<dyn Jobs + Send>),
}

/// A step of the setup.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Opening {
    /// Create these accounts.
    Accounts(Vec<NewAccount>),
    /// Execute these transfers, which all commit.
    Transfers(Vec<Transfer>),
    /// Execute this as one transaction, which commits.
    Transaction(Vec<Operation>),
}

/// The data after all writes have ended.
#[derive(Clone, Debug, Default)]
pub struct Closing {
    /// Accounts that exist.
    pub accounts: BTreeMap<AccountId, Account>,
    /// Keys that exist.
    pub keys: BTreeMap<Key, Value>,
    /// All requested transfers, with their outcomes if known.
    pub transfers: Vec<(Transfer, Option<Outcome>)>,
}

/// What has to be read for the final check.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Rest {
    /// These accounts.
    Accounts(Vec<AccountId>),
    /// These keys.
    Keys(Vec<Key>),
    /// All keys from each of these on, within the same shard.
    Parts(Vec<Key>),
}

impl Play {
    /// The workload on a cluster whose data set has this many accounts.
    pub fn new(name: Name, accounts: u64) -> Play {
        let own = |count: u128| (1..=count).map(|id| AccountId(OWN + id)).collect();
        match name {
            Name::Transfer => Play::Transfer(transfer::Settings {
                accounts,
                hot: 4,
                hot_percent: 20,
                reads_percent: 30,
                batch: 1,
                largest_amount: 5,
                ..transfer::Settings::default()
            }),
            Name::Bank => Play::Bank(bank::Settings::new(own(bank::ACCOUNTS as u128), AccountId(OWN), FUNDING)),
            Name::Ledger => Play::Ledger(ledger::Settings::new(own(FEW.into()), AccountId(OWN))),
            Name::Cycle => Play::Cycle(cycle::Settings { length: FEW, prefix: "ring".to_owned() }),
            Name::Ycsb => {
                let mix = ycsb::Mix::A;
                let prefix = "ycsb".to_owned();
                Play::Ycsb(ycsb::Settings { mix, records: FEW, parts: 3, clients: 1, client: 0, prefix })
            }
            Name::Tpcb => Play::Tpcb(tpcb::Settings { accounts: 100, ..tpcb::Settings::new(3, 15) }),
            Name::Smallbank => {
                Play::Smallbank(smallbank::Settings { customers: FEW, ..smallbank::Settings::uniform(AccountId(OWN)) })
            }
        }
    }

    /// Whether some of its accounts have no owner in this map: a map by ranges only has the accounts of its data set.
    pub fn is_homeless(&self, map: &ShardMap) -> bool {
        matches!(self, Play::Bank(_) | Play::Ledger(_) | Play::Smallbank(_)) && map.owner_of(AccountId(OWN)).is_none()
    }

    /// The generator of one client's operations.
    pub fn player(&self, map: &ShardMap, seed: u64) -> Player {
        match self.clone() {
            Play::Transfer(settings) => {
                Player::Accounts(Box::new(transfer::Transfers::new(settings, map.clone(), seed)))
            }
            Play::Bank(settings) => Player::Accounts(Box::new(bank::Bank::new(settings, seed))),
            Play::Ledger(settings) => Player::Accounts(Box::new(ledger::Ledger::new(settings, seed))),
            Play::Cycle(settings) => Player::Keys(Box::new(cycle::Cycle::new(settings, seed))),
            Play::Ycsb(settings) => Player::Keys(Box::new(ycsb::Ycsb::new(settings, seed))),
            Play::Tpcb(settings) => Player::Keys(Box::new(tpcb::Tpcb::new(settings, seed))),
            Play::Smallbank(settings) => Player::Keys(Box::new(smallbank::Smallbank::new(settings, seed))),
        }
    }

    /// The setup, in this order. The bank and the ledger set themselves up.
    pub fn opening(&self, rng: &mut Rng) -> Vec<Opening> {
        match self {
            Play::Transfer(_) | Play::Bank(_) | Play::Ledger(_) | Play::Tpcb(_) => Vec::new(),
            Play::Cycle(ring) => ring.opening(10).into_iter().map(Opening::Transaction).collect(),
            Play::Ycsb(table) => {
                (0..table.records).map(|record| Opening::Transaction(table.insert(record, rng))).collect()
            }
            Play::Smallbank(bank) => {
                let funding = (0..bank.customers).flat_map(|customer| bank.funding(customer)).collect();
                vec![Opening::Accounts(bank.opening()), Opening::Transfers(funding)]
            }
        }
    }

    /// Checks the replies of a query, made at any time.
    ///
    /// # Errors
    /// What is wrong.
    pub fn check_read(&self, replies: &[Reply]) -> Result<(), String> {
        match self {
            Play::Ycsb(table) => replies.iter().try_for_each(|reply| ycsb::check(table, reply)),
            _ => Ok(()),
        }
    }

    /// Checks accounts that were read together.
    ///
    /// # Errors
    /// What is wrong.
    pub fn check_accounts(&self, accounts: &[(AccountId, Option<Account>)]) -> Result<(), String> {
        match self {
            // Clients read all accounts of the bank only once they have seen it funded.
            Play::Bank(bank) if accounts.len() == bank.accounts.len() => bank::check(bank, accounts),
            _ => Ok(()),
        }
    }

    /// What [`Play::check_end`] needs besides the transfers.
    pub fn rest(&self) -> Rest {
        match self {
            Play::Transfer(_) | Play::Ledger(_) | Play::Ycsb(_) => Rest::Accounts(Vec::new()),
            Play::Bank(bank) => Rest::Accounts(bank.accounts.clone()),
            Play::Cycle(ring) => Rest::Keys((0..ring.length).map(|node| ring.key(node)).collect()),
            Play::Tpcb(branches) => Rest::Parts((0..branches.branches).map(|branch| branches.part(branch)).collect()),
            Play::Smallbank(bank) => Rest::Accounts(bank.opening().iter().map(|account| account.id).collect()),
        }
    }

    /// Checks the data after all writes have ended.
    ///
    /// # Errors
    /// What is wrong.
    pub fn check_end(&self, data: &Closing) -> Result<(), String> {
        match self {
            Play::Transfer(_) | Play::Ycsb(_) => Ok(()), // Covered by the ledger's own sums and the checks of each read.
            Play::Bank(bank) => {
                let found = bank.accounts.iter().map(|id| (*id, data.accounts.get(id).copied()));
                bank::check(bank, &found.collect::<Vec<_>>())
            }
            Play::Ledger(ledger) => {
                ledger::check(ledger, data.transfers.iter().map(|(transfer, outcome)| (transfer, *outcome)))
            }
            Play::Cycle(ring) => {
                let reply = |node| Reply::Value(data.keys.get(&ring.key(node)).cloned());
                cycle::check(ring, &(0..ring.length).map(reply).collect::<Vec<_>>())
            }
            Play::Tpcb(branches) => {
                let parts: Vec<Key> = (0..branches.branches).map(|branch| branches.part(branch)).collect();
                let mut sums = tpcb::Sums::default();
                let own = |key: &Key| parts.iter().any(|part| part.part() == key.part());
                data.keys.iter().filter(|(key, _)| own(key)).try_for_each(|(key, value)| sums.add(key, value))?;
                sums.check()
            }
            Play::Smallbank(bank) => {
                let found = bank.opening().into_iter().filter_map(|account| data.accounts.get(&account.id).copied());
                smallbank::check(bank, found)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_at_the_end_is_told() {
        for name in [Name::Bank, Name::Cycle] {
            let play = Play::new(name, 10);
            assert!(play.check_end(&Closing::default()).is_err(), "{}", name.word());
        }
        let ring = Play::new(Name::Cycle, 10);
        let mut keys = BTreeMap::new();
        for opening in ring.opening(&mut Rng::new(1)) {
            let Opening::Transaction(operations) = opening else { panic!("{opening:?}") };
            for operation in operations {
                let Operation::Put(put) = operation else { panic!("{operation:?}") };
                keys.insert(put.key, put.value);
            }
        }
        let mut closing = Closing { keys, ..Closing::default() };
        assert_eq!(ring.check_end(&closing), Ok(()));
        let first = closing.keys.keys().next().cloned().expect("a ring has keys");
        closing.keys.insert(first, Value::from(0));
        assert!(ring.check_end(&closing).is_err());
    }
}

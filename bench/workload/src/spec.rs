//! A complete workload: its setup, the operations of each client, and its final check.
//!
//! To run it on a cluster, simulated or real: first [`WorkloadSpec::setup`], once; then a [`ClientWorkload`] for each
//! client; and at the end, after all writes have ended, [`WorkloadSpec::check_end`] on the remaining data.

use std::collections::BTreeMap;

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Account, Key, KeyEntry, NewAccount, Operation, Outcome, Reply, Transfer, Value};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;

use crate::jobs::JobGenerator;
use crate::{Workload, bank, contention, cycle, ledger, smallbank, tpcb, transfer, ycsb};

/// The first account of workloads that create their own, beyond those of any data set.
const FIRST_OWN_ACCOUNT: u128 = 1 << 40;
/// The accounts of the ledger, the keys of the ring, the customers of SmallBank, the records of YCSB: few enough for
/// clients to conflict.
const ITEM_COUNT: u64 = 30;
/// The first id of the transfers that fund the bank.
const FIRST_FUNDING_ID: u128 = 0xba << 120;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum WorkloadName {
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
    Tpcb,
    Smallbank,
}

impl WorkloadName {
    pub const ALL: [WorkloadName; 7] = [
        WorkloadName::Transfer,
        WorkloadName::Bank,
        WorkloadName::Ledger,
        WorkloadName::Cycle,
        WorkloadName::Ycsb,
        WorkloadName::Tpcb,
        WorkloadName::Smallbank,
    ];

    /// Its name on the command line.
    pub const fn as_str(self) -> &'static str {
        match self {
            WorkloadName::Transfer => "transfer",
            WorkloadName::Bank => "bank",
            WorkloadName::Ledger => "ledger",
            WorkloadName::Cycle => "cycle",
            WorkloadName::Ycsb => "ycsb",
            WorkloadName::Tpcb => "tpcb",
            WorkloadName::Smallbank => "smallbank",
        }
    }
}

#[derive(Clone, Debug)]
pub enum WorkloadSpec {
    Transfer(transfer::Settings),
    Bank(bank::Settings),
    Ledger(ledger::Settings),
    Cycle(cycle::Settings),
    Ycsb(ycsb::Settings),
    Tpcb(tpcb::Settings),
    Smallbank(smallbank::Settings),
    Contention(contention::Settings),
}

pub enum ClientWorkload {
    Accounts(Box<dyn Workload + Send>),
    /// Transactions, and reads of several things at once.
    Keys(Box<dyn JobGenerator + Send>),
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum SetupStep {
    Accounts(Vec<NewAccount>),
    /// Execute these transfers, which all commit.
    Transfers(Vec<Transfer>),
    /// Execute this as one transaction, which commits.
    Transaction(Vec<Operation>),
}

/// The data after all writes have ended.
#[derive(Clone, Debug, Default)]
pub struct FinalData {
    /// Accounts that exist.
    pub accounts: BTreeMap<AccountId, Account>,
    /// Keys that exist.
    pub keys: BTreeMap<Key, Value>,
    /// All requested transfers, with their outcomes if known.
    pub transfers: Vec<(Transfer, Option<Outcome>)>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum FinalReads {
    Accounts(Vec<AccountId>),
    Keys(Vec<Key>),
    /// All keys from each of these on that have the same part (the text before the first `/`).
    Parts(Vec<Key>),
}

impl WorkloadSpec {
    /// The workload on a cluster whose data set has this many accounts.
    pub fn new(name: WorkloadName, accounts: u64) -> WorkloadSpec {
        let own = |count: u128| (1..=count).map(|id| AccountId(FIRST_OWN_ACCOUNT + id)).collect();
        match name {
            WorkloadName::Transfer => WorkloadSpec::Transfer(transfer::Settings {
                accounts,
                hot: 4,
                hot_percent: 20,
                reads_percent: 30,
                batch: 1,
                largest_amount: 5,
                ..transfer::Settings::default()
            }),
            WorkloadName::Bank => WorkloadSpec::Bank(bank::Settings::new(
                own(bank::ACCOUNTS as u128),
                AccountId(FIRST_OWN_ACCOUNT),
                FIRST_FUNDING_ID,
            )),
            WorkloadName::Ledger => {
                WorkloadSpec::Ledger(ledger::Settings::new(own(ITEM_COUNT.into()), AccountId(FIRST_OWN_ACCOUNT)))
            }
            WorkloadName::Cycle => {
                WorkloadSpec::Cycle(cycle::Settings { length: ITEM_COUNT, prefix: "ring".to_owned() })
            }
            WorkloadName::Ycsb => {
                let mix = ycsb::Mix::A;
                let prefix = "ycsb".to_owned();
                WorkloadSpec::Ycsb(ycsb::Settings { mix, records: ITEM_COUNT, parts: 3, clients: 1, client: 0, prefix })
            }
            WorkloadName::Tpcb => WorkloadSpec::Tpcb(tpcb::Settings { accounts: 100, ..tpcb::Settings::new(3, 15) }),
            WorkloadName::Smallbank => WorkloadSpec::Smallbank(smallbank::Settings {
                customers: ITEM_COUNT,
                ..smallbank::Settings::uniform(AccountId(FIRST_OWN_ACCOUNT))
            }),
        }
    }

    /// Whether some of its accounts have no owner in this map: a map by ranges only has the accounts of its data set.
    pub fn has_unplaced_accounts(&self, map: &ShardMap) -> bool {
        matches!(
            self,
            WorkloadSpec::Bank(_) | WorkloadSpec::Ledger(_) | WorkloadSpec::Smallbank(_) | WorkloadSpec::Contention(_)
        ) && map.owner_of(AccountId(FIRST_OWN_ACCOUNT)).is_none()
    }

    pub fn for_client(&self, map: &ShardMap, seed: u64) -> ClientWorkload {
        match self.clone() {
            WorkloadSpec::Transfer(settings) => {
                ClientWorkload::Accounts(Box::new(transfer::Transfers::new(settings, map.clone(), seed)))
            }
            WorkloadSpec::Bank(settings) => ClientWorkload::Accounts(Box::new(bank::Bank::new(settings, seed))),
            WorkloadSpec::Ledger(settings) => ClientWorkload::Accounts(Box::new(ledger::Ledger::new(settings, seed))),
            WorkloadSpec::Cycle(settings) => ClientWorkload::Keys(Box::new(cycle::Cycle::new(settings, seed))),
            WorkloadSpec::Ycsb(settings) => ClientWorkload::Keys(Box::new(ycsb::Ycsb::new(settings, seed))),
            WorkloadSpec::Tpcb(settings) => ClientWorkload::Keys(Box::new(tpcb::Tpcb::new(settings, seed))),
            WorkloadSpec::Smallbank(settings) => {
                ClientWorkload::Keys(Box::new(smallbank::Smallbank::new(settings, seed)))
            }
            WorkloadSpec::Contention(settings) => {
                ClientWorkload::Keys(Box::new(contention::Contention::new(settings, seed)))
            }
        }
    }

    /// The setup, in this order. The bank and the ledger set themselves up.
    pub fn setup(&self, rng: &mut Rng) -> Vec<SetupStep> {
        match self {
            WorkloadSpec::Transfer(_) | WorkloadSpec::Bank(_) | WorkloadSpec::Ledger(_) | WorkloadSpec::Tpcb(_) => {
                Vec::new()
            }
            WorkloadSpec::Cycle(ring) => ring.setup(10).into_iter().map(SetupStep::Transaction).collect(),
            WorkloadSpec::Ycsb(table) => {
                (0..table.records).map(|record| SetupStep::Transaction(table.insert(record, rng))).collect()
            }
            WorkloadSpec::Smallbank(bank) => {
                let funding = (0..bank.customers).flat_map(|customer| bank.funding(customer)).collect();
                vec![SetupStep::Accounts(bank.new_accounts()), SetupStep::Transfers(funding)]
            }
            WorkloadSpec::Contention(settings) => vec![SetupStep::Accounts(settings.new_accounts())],
        }
    }

    /// Checks the replies of a query, made at any time.
    ///
    /// # Errors
    /// Returns a description of the violation.
    pub fn check_read(&self, replies: &[Reply]) -> Result<(), String> {
        match self {
            WorkloadSpec::Ycsb(table) => replies.iter().try_for_each(|reply| ycsb::check(table, reply)),
            _ => Ok(()),
        }
    }

    /// Checks accounts that were read together.
    ///
    /// # Errors
    /// Returns a description of the violation.
    pub fn check_accounts(&self, accounts: &[(AccountId, Option<Account>)]) -> Result<(), String> {
        match self {
            // Clients read all accounts of the bank only once they have seen it funded.
            WorkloadSpec::Bank(bank) if accounts.len() == bank.accounts.len() => bank::check(bank, accounts),
            _ => Ok(()),
        }
    }

    /// What [`WorkloadSpec::check_end`] needs besides the transfers.
    pub fn final_reads(&self) -> FinalReads {
        match self {
            WorkloadSpec::Transfer(_) | WorkloadSpec::Ledger(_) | WorkloadSpec::Ycsb(_) => {
                FinalReads::Accounts(Vec::new())
            }
            WorkloadSpec::Bank(bank) => FinalReads::Accounts(bank.accounts.clone()),
            WorkloadSpec::Cycle(ring) => FinalReads::Keys((0..ring.length).map(|node| ring.key(node)).collect()),
            WorkloadSpec::Tpcb(branches) => {
                FinalReads::Parts((0..branches.branches).map(|branch| branches.part(branch)).collect())
            }
            WorkloadSpec::Smallbank(bank) => {
                FinalReads::Accounts(bank.new_accounts().iter().map(|account| account.id).collect())
            }
            WorkloadSpec::Contention(settings) => settings.final_reads(),
        }
    }

    /// Checks the data after all writes have ended.
    ///
    /// # Errors
    /// Returns a description of the violation.
    pub fn check_end(&self, data: &FinalData) -> Result<(), String> {
        match self {
            // Covered by the ledger's own sums and the checks of each read.
            WorkloadSpec::Transfer(_) | WorkloadSpec::Ycsb(_) => Ok(()),
            WorkloadSpec::Bank(bank) => {
                let found = bank.accounts.iter().map(|id| (*id, data.accounts.get(id).copied()));
                bank::check(bank, &found.collect::<Vec<_>>())
            }
            WorkloadSpec::Ledger(ledger) => {
                ledger::check(ledger, data.transfers.iter().map(|(transfer, outcome)| (transfer, *outcome)))
            }
            WorkloadSpec::Cycle(ring) => {
                let reply = |node| Reply::Value(data.keys.get(&ring.key(node)).cloned().map(KeyEntry::from));
                cycle::check(ring, &(0..ring.length).map(reply).collect::<Vec<_>>())
            }
            WorkloadSpec::Tpcb(branches) => {
                let parts: Vec<Key> = (0..branches.branches).map(|branch| branches.part(branch)).collect();
                let mut sums = tpcb::Sums::default();
                let own = |key: &Key| parts.iter().any(|part| part.part() == key.part());
                data.keys.iter().filter(|(key, _)| own(key)).try_for_each(|(key, value)| sums.add(key, value))?;
                sums.check()
            }
            WorkloadSpec::Smallbank(bank) => {
                let found =
                    bank.new_accounts().into_iter().filter_map(|account| data.accounts.get(&account.id).copied());
                smallbank::check(bank, found)
            }
            WorkloadSpec::Contention(settings) => settings.check(data),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_final_check_reports_missing_or_corrupt_data() {
        for name in [WorkloadName::Bank, WorkloadName::Cycle] {
            let spec = WorkloadSpec::new(name, 10);
            assert!(spec.check_end(&FinalData::default()).is_err(), "{}", name.as_str());
        }
        let ring = WorkloadSpec::new(WorkloadName::Cycle, 10);
        let mut keys = BTreeMap::new();
        for step in ring.setup(&mut Rng::new(1)) {
            let SetupStep::Transaction(operations) = step else { panic!("{step:?}") };
            for operation in operations {
                let Operation::Put(put) = operation else { panic!("{operation:?}") };
                keys.insert(put.key, put.value);
            }
        }
        let mut data = FinalData { keys, ..FinalData::default() };
        assert_eq!(ring.check_end(&data), Ok(()));
        let first = data.keys.keys().next().cloned().expect("a ring has keys");
        data.keys.insert(first, Value::from(0));
        assert!(ring.check_end(&data).is_err());
    }
}

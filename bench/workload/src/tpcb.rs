//! The pattern of TPC-B as run by pgbench: one transaction adds the same amount to an account, its teller and its
//! branch, and appends a row to the history.
//!
//! The keys of a branch have the same part (the text before the first `/`), so they are in the same shard. Only an
//! account of another branch can be in another shard.

use drachma_protocol::model::{Add, Key, Operation, Value};
use drachma_protocol::rng::Rng;

use crate::jobs::{Job, JobGenerator, JobResult, key, put, transaction};

pub const TELLERS: u64 = 10;
pub const ACCOUNTS: u64 = 100_000;
/// Amounts are uniform between minus this and this.
pub const MAX_DELTA: i64 = 5_000;

/// The settings of a bank, the same for all of its clients.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The number of branches: the scale.
    pub branches: u64,
    /// Tellers per branch, usually [`TELLERS`].
    pub tellers: u64,
    /// Accounts per branch, usually [`ACCOUNTS`].
    pub accounts: u64,
    /// Percentage of accounts from another branch than the teller: 0, or 15 as in TPC-B. Has no effect with one branch.
    pub remote_percent: u64,
    pub prefix: String,
}

impl Settings {
    /// The usual sizes at this scale.
    pub fn new(branches: u64, remote_percent: u64) -> Settings {
        Settings { branches, tellers: TELLERS, accounts: ACCOUNTS, remote_percent, prefix: "tpcb".to_owned() }
    }

    fn key(&self, branch: u64, rest: &str) -> Key {
        key(format!("{}{branch}/{rest}", self.prefix))
    }

    /// The prefix of all keys of a branch. Balances never touched do not exist and count as 0.
    pub fn part(&self, branch: u64) -> Key {
        self.key(branch, "")
    }
}

#[derive(Clone, Debug)]
pub struct Tpcb {
    settings: Settings,
    rng: Rng,
}

impl Tpcb {
    /// The transactions determined by `seed`.
    ///
    /// # Panics
    /// If there is no branch, teller or account.
    pub fn new(settings: Settings, seed: u64) -> Tpcb {
        assert!(
            settings.branches.min(settings.tellers).min(settings.accounts) > 0,
            "there are branches, tellers and accounts"
        );
        Tpcb { settings, rng: Rng::new(seed) }
    }
}

impl JobGenerator for Tpcb {
    fn next(&mut self) -> Option<Job> {
        let settings = &self.settings;
        let rng = &mut self.rng;
        let branch = rng.below(settings.branches);
        let remote = settings.branches > 1 && rng.chance(settings.remote_percent);
        let account_branch =
            if remote { (branch + 1 + rng.below(settings.branches - 1)) % settings.branches } else { branch };
        let teller = rng.below(settings.tellers);
        let account = rng.below(settings.accounts);
        let delta = rng.below(2 * MAX_DELTA as u64 + 1) as i64 - MAX_DELTA;
        let add = |key| Operation::Add(Add { key, delta });
        let row = settings.key(branch, &format!("h/{:032x}", rng.next_u128()));
        let operations = vec![
            add(settings.key(account_branch, &format!("a/{account}"))),
            add(settings.key(branch, &format!("t/{teller}"))),
            add(settings.key(branch, "sum")),
            put(row, delta),
        ];
        Some(transaction(rng, Vec::new(), operations))
    }

    fn on_result(&mut self, _ended: &JobResult) {}
}

/// The sums over accounts, tellers, branches and history.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Sums {
    pub accounts: i128,
    pub tellers: i128,
    pub branches: i128,
    pub history: i128,
}

impl Sums {
    /// Adds a row. All rows must be read at the same moment.
    ///
    /// # Errors
    /// If it does not belong to a bank.
    pub fn add(&mut self, key: &Key, value: &Value) -> Result<(), String> {
        let wrong = || format!("{key:?} has {value:?}, which is not a row of this workload");
        let number = i128::from(value.number().ok_or_else(wrong)?);
        let suffix = &key.as_bytes()[(key.part().len() + 1).min(key.as_bytes().len())..];
        let sum = match suffix {
            b"sum" => &mut self.branches,
            [b'a', b'/', ..] => &mut self.accounts,
            [b't', b'/', ..] => &mut self.tellers,
            [b'h', b'/', ..] => &mut self.history,
            _ => return Err(wrong()),
        };
        *sum += number;
        Ok(())
    }

    /// Checks that the four sums are equal.
    ///
    /// # Errors
    /// If they differ.
    pub fn check(&self) -> Result<(), String> {
        let Sums { accounts, tellers, branches, history } = *self;
        let equal = accounts == tellers && tellers == branches && branches == history;
        let sums = || format!("accounts {accounts}, tellers {tellers}, branches {branches}, history {history}");
        if equal { Ok(()) } else { Err(format!("the sums differ: {}", sums())) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_four_sums_are_equal_after_whole_transactions_and_differ_after_a_part_of_one() {
        let mut stream = Tpcb::new(Settings { accounts: 50, ..Settings::new(3, 15) }, 7);
        let mut store = BTreeMap::<Key, i64>::new();
        let mut remote = 0u64;
        let mut deltas = Vec::new();
        for _ in 0..5000 {
            let Some(Job::Transact(transaction)) = stream.next() else { panic!("transactions without end") };
            assert_eq!((transaction.validation_error(), transaction.operations.len()), (None, 4));
            let parts: Vec<&[u8]> = transaction
                .operations
                .iter()
                .map(|operation| match operation {
                    Operation::Add(Add { key, delta }) => {
                        *store.entry(key.clone()).or_default() += delta;
                        deltas.push(*delta);
                        key.part()
                    }
                    Operation::Put(put) => {
                        store.insert(put.key.clone(), put.value.number().expect("a number"));
                        put.key.part()
                    }
                    other => panic!("{other:?}"),
                })
                .collect();
            assert!(parts[1..].iter().all(|part| *part == parts[1]), "teller, branch and history lie together");
            remote += u64::from(parts[0] != parts[1]);
        }
        assert!((650..850).contains(&remote), "{remote} of 5000 are of another branch, not 15 %");
        assert!(deltas.iter().any(|delta| *delta < -4_900) && deltas.iter().any(|delta| *delta > 4_900));
        assert!(deltas.iter().all(|delta| delta.abs() <= MAX_DELTA));
        let sums = |store: &BTreeMap<Key, i64>| {
            let mut sums = Sums::default();
            for (key, number) in store {
                sums.add(key, &Value::from(*number)).expect("a row");
            }
            sums
        };
        assert_eq!(sums(&store).check(), Ok(()));
        *store.values_mut().next().expect("there are rows") += 1;
        assert!(sums(&store).check().unwrap_err().contains("differ"));
        let stranger = Key::new("tpcb0/x").expect("a key");
        assert!(Sums::default().add(&stranger, &Value::from(1)).is_err());
    }
}

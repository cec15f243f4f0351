//! Workloads: seeded generators of client operations without I/O, shared by the load generator and the simulator.
//!
//! A generator has settings and a seed and returns an endless sequence of operations; it knows neither clocks nor
//! connections. The caller sends the operations and passes in the results. If it keeps each pair as an [`Observation`],
//! it can check the workload's invariant afterwards.
//!
//! - [`transfer`]: transfers between accounts 1 to N. Invariant: the responses explain the balance of every account
//! - [`bank`]: Jepsen's bank: transfers, and reads of all accounts at once. Invariant: a read shows all accounts, none
//!   below zero, the right total
//! - [`ledger`]: Jepsen's ledger: deposits, then concurrent withdrawals. Invariant: no account pays out more than came
//!   in
//! - [`cycle`]: FoundationDB's cycle: keys form a ring, three successors are rewired. Invariant: the ring has its full
//!   length
//! - [`ycsb`]: YCSB A to F: records of ten fields. Invariant: a read shows whole records, each field its own value
//! - [`tpcb`]: TPC-B: account, teller, branch and history together. Invariant: the four sums are equal
//! - [`smallbank`]: SmallBank, conserving: two accounts per customer. Invariant: all accounts add up to zero, no
//!   savings below it
//! - [`contention`]: the same transaction from all clients. Invariant: no transaction has taken effect in part
//!
//! The last five generate [`jobs`]: transactions, and reads of several things at once. [`spec`] wraps all eight in one
//! interface, from the setup to the final check.
//!
//! [`hostile`] attacks derived ids and the extremes of every field, to test the readers of the history. [`communities`]
//! draws the accounts of transfers for measurements of resharding.

pub mod bank;
pub mod communities;
pub mod contention;
pub mod cycle;
pub mod distributions;
pub mod hostile;
pub mod jobs;
pub mod ledger;
pub mod smallbank;
pub mod spec;
pub mod tpcb;
pub mod transfer;
pub mod ycsb;

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Account, CreateResult, NewAccount, Outcome, Transfer};

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Operation {
    /// Create these accounts. Creating them again has no effect.
    CreateAccounts(Vec<NewAccount>),
    /// Execute these transfers, independently of each other. They may belong to different groups.
    Transfers(Vec<Transfer>),
    Read(AccountId),
    /// Read all of these accounts in one transaction: one consistent snapshot.
    Snapshot(Vec<AccountId>),
}

/// The result of an [`Operation`]. A part without a final response is `None`: it may or may not have taken effect.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Answer {
    /// One result for each new account.
    Created(Vec<Option<CreateResult>>),
    /// One outcome for each transfer.
    Transfers(Vec<Option<Outcome>>),
    /// The account, if it exists.
    Read(Option<Account>),
    /// The accounts in the order of the request, if they exist.
    Snapshot(Vec<Option<Account>>),
    /// The result of every part is unknown.
    Unknown,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Observation {
    pub operation: Operation,
    pub answer: Answer,
}

/// A generator that depends on the results of earlier operations. Several clients may each run one with the same
/// settings.
pub trait Workload {
    /// The next operation, or nothing if one in progress has to end first.
    fn next(&mut self) -> Option<Operation>;

    /// Passes in the result of an operation that [`Workload::next`] has returned. Called once for each.
    fn on_result(&mut self, observed: &Observation);
}

impl Observation {
    /// Every transfer of the operation with its outcome. Empty if it has no transfers.
    pub fn transfers(&self) -> impl Iterator<Item = (&Transfer, Option<Outcome>)> {
        let transfers = match &self.operation {
            Operation::Transfers(transfers) => transfers.as_slice(),
            _ => &[],
        };
        let outcome = |index: usize| match &self.answer {
            Answer::Transfers(outcomes) => outcomes.get(index).copied().flatten(),
            _ => None,
        };
        transfers.iter().enumerate().map(move |(index, transfer)| (transfer, outcome(index)))
    }

    pub fn accounts(&self) -> Vec<(AccountId, Option<Account>)> {
        match (&self.operation, &self.answer) {
            (Operation::Read(id), Answer::Read(account)) => vec![(*id, *account)],
            (Operation::Snapshot(ids), Answer::Snapshot(accounts)) => {
                ids.iter().copied().zip(accounts.iter().copied()).collect()
            }
            _ => Vec::new(),
        }
    }
}

//! Operations of the workloads: splits them into requests to groups, and combines the results.

use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::client::VersionedReply;
use drachma_protocol::model::{Account, CreateResult, NewAccount, Outcome, Transfer};
use drachma_workload::{Answer, Observation, Operation};

use super::Client;
use super::exchange::{JobPart, RequestBody};
use super::owners::by_key;
use crate::history::{CreationRecord, History, SnapshotRecord};

/// Maximum number of attempts to read a snapshot.
const MAX_SNAPSHOT_ROUNDS: u64 = 12;

#[derive(Debug)]
pub(super) struct Job {
    /// The index of its generator in the client.
    generator: Option<usize>,
    operation: Operation,
    progress: Progress,
    open_parts: usize,
    invoked: u64,
}

/// The results so far.
#[derive(Debug)]
enum Progress {
    Created(Vec<Option<CreateResult>>),
    Transfers(Vec<Option<Outcome>>),
    Read(Option<Option<Account>>),
    Snapshot(DoubleCollect),
}

/// A snapshot by double collect: the accounts are read again until two rounds in a row agree.
#[derive(Debug)]
struct DoubleCollect {
    number: u64,
    before: Option<Vec<Option<Account>>>,
    now: Vec<Option<Account>>,
    failed: bool,
}

pub(super) enum PartResult {
    Created(Vec<CreateResult>),
    Transfers(Vec<Option<Outcome>>),
    Read(Option<Account>),
    /// For a query; `None` if data was in doubt.
    Queried(Option<Vec<VersionedReply>>),
    /// For a query: some of its data is in another group.
    Moved,
    /// There is no result to pass on: it is unknown, or was recorded in the history directly.
    Unknown,
}

impl Client {
    pub(super) fn start_job(
        &mut self,
        now: u64,
        generator: Option<usize>,
        operation: Operation,
        history: &mut History,
    ) {
        self.open += 1;
        self.last_job += 1;
        let progress = match &operation {
            Operation::CreateAccounts(accounts) => Progress::Created(vec![None; accounts.len()]),
            Operation::Transfers(transfers) => Progress::Transfers(vec![None; transfers.len()]),
            Operation::Read(_) => Progress::Read(None),
            Operation::Snapshot(accounts) => Progress::Snapshot(DoubleCollect {
                number: 1,
                before: None,
                now: vec![None; accounts.len()],
                failed: false,
            }),
        };
        let job = Job { generator, operation: operation.clone(), progress, open_parts: 0, invoked: now };
        let id = self.last_job;
        self.jobs.insert(id, job);
        match operation {
            Operation::CreateAccounts(accounts) => self.create_all(now, id, &accounts, history),
            Operation::Transfers(transfers) => self.transfer_all(now, id, &transfers, history),
            Operation::Read(account) => self.read_all(now, id, &[account]),
            Operation::Snapshot(accounts) => self.read_all(now, id, &accounts),
        }
    }

    /// The group of an account, or the first group if the account has no owner.
    pub(super) fn group_of(&self, account: AccountId) -> GroupId {
        self.map.owner_of(account).unwrap_or(self.groups[0])
    }

    fn create_all(&mut self, now: u64, job: u64, accounts: &[NewAccount], history: &mut History) {
        let parts = by_key(accounts, |account| self.group_of(account.id));
        self.expect_parts(job, parts.len());
        for (group, indexes) in parts {
            let accounts = indexes.iter().map(|index| accounts[*index]).collect();
            self.create(now, group, accounts, Some(JobPart { job, indexes }), history);
        }
    }

    /// Asks one group to create accounts.
    pub(super) fn create(
        &mut self,
        now: u64,
        group: GroupId,
        accounts: Vec<NewAccount>,
        part: Option<JobPart>,
        history: &mut History,
    ) {
        let record = history.creations.len();
        let creation = CreationRecord { group, accounts: accounts.clone(), invoked: now, answers: Vec::new() };
        history.creations.push(creation);
        self.start_exchange(now, group, RequestBody::Create { accounts, record }, part);
    }

    fn transfer_all(&mut self, now: u64, job: u64, transfers: &[Transfer], history: &mut History) {
        for transfer in transfers {
            history.invoke(now, *transfer);
        }
        let parts = by_key(transfers, |transfer| self.route_of(transfer));
        self.expect_parts(job, parts.len());
        for ((group, across), indexes) in parts {
            let transfers = indexes.iter().map(|index| transfers[*index]).collect();
            let body = RequestBody::transfers(transfers, across);
            self.start_exchange(now, group, body, Some(JobPart { job, indexes }));
        }
    }

    fn read_all(&mut self, now: u64, job: u64, accounts: &[AccountId]) {
        self.expect_parts(job, accounts.len());
        for (index, account) in accounts.iter().enumerate() {
            let part = JobPart { job, indexes: vec![index] };
            self.start_exchange(now, self.group_of(*account), RequestBody::Read { account: *account }, Some(part));
        }
    }

    fn expect_parts(&mut self, job: u64, parts: usize) {
        if let Some(job) = self.jobs.get_mut(&job) {
            job.open_parts = parts;
        }
    }

    /// Splits a part into two.
    pub(super) fn add_part(&mut self, job: u64) {
        if let Some(job) = self.jobs.get_mut(&job) {
            job.open_parts += 1;
        }
    }

    pub(super) fn end_part(&mut self, now: u64, part: &JobPart, end: PartResult, history: &mut History) {
        let Some(job) = self.jobs.get_mut(&part.job) else { return self.end_query_part(now, part, end, history) };
        job.open_parts -= 1;
        match (&mut job.progress, end) {
            (Progress::Created(known), PartResult::Created(results)) => {
                for (index, result) in part.indexes.iter().zip(results) {
                    known[*index] = Some(result);
                }
            }
            (Progress::Transfers(known), PartResult::Transfers(outcomes)) => {
                for (index, outcome) in part.indexes.iter().zip(outcomes) {
                    known[*index] = outcome;
                }
            }
            (Progress::Read(known), PartResult::Read(account)) => *known = Some(account),
            (Progress::Snapshot(collect), PartResult::Read(account)) => {
                for index in &part.indexes {
                    collect.now[*index] = account;
                }
            }
            (Progress::Snapshot(collect), _) => collect.failed = true,
            _ => {}
        }
        if job.open_parts == 0 {
            self.end_collect(now, part.job, history);
        }
    }

    /// Ends an operation after all its parts, unless it is a snapshot that must be read again.
    fn end_collect(&mut self, now: u64, id: u64, history: &mut History) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let (Progress::Snapshot(collect), Operation::Snapshot(accounts)) = (&mut job.progress, &job.operation) else {
            return self.end_job(now, id, history);
        };
        if collect.failed || collect.before.as_ref() == Some(&collect.now) || collect.number >= MAX_SNAPSHOT_ROUNDS {
            return self.end_job(now, id, history);
        }
        collect.number += 1;
        let nothing = vec![None; collect.now.len()];
        collect.before = Some(std::mem::replace(&mut collect.now, nothing));
        let accounts = accounts.clone();
        self.read_all(now, id, &accounts);
    }

    fn end_job(&mut self, now: u64, id: u64, history: &mut History) {
        let Some(job) = self.jobs.remove(&id) else { return };
        let answer = match job.progress {
            Progress::Created(known) => Answer::Created(known),
            Progress::Transfers(known) => Answer::Transfers(known),
            Progress::Read(known) => known.map_or(Answer::Unknown, Answer::Read),
            Progress::Snapshot(collect) if !collect.failed && collect.before.as_ref() == Some(&collect.now) => {
                Answer::Snapshot(collect.now)
            }
            Progress::Snapshot(_) => Answer::Unknown,
        };
        let observed = Observation { operation: job.operation, answer };
        if let Answer::Snapshot(_) = observed.answer {
            let accounts = observed.accounts();
            history.snapshots.push(SnapshotRecord { accounts, invoked: job.invoked, completed: now });
        }
        if let Some(generator) = job.generator.and_then(|generator| self.generators.get_mut(generator)) {
            generator.on_result(&observed);
        }
        self.record_job(now, id, &observed.answer, history);
        self.operation_ended(&observed, history);
        self.finish_operation(now);
    }
}

//! Operations of the workloads: splits them into requests to groups, and combines the results.

use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::client::Found;
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::model::{Account, CreateResult, NewAccount, Outcome, Transfer};
use drachma_workload::{Answer, Observed, Operation};

use super::Client;
use super::exchange::{Ask, Part};
use super::owners::by_key;
use super::sessions::Pending;
use crate::history::{CreationRecord, History, SnapshotRecord};

/// Maximum number of attempts to read a snapshot.
const COLLECTS: u64 = 12;

/// An operation in progress.
#[derive(Debug)]
pub(super) struct Job {
    /// The index of its generator in the client.
    generator: Option<usize>,
    operation: Operation,
    progress: Progress,
    /// The number of unfinished parts.
    left: usize,
    invoked: u64,
}

/// The results so far.
#[derive(Debug)]
enum Progress {
    Created(Vec<Option<CreateResult>>),
    Transfers(Vec<Option<Outcome>>),
    Read(Option<Option<Account>>),
    Snapshot(Collect),
}

/// A snapshot by double collect: the accounts are read again until two rounds in a row agree.
#[derive(Debug)]
struct Collect {
    number: u64,
    before: Option<Vec<Option<Account>>>,
    now: Vec<Option<Account>>,
    failed: bool,
}

/// The result of a part.
pub(super) enum PartEnd {
    Created(Vec<CreateResult>),
    Transfers(Vec<Option<Outcome>>),
    Read(Option<Account>),
    /// For a query; `None` if data was in doubt.
    Queried(Option<Vec<Found>>),
    /// For a query: some of its data is in another group.
    Moved,
    /// The result is unknown.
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
            Operation::Snapshot(accounts) => {
                Progress::Snapshot(Collect { number: 1, before: None, now: vec![None; accounts.len()], failed: false })
            }
        };
        let job = Job { generator, operation: operation.clone(), progress, left: 0, invoked: now };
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
        let identity = self.sessions.pick(&mut self.rng);
        let parts = by_key(accounts, |account| self.group_of(account.id));
        self.expect(job, parts.len());
        for (group, indexes) in parts {
            let accounts = indexes.iter().map(|index| accounts[*index]).collect();
            let pending = Pending { identity, group, accounts, part: Some(Part { job, places: indexes }) };
            self.create(now, pending, history);
        }
    }

    /// Creates accounts in a registered session. Registers the session first if necessary.
    pub(super) fn create(&mut self, now: u64, pending: Pending, history: &mut History) {
        let Pending { identity, group, accounts, part } = pending;
        let Some(session) = self.sessions.in_group(identity, group) else {
            self.sessions.pending.push(Pending { identity, group, accounts, part });
            return self.register(now, identity, group);
        };
        let sequence = self.sessions.sequence(&mut self.rng, identity);
        let record = history.creations.len();
        let creation = CreationRecord { group, accounts: accounts.clone(), invoked: now, answers: Vec::new() };
        history.creations.push(creation);
        self.exchange(now, group, Ask::Create { accounts, session, sequence, record }, part);
    }

    pub(super) fn register(&mut self, now: u64, identity: usize, group: GroupId) {
        if self.sessions.registering.insert((identity, group)) {
            let id = self.sessions.id(identity);
            self.exchange(now, group, Ask::Register { identity, id }, None);
        }
    }

    fn transfer_all(&mut self, now: u64, job: u64, transfers: &[Transfer], history: &mut History) {
        for transfer in transfers.iter() {
            history.invoke(now, *transfer);
        }
        let parts = by_key(transfers, |transfer| self.route_of(transfer));
        self.expect(job, parts.len());
        for ((group, across), indexes) in parts {
            let transfers = indexes.iter().map(|index| transfers[*index]).collect();
            let body = self.transfers_ask(group, across, transfers);
            self.exchange(now, group, body, Some(Part { job, places: indexes }));
        }
    }

    /// A batch of one kind, sometimes under a session, which it does not need.
    pub(super) fn transfers_ask(&mut self, group: GroupId, across: bool, transfers: Vec<Transfer>) -> Ask {
        // Choose about a third of them, deterministically.
        let at_once = transfers.iter().all(|transfer| transfer.id.0.is_multiple_of(3));
        let kind = match (across, at_once) {
            (true, true) => CommandKind::TransfersAcrossAtOnce,
            (true, false) => CommandKind::TransfersAcross,
            (false, true) => CommandKind::TransfersAtOnce,
            (false, false) => CommandKind::Transfers,
        };
        let identity = self.sessions.pick(&mut self.rng);
        let session = self.sessions.in_group(identity, group).filter(|_| self.rng.chance(50));
        let sequence = if session.is_some() { self.sessions.sequence(&mut self.rng, identity) } else { 0 };
        Ask::Transfers { kind, transfers, session, sequence, level: None }
    }

    fn read_all(&mut self, now: u64, job: u64, accounts: &[AccountId]) {
        self.expect(job, accounts.len());
        for (index, account) in accounts.iter().enumerate() {
            let part = Part { job, places: vec![index] };
            self.exchange(now, self.group_of(*account), Ask::Read { account: *account }, Some(part));
        }
    }

    fn expect(&mut self, job: u64, parts: usize) {
        if let Some(job) = self.jobs.get_mut(&job) {
            job.left = parts;
        }
    }

    /// Splits a part into two.
    pub(super) fn add_part(&mut self, job: u64) {
        if let Some(job) = self.jobs.get_mut(&job) {
            job.left += 1;
        }
    }

    /// Ends a part of a job.
    pub(super) fn end_part(&mut self, now: u64, part: &Part, end: PartEnd, history: &mut History) {
        let Some(job) = self.jobs.get_mut(&part.job) else { return self.end_share(now, part, end, history) };
        job.left -= 1;
        match (&mut job.progress, end) {
            (Progress::Created(known), PartEnd::Created(results)) => {
                for (index, result) in part.places.iter().zip(results) {
                    known[*index] = Some(result);
                }
            }
            (Progress::Transfers(known), PartEnd::Transfers(outcomes)) => {
                for (index, outcome) in part.places.iter().zip(outcomes) {
                    known[*index] = outcome;
                }
            }
            (Progress::Read(known), PartEnd::Read(account)) => *known = Some(account),
            (Progress::Snapshot(collect), PartEnd::Read(account)) => {
                for index in part.places.iter() {
                    collect.now[*index] = account;
                }
            }
            (Progress::Snapshot(collect), _) => collect.failed = true,
            _ => {}
        }
        if job.left == 0 {
            self.end_collect(now, part.job, history);
        }
    }

    /// Ends an operation after all its parts, unless it is a snapshot that must be read again.
    fn end_collect(&mut self, now: u64, id: u64, history: &mut History) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let (Progress::Snapshot(collect), Operation::Snapshot(accounts)) = (&mut job.progress, &job.operation) else {
            return self.end_job(now, id, history);
        };
        if collect.failed || collect.before.as_ref() == Some(&collect.now) || collect.number >= COLLECTS {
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
        let observed = Observed { operation: job.operation, answer };
        if let Answer::Snapshot(_) = observed.answer {
            let accounts = observed.accounts();
            history.snapshots.push(SnapshotRecord { accounts, invoked: job.invoked, completed: now });
        }
        if let Some(generator) = job.generator.and_then(|generator| self.generators.get_mut(generator)) {
            generator.ended(&observed);
        }
        self.played(&observed, history);
        self.close_unit(now);
    }
}

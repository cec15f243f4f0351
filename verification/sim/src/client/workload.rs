//! A client that only runs a workload of `drachma_workload`: one operation at a time, as its generator says.
//!
//! The first client sets the workload up; the others wait for that.

use std::collections::VecDeque;

use drachma_protocol::ids::{TransferId, TxnId};
use drachma_protocol::model::{Outcome, Reply, Transaction};
use drachma_protocol::rng::Rng;
use drachma_workload::jobs::{Job, JobResult};
use drachma_workload::spec::{ClientWorkload, SetupStep, WorkloadSpec};
use drachma_workload::{Answer, Observation, Operation};

use super::{Alarm, Client};
use crate::history::{History, PlayedOperation, PlayedResult};
use crate::shape::ClusterShape;

/// Pause of a client whose workload is waiting, in microseconds.
const PAUSE: u64 = 10_000;

pub(super) struct WorkloadRun {
    spec: WorkloadSpec,
    player: ClientWorkload,
    /// Setup steps left to the first client before the workload can start.
    opening: VecDeque<SetupStep>,
    awaits: Awaits,
    /// The index of the current operation in [`History::played`].
    record: usize,
    /// The job of the latest operation on accounts.
    job: Option<u64>,
    /// The time of the latest alarm for a next operation.
    next_begin: u64,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Awaits {
    Nothing,
    /// The end of an operation on accounts.
    Operation,
    /// The end of a query, or of the transaction that replaced it.
    Query,
    /// The end of a transaction.
    Transaction(TransferId),
}

impl WorkloadRun {
    pub(super) fn new(spec: &WorkloadSpec, shape: &ClusterShape, rng: &mut Rng) -> WorkloadRun {
        let opening = spec.setup(rng).into();
        WorkloadRun {
            spec: spec.clone(),
            player: spec.for_client(&shape.map, rng.next_u64()),
            opening,
            awaits: Awaits::Nothing,
            record: 0,
            job: None,
            next_begin: 0,
        }
    }

    /// Plans the next operation for `at`, unless one is planned already. Otherwise each probe of an old leader would
    /// start another series of operations, and multiply the script's rate.
    pub(super) fn schedule(&mut self, now: u64, at: u64) -> bool {
        let is_idle = self.next_begin <= now;
        if is_idle {
            self.next_begin = at;
        }
        is_idle
    }

    fn begin(&mut self, now: u64, awaits: Awaits, history: &mut History) {
        self.awaits = awaits;
        self.record = history.played.len();
        history.played.push(PlayedOperation { invoked: now, ended: None });
    }

    fn record_end(&self, now: u64, result: PlayedResult, history: &mut History) {
        history.played[self.record].ended = Some((now, result));
    }

    fn end(&mut self, ended: &JobResult) {
        self.awaits = Awaits::Nothing;
        if let ClientWorkload::Keys(jobs) = &mut self.player {
            jobs.on_result(ended);
        }
    }
}

impl Client {
    /// Starts the next operation, if none is in progress.
    pub(super) fn play(&mut self, now: u64, history: &mut History) {
        if self.stopped || self.open > 0 {
            return;
        }
        let Some(workload) = &mut self.workload else { return };
        if !history.opened {
            if self.number > 0 {
                return self.wake(now + PAUSE, Alarm::Begin);
            }
            match workload.opening.pop_front() {
                Some(opening) => return self.open_with(now, opening, history),
                None => history.opened = true,
            }
        }
        let Some(workload) = &mut self.workload else { return };
        match &mut workload.player {
            ClientWorkload::Accounts(player) => match player.next() {
                Some(operation) => {
                    workload.begin(now, Awaits::Operation, history);
                    workload.job = Some(self.last_job + 1);
                    self.start_job(now, None, operation, history);
                }
                None => self.wake(now + PAUSE, Alarm::Begin),
            },
            ClientWorkload::Keys(jobs) => match jobs.next() {
                Some(Job::Query(reads)) => {
                    workload.begin(now, Awaits::Query, history);
                    self.query(now, reads, history);
                }
                Some(Job::Transact(transaction)) => {
                    workload.begin(now, Awaits::Transaction(transaction.id), history);
                    self.submit(now, transaction, history);
                }
                None => self.wake(now + PAUSE, Alarm::Begin),
            },
        }
    }

    fn open_with(&mut self, now: u64, opening: SetupStep, history: &mut History) {
        match opening {
            SetupStep::Accounts(accounts) => self.start_job(now, None, Operation::CreateAccounts(accounts), history),
            SetupStep::Transfers(transfers) => self.start_job(now, None, Operation::Transfers(transfers), history),
            SetupStep::Transaction(operations) => {
                let id = TransferId(self.rng.next_u128());
                self.submit(now, Transaction::new(id, Vec::new(), operations), history);
            }
        }
    }

    /// A query that keeps conflicting is replaced by a transaction.
    pub(super) fn await_transaction(&mut self, transaction: &Transaction) {
        if let Some(workload) = self.workload.as_mut().filter(|workload| workload.awaits == Awaits::Query) {
            workload.awaits = Awaits::Transaction(transaction.id);
        }
    }

    /// Records the end of a job if it is the workload's, and not a probe of an old leader or a final read.
    pub(super) fn record_job(&self, now: u64, job: u64, answer: &Answer, history: &mut History) {
        let Some(workload) = self.workload.as_ref().filter(|workload| workload.job == Some(job)) else { return };
        let result = match answer {
            Answer::Created(_) => PlayedResult::Created,
            Answer::Transfers(outcomes) => PlayedResult::Written(outcomes.clone()),
            Answer::Read(_) | Answer::Snapshot(_) => PlayedResult::Read,
            Answer::Unknown => PlayedResult::GivenUp,
        };
        workload.record_end(now, result, history);
    }

    pub(super) fn operation_ended(&mut self, observed: &Observation, history: &mut History) {
        let Some(workload) = self.workload.as_mut().filter(|workload| workload.awaits == Awaits::Operation) else {
            return;
        };
        workload.awaits = Awaits::Nothing;
        if let ClientWorkload::Accounts(player) = &mut workload.player {
            player.on_result(observed);
        }
        history.mismatched_responses.extend(workload.spec.check_accounts(&observed.accounts()).err());
    }

    pub(super) fn query_ended(&mut self, now: u64, replies: &[Reply], history: &mut History) {
        if let Some(workload) = self.workload.as_mut().filter(|workload| workload.awaits == Awaits::Query) {
            history.mismatched_responses.extend(workload.spec.check_read(replies).err());
            workload.record_end(now, PlayedResult::Read, history);
            workload.end(&JobResult::Replies(replies.to_vec()));
        }
    }

    /// A client that has stopped does not replace a conflicting query.
    pub(super) fn query_given_up(&self, now: u64, history: &mut History) {
        if let Some(workload) = self.workload.as_ref().filter(|workload| workload.awaits == Awaits::Query) {
            workload.record_end(now, PlayedResult::GivenUp, history);
        }
    }

    pub(super) fn transaction_ended(
        &mut self,
        now: u64,
        txn: TxnId,
        outcome: Outcome,
        replies: Option<&[Reply]>,
        history: &mut History,
    ) {
        if let Some(workload) = self.workload.as_mut().filter(|workload| workload.awaits == Awaits::Transaction(txn.id))
        {
            let writes = history.transactions.get(&txn).is_none_or(|record| record.transaction.writes());
            let is_read = !writes && outcome == Outcome::Committed;
            let result = if is_read { PlayedResult::Read } else { PlayedResult::Written(vec![Some(outcome)]) };
            workload.record_end(now, result, history);
            workload.end(&match outcome {
                Outcome::Committed => JobResult::Replies(replies.unwrap_or_default().to_vec()),
                Outcome::Rejected(reason) => JobResult::Rejected(reason),
            });
        }
    }
}

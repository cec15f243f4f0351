//! A client that only runs a workload of `drachma_workload`: one operation at a time, as its generator says.
//!
//! The first client sets the workload up; the others wait for that.

use std::collections::VecDeque;

use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{Outcome, Reply, Transaction};
use drachma_protocol::rng::Rng;
use drachma_workload::jobs::{Job, JobResult};
use drachma_workload::spec::{ClientWorkload, SetupStep, WorkloadSpec};
use drachma_workload::{Observation, Operation};

use super::{Alarm, Client};
use crate::history::History;
use crate::shape::ClusterShape;

/// Pause of a client whose workload is waiting, in microseconds.
const PAUSE: u64 = 10_000;

pub(super) struct WorkloadRun {
    spec: WorkloadSpec,
    player: ClientWorkload,
    /// Setup steps left to the first client before the workload can start.
    opening: VecDeque<SetupStep>,
    awaits: Awaits,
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
        }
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
                    workload.awaits = Awaits::Operation;
                    self.start_job(now, None, operation, history);
                }
                None => self.wake(now + PAUSE, Alarm::Begin),
            },
            ClientWorkload::Keys(jobs) => match jobs.next() {
                Some(Job::Query(reads)) => {
                    workload.awaits = Awaits::Query;
                    self.query(now, reads, history);
                }
                Some(Job::Transact(transaction)) => {
                    workload.awaits = Awaits::Transaction(transaction.id);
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

    pub(super) fn query_ended(&mut self, replies: &[Reply], history: &mut History) {
        if let Some(workload) = self.workload.as_mut().filter(|workload| workload.awaits == Awaits::Query) {
            history.mismatched_responses.extend(workload.spec.check_read(replies).err());
            workload.end(&JobResult::Replies(replies.to_vec()));
        }
    }

    pub(super) fn transaction_ended(&mut self, id: TransferId, outcome: Outcome, replies: Option<&[Reply]>) {
        if let Some(workload) = self.workload.as_mut().filter(|workload| workload.awaits == Awaits::Transaction(id)) {
            workload.end(&match outcome {
                Outcome::Committed => JobResult::Replies(replies.unwrap_or_default().to_vec()),
                Outcome::Rejected(reason) => JobResult::Rejected(reason),
            });
        }
    }
}

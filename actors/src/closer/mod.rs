//! The closer: finishes the accepted closings of accounting periods.
//!
//! It runs in the mover of the group that stores a closing's request, and calls all groups as a client would. A
//! [`Closing`] decides what to ask, and a [`Round`] gets the answers. `docs/internals/payments.md#closing-a-period`
//! says why each step is needed.
//!
//! # Why it is safe
//!
//! All its state is volatile. After an election, or when the request's shard has moved, the next closer begins again,
//! which is harmless because fences only rise. The transaction that records a closing requires the request and deletes
//! it. So of several closers only one records it, and a late one cannot touch the next closing.

mod round;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use drachma_ledger::UnfinishedClosing;
use drachma_protocol::ids::{GroupId, TransferId};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::operator::{RunningClosing, StuckClosing};
use drachma_protocol::message::placer::InternalAnswer;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Span, Time};

use crate::role::Effects;
use round::{Contacts, Round};
use steps::{Closing, ClosingStep};

/// Maximum number of closings that a group works on at once. Each may read a whole ledger.
const RUNNING_LIMIT: usize = 4;
/// The pause after a move or a silent group has interrupted a closing.
const SHORT_PAUSE: Span = Span::from_millis(100);
/// The pause after a failure that needs an operator.
const LONG_PAUSE: Span = Span::from_millis(60_000);
/// A closing that has run for this long since its last pause is no longer stuck. Longer than a round can take.
const RECOVERED_AFTER: Span = Span::from_millis(12_000);

/// The closings that a group has to finish, by ledger.
#[derive(Clone, Debug, Default)]
pub(crate) struct Closer {
    jobs: BTreeMap<u32, Job>,
}

#[derive(Clone, Debug)]
struct Job {
    closing: Closing,
    contacts: Contacts,
    /// `None` during a pause.
    round: Option<Round>,
    /// The end of the last pause.
    resumes: Time,
    /// The reason for that pause.
    obstacle: Option<String>,
}

impl Job {
    fn take(&mut self, step: ClosingStep, now: Time, rng: &mut Rng) {
        let (pause, obstacle) = match step {
            ClosingStep::Ask(calls) => {
                self.round = Some(Round::new(calls, now, rng));
                return;
            }
            ClosingStep::Interrupted(reason) => (SHORT_PAUSE, Some(reason)),
            ClosingStep::Failed(reason) => (LONG_PAUSE, Some(reason)),
            // The job ends when this group applies the deletion of the request.
            ClosingStep::Recorded => (LONG_PAUSE, None),
        };
        self.round = None;
        self.resumes = now + pause;
        self.obstacle = obstacle;
    }
}

impl Closer {
    /// Takes all requests in the group's applied state.
    pub(crate) fn on_requests(&mut self, requests: Vec<UnfinishedClosing>, now: Time, rng: &mut Rng) {
        let mut known = std::mem::take(&mut self.jobs);
        for UnfinishedClosing { request, earlier } in requests {
            let ledger = request.fence.ledger;
            let job = match known.remove(&ledger) {
                Some(job) if job.closing.request == request => job,
                _ => Job {
                    closing: Closing::new(request, earlier, TransferId(rng.next_u128())),
                    contacts: Contacts::default(),
                    round: None,
                    resumes: now,
                    obstacle: None,
                },
            };
            self.jobs.insert(ledger, job);
        }
    }

    /// Takes a node's response. [`Closer::run`] sends the calls that follow from it.
    pub(crate) fn on_answer(&mut self, from: Address, answer: &InternalAnswer, now: Time, rng: &mut Rng) {
        for job in self.jobs.values_mut() {
            let Some(round) = &mut job.round else { continue };
            let Some(responses) = round.on_answer(from.node, answer, &mut job.contacts, now) else { continue };
            let step = job.closing.on_responses(responses);
            job.take(step, now, rng);
        }
    }

    /// Does everything that is due.
    pub(crate) fn run(&mut self, me: Address, now: Time, rng: &mut Rng, effects: &mut Effects) {
        // The longest wait goes first, so that failing closings cannot keep the others out.
        while let Some((resumes, ledger)) = self.next_to_resume()
            && resumes <= now
            && let Some(job) = self.jobs.get_mut(&ledger)
        {
            let step = job.closing.resume();
            job.take(step, now, rng);
        }
        for job in self.jobs.values_mut() {
            let Some(round) = &mut job.round else { continue };
            match round.overdue_group(&job.contacts, now) {
                None => round.send(me, job.closing.request.by.as_ref(), &mut job.contacts, now, effects),
                Some(group) => {
                    let group = if group == GroupId::NONE { me.group } else { group };
                    let reason = format!("it waits for {group} to {}", job.closing.awaited());
                    job.take(ClosingStep::Interrupted(reason), now, rng);
                }
            }
        }
    }

    /// The end of the first pause, and its ledger, if another closing may run.
    fn next_to_resume(&self) -> Option<(Time, u32)> {
        if self.jobs.values().filter(|job| job.round.is_some()).count() >= RUNNING_LIMIT {
            return None;
        }
        self.jobs.iter().filter(|(_, job)| job.round.is_none()).map(|(ledger, job)| (job.resumes, *ledger)).min()
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let rounds = self.jobs.values().filter_map(|job| job.round.as_ref()?.deadline());
        rounds.chain(self.next_to_resume().map(|(resumes, _)| resumes)).min()
    }

    /// The closings that are adding up postings.
    pub(crate) fn running(&self) -> Vec<RunningClosing> {
        self.jobs.values().filter_map(|job| job.closing.progress()).collect()
    }

    /// The closings that have recently been held up.
    pub(crate) fn stuck(&self, now: Time) -> Vec<StuckClosing> {
        let mut stuck = Vec::new();
        for (ledger, job) in &self.jobs {
            if let Some(reason) = &job.obstacle
                && (job.round.is_none() || now < job.resumes + RECOVERED_AFTER)
            {
                stuck.push(StuckClosing { ledger: *ledger, reason: reason.clone() });
            }
        }
        stuck
    }
}

//! Serves clients' reads from the applied state, between two entries.
//!
//! Only the leader's replica serves [`leader_reads`], which are linearizable, and questions about [`cuts`]. Every full
//! replica serves [`local_reads`] at the weaker consistency levels, the change stream ([`streams`]) and [`reports`].
//! The [`throttle`] shares the replica's time among the users of all of them.

mod context;
mod cuts;
mod leader_reads;
mod local_reads;
#[cfg(any(feature = "planted", debug_assertions))]
mod planted;
mod reports;
#[cfg(test)]
mod share_tests;
mod streams;
mod throttle;

use drachma_ledger::Ledger;
use drachma_ledger::output::ApplyOutput;
use drachma_protocol::ids::Origin;
use drachma_protocol::message::client::{Call, CancelCall, OutcomeDone, RefusalReason, Response};
use drachma_protocol::message::paxos::ReadIndexReply;
use drachma_protocol::model::Grant;
use drachma_protocol::time::{Time, Timestamp};

use super::acceptor::Acceptor;
use super::common::{Common, Context};
use super::executor::Executor;
use crate::role::local::{ConfirmedReads, PendingRead};
use crate::role::{Effects, MemoryState};
use context::{ReadContext, or_lagging};
use leader_reads::{LeaderReads, overloaded};
use local_reads::{LocalReads, State};
use reports::Reports;
use streams::Streams;
use throttle::ReadThrottle;

/// The waiting reads of all kinds.
#[derive(Clone, Debug, Default)]
pub(super) struct Reads {
    leader: LeaderReads,
    local: LocalReads,
    streams: Streams,
    reports: Reports,
    throttle: ReadThrottle,
}

impl Reads {
    /// Handles a client's call. Most are queued for the next turn.
    pub(super) fn on_call(&mut self, origin: Origin, call: Call, by: Grant, executor: &Executor, cx: &mut Context<'_>) {
        let cx = &mut ReadContext::new(&mut self.throttle, cx);
        let ledger = executor.ledger();
        let serves = executor.serving().is_some();
        let response = match call {
            Call::Lookup(_) if !cx.throttle.allows_at_once(by.user(), cx.common.now) => overloaded(),
            // The outcome of an id, if it is already known.
            Call::Lookup(CancelCall { txn, name, .. }) if serves => {
                let found = cx.throttle.run(&by, || or_lagging(|| ledger.outcome_for(txn, name.as_ref(), &by)));
                found.map_or_else(Response::refused, |outcome| Response::Outcome(OutcomeDone { outcome }))
            }
            Call::Query(query) if !query.is_valid() => Response::refused(RefusalReason::Malformed),
            Call::Query(query) if serves => return self.leader.on_query(origin, query, by, cx.effects),
            Call::Lookup(_) | Call::Query(_) => cx.common.not_leader(),
            Call::ReplicaRead(_) | Call::Changes(_) | Call::Report(_) if cx.common.is_witness() => {
                Response::refused(RefusalReason::Lagging)
            }
            Call::Changes(call) => return self.streams.on_call(origin, call, by, cx),
            Call::Report(call) => return self.reports.calls.on_call(origin, call, by, cx),
            Call::ReplicaRead(read) => return self.local.on_read(origin, read, by, ledger.applied(), cx),
            _ => Response::refused(RefusalReason::Malformed),
        };
        cx.effects.reply(origin, response);
    }

    /// Handles reads for which a quorum has confirmed the leader.
    pub(super) fn on_confirmed(&mut self, reads: ConfirmedReads, executor: &mut Executor, cx: &mut Context<'_>) {
        for subject in reads.reads.iter().filter_map(PendingRead::subject) {
            executor.ledger_mut().count_read(subject);
        }
        self.leader.on_confirmed(reads, executor.serving(), &mut ReadContext::new(&mut self.throttle, cx));
    }

    /// Refuses the reads that need the leader, because this node no longer leads.
    pub(super) fn refuse_confirmed(&mut self, cx: &mut Context<'_>) {
        self.leader.refuse(&mut ReadContext::new(&mut self.throttle, cx));
    }

    pub(super) fn on_read_index_reply(&mut self, reply: &ReadIndexReply, common: &Common) {
        self.local.on_read_index_reply(reply, common);
    }

    /// Handles a report about the node's memory.
    pub(super) fn on_memory(&mut self, memory: MemoryState, common: &Common) {
        self.reports.on_memory(memory, &common.config, common.now);
    }

    /// Sends the next of the responses that earlier turns have left.
    pub(super) fn send_queued(&mut self, effects: &mut Effects) {
        self.leader.send_queued(effects);
    }

    /// Answers the reads that have gone through the log in the last slice.
    pub(super) fn on_outputs(&mut self, executor: &Executor, cx: &mut Context<'_>) {
        if executor.serving().is_none() {
            return;
        }
        let applied = executor.ledger().applied();
        for output in executor.outputs() {
            match output {
                ApplyOutput::Read(account, value) => self.leader.on_output(*account, *value, applied, cx.effects),
                ApplyOutput::ReadExpired(account) => self.leader.on_expired(*account, cx.effects),
                _ => {}
            }
        }
    }

    /// Serves the reads that need the leader. `announced` is the greatest timestamp that another group has reported.
    pub(super) fn serve_confirmed(&mut self, ledger: &mut Ledger, announced: Timestamp, cx: &mut Context<'_>) {
        self.leader.serve(ledger, announced, &mut ReadContext::new(&mut self.throttle, cx));
    }

    /// Serves all other reads, and ends the turn for the throttle.
    pub(super) fn serve_local(&mut self, acceptor: &Acceptor, executor: &Executor, cx: &mut Context<'_>) {
        let cx = &mut ReadContext::new(&mut self.throttle, cx);
        let ledger = executor.ledger();
        self.local.serve(&State { ledger, is_restoring: executor.is_restoring(acceptor) }, cx);
        self.streams.serve(ledger, cx);
        self.reports.serve(ledger, cx);
        cx.throttle.settle(cx.common.now);
    }

    pub(super) fn deadline(&self, ledger: &Ledger) -> Option<Time> {
        // These are served between two entries, unless the current entry waits for the disk.
        let is_halfway = ledger.is_busy() && !ledger.view().awaits_disk();
        let local = if is_halfway {
            None
        } else {
            self.local.deadline().into_iter().chain(self.reports.calls.deadline()).min()
        };
        [self.leader.deadline(), self.throttle.deadline(), local].into_iter().flatten().min()
    }

    /// Refuses expired reads. A turn follows, which serves those that have waited.
    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) {
        self.leader.on_timer(&mut ReadContext::new(&mut self.throttle, cx));
        self.reports.calls.on_timer(cx.common.now);
        self.throttle.on_timer(cx.common.now);
    }

    /// Asserts the invariants that hold between two inputs.
    pub(super) fn check(&self) {
        self.leader.check();
        self.local.check();
    }
}

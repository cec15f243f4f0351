//! Responds to operators from applied state.

use drachma_ledger::lsm::catch_holes;
use drachma_ledger::retained_since;
use drachma_protocol::ids::Origin;
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::message::damage::DamageStatus;
use drachma_protocol::message::erasure::RetentionStatus;
use drachma_protocol::message::load::Measurement;
use drachma_protocol::message::moves::ACCOUNTS_PER_MOVE_LIMIT;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall, ReplicaStatus};
use drachma_protocol::model::BATCH_LIMIT;
use drachma_protocol::time::Time;

use super::Replica;
use crate::role::{Effects, RoleSummary};

/// Responds with the result of a read of the history, or refuses if the read needs rows that are damaged.
fn read_history(origin: Origin, read: impl FnOnce() -> OperatorAnswer, effects: &mut Effects) {
    effects.reply(origin, catch_holes(read).map_or(Response::refused(RefusalReason::Lagging), Response::Operator));
}

/// Whether a replica has a hole that only a peer can fill.
pub(super) fn needs_peer(replica: &Replica) -> bool {
    let is_open = |status: DamageStatus| status.holes.iter().any(|hole| !hole.is_covered);
    // Each heartbeat asks, so the history's files are only examined if one is known to be damaged.
    let lacks_rows =
        replica.learner.rows.has_damage() && is_open(replica.learner.rows.status(&replica.executor.ledger));
    replica.is_restoring() || lacks_rows || is_open(super::holes::status(replica))
}

fn retention(replica: &Replica) -> RetentionStatus {
    let ledger = &replica.executor.ledger;
    let stored = replica.transfer.retained_since().map(|date| (date, "its snapshot"));
    // Both the live state and the snapshot retain data. If their dates are equal, the live state is reported.
    let oldest = retained_since(ledger.view()).into_iter().chain(stored).min_by_key(|(date, _)| *date);
    let (since, cause) = oldest.unzip();
    let period = ledger.view().capacity().retention();
    RetentionStatus { period, date: ledger.date(), since, cause: cause.unwrap_or_default().to_owned() }
}

impl Replica {
    pub(super) fn on_operator(&mut self, origin: Origin, call: OperatorCall, effects: &mut Effects) {
        let ledger = &self.executor.ledger;
        let answer = match call {
            OperatorCall::ReplicaStatus(_) => OperatorAnswer::ReplicaStatus(self.status()),
            OperatorCall::Log(call) => {
                return self.learner.show(origin, call, self.snapshots.start(), self.acceptor.log(), effects);
            }
            _ if self.is_restoring() || self.common.is_witness() => {
                return effects.reply(origin, Response::refused(RefusalReason::Lagging));
            }
            OperatorCall::Measure(_) => match self.measure(self.common.now) {
                Some(measurement) => OperatorAnswer::Measure(measurement),
                None => return effects.reply(origin, self.common.not_leader()),
            },
            OperatorCall::Accounts(call) => OperatorAnswer::Accounts(ledger.view().accounts_page(&call)),
            OperatorCall::Keys(call) => OperatorAnswer::Keys(ledger.view().keys_page(&call)),
            OperatorCall::Posted(call) => {
                return read_history(origin, || OperatorAnswer::Posted(ledger.view().posted_page(&call)), effects);
            }
            OperatorCall::PostedDigest(call) => {
                return read_history(
                    origin,
                    || OperatorAnswer::PostedDigest(ledger.view().posted_digest(&call)),
                    effects,
                );
            }
            OperatorCall::Shards(_) => OperatorAnswer::Shards(ledger.view().shards_page()),
            OperatorCall::MovedAccounts(call) => {
                OperatorAnswer::MovedAccounts(ledger.locations().moved_accounts_page(call))
            }
            OperatorCall::AccountOrder(call) => OperatorAnswer::AccountOrder(ledger.locations().account_order(call)),
            OperatorCall::LocateAccounts(call) if call.accounts.len() <= ACCOUNTS_PER_MOVE_LIMIT => {
                OperatorAnswer::LocateAccounts(ledger.locations().locate_accounts(&call.accounts))
            }
            OperatorCall::InDoubt(_) => OperatorAnswer::InDoubt(ledger.view().in_doubt_page()),
            OperatorCall::Totals(_) => {
                let ledger = &mut self.executor.ledger;
                let parts = self.common.config.parts;
                return self.scans.on_totals(origin, ledger, parts, effects);
            }
            OperatorCall::Outcomes(call) if call.ids.len() <= BATCH_LIMIT => {
                return read_history(
                    origin,
                    || OperatorAnswer::Outcomes(ledger.view().outcomes_page(&call.ids)),
                    effects,
                );
            }
            _ => return effects.reply(origin, Response::refused(RefusalReason::Malformed)),
        };
        effects.reply(origin, Response::Operator(answer));
    }

    /// Returns the load since the previous call; `None` unless this node serves as the leader.
    pub fn measure(&mut self, now: Time) -> Option<Measurement> {
        self.executor.serving.map(|_| self.executor.ledger.take_load(now))
    }

    /// The damage of the history, the snapshot and the log.
    pub fn damage(&self) -> DamageStatus {
        let mut status = self.snapshots.damage(self.executor.ledger.applied(), super::holes::is_lost(self));
        status.merge(self.learner.rows.status(&self.executor.ledger));
        status.merge(super::holes::status(self));
        status
    }

    /// A summary of its state.
    pub fn summary(&self) -> RoleSummary {
        let acceptor = &self.acceptor;
        let executor = &self.executor;
        let mut summary = vec![
            ("promised", acceptor.promise().to_string()),
            ("log accepted under", acceptor.accepted().to_string()),
            ("log length", acceptor.log().length().to_string()),
            ("of it on disk", acceptor.written().to_string()),
            ("chosen", acceptor.log().chosen().to_string()),
        ];
        let leader = self.common.leader;
        let leader = leader.map_or_else(|| "none heard".to_owned(), |(node, ballot)| format!("{node} ({ballot})"));
        summary.push(("leader", leader));
        if let Some(ballot) = executor.serving {
            summary.push(("serves under", ballot.to_string()));
        }
        if let Some(source) = self.learner.source() {
            summary.push(("catches up from", source.to_string()));
        }
        if !self.may_vote() {
            let maybe_truncated = acceptor.is_maybe_truncated();
            let why = if maybe_truncated { "its log tail may be lost" } else { "it is not a voter" };
            summary.push(("not voting", why.to_owned()));
        }
        summary.extend(executor.ledger.view().summary());
        summary
    }

    pub(crate) fn status(&self) -> ReplicaStatus {
        let acceptor = &self.acceptor;
        let ledger = &self.executor.ledger;
        let witness = self.common.is_witness();
        ReplicaStatus {
            promise: acceptor.promise(),
            accepted: acceptor.accepted(),
            length: acceptor.log().length(),
            chosen: acceptor.log().chosen(),
            applied: ledger.applied(),
            maybe_truncated: acceptor.is_maybe_truncated(),
            // This data directory is not admitted to the group.
            foreign: self.common.me.is_none() && !witness,
            witness,
            start: self.snapshots.start(),
            read_only: ledger
                .view()
                .members()
                .is_some_and(|members| members.read_only.contains(&self.common.config.node)),
            capacity: ledger.view().capacity().into(),
            used: ledger.view().used().into(),
            holds: drachma_ledger::holds_status(ledger.view()).into(),
            announced: self.common.announced,
            claims: self.peers.claims.get().clone().into(),
            lineage: ledger.lineage().clone().into(),
            lacks_space: self.common.lacks_space(),
            quarantined: self.executor.quarantine,
            supported_format: self.common.config.supported_format,
            snapshot_format: self.transfer.snapshot_format(&self.common),
            history: self.snapshots.history_status(ledger, self.exports.rows_read()).into(),
            damage: self.damage().into(),
            is_restoring: self.is_restoring(),
            retention: retention(self).into(),
        }
    }
}

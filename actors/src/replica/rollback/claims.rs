//! Stores the [claims](drachma_protocol::log::claim) about this replica's group, so that no restart forgets a loss.
//!
//! An open claim is in every promise, and goes to every leader, until a leader says that its log has the entries, or an
//! operator dismisses it. `leader/forks.rs` decides whether the group stops.

use std::collections::VecDeque;

use drachma_ledger::Ledger;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::log::claim::{Claim, ClaimSource, Claims, Dismissal, REASON_LIMIT};
use drachma_protocol::log::lineage::LogMark;
use drachma_protocol::log::proof::MarkProof;
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::message::members::ClaimsCall;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer};
use drachma_protocol::message::paxos::ClaimsUpdate;
use drachma_protocol::model::{Grant, Permission};
use drachma_protocol::planted::planted;

use crate::replica::acceptor::Acceptor;
use crate::replica::common::Context;
use crate::role::{Effects, Event};

/// Maximum number of operators' calls that wait for the disk.
const WAITING_LIMIT: usize = 64;

/// The claims on a replica's disk.
#[derive(Clone, Debug)]
pub(super) struct StoredClaims {
    claims: Claims,
    // The callers that get their response once a token is on disk.
    waiting: VecDeque<(PersistToken, Origin)>,
}

impl StoredClaims {
    pub(super) fn new(claims: Claims) -> StoredClaims {
        StoredClaims { claims, waiting: VecDeque::new() }
    }

    pub(super) fn get(&self) -> &Claims {
        &self.claims
    }

    /// Handles a claim from a trusted source.
    pub(super) fn add(&mut self, claim: Claim, ledger: &Ledger, acceptor: &mut Acceptor, cx: &mut Context<'_>) {
        let mut next = self.claims.clone();
        next.add(planted!(Bug::LagStopsGroup => Claim { is_confirmed: true, ..claim }, else claim));
        if self.store(next, ledger, acceptor, cx) {
            self.send(cx.common.config.node, cx);
        }
    }

    /// Handles the findings of a candidate or leader.
    pub(super) fn on_update(
        &mut self,
        update: &ClaimsUpdate,
        ledger: &Ledger,
        acceptor: &mut Acceptor,
        cx: &mut Context<'_>,
    ) {
        let mut next = self.claims.clone();
        next.merge(&update.claims);
        next.remove_satisfied(|mark| update.satisfied.contains(&mark));
        self.store(next, ledger, acceptor, cx);
    }

    /// Shows the open claims to a leader, which may have been elected without this replica.
    pub(super) fn on_heartbeat(&self, leader: NodeId, cx: &mut Context<'_>) {
        if self.claims.open().next().is_some() {
            self.send(leader, cx);
        }
    }

    /// Handles the claim of a backup, or an operator's dismissal. The response waits for the disk.
    pub(super) fn on_call(
        &mut self,
        origin: Origin,
        by: &Grant,
        call: ClaimsCall,
        ledger: &Ledger,
        acceptor: &mut Acceptor,
        cx: &mut Context<'_>,
    ) {
        let is_own =
            |proof: &MarkProof| cx.common.proof_key.is_some_and(|key| key.has_issued(cx.common.config.group, *proof));
        let proved = call.proof.as_deref().copied().filter(is_own).map(|proof| proof.mark);
        // A user who may only read must not be able to stop a healthy group, nor to let a stopped one serve.
        let is_operator = by.has(Permission::Operate);
        let is_proved_claim = by.has(Permission::Backup) && proved.is_some() && call.dismiss.all().is_empty();
        if !is_operator && !is_proved_claim {
            return cx.effects.reply(origin, Response::refused(RefusalReason::Denied));
        }
        if call.reason.len() > REASON_LIMIT {
            return cx.effects.reply(origin, Response::refused(RefusalReason::Malformed));
        }
        if self.waiting.len() >= WAITING_LIMIT {
            return cx.effects.reply(origin, Response::refused(RefusalReason::Overloaded));
        }
        let dismissal =
            Dismissal { user: by.user().map(ToString::to_string), date: cx.common.clock(), reason: call.reason };
        let mut next = self.claims.clone();
        let proved = proved.filter(|mark| !self.is_loss_accepted(*mark, ledger));
        for mark in call.of_backup.filter(|_| is_operator).into_iter().chain(proved) {
            next.add(Claim::new(ClaimSource::BACKUP, mark));
        }
        for claim in call.dismiss.open() {
            if next.add(Claim { dismissal: Some(dismissal.clone()), ..claim.clone() }) {
                let detail = format!("of {} about {} entries: {:?}", claim.source, claim.mark.length, dismissal.reason);
                cx.effects.notice(Event::ClaimDismissed, detail);
            }
        }
        if self.store(next, ledger, acceptor, cx) {
            self.send(cx.common.config.node, cx);
        }
        match acceptor.last_unwritten() {
            Some(token) => self.waiting.push_back((token, origin)),
            None => confirm(origin, cx.effects),
        }
    }

    /// Whether a mark belongs to a branch of the log that an operator has given up by a dismissal. Its proofs stay
    /// valid forever, and a backup may have many, so each of them could otherwise stop the group once more.
    fn is_loss_accepted(&self, mark: LogMark, ledger: &Ledger) -> bool {
        let mut lost = self.claims.all().iter().filter(|claim| !ledger.lineage().has(ledger.applied(), claim.mark));
        lost.any(|claim| {
            let Some(dismissal) = &claim.dismissal else { return false };
            // A false claim may lie far ahead, and must not excuse what the group loses after its dismissal.
            let precedes = mark.length <= claim.mark.length
                && !claim.mark.contradicts(mark)
                && mark.leadership.date < dismissal.date;
            precedes || mark.leadership == claim.mark.leadership
        })
    }

    pub(super) fn on_persisted(&mut self, token: PersistToken, effects: &mut Effects) {
        while let Some((_, origin)) = self.waiting.pop_front_if(|(awaited, _)| *awaited <= token) {
            confirm(origin, effects);
        }
    }

    fn send(&self, node: NodeId, cx: &mut Context<'_>) {
        cx.send_leader(node, PaxosMessage::Claims(ClaimsUpdate { claims: self.claims.clone(), satisfied: Vec::new() }));
    }

    /// Keeps `next` without the claims whose entries this replica has itself. Returns whether that is a change.
    fn store(&mut self, mut next: Claims, ledger: &Ledger, acceptor: &mut Acceptor, cx: &mut Context<'_>) -> bool {
        let is_chosen = |mark: LogMark| cx.common.mark.is_some_and(|own| own.includes(mark));
        next.remove_satisfied(|mark| is_chosen(mark) || ledger.lineage().has(ledger.applied(), mark));
        if next == self.claims {
            return false;
        }
        acceptor.persist(vec![WalRecord::Claims(next.clone())], cx.effects);
        self.claims = next;
        true
    }
}

fn confirm(origin: Origin, effects: &mut Effects) {
    effects.reply(origin, Response::Operator(OperatorAnswer::Claims(NoArguments {})));
}

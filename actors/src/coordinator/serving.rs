//! The coordinator of two-phase commit while its node leads: begins attempts, and acts on their decisions.
//!
//! [`crate::two_phase_commit`] describes the protocol and its sources.
//!
//! # Invariants
//!
//! - A transaction has at most one undecided attempt. A retry begins only when the ledger has reported the end of the
//!   last one.
//! - The decision that clients and participants receive is the applied one, never the proposed one.

use std::collections::{BTreeSet, VecDeque};
use std::mem;

use drachma_ledger::collections::{DenseMap, dense_map};
use drachma_ledger::output::TxnOutput;
use drachma_ledger::swap_replies;
use drachma_protocol::ids::{Attempt, Ballot, Epoch, GroupId, NodeId, Origin, ShardGeneration, TransferId, TxnId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::bundle::BundleEnded;
use drachma_protocol::message::client::{Call, RefusalReason, Refused, Request, Response, TransactionDone};
use drachma_protocol::message::command::{Command, Resolve, Verdict};
use drachma_protocol::message::txn::{Resolved, TxnMessage, VoteKind};
use drachma_protocol::model::{
    Action, EncodedAction, Grant, Outcome, REQUESTERS_LIMIT, Reason, Reply, Revision, Transfer, TransferResult,
};
use drachma_protocol::placement::Participants;
use drachma_protocol::placement::account_locations::AccountLocator;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Moment, Span, Time};
use smallvec::SmallVec;

use super::asking::ask_first_groups;
use super::bundles::{CoordinatorBundles, is_bundled};
use super::decisions::{AppliedDecision, AttemptKey, Decisions};
use super::expiry::{EXPIRY_TIMEOUT, MAX_EXPIRY_ATTEMPTS};
use super::intake;
use super::peers::Peers;
use super::queues::Queues;
use super::requests::{RequestItem, Requests};
use super::votes::{AbortCause, AttemptState};
use crate::role::local::{Follow, Serve};
use crate::role::{Effect, Event, RoleSummary, Timer};
use crate::two_phase_commit::role::{Context, RolePhase, ServingRole};
use crate::two_phase_commit::{label, summarise};

/// Maximum number of transactions that are begun or ended in one step.
pub(super) const MAX_PER_STEP: usize = 512;
/// First pause before retrying a transaction, for example because its id was in progress. It doubles a few times, with
/// jitter.
const BACKOFF: Span = Span::from_millis(2);
const BACKOFF_DOUBLINGS: u32 = 5;

/// The state of a serving coordinator.
///
/// - `txns` has every undecided transaction that this group coordinates: those that this leader has proposed, and those
///   with an undecided record from its predecessor. A transaction that is neither in `txns` nor in `decisions` is not
///   in progress, and cannot resume.
/// - A transaction is removed from `txns` only when an output of the ledger shows that its last attempt has ended.
#[derive(Clone, Debug, Default)]
pub struct ServingCoordinator {
    pub(super) ballot: Ballot,
    pub(super) requests: Requests,
    // Transfers that have arrived and will begin in the next turns.
    pub(super) backlog: VecDeque<(RequestItem, Action)>,
    pub(super) txns: Txns,
    pub(super) queues: Queues,
    // Transactions that were blocked, and ran out of time or room. When their clients repeat them, they begin with an
    // ordered attempt. Otherwise their first attempts, all in vain, could keep the highest group from those whose turn
    // has come.
    contended: BTreeSet<TxnId>,
    timers: BTreeSet<(Time, TxnId)>,
    pub(super) decisions: Decisions,
    pub(super) bundles: CoordinatorBundles,
    pub(super) peers: Peers,
    pub(super) proposals: Vec<Command>,
}

/// The requests that wait for one transaction.
pub(super) type Waiters = SmallVec<RequestItem, 1>;

/// The undecided transactions.
pub(super) type Txns = DenseMap<TxnId, Box<Txn>>;

#[derive(Clone, Debug)]
pub(super) struct Txn {
    pub(super) action: Action,
    // As it is logged and sent.
    pub(super) encoded: EncodedAction,
    // The grant of all its requests.
    pub(super) by: Grant,
    // Whether its attempts ask the groups in ascending order, as those of every retry do. A bundle counts as a try.
    pub(super) is_ordered: bool,
    pub(super) participants: Participants,
    pub(super) waiters: Waiters,
    pub(super) tries: u32,
    // Its key in `timers`.
    pub(super) due: Option<Time>,
    // `None` between two attempts.
    pub(super) current: Option<AttemptState>,
}

/// What a decision tells the client besides the outcome.
struct Results {
    replies: Vec<Reply>,
    revision: Option<Revision>,
}

/// What a new request finds under its id.
enum AttachResult {
    /// Nothing: it begins a transaction.
    No,
    /// The same transaction in progress: the request waits for its result.
    Waiting,
    /// A result, which is the response.
    Decided(TransactionDone),
}

impl Txn {
    pub(super) fn others(&self) -> impl Iterator<Item = GroupId> + use<'_> {
        self.participants.others()
    }

    fn current_attempt(&mut self, attempt: Attempt) -> Option<&mut AttemptState> {
        self.current.as_mut().filter(|current| current.attempt == attempt)
    }

    /// The current attempt, if it has asked this group and needs its vote.
    pub(super) fn awaits(&self, group: GroupId) -> Option<Attempt> {
        let current = self.current.as_ref().filter(|current| current.proposed.is_none() && !current.given_up)?;
        let position = self.participants.groups().position(|other| other == group)?;
        (current.votes[position].is_none() && current.has_asked(group)).then_some(current.attempt)
    }
}

impl ServingCoordinator {
    /// Begins a client's transaction, unless its result is known, or it has to wait.
    pub(super) fn start(&mut self, waiter: RequestItem, action: Action, cx: &mut Context<'_>) {
        let id = action.txn(&cx.shared.map);
        if id.id == TransferId(0) {
            let refused = TransferResult::Done(Outcome::Rejected(Reason::ZeroId));
            return self.requests.finish(waiter, &refused.into(), cx.effects);
        }
        // The ledger would deny it, but until then it would keep the name's own requests from beginning.
        if id.first.is_name_home() && action.transaction().is_none_or(|transaction| transaction.naming.is_none()) {
            return self.requests.finish(waiter, &TransferResult::Denied.into(), cx.effects);
        }
        if self.requests.deadline(waiter) <= cx.now {
            return self.requests.finish(waiter, &TransferResult::Unknown.into(), cx.effects);
        }

        let own = cx.shared.me.group;
        let within = |transfer: &Transfer| cx.shared.owner_of(transfer.credit) == Some(own);
        // An account without an owner does not exist. Any participant rejects the transaction and records that.
        let participants = cx.shared.participants(&action);
        // Only `Moved` tells a client that account moves have brought all its accounts into one group.
        let is_together = !participants.is_cross_group() && !participants.share(own).relocated.is_empty();
        let is_local = match &action {
            Action::Transfer(transfer) => within(transfer),
            _ => is_together,
        };
        if home_generation(id, cx).is_none() || is_local {
            return self.requests.finish(waiter, &TransferResult::Moved.into(), cx.effects);
        }

        match self.attach(id, waiter, &action) {
            // A transfer or a plain payment only comes here if it has to wait.
            AttachResult::No if action.transaction().is_none() || is_bundled(&action, cx) => {
                self.requests.defer(waiter, cx.effects);
            }
            AttachResult::No => {}
            AttachResult::Waiting => return self.requests.defer(waiter, cx.effects),
            AttachResult::Decided(done) => return self.requests.finish(waiter, &done, cx.effects),
        }

        if let Some(group) = self.peers.first_at_limit(participants.others(), cx.shared.limits.per_peer) {
            return self.queue_request(group, waiter, action, cx);
        }
        self.open(id, action, participants, SmallVec::from([waiter]), cx);
    }

    /// Begins the first attempt at a new transaction.
    pub(super) fn open(
        &mut self,
        id: TxnId,
        action: Action,
        participants: Participants,
        waiters: Waiters,
        cx: &mut Context<'_>,
    ) {
        let own = Some(cx.shared.me.group);
        assert_eq!(participants.coordinator(), own, "the owner of the first account or key coordinates");
        self.peers.add(participants.others(), cx.now + cx.shared.probe_after);
        let encoded = EncodedAction::from(action.clone());
        // Without a request, it is the coordinator's own work.
        let by = waiters.first().map_or(Grant::UNRESTRICTED, |waiter| self.requests.grant(*waiter).clone());
        let is_ordered = self.contended.remove(&id) || waiters.first().is_some_and(|waiter| waiter.is_ordered);
        let txn = Txn { action, encoded, by, is_ordered, participants, waiters, tries: 0, due: None, current: None };
        assert!(
            self.txns.insert(id, Box::new(txn)).is_none(),
            "a transaction is begun once; further requests are attached"
        );
        self.begin(id, cx);
    }

    // Attaches a request to the transaction in progress under its id, or finds a recent decision. Both only count for
    // the same grant: a user must get neither the replies nor the denial of another one.
    fn attach(&mut self, id: TxnId, waiter: RequestItem, action: &Action) -> AttachResult {
        let by = self.requests.grant(waiter);
        if let Some(txn) = self.txns.get_mut(&id) {
            // The same content in progress: this request gets the same result. Different content: the
            // ledger compares it with the record, once there is one.
            let is_crowded = action.transaction().is_some() && txn.waiters.len() >= REQUESTERS_LIMIT;
            if txn.action == *action && txn.by == *by && !is_crowded {
                txn.waiters.push(waiter);
                return AttachResult::Waiting;
            }
            return AttachResult::Decided(TransferResult::Retry.into());
        }

        let Some((outcome, decided)) = self.decisions.outcome(id) else { return AttachResult::No };
        // A cancel holds for any content.
        let same = decided.action == *action || outcome == Outcome::Rejected(Reason::Cancelled);
        if decided.by != *by || (same && outcome == Outcome::Committed && action.transaction().is_some()) {
            return AttachResult::Decided(TransferResult::Retry.into()); // The ledger has the rights and the replies.
        }
        let outcome = if same { outcome } else { Outcome::Rejected(Reason::IdConflict) };
        let decision = decided.decision().filter(|_| same);
        AttachResult::Decided(TransactionDone { replayed: same, decision, ..TransferResult::Done(outcome).into() })
    }

    // Begins a new attempt. Applied state shows that all earlier ones have ended.
    pub(super) fn begin(&mut self, id: TxnId, cx: &mut Context<'_>) {
        let Some(generation) = home_generation(id, cx) else {
            return self.finish(id, &TransferResult::Moved.into(), cx);
        };
        let Some(txn) = self.txns.get_mut(&id) else { return };
        assert!(txn.current.is_none(), "a retry begins only when the previous attempt has ended");

        // Shards and accounts may have moved since the last attempt.
        if txn.tries > 0 && cx.shared.map.epoch > Epoch(1) {
            self.peers.remove(txn.others());
            txn.participants = cx.shared.participants(&txn.action);
            self.peers.add(txn.others(), cx.now + cx.shared.probe_after);
        }
        let expiry_deadline = matches!(txn.action, Action::Expire(_)).then_some(cx.now + EXPIRY_TIMEOUT);
        let latest = txn.waiters.iter().map(|waiter| self.requests.deadline(*waiter)).chain(expiry_deadline).max();
        let prepare_deadline = latest.unwrap_or(cx.now);

        cx.shared.last_number += 1;
        let number = planted!(Bug::SameAttempt => 1, else cx.shared.last_number);
        let attempt = Attempt { generation, home: cx.shared.me.group, ballot: self.ballot, number };
        txn.current = Some(AttemptState::new(attempt, txn.participants.groups().len(), prepare_deadline));
        ask_first_groups(id, txn, &mut self.proposals, cx);
        self.set_timer(id, Some(prepare_deadline));
    }

    pub(super) fn current_attempt(&mut self, txn: TxnId, attempt: Attempt) -> Option<&mut AttemptState> {
        self.txns.get_mut(&txn)?.current_attempt(attempt)
    }

    // Handles an attempt whose `Begin` had no effect. Tells participants to release it at once; if the message is lost,
    // they will inquire.
    fn abandon_attempt(&mut self, id: TxnId, attempt: Attempt, cx: &mut Context<'_>) -> Option<AttemptState> {
        let txn = self.txns.get_mut(&id)?;
        let ended = txn.current.take_if(|current| current.attempt == attempt)?;
        for group in txn.others().filter(|group| ended.has_asked(*group)) {
            let resolve =
                Resolve { txn: id, attempt, verdict: Verdict::Abort, at: Moment::default(), values: Vec::new() };
            cx.send(group, None, TxnMessage::Resolve(resolve));
        }
        Some(ended)
    }

    /// Aborts an attempt whose `Begin` was never proposed. That needs no log entry, because it cannot commit.
    pub(super) fn abort_unlogged(&mut self, id: TxnId, attempt: Attempt, cx: &mut Context<'_>) {
        if let Some(ended) = self.abandon_attempt(id, attempt, cx) {
            self.on_aborted(id, &ended, cx);
        }
    }

    // Handles an applied decision. Only the first one counts, whatever this leader has proposed.
    fn on_decided(
        &mut self,
        key: AttemptKey,
        verdict: Verdict,
        leader: Ballot,
        at: Moment,
        Results { replies, revision }: Results,
        cx: &mut Context<'_>,
    ) {
        let (id, attempt) = key;
        let Some(txn) = self.txns.get_mut(&id) else { return };
        if txn.current_attempt(attempt).is_none() {
            return;
        }
        let Some(ended) = txn.current.take() else { return };
        let had_committed = ended.votes.contains(&Some(VoteKind::AlreadyCommitted));
        if had_committed {
            cx.effects.notice(Event::CommittedWithoutRecord, label(id, attempt));
        }

        // The decision is in the replicated log, so no later leader can change it, and others may act on it.
        let decided = AppliedDecision {
            verdict,
            at,
            action: txn.action.clone(),
            by: txn.by.clone(),
            swapped: swap_replies(&replies),
        };
        let decision = decided.decision();
        let others = txn.others().filter(|group| verdict != Verdict::Abort || ended.has_asked(*group));
        self.decisions.announce(key, decided, others.collect(), &mut self.peers, cx);

        let reported = planted!(
            Bug::AbortIsFinal =>
                if verdict == Verdict::Abort { Verdict::Reject(Reason::Cancelled.into()) } else { verdict },
            else verdict
        );
        assert!(verdict != Verdict::Commit || ended.begun, "only a transaction that has begun commits");
        let Some(outcome) = reported.outcome() else { return self.on_aborted(id, &ended, cx) };
        let result = TransferResult::Done(outcome);
        let replies = (verdict == Verdict::Commit).then_some(replies);
        // The leader that proposed the decision reports the outcome as new.
        let replayed = result.is_outcome() && (had_committed || leader != self.ballot);
        self.finish(id, &TransactionDone { replayed, replies, decision, revision, ..result.into() }, cx);
    }

    // Responds to the clients of an aborted attempt, or begins another one.
    fn on_aborted(&mut self, id: TxnId, ended: &AttemptState, cx: &mut Context<'_>) {
        let Some(txn) = self.txns.get(&id) else { return };
        let is_expiry = matches!(txn.action, Action::Expire(_));
        let is_over = ended.cause() == AbortCause::Busy || ended.given_up;
        let was_blocked = txn.is_ordered || ended.votes.contains(&Some(VoteKind::Blocked));
        // The home may have the outcome, and ordered attempts would never get past such a group to find it.
        let is_dead_end = ended.votes.contains(&Some(VoteKind::AlreadyCommitted))
            || txn.others().any(|group| cx.shared.leaders.unavailable(group));
        if is_over && was_blocked && !is_dead_end {
            if self.contended.len() >= cx.shared.limits.in_progress {
                self.contended.pop_first();
            }
            self.contended.insert(id);
        }
        let done = match ended.cause() {
            AbortCause::Denied => TransferResult::Denied.into(),
            AbortCause::Moved => TransferResult::Moved.into(),
            AbortCause::Busy if !is_expiry => {
                TransactionDone { waited_for: ended.waited_for(), ..TransferResult::Retry.into() }
            }
            AbortCause::Busy | AbortCause::Retry => {
                // A retry that has joined the attempt begins as a new request would.
                let is_ordered = !(is_over && is_dead_end);
                return self.schedule_retry(id, ended, is_ordered, cx);
            }
        };
        self.finish(id, &done, cx);
    }

    // Ends a transaction: all waiting requests get the same result, but only the first one gets it as new.
    fn finish(&mut self, id: TxnId, done: &TransactionDone, cx: &mut Context<'_>) {
        self.set_timer(id, None);
        let Some(txn) = self.txns.swap_remove(&id) else { return };
        assert!(txn.current.is_none(), "a transaction ends after its last attempt");
        self.peers.remove(txn.others());
        if let Action::Expire(expire) = &txn.action {
            self.queues.expiring.remove(&expire.named().txn);
        }
        let mut waiters = txn.waiters.into_iter();
        if let Some(first) = waiters.next() {
            self.requests.finish(first, done, cx.effects);
        }
        if waiters.len() > 0 {
            let again = TransactionDone { replayed: done.result.is_outcome(), ..done.clone() };
            for waiter in waiters {
                self.requests.finish(waiter, &again, cx.effects);
            }
        }
    }

    // Handles the end of an attempt without an outcome: retry for clients that still wait.
    fn schedule_retry(&mut self, id: TxnId, ended: &AttemptState, is_ordered: bool, cx: &mut Context<'_>) {
        self.answer_late(id, cx);
        let Some(txn) = self.txns.get_mut(&id) else { return };
        // No client waits for an expiry, so it is retried a limited number of times on its own account.
        let is_due = matches!(txn.action, Action::Expire(_)) && !ended.given_up && txn.tries < MAX_EXPIRY_ATTEMPTS;
        if txn.waiters.is_empty() && !is_due {
            return self.finish(id, &TransferResult::Unknown.into(), cx);
        }
        // Each attempt is logged anew.
        if let Some(transaction) = txn.action.transaction()
            && !cx.shared.reserve.admit(transaction, &txn.by, cx.now)
        {
            return self.finish(id, &TransferResult::Retry.into(), cx);
        }
        for waiter in &txn.waiters {
            self.requests.defer(*waiter, cx.effects);
        }
        let pause = BACKOFF.0 << txn.tries.min(BACKOFF_DOUBLINGS);
        txn.tries += 1;
        // A group may also be blocked whose vote has not arrived yet, so retries are ordered.
        let is_ordered = planted!(Bug::BlockedRetriedAtOnce => false, else is_ordered);
        let was_ordered = mem::replace(&mut txn.is_ordered, is_ordered);
        if ended.votes.contains(&Some(VoteKind::Blocked)) && !was_ordered {
            // An ordered attempt waits in the groups' queues, so a pause would only cost time.
            return self.begin(id, cx);
        }
        let pause = Span(pause / 2 + cx.shared.rng.below(pause));
        self.set_timer(id, Some(cx.now + pause));
    }

    // Responds to the clients for whom preparing has ended.
    fn answer_late(&mut self, id: TxnId, cx: &mut Context<'_>) {
        let Some(txn) = self.txns.get_mut(&id) else { return };
        let unavailable = txn.others().any(|group| cx.shared.leaders.unavailable(group));
        let result = if unavailable { TransferResult::Unavailable } else { TransferResult::Unknown };
        let late: Waiters;
        (late, txn.waiters) = txn.waiters.drain(..).partition(|waiter| self.requests.deadline(*waiter) <= cx.now);
        for waiter in late {
            self.requests.finish(waiter, &result.into(), cx.effects);
        }
    }

    fn on_timer_of(&mut self, id: TxnId, cx: &mut Context<'_>) {
        self.set_timer(id, None);
        let Some(txn) = self.txns.get(&id) else { return };
        let Some(current) = &txn.current else {
            cx.effects.timer(Timer::CoordinatorRetry);
            return self.begin(id, cx);
        };
        if current.proposed.is_some() || current.given_up {
            return;
        }
        cx.effects.timer(Timer::CoordinatorDeadline);
        let deadline = current.deadline;
        if deadline <= cx.now {
            return self.give_up(id, cx);
        }
        // An ordered attempt has got more time than its requests.
        self.answer_late(id, cx);
        let requests = self.txns[&id].waiters.iter().map(|waiter| self.requests.deadline(*waiter));
        self.set_timer(id, requests.chain([deadline]).min());
    }

    // Handles the end of preparing. If the `Begin` is not applied yet, it still may be, so the attempt is kept until
    // that is known.
    fn give_up(&mut self, id: TxnId, cx: &mut Context<'_>) {
        let Some(txn) = self.txns.get_mut(&id) else { return };
        let Some(current) = &mut txn.current else { return };
        current.given_up = true;
        let begun = current.begun;
        let attempt = current.attempt;
        cx.effects.trace(Event::GivenUp, || label(id, attempt));
        if begun {
            self.propose_decision(id);
        } else if !current.has_asked(attempt.home) {
            self.abort_unlogged(id, attempt, cx);
        } else {
            self.answer_late(id, cx);
        }
    }

    /// Lets the responses to a waiting transaction's requests leave without it.
    pub(super) fn defer(&mut self, id: TxnId, cx: &mut Context<'_>) {
        for waiter in self.txns.get(&id).into_iter().flat_map(|txn| &txn.waiters) {
            self.requests.defer(*waiter, cx.effects);
        }
    }

    pub(super) fn set_timer(&mut self, id: TxnId, due: Option<Time>) {
        let Some(txn) = self.txns.get_mut(&id) else { return };
        if let Some(old) = mem::replace(&mut txn.due, due) {
            self.timers.remove(&(old, id));
        }
        if let Some(due) = due {
            self.timers.insert((due, id));
        }
    }
}

impl ServingRole for ServingCoordinator {
    const ROLE: RoleKind = RoleKind::Coordinator;
    const IGNORED: Event = Event::CoordinatorIgnored;

    fn begin(mut serve: Serve, cx: &mut Context<'_>) -> ServingCoordinator {
        let coordinated = mem::take(&mut serve.coordinated);
        let mut serving = ServingCoordinator {
            ballot: serve.ballot,
            txns: dense_map(cx.shared.limits.seed),
            decisions: Decisions::new(cx.shared.limits.seed),
            ..ServingCoordinator::default()
        };
        for record in coordinated {
            serving.recover(record, serve.time, cx);
        }
        serving.recover_bundles(serve.bundle_ends, cx);
        serving.peers.probe_all(cx.now);
        serving
    }

    // Refuses all waiting requests, because another leader will know their results.
    fn end(&mut self, follow: &Follow, cx: &mut Context<'_>) {
        let deposed = Refused { why: RefusalReason::Deposed, ..follow.refusal() };
        self.requests.refuse_all(&deposed, &mut cx.shared.answers, cx.effects);
    }

    fn on_event(&mut self, event: TxnOutput, cx: &mut Context<'_>) {
        match event {
            TxnOutput::Begun { txn, attempt } => {
                if let Some(current) = self.current_attempt(txn, attempt) {
                    current.begun = true;
                    self.propose_decision(txn);
                }
            }
            TxnOutput::Voted { txn, attempt, vote, at, values } if attempt.home == cx.shared.me.group => {
                if self.current_attempt(txn, attempt).is_some() {
                    self.take_vote(txn, attempt.home, vote, at, values, cx);
                }
            }
            TxnOutput::Decided { txn, attempt, verdict, leader, at, replies, revision } => {
                self.on_decided((txn, attempt), verdict, leader, at, Results { replies, revision }, cx);
            }
            TxnOutput::Known { txn, attempt, outcome, replayed, replies, decision, revision } => {
                if self.abandon_attempt(txn, attempt, cx).is_some() {
                    let result = TransferResult::Done(outcome);
                    self.finish(txn, &TransactionDone { replayed, replies, decision, revision, ..result.into() }, cx);
                }
            }
            TxnOutput::Denied { txn, attempt } => {
                if self.abandon_attempt(txn, attempt, cx).is_some() {
                    self.finish(txn, &TransferResult::Denied.into(), cx);
                }
            }
            TxnOutput::Void { txn, attempt } => {
                if let Some(over) = self.abandon_attempt(txn, attempt, cx) {
                    self.schedule_retry(txn, &over, true, cx);
                }
            }
            TxnOutput::Queued { txn, attempt } if attempt.home == cx.shared.me.group => {
                self.on_queued(txn, attempt, attempt.home, cx);
            }
            TxnOutput::Due(expire) => self.on_due(expire, cx),
            TxnOutput::BundleDecided(decided) => self.on_bundle_decided(decided, cx),
            TxnOutput::BundleVoid { ballot, number } => self.on_bundle_void(ballot, number, cx),
            // These are for other roles.
            TxnOutput::Move(_)
            | TxnOutput::Voted { .. }
            | TxnOutput::Queued { .. }
            | TxnOutput::Resolved { .. }
            | TxnOutput::BundleVoted(_)
            | TxnOutput::BundleEnded(_) => {}
        }
    }

    fn on_message(&mut self, from: Address, message: TxnMessage, cx: &mut Context<'_>) {
        match message {
            TxnMessage::Vote(vote) => {
                self.peers.on_leader_message(vote.group, from.node, cx);
                self.on_vote(from, &vote, cx);
            }
            TxnMessage::StepBatchReply(reply) => self.on_step_batch_reply(from, &reply, cx),
            TxnMessage::Resolved(Resolved { txn, attempt, group }) => {
                self.peers.on_leader_message(group, from.node, cx);
                self.decisions.on_acknowledged((txn, attempt), group, &mut self.peers, cx.now);
            }
            TxnMessage::Inquire(inquire) => self.on_inquire(from, &inquire, cx),
            TxnMessage::Redirect(redirect) => {
                // The node has ignored a message.
                let hurry = cx.shared.leaders.redirected(from.node, &redirect, cx.now);
                self.peers.probe_by(redirect.group, if hurry { cx.now } else { cx.now + cx.shared.probe_after });
            }
            TxnMessage::ProbeReply(reply) => self.on_probe_reply(from, reply, cx),
            TxnMessage::BundleVote(vote) => {
                self.peers.on_leader_message(vote.id.target, from.node, cx);
                if self.bundles.has_gap_before(vote.id) {
                    self.peers.probe_by(vote.id.target, cx.now + cx.shared.probe_after);
                }
                self.on_bundle_vote(vote, cx);
            }
            TxnMessage::BundleEnded(BundleEnded { id }) => {
                self.peers.on_leader_message(id.target, from.node, cx);
                self.on_bundle_ended(id, cx.now);
            }
            TxnMessage::Prepare(_)
            | TxnMessage::Resolve(_)
            | TxnMessage::Probe(_)
            | TxnMessage::Bundle(_)
            | TxnMessage::BundleEnd(_)
            | TxnMessage::StepBatch(_)
            | TxnMessage::Move(_)
            | TxnMessage::LogPosition(_)
            | TxnMessage::Reminder(_)
            | TxnMessage::Call(_)
            | TxnMessage::Answer(_)
            | TxnMessage::AskMovedAccounts(_)
            | TxnMessage::MovedAccounts(_)
            | TxnMessage::Ping(_)
            | TxnMessage::Relay(_) => unreachable!("these messages are handled elsewhere"),
        }
    }

    fn on_request(
        phase: &mut RolePhase<ServingCoordinator>,
        origin: Origin,
        request: Request,
        by: Grant,
        cx: &mut Context<'_>,
    ) {
        let command = match request.call {
            _ if request.group != cx.shared.me.group => {
                return cx.effects.reply(origin, Response::refused(RefusalReason::WrongNode));
            }
            Call::Command(command) if command.kind.is_coordinated() => command,
            _ => return cx.effects.reply(origin, Response::refused(RefusalReason::Malformed)),
        };
        match phase {
            RolePhase::Following(follow) => cx.effects.reply(origin, Response::Refused(follow.refusal())),
            RolePhase::Serving(serving) => intake::on_command(serving, origin, &command, by, cx),
        }
    }

    // Handles a slice of what is due.
    fn on_timer(&mut self, cx: &mut Context<'_>) {
        for _ in 0..MAX_PER_STEP {
            match self.timers.first() {
                Some((due, id)) if *due <= cx.now => self.on_timer_of(*id, cx),
                _ => break,
            }
        }
        self.on_bundle_timers(cx);
        if self.requests.next_review().is_some_and(|due| due <= cx.now) {
            let is_silent = self.peers.owing().any(|group| !cx.shared.leaders.responds(group, cx.now));
            self.requests.review(cx.now, cx.shared.inquire_after, is_silent, cx.effects);
        }
        self.probe(cx);
    }

    fn on_link_lost(&mut self, node: NodeId, cx: &mut Context<'_>) {
        self.peers.on_link_lost(node, cx);
    }

    // Begins a slice of the requests that have arrived, and proposes all commands together.
    fn on_turn(&mut self, cx: &mut Context<'_>) {
        planted!(
            Bug::BundleEndsTogether => for id in self.txns.keys().copied().collect::<Vec<_>>() {
                self.propose_decision(id);
            },
            else {}
        );
        self.begin_queued(cx);

        self.begin_bundles(cx);
        for _ in 0..MAX_PER_STEP {
            let Some((waiter, action)) = self.backlog.pop_front() else { break };
            self.start(waiter, action, cx);
        }
        self.decisions.propose_forgets(cx.now, &mut self.proposals, cx.effects);
        planted!(
            Bug::AnsweredOnProposal =>
                super::planted::answer_early(&self.proposals, &mut self.txns, &mut self.requests, cx.effects),
            Bug::BatchedCommitsEarly => super::planted::commit_early(&self.proposals, &self.txns, cx),
            else {}
        );
        cx.propose(&mut self.proposals);
        if !self.backlog.is_empty() {
            cx.effects.push(Effect::Continue);
        }
    }

    fn deadline(&self) -> Option<Time> {
        let next = self.timers.first().map(|(due, _)| *due);
        let others = [self.decisions.deadline(), self.peers.deadline(), self.bundles.deadline()];
        others.into_iter().chain([next, self.requests.next_review()]).flatten().min()
    }

    fn summary(&self) -> RoleSummary {
        let undecided = summarise(self.txns.len(), self.txns.iter().map(|(id, txn)| undecided(id, txn)));
        vec![
            ("undecided", undecided),
            ("unacknowledged", self.decisions.summary()),
            ("bundles", self.bundles.summary()),
        ]
    }

    fn check(&self) {
        assert!(self.timers.len() <= self.txns.len(), "every timer belongs to a transaction");
        self.requests.check();
        self.decisions.check();
    }
}

fn undecided(txn: &TxnId, open: &Txn) -> String {
    let Some(current) = &open.current else { return format!("{txn}: waiting to retry") };
    let vote = |(group, vote): (_, &Option<_>)| match vote {
        Some(vote) => format!("{group} {vote:?}"),
        None => format!("{group} no vote yet"),
    };
    let votes: Vec<String> = open.participants.groups().zip(&current.votes).map(vote).collect();
    format!("{}: {}", label(*txn, current.attempt), votes.join(", "))
}

/// The generation of a transaction's home shard; `None` if the shard is not in this group.
pub(super) fn home_generation(id: TxnId, cx: &Context<'_>) -> Option<ShardGeneration> {
    let home = cx.shared.map.ownership(cx.shared.locations.directory.shard_of(&cx.shared.map, id.first)?)?;
    (home.owner == cx.shared.me.group).then_some(home.generation)
}

//! The participant: represents its group in transactions that other groups coordinate.
//!
//! Inputs: `Prepare`, `Resolve` and `Probe` from coordinators, `Redirect` from nodes that do not lead the coordinator's
//! group; `Serve`, `Follow` and `Events` from its own node. Outputs: `Propose` to the leader, once per turn; `Vote`,
//! `Resolved`, `Inquire` and `ProbeReply` to coordinators.
//!
//! # Invariants
//!
//! - A yes vote is the output of an applied `Prepare`, so every later leader of the group stands by it.
//! - An acknowledgement is the output of an applied `Resolve`, so the coordinator may then forget its decision.
//! - A prepared attempt is never released on a timeout, because the coordinator may have committed it. The participant
//!   keeps inquiring instead.

mod bundle_ends;
mod bundles;
#[cfg(any(feature = "planted", debug_assertions))]
mod planted;

use std::collections::BTreeSet;

use drachma_ledger::collections::{DenseMap, dense_map};
use drachma_ledger::output::{InDoubt, TxnOutput};
use drachma_protocol::ids::{Attempt, GroupId, NodeId, TxnId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::bundle::{Bundle, BundleEnd};
use drachma_protocol::message::command::{Command, Prepare, Resolve};
use drachma_protocol::message::step_batch::StepBatchReply;
use drachma_protocol::message::txn::{
    Inquire, PROBE_LIMIT, Probe, ProbeReply, Redirect, Resolved, TxnMessage, Vote, VoteKind,
};
use drachma_protocol::model::Action;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Moment, Time};

use crate::role::local::Serve;
use crate::role::{Event, RoleSummary, Timer};
use crate::two_phase_commit::outbox::message_of;
use crate::two_phase_commit::role::{Context, GroupRole, ServingRole, ignore};
use crate::two_phase_commit::{label, summarise};
use bundles::ParticipantBundles;

/// Maximum number of inquiries and votes sent in one step.
const MAX_PER_STEP: usize = 512;
/// How often the interval between two inquiries about an attempt doubles. If the home's new leader says nothing by
/// itself, an attempt of its predecessor stays in doubt for up to the longest interval.
const DOUBLINGS: u32 = 2;
/// How long a proposal may be in the log, as a multiple of
/// [`TxnConfig::inquire_after`](crate::two_phase_commit::TxnConfig::inquire_after).
const APPLY_TIMEOUT_FACTOR: u64 = 8;
/// While the coordinator is active, the decision is only missing if a message was lost on a working connection. So the
/// interval is at least this many times
/// [`TxnConfig::inquire_after`](crate::two_phase_commit::TxnConfig::inquire_after).
const ACTIVE_COORDINATOR_FACTOR: u64 = 4;

type AttemptKey = (TxnId, Attempt);

/// The participant of a group, on one node. Active only while its node leads the group.
pub type Participant = GroupRole<ServingParticipant>;

/// The state of a participant while its node leads: the attempts of other groups that are in progress here.
///
/// - A command proposed under this leader without an output yet is not proposed again, so resent messages do not grow
///   the log.
/// - An attempt with a yes vote is only removed when the ledger reports an applied decision.
#[derive(Clone, Debug, Default)]
pub struct ServingParticipant {
    attempts: DenseMap<AttemptKey, OpenAttempt>,
    timers: BTreeSet<(Time, AttemptKey)>,
    bundles: ParticipantBundles,
    proposals: Vec<Command>,
}

#[derive(Clone, Debug, Default)]
struct OpenAttempt {
    // The node that last sent a message about it for its home.
    node: Option<NodeId>,
    // `None` while the `Prepare` is in the log or in the queue.
    vote: Option<OwnVote>,
    // The yes vote contains values, which are not stored here: a repeated `Prepare` computes them again.
    has_values: bool,
    // A `Resolve` is in the log.
    resolving: bool,
    inquiries: u32,
    // The node of the last inquiry, until it has named the leader. Only one hint is followed, because two nodes may
    // name each other.
    awaited: Option<NodeId>,
    // When the coordinator last sent something about it, or the last inquiry was sent.
    since: Time,
    due: Time,
}

/// This group's vote on an attempt.
#[derive(Clone, Copy, Debug)]
struct OwnVote {
    kind: VoteKind,
    at: Moment,
}

impl ServingParticipant {
    // Takes over an attempt from the previous leader. A yes vote is repeated from applied state on request.
    fn recover(&mut self, record: InDoubt, cx: &Context<'_>) {
        let InDoubt { txn, attempt, since, waiting, has_values } = record;
        let vote = (!waiting).then_some(OwnVote { kind: VoteKind::Yes, at: since });
        let before =
            self.insert((txn, attempt), OpenAttempt { vote, has_values, ..OpenAttempt::new(attempt.home, None, cx) });
        assert!(before.is_none(), "an attempt is in doubt only once");
    }

    /// Records which node speaks for a group. A new leader never mentions what its predecessor had begun and not
    /// logged, and the clients' retries wait for that. So the latest attempts are checked at once, not only after
    /// `inquire_after`.
    ///
    /// Call it after handling the bundles that the message names, or their votes are sent twice.
    fn heard(&mut self, from: Address, cx: &mut Context<'_>) {
        if !cx.shared.leaders.heard(from.group, from.node, cx.now) {
            return;
        }
        let latest = self.attempts.iter().rev().take(MAX_PER_STEP);
        let left = latest.filter(|((_, attempt), entry)| attempt.home == from.group && !entry.resolving);
        // Two leaders may speak in turns for a moment, so inquiries keep their shortest interval.
        let earliest = |entry: &OpenAttempt| {
            if entry.inquiries == 0 { cx.now } else { entry.due.min(entry.since + cx.shared.inquire_after) }
        };
        let deadlines: Vec<_> = left.map(|(key, entry)| (*key, earliest(entry).max(cx.now))).collect();
        for (key, due) in deadlines {
            self.set_timer(key, due);
        }
        self.bundles.on_new_leader(from, cx);
    }

    fn on_prepare(&mut self, from: Address, prepare: Prepare, cx: &mut Context<'_>) {
        if !prepare.participants.contains(cx.shared.me.group) {
            return ignore::<ServingParticipant>("a prepare that is not for this group", cx);
        }
        self.heard(from, cx);
        let key = (prepare.txn, prepare.attempt);
        if let Some(entry) = self.attempts.get_mut(&key) {
            entry.node = Some(from.node);
            // A repeated `Prepare`. If the decision is here, no vote is needed. Otherwise repeat the vote, or let it
            // follow when the first `Prepare` is applied.
            if entry.resolving {
                return;
            }
            entry.send_vote(key, cx);
            if entry.has_values && entry.vote.is_some_and(|vote| vote.kind == VoteKind::Yes) {
                entry.vote = None; // Until it is applied, no further copies are proposed.
                self.proposals.push(Command::Prepare(prepare));
            }
            return;
        }

        if self.attempts.len() >= cx.shared.limits.in_progress {
            return ignore::<ServingParticipant>("a prepare beyond the limit", cx);
        }
        if cx.shared.reserve.pressure().is_full() && !admit_to_reserve(&prepare, cx) {
            // An abort is always safe, so this vote needs no log entry. Silence would tie up capacity at the
            // coordinator that releases need.
            let vote = Some(OwnVote { kind: VoteKind::Expired, at: Moment::default() });
            return OpenAttempt { vote, ..OpenAttempt::new(from.group, Some(from.node), cx) }.send_vote(key, cx);
        }

        // The vote is sent when this proposal is applied, not now: a new leader would not know of it yet.
        let entry = OpenAttempt::new(from.group, Some(from.node), cx);
        let entry = planted!(Bug::VotedOnReceipt => entry.voted(key, cx), else entry);
        self.insert(key, entry);
        self.proposals.push(Command::Prepare(prepare));
    }

    // Never refused, because it relieves an overloaded group.
    fn on_resolve(&mut self, from: Address, resolve: Resolve, cx: &mut Context<'_>) {
        self.heard(from, cx);
        let key = (resolve.txn, resolve.attempt);
        planted!(
            Bug::NeverResolved => return,
            Bug::ResolvedOnReceipt => planted::acknowledge(from, &resolve, cx),
            else {}
        );
        match self.attempts.get_mut(&key) {
            Some(entry) => {
                entry.node = Some(from.node);
                if entry.resolving {
                    return;
                }
                entry.resolving = true;
                entry.since = cx.now;
            }
            None => {
                self.insert(key, OpenAttempt { resolving: true, ..OpenAttempt::new(from.group, Some(from.node), cx) });
            }
        }
        self.proposals.push(Command::Resolve(resolve));
    }

    /// Repeats the votes that the coordinator lacks, and names the attempts whose message is missing here.
    fn on_probe(&mut self, from: Address, probe: Probe, cx: &mut Context<'_>) {
        if probe.undecided.len() + probe.decided.len() + probe.bundles.len() > 2 * PROBE_LIMIT
            || probe.group == cx.shared.me.group
        {
            return ignore::<ServingParticipant>("an invalid probe", cx);
        }
        let mut missing = Vec::new();
        for key in probe.undecided {
            let Some(entry) = self.attempts.get_mut(&key) else {
                missing.push(key);
                continue;
            };
            entry.node = Some(from.node);
            entry.since = cx.now; // The coordinator knows it: no need to inquire.
            // The decision is here already, or the vote will follow.
            if entry.resolving || entry.vote.is_none() {
                continue;
            }
            if entry.has_values {
                missing.push(key); // A repeated `Prepare` computes the values again.
            } else {
                entry.send_vote(key, cx);
            }
        }
        let lacks = |key: &AttemptKey| self.attempts.get(key).is_none_or(|entry| !entry.resolving);
        missing.extend(probe.decided.into_iter().filter(lacks));
        let bundles = self.bundles.on_probe(from, probe.bundles, cx);
        self.heard(from, cx);
        let reply = ProbeReply { group: cx.shared.me.group, missing, bundles };
        cx.send(from.group, Some(from.node), TxnMessage::ProbeReply(reply));
    }

    fn on_redirect(&mut self, from: Address, redirect: &Redirect, cx: &mut Context<'_>) {
        let should_resend = cx.shared.leaders.redirected(from.node, redirect, cx.now);
        let leader = redirect.leader.filter(|node| cx.shared.leaders.hosts(Address { node: *node, ..from }));
        for (key, entry) in self.attempts.iter_mut().take(MAX_PER_STEP) {
            let (_, attempt) = key;
            if attempt.home != redirect.group {
                continue;
            }
            if entry.node == Some(from.node) {
                entry.node = None;
            }
            if leader.is_some() && entry.awaited.take_if(|node| *node == from.node).is_some() {
                inquire(*key, leader, cx);
            }
            if should_resend {
                entry.send_vote(*key, cx);
            }
        }
        if let Some(leader) = leader {
            self.bundles.on_redirect(from, leader, cx);
        }
    }

    /// Handles an attempt's timer: forgets the attempt if it holds nothing, and otherwise inquires about its decision.
    fn on_due(&mut self, key: AttemptKey, cx: &mut Context<'_>) {
        let Some(entry) = self.attempts.get_mut(&key) else { return };
        let (_, Attempt { home, .. }) = key;
        let interval = cx.shared.inquire_after;
        // The decision is in the log, which may be long.
        let apply_deadline = entry.since + cx.shared.inquiry_wait(home, APPLY_TIMEOUT_FACTOR);
        if entry.resolving && cx.now < apply_deadline {
            return self.set_timer(key, apply_deadline);
        }

        let refused = entry.vote.is_some_and(|vote| vote.kind != VoteKind::Yes);
        if refused || (entry.resolving && entry.vote.is_none()) {
            cx.effects.timer(Timer::ParticipantDrop);
            // Nothing known is held any more. If the message is repeated, it is proposed again, and the ledger
            // responds.
            self.remove(key);
            return;
        }

        let later = entry.since + cx.shared.inquiry_wait(home, ACTIVE_COORDINATOR_FACTOR);
        if cx.now < later && cx.shared.leaders.is_active_leader(home, entry.node, interval, cx.now) {
            return self.set_timer(key, later);
        }
        cx.effects.timer(Timer::ParticipantInquire);
        // The proposal had no output for a long time, so propose the next copy of the decision again.
        entry.resolving = false;
        let node = cx.shared.leaders.inquire_at(home, entry.inquiries, entry.since);
        planted!(Bug::NeverAsks => return self.set_timer(key, cx.now + cx.shared.inquire_after), else {});
        let due = cx.now + cx.shared.inquiry_wait(home, 1 << entry.inquiries.min(DOUBLINGS));
        entry.inquiries = entry.inquiries.saturating_add(1);
        entry.since = cx.now;
        entry.awaited = node;
        inquire(key, node, cx);
        self.set_timer(key, due);
    }

    fn insert(&mut self, key: AttemptKey, entry: OpenAttempt) -> Option<OpenAttempt> {
        self.timers.insert((entry.due, key));
        self.attempts.insert(key, entry)
    }

    fn remove(&mut self, key: AttemptKey) -> Option<OpenAttempt> {
        let entry = self.attempts.swap_remove(&key)?;
        self.timers.remove(&(entry.due, key));
        Some(entry)
    }

    fn set_timer(&mut self, key: AttemptKey, due: Time) {
        if let Some(entry) = self.attempts.get_mut(&key) {
            self.timers.remove(&(entry.due, key));
            entry.due = due;
            self.timers.insert((due, key));
        }
    }
}

/// Whether a full group logs a prepare. An expiry always passes: it frees memory, and each hold has only one.
fn admit_to_reserve(prepare: &Prepare, cx: &mut Context<'_>) -> bool {
    let Some(action) = prepare.action.decode() else { return false };
    match &action {
        Action::Transfer(_) => false,
        Action::Transaction(transaction) => cx.shared.reserve.admit_prepare(transaction, &prepare.by, cx.now),
        Action::Expire(_) => true,
    }
}

fn inquire((txn, attempt): AttemptKey, node: Option<NodeId>, cx: &mut Context<'_>) {
    let inquire = Inquire { txn, attempt, group: cx.shared.me.group };
    cx.send(attempt.home, node, TxnMessage::Inquire(inquire));
}

impl ServingRole for ServingParticipant {
    const ROLE: RoleKind = RoleKind::Participant;
    const IGNORED: Event = Event::ParticipantIgnored;

    fn begin(serve: Serve, cx: &mut Context<'_>) -> ServingParticipant {
        let Serve { in_doubt, bundle_votes, .. } = serve;
        let mut serving =
            ServingParticipant { attempts: dense_map(cx.shared.limits.seed), ..ServingParticipant::default() };
        serving.bundles.recover(bundle_votes, cx);
        for record in in_doubt {
            serving.recover(record, cx);
        }
        serving
    }

    fn on_event(&mut self, event: TxnOutput, cx: &mut Context<'_>) {
        match event {
            TxnOutput::Voted { txn, attempt, vote, at, values } if attempt.home != cx.shared.me.group => {
                let key = (txn, attempt);
                if !self.attempts.contains_key(&key) {
                    self.insert(key, OpenAttempt::new(attempt.home, None, cx));
                }
                let Some(entry) = self.attempts.get_mut(&key) else { return };
                entry.vote = Some(OwnVote { kind: vote, at });
                entry.has_values = !values.is_empty();
                let vote = Vote { txn, attempt, group: cx.shared.me.group, vote, at, values };
                cx.send(attempt.home, entry.node, TxnMessage::Vote(vote));
            }
            TxnOutput::Queued { txn, attempt } if attempt.home != cx.shared.me.group => {
                let group = cx.shared.me.group;
                let waiting = vec![(txn, attempt)];
                let node = self.attempts.get(&(txn, attempt)).and_then(|entry| entry.node);
                if cx.shared.limits.bundles > 0 {
                    let reply = StepBatchReply { group, waiting, ..StepBatchReply::default() };
                    cx.send(attempt.home, node, TxnMessage::StepBatchReply(reply));
                }
            }
            TxnOutput::Resolved { txn, attempt } => {
                let entry = self.remove((txn, attempt));
                let resolved = TxnMessage::Resolved(Resolved { txn, attempt, group: cx.shared.me.group });
                cx.send(attempt.home, entry.and_then(|entry| entry.node), resolved);
            }
            TxnOutput::BundleVoted(vote) => self.bundles.on_voted(vote, cx),
            TxnOutput::BundleEnded(id) => self.bundles.on_ended(id, cx),
            // These are for other roles.
            TxnOutput::BundleDecided(_)
            | TxnOutput::BundleVoid { .. }
            | TxnOutput::Voted { .. }
            | TxnOutput::Queued { .. }
            | TxnOutput::Begun { .. }
            | TxnOutput::Void { .. }
            | TxnOutput::Denied { .. }
            | TxnOutput::Known { .. }
            | TxnOutput::Decided { .. }
            | TxnOutput::Due(_)
            | TxnOutput::Move(_) => {}
        }
    }

    fn on_message(&mut self, from: Address, message: TxnMessage, cx: &mut Context<'_>) {
        match message {
            TxnMessage::Prepare(prepare) => self.on_prepare(from, prepare, cx),
            TxnMessage::Resolve(resolve) => self.on_resolve(from, resolve, cx),
            TxnMessage::Redirect(redirect) => self.on_redirect(from, &redirect, cx),
            TxnMessage::Probe(probe) => self.on_probe(from, probe, cx),
            TxnMessage::Bundle(Bundle { id, .. }) | TxnMessage::BundleEnd(BundleEnd { id, .. })
                if id.target != cx.shared.me.group =>
            {
                ignore::<ServingParticipant>("a bundle that is not for this group", cx);
            }
            TxnMessage::StepBatch(batch) if batch.target != cx.shared.me.group => {
                ignore::<ServingParticipant>("a batch that is not for this group", cx);
            }
            TxnMessage::StepBatch(batch) => {
                for step in batch.steps().filter_map(message_of) {
                    self.on_message(from, step, cx);
                }
            }
            TxnMessage::Bundle(bundle) => {
                self.bundles.on_bundle(from, bundle, &mut self.proposals, cx);
                self.heard(from, cx);
            }
            TxnMessage::BundleEnd(end) => {
                self.bundles.on_end(from, end, cx);
                self.heard(from, cx);
            }
            TxnMessage::Vote(_)
            | TxnMessage::Resolved(_)
            | TxnMessage::Inquire(_)
            | TxnMessage::ProbeReply(_)
            | TxnMessage::BundleVote(_)
            | TxnMessage::BundleEnded(_)
            | TxnMessage::StepBatchReply(_)
            | TxnMessage::Move(_)
            | TxnMessage::LogPosition(_)
            | TxnMessage::Reminder(_)
            | TxnMessage::Call(_)
            | TxnMessage::Answer(_)
            | TxnMessage::AskMovedAccounts(_)
            | TxnMessage::MovedAccounts(_)
            | TxnMessage::Ping(_)
            | TxnMessage::Relay(_) => unreachable!("these messages are for other roles"),
        }
    }

    fn on_timer(&mut self, cx: &mut Context<'_>) {
        self.bundles.on_timer(cx);
        for _ in 0..MAX_PER_STEP {
            match self.timers.first() {
                Some((due, key)) if *due <= cx.now => self.on_due(*key, cx),
                _ => return,
            }
        }
    }

    fn on_turn(&mut self, cx: &mut Context<'_>) {
        self.bundles.propose_ends(&mut self.proposals, cx.now);
        cx.propose(&mut self.proposals);
    }

    fn deadline(&self) -> Option<Time> {
        let next = self.timers.first().map(|(due, _)| *due);
        next.into_iter().chain(self.bundles.deadline()).min()
    }

    fn summary(&self) -> RoleSummary {
        let line = |((txn, attempt), entry): (&AttemptKey, &OpenAttempt)| {
            let state = match (&entry.vote, entry.resolving) {
                (_, true) => "is being resolved".to_owned(),
                (None, _) => "no vote yet".to_owned(),
                (Some(vote), _) => format!("has voted {:?}", vote.kind),
            };
            format!("{} of {}: {state}", label(*txn, *attempt), attempt.home)
        };
        let transactions = summarise(self.attempts.len(), self.attempts.iter().map(line));
        vec![("transactions", transactions), ("bundles", self.bundles.summary())]
    }

    fn check(&self) {
        self.bundles.check();
        assert_eq!(self.attempts.len(), self.timers.len(), "every attempt in progress has a time for its next check");
    }
}

impl OpenAttempt {
    fn new(home: GroupId, node: Option<NodeId>, cx: &Context<'_>) -> OpenAttempt {
        let due = cx.now + cx.shared.inquiry_wait(home, 1);
        OpenAttempt { node, since: cx.now, due, ..OpenAttempt::default() }
    }

    // Sends the vote, if there is one and it contains no values, which are not stored.
    fn send_vote(&self, (txn, attempt): AttemptKey, cx: &mut Context<'_>) {
        if !self.has_values
            && let Some(OwnVote { kind, at }) = self.vote
        {
            let group = cx.shared.me.group;
            let values = Vec::new();
            let vote = Vote { txn, attempt, group, vote: kind, at, values };
            cx.send(attempt.home, self.node, TxnMessage::Vote(vote));
        }
    }
}

//! Decided attempts that not all participants have acknowledged.
//!
//! # Invariant
//!
//! A commit or rejection is forgotten only after every participant has acknowledged it. A participant that inquires
//! about a forgotten attempt is told that it was aborted, so forgetting a commit earlier would lose one of its sides.

use drachma_ledger::collections::{DenseMap, dense_map};
use drachma_protocol::ids::{Attempt, BundleId, GroupId, TxnId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::command::{Command, Forget, Resolve, Verdict};
use drachma_protocol::model::{Action, Decision, Grant, OperationReply, Outcome};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Moment, Span, Time};
use smallvec::SmallVec;

use super::peers::Peers;
use crate::role::{Effects, Timer};
use crate::two_phase_commit::role::Context;
use crate::two_phase_commit::{label, summarise};

pub(super) type AttemptKey = (TxnId, Attempt);

/// The other groups of a transaction.
pub(super) type Groups = SmallVec<GroupId, 8>;

/// Maximum number of transactions in one `Forget`.
const FORGET_BATCH: usize = 256;
/// Maximum delay between an attempt's last acknowledgement and its `Forget`.
const FORGET_DELAY: Span = Span::from_millis(100);

/// Decisions that are applied here and not acknowledged by all participants.
#[derive(Clone, Debug, Default)]
pub(super) struct Decisions {
    // An id has several only after conflicts, which leave it free.
    open: DenseMap<TxnId, SmallVec<OpenDecision, 1>>,
    ended: Vec<AttemptKey>,
    ended_bundles: Vec<BundleId>,
    forget_at: Option<Time>,
}

#[derive(Clone, Debug)]
pub(super) struct AppliedDecision {
    pub(super) verdict: Verdict,
    /// Its date and timestamp.
    pub(super) at: Moment,
    pub(super) action: Action,
    pub(super) by: Grant,
    /// For a commit: the previous values of its swaps' keys.
    pub(super) swapped: Vec<OperationReply>,
}

impl AppliedDecision {
    /// The decision that clients of a named transaction get.
    pub(super) fn decision(&self) -> Option<Decision> {
        let is_named = self.action.transaction().is_some_and(|transaction| transaction.naming.is_some());
        (is_named && self.verdict.is_final()).then(|| Decision::of(self.verdict.rejection(), self.at.date))
    }
}

#[derive(Clone, Debug)]
struct OpenDecision {
    attempt: Attempt,
    decided: AppliedDecision,
    unacknowledged: Groups,
}

impl Decisions {
    /// No decisions. `seed` is for the hash table.
    pub(super) fn new(seed: u64) -> Decisions {
        Decisions { open: dense_map(seed), ..Decisions::default() }
    }

    pub(super) fn check(&self) {
        assert_eq!(
            self.ended.is_empty() && self.ended_bundles.is_empty(),
            self.forget_at.is_none(),
            "every acknowledged attempt has a time for its `Forget`"
        );
    }

    pub(super) fn summary(&self) -> String {
        let line = |(txn, decision): (&TxnId, &OpenDecision)| {
            let waits_for: Vec<String> = decision.unacknowledged.iter().map(GroupId::to_string).collect();
            format!(
                "{}: {:?}, not acknowledged by {}",
                label(*txn, decision.attempt),
                decision.decided.verdict,
                waits_for.join(", ")
            )
        };
        let all = self.open.iter().flat_map(|(txn, decisions)| decisions.iter().map(move |decision| (txn, decision)));
        summarise(self.open.len(), all.map(line))
    }

    /// Adds a decision that is applied now, and sends it to the participants in `others`. An abort is sent only once,
    /// and then presumed: participants that miss it will inquire, and learn that an unknown attempt was aborted.
    ///
    /// # Panics
    /// If the attempt is present already, because an attempt is decided only once.
    pub(super) fn announce(
        &mut self,
        key: AttemptKey,
        decided: AppliedDecision,
        others: Groups,
        peers: &mut Peers,
        cx: &mut Context<'_>,
    ) {
        let (_, attempt) = key;
        let decision = OpenDecision { attempt, decided, unacknowledged: others };
        for group in &decision.unacknowledged {
            cx.send(*group, None, decision.message(key));
        }
        let presumed = decision.decided.verdict == Verdict::Abort;
        if planted!(Bug::ForgottenOnSending => true, else presumed) {
            self.end(key, cx.now);
        } else {
            peers.add(decision.unacknowledged.iter().copied(), cx.now + cx.shared.probe_after);
            self.insert(key, decision, cx.now);
        }
    }

    /// Takes over a decision from the previous leader. Probes find the participants that lack it.
    ///
    /// # Panics
    /// If the attempt is present already, because an attempt is decided only once.
    pub(super) fn recover(
        &mut self,
        key: AttemptKey,
        decided: AppliedDecision,
        others: Groups,
        peers: &mut Peers,
        now: Time,
    ) {
        peers.add(others.iter().copied(), now);
        let (_, attempt) = key;
        self.insert(key, OpenDecision { attempt, decided, unacknowledged: others }, now);
    }

    fn insert(&mut self, key: AttemptKey, decision: OpenDecision, now: Time) {
        if decision.unacknowledged.is_empty() {
            return self.end(key, now);
        }
        let (txn, attempt) = key;
        let decisions = self.open.entry(txn).or_default();
        assert!(decisions.iter().all(|other| other.attempt != attempt), "an attempt is decided only once");
        decisions.push(decision);
    }

    pub(super) fn on_acknowledged(&mut self, key: AttemptKey, group: GroupId, peers: &mut Peers, now: Time) {
        let (txn, attempt) = key;
        let Some((index, _, decisions)) = self.open.get_full_mut(&txn) else { return };
        let Some(decision) = decisions.iter_mut().find(|decision| decision.attempt == attempt) else { return };
        let Some(position) = decision.unacknowledged.iter().position(|other| *other == group) else { return };
        decision.unacknowledged.swap_remove(position);
        peers.remove([group]);
        if decision.unacknowledged.is_empty() {
            decisions.retain(|decision| decision.attempt != attempt);
            if decisions.is_empty() {
                self.open.swap_remove_index(index);
            }
            self.end(key, now);
        }
    }

    fn end(&mut self, key: AttemptKey, now: Time) {
        self.ended.push(key);
        self.forget_at.get_or_insert(now + FORGET_DELAY);
    }

    /// The decisions that a group has not acknowledged among `limit` transactions before a position, and the position
    /// of the first.
    pub(super) fn owed(&self, group: GroupId, before: usize, limit: usize) -> (Vec<AttemptKey>, usize) {
        let end = before.min(self.open.len());
        let start = end.saturating_sub(limit);
        let all = self.open[start..end]
            .iter()
            .flat_map(|(txn, decisions)| decisions.iter().map(move |decision| (*txn, decision)));
        let owed = all
            .filter(|(_, decision)| decision.unacknowledged.contains(&group))
            .map(|(txn, decision)| (txn, decision.attempt));
        (owed.take(limit).collect(), start) // Any further ones are left to the next round.
    }

    /// The message that informs a participant of the decision, if it has not acknowledged it.
    pub(super) fn owed_message(&self, key: AttemptKey, group: GroupId) -> Option<TxnMessage> {
        let decision = self.get(key).filter(|decision| decision.unacknowledged.contains(&group))?;
        Some(decision.message(key))
    }

    pub(super) fn forget_bundle(&mut self, id: BundleId, now: Time) {
        self.ended_bundles.push(id);
        self.forget_at.get_or_insert(now + FORGET_DELAY);
    }

    /// Adds the `Forget` commands that are due to the proposals.
    pub(super) fn propose_forgets(&mut self, now: Time, proposals: &mut Vec<Command>, effects: &mut Effects) {
        let late = self.forget_at.is_some_and(|at| at <= now);
        if late {
            effects.timer(Timer::CoordinatorForget);
        }
        let has_ended = |decisions: &Decisions| !decisions.ended.is_empty() || !decisions.ended_bundles.is_empty();
        while self.ended.len() >= FORGET_BATCH || (late && has_ended(self)) {
            let rest = self.ended.split_off(self.ended.len().min(FORGET_BATCH));
            let ended = std::mem::replace(&mut self.ended, rest);
            let bundles = std::mem::take(&mut self.ended_bundles);
            proposals.push(Command::Forget(Forget { ended, bundles }));
            self.forget_at = has_ended(self).then_some(now + FORGET_DELAY);
        }
    }

    /// When the next action is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.forget_at
    }

    pub(super) fn verdict(&self, key: AttemptKey) -> Option<Verdict> {
        self.get(key).map(|decision| decision.decided.verdict)
    }

    /// Whether a decision on the attempt was sent to all participants a moment ago, or is not acknowledged.
    pub(super) fn was_announced(&self, key: AttemptKey) -> bool {
        self.get(key).is_some() || self.ended.contains(&key)
    }

    pub(super) fn message(&self, key: AttemptKey) -> Option<TxnMessage> {
        self.get(key).map(|decision| decision.message(key))
    }

    /// Whether there is an attempt of the transaction.
    pub(super) fn has(&self, txn: TxnId) -> bool {
        self.decisions_on(txn).next().is_some()
    }

    /// The outcome of the transaction, if it has one, and its decision.
    pub(super) fn outcome(&self, txn: TxnId) -> Option<(Outcome, &AppliedDecision)> {
        let decided =
            self.decisions_on(txn).map(|decision| &decision.decided).find(|decided| decided.verdict.is_final())?;
        Some((decided.verdict.outcome()?, decided))
    }

    fn decisions_on(&self, txn: TxnId) -> impl Iterator<Item = &OpenDecision> {
        self.open.get(&txn).into_iter().flatten()
    }

    fn get(&self, (txn, attempt): AttemptKey) -> Option<&OpenDecision> {
        self.decisions_on(txn).find(|decision| decision.attempt == attempt)
    }
}

impl OpenDecision {
    fn message(&self, (txn, attempt): AttemptKey) -> TxnMessage {
        let AppliedDecision { verdict, at, ref swapped, .. } = self.decided;
        TxnMessage::Resolve(Resolve { txn, attempt, verdict, at, values: swapped.clone() })
    }
}

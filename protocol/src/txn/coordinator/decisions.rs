//! Decided attempts that not all participants have acknowledged.

use std::collections::BTreeMap;

use super::peers::Peers;
use crate::ids::{Attempt, BundleId, GroupId, TxnId};
use crate::message::TxnMessage;
use crate::message::command::{Command, Forget, Resolve, Verdict};
use crate::model::{Action, Decision, Grant, OperationReply, Outcome};
use crate::planted::{Bug, planted};
use crate::role::{Effects, Timer};
use crate::time::{Moment, Span, Time};
use crate::txn::role::Context;
use crate::txn::{label, shown};

/// A transaction and one of its attempts.
pub(super) type Key = (TxnId, Attempt);

/// Maximum number of transactions in one `Forget`.
const FORGET_BATCH: usize = 256;
/// Maximum delay between an attempt's last acknowledgement and its `Forget`.
const FORGET_DELAY: Span = Span::from_millis(100);

/// Decisions that are applied here and not acknowledged by all participants.
#[derive(Clone, Debug, Default)]
pub(super) struct Decisions {
    open: BTreeMap<Key, Ending>,
    ended: Vec<Key>,
    ended_bundles: Vec<BundleId>,
    forget_at: Option<Time>,
}

/// A decision with its data.
#[derive(Clone, Debug)]
pub(super) struct Decided {
    pub(super) verdict: Verdict,
    /// Its date and timestamp.
    pub(super) at: Moment,
    pub(super) action: Action,
    pub(super) by: Grant,
    /// For a commit: the previous values of its swaps' keys.
    pub(super) swapped: Vec<OperationReply>,
}

impl Decided {
    /// The decision that clients of a named transaction get.
    pub(super) fn decision(&self) -> Option<Decision> {
        let is_named = self.action.transaction().is_some_and(|transaction| transaction.naming.is_some());
        (is_named && self.verdict.is_final()).then(|| Decision::of(self.verdict.rejection(), self.at.date))
    }
}

#[derive(Clone, Debug)]
struct Ending {
    decided: Decided,
    unacknowledged: Vec<GroupId>,
}

impl Decisions {
    /// Asserts the invariants that hold after each step.
    pub(super) fn check(&self) {
        assert_eq!(
            self.ended.is_empty() && self.ended_bundles.is_empty(),
            self.forget_at.is_none(),
            "every acknowledged attempt has a time for its `Forget`"
        );
    }

    /// A readable summary of the unacknowledged decisions.
    pub(super) fn shown(&self) -> String {
        let line = |((txn, attempt), ending): (&Key, &Ending)| {
            let waits_for: Vec<String> = ending.unacknowledged.iter().map(GroupId::to_string).collect();
            format!("{}: {:?}, not yet by {}", label(*txn, *attempt), ending.decided.verdict, waits_for.join(", "))
        };
        shown(self.open.len(), self.open.iter().map(line))
    }

    /// Adds a decision that is applied now, and sends it to the participants in `others`. An abort is sent only once, and
    /// then presumed: participants that miss it will inquire (row I4 or I5).
    ///
    /// # Panics
    /// If the attempt is present already, because an attempt is decided only once.
    pub(super) fn tell(
        &mut self,
        key: Key,
        decided: Decided,
        others: Vec<GroupId>,
        peers: &mut Peers,
        cx: &mut Context<'_>,
    ) {
        let ending = Ending { decided, unacknowledged: others };
        for group in &ending.unacknowledged {
            cx.send(*group, None, ending.message(key));
        }
        let presumed = ending.decided.verdict == Verdict::Abort;
        if planted!(Bug::ForgottenOnSending => true, else presumed) {
            self.end(key, cx.now);
        } else {
            peers.add(ending.unacknowledged.iter().copied(), cx.now + cx.shared.probe_after);
            self.insert(key, ending, cx.now);
        }
    }

    /// Takes over a decision from the previous leader. Probes find the participants that lack it.
    ///
    /// # Panics
    /// If the attempt is present already, because an attempt is decided only once.
    pub(super) fn recover(&mut self, key: Key, decided: Decided, others: Vec<GroupId>, peers: &mut Peers, now: Time) {
        peers.add(others.iter().copied(), now);
        self.insert(key, Ending { decided, unacknowledged: others }, now);
    }

    fn insert(&mut self, key: Key, ending: Ending, now: Time) {
        if ending.unacknowledged.is_empty() {
            return self.end(key, now);
        }
        assert!(self.open.insert(key, ending).is_none(), "an attempt is decided only once");
    }

    /// Handles a participant's acknowledgement.
    pub(super) fn acknowledged(&mut self, key: Key, group: GroupId, peers: &mut Peers, now: Time) {
        let Some(ending) = self.open.get_mut(&key) else { return };
        let Some(place) = ending.unacknowledged.iter().position(|other| *other == group) else { return };
        ending.unacknowledged.swap_remove(place);
        peers.sub([group]);
        if ending.unacknowledged.is_empty() {
            self.open.remove(&key);
            self.end(key, now);
        }
    }

    fn end(&mut self, key: Key, now: Time) {
        self.ended.push(key);
        self.forget_at.get_or_insert(now + FORGET_DELAY);
    }

    /// The decisions from `from` on that a group has not acknowledged, and where to continue. Looks at `limit` decisions.
    pub(super) fn owed(&self, group: GroupId, from: Key, limit: usize) -> (Vec<Key>, Option<Key>) {
        let mut rest = self.open.range(from..);
        let some = rest.by_ref().take(limit);
        let owed = some.filter(|(_, ending)| ending.unacknowledged.contains(&group)).map(|(key, _)| *key).collect();
        (owed, rest.next().map(|(key, _)| *key))
    }

    /// The message that informs a participant of the decision, if it has not acknowledged it.
    pub(super) fn owed_message(&self, key: Key, group: GroupId) -> Option<TxnMessage> {
        let ending = self.open.get(&key).filter(|ending| ending.unacknowledged.contains(&group))?;
        Some(ending.message(key))
    }

    /// Handles the acknowledgement of a bundle's end.
    pub(super) fn forget_bundle(&mut self, id: BundleId, now: Time) {
        self.ended_bundles.push(id);
        self.forget_at.get_or_insert(now + FORGET_DELAY);
    }

    /// Adds the `Forget` commands that are due to the proposals.
    pub(super) fn forgets(&mut self, now: Time, proposals: &mut Vec<Command>, effects: &mut Effects) {
        let late = self.forget_at.is_some_and(|at| at <= now);
        if late {
            effects.timer(Timer::CoordinatorForget);
        }
        let is_any = |it: &Decisions| !it.ended.is_empty() || !it.ended_bundles.is_empty();
        while self.ended.len() >= FORGET_BATCH || (late && is_any(self)) {
            let rest = self.ended.split_off(self.ended.len().min(FORGET_BATCH));
            let (ended, bundles) = (std::mem::replace(&mut self.ended, rest), std::mem::take(&mut self.ended_bundles));
            proposals.push(Command::Forget(Forget { ended, bundles }));
            self.forget_at = is_any(self).then_some(now + FORGET_DELAY);
        }
    }

    /// When the next action is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.forget_at
    }

    /// The decision on an attempt.
    pub(super) fn verdict(&self, key: Key) -> Option<Verdict> {
        self.open.get(&key).map(|ending| ending.decided.verdict)
    }

    /// Whether a decision on the attempt was sent to all participants a moment ago, or is not acknowledged.
    pub(super) fn was_told(&self, key: Key) -> bool {
        self.open.contains_key(&key) || self.ended.contains(&key)
    }

    /// The message that informs a participant of the decision.
    pub(super) fn message(&self, key: Key) -> Option<TxnMessage> {
        self.open.get(&key).map(|ending| ending.message(key))
    }

    /// Whether there is an attempt of the transaction.
    pub(super) fn has(&self, txn: TxnId) -> bool {
        self.of(txn).next().is_some()
    }

    /// The outcome of the transaction, if it has one, and its decision.
    pub(super) fn outcome(&self, txn: TxnId) -> Option<(Outcome, &Decided)> {
        let decided = self.of(txn).map(|ending| &ending.decided).find(|decided| decided.verdict.is_final())?;
        Some((decided.verdict.outcome()?, decided))
    }

    fn of(&self, txn: TxnId) -> impl Iterator<Item = &Ending> {
        let from = (txn, Attempt::default());
        self.open.range(from..).take_while(move |(key, _)| key.0 == txn).map(|(_, ending)| ending)
    }
}

impl Ending {
    fn message(&self, (txn, attempt): Key) -> TxnMessage {
        let Decided { verdict, at, ref swapped, .. } = self.decided;
        TxnMessage::Resolve(Resolve { txn, attempt, verdict, at, values: swapped.clone() })
    }
}

//! The coordinator's side of bundles, in which many raw transfers and plain payments share one two-phase commit.
//!
//! ```text
//! client ─▶ coordinator ── Bundle: sides ──▶ [Bundle] reserves
//!                       ◀─ BundleVote ──────
//! client ◀─ [BundleDecide] id, own sides, record
//!                       ── BundleEnd ──────▶ [BundleEnd] posts or releases
//!                       ◀─ BundleEnded ─────
//! ```
//!
//! While some bundles await their votes, further items queue for the next one. So bundles grow with the load, without a
//! timer. One bundle covers all targets, except that [`lanes`](super::lanes) keeps the late ones apart.
//! [`crate::two_phase_commit`] has the proof.
//!
//! # Invariants
//!
//! - A bundle gets one `BundleDecide`, and only the first output for it counts. A second decision could commit what the
//!   first has released, and the void of a copy could release what the original has committed.
//! - A bundle stays in `running` until that output, and each end that commits something stays in `ends` until its
//!   target has acknowledged it. So a bundle of this or an earlier leader that is in neither commits nothing that a
//!   target still holds.

use std::collections::BTreeMap;

use drachma_ledger::merge_replies;
use drachma_ledger::output::{DecidedBundle, ItemVerdict};
use drachma_protocol::ids::{Ballot, BundleId, GroupId};
use drachma_protocol::message::bundle::{BundleEnd, BundleVote, ITEM_BYTES};
use drachma_protocol::message::client::TransactionDone;
use drachma_protocol::message::command::Command;
use drachma_protocol::message::txn::{PROBE_LIMIT, Probe, TxnMessage};
use drachma_protocol::model::{Action, Outcome, TransferResult};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::Encode;

use super::bundle_builder::{BundleBuilder, RunningBundle, SentItem, sides_of};
use super::lanes::{Lane, Lanes, QueuedItem, Standing, Tried};
use super::requests::RequestItem;
use super::serving::ServingCoordinator;
use crate::role::{Event, Timer};
use crate::two_phase_commit::role::Context;

/// All bundles of a coordinator, and the items for the next ones.
#[derive(Clone, Debug, Default)]
pub(super) struct CoordinatorBundles {
    lanes: Lanes,
    /// This leader's bundles whose decisions are not applied yet, by number.
    running: BTreeMap<u64, RunningBundle>,
    /// The ends that commit something, and that their targets have not acknowledged.
    ends: BTreeMap<BundleId, BundleEnd>,
    /// The number of decisions that this leader has proposed.
    sequence: u64,
}

/// Whether an action is first tried in a bundle.
pub(super) fn is_bundled(action: &Action, cx: &Context<'_>) -> bool {
    cx.shared.limits.bundles > 0 && fits_bundle(action)
}

/// Whether an action may be an item of a bundle.
fn fits_bundle(action: &Action) -> bool {
    match action {
        Action::Transfer(transfer) => !transfer.debit.is_name_home(),
        Action::Transaction(transaction) => transaction.is_plain_payment() && action.encoded_len() <= ITEM_BYTES,
        Action::Expire(_) => false,
    }
}

/// The result for a client whose deadline has passed.
fn late_result(action: &Action, cx: &Context<'_>) -> TransactionDone {
    let unavailable = cx.shared.participants(action).others().any(|group| cx.shared.leaders.unavailable(group));
    if unavailable { TransferResult::Unavailable.into() } else { TransferResult::Unknown.into() }
}

impl CoordinatorBundles {
    /// The bundles for which a target owes a vote or an acknowledgement, as far as they fit into a probe.
    pub(super) fn owed(&self, target: GroupId) -> Vec<BundleId> {
        let asked = self.running.values().filter_map(|running| Some(running.unanswered(target)?.id));
        asked.chain(self.ends.keys().copied().filter(|id| id.target == target)).take(PROBE_LIMIT).collect()
    }

    /// Whether the target's vote on an earlier bundle is missing. It votes in order, so that vote or its bundle is
    /// lost.
    pub(super) fn has_gap_before(&self, id: BundleId) -> bool {
        self.running.range(..id.number).any(|(_, running)| running.unanswered(id.target).is_some())
    }

    pub(super) fn resend(&self, target: GroupId, missing: &[BundleId], cx: &mut Context<'_>) {
        for id in missing.iter().take(PROBE_LIMIT).filter(|id| id.target == target) {
            let asked = self.running.get(&id.number).and_then(|running| running.unanswered(target));
            let asked = asked.filter(|bundle| bundle.id == *id).cloned().map(TxnMessage::Bundle);
            if let Some(message) = asked.or_else(|| self.ends.get(id).cloned().map(TxnMessage::BundleEnd)) {
                cx.effects.trace(Event::SentAgain, || format!("{id}"));
                cx.send(target, None, message);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.running.values().filter_map(RunningBundle::deadline).chain(self.lanes.next_expiry).min()
    }

    pub(super) fn summary(&self) -> String {
        let queued = self.lanes.queued();
        format!("{} undecided, {} ends unacknowledged, {queued} items queued", self.running.len(), self.ends.len())
    }

    /// The number of a lane's bundles that await votes.
    fn voting_in(&self, lane: Lane) -> usize {
        self.running.values().filter(|running| running.lane == lane && !running.is_proposed).count()
    }
}

/// Beginning bundles.
impl ServingCoordinator {
    /// Takes over the ends of the previous leader. Probes find the targets that lack them.
    pub(super) fn recover_bundles(&mut self, ends: Vec<BundleEnd>, cx: &mut Context<'_>) {
        for end in ends.into_iter().filter(|_| !planted!(Bug::BundlesForgotten)) {
            self.count_part(end.id.target, cx.now);
            self.bundles.ends.insert(end.id, end);
        }

        // The log does not say which targets hold undecided bundles of the predecessor, whose reservations block the
        // clients' retries. Any message makes a target repeat its votes to the new leader, which then aborts them.
        if cx.shared.limits.bundles > 0 && self.ballot.round > 1 {
            let own = cx.shared.me.group;
            let mut silent: Vec<GroupId> = cx.shared.map.owners.clone();
            silent.sort_unstable();
            silent.dedup();
            silent.retain(|group| *group != own && !self.peers.owing().any(|probed| probed == *group));
            for group in silent {
                cx.send(group, None, TxnMessage::Probe(Probe { group: own, ..Probe::default() }));
            }
        }
    }

    /// Queues an action that [fits a bundle](fits_bundle).
    pub(super) fn queue_for_bundle(&mut self, request: RequestItem, action: Action) {
        self.bundles.lanes.push(Lane::Common, QueuedItem { request, action, tried: Tried::Never }, &self.requests);
    }

    /// Begins as many bundles as the lanes have room for.
    pub(super) fn begin_bundles(&mut self, cx: &mut Context<'_>) {
        while let Some(lane) = self.next_open_lane(cx) {
            let builder = self.fill(lane, cx);
            if !builder.is_empty() {
                self.send_bundle(builder, lane, cx);
            }
        }
        while let Some(item) = self.bundles.lanes.pop_expired(&self.requests, cx.now) {
            self.requests.finish(item.request, &late_result(&item.action, cx), cx.effects);
        }
    }

    fn next_open_lane(&self, cx: &Context<'_>) -> Option<Lane> {
        let mut lanes = self.bundles.lanes.ready(cx);
        lanes.find(|lane| self.bundles.voting_in(*lane) < cx.shared.limits.bundles)
    }

    /// Takes the items for one bundle from a lane, and passes on those that belong elsewhere.
    fn fill(&mut self, lane: Lane, cx: &mut Context<'_>) -> BundleBuilder {
        let mut builder = BundleBuilder::default();
        while let Some(item) = self.bundles.lanes.pop(lane, |item| builder.has_room(self.requests.grant(item.request)))
        {
            let deadline = self.requests.deadline(item.request);
            if deadline <= cx.now {
                self.requests.finish(item.request, &late_result(&item.action, cx), cx.effects);
                continue;
            }
            // The plain protocol answers whatever is misrouted, and attaches a retry to the attempt in progress.
            let txn = item.action.txn(&cx.shared.map);
            let Some(groups) = sides_of(txn, &item.action, cx).filter(|_| !self.txns.contains_key(&txn)) else {
                self.backlog.push_back((item.request, item.action));
                continue;
            };
            let is_first_try = lane == Lane::Common && item.tried == Tried::Never;
            match self.bundles.lanes.worst_of(&groups, cx) {
                // It also limits what a lost group may tie up, and finds the outcome of a retry without any vote.
                Some((Standing::Lost, _)) => self.backlog.push_back((item.request, item.action)),
                Some((standing, target))
                    if Lane::Late(target) != lane && !(is_first_try && standing.is_overdue(target, cx)) =>
                {
                    self.queue_for_late_target(target, item, cx);
                }
                _ => {
                    let by = self.requests.grant(item.request);
                    builder.push(txn, item, &groups, by, deadline, cx.shared.me.group);
                }
            }
        }
        if lane == Lane::Common {
            builder.leave_out(|target| self.bundles.lanes.standing(target, cx).is_some());
        }
        builder
    }

    /// Moves an item to the lane of a late target, and lets the response to its request leave without it. Its client
    /// then sends more, so the lane needs a limit, or it would use up the capacity for the other groups. A
    /// client that waits for all results limits itself.
    fn queue_for_late_target(&mut self, target: GroupId, item: QueuedItem, cx: &mut Context<'_>) {
        let lane = Lane::Late(target);
        if !self.requests.is_awaited(item.request) && self.bundles.lanes.queued_in(lane) >= cx.shared.limits.per_peer {
            return self.requests.finish(item.request, &TransferResult::Retry.into(), cx.effects);
        }
        self.requests.defer(item.request, cx.effects);
        self.bundles.lanes.push(lane, item, &self.requests);
    }

    fn send_bundle(&mut self, builder: BundleBuilder, lane: Lane, cx: &mut Context<'_>) {
        cx.shared.last_number += 1;
        let number = cx.shared.last_number;
        let patience = match lane {
            Lane::Common => self.bundles.lanes.tolerance(cx),
            Lane::Late(target) => cx.shared.inquiry_wait(target, 1),
        };
        let running = builder.finish(cx.shared.me.group, self.ballot, number, lane, cx.now, patience);
        for (target, part) in &running.parts {
            self.count_part(*target, cx.now + cx.shared.probe_after);
            cx.send(*target, None, TxnMessage::Bundle(part.bundle.clone()));
        }
        let needs_votes = !running.parts.is_empty();
        self.bundles.running.insert(number, running);
        if !needs_votes {
            self.propose_bundle_decision(number, cx);
        }
    }

    /// Counts a part that a target has not ended. It is probed at `due` unless it is heard until then.
    fn count_part(&mut self, target: GroupId, due: Time) {
        self.peers.add([target], due);
        self.bundles.lanes.on_part_begun(target);
    }

    fn uncount_part(&mut self, target: GroupId) {
        self.peers.remove([target]);
        self.bundles.lanes.on_part_ended(target);
    }
}

/// Counting votes.
impl ServingCoordinator {
    /// Handles the votes of a target. After the decision, they show that the target has not heard it.
    pub(super) fn on_bundle_vote(&mut self, vote: BundleVote, cx: &mut Context<'_>) {
        let id = vote.id;
        // A newer leader may be committing its bundle, so ignorance does not justify an abort.
        if id.home != cx.shared.me.group || planted!(Bug::DeposedPresumes => false, else id.ballot > self.ballot) {
            return;
        }
        let running = self.bundles.running.get_mut(&id.number).filter(|_| id.ballot == self.ballot);
        let running = running.filter(|running| !(running.is_proposed && planted!(Bug::BundleAborted)));
        if let Some(running) = running {
            let is_open = !running.is_proposed || planted!(Bug::BundleDecidedTwice);
            if is_open && running.add_vote(vote, cx) {
                self.bundles.lanes.on_vote(id.target, cx.now.since(running.sent_at), cx);
                if running.missing().next().is_none() {
                    self.propose_bundle_decision(id.number, cx);
                }
            }
            return;
        }

        // `row` labels the trace event with the matching row of the inquiry table in `recovery.rs`.
        let (row, end) = match self.bundles.ends.get(&id) {
            Some(end) => ("I3", end.clone()),
            None if !vote.holds_any() => return,
            None => (if id.ballot < self.ballot { "I4" } else { "I5" }, BundleEnd::abort(id)),
        };
        cx.effects.trace(Event::Inquiry, || format!("{row} {id}"));
        cx.send(id.target, None, TxnMessage::BundleEnd(end));
    }

    /// Handles the bundles whose votes are overdue, or whose clients' deadlines have passed.
    pub(super) fn on_bundle_timers(&mut self, cx: &mut Context<'_>) {
        let is_due = |running: &RunningBundle| running.deadline().is_some_and(|due| due <= cx.now);
        let due: Vec<u64> =
            self.bundles.running.iter().filter(|(_, running)| is_due(running)).map(|(number, _)| *number).collect();
        for number in due {
            cx.effects.timer(Timer::CoordinatorDeadline);
            if self.review_bundle(number, cx) && !planted!(Bug::BundleAwaitsAllVotes) {
                self.propose_bundle_decision(number, cx);
            }
        }
    }

    /// Returns whether a bundle must be decided without the votes that it lacks.
    fn review_bundle(&mut self, number: u64, cx: &mut Context<'_>) -> bool {
        let running = self.bundles.running.get_mut(&number).expect("a due bundle is running");

        // One short deadline must not abort the items of other clients at once, or it could do so again and again. So
        // its client gets its response, and its item stays until the next check.
        if running.until.is_some_and(|until| until <= cx.now) {
            for item in &mut running.items {
                if let Some(request) = item.request.take_if(|request| self.requests.deadline(*request) <= cx.now) {
                    self.requests.finish(request, &late_result(&item.action, cx), cx.effects);
                }
            }
            let waiting = running.items.iter().filter_map(|item| item.request);
            running.until = waiting.map(|request| self.requests.deadline(request)).min();
        }

        let holds_up_others = running.give_up_at.take_if(|at| *at <= cx.now).is_some();
        if running.check_at > cx.now && !holds_up_others {
            return running.until.is_none();
        }
        let missing: Vec<GroupId> = running.missing().collect();
        for target in &missing {
            self.bundles.lanes.on_overdue(*target, cx.now.since(running.sent_at));
        }
        for request in running.requests_without_votes() {
            self.requests.defer(request, cx.effects);
        }
        // The bundle makes room in the common lane.
        let worst = self.bundles.lanes.worst_of(&missing, cx);
        running.lane = worst.map_or(running.lane, |(_, target)| Lane::Late(target));
        running.check_at = cx.now + cx.shared.inquire_after.max(Span(1));
        let is_overdue = worst.is_some_and(|(standing, target)| standing.is_overdue(target, cx));
        let may_hide_outcome = is_overdue && running.items.iter().any(|item| item.tried == Tried::Never);
        holds_up_others
            || may_hide_outcome
            || running.items.iter().any(|item| item.request.is_none())
            || worst.is_some_and(|(standing, _)| standing == Standing::Lost)
    }

    fn propose_bundle_decision(&mut self, number: u64, _cx: &mut Context<'_>) {
        let running = self.bundles.running.get_mut(&number).expect("only a running bundle is decided");
        assert!(!running.is_proposed || planted!(Bug::BundleDecidedTwice), "a bundle gets one decision");
        running.is_proposed = true;
        self.bundles.sequence += 1;
        planted!(Bug::BundleEndTooEarly => super::planted::end_early(running, _cx), else {});
        self.proposals.push(Command::BundleDecide(running.decision(self.bundles.sequence)));
    }
}

/// Acting on decisions.
impl ServingCoordinator {
    /// Handles an applied decision: sends the ends, and answers the clients.
    pub(super) fn on_bundle_decided(&mut self, decided: DecidedBundle, cx: &mut Context<'_>) {
        let Some(items) = self.end_bundle(decided.ballot, decided.number, decided.ends, cx) else { return };
        assert_eq!(items.len(), decided.verdicts.len(), "each item has a verdict");
        for (SentItem { request, action, tried, .. }, verdict) in items.into_iter().zip(decided.verdicts) {
            let Some(request) = request else { continue };
            match verdict {
                ItemVerdict::Answer { result, replayed, decision } => {
                    let is_new_commit = result == TransferResult::Done(Outcome::Committed) && !replayed;
                    let payment = action.transaction().filter(|_| is_new_commit && self.requests.has_replies(request));
                    let replies = payment.map(|payment| merge_replies(payment, Vec::new()));
                    let done = TransactionDone { replayed, replies, decision, ..result.into() };
                    self.requests.finish(request, &done, cx.effects);
                }
                // Often only the bundle's own reservations were in the way, as when a payer sends more payments than it
                // can afford. The next bundle follows the end, and settles those at a fraction of an attempt's cost.
                ItemVerdict::Later if tried != Tried::Refused && !planted!(Bug::LaterLeavesAtOnce) => {
                    let item = QueuedItem { request, action, tried: Tried::Refused };
                    self.bundles.lanes.push(Lane::Common, item, &self.requests);
                }
                // The bundle has taken the place of the first attempt.
                ItemVerdict::Later => self.backlog.push_back((request.ordered(), action)),
                ItemVerdict::InProgress => self.backlog.push_back((request, action)),
                ItemVerdict::Unanswered => {
                    self.requests.defer(request, cx.effects);
                    let item = QueuedItem { request, action, tried: tried.max(Tried::Unanswered) };
                    self.bundles.lanes.push(Lane::Common, item, &self.requests);
                }
            }
        }
    }

    /// Handles a decision that had no effect. Its items continue as transactions of their own.
    pub(super) fn on_bundle_void(&mut self, ballot: Ballot, number: u64, cx: &mut Context<'_>) {
        let items = self.end_bundle(ballot, number, Vec::new(), cx).unwrap_or_default();
        self.backlog.extend(items.into_iter().filter_map(|item| Some((item.request?, item.action))));
    }

    /// Sends each target of a running bundle its end, and returns the items. An abort is sent only once, and then
    /// presumed: a target that misses it repeats its votes.
    fn end_bundle(
        &mut self,
        ballot: Ballot,
        number: u64,
        ends: Vec<BundleEnd>,
        cx: &mut Context<'_>,
    ) -> Option<Vec<SentItem>> {
        if ballot != self.ballot {
            return None;
        }
        let running = self.bundles.running.remove(&number)?;
        assert!(running.is_proposed, "only a proposed decision is applied");
        self.bundles.ends.extend(ends.into_iter().map(|end| (end.id, end)));
        for (target, part) in running.parts {
            if let Some(end) = self.bundles.ends.get(&part.bundle.id) {
                cx.send(target, None, TxnMessage::BundleEnd(end.clone()));
                continue;
            }
            self.uncount_part(target);
            if part.vote.is_none_or(|vote| vote.holds_any()) {
                cx.send(target, None, TxnMessage::BundleEnd(BundleEnd::abort(part.bundle.id)));
            }
        }
        Some(running.items)
    }

    /// Handles a target's acknowledgement of an end.
    pub(super) fn on_bundle_ended(&mut self, id: BundleId, now: Time) {
        if self.bundles.ends.remove(&id).is_some() {
            self.uncount_part(id.target);
            self.decisions.forget_bundle(id, now);
        }
    }
}

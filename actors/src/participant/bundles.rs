//! The participant's side of bundles; see also `coordinator/bundles.rs`. The *end* of a bundle is its home's decision.

use std::collections::BTreeMap;

use drachma_protocol::ids::{BundleId, GroupId, NodeId};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::bundle::{
    BUNDLES_PER_TARGET, Bundle, BundleEnd, BundleEnded, BundleRefusal, BundleVote,
};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::txn::TxnMessage;
use drachma_protocol::time::Time;

use super::bundle_ends::PendingBundleEnds;
use super::{ACTIVE_COORDINATOR_FACTOR, APPLY_TIMEOUT_FACTOR, DOUBLINGS};
use crate::role::Timer;
use crate::two_phase_commit::role::Context;

/// The bundles of other groups that are in progress here.
#[derive(Clone, Debug, Default)]
pub(super) struct ParticipantBundles {
    entries: BTreeMap<BundleId, BundleState>,
    ends: PendingBundleEnds,
}

#[derive(Clone, Debug, Default)]
struct BundleState {
    // The node that last sent a message about it.
    node: Option<NodeId>,
    // `None` while the bundle is in the log or in the queue.
    vote: Option<BundleVote>,
    // Its end is in the log or in the queue.
    ending: bool,
    inquiries: u32,
    // The node that was asked last, until it has named the leader.
    awaited: Option<NodeId>,
    // When the home last sent something about it, or was asked.
    since: Time,
    due: Time,
}

impl BundleState {
    fn new(home: GroupId, node: Option<NodeId>, vote: Option<BundleVote>, cx: &Context<'_>) -> BundleState {
        BundleState {
            node,
            vote,
            since: cx.now,
            due: cx.now + cx.shared.inquiry_wait(home, 1),
            ..BundleState::default()
        }
    }

    /// Records the leader of the bundle's home. Returns whether it may lack the vote: it is another node, or `node` was
    /// only the guess of an inquiry.
    fn set_leader(&mut self, leader: NodeId) -> bool {
        self.awaited = None;
        let has_asked = std::mem::take(&mut self.inquiries) > 0;
        self.node.replace(leader) != Some(leader) || has_asked
    }

    fn send_vote(&self, cx: &mut Context<'_>) {
        if let Some(vote) = &self.vote {
            cx.send(vote.id.home, self.node, TxnMessage::BundleVote(vote.clone()));
        }
    }
}

impl ParticipantBundles {
    /// Takes over the bundles of the previous leader.
    pub(super) fn recover(&mut self, votes: Vec<BundleVote>, cx: &Context<'_>) {
        let entry = |vote: BundleVote| (vote.id, BundleState::new(vote.id.home, None, Some(vote), cx));
        self.entries = votes.into_iter().map(entry).collect();
    }

    /// Handles a bundle: proposes it once, and repeats the votes.
    pub(super) fn on_bundle(
        &mut self,
        from: Address,
        bundle: Bundle,
        proposals: &mut Vec<Command>,
        cx: &mut Context<'_>,
    ) {
        if let Some(entry) = self.entries.get_mut(&bundle.id) {
            entry.set_leader(from.node);
            if !entry.ending {
                entry.send_vote(cx);
            }
        } else if self.unended(bundle.id.home) < BUNDLES_PER_TARGET && !cx.shared.reserve.pressure().is_full() {
            self.entries.insert(bundle.id, BundleState::new(from.group, Some(from.node), None, cx));
            proposals.push(Command::Bundle(bundle));
        } else {
            // A refusal is always safe, so it needs no log entry. Silence would hold up the bundle's other items.
            cx.send(from.group, Some(from.node), TxnMessage::BundleVote(bundle.refuse(BundleRefusal::Full)));
        }
    }

    /// The number of a home's bundles whose end has not arrived. The others do not count against the limit, because
    /// their ends are logged before any new bundle. They may be many: a new leader of the home repeats all ends that
    /// its log has not forgotten.
    fn unended(&self, home: GroupId) -> usize {
        self.entries.iter().filter(|(id, entry)| id.home == home && !entry.ending).count()
    }

    pub(super) fn on_end(&mut self, from: Address, end: BundleEnd, cx: &Context<'_>) {
        let entry =
            self.entries.entry(end.id).or_insert_with(|| BundleState::new(from.group, Some(from.node), None, cx));
        entry.node = Some(from.node);
        if !entry.ending {
            entry.ending = true;
            entry.since = cx.now;
            self.ends.push(end, cx.now);
        }
    }

    /// Sends a home's new leader the votes on the bundles that it has not mentioned. It ends those that it does not
    /// know.
    pub(super) fn on_new_leader(&mut self, leader: Address, cx: &mut Context<'_>) {
        for (_, entry) in self.entries.iter_mut().filter(|(id, entry)| id.home == leader.group && !entry.ending) {
            if entry.set_leader(leader.node) {
                entry.send_vote(cx);
            }
        }
    }

    /// Repeats the votes that went to a follower of their home, for the leader that it names.
    pub(super) fn on_redirect(&mut self, from: Address, leader: NodeId, cx: &mut Context<'_>) {
        for (_, entry) in self.entries.iter_mut().filter(|(id, entry)| id.home == from.group && !entry.ending) {
            if entry.awaited.take_if(|node| *node == from.node).is_some() {
                entry.node = Some(leader);
                entry.send_vote(cx);
            }
        }
    }

    /// Proposes the ends, if it is time or there are other proposals.
    pub(super) fn propose_ends(&mut self, proposals: &mut Vec<Command>, now: Time) {
        self.ends.propose(proposals, now);
    }

    pub(super) fn on_voted(&mut self, vote: BundleVote, cx: &mut Context<'_>) {
        let id = vote.id;
        let entry = self.entries.entry(id).or_insert_with(|| BundleState::new(id.home, None, None, cx));
        let holds_any = vote.holds_any();
        entry.vote = Some(vote);
        entry.send_vote(cx);
        // No end will come. If the votes are lost, the home sends the bundle again.
        if !holds_any && !entry.ending {
            self.entries.remove(&id);
        }
    }

    /// Handles an end that is applied here.
    pub(super) fn on_ended(&mut self, id: BundleId, cx: &mut Context<'_>) {
        let node = self.entries.remove(&id).and_then(|entry| entry.node);
        cx.send(id.home, node, TxnMessage::BundleEnded(BundleEnded { id }));
    }

    /// Repeats the votes that the coordinator lacks; returns the bundles that are unknown here.
    pub(super) fn on_probe(&mut self, from: Address, owed: Vec<BundleId>, cx: &mut Context<'_>) -> Vec<BundleId> {
        let mut missing = Vec::new();
        let here = cx.shared.me.group;
        for id in owed.into_iter().filter(|id| id.home == from.group && id.target == here) {
            let Some(entry) = self.entries.get_mut(&id) else {
                missing.push(id);
                continue;
            };
            entry.set_leader(from.node);
            if !entry.ending && entry.vote.is_some() {
                entry.since = cx.now;
                entry.send_vote(cx);
            }
        }
        missing
    }

    /// Asks the homes of bundles that have been in doubt for long, by repeating the votes.
    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) {
        let interval = cx.shared.inquire_after;
        self.entries.retain(|id, entry| {
            if entry.due > cx.now {
                return true;
            }
            let apply_deadline = entry.since + cx.shared.inquiry_wait(id.home, APPLY_TIMEOUT_FACTOR);
            if (entry.ending || entry.vote.is_none()) && cx.now < apply_deadline {
                entry.due = apply_deadline; // It is in the log, which may be long.
                return true;
            }
            if entry.vote.is_none() {
                cx.effects.timer(Timer::ParticipantDrop);
                return false; // If the message is repeated, it is proposed again, and the ledger responds.
            }
            let later = entry.since + cx.shared.inquiry_wait(id.home, ACTIVE_COORDINATOR_FACTOR);
            if !entry.ending
                && cx.now < later
                && cx.shared.leaders.is_active_leader(id.home, entry.node, interval, cx.now)
            {
                entry.due = later;
                return true;
            }

            cx.effects.timer(Timer::ParticipantInquire);
            entry.node = cx.shared.leaders.inquire_at(id.home, entry.inquiries, entry.since);
            entry.awaited = entry.node;
            entry.due = cx.now + cx.shared.inquiry_wait(id.home, 1 << entry.inquiries.min(DOUBLINGS));
            entry.ending = false;
            entry.inquiries = entry.inquiries.saturating_add(1);
            entry.since = cx.now;
            entry.send_vote(cx);
            true
        });
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.entries.values().map(|entry| entry.due).chain(self.ends.deadline()).min()
    }

    pub(super) fn summary(&self) -> String {
        format!("{} in progress", self.entries.len())
    }

    /// Asserts its invariants. Takes constant time.
    pub(super) fn check(&self) {
        self.ends.check();
    }
}

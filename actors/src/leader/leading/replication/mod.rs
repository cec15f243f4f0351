//! Replicates a leader's log: appends entries, sends them to the followers, and determines which are chosen.
//!
//! This is the accept phase of Sequence Paxos (Haridi, Kroll and Carbone, 2020). [`send_accepts`] proposes the
//! entries, and [`count_acceptances`] chooses them. This file synchronises the followers, and sends the heartbeats.
//!
//! # Invariants
//!
//! - The log only grows, so all logs that are accepted under this ballot are prefixes of one sequence.
//! - A synchronisation reaches to the end of the log, so it includes every adopted entry.
//! - The chosen length advances only when a quorum has acknowledged it under this ballot.

mod count_acceptances;
mod send_accepts;

use drachma_protocol::delay::MAX_TIMEOUT;
use drachma_protocol::ids::{Ballot, NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::paxos::{
    Acknowledged, ChosenEntries, Commit, Heartbeat, Prepare, Standing, Synchronise,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::followers::{Follower, Followers};
use super::log_clock::LogClock;
use super::pacing::Pacer;
use crate::leader::common::{Common, Context};
use crate::paxos::window::LogWindow;
use crate::paxos::{PART_BYTES, split_into_parts};
use crate::role::{Event, Timer};

/// Maximum size in bytes of entries that are proposed but not chosen. A single entry is always allowed.
const WINDOW_BYTES: usize = 4 * 1024 * 1024;
/// Maximum number of chosen entries that the leader's own disk may lack. Beyond it the leader proposes nothing.
const OWN_LAG_SLOTS: usize = 64;
/// Maximum number and size in bytes of the entries that a successor or a new voter may lack.
const NEAR_SLOTS: usize = 64;
const NEAR_BYTES: usize = 8 * 1024 * 1024;

/// The log of a leader, on its way to the followers.
#[derive(Clone, Debug)]
pub(super) struct Replication {
    ballot: Ballot,
    log: LogWindow,
    // The number of entries that may be proposed but not chosen, and the further ones if choosing takes long.
    window_slots: usize,
    pub(super) pacer: Pacer,
    pub(super) clock: LogClock,
    pub(super) followers: Followers,
    // The chosen length last sent to the followers, and when to send the next.
    announced_chosen: Slot,
    commit_at: Option<Time>,
    // When the local disk last made progress, or had nothing to do.
    written_at: Time,
    // How long the local disk took for this ballot's promise; zero once it has been quick.
    slow_write: Span,
    // The entry whose time to be chosen is being measured, with the time of its proposal; and the last result.
    timed_entry: Option<(Slot, Time)>,
    commit_time: Span,
}

impl Replication {
    /// The log with which an election was won. No replica has accepted it under this ballot yet.
    pub(super) fn new(ballot: Ballot, log: LogWindow, clock: LogClock, common: &Common) -> Replication {
        Replication {
            ballot,
            announced_chosen: log.chosen(),
            log,
            window_slots: common.config.pipeline.window_slots,
            pacer: Pacer::default(),
            clock,
            followers: Followers::new(common),
            commit_at: None,
            written_at: common.now,
            slow_write: common.response_times.of(common.config.node),
            timed_entry: None,
            commit_time: Span(0),
        }
    }

    pub(super) fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub(super) fn log(&self) -> &LogWindow {
        &self.log
    }

    /// Whether the first entry of this ballot is applied at the leader's own replica.
    pub(super) fn is_serving(&self) -> bool {
        self.clock.is_started()
    }

    /// The number of entries that are proposed but not chosen.
    pub(super) fn in_flight(&self) -> usize {
        self.log.length().distance_from(self.log.chosen())
    }

    /// Whether a follower is synchronised, and lacks so little that requests can wait for it.
    pub(super) fn is_nearly_caught_up(&self, follower: &Follower) -> bool {
        let lacks = self.log.length().distance_from(follower.accepted);
        let is_in_memory = follower.synchronised && follower.accepted >= self.log.start();
        is_in_memory && lacks <= NEAR_SLOTS && self.log.bytes_from(follower.accepted) <= NEAR_BYTES
    }

    /// Whether a follower's disk is much slower than the quorum's. As a candidate, it would still be writing its own
    /// promise when the others give up on it.
    pub(super) fn has_slow_disk(&self, follower: &Follower, common: &Common) -> bool {
        let usual = follower.round_trip.mean().unwrap_or_default().0 + self.commit_time.0;
        follower.accept_time.is_some_and(|took| took.0 > usual + common.config.leader_timeout.0 / 2)
    }

    /// Whether the pipeline has space for another entry.
    pub(super) fn has_capacity(&self) -> bool {
        // The local disk limits proposals like a quorum does: the same window bounds what it has not written.
        let chosen = self.log.chosen();
        let written = self.followers.written().max(self.log.start());
        if chosen.distance_from(written) > OWN_LAG_SLOTS || self.log.bytes_from(written) > 2 * WINDOW_BYTES {
            return false;
        }
        let open = self.in_flight();
        let has_place = open.checked_sub(self.window_slots).is_none_or(|further| self.pacer.allows(further));
        open == 0 || (has_place && self.log.bytes_from(chosen) < WINDOW_BYTES)
    }

    /// Synchronises a replica that has promised and has `chosen` entries. If it is far behind, it first fetches chosen
    /// entries page by page, so that the synchronisation contains little more than the entries in flight.
    pub(super) fn synchronise(&mut self, node: NodeId, chosen: Slot, cx: &mut Context<'_>) {
        if chosen < self.log.start() || self.chosen_bytes_from(chosen) > PART_BYTES {
            return self.hint_chosen(node, chosen, cx);
        }

        let process_nonce = self.followers.on_synchronised(node);
        // The follower may learn further chosen entries meanwhile, and then asks for the same from a later position.
        self.followers.on_resent(node, chosen..chosen.max(self.log.length()).next());
        let from = chosen.min(self.log.length());
        let entries = self.log.entries_from(from, self.log.length(), usize::MAX);
        let parts = split_into_parts(&entries);
        let count = parts.len();
        let mut start = from;
        for (index, entries) in parts.into_iter().enumerate() {
            let next = start.plus(entries.len());
            let last = index + 1 == count;
            let ballot = self.ballot;
            let chosen = self.log.chosen();
            let message = Synchronise { ballot, from, start, entries, last, chosen, process_nonce };
            cx.send(node, PaxosMessage::Synchronise(message));
            start = next;
        }
        assert_eq!(start, self.log.length(), "a synchronised log is complete");
    }

    /// The size of the chosen entries from `slot` on, as far as they are in memory.
    fn chosen_bytes_from(&self, slot: Slot) -> usize {
        let chosen = self.log.chosen();
        self.log.bytes_from(slot.min(chosen)) - self.log.bytes_from(chosen)
    }

    /// Tells a replica that this node's replica has chosen entries for it.
    fn hint_chosen(&self, node: NodeId, from: Slot, cx: &mut Context<'_>) {
        let hint = ChosenEntries { start: from, entries: Vec::new(), chosen: self.log.chosen() };
        cx.send(node, PaxosMessage::ChosenEntries(hint));
    }

    /// Requests a promise from a replica that did not take part in phase 1. Nothing from it counts before it has
    /// promised.
    fn prepare_late(&mut self, node: NodeId, cx: &mut Context<'_>) {
        let prepare = Prepare {
            ballot: self.ballot,
            accepted: self.ballot, // No log can be better than this one, so the promise needs no entries.
            length: self.log.length(),
            chosen: self.log.chosen(),
            incarnation: cx.common.config.incarnation,
            request_number: self.followers.next_request(),
        };
        cx.send(node, PaxosMessage::Prepare(prepare));
        // It may know other members than these, and therefore not accept this leader.
        self.hint_chosen(node, Slot(0), cx);
    }

    /// Handles a replica that says it has not promised this ballot.
    pub(super) fn on_unpromised(&mut self, node: NodeId, cx: &mut Context<'_>) {
        if self.followers.on_unpromised(node, cx.common.now) {
            cx.effects.notice(Event::PromiseMissing, format!("{node} has not promised {}", self.ballot));
            self.prepare_late(node, cx);
        }
    }

    pub(super) fn send_commit(&self, node: NodeId, cx: &mut Context<'_>) {
        let commit = Commit { ballot: self.ballot, chosen: self.log.chosen() };
        cx.send(node, PaxosMessage::Commit(commit));
    }

    /// When to send the chosen length to the followers.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.commit_at
    }

    /// Sends the chosen length to the followers, if it is due and no entry has carried it.
    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) {
        if self.commit_at.is_none_or(|at| cx.common.now < at) {
            return;
        }
        self.commit_at = None;
        cx.effects.timer(Timer::LeaderCommit);
        if self.announced_chosen < self.log.chosen() {
            self.announced_chosen = self.log.chosen();
            let own = cx.common.config.node;
            for (node, _) in self.followers.iter().filter(|(node, _)| *node != own) {
                self.send_commit(node, cx);
            }
        }
    }

    /// Sends a round of heartbeats to these nodes.
    pub(super) fn send_heartbeats(
        &mut self,
        round: u64,
        nodes: Vec<NodeId>,
        acknowledged: Vec<Acknowledged>,
        cx: &mut Context<'_>,
    ) {
        self.followers.on_round(round);
        let length = self.log.length();
        let chosen = self.log.chosen();
        let succession = self.followers.succession();
        let chosen_on_all_disks =
            planted!(Bug::WitnessForgets => chosen, else self.followers.chosen_on_all_disks(&cx.common.membership));
        let may_skip_full_disks = self.followers.may_skip_full_disks(cx.common);
        let heartbeat = Heartbeat {
            ballot: self.ballot,
            round,
            length,
            chosen,
            succession,
            acknowledged,
            chosen_on_all_disks,
            may_skip_full_disks,
            standing: Standing::Pending,
        };
        for node in nodes {
            let standing = self.followers.standing(node, cx.common);
            cx.send(node, PaxosMessage::Heartbeat(Heartbeat { standing, ..heartbeat.clone() }));
        }
    }

    /// Sends a round of heartbeats to all, with what each member has acknowledged. Also requests missing promises.
    pub(super) fn broadcast_heartbeat(&mut self, round: u64, cx: &mut Context<'_>) {
        self.clock.clocks.begin_round(round, cx.common.now);
        let nodes = self.followers.iter().map(|(node, _)| node).collect();
        self.send_heartbeats(round, nodes, self.followers.acknowledged(&cx.common.membership), cx);
        let late = self.followers.iter().filter(|(_, follower)| follower.promised.is_none());
        let late: Vec<NodeId> = late.map(|(node, _)| node).collect();
        for node in late {
            self.prepare_late(node, cx);
        }
    }

    /// How long to wait for something that takes as long as this number of commits, one after the other: the configured
    /// timeout, or twice the expected time if that is more.
    pub(super) fn timeout_for(&self, commits: u64, common: &Common) -> Span {
        timeout_of(commits, self.commit_time, common)
    }

    /// As [`timeout_for`](Self::timeout_for), if every commit needs this follower. It may be much farther away than the
    /// quorum, or have a slower disk.
    pub(super) fn timeout_with(&self, node: NodeId, commits: u64, common: &Common) -> Span {
        let delay = self.followers.get(node).and_then(|follower| follower.accept_time.max(follower.round_trip.mean()));
        timeout_of(commits, self.commit_time.max(delay.unwrap_or_default()), common)
    }

    /// How long the local disk may make no progress. It does not stall if it is as slow as the others, or as slow as
    /// during the election: a preferred node would step down, only to be handed the leadership again.
    pub(super) fn disk_timeout(&self, common: &Common) -> Span {
        // A write may have to wait for a sync that is in progress, although the promise did not.
        Span(self.slow_write.0.saturating_mul(3)).min(MAX_TIMEOUT).max(self.timeout_for(1, common))
    }

    /// How long the local disk has had entries to write and has made no progress.
    pub(super) fn disk_stalled_for(&mut self, now: Time) -> Span {
        self.record_idle_disk(now);
        now.since(self.written_at)
    }

    /// A disk that has nothing to write does not stall.
    fn record_idle_disk(&mut self, now: Time) {
        if self.followers.written() == self.log.length() {
            self.written_at = now;
        }
    }

    pub(super) fn check(&self, common: &Common) {
        assert!(self.ballot <= common.ballots.highest, "`highest` includes this node's ballot");
        let is_unannounced = self.announced_chosen < self.log.chosen();
        assert_eq!(self.commit_at.is_some(), is_unannounced, "a new chosen length is sent, and only once");
        self.log.check();
        self.followers.check(self.log.length());
    }
}

fn timeout_of(commits: u64, commit_time: Span, common: &Common) -> Span {
    Span(commit_time.0.saturating_mul(2 * commits)).min(MAX_TIMEOUT).max(common.config.leader_timeout)
}

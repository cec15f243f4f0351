//! Confirms reads: if a quorum responds to a round of heartbeats that began after a read arrived, no other leader had
//! been elected by then. One round confirms all waiting requests; those that arrive meanwhile wait for the
//! next one. If round trips are long, rounds [overlap](super::pacing).
//!
//! This is Raft's read index (Ongaro, *Consensus: Bridging Theory and Practice*, 2014, section 6.4). A newer leader
//! needs promises from a majority, and a replica that has made such a promise no longer acknowledges this leader's
//! heartbeats. So the chosen length at the start of a confirmed round covers every write that was committed before the
//! read arrived. No clock or lease is involved.
//!
//! Only a quorum is asked: the one that responded first when all were last asked. If it takes too long, all are asked,
//! which determines another quorum.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use drachma_ledger::collections::usage::UsageByUser;
use drachma_protocol::delay::DelayEstimate;
use drachma_protocol::ids::{NodeId, Origin, ReplicaId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{RefusalReason, Refused, Response};
use drachma_protocol::message::level::{PositionCall, PositionDone};
use drachma_protocol::message::paxos::{ReadIndex, ReadIndexReply};
use drachma_protocol::model::{Grant, UserName};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::consistency_levels::{PendingAcks, level_deadline};
use super::pacing::Pacer;
use super::replication::Replication;
use crate::leader::common::Context;
use crate::paxos::membership::Membership;
use crate::role::local::{ConfirmedReads, PendingRead};
use crate::role::{Effects, LocalMessage, Timer};

/// Maximum number of reads that wait for confirmation.
const READS_LIMIT: usize = 65_536;
/// Maximum number of requests for the group's position that wait for confirmation, or for every replica.
const POSITIONS_LIMIT: usize = 65_536;

/// Minimum time after which the fastest quorum is replaced if it has not responded.
const FAST_QUORUM_TIMEOUT: Span = Span::from_millis(5);

/// The rounds of heartbeats of a leader.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadRounds {
    last: u64,
    // The latest time for the next round to all.
    next_heartbeat: Time,
    // A round to all, and who has responded to it or to a later one, until that is a quorum.
    full_round: Option<u64>,
    answered: BTreeSet<ReplicaId>,
    // The first quorum that responded to such a round.
    fastest: BTreeSet<ReplicaId>,
    // Requests that arrived since the last round for requests began.
    arrived: Requests,
    // The rounds for requests that no quorum has responded to, oldest first.
    open: VecDeque<ReadRound>,
    pub(super) pacer: Pacer,
}

/// Requests that are answered when a quorum has confirmed the leader.
#[derive(Clone, Debug, Default)]
struct Requests {
    reads: Vec<PendingRead>,
    readers: UsageByUser<UserName>,
    positions: Vec<PositionRequest>,
    position_requests: UsageByUser<UserName>,
    // The last request of each replica for the chosen length.
    read_indexes: BTreeMap<NodeId, ReadIndex>,
}

/// A client's request for the group's position.
#[derive(Clone, Debug)]
struct PositionRequest {
    origin: Origin,
    user: Option<UserName>,
    everywhere: bool,
    until: Time,
}

/// A round that confirms requests, with its responses.
#[derive(Clone, Debug)]
pub(super) struct ReadRound {
    number: u64,
    // When to ask all, if only a quorum was asked.
    ask_all_at: Option<Time>,
    answered: BTreeSet<ReplicaId>,
    // The chosen length when the round began, after the last request had arrived.
    at: Slot,
    requests: Requests,
}

impl Requests {
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.reads.len() + self.positions.len() + self.read_indexes.len()
    }
}

impl ReadRound {
    /// Answers the requests, because a quorum has confirmed the leader.
    pub(super) fn answer(self, acks: &mut PendingAcks, cx: &mut Context<'_>) {
        let at = self.at;
        let Requests { reads, positions, read_indexes, .. } = self.requests;
        if !reads.is_empty() {
            cx.effects.send_local(RoleKind::Replica, LocalMessage::Read(ConfirmedReads { at, reads }));
        }
        for (node, request) in read_indexes {
            cx.send(node, PaxosMessage::ReadIndexReply(ReadIndexReply { request, chosen: at }));
        }
        for PositionRequest { origin, user, everywhere, until } in positions {
            if everywhere {
                acks.await_position(origin, user, at, until);
            } else {
                cx.effects.reply(origin, Response::Position(PositionDone { slot: at, everywhere: false }));
            }
        }
    }
}

impl ReadRounds {
    /// The number of the last round that has begun.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Handles a linearizable read, which waits for the next round.
    pub(super) fn on_read(&mut self, read: PendingRead, effects: &mut Effects) {
        if !read.by().may_take(1, UsageByUser::pool(&[&self.arrived.readers], read.by().user(), READS_LIMIT)) {
            return refuse(read.origin(), effects);
        }
        // A read must not join a round in progress, whose responses may have been sent before it arrived.
        let round = planted!(
            Bug::ReadJoinsRound => self.open.back_mut().map_or(&mut self.arrived, |open| &mut open.requests),
            else &mut self.arrived
        );
        round.readers.add(read.by().user(), 1);
        round.reads.push(read);
    }

    /// Handles a client's request for the group's position, which the next round answers. Those that wait for every
    /// replica count, too.
    pub(super) fn on_position(
        &mut self,
        origin: Origin,
        by: &Grant,
        call: &PositionCall,
        acks: &PendingAcks,
        cx: &mut Context<'_>,
    ) {
        let waiting = [&self.arrived.position_requests, acks.position_requests()];
        if !by.may_take(1, UsageByUser::pool(&waiting, by.user(), POSITIONS_LIMIT)) {
            return refuse(origin, cx.effects);
        }
        let until = level_deadline(cx.common.now, call.deadline);
        self.arrived.position_requests.add(by.user(), 1);
        let request = PositionRequest { origin, user: by.user().cloned(), everywhere: call.everywhere, until };
        self.arrived.positions.push(request);
    }

    /// Handles a replica's request for the chosen length, which it needs to know the age of its state. The next round
    /// answers it.
    pub(super) fn on_read_index(&mut self, node: NodeId, request: ReadIndex) {
        self.arrived.read_indexes.insert(node, request);
    }

    /// Begins a round for the requests that have arrived, unless too many are in progress. It asks the fastest quorum,
    /// or all if none is known.
    pub(super) fn start(&mut self, replication: &mut Replication, cx: &mut Context<'_>) {
        let Some(mut round) = self.collect(replication.log().chosen()) else { return };
        let now = cx.common.now;
        let membership = &cx.common.membership;
        let nodes: Vec<NodeId> = self.fastest.iter().filter_map(|replica| membership.node(*replica)).collect();
        let followers = nodes.iter().filter_map(|node| replication.followers.get(*node));
        let round_trip =
            followers.map(|follower| follower.round_trip).max_by_key(DelayEstimate::mean).unwrap_or_default();
        self.pacer.on_full(round_trip.mean().unwrap_or_default(), now);

        if membership.is_quorum(|replica| self.fastest.contains(&replica)) {
            round.ask_all_at = Some(now + round_trip.timeout(FAST_QUORUM_TIMEOUT));
            self.last += 1;
            replication.send_heartbeats(self.last, nodes, Vec::new(), cx);
        } else {
            self.broadcast_heartbeat(replication, cx);
        }
        self.open.push_back(round);
    }

    /// The next round for the requests that have arrived, unless there are none or too many rounds are in progress.
    pub(super) fn collect(&mut self, at: Slot) -> Option<ReadRound> {
        if self.arrived.is_empty() || !self.has_capacity() {
            return None;
        }
        let requests = std::mem::take(&mut self.arrived);
        Some(ReadRound { number: self.last + 1, ask_all_at: None, answered: BTreeSet::new(), at, requests })
    }

    fn has_capacity(&self) -> bool {
        let Some(overlapping) = self.open.len().checked_sub(1) else { return true };
        // Each round may hold as many requests as may wait, so overlapping must not multiply their memory.
        self.pacer.allows(overlapping) && self.open.iter().map(|open| open.requests.len()).sum::<usize>() < READS_LIMIT
    }

    pub(super) fn broadcast_heartbeat(&mut self, replication: &mut Replication, cx: &mut Context<'_>) {
        self.last += 1;
        self.next_heartbeat = cx.common.now + cx.common.config.heartbeat;
        // The responses to an earlier round may still be on their way.
        self.full_round.get_or_insert(self.last);
        for open in &mut self.open {
            open.ask_all_at = None;
        }
        replication.broadcast_heartbeat(self.last, cx);
    }

    /// When to send heartbeats to all: at regular intervals, or because the fastest quorum takes too long.
    pub(super) fn deadline(&self) -> Time {
        let ask_all_at = self.open.iter().filter_map(|open| open.ask_all_at).min();
        ask_all_at.map_or(self.next_heartbeat, |ask_all_at| ask_all_at.min(self.next_heartbeat))
    }

    pub(super) fn on_timer(&mut self, replication: &mut Replication, cx: &mut Context<'_>) {
        let now = cx.common.now;
        if now < self.deadline() {
            return;
        }
        cx.effects.timer(if now >= self.next_heartbeat { Timer::LeaderHeartbeat } else { Timer::LeaderReadRound });
        self.broadcast_heartbeat(replication, cx);
    }

    /// Handles a member's response to a round.
    pub(super) fn on_ack(&mut self, voter: ReplicaId, round: u64, membership: &Membership) {
        self.update_fastest(voter, round, membership);
        for open in &mut self.open {
            // An older round began before these requests arrived.
            if planted!(Bug::OlderRoundConfirms => true, else round >= open.number) {
                open.answered.insert(voter);
            }
        }
    }

    /// The oldest round for requests, if a quorum has responded to it.
    pub(super) fn take_confirmed(&mut self, membership: &Membership) -> Option<ReadRound> {
        self.open.pop_front_if(|open| membership.is_quorum(|replica| open.answered.contains(&replica)))
    }

    /// Updates the fastest quorum after a response.
    fn update_fastest(&mut self, voter: ReplicaId, round: u64, membership: &Membership) {
        if self.full_round.is_none_or(|full_round| round < full_round) {
            return;
        }
        self.answered.insert(voter);
        if membership.is_quorum(|replica| self.answered.contains(&replica)) {
            self.fastest = std::mem::take(&mut self.answered);
            self.full_round = None;
        }
    }

    pub(super) fn check(&self) {
        assert!(self.open.back().is_none_or(|open| open.number <= self.last), "an open round has begun");
        assert!(self.full_round.is_some() || self.answered.is_empty(), "only an open round has responses");
    }

    pub(super) fn into_origins(self) -> impl Iterator<Item = Origin> {
        let all = std::iter::once(self.arrived).chain(self.open.into_iter().map(|open| open.requests));
        all.flat_map(|Requests { reads, positions, .. }| {
            reads.into_iter().map(|read| read.origin()).chain(positions.into_iter().map(|position| position.origin))
        })
    }
}

/// Refuses a request because too many are waiting.
fn refuse(origin: Origin, effects: &mut Effects) {
    let refused = Refused { why: RefusalReason::Overloaded, leader: None, after: Span::from_millis(5) };
    effects.reply(origin, Response::Refused(refused));
}

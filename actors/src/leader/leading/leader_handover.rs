//! Hands leadership over at an operator's request, at shutdown, before this node is removed, when its disk is full, or
//! to a [better leader](super::leader_choice).
//!
//! The steps are those of Raft (Ongaro, *Consensus: Bridging Theory and Practice*, 2014, section 3.10), and each may
//! fail:
//!
//! 1. Choose a follower that is reachable and nearly up to date.
//! 2. Propose nothing more until that follower has accepted all entries and all of them are chosen. New requests wait.
//! 3. Send it [`StartElection`]. It campaigns at once, and at its first heartbeat the waiting requests are redirected
//!    to it.
//!
//! Safety does not depend on this: the successor runs phase 1 like every candidate, and this leader leads
//! until another ballot is promised. So after a failed handover the leader just continues.

use drachma_protocol::ids::{Ballot, NodeId, Origin};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::Response;
use drachma_protocol::message::operator::{
    LeaderHandoverCall, LeaderHandoverDone, LeaderHandoverResult, OperatorAnswer,
};
use drachma_protocol::message::paxos::StartElection;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::replication::Replication;
use crate::leader::common::{Common, Context, KnownLeader};
use crate::role::{Effects, Event, Timer};

/// Maximum number of operators that wait for the same handover.
const REQUESTERS_LIMIT: usize = 64;
/// The election timeouts from the end of a failed attempt until the leader tries again of its own accord, because
/// requests wait during each one.
const TIMEOUTS_BETWEEN_ATTEMPTS: u64 = 8;
/// An election takes four syncs in a row, and two round trips with the handover's messages. A commit takes one of each.
const COMMITS_PER_ELECTION: u64 = 4;

/// The handover of a leader, if one is in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaderHandovers {
    open: Option<LeaderHandover>,
    // The earliest time for a handover because of a full disk or this node's removal.
    next_attempt: Time,
}

#[derive(Clone, Debug)]
struct LeaderHandover {
    to: NodeId,
    fallback: Fallback,
    requesters: Vec<Origin>,
    // See [`StartElection::recent_moves`].
    recent_moves: u8,
    // When the current step fails.
    until: Time,
    // Whether the successor is up to date and was told to take over.
    is_notified: bool,
    // Whether a replica has promised a higher ballot, so that this leader cannot continue.
    superseded: bool,
}

/// What happens if the successor goes down.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fallback {
    GiveUp,
    AnySuccessor,
}

/// What the leader does after a step of a handover.
#[derive(Debug)]
#[must_use]
pub(super) enum HandoverAction {
    Continue,
    /// Serve again, because the handover has failed.
    Resume,
    /// Follow until this time, because another ballot was promised meanwhile.
    Follow(Time),
}

impl LeaderHandover {
    fn new(
        to: NodeId,
        fallback: Fallback,
        requesters: Vec<Origin>,
        replication: &Replication,
        common: &Common,
    ) -> LeaderHandover {
        let until = common.now + replication.timeout_with(to, 1, common);
        LeaderHandover { to, fallback, requesters, recent_moves: 0, until, is_notified: false, superseded: false }
    }
}

impl LeaderHandovers {
    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Whether the leader may begin a handover that no operator has requested.
    pub(super) fn may_begin(&self, now: Time) -> bool {
        !self.is_open() && now >= self.next_attempt
    }

    /// Whether the successor was told to take over.
    pub(super) fn is_successor_notified(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.is_notified)
    }

    /// When the current step fails.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.open.as_ref().map(|open| open.until)
    }

    /// Handles a request for a handover, by an operator or by this node because it shuts down. `is_busy`: the members
    /// are being changed.
    pub(super) fn on_call(
        &mut self,
        origin: Origin,
        call: LeaderHandoverCall,
        is_busy: bool,
        replication: &Replication,
        cx: &mut Context<'_>,
    ) {
        if !replication.is_serving() {
            return cx.effects.reply(origin, cx.common.refusal());
        }
        let own = KnownLeader { ballot: replication.ballot(), node: cx.common.config.node };
        if call.target == Some(cx.common.config.node) {
            cx.common.preference.on_request(cx.common.now);
            return answer(origin, LeaderHandoverResult::Already, own, cx.effects);
        }
        if is_busy {
            return answer(origin, LeaderHandoverResult::Busy, own, cx.effects);
        }
        if let Some(open) = &mut self.open {
            if call.target.is_none_or(|node| node == open.to) && open.requesters.len() < REQUESTERS_LIMIT {
                return open.requesters.push(origin);
            }
            return answer(origin, LeaderHandoverResult::Busy, own, cx.effects);
        }
        let chosen = match call.target {
            Some(node) => check_successor(node, replication, cx.common).map(|()| node),
            None => best_successor(&[], replication, cx.common).ok_or(LeaderHandoverResult::Down),
        };
        let fallback = if call.target.is_some() { Fallback::GiveUp } else { Fallback::AnySuccessor };
        match chosen {
            Ok(to) => self.begin(to, fallback, vec![origin], replication, cx),
            Err(end) => answer(origin, end, own, cx.effects),
        }
    }

    /// Begins a handover if the group refuses writes only because of the leader's disk. Full memory is no such reason,
    /// because the clients' requests take much of it, and they would follow the leader.
    pub(super) fn leave_full_disk(&mut self, replication: &Replication, cx: &mut Context<'_>) {
        let followers = &replication.followers;
        let own = followers.own_disk();
        if !own.is_full() || !self.may_begin(cx.common.now) || !followers.has_quorum_below(own, cx.common) {
            return;
        }
        let as_full: Vec<NodeId> =
            followers.iter().filter(|(_, follower)| follower.pressure() >= own).map(|(node, _)| node).collect();
        if let Some(successor) = best_successor(&as_full, replication, cx.common) {
            self.begin(successor, Fallback::GiveUp, Vec::new(), replication, cx);
        }
    }

    pub(super) fn begin(
        &mut self,
        to: NodeId,
        fallback: Fallback,
        requesters: Vec<Origin>,
        replication: &Replication,
        cx: &mut Context<'_>,
    ) {
        self.start(LeaderHandover::new(to, fallback, requesters, replication, cx.common), replication, cx);
    }

    /// Begins a handover that this leader has decided on, as the last of these recent moves.
    pub(super) fn begin_move(&mut self, to: NodeId, recent_moves: u8, replication: &Replication, cx: &mut Context<'_>) {
        let handover = LeaderHandover::new(to, Fallback::GiveUp, Vec::new(), replication, cx.common);
        self.start(LeaderHandover { recent_moves, ..handover }, replication, cx);
    }

    fn start(&mut self, handover: LeaderHandover, replication: &Replication, cx: &mut Context<'_>) {
        let to = handover.to;
        assert!(self.open.is_none(), "only one handover at a time");
        assert!(to != cx.common.config.node, "a leader hands over to another node");
        self.open = Some(handover);
        let log = replication.log();
        cx.effects.notice(Event::LeaderHandover, format!("to {to}, {} of {}", log.chosen(), log.length()));
        self.notify_successor(replication, cx);
    }

    /// Tells the successor to take over once it has all entries, and all of them are chosen.
    pub(super) fn notify_successor(&mut self, replication: &Replication, cx: &mut Context<'_>) {
        let Some(open) = self.open.as_mut().filter(|open| !open.is_notified && has_drained(open.to, replication))
        else {
            return;
        };
        open.is_notified = true;
        open.until = cx.common.now + replication.timeout_with(open.to, COMMITS_PER_ELECTION, cx.common);
        // Without this, the successor would have to request the chosen length before it can lead.
        replication.send_commit(open.to, cx);
        let is_requested = open.fallback == Fallback::GiveUp && !open.requesters.is_empty();
        let message = StartElection { ballot: replication.ballot(), recent_moves: open.recent_moves, is_requested };
        cx.effects.send_paxos(open.to, RoleKind::Leader, PaxosMessage::StartElection(message));
    }

    /// Handles the promise of a higher ballot. Returns true if it may be the successor's. This leader then waits for
    /// the successor's first heartbeat, proposes nothing, and cannot continue.
    pub(super) fn supersede(&mut self) -> bool {
        let Some(open) = self.open.as_mut().filter(|open| open.is_notified) else { return false };
        open.superseded = true;
        true
    }

    /// Handles a broken connection to a node's process.
    pub(super) fn on_link_lost(
        &mut self,
        node: NodeId,
        replication: &Replication,
        cx: &mut Context<'_>,
    ) -> HandoverAction {
        match &self.open {
            Some(open) if open.to == node => self.fail(LeaderHandoverResult::Down, replication, cx),
            _ => HandoverAction::Continue,
        }
    }

    /// Ends the handover if the current step has timed out.
    pub(super) fn on_timer(&mut self, replication: &Replication, cx: &mut Context<'_>) -> HandoverAction {
        let Some(open) = self.open.as_ref().filter(|open| cx.common.now >= open.until) else {
            return HandoverAction::Continue;
        };
        let end = if open.is_notified { LeaderHandoverResult::NotTaken } else { LeaderHandoverResult::Lagging };
        cx.effects.timer(Timer::LeaderHandoverEnd);
        self.fail(end, replication, cx)
    }

    /// Ends a failed handover, or tries another successor if any would do. A superseded leader cannot continue.
    fn fail(&mut self, end: LeaderHandoverResult, replication: &Replication, cx: &mut Context<'_>) -> HandoverAction {
        planted!(Bug::TransferWithoutEnd => return self.postpone(cx.common), else {});
        if self.open.as_ref().is_some_and(|open| open.superseded) {
            cx.common.leader = None; // The successor does not lead yet.
            return HandoverAction::Follow(cx.common.back_off());
        }
        let Some(LeaderHandover { to, fallback, requesters, .. }) = self.open.take() else {
            return HandoverAction::Continue;
        };
        cx.effects.notice(Event::LeaderHandoverEnded, format!("to {to}: {end:?}"));
        self.next_attempt = cx.common.now + Span(TIMEOUTS_BETWEEN_ATTEMPTS * cx.common.config.leader_timeout.0);
        if fallback == Fallback::AnySuccessor
            && end == LeaderHandoverResult::Down
            && let Some(next) = best_successor(&[], replication, cx.common)
        {
            self.begin(next, fallback, requesters, replication, cx);
            return HandoverAction::Continue;
        }
        let own = KnownLeader { ballot: replication.ballot(), node: cx.common.config.node };
        for requester in requesters {
            answer(requester, end, own, cx.effects);
        }
        HandoverAction::Resume
    }

    pub(super) fn check(&self, replication: &Replication) {
        let Some(open) = &self.open else { return };
        assert!(open.is_notified || !open.superseded, "only the successor's ballot may leave this leader waiting");
        assert!(!open.is_notified || replication.in_flight() == 0, "nothing is proposed after the successor was told");
    }

    /// Handles the end of this leadership: operators that wait for a handover get the ballot that ended it. `own` is
    /// this leader's.
    pub(super) fn end(self, own: Ballot, cx: &mut Context<'_>) {
        let Some(open) = self.open else { return };
        let newer = cx.common.leader.filter(|leader| leader.ballot > own);
        if let Some(KnownLeader { ballot, node }) = newer {
            cx.effects.notice(Event::LeaderHandedOver, format!("{node} leads with {ballot}"));
        }
        let refusal = cx.common.refusal();
        for requester in open.requesters {
            match newer {
                Some(leader) => answer(requester, LeaderHandoverResult::Moved, leader, cx.effects),
                None => cx.effects.reply(requester, refusal.clone()),
            }
        }
    }
}

#[cfg(any(feature = "planted", debug_assertions))]
impl LeaderHandovers {
    /// Repeats a failed step instead of ending the handover.
    fn postpone(&mut self, common: &Common) -> HandoverAction {
        if let Some(open) = &mut self.open {
            open.until = open.until + common.config.leader_timeout;
        }
        HandoverAction::Continue
    }
}

/// Checks whether a follower can take over; otherwise returns the reason.
pub(super) fn check_successor(
    node: NodeId,
    replication: &Replication,
    common: &Common,
) -> Result<(), LeaderHandoverResult> {
    let follower = replication.followers.get(node).ok_or(LeaderHandoverResult::NotMember)?;
    let voter = common.membership.known().and_then(|members| members.voter(node));
    if voter.is_none_or(|voter| voter.incarnation.is_witness()) {
        return Err(LeaderHandoverResult::NotMember);
    }
    let silent = common.now.since(follower.last_heard) >= common.config.leader_timeout;
    if common.failure_detector.is_down(node) || silent || follower.voter.is_none() {
        return Err(LeaderHandoverResult::Down);
    }
    let is_ready = replication.is_nearly_caught_up(follower) && follower.knows_it_votes(common);
    if is_ready { Ok(()) } else { Err(LeaderHandoverResult::Lagging) }
}

/// The fittest and then most up-to-date follower that can take over, `except` these.
pub(super) fn best_successor(except: &[NodeId], replication: &Replication, common: &Common) -> Option<NodeId> {
    let others = replication.followers.iter().filter(|(node, _)| *node != common.config.node && !except.contains(node));
    let fit = others.filter(|(node, _)| check_successor(*node, replication, common).is_ok());
    fit.min_by_key(|(node, follower)| (follower.fitness, std::cmp::Reverse(follower.accepted), *node))
        .map(|(node, _)| node)
}

/// Whether the successor has all entries, and all of them are chosen.
fn has_drained(successor: NodeId, replication: &Replication) -> bool {
    let length = replication.log().length();
    let accepted = replication.followers.get(successor).is_some_and(|follower| follower.accepted == length);
    accepted && replication.in_flight() == 0
}

fn answer(origin: Origin, end: LeaderHandoverResult, leader: KnownLeader, effects: &mut Effects) {
    let done = LeaderHandoverDone { end, leader: leader.node, ballot: leader.ballot };
    effects.reply(origin, Response::Operator(OperatorAnswer::LeaderHandover(done)));
}

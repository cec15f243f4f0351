//! Decides when to start an election. A follower that suspects its leader first asks whether others have lost it, too.
//!
//! This is Raft's pre-vote (Ongaro, *Consensus: Bridging Theory and Practice*, 2014, section 9.6). It raises no ballot,
//! so an isolated node cannot depose a healthy leader when it returns. Safety does not depend on it.

use std::collections::BTreeSet;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::paxos::{PreVoteReply, PreVoteRequest, StartElection};
use drachma_protocol::time::{Span, Time};

use super::common::{Common, Context, KnownLeader, PhaseChange};
use super::failure_detector::FailureDetector;
use super::response_times::ElectionRequest;
use crate::role::{Backlog, Direction, Event, Timer};

/// Interval for repeating the request, because the others may notice the loss a little later.
const RETRY_INTERVAL: Span = Span::from_millis(20);

#[derive(Clone, Debug)]
pub(super) struct PreVote {
    pub(super) round: u64,
    since: Time,
    // The nodes that have responded, and those of them that have lost the leader.
    heard: BTreeSet<NodeId>,
    lost: BTreeSet<NodeId>,
    retry_at: Time,
    until: Time,
}

impl PreVote {
    pub(super) fn start(cx: &mut Context<'_>) -> PreVote {
        let common = &mut *cx.common;
        common.backoff.pre_votes += 1;
        let round = common.backoff.pre_votes;
        let now = common.now;
        let own = BTreeSet::from([common.config.node]);
        let until = now + common.election_timeout();
        let mut pre_vote = PreVote { round, since: now, heard: own.clone(), lost: own, retry_at: now, until };
        cx.effects.trace(Event::PreVote, || format!("round {round}"));
        pre_vote.ask(cx);
        pre_vote
    }

    pub(super) fn next_deadline(&self) -> Time {
        self.retry_at.min(self.until)
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) -> PhaseChange {
        if cx.common.now >= self.until {
            cx.effects.timer(Timer::LeaderPreVoteEnd);
            return self.fail(cx);
        }
        if cx.common.now >= self.retry_at {
            cx.effects.timer(Timer::LeaderPreVoteRetry);
            self.ask(cx);
        }
        PhaseChange::Stay
    }

    fn ask(&mut self, cx: &mut Context<'_>) {
        self.retry_at = cx.common.now + RETRY_INTERVAL;
        let message = PreVoteRequest { round: self.round, ballot: cx.common.ballots.highest };
        let own = cx.common.config.node;
        for node in cx.common.membership.voter_nodes().into_iter().filter(|node| *node != own) {
            cx.effects.send_paxos(node, RoleKind::Leader, PaxosMessage::PreVoteRequest(message.clone()));
        }
    }

    pub(super) fn on_reply(&mut self, node: NodeId, reply: &PreVoteReply, cx: &mut Context<'_>) -> PhaseChange {
        if !cx.common.membership.voter_nodes().contains(&node) {
            return PhaseChange::Stay;
        }
        cx.common.ballots.highest = cx.common.ballots.highest.max(reply.ballot);
        self.heard.insert(node);
        if reply.lost {
            self.lost.insert(node);
        } else {
            self.lost.remove(&node);
        }
        self.try_to_campaign(cx)
    }

    /// Starts an election once a majority has lost the leader, and the pause after failed elections is over.
    pub(super) fn try_to_campaign(&self, cx: &mut Context<'_>) -> PhaseChange {
        let common = &mut *cx.common;
        if !common.majority().is_quorum(self.lost.len())
            || !common.backoff.admit(common.now, common.config.leader_timeout)
        {
            return PhaseChange::Stay;
        }
        // Responses to a pre-vote do not outweigh several elections without a quorum.
        common.no_quorum &= common.backoff.is_active();
        PhaseChange::Campaign { is_handover: false }
    }

    /// Ends a pre-vote that has not led to an election.
    fn fail(&self, cx: &mut Context<'_>) -> PhaseChange {
        let common = &mut *cx.common;
        let request = ElectionRequest::PreVote { round: self.round };
        common.response_times.on_expired(request, self.since, self.heard.clone());
        let is_failing = common.backoff.is_active();
        let no_quorum = !common.majority().is_quorum(self.heard.len()) || (is_failing && common.no_quorum);
        cx.effects.trace(Event::PreVoteFailed, || format!("{} heard, {} lost", self.heard.len(), self.lost.len()));
        if no_quorum || is_failing {
            common.leader = None;
        }
        let notify = no_quorum != common.no_quorum;
        common.no_quorum = no_quorum;
        let pause = Span(common.rng.below(common.config.leader_timeout.0 / 4 + 1));
        PhaseChange::Follow { until: common.now + common.config.heartbeat + pause, notify }
    }

    pub(super) fn check(&self) {
        assert!(self.lost.is_subset(&self.heard), "only nodes that have responded can have lost the leader");
    }
}

impl Common {
    /// When to suspect the leader if no further heartbeat arrives.
    pub(super) fn election_deadline(&mut self) -> Time {
        let spread = self.rng.below(FailureDetector::SPREAD);
        self.failure_detector.election_deadline(self.me(), self.round_trip_to_successors(), self.now, spread)
    }

    /// The longest round trip to another follower. It is limited, so that one stalled probe cannot delay a failover for
    /// long.
    fn round_trip_to_successors(&self) -> Span {
        let longest = self.round_trips.longest_except(self.leader.map(|leader| leader.node), self.now);
        longest.min(Span(4 * self.config.leader_timeout.0))
    }

    /// Whether this role, which does not lead, has no leader that it trusts.
    pub(super) fn has_lost_leader(&self) -> bool {
        self.leader.is_none_or(|leader| self.failure_detector.suspects(leader.node, self.now))
    }
}

impl Context<'_> {
    /// Handles the loss of the leader on a node that may not campaign. Its replica then asks the others what is chosen,
    /// because that may make it a voter.
    pub(super) fn stand_by(&mut self) -> PhaseChange {
        self.common.leader = None;
        PhaseChange::Follow { until: self.common.back_off(), notify: true }
    }

    /// Answers a pre-vote. `leads` is whether this role leads, or is a candidate that waits for others.
    ///
    /// A candidate that waits for this node's disk counts like a leader, too. Otherwise the voters that have promised quickly
    /// would depose each other again and again before the slow ones' promises arrive.
    pub(super) fn on_pre_vote(&mut self, node: NodeId, request: &PreVoteRequest, leads: bool) {
        if self.common.leader.is_some_and(|leader| leader.node == node) {
            self.common.failure_detector.on_leader_resigned();
        }
        let common = &*self.common;
        let hears_rival = common.candidate.is_some_and(|candidate| {
            common.now < candidate.until && common.membership.node(candidate.replica) != Some(node)
        });
        let lost = !leads && !hears_rival && common.has_lost_leader();
        let reply = PreVoteReply { round: request.round, lost, ballot: self.common.ballots.highest };
        self.effects.send_paxos(node, RoleKind::Leader, PaxosMessage::PreVoteReply(reply));
    }

    /// Postpones the suspicion if the leader's heartbeats may be waiting behind a backlog. `until` is when this role
    /// would have suspected it.
    pub(super) fn on_backlog(&mut self, backlog: &Backlog, until: Time) -> PhaseChange {
        let common = &mut *self.common;
        let is_from_leader =
            backlog.direction == Direction::Inbound && common.leader.is_some_and(|leader| leader.node == backlog.node);
        if !is_from_leader || !common.failure_detector.on_backlog(backlog, common.now) {
            return PhaseChange::Stay;
        }
        PhaseChange::Follow { until: until.max(common.election_deadline()), notify: false }
    }

    /// Handles a broken connection to the leader's process, which probably has failed. `until` is when this role would
    /// have suspected it.
    pub(super) fn on_link_lost(&mut self, node: NodeId, until: Time) -> PhaseChange {
        let common = &*self.common;
        if common.leader.is_none_or(|leader| leader.node != node) {
            return PhaseChange::Stay;
        }
        let delay = common.failure_detector.delay_after_disconnect(common.me(), common.round_trip_to_successors());
        self.effects.trace(Event::Suspect, || format!("the connection to {node} broke"));
        PhaseChange::Follow { until: until.min(common.now + delay), notify: false }
    }

    /// Handles the leader's request that this node take over. `follows` is whether this role follows a leader. Ignores
    /// requests from older leaders, and from nodes that do not lead with this ballot.
    pub(super) fn on_start_election(&mut self, node: NodeId, message: &StartElection, follows: bool) -> PhaseChange {
        let common = &mut *self.common;
        // A leader that has just been removed is only known by its heartbeats.
        let leads = common.membership.node(message.ballot.replica) == Some(node)
            || common.leader == Some(KnownLeader { ballot: message.ballot, node });
        // Only a promise to another candidate makes the request stale. A higher ballot of this node comes from an
        // election that it could not win, and a ballot that no replica has promised never deposes the leader.
        let is_older = message.ballot < common.ballots.promised && Some(common.ballots.promised.replica) != common.me();
        if !leads || !follows || is_older {
            self.effects.trace(Event::IgnoreStartElection, || format!("of {} from {node}", message.ballot));
            return PhaseChange::Stay;
        }
        self.effects.notice(Event::StartElection, format!("from {node}, which leads with {}", message.ballot));
        common.ballots.highest = common.ballots.highest.max(message.ballot);
        common.no_quorum = false;
        common.preference.on_start_election(message, common.now);
        // No pre-vote measures the delays first. If this candidacy ended too early, the old leader could win again, and
        // repeat the same handover forever.
        for (peer, round_trip) in common.round_trips.averages() {
            common.response_times.on_promise(peer, round_trip);
        }
        PhaseChange::Campaign { is_handover: true }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::format::FORMAT;
    use drachma_protocol::ids::{Ballot, GroupId, Incarnation, NodeId, ReplicaId, Slot};
    use drachma_protocol::message::PaxosMessage;
    use drachma_protocol::message::address::{Address, RoleKind};
    use drachma_protocol::message::command::Capacity;
    use drachma_protocol::message::paxos::StartElection;
    use drachma_protocol::model::{Member, Members};
    use drachma_protocol::time::{Span, Time};

    use crate::leader::{Leader, LeaderConfig, PipelineLimits};
    use crate::role::local::{HeartbeatSeen, LocalMessage, MembersApplied};
    use crate::role::{Effect, Effects, Input, Message, Role};

    fn ballot(round: u64, replica: u32) -> Ballot {
        Ballot { round, replica: ReplicaId(replica) }
    }

    /// The leader role on the first of three nodes.
    fn n1(promise: Ballot) -> Leader {
        Leader::new(LeaderConfig {
            node: NodeId(1),
            group: GroupId(1),
            founders: (1..=3).map(NodeId).collect(),
            incarnation: Incarnation(1),
            heartbeat: Span::from_millis(50),
            leader_timeout: Span::from_millis(300),
            restart_wait: Span(0),
            promise,
            capacity: Capacity::default(),
            seed: 1,
            supported_format: FORMAT,
            initial_format: FORMAT,
            pipeline: PipelineLimits::default(),
            first_members: None,
        })
    }

    /// Whether n1 takes over from n2, which leads with 4.r2, if its replica has promised `promised`, and the highest
    /// ballot that it knows is `highest`.
    fn takes_over(promised: Ballot, highest: Ballot) -> bool {
        let nodes = [NodeId(1), NodeId(2), NodeId(3)];
        let member = |node: &NodeId| Member {
            replica: ReplicaId(node.0.into()),
            node: *node,
            incarnation: Incarnation(node.0.into()),
        };
        let members = Members::initial(nodes.iter().map(member).collect());
        let mut leader = n1(promised);
        leader.common.ballots.highest = highest;
        let at = |node, role| Address { node: NodeId(node), group: GroupId(1), role };
        let mut effects = Effects::new(at(1, RoleKind::Leader));
        let known = MembersApplied { members, leader: ballot(4, 2), applied: Slot(1) };
        let heard = HeartbeatSeen { ballot: ballot(4, 2), node: NodeId(2), succession: Vec::new() };
        let start = StartElection { ballot: ballot(4, 2), recent_moves: 0, is_requested: false };
        for (from, message) in [
            (at(1, RoleKind::Replica), Message::Local(LocalMessage::Members(known))),
            (at(1, RoleKind::Replica), Message::Local(LocalMessage::HeartbeatSeen(heard))),
            (at(2, RoleKind::Leader), Message::Paxos(PaxosMessage::StartElection(start))),
        ] {
            leader.step(Time(1), Input::Message { from, message }, &mut effects);
        }
        std::iter::from_fn(|| effects.pop())
            .any(|effect| matches!(&effect, Effect::Send { message: Message::Paxos(PaxosMessage::Prepare(_)), .. }))
    }

    #[test]
    fn an_own_ballot_that_has_not_won_does_not_prevent_taking_over() {
        assert!(takes_over(ballot(4, 2), ballot(4, 2)));
        assert!(takes_over(ballot(5, 1), ballot(5, 1)));
        assert!(!takes_over(ballot(5, 3), ballot(5, 3)), "n3 may be about to lead");
    }

    #[test]
    fn a_ballot_that_was_only_heard_of_does_not_prevent_taking_over() {
        assert!(takes_over(ballot(4, 2), ballot(5, 3)));
    }

    #[test]
    fn a_proposal_without_a_leadership_stops_all_roles() {
        let at = |role| Address { node: NodeId(1), group: GroupId(1), role };
        let mut effects = Effects::new(at(RoleKind::Leader));
        let message = Message::Local(LocalMessage::Propose(Vec::new()));
        n1(Ballot::default()).step(Time(1), Input::Message { from: at(RoleKind::Mover), message }, &mut effects);
        let stopped = std::iter::from_fn(|| effects.pop()).filter_map(|effect| match effect {
            Effect::Send { to, message: Message::Local(LocalMessage::Follow(_)) } => Some(to.role),
            _ => None,
        });
        assert!(stopped.eq(RoleKind::ALL.into_iter().filter(|role| *role != RoleKind::Leader)));
    }
}

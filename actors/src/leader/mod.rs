//! The leader role: runs elections and, once elected, proposes entries.
//!
//! It is always in one phase, a [`LeaderState`]. A handler asks for another phase by returning a [`PhaseChange`], which
//! only [`Leader::enter`] carries out.
//!
//! - **Following.** [`failure_detector`] suspects a silent leader, and [`watchers`] tells clients about the next one.
//! - **Campaigning.** [`election`] decides when to campaign, [`backoff`] spaces out elections that fail, and
//!   [`candidate`] runs phase 1, with deadlines from [`response_times`]. [`start_wait`] and [`forks`] guard against
//!   lost writes, and [`old_copies`] reports their cause.
//! - **Leading.** [`leading`] runs phase 2: it sends `Accept`, and counts the acceptances. [`clocks`] determines the
//!   date. [`round_trips`] and [`preference`] tell it whether another voter should lead.

mod backoff;
mod candidate;
mod clocks;
mod common;
mod election;
mod failure_detector;
mod forks;
mod leading;
mod old_copies;
#[cfg(any(feature = "planted", debug_assertions))]
mod planted;
mod preference;
mod response_times;
mod round_trips;
mod start_wait;
mod watchers;

use drachma_protocol::ids::{Ballot, GroupId, Incarnation, NodeId, Origin};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::operator::{LatencyStatus, LeaderPhase, LeaderStatus, OperatorAnswer, OperatorCall};
use drachma_protocol::message::paxos::{Promise, Refused};
use drachma_protocol::model::{Grant, Member};
use drachma_protocol::planted::planted;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, Span, Time};

use crate::paxos::can_apply;
use crate::paxos::horizon::BallotHorizon;
use crate::paxos::membership::Membership;
use crate::role::local::{HeartbeatSeen, MembersApplied};
use crate::role::{Backlog, Effects, Event, Input, LocalMessage, Message, ReplyQueue, Role, RoleSummary, Timer};
use backoff::ElectionBackoff;
use candidate::Candidate;
use common::{Ballots, Common, Context, HeardCandidate, KnownLeader, PhaseChange};
use election::PreVote;
use failure_detector::FailureDetector;
use leading::{ClientCall, Leading};
use response_times::{ElectionRequest, ResponseTimes};
use watchers::Watchers;

#[derive(Clone, Debug)]
pub struct LeaderConfig {
    pub node: NodeId,
    pub group: GroupId,
    /// The nodes of the group's first members, in the order of their replica ids.
    pub founders: Vec<NodeId>,
    /// [Those members](crate::bootstrap::first_members), if the group was created with the cluster. A majority of them
    /// can then elect the first leader.
    pub first_members: Option<Vec<Member>>,
    /// The id of the group's replica on this node.
    pub incarnation: Incarnation,
    pub heartbeat: Span,
    /// Silence after which a leader is suspected. Increases with measured delays.
    pub leader_timeout: Span,
    /// How long a majority waits for the other voters and groups if it includes a replica that has just started, and so
    /// may run on an old copy of its disk.
    pub restart_wait: Span,
    /// The recovered promise of this node's replica.
    pub promise: Ballot,
    /// Memory limits of the group while this node leads it.
    pub capacity: Capacity,
    /// The highest [format version](drachma_protocol::format) that the node knows.
    pub supported_format: u8,
    /// The format version at which the group begins, if this node proposes its first entry.
    pub initial_format: u8,
    pub pipeline: PipelineLimits,
    /// Seed for the random spread of election timeouts.
    pub seed: u64,
}

impl LeaderConfig {
    /// The part of [`restart_wait`](field@Self::restart_wait) that applies to every election, not just the first. It
    /// ends before another replica may campaign.
    pub fn restart_wait(leader_timeout: Span) -> Span {
        Span(leader_timeout.0 - leader_timeout.0 / 8)
    }
}

/// The limits of batching and of pipelined accepts. Only measurements change them; each must be at least 1. Neither
/// affects safety, so the nodes of a group need not agree on them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PipelineLimits {
    /// Maximum number of commands in an entry. 1 turns batching off.
    pub entry_commands: usize,
    /// The number of entries that may be proposed but not chosen; more, if choosing takes long. 1 turns pipelining off.
    pub window_slots: usize,
}

impl Default for PipelineLimits {
    fn default() -> PipelineLimits {
        // Only its size in bytes limits an entry.
        PipelineLimits { entry_commands: usize::MAX, window_slots: 8 }
    }
}

/// The leader role of a group on one node. Usually it follows another leader.
#[derive(Clone, Debug)]
pub struct Leader {
    common: Common,
    state: LeaderState,
    watchers: Watchers,
    // Its replica applies nothing, so it could win an election but never serve.
    is_quarantined: bool,
}

#[derive(Clone, Debug)]
enum LeaderState {
    /// Another node leads or may lead; it is suspected at this time.
    Following { until: Time },
    /// Asks whether others have lost the leader, too.
    PreVote(PreVote),
    /// Runs phase 1.
    Candidate(Box<Candidate>),
    /// Has won the election.
    Leading(Box<Leading>),
}

impl Leader {
    /// A role that follows until it has a reason to campaign.
    pub fn new(config: LeaderConfig) -> Leader {
        let mut rng = Rng::new(config.seed);
        // The first members have staggered timeouts, so that a new group's first election has a single candidate.
        let rank = config.founders.iter().position(|node| *node == config.node).unwrap_or(0) as u64;
        let delay = config.leader_timeout.0 / 4 * rank + rng.below(config.leader_timeout.0 / 8 + 1);
        let until = Time(0) + config.heartbeat + Span(delay);
        let common = Common {
            membership: Membership::new(config.node, config.founders.clone()).with_first(config.first_members.clone()),
            forks: forks::ForkDetector::default(),
            old_copies: old_copies::OldCopies::default(),
            start_wait: start_wait::StartWait::default(),
            rng,
            now: Time(0),
            ballots: Ballots { highest: config.promise, promised: config.promise },
            horizon: BallotHorizon::default(),
            leader: None,
            candidate: None,
            failure_detector: FailureDetector::new(config.leader_timeout),
            no_quorum: false,
            backoff: ElectionBackoff::default(),
            response_times: ResponseTimes::default(),
            round_trips: round_trips::RoundTrips::default(),
            preference: preference::LeaderPreference::default(),
            answers: ReplyQueue::default(),
            config,
        };
        Leader { common, state: LeaderState::Following { until }, watchers: Watchers::default(), is_quarantined: false }
    }

    /// Whether it leads and serves, for checkers.
    pub fn is_serving(&self) -> bool {
        self.leading().is_some_and(Leading::is_serving)
    }

    /// The date of its next entry, if it serves; for checkers.
    pub fn date(&self, now: Time) -> Option<Date> {
        self.leading().filter(|leading| leading.is_serving()).map(|leading| leading.date(now))
    }

    /// The nodes whose states differ, if it leads; for checkers.
    pub fn diverged(&self) -> &[NodeId] {
        self.leading().map_or(&[], Leading::diverged)
    }

    /// The ballot with which it is a candidate or leads, for checkers.
    pub fn ballot(&self) -> Option<Ballot> {
        match &self.state {
            LeaderState::Following { .. } | LeaderState::PreVote(_) => None,
            LeaderState::Candidate(candidate) => Some(candidate.ballot),
            LeaderState::Leading(leading) => Some(leading.ballot()),
        }
    }

    pub fn summary(&self) -> RoleSummary {
        let mut summary = vec![("phase", self.phase().to_owned())];
        match &self.state {
            LeaderState::Following { .. } | LeaderState::PreVote(_) => {}
            LeaderState::Candidate(candidate) => {
                let promised_by: Vec<String> = candidate.promised_by().map(|node| node.to_string()).collect();
                summary.push(("campaigns with", candidate.ballot.to_string()));
                summary.push(("promised by", promised_by.join(", ")));
            }
            LeaderState::Leading(leading) => summary.extend(leading.summary()),
        }
        let common = &self.common;
        let leader = common
            .leader
            .map_or_else(|| "unknown".to_owned(), |KnownLeader { ballot, node }| format!("{node} ({ballot})"));
        summary.push(("leader", leader));
        summary.push(("highest ballot", common.ballots.highest.to_string()));
        if common.no_quorum {
            summary.push(("quorum", "not found".to_owned()));
        }
        summary
    }

    fn phase(&self) -> &'static str {
        match &self.state {
            LeaderState::Following { .. } => "follows",
            LeaderState::PreVote(_) => "runs a pre-vote",
            LeaderState::Candidate(_) => "campaigns",
            LeaderState::Leading(leading) if leading.is_serving() => "leads and serves",
            LeaderState::Leading(_) => "leads, but does not serve yet",
        }
    }

    pub fn status(&self) -> LeaderStatus {
        let common = &self.common;
        let status = LeaderStatus {
            phase: LeaderPhase::Following,
            ballot: common.ballots.highest,
            leader: common.leader.map(|leader| leader.node).filter(|node| !common.failure_detector.is_down(*node)),
            no_quorum: common.no_quorum,
            waiting: 0,
            in_flight: 0,
            elections: common.backoff.total,
            pre_votes: common.backoff.pre_votes,
            clocks: None,
            differ: Vec::new(),
            forked: common.forks.forked().collect(),
            old_copies: common.old_copies.nodes(common.now),
            members: common.membership.known().cloned().map(Box::new),
            followers: Vec::new(),
            latency: Box::new(LatencyStatus { links: common.round_trips.status(common.now), avoided: Vec::new() }),
        };
        match &self.state {
            LeaderState::Following { .. } => status,
            LeaderState::PreVote(_) => LeaderStatus { phase: LeaderPhase::PreVote, ..status },
            LeaderState::Candidate(_) => LeaderStatus { phase: LeaderPhase::Candidate, ..status },
            LeaderState::Leading(leading) => leading.status(common, status),
        }
    }

    fn leading(&self) -> Option<&Leading> {
        match &self.state {
            LeaderState::Leading(leading) => Some(leading),
            _ => None,
        }
    }

    /// The state, and everything else that its handler may use.
    fn split<'a>(&'a mut self, effects: &'a mut Effects) -> (&'a mut LeaderState, Context<'a>) {
        (&mut self.state, Context { common: &mut self.common, effects })
    }

    /// Names the leader to the clients that wait for one.
    fn notify_watchers(&mut self, leader: NodeId, effects: &mut Effects) {
        self.watchers.notify(Some(leader), &mut Context { common: &mut self.common, effects });
    }

    /// Changes the state, and performs its first action.
    fn enter(&mut self, mut next: PhaseChange, effects: &mut Effects) {
        let is_quarantined = self.is_quarantined;
        loop {
            let (state, mut cx) = self.split(effects);
            let leads = matches!(state, LeaderState::Leading(_));
            assert!(
                !leads || matches!(next, PhaseChange::Stay | PhaseChange::Follow { .. }),
                "a leadership ends before the next election begins"
            );
            next = match next {
                PhaseChange::Stay => return,
                PhaseChange::Follow { until, notify } => {
                    let before = std::mem::replace(state, LeaderState::Following { until });
                    if let LeaderState::Leading(leading) = before {
                        leading.end(&mut cx);
                        cx.common.preference.end_request();
                    }
                    if leads || notify {
                        cx.notify_following();
                    }
                    PhaseChange::Stay
                }
                PhaseChange::PreVote | PhaseChange::Campaign { .. } if is_quarantined => cx.stand_by(),
                PhaseChange::PreVote if !cx.common.may_campaign() => cx.stand_by(),
                PhaseChange::PreVote => {
                    let pre_vote = PreVote::start(&mut cx);
                    let next = pre_vote.try_to_campaign(&mut cx);
                    *state = LeaderState::PreVote(pre_vote);
                    next
                }
                PhaseChange::Campaign { is_handover } => {
                    if let Some(candidate) = Candidate::campaign(is_handover, &mut cx) {
                        *state = LeaderState::Candidate(Box::new(candidate));
                    }
                    PhaseChange::Stay
                }
                PhaseChange::Lead(result) => {
                    let is_candidate =
                        matches!(state, LeaderState::Candidate(candidate) if candidate.ballot == result.ballot);
                    assert!(is_candidate, "only a candidate wins an election, with its own ballot");
                    *state = LeaderState::Leading(Box::new(Leading::start(*result, &mut cx)));
                    self.notify_watchers(self.common.config.node, effects);
                    PhaseChange::Stay
                }
            };
        }
    }

    fn on_paxos(&mut self, from: Address, message: PaxosMessage, effects: &mut Effects) -> PhaseChange {
        let common = &mut self.common;
        if from.group != common.config.group {
            effects.trace(Event::IgnoreNonMember, || format!("{} from {from:?}", message.kind()));
            return PhaseChange::Stay;
        }
        let highest = common.ballots.highest;
        if let Some(ballot) = message.highest_ballot().filter(|ballot| !common.horizon.admits(*ballot, highest)) {
            effects.notice(Event::IgnoreMalformed, format!("{}: no election can have used {ballot}", from.node));
            return PhaseChange::Stay;
        }

        let node = from.node;
        let is_quarantined = self.is_quarantined;
        let (state, mut cx) = self.split(effects);
        match message {
            PaxosMessage::PreVoteRequest(request) => {
                // A rival would only have to wait, too.
                let waits = matches!(state, LeaderState::Candidate(candidate) if candidate.is_waiting(cx.common));
                cx.on_pre_vote(node, &request, waits || matches!(state, LeaderState::Leading(_)));
                PhaseChange::Stay
            }
            PaxosMessage::PreVoteReply(reply) => {
                cx.common.backoff.on_response(node);
                let request = ElectionRequest::PreVote { round: reply.round };
                let is_late = cx.common.response_times.on_late_answer(node, request, cx.common.now);
                match state {
                    // No leader was heard since that round, so a late reply is as good as a timely one.
                    LeaderState::PreVote(pre_vote) if is_late || pre_vote.round == reply.round => {
                        pre_vote.on_reply(node, &reply, &mut cx)
                    }
                    _ => PhaseChange::Stay,
                }
            }
            PaxosMessage::StartElection(message) => {
                let follows = matches!(state, LeaderState::Following { .. } | LeaderState::PreVote(_));
                let next = cx.on_start_election(node, &message, follows);
                planted!(Bug::HandoverWithoutPhaseOne => self.enter_as_appointed(next, effects), else next)
            }
            PaxosMessage::RoundTripProbe(probe) => {
                let may_lead = !is_quarantined && cx.common.may_campaign();
                cx.on_probe(node, &probe, may_lead);
                PhaseChange::Stay
            }
            PaxosMessage::RoundTripReply(reply) => {
                cx.common.round_trips.on_reply(node, reply, cx.common.now, cx.common.config.leader_timeout);
                PhaseChange::Stay
            }
            PaxosMessage::Promise(promise) => self.on_promise(node, promise.into_inner(), effects),
            PaxosMessage::Refused(refused) => self.on_refused(node, &refused, effects),
            PaxosMessage::Claims(update) => {
                cx.merge_claims(node, &update.claims);
                let LeaderState::Leading(leading) = state else { return PhaseChange::Stay };
                leading.on_claims(node, &update.claims, &mut cx)
            }
            PaxosMessage::Accepted(_)
            | PaxosMessage::HeartbeatAck(_)
            | PaxosMessage::Missing(_)
            | PaxosMessage::ReadIndex(_) => {
                if let LeaderState::Leading(leading) = state {
                    leading.on_paxos(node, message, &mut cx);
                }
                PhaseChange::Stay
            }
            other => {
                effects.trace(Event::IgnoreMisdirected, || other.kind().to_owned());
                PhaseChange::Stay
            }
        }
    }

    fn on_promise(&mut self, node: NodeId, promise: Promise, effects: &mut Effects) -> PhaseChange {
        let (state, mut cx) = self.split(effects);
        if node != cx.common.config.node
            && !can_apply(node, &promise.entries, cx.common.config.supported_format, cx.effects)
        {
            return PhaseChange::Stay;
        }
        cx.common.response_times.on_late_answer(node, ElectionRequest::Prepare(promise.ballot), cx.common.now);
        match state {
            LeaderState::Candidate(candidate) if candidate.ballot == promise.ballot => {
                candidate.on_promise(node, promise, &mut cx)
            }
            LeaderState::Leading(leading) if leading.ballot() == promise.ballot => {
                leading.on_late_promise(node, &promise, &mut cx)
            }
            LeaderState::Following { .. } | LeaderState::PreVote(_) => {
                // It comes too late, perhaps from a disk that works again.
                if cx.common.membership.voter_id(node, promise.incarnation).is_some() {
                    cx.common.backoff.reset();
                }
                PhaseChange::Stay
            }
            _ => PhaseChange::Stay,
        }
    }

    /// Handles a refusal: the replica has promised a higher ballot, or not this one.
    fn on_refused(&mut self, node: NodeId, refused: &Refused, effects: &mut Effects) -> PhaseChange {
        let (state, mut cx) = self.split(effects);
        match state {
            LeaderState::Following { .. } | LeaderState::PreVote(_) => {
                cx.common.ballots.highest = cx.common.ballots.highest.max(refused.promised);
                PhaseChange::Stay
            }
            LeaderState::Candidate(candidate) => candidate.on_refused(node, refused, &mut cx),
            LeaderState::Leading(leading) => leading.on_refused(node, refused, &mut cx),
        }
    }

    fn on_local(&mut self, message: LocalMessage, effects: &mut Effects) -> PhaseChange {
        match message {
            LocalMessage::HeartbeatSeen(heard) => return self.on_heartbeat_seen(heard, effects),
            LocalMessage::Promised(ballot) => return self.on_promised(ballot, effects),
            LocalMessage::EarlyPrepare(prepare) => {
                if let (LeaderState::Candidate(candidate), mut cx) = self.split(effects) {
                    candidate.on_early_prepare(prepare, &mut cx);
                }
            }
            LocalMessage::Members(members) => return self.on_members(members, effects),
            LocalMessage::Remembered(rows) => self.common.forks.peer_progress = rows.into(),
            LocalMessage::AwaitsGroups(awaits) => {
                self.common.start_wait.awaits_groups = awaits;
                if let (LeaderState::Candidate(candidate), mut cx) = self.split(effects) {
                    return candidate.try_to_win(&mut cx);
                }
            }
            LocalMessage::Lineage(lineage) => self.common.forks.lineage = lineage,
            LocalMessage::Applied(_)
            | LocalMessage::Serve(_)
            | LocalMessage::Propose(_)
            | LocalMessage::Answers(_)
            | LocalMessage::TailsLost(_)
            | LocalMessage::OpenShards(_) => {
                let (state, mut cx) = self.split(effects);
                match (state, message) {
                    (LeaderState::Leading(leading), message) => leading.on_local(message, &mut cx),
                    (LeaderState::Candidate(candidate), LocalMessage::Applied(applied)) => {
                        return candidate.on_applied(&applied, &mut cx);
                    }
                    // The last election may have ended while the replica was fetching these entries.
                    (_, LocalMessage::Applied(_)) => cx.common.backoff.reset(),
                    // The sender serves although this role does not lead: the replica has applied the first entry of a
                    // leadership that had already ended. The proposal is lost, and all roles must stop together.
                    (_, LocalMessage::Propose(_)) => cx.notify_following(),
                    _ => {}
                }
            }
            _ => effects.trace(Event::IgnoreMisdirected, || "local message".to_owned()),
        }
        PhaseChange::Stay
    }

    fn on_heartbeat_seen(&mut self, heard: HeartbeatSeen, effects: &mut Effects) -> PhaseChange {
        let common = &mut self.common;
        if heard.ballot < common.ballots.highest && common.leader.is_some_and(|leader| leader.ballot > heard.ballot) {
            return PhaseChange::Stay;
        }
        if matches!(&self.state, LeaderState::Candidate(candidate) if heard.ballot < candidate.ballot) {
            return PhaseChange::Stay; // From a leader that the local replica no longer follows.
        }
        common.ballots.highest = common.ballots.highest.max(heard.ballot);
        if Some(heard.ballot.replica) == common.me() {
            return PhaseChange::Stay; // This leader's own heartbeat, from its own replica.
        }

        let leader = Some(KnownLeader { ballot: heard.ballot, node: heard.node });
        let is_known = common.leader == leader;
        common.failure_detector.on_heartbeat(common.now, heard.succession);
        common.on_leader();
        common.response_times = ResponseTimes::default();
        common.no_quorum = false;
        common.leader = leader;
        common.forks.retain(|_| false); // That leader compares the logs now.

        let deadline = common.election_deadline();
        let follows = matches!(self.state, LeaderState::Following { .. });
        let until = if follows { deadline } else { common.back_off() };
        self.enter(PhaseChange::Follow { until, notify: false }, effects);
        if !is_known {
            effects.notice(Event::Follow, format!("{} leads with {}", heard.node, heard.ballot));
            Context { common: &mut self.common, effects }.notify_following();
        }
        self.notify_watchers(heard.node, effects);
        PhaseChange::Stay
    }

    /// Handles another candidate's request for this node's promise: back off so that it can win. A candidate repeats
    /// its request until the promise arrives, so this lasts as long as the disk and the network need.
    fn on_promised(&mut self, ballot: Ballot, effects: &mut Effects) -> PhaseChange {
        let (state, cx) = self.split(effects);
        let common = cx.common;
        let is_repeated = ballot == common.ballots.promised;
        common.ballots.highest = common.ballots.highest.max(ballot);
        common.ballots.promised = common.ballots.promised.max(ballot);
        if Some(ballot.replica) == common.me() {
            return PhaseChange::Stay;
        }
        // A repeated request buys less time than a candidate pauses after failing, so that the others get their turn
        // if it cannot win.
        let short_wait = Span(common.config.leader_timeout.0 / 2);
        common.candidate =
            is_repeated.then_some(HeardCandidate { replica: ballot.replica, until: common.now + short_wait });
        let wait = if is_repeated { short_wait } else { common.election_timeout() };
        let earliest = common.now + wait;
        let mut later = || earliest + Span(common.rng.below(wait.0));
        match state {
            LeaderState::Following { until } if is_repeated && *until >= earliest => PhaseChange::Stay,
            LeaderState::Following { until } => PhaseChange::Follow { until: later().max(*until), notify: false },
            LeaderState::PreVote(_) => PhaseChange::Follow { until: later(), notify: false },
            LeaderState::Leading(leading) => {
                leading.supersede(ballot);
                PhaseChange::Stay
            }
            LeaderState::Candidate(_) => PhaseChange::Stay,
        }
    }

    /// Handles a change of the known members. Promises and acknowledgements of non-members do not count.
    fn on_members(
        &mut self,
        MembersApplied { members, leader, applied }: MembersApplied,
        effects: &mut Effects,
    ) -> PhaseChange {
        let (state, mut cx) = self.split(effects);
        cx.common.ballots.highest = cx.common.ballots.highest.max(leader);
        cx.common.membership.apply(members);
        cx.common.backoff.reset();
        let nodes = cx.common.membership.nodes();
        cx.common.forks.retain(|node| nodes.contains(&node));
        match state {
            LeaderState::Following { .. } | LeaderState::PreVote(_) => PhaseChange::Stay,
            LeaderState::Candidate(candidate) => candidate.on_members(applied, leader, &mut cx),
            LeaderState::Leading(leading) => leading.on_members(leader, &mut cx),
        }
    }

    fn on_request(&mut self, origin: Origin, request: Request, by: Grant, effects: &mut Effects) {
        if let Call::Operator(OperatorCall::LeaderStatus(_)) = request.call {
            let answer = OperatorAnswer::LeaderStatus(self.status());
            return effects.reply(origin, Response::Operator(answer));
        }
        if let Call::Leader(call) = request.call {
            return self.watchers.on_call(origin, call, &by, &mut Context { common: &mut self.common, effects });
        }
        match ClientCall::new(origin, request.call, by, self.common.now) {
            Ok(call) => match self.split(effects) {
                (LeaderState::Leading(leading), mut cx) => leading.on_client(origin, call, &mut cx),
                (_, cx) => cx.effects.reply(origin, cx.common.refusal()),
            },
            Err(why) => effects.reply(origin, Response::refused(why)),
        }
    }

    /// Handles a new or broken connection to a node's process.
    fn on_link(&mut self, node: NodeId, up: bool, effects: &mut Effects) -> PhaseChange {
        let (state, mut cx) = self.split(effects);
        cx.common.failure_detector.on_link(node, up);
        if !up && cx.common.membership.voter_nodes().contains(&node) {
            // The leadership may have been moved here only so that this voter could restart.
            cx.common.preference.end_request();
        }
        if up && cx.common.membership.voter_nodes().contains(&node) {
            cx.common.backoff.reset(); // It may have restarted with another disk or version.
        }
        match state {
            _ if up => PhaseChange::Stay,
            LeaderState::Following { until } => cx.on_link_lost(node, *until),
            LeaderState::Leading(leading) => leading.on_link_lost(node, &mut cx),
            LeaderState::PreVote(_) | LeaderState::Candidate(_) => PhaseChange::Stay,
        }
    }

    fn on_backlog(&mut self, backlog: &Backlog, effects: &mut Effects) -> PhaseChange {
        let (state, mut cx) = self.split(effects);
        match state {
            LeaderState::Following { until } => cx.on_backlog(backlog, *until),
            LeaderState::PreVote(_) => cx.on_backlog(backlog, cx.common.now),
            LeaderState::Candidate(candidate) => {
                candidate.on_backlog(backlog, cx.common);
                PhaseChange::Stay
            }
            LeaderState::Leading(leading) => {
                leading.on_backlog(backlog, cx.common);
                PhaseChange::Stay
            }
        }
    }

    fn on_timer(&mut self, effects: &mut Effects) -> PhaseChange {
        self.watchers.on_timer(&mut Context { common: &mut self.common, effects });
        let (state, mut cx) = self.split(effects);
        match state {
            LeaderState::Following { until } if cx.common.now >= *until => {
                cx.effects.timer(Timer::LeaderElectionTimeout);
                PhaseChange::PreVote
            }
            LeaderState::Following { .. } => PhaseChange::Stay,
            LeaderState::PreVote(pre_vote) => pre_vote.on_timer(&mut cx),
            LeaderState::Candidate(candidate) => candidate.on_timer(&mut cx),
            LeaderState::Leading(leading) => leading.on_timer(&mut cx),
        }
    }

    fn on_turn(&mut self, effects: &mut Effects) {
        let (state, mut cx) = self.split(effects);
        cx.common.answers.on_turn(cx.effects);
        if let LeaderState::Leading(leading) = state {
            leading.on_turn(&mut cx);
        }
    }

    /// Asserts the invariants that hold between two inputs. Cheap, so release builds do it, too.
    fn check(&self) {
        let common = &self.common;
        assert!(
            common.leader.is_none_or(|leader| leader.ballot <= common.ballots.highest),
            "`highest` includes the leader's ballot"
        );
        match &self.state {
            LeaderState::Following { .. } => {}
            LeaderState::PreVote(pre_vote) => pre_vote.check(),
            LeaderState::Candidate(candidate) => candidate.check(&self.common),
            LeaderState::Leading(leading) => leading.check(&self.common),
        }
    }
}

impl Role for Leader {
    fn step(&mut self, now: Time, input: Input, effects: &mut Effects) {
        assert!(now >= self.common.now, "time does not go back");
        self.common.now = now;
        let next = match input {
            Input::Message { from, message: Message::Paxos(message) } => self.on_paxos(from, message, effects),
            Input::Message { message: Message::Local(message), .. } => self.on_local(message, effects),
            Input::Message { message: Message::Txn(_), .. } => {
                effects.trace(Event::IgnoreMisdirected, || "transaction message".to_owned());
                PhaseChange::Stay
            }
            Input::Request { origin, request, by } => {
                self.on_request(origin, request, by, effects);
                PhaseChange::Stay
            }
            Input::Link { node, up } => self.on_link(node, up, effects),
            Input::Backlog(backlog) => self.on_backlog(&backlog, effects),
            Input::Quarantine(slot) => {
                self.is_quarantined = slot.is_some();
                PhaseChange::Stay
            }
            Input::Memory(memory) => {
                if let LeaderState::Leading(leading) = &mut self.state {
                    leading.on_memory(memory.is_low);
                }
                PhaseChange::Stay
            }
            Input::Map(map) => {
                self.common.on_map(map);
                PhaseChange::Stay
            }
            Input::Timer => self.on_timer(effects),
            Input::Turn => {
                self.on_turn(effects);
                PhaseChange::Stay
            }
            Input::Persisted(_)
            | Input::Fetched { .. }
            | Input::Snapshotted { .. }
            | Input::SnapshotRead { .. }
            | Input::SnapshotAbandoned
            | Input::HistoryDamaged { .. }
            | Input::SnapshotDamaged(_)
            | Input::TaskDone
            | Input::Clock(_)
            | Input::Space(_)
            | Input::Groups(_)
            | Input::Owners(_)
            | Input::LogDamaged(_)
            | Input::SnapshotDue => {
                effects.trace(Event::IgnoreMisdirected, || "disk".to_owned());
                PhaseChange::Stay
            }
        };
        self.enter(next, effects);
        self.check();
    }

    fn deadline(&self) -> Option<Time> {
        Some(match &self.state {
            LeaderState::Following { until } => *until,
            LeaderState::PreVote(pre_vote) => pre_vote.next_deadline(),
            LeaderState::Candidate(candidate) => candidate.next_deadline(),
            LeaderState::Leading(leading) => leading.next_deadline(),
        })
    }
}

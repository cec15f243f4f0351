//! State shared by all leader phases, and the transitions between them.

use drachma_protocol::ids::{Ballot, NodeId, ReplicaId};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{self, RefusalReason, Response};
use drachma_protocol::message::paxos::Refused;
use drachma_protocol::quorum::Quorum;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Span, Time};

use super::LeaderConfig;
use super::backoff::ElectionBackoff;
use super::candidate::ElectionResult;
use super::failure_detector::FailureDetector;
use super::forks::ForkDetector;
use super::old_copies::OldCopies;
use super::preference::LeaderPreference;
use super::response_times::ResponseTimes;
use super::round_trips::RoundTrips;
use super::start_wait::StartWait;
use crate::paxos::horizon::BallotHorizon;
use crate::paxos::membership::Membership;
use crate::paxos::peer_progress::AcceptedPosition;
use crate::role::local::Follow;
use crate::role::{Effects, Event, LocalMessage, ReplyQueue};

/// State that a leader role has in every phase.
#[derive(Clone, Debug)]
pub(super) struct Common {
    pub(super) config: LeaderConfig,
    pub(super) membership: Membership,
    pub(super) forks: ForkDetector,
    pub(super) old_copies: OldCopies,
    pub(super) start_wait: StartWait,
    pub(super) rng: Rng,
    pub(super) now: Time,
    pub(super) ballots: Ballots,
    pub(super) horizon: BallotHorizon,
    // The current leader, as far as this role knows.
    pub(super) leader: Option<KnownLeader>,
    // The other candidate that has last had to ask again for this node's promise.
    pub(super) candidate: Option<HeardCandidate>,
    pub(super) failure_detector: FailureDetector,
    // Whether this role looked for a quorum and found none.
    pub(super) no_quorum: bool,
    pub(super) backoff: ElectionBackoff,
    pub(super) response_times: ResponseTimes,
    pub(super) round_trips: RoundTrips,
    pub(super) preference: LeaderPreference,
    // Responses left over from an earlier leadership.
    pub(super) answers: ReplyQueue,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct HeardCandidate {
    pub(super) replica: ReplicaId,
    // Unless it asks again, it has the promise by then, or has given up.
    pub(super) until: Time,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct KnownLeader {
    pub(super) ballot: Ballot,
    pub(super) node: NodeId,
}

/// The highest ballots that a leader role knows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ballots {
    // The highest one seen in any message.
    pub(super) highest: Ballot,
    // The highest one that the local replica has promised.
    pub(super) promised: Ballot,
}

/// Everything that a handler may use besides the state of its phase.
pub(super) struct Context<'a> {
    pub(super) common: &'a mut Common,
    pub(super) effects: &'a mut Effects,
}

/// The transition after an input.
#[derive(Debug)]
#[must_use]
pub(super) enum PhaseChange {
    Stay,
    /// Follow, and suspect the leader at `until`. With `notify`, inform the other roles of this node who may lead now;
    /// this always happens after a leadership.
    Follow {
        until: Time,
        notify: bool,
    },
    /// Ask whether others have lost the leader, too.
    PreVote,
    /// Start an election: after a pre-vote, or for a handover, because the leader has asked for it.
    Campaign {
        is_handover: bool,
    },
    Lead(Box<ElectionResult>),
}

impl Common {
    /// This replica's id; `None` if it is not a voter of the group.
    pub(super) fn me(&self) -> Option<ReplicaId> {
        self.membership.applied_voter_id(self.config.node, self.config.incarnation)
    }

    /// Whether this replica may campaign: its applied entries make it a voter, and it is not a witness.
    pub(super) fn may_campaign(&self) -> bool {
        self.me().is_some() && !self.config.incarnation.is_witness()
    }

    /// A majority of the voters' nodes. Only for hints and suspicions; all decisions depend on the members.
    pub(super) fn majority(&self) -> Quorum {
        Quorum::new(self.membership.voter_nodes().len())
    }

    /// The response to requests that require the leader.
    pub(super) fn refusal(&self) -> Response {
        Response::Refused(self.follow_hint().refusal())
    }

    /// The response to commands that are proposed but unanswered when a leadership ends. They may still be chosen, so
    /// it differs from an ordinary refusal.
    pub(super) fn deposed(&self) -> Response {
        Response::Refused(client::Refused { why: RefusalReason::Deposed, ..self.follow_hint().refusal() })
    }

    /// The leader's node, for the other roles of this node.
    pub(super) fn follow_hint(&self) -> Follow {
        let leader = self.leader.map(|leader| leader.node).filter(|node| *node != self.config.node);
        Follow { leader, no_quorum: self.no_quorum }
    }

    /// How long a step of an election may take: the configured time, or more if the replicas have proved slower.
    pub(super) fn election_timeout(&self) -> Span {
        self.response_times.timeout().max(self.config.leader_timeout)
    }

    /// The end of the pause after giving up, which is long enough for another node to win.
    pub(super) fn back_off(&mut self) -> Time {
        let timeout = self.election_timeout();
        let pause = Span(self.rng.below(timeout.0 / 2 + 1));
        self.now + timeout + pause
    }

    /// Ends the bookkeeping of elections, because the group has a leader.
    pub(super) fn on_leader(&mut self) {
        self.backoff.reset();
        self.old_copies.on_leader();
    }

    /// The member that refuses, and the last accepted ballot and length in its refusal, if any.
    pub(super) fn progress_in_refusal(&self, node: NodeId, refused: &Refused) -> Option<(ReplicaId, AcceptedPosition)> {
        let replica = self.membership.voter_id(node, refused.incarnation)?;
        Some((replica, AcceptedPosition { ballot: refused.accepted, length: refused.reached? }))
    }
}

impl Context<'_> {
    /// Tells the other roles of this node that it does not lead, and who may.
    pub(super) fn notify_following(&mut self) {
        let follow = self.common.follow_hint();
        for role in RoleKind::ALL.into_iter().filter(|role| *role != RoleKind::Leader) {
            self.effects.send_local(role, LocalMessage::Follow(follow));
        }
    }

    /// Reports an event of an election to operators, unless it only repeats those of the failed elections before.
    pub(super) fn report_election(&mut self, event: Event, detail: String) {
        if self.common.backoff.is_active() {
            self.effects.trace(event, || detail)
        } else {
            self.effects.notice(event, detail)
        }
    }

    pub(super) fn send(&mut self, node: NodeId, message: PaxosMessage) {
        self.effects.send_paxos(node, RoleKind::Replica, message);
    }

    /// Handles a promise of a higher ballot than `own`, with which this role is a candidate or leads.
    pub(super) fn depose(&mut self, own: Ballot, promised: Ballot) -> PhaseChange {
        assert!(promised > own, "only a higher ballot deposes a leader");
        self.report_election(Event::Deposed, format!("{own}: {promised} was promised"));
        if self.common.leader.is_some_and(|leader| leader.ballot == own) {
            self.common.leader = None;
        }
        PhaseChange::Follow { until: self.common.back_off(), notify: false }
    }
}

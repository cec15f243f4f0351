//! State shared by the parts of a replica.

use crate::ids::{Ballot, NodeId, ReplicaId, Slot};
use crate::message::PaxosMessage;
use crate::message::address::RoleKind;
use crate::message::client::{Refused, Response, Why};
use crate::message::local::Follow;
use crate::message::paxos::Prepare;
use crate::model::Members;
use crate::paxos::membership::Membership;
use crate::planted::{Bug, planted};
use crate::role::{Effects, ReplyQueue};
use crate::time::{Date, Span, Time};

use super::ReplicaConfig;

/// State that every part of a replica may use besides its own fields.
#[derive(Clone, Debug)]
pub(super) struct Common {
    pub(super) config: ReplicaConfig,
    // The members according to the applied entries, and this replica's own id, if it is a member.
    pub(super) membership: Membership,
    pub(super) me: Option<ReplicaId>,
    pub(super) now: Time,
    // The last reported wall-clock time, and when it was reported. 1970 until the first report.
    clock: (Date, Time),
    // The sender of the last heartbeat.
    pub(super) leader: Option<(NodeId, Ballot)>,
    // The chosen length in that heartbeat.
    pub(super) announced: Option<Slot>,
    // What this node's leader role knows about other leaders.
    pub(super) hint: Follow,
    // Responses to reads that it can no longer serve.
    pub(super) answers: ReplyQueue,
}

/// Everything that a handler may use besides the fields of its part.
pub(super) struct Context<'a> {
    pub(super) common: &'a mut Common,
    pub(super) effects: &'a mut Effects,
}

impl Common {
    pub(super) fn new(config: ReplicaConfig) -> Common {
        let membership = Membership::new(config.founders.clone());
        Common {
            me: membership.replica(config.node, config.incarnation),
            membership,
            now: Time(0),
            clock: (Date(0), Time(0)),
            leader: None,
            announced: None,
            hint: Follow { leader: None, no_quorum: false },
            answers: ReplyQueue::default(),
            config,
        }
    }

    /// Creates the context for a handler.
    pub(super) fn with<'a>(&'a mut self, effects: &'a mut Effects) -> Context<'a> {
        Context { common: self, effects }
    }

    /// The current wall-clock time of the node.
    pub(super) fn clock(&self) -> Date {
        let (date, at) = self.clock;
        date + self.now.since(at)
    }

    pub(super) fn set_clock(&mut self, date: Date) {
        self.clock = (date, self.now);
    }

    pub(super) fn set_members(&mut self, members: Members) {
        self.membership.apply(members);
        self.me = self.membership.replica(self.config.node, self.config.incarnation);
    }

    /// Whether a candidate is a member with its admitted directory, as far as this replica knows.
    pub(super) fn admits(&self, node: NodeId, prepare: &Prepare) -> bool {
        let is_member = || self.membership.replica(node, prepare.incarnation) == Some(prepare.ballot.replica);
        // Before the first entry, other replicas know, and no candidate wins without them.
        planted!(Bug::NonMemberVotes => true, else self.membership.known().is_none() || is_member())
    }

    /// The leader's node, as long as its heartbeats arrive.
    pub(super) fn leader_node(&self) -> Option<NodeId> {
        self.leader.map(|(node, _)| node)
    }

    pub(super) fn others(&self) -> impl Iterator<Item = NodeId> + use<'_> {
        self.config.founders.iter().copied().filter(|node| *node != self.config.node)
    }

    /// The response to requests that require the leader.
    pub(super) fn not_leader(&self) -> Response {
        let why = if self.hint.no_quorum { Why::NoQuorum } else { Why::NotLeader };
        Response::Refused(Refused { why, leader: self.hint.leader, after: Span(0) })
    }
}

impl Context<'_> {
    /// Sends a message to the leader role on a node of the group.
    pub(super) fn send_leader(&mut self, node: NodeId, message: PaxosMessage) {
        self.effects.send_paxos(node, RoleKind::Leader, message);
    }

    /// Sends a message to the replica on a node of the group.
    pub(super) fn send(&mut self, node: NodeId, message: PaxosMessage) {
        self.effects.send_paxos(node, RoleKind::Replica, message);
    }
}

//! State shared by the parts of a replica.

use drachma_protocol::ids::{Ballot, NodeId, ReplicaId, Slot};
use drachma_protocol::log::lineage::LogMark;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{RefusalReason, Refused, Response};
use drachma_protocol::message::paxos::{FetchChosen, Prepare};
use drachma_protocol::model::Members;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Span, Time};

use super::ReplicaConfig;
use super::throttle::ReadThrottle;
use crate::paxos::membership::Membership;
use crate::role::local::Follow;
use crate::role::{Effects, FreeSpace, ReplyQueue};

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
    // This node's chosen entries, as of the beginning of this step.
    pub(super) mark: Option<LogMark>,
    pub(super) space: Resources,
    // What this node's leader role knows about other leaders.
    pub(super) hint: Follow,
    // Responses to reads that it can no longer serve.
    pub(super) answers: ReplyQueue,
    pub(super) throttle: ReadThrottle,
}

/// The free space of the disk, what this replica needs of it, and whether memory is left.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resources {
    pub(super) disk: FreeSpace,
    // The bytes that the last offered snapshot needs, if it was refused.
    pub(super) wanted: u64,
    // Until when the group can do without this replica if its disk is exhausted.
    pub(super) excused_until: Time,
    // The earliest time for the next snapshot that a full disk causes.
    pub(super) next_forced_snapshot: Time,
    pub(super) is_memory_full: bool,
    // The rows of the history at the last report about memory.
    pub(super) history_rows: u64,
    // The reports since that number has changed.
    pub(super) idle_reports: u32,
}

/// Everything that a handler may use besides the fields of its part.
pub(super) struct Context<'a> {
    pub(super) common: &'a mut Common,
    pub(super) effects: &'a mut Effects,
}

impl Common {
    pub(super) fn new(config: ReplicaConfig) -> Common {
        let membership = Membership::new(config.node, config.founders.clone());
        Common {
            me: membership.applied_voter_id(config.node, config.incarnation),
            membership,
            now: Time(0),
            clock: (Date(0), Time(0)),
            leader: None,
            announced: None,
            mark: None,
            space: Resources {
                disk: FreeSpace::UNLIMITED,
                wanted: 0,
                excused_until: Time(0),
                next_forced_snapshot: Time(0),
                is_memory_full: false,
                history_rows: 0,
                idle_reports: 0,
            },
            hint: Follow { leader: None, no_quorum: false },
            answers: ReplyQueue::default(),
            throttle: ReadThrottle::default(),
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
        self.me = self.membership.applied_voter_id(self.config.node, self.config.incarnation);
    }

    /// Whether the applied entries prove that a candidate is not a voter. A candidate with a newer id is not excluded,
    /// because this replica may have missed its admission.
    pub(super) fn excludes(&self, node: NodeId, prepare: &Prepare) -> bool {
        let replica = prepare.ballot.replica;
        let is_old = |members: &Members| planted!(Bug::StrangersIgnored => true, else replica <= members.last);
        self.membership.known().is_some_and(is_old)
            && self.membership.applied_voter_id(node, prepare.incarnation) != Some(replica)
    }

    pub(super) fn is_witness(&self) -> bool {
        self.config.incarnation.is_witness()
    }

    /// The leader's node, as long as its heartbeats arrive.
    pub(super) fn leader_node(&self) -> Option<NodeId> {
        self.leader.map(|(node, _)| node)
    }

    /// The other nodes that may have chosen entries. The leader's is among them, because the applied members may be
    /// long gone.
    pub(super) fn others(&self) -> impl Iterator<Item = NodeId> + use<'_> {
        let mut nodes = self.membership.nodes();
        nodes.extend(self.leader_node());
        nodes.into_iter().filter(|node| *node != self.config.node)
    }

    /// Requests the chosen entries from `from` on.
    pub(super) fn fetch(&self, from: Slot) -> PaxosMessage {
        PaxosMessage::FetchChosen(FetchChosen { from, mark: self.mark })
    }

    /// The response to requests that require the leader.
    pub(super) fn not_leader(&self) -> Response {
        let why = if self.hint.no_quorum { RefusalReason::NoQuorum } else { RefusalReason::NotLeader };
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

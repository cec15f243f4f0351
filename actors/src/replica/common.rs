//! What all parts of a replica know. They only read it, and the dispatcher keeps it up to date.

use drachma_ledger::Genesis;
use drachma_ledger::lsm::{StorageTask, TaskPriority};
use drachma_protocol::ids::{Ballot, GroupId, Incarnation, NodeId, ReplicaId, Slot};
use drachma_protocol::log::lineage::LogMark;
use drachma_protocol::log::proof::ProofKey;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{RefusalReason, Refused, Response};
use drachma_protocol::message::paxos::{FetchChosen, Standing};
use drachma_protocol::model::Members;
use drachma_protocol::time::{Date, Span, Time};

use crate::paxos::membership::Membership;
use crate::role::local::Follow;
use crate::role::{Effect, Effects, Event, FreeSpace};

#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    pub node: NodeId,
    pub group: GroupId,
    /// The nodes of the group's first members, in the order of their replica ids.
    pub founders: Vec<NodeId>,
    /// Whether the creation of the cluster has [fixed their replicas](crate::bootstrap::first_members).
    pub has_fixed_founders: bool,
    /// The id of the group's replica on this node.
    pub incarnation: Incarnation,
    /// The initial state of the group.
    pub genesis: Genesis,
    /// A snapshot is taken after about this many bytes of applied entries.
    pub snapshot_every: u64,
    /// The number of parts of the ledger's large tables, a power of two.
    pub parts: usize,
    /// The highest [format version](drachma_protocol::format) that the node knows.
    pub supported_format: u8,
    /// A random number, which must differ at each start. It seeds the ledger's hash tables.
    pub seed: u64,
}

impl ReplicaConfig {
    /// Tells this process of the replica from earlier ones, whose disks may have held more.
    pub(super) fn process_nonce(&self) -> u64 {
        self.seed
    }
}

/// The replica's identity and surroundings.
#[derive(Clone, Debug)]
pub(super) struct Common {
    pub(super) config: ReplicaConfig,
    // Without it, the replica neither issues nor accepts proofs.
    pub(super) proof_key: Option<ProofKey>,
    // The members according to the applied entries, and this replica's own id, if it is a voter.
    pub(super) membership: Membership,
    pub(super) me: Option<ReplicaId>,
    pub(super) now: Time,
    // The last reported wall-clock time, and when it was reported. 1970 until the first report.
    date: Date,
    date_at: Time,
    pub(super) leader: Option<HeardLeader>,
    // This node's chosen entries, as of the beginning of this step.
    pub(super) mark: Option<LogMark>,
    pub(super) disk: FreeSpace,
    // Until when the group can do without this replica if its disk is exhausted.
    pub(super) dispensable_until: Time,
    // What this node's leader role knows about other leaders.
    pub(super) hint: Follow,
}

/// The sender of the last heartbeat, and what it said.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeardLeader {
    pub(super) node: NodeId,
    pub(super) ballot: Ballot,
    pub(super) chosen: Slot,
    pub(super) standing: Standing,
}

/// Everything that a handler may use besides the fields of its part.
pub(super) struct Context<'a> {
    pub(super) common: &'a Common,
    pub(super) effects: &'a mut Effects,
}

impl Common {
    pub(super) fn new(config: ReplicaConfig) -> Common {
        let membership = Membership::new(config.node, config.founders.clone());
        Common {
            proof_key: None,
            me: membership.applied_voter_id(config.node, config.incarnation),
            membership,
            now: Time(0),
            date: Date(0),
            date_at: Time(0),
            leader: None,
            mark: None,
            disk: FreeSpace::UNLIMITED,
            dispensable_until: Time(0),
            hint: Follow { leader: None, no_quorum: false },
            config,
        }
    }

    pub(super) fn with<'a>(&'a self, effects: &'a mut Effects) -> Context<'a> {
        Context { common: self, effects }
    }

    /// The current wall-clock time of the node.
    pub(super) fn clock(&self) -> Date {
        self.date + self.now.since(self.date_at)
    }

    pub(super) fn set_clock(&mut self, date: Date) {
        self.date = date;
        self.date_at = self.now;
    }

    pub(super) fn set_members(&mut self, members: Members) {
        self.membership.apply(members);
        self.me = self.membership.applied_voter_id(self.config.node, self.config.incarnation);
    }

    pub(super) fn is_witness(&self) -> bool {
        self.config.incarnation.is_witness()
    }

    /// The leader's node, as long as its heartbeats arrive.
    pub(super) fn leader_node(&self) -> Option<NodeId> {
        self.leader.map(|leader| leader.node)
    }

    /// The other nodes that may have chosen entries. The leader's is among them, because the applied members may be
    /// long gone.
    pub(super) fn others(&self) -> impl Iterator<Item = NodeId> + use<'_> {
        let mut nodes = self.membership.nodes();
        nodes.extend(self.leader_node());
        nodes.into_iter().filter(|node| *node != self.config.node)
    }

    /// Requests the chosen entries from `from` on, as many as fit `bytes`.
    pub(super) fn fetch(&self, from: Slot, bytes: u64) -> PaxosMessage {
        PaxosMessage::FetchChosen(FetchChosen { from, mark: self.mark, bytes })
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

    /// Asks for a turn if the time `wake` has come, and clears it.
    pub(super) fn wake_if_due(&mut self, wake: &mut Option<Time>) {
        if wake.take_if(|at| *at <= self.common.now).is_some() {
            self.effects.push(Effect::Continue);
        }
    }
}

/// Hands out all pending tasks on a history.
pub(super) fn run_tasks(next: impl FnMut() -> Option<StorageTask>, effects: &mut Effects) {
    for task in std::iter::from_fn(next) {
        match task.priority() {
            TaskPriority::Urgent => effects.trace(Event::Prefetch, String::new),
            TaskPriority::Normal => effects.trace(Event::Flush, String::new),
            TaskPriority::Background => effects.trace(Event::Compact, String::new),
            TaskPriority::Scan => effects.trace(Event::Scan, String::new),
            TaskPriority::Decode => {} // Two for most entries would drown the other events.
        }
        effects.push(Effect::RunTask(task));
    }
}

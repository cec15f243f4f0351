//! Messages between the roles of one group on one node. They are passed in memory, in order, and never cross the
//! network. Their content is volatile or already chosen, so they need no durability.

use std::sync::Arc;

use drachma_ledger::UnfinishedClosing;
use drachma_ledger::catalog::Catalog;
use drachma_ledger::output::{ClientOutput, CoordinatedTxn, InDoubt, TxnOutput};
use drachma_protocol::ids::{AccountId, Ballot, MoveId, NodeId, Origin, ReplicaId, ShardId, Slot};
use drachma_protocol::log::lineage::Lineage;
use drachma_protocol::log::record::RememberedAck;
use drachma_protocol::message::bundle::{BundleEnd, BundleVote};
use drachma_protocol::message::client::{RefusalReason, Refused};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::cut::CutCall;
use drachma_protocol::message::moves::{Departure, PieceRequest, PieceResponse};
use drachma_protocol::message::paxos::Prepare;
use drachma_protocol::model::{Grant, Members, Operation, Subject};
use drachma_protocol::placement::account_locations::MovedAccountList;
use drachma_protocol::placement::catalog::CatalogResult;
use drachma_protocol::placement::map::{Ownership, ShardMap};
use drachma_protocol::time::{Date, LogTime, Span};
use drachma_protocol::wire::codec::Nothing;

/// A message between the roles of one group on one node.
#[derive(Clone, Debug)]
pub enum LocalMessage {
    /// Replica to leader: a heartbeat of this leader has arrived.
    HeartbeatSeen(HeartbeatSeen),
    /// Replica to all other roles: the first entry of this node's own ballot is applied; start
    /// serving.
    Serve(Serve),
    /// Replica to leader: this replica has promised a candidate's ballot, or another node has asked for that again.
    Promised(Ballot),
    /// Replica to leader: the promise of its own ballot is not on disk yet, but the others may be asked already, with
    /// this request.
    EarlyPrepare(Prepare),
    /// Replica to leader: the members of the group, once they are known and whenever they change.
    Members(MembersApplied),
    /// Leader to all other roles: this node does not lead.
    Follow(Follow),
    /// Any other role to leader: append these commands to the log. Never refused by a serving
    /// leader, dropped by all others.
    Propose(Vec<Command>),
    /// Leader to replica: these reads are confirmed.
    Read(ConfirmedReads),
    /// Replica to leader: results of clients' commands.
    Answers(Vec<ClientOutput>),
    /// Replica to leader: progress of applying entries.
    Applied(ApplyProgress),
    /// Replica to coordinator, participant and mover: results of their commands.
    Events(Vec<TxnOutput>),
    /// Replica to leader: the other replicas' acknowledged lengths.
    Remembered(Vec<RememberedAck>),
    /// Replica to leader: the last leaders among the applied entries, before any other report of these entries.
    Lineage(Lineage),
    /// Replica to coordinator and mover: the owners of shards that have moved, according to the applied entries.
    Owners(Vec<Ownership>),
    /// Replica to coordinator: the moved accounts of the group's own shards, before the owners with their generations.
    MovedAccounts(Vec<MovedAccountList>),
    /// Replica to leader: whether it has just started, and other groups have yet to say what they remember of this one.
    AwaitsGroups(bool),
    /// Mover to leader: the shards that take every write from now on, sorted.
    OpenShards(Vec<ShardId>),
    /// Replica and leader to mover: the bytes that copies of shards may take on the fullest disk of the group.
    FreeSpace(u64),
    /// Leader to coordinator, participant and mover: which writes the group refuses. That ends when this node follows.
    Pressure(super::Shortage),
    /// Mover to replica: make the next piece of a stream.
    Pull(PieceRequest),
    /// Replica to mover: the piece.
    Pulled(PieceResponse),
    /// Mover to replica: no more pieces of this move are needed.
    Release(MoveId),
    /// Leader to replica: a majority of the voters has lost the end of its log, so no leader can be elected.
    TailsLost(Nothing),
    /// Replica to placer: the catalog, just before `Serve` and after each change.
    Catalog(CatalogApplied),
    /// Replica to mover: all unfinished closings that the group stores, after `Serve` if there are any, and after each
    /// change.
    Closings(Vec<UnfinishedClosing>),
}

macro_rules! kinds {
    ($($variant:ident),+) => {
        impl LocalMessage {
            /// Every variant's name.
            pub const KINDS: &'static [&'static str] = &[$(stringify!($variant)),+];

            pub fn kind(&self) -> &'static str {
                match self { $(LocalMessage::$variant(_) => stringify!($variant)),+ }
            }
        }
    };
}
kinds!(
    HeartbeatSeen,
    Serve,
    Promised,
    EarlyPrepare,
    Members,
    Follow,
    Propose,
    Read,
    Answers,
    Applied,
    Events,
    Remembered,
    Lineage,
    Owners,
    MovedAccounts,
    AwaitsGroups,
    OpenShards,
    FreeSpace,
    Pressure,
    Pull,
    Pulled,
    Release,
    TailsLost,
    Catalog,
    Closings
);

#[derive(Clone, Debug)]
pub struct HeartbeatSeen {
    pub ballot: Ballot,
    pub node: NodeId,
    /// The order in which replicas should campaign if the leader fails.
    pub succession: Vec<ReplicaId>,
}

#[derive(Clone, Debug)]
pub struct MembersApplied {
    /// The members, according to the applied entries.
    pub members: Members,
    /// The ballot of the last leader whose first entry is applied.
    pub leader: Ballot,
    pub applied: Slot,
}

/// The first entry of this node's own ballot is applied.
#[derive(Clone, Debug)]
pub struct Serve {
    pub ballot: Ballot,
    pub time: LogTime,
    pub date: Date,
    pub format_version: u8,
    /// The shard map according to the log: exact for the shards of this group.
    pub map: ShardMap,
    /// For the coordinator: transactions that the group coordinates.
    pub coordinated: Vec<CoordinatedTxn>,
    /// For the participant: transactions in doubt here that other groups decide.
    pub in_doubt: Vec<InDoubt>,
    /// For the participant: this group's votes on the bundles that are open here.
    pub bundle_votes: Vec<BundleVote>,
    /// For the coordinator: the ends of this group's bundles that their targets may lack.
    pub bundle_ends: Vec<BundleEnd>,
    /// For the mover: the moves of which this group is the source.
    pub departures: Vec<Departure>,
}

/// The placement group's state.
#[derive(Clone, Debug)]
pub struct CatalogApplied {
    /// The catalog, according to the applied entries.
    pub catalog: Arc<Catalog>,
    pub date: Date,
    /// The results of the commands applied since the last such message, by their numbers.
    pub results: Vec<(u64, CatalogResult)>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Follow {
    /// The node that may lead.
    pub leader: Option<NodeId>,
    /// Whether this node looked for a quorum and found none.
    pub no_quorum: bool,
}

impl Follow {
    /// The response to a request that needs the leader.
    pub(crate) fn refusal(&self) -> Refused {
        let why = if self.no_quorum { RefusalReason::NoQuorum } else { RefusalReason::NotLeader };
        Refused { why, leader: self.leader, after: Span(0) }
    }
}

/// A read of one account that waits for its response.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReadTicket {
    pub origin: Origin,
    pub account: AccountId,
    /// How long it may wait.
    pub deadline: Span,
    pub by: Grant,
}

/// A read of several keys and accounts that waits for its response.
#[derive(Clone, Debug, PartialEq)]
pub struct QueryTicket {
    pub origin: Origin,
    pub operations: Arc<[Operation]>,
    /// How long it may wait.
    pub deadline: Span,
    pub by: Grant,
}

/// A question about a cut that waits for its answer.
#[derive(Clone, Debug, PartialEq)]
pub struct CutTicket {
    pub origin: Origin,
    /// The question, and how long it may wait.
    pub call: CutCall,
    /// The date of the leader's next entry when the question arrived. An idle group's own date is older.
    pub today: Date,
    pub by: Grant,
}

/// A read that waits until a position of the log is applied.
#[derive(Clone, Debug, PartialEq)]
pub enum PendingRead {
    /// One account: then also waits until nothing there is in doubt.
    Account(ReadTicket),
    /// Several keys and accounts: answered at once, possibly with "in doubt".
    Query(QueryTicket),
    /// A request about a cut: then also waits for the group's watermark.
    Cut(Box<CutTicket>),
}

impl PendingRead {
    pub fn by(&self) -> &Grant {
        match self {
            PendingRead::Account(ticket) => &ticket.by,
            PendingRead::Query(ticket) => &ticket.by,
            PendingRead::Cut(ticket) => &ticket.by,
        }
    }

    /// The first account or key that it reads.
    pub fn subject(&self) -> Option<Subject<'_>> {
        match self {
            PendingRead::Account(ticket) => Some(Subject::Account(ticket.account)),
            PendingRead::Query(ticket) => ticket.operations.first()?.subjects()[0],
            PendingRead::Cut(_) => None,
        }
    }

    pub fn origin(&self) -> Origin {
        match self {
            PendingRead::Account(ticket) => ticket.origin,
            PendingRead::Query(ticket) => ticket.origin,
            PendingRead::Cut(ticket) => ticket.origin,
        }
    }
}

/// Reads that arrived before the leader was confirmed.
#[derive(Clone, Debug)]
pub struct ConfirmedReads {
    /// The chosen length when the last of them arrived: they must wait until it is applied.
    pub at: Slot,
    pub reads: Vec<PendingRead>,
}

/// The size in bytes from which a serving replica tells its leader when it has applied an entry.
pub const LARGE_ENTRY: usize = 16 * 1024;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ApplyProgress {
    pub applied: Slot,
    pub chosen: Slot,
    /// The ballot of the last leader whose first entry is applied.
    pub leader: Ballot,
    pub time: LogTime,
    /// The log time at which the next waiting operation expires. Log time only advances with entries, so the leader
    /// must propose one then.
    pub expiry: Option<LogTime>,
    /// The date at which the next pending transfer expires. This requires an entry, too.
    pub due: Option<Date>,
    /// Whether the replica lags so far behind in applying chosen entries that new ones would only wait.
    pub lags: bool,
    /// Set while an entry waits for pages of the history: the number of storage tasks finished so far.
    pub awaits: Option<u64>,
}

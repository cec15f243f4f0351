//! Operator requests to a node. Responses come from applied state, which may lag on a follower.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{AccountId, Attempt, Ballot, Epoch, GroupId, NodeId, ReplicaId, ShardId, Slot, TxnId};
use crate::log::claim::Claims;
use crate::log::lineage::Lineage;
use crate::log::proof::MarkProof;
use crate::message::access::{AccessCall, AccessPage, AccessRefusal, DenyCall, SetAccessCall};
use crate::message::activity::{ActivityCall, ActivityPage};
use crate::message::command::Capacity;
use crate::message::damage::DamageStatus;
use crate::message::erasure::{ErasureStatus, RetentionStatus};
use crate::message::faults::{FaultsCall, FaultsDone};
use crate::message::health::ProblemsPage;
use crate::message::load::{Measurement, NodeReport};
use crate::message::members::{
    ClaimsCall, CloseDone, ClusterCall, ClusterDone, ClusterPage, FinalizeUpgradeCall, FinalizeUpgradeDone,
    FollowerStatus, MembersCall, MembersDone,
};
use crate::message::memory::{HoldsStatus, LedgersStatus, MemoryStatus};
use crate::message::moves::{CancelReason, MoveOrder, OrderResult};
use crate::message::placer::{
    CatalogCall, CatalogDone, EventCall, EventPage, EventsCall, EventsPage, PlacementCall, PlacementPage,
};
use crate::model::{Account, Action, Key, KeyEntry, Members, Outcome, PostedTransfer, UserName};
use crate::placement::cluster::ClusterOrder;
use crate::time::{Date, Span};
use crate::wire::codec::{wire_enum, wire_tags};
use crate::wire::tolerant::{strict, strict_field, tolerant};

mod shards;

pub use shards::{
    AccountLocation, AccountMoveStatus, AccountOrderCall, AccountOrderPage, AccountOrderStatus, LocateAccountsCall,
    LocateAccountsPage, MoveAccountsCall, MoveCall, MoveDone, MovePhase, MoveStatus, MovedAccountsCall,
    MovedAccountsPage, MovesPage, RunningClosing, ShardStatus, ShardsPage, StuckClosing,
};

/// An operator's request. Goes to a group, except where noted.
#[derive(Clone, Debug, PartialEq)]
pub enum OperatorCall {
    LeaderStatus(NoArguments),
    ReplicaStatus(NoArguments),
    /// Counters and actors of the node. To [`GroupId::NONE`].
    NodeStatus(NoArguments),
    Accounts(AccountsCall),
    /// A page of posted transfers, in the order of posting.
    Posted(PageCall),
    /// A digest of a range of posted transfers.
    PostedDigest(PageCall),
    /// A page of the log, with the chosen entries.
    Log(PageCall),
    InDoubt(NoArguments),
    Totals(NoArguments),
    /// The outcomes of ids, as this replica knows them.
    Outcomes(OutcomesCall),
    /// Rates and latencies since the previous such request. To [`GroupId::NONE`].
    Performance(NoArguments),
    /// Hand leadership over to another node. Only for the leader; other nodes refuse it, as they do commands.
    LeaderHandover(LeaderHandoverCall),
    Keys(KeysCall),
    /// Admit the new data directory of a node that has lost its old one. Only for the leader; other nodes refuse it, as
    /// they do commands.
    ReplaceDisk(ReplaceDiskCall),
    /// Begin or end fault injection. To [`GroupId::NONE`].
    Faults(FaultsCall),
    /// The cluster's bootstrap configuration. To [`GroupId::NONE`].
    Bootstrap(NoArguments),
    /// The shards of a group, according to this replica.
    Shards(NoArguments),
    /// Start, pause or cancel the move of a shard. Only for the leader of its owner.
    Move(MoveCall),
    /// The moves of which a group is the source. Only for the leader.
    Moves(NoArguments),
    /// Change the members of a group. Only for the leader.
    ChangeMembers(MembersCall),
    /// The node's cluster map. To [`GroupId::NONE`].
    Cluster(NoArguments),
    /// Add or remove a node, or bootstrap a group. To [`GroupId::NONE`].
    ChangeCluster(ClusterCall),
    /// End a group that has given away all its shards. Only for the leader.
    Close(NoArguments),
    /// Everything on the node that needs an operator. To [`GroupId::NONE`].
    Problems(NoArguments),
    /// Claim that the group has chosen some entries, or dismiss such claims. To each of its voters.
    Claims(ClaimsCall),
    /// End the quarantine of this node's replica.
    Resume(NoArguments),
    /// Submit or control an event, or change settings or marks. Only for the leader of the placement group, like the
    /// next three.
    Catalog(CatalogCall),
    /// The events, without their steps.
    Events(EventsCall),
    /// One event with its steps.
    Event(EventCall),
    /// The settings, the marks and a configuration.
    Placement(PlacementCall),
    /// The node's load report, which covers the time since the previous such request. To [`GroupId::NONE`].
    Load(NoArguments),
    /// A replica's part of it. Only for the leader.
    Measure(NoArguments),
    /// The node's outcomes and latencies in the last minutes. To [`GroupId::NONE`].
    Activity(ActivityCall),
    /// Start, pause or cancel a move of accounts. Only for the leader of their group.
    MoveAccounts(MoveAccountsCall),
    /// The state of an order for accounts, with those that were skipped, according to a replica of the source.
    AccountOrder(AccountOrderCall),
    /// A page of the moved accounts of a group's shards.
    MovedAccounts(MovedAccountsCall),
    /// Where some accounts are in a group, and whether they can move.
    LocateAccounts(LocateAccountsCall),
    /// Finalize a group's upgrade to the next format version. Only for the leader.
    FinalizeUpgrade(FinalizeUpgradeCall),
    /// The node's access list. To [`GroupId::NONE`].
    Access(AccessCall),
    /// Replace the access list. Only for the leader of the placement group.
    SetAccess(SetAccessCall),
    /// Refuse a token or certificate on this node. To [`GroupId::NONE`].
    Deny(DenyCall),
}
wire_enum!(OperatorCall {
    1 => LeaderStatus, 2 => ReplicaStatus, 3 => NodeStatus, 4 => Accounts, 5 => Posted, 6 => PostedDigest, 7 => Log,
    8 => InDoubt, 9 => Totals, 10 => Outcomes, 11 => Performance, 12 => LeaderHandover, 13 => Keys, 14 => ReplaceDisk,
    15 => Faults, 16 => Bootstrap, 17 => Shards, 18 => Move, 19 => Moves, 20 => ChangeMembers, 21 => Cluster,
    22 => ChangeCluster, 23 => Close, 24 => Problems, 25 => Claims, 26 => Resume,
    28 => Catalog, 29 => Events, 30 => Event, 31 => Placement,
    40 => Load, 41 => Measure, 42 => Activity,
    50 => MoveAccounts, 51 => AccountOrder, 52 => MovedAccounts, 53 => LocateAccounts,
    61 => FinalizeUpgrade, 70 => Access, 71 => SetAccess, 72 => Deny,
});

impl OperatorCall {
    /// Whether it changes the cluster, instead of reading.
    pub fn is_change(&self) -> bool {
        use OperatorCall::{ChangeCluster, ChangeMembers, Close, Faults, LeaderHandover, Move, ReplaceDisk, Resume};
        matches!(
            self,
            LeaderHandover(_)
                | ReplaceDisk(_)
                | Faults(_)
                | Move(_)
                | ChangeMembers(_)
                | ChangeCluster(_)
                | Close(_)
                | OperatorCall::Claims(_)
                | OperatorCall::Catalog(_)
                | OperatorCall::MoveAccounts(_)
                | OperatorCall::FinalizeUpgrade(_)
                | OperatorCall::SetAccess(_)
                | OperatorCall::Deny(_)
                | Resume(_)
        )
    }

    /// Whether the permission `backup` suffices. Without `operate`, a replica only accepts a claim that has its proof.
    pub fn is_open_to_backups(&self) -> bool {
        matches!(self, OperatorCall::ReplicaStatus(_) | OperatorCall::Claims(_))
    }

    /// Whether a caller with the certificate of this node may make it. A node only changes what concerns itself:
    /// otherwise any join file could make its holder a member of every group.
    pub fn is_open_to(&self, node: NodeId) -> bool {
        match self {
            OperatorCall::ChangeCluster(ClusterCall { order: ClusterOrder::Join((joining, ..)) }) => *joining == node,
            OperatorCall::ReplaceDisk(call) => call.node == node,
            call => !call.is_change(),
        }
    }
}

/// Each variant answers the [`OperatorCall`] of the same name.
#[derive(Clone, Debug, PartialEq)]
pub enum OperatorAnswer {
    LeaderStatus(LeaderStatus),
    ReplicaStatus(Box<ReplicaStatus>),
    NodeStatus(NodeStatus),
    Accounts(AccountsPage),
    Posted(PostedPage),
    PostedDigest(PostedDigest),
    Log(LogPage),
    InDoubt(InDoubtPage),
    Totals(Totals),
    Outcomes(OutcomesPage),
    Performance(Performance),
    LeaderHandover(LeaderHandoverDone),
    Keys(KeysPage),
    ReplaceDisk(ReplaceDiskDone),
    Faults(FaultsDone),
    Bootstrap(BootstrapInfo),
    Shards(ShardsPage),
    Move(MoveDone),
    Moves(MovesPage),
    ChangeMembers(MembersDone),
    Cluster(ClusterPage),
    ChangeCluster(ClusterDone),
    Close(CloseDone),
    Problems(ProblemsPage),
    Claims(NoArguments),
    Resume(NoArguments),
    Catalog(CatalogDone),
    Events(EventsPage),
    Event(EventPage),
    Placement(Box<PlacementPage>),
    Load(NodeReport),
    Measure(Measurement),
    Activity(ActivityPage),
    MoveAccounts(MoveDone),
    AccountOrder(AccountOrderPage),
    MovedAccounts(MovedAccountsPage),
    LocateAccounts(LocateAccountsPage),
    FinalizeUpgrade(FinalizeUpgradeDone),
    /// To [`OperatorCall::Access`] and [`OperatorCall::Deny`].
    Access(AccessPage),
    /// To [`OperatorCall::SetAccess`] and [`OperatorCall::Deny`], if they are refused.
    AccessRefused(AccessRefusal),
}
wire_enum!(OperatorAnswer {
    1 => LeaderStatus, 2 => ReplicaStatus, 3 => NodeStatus, 4 => Accounts, 5 => Posted, 6 => PostedDigest, 7 => Log,
    8 => InDoubt, 9 => Totals, 10 => Outcomes, 11 => Performance, 12 => LeaderHandover, 13 => Keys, 14 => ReplaceDisk,
    15 => Faults, 16 => Bootstrap, 17 => Shards, 18 => Move, 19 => Moves, 20 => ChangeMembers, 21 => Cluster,
    22 => ChangeCluster, 23 => Close, 24 => Problems, 25 => Claims, 26 => Resume,
    28 => Catalog, 29 => Events, 30 => Event, 31 => Placement,
    40 => Load, 41 => Measure, 42 => Activity,
    50 => MoveAccounts, 51 => AccountOrder, 52 => MovedAccounts, 53 => LocateAccounts,
    61 => FinalizeUpgrade, 70 => Access, 71 => AccessRefused,
});

strict_field!(LeaderPhase, LeaderHandoverResult, ReplaceDiskResult, MoveOrder, OrderResult, MovePhase, CancelReason);
tolerant! {
    NoArguments, AccountsCall, PageCall, OutcomesCall, LeaderHandoverCall, KeysCall, ReplaceDiskCall, LeaderStatus,
    ReplicaStatus, NodeStatus, AccountsPage, PostedPage, PostedDigest, LogPage, InDoubtPage, Totals, OutcomesPage,
    Performance, LeaderHandoverDone, KeysPage, ReplaceDiskDone, BootstrapInfo, ShardsPage, MoveCall, MoveDone,
    MovesPage, MoveAccountsCall, AccountOrderCall, AccountOrderPage, MovedAccountsCall, MovedAccountsPage,
    LocateAccountsCall, LocateAccountsPage,
}

/// The argument of calls that have none yet.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NoArguments {}

/// The configuration with which the cluster was bootstrapped, and the settings that a joining node needs.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct BootstrapInfo {
    /// The immutable part of the configuration.
    pub configuration: String,
    /// The node's whole configuration, from which a joining node without one takes its timers and limits.
    #[serde(default)]
    pub settings: String,
    /// The access list in force, for a joining node. Empty without TLS, and unless the caller has a node's certificate.
    #[serde(default)]
    pub access: String,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct KeysCall {
    /// The shard at which to continue. Pages go through the shards in ascending order.
    pub shard: ShardId,
    /// The key of that shard at which to continue; `None` for its first.
    #[serde(with = "strict")]
    pub from: Option<Key>,
    /// Maximum number of rows.
    pub limit: u32,
}

/// A page of keys, by shard, then key. There may be a next page even if this one has fewer rows than the limit.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct KeysPage {
    #[serde(with = "strict")]
    pub rows: Vec<(Key, KeyEntry)>,
    /// The start of the next page.
    #[serde(with = "strict")]
    pub next: Option<(ShardId, Key)>,
    /// The replica's applied length.
    pub applied: Slot,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum LeaderPhase {
    /// Follows a leader, or waits for one.
    Following,
    /// Asks whether others have lost the leader, too.
    PreVote,
    /// Runs phase 1.
    Candidate,
    /// Leads, but its first entry is not applied yet.
    Leading,
    /// Leads and serves.
    Serving,
}
wire_tags!(LeaderPhase { 1 => Following, 2 => PreVote, 3 => Candidate, 4 => Leading, 5 => Serving });

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LeaderStatus {
    pub phase: LeaderPhase,
    /// The highest known ballot.
    pub ballot: Ballot,
    /// The current leader, as far as known.
    pub leader: Option<NodeId>,
    /// Whether it looked for a quorum and found none.
    pub no_quorum: bool,
    /// Commands waiting to be proposed.
    pub waiting: u64,
    /// Entries proposed but not chosen yet.
    pub in_flight: u64,
    /// Elections that this node has started because it found no leader.
    pub elections: u64,
    /// The leader's view of the date; `None` on other nodes.
    #[serde(default)]
    pub clocks: Option<Box<ClocksStatus>>,
    /// On the leader: nodes whose state differs from the others'. The group stops writing while there are any.
    #[serde(default)]
    pub differ: Vec<NodeId>,
    /// The members, according to the entries applied on this node; `None` before the first one, and on a witness.
    #[serde(default)]
    pub members: Option<Box<Members>>,
    /// On the leader: all replicas of the group, including its own.
    #[serde(default)]
    pub followers: Vec<FollowerStatus>,
    /// Nodes whose logs have chosen entries that this node's log lacks, and cannot get. They do not count.
    #[serde(default)]
    pub forked: Vec<NodeId>,
    /// How often this node has asked the others whether they have lost the leader, too.
    #[serde(default)]
    pub pre_votes: u64,
    /// Voters that this node has found on old copies of their disks, and that no leader has dismissed yet. If they were
    /// a majority and the group has continued, they stay listed for a day.
    #[serde(default)]
    pub old_copies: Vec<NodeId>,
    #[serde(default)]
    pub latency: Box<LatencyStatus>,
}

/// The round trips from a replica to the others, and a leader's conclusion from them.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct LatencyStatus {
    /// The links to the voters that respond; on the leader also to the other replicas.
    pub links: Vec<LinkStatus>,
    /// On the leader: the voters that should not lead, because they are slow or outside the preferred zones.
    pub avoided: Vec<NodeId>,
}

/// The round trip to another replica. It includes the time that both processes wait for a processor.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LinkStatus {
    pub node: NodeId,
    /// The recent average.
    pub round_trip: Span,
    /// The shortest round trip of about the last day.
    pub usual: Span,
    /// Whether round trips keep taking much longer than usual.
    pub is_slow: bool,
}

/// The date of a group, and the wall clocks of its members.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClocksStatus {
    /// The date that the next entry would have; 0 if the leader knows of no agreed date.
    pub date: Date,
    /// Whether a majority of the clocks agrees. If not, only the leader's monotonic clock advances the date.
    pub agree: bool,
    /// All clocks that reported recently.
    pub clocks: Vec<ClockStatus>,
}

impl LeaderStatus {
    /// A message that says why the group refuses writes, if it has never had an agreed date.
    pub fn lack_of_date(&self) -> Option<String> {
        let status = self.clocks.as_ref().filter(|status| self.phase == LeaderPhase::Serving && status.date.0 == 0)?;
        let clocks = match &status.clocks[..] {
            [] | [_] => "too few nodes respond within two seconds".to_owned(),
            all => describe_clocks(all.iter()),
        };
        Some(format!("refuses writes, because its clocks have never agreed: {clocks}"))
    }
}

impl ClocksStatus {
    /// Names the clocks that are wrong by more than a second, for people; `None` if all is well.
    pub fn fault(&self) -> Option<String> {
        let wrong = describe_clocks(self.clocks.iter().filter(|clock| clock.ahead.unsigned_abs() > 1_000_000));
        match (self.agree, wrong.is_empty()) {
            (true, true) => None,
            (true, false) => Some(format!("wrong clock: {wrong}")),
            (false, true) => Some("clocks disagree".to_owned()),
            (false, false) => Some(format!("clocks disagree: {wrong}")),
        }
    }
}

fn describe_clocks<'a>(clocks: impl Iterator<Item = &'a ClockStatus>) -> String {
    clocks.map(|clock| format!("{} {:+.1} s", clock.node, clock.ahead as f64 / 1e6)).collect::<Vec<_>>().join(", ")
}

/// The wall clock of a member's node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClockStatus {
    pub node: NodeId,
    /// How far it is ahead of the group's date, or else of the median clock, in microseconds.
    pub ahead: i64,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ReplicaStatus {
    /// Its promised ballot.
    pub promise: Ballot,
    /// The ballot under which its log was last accepted.
    pub accepted: Ballot,
    pub length: Slot,
    /// The length of the prefix of its log that it knows to be chosen.
    pub chosen: Slot,
    /// The length of the prefix that it has applied to its state.
    pub applied: Slot,
    /// Whether its log may be truncated; if so, it does not vote.
    pub maybe_truncated: bool,
    /// Whether it is not a voter of the group, as far as it knows. A witness does not know the members, and learns this
    /// from its leader.
    pub foreign: bool,
    /// The memory limits of the group.
    pub capacity: Box<Capacity>,
    /// The memory used here.
    pub used: Box<Capacity>,
    /// The chosen length according to the leader's last heartbeat; `None` if there was none since the node started.
    #[serde(default)]
    pub announced: Option<Slot>,
    /// Whether it is a witness, which applies nothing.
    #[serde(default)]
    pub witness: bool,
    /// The position of the first entry in its log.
    #[serde(default)]
    pub start: Slot,
    #[serde(default)]
    pub read_only: bool,
    /// The bytes of disk space that it lacks to continue copying its group; 0 if it has enough, or needs no copy.
    #[serde(default)]
    pub lacks_space: u64,
    /// The claims about its group that are open or dismissed.
    #[serde(default)]
    pub claims: Box<Claims>,
    /// The last leaders among its applied entries.
    #[serde(default)]
    pub lineage: Box<Lineage>,
    /// The slot of an entry that panics, if the replica is quarantined: it accepts entries, but applies none from there
    /// on.
    #[serde(default)]
    pub quarantined: Option<Slot>,
    /// Its disk space, and the work on its history.
    #[serde(default)]
    pub history: Box<HistoryStatus>,
    /// The highest format version that its node knows. It abstains while its group has a higher one.
    #[serde(default)]
    pub supported_format: u8,
    /// The format version of the snapshot at which its log begins. A witness has none, and repeats `supported_format`.
    #[serde(default)]
    pub snapshot_format: u8,
    /// The damage of its history, its snapshot and its entries.
    #[serde(default)]
    pub damage: Box<DamageStatus>,
    /// Whether it has no state to serve from, until its peers have sent a snapshot or entries.
    #[serde(default)]
    pub is_restoring: bool,
    /// Its open holds. `capacity` and `used` leave them out, because older programs decode those strictly.
    #[serde(default)]
    pub holds: Box<HoldsStatus>,
    /// Its old values of keys.
    #[serde(default)]
    pub retention: Box<RetentionStatus>,
    /// Proves its applied entries, up to the last write, to an old copy of its data directory.
    #[serde(default)]
    pub proof: Option<Box<MarkProof>>,
    #[serde(default)]
    pub ledgers: Box<LedgersStatus>,
    /// Whether it can accept its leader's next entries: its log is the leader's, and it need not copy a snapshot first.
    #[serde(default)]
    pub is_accepting: bool,
    /// Whether the last heartbeat said that the leader counts this process as a voter.
    #[serde(default)]
    pub is_counted: bool,
}

impl ReplicaStatus {
    /// Whether it takes part in its group's majorities, as of the last heartbeat.
    pub fn is_voting(&self) -> bool {
        self.is_accepting && self.is_counted
    }
}

/// A replica's disk space, and the work on its history.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct HistoryStatus {
    /// The bytes of its history files, its snapshot, and its entries since. The snapshot's size is estimated until the
    /// replica has written one since it started.
    pub disk_bytes: u64,
    /// The rows that it has read for moves since it started.
    pub rows_read: u64,
    /// Whether garbage collection has yet to free disk space after a move.
    pub is_collecting_garbage: bool,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NodeStatus {
    pub node: NodeId,
    /// The id that the operating system has given its process.
    pub process: u32,
    /// Microseconds since it started.
    pub uptime: u64,
    /// All role actors, with their queue lengths.
    pub actors: Vec<ActorStatus>,
    /// All counters, by name.
    pub counters: Vec<Counter>,
    /// The version of its program, such as `0.4.0`.
    #[serde(default)]
    pub version: String,
    /// The highest format version that it knows.
    #[serde(default)]
    pub supported_format: u8,
    #[serde(default)]
    pub memory: Box<MemoryStatus>,
    /// How far it has erased; `None` without `key_change_seconds`, and in its first seconds.
    #[serde(default)]
    pub erasure: Option<Box<ErasureStatus>>,
    /// Whether its program is a debug build, which is several times slower.
    #[serde(default)]
    pub is_debug_build: bool,
    /// The average duration of its log's latest syncs; `None` before the first.
    #[serde(default)]
    pub sync_time: Option<Span>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ActorStatus {
    /// The group; [`GroupId::NONE`] for the gateway, which belongs to the node.
    pub group: GroupId,
    /// `replica`, `leader`, `coordinator`, `participant`, `mover`, `placer`, `gateway`.
    pub role: String,
    /// Messages waiting in its mailbox.
    pub depth: u64,
    /// Messages handled so far.
    pub handled: u64,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Counter {
    pub name: String,
    pub value: u64,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AccountsCall {
    /// The first position, in the order of creation, from 0.
    pub from: u64,
    /// Maximum number of rows.
    pub limit: u32,
    /// Whether to return only accounts that have changed since they were opened.
    pub changed: bool,
    /// Whether to include the shards' reserved accounts.
    pub reserved: bool,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AccountsPage {
    #[serde(with = "strict")]
    pub accounts: Vec<Account>,
    /// The start of the next page; `None` at the end.
    pub next: Option<u64>,
    /// The applied length of the log at that time.
    pub applied: Slot,
}

/// A range of positions.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct PageCall {
    /// The first position, from 0.
    pub from: u64,
    /// Maximum number of rows.
    pub limit: u32,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct PostedPage {
    /// The transfers in the order of posting, with their sides in the group's present shards. Rows without such a side
    /// are left out, so a page may be short or empty.
    #[serde(with = "strict")]
    pub rows: Vec<PostedTransfer>,
    /// The number of positions, including those of rows that are left out.
    pub total: u64,
    /// The applied length of the log at that time.
    pub applied: Slot,
    /// The user of each transfer.
    #[serde(default, with = "strict")]
    pub by: Vec<Option<UserName>>,
    /// The position at which the next page begins.
    #[serde(default)]
    pub next: u64,
    /// Changes whenever a shard or an account moves to or from the group. Pages with different epochs do not belong
    /// together.
    #[serde(default)]
    pub epoch: Epoch,
}

/// A digest of a range of posted transfers.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct PostedDigest {
    /// The digest of the rows that count in the range, in order. Replicas with the same epoch have the same.
    #[serde(with = "strict")]
    pub digest: u128,
    /// The number of positions in the range on this replica.
    pub rows: u64,
    /// The number of all posted transfers.
    pub total: u64,
    /// The applied length of the log at that time.
    pub applied: Slot,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LogPage {
    /// The position of the first entry.
    pub from: Slot,
    /// The chosen entries.
    #[serde(with = "strict")]
    pub entries: Vec<Bytes>,
    pub chosen: Slot,
}

/// Maximum size of all actions in an [`InDoubtPage`], in bytes.
pub const IN_DOUBT_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct InDoubtPage {
    /// At most 1,000 of them, the oldest first.
    pub rows: Vec<InDoubtRow>,
    /// The number of all transactions in doubt.
    pub total: u64,
    /// The number of queued operations.
    pub waiting: u64,
    /// The group's date after the last entry.
    pub date: Date,
    /// The accounts and keys at which the most operations wait, the busiest first; at most [`CONTENDED_LIMIT`].
    #[serde(default)]
    pub contended: Vec<Contended>,
}

/// Maximum number of accounts and keys in [`InDoubtPage::contended`].
pub const CONTENDED_LIMIT: usize = 5;

/// An account or a key at which operations wait.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Contended {
    /// Such as `account 7` or `key stock/12`.
    pub subject: String,
    /// The number of operations that it blocks.
    pub waiting: u64,
}

impl Contended {
    /// Its account; `None` for a key.
    pub fn account(&self) -> Option<AccountId> {
        self.subject.strip_prefix("account ")?.parse().ok().map(AccountId)
    }
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct InDoubtRow {
    pub txn: TxnId,
    /// The attempt; its home decides.
    pub attempt: Attempt,
    /// The date since which it has been in doubt.
    pub since: Date,
    /// Whether it is still waiting to be prepared. Otherwise it has voted yes.
    pub waiting: bool,
    /// The groups that take part, the home first.
    #[serde(default)]
    pub groups: Vec<GroupId>,
    /// What it does; only for the first 100 rows, as far as they fit [`IN_DOUBT_BYTES`].
    #[serde(default, with = "strict")]
    pub action: Option<Action>,
}

/// The totals of a replica at one position of the log. All replicas have the same at the same position.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Totals {
    pub applied: Slot,
    /// An order-independent digest of the whole replicated state.
    #[serde(with = "strict")]
    pub digest: u128,
    /// The number of accounts, including reserved ones.
    pub accounts: u64,
    /// The number of reserved accounts with transfers since they were opened: always 0.
    pub reserved_moved: u64,
    pub posted: u64,
    pub keys: u64,
    /// The size of all keys and values in bytes.
    pub key_bytes: u64,
    /// How often an id was recorded, or has arrived with its account.
    pub ids: u64,
    pub in_doubt: u64,
    /// The number of coordinated transactions whose records still exist.
    pub coordinated: u64,
    /// The number of queued operations.
    pub waiting: u64,
    pub ledgers: Vec<LedgerTotals>,
    /// Changes whenever a shard or an account moves to or from the group.
    pub epoch: Epoch,
}

/// The sums of one ledger in one group, modulo 2^128. Debits less credits equal the amount sent less the amount
/// received.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct LedgerTotals {
    pub ledger: u32,
    /// The sum of all debits posted, recomputed from the accounts.
    #[serde(with = "strict")]
    pub debits: u128,
    /// The sum of all credits posted, recomputed from the accounts.
    #[serde(with = "strict")]
    pub credits: u128,
    /// The amount sent to other groups.
    #[serde(with = "strict")]
    pub sent: u128,
    /// The amount received from other groups.
    #[serde(with = "strict")]
    pub received: u128,
    /// The sum of all debits pending, recomputed from the accounts.
    #[serde(with = "strict")]
    pub debits_pending: u128,
    /// The sum of all credits pending, recomputed from the accounts.
    #[serde(with = "strict")]
    pub credits_pending: u128,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct OutcomesCall {
    /// At most 8,190.
    pub ids: Vec<TxnId>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct OutcomesPage {
    /// One for each id, in the order of the request.
    #[serde(with = "strict")]
    pub outcomes: Vec<Option<Outcome>>,
    /// The applied length of the log at that time.
    pub applied: Slot,
    /// The user of each outcome.
    #[serde(default, with = "strict")]
    pub by: Vec<Option<UserName>>,
}

/// Rates and latencies since the previous such request.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Performance {
    /// The length of that period in microseconds.
    pub window: u64,
    /// Figures for each kind of request.
    pub kinds: Vec<KindPerformance>,
}

/// Figures for one kind of request.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct KindPerformance {
    /// `transfer`, `transact`, `balance` and so on.
    pub kind: String,
    /// Answered requests.
    pub count: u64,
    pub refused: u64,
    /// The median latency in microseconds.
    pub p50: u64,
    /// The 99th percentile of the latency in microseconds.
    pub p99: u64,
    /// The maximum latency in microseconds.
    pub max: u64,
}

/// Hands the leadership of a group over to another node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LeaderHandoverCall {
    /// The new leader; `None` for the most up-to-date follower.
    #[serde(default)]
    pub target: Option<NodeId>,
}

/// The result of a leader's handover. Except for `Moved`, the previous leader continues, unless a newer one was
/// elected.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum LeaderHandoverResult {
    /// Another node leads: see [`LeaderHandoverDone::leader`].
    Moved,
    /// The target leads already.
    Already,
    /// The target is not a voter of the group, or only a witness.
    NotMember,
    /// The target cannot be reached; or, without a target, no follower is suitable.
    Down,
    /// The target's log is too far behind, or did not catch up in time.
    Lagging,
    /// The target was up to date and started its election, but did not win in time.
    NotTaken,
    /// Another handover is in progress.
    Busy,
}
wire_tags!(LeaderHandoverResult {
    1 => Moved, 2 => Already, 3 => NotMember, 4 => Down, 5 => Lagging, 6 => NotTaken, 7 => Busy,
});

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LeaderHandoverDone {
    pub end: LeaderHandoverResult,
    /// The current leader, as far as the responding node knows.
    pub leader: NodeId,
    pub ballot: Ballot,
}

/// Makes the new data directory of a node a member of the group, in place of the old one. The promises and entries of
/// the old directory are lost, so it must never be used again.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ReplaceDiskCall {
    /// The node with the new directory.
    pub node: NodeId,
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum ReplaceDiskResult {
    /// The node's directory is now a member, and enough replicas know that for the group to survive the loss of another
    /// disk.
    Admitted,
    /// The node's directory was already a member.
    Already,
    /// The node has no replica of the group.
    NotMember,
    /// The node cannot be reached.
    Down,
    /// Too few other members can be reached: the group would stop until they return.
    NoQuorum,
    /// Another member change is in progress.
    Busy,
}
wire_tags!(ReplaceDiskResult { 1 => Admitted, 2 => Already, 3 => NotMember, 4 => Down, 5 => NoQuorum, 6 => Busy });

impl ReplaceDiskResult {
    /// Whether the node's directory is now a member of the group.
    pub fn is_member(self) -> bool {
        matches!(self, ReplaceDiskResult::Admitted | ReplaceDiskResult::Already)
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ReplaceDiskDone {
    pub end: ReplaceDiskResult,
    /// The id of the node's replica, if it is a member.
    pub replica: Option<ReplicaId>,
    pub leader: NodeId,
    pub ballot: Ballot,
}

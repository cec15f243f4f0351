//! Client requests and responses: the public part of the protocol.

use serde::{Deserialize, Serialize};

use super::changes::{ChangesAnswer, ChangesCall};
use super::command::{ClientCommand, CommandKind};
use super::cut::{CutAnswer, CutCall};
use super::level::{
    Level, PositionCall, PositionDone, ReplicaReadCall, ReplicaReadDone, WriteCall, WriteDone, WriteResult,
};
use super::operator::{OperatorAnswer, OperatorCall};
use super::report::{ReportAnswer, ReportCall};
use crate::ids::{AccountId, Epoch, GroupId, NodeId, ReplicaId, Slot, TxnId};
use crate::model::{
    Account, CreateResult, Decision, Grant, ItemResult, OPERATIONS_LIMIT, Operation, Outcome, Permission, Reply,
    Revision, Scan, TransferResult, TxnName,
};
use crate::placement::account_locations::Location;
use crate::placement::cluster::{ClusterMap, GroupFact, GroupStage, NodeFact};
use crate::placement::map::ShardMap;
use crate::time::Span;
use crate::wire::codec::{Nothing, wire_enum, wire_struct, wire_tags};
use crate::wire::tolerant::{strict, tolerant};

/// The longest time for which a node keeps a request waiting. A longer deadline counts as this one; the client then
/// retries.
pub const DEADLINE_LIMIT: Span = Span::from_millis(60_000);

/// The longest deadline of a cross-group transaction, which holds its locks while it waits for another group.
pub const LOCKING_DEADLINE_LIMIT: Span = Span::from_millis(10_000);

/// Maximum number of lists in a query, because each may be compared with all transactions in doubt.
pub const LISTS_LIMIT: usize = 16;

/// A request to one group, or to the node itself.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// The target group; [`GroupId::NONE`] for the node itself.
    pub group: GroupId,
    pub call: Call,
}
wire_struct!(Request { group, call });

#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    Command(ClientCommand),
    /// A linearizable read of an account.
    Read(ReadCall),
    /// Get the final outcome of an id; if it has none yet, block it permanently.
    Cancel(CancelCall),
    /// Look up the outcome of an id; "not found" is not final.
    Lookup(CancelCall),
    /// Get the shard map and the groups' nodes.
    Map(MapCall),
    /// An operator's request, sent by the command line.
    Operator(OperatorCall),
    /// Read several keys and accounts of one group at one position of its log.
    Query(QueryCall),
    /// A command for the log, with a consistency level.
    Write(WriteCall),
    /// Ask a node whether it still works on a request.
    Ping(PingCall),
    /// Get the position of the group's log.
    Position(PositionCall),
    /// Read keys and accounts of one group from any replica.
    ReplicaRead(ReplicaReadCall),
    /// Get the user of this connection, and its rights.
    Grant(Nothing),
    /// Read at a cut through all groups, or ask whether a period is complete.
    Cut(CutCall),
    /// Read the change stream from any replica.
    Changes(ChangesCall),
    /// Wait for the next sign of the group's leader.
    Leader(LeaderCall),
    /// Read a page of a report from any replica.
    Report(ReportCall),
}
wire_enum!(Call {
    1 => Command, 2 => Read, 3 => Cancel, 4 => Lookup, 5 => Map, 6 => Operator, 7 => Query, 8 => Ping, 9 => Grant,
    16 => Write, 17 => Position, 18 => ReplicaRead, 19 => Cut, 20 => Changes, 21 => Leader, 22 => Report,
});

impl Call {
    /// The permission without which a node refuses this call, unless it is [open to
    /// backups](OperatorCall::is_open_to_backups); `None` if every caller may make it. Ledgers, keys, and the
    /// operations of a transaction are checked later, against the state.
    pub fn permission(&self) -> Option<Permission> {
        Some(match self {
            Call::Map(_) | Call::Ping(_) | Call::Grant(_) | Call::Operator(OperatorCall::Access(_)) => return None,
            Call::Read(_)
            | Call::Lookup(_)
            | Call::Query(_)
            | Call::Position(_)
            | Call::Leader(_)
            | Call::ReplicaRead(_)
            | Call::Changes(_)
            | Call::Report(_)
            | Call::Cut(_) => Permission::Read,
            Call::Cancel(_) => Permission::Write,
            // It is acknowledged before it is checked.
            Call::Write(WriteCall { level: Level::Any, .. }) => Permission::Write,
            Call::Command(command) | Call::Write(WriteCall { command, .. }) => match command.kind {
                // A read that meets a transaction in doubt becomes a transaction itself.
                CommandKind::Transaction
                | CommandKind::TransactionsAtOnce
                | CommandKind::TransactionAcross
                | CommandKind::TransactionsAcrossAtOnce => Permission::Read,
                CommandKind::Transfers
                | CommandKind::TransfersAtOnce
                | CommandKind::TransfersAcross
                | CommandKind::TransfersAcrossAtOnce => Permission::Pay,
                CommandKind::CreateAccounts => Permission::Open,
            },
            Call::Operator(OperatorCall::SetAccess(_) | OperatorCall::Deny(_)) => Permission::Admin,
            Call::Operator(_) => Permission::Operate,
        })
    }
}

/// Reads several keys and accounts of one group at one position of its log.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct QueryCall {
    /// `Get`, `Scan` and `Read` operations, at most as many as a transaction may have.
    pub operations: Vec<Operation>,
    /// Whether the read must be linearizable. Otherwise it returns the leader's applied state, which is only useful for
    /// comparing versions with a later, confirmed read.
    pub confirmed: bool,
    /// The client's remaining time.
    pub deadline: Span,
    /// The version of the shard map used for routing.
    pub epoch: Epoch,
}
wire_struct!(QueryCall { operations, confirmed, deadline, epoch });

impl QueryCall {
    /// Whether the request is valid: only reads, not too many, and scans within one shard.
    pub fn is_valid(&self) -> bool {
        only_reads(&self.operations)
    }
}

/// Whether these are only reads, not too many, and scans within one shard.
pub fn only_reads(operations: &[Operation]) -> bool {
    let sound = |operation: &Operation| match operation {
        Operation::Scan(Scan { from, to, .. }) => to.as_ref().is_none_or(|to| from.part() == to.part()),
        operation => !operation.writes(),
    };
    let lists = operations.iter().filter(|operation| matches!(operation, Operation::List(_) | Operation::Keys(_)));
    operations.len() <= OPERATIONS_LIMIT && operations.iter().all(sound) && lists.count() <= LISTS_LIMIT
}

/// Reads one account, linearizably.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReadCall {
    pub account: AccountId,
    /// The client's remaining time.
    pub deadline: Span,
    /// The version of the shard map used for routing.
    pub epoch: Epoch,
}
wire_struct!(ReadCall { account, deadline, epoch });

/// Cancels or looks up an id, in the group of its debit account; or a name, in the group of its shard.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CancelCall {
    /// The id and its debit account.
    pub txn: TxnId,
    /// The client's remaining time.
    pub deadline: Span,
    /// The name, if `txn` is [the identity of one](TxnName::txn). Rights are checked against it.
    pub name: Option<TxnName>,
}
wire_struct!(CancelCall { txn, deadline; name });

/// Asks a node whether it still works on a request. A client that has waited for long sends this instead of a copy of
/// the request, which would cost as much as the request itself.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PingCall {
    /// The correlation id of an earlier request on the same connection.
    pub request: u64,
}
wire_struct!(PingCall { request });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PingDone {
    /// The correlation id from the call.
    pub request: u64,
    /// Whether the response to that request will follow. Otherwise it was sent already, or the request never arrived.
    pub waiting: bool,
}
wire_struct!(PingDone { request, waiting });

/// Asks a node for the leader of its group, because another node is silent. If that one is the leader, or there is
/// none, the response waits for the next heartbeat or election.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LeaderCall {
    /// The node that does not respond to the client.
    pub silent: NodeId,
}
wire_struct!(LeaderCall { silent });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LeaderDone {
    /// The leader's node; `None` if there was no sign of one for about a second.
    pub leader: Option<NodeId>,
}
wire_struct!(LeaderDone { leader });

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct MapCall {
    /// The client's current version.
    pub epoch: Epoch,
    /// Accounts to locate: those of a request with the result `Moved`. Only the first
    /// [`LOCATE_LIMIT`](crate::placement::account_locations::LOCATE_LIMIT) are looked up. A node without a data group
    /// knows no account locations, and refuses with [`RefusalReason::WrongNode`] if any account has moved.
    #[serde(default)]
    pub accounts: Vec<AccountId>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Transfers(TransfersDone),
    /// The results of a batch of new accounts, one each.
    Created(CreatedDone),
    Read(ReadDone),
    Outcome(OutcomeDone),
    Map(Box<MapDone>),
    /// No result: see [`Refused`].
    Refused(Refused),
    Operator(OperatorAnswer),
    Transaction(TransactionDone),
    Queried(QueryDone),
    Transactions(TransactionsDone),
    /// Whether the node still works on a request.
    Ping(PingDone),
    /// The result of one transfer or transaction that was `Waiting` in an earlier response to the same request.
    Late(TransactionItem),
    /// The result of a command with a consistency level.
    Written(WriteDone),
    Position(PositionDone),
    ReplicaRead(ReplicaReadDone),
    /// The user of the connection, and its rights.
    Grant(Grant),
    /// The answer to a question about a cut.
    Cut(CutAnswer),
    /// The answer to a reader of the change stream.
    Changes(ChangesAnswer),
    Leader(LeaderDone),
    Report(ReportAnswer),
}
wire_enum!(Response {
    2 => Transfers, 3 => Created, 4 => Read, 5 => Outcome, 6 => Map, 7 => Refused, 8 => Operator, 9 => Transaction,
    10 => Queried, 11 => Transactions, 12 => Ping, 13 => Late, 14 => Grant, 16 => Written, 17 => Position,
    18 => ReplicaRead, 19 => Cut, 20 => Changes, 21 => Leader, 22 => Report,
});

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TransfersDone {
    /// Results of all transfers except those that simply committed now.
    pub items: Vec<ItemResult>,
}
wire_struct!(TransfersDone { items });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TransactionDone {
    /// The outcome, or why there is none yet.
    pub result: TransferResult,
    /// Whether it had its outcome before this request.
    pub replayed: bool,
    /// After a commit: the reply to each operation, in order. `None` if they are no longer stored.
    pub replies: Option<Vec<Reply>>,
    /// For a named transaction with an outcome: the decision, as in its [record](crate::model::Record::of).
    pub decision: Option<Decision>,
    /// If it waited until its deadline: the account or key that it waited for, as an index into its
    /// [subjects](crate::model::Transaction::subjects).
    pub waited_for: Option<u32>,
    /// After a commit that writes keys: the revision that it gave them, the same in every repeat. `None` if the commit
    /// is from before the cluster was restored. A key to which it only appends nothing keeps its own.
    pub revision: Option<Revision>,
}
wire_struct!(TransactionDone { result, replayed, replies; decision, waited_for, revision });

impl From<TransferResult> for TransactionDone {
    fn from(result: TransferResult) -> TransactionDone {
        TransactionDone { result, replayed: false, replies: None, decision: None, waited_for: None, revision: None }
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TransactionsDone {
    /// Results of all transactions except those that simply committed now, without replies, a name or a revision.
    pub items: Vec<TransactionItem>,
}
wire_struct!(TransactionsDone { items });

/// The result of one transaction of a batch.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TransactionItem {
    pub index: u32,
    pub done: TransactionDone,
}
wire_struct!(TransactionItem { index, done });

/// The result of reading keys and accounts of one group, at one position of its log.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct QueryDone {
    pub slot: Slot,
    /// The results, in the order of the request. `None` if any of them is in doubt: read it in a transaction instead.
    pub found: Option<Vec<VersionedReply>>,
}
wire_struct!(QueryDone { slot, found });

/// The result of one read.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct VersionedReply {
    /// A `Value`, `Rows` or `Account`; `Done` if there is no such account.
    pub reply: Reply,
    /// The version of the result: if a later read returns the same version, the result has not changed in between.
    pub version: Slot,
}
wire_struct!(VersionedReply { reply, version });

/// One result for each account of the request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CreatedDone {
    /// In the order of the request.
    pub results: Vec<CreateResult>,
}
wire_struct!(CreatedDone { results });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReadDone {
    pub account: Option<Account>,
    /// The position in the log at which it was read.
    pub slot: Slot,
}
wire_struct!(ReadDone { account, slot });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct OutcomeDone {
    /// The outcome; `None` if a lookup found none.
    pub outcome: Option<Outcome>,
}
wire_struct!(OutcomeDone { outcome });

/// The shard map, and the addresses of the groups.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MapDone {
    /// The group that owns each shard.
    #[serde(with = "strict")]
    pub map: ShardMap,
    /// Every open data group with its nodes.
    pub groups: Vec<GroupNodes>,
    /// Every node that is not removed, with its address.
    pub nodes: Vec<NodeAddress>,
    /// The cluster's name. Unlike its id, a client knows it from the configuration, and so notices another cluster.
    pub name: String,
    /// The groups that have ended. A group that is merely missing from `groups` may be newer than this map.
    #[serde(default)]
    pub closed: Vec<GroupId>,
    /// The nodes that have left the cluster.
    #[serde(default)]
    pub removed: Vec<NodeId>,
    /// The open placement group. Only operators' requests go to it.
    #[serde(default)]
    pub placement: Option<GroupNodes>,
    /// The moved accounts among the accounts of the request. The others are in their birth shards, as far as the node
    /// knows.
    #[serde(default, with = "strict")]
    pub located: Vec<Location>,
}

impl MapDone {
    /// The clients' view of a cluster map. `map` is the initial shard map, or a later one.
    pub fn of(cluster: &ClusterMap, mut map: ShardMap, name: String) -> MapDone {
        map.learn(cluster.owners.iter().copied());
        let address = |fact: &NodeFact| NodeAddress { node: fact.node, address: fact.address.clone() };
        let closed = cluster.groups.iter().filter(|fact| fact.stage == GroupStage::Closed);
        MapDone {
            map,
            groups: cluster.data_groups().map(GroupNodes::from).collect(),
            nodes: cluster.present_nodes().map(address).collect(),
            name,
            closed: closed.map(|fact| fact.group).collect(),
            removed: cluster.nodes.iter().filter(|fact| fact.is_removed).map(|fact| fact.node).collect(),
            placement: cluster.placement_group().map(GroupNodes::from),
            located: Vec::new(),
        }
    }

    /// The data groups, and then the placement group.
    pub fn all_groups(&self) -> impl Iterator<Item = &GroupNodes> {
        self.groups.iter().chain(&self.placement)
    }
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct GroupNodes {
    pub group: GroupId,
    /// The nodes of its voters.
    pub nodes: Vec<NodeId>,
    /// The witnesses among them, which never lead and serve no reads.
    #[serde(default)]
    pub witnesses: Vec<NodeId>,
    /// Further nodes that serve reads at the levels `session` and `any`.
    #[serde(default)]
    pub read_only: Vec<NodeId>,
    /// Grows with every change of the members. Of two maps, the one with the greater version has the newer members.
    #[serde(default)]
    pub version: ReplicaId,
}

impl From<&GroupFact> for GroupNodes {
    fn from(fact: &GroupFact) -> GroupNodes {
        GroupNodes {
            group: fact.group,
            nodes: fact.voters.clone(),
            witnesses: fact.witnesses.iter().copied().filter(|node| fact.voters.contains(node)).collect(),
            read_only: fact.read_only.clone(),
            version: fact.version,
        }
    }
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NodeAddress {
    pub node: NodeId,
    /// Host and port.
    pub address: String,
}
tolerant!(MapCall, MapDone);

/// No result. The request may or may not have taken effect, or may do so later. The client retries with the same id
/// until its deadline.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Refused {
    pub why: RefusalReason,
    /// The node that may lead the group.
    pub leader: Option<NodeId>,
    /// Earliest time for a retry.
    pub after: Span,
}
wire_struct!(Refused { why, leader, after });

/// The reason why a request has no result.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum RefusalReason {
    /// This node does not lead the group; another one may.
    NotLeader,
    /// This node has not found a quorum of the group; or it leads the group and stopped writing, because the replicas'
    /// states differ.
    NoQuorum,
    /// Too many requests are waiting.
    Overloaded,
    /// The group does not own the data: get the current shard map.
    Moved,
    /// The deadline passed while the request was waiting.
    Expired,
    /// The body does not match the envelope. A retry does not help.
    Malformed,
    /// This node has no replica of the group. A retry on this node does not help.
    WrongNode,
    /// This replica has not applied enough entries yet, or requested data stays in doubt here. Another replica may be
    /// able to respond.
    Lagging,
    /// The consistency level is not possible: `any` requires that one group can execute the command alone. A retry does
    /// not help.
    Level,
    /// The user may not do this. A retry does not help until its rights change.
    Denied,
    /// This node took the command, and then stopped leading. Unlike after all other refusals, this very copy may take
    /// effect.
    Deposed,
}
wire_tags!(RefusalReason {
    1 => NotLeader, 2 => NoQuorum, 3 => Overloaded, 4 => Moved, 7 => Expired, 8 => Malformed, 9 => WrongNode,
    10 => Denied, 11 => Deposed, 16 => Lagging, 17 => Level,
});

impl Response {
    /// A refusal without hints.
    pub fn refused(why: RefusalReason) -> Response {
        Response::Refused(Refused { why, leader: None, after: Span(0) })
    }

    /// Whether the request, or a part of it, was denied.
    pub fn has_denial(&self) -> bool {
        let is_denied = |result| result == TransferResult::Denied;
        match self {
            Response::Refused(refused) => refused.why == RefusalReason::Denied,
            Response::Transfers(done) | Response::Written(WriteDone { result: WriteResult::Transfers(done), .. }) => {
                done.items.iter().any(|item| is_denied(item.result))
            }
            Response::Transaction(done)
            | Response::Written(WriteDone { result: WriteResult::Transaction(done), .. }) => is_denied(done.result),
            Response::Transactions(done) => done.items.iter().any(|item| is_denied(item.done.result)),
            Response::Late(item) => is_denied(item.done.result),
            Response::Created(done) => done.results.contains(&CreateResult::Denied),
            _ => false,
        }
    }

    /// The indexes of the transfers or transactions whose results will follow in `Late` responses.
    pub fn waiting_indexes(&self) -> Vec<u32> {
        let waits = |(index, result)| (result == TransferResult::Waiting).then_some(index);
        match self {
            Response::Transfers(done) => {
                done.items.iter().map(|item| (item.index, item.result)).filter_map(waits).collect()
            }
            Response::Transactions(done) => {
                done.items.iter().map(|item| (item.index, item.done.result)).filter_map(waits).collect()
            }
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Key, List, ListOf};

    #[test]
    fn a_query_only_reads_and_scans_only_what_lies_together() {
        let key = |text: &str| Key::new(text.to_owned()).expect("a key");
        let sound = |operation| {
            let operations = vec![operation];
            QueryCall { operations, confirmed: true, deadline: Span(0), epoch: Epoch(1) }.is_valid()
        };
        let scan = |to: Option<&str>| Operation::Scan(Scan { from: key("a/1"), to: to.map(key), limit: 1 });
        assert!(sound(Operation::Get(key("a"))) && sound(scan(None)) && sound(scan(Some("a/2"))));
        let list = List { of: ListOf::Code(1), newest: true, since: None, until: None, from: None, limit: 1 };
        let lists = |count| only_reads(&vec![Operation::List(list.clone()); count]);
        assert!(lists(LISTS_LIMIT) && !lists(LISTS_LIMIT + 1));
        assert!(!sound(scan(Some("b/2"))) && !sound(Operation::Delete(key("a"))));
    }
}

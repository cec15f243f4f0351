//! Outputs of applied entries. Only the leader's node uses them.

use drachma_protocol::ids::{AccountId, Attempt, Ballot, BundleId, CommandRef, TxnId};
use drachma_protocol::message::bundle::{BundleEnd, BundleVote};
use drachma_protocol::message::client::{RefusalReason, TransactionDone, TransactionItem};
use drachma_protocol::message::command::Verdict;
use drachma_protocol::message::moves::MoveOutput;
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::model::{
    Account, Action, CreateResult, Decision, Expire, Grant, ItemResult, OperationReply, Outcome, Reply, Revision,
    TransferResult,
};
use drachma_protocol::placement::Participants;
use drachma_protocol::placement::catalog::CatalogResult;
use drachma_protocol::time::{LogTime, Moment};
use drachma_protocol::wire::codec::wire_struct;

#[derive(Clone, Debug, PartialEq)]
pub enum ApplyOutput {
    Client(ClientOutput),
    /// An event for the coordinator, the participant or the mover.
    Txn(TxnOutput),
    /// The result of a `Read` command, for all reads of the account that wait at the replica.
    Read(AccountId, Option<Account>),
    /// A `Read` command reached its deadline, or the queue was full.
    ReadExpired(AccountId),
    /// The result of the placer's command with this number.
    Catalog(u64, CatalogResult),
}

/// The result of a client's command.
#[derive(Clone, Debug, PartialEq)]
pub struct ClientOutput {
    pub command: CommandRef,
    pub result: CommandResult,
}

#[derive(Clone, Debug, PartialEq)]
pub enum CommandResult {
    Transfers {
        /// The results that exist already, except for transfers that simply committed now. If the command is to be
        /// answered at once, also the transfers that wait.
        items: Vec<ItemResult>,
        /// The number of queued transfers. Each produces a `Late` output later.
        waiting: u32,
    },
    /// The result of a transfer or transaction of a batch that was queued.
    Late(TransactionItem),
    /// The result of a transaction. If it was queued, this follows later.
    Transaction(TransactionDone),
    /// The results of a batch of transactions, except for those that simply committed now without replies. Each that
    /// waits produces a `Late` output later.
    Transactions(Vec<TransactionItem>),
    /// The results of a batch of new accounts.
    Created(Vec<CreateResult>),
    /// The outcome of a cancelled id.
    Outcome(Outcome),
    /// A cancel found a transaction that is queued or in doubt. A later output has its outcome; this one is not a
    /// response.
    Refused(RefusalReason),
}

/// An event of two-phase commit.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TxnOutput {
    /// A `Begin` took effect. The vote of this group follows as `Voted`.
    Begun { txn: TxnId, attempt: Attempt },
    /// A `Begin` had no effect: it is stale, or another attempt of the transaction is in progress.
    Void { txn: TxnId, attempt: Attempt },
    /// A `Begin` had no effect, because its user may not do this.
    Denied { txn: TxnId, attempt: Attempt },
    /// A `Begin` found an existing outcome of the id (or a conflict with other content), and began nothing.
    Known {
        txn: TxnId,
        attempt: Attempt,
        outcome: Outcome,
        /// Whether the id had this outcome before this `Begin`. False for a conflict, which is not an outcome of the
        /// id.
        replayed: bool,
        /// For a commit: the reply to each operation, if they are still stored.
        replies: Option<Vec<Reply>>,
        /// For a named transaction: the decision.
        decision: Option<Decision>,
        /// See [`TransactionDone::revision`].
        revision: Option<Revision>,
    },
    /// The vote of this group, as coordinator or participant. Repeated when the `Prepare` is repeated.
    Voted {
        txn: TxnId,
        attempt: Attempt,
        vote: VoteKind,
        /// When the vote was given.
        at: Moment,
        /// For a yes vote: the replies to operations on this group's data.
        values: Vec<OperationReply>,
    },
    /// This group's part waits for an account or a lock, as coordinator or participant. The vote follows later.
    Queued { txn: TxnId, attempt: Attempt },
    /// The decision of this group as coordinator. Only the first decision yields this output.
    Decided {
        txn: TxnId,
        attempt: Attempt,
        verdict: Verdict,
        /// The leader that proposed the decision. Only this one may report the outcome as new to the client.
        leader: Ballot,
        /// Its date and timestamp in all groups.
        at: Moment,
        /// For a commit: the reply to each operation. Empty for a single transfer.
        replies: Vec<Reply>,
        /// For a commit that writes keys: their revision.
        revision: Option<Revision>,
    },
    /// A pending transfer between two groups has expired and must be ended in both. Repeated until that has happened.
    Due(Expire),
    /// A `Resolve` is applied here, now or earlier, and must be acknowledged.
    Resolved { txn: TxnId, attempt: Attempt },
    /// The votes of this group on another group's bundle. Repeated when the `Bundle` is repeated.
    BundleVoted(BundleVote),
    /// The end of another group's bundle is applied here, now or earlier, and must be acknowledged.
    BundleEnded(BundleId),
    /// The decisions on a bundle of this group.
    BundleDecided(DecidedBundle),
    /// A `BundleDecide` had no effect. That says nothing about an earlier copy of it.
    BundleVoid { ballot: Ballot, number: u64 },
    /// A step of a shard's move.
    Move(MoveOutput),
}

/// What a `BundleDecide` has decided.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct DecidedBundle {
    pub ballot: Ballot,
    pub number: u64,
    /// One for each item.
    pub verdicts: Vec<ItemVerdict>,
    /// The ends that commit something. All other targets only release.
    pub ends: Vec<BundleEnd>,
}

/// The decision on one item of a bundle. All but an answer leave the item to the coordinator, which tries it again.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ItemVerdict {
    /// The result for its client.
    Answer {
        result: TransferResult,
        /// Whether the id had this outcome before.
        replayed: bool,
        /// For a payment with an outcome: the decision.
        decision: Option<Decision>,
    },
    /// It would have had to wait in one of its groups.
    Later,
    /// Another operation is in progress under its id.
    InProgress,
    /// The vote of a target was missing.
    Unanswered,
}

/// A transaction that this group coordinates. Exists from its `Begin` until every participant has acknowledged the
/// decision.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CoordinatedTxn {
    pub txn: TxnId,
    pub attempt: Attempt,
    /// Whether the attempt asks its groups in ascending order.
    pub is_ordered: bool,
    /// All participating groups, this one first.
    pub participants: Participants,
    pub action: Action,
    /// When preparing must end, in this group's log time.
    pub deadline: LogTime,
    /// This group's own vote; `None` while its prepare waits. After a yes vote it holds what the transaction needs.
    pub vote: Option<VoteKind>,
    /// After a yes vote: the replies to operations on this group's data. Not stored, but computed on request.
    pub values: Vec<OperationReply>,
    pub verdict: Option<Verdict>,
    /// For a decision: its date and timestamp in all groups.
    pub at: Moment,
    /// For a commit: the previous values of its swaps' keys, which other participants need.
    pub swapped: Vec<OperationReply>,
    /// The user, and its rights.
    pub by: Grant,
}
wire_struct!(CoordinatedTxn {
    txn,
    attempt,
    is_ordered,
    participants,
    action,
    deadline,
    vote,
    values,
    verdict,
    at,
    swapped,
    by
});

/// A transaction that is prepared here and decided by another group. It holds what it needs until the decision arrives,
/// however long that takes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct InDoubt {
    pub txn: TxnId,
    pub attempt: Attempt,
    /// The moment of its yes vote; while it waits, that of its arrival.
    pub since: Moment,
    /// Whether it is still waiting to be prepared. Otherwise it has voted yes.
    pub waiting: bool,
    /// Whether its vote contains values. These are not stored: a repeated `Prepare` computes them again.
    pub has_values: bool,
}

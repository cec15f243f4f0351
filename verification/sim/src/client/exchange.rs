//! A request and its retransmissions.

use bytes::Bytes;

use drachma_protocol::ids::{AccountId, Epoch, GroupId, NodeId, Slot, TxnId};
use drachma_protocol::message::client::{Call, CancelCall, QueryCall, ReadCall, Request, TransfersDone};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::level::{Level, PositionCall, ReplicaReadCall, WriteCall};
use drachma_protocol::model::{
    List, NewAccount, Operation, Outcome, Subject, Transaction, Transfer, TransferResult, TxnName,
};
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::to_vec;

use super::levels::{BalanceChange, ReplicaRead};

#[derive(Clone, Debug)]
pub(super) enum RequestBody {
    Transfers {
        kind: CommandKind,
        transfers: Vec<Transfer>,
        // For transfers within one group: the consistency level. For others: the level of the session that will see
        // them.
        level: Option<Level>,
    },
    Create {
        accounts: Vec<NewAccount>,
        // Its index in the history.
        record: usize,
    },
    Read {
        account: AccountId,
    },
    Transaction {
        kind: CommandKind,
        txn: TxnId,
        transaction: Transaction,
    },
    /// Several transactions, answered at once.
    Transactions {
        // Whether they go to the coordinator.
        across: bool,
        transactions: Vec<(TxnId, Transaction)>,
    },
    Query {
        operations: Vec<Operation>,
        confirmed: bool,
    },
    ReplicaRead {
        read: ReplicaRead,
        after: Slot,
    },
    /// A request for the group's position. Afterwards the session must see the changes in `covers`, and sends the read
    /// in `then`.
    Position {
        everywhere: bool,
        covers: Vec<BalanceChange>,
        then: Option<ReplicaRead>,
    },
    /// A page of an account's list, with the indexes of both in the history.
    Page {
        account: AccountId,
        list: List,
        record: usize,
        page: usize,
    },
    Cancel {
        txn: TxnId,
        name: Option<TxnName>,
    },
    Lookup {
        txn: TxnId,
        name: Option<TxnName>,
    },
    /// An invalid request, with its index in the history.
    Invalid {
        call: Call,
        record: usize,
    },
}

impl RequestBody {
    /// Transfers without a consistency level.
    pub(super) fn transfers(transfers: Vec<Transfer>, across: bool) -> RequestBody {
        // Choose about a third of them, deterministically.
        let at_once = transfers.iter().all(|transfer| transfer.id.0.is_multiple_of(3));
        let kind = match (across, at_once) {
            (true, true) => CommandKind::TransfersAcrossAtOnce,
            (true, false) => CommandKind::TransfersAcross,
            (false, true) => CommandKind::TransfersAtOnce,
            (false, false) => CommandKind::Transfers,
        };
        RequestBody::Transfers { kind, transfers, level: None }
    }

    /// Transfers of a session. Those across groups have no other level.
    pub(super) fn at_level(transfers: Vec<Transfer>, across: bool, level: Level) -> RequestBody {
        let (kind, level) =
            if across { (CommandKind::TransfersAcross, Level::Session) } else { (CommandKind::Transfers, level) };
        RequestBody::Transfers { kind, transfers, level: Some(level) }
    }

    /// Whether followers respond to it, too.
    pub(super) fn is_for_any_replica(&self) -> bool {
        matches!(
            self,
            RequestBody::Lookup { .. } | RequestBody::Query { confirmed: false, .. } | RequestBody::ReplicaRead { .. }
        )
    }
}

#[derive(Clone, Debug)]
pub(super) struct JobPart {
    pub(super) job: u64,
    /// The indexes of its contents in the job's operation.
    pub(super) indexes: Vec<usize>,
}

/// A request, with the state of its retransmissions.
#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) group: GroupId,
    pub(super) body: RequestBody,
    pub(super) part: Option<JobPart>,
    pub(super) deadline: Span,
    /// The version of the shard map in the request.
    pub(super) epoch: Epoch,
    /// Whether its deadline is so short that it is soon abandoned.
    pub(super) hurried: bool,
    /// The time at which each copy was sent.
    pub(super) copies: Vec<u64>,
    /// The node to which the last copy was sent.
    pub(super) last_node: Option<NodeId>,
    /// Whether the client no longer waits for it. Responses are still evidence.
    pub(super) is_closed: bool,
    /// For a batch of transfers: the outcomes received so far.
    pub(super) outcomes: Vec<Option<Outcome>>,
}

impl Exchange {
    /// The ids in the request that get an outcome.
    pub(super) fn txns(&self) -> Vec<TxnId> {
        match &self.body {
            RequestBody::Transfers { transfers, .. } => transfers.iter().map(TxnId::from).collect(),
            RequestBody::Cancel { txn, .. } => vec![*txn],
            RequestBody::Transaction { transaction, .. } if transaction.is_unrecorded => Vec::new(),
            // Read-only transactions within one group are not recorded under their ids.
            RequestBody::Transaction { kind, txn, transaction, .. }
                if transaction.writes() || kind.is_coordinated() =>
            {
                vec![*txn]
            }
            RequestBody::Transactions { transactions, .. } => transactions
                .iter()
                .filter(|(_, transaction)| transaction.writes() && !transaction.is_unrecorded)
                .map(|(txn, _)| *txn)
                .collect(),
            _ => Vec::new(),
        }
    }

    /// The accounts that decide where the request goes.
    pub(super) fn accounts(&self) -> Vec<AccountId> {
        let anchors_of =
            |transaction: &Transaction| transaction.subjects().filter_map(Subject::anchor).collect::<Vec<_>>();
        match &self.body {
            RequestBody::Transfers { transfers, .. } => {
                transfers.iter().flat_map(|transfer| [transfer.debit, transfer.credit]).collect()
            }
            RequestBody::Create { accounts, .. } => accounts.iter().map(|new| new.id).collect(),
            RequestBody::Read { account }
            | RequestBody::Page { account, .. }
            | RequestBody::ReplicaRead { read: ReplicaRead { account, .. }, .. } => {
                vec![*account]
            }
            RequestBody::Transaction { transaction, .. } => anchors_of(transaction),
            RequestBody::Transactions { transactions, .. } => {
                transactions.iter().flat_map(|(_, transaction)| anchors_of(transaction)).collect()
            }
            RequestBody::Query { operations, .. } => {
                operations.iter().filter_map(|operation| operation.subjects()[0]?.account()).collect()
            }
            RequestBody::Cancel { txn, .. } | RequestBody::Lookup { txn, .. } => vec![txn.first],
            RequestBody::Position { .. } | RequestBody::Invalid { .. } => Vec::new(),
        }
    }

    pub(super) fn request(&self) -> Request {
        let deadline = self.deadline;
        let epoch = self.epoch;
        let command = |kind, count, body| {
            let body = Bytes::from(body);
            Call::Command(ClientCommand { kind, deadline, epoch, count, body })
        };
        let call = match &self.body {
            RequestBody::Transfers { kind, transfers, level } => {
                let call = command(*kind, transfers.len() as u32, to_vec(transfers));
                match (call, level) {
                    (Call::Command(command), Some(level)) if *kind == CommandKind::Transfers => {
                        Call::Write(WriteCall { level: *level, command })
                    }
                    (call, _) => call,
                }
            }
            RequestBody::Create { accounts, .. } => {
                let count = accounts.len() as u32;
                command(CommandKind::CreateAccounts, count, to_vec(accounts))
            }
            RequestBody::Read { account } => Call::Read(ReadCall { account: *account, deadline, epoch }),
            RequestBody::Transaction { kind, transaction, .. } => command(*kind, 1, to_vec(transaction)),
            RequestBody::Transactions { across, transactions } => {
                let kind =
                    if *across { CommandKind::TransactionsAcrossAtOnce } else { CommandKind::TransactionsAtOnce };
                let batch: Vec<Transaction> = transactions.iter().map(|(_, transaction)| transaction.clone()).collect();
                command(kind, batch.len() as u32, to_vec(&batch))
            }
            RequestBody::Query { operations, confirmed } => {
                let operations = operations.clone();
                let confirmed = *confirmed;
                Call::Query(QueryCall { operations, confirmed, deadline, epoch })
            }
            RequestBody::Page { list, .. } => Call::Query(QueryCall {
                operations: vec![Operation::List(list.clone())],
                confirmed: true,
                deadline,
                epoch,
            }),
            RequestBody::ReplicaRead { read: ReplicaRead { account, level, .. }, after } => {
                let operations = vec![Operation::Read(*account)];
                let after = *after;
                let settled = *level != Level::Any;
                Call::ReplicaRead(ReplicaReadCall { operations, after, settled, deadline, epoch })
            }
            RequestBody::Position { everywhere, .. } => {
                Call::Position(PositionCall { everywhere: *everywhere, deadline, epoch })
            }
            RequestBody::Cancel { txn, name } => Call::Cancel(CancelCall { txn: *txn, deadline, name: name.clone() }),
            RequestBody::Lookup { txn, name } => Call::Lookup(CancelCall { txn: *txn, deadline, name: name.clone() }),
            RequestBody::Invalid { call, .. } => call.clone(),
        };
        Request { group: self.group, call }
    }
}

/// The outcomes of a batch's transfers, as far as they have one. Those that are not listed committed now.
pub(super) fn outcomes(count: usize, done: &TransfersDone) -> Vec<Option<Outcome>> {
    let mut outcomes = vec![Some(Outcome::Committed); count];
    for item in &done.items {
        if let Some(outcome) = outcomes.get_mut(item.index as usize) {
            *outcome = match item.result {
                TransferResult::Done(outcome) => Some(outcome),
                _ => None,
            };
        }
    }
    outcomes
}

//! Classifies clients' requests, for the latency figures and the audit log.

use drachma_protocol::message::client::Call;
use drachma_protocol::message::command::CommandKind;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RequestKind {
    /// A batch of transfers within a group.
    Transfer,
    /// A batch of transfers across groups.
    TransfersAcross,
    /// A linearizable read of an account.
    Balance,
    /// New accounts.
    CreateAccounts,
    /// The final outcome of an id, or its cancellation.
    Cancel,
    /// A transaction within a group.
    Transaction,
    /// A transaction across groups.
    TransactionAcross,
    /// A read of several keys and accounts.
    Query,
    /// The same, from any replica.
    ReplicaRead,
    /// A lookup of an id.
    Lookup,
    /// The shard map.
    Map,
    /// Whether a request still waits, or which node succeeds a silent one.
    Ping,
    /// An operator's request.
    Operator,
}

impl RequestKind {
    pub(crate) fn of(call: &Call) -> RequestKind {
        match call {
            Call::Command(command) => match command.kind {
                CommandKind::Transfers | CommandKind::TransfersAtOnce => RequestKind::Transfer,
                CommandKind::TransfersAcross | CommandKind::TransfersAcrossAtOnce => RequestKind::TransfersAcross,
                CommandKind::CreateAccounts => RequestKind::CreateAccounts,
                CommandKind::Transaction | CommandKind::TransactionsAtOnce => RequestKind::Transaction,
                CommandKind::TransactionAcross | CommandKind::TransactionsAcrossAtOnce => {
                    RequestKind::TransactionAcross
                }
            },
            Call::Write(write) if write.command.kind == CommandKind::Transfers => RequestKind::Transfer,
            Call::Write(_) => RequestKind::Transaction,
            Call::Query(_) | Call::Position(_) | Call::Cut(_) => RequestKind::Query,
            Call::ReplicaRead(_) | Call::Changes(_) | Call::Report(_) => RequestKind::ReplicaRead,
            Call::Read(_) => RequestKind::Balance,
            Call::Cancel(_) => RequestKind::Cancel,
            Call::Lookup(_) => RequestKind::Lookup,
            Call::Map(_) | Call::Grant(_) => RequestKind::Map,
            Call::Ping(_) | Call::Leader(_) => RequestKind::Ping,
            Call::Operator(_) => RequestKind::Operator,
        }
    }
}

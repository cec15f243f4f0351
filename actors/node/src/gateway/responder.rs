//! Decides which role responds to a call.

use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::Call;
use drachma_protocol::message::operator::OperatorCall;

/// The component that responds to a call.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Responder {
    /// A role of the request's group.
    Role(RoleKind),
    Gateway,
}

impl Responder {
    pub(super) fn of(call: &Call) -> Responder {
        match call {
            Call::Command(command) if command.kind.is_coordinated() => Responder::Role(RoleKind::Coordinator),
            Call::Query(query) if !query.confirmed => Responder::Role(RoleKind::Replica),
            Call::Command(_)
            | Call::Read(_)
            | Call::Cancel(_)
            | Call::Query(_)
            | Call::Write(_)
            | Call::Cut(_)
            | Call::Leader(_)
            | Call::Position(_) => Responder::Role(RoleKind::Leader),
            Call::Lookup(_) | Call::ReplicaRead(_) | Call::Changes(_) | Call::Report(_) => {
                Responder::Role(RoleKind::Replica)
            }
            Call::Map(_) | Call::Ping(_) | Call::Grant(_) => Responder::Gateway,
            Call::Operator(call) => match call {
                OperatorCall::NodeStatus(_)
                | OperatorCall::Performance(_)
                | OperatorCall::Activity(_)
                | OperatorCall::Problems(_)
                | OperatorCall::Load(_)
                | OperatorCall::Faults(_)
                | OperatorCall::Bootstrap(_)
                | OperatorCall::Cluster(_)
                | OperatorCall::ChangeCluster(_)
                | OperatorCall::Access(_)
                | OperatorCall::Deny(_)
                | OperatorCall::Resume(_) => Responder::Gateway,
                OperatorCall::LeaderStatus(_)
                | OperatorCall::LeaderHandover(_)
                | OperatorCall::ReplaceDisk(_)
                | OperatorCall::FinalizeUpgrade(_)
                | OperatorCall::ChangeMembers(_) => Responder::Role(RoleKind::Leader),
                OperatorCall::Move(_)
                | OperatorCall::MoveAccounts(_)
                | OperatorCall::Moves(_)
                | OperatorCall::Close(_) => Responder::Role(RoleKind::Mover),
                OperatorCall::Catalog(_)
                | OperatorCall::SetAccess(_)
                | OperatorCall::Events(_)
                | OperatorCall::Event(_)
                | OperatorCall::Placement(_) => Responder::Role(RoleKind::Placer),
                OperatorCall::ReplicaStatus(_)
                | OperatorCall::Claims(_)
                | OperatorCall::Measure(_)
                | OperatorCall::Shards(_)
                | OperatorCall::AccountOrder(_)
                | OperatorCall::MovedAccounts(_)
                | OperatorCall::LocateAccounts(_)
                | OperatorCall::Accounts(_)
                | OperatorCall::Keys(_)
                | OperatorCall::Posted(_)
                | OperatorCall::PostedDigest(_)
                | OperatorCall::Log(_)
                | OperatorCall::InDoubt(_)
                | OperatorCall::Totals(_)
                | OperatorCall::Outcomes(_) => Responder::Role(RoleKind::Replica),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, Epoch, NodeId, Slot, TxnId};
    use drachma_protocol::message::client::{CancelCall, LeaderCall, MapCall, PingCall, QueryCall, ReadCall};
    use drachma_protocol::message::command::{ClientCommand, CommandKind};
    use drachma_protocol::message::level::{Level, PositionCall, ReplicaReadCall, WriteCall};
    use drachma_protocol::message::operator::{AccountsCall, LeaderHandoverCall, NoArguments, OutcomesCall, PageCall};
    use drachma_protocol::time::Span;

    use super::*;

    fn command_of(kind: CommandKind) -> ClientCommand {
        let deadline = Span(1);
        let epoch = Epoch(1);
        let body = bytes::Bytes::new();
        ClientCommand { kind, deadline, epoch, count: 0, body }
    }

    fn command(kind: CommandKind) -> Call {
        Call::Command(command_of(kind))
    }

    fn query(confirmed: bool) -> Call {
        Call::Query(QueryCall { operations: Vec::new(), confirmed, deadline: Span(1), epoch: Epoch(1) })
    }

    #[test]
    fn every_call_has_a_responder() {
        use Responder::{Gateway, Role};
        use RoleKind::{Coordinator, Leader, Replica};
        let cancel = CancelCall { txn: TxnId::default(), deadline: Span(1), name: None };
        let read = ReadCall { account: AccountId(1), deadline: Span(1), epoch: Epoch(1) };
        let page = PageCall { from: Slot(0).0, limit: 1 };
        let accounts = AccountsCall { from: 0, limit: 1, changed: false, reserved: false };
        let operations = Vec::new();
        let after = Slot(0);
        let settled = true;
        let replica_read = ReplicaReadCall { operations, after, settled, deadline: Span(1), epoch: Epoch(1) };
        let cases = [
            (command(CommandKind::Transfers), Role(Leader)),
            (command(CommandKind::CreateAccounts), Role(Leader)),
            (command(CommandKind::Transaction), Role(Leader)),
            (command(CommandKind::TransactionsAtOnce), Role(Leader)),
            (command(CommandKind::TransfersAcross), Role(Coordinator)),
            (command(CommandKind::TransactionAcross), Role(Coordinator)),
            (command(CommandKind::TransactionsAcrossAtOnce), Role(Coordinator)),
            (query(true), Role(Leader)),
            (query(false), Role(Replica)),
            (Call::Read(read), Role(Leader)),
            (Call::Cancel(cancel.clone()), Role(Leader)),
            (Call::Lookup(cancel), Role(Replica)),
            (Call::Write(WriteCall { level: Level::Any, command: command_of(CommandKind::Transfers) }), Role(Leader)),
            (Call::Position(PositionCall { everywhere: true, deadline: Span(1), epoch: Epoch(1) }), Role(Leader)),
            (Call::ReplicaRead(replica_read), Role(Replica)),
            (Call::Leader(LeaderCall { silent: NodeId(1) }), Role(Leader)),
            (Call::Map(MapCall::default()), Gateway),
            (Call::Ping(PingCall { request: 1 }), Gateway),
            (Call::Operator(OperatorCall::LeaderStatus(NoArguments {})), Role(Leader)),
            (Call::Operator(OperatorCall::LeaderHandover(LeaderHandoverCall { target: None })), Role(Leader)),
            (Call::Operator(OperatorCall::ReplicaStatus(NoArguments {})), Role(Replica)),
            (Call::Operator(OperatorCall::Accounts(accounts)), Role(Replica)),
            (Call::Operator(OperatorCall::Posted(page)), Role(Replica)),
            (Call::Operator(OperatorCall::PostedDigest(page)), Role(Replica)),
            (Call::Operator(OperatorCall::Log(page)), Role(Replica)),
            (Call::Operator(OperatorCall::InDoubt(NoArguments {})), Role(Replica)),
            (Call::Operator(OperatorCall::Totals(NoArguments {})), Role(Replica)),
            (Call::Operator(OperatorCall::Outcomes(OutcomesCall { ids: Vec::new() })), Role(Replica)),
            (Call::Operator(OperatorCall::NodeStatus(NoArguments {})), Gateway),
            (Call::Operator(OperatorCall::Performance(NoArguments {})), Gateway),
            (Call::Operator(OperatorCall::Bootstrap(NoArguments {})), Gateway),
        ];
        for (call, responder) in cases {
            assert_eq!(Responder::of(&call), responder, "{call:?}");
        }
    }
}

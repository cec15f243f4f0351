//! Converts client requests for the leader.

use drachma_protocol::ids::Origin;
use drachma_protocol::message::client::{Call, CancelCall, DEADLINE_LIMIT, ReadCall, RefusalReason};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::message::cut::CutCall;
use drachma_protocol::message::level::{PositionCall, WriteCall};
use drachma_protocol::message::members::{FinalizeUpgradeCall, MembersCall};
use drachma_protocol::message::operator::{LeaderHandoverCall, OperatorCall, ReplaceDiskCall};
use drachma_protocol::model::Grant;
use drachma_protocol::time::{Span, Time};

use super::batch::{ClientWork, PendingCommand};
use super::consistency_levels::{AckLevel, level_deadline};
use crate::role::local::{PendingRead, QueryTicket, ReadTicket};

#[derive(Debug)]
pub(in crate::leader) enum ClientCall {
    LeaderHandover(LeaderHandoverCall),
    ReplaceDisk(ReplaceDiskCall),
    ChangeMembers(MembersCall),
    FinalizeUpgrade(FinalizeUpgradeCall),
    Command(PendingCommand),
    Position(PositionCall, Grant),
    Read(PendingRead),
    Cut(CutCall, Grant),
}

impl ClientCall {
    /// Converts a request received at `now`; returns an error if no leader accepts it.
    pub(in crate::leader) fn new(
        origin: Origin,
        call: Call,
        by: Grant,
        now: Time,
    ) -> Result<ClientCall, RefusalReason> {
        let pending = |deadline: Span, ack_level, command| {
            let deadline = deadline.min(DEADLINE_LIMIT);
            ClientCall::Command(PendingCommand { origin, ack_level, arrived: now, deadline, command, by: by.clone() })
        };
        Ok(match call {
            Call::Operator(OperatorCall::LeaderHandover(call)) => ClientCall::LeaderHandover(call),
            Call::Operator(OperatorCall::ReplaceDisk(call)) => ClientCall::ReplaceDisk(call),
            Call::Operator(OperatorCall::ChangeMembers(call)) => ClientCall::ChangeMembers(call),
            Call::Operator(OperatorCall::FinalizeUpgrade(call)) => ClientCall::FinalizeUpgrade(call),
            // The coordinator handles coordinated commands.
            Call::Command(command) if !command.kind.is_coordinated() => {
                pending(command.deadline, AckLevel::Result, ClientWork::Command(command))
            }
            Call::Cancel(CancelCall { txn, deadline, name }) => {
                pending(deadline, AckLevel::Result, ClientWork::Cancel(txn, name))
            }
            Call::Write(WriteCall { level, command }) => match command.kind {
                CommandKind::Transfers | CommandKind::Transaction => {
                    let ack_level = AckLevel::At { level, until: level_deadline(now, command.deadline) };
                    pending(command.deadline, ack_level, ClientWork::Command(command))
                }
                kind if kind.is_coordinated() => return Err(RefusalReason::Level),
                _ => return Err(RefusalReason::Malformed),
            },
            Call::Cut(call) => ClientCall::Cut(CutCall { deadline: call.deadline.min(DEADLINE_LIMIT), ..call }, by),
            Call::Position(call) => ClientCall::Position(call, by),
            Call::Read(ReadCall { account, deadline, .. }) => ClientCall::Read(PendingRead::Account(ReadTicket {
                origin,
                account,
                deadline: deadline.min(DEADLINE_LIMIT),
                by,
            })),
            Call::Query(query) if query.is_valid() => {
                let operations = query.operations.into();
                let deadline = query.deadline.min(DEADLINE_LIMIT);
                ClientCall::Read(PendingRead::Query(QueryTicket { origin, operations, deadline, by }))
            }
            _ => return Err(RefusalReason::Malformed),
        })
    }
}

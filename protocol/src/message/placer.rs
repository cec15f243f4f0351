//! Operator requests to the placement group, and the calls of placers and closers to other nodes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::address::{Address, RoleKind};
use super::client::{Call, Response};
use super::command::CommandKind;
use super::cut::CutRequest;
use super::load::PlacementStatus;
use super::operator::{MoveStatus, OperatorCall};
use crate::ids::{GroupId, NodeId, Origin};
use crate::model::{Grant, UserName};
use crate::placement::catalog::{CatalogOrder, CatalogResult, NodeMarker};
use crate::placement::cluster::{ClusterMap, ClusterOrder};
use crate::placement::configuration::Configuration;
use crate::placement::event::{ClusterEvent, ClusterEventKind, EventAuthor, EventState};
use crate::placement::policy::Policy;
use crate::time::{Date, Span};
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, encode_array_len, wire_struct};
use crate::wire::tolerant::{strict, strict_field, tolerant};

strict_field!(ClusterEventKind, EventState, EventAuthor);
tolerant!(CatalogCall, CatalogDone, EventsCall, EventsPage, EventCall, EventPage, PlacementCall, PlacementPage);

/// Submits or controls an event, or changes settings or marks. The response comes when the change is in the log.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct CatalogCall {
    #[serde(with = "strict")]
    pub order: CatalogOrder,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct CatalogDone {
    #[serde(with = "strict")]
    pub result: CatalogResult,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct EventsCall {
    /// Maximum number of ended events. All open ones are listed.
    pub ended: u32,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct EventsPage {
    /// The newest first.
    pub events: Vec<EventSummary>,
    /// The group's date.
    pub date: Date,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct EventSummary {
    pub number: u64,
    pub kind: ClusterEventKind,
    pub state: EventState,
    pub by: EventAuthor,
    /// The subject of the event, such as `n3 with n10`.
    pub subject: String,
    pub reason: String,
    pub steps: u32,
    /// The number of steps that have reached their goals.
    pub done: u32,
    pub skipped: u32,
    /// What it waits for, or why it has skipped steps.
    pub detail: String,
    pub submitted: Date,
    /// When its state or one of its steps last changed.
    pub changed: Date,
    /// The longest time for which one of its steps has been waiting for a silent node or group.
    pub silence: Span,
}

impl EventSummary {
    /// Whether it has been waiting for a silent node or group for so long that an operator should look.
    pub fn is_stuck(&self) -> bool {
        self.silence >= Span::from_millis(30_000)
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct EventCall {
    pub number: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct EventPage {
    /// The event; `None` if it is not kept.
    #[serde(with = "strict")]
    pub event: Option<Arc<ClusterEvent>>,
    /// What its first open steps wait for.
    pub waits: Vec<StepWait>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct StepWait {
    pub step: u32,
    /// The explanation, such as `g2 has no leader`.
    pub text: String,
    /// For a move in progress: the source's last report.
    pub status: Option<MoveStatus>,
}

/// Asks for the settings, the marks and a configuration.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct PlacementCall {
    /// The number of the configuration; `None` for the newest.
    pub number: Option<u64>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct PlacementPage {
    #[serde(with = "strict")]
    pub policy: Policy,
    /// The marks of nodes, sorted.
    #[serde(with = "strict")]
    pub marks: Vec<(NodeId, NodeMarker)>,
    /// The number of the oldest configuration that is kept.
    pub oldest: u64,
    /// The number of the newest one; 0 before the first.
    pub newest: u64,
    /// The configuration; `None` if it is not kept.
    #[serde(with = "strict")]
    pub configuration: Option<Configuration>,
    /// The load, the advice and the dead nodes.
    pub status: PlacementStatus,
}

/// A request that a placer or a closer sends over the links between nodes, to the address of a placer. The receiving
/// node handles it like a client's.
#[derive(Clone, Debug, PartialEq)]
pub struct InternalCall {
    pub group: GroupId,
    /// Identifies the request at the sender.
    pub number: u64,
    /// The request, for the group of the receiving address.
    pub call: Call,
    /// The author of the closing that it records.
    pub by: Option<UserName>,
}

// A placer's call is `[group, number, operator's call]`, and a closer's `[group, number, call, by]`.
impl Encode for InternalCall {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, if self.of_placer().is_some() { 3 } else { 4 });
        self.group.encode(out);
        self.number.encode(out);
        if let Some(call) = self.of_placer() {
            call.encode(out);
        } else {
            self.call.encode(out);
            self.by.encode(out);
        }
    }
}

impl Decode for InternalCall {
    fn decode(reader: &mut Reader<'_>) -> Result<InternalCall, DecodeError> {
        let is_of_placer = reader.array_within(3, 4)? == 0;
        let group = GroupId::decode(reader)?;
        let number = u64::decode(reader)?;
        if is_of_placer {
            return Ok(InternalCall { group, number, call: Call::Operator(OperatorCall::decode(reader)?), by: None });
        }
        match Call::decode(reader)? {
            Call::Operator(_) => Err(DecodeError::Expected("a closer's call")),
            call => Ok(InternalCall { group, number, call, by: Decode::decode(reader)? }),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct InternalAnswer {
    /// The group of the request.
    pub group: GroupId,
    pub number: u64,
    pub response: Response,
}
wire_struct!(InternalAnswer { group, number, response });

/// Marks an [`Origin`] as a placer's. Connections of clients count up from 1.
const PLACER: u64 = 1 << 63;
/// Marks it as a closer's.
const CLOSER: u64 = 1 << 62;

/// Whether events need a call. A placer can neither read the ledger, replace a map, admit a disk nor inject faults.
fn is_for_events(call: &OperatorCall, map: &ClusterMap) -> bool {
    use OperatorCall::{ChangeMembers, Close, LeaderHandover, LeaderStatus, Move, Moves, ReplicaStatus};
    match call {
        LeaderStatus(_) | ReplicaStatus(_) | Moves(_) | OperatorCall::Load(_) => true,
        Move(_) | ChangeMembers(_) | Close(_) | LeaderHandover(_) => true,
        OperatorCall::MoveAccounts(_) | OperatorCall::AccountOrder(_) => true,
        OperatorCall::ChangeCluster(call) => match &call.order {
            ClusterOrder::ReserveGroup(fact) | ClusterOrder::BootstrapGroup(fact) => fact.is_data(),
            ClusterOrder::AbandonGroup(group) => !map.is_placement(*group),
            _ => false,
        },
        _ => false,
    }
}

/// Whether closings need a call.
fn is_for_closings(call: &Call) -> bool {
    match call {
        Call::Map(_) | Call::Report(_) => true,
        Call::Cut(call) => matches!(call.question, CutRequest::Fence(_) | CutRequest::Reach(_)),
        Call::Command(command) => matches!(command.kind, CommandKind::Transaction | CommandKind::TransactionAcross),
        _ => false,
    }
}

impl InternalCall {
    /// The request, if it is a placer's.
    pub fn of_placer(&self) -> Option<&OperatorCall> {
        if let Call::Operator(call) = &self.call { Some(call) } else { None }
    }

    /// The rights with which an admitted call runs.
    pub fn grant(&self) -> Grant {
        if self.of_placer().is_some() { Grant::UNRESTRICTED } else { Grant::of_closer(self.by.clone()) }
    }

    /// Where the response goes, if a node with this map accepts the call from this peer for one of its groups.
    ///
    /// Only a full voter of an open group may call: of the placement group for what events need, and of a data group
    /// for what closings need. So no other node gains their rights.
    pub fn admit(&self, map: &ClusterMap, from: NodeId, target: GroupId) -> Option<Origin> {
        let (sender, fact) = match &self.call {
            Call::Operator(call) if is_for_events(call, map) => (PLACER, map.placement_group()?),
            call if is_for_closings(call) => (CLOSER, map.data_groups().find(|fact| fact.group == self.group)?),
            _ => return None,
        };
        // A map may lag behind the promotion of a learner.
        let may_lead = (fact.voters.contains(&from) || fact.joining.contains(&from)) && !fact.witnesses.contains(&from);
        // The origin encodes the return address, so the node keeps no state for the call.
        let connection = sender | u64::from(from.0) << 32 | u64::from(self.group.0) << 16 | u64::from(target.0);
        (fact.group == self.group && may_lead).then_some(Origin { connection, correlation: self.number })
    }
}

impl InternalAnswer {
    /// The sender, the receiver and the message for a response of `node`, if the origin is that of an [`InternalCall`].
    pub fn to(origin: Origin, node: NodeId, response: &Response) -> Option<(Address, Address, InternalAnswer)> {
        let Origin { connection, correlation: number } = origin;
        let [group, sender_group, sender] = [0, 16, 32].map(|shift| (connection >> shift) as u16);
        (connection & (PLACER | CLOSER) != 0).then(|| {
            let role = if connection & CLOSER == 0 { RoleKind::Placer } else { RoleKind::Mover };
            let from = Address { node, group: GroupId(group), role: RoleKind::Placer };
            let to = Address { node: NodeId(sender), group: GroupId(sender_group), role };
            (from, to, InternalAnswer { group: from.group, number, response: response.clone() })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::client::RefusalReason;
    use crate::message::members::ClusterCall;
    use crate::message::operator::{NoArguments, PageCall};
    use crate::placement::cluster::{GroupFact, GroupStage};

    #[test]
    fn only_a_voter_of_the_open_placement_group_may_call_and_only_for_events() {
        let g0 =
            GroupFact { read_only: vec![NodeId(3)], ..GroupFact::bootstrap_placement(GroupId(0), vec![NodeId(1)]) };
        let mut map = ClusterMap::bootstrap([], [g0, GroupFact::bootstrap(GroupId(1), vec![NodeId(2)], Vec::new())]);
        let admit = |map: &ClusterMap, from, group, call| {
            InternalCall { group: GroupId(group), number: 7, call: Call::Operator(call), by: None }.admit(
                map,
                NodeId(from),
                GroupId(1),
            )
        };
        let close = || OperatorCall::Close(NoArguments {});
        let origin = admit(&map, 1, 0, close()).unwrap();
        let (from, to, answer) =
            InternalAnswer::to(origin, NodeId(2), &Response::refused(RefusalReason::NotLeader)).unwrap();
        assert_eq!((from.group.0, to.node.0, to.group.0, answer.number), (1, 1, 0, 7));
        assert_eq!(InternalAnswer::to(Origin { connection: 9, correlation: 7 }, NodeId(2), &answer.response), None);

        assert_eq!([(2, 0), (2, 1), (3, 0)].map(|(from, group)| admit(&map, from, group, close())), [None; 3]);
        let adopt = OperatorCall::ChangeCluster(ClusterCall { order: ClusterOrder::AdoptMap(map.clone()) });
        let log = OperatorCall::Log(PageCall { from: 0, limit: 1 });
        assert_eq!([adopt, log].map(|call| admit(&map, 1, 0, call)), [None; 2]);
        map.groups[0].stage = GroupStage::Closed;
        assert_eq!(admit(&map, 1, 0, close()), None);
    }

    #[test]
    fn only_a_voter_of_a_data_group_may_call_as_a_closer() {
        let g0 = GroupFact::bootstrap_placement(GroupId(0), vec![NodeId(1)]);
        let map = ClusterMap::bootstrap([], [g0, GroupFact::bootstrap(GroupId(1), vec![NodeId(2)], Vec::new())]);
        let admit = |(from, group)| {
            let call = Call::Report(crate::message::report::ReportCall::Names(1));
            InternalCall { group: GroupId(group), number: 7, call, by: None }.admit(&map, NodeId(from), GroupId(1))
        };
        assert_eq!([(1, 0), (1, 1), (3, 1)].map(admit), [None; 3]);
        let response = Response::refused(RefusalReason::Lagging);
        let (_, to, _) = InternalAnswer::to(admit((2, 1)).unwrap(), NodeId(1), &response).unwrap();
        assert_eq!(to, Address { node: NodeId(2), group: GroupId(1), role: RoleKind::Mover });
    }
}

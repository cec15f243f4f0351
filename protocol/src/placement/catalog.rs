//! The commands that change the catalog, which is the replicated state of the placement group, and their results.
//! `ledger/src/catalog/` applies them.

use std::sync::Arc;

use super::access::AccessList;
use super::cluster::NODES_LIMIT;
use super::configuration::Configuration;
use super::event::{EventAuthor, EventRequest, EventState, StepStage};
use super::policy::Setting;
use crate::ids::{GroupId, NodeId};
use crate::wire::codec::{Nothing, wire_enum, wire_struct, wire_tags};

/// Maximum number of events that are kept. An open event is never dropped.
pub const EVENTS_LIMIT: usize = 1000;
/// Maximum number of open events. Repairs may exceed it by as many again.
pub const OPEN_EVENTS_LIMIT: usize = 64;

/// An operator's note on a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NodeMarker {
    /// Repair may use it to replace a dead node.
    Spare,
    /// It is down on purpose, so repair does not replace it.
    Maintenance,
}
wire_tags!(NodeMarker { 1 => Spare, 2 => Maintenance });

/// A change of the catalog that an operator or a policy asks for. Each may be repeated.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum CatalogOrder {
    /// Submit an event. If it repeats an open one, that one is resumed at the new pace instead.
    Submit(Box<EventRequest>),
    /// Pause the event with this number.
    Pause(u64),
    /// Resume it, including moves that were paused one by one.
    Resume(u64),
    Cancel(u64),
    /// Change settings: all of them, or none.
    Set(Vec<(Setting, u64)>),
    /// Set the marks of nodes; `None` clears one.
    Mark(Vec<(NodeId, Option<NodeMarker>)>),
    /// An operator has chosen this group's leader: balancing leaves it alone for `rest_for`.
    KeepLeader(GroupId),
}
wire_enum!(CatalogOrder { 1 => Submit, 2 => Pause, 3 => Resume, 4 => Cancel, 5 => Set, 6 => Mark, 7 => KeepLeader });

impl CatalogOrder {
    /// Whether it is within all limits.
    pub fn is_valid(&self) -> bool {
        match self {
            CatalogOrder::Submit(request) => request.is_valid(),
            CatalogOrder::Set(values) => {
                values.len() <= Setting::ALL.len() && values.iter().all(|(name, value)| name.unit().allows(*value))
            }
            CatalogOrder::Mark(marks) => marks.len() <= NODES_LIMIT,
            CatalogOrder::Pause(_)
            | CatalogOrder::Resume(_)
            | CatalogOrder::Cancel(_)
            | CatalogOrder::KeepLeader(_) => true,
        }
    }
}

/// New stages for some steps of an event.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct EventAdvance {
    pub event: u64,
    /// The [`version`](super::event::ClusterEvent::version) for which the stages were decided. They have no effect on
    /// any other version.
    pub version: u64,
    /// The index of each step, with its stage.
    pub stages: Vec<(u32, StepStage)>,
}
wire_struct!(EventAdvance { event, version, stages });

/// A command in the placement group's log.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum CatalogCommand {
    /// Executes an order. The author comes from the node that admitted it, never from the client.
    Order((CatalogOrder, EventAuthor)),
    /// Logs the progress of an event.
    Advance(EventAdvance),
    /// Logs the next configuration, as a difference.
    Configure(Configuration),
    /// Replaces the access list with one that has a higher number.
    Access((Arc<AccessList>, EventAuthor)),
}
wire_enum!(CatalogCommand { 1 => Order, 2 => Advance, 3 => Configure, 4 => Access });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CatalogResult {
    /// It has taken effect.
    Done(Nothing),
    /// The new event, or access list, has this number.
    Submitted(u64),
    /// The request repeats the event with this number.
    Repeated(u64),
    /// No such event is kept.
    NoSuchEvent(Nothing),
    /// It is too late: the event is in this state.
    TooLate(EventState),
    /// Too many events are open.
    Full(Nothing),
    /// It exceeds a limit, or was decided for an older state.
    Invalid(Nothing),
}
wire_enum!(CatalogResult {
    1 => Done, 2 => Submitted, 3 => Repeated, 4 => NoSuchEvent, 5 => TooLate, 6 => Full, 7 => Invalid,
});

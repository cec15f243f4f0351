//! Trace events and their text form.

use std::fmt;

use drachma_actors::role::{Message, Trace};
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::client::{Request, Response};

use crate::faults::FaultAction;
use crate::network::Endpoint;

/// The sender or receiver of a message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Party {
    /// A role of a group on a node.
    Role(Address),
    /// A node, or a client.
    End(Endpoint),
}

impl From<Address> for Party {
    fn from(address: Address) -> Party {
        Party::Role(address)
    }
}

impl From<Endpoint> for Party {
    fn from(endpoint: Endpoint) -> Party {
        Party::End(endpoint)
    }
}

/// `g1/n1/Leader`, `n1`, `client 3`.
impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The address of a request to the node itself.
            Party::Role(Address { node, group: GroupId::NONE, .. }) => write!(f, "{node}"),
            Party::Role(Address { node, group, role }) => write!(f, "{group}/{node}/{role:?}"),
            Party::End(Endpoint::Node(node)) => write!(f, "{node}"),
            Party::End(Endpoint::Client(client)) => write!(f, "client {client}"),
        }
    }
}

/// A message, request or response.
#[derive(Clone, Copy, Debug)]
pub enum TracedContent<'a> {
    Message(&'a Message),
    /// A client's request with its correlation id.
    Request(u64, &'a Request),
    /// A response to a client, with the correlation id of its request.
    Response(u64, &'a Response),
}

impl TracedContent<'_> {
    pub fn kind(&self) -> &'static str {
        match self {
            TracedContent::Message(Message::Paxos(message)) => message.kind(),
            TracedContent::Message(Message::Txn(message)) => message.kind(),
            TracedContent::Message(Message::Local(message)) => message.kind(),
            TracedContent::Request(_, request) => request.call.kind(),
            TracedContent::Response(_, response) => response.kind(),
        }
    }
}

impl fmt::Display for TracedContent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TracedContent::Message(message) => write!(f, "{message:?}"),
            TracedContent::Request(correlation, request) => write!(f, "#{correlation:x} {request:?}"),
            TracedContent::Response(correlation, response) => write!(f, "#{correlation:x} {response:?}"),
        }
    }
}

/// A message in transit, with its sender and receiver.
#[derive(Clone, Copy, Debug)]
pub struct TracedMessage<'a> {
    pub from: Party,
    pub to: Party,
    /// The number of its frame, from 1; 0 within a node.
    pub number: u32,
    pub content: TracedContent<'a>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FaultStage {
    Injected,
    /// It waits for a node to reach some point of its work.
    Armed,
    /// A node has reached that point.
    Triggered,
    Ended,
}

impl FaultStage {
    /// The stage in which a fault with these actions begins.
    pub(crate) fn of(actions: &[FaultAction]) -> FaultStage {
        if actions.iter().any(FaultAction::sets_trap) { FaultStage::Armed } else { FaultStage::Injected }
    }
}

/// One event. It borrows its data: most runs keep no trace, and those that do convert it to their own format.
#[derive(Debug)]
pub enum TraceEvent<'a> {
    /// Sent; it will arrive after this many microseconds.
    Sent(TracedMessage<'a>, u64),
    /// Sent, and lost at once.
    Lost(TracedMessage<'a>),
    Arrived(TracedMessage<'a>),
    /// Passed from one role to another on the same node.
    Local(TracedMessage<'a>),
    /// A role makes records durable.
    Persists(Address, PersistToken, &'a [WalRecord]),
    Role(Address, &'a Trace),
    /// A role's deadline has passed.
    Timer(Address),
    /// A frame between these two endpoints is dropped; without a number, their connection breaks.
    Broken(u32, Endpoint, Endpoint, String),
    /// Something happens to a node as a whole, such as `starts`, with details.
    Node(NodeId, &'static str, String),
    Fault(FaultStage, String),
    /// Any other action of the world, such as an operator's order.
    World(&'static str, String),
}

impl fmt::Display for TraceEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TraceEvent::Sent(TracedMessage { from, to, content, .. }, after) => {
                write!(f, "{from} -> {to} {}, arrives in {after} us", content.kind())
            }
            TraceEvent::Lost(TracedMessage { from, to, content, .. }) => write!(f, "{from} -> {to} lost {content}"),
            TraceEvent::Arrived(TracedMessage { from, to, content, .. }) => write!(f, "{to} <- {from} {content}"),
            TraceEvent::Local(TracedMessage { from, to, content, .. }) => write!(f, "{from} -> {to} {content}"),
            TraceEvent::Persists(role, token, records) => {
                write!(f, "{} persists {} {records:?}", Party::from(*role), token.0)
            }
            TraceEvent::Role(role, trace) => write!(f, "{}: {} {}", Party::from(*role), trace.name(), trace.detail()),
            TraceEvent::Timer(role) => write!(f, "{} timer", Party::from(*role)),
            TraceEvent::Broken(_, from, to, what) => write!(f, "{} -> {} {what}", Party::from(*from), Party::from(*to)),
            TraceEvent::Node(node, what, detail) if detail.is_empty() => write!(f, "{node} {what}"),
            TraceEvent::Node(node, what, detail) => write!(f, "{node} {what}: {detail}"),
            TraceEvent::Fault(FaultStage::Injected | FaultStage::Triggered, text) => write!(f, "FAULT {text}"),
            TraceEvent::Fault(FaultStage::Armed, text) => write!(f, "ARMED {text}"),
            TraceEvent::Fault(FaultStage::Ended, text) => write!(f, "HEALED {text}"),
            TraceEvent::World(what, detail) => write!(f, "{what} {detail}"),
        }
    }
}

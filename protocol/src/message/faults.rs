//! Fault injection: message loss, slow links and disks, and crashes at a given step. For tests only; a node ignores it
//! unless its configuration allows it.

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::time::Span;
use crate::wire::codec::wire_tags;
use crate::wire::tolerant::{strict_field, tolerant};

/// The faults to inject from now on. Replaces all previous ones. Does not affect operator requests and their responses.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct FaultsCall {
    /// Faults of frames to other nodes. Frames to nodes that are not listed pass unchanged.
    pub links: Vec<LinkFaults>,
    /// Drop clients' requests.
    pub requests_lost: bool,
    /// Drop responses to clients.
    pub answers_lost: bool,
    /// Stop the process once, at this step.
    #[serde(default)]
    pub trap: Option<Failpoint>,
    /// Make each sync of the log or of a promise take at least this long.
    #[serde(default)]
    pub sync_time: Span,
}

/// Faults of the frames for one node. Rates are per 1,000 frames.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct LinkFaults {
    pub to: NodeId,
    /// Drop all frames, and refuse connections.
    pub cut: bool,
    /// Hold all frames back until this fault ends.
    pub held: bool,
    /// The mean delay. The maximum is twice that, so frames overtake each other.
    pub delay: Span,
    /// Dropped frames per 1,000.
    pub lost: u32,
    /// Duplicated frames per 1,000.
    pub doubled: u32,
    /// Frames with a flipped bit, per 1,000.
    pub corrupted: u32,
    /// Frames in the middle of which the connection breaks, per 1,000.
    pub broken: u32,
    /// The steady delay in this direction. Frames keep their order.
    #[serde(default)]
    pub latency: Span,
    /// Bytes per second, for all connections to the node together; 0 is unlimited.
    #[serde(default)]
    pub bandwidth: u64,
}

/// Stops the process at a step.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Failpoint {
    /// The message that triggers it.
    pub step: FailpointStep,
    /// Whether to stop right before the message leaves, so that it never does, instead of right after.
    pub before: bool,
    /// Whether to suspend the process (until it receives SIGCONT) instead of ending it.
    pub pause: bool,
}

/// A step of a node's work, identified by a message on which others depend.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum FailpointStep {
    /// A promise to a candidate.
    Promise,
    /// An acceptance, to the leader.
    Accepted,
    /// A heartbeat of a leader.
    Heartbeat,
    /// A request of a coordinator for a vote.
    Prepare,
    /// A participant's vote.
    Vote,
    /// A decision for a participant.
    Resolve,
    /// The acknowledgement of an applied decision.
    Resolved,
    /// The response to a client.
    Answer,
}
wire_tags!(FailpointStep {
    1 => Promise, 2 => Accepted, 3 => Heartbeat, 4 => Prepare, 5 => Vote, 6 => Resolve, 7 => Resolved, 8 => Answer,
});
strict_field!(FailpointStep);

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct FaultsDone {
    /// Whether the node's configuration allows faults; otherwise nothing was changed.
    pub allowed: bool,
}

tolerant!(FaultsCall, FaultsDone);

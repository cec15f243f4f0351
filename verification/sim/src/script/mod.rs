//! Fault scripts: which faults to inject, when, and on which nodes. The same script runs on a simulated cluster and on
//! real processes.
//!
//! A [`Script`] is a list of [`ScriptStep`]s. Its [`Director`] watches the cluster and returns what is due as
//! [`FaultAction`]s: the simulated [`world`](crate::world) carries them out on simulated nodes, `drachma chaos` on
//! processes. Everything that a script leaves open is drawn from a seed.

mod describe;
mod director;
mod setup;
#[cfg(test)]
mod tests;
mod timeline;
mod topology;
mod verb;

use std::collections::BTreeSet;
use std::fmt;

use drachma_protocol::ids::{GroupId, NodeId};

use crate::faults::TrapPoint;

pub use drachma_workload::spec::WorkloadName as Workload;

pub use director::{Director, DirectorView, DueStep, USUAL_STEP};
pub use setup::{shape, swarm};
pub use timeline::{NodeSpan, NodeState, Timeline};
pub use verb::Verb;

#[cfg(doc)]
use crate::faults::FaultAction;

/// A duration in microseconds longer than any run: until something else ends the fault, or the run ends.
pub const FOREVER: u64 = 1 << 50;

#[derive(Clone, Debug, PartialEq)]
pub struct Script {
    /// What it proves if it passes, for reports.
    pub proves: String,
    /// Why it only runs in the simulator; nothing if it also runs on real processes.
    pub simulator_only: Option<String>,
    pub workload: Workload,
    pub clients: u32,
    /// The maximum rate of operations per second, over all clients.
    pub rate: u64,
    /// Duration of faults and load in microseconds. Then everything is repaired and checked.
    pub length: u64,
    /// The longest acceptable time without a response in microseconds, if it is checked.
    pub gap: Option<u64>,
    /// Whether a continuous backup runs beside real processes, and is verified at the end.
    pub backup: bool,
    /// Whether further clients of real processes race for locks over HTTP, and pay while they hold one.
    pub locks: bool,
    pub steps: Vec<ScriptStep>,
}

impl Script {
    pub fn verbs(&self) -> impl Iterator<Item = Verb> {
        self.steps.iter().flat_map(|step| step.verbs.iter().copied())
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct ScriptStep {
    /// Earliest time in microseconds.
    pub at: u64,
    /// Only when this happens.
    pub on: Option<Trigger>,
    /// Repeat at this interval, in microseconds, until the end.
    pub every: Option<u64>,
    /// The kinds of fault; one of them is drawn each time.
    pub verbs: Vec<Verb>,
    pub selector: NodeSelector,
    /// The other ends of the affected links; nothing for all other nodes.
    pub peers: Option<NodeSelector>,
    /// Duration in microseconds.
    pub length: u64,
    /// Frames affected, per 1,000, for faults of single frames.
    pub share: u32,
    /// Delay of frames or jump of a clock, in microseconds.
    pub by: u64,
    pub factor: u32,
    /// For [`Verb::Latency`], in microseconds.
    pub round_trip: u64,
    /// For [`Verb::Throttle`], in bytes per second.
    pub bandwidth: u64,
    /// For [`Verb::SlowSync`], in microseconds.
    pub sync_time: u64,
}

impl ScriptStep {
    /// The numbers of its faults in `docs/internals/testing.md#inject-faults`.
    pub fn faults(&self) -> BTreeSet<u8> {
        let of = |verb: &Verb| match (verb, &self.selector, self.on) {
            (Verb::Kill | Verb::Pause, _, Some(Trigger::Point(_))) => vec![13],
            (Verb::Kill, NodeSelector::Group(_), _) => vec![16],
            (Verb::Kill, NodeSelector::All, _) => vec![17],
            (verb, ..) => verb.faults().to_vec(),
        };
        self.verbs.iter().flat_map(of).collect()
    }
}

/// The condition that a step waits for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Trigger {
    Elected(GroupId),
    /// Clients have got this many `committed` responses.
    Committed(u64),
    /// A group has lost a voter.
    Removed,
    /// A node reaches a point of its work.
    Point(TrapPoint),
}

/// The nodes concerned. If there is a choice, it is drawn each time.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum NodeSelector {
    Nodes(Vec<NodeId>),
    All,
    Group(GroupId),
    Zone {
        name: String,
        nodes: Vec<NodeId>,
    },
    /// The leader of this group, or of any.
    Leader(Option<GroupId>),
    /// A node that does not lead this group, or any node that is not a leader.
    Follower(Option<GroupId>),
    Any,
}

impl fmt::Display for NodeSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeSelector::Nodes(nodes) => {
                f.write_str(&nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", "))
            }
            NodeSelector::All => f.write_str("all"),
            NodeSelector::Group(group) => write!(f, "{group}"),
            NodeSelector::Zone { name, .. } => write!(f, "zone {name}"),
            NodeSelector::Leader(Some(group)) => write!(f, "leader of {group}"),
            NodeSelector::Leader(None) => f.write_str("leader"),
            NodeSelector::Follower(Some(group)) => write!(f, "follower of {group}"),
            NodeSelector::Follower(None) => f.write_str("follower"),
            NodeSelector::Any => f.write_str("any"),
        }
    }
}

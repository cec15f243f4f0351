//! Fault scripts: which faults to inject, when, and on which nodes. The same script runs on a simulated cluster and on
//! real processes.
//!
//! A [`Script`] is a list of [`Step`]s. Its [`Director`] watches the cluster and returns what is due as [`Act`]s: the
//! simulated [`world`](crate::world) carries them out on simulated nodes, `drachma chaos` on processes. Everything that
//! a script leaves open is drawn from a seed.

mod director;
mod growth;
mod stage;
#[cfg(test)]
mod tests;
mod verb;

use std::collections::BTreeSet;
use std::fmt;

use drachma_protocol::ids::{GroupId, NodeId};

use crate::faults::Point;

pub use drachma_workload::play::Name as Workload;

pub use director::{Cue, Director, Seen, USUAL_STEP};
pub use stage::{shape, swarm};
pub use verb::Verb;

#[cfg(doc)]
use crate::faults::Act;

/// A duration in microseconds longer than any run: until something else ends the fault, or the run ends.
pub const FOR_EVER: u64 = 1 << 50;

/// A fault script.
#[derive(Clone, Debug, PartialEq)]
pub struct Script {
    /// What it proves if it passes, for reports.
    pub proves: String,
    /// Why it only runs in the simulator; nothing if it also runs on real processes.
    pub simulator_only: Option<String>,
    /// The workload of the clients.
    pub workload: Workload,
    /// The number of clients.
    pub clients: u32,
    /// The maximum rate of operations per second, over all clients.
    pub rate: u64,
    /// Duration of faults and load in microseconds. Then everything is repaired and checked.
    pub length: u64,
    /// The longest acceptable time without a response in microseconds, if it is checked.
    pub gap: Option<u64>,
    /// Whether a continuous backup runs beside real processes, and is verified at the end.
    pub backup: bool,
    /// The faults.
    pub steps: Vec<Step>,
}

impl Script {
    /// All verbs of its steps.
    pub fn verbs(&self) -> impl Iterator<Item = Verb> {
        self.steps.iter().flat_map(|step| step.verbs.iter().copied())
    }
}

/// A fault to inject.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// Earliest time in microseconds.
    pub at: u64,
    /// Only when this happens.
    pub on: Option<Moment>,
    /// Repeat at this interval, in microseconds, until the end.
    pub every: Option<u64>,
    /// The kinds of fault; one of them is drawn each time.
    pub verbs: Vec<Verb>,
    /// The nodes concerned.
    pub whom: Whom,
    /// Duration in microseconds.
    pub length: u64,
    /// Frames affected, per 1,000, for faults of single frames.
    pub share: u32,
    /// Delay of frames or jump of a clock, in microseconds.
    pub by: u64,
    /// Slowdown factor.
    pub factor: u32,
}

impl Step {
    /// The numbers of its faults in `docs/internals/testing.md#inject-faults`.
    pub fn faults(&self) -> BTreeSet<u8> {
        let of = |verb: &Verb| match (verb, &self.whom, self.on) {
            (Verb::Kill | Verb::Pause, _, Some(Moment::Point(_))) => vec![13],
            (Verb::Kill, Whom::Group(_), _) => vec![16],
            (Verb::Kill, Whom::All, _) => vec![17],
            (verb, ..) => verb.faults().to_vec(),
        };
        self.verbs.iter().flat_map(of).collect()
    }
}

/// The condition that a step waits for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Moment {
    /// A group has a new leader.
    Elected(GroupId),
    /// Clients have got this many `committed` responses.
    Committed(u64),
    /// A group has lost a voter.
    Removed,
    /// A node reaches a point of its work.
    Point(Point),
}

/// The nodes concerned. If there is a choice, it is drawn each time.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Whom {
    /// Exactly these nodes.
    Nodes(Vec<NodeId>),
    /// All nodes.
    All,
    /// All nodes of a group.
    Group(GroupId),
    /// The leader of this group, or of any.
    Leader(Option<GroupId>),
    /// A node that does not lead this group, or any node that is not a leader.
    Follower(Option<GroupId>),
    /// Any one node.
    Any,
}

impl fmt::Display for Whom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Whom::Nodes(nodes) => f.write_str(&nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")),
            Whom::All => f.write_str("all"),
            Whom::Group(group) => write!(f, "{group}"),
            Whom::Leader(Some(group)) => write!(f, "leader of {group}"),
            Whom::Leader(None) => f.write_str("leader"),
            Whom::Follower(Some(group)) => write!(f, "follower of {group}"),
            Whom::Follower(None) => f.write_str("follower"),
            Whom::Any => f.write_str("any"),
        }
    }
}

//! Progress reports for membership and group changes.

use std::fmt;

use drachma_client::ClientError;
use drachma_protocol::ids::{GroupId, NodeId, Slot};

/// What an operation is waiting for. Displays as one line.
#[derive(Debug)]
pub enum Waiting {
    /// The group has no leader.
    Leader(GroupId),
    /// A new group has not elected its first leader, which needs all its nodes.
    FirstLeader(GroupId),
    /// The group is changing its members.
    Members {
        /// The group.
        group: GroupId,
        /// The change, such as `adding n10, removing n3`; `None` if only read-only members are still copying.
        change: Option<String>,
        /// The new replicas that are not ready.
        replicas: Vec<(NodeId, CatchUp)>,
    },
    /// The group cannot close, because it still has a shard.
    Shards(GroupId),
    /// The group cannot close before other groups have finished transactions with it.
    Transactions(GroupId),
    /// The group's leader has not responded to the order to close.
    Closing(GroupId, ClientError),
    /// The group is closed, but the cluster map does not say so yet.
    Closed(GroupId),
    /// A resumed replica has not applied the entry that put it in quarantine.
    Entry(NodeId, Slot),
}

/// How far a new replica has got.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CatchUp {
    /// It does not respond.
    Silent,
    /// It is copying the group's state.
    Copying,
    /// It lacks this many entries.
    Behind(u64),
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Waiting::Leader(group) => write!(f, "{group} has no leader"),
            Waiting::FirstLeader(group) => write!(f, "{group} has no leader yet; all its nodes must be up"),
            Waiting::Members { group, change, replicas } => {
                let replicas = replicas.iter().map(|(node, state)| match state {
                    CatchUp::Silent => format!("no response from {node}"),
                    CatchUp::Copying => format!("{node} is copying the state"),
                    CatchUp::Behind(lag) => format!("{node} is {lag} entries behind"),
                });
                write!(f, "{group}: {}", change.iter().cloned().chain(replicas).collect::<Vec<_>>().join("; "))
            }
            Waiting::Shards(group) => write!(f, "{group} still has a shard"),
            Waiting::Transactions(group) => write!(f, "{group} waits for other groups to finish transactions"),
            Waiting::Closing(group, error) => write!(f, "closing {group}: {error}"),
            Waiting::Closed(group) => write!(f, "{group} is closed; waiting for its nodes to record that"),
            Waiting::Entry(node, slot) => write!(f, "{node} has not applied slot {slot} yet"),
        }
    }
}

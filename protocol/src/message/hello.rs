//! The connection handshake.

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, DirectoryId, NodeId, ProcessId};
use crate::wire::codec::wire_tags;
use crate::wire::tolerant::{strict_field, tolerant};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Caller {
    /// Another node of the cluster.
    Peer,
    Client,
    /// The command line's operator commands.
    Operator,
    /// `cluster init`, the only caller that a node without data talks to.
    Init,
}
wire_tags!(Caller { 1 => Peer, 2 => Client, 3 => Operator, 4 => Init });

/// The first frame of a connection.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Hello {
    /// The lowest version of the protocol that the caller speaks.
    pub lowest: u8,
    /// The highest version of the protocol that the caller speaks.
    pub highest: u8,
    /// The cluster that the caller expects; `None` if a client does not know it.
    pub cluster: Option<ClusterId>,
    pub caller: Caller,
    /// The calling node, if it is a peer.
    #[serde(default)]
    pub node: Option<NodeId>,
    /// The data directory of the calling node, if it is a peer.
    #[serde(default)]
    pub directory: Option<DirectoryId>,
    /// The process of the calling node, if it is a peer.
    #[serde(default)]
    pub process: Option<ProcessId>,
    /// The bearer token of the user for whom a node's HTTP API calls. The connection then has that user's rights, and
    /// no others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Welcome {
    /// The highest version that both support, which applies from here on.
    pub version: u8,
    pub cluster: ClusterId,
    pub node: NodeId,
}

/// The reason why a node closes a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ConnectionRefusal {
    /// No common version.
    Version,
    /// The caller expects another cluster.
    Cluster,
    /// The caller is not a node of this cluster, or its identity is wrong.
    Stranger,
    /// A frame exceeds the limit.
    TooLarge,
    /// A frame or body is malformed, or not allowed in this state of the connection.
    Malformed,
    /// Too many connections, or the caller does not read its responses.
    Overloaded,
    /// The node is shutting down.
    Stopping,
    /// The calling node was removed from the cluster. Only nodes get this.
    Removed,
    /// The node cannot reach the one to which the client wants a tunnel.
    Unreachable,
    /// The node has no data, and waits for a cluster.
    Waiting,
}
wire_tags!(ConnectionRefusal {
    1 => Version, 2 => Cluster, 3 => Stranger, 4 => TooLarge, 5 => Malformed, 6 => Overloaded, 7 => Stopping,
    8 => Removed, 9 => Unreachable, 10 => Waiting,
});

/// A typed error, after which the connection is closed.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Goodbye {
    pub refusal: ConnectionRefusal,
    pub text: String,
}

strict_field!(Caller, ConnectionRefusal);
tolerant!(Hello, Welcome, Goodbye);

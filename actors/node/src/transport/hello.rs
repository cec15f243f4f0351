//! Validates a connection's Hello.

use drachma_protocol::ids::{ClusterId, DirectoryId, NodeId, ProcessId};
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Goodbye, Hello, Welcome};
use drachma_protocol::wire::frame::VERSIONS;

use crate::map_view::MapView;

#[derive(Clone, Debug)]
pub(crate) struct LocalIdentity {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) directory: DirectoryId,
    pub(crate) process: ProcessId,
    /// Its cluster map, which has the nodes that may call.
    pub(crate) view: MapView,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AdmittedCaller {
    Peer(NodeId),
    /// A client, or the command line.
    Client,
}

impl LocalIdentity {
    /// The Hello that this node sends to a peer.
    pub(crate) fn hello(&self) -> Hello {
        Hello {
            lowest: *VERSIONS.start(),
            highest: *VERSIONS.end(),
            cluster: Some(self.cluster),
            caller: Caller::Peer,
            node: Some(self.node),
            directory: Some(self.directory),
            process: Some(self.process),
            token: None,
        }
    }

    /// Checks the caller, and determines the version of the protocol.
    ///
    /// # Errors
    /// The Goodbye, if the caller is refused.
    pub(crate) fn check_hello(&self, hello: &Hello) -> Result<(AdmittedCaller, Welcome), Goodbye> {
        let version = common_version(hello.lowest, hello.highest).ok_or_else(|| {
            let low = VERSIONS.start();
            let high = VERSIONS.end();
            let advice =
                if hello.highest < *low { "upgrade the caller" } else { "use a program of the node's version" };
            goodbye(
                ConnectionRefusal::Version,
                format!("this node supports protocol versions {low} to {high}; {advice}"),
            )
        })?;
        if hello.cluster.is_some_and(|cluster| cluster != self.cluster) {
            return Err(goodbye(ConnectionRefusal::Cluster, format!("this node belongs to cluster {}", self.cluster)));
        }
        let admitted = match hello.caller {
            Caller::Client | Caller::Operator | Caller::Init => AdmittedCaller::Client,
            Caller::Peer => AdmittedCaller::Peer(self.check_peer(hello)?),
        };
        Ok((admitted, Welcome { version, cluster: self.cluster, node: self.node }))
    }

    fn check_peer(&self, hello: &Hello) -> Result<NodeId, Goodbye> {
        let stranger = |text: String| Err(goodbye(ConnectionRefusal::Stranger, text));
        let (Some(_), Some(node), Some(directory)) = (hello.cluster, hello.node, hello.directory) else {
            return stranger("the Hello of a node must contain its cluster, id and data directory".to_owned());
        };
        match self.view.map().node(node) {
            None => return stranger(format!("{node} is not a node of this cluster")),
            Some(fact) if fact.is_removed => return Err(removed(node)),
            Some(_) => {}
        }
        if node == self.node {
            return stranger(format!("{node} is this node itself"));
        }
        if directory == self.directory {
            return stranger(format!("{node} runs on a copy of the data directory of {}", self.node));
        }
        Ok(node)
    }

    /// Checks that the called peer is the one that responds.
    ///
    /// # Errors
    /// A readable description, if it is another one.
    pub(crate) fn check_welcome(&self, called: NodeId, welcome: &Welcome) -> Result<(), String> {
        if welcome.cluster != self.cluster {
            return Err(format!("connected to cluster {}", welcome.cluster));
        }
        if welcome.node != called {
            return Err(format!("connected to {}", welcome.node));
        }
        Ok(())
    }
}

fn common_version(lowest: u8, highest: u8) -> Option<u8> {
    let common = highest.min(*VERSIONS.end());
    (lowest <= common && common >= *VERSIONS.start()).then_some(common)
}

/// The error for a node that was removed.
pub(crate) fn removed(node: NodeId) -> Goodbye {
    goodbye(ConnectionRefusal::Removed, format!("{node} was removed from this cluster"))
}

/// The final message with which a connection is refused or closed.
pub(crate) fn goodbye(refusal: ConnectionRefusal, text: impl Into<String>) -> Goodbye {
    Goodbye { refusal, text: text.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> LocalIdentity {
        let mut map = crate::testing::map(&[1, 2, 3, 5].map(|node| (node, format!("a:{node}"))), &[]);
        map.nodes[3].is_removed = true;
        LocalIdentity {
            cluster: ClusterId(7),
            node: NodeId(1),
            directory: DirectoryId(11),
            process: ProcessId(5),
            view: MapView::new(map, &[]).0,
        }
    }

    fn peer() -> Hello {
        LocalIdentity { node: NodeId(2), directory: DirectoryId(22), ..identity() }.hello()
    }

    fn refusal(hello: &Hello) -> Option<ConnectionRefusal> {
        identity().check_hello(hello).err().map(|goodbye| goodbye.refusal)
    }

    #[test]
    fn peers_and_clients_are_welcome() {
        let (admitted, welcome) = identity().check_hello(&peer()).unwrap();
        assert_eq!(admitted, AdmittedCaller::Peer(NodeId(2)));
        assert_eq!(welcome, Welcome { version: 4, cluster: ClusterId(7), node: NodeId(1) });
        for caller in [Caller::Client, Caller::Operator] {
            let hello = Hello { caller, cluster: None, node: None, directory: None, process: None, ..peer() };
            assert_eq!(identity().check_hello(&hello).unwrap().0, AdmittedCaller::Client);
        }
    }

    #[test]
    fn a_wrong_caller_is_refused_with_the_reason() {
        let cases = [
            // A node and a client of 0.4.0.
            (Hello { lowest: 3, highest: 3, ..peer() }, ConnectionRefusal::Version),
            (Hello { lowest: 3, highest: 3, caller: Caller::Client, ..peer() }, ConnectionRefusal::Version),
            (Hello { lowest: 5, highest: 9, ..peer() }, ConnectionRefusal::Version),
            (Hello { lowest: 0, highest: 0, ..peer() }, ConnectionRefusal::Version),
            (Hello { lowest: 9, highest: 1, ..peer() }, ConnectionRefusal::Version),
            (Hello { cluster: Some(ClusterId(8)), ..peer() }, ConnectionRefusal::Cluster),
            (Hello { cluster: Some(ClusterId(8)), caller: Caller::Client, ..peer() }, ConnectionRefusal::Cluster),
            (Hello { cluster: None, ..peer() }, ConnectionRefusal::Stranger),
            (Hello { node: None, ..peer() }, ConnectionRefusal::Stranger),
            (Hello { directory: None, ..peer() }, ConnectionRefusal::Stranger),
            (Hello { node: Some(NodeId(4)), ..peer() }, ConnectionRefusal::Stranger),
            (Hello { node: Some(NodeId(5)), ..peer() }, ConnectionRefusal::Removed),
            (Hello { node: Some(NodeId(1)), ..peer() }, ConnectionRefusal::Stranger),
            (Hello { directory: Some(DirectoryId(11)), ..peer() }, ConnectionRefusal::Stranger),
        ];
        for (hello, expected) in cases {
            assert_eq!(refusal(&hello), Some(expected), "{hello:?}");
        }
        assert_eq!(refusal(&Hello { highest: 200, ..peer() }), None, "a newer caller that still supports our version");
    }

    #[test]
    fn a_welcome_of_a_different_node_is_detected() {
        let good = Welcome { version: 1, cluster: ClusterId(7), node: NodeId(2) };
        assert!(identity().check_welcome(NodeId(2), &good).is_ok());
        for bad in [Welcome { node: NodeId(3), ..good.clone() }, Welcome { cluster: ClusterId(8), ..good.clone() }] {
            assert!(identity().check_welcome(NodeId(2), &bad).is_err(), "{bad:?}");
        }
    }
}

//! Shares the persisted cluster map with all of the node's threads.

use std::collections::BTreeMap;
use std::sync::Arc;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::client::{MapDone, NodeAddress};
use drachma_protocol::placement::cluster::{ClusterMap, NodeFact};
use drachma_protocol::placement::map::ShardMap;

use tokio::sync::watch;

/// The current map, and the configured addresses, which count for nodes that have never published one.
#[derive(Clone, Debug)]
pub(crate) struct MapView {
    map: watch::Receiver<Arc<ClusterMap>>,
    configured: Arc<BTreeMap<NodeId, String>>,
}

impl MapView {
    /// A view that begins with `map`, and the channel that replaces it.
    pub(crate) fn new(map: ClusterMap, configured: &[(NodeId, String)]) -> (MapView, watch::Sender<Arc<ClusterMap>>) {
        let (publish, map) = watch::channel(Arc::new(map));
        (MapView { map, configured: Arc::new(configured.iter().cloned().collect()) }, publish)
    }

    pub(crate) fn map(&self) -> Arc<ClusterMap> {
        self.map.borrow().clone()
    }

    /// Waits for a map that this copy of the view has not waited for yet.
    pub(crate) async fn changed(&mut self) {
        if self.map.changed().await.is_err() {
            std::future::pending().await // The node stops.
        }
    }

    /// Whether a node was removed from the cluster.
    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        self.map.borrow().node(node).is_some_and(|fact| fact.is_removed)
    }

    /// The address of every node that is not removed.
    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, String> {
        self.map().present_nodes().map(|fact| (fact.node, self.address(fact).clone())).collect()
    }

    fn address<'a>(&'a self, fact: &'a NodeFact) -> &'a String {
        self.configured.get(&fact.node).filter(|_| fact.version == 0).unwrap_or(&fact.address)
    }

    /// The map for clients. `shards` is the initial shard map, or a later one.
    pub(crate) fn for_clients(&self, shards: &ShardMap, name: &str) -> MapDone {
        let map = self.map();
        let mut done = MapDone::of(&map, shards.clone(), name.to_owned());
        for NodeAddress { node, address } in &mut done.nodes {
            if let Some(fact) = map.node(*node) {
                address.clone_from(self.address(fact));
            }
        }
        done
    }
}

/// The number of data groups that have a replica on a node.
pub(crate) fn data_groups_of(map: &ClusterMap, node: NodeId) -> usize {
    map.data_groups().filter(|fact| fact.nodes().any(|other| other == node)).count()
}

/// Maximum number of connections that a node opens to each other one: one for its main thread, and one for each of a
/// data group's two threads.
pub(crate) fn links_of(map: &ClusterMap, node: NodeId) -> usize {
    1 + 2 * data_groups_of(map, node)
}

/// Maximum number of connections from a node: as many as it needs, and as many again while they are being replaced.
pub(crate) fn slots_of(map: &ClusterMap, node: NodeId) -> usize {
    2 * links_of(map, node)
}

/// Maximum number of connections of `own` to and from other nodes.
pub(crate) fn peer_connections(map: &ClusterMap, own: NodeId) -> usize {
    let others = map.present_nodes().filter(|fact| fact.node != own);
    let links = links_of(map, own);
    others.map(|fact| slots_of(map, fact.node) + links).sum()
}

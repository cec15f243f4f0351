//! Adds nodes to a running local cluster, and follows its changes.

use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use drachma_node::storage;
use drachma_protocol::ids::NodeId;

use super::{LocalCluster, LocalError, data, state};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl LocalCluster {
    /// Updates the nodes and groups of the [settings](LocalCluster::settings) from the maps in the data directories.
    pub fn reload(&mut self) {
        let map = data::newest_map(&self.settings, &self.data);
        if map != *self.settings.cluster_map() {
            self.settings = self.settings.clone().with_map(map);
            self.client = None;
        }
    }

    /// The nodes that belong on this machine: without removed ones, and those that have joined elsewhere.
    pub fn local_nodes(&self) -> Vec<NodeId> {
        let nodes = self.settings.nodes().iter().map(|node| node.id);
        nodes.filter(|node| data::is_local(&self.settings, &self.data, *node)).collect()
    }

    /// Starts new nodes that join the running cluster in this zone, without any group. Waits until they serve requests,
    /// and every running node knows them. Nodes that have joined before are only started. See [`LocalCluster::start`]
    /// about the thread.
    ///
    /// # Errors
    /// If the cluster refuses one, no node is running, or this takes longer than `timeout`.
    pub async fn add_nodes(
        &mut self,
        zone: Option<&str>,
        nodes: &[NodeId],
        timeout: Duration,
    ) -> Result<(), LocalError> {
        let deadline = Instant::now() + timeout;
        self.reload();
        let running = self.running();
        let seeds: Vec<&str> = running.iter().filter_map(|node| self.settings.node_address(*node)).collect();
        if seeds.is_empty() {
            return Err(LocalError::State("no node is running; start the cluster with `drachma up`".to_owned()));
        }
        let seeds = seeds.join(",");
        for node in nodes.iter().copied() {
            self.ensure_certificates(&[node])?;
            // A node whose port is taken serves no HTTP; the others do.
            if !self.http.is_empty() && self.assign_http(node).is_ok() && !self.owned {
                state::save_http(&self.data, &self.http)?;
            }
            let address = self.address_for(node)?;
            let words = ["--endpoints", &seeds, "--address", &address]
                .into_iter()
                .chain(zone.into_iter().flat_map(|zone| ["--zone", zone]));
            self.start_with(node, &words.map(str::to_owned).collect::<Vec<_>>())?;
            // One at a time, so that each knows those before it.
            self.wait_ready(node, deadline.saturating_duration_since(Instant::now())).await?;
            state::write(&data::joined_marker(&self.data, node), "")?;
            self.reload();
        }
        while let Some(late) = self.running().into_iter().find(|other| !self.knows(*other, nodes)) {
            if Instant::now() >= deadline {
                return Err(LocalError::State(format!("{late} has not heard of the new nodes; see its log")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn knows(&self, node: NodeId, others: &[NodeId]) -> bool {
        let map = storage::cluster_map(&data::directory(&self.data, node), self.settings.cluster_id(), node);
        self.is_paused(node) || map.is_ok_and(|map| others.iter().all(|other| map.node(*other).is_some()))
    }

    /// Lets the nodes that have joined here follow the configured ones to their new ports; call it before they start.
    ///
    /// # Errors
    /// If no port is free.
    pub fn move_joined(&mut self) -> Result<(), LocalError> {
        for node in self.local_nodes() {
            if self.settings.listed_address(node).is_none() {
                let address = self.new_address(node)?;
                self.moved_addresses.insert(node, address);
            }
        }
        Ok(())
    }

    /// The known address of a node; else a new one.
    fn address_for(&mut self, node: NodeId) -> Result<String, LocalError> {
        match self.settings.node_address(node).or(self.settings.listed_address(node)) {
            Some(known) => Ok(known.to_owned()),
            None => self.new_address(node),
        }
    }

    /// An address with the port that `base_port` would give this node, or else with a free port. A cluster on reserved
    /// ports always uses a free one.
    fn new_address(&mut self, node: NodeId) -> Result<String, LocalError> {
        let derived = self.settings.nodes().first().filter(|_| self.ports.is_empty()).and_then(|first| {
            let address: SocketAddr = first.address.parse().ok()?;
            Some(SocketAddr::new(address.ip(), address.port().checked_add(node.0)?.checked_sub(first.id.0)?))
        });
        let is_unused =
            |address: &String| self.settings.nodes().iter().all(|other| other.id == node || other.address != *address);
        if let Some(address) = derived
            .filter(|address| TcpListener::bind(address).is_ok())
            .map(|address| address.to_string())
            .filter(is_unused)
        {
            return Ok(address);
        }
        Ok(format!("127.0.0.1:{}", self.free_port()?))
    }
}

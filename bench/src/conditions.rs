//! The conditions of a measurement: the cluster as its nodes describe it, and the load generator's machine.

use std::collections::BTreeSet;
use std::time::Duration;

use drachma::cli::output::{bytes, list};
use drachma::cli::version::is_debug_build;
use drachma_admin::count;
use drachma_client::Client;
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::cost::{is_node, labelled_number};

/// How long a node may take to report its state.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A cluster just before a measurement.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct ObservedCluster {
    pub(crate) name: String,
    /// Whether the load generator has started it.
    pub(crate) is_temporary: bool,
    pub(crate) nodes: usize,
    /// The nodes that run on the load generator's machine.
    pub(crate) local_nodes: usize,
    pub(crate) unreachable_nodes: Vec<String>,
    pub(crate) groups: usize,
    /// The different numbers of voters that the groups have.
    pub(crate) replicas: BTreeSet<usize>,
    pub(crate) tls: bool,
    pub(crate) versions: BTreeSet<String>,
    /// Whether any node is a debug build.
    pub(crate) is_debug_build: bool,
    /// Whether the data of a temporary cluster is on a file system in memory.
    pub(crate) is_in_memory: bool,
    /// The ids of transfers and transactions in its history; `None` unless every group has responded.
    pub(crate) stored_ids: Option<u64>,
}

impl ObservedCluster {
    pub(crate) async fn of(cluster: &Cluster, client: &Client) -> ObservedCluster {
        client.refresh_map(RESPONSE_TIMEOUT).await;
        let map = client.map();
        let mut observed = ObservedCluster {
            name: map.name.clone(),
            is_temporary: cluster.is_temporary(),
            nodes: map.nodes.len(),
            groups: map.groups.len(),
            replicas: map.groups.iter().map(|group| group.nodes.len()).collect(),
            tls: client.identity().is_some(),
            is_in_memory: cluster.is_in_memory(),
            stored_ids: count_ids(client).await,
            ..ObservedCluster::default()
        };
        let calls = map.nodes.iter().map(|known| (known.node, GroupId::NONE, OperatorCall::NodeStatus(NoArguments {})));
        for (known, answer) in map.nodes.iter().zip(client.operators(calls.collect(), RESPONSE_TIMEOUT).await) {
            let Ok(OperatorAnswer::NodeStatus(status)) = answer else {
                observed.unreachable_nodes.push(known.node.to_string());
                continue;
            };
            observed.local_nodes += usize::from(is_node(status.process, known.node));
            observed.is_debug_build |= status.is_debug_build;
            observed.versions.insert(status.version);
        }
        observed
    }

    /// Such as `the cluster "shop" with 9 nodes on this machine, 3 groups of 3 replicas, TLS, version 0.5.0`.
    pub(crate) fn describe(&self) -> String {
        let name =
            if self.is_temporary { "a temporary cluster".to_owned() } else { format!("the cluster \"{}\"", self.name) };
        let place = match self.local_nodes {
            0 => String::new(),
            local if local + self.unreachable_nodes.len() == self.nodes => " on this machine".to_owned(),
            local => format!(" ({local} on this machine)"),
        };
        let sizes: Vec<String> = self.replicas.iter().map(usize::to_string).collect();
        format!(
            "{name} with {}{place}, {} of {}, {}, version {}",
            count(self.nodes, "node"),
            count(self.groups, "group"),
            count(sizes.join(" or "), "replica"),
            if self.tls { "TLS" } else { "no TLS" },
            if self.versions.is_empty() { "unknown".to_owned() } else { list(&self.versions) }
        )
    }
}

async fn count_ids(client: &Client) -> Option<u64> {
    let mut ids = 0;
    for group in client.map().groups {
        let (leader, _) = client.leader(group.group, RESPONSE_TIMEOUT).await?;
        let answer = client.operator(leader, group.group, OperatorCall::Totals(NoArguments {}), RESPONSE_TIMEOUT).await;
        let Ok(OperatorAnswer::Totals(totals)) = answer else { return None };
        ids += totals.ids;
    }
    Some(ids)
}

/// The load generator and its machine.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Host {
    pub(crate) version: String,
    pub(crate) is_debug_build: bool,
    pub(crate) cores: usize,
    pub(crate) processor: Option<String>,
    pub(crate) memory_bytes: u64,
    pub(crate) system: String,
}

impl Host {
    pub(crate) fn this() -> Host {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let processors = read("/proc/cpuinfo");
        let model =
            processors.lines().find(|line| line.starts_with("model name")).and_then(|line| line.split_once(':'));
        let system = rustix::system::uname();
        Host {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            is_debug_build: is_debug_build(),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            processor: model.map(|(_, name)| name.trim().to_owned()),
            memory_bytes: labelled_number(&read("/proc/meminfo"), "MemTotal:") * 1024,
            system: format!("{} {}", system.sysname().to_string_lossy(), system.release().to_string_lossy()),
        }
    }

    /// Such as `2 cores (AMD EPYC), 23.5 GiB of memory, Linux 6.1.0`.
    pub(crate) fn describe(&self) -> String {
        let model = self.processor.as_ref().map_or_else(String::new, |name| format!(" ({name})"));
        format!("{}{model}, {} of memory, {}", count(self.cores, "core"), bytes(self.memory_bytes), self.system)
    }
}

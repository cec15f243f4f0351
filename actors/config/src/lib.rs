//! The configuration of a cluster ([`Settings`], from `cluster.toml`) and of each node ([`NodeConfig`]).
//!
//! The text is parsed as written (`raw`), then checked as a whole (`check`, `placement`). A part of it, the shape, is
//! fixed at bootstrap. Each data directory has a copy of that, which then replaces the file's
//! ([`Settings::for_existing_cluster`]). Nodes and groups change later, and the cluster map has them (`existing`).

pub mod address;
mod check;
mod existing;
mod http;
mod local;
mod memory;
mod node;
mod paths;
mod placement;
mod raw;
mod restore;
pub mod shape;
#[cfg(test)]
mod tests;
mod tls;
mod zones;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use drachma_actors::leader::PipelineLimits;
use drachma_formats::text_file::{self, TextError};
use drachma_ledger::collections::table::PARTS;
use drachma_ledger::{Genesis, LedgerLimits};
use drachma_protocol::ids::{ClusterId, GroupId, NodeId};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Span;

/// The built-in sample: three groups of three replicas on nine local nodes, where any account can be created.
pub const SAMPLE: &str = include_str!("../../../cluster.toml");

const SAMPLE_ORIGIN: &str = "the built-in sample";

/// The cluster that scenario files are written for: the sample, but with accounts 1 to 9000 by range.
const BY_RANGE: &str = include_str!("../../../examples/clusters/3x3.toml");

/// Maximum number of nodes in a cluster.
pub const NODES_LIMIT: usize = drachma_protocol::placement::cluster::PRESENT_NODES_LIMIT;
/// Maximum number of groups with a replica on the same node.
pub const GROUPS_PER_NODE_LIMIT: usize = drachma_protocol::placement::cluster::GROUPS_PER_NODE_LIMIT;
pub use address::OwnAddresses;
pub use check::ConfigSource;
pub use drachma_protocol::model::REPLICAS_LIMIT;
pub use http::HttpConfig;
pub use memory::{MemorySettings, sharing_groups};
pub use node::{Fsync, NodeConfig, NodeLimits, StorageConfig, Timers, TlsConfig};
pub use paths::{MovedPath, PathKey, base_directory};
pub use placement::shards_row;
pub use restore::{RestoreSource, RestoredKeys, RestoredUsers};
pub use shape::difference;
pub use tls::TlsMode;
use tracing_subscriber::filter::{ParseError, Targets};
pub use zones::zone;

#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub struct SettingsError {
    /// The file, or `the built-in sample`.
    pub origin: String,
    /// Line and column from 1, if the error has a position.
    pub at: Option<(usize, usize)>,
    /// What is wrong, and what is allowed.
    pub message: String,
}

impl SettingsError {
    /// The file, with the position if there is one: `cluster.toml:3:9`.
    pub fn location(&self) -> String {
        match self.at {
            Some((line, column)) => format!("{}:{line}:{column}", self.origin),
            None => self.origin.clone(),
        }
    }
}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.location(), self.message)
    }
}

impl From<TextError> for SettingsError {
    fn from(TextError { file, at, message }: TextError) -> SettingsError {
        SettingsError { origin: file, at, message }
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NodeSettings {
    pub id: NodeId,
    /// The address that others connect to, `host:port`.
    pub address: String,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct GroupSettings {
    pub id: GroupId,
    /// The nodes of its voters, including witnesses, in order.
    pub nodes: Vec<NodeId>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LogSettings {
    /// A level or a filter of `tracing`.
    pub level: String,
    /// JSON lines instead of text.
    pub json: bool,
}

impl LogSettings {
    /// Parses a level, or a list such as `info,audit=debug`.
    ///
    /// # Errors
    /// If a level is unknown, or an item has several `=`.
    pub fn filter(level: &str) -> Result<Targets, ParseError> {
        // `Targets` takes an empty item or level for `error`, and refuses the filters of spans, which nodes do not
        // have.
        let items = level.split(',').map(|item| item.trim().trim_end_matches('='));
        items.filter(|item| !item.is_empty() && !item.contains(['[', ']'])).collect::<Vec<_>>().join(",").parse()
    }
}

/// A checked configuration.
#[derive(Clone, Debug)]
pub struct Settings {
    origin: String,
    name: String,
    id: Option<ClusterId>,
    data_dir: PathBuf,
    moved: Vec<MovedPath>,
    listen: Option<String>,
    // From the command line, in the settings of a single node.
    own: OwnAddresses,
    // The nodes whose address is configured. `up` starts them there; once they run, the cluster map says where they
    // are.
    listed: Vec<NodeSettings>,
    // The zones that the configuration gives. Each node publishes its own when it starts.
    zones: BTreeMap<NodeId, String>,
    // The zones that the configuration prefers for leaders. A node publishes them if they have changed.
    leader_zones: Option<Vec<String>>,
    // The read-only members that the configuration lists. Bootstrapping does not create them.
    read_only: Vec<(GroupId, NodeId)>,
    // The cluster map at bootstrap, and the newest known one.
    initial_map: ClusterMap,
    current_map: ClusterMap,
    // Derived from `current_map` and `listed`.
    nodes: Vec<NodeSettings>,
    groups: Vec<GroupSettings>,
    map: ShardMap,
    timers: Timers,
    storage: StorageConfig,
    limits: LedgerLimits,
    memory: MemorySettings,
    thread_per_group: Option<bool>,
    accounts: u64,
    initial_balance: u128,
    restore: restore::Restore,
    restored_users: Option<RestoredUsers>,
    log: LogSettings,
    // See `port_offset` for nodes that share a host.
    metrics: Option<(String, u16)>,
    http: http::Http,
    tls: tls::Tls,
    // Whether nodes accept requests for fault injection.
    chaos: bool,
    // The deliberate errors of the nodes' wall clocks, in microseconds.
    clocks: Vec<(NodeId, i64)>,
    // See `NodeConfig::table_parts`.
    small_tables: bool,
    pipeline: PipelineLimits,
    link_delay: Span,
    warnings: Vec<String>,
}

impl Settings {
    /// Reads the configuration: `config`, else the file named by `DRACHMA_CONFIG`, else `./cluster.toml`, else the
    /// built-in sample. Its paths are relative to its [directory](base_directory).
    ///
    /// # Errors
    /// If the file cannot be read or is invalid.
    pub fn load(config: Option<&Path>) -> Result<Settings, SettingsError> {
        // An empty variable counts as unset.
        let variable = || std::env::var_os("DRACHMA_CONFIG").filter(|value| !value.is_empty()).map(PathBuf::from);
        let named = config.map(Path::to_path_buf).or_else(variable);
        let path = match named {
            Some(path) => path,
            None if Path::new("cluster.toml").exists() => PathBuf::from("cluster.toml"),
            None => return Ok(Settings::sample()),
        };
        let text = text_file::read(&path).map_err(|error| SettingsError {
            message: format!("{}; name a configuration with --config or DRACHMA_CONFIG", error.message),
            ..SettingsError::from(error)
        })?;
        Ok(Settings::parse(&text, &path.display().to_string())?.resolved(&path))
    }

    /// Checks the text of a configuration; `origin` names it in errors. Its directories stay as written.
    ///
    /// # Errors
    /// With line and column, what is wrong, and what is allowed.
    pub fn parse(text: &str, origin: &str) -> Result<Settings, SettingsError> {
        let source = ConfigSource { text, origin };
        tls::check_exposure(&source, check::settings(&source)?)
    }

    pub fn sample() -> Settings {
        Settings::parse(SAMPLE, SAMPLE_ORIGIN).expect("the sample is tested")
    }

    /// Whether this is the built-in sample, because there is no configuration.
    pub fn is_sample(&self) -> bool {
        self.origin.starts_with(SAMPLE_ORIGIN)
    }

    /// The cluster that scenario files are written for: like the sample, but accounts 1 to 3000 are in g1, 3001 to 6000
    /// in g2, 6001 to 9000 in g3, and there are no others.
    pub fn by_range() -> Settings {
        Settings::parse(BY_RANGE, "the built-in cluster for scenarios").expect("the sample is tested")
    }

    /// The origin of the configuration, for messages.
    pub fn origin(&self) -> &str {
        &self.origin
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The directory with one directory per node.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Every node, by id.
    pub fn nodes(&self) -> &[NodeSettings] {
        &self.nodes
    }

    /// Every data group, by id. The [cluster map](Settings::cluster_map) also has the placement group.
    pub fn groups(&self) -> &[GroupSettings] {
        &self.groups
    }

    pub fn group(&self, id: GroupId) -> Option<&GroupSettings> {
        self.groups.iter().find(|group| group.id == id)
    }

    /// The data groups in which a node votes.
    pub fn groups_of(&self, node: NodeId) -> Vec<GroupId> {
        self.groups.iter().filter(|group| group.nodes.contains(&node)).map(|group| group.id).collect()
    }

    pub fn node_address(&self, id: NodeId) -> Option<&str> {
        self.nodes.iter().find(|node| node.id == id).map(|node| node.address.as_str())
    }

    /// All addresses, in the order of the nodes.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address.clone()).collect()
    }

    /// The addresses at which nodes other than `except` may be: the configured ones, and then those in the cluster map.
    pub fn seeds(&self, except: Option<NodeId>) -> Vec<String> {
        let moved = self
            .current_map
            .present_nodes()
            .filter(|fact| fact.version > 0 && self.node_address(fact.node) != Some(&fact.address));
        let all =
            self.nodes.iter().map(|node| (node.id, &node.address)).chain(moved.map(|fact| (fact.node, &fact.address)));
        all.filter(|(node, _)| Some(*node) != except).map(|(_, address)| address.clone()).collect()
    }

    /// The owner of each shard, at epoch 1.
    pub fn shard_map(&self) -> ShardMap {
        self.map.clone()
    }

    pub fn timers(&self) -> Timers {
        self.timers
    }

    /// The limits that are part of the cluster's identity.
    pub fn limits(&self) -> LedgerLimits {
        self.limits
    }

    /// Accounts 1 to this number exist from the start.
    pub fn accounts(&self) -> u64 {
        self.accounts
    }

    /// The initial balance of each of them.
    pub fn initial_balance(&self) -> u128 {
        self.initial_balance
    }

    pub fn log(&self) -> &LogSettings {
        &self.log
    }

    /// Settings that are allowed but unwise.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The settings that are fixed at bootstrap, as text with one fact per line, to show differences.
    pub fn shape(&self) -> String {
        shape::shape(self)
    }

    /// The settings that are fixed at bootstrap, as TOML, from which [`Settings::for_existing_cluster`] restores them.
    pub fn bootstrap_toml(&self) -> String {
        shape::bootstrap_toml(self)
    }

    /// The cluster's id, if it is known: written in the configuration, or taken from a data directory.
    pub fn known_id(&self) -> Option<ClusterId> {
        self.id
    }

    /// The cluster's id; 0, which no cluster has, while it is not known.
    pub fn cluster_id(&self) -> ClusterId {
        self.id.unwrap_or(ClusterId(0))
    }

    /// The same settings for the cluster with this id.
    #[must_use]
    pub fn with_id(self, id: ClusterId) -> Settings {
        Settings { id: Some(id), ..self }
    }

    /// The same cluster with its nodes' directories in this one.
    #[must_use]
    pub fn with_data_dir(self, data_dir: PathBuf) -> Settings {
        Settings { data_dir, ..self }
    }

    /// The initial state of a group.
    pub fn genesis(&self, group: GroupId) -> Genesis {
        Genesis {
            group,
            map: self.map.clone(),
            accounts: self.accounts,
            initial_balance: self.initial_balance,
            limits: self.limits,
            ancestors: self.restore.ancestors.clone(),
        }
    }

    pub fn memory(&self) -> MemorySettings {
        self.memory
    }

    /// The configuration of a node; `data` is its own directory. Nothing if the node does not exist.
    pub fn node_config(&self, node: NodeId, data: PathBuf) -> Option<NodeConfig> {
        let own = self.nodes.iter().find(|known| known.id == node)?;
        Some(NodeConfig {
            node,
            cluster: self.cluster_id(),
            name: self.name.clone(),
            bootstrap: self.bootstrap_toml(),
            first_groups: self.initial_map.groups.clone(),
            settings: self.to_toml(),
            tls: self.tls_config(node, data.parent().unwrap_or(&data)),
            data,
            listen: self.listen_address(own),
            nodes: self.listed.iter().chain([own]).map(|node| (node.id, node.address.clone())).collect(),
            seeds: Vec::new(),
            zone: self.zones.get(&node).cloned(),
            leader_zones: self.leader_zones.clone(),
            genesis: self.genesis(GroupId::NONE),
            timers: self.timers,
            storage: self.storage,
            memory: self.memory,
            thread_per_group: self.thread_per_group,
            metrics: self.metrics_address(node),
            http: self.http_config(node),
            faults: self.chaos,
            clock_ahead: self.clocks.iter().find(|(id, _)| *id == node).map_or(0, |(_, ahead)| *ahead),
            table_parts: self.table_parts(),
            pipeline: self.pipeline,
            link_delay: self.link_delay,
        })
    }

    /// See [`NodeConfig::table_parts`].
    pub fn table_parts(&self) -> usize {
        if self.small_tables { 1 } else { PARTS }
    }

    /// The same cluster, with nodes that accept requests for fault injection.
    #[must_use]
    pub fn with_chaos(self) -> Settings {
        Settings { chaos: true, ..self }
    }

    /// The same cluster with different addresses and without metrics and HTTP, whose ports might be in use. Nodes that
    /// are not named keep their address.
    #[must_use]
    pub fn with_ports(mut self, addresses: Vec<(NodeId, String)>) -> Settings {
        self.listen = None;
        self.metrics = None;
        self.http = http::Http { threads: self.http.threads, ..Default::default() };
        for (id, address) in addresses {
            let facts =
                self.initial_map.nodes.iter_mut().chain(&mut self.current_map.nodes).filter(|fact| fact.node == id);
            let listed = self.listed.iter_mut().filter(|node| node.id == id).map(|node| &mut node.address);
            for old in facts.map(|fact| &mut fact.address).chain(listed) {
                old.clone_from(&address);
            }
        }
        self.derived()
    }

    /// A complete `cluster.toml` of the effective settings, with the groups as they were at bootstrap.
    pub fn to_toml(&self) -> String {
        shape::to_toml(self, &[])
    }
}

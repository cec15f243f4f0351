//! A node's configuration.

use std::path::PathBuf;

use drachma_actors::leader::PipelineLimits;
use drachma_ledger::Genesis;
use drachma_protocol::ids::{ClusterId, NodeId};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::time::Span;
use drachma_protocol::wire::frame::LIMIT_PEER;

use super::MemorySettings;

#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub node: NodeId,
    pub cluster: ClusterId,
    pub name: String,
    /// The settings that were fixed at bootstrap, for nodes whose disk is replaced.
    pub bootstrap: String,
    /// The groups with which the cluster was created.
    pub first_groups: Vec<GroupFact>,
    /// The whole configuration as text, for joining nodes that have none.
    pub settings: String,
    /// The node's data directory, which must be formatted.
    pub data: PathBuf,
    /// The address on which it listens, as `host:port`.
    pub listen: String,
    /// The address that this node publishes, and the configured ones of others. Those count until a node has published
    /// its own, and are seeds afterwards.
    pub nodes: Vec<(NodeId, String)>,
    /// Further addresses at which it looks for peers that it cannot reach.
    pub seeds: Vec<String>,
    /// The zone that it publishes; `None` keeps the one that it has published before, if any.
    pub zone: Option<String>,
    /// The zones that are preferred for leaders; `None` keeps those that the cluster has.
    pub leader_zones: Option<Vec<String>>,
    /// The initial state of every group, except for the group's id.
    pub genesis: Genesis,
    pub timers: Timers,
    pub storage: StorageConfig,
    /// The memory budget, and the limits of a group while this node leads it.
    pub memory: MemorySettings,
    /// Whether data groups get threads of their own; `None` leaves that to the number of cores.
    pub thread_per_group: Option<bool>,
    /// The address on which metrics are served, as `host:port`; `None` for no metrics.
    pub metrics: Option<String>,
    /// The HTTP API; `None` if it is not served.
    pub http: Option<super::HttpConfig>,
    /// The TLS settings; `None` for plain connections only.
    pub tls: Option<TlsConfig>,
    /// Whether fault injection is allowed, for tests of whole clusters.
    pub faults: bool,
    /// An artificial error of the wall clock in microseconds, for such tests.
    pub clock_ahead: i64,
    /// The number of parts of a ledger's tables, which sets the size of its history files. Only tests change it, to get
    /// such files after 64 rows instead of 65,536.
    pub table_parts: usize,
    /// The limits of batching and pipelining while this node leads a group.
    pub pipeline: PipelineLimits,
    /// An artificial delay of every frame to another node, for measurements. It applies only with `faults`.
    pub link_delay: Span,
}

impl NodeConfig {
    /// Whether data groups get threads of their own on a machine with this number of cores. With fewer than four,
    /// the log, the history and the HTTP API need the other cores, and further threads would mostly wake each other.
    pub fn has_thread_per_group(&self, cores: usize) -> bool {
        self.thread_per_group.unwrap_or(cores >= 4)
    }
}

#[derive(Clone, Debug)]
pub struct TlsConfig {
    /// Whether connections without TLS are allowed, too, while a cluster switches to TLS.
    pub allows_plain: bool,
    pub identity: PathBuf,
    /// Its `access.toml`.
    pub access: PathBuf,
    /// The suffix of the names in certificates.
    pub domain: String,
}

#[derive(Clone, Copy, Debug)]
pub struct Timers {
    /// Interval between heartbeats of a leader.
    pub heartbeat: Span,
    /// Minimum silence after which a leader is suspected; adapts to the measured heartbeats.
    pub leader_timeout: Span,
    /// How long a majority that has just started waits for the other voters and groups, if that is configured.
    pub start_wait: Option<Span>,
    /// Default deadline of requests.
    pub deadline: Span,
}

impl Timers {
    /// The default of `start_wait`, except in a local cluster.
    pub const START_WAIT: Span = Span::from_millis(10_000);
}

/// Settings of the log and of snapshots.
#[derive(Clone, Copy, Debug)]
pub struct StorageConfig {
    pub fsync: Fsync,
    /// The size of a segment in bytes.
    pub segment_bytes: u64,
    /// A snapshot of a group is taken after about this many bytes of its log were applied.
    pub snapshot_every_bytes: u64,
    /// The time within which the scrubber reads the whole history. If it is below an hour, it applies to all other
    /// files, too.
    pub scrub_every: Span,
    /// The highest format version that the node reads and writes. Not a setting: it belongs to the program.
    pub supported_format: u8,
}

/// When the log is synced.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Fsync {
    /// Before anything that depends on it is acknowledged.
    Always,
    /// At most this long afterwards. A restart of the machine then counts as a wiped disk.
    Interval(Span),
    /// Whenever the operating system decides; otherwise as `Interval`.
    Never,
}

/// Resource limits of a node. A small memory budget lowers the defaults; tests use small values.
#[derive(Clone, Copy, Debug)]
pub struct NodeLimits {
    /// Maximum number of connected clients. Another one replaces an idle client, or gets `Goodbye(Overloaded)`.
    pub clients: usize,
    /// Maximum number of connections without a Hello. Another one replaces the oldest.
    pub before_hello: usize,
    /// Maximum number of clients' tunnels to other nodes. Each owner has a share.
    pub tunnels: usize,
    /// Maximum number of connections to the HTTP API.
    pub http_connections: usize,
    /// Minimum idle time after which a client may be replaced by another.
    pub idle: Span,
    /// Timeout for the TLS handshake of a connection, and again for its Hello. Each takes one round trip at most.
    pub hello: Span,
    /// Timeout for the rest of a frame. The largest one takes 17 s at 2 Mbit/s.
    pub frame: Span,
    /// How long a client may leave its responses unread once its socket is full.
    pub unread: Span,
    /// Maximum number of unanswered requests per connection. Beyond it the node does not read the connection.
    pub requests_per_client: usize,
    /// Maximum size of such requests in bytes. Beyond it the node does not read the connection.
    pub request_bytes_per_client: usize,
    /// Maximum size of all clients' complete requests in bytes. Beyond it new requests are refused as overloaded.
    pub request_bytes: usize,
    /// Maximum size of clients' incomplete frames in bytes. A connection whose owner has more than its share
    /// is closed, so that the others can continue.
    pub partial_bytes: usize,
    /// Maximum size of peers' incomplete frames in bytes.
    pub peer_bytes: usize,
    /// Maximum size of a client's unread responses in bytes. A client that exceeds it is disconnected.
    pub answer_bytes_per_client: usize,
    /// Maximum size of all clients' unread responses in bytes. Beyond it, a client may only have
    /// [`answer_bytes_reserved`](NodeLimits::answer_bytes_reserved), or is disconnected.
    pub answer_bytes: usize,
    /// See [`answer_bytes`](NodeLimits::answer_bytes).
    pub answer_bytes_reserved: usize,
    /// Maximum size in bytes of the messages from outside that wait in a mailbox. Further messages from peers are
    /// dropped.
    pub mailbox_bytes: usize,
    /// Maximum number of bytes that wait for a peer's socket, per group and thread. Further frames are dropped and
    /// counted.
    pub link_bytes: usize,
    /// Minimum time without a frame after which a link that was opened on demand is closed.
    pub link_idle: Span,
}

impl Default for NodeLimits {
    fn default() -> NodeLimits {
        const MIB: usize = 1024 * 1024;
        NodeLimits {
            clients: 12_000,
            before_hello: 1_024,
            tunnels: 2_048,
            http_connections: 4_096,
            idle: Span::from_millis(1_000),
            hello: Span::from_millis(5_000),
            frame: Span::from_millis(60_000),
            unread: Span::from_millis(30_000),
            requests_per_client: 64 * 1_024,
            request_bytes_per_client: 8 * MIB,
            request_bytes: 256 * MIB,
            partial_bytes: 128 * MIB,
            peer_bytes: 256 * MIB,
            answer_bytes_per_client: 8 * MIB,
            answer_bytes: 256 * MIB,
            answer_bytes_reserved: 16 * 1024,
            mailbox_bytes: 64 * MIB,
            link_bytes: 8 * MIB,
            link_idle: Span::from_millis(30_000),
        }
    }
}

impl NodeLimits {
    /// The limits for a node with TLS, where the connections without a Hello are on two threads.
    pub fn with_tls(self) -> NodeLimits {
        NodeLimits { before_hello: self.before_hello / 2, ..self }
    }

    /// Reduces the buffers in proportion until they fit their share of the budget. Each keeps room for two frames,
    /// because one owner gets half of it. Idle connections may take half as much again.
    pub fn within_memory(self, memory: MemorySettings) -> NodeLimits {
        const CONNECTION_BYTES: u64 = 24 * 1024;
        let all =
            (self.request_bytes + self.partial_bytes + self.peer_bytes + self.answer_bytes + 2 * self.mailbox_bytes)
                as u64;
        let share = memory.buffers().min(all);
        let part = |bytes: usize| ((bytes as u64 * share / all) as usize).max(2 * LIMIT_PEER);
        let connections = |most: usize| (memory.buffers() / 2 / CONNECTION_BYTES).min(most as u64) as usize;
        NodeLimits {
            clients: connections(self.clients),
            http_connections: connections(self.http_connections),
            tunnels: connections(4 * self.tunnels) / 4,
            request_bytes: part(self.request_bytes),
            partial_bytes: part(self.partial_bytes),
            peer_bytes: part(self.peer_bytes),
            answer_bytes: part(self.answer_bytes),
            mailbox_bytes: part(self.mailbox_bytes),
            ..self
        }
    }

    /// Maximum history files that stay open until a snapshot syncs them, if the process may have `files` open files.
    pub fn unsynced_files(files: usize) -> usize {
        (files / 16).min(1_000)
    }

    /// Reduces the number of connections so that the process can always open files on disk, given that it may have
    /// `files` open files. `peers` of them are for connections to and from other nodes.
    pub fn within_file_limit(self, files: usize, peers: usize, serves_http: bool) -> NodeLimits {
        const OTHER_FILES: usize = 192;
        let reserve = (OTHER_FILES + NodeLimits::unsynced_files(files)).max(256);
        let available = files.saturating_sub(reserve + peers);
        let http_connections = if serves_http { self.http_connections.min(available / 4) } else { 0 };
        // Half as many again for the API's own connections to the nodes.
        let available = available - http_connections * 3 / 2;
        let before_hello = self.before_hello.min(available / 8);
        let tunnels = self.tunnels.min(available / 16);
        // Twice, because as many replaced connections may not be closed yet.
        let clients = self.clients.min(available - 2 * before_hello - tunnels);
        NodeLimits { clients, before_hello, tunnels, http_connections, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::{MemorySettings, NodeLimits};

    #[test]
    fn buffers_shrink_with_the_budget_down_to_two_frames() {
        let limits = |mebibytes: u64| {
            let settings = MemorySettings { budget: Some(mebibytes << 20), ..MemorySettings::default() };
            let reduced = NodeLimits::default().within_memory(settings);
            (reduced.request_bytes >> 20, reduced.partial_bytes >> 20, reduced.mailbox_bytes >> 20, reduced.clients)
        };
        assert_eq!([5_120, 512, 64].map(limits), [(256, 128, 64, 12_000), (25, 12, 8, 2_184), (8, 8, 8, 273)]);
    }

    #[test]
    fn connections_leave_files_for_the_disk() {
        let limits = |files, peers| {
            let NodeLimits { clients, before_hello, .. } = NodeLimits::default().within_file_limit(files, peers, false);
            (clients, before_hello)
        };
        assert_eq!(limits(usize::MAX, 24), (12_000, 1_024));
        assert_eq!(limits(16_384, 24), (12_000, 1_024));
        assert_eq!(limits(4_096, 0), (2_508, 456));
        assert_eq!(limits(1_024, 24), (512, 93));
        assert_eq!(limits(100, 24), (0, 0));
        let NodeLimits { clients, http_connections, .. } = NodeLimits::default().within_file_limit(4_096, 0, true);
        assert_eq!((clients, http_connections), (1_568, 912));
        assert_eq!([1_024, 4_096, 65_536].map(NodeLimits::unsynced_files), [64, 256, 1_000]);
    }
}

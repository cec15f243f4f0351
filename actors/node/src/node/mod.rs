//! A node: its listener, groups and log.
//!
//! The main thread runs the gateway and the inbound connections. The groups run there too, or with enough cores on
//! further threads; see `roles/group.rs`. The log always has its own thread, and so have TLS handshakes and the HTTP
//! API.
//!
//! To start, a node recovers its log, loads the snapshots at which the groups' logs begin, starts the log thread,
//! starts the groups that its cluster map gives it, and listens. It stops in reverse order. A panic on any thread ends
//! the process, because a partly working node is worse than none, and the next start recovers. An entry that panics
//! again then is quarantined; see `process/panics.rs`.

mod host;
mod listeners;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::BTreeMap;
use std::future::Future;
use std::io::Write;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{Addr, AsyncContext, Context};
use actix_rt::{Arbiter, System};
use drachma_actors::role::Input;
use drachma_config::{NodeConfig, NodeLimits, sharing_groups};
use drachma_ledger::snapshot::file::{LedgerSetup, SnapshotName};
use drachma_ledger::{Genesis, Ledger};
use drachma_protocol::ids::{DirectoryId, GroupId, NodeId, ProcessId, Slot};
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::gateway::{self, GatewayActor, PrepareShutdown};
use crate::map_sync::MapSyncDriver;
use crate::map_view::{self, MapView};
use crate::monitor::Monitor;
use crate::monitor::metrics::http;
use crate::process::clock::{Clock, duration};
use crate::process::logging;
use crate::process::memory::MemoryWatch;
use crate::process::panics;
use crate::process::random_u64;
use crate::process::signals::ShutdownSignal;
use crate::process::tasks::Tasks;
use crate::roles::factory::{NodeRoleFactory, RoleFactory};
use crate::roles::group::NodeEnvironment;
use crate::roles::mailbox::{GatewayMailbox, Halt, MailboxGauge, MailboxRegistry};
use crate::security::Security;
use crate::security::reload::TlsReloader;
use crate::storage::{self, LogEvent, NodeStorage, RecoveredDirectory, StorageError};
use crate::transport::seeds::{self, PeerDiscovery};
use crate::transport::{Faults, LocalIdentity, Reachability, ReconnectSignal, ServerState, admission, listener};

use host::GroupHost;
use listeners::Listeners;
pub use listeners::{HttpApiFactory, OutageFlags, TokenAuthenticator};

/// Maximum time for handing over this node's leaderships when it stops. Each leader gives up sooner if its group is
/// fast, and a slower group holds an election.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum time for notifying clients that the node stops.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(700);

/// The reason why a node did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory is unusable.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The identity file or `access.toml` is unusable.
    #[error(transparent)]
    Tls(#[from] drachma_tls::FileError),
    #[error(
        "{0} was removed from its cluster, and its id is never used again. Delete its data directory; the machine can join \
         under a new id"
    )]
    Removed(NodeId),
    #[error("cannot serve {what} on {address}: {error}")]
    Serve {
        /// `metrics` or `http`, as in the configuration.
        what: &'static str,
        address: String,
        error: std::io::Error,
    },
    #[error("cannot listen on {address}: {error}")]
    Listen { address: String, error: std::io::Error },
}

/// Runs a node until it is asked to `stop`. Calls `ready` with its address when it has recovered and listens. `api` is
/// used if the node serves HTTP.
///
/// # Errors
/// If the node cannot start, or is removed from its cluster. A later disk error ends the process.
pub fn run(
    config: &NodeConfig,
    stop: &ShutdownSignal,
    api: HttpApiFactory,
    ready: impl FnOnce(SocketAddr),
) -> Result<(), NodeError> {
    abort_on_panic();
    // If there is no map, opening the directory reports why.
    let map = storage::cluster_map(&config.data, config.cluster, config.node).unwrap_or_default();
    if map.node(config.node).is_some_and(|own| own.is_removed) {
        return Err(NodeError::Removed(config.node));
    }
    let peers = map_view::peer_connections(&map, config.node);
    let limits = NodeLimits::default().within_memory(config.memory).within_file_limit(
        storage::raise_file_limit(),
        peers,
        config.http.is_some(),
    );
    let capacity = config.memory.capacity(sharing_groups(&map, Some(config.node)));
    let roles = NodeRoleFactory { config: config.clone(), capacity, proof_key: storage::proof_key(&config.data) };

    let disk = || {
        let RecoveredDirectory { directory, map, groups, log } =
            storage::open(&config.data, config.cluster, config.node, config.storage)?;
        if let Some(group) = groups.keys().find(|group| map.group(**group).is_none()) {
            return Err(StorageError::UnknownGroup { path: config.data.clone(), group: *group });
        }
        let ledgers = load_snapshots(config, &map, &groups)?;
        let every = config.storage.scrub_every;
        let start = Box::new(move |sink: LogEventSink| {
            Arc::new(log.start(sink.clone()).with_scrubber(every, sink)) as Arc<dyn NodeStorage>
        });
        Ok(RecoveredDisk { directory, map, groups, ledgers, start })
    };
    let ready = |address| {
        stop.make_graceful();
        ready(address);
    };
    serve(config, limits, Arc::new(roles), Some(api), disk, ready, stop.requested())
}

// Loads the snapshots at which the logs begin, of all groups concurrently, because the node serves nothing before the
// last one is loaded. Omits damaged ones if other replicas have the state. A witness has none.
fn load_snapshots(
    config: &NodeConfig,
    map: &ClusterMap,
    groups: &BTreeMap<GroupId, RecoveredLog>,
) -> Result<BTreeMap<GroupId, Box<Ledger>>, StorageError> {
    let begun = std::time::Instant::now();
    let leaving = host::groups_to_leave(map, config.node, groups);
    let needed = groups.iter().filter(|(group, recovered)| {
        recovered.start > Slot(0) && !recovered.incarnation.is_witness() && !leaving.contains(group)
    });
    let has_copy = |fact: &GroupFact| fact.nodes().any(|node| node != config.node && !fact.witnesses.contains(&node));
    let load = |group: GroupId, slot: Slot| {
        let genesis = &Genesis { group, ..config.genesis.clone() };
        let name = SnapshotName { cluster: config.cluster, group, slot };
        let is_only_copy = !map.group(group).is_some_and(has_copy);
        let setup = LedgerSetup { seed: random_u64(), genesis, parts: config.table_parts };
        match storage::load(&config.data, name, setup, config.storage.supported_format) {
            Ok(ledger) => {
                tracing::info!(%group, %slot, millis = begun.elapsed().as_millis() as u64, "snapshot loaded");
                Ok(Some((group, Box::new(ledger))))
            }
            Err(error) if error.is_lost_snapshot() && !is_only_copy => {
                tracing::warn!(%group, %slot, %error, "requesting its contents from other replicas");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = needed.map(|(group, state)| scope.spawn(move || load(*group, state.start))).collect();
        let join = |thread: std::thread::ScopedJoinHandle<'_, _>| {
            thread.join().expect("a panic on that thread ends the process")
        };
        threads.into_iter().filter_map(|thread| join(thread).transpose()).collect()
    })
}

/// The recovered contents of a data directory, from which a node starts.
pub(crate) struct RecoveredDisk {
    pub(crate) directory: DirectoryId,
    pub(crate) map: ClusterMap,
    pub(crate) groups: BTreeMap<GroupId, RecoveredLog>,
    /// The state at which a group's log begins, unless that is the initial one.
    pub(crate) ledgers: BTreeMap<GroupId, Box<Ledger>>,
    /// Starts the log thread.
    pub(crate) start: Box<dyn FnOnce(LogEventSink) -> Arc<dyn NodeStorage>>,
}

/// Receives the events of the log thread.
pub(crate) type LogEventSink = Arc<dyn Fn(LogEvent) + Send + Sync>;

/// Runs a node on the data directory that `open` returns, until `stop` resolves.
pub(crate) fn serve(
    config: &NodeConfig,
    limits: NodeLimits,
    factory: Arc<dyn RoleFactory>,
    api: Option<HttpApiFactory>,
    open: impl FnOnce() -> Result<RecoveredDisk, StorageError>,
    ready: impl FnOnce(SocketAddr),
    stop: impl Future<Output = ()> + 'static,
) -> Result<(), NodeError> {
    let cannot_listen = |error| NodeError::Listen { address: config.listen.clone(), error };
    let clock = Clock::start().ahead(config.clock_ahead);
    let https = config.http.as_ref().and_then(|http| http.certificate.clone());
    let reloader = config.tls.as_ref().map(|tls| TlsReloader::load(tls, config.node, https)).transpose()?;
    let security = reloader.as_ref().map(|reloader| reloader.security.clone());
    let limits = if security.is_some() { limits.with_tls() } else { limits };
    let system = System::new();
    let mut arbiters = Vec::new();
    let outcome = system.block_on(async {
        // Bind first, so that a wrong address is reported without waiting for recovery.
        let socket = listener::bind(&config.listen).map_err(cannot_listen)?;
        let metrics = config.metrics.as_ref().map(|address| bind("metrics", address, http::BACKLOG)).transpose()?;
        let web = config.http.as_ref().map(|http| bind("http", &http.address, listener::BACKLOG)).transpose()?;

        let disk = open()?;
        let node = assemble(config, limits, factory, disk, clock, security).await;

        let listener = socket.listen(listener::BACKLOG).map_err(cannot_listen)?;
        let address = listener.local_addr().map_err(cannot_listen)?;
        let metrics = metrics.map(|listen| listen()).transpose()?;
        let listeners = Listeners {
            main: listener,
            server: node.server.clone(),
            metrics,
            scrape: node.gateway.clone().recipient(),
        };
        match reloader {
            Some(reloader) => arbiters.push(listeners.open_tls(reloader).map_err(cannot_listen)?),
            None => listeners.open_plain(),
        }
        if let (Some((listen, http)), Some(api), Some(security)) =
            (web.zip(config.http.as_ref()), api, node.server.security.clone())
        {
            let threads = http.threads(cores(), config.memory.bytes());
            arbiters.push(
                listeners::open_api(listen()?, threads, api, &node.server, security, node.outage.clone())
                    .map_err(cannot_listen)?,
            );
        }

        if let Some(security) = &node.server.security {
            node.map_sync.wait_for_access().await;
            security.start();
        }
        tracing::info!(node = %config.node, %address, groups = node.groups, "serves");
        ready(address);

        // In a separate task, because the main future is polled whenever anything happens.
        let ended = actix_rt::spawn(until_end(config.node, node.server.identity.view.clone(), stop)).await;
        tracing::info!(node = %config.node, "stops");
        node.hand_over_leaderships().await;
        arbiters.extend(node.stop().await);
        ended.unwrap_or(Ok(()))
    });
    for arbiter in arbiters {
        arbiter.stop();
        // A panic on that thread would have ended the process.
        let _ = arbiter.join();
    }
    outcome
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

// Waits until the node is asked to stop, or learns that it was removed.
async fn until_end(node: NodeId, mut view: MapView, stop: impl Future<Output = ()>) -> Result<(), NodeError> {
    let removed = async {
        while !view.is_removed(node) {
            view.changed().await;
        }
    };
    tokio::select! {
        () = stop => Ok(()),
        () = removed => Err(NodeError::Removed(node)),
    }
}

struct Node {
    server: Rc<ServerState>,
    map_sync: Rc<MapSyncDriver>,
    // The number of data groups at the start.
    groups: usize,
    gateway: Addr<GatewayActor>,
    outage: OutageFlags,
    host: JoinHandle<Vec<Arbiter>>,
    log: Arc<dyn NodeStorage>,
}

/// Creates the node's components, connects them, and starts its groups.
async fn assemble(
    config: &NodeConfig,
    limits: NodeLimits,
    factory: Arc<dyn RoleFactory>,
    disk: RecoveredDisk,
    clock: Clock,
    security: Option<Arc<Security>>,
) -> Node {
    let context = Context::<GatewayActor>::new();
    let gauge = Arc::new(MailboxGauge::new(limits.mailbox_bytes));
    let gateway = context.address();
    let registry = MailboxRegistry::new(GatewayMailbox::new(gateway.clone(), gauge));
    let seeds = seeds::for_node(config, &disk.map);
    let memory = Arc::new(MemoryWatch::new(config.memory, sharing_groups(&disk.map, Some(config.node))));
    let (view, saved) = MapView::new(disk.map, &config.nodes);
    let environment = NodeEnvironment {
        factory,
        identity: LocalIdentity {
            cluster: config.cluster,
            node: config.node,
            directory: disk.directory,
            process: ProcessId(random_u64().into()),
            view,
        },
        memory,
        mailbox_bytes: limits.mailbox_bytes,
        link_bytes: limits.link_bytes,
        link_idle: duration(limits.link_idle),
        reconnect: ReconnectSignal::default(),
        reachability: Reachability::default(),
        clock,
        log: (disk.start)(sink(registry.clone())),
        registry,
        counters: Arc::default(),
        faults: config.faults.then(|| allow_faults(duration(config.link_delay))),
        security,
        tasks: Tasks::default(),
    };
    let NodeEnvironment { identity, registry, log, counters, faults, security, tasks, .. } = environment.clone();

    // The cluster map and the access list.
    let links = environment.links(GroupId::NONE);
    let map_sync = Rc::new(MapSyncDriver::new(config.node, saved, links.clone(), registry.clone(), counters.clone()));
    let address = config.nodes.iter().find(|(node, _)| *node == config.node).map(|(_, address)| address);
    if let Some(address) = address {
        map_sync.with(|map_sync, _| map_sync.on_start(address, config.zone.as_deref(), clock.date()));
    }
    if let Some(zones) = &config.leader_zones {
        map_sync.with(|map_sync, _| map_sync.on_configured_zones(zones));
    }
    map_sync.load_access(log.access(), security.as_deref());
    tasks.spawn(map_sync.clone().store_access(log.clone(), security.clone()));

    // The gateway, with the monitor.
    let monitor =
        Monitor::start(&environment, map_sync.clone(), config.storage.supported_format, config.timers.leader_timeout);
    let outage = OutageFlags {
        is_cut_off: monitor.is_cut_off.clone(),
        is_isolated: environment.reachability.is_isolated.clone(),
    };
    let ingress = gateway::start(context, config, &environment, map_sync.clone(), links.clone(), monitor);

    // The groups.
    let mut host = GroupHost::new(
        environment,
        gateway.clone(),
        links.clone(),
        map_sync.clone(),
        config.has_thread_per_group(cores()),
    );
    host.begin(disk.groups, disk.ledgers).await;
    // Only now may the map change, because the snapshots were loaded for the map on disk.
    tasks.spawn(map_sync.clone().run(log.clone()));
    // No client or seed may get a map with the node's previous address.
    let mut view = identity.view.clone();
    while view.addresses().get(&config.node).zip(address).is_some_and(|(saved, own)| saved != own) {
        view.changed().await;
    }

    // The transport.
    let discovery = PeerDiscovery { identity: identity.clone(), links, security: security.clone() };
    for seed in seeds {
        tasks.spawn(discovery.clone().run(seed));
    }
    let groups = registry.groups().into_iter().filter(|group| !view.map().is_placement(*group)).count();
    let server = ServerState::new(identity, limits, counters, clock, ingress, tasks.clone());
    let server = Rc::new(ServerState { faults, security, ..server });
    tasks.spawn(admission::disconnect_removed(server.clone()));
    Node { server, map_sync, groups, gateway, outage, host: actix_rt::spawn(host.run()), log }
}

impl Node {
    // Hands this node's leaderships over, so that clients need not wait for elections.
    async fn hand_over_leaderships(&self) {
        let (done, handed_over) = oneshot::channel();
        self.gateway.do_send(PrepareShutdown(done));
        if tokio::time::timeout(HANDOVER_TIMEOUT, handed_over).await.is_err() {
            tracing::warn!("not all leaderships were handed over before the shutdown");
        }
    }

    // Stops gracefully, and returns the threads of the groups. Safety does not depend on this; a crash is just as safe.
    async fn stop(self) -> Vec<Arbiter> {
        // Stop the gateway first, so that its waiting responses reach their clients. An error means that it has already
        // stopped.
        let _ = self.gateway.send(Halt).await;
        let tasks = &self.server.tasks;
        tasks.stopping.cancel();
        let threads = self.host.await.unwrap_or_default();
        tasks.running.close();
        if tokio::time::timeout(CLOSE_TIMEOUT, tasks.running.wait()).await.is_err() {
            tracing::debug!(open = tasks.running.len(), "connections still open at the end of the shutdown");
        }
        self.log.close();
        threads
    }
}

// Tests simulate a full disk by limiting the size of files. Writing beyond the limit must return an error instead of
// ending the process, so handle the signal.
fn allow_faults(link_delay: Duration) -> Arc<Faults> {
    let file_too_large = SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
    match signal(file_too_large) {
        Ok(mut file_too_large) => drop(actix_rt::spawn(async move { while file_too_large.recv().await.is_some() {} })),
        Err(error) => tracing::warn!(%error, "cannot simulate a full disk"),
    }
    tracing::warn!("fault injection is enabled: any client can inject faults; see [chaos] in the configuration");
    Arc::new(Faults::new(link_delay))
}

// Passes events of the log's threads to the replicas that they concern.
fn sink(registry: MailboxRegistry) -> LogEventSink {
    Arc::new(move |event| {
        let (group, input) = match event {
            LogEvent::Persisted(group, token) => (group, Input::Persisted(token)),
            LogEvent::Fetched(group, start, entries) => (group, Input::Fetched { start, entries }),
            LogEvent::Snapshotted { group, slot, bytes } => (group, Input::Snapshotted { slot, bytes }),
            LogEvent::SnapshotDamaged(group, slot) => (group, Input::SnapshotDamaged(slot)),
            LogEvent::SnapshotAbandoned(group) => (group, Input::SnapshotAbandoned),
            LogEvent::SnapshotDue(group) => (group, Input::SnapshotDue),
            LogEvent::LogDamaged(group, damage) => (group, Input::LogDamaged(damage)),
            LogEvent::HistoryDamaged(group, file) => (group, Input::HistoryDamaged { file }),
            LogEvent::TaskDone(group) => (group, Input::TaskDone),
            LogEvent::SnapshotRead { group, slot, offset, piece } => {
                (group, Input::SnapshotRead { slot, offset, piece })
            }
        };
        // The group may have stopped.
        let _ = registry.deliver(group, RoleKind::Replica, vec![input]);
    })
}

// Binds the address for metrics or HTTP. Listening begins only when the returned function is called, so that
// connections are refused during recovery instead of waiting for it.
pub(crate) fn bind(
    what: &'static str,
    address: &str,
    backlog: u32,
) -> Result<impl FnOnce() -> Result<TcpListener, NodeError>, NodeError> {
    let failed = move |error| NodeError::Serve { what, address: address.to_owned(), error };
    let socket = listener::bind(address).map_err(failed)?;
    Ok(move || socket.listen(backlog).map_err(failed))
}

/// Ends the process after a panic on any thread. Otherwise, after a role panicked, the process would still answer
/// heartbeats and do nothing else.
pub fn abort_on_panic() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if logging::is_started() {
            // The default hook would wait forever for a reader that has stopped.
            let thread = std::thread::current();
            let trace = Backtrace::capture();
            let trace = if trace.status() == BacktraceStatus::Captured { trace.to_string() } else { String::new() };
            let message = format!("thread '{}' {info}\n{trace}", thread.name().unwrap_or("<unnamed>"));
            let _ = logging::Stderr.write_all(message.as_bytes());
            logging::flush();
        } else {
            default_hook(info);
        }
        if !panics::is_caught() {
            std::process::abort();
        }
    }));
}

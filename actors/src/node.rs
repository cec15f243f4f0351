//! A node: its listener, groups and log.
//!
//! With one group everything runs on one thread: roles, links, gateway and connections. So requests cross threads only
//! for the log. With several groups each one has its own thread, and the gateway has the main thread. The log always
//! has its own, and so have TLS handshakes.
//!
//! To start, a node recovers its log, loads the snapshots at which the groups' logs begin, starts the log thread,
//! creates the groups, fills the registry, starts the groups, and listens. It stops in reverse order. A panic on any
//! thread ends the process, because a partly working node is worse than none, and the next start recovers.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{AsyncContext, Context, Recipient};
use actix_rt::{Arbiter, System};
use drachma_protocol::ids::{DirectoryId, GroupId, Slot};
use drachma_protocol::ledger::Ledger;
use drachma_protocol::ledger::snapshot::file::SnapshotName;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::MapDone;
use drachma_protocol::message::operator::Founding;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::role::Input;
use drachma_protocol::wal::record::Recovered;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use crate::clock::{Clock, duration};
use crate::config::{NodeConfig, NodeLimits};
use crate::counters::Counters;
use crate::doors::Doors;
use crate::factory::{self, RealRoles, RoleFactory};
use crate::gateway::{About, Clients, Front, GatewayActor, TransferAllLeaders};
use crate::group::{self, GroupPlan, StartedGroup};
use crate::mailbox::{GatewayMailbox, Gauge, Halt, MailboxRegistry};
use crate::metrics::http::{self, Scrape};
use crate::security::Security;
use crate::security::reload::Reloader;
use crate::shell::Log;
use crate::storage::{self, LogEvent, StorageError};
use crate::tasks::Tasks;
use crate::transport::{Faults, Identity, ServerState, listener};

/// Maximum time for transferring this node's leaderships when it stops.
const LEAVE: Duration = Duration::from_secs(3);

/// Maximum time for telling clients that the node stops.
const FAREWELL: Duration = Duration::from_millis(700);

/// The reason why a node did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory is unusable.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The identity file or `access.toml` is unusable.
    #[error(transparent)]
    Tls(#[from] drachma_tls::FileError),
    /// Metrics cannot be served.
    #[error("cannot serve metrics on {address}: {error}")]
    Metrics {
        /// The address.
        address: String,
        /// The error of the operating system.
        error: std::io::Error,
    },
    /// The node cannot listen on its address.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The address.
        address: String,
        /// The error of the operating system.
        error: std::io::Error,
    },
}

/// Runs a node until it receives SIGTERM, SIGINT or SIGHUP. Calls `ready` with its address when it has recovered and
/// listens.
///
/// # Errors
/// If the node cannot start. A later disk error ends the process.
pub fn run(config: &NodeConfig, ready: impl FnOnce(SocketAddr)) -> Result<(), NodeError> {
    let factory = Arc::new(RealRoles(config.clone()));
    run_with(config, factory, ready)
}

/// As [`run`], with roles created by `factory`.
///
/// # Errors
/// As [`run`].
pub fn run_with(
    config: &NodeConfig,
    factory: Arc<dyn RoleFactory>,
    ready: impl FnOnce(SocketAddr),
) -> Result<(), NodeError> {
    abort_on_panic();
    let limits = NodeLimits::default().within(raise_file_limit(), config.peer_connections());
    let disk = || {
        let opened = storage::open(&config.data, config.cluster, config.node, config.storage)?;
        if let Some(group) = opened.groups.keys().find(|group| !config.groups.iter().any(|(known, _)| known == *group))
        {
            return Err(StorageError::UnknownGroup { path: config.data.clone(), group: *group });
        }
        let ledgers = load(config, &opened.groups)?;
        let log = opened.log;
        let start = Box::new(move |sink| Arc::new(log.start(sink)) as Arc<dyn Log>);
        Ok(Disk { directory: opened.directory, groups: opened.groups, ledgers, start })
    };
    serve(config, limits, factory, disk, ready, asked_to_stop())
}

// Loads the snapshots at which the logs begin, of all groups concurrently, because the node serves nothing before the
// last one is loaded. Omits damaged ones if other replicas have the state.
fn load(
    config: &NodeConfig,
    groups: &BTreeMap<GroupId, Recovered>,
) -> Result<BTreeMap<GroupId, Box<Ledger>>, StorageError> {
    let begun = std::time::Instant::now();
    let needed = groups.iter().filter(|(_, recovered)| recovered.start > Slot(0));
    let load = |group: GroupId, slot: Slot| {
        let genesis = config.genesis.iter().find(|genesis| genesis.group == group);
        let genesis = genesis.expect("every group has a genesis");
        let name = SnapshotName { cluster: config.cluster, group, slot };
        let alone = config.groups.iter().any(|(known, nodes)| *known == group && nodes.len() == 1);
        match storage::load(&config.data, name, factory::seed(), genesis) {
            Ok(ledger) => {
                tracing::info!(%group, %slot, millis = begun.elapsed().as_millis() as u64, "snapshot loaded");
                Ok(Some((group, Box::new(ledger))))
            }
            Err(error) if error.is_lost_snapshot() && !alone => {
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

/// The contents of a data directory, as needed by the shell.
pub(crate) struct Disk {
    pub(crate) directory: DirectoryId,
    /// The recovered state of each group.
    pub(crate) groups: BTreeMap<GroupId, Recovered>,
    /// The state at which a group's log begins, unless that is the initial one.
    pub(crate) ledgers: BTreeMap<GroupId, Box<Ledger>>,
    /// Starts the log thread.
    pub(crate) start: Box<dyn FnOnce(Sink) -> Arc<dyn Log>>,
}

/// Receives the events of the log thread.
pub(crate) type Sink = Arc<dyn Fn(LogEvent) + Send + Sync>;

/// Runs a node on the data directory that `open` returns, until `stop` resolves.
pub(crate) fn serve(
    config: &NodeConfig,
    limits: NodeLimits,
    factory: Arc<dyn RoleFactory>,
    open: impl FnOnce() -> Result<Disk, StorageError>,
    ready: impl FnOnce(SocketAddr),
    stop: impl Future<Output = ()> + 'static,
) -> Result<(), NodeError> {
    let cannot_listen = |error| NodeError::Listen { address: config.listen.clone(), error };
    let clock = Clock::start().ahead(config.clock_ahead);
    let reloader = config.tls.as_ref().map(|tls| Reloader::load(tls, config.node)).transpose()?;
    let security = reloader.as_ref().map(|reloader| reloader.security.clone());
    let limits = if security.is_some() { limits.with_tls() } else { limits };
    let system = System::new();
    let mut arbiters = Vec::new();
    let outcome = system.block_on(async {
        // Bind first, so that a wrong address is reported without waiting for recovery.
        let socket = listener::bind(&config.listen).map_err(cannot_listen)?;
        let metrics = bind_metrics(config)?;
        let disk = open()?;
        let node = assemble(config, limits, factory, disk, clock, security, &mut arbiters).await;
        let listener = socket.listen(listener::BACKLOG).map_err(cannot_listen)?;
        let address = listener.local_addr().map_err(cannot_listen)?;
        let doors = Doors { main: listener, server: node.server.clone(), metrics, scrape: node.scrape.clone() };
        match reloader {
            Some(reloader) => arbiters.push(doors.open_tls(reloader).map_err(cannot_listen)?),
            None => doors.open_plain(),
        }
        tracing::info!(node = %config.node, %address, groups = node.groups, "serves");
        ready(address);
        // In a separate task, because the main future is polled whenever anything happens.
        let _ = actix_rt::spawn(stop).await;
        tracing::info!(node = %config.node, "stops");
        node.leave(patience(config)).await;
        node.stop().await;
        Ok(())
    });
    for arbiter in arbiters {
        arbiter.stop();
        // A panic on that thread would have ended the process.
        let _ = arbiter.join();
    }
    outcome
}

struct Node {
    server: Rc<ServerState>,
    groups: usize,
    tasks: Tasks,
    gateway: Recipient<Halt>,
    leave: Recipient<TransferAllLeaders>,
    scrape: Recipient<Scrape>,
    roles: Vec<Recipient<Halt>>,
    log: Arc<dyn Log>,
}

async fn assemble(
    config: &NodeConfig,
    limits: NodeLimits,
    factory: Arc<dyn RoleFactory>,
    mut disk: Disk,
    clock: Clock,
    security: Option<Arc<Security>>,
    arbiters: &mut Vec<Arbiter>,
) -> Node {
    let registry = MailboxRegistry::default();
    let counters = Arc::new(Counters::default());
    let faults = config.faults.then(allow_faults);
    let identity = Identity {
        cluster: config.cluster,
        node: config.node,
        directory: disk.directory,
        nodes: config.nodes.iter().map(|(node, _)| *node).collect(),
    };
    let log = (disk.start)(sink(registry.clone()));
    let tasks = Tasks::default();
    let alone = disk.groups.len() == 1;
    let mut started = BTreeMap::new();
    for (group, recovered) in disk.groups {
        let plan = GroupPlan {
            group,
            recovered,
            ledger: disk.ledgers.remove(&group),
            factory: factory.clone(),
            identity: identity.clone(),
            nodes: config.nodes.clone(),
            link_bytes: limits.link_bytes,
            seed: link_seed(disk.directory, group),
            clock,
            registry: registry.clone(),
            log: log.clone(),
            counters: counters.clone(),
            faults: faults.clone(),
            security: security.clone(),
            tasks: tasks.clone(),
        };
        let parts = if alone { group::start(plan) } else { start_apart(plan, arbiters).await };
        started.insert(group, parts);
    }
    wake(config, limits, Shared { registry, counters, identity, clock, log, faults, security, tasks }, started)
}

struct Shared {
    registry: MailboxRegistry,
    counters: Arc<Counters>,
    identity: Identity,
    clock: Clock,
    log: Arc<dyn Log>,
    faults: Option<Arc<Faults>>,
    security: Option<Arc<Security>>,
    tasks: Tasks,
}

// Connects the groups with each other and with the gateway, and starts them.
fn wake(config: &NodeConfig, limits: NodeLimits, shared: Shared, started: BTreeMap<GroupId, StartedGroup>) -> Node {
    let Shared { registry, counters, identity, clock, log, faults, security, tasks } = shared;
    let (clients, gauge) = (Clients::default(), Arc::new(Gauge::default()));
    let about = About {
        node: config.node,
        map: map_of(config),
        founding: Founding { configuration: config.founding.clone() },
        clock,
        counters: counters.clone(),
        faults: faults.clone(),
        security: security.clone(),
    };
    let context = Context::<GatewayActor>::new();
    let gateway = context.address();
    let actor =
        GatewayActor::new(about, registry.clone(), clients.clone(), gauge.clone(), gateway.clone(), log.clone());
    context.run(actor);
    let groups = started.len();
    let (mut mailboxes, mut roles, mut begins) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut bells: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (group, parts) in started {
        mailboxes.insert(group, parts.mailboxes);
        roles.extend(parts.halts);
        begins.push(parts.begin);
        for (node, bell) in parts.bells {
            bells.entry(node).or_default().push(bell);
        }
    }
    registry.fill(mailboxes, GatewayMailbox::new(gateway.clone(), gauge.clone()));
    let (halt, leave, scrape) = (gateway.clone().recipient(), gateway.clone().recipient(), gateway.clone().recipient());
    let front = Front { registry, clients, gateway, gauge, bells, counters: counters.clone() };
    let places = config.places_of_nodes();
    let server = ServerState::new(identity, limits, places, counters, clock, Box::new(front), tasks.clone());
    let server = Rc::new(ServerState { faults, security, ..server });
    for begin in begins {
        // The group's thread lives as long as this one.
        let _ = begin.send(());
    }
    Node { server, groups, tasks, gateway: halt, leave, scrape, roles, log }
}

impl Node {
    // Transfers this node's leaderships, so that clients need not wait for elections.
    async fn leave(&self, patience: Duration) {
        let (done, left) = oneshot::channel();
        self.leave.do_send(TransferAllLeaders(done));
        if tokio::time::timeout(patience, left).await.is_err() {
            tracing::warn!("not all leaderships were transferred before the shutdown");
        }
    }

    // Stops gracefully. Safety does not depend on this; a crash is just as safe.
    async fn stop(self) {
        // Stop the gateway first, so that its waiting responses reach their clients. Errors mean that an actor has
        // already stopped.
        let _ = self.gateway.send(Halt).await;
        self.tasks.stopping.cancel();
        for role in self.roles {
            let _ = role.send(Halt).await;
        }
        self.tasks.running.close();
        if tokio::time::timeout(FAREWELL, self.tasks.running.wait()).await.is_err() {
            tracing::debug!(open = self.tasks.running.len(), "connections still open at the end of the shutdown");
        }
        self.log.close();
    }
}

async fn start_apart(plan: GroupPlan, arbiters: &mut Vec<Arbiter>) -> StartedGroup {
    let arbiter = Arbiter::new();
    let (done, parts) = oneshot::channel();
    arbiter.spawn_fn(move || {
        // The receiver waits below.
        let _ = done.send(group::start(plan));
    });
    arbiters.push(arbiter);
    parts.await.expect("a new thread runs its first task, and a panic there ends the process")
}

// Tests simulate a full disk by limiting the size of files. Writing beyond the limit must return an error instead of
// ending the process, so handle the signal.
fn allow_faults() -> Arc<Faults> {
    let beyond = SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
    match signal(beyond) {
        Ok(mut beyond) => drop(actix_rt::spawn(async move { while beyond.recv().await.is_some() {} })),
        Err(error) => tracing::warn!(%error, "cannot simulate a full disk"),
    }
    tracing::warn!("fault injection is enabled: any client can inject faults; see [chaos] in the configuration");
    Arc::default()
}

// Passes events of the log's threads to the replicas that they concern.
fn sink(registry: MailboxRegistry) -> Sink {
    Arc::new(move |event| {
        let (group, input) = match event {
            LogEvent::Persisted(group, token) => (group, Input::Persisted(token)),
            LogEvent::Fetched(group, start, entries) => (group, Input::Fetched { start, entries }),
            LogEvent::Snapshotted { group, slot, bytes } => (group, Input::Snapshotted { slot, bytes }),
            LogEvent::SnapshotDue(group) => (group, Input::SnapshotDue),
            LogEvent::TaskDone(group) => (group, Input::TaskDone),
            LogEvent::SnapshotRead { group, slot, offset, piece } => {
                (group, Input::SnapshotRead { slot, offset, piece })
            }
        };
        if let Some(mailbox) = registry.role(group, RoleKind::Replica) {
            mailbox.deliver(vec![input], 0);
        }
    })
}

// Binds the address for metrics, if one is configured.
fn bind_metrics(config: &NodeConfig) -> Result<Option<TcpListener>, NodeError> {
    let Some(address) = &config.metrics else { return Ok(None) };
    let listener = listener::bind(address).and_then(|socket| socket.listen(http::BACKLOG));
    listener.map(Some).map_err(|error| NodeError::Metrics { address: address.clone(), error })
}

// Each of the two steps of a leadership transfer takes at most an election timeout.
fn patience(config: &NodeConfig) -> Duration {
    (duration(config.timers.leader_timeout) * 2 + Duration::from_millis(100)).min(LEAVE)
}

fn map_of(config: &NodeConfig) -> MapDone {
    let map = config.genesis.first().map(|genesis| genesis.map.clone());
    let map = map.expect("a cluster has at least one group, and every group a genesis");
    let groups = config.groups.iter().map(|(group, nodes)| GroupFact::founding(*group, nodes.clone(), Vec::new()));
    let nodes = config.nodes.iter().map(|(node, address)| (*node, address.clone()));
    MapDone::of(&ClusterMap::founding(nodes, groups), map, config.name.clone())
}

// Different for each node and group, so that their pauses differ; a directory's id is random.
fn link_seed(directory: DirectoryId, group: GroupId) -> u64 {
    (directory.0 as u64) ^ (directory.0 >> 64) as u64 ^ u64::from(group.0)
}

async fn asked_to_stop() {
    let signals = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()].map(signal);
    let [Ok(mut terminate), Ok(mut interrupt), Ok(mut hang_up)] = signals else {
        tracing::error!("cannot handle signals: this node can only be stopped with SIGKILL");
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        _ = hang_up.recv() => {}
    }
}

/// Ends the process after a panic on any thread. Otherwise, after a role panicked, the process would still answer
/// heartbeats and do nothing else.
pub fn abort_on_panic() {
    let tell = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        tell(info);
        std::process::abort();
    }));
}

// Ten thousand connections need more file descriptors than most shells allow. Returns the new limit.
fn raise_file_limit() -> usize {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize)
}

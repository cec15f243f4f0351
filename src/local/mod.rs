//! Runs the nodes of a configuration as processes on this machine.
//!
//! There are two modes. **Owned** nodes end with this process, in whatever way it ends (the system kills them).
//! **Detached** nodes continue, and state files in the data directory record them, so that `node stop`, `node start`
//! and `down` find them. A process id is trusted only while the process has the arguments of that node.

pub(crate) mod bootstrap;
pub mod data;
pub(crate) mod former_places;
mod http;
mod join;
mod lock;
mod overrides;
pub mod ports;
mod process;
mod state;
mod temporary;
#[cfg(test)]
pub(crate) mod tests;
pub mod tls;
mod watch;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use drachma_client::Client;
use drachma_config::Settings;
use drachma_node::storage::private;
use drachma_protocol::ids::NodeId;
use rustix::process::Signal;
use tokio::task::JoinSet;

use ports::Ports;
use process::{Process, SpawnOptions, StartupState};

pub use http::http_port;
pub use lock::DirectoryLock;
pub use overrides::ConfigOverrides;
pub use temporary::temporary_directory;

/// Tells a node that its cluster is local, and how many nodes share its machine's memory.
/// It is an environment variable because an older node would reject an unknown argument.
pub const NODES_VARIABLE: &str = "DRACHMA_LOCAL_NODES";

/// How long a node may take to shut down before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct LocalOptions {
    /// The executable of the nodes. The default is that of this process.
    pub executable: Option<PathBuf>,
    /// Use free ports instead of the configuration's.
    pub free_ports: bool,
    /// Whether the nodes end with this process, in whatever way it ends. If not, state files record them.
    pub owned: bool,
}

impl LocalOptions {
    /// Free ports, and nodes that end with this process.
    pub fn embedded() -> LocalOptions {
        LocalOptions { executable: None, free_ports: true, owned: true }
    }

    /// The configuration's ports, and nodes that continue without this process.
    pub fn detached() -> LocalOptions {
        LocalOptions { executable: None, free_ports: false, owned: false }
    }
}

/// Why local nodes cannot be started or stopped.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    /// A file or process operation failed.
    #[error("{what}: {error}")]
    Io { what: String, error: std::io::Error },
    /// A node ended at its start, or did not become ready in time.
    #[error("{node} did not start: {message}")]
    NotStarted {
        node: NodeId,
        /// The reason, as printed by the node.
        message: String,
    },
    /// The state of the data directories does not allow it.
    #[error("{0}")]
    Data(String),
    /// No cluster is running, or one with a different configuration.
    #[error("{0}")]
    State(String),
}

impl LocalError {
    fn data(error: impl std::fmt::Display) -> LocalError {
        LocalError::Data(error.to_string())
    }

    fn io(what: String, error: std::io::Error) -> LocalError {
        LocalError::Io { what, error }
    }
}

/// The nodes of a configuration as processes on this machine. Dropping it ends its owned nodes.
pub struct LocalCluster {
    settings: Settings,
    data: PathBuf,
    config: PathBuf,
    executable: PathBuf,
    owned: bool,
    // Whether the configuration and the state were written to their files. That happens when the first node starts, so
    // that a refused start does not overwrite the files of the previous one.
    is_saved: bool,
    processes: BTreeMap<NodeId, Process>,
    // The length of each node's log file when the node was started.
    log_starts: BTreeMap<NodeId, u64>,
    client: Option<Client>,
    // The identity file of that client, unless it is the owner's.
    identity: Option<PathBuf>,
    ports: Vec<Ports>,
    // The HTTP addresses that the configuration lacks, by the number of the node.
    http: BTreeMap<u16, String>,
    // The new addresses of nodes that have joined, and so have none in the configuration.
    moved_addresses: BTreeMap<NodeId, String>,
}

impl LocalCluster {
    /// Prepares a cluster without starting a node. `data` gets one directory per node (`n1`), their log files
    /// (`n1.log`) and, when the first node starts, the effective configuration (`cluster.toml`).
    ///
    /// # Errors
    /// If the directory cannot be created, no ports are free, or it has running nodes of another start.
    pub fn create(settings: Settings, data: PathBuf, options: LocalOptions) -> Result<LocalCluster, LocalError> {
        // Running nodes belong to someone else, and must outlive this value if it is dropped with the error below.
        let mut cluster = LocalCluster::open(settings, data, options.executable)?;
        let running = cluster.running();
        if !running.is_empty() {
            let names: Vec<String> = running.iter().map(ToString::to_string).collect();
            return Err(LocalError::Data(format!(
                "{} already running in {}; run `drachma down` first",
                match names.as_slice() {
                    [one] => format!("{one} is"),
                    many => format!("{} are", many.join(", ")),
                },
                cluster.data.display()
            )));
        }
        cluster.owned = options.owned;
        if options.free_ports {
            let seed = crate::id::random().unwrap_or(0) as u64;
            let ports = ports::reserve(cluster.settings.nodes().len(), seed)
                .map_err(|error| LocalError::io("cannot find free ports".to_owned(), error))?;
            let ids = cluster.settings.nodes().iter().map(|node| node.id);
            let addresses = ids.zip(&ports.ports).map(|(id, port)| (id, format!("127.0.0.1:{port}"))).collect();
            // A throwaway cluster must not use the keys of a real one.
            cluster.settings = cluster.settings.clone().with_ports(addresses).with_tls_dir(None);
            cluster.ports.push(ports);
        }
        Ok(cluster)
    }

    /// Writes the certificates, the effective configuration and the state file, unless they are up to date.
    fn save_state(&mut self) -> Result<(), LocalError> {
        if self.is_saved {
            return Ok(());
        }
        self.ensure_credentials()?;
        // The copy is in another directory than the original, and must name the same places.
        let copy = self.settings.clone().with_data_dir(self.data.clone()).with_tls_dir(Some(self.tls().path().into()));
        state::write(&self.config, &copy.with_absolute_paths().to_toml())?;
        if !self.owned {
            state::save(&self.data, &self.settings, &self.http)?;
        }
        self.is_saved = true;
        Ok(())
    }

    /// The nodes started by `up` from this configuration in this directory.
    ///
    /// # Errors
    /// If there are none, or from a different configuration.
    pub fn attach(settings: Settings, data: PathBuf) -> Result<LocalCluster, LocalError> {
        let mismatch = |problem: &str, advice: &str| {
            let origin = settings.origin();
            let data = data.display();
            let message = format!("{problem} (this command uses {origin}, and the data in {data}); {advice}");
            Err(LocalError::State(message))
        };
        let Some(state) = state::load(&data)? else {
            return mismatch(
                "`drachma up` has not started this cluster",
                "start it with `drachma up`. A node that was started by hand stops on Ctrl-C or SIGTERM",
            );
        };
        match data::settings_from_intact(&settings, &data)? {
            settings if !state.is_from(&settings) => mismatch(
                "the cluster was started from another configuration",
                "use that one, or apply this one with `drachma down` and `drachma up`",
            ),
            settings => {
                let mut cluster = LocalCluster::open(settings, data, None)?;
                cluster.is_saved = true;
                cluster.http = state.http;
                Ok(cluster)
            }
        }
    }

    /// The nodes started by `up` in this directory, from any configuration.
    ///
    /// # Errors
    /// If there are none.
    pub fn started_in(data: PathBuf) -> Result<LocalCluster, LocalError> {
        let place = data.display();
        let Some(started) = state::load(&data)? else {
            let message = format!(
                "no cluster was started with `drachma up` in {place} (see --data). A node that was started by hand \
                 stops on Ctrl-C or SIGTERM"
            );
            return Err(LocalError::State(message));
        };
        let settings = match Settings::load(Some(&data.join("cluster.toml"))) {
            Ok(settings) => settings,
            Err(error) if started.is_of_this_version() => return Err(LocalError::State(error.to_string())),
            // That version wrote the file and needs it unchanged, so the error's advice to edit it would be wrong.
            Err(_) => {
                return Err(LocalError::State(format!(
                    "the cluster in {place} was started by Drachma {}, whose settings this version cannot read. Use \
                     that version's `drachma`, for example to stop it. See docs/operations/upgrade.md",
                    started.version
                )));
            }
        };
        let mut cluster = LocalCluster::open(settings, data, None)?;
        cluster.is_saved = true;
        Ok(cluster)
    }

    /// Finds the nodes that are running in `data`, without owning them.
    fn open(settings: Settings, data: PathBuf, executable: Option<PathBuf>) -> Result<LocalCluster, LocalError> {
        let cannot = |error| LocalError::io(format!("cannot use {}", data.display()), error);
        private::make_directory(&data).map_err(cannot)?;
        let data = data.canonicalize().map_err(cannot)?;
        let executable = match executable {
            Some(path) => path,
            None => std::env::current_exe()
                .map_err(|error| LocalError::io("cannot find the running executable".to_owned(), error))?,
        };
        let config = data.join("cluster.toml");
        let mut cluster = LocalCluster {
            settings,
            data,
            config,
            executable,
            owned: false,
            is_saved: false,
            processes: BTreeMap::new(),
            log_starts: BTreeMap::new(),
            client: None,
            identity: None,
            ports: Vec::new(),
            http: BTreeMap::new(),
            moved_addresses: BTreeMap::new(),
        };
        cluster.refresh();
        Ok(cluster)
    }

    /// Checks for nodes that other commands have started or stopped since.
    fn refresh(&mut self) {
        for node in data::nodes_with_suffix(&self.data, ".pid") {
            let Some(pid) = state::load_pid(&self.data, node) else { continue };
            if self.processes.get(&node).is_some_and(|process| process.pid() == pid) {
                continue;
            }
            // If two commands have started the node at once, the pid file may name the process that has lost.
            let holder = || std::fs::read_to_string(data::lock_file(&self.data, node)).ok()?.trim().parse().ok();
            let is_new = |pid: &u32| self.processes.get(&node).is_none_or(|process| process.pid() != *pid);
            let find = |pid| Process::find(node, &self.data, pid);
            if let Some(process) = find(pid).or_else(|| holder().filter(is_new).and_then(find)) {
                self.processes.insert(node, process);
            }
        }
    }

    /// The effective settings, with the real addresses.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The same cluster, whose nodes run this program from their next start on.
    #[must_use]
    pub fn with_executable(mut self, executable: PathBuf) -> LocalCluster {
        self.executable = executable;
        self
    }

    pub fn executable(&self) -> &Path {
        &self.executable
    }

    /// The directory with one directory per node.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// The addresses of all nodes, running or not.
    pub fn endpoints(&self) -> Vec<String> {
        self.settings.endpoints()
    }

    /// Deletes the data of all nodes, none of which may be running, and [creates](Self::initialize) a new cluster.
    ///
    /// # Errors
    /// If one is running, or a file operation fails.
    pub fn format_all(&mut self) -> Result<(), LocalError> {
        // A restored cluster is created from the data that the restore has put there.
        if !self.settings.is_restored() {
            self.erase()?;
        }
        self.initialize()
    }

    /// Deletes the data of all nodes, and last the record of their cluster.
    pub(crate) fn erase(&mut self) -> Result<(), LocalError> {
        if let Some(node) = self.running().first() {
            return Err(LocalError::State(format!("{node} is running: stop it before formatting")));
        }
        self.keep_revocations().map_err(LocalError::data)?;
        self.settings = self.settings.clone().with_map(self.settings.initial_map().clone());
        for node in data::inspect(&self.settings, &self.data)?.non_empty {
            data::wipe(&self.data, node)?;
        }
        for node in self.settings.nodes() {
            data::wipe(&self.data, node.id)?;
        }
        let markers = data::nodes_with_suffix(&self.data, data::JOINED_SUFFIX)
            .into_iter()
            .map(|node| data::joined_marker(&self.data, node));
        for file in markers.chain([self.id_file().0]).filter(|file| file.exists()) {
            std::fs::remove_file(&file)
                .map_err(|error| LocalError::io(format!("cannot delete {}", file.display()), error))?;
        }
        Ok(())
    }

    /// Adopts what the nodes' directories say about the cluster; see [`Settings::for_existing_cluster`].
    ///
    /// # Errors
    /// If they belong to another cluster, or a directory is unusable.
    pub fn adopt_stored_settings(&mut self) -> Result<(), LocalError> {
        self.settings = data::settings_from_all(&self.settings, &self.data)?;
        Ok(())
    }

    /// Starts a node and returns at once; does nothing if it is running. Must be called from a thread that lives as
    /// long as the cluster, because the system ends owned nodes with the thread that started them.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn start(&mut self, node: NodeId) -> Result<(), LocalError> {
        if self.settings.node_address(node).is_none() {
            return Err(LocalError::State(format!("there is no node {node} in {}", self.settings.origin())));
        }
        // The configuration of a local cluster decides where its nodes run, even if it has changed.
        let address = self.settings.listed_address(node).or(self.moved_addresses.get(&node).map(String::as_str));
        let address = address.map(|address| ["--address", address].map(str::to_owned));
        self.start_with(node, address.as_ref().map_or(&[], |words| words))
    }

    fn start_with(&mut self, node: NodeId, extra_args: &[String]) -> Result<(), LocalError> {
        if self.is_running(node) {
            return Ok(());
        }
        self.save_state()?;
        let log_start = std::fs::metadata(process::log_file(&self.data, node)).map_or(0, |metadata| metadata.len());
        let http = self.http.get(&node.0).into_iter().flat_map(|address| ["--http".to_owned(), address.clone()]);
        let extra_args = &extra_args.iter().cloned().chain(http).collect::<Vec<_>>();
        let options = SpawnOptions {
            executable: &self.executable,
            node,
            config: &self.config,
            data: &self.data,
            owned: self.owned,
            nodes: self.settings.nodes().len(),
            extra_args,
        };
        let process = Process::start(&options)?;
        if !self.owned {
            state::save_pid(&self.data, node, process.pid())?;
        }
        self.log_starts.insert(node, log_start);
        self.processes.insert(node, process);
        Ok(())
    }

    /// Starts every [local node](LocalCluster::local_nodes) that is not running, and returns at once.
    ///
    /// # Errors
    /// See [`LocalCluster::start`].
    pub fn start_all(&mut self) -> Result<(), LocalError> {
        self.reload();
        self.local_nodes().into_iter().try_for_each(|node| self.start(node))
    }

    /// Waits until a started node reports that it serves requests.
    ///
    /// # Errors
    /// If it was not started, ends before (with its last output), or takes longer than `timeout`.
    pub async fn wait_ready(&mut self, node: NodeId, timeout: Duration) -> Result<(), LocalError> {
        self.wait_all_ready(&[node], timeout).await
    }

    /// Waits for several nodes at once, so that a slow one does not delay the report of one that has ended.
    ///
    /// # Errors
    /// The first one of [`LocalCluster::wait_ready`].
    pub async fn wait_all_ready(&mut self, nodes: &[NodeId], timeout: Duration) -> Result<(), LocalError> {
        let mut waits = JoinSet::new();
        for &node in nodes {
            let Some(process) = self.processes.get(&node) else {
                return Err(LocalError::NotStarted { node, message: "it was not started".to_owned() });
            };
            let mut startup = process.startup.clone();
            waits.spawn(async move {
                let changed = startup.wait_for(|startup| *startup != StartupState::Starting);
                let state = match tokio::time::timeout(timeout, changed).await {
                    Ok(Ok(state)) => *state,
                    // A closed channel means that the process was found and not started here, so it was ready before.
                    Ok(Err(_)) => StartupState::Ready,
                    Err(_) => StartupState::Starting,
                };
                (node, state)
            });
        }
        while let Some(ended) = waits.join_next().await {
            let (node, state) = ended.expect("waiting does not panic");
            let message = match state {
                StartupState::Ready => continue,
                StartupState::Ended => {
                    if let Some(process) = self.processes.get_mut(&node) {
                        process.wait(Duration::from_secs(1));
                    }
                    self.log_tail(node)
                }
                StartupState::Starting => {
                    format!("not ready after {:.1} s\n{}", timeout.as_secs_f64(), self.log_tail(node))
                }
            };
            return Err(LocalError::NotStarted { node, message });
        }
        Ok(())
    }

    /// Checks that none of these nodes has ended by itself, which it may do soon after it was ready.
    ///
    /// # Errors
    /// If one that was started here has, with its last output.
    pub(crate) fn require_no_exit(&mut self, nodes: &[NodeId]) -> Result<(), LocalError> {
        match nodes.iter().find(|node| self.exit_status(**node).is_some()) {
            Some(&node) => Err(LocalError::NotStarted { node, message: self.log_tail(node) }),
            None => Ok(()),
        }
    }

    /// Kills a node (SIGKILL) and waits for the end of its process; does nothing if it is not running.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn kill(&mut self, node: NodeId) -> Result<(), LocalError> {
        if let Some(process) = self.processes.get_mut(&node) {
            process.kill()?;
        }
        self.forget(node);
        Ok(())
    }

    /// Kills nodes at the same time, and waits for the ends of their processes.
    ///
    /// # Errors
    /// If a system call fails.
    pub fn kill_all(&mut self, nodes: &[NodeId]) -> Result<(), LocalError> {
        for node in nodes {
            if let Some(process) = self.processes.get_mut(node) {
                process.signal(Signal::KILL)?;
            }
        }
        nodes.iter().try_for_each(|node| self.kill(*node))
    }

    /// The exit status of a node that was started here and ended without being stopped or killed.
    pub fn exit_status(&mut self, node: NodeId) -> Option<ExitStatus> {
        self.processes.get_mut(&node)?.exit_status()
    }

    /// Pauses a node (SIGSTOP); does nothing if it is not running.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn pause(&mut self, node: NodeId) -> Result<(), LocalError> {
        self.processes.get_mut(&node).map_or(Ok(()), |process| process.signal(Signal::STOP))
    }

    /// Resumes a paused node.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn resume(&mut self, node: NodeId) -> Result<(), LocalError> {
        self.processes.get_mut(&node).map_or(Ok(()), |process| process.signal(Signal::CONT))
    }

    pub fn is_paused(&self, node: NodeId) -> bool {
        self.processes.get(&node).is_some_and(Process::is_stopped)
    }

    /// Simulates a full disk: limits the size of each file that the node writes to this many bytes, until it is
    /// restarted.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn limit_files(&mut self, node: NodeId, bytes: u64) -> Result<(), LocalError> {
        self.processes.get(&node).map_or(Ok(()), |process| process.limit_files(bytes))
    }

    /// Whether a started node has reported that it serves requests.
    pub fn is_ready(&self, node: NodeId) -> bool {
        self.processes.get(&node).is_some_and(|process| *process.startup.borrow() == StartupState::Ready)
    }

    /// The last output of a node since its start.
    pub fn log_tail(&self, node: NodeId) -> String {
        process::log_tail(&self.data, node, self.log_starts.get(&node).copied().unwrap_or(0))
    }

    /// Shuts nodes down gracefully (SIGTERM), and kills those that take too long. Nodes that are not running are
    /// skipped.
    ///
    /// # Errors
    /// If a system call fails; the other nodes are stopped nevertheless.
    pub fn stop(&mut self, nodes: &[NodeId]) -> Result<(), LocalError> {
        let mut result = Ok(());
        for node in nodes {
            if let Some(process) = self.processes.get_mut(node) {
                result = result.and(process.signal(Signal::TERM));
            }
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        for node in nodes {
            if let Some(process) = self.processes.get_mut(node) {
                if !process.wait(deadline.saturating_duration_since(Instant::now())) {
                    result = result.and(process.kill());
                }
                self.forget(*node);
            }
        }
        result
    }

    /// Shuts every node down, including those started by other commands, and kills those that take too long. Then
    /// deletes the state files, unless a node could not be stopped.
    ///
    /// # Errors
    /// See [`LocalCluster::stop`].
    pub fn stop_all(&mut self) -> Result<(), LocalError> {
        let running = self.running();
        self.stop(&running)?;
        if !self.owned {
            state::clear(&self.data);
        }
        Ok(())
    }

    /// The nodes whose directories are used by processes that no state file names, so that nothing here can stop them.
    pub(crate) fn unmanaged(&mut self) -> Vec<NodeId> {
        let running = self.running();
        let mut nodes = data::nodes_with_suffix(&self.data, "");
        nodes.retain(|node| !running.contains(node) && data::is_in_use(&self.data, *node));
        nodes
    }

    fn forget(&mut self, node: NodeId) {
        self.processes.remove(&node);
        if !self.owned {
            state::clear_pid(&self.data, node);
        }
    }

    /// The running nodes, in order.
    pub fn running(&mut self) -> Vec<NodeId> {
        self.refresh();
        self.processes.iter_mut().filter_map(|(node, process)| process.is_running().then_some(*node)).collect()
    }

    pub fn is_running(&mut self, node: NodeId) -> bool {
        self.refresh();
        self.processes.get_mut(&node).is_some_and(Process::is_running)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        if !self.owned {
            return;
        }
        for process in self.processes.values_mut() {
            // All at once, so that no node sees the others go one by one. A process that cannot be killed here ends
            // with this one.
            let _ = process.signal(Signal::KILL);
        }
        for process in self.processes.values_mut() {
            let _ = process.kill();
        }
    }
}

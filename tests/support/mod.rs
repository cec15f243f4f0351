//! Test support: starts clusters of real node processes, sends them requests, injects faults and checks the results.

mod checks;
pub(crate) mod company_ca;
pub(crate) mod load;
pub(crate) mod raw;
mod raw_connection;
mod scratch;
mod skip;
pub(crate) mod tls;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use drachma::local::{LocalCluster, LocalOptions};
use drachma_client::{Client, Options};
use drachma_config::{Settings, TlsMode};
use drachma_protocol::ids::{AccountId, GroupId, NodeId, TransferId};
use drachma_protocol::message::command::Entry;
use drachma_protocol::message::operator::{
    InDoubtPage, NoArguments, OperatorAnswer, OperatorCall, PageCall, ReplicaStatus,
};
use drachma_protocol::model::Transfer;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::wire::codec::from_slice;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::runtime::{Builder, Runtime};

pub(crate) use raw_connection::{
    RawConnection, Received, batch, client_hello, hello_frame, raw_command, raw_frame, update_checksum,
};
pub(crate) use scratch::{ScratchDir, command, command_as, content, drachma, read_log, text};
pub(crate) use skip::skip;

/// Timeout for everything that must happen eventually; reaching it fails the test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a response of a node that may be down.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_drachma");

/// Accounts 1 to 1000 and 100000 to 199999 belong to g1, 1001 to 2000 and 200000 to 299999 to g2. Of these, 1 to 2000
/// exist, with 10 each.
const PLACEMENT: &str = r#"
[placement]
mode = "range"
ranges = [
  { first = 1, last = 1000, group = "g1" },
  { first = 1001, last = 2000, group = "g2" },
  { first = 100000, last = 199999, group = "g1" },
  { first = 200000, last = 299999, group = "g2" },
]
[data_set]
accounts = 2000
initial_balance = 10
[timers]
leader_timeout = "1s"
"#;

/// A bound on real time: `tight` if `DRACHMA_TIMED` is set, as in `./check.sh full`, which needs an idle machine.
/// Otherwise it only ends a test that hangs.
pub(crate) fn time_limit(tight: Duration) -> Duration {
    if std::env::var_os("DRACHMA_TIMED").is_some() { tight } else { TIMEOUT }
}

pub(crate) fn configuration(nodes: u16, groups: &[&[u16]]) -> String {
    let mut text = "[cluster]\nname = \"bad-input\"\n".to_owned();
    for n in 1..=nodes {
        text += &format!("[[node]]\nid = \"n{n}\"\n");
    }
    for (index, members) in groups.iter().enumerate() {
        let members: Vec<String> = members.iter().map(|n| format!("\"n{n}\"")).collect();
        text += &format!("[[group]]\nid = \"g{}\"\nnodes = [{}]\n", index + 1, members.join(", "));
    }
    text + PLACEMENT
}

/// The number in an environment variable, or `default` if it is not set.
pub(crate) fn env_number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} must be a number")),
        Err(_) => default,
    }
}

/// The seed of a test's random choices, which is printed with the command that repeats them.
///
/// It is the same in every run, unless `DRACHMA_SEED` is set, as `check.sh` does.
pub(crate) fn seed(test: &str) -> u64 {
    let seed = env_number("DRACHMA_SEED", 1);
    let target = env!("CARGO_CRATE_NAME");
    let build = if target == "smoke" { "" } else { " --config .cargo/optimised.toml" };
    println!(
        "seed {seed}; again: DRACHMA_SEED={seed} cargo test --workspace{build} --test {target} {test} -- --include-ignored"
    );
    // Otherwise all tests of a run would make the same choices.
    xxhash_rust::xxh3::xxh3_64_with_seed(test.as_bytes(), seed)
}

#[track_caller]
pub(crate) fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < end, "{description}: not in {TIMEOUT:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A process that is killed when this is dropped.
pub(crate) struct KillOnDrop(pub(crate) Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The directory of a `drachma up --detach`, whose nodes are stopped when this is dropped.
pub(crate) struct Detached(pub(crate) PathBuf);

impl Drop for Detached {
    fn drop(&mut self) {
        let _ = command(&self.0, &["down"]).output();
    }
}

/// A running cluster on free ports, in its own directory, used from one thread. Dropping it removes everything.
pub(crate) struct TestCluster {
    // Dropped in this order: connections, nodes, files.
    pub(crate) client: Client,
    pub(crate) local: LocalCluster,
    _detached: Option<Detached>,
    pub(crate) runtime: Runtime,
    pub(crate) rng: Rng,
    pub(crate) scratch: ScratchDir,
    /// The program that runs its commands.
    pub(crate) program: PathBuf,
    // The first processes, for `assert_unharmed`; recorded only by `start_as`.
    processes: BTreeMap<NodeId, u32>,
}

impl TestCluster {
    /// Nodes n1 to n3 with replicas of g1 and g2 each.
    pub(crate) fn small(name: &str) -> TestCluster {
        TestCluster::start(name, &configuration(3, &[&[1, 2, 3], &[1, 2, 3]]))
    }

    /// Nine nodes in three groups, with accounts 1 to 9000 by range.
    pub(crate) fn by_range(name: &str) -> TestCluster {
        TestCluster::start_with(name, Settings::by_range())
    }

    /// Like `by_range`, for a test that needs a leader to stay. With the default timeout, one stall of a busy machine
    /// deposes it.
    pub(crate) fn with_steady_leaders(name: &str) -> TestCluster {
        let settings = Settings::by_range().to_toml().replace("leader_timeout = \"250ms\"", "leader_timeout = \"1s\"");
        TestCluster::start(name, &settings)
    }

    pub(crate) fn start(name: &str, text: &str) -> TestCluster {
        TestCluster::start_as(Path::new(BINARY), name, text)
    }

    /// Like `start`, with nodes that run `executable`.
    pub(crate) fn start_as(executable: &Path, name: &str, text: &str) -> TestCluster {
        let mut cluster = TestCluster::new(
            executable,
            name,
            Settings::parse(text, "cluster.toml").expect("a valid configuration"),
            false,
        );
        cluster.processes = cluster.pids();
        cluster
    }

    pub(crate) fn start_with(name: &str, settings: Settings) -> TestCluster {
        TestCluster::new(Path::new(BINARY), name, settings, false)
    }

    /// The cluster that this configuration describes, with TLS and HTTP; see [`TestCluster::http`] and
    /// [`TestCluster::tokens`].
    pub(crate) fn with_http(name: &str, text: &str) -> TestCluster {
        let settings =
            Settings::parse(text, "cluster.toml").expect("a valid configuration").with_tls(TlsMode::Required);
        let mut cluster = TestCluster::new(Path::new(BINARY), name, settings, true);
        cluster.processes = cluster.pids();
        cluster
    }

    /// The cluster of a prepared configuration, restored from `backup`: an absolute path, and any options for it.
    pub(crate) fn restored(name: &str, prepared: &str, backup: &str) -> TestCluster {
        TestCluster::start_restored(name, ScratchDir::restored(name, prepared, backup))
    }

    /// Like `restored`, with TLS and HTTP.
    pub(crate) fn restored_with_http(name: &str, prepared: &str, backup: &str) -> TestCluster {
        let scratch = ScratchDir::restored(name, prepared, backup);
        let settings = scratch.settings().with_tls(TlsMode::Required);
        let mut cluster = TestCluster::new_in(scratch, Path::new(BINARY), name, settings, true);
        cluster.processes = cluster.pids();
        cluster
    }

    /// The cluster whose prepared `cluster.toml` and restored `data` are in this directory.
    pub(crate) fn start_restored(name: &str, scratch: ScratchDir) -> TestCluster {
        let settings = scratch.settings();
        TestCluster::new_in(scratch, Path::new(BINARY), name, settings, false)
    }

    /// Formats and starts the nodes, and waits until every group has a leader.
    fn new(executable: &Path, name: &str, settings: Settings, http: bool) -> TestCluster {
        TestCluster::new_in(ScratchDir::new(name), executable, name, settings, http)
    }

    fn new_in(scratch: ScratchDir, executable: &Path, name: &str, settings: Settings, http: bool) -> TestCluster {
        let options = LocalOptions { executable: Some(executable.into()), ..LocalOptions::embedded() };
        let mut local = LocalCluster::create(settings, scratch.0.join("data"), options).expect("a cluster");
        if http {
            local.enable_http().expect("free ports");
        }
        local.format_all().expect("formatted");
        TestCluster::launch(name, scratch, local)
    }

    /// The cluster whose `cluster.toml` and `data` are in this directory already, with HTTP.
    pub(crate) fn resume(name: &str, scratch: ScratchDir) -> TestCluster {
        let settings = Settings::load(Some(&scratch.0.join("cluster.toml"))).expect("a valid configuration");
        let options = LocalOptions { executable: Some(BINARY.into()), ..LocalOptions::embedded() };
        let mut local = LocalCluster::create(settings, scratch.0.join("data"), options).expect("a cluster");
        local.adopt_stored_settings().expect("readable directories");
        local.enable_http().expect("free ports");
        TestCluster::launch(name, scratch, local)
    }

    /// The cluster that `up --detach` creates.
    pub(crate) fn up(name: &str, text: &str) -> TestCluster {
        let scratch = ScratchDir::new(name);
        scratch.file("cluster.toml", text);
        let detached = Detached(scratch.0.clone());
        let output = command(&scratch.0, &["up", "--detach", "--timeout", "60s"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let data = scratch.0.join("data");
        let settings = Settings::load(Some(&data.join("cluster.toml"))).expect("a valid configuration");
        let local = LocalCluster::attach(settings, data).expect("a cluster");
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let client = runtime.block_on(connect(&local, 0, Some(TIMEOUT)));
        let rng = Rng::new(seed(name));
        let program = BINARY.into();
        TestCluster {
            client,
            local,
            _detached: Some(detached),
            runtime,
            rng,
            scratch,
            program,
            processes: BTreeMap::new(),
        }
    }

    fn launch(name: &str, scratch: ScratchDir, mut local: LocalCluster) -> TestCluster {
        let rng = Rng::new(seed(std::thread::current().name().unwrap_or(name))).fork();
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(bring_up(&mut local));
        wait_until("the placement group is bootstrapped", || runtime.block_on(local.wait_placement(None, TIMEOUT)));
        let client = runtime.block_on(connect(&local, 0, Some(TIMEOUT)));
        TestCluster {
            client,
            local,
            _detached: None,
            runtime,
            rng,
            scratch,
            program: BINARY.into(),
            processes: BTreeMap::new(),
        }
    }

    /// Waits until a condition holds; clients and nodes continue meanwhile.
    pub(crate) fn wait_until(&self, description: &str, mut condition: impl FnMut() -> bool) {
        let end = Instant::now() + TIMEOUT;
        self.block_on(async {
            while !condition() {
                assert!(Instant::now() < end, "{description}: not in {TIMEOUT:?}");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }

    /// Starts every node that is down, and waits until every group has a leader.
    pub(crate) fn start_all(&mut self) {
        self.runtime.block_on(bring_up(&mut self.local));
    }

    /// Starts the cluster that `drachma backup recover` has made in this directory, in place of the stopped one. Keep
    /// the returned old cluster: it reserves the ports, which the new one has, too.
    #[must_use]
    pub(crate) fn start_recovered(&mut self, directory: &Path) -> LocalCluster {
        let settings = Settings::load(Some(&directory.join("cluster.toml"))).unwrap();
        let options = LocalOptions { executable: Some(BINARY.into()), free_ports: false, owned: true };
        let cluster = LocalCluster::create(settings.clone(), settings.data_dir().to_owned(), options).unwrap();
        let old = std::mem::replace(&mut self.local, cluster);
        self.local.adopt_stored_settings().unwrap();
        self.start_all();
        self.client = self.connect(0, Some(TIMEOUT));
        old
    }

    /// Starts one node and waits until it has caught up.
    pub(crate) fn start_node(&mut self, node: NodeId) {
        self.local.start(node).unwrap();
        self.runtime.block_on(async {
            self.local.wait_ready(node, TIMEOUT).await.unwrap();
            // A debug build takes a long time for a snapshot, and other clusters may be running at the same time.
            assert!(self.local.wait_caught_up(node, 4 * TIMEOUT).await, "{node} has not caught up");
        });
    }

    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.local.settings().groups().iter().map(|group| group.id).collect()
    }

    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    fn pids(&self) -> BTreeMap<NodeId, u32> {
        self.nodes().into_iter().map(|node| (node, self.pid(node))).collect()
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.local.settings().nodes().iter().map(|node| node.id).collect()
    }

    pub(crate) fn address(&self, node: NodeId) -> String {
        self.local.settings().node_address(node).expect("a node of the cluster").to_owned()
    }

    /// Sends a request to one node until it responds.
    pub(crate) fn ask(&self, node: NodeId, group: u16, call: OperatorCall) -> OperatorAnswer {
        let end = Instant::now() + TIMEOUT;
        loop {
            // A connection to a killed process is only found to be broken when it is used again.
            match self.block_on(self.client.operator(node, GroupId(group), call.clone(), TIMEOUT)) {
                Ok(answer) => return answer,
                Err(error) => assert!(Instant::now() < end, "{node}: {error}"),
            }
        }
    }

    pub(crate) fn replica(&self, node: NodeId, group: u16) -> ReplicaStatus {
        match self.ask(node, group, OperatorCall::ReplicaStatus(NoArguments {})) {
            OperatorAnswer::ReplicaStatus(status) => *status,
            other => panic!("{other:?}"),
        }
    }

    /// A node's own copy of the cluster map.
    pub(crate) fn map_of(&self, node: NodeId) -> ClusterMap {
        match self.ask(node, GroupId::NONE.0, OperatorCall::Cluster(NoArguments {})) {
            OperatorAnswer::Cluster(page) => page.map,
            other => panic!("{other:?}"),
        }
    }

    /// A node's process id, as reported by the node.
    pub(crate) fn pid(&self, node: NodeId) -> u32 {
        match self.ask(node, 0, OperatorCall::NodeStatus(NoArguments {})) {
            OperatorAnswer::NodeStatus(status) => status.process,
            other => panic!("{other:?}"),
        }
    }

    /// A node's process id, in the form needed to send it a signal.
    pub(crate) fn process(&self, node: NodeId) -> Pid {
        Pid::from_raw(self.pid(node) as i32).expect("not 0")
    }

    /// Pauses nodes, and waits until they stand still. The signal alone lets their threads run on for a moment.
    pub(crate) fn pause(&self, nodes: &[NodeId]) {
        let processes: Vec<Pid> = nodes.iter().map(|node| self.process(*node)).collect();
        for process in &processes {
            kill_process(*process, Signal::STOP).unwrap();
        }
        let stopped_or_ended = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        for process in processes {
            waitid(WaitId::Pid(process), stopped_or_ended).expect("a child of the test");
        }
    }

    pub(crate) fn counter(&self, node: NodeId, name: &str) -> u64 {
        counter(self.ask(node, 0, OperatorCall::NodeStatus(NoArguments {})), name)
    }

    pub(crate) fn leader(&mut self, group: u16) -> NodeId {
        self.await_leader(GroupId(group), None)
    }

    pub(crate) fn members(&self, group: GroupId) -> Vec<NodeId> {
        self.local.settings().group(group).unwrap().nodes.clone()
    }

    /// The leader of the group, as soon as there is one other than `excluded`.
    pub(crate) fn await_leader(&mut self, group: GroupId, excluded: Option<NodeId>) -> NodeId {
        let end = Instant::now() + TIMEOUT;
        let found = self.runtime.block_on(async {
            loop {
                match self.local.leader_of(group).await {
                    Some(node) if Some(node) != excluded => return Some(node),
                    _ if Instant::now() >= end => return None,
                    _ => tokio::time::sleep(POLL_INTERVAL).await,
                }
            }
        });
        found.unwrap_or_else(|| {
            let running = self.local.running();
            for node in self.members(group) {
                println!("{node}: running {}", running.contains(&node));
                println!("  {:?}", self.try_ask(node, group, OperatorCall::LeaderStatus(NoArguments {})));
                println!("  {:?}", self.try_ask(node, group, OperatorCall::ReplicaStatus(NoArguments {})));
            }
            panic!("{group} finds no leader other than {excluded:?}")
        })
    }

    /// A client with its own connection, which contacts the node at this index of the configuration first.
    pub(crate) fn connect(&self, first: usize, deadline: Option<Duration>) -> Client {
        self.block_on(connect(&self.local, first, deadline))
    }

    /// Sends a request to one node, once; `None` if it does not respond soon.
    pub(crate) fn try_ask(&self, node: NodeId, group: GroupId, call: OperatorCall) -> Option<OperatorAnswer> {
        self.block_on(self.client.operator(node, group, call, RESPONSE_TIMEOUT)).ok()
    }

    /// The chosen entries of a log that no snapshot has shortened.
    pub(crate) fn entries(&self, node: NodeId, group: GroupId) -> Vec<Entry> {
        let mut entries = Vec::new();
        loop {
            let call = OperatorCall::Log(PageCall { from: entries.len() as u64, limit: 256 });
            let OperatorAnswer::Log(page) = self.ask(node, group.0, call) else {
                panic!("{node} does not tell its log")
            };
            entries.extend(page.entries.iter().map(|bytes| from_slice::<Entry>(bytes).unwrap()));
            if page.entries.is_empty() || entries.len() as u64 >= page.chosen.0 {
                return entries;
            }
        }
    }

    /// The transactions in doubt at one replica.
    pub(crate) fn in_doubt(&self, node: NodeId, group: GroupId) -> Option<InDoubtPage> {
        match self.try_ask(node, group, OperatorCall::InDoubt(NoArguments {}))? {
            OperatorAnswer::InDoubt(page) => Some(page),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = command_as(&self.program, &self.scratch.0, &["--config"]);
        command.arg(self.local.data().join("cluster.toml")).args(arguments).stdin(Stdio::null());
        command
    }

    pub(crate) fn cli(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("the binary runs")
    }

    /// Starts a command line, and does not wait for it.
    pub(crate) fn spawn(&self, line: &str) -> Child {
        let mut command = self.command(&line.split(' ').collect::<Vec<_>>());
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary runs")
    }

    /// Runs a command line that must end with this status. Returns standard output, then standard error.
    pub(crate) fn run_cli(&self, status: i32, line: &str) -> String {
        // Status 3 means that the command is expected to time out, so don't wait long for that.
        let timeout = if status == 3 { "1s" } else { "30s" };
        let words: Vec<&str> = line.split(' ').chain(["--timeout", timeout]).collect();
        let output = self.cli(&words);
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(status), "{line}:\n{printed}");
        printed
    }

    /// Runs a command line that must exit with `status` and print `part`.
    #[track_caller]
    pub(crate) fn assert_cli(&self, status: i32, line: &str, part: &str) {
        let output = self.run_cli(status, line);
        assert!(output.contains(part), "{line}: no `{part}` in:\n{output}");
    }

    /// A new connection, before Hello. With TLS it is the owner's.
    pub(crate) fn raw_connection(&self, node: NodeId) -> RawConnection {
        match self.local.settings().tls_mode() {
            TlsMode::Off => RawConnection::open(&self.address(node)),
            TlsMode::Both | TlsMode::Required => self.raw_connection_as("owner", node),
        }
    }

    /// A connection that has sent Hello as a client.
    pub(crate) fn raw_client(&self, node: NodeId) -> RawConnection {
        let mut connection = self.raw_connection(node);
        connection.hello();
        connection
    }
}

/// A transfer of ledger 1.
pub(crate) fn transfer(id: u128, debit: u128, credit: u128, amount: u128) -> Transfer {
    let id = TransferId(id);
    let debit = AccountId(debit);
    let credit = AccountId(credit);
    Transfer { id, debit, credit, amount, ledger: 1, code: 1, ..Transfer::default() }
}

/// The value of a counter in a node's status.
fn counter(answer: OperatorAnswer, name: &str) -> u64 {
    let OperatorAnswer::NodeStatus(status) = answer else { panic!("{answer:?}") };
    status.counters.iter().find(|counter| counter.name == name).expect("a counter").value
}

async fn bring_up(local: &mut LocalCluster) {
    local.start_all().unwrap();
    let settings = local.settings().clone();
    for node in settings.nodes() {
        local.wait_ready(node.id, TIMEOUT).await.unwrap();
    }
    let groups: Vec<GroupId> = settings.groups().iter().map(|group| group.id).collect();
    assert!(local.wait_leaders(&groups, TIMEOUT).await, "a group finds no leader");
}

async fn connect(local: &LocalCluster, first: usize, deadline: Option<Duration>) -> Client {
    let mut endpoints = local.endpoints();
    endpoints.rotate_left(first);
    let options = Options { endpoints, ..local.client_options(deadline) };
    Client::connect(options).await.unwrap()
}

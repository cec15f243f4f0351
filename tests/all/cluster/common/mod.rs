//! A cluster in its own directory, used from one thread; dropping it removes everything.

pub(crate) mod load;
pub(crate) mod wire;

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use drachma::local::{LocalCluster, LocalOptions};
use drachma::target::Topology;
use drachma_admin::audit::{self, AuditReport, Opening, Verdict};
use drachma_client::{Client, Options, Status};
use drachma_config::{Group, Settings};
use drachma_protocol::ids::{AccountId, GroupId, NodeId, TransferId, TxnId};
use drachma_protocol::message::operator::{AccountsCall, InDoubtPage, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{Account, Transfer};
use drachma_protocol::rng::Rng;
use rustix::process::Pid;
use tokio::runtime::{Builder, Runtime};

/// Timeout for everything that must happen eventually; reaching it fails the test.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// Timeout for a response of one node.
const ANSWER: Duration = Duration::from_secs(2);
/// Polling interval.
const PAUSE: Duration = Duration::from_millis(2);

/// The number in an environment variable, or `usual`.
pub(crate) fn setting(name: &str, usual: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} must be a number")),
        Err(_) => usual,
    }
}

/// A seed: from the environment, or a new one. Printed with the command that uses it again.
pub(crate) fn seed(test: &str) -> u64 {
    let seed = setting("DRACHMA_SEED", drachma::id::random().unwrap() as u64);
    println!("seed {seed}; again: DRACHMA_SEED={seed} cargo test -p drachma --test all {test} -- --nocapture");
    seed
}

/// The test's own directory, deleted when this is dropped.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    pub(crate) fn new(name: &str) -> Scratch {
        let path = std::env::temp_dir().join(format!("drachma-cluster-{name}-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(&path).unwrap();
        Scratch(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let kept = std::thread::panicking() && std::env::var_os("DRACHMA_KEEP").is_some();
        if kept {
            println!("kept: {}", self.0.display());
        } else {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
}

/// The sample cluster on free ports, with helpers for tests.
pub(crate) struct World {
    // Dropped in this order: connections, nodes, files.
    pub(crate) client: Client,
    pub(crate) local: LocalCluster,
    pub(crate) runtime: Runtime,
    pub(crate) rng: Rng,
    _scratch: Scratch,
}

impl World {
    /// With accounts by range, formatted and started; every group has a leader.
    pub(crate) fn start(test: &str) -> World {
        World::start_with(test, Settings::by_range())
    }

    /// The same with another configuration of the sample's shape.
    pub(crate) fn start_with(test: &str, settings: Settings) -> World {
        let mut rng = Rng::new(seed(test));
        let scratch = Scratch::new(test);
        let executable = Some(env!("CARGO_BIN_EXE_drachma").into());
        let options = LocalOptions { executable, ..LocalOptions::embedded() };
        let mut local = LocalCluster::create(settings, scratch.0.join("data"), options).unwrap();
        local.format_all().unwrap();
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(bring_up(&mut local));
        let client = runtime.block_on(connect(&local, 0, Some(PATIENCE)));
        World { client, local, runtime, rng: rng.fork(), _scratch: scratch }
    }

    /// Runs a future to completion.
    pub(crate) fn wait<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Waits until a condition holds; clients and nodes continue meanwhile.
    pub(crate) fn until(&self, what: &str, mut is_so: impl FnMut() -> bool) {
        let end = Instant::now() + PATIENCE;
        self.wait(async {
            while !is_so() {
                assert!(Instant::now() < end, "{what}: not in {PATIENCE:?}");
                tokio::time::sleep(PAUSE).await;
            }
        });
    }

    /// Starts every node that is down, and waits until every group has a leader.
    pub(crate) fn start_all(&mut self) {
        self.runtime.block_on(bring_up(&mut self.local));
    }

    /// Starts one node and waits until it has caught up.
    pub(crate) fn start_node(&mut self, node: NodeId) {
        self.local.start(node).unwrap();
        self.runtime.block_on(async {
            self.local.wait_ready(node, PATIENCE).await.unwrap();
            // A debug build takes a long time for a snapshot, and other clusters may be running at the same time.
            assert!(self.local.wait_caught_up(node, 4 * PATIENCE).await, "{node} has not caught up");
        });
    }

    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.local.settings().groups().iter().map(|group| group.id).collect()
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.local.settings().nodes().iter().map(|node| node.id).collect()
    }

    pub(crate) fn members(&self, group: GroupId) -> Vec<NodeId> {
        self.local.settings().group(group).unwrap().nodes.clone()
    }

    /// The leader of the group, as soon as there is one other than `not`.
    pub(crate) fn leader(&mut self, group: GroupId, not: Option<NodeId>) -> NodeId {
        let end = Instant::now() + PATIENCE;
        let found = self.runtime.block_on(async {
            loop {
                match self.local.leader_of(group).await {
                    Some(node) if Some(node) != not => return Some(node),
                    _ if Instant::now() >= end => return None,
                    _ => tokio::time::sleep(PAUSE).await,
                }
            }
        });
        found.unwrap_or_else(|| {
            let running = self.local.running();
            for node in self.members(group) {
                println!("{node}: running {}", running.contains(&node));
                println!("  {:?}", self.ask(node, group, OperatorCall::LeaderStatus(NoArguments {})));
                println!("  {:?}", self.ask(node, group, OperatorCall::ReplicaStatus(NoArguments {})));
            }
            panic!("{group} finds no leader other than {not:?}")
        })
    }

    /// A client with its own connection, which contacts the node at this index of the configuration first.
    pub(crate) fn connect(&self, first: usize, deadline: Option<Duration>) -> Client {
        self.wait(connect(&self.local, first, deadline))
    }

    /// Sends a request to one node.
    pub(crate) fn ask(&self, node: NodeId, group: GroupId, call: OperatorCall) -> Option<OperatorAnswer> {
        self.wait(self.client.operator(node, group, call, ANSWER)).ok()
    }

    /// The transactions in doubt at one replica.
    pub(crate) fn pending(&self, node: NodeId, group: GroupId) -> Option<InDoubtPage> {
        match self.ask(node, group, OperatorCall::InDoubt(NoArguments {}))? {
            OperatorAnswer::InDoubt(page) => Some(page),
            other => panic!("{other:?}"),
        }
    }

    /// A node's process id, as reported by the node.
    pub(crate) fn process(&self, node: NodeId) -> Pid {
        match self.ask(node, GroupId::NONE, OperatorCall::NodeStatus(NoArguments {})) {
            Some(OperatorAnswer::NodeStatus(status)) => Pid::from_raw(status.process as i32).unwrap(),
            other => panic!("{node}: {other:?}"),
        }
    }

    /// Gets final outcomes for all transfers, audits all replicas, and compares every account with the sum of the
    /// committed transfers. Any deviation fails the test.
    pub(crate) fn verify(&mut self, sent: &[(Transfer, Status)]) {
        self.start_all();
        self.verify_replicas(sent, 9);
    }

    /// The same without starting any node, for a cluster that has this many replicas with state by now.
    pub(crate) fn verify_replicas(&self, sent: &[(Transfer, Status)], replicas: u64) {
        let mut committed = Vec::new();
        let mut settled = 0;
        for (transfer, status) in sent {
            let status = if status.is_final() { *status } else { self.settle(transfer, &mut settled) };
            if status == Status::Committed {
                committed.push(*transfer);
            }
        }
        let report = self.audit(&committed);
        assert_eq!(report.verdict, Verdict::Clean, "{report:?}");
        assert_eq!(
            (report.in_doubt, report.missing, report.doubled, report.replicas),
            (0, 0, 0, replicas),
            "{report:?}"
        );
        self.compare_balances(&committed);
        let (all, good) = (sent.len(), committed.len());
        println!("{all} transfers: {good} committed, {settled} settled by a cancel; the audit is clean");
    }

    fn settle(&self, transfer: &Transfer, settled: &mut u64) -> Status {
        *settled += 1;
        let answer = self.wait(self.client.settle(TxnId::from(transfer), Some(PATIENCE)));
        assert!(answer.status.is_final(), "{transfer:?} cannot be settled: {answer:?}");
        answer.status
    }

    fn audit(&self, committed: &[Transfer]) -> AuditReport {
        let settings = self.local.settings();
        let opening = Opening { accounts: settings.accounts(), balance: settings.initial_balance() };
        self.wait(audit::audit(&self.client, Some(opening), committed.iter().copied(), PATIENCE))
    }

    /// Compares every replica's accounts with a model that knows nothing of groups.
    fn compare_balances(&self, committed: &[Transfer]) {
        let mut expected: BTreeMap<AccountId, (u128, u128)> = BTreeMap::new();
        let opening = self.local.settings().initial_balance();
        for transfer in committed {
            expected.entry(transfer.debit).or_insert((0, opening)).0 += transfer.amount;
            expected.entry(transfer.credit).or_insert((0, opening)).1 += transfer.amount;
        }
        let present = self.wait(self.client.current_map(None)).unwrap();
        for Group { id: group, nodes } in Topology::from(&present).groups {
            let owner = |account: &AccountId| present.map.owner_of(*account) == Some(group);
            let expected: BTreeMap<_, _> = expected.iter().filter(|(id, _)| owner(id)).map(|(k, v)| (*k, *v)).collect();
            for node in nodes {
                let found = self.changed(node, group);
                let found: BTreeMap<_, _> = found.iter().map(|a| (a.id, (a.debits_posted, a.credits_posted))).collect();
                let differ: Vec<_> = expected
                    .keys()
                    .chain(found.keys())
                    .filter(|id| expected.get(id) != found.get(id))
                    .map(|id| (id, expected.get(id), found.get(id)))
                    .collect();
                assert!(differ.is_empty(), "{group} on {node}: account, expected, found: {differ:?}");
            }
        }
    }

    /// The accounts of a replica that have changed.
    fn changed(&self, node: NodeId, group: GroupId) -> Vec<Account> {
        let mut found = Vec::new();
        let mut from = Some(0);
        while let Some(position) = from {
            let call = AccountsCall { from: position, limit: 1000, changed: true, reserved: false };
            match self.ask(node, group, OperatorCall::Accounts(call)) {
                Some(OperatorAnswer::Accounts(page)) => {
                    found.extend(page.accounts);
                    from = page.next;
                }
                other => panic!("{node}: {other:?}"),
            }
        }
        found
    }

    /// Runs a command line that must end with this status. Returns standard output, then standard error.
    pub(crate) fn says(&self, status: i32, line: &str) -> String {
        let timeout = if status == 3 { "1s" } else { "30s" };
        let words: Vec<&str> = line.split(' ').chain(["--timeout", timeout]).collect();
        let output = self.drachma(&words);
        let said = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(status), "{line}:\n{said}");
        said
    }

    #[track_caller]
    pub(crate) fn expect(&self, status: i32, line: &str, part: &str) {
        let said = self.says(status, line);
        assert!(said.contains(part), "{line}: no `{part}` in:\n{said}");
    }

    /// Starts a command line, and does not wait for it.
    pub(crate) fn spawn(&self, line: &str) -> Child {
        let mut command = Command::new(env!("CARGO_BIN_EXE_drachma"));
        command.args(line.split(' ')).arg("--config").arg(self.local.data().join("cluster.toml"));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    /// Runs `drachma` with this cluster's configuration.
    pub(crate) fn drachma(&self, arguments: &[&str]) -> Output {
        let config = self.local.data().join("cluster.toml");
        drachma(&[&["--config", &config.display().to_string()], arguments].concat())
    }
}

/// Runs `drachma` without any variables from the environment.
pub(crate) fn drachma(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_drachma"));
    command.args(arguments).env_remove("DRACHMA_CONFIG").env_remove("DRACHMA_ENDPOINTS").env_remove("DRACHMA_IDENTITY");
    command.current_dir(std::env::temp_dir()).stdin(Stdio::null());
    command.output().expect("the binary runs")
}

/// The text of a stream.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A transfer in the data set's ledger.
pub(crate) fn transfer(id: u128, debit: u128, credit: u128, amount: u128) -> Transfer {
    let (debit, credit) = (AccountId(debit), AccountId(credit));
    Transfer { id: TransferId(id), debit, credit, amount, ledger: 1, code: 1, ..Transfer::default() }
}

async fn bring_up(local: &mut LocalCluster) {
    local.start_all().unwrap();
    let settings = local.settings().clone();
    for node in settings.nodes() {
        local.wait_ready(node.id, PATIENCE).await.unwrap();
    }
    let groups: Vec<GroupId> = settings.groups().iter().map(|group| group.id).collect();
    assert!(local.wait_leaders(&groups, PATIENCE).await, "a group finds no leader");
}

async fn connect(local: &LocalCluster, first: usize, deadline: Option<Duration>) -> Client {
    let mut endpoints = local.endpoints();
    endpoints.rotate_left(first);
    let options = Options { endpoints, ..local.client_options(deadline) };
    Client::connect(options).await.unwrap()
}

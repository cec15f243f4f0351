//! The clients that pay during the upgrade, and the operator who moves a shard. Any failed request fails the test.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use drachma_client::{Client, Status, Transfer};
use serde_json::{Value, json};

use crate::http::api::Api;
use crate::support::{KillOnDrop, TIMEOUT, TestCluster, command_as, skip, transfer, wait_until};

/// The load has its own ledger, so that it changes none of the stored answers.
pub(super) const LEDGER: &str = "LOAD";
const LEDGER_NUMBER: u32 = 7;
/// The pause between two rounds, which keeps the number of small history files within bounds.
const PACE: Duration = Duration::from_millis(400);
/// Low enough that the shard is being copied most of the time. With small tables a piece has 1 KiB, and at this rate
/// each waits for the one before. So a late move takes 2,000 commits in a row, and only a quiet machine ends it in
/// time.
const MOVE_RATE: &str = "1MiB";

/// A thread that repeats a round of requests.
struct Worker {
    name: String,
    rounds: Arc<AtomicU64>,
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<u64>>,
}

impl Worker {
    /// `round` gets its number, and returns the amount that it has paid.
    fn start(name: &str, gate: &Arc<RwLock<()>>, mut round: impl FnMut(u64) -> u64 + Send + 'static) -> Worker {
        let rounds = Arc::new(AtomicU64::new(0));
        let should_stop = Arc::new(AtomicBool::new(false));
        let count = rounds.clone();
        let stop_flag = should_stop.clone();
        let gate = gate.clone();
        let work = move || {
            let mut paid = 0;
            while !stop_flag.load(Ordering::SeqCst) {
                let open = gate.read().unwrap();
                paid += round(count.load(Ordering::SeqCst));
                count.fetch_add(1, Ordering::SeqCst);
                drop(open);
                thread::sleep(PACE);
            }
            paid
        };
        let thread = thread::Builder::new().name(name.to_owned()).spawn(work).unwrap();
        Worker { name: name.to_owned(), rounds, should_stop, thread: Some(thread) }
    }

    fn await_round(&self) {
        let before = self.rounds.load(Ordering::SeqCst);
        wait_until(&format!("{} ends a round", self.name), || {
            assert!(!self.thread.as_ref().unwrap().is_finished(), "{} has failed", self.name);
            self.rounds.load(Ordering::SeqCst) > before
        });
    }

    /// Returns the amount of all its rounds.
    fn stop(mut self) -> u64 {
        self.should_stop.store(true, Ordering::SeqCst);
        self.thread.take().unwrap().join().unwrap_or_else(|_| panic!("{} has failed", self.name))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::SeqCst);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// What each client has paid to the account with its name, by its own count.
pub(super) struct PaidTotals(Vec<(String, u64)>);

impl PaidTotals {
    pub(super) fn check(&self, api: &Api) {
        for (name, amount) in &self.0 {
            api.get(&account(name)).assert_status(200).has(json!({"balance": amount.to_string()}));
            api.get(&account(&payer(name))).assert_status(200).has(json!({"balance": format!("-{amount}")}));
        }
    }
}

fn account(name: &str) -> String {
    format!("/v1/ledgers/{LEDGER}/accounts/{name}")
}

/// The account from which a client pays.
fn payer(name: &str) -> String {
    format!("{name}:payer")
}

/// Creates a client's two accounts, and returns their numbers.
fn open(api: &Api, name: &str) -> [String; 2] {
    [payer(name), name.to_owned()].map(|name| {
        api.put(&account(&name), json!({"rule": "none"})).assert_status(201).json["number"].as_str().unwrap().to_owned()
    })
}

/// Runs command lines that must succeed, with the program that the test cluster has now.
fn command_line(cluster: &TestCluster) -> impl Fn(String) + Send + use<> {
    let program = cluster.program.clone();
    let directory = cluster.scratch.0.clone();
    move |line: String| {
        let words: Vec<&str> = line.split(' ').chain(["--timeout", "30s"]).collect();
        let output = command_as(&program, &directory, &words).stdin(Stdio::null()).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
}

/// The rounds of the Rust client, with raw transfers. Like a command, it connects for each one.
fn rust_client(cluster: &TestCluster, debit: u128, credit: u128) -> impl FnMut(u64) -> u64 + Send + use<> {
    let options = cluster.local.client_options(Some(TIMEOUT));
    move |round| {
        let sending = Transfer { ledger: LEDGER_NUMBER, ..transfer(u128::from(round) + 1, debit, credit, 1) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let client = runtime.block_on(Client::connect(options.clone())).unwrap();
        assert_eq!(runtime.block_on(client.transfer(sending, None)).status, Status::Committed);
        1
    }
}

/// The rounds of a client library, through its driver in `clients/tests/drivers/`. It always leaves a hold open for the
/// next round.
fn library(cluster: &TestCluster, driver: &Path, name: &str) -> impl FnMut(u64) -> u64 + Send + use<> {
    let mut process = KillOnDrop(Command::new(driver).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let mut results = BufReader::new(process.0.stdout.take().unwrap()).lines();
    let mut line = json!({
        "endpoints": cluster.local.endpoints(),
        "identity": cluster.local.data().join("tls/owner.pem"),
        "urls": cluster.local.http_urls(),
        "token": cluster.owner_token(),
        "timeout_ms": 30_000,
    });
    let transfers = json!([{"ledger": LEDGER, "from": payer(name), "to": name, "amount": "1"}]);
    let name = name.to_owned();
    move |round: u64| {
        let hold = |round: u64| format!("{name}:hold:{round}");
        let mut commit = |call: &str, key: String, body: Value| {
            line["call"] = json!(call);
            line["key"] = json!(key);
            line["body"] = body;
            line["of"] = json!(hold(round.saturating_sub(1)));
            writeln!(process.0.stdin.as_mut().unwrap(), "{line}").unwrap();
            let result: Value = serde_json::from_str(&results.next().expect("a result").unwrap()).unwrap();
            assert_eq!(result["outcome"], "committed", "{key}: {result}");
        };
        commit("pay", format!("{name}:pay:{round}"), json!({"transfers": transfers}));
        commit("pay", hold(round), json!({"transfers": transfers, "hold": {"seconds": 3600}}));
        if round == 0 {
            return 1;
        }
        commit("capture", format!("{name}:capture:{round}"), json!({"amounts": ["1"]}));
        2
    }
}

/// All clients, and the operator who moves the shard.
pub(super) struct Load {
    /// Each round holds the read lock, so taking the write lock pauses the load.
    gate: Arc<RwLock<()>>,
    clients: Vec<Worker>,
    mover: Option<Worker>,
}

impl Load {
    pub(super) fn new(api: &Api) -> Load {
        api.put(&format!("/v1/ledgers/{LEDGER}"), json!({"number": LEDGER_NUMBER, "scale": 0})).assert_status(201);
        Load { gate: Arc::default(), clients: Vec::new(), mover: None }
    }

    /// Starts the libraries in `drivers`, the Rust client with raw transfers, and commands with named payments.
    pub(super) fn add_clients(&mut self, cluster: &TestCluster, api: &Api, drivers: &Path) {
        for name in ["python", "typescript", "go"] {
            let driver = drivers.join(name);
            if driver.exists() {
                open(api, name);
                self.clients.push(Worker::start(name, &self.gate, library(cluster, &driver, name)));
            } else {
                skip(&format!("there is no driver for {name}"));
            }
        }
        let [from, to] = open(api, "raw").map(|number| number.parse().unwrap());
        self.clients.push(Worker::start("raw", &self.gate, rust_client(cluster, from, to)));
        let run = command_line(cluster);
        open(api, "named");
        let start = format!("pay {} named 1 --ledger {LEDGER} --name named", payer("named"));
        self.clients.push(Worker::start("named", &self.gate, move |round| {
            run(format!("{start}:{round}"));
            1
        }));
    }

    /// Moves a shard back and forth with the test cluster's program, which takes over from any earlier one.
    pub(super) fn keep_moving(&mut self, cluster: &TestCluster) {
        self.stop_moving();
        let run = command_line(cluster);
        self.mover = Some(Worker::start("mover", &self.gate, move |round| {
            run(format!("shard move s1 {} --rate {MOVE_RATE}", ["g3", "g1"][round as usize % 2]));
            0
        }));
    }

    fn stop_moving(&mut self) {
        if let Some(mover) = self.mover.take() {
            mover.stop();
        }
    }

    /// Waits until each client and the mover have ended another round.
    pub(super) fn await_progress(&self) {
        for worker in self.clients.iter().chain(&self.mover) {
            worker.await_round();
        }
    }

    /// Calls a function while no request and no move is in progress.
    pub(super) fn while_paused<T>(&self, call: impl FnOnce() -> T) -> T {
        let _closed = self.gate.write().unwrap();
        call()
    }

    pub(super) fn stop(mut self) -> PaidTotals {
        self.stop_moving();
        PaidTotals(self.clients.into_iter().map(|client| (client.name.clone(), client.stop())).collect())
    }
}

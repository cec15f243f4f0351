//! The load generator on real processes: its results, and its reports if the cluster stalls or goes away.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

#[path = "../../tests/support/skip.rs"]
mod skip;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use drachma::cli::users::change_local;
use drachma::local::{LocalCluster, LocalOptions};
use drachma_config::{Settings, TlsMode};
use drachma_protocol::model::UserRole;
use drachma_tls::{AllowedKeys, NewUser, USER_DAYS};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::{NamedTempFile, TempDir, TempPath};

/// A run that writes its result to a file.
struct Run {
    child: Child,
    json: TempPath,
}

impl Run {
    fn start(options: &str) -> Run {
        let json = NamedTempFile::new().unwrap().into_temp_path();
        let mut command = Command::new(env!("CARGO_BIN_EXE_drachma-bench"));
        command.args(["run"]).args(options.split(' ')).args(["--ramp-up", "0s", "--seed", "1", "--json"]).arg(&json);
        let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        Run { child, json }
    }

    /// Waits for its first progress report.
    fn wait_for_load(&mut self) {
        let stderr = BufReader::new(self.child.stderr.take().unwrap());
        let mut lines = stderr.lines().map_while(Result::ok);
        assert!(lines.any(|line| line.contains("/s, ")), "it has ended");
        // Keep draining the pipe, so that the process does not block on it.
        std::thread::spawn(move || for _line in lines {});
    }

    fn node(&self) -> Pid {
        let own = self.child.id();
        let path = format!("/proc/{own}/task/{own}/children");
        let children = std::fs::read_to_string(path).unwrap();
        Pid::from_raw(children.split_whitespace().next().unwrap().parse().unwrap()).unwrap()
    }

    /// Its exit status and its result.
    fn end(mut self) -> (i32, Value) {
        let mut errors = String::new();
        if let Some(mut stderr) = self.child.stderr.take() {
            stderr.read_to_string(&mut errors).unwrap();
        }
        let status = self.child.wait().unwrap().code().unwrap();
        let result = std::fs::read_to_string(&self.json).unwrap();
        (status, serde_json::from_str(&result).unwrap_or_else(|_| json!({ "errors": errors })))
    }
}

/// A cluster that the load generator has not started: three groups on two nodes, with TLS and HTTP.
struct RunningCluster {
    local: LocalCluster,
    runtime: tokio::runtime::Runtime,
    _directory: TempDir,
}

impl RunningCluster {
    fn start() -> RunningCluster {
        let configuration = r#"
            cluster.name = "shop"
            placement.mode = "hash"
            node = [{ id = "n1" }, { id = "n2" }]
            group = [{ id = "g1", nodes = ["n1"] }, { id = "g2", nodes = ["n2"] }, { id = "g3", nodes = ["n1"] }]"#;
        let settings = Settings::parse(configuration, "a test").unwrap().with_tls(TlsMode::Required);
        let directory = TempDir::new().unwrap();
        let executable = Some(env!("CARGO_BIN_EXE_drachma-bench").into());
        let options = LocalOptions { executable, ..LocalOptions::embedded() };
        let mut local = LocalCluster::create(settings, directory.path().join("data"), options).unwrap();
        local.enable_http().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(local.start_fresh(Duration::from_secs(60))).unwrap();
        RunningCluster { local, runtime, _directory: directory }
    }

    /// Runs a short load, and returns its exit status and its result.
    fn run(&self, options: &str) -> (i32, Value) {
        let config = self.local.data().join("cluster.toml");
        let has_accounts = options.starts_with("transfer") || options.starts_with("payments");
        let accounts = if has_accounts { " --accounts 100" } else { "" };
        let short = format!("--clients 4 --count 100 --warmup 0s --deadline 60s{accounts}");
        Run::start(&format!("{options} {short} --config {}", config.display())).end()
    }

    /// Adds a user, and returns the option with its identity.
    fn user(&mut self, name: &str, role: UserRole) -> String {
        let name = name.parse().unwrap();
        let user =
            NewUser { name, roles: vec![role], ledgers: None, keys: AllowedKeys::All, names: None, max_amount: None };
        let local = &self.local;
        let added = change_local(local, |users| local.tls().add_user(users, &user, USER_DAYS));
        format!("--identity {}", self.runtime.block_on(added).unwrap().display())
    }
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap()
}

/// Checks a run on a cluster in which nothing is lost: every request gets its outcome, and none is sent twice.
///
/// Clients and other groups rightly suspect a node that is silent for over a second. So if requests were repeated and
/// the machine stood still for that long, the run shows nothing, and another one is made.
fn sent_once(options: &str, run: impl Fn() -> (i32, Value)) -> Value {
    let mut runs_left = 3;
    loop {
        let (status, result) = run();
        assert_eq!(status, 0, "{options}: {result}");
        assert_eq!(result["outcomes"]["unknown"], 0, "{options}: {result}");
        assert_eq!(result["audit"]["verdict"], "clean");
        let retried = &result["outcomes"]["retries"];
        if retried == 0 {
            return result;
        }
        let gap = result["longest_gap_ms"].as_f64().unwrap();
        assert!(gap >= 1000.0, "{options}: {retried} were sent again without a loss");
        runs_left -= 1;
        if runs_left == 0 {
            skip::skip(&format!("every run stalled; the last had {retried} retries and no response for {gap} ms"));
            return result;
        }
    }
}

/// Runs this many operations of a workload on a cluster with this many groups, and checks the result.
fn measure(options: &str, groups: u32, count: u64) -> Value {
    let run =
        format!("{options} --embedded --groups {groups} --replicas 1 --deadline 60s --warmup 50ms --count {count}");
    let result = sent_once(&run, || Run::start(&run).end());
    let outcomes = &result["outcomes"];
    let all: u64 = ["committed", "rejected", "read"].iter().map(|name| outcomes[name].as_u64().unwrap()).sum();
    assert!(all >= count, "{run}: {outcomes}");
    result
}

#[test]
#[ignore = "slow: ./check.sh slow-tests"]
fn every_workload_is_measured_and_holds_at_the_end_with_one_to_three_groups() {
    for options in [
        "transfer --accounts 100 --batch 50 --clients 4 --reads 10 --preload 2000",
        "transfer --accounts 100 --batch 1 --clients 50 --connections 2 --in-flight 2 --draw zipfian --ids time",
        "payments --accounts 100 --clients 5 --hot 3",
        "bank --clients 5",
        "ledger --clients 5",
        "cycle --clients 5 --records 30",
        "ycsb --clients 5 --records 100 --mix d",
        "tpcb --clients 10 --scale 2",
        "smallbank --clients 5 --customers 100 --hot 10",
        "contention --clients 5 --kind condition",
        "contention --clients 5 --kind keys",
        "contention --clients 5 --kind swap",
        "contention --clients 5 --kind scarce",
    ] {
        for groups in 1..=3 {
            let result = measure(options, groups, 300);
            assert!(result["latency_us"].as_object().unwrap().values().all(|kind| kind["p50"].as_u64().unwrap() > 0));
            assert!(result["per_operation"]["syncs"].as_f64().unwrap() > 0.0, "{}", result["per_operation"]);
            assert!(result["per_operation"]["processes"]["n1"]["user_us"].is_f64(), "{}", result["per_operation"]);
        }
    }
}

// Repeating requests because of their duration would slow the cluster down further, and cause still more copies.
#[test]
fn large_batches_across_groups_take_their_time_and_are_sent_once() {
    let result = measure("transfer --accounts 1000 --batch 8189 --clients 8 --across 100 --preload 2000", 2, 64_000);
    let slowest = result["latency_us"]["transfer"]["max"].as_u64().unwrap();
    if slowest <= 50_000 {
        skip::skip(&format!("the slowest batch took {slowest} us, too little to be taken for lost"));
    }
}

#[test]
fn pauses_of_a_node_cost_neither_its_leadership_nor_copies_of_requests() {
    let load = "transfer --embedded --groups 1 --replicas 1 --accounts 100 --batch 1000 --clients 1 --rate 5000 \
                --deadline 60s --warmup 0s --duration 4s";
    sent_once(load, || {
        let directory = TempDir::new().unwrap();
        let data = directory.path().join("data");
        let mut run = Run::start(&format!("{load} --data {}", data.display()));
        run.wait_for_load();
        let node = run.node();
        for signal in [Signal::STOP, Signal::CONT].repeat(3) {
            // It fails if this thread is so late that the run has ended.
            let _ = kill_process(node, signal);
            // Longer than the election timeout.
            std::thread::sleep(Duration::from_millis(300));
        }
        let ended = run.end();
        let log = std::fs::read_to_string(data.join("n1.log")).unwrap();
        assert!(!log.contains("no quorum is heard"), "{log}");
        ended
    });
}

// Guards against coordinated omission: if only requests in flight were measured, each client would have a single slow
// one.
#[test]
fn requests_that_were_due_while_the_cluster_stood_still_are_slow() {
    let stall = Duration::from_secs(1);
    let load =
        "transfer --embedded --replicas 1 --accounts 100 --batch 1 --clients 1 --rate 100 --warmup 0s --duration 4s";
    let mut run = Run::start(load);
    run.wait_for_load();
    let node = run.node();
    kill_process(node, Signal::STOP).unwrap();
    std::thread::sleep(stall);
    kill_process(node, Signal::CONT).unwrap();
    let (status, result) = run.end();
    assert_eq!(status, 0, "{result}");
    let latencies = &result["latency_us"]["transfer"];
    // A quarter of them were due in that second, and waited half of it on average.
    assert!(latencies["p90"].as_u64().unwrap() > 300_000, "{latencies}");
    assert!(latencies["max"].as_u64().unwrap() > 900_000, "{latencies}");
    assert!(result["longest_gap_ms"].as_f64().unwrap() > 900.0, "{result}");
}

#[test]
fn a_cluster_that_goes_away_leaves_a_report_with_the_gap_in_it() {
    let load = "transfer --embedded --replicas 1 --accounts 100 --batch 1 --clients 3 --deadline 2s --warmup 0s \
                --duration 6s";
    let mut run = Run::start(load);
    run.wait_for_load();
    kill_process(run.node(), Signal::KILL).unwrap();
    let (status, result) = run.end();
    assert_eq!(status, 3, "{result}");
    assert!(result["outcomes"]["committed"].as_u64().unwrap() > 0);
    assert!(result["outcomes"]["unknown"].as_u64().unwrap() > 0);
    assert!(result["longest_gap_ms"].as_f64().unwrap() > 1000.0);
    assert_eq!(result["audit"]["verdict"], "incomplete");
    assert_eq!(result["per_operation"]["nodes_cpu_us"], Value::Null, "a node that has not reported costs something");
}

#[test]
fn a_stall_that_outlasts_the_run_counts_every_request_that_was_due() {
    let mut run = Run::start(
        "payments --embedded --replicas 1 --accounts 10 --clients 2 --rate 100 --deadline 1s --warmup 0s --duration 1h",
    );
    run.wait_for_load();
    let node = run.node();
    let generator = Pid::from_child(&run.child);
    kill_process(node, Signal::STOP).unwrap();
    // The length of the stall.
    std::thread::sleep(Duration::from_secs(3));
    kill_process(generator, Signal::INT).unwrap();
    // This is another signal, so the two are not merged. It skips the audit, which would wait for the node.
    kill_process(generator, Signal::TERM).unwrap();
    let (status, result) = run.end();
    assert_eq!((status, &result["interrupted"]), (130, &json!(true)), "{result}");
    assert_eq!(result["audit"]["verdict"], "incomplete");

    let outcomes = &result["outcomes"];
    let all = number(&outcomes["committed"]) + number(&outcomes["unknown"]) + number(&outcomes["unsent"]);
    let due = 100.0 * result["wall_s"].as_f64().unwrap();
    assert!((0.6 * due..1.5 * due).contains(&(all as f64)), "{due} were due: {outcomes}");
    let causes: Vec<&Value> =
        outcomes["failures"].as_array().unwrap().iter().map(|failure| &failure["cause"]).collect();
    assert!(causes.contains(&&json!("timed out")) && causes.contains(&&json!("no free client")), "{outcomes}");
    let latencies = &result["latency_us"]["payment"];
    assert_eq!(number(&latencies["count"]), all);
    assert!(number(&latencies["max"]) > 2_000_000 && number(&latencies["p90"]) > 1_000_000, "{latencies}");
    assert!(result["longest_gap_ms"].as_f64().unwrap() > 2500.0, "{result}");
}

#[test]
fn a_running_cluster_is_described_as_it_is_and_a_repeated_seed_commits_nothing() {
    let cluster = RunningCluster::start();
    let payments = format!("payments --url {}", cluster.local.http_urls().join(","));
    for load in ["transfer --batch 5".to_owned(), payments.clone()] {
        let (status, first) = cluster.run(&load);
        assert_eq!((status, &first["outcomes"]["replayed"]), (0, &json!(0)), "{first}");
        assert!(number(&first["outcomes"]["committed"]) >= 100 && number(&first["audit"]["acknowledged"]) >= 100);
        let observed = ["name", "nodes", "groups", "tls", "is_temporary"].map(|name| &first["cluster"][name]);
        assert_eq!(json!(observed), json!(["shop", 2, 3, true, false]));
        assert_eq!(first["cluster"]["is_debug_build"], cfg!(debug_assertions));

        // The second run may get further than the first, but together they cannot commit more than they have sent.
        let (_, second) = cluster.run(&load);
        let replayed = number(&second["outcomes"]["replayed"]);
        assert!(replayed > 0 && second["warnings"].to_string().contains("moved nothing"), "{second}");
        let sent = number(&second["audit"]["acknowledged"]);
        assert!(number(&second["outcomes"]["committed"]) + replayed <= sent, "{second}");
    }
}

#[test]
fn earlier_runs_on_the_same_cluster_cause_no_false_violation() {
    let cluster = RunningCluster::start();
    let workloads =
        ["ledger", "bank", "ledger", "smallbank --customers 20", "cycle --records 20", "cycle --records 20"];
    for workload in workloads {
        let (_, result) = cluster.run(workload);
        assert_eq!(result["audit"]["verdict"], "clean", "{workload}: {result}");
    }
}

#[test]
fn a_user_without_rights_is_told_so_at_once() {
    let mut cluster = RunningCluster::start();
    let poster = cluster.user("poster", UserRole::Poster);
    let (status, result) = cluster.run(&format!("transfer --batch 1 {poster}"));
    assert!(status == 1 && result["errors"].to_string().contains("lacks the role `operator`"), "{result}");

    let operator = format!("transfer --batch 1 {}", cluster.user("operator", UserRole::Operator));
    let (status, result) = cluster.run(&operator);
    assert!(status == 1 && result["errors"].to_string().contains("cannot create account 1"), "{result}");
    assert_eq!(cluster.run("transfer --batch 1").0, 0);
    let (status, result) = cluster.run(&operator);
    assert_eq!((status, &result["outcomes"]["committed"]), (1, &json!(0)), "{result}");
    assert_eq!(result["outcomes"]["failures"][0]["cause"], "denied");
}

/// Answers every request on a connection with 201, and does nothing.
fn acknowledge_everything(stream: TcpStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut length = 0;
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line)? == 0 {
            return Ok(());
        } else if let Some(value) = line.strip_prefix("content-length: ") {
            length = value.trim().parse().unwrap();
        } else if line == "\r\n" {
            stream.read_exact(&mut vec![0; length])?;
            stream.get_mut().write_all(b"HTTP/1.1 201 Created\r\ncontent-length: 2\r\n\r\n{}")?;
        }
    }
}

#[test]
fn the_audit_finds_payments_that_were_acknowledged_but_not_made() {
    let cluster = RunningCluster::start();
    let liar = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", liar.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in liar.incoming().flatten() {
            std::thread::spawn(|| acknowledge_everything(stream));
        }
    });
    let (status, result) = cluster.run(&format!("payments --url {url}"));
    assert_eq!((status, &result["audit"]["verdict"]), (1, &json!("violated")), "{result}");
    assert!(number(&result["audit"]["missing"]) >= 100, "{result}");
}

#[test]
fn batches_of_payments_avoid_a_server_that_is_down_and_count_each_payment() {
    let cluster = RunningCluster::start();
    let down = drachma::local::ports::reserve(1, 0).unwrap();
    let urls = format!("http://127.0.0.1:{},{}", down.ports[0], cluster.local.http_urls().join(","));
    let (status, result) = cluster.run(&format!("payments --batch 20 --url {urls}"));
    assert_eq!((status, &result["audit"]["verdict"]), (0, &json!("clean")), "{result}");
    assert!(result["warnings"].to_string().contains("accepted no connection"), "{result}");
    let requests = number(&result["latency_us"]["payment"]["count"]);
    assert_eq!(number(&result["outcomes"]["committed"]), 20 * requests);
}

/// Runs `scale` briefly. Returns its output, or `None` if this user cannot create cgroups.
fn scale(line: &str) -> Option<String> {
    let brief = "--groups 2 --rounds 1 --quota 50 --clients 2 --accounts 200 --warmup 100ms --duration 400ms";
    let mut command = Command::new(env!("CARGO_BIN_EXE_drachma-bench"));
    command.arg("scale").args(line.split(' ')).args(brief.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().unwrap();
    let cgroup = format!("drachma-bench-{}", child.id());
    let output = child.wait_with_output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if ["as root", "`cpu` controller"].iter().any(|part| printed.contains(part)) {
        assert_eq!(output.status.code(), Some(2), "{printed}");
        skip::skip(&printed);
        return None;
    }
    // So few clients need not saturate the nodes, and on a busy machine so short a run may look like a collapse.
    assert!(matches!(output.status.code(), Some(0 | 3)) || printed.contains("/s in its slower half"), "{printed}");
    for root in ["/sys/fs/cgroup", "/sys/fs/cgroup/cpu"] {
        assert!(!std::path::Path::new(root).join(&cgroup).exists(), "{cgroup} was left in {root}");
    }
    Some(printed)
}

#[test]
#[ignore = "slow: ./check.sh slow-tests"]
fn scale_accumulates_results_over_invocations_and_plots_them() {
    let directory = TempDir::new().unwrap();
    let [results, html] = ["runs.jsonl", "capacity.html"].map(|name| directory.path().join(name).display().to_string());
    if scale(&format!("batches holds named-hash http --partners random --results {results}")).is_none() {
        return;
    }
    let printed = scale(&format!("singles named --partners local,communities --results {results}")).unwrap();
    for row in ["http, random, 2 groups", "singles, local, 2 groups", "named, communities, 2 groups", "holds, 1 group"]
    {
        assert!(printed.contains(&format!("| {row} |")), "no `{row}` in:\n{printed}");
    }
    // Four workloads have a baseline and one run each. Two have a baseline and a run for each kind of partners.
    let runs = std::fs::read_to_string(&results).unwrap();
    assert_eq!(runs.lines().count(), 4 * 2 + 2 * 3);
    // Only saturated runs are drawn, and these were too small for that.
    let saturated = |line| {
        let mut run: Value = serde_json::from_str(line).unwrap();
        run["throttled"] = 100.into();
        run["generator"] = 1.into();
        format!("{run}\n")
    };
    std::fs::write(&results, runs.lines().map(saturated).collect::<String>()).unwrap();
    let draw = ["scale", "--rounds", "0", "--results", &results, "--html", &html];
    assert!(Command::new(env!("CARGO_BIN_EXE_drachma-bench")).args(draw).output().unwrap().status.success());
    assert!(std::fs::read_to_string(html).unwrap().contains("singles, local, 2 groups"));
    assert!(scale("singles --partners random --overload").unwrap().contains("of 1 overloaded run collapsed"));
}

/// Runs an experiment, which must succeed, and returns its output.
fn experiment(line: &str) -> String {
    let binary = env!("CARGO_BIN_EXE_drachma-bench");
    let output = Command::new(binary).args(line.split(' ')).env("DRACHMA_BENCH_NODE", binary).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_replication_experiment_measures_all_eight_configurations_and_its_switch_works() {
    let output = experiment("replication --clients 16 --rounds 1 --duration 600ms");
    let rows: Vec<&str> =
        output.lines().filter(|line| line.starts_with("no delay") || line.starts_with("10 ms")).collect();
    assert_eq!(rows.len(), 8, "{output}");
    let transfers_per_entry = |mode: &str| -> f64 {
        let row = rows.iter().rfind(|row| row.contains(mode)).unwrap();
        row.split_whitespace().last().unwrap().parse().unwrap()
    };
    // The log's length is not read at exactly the moments at which the count begins and ends.
    assert!(transfers_per_entry("pipelining alone") < 1.9 && transfers_per_entry("batching alone") > 2.1, "{output}");
}

#[test]
fn a_payment_at_a_distant_node_takes_the_round_trips_to_the_leader_and_to_a_majority() {
    let output = experiment("networks --duration 500ms --rounds 1");
    let median = |node: &str| -> f64 {
        let rows = output.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let row = rows.into_iter().find(|row| row.starts_with(&["regions", node])).expect(&output);
        row[4].replace(',', "").parse().unwrap()
    };
    // These hold whichever node leads, because a busy machine may cause an election.
    assert!(median("n1") >= 30.0 && median("n3") >= 120.0, "{output}");
    assert!(output.contains("audit: clean"), "{output}");
}

#[test]
fn backups_and_a_restore_are_measured() {
    let output = experiment(
        "stream --groups 2 --replicas 1 --shards 256 --accounts 100 --transfers 5000 --clients 4 --rate 200 \
         --duration 300ms",
    );
    assert!(output.contains("restored"), "{output}");
}

#[test]
fn a_backup_of_many_objects_is_verified_to_its_end() {
    let output = experiment("objects --objects 2100 --transfers 1 --latency 1ms");
    assert!(output.contains("2100 transactions"), "{output}");
}

//! `drachma run` from a user's point of view, with real node processes.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use drachma_protocol::ids::NodeId;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::support::{ScratchDir, TestCluster, command, configuration, time_limit};

fn sample(name: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/runs").join(name).display().to_string()
}

/// A run with JSON output, without environment variables and without `cluster.toml`, so that it uses the built-in
/// sample.
fn drachma(arguments: &[&str]) -> Command {
    let mut command = command(&std::env::temp_dir(), &["run", "--output", "json"]);
    command.args(arguments).stdin(Stdio::null());
    command
}

fn run(arguments: &[&str]) -> Output {
    drachma(arguments).output().expect("the binary runs")
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Every line of standard output, each of which must be an object.
fn lines(output: &Output) -> Vec<Value> {
    let text = String::from_utf8(output.stdout.clone()).expect("UTF-8");
    text.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))).collect()
}

fn of_kind<'a>(lines: &'a [Value], kinds: &[&str]) -> Vec<&'a Value> {
    lines.iter().filter(|line| kinds.contains(&line["kind"].as_str().unwrap_or(""))).collect()
}

#[track_caller]
fn assert_exit(output: &Output, code: i32) {
    let out = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(code), "stderr: {}\nstdout: {out}", stderr(output));
}

/// Refused before anything is started or sent: exit status 2, nothing on standard output.
#[track_caller]
fn assert_refused(arguments: &[&str], printed: &str) {
    let output = run(arguments);
    assert_exit(&output, 2);
    assert!(output.stdout.is_empty(), "{:?}", lines(&output));
    assert!(stderr(&output).contains(printed), "{}", stderr(&output));
}

#[test]
fn an_unreadable_row_is_named_and_nothing_is_started() {
    let scratch = ScratchDir::new("bad-rows");
    let file = scratch.file("bad.csv", "1,\"(1, 2, 1)\",\n,\"(3, 4)\",\n");
    assert_refused(&["--embedded", &file], &format!("{file}:2:7: expected a level"));
    let file = scratch.file("node.csv", "1,F(n12),\n");
    assert_refused(&["--embedded", &file], &format!("{file}:1:3: expected a node of the configuration"));
    assert_refused(&["--embedded", &scratch.path("absent.csv")], "absent.csv: No such file");
    let file = scratch.file("chain.csv", "1,\"VOID(1, 1, 2) + VOID(1, 1, 2)\",\n");
    let expected = format!("{file}:1:4: expected no chains in a scenario");
    assert_refused(&["--embedded", &file], &expected);
    let file = scratch.file("columns.csv", "from,to,note,amount\n1,2,3,4\n");
    assert_refused(&["--embedded", &file], &format!("{file}:1:9: expected a column of payments"));
    let file = scratch.file("cents.csv", "from,to,amount\n1,2,3\n1,2,4.00\n");
    assert_refused(&["--embedded", &file], &format!("{file}:3:5: expected an amount in the ledger's smallest unit"));
}

/// The reader of standard output goes away before the first line: every payment is made, and the user is informed. Then
/// the file is run again under the same run id, with an additional first row and different columns.
#[test]
fn payments_are_made_once_despite_a_closed_pipe_or_reordered_rows() {
    let scratch = ScratchDir::new("once");
    let data = scratch.path("data");
    let small = sample("../clusters/1x1.toml");
    let run = |rows: &str| {
        let file = scratch.file("pay.csv", rows);
        let usual = ["--embedded", "--config", &small, "--data", &data, "--run-id", "january", "--clients", "16"];
        drachma(&[&usual[..], &[file.as_str()]].concat())
    };
    let pay: String = (1..=300).map(|n| format!("{n},{},1\n", n + 500)).collect();
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let output = run(&pay).stdout(writer).output().expect("the binary runs");
    assert_exit(&output, 0);
    let printed = stderr(&output);
    assert!(printed.contains(r#""run_id":"january","rows":300,"outcomes":{"committed":300}"#), "{printed}");

    let pay: String = (1..=300).rev().map(|n| format!("1;{};{n}\r\n", n + 500)).collect();
    let output = run(&format!("\u{feff}Amount;Payee;Payer\r\n4;1000;999\r\n{pay}")).output().expect("the binary runs");
    assert_exit(&output, 0);
    let lines = lines(&output);
    let (old, new): (Vec<&Value>, Vec<&Value>) =
        of_kind(&lines, &["transfer"]).into_iter().partition(|row| row["replayed"] == true);
    assert_eq!((old.len(), new.len(), &new[0]["row"]), (300, 1, &"4;1000;999".into()));
}

#[test]
fn arguments_that_do_not_go_together_are_refused() {
    let scratch = ScratchDir::new("usage");
    let control = scratch.file("control.csv", "1,F(n1),\n");
    let live = scratch.file("live.csv", "1,(1),[n1]\n");
    assert_refused(&["--isolate-sets", &sample("plain.csv")], "--embedded");
    assert_refused(&["--embedded", "--isolate-sets", "--data", &scratch.path(""), &control], "would erase it");
    for file in [&control, &live] {
        assert_refused(&["--embedded", "--deadline", "none", file], "--deadline none");
    }
    assert_refused(&["--embedded", "--clients", "0", &control], "--clients");
    assert_refused(&["--embedded", "--run-id", "a b", &control], "--run-id");
    let expectation = scratch.file("bad.json", "[{]");
    assert_refused(&["--embedded", "--expect", &expectation, &control], &format!("{expectation}:1:3"));
    let data = scratch.path("no-such-cluster");
    assert_refused(&["--data", &data, &control], "the file stops or starts nodes");
    assert_refused(&["--endpoints", "127.0.0.1:1", &control], "the file stops or starts nodes");
}

#[test]
fn without_a_cluster_the_exit_status_is_3() {
    // No process listens on port 1.
    let output = run(&["--endpoints", "127.0.0.1:1", &sample("plain.csv")]);
    assert_exit(&output, 3);
    assert!(stderr(&output).contains("no cluster"), "{}", stderr(&output));
}

#[test]
fn a_group_without_a_majority_is_unavailable_and_the_audit_is_clean() {
    let expected = sample("no-majority.expected.json");
    let output = run(&["--embedded", "--expect", &expected, &sample("no-majority.csv")]);
    assert_exit(&output, 0);
    let lines = lines(&output);
    assert_eq!(lines[0]["kind"], "run");
    let rows = of_kind(&lines, &["transfer", "balance", "fail", "recover", "fail_leader"]);
    let indices: Vec<u64> = rows.iter().filter_map(|row| row["index"].as_u64()).collect();
    assert_eq!(indices, (0..10).collect::<Vec<u64>>(), "file order with one client");
    assert_eq!(rows[0]["id"].as_str().map(str::len), Some(32));
    assert_eq!((&rows[0]["level"], &rows[0]["final"]), (&Value::from("linearizable"), &Value::from(true)));
    let settled = of_kind(&lines, &["final"]);
    assert_eq!(settled.len(), 1, "{settled:?}");
    assert_eq!((settled[0]["index"].as_u64(), settled[0]["outcome"].is_string()), (Some(4), true));
    let balances = of_kind(&lines, &["balances"]);
    let account_1001 = balances.iter().find(|line| line["account"] == "1001").expect("account 1001 changed");
    assert_eq!(account_1001["replicas"]["n3"], "down");
    assert_eq!(account_1001["replicas"]["n1"], "5");
    let summary = lines.last().expect("a summary");
    assert_eq!((&summary["kind"], &summary["run_id"]), (&Value::from("summary"), &lines[0]["run_id"]));
    assert_eq!((&summary["rows"], &summary["interrupted"]), (&Value::from(10), &Value::from(false)));
    let audit = &summary["audit"];
    assert_eq!((&audit["verdict"], &audit["replicas"]), (&Value::from("clean"), &Value::from(9)), "{audit}");
    assert_eq!(audit["acknowledged"], summary["outcomes"]["committed"]);
}

#[test]
fn a_difference_from_the_expectation_is_exit_status_1() {
    let scratch = ScratchDir::new("expect");
    let expected = scratch.file("e.json", r#"[{"outcome": "committed"}, {"outcome": "rejected"}]"#);
    let file = scratch.file("f.csv", "1,2,1\n2,3,1\n");
    let output = run(&["--embedded", "--expect", &expected, &file]);
    assert_exit(&output, 1);
    let printed = stderr(&output);
    assert!(printed.contains("row 1 `2,3,1`: outcome is committed, expected rejected"), "{printed}");
}

#[test]
fn a_repeated_run_replays_its_outcomes_and_moves_no_money() {
    let scratch = ScratchDir::new("replay");
    let data = scratch.path("data");
    let arguments = ["--embedded", "--data", &data, "--run-id", "again", "--clients", "4", &sample("plain.csv")];
    let by_index = |lines: &[Value], replayed: bool| -> BTreeMap<u64, (Value, Value, Value)> {
        let rows = of_kind(lines, &["transfer"]);
        // Even the first answer may be a replay, if the client has sent a copy.
        let may_differ = |row: &Value| !replayed && row["attempts"].as_u64() > Some(1);
        assert!(rows.iter().all(|row| (row["replayed"] == true) == replayed || may_differ(row)), "{rows:?}");
        let row = |row: &&Value| (row["id"].clone(), row["outcome"].clone(), row["reason"].clone());
        rows.iter().map(|value| (value["index"].as_u64().expect("an index"), row(value))).collect()
    };
    let first = run(&arguments);
    let second = run(&arguments);
    assert_exit(&first, 0);
    assert_exit(&second, 0);
    let first = lines(&first);
    let second = lines(&second);
    assert_eq!(by_index(&first, false), by_index(&second, true));
    assert_eq!(by_index(&first, false).len(), 10);
    let balances = |lines: &[Value]| {
        let rows: Vec<Value> = of_kind(lines, &["balances"]).into_iter().cloned().collect();
        rows
    };
    assert_eq!(balances(&first), balances(&second));
}

#[test]
fn every_isolated_set_begins_with_the_data_set() {
    let scratch = ScratchDir::new("isolated");
    let file = scratch.file("f.csv", "1,\"(1, 2, 10)\",\n,(1),\n2,(1),\n,\"(1, 3001, 4)\",\n");
    let values = |arguments: &[&str]| {
        let output = run(arguments);
        assert_exit(&output, 0);
        let lines = lines(&output);
        let values: Vec<Value> = of_kind(&lines, &["balance"]).iter().map(|row| row["value"].clone()).collect();
        (values, lines.last().expect("a summary")["audit"]["acknowledged"].clone())
    };
    assert_eq!(values(&["--embedded", "--isolate-sets", &file]), (vec!["0".into(), "10".into()], 2.into()));
    assert_eq!(values(&["--embedded", &file]).0, ["0", "0"]);
}

/// A run that waits between two sets: its process, its nodes, and its output so far.
fn start_paused_run(scratch: &ScratchDir) -> (Child, Vec<Pid>, BufReader<std::process::ChildStdout>) {
    let file = scratch.file("two.csv", "1,\"(1, 2, 1)\",\n2,(1),\n");
    let mut command = drachma(&["--embedded", "--step", &file]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().expect("the binary runs");
    let mut out = BufReader::new(child.stdout.take().expect("a pipe"));
    let mut line = String::new();
    while !line.contains("\"index\":0") {
        line.clear();
        assert_ne!(out.read_line(&mut line).expect("a line"), 0, "the run ended before its first row");
    }
    let nodes = children(child.id());
    assert_eq!(nodes.len(), 9);
    (child, nodes, out)
}

/// The child processes of a process.
pub(crate) fn children(parent: u32) -> Vec<Pid> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").expect("a process table").flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else { continue };
        // After the name, which may have any characters: the state, then the parent.
        let stat = std::fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        let rest = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
        if rest.split_whitespace().nth(1) == Some(parent.to_string().as_str()) {
            found.extend(Pid::from_raw(pid));
        }
    }
    found
}

/// Whether a process is still running; one that has ended but was not waited for is not.
fn is_process_running(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).unwrap_or_default();
    let state = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().next());
    !matches!(state, None | Some("Z" | "X"))
}

#[track_caller]
fn assert_gone(nodes: &[Pid]) {
    let end = Instant::now() + time_limit(Duration::from_secs(10));
    while nodes.iter().any(|pid| is_process_running(*pid)) {
        assert!(Instant::now() < end, "nodes outlive their run");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn the_nodes_end_with_a_run_that_is_killed() {
    let scratch = ScratchDir::new("killed");
    let (mut child, nodes, _out) = start_paused_run(&scratch);
    child.kill().expect("SIGKILL");
    child.wait().expect("it ended");
    assert_gone(&nodes);
}

#[test]
fn an_interrupted_run_prints_its_summary_and_stops_its_nodes() {
    let scratch = ScratchDir::new("interrupted");
    let (mut child, nodes, mut out) = start_paused_run(&scratch);
    kill_process(Pid::from_child(&child), Signal::INT).expect("SIGINT");
    let mut rest = String::new();
    out.read_to_string(&mut rest).expect("the rest");
    assert_eq!(child.wait().expect("it ended").code(), Some(130));
    let summary: Value = serde_json::from_str(rest.lines().last().expect("a summary")).expect("JSON");
    assert_eq!((&summary["kind"], &summary["interrupted"]), (&Value::from("summary"), &Value::from(true)));
    assert_eq!(summary["audit"]["verdict"], "incomplete");
    assert_gone(&nodes);
}

#[test]
fn transfer_rows_can_set_a_consistency_level() {
    let scratch = ScratchDir::new("levels");
    let rows = "(1, 2, 1, all)\n(1, 2, 1, session)\n(2, 3001, 1, any)\n(2, 3, 1, any)\n";
    let output = run(&["--embedded", "--deadline", "20s", &scratch.file("levels.csv", rows)]);
    assert_exit(&output, 0);
    let lines = lines(&output);
    let rows = of_kind(&lines, &["transfer"]);
    let outcomes: Vec<&str> = rows.iter().map(|row| row["outcome"].as_str().unwrap_or("")).collect();
    assert_eq!(outcomes, ["committed", "committed", "rejected", "accepted"]);
    assert_eq!((&rows[0]["level_met"], &rows[2]["reason"]), (&true.into(), &"several_groups".into()));
    // A write that was only accepted gets its final outcome at the end.
    assert_eq!(of_kind(&lines, &["final"])[0]["outcome"], "committed");
}

#[test]
fn step_mode_runs_shell_commands_between_sets() {
    use std::io::Write;
    let scratch = ScratchDir::new("steps");
    let (mut child, _, mut out) = start_paused_run(&scratch);
    let mut stdin = child.stdin.take().expect("a pipe");
    stdin.write_all(b"leader\nbalance 1\nnonsense\nnext\n").expect("written");
    drop(stdin);
    let mut rest = String::new();
    out.read_to_string(&mut rest).expect("the rest");
    assert_eq!(child.wait().expect("it ended").code(), Some(0), "{rest}");
    // As in `drachma shell`, standard output has only objects, and one of them ends each command.
    let lines: Vec<Value> = rest.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    // `leader` does not wait for an election, which a busy machine can cause at any time.
    assert!(matches!(statuses(&lines)[..], [0 | 3, 0, 2, 0]), "{rest}");
    let kinds: Vec<&str> = lines.iter().filter_map(|line| line["kind"].as_str()).collect();
    assert_eq!(kinds, ["balance", "balances", "balances", "summary"]);
}

/// The exit status of each line of a shell.
fn statuses(lines: &[Value]) -> Vec<u64> {
    lines.iter().filter_map(|line| line["exit_status"].as_u64()).collect()
}

/// An embedded run of these rows, whose shell reads these commands.
fn step(rows: &str, options: &[&str], commands: &str) -> Output {
    let scratch = ScratchDir::new("step");
    let input = std::fs::File::open(scratch.file("input", commands)).expect("it was written");
    let mut command = drachma(&["--embedded", "--step", &scratch.file("rows.csv", rows)]);
    command.args(options).stdin(input).output().expect("the binary runs")
}

#[test]
fn the_shell_of_a_run_controls_its_nodes_and_bench_avoids_its_accounts() {
    let commands = "node fail n1,n2\nbench\nnode start g1\ndown\n# no next\ntransfer 1 2 3\ndb\n";
    let output = step("1,(1),\n2,(2),\n,(9000),\n", &[], commands);
    assert_exit(&output, 0);
    let lines = lines(&output);
    // The shell refuses only the fourth line, `down`, as a usage error.
    assert_eq!(statuses(&lines), [0, 0, 0, 2, 0, 0, 0], "{}", stderr(&output));
    assert!(stderr(&output).contains("Skipping g1"), "{}", stderr(&output));
    assert_eq!(of_kind(&lines, &["transfer across groups"])[0]["count"], 80);
    // The typed transfer changes 1 and 2. `bench` takes the last two accounts of g2 and g3 that the file does not use.
    let changed: Vec<&Value> = of_kind(&lines, &["balances"]).iter().map(|line| &line["account"]).collect();
    assert_eq!(changed, ["1", "2", "5999", "6000", "8998", "8999"]);
    // Account 2 began with 10, and received 3.
    assert_eq!(of_kind(&lines, &["balance"])[1]["value"], "13");
}

#[test]
fn the_shell_follows_isolated_sets_and_exit_skips_the_rest() {
    let rows = "1,\"(1, 2, 1)\",\n2,\"(1, 2, 2)\",\n3,\"(1, 2, 3)\",\n";
    let output = step(rows, &["--isolate-sets"], "balance 1\nnext\nbalance 1\nexit\n");
    assert_exit(&output, 130);
    let lines = lines(&output);
    assert_eq!(statuses(&lines), [0, 0, 0], "{}", stderr(&output));
    let summary = lines.last().expect("a summary");
    assert_eq!(summary["rows"], 2);
    assert_eq!(summary["audit"]["verdict"], "clean");
}

#[test]
fn payments_that_met_an_outage_are_paid_by_repeating_the_run() {
    let mut cluster = TestCluster::start(
        "payments_that_met_an_outage_are_paid_by_repeating_the_run",
        &configuration(2, &[&[1], &[2]]),
    );
    let scratch = ScratchDir::new("outage");
    let file = scratch.file("pay.csv", "1,2,1\n1001,1002,1\n");
    cluster.local.kill(NodeId(2)).unwrap();
    // A run with a new run id starts even if its manifest (the record of the run that is stored in the cluster) belongs
    // to the stopped group.
    cluster.assert_cli(3, &format!("run {file} --deadline 2s"), "to retry the rows without a final outcome");
    cluster.assert_cli(
        3,
        &format!("run {file} --run-id january --deadline 2s"),
        "repeat the run with --run-id january",
    );
    cluster.run_cli(3, "node ping");
    cluster.start_node(NodeId(2));
    cluster.assert_cli(0, &format!("run {file} --run-id january --deadline 60s"), "2 committed");
    cluster.assert_cli(2, &format!("run {file} --history {file}"), "would overwrite");
}

//! Upgrades nine nodes to the test format version, while all clients pay.
//!
//! `./check.sh upgrade` builds what it needs, and runs it. `DRACHMA_DRIVERS` is the directory that
//! `clients/tests/drivers/build.sh` has filled.

mod features;
mod load;
mod stored;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use drachma::local::ports;
use drachma_protocol::format::{FORMAT, NEXT};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::restore;
use crate::http::api::{Api, assert_has};
use crate::support::{BINARY, KillOnDrop, TestCluster, configuration, wait_until};
use load::Load;
use stored::Answers;

/// The folder of `tests/old-backups` whose stored requests fill the cluster.
const REQUESTS: &str = "upgraded";
const NODES: u16 = 9;
const BACKUP: &str = "vault";

/// The stored requests need the accounts and the first four ranges. Small tables make rows reach history files soon.
const CLUSTER: &str = r#"
group = [
  { id = "g1", nodes = ["n1", "n2", "n3"] },
  { id = "g2", nodes = ["n4", "n5", "n6"] },
  { id = "g3", nodes = ["n7", "n8", "n9"] },
]
data_set = { accounts = 30, initial_balance = 1000 }
tls = { mode = "required" }
timers = { leader_timeout = "1s" }
storage = { segment_bytes = 1048576, snapshot_every_bytes = 1048576 }
chaos = { allowed = true, small_tables = true }
[placement]
mode = "range"
ranges = [
  { first = 1, last = 10, group = "g1" },
  { first = 11, last = 20, group = "g1" },
  { first = 21, last = 30, group = "g2" },
  { first = 31, last = 40, group = "g2" },
  { first = 41, last = 50, group = "g3" },
  { first = 51, last = 60, group = "g3" },
]
"#;

fn directory_in(variable: &str) -> PathBuf {
    let path = std::env::var_os(variable).unwrap_or_else(|| panic!("{variable} is not set; run `./check.sh upgrade`"));
    fs::canonicalize(path).unwrap()
}

/// Adds nine nodes on free ports to a configuration.
fn with_nodes(configuration: &str) -> String {
    // The nodes' own ports count up from the base, and those for HTTP down.
    let needed = |base: u16| Some((base - NODES..base + NODES).collect());
    let base = ports::find(drachma::id::random().unwrap() as u64, needed).expect("free ports");
    let nodes: String = (1..=NODES).map(|node| format!("[[node]]\nid = \"n{node}\"\n")).collect();
    format!("{configuration}[cluster]\nname = \"upgrade\"\nbase_port = {base}\n{nodes}")
}

/// The JSON lines of a command that must succeed.
#[track_caller]
fn rows(cluster: &TestCluster, line: &str) -> Vec<Value> {
    let output = cluster.run_cli(0, &format!("{line} --output json"));
    output.lines().filter(|row| row.starts_with('{')).map(|row| serde_json::from_str(row).unwrap()).collect()
}

/// The cursor at the end of the change stream.
fn cursor_of_now(api: &Api) -> String {
    let page = api.without("Prefer").get("/v1/changes?from=now").assert_status(200).json;
    page["cursor"].as_str().unwrap().to_owned()
}

/// Asserts how many nodes know the test format version, and the format version of all groups.
#[track_caller]
fn assert_versions(cluster: &TestCluster, upgraded: usize, level: u8) {
    let status = rows(cluster, "cluster upgrade status");
    let nodes_with = |known: u8| status.iter().filter(|row| row["node"].is_string() && row["level"] == known).count();
    assert_eq!([nodes_with(NEXT), nodes_with(FORMAT)], [upgraded, usize::from(NODES) - upgraded]);
    let levels: Vec<&Value> = status.iter().filter(|row| row["group"].is_string()).map(|row| &row["level"]).collect();
    assert_eq!(json!(levels), json!(vec![level; 4]), "three groups, and the placement group");
}

/// `drachma backup --follow`.
struct Backup {
    process: KillOnDrop,
    objects: PathBuf,
}

impl Backup {
    fn follow(cluster: &TestCluster) -> Backup {
        let mut command = cluster.command(&["backup", BACKUP, "--follow", "--timeout", "30s"]);
        let process = KillOnDrop(command.stdout(Stdio::null()).spawn().unwrap());
        Backup { process, objects: cluster.scratch.0.join(BACKUP).join("changes") }
    }

    fn await_object(&mut self) {
        let count = || fs::read_dir(&self.objects).into_iter().flatten().count();
        let before = count();
        wait_until("the backup grows", || {
            assert_eq!(self.process.0.try_wait().unwrap(), None, "the backup has stopped");
            count() > before
        });
    }

    /// Returns its exit status.
    fn stop(mut self) -> Option<i32> {
        kill_process(Pid::from_child(&self.process.0), Signal::TERM).unwrap();
        self.process.0.wait().unwrap().code()
    }
}

/// A reader of the load's changes, which continues from its cursor whichever version has issued it.
struct Reader {
    cursor: String,
    transactions: Vec<Value>,
}

impl Reader {
    fn new() -> Reader {
        Reader { cursor: "start".to_owned(), transactions: Vec::new() }
    }

    fn catch_up(&mut self, api: &Api) {
        // A long poll would follow the load without end.
        let api = api.without("Prefer");
        loop {
            let path = format!("/v1/changes?from={}&ledger={}&limit=1000", self.cursor, load::LEDGER);
            let page = api.get(&path).assert_status(200).json;
            self.cursor = page["cursor"].as_str().unwrap().to_owned();
            let content = |transaction: &Value| {
                json!({
                    "id": transaction["id"],
                    "timestamp": transaction["timestamp"],
                    "changes": transaction["changes"]
                })
            };
            self.transactions.extend(page["transactions"].as_array().unwrap().iter().map(content));
            if page["has_more"] != true {
                return;
            }
        }
    }

    /// Asserts that this reader has seen what a new one sees: nothing is missing, repeated or changed.
    fn assert_complete(mut self, api: &Api) {
        let mut new = Reader::new();
        self.catch_up(api);
        new.catch_up(api);
        for (now, then) in new.transactions.iter().zip(&self.transactions) {
            assert_has(now, then);
        }
        assert_eq!(new.transactions.len(), self.transactions.len());
    }
}

/// What must hold after each step of the operator.
fn check(cluster: &TestCluster, api: &Api, answers: &Answers, load: &Load, backup: &mut Backup, reader: &mut Reader) {
    load.await_progress();
    // These end with an audit, which needs a moment without writes.
    let is_run = |request: &str| request.starts_with("drachma run");
    answers.check(cluster, api, |request| !is_run(request));
    reader.catch_up(api);
    backup.await_object();
    load.while_paused(|| {
        answers.check(cluster, api, is_run);
        // This also compares the digests of old and new replicas.
        cluster.run_cli(0, "cluster audit");
    });
    load.await_progress();
}

/// Restores the backup into a cluster of another shape, which must have the same books. The old program does
/// that, as on the way back after `cluster upgrade finish`.
fn check_restore(backup: &str, answers: &Answers, is_wanted: fn(&str) -> bool, paid: &load::PaidTotals) {
    let cluster = restore(backup, &configuration(3, &[&[1, 2, 3], &[1, 2, 3]]));
    let api = Api::new(&cluster);
    answers.check(&cluster, &api, is_wanted);
    paid.check(&api);
    cluster.run_cli(0, "cluster audit");
}

#[test]
#[ignore = "it needs the drivers of the clients; run `./check.sh upgrade`"]
fn a_cluster_is_upgraded_under_load_and_all_features_work_on_its_old_data() {
    let drivers = directory_in("DRACHMA_DRIVERS");
    let mut cluster = TestCluster::up("upgrade", &with_nodes(CLUSTER));
    let script = cluster.scratch.file("new", &format!("#!/bin/sh\nDRACHMA_NEXT_FORMAT=1 exec '{BINARY}' \"$@\"\n"));
    let new = Path::new(&script);
    fs::set_permissions(new, fs::Permissions::from_mode(0o755)).unwrap();
    let api = Api::new(&cluster);
    let answers = stored::fill(&cluster, &api);
    let mut load = Load::new(&api);
    load.add_clients(&cluster, &api, &drivers);
    stored::force_snapshots(&cluster);
    load.keep_moving(&cluster);
    cluster.run_cli(0, &format!("backup {BACKUP} --create"));
    let mut backup = Backup::follow(&cluster);
    let mut reader = Reader::new();
    assert_versions(&cluster, 0, FORMAT);
    check(&cluster, &api, &answers, &load, &mut backup, &mut reader);

    // The first step leaves most of g1 new, and most of the other groups old.
    for (step, nodes, program, upgraded) in [
        ("upgrade some nodes", " n1 n2 n4 n7", new, 4),
        ("upgrade the others", " n3 n5 n6 n8 n9", new, 9),
        ("go back", "", Path::new(BINARY), 0),
        ("upgrade again", "", new, 9),
    ] {
        println!("== {step}");
        cluster.run_cli(0, &format!("cluster rolling-restart{nodes} --wait 2m --binary {}", program.display()));
        assert_versions(&cluster, upgraded, FORMAT);
        check(&cluster, &api, &answers, &load, &mut backup, &mut reader);
    }

    println!("== upgrade the operator's commands, and finish");
    cluster.program = new.into();
    load.keep_moving(&cluster);
    backup.stop();
    let mut backup = Backup::follow(&cluster);
    backup.await_object();
    // It waits for snapshots. With small tables, each move has left them thousands of files to sync.
    let finished = cluster.command(&["cluster", "upgrade", "finish", "--timeout", "5m"]).output().unwrap();
    assert!(finished.status.success(), "{finished:?}");
    assert_versions(&cluster, 9, NEXT);
    check(&cluster, &api, &answers, &load, &mut backup, &mut reader);

    // The old commands keep working, because the test format version leaves the change stream as it is.
    cluster.program = BINARY.into();
    load.while_paused(|| answers.check(&cluster, &api, |request| request.starts_with("drachma")));
    cluster.program = new.into();

    println!("== compare the books, and restore the backup");
    let paid = load.stop();
    paid.check(&api);
    reader.assert_complete(&api);
    cluster.run_cli(0, "cluster audit");
    assert_eq!(backup.stop(), Some(0));
    cluster.run_cli(0, &format!("backup {BACKUP}"));
    cluster.assert_cli(0, &format!("backup verify {BACKUP}"), "against the cluster's state");
    check_restore(&cluster.scratch.path(BACKUP), &answers, |_| true, &paid);

    println!("== use all features");
    features::use_all(&cluster, &api);
    // Freezes and closings do not change the outcome of an old name.
    let is_retry = |request: &str| request.starts_with("POST");
    answers.check(&cluster, &api, is_retry);
    paid.check(&api);
    cluster.run_cli(0, "cluster audit");
    cluster.run_cli(0, &format!("backup {BACKUP}"));
    cluster.assert_cli(0, &format!("backup verify {BACKUP}"), "against the cluster's state");

    println!("== recover from a damaged survivor, and go back by a restore");
    check_restore(&features::recover(&cluster), &answers, is_retry, &paid);
}

//! `drachma cluster rolling-restart` under load, on the nodes of `drachma up` and with an operator's command.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Stdio};

use drachma::local::{LocalCluster, LocalOptions};
use drachma_config::{Settings, TlsMode};
use serde_json::Value;

use crate::support::load::{Load, LoadPlan, assert_no_errors};
use crate::support::{BINARY, KillOnDrop, ScratchDir, TIMEOUT, command, configuration, text};

/// A cluster with TLS, under a `drachma up` that stays in the foreground.
struct ForegroundCluster {
    process: Child,
    // Reserves the ports.
    _ports: LocalCluster,
    scratch: ScratchDir,
}

impl ForegroundCluster {
    fn start(name: &str, nodes: u16, groups: &[&[u16]]) -> ForegroundCluster {
        let scratch = ScratchDir::new(name);
        let written = configuration(nodes, groups);
        let settings = Settings::parse(&written, "cluster.toml").unwrap().with_tls(TlsMode::Required);
        let ports = LocalCluster::create(settings, scratch.0.join("ports"), LocalOptions::embedded()).unwrap();
        scratch.file("cluster.toml", &ports.settings().to_toml());
        let process = command(&scratch.0, &["up", "--output", "json"]).stdout(Stdio::piped()).spawn().unwrap();
        let mut up = ForegroundCluster { process, _ports: ports, scratch };
        let mut output = String::new();
        BufReader::new(up.process.stdout.take().unwrap()).read_line(&mut output).unwrap();
        assert!(output.contains("ready_ms"), "{output}");
        up
    }

    /// Runs a command that must end with this status. Returns the objects that it prints, and its standard error.
    #[track_caller]
    fn run(&self, status: i32, words: &[&str]) -> (Vec<Value>, String) {
        let output = command(&self.scratch.0, words).args(["--output", "json", "--timeout", "30s"]).output().unwrap();
        let out = text(&output.stdout);
        let err = text(&output.stderr);
        assert_eq!(output.status.code(), Some(status), "{words:?}: {out}{err}");
        (out.lines().map(|line| serde_json::from_str(line).unwrap()).collect(), err)
    }

    /// The nodes that a successful run lists.
    #[track_caller]
    fn restart(&self, words: &[&str]) -> Vec<String> {
        let (rows, _) = self.run(0, &[&["cluster", "rolling-restart"][..], words].concat());
        rows.iter().map(|row| row["node"].as_str().unwrap().to_owned()).collect()
    }

    /// Asserts that a run fails, and that it changes the processes of only these nodes.
    #[track_caller]
    fn assert_refused(&self, status: i32, words: &[&str], part: &str, changed: &[u16]) {
        let before = self.pids();
        let (_, output) = self.run(status, &[&["cluster", "rolling-restart"][..], words].concat());
        assert!(output.contains(part), "{words:?}: no `{part}` in: {output}");
        assert_eq!(self.nodes_with_changed_pid(&before), changed, "{words:?}: {output}");
    }

    /// Writes an executable shell script, and returns its path.
    fn script(&self, name: &str, lines: &str) -> String {
        let path = self.scratch.file(name, &format!("#!/bin/sh\n{lines}\n"));
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        path
    }

    fn pids(&self) -> BTreeMap<u16, Option<String>> {
        let pid = |node: u16| std::fs::read_to_string(self.scratch.0.join(format!("data/n{node}.pid"))).ok();
        (1..=4).map(|node| (node, pid(node))).collect()
    }

    fn nodes_with_changed_pid(&self, before: &BTreeMap<u16, Option<String>>) -> Vec<u16> {
        self.pids().into_iter().filter(|(node, pid)| before[node] != *pid).map(|(node, _)| node).collect()
    }

    fn load(&self) -> Load {
        let settings = Settings::load(Some(&self.scratch.0.join("cluster.toml"))).unwrap();
        let cluster = LocalCluster::attach(settings, self.scratch.0.join("data")).unwrap();
        Load::on(&cluster, LoadPlan { clients: 2, deadline: TIMEOUT, accounts: 2000, ..LoadPlan::default() }, 1)
    }
}

impl Drop for ForegroundCluster {
    fn drop(&mut self) {
        let _ = command(&self.scratch.0, &["down"]).output();
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn a_rolling_restart_fails_no_request_and_ends_at_a_node_that_does_not_return() {
    // n4 has no data.
    let up = ForegroundCluster::start("rolling", 4, &[&[1, 2, 3], &[1, 2, 3]]);
    let load = up.load();
    let before = up.pids();
    load.wait_committed(50);
    assert_eq!(up.restart(&["--dry-run"]), ["n1", "n2", "n3", "n4"]);
    assert!(up.nodes_with_changed_pid(&before).is_empty());

    let (rows, _) = up.run(0, &["cluster", "rolling-restart"]);
    assert_eq!(up.nodes_with_changed_pid(&before), [1, 2, 3, 4]);
    assert!(rows.iter().any(|row| row["transferred"].is_array()), "{rows:?}");

    // An unusable binary stops no node. One that fails at its start leaves only one node down.
    up.assert_refused(2, &["--binary", "missing"], "cannot use", &[]);
    up.assert_refused(2, &["--binary", &up.script("foreign", "echo no such libc >&2")], "says: no such libc", &[]);
    up.assert_refused(2, &["--binary", &up.script("hanging", "exec sleep 60"), "--wait", "1s"], "has not ended", &[]);
    up.assert_refused(2, &["--endpoints", "127.0.0.1:1"], "names 127.0.0.1:1, which is not in", &[]);
    let broken = up.script("broken", "echo drachma 9\necho out of order >&2\nexit 1");
    up.assert_refused(3, &["n2", "n3", "--binary", &broken], "with the nodes n2 n3", &[2]);
    up.assert_refused(1, &["n1", "--wait", "1s"], "n1 cannot stop: g1", &[]);
    assert_eq!(up.restart(&["n1", "n2", "--binary", BINARY]), ["n2", "n1"], "the node that is down comes first");

    // An operator's own restart command.
    up.assert_refused(1, &["n4", "--command", "true", "--wait", "5s"], "n4 was not restarted", &[]);
    up.assert_refused(1, &["--command", "false {node}"], "the command for n1 has failed", &[]);
    let before = up.pids();
    let command = format!("'{BINARY}' node stop {{node}} && '{BINARY}' node start {{node}} --timeout 60s");
    assert_eq!(up.restart(&["n3", "--command", &command]), ["n3"]);
    assert_eq!(up.nodes_with_changed_pid(&before), [3]);

    load.wait_committed(50);
    assert_no_errors(&load.stop());
    up.run(0, &["cluster", "audit"]);
}

#[test]
fn a_group_with_one_replica_restarts_only_if_downtime_is_allowed() {
    let up = ForegroundCluster::start("rolling-single", 1, &[&[1], &[1]]);
    up.assert_refused(1, &[], "--allow-downtime", &[]);
    let before = up.pids();
    assert_eq!(up.restart(&["--allow-downtime"]), ["n1"]);
    assert_eq!(up.nodes_with_changed_pid(&before), [1]);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only debug builds take the test format version from the environment")]
fn a_program_that_is_too_old_for_the_data_stops_no_node_and_gets_no_replica() {
    let up = ForegroundCluster::start("rolling-old", 1, &[&[1], &[1]]);
    let new = up.script("new", &format!("DRACHMA_NEXT_FORMAT=1 exec '{BINARY}' \"$@\""));
    up.restart(&["--allow-downtime", "--binary", &new]);
    up.run(0, &["cluster", "upgrade", "finish"]);
    up.assert_refused(2, &["--allow-downtime"], "this program is too old", &[]);

    up.run(0, &["up", "--join", "n2"]);
    for change in [
        "group member replace n1 n2",
        "group member add g1 n2 --read-only",
        "group add g9 n2",
        "group relocate g1 n2",
        "node drain n1 --to n2",
        "node mark n2 --spare",
    ] {
        let (_, output) = up.run(1, &change.split(' ').collect::<Vec<_>>());
        assert!(output.contains("is unknown to n2"), "{change}: {output}");
    }
    let log = std::fs::read_to_string(up.scratch.0.join("data/n2.log")).unwrap();
    assert!(log.contains("n2 can take no replica until it is upgraded"), "{log}");

    // A command that chooses nodes passes over the old one.
    up.run(0, &["up", "--join", "n3"]);
    up.restart(&["n3", "--binary", &new]);
    let (plan, output) = up.run(0, &["node", "drain", "n1", "--dry-run"]);
    let plan = format!("{plan:?}{output}");
    assert!(plan.contains("n3") && !plan.contains("n2"), "{plan}");
}

#[test]
fn a_node_is_found_by_its_lock_if_no_pid_file_names_it() {
    let up = ForegroundCluster::start("rolling-lock", 3, &[&[1, 2, 3], &[1, 2, 3]]);
    up.scratch.file("data/n2.pid", "1\n");
    up.run(0, &["node", "stop", "n2"]);

    let mut node = command(&up.scratch.0, &["node", "--id", "n2"]);
    let mut by_hand = KillOnDrop(node.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
    let mut lines = BufReader::new(by_hand.0.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with("ready n2")), "the previous process still runs");
    let (_, output) = up.run(2, &["group", "member", "replace-disk", "n2", "--discard"]);
    assert!(output.contains("n2 is running"), "{output}");
    assert!(!up.scratch.0.join("data/n2.discarded-1").exists());
}

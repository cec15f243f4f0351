//! Tests of the process handling, with a shell script in place of the node.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use drachma_config::Settings;
use drachma_protocol::ids::NodeId;

use tempfile::TempDir;

use super::{LocalCluster, LocalError, LocalOptions, temporary_directory};

const N1: NodeId = NodeId(1);
const TIMEOUT: Duration = Duration::from_secs(30);

/// An executable that behaves as the script says. It finds `sleep` and the like, whatever the test's PATH is.
fn script(scratch: &TempDir, body: &str) -> PathBuf {
    let path = scratch.path().join("node.sh");
    // Another process writes it. A child that another test starts meanwhile would inherit our open file, and a file
    // that is open for writing cannot be executed.
    let write = r#"printf '#!/bin/sh\nPATH=$PATH:/usr/bin:/bin\n%s\n' "$1" > "$0""#;
    assert!(Command::new("/bin/sh").args(["-c", write]).arg(&path).arg(body).status().unwrap().success());
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    path
}

/// A cluster whose nodes run the script.
pub(crate) fn scripted(scratch: &TempDir, body: &str) -> LocalCluster {
    let options = LocalOptions { executable: Some(script(scratch, body)), ..LocalOptions::embedded() };
    LocalCluster::create(Settings::sample(), scratch.path().join("data"), options).unwrap()
}

fn wait_ready(cluster: &mut LocalCluster, timeout: Duration) -> Result<(), LocalError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(cluster.wait_ready(N1, timeout))
}

fn pid(cluster: &LocalCluster) -> u32 {
    cluster.processes[&N1].pid()
}

fn is_alive(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

const SERVING_SCRIPT: &str = "echo ready n1 127.0.0.1:1; exec sleep 1000";

#[test]
fn a_node_is_ready_when_it_says_so_and_gone_when_kill_returns() {
    let scratch = temporary_directory().unwrap();
    let mut cluster = scripted(&scratch, SERVING_SCRIPT);
    assert_eq!(cluster.running(), []);
    cluster.start(N1).unwrap();
    wait_ready(&mut cluster, TIMEOUT).unwrap();
    assert_eq!(cluster.running(), [N1]);
    let first = pid(&cluster);
    cluster.start(N1).unwrap();
    assert_eq!(pid(&cluster), first, "a running node is not started twice");
    cluster.kill(N1).unwrap();
    assert!(!is_alive(first) && !cluster.is_running(N1));
    cluster.kill(N1).unwrap();
    cluster.start(N1).unwrap();
    wait_ready(&mut cluster, TIMEOUT).unwrap();
    assert_ne!(pid(&cluster), first);
}

#[test]
fn a_failed_start_reports_the_latest_error_of_the_node() {
    let scratch = temporary_directory().unwrap();
    let mut cluster = scripted(&scratch, "echo old words >&2; exit 2");
    cluster.start(N1).unwrap();
    assert!(wait_ready(&mut cluster, TIMEOUT).unwrap_err().to_string().contains("old words"));
    script(&scratch, "echo error: the address is in use >&2; exit 2");
    cluster.start(N1).unwrap();
    let error = wait_ready(&mut cluster, TIMEOUT).unwrap_err().to_string();
    assert_eq!(error, "n1 did not start: error: the address is in use");
}

#[test]
fn waiting_for_a_node_that_is_never_ready_times_out() {
    let scratch = temporary_directory().unwrap();
    let mut cluster = scripted(&scratch, "exec sleep 1000");
    cluster.start(N1).unwrap();
    let error = wait_ready(&mut cluster, Duration::from_millis(50)).unwrap_err().to_string();
    assert!(error.contains("not ready after 0.1 s"), "{error}");
    let mut other = scripted(&scratch, "exec sleep 1000");
    assert!(wait_ready(&mut other, TIMEOUT).unwrap_err().to_string().contains("it was not started"));
}

#[test]
fn stopping_lets_a_node_finish() {
    let scratch = temporary_directory().unwrap();
    let done = scratch.path().join("finished");
    let body = format!(
        "trap 'echo done > {}; kill $!; exit 0' TERM; sleep 1000 & echo ready n1 127.0.0.1:1; wait",
        done.display()
    );
    let mut cluster = scripted(&scratch, &body);
    cluster.start(N1).unwrap();
    wait_ready(&mut cluster, TIMEOUT).unwrap();
    cluster.stop_all().unwrap();
    assert_eq!(cluster.running(), []);
    assert!(done.exists());
}

#[test]
fn owned_nodes_end_with_their_cluster() {
    let scratch = temporary_directory().unwrap();
    let mut cluster = scripted(&scratch, SERVING_SCRIPT);
    cluster.start(N1).unwrap();
    wait_ready(&mut cluster, TIMEOUT).unwrap();
    let pid = pid(&cluster);
    assert!(is_alive(pid));
    drop(cluster);
    assert!(!is_alive(pid));
}

#[test]
fn a_process_that_reuses_the_pid_of_a_node_is_not_killed() {
    let scratch = temporary_directory().unwrap();
    let data = scratch.path().join("data");
    let options = LocalOptions { free_ports: true, ..LocalOptions::detached() };
    let mut cluster = LocalCluster::create(Settings::sample(), data.clone(), options).unwrap();
    cluster.save_state().unwrap();
    let settings = cluster.settings().clone();
    // The test's own process stands in for an unrelated one that has reused the process id of a dead node.
    super::state::save_pid(&data, N1, std::process::id()).unwrap();
    let mut attached = LocalCluster::attach(settings, data).unwrap();
    assert_eq!(attached.running(), []);
    attached.kill(N1).unwrap();
    attached.stop_all().unwrap();
}

#[test]
fn only_the_cluster_that_was_started_is_attached_to() {
    let scratch = temporary_directory().unwrap();
    let data = scratch.path().join("data");
    let refused = |settings: &Settings| LocalCluster::attach(settings.clone(), data.clone()).err().unwrap().to_string();
    let sample = Settings::sample();
    assert!(refused(&sample).contains("has not started this cluster"), "{}", refused(&sample));
    let mut cluster = LocalCluster::create(sample.clone(), data.clone(), LocalOptions::detached()).unwrap();
    assert!(refused(&sample).contains("has not started this cluster"), "no node was started yet: {}", refused(&sample));
    cluster.save_state().unwrap();
    drop(cluster);
    LocalCluster::attach(sample.clone(), data.clone()).unwrap();
    let other = sample.clone().with_ports(vec![(N1, "127.0.0.1:1".to_owned())]);
    for settings in [&other, &sample.clone().with_chaos()] {
        assert!(refused(settings).contains("from another configuration"), "{}", refused(settings));
    }

    // Another version, for which the same file gives other effective settings.
    let mut state = super::state::load(&data).unwrap().unwrap();
    state.version = "0.0.1".to_owned();
    state.config = "another hash".to_owned();
    std::fs::write(data.join("up.json"), serde_json::to_string(&state).unwrap()).unwrap();
    LocalCluster::attach(sample, data.clone()).unwrap();
    assert!(refused(&other).contains("from another configuration"), "{}", refused(&other));
}

#[test]
fn embedded_clusters_have_ports_of_their_own_and_write_their_configuration() {
    let scratch = temporary_directory().unwrap();
    let mut cluster = scripted(&scratch, SERVING_SCRIPT);
    cluster.start(N1).unwrap();
    let text = std::fs::read_to_string(scratch.path().join("data/cluster.toml")).unwrap();
    let again = Settings::parse(&text, "again").unwrap();
    assert_eq!(again.endpoints(), cluster.endpoints());
    assert_eq!(again.shape(), Settings::sample().shape());
    let mut endpoints = cluster.endpoints();
    endpoints.sort_unstable();
    endpoints.dedup();
    assert_eq!(endpoints.len(), 9);
    assert!(endpoints.iter().all(|endpoint| !Settings::sample().endpoints().contains(endpoint)));
}

#[test]
fn symlinks_are_not_followed_and_a_world_writable_directory_is_refused() {
    let scratch = temporary_directory().unwrap();
    let [data, victim] = ["data", "victim"].map(|name| scratch.path().join(name));
    std::fs::create_dir(&data).unwrap();
    std::fs::write(&victim, "precious").unwrap();
    for name in ["cluster.new", "n1.log"] {
        std::os::unix::fs::symlink(&victim, data.join(name)).unwrap();
    }
    let error = scripted(&scratch, SERVING_SCRIPT).start(N1).unwrap_err().to_string();
    assert!(error.contains("n1.log"), "{error}");
    assert_eq!(std::fs::read_to_string(&victim).unwrap(), "precious");
    std::fs::set_permissions(&data, std::fs::Permissions::from_mode(0o777)).unwrap();
    let refused = LocalCluster::create(Settings::sample(), data, LocalOptions::embedded()).err().unwrap().to_string();
    assert!(refused.contains("every user can write to it"), "{refused}");
}

//! Every fault is reported: by `cluster health`, by `status`, in the log, and by an alert.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use drachma::local::ports::{self, Ports};
use drachma::local::{LocalCluster, LocalOptions, data};
use drachma_client::Client;
use drachma_config::Settings;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::faults::{FaultsCall, LinkFaults};
use drachma_protocol::message::operator::OperatorCall;
use tokio::runtime::{Builder, Runtime};

use super::metrics::ask;
use crate::support::{BINARY, ScratchDir, TIMEOUT, configuration, drachma, skip, text};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
/// The disk of the machine that runs the tests may be nearly full.
const HEALTH: &str = "cluster health --ignore disk_low";

/// Three nodes with replicas of two groups, which serve metrics.
struct MonitoredCluster {
    // Dropped in this order: nodes, their disk, files.
    local: LocalCluster,
    disk: Option<Disk>,
    scratch: ScratchDir,
    runtime: Runtime,
    metrics: u16,
    _ports: Ports,
}

impl MonitoredCluster {
    /// With `has_disk`, n3 gets a small file system of its own; `None` if that cannot be mounted.
    fn start(test: &str, has_disk: bool) -> Option<MonitoredCluster> {
        let scratch = ScratchDir::new(test);
        let taken = ports::reserve(15, drachma::id::random().unwrap() as u64).unwrap();
        // The nodes' metrics ports follow each other.
        let is_unbroken = |ports: &&[u16]| ports[0] + 5 == ports[5];
        let ports = taken.ports.windows(6).find(is_unbroken).unwrap();
        let addresses = [N1, N2, N3].into_iter().zip(ports).map(|(node, port)| (node, format!("127.0.0.1:{port}")));
        let metrics = ports[3];
        let rest = "[storage]\nsegment_bytes = 1048576\n[chaos]\nallowed = true\n";
        let settings = Settings::parse(&(configuration(3, &[&[1, 2, 3], &[1, 2, 3]]) + rest), test).unwrap();
        let settings = settings.with_ports(addresses.collect()).with_tls_dir(None);
        let config = format!("{}\n[metrics]\naddress = \"127.0.0.1:{metrics}\"\n", settings.to_toml());
        std::fs::write(scratch.0.join("cluster.toml"), &config).unwrap();
        let options = LocalOptions { executable: Some(BINARY.into()), free_ports: false, owned: true };
        let mut local =
            LocalCluster::create(Settings::parse(&config, test).unwrap(), scratch.0.join("data"), options).unwrap();
        local.format_all().unwrap();
        let disk = if has_disk { Some(Disk::under(&local.data().join("n3"))?) } else { None };
        local.start_all().unwrap();
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let mut monitored = MonitoredCluster { local, disk, scratch, runtime, metrics, _ports: taken };
        for node in [N1, N2, N3] {
            monitored.runtime.block_on(monitored.local.wait_ready(node, TIMEOUT)).unwrap();
        }
        monitored.await_output(0, HEALTH, "healthy");
        Some(monitored)
    }

    /// Repeats a command line until it ends with this status, and prints `part`.
    #[track_caller]
    fn await_output(&self, status: i32, line: &str, part: &str) {
        let config = self.scratch.0.join("cluster.toml");
        let data = self.local.data();
        let globals = ["--config", config.to_str().unwrap(), "--data", data.to_str().unwrap()];
        until(|| {
            let output = drachma(&[&globals[..], &line.split(' ').collect::<Vec<_>>()].concat());
            let printed = text(&output.stdout) + &text(&output.stderr);
            let is_right = output.status.code() == Some(status) && printed.contains(part);
            if is_right {
                Ok(())
            } else {
                Err(format!("{line}: {}, and not {status} with `{part}`:\n{printed}", output.status))
            }
        });
    }

    fn page(&self, node: NodeId, path: &str) -> (u16, String) {
        ask(SocketAddr::from(([127, 0, 0, 1], self.metrics + node.0 - 1)), &format!("GET {path} HTTP/1.1\r\n\r\n"))
    }

    /// Waits until a node exports a problem. Its log must then have warned.
    #[track_caller]
    fn assert_reports(&self, node: NodeId, kind: &str) {
        let wanted = format!("drachma_problem{{kind=\"{kind}\"");
        until(|| {
            let (_, page) = self.page(node, "/metrics");
            if page.contains(&wanted) { Ok(()) } else { Err(format!("no {wanted} in\n{page}")) }
        });
        until(|| {
            let log = std::fs::read_to_string(self.local.data().join(format!("{node}.log"))).unwrap();
            let warns = |line: &str| line.contains(kind) && (line.contains("WARN") || line.contains("ERROR"));
            if log.lines().any(warns) { Ok(()) } else { Err(format!("no warning about {kind} in\n{log}")) }
        });
    }

    /// Waits until the metrics of the nodes that are `up` fire exactly these alerts, given as names and kinds.
    #[track_caller]
    fn await_alerts(&self, up: &[NodeId], expected: &[(&str, &str)]) {
        until(|| {
            let mut samples = Vec::new();
            for node in [N1, N2, N3] {
                let target = format!("job=\"drachma\",instance=\"{node}:9100\"");
                samples.push(format!("up{{{target}}} {}", u8::from(up.contains(&node))));
                if !up.contains(&node) {
                    continue;
                }
                let (_, page) = self.page(node, "/metrics");
                // The disk of the machine that runs the tests may be nearly full.
                for line in page.lines().filter(|line| !line.starts_with('#') && !line.contains("disk_low")) {
                    samples.push(match line.split_once('{') {
                        Some((name, rest)) => format!("{name}{{{target},{rest}"),
                        None => line.replacen(' ', &format!("{{{target}}} "), 1),
                    });
                }
            }
            check_alerts(&self.scratch.0, &samples, expected)
        });
    }

    fn leader(&mut self) -> NodeId {
        until(|| self.runtime.block_on(self.local.leader_of(GroupId(1))).ok_or("no leader".to_owned()))
    }

    /// Cuts the links from `from` to these nodes, and repairs all others.
    fn cut(&self, from: NodeId, to: &[NodeId]) {
        let links = to.iter().map(|to| LinkFaults { to: *to, cut: true, ..LinkFaults::default() }).collect();
        let call = OperatorCall::Faults(FaultsCall { links, ..FaultsCall::default() });
        self.runtime.block_on(async {
            let client = Client::connect(self.local.client_options(Some(TIMEOUT))).await.unwrap();
            client.operator(from, GroupId::NONE, call, TIMEOUT).await.unwrap();
        });
    }
}

/// Retries `attempt` until it succeeds. Panics with its last error after the timeout.
#[track_caller]
fn until<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let end = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(why) => assert!(Instant::now() < end, "{why}"),
        }
        std::thread::park_timeout(Duration::from_millis(100));
    }
}

/// Checks that the project's rules fire each `expected` alert once, and no other, if the samples last for ten minutes.
fn check_alerts(directory: &Path, samples: &[String], expected: &[(&str, &str)]) -> Result<(), String> {
    let series = samples.iter().map(|sample| {
        let (series, value) = sample.rsplit_once(' ').unwrap();
        serde_json::json!({ "series": series, "values": format!("{value}+0x10") })
    });
    let alerts = expected.iter().map(
        |(name, kind)| serde_json::json!({ "labels": format!("{{alertname=\"{name}\",kind=\"{kind}\"}}"), "value": 1 }),
    );
    let test = serde_json::json!({
        "rule_files": [concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/prometheus/alerts.yml")],
        "tests": [{
            "interval": "1m",
            "input_series": series.collect::<Vec<_>>(),
            "promql_expr_test": [{
                "expr": "count by (alertname, kind) (ALERTS{alertstate=\"firing\"})",
                "eval_time": "10m",
                "exp_samples": alerts.collect::<Vec<_>>(),
            }],
        }],
    });
    let path = directory.join("alert.yml");
    std::fs::write(&path, test.to_string()).unwrap();
    match Command::new("promtool").args(["test", "rules"]).arg(&path).output() {
        Ok(output) if !output.status.success() => return Err(text(&output.stdout) + &text(&output.stderr)),
        Ok(_) => {}
        Err(error) => skip(&format!("cannot run promtool: {error}")),
    }
    Ok(())
}

/// A file system of 64 MiB on a loop device.
struct Disk(PathBuf);

impl Disk {
    /// Moves a directory onto a new disk, which needs root.
    fn under(directory: &Path) -> Option<Disk> {
        let script = r#"truncate -s 64M "$0.image" && mkfs.ext4 -q -d "$0" "$0.image" && mount -o loop "$0.image" "$0" &&
            rmdir "$0/lost+found" && chmod 700 "$0""#;
        let output = Command::new("sh").args(["-c", script]).arg(directory).output().unwrap();
        if !output.status.success() {
            skip(&format!("cannot mount a disk: {}", text(&output.stderr)));
        }
        output.status.success().then(|| Disk(directory.to_owned()))
    }

    fn run(&self, program: &str, option: &str) -> bool {
        Command::new(program).arg(option).arg(&self.0).output().is_ok_and(|output| output.status.success())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.run("umount", "--lazy");
    }
}

impl Drop for MonitoredCluster {
    fn drop(&mut self) {
        // A process that waits for a frozen disk cannot be killed.
        if let Some(disk) = &self.disk {
            let _ = disk.run("fsfreeze", "--unfreeze");
        }
    }
}

#[test]
fn lost_redundancy_and_a_lost_majority_are_reported() {
    let mut monitored = MonitoredCluster::start("health-nodes", false).unwrap();
    monitored.await_output(0, "cluster health --may-stop n2", "yes: no group depends on n2");
    monitored.await_output(1, "cluster health --may-stop n1,n2", "1 of 3 voters, without n1, n2");
    monitored.await_output(2, "cluster health --may-stop n9", "there is no node n9");
    monitored.await_output(1, "transfer 1 2 11", "exceeds_credits");
    let counted = r#"drachma_outcomes_total{outcome="rejected",reason="exceeds_credits"} 1"#;
    assert!([N1, N2, N3].iter().any(|node| monitored.page(*node, "/metrics").1.contains(counted)));

    // One node is down: redundancy is lost.
    monitored.local.kill(N3).unwrap();
    monitored.await_output(1, HEALTH, "2 of 3 voters, without n3");
    monitored.await_output(1, "cluster health --may-stop n2", "still_needed");
    monitored.await_output(1, "cluster health --may-stop n1,n2", "stop fewer of its nodes");
    monitored.await_output(0, "cluster health --may-stop n3", "yes");
    monitored.await_output(0, "status", "hint: n3 is down");
    let leader = monitored.leader();
    monitored.assert_reports(leader, "node_down");
    monitored.await_alerts(&[N1, N2], &[("DrachmaRedundancyLost", "node_down")]);

    // Two nodes are down: the majority is lost.
    monitored.local.kill(N2).unwrap();
    monitored.await_output(3, "status", "g1 is unavailable: no quorum");
    monitored.await_output(3, HEALTH, "unavailable");
    monitored.await_output(3, HEALTH, "start n2; if a majority of a group's disks is lost");
    monitored.assert_reports(N1, "no_leader");
    monitored.await_alerts(&[N1], &[("DrachmaNotServing", "unavailable")]);
    for line in ["status", "status --actors", HEALTH] {
        monitored.await_output(3, line, "no quorum: 1 of 3 voters, without n2, n3");
    }
    assert_eq!(monitored.page(N1, "/ready").0, 503);

    // A new directory answers the survivor, but cannot vote.
    let kept = data::set_aside(monitored.local.data(), N2).unwrap().unwrap();
    data::format(monitored.local.settings(), monitored.local.data(), N2).unwrap();
    monitored.local.start(N2).unwrap();
    until(|| {
        let (_, page) = monitored.page(N1, "/metrics");
        let is_linked = page.contains("drachma_link_up{peer=\"n2\"} 1");
        if is_linked { Ok(()) } else { Err("n1 does not reach n2".to_owned()) }
    });
    monitored.await_alerts(&[N1, N2], &[("DrachmaNotServing", "unavailable")]);
    monitored.await_output(3, "status", "g1 is unavailable: no quorum: 1 of 3 voters, without n2, n3");
    monitored.local.kill(N2).unwrap();
    data::wipe(monitored.local.data(), N2).unwrap();
    std::fs::rename(kept, data::directory(monitored.local.data(), N2)).unwrap();

    monitored.local.start_all().unwrap();
    monitored.await_output(0, HEALTH, "healthy");
    monitored.await_alerts(&[N1, N2, N3], &[]);
}

#[test]
fn a_node_on_a_new_disk_is_ready_only_once_it_votes() {
    let mut monitored = MonitoredCluster::start("health-ready", false).unwrap();
    let replace_disk = |local: &mut LocalCluster, node| {
        local.kill(node).unwrap();
        data::wipe(local.data(), node).unwrap();
        data::format(local.settings(), local.data(), node).unwrap();
        local.start(node).unwrap();
    };
    replace_disk(&mut monitored.local, N3);
    monitored.runtime.block_on(monitored.local.wait_ready(N3, TIMEOUT)).unwrap();
    until(|| {
        let (status, page) = monitored.page(N3, "/ready");
        assert_eq!(status, 503);
        // Two data groups, and the placement group.
        if page.matches("has not admitted").count() == 3 { Ok(()) } else { Err(page) }
    });
    monitored.await_output(1, "cluster health --may-stop n1", "still_needed");
    let ignoring = format!("{HEALTH},redundancy_lost,not_voting");
    monitored.await_output(0, &ignoring, "healthy except for the ignored");
    monitored.await_output(0, "group member replace-disk n3", "n3");
    until(|| match monitored.page(N3, "/ready") {
        (200, _) => Ok(()),
        (_, page) => Err(page),
    });

    // Empty replicas agree with each other, but are not the ledger.
    monitored.local.kill_all(&[N1, N2, N3]).unwrap();
    for node in [N1, N2] {
        data::wipe(monitored.local.data(), node).unwrap();
        data::format(monitored.local.settings(), monitored.local.data(), node).unwrap();
    }
    replace_disk(&mut monitored.local, N3);
    monitored.local.start_all().unwrap();
    monitored.await_output(3, "cluster audit --timeout 1s", "incomplete");
}

#[test]
fn a_link_that_is_broken_one_way_is_reported() {
    let mut monitored = MonitoredCluster::start("health-link", false).unwrap();
    monitored.cut(N2, &[N3]);
    // The injected fault drops frames, but does not end a connection as the timeout of TCP would.
    monitored.local.kill(N3).unwrap();
    monitored.local.start(N3).unwrap();
    monitored.assert_reports(N2, "link_down");
    monitored.await_output(1, HEALTH, "cannot reach n3");
    monitored.await_output(1, "cluster health --may-stop n1", "still_needed");
    assert!(monitored.page(N2, "/metrics").1.contains("drachma_link_up{peer=\"n3\"} 0"));
    monitored.cut(N2, &[]);
    monitored.await_output(0, HEALTH, "healthy");
}

#[test]
fn a_disk_that_is_small_or_hangs_is_reported_although_the_cluster_is_idle() {
    let Some(monitored) = MonitoredCluster::start("health-disk", true) else { return };
    monitored.assert_reports(N3, "disk_low");
    monitored.await_output(1, "cluster health", "disk nearly full");

    assert!(monitored.disk.as_ref().unwrap().run("fsfreeze", "--freeze"));
    monitored.assert_reports(N3, "node_slow");
    monitored.await_alerts(&[N1, N2, N3], &[("DrachmaRedundancyLost", "node_slow")]);
    monitored.await_output(0, "status", "the disk has not responded");
    monitored.await_output(1, "cluster health --may-stop n1", "without n1, n3");
    assert_eq!(monitored.page(N3, "/ready").0, 503);
    monitored.await_output(0, "transfer 1 1001 1 --id 1", "committed");

    assert!(monitored.disk.as_ref().unwrap().run("fsfreeze", "--unfreeze"));
    monitored.await_output(0, HEALTH, "healthy");
}

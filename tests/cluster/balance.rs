//! The placer's policies under load: repair from a spare, balancing, and the rules of zones and disks.

use std::fmt::Write;

use drachma_config::Settings;
use drachma_protocol::ids::NodeId;

use crate::support::load::{Load, LoadPlan, start_patient_load};
use crate::support::{TIMEOUT, TestCluster};

/// g1 and g2 on n1 to n3, and a node for each letter of `zones`. Of nine ranges of 1,000 accounts, g1 has eight.
fn start(test: &str, zones: &str) -> TestCluster {
    let range =
        |at: u32| format!("{{ first = {}, last = {}, group = \"g{}\" }}", at * 1000 + 1, at * 1000 + 1000, 1 + at / 8);
    let ranges = (0..9).map(range).collect::<Vec<_>>().join(", ");
    let mut text = format!("[placement]\nmode = \"range\"\nranges = [{ranges}]\n");
    text += "[data_set]\naccounts = 9000\ninitial_balance = 1000\n[timers]\nleader_timeout = \"1s\"\n";
    for (node, zone) in (1..).zip(zones.chars()) {
        writeln!(text, "[[node]]\nid = \"n{node}\"\nzone = \"{zone}\"").unwrap();
    }
    for group in 1..=2 {
        writeln!(text, "[[group]]\nid = \"g{group}\"\nnodes = [\"n1\", \"n2\", \"n3\"]").unwrap();
    }
    TestCluster::start_with(test, Settings::parse(&text, "the test").unwrap())
}

impl TestCluster {
    /// Repeats a command, whatever its exit status, until its output fits.
    pub(super) fn await_output(&self, line: &str, fits: impl Fn(&str) -> bool) -> String {
        let end = std::time::Instant::now() + TIMEOUT;
        loop {
            let output = self.cli(&line.split(' ').collect::<Vec<_>>());
            let printed = crate::support::text(&output.stdout) + &crate::support::text(&output.stderr);
            if fits(&printed) {
                return printed;
            }
            assert!(std::time::Instant::now() < end, "{line}:\n{printed}");
        }
    }
}

pub(super) fn has_line(output: &str, words: &[&str]) -> bool {
    output.lines().any(|line| words.iter().all(|word| line.contains(word)))
}

#[test]
fn a_dead_node_is_replaced_from_a_spare_without_a_command() {
    let mut cluster = start("a_dead_node_is_replaced_from_a_spare_without_a_command", "abcac");
    let load = start_patient_load(&mut cluster);
    cluster.run_cli(0, "cluster placement set report_every=200ms dead_after=3s up_for=0s");
    cluster.run_cli(0, "node mark n4 --spare");
    load.wait_committed(100);
    cluster.local.kill(NodeId(3)).unwrap();
    // The only spare is in the zone of n1.
    let why = "n3 is dead and is not replaced: with spare n4, a majority of g0 would be in zone a";
    cluster.await_output("cluster placement", |output| output.contains(why));
    cluster.await_output("cluster health", |output| has_line(output, &["node_down", why]));
    cluster.await_output("status", |output| {
        output.contains(why) && output.contains("`drachma group member replace n3 n5`")
    });
    cluster.run_cli(0, "node mark n5 --spare");
    let is_replaced = |output: &str| !output.contains("n3") && output.matches("n5").count() >= 2;
    cluster.await_output("cluster events", |output| {
        has_line(output, &["replace", "done", "placer", "n3 silent for", "spare n5"])
    });
    cluster.await_output("group member list", is_replaced);
    // From here on a stalled test machine must not look like another death.
    cluster.run_cli(0, "cluster placement set repair=off dead_after=10m");
    // Only n2 and the spare are left to form the majorities.
    cluster.local.kill(NodeId(1)).unwrap();
    load.wait_committed(100);
    cluster.local.start(NodeId(1)).unwrap();
    cluster.finish(load, 6);
}

#[test]
fn a_skewed_load_is_advised_on_and_then_balanced() {
    let mut cluster = start("a_skewed_load_is_advised_on_and_then_balanced", "abc");
    // A manual move exempts a group from leader balancing. Otherwise the placer might move a leader before any shard.
    cluster.await_output("leader move g1 n1", |output| output.contains("ballot"));
    cluster.await_output("leader move g2 n1", |output| output.contains("ballot"));
    let load =
        Load::start(&mut cluster, LoadPlan { clients: 8, deadline: TIMEOUT, is_local: true, ..LoadPlan::default() });
    cluster.run_cli(0, "cluster placement set report_every=500ms skew_for=1s busy_above=0 up_for=0s");
    let output =
        cluster.await_output("cluster placement", |output| has_line(output, &["Advice: drachma shard move s", " g2"]));
    assert!(has_line(&output, &["g1 is ", " % busy, ", " x mean"]), "{output}");
    cluster.await_output("status", |output| output.contains("drachma shard move s"));
    assert_eq!(cluster.columns("group list", &["group", "shards"]), "g1 8, g2 1", "advice moves nothing");

    cluster.run_cli(0, "cluster placement set balance=on");
    let is_relieved = |_: &str| {
        (3..=7).any(|count| cluster.columns("group list", &["group", "shards"]).ends_with(&format!("g2 {count}")))
    };
    cluster.await_output("cluster events", |output| {
        has_line(output, &["balance", "done", "placer", "x mean"]) && is_relieved(output)
    });
    cluster.run_cli(0, "cluster placement set balance=off");
    let output =
        cluster.await_output("cluster events", |output| output.contains("done") && !output.contains("running"));
    assert!(!output.contains("leads"), "`leader move` has exempted both groups:\n{output}");
    cluster.finish(load, 6);
}

#[test]
fn leaders_follow_the_preferred_zone_and_status_shows_their_round_trips() {
    let mut cluster = start("leaders_follow_the_preferred_zone", "abc");
    let await_leaders = |cluster: &TestCluster, node: &str| {
        cluster.await_output("leader", |output| ["g1", "g2"].iter().all(|group| has_line(output, &[group, node])));
    };
    cluster.assert_cli(2, "cluster placement set leader_zones=x", "no node is in zone `x`");
    cluster.run_cli(0, "cluster placement set leader_zones=c");
    await_leaders(&cluster, "n3");
    cluster
        .await_output("status --output json", |output| output.contains("round_trip_ms") && output.contains("sync_ms"));

    let preferred = NodeId(3);
    cluster.local.stop(&[preferred]).unwrap();
    cluster.start_node(preferred);
    await_leaders(&cluster, "n3");
}

#[test]
fn operators_need_force_to_fill_a_disk_or_a_zone() {
    let cluster = start("operators_need_force_to_fill_a_disk_or_a_zone", "abcaa");
    let output = cluster.run_cli(1, "group member replace n3 n4");
    assert!(
        output.contains("would be in zone a") && !output.contains("Copying") && !output.contains("cancelled"),
        "{output}"
    );
    cluster.assert_cli(1, "group member replace n3 n4 --direct", "would be in zone a");
    cluster.assert_cli(1, "group add g3 n1 n2 n5 --empty", "a majority of g3 would be in zone a");
    cluster.assert_cli(2, "cluster placement set disk_cancel=10", "no effect below disk_limit");
    cluster.run_cli(0, "cluster placement set disk_limit=0 disk_cancel=100");
    cluster.assert_cli(1, "shard move s0 g2", "disk_limit is 0 %");
    assert_eq!(cluster.columns("group list", &["group", "shards"]), "g1 8, g2 1");
    cluster.run_cli(0, "shard move s0 g2 --force");
    cluster.run_cli(0, "group member replace n3 n4 --force");
    cluster.await_output("cluster placement", |output| output.contains("A majority of g1 is in zone a"));
    cluster.await_output("cluster health", |output| has_line(output, &["zone_majority", "g2"]));
}

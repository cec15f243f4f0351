//! Adds and removes members, groups and nodes with every command, under load and with failures.

use std::fmt::Write;
use std::net::TcpListener;
use std::process::Command;
use std::time::Instant;

use drachma_config::Settings;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::members::{MembersCall, MembersResult};
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use serde_json::Value;

use crate::support::load::{Load, assert_no_errors, outcomes, start_patient_load};
use crate::support::{TIMEOUT, TestCluster, text};

const G1: GroupId = GroupId(1);

/// A cluster with these groups, whose other nodes have no replicas.
fn start(test: &str, nodes: u16, groups: &[&str]) -> TestCluster {
    let mut text = "[placement]\nshards = 6\n[data_set]\naccounts = 9000\ninitial_balance = 1000\n".to_owned();
    for node in 1..=nodes {
        writeln!(text, "[[node]]\nid = \"n{node}\"").unwrap();
    }
    for (group, members) in (1..).zip(groups) {
        writeln!(text, "[[group]]\nid = \"g{group}\"\nnodes = {:?}", members.split(' ').collect::<Vec<_>>()).unwrap();
    }
    TestCluster::start_with(test, Settings::parse(&text, "the test").unwrap())
}

impl TestCluster {
    /// Some columns of the rows that a command prints, as `a b, c d`.
    pub(super) fn columns(&self, line: &str, columns: &[&str]) -> String {
        let is_list = line.ends_with(" list");
        let line = format!("{line} --output json");
        let output = if is_list { self.await_words(&line, "") } else { self.run_cli(0, &line) };
        let rows = output.lines().filter(|line| line.starts_with('{')).map(|line| {
            let row: Value = serde_json::from_str(line).unwrap();
            let words = columns.iter().map(|column| row[column].to_string().replace('"', ""));
            words.collect::<Vec<_>>().join(" ")
        });
        let mut rows: Vec<String> = rows.collect();
        rows.sort();
        rows.join(", ")
    }

    /// The members of g1.
    fn roles(&self) -> String {
        let all = self.columns("group member list", &["group", "node", "role"]);
        all.split(", ").filter_map(|row| row.strip_prefix("g1 ")).collect::<Vec<_>>().join(", ")
    }

    /// Repeats a command until it succeeds and says this, and returns its output. During an election its status is 3.
    pub(super) fn await_words(&self, line: &str, part: &str) -> String {
        let words: Vec<&str> = line.split(' ').chain(["--timeout", "30s"]).collect();
        let end = Instant::now() + TIMEOUT;
        loop {
            let output = self.cli(&words);
            let printed = text(&output.stdout) + &text(&output.stderr);
            if output.status.success() && printed.contains(part) {
                return printed;
            }
            assert!(matches!(output.status.code(), Some(0 | 3)), "{line}: {}:\n{printed}", output.status);
            assert!(Instant::now() < end, "{line}: no success with `{part}`:\n{printed}");
        }
    }

    /// Hands over the leadership of g1 to a node, as soon as that has caught up.
    fn await_leadership(&self, node: NodeId) {
        let end = Instant::now() + TIMEOUT;
        while !self.cli(&["leader", "move", "g1", &node.to_string()]).status.success() {
            assert!(Instant::now() < end, "{node} does not catch up");
        }
    }

    /// Ends the load, which must have had no error, and checks all replicas.
    pub(super) fn finish(&self, load: Load, replicas: u64) {
        load.wait_committed(100);
        let answers = load.stop();
        assert_no_errors(&answers);
        self.verify_replicas(&outcomes(&answers), replicas);
    }
}

#[test]
fn a_live_leader_and_a_dead_node_are_replaced_under_load() {
    let mut cluster = start("a_live_leader_and_a_dead_node_are_replaced_under_load", 5, &["n1 n2 n3", "n1 n2 n3"]);
    let load = start_patient_load(&mut cluster);
    load.wait_committed(300);
    cluster.await_leadership(NodeId(1));
    cluster.assert_cli(0, "group member replace n1 n4 --dry-run", "nothing has changed");
    assert!(!cluster.roles().contains("n4"));
    assert_eq!(
        cluster.columns("group member replace n1 n4", &["group", "result"]),
        "g0 changed, g1 changed, g2 changed"
    );
    cluster.assert_cli(0, "group member replace n1 n4", "Nothing to do");
    cluster.run_cli(0, "node remove n1");

    load.wait_committed(100);
    cluster.local.kill(NodeId(2)).unwrap();
    cluster.await_words("status", "`drachma group member replace n2 n5`");
    assert_eq!(
        cluster.columns("node drain n2", &["group", "add", "remove"]),
        "g0 [n5] [n2], g1 [n5] [n2], g2 [n5] [n2]"
    );
    assert_eq!(cluster.columns("group list", &["group", "shards"]), "g1 3, g2 3");
    assert_eq!(cluster.columns("node list", &["node", "state"]), "n1 removed, n2 down, n3 up, n4 up, n5 up");

    // Only the new members are left to form a majority.
    cluster.local.kill(NodeId(3)).unwrap();
    load.wait_committed(100);
    cluster.local.start(NodeId(3)).unwrap();
    cluster.finish(load, 6);
}

#[test]
fn status_advises_a_replacement_only_while_the_group_has_a_majority() {
    let mut cluster = start("status_advises_a_replacement", 4, &["n1 n2 n3"]);
    cluster.await_leadership(NodeId(1));
    cluster.local.kill(NodeId(2)).unwrap();
    cluster.await_words("status", "`drachma group member replace n2 n4`");

    // For a moment, n1 still takes itself for the leader.
    cluster.local.kill(NodeId(3)).unwrap();
    let advice = text(&cluster.cli(&["status"]).stderr);
    assert!(advice.contains("g1 is unavailable") && !advice.contains("member replace"), "{advice}");
}

/// A removed disk that is plugged in again neither votes nor serves, and its node deletes the replica.
#[test]
fn a_replaced_node_that_returns_deletes_its_replica() {
    let mut cluster = start("a_replaced_node_that_returns_deletes_its_replica", 4, &["n1 n2 n3"]);
    let load = start_patient_load(&mut cluster);
    load.wait_committed(100);
    cluster.local.kill(NodeId(3)).unwrap();
    cluster.run_cli(0, "group member replace n3 n4");
    cluster.local.start(NodeId(3)).unwrap();
    cluster.await_words("status --actors --output json", r#"{"node":"n3","role":"gateway""#);
    let end = Instant::now() + TIMEOUT;
    while cluster.columns("status --actors", &["node", "group"]).contains("n3 g1") {
        assert!(Instant::now() < end, "n3 keeps its replica");
    }
    assert_eq!(cluster.roles(), "n1 voter, n2 voter, n4 voter");
    // Under its old name, it is a new replica.
    cluster.run_cli(0, "group member replace n1 n3");
    cluster.finish(load, 3);
}

#[test]
fn a_copied_disk_that_runs_beside_the_original_is_refused() {
    let mut cluster = start("a_copied_disk_that_runs_beside_the_original_is_refused", 3, &["n1 n2 n3"]);
    let load = start_patient_load(&mut cluster);
    load.wait_committed(100);
    let n3 = NodeId(3);
    let data = cluster.local.data().to_owned();
    let elsewhere = data.join("elsewhere");
    cluster.local.kill(n3).unwrap();
    std::fs::create_dir(&elsewhere).unwrap();
    let copied = Command::new("cp").arg("-a").args([&data.join("n3"), &elsewhere]).status();
    assert!(copied.unwrap().success());
    cluster.start_node(n3);

    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let data_dir = elsewhere.display();
    let parent = std::process::id();
    let mut copy =
        cluster.spawn(&format!("node --id n3 --data {data_dir} --address {address} --die-with-parent {parent}"));
    for log in ["n1.log", "n2.log"] {
        let has_refused = || std::fs::read_to_string(data.join(log)).unwrap().contains("two processes run as n3");
        cluster.wait_until("both are refused", has_refused);
    }
    load.wait_committed(100);

    copy.kill().unwrap();
    copy.wait().unwrap();
    cluster.local.kill(n3).unwrap();
    cluster.local.start(n3).unwrap();
    cluster.runtime.block_on(cluster.local.wait_ready(n3, TIMEOUT)).unwrap();
    // A leader that heard the copy before it was refused has dismissed n3 as an old disk. Otherwise this changes
    // nothing.
    cluster.wait_until("n3 votes", || {
        cluster.cli(&["group", "member", "replace-disk", "n3", "--timeout", "30s"]).status.success()
    });
    cluster.local.kill(NodeId(1)).unwrap();
    load.wait_committed(100);
    cluster.local.start(NodeId(1)).unwrap();
    cluster.finish(load, 3);
}

/// Each kill comes right after the node has logged a step, so it hits the next one at some point.
#[test]
fn a_node_is_killed_while_it_creates_and_deletes_replicas() {
    let mut cluster = start("a_node_is_killed_while_it_creates_and_deletes_replicas", 4, &["n1 n2 n3"]);
    let load = start_patient_load(&mut cluster);
    load.wait_committed(100);
    for (step, old_and_new) in
        [("cluster map", "n3 n4"), ("cluster map", "n4 n3"), ("created", "n3 n4"), ("deleted", "n4 n3")]
    {
        // A node that is added again before it has heard of its removal keeps its replica.
        if step == "created" {
            let has_replica = || {
                text(&cluster.cli(&["status", "--actors", "--output", "json"]).stdout)
                    .contains(r#""node":"n4","group""#)
            };
            cluster.wait_until("n4 has no replica", || !has_replica());
        }
        let path = cluster.local.data().join("n4.log");
        let count = || std::fs::read_to_string(&path).unwrap().matches(step).count();
        let before = count();
        cluster.run_cli(0, &format!("group member replace {old_and_new} --detach"));
        cluster.wait_until(step, || count() > before);
        cluster.local.kill(NodeId(4)).unwrap();
        cluster.start_all();
        cluster.run_cli(0, &format!("group member replace {old_and_new}"));
    }
    assert_eq!(cluster.roles(), "n1 voter, n2 voter, n3 voter");
    cluster.finish(load, 3);
}

#[test]
fn a_group_is_relocated_under_load_and_survives_a_restart() {
    let mut cluster = start("a_group_is_relocated_under_load_and_survives_a_restart", 6, &["n1 n2 n3"]);
    let load = start_patient_load(&mut cluster);
    load.wait_committed(300);
    cluster.run_cli(0, "group relocate g1 n4 n5 n6 --detach");
    cluster.run_cli(0, "group relocate g1 n4 n5 n6");
    assert_eq!(cluster.roles(), "n4 voter, n5 voter, n6 voter");
    load.wait_committed(100);
    let all = cluster.nodes();
    cluster.local.kill_all(&all).unwrap();
    for node in &all[3..] {
        cluster.local.start(*node).unwrap();
    }
    cluster.finish(load, 3);
}

#[test]
fn a_read_only_member_serves_reads_and_can_become_a_voter() {
    let mut cluster = start("a_read_only_member_serves_reads_and_can_become_a_voter", 2, &["n1"]);
    cluster.run_cli(0, "transfer 1 2 7");
    let report = || cluster.run_cli(0, "ledger report --ledger 1 --by code");
    let from_voter = report();
    cluster.run_cli(0, "group member add g1 n2 --read-only");
    assert_eq!(report(), from_voter, "the read-only member now computes the same report");
    assert_eq!(cluster.columns("status", &["node", "state"]), "n1 leader, n2 read-only");
    cluster.assert_cli(2, "leader move g1 n2", "never leads");
    assert_eq!(cluster.columns("cluster audit", &["verdict", "replicas"]), "clean 2");

    cluster.local.kill(NodeId(1)).unwrap();
    cluster.assert_cli(0, "balance 2 --level any", "1007");
    cluster.assert_cli(3, "group member list", "g1 has no leader");
    cluster.local.start(NodeId(1)).unwrap();
    cluster.await_leader(G1, None);

    cluster.run_cli(0, "group relocate g1 n2");
    assert_eq!(cluster.roles(), "n2 voter");
    cluster.assert_cli(0, "balance 2", "1007");
}

#[test]
fn two_replicas_and_a_witness_fail_over_in_both_directions() {
    let mut cluster = start("two_replicas_and_a_witness_fail_over_in_both_directions", 3, &["n1"]);
    let load = start_patient_load(&mut cluster);
    load.wait_committed(100);
    cluster.run_cli(0, "group relocate g1 n1 n2 --witness n3");
    assert_eq!(cluster.roles(), "n1 voter, n2 voter, n3 witness");
    cluster.assert_cli(2, "leader move g1 n3", "never leads");
    cluster.assert_cli(2, "db n3", "no full replica of a data group");
    for node in [NodeId(1), NodeId(2)] {
        cluster.await_leadership(node);
        cluster.local.kill(node).unwrap();
        load.wait_committed(200);
        cluster.await_words("status", &format!("entries for {node}"));
        cluster.local.start(node).unwrap();
        cluster.await_leadership(node);
    }
    cluster.finish(load, 2);
}

#[test]
fn groups_are_added_and_removed_under_load() {
    let mut cluster = start("groups_are_added_and_removed_under_load", 5, &["n1 n2 n3", "n1"]);
    let load = start_patient_load(&mut cluster);
    load.wait_committed(1000);
    let output = cluster.run_cli(0, "group add g3 n3 n4 --witness n5 --dry-run");
    assert!(!output.contains("fewer voters"), "{output}");
    cluster.assert_cli(0, "group add g3 n4 --dry-run", "warning: g3 has fewer voters");
    for part in
        ["2 of 6 shards would move", "from the last", "Machines: 1 now, 1 after", "plain payments", "locality_bits"]
    {
        assert!(output.contains(part), "no `{part}` in:\n{output}");
    }
    // As if it had been interrupted after the bootstrap.
    cluster.assert_cli(0, "group add g3 n3 n4 --witness n5 --empty", "g3 was created");
    cluster.assert_cli(0, "group add g3 n4 n3 --witness n5", "g3 already exists");
    assert_eq!(cluster.columns("group list", &["group", "shards"]), "g1 2, g2 2, g3 2");

    load.wait_committed(100);
    cluster.assert_cli(0, "group remove g1", "`drachma node remove n2`");
    cluster.assert_cli(0, "group remove g1", "Nothing to do");
    assert_eq!(cluster.columns("group list", &["group", "shards"]), "g2 3, g3 3");
    cluster.assert_cli(1, "group add g1 n1", "never used again");
    cluster.assert_cli(2, "shard move s0 g1", "there is no group g1; the groups are g2, g3");
    cluster.finish(load, 3);
    assert_eq!(cluster.run_cli(0, "account list --ledger 1 --output json").matches('{').count(), 9000);
    for line in [
        "status",
        "leader",
        "node ping",
        "txn in-doubt",
        "performance",
        "db",
        "log g3 --limit 5",
        "log committed g3",
        "shard list",
    ] {
        drop(cluster.run_cli(0, line));
    }
}

#[test]
fn invalid_membership_changes_are_refused() {
    let mut cluster = start("invalid_membership_changes_are_refused", 5, &["n1 n2 n3"]);
    cluster.run_cli(0, "leader move g1 n1");
    cluster.local.kill_all(&[NodeId(3), NodeId(5)]).unwrap();
    let shape = |cluster: &TestCluster| cluster.roles() + &cluster.columns("node list", &["node", "state", "groups"]);
    let before = shape(&cluster);
    for (status, line, part) in [
        (2, "group member add g9 n4", "there is no group g9"),
        (2, "group member add g1 n77", "there is no node n77"),
        (2, "group member replace n1 n1", "n1 is named twice"),
        (1, "group member add g1 n4", "even number of voters"),
        (1, "group member add g1 n2 --read-only", "n2 already has the role voter"),
        (1, "group member remove g1 n1 n2", "too few of its remaining voters are up"),
        (1, "group member remove g1 n1 n2 n3", "too few full replicas"),
        (1, "group member remove g1 n3 n4", "n4 is not a member of g1"),
        (1, "group member replace n3 n2", "n2 already has a replica of g1"),
        (3, "group member replace n3 n5", "n5 does not respond"),
        (1, "node drain n2 n3", "g1 would be left short"),
        (1, "node drain n3 --to n5", "g1 would be left short"),
        (1, "node remove n4 n3", "n3 has a replica of g1"),
        (1, "group add g1 n4", "g1 already exists, on n1, n2, n3"),
        (1, "group add g2 n1 n4", "even number of voters"),
        (1, "group add g2 n1 --witness n2,n4", "too few full replicas"),
        (3, "group add g2 n1 n4 n5", "n5 does not respond"),
        (1, "group remove g1", "the only group"),
        (2, "group relocate g2 n4", "there is no group g2"),
        (2, "node --id n1 list", "cannot be used with"),
    ] {
        cluster.assert_cli(status, line, part);
    }
    assert_eq!(shape(&cluster), before);
}

/// A new voter that is down keeps the membership change open, so that further changes conflict with it.
#[test]
fn an_open_membership_change_blocks_others_until_it_is_cancelled() {
    let mut cluster = start("an_open_membership_change_blocks_others_until_it_is_cancelled", 5, &["n1 n2 n3"]);
    cluster.local.kill(NodeId(4)).unwrap();
    let (leader, status) = cluster.block_on(cluster.client.leader(G1, TIMEOUT)).unwrap();
    let after = status.members.unwrap().last;
    let call = MembersCall { after, add: vec![NodeId(4)], remove: vec![NodeId(3)], ..MembersCall::default() };
    let order = |cluster: &TestCluster| match cluster.ask(leader, G1.0, OperatorCall::ChangeMembers(call.clone())) {
        OperatorAnswer::ChangeMembers(done) => done.result,
        other => panic!("{other:?}"),
    };
    assert_eq!(order(&cluster), MembersResult::Ordered);
    cluster.await_words("status", "adding n4, removing n3");
    assert_eq!(cluster.roles(), "n1 voter, n2 voter, n3 voter, n4 learner");
    cluster.assert_cli(3, "performance", "g1: n4 is a learner");
    assert_eq!(cluster.columns("cluster audit", &["verdict", "replicas"]), "clean 3");
    cluster.assert_cli(1, "group member replace n3 n5", "g1 is already adding n4, removing n3");
    cluster.assert_cli(0, "group member cancel g1", "cancelled");
    cluster.await_leadership(leader);
    assert_eq!(order(&cluster), MembersResult::Outdated);
    assert_eq!(cluster.roles(), "n1 voter, n2 voter, n3 voter");
    cluster.assert_cli(0, "group member cancel g1", "Nothing to do");
}

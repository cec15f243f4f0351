//! Nodes that join a running cluster, get and lose replicas, and are removed.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;

use drachma::local::{data, ports};
use drachma_node::storage::{self, JoiningDirectory};
use drachma_protocol::ids::{GroupId, Incarnation, NodeId, Slot};
use drachma_protocol::message::members::ClusterCall;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterOrder, GroupFact, GroupStage};

use crate::support::tls::TLS;
use crate::support::{
    Detached, KillOnDrop, ScratchDir, TIMEOUT, TestCluster, command, configuration, text, wait_until,
};

const N1: NodeId = NodeId(1);
const N3: NodeId = NodeId(3);
const N10: NodeId = NodeId(10);

/// Runs `drachma node --id n10` with these arguments as if on another machine: in its own directory, without a
/// configuration. Waits until it serves requests.
#[track_caller]
fn start_elsewhere(machine: &ScratchDir, arguments: &[&str]) -> KillOnDrop {
    let log = machine.0.join("log");
    let mut command = command(&machine.0, &[&["node", "--id", "n10"], arguments].concat());
    command.stdout(Stdio::piped()).stderr(std::fs::File::create(&log).unwrap());
    let mut node = KillOnDrop(command.spawn().unwrap());
    let mut line = String::new();
    BufReader::new(node.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert!(line.starts_with("ready n10"), "{}", std::fs::read_to_string(log).unwrap());
    node
}

/// Two free addresses, and their reservation, which lasts until it is dropped.
fn addresses() -> (ports::Ports, [String; 2]) {
    let taken = ports::reserve(2, drachma::id::random().unwrap() as u64).unwrap();
    let addresses = [0, 1].map(|index| format!("127.0.0.1:{}", taken.ports[index]));
    (taken, addresses)
}

#[test]
fn joining_at_the_address_of_a_dead_node_fails_with_working_advice() {
    let mut cluster = start_three_nodes("join-dead", "");
    let machine = ScratchDir::new("dead");
    let seed = cluster.address(N1);
    let address = cluster.address(N3);
    cluster.local.kill(N3).unwrap();
    let join = |id| vec!["node", "--id", id, "--endpoints", &seed, "--address", &address, "--timeout", "30s"];
    let ways = ["`--id n3`", "`drachma group member replace-disk n3`", "`drachma group member replace n3 n10`"];
    machine.refused(&join("n10"), 2, &ways);
    let _node =
        KillOnDrop(command(&machine.0, &join("n3")).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    wait_until("n3 listens", || std::net::TcpStream::connect(&address).is_ok());
    assert!(run(&cluster, "group member replace-disk n3").contains("admitted"));
}

fn start_three_nodes(name: &str, more: &str) -> TestCluster {
    TestCluster::start(name, &(configuration(3, &[&[1, 2, 3], &[1, 2, 3]]) + more))
}

#[track_caller]
fn run(cluster: &TestCluster, line: &str) -> String {
    let output = cluster.cli(&[&line.split(' ').collect::<Vec<_>>()[..], &["--timeout", "30s"]].concat());
    assert!(output.status.success(), "{line}: {}{}", text(&output.stdout), text(&output.stderr));
    cluster.block_on(cluster.client.refresh_map(TIMEOUT));
    text(&output.stdout)
}

fn add_node(cluster: &mut TestCluster, node: NodeId) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(cluster.local.add_nodes(None, &[node], TIMEOUT)).unwrap();
}

/// The incarnation with which a node votes in a group.
fn incarnation(cluster: &mut TestCluster, group: u16, node: NodeId) -> Incarnation {
    let leader = cluster.leader(group);
    match cluster.ask(leader, group, OperatorCall::LeaderStatus(NoArguments {})) {
        OperatorAnswer::LeaderStatus(status) => status.members.unwrap().voter(node).unwrap().incarnation,
        other => panic!("{other:?}"),
    }
}

/// The groups of which a data directory has a replica.
fn replica_count(directory: &Path) -> usize {
    std::fs::read_dir(directory.join("promises")).unwrap().count()
}

#[test]
fn a_node_joins_by_a_seed_and_later_needs_only_its_data_directory() {
    let mut cluster = start_three_nodes("join", "");
    let machine = ScratchDir::new("join-n10");
    let (_ports, [first, second]) = addresses();
    // n3 is down during the join, and must learn of the new node afterwards.
    cluster.local.kill(N3).unwrap();
    let seed = cluster.address(N1);
    let node = start_elsewhere(&machine, &["--endpoints", &seed, "--address", &first]);
    cluster.restart(N3);
    wait_until("n3 knows n10", || cluster.map_of(N3).node(N10).is_some());
    run(&cluster, "group member replace n3 n10");
    wait_until("n3 has deleted its replicas", || replica_count(&data::directory(cluster.local.data(), N3)) == 0);
    let settings = std::fs::read_to_string(machine.0.join("data/n10/cluster.toml")).unwrap();
    assert!(settings.contains("leader_timeout = \"1s\""), "{settings}");

    drop(node);
    drop(start_elsewhere(&machine, &[]));
    // The others find it at a new address, and need it for a majority.
    let node = start_elsewhere(&machine, &["--endpoints", &seed, "--address", &second]);
    wait_until("n1 has the new address", || cluster.map_of(N1).node(N10).unwrap().address == second);
    cluster.local.kill(NodeId(2)).unwrap();
    cluster.assert_serves(1);
    cluster.restart(NodeId(2));

    // Its disk is replaced.
    drop(node);
    std::fs::remove_dir_all(machine.0.join("data")).unwrap();
    let _node = start_elsewhere(&machine, &["--endpoints", &seed]);
    assert_eq!(run(&cluster, "group member replace-disk n10").matches("admitted").count(), 3);
}

#[test]
fn a_node_joins_with_only_the_file_from_cert_join() {
    let cluster = start_three_nodes("join-tls", TLS);
    let machine = ScratchDir::new("join-tls-n10");
    let (_ports, [address, _]) = addresses();
    let seed = cluster.address(N1);
    machine.refused(&["node", "--id", "n10", "--endpoints", &seed, "--address", &address], 2, &["requires TLS"]);
    run(&cluster, "access cert join n10 --zone rack-7");
    let owner = cluster.identity("owner").display().to_string();
    let file = machine.0.join("n10.pem");
    let as_owner = ["node", "--id", "n10", "--endpoints", &seed, "--address", &address, "--identity", &owner];
    machine.refused(&as_owner, 2, &["drachma access cert join n10"]);
    std::fs::rename(cluster.identity("n10"), &file).unwrap();
    drop(start_elsewhere(&machine, &["--identity", "n10.pem", "--address", &address]));
    std::fs::remove_file(file).unwrap();
    let mut node = start_elsewhere(&machine, &[]);
    // The owner reaches it, so it has the cluster's users.
    run(&cluster, "group member add g1 n10 --read-only");
    wait_until("n10 has a replica", || cluster.counter(N10, "replicas_created") == 1);
    wait_until("n10 has kept the zone of its join file", || cluster.map_of(N1).zone(N10) == Some("rack-7"));
    let OperatorAnswer::Bootstrap(bootstrap) = cluster.ask(N10, 0, OperatorCall::Bootstrap(NoArguments {})) else {
        panic!()
    };
    assert_eq!(bootstrap.access, "", "only nodes get the users");

    run(&cluster, "group member remove g1 n10");
    run(&cluster, "node remove n10");
    assert_eq!(node.0.wait().unwrap().code(), Some(2));
    machine.refused(&["node", "--id", "n10"], 2, &["n10 was removed from its cluster"]);
    let refused = cluster.connect_with(&machine.0.join("data/tls/n10.pem")).err();
    assert!(refused.is_some_and(|error| error.to_string().contains("was removed")));
}

#[test]
fn an_id_or_address_is_given_once_and_an_interrupted_join_is_repeated() {
    let cluster = TestCluster::start("join-twice", &configuration(1, &[&[1], &[1]]));
    let machine = ScratchDir::new("twice-a");
    let other = ScratchDir::new("twice-b");
    let (_ports, [first, second]) = addresses();
    let seed = cluster.address(N1);
    // Simulate an interrupted join: both machines have formatted a directory as n10. The cluster has accepted the first
    // machine, but the response was lost.
    let begin = |machine: &ScratchDir| {
        data::format_with(cluster.local.settings(), &cluster.map_of(N1), &machine.0.join("data"), N10).unwrap();
        JoiningDirectory::resume(&machine.0.join("data/n10"), N10).unwrap().unwrap().directory()
    };
    let [directory, _] = [&machine, &other].map(begin);
    let order = ClusterOrder::Join((N10, first.clone(), directory));
    cluster.ask(N1, GroupId::NONE.0, OperatorCall::ChangeCluster(ClusterCall { order }));

    let join = |id, address| ["node", "--id", id, "--endpoints", &seed, "--address", address];
    for id in ["n10", "n1"] {
        other.refused(&join(id, &second), 2, &["is already a node of this cluster", "such as n11"]);
    }
    other.refused(
        &join("n11", &first),
        2,
        &["n10 already has the address", "run `drachma node remove n10`, and repeat"],
    );
    other.refused(&join("n11", "10.1.1.1:7000"), 2, &["without TLS"]);
    other.refused(&join("n11", &seed), 2, &["cannot listen"]);
    other.refused(&["node", "--id", "n11", "--endpoints", &seed], 2, &["needs --address"]);
    assert!(other.content().is_empty(), "a refused node keeps nothing");
    let _node = start_elsewhere(&machine, &["--endpoints", &seed, "--address", &first]);
    other.refused(&join("n10", &second), 2, &["is already a node of this cluster"]);
    assert_eq!(
        cluster.map_of(N1).nodes.iter().map(|fact| fact.joined_with).collect::<Vec<_>>(),
        [None, Some(directory)]
    );
}

#[test]
fn a_node_that_returns_to_a_group_is_a_new_replica() {
    let mut cluster = start_three_nodes("g35", "");
    add_node(&mut cluster, N10);
    cluster.assert_serves(1);
    let old = incarnation(&mut cluster, 1, N3);
    let directory = data::directory(cluster.local.data(), N3);
    run(&cluster, "group member replace n3 n10");
    wait_until("n3 has deleted its replicas", || cluster.counter(N3, "replicas_deleted") == 3);
    assert_eq!(replica_count(&directory), 0);
    cluster.assert_serves(2);
    run(&cluster, "group member replace n10 n3");
    assert_ne!(incarnation(&mut cluster, 1, N3), old);
    cluster.restart(N3);
    cluster.local.kill(N1).unwrap();
    cluster.assert_serves(3);
    cluster.restart(N1);
    cluster.quiescent_state();
}

#[test]
fn an_old_disk_deletes_its_replicas_or_learns_that_its_node_was_removed() {
    let mut cluster = start_three_nodes("old-disk", "");
    add_node(&mut cluster, N10);
    cluster.local.kill(N3).unwrap();
    let directory = data::directory(cluster.local.data(), N3);
    let copy = cluster.scratch.0.join("copy");
    super::members::copy_all(&directory, &copy);
    run(&cluster, "group member replace n3 n10");
    cluster.restart(N3);
    wait_until("n3 has deleted its replicas", || replica_count(&directory) == 0);

    cluster.local.kill(N3).unwrap();
    run(&cluster, "node remove n3");
    std::fs::remove_dir_all(&directory).unwrap();
    std::fs::rename(copy, &directory).unwrap();
    for _ in 0..2 {
        let output = cluster.cli(&["node", "--id", "n3"]);
        assert!(text(&output.stderr).contains("n3 was removed from its cluster"), "{}", text(&output.stderr));
    }
    let map = storage::cluster_map(&directory, cluster.client.cluster(), N3).unwrap();
    assert!(map.node(N3).unwrap().is_removed);
    cluster.assert_serves(1);
}

#[test]
fn a_node_that_has_missed_all_new_members_says_so_and_takes_the_map_of_another() {
    let mut cluster = TestCluster::start("sync", &configuration(3, &[&[1], &[3]]));
    let n2 = NodeId(2);
    wait_until("n3 has the members", || cluster.map_of(N3).groups.iter().all(|fact| !fact.may_bootstrap()));
    cluster.local.kill(N3).unwrap();
    run(&cluster, "group relocate g1 n2");
    let aside = data::directory(cluster.local.data(), N1).join("aside");
    wait_until("n1 has deleted its replica", || cluster.counter(N1, "replicas_deleted") == 1);
    assert!(aside.exists());
    wait_until("its space is free", || std::fs::read_dir(&aside).unwrap().count() == 0);
    cluster.local.kill(N1).unwrap();
    cluster.restart(N3);
    wait_until("n3 asks for help", || cluster.log(N3).contains("drachma node sync n3 --from"));
    assert_eq!(cluster.map_of(N3).group(GroupId(1)).unwrap().voters, [N1]);
    run(&cluster, "node sync n3 --from n2");
    assert_eq!(cluster.map_of(N3).group(GroupId(1)).unwrap().voters, [n2]);
    cluster.assert_serves(1);
}

#[test]
fn a_group_that_has_never_had_a_leader_is_removed() {
    let mut cluster = TestCluster::start("abandon", &configuration(3, &[&[1], &[1]]));
    cluster.local.kill(N3).unwrap();
    let order = |cluster: &TestCluster, order| {
        cluster.ask(N1, GroupId::NONE.0, OperatorCall::ChangeCluster(ClusterCall { order }))
    };
    order(
        &cluster,
        ClusterOrder::BootstrapGroup(GroupFact::bootstrap(GroupId(3), vec![N1, NodeId(2), N3], Vec::new())),
    );
    wait_until("n2 has its replica", || cluster.counter(NodeId(2), "replicas_created") == 1);
    run(&cluster, "group remove g3");
    wait_until("n2 has deleted it", || cluster.counter(NodeId(2), "replicas_deleted") == 1);
    cluster.restart(N3);
    wait_until("n3 knows", || {
        cluster.map_of(N3).group(GroupId(3)).is_some_and(|fact| fact.stage == GroupStage::Closed)
    });
    run(&cluster, "node remove n3");
    order(&cluster, ClusterOrder::AbandonGroup(GroupId(1)));
    cluster.assert_serves(1);
}

#[test]
fn a_group_is_bootstrapped_with_a_witness_which_restarts_without_a_snapshot() {
    let text = configuration(3, &[&[1, 2], &[1, 2]]).replace("\"n2\"]\n", "\"n2\"]\nwitness = \"n3\"\n");
    let mut cluster = TestCluster::start("witness", &text);
    let start = |cluster: &TestCluster| match cluster.ask(N3, 1, OperatorCall::ReplicaStatus(NoArguments {})) {
        OperatorAnswer::ReplicaStatus(status) if status.witness => status.start,
        other => panic!("{other:?}"),
    };
    let mut seed = 0;
    wait_until("the witness drops entries", || {
        seed += 1;
        cluster.assert_serves(seed);
        start(&cluster) > Slot(0)
    });
    cluster.restart(N3);
    // n3 has snapshots only of g0, of which it is a full replica.
    let mut snapshots = std::fs::read_dir(cluster.local.data().join("n3/snapshots")).unwrap();
    assert!(snapshots.all(|file| file.unwrap().file_name().to_string_lossy().starts_with("g0-")));
    let leader = cluster.leader(1);
    cluster.local.kill(leader).unwrap();
    cluster.assert_serves(seed + 1);
}

#[test]
fn up_and_down_know_the_nodes_that_have_joined() {
    let scratch = ScratchDir::new("up-join");
    let taken = ports::reserve(1, drachma::id::random().unwrap() as u64).unwrap();
    let base = format!("[cluster]\nbase_port = {}\n", taken.ports[0]);
    let _down = Detached(scratch.0.clone());
    scratch.file("cluster.toml", &(configuration(1, &[&[1], &[1]]).replace("[cluster]\n", &base) + TLS));
    let run = |line: &str| {
        let output = scratch.run(&line.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {}", text(&output.stderr));
        text(&output.stdout)
    };
    run("up --detach");
    assert_eq!(run("up --join n2 n3 --zone b").matches("joined").count(), 2);
    run("group add g3 n2 --empty --timeout 30s");
    run("node stop n2 --allow-downtime");
    run("node start n2");
    assert_eq!(run("down").matches("stopped").count(), 3);
    assert!(run("up --detach").contains("3 nodes, 3 groups"));
    let exported = run("cluster config export");
    assert!(exported.contains("id = \"g3\"\nnodes = [\"n2\"]") && exported.contains("id = \"n3\""), "{exported}");
    assert_eq!(exported.matches("zone = \"b\"").count(), 2, "{exported}");
    let refusal = |line: &str| {
        let output = scratch.run(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(2), "{line}: {}", text(&output.stderr));
        text(&output.stderr)
    };

    // The seeds include the nodes that have joined. Nothing here formats or starts a node that has joined elsewhere.
    run("access cert join n10");
    let data = scratch.0.join("data");
    let machine = ScratchDir::new("up-join-n10");
    let (_reserved, [address, _]) = addresses();
    let identity = data.join("tls/n10.pem");
    let file = std::fs::read_to_string(&identity).unwrap();
    assert_eq!(file.lines().find(|line| line.contains("Seeds")).unwrap().matches("127.0.0.1").count(), 3);
    let tenth = start_elsewhere(&machine, &["--identity", identity.to_str().unwrap(), "--address", &address]);
    // Two of the three are in one zone.
    run("group relocate g3 n2 n3 n10 --force --timeout 30s");
    // The first answer may be `admitted`, if the change of members is not yet on enough disks.
    wait_until("n10 is a member", || run("group member replace-disk n10").contains("already a member"));
    assert!(!data.join("n10").exists());
    assert!(refusal("node fail n10").contains("n10 has joined on another machine"));
    drop(tenth);

    run("down");
    std::fs::remove_dir_all(data.join("n2")).unwrap();
    assert!(refusal("up --detach").contains("but none of n2;"));
    assert!(run("up --detach --fresh --yes").contains("1 node, 2 groups"));
    assert!(!data.join("n3").exists() && !data.join("n3.joined").exists());
}

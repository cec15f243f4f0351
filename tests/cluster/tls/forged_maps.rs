//! Tests which forged claims other nodes accept from the holder of a node certificate.

use drachma::local::data;
use drachma_protocol::ids::{DirectoryId, GroupId, NodeId, ReplicaId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, RefusalReason, Response};
use drachma_protocol::message::command::{Entry, EntryContent, FORMAT};
use drachma_protocol::message::members::{ClusterCall, ClusterDone, MembersCall};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::message::paxos::ChosenEntries;
use drachma_protocol::message::{PaxosMessage, peer};
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult, GroupFact, GroupStage};
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wire::codec::to_vec;
use drachma_protocol::wire::frame::{self, FrameKind};

use super::N1;
use crate::support::tls::TLS;
use crate::support::{RawConnection, Received, TestCluster, configuration, hello_frame, raw_frame, wait_until};

const N9: NodeId = NodeId(9);

fn order(order: ClusterOrder) -> Call {
    Call::Operator(OperatorCall::ChangeCluster(ClusterCall { order }))
}

fn join(node: u16, directory: u128) -> Call {
    order(ClusterOrder::Join((NodeId(node), format!("127.0.0.1:{node}"), DirectoryId(directory))))
}

fn as_peer(cluster: &TestCluster, node: NodeId) -> RawConnection {
    let mut connection = cluster.raw_connection_as(&node.to_string(), N1);
    connection.send_bytes(&hello_frame(&cluster.hello_of(node)));
    assert!(matches!(connection.receive(), Received::Welcome));
    connection
}

/// Sends a map, and waits until n1 has handled it: the node ends the connection at the frame after it.
fn send_frame(mut connection: RawConnection, kind: FrameKind, map: &ClusterMap) {
    connection
        .send_bytes(&[raw_frame(kind as u16, 0, &to_vec(map)), raw_frame(FrameKind::Welcome as u16, 0, &[])].concat());
    connection.expect_goodbye();
}

/// The map of n1, with everything that it has accepted so far: an order is answered after the next write.
fn saved_map(cluster: &TestCluster) -> ClusterMap {
    cluster.raw_client(N1).call(GroupId::NONE.0, order(ClusterOrder::RemoveNode(NodeId(77))));
    cluster.map_of(N1)
}

/// Starts a cluster, and waits until n1 knows that all groups are bootstrapped.
fn bootstrapped_cluster(name: &str, nodes: u16, groups: &[&[u16]]) -> TestCluster {
    let cluster = TestCluster::start(name, &(configuration(nodes, groups) + TLS));
    wait_until("n1 has the members", || cluster.map_of(N1).groups.iter().all(|fact| !fact.may_bootstrap()));
    cluster
}

#[test]
fn a_join_file_joins_once_and_changes_nothing_else() {
    let cluster = bootstrapped_cluster("join-file", 1, &[&[1], &[1]]);
    assert!(cluster.cli(&["access", "cert", "join", "n9"]).status.success());
    let mut holder = cluster.raw_client_as("n9", N1);
    let add = MembersCall { after: ReplicaId(1), add_read_only: vec![N9], ..MembersCall::default() };
    let bootstrap = ClusterOrder::BootstrapGroup(GroupFact::bootstrap(GroupId(3), vec![N1], Vec::new()));
    let orders = [bootstrap, ClusterOrder::AdoptMap(cluster.map_of(N1)), ClusterOrder::RemoveNode(N1)].map(order);
    let calls = [OperatorCall::ChangeMembers(add), OperatorCall::Close(NoArguments {})].map(Call::Operator);
    for call in orders.into_iter().chain(calls).chain([join(10, 1)]) {
        assert_eq!(holder.expect_refused(1, call.clone()), RefusalReason::Denied, "{call:?}");
    }
    let results = [1, 2].map(|directory| match holder.call(GroupId::NONE.0, join(9, directory)) {
        Response::Operator(OperatorAnswer::ChangeCluster(ClusterDone { result })) => result,
        other => panic!("{other:?}"),
    });
    assert!(matches!(results, [ClusterResult::Done(_), ClusterResult::IdTaken(_)]), "{results:?}");
}

#[test]
fn maps_and_entries_from_a_non_member_are_ignored() {
    let mut cluster = bootstrapped_cluster("hearsay", 1, &[&[1], &[1]]);
    for node in &["n9", "n10"] {
        assert!(cluster.cli(&["access", "cert", "join", node]).status.success());
    }
    cluster.raw_client_as("n9", N1).call(GroupId::NONE.0, join(9, 1));
    let before = saved_map(&cluster);
    // The first group is g0, and the second g1.
    let forgeries: [fn(&mut ClusterMap); 4] = [
        |map| map.groups[1].stage = GroupStage::Closed,
        |map| {
            map.groups[1].version = ReplicaId(1000);
            map.groups[1].voters = vec![N9];
        },
        |map| map.groups.push(GroupFact::bootstrap(GroupId(3), vec![N9], Vec::new())),
        |map| map.nodes[0].is_removed = true,
    ];
    for forge in forgeries {
        let mut map = before.clone();
        forge(&mut map);
        send_frame(cluster.raw_client_as("n10", N1), FrameKind::Cluster, &map);
        send_frame(as_peer(&cluster, N9), FrameKind::Cluster, &map);
        send_frame(as_peer(&cluster, N9), FrameKind::Report, &map);
        assert_eq!(saved_map(&cluster), before);
    }

    let start = cluster.replica(N1, 1).chosen;
    let entry = Entry { format: FORMAT, time: LogTime(0), date: Date(0), content: EntryContent::Commands(Vec::new()) };
    let entries = ChosenEntries { start, entries: vec![to_vec(&entry).into()], chosen: start.next() };
    let at = |node| Address { node, group: GroupId(1), role: RoleKind::Replica };
    let mut out = Vec::new();
    peer::encode_paxos(&mut out, frame::NEWEST, at(N9), at(N1), &PaxosMessage::ChosenEntries(entries));
    let mut connection = as_peer(&cluster, N9);
    connection.send_bytes(&out);
    wait_until("the entry is dropped", || cluster.counter(N1, "peer_messages_not_member") == 1);
    assert_eq!(cluster.replica(N1, 1).chosen, start);
    cluster.assert_unharmed();
}

#[test]
fn a_members_map_stops_no_replica_and_one_with_a_shard_is_never_deleted() {
    let mut cluster = bootstrapped_cluster("aside", 3, &[&[1, 2, 3], &[1, 2, 3]]);
    cluster.assert_serves(1);
    cluster.quiescent_state();
    // Stop the real n3, so that only this test sends messages in its name.
    cluster.local.kill(NodeId(3)).unwrap();
    let before = saved_map(&cluster);
    let mut closed = before.clone();
    let mut without = before.clone();
    closed.groups[1].stage = GroupStage::Closed;
    without.groups[1].version = ReplicaId(1000);
    without.groups[1].voters = vec![NodeId(3)];
    for map in [&closed, &without] {
        send_frame(as_peer(&cluster, NodeId(3)), FrameKind::Cluster, map);
        assert_eq!(saved_map(&cluster).groups, before.groups);
    }
    cluster.assert_serves(2);

    send_frame(as_peer(&cluster, NodeId(3)), FrameKind::Report, &closed);
    wait_until("the replica is moved aside", || cluster.counter(N1, "replicas_kept_aside") == 1);
    cluster.restart(N1);
    let aside = std::fs::read_dir(data::directory(cluster.local.data(), N1).join("aside")).unwrap();
    let aside = aside.map(|entry| entry.unwrap().path()).next().unwrap();
    let log = cluster.cli(&["log", "g1", "--offline", aside.to_str().unwrap()]);
    assert!(log.status.success() && String::from_utf8_lossy(&log.stdout).contains("900"), "{log:?}");
}

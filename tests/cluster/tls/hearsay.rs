//! Tests which forged claims other nodes accept from the holder of a node certificate.

use drachma::local::data;
use drachma_protocol::ids::{DirectoryId, GroupId, NodeId, ReplicaId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Response, Why};
use drachma_protocol::message::command::{Content, Entry, FORMAT};
use drachma_protocol::message::members::{ClusterCall, ClusterDone, MembersCall};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::message::paxos::ChosenEntries;
use drachma_protocol::message::{Message, PaxosMessage, peer};
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult, GroupFact, GroupStage};
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wire::codec::to_vec;
use drachma_protocol::wire::frame::{self, Kind};

use super::N1;
use crate::support::tls::TLS;
use crate::support::{Heard, Line, Rig, configuration, hello_frame, raw_frame, until};

const N9: NodeId = NodeId(9);

fn order(order: ClusterOrder) -> Call {
    Call::Operator(OperatorCall::ChangeCluster(ClusterCall { order }))
}

fn join(node: u16, directory: u128) -> Call {
    order(ClusterOrder::Join((NodeId(node), format!("127.0.0.1:{node}"), DirectoryId(directory))))
}

fn as_peer(cluster: &Rig, node: NodeId) -> Line {
    let mut line = cluster.line_as(&node.to_string(), N1);
    line.say(&hello_frame(&cluster.hello_of(node)));
    assert!(matches!(line.hear(), Heard::Welcome));
    line
}

/// Sends a map, and waits until n1 has handled it: the node ends the connection at the frame after it.
fn tell(mut line: Line, kind: Kind, map: &ClusterMap) {
    line.say(&[raw_frame(kind as u16, 0, &to_vec(map)), raw_frame(Kind::Welcome as u16, 0, &[])].concat());
    line.refusal();
}

/// The map of n1, with everything that it has accepted so far: an order is answered after the next write.
fn saved_map(cluster: &Rig) -> ClusterMap {
    cluster.caller(N1).answer(GroupId::NONE.0, order(ClusterOrder::RemoveNode(NodeId(77))));
    cluster.map_of(N1)
}

/// A cluster whose groups have begun, as far as n1 knows.
fn begun(name: &str, nodes: u16, groups: &[&[u16]]) -> Rig {
    let cluster = Rig::start(name, &(configuration(nodes, groups) + TLS));
    until("n1 has the members", || cluster.map_of(N1).groups.iter().all(|fact| !fact.may_found()));
    cluster
}

#[test]
fn a_join_file_joins_once_and_changes_nothing_else() {
    let cluster = begun("join-file", 1, &[&[1], &[1]]);
    assert!(cluster.cli(&["access", "cert", "join", "n9"]).status.success());
    let mut holder = cluster.caller_as("n9", N1);
    let add = MembersCall { after: ReplicaId(1), add_read_only: vec![N9], ..MembersCall::default() };
    let found = ClusterOrder::FoundGroup(GroupFact::founding(GroupId(3), vec![N1], Vec::new()));
    let orders = [found, ClusterOrder::AdoptMap(cluster.map_of(N1)), ClusterOrder::RemoveNode(N1)].map(order);
    let calls = [OperatorCall::ChangeMembers(add), OperatorCall::Close(NoArguments {})].map(Call::Operator);
    for call in orders.into_iter().chain(calls).chain([join(10, 1)]) {
        assert_eq!(holder.refused(1, call.clone()), Why::Denied, "{call:?}");
    }
    let results = [1, 2].map(|directory| match holder.answer(GroupId::NONE.0, join(9, directory)) {
        Response::Operator(OperatorAnswer::ChangeCluster(ClusterDone { result })) => result,
        other => panic!("{other:?}"),
    });
    assert!(matches!(results, [ClusterResult::Done(_), ClusterResult::IdTaken(_)]), "{results:?}");
}

#[test]
fn a_node_that_is_no_member_is_not_believed() {
    let mut cluster = begun("hearsay", 1, &[&[1], &[1]]);
    for node in ["n9", "n10"].iter() {
        assert!(cluster.cli(&["access", "cert", "join", node]).status.success());
    }
    cluster.caller_as("n9", N1).answer(GroupId::NONE.0, join(9, 1));
    let before = saved_map(&cluster);
    // The first group is g0, and the second g1.
    let forgeries: [fn(&mut ClusterMap); 4] = [
        |map| map.groups[1].stage = GroupStage::Closed,
        |map| {
            map.groups[1].version = ReplicaId(1000);
            map.groups[1].voters = vec![N9];
        },
        |map| map.groups.push(GroupFact::founding(GroupId(3), vec![N9], Vec::new())),
        |map| map.nodes[0].is_removed = true,
    ];
    for forge in forgeries {
        let mut map = before.clone();
        forge(&mut map);
        tell(cluster.caller_as("n10", N1), Kind::Cluster, &map);
        tell(as_peer(&cluster, N9), Kind::Cluster, &map);
        tell(as_peer(&cluster, N9), Kind::Report, &map);
        assert_eq!(saved_map(&cluster), before);
    }

    let start = cluster.replica(N1, 1).chosen;
    let entry = Entry { format: FORMAT, time: LogTime(0), date: Date(0), content: Content::Commands(Vec::new()) };
    let entries = ChosenEntries { start, entries: vec![to_vec(&entry).into()], chosen: start.next() };
    let at = |node| Address { node, group: GroupId(1), role: RoleKind::Replica };
    let mut out = Vec::new();
    peer::encode(&mut out, frame::NEWEST, at(N9), at(N1), &Message::Paxos(PaxosMessage::ChosenEntries(entries)));
    let mut line = as_peer(&cluster, N9);
    line.say(&out);
    until("the entry is dropped", || cluster.count(N1, "peer_messages_not_member") == 1);
    assert_eq!(cluster.replica(N1, 1).chosen, start);
    cluster.assert_unharmed();
}

#[test]
fn a_members_map_stops_no_replica_and_one_with_a_shard_is_never_deleted() {
    let mut cluster = begun("aside", 3, &[&[1, 2, 3], &[1, 2, 3]]);
    cluster.assert_serves(1);
    cluster.settled();
    // So that this test alone speaks for it.
    cluster.cluster.kill(NodeId(3)).unwrap();
    let before = saved_map(&cluster);
    let mut closed = before.clone();
    let mut without = before.clone();
    closed.groups[1].stage = GroupStage::Closed;
    without.groups[1].version = ReplicaId(1000);
    without.groups[1].voters = vec![NodeId(3)];
    for map in [&closed, &without] {
        tell(as_peer(&cluster, NodeId(3)), Kind::Cluster, map);
        assert_eq!(saved_map(&cluster).groups, before.groups);
    }
    cluster.assert_serves(2);

    tell(as_peer(&cluster, NodeId(3)), Kind::Report, &closed);
    until("the replica is moved aside", || cluster.count(N1, "replicas_kept_aside") == 1);
    cluster.restart(N1);
    let aside = std::fs::read_dir(data::directory(cluster.cluster.data(), N1).join("aside")).unwrap();
    let aside = aside.map(|entry| entry.unwrap().path()).next().unwrap();
    let log = cluster.cli(&["log", "g1", "--offline", aside.to_str().unwrap()]);
    assert!(log.status.success() && String::from_utf8_lossy(&log.stdout).contains("900"), "{log:?}");
}

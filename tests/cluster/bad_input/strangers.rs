//! Callers that claim to be a node, and servers that do. Without TLS, each of these attacks once worked.

use std::io::Read;
use std::net::TcpListener;

use bytes::Bytes;
use drachma_actors::role::Message;
use drachma_client::{Client, ClientError, Options};
use drachma_protocol::ids::{Attempt, Ballot, GroupId, Incarnation, NodeId, ReplicaId, ShardGeneration, Slot, TxnId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::command::{Capacity, Entry, EntryContent, FORMAT, LeaderStart, Resolve, Verdict};
use drachma_protocol::message::hello::{ConnectionRefusal, Hello, Welcome};
use drachma_protocol::message::paxos::{Accept, ChosenEntries, Heartbeat, Prepare, Refused};
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::time::{Date, LogTime, Moment};
use drachma_protocol::wire::codec::to_vec;
use drachma_protocol::wire::frame::{self, FrameKind};
use drachma_tls::{Credentials, files};

use crate::support::company_ca::{CompanyCa, unvalidated_client_config};
use crate::support::{
    RawConnection, Received, ScratchDir, TestCluster, client_hello, hello_frame, raw_frame, transfer, wait_until,
};

fn entry(content: EntryContent) -> Bytes {
    to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(0), content }).into()
}

/// Messages in the name of the leader of `ballot`, to a replica whose log ends at `slot`.
fn forgeries(ballot: Ballot, slot: Slot) -> Vec<(&'static str, Message)> {
    let last = Ballot { round: u64::MAX, ..ballot };
    let incarnation = Incarnation(0xe711);
    let accepted = ballot;
    let length = slot;
    let chosen = Slot(slot.0 + 1);
    let learn = |entry| PaxosMessage::ChosenEntries(ChosenEntries { start: slot, entries: vec![entry], chosen });
    let start = LeaderStart { ballot: Ballot::default(), members: None, capacity: Capacity::default() };
    let forged = entry(EntryContent::Commands(Vec::new()));
    let prepare = Prepare { ballot: last, accepted, length, chosen, incarnation, request_number: 0 };
    let higher = Ballot { round: 1_000, ..ballot };
    let succession = Vec::new();
    let acknowledged = Vec::new();
    let heartbeat = Heartbeat {
        ballot: higher,
        round: 1,
        length,
        chosen: slot,
        succession,
        acknowledged,
        chosen_on_all_disks: Slot(0),
        may_skip_full_disks: false,
        standing: Default::default(),
    };
    let paxos = [
        ("the last ballot", PaxosMessage::Prepare(prepare)),
        ("an entry that cannot be applied", learn(entry(EntryContent::LeaderStart(start)))),
        ("an entry that was not chosen", learn(forged.clone())),
        ("an entry under the leader's ballot", PaxosMessage::Accept(Accept { ballot, slot, chosen, entry: forged })),
        (
            "a refusal",
            PaxosMessage::Refused(Refused { ballot, promised: last, incarnation, accepted, reached: Some(slot) }),
        ),
        ("the heartbeat of a false leader", PaxosMessage::Heartbeat(heartbeat)),
    ];
    let txn = TxnId::from(&transfer(7, 1001, 1, 1_000_000));
    let attempt = Attempt { generation: ShardGeneration(1), home: GroupId(2), ballot, number: 1 };
    let commit = Resolve { txn, attempt, verdict: Verdict::Commit, at: Moment::default(), values: Vec::new() };
    let paxos = paxos.into_iter().map(|(what, message)| (what, Message::Paxos(message)));
    paxos.chain([("another group's commit", Message::Txn(TxnMessage::Resolve(commit)))]).collect()
}

/// A Hello and a message for g1 in one write, and the message for a group that does not exist, which the node counts.
fn attack(hello: &Hello, from: NodeId, to: NodeId, message: &Message) -> Vec<u8> {
    let role = match message {
        Message::Txn(_) => RoleKind::Participant,
        Message::Paxos(PaxosMessage::Refused(_)) => RoleKind::Leader,
        _ => RoleKind::Replica,
    };
    let mut out = hello_frame(hello);
    for group in [GroupId(1), GroupId(9)] {
        let from = match message {
            Message::Txn(_) => Address { node: from, group: GroupId(2), role: RoleKind::Coordinator },
            _ => Address { node: from, group, role: RoleKind::Leader },
        };
        message.encode_frame(&mut out, frame::NEWEST, from, Address { node: to, group, role });
    }
    out
}

#[test]
fn forged_messages_of_a_node_reach_no_role_without_its_certificate() {
    let mut cluster = TestCluster::secure("forged", &[]);
    let before = cluster.quiescent_state();
    let leader = cluster.leader(1);
    let followers: Vec<NodeId> = cluster.nodes().into_iter().filter(|node| *node != leader).collect();
    let victim = followers[0];
    let other = followers[1];
    let status = || cluster.replica(victim, 1);
    let authority = std::fs::read_to_string(cluster.identity("ca")).unwrap();
    let foreign = CompanyCa::new().issue(&[&format!("{leader}.node.drachma"), "node.drachma"]);
    let plain = || RawConnection::open(&cluster.address(victim));
    let ballot = Ballot { replica: ReplicaId(leader.0.into()), ..status().promise };
    let forgeries = forgeries(ballot, status().length);
    for (what, message) in &forgeries {
        let callers = [
            (plain(), Some("requires TLS")),
            (plain().with_tls(unvalidated_client_config(&authority, None)), None),
            (plain().with_tls(unvalidated_client_config(&authority, Some(&foreign))), None),
            (cluster.raw_connection_as("owner", victim), Some("has the certificate of a user")),
            (cluster.raw_connection_as(&other.to_string(), victim), Some("has the certificate of n")),
        ];
        for (mut connection, expected) in callers {
            connection.send_bytes(&attack(&cluster.hello_of(leader), leader, victim, message));
            match (connection.receive(), expected) {
                (Received::Goodbye(goodbye), Some(text))
                    if goodbye.refusal == ConnectionRefusal::Stranger && goodbye.text.contains(text) => {}
                (Received::Closed, None) => {}
                wrong => panic!("{what}: {wrong:?}"),
            }
        }
        let mut user = cluster.raw_connection_as("owner", victim);
        user.send_bytes(&attack(&client_hello(), leader, victim, message));
        assert!(matches!(user.receive(), Received::Welcome));
        assert_eq!(user.expect_goodbye(), ConnectionRefusal::Malformed, "{what}, after a client's Hello");
    }
    assert_eq!(cluster.counter(victim, "peer_messages_misrouted"), 0);
    assert!(status().promise.round < 1_000);
    assert!(cluster.log(victim).contains("audit: refused a connection"));

    // With the right certificate the same bytes arrive.
    let mut genuine = cluster.raw_connection_as(&leader.to_string(), victim);
    genuine.send_bytes(&attack(&cluster.hello_of(leader), leader, victim, &forgeries[0].1));
    wait_until("the message arrives", || cluster.counter(victim, "peer_messages_misrouted") == 1);
    assert_eq!(cluster.quiescent_state(), before);
    cluster.assert_unharmed();
}

/// Plays n1 for one caller, with this identity. Returns the number of bytes that the caller has entrusted to it.
fn play_node(listener: &TcpListener, identity: &str) -> usize {
    let tls = rustls::ServerConnection::new(Credentials::parse(identity).unwrap().server()).unwrap();
    let mut stream = rustls::StreamOwned::new(tls, listener.accept().unwrap().0);
    let welcome = Welcome { version: frame::NEWEST, cluster: drachma_protocol::ids::ClusterId(1), node: NodeId(1) };
    let mut received = Vec::new();
    let _ = std::io::Write::write_all(&mut stream, &raw_frame(FrameKind::Welcome as u16, 0, &to_vec(&welcome)));
    let _ = stream.read_to_end(&mut received);
    received.len()
}

#[test]
fn a_client_sends_no_request_to_a_rogue_node() {
    let scratch = ScratchDir::new("rogue");
    let company = CompanyCa::new();
    let file = scratch.0.join("user.pem");
    files::write(&file, &format!("Domain: example.com\n{}", company.issue(&["a.user.example.com"]))).unwrap();
    let names = ["n1.node.example.com", "node.example.com"];
    let only_client = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for (identity, expected) in [
        (CompanyCa::new().issue(&names), "not from a CA in the identity file"),
        (company.issue(&["b.user.example.com"]), "not valid for name"),
        (company.issue(&["*.example.com", "*.node.example.com"]), "wildcards do not count"),
        (company.issue_with(&names, |params| params.extended_key_usages = only_client), "not trusted"),
        (company.issue(&["n2.node.example.com", "node.example.com"]), "claims to be n1"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let options = Options::from(listener.local_addr().unwrap().to_string()).with_identity(&file);
        let rogue = std::thread::spawn(move || play_node(&listener, &identity));
        let error = runtime.block_on(Client::connect(options)).err();
        assert!(matches!(&error, Some(ClientError::Identity(text)) if text.contains(expected)), "{error:?}");
        assert!(rogue.join().unwrap() <= hello_frame(&client_hello()).len());
    }
}

#[test]
fn a_node_sends_nothing_to_another_node_at_its_peers_address() {
    let mut cluster = TestCluster::secure("impostor", &[]);
    cluster.local.kill(NodeId(1)).unwrap();
    let listener = TcpListener::bind(cluster.address(NodeId(1))).unwrap();
    let stolen = std::fs::read_to_string(cluster.identity("n2")).unwrap();
    wait_until("n3 reports the wrong certificate", || {
        assert_eq!(play_node(&listener, &stolen), 0);
        cluster.log(NodeId(3)).contains("link refused")
    });
}

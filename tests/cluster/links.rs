//! Partial partitions: broken links between leaders, and clients that reach only one node.

use std::path::{Path, PathBuf};
use std::process::Command;

use drachma_client::{Client, Options, Status};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::{Call, MapCall};
use drachma_protocol::message::faults::{FaultsCall, LinkFaults};
use drachma_protocol::message::hello::ConnectionRefusal;
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::wire::codec::to_vec;
use drachma_protocol::wire::frame::FrameKind;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::support::tls::TLS;
use crate::support::{
    RawConnection, Received, TIMEOUT, TestCluster, command, configuration, raw_frame, skip, transfer, wait_until,
};

const CHAOS: &str = "[chaos]\nallowed = true\n";
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

fn inject(cluster: &TestCluster, node: NodeId, links: impl IntoIterator<Item = LinkFaults>) {
    cluster.ask(
        node,
        0,
        OperatorCall::Faults(FaultsCall { links: links.into_iter().collect(), ..FaultsCall::default() }),
    );
}

/// A link that loses every frame (1,000 per mille), while its connection stays open.
fn silent(to: NodeId) -> LinkFaults {
    LinkFaults { to, lost: 1_000, ..LinkFaults::default() }
}

#[test]
fn transfers_and_moves_go_around_a_broken_link_between_leaders() {
    let text = configuration(6, &[&[1, 2, 3], &[4, 5, 6]]) + CHAOS + "[limits]\nthread_per_group = true\n";
    let mut cluster = TestCluster::start("relays", &text);
    for (round, (is_there_broken, is_back_broken)) in (1..).zip([(true, false), (false, true), (true, true)]) {
        let first = cluster.leader(1);
        let second = cluster.leader(2);
        inject(&cluster, first, is_there_broken.then(|| silent(second)));
        inject(&cluster, second, is_back_broken.then(|| silent(first)));
        cluster.assert_serves(round);
    }
    // The placer's calls take no relay, so it must be at neither end of the broken link.
    let voters = cluster.local.settings().cluster_map().placement_group().unwrap().voters.clone();
    let ends = [cluster.leader(1), cluster.leader(2)];
    let placer = voters.iter().find(|node| !ends.contains(node)).unwrap().to_string();
    wait_until("the placer has moved", || cluster.cli(&["leader", "move", "g0", &placer]).status.success());
    let moved = cluster.cli(&["shard", "move", "s0", "g2", "--timeout", "30s"]);
    assert!(moved.status.success(), "{moved:?}");
    for node in cluster.nodes() {
        inject(&cluster, node, []);
    }
    cluster.assert_serves(4);
    cluster.quiescent_state();
}

fn ask_for_tunnel(mut connection: RawConnection, node: NodeId) -> RawConnection {
    connection.send_bytes(&raw_frame(FrameKind::Tunnel as u16, 0, &to_vec(&node)));
    connection
}

#[test]
fn a_tunnel_needs_a_certificate_and_leads_only_to_another_node() {
    let mut cluster =
        TestCluster::start("tunnels", &(configuration(3, &[&[1, 2, 3], &[1, 2, 3]]) + "[tls]\nmode = \"both\"\n"));
    cluster.add_users(&["gone --role reader"]);
    let mut plain = RawConnection::open(&cluster.address(N1));
    plain.hello();
    assert_eq!(ask_for_tunnel(plain, N2).expect_goodbye(), ConnectionRefusal::Stranger);
    cluster.local.kill(N3).unwrap();
    for node in [N1, N3, NodeId(9)] {
        assert_eq!(
            ask_for_tunnel(cluster.raw_client(N1), node).expect_goodbye(),
            ConnectionRefusal::Unreachable,
            "{node}"
        );
    }
    let mut used = cluster.raw_client(N1);
    used.call(0, Call::Map(MapCall::default()));
    assert_eq!(ask_for_tunnel(used, N2).expect_goodbye(), ConnectionRefusal::Malformed);

    let mut tunnel = ask_for_tunnel(cluster.raw_client_as("gone", N1), N2);
    assert!(matches!(tunnel.receive(), Received::Tunnel));
    // Without a certificate inside, so that only n1 knows the user.
    tunnel.hello();
    let apply = cluster.edited_access(|text| text.replace("gone", "other"));
    let applied = cluster.spawn(&format!("{apply} --timeout 10s")).wait_with_output().unwrap();
    assert!(String::from_utf8_lossy(&applied.stderr).contains("n3: no response"), "{applied:?}");
    assert!(matches!(tunnel.receive(), Received::Closed), "a removed user loses the tunnel");
}

#[test]
fn among_nodes_only_voters_tunnel_and_only_to_voters() {
    let cluster = TestCluster::start("voter-tunnels", &(configuration(4, &[&[1, 2, 3], &[1, 2, 3]]) + TLS));
    let mut tunnel = ask_for_tunnel(cluster.raw_client_as("n3", N1), N2);
    assert!(matches!(tunnel.receive(), Received::Tunnel));
    for (caller, target) in [("n4", N2), ("n3", NodeId(4))] {
        let refusal = ask_for_tunnel(cluster.raw_client_as(caller, N1), target).expect_goodbye();
        assert_eq!(refusal, ConnectionRefusal::Unreachable, "{caller} to {target}");
    }
}

/// A network namespace, in which one port is forwarded to the cluster. A test starts its cluster, and then runs itself
/// again in the namespace, where it acts as a client outside the cluster's network.
struct NetworkNamespace {
    directory: PathBuf,
    /// The forwarded port. It has n1's address, but may lead to any node.
    endpoint: String,
    identity: String,
    runtime: tokio::runtime::Runtime,
}

impl NetworkNamespace {
    const VARIABLE: &str = "DRACHMA_TEST_OUTSIDE";

    /// Runs `test` outside, with the port forwarded to these nodes in turn. Returns false if the system does not allow
    /// that.
    fn run(cluster: &TestCluster, test: &str, user: &str, nodes: &[NodeId]) -> bool {
        let unshare = || {
            let mut command = Command::new("unshare");
            command.args(["-rn", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"]);
            command
        };
        if !unshare().arg("true").output().is_ok_and(|output| output.status.success()) {
            skip("it needs `unshare`, `ip`, and the right to create a network namespace");
            return false;
        }
        let parameters =
            format!("{}\n{}\n{}", cluster.scratch.0.display(), cluster.address(N1), cluster.identity(user).display());
        let mut again = unshare();
        again
            .arg(std::env::current_exe().unwrap())
            .args(["--exact", &format!("links::{test}")])
            .env(Self::VARIABLE, parameters);
        let output = cluster.block_on(async {
            let listener = UnixListener::bind(cluster.scratch.0.join("port")).unwrap();
            let addresses: Vec<String> = nodes.iter().map(|node| cluster.address(*node)).collect();
            tokio::spawn(async move {
                for address in addresses.iter().cycle() {
                    let (mut client, _) = listener.accept().await.unwrap();
                    let mut node = TcpStream::connect(address).await.unwrap();
                    node.set_nodelay(true).unwrap();
                    tokio::spawn(async move { copy_bidirectional(&mut client, &mut node).await });
                }
            });
            tokio::process::Command::from(again).output().await.unwrap()
        });
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && printed.contains("1 passed"), "{printed}");
        true
    }

    /// Opens the port, if this is the second run.
    fn here() -> Option<NetworkNamespace> {
        let parameters = std::env::var(Self::VARIABLE).ok()?;
        let [directory, endpoint, identity] = parameters.lines().collect::<Vec<_>>()[..] else {
            panic!("{parameters}")
        };
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind(endpoint)).unwrap();
        let port = Path::new(directory).join("port");
        runtime.spawn(async move {
            loop {
                let (mut client, _) = listener.accept().await.unwrap();
                client.set_nodelay(true).unwrap();
                let mut node = UnixStream::connect(&port).await.unwrap();
                tokio::spawn(async move { copy_bidirectional(&mut client, &mut node).await });
            }
        });
        Some(NetworkNamespace {
            directory: directory.into(),
            endpoint: endpoint.into(),
            identity: identity.into(),
            runtime,
        })
    }

    /// Runs a command; returns whether it succeeded, and its output.
    fn cli(&self, line: &str) -> (bool, String) {
        let more = ["--endpoints", &self.endpoint, "--identity", &self.identity, "--timeout", "10s"];
        let output = command(&self.directory, &line.split(' ').chain(more).collect::<Vec<_>>()).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }
}

#[test]
fn a_client_with_one_forwarded_port_is_served() {
    let Some(outside) = NetworkNamespace::here() else {
        let mut cluster = TestCluster::start("forwarded", &(configuration(4, &[&[1, 2, 3], &[1, 2, 3]]) + TLS));
        cluster.add_users(&["payments --role poster --ledgers 1 --names all"]);
        // n4 has no replica, so every request takes a tunnel.
        if NetworkNamespace::run(&cluster, "a_client_with_one_forwarded_port_is_served", "payments", &[NodeId(4)]) {
            assert!(cluster.counter(NodeId(4), "tunnel_bytes") > 100_000);
            cluster.assert_unharmed();
        }
        return;
    };
    outside.runtime.block_on(async {
        let options = Options { deadline: Some(TIMEOUT), ..Options::from(outside.endpoint.as_str()) };
        let client = Client::connect(options.with_identity(&outside.identity)).await.unwrap();
        assert_eq!(client.transfer(transfer(1, 1, 1001, 1), None).await.status, Status::Committed);
        let foreign = drachma_client::Transfer { ledger: 2, ..transfer(2, 1, 2, 1) };
        assert_eq!(client.transfer(foreign, None).await.status, Status::Denied, "the leader sees the user");
        // Many times the size of a tunnel's buffers.
        let back_and_forth = |id: u128| transfer(id << 100, 10 + id % 2, 11 - id % 2, 1);
        let answers = client.transfers(&(2..6_000).map(back_and_forth).collect::<Vec<_>>(), None).await;
        assert!(answers.iter().all(|answer| answer.status.is_final()));
        assert!(client.leader(GroupId(1), TIMEOUT).await.is_none(), "the user is no operator, as a node would be");
    });
}

#[test]
fn an_operator_behind_a_load_balancer_reaches_every_node() {
    let Some(outside) = NetworkNamespace::here() else {
        let cluster = TestCluster::secure("balanced", &[]);
        NetworkNamespace::run(
            &cluster,
            "an_operator_behind_a_load_balancer_reaches_every_node",
            "owner",
            &[N1, N2, N3],
        );
        return;
    };
    for line in ["transfer 1 1001 1 --id 1", "leader move g1 n3", "leader move g1 n2", "node ping"] {
        wait_until(line, || outside.cli(line).0);
    }
}

#[test]
fn a_node_that_only_the_others_reach_is_not_called_down() {
    let Some(outside) = NetworkNamespace::here() else {
        let cluster = TestCluster::start("unreachable", &(configuration(4, &[&[1, 2, 3], &[1, 2, 3]]) + TLS + CHAOS));
        // Make n3 the leader, so that its followers n1 and n2 can report that it is up.
        for group in ["g1", "g2"] {
            wait_until("the leader moves", || cluster.cli(&["leader", "move", group, "n3"]).status.success());
        }
        inject(&cluster, NodeId(4), [LinkFaults { to: N3, cut: true, ..LinkFaults::default() }]);
        NetworkNamespace::run(&cluster, "a_node_that_only_the_others_reach_is_not_called_down", "owner", &[NodeId(4)]);
        return;
    };
    let check = |line: &str| {
        wait_until(line, || {
            let (_, output) = outside.cli(line);
            let rows = || output.lines().filter(|row| row.contains("n3"));
            rows().any(|row| row.contains("unreachable from here")) && !rows().any(|row| row.contains("down"))
        });
    };
    for line in ["status", "group member list", "node ping", "node list", "cluster health"] {
        check(line);
    }
}

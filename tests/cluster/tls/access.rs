//! The cluster's access list: its changes, and nodes that miss them or lose it.
//!
//! The list lives in the placement group. A *direct* revocation bypasses that group, and goes to each node. A *rescuer*
//! is a user with `rescue = true` in a node's own file, whom the node admits even without the list.

use std::fs;
use std::net::TcpStream;
use std::time::Instant;

use drachma::local::data;
use drachma_client::Status;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::access::{DenyCall, SetAccessCall};
use drachma_protocol::message::client::{Call, RefusalReason};
use drachma_protocol::message::faults::{FaultsCall, LinkFaults};
use drachma_protocol::message::hello::ConnectionRefusal;
use drachma_protocol::message::operator::OperatorCall;
use drachma_tls::files;

use super::commands::UserDirectory;
use super::tokens::{bearer, get};
use super::{N1, assert_refused, one_node};
use crate::support::{TIMEOUT, TestCluster, client_hello, configuration, hello_frame, text, transfer, wait_until};

const N2: NodeId = NodeId(2);
/// The voters of g0. n1 has g1, and n2 has g2.
const VOTERS: [NodeId; 3] = [NodeId(3), NodeId(4), NodeId(5)];
const EVERYWHERE: &str = "in force on 5 of 5 nodes";

/// The status with which a node's HTTP API responds to a token.
pub(super) fn status(cluster: &TestCluster, node: NodeId, token: &str) -> u16 {
    let stream = TcpStream::connect(cluster.http(node).trim_start_matches("http://")).unwrap();
    get(stream, "/v1/whoami", &bearer(token))["HTTP/1.1 ".len()..][..3].parse().unwrap()
}

fn statuses(cluster: &TestCluster, token: &str) -> Vec<u16> {
    cluster.nodes().into_iter().map(|node| status(cluster, node, token)).collect()
}

fn new_token(cluster: &TestCluster, arguments: &str) -> String {
    let output = cluster.run_cli(0, &format!("access token create {arguments}"));
    assert!(output.contains(EVERYWHERE), "{output}");
    output.lines().next().unwrap().to_owned()
}

/// Runs a change that some nodes miss. It waits for them as long as its timeout.
#[track_caller]
fn assert_partly_applied(cluster: &TestCluster, line: &str, parts: &[&str]) {
    let output = cluster.cli(&line.split(' ').chain(["--timeout", "4s"]).collect::<Vec<_>>());
    let printed = text(&output.stderr);
    assert!(output.status.code() == Some(3) && parts.iter().all(|part| printed.contains(part)), "{line}: {output:?}");
}

/// Does not wait for the node to catch up, which needs a leader.
fn start(cluster: &mut TestCluster, node: NodeId) {
    cluster.local.start(node).unwrap();
    cluster.runtime.block_on(cluster.local.wait_ready(node, TIMEOUT)).unwrap();
}

#[test]
fn one_command_changes_the_users_of_all_nodes() {
    let text = configuration(5, &[&[1], &[2]]).replace("[placement]\n", "[placement]\nnodes = ['n3', 'n4', 'n5']\n");
    let mut cluster = TestCluster::with_http("access-list", &(text + "[chaos]\nallowed = true\n"));
    cluster.assert_cli(0, "access export", "# Access list g0/1");
    let in_file = cluster.owner_token();
    assert_eq!(statuses(&cluster, &in_file), [200; 5]);
    new_token(&cluster, "shop --role poster");

    changes_are_in_force_when_the_command_ends(&cluster, &in_file);
    only_an_admin_changes_the_list_and_stays_one(&cluster);
    let denied = a_node_that_is_cut_off_says_so_and_is_reached_directly(&cluster);
    a_start_waits_for_the_newest_list(&mut cluster);
    let kept = new_token(&cluster, "shop");
    a_node_without_its_list_admits_only_a_rescuer(&mut cluster, [&in_file, &denied, &kept]);

    // After a reset, the new placement group numbers its lists from 1 again. They must still replace the old list.
    assert_partly_applied(
        &cluster,
        &format!("access token revoke {denied}"),
        &["no leader", "directly: in force on 3 of 5 nodes"],
    );
    assert_eq!(status(&cluster, N1, &denied), 401);
    assert_partly_applied(
        &cluster,
        "cluster placement reset --yes",
        &["access list g1000/1: in force on 3 of 5 nodes", "n4: no response"],
    );
    assert_eq!(status(&cluster, N1, &kept), 200);
    assert_partly_applied(&cluster, &format!("access token revoke {kept}"), &["g1000/2: in force on 3 of 5 nodes"]);
    assert_eq!([N1, N2, VOTERS[0]].map(|node| status(&cluster, node, &kept)), [401; 3]);
}

#[test]
fn a_new_cluster_with_the_same_certificates_keeps_their_revocations() {
    let home = UserDirectory::new("earlier-list", &one_node());
    for line in ["access cert create", "access cert user till --role poster", "up --detach"] {
        home.run(line);
    }
    let as_till = "access whoami --identity data/tls/till.pem";
    for line in [as_till, "access cert revoke till", "down", "up --detach --fresh --yes"] {
        home.run(line);
    }
    home.assert_refused(as_till, "is revoked in the access list");
}

#[test]
fn a_rescuer_replaces_a_first_list_that_all_nodes_have_lost() {
    let mut cluster = TestCluster::with_http("lost-first-list", &configuration(1, &[&[1], &[1]]));
    cluster.local.kill(N1).unwrap();
    for name in ["access", "twins/access"] {
        fs::remove_file(data::directory(cluster.local.data(), N1).join(name)).unwrap();
    }
    let tls = cluster.local.tls();
    files::write(&tls.access(), &(fs::read_to_string(tls.access()).unwrap() + "rescue = true\n")).unwrap();
    start(&mut cluster, N1);
    assert_eq!(status(&cluster, N1, &cluster.owner_token()), 503, "although the node's file has the token");
    cluster.assert_cli(0, &format!("access apply {}", tls.last_list().display()), "access list g0/2");
    assert_eq!(status(&cluster, N1, &cluster.owner_token()), 200);
}

fn changes_are_in_force_when_the_command_ends(cluster: &TestCluster, in_file: &str) {
    let file = fs::read_to_string(cluster.local.tls().access()).unwrap();
    assert_eq!([in_file, &new_token(cluster, "shop")].map(|token| statuses(cluster, token)), [[200; 5]; 2]);
    let started_at = Instant::now();
    cluster.assert_cli(0, &format!("access token revoke {in_file}"), EVERYWHERE);
    println!("the revocation took {:?}", started_at.elapsed());
    assert_eq!(statuses(cluster, in_file), [401; 5]);

    cluster.assert_cli(0, "access cert user till --role poster", EVERYWHERE);
    let till = cluster.client_as("till");
    let pay = |id| cluster.block_on(till.transfer(transfer(id, 2, 1002, 1), None)).status;
    assert_eq!(pay(2), Status::Committed);
    let demote =
        cluster.edited_access(|list| list.replace("\"till\"\nroles = [\"poster\"]", "\"till\"\nroles = [\"reader\"]"));
    cluster.assert_cli(0, &demote, EVERYWHERE);
    assert_eq!(pay(3), Status::Denied, "on its open connection");
    cluster.assert_cli(0, "access cert revoke till", EVERYWHERE);
    assert_eq!(pay(4), Status::Unavailable);
    assert_refused(cluster.connect_with(&cluster.identity("till")), "is revoked in the access list");
    cluster.assert_cli(2, &demote, "no export of the present list");
    cluster.run_cli(0, "access cert renew till");
    cluster.client_as("till");
    assert_eq!(fs::read_to_string(cluster.local.tls().access()).unwrap(), file);
}

fn only_an_admin_changes_the_list_and_stays_one(cluster: &TestCluster) {
    cluster.assert_cli(0, "access cert user ops --role operator", EVERYWHERE);
    cluster.assert_cli(0, "access cert user keys --role admin", EVERYWHERE);
    let by = |user: &str, line: &str| format!("{line} --identity {}", cluster.identity(user).display());
    cluster.assert_cli(1, &by("ops", "access token create thief --role manager"), "needs the role admin");
    cluster.assert_cli(1, &by("till", "access export"), "needs the role admin");
    let set = OperatorCall::SetAccess(SetAccessCall { after: 0, text: String::new() });
    let deny = OperatorCall::Deny(DenyCall { denial: "certificate 1".to_owned() });
    for (user, call) in [("ops", &set), ("ops", &deny), ("n1", &set), ("n1", &deny)] {
        assert_eq!(
            cluster.raw_client_as(user, VOTERS[0]).expect_refused(0, Call::Operator(call.clone())),
            RefusalReason::Denied
        );
    }
    cluster.assert_cli(0, &by("keys", "access token create reports --role reader"), EVERYWHERE);

    let demote = cluster.edited_access(|list| list.replace(", \"admin\"", ""));
    for line in ["access cert revoke owner", &demote] {
        cluster.assert_cli(1, line, "your own certificate");
    }
    cluster.run_cli(0, "access status");
}

/// Returns a token that is only revoked directly.
fn a_node_that_is_cut_off_says_so_and_is_reached_directly(cluster: &TestCluster) -> String {
    let [stolen, denied] = [(); 2].map(|()| new_token(cluster, "shop"));
    let cut = |is_cut| {
        let links = vec![LinkFaults { to: N1, cut: is_cut, ..LinkFaults::default() }];
        let call = OperatorCall::Faults(FaultsCall { links, ..FaultsCall::default() });
        for node in VOTERS {
            drop(cluster.ask(node, GroupId::NONE.0, call.clone()));
        }
    };
    cut(true);
    let revoked = cluster.cli(&["access", "token", "revoke", &stolen, "--timeout", "4s"]);
    assert!(revoked.status.success() && text(&revoked.stderr).contains("n1 lacks the new list"), "{revoked:?}");
    assert_eq!(statuses(cluster, &stolen), [401; 5]);
    wait_until("n1 has heard of the list from n2", || {
        text(&cluster.cli(&["cluster", "health"]).stdout).contains("serves no users")
    });
    cluster.run_cli(3, "transfer 1 2 1 --id 77");
    cluster.revoke_directly(&denied);
    cut(false);
    wait_until("n1 has the list", || cluster.cli(&["access", "status"]).status.success());
    assert!(!cluster.run_cli(0, "transfer 1 2 1 --id 77 --output json").contains("\"replayed\":true"));
    denied
}

fn a_start_waits_for_the_newest_list(cluster: &mut TestCluster) {
    let token = new_token(cluster, "shop");
    cluster.local.kill(N2).unwrap();
    assert_partly_applied(cluster, &format!("access token revoke {token}"), &["n2: no response"]);
    start(cluster, N2);
    assert_eq!(status(cluster, N2, &token), 401);
}

/// Leaves n4 and n5 down.
fn a_node_without_its_list_admits_only_a_rescuer(cluster: &mut TestCluster, [in_file, denied, kept]: [&String; 3]) {
    cluster.local.kill_all(&[&VOTERS[..], &[N1, N2]].concat()).unwrap();
    let copies = |node| ["access", "twins/access"].map(|name| data::directory(cluster.local.data(), node).join(name));
    for path in &copies(N1) {
        fs::remove_file(path).unwrap();
    }
    let [damaged, mirror] = copies(N2);
    fs::write(&damaged, "garbage").unwrap();
    let file = cluster.local.tls().access();
    let users = fs::read_to_string(&file).unwrap();
    files::write(&file, &format!("{users}[[user]]\nname = 'rescue'\nroles = ['admin']\nrescue = true\n")).unwrap();
    cluster.run_cli(0, "access cert renew rescue");
    let offline = format!("access export --offline {}", data::directory(cluster.local.data(), N2).display());
    let exported = cluster.run_cli(0, &offline);
    assert!(exported.contains("\"till\"") && exported.matches("is only revoked directly").count() == 1, "{exported}");
    // The command must fail rather than edit the file, which would only seem to revoke the token.
    cluster.assert_cli(3, &format!("access token revoke {in_file}"), "cannot reach the cluster's access list");

    for node in [N1, N2] {
        cluster.local.start(node).unwrap();
    }
    for node in [N1, N2] {
        start(cluster, node);
    }
    assert_eq!([in_file, kept].map(|token| status(cluster, N1, token)), [503; 2]);
    assert_eq!([in_file, denied, kept].map(|token| status(cluster, N2, token)), [401, 401, 200]);
    assert_eq!(fs::read(damaged).unwrap(), fs::read(mirror).unwrap());
    let mut connection = cluster.raw_connection_as("owner", N1);
    connection.send_bytes(&hello_frame(&client_hello()));
    assert_eq!(connection.expect_goodbye(), ConnectionRefusal::Overloaded, "so that its client tries another node");
    cluster.raw_client_as("rescue", N1);

    start(cluster, VOTERS[0]);
    wait_until("n1 has the list again", || status(cluster, N1, kept) == 200);
    assert_eq!(status(cluster, N1, in_file), 401);
    assert!(
        text(&cluster.cli(&["cluster", "health", "--timeout", "2s"]).stdout)
            .contains("admits rescue beside the access list")
    );
}

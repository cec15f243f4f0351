//! Revocation, rotation and the migration from plain connections, while transfers continue.

use std::fs::read_to_string;
use std::time::Duration;
use std::time::Instant;

use drachma_client::{Client, Status};
use drachma_config::TlsMode;
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::hello::ConnectionRefusal;
use drachma_tls::{Authority, Credentials, Domain, files};

use super::{N1, Payer, assert_refused};
use crate::support::company_ca::{CompanyCa, unvalidated_client_config};
use crate::support::tls::TLS;
use crate::support::{
    RawConnection, Received, TIMEOUT, TestCluster, configuration, hello_frame, text, transfer, wait_until,
};

fn serial(cluster: &TestCluster, name: &str) -> String {
    Credentials::load(&cluster.identity(name)).unwrap().certificate().serial.clone()
}

#[test]
fn a_revoked_or_removed_user_loses_open_connections_and_others_notice_nothing() {
    let mut cluster = TestCluster::secure("revoked", &["gone --role reader", "stolen --role poster"]);
    let payer = Payer::start(cluster.local.client_options(Some(TIMEOUT)));
    let client = cluster.client_as("stolen");
    let connections = ["gone", "stolen"].map(|user| cluster.raw_client_as(user, N1));
    let pay = |id| cluster.block_on(client.transfer(transfer(id, 1, 2, 1), None)).status;

    // Broken files are not loaded, and the node continues with what it had.
    let access = cluster.local.tls().access();
    let own = cluster.identity("n1");
    files::write(&access, "[[user]]\nnmae = 1\n").unwrap();
    files::write(&own, &read_to_string(cluster.identity("n2")).unwrap()).unwrap();
    wait_until("both files are refused", || cluster.counter(N1, "tls_reloads_failed") == 2);
    assert!(
        cluster.log(N1).contains("access.toml:2: unknown field") && cluster.log(N1).contains("needs the DNS names n1.")
    );
    wait_until("`status` says so", || {
        String::from_utf8_lossy(&cluster.cli_as("owner", &["status"]).stdout).contains("cannot reload")
    });
    cluster.raw_client_as("gone", N1);
    assert_eq!(pay(1), Status::Committed);

    cluster.edit_access(|list| {
        format!("{}revoked = [\"{}\"]\n", list.replace("gone", "other"), serial(&cluster, "stolen"))
    });
    assert_eq!(connections.map(|mut connection| connection.expect_goodbye()), [ConnectionRefusal::Stranger; 2]);
    assert_refused(cluster.connect_with(&cluster.identity("stolen")), "is revoked");
    assert_eq!(cluster.cli_as("gone", &["balance", "1"]).status.code(), Some(2));
    let started_at = Instant::now();
    assert_eq!(pay(2), Status::Unavailable);
    assert!(started_at.elapsed() < TIMEOUT && client.refusal().unwrap().contains("is revoked"));

    cluster.add_users(&["stolen"]);
    wait_until("the same client uses its renewed file", || pay(2) == Status::Committed);
    payer.stop();
    cluster.assert_unharmed();
}

#[test]
fn a_revoked_node_neither_sends_nor_receives() {
    // Each of five threads has its own links, and all of them must close.
    let settings = configuration(3, &[&[1, 2, 3], &[1, 2, 3]]) + TLS + "[limits]\nthread_per_group = true\n";
    let cluster = TestCluster::start("revoked-node", &settings);
    let mut connection = cluster.raw_connection_as("n3", N1);
    connection.send_bytes(&hello_frame(&cluster.hello_of(NodeId(3))));
    assert!(matches!(connection.receive(), Received::Welcome));
    wait_until("n1 has all its links", || cluster.counter(N1, "links_made") >= 10);
    // n3 may be cut off before it gets that list, so the exit status can be 3.
    let revoked = cluster.cli(&["access", "cert", "revoke", "n3", "--timeout", "10s"]);
    assert!(matches!(revoked.status.code(), Some(0 | 3)), "{revoked:?}");
    assert_eq!(connection.expect_goodbye(), ConnectionRefusal::Stranger);
    wait_until("n1 closes its links to n3", || cluster.counter(N1, "links_lost") >= 5);
    wait_until("health names the cause, and calls no node down", || {
        let health = text(&cluster.cli(&["cluster", "health"]).stdout);
        health.contains("is revoked") && !health.contains("does not respond") && !health.contains("link_down")
    });
    cluster.assert_serves(1);
}

#[test]
fn a_ca_that_is_replaced_by_hand_loses_its_connections_and_no_request_fails() {
    let mut cluster = TestCluster::secure("rotation", &[]);
    let payer = Payer::start(cluster.local.client_options(Some(TIMEOUT)));
    let old = read_to_string(cluster.identity("ca")).unwrap();
    let new = Authority::generate().unwrap();
    // This client would resume a TLS session if it could.
    let left_behind = unvalidated_client_config(&old, Some(&read_to_string(cluster.identity("owner")).unwrap()));
    let [_, mut connection] = [(); 2].map(|()| {
        let mut connection = RawConnection::open(&cluster.address(N1)).with_tls(left_behind.clone());
        connection.hello();
        connection
    });
    assert_eq!(connection.tls().handshake_kind(), Some(rustls::HandshakeKind::Full));

    // The rotation has three steps: trust both CAs, reissue all certificates, and stop trusting the old CA.
    cluster.edit_identities(|_, text| text + new.certificates());
    cluster.edit_identities(|name, _| match name.parse() {
        Ok(node) => new.node(&Domain::default(), node, 30).unwrap() + &old,
        Err(_) => new.user(&Domain::default(), "owner.user.drachma", 30).unwrap() + &old,
    });
    assert_eq!(cluster.counter(N1, "connections_revoked"), 0);
    cluster.edit_identities(|_, text| text.replace(&old, ""));
    assert_eq!(connection.expect_goodbye(), ConnectionRefusal::Stranger);
    payer.stop();
    cluster.assert_unharmed();

    assert!(!cluster.log(N1).contains("certificate_due"), "a new certificate for 30 days is not due");
}

#[test]
fn a_certificate_that_is_due_is_reported_by_its_node_and_by_status() {
    let cluster = TestCluster::start("due", &super::one_node());
    let company = CompanyCa::new();
    let in_days = |days: i64| {
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs((drachma_tls::now() + days * drachma_tls::DAY) as u64)
    };
    let old = read_to_string(cluster.identity("ca")).unwrap();
    cluster.edit_identities(|_, text| text + company.root());
    cluster.edit_identities(|name, _| {
        let names: &[&str] = if name == "n1" { &["n1.node.drachma", "node.drachma"] } else { &["owner.user.drachma"] };
        company.issue_with(names, |params| {
            params.not_before = in_days(-335);
            params.not_after = in_days(30);
        }) + &old
    });
    wait_until("the node warns", || cluster.log(N1).contains("certificate_due"));
    let status = cluster.cli(&["status", "--timeout", "30s"]);
    let output = format!("{status:?}");
    assert!(output.contains("owner.pem: a certificate expires in 30"), "{output}");
    assert!(output.matches("certificate expires in 30 days").count() > 1, "{output}");
}

#[test]
fn a_running_cluster_changes_over_to_tls_without_a_failed_request() {
    let mut cluster = TestCluster::small("change-over");
    let restart_all = |cluster: &mut TestCluster, mode, payer: &Payer| {
        cluster.local.set_tls(mode);
        for node in cluster.nodes() {
            cluster.restart(node);
            payer.wait_for_more();
        }
    };
    let plain = cluster.local.client_options(Some(TIMEOUT));
    let old = Payer::start(plain.clone());
    cluster.assert_cli(1, "access export", "has no access list");
    cluster.local.tls().create_missing(&cluster.nodes(), None).unwrap();
    cluster.assert_cli(0, &format!("access apply {}", cluster.local.tls().access().display()), "access list g0/1");
    restart_all(&mut cluster, TlsMode::Both, &old);
    let new = Payer::start(cluster.local.client_options(Some(TIMEOUT)));
    old.stop();
    assert!(cluster.log(N1).contains("accepted a connection without TLS"));
    restart_all(&mut cluster, TlsMode::Required, &new);
    new.stop();
    assert_refused(cluster.block_on(Client::connect(plain)), "this cluster requires TLS");
    assert!(cluster.cli(&["cluster", "audit", "--timeout", "30s"]).status.success());
}

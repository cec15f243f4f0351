//! Replacing the CA by the guide's commands, and what nodes and commands say of wrong or expiring certificates.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_tls::{Authority, Certificate, DAY, Domain, files};
use rcgen::{CertificateParams, Issuer, KeyPair};

use super::commands::UserDirectory;
use super::{N1, Payer, one_node};
use crate::support::company_ca::unvalidated_client_config;
use crate::support::{BINARY, TIMEOUT, TestCluster, text, wait_until};
use crate::tutorial::FENCE;

const N3: NodeId = NodeId(3);

/// A key and a certificate from the CA in `directory`, valid between these days from now.
fn issue(directory: &Path, names: &[&str], from: i64, until: i64) -> String {
    issue_for_seconds(directory, names, from * DAY, until * DAY)
}

fn issue_for_seconds(directory: &Path, names: &[&str], from: i64, until: i64) -> String {
    let read = |file| fs::read_to_string(directory.join(file)).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&read("ca.pem"), KeyPair::from_pem(&read("ca.key")).unwrap()).unwrap();
    let moment = |seconds: i64| {
        rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs((drachma_tls::now() + seconds) as u64)
    };
    let mut params = CertificateParams::new(names.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
    params.not_before = moment(from);
    params.not_after = moment(until);
    let key = KeyPair::generate().unwrap();
    key.serialize_pem() + &params.signed_by(&key, &issuer).unwrap().pem()
}

fn certificate(file: &Path) -> Certificate {
    Certificate::all_in(&fs::read_to_string(file).unwrap()).unwrap().swap_remove(0)
}

/// Runs the guide's commands, with this body for its function `distribute`.
fn follow_the_guide(directory: &Path, options: &str, distribute: &str) {
    let (_, section) = include_str!("../../../docs/operations/security.md").split_once("### Replacing the CA").unwrap();
    let commands = section.split(FENCE).nth(1).unwrap().strip_prefix("sh").unwrap();
    let script = format!(
        "set -e\ndrachma() {{ '{BINARY}' \"$@\" --yes --timeout 30s {options}; }}\ndistribute() {{ {distribute}; }}\n\
         sleep() {{ [ $SECONDS -lt 120 ] || exit; command sleep 0.5; }}\n{commands}"
    );
    let output = Command::new("bash").args(["-c", &script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}

#[test]
fn the_guide_replaces_the_ca_under_load_and_a_renewal_follows() {
    let mut cluster = TestCluster::secure("replace-ca", &["shop --role poster --days 3653", "stolen --role poster"]);
    cluster.run_cli(0, "access cert revoke stolen");
    let data = cluster.local.data().to_owned();
    let copy = data.join("shop.pem");
    fs::copy(cluster.identity("shop"), &copy).unwrap();
    let payer = Payer::start(cluster.local.client_options(Some(TIMEOUT)).with_identity(&copy));
    let before = ["shop", "stolen"].map(|user| certificate(&cluster.identity(user)));

    // The shop does not get its new file at first.
    cluster.assert_cli(1, "access cert replace-ca retire --force", "`trust` has not been taken");
    cluster.run_cli(0, "access cert replace-ca trust");
    wait_until("the nodes trust both", || cluster.cli(&["access", "cert", "replace-ca", "users"]).status.success());
    cluster.assert_cli(1, "access cert replace-ca nodes --yes", "shop still uses a certificate from the old CA");
    cluster.assert_cli(1, "access cert replace-ca retire --force", "`nodes` has not been taken");

    // The test's own client can only move to its new file while its runtime runs.
    let guide = move || follow_the_guide(&data, "--config cluster.toml", "cp tls/shop.pem new && mv new shop.pem");
    cluster.block_on(async { tokio::task::spawn_blocking(guide).await }).unwrap();
    payer.wait_for_more();
    let [shop, stolen] = ["shop", "stolen"].map(|user| certificate(&cluster.identity(user)));
    assert!(shop.issuer_title != before[0].issuer_title && shop.expires == before[0].expires);
    assert_eq!(stolen.serial, before[1].serial, "a revoked user gets no new certificate");

    let reloads = cluster.counter(N1, "tls_reloads");
    cluster.run_cli(0, "access cert renew n1 n2 n3 shop");
    wait_until("n1 uses its renewed file", || cluster.counter(N1, "tls_reloads") > reloads);
    assert!(certificate(&cluster.identity("shop")).expires >= shop.expires, "a renewal keeps the ten years");
    wait_until("the cluster is healthy", || cluster.cli(&["cluster", "health"]).status.success());
    payer.stop();
    cluster.assert_unharmed();
}

#[test]
fn https_moves_to_the_new_ca_and_health_reports_a_certificate_that_has_not() {
    let http = "[http]\naddress = \"0.0.0.0:PORT\"\ncertificate = \"web.pem\"\n";
    let home = UserDirectory::new("replace-https", &(one_node() + http));
    home.run("access cert create");
    let served = home.scratch.0.join("web.pem");
    let old = issue(&home.tls(""), &["localhost"], -1, 825);
    for file in [&served, &home.tls("web.pem")] {
        files::write(file, &old).unwrap();
    }
    home.run("up --detach");
    follow_the_guide(&home.scratch.0, "", "cp data/tls/web.pem web.new && mv web.new web.pem");

    let trusted = unvalidated_client_config(&fs::read_to_string(home.tls("ca.pem")).unwrap(), None);
    let connection = rustls::ClientConnection::new(trusted, "localhost".try_into().unwrap()).unwrap();
    let socket = TcpStream::connect(("127.0.0.1", home.ports.ports[0])).unwrap();
    rustls::StreamOwned::new(connection, socket).flush().unwrap();

    let health = || text(&home.scratch.run(&["cluster", "health"]).stdout);
    assert!(!health().contains("certificate"));
    files::write(&served, &old).unwrap();
    wait_until("health reports the old CA", || health().contains("refuse its HTTPS certificate"));
    files::write(&served, &issue(&home.tls(""), &["localhost"], -800, 25)).unwrap();
    wait_until("health reports the expiry", || health().contains("its HTTPS certificate expires in 25 days"));
}

#[test]
fn an_expiring_certificate_or_token_of_a_user_is_reported_until_it_is_replaced() {
    let cluster = TestCluster::start("users-due", &one_node());
    cluster.add_users(&["shop --role poster"]);
    let trusted = fs::read_to_string(cluster.identity("ca")).unwrap();
    let expiring = issue(cluster.local.tls().path(), &["shop.user.drachma"], -355, 10) + &trusted;
    files::write(&cluster.identity("shop"), &expiring).unwrap();
    let pay = || assert!(cluster.cli_as("shop", &["balance", "1", "--timeout", "30s"]).status.success());
    pay();
    cluster.assert_cli(1, "cluster health", "the certificate of the user shop expires in 10 days");
    cluster.run_cli(0, "access cert renew shop");
    pay();
    cluster.tokens(["shop --expires 1d"]);
    wait_until("nothing is due", || cluster.cli(&["cluster", "health"]).status.success());

    cluster.edit_access(|list| list.replace("created = \"20", "created = \"19"));
    cluster.assert_cli(1, "cluster health", "of the user shop expires within a day");
    cluster.assert_cli(0, "access token list", "due");
}

#[test]
fn leaders_whose_certificates_expire_hand_over_to_a_node_that_clients_can_reach() {
    let mut cluster = TestCluster::secure("expired-leaders", &[]);
    let trusted = fs::read_to_string(cluster.identity("ca")).unwrap();
    let leader = cluster.await_leader(GroupId(1), None);
    let next = NodeId(leader.0 % 3 + 1);
    let last = NodeId(next.0 % 3 + 1);
    for node in [leader, next] {
        let name = Domain::default().node(node);
        let expiring = issue_for_seconds(cluster.local.tls().path(), &[&name, "node.drachma"], -DAY, 4);
        files::write(&cluster.identity(&node.to_string()), &(expiring + &trusted)).unwrap();
    }
    wait_until("the certificates have expired", || {
        text(&cluster.cli(&["node", "ping"]).stdout).matches("certificate refused").count() == 2
    });
    wait_until("the last node leads", || {
        cluster.block_on(cluster.client.leader(GroupId(1), TIMEOUT)).is_some_and(|(node, _)| node == last)
    });
    cluster.run_cli(0, "transfer 1 2 1 --id 1");
    let balances = text(&cluster.cli(&["db"]).stdout);
    assert!(balances.contains("certificate refused") && !balances.contains("down"), "{balances}");
}

#[test]
fn a_node_with_the_wrong_ca_is_not_called_down() {
    let mut cluster = TestCluster::secure("wrong-ca", &[]);
    let trusted = fs::read_to_string(cluster.identity("ca")).unwrap();
    let right = fs::read_to_string(cluster.identity("n3")).unwrap();
    let foreign = Authority::generate().unwrap();
    let foreign_node = foreign.node(&Domain::default(), N3, 1).unwrap();
    let restart_with = |cluster: &mut TestCluster, file: &str| {
        cluster.local.kill(N3).unwrap();
        files::write(&cluster.identity("n3"), file).unwrap();
        cluster.local.start(N3).unwrap();
    };
    let assert_named = |cluster: &TestCluster, why: &str| {
        for line in ["status", "cluster health", "node list", "node ping", "group member list"] {
            wait_until(line, || {
                let output = cluster.cli(&line.split(' ').collect::<Vec<_>>());
                let output = text(&output.stdout) + &text(&output.stderr);
                let rows = || output.lines().filter(|row| row.contains("n3"));
                rows().any(|row| row.contains("certificate")) && !rows().any(|row| row.contains("down"))
            });
        }
        cluster.assert_cli(1, "cluster health", why);
    };
    restart_with(&mut cluster, &(foreign_node.clone() + &trusted));
    assert_named(&cluster, "the node's certificate is not trusted");
    wait_until("its peer logs it", || cluster.log(N1).contains("n3 runs, but the link to it is refused"));

    // The other direction: the command trusts n3, which refuses it.
    let owner = fs::read_to_string(cluster.identity("owner")).unwrap();
    files::write(&cluster.identity("owner"), &(owner + foreign.certificates())).unwrap();
    restart_with(&mut cluster, &foreign_node);
    assert_named(&cluster, "not from a CA that the node trusts");

    files::write(&cluster.identity("n3"), &right).unwrap();
    wait_until("n3 returns without a restart", || cluster.cli(&["cluster", "health"]).status.success());

    cluster.local.kill(N3).unwrap();
    cluster.assert_cli(1, "cluster health", "node_down");
}

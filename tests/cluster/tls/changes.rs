//! Revocation, rotation and the migration from plain connections, while transfers continue.

use std::fs::read_to_string;
use std::time::Duration;
use std::time::Instant;

use drachma_client::{Client, Status};
use drachma_config::TlsMode;
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::hello::Refusal;
use drachma_tls::{Authority, Credentials, Domain, files};

use super::{N1, Payer, assert_refused};
use crate::support::company::{Company, unchecked};
use crate::support::tls::TLS;
use crate::support::{Heard, Line, PATIENCE, Rig, configuration, hello_frame, transfer, until};

fn serial(rig: &Rig, name: &str) -> String {
    Credentials::load(&rig.identity(name)).unwrap().certificate().serial.clone()
}

#[test]
fn a_revoked_or_removed_user_loses_open_connections_and_others_notice_nothing() {
    let mut rig = Rig::secure("revoked", &["gone --role reader", "stolen --role poster"]);
    let payer = Payer::start(rig.cluster.client_options(Some(PATIENCE)));
    let client = rig.client_as("stolen");
    let lines = ["gone", "stolen"].map(|user| rig.caller_as(user, N1));
    let pay = |id| rig.block_on(client.transfer(transfer(id, 1, 2, 1), None)).status;

    let access = rig.cluster.tls().access();
    let own = rig.identity("n1");
    files::write(&access, "[[user]]\nnmae = 1\n").unwrap();
    files::write(&own, &read_to_string(rig.identity("n2")).unwrap()).unwrap();
    until("both files are refused", || rig.count(N1, "tls_reloads_failed") == 2);
    assert!(rig.log(N1).contains("access.toml:2: unknown field") && rig.log(N1).contains("needs the DNS names n1."));
    until("`status` says so", || {
        String::from_utf8_lossy(&rig.cli_as("owner", &["status"]).stdout).contains("cannot reload")
    });
    rig.caller_as("gone", N1);
    assert_eq!(pay(1), Status::Committed);

    rig.edit_access(|list| format!("{}revoked = [\"{}\"]\n", list.replace("gone", "other"), serial(&rig, "stolen")));
    assert_eq!(lines.map(|mut line| line.refusal()), [Refusal::Stranger; 2]);
    assert_refused(rig.connect_with(&rig.identity("stolen")), "is revoked");
    assert_eq!(rig.cli_as("gone", &["balance", "1"]).status.code(), Some(2));
    let begun = Instant::now();
    assert_eq!(pay(2), Status::Unavailable);
    assert!(begun.elapsed() < PATIENCE && client.refusal().unwrap().contains("is revoked"));

    rig.add_users(&["stolen"]);
    until("the same client uses its renewed file", || pay(2) == Status::Committed);
    payer.stop();
    rig.assert_unharmed();
}

#[test]
fn a_revoked_node_neither_sends_nor_receives() {
    // Each thread has its own links, and all of them must close.
    let text = configuration(3, &[&[1, 2, 3], &[1, 2, 3]]) + TLS + "[limits]\nthread_per_group = true\n";
    let rig = Rig::start("revoked-node", &text);
    let mut line = rig.line_as("n3", N1);
    line.say(&hello_frame(&rig.hello_of(NodeId(3))));
    assert!(matches!(line.hear(), Heard::Welcome));
    until("n1 has all its links", || rig.count(N1, "links_made") >= 4);
    // n3 may be cut off before it gets that list, so the exit status can be 3.
    let revoked = rig.cli(&["access", "cert", "revoke", "n3", "--timeout", "10s"]);
    assert!(matches!(revoked.status.code(), Some(0 | 3)), "{revoked:?}");
    assert_eq!(line.refusal(), Refusal::Stranger);
    until("n1 closes its links to n3", || rig.count(N1, "links_lost") >= 2);
    rig.assert_serves(1);
}

#[test]
fn the_ca_is_replaced_without_a_restart_or_a_failed_request() {
    let mut rig = Rig::secure("rotation", &[]);
    let payer = Payer::start(rig.cluster.client_options(Some(PATIENCE)));
    let old = read_to_string(rig.identity("ca")).unwrap();
    let new = Authority::generate().unwrap();
    // This client would resume a TLS session if it could.
    let left_behind = unchecked(&old, Some(&read_to_string(rig.identity("owner")).unwrap()));
    let [_, mut line] = [(); 2].map(|()| {
        let mut line = Line::open(&rig.address(N1)).with_tls(left_behind.clone());
        line.hello();
        line
    });
    assert_eq!(line.tls().handshake_kind(), Some(rustls::HandshakeKind::Full));

    rig.edit_identities(|_, text| text + new.certificates());
    rig.edit_identities(|name, _| match name.parse() {
        Ok(node) => new.node(&Domain::default(), node, 30).unwrap() + &old,
        Err(_) => new.user(&Domain::default(), "owner.user.drachma", 30).unwrap() + &old,
    });
    assert_eq!(rig.count(N1, "connections_revoked"), 0);
    rig.edit_identities(|_, text| text.replace(&old, ""));
    assert_eq!(line.refusal(), Refusal::Stranger);
    payer.stop();
    rig.assert_unharmed();

    assert!(!rig.log(N1).contains("certificate_due"), "a new certificate for 30 days is not due");
}

#[test]
fn a_certificate_that_is_due_is_reported_by_its_node_and_by_status() {
    let rig = Rig::start("due", &super::one_node());
    let company = Company::new();
    let in_days = |days: i64| {
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs((drachma_tls::now() + days * drachma_tls::DAY) as u64)
    };
    let old = read_to_string(rig.identity("ca")).unwrap();
    rig.edit_identities(|_, text| text + company.root());
    rig.edit_identities(|name, _| {
        let names: &[&str] = if name == "n1" { &["n1.node.drachma", "node.drachma"] } else { &["owner.user.drachma"] };
        company.issue_with(names, |it| {
            it.not_before = in_days(-335);
            it.not_after = in_days(30);
        }) + &old
    });
    until("the node warns", || rig.log(N1).contains("certificate_due"));
    let status = rig.cli(&["status", "--timeout", "30s"]);
    let said = format!("{status:?}");
    assert!(said.contains("owner.pem: a certificate expires in 30"), "{said}");
    assert!(said.matches("certificate expires in 30 days").count() > 1, "{said}");
}

#[test]
fn a_running_cluster_changes_over_to_tls_without_a_failed_request() {
    let mut rig = Rig::small("change-over");
    let restart_all = |rig: &mut Rig, mode, payer: &Payer| {
        rig.cluster.set_tls(mode);
        for node in rig.nodes() {
            rig.restart(node);
            payer.wait_for_more();
        }
    };
    let plain = rig.cluster.client_options(Some(PATIENCE));
    let old = Payer::start(plain.clone());
    rig.expect(1, "access export", "has no access list");
    rig.cluster.tls().complete(&rig.nodes(), None).unwrap();
    rig.expect(0, &format!("access apply {}", rig.cluster.tls().access().display()), "access list g0/1");
    restart_all(&mut rig, TlsMode::Both, &old);
    let new = Payer::start(rig.cluster.client_options(Some(PATIENCE)));
    old.stop();
    assert!(rig.log(N1).contains("accepted a connection without TLS"));
    restart_all(&mut rig, TlsMode::Required, &new);
    new.stop();
    assert_refused(rig.block_on(Client::connect(plain)), "this cluster requires TLS");
    assert!(rig.cli(&["cluster", "audit", "--timeout", "30s"]).status.success());
}

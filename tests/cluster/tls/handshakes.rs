//! Wrong certificates, broken handshakes and damaged records.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::time::Duration;

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::client::{Call, PingCall, Request};
use drachma_protocol::message::hello::ConnectionRefusal;
use drachma_protocol::wire::codec::to_vec;
use drachma_protocol::wire::frame::FrameKind;
use drachma_tls::files;
use rcgen::{CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, date_time_ymd};

use super::{N1, assert_refused, one_node};
use crate::support::company_ca::{CompanyCa, unvalidated_client_config};
use crate::support::{
    RawConnection, Received, ScratchDir, TestCluster, client_hello, configuration, hello_frame, raw_frame, transfer,
    wait_until,
};

fn ping(correlation: u64) -> Vec<u8> {
    let request = Request { group: GroupId::NONE, call: Call::Ping(PingCall { request: 0 }) };
    raw_frame(FrameKind::Request as u16, correlation, &to_vec(&request))
}

/// Sends bytes without encrypting them, ends the connection, and returns the node's response.
fn send_and_close(connection: &RawConnection, bytes: &[u8]) -> Vec<u8> {
    connection.stream().write_all(bytes).unwrap();
    // The node may have reset the connection.
    let _ = connection.stream().shutdown(Shutdown::Write);
    let mut response = Vec::new();
    let _ = connection.stream().read_to_end(&mut response);
    response
}

#[test]
fn only_a_valid_certificate_with_the_exact_name_is_accepted() {
    let mut cluster = TestCluster::start("certificates", &one_node());
    let company = CompanyCa::new();
    cluster.edit_identities(|_, text| text + company.root());
    let authority = std::fs::read_to_string(cluster.identity("ca")).unwrap();
    let greet = |identity: &str| {
        let mut connection =
            RawConnection::open(&cluster.address(N1)).with_tls(unvalidated_client_config(&authority, Some(identity)));
        connection.send_bytes(&hello_frame(&client_hello()));
        connection.receive()
    };
    let owner = |change: fn(&mut CertificateParams)| company.issue_with(&["owner.user.drachma"], change);
    assert!(matches!(greet(&owner(|_| {})), Received::Welcome));
    let expired = owner(|params| params.not_after = date_time_ymd(2001, 1, 1));
    for (case, identity) in [
        ("expired", expired.clone()),
        ("not valid yet", owner(|params| params.not_before = date_time_ymd(3001, 1, 1))),
        ("only for servers", owner(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth])),
        (
            "64 KiB",
            owner(|params| {
                params.custom_extensions = vec![CustomExtension::from_oid_content(&[2, 9], vec![0; 65_536])]
            }),
        ),
        // An identity already contains three certificates: its own, the intermediate and the root.
        ("a chain of 20", owner(|_| {}) + &company.root().repeat(17)),
        ("another key", rcgen::KeyPair::generate().unwrap().serialize_pem() + &owner(|_| {})),
        ("another CA of the same name", CompanyCa::new().issue(&["owner.user.drachma"])),
    ] {
        assert!(matches!(greet(&identity), Received::Closed), "{case}");
    }
    for identity in [
        company.issue(&["*.user.drachma"]),
        company.issue(&["owner.user.drachma.example.com"]),
        company.issue(&["owner.user.drachma", "n1.node.drachma"]),
        company.issue_with(&[], |params| params.distinguished_name.push(DnType::CommonName, "owner.user.drachma")),
    ] {
        assert!(
            matches!(greet(&identity), Received::Goodbye(goodbye) if goodbye.refusal == ConnectionRefusal::Stranger)
        );
    }
    // A node that has not joined yet is accepted only while its certificate is recent: at 3 days, but not at 5.
    let greet_as_node = |name, age_days: i64| {
        let since = Duration::from_secs((drachma_tls::now() - age_days * drachma_tls::DAY).cast_unsigned());
        greet(&company.issue_with(&[name], |params| params.not_before = date_time_ymd(1970, 1, 1) + since))
    };
    assert!(matches!(greet_as_node("n7.node.drachma", 3), Received::Welcome), "a new node may ask to join");
    assert!(matches!(
        greet_as_node("n7.node.drachma", 5),
        Received::Goodbye(goodbye) if goodbye.text.contains("n7 has expired")
    ));
    assert!(matches!(greet_as_node("n1.node.drachma", 5), Received::Welcome), "it has joined");
    let unknown = drachma_tls::Authority::generate().unwrap().user(&Default::default(), "owner.user.drachma", 1);
    for (identity, message) in [
        (expired, "has expired"),
        (company.issue(&["mallory.user.drachma"]), "mallory.user.drachma is not in the access list"),
        (unknown.unwrap(), "not from a CA that the node trusts"),
    ] {
        files::write(&cluster.identity("other"), &(identity + &authority)).unwrap();
        assert_refused(cluster.connect_with(&cluster.identity("other")), message);
    }
    cluster.assert_unharmed();
}

#[test]
fn a_handshake_that_is_cut_slow_or_too_old_leaves_nothing_behind() {
    let mut cluster = TestCluster::start("handshakes", &one_node());
    let mut slow = cluster.raw_connection(N1);
    let first_flight = slow.sealed(&[]);
    slow.stream().set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    std::thread::scope(|scope| {
        // A byte each second, until the node closes the connection.
        let is_open = |byte: &&u8| slow.stream().write(&[**byte]).is_ok() && slow.stream().read(&mut [0]).is_err();
        let sent = scope.spawn({
            let first_flight = &first_flight;
            move || first_flight.iter().take(30).take_while(is_open).count()
        });
        for length in 0..=first_flight.len() {
            send_and_close(&RawConnection::open(&cluster.address(N1)), &first_flight[..length]);
        }
        assert!(sent.join().unwrap() < 30);
    });
    // Only failed handshakes are counted, because the test's own clients complete some to refresh their maps.
    let failed = cluster.counter(N1, "handshakes_failed");
    let cuts = (1..500).step_by(23);
    for missing in cuts.clone() {
        let mut connection = cluster.raw_connection(N1);
        let mut socket = connection.stream().try_clone().unwrap();
        socket.write_all(&connection.sealed(&[])).unwrap();
        while connection.tls().is_handshaking() {
            assert!(connection.tls().read_tls(&mut socket).unwrap() > 0);
            connection.tls().process_new_packets().unwrap();
        }
        let second_flight = connection.sealed(&[]);
        send_and_close(&connection, &second_flight[..second_flight.len() - missing]);
    }
    // The extension `supported_versions`, changed from TLS 1.3 to 1.2.
    let mut tls12_hello = first_flight.clone();
    tls12_hello[first_flight.windows(7).position(|bytes| bytes == [0, 43, 0, 3, 2, 3, 4]).unwrap() + 6] = 3;
    assert_eq!(
        send_and_close(&RawConnection::open(&cluster.address(N1)), &tls12_hello),
        [21, 3, 3, 0, 2, 2, 70],
        "the alert protocol_version"
    );
    assert_eq!(cluster.counter(N1, "handshakes_failed"), failed + cuts.len() as u64 + 1);
    assert!(
        cluster.log(N1).matches("refused a connection").count() < first_flight.len() / 2,
        "the log is rate-limited"
    );
    cluster.assert_unharmed();
}

#[test]
fn damaged_records_end_the_connection_and_are_never_executed() {
    let mut cluster = TestCluster::start("records", &one_node());
    // Not `TestCluster::counter`, during which the test cluster's clients run, and may ask for the map.
    let mut observer = cluster.raw_client(N1);
    for at in 0..cluster.raw_client(N1).sealed(&ping(1)).len() {
        for is_cut in [false, true] {
            let mut connection = cluster.raw_client(N1);
            let mut record = connection.sealed(&ping(1));
            match at {
                _ if is_cut => record.truncate(at),
                // The type and version in the header are relics that TLS 1.3 does not use.
                0..3 => continue,
                _ => record[at] ^= 1 << (at % 8),
            }
            let before = observer.counter("requests");
            send_and_close(&connection, &record);
            assert_eq!(observer.counter("requests"), before + 1, "byte {at}: only the request for this counter");
        }
    }
    let mut connection = cluster.raw_client(N1);
    let record = connection.sealed(&ping(1));
    connection.stream().write_all(&record).unwrap();
    assert!(matches!(connection.receive(), Received::Answer(1, _)));
    connection.stream().write_all(&record).unwrap();
    assert!(matches!(connection.receive(), Received::Closed), "a replay");

    let mut connection = cluster.raw_client(N1);
    connection.tls().refresh_traffic_keys().unwrap();
    connection.send_bytes(&ping(1));
    assert!(matches!(connection.receive(), Received::Answer(1, _)), "one key update is normal");
    for _ in 0..1_000 {
        connection.tls().refresh_traffic_keys().unwrap();
    }
    connection.send_bytes(&ping(2));
    assert!(matches!(connection.receive(), Received::Closed), "a flood of key updates");
    cluster.assert_unharmed();
}

#[test]
fn frames_are_independent_of_records() {
    let mut cluster = TestCluster::secure("frames-in-records", &[]);
    let mut connection = cluster.raw_client(N1);
    for byte in &ping(7) {
        assert!(connection.send_bytes(&[*byte]));
    }
    assert!(matches!(connection.receive(), Received::Answer(7, _)));
    // Enough to fill the socket before the responses are read.
    const PINGS: u64 = 200_000;
    connection.send_bytes(&(0..PINGS).flat_map(ping).collect::<Vec<u8>>());
    wait_until("all are answered", || cluster.counter(N1, "responses") > PINGS);
    assert!((0..PINGS).all(|sent| matches!(connection.receive(), Received::Answer(answered, _) if answered == sent)));
    let batch: Vec<_> = (1..=8_000).map(|n| transfer(n, 20 + n % 2, 21 - n % 2, 1)).collect();
    assert!(cluster.block_on(cluster.client.transfers(&batch, None)).iter().all(|answer| answer.status.is_final()));
    cluster.assert_unharmed();
}

#[test]
fn a_client_with_an_identity_never_falls_back_to_plain() {
    let cluster = TestCluster::start("plain", &configuration(1, &[&[1], &[1]]));
    let scratch = ScratchDir::new("plain-identity");
    files::write(&scratch.0.join("a.pem"), &CompanyCa::new().issue(&["a.user.drachma"])).unwrap();
    assert_refused(cluster.connect_with(&scratch.0.join("a.pem")), "the node does not use TLS");
    assert_refused(cluster.connect_with(&scratch.0.join("b.pem")), "b.pem: cannot read it");
    scratch.file("secure.toml", &one_node());
    scratch.refused(
        &["node", "ping", "--config", "secure.toml", "--endpoints", &cluster.address(N1)],
        2,
        &["requires TLS"],
    );
}

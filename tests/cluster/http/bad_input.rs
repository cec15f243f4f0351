//! Malformed, huge and slow requests: each gets its problem, nothing moves, and no late heartbeat causes an election.

use std::io::Write;
use std::net::TcpStream;

use drachma_protocol::ids::Ballot;
use serde_json::json;

use super::api::{Api, Reply, leg, one};
use super::{checks, run, start};
use crate::support::{TestCluster, wait_until};

const PAYMENTS: &str = "/v1/transactions";

#[test]
fn bad_requests_get_their_problems_and_move_nothing() {
    let (mut cluster, api) = start("http-bad-input", &[1, 2, 3]);
    api.open(&[("alice", "100.00")]);
    let before = [1, 2].map(|group| {
        cluster.leader(group);
        ballot(&cluster, group)
    });
    // All bad payments share one key, which must stay free.
    let api = api.with("Idempotency-Key", "free");
    let body = one("alice", "bank", "1.00").to_string();
    // This request lacks its last byte, and times out while the other checks run.
    let mut slow = api.begin("POST", PAYMENTS, &format!("Content-Length: {}", body.len() + 1));
    slow.write_all(body.as_bytes()).unwrap();
    run(
        &cluster,
        &api,
        checks![
            malformed_bodies,
            a_fault_in_a_batch_names_its_payment,
            harmless_spellings_are_accepted,
            wrong_paths_and_headers,
            huge_bodies,
            one_token_takes_only_its_share
        ],
    );
    Reply::read(slow).assert_problem(408, "request_timeout");
    assert_eq!([1, 2].map(|group| ballot(&cluster, group)), before, "there was an election");

    assert_eq!(api.balance("alice"), "100.00");
    api.ask("POST", PAYMENTS, body).assert_status(201);
    cluster.assert_unharmed();
}

/// The highest ballot that a replica of the group has promised.
fn ballot(cluster: &TestCluster, group: u16) -> Option<Ballot> {
    cluster.nodes().into_iter().map(|node| cluster.replica(node, group).promise).max()
}

fn malformed_bodies(_: &TestCluster, api: &Api) {
    let good = one("alice", "bank", "1.00").to_string();
    for body in
        [&b""[..], &good.as_bytes()[..good.len() - 1], b"{\"reference\":\"\xff\"}", format!("{good}x").as_bytes()]
    {
        api.ask("POST", PAYMENTS, body).assert_problem(400, "malformed_json");
    }
    let with = |name: &str, value| json!({"transfers": [leg("alice", "bank", "1.00")], name: value}).to_string();
    for (body, pointer) in [
        ("{}".to_owned(), "#/transfers"),
        (good.replace("\"amount\"", "\"amount\":\"99.00\",\"amount\""), "#/transfers/0"),
        (good.replace("alice", "<b>"), "#/transfers/0/from"),
        (with("hold", json!(null)), "#/hold"),
        (with("holds", json!({})), "#/holds"),
        (with("metadata", json!({"a": "b".repeat(4096)})), "#/metadata"),
        (with("metadata", json!({"a": {"b": "c"}})), "#/metadata/a"),
        (with("reference", json!("r".repeat(256))), "#/reference"),
        (with("effective_at", json!("yesterday")), "#/effective_at"),
        (with("writes", json!([{"key": "k", "put": "v".repeat(256 * 1024 + 1)}])), "#/writes/0"),
        (json!({"transfers": vec![leg("alice", "bank", "0.01"); 101]}).to_string(), "#/transfers"),
    ] {
        api.ask("POST", PAYMENTS, body)
            .assert_problem(400, "invalid_request")
            .has(json!({"pointer": pointer, "id": "free"}));
    }
    api.ask("POST", PAYMENTS, good.replace("1.00", &format!("{}.00", u128::MAX))).assert_problem(400, "invalid_amount");
    api.ask("POST", PAYMENTS, good.replace("EUR", "XXX"))
        .assert_problem(404, "no_such_ledger")
        .has(json!({"pointer": "#/transfers/0/ledger"}));
}

fn a_fault_in_a_batch_names_its_payment(_: &TestCluster, api: &Api) {
    let good = json!({"id": "free", "transfers": [leg("alice", "bank", "1.00")]});
    for (member, pointer) in [
        (&br#""reference":"half of \ud83d""#[..], "reference"),
        (b"\"metadata\":{\"memo\":\"Latin-1: \xe4\"}", "metadata/memo"),
        (br#""reference":"""#, "reference"),
        (br#""transfers":[{"amount":1}]"#, "transfers/0/amount"),
        (br#""holds":{}"#, "holds"),
        (br#""conditions":[{}]"#, "conditions/0"),
    ] {
        let start = format!("{{\"transactions\":[{good},{{");
        let body = [start.as_bytes(), member, br#","id":"payout-2"},{"id":"c"}]}"#].concat();
        let problem = json!({"id": "payout-2", "pointer": format!("#/transactions/1/{pointer}")});
        api.ask("POST", "/v1/batch", body).assert_status(400).has(problem).assert_contains("because of payout-2");
    }
}

/// What HTTP libraries and generated clients send by default.
fn harmless_spellings_are_accepted(_: &TestCluster, api: &Api) {
    let path = "/v1/ledgers/EUR/accounts/alice";
    let body = r#"{"closed":false}"#;
    api.ask("PATCH", path, format!("\u{feff}{body}")).assert_status(200);
    for (header, value) in [
        ("Content-Encoding", "identity"),
        ("Content-Encoding", "Identity, "),
        ("Content-Type", "Application/JSON ; charset=utf-8"),
        ("Content-Type", "application/merge-patch+json"),
    ] {
        api.with(header, value).ask("PATCH", path, body).assert_status(200);
    }
    api.with("Content-Encoding", "identity, gzip").ask("PATCH", path, body).assert_status(415);
    for absent in ["null\n", "\u{feff}"] {
        api.ask("PUT", path, absent).assert_status(200);
        api.ask("POST", "/v1/transactions/open:alice/reverse", absent).assert_status(400);
        api.without("Content-Type").ask("POST", "/v1/transactions/open:alice/reverse", absent).assert_status(415);
    }
    for at in ["2020-01-01T02:00:00.000000%2B0200", "2020-01-01T02:00+02:00", "2020-01-01%2000:00:00Z"] {
        api.get(&format!("{path}?at={at}")).assert_status(200).has(json!({"at": "2020-01-01T00:00:00.000000Z"}));
    }
}

fn wrong_paths_and_headers(_: &TestCluster, api: &Api) {
    let body = one("alice", "bank", "1.00");
    api.without("Idempotency-Key").post(PAYMENTS, body.clone()).assert_problem(400, "idempotency_key_required");
    api.with("idempotency-key", "second").post(PAYMENTS, body.clone()).assert_problem(400, "invalid_request");
    api.with("Content-Encoding", "gzip").post(PAYMENTS, body.clone()).assert_problem(415, "unsupported_media_type");
    api.post("/v1/transactions?dry_run=true", body.clone())
        .assert_problem(400, "invalid_request")
        .has(json!({"parameter": "dry_run"}));
    api.post("/v1/transaction", body.clone()).assert_problem(404, "not_found");
    api.post("/v1/session", json!({"code": ""})).assert_problem(404, "not_found");
    assert!(api.put(PAYMENTS, body.clone()).assert_problem(405, "method_not_allowed").header("allow").contains("POST"));
    for token in ["", "drm_", "drm_ä", &format!("drm_{:064}", 7)] {
        api.as_user(token).post(PAYMENTS, body.clone()).assert_problem(401, "unauthenticated");
    }
    for query in [
        "limit=0",
        "limit=1001",
        "cursor=00ff00ff00ff",
        "since=2026-11-01T10:00",
        "order=up",
        "limit=1&limit=2",
        "name=b",
    ] {
        api.get(&format!("/v1/ledgers/EUR/accounts/alice/entries?{query}")).assert_problem(400, "invalid_request");
    }
    api.get("/v1/ledgers/0978").assert_problem(400, "invalid_request");
    api.transaction("%ff").assert_problem(400, "invalid_request");

    // A refusal leaves the connection usable.
    let mut stream = api.without("Connection").as_user("wrong").send("POST", PAYMENTS, body.to_string());
    Reply::read(&stream).assert_status(401);
    stream.write_all(b"GET /v1/health HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    Reply::read(stream).assert_status(200);
}

/// To all nodes, so that the leaders get them too.
fn huge_bodies(_: &TestCluster, api: &Api) {
    api.race(3, |api, _| huge_bodies_to_one_node(api));
}

fn huge_bodies_to_one_node(api: &Api) -> Reply {
    let padded = |bytes: usize| format!("{{{}}}", " ".repeat(bytes - 2));
    api.ask("POST", "/v1/reads", padded(1 << 20)).assert_status(200);
    api.ask("POST", "/v1/reads", padded((1 << 20) + 1)).assert_problem(413, "too_large");
    api.ask("POST", "/v1/batch", padded(4 << 20)).assert_problem(400, "invalid_request");
    Reply::read(api.begin("POST", "/v1/batch", "Content-Length: 99999999999")).assert_problem(413, "too_large");
    let mut endless = api.begin("POST", PAYMENTS, "Transfer-Encoding: chunked");
    let _ = endless.write_all(format!("200000\r\n{}", padded((1 << 20) + 1)).as_bytes());
    Reply::read(endless).assert_problem(413, "too_large");
    api.ask("POST", PAYMENTS, format!("{{\"metadata\":{}", "[".repeat(500_000))).assert_status(400)
}

fn one_token_takes_only_its_share(cluster: &TestCluster, api: &Api) {
    let [greedy] = cluster.tokens(["greedy --role poster"]).map(|token| api.as_user(&token));
    let stall = || {
        let mut stream = greedy.begin("POST", "/v1/batch", &format!("Content-Length: {}", 4 << 20));
        let _ = stream.write_all(&vec![b' '; 3 << 20]);
        stream
    };
    // Each is charged 48 MiB of the token's 128 MiB, so one of the three is refused.
    let streams: Vec<TcpStream> = (0..3).map(|_| stall()).collect();
    for stream in &streams {
        stream.set_nonblocking(true).unwrap();
    }
    let answered = || streams.iter().find(|stream| stream.peek(&mut [0]).is_ok());
    wait_until("a request is refused", || answered().is_some());
    let refused = answered().unwrap();
    refused.set_nonblocking(false).unwrap();
    Reply::read(refused).assert_problem(429, "overloaded");
    api.get("/v1/ledgers/EUR").assert_status(200);
}

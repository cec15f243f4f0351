//! The API while a group has no quorum, and after all nodes have crashed.

use std::time::{Duration, Instant};

use drachma_protocol::ids::NodeId;
use serde_json::json;

use super::api::{Api, Reply, leg, one};
use super::start;
use crate::support::{TestCluster, configuration, wait_until};

#[test]
fn without_a_quorum_nothing_is_final_and_nothing_is_forgotten() {
    let (mut cluster, api) = start("http-failures", &[1, 2, 3]);
    api.open(&[("alice", "100.00")]);
    let [unused] = cluster.tokens(["watcher --role operator"]);
    let first = api.pay("before", &one("alice", "bank", "1.00")).assert_status(201);
    copies_of_a_running_request_wait(&mut cluster, &api);
    let now = api.get("/v1/changes?from=now").assert_status(200).json["cursor"].as_str().unwrap().to_owned();
    let poll = api.send("GET", &format!("/v1/changes?from={now}"), "");
    cluster.local.kill_all(&[NodeId(2), NodeId(3)]).unwrap();
    a_node_that_is_cut_off_shows_nothing_as_current(&api, &now);
    Reply::read(poll).assert_problem(503, "unavailable");
    an_isolated_node_does_not_hold_a_payment(&api);
    the_console_needs_no_quorum(&api.as_user(&unused));
    a_request_is_charged_for_what_it_will_read(&api);
    a_503_is_not_stored_and_outcomes_survive_a_crash(&mut cluster, &api, &first);
}

#[test]
fn only_the_payments_that_need_a_group_that_is_down_fail_fast() {
    let mut cluster = TestCluster::with_http("http-fail-fast", &configuration(2, &[&[1], &[2]]));
    let api = Api::new(&cluster);
    api.put("/v1/ledgers/EUR", json!({"number": 978, "scale": 2})).assert_status(201);
    // Their names and accounts are spread over both groups.
    let payments = |round: &str| {
        let payment = |index| {
            let [from, to] = ["from", "to"].map(|side| format!("{side}{index}"));
            let create = [&from, &to].map(|name| json!({"ledger": "EUR", "name": name, "rule": "none"}));
            json!({"id": format!("{round}{index}"), "create": create, "transfers": [leg(&from, &to, "1.00")]})
        };
        json!({"transactions": (0..64).map(payment).collect::<Vec<_>>()})
    };
    api.post("/v1/batch", payments("before")).assert_status(200).has(json!({"committed": 64}));
    cluster.local.kill_all(&[NodeId(2)]).unwrap();
    wait_until("the group counts as down", || {
        api.with("Prefer", "wait=1, fail-fast").get("/v1/ledgers/EUR/accounts").header("preference-applied")
            == "fail-fast"
    });

    let impatient = api.with("Prefer", "wait=30, fail-fast");
    let sent = Instant::now();
    let batch = impatient.post("/v1/batch", payments("during")).assert_status(200).json;
    assert!(sent.elapsed() < Duration::from_secs(20));
    let results = batch["results"].as_array().unwrap();
    for status in [201, 503] {
        let index = results.iter().position(|result| result["status"] == status).expect("both kinds occur");
        let mut body = payments("during")["transactions"][index].take();
        let name = body.as_object_mut().unwrap().remove("id").unwrap();
        let reply = impatient.pay(name.as_str().unwrap(), &body);
        assert_eq!(reply.header("preference-applied") == "fail-fast", status == 503, "{}", reply.text);
    }
}

fn copies_of_a_running_request_wait(cluster: &mut TestCluster, api: &Api) {
    api.open(&[("bob", "0.00")]);
    let others = [NodeId(2), NodeId(3)];
    let body = one("bank", "bob", "1.00");
    for node in &others {
        cluster.local.pause(*node).unwrap();
    }
    let copies = [(); 3].map(|()| api.with("Idempotency-Key", "h1").send("POST", "/v1/transactions", body.to_string()));
    // When this fourth copy times out, the node has had the other three for at least a second.
    api.with("Prefer", "wait=1").pay("h1", &body).assert_problem(503, "unavailable");
    for copy in &copies {
        copy.set_nonblocking(true).unwrap();
        assert!(copy.peek(&mut [0]).is_err(), "a copy was answered before the outcome");
        copy.set_nonblocking(false).unwrap();
    }
    for node in &others {
        cluster.local.resume(*node).unwrap();
    }
    let replies = copies.map(|copy| Reply::read(copy).assert_status(201));
    assert!(replies.iter().all(|reply| reply.text == replies[0].text));
    assert_eq!(api.balance("bob"), "1.00");
}

/// The node cannot tell whether the others are down, or commit without it.
fn a_node_that_is_cut_off_shows_nothing_as_current(api: &Api, cursor: &str) {
    let hasty = api.with("Prefer", "wait=1");
    let changes = format!("changes?from={cursor}");
    let account = ["", "?at=2020-01-01T00:00:00Z", "/entries", "/holds"]
        .map(|suffix| format!("ledgers/EUR/accounts/alice{suffix}"));
    let others = [
        "ledgers",
        "ledgers/GBP",
        "ledgers/EUR/accounts",
        "ledgers/EUR/accounts/nobody",
        "transactions/before",
        "transactions/none",
        "transactions?reference=a&limit=1",
        "changes?from=now",
        &changes,
    ];
    let paths = account.iter().map(String::as_str).chain(others);
    let mut sent: Vec<_> = paths.map(|path| hasty.send("GET", &format!("/v1/{path}"), "")).collect();
    sent.push(hasty.send("POST", "/v1/reads", json!({"keys": [{"key": "k"}]}).to_string()));
    for stream in sent {
        drop(Reply::read(stream).assert_problem(503, "unavailable"));
    }
    wait_until("the check for load balancers fails", || Reply::read(api.send("GET", "/v1/health", "")).status == 503);
}

fn an_isolated_node_does_not_hold_a_payment(api: &Api) {
    let sent = Instant::now();
    let patient = api.with("Prefer", "wait=30").with("Idempotency-Key", "held");
    let payment = patient.send("POST", "/v1/transactions", one("bank", "bob", "1.00").to_string());
    Reply::read(payment).assert_problem(503, "unavailable");
    assert!(sent.elapsed() < Duration::from_secs(20));
}

fn the_console_needs_no_quorum(api: &Api) {
    api.get("/v1/whoami").assert_status(200).has(json!({"user": "watcher"}));
    api.without("Authorization").get("/").assert_status(200);
    wait_until("the report shows the outage", || {
        let report = api.get("/v1/cluster").assert_status(200).json;
        let states: Vec<bool> = report["nodes"].as_array().unwrap().iter().map(|node| node["state"] == "up").collect();
        states == [true, false, false]
            && report["groups"].as_array().unwrap().iter().all(|group| group["outage"].is_string())
    });
}

fn a_request_is_charged_for_what_it_will_read(api: &Api) {
    // Each waits, and is charged over 8 MiB of an operator's 144 MiB: half of the budget and its reserve.
    let searches =
        [(); 18].map(|()| api.with("Prefer", "wait=5").send("GET", "/v1/transactions?reference=a&limit=128", ""));
    for stream in &searches {
        stream.set_nonblocking(true).unwrap();
    }
    let answered = || searches.iter().find(|stream| stream.peek(&mut [0]).is_ok());
    wait_until("a search is refused", || answered().is_some());
    let refused = answered().unwrap();
    refused.set_nonblocking(false).unwrap();
    Reply::read(refused).assert_problem(429, "overloaded");
}

fn a_503_is_not_stored_and_outcomes_survive_a_crash(cluster: &mut TestCluster, api: &Api, before: &Reply) {
    let hasty = api.with("Prefer", "wait=1");
    let body = one("alice", "bank", "10.00");
    hasty.pay("during", &body).assert_problem(503, "unavailable").has(json!({"id": "during"}));
    hasty.cancel("other").assert_problem(503, "unavailable");
    let october = json!({"before": "2020-11-01T00:00:00Z"});
    hasty
        .post("/v1/ledgers/EUR/close-period", october)
        .assert_problem(503, "unavailable")
        .assert_contains("may reject late transfers");
    // Never a partial list, and never "not found".
    hasty.get("/v1/ledgers/EUR/accounts").assert_problem(503, "unavailable");
    hasty.transaction("before").assert_problem(503, "unavailable");
    let batch = json!({"transactions": [{"id": "during", "transfers": body["transfers"]}]});
    hasty.post("/v1/batch", batch).assert_status(200).has(json!({"unknown": 1, "results": [{"status": 503}]}));

    cluster.local.kill(NodeId(1)).unwrap();
    cluster.start_all();
    wait_until("the payment gets its outcome", || api.pay("during", &body).status != 503);
    api.pay("during", &body).assert_status(201);
    api.pay("before", &one("alice", "bank", "1.00")).assert_replays(before);
    assert_eq!(api.balance("alice"), "89.00");
    api.get("/v1/health").assert_status(200);
}

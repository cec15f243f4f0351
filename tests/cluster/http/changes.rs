//! The change stream over HTTP: `GET /v1/changes`.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;

use drachma::local::data;
use drachma_client::{ChangeCursor, ClusterId, NodeId, Timestamp};
use serde_json::{Value, json};

use super::api::{Api, Reply, assert_has, leg, one};
use super::events::{events_have_names_and_decimals, events_keep_to_the_rights};
use super::{checks, run, start_with};
use crate::members::{copy_all, put_back};
use crate::support::{TestCluster, configuration, text, wait_until};

#[test]
fn the_change_stream_is_read_in_pages() {
    let (mut cluster, api) = start_with("http-changes", &[1], "[limits]\nkey_change_bytes = 65536\n");
    api.open(&[("alice", "100.00")]);
    run(
        &cluster,
        &api,
        checks![
            every_change_has_its_type,
            a_long_poll_ends_with_a_change_and_advances_without_one,
            a_tenant_sees_nothing_of_the_others,
            a_wrong_cursor_or_filter_is_refused,
            dropped_changes_of_keys_are_reported,
            a_flood_of_key_changes_costs_no_other_tenant_its_stream_or_its_restore_point,
            a_token_holds_many_polls_and_each_gets_its_own_change,
            the_trial_balances_of_one_token_do_not_delay_those_of_another,
            events_have_names_and_decimals,
            events_keep_to_the_rights,
        ],
    );
    cursors_of_lost_changes_are_refused(&mut cluster, &api);
    idle_polls_end_with_their_cursors_when_the_node_stops(&mut cluster, &api);
}

/// Copies the disk of a node, and returns a function that sets it back to the copy.
pub(super) fn copy_disk(cluster: &mut TestCluster, node: NodeId) -> impl FnOnce(&mut TestCluster) + use<> {
    let directory = data::directory(cluster.local.data(), node);
    let copy = directory.with_extension("copy");
    cluster.local.stop_all().unwrap();
    copy_all(&directory, &copy);
    cluster.start_all();
    move |cluster| {
        cluster.local.stop_all().unwrap();
        put_back(cluster, node, &copy);
        cluster.start_all();
    }
}

fn cursors_of_lost_changes_are_refused(cluster: &mut TestCluster, api: &Api) {
    let [tenant] = cluster.tokens(["yen --role reader --ledgers 392 --names all"]).map(|token| api.as_user(&token));
    let before = now(api);
    let body = one("bank", "alice", "5.00");
    api.pay("kept", &body).assert_status(201);
    // Cursors of every kind just after the named payment: of a page, of the payment, of two pages that omit it, and
    // `now`.
    let cursors = |name: &str| {
        let page = get(api, &format!("from={before}")).assert_status(200).json;
        let own =
            page["transactions"].as_array().unwrap().iter().find(|transaction| transaction["name"] == name).unwrap();
        let unselected = [(api, "code=999"), (&tenant, "keys=")];
        let [filtered, hidden] =
            unselected.map(|(api, query)| cursor(&get(api, &format!("from={before}&{query}")).json));
        [cursor(&page), cursor(own), filtered, hidden, now(api)]
    };
    let kept = cursors("kept");
    let set_back = copy_disk(cluster, NodeId(1));
    api.pay("lost", &body).assert_status(201);
    let lost = cursors("lost");
    let event = || api.get(&format!("/v1/events?from={}", kept[0])).assert_status(200).json["data"][0].clone();
    let first = event();
    let mut follower = cluster.spawn(&format!("changes --from {} --follow", kept[0]));
    let mut followed = BufReader::new(follower.stdout.take().unwrap()).lines();
    assert!(followed.next().unwrap().unwrap().contains("\"lost\""));

    set_back(cluster);
    // First the cluster is behind the cursors, and then beyond them, with the same payment.
    for _ in 0..2 {
        for (from, api) in lost.iter().flat_map(|from| [(from, api), (from, &tenant)]) {
            api.get(&format!("/v1/changes?from={from}")).assert_problem(409, "cursor_diverged");
            get(api, &format!("from={from}")).assert_problem(409, "cursor_diverged");
        }
        api.pay("lost", &body).assert_status(201);
    }
    api.get(&format!("/v1/events?from={}", lost[0])).assert_problem(409, "cursor_diverged");
    a_payment_that_is_sent_again_keeps_its_event(&first, &event());
    assert!(followed.next().is_none(), "a reader that kept running must not get the payment twice");
    let output = follower.wait_with_output().unwrap();
    assert!(output.status.code() == Some(2) && text(&output.stderr).contains("old disks"), "{output:?}");
    for line in
        [format!("changes --from {}", lost[0]), format!("ledger trial-balance --ledger EUR --cursor {}", lost[0])]
    {
        cluster.assert_cli(2, &line, "old disks");
    }
    cluster.run_cli(0, "backup again --create");
    for command in ["changes --backup again --from", "backup restore again --prepare again.toml --cursor"] {
        cluster.assert_cli(2, &format!("{command} {}", lost[0]), "old disks");
    }

    // Cursors from before the loss stay valid, also after a move.
    cluster.run_cli(0, "shard move s0 g2");
    for from in kept {
        assert_eq!(names(&read(api, &from, "limit=10")), ["lost"]);
        assert!(read(&tenant, &from, "limit=10").is_empty());
    }
}

fn a_payment_that_is_sent_again_keeps_its_event(first: &Value, second: &Value) {
    assert_has(second, &json!({"id": first["id"], "data": {"id": "lost"}}));
    assert_ne!(second["cursor"], first["cursor"]);
}

#[test]
fn an_unreadable_transaction_is_reported_and_can_be_skipped() {
    let mut cluster = TestCluster::with_http("http-unreadable", &configuration(2, &[&[1], &[2]]));
    let api = Api::new(&cluster);
    let [tenant] = cluster.tokens(["one --role reader --ledgers 1 --names all"]).map(|token| api.as_user(&token));
    let from = now(&api);
    let set_back = copy_disk(&mut cluster, NodeId(2));
    for (id, credit) in [(1, 2), (2, 1001), (3, 3)] {
        cluster.run_cli(0, &format!("transfer 1 {credit} 1 --id {id}"));
    }
    // The second transfer loses its credit side.
    set_back(&mut cluster);
    let credits =
        |all: &[Value]| json!(all.iter().map(|transaction| &transaction["changes"][0]["credit"]).collect::<Vec<_>>());
    let page = get(&tenant, &format!("from={from}")).assert_status(200).has(json!({"has_more": true})).json;
    assert_eq!(credits(page["transactions"].as_array().unwrap()), json!(["2"]));
    let problem = get(&tenant, &format!("from={}", cursor(&page))).assert_problem(409, "unreadable_change").json;
    assert!(text(&cluster.cli(&["cluster", "health"]).stdout).contains("unreadable_change"));

    let after = problem["detail"].as_str().unwrap().split_once("continue from ").unwrap().1.split('.').next().unwrap();
    cluster.assert_cli(1, &format!("changes --from {from}"), after);
    for api in [&api, &tenant] {
        assert_eq!(credits(&read(api, after, "limit=10")), json!(["3"]));
    }
}

#[test]
fn a_cursor_beyond_the_restored_cut_is_refused() {
    let old = TestCluster::with_http("http-ancestor", &configuration(1, &[&[1], &[1]]));
    old.run_cli(0, "backup saved --create");
    old.scratch.file("shape.toml", &configuration(1, &[&[1], &[1]]));
    old.scratch.run_line(0, "--config shape.toml backup restore saved --prepare new.toml");
    let prepared = std::fs::read_to_string(old.scratch.path("new.toml")).unwrap();
    let cluster = TestCluster::restored_with_http("http-diverged", &prepared, &old.scratch.path("saved"));
    let source = cluster.local.settings().restore_source().unwrap();
    let [cut, beyond] = [0, 1].map(|later| ChangeCursor::before(source.cluster, Timestamp(source.cut.0 + later)));
    let resumed = ChangeCursor { cluster: cluster.client.cluster(), ..cut };
    Api::new(&cluster)
        .get(&format!("/v1/changes?from={beyond}"))
        .assert_problem(409, "cursor_diverged")
        .assert_contains(&resumed.to_string());
}

/// Sends long polls, and returns when they are all idle. A further large request shows that: it only gets its turn to
/// read after the polls have given up theirs.
fn idle_polls(api: &Api, queries: &[&str]) -> Vec<TcpStream> {
    let from = now(api);
    let polls: Vec<_> =
        queries.iter().map(|query| api.send("GET", &format!("/v1/changes?from={from}&{query}"), "")).collect();
    api.with("Prefer", "wait=1").get("/v1/whoami").assert_status(200);
    wait_until("a request gets its turn", || get(api, &format!("from={from}&limit=10000")).status == 200);
    polls
}

fn a_token_holds_many_polls_and_each_gets_its_own_change(cluster: &TestCluster, api: &Api) {
    let [reader] = cluster.tokens(["polls --role reader --keys all"]).map(|token| api.as_user(&token));
    api.open(&[("paid", "0.00"), ("poor", "0.00"), ("held", "0.00")]);
    let hold = json!({"transfers": [leg("bank", "held", "1.00")], "hold": {"seconds": 600}});
    let cases = [
        ("ledger=EUR&account=paid", one("bank", "paid", "1.00")),
        ("ledger=EUR&account=poor", one("poor", "bank", "1.00")),
        ("ledger=EUR&account=held", hold),
        (
            "code=7",
            json!({"transfers": [{"ledger": "EUR", "from": "bank", "to": "paid", "amount": "1.00", "code": 7}]}),
        ),
        ("code=8", json!({"create": [{"ledger": "EUR", "name": "new", "code": 8}]})),
        ("code=999&keys=poll/", json!({"writes": [{"key": "poll/1", "put": "v"}]})),
        ("ledger=JPY", json!({"create": [{"ledger": "JPY", "name": "new"}]})),
    ];
    // Each of these would take a quarter of the token's memory while it reads.
    let quiet = idle_polls(&reader, &["code=9&limit=10000"; 40]);
    let polls = idle_polls(&reader, &cases.each_ref().map(|(query, _)| *query));
    for (number, (poll, (_, body))) in polls.into_iter().zip(&cases).enumerate() {
        let name = format!("poll:{number}");
        api.pay(&name, body);
        Reply::read(poll).assert_status(200).has(json!({"transactions": [{"name": name}]}));
    }
    reader.get("/v1/ledgers/EUR/accounts/paid/entries").assert_status(200);
    api.pay("poll:last", &json!({"create": [{"ledger": "EUR", "name": "last", "code": 9}]})).assert_status(201);
    for poll in quiet {
        drop(Reply::read(poll).assert_status(200).has(json!({"transactions": [{"name": "poll:last"}]})));
    }
}

fn idle_polls_end_with_their_cursors_when_the_node_stops(cluster: &mut TestCluster, api: &Api) {
    let from = now(api);
    let polls = idle_polls(api, &["code=999"; 200]);
    // Small polls read side by side, and one that is still in its first read has no cursor. This one outlasts those
    // reads.
    api.with("Prefer", "wait=1").get(&format!("/v1/changes?from={from}&code=999")).assert_status(200);
    cluster.local.stop_all().unwrap();
    let ended = json!({"transactions": [], "cursor": from, "has_more": true});
    for poll in polls {
        drop(Reply::read(poll).assert_status(200).has(ended.clone()));
    }
}

fn the_trial_balances_of_one_token_do_not_delay_those_of_another(cluster: &TestCluster, api: &Api) {
    let [greedy] =
        cluster.tokens(["greedy --role reader --ledgers 392 --names greedy"]).map(|token| api.as_user(&token));
    let sums: Vec<_> = (0..200).map(|_| greedy.send("GET", "/v1/ledgers/JPY/trial-balance", "")).collect();
    for stream in &sums {
        stream.set_nonblocking(true).unwrap();
    }
    let answered = || sums.iter().filter(|stream| stream.peek(&mut [0]).is_ok()).count();
    wait_until("the queue moves", || answered() > 0);
    api.get("/v1/ledgers/EUR/trial-balance").assert_status(200);
    assert!(answered() < 100, "it has waited for {} others", answered());
}

/// A request that is no long poll.
fn get(api: &Api, query: &str) -> Reply {
    Reply::read(api.without("Prefer").send("GET", &format!("/v1/changes?{query}"), ""))
}

fn cursor(page: &Value) -> String {
    page["cursor"].as_str().unwrap().to_owned()
}

pub(super) fn now(api: &Api) -> String {
    cursor(&get(api, "from=now").assert_status(200).has(json!({"has_more": false})).json)
}

/// The transactions of all pages.
fn read(api: &Api, from: &str, query: &str) -> Vec<Value> {
    let mut transactions = Vec::new();
    let mut from = from.to_owned();
    loop {
        let page = get(api, &format!("from={from}&{query}")).assert_status(200).json;
        transactions.extend_from_slice(page["transactions"].as_array().unwrap());
        if page["has_more"] == false {
            return transactions;
        }
        from = cursor(&page);
    }
}

fn names(transactions: &[Value]) -> Vec<&str> {
    transactions.iter().filter_map(|transaction| transaction["name"].as_str()).collect()
}

fn every_change_has_its_type(_: &TestCluster, api: &Api) {
    let from = now(api);
    api.put("/v1/ledgers/USD", json!({"number": 840, "scale": 2})).assert_status(201);
    api.open(&[("bob", "5.00")]);
    api.pay("hold", &json!({"transfers": [leg("bob", "bank", "3.00")], "hold": {"seconds": 600}})).assert_status(201);
    api.follow("capture", "hold/capture", json!({"amounts": ["2.00"]})).assert_status(201);
    api.pay("much", &one("bob", "bank", "9.00")).assert_status(402);
    api.pay("put", &json!({"writes": [{"key": "k/1", "put": "v"}]})).assert_status(201);
    api.pay("delete", &json!({"writes": [{"key": "k/1", "delete": true}]})).assert_status(201);

    let all = read(api, &from, "keys=");
    let bob = api.account("bob")["number"].clone();
    let expected = json!([
        {"changes": [{"type": "ledger_defined", "ledger": 840, "ledger_name": "USD", "scale": 2}]},
        {"name": "open:bob", "changes": [
            {"type": "account_created", "account": bob, "account_name": "bob", "ledger": 978},
            {"type": "transfer_posted", "credit": bob, "amount": "500", "ledger": 978},
        ]},
        {"name": "hold", "changes": [{"type": "hold_begun", "debit": bob, "amount": "300", "posted": null}]},
        {"name": "capture", "changes": [
            {"type": "hold_posted", "amount": "300", "posted": "200"},
            {"type": "transfer_posted", "debit": bob, "amount": "200"},
        ]},
        {"name": "much", "changes": [{"type": "rejected", "reason": "exceeds_credits"}]},
        {"name": "put", "changes": [{"type": "key_set", "key": "ay8x", "value": "dg=="}]},
        {"name": "delete", "changes": [{"type": "key_deleted", "key": "ay8x", "value": null}]},
    ]);
    assert_has(&json!(all), &expected);
    assert_eq!(read(api, &from, "keys=&limit=2"), all);
    assert_eq!(read(api, &cursor(&all[2]), "keys="), all[3..]);
    assert!(read(api, "start", "keys=&limit=700").ends_with(&all));
    assert_eq!(names(&read(api, &from, "ledger=EUR&account=bob")), ["open:bob", "hold", "capture", "much"]);
    assert_eq!(names(&read(api, &from, "code=999&keys=k/")), ["put", "delete"]);
}

fn a_long_poll_ends_with_a_change_and_advances_without_one(_: &TestCluster, api: &Api) {
    let from = now(api);
    let poll = api.send("GET", &format!("/v1/changes?from={from}"), "");
    // Only one group has a part in this, and the other stays quiet.
    api.cancel("b8").assert_status(200);
    Reply::read(poll).assert_status(200).has(json!({"transactions": [{"name": "b8"}]}));
    let nothing = api.with("Prefer", "wait=1").get(&format!("/v1/changes?from={from}&code=999"));
    let next = cursor(&nothing.assert_status(200).has(json!({"transactions": [], "has_more": false})).json);
    assert!(next > from && read(api, &next, "limit=1").is_empty());
}

fn a_tenant_sees_nothing_of_the_others(cluster: &TestCluster, api: &Api) {
    let users = ["shop --role poster --ledgers 978 --names shop", "rival --role poster --ledgers 392 --names rival"];
    let [shop, rival] = cluster.tokens(users).map(|token| api.as_user(&token));
    let from = now(api);
    shop.pay("shop:1", &one("alice", "bank", "1.00")).assert_status(201);
    shop.pay("shop:2", &one("alice", "bank", "999.00")).assert_status(402);
    shop.cancel("shop:3").assert_status(200);
    api.pay("b26", &json!({"writes": [{"key": "secret", "put": "1"}]})).assert_status(201);

    assert_eq!(names(&read(&shop, &from, "keys=")), ["shop:1", "shop:2", "shop:3"]);
    assert_eq!(read(&shop, &from, "keys=")[0]["by"], Value::Null);
    assert_eq!(read(api, &from, "keys=")[0]["by"], "shop");
    assert_eq!(json!(read(&rival, &from, "keys=")), json!([]));
    let seen = read(&rival, "start", "keys=");
    let mut changes = seen.iter().flat_map(|transaction| transaction["changes"].as_array().unwrap());
    assert!(!seen.is_empty() && changes.all(|change| change["ledger"] == 392), "{seen:?}");
}

fn a_wrong_cursor_or_filter_is_refused(_: &TestCluster, api: &Api) {
    let own = now(api);
    let foreign = ChangeCursor::start(ClusterId(7));
    get(api, &format!("from={foreign}")).assert_problem(400, "invalid_request").assert_contains("another cluster");
    for (name, value) in [("from", &own[..48]), ("limit", "0"), ("account", "alice"), ("code", "65536")] {
        get(api, &format!("{name}={value}")).assert_problem(400, "invalid_request").has(json!({"parameter": name}));
    }
    // A cursor that lacks its last digit is well-formed, but names another transaction.
    get(api, &format!("from={}", &own[..own.len() - 1])).assert_problem(409, "cursor_diverged");
    // Forged ones: a transaction that never was, and a time that has not come.
    let forged = |timestamp| ChangeCursor { timestamp: Timestamp(timestamp), ..own.parse().unwrap() };
    for timestamp in [7, 1 << 62, u64::MAX] {
        api.get(&format!("/v1/changes?from={}", forged(timestamp))).assert_problem(409, "cursor_diverged");
    }
    api.get(&format!("/v1/changes?from={}", ChangeCursor { txn: None, ..forged(u64::MAX) }))
        .assert_problem(400, "invalid_request");
    get(api, "ledger=GBP").assert_problem(404, "no_such_ledger");
}

fn dropped_changes_of_keys_are_reported(cluster: &TestCluster, api: &Api) {
    let from = now(api);
    for round in 0..4 {
        let put = json!({"key": "b9", "put": round.to_string().repeat(30_000)});
        api.pay(&format!("b9:{round}"), &json!({"transfers": [leg("bank", "alice", "1.00")], "writes": [put]}))
            .assert_status(201);
    }
    get(api, &format!("from={from}&keys=")).assert_problem(410, "keys_trimmed");
    cluster.assert_cli(1, &format!("changes --from {from} --keys b"), "keys_trimmed");
    assert_eq!(names(&read(api, &from, "limit=10")), ["b9:0", "b9:1", "b9:2", "b9:3"]);
    assert!(read(api, &now(api), "keys=").is_empty());
}

fn a_flood_of_key_changes_costs_no_other_tenant_its_stream_or_its_restore_point(cluster: &TestCluster, api: &Api) {
    let users = ["good --role poster --names good --keys good", "evil --role poster --names evil --keys evil"];
    let [good, evil] = cluster.tokens(users).map(|token| api.as_user(&token));
    cluster.run_cli(0, "backup b --create");
    let from = now(api);
    good.pay("good:1", &json!({"writes": [{"key": "good/order", "put": "paid"}]})).assert_status(201);
    for (round, text) in ["x".repeat(30_000).as_str(), "x", "x", "x"].into_iter().enumerate() {
        evil.pay(&format!("evil:{round}"), &json!({"writes": [{"key": "evil/1", "append": text}]})).assert_status(201);
    }
    good.pay("good:2", &one("bank", "alice", "1.00")).assert_status(201);
    get(&evil, &format!("from={from}&keys=")).assert_problem(410, "keys_trimmed");
    assert_eq!(names(&read(&good, &from, "keys=&code=999")), ["good:1"]);

    cluster.run_cli(0, "backup b");
    cluster.assert_cli(0, &format!("changes --backup b --from {from} --keys good/"), "key_set");
    cluster.assert_cli(2, "backup restore b --before good:2 --prepare new.toml", "lacks the keys of `evil`");
    cluster.run_cli(0, "backup restore b --before good:2 --prepare new.toml --into restored --without-lost-keys");
    cluster.scratch.assert_line(0, "--config new.toml backup restore b", "the keys of `evil` are left out");
}

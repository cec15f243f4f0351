//! Keys over HTTP: `/v1/keys`.

use drachma_protocol::ids::NodeId;
use drachma_protocol::model::{KEY_LIMIT, Key, VALUE_LIMIT};
use serde_json::{Value, json};

use super::api::{Api, Reply, assert_has, count, leg};
use super::changes::{copy_disk, now};
use super::schema::{assert_obeys, is_date};
use super::{checks, run, start, start_with};
use crate::support::{TestCluster, configuration, wait_until};

#[test]
fn keys_are_read_written_listed_and_watched() {
    let (cluster, api) = start("http-keys", &[1]);
    run(
        &cluster,
        &api,
        checks![
            a_key_is_put_read_and_deleted,
            any_bytes_are_a_key_or_a_value,
            a_failed_condition_changes_nothing,
            a_transaction_returns_its_results,
            a_retry_never_adds_twice_and_never_undoes_a_later_write,
            bad_input_is_refused_and_changes_nothing,
            a_tenant_has_only_its_own_keys,
            a_list_has_any_prefix_and_survives_a_move,
            a_watch_continues_a_list_and_sees_an_expiry,
            a_payment_requires_a_lock,
            renewals_leave_no_history_and_no_write_is_a_payment,
        ],
    );
}

fn put(api: &Api, target: &str, value: &str) -> Reply {
    api.ask("PUT", &format!("/v1/keys/{target}"), value)
}

fn get(api: &Api, target: &str) -> Reply {
    api.get(&format!("/v1/keys/{target}"))
}

fn delete(api: &Api, target: &str) -> Reply {
    api.ask("DELETE", &format!("/v1/keys/{target}"), "")
}

fn transact(api: &Api, name: &str, body: Value) -> Reply {
    api.with("Idempotency-Key", name).post("/v1/keys", body)
}

#[track_caller]
fn revision(reply: Reply) -> u64 {
    reply.assert_status(200).json["revision"].as_str().unwrap().parse().unwrap()
}

fn tag(revision: u64) -> String {
    format!("\"{revision}\"")
}

fn if_match(api: &Api, revision: u64) -> Api {
    api.with("If-Match", &tag(revision))
}

/// A page of a list or a watch.
#[track_caller]
fn page(api: &Api, query: &str) -> Value {
    let target = format!("/v1/keys?{query}");
    let reply = api.get(&target).assert_status(200);
    assert_obeys(&target, &reply);
    reply.json
}

fn watch_cursor(page: &Value) -> String {
    page["watch"].as_str().unwrap().to_owned()
}

/// Watches until there are `count` changes, and advances the cursor.
fn watch(api: &Api, query: &str, cursor: &mut String, count: usize) -> Value {
    let mut changes = Vec::new();
    wait_until("the watcher has its changes", || {
        let page = page(api, &format!("{query}&watch={cursor}"));
        changes.extend_from_slice(page["data"].as_array().unwrap());
        *cursor = watch_cursor(&page);
        changes.len() >= count
    });
    changes.into()
}

fn keys_of(rows: &[Value]) -> Vec<&str> {
    rows.iter().map(|row| row["key"].as_str().unwrap()).collect()
}

/// A part of keys that this group owns.
fn part_in(cluster: &TestCluster, group: u16) -> String {
    let map = cluster.client.map();
    let is_there = |part: &String| {
        let shard = map.map.shard_of_key(&Key::new(part.clone()).unwrap());
        map.map.ownership(shard).unwrap().owner.0 == group
    };
    (0..1000).map(|number| format!("part{number}")).find(is_there).unwrap()
}

fn a_key_is_put_read_and_deleted(_: &TestCluster, api: &Api) {
    get(api, "plain").assert_problem(404, "no_such_key");
    let written = put(api, "plain", "one");
    let etag = written.header("etag").to_owned();
    let first = revision(written);
    assert_eq!(etag, tag(first));
    let read = get(api, "plain").assert_status(200);
    let headers = ["etag", "content-type", "drachma-expires"].map(|name| read.header(name));
    assert_eq!((&*read.text, headers), ("one", [&*etag, "application/octet-stream", ""]));
    let head = api.ask("HEAD", "/v1/keys/plain", "").assert_status(200);
    assert_eq!((&*head.text, head.header("content-length"), head.header("etag")), ("", "3", &*etag));
    let cached = get(&api.with("If-None-Match", &format!("\"1\", W/{etag}")), "plain").assert_status(304);
    assert_eq!(cached.header("etag"), etag);
    get(&api.with("If-None-Match", "\"1\""), "plain").assert_status(200);
    get(&if_match(api, 1), "plain").assert_problem(412, "precondition_failed");

    // A put sets or clears the expiry.
    put(api, "plain?ttl=3600.5", "two").assert_status(200);
    assert!(is_date(get(api, "plain").header("drachma-expires")));
    let third = revision(put(api, "plain", "three"));
    assert_eq!(get(api, "plain").header("drachma-expires"), "");

    let deleted = revision(delete(api, "plain").has(json!({"deleted": true})));
    delete(api, "plain").assert_status(200).has(json!({"deleted": false, "revision": null}));
    assert!([first, third, deleted, revision(put(api, "plain", "one"))].is_sorted_by(|one, next| one < next));
    let refused = api.ask("POST", "/v1/keys/plain", "x").assert_problem(405, "method_not_allowed");
    assert_eq!(refused.header("allow"), "GET,HEAD,PUT,DELETE");
}

fn any_bytes_are_a_key_or_a_value(_: &TestCluster, api: &Api) {
    for (written, read, key) in [
        ("odd/a/b", "odd%2Fa%2fb", "odd/a/b"),
        ("/odd//", "%2Fodd%2F%2F", "/odd//"),
        ("odd%2525+%20%3F", "odd%2525%2B%20%3f", "odd%25+ ?"),
        ("2e2e?hex=true", "..", ".."),
        ("odd/../b", "odd%2F..%2Fb", "odd/../b"),
    ] {
        put(api, written, key).assert_status(200);
        assert_eq!(get(api, read).assert_status(200).text, key);
        api.post("/v1/keys", json!({"reads": [{"key": key}]})).has(json!({"reads": [{"value": key}]}));
    }
    // These are values, although the requests declare JSON.
    for value in ["null", " ", "", &"v".repeat(VALUE_LIMIT)] {
        put(api, &"k".repeat(KEY_LIMIT), value).assert_status(200);
        assert!(get(api, &"k".repeat(KEY_LIMIT)).assert_status(200).text == value);
    }
    api.ask("PUT", "/v1/keys/raw%FF", [0, 0xfe]).assert_status(200);
    assert_eq!(get(api, "726177ff?hex=true").bytes, [0, 0xfe]);
    for query in ["prefix=raw", "prefix=726177ff&hex=true"] {
        assert_has(&page(api, query), &json!({"data": [{"key": "726177ff", "value": "00fe", "hex": true}]}));
    }
}

fn a_failed_condition_changes_nothing(_: &TestCluster, api: &Api) {
    let absent = api.with("If-None-Match", "*");
    let present = api.with("If-Match", "*");
    let fails = |reply: Reply, header: &str| {
        let reply = reply.assert_problem(412, "precondition_failed").has(json!({"parameter": header}));
        assert!(reply.text.contains("key cas") && !reply.text.contains("money"), "{}", reply.text);
    };
    fails(put(&present, "cas", "0"), "If-Match");
    fails(delete(&present, "cas"), "If-Match");
    let first = revision(put(&absent, "cas", "1"));
    fails(put(&absent, "cas", "2"), "If-None-Match");
    let second = revision(put(&present, "cas", "2"));
    fails(put(&if_match(api, first), "cas", "3"), "If-Match");
    fails(delete(&if_match(api, first), "cas"), "If-Match");
    assert_eq!(get(api, "cas").header("etag"), tag(second));

    let replies = if_match(api, second).race(12, |api, index| put(api, "cas", &index.to_string()));
    assert_eq!((count(&replies, 200), count(&replies, 412)), (1, 11));
    let (index, won) = replies.into_iter().enumerate().find(|(_, reply)| reply.status == 200).unwrap();
    assert_eq!(get(api, "cas").text, index.to_string());
    delete(&if_match(api, revision(won)), "cas").assert_status(200).has(json!({"deleted": true}));
}

fn a_transaction_returns_its_results(cluster: &TestCluster, api: &Api) {
    let [left, right] = [1, 2].map(|group| format!("{}/swapped", part_in(cluster, group)));
    let first = revision(put(api, &left, "L")).to_string();
    let body = json!({
        "conditions": [{"key": left, "revision": first}, {"key": right, "exists": false}],
        "writes": [
            {"key": left, "swap": right}, {"key": "t/count", "add": i64::MAX}, {"key": "t/log", "append": "abc"},
            {"key": "t/brief", "put": "v", "ttl": 900.25}, {"key": "t/none", "delete": true},
        ],
        "reads": [{"key": left}, {"key": "74", "hex": true}],
    });
    let done = revision(transact(api, "all", body.clone()).has(json!({
        "results": [{}, {"number": i64::MAX.to_string()}, {"length": 3}, {}, {}],
        "reads": [{"key": left, "value": "L", "revision": first}, {"key": "74", "value": null, "hex": true}],
    })));
    get(api, &left).assert_status(404);
    for key in [&right, "t/count", "t/brief"] {
        assert_eq!(get(api, key).header("etag"), tag(done));
    }
    let read = api.post("/v1/reads", json!({"keys": [{"key": "t/brief"}]})).json;
    assert_eq!(read["keys"][0]["expires_at"], get(api, "t/brief").header("drachma-expires"));

    transact(api, "again", body).assert_problem(412, "precondition_failed").has(json!({"final": true}));
    let unmet = json!({"conditions": [{"key": "t/log", "equals": "x"}], "writes": [{"key": "t/new", "put": ""}]});
    api.post("/v1/keys", unmet).assert_status(412).has(json!({"pointer": "#/conditions/0", "final": false}));
    let conditions = json!([{"key": "t/log", "exists": true}, {"key": &right, "exists": false}]);
    let second = json!({"conditions": conditions, "writes": [{"key": "t/new", "put": ""}]});
    api.post("/v1/keys", second).assert_status(412).has(json!({"pointer": "#/conditions/1"}));
    for (write, code) in [
        (json!({"key": "t/log", "add": 1}), "not_a_number"),
        (json!({"key": "t/count", "add": 1}), "overflow"),
        (json!({"key": "t/log", "append": "x".repeat(VALUE_LIMIT)}), "too_large"),
    ] {
        transact(api, code, json!({"writes": [{"key": "t/new", "put": ""}, write]})).assert_problem(409, code);
    }
    get(api, "t/new").assert_status(404);
}

fn a_retry_never_adds_twice_and_never_undoes_a_later_write(cluster: &TestCluster, api: &Api) {
    let add = |delta: i64| json!({"writes": [{"key": "hits", "add": delta}]});
    let copies = api.race(8, |api, _| transact(api, "hit-1", add(5)));
    assert!(copies.iter().all(|copy| copy.status == 200 && copy.json["revision"] == copies[0].json["revision"]));
    transact(api, "hit-1", add(6)).assert_problem(422, "idempotency_conflict").assert_contains("other content");
    // The same name is another request for another user, or another key.
    let [other] = cluster.tokens(["counter --role poster --keys all"]).map(|token| api.as_user(&token));
    transact(&other, "hit-1", add(5)).has(json!({"results": [{"number": "10"}]}));
    put(&api.with("Idempotency-Key", "hit-1"), "hits/other", "v").assert_status(200);

    let named = |name| api.with("Idempotency-Key", name);
    let written = put(&named("put"), "retried", "old").assert_status(200);
    let etag = written.header("etag");
    let swapped = put(&named("cas").with("If-Match", etag), "retried", "older").assert_status(200);
    let refused = put(&named("new").with("If-None-Match", "*"), "retried", "never").assert_status(412);
    let deleted = delete(&named("delete"), "retried").assert_status(200);
    let missing = delete(&named("missing"), "retried").has(json!({"deleted": false}));
    put(&named("new").with("If-None-Match", "*"), "retried", "never").assert_replays(&refused);
    put(api, "retried", "later").assert_status(200);
    put(&named("put"), "retried", "old").assert_replays(&written);
    put(&named("cas").with("If-Match", etag), "retried", "older").assert_replays(&swapped);
    delete(&named("delete"), "retried").assert_replays(&deleted);
    delete(&named("missing"), "retried").assert_replays(&missing);
    put(&named("put"), "retried?ttl=5", "old").assert_problem(422, "idempotency_conflict");
    assert_eq!(get(api, "retried").text, "later");
}

fn bad_input_is_refused_and_changes_nothing(_: &TestCluster, api: &Api) {
    let kept = revision(put(api, "bad/kept", "v"));
    let cursor = watch_cursor(&page(api, "prefix=bad/&watchable=true"));
    let refused = |reply: Reply, parameter: &str, words: &str| {
        reply.assert_problem(400, "invalid_request").has(json!({"parameter": parameter})).assert_contains(words);
    };
    for (key, words) in [
        ("", "1 to 1024 bytes, got 0"),
        (&"k".repeat(KEY_LIMIT + 1), "got 1025"),
        ("100%", "%25"),
        ("%zz", "%25"),
        ("6?hex=true", "hexadecimal"),
        ("%FFdrachma:978/chart", "reserved"),
    ] {
        refused(put(api, key, "x"), "key", words);
        refused(delete(api, key), "key", words);
    }
    put(api, "bad/kept", &"x".repeat(VALUE_LIMIT + 1)).assert_problem(413, "too_large").assert_contains("256 KiB");
    put(&api.with("Content-Encoding", "gzip"), "bad/kept", "x").assert_problem(415, "unsupported_media_type");
    refused(put(&api.with("Content-Range", "bytes 0-0/9"), "bad/kept", "x"), "Content-Range", "whole value");
    for ttl in ["", "0", "-1", "0.0001", "315360001", "10s", "NaN", "inf", "1e400"] {
        refused(put(api, &format!("bad/kept?ttl={ttl}"), "x"), "ttl", "in seconds");
    }
    refused(put(api, "bad/kept?tll=5", "x"), "tll", "unknown parameter");
    refused(delete(api, "bad/kept?ttl=5"), "ttl", "unknown parameter");
    for (header, value, words) in [
        ("If-Match", kept.to_string(), "in quotes"),
        ("If-Match", "\"abc\"".to_owned(), "in quotes"),
        ("If-Match", String::new(), "in quotes"),
        ("If-Match", format!("W/{}", tag(kept)), "weak"),
        ("If-Match", format!("\"1\", {}", tag(kept)), "not a list"),
        ("If-None-Match", "\"1\"".to_owned(), "only `*`"),
        ("Idempotency-Key", "two words".to_owned(), "name"),
    ] {
        refused(put(&api.with(header, &value), "bad/kept", "x"), header, words);
        refused(delete(&api.with(header, &value), "bad/kept"), header, words);
    }
    refused(put(&if_match(api, kept).with("If-None-Match", "*"), "bad/kept", "x"), "If-None-Match", "either");
    refused(delete(&api.with("If-None-Match", "*"), "bad/kept"), "If-None-Match", "If-Match");

    let write = |write: Value| json!({"writes": [write]});
    refused(if_match(api, 1).post("/v1/keys", write(json!({"key": "bad/kept", "put": "x"}))), "If-Match", "conditions");
    for member in [json!({"add": 1}), json!({"append": "x"}), json!({"swap": "bad/other"})] {
        let mut body = write(member);
        body["writes"][0]["key"] = "bad/kept".into();
        api.post("/v1/keys", body).assert_problem(400, "idempotency_key_required");
    }
    for (body, pointer) in [
        (json!({}), "#"),
        (write(json!({"key": "bad/kept", "add": 1, "ttl": 5})), "#/writes/0"),
        (write(json!({"key": "bad/kept", "put": "x", "ttl": 0})), "#/writes/0/ttl"),
        (write(json!({"key": "bad/kept", "put": "x", "ttl": "5"})), "#/writes/0/ttl"),
        (write(json!({"key": "bad/kept", "put": "x".repeat(VALUE_LIMIT + 1)})), "#/writes/0"),
        (write(json!({"key": "62", "swap": "ff64726163686d613a", "hex": true})), "#/writes/0"),
        (write(json!({"key": "bad/kept", "swap": "bad/kept"})), "#/writes"),
        (json!({"conditions": [{"key": "bad/kept", "revision": kept}]}), "#/conditions/0/revision"),
        (json!({"conditions": [{"key": "bad/kept", "revision": "1", "exists": true}]}), "#/conditions/0"),
    ] {
        transact(api, "bad", body).assert_problem(400, "invalid_request").has(json!({"pointer": pointer}));
    }

    let next = page(api, "limit=1")["next"].as_str().unwrap().to_owned();
    for (query, parameter, words) in [
        (format!("prefix={}", "p".repeat(KEY_LIMIT + 1)), "prefix", "at most 1024"),
        ("prefix=ff64726163686d613a&hex=true".to_owned(), "prefix", "reserved"),
        ("cursor=AAk".to_owned(), "cursor", "`next`"),
        (format!("cursor={next}&prefix=bad/"), "cursor", "another prefix"),
        (format!("cursor={next}&watch=now"), "watch", "either"),
        ("watch=start".to_owned(), "watch", "`now`"),
    ] {
        refused(api.get(&format!("/v1/keys?{query}")), parameter, words);
    }
    assert_eq!(get(api, "bad/kept").header("etag"), tag(kept));
    assert_eq!(page(&api.with("Prefer", "wait=0"), &format!("watch={cursor}"))["data"], json!([]));
}

fn a_tenant_has_only_its_own_keys(cluster: &TestCluster, api: &Api) {
    let users = ["mine --role poster --names mine --keys mine", "viewer --role reader --keys mine"];
    let [tenant, viewer] = cluster.tokens(users).map(|token| api.as_user(&token));
    let mut cursor = watch_cursor(&page(&tenant, "watchable=true"));
    let secret = revision(put(api, "theirs/secret", "s"));
    put(&tenant, "mine/a", "1").assert_status(200);
    let guess =
        json!({"conditions": [{"key": "theirs/secret", "equals": "s"}], "writes": [{"key": "mine/a", "put": "2"}]});
    for reply in [
        get(&tenant, "theirs/secret"),
        get(&tenant, "theirs/missing"),
        put(&tenant, "theirs/secret", "x"),
        put(&if_match(&tenant, secret), "theirs/secret", "x"),
        delete(&tenant, "theirs/secret"),
        tenant.post("/v1/keys", guess),
        transact(&tenant, "steal", json!({"writes": [{"key": "mine/a", "swap": "theirs/secret"}]})),
        tenant.get("/v1/keys?prefix=theirs/"),
        tenant.get("/v1/keys?prefix=theirs/&watch=now"),
        put(&viewer, "mine/a", "x"),
    ] {
        reply.assert_problem(403, "denied").assert_contains("this key");
    }
    assert_eq!(get(api, "theirs/secret").header("etag"), tag(secret));
    assert_eq!(get(&viewer, "mine/a").text, "1");
    assert_eq!(keys_of(&tenant.list("/v1/keys", "", 10)), ["mine/a"]);
    assert_has(&watch(&tenant, "prefix=", &mut cursor, 1), &json!([{"key": "mine/a"}]));
}

fn a_list_has_any_prefix_and_survives_a_move(cluster: &TestCluster, api: &Api) {
    let keys: Vec<String> = (10..40).map(|number| format!("user:{number}")).collect();
    let writes = keys.iter().map(String::as_str).chain(["user", "user;"]).map(|key| json!({"key": key, "put": "v"}));
    let written = revision(api.post("/v1/keys", json!({"writes": writes.collect::<Vec<_>>()})));
    let first = page(api, "prefix=user:&limit=1");
    assert_has(&first, &json!({"data": [{"key": "user:10", "value": "v", "revision": written.to_string()}]}));
    let map = cluster.client.map();
    let shard = map.map.shard_of_key(&Key::new("user:11").unwrap());
    cluster.run_cli(0, &format!("shard move {shard} g{}", 3 - map.map.ownership(shard).unwrap().owner.0));
    let rest = api.list("/v1/keys", &format!("prefix=user:&cursor={}", first["next"].as_str().unwrap()), 7);
    assert_eq!(keys_of(&rest), keys[1..]);
    assert!(rest.iter().all(|row| row["revision"] == first["data"][0]["revision"]));
}

fn a_watch_continues_a_list_and_sees_an_expiry(_: &TestCluster, api: &Api) {
    let old = revision(put(api, "w/a", "1"));
    put(&if_match(api, old), "w/a", "2").assert_status(200);
    let from = now(api);
    let listed = page(api, "prefix=w/&watchable=true");
    assert_has(&listed, &json!({"data": [{"key": "w/a", "value": "2"}], "next": null}));
    let mut cursor = watch_cursor(&listed);
    let start = cursor.clone();
    assert_eq!(page(&api.with("Prefer", "wait=1"), &format!("prefix=w/&watch={cursor}"))["data"], json!([]));

    // Another key does not end the poll. No watcher gets the reserved keys of an account's metadata.
    let poll = api.send("GET", &format!("/v1/keys?prefix=w/&watch={cursor}"), "");
    put(api, "w", "other").assert_status(200);
    let update = json!({"update": [{"ledger": "EUR", "name": "bank", "metadata": {"a": "b"}}]});
    api.pay("metadata", &update).assert_status(201);
    let deleted = revision(delete(api, "w/a")).to_string();
    let row = json!({"key": "w/a", "value": null, "revision": deleted, "deleted": true, "expired": null});
    cursor = watch_cursor(&Reply::read(poll).assert_status(200).has(json!({"data": [row]})).json);

    let written = revision(put(api, "w/b?ttl=0.05", "brief"));
    let changes = watch(api, "prefix=w/", &mut cursor, 2);
    let expiry = json!({"key": "w/b", "deleted": true, "expired": true});
    assert_has(&changes, &json!([{"key": "w/b", "value": "brief", "revision": written.to_string()}, expiry]));
    assert!(changes[1]["revision"].as_str().unwrap().parse::<u64>().unwrap() > written);
    get(api, "w/b").assert_status(404);
    let all = watch(api, "limit=1", &mut start.clone(), 4);
    assert_eq!(keys_of(all.as_array().unwrap()), ["w", "w/a", "w/b", "w/b"]);

    // The stream agrees. Cursors after an expiry are valid for any filter, although it leaves no permanent row.
    let stream =
        api.without("Prefer").get(&format!("/v1/changes?from={from}&code=999&keys=w/b")).assert_status(200).json;
    let set = json!({"type": "key_set", "revision": changes[0]["revision"], "expires_at": changes[0]["expires_at"].as_str().unwrap()});
    let expired = json!({"type": "key_deleted", "revision": changes[1]["revision"], "expired": true});
    assert_has(&stream["transactions"], &json!([{"changes": [set]}, {"changes": [expired]}]));
    for from in [&cursor, stream["cursor"].as_str().unwrap(), stream["transactions"][1]["cursor"].as_str().unwrap()] {
        api.without("Prefer").get(&format!("/v1/changes?from={from}")).assert_status(200);
        assert_eq!(page(&api.with("Prefer", "wait=0"), &format!("watch={from}"))["data"], json!([]));
    }
}

fn a_payment_requires_a_lock(_: &TestCluster, api: &Api) {
    api.open(&[("payee", "0.00")]);
    let pay = |name: &str, condition: Value| {
        api.pay(name, &json!({"transfers": [leg("bank", "payee", "1.00")], "conditions": [condition]}))
    };
    let held_by = |holder: &str| json!({"key": "locks/pay", "equals": holder});
    let acquire = |holder| put(&api.with("If-None-Match", "*"), "locks/pay?ttl=600", holder);
    let token = revision(acquire("first"));
    acquire("second").assert_status(412);
    pay("lock:1", json!({"key": "locks/pay", "revision": token.to_string()})).assert_status(201);
    let renewed = revision(put(&if_match(api, token), "locks/pay?ttl=600", "first"));
    pay("lock:2", held_by("first")).assert_status(201);
    pay("lock:3", json!({"key": "locks/pay", "revision": token.to_string()})).assert_problem(402, "condition");

    let last = revision(put(&if_match(api, renewed), "locks/pay?ttl=0.001", "first"));
    wait_until("the lock expires", || get(api, "locks/pay").status == 404);
    pay("lock:4", held_by("first")).assert_problem(402, "condition");
    assert!(revision(acquire("second")) > last);
    put(&if_match(api, last), "locks/pay?ttl=600", "first").assert_status(412);
    pay("lock:5", held_by("first")).assert_problem(402, "condition");
    pay("lock:6", held_by("second")).assert_status(201);
    assert_eq!(api.balance("payee"), "3.00");
}

fn renewals_leave_no_history_and_no_write_is_a_payment(cluster: &TestCluster, api: &Api) {
    let payments = || api.list("/v1/transactions", "outcome=any", 100);
    let before = payments();
    let first = revision(put(&api.with("Idempotency-Key", "beat"), "beat", "0"));
    transact(api, "beats", json!({"writes": [{"key": "beats", "add": 1}]})).assert_status(200);

    // This cursor names the last transaction with a permanent row, even a rejected one.
    let end_of_history = now(api);
    let renewed = revision(put(&if_match(api, first), "beat?ttl=600", "1"));
    put(&if_match(api, first), "beat?ttl=600", "1").assert_status(412);
    let renewal = json!({"conditions": [{"key": "beat", "revision": renewed.to_string()}], "writes": [{"key": "beat", "put": "2"}]});
    let renewed = revision(api.post("/v1/keys", renewal));
    // A backup that ends with a renewal is continued.
    cluster.run_cli(0, "backup beats --create");
    delete(&if_match(api, renewed), "beat").assert_status(200);
    cluster.run_cli(0, "backup beats");
    assert_eq!(now(api), end_of_history);
    assert_eq!(payments(), before);
    api.transaction("beat").assert_problem(404, "no_such_transaction");
}

#[test]
fn a_watch_that_would_miss_changes_expires() {
    let (mut old, api) = start_with("http-watch-gap", &[1], "[limits]\nkey_change_bytes = 65536\n");
    let expires = |api: &Api, cursor: &str| {
        let reply = api.get(&format!("/v1/keys?prefix=gap/&watch={cursor}"));
        reply.assert_problem(410, "watch_expired").has(json!({"parameter": "watch"}));
    };
    let list = |api: &Api| watch_cursor(&page(api, "prefix=gap/&watchable=true"));

    // Only renewals are dropped, and they have left nothing in the history.
    let mut last = revision(put(&api, "gap/lock", "v"));
    let stale = list(&api);
    for _ in 0..4 {
        last = revision(put(&if_match(&api, last), "gap/lock", &"v".repeat(30_000)));
    }
    expires(&api, &stale);
    let mut fresh = list(&api);
    let set_back = copy_disk(&mut old, NodeId(1));
    let last = revision(put(&api, "gap/lock", "lost"));
    assert_has(&watch(&api, "prefix=gap/", &mut fresh, 1), &json!([{"value": "lost"}]));
    put(&if_match(&api, last), "gap/lock", "lost too").assert_status(200);
    assert_has(&watch(&api, "prefix=gap/", &mut fresh, 1), &json!([{"value": "lost too"}]));
    set_back(&mut old);
    expires(&api, &fresh);

    let before_restore = list(&api);
    put(&api.with("Idempotency-Key", "restored"), "gap/retried", "old").assert_status(200);
    put(&api, "gap/retried", "later").assert_status(200);
    old.run_cli(0, "backup saved --create");
    let lost = revision(put(&api, "gap/lock", "lost"));
    old.scratch.file("shape.toml", &configuration(1, &[&[1], &[1]]));
    old.scratch.run_line(0, "--config shape.toml backup restore saved --prepare new.toml");
    let prepared = std::fs::read_to_string(old.scratch.path("new.toml")).unwrap();
    let restored = TestCluster::restored_with_http("http-watch-restored", &prepared, &old.scratch.path("saved"));
    let api = Api::new(&restored);
    expires(&api, &before_restore);
    put(&api.with("Idempotency-Key", "restored"), "gap/retried", "old")
        .assert_status(200)
        .has(json!({"revision": null}));
    assert_eq!(get(&api, "gap/retried").text, "later");
    let mut cursor = list(&api);
    let deleted = revision(delete(&api, "gap/lock"));
    assert!(deleted > lost);
    assert_has(&watch(&api, "prefix=gap/", &mut cursor, 1), &json!([{"revision": deleted.to_string()}]));
}

#[test]
fn a_key_needs_only_its_own_group() {
    let mut cluster = TestCluster::with_http("http-keys-outage", &configuration(2, &[&[1], &[2]]));
    let api = Api::new(&cluster);
    let [near, far] = [1, 2].map(|group| part_in(&cluster, group));
    put(&api, &format!("{far}/a"), "1").assert_status(200);
    cluster.local.kill_all(&[NodeId(2)]).unwrap();
    put(&api.with("Idempotency-Key", "near"), &format!("{near}/a"), "1").assert_status(200);
    assert_eq!(get(&api, &format!("{near}/a")).text, "1");
    assert_has(&page(&api, &format!("prefix={near}/")), &json!({"data": [{"value": "1"}], "watch": null}));

    let hasty = api.with("Prefer", "wait=1");
    let lists =
        [String::new(), format!("prefix={near}/&watchable=true")].map(|query| hasty.get(&format!("/v1/keys?{query}")));
    for reply in [put(&hasty, &format!("{far}/a"), "2"), get(&hasty, &format!("{far}/a"))].into_iter().chain(lists) {
        let reply = reply.assert_problem(503, "unavailable").assert_contains("Idempotency-Key");
        assert!(!reply.text.contains("money"), "{}", reply.text);
    }

    let impatient = api.with("Prefer", "wait=30, fail-fast");
    wait_until("the group counts as down", || {
        let reply = get(&api.with("Prefer", "wait=1, fail-fast"), &format!("{far}/a"));
        reply.header("preference-applied") == "fail-fast"
    });
    for reply in [put(&impatient, &format!("{far}/a"), "2"), impatient.get(&format!("/v1/keys?prefix={far}/"))] {
        let reply = reply.assert_problem(503, "unavailable").assert_contains("group g2 has no quorum");
        assert!(!reply.text.contains("money") && !reply.header("drachma-cluster").is_empty(), "{}", reply.text);
    }
    put(&impatient, &format!("{near}/a"), "2").assert_status(200);
    assert_has(&page(&impatient, &format!("prefix={near}/")), &json!({"data": [{"value": "2"}], "watch": null}));
    impatient.get("/v1/cluster").assert_status(200);
    // No request waits for the group, and yet the node notices its return.
    cluster.start_all();
    wait_until("the group is back", || get(&impatient, &format!("{far}/a")).status == 200);
}

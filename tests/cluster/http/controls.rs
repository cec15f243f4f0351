//! Accounts that change: freezes, overdraft limits, forced transfers and metadata, over HTTP and with the commands.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use serde_json::{Value, json};

use super::api::{Api, Reply, assert_has, count, leg, one};
use super::changes::now;
use super::schema::assert_obeys;
use super::{checks, run, start};
use crate::support::{TestCluster, wait_until};

#[test]
fn accounts_are_frozen_overdrawn_forced_and_annotated() {
    let (cluster, api) = start("http-controls", &[1]);
    run(
        &cluster,
        &api,
        checks![
            a_freeze_rejects_debits_or_all_transfers,
            no_debit_that_is_sent_after_a_freeze_commits,
            a_limit_is_exact_and_may_be_below_the_debt,
            sweeps_never_use_the_limit,
            a_retried_unfreeze_does_not_undo_a_later_freeze,
            forcing_needs_its_own_role,
            metadata_belongs_to_its_ledger_and_is_in_no_record,
            every_update_shows_who_made_it,
            the_commands_do_the_same,
        ],
    );
}

/// A transaction that updates one account in EUR.
fn update(name: &str, mut members: Value) -> Value {
    members["ledger"] = json!("EUR");
    members["name"] = json!(name);
    json!({"update": [members]})
}

fn frozen(name: &str, how: &str) -> Value {
    update(name, json!({"frozen": how}))
}

fn limit(name: &str, amount: &str) -> Value {
    update(name, json!({"overdraft_limit": amount}))
}

fn forced(from: &str, to: &str, amount: &str) -> Value {
    let mut leg = leg(from, to, amount);
    leg["force"] = json!(true);
    leg
}

/// Reads below the accounts of EUR, and checks the response against the OpenAPI document.
fn get(api: &Api, rest: &str) -> Reply {
    let path = format!("/v1/ledgers/EUR/accounts/{rest}");
    let reply = api.get(&path);
    assert_obeys(&path, &reply);
    reply
}

fn a_freeze_rejects_debits_or_all_transfers(_: &TestCluster, api: &Api) {
    api.open(&[("f:dana", "100.00")]);
    let hold = json!({"transfers": [leg("f:dana", "bank", "10.00")], "hold": {"expires": false}});
    for name in ["f:h1", "f:h2"] {
        api.pay(name, &hold).assert_status(201);
    }
    let updated = json!([{"ledger": "EUR", "name": "f:dana", "frozen": "debits", "overdraft_limit": null}]);
    api.pay("f:1", &frozen("f:dana", "debits")).assert_status(201).has(json!({"updated": updated, "transfers": []}));
    get(api, "f:dana").has(json!({"frozen": "debits", "closed": false, "available": "80.00", "spendable": "0.00"}));
    let blamed = json!({"account": "f:dana", "pointer": "#/transfers/0"});
    api.pay("f:2", &one("f:dana", "bank", "1.00")).assert_problem(402, "frozen").has(blamed);
    api.pay("f:3", &hold).assert_problem(402, "frozen");
    api.pay("f:4", &one("bank", "f:dana", "1.00")).assert_status(201);
    api.follow("f:5", "f:h1/capture", json!({"full": true})).assert_status(201);

    api.pay("f:6", &frozen("f:dana", "all")).assert_status(201);
    api.pay("f:7", &one("bank", "f:dana", "1.00")).assert_problem(402, "frozen");
    api.follow("f:8", "f:h2/capture", json!({"full": true})).assert_problem(402, "frozen");
    api.follow("f:9", "f:h2/release", json!({})).assert_status(201);
    api.pay("f:10", &frozen("f:dana", "no")).assert_status(201);
    api.pay("f:11", &one("f:dana", "bank", "91.00")).assert_status(201);

    let missing = json!({"account": "f:ghost", "pointer": "#/update/0"});
    api.pay("f:12", &frozen("f:ghost", "all")).assert_problem(402, "no_such_account").has(missing);
    api.pay("f:13", &frozen("f:dana", "yes"))
        .assert_problem(400, "invalid_request")
        .has(json!({"pointer": "#/update/0/frozen"}));
}

fn no_debit_that_is_sent_after_a_freeze_commits(_: &TestCluster, api: &Api) {
    let shops = ["busy:0", "busy:1", "busy:2", "busy:3"];
    api.open(&[("busy", "1000000.00")]);
    api.open(&shops.map(|shop| (shop, "0.00")));
    let is_frozen = AtomicBool::new(false);
    let paid = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for shop in shops {
            let is_frozen = &is_frozen;
            let paid = &paid;
            // The bound ends the test if the freeze fails.
            scope.spawn(move || {
                for round in 0..10_000 {
                    let is_later = is_frozen.load(Ordering::SeqCst);
                    let reply = api.pay(&format!("{shop}:{round}"), &one("busy", shop, "1.00"));
                    if reply.status == 201 && !is_later {
                        paid.fetch_add(1, Ordering::SeqCst);
                        continue;
                    }
                    reply.assert_problem(402, "frozen");
                    if is_later {
                        return;
                    }
                }
            });
        }
        wait_until("payments flow", || paid.load(Ordering::SeqCst) >= 20);
        api.pay("busy:freeze", &frozen("busy", "debits")).assert_status(201);
        let balance = api.balance("busy");
        is_frozen.store(true, Ordering::SeqCst);
        wait_until("the earlier debits are answered", || {
            balance == format!("{}.00", 1_000_000 - paid.load(Ordering::SeqCst))
        });
    });
    assert_eq!(api.balance("busy"), format!("{}.00", 1_000_000 - paid.into_inner()));
}

fn a_limit_is_exact_and_may_be_below_the_debt(_: &TestCluster, api: &Api) {
    let mut opening = limit("l:dana", "500.00");
    opening["create"] = json!([{"ledger": "EUR", "name": "l:dana"}]);
    api.pay("l:1", &opening).assert_status(201);
    api.pay("l:2", &one("l:dana", "bank", "500.01")).assert_problem(402, "exceeds_credits");
    let replies = api.race(8, |api, index| api.pay(&format!("l:race:{index}"), &one("l:dana", "bank", "100.00")));
    assert_eq!((count(&replies, 201), count(&replies, 402)), (5, 3));
    api.pay("l:3", &limit("l:dana", "100.00")).assert_status(201);
    get(api, "l:dana").has(json!({"available": "-500.00", "overdraft_limit": "100.00", "spendable": "-400.00"}));
    api.pay("l:4", &one("bank", "l:dana", "450.00")).assert_status(201);
    api.pay("l:5", &one("l:dana", "bank", "50.01")).assert_problem(402, "exceeds_credits");
    api.pay("l:6", &one("l:dana", "bank", "50.00")).assert_status(201);

    get(api, "bank").has(json!({"frozen": "no", "overdraft_limit": null, "spendable": null}));
    api.pay("l:7", &limit("bank", "1.00"))
        .assert_problem(402, "no_floor")
        .has(json!({"pointer": "#/update/0", "account": "bank"}));
    for amount in ["-1.00", "1", "1e3"] {
        let pointer = json!({"pointer": "#/update/0/overdraft_limit"});
        api.pay("l:8", &limit("l:dana", amount)).assert_problem(400, "invalid_amount").has(pointer);
    }
}

fn sweeps_never_use_the_limit(_: &TestCluster, api: &Api) {
    api.open(&[("s:dana", "100.00")]);
    api.pay("s:limit", &limit("s:dana", "5000.00")).assert_status(201);
    for reply in api.race(8, |api, index| api.pay(&format!("s:{index}"), &one("s:dana", "bank", "sweep"))) {
        if reply.status != 201 {
            reply.assert_problem(402, "exceeds_credits").has(json!({"account": "s:dana", "pointer": "#/transfers/0"}));
        }
    }
    assert_eq!(api.balance("s:dana"), "0.00");
}

fn a_retried_unfreeze_does_not_undo_a_later_freeze(_: &TestCluster, api: &Api) {
    api.open(&[("c:dana", "1.00")]);
    let thaw = frozen("c:dana", "no");
    api.post("/v1/transactions", thaw.clone()).assert_problem(400, "idempotency_key_required");
    let first = api.pay("c:thaw", &thaw).assert_status(201);
    api.pay("c:freeze", &frozen("c:dana", "all")).assert_status(201);
    api.pay("c:thaw", &thaw).assert_replays(&first);
    api.pay("c:freeze", &thaw).assert_problem(422, "idempotency_conflict");
    get(api, "c:dana").has(json!({"frozen": "all"}));
}

fn forcing_needs_its_own_role(cluster: &TestCluster, api: &Api) {
    let [clearing, officer] =
        cluster.tokens(["clearing --role forcer", "officer --role manager"]).map(|token| api.as_user(&token));
    api.open(&[("x:dana", "10.00"), ("x:eve", "7.00")]);
    clearing.pay("x:1", &frozen("x:dana", "all")).assert_problem(403, "denied").assert_contains("`control`");
    officer.pay("x:1", &frozen("x:dana", "all")).assert_status(201);
    let late = json!({"transfers": [forced("x:dana", "bank", "87.50")]});
    officer.pay("x:2", &late).assert_problem(403, "denied").assert_contains("`force`");
    let dated = json!({"transfers": late["transfers"], "effective_at": "2020-10-30T00:00:00Z"});
    clearing.pay("x:2", &dated).assert_problem(403, "denied").assert_contains("`backdate`");
    let mixed = json!({"transfers": [forced("x:dana", "bank", "1.00"), leg("x:dana", "x:eve", "1.00")]});
    clearing.pay("x:2", &mixed).assert_problem(400, "invalid_request").has(json!({"pointer": "#/transfers/1/force"}));
    let first =
        clearing.pay("x:2", &late).assert_status(201).has(json!({"transfers": [{"forced": true}], "updated": null}));
    clearing.pay("x:2", &late).assert_replays(&first);
    let entries = json!([{"forced": null}, {"forced": true, "balance": "-77.50"}]);
    get(api, "x:dana/entries").has(json!({"data": entries, "updates": [{"transaction": "x:1"}]}));

    // Only the payer is exempt.
    clearing.pay("x:3", &json!({"transfers": [forced("x:eve", "x:dana", "1.00")]})).assert_problem(402, "frozen");
    officer.pay("x:4", &frozen("x:eve", "all")).assert_status(201);
    clearing.pay("x:5", &json!({"transfers": [forced("x:eve", "bank", "sweep")]})).assert_status(201);
    assert_eq!(api.balance("x:eve"), "0.00");
}

fn metadata_belongs_to_its_ledger_and_is_in_no_record(cluster: &TestCluster, api: &Api) {
    let users = ["desk --role reader --ledgers 978 --names desk", "yen --role manager --ledgers 392 --names yen"];
    let [desk, yen] = cluster.tokens(users).map(|token| api.as_user(&token));
    let from = now(api);
    let set = |metadata: Value| update("m:dana", json!({"metadata": metadata}));
    api.open(&[("m:dana", "0.00")]);
    let pairs = || get(&desk, "m:dana?include=metadata").assert_status(200).json["metadata"].clone();
    assert_eq!(pairs(), json!({}));
    api.pay("m:1", &set(json!({"tier": "gold", "home/street": "Erasable Way"}))).assert_status(201);
    assert_eq!(pairs(), json!({"tier": "gold", "home/street": "Erasable Way"}));
    get(api, "m:dana").has(json!({"metadata": null}));
    api.pay("m:2", &set(json!({"tier": "lead", "home/street": ""}))).assert_status(201);
    assert_eq!(pairs(), json!({"tier": "lead"}));
    get(&yen, "m:dana?include=metadata").assert_status(403);
    yen.pay("yen:1", &set(json!({"tier": "none"}))).assert_status(403);

    let streams = [format!("/v1/events?from={from}"), format!("/v1/changes?from={from}&keys=")];
    for path in streams.iter().map(String::as_str).chain(["/v1/transactions/m:1"]) {
        let text = Reply::read(api.without("Prefer").send("GET", path, "")).assert_status(200).text;
        assert!(text.contains("m:1") && !text.contains("Erasable") && !text.contains("key_set"), "{text}");
    }
}

fn every_update_shows_who_made_it(cluster: &TestCluster, api: &Api) {
    let users =
        ["risk --role manager,forcer --ledgers 978 --names all", "viewer --role reader --ledgers 978 --names all"];
    let [risk, viewer] = cluster.tokens(users).map(|token| api.as_user(&token));
    api.open(&[("w:dana", "0.00")]);
    let from = now(api);
    risk.pay("w:1", &update("w:dana", json!({"frozen": "debits", "overdraft_limit": "5.00"}))).assert_status(201);
    risk.pay("w:2", &json!({"transfers": [forced("w:dana", "bank", "9.00")]})).assert_status(201);
    api.pay("w:3", &update("w:dana", json!({"metadata": {"case": "311"}}))).assert_status(201);

    let before = json!({"frozen": "no", "overdraft_limit": "0.00"});
    let after = json!({"frozen": "debits", "overdraft_limit": "5.00"});
    let first = json!({"by": "risk", "before": before, "after": after, "metadata_changed": null});
    let second = json!({"by": "owner", "before": after, "after": after, "metadata_changed": true});
    let listed = json!(risk.list("/v1/ledgers/EUR/accounts/w:dana/updates", "order=desc", 1));
    assert_has(&listed, &json!([second, first]));
    get(&viewer, "w:dana/updates").has(json!({"data": [{"transaction": "w:1", "by": null}, {"transaction": "w:3"}]}));
    get(api, "w:dana/updates?until=2020-01-01T00:00:00Z").has(json!({"data": []}));

    let read = |path: &str, query: &str| {
        let reply = Reply::read(api.without("Prefer").send("GET", &format!("{path}?from={from}&{query}"), ""));
        assert_obeys(path, &reply);
        reply.assert_status(200)
    };
    let events = read("/v1/events", "type=account.updated").has(json!({"data": [{"data": first}, {"data": second}]}));
    assert_has(&events.json["data"][0]["data"], &json!({"id": "w:1", "ledger": "EUR", "name": "w:dana"}));
    let changed =
        json!({"type": "account_updated", "previous_frozen": "no", "frozen": "debits", "overdraft_limit": "500"});
    read("/v1/changes", "ledger=EUR").has(json!({"transactions": [
        {"by": "risk", "changes": [changed]},
        {"changes": [{"type": "transfer_posted"}, {"type": "account_forced", "ledger": 978}]},
        {"changes": [{"type": "account_updated"}]},
    ]}));

    cluster.run_cli(0, "ledger export controls --as jsonl");
    let exported = std::fs::read_to_string(cluster.scratch.0.join("controls/updates.jsonl")).unwrap();
    let rows = exported.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let expected = json!([
        {"name": "w:1", "author": "risk", "frozen": "debits", "overdraft_limit": "500", "forced": false},
        {"name": "w:2", "forced": true},
        {"name": "w:3", "metadata_changed": true},
    ]);
    assert_has(&rows.filter(|row| row["account_name"] == "w:dana").collect::<Value>(), &expected);
}

fn the_commands_do_the_same(cluster: &TestCluster, api: &Api) {
    api.open(&[("k:dana", "0.00")]);
    let line = "account update k:dana --ledger EUR --frozen debits --overdraft-limit 5.00 --metadata tier=gold";
    cluster.assert_cli(2, line, "--name");
    cluster.assert_cli(2, "account update k:dana --ledger EUR --name k:1", "--frozen");
    cluster.run_cli(0, &format!("{line} --name k:1"));
    cluster.assert_cli(6, "account update k:dana --ledger EUR --frozen all --name k:1", "Before you try again");
    let same = json!({"frozen": "debits", "overdraft_limit": "5.00", "metadata": {"tier": "gold"}});
    assert_eq!(
        api.pay("k:1", &update("k:dana", same.clone())).assert_status(201).header("idempotent-replayed"),
        "true"
    );
    let shown = cluster.run_cli(0, "account show k:dana --ledger EUR --metadata --output json");
    assert_has(&serde_json::from_str(shown.lines().next().unwrap()).unwrap(), &same);
    cluster.assert_cli(1, "pay k:dana bank 1.00 --ledger EUR --name k:5", "frozen");
    cluster.assert_cli(1, "pay k:dana bank 1.00 --ledger EUR --name k:3", "a manager ends it");
    cluster.assert_cli(
        1,
        "account update bank --ledger EUR --overdraft-limit 1.00 --name k:4",
        "the rule no_overdraft",
    );
    cluster.assert_cli(2, "pay k:dana bank 1.00 --ledger EUR --force --hold forever", "--force");

    let update = json!({"ledger": "EUR", "name": "k:dana", "frozen": "no", "metadata": {"tier": ""}});
    cluster.scratch.file("thaw.json", &json!({"id": "k:2", "update": [update]}).to_string());
    cluster.run_cli(0, "txn run thaw.json");
    cluster.run_cli(0, "pay k:dana bank 5.00 --ledger EUR --name k:6");
    for command in ["updates", "statement"] {
        cluster.assert_cli(0, &format!("account {command} k:dana --ledger EUR"), "k:2");
    }

    cluster.add_users(&["late --role forcer"]);
    let words: Vec<_> = "pay k:dana bank 9.00 --ledger EUR --force --name late:1 --timeout 30s".split(' ').collect();
    let output = cluster.cli_as("late", &words);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(api.balance("k:dana"), "-14.00");
}

//! Ledgers, accounts, statements, searches, batches and keys.

use std::process::Command;

use drachma_client::{AccountId, books};
use drachma_payments::CursorKind;
use drachma_protocol::model::ListCursor;
use serde_json::{Value, json};

use super::api::{Api, assert_has, leg, one};
use super::lists::{
    a_search_by_reference_alone_omits_payments_of_zero, a_tenant_lists_only_its_own, continues_across,
    payments_are_found_by_account_text_metadata_amount_and_date,
};
use super::{checks, run, start};
use crate::support::{TestCluster, skip, text};

#[test]
fn the_resources_show_what_was_paid() {
    let (cluster, api) = start("http-resources", &[1]);
    run(
        &cluster,
        &api,
        checks![
            ledgers_and_accounts_are_created_once,
            a_statement_has_opening_running_and_closing_balances,
            late_bookings_take_their_place_by_effective_date,
            a_csv_statement_has_more_rows_than_any_page,
            a_search_finds_each_transaction_once,
            payments_are_found_by_account_text_metadata_amount_and_date,
            a_search_by_reference_alone_omits_payments_of_zero,
            a_tenant_lists_only_its_own,
            a_batch_has_a_result_for_each_transaction,
            keys_change_with_money_and_are_read_with_it,
            a_hold_is_raised_and_released,
            the_commands_of_the_guide_work,
            a_move_expires_the_cursors_of_lists_over_groups,
        ],
    );
}

fn column(rows: &[Value], name: &str) -> Vec<String> {
    let mut column: Vec<String> = rows.iter().map(|row| row[name].as_str().unwrap().to_owned()).collect();
    column.sort();
    column
}

fn ledgers_and_accounts_are_created_once(_: &TestCluster, api: &Api) {
    for status in [201, 200] {
        api.put("/v1/ledgers/gold", json!({"number": 7, "scale": 3}))
            .assert_status(status)
            .has(json!({"name": "gold", "scale": 3}));
        let vault = api
            .put("/v1/ledgers/gold/accounts/vault", json!({"rule": "no_credit_balance", "code": 9}))
            .assert_status(status);
        vault.has(
            json!({"ledger": "gold", "rule": "no_credit_balance", "code": 9, "history": true, "balance": "0.000"}),
        );
    }
    api.put("/v1/ledgers/gold/accounts/vault", json!({})).assert_problem(409, "exists_different");
    assert_eq!(column(&api.list("/v1/ledgers", "", 2), "name"), ["EUR", "JPY", "gold"]);
    api.get("/v1/ledgers/7").has(json!({"name": "gold"}));
    api.get("/v1/ledgers/silver/accounts").assert_problem(404, "no_such_ledger");

    let names = ["a@example.com", "b", "c", "d", "e"];
    for name in &names {
        drop(api.ask("PUT", &format!("/v1/ledgers/gold/accounts/{name}"), "").assert_status(201));
    }
    assert_eq!(column(&api.list("/v1/ledgers/gold/accounts", "code=1", 2), "name"), names);
    let pay = |key, from, to| {
        api.pay(key, &json!({"transfers": [{"ledger": "gold", "from": from, "to": to, "amount": "1.5"}]}))
    };
    pay("gold:1", "vault", "b").assert_status(201).has(json!({"transfers": [{"amount": "1.500"}]}));
    let codes =
        json!([{"code": 1, "accounts": 5, "balance": "1.500"}, {"code": 9, "accounts": 1, "balance": "-1.500"}]);
    let sums = json!({
        "ledger": "gold",
        "accounts": 6,
        "debits": "1.500",
        "credits": "1.500",
        "balance": "0.000",
        "codes": codes
    });
    api.get("/v1/ledgers/gold/trial-balance").assert_status(200).has(sums);

    let close = |name, closed| {
        api.ask("PATCH", &format!("/v1/ledgers/gold/accounts/{name}"), json!({"closed": closed}).to_string())
    };
    close("b", true).assert_problem(409, "not_empty");
    close("c", true).assert_status(200).has(json!({"closed": true}));
    pay("gold:2", "b", "c").assert_problem(402, "closed").has(json!({"account": "c"}));
    close("c", false).assert_status(200);
    pay("gold:3", "b", "c").assert_status(201);
}

fn a_statement_has_opening_running_and_closing_balances(cluster: &TestCluster, api: &Api) {
    api.open(&[("s:a", "10.00"), ("s:b", "0.00")]);
    let at = |reply: super::api::Reply| reply.assert_status(201).json["at"].as_str().unwrap().to_owned();
    let legs = [leg("s:a", "s:b", "14.00"), leg("bank", "s:a", "5.00")];
    let since = at(api.pay("s:1", &json!({"transfers": legs, "reference": "inv-1"})));
    let late = json!({"transfers": [leg("bank", "s:a", "2.00")], "effective_at": "2020-02-02T01:00:00+01:00"});
    let until = at(api.pay("s:2", &late).has(json!({"effective_at": "2020-02-02T00:00:00.000000Z"})));

    let path = "/v1/ledgers/EUR/accounts/s:a/entries";
    let rows = json!([
        {
            "transaction": "s:1",
            "other": "bank",
            "amount": "5.00",
            "balance": "15.00",
            "reference": "inv-1",
            "at": since
        },
        {"transaction": "s:1", "other": "s:b", "amount": "-14.00", "balance": "1.00"},
    ]);
    let period = format!("{path}?since={since}&until={until}");
    crate::support::wait_until("the period has ended", || api.get(&period).assert_status(200).json["complete"] == true);
    api.get(&period).has(json!({"opening": "10.00", "closing": "1.00", "data": rows, "next": null}));
    api.get(path).has(json!({"opening": "0.00", "closing": "3.00", "complete": false}));
    let balances = |query| api.list(path, query, 1).iter().map(|row| row["balance"].clone()).collect::<Vec<_>>();
    assert_eq!(balances("order=desc"), ["3.00", "1.00", "15.00", "10.00"]);
    let effective = api.get(&format!("{path}?dates=effective&until=2021-01-01T00:00:00Z"));
    effective.has(json!({"closing": "2.00", "complete": false, "data": [{"transaction": "s:2"}]}));
    let then = api.get(&format!("/v1/ledgers/EUR/accounts/s:a?at={until}"));
    then.assert_status(200).has(json!({"balance": "1.00", "at": until, "available": null}));

    let csv = api.get(&format!("{period}&limit=1&format=csv")).assert_status(200);
    let header = "at,effective_at,transaction,other,amount,balance,code,reference";
    let rows = ["bank,5.00,15.00", "s:b,-14.00,1.00"].map(|cells| format!("{since},,s:1,{cells},1,\"inv-1\"\r\n"));
    assert_eq!(csv.text, format!("{header}\r\n{}", rows.concat()));
    let next = api.get(&format!("{path}?since={since}&limit=1")).json["next"].as_str().unwrap().to_owned();
    for other in ["format=csv", "dates=effective"] {
        api.get(&format!("{path}?cursor={next}&{other}")).assert_problem(400, "invalid_request");
    }
    assert_eq!(api.get(&format!("{path}?cursor={next}")).json["data"].as_array().unwrap().len(), 2);
    api.get(&format!("/v1/ledgers/EUR/accounts/s:b/entries?cursor={next}")).assert_problem(400, "invalid_request");
    let newest = api.get(&format!("{path}?limit=1&order=desc")).json["next"].as_str().unwrap().to_owned();
    api.get(&format!("{path}?order=asc&cursor={newest}")).assert_problem(400, "invalid_request");

    // Forged cursors with a valid checksum, whose position cannot be decoded: MessagePack never uses the byte 0xc1.
    let id = AccountId(api.account("s:a")["number"].as_str().unwrap().parse().unwrap());
    let bad = ListCursor::new(&[0xc1]).unwrap();
    let dates = (None::<u64>, None::<u64>);
    let walk = (cluster.client.map().map.epoch, (1u16, 0u8), Some(bad.clone()));
    for (path, forged) in [
        (path, books::Cursor::new(CursorKind::Statement, &(id, dates, (false, false)), &bad)),
        ("/v1/ledgers/EUR/accounts/s:a/holds", books::Cursor::new(CursorKind::Holds, &id, &bad)),
        ("/v1/ledgers/EUR/accounts", books::Cursor::new(CursorKind::Accounts, &(978u32, None::<u16>), &walk)),
        ("/v1/transactions", books::Cursor::new(CursorKind::Search, &"inv-1".to_owned(), &walk)),
    ] {
        api.get(&format!("{path}?cursor={forged}")).assert_problem(400, "invalid_request");
    }
}

fn late_bookings_take_their_place_by_effective_date(cluster: &TestCluster, api: &Api) {
    api.open(&[("late:a", "500.00")]);
    let book = |name, amount, day: &str| {
        api.pay(name, &json!({"transfers": [leg("late:a", "bank", amount)], "effective_at": day})).assert_status(201);
    };
    book("late:rent", "400.00", "2020-03-01");
    book("late:fee", "1.00", "2020-02-01");
    let get = |rest: &str| api.get(&format!("/v1/ledgers/EUR/accounts/late:a{rest}"));
    get("?at=2020-03-01").has(json!({"balance": "0.00", "dates": "posted", "time_zone": "UTC"}));
    get("?at=2020-03-01&dates=effective").has(json!({"balance": "-1.00", "dates": "effective"}));
    get("?dates=effective").assert_problem(400, "invalid_request");

    let first = get("/entries?dates=effective&since=2020-02-02&limit=1");
    let next = first.json["next"].as_str().unwrap().to_owned();
    first.has(json!({"dates": "effective", "opening": "-1.00", "closing": "99.00", "data": [{"balance": "-401.00"}]}));
    // Before the period, before the cursor, and after it.
    for (name, day) in [("late:1", "2020-01-01"), ("late:2", "2020-02-15"), ("late:3", "2020-04-01")] {
        book(name, "10.00", day);
    }
    let rest = json!({"dates": "effective", "opening": "-1.00", "data": [{"balance": "99.00"}], "next": null});
    get(&format!("/entries?cursor={next}")).has(rest);
    let csv = get("/entries?dates=effective&since=2020-02-02&format=csv").assert_status(200);
    let balances: Vec<_> = csv.text.lines().map(|row| row.split(',').nth(5).unwrap()).collect();
    assert_eq!(balances, ["balance", "-21.00", "-421.00", "-431.00", "69.00"]);
    assert!(csv.text.lines().all(|row| row.split(',').nth(1) != Some("")), "{}", csv.text);
    assert_eq!(csv.header("drachma-dates"), "effective");
    let output = cluster.run_cli(0, "balance late:a --ledger EUR --at 2020-03-01 --dates effective");
    assert!(output.starts_with("-21.00\n") && output.contains("By effective dates"), "{output}");
}

fn a_csv_statement_has_more_rows_than_any_page(_: &TestCluster, api: &Api) {
    api.open(&[("csv:a", "1.00")]);
    let payment = json!({"transfers": vec![leg("bank", "csv:a", "1.00"); 100]});
    for number in 0..11 {
        api.pay(&format!("csv:{number}"), &payment).assert_status(201);
    }
    for query in ["", "&dates=effective"] {
        let csv = api.get(&format!("/v1/ledgers/EUR/accounts/csv:a/entries?format=csv{query}")).assert_status(200);
        let balances: Vec<_> = csv.text.lines().skip(1).map(|row| row.split(',').nth(5).unwrap()).collect();
        assert_eq!(balances, (1..=1101).map(|units| format!("{units}.00")).collect::<Vec<_>>());
    }
}

fn a_search_finds_each_transaction_once(_: &TestCluster, api: &Api) {
    api.open(&[("f:a", "10.00"), ("f:b", "0.00"), ("f:c", "0.00")]);
    let legs = [leg("f:a", "f:b", "1.00"), leg("f:a", "f:c", "1.00"), leg("bank", "f:c", "1.00")];
    api.pay("f:1", &json!({"transfers": legs, "reference": "inv 88/ä"})).assert_status(201);
    api.pay("f:2", &json!({"transfers": legs, "reference": "inv 88/ä", "hold": {"expires": false}})).assert_status(201);
    api.pay("f:3", &json!({"transfers": legs, "reference": "inv 88"})).assert_status(201);
    api.follow("f:4", "f:1/reverse", json!({"full": true})).assert_status(201);
    assert_eq!(api.list("/v1/transactions", "text=INV+88%2F%C3%84", 100).len(), 3);
    api.get("/v1/transactions?text=inv+88%2F%E4").assert_problem(400, "invalid_request");
    for limit in [1, 100] {
        assert_eq!(
            column(&api.list("/v1/transactions", "reference=inv+88%2F%C3%A4", limit), "id"),
            ["f:1", "f:2", "f:4"]
        );
    }
}

fn a_batch_has_a_result_for_each_transaction(_: &TestCluster, api: &Api) {
    api.open(&[("b:a", "0.00"), ("b:poor", "0.00")]);
    let item = |id: &str, from, amount| json!({"id": id, "transfers": [leg(from, "b:a", amount)]});
    let items = [item("b:1", "bank", "1.00"), item("b:2", "b:poor", "1.00"), item("b:3", "bank", "1")];
    let results = json!([
        {"id": "b:1", "status": 201, "transaction": {"outcome": "committed"}, "problem": null},
        {"id": "b:2", "status": 402, "problem": {"code": "exceeds_credits", "pointer": "#/transfers/0"}},
        {"id": "b:3", "status": 400, "replayed": false, "problem": {"code": "invalid_amount"}},
    ]);
    let expected =
        json!({"committed": 1, "rejected": 1, "conflict": 0, "refused": 1, "unknown": 0, "results": results});
    let first = api.post("/v1/batch", json!({"transactions": items})).assert_status(200).has(expected.clone());
    let again = api.post("/v1/batch", json!({"transactions": items})).has(expected);
    assert_has(&again.json["results"], &json!([{"replayed": true}, {"replayed": true}, {}]));
    assert_eq!(api.pay("b:1", &one("bank", "b:a", "1.00")).json, first.json["results"][0]["transaction"]);

    let items: Vec<Value> = (0..1000).map(|index| item(&format!("b:many:{index}"), "bank", "0.01")).collect();
    let all = json!({"transactions": items});
    crate::support::wait_until("the batch commits", || {
        api.post("/v1/batch", all.clone()).assert_status(200).json["committed"] == 1000
    });
    assert_eq!(api.balance("b:a"), "11.00");
}

fn keys_change_with_money_and_are_read_with_it(_: &TestCluster, api: &Api) {
    api.open(&[("k:a", "10.00")]);
    let stock = [
        json!({"key": "item/1", "put": "shop"}),
        json!({"key": "item/2", "add": 5}),
        json!({"key": "ff", "put": "00", "hex": true}),
    ];
    api.pay("k:stock", &json!({"writes": stock})).assert_status(201);
    let sale = json!({
        "transfers": [leg("k:a", "bank", "4.00")],
        "conditions": [
            {"committed": "k:stock"},
            {"ledger": "EUR", "account": "k:a", "of": "available", "at_least": "6.00"},
            {"key": "item/1", "equals": "shop"},
        ],
        "writes": [{"key": "item/1", "put": "k:a"}, {"key": "item/2", "add": -1}],
    });
    api.pay("k:1", &sale).assert_status(201);
    api.pay("k:2", &sale).assert_problem(402, "condition").has(json!({"pointer": "#/conditions/2"}));

    let account = json!({"ledger": "EUR", "name": "k:a"});
    let keys = json!([{"key": "item/2"}, {"key": "none"}, {"key": "ff", "hex": true}]);
    let read =
        api.post("/v1/reads", json!({"accounts": [account], "keys": keys, "scans": [{"from": "item/", "limit": 1}]}));
    read.assert_status(200).has(json!({
        "accounts": [{"name": "k:a", "balance": "6.00"}],
        "keys": [{"value": "4"}, {"key": "none", "value": null}, {"key": "ff", "value": "00", "hex": true}],
        "scans": [{"data": [{"key": "item/1", "value": "k:a"}], "next": "item/2"}],
    }));
    for (ledger, code) in [("EUR", "no_such_account"), ("XXX", "no_such_ledger")] {
        let read = api.post("/v1/reads", json!({"accounts": [account, {"ledger": ledger, "name": "nobody"}]}));
        read.assert_problem(404, code).has(json!({"pointer": "#/accounts/1"}));
    }
}

fn a_hold_is_raised_and_released(_: &TestCluster, api: &Api) {
    api.open(&[("r:a", "10.00")]);
    let hold = |amount| json!({"hold": {"expires": false}, "transfers": [leg("r:a", "bank", amount)]});
    api.pay("r:1", &hold("6.00")).assert_status(201);
    let raised = api.follow("r:2", "r:1/release", hold("9.00")).assert_status(201);
    raised.has(json!({"releases": "r:1", "transfers": [{"effect": "released"}, {"effect": "held"}]}));
    assert_has(&api.account("r:a"), &json!({"held": "9.00", "available": "1.00"}));
    api.follow("r:3", "r:2/release", json!({})).assert_status(201);
    api.transaction("r:2").has(json!({"hold": {"state": "released", "ended_by": "r:3"}}));
    assert_has(&api.account("r:a"), &json!({"held": "0.00", "balance": "10.00"}));
}

fn the_commands_of_the_guide_work(cluster: &TestCluster, api: &Api) {
    if Command::new("curl").arg("--version").output().is_err() {
        return skip("there is no curl");
    }
    let guide = include_str!("../../../docs/guides/http.md");
    // `clients/tests/test_pages.py` runs the later sections.
    let (walkthrough, _) = guide.split_once("\n## Test an application\n").unwrap();
    let blocks = walkthrough.split("```sh\n").skip(1);
    let script: String = blocks.map(|block| block.split("```").next().unwrap()).collect();
    let script = script.replace("http://127.0.0.1:7100", &cluster.http(cluster.nodes()[0]));
    let script = script.replace("curl -s", "curl -sS --fail --retry 30");
    let output = Command::new("bash").args(["-ec", &script]).current_dir(&cluster.scratch.0).output().unwrap();
    assert!(output.status.success() && text(&output.stdout).contains(r#""balance":"79.80""#), "{output:?}");
    assert_eq!([api.balance("customer:alice"), api.balance("seller:bob")], ["42.80", "30.00"]);
}

fn a_move_expires_the_cursors_of_lists_over_groups(cluster: &TestCluster, api: &Api) {
    let path = "/v1/ledgers/EUR/accounts";
    let before = api.transaction("s:1").assert_status(200);
    let accounts = api.list(path, "", 100);
    let page = api.get(&format!("{path}?limit=1")).json;
    let shards = cluster.client.map().map.owners.len();
    continues_across(api, || drop(cluster.run_cli(0, &format!("shard move s0-s{} g2", shards - 1))));
    api.get(&format!("{path}?cursor={}", page["next"].as_str().unwrap())).assert_problem(410, "cursor_expired");
    assert_eq!(column(&api.list(path, "", 100), "name"), column(&accounts, "name"));
    api.transaction("s:1")
        .assert_status(200)
        .has(json!({"at": before.json["at"], "transfers": before.json["transfers"]}));
}

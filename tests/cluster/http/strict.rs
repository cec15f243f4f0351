//! A request must be explicit: an omitted field or a word such as `all` never means the whole amount or an endless
//! hold. These checks run on the clusters of other tests.

use std::borrow::Cow;

use drachma_client::Status;
use drachma_client::books::Date;
use drachma_formats::date;
use drachma_payments::{DriverRequest, DriverResponse, Ledger, Leg, Payer, Payment};
use serde_json::{Value, json};

use super::api::{Api, Reply, assert_has, count, leg, one};
use crate::support::TestCluster;

pub(super) fn full_amounts_and_endless_holds_must_be_explicit(cluster: &TestCluster, api: &Api) {
    // No preference brings the short forms back.
    let callers = [api.clone(), api.with("prefer", "handling=strict"), api.with("prefer", "handling=lenient")];
    api.open(&[("x:a", "9.00"), ("x:b", "0.00")]);
    let hold = |terms| json!({"transfers": [leg("x:b", "x:a", "4.00")], "hold": terms});
    let send = |api: &Api, key, action: &str, body: &Value| {
        api.with("Idempotency-Key", key).post(&format!("/v1/transactions{action}"), body.clone())
    };
    for (key, action, implicit, explicit, pointer) in [
        ("x:sweep", "", one("x:a", "x:b", "all"), one("x:a", "x:b", "sweep"), "#/transfers/0/amount"),
        ("x:hold", "", hold(json!({})), hold(json!({"expires": false})), "#/hold"),
        ("x:capture", "/x:hold/capture", json!({}), json!({"full": true}), "#/amounts"),
        ("x:refund", "/x:capture/reverse", json!({}), json!({"full": true, "amounts": []}), "#/amounts"),
    ] {
        for caller in &callers {
            send(caller, key, action, &implicit).assert_status(400).has(json!({"pointer": pointer}));
        }
        let first = send(api, key, action, &explicit).assert_status(201);
        for caller in &callers {
            send(caller, key, action, &explicit).assert_replays(&first);
            send(caller, key, action, &implicit).assert_status(400).has(json!({"final": false}));
        }
    }
    assert_eq!([api.balance("x:a"), api.balance("x:b")], ["0.00", "9.00"]);

    for body in [json!({"full": false}), json!({"amounts": []}), json!({"full": true, "amounts": ["1.00"]})] {
        send(api, "x:more", "/x:sweep/reverse", &body).assert_problem(400, "invalid_request");
    }
    let empty = |api: &Api| api.with("Idempotency-Key", "x:more").ask("POST", "/v1/transactions/x:sweep/reverse", "");
    empty(api).assert_problem(400, "invalid_request").assert_contains("full");
    empty(&api.without("Content-Type")).assert_problem(400, "invalid_request");

    let item = |id, from, to, amount| json!({"id": id, "transfers": [leg(from, to, amount)]});
    let items = [item("x:2", "x:b", "x:a", "1.00"), item("x:1", "x:b", "x:a", "all")];
    let refusal = api.post("/v1/batch", json!({"transactions": items})).assert_problem(400, "invalid_amount");
    refusal.has(json!({"pointer": "#/transactions/1/transfers/0/amount"})).assert_contains("sweep");
    api.transaction("x:2").assert_status(404);

    cluster.run_cli(2, "pay x:b x:a all --ledger EUR --name x:3");
    cluster.run_cli(2, "pay x:b x:a --ledger EUR --name x:3");
    cluster.assert_cli(0, "pay x:b x:a --sweep --ledger EUR --name x:3", "9.00");
    cluster.run_cli(2, "txn reverse x:3 --name x:4");
    cluster.assert_cli(0, "txn reverse x:3 --full --name x:4", "9.00");
    cluster.run_cli(2, "transfer 1 2 --sweep");
}

pub(super) fn a_caller_cannot_misdate(cluster: &TestCluster, api: &Api) {
    api.open(&[("y:a", "0.00")]);
    let dated = |at| json!({"transfers": [leg("bank", "y:a", "5.00")], "effective_at": at});
    let refund = |at| json!({"amounts": ["1.00"], "effective_at": at});
    let refused = |reply: Reply| reply.assert_problem(400, "invalid_request").has(json!({"pointer": "#/effective_at"}));

    let typo = dated("2925-03-01T00:00:00Z");
    refused(api.pay("y:typo", &typo));
    let command = "pay bank y:a 5.00 --ledger EUR --effective-at 2925-03-01 --name y:typo";
    cluster.assert_cli(2, command, "a year ahead");

    // A caller whose clock is wrong sends it all the same. Its retries must learn that it has paid.
    let date = Date(date::parse("2925-03-01").unwrap());
    let payment =
        Payment { effective_at: Some(date.into()), ..Payment::of([Leg::parse("EUR", "bank", "y:a", "5.00").unwrap()]) };
    let mut payer = Payer::new(&"y:typo".parse().unwrap(), Cow::Owned(payment), date).unwrap();
    payer.on_answer(Ok(DriverResponse::Ledger(Ledger { name: "EUR".parse().ok(), number: 978, scale: 2 })));
    let DriverRequest::Transact(transaction) = payer.question() else { panic!("a payment only needs its ledger") };
    assert_eq!(cluster.block_on(cluster.client.transact(transaction, None)).status, Status::Committed);
    assert_eq!(api.pay("y:typo", &typo).assert_status(201).header("idempotent-replayed"), "true");
    cluster.assert_cli(0, command, "replayed");
    assert_eq!(api.balance("y:a"), "5.00");

    api.pay("y", &dated("2020-03-01T00:00:00Z")).assert_status(201);
    refused(api.follow("y:1", "y/reverse", refund("2020-02-29T00:00:00Z")));
    api.follow("y:1", "y/reverse", refund("2020-03-01T00:00:00Z")).assert_status(201);
}

/// A hold of 7 from an account, on condition that it has no other.
fn only_hold(ledger: &str, from: &str) -> Value {
    json!({
        "transfers": [{"ledger": ledger, "from": from, "to": "bank", "amount": "7"}],
        "hold": {"seconds": 3600},
        "conditions": [{"ledger": ledger, "account": from, "of": "held", "at_most": "0"}],
    })
}

pub(super) fn held_counts_outgoing_holds_under_every_rule(cluster: &TestCluster, api: &Api) {
    for (name, rule, from, to) in [
        ("z:loan", "no_credit_balance", "z:loan", "bank"),
        ("z:wallet", "no_overdraft", "bank", "z:wallet"),
        ("z:free", "none", "bank", "z:free"),
    ] {
        let path = format!("/v1/ledgers/JPY/accounts/{name}");
        let yen = |from, to, amount| json!([{"ledger": "JPY", "from": from, "to": to, "amount": amount}]);
        api.put(&path, json!({"rule": rule})).assert_status(201);
        api.pay(name, &json!({"transfers": yen(from, to, "100")})).assert_status(201);
        api.pay(&format!("{name}:in"), &json!({"transfers": yen("bank", name, "3"), "hold": {"seconds": 3600}}))
            .assert_status(201);
        let replies = api.race(4, |api, index| api.pay(&format!("{name}:{index}"), &only_hold("JPY", name)));
        assert_eq!((count(&replies, 201), count(&replies, 402)), (1, 3), "{rule}: {replies:?}");

        let amounts = json!({"held": "7", "incoming": "3"});
        api.get(&path).has(amounts.clone());
        let listed = api.list("/v1/ledgers/JPY/accounts", "", 100).into_iter().find(|account| account["name"] == name);
        assert_has(&listed.unwrap(), &amounts);
        let shown = cluster.run_cli(0, &format!("account show {name} --ledger JPY --output json"));
        assert!(shown.contains(r#""held":"7","incoming":"3""#), "{shown}");
        for (status, most) in [(1, "6"), (0, "7")] {
            let condition = json!({"ledger": "JPY", "account": name, "at_most": most, "of": "held"});
            let body = json!({"conditions": [condition], "transfers": yen("bank", name, "0")});
            cluster.scratch.file("held.json", &body.to_string());
            cluster.run_cli(status, &format!("txn run held.json --run-id {name}:at-most-{most}"));
        }
    }
}

//! Keys, retries and races: nothing pays twice.

use drachma_client::books::TxnName;
use drachma_client::{Operation, Status, Transaction, Transfer};
use drachma_protocol::model::{AccountName, Naming, RecordReply};
use serde_json::{Value, json};

use super::api::{Api, assert_has, count, leg, one};
use super::strict::{
    a_caller_cannot_misdate, full_amounts_and_endless_holds_must_be_explicit,
    held_counts_outgoing_holds_under_every_rule,
};
use super::{checks, run, start};
use crate::support::{TestCluster, wait_until};

#[test]
fn payments_over_http_never_pay_twice() {
    let (cluster, api) = start("http-payments", &[1, 2, 3]);
    run(
        &cluster,
        &api,
        checks![
            copies_of_a_request_get_the_same_answer,
            a_payment_is_found_or_cancelled_by_its_key,
            a_reused_key_is_a_conflict_on_every_path,
            only_one_of_several_racing_bodies_under_a_key_pays,
            the_first_response_that_arrives_may_be_a_replay,
            a_rejection_says_that_it_uses_up_the_key,
            racing_refunds_never_exceed_the_payment,
            a_reversal_passes_through_an_empty_account,
            a_repeated_sweep_is_a_replay_and_zero_is_nothing,
            a_capture_covers_every_leg,
            no_spelling_of_an_amount_pays_a_hundredfold,
            only_an_account_with_a_rule_can_be_swept,
            only_what_was_posted_can_be_reversed,
            a_cancel_is_no_refund,
            names_have_one_spelling,
            racing_partial_reversals_all_commit,
            a_forged_note_proves_nothing,
            names_may_begin_with_a_sign,
            a_name_with_a_home_pays_once,
            names_with_a_home_hold_capture_and_refund,
            a_malformed_home_shows_the_right_form,
            full_amounts_and_endless_holds_must_be_explicit,
            a_caller_cannot_misdate,
            held_counts_outgoing_holds_under_every_rule,
        ],
    );
    api.get("/v1/ledgers/EUR/trial-balance").assert_status(200).has(json!({"balance": "0.00"}));
    cluster.quiescent_state();
    cluster.run_cli(0, "cluster audit");
}

fn copies_of_a_request_get_the_same_answer(_: &TestCluster, api: &Api) {
    api.open(&[("h1:a", "100.00"), ("h1:b", "0.00")]);
    let replies = api.race(9, |api, _| api.pay("h1", &one("h1:a", "h1:b", "20.00")).assert_status(201));
    assert!(
        replies.iter().all(|reply| reply.text == replies[0].text && reply.header("location") == "/v1/transactions/h1")
    );
    // Other spellings of the same request.
    let body = r#"{ "transfers": [{"amount": "20.0", "code": 1, "to": "h1:b", "from": "h1:a", "ledger": "EUR"}], "metadata": {} }"#;
    api.with("Idempotency-Key", "\"h1\"").ask("POST", "/v1/transactions", body).assert_replays(&replies[0]);
    assert_eq!(api.balance("h1:b"), "20.00");
}

fn a_payment_is_found_or_cancelled_by_its_key(_: &TestCluster, api: &Api) {
    api.open(&[("h3:a", "1.00")]);
    let paid = api.pay("h3:paid", &one("h3:a", "bank", "1.00")).assert_status(201);
    api.transaction("h3:paid").assert_status(200).has(paid.json);

    api.transaction("h3:late").assert_problem(404, "no_such_transaction");
    for _ in 0..2 {
        api.cancel("h3:late")
            .assert_status(200)
            .has(json!({"id": "h3:late", "outcome": "rejected", "final": true, "code": "cancelled"}));
    }
    for amount in ["1.00", "2.00"] {
        api.pay("h3:late", &one("bank", "h3:a", amount)).assert_problem(402, "cancelled");
    }
    api.transaction("h3:late")
        .assert_status(200)
        .has(json!({"outcome": "rejected", "code": "cancelled", "transfers": []}));
    assert_eq!(api.balance("h3:a"), "0.00");
}

fn a_reused_key_is_a_conflict_on_every_path(_: &TestCluster, api: &Api) {
    api.open(&[("h4:a", "10.00"), ("h4:b", "10.00")]);
    let legs = [leg("h4:a", "bank", "1.00"), leg("h4:b", "bank", "1.00")];
    let first = api.pay("h4", &json!({"transfers": legs})).assert_status(201);
    api.pay("h4:hold", &json!({"transfers": legs, "hold": {"expires": false}})).assert_status(201);
    for reply in [
        api.pay("h4", &json!({"transfers": [legs[1], legs[0]]})),
        api.pay("h4", &json!({"transfers": legs, "metadata": {"a": "b"}})),
        api.pay("h4", &json!({"transfers": legs, "hold": {"expires": false}})),
        api.pay("h4", &json!({"transfers": legs, "writes": [{"key": "h4", "put": "1"}]})),
        api.pay("h4", &one("h4:missing", "bank", "1.00")),
        api.follow("h4", "h4:hold/capture", json!({"full": true})),
        api.follow("h4", "h4:hold/release", json!({})),
        api.follow("h4", "open:h4:a/reverse", json!({"amounts": ["1.00", "1.00"]})),
        api.follow("h4", "h4/reverse", json!({"full": true})),
    ] {
        reply.assert_problem(422, "idempotency_conflict").has(json!({"id": "h4", "existing": first.json}));
    }
    let batch = api.post("/v1/batch", json!({"transactions": [{"id": "h4", "transfers": [legs[0]]}]}));
    batch.assert_status(200).has(json!({
        "conflict": 1,
        "results": [{"status": 422, "problem": {"code": "idempotency_conflict", "existing": null}}]
    }));
    assert_has(&api.account("h4:a"), &json!({"balance": "9.00", "held": "1.00"}));
}

fn only_one_of_several_racing_bodies_under_a_key_pays(_: &TestCluster, api: &Api) {
    let payers = ["h5:a", "h5:b", "h5:c", "h5:d", "h5:e", "h5:f"];
    api.open(&payers.map(|name| (name, "9.00")));
    api.open(&[("h5:to", "0.00")]);
    for round in 0..3 {
        let replies = api.race(6, |api, index| api.pay(&format!("h5:{round}"), &one(payers[index], "h5:to", "1.00")));
        assert_eq!((count(&replies, 201), count(&replies, 422)), (1, 5), "{replies:?}");
    }
    let item = |id, payer| json!({"id": id, "transfers": [leg(payer, "h5:to", "1.00")]});
    let items = [item("h5:same", "h5:a"), item("h5:same", "h5:a"), item("h5:other", "h5:a"), item("h5:other", "h5:b")];
    api.post("/v1/batch", json!({"transactions": items}))
        .assert_status(200)
        .has(json!({"committed": 3, "conflict": 1}));
    assert_eq!(api.balance("h5:to"), "5.00");
}

fn the_first_response_that_arrives_may_be_a_replay(_: &TestCluster, api: &Api) {
    api.open(&[("h6:a", "0.00")]);
    let body = one("bank", "h6:a", "1.00");
    let unread = api.with("Idempotency-Key", "h6").send("POST", "/v1/transactions", body.to_string());
    wait_until("the payment commits", || api.transaction("h6").status == 200);
    drop(unread);
    assert_eq!(api.pay("h6", &body).assert_status(201).header("idempotent-replayed"), "true");
    api.get("/v1/openapi.json").assert_contains("Even your first response may be a replay");
}

fn a_rejection_says_that_it_uses_up_the_key(_: &TestCluster, api: &Api) {
    api.open(&[("h7:a", "5.00"), ("h7:b", "0.00")]);
    let body = json!({"transfers": [leg("h7:a", "bank", "1.00"), leg("h7:b", "bank", "1.00")]});
    let cause = json!({"id": "h7", "pointer": "#/transfers/1", "account": "h7:b"});
    let first = api.pay("h7", &body).assert_problem(402, "exceeds_credits").has(cause.clone());
    let first =
        first.assert_contains("h7:b has too little available. No money moved. Another attempt needs a new name.");
    api.pay("h7:top-up", &one("bank", "h7:b", "1.00")).assert_status(201);
    api.pay("h7", &body).assert_replays(&first);
    api.transaction("h7").assert_status(200).has(cause).has(json!({"outcome": "rejected", "code": "exceeds_credits"}));
    api.cancel("h7").assert_status(200).has(json!({"code": "exceeds_credits"}));
    api.pay("h7:again", &body).assert_status(201);
    api.get(first.json["type"].as_str().unwrap()).assert_status(200).assert_contains("Insufficient funds");
}

fn racing_refunds_never_exceed_the_payment(_: &TestCluster, api: &Api) {
    api.open(&[("h8:a", "10.00"), ("h8:b", "100.00")]);
    api.pay("h8", &one("h8:a", "h8:b", "10.00")).assert_status(201);
    let refund = |api: &Api, index| api.follow(&format!("h8:{index}"), "h8/reverse", json!({"amounts": ["4.00"]}));
    let replies = api.race(6, refund);
    assert_eq!((count(&replies, 201), count(&replies, 402)), (2, 4), "{replies:?}");
    for (index, first) in replies.iter().enumerate() {
        refund(api, index).assert_replays(first);
    }

    let rest = api.follow("h8:rest", "h8/reverse", json!({"full": true})).assert_status(201);
    let rest =
        rest.has(json!({"reverses": "h8", "transfers": [{"from": "h8:b", "amount": "2.00", "effect": "reversed"}]}));
    let again = api.with("Idempotency-Key", "h8:rest");
    again.post("/v1/transactions/h8/reverse", json!({"full": true})).assert_replays(&rest);
    api.follow("h8:more", "h8/reverse", json!({"full": true})).assert_problem(402, "exceeds_reversible");
    let payment = api.transaction("h8").has(json!({"transfers": [{"reversed": "10.00"}]}));
    assert_eq!((payment.json["reversals"].as_array().unwrap().len(), api.balance("h8:a")), (3, json!("10.00")));
}

fn a_reversal_passes_through_an_empty_account(_: &TestCluster, api: &Api) {
    api.open(&[("h9:a", "5.00"), ("h9:middle", "0.00"), ("h9:b", "0.00")]);
    api.pay("h9", &json!({"transfers": [leg("h9:a", "h9:middle", "5.00"), leg("h9:middle", "h9:b", "5.00")]}))
        .assert_status(201);
    let half = api.follow("h9:half", "h9/reverse", json!({"amounts": ["5.00", "0.00"]}));
    half.assert_problem(402, "exceeds_credits").has(json!({"pointer": "#/amounts/0", "account": "h9:middle"}));
    api.follow("h9:back", "h9/reverse", json!({"full": true})).assert_status(201);
    assert_eq!(api.balance("h9:a"), "5.00");
}

fn a_repeated_sweep_is_a_replay_and_zero_is_nothing(_: &TestCluster, api: &Api) {
    api.open(&[("h10:a", "7.00"), ("h10:b", "0.00")]);
    api.pay("h10:zero", &one("h10:a", "h10:b", "0.00"))
        .assert_status(201)
        .has(json!({"transfers": [{"amount": "0.00"}]}));
    let body = json!({"transfers": [leg("h10:a", "h10:b", "sweep"), leg("h10:a", "bank", "0.50")]});
    let first =
        api.pay("h10", &body).assert_status(201).has(json!({"transfers": [{"amount": "6.50"}, {"amount": "0.50"}]}));
    api.pay("h10", &body).assert_replays(&first);
    api.pay("h10:top-up", &one("bank", "h10:a", "3.00")).assert_status(201);
    api.pay("h10", &body).assert_replays(&first);
    assert_eq!([api.balance("h10:a"), api.balance("h10:b")], ["3.00", "6.50"]);
}

fn a_capture_covers_every_leg(_: &TestCluster, api: &Api) {
    api.open(&[("h11:a", "20.00"), ("h11:b", "0.00"), ("h11:fees", "0.00")]);
    let legs = [leg("h11:a", "h11:b", "15.00"), leg("h11:a", "h11:fees", "1.00")];
    api.pay("h11", &json!({"hold": {"seconds": 600}, "transfers": legs})).assert_status(201);
    assert_has(&api.account("h11:a"), &json!({"balance": "20.00", "held": "16.00", "available": "4.00"}));
    let open = api.transaction("h11").has(json!({"hold": {"seconds": 600, "state": "open"}}));
    let hold = json!({"transaction": "h11", "amount": "15.00", "from": "h11:a", "to": "h11:b"});
    assert_has(&api.list("/v1/ledgers/EUR/accounts/h11:b/holds", "", 9).into(), &json!([hold]));
    assert!(open.json["hold"]["expires_at"].as_str() > open.json["at"].as_str());

    api.follow("h11:short", "h11/capture", json!({"amounts": ["12.00"]})).assert_problem(400, "invalid_request");
    api.follow("h11:much", "h11/capture", json!({"amounts": ["15.01", "1.00"]}))
        .assert_problem(402, "exceeds_pending_amount");
    api.follow("h11:capture", "h11/capture", json!({"amounts": ["12.00", "0.80"]}))
        .assert_status(201)
        .has(json!({"captures": "h11"}));
    api.follow("h11:late", "h11/release", json!({})).assert_problem(402, "pending_already_posted");
    let captured = json!([{"effect": "held", "captured": "12.00"}, {"captured": "0.80"}]);
    api.transaction("h11")
        .has(json!({"hold": {"state": "captured", "ended_by": "h11:capture"}, "transfers": captured}));
    assert_has(&api.account("h11:a"), &json!({"balance": "7.20", "held": "0.00"}));
    assert_eq!(api.list("/v1/ledgers/EUR/accounts/h11:a/holds", "", 9), [Value::Null; 0]);
}

fn no_spelling_of_an_amount_pays_a_hundredfold(_: &TestCluster, api: &Api) {
    api.open(&[("h12", "0.00")]);
    api.put("/v1/ledgers/JPY/accounts/h12", json!({})).assert_status(201);
    let pay = |ledger, amount: Value| {
        api.pay("h12", &json!({"transfers": [{"ledger": ledger, "from": "bank", "to": "h12", "amount": amount}]}))
    };
    for (ledger, amount) in
        [("EUR", json!("5000")), ("EUR", json!("0.001")), ("EUR", json!(50.0)), ("JPY", json!("50.00"))]
    {
        pay(ledger, amount).assert_problem(400, "invalid_amount").has(json!({"pointer": "#/transfers/0/amount"}));
    }
    pay("978", json!("5000")).assert_problem(400, "invalid_request").has(json!({"pointer": "#/transfers/0/ledger"}));
    // 2^53 + 1, which no JSON number holds.
    pay("JPY", json!("9007199254740993")).assert_status(201);
    api.get("/v1/ledgers/JPY/accounts/h12").has(json!({"balance": "9007199254740993"}));
    assert_eq!(api.balance("h12"), "0.00");
}

fn only_an_account_with_a_rule_can_be_swept(_: &TestCluster, api: &Api) {
    api.open(&[("h22:a", "100.00"), ("h22:b", "0.00")]);
    api.pay("h22", &one("bank", "h22:b", "sweep")).assert_problem(400, "invalid_amount");
    // A rejection stays the answer, although the account now exists without a rule.
    let early = api.pay("h22:early", &one("h22:late", "h22:b", "sweep")).assert_problem(402, "no_such_account");
    api.put("/v1/ledgers/EUR/accounts/h22:late", json!({"rule": "none"})).assert_status(201);
    api.pay("h22:early", &one("h22:late", "h22:b", "sweep")).assert_replays(&early);
    let replies = api.race(6, |api, index| api.pay(&format!("h22:{index}"), &one("h22:a", "h22:b", "sweep")));
    assert_eq!(count(&replies, 201) + count(&replies, 402), 6, "{replies:?}");
    assert_eq!([api.balance("h22:a"), api.balance("h22:b")], ["0.00", "100.00"]);
}

fn only_what_was_posted_can_be_reversed(_: &TestCluster, api: &Api) {
    api.open(&[("h23:a", "10.00"), ("h23:b", "50.00")]);
    api.pay("h23", &json!({"hold": {"expires": false}, "transfers": [leg("h23:a", "h23:b", "10.00")]}))
        .assert_status(201);
    api.follow("h23:capture", "h23/capture", json!({"full": true})).assert_status(201);
    api.follow("h23:1", "h23/reverse", json!({"full": true})).assert_problem(402, "not_reversible");
    api.follow("h23:2", "h23:capture/reverse", json!({"full": true})).assert_status(201);
    api.follow("h23:3", "h23:capture/capture", json!({"full": true})).assert_problem(402, "not_a_hold");
    api.follow("h23:4", "h23:missing/reverse", json!({"full": true})).assert_problem(404, "no_such_transaction");
    assert_eq!(api.balance("h23:a"), "10.00");
}

fn a_cancel_is_no_refund(_: &TestCluster, api: &Api) {
    api.open(&[("h24:a", "0.00")]);
    api.pay("h24", &one("bank", "h24:a", "1.00")).assert_status(201);
    api.cancel("h24").assert_problem(409, "already_committed").assert_contains("nothing was undone");
    // The caller of the cancel may have sent another body.
    api.pay("h24", &one("bank", "h24:a", "2.00")).assert_status(422);
    assert_eq!(api.balance("h24:a"), "1.00");
}

fn names_have_one_spelling(_: &TestCluster, api: &Api) {
    api.open(&[("007", "1.00"), ("7", "2.00")]);
    assert_eq!([api.balance("007"), api.balance("7")], ["1.00", "2.00"]);
    api.get("/v1/ledgers/EUR/accounts/~7").assert_problem(404, "no_such_account");
    for key in ["h25?b", "h25#b", "h25-{id}", "h25/../b", "h25%3Fb", "h25 b", "h25@b", "..", "\"h25", &"a".repeat(256)]
    {
        api.pay(key, &one("bank", "7", "1.00"))
            .assert_problem(400, "invalid_request")
            .has(json!({"parameter": "Idempotency-Key"}));
    }
    api.cancel("h25?b").assert_problem(405, "method_not_allowed");
    api.cancel("h25/b").assert_problem(404, "not_found").assert_contains("%2F");
    api.cancel("h25%3Fb").assert_problem(400, "invalid_request").has(json!({"parameter": "id"}));
    api.pay("h25:a=b", &one("bank", "7", "1.00")).assert_status(201);
    api.transaction("h25%3Aa%3Db").assert_status(200);
    api.pay("h25", &one("bank", "7", "1.00")).assert_status(201);
}

fn racing_partial_reversals_all_commit(_: &TestCluster, api: &Api) {
    api.open(&[("h26:a", "0.00")]);
    api.pay("h26", &one("bank", "h26:a", "6.00")).assert_status(201);
    // Each reversal of a payment takes the next of a series of ids, called slots. All six try the first slot.
    api.race(6, |api, index| {
        api.follow(&format!("h26:{index}"), "h26/reverse", json!({"amounts": ["1.00"]})).assert_status(201)
    });
    assert_eq!(api.balance("h26:a"), "0.00");
}

fn a_forged_note_proves_nothing(cluster: &TestCluster, api: &Api) {
    api.open(&[("h28:bob", "0.00"), ("h28:thief", "0.00")]);
    let body = one("bank", "h28:bob", "5.00");
    api.pay("h28:model", &body).assert_status(201);
    let [model, forged] = ["h28:model", "h28:forged"].map(|name| name.parse::<TxnName>().unwrap());
    let found = cluster.block_on(cluster.client.records(&[model.txn(&cluster.client.map().map)], None)).unwrap();
    let [RecordReply::Found(record, _)] = &found[..] else { panic!("{found:?}") };

    // The note has the digest and the account names of the honest request.
    let [debit, credit] = ["bank", "h28:thief"].map(|name| name.parse::<AccountName>().unwrap().account(978));
    let theft = Transfer { debit, credit, amount: 500, ledger: 978, code: 1, ..Transfer::default() };
    let transaction = Transaction { operations: vec![Operation::Transfer(theft)], ..Transaction::default() };
    let transaction = transaction.named(Naming {
        name: forged,
        ledgers: vec![978],
        note: record.note.clone(),
        refund: None,
        guards: 0,
    });
    assert_eq!(cluster.block_on(cluster.client.transact(&transaction, None)).status, Status::Committed);

    api.pay("h28:forged", &body).assert_problem(422, "idempotency_conflict");
    api.transaction("h28:forged")
        .assert_status(200)
        .has(json!({"transfers": [{"to": format!("~{}", credit.0), "amount": "5.00"}]}));
}

/// One in 32 keys in URL-safe base64 begins with `-` or `_`.
fn names_may_begin_with_a_sign(cluster: &TestCluster, api: &Api) {
    api.open(&[("-Xa", "9.00"), ("_Xb", "9.00")]);
    let body = one("-Xa", "_Xb", "1.00");
    for key in ["-Zq3_w", "_Zq3-w", "--Zq3", "-h7@978:-Xa"] {
        let first =
            api.pay(key, &body).assert_status(201).has(json!({"id": key, "transfers": [{"from": "-Xa", "to": "_Xb"}]}));
        api.get(first.header("location")).assert_status(200).has(json!({"id": key}));
        api.pay(key, &body).assert_replays(&first);
        let pay = format!("pay --output json --timeout 30s --ledger EUR --name {key} -- -Xa _Xb 1.00");
        let paid = cluster.cli(&pay.split(' ').collect::<Vec<_>>());
        assert!(paid.status.success() && String::from_utf8_lossy(&paid.stdout).contains("\"replayed\""), "{paid:?}");
        cluster.assert_cli(0, &format!("txn show {key}"), "committed");
        cluster.run_cli(0, &format!("txn reverse {key} 0.25 --name -r{key}"));
    }
    api.follow("_back", "-Zq3_w/reverse", json!({"amounts": ["0.75"]}))
        .assert_status(201)
        .has(json!({"reverses": "-Zq3_w"}));
    assert_eq!(api.balance("-Xa"), "6.75");
    api.get("/v1/changes?ledger=EUR&account=-Xa")
        .assert_status(200)
        .assert_contains("\"name\":\"-Zq3_w\"")
        .assert_contains("\"account_name\":\"-Xa\"");
    api.cancel("-never").assert_status(200);
    api.pay("-never", &body).assert_problem(402, "cancelled");
}

fn a_name_with_a_home_pays_once(_: &TestCluster, api: &Api) {
    api.open(&[("home:a", "10.00"), ("home:b", "10.00")]);
    let key = "home@978:home:a";
    let body = one("home:a", "home:b", "1.00");
    let first = api.pay(key, &body).assert_status(201).has(json!({"id": key}));
    api.pay(key, &body).assert_replays(&first);
    api.pay(&format!("\"{key}\""), &body).assert_replays(&first);
    api.pay(key, &one("home:b", "bank", "1.00"))
        .assert_problem(422, "idempotency_conflict")
        .has(json!({"existing": first.json}));
    api.get(first.header("location")).assert_status(200).has(first.json.clone());
    api.transaction("home%40978%3Ahome%3Aa").assert_status(200).has(json!({"id": key}));
    api.cancel(key).assert_problem(409, "already_committed");

    // The home is part of the name, and need not take part in the payment.
    for other in ["home", "home@978:home:b", "home@978:bank", "home@~42"] {
        api.transaction(other).assert_problem(404, "no_such_transaction");
        api.pay(other, &body).assert_status(201).has(json!({"id": other}));
    }
    api.cancel("home:late@978:home:a").assert_status(200).has(json!({"code": "cancelled"}));
    api.pay("home:late@978:home:a", &body).assert_problem(402, "cancelled");
    assert_eq!(api.balance("home:a"), "5.00");
}

fn names_with_a_home_hold_capture_and_refund(_: &TestCluster, api: &Api) {
    api.open(&[("card@a.example", "20.00"), ("card:shop", "0.00")]);
    let [auth, capture] = ["auth", "capture"].map(|name| format!("card:{name}@978:card@a.example"));
    let refund = "card:refund@978:card:shop";
    api.pay(&auth, &json!({"transfers": [leg("card@a.example", "card:shop", "15.00")], "hold": {"expires": false}}))
        .assert_status(201);
    api.follow(&capture, &format!("{auth}/capture"), json!({"amounts": ["12.00"]}))
        .assert_status(201)
        .has(json!({"captures": auth}));
    let first = api.follow(refund, &format!("{capture}/reverse"), json!({"amounts": ["5.00"]})).assert_status(201);
    api.follow(refund, &format!("{capture}/reverse"), json!({"amounts": ["5.00"]})).assert_replays(&first);
    api.follow("card:more", &format!("{capture}/reverse"), json!({"amounts": ["7.01"]}))
        .assert_problem(402, "exceeds_reversible");

    api.transaction(&auth).has(json!({"hold": {"state": "captured", "ended_by": capture}}));
    api.transaction(&capture).has(json!({"reversals": [refund]}));
    let entries = api.get("/v1/ledgers/EUR/accounts/card:shop/entries").assert_status(200);
    entries.has(json!({"closing": "7.00", "data": [{"transaction": capture}, {"transaction": refund}]}));
}

fn a_malformed_home_shows_the_right_form(_: &TestCluster, api: &Api) {
    for key in ["order-1@bank", "order-1@EUR:bank", "order-1@0978:bank"] {
        api.pay(key, &one("bank", "bank", "1.00"))
            .assert_problem(400, "invalid_request")
            .assert_contains("LEDGER_NUMBER:ACCOUNT");
        api.cancel(key).assert_problem(400, "invalid_request").assert_contains("LEDGER_NUMBER:ACCOUNT");
    }
}

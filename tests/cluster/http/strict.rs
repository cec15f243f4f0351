//! Nothing that is missing, and no magic word, means the most. These checks run on the clusters of other tests.

use serde_json::{Value, json};

use super::api::{Api, Reply, assert_has, count, leg, one};
use crate::support::{Rig, until};

pub(super) fn a_strict_caller_writes_out_what_takes_everything(rig: &Rig, api: &Api) {
    let [token] = rig.tokens(["owner --lenient"]);
    let lenient = api.as_user(&token);
    let polite = lenient.with("prefer", "handling=strict");
    api.get("/v1/whoami").has(json!({"strict": true}));
    lenient.get("/v1/whoami").has(json!({"strict": false}));

    api.open(&[("x:a", "9.00"), ("x:b", "0.00")]);
    let hold = |terms| json!({"transfers": [leg("x:b", "x:a", "4.00")], "hold": terms});
    let send = |api: &Api, key, action: &str, body: &Value| {
        api.with("Idempotency-Key", key).post(&format!("/v1/transactions{action}"), body.clone())
    };
    for (key, action, old, new, pointer) in [
        ("x:sweep", "", one("x:a", "x:b", "all"), one("x:a", "x:b", "sweep"), "#/transfers/0/amount"),
        ("x:hold", "", hold(json!({})), hold(json!({"expires": false})), "#/hold"),
        ("x:capture", "/x:hold/capture", json!({}), json!({"full": true}), "#/amounts"),
        ("x:refund", "/x:capture/reverse", json!({}), json!({"full": true, "amounts": []}), "#/amounts"),
    ] {
        for strict in [api, &polite] {
            send(strict, key, action, &old).is(400).has(json!({"pointer": pointer}));
        }
        let first = send(&lenient, key, action, &old).is(201);
        for (caller, body) in [(api, &new), (api, &old), (&lenient, &new)] {
            send(caller, key, action, body).replays(&first);
        }
    }
    assert_eq!([api.balance("x:a"), api.balance("x:b")], ["0.00", "9.00"]);
    until("the log names the token", || rig.log(rig.nodes()[0]).contains("a lenient token uses a form"));

    for body in [json!({"full": false}), json!({"amounts": []}), json!({"full": true, "amounts": ["1.00"]})] {
        for caller in [api, &lenient] {
            send(caller, "x:more", "/x:sweep/reverse", &body).fails(400, "invalid_request");
        }
    }
    // An empty body is absent. A lenient caller would get everything for one that it has lost.
    let empty = |api: &Api| api.with("Idempotency-Key", "x:more").ask("POST", "/v1/transactions/x:sweep/reverse", "");
    empty(api).fails(400, "invalid_request").says("full");
    empty(&api.without("Content-Type")).fails(400, "invalid_request");
    empty(&lenient).fails(400, "malformed_json");

    let item = |id, from, to, amount| json!({"id": id, "transfers": [leg(from, to, amount)]});
    let items =
        [item("x:1", "x:b", "x:a", "all"), item("x:2", "x:b", "x:a", "1.00"), item("x:sweep", "x:a", "x:b", "all")];
    let results =
        json!([{"id": "x:1", "status": 400}, {"id": "x:2", "status": 201}, {"status": 201, "replayed": true}]);
    api.post("/v1/batch", json!({"transactions": items})).is(200).has(json!({"results": results}));

    // The commands take both forms.
    rig.expect(0, "transfer x:b x:a --sweep --ledger EUR --name x:3", "8.00");
    rig.expect(0, "transfer reverse x:3 --full", "8.00");
    rig.expect(2, "transfer 1 2 --sweep", "a sweep needs a ledger with a name");
    rig.says(2, "transfer x:b x:a --ledger EUR");
}

pub(super) fn a_strict_caller_cannot_misdate(rig: &Rig, api: &Api) {
    let [token] = rig.tokens(["owner --lenient"]);
    let lenient = api.as_user(&token);
    api.open(&[("y:a", "0.00")]);
    let dated = |at| json!({"transfers": [leg("bank", "y:a", "5.00")], "effective_at": at});
    let refund = |at| json!({"amounts": ["1.00"], "effective_at": at});
    let refused = |reply: Reply| reply.fails(400, "invalid_request").has(json!({"pointer": "#/effective_at"}));

    let typo = dated("2925-03-01T00:00:00Z");
    refused(api.pay("y:typo", &typo));
    let first = lenient.pay("y:typo", &typo).is(201);
    api.pay("y:typo", &typo).replays(&first);
    rig.says(0, "transfer bank y:a 1.00 --ledger EUR --effective-at 2925-03-01");

    api.pay("y", &dated("2020-03-01T00:00:00Z")).is(201);
    refused(api.follow("y:1", "y/reverse", refund("2020-02-29T00:00:00Z")));
    api.follow("y:1", "y/reverse", refund("2020-03-01T00:00:00Z")).is(201);
    lenient.follow("y:2", "y/reverse", refund("2020-02-29T00:00:00Z")).is(201);
}

/// A hold of 7 from an account, on condition that it has no other.
fn only_hold(ledger: &str, from: &str) -> Value {
    json!({
        "transfers": [{"ledger": ledger, "from": from, "to": "bank", "amount": "7"}],
        "hold": {"seconds": 3600},
        "conditions": [{"ledger": ledger, "account": from, "of": "held", "at_most": "0"}],
    })
}

pub(super) fn held_is_what_leaves_an_account_under_every_rule(rig: &Rig, api: &Api) {
    for (name, rule, from, to) in [
        ("z:loan", "no_credit_balance", "z:loan", "bank"),
        ("z:wallet", "no_overdraft", "bank", "z:wallet"),
        ("z:free", "none", "bank", "z:free"),
    ] {
        let path = format!("/v1/ledgers/JPY/accounts/{name}");
        let yen = |from, to, amount| json!([{"ledger": "JPY", "from": from, "to": to, "amount": amount}]);
        api.put(&path, json!({"rule": rule})).is(201);
        api.pay(name, &json!({"transfers": yen(from, to, "100")})).is(201);
        api.pay(&format!("{name}:in"), &json!({"transfers": yen("bank", name, "3"), "hold": {"seconds": 3600}}))
            .is(201);
        let replies = api.race(4, |api, index| api.pay(&format!("{name}:{index}"), &only_hold("JPY", name)));
        assert_eq!((count(&replies, 201), count(&replies, 402)), (1, 3), "{rule}: {replies:?}");

        let amounts = json!({"held": "7", "incoming": "3"});
        let number = api.get(&path).has(amounts.clone()).json["number"].clone();
        let listed = api.list("/v1/ledgers/JPY/accounts", "", 100).into_iter().find(|it| it["name"] == name);
        assert_has(&listed.unwrap(), &amounts);
        let shown = rig.says(0, &format!("account show {name} --ledger JPY --output json"));
        assert!(shown.contains(r#""held":"7","incoming":"3""#), "{shown}");
        for (status, most) in [(1, 6), (0, 7)] {
            let raw = format!("[[conditions]]\nat_most = {{ account = {number}, balance = {most}, of = 'held' }}\n");
            rig.says(status, &format!("txn {}", rig.scratch.file("held.txn", &raw)));
        }
    }
}

/// For a cluster of an earlier release. Returns the checks for after `upgrade finish`.
pub(crate) fn held_before_the_raise<'a>(rig: &'a Rig, api: &'a Api) -> impl FnOnce() + 'a {
    api.put("/v1/ledgers/LOAN", json!({"number": 4711, "scale": 0})).is(201);
    let create = |name, rule| api.put(&format!("/v1/ledgers/LOAN/accounts/{name}"), json!({"rule": rule})).is(201);
    let [.., loan] = [create("bank", "none"), create("free", "none"), create("loan", "no_credit_balance")];
    let first = api.pay("held:free", &only_hold("LOAN", "free")).is(201);
    api.pay("held:free:2", &only_hold("LOAN", "free")).fails(402, "condition");
    let raw = format!("[[conditions]]\nat_most = {{ account = {}, balance = 0, of = 'held' }}\n", loan.json["number"]);
    let raw = format!("txn {}", rig.scratch.file("held.txn", &raw));
    if rig.map_of(rig.nodes()[0]).founding_level() == 1 {
        api.pay("held:loan", &only_hold("LOAN", "loan")).fails(400, "invalid_request").says("upgrade finish");
        rig.expect(2, &raw, "upgrade finish");
    }
    move || {
        until("the level is known", || api.pay("held:loan", &only_hold("LOAN", "loan")).status == 201);
        api.pay("held:loan:2", &only_hold("LOAN", "loan")).fails(402, "condition");
        api.pay("held:free", &only_hold("LOAN", "free")).replays(&first);
        rig.says(1, &raw);
    }
}

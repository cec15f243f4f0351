//! `GET /v1/events` and `drachma changes --named`. The checks run on the cluster of [`super::changes`].

use drachma_client::{Operation, Reason, Status, Transfer};
use serde_json::{Value, json};

use super::api::{Api, Reply, assert_has, leg, one};
use super::changes::now;
use super::schema::assert_obeys;
use crate::support::{TestCluster, transfer, wait_until};

/// A request that is no long poll.
fn get(api: &Api, query: &str) -> Reply {
    let reply = Reply::read(api.without("Prefer").send("GET", &format!("/v1/events?{query}"), ""));
    assert_obeys("/v1/events", &reply);
    reply
}

/// The events of all pages.
fn read(api: &Api, from: &str, query: &str) -> Vec<Value> {
    let mut events = Vec::new();
    let mut from = from.to_owned();
    loop {
        let page = get(api, &format!("from={from}&{query}")).assert_status(200).json;
        events.extend_from_slice(page["data"].as_array().unwrap());
        if page["has_more"] == false {
            return events;
        }
        from = page["cursor"].as_str().unwrap().to_owned();
    }
}

fn ids(events: &[Value]) -> Vec<&Value> {
    events.iter().map(|event| &event["id"]).collect()
}

pub(super) fn events_have_names_and_decimals(cluster: &TestCluster, api: &Api) {
    let from = now(api);
    api.open(&[("card:dana", "100.00")]);
    let reference = "stay-30";
    let metadata = json!({"merchant": "Hotel Aurora"});
    let held = [leg("card:dana", "bank", "7.50"), leg("card:dana", "bank", "1.00")];
    let hold = json!({"transfers": held, "hold": {"seconds": 1}, "reference": reference, "metadata": metadata});
    let receipt = api.pay("auth-8", &hold).assert_status(201).json;
    wait_until("the hold expires", || api.account("card:dana")["held"] == "0.00");
    api.pay("too-much", &one("card:dana", "bank", "999.00")).assert_status(402);
    api.pay("nobody", &one("card:nobody", "bank", "1.00")).assert_status(402);
    let [bank, dana] = ["bank", "card:dana"].map(|name| api.account(name)["number"].as_str().unwrap().parse().unwrap());
    let raw = |id, amount| Operation::Transfer(Transfer { ledger: 978, ..transfer(id, dana, bank, amount) });
    cluster.must_commit(raw(0xe1, 2000));
    assert_eq!(cluster.submit(raw(0xe2, 999_999)), Status::Rejected(Reason::ExceedsCredits));
    cluster.run_cli(0, "kv put events/key value");
    api.put("/v1/ledgers/JPY/accounts/card:eve", json!({"code": 4})).assert_status(201);
    api.ask("PATCH", "/v1/ledgers/JPY/accounts/card:eve", r#"{"closed": true}"#).assert_status(200);

    let page = get(api, &format!("from={from}&balances=card:*")).assert_status(200).json;
    let released = json!([{"ledger": "EUR", "from": "card:dana", "to": "bank", "effect": "released"}]);
    let expiry = json!({"id": "auth-8", "reference": reference, "metadata": metadata, "transfers": released});
    let raw = json!([{"ledger": "EUR", "from": "card:dana", "to": "bank", "amount": "20.00", "effect": "posted"}]);
    let expected = [
        ("account.created", json!({"ledger": "EUR", "name": "card:dana", "rule": "no_overdraft", "closed": false})),
        ("transaction.committed", json!({"id": "open:card:dana", "transfers": [{"amount": "100.00"}]})),
        ("transaction.committed", receipt),
        ("hold.expired", expiry.clone()),
        ("hold.expired", expiry),
        ("transaction.rejected", json!({"id": "too-much", "code": "exceeds_credits", "account": "card:dana"})),
        ("transaction.rejected", json!({"id": "nobody", "code": "no_such_account"})),
        ("transaction.committed", json!({"id": null, "outcome": "committed", "transfers": raw})),
        ("account.created", json!({"ledger": "JPY", "name": "card:eve", "account_code": 4})),
        ("account.updated", json!({"ledger": "JPY", "name": "card:eve", "closed": true})),
    ];
    let data: Vec<_> = expected.iter().map(|(kind, data)| json!({"type": kind, "data": data})).collect();
    let accounts = json!([{"name": "card:eve", "closed": true}, {"name": "card:dana", "balance": "80.00"}]);
    assert_has(&page, &json!({"data": data, "accounts": accounts, "has_more": false}));

    let all = page["data"].as_array().unwrap();
    assert_eq!(ids(&read(api, &from, "limit=1")), ids(all));
    assert_eq!(ids(&read(api, &from, "ledger=JPY")), ids(&all[8..]));
    assert_eq!(ids(&read(api, &from, "ledger=EUR&account=card:nobody")), ids(&all[6..7]));
    assert_eq!(ids(&read(api, &from, "ledger=978&account=card:nobody")), ids(&all[6..7]));
    assert_eq!(ids(&read(api, &from, "type=hold.expired,transaction.rejected&limit=1")), ids(&all[3..7]));
    // The first event is not the last of its transaction, so its cursor repeats that whole transaction.
    for (after, next) in [(0, 0), (1, 2), (9, 10)] {
        assert_eq!(ids(&read(api, all[after]["cursor"].as_str().unwrap(), "limit=3")), ids(&all[next..]));
    }
    let printed = cluster.run_cli(0, &format!("changes --named --from {from} --output json"));
    let printed: Vec<_> = printed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect();
    assert_eq!((ids(&printed), &printed[3]["data"]), (ids(all), &all[3]["data"]));
    get(api, "limit=1")
        .assert_status(200)
        .has(json!({"data": [{"data": {"ledger": "EUR", "name": "bank"}}], "accounts": null}));

    // A commit without an event does not end a long poll.
    let poll = api.send("GET", &format!("/v1/events?from={}", now(api)), "");
    cluster.run_cli(0, "kv put events/key other");
    api.pay("polled", &one("bank", "card:dana", "1.00")).assert_status(201);
    Reply::read(poll).assert_status(200).has(json!({"data": [{"data": {"id": "polled"}}]}));

    // An excessive refund and a payment of zero have no ledger operation, yet their events match the account's filter.
    let from = now(api);
    for name in ["over-refund", "nothing"] {
        let poll = api.send("GET", &format!("/v1/events?from={}&ledger=EUR&account=card:dana", now(api)), "");
        api.pay(&format!("before-{name}"), &one("bank", "card:nobody", "1.00")).assert_status(402);
        match name {
            "nothing" => api.pay(name, &one("bank", "card:dana", "0.00")).assert_status(201),
            _ => api.follow(name, "polled/reverse", json!({"amounts": ["2.00"]})).assert_status(402),
        };
        Reply::read(poll).assert_status(200).has(json!({"data": [{"data": {"id": name}}]}));
    }
    let counts =
        ["EUR", "EUR&account=card:dana", "JPY"].map(|filter| read(api, &from, &format!("ledger={filter}")).len());
    assert_eq!(counts, [4, 2, 0]);
    let printed =
        cluster.run_cli(0, &format!("changes --named --from {from} --ledger EUR --account card:dana --output json"));
    assert_eq!(printed.lines().count(), 2, "{printed}");

    for query in ["from=x", "limit=1001", "keys=", "balances=*a*", "account=card:dana", "type=hold", "type="] {
        get(api, query).assert_problem(400, "invalid_request");
    }
}

pub(super) fn events_keep_to_the_rights(cluster: &TestCluster, api: &Api) {
    let users = [
        "ev-yen --role reader --ledgers 392 --names all",
        "ev-shop --role reader --ledgers 978 --names shop",
        "ev-other --role reader --ledgers 978 --names other",
    ];
    let [yen, shop, other] = cluster.tokens(users).map(|token| api.as_user(&token));
    api.open(&[("rights", "5.00")]);
    let from = now(api);
    let metadata = json!({"secret": "Aurora"});
    api.pay("shop:key", &json!({"writes": [{"key": "events/a", "put": ""}], "metadata": metadata})).assert_status(201);
    let hold = json!({"transfers": [leg("rights", "bank", "1.00")], "hold": {"seconds": 1}, "metadata": metadata});
    api.pay("shop:hold", &hold).assert_status(201);
    wait_until("the hold expires", || api.account("rights")["held"] == "0.00");

    let page = |api: &Api| get(api, &format!("from={from}&balances=r*")).assert_status(200);
    let named = ["shop:key", "shop:hold", "shop:hold"].map(|id| json!({"data": {"id": id, "metadata": metadata}}));
    let whole = page(api).has(json!({"data": named})).json;
    page(&shop).has(json!({"data": named}));
    page(&yen).has(json!({"data": [], "accounts": []}));
    let bare = |index: usize, effect: &str| {
        let data = json!({"id": null, "transfers": [{"from": "rights", "amount": "1.00", "effect": effect}]});
        json!({"id": whole["data"][index]["id"], "data": data})
    };
    let seen =
        page(&other).has(json!({"data": [bare(1, "held"), bare(2, "released")], "accounts": [{"balance": "5.00"}]}));
    assert!(!seen.text.contains("shop") && !seen.text.contains("Aurora"), "{}", seen.text);
}

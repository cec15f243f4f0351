//! Lists of transactions. They run on the cluster of [`super::resources`].

use serde_json::{Value, json};

use super::api::{Api, assert_has, leg, one};
use crate::support::TestCluster;

const PATH: &str = "/v1/transactions";

fn ids(rows: &[Value]) -> String {
    rows.iter().map(|row| row["id"].as_str().unwrap().split('@').next().unwrap()).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn finds(api: &Api, query: &str, expected: &str) {
    for limit in [1, 100] {
        assert_eq!(ids(&api.list(PATH, query, limit)), expected, "{query}, {limit} at a time");
    }
}

/// Pays after a list has been read. That advances all groups to one cut, so the order does not depend on their clocks.
fn pay(api: &Api, key: &str, body: Value, status: u16) -> Value {
    api.get(&format!("{PATH}?limit=1")).assert_status(200);
    api.pay(key, &body).assert_status(status).json
}

pub(super) fn payments_are_found_by_account_text_metadata_amount_and_date(_: &TestCluster, api: &Api) {
    api.open(&[("l:dana", "100.00"), ("l:hotel", "0.00")]);
    let stay = |amount: &str| {
        let transfers = [leg("l:dana", "l:hotel", amount)];
        let metadata = json!({"merchant": "Hotel Aurora"});
        json!({"transfers": transfers, "hold": {"seconds": 3600}, "reference": "stay-30", "metadata": metadata})
    };
    let held = pay(api, "l:auth@978:l:dana", stay("87.50"), 201);
    pay(api, "l:declined", stay("50.00"), 402);
    api.get(PATH).assert_status(200);
    api.follow("l:capture", "l:auth@978:l:dana/capture", json!({"amounts": ["80.00"], "metadata": {"room": "7"}}))
        .assert_status(201);
    let import = json!({"transfers": [leg("bank", "l:dana", "1.00")], "effective_at": "2019-03-01T00:00:00Z"});
    let last = pay(api, "l:import", import, 201);

    let at = |row: &Value| row["at"].as_str().unwrap().to_owned();
    for (query, expected) in [
        ("ledger=EUR&account=l:dana", "l:import l:capture l:auth open:l:dana"),
        ("ledger=EUR&account=l:hotel&outcome=any", "l:capture l:declined l:auth open:l:dana"),
        ("ledger=978&account=l:dana&outcome=rejected", "l:declined"),
        ("ledger=JPY&account=l:dana", ""),
        ("text=L:AUTH", "l:capture l:auth"),
        ("text=hotel+aurora&outcome=any", "l:capture l:declined l:auth"),
        ("text=hotel", ""),
        ("metadata[merchant]=Hotel+Aurora", "l:capture l:auth"),
        ("metadata%5Broom%5D=7&reference=stay-30", "l:capture"),
        ("metadata[room]=Hotel+Aurora", ""),
        ("metadata=merchant%3DHotel+Aurora", "l:capture l:auth"),
        ("metadata=merchant=Hotel+Aurora&metadata=room=a=b", ""),
        ("ledger=EUR&amount=87.5", "l:auth"),
        ("ledger=978&account=l:dana&min_amount=50.00&max_amount=80.00&outcome=any", "l:capture l:declined"),
        ("dates=effective&since=2019-03-01T00:00:00Z&until=2019-03-02T00:00:00Z", "l:import"),
        ("until=2019-03-02T00:00:00Z", ""),
        (format!("ledger=EUR&account=l:dana&since={}&until={}", at(&held), at(&last)).as_str(), "l:capture l:auth"),
    ] {
        finds(api, query, expected);
    }
    assert_eq!(api.list(PATH, "metadata[merchant]=Hotel+Aurora", 9)[1..], [held]);
    let first = api.get(&format!("{PATH}?limit=1")).has(json!({"data": [last]})).json;
    assert!(first["searched_to"].as_str() >= last["at"].as_str(), "{first}");
    let entries = api.get("/v1/ledgers/EUR/accounts/l:hotel/entries").json;
    assert_has(&entries["data"], &json!([{"transaction": "l:capture", "metadata": {"room": "7"}}]));

    let next = first["next"].as_str().unwrap();
    for query in [
        "ledger=EUR&account=",
        "amount=1",
        "ledger=EUR&amount=1.00&min_amount=1.00",
        "ledger=EUR&min_amount=2.00&max_amount=1.00",
        "since=2020-01-02T00:00:00Z&until=2020-01-01T00:00:00Z",
        "text=",
        "outcome=all",
        "metadata=a",
        "metadata=a=1&metadata[a]=2",
        "metadata[a]=1&metadata[a]=2",
        format!("cursor={next}&text=other").as_str(),
        format!("cursor={next}&reference=other").as_str(),
        format!("cursor={next}00").as_str(),
    ] {
        api.get(&format!("{PATH}?{query}")).assert_problem(400, "invalid_request");
    }
    api.get(&format!("{PATH}?account=l:dana"))
        .assert_problem(400, "invalid_request")
        .has(json!({"parameter": "ledger"}));
    api.get(&format!("{PATH}?ledger=978&amount=30")).assert_problem(400, "invalid_amount");
    api.get(&format!("{PATH}?ledger=XXX")).assert_problem(404, "no_such_ledger");
}

pub(super) fn a_search_by_reference_alone_omits_payments_of_zero(_: &TestCluster, api: &Api) {
    api.open(&[("r4:shop", "0.00")]);
    pay(api, "r4:zero", json!({"transfers": [leg("bank", "r4:shop", "0.00")], "reference": "r4"}), 201);
    finds(api, "reference=r4", "");
    finds(api, "reference=r4&outcome=committed", "r4:zero");
}

pub(super) fn a_tenant_lists_only_its_own(cluster: &TestCluster, api: &Api) {
    let users = ["yen --role reader --ledgers 392 --names all", "r29 --role reader --ledgers 978 --names r29"];
    let [yen, prefixed] = cluster.tokens(users).map(|token| api.as_user(&token));
    api.open(&[("r29:a", "0.00")]);
    for (key, mut body) in [
        ("r29:key", json!({"writes": [{"key": "r29/1", "put": "x"}]})),
        ("r29:paid", one("bank", "r29:a", "1.00")),
        ("other:paid", one("bank", "r29:a", "1.00")),
    ] {
        body["metadata"] = json!({"note": "r29"});
        pay(api, key, body, 201);
    }
    finds(api, "text=r29", "other:paid r29:paid r29:key");
    finds(&prefixed, "outcome=any", "r29:paid r29:key");
    finds(&yen, "text=r29", "");
    yen.get(&format!("{PATH}?ledger=978")).assert_problem(403, "denied");
}

/// Checks that a list continues after a move as it would have before.
pub(super) fn continues_across(api: &Api, a_move: impl FnOnce()) {
    let all = api.list(PATH, "outcome=any", 1000);
    let first = api.get(&format!("{PATH}?outcome=any&limit=7")).json;
    a_move();
    assert_eq!(api.list(PATH, &format!("cursor={}", first["next"].as_str().unwrap()), 300), all[7..]);
}

//! Tokens, rights, browsers and tenants.

use drachma_client::books::{AccountName, TxnName};
use drachma_client::{CreateResult, NewAccount, Status, TxnId};
use drachma_protocol::placement::map::ShardMap;
use serde_json::json;

use super::api::{Api, Reply, leg, one};
use super::{checks, run, start};
use crate::support::TestCluster;

#[test]
fn a_token_has_only_its_users_rights() {
    let (cluster, api) = start("http-access", &[1]);
    api.open(&[("alice", "100.00")]);
    run(
        &cluster,
        &api,
        checks![
            the_rights_are_those_of_the_token,
            single_permissions_allow_one_task_and_a_denial_names_the_missing_one,
            an_expired_token_gets_no_more_events,
            a_page_in_a_browser_cannot_pay,
            stored_markup_stays_data,
            the_first_contact_is_plain_http,
            another_tenant_can_neither_use_up_a_name_nor_see_it,
            another_ledgers_manager_cannot_take_an_accounts_number,
            a_ledgers_scale_needs_no_keys_and_never_changes,
            a_retry_cannot_pay_in_another_cluster,
            a_denial_names_a_payer_that_does_not_exist,
            a_name_of_another_ledger_looks_like_one_that_does_not_exist,
            only_an_unbounded_user_can_fill_up_an_account_and_the_sums_still_add_up,
        ],
    );
}

fn single_permissions_allow_one_task_and_a_denial_names_the_missing_one(cluster: &TestCluster, api: &Api) {
    let [signup, checkout, desk, disputes] = cluster
        .tokens([
            "signup --role open",
            "checkout --role pay",
            "desk --role refund,authors",
            "disputes --role refund,force",
        ])
        .map(|token| api.as_user(&token));
    let lacks = |reply: Reply, permission: &str| {
        reply.assert_problem(403, "denied").assert_contains(&format!("lacks the permission `{permission}`"));
    };
    for account in ["buyer", "seller"] {
        signup.put(&format!("/v1/ledgers/EUR/accounts/{account}"), json!({})).assert_status(201);
    }
    lacks(signup.put("/v1/ledgers/EUR/accounts/mint", json!({"rule": "none"})), "issue");
    let chart = json!({"lines": [{"label": "Cash", "type": "asset", "match": "bank"}]});
    lacks(signup.put("/v1/ledgers/EUR/chart", chart), "books");
    let top_up = one("bank", "buyer", "100.00");
    lacks(desk.pay("top-up", &top_up), "pay");
    lacks(checkout.pay("top-up", &top_up), "issue");
    api.pay("top-up", &top_up).assert_status(201);

    // Several names, so that their homes are in both groups.
    for sale in ["sale-a", "sale-b", "sale-c", "sale-d"] {
        let key = |step: &str| format!("{sale}:{step}");
        let legs = [leg("buyer", "seller", "0.00"), leg("buyer", "seller", "9.00"), leg("buyer", "bank", "1.00")];
        checkout.pay(&key("hold"), &json!({"transfers": legs, "hold": {"seconds": 600}})).assert_status(201);
        let amounts = json!({"amounts": ["0.00", "8.00", "1.00"]});
        checkout.follow(sale, &key("hold/capture"), amounts).assert_status(201);
        desk.transaction(sale).has(json!({"by": "checkout"}));

        let reverse = format!("{sale}/reverse");
        let half = || json!({"amounts": ["0.00", "4.00", "0.50"]});
        lacks(checkout.follow(&key("refund"), &reverse, half()), "refund");
        let first = desk.follow(&key("refund"), &reverse, half()).assert_status(201);
        disputes.follow(&key("refund"), &reverse, half()).assert_replays(&first);
        let forced = || json!({"amounts": half()["amounts"], "force": true});
        lacks(desk.follow(&key("chargeback"), &reverse, forced()), "force");
        disputes.follow(&key("chargeback"), &reverse, forced()).assert_status(201);
        desk.follow(&key("more"), &reverse, half()).has(json!({"code": "exceeds_reversible"}));
    }
    assert_eq!(api.balance("buyer"), "100.00");
}

fn an_expired_token_gets_no_more_events(cluster: &TestCluster, api: &Api) {
    let [token] = cluster.tokens(["guest --role reader --expires 3s"]);
    let guest = api.as_user(&token);
    let poll = guest.with("Prefer", "wait=3").get("/v1/events?from=now");
    poll.assert_problem(401, "unauthenticated").assert_contains("the token expired at");
    guest.get("/v1/whoami").assert_problem(401, "unauthenticated");
    cluster.assert_cli(0, "access token list", "expired");
}

fn the_rights_are_those_of_the_token(cluster: &TestCluster, api: &Api) {
    let [(till, till_token), (reports, _)] =
        cluster.tokens(["till --role poster", "reports --role reader"]).map(|token| (api.as_user(&token), token));
    let body = one("alice", "bank", "1.00");
    reports.pay("h13", &body).assert_problem(403, "denied");
    reports.cancel("h13").assert_problem(403, "denied");
    till.put("/v1/ledgers/EUR/accounts/h13", json!({})).assert_problem(403, "denied");
    let dated = json!({"transfers": body["transfers"], "effective_at": "2020-01-01T00:00:00Z"});
    till.pay("h13", &dated).assert_problem(403, "denied");
    till.get("/v1/cluster").assert_problem(403, "denied");
    till.get("/v1/whoami").assert_status(200).has(json!({"user": "till", "roles": ["poster"], "read_only": false}));
    till.pay("h13", &body).assert_status(201);
    api.transaction("h13").has(json!({"by": "till"}));
    reports.transaction("h13").assert_status(200).has(json!({"by": null}));

    cluster.run_cli(0, &format!("access token revoke {till_token}"));
    let refused = till.pay("h13:revoked", &body).assert_problem(401, "unauthenticated");
    assert_eq!(refused.header("www-authenticate"), "Bearer");
    api.transaction("h13:revoked").assert_status(404);
}

fn only_an_unbounded_user_can_fill_up_an_account_and_the_sums_still_add_up(cluster: &TestCluster, api: &Api) {
    let [new, old] = cluster
        .tokens(["new --role poster", "old --role poster --max-amount unlimited"])
        .map(|token| api.as_user(&token));
    api.put("/v1/ledgers/HUGE", json!({"number": 128, "scale": 0})).assert_status(201);
    api.put("/v1/ledgers/HUGE/accounts/b", json!({})).assert_status(201);
    for name in ["a", "c", "d"] {
        api.put(&format!("/v1/ledgers/HUGE/accounts/{name}"), json!({"rule": "none"})).assert_status(201);
    }
    let leg = |from, to, amount: u128| json!({"ledger": "HUGE", "from": from, "to": to, "amount": amount.to_string()});
    let to_and_fro = |from, to, amount| json!({"transfers": [leg(from, to, amount), leg(to, from, amount)]});
    let default_limit = 1 << 88;
    let above_limit = 1 << 89;
    new.get("/v1/whoami").has(json!({"max_amount": "309485009821345068724781056"}));
    api.pay("huge:1", &to_and_fro("a", "b", u128::MAX - 10))
        .assert_problem(403, "denied")
        .assert_contains("max_amount");
    new.pay("huge:1", &to_and_fro("a", "b", default_limit + 1)).assert_problem(403, "denied");
    new.pay("huge:1", &to_and_fro("a", "b", default_limit)).assert_status(201);

    // The limit also applies to a full capture, a full reversal and a sweep, which name no amount.
    let hold = json!({"transfers": [leg("a", "b", above_limit)], "hold": {"expires": false}});
    new.pay("huge:hold", &hold).assert_problem(403, "denied");
    old.pay("huge:hold", &hold).assert_status(201);
    new.follow("huge:2", "huge:hold/capture", json!({"full": true})).assert_problem(403, "denied");
    new.follow("huge:2", "huge:hold/release", json!({})).assert_status(201);
    old.pay("huge:paid", &json!({"transfers": [leg("a", "b", above_limit)]})).assert_status(201);
    new.follow("huge:3", "huge:paid/reverse", json!({"full": true})).assert_problem(403, "denied");
    let sweep = json!({"transfers": [{"ledger": "HUGE", "from": "b", "to": "a", "sweep": true}]});
    new.pay("huge:3", &sweep).assert_problem(403, "denied");

    old.pay("huge:4", &to_and_fro("c", "d", u128::MAX)).assert_status(201);
    let sum = "680564733843114866966034595138435547134";
    api.get("/v1/ledgers/HUGE/trial-balance")
        .assert_status(200)
        .has(json!({"debits": sum, "credits": sum, "balance": "0"}));
    cluster.run_cli(0, "backup huge --create");
    for source in ["", " --backup huge"] {
        cluster.assert_cli(0, &format!("ledger trial-balance --ledger HUGE{source}"), sum);
    }
}

fn a_page_in_a_browser_cannot_pay(cluster: &TestCluster, api: &Api) {
    let body = one("alice", "bank", "1.00");
    let cookie = format!("token={}", cluster.owner_token());
    let basic = format!("Basic {}", cluster.owner_token());
    api.without("Authorization").with("Cookie", &cookie).pay("h14", &body).assert_problem(401, "unauthenticated");
    api.with("Authorization", &basic).pay("h14", &body).assert_problem(401, "unauthenticated");
    for form in ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data; application/json"] {
        api.with("Content-Type", form).pay("h14", &body).assert_problem(415, "unsupported_media_type");
    }
    // Without CORS, the preflight fails.
    let page = api.without("Authorization").with("Origin", "https://evil.example");
    page.with("Access-Control-Request-Method", "POST").ask("OPTIONS", "/v1/transactions", "").assert_status(405);
    // DNS rebinding: the request reaches this node under a foreign host name.
    for rebound in
        [api.with("Host", "evil.example:7100"), api.with("Host", "localhost.evil.example"), api.without("Host")]
    {
        rebound.pay("h14", &body).assert_problem(421, "wrong_host");
        for path in &["/", "/v1/health"] {
            drop(rebound.get(path).assert_problem(421, "wrong_host"));
        }
    }
    api.transaction("h14").assert_status(404);
}

fn stored_markup_stays_data(_: &TestCluster, api: &Api) {
    api.open(&[("h15", "0.00")]);
    let metadata = json!({"<b>": "<img src=x onerror=alert(1)>\u{0}\r\n"});
    let key = "../../v1/h15?<script>";
    let writes = json!([{"key": key, "put": "</script>"}]);
    let body = json!({
        "transfers": [leg("bank", "h15", "1.00")],
        "reference": "=cmd|' /c'!A1",
        "metadata": metadata,
        "writes": writes
    });
    api.pay("h15", &body).assert_status(201);
    let shown = api.with("Accept", "text/html").transaction("h15").has(json!({"metadata": metadata}));
    assert_eq!(shown.header("content-type"), "application/json");
    api.post("/v1/reads", json!({"keys": [{"key": key}]})).has(json!({"keys": [{"key": key, "value": "</script>"}]}));
    api.with("Accept", "text/csv")
        .get("/v1/ledgers/EUR/accounts/h15/entries")
        .assert_status(200)
        .assert_contains(",\"'=cmd|' /c'!A1\"\r\n");
    for path in
        ["/problems/%3Cscript%3E", "/console/../Cargo.toml", "/console/..%2Fopenapi.json", "/v1/ledgers/EUR/../.."]
    {
        assert!(!api.get(path).assert_problem(404, "not_found").text.contains("<script"));
    }
}

fn the_first_contact_is_plain_http(cluster: &TestCluster, api: &Api) {
    // The cluster's own connections use TLS, with certificates that no browser accepts.
    assert!(cluster.client.identity().is_some() && cluster.http(cluster.nodes()[0]).starts_with("http://127.0.0.1:"));
    for path in ["/", "/v1/health", "/v1/openapi.json"] {
        assert_eq!(api.without("Authorization").get(path).assert_status(200).header("strict-transport-security"), "");
    }
}

fn another_tenant_can_neither_use_up_a_name_nor_see_it(cluster: &TestCluster, api: &Api) {
    let users =
        ["shop --role poster --ledgers 978 --names shop", "rival --role poster --ledgers 392 --names rival --keys all"];
    let [shop, rival] = cluster.tokens(users).map(|token| api.as_user(&token));
    cluster.add_users(&["rival"]);
    let native = cluster.client_as("rival");
    let name = "shop:1".parse::<TxnName>().unwrap();
    let map = native.map().map;
    let txn = name.txn(&map);
    assert!(!cluster.block_on(native.settle(txn, Some(std::time::Duration::from_secs(2)))).status.is_final());
    // The same id under the shard's reserved account is a different transaction, so cancelling it leaves the name free.
    let of_keys = TxnId { id: txn.id, first: ShardMap::reserved(map.shard_of(txn.first).unwrap()) };
    assert!(matches!(cluster.block_on(native.settle(of_keys, None)).status, Status::Rejected(_)));
    rival.cancel("shop:1").assert_problem(403, "denied");

    let body = one("alice", "bank", "1.00");
    shop.pay("shopping:1", &body).assert_problem(403, "denied");
    shop.pay("shop:1", &body).assert_status(201);
    rival.transaction("shop:1").assert_problem(404, "no_such_transaction");
    rival.get("/v1/ledgers/EUR/accounts/alice").assert_problem(403, "denied");
    // The name is the rival's, but the ledger is not.
    api.pay("rival:1", &body).assert_status(201);
    let own = json!({"transfers": [{"ledger": "JPY", "from": "bank", "to": "nobody", "amount": "1"}]});
    rival.pay("rival:1", &own).assert_problem(422, "idempotency_conflict").has(json!({"existing": null}));
    rival.transaction("rival:1").assert_problem(404, "no_such_transaction");
    rival.get("/v1/ledgers").assert_status(200).has(json!({"data": [{"name": "JPY"}]}));
}

fn another_ledgers_manager_cannot_take_an_accounts_number(cluster: &TestCluster, api: &Api) {
    cluster.add_users(&["squatter --role manager --ledgers 392 --names all"]);
    let [squatter] = cluster.tokens(["squatter"]).map(|token| api.as_user(&token));
    let id = "seller:bob".parse::<AccountName>().unwrap().account(978);
    let created = cluster.block_on(cluster.client_as("squatter").create_accounts(&[NewAccount::new(id, 392)], None));
    assert_eq!(created, [Ok(CreateResult::Moved)]);
    squatter.put(&format!("/v1/ledgers/JPY/accounts/~{}", id.0), json!({})).assert_status(400);
    squatter.pay("h20", &json!({"create": [{"ledger": "JPY", "name": format!("~{}", id.0)}]})).assert_status(400);
    squatter.put("/v1/ledgers/JPY/accounts/seller:bob", json!({})).assert_status(201);
    api.put("/v1/ledgers/EUR/accounts/seller:bob", json!({}))
        .assert_status(201)
        .has(json!({"number": id.0.to_string()}));
}

fn a_ledgers_scale_needs_no_keys_and_never_changes(cluster: &TestCluster, api: &Api) {
    let users = ["keyless --role poster --ledgers 978 --names all", "keyed --role poster --keys all"];
    let [keyless, keyed] = cluster.tokens(users).map(|token| api.as_user(&token));
    keyless.post("/v1/reads", json!({"keys": [{"key": "a"}]})).assert_problem(403, "denied");
    keyless.pay("h21", &one("alice", "bank", "1.00")).assert_status(201);
    keyed.put("/v1/ledgers/USD", json!({"number": 840, "scale": 2})).assert_problem(403, "denied");
    for (name, number, scale) in [("EUR", 978, 0), ("EUR", 979, 2), ("EURO", 978, 0)] {
        api.put(&format!("/v1/ledgers/{name}"), json!({"number": number, "scale": scale}))
            .assert_problem(409, "exists_different");
    }
    keyless.get("/v1/ledgers/EUR").assert_status(200).has(json!({"name": "EUR", "number": 978, "scale": 2}));
}

fn a_retry_cannot_pay_in_another_cluster(cluster: &TestCluster, api: &Api) {
    let (other, owner) = start("http-other", &[1]);
    owner.open(&[("alice", "100.00")]);
    let digest = |token: String| token.parse::<drachma_tls::Token>().unwrap().digest().to_string();
    let shared = digest(cluster.owner_token());
    let own = digest(other.owner_token());
    let there = owner.as_user(&cluster.owner_token());
    there.get("/v1/whoami").assert_problem(401, "unauthenticated");
    other.edit_access(|text| text.replace(&own, &shared));

    let body = one("alice", "bank", "1.00");
    let first = api.pay("h27", &body).assert_status(201);
    let cluster_id = first.header("drachma-cluster");
    let refused = there.with("Drachma-Cluster", cluster_id).pay("h27", &body).assert_problem(421, "wrong_cluster");
    assert_ne!(refused.header("drachma-cluster"), cluster_id);
    assert_eq!(there.balance("alice"), "100.00");
    api.with("Drachma-Cluster", cluster_id).pay("h27", &body).assert_replays(&first);
}

fn a_denial_names_a_payer_that_does_not_exist(cluster: &TestCluster, api: &Api) {
    let [bounded] = cluster.tokens(["bounded --role pay --ledgers 978 --names all"]).map(|token| api.as_user(&token));
    let legs = [leg("alice", "bank", "1.00"), leg("alcie", "bank", "1.00")];
    for body in [json!({"transfers": legs}), json!({"transfers": legs, "hold": {"seconds": 600}})] {
        let denied = bounded.pay("h29", &body).assert_problem(403, "denied");
        denied.has(json!({"detail": "the paying account alcie does not exist"}));
    }
    // A payer that exists is not blamed.
    bounded.pay("h29", &one("bank", "alice", "1.00")).assert_problem(403, "denied").assert_contains("`issue`");
    bounded.pay("h29", &one("alice", "bank", "1.00")).assert_status(201);
    let typo = api.pay("h29:owner", &one("alcie", "bank", "1.00"));
    typo.assert_problem(402, "no_such_account").has(json!({"account": "alcie", "pointer": "#/transfers/0"}));
}

fn a_name_of_another_ledger_looks_like_one_that_does_not_exist(cluster: &TestCluster, api: &Api) {
    let [spy] = cluster.tokens(["spy --role manager --ledgers 392 --names spy"]).map(|token| api.as_user(&token));
    let probe = |ledger: &str, account: &str| {
        let number = format!("~{}", account.parse::<AccountName>().unwrap().account(978).0);
        let pay = |what: &str, body| spy.pay(&format!("spy:{account}:{what}"), &body);
        let leg = |ledger, from, to| json!({"ledger": ledger, "from": from, "to": to, "amount": "1"});
        let mut replies = vec![
            spy.get(&format!("/v1/ledgers/{ledger}")),
            spy.get(&format!("/v1/ledgers/{}", ledger.to_lowercase())),
            spy.get(&format!("/v1/ledgers/{ledger}/trial-balance")),
            spy.get(&format!("/v1/changes?ledger={ledger}")),
            spy.get(&format!("/v1/events?ledger={ledger}")),
            spy.put(&format!("/v1/ledgers/{ledger}"), json!({"number": 5, "scale": 0})),
            pay("ledger", json!({"transfers": [leg(ledger, "a", "b")]})),
            spy.get(&format!("/v1/ledgers/978/accounts/{account}")),
            spy.put(&format!("/v1/ledgers/JPY/accounts/{number}"), json!({})),
            spy.post("/v1/reads", json!({"accounts": [{"ledger": "JPY", "name": number}]})),
            pay("to", json!({"transfers": [leg("JPY", "bank", &number)]})),
            pay("from", json!({"transfers": [leg("JPY", &number, "bank")]})),
            pay("if", json!({"conditions": [{"ledger": "JPY", "account": number, "at_least": "0"}]})),
        ];
        replies.extend(
            ["", "/entries", "/holds"].map(|suffix| spy.get(&format!("/v1/ledgers/JPY/accounts/{number}{suffix}"))),
        );
        let output =
            replies.iter().map(|reply| format!("{} {} {}", reply.status, reply.json["code"], reply.json["detail"]));
        let anonymize = |text: String| {
            text.replace(&number, "~").replace(account, "name").to_lowercase().replace(&ledger.to_lowercase(), "?")
        };
        output.map(anonymize).collect::<Vec<_>>()
    };
    assert_eq!(probe("EUR", "alice"), probe("XYZ", "nobody"));
    spy.get("/v1/ledgers/jpy").assert_problem(403, "denied").assert_contains("did you mean JPY?");
}

//! Closing a period.

use drachma_client::books::STATEMENT_LIMIT;
use drachma_client::{Status, new_id};
use drachma_protocol::model::{AccountName, LedgerDefinition, Transaction, Transfer};
use serde_json::{Value, json};

use super::api::{Api, leg};
use super::schema::assert_obeys;
use super::start;
use crate::support::TIMEOUT;

const CLOSE: &str = "/v1/ledgers/EUR/close-period";
const CLOSING: &str = "/v1/ledgers/EUR/closing";
const OCTOBER: &str = "dates=effective&since=2020-10-01T00:00:00Z&until=2020-11-01T00:00:00Z";
const CLOSED_BEFORE: &str = "2020-11-01T00:00:00.000000Z";

fn booking(day: &str, amount: &str) -> Value {
    json!({"transfers": [leg("bank", "alice", amount)], "effective_at": format!("2020-{day}T00:00:00Z")})
}

fn before(day: &str) -> Value {
    json!({"before": format!("2020-{day}T00:00:00Z")})
}

#[test]
fn a_closed_period_rejects_late_bookings_and_its_report_is_final() {
    let (cluster, api) = start("http-periods", &[1]);
    api.put("/v1/ledgers/EUR/accounts/alice", json!({})).assert_status(201);
    api.pay("september", &booking("09-30", "100.00")).assert_status(201);
    let october = api.pay("october", &booking("10-31", "20.00")).assert_status(201);
    let report = |query: &str| api.get(&format!("/v1/ledgers/EUR/report?{OCTOBER}{query}")).assert_status(200);
    let statement = || api.get(&format!("/v1/ledgers/EUR/accounts/alice/entries?{OCTOBER}")).assert_status(200);
    assert_eq!(api.get(CLOSING).assert_status(200).json, json!({}));

    let [finance, till, tenant] = cluster
        .tokens([
            "finance --role manager --ledgers 978 --keys own --names finance",
            "till --role importer",
            "tenant --role manager --ledgers 392 --names all",
        ])
        .map(|token| api.as_user(&token));
    for unauthorized in [&till, &tenant] {
        unauthorized.post(CLOSE, before("11-01")).assert_problem(403, "denied");
    }
    till.post(CLOSE, before("11-01")).assert_contains("the permission `books`");
    api.post(CLOSE, json!({"before": "2999-01-01T00:00:00Z"}))
        .assert_problem(400, "invalid_request")
        .has(json!({"pointer": "#/before"}));
    api.post("/v1/ledgers/USD/close-period", before("11-01")).assert_problem(404, "no_such_ledger");
    for ambiguous in ["today", "1d", "2020-11-01T01:30:00"] {
        api.post(CLOSE, json!({"before": ambiguous})).assert_problem(400, "invalid_request");
    }
    let preview = json!({"complete": false, "totals": {"all": {"debits": "120.00"}}});
    finance
        .post(CLOSE, json!({"before": "2020-11-01", "dry_run": true}))
        .assert_status(200)
        .has(json!({"closed_before": CLOSED_BEFORE, "time_zone": "UTC", "preview": preview}));
    api.pay("refusals-set-no-fence", &booking("09-01", "1.00")).assert_status(201);

    // A closing needs no chart, and can be repeated.
    finance.post(CLOSE, before("10-01")).assert_status(200);
    let chart = json!({"lines": [{"label": "Cash", "type": "asset", "match": "bank"}]});
    finance.put("/v1/ledgers/EUR/chart", chart).assert_status(200);
    finance.post(CLOSE, before("10-01")).assert_status(200).has(json!({"totals_kept": true}));
    report("").has(json!({"complete": false}));
    statement().has(json!({"complete": false}));

    finance
        .post(CLOSE, before("11-01"))
        .assert_status(200)
        .has(json!({"closed_before": CLOSED_BEFORE, "totals_kept": true}));
    finance.post(CLOSE, before("10-01")).assert_problem(409, "already_closed");
    let closing = till.get(CLOSING).assert_status(200).has(json!({"closed_before": CLOSED_BEFORE}));
    assert_obeys(CLOSING, &closing);

    api.pay("late", &booking("10-31", "5.00")).assert_problem(402, "period_closed");
    api.pay("october", &booking("10-31", "20.00")).assert_replays(&october);
    api.pay("november", &booking("11-01", "7.00")).assert_status(201);
    let figures = json!({"opening": "101.00", "change": "20.00", "closing": "121.00"});
    let kept = report("").has(json!({"complete": true, "totals": {"asset": figures}}));
    assert_eq!(kept.json, report("&recompute=true").json);
    report("&by=name").has(json!({"complete": true}));
    statement().has(json!({"complete": true}));

    announces_each_closing_once(&api);
}

fn announces_each_closing_once(api: &Api) {
    let target = "/v1/events?type=period.closed";
    let closed = |before| json!({"ledger": "EUR", "closed_before": before});
    let events = api.get(target).assert_status(200);
    assert_obeys(target, &events);
    let data = ["2020-10-01T00:00:00.000000Z", CLOSED_BEFORE].map(|before| json!({"data": closed(before)}));
    events.has(json!({"data": data})).assert_contains("finance");
    assert_eq!(api.stream("/v1/changes", "limit=1000").0.matches("\"type\":\"period_closed\"").count(), 2);
}

#[test]
fn closing_entries_leave_the_profit_in_the_cluster_and_in_its_backup() {
    let (cluster, api) = start("http-closing-entries", &[1]);
    let mut lines = vec![json!({"label": "bank", "type": "asset", "match": "bank"})];
    for (name, kind) in [("sales", "income"), ("retained", "equity")] {
        api.put(&format!("/v1/ledgers/EUR/accounts/{name}"), json!({})).assert_status(201);
        lines.push(json!({"label": name, "type": kind, "match": name}));
    }
    let chart = json!({"lines": lines, "closing_code": 99});
    api.put("/v1/ledgers/EUR/chart", chart.clone()).assert_status(200).has(chart);
    for (from, to, code) in [("bank", "sales", 1), ("sales", "retained", 99)] {
        let mut transfer = leg(from, to, "9.00");
        transfer["code"] = json!(code);
        api.pay(to, &json!({"transfers": [transfer], "effective_at": "2020-10-31T00:00:00Z"})).assert_status(201);
    }
    let figures = json!({"totals": {
        "earnings": {"change": "9.00", "closing_entries": "-9.00", "closing": "0.00"},
        "equity": {"change": "0.00", "closing_entries": "9.00", "closing": "9.00"},
    }});
    for day in ["10-01", "11-01"] {
        cluster.run_cli(0, &format!("ledger close-period EUR --before 2020-{day} --yes"));
        api.get(&format!("/v1/ledgers/EUR/report?{OCTOBER}")).assert_status(200).has(figures.clone());
    }
    let sales = "income,0.00,0.00,9.00,9.00,-9.00,0.00";
    api.get(&format!("/v1/ledgers/EUR/report?{OCTOBER}&format=csv")).assert_contains(sales);

    // Without an effective date, which needs a permission of its own, the code hides no revenue.
    let mut sale = leg("bank", "sales", "4.00");
    sale["code"] = json!(99);
    api.pay("undated", &json!({"transfers": [sale]})).assert_status(201);
    let all_sales = "income,0.00,0.00,13.00,13.00,-9.00,4.00";
    api.get("/v1/ledgers/EUR/report?since=2020-10-01&format=csv").assert_contains(all_sales);

    cluster.assert_cli(0, "cluster audit", "clean");
    let url = cluster.scratch.path("backup");
    cluster.run_cli(0, &format!("backup {url} --create"));
    cluster.assert_cli(0, &format!("backup verify {url} --output json"), "\"wrong_closings\":0");
    cluster.assert_cli(0, &format!("ledger report --ledger EUR --until 2020-11-01 --as csv --backup {url}"), sales);
    cluster.assert_cli(0, &format!("ledger report --ledger EUR --as csv --backup {url}"), all_sales);
}

#[test]
fn a_repeated_definition_does_not_shift_closed_months() {
    let (cluster, api) = start("http-late-zone", &[1]);
    for (name, number) in [("AUD", 36), ("NZD", 554)] {
        let without_zone = LedgerDefinition { name: name.parse().unwrap(), number, scale: 2 };
        cluster.block_on(cluster.client.transact(&Transaction::define(new_id(), without_zone), Some(TIMEOUT)));
    }
    cluster.run_cli(0, "ledger close-period AUD --before 2020-11-01 --yes");
    let define = |name| api.put(&format!("/v1/ledgers/{name}"), json!({"scale": 2, "time_zone": "Australia/Sydney"}));
    define("NZD").assert_status(200);
    cluster.run_cli(1, "ledger define AUD --scale 3 --time-zone Australia/Sydney --yes");
    define("AUD").assert_status(409).assert_contains("closed in UTC");
    cluster.run_cli(0, "ledger define AUD --scale 2 --time-zone Australia/Sydney --yes");
    define("AUD").assert_status(200);
}

#[test]
fn a_period_that_is_too_large_for_a_file_fails_visibly() {
    let (cluster, api) = start("http-large-file", &[1]);
    api.put("/v1/ledgers/EUR/accounts/shop", json!({})).assert_status(201);
    // Raw transfers within one group are by far the cheapest entries.
    cluster.run_cli(0, "account move bank shop g1 --ledger EUR");
    let [debit, credit] = ["bank", "shop"].map(|name| name.parse::<AccountName>().unwrap().account(978));
    let sale = Transfer { debit, credit, amount: 1, ledger: 978, code: 1, ..Transfer::default() };
    let sell = |count: u32| {
        let sales: Vec<_> = (0..count).map(|_| Transfer { id: new_id(), ..sale }).collect();
        let answers = cluster.block_on(cluster.client.transfers(&sales, Some(TIMEOUT)));
        assert!(answers.iter().all(|answer| answer.status == Status::Committed));
    };
    let entries = |query: &str| api.get(&format!("/v1/ledgers/EUR/accounts/shop/entries?{query}"));
    for _ in 0..STATEMENT_LIMIT / 5_000 {
        sell(5_000);
    }
    entries("dates=effective&limit=1").assert_status(200);
    sell(1);
    entries("format=csv").assert_problem(400, "too_many_lines");
}

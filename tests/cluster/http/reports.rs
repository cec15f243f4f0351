//! Charts of accounts, reports, and accounts sorted by name.

use drachma_formats::bytes::to_hex;
use drachma_protocol::model::Chart;
use serde_json::{Value, json};

use super::api::{Api, leg};
use super::schema::assert_obeys;
use super::{checks, run, start};
use crate::support::TestCluster;

const CHART: &str = "/v1/ledgers/EUR/chart";
const OCTOBER: &str = "since=2020-10-01T00:00:00Z&until=2020-11-01T00:00:00Z";

fn chart() -> Value {
    json!({"lines": [
        {"label": "Cash", "type": "asset", "match": "bank"},
        {"label": "=Deposits", "type": "liability", "match": "customer:*"},
        {"label": "Fees", "type": "income", "code": 2},
    ]})
}

#[test]
fn a_month_end_is_one_request() {
    let (cluster, api) = start("http-reports", &[1]);
    for (name, code) in [("customer:b", 1), ("customer:a", 2), ("customer:idle", 1), ("fees", 2), ("~100001", 3)] {
        api.put(&format!("/v1/ledgers/EUR/accounts/{name}"), json!({"code": code})).assert_status(201);
    }
    for (day, from, to, amount) in [
        ("10-01", "bank", "customer:a", "800.00"),
        ("11-01", "bank", "customer:b", "120.00"),
        ("10-31", "customer:a", "fees", "20.00"),
        ("09-30", "bank", "customer:b", "100.00"),
        ("10-15", "bank", "~100001", "0.05"),
    ] {
        let payment = json!({"transfers": [leg(from, to, amount)], "effective_at": format!("2020-{day}T00:00:00Z")});
        api.pay(day, &payment).assert_status(201);
    }
    api.get(CHART).assert_problem(404, "no_such_chart");
    api.get("/v1/ledgers/EUR/report").assert_problem(404, "no_such_chart").assert_contains("by name");
    api.put(CHART, chart()).assert_status(200);
    run(
        &cluster,
        &api,
        checks![
            a_report_has_the_signs_of_its_chart,
            a_wrong_chart_or_question_gets_a_clear_error,
            rights_to_the_ledger_alone_govern_its_chart,
            accounts_are_sorted_by_name,
            only_the_command_has_more_than_10_000_lines,
        ],
    );
}

fn a_report_has_the_signs_of_its_chart(cluster: &TestCluster, api: &Api) {
    let report = |query: &str| {
        let target = format!("/v1/ledgers/EUR/report?{OCTOBER}&{query}");
        let reply = api.get(&target).assert_status(200);
        assert_obeys(&target, &reply);
        reply
    };
    assert_eq!(api.get("/v1/ledgers/978/chart").json, chart());
    let closing = |label: &str, closing: &str| json!({"label": label, "closing": closing});
    report("by=chart").has(json!({
        "dates": "effective",
        "time_zone": "UTC",
        "ledger": "EUR",
        "complete": false,
        "lines": [
            {
                "label": "Cash",
                "type": "asset",
                "match": "bank",
                "opening": "100.00",
                "change": "800.05",
                "closing": "900.05"
            },
            {"opening": "100.00", "debits": "20.00", "credits": "800.00", "change": "780.00", "closing": "880.00"},
            {"label": "Fees", "code": 2, "closing": "20.00"},
            {"label": "unassigned", "type": null, "closing": "0.05"},
        ],
        "totals": {"liability": {"closing": "880.00"}, "earnings": {"change": "20.00"}, "all": {"closing": "0.00"}},
    }));
    report("by=chart&dates=posted").has(json!({"complete": false}));
    report("by=name&dates=posted")
        .has(json!({"dates": "posted", "complete": true, "lines": [], "totals": {"asset": null}}));
    let rolled_up = [("bank", "-900.05"), ("customer", "880.00"), ("fees", "20.00"), ("unnamed accounts", "0.05")];
    report("dates=effective&depth=1").has(json!({"lines": rolled_up.map(|(label, sum)| closing(label, sum))}));
    report("dates=effective&by=name&line=Fees").has(json!({"lines": [closing("fees", "20.00")]}));
    report("dates=effective&by=code&match=customer:*&balances=false")
        .has(json!({"lines": [{"code": 2, "change": "780.00", "opening": null, "closing": null}]}));
    let csv = api.get(&format!("/v1/ledgers/EUR/report?{OCTOBER}&dates=effective&format=csv")).assert_status(200);
    assert_eq!(csv.header("drachma-complete"), "false");
    assert_eq!(csv.header("drachma-time-zone"), "UTC");
    let by_posting =
        api.get(&format!("/v1/ledgers/EUR/report?{OCTOBER}&by=name&dates=posted&format=csv")).assert_status(200);
    assert_eq!(by_posting.header("drachma-complete"), "true");
    csv.assert_contains("label,type,opening,debits,credits,change,closing\r\n\"Cash\",")
        .assert_contains("\"'=Deposits\",liability,100.00,");

    let line = "ledger report --ledger EUR --since 2020-10-01 --until 2020-11-01";
    for (command, path) in [
        (format!("{line} --dates effective"), format!("report?{OCTOBER}&dates=effective")),
        ("ledger report --ledger 978 --by code".to_owned(), "report?by=code".to_owned()),
        ("ledger trial-balance --ledger EUR".to_owned(), "trial-balance".to_owned()),
        ("ledger chart EUR".to_owned(), "chart".to_owned()),
        ("ledger closing EUR".to_owned(), "closing".to_owned()),
    ] {
        let output = cluster.run_cli(0, &format!("{command} --output json"));
        let printed: Value = serde_json::from_str(output.lines().next().unwrap()).unwrap();
        assert_eq!(printed, api.get(&format!("/v1/ledgers/EUR/{path}")).assert_status(200).json, "{command}");
    }
    cluster.assert_cli(0, line, "By effective dates in UTC, from 2020-10-01T00:00:00Z");
    cluster.assert_cli(0, &format!("{line} --dates posted"), "By posting dates in UTC");
    cluster.assert_cli(0, &format!("{line} --dates effective"), "--by name --line unassigned");
    let rows = "\nCash,asset,100.00,800.05,0.00,800.05,900.05\n'=Deposits,liability,";
    cluster.assert_cli(0, &format!("{line} --dates effective --as csv"), rows);
    assert!(!cluster.run_cli(0, "ledger report --ledger EUR --until 2020-01-01").contains("hint"));
    cluster.assert_cli(0, "account statement fees --ledger EUR --until 2020-11-01", "imported later");
    cluster.assert_cli(2, "ledger report --ledger JPY", "drachma ledger chart");
}

fn a_wrong_chart_or_question_gets_a_clear_error(cluster: &TestCluster, api: &Api) {
    let line = |label: &str, pattern: &str| json!({"label": label, "type": "asset", "match": pattern});
    for (lines, pointer) in [
        (vec![], "#/lines"),
        (vec![line("A", "a"); 201], "#/lines"),
        (vec![line("A", "a:*"), line("B", "a:b:*")], "#/lines/1/match"),
        (vec![line("A", "a"), line("A", "b")], "#/lines/1/label"),
        (vec![line("A", "*a*")], "#/lines/0/match"),
        (vec![json!({"label": "A", "type": "assets", "code": 1})], "#/lines/0/type"),
    ] {
        api.put(CHART, json!({"lines": lines})).assert_problem(400, "invalid_request").has(json!({"pointer": pointer}));
    }
    cluster.scratch.file("chart.json", &json!({"lines": [line("A", "*"), line("B", "b")]}).to_string());
    cluster.assert_cli(2, "ledger chart EUR --set chart.json", "chart.json: /lines/1/match: `B` would stay empty");
    cluster.assert_cli(0, "ledger chart EUR", "customer:*");
    cluster.assert_cli(2, "ledger report --ledger EUR --line fees", "`Cash`, `=Deposits`, `Fees`, `unassigned`");
    api.put("/v1/ledgers/USD/chart", chart()).assert_problem(404, "no_such_ledger");
    let backwards = "since=2021-01-01T00:00:00Z&until=2020-01-01T00:00:00Z";
    for query in ["depth=0", "by=code&depth=1", "match=a+b", "line=Nothing", "balances=no", backwards] {
        api.get(&format!("/v1/ledgers/EUR/report?{query}")).assert_problem(400, "invalid_request");
    }
}

fn rights_to_the_ledger_alone_govern_its_chart(cluster: &TestCluster, api: &Api) {
    let [finance, till, tenant] = cluster
        .tokens([
            "finance --role manager --ledgers 978 --keys own --names finance",
            "till --role poster",
            "tenant --role manager --ledgers 392 --names all",
        ])
        .map(|token| api.as_user(&token));
    finance.put(CHART, chart()).assert_status(200);
    for reader in [&finance, &till] {
        reader.get("/v1/ledgers/EUR/report").assert_status(200);
    }
    for target in [CHART, "/v1/ledgers/978/report?by=code", "/v1/ledgers/978/accounts?order=name"] {
        tenant.get(target).assert_problem(403, "denied");
    }
    let key = to_hex(Chart::key(978).as_bytes());
    for user in [&till, &tenant] {
        user.put(CHART, chart()).assert_problem(403, "denied");
    }
    for user in [&till, &tenant, &finance, api] {
        let write = json!({"writes": [{"key": key, "put": "00", "hex": true}]});
        user.pay("finance:r20", &write).assert_problem(403, "denied");
    }
    let update = json!({"setting": "chart", "by": "finance"});
    let events = json!({"data": [{"data": {"ledger": "EUR", "by": "owner"}}, {"data": update}]});
    finance.get("/v1/events?type=ledger.updated").has(events);
    finance.get("/v1/ledgers/EUR/updates?limit=1").has(json!({"data": [update]}));
    till.get("/v1/ledgers/EUR/updates?limit=1").has(json!({"data": [{"setting": "chart", "by": null}]}));
    tenant.get("/v1/ledgers/978/updates").assert_problem(403, "denied");
    assert!(cluster.run_cli(0, "changes").contains("ledger_updated"));
    let read = json!({"keys": [{"key": key, "hex": true}]});
    tenant.post("/v1/reads", read.clone()).assert_problem(403, "denied");
    till.post("/v1/reads", read).assert_status(200);
    assert!(!cluster.run_cli(0, "changes --keys=").contains("key_set"));
}

fn accounts_are_sorted_by_name(cluster: &TestCluster, api: &Api) {
    let names = |query: &str| {
        api.list("/v1/ledgers/EUR/accounts", query, 2).iter().map(|account| account["name"].clone()).collect::<Value>()
    };
    assert_eq!(names("order=name"), json!(["bank", "customer:a", "customer:b", "customer:idle", "fees"]));
    assert_eq!(names("match=customer:*"), json!(["customer:a", "customer:b", "customer:idle"]));
    assert_eq!(names("order=name&code=2"), json!(["customer:a", "fees"]));
    let output = cluster.run_cli(0, "account list --ledger EUR --match *:b");
    assert!(output.contains("220.00") && !output.contains("customer:a"), "{output}");
}

fn only_the_command_has_more_than_10_000_lines(cluster: &TestCluster, api: &Api) {
    for part in 0..100 {
        let names: Vec<_> = (0..100).map(|index| format!("many:{part}:{index}")).collect();
        let create: Vec<_> =
            names.iter().map(|name| json!({"ledger": "JPY", "name": name, "history": false})).collect();
        let pay = |name| json!({"ledger": "JPY", "from": "bank", "to": name, "amount": "1"});
        let payment = json!({"create": create, "transfers": names.iter().map(pay).collect::<Vec<_>>()});
        api.pay(&format!("many:{part}"), &payment).assert_status(201);
    }
    api.get("/v1/ledgers/JPY/report?by=name&match=many:*")
        .assert_status(200)
        .has(json!({"totals": {"all": {"closing": "10000"}}}));
    api.get("/v1/ledgers/JPY/report?by=name").assert_problem(400, "too_many_lines");
    let output = cluster.run_cli(0, "ledger report --ledger JPY --by name --as csv");
    assert!(output.contains("\nbank,,0,10000,0,-10000,-10000\n"));
    assert_eq!(
        output.lines().filter(|line| line.starts_with("many:") && line.ends_with(",,0,0,1,1,1")).count(),
        10_000
    );
}

//! Tests the parsing and rendering of the JSON of the API.

use drachma_client::books::{Action, Amount, Check, Payment, Write};
use serde_json::{Value, json};

use super::keys::KeyValue;
use super::requests::{AmountsRequest, BatchRequest, TransactionRequest};
use super::text::{DateTime, Limit};
use crate::problem::Problem;
use crate::strict;

fn payment(body: &str) -> Result<Payment, Problem> {
    strict::body::<TransactionRequest>(body.as_bytes())?.payment(Action::Pay)
}

/// The code and the pointer of a problem.
fn fault<T>(result: Result<T, Problem>) -> String {
    let problem = serde_json::to_value(result.err().expect("it is refused")).unwrap();
    assert_eq!(
        (&problem["status"], &problem["outcome"], &problem["final"]),
        (&json!(400), &json!("refused"), &json!(false))
    );
    let text = |name: &str| problem[name].as_str().unwrap_or_default().to_owned();
    format!("{} {}{}", text("code"), text("pointer"), text("parameter")).trim_end().to_owned()
}

fn with_amount(amount: &str) -> String {
    format!(r#"{{"transfers":[{{"ledger":"EUR","from":"a","to":"b","amount":{amount}}}]}}"#)
}

#[test]
fn an_amount_is_a_decimal_string() {
    assert_eq!(
        payment(&with_amount("\"20.00\"")).ok().unwrap().transfers[0].amount,
        "20.00".parse::<Amount>().unwrap().into()
    );
    for amount in
        ["20", "20.0", "1e3", "9007199254740993", "null", "\"\"", "\"-1.00\"", "\"1e3\"", "\"1,00\"", "\" 1\"", "[]"]
    {
        assert_eq!(fault(payment(&with_amount(amount))), "invalid_amount #/transfers/0/amount", "{amount}");
    }
    assert_eq!(fault(strict::body::<AmountsRequest>(br#"{"amounts":["1",2]}"#)), "invalid_amount #/amounts/1");
}

#[test]
fn a_transfer_has_one_source_or_several_and_may_accept_less() {
    let transfer = |members: &str| payment(&format!(r#"{{"transfers":[{{"ledger":"EUR","to":"b",{members}}}]}}"#));
    let leg = |members| transfer(members).ok().unwrap().transfers.remove(0);
    assert_eq!(leg(r#""from":["a"],"amount":"1""#), leg(r#""from":"a","amount":"1""#));
    let expected = drachma_client::books::Leg::up_to("EUR", "a", "b", "1").and_then(|leg| leg.then_from("~7"));
    assert_eq!(Ok(leg(r#""from":["a","~7"],"up_to":"1""#)), expected);
    let too_many = format!(r#""from":{:?},"amount":"1""#, ["a"; 101]);
    for (members, expected) in [
        (r#""from":[],"amount":"1""#, "invalid_request #/transfers/0/from"),
        (r#""from":null,"amount":"1""#, "invalid_request #/transfers/0/from"),
        (r#""from":"a,b","amount":"1""#, "invalid_request #/transfers/0/from"),
        (r#""from":["a",["b"]],"amount":"1""#, "invalid_request #/transfers/0/from/1"),
        (&too_many, "invalid_request #/transfers/0/from"),
        (r#""from":"a","up_to":1"#, "invalid_amount #/transfers/0/up_to"),
        (r#""from":"a","up_to":"-1""#, "invalid_amount #/transfers/0/up_to"),
        (r#""from":"a","up_to":"1","amount":"1""#, "invalid_request #/transfers/0"),
        (r#""from":"a","up_to":"1","sweep":true"#, "invalid_request #/transfers/0"),
    ] {
        assert_eq!(fault(transfer(members)), expected, "{members}");
    }
}

#[test]
fn malformed_and_ambiguous_bodies_are_refused() {
    for (body, expected) in [
        ("{", "malformed_json"),
        ("{} {}", "malformed_json"),
        ("{\"reference\":\"\\ud800\"}", "malformed_json #/reference"),
        ("[]", "invalid_request #"),
        ("null", "invalid_request #"),
        (r#"{"transfer":[]}"#, "invalid_request #/transfer"),
        (r#"{"overdraft_limit":"5.00"}"#, "invalid_request #/overdraft_limit"),
        (r#"{"hold":null}"#, "invalid_request #/hold"),
        (r#"{"hold":[5]}"#, "invalid_request #/hold"),
        (r#"{"hold":{"seconds":0}}"#, "invalid_request #/hold/seconds"),
        (r#"{"hold":{"expires":true}}"#, "invalid_request #/hold"),
        (r#"{"hold":{"seconds":5,"expires":false}}"#, "invalid_request #/hold"),
        (r#"{"transfers":[{"ledger":"E","from":"a","to":"b"}]}"#, "invalid_request #/transfers/0"),
        (r#"{"transfers":[{"ledger":"E","from":"a","to":"b","sweep":false}]}"#, "invalid_request #/transfers/0"),
        (&with_amount(r#""1","sweep":true"#), "invalid_request #/transfers/0"),
        (&with_amount(r#""all""#), "invalid_amount #/transfers/0/amount"),
        (r#"{"hold":{}}"#, "invalid_request #/hold"),
        (r#"{"reference":"a","reference":"b"}"#, "invalid_request #"),
        (r#"{"metadata":{"a":"1","\u0061":"2"}}"#, "invalid_request #/metadata"),
        (r#"{"metadata":{"a/b ~":1}}"#, "invalid_request #/metadata/a~1b%20~0"),
        (r#"{"metadata":{"amount":1}}"#, "invalid_request #/metadata/amount"),
        (r#"{"transfers":[["EUR","a","b","1"]]}"#, "invalid_request #/transfers/0"),
        (r#"{"transfers":[{"ledger":"978"}]}"#, "invalid_request #/transfers/0/ledger"),
        (r#"{"create":[{"ledger":"EUR","name":"a","rule":{"none":null}}]}"#, "invalid_request #/create/0/rule"),
        (
            r#"{"conditions":[{"committed":"a"},{"key":"k","exists":true,"committed":"a"}]}"#,
            "invalid_request #/conditions/1",
        ),
        (r#"{"conditions":[{"ledger":"EUR","account":"a"}]}"#, "invalid_request #/conditions/0"),
        (r#"{"writes":[{"key":"k","delete":false}]}"#, "invalid_request #/writes/0"),
        (r#"{"writes":[{"key":"k","put":"v","hex":true}]}"#, "invalid_request #/writes/0"),
    ] {
        assert_eq!(fault(payment(body)), expected, "{body}");
    }
    assert_eq!(fault(strict::body::<AmountsRequest>(br#"{"amounts":null}"#)), "invalid_request #/amounts");
}

#[test]
fn arrays_and_input_quoted_in_errors_are_bounded() {
    let writes = |count| json!({"writes": vec![json!({"key": "k", "add": 1}); count]}).to_string();
    assert!(payment(&writes(100)).is_ok());
    assert_eq!(fault(payment(&writes(101))), "invalid_request #/writes");
    let batch = |count| {
        strict::body::<BatchRequest>(json!({"transactions": vec![json!({"id": "a"}); count]}).to_string().as_bytes())
    };
    assert!(batch(1000).is_ok());
    assert_eq!(fault(batch(1001)), "invalid_request #/transactions");
    assert_eq!(fault(payment(&format!("{{\"transfers\":{}", "[".repeat(100_000)))), "invalid_request #/transfers/0");

    let problem = payment(&format!("{{\"{}\":1}}", "ä".repeat(100_000))).err().unwrap();
    assert!(serde_json::to_vec(&problem).unwrap().len() < 4096);
}

#[test]
fn conditions_and_writes_are_parsed_and_keys_are_rendered() {
    let parsed = payment(
        r#"{"conditions":[{"ledger":"EUR","account":"~7","of":"held","at_most":"-1.0"},{"key":"k","exists":true},
            {"key":"6b","equals":"ff","hex":true}],"writes":[{"key":"k","add":-1},{"key":"k","delete":true}]}"#,
    );
    let parsed = parsed.ok().unwrap();
    let [Check::AtMost(bound), Check::IsNot(exists), Check::Is(equals)] = &parsed.conditions[..] else {
        panic!("{parsed:?}")
    };
    assert_eq!((bound.account.to_string(), bound.amount.to_string()), ("~7".into(), "-1.0".into()));
    assert_eq!((&exists.key, &exists.value), (&equals.key, &None));
    assert!(matches!(&parsed.writes[..], [Write::Add(add), Write::Delete(_)] if add.delta == -1));

    let shown = |entry, wants_hex| serde_json::to_value(KeyValue::new(&equals.key, entry, wants_hex)).unwrap();
    let entry = equals.value.clone().map(Into::into);
    assert_eq!(shown(entry.as_ref(), false), json!({"key": "6b", "value": "ff", "revision": "1", "hex": true}));
    assert_eq!((shown(None, false), &shown(None, true)["key"]), (json!({"key": "k"}), &json!("6b")));
}

#[test]
fn a_date_has_a_time_and_an_offset() {
    let shown = |text: &str| {
        let date = strict::body::<DateTime>(json!(text).to_string().as_bytes());
        date.map_or(Value::Null, |date| serde_json::to_value(date).unwrap())
    };
    for text in [
        "2026-11-01T10:00:00.25Z",
        "2026-11-01t10:00:00.250000999999z",
        "2026-11-01T12:00:00.25+02:00",
        "2026-11-01T12:00:00.250000+0200",
        "2026-11-01T04:30:00.2500000-0530",
        "2026-11-01 12:00:00.25+02",
        "2026-11-01T12:00:00.25 02:00",
    ] {
        assert_eq!(shown(text), "2026-11-01T10:00:00.250000Z", "{text}");
    }
    assert_eq!(shown("2026-11-01T12:00+02:00"), "2026-11-01T10:00:00.000000Z");
    let invalid =
        ["today", "3d", "0", "2026-11-01", "2026-11-01T10:00:00", "2026-11-01 10:00:00", "2026-11-01T10:00:00.Z"];
    let invalid =
        invalid.into_iter().chain(["2026-11-01T10Z", "2026-11-01T10:00:00+2", "2026-11-01T10:00:00 ", "2026-11-01ä"]);
    for text in invalid.chain(["1969-12-31T23:59:59Z", "2026-02-30T10:00:00Z", "2026-11-01T10:00:00+24:00"]) {
        assert_eq!(shown(text), Value::Null, "{text}");
    }
}

#[test]
fn parameters_are_known_single_and_in_range() {
    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Listing {
        limit: Option<Limit>,
    }

    let parse = |pairs: &[(&str, &str)]| {
        strict::parameters::<Listing>(pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect())
    };
    assert!(parse(&[("limit", "1000")]).is_ok_and(|listing| listing.limit.is_some()));
    assert_eq!(fault(parse(&[("limit", "1001")])), "invalid_request limit");
    assert_eq!(fault(parse(&[("limt", "1")])), "invalid_request limt");
    assert_eq!(fault(parse(&[("limit", "1"), ("limit", "2")])), "invalid_request");
}

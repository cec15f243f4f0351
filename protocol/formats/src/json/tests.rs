//! Tests the JSON objects and their tables.

use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{self, Value};

use super::{Age, Cell, Conflict, Freshness, Optional, Outcome, Table, Verdict};

/// Serializes a row. The 30 leading zeros of its id are removed to keep the expected texts short.
fn json(row: &impl serde::Serialize) -> String {
    serde_json::to_string(row).unwrap().replace(&"0".repeat(30), "")
}

fn outcome(outcome: &'static str) -> Outcome {
    Outcome::new(TransferId(255), Verdict { outcome, code: None }, false, 2)
}

#[test]
fn an_optional_field_has_its_columns_only_if_some_row_has_a_value() {
    assert_eq!(Table::of([outcome("committed")]).headers.join(" "), "id outcome code replayed attempts");
    let conflict = Optional(Some(Conflict { other_outcome: "committed", other_code: None }));
    let table = Table::of([outcome("committed"), Outcome { conflict, ..outcome("id_conflict") }]);
    assert_eq!(table.headers[5..], ["other_outcome", "other_code"]);
    assert_eq!(table.rows[0][5..], [Cell::None, Cell::None]);
    assert_eq!(table.rows[1][5..], [Cell::text("committed"), Cell::None]);
}

#[test]
fn an_absent_value_has_a_cell_but_no_json_field() {
    let mut row = outcome("committed");
    row.add_reply(&model::Reply::Swapped(model::SwappedValues { left: Value::new("a"), right: None }));
    assert_eq!(json(&row), r#"{"id":"ff","outcome":"committed","attempts":2,"right":"a"}"#);
    assert_eq!(Table::of([row]).rows[0][5..], [Cell::Absent, Cell::Bytes(b"a".to_vec())]);
}

#[test]
fn an_unknown_age_is_a_word() {
    let freshness = Freshness { age_us: Optional(Some(Age(None))), level_met: Optional(None) };
    assert_eq!(json(&freshness), r#"{"age_us":"unknown"}"#);
}

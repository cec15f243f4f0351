//! Tests the JSON objects and their tables.

use drachma_types::ids::{AccountId, GroupId, TransferId};
use drachma_types::model::{self, Posted, Sides, Transfer, Value};
use drachma_types::time::Date;

use super::{Age, Cell, Conflict, Entry, Freshness, Optional, Outcome, PostedTransfer, Table, Verdict};

fn json(row: &impl serde::Serialize) -> String {
    serde_json::to_string(row).unwrap().replace(&"0".repeat(30), "")
}

fn outcome(outcome: &'static str) -> Outcome {
    Outcome::new(TransferId(255), Verdict { outcome, reason: None }, false, 2)
}

#[test]
fn a_transfer_is_one_flat_object_and_its_table_has_the_same_fields() {
    let transfer = Transfer {
        id: TransferId(255),
        debit: AccountId(1),
        credit: AccountId(2),
        amount: 3,
        ledger: 4,
        code: 5,
        user_data_128: 6,
        user_data_64: 7,
        user_data_32: 8,
        effective_at: Date(0),
    };
    let posted = Posted { transfer, sides: Sides::Both, posted_at: Date(9), transaction: None };
    let row = PostedTransfer::new(GroupId(1), &posted, None);
    let expected = concat!(
        r#"{"group":"g1","id":"ff","debit":"1","credit":"2","amount":"3","ledger":4,"code":5,"user_data_128":"6","#,
        r#""user_data_64":"7","user_data_32":8,"posted_at":"1970-01-01T00:00:00.000009Z","posted_at_us":9}"#
    );
    assert_eq!(json(&row), expected);
    let headers =
        "group id debit credit amount ledger code user_data_128 user_data_64 user_data_32 posted_at transaction by";
    assert_eq!(Table::of([row]).headers.join(" "), headers);
    assert_eq!(Table::of::<PostedTransfer>([]).headers.join(" "), headers, "an empty list has them too");
}

#[test]
fn an_optional_field_has_its_columns_only_if_some_row_has_a_value() {
    assert_eq!(Table::of([outcome("committed")]).headers.join(" "), "id outcome reason replayed attempts");
    let conflict = Optional(Some(Conflict { other_outcome: "committed", other_reason: None }));
    let table = Table::of([outcome("committed"), Outcome { conflict, ..outcome("id_conflict") }]);
    assert_eq!(table.headers[5..], ["other_outcome", "other_reason"]);
    assert_eq!(table.rows[0][5..], [Cell::None, Cell::None]);
    assert_eq!(table.rows[1][5..], [Cell::text("committed"), Cell::None]);
}

#[test]
fn an_absent_value_has_a_cell_but_no_json_field() {
    let mut row = outcome("committed");
    row.add_reply(&model::Reply::Swapped(model::Swapped { left: Value::new("a"), right: None }));
    assert_eq!(json(&row), r#"{"id":"ff","outcome":"committed","attempts":2,"right":"a"}"#);
    assert_eq!(Table::of([row]).rows[0][5..], [Cell::Absent, Cell::Bytes(b"a".to_vec())]);
}

#[test]
fn shared_fields_are_added_even_to_an_empty_table() {
    let freshness = Freshness { age_us: Optional(Some(Age(None))), level_met: Optional(None) };
    assert_eq!(json(&freshness), r#"{"age_us":"unknown"}"#);
    assert_eq!(Table::of::<Entry>([]).with(freshness).headers, ["key", "value", "age_us"]);
}

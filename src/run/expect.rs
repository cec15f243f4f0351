//! Compares a run's results with an `--expect` file.

use std::path::Path;

use drachma_client::books::Amount;
use drachma_formats::documents::{DocumentError, documents};
use drachma_formats::literals::{Literal, SerdeLiteral};
use drachma_formats::text_file;
use serde::Deserialize;

#[derive(Debug)]
pub(super) struct Expectation {
    rows: Vec<ExpectedRow>,
}

/// The expected values of a row; missing ones may be anything.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
pub(super) struct ExpectedRow {
    index: Option<u64>,
    set: Option<u64>,
    row: Option<String>,
    kind: Option<String>,
    groups: Option<Vec<u16>>,
    outcome: Option<String>,
    value: Option<SerdeLiteral<Balance>>,
}

/// A balance as the run shows it.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Balance(Amount);

impl Literal for Balance {
    const EXPECTED: &'static str = "a balance: a whole number";

    fn parse(text: &str) -> Option<Balance> {
        text.parse().ok().map(Balance)
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ActualRow {
    pub(super) index: usize,
    pub(super) set: u64,
    pub(super) row: String,
    pub(super) kind: &'static str,
    pub(super) groups: Option<Vec<u16>>,
    pub(super) outcome: Option<&'static str>,
    pub(super) value: Option<Amount>,
}

/// Objects in the output of a run that are not rows.
const OTHER_KINDS: [&str; 4] = ["run", "balances", "final", "summary"];

impl Expectation {
    /// Reads a file.
    ///
    /// # Errors
    /// With the file's name, if it cannot be read or is not JSON with rows.
    pub(super) fn read(path: &Path) -> Result<Expectation, String> {
        let text = text_file::read_large(path).map_err(|error| error.to_string())?;
        Expectation::parse(&text).map_err(|error| format!("{}:{error}", path.display()))
    }

    /// Rows in an array, or one after the other as printed by a run.
    fn parse(text: &str) -> Result<Expectation, DocumentError> {
        let mut rows: Vec<ExpectedRow> = documents(text)?;
        rows.retain(|row| row.kind.as_deref().is_none_or(|kind| !OTHER_KINDS.contains(&kind)));
        // Rows without an index are numbered by position.
        if rows.iter().all(|row| row.index.is_some()) {
            rows.sort_by_key(|row| row.index);
        }
        Ok(Expectation { rows })
    }

    /// The differences, one line each. `actual` may be in any order.
    pub(super) fn differences(&self, actual: &mut [ActualRow]) -> Vec<String> {
        actual.sort_by_key(|row| row.index);
        let mut found = Vec::new();
        for (expected, row) in self.rows.iter().zip(&*actual) {
            let fields = expected.differences(row);
            if !fields.is_empty() {
                found.push(format!("row {} `{}`: {}", row.index, row.row, fields.join("; ")));
            }
        }
        for expected in self.rows.iter().skip(actual.len()) {
            found.push(format!("missing: `{}`", expected.row.as_deref().unwrap_or("a row")));
        }
        for row in actual.iter().skip(self.rows.len()) {
            found.push(format!("row {} `{}`: not expected", row.index, row.row));
        }
        found
    }
}

impl ExpectedRow {
    fn differences(&self, actual: &ActualRow) -> Vec<String> {
        let mut found = Vec::new();
        let mut compare = |field: &str, expected: Option<String>, actual: Option<String>| {
            if let Some(expected) = expected
                && Some(&expected) != actual.as_ref()
            {
                let actual = actual.unwrap_or_else(|| "nothing".to_owned());
                found.push(format!("{field} is {actual}, expected {expected}"));
            }
        };
        let list = |groups: &Vec<u16>| format!("{groups:?}");
        compare("set", self.set.map(|set| set.to_string()), Some(actual.set.to_string()));
        compare("row", self.row.clone(), Some(actual.row.clone()));
        compare("kind", self.kind.clone(), Some(actual.kind.to_owned()));
        compare("groups", self.groups.as_ref().map(list), actual.groups.as_ref().map(list));
        compare("outcome", self.outcome.clone(), actual.outcome.map(str::to_owned));
        compare("value", self.value.map(|value| value.0.0.to_string()), actual.value.map(|value| value.to_string()));
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn actual() -> Vec<ActualRow> {
        let transfer = ActualRow {
            index: 0,
            set: 1,
            row: "(1, 3001, 1)".to_owned(),
            kind: "transfer",
            groups: Some(vec![1, 2]),
            outcome: Some("committed"),
            value: None,
        };
        let fail = ActualRow { index: 1, row: "F(n3)".to_owned(), kind: "fail", set: 1, ..ActualRow::default() };
        let balance = ActualRow {
            index: 2,
            set: 1,
            row: "(1)".to_owned(),
            kind: "balance",
            groups: Some(vec![1]),
            outcome: Some("ok"),
            value: "-9".parse().ok(),
        };
        vec![transfer, fail, balance]
    }

    const EXPECTED: &str = r#"[
        {"set": 1, "row": "(1, 3001, 1)", "kind": "transfer", "groups": [1, 2], "outcome": "committed"},
        {"set": 1, "row": "F(n3)", "kind": "fail"},
        {"set": 1, "row": "(1)", "kind": "balance", "groups": [1], "outcome": "ok", "value": -9}]"#;

    fn differences(expected: &str, mut actual: Vec<ActualRow>) -> Vec<String> {
        Expectation::parse(expected).expect("fine").differences(&mut actual)
    }

    #[test]
    fn equal_rows_have_no_difference_in_whatever_order_they_were_answered() {
        assert_eq!(differences(EXPECTED, actual()), Vec::<String>::new());
        assert_eq!(differences(&EXPECTED.replace("-9", "\"-9\""), actual()), Vec::<String>::new());
        let mut completed = actual();
        completed.reverse();
        assert_eq!(differences(EXPECTED, completed), Vec::<String>::new());
    }

    #[test]
    fn a_difference_in_any_compared_field_is_reported() {
        let cases = [
            ("\"set\": 1, \"row\": \"(1)\"", "\"set\": 2, \"row\": \"(1)\"", "row 2 `(1)`: set is 1, expected 2"),
            ("F(n3)", "F(n4)", "row 1 `F(n3)`: row is F(n3), expected F(n4)"),
            ("\"fail\"", "\"recover\"", "row 1 `F(n3)`: kind is fail, expected recover"),
            ("[1, 2]", "[1, 3]", "row 0 `(1, 3001, 1)`: groups is [1, 2], expected [1, 3]"),
            ("committed", "rejected", "row 0 `(1, 3001, 1)`: outcome is committed, expected rejected"),
            ("-9", "9", "row 2 `(1)`: value is -9, expected 9"),
            ("\"fail\"}", "\"fail\", \"outcome\": \"ok\"}", "row 1 `F(n3)`: outcome is nothing, expected ok"),
        ];
        for (from, to, found) in cases {
            assert_eq!(differences(&EXPECTED.replace(from, to), actual()), [found]);
        }
    }

    #[test]
    fn absent_and_unknown_fields_are_ignored() {
        assert_eq!(differences(r#"[{}, {"latency_us": 7}, {"value": null}]"#, actual()), Vec::<String>::new());
    }

    #[test]
    fn a_missing_and_an_extra_row_differ() {
        assert_eq!(differences(EXPECTED, actual()[..2].to_vec()), ["missing: `(1)`"]);
        assert_eq!(differences("[{}, {}]", actual()), ["row 2 `(1)`: not expected"]);
        assert_eq!(differences("", vec![]), Vec::<String>::new());
    }

    #[test]
    fn the_output_of_a_run_is_an_expectation() {
        let lines = r#"{"kind":"run","run_id":"x"}
            {"index":2,"kind":"balance","value":"-9","outcome":"ok"}
            {"index":0,"kind":"transfer"}
            {"index":1,"kind":"fail"}
            {"kind":"final","index":0,"outcome":"committed"}
            {"kind":"balances","set":1,"account":4,"replicas":{"n1":"down"}}
            {"kind":"summary","run_id":"x"}"#;
        assert_eq!(differences(lines, actual()), Vec::<String>::new());
    }

    #[test]
    fn invalid_json_is_reported_with_line_and_column() {
        let error = Expectation::parse("[{\"set\": 1},\n {\"set\": }]").expect_err("not fine");
        assert_eq!((error.line, error.column), (2, 10));
        assert!(Expectation::parse("[{\"groups\": \"g1\"}]").is_err());
    }
}

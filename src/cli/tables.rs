//! Prints the objects of the HTTP API: whole in JSON, or some of their members as a table.

use std::io;

use serde::Serialize;
use serde_json::Value;

use super::output::{self, Cell, Format};

/// A column of a table. It is left out if the table has rows, and none of them has its member.
pub(crate) struct Column {
    header: &'static str,
    /// A JSON pointer, in which `*` stands for every item of an array.
    pointer: &'static str,
    cell: fn(&str) -> Cell,
}

impl Column {
    pub(crate) const fn text(header: &'static str, pointer: &'static str) -> Column {
        Column { header, pointer, cell: |text| Cell::text(text) }
    }

    /// A column that is aligned to the right, although JSON has its numbers as strings.
    pub(crate) const fn number(header: &'static str, pointer: &'static str) -> Column {
        Column { header, pointer, cell: |digits| Cell::wide(digits) }
    }

    fn cell_of(&self, object: &Value) -> Cell {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let (pointer, within_items) = self.pointer.split_once("/*").unwrap_or((self.pointer, ""));
        match object.pointer(pointer) {
            None | Some(Value::Null) => Cell::None,
            Some(Value::Bool(value)) => Cell::Bool(*value),
            Some(Value::Number(number)) => Cell::Number(number.to_string()),
            Some(Value::String(string)) => (self.cell)(string),
            Some(Value::Array(items)) => {
                Cell::list(items.iter().filter_map(|item| item.pointer(within_items)).map(text))
            }
            Some(Value::Object(pairs)) => {
                Cell::Pairs(pairs.iter().map(|(key, value)| (key.clone(), text(value))).collect())
            }
        }
    }
}

/// The part of a request that has caused its rejection.
pub(crate) const CAUSE: Column =
    Column { header: "cause", pointer: "/pointer", cell: |pointer| Cell::maybe(describe_pointer(pointer)) };

pub(crate) const PAYMENT: &[Column] = &[
    Column::text("name", "/id"),
    Column::text("outcome", "/outcome"),
    Column::text("code", "/code"),
    Column::text("replayed", "/replayed"),
    Column::text("amounts", "/transfers/*/amount"),
    Column::text("account", "/account"),
    CAUSE,
];

/// An object, and whether the request has created it. The API says that with its status.
#[derive(Serialize)]
pub(crate) struct Created<T> {
    #[serde(flatten)]
    object: T,
    result: &'static str,
}

impl<T> Created<T> {
    pub(crate) fn new(is_new: bool, object: T) -> Created<T> {
        Created { object, result: if is_new { "created" } else { "exists" } }
    }
}

/// The part of a payment that a JSON pointer leads into, counted from 1: `transfer 2` for `/transfers/1/amount`.
pub(crate) fn describe_pointer(pointer: &str) -> Option<String> {
    let mut segments = pointer.split('/').skip(1);
    let list = segments.next().filter(|list| *list != "metadata")?;
    let index: u64 = segments.next()?.parse().ok()?;
    Some(format!("{} {}", list.trim_end_matches('s'), index.saturating_add(1)))
}

pub(crate) fn print(
    format: Format,
    columns: &[Column],
    objects: impl IntoIterator<Item = impl Serialize>,
) -> io::Result<()> {
    match format {
        Format::Json => objects.into_iter().try_for_each(|object| output::json_line(&object)),
        Format::Table => output::line(table(columns, objects)?),
    }
}

/// Prints the outcomes of changes. If the reader of standard output has gone away, they go to standard error, because
/// money may have moved and the user must know.
pub(crate) fn print_outcome(
    format: Format,
    columns: &[Column],
    objects: impl IntoIterator<Item = impl Serialize>,
) -> io::Result<()> {
    let texts = match format {
        Format::Json => objects.into_iter().map(|object| output::json(&object)).collect::<Result<_, _>>()?,
        Format::Table => vec![table(columns, objects)?],
    };
    for text in texts {
        output::line(&text)?;
        if output::is_closed() {
            output::remark(text);
        }
    }
    Ok(())
}

fn table(columns: &[Column], objects: impl IntoIterator<Item = impl Serialize>) -> serde_json::Result<String> {
    let mut rows: Vec<Vec<Cell>> = Vec::new();
    for object in objects {
        let object = serde_json::to_value(object)?;
        rows.push(columns.iter().map(|column| column.cell_of(&object)).collect());
    }
    let mut headers: Vec<&str> = columns.iter().map(|column| column.header).collect();
    for index in (0..columns.len()).rev() {
        if !rows.is_empty() && rows.iter().all(|row| row[index] == Cell::None) {
            headers.remove(index);
            for row in &mut rows {
                row.remove(index);
            }
        }
    }
    Ok(output::table(&headers, &rows))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_table_has_the_columns_that_some_object_fills() {
        let paid = json!({"id": "a\nb", "outcome": "committed", "transfers": [{"amount": "1.00"}, {"amount": "0.20"}]});
        let rejected = json!({"id": "c", "outcome": "rejected", "pointer": "#/transfers/1"});
        let text = table(PAYMENT, [paid, rejected]).unwrap();
        let expected = [
            "name  outcome    amounts    cause",
            "a\\nb  committed  1.00 0.20",
            "c     rejected              transfer 2",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_json_pointer_is_described_with_a_one_based_index() {
        for (pointer, expected) in [
            ("/transfers/0", Some("transfer 1")),
            ("/transfers/1/amount", Some("transfer 2")),
            ("/conditions/2", Some("condition 3")),
            ("/create/0", Some("create 1")),
            ("/metadata/7", None),
            ("/reference", None),
            ("/0", None),
        ] {
            assert_eq!(describe_pointer(pointer).as_deref(), expected, "{pointer}");
        }
    }
}

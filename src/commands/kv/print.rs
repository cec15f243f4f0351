//! Prints keys page by page, and explains why there are none.

use std::io;

use drachma_formats::bytes::to_hex;
use drachma_formats::date;
use drachma_formats::json::Freshness;
use drachma_http::json::keys::KeyValue;
use drachma_protocol::model::{Key, KeyEntry, Revision};
use serde::Serialize;

use crate::cli::output::{self, ABSENT, Format};
use crate::cli::text;

/// The widths of a revision and of a date.
const REVISION_WIDTH: usize = 19;
const DATE_WIDTH: usize = 27;

/// A key, with its entry if it exists.
pub(super) struct Row<'a> {
    key: &'a Key,
    entry: Option<&'a KeyEntry>,
    deletion: Option<Deletion>,
    /// The cursor, in the last row of a list that is incomplete.
    pub(super) next: Option<String>,
}

/// The end of a key, as a watch reports it.
#[derive(Clone, Copy, Serialize)]
struct Deletion {
    #[serde(serialize_with = "output::wide")]
    revision: Revision,
    deleted: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    expired: bool,
}

impl<'a> Row<'a> {
    pub(super) fn new(key: &'a Key, entry: Option<&'a KeyEntry>) -> Row<'a> {
        Row { key, entry, deletion: None, next: None }
    }

    pub(super) fn deleted(key: &'a Key, revision: Revision, expired: bool) -> Row<'a> {
        Row { deletion: Some(Deletion { revision, deleted: true, expired }), ..Row::new(key, None) }
    }
}

#[derive(Serialize)]
struct JsonRow<'a> {
    #[serde(flatten)]
    entry: KeyValue,
    #[serde(flatten)]
    deletion: Option<Deletion>,
    #[serde(flatten)]
    freshness: &'a Freshness,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<&'a str>,
}

/// Prints rows as they arrive. In a table, the value comes last, so that a long one does not widen the other rows.
pub(super) struct Printer {
    format: Format,
    hex_keys: bool,
    hex_values: bool,
    /// The width of the longest key so far; `None` before the header.
    key_width: Option<usize>,
}

impl Printer {
    pub(super) fn new(format: Format, hex_keys: bool, hex_values: bool) -> Printer {
        Printer { format, hex_keys, hex_values, key_width: None }
    }

    pub(super) fn print(&mut self, rows: &[Row<'_>], freshness: &Freshness) -> io::Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        let lines = match self.format {
            Format::Json => rows.iter().map(|row| self.json_line(row, freshness)).collect::<Result<_, _>>()?,
            Format::Table => self.table_lines(rows),
        };
        output::line(lines.join("\n"))
    }

    fn json_line(&self, row: &Row<'_>, freshness: &Freshness) -> serde_json::Result<String> {
        let entry = KeyValue::new(row.key, row.entry, self.hex_keys || self.hex_values);
        output::json(&JsonRow { entry, deletion: row.deletion, freshness, next: row.next.as_deref() })
    }

    fn table_lines(&mut self, rows: &[Row<'_>]) -> Vec<String> {
        let show = |bytes: &[u8], is_hex: bool| if is_hex { to_hex(bytes) } else { output::printable_bytes(bytes) };
        let keys: Vec<String> = rows.iter().map(|row| show(row.key.as_bytes(), self.hex_keys)).collect();
        let width = keys.iter().map(|key| key.chars().count()).fold(self.key_width.unwrap_or("key".len()), usize::max);
        let line = |key: &str, revision: &str, expiry: &str, value: &str| {
            format!("{key:width$}  {revision:REVISION_WIDTH$}  {expiry:DATE_WIDTH$}  {value}")
        };
        let mut lines = Vec::new();
        if self.key_width.replace(width).is_none() {
            lines.push(line("key", "revision", "expires at", "value"));
        }
        for (key, row) in keys.iter().zip(rows) {
            lines.push(match (row.entry, row.deletion) {
                (Some(KeyEntry { value, revision, expires_at }), _) => {
                    let expiry = expires_at.map_or_else(|| "never".to_owned(), |date| date::show(date.0));
                    line(key, &revision.to_string(), &expiry, &show(value.as_bytes(), self.hex_values))
                }
                (None, Some(Deletion { revision, expired, .. })) => {
                    line(key, &revision.to_string(), "-", if expired { "(expired)" } else { "(deleted)" })
                }
                (None, None) => line(key, "-", "-", ABSENT),
            });
        }
        lines
    }
}

/// A key's revision and expiry, for a sentence.
pub(super) fn revision_and_expiry(entry: &KeyEntry) -> String {
    let expiry = entry.expires_at.map(|date| format!(", expires at {}", date::show(date.0)));
    format!("revision {}{}", entry.revision, expiry.unwrap_or_default())
}

/// A hint for a key or prefix that has matched nothing, if it looks like a pattern of Redis. It suggests `kv COMMAND`.
pub(super) fn pattern_hint(text: &[u8], command: &str) -> Option<String> {
    let at = text.iter().position(|byte| b"*?[".contains(byte))?;
    let prefix = text::word(&text[..at])?;
    let wildcard = char::from(text[at]);
    Some(format!("patterns are not supported, so `{wildcard}` stands for itself; try `drachma kv {command} {prefix}`"))
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::Value;
    use drachma_protocol::time::Date;

    use super::*;

    #[test]
    fn a_table_has_one_header_for_all_its_pages() {
        let [short, long] = ["a", "b\nlong"].map(|name| Key::new(name).unwrap());
        let entry = KeyEntry { value: Value::from(7), revision: Revision(5), expires_at: Some(Date(1)) };
        let mut printer = Printer::new(Format::Table, false, false);
        let mut lines = printer.table_lines(&[Row::new(&short, Some(&entry)), Row::new(&long, None)]);
        lines.extend(printer.table_lines(&[Row::deleted(&short, Revision(6), true)]));
        let expected = [
            r"key      revision             expires at                   value",
            r"a        5                    1970-01-01T00:00:00.000001Z  7",
            r"b\nlong  -                    -                            (none)",
            r"a        6                    -                            (expired)",
        ];
        assert_eq!(lines, expected);
    }
}

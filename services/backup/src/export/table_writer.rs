//! Writes rows as CSV or JSON lines.

use std::io::{self, BufWriter, Write};

use drachma_formats::date;
use drachma_formats::escape::{csv_quoted, escape};
use drachma_formats::json::{Cell, Table};
use serde::Serializer;

/// This column is quoted in every row. DuckDB guesses the quote character from the first rows, and a reference could
/// mislead it.
const QUOTED: &str = "transaction";

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FileFormat {
    /// Comma-separated values with a header.
    Csv,
    /// One JSON object a line.
    Jsonl,
}

impl FileFormat {
    /// A table in this format.
    ///
    /// # Errors
    /// If a cell cannot be serialised.
    pub fn render(self, table: Table) -> io::Result<Vec<u8>> {
        let mut writer = TableWriter::new(Vec::new(), self, table.headers)?;
        for row in table.rows {
            writer.add(row)?;
        }
        Ok(writer.finish()?.0)
    }

    pub(super) fn extension(self) -> &'static str {
        match self {
            FileFormat::Csv => "csv",
            FileFormat::Jsonl => "jsonl",
        }
    }
}

/// A table for other programs. Every row has every column, so a reader that samples the first rows finds them all.
pub(super) struct TableWriter<W: Write> {
    out: BufWriter<W>,
    format: FileFormat,
    headers: Vec<&'static str>,
    rows: u64,
}

impl<W: Write> TableWriter<W> {
    pub(super) fn new(out: W, format: FileFormat, headers: Vec<&'static str>) -> io::Result<TableWriter<W>> {
        let mut out = BufWriter::with_capacity(1 << 16, out);
        if format == FileFormat::Csv {
            writeln!(out, "{}", headers.join(","))?;
        }
        Ok(TableWriter { out, format, headers, rows: 0 })
    }

    /// Writes a row with one cell for each column.
    pub(super) fn add(&mut self, cells: impl IntoIterator<Item = Cell>) -> io::Result<()> {
        self.rows += 1;
        match self.format {
            FileFormat::Jsonl => {
                // PostgreSQL's text cannot have a null character, even from JSON.
                let cells = cells.into_iter().map(|cell| match cell {
                    Cell::Text(text) => Cell::Text(escape(&text, |character| character == '\0').into_owned()),
                    other => other,
                });
                serde_json::Serializer::new(&mut self.out).collect_map(self.headers.iter().zip(cells))?;
            }
            FileFormat::Csv => {
                for (index, cell) in cells.into_iter().enumerate() {
                    self.out.write_all(if index == 0 { b"" } else { b"," })?;
                    self.out.write_all(csv_field(cell, self.headers.get(index) == Some(&QUOTED))?.as_bytes())?;
                }
            }
        }
        self.out.write_all(b"\n")
    }

    /// Flushes the table, and returns its writer and its number of rows.
    pub(super) fn finish(self) -> io::Result<(W, u64)> {
        Ok((self.out.into_inner()?, self.rows))
    }
}

/// A field of CSV, as in RFC 4180, but without control characters. After a line break, psql may take the text for the
/// end of the data, and DuckDB for a row.
fn csv_field(cell: Cell, is_quoted: bool) -> io::Result<String> {
    let text = match cell {
        Cell::Absent | Cell::None => return Ok(String::new()),
        Cell::Number(digits) | Cell::Wide(digits) => return Ok(digits),
        Cell::Moment(micros) => return Ok(date::show(micros)),
        Cell::Text(text) => text,
        other => serde_json::to_string(&other)?,
    };
    let text = escape(&text, char::is_control);
    let needs_quotes = is_quoted || text.is_empty() || text.contains([',', '"']);
    Ok(if needs_quotes { csv_quoted(&text) } else { text.into_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_breaks_a_row_and_no_column_is_left_out() {
        let written = |format| {
            let mut writer = TableWriter::new(Vec::new(), format, vec!["a", "b", "c", QUOTED]).unwrap();
            writer.add([Cell::text("x,\"y\"\n\0"), Cell::None, Cell::number(7_u128), Cell::text("t")]).unwrap();
            String::from_utf8(writer.finish().unwrap().0).unwrap()
        };
        assert_eq!(written(FileFormat::Csv), concat!("a,b,c,transaction\n", r#""x,""y""\u{a}\u{0}",,7,"t""#, "\n"));
        assert_eq!(
            written(FileFormat::Jsonl),
            concat!(r#"{"a":"x,\"y\"\n\\u{0}","b":null,"c":"7","transaction":"t"}"#, "\n")
        );
    }
}

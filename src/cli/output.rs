//! Command output: a table, or one JSON object per line, never with colours.
//!
//! Keys, values, names and texts of nodes are untrusted data. JSON has them unchanged; tables have them [`printable`],
//! so that they cannot control the terminal.

use std::borrow::Cow;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use drachma_formats::date;
use drachma_formats::json::{Row, Table};
use serde::Serialize;

use comfy_table::{CellAlignment, TableStyle};
pub use drachma_admin::{bytes, list};
pub use drachma_formats::json::{Cell, Object, wide};

use super::exit::Failure;

/// The text for a key that does not exist, in tables.
pub const ABSENT: &str = "(none)";

/// Output format.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, clap::ValueEnum)]
pub enum Format {
    /// For people.
    #[default]
    Table,
    /// For programs: one object a line, and nothing else.
    Json,
}

fn cell_text(cell: &Cell) -> String {
    match cell {
        Cell::Text(text) => printable(text).into_owned(),
        Cell::Bytes(bytes) => printable_bytes(bytes),
        Cell::Number(digits) | Cell::Wide(digits) => digits.clone(),
        Cell::Moment(micros) => date::show(*micros),
        Cell::Bool(value) => if *value { "yes" } else { "no" }.to_owned(),
        Cell::List(items) => printable(&items.join(" ")).into_owned(),
        Cell::Pairs(pairs) => printable(&list(pairs.iter().map(|(name, text)| format!("{name}={text}")))).into_owned(),
        Cell::Absent => ABSENT.to_owned(),
        Cell::None => String::new(),
    }
}

/// Makes text safe for a terminal by escaping control and format characters, as in `\n` and `\u{202e}`. They could
/// control the terminal, hide text or reverse its direction.
pub fn printable(text: &str) -> Cow<'_, str> {
    if text.chars().all(is_printable) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        if is_printable(character) {
            shown.push(character);
        } else {
            shown.extend(character.escape_debug());
        }
    }
    Cow::Owned(shown)
}

/// Bytes for a terminal: like [`printable`], with `\xff` for bytes that are not UTF-8.
pub fn printable_bytes(bytes: &[u8]) -> String {
    let parts = bytes.utf8_chunks();
    parts.map(|part| format!("{}{}", printable(part.valid()), part.invalid().escape_ascii())).collect()
}

/// Like [`printable`], but keeps line breaks.
fn printable_lines(text: &str) -> String {
    text.split('\n').map(printable).collect::<Vec<_>>().join("\n")
}

pub(crate) fn is_printable(character: char) -> bool {
    match character {
        ' '..='~' => true,
        _ if character.is_control() => false,
        // `escape_debug` knows the invisible characters, but also escapes marks, without which many scripts are unreadable.
        _ => unicode_normalization::char::is_combining_mark(character) || character.escape_debug().len() == 1,
    }
}

/// A measured figure with three significant digits: `0.0421`, `7.50`, `12,900`.
pub fn significant(value: f64) -> String {
    if value == 0.0 || !value.is_finite() {
        return "0".to_owned();
    }
    // Rounding may add a digit, as from 999.7 to 1,000, so it comes first.
    let rounded: f64 = format!("{:.2e}", value.abs()).parse().unwrap_or_default();
    let sign = if value < 0.0 { "-" } else { "" };
    if rounded >= 100.0 {
        return format!("{sign}{}", grouped(rounded as u64));
    }
    let decimals = (2.0 - rounded.log10().floor()) as usize;
    format!("{sign}{rounded:.decimals$}")
}

/// An exact count with commas between the thousands: `12,909`.
pub fn grouped(count: u64) -> String {
    if count < 1000 { count.to_string() } else { format!("{},{:03}", grouped(count / 1000), count % 1000) }
}

/// A latency with three significant digits and its unit: `0.532 ms`, `24.9 ms`, `8.01 s`.
pub fn latency(micros: u64) -> String {
    if micros < 999_500 {
        format!("{} ms", significant(micros as f64 / 1e3))
    } else {
        format!("{} s", significant(micros as f64 / 1e6))
    }
}

/// Checks that a report can be written to `path`, before the work that it reports on. It changes nothing.
///
/// # Errors
/// If the file can be neither opened for writing nor created.
pub fn check_writable(path: &Path) -> Result<(), Failure> {
    let checked = match fs::metadata(path) {
        // Opening a pipe would wait for its reader, and closing it would end that reader's input.
        Ok(found) if !found.is_file() && !found.is_dir() => Ok(()),
        Ok(_) => File::options().append(true).open(path).map(drop),
        // A link to a file that does not exist yet.
        Err(_) if path.is_symlink() => Ok(()),
        Err(_) => File::create_new(path).and_then(|_| fs::remove_file(path)),
    };
    checked.map_err(|error| cannot_write(path, &error).hint("name a file in a directory that you may write to"))
}

/// Like [`check_writable`], for all files of a command.
///
/// # Errors
/// Also if two of them are the same.
pub fn check_all_writable<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Result<(), Failure> {
    let mut seen = Vec::new();
    for path in paths {
        check_writable(path)?;
        if seen.contains(&path) {
            return Err(Failure::usage(format!("two options would write {}; give each its own file", path.display())));
        }
        seen.push(path);
    }
    Ok(())
}

/// The failure to write a file that an option names.
pub fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::usage(format!("cannot write {}: {error}", path.display()))
}

/// Writes a file that an option names.
///
/// # Errors
/// If that fails.
pub fn write_file(path: &Path, text: &str) -> Result<(), Failure> {
    fs::write(path, text).map_err(|error| cannot_write(path, &error))
}

/// Writes a report, and says where it is.
///
/// # Errors
/// If writing fails.
pub fn write_report(path: &Path, page: &str) -> Result<(), Failure> {
    write_file(path, page)?;
    remark(format!("Wrote the report to {}", path.display()));
    Ok(())
}

/// Formats a value as JSON in one line. Invisible characters are escaped, which makes no difference to a parser.
///
/// # Errors
/// If it cannot be represented in JSON.
pub fn json(value: &impl Serialize) -> serde_json::Result<String> {
    serde_json::to_string(value).map(escape_unprintable)
}

/// Replaces unprintable characters by `\u` escapes. That needs no parsing, because they only occur inside strings.
fn escape_unprintable(json: String) -> String {
    if json.chars().all(is_printable) {
        return json;
    }
    let mut text = String::with_capacity(json.len() + 8);
    for character in json.chars() {
        if is_printable(character) {
            text.push(character);
        } else {
            for unit in character.encode_utf16(&mut [0; 2]).iter() {
                text.push_str(&format!("\\u{unit:04x}"));
            }
        }
    }
    text
}

/// Formats one row as a JSON object with the headers as keys.
pub fn object(headers: &[&str], row: &[Cell]) -> String {
    json(&Object(headers.iter().zip(row).collect())).expect("every cell has a representation in JSON")
}

/// Prints rows under `headers`: as a table, or each as an object with the headers as keys.
///
/// # Errors
/// If writing to `out` fails.
pub fn rows(out: &mut impl Write, format: Format, headers: &[&str], rows: &[Vec<Cell>]) -> io::Result<()> {
    match format {
        Format::Json => rows.iter().try_for_each(|row| writeln!(out, "{}", object(headers, row))),
        Format::Table => writeln!(out, "{}", table(headers, rows)),
    }
}

/// Formats rows as a table without lines between its columns.
pub fn table(headers: &[&str], rows: &[Vec<Cell>]) -> String {
    let mut table = comfy_table::Table::new();
    table.load_style(TableStyle::new()).set_header(headers.iter().map(|header| header.replace('_', " ")));
    for row in rows {
        table.add_row(row.iter().map(cell_text));
    }
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if rows.iter().any(|row| matches!(row.get(index), Some(Cell::Number(_) | Cell::Wide(_)))) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt()
}

/// Prints rows to standard output. It is not an error if the reader has gone away (`| head`).
///
/// # Errors
/// If writing to standard output fails otherwise.
pub fn print(format: Format, headers: &[&str], cells: &[Vec<Cell>]) -> io::Result<()> {
    ignore_broken_pipe(rows(&mut io::stdout().lock(), format, headers, cells))
}

/// Prints typed rows, like [`print()`].
///
/// # Errors
/// See [`print()`].
pub fn print_rows(format: Format, rows: impl IntoIterator<Item = impl Row>) -> io::Result<()> {
    print_table(format, Table::of(rows))
}

/// Prints a table, like [`print()`].
///
/// # Errors
/// See [`print()`].
pub fn print_table(format: Format, table: Table) -> io::Result<()> {
    print(format, &table.headers, &table.rows)
}

/// Prints text and a line break to standard output, like [`print()`]. Its lines are shown [`printable`].
///
/// # Errors
/// See [`print()`].
pub fn line(text: impl Display) -> io::Result<()> {
    ignore_broken_pipe(writeln!(io::stdout().lock(), "{}", printable_lines(&text.to_string())))
}

/// Prints a value as [`json`] to standard output, like [`print()`].
///
/// # Errors
/// If it has no representation in JSON; see also [`print()`].
pub fn json_line(value: &impl Serialize) -> io::Result<()> {
    line(json(value)?)
}

/// Prints a value to standard output: its bytes unchanged, followed by a line break. On a terminal its lines are shown
/// [`printable`].
///
/// # Errors
/// See [`print()`].
pub fn value(bytes: &[u8]) -> io::Result<()> {
    value_and_end(bytes, b"\n")
}

/// Like [`value`], but adds the line break only on a terminal.
pub(crate) fn exact_value(bytes: &[u8]) -> io::Result<()> {
    value_and_end(bytes, b"")
}

fn value_and_end(bytes: &[u8], end: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if out.is_terminal() {
        let lines: Vec<String> = bytes.split(|byte| *byte == b'\n').map(printable_bytes).collect();
        return ignore_broken_pipe(writeln!(out, "{}", lines.join("\n")));
    }
    ignore_broken_pipe(out.write_all(bytes).and_then(|()| out.write_all(end)).and_then(|()| out.flush()))
}

/// Prints a remark for the user to standard error. Write errors are ignored.
pub fn remark(text: impl Display) {
    let _ = drachma_node::logging::Stderr.write_all(format!("{}\n", printable_lines(&text.to_string())).as_bytes());
}

/// Prints the outcome of a change, like [`print()`]. If the reader of standard output has gone away, it goes to
/// standard error, because money may have moved and the user must know.
///
/// # Errors
/// See [`print()`].
pub fn print_outcome(format: Format, outcomes: impl IntoIterator<Item = impl Row>) -> io::Result<()> {
    let Table { headers, rows: cells } = &Table::of(outcomes);
    print(format, headers, cells)?;
    if is_closed() {
        // If standard error is closed, too, nothing else can be done.
        let _ = rows(&mut io::stderr().lock(), format, headers, cells);
    }
    Ok(())
}

static CLOSED: AtomicBool = AtomicBool::new(false);

/// Whether the reader of standard output has gone away. Commands that print without end check this.
pub fn is_closed() -> bool {
    CLOSED.load(Ordering::Relaxed)
}

fn ignore_broken_pipe(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            CLOSED.store(true, Ordering::Relaxed);
            Ok(())
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use drachma_formats::bytes::to_hex;
    use drachma_protocol::ids::{AccountId, Slot};
    use drachma_protocol::model::Balance;
    use drachma_protocol::time::Date;

    use super::*;

    fn sample() -> Vec<Vec<Cell>> {
        vec![
            vec![Cell::text("n1"), Cell::number(u128::MAX), Cell::Bool(true), Cell::None],
            vec![
                Cell::text("a \"b\"\n"),
                Cell::number(7_u64),
                Cell::Bool(false),
                Cell::List(vec!["g1".into(), "g2".into()]),
            ],
        ]
    }

    #[test]
    fn figures_have_three_significant_digits() {
        let figures = [0.0, 0.04213, 0.9996, 7.5, 99.96, 842.4, 999.7, 12_909.09, 1_234_567.0, -2.345_6];
        let shown = ["0", "0.0421", "1.00", "7.50", "100", "842", "1,000", "12,900", "1,230,000", "-2.35"];
        assert_eq!(figures.map(significant), shown);
        assert_eq!([532, 24_895, 999_499, 999_500].map(latency), ["0.532 ms", "24.9 ms", "999 ms", "1.00 s"]);
        assert_eq!([7, 1_005, 12_000_909].map(grouped), ["7", "1,005", "12,000,909"]);
    }

    #[test]
    fn checking_that_a_report_can_be_written_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new] = ["old.html", "new.html"].map(|name| directory.path().join(name));
        fs::write(&old, "an earlier report").unwrap();
        assert!(check_writable(&old).is_ok() && check_writable(&new).is_ok());
        assert_eq!((fs::read_to_string(&old).unwrap().as_str(), new.exists()), ("an earlier report", false));
        assert!(check_writable(directory.path()).is_err() && check_writable(&new.join("below")).is_err());
    }

    #[test]
    fn json_is_one_object_a_line() {
        let mut out = Vec::new();
        rows(&mut out, Format::Json, &["node", "amount", "up", "groups"], &sample()).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "{\"node\":\"n1\",\"amount\":\"340282366920938463463374607431768211455\",\"up\":true}\n\
             {\"node\":\"a \\\"b\\\"\\n\",\"amount\":7,\"up\":false,\"groups\":[\"g1\",\"g2\"]}\n"
        );
    }

    #[test]
    fn a_date_is_shown_as_text_and_json_adds_its_microseconds() {
        let row = [Cell::moment(Date(1_793_491_200_000_001)), Cell::text("x")];
        assert_eq!(
            object(&["posted_at", "id"], &row),
            r#"{"posted_at":"2026-11-01T00:00:00.000001Z","posted_at_us":1793491200000001,"id":"x"}"#
        );
        assert!(table(&["posted_at", "id"], &[row.to_vec()]).contains("2026-11-01T00:00:00.000001Z"));
    }

    #[test]
    fn wide_integer_types_are_json_strings_even_for_small_values() {
        let balance = Balance { negative: true, magnitude: 5 };
        for (cell, json) in [
            (Cell::number(AccountId(5)), "\"5\""),
            (Cell::number(balance), "\"-5\""),
            (Cell::number(1_u128), "\"1\""),
            (Cell::number(i64::MIN), "\"-9223372036854775808\""),
            (Cell::wide(u64::MAX), "\"18446744073709551615\""),
            (Cell::number(Slot(5)), "5"),
            (Cell::number(5_u32), "5"),
        ] {
            assert_eq!(serde_json::to_string(&cell).unwrap(), json, "{cell:?}");
        }
    }

    #[test]
    fn json_preserves_utf8_values_and_encodes_others_as_hex() {
        let values: [&[u8]; 9] = [
            b"a\nb",
            b"a\\nb",
            "Zo\u{eb}\t\u{1b}[31m".as_bytes(),
            "\u{202e}\u{7f}\u{85}\u{e0001}".as_bytes(),
            b"\xff",
            b"\\xff",
            b"{\"hex\":\"ff\"}",
            b"a\0b",
            b"",
        ];
        for value in values {
            let json = json(&Cell::Bytes(value.to_vec())).unwrap();
            assert!(json.chars().all(is_printable), "{json:?}");
            let read: serde_json::Value = serde_json::from_str(&json).unwrap();
            match std::str::from_utf8(value) {
                Ok(text) => assert_eq!(read, text),
                Err(_) => assert_eq!(read, serde_json::json!({ "hex": to_hex(value) })),
            }
        }
    }

    #[test]
    fn a_table_escapes_control_characters_but_not_letters() {
        for (text, shown) in [
            ("a \"b\" \u{eb} e\u{308} \u{1f600}", "a \"b\" \u{eb} e\u{308} \u{1f600}"),
            ("\u{1b}]0;title\u{7}", "\\u{1b}]0;title\\u{7}"),
            ("a\nforged\r\t", "a\\nforged\\r\\t"),
            ("abc\u{202e}fdp", "abc\\u{202e}fdp"),
            ("\u{9b}31m \u{200b}\u{feff}\u{2028}", "\\u{9b}31m \\u{200b}\\u{feff}\\u{2028}"),
        ] {
            assert_eq!(printable(text), shown);
            for cell in [Cell::text(text), Cell::Bytes(text.into()), Cell::List(vec![text.to_owned()])] {
                assert_eq!(table(&["x"], &[vec![cell]]).lines().nth(1).map(str::trim_end), Some(shown));
            }
        }
        assert_eq!(printable_bytes(b"a\n\xc3\xab\xff\xe2\x80"), "a\\n\u{eb}\\xff\\xe2\\x80");
        assert_eq!(printable_lines("one\n\u{1b}two"), "one\n\\u{1b}two");
    }

    #[test]
    fn a_table_has_no_colour_and_right_aligns_numbers() {
        let cells = vec![vec![Cell::text("n1"), Cell::number(5_u64)], vec![Cell::text("n10"), Cell::number(1234_u128)]];
        let text = table(&["node", "log_length"], &cells);
        assert!(!text.contains('\u{1b}'), "{text:?}");
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        assert_eq!(lines, ["node  log length", "n1             5", "n10         1234"]);
    }

    #[test]
    fn an_empty_table_has_its_header_and_empty_json_nothing() {
        assert_eq!(table(&["node"], &[]).trim_end(), "node");
        let mut out = Vec::new();
        rows(&mut out, Format::Json, &["node"], &[]).unwrap();
        assert!(out.is_empty());
    }
}

//! Shortens and quotes keys and values for the terminal.

use drachma_client::books::{Calendar, Date, DateBasis};
use drachma_formats::date;
use serde_json::Value;

pub use super::output::ABSENT;

use super::output::{is_printable, printable_bytes};

/// Maximum number of characters of a value shown in a line of text.
const BRIEF_LENGTH: usize = 64;

/// The text of a value, truncated if it is long.
pub fn brief(bytes: &[u8]) -> String {
    let text = printable_bytes(bytes);
    match text.char_indices().nth(BRIEF_LENGTH) {
        Some((end, _)) => format!("{}... ({} bytes)", &text[..end], bytes.len()),
        None => text,
    }
}

pub fn quoted(word: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(word).expect("only a zero byte could be refused").into_owned()
}

/// Bytes as a [`quoted`] word of a command line; nothing unless they are visible text, which can be copied from a
/// terminal.
pub fn word(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).ok().filter(|text| text.chars().all(is_printable)).map(quoted)
}

/// Converts the dates of an entry or a transaction to local time for a table, so that they show the ledger's days.
pub(crate) fn in_local_time(mut row: Value, calendar: &Calendar) -> Value {
    for member in ["at", "effective_at"] {
        if let Some(Ok(micros)) = row[member].as_str().map(date::parse) {
            row[member] = calendar.show(Date(micros)).into();
        }
    }
    row
}

/// Says which dates an answer uses.
pub(crate) fn period(dates: DateBasis, calendar: &Calendar, since: Option<Date>, until: Option<Date>) -> String {
    let dates = if dates == DateBasis::Effective { "effective" } else { "posting" };
    let show = |date| calendar.show(date).replace(".000000", "");
    let since = since.map(|date| format!(", from {}", show(date))).unwrap_or_default();
    let until = until.map(|date| format!(", before {}", show(date))).unwrap_or_default();
    format!("By {dates} dates in {calendar}{since}{until}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_are_cut() {
        assert_eq!(brief(&[b'a'; 64]), "a".repeat(64));
        assert_eq!(brief(&[b'a'; 65]), format!("{}... (65 bytes)", "a".repeat(64)));
    }

    #[test]
    fn a_shell_reads_a_quoted_word_as_it_was() {
        assert_eq!(quoted("stock/apple"), "stock/apple");
        assert_eq!(["it's", "", "a b", "~1"].map(quoted), ["\"it's\"", "''", "'a b'", "'~1'"]);
        assert_eq!(word(b"log/day\t2"), None);
        assert_eq!((word(b"a\0"), word(b"\xff"), word(b"a")), (None, None, Some("a".to_owned())));
    }
}

//! Splits CSV into cells, as ranges of the text.
//!
//! `csv_core`, the parser of the `csv` crate, finds the fields and says where each ends. It accepts any input, so
//! malformed quoting is refused here.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use csv_core::{ReadFieldResult, Reader, ReaderBuilder, Terminator};

use crate::text_file::excerpt;

/// An error in the text: position, expected and actual content.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct ParseError {
    /// The byte offset within the given text.
    pub(super) at: usize,
    /// What is allowed there.
    pub(super) expected: String,
    pub(super) found: String,
}

impl ParseError {
    pub(super) fn new(at: usize, expected: impl Into<String>, found: &str) -> ParseError {
        ParseError { at, expected: expected.into(), found: excerpt(found) }
    }
}

/// What parentheses and brackets outside quotes mean.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Brackets {
    /// Nothing, as in any CSV.
    AreText,
    /// They keep `(1, 2, 3)` or `[n1, n2]` in one cell.
    Group,
}

thread_local! {
    /// A parser for each separator. Building one takes far longer than reading a row.
    static PARSERS: RefCell<BTreeMap<u8, Reader>> = const { RefCell::new(BTreeMap::new()) };
}

/// Reads the record that begins at `start` into `cells`, trimmed and without quotes, and returns the start of the next
/// one.
pub(super) fn record(
    text: &str,
    mut start: usize,
    separator: u8,
    brackets: Brackets,
    cells: &mut Vec<Range<usize>>,
) -> Result<usize, ParseError> {
    cells.clear();
    let bytes = text.as_bytes();
    loop {
        start += bytes[start..].iter().take_while(|byte| matches!(byte, b' ' | b'\t') && **byte != separator).count();
        let mut end = field_end(text, start, separator);
        if bytes.get(start) == Some(&b'"') {
            cells.push(unquote(text, start..end, separator)?);
        } else {
            let mut open = if brackets == Brackets::Group { open_brackets(0, &text[start..end]) } else { 0 };
            while open > 0 && bytes.get(end) == Some(&separator) {
                let next_end = field_end(text, end + 1, separator);
                open = open_brackets(open, &text[end..next_end]);
                end = next_end;
            }
            cells.push(trim(text, start..end));
        }
        if bytes.get(end) != Some(&separator) {
            return Ok(text.len().min(end + 1));
        }
        start = end + 1;
    }
}

/// The position of the separator or line feed that ends a field, or else the end of the text.
fn field_end(text: &str, start: usize, separator: u8) -> usize {
    // The parser would skip a leading byte order mark or an empty line, so both are handled here.
    let mut end = text.len() - text[start..].trim_start_matches('\u{feff}').len();
    if text[end..].starts_with('\n') {
        return end;
    }
    PARSERS.with_borrow_mut(|parsers| {
        let build = || ReaderBuilder::new().delimiter(separator).terminator(Terminator::Any(b'\n')).build();
        let parser = parsers.entry(separator).or_insert_with(build);
        parser.reset();
        while end < text.len() {
            let (result, read, _) = parser.read_field(&text.as_bytes()[end..], &mut [0; 64]);
            end += read;
            if matches!(result, ReadFieldResult::Field { .. }) {
                return end - 1;
            }
        }
        end
    })
}

/// The content of a field that begins with a quote.
fn unquote(text: &str, field: Range<usize>, separator: u8) -> Result<Range<usize>, ParseError> {
    let inner = field.start + 1;
    let mut quotes = text[inner..field.end].match_indices('"').map(|(offset, _)| inner + offset);
    while let Some(quote) = quotes.next() {
        if quotes.next() == Some(quote + 1) {
            continue;
        }
        let rest = trim(text, quote + 1..field.end);
        if rest.is_empty() {
            return Ok(trim(text, inner..quote));
        }
        let expected = match separator {
            b';' => "a semicolon after the closing quote",
            b'\t' => "a tab after the closing quote",
            _ => "a comma after the closing quote",
        };
        return Err(ParseError::new(rest.start, expected, text[rest.start..].lines().next().unwrap_or_default()));
    }
    Err(ParseError::new(field.start, "a closing quote", "the end of the file"))
}

fn open_brackets(before: usize, text: &str) -> usize {
    text.bytes().fold(before, |open, byte| match byte {
        b'(' | b'[' => open + 1,
        b')' | b']' => open.saturating_sub(1),
        _ => open,
    })
}

/// The range without white space at its ends. If there is nothing else in it, an empty range at its end.
pub(super) fn trim(text: &str, range: Range<usize>) -> Range<usize> {
    let part = &text[range.clone()];
    let start = range.start + (part.len() - part.trim_start().len());
    start..start + part.trim().len()
}

/// The range without blanks and line ends around it. Tabs stay, because they may stand for empty cells.
pub(super) fn line(text: &str, range: Range<usize>) -> Range<usize> {
    const AROUND: [char; 2] = [' ', '\n'];
    let part = &text[range.clone()];
    let start = range.start + (part.len() - part.trim_start_matches(AROUND).len());
    start..start + part.trim_matches(AROUND).len()
}

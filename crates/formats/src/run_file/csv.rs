//! Splits text into cells, with or without quotes, as ranges of the text.

use std::ops::Range;

use crate::text_file::excerpt;

/// An error in the text: position, expected and actual content.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Wrong {
    /// The byte offset within the given text.
    pub(super) at: usize,
    /// What is allowed there.
    pub(super) expected: String,
    /// The actual text.
    pub(super) found: String,
}

impl Wrong {
    pub(super) fn new(at: usize, expected: impl Into<String>, found: &str) -> Wrong {
        Wrong { at, expected: expected.into(), found: excerpt(found) }
    }
}

/// Reads the record that begins at `start` into `cells`, trimmed and without quotes, and returns the start of the next
/// one. Separators within quotes, parentheses or brackets belong to the cell.
pub(super) fn record(text: &str, start: usize, separator: u8, cells: &mut Vec<Range<usize>>) -> Result<usize, Wrong> {
    cells.clear();
    let bytes = text.as_bytes();
    let mut at = start;
    loop {
        let (cell, end) = cell(text, at, separator)?;
        cells.push(cell);
        match bytes.get(end) {
            Some(byte) if *byte == separator => at = end + 1,
            Some(_) => return Ok(end + 1),
            None => return Ok(end),
        }
    }
}

/// Reads one cell up to a separator, a line feed, or the end of the text; returns its end, too.
fn cell(text: &str, start: usize, separator: u8) -> Result<(Range<usize>, usize), Wrong> {
    let bytes = text.as_bytes();
    let blank = |at: &usize| bytes.get(*at).is_some_and(|byte| matches!(byte, b' ' | b'\t') && *byte != separator);
    let mut at = start;
    while blank(&at) {
        at += 1;
    }
    if bytes.get(at) != Some(&b'"') {
        let end = bare_end(bytes, at, separator);
        return Ok((trim(text, at..end), end));
    }
    let inner = at + 1;
    let mut close = inner;
    loop {
        match (bytes.get(close), bytes.get(close + 1)) {
            (Some(b'"'), Some(b'"')) => close += 2,
            (Some(b'"'), _) => break,
            (Some(_), _) => close += 1,
            (None, _) => return Err(Wrong::new(at, "a closing quote", "the end of the file")),
        }
    }
    let mut end = close + 1;
    while blank(&end) {
        end += 1;
    }
    if bytes.get(end).is_some_and(|byte| *byte != separator && *byte != b'\n') {
        let expected = match separator {
            b';' => "a semicolon after the closing quote",
            b'\t' => "a tab after the closing quote",
            _ => "a comma after the closing quote",
        };
        return Err(Wrong::new(end, expected, text[end..].lines().next().unwrap_or("")));
    }
    Ok((trim(text, inner..close), end))
}

fn bare_end(bytes: &[u8], start: usize, separator: u8) -> usize {
    let mut depth = 0u32;
    for (offset, byte) in bytes[start..].iter().enumerate() {
        match byte {
            b'(' | b'[' => depth += 1,
            b')' | b']' => depth = depth.saturating_sub(1),
            b'\n' => return start + offset,
            byte if *byte == separator && depth == 0 => return start + offset,
            _ => {}
        }
    }
    bytes.len()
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

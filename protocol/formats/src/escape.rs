//! Escapes users' text for files that databases and spreadsheets load.

use std::borrow::Cow;

/// Writes each character that `is_escaped` selects as `\u{HEX}`. Only a backslash before `u{` is escaped too, so other
/// text stays as it is, and replacing every `\u{HEX}` in one pass gives the original.
pub fn escape(text: &str, is_escaped: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(is_escaped) && !text.contains("\\u{") {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for (at, character) in text.char_indices() {
        if is_escaped(character) || text[at..].starts_with("\\u{") {
            escaped.extend(character.escape_unicode());
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

/// Prevents formula injection: puts a `'` wherever a spreadsheet might take the text for a formula. The caller still
/// has to quote it.
pub fn escape_formulas(text: &str) -> String {
    let mut defused = String::from(if text.starts_with(char::is_alphanumeric) { "" } else { "'" });
    // A spreadsheet that splits at another separator ignores the quotes, so a cell may begin after each of these.
    for (index, part) in text.split_inclusive([';', '\t', '\r', '\n']).enumerate() {
        if index > 0 && part.trim_start().starts_with(|first: char| !first.is_alphanumeric()) {
            defused.push('\'');
        }
        defused.push_str(part);
    }
    defused
}

/// A field of CSV in quotes. Callers choose the fields to quote, because databases tell an empty text from a missing
/// one by its quotes.
pub fn csv_quoted(text: &str) -> String {
    let mut escaped = vec![0; 2 * text.len()];
    let (_, _, length) = csv_core::quote(text.as_bytes(), &mut escaped, b'"', b'"', true);
    format!("\"{}\"", String::from_utf8_lossy(&escaped[..length]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Undoes `escape`.
    fn original(text: &str) -> String {
        let mut parts = text.split("\\u{");
        let first = parts.next().unwrap().to_owned();
        parts.map(|part| part.split_once('}').unwrap()).fold(first, |text, (hex, rest)| {
            format!("{text}{}{rest}", char::from_u32(u32::from_str_radix(hex, 16).unwrap()).unwrap())
        })
    }

    #[test]
    fn every_text_can_be_recovered() {
        assert_eq!(escape("C:\\users \u{eb}", char::is_control), "C:\\users \u{eb}");
        let letters = ['\\', 'u', '{', '0', '}', '\0', '\u{9b}'];
        // Every text of five of these letters.
        for number in 0..letters.len().pow(5) {
            let text: String = (0..5).map(|at| letters[number / letters.len().pow(at) % letters.len()]).collect();
            let escaped = escape(&text, char::is_control);
            assert!(!escaped.contains(char::is_control) && original(&escaped) == text, "{text:?}: {escaped}");
        }
    }
}

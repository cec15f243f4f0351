//! Escapes users' text for files that databases load.

use std::borrow::Cow;

/// Writes each character that `is_escaped` selects as `\u{HEX}`. Only a backslash before `u{` is escaped too, so other text stays
/// as it is, and replacing every `\u{HEX}` in one pass gives the original.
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

#[cfg(test)]
mod tests {
    use super::*;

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
        for number in 0..letters.len().pow(5) {
            let text = String::from_iter((0..5).map(|at| letters[number / letters.len().pow(at) % letters.len()]));
            let escaped = escape(&text, char::is_control);
            assert!(!escaped.contains(char::is_control) && original(&escaped) == text, "{text:?}: {escaped}");
        }
    }
}

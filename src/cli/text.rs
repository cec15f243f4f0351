//! Shortens and quotes keys and values for the terminal.

pub use super::output::ABSENT;

use super::output::{is_visible, visible_bytes};

/// Maximum number of bytes of a value shown in a line of text.
const BRIEF: usize = 64;

/// The text of a value, truncated if it is long.
pub fn brief(bytes: &[u8]) -> String {
    let text = visible_bytes(bytes);
    match text.char_indices().nth(BRIEF) {
        Some((end, _)) => format!("{}... ({} bytes)", &text[..end], bytes.len()),
        None => text,
    }
}

/// Quotes a word for a shell, using visible characters only.
pub fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._:-".contains(c);
    if !word.is_empty() && !word.starts_with('-') && word.chars().all(plain) {
        return word.to_owned();
    }
    if word.chars().all(is_visible) {
        return format!("'{}'", word.replace('\'', "'\\''"));
    }
    let mut text = String::from("$'");
    for character in word.chars() {
        match character {
            '\'' | '\\' => text.extend(['\\', character]),
            '\n' => text.push_str("\\n"),
            '\t' => text.push_str("\\t"),
            _ if is_visible(character) => text.push(character),
            // Three octal digits have the same meaning in every shell.
            _ => character.encode_utf8(&mut [0; 4]).bytes().for_each(|byte| text.push_str(&format!("\\{byte:03o}"))),
        }
    }
    text + "'"
}

/// Bytes as a [`quoted`] word of a command line; nothing if that is impossible, because they are not UTF-8 or include a
/// zero byte.
pub fn word(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).map(quoted)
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
        assert_eq!(quoted("it's"), "'it'\\''s'");
        assert_eq!((quoted(""), quoted("-x"), quoted("a b")), ("''".into(), "'-x'".into(), "'a b'".into()));
        assert_eq!(quoted("log/day\t2"), "$'log/day\\t2'");
        assert_eq!(quoted("it's\\\u{1b}1\u{202e}"), "$'it\\'s\\\\\\0331\\342\\200\\256'");
        assert_eq!((word(b"a\0"), word(b"\xff"), word(b"a")), (None, None, Some("a".to_owned())));
    }
}

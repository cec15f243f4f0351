//! Shortens and quotes keys and values for the terminal.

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

/// Quotes a word for a shell.
pub fn quoted(word: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(word).expect("only a zero byte could be refused").into_owned()
}

/// Bytes as a [`quoted`] word of a command line; nothing unless they are visible text, which can be copied from a
/// terminal.
pub fn word(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).ok().filter(|text| text.chars().all(is_printable)).map(quoted)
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

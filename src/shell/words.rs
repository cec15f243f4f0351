//! Splits a line into words, as a shell does: blanks separate them, quotes and backslashes protect special characters,
//! `$'\t'` has characters that cannot be typed, and `#` at the beginning of a word starts a comment.

use std::str::CharIndices;

/// A word of a line.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Word {
    /// Its start in bytes.
    pub(super) start: usize,
    /// Its text without quotes.
    pub(super) text: String,
}

/// Why a line is incomplete.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Open {
    /// A quote.
    Quote(char),
    /// `$'`.
    Escapes,
    /// A backslash.
    Escape,
    /// `$'...'` whose bytes are not UTF-8.
    Bytes,
}

/// The words of a line, and what is not closed at its end. In that case the last word has everything up to the end.
pub(super) fn read(line: &str) -> (Vec<Word>, Option<Open>) {
    let mut words: Vec<Word> = Vec::new();
    let mut word: Option<Word> = None;
    let (mut quote, mut fault) = (None, None);
    let mut characters = line.char_indices();
    while let Some((start, character)) = characters.next() {
        if quote.is_none() && character == '$' && characters.as_str().starts_with('\'') {
            characters.next();
            let word = word.get_or_insert_with(|| Word { start, text: String::new() });
            match escaped(&mut characters) {
                Ok(text) => word.text += &text,
                Err(Open::Bytes) => fault = Some(Open::Bytes),
                Err(open) => {
                    words.push(word.clone());
                    return (words, Some(open));
                }
            }
            continue;
        }
        match (quote, character) {
            (Some(open), c) if c == open => quote = None,
            (None, c) if c.is_whitespace() => words.extend(word.take()),
            (None, '#') if word.is_none() => return (words, fault),
            (None, '"' | '\'') => {
                quote = Some(character);
                word.get_or_insert_with(|| Word { start, text: String::new() });
            }
            // A backslash at the end of a line joins it with the next one.
            (None | Some('"'), '\\') if characters.as_str().starts_with('\n') => drop(characters.next()),
            (None | Some('"'), '\\') => {
                let word = word.get_or_insert_with(|| Word { start, text: String::new() });
                match characters.next() {
                    // Between double quotes a backslash only escapes characters that are special there; before any
                    // other it is literal.
                    Some((_, next)) if quote.is_some() && !matches!(next, '"' | '\\') => word.text.extend(['\\', next]),
                    Some((_, next)) => word.text.push(next),
                    None => {
                        words.push(word.clone());
                        return (words, Some(Open::Escape));
                    }
                }
            }
            (_, c) => word.get_or_insert_with(|| Word { start, text: String::new() }).text.push(c),
        }
    }
    words.extend(word);
    (words, quote.map(Open::Quote).or(fault))
}

/// The content of `$'...'`, after the first quote.
fn escaped(characters: &mut CharIndices<'_>) -> Result<String, Open> {
    let mut bytes: Vec<u8> = Vec::new();
    loop {
        let mut next = |open| characters.next().map(|(_, character)| character).ok_or(open);
        let character = match next(Open::Escapes)? {
            '\'' => return String::from_utf8(bytes).map_err(|_| Open::Bytes),
            '\\' => match next(Open::Escape)? {
                'n' => '\n',
                't' => '\t',
                'r' => '\r',
                'e' => '\u{1b}',
                'x' => {
                    bytes.push(byte(characters, 0, 16, 2));
                    continue;
                }
                first @ '0'..='7' => {
                    bytes.push(byte(characters, first as u32 - '0' as u32, 8, 2));
                    continue;
                }
                other => other,
            },
            other => other,
        };
        bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    }
}

/// A byte in digits, with at most `most` more to come.
fn byte(characters: &mut CharIndices<'_>, first: u32, radix: u32, most: usize) -> u8 {
    let mut value = first;
    for _ in 0..most {
        let Some(digit) = characters.as_str().chars().next().and_then(|next| next.to_digit(radix)) else { break };
        characters.next();
        value = value * radix + digit;
    }
    // As in shells, `\777` stands for its lower eight bits.
    value as u8
}

/// If the command continues in the next line: a text that leaves the same things open.
pub(super) fn unfinished(line: &str) -> Option<&'static str> {
    match read(&format!("{line}\n")).1 {
        Some(Open::Quote('"')) => Some("\""),
        Some(Open::Quote(_)) => Some("'"),
        Some(Open::Escapes) => Some("$'"),
        // Within a word, `#` starts no comment.
        _ if read(line).1 == Some(Open::Escape) => Some(if line.ends_with(" \\") || line == "\\" { "" } else { "''" }),
        _ => None,
    }
}

/// The words of a complete line.
///
/// # Errors
/// What is not closed.
pub(crate) fn split(line: &str) -> Result<Vec<String>, String> {
    match read(line) {
        (words, None) => Ok(words.into_iter().map(|word| word.text).collect()),
        (_, Some(Open::Quote(quote))) => Err(format!("missing closing quote {quote}")),
        (_, Some(Open::Escapes)) => Err("missing closing quote '".to_owned()),
        (_, Some(Open::Escape)) => Err("nothing follows the last backslash".to_owned()),
        (_, Some(Open::Bytes)) => Err("the text in $'...' is not UTF-8; pass bytes with --hex".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::text::quoted;

    fn words(line: &str) -> Vec<String> {
        split(line).unwrap()
    }

    #[test]
    fn blanks_part_words_and_quotes_keep_them() {
        assert_eq!(words("  put a/b\t1 "), ["put", "a/b", "1"]);
        assert_eq!(words("put 'a b' \"c 'd'\" e\\ f g'h'\"i\""), ["put", "a b", "c 'd'", "e f", "ghi"]);
        assert_eq!(words("put a ''"), ["put", "a", ""]);
        assert_eq!(words(r#"put "a\"b\\c\d" 'e\'"#), ["put", r#"a"b\c\d"#, r"e\"]);
    }

    #[test]
    fn characters_that_cannot_be_typed_have_escapes() {
        assert_eq!(
            words(r"put $'a\tb\n\'\\\x41\0331' $x a$'\342\200\256'b"),
            ["put", "a\tb\n'\\A\u{1b}1", "$x", "a\u{202e}b"]
        );
        assert!(split(r"put $'\377'").unwrap_err().contains("not UTF-8"));
        assert!(split(r"put $'\x").unwrap_err().contains("missing closing quote"));
    }

    #[test]
    fn a_comment_begins_where_a_word_would() {
        assert_eq!(words("# nothing"), Vec::<String>::new());
        assert_eq!(words("put a#b c # d 'e"), ["put", "a#b", "c"]);
        assert_eq!(words("put '#' \\#"), ["put", "#", "#"]);
    }

    #[test]
    fn what_is_open_at_the_end_is_an_error() {
        assert!(split("put 'a").unwrap_err().contains("quote '"));
        assert!(split("put \"a\\\"").unwrap_err().contains("quote \""));
        assert!(split("put a\\").unwrap_err().contains("backslash"));
    }

    #[test]
    fn open_quotes_and_a_last_backslash_continue_in_the_next_line() {
        for (line, open) in
            [("a \"b", "\""), ("a 'b\\", "'"), ("a $'b\\'", "$'"), ("a \\", ""), ("$'\\377' \"b\\", "\"")]
        {
            assert_eq!(unfinished(line), Some(open), "{line}");
        }
        assert_eq!(["a # it's", "a \\\\", "a \"'\"", "$'\\377'"].map(unfinished), [None; 4]);
        assert_eq!(words("put \\\n a\\\nb 'c\\\nd' \"e\\\nf\ng\""), ["put", "ab", "c\\\nd", "ef\ng"]);
    }

    #[test]
    fn what_is_quoted_for_a_shell_is_read_as_it_was() {
        for word in ["a", "", "a b", "it's", "-x", "\"", "\\", "#", "ä'\\''", "a\tb'\\\n", "\u{1b}1\u{202e}\u{85}"] {
            assert_eq!(words(&quoted(word)), [word]);
        }
    }

    #[test]
    fn words_know_where_they_begin() {
        let starts: Vec<usize> = read("ä 'b c' d").0.iter().map(|word| word.start).collect();
        assert_eq!(starts, [0, 3, 9]);
    }
}

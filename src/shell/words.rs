//! Splits a command into words, as a POSIX shell does.

/// How a command continues in the next line.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Continuation {
    /// A text that leaves the same quote or word open, to be put before the next line.
    pub(super) opening: &'static str,
    /// Whether the line ends with a backslash that removes the line break.
    is_joined: bool,
}

/// Whether a line leaves a quote open, or ends with a backslash.
pub(super) fn unfinished(line: &str) -> Option<Continuation> {
    let is_complete_with = |ending: &str| shlex::split(&format!("{line}{ending}")).is_some();
    if is_complete_with("") {
        None
    } else if is_complete_with("\n") {
        // `''` keeps the next line within the current word, so that a leading `#` does not start a comment.
        let is_between_words = line == "\\" || line.ends_with(" \\") || line.ends_with("\t\\");
        Some(Continuation { opening: if is_between_words { "" } else { "''" }, is_joined: true })
    } else {
        Some(Continuation { opening: if is_complete_with("\n'") { "'" } else { "\"" }, is_joined: false })
    }
}

/// The words of a complete command.
///
/// # Errors
/// If a quote is not closed, the command ends with a backslash, or it uses `$'...'`.
pub(super) fn split(command: &str) -> Result<Vec<String>, String> {
    // Continued lines are joined here, because `shlex` would put an empty word before an indented one.
    let mut joined = String::new();
    let mut open: Option<Continuation> = None;
    for line in command.split('\n') {
        open = unfinished(&format!("{}{line}", open.map_or("", |open| open.opening)));
        let is_joined = open.is_some_and(|open| open.is_joined);
        match line.strip_suffix('\\') {
            Some(rest) if is_joined => joined += rest,
            _ => joined.extend([line, "\n"]),
        }
    }
    let words = match open {
        Some(Continuation { is_joined: true, .. }) => return Err("nothing follows the last backslash".to_owned()),
        Some(Continuation { opening, .. }) => return Err(format!("missing closing quote {opening}")),
        None => shlex::split(&joined).ok_or("missing closing quote")?,
    };
    // Bash reads `$'\t'` as a tab, and `shlex` as three characters. To detect that syntax, insert a space after the
    // `$`: that adds a word only outside quotes.
    if shlex::Shlex::new(&joined.replace("$'", "$ '")).count() > words.len() {
        return Err("$'...' is not supported; pass special characters with --hex".to_owned());
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::text::quoted;

    fn words(line: &str) -> Vec<String> {
        split(line).unwrap()
    }

    #[test]
    fn words_are_split_at_unquoted_whitespace() {
        assert_eq!(words("  put a/b\t1 "), ["put", "a/b", "1"]);
        assert_eq!(words("put 'a b' \"c 'd'\" e\\ f g'h'\"i\""), ["put", "a b", "c 'd'", "e f", "ghi"]);
        assert_eq!(words("put a ''"), ["put", "a", ""]);
        assert_eq!(words(r#"put "a\"b\\c\d" 'e\'"#), ["put", r#"a"b\c\d"#, r"e\"]);
    }

    #[test]
    fn the_escapes_of_bash_are_refused_instead_of_misread() {
        assert!(split(r"put a $'\t'").unwrap_err().contains("--hex"));
        assert_eq!(words(r#"put '5$' "$'" $x"#), ["put", "5$", "$'", "$x"]);
    }

    #[test]
    fn a_comment_begins_where_a_word_would() {
        assert_eq!(words("# nothing"), Vec::<String>::new());
        assert_eq!(words("put a#b c # d 'e"), ["put", "a#b", "c"]);
        assert_eq!(words("put '#' \\#"), ["put", "#", "#"]);
    }

    #[test]
    fn an_unclosed_quote_or_trailing_backslash_is_an_error() {
        assert!(split("put 'a").unwrap_err().contains("quote '"));
        assert!(split("put \"a\\\"").unwrap_err().contains("quote \""));
        assert!(split("put a\\").unwrap_err().contains("backslash"));
    }

    #[test]
    fn open_quotes_and_a_last_backslash_continue_in_the_next_line() {
        for (line, opening) in [("a \"b", "\""), ("a 'b\\", "'"), ("a \\", ""), ("a \"b\\", "\"")] {
            assert_eq!(unfinished(line).unwrap().opening, opening, "{line}");
        }
        assert_eq!(["a # it's", "a \\\\", "a \"'\""].map(unfinished), [None; 3]);
        assert_eq!(words("put \\\n a\\\nb 'c\\\nd' \"e\\\nf\ng\""), ["put", "ab", "c\\\nd", "ef\ng"]);
    }

    #[test]
    fn shell_quoting_round_trips() {
        for word in ["a", "", "a b", "it's", "-x", "\"", "\\", "#", "$'", "ä'\\''", "a\tb'\\\n", "\u{1b}1\u{202e}"] {
            assert_eq!(words(&quoted(word)), [word]);
        }
    }
}

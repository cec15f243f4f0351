//! Reads EDN, the Extensible Data Notation of Clojure, with the line of each value.

use std::fmt;

/// Maximum nesting depth of values.
const DEPTH: u32 = 64;

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Edn {
    Nil,
    Bool(bool),
    Int(i64),
    Text(String),
    /// `:name`, without the colon.
    Keyword(String),
    /// Any other single word: a symbol, a fraction, a character, `##NaN`.
    Word(String),
    /// `[...]`, `(...)` or `#{...}`.
    List(Vec<Edn>),
    /// `{...}`, in the order of the text.
    Map(Vec<(Edn, Edn)>),
}

impl Edn {
    /// The value of a keyword or a string in a map.
    pub fn get(&self, name: &str) -> Option<&Edn> {
        let Edn::Map(pairs) = self else { return None };
        let is_it = |key: &Edn| matches!(key, Edn::Keyword(word) | Edn::Text(word) if word == name);
        pairs.iter().find(|(key, _)| is_it(key)).map(|(_, value)| value)
    }

    /// The value as text without type information: `3`, `"3"` and `:3` are the same.
    pub fn plain(&self) -> String {
        match self {
            Edn::Text(text) | Edn::Keyword(text) | Edn::Word(text) => text.clone(),
            Edn::List(values) => format!("[{}]", values.iter().map(Edn::plain).collect::<Vec<_>>().join(" ")),
            other => other.to_string(),
        }
    }
}

impl fmt::Display for Edn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, values: &[Edn]| {
            values.iter().enumerate().try_for_each(|(at, value)| write!(f, "{}{value}", if at > 0 { " " } else { "" }))
        };
        match self {
            Edn::Nil => write!(f, "nil"),
            Edn::Bool(value) => write!(f, "{value}"),
            Edn::Int(value) => write!(f, "{value}"),
            Edn::Text(text) => write!(f, "{text:?}"),
            Edn::Keyword(name) => write!(f, ":{name}"),
            Edn::Word(word) => write!(f, "{word}"),
            Edn::List(values) => {
                write!(f, "[")?;
                list(f, values)?;
                write!(f, "]")
            }
            Edn::Map(pairs) => {
                write!(f, "{{")?;
                for (at, (key, value)) in pairs.iter().enumerate() {
                    write!(f, "{}{key} {value}", if at > 0 { ", " } else { "" })?;
                }
                write!(f, "}}")
            }
        }
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct EdnError {
    /// The line number, from 1.
    pub line: usize,
    pub message: String,
}

/// Reads all values of a text, or the elements if the text is a single vector or list, each with its line number
/// from 1.
///
/// # Errors
/// At the first position where the text is not valid EDN.
pub fn read(text: &str) -> Result<Vec<(usize, Edn)>, EdnError> {
    let mut parser = Parser { rest: text, line: 1 };
    let mut values = Vec::new();
    parser.skip(0)?;
    let outer =
        [('[', ']', "vector"), ('(', ')', "list")].into_iter().find(|(open, ..)| parser.rest.starts_with(*open));
    if outer.is_some() {
        parser.next();
    }
    while parser.skip(0)? {
        if let Some((_, _, name)) = outer.filter(|(_, close, _)| parser.rest.starts_with(*close)) {
            parser.next();
            return if parser.skip(0)? { parser.error(format!("something follows the {name}")) } else { Ok(values) };
        }
        let line = parser.line;
        values.push((line, parser.value(0)?));
    }
    outer.map_or(Ok(values), |(_, _, name)| parser.error(format!("the {name} is not closed")))
}

/// Reads the values of one line.
///
/// # Errors
/// At the first position where the text is not valid EDN.
pub fn read_row(text: &str) -> Result<Vec<Edn>, EdnError> {
    let mut parser = Parser { rest: text, line: 1 };
    let mut values = Vec::new();
    while parser.skip(0)? {
        values.push(parser.value(0)?);
    }
    Ok(values)
}

struct Parser<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> Parser<'a> {
    fn error<T>(&self, message: impl Into<String>) -> Result<T, EdnError> {
        Err(EdnError { line: self.line, message: message.into() })
    }

    fn next(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.rest = &self.rest[c.len_utf8()..];
        self.line += usize::from(c == '\n');
        Some(c)
    }

    /// Skips blanks, commas, comments and values after `#_` up to the next value. False if there is none.
    fn skip(&mut self, depth: u32) -> Result<bool, EdnError> {
        loop {
            match self.rest.chars().next() {
                None => return Ok(false),
                Some(c) if c.is_whitespace() || c == ',' => drop(self.next()),
                Some(';') => while self.next().is_some_and(|c| c != '\n') {},
                Some('#') if self.rest.starts_with("#_") => {
                    self.rest = &self.rest[2..];
                    if depth > DEPTH {
                        return self.error(format!("values are nested deeper than {DEPTH}"));
                    }
                    if !self.skip(depth + 1)? {
                        return self.error("nothing follows `#_`");
                    }
                    self.value(depth + 1)?;
                }
                Some(_) => return Ok(true),
            }
        }
    }

    /// Reads the value that begins here.
    fn value(&mut self, depth: u32) -> Result<Edn, EdnError> {
        if depth > DEPTH {
            return self.error(format!("values are nested deeper than {DEPTH}"));
        }
        match self.rest.chars().next() {
            Some('[') => self.list(']', depth).map(Edn::List),
            Some('(') => self.list(')', depth).map(Edn::List),
            Some('{') => self.map(depth),
            Some('"') => self.text(),
            Some('#') if self.rest.starts_with("#{") => {
                self.next();
                self.list('}', depth).map(Edn::List)
            }
            Some('#') if self.rest.starts_with("##") => match self.word() {
                word @ ("##NaN" | "##Inf" | "##-Inf") => Ok(Edn::Word(word.to_owned())),
                word => self.error(format!("`{word}` is not ##NaN, ##Inf or ##-Inf")),
            },
            Some('#') => self.tagged(depth),
            Some(c) if "])}".contains(c) => self.error(format!("`{c}` closes nothing")),
            _ => Ok(word(self.word())),
        }
    }

    fn list(&mut self, close: char, depth: u32) -> Result<Vec<Edn>, EdnError> {
        let opened = self.line;
        self.next();
        let mut values = Vec::new();
        loop {
            if !self.skip(depth)? {
                return Err(EdnError { line: opened, message: format!("what begins here is not closed by `{close}`") });
            }
            if self.rest.starts_with(close) {
                self.next();
                return Ok(values);
            }
            values.push(self.value(depth + 1)?);
        }
    }

    fn map(&mut self, depth: u32) -> Result<Edn, EdnError> {
        let values = self.list('}', depth)?;
        if values.len() % 2 == 1 {
            return self.error("a map has a key without a value");
        }
        let mut pairs = Vec::with_capacity(values.len() / 2);
        let mut values = values.into_iter();
        while let (Some(key), Some(value)) = (values.next(), values.next()) {
            pairs.push((key, value));
        }
        Ok(Edn::Map(pairs))
    }

    /// Reads a tagged value and ignores the tag.
    fn tagged(&mut self, depth: u32) -> Result<Edn, EdnError> {
        let tag = self.word();
        if tag == "#" || !self.skip(depth)? {
            return self.error("a tag without a value");
        }
        self.value(depth + 1)
    }

    fn text(&mut self) -> Result<Edn, EdnError> {
        let opened = self.line;
        self.next();
        let mut text = String::new();
        loop {
            match self.next() {
                None => return Err(EdnError { line: opened, message: "a text is not closed".to_owned() }),
                Some('"') => return Ok(Edn::Text(text)),
                Some('\\') => match self.next() {
                    Some('n') => text.push('\n'),
                    Some('t') => text.push('\t'),
                    Some('r') => text.push('\r'),
                    Some('b') => text.push('\u{8}'),
                    Some('f') => text.push('\u{c}'),
                    Some('u') => self.unicode(&mut text)?,
                    Some(first @ '0'..='7') => text.push(self.octal(first)?),
                    Some(c @ ('"' | '\\')) => text.push(c),
                    _ => return self.error("no such escape in a text"),
                },
                Some(c) => text.push(c),
            }
        }
    }

    /// Reads the UTF-16 of consecutive escapes, after the first `\u`.
    fn unicode(&mut self, text: &mut String) -> Result<(), EdnError> {
        let mut units = Vec::new();
        loop {
            let digits = self.rest.get(..4).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
            let Some(unit) = digits.and_then(|digits| u16::from_str_radix(digits, 16).ok()) else {
                return self.error("`\\u` needs four hexadecimal digits");
            };
            units.push(unit);
            self.rest = &self.rest[4..];
            let Some(rest) = self.rest.strip_prefix("\\u") else { break };
            self.rest = rest;
        }
        for decoded in char::decode_utf16(units) {
            match decoded {
                Ok(c) => text.push(c),
                // Java's strings may have half a pair. Different halves must stay different values.
                Err(half) => text.push_str(&format!("\u{fffd}{:04x}", half.unpaired_surrogate())),
            }
        }
        Ok(())
    }

    /// Reads an escape of up to three octal digits, after the first one.
    fn octal(&mut self, first: char) -> Result<char, EdnError> {
        let more = self.rest.bytes().take(2).take_while(|digit| matches!(digit, b'0'..=b'7')).count();
        let (digits, rest) = self.rest.split_at(more);
        self.rest = rest;
        u8::from_str_radix(&format!("{first}{digits}"), 8)
            .map(char::from)
            .or_else(|_| self.error("an escape beyond \\377"))
    }

    fn word(&mut self) -> &'a str {
        // The character after a backslash is the value, whatever it is: `\(`, `\"`.
        let taken = usize::from(self.rest.starts_with('\\'));
        let is_end = |(at, c): &(usize, char)| *at > taken && (c.is_whitespace() || ",;\"[](){}".contains(*c));
        let end = self.rest.char_indices().find(is_end).map_or(self.rest.len(), |(at, _)| at);
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        word
    }
}

fn word(word: &str) -> Edn {
    match word {
        "nil" => Edn::Nil,
        "true" => Edn::Bool(true),
        "false" => Edn::Bool(false),
        _ => match (word.strip_prefix(':'), word.trim_end_matches('N').parse()) {
            (Some(name), _) => Edn::Keyword(name.to_owned()),
            (None, Ok(number)) => Edn::Int(number),
            (None, Err(_)) => Edn::Word(word.to_owned()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(text: &str) -> String {
        read(text).map_or_else(
            |bad| format!("line {}: {}", bad.line, bad.message),
            |values| values.iter().map(|(line, value)| format!("{line}: {value}")).collect::<Vec<_>>().join(" | "),
        )
    }

    #[test]
    fn values_are_read_with_their_lines() {
        assert_eq!(
            one("{:type :invoke, :value [1 nil]}\n; a comment\n#_ (skipped \"}\")\n{:f :read} -7 4N \"a\\\"\nb\" x/y"),
            r#"1: {:type :invoke, :value [1 nil]} | 4: {:f :read} | 4: -7 | 4: 4 | 4: "a\"\nb" | 5: x/y"#
        );
        assert_eq!(one("#jepsen.independent.MapEntry[3 4] #{1 2} ()"), "1: [3 4] | 1: [1 2] | 1: []");
        assert_eq!(one("[1\n[2 3]] ; the end"), "1: 1 | 2: [2 3]");
        assert_eq!(one(""), "");
    }

    #[test]
    fn lists_escapes_characters_and_symbolic_numbers_are_read() {
        assert_eq!(one("; a history\n({:f :read}\n {:f :write})"), "2: {:f :read} | 3: {:f :write}");
        assert_eq!(one("{:value ##NaN} {:value [##Inf ##-Inf]}"), "1: {:value ##NaN} | 1: {:value [##Inf ##-Inf]}");
        assert_eq!(one(r#"{:value [\( \" \; \] \space \u00e9]}"#), r#"1: {:value [\( \" \; \] \space \u00e9]}"#);
        let text = |edn| read_row(edn).map(|values| values[0].plain());
        assert_eq!(text(r#""\b\f\u00e9\ud83d\ude00\101\0""#), Ok("\u{8}\u{c}\u{e9}\u{1f600}A\0".to_owned()));
        assert_ne!(text(r#""\ud83d""#), text(r#""\ud83e""#));
        assert!(
            [r#""\u12""#, "\"\\u12\u{e9}\u{e9}\"", r#""\400""#, "##Nan", "(1", "(1]"]
                .iter()
                .all(|invalid| read(invalid).is_err())
        );
    }

    #[test]
    fn what_is_no_edn_is_refused_with_its_line() {
        assert_eq!(one("{:a 1}\n{:b"), "line 2: what begins here is not closed by `}`");
        assert_eq!(one("[1\n"), "line 2: the vector is not closed");
        assert_eq!(one("[1]\n2"), "line 2: something follows the vector");
        assert_eq!(one("{:a}"), "line 1: a map has a key without a value");
        assert_eq!(one("\n]"), "line 2: `]` closes nothing");
        assert_eq!(one("\n\"abc\n"), "line 2: a text is not closed");
        assert_eq!(one("\"\\q\""), "line 1: no such escape in a text");
        assert_eq!(one("#_"), "line 1: nothing follows `#_`");
        assert_eq!(one("#tag"), "line 1: a tag without a value");
        assert!(one(&"([".repeat(10_000)).contains("nested deeper"));
        assert!(one(&"#a ".repeat(10_000)).contains("nested deeper"));
        assert!(one(&"#_ ".repeat(10_000)).contains("nested deeper"));
    }
}

//! A transaction over several lines: in the format of a TOML file, or with one condition or operation per line.

use drachma_formats::transaction::{Draft, Step, file};
use drachma_protocol::model::OPERATIONS_LIMIT;

use super::lines::Unfinished;
use super::txn_line::{self, wrong};
use super::words;
use crate::cli::text;
use crate::commands::txn::run::TxnArgs;
use crate::named::request::Request;

/// Maximum size of a block in bytes, which is also that of a transaction.
pub(super) const BLOCK_LIMIT: usize = 4 << 20;

/// A transaction that is being entered.
pub(super) struct Block {
    /// The number of the line that opened it.
    pub(super) first: u64,
    /// The first invalid line, with its number. Then the transaction is not executed.
    pub(super) wrong: Option<(u64, String)>,
    /// The arguments in its first line.
    pub(super) args: TxnArgs,
    bytes: usize,
    content: Content,
}

enum Content {
    Nothing,
    Toml(String),
    Words(Vec<Step>),
}

/// An error, with its line if it is not the last one.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct Fault {
    pub(super) line: Option<u64>,
    pub(super) message: String,
}

impl From<String> for Fault {
    fn from(message: String) -> Fault {
        Fault { line: None, message }
    }
}

impl Block {
    /// An empty block, whose first line has this number.
    pub(super) fn new(args: TxnArgs, first: u64) -> Block {
        Block { first, wrong: None, args, bytes: 0, content: Content::Nothing }
    }

    /// How to find the end of what begins with this line.
    pub(super) fn syntax(&self, line: &str) -> Unfinished {
        match self.content {
            Content::Toml(_) => unfinished_toml,
            Content::Nothing if is_toml(line) => unfinished_toml,
            Content::Nothing | Content::Words(_) => words::unfinished,
        }
    }

    /// Adds a line.
    ///
    /// # Errors
    /// The problem, or help; then the line is ignored.
    pub(super) fn add(&mut self, line: &str) -> Result<(), clap::Error> {
        if self.bytes + line.len() + 1 > BLOCK_LIMIT {
            return Err(wrong(format!("a transaction can have at most {BLOCK_LIMIT} bytes")));
        }
        if let (Content::Nothing, false) = (&self.content, is_blank(line)) {
            self.content = if is_toml(line) {
                // So that lines keep their numbers.
                Content::Toml("\n".repeat(self.bytes))
            } else {
                Content::Words(Vec::new())
            };
        }
        match &mut self.content {
            // Blank lines and comments at the beginning only count as lines.
            Content::Nothing => self.bytes += 1,
            Content::Toml(text) => {
                text.push_str(line);
                text.push('\n');
                self.bytes += line.len() + 1;
            }
            Content::Words(_) if is_blank(line) => {}
            Content::Words(steps) => {
                let mut added =
                    Draft { steps: txn_line::read(&words::split(line).map_err(wrong)?)?, ..Draft::default() };
                self.args.apply(&mut added);
                // Its words are checked now, so that an error has its line. The whole is checked at the end.
                if added.is_named() { Request::of(&added).map(drop) } else { added.unchecked().map(drop) }
                    .map_err(wrong)?;
                if steps.len() + added.steps.len() > OPERATIONS_LIMIT {
                    let message =
                        format!("a transaction can have at most {OPERATIONS_LIMIT} conditions and operations");
                    return Err(wrong(message));
                }
                steps.extend(added.steps);
                self.bytes += line.len() + 1;
            }
        }
        Ok(())
    }

    /// The complete transaction.
    ///
    /// # Errors
    /// The problem, with its position.
    pub(super) fn transaction(&self) -> Result<Request, Fault> {
        if let Some((line, text)) = &self.wrong {
            let text = text::brief(text.as_bytes());
            return Err(format!("the transaction was not sent: error in its line {line}: `{text}`").into());
        }
        let mut draft = match &self.content {
            Content::Nothing => return Err("expected a condition or an operation before the end".to_owned().into()),
            Content::Toml(text) => file::placed(text)
                .map_err(|(place, message)| Fault { line: place.map(|(line, _)| self.first + line as u64), message })?,
            Content::Words(steps) => Draft { steps: steps.clone(), ..Draft::default() },
        };
        self.args.apply(&mut draft);
        Ok(Request::of(&draft)?)
    }
}

fn is_blank(line: &str) -> bool {
    matches!(line.trim_start().chars().next(), None | Some('#'))
}

/// Whether a line is TOML, such as `[[operations]]` or `id = "5e5e"`.
fn is_toml(line: &str) -> bool {
    let line = line.trim_start();
    let name = line.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(line.len());
    line.starts_with('[') || name > 0 && line[name..].trim_start().starts_with('=')
}

/// The quotes of a TOML string over several lines that is open at the end of this one.
fn unfinished_toml(line: &str) -> Option<&'static str> {
    let mut rest = line.as_bytes();
    let mut open: Option<&'static str> = None;
    while let Some(first) = rest.first() {
        let mut used = 1;
        match open {
            None if *first == b'#' => break,
            None => {
                open = ["\"\"\"", "'''", "\"", "'"].into_iter().find(|quote| rest.starts_with(quote.as_bytes()));
                used = open.map_or(1, str::len);
            }
            Some(quote) if *first == b'\\' && quote.starts_with('"') => used = 2,
            Some(quote) if rest.starts_with(quote.as_bytes()) => {
                // Up to two quotes before the last three belong to the string.
                used = if quote.len() == 1 { 1 } else { rest.iter().take(5).take_while(|byte| *byte == first).count() };
                open = None;
            }
            Some(_) => {}
        }
        rest = rest.get(used..).unwrap_or_default();
    }
    open.filter(|quote| quote.len() == 3)
}

/// The transaction of these lines, without the last one.
#[cfg(test)]
pub(super) fn transaction_of_lines(args: TxnArgs, lines: &str) -> Result<Request, Fault> {
    let mut block = Block::new(args, 1);
    for line in lines.lines() {
        block.add(line).map_err(|error| Fault { line: None, message: error.to_string() })?;
    }
    block.transaction()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block() -> Block {
        Block::new(TxnArgs::default(), 1)
    }

    fn add(block: &mut Block, line: &str) -> Result<(), clap::Error> {
        block.add(line)
    }

    fn of(lines: &str) -> Result<Request, Fault> {
        transaction_of_lines(TxnArgs::default(), lines)
    }

    #[test]
    fn lines_of_words_say_the_same_as_toml() {
        let words = "# a comment\nis a 1\nis_not b x\nabsent c\nexists d\nat_least 1 -3\nat_most 2 5\n\
            transfer 1 2 3 --code 7 --user-data-64 8\ntransfer 1 2 3 --pending --id a3 --expires 60s\ntransfer post a1 1 2 --amount 2 --code 9 --user-data-32 4\n\
            transfer void a2 1 2\nput a 00ff --hex\nappend a 'b c'\ndel e\nadd n -5\nswap f g\nget a\n\
            scan s/ --limit 3\nread 1\nclose 4\nopen 5\nmput h 1 i 2\n\
            create 6 7 --rule none --history --user-data-32 8";
        let toml = "[[conditions]]\nis = { key = \"a\", value = \"1\" }\n\
            [[conditions]]\nis_not = { key = \"b\", value = \"x\" }\n[[conditions]]\nabsent = \"c\"\n\
            [[conditions]]\nexists = \"d\"\n[[conditions]]\nat_least = { account = 1, balance = -3 }\n\
            [[conditions]]\nat_most = { account = 2, balance = 5 }\n\
            [[operations]]\ntransfer = { debit = 1, credit = 2, amount = 3, code = 7, user_data_64 = 8 }\n\
            [[operations]]\npend = { id = \"a3\", debit = 1, credit = 2, amount = 3, timeout = \"60s\" }\n\
            [[operations]]\npost = { pending = \"a1\", debit = 1, credit = 2, amount = 2, code = 9, user_data_32 = 4 }\n\
            [[operations]]\nvoid = { pending = \"a2\", debit = 1, credit = 2 }\n\
            [[operations]]\nput = { key = \"a\", value = { hex = \"00ff\" } }\n\
            [[operations]]\nappend = { key = \"a\", value = \"b c\" }\n[[operations]]\ndelete = \"e\"\n\
            [[operations]]\nadd = { key = \"n\", number = -5 }\n[[operations]]\nswap = { left = \"f\", right = \"g\" }\n\
            [[operations]]\nget = \"a\"\n[[operations]]\nscan = { from = \"s/\", limit = 3 }\n\
            [[operations]]\nread = 1\n[[operations]]\nclose = 4\n[[operations]]\nopen = 5\n\
            [[operations]]\nput = { key = \"h\", value = \"1\" }\n[[operations]]\nput = { key = \"i\", value = \"2\" }\n\
            [[operations]]\ncreate = { id = 6, rule = \"none\", history = true, user_data_32 = 8 }\n\
            [[operations]]\ncreate = { id = 7, rule = \"none\", history = true, user_data_32 = 8 }\n";
        assert_eq!(of(words).unwrap(), of(toml).unwrap());
    }

    #[test]
    fn compare_and_set_is_a_condition_and_a_put() {
        assert_eq!(of("cas a 1 2").unwrap(), of("is a 1\nput a 2").unwrap());
        assert_eq!(of("cas a 2 --absent").unwrap(), of("absent a\nput a 2").unwrap());
    }

    #[test]
    fn what_is_wrong_is_told_with_its_line() {
        let fault = of("\n# x\n[[operations]]\nget = 5\n").unwrap_err();
        assert_eq!(fault.line, Some(5), "{fault:?}: the block's first line is 1");
        assert!(fault.message.contains("expected a text"), "{fault:?}");
        for (lines, part) in [
            ("", "before the end"),
            ("put a", "required"),
            ("frobnicate", "unrecognized subcommand"),
            ("put a b --id 5", "the whole transaction"),
            ("get a --level any", "the whole transaction"),
            ("transfer 1 2 3 --pending", "needs an id"),
            ("transfer 1 2 3 --id 0", "but not 0"),
            ("transfer list --account 1", "cannot contain lists"),
            ("swap a a", "swapped"),
            ("at_least 1 x", "whole number"),
        ] {
            let fault = of(lines).unwrap_err();
            assert!(fault.message.contains(part), "{lines}: {fault:?}");
        }
    }

    #[test]
    fn a_block_with_a_wrong_line_is_not_carried_out() {
        let mut block = block();
        add(&mut block, "put a b").unwrap();
        assert!(add(&mut block, "put").is_err());
        block.wrong = Some((3, "put".to_owned()));
        assert!(block.transaction().unwrap_err().message.contains("error in its line 3: `put`"));
    }

    #[test]
    fn a_block_at_each_limit_is_taken_and_one_past_it_is_not() {
        let mut most = block();
        (0..OPERATIONS_LIMIT).for_each(|_| add(&mut most, "get a").unwrap());
        assert!(add(&mut most, "get a").unwrap_err().to_string().contains("at most 1024"));
        assert!(matches!(most.transaction(), Ok(Request::Raw(it)) if it.operations.len() == OPERATIONS_LIMIT));
        let mut large = block();
        let line = format!("put a {}", "x".repeat((256 << 10) - 7));
        (0..16).for_each(|_| add(&mut large, &line).unwrap());
        assert_eq!(large.bytes, BLOCK_LIMIT);
        assert!(add(&mut large, "del a").unwrap_err().to_string().contains("4194304 bytes"));
    }

    #[test]
    fn toml_is_told_from_words() {
        assert!(["[[operations]]", " id = \"a\"", "id=\"a\""].into_iter().all(is_toml));
        assert!(!["put a = b", "put a=b", "get a", "# x", "= 1"].into_iter().any(is_toml));
    }
}

//! Plan files: the account moves that `drachma reshard plan` writes and `drachma reshard apply` reads.
//!
//! ```text
//! # account  from  to  host  transfers
//! 1997       g1    g2  s30   21
//! 2001       g3    g2          # Any shard of g2 will do.
//! 2002       -     -   s30     # From wherever it is, to the group of s30.
//! ```
//!
//! The *host* is the shard that the account moves to; `-` leaves the choice open. Words are separated by blanks, and
//! `#` begins a comment. The number of transfers is only informational.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::str::FromStr;

use drachma_protocol::ids::{AccountId, GroupId, ShardId};
use drachma_protocol::placement::plan::{CurrentPlacement, PLAN_LIMIT, PlannedMove};

use crate::literals::Literal;
use crate::text_file::{TextError, excerpt, position};

/// The words of a line, in their order.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Column {
    Account,
    /// Its present group.
    From,
    /// Its new group.
    To,
    /// Its new shard.
    Host,
    /// How often it was seen.
    Transfers,
}

/// A plan that was read: at most [`PLAN_LIMIT`] moves, each account once.
#[derive(Clone, Debug)]
pub struct PlanFile {
    name: String,
    text: String,
    moves: Vec<PlannedMove>,
    /// Where the line of each move begins.
    starts: Vec<usize>,
}

/// The placeholder for both groups in a line that names only a host. It is unambiguous, because no other line may have
/// the same group twice.
const UNSPECIFIED: GroupId = GroupId::NONE;

/// A byte offset, and what is wrong there.
type ParseError = (usize, String);

impl PlanFile {
    /// Reads the text of a file. It may have no moves.
    ///
    /// # Errors
    /// At the first word that is wrong.
    pub fn parse(name: &str, text: String) -> Result<PlanFile, TextError> {
        match parse_lines(&text) {
            Ok((moves, starts)) => Ok(PlanFile { name: name.to_owned(), text, moves, starts }),
            Err((at, message)) => Err(TextError { file: name.to_owned(), at: Some(position(&text, at)), message }),
        }
    }

    /// Whether a line names only a host, so that [`PlanFile::fill_groups`] must be called.
    pub fn lacks_groups(&self) -> bool {
        self.moves.iter().any(|planned| planned.from == UNSPECIFIED && planned.to == UNSPECIFIED)
    }

    /// Completes the lines that name only a host with the present groups of the account and the host.
    ///
    /// # Errors
    /// If there is no such host.
    pub fn fill_groups(&mut self, present: &CurrentPlacement) -> Result<(), TextError> {
        for index in 0..self.moves.len() {
            let PlannedMove { account, from: UNSPECIFIED, to: UNSPECIFIED, host: Some(host) } = self.moves[index]
            else {
                continue;
            };
            let unknown = || self.error(index, Column::Host, format!("there is no shard {host}"));
            let to = present.map.ownership(host).ok_or_else(unknown)?.owner;
            self.moves[index].from = present.group_of(account).unwrap_or(to);
            self.moves[index].to = to;
        }
        Ok(())
    }

    /// The moves, in the order of the file.
    pub fn moves(&self) -> &[PlannedMove] {
        &self.moves
    }

    /// An error at a word of the move with this index, for what only the cluster can tell.
    ///
    /// # Panics
    /// If there is no such move.
    pub fn error(&self, index: usize, column: Column, message: String) -> TextError {
        let start = self.starts[index];
        let at = words(&self.text, start).nth(column as usize).map_or(start, |(at, _)| at);
        TextError { file: self.name.clone(), at: Some(position(&self.text, at)), message }
    }
}

fn parse_lines(text: &str) -> Result<(Vec<PlannedMove>, Vec<usize>), ParseError> {
    let mut moves = Vec::new();
    let mut starts = Vec::new();
    let mut seen = BTreeMap::new();
    let mut start = 0;
    for (number, whole) in (1_usize..).zip(text.split('\n')) {
        if let Some((at, _)) = words(text, start).next() {
            if moves.len() == PLAN_LIMIT {
                return Err((at, format!("a plan has at most {PLAN_LIMIT} moves; split it")));
            }
            let planned = parse_line(text, start)?;
            if let Some(first) = seen.insert(planned.account, number) {
                return Err((
                    at,
                    format!("account {} is already in line {first}; remove one of them", planned.account),
                ));
            }
            moves.push(planned);
            starts.push(start);
        }
        start += whole.len() + 1;
    }
    Ok((moves, starts))
}

/// The words of the line that begins at `start`, each with its offset.
fn words(text: &str, start: usize) -> impl Iterator<Item = (usize, &str)> {
    let line = text[start..].split(['\n', '#']).next().unwrap_or_default();
    let pieces =
        line.split([' ', '\t']).scan(start, |next, word| Some((std::mem::replace(next, *next + word.len() + 1), word)));
    pieces.filter(|(_, word)| !word.is_empty())
}

fn parse_line(text: &str, start: usize) -> Result<PlannedMove, ParseError> {
    let found: Vec<(usize, &str)> = words(text, start).take(6).collect();
    let end = found.last().map_or(start, |(at, word)| at + word.len());
    let word = |column: usize| found.get(column).map_or("", |(_, word)| *word);
    let invalid = |column: usize, expected: &str| {
        let offset = found.get(column).map_or(end, |(at, _)| *at);
        (offset, format!("expected {expected}, found {}", excerpt(word(column))))
    };
    let account = AccountId::parse(word(0)).ok_or_else(|| invalid(0, AccountId::EXPECTED))?;
    let is_unspecified = word(1) == "-" && word(2) == "-";
    let group = |column: usize, expected| {
        if is_unspecified {
            Ok(UNSPECIFIED)
        } else {
            GroupId::from_str(word(column)).map_err(|_| invalid(column, expected))
        }
    };
    let from = group(1, "the account's present group, such as g1")?;
    let to = group(2, "the account's new group, such as g2")?;
    if from == to && !is_unspecified {
        return Err(invalid(2, "another group than the present one"));
    }
    let host = match word(3) {
        "" | "-" if is_unspecified => return Err(invalid(3, "a shard, such as s30, because the line names no groups")),
        "" | "-" => None,
        host => Some(ShardId::from_str(host).map_err(|_| invalid(3, "a shard of the new group, such as s30, or `-`"))?),
    };
    if found.len() > 4 && u64::parse(word(4)).is_none() {
        return Err(invalid(4, "a number of transfers, or `#` before a comment"));
    }
    if found.len() > 5 {
        return Err(invalid(5, "the end of the line, or `#` before a comment"));
    }
    Ok(PlannedMove { account, from, to, host })
}

/// The text of a plan: `comment`, then a line for each move with its number of transfers.
pub fn write(comment: &str, moves: &[(PlannedMove, u64)]) -> String {
    const TITLE: &str = "# account";
    let longest = moves.iter().map(|(planned, _)| planned.account).max().map_or(0, |account| account.to_string().len());
    let width = longest.max(TITLE.len());
    let mut text: String = comment.lines().map(|line| format!("# {line}\n")).collect();
    // Writing to a string cannot fail.
    let _ = writeln!(text, "{TITLE:width$}  from  to    host   transfers");
    for (PlannedMove { account, from, to, host }, transfers) in moves {
        let host = host.map_or_else(|| "-".to_owned(), |host| host.to_string());
        let group =
            |id: &GroupId| if (*from, *to) == (UNSPECIFIED, UNSPECIFIED) { "-".to_owned() } else { id.to_string() };
        let account = account.to_string();
        let from = group(from);
        let to = group(to);
        let _ = writeln!(text, "{account:width$}  {from:4}  {to:4}  {host:5}  {transfers}");
    }
    text
}

/// The text of a plan that moves accounts to these hosts. It names no groups, because a restore reassigns the shards.
pub fn write_hosts(hosts: &BTreeMap<AccountId, ShardId>) -> String {
    let lines = hosts.iter().map(|(account, host)| format!("{account}  -  -  {host}\n"));
    std::iter::once("# account  from  to  host\n".to_owned()).chain(lines).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(account: u128, from: u16, to: u16, host: Option<u16>) -> PlannedMove {
        PlannedMove { account: AccountId(account), from: GroupId(from), to: GroupId(to), host: host.map(ShardId) }
    }

    fn read(text: &str) -> Result<PlanFile, String> {
        PlanFile::parse("p.txt", text.to_owned()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_plan_is_read_as_it_was_written() {
        let moves = [planned(1997, 1, 2, Some(30)), planned(u128::MAX, 30_000, 1, None)];
        assert_eq!(read(&write("two\nlines", &moves.map(|line| (line, 21)))).unwrap().moves(), moves);
        let text = "# Why\n# account  from  to    host   transfers\n1997       g1    g2    s30    21\n";
        assert_eq!(write("Why", &[(moves[0], 21)]), text);
    }

    #[test]
    fn hosts_and_counts_are_optional_and_comments_may_follow() {
        let file = read("\n  7\tg1 g2# why\n8 g2 g1 s3\n # 9 g1 g2\n10 g1 g3 - 5").unwrap();
        assert_eq!(file.moves(), [planned(7, 1, 2, None), planned(8, 2, 1, Some(3)), planned(10, 1, 3, None)]);
        assert_eq!(file.error(0, Column::To, "no".to_owned()).to_string(), "p.txt:2:8: no");
        assert_eq!(file.error(1, Column::Host, "no".to_owned()).to_string(), "p.txt:3:9: no");
        assert_eq!(read("# nothing\n").unwrap().moves(), []);
    }

    #[test]
    fn a_mistake_is_named_with_its_line_and_column() {
        for (text, error) in [
            ("1 g1 g2\nalice g1 g2", "2:1: expected an account id, a whole number from 0 to 2^128-1, found `alice`"),
            ("1,g1,g2", "1:1: expected an account id, a whole number from 0 to 2^128-1, found `1,g1,g2`"),
            ("1 2 g2", "1:3: expected the account's present group, such as g1, found `2`"),
            ("1 g1 # g2", "1:5: expected the account's new group, such as g2, found nothing"),
            ("1 g1  g1", "1:7: expected another group than the present one, found `g1`"),
            ("1 - - -", "1:7: expected a shard, such as s30, because the line names no groups, found `-`"),
            ("1 g1 g2 21", "1:9: expected a shard of the new group, such as s30, or `-`, found `21`"),
            ("1 g1 g2 s1 \u{1b}", "1:12: expected a number of transfers, or `#` before a comment, found `\\u{1b}`"),
            ("1 g1 g2 s1 2 g3", "1:14: expected the end of the line, or `#` before a comment, found `g3`"),
            ("#\n1 g1 g2\n 1 g2 g3", "3:2: account 1 is already in line 2; remove one of them"),
        ] {
            assert_eq!(read(text).unwrap_err(), format!("p.txt:{error}"));
        }
    }

    #[test]
    fn a_plan_has_a_limit() {
        let text: String = (0..=PLAN_LIMIT).map(|account| format!("{account} g1 g2\n")).collect();
        assert_eq!(read(&text).unwrap_err(), "p.txt:262145:1: a plan has at most 262144 moves; split it");
    }
}

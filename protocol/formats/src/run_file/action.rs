//! Parses the text of one transaction.

use std::ops::Range;

use drachma_protocol::ids::NodeId;
use drachma_protocol::model::Transfer;
use drachma_protocol::time::GivenDate;

use super::columns::{Column, Layout};
use super::csv::{Brackets, ParseError, record, trim};
use super::{Action, Level};
use crate::literals::{Amount, Literal};

const FORMS: &str = "(from, to, amount), (account), either with a level, F(node), R(node) or LF";
const LEVELS: &str = "a level (linearizable, quorum, all, session, ryw, any or eventual)";
const HOLD_VERBS: [&str; 3] = ["PEND", "POST", "VOID"];
const NO_HOLDS: &str = "no holds in a scenario (use `drachma pay --hold`, then `drachma txn capture` or `release`)";
const NO_CHAINS: &str = "no chains in a scenario (`drachma txn run` takes transactions with several transfers)";

/// Parses a transaction in the scenario format; `defaults` has the ledger and code of its transfers. Positions in
/// errors are relative to the start of `text`.
pub(super) fn transaction(text: &str, defaults: &Transfer) -> Result<(Action, Level), ParseError> {
    if text.eq_ignore_ascii_case("LF") {
        return Ok((Action::FailLeader, Level::default()));
    }
    if text.split_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with('+')) {
        return Err(ParseError::new(0, NO_CHAINS, text));
    }
    match call(text)? {
        ("", inner) => balance_or_transfer(&inner, defaults),
        ("F" | "f", inner) => Ok((Action::Fail(inner.node()?), Level::default())),
        ("R" | "r", inner) => Ok((Action::Recover(inner.node()?), Level::default())),
        (verb, _) if is_hold(verb) => Err(ParseError::new(0, NO_HOLDS, text)),
        _ => Err(ParseError::new(0, FORMS, text)),
    }
}

fn is_hold(verb: &str) -> bool {
    HOLD_VERBS.iter().any(|known| verb.eq_ignore_ascii_case(known))
}

/// Splits `VERB(...)`.
fn call(text: &str) -> Result<(&str, Span<'_>), ParseError> {
    let Some(open) = text.find('(') else { return Err(ParseError::new(0, FORMS, text)) };
    let Some(inner) = text[open + 1..].strip_suffix(')') else {
        return Err(ParseError::new(text.len(), "a closing parenthesis", ""));
    };
    Ok((text[..open].trim(), Span { text, start: open + 1, end: open + 1 + inner.len() }))
}

/// Whether a cell begins like a transaction with a word before its parenthesis, or is `LF`.
pub(super) fn has_verb(cell: &str) -> bool {
    let verb = cell.split_once('(').map(|(verb, _)| verb.trim());
    cell.eq_ignore_ascii_case("LF") || verb.is_some_and(|verb| matches!(verb, "F" | "f" | "R" | "r") || is_hold(verb))
}

/// Checks that a row has a cell for each required column. Trailing optional cells may be left out.
pub(super) fn require_cells(cells: &[Range<usize>], layout: &Layout) -> Result<(), ParseError> {
    let needed = [Column::Debit, Column::Credit, Column::Amount, Column::Id, Column::Name];
    if needed.into_iter().filter_map(|column| layout.index_of(column)).any(|index| index >= cells.len()) {
        let expected = if layout.is_named { "a cell for each column" } else { "from,to,amount" };
        return Err(ParseError::new(cells.last().map_or(0, |cell| cell.end), expected, ""));
    }
    Ok(())
}

/// Parses a line that has one transfer in its columns.
pub(super) fn transfer(text: &str, layout: &Layout, defaults: &Transfer) -> Result<(Action, Level), ParseError> {
    let mut cells = Vec::with_capacity(3);
    record(text, 0, layout.separator, Brackets::Group, &mut cells)?;
    let mut transfer = *defaults;
    for (index, range) in cells.iter().enumerate() {
        let cell = Span::new(text, range);
        match layout.column(index) {
            Some(Column::Debit) => transfer.debit = cell.read()?,
            Some(Column::Credit) => transfer.credit = cell.read()?,
            Some(Column::Amount) => transfer.amount = cell.amount()?,
            Some(Column::Id) => transfer.id = cell.read()?,
            _ if range.is_empty() => {}
            Some(Column::Ledger) => transfer.ledger = cell.read()?,
            Some(Column::Code) => transfer.code = cell.read()?,
            Some(Column::EffectiveAt) => transfer.effective_at = cell.read::<GivenDate>()?.in_utc(),
            Some(Column::UserData128) => transfer.user_data_128 = cell.read()?,
            Some(Column::UserData64) => transfer.user_data_64 = cell.read()?,
            Some(Column::UserData32) => transfer.user_data_32 = cell.read()?,
            _ => return Err(stray(&cell, layout)),
        }
    }
    require_cells(&cells, layout)?;
    Ok((Action::Transfer(transfer), Level::default()))
}

/// The effective date of a line that [`transfer`] has accepted.
pub(super) fn effective_date(text: &str, layout: &Layout) -> Option<GivenDate> {
    let column = layout.index_of(Column::EffectiveAt)?;
    let mut cells = Vec::new();
    record(text, 0, layout.separator, Brackets::Group, &mut cells).ok()?;
    Span::new(text, cells.get(column)?).read().ok()
}

/// The error for a cell in no column.
pub(super) fn stray(cell: &Span<'_>, layout: &Layout) -> ParseError {
    if layout.is_named {
        cell.error("nothing in a column without a name")
    } else {
        cell.error("nothing after from,to,amount; a header can name more columns")
    }
}

/// Parses a list of nodes such as `[n1, S2]`, also without brackets.
pub(super) fn nodes(text: &str) -> Result<Vec<NodeId>, ParseError> {
    let list = match text.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']').ok_or_else(|| ParseError::new(text.len(), "a closing bracket", ""))?,
        None => text,
    };
    let start = usize::from(text.starts_with('['));
    let list = Span { text, start, end: start + list.len() };
    if list.get().trim().is_empty() {
        return Ok(Vec::new());
    }
    list.split(',').iter().map(Span::node).collect()
}

fn balance_or_transfer(inner: &Span<'_>, defaults: &Transfer) -> Result<(Action, Level), ParseError> {
    let elements = inner.split(',');
    match elements.as_slice() {
        [account] => Ok((Action::Balance(account.read()?), Level::default())),
        [account, level] => Ok((Action::Balance(account.read()?), level.level()?)),
        [debit, credit, amount, rest @ ..] if rest.len() <= 1 => {
            let debit = debit.read()?;
            let credit = credit.read()?;
            let amount = amount.amount()?;
            let level = rest.first().map_or(Ok(Level::default()), Span::level)?;
            Ok((Action::Transfer(Transfer { debit, credit, amount, ..*defaults }), level))
        }
        [_, _, _, _, fifth, ..] => Err(ParseError::new(fifth.trimmed().start, "a closing parenthesis", fifth.get())),
        _ => Err(ParseError::new(inner.start, FORMS, inner.get())),
    }
}

/// A part of a text with its position.
pub(super) struct Span<'a> {
    text: &'a str,
    start: usize,
    end: usize,
}

impl<'a> Span<'a> {
    pub(super) fn new(text: &'a str, range: &Range<usize>) -> Span<'a> {
        Span { text, start: range.start, end: range.end }
    }

    fn get(&self) -> &'a str {
        &self.text[self.start..self.end]
    }

    fn trimmed(&self) -> Range<usize> {
        trim(self.text, self.start..self.end)
    }

    fn split(&self, separator: char) -> Vec<Span<'a>> {
        let mut start = self.start;
        let part = |piece: &str| {
            let span = Span { text: self.text, start, end: start + piece.len() };
            start = span.end + separator.len_utf8();
            span
        };
        self.get().split(separator).map(part).collect()
    }

    pub(super) fn error(&self, expected: &str) -> ParseError {
        let trimmed = self.trimmed();
        ParseError::new(trimmed.start, expected, &self.text[trimmed])
    }

    /// Reads a value. Numbers have no sign, which could be meant as a direction.
    pub(super) fn read<T: Literal>(&self) -> Result<T, ParseError> {
        let text = &self.text[self.trimmed()];
        let value = if T::IS_NUMBER && text.starts_with('+') { None } else { T::parse(text) };
        value.ok_or_else(|| self.error(T::EXPECTED))
    }

    /// The text of a cell. Within quotes, two quotes stand for one.
    pub(super) fn unescaped(&self) -> String {
        let is_quoted = self.text[..self.start].trim_end().ends_with('"');
        if is_quoted { self.get().replace("\"\"", "\"") } else { self.get().to_owned() }
    }

    fn amount(&self) -> Result<u128, ParseError> {
        self.read().map(|Amount(amount)| amount)
    }

    fn node(&self) -> Result<NodeId, ParseError> {
        let name = &self.text[self.trimmed()];
        let number = name.strip_prefix(['n', 'N', 'S', 's']).unwrap_or_default();
        format!("n{number}").parse().map_err(|_| self.error("a node such as n1 or S1"))
    }

    fn level(&self) -> Result<Level, ParseError> {
        self.text[self.trimmed()].parse().map_err(|_| self.error(LEVELS))
    }
}

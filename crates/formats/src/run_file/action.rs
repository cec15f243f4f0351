//! Parses the text of one transaction.

use drachma_types::ids::{NodeId, TransferId};
use drachma_types::model::{LedgerName, Operation, Pend, PostPending, Transfer, VoidPending};

use super::columns::{Column, Layout};
use super::csv::{Wrong, record, trim};
use super::{Action, Level, Payment, Usual};
use crate::literals::{Amount, LedgerWord, Literal, Word};

const FORMS: &str = "(from, to, amount), (account), either with a level, PEND(label, from, to, amount), \
                     POST(label, from, to), VOID(label, from, to), F(node), R(node) or LF";
const MEMBERS: &str = "(from, to, amount), PEND, POST or VOID in a chain";
const NAMED: &str = "(from, to, amount), a chain of them, or (account), without a level, in a ledger with a name";
const LEVELS: &str = "a level (linearizable, quorum, all, session, ryw, any or eventual)";

/// Parses a transaction in the scenario format; `usual` has the ledger and code of its transfers. Positions in errors are
/// relative to the start of `text`.
pub(super) fn transaction(text: &str, usual: &Usual) -> Result<(Action, Level), Wrong> {
    if text.eq_ignore_ascii_case("LF") {
        return Ok((Action::FailLeader, Level::default()));
    }
    let single = if text.contains('+') { None } else { Some(call(text)?) };
    match (single, &usual.ledger) {
        (Some(("F" | "f", inner)), _) => Ok((Action::Fail(inner.node()?), Level::default())),
        (Some(("R" | "r", inner)), _) => Ok((Action::Recover(inner.node()?), Level::default())),
        (_, Some(ledger)) => Ok((named_transaction(text, ledger, usual.transfer.code)?, Level::default())),
        (Some((verb, inner)), None) => operation(verb, &inner, &usual.transfer, FORMS)
            .map(|(operation, level)| (Action::Send(vec![operation]), level)),
        (None, None) => chain(text, &usual.transfer),
    }
}

/// Parses a balance, a transfer or a chain of transfers in a ledger with a name.
fn named_transaction(text: &str, ledger: &LedgerName, code: u16) -> Result<Action, Wrong> {
    let members = Span { text, start: 0, end: text.len() }.split('+');
    let mut transfers = Vec::new();
    for member in &members {
        let range = member.trimmed();
        let whole = &text[range.clone()];
        if !(whole.starts_with('(') && whole.ends_with(')')) {
            return Err(member.wrong(NAMED));
        }
        let inner = Span { text, start: range.start + 1, end: range.end - 1 };
        match &inner.split(',')[..] {
            [account] if members.len() == 1 => return Ok(Action::Balance(ledger.clone(), account.word())),
            [from, to, amount] => transfers.push([from, to, amount].map(Span::word)),
            _ => return Err(member.wrong(NAMED)),
        }
    }
    Ok(Action::Pay(Box::new(Payment {
        ledger: LedgerWord::Name(ledger.clone()),
        code,
        transfers,
        ..Payment::default()
    })))
}

/// Parses the members of a chain, `(1, 2, 3) + POST(7, 2, 4)`. Its level is in the last one.
fn chain(text: &str, usual: &Transfer) -> Result<(Action, Level), Wrong> {
    // Allocated once, in proportion to the text: a member has at least these characters.
    let mut members = Vec::with_capacity(text.len() / "(1,2,3)+".len() + 1);
    let mut level = Level::default();
    let (mut start, mut last) = (0, 0..0);
    for part in text.split('+') {
        let range = trim(text, start..start + part.len());
        start += part.len() + 1;
        if level != Level::default() {
            return Err(Wrong::new(last.start, "a level in the last member of a chain only", &text[last]));
        }
        let member = &text[range.clone()];
        let read = call(member).and_then(|(verb, inner)| operation(verb, &inner, usual, MEMBERS));
        match read.map_err(|wrong| Wrong { at: wrong.at + range.start, ..wrong })? {
            (Operation::Read(_), _) => return Err(Wrong::new(range.start, MEMBERS, member)),
            (operation, own) => {
                members.push(operation);
                (level, last) = (own, range);
            }
        }
    }
    Ok((Action::Send(members), level))
}

/// Splits `VERB(...)`.
fn call(text: &str) -> Result<(&str, Span<'_>), Wrong> {
    let Some(open) = text.find('(') else { return Err(Wrong::new(0, FORMS, text)) };
    let Some(inner) = text[open + 1..].strip_suffix(')') else {
        return Err(Wrong::new(text.len(), "a closing parenthesis", ""));
    };
    Ok((text[..open].trim(), Span { text, start: open + 1, end: open + 1 + inner.len() }))
}

/// An operation on accounts; `allowed` says in an error what may stand in its place.
fn operation(verb: &str, inner: &Span<'_>, usual: &Transfer, allowed: &str) -> Result<(Operation, Level), Wrong> {
    match verb {
        "" => money(inner, usual),
        _ if verb.eq_ignore_ascii_case("PEND") => pend(inner, usual),
        _ if verb.eq_ignore_ascii_case("POST") => post(inner),
        _ if verb.eq_ignore_ascii_case("VOID") => void(inner),
        _ => Err(Wrong::new(0, allowed, inner.text)),
    }
}

/// Whether a cell begins like a transaction with a word before its parenthesis, or is `LF`.
pub(super) fn has_verb(cell: &str) -> bool {
    const VERBS: [&str; 5] = ["F", "R", "PEND", "POST", "VOID"];
    let verb = cell.split_once('(').map(|(verb, _)| verb.trim());
    cell.eq_ignore_ascii_case("LF")
        || verb.is_some_and(|verb| VERBS.iter().any(|known| verb.eq_ignore_ascii_case(known)))
}

/// Parses one line of a file of payments.
pub(super) fn payment(text: &str, layout: &Layout, usual: &Usual) -> Result<(Action, Level), Wrong> {
    let mut ranges = Vec::with_capacity(3);
    record(text, 0, layout.separator, &mut ranges)?;
    let cells: Vec<Span<'_>> = ranges.iter().map(|cell| Span { text, start: cell.start, end: cell.end }).collect();
    let own = layout.place(Column::Ledger).and_then(|index| cells.get(index)).filter(|cell| !cell.get().is_empty());
    let ledger = match (own, &usual.ledger) {
        (Some(cell), _) => cell.read()?,
        (None, Some(name)) => LedgerWord::Name(name.clone()),
        (None, None) => LedgerWord::Number(usual.transfer.ledger),
    };
    let action = match ledger {
        LedgerWord::Number(ledger) if !layout.needs_names() => {
            raw_payment(&cells, layout, Transfer { ledger, ..usual.transfer })?
        }
        ledger => named_payment(&cells, layout, Payment { ledger, code: usual.transfer.code, ..Payment::default() })?,
    };
    // Other columns may be left out at the end of a line.
    let needed = [Column::Debit, Column::Credit, Column::Amount, Column::Id, Column::Name];
    if needed.into_iter().filter_map(|column| layout.place(column)).any(|index| index >= cells.len()) {
        let expected = if layout.is_named { "a cell for each column" } else { "from,to,amount" };
        return Err(Wrong::new(text.len(), expected, ""));
    }
    Ok((action, Level::default()))
}

fn raw_payment(cells: &[Span<'_>], layout: &Layout, mut transfer: Transfer) -> Result<Action, Wrong> {
    for (index, cell) in cells.iter().enumerate() {
        match layout.column(index) {
            Some(Column::Debit) => transfer.debit = cell.read()?,
            Some(Column::Credit) => transfer.credit = cell.read()?,
            Some(Column::Amount) => transfer.amount = cell.amount()?,
            Some(Column::Id) => transfer.id = cell.read()?,
            Some(Column::Ledger | Column::Ignored) => {}
            _ if cell.get().is_empty() => {}
            Some(Column::Code) => transfer.code = cell.read()?,
            Some(Column::EffectiveAt) => transfer.effective_at = cell.read()?,
            Some(Column::UserData128) => transfer.user_data_128 = cell.read()?,
            Some(Column::UserData64) => transfer.user_data_64 = cell.read()?,
            Some(Column::UserData32) => transfer.user_data_32 = cell.read()?,
            _ => return Err(stray(cell, layout)),
        }
    }
    Ok(Action::Send(vec![Operation::Transfer(transfer)]))
}

fn named_payment(cells: &[Span<'_>], layout: &Layout, mut payment: Payment) -> Result<Action, Wrong> {
    let mut transfer = ["", "", ""].map(Word::from);
    for (index, cell) in cells.iter().enumerate() {
        match layout.column(index) {
            Some(Column::Debit) => transfer[0] = cell.word(),
            Some(Column::Credit) => transfer[1] = cell.word(),
            Some(Column::Amount) => transfer[2] = cell.word(),
            // Without the reference or metadata, it would be the id of a raw transfer, which is another payment.
            Some(Column::Id) if payment.ledger.name().is_none() => {
                return Err(cell.wrong(
                    "a column `transaction_name` instead of `id`: a raw transfer has no reference or metadata",
                ));
            }
            Some(Column::Id | Column::Name) => payment.name = Some(cell.read()?),
            Some(Column::Ledger | Column::Ignored) => {}
            _ if cell.get().is_empty() => {}
            Some(Column::Code) => payment.code = cell.read()?,
            Some(Column::EffectiveAt) => payment.effective_at = Some(cell.read()?),
            Some(Column::Reference) => payment.reference = Some(cell.unescaped()),
            Some(Column::Metadata) => {
                payment.metadata.extend(layout.key(index).map(|key| (key.to_owned(), cell.unescaped())));
            }
            Some(Column::UserData128 | Column::UserData64 | Column::UserData32) => {
                return Err(
                    cell.wrong("no user data in a named transaction, which has a reference and metadata instead")
                );
            }
            _ => return Err(stray(cell, layout)),
        }
    }
    payment.transfers.push(transfer);
    Ok(Action::Pay(Box::new(payment)))
}

/// The error for a cell in no column.
fn stray(cell: &Span<'_>, layout: &Layout) -> Wrong {
    match layout.is_named {
        true => cell.wrong("nothing in a column without a name"),
        false => cell.wrong("nothing after from,to,amount; a header can name more columns"),
    }
}

/// Parses a list of nodes such as `[n1, S2]`, also without brackets.
pub(super) fn nodes(text: &str) -> Result<Vec<NodeId>, Wrong> {
    let list = match text.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']').ok_or_else(|| Wrong::new(text.len(), "a closing bracket", ""))?,
        None => text,
    };
    let start = usize::from(text.starts_with('['));
    let list = Span { text, start, end: start + list.len() };
    if list.get().trim().is_empty() {
        return Ok(Vec::new());
    }
    list.split(',').iter().map(Span::node).collect()
}

fn money(inner: &Span<'_>, usual: &Transfer) -> Result<(Operation, Level), Wrong> {
    let elements = inner.split(',');
    match elements.as_slice() {
        [account] => Ok((Operation::Read(account.read()?), Level::default())),
        [account, level] => Ok((Operation::Read(account.read()?), level.level()?)),
        [debit, credit, amount, rest @ ..] if rest.len() <= 1 => {
            let (debit, credit, amount) = (debit.read()?, credit.read()?, amount.amount()?);
            let level = rest.first().map_or(Ok(Level::default()), Span::level)?;
            Ok((Operation::Transfer(Transfer { debit, credit, amount, ..*usual }), level))
        }
        [_, _, _, _, fifth, ..] => Err(Wrong::new(fifth.trimmed().start, "a closing parenthesis", fifth.get())),
        _ => Err(Wrong::new(inner.start, FORMS, inner.get())),
    }
}

fn pend(inner: &Span<'_>, usual: &Transfer) -> Result<(Operation, Level), Wrong> {
    let elements = inner.split(',');
    let [label, debit, credit, amount, rest @ ..] = elements.as_slice() else {
        return Err(Wrong::new(inner.start, "PEND(label, from, to, amount), with a duration or a level", inner.get()));
    };
    let (id, debit, credit, amount) = (label.label()?, debit.read()?, credit.read()?, amount.amount()?);
    let (timeout, level) = match rest {
        [] => (None, Level::default()),
        [only] if only.begins_with_digit() => (Some(only.read()?), Level::default()),
        [only] => (None, only.level()?),
        [timeout, level] => (Some(timeout.read()?), level.level()?),
        [_, _, extra, ..] => return Err(extra.wrong("a closing parenthesis")),
    };
    let transfer = Transfer { id, debit, credit, amount, ..*usual };
    Ok((Operation::Pend(Pend { transfer, timeout }), level))
}

fn post(inner: &Span<'_>) -> Result<(Operation, Level), Wrong> {
    let elements = inner.split(',');
    let [label, debit, credit, rest @ ..] = elements.as_slice() else {
        return Err(Wrong::new(inner.start, "POST(label, from, to), with an amount or a level", inner.get()));
    };
    let (pending, debit, credit) = (label.label()?, debit.read()?, credit.read()?);
    let mut post = PostPending { pending, debit, credit, ..PostPending::default() };
    let (named, rest): (Vec<&Span<'_>>, Vec<&Span<'_>>) = rest.iter().partition(|part| part.get().contains('='));
    named.into_iter().try_for_each(|part| part.detail(&mut post))?;
    let level = match rest[..] {
        [] => Level::default(),
        [only] if only.begins_with_digit() => {
            post.amount = Some(only.amount()?);
            Level::default()
        }
        [only] => only.level()?,
        [amount, level] => {
            post.amount = Some(amount.amount()?);
            level.level()?
        }
        [_, _, extra, ..] => return Err(extra.wrong("a closing parenthesis")),
    };
    Ok((Operation::Post(post), level))
}

fn void(inner: &Span<'_>) -> Result<(Operation, Level), Wrong> {
    let elements = inner.split(',');
    let [label, debit, credit, rest @ ..] = elements.as_slice() else {
        return Err(Wrong::new(inner.start, "VOID(label, from, to), perhaps with a level", inner.get()));
    };
    let (pending, debit, credit) = (label.label()?, debit.read()?, credit.read()?);
    let level = match rest {
        [] => Level::default(),
        [level] => level.level()?,
        [_, extra, ..] => return Err(extra.wrong("a closing parenthesis")),
    };
    Ok((Operation::Void(VoidPending { pending, debit, credit, ..VoidPending::default() }), level))
}

/// A part of a text with its position.
struct Span<'a> {
    text: &'a str,
    start: usize,
    end: usize,
}

impl<'a> Span<'a> {
    fn get(&self) -> &'a str {
        &self.text[self.start..self.end]
    }

    fn trimmed(&self) -> std::ops::Range<usize> {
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

    fn wrong(&self, expected: &str) -> Wrong {
        let trimmed = self.trimmed();
        Wrong::new(trimmed.start, expected, &self.text[trimmed])
    }

    /// Reads a value. Numbers have no plus sign here, because it joins the members of a chain.
    fn read<T: Literal>(&self) -> Result<T, Wrong> {
        let text = &self.text[self.trimmed()];
        let value = if text.starts_with('+') { None } else { T::parse(text) };
        value.ok_or_else(|| self.wrong(T::EXPECTED))
    }

    fn word(&self) -> Word {
        self.text[self.trimmed()].into()
    }

    /// The text of a cell. Within quotes, two quotes stand for one.
    fn unescaped(&self) -> String {
        let is_quoted = self.text[..self.start].trim_end().ends_with('"');
        if is_quoted { self.get().replace("\"\"", "\"") } else { self.get().to_owned() }
    }

    fn amount(&self) -> Result<u128, Wrong> {
        self.read().map(|Amount(amount)| amount)
    }

    /// `code=9`, or user data in the same form.
    fn detail(&self, post: &mut PostPending) -> Result<(), Wrong> {
        let name = self.get().split('=').next().unwrap_or_default();
        let value = Span { text: self.text, start: self.start + name.len() + 1, end: self.end };
        match name.trim() {
            "code" => post.code = Some(value.read()?),
            "user_data_128" => post.user_data_128 = Some(value.read()?),
            "user_data_64" => post.user_data_64 = Some(value.read()?),
            "user_data_32" => post.user_data_32 = Some(value.read()?),
            _ => return Err(self.wrong("code=, user_data_128=, user_data_64= or user_data_32=")),
        }
        Ok(())
    }

    /// The label of a pending transfer, in the place of its id.
    fn label(&self) -> Result<TransferId, Wrong> {
        let label = self.read::<u64>().map_err(|_| self.wrong("a label, a whole number from 0 to 2^64-1"))?;
        Ok(TransferId(label.into()))
    }

    fn begins_with_digit(&self) -> bool {
        self.get().trim_start().starts_with(|first: char| first.is_ascii_digit())
    }

    fn node(&self) -> Result<NodeId, Wrong> {
        let name = &self.text[self.trimmed()];
        let number = name.strip_prefix(['n', 'N', 'S', 's']).unwrap_or_default();
        format!("n{number}").parse().map_err(|_| self.wrong("a node such as n1 or S1"))
    }

    fn level(&self) -> Result<Level, Wrong> {
        self.text[self.trimmed()].parse().map_err(|_| self.wrong(LEVELS))
    }
}

//! Maps a file's columns by header name, by position if it has no header, or as the user says.

use std::ops::Range;
use std::str::FromStr;

use super::action::has_verb;
use super::csv::ParseError;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Column {
    Debit,
    Credit,
    Amount,
    Ledger,
    Code,
    Id,
    UserData128,
    UserData64,
    UserData32,
    Name,
    Reference,
    EffectiveAt,
    Metadata,
    Ignored,
    Set,
    Transactions,
    Live,
    Contact,
}

/// The usual names of each column, in lower-case letters and digits.
const COLUMN_NAMES: [(Column, &[&str]); 16] = [
    (Column::Debit, &["from", "debit", "debitor", "debtor", "payer", "sender", "source", "src"]),
    (
        Column::Credit,
        &[
            "to",
            "credit",
            "creditor",
            "payee",
            "receiver",
            "recipient",
            "beneficiary",
            "destination",
            "dest",
            "dst",
            "target",
        ],
    ),
    (Column::Amount, &["amount", "sum", "value"]),
    (Column::Ledger, &["ledger", "ledgerid"]),
    (Column::Code, &["code", "transfercode"]),
    (Column::Id, &["id", "transferid", "transactionid", "txnid", "paymentid", "uuid"]),
    (Column::UserData128, &["userdata128"]),
    (Column::UserData64, &["userdata64"]),
    (Column::UserData32, &["userdata32"]),
    // Not `name`: in a list of salaries, that is a person's, and next month's payment would count as a repeat.
    (Column::Name, &["transactionname", "txnname", "idempotencykey"]),
    (Column::Reference, &["reference"]),
    (Column::EffectiveAt, &["effectiveat", "effectivedate", "valuedate"]),
    (Column::Set, &["set", "setnumber", "setno", "setid"]),
    (Column::Transactions, &["transactions", "transaction"]),
    (Column::Live, &["livenodes", "liveservers", "live"]),
    (Column::Contact, &["contactservers", "contactnodes", "contact"]),
];
/// Suffixes after the word for an account, as in `debit_account_id`.
const ACCOUNT_SUFFIXES: [&str; 5] = ["", "account", "accountid", "accountnumber", "id"];

const PAYMENTS: &str = "a column of payments (from, to, amount, ledger, code, id, transaction_name, reference, effective_at, \
                        metadata.KEY, user_data_128, user_data_64, user_data_32; `txn run --column` maps or ignores others)";
/// Maximum number of columns with metadata, which is that of a payment's entries.
const METADATA_LIMIT: usize = 128;
const SCENARIOS: &str = "a column of scenarios (set number, transactions, live nodes, contact servers)";

impl Column {
    fn named(name: &str) -> Option<Column> {
        if metadata_key(name).is_some() {
            return Some(Column::Metadata);
        }
        let word: String = name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect();
        let is_account = |column| matches!(column, Column::Debit | Column::Credit);
        let fits = |(column, words): &&(Column, &[&str])| {
            let rest = |known: &&str| word.strip_prefix(*known);
            words
                .iter()
                .filter_map(rest)
                .any(|rest| rest.is_empty() || (is_account(*column) && ACCOUNT_SUFFIXES.contains(&rest)))
        };
        COLUMN_NAMES.iter().find(fits).map(|(column, _)| *column)
    }

    fn is_of_scenarios(self) -> bool {
        matches!(self, Column::Set | Column::Transactions | Column::Live | Column::Contact)
    }
}

/// The key in a column's name such as `metadata.memo`.
fn metadata_key(name: &str) -> Option<&str> {
    name.strip_prefix("metadata.").filter(|key| !key.is_empty())
}

/// Says what a column of payments contains. As text: `from=Payer`, `amount=3` for the third column,
/// `metadata.memo=Memo`, or `ignore=Notes`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Mapping {
    column: Column,
    // As written before and after `=`.
    field: String,
    source: String,
}

impl Mapping {
    /// Whether it finds its column by the header.
    pub(super) fn needs_header(&self) -> bool {
        self.source.parse::<usize>().is_err()
    }

    fn is_for(&self, index: usize, name: &str) -> bool {
        match self.source.parse::<usize>() {
            Ok(number) => number == index + 1,
            Err(_) => self.source.eq_ignore_ascii_case(name),
        }
    }
}

impl FromStr for Mapping {
    type Err = String;

    fn from_str(text: &str) -> Result<Mapping, String> {
        let parts = text.split_once('=').map(|(field, source)| (field.trim(), source.trim()));
        let Some((field, source)) = parts.filter(|(_, source)| !source.is_empty()) else {
            return Err(
                "expected FIELD=HEADER or FIELD=NUMBER, such as from=Payer, amount=3 or ignore=Notes".to_owned()
            );
        };
        let column = match field {
            "ignore" => Some(Column::Ignored),
            "name" => Some(Column::Name),
            _ => Column::named(field).filter(|column| !column.is_of_scenarios()),
        };
        let column = column.ok_or_else(|| format!("expected `ignore` or {PAYMENTS} before `=`"))?;
        Ok(Mapping { column, field: field.to_owned(), source: source.to_owned() })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Layout {
    /// The character between two cells.
    pub(super) separator: u8,
    /// The content of each column; nothing if the header's cell is empty.
    columns: Vec<Option<Column>>,
    /// The index and the key of each column with metadata.
    keys: Vec<(usize, String)>,
    /// Whether the file has a header, or the user has named its columns.
    pub(super) is_named: bool,
}

impl Layout {
    /// Payments without a header.
    pub(super) fn payments(separator: u8) -> Layout {
        Layout::positional(separator, &[Column::Debit, Column::Credit, Column::Amount])
    }

    /// Scenarios without a header.
    pub(super) fn scenarios(separator: u8) -> Layout {
        Layout::positional(separator, &[Column::Set, Column::Transactions, Column::Live, Column::Contact])
    }

    fn positional(separator: u8, columns: &[Column]) -> Layout {
        Layout { separator, columns: columns.iter().copied().map(Some).collect(), keys: Vec::new(), is_named: false }
    }

    /// Parses a header; without one, `cells` are empty. A column that is not understood may be the payee or the amount,
    /// so it is only ignored if a mapping says so.
    pub(super) fn header(
        separator: u8,
        text: &str,
        cells: &[Range<usize>],
        mappings: &[Mapping],
    ) -> Result<Layout, ParseError> {
        let mut layout =
            Layout { separator, columns: Vec::with_capacity(cells.len()), keys: Vec::new(), is_named: true };
        // Whether the file has scenarios or payments. Its first named column decides, and all others must agree.
        let mut is_scenario = None;
        let mut used = vec![false; mappings.len()];
        for (index, cell) in cells.iter().enumerate() {
            let name = &text[cell.clone()];
            let mapping = mappings.iter().position(|mapping| mapping.is_for(index, name));
            if name.is_empty() && mapping.is_none() {
                layout.columns.push(None);
                continue;
            }
            if let Some(at) = mapping {
                used[at] = true;
            }
            let mapping = mapping.map(|at| &mappings[at]);
            let invalid = |expected: &str| ParseError::new(cell.start, expected, name);
            let allowed = is_scenario.map_or(PAYMENTS, |of_scenarios| if of_scenarios { SCENARIOS } else { PAYMENTS });
            let column = mapping
                .map(|mapping| mapping.column)
                .or_else(|| Column::named(name))
                .ok_or_else(|| invalid(allowed))?;
            if *is_scenario.get_or_insert(column.is_of_scenarios()) != column.is_of_scenarios() {
                return Err(invalid(allowed));
            }
            let key = metadata_key(mapping.map_or(name, |mapping| &mapping.field));
            if let Some(twice) = layout.same_as(column, key) {
                let first = &text[cells[twice].clone()];
                let first = if first.is_empty() { format!("column {}", twice + 1) } else { format!("`{first}`") };
                return Err(invalid(&format!("each column once, and {first} means the same")));
            }
            layout.keys.extend(key.map(|key| (index, key.to_owned())));
            if layout.keys.len() > METADATA_LIMIT {
                return Err(invalid(&format!("at most {METADATA_LIMIT} columns of metadata")));
            }
            layout.columns.push(Some(column));
        }

        let end = cells.last().map_or(0, |cell| cell.end);
        if let Some((Mapping { field, source, .. }, _)) = mappings.iter().zip(used).find(|(_, used)| !used) {
            return Err(ParseError::new(end, format!("a column of its own for `--column {field}={source}`"), ""));
        }
        let needed: &[(Column, &str)] = match is_scenario {
            Some(true) => &[(Column::Transactions, "transactions")],
            _ => &[(Column::Debit, "from"), (Column::Credit, "to"), (Column::Amount, "amount")],
        };
        match needed.iter().find(|(column, _)| layout.index_of(*column).is_none()) {
            Some((_, name)) => Err(ParseError::new(end, format!("a column `{name}` in the header"), "")),
            None => Ok(layout),
        }
    }

    /// The index of a column with the same meaning.
    fn same_as(&self, column: Column, key: Option<&str>) -> Option<usize> {
        match column {
            Column::Ignored => None,
            Column::Metadata => {
                self.keys.iter().find(|(_, known)| Some(known.as_str()) == key).map(|(index, _)| *index)
            }
            Column::Id | Column::Name => self.index_of(Column::Id).or(self.index_of(Column::Name)),
            _ => self.index_of(column),
        }
    }

    /// The key of the column with this index, if it has metadata.
    pub(super) fn key(&self, index: usize) -> Option<&str> {
        self.keys.iter().find(|(known, _)| *known == index).map(|(_, key)| key.as_str())
    }

    /// The index of a column that only a named transaction can fill.
    pub(super) fn named_column(&self) -> Option<usize> {
        [Column::Name, Column::Reference, Column::Metadata].into_iter().find_map(|column| self.index_of(column))
    }

    /// Whether each row is a payment.
    pub(super) fn is_of_payments(&self) -> bool {
        self.index_of(Column::Amount).is_some()
    }

    pub(super) fn index_of(&self, column: Column) -> Option<usize> {
        self.columns.iter().position(|known| *known == Some(column))
    }

    pub(super) fn column(&self, index: usize) -> Option<Column> {
        self.columns.get(index).copied().flatten()
    }
}

/// Whether a row only has names: every cell that is not empty begins with a letter, and none is a transaction.
pub(super) fn is_header(text: &str, cells: &[Range<usize>]) -> bool {
    let is_name = |cell: &Range<usize>| {
        let cell = &text[cell.clone()];
        cell.is_empty() || (cell.starts_with(char::is_alphabetic) && !has_verb(cell))
    };
    cells.iter().all(is_name)
}

/// The separator between the cells of a file, according to its first row: a comma, else a tab, else a semicolon. A
/// semicolon after a transaction separates transactions within a cell.
pub(super) fn separator(line: &str) -> u8 {
    let mut quoted = false;
    let mut depth = 0usize;
    let mut tab = false;
    let mut semicolon = false;
    for (at, byte) in line.bytes().enumerate() {
        match byte {
            b'"' => quoted = !quoted,
            _ if quoted => {}
            b'(' | b'[' => depth += 1,
            b')' | b']' => depth = depth.saturating_sub(1),
            b',' if depth == 0 => return b',',
            b'\t' if depth == 0 => tab = true,
            b';' if depth == 0 => semicolon |= !ends_transaction(&line[..at]),
            _ => {}
        }
    }
    match (tab, semicolon) {
        (true, _) => b'\t',
        (_, true) => b';',
        _ => b',',
    }
}

fn ends_transaction(text: &str) -> bool {
    let text = text.trim_end();
    text.ends_with(')') || text.get(text.len().saturating_sub(2)..).is_some_and(|end| end.eq_ignore_ascii_case("LF"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_words_name_their_columns() {
        for (column, names) in [
            (Column::Debit, "from|FROM|From Account|fromAccountId|debit|debit_account_id|Payer|source_account|Sender"),
            (Column::Credit, "to|credit|credit_account_id|Payee|Creditor ID|destination|beneficiary account|recipient"),
            (Column::Amount, "amount|Amount |SUM"),
            (Column::Id, "id|ID|transfer_id|Transaction ID|UUID"),
            (Column::UserData64, "user_data_64|userData64"),
            (Column::Set, "Set Number|set"),
            (Column::Transactions, "Transactions"),
            (Column::Live, "Live Nodes|Live Servers"),
        ] {
            for name in names.split('|') {
                assert_eq!(Column::named(name), Some(column), "{name}");
            }
        }
        for name in [
            "account",
            "debit amount",
            "total",
            "fromage",
            "tomato",
            "note",
            "name",
            "currency",
            "amount (EUR)",
            "Betrag",
        ] {
            assert_eq!(Column::named(name), None, "{name}");
        }
    }

    #[test]
    fn the_first_row_shows_the_separator() {
        for (line, expected) in [
            ("from,to,amount", b','),
            ("from;to;amount", b';'),
            ("from\tto\tamount", b'\t'),
            ("1;\"(1, 2, 3)\";\"[n1, n2]\"", b';'),
            ("(1, 2, 3);(4, 5, 6)", b','),
            ("1,(1, 2, 3);(4, 5, 6),[n1]", b','),
            ("\"1,5\";2;3", b';'),
            ("LF", b','),
        ] {
            assert_eq!(separator(line), expected, "{line}");
        }
    }
}

//! Maps a file's columns by header name, or by position if it has no header.

use std::ops::Range;

use super::csv::Wrong;

/// The content of a column.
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
    Set,
    Transactions,
    Live,
    Contact,
}

/// The usual names of each column, in lower-case letters and digits.
const WORDS: [(Column, &[&str]); 13] = [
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
    (Column::Set, &["set", "setnumber", "setno", "setid"]),
    (Column::Transactions, &["transactions", "transaction"]),
    (Column::Live, &["livenodes", "liveservers", "live"]),
    (Column::Contact, &["contactservers", "contactnodes", "contact"]),
];
/// Suffixes after the word for an account, as in `debit_account_id`.
const OF_ACCOUNTS: [&str; 5] = ["", "account", "accountid", "accountnumber", "id"];

const PAYMENTS: &str =
    "a column of payments (from, to, amount, ledger, code, id, user_data_128, user_data_64, user_data_32)";
const SCENARIOS: &str = "a column of scenarios (set number, transactions, live nodes, contact servers)";

impl Column {
    fn named(name: &str) -> Option<Column> {
        let word: String = name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect();
        let is_account = |column| matches!(column, Column::Debit | Column::Credit);
        let fits = |(column, words): &&(Column, &[&str])| {
            let rest = |known: &&str| word.strip_prefix(*known);
            words
                .iter()
                .filter_map(rest)
                .any(|rest| rest.is_empty() || is_account(*column) && OF_ACCOUNTS.contains(&rest))
        };
        WORDS.iter().find(fits).map(|(column, _)| *column)
    }

    fn is_of_scenarios(self) -> bool {
        matches!(self, Column::Set | Column::Transactions | Column::Live | Column::Contact)
    }
}

/// The layout of a file's rows.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    /// The character between two cells.
    pub(super) separator: u8,
    /// The content of each column; nothing if the header's cell is empty.
    columns: Vec<Option<Column>>,
    /// Whether the file has a header.
    pub(super) is_named: bool,
}

impl Layout {
    /// Payments without a header.
    pub(super) fn payments(separator: u8) -> Layout {
        Layout::by_place(separator, &[Column::Debit, Column::Credit, Column::Amount])
    }

    /// Scenarios without a header.
    pub(super) fn scenarios(separator: u8) -> Layout {
        Layout::by_place(separator, &[Column::Set, Column::Transactions, Column::Live, Column::Contact])
    }

    fn by_place(separator: u8, columns: &[Column]) -> Layout {
        Layout { separator, columns: columns.iter().copied().map(Some).collect(), is_named: false }
    }

    /// Parses a header. A column that is not understood may be the payee or the amount, so it is never ignored.
    pub(super) fn header(separator: u8, text: &str, cells: &[Range<usize>]) -> Result<Layout, Wrong> {
        let mut columns: Vec<Option<Column>> = Vec::with_capacity(cells.len());
        let mut form = None;
        for cell in cells {
            let name = &text[cell.clone()];
            if name.is_empty() {
                columns.push(None);
                continue;
            }
            let wrong = |expected: &str| Wrong::new(cell.start, expected, name);
            let allowed = form.map_or(PAYMENTS, |of_scenarios| if of_scenarios { SCENARIOS } else { PAYMENTS });
            let column = Column::named(name).ok_or_else(|| wrong(allowed))?;
            if *form.get_or_insert(column.is_of_scenarios()) != column.is_of_scenarios() {
                return Err(wrong(allowed));
            }
            if let Some(twice) = columns.iter().position(|known| *known == Some(column)) {
                let first = &text[cells[twice].clone()];
                return Err(wrong(&format!("each column once, and `{first}` means the same")));
            }
            columns.push(Some(column));
        }
        let layout = Layout { separator, columns, is_named: true };
        let needed: &[(Column, &str)] = match form {
            Some(true) => &[(Column::Transactions, "transactions")],
            _ => &[(Column::Debit, "from"), (Column::Credit, "to"), (Column::Amount, "amount")],
        };
        match needed.iter().find(|(column, _)| layout.place(*column).is_none()) {
            Some((_, name)) => {
                let end = cells.last().map_or(0, |cell| cell.end);
                Err(Wrong::new(end, format!("a column `{name}` in the header"), ""))
            }
            None => Ok(layout),
        }
    }

    /// Whether each row is a payment.
    pub(super) fn is_of_payments(&self) -> bool {
        self.place(Column::Amount).is_some()
    }

    /// The index of a column.
    pub(super) fn place(&self, column: Column) -> Option<usize> {
        self.columns.iter().position(|known| *known == Some(column))
    }

    /// The content of the column with this index.
    pub(super) fn column(&self, index: usize) -> Option<Column> {
        self.columns.get(index).copied().flatten()
    }
}

/// The separator between the cells of a file, according to its first row: a comma, else a tab, else a semicolon. A
/// semicolon after a transaction separates transactions within a cell.
pub(super) fn separator(line: &str) -> u8 {
    let (mut quoted, mut depth) = (false, 0usize);
    let (mut tab, mut semicolon) = (false, false);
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
        for name in
            ["account", "debit amount", "total", "fromage", "tomato", "note", "currency", "amount (EUR)", "Betrag"]
        {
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

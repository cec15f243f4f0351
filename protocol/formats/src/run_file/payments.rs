//! Payment files: one transfer in each row, with names and decimal amounts.

use std::collections::BTreeMap;
use std::ops::Range;

use drachma_protocol::model::{LedgerName, TxnName};
use drachma_protocol::time::GivenDate;

use super::action::{Span, require_cells, stray};
use super::columns::{Column, Layout, Mapping, is_header, separator};
use super::csv::{Brackets, ParseError, record};
use super::{FileError, Source};

/// The user's options for reading payment files.
#[derive(Clone, Debug, Default)]
pub struct PaymentOptions {
    /// The ledger of rows that name none.
    pub ledger: Option<LedgerName>,
    /// The transfer type of rows that have none; 1 by default.
    pub code: Option<u16>,
    /// Which column is which.
    pub mappings: Vec<Mapping>,
}

/// A row of a payment file. The client parses its accounts and its amount.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PaymentRow {
    /// The line where it begins, from 1.
    pub line: usize,
    /// Its name, if the file has a column for it.
    pub name: Option<TxnName>,
    pub ledger: LedgerName,
    /// The account to debit.
    pub from: String,
    /// The account to credit.
    pub to: String,
    pub amount: String,
    /// The transfer type.
    pub code: u16,
    pub reference: Option<String>,
    /// Its metadata, without empty cells.
    pub metadata: BTreeMap<String, String>,
    pub effective_at: Option<GivenDate>,
}

/// A payment file whose header has been read. Only its text stays in memory.
#[derive(Debug)]
pub struct PaymentFile {
    source: Source,
    options: PaymentOptions,
    // The position after the header.
    body: usize,
}

impl PaymentFile {
    /// Finds the separator and the columns.
    ///
    /// # Errors
    /// If a column is missing, or is not understood.
    pub fn new(name: &str, text: String, options: &PaymentOptions) -> Result<PaymentFile, FileError> {
        let source = Source { name: name.to_owned(), text, layout: Layout::payments(b',') };
        let mut file = PaymentFile { source, options: options.clone(), body: 0 };
        file.read_header().map_err(|error| file.source.locate(error))?;
        Ok(file)
    }

    fn read_header(&mut self) -> Result<(), ParseError> {
        let text = &self.source.text;
        let mappings = &self.options.mappings;
        let mut cells = Vec::new();
        while self.body < text.len() {
            let separator = separator(text[self.body..].lines().next().unwrap_or_default());
            let end = record(text, self.body, separator, Brackets::AreText, &mut cells)?;
            if cells.iter().all(Range::is_empty) {
                self.body = end;
                continue;
            }
            self.source.layout = if mappings.iter().any(Mapping::needs_header) || is_header(text, &cells) {
                self.body = end;
                Layout::header(separator, text, &cells, mappings)?
            } else if mappings.is_empty() {
                Layout::payments(separator)
            } else {
                // There is no header, and the mappings refer to columns by number.
                let nameless: Vec<Range<usize>> = cells.iter().map(|cell| cell.start..cell.start).collect();
                Layout::header(separator, text, &nameless, mappings)?
            };
            if !self.source.layout.is_of_payments() {
                let expected = "a header of payments (`drachma run` takes scenarios)";
                return Err(ParseError::new(cells[0].start, expected, &text[cells[0].clone()]));
            }
            break;
        }
        Ok(())
    }

    /// Parses the rows one by one. Malformed quoting ends them, because the next row could begin anywhere.
    pub fn rows(&self) -> impl Iterator<Item = Result<PaymentRow, FileError>> {
        let Source { text, layout, .. } = &self.source;
        let mut cells = Vec::new();
        let mut start = self.body;
        let mut next_line = 1 + text[..start].matches('\n').count();
        let rows = std::iter::from_fn(move || {
            while start < text.len() {
                let line = next_line;
                let end = match record(text, start, layout.separator, Brackets::AreText, &mut cells) {
                    Ok(end) => end,
                    Err(error) => {
                        start = text.len();
                        return Some(Err(error));
                    }
                };
                next_line += text[start..end].matches('\n').count();
                start = end;
                if !cells.iter().all(Range::is_empty) {
                    return Some(self.row(line, &cells));
                }
            }
            None
        });
        rows.map(|row| row.map_err(|error| self.source.locate(error)))
    }

    fn row(&self, line: usize, cells: &[Range<usize>]) -> Result<PaymentRow, ParseError> {
        let Source { text, layout, .. } = &self.source;
        require_cells(cells, layout)?;
        let mut row = PaymentRow {
            line,
            name: None,
            ledger: self.ledger(cells)?,
            from: String::new(),
            to: String::new(),
            amount: String::new(),
            code: self.options.code.unwrap_or(1),
            reference: None,
            metadata: BTreeMap::new(),
            effective_at: None,
        };
        for (index, range) in cells.iter().enumerate() {
            let cell = Span::new(text, range);
            match layout.column(index) {
                Some(Column::Debit) => row.from = cell.unescaped(),
                Some(Column::Credit) => row.to = cell.unescaped(),
                Some(Column::Amount) => row.amount = cell.unescaped(),
                Some(Column::Id | Column::Name) => row.name = Some(cell.read()?),
                Some(Column::Ledger | Column::Ignored) => {}
                _ if range.is_empty() => {}
                Some(Column::Code) => row.code = cell.read()?,
                Some(Column::EffectiveAt) => row.effective_at = Some(cell.read()?),
                Some(Column::Reference) => row.reference = Some(cell.unescaped()),
                Some(Column::Metadata) => {
                    row.metadata.extend(layout.key(index).map(|key| (key.to_owned(), cell.unescaped())));
                }
                Some(Column::UserData128 | Column::UserData64 | Column::UserData32) => {
                    return Err(cell.error("no user data in a payment, which has a reference and metadata instead"));
                }
                _ => return Err(stray(&cell, layout)),
            }
        }
        Ok(row)
    }

    fn ledger(&self, cells: &[Range<usize>]) -> Result<LedgerName, ParseError> {
        const EXPECTED: &str =
            "a ledger's name, in `--ledger` or a column `ledger` (`drachma run` takes numbered accounts)";
        let Source { text, layout, .. } = &self.source;
        match layout.index_of(Column::Ledger).and_then(|index| cells.get(index)).filter(|cell| !cell.is_empty()) {
            Some(cell) => text[cell.clone()].parse().map_err(|_| Span::new(text, cell).error(EXPECTED)),
            None => self.options.ledger.clone().ok_or_else(|| ParseError::new(cells[0].start, EXPECTED, "")),
        }
    }
}

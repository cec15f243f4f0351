//! Turns a file's text into checked rows.

use std::ops::Range;

use drachma_protocol::ids::NodeId;

use super::columns::{Column, Layout, is_header, separator};
use super::csv::{Brackets, ParseError, line, record, trim};
use super::{Action, FileError, Level, RowSpan, Scenario, Set, Source, action};
use crate::text_file;

/// Reads a file and appends its rows and sets.
pub(super) fn read(scenario: &mut Scenario, name: &str, text: String) -> Result<(), FileError> {
    assert!(text.len() <= text_file::LIMIT, "places in a file have 32 bits");
    let mut reader = Reader::new(scenario, Source { name: name.to_owned(), text, layout: Layout::payments(b',') });
    match reader.records() {
        Ok(()) => {
            let Reader { source, .. } = reader;
            scenario.sources.push(source);
            Ok(())
        }
        Err(error) => Err(reader.source.locate(error)),
    }
}

struct Reader<'a> {
    scenario: &'a mut Scenario,
    source: Source,
    // The index of the first set of this source.
    first_set: usize,
}

impl<'a> Reader<'a> {
    fn new(scenario: &'a mut Scenario, source: Source) -> Reader<'a> {
        let first_set = scenario.sets.len();
        Reader { scenario, source, first_set }
    }

    fn records(&mut self) -> Result<(), ParseError> {
        let mut cells = Vec::with_capacity(4);
        let mut at = 0;
        let mut has_layout = false;
        while at < self.source.text.len() {
            let start = at;
            if !has_layout {
                let line = self.source.text[at..].split('\n').next().unwrap_or_default();
                self.source.layout.separator = separator(line);
            }
            at = record(&self.source.text, at, self.source.layout.separator, Brackets::Group, &mut cells)?;
            if cells.iter().all(Range::is_empty) {
                continue;
            }
            if !has_layout {
                has_layout = true;
                let is_header = is_header(&self.source.text, &cells);
                self.source.layout = self.layout(&cells, is_header)?;
                if is_header {
                    continue;
                }
            }
            if self.source.layout.is_of_payments() { self.payment(start..at)? } else { self.scenario_row(&cells)? }
        }
        if self.scenario.sets.len() == self.first_set {
            self.begin_set(1, 0);
        }
        Ok(())
    }

    /// Determines the layout of the rows from the first one.
    fn layout(&self, cells: &[Range<usize>], is_header: bool) -> Result<Layout, ParseError> {
        let Source { text, layout, .. } = &self.source;
        if is_header {
            let layout = Layout::header(layout.separator, text, cells, &[])?;
            if let Some(cell) = layout.named_column().map(|index| cells[index].clone()) {
                return Err(ParseError::new(cell.start, "no name, reference or metadata in a scenario", &text[cell]));
            }
            return Ok(layout);
        }
        let is_of_payments = looks_like_a_payment(text, cells);
        Ok(if is_of_payments { Layout::payments(layout.separator) } else { Layout::scenarios(layout.separator) })
    }

    fn payment(&mut self, range: Range<usize>) -> Result<(), ParseError> {
        if self.scenario.sets.len() == self.first_set {
            self.begin_set(1, range.start);
        }
        let part = line(&self.source.text, range);
        let read = action::transfer(&self.source.text[part.clone()], &self.source.layout, &self.scenario.defaults);
        self.push(part, read)
    }

    fn scenario_row(&mut self, cells: &[Range<usize>]) -> Result<(), ParseError> {
        let Source { text, layout, .. } = &self.source;
        // Without a header and a column of set numbers, the transactions are the first column.
        let shift = usize::from(!layout.is_named && is_transaction(&text[cells[0].clone()]));
        let end = cells.last().map_or(0, |cell| cell.end);
        let cell = |column: Column| match layout.index_of(column).and_then(|place| place.checked_sub(shift)) {
            Some(index) => cells.get(index).cloned().unwrap_or(end..end),
            None => cells[0].start..cells[0].start,
        };
        let nameless =
            |(index, cell): &(usize, &Range<usize>)| !cell.is_empty() && layout.column(index + shift).is_none();
        if let Some((_, extra)) = cells.iter().enumerate().find(nameless) {
            let expected = if layout.is_named {
                "nothing in a column without a name"
            } else {
                "at most four columns: set number, transactions, live nodes, contact servers"
            };
            return Err(ParseError::new(extra.start, expected, &text[extra.clone()]));
        }
        let [set, transactions, live, contact] =
            [Column::Set, Column::Transactions, Column::Live, Column::Contact].map(cell);
        let begins = self.set_cell(set)?;
        self.node_cells(live, contact, begins)?;
        self.transactions(transactions)
    }

    /// Starts a set if the cell has a new set number, or at the beginning of the file. Returns whether it did.
    fn set_cell(&mut self, cell: Range<usize>) -> Result<bool, ParseError> {
        let text = &self.source.text[cell.clone()];
        let first = self.scenario.sets.len() == self.first_set;
        if text.is_empty() {
            if first {
                self.begin_set(1, cell.start);
            }
            return Ok(first);
        }
        let number = text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
        let Some(number) = number else {
            let expected = "a set number, or an empty cell, before the transactions";
            return Err(ParseError::new(cell.start, expected, text));
        };
        let current = if first { None } else { self.scenario.sets.last().map(|set| set.number) };
        if current == Some(number) {
            return Ok(false); // The number may be on every row of the set.
        }
        self.begin_set(number, cell.start);
        Ok(true)
    }

    fn node_cells(&mut self, live: Range<usize>, contact: Range<usize>, begins: bool) -> Result<(), ParseError> {
        let live_nodes = self.node_list(live.clone())?;
        let contact_nodes = self.node_list(contact.clone())?;
        let Some(set) = self.scenario.sets.last_mut() else { return Ok(()) };
        if begins {
            set.live_at = live.start;
            set.contact_at = contact.start;
            set.live = live_nodes;
            set.contact = contact_nodes.unwrap_or_default();
        } else if live_nodes.is_some() && live_nodes != set.live {
            let expected = "live nodes on the first row of a set only";
            return Err(ParseError::new(live.start, expected, &self.source.text[live.clone()]));
        }
        Ok(())
    }

    fn node_list(&self, cell: Range<usize>) -> Result<Option<Vec<NodeId>>, ParseError> {
        let text = &self.source.text[cell.clone()];
        if text.is_empty() {
            return Ok(None);
        }
        action::nodes(text).map(Some).map_err(|error| ParseError { at: error.at + cell.start, ..error })
    }

    fn transactions(&mut self, cell: Range<usize>) -> Result<(), ParseError> {
        let mut start = cell.start;
        while start < cell.end {
            let length = self.source.text[start..cell.end].find(';').unwrap_or(cell.end - start);
            let part = trim(&self.source.text, start..start + length);
            if !part.is_empty() {
                let read = action::transaction(&self.source.text[part.clone()], &self.scenario.defaults);
                self.push(part, read)?;
            }
            start += length + 1;
        }
        Ok(())
    }

    fn push(&mut self, part: Range<usize>, read: Result<(Action, Level), ParseError>) -> Result<(), ParseError> {
        let (action, level) = read.map_err(|error| ParseError { at: error.at + part.start, ..error })?;
        self.scenario.has_control_rows |= action.is_control();
        self.scenario.has_levels |= level != Level::Linearizable;
        // Both fit, because the size of the file was checked.
        self.scenario.row_spans.push(RowSpan { start: part.start as u32, length: part.len() as u32 });
        if let Some(set) = self.scenario.sets.last_mut() {
            set.rows.end = self.scenario.row_spans.len();
        }
        Ok(())
    }

    fn begin_set(&mut self, number: u64, at: usize) {
        let next = self.scenario.row_spans.len();
        self.scenario.sets.push(Set {
            number,
            live: None,
            contact: Vec::new(),
            rows: next..next,
            source: self.scenario.sources.len(),
            live_at: at,
            contact_at: at,
        });
    }
}

/// Whether a cell looks like a transaction, valid or not.
fn is_transaction(cell: &str) -> bool {
    cell.contains('(') || cell.eq_ignore_ascii_case("LF")
}

/// A payment has an account in the column where a scenario has transactions.
fn looks_like_a_payment(text: &str, cells: &[Range<usize>]) -> bool {
    let Some(second) = cells.get(1).map(|cell| &text[cell.clone()]) else { return false };
    second.starts_with(|c: char| c.is_ascii_digit() || c == '-' || c == '+')
}

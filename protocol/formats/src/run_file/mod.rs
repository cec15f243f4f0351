//! The CSV files that `drachma run` and `drachma txn run` execute: a [`Scenario`] has numbered accounts and whole
//! amounts, and a [`PaymentFile`] has names and decimal amounts.
//!
//! A scenario has either a transfer in each line, or these columns: the number of a set, on its first row only; one or
//! more transactions; the nodes that are up when the set starts; the nodes to contact first. A header names the
//! columns, in any order. Without one they are identified by position, and the first row determines the format.
//!
//! A scenario is checked before anything is executed, and then kept as its text with eight bytes per row. A row
//! is parsed again when it is executed, so that a million rows need little more memory than the file.

mod action;
mod columns;
mod csv;
mod payments;
mod reader;
#[cfg(test)]
mod tests;

use std::ops::Range;

use columns::Layout;
pub use columns::Mapping;
use drachma_protocol::ids::{AccountId, NodeId, TransferId};
pub use drachma_protocol::message::level::Level;
use drachma_protocol::model::Transfer;
pub use payments::{PaymentFile, PaymentOptions, PaymentRow};

use crate::text_file::position;

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Action {
    /// Sends a transfer. Its id is 0 unless the file has one.
    Transfer(Transfer),
    /// Reads a balance.
    Balance(AccountId),
    /// Kills a node.
    Fail(NodeId),
    /// Starts a node again.
    Recover(NodeId),
    /// Kills the leader of the first group.
    FailLeader,
}

impl Action {
    /// Its name in reports.
    pub fn kind(&self) -> &'static str {
        match self {
            Action::Transfer(_) => "transfer",
            Action::Balance(..) => "balance",
            Action::Fail(_) => "fail",
            Action::Recover(_) => "recover",
            Action::FailLeader => "fail_leader",
        }
    }

    pub fn accounts(&self) -> Vec<AccountId> {
        match self {
            Action::Transfer(transfer) => vec![transfer.debit, transfer.credit],
            Action::Balance(account) => vec![*account],
            Action::Fail(_) | Action::Recover(_) | Action::FailLeader => Vec::new(),
        }
    }

    /// Whether it stops or starts nodes and sends no request to the cluster.
    pub fn is_control(&self) -> bool {
        matches!(self, Action::Fail(_) | Action::Recover(_) | Action::FailLeader)
    }

    /// Whether it changes accounts.
    pub fn writes(&self) -> bool {
        matches!(self, Action::Transfer(_))
    }
}

/// One transaction. A cell with several transactions has one row for each.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Row<'a> {
    /// Its number over all files, from 0.
    pub index: usize,
    pub set: u64,
    /// Its part of the file as written, trimmed.
    pub text: &'a str,
    pub action: Action,
    /// The level; linearizable if the file has none.
    pub level: Level,
}

impl Row<'_> {
    /// The id of its transfer, if the file has a column for it.
    pub fn id(&self) -> Option<TransferId> {
        match &self.action {
            Action::Transfer(transfer) if transfer.id != TransferId(0) => Some(transfer.id),
            _ => None,
        }
    }
}

/// Rows that start with the same nodes up.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Set {
    /// As written; 1 if the file has none.
    pub number: u64,
    /// The nodes that are up when the set starts: an empty list for all of them, nothing if none are specified.
    pub live: Option<Vec<NodeId>>,
    /// The node of each group to contact first, if specified.
    pub contact: Vec<NodeId>,
    /// The indices of its rows.
    pub rows: Range<usize>,
    source: usize,
    // The positions of the lists of nodes in the text.
    live_at: usize,
    contact_at: usize,
}

/// An error in a file. Nothing has been executed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{file}:{line}:{column}: expected {expected}, found {found}")]
pub struct FileError {
    /// The file's name as it was given.
    pub file: String,
    /// The line, counted from 1.
    pub line: usize,
    /// In characters, from 1.
    pub column: usize,
    /// What is allowed there.
    pub expected: String,
    pub found: String,
}

/// Checked rows, of one file or several.
#[derive(Clone, Debug)]
pub struct Scenario {
    // The ledger and code of transfers whose file has none.
    defaults: Transfer,
    sources: Vec<Source>,
    sets: Vec<Set>,
    row_spans: Vec<RowSpan>,
    has_control_rows: bool,
    has_levels: bool,
}

#[derive(Clone, Debug)]
struct Source {
    name: String,
    text: String,
    layout: Layout,
}

// The position of a row's text in its source.
#[derive(Clone, Copy, Debug)]
struct RowSpan {
    start: u32,
    length: u32,
}

impl Scenario {
    /// No rows yet. Transfers whose file has no ledger or code get these.
    pub fn new(ledger: u32, code: u16) -> Scenario {
        Scenario {
            defaults: Transfer { ledger, code, ..Transfer::default() },
            sources: Vec::new(),
            sets: Vec::new(),
            row_spans: Vec::new(),
            has_control_rows: false,
            has_levels: false,
        }
    }

    /// Reads the text of another file, and appends its rows.
    ///
    /// # Errors
    /// At the first error. The scenario must not be used after that.
    ///
    /// # Panics
    /// If the text is longer than [`crate::text_file`] reads.
    pub fn add(&mut self, name: &str, text: String) -> Result<(), FileError> {
        reader::read(self, name, text)
    }

    pub fn len(&self) -> usize {
        self.row_spans.len()
    }

    /// Whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.row_spans.is_empty()
    }

    /// The sets in the order of the files, at least one for each file.
    pub fn sets(&self) -> &[Set] {
        &self.sets
    }

    /// Whether nodes are stopped or started: by rows, or because a set specifies the nodes that are up.
    pub fn needs_control(&self) -> bool {
        self.has_control_rows || self.has_live()
    }

    /// Whether any set specifies the nodes that are up.
    pub fn has_live(&self) -> bool {
        self.sets.iter().any(|set| set.live.as_ref().is_some_and(|live| !live.is_empty()))
    }

    /// Whether any row has a level other than linearizable.
    pub fn has_levels(&self) -> bool {
        self.has_levels
    }

    /// One row.
    ///
    /// # Panics
    /// If there is no such row.
    pub fn row(&self, index: usize) -> Row<'_> {
        let (set, source) = self.set_of(index);
        let part = self.row_spans[index];
        let text = &source.text[part.start as usize..][..part.length as usize];
        let read = if source.layout.is_of_payments() {
            action::transfer(text, &source.layout, &self.defaults)
        } else {
            action::transaction(text, &self.defaults)
        };
        let (action, level) = read.expect("every row was checked when its file was added");
        Row { index, set: set.number, text, action, level }
    }

    /// Whether a row has an effective date without an offset, which its transfer has in UTC.
    ///
    /// # Panics
    /// If there is no such row.
    pub fn has_plain_date(&self, index: usize) -> bool {
        let layout = &self.source_of(index).layout;
        action::effective_date(self.row(index).text, layout).is_some_and(|date| date.instant().is_none())
    }

    /// The location of a row, as `file:line:column`.
    ///
    /// # Panics
    /// If there is no such row.
    pub fn location(&self, index: usize) -> String {
        let source = self.source_of(index);
        let (line, column) = position(&source.text, self.row_spans[index].start as usize);
        format!("{}:{line}:{column}", source.name)
    }

    /// The line of each row, from 1.
    pub fn lines(&self) -> impl Iterator<Item = usize> {
        // For each file: the position up to which lines are counted, and the line there.
        let mut counted = vec![(0, 1); self.sources.len()];
        self.row_spans.iter().enumerate().map(move |(index, part)| {
            let (set, source) = self.set_of(index);
            let (position, line) = &mut counted[set.source];
            *line += source.text[*position..part.start as usize].matches('\n').count();
            *position = part.start as usize;
            *line
        })
    }

    fn source_of(&self, index: usize) -> &Source {
        let (_, source) = self.set_of(index);
        source
    }

    fn set_of(&self, index: usize) -> (&Set, &Source) {
        let set = &self.sets[self.sets.partition_point(|set| set.rows.end <= index)];
        (set, &self.sources[set.source])
    }

    /// Checks that all nodes named in the files exist.
    ///
    /// # Errors
    /// At the first one that does not.
    pub fn check_nodes(&self, known: &[NodeId]) -> Result<(), FileError> {
        let unknown = |source: &Source, at: usize, node: NodeId| {
            let names: Vec<String> = known.iter().map(NodeId::to_string).collect();
            source.error(at, format!("a node of the configuration ({})", names.join(", ")), format!("`{node}`"))
        };
        for set in &self.sets {
            let source = &self.sources[set.source];
            let lists = [(set.live.as_deref().unwrap_or_default(), set.live_at), (&set.contact, set.contact_at)];
            for (nodes, at) in lists {
                if let Some(node) = nodes.iter().find(|node| !known.contains(node)) {
                    return Err(unknown(source, at, *node));
                }
            }
            // Only control rows name nodes. Without any, there is no need to parse every row again.
            if !self.has_control_rows {
                continue;
            }
            for index in set.rows.clone() {
                if let Action::Fail(node) | Action::Recover(node) = self.row(index).action
                    && !known.contains(&node)
                {
                    return Err(unknown(source, self.row_spans[index].start as usize, node));
                }
            }
        }
        Ok(())
    }
}

impl Source {
    fn locate(&self, error: csv::ParseError) -> FileError {
        self.error(error.at, error.expected, error.found)
    }

    fn error(&self, at: usize, expected: String, found: String) -> FileError {
        let (line, column) = position(&self.text, at);
        FileError { file: self.name.clone(), line, column, expected, found }
    }
}

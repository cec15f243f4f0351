//! Finds all records of an id, under any account.
//!
//! An id belongs to the group of its account, but a client may only know the id. The search covers both logs that
//! record outcomes, posted transfers and other outcomes, page by page like any list.

use drachma_protocol::ids::{TransferId, TxnId};
use drachma_protocol::model::{
    Grant, IdRecord, LIST_LIMIT, ListPage, ListedRows, OPERATIONS_LIMIT, Operation, Outcome, PLAIN_TRANSFERS_LIMIT,
    Permission, PostedTransfer, Record, Transfer,
};
use drachma_protocol::wire::codec::{Decode, Encode, from_slice};

use super::cursor::encode_cursor;
use crate::access::AccessCheck;
use crate::history::outcomes::{OutcomeRow, StoredOutcome};
use crate::history::records;
use crate::lsm::attribute_index::{Indexed, SEARCH_BUDGET, within_budget};
use crate::lsm::row_log::RowLog;
use crate::state::LedgerView;

struct Page<'a> {
    id: TransferId,
    limit: usize,
    access: AccessCheck<'a>,
    row_budget: &'a mut usize,
    /// A separate budget for the records that the user may not see, so that they do not affect where a page ends.
    hidden_budget: usize,
    rows: Vec<IdRecord>,
}

impl Page<'_> {
    /// Adds records from a log, starting at a position. `convert` turns the row at a position into records, and counts
    /// the rows that it examines. Returns where to continue, if there may be more.
    fn add<T: Encode + Decode + Indexed>(
        &mut self,
        log: &RowLog<T>,
        mut from: u64,
        convert: impl Fn(u64, &T, &mut usize) -> Vec<IdRecord>,
    ) -> Option<u64> {
        loop {
            let (found, next) = log.with_id(self.id, from, self.row_budget);
            for position in found {
                // Which budget pays is only known after reading the row.
                let mut left = usize::MAX;
                let row = within_budget(&mut left, || log.at(position)).flatten();
                let mut records = row.map(|row| convert(position, &row, &mut left)).unwrap_or_default();
                // An id may have a pinned row, and one that has arrived with its account.
                records.retain(|record| self.access.sees(record) && !self.rows.contains(record));
                let budget = if records.is_empty() { &mut self.hidden_budget } else { &mut *self.row_budget };
                if *budget == 0 || (!records.is_empty() && self.rows.len() >= self.limit) {
                    return Some(position);
                }
                *budget = budget.saturating_sub(usize::MAX - left);
                self.rows.extend(records);
            }
            match next {
                Some(next) if next > from => from = next,
                _ => return next, // The log or the budget is exhausted.
            }
        }
    }
}

/// The first record of an id whose account is here, as far as the user may see it.
pub(super) fn one(view: LedgerView<'_>, txn: TxnId, by: &Grant, row_budget: &mut usize) -> Option<IdRecord> {
    let stored = view.state.history.find(txn)?;
    let is_imported = stored.is_imported();
    let record = match stored {
        StoredOutcome::Posted(row) => record_for_posting(txn, &row.posted),
        StoredOutcome::Row(row) => *records_for_outcome(view, txn, &row, row_budget).first()?,
    };
    let record = IdRecord { is_imported, ..record };
    // A transaction under this id may have posted in another ledger. The id must not look free because of that, or a
    // reversal would keep trying it.
    let without_transfer = IdRecord { transfer: None, ..record };
    let access = AccessCheck::single_group(view.state, by);
    [record, without_transfer].into_iter().find(|record| access.sees(record))
}

/// A page of the records of an id. Positions are even for posted transfers, and odd for other outcomes, which come
/// second. Both logs only grow, so an outcome from before the first page is always found in one of them.
pub(super) fn all(
    view: LedgerView<'_>,
    id: TransferId,
    limit: u32,
    from: Option<u64>,
    by: &Grant,
    row_budget: &mut usize,
) -> ListPage {
    let limit = limit.min(LIST_LIMIT) as usize;
    let access = AccessCheck::single_group(view.state, by);
    let hidden_budget = if *row_budget > 0 { SEARCH_BUDGET } else { 0 };
    let mut page = Page { id, limit, access, row_budget, hidden_budget, rows: Vec::new() };
    let from = from.unwrap_or(0);
    let row_owners = view.state.history.row_owners();

    let posted = if from.is_multiple_of(2) {
        page.add(view.state.history.posted(), from / 2, |at, row, _| {
            row.answers_lookups(at, row_owners)
                .then(|| record_for_posting(TxnId::from(&row.posted.transfer), &row.posted))
                .into_iter()
                .collect::<Vec<_>>()
        })
    } else {
        None
    };
    let next = match posted {
        Some(position) => Some(position * 2),
        None => {
            let from = if from.is_multiple_of(2) { 0 } else { from / 2 };
            let next = page.add(view.state.history.outcomes(), from, |at, (txn, row), row_budget| {
                if !row.answers_lookups(*txn, at, row_owners) {
                    return Vec::new();
                }
                records_for_payment(view, *txn, at, row, row_budget)
                    .unwrap_or_else(|| records_for_outcome(view, *txn, row, row_budget))
            });
            next.map(|position| position * 2 + 1)
        }
    };

    // Charge the main budget, so that the lists of one query cannot each use the hidden budget anew.
    let spent = if by.has_everywhere(Permission::Read) { hidden_budget - page.hidden_budget } else { usize::MAX };
    *page.row_budget = page.row_budget.saturating_sub(spent);
    ListPage { rows: ListedRows::Recorded(page.rows), next: next.as_ref().map(encode_cursor), by: Vec::new() }
}

/// A record for each transfer of a payment that has committed, wherever it was posted. The targets of a bundle keep
/// nothing under the payment's id, so only its home can list them. `None` unless a bundle could have carried it.
fn records_for_payment(
    view: LedgerView<'_>,
    txn: TxnId,
    position: u64,
    row: &OutcomeRow,
    row_budget: &mut usize,
) -> Option<Vec<IdRecord>> {
    if !txn.first.is_name_home() || row.outcome != Outcome::Committed {
        return None;
    }
    let encoded = within_budget(row_budget, || records::read_encoded(&view.state.history, position, row))??;
    let Record { operations, .. } = from_slice(&encoded).ok()?;
    if !(1..=PLAIN_TRANSFERS_LIMIT).contains(&operations.len()) {
        return None;
    }
    let record_for_operation = |(index, operation): (u32, Operation)| match operation {
        Operation::Transfer(transfer) if transfer.id == TransferId(0) => {
            let transfer = Transfer { id: txn.posting_id(index as usize), ..transfer };
            Some(IdRecord { transfer: Some(transfer), ..record_without_transfer(txn, row) })
        }
        _ => None,
    };
    operations.into_iter().map(record_for_operation).collect()
}

fn record_without_transfer(txn: TxnId, row: &OutcomeRow) -> IdRecord {
    let OutcomeRow { outcome, blame, within: transaction, is_reversal, .. } = *row;
    let at = row.at.date;
    IdRecord { txn, outcome, at, transfer: None, state: None, blame, transaction, is_reversal, is_imported: false }
}

/// The record for an outcome, with the transfer that was reserved or posted under it.
fn records_for_outcome(view: LedgerView<'_>, txn: TxnId, row: &OutcomeRow, row_budget: &mut usize) -> Vec<IdRecord> {
    let alone = record_without_transfer(txn, row);
    if row.outcome != Outcome::Committed {
        return vec![alone];
    }
    if let Some(pending) = view.pending(txn) {
        let transfer = Some(pending.transfer);
        let state = Some(pending.state);
        return vec![IdRecord { at: pending.made_at, transfer, state, ..alone }];
    }

    let mut records = Vec::new();
    let mut transaction = None;
    let mut skipped = 0;
    for position in (0..row.posted.min(view.state.history.posted().len())).rev() {
        let Some(found) = within_budget(row_budget, || view.state.history.posted().at(position)) else { break };
        // A row that no longer counts may have been removed, so it must not matter what it was.
        let Some(posted) = found.and_then(|row| row.counted(position, view.state.history.row_owners())) else {
            skipped += 1;
            if skipped < OPERATIONS_LIMIT { continue } else { break }
        };
        // Transfers posted together are adjacent, right before the position noted in their outcome.
        if transaction.is_some() && posted.transaction != transaction {
            break;
        }
        // Compare the transaction, too: another one may have derived the same id for a posting.
        let is_own = TxnId::from(&posted.transfer) == txn && posted.transaction == row.within;
        if posted.transaction == Some(txn) || is_own {
            records.push(IdRecord { is_reversal: row.is_reversal, ..record_for_posting(txn, &posted) });
        }
        if posted.transaction.is_none() {
            break;
        }
        transaction = posted.transaction;
    }
    records.reverse();

    // In rows from an old backup, even its own transaction may have derived that id. The content then identifies
    // the right posting.
    let has_content = |record: &&IdRecord| record.transfer.is_some_and(|transfer| transfer.digest() == row.digest);
    if row.within.is_some()
        && records.len() > 1
        && let Some(own) = records.iter().find(has_content)
    {
        return vec![*own];
    }
    if records.is_empty() { vec![alone] } else { records }
}

fn record_for_posting(txn: TxnId, posted: &PostedTransfer) -> IdRecord {
    let PostedTransfer { transfer, posted_at, transaction, .. } = *posted;
    let transaction = transaction.filter(|whole| *whole != txn);
    IdRecord {
        txn,
        outcome: Outcome::Committed,
        at: posted_at,
        transfer: Some(transfer),
        state: None,
        blame: None,
        transaction,
        is_reversal: false,
        is_imported: false,
    }
}

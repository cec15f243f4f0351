//! Lists the updates of an account.

use super::cursor::{AccountRows, ForeignCursor, Owner, Page, content, cursor, fingerprint};
use crate::ledger::history::attribute::Attribute;
use crate::ledger::history::transitions::TransitionRow;
use crate::ledger::state::LedgerState;
use crate::model::{Grant, List, ListedRows, Transition, UpdatedAt};

/// A page of them, in the order in which they were made.
pub(super) fn page(
    state: &LedgerState,
    (list, owner): (&List, Owner),
    by: &Grant,
    looks: &mut usize,
) -> Result<Page, ForeignCursor> {
    let log = state.history.transitions();
    let residents = state.history.residents();
    let all = AccountRows {
        index: log.index(),
        all: owner.stay.since.transitions..log.len(),
        row: &|position| log.at(position).filter(|row: &TransitionRow| row.counted(position, residents).is_some()),
        of: Attribute::Updates(owner.account),
        term: owner.term,
        fingerprint: |row: &TransitionRow| fingerprint(&row.stamp.txn),
    };
    let (rows, next) = all.page(list, content(list)?, |_| true, looks);
    let shown = |TransitionRow { transition, stamp, .. }: TransitionRow| {
        let Transition::Updated(updated) = transition else { return None };
        let by = state.users.name(stamp.by).filter(|_| updated.shows_author_to(by)).cloned();
        Some(UpdatedAt { updated, at: stamp.date, transaction: stamp.txn, by })
    };
    Ok((ListedRows::Updates(rows.into_iter().filter_map(shown).collect()), next.as_ref().map(cursor), Vec::new()))
}

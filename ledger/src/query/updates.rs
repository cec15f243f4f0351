//! Lists the updates of an account.

use drachma_protocol::model::{Grant, List, ListedRows, Transition, UpdateRecord};

use super::cursor::{
    AccountRows, ForeignCursor, ListedAccount, PageWithUsers, decode_cursor, encode_cursor, fingerprint,
};
use crate::history::attribute::Attribute;
use crate::history::transitions::TransitionRow;
use crate::state::LedgerState;

/// A page of an account's updates, in the order in which they were made.
pub(super) fn page(
    state: &LedgerState,
    list: &List,
    owner: ListedAccount,
    by: &Grant,
    row_budget: &mut usize,
) -> Result<PageWithUsers, ForeignCursor> {
    let log = state.history.transitions();
    let row_owners = state.history.row_owners();
    let all = AccountRows {
        index: log.index(),
        all: owner.period.since.transitions..log.len(),
        row: &|position| log.at(position).filter(|row: &TransitionRow| row.counted(position, row_owners).is_some()),
        attribute: Attribute::Updates(owner.account),
        generation: owner.generation,
        fingerprint: |row: &TransitionRow| fingerprint(&row.stamp.txn),
    };
    let (rows, next) = all.page(list, decode_cursor(list)?, |_| true, row_budget);
    let shown = |TransitionRow { transition, stamp, .. }: TransitionRow| {
        let Transition::Updated(updated) = transition else { return None };
        let by = state.users.name(stamp.by).filter(|_| updated.shows_author_to(by)).cloned();
        Some(UpdateRecord { updated, at: stamp.date, transaction: stamp.txn, by })
    };
    Ok(PageWithUsers::anonymous(
        ListedRows::Updates(rows.into_iter().filter_map(shown).collect()),
        next.as_ref().map(encode_cursor),
    ))
}

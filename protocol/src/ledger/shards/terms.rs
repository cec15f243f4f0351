//! Stores the controls of a shard's accounts, such as overdraft limits and freezes. The account rows have no space for
//! them.

use std::sync::Arc;

use super::accounts::{AccountRow, CHUNK, Lookup, Standing};
use super::scope::Scope;
use super::{AccountRef, Shards};
use crate::model::{Account, Reason, Terms, Update, Updated};
use crate::time::Date;

/// The controls by account position. A chunk takes memory once one of its accounts has any. Clones are copy-on-write.
#[derive(Clone, Default)]
pub(crate) struct TermsTable(Arc<Vec<Option<Arc<[Terms; CHUNK]>>>>);

impl TermsTable {
    pub(crate) fn get(&self, position: usize) -> Terms {
        self.0.get(position / CHUNK).and_then(Option::as_deref).map_or_else(Terms::default, |all| all[position % CHUNK])
    }

    /// Sets the controls of an account. The caller must also write the account's row, because a move only examines
    /// chunks whose rows have changed.
    pub(super) fn set(&mut self, position: usize, controls: Terms) {
        if self.get(position) == controls {
            return;
        }
        let chunks = Arc::make_mut(&mut self.0);
        if chunks.len() <= position / CHUNK {
            chunks.resize(position / CHUNK + 1, None);
        }
        let chunk = chunks[position / CHUNK].get_or_insert_with(|| Arc::new([Terms::default(); CHUNK]));
        Arc::make_mut(chunk)[position % CHUNK] = controls;
    }

    /// The row at a position, in the form that snapshots and copies store.
    pub(crate) fn stored(&self, position: usize, row: &AccountRow) -> (Account, Standing) {
        (row.account(self.get(position)), row.standing())
    }
}

/// The controls of the account with this row. Most accounts need no lookup.
#[inline]
pub(crate) fn of(shards: &Shards, place: AccountRef, row: &AccountRow) -> Terms {
    let shard = if row.is_updated { shards.own.get(place.shard) } else { None };
    shard.map_or_else(Terms::default, |shard| shard.terms.get(place.position as usize))
}

/// Applies an update that has passed all checks.
pub(crate) fn update(shards: &mut Shards, place: AccountRef, update: &Update) -> Updated {
    shards.row_mut(place).is_updated = true;
    let table = &mut shards.own.get_mut(place.shard).expect("only accounts of this group change").terms;
    let updated = update.applied_to(table.get(place.position as usize));
    table.set(place.position as usize, updated.after);
    updated
}

/// Checks the closing date of an update in a scope: it only rises, and is never in the future.
pub(super) fn check_closing(scope: Scope<'_>, update: &Update, today: Date) -> Result<(), Reason> {
    let Some(date) = update.closed_before else { return Ok(()) };
    match scope.lookup(update.account) {
        Lookup::Remote => Ok(()),
        Lookup::Local(place) if date < scope.account(place).terms.closed_before => Err(Reason::PeriodClosed),
        _ if date > today => Err(Reason::Overflow),
        _ => Ok(()),
    }
}

//! Keeps the terms of a shard's accounts beside their rows, which have no room for them.

use std::sync::Arc;

use super::accounts::{AccountRow, CHUNK, Lookup, Standing};
use super::scope::Scope;
use super::{AccountRef, Shards};
use crate::model::{Account, Reason, Terms, Update, Updated};
use crate::time::Date;

/// The terms by position. A chunk takes memory once one of its accounts has any. Clones share everything until it changes.
#[derive(Clone, Default)]
pub(crate) struct TermsTable(Arc<Vec<Option<Arc<[Terms; CHUNK]>>>>);

impl TermsTable {
    pub(crate) fn get(&self, position: usize) -> Terms {
        self.0.get(position / CHUNK).and_then(Option::as_deref).map_or_else(Terms::default, |all| all[position % CHUNK])
    }

    /// The caller must write the account's row, too: a move only examines the chunks of rows that have changed (hazard R30).
    pub(super) fn set(&mut self, position: usize, terms: Terms) {
        if self.get(position) == terms {
            return;
        }
        let chunks = Arc::make_mut(&mut self.0);
        if chunks.len() <= position / CHUNK {
            chunks.resize(position / CHUNK + 1, None);
        }
        let chunk = chunks[position / CHUNK].get_or_insert_with(|| Arc::new([Terms::default(); CHUNK]));
        Arc::make_mut(chunk)[position % CHUNK] = terms;
    }

    /// What snapshots and copies have of the row at a position.
    pub(crate) fn stored(&self, position: usize, row: &AccountRow) -> (Account, Standing) {
        (row.account(self.get(position)), row.standing())
    }
}

/// The terms of the account with this row. Most accounts need no lookup.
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

//! Stores the controls of a shard's accounts, such as overdraft limits and freezes. The account rows have no space for
//! them.

use std::sync::Arc;

use drachma_protocol::model::{Account, AccountControls, AppliedUpdate, ClosingRequest, Reason, Transaction, Update};
use drachma_protocol::time::Date;

use super::accounts::{AccountLookup, AccountRow, AccountRowStatus, CHUNK};
use super::scope::ShardScope;
use super::{AccountRef, Shards};

/// The controls by account position. A chunk takes memory once one of its accounts has any. Clones are copy-on-write.
#[derive(Clone, Default)]
pub(crate) struct ControlsTable(Arc<Vec<Option<Arc<[AccountControls; CHUNK]>>>>);

impl ControlsTable {
    pub(crate) fn get(&self, position: usize) -> AccountControls {
        self.0
            .get(position / CHUNK)
            .and_then(Option::as_deref)
            .map_or_else(AccountControls::default, |all| all[position % CHUNK])
    }

    /// Sets the controls of an account. The caller must also write the account's row, because a move only examines
    /// chunks whose rows have changed.
    pub(super) fn set(&mut self, position: usize, controls: AccountControls) {
        if self.get(position) == controls {
            return;
        }
        let chunks = Arc::make_mut(&mut self.0);
        if chunks.len() <= position / CHUNK {
            chunks.resize(position / CHUNK + 1, None);
        }
        let chunk = chunks[position / CHUNK].get_or_insert_with(|| Arc::new([AccountControls::default(); CHUNK]));
        Arc::make_mut(chunk)[position % CHUNK] = controls;
    }

    /// The row at a position, in the form that snapshots and copies store.
    pub(crate) fn stored(&self, position: usize, row: &AccountRow) -> (Account, AccountRowStatus) {
        (row.account(self.get(position)), row.status())
    }
}

/// The controls of the account with this row. Most accounts need no lookup.
#[inline]
pub(crate) fn of(shards: &Shards, place: AccountRef, row: &AccountRow) -> AccountControls {
    let shard = if row.is_updated { shards.own.get(place.shard) } else { None };
    shard.map_or_else(AccountControls::default, |shard| shard.controls.get(place.position as usize))
}

/// Applies an update that has passed all checks.
pub(crate) fn update(shards: &mut Shards, place: AccountRef, update: &Update) -> AppliedUpdate {
    shards.row_mut(place).is_updated = true;
    let table = &mut shards.own.get_mut(place.shard).expect("only accounts of this group change").controls;
    let updated = update.applied_to(table.get(place.position as usize));
    table.set(place.position as usize, updated.after);
    updated
}

/// Checks the date of a closing that an update requests or records: it only rises, and is never in the future.
pub(super) fn check_closing(
    scope: ShardScope<'_>,
    transaction: &Transaction,
    update: &Update,
    today: Date,
) -> Result<(), Reason> {
    if !update.account.is_definition() {
        return Ok(());
    }
    let requested = ClosingRequest::of(transaction).map(|request| request.fence.before);
    let Some(date) = update.closed_before.or(requested) else { return Ok(()) };
    match scope.lookup(update.account) {
        AccountLookup::Remote => Ok(()),
        AccountLookup::Local(place) if date <= scope.account(place).controls.closed_before => Err(Reason::PeriodClosed),
        _ if date > today => Err(Reason::Overflow),
        _ => Ok(()),
    }
}

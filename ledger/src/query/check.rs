//! Computes a group's part of a [`StateCheck`]: the digests of its current state, minus the rows at or above the cut.
//! It works in slices on frozen tables, like the [sums](super::sums) of a trial balance.

use std::collections::BTreeSet;
use std::fmt;

use drachma_protocol::ids::Epoch;
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::message::cut::{CHANGED_KEYS_BYTES, KeysCheck, StateCheck};
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::model::{Checksums, ROW_BYTES, checksum};
use drachma_protocol::time::Timestamp;

use super::changes::{ChangeScan, ScanBudget};
use crate::Ledger;
use crate::shards::accounts::Residence;
use crate::shards::frozen::{AccountsChunk, AccountsSnapshot};
use crate::shards::pending::PendingSnapshot;
use crate::shards::{Shards, key_changes};
use crate::state::LedgerState;

/// A check that is being computed.
#[derive(Clone)]
pub struct ChecksumScan {
    check: StateCheck,
    epoch: Epoch,
    /// The part of the history that has yet to be subtracted.
    history_scan: Option<ChangeScan>,
    accounts: AccountsSnapshot,
    holds: PendingSnapshot,
}

impl ChecksumScan {
    /// Freezes the tables. The group's watermark must have reached the cut, and all rows before `from` must be below
    /// it.
    ///
    /// # Panics
    /// If an entry is partly applied.
    pub fn begin(ledger: &mut Ledger, cut: Timestamp, from: HistoryCursor) -> ChecksumScan {
        let LedgerState { shards, history, .. } = ledger.between_entries();
        let outcomes = shards.own().outcome_sums().fold(0, |all: u128, (_, sum)| all.wrapping_add(sum));
        ChecksumScan {
            check: StateCheck { cut, sums: Checksums { outcomes, ..Checksums::default() }, keys: keys_at(shards, cut) },
            epoch: shards.map().epoch,
            history_scan: Some(ChangeScan {
                wanted: cut..Timestamp(u64::MAX),
                bookmark: from,
                next: from,
                end: history.end(),
            }),
            accounts: shards.accounts_snapshot(),
            holds: PendingSnapshot::of(shards),
        }
    }

    /// Examines about `rows` rows. Returns the result once it is complete. May be called within an entry.
    ///
    /// # Errors
    /// If something moves before the history is read, because other rows count then.
    pub fn step(&mut self, state: &LedgerState, mut rows: usize) -> Result<Option<StateCheck>, RefusalReason> {
        let sums = &mut self.check.sums;
        if let Some(history_scan) = &mut self.history_scan {
            if state.shards.map().epoch != self.epoch {
                return Err(RefusalReason::Moved);
            }
            let mut beyond = Vec::new();
            if history_scan.step(state, &mut ScanBudget::for_rows(rows), &mut beyond) {
                self.history_scan = None;
            }
            for row in &beyond {
                sums.undo(row);
            }
            return Ok(None);
        }

        while rows > 0 {
            let done = if let Some(AccountsChunk { first, rows: accounts, controls, .. }) = self.accounts.pop() {
                let here = accounts.iter().zip(first..).filter(|(row, _)| row.residence != Residence::Departed);
                for (row, position) in here {
                    sums.add_account(&row.account(controls.get(position)));
                }
                accounts.len()
            } else if let Some(holds) = self.holds.pop() {
                for hold in holds.iter().flatten() {
                    sums.add_hold(&hold.row().pending);
                }
                holds.len()
            } else {
                return Ok(Some(self.check.clone()));
            };
            rows = rows.saturating_sub(done);
        }
        Ok(None)
    }
}

/// The digest of the keys at the cut. Old values are not kept, so the keys that have changed since are left out and
/// listed. `None` if that list is incomplete or too long.
fn keys_at(shards: &Shards, cut: Timestamp) -> Option<KeysCheck> {
    let mut changed = BTreeSet::new();
    let mut budget = CHANGED_KEYS_BYTES;
    for (_, changes) in key_changes::all(shards).flat_map(|(_, all)| all.queues()) {
        if changes.dropped() >= cut {
            return None;
        }
        for change in (changes.first_from(cut)..).map_while(|number| changes.get(number)) {
            budget = budget.checked_sub(ROW_BYTES + change.key.as_bytes().len())?;
            if change.stamp.timestamp >= cut {
                changed.insert(change.key.clone());
            }
        }
    }
    let left_out = changed.iter().filter_map(|key| Some(checksum::of_key(key, shards.entry(key)?)));
    let digest = left_out.fold(shards.key_sums().digest, u128::wrapping_sub);
    Some(KeysCheck { digest, changed: changed.into_iter().collect() })
}

impl fmt::Debug for ChecksumScan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checking").field("cut", &self.check.cut).finish_non_exhaustive()
    }
}

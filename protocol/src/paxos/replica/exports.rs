//! Exports outgoing shards for the local mover: one slice per turn, and one piece per request.

use std::collections::BTreeMap;

use crate::ids::MoveId;
use crate::ledger::{Export, Ledger};
use crate::lsm::StorageTask;
use crate::message::LocalMessage;
use crate::message::address::RoleKind;
use crate::message::moves::Pull;
use crate::role::{Effect, Effects};

/// Rows examined per turn, in addition to twice those that the history has got since the last turn. So an export outruns any
/// load (hazard G22).
const SLICE: u64 = 1024;

/// The exports of this node, while it leads.
#[derive(Clone, Debug, Default)]
pub(super) struct Exports {
    /// Each with whether a piece is requested.
    all: BTreeMap<MoveId, (Export, bool)>,
    /// The rows of the history at the last turn.
    history_rows: u64,
}

impl Exports {
    /// Handles the request for a piece. `parts` is that of the ledger's tables.
    pub(super) fn on_pull(&mut self, pull: Pull, parts: usize, effects: &mut Effects) {
        let id = pull.stream.id;
        if self.all.get(&id).is_some_and(|(export, _)| export.stream() != pull.stream) {
            self.release(id, effects);
        }
        self.all.entry(id).or_insert_with(|| (Export::new(pull, parts), false)).1 = true;
    }

    /// Ends an export. Its images may hold the last references to a whole shard, so another thread frees them.
    pub(super) fn release(&mut self, id: MoveId, effects: &mut Effects) {
        if let Some((export, _)) = self.all.remove(&id) {
            effects.push(Effect::RunTask(StorageTask::free(export)));
        }
    }

    /// Ends all exports, because this node no longer leads.
    pub(super) fn release_all(&mut self, effects: &mut Effects) {
        while let Some(id) = self.all.keys().next().copied() {
            self.release(id, effects);
        }
    }

    /// Begins the rounds that requests wait for, if the ledger is between two entries.
    pub(super) fn begin_rounds(&mut self, ledger: &mut Ledger) {
        for (export, is_requested) in self.all.values_mut() {
            if *is_requested && !ledger.is_busy() && !export.is_in_round() && export.is_wanted(ledger) {
                ledger.begin_round(export);
            }
        }
    }

    /// Works on the requested pieces, and hands over those that are complete.
    pub(super) fn go_on(&mut self, ledger: &mut Ledger, effects: &mut Effects) {
        let before = std::mem::replace(&mut self.history_rows, ledger.history_rows());
        let slice = SLICE + 2 * self.history_rows.saturating_sub(before);
        self.begin_rounds(ledger);
        for (export, is_requested) in self.all.values_mut() {
            if !*is_requested || !export.is_in_round() {
                continue;
            }
            let Some(pulled) = export.go_on(ledger, slice as usize) else {
                effects.push(Effect::Continue);
                continue;
            };
            *is_requested = false;
            effects.send_local(RoleKind::Mover, LocalMessage::Pulled(pulled));
        }
    }
}

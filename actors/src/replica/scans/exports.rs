//! Exports outgoing shards for the local mover: one pass over the history for all of them, and one piece per request.

use std::collections::BTreeMap;

use drachma_ledger::lsm::StorageTask;
use drachma_ledger::{Ledger, MoveExport, PieceNotReady, SharedScan};
use drachma_protocol::ids::MoveId;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::moves::PieceRequest;
use drachma_protocol::time::Time;

use crate::replica::common::{Context, run_tasks};
use crate::role::{Effect, Effects, LocalMessage};

/// Rows of tables that all exports together examine per turn, in addition to twice those that the history has got since
/// the last turn. So an export outruns any load.
const SLICE: u64 = 1024;

/// The exports of this node, while it leads.
#[derive(Clone, Debug, Default)]
pub(super) struct Exports {
    all: BTreeMap<MoveId, OpenExport>,
    /// The rows of the history at the last turn.
    history_rows: u64,
    pass: SharedScan,
    /// When the pass over the history resumes, if it is paused.
    wake: Option<Time>,
}

#[derive(Clone, Debug)]
struct OpenExport {
    export: MoveExport,
    /// Whether the mover has requested the next piece.
    is_requested: bool,
}

impl Exports {
    /// Handles the request for a piece. `parts` is the number of parts in each of the ledger's tables.
    pub(super) fn on_pull(&mut self, pull: PieceRequest, parts: usize, effects: &mut Effects) {
        let id = pull.stream.id;
        if self.all.get(&id).is_some_and(|open| open.export.stream() != pull.stream) {
            self.release(id, effects);
        }
        let new = || OpenExport { export: MoveExport::new(pull, parts), is_requested: false };
        self.all.entry(id).or_insert_with(new).is_requested = true;
    }

    /// Ends an export. Its images may hold the last references to a whole shard, so another thread frees them.
    pub(super) fn release(&mut self, id: MoveId, effects: &mut Effects) {
        if let Some(OpenExport { export, .. }) = self.all.remove(&id) {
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
        for OpenExport { export, is_requested } in self.all.values_mut() {
            if *is_requested && !ledger.is_busy() && !export.is_in_round() && export.is_wanted(ledger) {
                ledger.begin_round(export);
            }
        }
    }

    /// Works on the requested pieces, and hands over those that are complete.
    pub(super) fn advance(&mut self, ledger: &mut Ledger, cx: &mut Context<'_>) {
        let before = std::mem::replace(&mut self.history_rows, ledger.files().rows());
        self.wake = None;
        if self.all.is_empty() && !self.pass.is_running() {
            return;
        }
        self.begin_rounds(ledger);
        let grown = self.history_rows.saturating_sub(before);
        self.pass.distribute(ledger, self.all.values_mut().map(|open| open.export.backlog()), grown);
        let is_waiting = |open: &OpenExport| open.is_requested && open.export.is_in_round();
        let waiting = self.all.values().filter(|open| is_waiting(open)).count() as u64;
        let steps = (SLICE + 2 * grown).div_ceil(waiting.max(1)) as usize;
        let mut has_more = false;
        for OpenExport { export, is_requested } in self.all.values_mut().filter(|open| is_waiting(open)) {
            match export.next_piece(ledger, steps) {
                Ok(pulled) => {
                    *is_requested = false;
                    cx.effects.send_local(RoleKind::Mover, LocalMessage::Pulled(pulled));
                }
                Err(why) => has_more |= why == PieceNotReady::Steps || export.backlog().is_near_end(ledger),
            }
        }
        if has_more {
            cx.effects.push(Effect::Continue);
        }
        let backlogs = self.all.values_mut().map(|open| open.export.backlog());
        match self.pass.next_task(ledger, backlogs, cx.common.config.parts, cx.common.now) {
            Ok(mut task) => run_tasks(|| task.take(), cx.effects),
            Err(at) => self.wake = Some(at),
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.wake
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) {
        cx.wake_if_due(&mut self.wake);
    }

    /// The rows of the history that this replica has read for moves.
    pub(super) fn rows_read(&self) -> u64 {
        self.pass.rows_read()
    }
}

//! Long passes over the state. Each begins between two entries, and advances by a slice in every turn.
//!
//! [`totals`] adds up the state for operators and for comparing replicas. [`exports`] reads shards that move away.

mod exports;
mod totals;

use drachma_ledger::Ledger;
use drachma_protocol::ids::{MoveId, Origin, Slot};
use drachma_protocol::message::moves::PieceRequest;
use drachma_protocol::message::paxos::StateDigest;
use drachma_protocol::time::Time;

use super::common::Context;
use crate::role::Effects;
use exports::Exports;
use totals::TotalsScans;

#[derive(Clone, Debug, Default)]
pub(super) struct Scans {
    totals: TotalsScans,
    exports: Exports,
}

impl Scans {
    /// The digest of the last totals.
    pub(super) fn digest(&self) -> Option<StateDigest> {
        self.totals.digest()
    }

    /// The rows of the history that this replica has read for moves.
    pub(super) fn rows_read(&self) -> u64 {
        self.exports.rows_read()
    }

    /// Handles an operator's request for totals.
    pub(super) fn on_totals(&mut self, origin: Origin, ledger: &mut Ledger, cx: &mut Context<'_>) {
        self.totals.on_totals(origin, ledger, cx.common.config.parts, cx.effects);
    }

    /// Handles the length of the leader's log, from a heartbeat.
    pub(super) fn on_leader_length(&mut self, length: Slot, ledger: &mut Ledger, cx: &mut Context<'_>) {
        self.totals.on_leader_length(length, ledger, cx.common.now, cx.effects);
    }

    /// Handles the mover's request for the next piece of an export.
    pub(super) fn on_pull(&mut self, pull: PieceRequest, cx: &mut Context<'_>) {
        self.exports.on_pull(pull, cx.common.config.parts, cx.effects);
    }

    pub(super) fn release_export(&mut self, id: MoveId, effects: &mut Effects) {
        self.exports.release(id, effects);
    }

    /// Ends all exports, because this node no longer leads.
    pub(super) fn release_exports(&mut self, effects: &mut Effects) {
        self.exports.release_all(effects);
    }

    /// Begins the scans that have waited for the end of an entry.
    pub(super) fn on_entry_applied(&mut self, ledger: &mut Ledger) {
        self.totals.begin(ledger);
        self.exports.begin_rounds(ledger);
    }

    /// A downloaded state has replaced the replica's. Waiting clients get the totals of the new one.
    pub(super) fn on_installed(&mut self, ledger: &mut Ledger) {
        self.totals.give_up();
        self.totals.begin(ledger);
    }

    pub(super) fn advance(&mut self, ledger: &mut Ledger, cx: &mut Context<'_>) {
        self.totals.advance(ledger, cx.common.config.parts, cx.effects);
        self.exports.advance(ledger, cx);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.exports.deadline()
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) {
        self.exports.on_timer(cx);
    }
}

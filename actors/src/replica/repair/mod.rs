//! Repairs what the replica's disk has lost, with the copies of other replicas.
//!
//! [`restore`] rebuilds a state whose snapshot is lost, [`holes`] tracks chosen entries that the log has lost, and
//! [`rows`] replaces damaged files of the history. None of this needs a leader. A repair is durable with the next
//! snapshot.

mod holes;
mod restore;
mod rows;

use std::collections::BTreeSet;

use drachma_ledger::Ledger;
use drachma_ledger::snapshot::HistoryLog;
use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::log::record::LogDamage;
use drachma_protocol::message::damage::{DamageStatus, Hole};
use drachma_protocol::message::paxos::{FetchRows, HistoryRows};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::time::Time;

use super::acceptor::Acceptor;
use super::common::{Common, Context};
use super::executor::Executor;
use super::flow::Flow;
use super::learner::Learner;
use super::prefix;
use super::snapshots::Snapshots;
use crate::role::{Effect, Effects, Event};
use holes::{Holes, Refusals};
pub(super) use restore::{fill_gap, gap_end, refuse_if_lacking};
use rows::{RowRepair, newest_members};

/// The known damage of a replica, and the repairs in progress.
#[derive(Clone, Debug)]
pub(super) struct Repair {
    holes: Holes,
    // The nodes that have said that they also lack the entry that the executor is missing.
    refusals: Refusals,
    rows: RowRepair,
    // The group in the node's cluster map. The applied members may be long gone.
    mapped: Option<GroupFact>,
}

/// Restores a lost snapshot, and fills holes in the log.
impl Repair {
    pub(super) fn new(damage: LogDamage) -> Repair {
        Repair { holes: Holes::new(damage), refusals: Refusals::default(), rows: RowRepair::default(), mapped: None }
    }

    /// Handles the groups in the node's cluster map.
    pub(super) fn on_groups(&mut self, groups: &[GroupFact], group: GroupId) {
        self.mapped = groups.iter().find(|fact| fact.group == group).cloned();
    }

    pub(super) fn on_log_damaged(&mut self, damage: LogDamage, acceptor: &Acceptor) {
        self.holes.add(damage, acceptor.disk_start());
    }

    /// The disk could not return the next entry to apply.
    pub(super) fn on_unreadable(
        &mut self,
        slot: Slot,
        acceptor: &Acceptor,
        executor: &mut Executor,
        effects: &mut Effects,
    ) {
        self.on_log_damaged(LogDamage { holes: Vec::from([slot..slot.next()]), until: slot.next() }, acceptor);
        self.set_missing(slot, executor);
        let detail = format!("the log has a hole at {slot}: requesting its entries from other replicas");
        effects.notice(Event::Restore, detail);
        effects.push(Effect::Continue);
    }

    fn set_missing(&mut self, slot: Slot, executor: &mut Executor) {
        executor.set_missing(slot);
        self.refusals = Refusals::default();
    }

    /// Requests the next part that the local log lacks, once the previous one is applied.
    pub(super) fn request_missing(
        &mut self,
        acceptor: &Acceptor,
        learner: &mut Learner,
        executor: &mut Executor,
        snapshots: &mut Snapshots,
        cx: &mut Context<'_>,
    ) {
        let has_work = executor.ledger().is_busy() || !executor.backlog().is_empty();
        if !executor.is_restoring(acceptor) || learner.source().is_some() || has_work {
            return;
        }
        let start = acceptor.disk_start();
        let from = executor.end();
        let lacks_state = executor.lacks_state(acceptor);
        // Record this before looking for a source: if there is no other replica, the state counts as lost at once.
        if lacks_state && !executor.is_missing(from) {
            self.set_missing(from, executor);
        }
        let leader = cx.common.leader_node().filter(|node| *node != cx.common.config.node);
        let sources = self.sources(acceptor, executor, cx.common);
        // The flow control has measured the link from the source of the previous part.
        let previous = learner.last_source().filter(|node| sources.contains(node));
        let Some(other) = previous.or(leader).or(sources.first().copied()) else { return };
        if lacks_state && snapshots.record_lost() {
            let detail = format!("the snapshot at {start} is lost: other replicas have what it held");
            cx.effects.notice(Event::Restore, detail);
        }
        learner.start(other, start.max(from.next()), from, cx);
    }

    /// The nodes to ask for chosen entries. The members that were applied before a hole may be long gone, so those in
    /// the map count, too.
    pub(super) fn sources(&self, acceptor: &Acceptor, executor: &Executor, common: &Common) -> Vec<NodeId> {
        let mut nodes: BTreeSet<NodeId> = common.others().collect();
        if executor.is_restoring(acceptor) {
            nodes.extend(self.mapped.iter().flat_map(GroupFact::nodes));
        }
        nodes.into_iter().filter(|node| *node != common.config.node).collect()
    }

    /// A node has said that it lacks an entry. Returns whether that is the missing one.
    pub(super) fn on_refused(&mut self, node: NodeId, slot: Slot, executor: &Executor) -> bool {
        if executor.is_missing(slot) {
            self.refusals.record(node);
        }
        executor.is_missing(slot)
    }

    /// A node has offered a snapshot, so earlier refusals are outdated.
    pub(super) fn on_offer(&mut self) {
        self.refusals = Refusals::default();
    }

    /// Whether the log is damaged, and would not be if it began at `slot`.
    pub(super) fn is_log_repaired_at(&self, slot: Slot, acceptor: &Acceptor) -> bool {
        self.holes.are_repaired_at(slot, acceptor.disk_start())
    }

    /// The chosen length on disk, up to the first hole.
    pub(super) fn intact_chosen_length(&self, acceptor: &Acceptor) -> Slot {
        self.holes.intact_chosen_length(acceptor)
    }

    /// Whether no member has the next entry to apply, or a state after it.
    fn is_lost(&self, acceptor: &Acceptor, executor: &Executor, snapshots: &Snapshots, common: &Common) -> bool {
        if !executor.is_missing(executor.end()) || !snapshots.is_idle() {
            return false;
        }
        // Only the present members count, because a former one may never respond. The map may lag, and the entries from
        // the hole on may have admitted a node that was joining.
        let newest = newest_members(self.mapped.as_ref(), executor.ledger(), &common.config);
        let members = |fact: GroupFact| [fact.voters, fact.joining, fact.read_only].concat();
        let mut members = newest.map_or_else(|| self.sources(acceptor, executor, common), members);
        members.extend(common.leader_node());
        members.retain(|node| *node != common.config.node);
        self.refusals.are_from_all(&members)
    }

    /// Whether the replica has a hole that only a peer can fill.
    pub(super) fn needs_peer(&self, acceptor: &Acceptor, executor: &Executor, common: &Common) -> bool {
        let ledger = executor.ledger();
        let is_open = |status: DamageStatus| status.holes.iter().any(|hole| !hole.is_covered);
        // Each heartbeat asks, so the history's files are only examined if one is known to be damaged.
        let lacks_rows = self.rows.has_damage() && is_open(self.rows.status(ledger));
        executor.is_restoring(acceptor)
            || lacks_rows
            || is_open(self.holes.status(ledger.applied(), None, acceptor, common))
    }

    /// The damage of the snapshot, the history and the log.
    pub(super) fn status(
        &self,
        acceptor: &Acceptor,
        executor: &Executor,
        snapshots: &Snapshots,
        common: &Common,
    ) -> DamageStatus {
        let applied = executor.ledger().applied();
        let is_lost = self.is_lost(acceptor, executor, snapshots, common);
        // A state in memory that has reached the snapshot can replace it.
        let is_covered = applied >= acceptor.disk_start();
        let mut status =
            snapshots.damage(Hole { is_covered, ..Hole::whole("the snapshot") }.lost_if(is_lost && !is_covered));
        status.merge(self.rows.status(executor.ledger()));
        status.merge(self.holes.status(applied, is_lost.then_some(applied), acceptor, common));
        status
    }
}

/// Fills holes in the history with rows from other replicas.
impl Repair {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.rows.deadline()
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) {
        self.rows.on_timer(cx);
    }

    /// Ends all pauses, because another attempt may succeed now.
    pub(super) fn retry_now(&mut self) {
        self.rows.retry_now();
    }

    /// A downloaded state has replaced the replica's.
    pub(super) fn on_installed(&mut self) {
        self.rows.on_installed();
    }

    /// Does what is due, at the end of a turn.
    pub(super) fn advance(
        &mut self,
        acceptor: &Acceptor,
        ledger: &mut Ledger,
        snapshots: &mut Snapshots,
        cx: &mut Context<'_>,
    ) {
        if self.rows.advance(self.mapped.as_ref(), ledger, cx) {
            snapshots.on_files_replaced(acceptor, cx.effects);
        }
    }

    /// Handles another replica's copy of a chunk.
    pub(super) fn on_rows(&mut self, node: NodeId, rows: &HistoryRows, ledger: &Ledger, cx: &mut Context<'_>) {
        self.rows.on_rows(node, rows, ledger, cx);
    }

    /// Whether a chunk for a node waits for the disk.
    pub(super) fn is_reading_for(&self, node: NodeId) -> bool {
        self.rows.is_reading_for(node)
    }

    /// The flow of the requests for chunks.
    pub(super) fn flow(&mut self) -> &mut Flow {
        self.rows.flow()
    }

    /// Handles another replica's request for a chunk, and for a snapshot with which it can skip its hole.
    pub(super) fn on_fetch_rows(
        &mut self,
        node: NodeId,
        fetch: &FetchRows,
        acceptor: &Acceptor,
        executor: &Executor,
        snapshots: &mut Snapshots,
        cx: &mut Context<'_>,
    ) {
        let Some(log) = HistoryLog::ALL.get(usize::from(fetch.log)).copied() else {
            return cx.effects.notice(Event::IgnoreMalformed, format!("{node}: the history has no log {}", fetch.log));
        };
        if fetch.mark.is_some_and(|mark| !prefix::continues(mark, acceptor, executor, cx.common)) {
            return; // Its rows are not those of this log.
        }
        let ledger = executor.ledger();
        match fetch.snapshot.filter(|slot| !executor.lacks_state(acceptor) && *slot <= ledger.applied()) {
            Some(slot) if slot <= acceptor.disk_start() => snapshots.offer_without_files(node, acceptor, ledger, cx),
            Some(_) => snapshots.make_due(cx.effects),
            None => {}
        }
        self.rows.lend(node, log, fetch.first, ledger, cx.effects);
    }

    /// Whether another replica's snapshot of `slot` should get this one past a hole in its history.
    pub(super) fn skips_hole_with(&self, slot: Slot, acceptor: &Acceptor, executor: &Executor) -> bool {
        // A leader's roles need the outputs of all entries. It steps down while an entry waits.
        self.rows.wants_snapshot(slot) && !executor.is_leading(acceptor) && slot > executor.ledger().applied()
    }
}

/// Handles damage that was found in a file that the snapshot links. If the history still uses the file, the next turn
/// begins its repair. Otherwise a new snapshot is enough.
pub(super) fn on_file_damaged(
    file: u64,
    acceptor: &Acceptor,
    ledger: &mut Ledger,
    snapshots: &mut Snapshots,
    cx: &mut Context<'_>,
) {
    if !ledger.repairs().record_damage(file) && !cx.common.is_witness() {
        snapshots.on_files_replaced(acceptor, cx.effects);
    }
}

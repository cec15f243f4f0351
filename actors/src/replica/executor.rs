//! Applies chosen entries to the ledger in slices, so that other inputs never wait long.
//!
//! This is state machine replication (Schneider, 1990): the ledger is deterministic, so replicas that apply the same
//! entries reach the same state.
//!
//! # Invariants
//!
//! - Only chosen entries are applied, in the order of their slots, and none is skipped except by installing a snapshot.
//! - Reads and snapshots see the state between two entries, never half an entry.
//! - Outputs reach this node's roles only while the last leader in the applied log is this process.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use drachma_ledger::lsm::{StorageTask, TaskPriority};
use drachma_ledger::output::{ApplyOutput, ClientOutput, TxnOutput};
use drachma_ledger::{Ledger, decode_ahead, next_erasure};
use drachma_protocol::ids::{Ballot, Epoch, GroupId, ShardId, Slot};
use drachma_protocol::log::lineage::Leadership;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::command::BundleEnd;
use drachma_protocol::message::moves::MoveOutput;
use drachma_protocol::message::txn::BundleVote;
use drachma_protocol::placement::catalog::CatalogResult;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, LogTime};

use super::Replica;
use super::acceptor::Acceptor;
use super::common::Context;
use super::reads::Reads;
use super::replay_cost;
use crate::role::local::{ApplyProgress, CatalogApplied, LARGE_ENTRY, MembersApplied, Serve};
use crate::role::{Effect, Effects, Event, LocalMessage};

/// Operations per slice: well under a millisecond.
const SLICE: usize = 512;
/// Number of chosen but unapplied entries from which a serving replica counts as lagging: about a third of a second's
/// work if they are full.
const LAG_SLOTS: usize = 16;
/// Like `LAG_SLOTS`, but counted in steps, for entries with costly operations. It equals two entries in each of which a
/// user spends its whole budget.
const LAG_STEPS: usize = 8192;
/// The size from which another thread decodes an entry, in bytes for each part of the ledger's tables. With the default
/// number of parts that is 16 KiB, or about a millisecond of applying, beside which waking a thread costs little. Tests
/// with small tables decode nearly all.
const DECODED_FROM: usize = 16;

/// The state machine, and the entries to apply.
#[derive(Clone, Debug)]
pub(super) struct Executor {
    pub(super) ledger: Ledger,
    // Entries that were read back from the disk and are applied next.
    pub(super) backlog: VecDeque<Bytes>,
    // The length of the backlog at which the next entries are requested: half of the last part.
    pub(super) refill_at: usize,
    // The number of storage tasks finished so far.
    finished_tasks: u64,
    // This node's ballot, if its first entry was the last leader's entry applied. Outputs then go to this node's roles.
    pub(super) serving: Option<Ballot>,
    // The last progress report to the leader role.
    last_report: Option<ApplyProgress>,
    // The end of the last large entry. A leader waits for these before it proposes more of them.
    large_end: Slot,
    // The epoch of the last map that the other roles were told.
    epoch: Epoch,
    // The unfinished closings that the serving mover was told.
    closings: BTreeMap<u32, Date>,
    // The last leadership that the leader role was told.
    leadership: Option<Leadership>,
    // Empty between two slices, to be used again.
    outputs: Vec<ApplyOutput>,
    // The slot from which nothing is applied, because its entry panics. It is never skipped: its first commands may be
    // acknowledged, and a skipped `Resolve` would lose one side of a transfer.
    pub(super) quarantine: Option<Slot>,
    // The slot of the entry that is being applied. `None` between two steps, unless one has panicked.
    pub(super) applying: Option<Slot>,
}

impl Executor {
    pub(super) fn new(ledger: Ledger) -> Executor {
        Executor {
            ledger,
            backlog: VecDeque::new(),
            refill_at: 0,
            finished_tasks: 0,
            serving: None,
            last_report: None,
            large_end: Slot(0),
            epoch: Epoch(1),
            closings: BTreeMap::new(),
            leadership: None,
            outputs: Vec::new(),
            quarantine: None,
            applying: None,
        }
    }

    /// Counts a finished storage task.
    pub(super) fn on_task_done(&mut self) {
        // Tasks that repair a hole are no progress of the entry: a leader that waits too long must step down.
        self.finished_tasks += u64::from(self.ledger.files().awaited_file().is_none());
        self.ledger.collect_finished();
    }

    /// The position after the entries that are applied, being applied, or in the backlog.
    pub(super) fn end(&self) -> Slot {
        // The current entry is no longer in the backlog.
        self.ledger.applied().plus(usize::from(self.ledger.is_busy()) + self.backlog.len())
    }

    /// Repeats the next progress report, because a new candidate or leader has not received any.
    pub(super) fn reset_report(&mut self) {
        self.last_report = None;
    }

    fn is_quarantined(&self) -> bool {
        self.quarantine.is_some_and(|slot| self.ledger.applied() >= slot)
    }

    /// Whether more can be applied now. Not while the entry waits for the disk, or the next one is not in memory.
    fn has_more(&self, acceptor: &Acceptor) -> bool {
        let ledger = &self.ledger;
        let log = acceptor.log();
        if ledger.view().awaits_disk() {
            return false; // It continues once history was flushed or read.
        }
        let ready = ledger.is_busy() || !self.backlog.is_empty();
        !self.is_quarantined() && (ready || (ledger.applied() < log.chosen() && log.get(ledger.applied()).is_some()))
    }

    /// Has another thread decode the entries that are applied next, even before they are chosen.
    fn decode_ahead(&mut self, acceptor: &Acceptor, parts: usize, effects: &mut Effects) {
        if self.quarantine.is_some() {
            return;
        }
        let backlog = &self.backlog;
        let first = self.ledger.applied().plus(usize::from(self.ledger.is_busy()));
        let entry_at = |slot: Slot| backlog.get(slot.distance_from(first)).or_else(|| acceptor.log().get(slot));
        run_tasks(|| decode_ahead(&mut self.ledger, parts * DECODED_FROM, entry_at), effects);
    }

    /// Frees the entries that are no longer needed in memory. A serving leader keeps those that it has yet to apply,
    /// which are few. At a hole it might have to skip them for a peer's snapshot, and its roles would miss their
    /// outputs.
    fn trim(&self, acceptor: &mut Acceptor) {
        let is_leading = self.serving == Some(acceptor.promise());
        acceptor.trim_before(if is_leading { self.ledger.applied() } else { acceptor.written() });
    }

    /// Whether the last slice has ended a move to this group without the shard.
    fn has_dropped_copy(&self, group: GroupId) -> bool {
        let is_elsewhere =
            |shard| self.ledger.view().map().ownership(shard).is_some_and(|ownership| ownership.owner != group);
        let is_dropped = |output: &ApplyOutput| match output {
            ApplyOutput::Txn(TxnOutput::Move(MoveOutput::Ended(id))) => is_elsewhere(id.shard),
            _ => false,
        };
        self.outputs.iter().any(is_dropped)
    }

    /// Tells the roles of this node to serve, because the first entry of its ballot is applied.
    fn send_serve(&self, ballot: Ballot, group: GroupId, effects: &mut Effects) {
        let serve = Serve {
            ballot,
            time: self.ledger.time(),
            date: self.ledger.date(),
            format_version: self.ledger.format_version(),
            counter: self.ledger.view().age_counter(),
            map: self.ledger.view().map().clone(),
            coordinated: Vec::new(),
            in_doubt: Vec::new(),
            bundles: Vec::new(),
            bundle_ends: Vec::new(),
            departures: Vec::new(),
        };
        effects.send_local(RoleKind::Leader, LocalMessage::Serve(serve.clone()));

        // Each role also gets the records that it must take over from the previous leader.
        let coordinated = self.ledger.view().coordinated();
        let bundles = self.ledger.bundles().prepared(group, true);
        let bundle_ends = self.ledger.bundles().ends();
        let coordinated = Serve { coordinated, bundles, bundle_ends, ..serve.clone() };
        effects.send_local(RoleKind::Coordinator, LocalMessage::Serve(coordinated));

        let in_doubt = self.ledger.view().in_doubt();
        let bundles = self.ledger.bundles().prepared(group, false);
        let in_doubt = Serve { in_doubt, bundles, ..serve.clone() };
        effects.send_local(RoleKind::Participant, LocalMessage::Serve(in_doubt));

        self.send_catalog(Vec::new(), effects);
        effects.send_local(RoleKind::Placer, LocalMessage::Serve(serve.clone()));
        let departures = Serve { departures: self.ledger.view().departures(), ..serve };
        effects.send_local(RoleKind::Mover, LocalMessage::Serve(departures));
    }

    fn send_catalog(&self, results: Vec<(u64, CatalogResult)>, effects: &mut Effects) {
        let applied = CatalogApplied { catalog: self.ledger.catalog().clone(), date: self.ledger.date(), results };
        effects.send_local(RoleKind::Placer, LocalMessage::Catalog(applied));
    }

    /// Tells the coordinator and the mover if the group has got or lost a shard or accounts, whether this node leads or
    /// not.
    fn send_owners(&mut self, effects: &mut Effects) {
        let map = self.ledger.view().map();
        if std::mem::replace(&mut self.epoch, map.epoch) != map.epoch {
            let lists: Vec<_> = self.ledger.locations().moved_account_lists(ShardId(0)).collect();
            if !lists.is_empty() {
                effects.send_local(RoleKind::Coordinator, LocalMessage::Guests(lists));
            }
            for role in [RoleKind::Coordinator, RoleKind::Mover] {
                effects.send_local(role, LocalMessage::Owners(map.moved()));
            }
        }
    }

    /// Tells a serving mover if a closing was accepted or recorded, or its request has moved.
    fn send_closings(&mut self, effects: &mut Effects) {
        let timeline = self.ledger.timeline();
        if self.serving.is_some() && self.closings != *timeline.closing_dates() {
            self.closings.clone_from(timeline.closing_dates());
            let closings = timeline.closings().into_iter().map(|request| timeline.with_earlier_closing(request));
            effects.send_local(RoleKind::Mover, LocalMessage::Closings(closings.collect()));
        }
    }

    /// Reports the progress: a candidate waits for chosen entries to be applied, and a leader must know about expiry
    /// times and lag.
    fn report_progress(&mut self, acceptor: &Acceptor, cx: &mut Context<'_>) {
        let promise = acceptor.promise();
        let chosen = acceptor.log().chosen();
        if Some(promise.replica) != cx.common.me {
            return;
        }
        let backlog = chosen.distance_from(self.ledger.applied());
        let erasure = planted!(Bug::IdleGroupKeepsValues => None, else next_erasure(self.ledger.view()));
        let applied = ApplyProgress {
            applied: self.ledger.applied(),
            chosen,
            leader: self.ledger.view().leader(),
            time: self.ledger.time(),
            expiry: self.ledger.view().next_expiry(),
            due: self.ledger.view().next_due().into_iter().chain(erasure).min(),
            lags: backlog > LAG_SLOTS || backlog.saturating_mul(self.ledger.recent_cost()) > LAG_STEPS,
            awaits: self.ledger.is_reading().then_some(self.finished_tasks),
        };

        // Report only if a field has changed that matters in the leader role's phase. A former leader that campaigns
        // again may still serve its old ballot, so it is the promise that tells the two phases apart.
        let relevant = if self.serving == Some(promise) {
            let large = applied.applied.min(self.large_end);
            ApplyProgress { applied: large, chosen: Slot(0), time: LogTime(0), leader: Ballot::default(), ..applied }
        } else {
            ApplyProgress { time: LogTime(0), expiry: None, due: None, lags: false, ..applied }
        };
        if self.last_report.replace(relevant) != Some(relevant) {
            cx.effects.send_local(RoleKind::Leader, LocalMessage::Applied(applied));
        }
    }

    /// Passes outputs to the roles that need them. Followers have no outputs.
    fn route(&mut self, reads: &mut Reads, cx: &mut Context<'_>) {
        if self.serving.is_none() {
            self.outputs.clear();
        }
        if self.outputs.is_empty() {
            return;
        }
        let mut answers: Vec<ClientOutput> = Vec::new();
        let mut coordinator: Vec<TxnOutput> = Vec::new();
        let mut participant: Vec<TxnOutput> = Vec::new();
        let mut mover: Vec<TxnOutput> = Vec::new();
        let applied = self.ledger.applied();
        let mut placer = Vec::new();
        for output in self.outputs.drain(..) {
            match output {
                ApplyOutput::Client(answer) => answers.push(answer),
                ApplyOutput::Txn(event) => match &event {
                    TxnOutput::Voted { attempt, .. } | TxnOutput::Queued { attempt, .. }
                        if attempt.home != cx.common.config.group =>
                    {
                        participant.push(event);
                    }
                    TxnOutput::BundleVoted(BundleVote { id, .. }) | TxnOutput::BundleEnded(BundleEnd { id, .. })
                        if id.home != cx.common.config.group =>
                    {
                        participant.push(event);
                    }
                    TxnOutput::Resolved { .. } => participant.push(event),
                    TxnOutput::Move(_) => mover.push(event),
                    _ => coordinator.push(event),
                },
                ApplyOutput::Read(account, value) => reads.on_output(account, value, applied, cx),
                ApplyOutput::ReadExpired(account) => reads.on_expired(account, cx),
                ApplyOutput::Catalog(number, result) => placer.push((number, result)),
            }
        }

        if !placer.is_empty() {
            self.send_catalog(placer, cx.effects);
        }
        if !answers.is_empty() {
            cx.effects.send_local(RoleKind::Leader, LocalMessage::Answers(answers));
        }
        let roles =
            [(RoleKind::Coordinator, coordinator), (RoleKind::Participant, participant), (RoleKind::Mover, mover)];
        for (role, events) in roles {
            if !events.is_empty() {
                cx.effects.send_local(role, LocalMessage::Events(events));
            }
        }
    }
}

impl Replica {
    /// Applies one slice and distributes its outputs. The order of the calls matters.
    pub(super) fn on_turn(&mut self, effects: &mut Effects) {
        // Clients refused in earlier turns have waited longest.
        self.common.answers.on_turn(effects);
        if self.common.is_witness() {
            return self.acceptor.trim();
        }

        // Install a fetched state before anything else uses the old one.
        self.install(effects);
        // The members are in the snapshot from which this replica starts.
        if self.executor.ledger.view().members() != self.common.membership.known() {
            self.on_state(effects);
        }
        // Now the acknowledgements only include members of the group.
        self.peers.notify_leader(effects);

        self.apply(effects);
        // After the slice: if it has reached a hole or the end of a fetched part, nothing else would cause the next
        // turn.
        super::restore::request_next(self, effects);
        self.executor.decode_ahead(&self.acceptor, self.common.config.parts, effects);
        self.report.advance(&self.executor.ledger, &mut self.acceptor, &mut self.common.with(effects));
        if self.executor.serving.is_some() && self.common.leader_node() == Some(self.common.config.node) {
            self.peers.neighbours.report(
                &self.executor.ledger,
                self.peers.claims.get(),
                &mut self.common.with(effects),
            );
        }
        if self.executor.has_dropped_copy(self.common.config.group) {
            self.snapshots.on_move_ended(&self.common);
            self.snapshots.gc.skip_cooldown();
        }

        // Before the outputs, so that a client that gets `Moved` usually finds the new owner in this node's map.
        self.executor.send_owners(effects);
        self.executor.send_closings(effects);
        // Respond to reads that went through the log first, before others see a later value.
        self.executor.route(&mut self.reads, &mut self.common.with(effects));
        // Applying may have produced rows to flush, or require pages to be read.
        run_tasks(|| self.executor.ledger.next_task(), effects);

        // Reads and snapshots use the newest state between two entries.
        self.reads.serve(&self.executor.ledger, &mut self.common.with(effects));
        let announced = self.peers.neighbours.announced();
        self.reads.cuts.serve(&mut self.executor.ledger, announced, &mut self.common.with(effects));
        let is_restoring = self.is_restoring();
        if !is_restoring {
            self.snapshots.collect_garbage(&mut self.executor.ledger, &mut self.common.with(effects));
        }
        self.take_snapshot(effects);
        self.local_reads.serve(&self.executor.ledger, is_restoring, &mut self.common.with(effects));
        self.local_reads.streams.serve(&self.executor.ledger, &mut self.common.with(effects));
        self.local_reads.reports.serve(&self.executor.ledger, &mut self.common.with(effects));
        self.common.throttle.settle(self.common.now);

        self.scans.advance(&mut self.executor.ledger, self.common.config.parts, effects);
        // After the outputs, so that the mover knows of a freeze before it gets the seal.
        self.exports.advance(&mut self.executor.ledger, &mut self.common.with(effects));
        // After all readers, which may have met holes.
        super::row_repair::advance(self, effects);
        self.executor.trim(&mut self.acceptor);

        // Report the progress last, so that it includes everything above.
        self.executor.report_progress(&self.acceptor, &mut self.common.with(effects));
        if self.executor.has_more(&self.acceptor) {
            effects.push(Effect::Continue);
        }
    }

    /// Applies a slice of the chosen entries.
    fn apply(&mut self, effects: &mut Effects) {
        let mut budget = if self.executor.ledger.flush_lags() { 0 } else { SLICE };
        // Reads are served between two entries. So the slice ends with a long entry, or a backlog of those would starve
        // them.
        let is_resumed = self.executor.ledger.is_busy();
        while budget > 0 && !self.executor.is_quarantined() {
            self.executor.applying = Some(self.executor.ledger.applied());
            if !self.executor.ledger.is_busy() && !self.begin_next() {
                break;
            }
            let ledger = &mut self.executor.ledger;
            let rows_before = replay_cost::of_rows(ledger);
            let done = ledger.apply(budget, &mut self.executor.outputs);
            self.snapshots.replay.on_slice(ledger, rows_before);
            // Each entry costs at least one operation, so that many small ones end the slice, too.
            budget = if done && !is_resumed { budget.saturating_sub(ledger.last_work().max(1)) } else { 0 };
            if done {
                planted!(
                    Bug::ApplyFollowsBuild => if self.common.config.supported_format > ledger.format_version() {
                        drachma_ledger::end_entry_differently(ledger);
                    },
                    else {}
                );
                if ledger.applied() == Slot(1) {
                    self.transfer.on_bootstrapped(ledger.format_version());
                }
                self.on_state(effects);
                self.scans.begin(&mut self.executor.ledger);
                self.exports.begin_rounds(&mut self.executor.ledger);
            }
        }
        self.executor.applying = None;

        // Read ahead, so that the disk works while the backlog is applied. Without a request here, nothing would cause
        // the next turn when a slice ends with the backlog.
        let next = self.executor.end();
        let in_memory = self.acceptor.log().start();
        let is_low = self.executor.backlog.len() <= self.executor.refill_at;
        if next < in_memory && is_low && !self.is_restoring() && !self.executor.is_quarantined() {
            self.learner.fetch_to_apply(next, in_memory, effects);
        }
    }

    /// Begins the next chosen entry if it is in memory.
    fn begin_next(&mut self) -> bool {
        let executor = &mut self.executor;
        let log = self.acceptor.log();
        let slot = executor.ledger.applied();
        if slot >= log.chosen() {
            return false;
        }
        let read_back = executor.backlog.pop_front();
        if let Some(entry) = read_back.as_ref().or_else(|| log.get(slot)) {
            executor.ledger.begin(slot, entry.clone());
            self.snapshots.on_entry(entry.len());
            if entry.len() >= LARGE_ENTRY {
                executor.large_end = slot.next();
            }
            return true;
        }
        false
    }

    /// Checks whether the applied state makes this node the serving leader, or another one.
    pub(super) fn on_state(&mut self, effects: &mut Effects) {
        let ledger = &self.executor.ledger;
        let lineage = ledger.lineage();
        if std::mem::replace(&mut self.executor.leadership, lineage.last()) != lineage.last() {
            effects.send_local(RoleKind::Leader, LocalMessage::Lineage(lineage.clone()));
        }

        if !self.is_restoring()
            && ledger.view().members() != self.common.membership.known()
            && let Some(members) = ledger.view().members().cloned()
        {
            self.peers.retain_members(&members);
            self.common.set_members(members.clone());
            self.report.on_members(&members, ledger.applied(), &mut self.acceptor, &mut self.common.with(effects));
            let applied_members = MembersApplied { members, leader: ledger.view().leader(), applied: ledger.applied() };
            effects.send_local(RoleKind::Leader, LocalMessage::Members(applied_members));
        }

        let leader = ledger.view().leader();
        if self.executor.serving == Some(leader) {
            return;
        }
        // Serve only a ballot of this process that is still the promised one. Replaying the log after a restart also
        // applies this node's earlier first entries, and those leaderships are over.
        let is_own = Some(leader.replica) == self.common.me && self.acceptor.is_from_this_process(leader);
        if is_own && leader == self.acceptor.promise() {
            // Outputs from before this ballot's first entry: no client of this node waits for them.
            self.executor.outputs.clear();
            self.executor.serving = Some(leader);
            self.executor.closings =
                planted!(Bug::ClosingNotResumed => ledger.timeline().closing_dates().clone(), else BTreeMap::new());
            self.peers.neighbours.report_soon();
            self.executor.reset_report(); // The new leader has not received any report.
            self.executor.send_serve(leader, self.common.config.group, effects);
            // The leader role adds the other disks when it has heard of them.
            effects.send_local(RoleKind::Mover, LocalMessage::Room(self.common.space.disk.available()));
        } else if self.executor.serving.take().is_some() {
            self.reads.refuse(&mut self.common.with(effects));
            self.exports.release_all(effects);
        }
    }
}

/// Hands out all pending tasks on a history.
pub(super) fn run_tasks(next: impl FnMut() -> Option<StorageTask>, effects: &mut Effects) {
    for task in std::iter::from_fn(next) {
        match task.priority() {
            TaskPriority::Urgent => effects.trace(Event::Prefetch, String::new),
            TaskPriority::Normal => effects.trace(Event::Flush, String::new),
            TaskPriority::Background => effects.trace(Event::Compact, String::new),
            TaskPriority::Scan => effects.trace(Event::Scan, String::new),
            TaskPriority::Decode => {} // Two for most entries would drown the other events.
        }
        effects.push(Effect::RunTask(task));
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::NodeId;
    use drachma_protocol::log::record::RecoveredLog;
    use drachma_protocol::message::address::Address;
    use drachma_protocol::message::command::CommandKind;
    use drachma_protocol::time::Time;

    use super::*;
    use crate::paxos::testing::{client_entry, lone_config, lone_replica};
    use crate::role::{Input, Role};

    #[test]
    fn a_large_entry_is_decoded_before_it_is_chosen_unless_the_replica_is_quarantined() {
        let entry = |bytes: usize| Bytes::from(client_entry(CommandKind::TransactionsAtOnce, 1, vec![0; bytes]));
        for (quarantine, tasks) in [(None, 1), (Some(Slot(1)), 0)] {
            let tail = vec![entry(1), entry(lone_config().parts * DECODED_FROM)];
            let mut replica = lone_replica(RecoveredLog { tail, ..RecoveredLog::default() });
            let mut effects = Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica });
            for input in [Input::Quarantine(quarantine), Input::Turn, Input::Turn] {
                replica.step(Time(0), input, &mut effects);
            }
            let decodes =
                |effect: &Effect| matches!(effect, Effect::RunTask(task) if task.priority() == TaskPriority::Decode);
            assert_eq!(std::iter::from_fn(|| effects.pop()).filter(decodes).count(), tasks);
        }
    }
}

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
use drachma_ledger::Ledger;
use drachma_ledger::output::{ApplyOutput, ClientOutput, TxnOutput};
use drachma_protocol::ids::{Ballot, Epoch, GroupId, ShardId, Slot};
use drachma_protocol::log::lineage::Leadership;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::command::BundleEnd;
use drachma_protocol::message::txn::BundleVote;
use drachma_protocol::placement::catalog::CatalogResult;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, LogTime};

use super::acceptor::Acceptor;
use super::common::{Context, ReplicaConfig, run_tasks};
use crate::role::local::{ApplyProgress, CatalogApplied, LARGE_ENTRY, Serve};
use crate::role::{Effects, LocalMessage};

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
    ledger: Ledger,
    // Entries that were read back from the disk and are applied next.
    backlog: VecDeque<Bytes>,
    // The length of the backlog at which the next entries are requested: half of the last part.
    refill_at: usize,
    // The last entry that the local log could not provide.
    missing: Option<Slot>,
    is_witness: bool,
    // The number of storage tasks finished so far.
    finished_tasks: u64,
    // This node's ballot, if its first entry was the last leader's entry applied. Outputs then go to this node's roles.
    serving: Option<Ballot>,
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
    quarantine: Option<Slot>,
    // The slot of the entry that is being applied. `None` between two steps, unless one has panicked.
    applying: Option<Slot>,
}

/// What is left of one turn's share of applying.
pub(super) struct Slice {
    budget: usize,
    // Whether it has begun within an entry.
    is_resumed: bool,
}

/// A change in whether this node's roles serve clients.
pub(super) enum Serving {
    Began,
    Ended,
}

impl Executor {
    pub(super) fn new(ledger: Ledger, config: &ReplicaConfig) -> Executor {
        Executor {
            ledger,
            backlog: VecDeque::new(),
            refill_at: 0,
            missing: None,
            is_witness: config.incarnation.is_witness(),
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

    pub(super) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// For work that leaves the replicated state as it is, such as scans and the upkeep of files.
    pub(super) fn ledger_mut(&mut self) -> &mut Ledger {
        &mut self.ledger
    }

    /// The ballot of the last leader whose first entry is applied.
    pub(super) fn last_leader(&self) -> Ballot {
        self.ledger.view().leader()
    }

    pub(super) fn serving(&self) -> Option<Ballot> {
        self.serving
    }

    /// Whether this node serves under the ballot that it has promised last.
    pub(super) fn is_leading(&self, acceptor: &Acceptor) -> bool {
        self.serving == Some(acceptor.promise())
    }

    #[cfg(test)]
    pub(super) fn pretend_to_serve(&mut self) {
        self.serving = Some(Ballot::default());
    }

    pub(super) fn quarantine(&self) -> Option<Slot> {
        self.quarantine
    }

    pub(super) fn set_quarantine(&mut self, slot: Option<Slot>) {
        self.quarantine = slot;
    }

    pub(super) fn applying(&self) -> Option<Slot> {
        self.applying
    }

    /// The outputs of this turn's slice, until they are routed.
    pub(super) fn outputs(&self) -> &[ApplyOutput] {
        &self.outputs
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

    pub(super) fn backlog(&self) -> &VecDeque<Bytes> {
        &self.backlog
    }

    /// Queues chosen entries that continue at [`Self::end`].
    pub(super) fn enqueue(&mut self, entries: Vec<Bytes>) {
        self.backlog.extend(entries);
    }

    /// Like [`Self::enqueue`], for entries from the local disk. More are wanted when half of them are applied.
    pub(super) fn refill(&mut self, entries: Vec<Bytes>) {
        self.refill_at = entries.len() / 2;
        self.enqueue(entries);
    }

    /// Whether to read the entries from [`Self::end`] on back from the disk, because they are not in memory.
    pub(super) fn wants_refill(&self, acceptor: &Acceptor) -> bool {
        let next = self.end();
        let is_low = next < acceptor.log().start() && self.backlog.len() <= self.refill_at;
        is_low && !self.is_restoring(acceptor) && !self.is_quarantined() && !self.is_missing(next)
    }

    /// Records that an entry must come from another replica.
    pub(super) fn set_missing(&mut self, slot: Slot) {
        self.missing = Some(slot);
    }

    pub(super) fn is_missing(&self, slot: Slot) -> bool {
        self.missing == Some(slot)
    }

    /// Whether the state ends before the local log begins.
    pub(super) fn lacks_state(&self, acceptor: &Acceptor) -> bool {
        self.ledger.applied() < acceptor.disk_start() && !self.is_witness
    }

    /// Whether the next entry to apply is not in the local log: the state ends before that begins, or at a hole.
    pub(super) fn is_restoring(&self, acceptor: &Acceptor) -> bool {
        self.lacks_state(acceptor) || self.is_missing(self.ledger.applied())
    }

    /// The first entry to fetch from other replicas: for the state while it is being restored, otherwise for the log.
    pub(super) fn first_wanted(&self, acceptor: &Acceptor) -> Slot {
        if self.is_restoring(acceptor) { self.end() } else { acceptor.log().chosen() }
    }

    /// Skips to the state of a snapshot. Afterwards `other` has the previous state.
    pub(super) fn swap_state(&mut self, other: &mut Ledger) {
        assert!(other.applied() > self.ledger.applied(), "a fetched state replaces an older one");
        std::mem::swap(&mut self.ledger, other);
        self.backlog.clear();
    }

    pub(super) fn begin_slice(&self) -> Slice {
        Slice { budget: if self.ledger.flush_lags() { 0 } else { SLICE }, is_resumed: self.ledger.is_busy() }
    }

    /// Prepares the next call of [`Self::apply`]. Returns the bytes of the entry that it has begun for that, 0 if it
    /// continues one, and `None` at the end of the slice.
    pub(super) fn next_entry(&mut self, slice: &Slice, acceptor: &Acceptor) -> Option<usize> {
        if slice.budget == 0 || self.is_quarantined() {
            self.applying = None;
            return None;
        }
        self.applying = Some(self.ledger.applied());
        let bytes = if self.ledger.is_busy() { Some(0) } else { self.begin_entry(acceptor) };
        if bytes.is_none() {
            self.applying = None;
        }
        bytes
    }

    /// Begins the next chosen entry if it is in memory, and returns its size in bytes.
    fn begin_entry(&mut self, acceptor: &Acceptor) -> Option<usize> {
        let slot = self.ledger.applied();
        if slot >= acceptor.log().chosen() {
            return None;
        }
        let entry = self.backlog.pop_front().or_else(|| acceptor.log().get(slot).cloned())?;
        let bytes = entry.len();
        self.ledger.begin(slot, entry);
        if bytes >= LARGE_ENTRY {
            self.large_end = slot.next();
        }
        Some(bytes)
    }

    /// Applies as much of the current entry as the slice allows. Returns whether the entry has ended.
    pub(super) fn apply(&mut self, slice: &mut Slice) -> bool {
        let is_done = self.ledger.apply(slice.budget, &mut self.outputs);
        // Each entry costs at least one operation, so that many small ones end the slice, too.
        let left = slice.budget.saturating_sub(self.ledger.last_work().max(1));
        // Reads are served between two entries. So the slice ends with a long entry, or a backlog of those would starve
        // them.
        slice.budget = if is_done && !slice.is_resumed { left } else { 0 };
        is_done
    }

    /// Tells the leader role if another leader's first entry was applied.
    pub(super) fn send_lineage(&mut self, effects: &mut Effects) {
        let lineage = self.ledger.lineage();
        if std::mem::replace(&mut self.leadership, lineage.last()) != lineage.last() {
            effects.send_local(RoleKind::Leader, LocalMessage::Lineage(lineage.clone()));
        }
    }

    /// Checks whether the applied state makes this node the serving leader, or another one.
    pub(super) fn update_serving(&mut self, acceptor: &Acceptor, cx: &mut Context<'_>) -> Option<Serving> {
        let leader = self.last_leader();
        if self.serving == Some(leader) {
            return None;
        }
        // Serve only a ballot of this process that is still the promised one. Replaying the log after a restart also
        // applies this node's earlier first entries, and those leaderships are over.
        let is_own = Some(leader.replica) == cx.common.me && acceptor.is_from_this_process(leader);
        if !is_own || leader != acceptor.promise() {
            return self.serving.take().map(|_| Serving::Ended);
        }
        // Outputs from before this ballot's first entry: no client of this node waits for them.
        self.outputs.clear();
        self.serving = Some(leader);
        self.closings =
            planted!(Bug::ClosingNotResumed => self.ledger.timeline().closing_dates().clone(), else BTreeMap::new());
        self.reset_report();
        self.send_serve(leader, cx.common.config.group, cx.effects);
        // The leader role adds the other disks when it has heard of them.
        cx.effects.send_local(RoleKind::Mover, LocalMessage::FreeSpace(cx.common.disk.available()));
        Some(Serving::Began)
    }

    /// Repeats the next progress report, because a new candidate or leader has not received any.
    pub(super) fn reset_report(&mut self) {
        self.last_report = None;
    }

    fn is_quarantined(&self) -> bool {
        self.quarantine.is_some_and(|slot| self.ledger.applied() >= slot)
    }

    /// Whether more can be applied now. Not while the entry waits for the disk, or the next one is not in memory.
    pub(super) fn has_more(&self, acceptor: &Acceptor) -> bool {
        let ledger = &self.ledger;
        let log = acceptor.log();
        if ledger.view().awaits_disk() {
            return false; // It continues once history was flushed or read.
        }
        let ready = ledger.is_busy() || !self.backlog.is_empty();
        !self.is_quarantined() && (ready || (ledger.applied() < log.chosen() && log.get(ledger.applied()).is_some()))
    }

    /// Has another thread decode the entries that are applied next, even before they are chosen.
    pub(super) fn decode_ahead(&mut self, acceptor: &Acceptor, parts: usize, effects: &mut Effects) {
        if self.quarantine.is_some() {
            return;
        }
        let backlog = &self.backlog;
        let first = self.ledger.applied().plus(usize::from(self.ledger.is_busy()));
        let entry_at = |slot: Slot| backlog.get(slot.distance_from(first)).or_else(|| acceptor.log().get(slot));
        run_tasks(|| self.ledger.decode_ahead(parts * DECODED_FROM, entry_at), effects);
    }

    /// Frees the entries that are no longer needed in memory. A serving leader keeps those that it has yet to apply,
    /// which are few. At a hole it might have to skip them for a peer's snapshot, and its roles would miss their
    /// outputs.
    pub(super) fn trim(&self, acceptor: &mut Acceptor) {
        acceptor.trim_before(if self.is_leading(acceptor) { self.ledger.applied() } else { acceptor.written() });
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
        let bundles = self.ledger.bundles().coordinated_by(group);
        let bundle_ends = self.ledger.bundles().ends();
        let coordinated = Serve { coordinated, bundles, bundle_ends, ..serve.clone() };
        effects.send_local(RoleKind::Coordinator, LocalMessage::Serve(coordinated));

        let in_doubt = self.ledger.view().in_doubt();
        let bundles = self.ledger.bundles().coordinated_elsewhere(group);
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

    /// Tells the other roles what the slice has changed in the placement and the periods.
    pub(super) fn send_changes(&mut self, effects: &mut Effects) {
        self.send_owners(effects);
        self.send_closings(effects);
    }

    /// Tells the coordinator and the mover if the group has got or lost a shard or accounts, whether this node leads or
    /// not.
    fn send_owners(&mut self, effects: &mut Effects) {
        let map = self.ledger.view().map();
        if std::mem::replace(&mut self.epoch, map.epoch) != map.epoch {
            let lists: Vec<_> = self.ledger.locations().moved_account_lists(ShardId(0)).collect();
            if !lists.is_empty() {
                effects.send_local(RoleKind::Coordinator, LocalMessage::MovedAccounts(lists));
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
    pub(super) fn report_progress(&mut self, acceptor: &Acceptor, cx: &mut Context<'_>) {
        let promise = acceptor.promise();
        let chosen = acceptor.log().chosen();
        if Some(promise.replica) != cx.common.me {
            return;
        }
        let backlog = chosen.distance_from(self.ledger.applied());
        let erasure = planted!(Bug::IdleGroupKeepsValues => None, else self.ledger.view().next_erasure());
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
    pub(super) fn route(&mut self, cx: &mut Context<'_>) {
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
                ApplyOutput::Read(..) | ApplyOutput::ReadExpired(_) => {} // The reads have seen these.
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

#[cfg(test)]
mod tests {
    use drachma_ledger::lsm::TaskPriority;
    use drachma_protocol::ids::NodeId;
    use drachma_protocol::log::record::RecoveredLog;
    use drachma_protocol::message::address::Address;
    use drachma_protocol::message::command::CommandKind;
    use drachma_protocol::time::Time;

    use super::*;
    use crate::paxos::testing::{client_entry, lone_config, lone_replica};
    use crate::role::{Effect, Input, Role};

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

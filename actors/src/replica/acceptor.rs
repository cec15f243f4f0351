//! The acceptor: stores the promise and the log, and responds to candidates and leaders.
//!
//! This is the acceptor of Sequence Paxos (Haridi, Kroll and Carbone, 2020). It has one accepted ballot for its whole
//! log, rather than one per slot.
//!
//! # Invariants
//!
//! - The promise never decreases, and entries are accepted only under exactly the promised ballot.
//! - Promises and acknowledgements are sent only when the records behind them are on disk.
//! - Chosen entries are never removed or replaced.
//! - After a start, nothing is accepted until a leader has synchronised the log.
//! - While the log is synchronised, it is a prefix of the leader's, its length is `reached`, and only this length is
//!   acknowledged.
//! - While the log may be truncated, every promise says so.
//! - The log on disk begins at or before the chosen length.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::paxos::horizon::BallotHorizon;
use crate::paxos::window::LogWindow;
use crate::paxos::{are_leaders_in_order, can_apply, reserved_round, split_into_parts};
use crate::role::{Effects, Event, LocalMessage};
use drachma_protocol::delay::DelayEstimate;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{Ballot, NodeId, Slot};
use drachma_protocol::log::lineage::LogStart;
use drachma_protocol::log::record::{AcceptRecord, LearnRecord, RecoveredLog, SynchroniseRecord, WalRecord};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::paxos::{
    Accept, Accepted, Commit, Heartbeat, Missing, Prepare, Promise, Refused, RollbackEvidence, Synchronise,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::common::Context;
use super::log_disk::LogDisk;

/// Minimum interval between identical requests to a leader. It grows with the time that the leader takes to respond.
const RETRY_FLOOR: Span = Span::from_millis(20);
/// The longest such interval, because writes may wait for this replica after a partition. On slower links, the leader
/// ignores requests for entries that are still on their way.
const RETRY_LIMIT: Span = Span::from_millis(1_000);
/// Maximum number of entries kept that arrive too early: the leader's window, plus some that are chosen already.
const EARLY_SLOTS: usize = 40;
/// The time in microseconds that a link of 2 Mbit/s needs for a byte. A promise is not repeated sooner than that link
/// would deliver its entries.
const SLOW_LINK_MICROS_PER_BYTE: u64 = 4;
/// Bytes of entries kept in memory for applying while catching up. Further entries are read back from the disk.
const KEEP_BYTES: usize = 4 * 1024 * 1024;

/// The promise and the log of a replica.
///
/// In some methods, `last_leader` is the ballot of the last leader whose first entry is applied.
#[derive(Clone, Debug)]
pub(super) struct Acceptor {
    promise: Ballot,
    // The token of the promise's record, until that is on disk.
    unwritten_promise: Option<PersistToken>,
    // Until when the entries that were last sent with this promise may be on their way.
    promise_in_flight_until: Time,
    horizon: BallotHorizon,
    accepted: Ballot,
    log: LogWindow,
    // The start of the log on disk. The snapshot of that slot has the state before it.
    disk_start: Slot,
    // The log of a full replica to which this witness has last skipped.
    skipped: LogStart,
    // The greatest length at which the log was accepted under its ballot. Learned entries do not count, because they
    // would hide that the disk is an old copy.
    reached: Slot,
    // Whether the whole log is accepted: it was synchronised since this process started, and learning has not changed
    // it since.
    synchronised: bool,
    tail: TailStatus,
    // The recovered promise. Own ballots up to it belong to an earlier process and are never continued.
    recovered: Ballot,
    disk: LogDisk,
    sync: Option<PartialSync>,
    last_request: Option<MissingRequest>,
    // The time from a request for missing entries until they arrive.
    resend_delay: DelayEstimate,
    // Entries that arrived too early, with their senders.
    early: BTreeMap<Slot, (NodeId, Accept)>,
}

/// What an acceptor does with a candidate's ballot.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Vote {
    Refused,
    Promised,
    PromisedBefore,
}

/// What is known about the end of the log. A synchronisation clears all of it, because a leader has every chosen entry.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TailStatus {
    pub(super) maybe_truncated: bool,
    pub(super) lost_tail: bool,
    // Whether this node's candidate has found a majority with `lost_tail`.
    pub(super) majority_lost_tail: bool,
}

/// A synchronisation whose parts are still arriving.
#[derive(Clone, Debug)]
struct PartialSync {
    ballot: Ballot,
    from: Slot,
    entries: Vec<Bytes>,
}

#[derive(Clone, Debug)]
struct MissingRequest {
    missing: Missing,
    at: Time,
    // Whether it was sent once, and has had no response, so that the next one can be timed.
    is_timed: bool,
}

impl Acceptor {
    pub(super) fn new(recovered: RecoveredLog) -> Acceptor {
        assert!(recovered.accepted <= recovered.promise, "logs are only accepted under promised ballots");
        let log = LogWindow::new(recovered.chosen, recovered.leader, recovered.tail).led_by(recovered.leadership);
        Acceptor {
            promise: recovered.promise,
            unwritten_promise: None,
            promise_in_flight_until: Time(0),
            horizon: BallotHorizon::default(),
            accepted: recovered.accepted,
            reached: recovered.reached,
            synchronised: false,
            tail: TailStatus {
                maybe_truncated: recovered.maybe_truncated,
                lost_tail: recovered.lost_tail,
                majority_lost_tail: false,
            },
            recovered: recovered.promise,
            disk: LogDisk::new(log.length(), log.chosen()),
            log,
            disk_start: recovered.start,
            skipped: recovered.skipped,
            sync: None,
            last_request: None,
            resend_delay: DelayEstimate::default(),
            early: BTreeMap::new(),
        }
    }

    pub(super) fn promise(&self) -> Ballot {
        self.promise
    }

    /// The ballot under which the log was last accepted.
    pub(super) fn accepted(&self) -> Ballot {
        self.accepted
    }

    pub(super) fn log(&self) -> &LogWindow {
        &self.log
    }

    /// The first slot of the log on disk. That of the [entries in memory](Self::log) may be earlier or later.
    pub(super) fn disk_start(&self) -> Slot {
        self.disk_start
    }

    pub(super) fn skipped(&self) -> LogStart {
        self.skipped
    }

    /// The length of the log on disk.
    pub(super) fn written(&self) -> Slot {
        self.disk.length()
    }

    /// The token of the last records, unless they are on disk.
    pub(super) fn last_unwritten(&self) -> Option<PersistToken> {
        self.disk.last_unwritten()
    }

    /// The chosen length on disk.
    pub(super) fn written_chosen(&self) -> Slot {
        self.disk.chosen()
    }

    pub(super) fn is_maybe_truncated(&self) -> bool {
        self.tail.maybe_truncated
    }

    pub(super) fn tail_status(&self) -> TailStatus {
        self.tail
    }

    /// A majority of the voters has lost the end of its log.
    pub(super) fn on_tails_lost(&mut self, effects: &mut Effects) {
        if !std::mem::replace(&mut self.tail.majority_lost_tail, true) {
            let detail = "a majority of the voters has lost the end of its log, so no leader is elected: keep all data directories";
            effects.notice(Event::ElectionFailed, detail.to_owned());
        }
    }

    /// Whether an own ballot belongs to this process, and not to an earlier one.
    pub(super) fn is_from_this_process(&self, ballot: Ballot) -> bool {
        planted!(Bug::BallotContinued => true, else ballot > self.recovered)
    }

    /// The highest ballot that this replica has promised, or that has led.
    fn highest_known(&self, last_leader: Ballot) -> Ballot {
        self.promise.max(last_leader)
    }

    /// Whether an election can plausibly have used this ballot.
    pub(super) fn is_plausible(&mut self, ballot: Ballot, last_leader: Ballot) -> bool {
        self.horizon.admits(ballot, self.highest_known(last_leader))
    }

    /// Whether no leader has compared the disk with what earlier processes had acknowledged.
    pub(super) fn is_unchecked(&self) -> bool {
        !self.synchronised && self.accepted <= self.recovered
    }

    /// Handles phase 1: promises a ballot, unless a higher one is known. [`Self::send_promise`] tells the candidate.
    pub(super) fn on_prepare(
        &mut self,
        node: NodeId,
        ballot: Ballot,
        last_leader: Ballot,
        cx: &mut Context<'_>,
    ) -> Vote {
        // A majority has promised the ballot of every leader whose first entry is applied. That binds new members, too.
        if ballot < self.highest_known(last_leader) {
            self.refuse(node, ballot, last_leader, cx);
            return Vote::Refused;
        }
        if ballot == self.promise {
            if node != cx.common.config.node {
                // The candidate is alive and still waits, so this node's leader role must not interrupt it.
                cx.effects.send_local(RoleKind::Leader, LocalMessage::Promised(ballot));
            }
            return Vote::PromisedBefore;
        }
        assert!(ballot > self.promise, "promises are not taken back");
        let may_ask_early = node == cx.common.config.node && self.may_ask_early(ballot);
        self.promise = ballot;
        self.promise_in_flight_until = Time(0);
        self.sync = None;
        planted!(Bug::PromiseNotWritten => (), else self.persist(vec![WalRecord::Promise(ballot)], cx.effects));
        self.unwritten_promise = self.disk.last_unwritten();
        cx.effects.send_local(RoleKind::Leader, LocalMessage::Promised(ballot));
        if may_ask_early {
            let prepare = Prepare {
                ballot,
                accepted: self.accepted,
                length: self.log.length(),
                chosen: self.log.chosen(),
                incarnation: cx.common.config.incarnation,
                request_number: 0,
            };
            cx.effects.send_local(RoleKind::Leader, LocalMessage::EarlyPrepare(prepare));
        }
        Vote::Promised
    }

    /// Whether other replicas may see this node's new ballot before it is on disk.
    ///
    /// The promise on disk must reserve its round. And a leader must have checked that the disk is no old copy, because
    /// the others would then wait for a candidate that cannot win. A hung disk makes them wait once: its next ballot is
    /// not reserved.
    fn may_ask_early(&self, ballot: Ballot) -> bool {
        let is_reserved = self.unwritten_promise.is_none() && reserved_round(self.promise) == Some(ballot.round);
        is_reserved && self.synchronised
    }

    /// Responds to a candidate whose ballot is promised, once the promise is on disk.
    pub(super) fn send_promise(
        &mut self,
        node: NodeId,
        prepare: &Prepare,
        evidence: &RollbackEvidence,
        cx: &mut Context<'_>,
    ) {
        assert_eq!(prepare.ballot, self.promise, "a promise is recorded before it is sent");
        let is_same_promise = |message: &PaxosMessage| match message {
            PaxosMessage::Promise(held) => held.get().ballot == prepare.ballot,
            _ => false,
        };
        if self.disk.gate.held().any(|(to, message)| to == node && is_same_promise(message)) {
            return; // A repeated request while the disk is slow: one response is enough, and may be large.
        }

        // The candidate can only adopt this log if it is better than its own, so other promises carry no entries.
        let length = self.log.length();
        let start = self.log.chosen().max(prepare.chosen);
        let better = (self.accepted, length) > (prepare.accepted, prepare.length);
        let entries =
            if better && start < length { self.log.entries_from(start, length, usize::MAX) } else { Vec::new() };
        if node != cx.common.config.node && !entries.is_empty() {
            if cx.common.now < self.promise_in_flight_until {
                return;
            }
            let bytes: usize = entries.iter().map(Bytes::len).sum();
            self.promise_in_flight_until = cx.common.now + Span(bytes as u64 * SLOW_LINK_MICROS_PER_BYTE);
        }
        let parts = split_into_parts(&entries);
        let count = parts.len();
        let mut at = start;
        for (index, entries) in parts.into_iter().enumerate() {
            let next = at.plus(entries.len());
            let promise = Promise {
                ballot: prepare.ballot,
                accepted: self.accepted,
                length,
                chosen: self.log.chosen(),
                start: at,
                entries,
                last: index + 1 == count,
                maybe_truncated: self.tail.maybe_truncated,
                lost_tail: self.tail.lost_tail,
                incarnation: cx.common.config.incarnation,
                clock: cx.common.clock(),
                reached: self.reached,
                request_number: prepare.request_number,
                process_nonce: cx.common.config.process_nonce(),
                recovered: self.recovered,
                evidence: Box::new(evidence.clone()),
            };
            self.disk.gate.hold(node, promise, PaxosMessage::Promise);
            at = next;
        }
        assert!(!better || at >= length, "a promise of a better log contains all its entries");
        self.disk.release(cx);
    }

    /// Whether this replica has promised exactly this ballot; if not, refuses it.
    ///
    /// Classical Paxos would also accept a higher ballot. Requiring a promise first makes a replica that was wiped
    /// under a running leader show its new incarnation before it acknowledges anything.
    pub(super) fn has_promised(&self, node: NodeId, ballot: Ballot, last_leader: Ballot, cx: &mut Context<'_>) -> bool {
        if ballot != self.promise {
            self.refuse(node, ballot, last_leader, cx);
        }
        ballot == self.promise
    }

    /// Refuses a candidate's or leader's ballot, because it is not the promised one.
    pub(super) fn refuse(&self, node: NodeId, ballot: Ballot, last_leader: Ballot, cx: &mut Context<'_>) {
        let promised = self.highest_known(last_leader);
        let incarnation = cx.common.config.incarnation;
        let accepted = self.accepted;
        // A crash undoes a promise that is not on disk, and the replica may then acknowledge more under a lower ballot.
        // A late refusal with its present position would make its disk look like an old copy.
        let is_final = !self.tail.maybe_truncated && self.unwritten_promise.is_none();
        let reached = is_final.then_some(self.reached);
        let refused = Refused { ballot, promised, incarnation, accepted, reached };
        cx.send_leader(node, PaxosMessage::Refused(refused));
    }

    /// Replaces the log from the chosen length on by the leader's.
    pub(super) fn on_synchronise(
        &mut self,
        node: NodeId,
        message: Synchronise,
        last_leader: Ballot,
        cx: &mut Context<'_>,
    ) {
        if !self.has_promised(node, message.ballot, last_leader, cx) {
            return;
        }
        // Entries of a later leader were learned since the promise, so this one can get nothing chosen any more.
        let last_leader = self.log.leader_before(self.log.chosen()).max(last_leader);
        if last_leader > message.ballot {
            return self.refuse(node, message.ballot, last_leader, cx);
        }
        let is_next_part = planted!(Bug::SynchronisedInParts => message.start > message.from, else false);
        if self.is_synchronised(message.ballot) && !is_next_part {
            self.acknowledge(node, cx); // A copy: the acknowledgement may have been lost.
            return;
        }
        // A synchronisation for an earlier process may be older than what that one accepted since, or meant for another
        // disk.
        let is_for_this_process = message.process_nonce == cx.common.config.process_nonce();
        if message.from > self.log.chosen() || !is_for_this_process {
            self.request_missing(node, message.ballot, cx);
            return;
        }
        if !are_well_formed(node, &message.entries, cx) {
            return;
        }

        let ballot = message.ballot;
        let leader_chosen = message.chosen;
        let Some(PartialSync { from, entries, .. }) = self.add_sync_part(message) else { return };
        let end = from.plus(entries.len());
        let chosen = self.log.chosen();
        if end < chosen {
            // Every leader's log begins with the chosen entries, so this sender is not a valid leader.
            cx.effects.notice(Event::IgnoreShortSync, format!("to {end} from {node}, but {chosen} are chosen"));
            return;
        }
        let entries: Vec<Bytes> = entries.into_iter().skip(chosen.distance_from(from)).collect();
        if !check_leader_order(node, &entries, last_leader, ballot, cx) {
            return;
        }

        // The old suffix can be dropped, because the leader has adopted whatever part of it may be chosen. One record
        // replaces it and sets the ballot, so a crash cannot leave a partial log under the new ballot, which would win
        // the next election without having all chosen entries.
        self.accepted = ballot;
        self.truncate(chosen);
        for entry in &entries {
            self.log.append(entry.clone());
        }
        self.reached = self.log.length();
        self.synchronised = true;
        self.tail = TailStatus::default();
        let record = SynchroniseRecord { ballot, from: chosen, entries, chosen };
        self.persist(vec![WalRecord::Synchronise(record)], cx.effects);
        self.on_missing_arrived(cx.common.now);
        self.acknowledge(node, cx);
        self.choose(leader_chosen);
    }

    /// Adds a part. Returns the whole synchronisation once the last part has arrived.
    fn add_sync_part(&mut self, part: Synchronise) -> Option<PartialSync> {
        if part.start == part.from {
            self.sync = Some(PartialSync { ballot: part.ballot, from: part.from, entries: Vec::new() });
        }
        let sync = self.sync.as_mut()?;
        let next = sync.from.plus(sync.entries.len());
        if (sync.ballot, sync.from, next) != (part.ballot, part.from, part.start) {
            self.sync = None; // A part was lost: the leader resends all of them on request.
            return None;
        }
        sync.entries.extend(part.entries);
        if !part.last {
            return planted!(Bug::SynchronisedInParts => Some(sync.clone()), else None);
        }
        self.sync.take()
    }

    /// Handles an entry. One that arrives too early is kept for a while, because the previous ones may only be delayed,
    /// and the leader should not have to resend all that follow.
    pub(super) fn on_accept(&mut self, node: NodeId, accept: Accept, last_leader: Ballot, cx: &mut Context<'_>) {
        let mut next = Some((node, accept));
        while let Some((node, accept)) = next.take() {
            self.accept(node, accept, last_leader, cx);
            let length = self.log.length();
            self.early.retain(|slot, (_, early)| *slot >= length && early.ballot == self.accepted);
            next = self.early.remove(&length);
        }
    }

    /// Accepts the next entry.
    fn accept(&mut self, node: NodeId, accept: Accept, last_leader: Ballot, cx: &mut Context<'_>) {
        if planted!(Bug::PromiseIgnored => false, else !self.has_promised(node, accept.ballot, last_leader, cx)) {
            return;
        }
        planted!(Bug::AcceptedUnsynchronised => self.synchronise_at_once(&accept), else ());

        // An entry may only extend a prefix of the leader's log, without a gap. Otherwise the acknowledged length would
        // vouch for entries that the leader has never proposed.
        if !self.is_synchronised(accept.ballot) || accept.slot > self.log.length() {
            self.request_missing(node, accept.ballot, cx);
            if self.is_synchronised(accept.ballot) && accept.slot < self.log.length().plus(EARLY_SLOTS) {
                self.early.insert(accept.slot, (node, accept));
            }
            return;
        }

        // An earlier slot is a duplicate: one ballot has only one entry per slot, so it is just acknowledged again.
        if accept.slot == self.log.length() {
            let entries = std::slice::from_ref(&accept.entry);
            let before = self.log.leader_before(accept.slot);
            if !are_well_formed(node, entries, cx)
                || !check_leader_order(node, entries, before.max(last_leader), accept.ballot, cx)
            {
                return;
            }
            let record = AcceptRecord { slot: accept.slot, chosen: self.log.chosen(), entry: accept.entry.clone() };
            self.log.append(accept.entry);
            self.reached = self.log.length();
            self.persist(vec![WalRecord::Accept(record)], cx.effects);
            self.on_missing_arrived(cx.common.now);
        }
        self.acknowledge(node, cx);
        self.choose(accept.chosen);
    }

    /// Updates the chosen length, if the log is synchronised under the same ballot. Any other log may have different
    /// entries in those slots, which must not be applied.
    pub(super) fn on_commit(&mut self, node: NodeId, commit: &Commit, last_leader: Ballot, cx: &mut Context<'_>) {
        if !self.has_promised(node, commit.ballot, last_leader, cx) {
            return;
        }
        if planted!(Bug::CommitAcrossBallots => true, else self.is_synchronised(commit.ballot)) {
            self.choose(commit.chosen);
        } else {
            self.request_missing(node, commit.ballot, cx);
        }
    }

    /// Makes up for lost messages, which the heartbeat of the promised leader reveals.
    pub(super) fn reconcile(&mut self, node: NodeId, heartbeat: &Heartbeat, cx: &mut Context<'_>) {
        let Heartbeat { ballot, length, chosen, ref acknowledged, .. } = *heartbeat;
        let synchronised = self.is_synchronised(ballot);
        let own = self.log.length();
        // The list omits replicas without any acknowledgement. Heartbeats for reads have no list.
        let is_known = acknowledged.iter().any(|known| Some(known.replica) == cx.common.me && known.length >= own);
        let is_unknown = !is_known && !acknowledged.is_empty();
        if synchronised && (chosen < own || is_unknown) {
            // The acknowledgement may have been lost, and no entry may follow that would cause another one.
            self.acknowledge(node, cx);
        }
        if (!synchronised || length > own) && !cx.common.is_out_of_space() {
            self.request_missing(node, ballot, cx);
        }
    }

    /// Whether this log is the leader's under `ballot`. A replica that has just started accepts nothing but a complete
    /// synchronisation, which restores what a truncated log has lost, and which the leader only sends
    /// after checking that the disk is not an old copy. The same applies after learning entries, because a replica only
    /// acknowledges what it has accepted.
    pub(super) fn is_synchronised(&self, ballot: Ballot) -> bool {
        self.accepted == ballot && self.synchronised
    }

    /// Tells the leader what this replica lacks, but not too often.
    pub(super) fn request_missing(&mut self, node: NodeId, ballot: Ballot, cx: &mut Context<'_>) {
        planted!(Bug::MissedNotAsked => return, else {});
        let synchronised = self.is_synchronised(ballot);
        let now = cx.common.now;
        let from = if synchronised { self.log.length() } else { self.log.chosen() };
        let missing = Missing { ballot, synchronised, from, process_nonce: cx.common.config.process_nonce() };
        let same = self.last_request.as_ref().filter(|last| last.missing == missing);
        if let Some(last) = same {
            if now.since(last.at) < self.resend_delay.timeout(RETRY_FLOOR).min(RETRY_LIMIT) {
                return;
            }
            self.resend_delay.back_off();
        }
        self.last_request = Some(MissingRequest { missing: missing.clone(), at: now, is_timed: same.is_none() });
        cx.send_leader(node, PaxosMessage::Missing(missing));
    }

    fn on_missing_arrived(&mut self, now: Time) {
        if let Some(request) = self.last_request.take().filter(|request| request.is_timed) {
            self.resend_delay.record(now.since(request.at));
        }
    }

    /// The leader has responded without entries, so nothing that is slow is on its way.
    pub(super) fn on_hint(&mut self) {
        self.resend_delay.end_backoff();
        if let Some(request) = &mut self.last_request {
            request.is_timed = false;
        }
    }

    /// A connection is back. Its loss explains the missing responses.
    pub(super) fn on_link_restored(&mut self) {
        self.resend_delay.end_backoff();
    }

    /// Acknowledges the length of the log, once it is on disk.
    fn acknowledge(&mut self, node: NodeId, cx: &mut Context<'_>) {
        assert!(self.synchronised, "only accepted entries are acknowledged");
        let process_nonce = cx.common.config.process_nonce();
        let accepted = Accepted { ballot: self.accepted, length: self.log.length(), process_nonce };
        self.disk.gate.hold(node, accepted, PaxosMessage::Accepted);
        self.disk.release(cx);
    }

    /// Updates the chosen length, limited to the length of this log.
    pub(super) fn choose(&mut self, chosen: Slot) {
        self.log.choose(chosen.min(self.log.length()));
    }

    /// Adds entries known to be chosen, and drops entries that contradict them.
    ///
    /// A contradiction shows that a higher ballot has replaced this log's suffix, so the dropped entries can never be
    /// chosen. Learning is not accepting: a log that it changes must be synchronised before it is acknowledged again.
    pub(super) fn learn(&mut self, entries: Vec<Bytes>, effects: &mut Effects) {
        assert!(!entries.is_empty(), "something is learned");
        let start = self.log.chosen();
        let length = self.log.length();
        for (index, entry) in entries.iter().enumerate() {
            let slot = start.plus(index);
            let contradicts = |own: &Bytes| own != entry;
            if planted!(Bug::LearnedWithoutCut => false, else self.log.get(slot).is_some_and(contradicts)) {
                self.truncate(slot);
                self.synchronised = false;
            }
            if slot == self.log.length() {
                self.log.append(entry.clone());
            }
            self.log.choose(slot.next());
        }
        self.synchronised &= self.log.length() == length;
        self.persist(vec![WalRecord::Learn(LearnRecord { start, entries })], effects);
        self.trim();
    }

    /// Skips to `slot`: everything before it is chosen and in a durable snapshot.
    pub(super) fn skip_to(&mut self, slot: Slot) {
        self.synchronised &= slot <= self.log.length();
        self.log.skip_to(slot);
    }

    /// Records that the log begins at a snapshot; for a witness, that the entries before are no longer needed.
    pub(super) fn begin_log_at(&mut self, slot: Slot, effects: &mut Effects) {
        assert!(slot >= self.disk_start, "snapshots are taken in ascending order");
        self.disk_start = slot;
        self.persist(vec![WalRecord::Snapshot(slot)], effects);
    }

    /// Records that a witness's log begins where that of a full replica does.
    pub(super) fn begin_log_like(&mut self, other: LogStart, effects: &mut Effects) {
        assert!(other.start > self.log.chosen(), "entries that are known to be chosen are not skipped");
        self.disk_start = other.start;
        self.skipped = other;
        self.skip_to(other.start);
        self.persist(vec![WalRecord::Skip(other), WalRecord::Snapshot(other.start)], effects);
    }

    /// Removes entries from `slot` on, none of which are chosen. Their copies on disk no longer count.
    fn truncate(&mut self, slot: Slot) {
        self.log.truncate(slot);
        self.disk.truncate(slot);
    }

    /// Frees entries that are on disk and applied; while catching up, also others.
    pub(super) fn trim(&mut self) {
        self.trim_before(self.disk.length());
    }

    /// Frees entries that are on disk, but keeps all from `slot` on.
    pub(super) fn trim_before(&mut self, slot: Slot) {
        self.log.trim(self.disk.length().min(slot), KEEP_BYTES);
    }

    pub(super) fn persist(&mut self, records: Vec<WalRecord>, effects: &mut Effects) {
        self.disk.persist(records, self.log.length(), effects);
    }

    /// Everything up to this token is on disk, so the messages that wait for it can be sent.
    pub(super) fn on_persisted(&mut self, token: PersistToken, cx: &mut Context<'_>) {
        self.unwritten_promise = self.unwritten_promise.filter(|unwritten| *unwritten > token);
        self.disk.on_persisted(token);
        self.disk.release(cx);
    }

    /// Asserts the invariants that hold between two inputs.
    pub(super) fn check(&self) {
        assert!(self.accepted <= self.promise, "nothing is accepted under a ballot that was not promised");
        assert!(self.recovered <= self.promise, "promises are not taken back");
        assert!(
            self.sync.as_ref().is_none_or(|sync| sync.ballot == self.promise),
            "only the promised leader synchronises"
        );
        assert!(self.disk.length() <= self.log.length(), "entries on disk that were cut off do not count");
        self.log.check();
        assert!(self.disk_start <= self.log.chosen(), "a snapshot contains only chosen entries");
        assert!(!self.synchronised || self.log.length() == self.reached, "a synchronised log is accepted completely");
    }
}

#[cfg(any(feature = "planted", debug_assertions))]
impl Acceptor {
    /// Treats an entry as if it were the whole log of its leader.
    fn synchronise_at_once(&mut self, accept: &Accept) {
        if !self.tail.maybe_truncated && accept.slot <= self.log.length() {
            self.promise = accept.ballot;
            self.accepted = accept.ballot;
            self.reached = self.log.length();
            self.synchronised = true;
        }
    }
}

/// Whether a peer's entries can be applied. Invalid ones must not get into the log: if they were chosen, no replica
/// could ever continue. Entries from this node's own leader are valid.
pub(super) fn are_well_formed(node: NodeId, entries: &[Bytes], cx: &mut Context<'_>) -> bool {
    node == cx.common.config.node || can_apply(node, entries, cx.common.config.supported_format, cx.effects)
}

/// Whether entries can be applied after those of the leader `after`: leaders' first entries must have ascending
/// ballots, up to `until`.
pub(super) fn check_leader_order(
    node: NodeId,
    entries: &[Bytes],
    after: Ballot,
    until: Ballot,
    cx: &mut Context<'_>,
) -> bool {
    let is_ordered = node == cx.common.config.node || are_leaders_in_order(entries, after, until);
    if !is_ordered {
        let detail = format!("{node} sends a leader's first entry that does not follow {after}");
        cx.effects.notice(Event::IgnoreMalformed, detail);
    }
    is_ordered
}

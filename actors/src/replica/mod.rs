//! The replica: accepts and learns the entries of a group's log, and applies them to its state machine.
//!
//! - **The log.** [`acceptor`] responds to candidates and leaders, once [`log_disk`] has persisted the log. [`learner`]
//!   exchanges chosen entries with other replicas. A [`witness`] has only these parts.
//! - **The state.** [`executor`] runs the ledger in slices. [`snapshots`] bounds the log by its size and its
//!   [`replay_cost`], [`snapshot_transfer`] writes and fetches snapshots, and [`report`] announces the members. An empty replica's [`file_copier`] gets the history
//!   from a peer's [`file_lender`].
//! - **Reads.** [`reads`] serves those that the leader has confirmed, [`cuts`] those that wait for its watermark, and
//!   [`local_reads`] those at other consistency levels. [`streams`] serves the change stream, [`report_pages`] reports,
//!   and [`operator`] the command line. [`scans`] computes totals.
//! - **Moves.** [`exports`] reads shards that move away, [`gc`] frees their space, and [`space`] keeps copies from
//!   filling the disk.
//! - **Repair.** [`restore`] rebuilds a lost state, [`row_repair`] fills holes in the history, and [`holes`] those in
//!   the log.
//! - **Lost writes.** [`neighbours`] watches the other groups, and [`reminders`] and [`claims`] reveal a rollback.

mod acceptor;
mod claims;
mod common;
mod cuts;
mod executor;
mod exports;
mod file_copier;
mod file_lender;
mod gc;
#[cfg(test)]
mod hole_tests;
mod holes;
mod learner;
mod local_reads;
mod log_disk;
mod neighbours;
mod operator;
mod peer_memory;
#[cfg(any(feature = "planted", debug_assertions))]
mod planted;
mod reads;
mod reminders;
mod replay_cost;
mod report;
mod report_pages;
mod restore;
mod row_repair;
mod scans;
#[cfg(test)]
mod share_tests;
mod snapshot_transfer;
mod snapshots;
mod space;
mod streams;
mod throttle;
mod witness;

use drachma_ledger::{Genesis, Ledger};
use drachma_protocol::ids::{Ballot, GroupId, Incarnation, NodeId, Origin, Slot};
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, CancelCall, OutcomeDone, RefusalReason, Request, Response};
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::message::paxos::{ChosenEntries, Heartbeat, HeartbeatAck, Prepare, RollbackEvidence};
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::model::Grant;
use drachma_protocol::planted::planted;
use drachma_protocol::time::Time;

use crate::role::local::{HeartbeatSeen, PendingRead};
use crate::role::{Effects, Event, Input, LastState, LocalMessage, Message, Role};
use acceptor::Acceptor;
use common::Common;
use executor::Executor;
use exports::Exports;
use learner::Learner;
use local_reads::LocalReads;
use peer_memory::PeerState;
use reads::Reads;
use report::MembersReport;
use scans::TotalsScans;
use snapshot_transfer::SnapshotTransfers;
use snapshots::OwnSnapshots;

/// Configuration of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// The node on which it runs.
    pub node: NodeId,
    /// Its group.
    pub group: GroupId,
    /// The nodes of the group's first members, in the order of their replica ids.
    pub founders: Vec<NodeId>,
    /// Whether the creation of the cluster has [fixed their replicas](crate::bootstrap::first_members).
    pub has_fixed_founders: bool,
    /// The id of the group's replica on this node.
    pub incarnation: Incarnation,
    /// The initial state of the group.
    pub genesis: Genesis,
    /// A snapshot is taken after about this many bytes of applied entries.
    pub snapshot_every: u64,
    /// The number of parts of the ledger's large tables, a power of two.
    pub parts: usize,
    /// The highest [format version](drachma_protocol::format) that the node knows.
    pub supported_format: u8,
    /// Seeds the ledger's hash tables, and identifies this process of the replica. Must differ at each start.
    pub seed: u64,
}

/// A replica of a group.
///
/// Invariant: applied length <= chosen length <= length of the log.
#[derive(Clone, Debug)]
pub struct Replica {
    common: Common,
    acceptor: Acceptor,
    peers: PeerState,
    learner: Learner,
    executor: Executor,
    scans: TotalsScans,
    snapshots: OwnSnapshots,
    transfer: SnapshotTransfers,
    reads: Reads,
    local_reads: LocalReads,
    exports: Exports,
    report: MembersReport,
}

impl Replica {
    /// Creates a replica from its recovered log, without a snapshot. If the log begins at one, that snapshot is lost,
    /// and the replica fetches the state from others.
    pub fn new(config: ReplicaConfig, recovered: RecoveredLog) -> Replica {
        let ledger = Ledger::with_parts(config.seed, &config.genesis, config.parts);
        Replica::with_ledger(config, recovered, ledger)
    }

    /// As [`Replica::new`], with the state from the snapshot at which the log begins.
    ///
    /// # Panics
    /// If the state is newer than the log.
    pub fn with_ledger(config: ReplicaConfig, mut recovered: RecoveredLog, ledger: Ledger) -> Replica {
        assert!(ledger.applied() <= recovered.start, "the log continues where the state ends");
        let mut snapshots = OwnSnapshots::starting_at(recovered.start, recovered.skipped);
        snapshots.replay = replay_cost::ReplayCost::after_snapshot(&ledger);
        Replica {
            common: Common::new(config),
            peers: PeerState::new(&mut recovered),
            learner: Learner::new(std::mem::take(&mut recovered.damage)),
            transfer: SnapshotTransfers::new(&ledger),
            executor: Executor::new(ledger),
            scans: TotalsScans::default(),
            snapshots,
            reads: Reads::default(),
            local_reads: LocalReads::default(),
            exports: Exports::default(),
            report: MembersReport::default(),
            acceptor: Acceptor::new(recovered),
        }
    }

    /// The state machine, for checkers.
    pub fn ledger(&self) -> &Ledger {
        &self.executor.ledger
    }

    /// See [`Ledger::corrupt_balance`].
    pub fn corrupt(&mut self) {
        self.executor.ledger.corrupt_balance();
    }

    /// Whether its promise counts towards a majority: as far as it knows, its log is not truncated, and it is a voter.
    /// For checkers.
    pub fn may_vote(&self) -> bool {
        !self.acceptor.is_maybe_truncated() && (self.common.me.is_some() || self.common.is_witness())
    }

    /// The chosen length, for checkers.
    pub fn chosen(&self) -> Slot {
        self.acceptor.log().chosen()
    }

    /// The highest promise, for checkers.
    pub fn promise(&self) -> Ballot {
        self.acceptor.promise()
    }

    /// The ballot under which the log was last accepted, for checkers.
    pub fn accepted(&self) -> Ballot {
        self.acceptor.accepted()
    }

    /// The entry at `slot` if it is in memory, for checkers.
    pub fn entry(&self, slot: Slot) -> Option<&bytes::Bytes> {
        self.acceptor.log().get(slot)
    }

    fn on_paxos(&mut self, from: Address, message: PaxosMessage, effects: &mut Effects) {
        if from.group != self.common.config.group {
            effects.trace(Event::IgnoreNonMember, || format!("{} from {from:?}", message.kind()));
            return;
        }
        if self.report.format_version() > self.common.config.supported_format {
            // It could accept nothing, so it neither promises nor counts as alive. Its node reports that.
            return effects.trace(Event::IgnoreNewer, || format!("{} from {}", message.kind(), from.node));
        }
        if !self.is_plausible(from.node, &message, effects) || self.common.has_no_space_for(&message) {
            return;
        }
        let node = from.node;
        let last_leader = self.executor.ledger.view().leader();
        let is_witness = self.common.is_witness();
        let mut cx = self.common.with(effects);
        match message {
            PaxosMessage::Synchronise(sync) => self.acceptor.on_synchronise(node, sync, last_leader, &mut cx),
            PaxosMessage::Accept(accept) => self.acceptor.on_accept(node, accept, last_leader, &mut cx),
            PaxosMessage::Commit(commit) => self.acceptor.on_commit(node, &commit, last_leader, &mut cx),
            PaxosMessage::FetchSnapshot(fetch) if !is_witness => self.snapshots.on_fetch(node, &fetch, &mut cx),
            PaxosMessage::ReadIndexReply(reply) => self.local_reads.on_read_index_reply(&reply, &self.common),
            PaxosMessage::Prepare(prepare) => self.on_prepare(node, prepare, effects),
            PaxosMessage::Heartbeat(heartbeat) => self.on_heartbeat(node, heartbeat, effects),
            PaxosMessage::FetchChosen(fetch) => self.on_fetch_chosen(node, &fetch, effects),
            // A leader's hint looks like the response of a replica that lacks the entry.
            PaxosMessage::ChosenEntries(hint) if from.role == RoleKind::Leader && hint.entries.is_empty() => {
                self.on_chosen_hint(node, hint.chosen, effects);
            }
            PaxosMessage::ChosenEntries(chosen) => self.on_chosen_entries(node, chosen, effects),
            PaxosMessage::SnapshotPiece(piece) if !is_witness => self.on_snapshot_piece(node, &piece, effects),
            PaxosMessage::FetchFile(fetch) => self.transfer.on_fetch_file(node, fetch, &mut cx),
            PaxosMessage::FilePiece(piece) => {
                self.transfer.copier.on_piece(node, piece, cx.common);
                snapshot_transfer::advance_copy(self, effects);
            }
            PaxosMessage::FetchRows(fetch) if !is_witness => row_repair::on_fetch(self, node, &fetch, effects),
            PaxosMessage::HistoryRows(rows) => self.learner.rows.on_rows(node, &rows, &self.executor.ledger, effects),
            PaxosMessage::Claims(update) if self.peers.reminders.is_own_voter(node, cx.common) => {
                self.peers.claims.on_update(&update, &self.executor.ledger, &mut self.acceptor, &mut cx);
            }
            PaxosMessage::LogStart(other) => witness::on_log_start(self, node, other, effects),
            other => effects.trace(Event::IgnoreMisdirected, || other.kind().to_owned()),
        }
    }

    /// Whether the ballots in a message are acceptable: only a ballot's own node may speak for it, and no ballot may be
    /// implausibly far ahead.
    fn is_plausible(&mut self, node: NodeId, message: &PaxosMessage, effects: &mut Effects) -> bool {
        let speaks_for = message.sender_ballot().and_then(|ballot| self.common.membership.node(ballot.replica));
        if let Some(other) = speaks_for.filter(|other| *other != node) {
            effects.trace(Event::IgnoreNonMember, || format!("{} from {node} in the name of {other}", message.kind()));
            return false;
        }
        let last_leader = self.executor.ledger.view().leader();
        let Some(ballot) = message.highest_ballot().filter(|ballot| !self.acceptor.is_plausible(*ballot, last_leader))
        else {
            return true;
        };
        effects.notice(Event::IgnoreMalformed, format!("{node}: no election can have used {ballot}"));
        false
    }

    /// Handles phase 1.
    fn on_prepare(&mut self, node: NodeId, prepare: Prepare, effects: &mut Effects) {
        let chosen = self.acceptor.log().chosen();
        let hint = PaxosMessage::ChosenEntries(ChosenEntries { start: prepare.chosen, entries: Vec::new(), chosen });
        if self.common.excludes(node, &prepare) {
            // The candidate's replica learns from the chosen entries that it is out.
            effects.notice(Event::IgnoreNotMember, format!("a candidate on {node} that is not a voter"));
            return self.common.with(effects).send(node, hint);
        }

        // A founder that starts late must be able to campaign, because only a witness may be left with the entries.
        let config = &self.common.config;
        let may_be_late = node == config.node && config.has_fixed_founders && config.founders.len() > 1;
        let first = config.genesis.first_slot();
        if node == config.node && chosen < first {
            return; // It would begin a restored group without the snapshot.
        }
        if self.report.is_bootstrapped() && !may_be_late && prepare.length.max(self.acceptor.log().length()) <= first {
            // Empty logs would bootstrap the group again. An added group needs every founder for that, so one that
            // knows better prevents it.
            return effects.trace(Event::IgnoreNotMember, || format!("an empty candidate on {node}"));
        }
        if node == self.common.config.node && (self.is_restoring() || self.ledger().files().awaited_file().is_some()) {
            return; // The candidate could not lead, and the others would wait for it.
        }

        let last_leader = self.executor.ledger.view().leader();
        // A majority has promised the ballot of every leader whose first entry is applied. That binds new members, too.
        if prepare.ballot < self.acceptor.highest_known(last_leader) {
            return self.acceptor.refuse(node, prepare.ballot, last_leader, &mut self.common.with(effects));
        }
        if self.acceptor.promise_to(prepare.ballot, effects) {
            self.executor.reset_report(); // The new candidate has not received any report.
        }
        reminders::on_prepare(self, node, &prepare, effects);

        let evidence = RollbackEvidence {
            is_unchecked: self.acceptor.is_unchecked(),
            remembered: self.peers.rows(),
            mark: self.common.mark,
            lineage: self.executor.ledger.lineage().clone(),
            claims: self.peers.claims.get().clone(),
        };
        let mut cx = self.common.with(effects);
        self.acceptor.send_promise(node, &prepare, &evidence, &mut cx);
        if chosen > prepare.chosen {
            cx.send(node, hint); // The candidate lacks chosen entries. Its replica fetches them from here.
        }
    }

    /// Handles a leader's heartbeat.
    fn on_heartbeat(&mut self, node: NodeId, heartbeat: Heartbeat, effects: &mut Effects) {
        let intact_chosen = holes::intact_chosen_length(self);
        let Heartbeat {
            ballot,
            round,
            length,
            chosen,
            succession,
            acknowledged,
            chosen_on_all_disks,
            excuses_exhausted,
        } = heartbeat;
        let has_hole = operator::needs_peer(self);
        let ledger = &mut self.executor.ledger;
        let acceptor = &mut self.acceptor;
        let last_leader = ledger.view().leader();
        let cx = &mut self.common.with(effects);

        // An acknowledgement confirms the leader's reads, so a leader below the promise must not get one.
        let is_deposed = planted!(Bug::HeartbeatBelowPromise => false, else ballot < acceptor.promise());
        if is_deposed {
            return acceptor.refuse(node, ballot, last_leader, cx);
        }
        cx.common.leader = Some((node, ballot));
        cx.common.announced = Some(chosen);
        cx.common.set_excused(excuses_exhausted && node != cx.common.config.node);
        let heard = HeartbeatSeen { ballot, node, succession };
        cx.effects.send_local(RoleKind::Leader, LocalMessage::HeartbeatSeen(heard));
        self.peers.claims.on_heartbeat(node, cx);
        if !planted!(Bug::HeartbeatBelowPromise => true, else acceptor.has_promised(node, ballot, last_leader, cx)) {
            return;
        }

        let process_nonce = cx.common.config.seed;
        let clock = cx.common.clock();
        let digest = self.scans.digest();
        let ack = HeartbeatAck {
            ballot,
            round,
            chosen: intact_chosen,
            members: self.report.version(cx.common.is_witness()),
            process_nonce,
            clock,
            digest,
            free_space: cx.common.space.disk.available(),
            supported_format: cx.common.config.supported_format,
            snapshot_format: self.transfer.snapshot_format(cx.common),
            is_memory_full: cx.common.space.is_memory_full,
            has_hole,
            disk: cx.common.space.disk.pressure(),
            copy: self.transfer.copier.progress(),
        };
        cx.send_leader(node, PaxosMessage::HeartbeatAck(ack));

        // The leader's chosen length only applies to a log that it has synchronised.
        let synchronised = acceptor.is_synchronised(ballot);
        if synchronised {
            acceptor.choose(chosen);
            self.peers.on_acknowledged(ballot, &acknowledged, acceptor, cx);
            if cx.common.is_witness() {
                witness::on_kept(chosen_on_all_disks, acceptor, &self.learner.holes, &mut self.snapshots, cx.effects);
            } else {
                self.scans.record_quiet(length, ledger, cx.common.now, cx.effects);
            }
            let own = acceptor.log().length();
            // The list omits replicas without any acknowledgement. Heartbeats for reads have no list.
            let is_known = acknowledged.iter().any(|known| Some(known.replica) == cx.common.me && known.length >= own);
            let is_unknown = !is_known && !acknowledged.is_empty();
            if chosen < own || is_unknown {
                // The acknowledgement may have been lost, and no entry may follow that would cause another one.
                acceptor.acknowledge(node, cx);
            }
        }

        if synchronised && chosen <= acceptor.log().length() {
            cx.common.space.wanted = 0;
        }
        if (!synchronised || length > acceptor.log().length()) && !cx.common.is_out_of_space() {
            acceptor.request_missing(node, ballot, cx);
        }
    }

    fn on_local(&mut self, message: LocalMessage, effects: &mut Effects) {
        let mut cx = self.common.with(effects);
        match message {
            LocalMessage::Read(reads) => {
                let subjects = reads.reads.iter().filter_map(PendingRead::subject);
                for subject in subjects {
                    self.executor.ledger.count_read(subject);
                }
                self.reads.on_confirmed(reads, self.executor.serving.is_some(), &mut cx);
            }
            LocalMessage::Follow(follow) => {
                cx.common.hint = follow;
                self.reads.refuse(&mut cx);
                if follow.leader.is_none() {
                    learner::fetch_from_all(self.acceptor.log().chosen(), &mut cx);
                }
                self.exports.release_all(effects);
            }
            LocalMessage::Pull(pull) if self.executor.serving == Some(pull.stream.ballot) => {
                self.exports.on_pull(pull, cx.common.config.parts, effects);
            }
            LocalMessage::Pull(_) => {} // Another leader has started, so the mover will be told to follow.
            LocalMessage::TailsLost(_) => self.acceptor.on_tails_lost(effects),
            LocalMessage::Release(id) => self.exports.release(id, effects),
            _ => effects.trace(Event::IgnoreMisdirected, || "local message".to_owned()),
        }
    }

    fn on_request(&mut self, origin: Origin, request: Request, by: Grant, effects: &mut Effects) {
        let ledger = &self.executor.ledger;
        let serves = self.executor.serving.is_some();
        match request.call {
            Call::Operator(OperatorCall::Claims(call)) => {
                let cx = &mut self.common.with(effects);
                self.peers.claims.on_call(origin, &by, call, ledger, &mut self.acceptor, cx);
            }
            Call::Operator(call) => self.on_operator(origin, call, effects),
            _ if self.peers.claims.is_stopped() => effects.reply(origin, Response::refused(RefusalReason::NoQuorum)),
            Call::Lookup(_) if !self.common.throttle.allows_at_once(by.user(), self.common.now) => {
                effects.reply(origin, reads::overloaded());
            }
            // The outcome of an id, if it is already known.
            Call::Lookup(CancelCall { txn, name, .. }) if serves => {
                let read = || reads::or_lagging(|| ledger.outcome_for(txn, name.as_ref(), &by));
                let found =
                    self.common.throttle.run(&by, read).map(|outcome| Response::Outcome(OutcomeDone { outcome }));
                effects.reply(origin, found.unwrap_or_else(Response::refused));
            }
            Call::Query(query) if !query.is_valid() => {
                effects.reply(origin, Response::refused(RefusalReason::Malformed))
            }
            Call::Query(query) if serves => self.reads.on_query(origin, query, by, effects),
            Call::Lookup(_) | Call::Query(_) => effects.reply(origin, self.common.not_leader()),
            Call::ReplicaRead(_) | Call::Changes(_) | Call::Report(_) if self.common.is_witness() => {
                effects.reply(origin, Response::refused(RefusalReason::Lagging))
            }
            Call::Changes(call) => self.local_reads.streams.on_call(origin, call, by, &mut self.common.with(effects)),
            Call::Report(call) => {
                self.local_reads.reports.calls.on_call(origin, call, by, &mut self.common.with(effects))
            }
            Call::ReplicaRead(read) => {
                self.local_reads.on_read(origin, read, by, ledger.applied(), &mut self.common.with(effects));
            }
            _ => effects.reply(origin, Response::refused(RefusalReason::Malformed)),
        }
    }

    /// Asserts the invariants that hold between two inputs. Cheap, so release builds do it, too.
    fn check(&self) {
        self.acceptor.check();
        let chosen = self.acceptor.log().chosen();
        assert!(self.executor.end() <= chosen, "only chosen entries are applied");
        assert!(self.executor.serving <= Some(self.acceptor.promise()), "a leader serves with a promised ballot");
        self.snapshots.check(chosen);
        self.reads.check();
        self.local_reads.check();
    }
}

impl Role for Replica {
    fn step(&mut self, now: Time, input: Input, effects: &mut Effects) {
        assert!(now >= self.common.now, "time does not go back");
        snapshots::on_time(self, now, effects);
        self.common.mark = learner::own_mark(self);
        self.common.now = now;
        match input {
            Input::Message { from, message: Message::Paxos(message) } => self.on_paxos(from, message, effects),
            Input::Message { message: Message::Local(message), .. } => self.on_local(message, effects),
            Input::Message { from, message: Message::Txn(TxnMessage::LogPosition(position)) } => {
                self.peers.neighbours.on_position(from, &position, &mut self.acceptor, &mut self.common.with(effects));
                reminders::on_report(self, from, effects);
            }
            Input::Message { from, message: Message::Txn(TxnMessage::Reminder(reminder)) } => {
                reminders::on_reminder(self, from, reminder, effects);
            }
            Input::Message { message: Message::Txn(_), .. } => {
                effects.trace(Event::IgnoreMisdirected, || "transaction message".to_owned());
            }
            Input::Request { origin, request, by } => self.on_request(origin, request, by, effects),
            Input::Persisted(token) => {
                self.acceptor.on_persisted(token, &mut self.common.with(effects));
                self.peers.claims.on_persisted(token, effects);
            }
            Input::Fetched { start, entries } => self.on_fetched(start, entries, effects),
            Input::Snapshotted { slot, bytes } => self.on_snapshotted(slot, bytes, effects),
            Input::TaskDone => {
                self.executor.on_task_done();
                self.snapshots.replay.on_task_done(self.executor.ledger.files().unlinked_batches());
                snapshot_transfer::on_task_done(self, effects);
            }
            Input::SnapshotDamaged(slot) => self.snapshots.on_damaged(slot, &mut self.common.with(effects)),
            Input::SnapshotAbandoned => snapshots::on_abandoned(self, effects),
            Input::HistoryDamaged { file } => row_repair::on_damaged(self, file, effects),
            Input::LogDamaged(damage) => self.learner.holes.add(damage, self.snapshots.start()),
            Input::SnapshotDue => self.snapshots.on_due(effects),
            Input::SnapshotRead { slot, offset, piece } => {
                self.snapshots.on_read(slot, offset, piece, &self.executor.ledger, &mut self.common.with(effects));
            }
            Input::Link { node, up } => {
                if up {
                    self.learner.rows.retry_now();
                    self.peers.neighbours.report_soon();
                    reminders::on_link(self, node, effects);
                } else if self.learner.on_link_lost(node, now) {
                    self.retry_catch_up(effects);
                }
            }
            Input::Groups(groups) => {
                self.learner.rows.on_groups(&groups, self.common.config.group);
                self.report.on_groups(&groups, self.common.config.group);
                self.peers.neighbours.on_groups(&groups, self.common.config.group);
                self.peers.reminders.on_groups(&groups, self.common.config.group);
            }
            Input::Owners(_) | Input::Map(_) => {}
            Input::Quarantine(slot) => self.executor.quarantine = slot,
            Input::Clock(date) => self.common.set_clock(date),
            Input::Space(disk) => space::on_disk(self, disk, effects),
            Input::Memory(memory) => space::on_memory(self, memory),
            Input::Timer => {
                self.retry_catch_up(effects);
                snapshot_transfer::advance_copy(self, effects);
                let cx = &mut self.common.with(effects);
                self.reads.on_timer(cx);
                self.local_reads.on_timer(now);
                cx.common.throttle.on_timer(now);
                self.exports.on_timer(cx);
                self.learner.rows.on_timer(cx);
                self.snapshots.gc.on_timer(cx);
            }
            Input::Turn => self.on_turn(effects),
        }
        self.check();
    }

    fn deadline(&self) -> Option<Time> {
        let ledger = &self.executor.ledger;
        // These are served between two entries, unless the current entry waits for the disk.
        let halfway = ledger.is_busy() && !ledger.view().awaits_disk();
        let local_reads = if halfway { None } else { self.local_reads.deadline() };
        let storage = [self.exports.deadline(), self.snapshots.gc.deadline(), self.learner.rows.deadline()];
        [self.learner.deadline(), self.reads.deadline(), self.common.throttle.deadline(), local_reads]
            .into_iter()
            .chain(storage)
            .flatten()
            .min()
    }

    fn finish_start(&mut self) -> u64 {
        space::finish_start(self)
    }

    fn last_state(&self) -> LastState {
        let owns_shards = !self.common.is_witness() && self.executor.ledger.has_shards();
        let is_forked = self.peers.reminders.is_forked() || self.peers.claims.is_stopped();
        LastState { owns_shards, is_forked, applying: self.executor.applying }
    }
}

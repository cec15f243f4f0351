//! The replica: accepts and learns the entries of a group's log, and applies them to its state machine.
//!
//! The [`acceptor`], the [`learner`] and the [`executor`] are Paxos. The other parts build on these three, which know
//! nothing of them. Each part owns its state, and borrows what it needs from the parts above it in the table. Only
//! this file knows them all: it routes each input, and orders the work of a turn.
//!
//! | part | owns | does |
//! |---|---|---|
//! | [`acceptor`] | the promise and the log | responds to candidates and leaders, once [`log_disk`] allows it |
//! | [`executor`] | the ledger | applies chosen entries in slices |
//! | [`log_reader`] | the reads from the disk | reads back the entries that are no longer in memory |
//! | [`learner`] | the catch-up | exchanges chosen entries with other replicas |
//! | [`announcer`] | what the other roles were told | passes the executor's outputs and progress to them |
//! | [`members`] | the last report | tells the leader role and the node who the members are |
//! | [`reads`] | the waiting reads | serves clients at all consistency levels, and shares the time among them |
//! | [`scans`] | the scans in progress | computes totals, and exports the shards that move away |
//! | [`snapshots`] | the last snapshot | bounds the log, and sends snapshots to other replicas or downloads theirs |
//! | [`repair`] | the known damage | restores a lost snapshot, and fills holes in the log and in the history |
//! | [`rollback`] | how far others have come | reveals that a group was set back to old copies of its disks |
//!
//! All of them read [`common`]. [`space`] keeps the disk from filling, [`prefix`] compares logs, [`flow`] paces
//! requests to peers, and [`operator`] answers the command line. A [`witness`] is a replica that applies nothing.

mod acceptor;
mod announcer;
mod common;
mod executor;
mod flow;
#[cfg(test)]
mod hole_tests;
mod learner;
mod log_disk;
mod log_reader;
mod members;
mod operator;
mod prefix;
mod reads;
mod repair;
mod rollback;
mod scans;
mod snapshots;
mod space;
mod witness;

use bytes::Bytes;
use drachma_ledger::Ledger;
use drachma_protocol::ids::{Ballot, NodeId, Origin, Slot};
use drachma_protocol::log::lineage::LogStart;
use drachma_protocol::log::proof::{MarkProof, ProofKey};
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::damage::DamageStatus;
use drachma_protocol::message::load::Measurement;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall, ReplicaStatus};
use drachma_protocol::message::paxos::{
    ChosenEntries, FetchChosen, FlowSignal, Heartbeat, HeartbeatAck, Prepare, SnapshotPiece, Standing,
};
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::model::Grant;
use drachma_protocol::planted::planted;
use drachma_protocol::time::Time;

use crate::role::local::HeartbeatSeen;
use crate::role::{
    Backlog, Direction, Effect, Effects, Event, Input, LastState, LocalMessage, Message, Role, RoleSummary, Timer,
};
use acceptor::{Acceptor, Vote};
use announcer::Announcer;
pub use common::ReplicaConfig;
use common::{Common, HeardLeader, run_tasks};
use executor::{Executor, Serving};
use flow::Flow;
use learner::{Echo, Learner, Source};
use log_reader::{LogReader, Purpose};
use members::MembersReport;
use reads::Reads;
use repair::Repair;
use rollback::RollbackDetector;
use scans::Scans;
use snapshots::Snapshots;
use space::MemoryWatch;

/// A replica of a group.
///
/// Invariant: applied length <= chosen length <= length of the log.
#[derive(Clone, Debug)]
pub struct Replica {
    common: Common,
    acceptor: Acceptor,
    executor: Executor,
    log_reader: LogReader,
    learner: Learner,
    announcer: Announcer,
    members: MembersReport,
    reads: Reads,
    scans: Scans,
    snapshots: Snapshots,
    repair: Repair,
    rollback: RollbackDetector,
    memory: MemoryWatch,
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
        Replica {
            rollback: RollbackDetector::new(&mut recovered),
            repair: Repair::new(std::mem::take(&mut recovered.damage)),
            acceptor: Acceptor::new(recovered),
            snapshots: Snapshots::new(&ledger),
            executor: Executor::new(ledger, &config),
            common: Common::new(config),
            log_reader: LogReader::default(),
            learner: Learner::default(),
            announcer: Announcer::new(),
            members: MembersReport::default(),
            reads: Reads::default(),
            scans: Scans::default(),
            memory: MemoryWatch::default(),
        }
    }

    /// Gives it the secret of its data directory, with which it proves its entries to backups.
    pub fn set_proof_key(&mut self, key: ProofKey) {
        self.common.proof_key = Some(key);
    }

    /// The state machine, for checkers.
    pub fn ledger(&self) -> &Ledger {
        self.executor.ledger()
    }

    /// See [`Ledger::corrupt_balance`].
    pub fn corrupt(&mut self) {
        self.executor.ledger_mut().corrupt_balance();
    }

    /// Whether its promise counts towards a majority: as far as it knows, its log is not truncated, and it is a voter.
    /// For checkers.
    pub fn may_vote(&self) -> bool {
        operator::abstention(&self.acceptor, &self.common).is_none()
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
    pub fn entry(&self, slot: Slot) -> Option<&Bytes> {
        self.acceptor.log().get(slot)
    }

    /// Returns the load since the previous call; `None` unless this node serves as the leader.
    pub fn measure(&mut self, now: Time) -> Option<Measurement> {
        self.executor.serving().map(|_| self.executor.ledger_mut().take_load(now))
    }

    /// The damage of the history, the snapshot and the log.
    pub fn damage(&self) -> DamageStatus {
        self.repair.status(&self.acceptor, &self.executor, &self.snapshots, &self.common)
    }

    /// Its state as labelled values, for people.
    pub fn summary(&self) -> RoleSummary {
        operator::summary(&self.acceptor, &self.learner, &self.executor, &self.common)
    }

    pub(crate) fn status(&self) -> ReplicaStatus {
        let acceptor = &self.acceptor;
        let ledger = self.ledger();
        let witness = self.common.is_witness();
        let standing = self.common.leader.map_or(Standing::Pending, |leader| leader.standing);
        let is_behind = self.common.leader.is_some_and(|leader| acceptor.log().length() < leader.chosen);
        let needs_snapshot = is_behind && self.snapshots.is_downloading();
        ReplicaStatus {
            promise: acceptor.promise(),
            accepted: acceptor.accepted(),
            length: acceptor.log().length(),
            chosen: acceptor.log().chosen(),
            applied: ledger.applied(),
            maybe_truncated: acceptor.is_maybe_truncated(),
            // This data directory is not admitted to the group.
            foreign: if witness { standing == Standing::NotVoter } else { self.common.me.is_none() },
            witness,
            start: acceptor.disk_start(),
            read_only: ledger
                .view()
                .members()
                .is_some_and(|members| members.read_only.contains(&self.common.config.node)),
            capacity: ledger.view().capacity().into(),
            used: ledger.view().used().into(),
            holds: ledger.view().holds_status().into(),
            ledgers: ledger.view().ledgers_status().into(),
            announced: self.common.leader.map(|leader| leader.chosen),
            claims: self.rollback.claims().clone().into(),
            lineage: ledger.lineage().clone().into(),
            lacks_space: self.snapshots.lacks_space(&self.common),
            quarantined: self.executor.quarantine(),
            supported_format: self.common.config.supported_format,
            snapshot_format: self.snapshots.format_version(&self.common),
            history: self.snapshots.history_status(acceptor, ledger, self.scans.rows_read()).into(),
            damage: self.damage().into(),
            is_restoring: self.is_restoring(),
            retention: operator::retention(ledger, self.snapshots.retained_since()).into(),
            proof: self.proof().map(Box::new),
            is_accepting: acceptor.is_synchronised(acceptor.promise()) && !needs_snapshot,
            is_counted: standing == Standing::Voter,
        }
    }

    fn proof(&self) -> Option<MarkProof> {
        let key = self.common.proof_key?;
        let lineage = self.ledger().lineage();
        let mark = lineage.last_write(lineage.mark(self.ledger().applied())?);
        Some(key.prove(self.common.config.group, mark))
    }

    fn is_restoring(&self) -> bool {
        self.executor.is_restoring(&self.acceptor)
    }

    fn on_paxos(&mut self, from: Address, message: PaxosMessage, effects: &mut Effects) {
        if from.group != self.common.config.group {
            effects.trace(Event::IgnoreNonMember, || format!("{} from {from:?}", message.kind()));
            return;
        }
        if self.members.format_version() > self.common.config.supported_format {
            // It could accept nothing, so it neither promises nor counts as alive. Its node reports that.
            return effects.trace(Event::IgnoreNewer, || format!("{} from {}", message.kind(), from.node));
        }
        if !self.is_plausible(from.node, &message, effects) || self.common.has_no_space_for(&message) {
            return;
        }
        let node = from.node;
        let Replica { common, acceptor, executor, learner, reads, snapshots, repair, rollback, .. } = self;
        let last_leader = executor.last_leader();
        let is_witness = common.is_witness();
        let cx = &mut common.with(effects);
        match message {
            PaxosMessage::Prepare(prepare) => self.on_prepare(node, &prepare, effects),
            PaxosMessage::Synchronise(sync) => acceptor.on_synchronise(node, sync, last_leader, cx),
            PaxosMessage::Accept(accept) => acceptor.on_accept(node, accept, last_leader, cx),
            PaxosMessage::Commit(commit) => acceptor.on_commit(node, &commit, last_leader, cx),
            PaxosMessage::Heartbeat(heartbeat) => self.on_heartbeat(node, heartbeat, effects),
            PaxosMessage::FetchChosen(fetch) => self.on_fetch_chosen(node, &fetch, effects),
            PaxosMessage::ChosenEntries(hint) if hint.entries.is_empty() => {
                // A leader's hint looks like the response of a replica that lacks the entry.
                let may_refuse = from.role != RoleKind::Leader && executor.is_restoring(acceptor);
                if from.role == RoleKind::Leader {
                    acceptor.on_hint();
                }
                if !(may_refuse && repair.on_refused(node, hint.start, executor)) {
                    learner.on_hint(node, hint.chosen, acceptor, executor, cx);
                }
            }
            PaxosMessage::ChosenEntries(chosen) => self.on_chosen_entries(node, chosen, effects),
            PaxosMessage::LogStart(other) => self.on_log_start(node, other, effects),
            PaxosMessage::ReadIndexReply(reply) => reads.on_read_index_reply(&reply, common),
            PaxosMessage::FetchSnapshot(fetch) if !is_witness => snapshots.on_fetch(node, &fetch, acceptor, cx),
            PaxosMessage::SnapshotPiece(piece) if !is_witness => self.on_snapshot_piece(node, &piece, effects),
            PaxosMessage::FetchFile(fetch) => snapshots.on_fetch_file(node, fetch, cx),
            PaxosMessage::FilePiece(piece) => snapshots.on_file_piece(node, piece, acceptor, learner, executor, cx),
            PaxosMessage::FetchRows(fetch) if !is_witness => {
                repair.on_fetch_rows(node, &fetch, acceptor, executor, snapshots, cx);
            }
            PaxosMessage::HistoryRows(rows) => repair.on_rows(node, &rows, executor.ledger(), cx),
            PaxosMessage::Flow(signal) => self.on_flow_signal(node, signal, effects),
            PaxosMessage::Claims(update) if rollback.is_own_voter(node, common) => {
                rollback.on_claims(&update, acceptor, executor.ledger(), cx);
            }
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
        let last_leader = self.executor.last_leader();
        let Some(ballot) = message.highest_ballot().filter(|ballot| !self.acceptor.is_plausible(*ballot, last_leader))
        else {
            return true;
        };
        effects.notice(Event::IgnoreMalformed, format!("{node}: no election can have used {ballot}"));
        false
    }

    /// Handles phase 1.
    fn on_prepare(&mut self, node: NodeId, prepare: &Prepare, effects: &mut Effects) {
        let Replica { common, acceptor, executor, announcer, members, rollback, .. } = self;
        let cx = &mut common.with(effects);
        if !members.admits_candidate(node, prepare, acceptor, cx) {
            return;
        }
        let is_own = node == common.config.node;
        if is_own && (executor.is_restoring(acceptor) || executor.ledger().files().awaited_file().is_some()) {
            return; // The candidate could not lead, and the others would wait for it.
        }
        match acceptor.on_prepare(node, prepare.ballot, executor.last_leader(), cx) {
            Vote::Refused => return,
            Vote::Promised => announcer.reset_report(),
            Vote::PromisedBefore => {}
        }
        let evidence = rollback.on_prepare(node, prepare, acceptor, executor.ledger(), cx);
        acceptor.send_promise(node, prepare, &evidence, cx);
        if acceptor.log().chosen() > prepare.chosen {
            // The candidate lacks chosen entries. After this hint, its replica fetches them from here.
            learner::send_chosen(node, prepare.chosen, Vec::new(), acceptor.log(), cx);
        }
    }

    fn on_heartbeat(&mut self, node: NodeId, mut heartbeat: Heartbeat, effects: &mut Effects) {
        let Replica { common, acceptor, executor, members, scans, snapshots, repair, rollback, memory, .. } = self;
        let Heartbeat { ballot, chosen, .. } = heartbeat;
        let last_leader = executor.last_leader();

        // An acknowledgement confirms the leader's reads, so a leader below the promise must not get one.
        if planted!(Bug::HeartbeatBelowPromise => false, else ballot < acceptor.promise()) {
            return acceptor.refuse(node, ballot, last_leader, &mut common.with(effects));
        }
        // Until the leader has synchronised this process, it may mean an earlier one, which had another disk.
        let standing = if acceptor.is_synchronised(ballot) { heartbeat.standing } else { Standing::Pending };
        common.leader = Some(HeardLeader { node, ballot, chosen, standing });
        common.update_dispensable(node, &heartbeat);
        let cx = &mut common.with(effects);
        let seen = HeartbeatSeen { ballot, node, succession: std::mem::take(&mut heartbeat.succession) };
        cx.effects.send_local(RoleKind::Leader, LocalMessage::HeartbeatSeen(seen));
        rollback.on_heartbeat(node, cx);
        if !planted!(Bug::HeartbeatBelowPromise => true, else acceptor.has_promised(node, ballot, last_leader, cx)) {
            return;
        }

        let share = memory.reserve_share(common.disk);
        let ack = HeartbeatAck {
            ballot,
            round: heartbeat.round,
            chosen: repair.intact_chosen_length(acceptor),
            members: members.version(common),
            process_nonce: common.config.process_nonce(),
            clock: common.clock(),
            digest: scans.digest(),
            free_space: common.disk.available(),
            supported_format: common.config.supported_format,
            snapshot_format: snapshots.format_version(common),
            is_memory_full: memory.is_full(),
            has_hole: repair.needs_peer(acceptor, executor, common),
            disk: common.disk.pressure(),
            copy: snapshots.copy_progress(),
            reserve_share: share.bytes,
            reserve_refill: share.refill,
        };
        cx.send_leader(node, PaxosMessage::HeartbeatAck(ack));

        // The leader's chosen length only applies to a log that it has synchronised.
        if acceptor.is_synchronised(ballot) {
            acceptor.choose(chosen);
            rollback.on_acknowledged(ballot, &heartbeat.acknowledged, acceptor, cx);
            if common.is_witness() {
                witness::on_kept(heartbeat.chosen_on_all_disks, acceptor, repair, snapshots, cx.effects);
            } else {
                scans.on_leader_length(heartbeat.length, executor.ledger_mut(), cx);
            }
            if chosen <= acceptor.log().length() {
                snapshots.on_caught_up();
            }
        }
        acceptor.reconcile(node, &heartbeat, cx);
    }

    fn on_fetch_chosen(&mut self, node: NodeId, fetch: &FetchChosen, effects: &mut Effects) {
        let Replica { common, acceptor, executor, log_reader, snapshots, .. } = self;
        if fetch.mark.is_some_and(|mark| !prefix::continues(mark, acceptor, executor, common)) {
            // The logs may have forked, and these entries would replace some that only the requester has. The leader
            // learns of a fork from the requester's promises.
            return;
        }
        let cx = &mut common.with(effects);
        if repair::refuse_if_lacking(node, fetch, acceptor, executor, cx) {
            return;
        }
        match learner::on_fetch(node, fetch, log_reader, acceptor, executor, cx) {
            Source::Nothing => {}
            Source::Disk => snapshots.on_log_read(node, fetch.from, common.now),
            Source::Snapshot => snapshots.offer(node, acceptor, executor.ledger(), cx),
        }
    }

    /// Passes chosen entries to the state or to the log. Either way, they make the download of a snapshot needless.
    fn on_chosen_entries(&mut self, node: NodeId, message: ChosenEntries, effects: &mut Effects) {
        let Replica { common, acceptor, executor, learner, snapshots, .. } = self;
        let cx = &mut common.with(effects);
        let bytes = learner::size_of_entries(&message.entries);
        if let Some(until) = repair::gap_end(acceptor, executor).filter(|until| message.start < *until) {
            if repair::fill_gap(node, message, until, acceptor, executor, cx)
                && learner.on_entries(node, bytes, executor.end(), common.now)
            {
                learner.end_catch_up(); // The next part is requested once these are applied.
                snapshots.interrupt_download();
            }
            return;
        }
        let chosen = message.chosen;
        let known = acceptor.log().chosen();
        if !learner::learn(node, message, executor.last_leader(), acceptor, cx) {
            return;
        }
        // While the state is being restored, the catch-up serves only that, and the leader updates the log.
        if executor.is_restoring(acceptor) {
            if acceptor.log().chosen() > known {
                learner.on_update(node, bytes, common.now);
            }
            return;
        }
        learner.raise_target(chosen);
        if learner.on_entries(node, bytes, acceptor.log().chosen(), common.now) {
            snapshots.interrupt_download();
            learner.continue_catch_up(acceptor, executor, cx);
        }
    }

    /// Passes on entries that were read back from the disk. There are none if the first is unreadable.
    fn on_read_back(&mut self, start: Slot, entries: Vec<Bytes>, effects: &mut Effects) {
        let Replica { common, acceptor, executor, log_reader, repair, .. } = self;
        match log_reader.finish(start) {
            // A snapshot has replaced the backlog meanwhile, or is about to.
            Purpose::Apply if start != executor.end() || executor.is_restoring(acceptor) => {
                effects.push(Effect::Continue);
            }
            Purpose::Apply if entries.is_empty() => repair.on_unreadable(start, acceptor, executor, effects),
            Purpose::Apply => {
                executor.refill(entries);
                effects.push(Effect::Continue);
            }
            Purpose::Send { node, is_filling_hole } => {
                let is_hole = entries.is_empty() && start >= acceptor.disk_start();
                // If the entry is applied here, a snapshot will soon replace it, and be offered instead.
                if !is_hole || (is_filling_hole && executor.ledger().applied() <= start) {
                    learner::send_chosen(node, start, entries, acceptor.log(), &mut common.with(effects));
                }
            }
            Purpose::Show(origin) => operator::show_page(origin, start, entries, acceptor.log(), effects),
        }
    }

    /// Handles the response that another replica's log begins after the requested entries.
    fn on_log_start(&mut self, node: NodeId, other: LogStart, effects: &mut Effects) {
        let Replica { common, acceptor, executor, learner, snapshots, repair, .. } = self;
        let cx = &mut common.with(effects);
        let applied = executor.ledger().applied();
        if applied < other.start {
            repair.on_refused(node, applied, executor);
        }
        if witness::on_log_start(node, other, acceptor, learner, executor, cx) {
            snapshots.interrupt_download();
            learner.continue_catch_up(acceptor, executor, cx);
        }
    }

    /// Handles a piece of a snapshot, or an offer of one, which has no content.
    fn on_snapshot_piece(&mut self, node: NodeId, message: &SnapshotPiece, effects: &mut Effects) {
        let Replica { common, acceptor, executor, learner, snapshots, repair, .. } = self;
        let cx = &mut common.with(effects);
        let is_offer = message.piece.is_empty();
        let skips_hole = repair.skips_hole_with(message.slot, acceptor, executor);
        if is_offer && skips_hole && snapshots.is_idle() {
            learner.follow(node, common.now);
        }
        if is_offer && learner.source().is_none() && common.me.is_none() {
            // It has asked around, and lacks more than entries.
            return learner.on_hint(node, message.slot, acceptor, executor, cx);
        }
        if learner.source() != Some(node) || snapshots.is_copying() {
            return;
        }
        if wants_snapshot(message.slot, acceptor, executor, repair) {
            repair.on_offer();
            snapshots.on_piece(node, message, acceptor, learner, executor, cx);
        } else if snapshots.is_fetching(message.slot) {
            // Entries have overtaken it. If the piece were only dropped, it would count as lost and be requested again.
            snapshots.interrupt_download();
        }
    }

    /// Loads the next chunk of the snapshot that is being fetched, unless entries have overtaken that.
    fn load_snapshot_chunk(&mut self, effects: &mut Effects) {
        let Replica { common, acceptor, executor, learner, snapshots, repair, .. } = self;
        match snapshots.loading() {
            Some(slot) if wants_snapshot(slot, acceptor, executor, repair) => {
                snapshots.load_chunk(acceptor, learner, &mut common.with(effects));
            }
            Some(_) => snapshots.interrupt_download(),
            None => {}
        }
    }

    /// The flows of all requests to other replicas.
    fn flows(&mut self) -> impl Iterator<Item = &mut Flow> {
        self.learner.flows().into_iter().chain([self.snapshots.copy_flow(), self.repair.flow()])
    }

    fn on_flow_signal(&mut self, node: NodeId, signal: FlowSignal, effects: &mut Effects) {
        let now = self.common.now;
        match signal {
            // The echo must not overtake a response that waits for the disk. If that hangs, the peer turns to another.
            FlowSignal::Probe(_) if self.is_reading_for(node) => {}
            FlowSignal::Probe(at) => self.common.with(effects).send(node, PaxosMessage::Flow(FlowSignal::Echo(at))),
            FlowSignal::Echo(probed_at) => self.on_echo(node, probed_at, effects),
            FlowSignal::Sending(bytes) => {
                for flow in self.flows() {
                    flow.on_sending(node, bytes, now);
                }
            }
        }
    }

    fn is_reading_for(&self, node: NodeId) -> bool {
        self.log_reader.is_reading_for(node) || self.snapshots.is_reading_for(node) || self.repair.is_reading_for(node)
    }

    fn on_echo(&mut self, node: NodeId, probed_at: Time, effects: &mut Effects) {
        let Replica { common, acceptor, executor, learner, snapshots, repair, .. } = self;
        let cx = &mut common.with(effects);
        repair.flow().on_echo(node, probed_at, common.now);
        snapshots.on_echo(node, probed_at, cx);
        match learner.on_echo(node, probed_at, snapshots.patience(), common.now) {
            Echo::Nothing => {}
            Echo::Lost => self.repeat_request(effects),
            Echo::Replacement => {
                snapshots.interrupt_download();
                learner.turn_to(node, executor.first_wanted(acceptor), cx);
            }
        }
    }

    /// Checks on the catch-up if that is due: probes for a response that is late, or else makes another request.
    fn retry_catch_up(&mut self, effects: &mut Effects) {
        let Replica { common, acceptor, executor, learner, snapshots, repair, .. } = self;
        if learner.deadline().is_none_or(|retry| common.now < retry) {
            return;
        }
        let cx = &mut common.with(effects);
        let lacks = executor.first_wanted(acceptor);
        if learner.has_reached_target(lacks) && snapshots.is_idle() && !executor.is_restoring(acceptor) {
            return learner.continue_catch_up(acceptor, executor, cx); // They were chosen again, under a new leader.
        }
        planted!(Bug::CatchUpOnce => return learner.postpone_retry(common.now), else {});
        cx.effects.timer(Timer::ReplicaCatchUp);
        if common.is_out_of_space() {
            snapshots.discard_download();
            return learner.pause(common.now);
        }
        snapshots.keep_source_snapshot(learner, cx);
        if learner.is_waiting() {
            learner.probe(&repair.sources(acceptor, executor, common), snapshots.patience(), cx);
        } else {
            self.repeat_request(effects);
        }
    }

    /// Repeats the request of the catch-up: for a piece of a snapshot, or else for entries.
    fn repeat_request(&mut self, effects: &mut Effects) {
        let Replica { common, acceptor, executor, learner, snapshots, repair, .. } = self;
        let cx = &mut common.with(effects);
        if !snapshots.retry_download(learner, cx) {
            learner.ask_next(&repair.sources(acceptor, executor, common), executor.first_wanted(acceptor), cx);
        }
    }

    fn on_local(&mut self, message: LocalMessage, effects: &mut Effects) {
        let Replica { common, acceptor, executor, reads, scans, .. } = self;
        match message {
            LocalMessage::Read(confirmed) => reads.on_confirmed(confirmed, executor, &mut common.with(effects)),
            LocalMessage::Follow(follow) => {
                common.hint = follow;
                let cx = &mut common.with(effects);
                reads.refuse_confirmed(cx);
                if follow.leader.is_none() {
                    learner::fetch_from_all(acceptor.log().chosen(), cx);
                }
                scans.release_exports(effects);
            }
            LocalMessage::Pull(pull) if executor.serving() == Some(pull.stream.ballot) => {
                scans.on_pull(pull, &mut common.with(effects));
            }
            LocalMessage::Pull(_) => {} // Another leader has started, so the mover will be told to follow.
            LocalMessage::TailsLost(_) => acceptor.on_tails_lost(effects),
            LocalMessage::Release(id) => scans.release_export(id, effects),
            _ => effects.trace(Event::IgnoreMisdirected, || "local message".to_owned()),
        }
    }

    fn on_request(&mut self, origin: Origin, request: Request, by: Grant, effects: &mut Effects) {
        let Replica { common, acceptor, executor, reads, rollback, .. } = self;
        let cx = &mut common.with(effects);
        match request.call {
            Call::Operator(OperatorCall::Claims(call)) => {
                rollback.on_call(origin, &by, call, acceptor, executor.ledger(), cx);
            }
            Call::Operator(call) => self.on_operator(origin, call, effects),
            _ if rollback.is_stopped() => effects.reply(origin, Response::refused(RefusalReason::NoQuorum)),
            call => reads.on_call(origin, call, by, executor, cx),
        }
    }

    fn on_operator(&mut self, origin: Origin, call: OperatorCall, effects: &mut Effects) {
        let response = match call {
            OperatorCall::ReplicaStatus(_) => {
                Response::Operator(OperatorAnswer::ReplicaStatus(Box::new(self.status())))
            }
            OperatorCall::Log(call) => {
                return operator::show_log(origin, call, &mut self.log_reader, &self.acceptor, effects);
            }
            _ if self.is_restoring() || self.common.is_witness() => Response::refused(RefusalReason::Lagging),
            OperatorCall::Measure(_) => match self.measure(self.common.now) {
                Some(measurement) => Response::Operator(OperatorAnswer::Measure(measurement)),
                None => self.common.not_leader(),
            },
            OperatorCall::Totals(_) => {
                return self.scans.on_totals(origin, self.executor.ledger_mut(), &mut self.common.with(effects));
            }
            call => operator::read(call, self.ledger()),
        };
        effects.reply(origin, response);
    }

    /// Applies one slice and distributes its outputs. The order of the calls matters.
    fn on_turn(&mut self, effects: &mut Effects) {
        // Clients refused in earlier turns have waited longest.
        self.reads.send_queued(effects);
        if self.common.is_witness() {
            return self.acceptor.trim();
        }

        self.load_snapshot_chunk(effects);
        // Install a downloaded state before anything else uses the old one.
        if self.snapshots.install(&mut self.executor, effects) {
            self.repair.on_installed();
            self.on_state(effects);
            self.scans.on_installed(self.executor.ledger_mut());
            self.learner.continue_catch_up(&mut self.acceptor, &self.executor, &mut self.common.with(effects));
        }
        // The members are in the snapshot from which this replica starts.
        if self.ledger().view().members() != self.common.membership.known() {
            self.on_state(effects);
        }
        // Now the acknowledgements only include members of the group.
        self.rollback.notify_leader(effects);
        self.apply(effects);

        let Replica { common, acceptor, executor, learner, members, reads, scans, snapshots, repair, rollback, .. } =
            self;
        let cx = &mut common.with(effects);
        // After the slice: if it has used up the backlog or reached a hole, nothing else would cause the next turn.
        self.log_reader.read_ahead(acceptor, executor, cx.effects);
        repair.request_missing(acceptor, learner, executor, snapshots, cx);
        executor.decode_ahead(acceptor, common.config.parts, cx.effects);
        members.advance(executor.ledger(), acceptor, cx);
        if executor.serving().is_some() && common.leader_node() == Some(common.config.node) {
            rollback.report_position(executor.ledger(), cx);
        }
        snapshots.on_outputs(executor, common);

        // Before the outputs, so that a client that gets `Moved` usually finds the new owner in this node's map.
        self.announcer.send_changes(executor, cx.effects);
        // Respond to reads that went through the log first, before others see a later value.
        reads.on_outputs(executor, cx);
        announcer::route(executor, cx);
        // Applying may have produced rows to flush, or require pages to be read.
        run_tasks(|| executor.ledger_mut().next_task(), cx.effects);

        // Reads and snapshots use the newest state between two entries.
        reads.serve_confirmed(executor.ledger_mut(), rollback.announced(), cx);
        if !executor.is_restoring(acceptor) {
            snapshots.collect_garbage(acceptor, executor.ledger_mut(), cx);
            let applied = executor.ledger().applied();
            if repair.is_log_repaired_at(applied, acceptor) || snapshots.is_due(acceptor, executor.ledger(), common) {
                snapshots.try_take(acceptor, executor.ledger_mut(), cx.effects);
            }
        }
        reads.serve_local(acceptor, executor, cx);

        // After the outputs, so that the mover knows of a freeze before it gets the seal.
        scans.advance(executor.ledger_mut(), cx);
        // After all readers, which may have met holes.
        repair.advance(acceptor, executor.ledger_mut(), snapshots, cx);
        executor.trim(acceptor);

        // Report the progress last, so that it includes everything above.
        self.announcer.report_progress(acceptor, executor, cx);
        if executor.has_more(acceptor) {
            effects.push(Effect::Continue);
        }
    }

    /// Applies a slice of the chosen entries, and lets the other parts see the state after each.
    fn apply(&mut self, effects: &mut Effects) {
        let mut slice = self.executor.begin_slice();
        while let Some(bytes) = self.executor.next_entry(&slice, &self.acceptor) {
            self.announcer.before_applying(bytes, self.executor.ledger());
            let cost_before = self.snapshots.before_applying(bytes, self.executor.ledger());
            let is_done = self.executor.apply(&mut slice);
            self.snapshots.after_applying(cost_before, self.executor.ledger());
            if is_done {
                planted!(
                    Bug::ApplyFollowsBuild => if self.common.config.supported_format > self.ledger().format_version() {
                        self.executor.ledger_mut().end_entry_differently();
                    },
                    else {}
                );
                self.snapshots.on_entry_applied(self.executor.ledger());
                self.on_state(effects);
                self.scans.on_entry_applied(self.executor.ledger_mut());
            }
        }
    }

    /// Reacts to the leader and the members of a new state between two entries.
    fn on_state(&mut self, effects: &mut Effects) {
        let Replica { common, acceptor, executor, announcer, members, reads, scans, rollback, .. } = self;
        announcer.send_lineage(executor.ledger(), effects);
        // The members of a state that is being restored are outdated.
        let applied = executor.ledger().view().members();
        if !executor.is_restoring(acceptor)
            && applied != common.membership.known()
            && let Some(applied) = applied
        {
            rollback.retain_members(applied);
            common.set_members(applied.clone());
            members.on_members(applied.clone(), executor.ledger(), acceptor, &mut common.with(effects));
        }

        let cx = &mut common.with(effects);
        match executor.update_serving(acceptor, common) {
            Some(Serving::Began(ballot)) => {
                announcer.on_serving(ballot, executor.ledger(), cx);
                rollback.report_soon();
            }
            Some(Serving::Ended) => {
                reads.refuse_confirmed(cx);
                scans.release_exports(effects);
            }
            None => {}
        }
    }

    fn on_timer(&mut self, effects: &mut Effects) {
        self.retry_catch_up(effects);
        let cx = &mut self.common.with(effects);
        self.snapshots.advance_copy(&self.acceptor, &mut self.learner, &self.executor, cx);
        self.reads.on_timer(cx);
        self.scans.on_timer(cx);
        self.repair.on_timer(cx);
        self.snapshots.on_timer(cx);
    }

    /// Asserts the invariants that hold between two inputs. Cheap, so release builds do it, too.
    fn check(&self) {
        self.acceptor.check();
        assert!(self.executor.end() <= self.chosen(), "only chosen entries are applied");
        assert!(self.executor.serving() <= Some(self.promise()), "a leader serves with a promised ballot");
        self.snapshots.check();
        self.reads.check();
    }
}

/// Whether another replica's snapshot of `slot` would get this one further.
fn wants_snapshot(slot: Slot, acceptor: &Acceptor, executor: &Executor, repair: &Repair) -> bool {
    let is_newer = slot > executor.ledger().applied() && slot > executor.first_wanted(acceptor);
    is_newer || repair.skips_hole_with(slot, acceptor, executor)
}

impl Role for Replica {
    fn step(&mut self, now: Time, input: Input, effects: &mut Effects) {
        let Replica {
            common, acceptor, executor, learner, members, reads, snapshots, repair, rollback, memory, ..
        } = self;
        assert!(now >= common.now, "time does not go back");
        snapshots.on_time(common.now, now, executor.ledger(), effects);
        common.mark = prefix::own_mark(acceptor, executor, common);
        common.now = now;
        let cx = &mut common.with(effects);
        match input {
            Input::Message { from, message: Message::Paxos(message) } => self.on_paxos(from, message, effects),
            Input::Message { message: Message::Local(message), .. } => self.on_local(message, effects),
            Input::Message { from, message: Message::Txn(TxnMessage::LogPosition(position)) } => {
                rollback.on_position(from, &position, acceptor, executor.ledger(), cx);
            }
            Input::Message { from, message: Message::Txn(TxnMessage::Reminder(reminder)) } => {
                rollback.on_reminder(from, reminder, acceptor, executor.ledger(), cx);
            }
            Input::Message { message: Message::Txn(_), .. } => {
                effects.trace(Event::IgnoreMisdirected, || "transaction message".to_owned());
            }
            Input::Request { origin, request, by } => self.on_request(origin, request, by, effects),
            Input::Persisted(token) => {
                acceptor.on_persisted(token, cx);
                rollback.on_persisted(token, effects);
            }
            Input::Fetched { start, entries } => self.on_read_back(start, entries, effects),
            Input::TaskDone => {
                self.announcer.on_task_done(executor.ledger());
                executor.ledger_mut().collect_finished();
                for file in snapshots.on_task_done(executor.ledger(), cx) {
                    repair::on_file_damaged(file, acceptor, executor.ledger_mut(), snapshots, cx);
                }
                snapshots.advance_copy(acceptor, learner, executor, cx);
            }
            Input::Snapshotted { slot, bytes } => snapshots.on_written(slot, bytes, acceptor, learner, executor, cx),
            Input::SnapshotDamaged(slot) => snapshots.on_damaged(slot, acceptor, cx),
            Input::SnapshotAbandoned => snapshots.on_abandoned(effects),
            Input::SnapshotDue => snapshots.make_due(effects),
            Input::SnapshotRead { slot, offset, piece } => {
                snapshots.on_read(slot, offset, piece, acceptor, executor.ledger(), cx);
            }
            Input::HistoryDamaged { file } => {
                repair::on_file_damaged(file, acceptor, executor.ledger_mut(), snapshots, cx)
            }
            Input::LogDamaged(damage) => repair.on_log_damaged(damage, acceptor),
            Input::Link { node, up: true } => {
                repair.retry_now();
                acceptor.on_link_restored();
                rollback.on_link(node, executor.ledger(), cx);
            }
            Input::Link { node, up: false } => {
                if learner.on_link_lost(node, now) {
                    self.retry_catch_up(effects);
                }
            }
            Input::Groups(groups) => {
                repair.on_groups(&groups, common.config.group);
                members.on_groups(&groups, common.config.group);
                rollback.on_groups(&groups, common.config.group);
            }
            Input::Backlog(Backlog { node, direction: Direction::Inbound, .. }) => {
                for flow in self.flows() {
                    flow.on_heard(node, now);
                }
            }
            Input::Owners(_) | Input::Map(_) | Input::Backlog(_) => {}
            Input::Quarantine(slot) => executor.set_quarantine(slot),
            Input::Clock(date) => common.set_clock(date),
            Input::Space(disk) => {
                common.disk = disk;
                snapshots.on_disk_report(&mut common.with(effects));
            }
            Input::Memory(state) => {
                reads.on_memory(state, common);
                memory.on_report(state, common.disk, executor.ledger_mut());
            }
            Input::Timer => self.on_timer(effects),
            Input::Turn => self.on_turn(effects),
        }
        self.check();
    }

    fn deadline(&self) -> Option<Time> {
        let storage = [self.scans.deadline(), self.snapshots.deadline(), self.repair.deadline()];
        [self.learner.deadline(), self.reads.deadline(self.ledger())].into_iter().chain(storage).flatten().min()
    }

    fn finish_start(&mut self) -> u64 {
        // Compress during the replay, too, because the allocator cannot return all memory after a peak.
        while self.executor.ledger_mut().compress_history() {}
        self.chosen().0.saturating_sub(self.ledger().applied().0)
    }

    fn last_state(&self) -> LastState {
        let owns_shards = !self.common.is_witness() && self.ledger().has_shards();
        LastState { owns_shards, is_forked: self.rollback.is_forked(), applying: self.executor.applying() }
    }
}

//! The active leader: batches commands into entries, and replicates them until they are chosen.
//!
//! This is phase 2 of Multi-Paxos. [`Leading`] connects these parts:
//!
//! - **The log.** [`replication`] appends entries, synchronises the other logs and counts acknowledgements.
//!   [`followers`] tracks the other replicas, [`pacing`] fits the windows to the delay, and [`log_clock`] advances log
//!   time.
//! - **Writes.** [`clients`] converts requests, [`batch`] queues commands, and [`commands`] packs them into entries and
//!   responds to them. [`gathering`] lets small commands wait, [`shares`] paces large ones, and [`load_shedding`]
//!   refuses writes when memory or disks are full.
//! - **Levels.** [`reads`] confirms linearizable reads, and [`consistency_levels`] implements the other levels.
//! - **The group.** [`health`] decides when to step down, [`leader_choice`] finds a better leader, and
//!   [`leader_handover`] hands leadership over. [`digests`] compares the replicas' states. [`member_change`]
//!   executes the changes of [`member_plan`] and [`upgrade`].
//!
//! # Invariants
//!
//! - No command is proposed and no read is confirmed before the leader's first entry is applied. Only then does its
//!   state include everything that earlier leaders have chosen.
//! - No command is proposed before the group has had an agreed date.
//! - A client's result comes from applying a chosen entry. Only level `any`, which has no result, is acknowledged
//!   earlier.

mod batch;
mod clients;
mod commands;
mod consistency_levels;
mod digests;
mod followers;
mod gathering;
mod health;
mod leader_choice;
mod leader_handover;
mod load_shedding;
mod log_clock;
mod member_change;
mod member_plan;
mod open_shards;
mod pacing;
#[cfg(any(feature = "planted", debug_assertions))]
mod planted;
mod reads;
mod replication;
mod shares;
mod upgrade;

pub(super) use clients::ClientCall;

use drachma_protocol::ids::{Ballot, NodeId, Origin, ReplicaId, Slot};
use drachma_protocol::log::claim::Claims;
use drachma_protocol::log::lineage::{Leadership, Lineage, LogMark};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::message::command::{Command, EntryContent, LeaderStart};
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::message::operator::{LeaderPhase, LeaderStatus};
use drachma_protocol::message::paxos::{Accepted, HeartbeatAck, Promise, Refused};
use drachma_protocol::model::Members;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Span, Time};

use super::candidate::{ElectionResult, PromisedReplica};
use super::common::{Common, Context, KnownLeader, PhaseChange};
use super::response_times::ResponseTimes;
use crate::paxos::peer_progress::AcceptedPosition;
use crate::paxos::window::LogWindow;
use crate::role::local::{CutTicket, PendingRead, Serve};
use crate::role::{Backlog, Effect, Event, LocalMessage, RoleSummary, Shortage, Timer};
use commands::{Commands, OVERLOADED};
use consistency_levels::PendingAcks;
use digests::Digests;
use health::LeaderHealth;
use leader_choice::{ChoiceAction, LeaderChoice};
use leader_handover::{Fallback, HandoverAction, LeaderHandovers};
use log_clock::LogClock;
use member_change::{ChangeAction, MemberChanges};
use open_shards::OpenShards;
use reads::ReadRounds;
use replication::Replication;

/// Size in bytes of the entries proposed in one step, after which other inputs have their turn, because each entry is
/// copied for every follower.
const STEP_BYTES: usize = 128 * 1024;

#[derive(Clone, Debug)]
pub(super) struct Leading {
    replication: Replication,
    commands: Commands,
    rounds: ReadRounds,
    acks: PendingAcks,
    health: LeaderHealth,
    choice: LeaderChoice,
    // Nothing is proposed while a handover is in progress.
    handovers: LeaderHandovers,
    members: MemberChanges,
    digests: Digests,
    // The last leaders in its log, up to itself.
    lineage: Lineage,
    // The free disk space last reported to the mover.
    reported_space: Option<u64>,
    // Whether the placer was told that the group has no date.
    has_stopped_placer: bool,
}

impl Leading {
    /// Begins a leadership after a won election: synchronises all logs, and proposes the first entry, which contains
    /// the ballot.
    pub(super) fn start(result: ElectionResult, cx: &mut Context<'_>) -> Leading {
        let common = &mut *cx.common;
        let now = common.now;
        let mut clocks = result.clocks;
        clocks.update_offset(common);
        common.leader = Some(KnownLeader { ballot: result.ballot, node: common.config.node });
        common.no_quorum = false;
        let health = LeaderHealth::new(common);
        common.on_leader();
        cx.effects.notice(Event::Lead, format!("with {} from {}", result.ballot, result.start));

        // Append the first entry before synchronising any follower, so that each accepts it together with the adopted
        // log. Once it is chosen, so is every adopted entry.
        let log = LogWindow::new(result.start, result.ballot, result.entries);
        let clock = planted!(Bug::ServesUnapplied => LogClock::started(clocks, now), else LogClock::new(clocks));
        let mut replication = Replication::new(result.ballot, log, clock, common);
        let capacity = common.config.capacity;
        let start = LeaderStart { ballot: result.ballot, members: result.members, capacity };
        replication.append(EntryContent::LeaderStart(start), cx);
        let log = replication.log();
        let open = log.entries_from(log.start(), log.length(), usize::MAX);
        let mut lineage = cx.common.forks.lineage.clone();
        for leadership in Leadership::among(log.start(), &open) {
            lineage.push(leadership);
        }

        cx.common.membership.set_pending(&open);
        replication.followers.update_members(&cx.common.membership, now);
        for promised in result.followers {
            replication.followers.on_promise(&promised, cx.common);
            replication.synchronise(promised.node, promised.chosen, cx);
        }
        let first_entry = Slot(replication.log().length().0 - 1);
        replication.followers.on_proposed(first_entry, now);

        let mut leading = Leading {
            replication,
            commands: Commands::new(cx.common.config.pipeline),
            rounds: ReadRounds::default(),
            acks: PendingAcks::default(),
            health,
            choice: LeaderChoice::default(),
            handovers: LeaderHandovers::default(),
            members: MemberChanges::default(),
            digests: Digests::default(),
            lineage,
            reported_space: None,
            has_stopped_placer: false,
        };
        for node in result.old_copies {
            leading.exclude_old_copy(node, cx);
        }
        cx.common.forks.claims.remove_satisfied(|_| true);
        cx.broadcast_claims();
        leading.rounds.broadcast_heartbeat(&mut leading.replication, cx);
        leading
    }

    pub(super) fn ballot(&self) -> Ballot {
        self.replication.ballot()
    }

    /// Whether its first entry is applied at its own replica.
    pub(super) fn is_serving(&self) -> bool {
        self.replication.is_serving()
    }

    /// The date of the next entry.
    pub(super) fn date(&self, now: Time) -> Date {
        self.replication.clock.date(now)
    }

    /// The nodes whose states differ from the others'.
    pub(super) fn diverged(&self) -> &[NodeId] {
        self.digests.diverged()
    }

    pub(super) fn on_paxos(&mut self, node: NodeId, message: PaxosMessage, cx: &mut Context<'_>) {
        match message {
            PaxosMessage::Accepted(accepted) => self.on_accepted(node, accepted.get(), cx),
            PaxosMessage::HeartbeatAck(ack) => self.on_heartbeat_ack(node, &ack, cx),
            PaxosMessage::Missing(missing) => self.replication.on_missing(node, &missing, cx),
            PaxosMessage::ReadIndex(question) => planted!(
                Bug::AgeUnconfirmed => self.answer_read_index(node, question, cx),
                else self.rounds.on_read_index(node, question)
            ),
            _ => {}
        }
    }

    pub(super) fn on_local(&mut self, message: LocalMessage, cx: &mut Context<'_>) {
        match message {
            LocalMessage::Applied(applied) => {
                self.replication.clock.on_applied(&applied);
                self.health.on_applied(&applied, cx.common.now);
                self.commands.shares.on_applied(applied.applied, cx.common.now);
            }
            LocalMessage::Serve(serve) => self.on_serve(&serve, cx),
            LocalMessage::OpenShards(shards) => self.commands.open.set(shards),
            LocalMessage::Propose(mut commands) => {
                if self.replication.clock.lacks_date() {
                    // The replica repeats these for as long as a reader waits, so they would pile up.
                    commands.retain(|command| !matches!(command, Command::Advance(_)));
                }
                self.commands.push_internal(commands, cx.common.now, cx.effects);
            }
            LocalMessage::Answers(outputs) => {
                let chosen = self.replication.log().chosen();
                for output in outputs {
                    self.commands.on_result(output, chosen, &mut self.acks, cx.effects);
                }
                self.acknowledge(cx);
            }
            _ => {}
        }
    }

    /// Begins to serve, because the first entry of this ballot is applied.
    fn on_serve(&mut self, serve: &Serve, cx: &mut Context<'_>) {
        if self.ballot() != serve.ballot {
            return;
        }
        // Until now, a rival with a higher ballot may have been waiting for promises that take as long.
        cx.common.response_times = ResponseTimes::default();
        self.replication.clock.start(serve, cx.common.now);
        self.commands.open = OpenShards::new(&serve.map, cx.common.config.group);
        cx.effects.notice(Event::Serve, format!("with {}", serve.ballot));
        if self.replication.clock.lacks_date() {
            self.commands.refuse(&Response::Refused(OVERLOADED), cx);
            self.update_pressure(cx);
        }
        self.propose(cx);
    }

    /// Tells the other roles which new work they must refuse. Without a date they act as with exhausted disks. The few
    /// commands that they still propose wait for the date.
    fn update_pressure(&mut self, cx: &mut Context<'_>) {
        let lacks_date = self.replication.clock.lacks_date();
        let pressure = if lacks_date { Pressure::Exhausted } else { Pressure::None };
        let for_date = Shortage { pressure, ..Shortage::default() };
        let for_space = self.replication.followers.shortage(self.commands.is_memory_low, cx.common);
        self.commands.set_shortage(if lacks_date { for_date } else { for_space }, cx.effects);
        // A lack of space does not stop the placer, because its orders are the cure.
        if std::mem::replace(&mut self.has_stopped_placer, lacks_date) != lacks_date {
            cx.effects.send_local(RoleKind::Placer, LocalMessage::Pressure(for_date));
        }
    }

    pub(super) fn on_client(&mut self, origin: Origin, call: ClientCall, cx: &mut Context<'_>) {
        self.choice.on_request();
        match call {
            ClientCall::LeaderHandover(call) => {
                self.handovers.on_call(origin, call, self.members.is_exclusive(), &self.replication, cx);
            }
            ClientCall::ReplaceDisk(call) => {
                self.members.on_replace_disk(origin, call, &self.replication, cx);
                self.advance_member_changes(cx);
            }
            ClientCall::ChangeMembers(call) => {
                self.members.on_order(origin, &call, &self.replication, cx);
                self.advance_member_changes(cx);
            }
            ClientCall::FinalizeUpgrade(call) => {
                self.members.on_finalize_upgrade(origin, call, self.rounds.last(), &self.replication, cx)
            }
            ClientCall::Command(_) if !self.diverged().is_empty() => {
                cx.effects.reply(origin, Response::refused(RefusalReason::NoQuorum));
            }
            ClientCall::Command(_) if self.replication.clock.lacks_date() => {
                cx.effects.reply(origin, Response::Refused(OVERLOADED));
            }
            ClientCall::Command(pending) => self.commands.push(pending, cx.effects),
            ClientCall::Position(call, by) => self.rounds.on_position(origin, &by, &call, &self.acks, cx),
            ClientCall::Read(read) => self.rounds.on_read(read, cx.effects),
            ClientCall::Cut(call, by) => {
                let ticket = CutTicket { origin, call, today: self.date(cx.common.now), by };
                self.rounds.on_read(PendingRead::Cut(Box::new(ticket)), cx.effects);
            }
        }
    }

    /// Notes whether the local node is low on memory.
    pub(super) fn on_memory(&mut self, is_low: bool) {
        self.commands.is_memory_low = is_low;
    }

    pub(super) fn on_turn(&mut self, cx: &mut Context<'_>) {
        self.start_read_round(cx);
        self.propose(cx);
        self.expire(cx);
        self.commands.batch_delay.after_turn(self.replication.log().chosen(), cx.effects);
    }

    pub(super) fn next_deadline(&self) -> Time {
        let expiry = self.replication.clock.deadline().filter(|_| self.can_propose());
        let gathering = self.commands.batch_delay.deadline();
        [self.replication.deadline(), expiry, gathering, self.handovers.deadline(), self.acks.deadline()]
            .into_iter()
            .chain([self.replication.pacer.deadline(), self.rounds.pacer.deadline()])
            .flatten()
            .fold(self.rounds.deadline().min(self.health.deadline()), Time::min)
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) -> PhaseChange {
        let now = cx.common.now;
        let has_gathered = self.commands.batch_delay.on_timer(now);
        if self.replication.pacer.on_timer(now) || has_gathered {
            self.propose(cx);
        }
        if self.rounds.pacer.on_timer(now) {
            self.start_read_round(cx);
        }
        self.replication.on_timer(cx);
        self.acks.on_timer(now, cx.effects);
        self.expire(cx);
        let step = self.handovers.on_timer(&self.replication, cx);

        if let next @ PhaseChange::Follow { .. } = self.after_handover_step(step, cx) {
            return next;
        }
        self.advance_member_changes(cx);

        let lateness = now.since(self.health.deadline());
        if self.health.is_due(cx.common) {
            cx.effects.timer(Timer::LeaderQuorumCheck);
            if let Some(until) = self.health.step_down(&mut self.replication, cx) {
                // A successor stops answering this leader when it campaigns, and the quorum may depend on it. Its
                // election must still get its time.
                let elected_by = self.handovers.deadline().filter(|_| self.handovers.is_successor_notified());
                return PhaseChange::Follow { until: until.max(elected_by.unwrap_or(until)), notify: false };
            }
            // The monitor reports a group without a date, which does not advance.
            if !self.replication.clock.lacks_date() {
                self.replication.clock.clocks.report(cx);
            }
            if self.is_serving() && !self.members.is_exclusive() {
                self.handovers.leave_full_disk(&self.replication, cx);
            }
            self.seek_better_leader(lateness, cx);
        }
        self.rounds.on_timer(&mut self.replication, cx);
        PhaseChange::Stay
    }

    /// Hands over if another voter should lead. The regular check that calls this came `lateness` after its time.
    fn seek_better_leader(&mut self, lateness: Span, cx: &mut Context<'_>) {
        let is_settled = !self.members.is_exclusive() && cx.common.membership.known().is_some_and(Members::is_settled);
        // A successor would not know that the states differ, and would write again.
        let may_move = self.is_serving() && is_settled && !self.handovers.is_open() && self.diverged().is_empty();
        match self.choice.on_check(lateness, may_move, &mut self.replication, cx) {
            ChoiceAction::Continue => {}
            ChoiceAction::Resume => {
                self.start_read_round(cx);
                self.propose(cx);
            }
            ChoiceAction::HandOver { to, recent_moves } => {
                self.handovers.begin_move(to, recent_moves, &self.replication, cx);
            }
        }
    }

    /// Whether another entry may be proposed.
    fn can_propose(&self) -> bool {
        // The successor must have all entries, and nothing may follow a member change. If the states of the replicas
        // differ, it is unknown which one is right.
        let is_stopped = self.handovers.is_open() || self.members.is_exclusive() || !self.diverged().is_empty();
        let waits = self.choice.holds_requests() || self.replication.clock.lacks_date() || self.health.lags();
        !is_stopped && !waits && self.replication.has_capacity()
    }

    /// Fills the pipeline. A batch is closed when there is space for it, so an idle group adds no delay, and a busy one
    /// automatically collects larger batches.
    fn propose(&mut self, cx: &mut Context<'_>) {
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            if !self.is_serving() || !self.can_propose() {
                return;
            }
            let slot = self.replication.log().length();
            let now = cx.common.now;
            let Some(commands) = self.commands.next_entry(slot, now, cx.effects) else { return };
            let size = self.replication.append(EntryContent::Commands(commands), cx);
            self.choice.on_proposed(size);
            bytes += size;
        }
        cx.effects.push(Effect::Continue);
    }

    /// Proposes an empty entry if a waiting operation, a hold or an old value expires now, because log time and
    /// date only advance with entries.
    fn expire(&mut self, cx: &mut Context<'_>) {
        if self.is_serving() && self.can_propose() && self.replication.clock.take_expired(cx.common.now) {
            cx.effects.timer(Timer::LeaderExpiry);
            self.replication.append(EntryContent::Commands(Vec::new()), cx);
        }
    }

    fn on_accepted(&mut self, node: NodeId, accepted: &Accepted, cx: &mut Context<'_>) {
        if !self.replication.on_accepted(node, accepted, cx) {
            return;
        }
        self.acknowledge(cx);
        if self.replication.choose(cx) {
            self.propose(cx);
            self.expire(cx);
        }
        self.handovers.notify_successor(&self.replication, cx);
        self.advance_member_changes(cx);
    }

    /// Sends the responses that waited for disks, as far as these have progressed.
    fn acknowledge(&mut self, cx: &mut Context<'_>) {
        let followers = &self.replication.followers;
        self.commands.on_written(followers.written(), cx.effects);
        let everywhere = planted!(
            Bug::AllOnMajority => followers.accepted_by_quorum(&cx.common.membership),
            else followers.accepted_by_all(&cx.common.membership)
        );
        self.acks.on_accepted(everywhere, cx.effects);
    }

    fn on_heartbeat_ack(&mut self, node: NodeId, ack: &HeartbeatAck, cx: &mut Context<'_>) {
        if self.ballot() != ack.ballot {
            return;
        }
        let now = cx.common.now;
        let sent = self.replication.clock.clocks.round_start(ack.round);
        let voter = self.replication.followers.on_heartbeat_ack(node, ack, sent, now);
        self.advance_member_changes(cx);
        let Some(voter) = voter else { return };

        let clocks = &mut self.replication.clock.clocks;
        if clocks.on_answer(voter, ack.round, ack.clock, now) {
            clocks.update_offset(cx.common);
        }

        self.update_pressure(cx);
        if let Some(space) = self.replication.followers.free_space(cx.common).filter(|_| self.is_serving())
            && self.reported_space.replace(space) != Some(space)
        {
            cx.effects.send_local(RoleKind::Mover, LocalMessage::FreeSpace(space));
        }

        if let Some(digest) = ack.digest
            && self.digests.on_digest(node, digest, cx)
        {
            if self.diverged().is_empty() {
                self.propose(cx);
            } else {
                self.commands.refuse(&Response::refused(RefusalReason::NoQuorum), cx);
            }
        }

        self.rounds.on_ack(voter, ack.round, &cx.common.membership);
        while let Some(round) = self.rounds.take_confirmed(&cx.common.membership) {
            round.answer(&mut self.acks, cx);
            self.acknowledge(cx);
            self.start_read_round(cx);
        }
    }

    /// Begins a round for the reads and other requests that have arrived, unless too many are in progress.
    fn start_read_round(&mut self, cx: &mut Context<'_>) {
        if !self.is_serving() || self.choice.holds_requests() {
            return;
        }
        // The successor in a handover will confirm them, or this leader if the handover fails.
        let is_handed_over = self.handovers.is_successor_notified();
        planted!(
            Bug::ReadUnconfirmed => if !is_handed_over { self.answer_unconfirmed(cx) },
            Bug::ReadWhileHandingOver => if self.handovers.is_open() { self.answer_unconfirmed(cx) },
            else {}
        );
        if !is_handed_over {
            self.rounds.start(&mut self.replication, cx);
        }
    }

    /// Handles a promise that arrives after the election.
    pub(super) fn on_late_promise(&mut self, node: NodeId, promise: &Promise, cx: &mut Context<'_>) -> PhaseChange {
        assert_eq!(promise.ballot, self.ballot(), "a promise only counts for its own ballot");
        let is_new = self.replication.followers.get(node).is_some_and(|follower| follower.is_new_promise(promise));
        if !is_new || !promise.last || self.members.is_old_copy(node) {
            return PhaseChange::Stay;
        }

        let chosen = self.replication.log().chosen();
        let is_own_start_applied = cx.common.forks.lineage.last() == self.lineage.last();
        if !cx.compare_logs(node, promise, if is_own_start_applied { chosen } else { Slot(0) }) {
            self.replication.followers.forget(node, cx.common.now);
        } else if !is_own_start_applied && promise.evidence.mark.is_some_and(|mark| self.is_outdated_by(mark)) {
            // Nothing may be chosen yet in place of these entries. The next election includes this replica.
            cx.effects.notice(Event::StepDown, format!("{node} has chosen entries that the election has missed"));
            return PhaseChange::Follow { until: cx.common.back_off(), notify: false };
        } else {
            self.add_follower(node, promise, cx);
        }
        cx.merge_claims(node, &promise.evidence.claims);
        self.on_claims(node, &promise.evidence.claims, cx)
    }

    /// Whether the adopted log lacks chosen entries of an earlier leader.
    fn is_outdated_by(&self, mark: LogMark) -> bool {
        let lacks = mark.leadership.ballot <= self.ballot() && self.lineage.contradicts(Slot(0), mark);
        planted!(Bug::OldCopyVotes => false, Bug::LatePromiseChooses => false, else lacks)
    }

    /// Steps down if its log lacks the entries of a known claim. Otherwise tells a replica which of its `stored` claims
    /// are met or dismissed.
    pub(super) fn on_claims(&self, node: NodeId, stored: &Claims, cx: &mut Context<'_>) -> PhaseChange {
        let log = self.replication.log();
        if let Some(claim) = cx.common.forks.unmet(&self.lineage, log.length()).first() {
            cx.effects.notice(Event::StepDown, format!("{} knows of chosen entries that this log lacks", claim.source));
            cx.broadcast_claims();
            return PhaseChange::Follow { until: cx.common.back_off(), notify: false };
        }
        cx.common.forks.claims.remove_satisfied(|_| true);
        let met = stored.open().map(|claim| claim.mark).filter(|mark| self.lineage.has(log.chosen(), *mark));
        cx.send_claims(node, met.collect());
        PhaseChange::Stay
    }

    /// Synchronises a replica that has promised, unless it runs on an old copy of its disk.
    fn add_follower(&mut self, node: NodeId, promise: &Promise, cx: &mut Context<'_>) {
        let own = AcceptedPosition { ballot: self.ballot(), length: self.replication.log().length() };
        let Some(follower) = self.replication.followers.get(node) else { return };
        let voter = cx.common.membership.voter_id(node, promise.incarnation);
        let contradicts =
            |voter| cx.common.forks.peer_progress.contradicts(voter, own.ballot, AcceptedPosition::of(promise), own);
        if follower.has_lost_state(own.ballot, promise) || (!promise.maybe_truncated && voter.is_some_and(contradicts))
        {
            // A learner has not helped to choose anything, so it only starts over.
            return if voter.is_some() {
                self.exclude_old_copy(node, cx)
            } else {
                self.replication.followers.forget(node, cx.common.now)
            };
        }
        // Its chosen length says nothing about this log, because it may have learned entries chosen under a newer
        // ballot. Only what it accepts under this one counts.
        self.replication.followers.on_promise(&PromisedReplica::new(node, promise), cx.common);
        planted!(
            Bug::LatePromiseChooses => self.replication.followers.assume(node, promise.chosen.min(own.length)),
            Bug::OlderAcceptanceCounted => self.replication.followers.assume(node, promise.length.min(own.length)),
            else ()
        );
        self.replication.synchronise(node, promise.chosen, cx);
    }

    /// Handles a refusal: the replica has promised a higher ballot than this one, or not this one.
    pub(super) fn on_refused(&mut self, node: NodeId, refused: &Refused, cx: &mut Context<'_>) -> PhaseChange {
        let promised = refused.promised;
        let own = AcceptedPosition { ballot: self.ballot(), length: self.replication.log().length() };
        let is_of_old_copy = |(replica, shown): (ReplicaId, AcceptedPosition)| {
            // It acknowledged entries under this ballot before it promised a higher one.
            (promised > own.ballot
                && self.replication.followers.has_acknowledged_more(own.ballot, node, refused.incarnation, shown))
                || cx.common.forks.peer_progress.contradicts(replica, promised, shown, own)
        };
        if cx.common.progress_in_refusal(node, refused).is_some_and(is_of_old_copy) {
            self.exclude_old_copy(node, cx); // Its later promises cannot elect a leader either.
            return PhaseChange::Stay;
        }

        cx.common.ballots.highest = cx.common.ballots.highest.max(promised);
        if promised > own.ballot {
            // During a handover, a heartbeat of the successor will follow soon, so waiting requests stay.
            return if self.supersede(promised) { PhaseChange::Stay } else { cx.depose(own.ballot, promised) };
        }
        // A replica that has learned entries of this ballot names it, but has not promised it.
        if refused.ballot == own.ballot {
            self.replication.on_unpromised(node, cx);
        }
        PhaseChange::Stay
    }

    /// Excludes a node that has less than it had acknowledged, because it runs on an old copy of its disk. Nothing from
    /// it counts any more, and a member change follows as soon as possible.
    fn exclude_old_copy(&mut self, node: NodeId, cx: &mut Context<'_>) {
        if self.members.add_old_copy(node) {
            self.replication.followers.forget(node, cx.common.now);
            self.digests.forget(node, cx.common.majority());
            let detail = format!("{node} has less than it had acknowledged: it counts as a lost disk");
            cx.effects.notice(Event::OldDisk, detail);
        }
    }

    /// Handles the promise of a higher ballot. Returns true if it may be that of the successor in a handover,
    /// whose first heartbeat will end this leadership.
    pub(super) fn supersede(&mut self, promised: Ballot) -> bool {
        promised > self.ballot() && self.handovers.supersede()
    }

    /// Handles a broken connection to a node's process.
    pub(super) fn on_link_lost(&mut self, node: NodeId, cx: &mut Context<'_>) -> PhaseChange {
        self.replication.followers.on_link_lost(node, cx.common.now);
        let step = self.handovers.on_link_lost(node, &self.replication, cx);
        self.after_handover_step(step, cx)
    }

    pub(super) fn on_backlog(&mut self, backlog: &Backlog, common: &Common) {
        self.replication.followers.on_backlog(backlog, common);
    }

    fn after_handover_step(&mut self, step: HandoverAction, cx: &mut Context<'_>) -> PhaseChange {
        match step {
            HandoverAction::Continue => PhaseChange::Stay,
            HandoverAction::Resume => {
                self.start_read_round(cx);
                self.propose(cx);
                PhaseChange::Stay
            }
            HandoverAction::Follow(until) => PhaseChange::Follow { until, notify: false },
        }
    }

    /// Handles a change of the known members. `leader` is the last leader whose first entry is applied.
    pub(super) fn on_members(&mut self, leader: Ballot, cx: &mut Context<'_>) -> PhaseChange {
        // A deposed leader may have counted the wrong members until now.
        if self.ballot() < leader {
            cx.effects.notice(Event::Deposed, format!("{leader} has led"));
            return PhaseChange::Follow { until: cx.common.back_off(), notify: false };
        }
        if cx.common.me().is_none() {
            return self.resign(cx);
        }
        for node in self.replication.followers.update_members(&cx.common.membership, cx.common.now) {
            self.digests.forget(node, cx.common.majority());
        }
        self.members.on_applied(cx);
        // Some may have waited for a voter that is gone.
        self.acknowledge(cx);
        self.propose(cx);
        PhaseChange::Stay
    }

    /// Ends a leadership whose replica was removed by an entry that it has adopted. All followers learn that this
    /// entry is chosen, and suspect their leader in the order of succession.
    fn resign(&self, cx: &mut Context<'_>) -> PhaseChange {
        cx.effects.notice(Event::StepDown, "its replica is no longer a voter".to_owned());
        for (node, _) in self.replication.followers.iter() {
            self.replication.send_commit(node, cx);
        }
        PhaseChange::Follow { until: cx.common.back_off(), notify: false }
    }

    fn advance_member_changes(&mut self, cx: &mut Context<'_>) {
        match self.members.advance(&self.handovers, &mut self.replication, cx) {
            ChangeAction::Continue => {}
            ChangeAction::Resume => self.propose(cx),
            ChangeAction::HandOver(to) => self.handovers.begin(to, Fallback::GiveUp, Vec::new(), &self.replication, cx),
        }
    }

    /// Ends this leadership: waiting clients are redirected to the next leader, where they retry with the same ids.
    pub(super) fn end(self, cx: &mut Context<'_>) {
        if cx.common.leader.is_some_and(|leader| leader.node == cx.common.config.node) {
            cx.common.leader = None;
        }
        let deposed = cx.common.deposed();
        let refusal = cx.common.refusal();
        self.handovers.end(self.replication.ballot(), cx);
        let (proposed, queued) = self.commands.into_origins();
        // What is in the log may still be chosen, so its clients must not take the refusal for final.
        let taken = proposed.chain(self.acks.into_origins()).map(|origin| (origin, deposed.clone()));
        let others = queued.chain(self.rounds.into_origins()).chain(self.members.into_origins());
        cx.common.answers.send(taken.chain(others.map(|origin| (origin, refusal.clone()))), cx.effects);
    }

    pub(super) fn status(&self, common: &Common, mut status: LeaderStatus) -> LeaderStatus {
        status.latency.avoided = leader_choice::avoided(&self.replication, common);
        LeaderStatus {
            phase: if self.is_serving() { LeaderPhase::Serving } else { LeaderPhase::Leading },
            waiting: self.commands.len() as u64,
            in_flight: self.replication.in_flight() as u64,
            clocks: Some(Box::new(self.replication.clock.status(common))),
            differ: self.diverged().to_vec(),
            followers: self.replication.followers.status(common, self.replication.log().chosen()),
            ..status
        }
    }

    pub(super) fn summary(&self) -> RoleSummary {
        let log = self.replication.log();
        let accepted = self.replication.followers.iter().map(|(node, follower)| {
            if follower.synchronised {
                format!("{node} {}", follower.accepted)
            } else {
                format!("{node} not synchronized")
            }
        });
        let mut summary = vec![
            ("leads with", self.ballot().to_string()),
            ("log length", log.length().to_string()),
            ("chosen", log.chosen().to_string()),
            ("accepted by", accepted.collect::<Vec<_>>().join(", ")),
            ("commands waiting", self.commands.len().to_string()),
        ];
        if self.handovers.is_open() {
            summary.push(("leader handover", "under way".to_owned()));
        }
        summary
    }

    pub(super) fn check(&self, common: &Common) {
        let own = Some(KnownLeader { ballot: self.ballot(), node: common.config.node });
        assert!(common.leader == own && !common.no_quorum, "a leader that gives up follows at once");
        assert!(!self.handovers.is_open() || !self.members.is_exclusive(), "a successor knows the members");
        self.replication.check(common);
        self.commands.check();
        self.rounds.check();
        self.acks.check();
        self.handovers.check(&self.replication);
        self.members.check(&self.replication);
        self.digests.check();
    }
}

//! Phase 1: collects promises, and determines the log that the candidate must adopt.
//!
//! This is the prepare phase of Sequence Paxos (Haridi, Kroll and Carbone, 2020). The `paxos` module has the proof.
//! That proof assumes that disks forget nothing, so the candidate also discounts promises from truncated logs and old
//! copies of disks.
//!
//! A *claim* is another party's statement that this group has chosen certain entries; see `forks`.
//!
//! # Invariants
//!
//! - The ballot is durable or [reserved](reserved_round) at the local replica before any other replica sees it, so a
//!   restart never reuses it.
//! - Only a candidate whose own promise is durable wins.
//! - A promise counts only when it is complete, and only for its own ballot.
//! - A candidate wins only after it has applied every entry that its quorum knows to be chosen.
//! - The quorum has a majority of the applied members, and of each set of members in the adopted log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::paxos::membership::Membership;
use crate::paxos::peer_progress::{AcceptedPosition, PeerProgress};
use crate::paxos::{are_leaders_in_order, reserved_round};
use crate::role::local::ApplyProgress;
use crate::role::{Backlog, Direction, Event, LocalMessage, Timer};
use drachma_ledger::RESTORED_SLOT;
use drachma_protocol::delay::MAX_TIMEOUT;
use drachma_protocol::ids::{Ballot, Incarnation, NodeId, ReplicaId, Slot};
use drachma_protocol::log::claim::Claim;
use drachma_protocol::log::lineage::Leadership;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::paxos::{Prepare, Promise, Refused};
use drachma_protocol::model::Member;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::Nothing;

use super::LeaderConfig;
use super::clocks::GroupClock;
use super::common::{Common, Context, PhaseChange};
use super::failure_detector::MAX_EXCUSED_SILENCE;
use super::response_times::ElectionRequest;

/// Time after which a missing promise is requested again. It needs no backoff: the request is small, it keeps the other
/// node from campaigning, and the acceptor does not repeat a large promise that may still be on its way.
const RETRY_INTERVAL: Span = Span::from_millis(50);

/// A candidate, with the promises received so far.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) ballot: Ballot,
    is_handover: bool,
    promises: BTreeMap<NodeId, PartialPromise>,
    // The request for the others, if they were asked before the local replica's promise was on disk.
    early: Option<Prepare>,
    // The nodes that were asked.
    asked: BTreeSet<NodeId>,
    // The local replica's chosen and applied lengths.
    chosen: Slot,
    applied: Slot,
    // The ballot of the last leader before the adopted entries.
    leader: Ballot,
    retry_at: Time,
    until: Time,
    // When the other replicas were first asked.
    asked_at: Option<Time>,
    // The nodes that have sent a whole promise, even if it was discarded since.
    answered: BTreeSet<NodeId>,
    // When the election started, and the clocks of the replicas that have promised.
    since: Time,
    clocks: GroupClock,
    // Whether only the wait after a start keeps it from winning.
    is_waiting: bool,
    // The claims that it has last sent to the replicas as unmet.
    unmet: Vec<Claim>,
    // For a planted bug, in which the previous leader's request replaces promises.
    #[cfg(any(feature = "planted", debug_assertions))]
    pub(super) is_appointed: bool,
}

/// A promise whose parts are still arriving.
#[derive(Clone, Debug)]
struct PartialPromise {
    promise: Promise,
    is_complete: bool,
}

impl Candidate {
    pub(super) fn next_deadline(&self) -> Time {
        self.retry_at.min(self.until)
    }

    /// Whether it waits for a majority to answer, or for the end of the wait after a start.
    pub(super) fn is_waiting(&self, common: &Common) -> bool {
        self.is_waiting || !common.majority().is_quorum(self.answered.len())
    }

    /// The end of the wait for slow voters, which applies if the quorum includes a replica that has just started.
    fn grace_deadline(&self, config: &LeaderConfig) -> Time {
        self.since + config.restart_wait.min(LeaderConfig::restart_wait(config.leader_timeout))
    }

    /// The last accepted ballot of this node's log, and the length accepted under it.
    pub(super) fn reached(&self, own: NodeId) -> AcceptedPosition {
        self.promises.get(&own).map(|partial| AcceptedPosition::of(&partial.promise)).unwrap_or_default()
    }

    pub(super) fn promised_by(&self) -> impl Iterator<Item = NodeId> {
        self.complete_promises().map(|(node, _)| *node)
    }

    fn complete_promises(&self) -> impl Iterator<Item = (&NodeId, &Promise)> {
        self.promises.iter().filter(|(_, partial)| partial.is_complete).map(|(node, partial)| (node, &partial.promise))
    }

    /// Removes promises with a log that cannot be applied, and returns their nodes.
    fn drop_disordered(&mut self) -> Vec<NodeId> {
        let chosen = self.chosen;
        let leader = self.leader;
        let ballot = self.ballot;
        let is_disordered = |promise: &Promise| {
            let known = chosen.distance_from(promise.start).min(promise.entries.len());
            !are_leaders_in_order(&promise.entries[known..], leader, ballot)
        };
        let gone = self.promises.extract_if(.., |_, partial| partial.is_complete && is_disordered(&partial.promise));
        gone.map(|(node, _)| node).collect()
    }

    /// Adds a part; returns whether the promise is now complete. Drops parts that do not fit; the missing ones are
    /// requested again.
    fn add(&mut self, node: NodeId, own: NodeId, part: Promise) -> bool {
        // A promise omits the entries that either side knows to be chosen.
        let own_chosen = self.promises.get(&own).map(|partial| partial.promise.chosen);
        let own_chosen = own_chosen.or(self.early.as_ref().map(|early| early.chosen)).unwrap_or_default();
        let first = if node == own { part.chosen } else { part.chosen.max(own_chosen) };
        let is_last = part.last;
        let log_state = |promise: &Promise| (promise.accepted, promise.length, promise.chosen);
        // The others send their entries only if they are better than the log in the request, so no other may stand in.
        let is_announced = |early: &Prepare| (early.accepted, early.length, early.chosen) == log_state(&part);
        if node == own && !self.early.as_ref().is_none_or(is_announced) {
            return false;
        }
        match self.promises.get_mut(&node) {
            Some(partial) if partial.is_complete => return false,
            Some(PartialPromise { promise, is_complete })
                if log_state(promise) == log_state(&part)
                    && part.start == promise.start.plus(promise.entries.len())
                    && part.start > first =>
            {
                promise.entries.extend(part.entries);
                *is_complete = is_last;
            }
            _ if part.start == first => {
                self.promises.insert(node, PartialPromise { promise: part, is_complete: is_last });
            }
            _ => return false,
        }
        is_last
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PromisedReplica {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) process_nonce: u64,
    pub(super) chosen: Slot,
}

impl PromisedReplica {
    pub(super) fn new(node: NodeId, promise: &Promise) -> PromisedReplica {
        let Promise { incarnation, process_nonce, chosen, .. } = *promise;
        PromisedReplica { node, incarnation, process_nonce, chosen }
    }
}

#[derive(Debug)]
pub(super) struct ElectionResult {
    pub(super) ballot: Ballot,
    // The position of the first entry. All earlier ones are chosen, and known to the local replica.
    pub(super) start: Slot,
    pub(super) entries: Vec<Bytes>,
    pub(super) followers: Vec<PromisedReplica>,
    // Nodes that promised with less than they had acknowledged.
    pub(super) old_copies: Vec<NodeId>,
    // For the first entry of a group.
    pub(super) members: Option<Vec<Member>>,
    // The wall clocks of the replicas that have promised.
    pub(super) clocks: GroupClock,
}

impl Candidate {
    /// Starts an election by asking the local replica, which says when the others may see the ballot. Returns `None` if
    /// this replica may not campaign, or there is no higher ballot.
    pub(super) fn campaign(is_handover: bool, cx: &mut Context<'_>) -> Option<Candidate> {
        let common = &mut *cx.common;
        let me = common.me().filter(|_| common.may_campaign())?;
        // Real elections never exhaust the rounds, but a faulty peer may have sent the last one. Wrapping around would
        // reuse a ballot.
        let maybe_used = common.ballots.highest.round.max(reserved_round(common.config.promise).unwrap_or(0));
        let Some(round) = maybe_used.checked_add(1) else {
            cx.effects.trace(Event::NoBallotLeft, || format!("after {}", common.ballots.highest));
            return None;
        };
        let ballot = planted!(
            Bug::BallotContinued => super::planted::continued_ballot(common, round, me),
            else Ballot { round, replica: me }
        );

        common.membership.clear_pending();
        common.forks.claims.remove_satisfied(|_| true); // The promises bring those that are still open.
        common.ballots.highest = ballot;
        cx.report_election(Event::Campaign, format!("with {ballot}"));

        let common = &*cx.common;
        let candidate = Candidate {
            ballot,
            is_handover,
            promises: BTreeMap::new(),
            early: None,
            asked: BTreeSet::from([common.config.node]),
            chosen: Slot(0),
            applied: Slot(0),
            leader: Ballot::default(),
            retry_at: common.now + RETRY_INTERVAL,
            until: common.now + Span(common.election_timeout().0 * 2),
            asked_at: None,
            answered: BTreeSet::new(),
            since: common.now,
            clocks: GroupClock::new(common.config.heartbeat),
            is_waiting: false,
            unmet: Vec::new(),
            #[cfg(any(feature = "planted", debug_assertions))]
            is_appointed: false,
        };
        candidate.send_prepare(common.config.node, cx);
        Some(candidate)
    }

    fn send_prepare(&self, node: NodeId, cx: &mut Context<'_>) {
        let config = &cx.common.config;
        if let Some(early) = self.early.as_ref().filter(|_| node != config.node) {
            return cx.send(node, PaxosMessage::Prepare(early.clone()));
        }
        let own = self.promises.get(&config.node).filter(|partial| partial.is_complete);
        let (accepted, length, chosen) = match own {
            Some(PartialPromise { promise, .. }) => (promise.accepted, promise.length, promise.chosen),
            None => (Ballot::default(), Slot(0), Slot(0)),
        };
        let ballot = self.ballot;
        let incarnation = config.incarnation;
        let prepare = Prepare { ballot, accepted, length, chosen, incarnation, request_number: 0 };
        cx.send(node, PaxosMessage::Prepare(prepare));
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) -> PhaseChange {
        let now = cx.common.now;
        if now >= self.until {
            self.prolong(cx.common);
        }
        if now >= self.until {
            cx.effects.timer(Timer::LeaderCandidacyEnd);
            self.expect_late_promises(cx.common);
            cx.effects.trace(Event::ElectionFailed, || format!("{} promises", self.promises.len()));
            cx.common.no_quorum = !cx.common.majority().is_quorum(self.complete_promises().count());
            return PhaseChange::Follow { until: cx.common.back_off(), notify: true };
        }

        if now >= self.retry_at {
            cx.effects.timer(Timer::LeaderPrepareRetry);
            let grace_deadline = Some(self.grace_deadline(&cx.common.config)).filter(|until| now < *until);
            self.retry_at = grace_deadline.map_or(now + RETRY_INTERVAL, |until| until.min(now + RETRY_INTERVAL));
            if let next @ PhaseChange::Lead(_) = self.try_to_win(cx) {
                return next;
            }
            let is_open = |node: &NodeId| !self.promises.get(node).is_some_and(|partial| partial.is_complete);
            for node in self.asked.iter().copied().filter(is_open) {
                self.send_prepare(node, cx);
            }
            if cx.common.start_wait.awaits_groups {
                // The local replica then asks the silent groups again.
                self.send_prepare(cx.common.config.node, cx);
            }
        }
        PhaseChange::Stay
    }

    /// Lets the promises that arrive after the end of this candidacy show how long the next one must last.
    fn expect_late_promises(&self, common: &mut Common) {
        let sent = self.asked_at.unwrap_or(self.since);
        common.response_times.on_expired(ElectionRequest::Prepare(self.ballot), sent, self.answered.clone());
    }

    /// Moves the deadline if the replicas have proved slower since it was set, or if the local one is still writing its
    /// promise. Another ballot would only queue behind this one.
    fn prolong(&mut self, common: &Common) {
        self.until = self.since + Span(common.election_timeout().0 * 2);
        let is_writing = !self.answered.contains(&common.config.node) && common.ballots.promised == self.ballot;
        if planted!(Bug::FixedElectionDeadline => false, else is_writing) && common.now < self.since + MAX_TIMEOUT {
            self.until = self.until.max(common.now + RETRY_INTERVAL);
        }
    }

    /// Prolongs the election while bytes arrive from a node whose promise is missing, because a promise may be large.
    pub(super) fn on_backlog(&mut self, backlog: &Backlog, common: &Common) {
        let is_awaited = self.asked.contains(&backlog.node) && !self.answered.contains(&backlog.node);
        let is_recent = common.now.since(self.since) < MAX_EXCUSED_SILENCE;
        if backlog.direction == Direction::Inbound && is_awaited && is_recent {
            self.until = self.until.max(common.now + common.election_timeout());
        }
    }

    /// Asks the voters that were not asked yet: of the applied members, and of each change in the log to adopt.
    fn ask_voters(&mut self, cx: &mut Context<'_>) {
        let mut nodes = cx.common.membership.voter_nodes();
        planted!(
            Bug::NewMembersNotAsked => (),
            else nodes.extend(cx.common.membership.voters().map(|member| member.node))
        );
        nodes.retain(|node| self.asked.insert(*node));
        for node in nodes {
            self.send_prepare(node, cx);
        }
    }

    /// Asks the others while the local replica still writes its promise, so that all disks work at the same time.
    /// Not in a handover: if this disk proves slow or hung, the old leader should stay in office meanwhile.
    pub(super) fn on_early_prepare(&mut self, prepare: Prepare, cx: &mut Context<'_>) {
        if prepare.ballot == self.ballot && self.promises.is_empty() && !self.is_handover {
            self.early = Some(prepare);
            self.asked_at = Some(cx.common.now);
            self.ask_voters(cx);
        }
    }

    pub(super) fn on_promise(&mut self, node: NodeId, promise: Promise, cx: &mut Context<'_>) -> PhaseChange {
        assert_eq!(promise.ballot, self.ballot, "a promise only counts for its own ballot");
        let Some(voter) = cx.common.membership.voter_id(node, promise.incarnation) else {
            cx.report_election(Event::IgnoreNotMember, format!("{node} promises with a replica that was not admitted"));
            // Its admission may be among the entries that this log has lost.
            cx.claim_writes_of(node, &promise, self.applied);
            return PhaseChange::Stay;
        };

        let own = cx.common.config.node;
        let now = cx.common.now;
        if node == own {
            self.chosen = self.chosen.max(promise.chosen);
        }
        cx.merge_claims(node, &promise.evidence.claims);
        if promise.evidence.is_unchecked {
            cx.common.start_wait.on_unchecked(node, promise.process_nonce, self.since);
        }

        let clock = promise.clock;
        cx.common.old_copies.on_promise(node, AcceptedPosition::of(&promise));
        if !self.add(node, own, promise) {
            return PhaseChange::Stay;
        }
        self.clocks.add_reading(voter, clock, self.since, now);
        // During the wait after a start, a promise shows when its node came up, not how slow it is.
        if self.answered.insert(node) && !self.is_waiting {
            let asked_at = self.asked_at.filter(|_| node != own).unwrap_or(self.since);
            cx.common.response_times.on_promise(node, now.since(asked_at));
        }
        for (other, old) in [(node, own), (own, node)] {
            if self.is_contradicted_by(other, old, cx.common) {
                cx.report_election(
                    Event::OldDisk,
                    format!("{old} has less than it had acknowledged, as {other} knows"),
                );
            }
        }
        for old in self.old_copies(cx.common) {
            cx.common.old_copies.add(old, AcceptedPosition::of(&self.promises[&old].promise));
        }
        if node == own {
            // The ballot is now durable here, so other replicas may see it.
            self.asked_at.get_or_insert(now);
            self.ask_voters(cx);
        }
        self.try_to_win(cx)
    }

    /// Handles a refusal: the replica has promised a higher ballot, or not this one.
    pub(super) fn on_refused(&mut self, node: NodeId, refused: &Refused, cx: &mut Context<'_>) -> PhaseChange {
        let own = self.reached(cx.common.config.node);
        let contradicts =
            |(replica, shown)| cx.common.forks.peer_progress.contradicts(replica, refused.promised, shown, own);
        if let Some((_, shown)) = cx.common.progress_in_refusal(node, refused).filter(|found| contradicts(*found)) {
            cx.common.old_copies.add(node, shown);
            return PhaseChange::Stay; // Its later promises cannot elect a leader either.
        }
        cx.common.ballots.highest = cx.common.ballots.highest.max(refused.promised);
        if refused.promised <= self.ballot {
            return PhaseChange::Stay;
        }
        self.expect_late_promises(cx.common);
        cx.depose(self.ballot, refused.promised)
    }

    /// Handles a change of the known members. Promises of non-members do not count. `applied` is the local replica's
    /// applied length, `leader` the last leader whose first entry is applied.
    pub(super) fn on_members(&mut self, applied: Slot, leader: Ballot, cx: &mut Context<'_>) -> PhaseChange {
        // The adopted log must continue the state that these members come from.
        self.record_applied(applied, applied, leader);
        let membership = &cx.common.membership;
        self.promises.retain(|node, partial| membership.voter_id(*node, partial.promise.incarnation).is_some());
        self.try_to_win(cx)
    }

    pub(super) fn on_applied(&mut self, applied: &ApplyProgress, cx: &mut Context<'_>) -> PhaseChange {
        self.record_applied(applied.applied, applied.chosen, applied.leader);
        self.try_to_win(cx)
    }

    fn record_applied(&mut self, applied: Slot, chosen: Slot, leader: Ballot) {
        assert!(applied <= chosen, "only chosen entries are applied");
        self.applied = self.applied.max(applied);
        self.chosen = self.chosen.max(chosen);
        self.leader = self.leader.max(leader);
    }

    /// Wins the election if the promises suffice, and the local replica has applied all entries known to be chosen.
    pub(super) fn try_to_win(&mut self, cx: &mut Context<'_>) -> PhaseChange {
        let was_waiting = std::mem::take(&mut self.is_waiting);
        if !self.complete_promises().any(|(node, _)| *node == cx.common.config.node) {
            return PhaseChange::Stay;
        }

        // Catch up first. Promises omit chosen entries, so a candidate that lacks some would propose in their slots.
        let own = cx.common.config.node;
        let applied = self.applied;
        self.promises.retain(|node, partial| *node == own || cx.compare_logs(*node, &partial.promise, applied));
        self.drop_stalled_promises(cx.common);
        if planted!(Bug::ProposedBelowChosen => false, else self.chosen < self.highest_chosen()) {
            return PhaseChange::Stay; // The local replica is fetching the missing entries.
        }
        if self.applied < self.chosen {
            return PhaseChange::Stay; // The unapplied entries may change the members.
        }

        for node in self.drop_disordered() {
            let detail = format!("{node} promises with leaders that do not follow each other");
            cx.effects.notice(Event::IgnoreMalformed, detail);
        }
        let common = &mut *cx.common;
        // A change of members in the adopted log may be chosen, and its voters may have chosen further entries. So the
        // quorum must include a majority of them, too.
        common.membership.set_pending(&self.best_log(common.config.node).unwrap_or_default());
        if common.me() != Some(self.ballot.replica) {
            return PhaseChange::Stay; // The group's first entry lists other members.
        }
        self.ask_voters(cx);

        if self.are_tails_lost(cx.common) {
            cx.effects.send_local(RoleKind::Replica, LocalMessage::TailsLost(Nothing {}));
            return PhaseChange::Stay;
        }
        let Some(result) = self.count_promises(cx.common) else { return PhaseChange::Stay };
        if self.lacks_claimed_entries(&result, cx) {
            return PhaseChange::Stay;
        }

        // Paxos allows this candidate to lead now. But replicas that have just started may all run on old copies of
        // their disks, so give the silent ones time to reveal that.
        self.is_waiting = self.must_wait(cx.common, |since| cx.common.now < since + cx.common.config.restart_wait);
        if !self.is_waiting {
            self.record_old_majority(cx.common);
            return PhaseChange::Lead(Box::new(result));
        }
        if !was_waiting {
            let detail = "waiting up to `start_wait` for the other voters and groups, which may know of newer writes";
            cx.effects.notice(Event::AwaitVoters, detail.to_owned());
        }
        self.until = self.until.max(cx.common.now + cx.common.config.leader_timeout + RETRY_INTERVAL);
        cx.common.backoff.reset();
        PhaseChange::Stay
    }

    /// Records if the election is won although a majority runs on old copies, because all voters have promised.
    fn record_old_majority(&self, common: &mut Common) {
        let nodes = self.old_copies(common);
        let replica = |node: &NodeId| common.membership.voter_id(*node, self.promises[node].promise.incarnation);
        let replicas: Vec<ReplicaId> = nodes.iter().filter_map(replica).collect();
        if common.membership.is_any_majority(|replica| replicas.contains(&replica)) {
            common.old_copies.on_resumed(nodes, common.now);
        }
    }

    /// Whether the adopted log lacks the entries of an open claim. If so, tells the replicas.
    fn lacks_claimed_entries(&mut self, result: &ElectionResult, cx: &mut Context<'_>) -> bool {
        let detector = &mut cx.common.forks;
        let mut lineage = detector.lineage.clone();
        for leadership in Leadership::among(result.start, &result.entries) {
            // The replica reports its lineage before its applied length.
            if lineage.last().is_none_or(|last| last.slot < leadership.slot) {
                lineage.push(leadership);
            }
        }
        let length = result.start.plus(result.entries.len());
        // Only the claims in this node's promise are older than all promises. The next election confirms the others.
        let earlier = self.promises[&cx.common.config.node].promise.evidence.claims.open();
        for claim in earlier.filter(|claim| !lineage.has(length, claim.mark)) {
            detector.claims.add(Claim { is_confirmed: true, ..claim.clone() });
        }
        let unmet = detector.unmet(&lineage, length);
        if unmet.is_empty() {
            return false;
        }
        if unmet != self.unmet {
            self.unmet = unmet;
            cx.broadcast_claims();
        }
        true
    }

    /// Whether a voter or a group is silent, and every quorum needs a replica that has just started. `is_recent` is
    /// given the time at which such a replica first took part in an election.
    fn must_wait(&self, common: &Common, is_recent: impl Fn(Time) -> bool) -> bool {
        let old_copies = self.old_copies(common);
        let mut heard = BTreeSet::new();
        let mut settled = BTreeSet::new();
        let mut is_any_recent = false;
        for (node, promise) in self.complete_promises() {
            let replica = common.membership.voter_id(*node, promise.incarnation);
            heard.extend(replica);
            if promise.evidence.is_unchecked && common.start_wait.since(*node).is_some_and(&is_recent) {
                is_any_recent = true;
            } else if !promise.maybe_truncated && !old_copies.contains(node) {
                settled.extend(replica);
            }
        }
        let are_all_heard =
            common.membership.includes_all(|replica| heard.contains(&replica)) && !common.start_wait.awaits_groups;
        is_any_recent && !are_all_heard && !common.membership.is_quorum(|replica| settled.contains(&replica))
    }

    /// Whether the replicas that have provably lost the end of their logs are a majority of any set of voters. They may
    /// have chosen an entry among themselves, so then not even the promises of all suffice. Otherwise each majority
    /// that has accepted an entry includes a replica that still has it.
    ///
    /// Waiting for a log that reaches as far as each damaged one did could take forever: the damaged log's last entry
    /// may be unchosen, or its promise may be for a candidate that has failed.
    ///
    /// An old copy of a disk has provably lost entries too, so it counts beside a lost tail. That includes a copy of a
    /// running disk, which may end in a torn write. Old copies alone are left to the claims, since a group that was
    /// restored as a whole must be able to start.
    fn are_tails_lost(&self, common: &Common) -> bool {
        let has_lost_tail = |promise: &Promise| planted!(Bug::LostTailsElect => false, else promise.lost_tail);
        if !self.complete_promises().any(|(_, promise)| has_lost_tail(promise)) {
            return false;
        }
        let membership = &common.membership;
        let has_forgotten = |node: NodeId| self.promised_by().any(|other| self.shows_less(node, other, common));
        let lost = self.complete_promises().filter(|(node, promise)| has_lost_tail(promise) || has_forgotten(**node));
        let lost: Vec<ReplicaId> =
            lost.filter_map(|(node, promise)| membership.voter_id(*node, promise.incarnation)).collect();
        membership.is_any_majority(|replica| lost.contains(&replica))
    }

    /// The greatest chosen length among the promises.
    fn highest_chosen(&self) -> Slot {
        self.complete_promises().map(|(_, promise)| promise.chosen).max().unwrap_or_default()
    }

    /// Stops waiting for chosen entries that do not arrive, by dropping the promises that report them. The only replica
    /// that knows them to be chosen may have lost them with its snapshot.
    ///
    /// This is safe because a dropped promise is like a lost message: any quorum of the others includes a replica that
    /// has accepted the entries. But if their logs are shorter or contradicted, they are old copies, and the promise
    /// must stay.
    fn drop_stalled_promises(&mut self, common: &Common) {
        let chosen = self.chosen;
        let target = self.highest_chosen();
        if chosen < target
            // Early enough that the replicas which have promised do not time out and campaign themselves.
            && common.now + Span(common.config.leader_timeout.0 / 2) >= self.since + common.election_timeout()
            && self.complete_promises().any(|(_, promise)| promise.chosen <= chosen && promise.length >= target)
            && self.old_copies(common).is_empty()
        {
            self.promises.retain(|_, partial| partial.promise.chosen <= chosen);
        }
    }

    /// The result of the election, if a quorum has promised.
    fn count_promises(&self, common: &Common) -> Option<ElectionResult> {
        let replica = |(node, promise): (&NodeId, &Promise)| common.membership.voter_id(*node, promise.incarnation);
        let old_copies = self.old_copies(common);
        let is_intact = |node: &NodeId, promise: &Promise| {
            planted!(Bug::TruncatedLogVotes => true, else !promise.maybe_truncated) && !old_copies.contains(node)
        };
        let heard: BTreeSet<ReplicaId> = self.complete_promises().filter_map(replica).collect();
        let certain = self.complete_promises().filter(|(node, promise)| is_intact(node, promise)).filter_map(replica);
        let certain: BTreeSet<ReplicaId> = certain.collect();

        // A log that may be truncated may have lost a chosen entry, so it cannot vouch for a quorum. It only counts if
        // all members have promised, because the entry's other acceptors are then included. The same applies to old
        // copies of disks: a group that was restored as a whole has no others.
        let all_promised = common.membership.includes_all(|replica| heard.contains(&replica));
        let has_quorum = common.membership.is_quorum(|replica| certain.contains(&replica));
        let waits = common.now < self.grace_deadline(&common.config) && self.must_wait(common, |_| true);

        // Only this node can have led with this ballot. If it was accepted already, this node's disk has forgotten
        // that, and leading again would give one ballot two logs.
        let is_reused = self.complete_promises().any(|(_, promise)| promise.accepted >= self.ballot);
        let is_reused = planted!(Bug::BallotContinued => false, Bug::OldCopyVotes => false, else is_reused);
        let is_old = is_reused || (has_quorum && old_copies.contains(&common.config.node));
        let has_won = (all_promised || has_quorum) && !waits && !is_old;
        if planted!(Bug::HandoverWithoutPhaseOne => !has_won && !self.is_appointed, else !has_won) {
            return None;
        }
        let old_copies = if has_quorum { old_copies } else { BTreeSet::new() };
        self.adopt(&common.membership, common.config.node, all_promised, old_copies)
    }

    /// The log with the highest (accepted ballot, length) among the promises, from the chosen length on.
    ///
    /// The ballot is compared first: a longer log of an older ballot may have entries that a later leader has replaced.
    fn best_log(&self, own: NodeId) -> Option<Vec<Bytes>> {
        let rank = |promise: &Promise| (promise.accepted, promise.length);
        let mut winner = self.promises.get(&own).map(|partial| &partial.promise)?;
        // A possibly truncated log may win: its intact part was accepted, and with a quorum of certain promises no
        // chosen entry is lost.
        for (_, promise) in self.complete_promises() {
            let is_better = planted!(
                Bug::AnyLogAdopted => true,
                Bug::OwnLogAdopted => false,
                Bug::LongestLogAdopted => promise.length > winner.length,
                else rank(promise) > rank(winner)
            );
            if is_better {
                winner = promise;
            }
        }
        let start = self.chosen;
        assert!(winner.start <= start, "entries before those in a promise are chosen, and known here by now");
        Some(winner.entries.iter().skip(start.distance_from(winner.start)).cloned().collect())
    }

    /// Whether the promise of `node` shows less than it had acknowledged, as the replica on `other` remembers it.
    fn shows_less(&self, node: NodeId, other: NodeId, common: &Common) -> bool {
        let promise =
            |node| self.promises.get(&node).filter(|partial| partial.is_complete).map(|partial| &partial.promise);
        let (Some(other), Some(promise)) = (promise(other), promise(node)) else { return false };
        let shown = AcceptedPosition::of(promise);
        let has = AcceptedPosition::of(other);
        let peer_progress = PeerProgress::from(other.evidence.remembered.clone());
        let replica = common.membership.voter_id(node, promise.incarnation);
        replica.is_some_and(|replica| peer_progress.contradicts(replica, self.ballot, shown, has))
    }

    /// Whether the replica on `other` proves that `node` runs on an old copy of its disk. A log that may be truncated
    /// has another reason to show less.
    fn is_contradicted_by(&self, other: NodeId, node: NodeId, common: &Common) -> bool {
        let is_intact = self.promises.get(&node).is_some_and(|partial| !partial.promise.maybe_truncated);
        is_intact && self.shows_less(node, other, common)
    }

    /// The nodes whose promises show less than they had acknowledged.
    fn old_copies(&self, common: &Common) -> BTreeSet<NodeId> {
        let is_old = |node: &NodeId| self.promised_by().any(|other| self.is_contradicted_by(other, *node, common));
        self.promised_by().filter(is_old).collect()
    }

    /// Adopts the winning log. Old copies of disks do not become followers.
    fn adopt(
        &self,
        membership: &Membership,
        own: NodeId,
        all_promised: bool,
        old_copies: BTreeSet<NodeId>,
    ) -> Option<ElectionResult> {
        let entries = self.best_log(own)?;
        let start = self.chosen;
        assert_eq!(self.applied, start, "a leader knows the members, so it has applied all chosen entries");

        // The first leader of a group names its members in the first entry. In a restored group, that follows a
        // snapshot.
        let is_just_restored =
            start == RESTORED_SLOT && self.leader == Ballot::default() && membership.known().is_none();
        let is_first_leader = (start == Slot(0) || is_just_restored) && entries.is_empty();
        let replica = |node: &NodeId, promise: &Promise| membership.voter_id(*node, promise.incarnation);
        let members = is_first_leader.then(|| {
            if let Some(fixed) = membership.first() {
                return fixed.to_vec();
            }
            assert!(all_promised, "a leader that names the first members has promises from all of them");
            let member = |(node, promise): (&NodeId, &Promise)| {
                Some(Member { replica: replica(node, promise)?, node: *node, incarnation: promise.incarnation })
            };
            self.complete_promises().filter_map(member).collect()
        });
        let followers = self
            .complete_promises()
            .filter(|(node, promise)| !old_copies.contains(node) && replica(node, promise).is_some());
        let followers = followers.map(|(node, promise)| PromisedReplica::new(*node, promise));
        let followers: Vec<PromisedReplica> = followers.collect();
        assert!(followers.iter().any(|follower| follower.node == own), "a leader has the promise of its own replica");
        let old_copies = old_copies.into_iter().collect();
        let clocks = self.clocks.clone();
        Some(ElectionResult { ballot: self.ballot, start, entries, followers, old_copies, members, clocks })
    }

    pub(super) fn check(&self, common: &Common) {
        assert!(self.applied <= self.chosen, "only chosen entries are applied");
        assert!(self.ballot <= common.ballots.highest, "`highest` includes this node's ballot");
    }
}

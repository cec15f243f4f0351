//! Tracks each follower's promise, accepted length and liveness.
//!
//! # Invariants
//!
//! - A follower's messages count only after the same process has promised this ballot. A restarted process may have
//!   another disk, so it must promise again.
//! - An accepted length counts only acknowledgements under this ballot, and never exceeds the leader's log.

use std::collections::BTreeMap;
use std::ops::Range;

use drachma_protocol::delay::DelayEstimate;
use drachma_protocol::ids::{Ballot, Incarnation, NodeId, ReplicaId, Slot};
use drachma_protocol::message::members::{CopyProgress, FollowerStatus};
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::message::paxos::{Accepted, Acknowledged, HeartbeatAck, Promise, Standing};
use drachma_protocol::model::{Member, Members};
use drachma_protocol::planted::planted;
use drachma_protocol::quorum::Quorum;
use drachma_protocol::time::{Span, Time};

use crate::leader::candidate::PromisedReplica;
use crate::leader::common::Common;
use crate::leader::failure_detector::excuses_silence;
use crate::paxos::membership::Membership;
use crate::paxos::peer_progress::AcceptedPosition;
use crate::role::{Backlog, Share, Shortage};

/// The followers of a leader, whether they vote or not, including its own replica.
#[derive(Clone, Debug)]
pub(super) struct Followers {
    // The leader's node.
    own: NodeId,
    all: BTreeMap<NodeId, Follower>,
    // Numbers the requests for promises.
    last_request: u64,
    // The last round of heartbeats that has begun.
    last_round: u64,
}

/// What a leader knows about the replica on a node.
#[derive(Clone, Debug, Default)]
pub(super) struct Follower {
    // The replica that has promised this ballot on that node. Until then nothing from it counts.
    pub(super) promised: Option<Incarnation>,
    // Its id, if it also is a voter. Otherwise it is a learner.
    pub(super) voter: Option<ReplicaId>,
    pub(super) synchronised: bool,
    pub(super) accepted: Slot,
    pub(super) last_heard: Time,
    // The last report of a backlog that holds up its responses, or the heartbeats that ask for them.
    last_backlog: Time,
    // The time from a heartbeat to its response, which waits for no disk.
    pub(super) round_trip: DelayEstimate,
    // How long it took to acknowledge the last entry that was timed, and the one that is being timed.
    pub(super) accept_time: Option<Span>,
    timed_entry: Option<(Slot, Time)>,
    pub(super) fitness: Fitness,
    // The chosen length and the version of the members on its disk.
    chosen: Slot,
    pub(super) members: ReplicaId,
    // `None` until its process has responded to a heartbeat.
    health: Option<FollowerHealth>,
    // When the connection to it last broke.
    connection_lost: Option<Time>,
    resent: Option<Resent>,
    process: Option<FollowerProcess>,
    // The first request for a promise whose response counts. Responses to earlier ones are of a replaced replica.
    first_request: u64,
}

/// Missing entries that are on their way to a follower, however long that takes.
///
/// A connection delivers in order. So they have arrived, or are lost, once the follower responds to a later round of
/// heartbeats. Until then its requests for them were made before they could arrive.
#[derive(Clone, Debug)]
struct Resent {
    slots: Range<Slot>,
    // The last round that began before they were sent.
    round: u64,
}

/// How well a follower would lead, the best first.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Fitness {
    Preferred,
    #[default]
    Ordinary,
    Slow,
}

/// The state of a follower's disk and memory.
#[derive(Clone, Copy, Debug)]
struct FollowerHealth {
    // The bytes that copies of shards may take on its disk.
    free_space: u64,
    is_memory_full: bool,
    disk: Pressure,
    share: Share,
    has_hole: bool,
    copy: Option<CopyProgress>,
}

/// The process of a replica that has promised this ballot. Messages of its other processes do not count.
///
/// If another process answers a request that was made after this one had responded, it started later. Its disk then
/// must have everything that this process had promised and acknowledged, or it is an old copy.
#[derive(Clone, Copy, Debug)]
struct FollowerProcess {
    incarnation: Incarnation,
    process_nonce: u64,
    // The number of the last request when this process last responded.
    last_request: u64,
    // The greatest length that this process, or an earlier one, has acknowledged under this ballot.
    acknowledged: Slot,
    // `None` until this process has responded to a heartbeat.
    formats: Option<FormatReport>,
}

/// The format versions in the latest response of a process to a heartbeat.
#[derive(Clone, Copy, Debug)]
pub(super) struct FormatReport {
    pub(super) round: u64,
    pub(super) known: u8,
    pub(super) stored: u8,
}

impl Follower {
    fn new(now: Time) -> Follower {
        Follower { last_heard: now, ..Follower::default() }
    }

    pub(super) fn is_witness(&self) -> bool {
        self.promised.is_some_and(Incarnation::is_witness)
    }

    /// Whether the follower needs a peer to repair its disk; `None` until it has reported.
    pub(super) fn has_hole(&self) -> Option<bool> {
        self.health.map(|health| health.has_hole)
    }

    fn free_space(&self) -> Option<u64> {
        self.health.map(|health| health.free_space)
    }

    fn is_memory_full(&self) -> bool {
        self.health.is_some_and(|health| health.is_memory_full)
    }

    /// How short its node is of disk space.
    pub(super) fn disk(&self) -> Pressure {
        self.health.map_or(Pressure::None, |health| health.disk)
    }

    /// How short its node is of memory or disk space.
    pub(super) fn pressure(&self) -> Pressure {
        self.disk().max(if self.is_memory_full() { Pressure::Full } else { Pressure::None })
    }

    /// The format versions that the follower's current process has reported.
    pub(super) fn formats(&self) -> Option<FormatReport> {
        self.process.filter(|_| self.promised.is_some())?.formats
    }

    /// Whether the follower has reported that it does not support a format version.
    pub(super) fn is_older_than(&self, version: u8) -> bool {
        self.formats().is_some_and(|report| report.known < version)
    }

    /// Whether it has promised, and responded recently.
    fn responds(&self, common: &Common) -> bool {
        self.promised.is_some() && common.now.since(self.last_heard) < common.config.leader_timeout
    }

    /// The silence after which it no longer counts for the quorum. One lost packet stalls a connection for a round trip.
    fn silence_limit(&self, floor: Span) -> Span {
        self.round_trip.upper_bound().max(floor)
    }

    /// Whether it has promised, and has responded recently or is held up by a backlog.
    fn shows_life(&self, timeout: Span, now: Time) -> bool {
        self.promised.is_some() && now.since(self.last_heard.max(self.last_backlog)) < self.silence_limit(timeout)
    }

    pub(super) fn knows_it_votes(&self, common: &Common) -> bool {
        let is_founder = |voter: ReplicaId| voter.0 as usize <= common.config.founders.len();
        self.voter.is_some_and(|voter| is_founder(voter) || self.members >= voter)
    }

    fn is_process(&self, process_nonce: u64) -> bool {
        self.process.is_some_and(|known| known.process_nonce == process_nonce)
    }

    /// Whether a promise is new, and not a late one of an earlier process.
    pub(super) fn is_new_promise(&self, promise: &Promise) -> bool {
        let counts = self.promised.is_some() && self.is_process(promise.process_nonce);
        let is_late = self.process.is_some_and(|known| promise.request_number <= known.last_request);
        !counts && !is_late && promise.request_number >= self.first_request
    }

    /// Whether a restarted replica has lost something that it had promised or acknowledged under `ballot`. A possibly
    /// truncated log may have lost entries, but no promise.
    pub(super) fn has_lost_state(&self, ballot: Ballot, promise: &Promise) -> bool {
        let before = self.process.filter(|before| {
            before.incarnation == promise.incarnation && before.process_nonce != promise.process_nonce
        });
        let shown = AcceptedPosition::of(promise);
        let has_less = |before: FollowerProcess| {
            promise.recovered < ballot || (!promise.maybe_truncated && shown < before.reached(ballot))
        };
        planted!(Bug::OldCopyVotes => false, else before.is_some_and(has_less))
    }
}

impl FollowerProcess {
    /// The ballot and length that its disk certainly has.
    fn reached(&self, ballot: Ballot) -> AcceptedPosition {
        if self.acknowledged == Slot(0) {
            AcceptedPosition::default()
        } else {
            AcceptedPosition { ballot, length: self.acknowledged }
        }
    }
}

impl Followers {
    /// Creates an empty set, which [`update_members`](Self::update_members) fills.
    pub(super) fn new(common: &Common) -> Followers {
        Followers { own: common.config.node, all: BTreeMap::new(), last_request: 0, last_round: 0 }
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Follower> {
        self.all.get(&node)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &Follower)> {
        self.all.iter().map(|(node, follower)| (*node, follower))
    }

    /// A member that has promised this ballot.
    pub(super) fn member(&self, member: &Member) -> Option<&Follower> {
        self.get(member.node).filter(|follower| follower.promised.is_some_and(|promised| member.is(promised)))
    }

    /// Whether a member has reported that it would find this version of the members after a restart.
    pub(super) fn has_on_disk(&self, member: &Member, version: ReplicaId) -> bool {
        self.member(member).is_some_and(|follower| follower.members >= version)
    }

    fn accepted_by(&self, member: &Member) -> Slot {
        self.member(member).map_or(Slot(0), |follower| follower.accepted)
    }

    /// The standing that heartbeats report to a node. A tool may destroy another disk as soon as this one is ready,
    /// so a new voter waits until its admission [is established](is_established) among the voters that respond.
    pub(super) fn standing(&self, node: NodeId, common: &Common) -> Standing {
        let Some(follower) = self.get(node).filter(|follower| follower.promised.is_some()) else {
            return Standing::Pending;
        };
        let Some(voter) = follower.voter else { return Standing::NotVoter };
        let is_silent = |member: &Member| self.member(member).is_none_or(|other| !other.responds(common));
        let is_known = |members| is_established(members, |member| self.has_on_disk(member, voter) || is_silent(member));
        let is_admitted = follower.knows_it_votes(common) && common.membership.known().is_some_and(is_known);
        let is_counted = is_admitted && follower.accepted > Slot(0) && follower.responds(common);
        if is_counted { Standing::Voter } else { Standing::Pending }
    }

    /// The length of the log on the leader's own disk.
    pub(super) fn written(&self) -> Slot {
        self.all.get(&self.own).map_or(Slot(0), |follower| follower.accepted)
    }

    /// The length that a quorum has accepted under this ballot.
    pub(super) fn accepted_by_quorum(&self, membership: &Membership) -> Slot {
        planted!(Bug::OwnDiskAlone => self.written(), else membership.quorum_length(|member| self.accepted_by(member)))
    }

    /// The length that all voters have accepted under this ballot. Learners do not count, so they cannot delay writes
    /// at level `all`.
    pub(super) fn accepted_by_all(&self, membership: &Membership) -> Slot {
        membership.voters().map(|member| self.accepted_by(member)).min().unwrap_or_default()
    }

    /// The length that all full replicas have on their disks as chosen: the voters, and the learners that may soon be.
    pub(super) fn chosen_on_all_disks(&self, membership: &Membership) -> Slot {
        let voters = membership.voters().filter(|member| !member.incarnation.is_witness());
        let voters = voters.map(|member| self.member(member).map_or(Slot(0), |follower| follower.chosen));
        let joining = membership.known().into_iter().flat_map(|members| &members.change.add);
        let joining = joining.filter_map(|node| self.get(*node)).filter(|follower| follower.synchronised);
        voters.chain(joining.map(|follower| follower.chosen)).min().unwrap_or_default()
    }

    /// The acknowledged length of each voter by the applied entries. Other ids may still be given to another replica.
    pub(super) fn acknowledged(&self, membership: &Membership) -> Vec<Acknowledged> {
        let row = |member: &Member| Acknowledged { replica: member.replica, length: self.accepted_by(member) };
        let voters = membership.known().into_iter().flat_map(|members| &members.voters);
        voters.map(row).filter(|row| row.length > Slot(0)).collect()
    }

    /// The bytes that copies of shards may take on the disks of all responding voters; `None` until this node's one is
    /// known.
    pub(super) fn free_space(&self, common: &Common) -> Option<u64> {
        let own = self.get(self.own)?.free_space()?;
        let voters = self.all.values().filter(|follower| follower.voter.is_some() && follower.responds(common));
        // A copy only passes through the log of a witness.
        let sizes =
            voters.filter_map(|follower| follower.free_space().filter(|bytes| *bytes == 0 || !follower.is_witness()));
        Some(sizes.fold(own, u64::min))
    }

    /// The group's pressure, and the smallest share among the nodes under that pressure. The group does not need
    /// the nodes under more.
    pub(super) fn shortage(&self, is_memory_low: bool, common: &Common) -> Shortage {
        let pressure = self.pressure(is_memory_low, common);
        if !pressure.is_full() {
            return Shortage::default();
        }
        let voters = self.all.values().filter(|follower| follower.voter.is_some() && follower.responds(common));
        let short = voters.chain(self.get(self.own)).filter(|voter| voter.pressure() == pressure);
        let reports = short.filter_map(|voter| voter.health);
        let is_of_disk = reports.clone().any(|health| health.disk.is_full());
        let share = reports.map(|health| health.share).reduce(Share::within).unwrap_or_default();
        Shortage { pressure, is_of_disk, share }
    }

    /// The pressure on the leader's node, or on the voters without which the group has no quorum.
    ///
    /// If the leader's memory is low, one voter with full memory is enough: equal nodes fill up together, and the first
    /// would not last until the others do.
    fn pressure(&self, is_memory_low: bool, common: &Common) -> Pressure {
        let voters = || self.all.values().filter(|follower| follower.voter.is_some() && follower.responds(common));
        let reaches = |level: Pressure| {
            self.get(self.own).is_some_and(|own| own.pressure() >= level)
                || (voters().any(|voter| voter.pressure() >= level) && !self.has_quorum_below(level, common))
        };
        if reaches(Pressure::Exhausted) {
            Pressure::Exhausted
        } else if reaches(Pressure::Full) || (is_memory_low && voters().any(Follower::is_memory_full)) {
            Pressure::Full
        } else {
            Pressure::None
        }
    }

    /// Whether the responding voters with less pressure than `level` are a quorum.
    pub(super) fn has_quorum_below(&self, level: Pressure, common: &Common) -> bool {
        let is_below = |follower: &Follower| follower.responds(common) && follower.pressure() < level;
        common.membership.is_quorum_of(|member| self.member(member).is_some_and(is_below))
    }

    /// How short the leader's node is of disk space.
    pub(super) fn own_disk(&self) -> Pressure {
        self.get(self.own).map_or(Pressure::None, Follower::disk)
    }

    /// Whether a follower's disk is exhausted, and the group can do without all such followers.
    pub(super) fn may_skip_full_disks(&self, common: &Common) -> bool {
        self.all.values().any(|follower| follower.disk() == Pressure::Exhausted)
            && self.has_quorum_below(Pressure::Exhausted, common)
    }

    /// The order in which members should campaign if this leader fails: by fitness, and then the longest log first.
    pub(super) fn succession(&self) -> Vec<ReplicaId> {
        let mut order: Vec<(NodeId, &Follower)> =
            self.iter().filter(|(node, follower)| *node != self.own && !follower.is_witness()).collect();
        order.sort_by_key(|(node, follower)| (follower.fitness, std::cmp::Reverse(follower.accepted), *node));
        order.into_iter().filter_map(|(_, follower)| follower.voter).collect()
    }

    /// Whether a quorum of these members has shown life within `timeout`, or within its round trip if that is longer. A
    /// follower that does not support their format version accepts nothing, so it must not keep this leader in
    /// office.
    pub(super) fn hears_quorum(&self, membership: &Membership, timeout: Span, now: Time) -> bool {
        let version = membership.format_version().unwrap_or_default();
        let counts = |follower: &Follower| follower.shows_life(timeout, now) && !follower.is_older_than(version);
        membership.is_quorum_of(|member| self.member(member).is_some_and(counts))
    }

    /// The follower on `node`, if it has responded recently, and since the connection to it last broke, after which
    /// another process may run there.
    pub(super) fn responsive(&self, common: &Common, node: NodeId) -> Option<&Follower> {
        let is_newer = |follower: &&Follower| follower.connection_lost.is_none_or(|lost| follower.last_heard > lost);
        self.get(node).filter(is_newer).filter(|follower| follower.responds(common))
    }

    /// The status for operators; `chosen` is the leader's chosen length.
    pub(super) fn status(&self, common: &Common, chosen: Slot) -> Vec<FollowerStatus> {
        let status = |(node, follower): (NodeId, &Follower)| FollowerStatus {
            node,
            is_heard: self.responsive(common, node).is_some(),
            votes: follower.voter.is_some(),
            lag: chosen.distance_from(follower.accepted.max(follower.chosen).min(chosen)) as u64,
            has_hole: follower.has_hole() == Some(true),
            copy: follower.health.and_then(|health| health.copy),
        };
        self.iter().map(status).collect()
    }

    /// Records a backlog in either direction.
    pub(super) fn on_backlog(&mut self, backlog: &Backlog, common: &Common) {
        let Some(follower) = self.all.get_mut(&backlog.node) else { return };
        let timeout = follower.silence_limit(common.config.leader_timeout);
        if excuses_silence(backlog, follower.last_heard, timeout, common.now) {
            follower.last_backlog = common.now;
        }
    }

    /// Records that an entry is sent to the synchronised followers.
    pub(super) fn on_proposed(&mut self, slot: Slot, now: Time) {
        for follower in self.all.values_mut().filter(|follower| follower.synchronised) {
            follower.timed_entry.get_or_insert((slot, now));
        }
    }

    pub(super) fn set_fitness(&mut self, fitness_of: impl Fn(NodeId) -> Fitness) {
        for (node, follower) in &mut self.all {
            follower.fitness = fitness_of(*node);
        }
    }

    pub(super) fn on_link_lost(&mut self, node: NodeId, now: Time) {
        self.all.entry(node).and_modify(|follower| follower.connection_lost = Some(now));
    }

    /// Removes what a node has promised and accepted. Responses that are still on their way do not count either.
    pub(super) fn forget(&mut self, node: NodeId, now: Time) {
        self.all.insert(node, Follower { first_request: self.last_request + 1, ..Follower::new(now) });
    }

    /// Adds and removes followers, and decides which of them vote, after the members have changed. Returns the nodes
    /// whose replicas have ceased to vote.
    pub(super) fn update_members(&mut self, membership: &Membership, now: Time) -> Vec<NodeId> {
        let nodes = membership.nodes();
        let mut gone = Vec::new();
        for (node, follower) in &mut self.all {
            let voter = follower.promised.and_then(|incarnation| membership.voter_id(*node, incarnation));
            if std::mem::replace(&mut follower.voter, voter).is_some() && voter.is_none() {
                gone.push(*node);
            }
        }
        self.all.retain(|node, _| nodes.contains(node));
        // A node may have had a follower before, whose responses are still on their way.
        let first_request = if self.last_request == 0 { 0 } else { self.last_request + 1 };
        for node in nodes {
            self.all.entry(node).or_insert_with(|| Follower { first_request, ..Follower::new(now) });
        }
        gone
    }

    /// Whether a replica has acknowledged more under `ballot`, which is this leader's, than it now shows.
    pub(super) fn has_acknowledged_more(
        &self,
        ballot: Ballot,
        node: NodeId,
        replica: Incarnation,
        shown: AcceptedPosition,
    ) -> bool {
        let process =
            self.get(node).and_then(|follower| follower.process).filter(|process| process.incarnation == replica);
        process.is_some_and(|process| shown < process.reached(ballot))
    }

    /// Handles a replica's promise of this ballot: from now on the messages of this process count.
    pub(super) fn on_promise(&mut self, promised: &PromisedReplica, common: &Common) {
        let Some(follower) = self.all.get_mut(&promised.node) else { return };
        let PromisedReplica { node, incarnation, process_nonce, .. } = *promised;
        let last_request = self.last_request;
        assert!(follower.promised.is_none() || !follower.is_process(process_nonce), "a process is counted once");
        let before = follower.process.filter(|before| before.incarnation == incarnation);
        let acknowledged = before.map_or(Slot(0), |before| before.acknowledged);
        let process = Some(FollowerProcess { incarnation, process_nonce, last_request, acknowledged, formats: None });
        let first_request = follower.first_request;
        let voter = common.membership.voter_id(node, incarnation);
        *follower =
            Follower { promised: Some(incarnation), voter, process, first_request, ..Follower::new(common.now) };
    }

    /// Records a response under this ballot. Returns the follower if the response counts, which requires that the same
    /// process has promised. After a restart it may have another disk.
    pub(super) fn heard_from(&mut self, node: NodeId, process_nonce: u64, now: Time) -> Option<&mut Follower> {
        let follower = self.all.get_mut(&node).filter(|follower| follower.is_process(process_nonce))?;
        follower.last_heard = now;
        follower.promised.is_some().then_some(follower)
    }

    /// Records the response to a heartbeat under this ballot, which was `sent` then, if that is known. Returns the
    /// replica's id if it counts as a voter's.
    pub(super) fn on_heartbeat_ack(
        &mut self,
        node: NodeId,
        ack: &HeartbeatAck,
        sent: Option<Time>,
        now: Time,
    ) -> Option<ReplicaId> {
        let follower = self.heard_from(node, ack.process_nonce, now)?;
        if let Some(sent) = sent {
            follower.round_trip.record(now.since(sent));
        }
        follower.resent.take_if(|resent| resent.round < ack.round);
        // Not a maximum: a replica reports less after it finds a hole, so that witnesses keep the entries it needs.
        follower.chosen = ack.chosen;
        follower.members = follower.members.max(ack.members);
        let report = FormatReport { round: ack.round, known: ack.supported_format, stored: ack.snapshot_format };
        if let Some(process) =
            follower.process.as_mut().filter(|process| process.formats.is_none_or(|last| last.round <= ack.round))
        {
            process.formats = Some(report);
            follower.health = Some(FollowerHealth {
                free_space: ack.free_space,
                is_memory_full: ack.is_memory_full,
                disk: ack.disk,
                share: Share { bytes: ack.reserve_share, refill: ack.reserve_refill },
                has_hole: ack.has_hole,
                copy: ack.copy,
            });
        }
        follower.voter
    }

    /// Counts an acknowledgement under this ballot. Returns false if it does not count.
    pub(super) fn on_accepted(&mut self, node: NodeId, accepted: &Accepted, now: Time) -> bool {
        let Some(follower) = self.heard_from(node, accepted.process_nonce, now) else { return false };
        // Only a synchronised replica acknowledges. It never asks for a synchronisation, even if it had to promise
        // again.
        follower.synchronised = true;
        follower.accepted = follower.accepted.max(accepted.length);
        if let Some((_, sent_at)) = follower.timed_entry.take_if(|(slot, _)| *slot < accepted.length) {
            follower.accept_time = Some(now.since(sent_at));
        }
        if let Some(process) = &mut follower.process {
            process.acknowledged = process.acknowledged.max(accepted.length);
        }
        true
    }

    /// Handles a replica that had promised and now says that it has not: it was wiped, or has lost its
    /// promise. Nothing from it counts until it promises again. Returns whether it counted before.
    pub(super) fn on_unpromised(&mut self, node: NodeId, now: Time) -> bool {
        let Some(follower) = self.all.get_mut(&node) else { return false };
        let Follower { process, first_request, .. } = *follower;
        let before = std::mem::replace(follower, Follower { process, first_request, ..Follower::new(now) });
        before.promised.is_some()
    }

    pub(super) fn next_request(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }

    /// Records that the whole log is sent to a follower. Returns its process nonce.
    ///
    /// # Panics
    /// If the follower has not promised.
    pub(super) fn on_synchronised(&mut self, node: NodeId) -> u64 {
        let follower = self.all.get_mut(&node).filter(|follower| follower.promised.is_some());
        let follower = follower.expect("only a replica that has promised is synchronised");
        follower.synchronised = true;
        follower.process.expect("a replica counts with its process").process_nonce
    }

    /// Records that a round of heartbeats begins.
    pub(super) fn on_round(&mut self, round: u64) {
        self.last_round = round;
    }

    /// Records that these missing entries were sent to a follower.
    pub(super) fn on_resent(&mut self, node: NodeId, slots: Range<Slot>) {
        let resent = Resent { slots, round: self.last_round };
        self.all.entry(node).and_modify(|follower| follower.resent = Some(resent));
    }

    /// Whether a missing entry was sent to a follower, and may still arrive.
    pub(super) fn is_resent(&self, node: NodeId, slot: Slot) -> bool {
        self.get(node).and_then(|follower| follower.resent.as_ref()).is_some_and(|resent| resent.slots.contains(&slot))
    }

    /// Asserts the invariants that hold between two inputs. `length` is that of the leader's log.
    pub(super) fn check(&self, length: Slot) {
        for (node, follower) in &self.all {
            assert!(follower.accepted <= length, "{node} has accepted more than was proposed");
            assert!(follower.voter.is_none() || follower.promised.is_some(), "{node} counts without a promise");
            let is_unused = follower.accepted == Slot(0) && !follower.synchronised;
            assert!(follower.promised.is_some() || is_unused, "{node} has accepted entries without a promise");
        }
    }
}

/// Whether every majority of the voters has one that `knows` of a change, and could be elected. Then the group no
/// longer needs the voters from before it.
pub(super) fn is_established(members: &Members, knows: impl Fn(&Member) -> bool) -> bool {
    let unaware = members.voters.iter().filter(|member| member.incarnation.is_witness() || !knows(member)).count();
    !Quorum::new(members.voters.len()).is_quorum(unaware)
}

#[cfg(any(feature = "planted", debug_assertions))]
impl Followers {
    /// Treats a replica as if it had accepted the log up to `length`.
    pub(super) fn assume(&mut self, node: NodeId, length: Slot) {
        self.all.entry(node).and_modify(|follower| follower.accepted = length);
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::time::Date;

    use super::*;

    fn promise(request_number: u64, process_nonce: u64) -> Promise {
        Promise {
            ballot: Ballot::default(),
            accepted: Ballot::default(),
            length: Slot(0),
            chosen: Slot(0),
            start: Slot(0),
            entries: Vec::new(),
            last: true,
            maybe_truncated: false,
            lost_tail: false,
            incarnation: Incarnation(1),
            clock: Date(0),
            reached: Slot(0),
            request_number,
            process_nonce,
            recovered: Ballot::default(),
            evidence: Box::default(),
        }
    }

    #[test]
    fn a_late_promise_of_a_replaced_replica_does_not_count() {
        let node = NodeId(3);
        let all = BTreeMap::from([(node, Follower::new(Time(0)))]);
        let mut followers = Followers { own: NodeId(1), all, last_request: 4, last_round: 0 };
        let is_news =
            |followers: &Followers, request_number| followers.all[&node].is_new_promise(&promise(request_number, 7));
        assert!(is_news(&followers, 0), "a promise of the election may come late");
        followers.forget(node, Time(0));
        assert!(!is_news(&followers, 0) && !is_news(&followers, 4) && is_news(&followers, 5));
    }
}

//! Stops a group that has lost acknowledged writes, for example because a majority runs on old copies of its disks.
//!
//! Replicas of any group and backups make [claims](drachma_protocol::log::claim) about the entries that this group has
//! chosen. One rule applies to all of them: **a log that lacks the entries of an open claim gets no leader.** A
//! candidate with such a log does not win, and a leader steps down. So a stopped group writes nothing and changes no
//! members, and the next election ends the stop once a voter has the entries again, or the claim is dismissed.
//!
//! A leader that lacks a claim's entries may merely be deposed. But if a claim was known before an election began, its
//! entries were chosen before all promises, and Paxos puts them into the adopted log. If they are missing there, the
//! claim is *confirmed*. So a healthy group confirms no true claim, whatever its clocks and delays.
//!
//! If old copies have led before any claim arrived, the log has forked: the marks and lineages of the replicas
//! contradict each other ([`drachma_protocol::log::lineage`]). Then neither side counts the other or gets entries from
//! it, and each claims its own writes.

use std::collections::BTreeSet;

use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::log::claim::{Claim, ClaimSource, Claims};
use drachma_protocol::log::lineage::{Lineage, LogMark};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::paxos::{ClaimsUpdate, Promise};
use drachma_protocol::planted::planted;

use super::common::Context;
use crate::paxos::peer_progress::PeerProgress;
use crate::role::Event;

/// The evidence with which a leader role detects lost writes and forked logs.
#[derive(Clone, Debug, Default)]
pub(super) struct ForkDetector {
    // The other replicas' acknowledged lengths.
    pub(super) peer_progress: PeerProgress,
    // The last leaders among the local replica's applied entries.
    pub(super) lineage: Lineage,
    // The dismissed claims, and the open ones that have arrived since the last own election began.
    pub(super) claims: Claims,
    // The nodes whose chosen entries contradict this node's.
    forked_nodes: BTreeSet<NodeId>,
}

impl ForkDetector {
    /// The nodes whose chosen entries contradict this node's.
    pub(super) fn forked(&self) -> impl Iterator<Item = NodeId> {
        self.forked_nodes.iter().copied()
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(NodeId) -> bool) {
        self.forked_nodes.retain(|node| is_kept(*node));
    }

    /// The open claims whose entries a log lacks.
    pub(super) fn unmet(&self, lineage: &Lineage, length: Slot) -> Vec<Claim> {
        let lacks = |claim: &&Claim| planted!(Bug::OldCopyVotes => false, else !lineage.has(length, claim.mark));
        self.claims.open().filter(lacks).cloned().collect()
    }
}

impl Context<'_> {
    /// Compares the chosen entries in a node's promise with this node's ones, and returns whether they fit. `applied`
    /// must not exceed this node's applied length, unless no leadership begins in between.
    pub(super) fn compare_logs(&mut self, node: NodeId, promise: &Promise, applied: Slot) -> bool {
        let evidence = &promise.evidence;
        let detector = &mut self.common.forks;
        let lacks = |mark: LogMark| detector.lineage.contradicts(applied, mark);
        let is_lacked = |own: LogMark| evidence.lineage.contradicts(Slot(0), own);
        let has_forked = evidence.mark.is_some_and(lacks) || detector.lineage.mark(applied).is_some_and(is_lacked);
        if planted!(Bug::OldCopyVotes => true, else !has_forked) {
            detector.forked_nodes.remove(&node);
            return true;
        }
        if detector.forked_nodes.insert(node) {
            let detail = format!(
                "the logs of {node} and of this node have diverged, because a node started from an old copy of its disk: keep \
                 all data directories of the group"
            );
            self.effects.notice(Event::Fork, detail);
        }
        self.claim_writes_of(node, promise, applied);
        false
    }

    /// Turns the chosen entries of a discounted promise into a claim, so that no leader overwrites them. Only a node
    /// with a voter's place can make one.
    pub(super) fn claim_writes_of(&mut self, node: NodeId, promise: &Promise, applied: Slot) {
        let Some(mark) = promise.evidence.mark else { return };
        // Further entries may be acknowledged writes, although this replica has not heard that they are chosen.
        let mark = if promise.length > mark.length { mark } else { promise.evidence.lineage.last_write(mark) };
        if self.common.membership.voter_nodes().contains(&node)
            && !self.common.forks.lineage.has(applied, mark)
            && self.common.forks.claims.add(Claim::new(ClaimSource::Node(node), mark))
        {
            self.broadcast_claims();
        }
    }

    pub(super) fn merge_claims(&mut self, node: NodeId, claims: &Claims) {
        if claims.all().is_empty() || !self.common.membership.voter_nodes().contains(&node) {
            return;
        }
        let dismissed = self.common.forks.claims.dismissed_marks();
        self.common.forks.claims.merge(claims);
        if self.common.forks.claims.dismissed_marks() != dismissed {
            self.common.backoff.reset();
        }
    }

    /// Gives the claims to all replicas, which store them.
    pub(super) fn broadcast_claims(&mut self) {
        for node in self.common.membership.nodes() {
            self.send_claims(node, Vec::new());
        }
    }

    /// Gives the claims to one replica, with the marks of its own claims that the group has.
    pub(super) fn send_claims(&mut self, node: NodeId, satisfied: Vec<LogMark>) {
        let claims = self.common.forks.claims.clone();
        if !claims.all().is_empty() || !satisfied.is_empty() {
            self.send(node, PaxosMessage::Claims(ClaimsUpdate { claims, satisfied }));
        }
    }
}

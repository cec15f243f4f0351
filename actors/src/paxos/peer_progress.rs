//! Records how much of the leader's log each replica has acknowledged, to detect old copies of disks.
//!
//! A replica acknowledges only what is durable, so a correct one never returns with less. One that does runs on an old
//! copy of its disk: it has lost entries that it helped to choose, and perhaps promises. It counts as a lost disk, and
//! does not vote until it is admitted again.
//!
//! **What is compared.** The ballot under which a log was last accepted never decreases, nor does the greatest length
//! at which the log was accepted under that ballot (`reached`). The log itself may become shorter, when a replica
//! learns that different entries were chosen. A replica acknowledges entries of a lower ballot before it promises a
//! higher one, so its promise never shows less, even if older messages arrive late. After a restart, a replica must
//! promise the same ballot again, and the leader compares what was on its disk at the start with what earlier processes
//! had acknowledged. Learned entries do not count, not even once they are on disk, because an old copy that has caught
//! up would then look valid. A replica that has learned entries is synchronised before it acknowledges them.
//!
//! **Who records it.** The leader receives all acknowledgements, and reports them to the others in heartbeats. Replicas
//! write them to disk, at most once per second. So acknowledgements of the last moments are unknown if every replica
//! that received them goes down.
//!
//! **Who checks it.** Each promise contains what its replica remembers. A candidate does not count a replica that any
//! promise contradicts, not even its own. If its majority includes a replica that has just started, it first waits for
//! the other voters, which may know better. If none of these is running, old copies can win: see `leader/forks.rs`.
//!
//! **A record only counts as far as its holder's log goes.** A replica never suspects another one that has at least as
//! much as itself. So the replica with the best log can always be elected, even if a record is wrong.

use std::collections::BTreeMap;

use drachma_protocol::ids::{Ballot, ReplicaId, Slot};
use drachma_protocol::log::record::RememberedAck;
use drachma_protocol::message::paxos::Promise;
use drachma_protocol::model::{Members, REPLICAS_LIMIT};
use drachma_protocol::planted::planted;

/// The ballot under which a log was last accepted, and the greatest length at which it was accepted under that ballot.
/// Positions are ordered by ballot first.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct AcceptedPosition {
    pub(crate) ballot: Ballot,
    pub(crate) length: Slot,
}

impl AcceptedPosition {
    pub(crate) fn of(promise: &Promise) -> AcceptedPosition {
        AcceptedPosition { ballot: promise.accepted, length: promise.reached }
    }
}

/// The acknowledged length of each replica.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct PeerProgress(BTreeMap<ReplicaId, AcceptedPosition>);

impl PeerProgress {
    /// Records an acknowledgement. Ignores it if it is older than the recorded one.
    pub(crate) fn record(&mut self, replica: ReplicaId, reached: AcceptedPosition) {
        let known = self.0.entry(replica).or_default();
        *known = (*known).max(reached);
    }

    /// Whether a replica that has just promised `promised` has less than it acknowledged before, and less than this
    /// replica, which has `own`.
    pub(crate) fn contradicts(
        &self,
        replica: ReplicaId,
        promised: Ballot,
        reached: AcceptedPosition,
        own: AcceptedPosition,
    ) -> bool {
        let known = self.0.get(&replica).filter(|known| known.ballot < promised);
        planted!(Bug::OldCopyVotes => false, else known.is_some_and(|known| reached < (*known).min(own)))
    }

    /// Removes replicas that left the group. Keeps those with higher ids than these members, because a restarted
    /// replica goes through older member lists first.
    pub(crate) fn retain_members(&mut self, members: &Members) {
        let is_member = |replica| members.voters.iter().any(|member| member.replica == replica);
        self.0.retain(|replica, _| *replica > members.last || is_member(*replica));
    }

    /// Keeps only the `present` replicas if there are many. A witness does not know who has left.
    pub(crate) fn limit(&mut self, present: impl Fn(ReplicaId) -> bool) {
        if self.0.len() > 4 * REPLICAS_LIMIT {
            self.0.retain(|replica, _| present(*replica));
            self.0 = std::mem::take(&mut self.0).into_iter().take(REPLICAS_LIMIT).collect();
        }
    }

    /// The records for the log.
    pub(crate) fn rows(&self) -> Vec<RememberedAck> {
        let row = |(replica, reached): (&ReplicaId, &AcceptedPosition)| RememberedAck {
            replica: *replica,
            ballot: reached.ballot,
            length: reached.length,
        };
        self.0.iter().map(row).collect()
    }
}

impl From<Vec<RememberedAck>> for PeerProgress {
    fn from(rows: Vec<RememberedAck>) -> PeerProgress {
        let entry = |RememberedAck { replica, ballot, length }| (replica, AcceptedPosition { ballot, length });
        PeerProgress(rows.into_iter().map(entry).collect())
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{Incarnation, NodeId};
    use drachma_protocol::model::Member;

    use super::*;

    fn ballot(round: u64) -> Ballot {
        Ballot { round, replica: ReplicaId(1) }
    }

    fn at(round: u64, length: u64) -> AcceptedPosition {
        AcceptedPosition { ballot: ballot(round), length: Slot(length) }
    }

    #[test]
    fn only_less_than_was_acknowledged_before_the_promise_is_suspicious() {
        let mut progress = PeerProgress::default();
        let replica = ReplicaId(2);
        let own = at(3, 20);
        progress.record(replica, at(3, 10));
        progress.record(replica, at(3, 9));
        let contradicts = |promised, reached| progress.contradicts(replica, ballot(promised), reached, own);
        assert!(contradicts(4, at(3, 9)), "a shorter log");
        assert!(contradicts(4, at(2, 99)), "an older ballot, however long the log");
        assert!(!contradicts(4, at(3, 10)) && !contradicts(5, at(4, 1)));
        assert!(!contradicts(3, at(3, 9)), "it may have promised before it accepted");
        assert!(!progress.contradicts(ReplicaId(3), ballot(4), at(0, 0), own), "nothing is known of it");
    }

    #[test]
    fn replaced_replicas_are_forgotten_and_newer_ones_kept() {
        let mut progress = PeerProgress::default();
        for replica in 1..=5 {
            progress.record(ReplicaId(replica), at(3, 10));
        }
        let member = |replica| Member { replica: ReplicaId(replica), node: NodeId(1), incarnation: Incarnation(1) };
        progress.retain_members(&Members {
            last: ReplicaId(4),
            voters: vec![member(1), member(2), member(4)],
            ..Members::default()
        });
        let left: Vec<u32> = progress.rows().iter().map(|row| row.replica.0).collect();
        assert_eq!(left, [1, 2, 4, 5]);
    }

    #[test]
    fn a_replica_that_has_as_much_as_this_one_is_never_suspected() {
        let mut progress = PeerProgress::default();
        progress.record(ReplicaId(2), at(u64::MAX - 1, u64::MAX));
        let last = ballot(u64::MAX);
        assert!(!progress.contradicts(ReplicaId(2), last, at(3, 10), at(3, 10)));
        assert!(progress.contradicts(ReplicaId(2), last, at(3, 9), at(3, 10)));
    }
}

//! Group membership and quorums.
//!
//! The members are part of the group's replicated state: its first entry lists them, and separate entries change them
//! ([`EntryContent::Members`]). A change in the log that is not applied yet may or may not be chosen. Until that is
//! known, a quorum needs a majority of the old members and one of the new members. So a replica that only knows the old
//! members and one that knows the new ones can never decide independently.
//!
//! Only candidates and leaders count votes, and they identify replicas by their incarnations. So a new member counts as
//! soon as a change names it, whether it knows that or not.
//!
//! [`EntryContent::Members`]: drachma_protocol::message::command::EntryContent::Members

use std::collections::BTreeSet;

use bytes::Bytes;
use drachma_protocol::ids::{Incarnation, NodeId, ReplicaId, Slot};
use drachma_protocol::message::command::Entry;
use drachma_protocol::model::{Member, Members};
use drachma_protocol::planted::planted;
use drachma_protocol::quorum::Quorum;

/// The members of a group, as far as a role knows them.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    // The nodes of the first members, in the order of their replica ids.
    founders: Vec<NodeId>,
    // The members that the first entry will list, if the creation of the cluster has fixed them.
    first: Option<Vec<Member>>,
    // The members according to the applied entries; `None` before the first entry.
    applied: Option<Members>,
    // Members according to later entries that may be chosen, in order.
    pending: Vec<Members>,
}

impl Membership {
    /// A group of which the replica on `node` only knows the first members' nodes.
    #[cfg_attr(not(any(feature = "planted", debug_assertions)), expect(unused_variables))]
    pub(crate) fn new(node: NodeId, founders: Vec<NodeId>) -> Membership {
        let founders = planted!(
            Bug::FounderWithoutOrder => if founders.contains(&node) { founders } else { vec![node] },
            else founders
        );
        Membership { founders, first: None, applied: None, pending: Vec::new() }
    }

    /// Sets the [first members](crate::bootstrap::first_members), if bootstrapping has fixed them.
    pub(crate) fn with_first(self, first: Option<Vec<Member>>) -> Membership {
        let first = planted!(Bug::FoundedAnew => None, Bug::FounderWithoutOrder => None, else first);
        Membership { first, ..self }
    }

    /// The members for the first entry, if they are fixed.
    pub(crate) fn first(&self) -> Option<&[Member]> {
        self.first.as_deref()
    }

    /// Sets the members according to the last applied entry.
    pub(crate) fn apply(&mut self, members: Members) {
        if let Some(at) = self.pending.iter().position(|pending| *pending == members) {
            self.pending.drain(..=at);
        }
        self.applied = Some(members);
    }

    /// Takes the pending changes from `entries`, which may be chosen. A quorum then needs a majority of their voters,
    /// too.
    pub(crate) fn set_pending(&mut self, entries: &[Bytes]) {
        self.pending = entries.iter().filter_map(|entry| Entry::members(entry)).collect();
        planted!(Bug::ChangeByOldMembers => if self.applied.is_some() { self.pending.clear() }, else {});
    }

    /// Removes the members of entries that are not applied.
    pub(crate) fn clear_pending(&mut self) {
        self.pending.clear();
    }

    /// The members according to the applied entries, or else those in the group's pending first entry.
    pub(crate) fn known(&self) -> Option<&Members> {
        self.applied.as_ref().or(self.pending.first())
    }

    /// The format version after all changes in the log; `None` before the first entry.
    pub(crate) fn format_version(&self) -> Option<u8> {
        self.pending.last().or(self.applied.as_ref()).map(|members| members.format_version)
    }

    /// Whether the log has a change that is not applied.
    pub(crate) fn is_changing(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The id of a replica that is a voter according to the applied entries. Only such a replica may campaign, because
    /// an id from a pending change may still go to another replica, and two replicas must never share a ballot.
    ///
    /// Another incarnation on a member's node is not a member. But until the first entry or bootstrapping has named the
    /// members, any replica on a founder's node counts.
    pub(crate) fn applied_voter_id(&self, node: NodeId, incarnation: Incarnation) -> Option<ReplicaId> {
        let member = match (self.known(), &self.first) {
            (Some(members), _) => members.voter(node),
            (None, Some(first)) => first.iter().find(|member| member.node == node),
            (None, None) => return founder(&self.founders, node),
        };
        member.filter(|member| member.is(incarnation)).map(|member| member.replica)
    }

    /// The id under which a replica's vote counts, according to the applied entries or to a pending change.
    pub(crate) fn voter_id(&self, node: NodeId, incarnation: Incarnation) -> Option<ReplicaId> {
        let is_same = |member: &&Member| member.node == node && member.is(incarnation);
        self.applied_voter_id(node, incarnation).or_else(|| self.voters().find(is_same).map(|member| member.replica))
    }

    /// Whether a node has no valid member, because its replica is no longer trusted.
    pub(crate) fn is_vacant(&self, node: NodeId) -> bool {
        self.known().and_then(|members| members.voter(node)).is_some_and(|member| member.incarnation.is_vacant())
    }

    /// The nodes of the voters by the applied entries.
    pub(crate) fn voter_nodes(&self) -> Vec<NodeId> {
        let nodes = |members: &Members| members.voters.iter().map(|member| member.node).collect();
        self.known().map_or_else(|| self.founders.clone(), nodes)
    }

    /// The voters of all sets; some occur more than once.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.sets().flatten()
    }

    /// The nodes of all replicas, whether they vote or not, in all sets.
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        match self.known() {
            Some(_) => self.applied.iter().chain(&self.pending).flat_map(Members::nodes).collect(),
            None => self.founders.iter().copied().collect(),
        }
    }

    /// These members, followed by a change that may be chosen.
    pub(crate) fn with(&self, members: Members) -> Membership {
        let mut next = self.clone();
        next.pending.push(members);
        next
    }

    pub(crate) fn node(&self, replica: ReplicaId) -> Option<NodeId> {
        match self.known() {
            Some(_) => self.voters().find(|member| member.replica == replica).map(|member| member.node),
            None => self.founders.get((replica.0 as usize).checked_sub(1)?).copied(),
        }
    }

    /// Whether the counted members are a quorum: a majority, of each set during a change. Before a group's first entry
    /// a quorum needs all members, because that entry records their identities, unless those are already fixed.
    pub(crate) fn is_quorum(&self, counts: impl Fn(ReplicaId) -> bool) -> bool {
        if self.known().is_none() {
            return if self.first.is_some() { self.is_any_majority(counts) } else { self.includes_all(counts) };
        }
        self.is_quorum_of(|member| counts(member.replica))
    }

    /// As [`is_quorum`](Self::is_quorum), for a group that has members. If a faulty peer has sent a log without any,
    /// nothing is a quorum.
    pub(crate) fn is_quorum_of(&self, counts: impl Fn(&Member) -> bool) -> bool {
        self.known().is_some()
            && self
                .sets()
                .all(|set| Quorum::new(set.len()).is_quorum(set.iter().filter(|member| counts(member)).count()))
    }

    /// Whether the counted members are a majority of at least one set; before the first entry, of the first members.
    pub(crate) fn is_any_majority(&self, counts: impl Fn(ReplicaId) -> bool) -> bool {
        let is_majority = |set: Vec<ReplicaId>| 2 * set.iter().filter(|replica| counts(**replica)).count() > set.len();
        match self.known() {
            Some(_) => self.sets().any(|set| is_majority(set.iter().map(|member| member.replica).collect())),
            None => is_majority(self.founders.iter().filter_map(|node| founder(&self.founders, *node)).collect()),
        }
    }

    pub(crate) fn includes_all(&self, counts: impl Fn(ReplicaId) -> bool) -> bool {
        match self.known() {
            Some(_) => self.voters().all(|member| counts(member.replica)),
            None => self.founders.iter().filter_map(|node| founder(&self.founders, *node)).all(counts),
        }
    }

    /// The greatest length that a quorum has reached, given the length of each member.
    pub(crate) fn quorum_length(&self, length_of: impl Fn(&Member) -> Slot) -> Slot {
        let lengths = self.sets().map(|set| {
            let mut lengths: Vec<Slot> = set.iter().map(&length_of).collect();
            lengths.sort_unstable_by(|a, b| b.cmp(a));
            planted!(Bug::AcceptedTwice => lengths.insert(0, lengths.first().copied().unwrap_or_default()), else {});
            lengths.get(Quorum::new(set.len()).size() - 1).copied().unwrap_or_default()
        });
        lengths.min().unwrap_or_default()
    }

    fn sets(&self) -> impl Iterator<Item = &[Member]> {
        self.applied.iter().chain(&self.pending).map(|members| members.voters.as_slice())
    }
}

/// The replica id of the first member on `node`: its position in the list, from 1.
fn founder(nodes: &[NodeId], node: NodeId) -> Option<ReplicaId> {
    let index = nodes.iter().position(|other| *other == node)?;
    Some(ReplicaId(index as u32 + 1))
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::Ballot;
    use drachma_protocol::message::command::{EntryContent, FORMAT, LeaderStart};
    use drachma_protocol::message::operator::LeaderPhase;
    use drachma_protocol::time::{Date, LogTime};
    use drachma_protocol::wire::codec::to_vec;

    use super::*;
    use crate::paxos::testing::{NOTHING_APPLIED, TestGroup};
    use crate::role::local::ApplyProgress;

    fn member(replica: u32, node: u16, incarnation: u128) -> Member {
        Member { replica: ReplicaId(replica), node: NodeId(node), incarnation: Incarnation(incarnation) }
    }

    fn entry(content: EntryContent) -> Bytes {
        to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(0), content }).into()
    }

    fn among(ids: &[u32]) -> impl Fn(ReplicaId) -> bool {
        move |replica| ids.contains(&replica.0)
    }

    #[test]
    fn a_change_needs_a_majority_of_the_old_and_of_the_new_members() {
        let mut group = Membership::new(NodeId(1), (1..=3).map(NodeId).collect());
        let first: Vec<Member> = (1..=3).map(|n| member(n, n as u16, u128::from(n))).collect();
        assert!(
            group.is_quorum(among(&[1, 2, 3])) && !group.is_quorum(among(&[1, 2])),
            "a new group needs all members"
        );

        let start = LeaderStart {
            ballot: Ballot::default(),
            members: Some(first.clone()),
            capacity: drachma_protocol::message::command::Capacity::default(),
        };
        group.set_pending(&[entry(EntryContent::LeaderStart(start))]);
        assert!(group.is_quorum(among(&[1, 2])), "the first entry lists the admitted replicas");

        group.apply(Members { last: ReplicaId(3), voters: first.clone(), ..Members::default() });
        let changed =
            Members { last: ReplicaId(4), voters: vec![first[0], member(4, 2, 22), first[2]], ..Members::default() };
        group.set_pending(&[entry(EntryContent::Members(changed.clone()))]);
        assert!(!group.is_quorum(among(&[1, 2])), "1 and 2 are a majority of the old members alone");
        assert!(!group.is_quorum(among(&[1, 4])), "1 and 4 of the new ones alone");
        assert!(group.is_quorum(among(&[1, 3])) && group.is_quorum(among(&[1, 2, 4])));
        // Replicas 1 to 4 have 9, 8, 4 and 9 entries: a majority of the old members has 8, one of the new members 9.
        let accepted = |member: &Member| Slot([0, 9, 8, 4, 9][member.replica.0 as usize]);
        assert_eq!(group.quorum_length(accepted), Slot(8));
        assert_eq!(group.applied_voter_id(NodeId(2), Incarnation(22)), None, "it may stand once the change is applied");
        assert_eq!(group.voter_id(NodeId(2), Incarnation(22)), Some(ReplicaId(4)), "and counts before");

        group.apply(changed);
        assert_eq!(group.applied_voter_id(NodeId(2), Incarnation(22)), Some(ReplicaId(4)));
        assert_eq!(
            group.applied_voter_id(NodeId(2), Incarnation(2)),
            None,
            "a replaced member does not count any more"
        );
        assert!(group.is_quorum(among(&[1, 4])) && !group.is_quorum(among(&[1, 2])));
    }

    #[test]
    fn a_candidate_does_not_win_before_it_has_applied_what_is_chosen() {
        let n2 = NodeId(2);
        let lines = ["quiet", "run 300", "crash n1", "link n1 down", "time 5", "deliver n2 n3"];
        for is_behind in [false, true] {
            let mut group = TestGroup::new(3);
            for line in lines.into_iter().chain(["deliver n3 n2", "deliver n2 n3 Prepare"]) {
                group.command(line);
            }
            let applied = group.applied(n2);
            let chosen = if is_behind { applied.next() } else { applied };
            group.report_applied(n2, ApplyProgress { applied, chosen, ..NOTHING_APPLIED });
            group.command("deliver");
            let phase = if is_behind { LeaderPhase::Candidate } else { LeaderPhase::Serving };
            assert_eq!(group.phase(n2), phase, "the members may have changed there");
        }
    }
}

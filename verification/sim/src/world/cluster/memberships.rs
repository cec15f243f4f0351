//! The groups of a run and their members, as an observer of all logs knows them.
//!
//! Faults have budgets, such as "only a minority of each group is damaged". While members change, several sets of
//! voters may decide, now or later, and a budget must hold for each. A leader may also go through a set that mixes the
//! old and the new one. So the bad nodes of all sets together must be a minority of the smallest.
//!
//! An *order* is an operator's request to change members. A `GroupFact` is a group's record in the cluster map.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, Incarnation, NodeId, ReplicaId};
use drachma_protocol::message::members::MembersCall;
use drachma_protocol::model::{Member, Members};
use drachma_protocol::placement::cluster::GroupFact;

/// All groups that were ever bootstrapped.
#[derive(Debug)]
pub(crate) struct Memberships {
    groups: BTreeMap<GroupId, Membership>,
}

#[derive(Clone, Debug)]
pub(crate) struct Membership {
    /// The record with which the group was bootstrapped.
    pub(crate) initial: GroupFact,
    /// Whether it was created with the cluster, so that a majority of the bound founders can begin it.
    pub(crate) is_first: bool,
    /// Its members according to the newest entry that any replica has applied.
    pub(crate) members: Option<Members>,
    /// Whether a replica has applied the entry that closes the group.
    pub(crate) is_closed: bool,
    /// The voters before each removal that is not complete. They may be the only ones who know that it is chosen.
    earlier_voters: Vec<Vec<Member>>,
    /// Newer members in entries that may be chosen.
    proposed: Vec<Members>,
    /// The voters that orders ask for, which a leader may still put into its log; with the number of each request.
    ordered: Vec<(u64, Vec<NodeId>)>,
    /// The newest version of the members that each full replica has reported to be on its disk.
    reported: BTreeMap<Incarnation, ReplicaId>,
}

impl Memberships {
    pub(crate) fn new(initial: impl IntoIterator<Item = GroupFact>) -> Memberships {
        let first = |fact: GroupFact| (fact.group, Membership { is_first: true, ..Membership::new(fact) });
        Memberships { groups: initial.into_iter().map(first).collect() }
    }

    pub(crate) fn add(&mut self, initial: GroupFact) {
        self.groups.insert(initial.group, Membership::new(initial));
    }

    pub(crate) fn get(&self, group: GroupId) -> Option<&Membership> {
        self.groups.get(&group)
    }

    pub(crate) fn get_mut(&mut self, group: GroupId) -> Option<&mut Membership> {
        self.groups.get_mut(&group)
    }

    /// All groups, including closed ones.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Membership> {
        self.groups.values()
    }

    pub(crate) fn open_groups(&self) -> impl Iterator<Item = &Membership> {
        self.all().filter(|group| !group.is_closed)
    }

    /// The open groups without the placement group.
    pub(crate) fn data_groups(&self) -> impl Iterator<Item = &Membership> {
        self.open_groups().filter(|group| group.initial.is_data())
    }

    /// The members of a group, once it has begun.
    pub(crate) fn members(&self, group: GroupId) -> Option<&Members> {
        self.get(group)?.members.as_ref()
    }

    pub(crate) fn voters(&self, group: GroupId) -> Vec<NodeId> {
        self.get(group).map_or_else(Vec::new, Membership::voters)
    }
}

impl Membership {
    pub(crate) fn new(initial: GroupFact) -> Membership {
        Membership {
            initial,
            is_first: false,
            members: None,
            is_closed: false,
            earlier_voters: Vec::new(),
            proposed: Vec::new(),
            ordered: Vec::new(),
            reported: BTreeMap::new(),
        }
    }

    pub(crate) fn id(&self) -> GroupId {
        self.initial.group
    }

    /// The record that a cluster map should contain for this group while it is open.
    pub(crate) fn fact(&self) -> GroupFact {
        let GroupFact { group, founders, kind, .. } = &self.initial;
        let of = |members| GroupFact { kind: *kind, ..GroupFact::of(*group, founders.clone(), members) };
        self.members.as_ref().map_or_else(|| self.initial.clone(), of)
    }

    pub(crate) fn voters(&self) -> Vec<NodeId> {
        self.members.as_ref().map_or_else(|| self.initial.founders.clone(), |members| nodes(&members.voters))
    }

    /// Records new members, when the first replica applies them.
    pub(crate) fn apply(&mut self, members: Members) {
        match self.members.take() {
            _ if members.retired.is_empty() => self.earlier_voters.clear(),
            Some(old) if old.voters != members.voters => self.earlier_voters.push(old.voters),
            _ => {}
        }
        self.proposed.retain(|proposed| proposed.last > members.last);
        self.ordered.clear();
        self.members = Some(members);
    }

    /// Records that a replica has this version of the members on its disk.
    pub(crate) fn report(&mut self, replica: Incarnation, version: ReplicaId) {
        let known = self.reported.entry(replica).or_default();
        *known = version.max(*known);
    }

    /// Whether every majority of the voters has a replica that knows the admission of the voter on a node. Until then,
    /// the group may need a majority of the voters from before it.
    pub(crate) fn knows_admission(&self, node: NodeId) -> bool {
        let Some((members, voter)) = self.members.as_ref().and_then(|members| Some((members, members.voter(node)?)))
        else {
            return true;
        };
        let is_unaware = |member: &&Member| self.reported.get(&member.incarnation) < Some(&voter.replica);
        2 * members.voters.iter().filter(is_unaware).count() <= members.voters.len()
    }

    /// Whether the voters whose admission is known have a majority without the bad nodes. For example, two voters that
    /// have just admitted a third still need each other, because only the leader may know of it.
    pub(crate) fn tolerates_while_unaware(&self, is_bad: impl Fn(NodeId) -> bool) -> bool {
        let known: Vec<NodeId> = self.voters().into_iter().filter(|node| self.knows_admission(*node)).collect();
        2 * known.iter().filter(|node| is_bad(**node)).count() < known.len()
    }

    /// A leader has proposed these members.
    pub(crate) fn propose(&mut self, members: Members) {
        let is_newer = self.members.as_ref().is_some_and(|known| members.last > known.last);
        if is_newer && !self.proposed.contains(&members) {
            self.proposed.push(members);
        }
    }

    /// Records an order that has reached a node. Returns whether it could change the voters.
    pub(crate) fn order(&mut self, request: u64, call: &MembersCall) -> bool {
        let Some(members) = self.members.as_ref().filter(|members| members.last == call.after) else { return false };
        let wanted = voters_after_change(members, call.add.iter().chain(&call.add_witnesses).copied(), &call.remove);
        let changes_voters = !wanted.is_empty() && wanted != self.voters();
        if changes_voters {
            self.ordered.push((request, wanted));
        }
        changes_voters
    }

    /// A node has refused an order.
    pub(crate) fn refuse(&mut self, request: u64) {
        if let Some(index) = self.ordered.iter().position(|(number, _)| *number == request) {
            self.ordered.remove(index);
        }
    }

    /// Whether its voters will stay as they are without a further order.
    pub(crate) fn is_steady(&self) -> bool {
        self.members.as_ref().is_some_and(Members::is_settled) && self.proposed.is_empty() && self.ordered.is_empty()
    }

    /// The sets of voters of which the group may need a majority to make progress. None before it has begun.
    pub(crate) fn deciding_sets(&self) -> impl Iterator<Item = &[Member]> {
        let logged = self.members.iter().chain(&self.proposed).map(|members| members.voters.as_slice());
        logged.chain(self.earlier_voters.iter().map(Vec::as_slice))
    }

    /// The nodes of each set of voters that may decide, now or later.
    fn voter_sets(&self) -> impl Iterator<Item = Vec<NodeId>> {
        self.deciding_sets().map(nodes).chain(self.target_sets())
    }

    /// The nodes of the current voters, and of each set that it may end up with.
    pub(crate) fn target_sets(&self) -> impl Iterator<Item = Vec<NodeId>> {
        let logged = self.members.iter().chain(&self.proposed);
        let wanted =
            logged.map(|members| voters_after_change(members, members.change.joining(), &members.change.remove));
        let ordered = self.ordered.iter().map(|(_, nodes)| nodes.clone());
        [self.voters()].into_iter().chain(wanted).chain(ordered)
    }

    /// Every node that is in some set of voters that may decide, now or later.
    pub(crate) fn involved_nodes(&self) -> BTreeSet<NodeId> {
        self.voter_sets().flatten().collect()
    }

    /// Whether every set of voters has a majority without the bad nodes.
    pub(crate) fn tolerates(&self, is_bad: impl Fn(NodeId) -> bool) -> bool {
        let bad = self.involved_nodes().into_iter().filter(|node| is_bad(*node)).count();
        self.voter_sets().all(|set| 2 * bad < set.len())
    }
}

fn nodes(voters: &[Member]) -> Vec<NodeId> {
    voters.iter().map(|member| member.node).collect()
}

/// The nodes of the voters after a change.
fn voters_after_change(members: &Members, add: impl Iterator<Item = NodeId>, remove: &[NodeId]) -> Vec<NodeId> {
    let mut voters = nodes(&members.voters);
    voters.retain(|node| !remove.contains(node));
    for node in add {
        if !voters.contains(&node) {
            voters.push(node);
        }
    }
    voters
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_budget_holds_for_the_old_and_the_new_voters_until_the_change_is_complete() {
        let member = |n: u16| Member { replica: ReplicaId(n.into()), node: NodeId(n), incarnation: Incarnation(7) };
        let first = Members::initial((1..=3).map(member).collect());
        let id = GroupId(1);
        let mut memberships = Memberships::new([GroupFact::bootstrap(id, nodes(&first.voters), Vec::new())]);
        let group = memberships.get_mut(id).unwrap();
        let tolerates = |group: &Membership, bad: &[u16]| group.tolerates(|node| bad.contains(&node.0));
        group.apply(first.clone());
        assert!(group.is_steady() && tolerates(group, &[3, 4]) && !tolerates(group, &[2, 3]));

        let shrink = MembersCall { after: first.last, remove: vec![NodeId(2), NodeId(3)], ..MembersCall::default() };
        assert!(!group.order(1, &MembersCall { after: ReplicaId(2), ..shrink.clone() }), "it is out of date");
        assert!(group.order(2, &shrink) && !tolerates(group, &[1]));
        group.refuse(2);
        assert!(group.is_steady() && tolerates(group, &[1]));

        let mut replaced = first.admit(NodeId(4), Incarnation(8)).retire(NodeId(3));
        group.propose(replaced.clone());
        assert!(!tolerates(group, &[1, 4]));
        group.apply(replaced.clone());
        assert!(!tolerates(group, &[1, 3]), "the old voters may still be needed");
        replaced.retired.clear();
        group.apply(replaced.next());
        assert!(group.is_steady() && tolerates(group, &[1, 3]));
    }

    #[test]
    fn two_voters_survive_no_loss_until_the_admission_of_a_third_is_known() {
        let member =
            |n: u16| Member { replica: ReplicaId(n.into()), node: NodeId(n), incarnation: Incarnation(n.into()) };
        let two = Members::initial((1..=2).map(member).collect());
        let mut group = Membership::new(GroupFact::bootstrap(GroupId(1), nodes(&two.voters), Vec::new()));
        let three = two.admit(NodeId(3), Incarnation(3));
        group.apply(three.clone());
        group.report(Incarnation(1), three.last);
        group.report(Incarnation(2), two.last);
        assert!(!group.tolerates_while_unaware(|node| node == NodeId(1)));
        group.report(Incarnation(2), three.last);
        assert!(group.tolerates_while_unaware(|node| node == NodeId(1)));
    }
}

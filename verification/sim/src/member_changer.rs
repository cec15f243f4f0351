//! Simulates an operator who keeps changing the members of groups: it replaces voters, whether they run, are down or
//! lead, makes groups larger and smaller, relocates them, and adds and removes read-only members. It also cancels
//! changes, and gives orders that are out of date or make no sense.

use drachma_protocol::ids::{NodeId, ReplicaId};
use drachma_protocol::message::members::MembersCall;
use drachma_protocol::model::Members;
use drachma_protocol::rng::Rng;

use crate::draw::{between, pick, shuffle};

/// A node that no cluster has.
const UNKNOWN: NodeId = NodeId(999);

/// What the operator sees of a group.
#[derive(Clone, Copy, Debug)]
pub struct MembersView<'a> {
    pub members: &'a Members,
    /// The nodes of its first members.
    pub founders: &'a [NodeId],
    /// Its leader, as far as known.
    pub leader: Option<NodeId>,
    pub nodes: &'a [NodeId],
    /// The nodes that are down or damaged.
    pub unhealthy: &'a [NodeId],
}

/// An operator who changes the members of groups at random.
pub struct MemberChanger {
    rng: Rng,
    uses_witnesses: bool,
}

impl MemberChanger {
    pub fn new(uses_witnesses: bool, rng: Rng) -> MemberChanger {
        MemberChanger { rng, uses_witnesses }
    }

    /// The next order for a group, if any.
    pub fn order(&mut self, view: &MembersView<'_>) -> Option<MembersCall> {
        let members = view.members;
        let nothing = MembersCall { after: members.last, ..MembersCall::default() };
        let is_stuck = members.change.joining().any(|node| view.unhealthy.contains(&node) || node == UNKNOWN);
        if !members.change.is_empty() && self.rng.chance(if is_stuck { 60 } else { 30 }) {
            return Some(MembersCall { cancel: true, ..nothing });
        }
        if !members.is_settled() && self.rng.chance(60) {
            return None;
        }
        let size = members.voters.len();
        let call = match self.rng.below(100) {
            0..35 => self.exchange(view, 1, 1),
            35..42 => self.exchange(view, 2, 2),
            42..54 => self.exchange(view, size, size),
            54..74 => {
                let wanted: usize = pick(&mut self.rng, &[1, 2, 3, 3, 3, 3, 4, 5, 5, 5]);
                let more = usize::from(self.rng.chance(25));
                self.exchange(view, size.saturating_sub(wanted) + more, wanted.saturating_sub(size) + more)
            }
            74..88 if members.read_only.is_empty() || self.rng.chance(30) => {
                let free = self.candidates(view).into_iter().find(|node| !members.read_only.contains(node));
                MembersCall { add_read_only: free.into_iter().collect(), ..nothing }
            }
            74..88 => MembersCall { remove: vec![pick(&mut self.rng, &members.read_only)], ..nothing },
            _ => self.mistake(view),
        };
        Some(call)
    }

    /// The first voters of a new group, and the witnesses among them; nothing if there are too few nodes.
    pub fn founders(&mut self, nodes: &[NodeId]) -> Option<(Vec<NodeId>, Vec<NodeId>)> {
        let mut nodes = nodes.to_vec();
        shuffle(&mut self.rng, &mut nodes);
        let founders = nodes.get(..pick(&mut self.rng, &[1, 3, 3, 3, 5]))?.to_vec();
        let witnesses = if self.uses_witnesses { between(&mut self.rng, 0, (founders.len() > 1).into()) } else { 0 };
        let witnesses = founders[..witnesses as usize].to_vec();
        Some((founders, witnesses))
    }

    /// Removes and adds about this many voters.
    fn exchange(&mut self, view: &MembersView<'_>, remove: usize, add: usize) -> MembersCall {
        let mut added = self.candidates(view);
        let lacking = add.saturating_sub(added.len());
        added.truncate(add);
        let mut voters = view.members.voters.clone();
        shuffle(&mut self.rng, &mut voters);
        match self.rng.below(3) {
            0 => voters.sort_by_key(|member| Some(member.node) != view.leader),
            _ => voters.sort_by_key(|member| !view.unhealthy.contains(&member.node)),
        }
        let staying = voters.split_off(remove.saturating_sub(lacking).min(voters.len()));
        let size = staying.len() + added.len();
        let witnesses = staying.iter().filter(|member| member.incarnation.is_witness()).count();
        let witness_seats = (size.saturating_sub(1) / 2).min(1).saturating_sub(witnesses).min(added.len());
        let new_witnesses = if self.uses_witnesses && self.rng.chance(60) { witness_seats } else { 0 };
        MembersCall {
            after: view.members.last,
            add: added.split_off(new_witnesses),
            add_witnesses: added,
            remove: voters.iter().map(|member| member.node).collect(),
            even: size.is_multiple_of(2) && self.rng.chance(70),
            ..MembersCall::default()
        }
    }

    /// The nodes that could become voters, mostly the healthy ones first.
    fn candidates(&mut self, view: &MembersView<'_>) -> Vec<NodeId> {
        let mut nodes = view.nodes.to_vec();
        nodes.retain(|node| view.members.voter(*node).is_none());
        shuffle(&mut self.rng, &mut nodes);
        if self.rng.chance(40) {
            // A founder that returns must neither vote as its old replica nor bootstrap the group again.
            nodes.sort_by_key(|node| !view.founders.contains(node));
        }
        if self.rng.chance(85) {
            nodes.sort_by_key(|node| view.unhealthy.contains(node));
        }
        nodes
    }

    /// An order that must be refused, or can never be carried out.
    fn mistake(&mut self, view: &MembersView<'_>) -> MembersCall {
        let usual = self.exchange(view, 1, 1);
        let members = view.members;
        let voters: Vec<NodeId> = members.voters.iter().map(|member| member.node).collect();
        let nothing = MembersCall { after: members.last, ..MembersCall::default() };
        match self.rng.below(10) {
            0 => MembersCall { after: ReplicaId(members.last.0.saturating_sub(1)), ..usual },
            1 => MembersCall { after: ReplicaId(members.last.0 + 1), ..usual },
            2 => MembersCall { add: vec![pick(&mut self.rng, &voters)], even: true, ..nothing },
            3 => MembersCall { remove: vec![UNKNOWN], ..usual },
            4 => MembersCall { add: vec![UNKNOWN], add_witnesses: Vec::new(), ..usual },
            5 => MembersCall { add_read_only: usual.add.clone(), ..usual },
            6 => MembersCall { remove: voters, even: true, ..nothing },
            7 => MembersCall { add: (0..8).map(|n| NodeId(UNKNOWN.0 + n)).collect(), even: true, ..nothing },
            8 => MembersCall { add_witnesses: usual.add, remove: voters, ..nothing },
            _ => MembersCall { cancel: self.rng.chance(50), ..nothing },
        }
    }
}

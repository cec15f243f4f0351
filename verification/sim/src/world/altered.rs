//! The last test of a run: after the recovery the state of one replica is corrupted, as by faulty memory, and its group
//! must report the node. All other checks are off, because responses of that replica may now be wrong.

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::ledger::Ledger;

use super::World;
use crate::checkers::{Checkers, Class};
use crate::coverage::Kind;
use crate::draw::pick;
use crate::trace_event::TraceEvent;

/// Interval at which a new leader is requested, in microseconds. A group compares its states after a write, such as a
/// new leader's first entry. This is longer than an election and the comparison take.
const LEAD_ANEW_EVERY: u64 = 5_000_000;
/// Maximum number of new leaders, or attempts at one.
const ATTEMPTS: u64 = 6;

/// A corrupted state.
#[derive(Debug)]
pub(super) struct Altered {
    group: GroupId,
    node: NodeId,
    /// When the cluster had recovered, in microseconds.
    pub(super) rested: u64,
    attempts: u64,
}

impl World<'_> {
    /// Whether the run is finished.
    pub(super) fn is_finished(&mut self) -> bool {
        if self.altered.is_none() {
            return super::erasure::is_over(self) && !self.alter_a_state();
        }
        self.is_named()
    }

    /// Corrupts the state of a replica that has accounts and can be compared with others; false if there is none.
    fn alter_a_state(&mut self) -> bool {
        // A restored state is judged after the run.
        if !self.ending.has_passed() || self.unrest().is_some() || self.newest.restorer.is_some() {
            return false;
        }
        let has_accounts = |(_, ledger, _): &(_, &Ledger, _)| ledger.view().used().accounts > 0;
        let replicas: Vec<(GroupId, NodeId)> = self
            .healthy_replicas()
            .filter(has_accounts)
            .map(|(node, _, group)| (group, node.id))
            .filter(|(group, node)| self.admits(*group, *node))
            .collect();
        let has_others =
            |(group, _): &&(GroupId, NodeId)| replicas.iter().filter(|(other, _)| other == group).count() > 1;
        let compared: Vec<(GroupId, NodeId)> = replicas.iter().filter(has_others).copied().collect();
        if compared.is_empty() {
            return false;
        }
        let (group, id) = pick(&mut self.rng, &compared);
        let role_slots = self.nodes.iter_mut().filter(|node| node.id == id).flat_map(|node| &mut node.role_slots);
        for role_slot in role_slots.filter(|role_slot| role_slot.address.group == group) {
            role_slot.role.damage();
        }
        self.checkers = Checkers::none();
        self.altered = Some(Altered { group, node: id, rested: self.now, attempts: 0 });
        self.count(Kind::Damage, "state changed");
        self.trace.event(self.now, b"altered", || TraceEvent::Node(id, "has its state changed", group.to_string()));
        true
    }

    /// Whether a leader reports the corrupted node, or none has for too long.
    fn is_named(&mut self) -> bool {
        let Some(Altered { group, node, rested, attempts }) = &mut self.altered else { return true };
        let group = *group;
        let node = *node;
        let mut role_slots =
            self.nodes.iter().flat_map(|host| &host.role_slots).filter(|role_slot| role_slot.address.group == group);
        // An order that was left in some log may have been chosen only now.
        let is_gone = self
            .census
            .get(group)
            .is_none_or(|it| it.is_closed || !it.voters().contains(&node) || it.voters().len() == 1);
        if is_gone || role_slots.any(|role_slot| role_slot.role.differ().contains(&node)) {
            return true;
        }
        if self.now < *rested + *attempts * LEAD_ANEW_EVERY {
            return false;
        }
        *attempts += 1;
        if *attempts > ATTEMPTS {
            let text = format!("the state of {node} was changed, and {group} has not noticed");
            self.fail("digests", Class::Liveness, text);
            return true;
        }
        self.leader_transfer(group);
        false
    }
}

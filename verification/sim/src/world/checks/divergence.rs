//! The last test of a run: after the recovery the state of one replica is corrupted, as by faulty memory, and its group
//! must report the node. All other checks are off, because responses of that replica may now be wrong.

use drachma_ledger::Ledger;
use drachma_protocol::ids::{GroupId, NodeId};

use crate::checkers::{Checkers, ViolationClass};
use crate::coverage::CoverageKind;
use crate::draw::pick;
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::context::Context;
use crate::world::operators::leadership;

/// Interval at which a new leader is requested, in microseconds. A group compares its states after a write, such as a
/// new leader's first entry. This is longer than an election and the comparison take.
const NEW_LEADER_EVERY: u64 = 5_000_000;
/// Maximum number of new leaders, or attempts at one.
const ATTEMPTS: u64 = 6;

/// Corrupts the state of one replica, and waits for its group to report that.
#[derive(Default)]
pub(crate) struct DivergenceCheck {
    pub(crate) corrupted: Option<CorruptedReplica>,
}

#[derive(Debug)]
pub(crate) struct CorruptedReplica {
    group: GroupId,
    node: NodeId,
    /// When the cluster had recovered, in microseconds.
    pub(crate) recovered_at: u64,
    attempts: u64,
}

impl DivergenceCheck {
    /// Corrupts the state of a replica that has accounts and can be compared with others; false if there is none.
    pub(crate) fn corrupt_replica(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) -> bool {
        let has_accounts = |(_, ledger, _): &(_, &Ledger, _)| ledger.view().used().accounts > 0;
        let replicas: Vec<(GroupId, NodeId)> = cluster
            .healthy_replicas()
            .filter(has_accounts)
            .map(|(node, _, group)| (group, node.id))
            .filter(|(group, node)| cluster.admits(*group, *node))
            .collect();
        let has_others =
            |(group, _): &&(GroupId, NodeId)| replicas.iter().filter(|(other, _)| other == group).count() > 1;
        let compared: Vec<(GroupId, NodeId)> = replicas.iter().filter(has_others).copied().collect();
        if compared.is_empty() {
            return false;
        }
        let (group, id) = pick(&mut ctx.rng, &compared);
        let role_slots = cluster.nodes.iter_mut().filter(|node| node.id == id).flat_map(|node| &mut node.role_slots);
        for role_slot in role_slots.filter(|role_slot| role_slot.address.group == group) {
            role_slot.role.corrupt_state();
        }
        ctx.checkers = Checkers::none();
        ctx.is_state_corrupted = true;
        self.corrupted = Some(CorruptedReplica { group, node: id, recovered_at: ctx.now, attempts: 0 });
        ctx.count(CoverageKind::Damage, "state changed");
        ctx.record(b"altered", || {
            let detail = format!("after the run, the simulator checks that {group} detects a diverged replica");
            TraceEvent::Node(id, "is corrupted as a self-test", detail)
        });
        true
    }

    /// Whether a leader reports the corrupted node, or none has for too long.
    pub(crate) fn is_over(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) -> bool {
        let Some(CorruptedReplica { group, node, recovered_at, attempts }) = &mut self.corrupted else { return true };
        let group = *group;
        let node = *node;
        let mut role_slots =
            cluster.nodes.iter().flat_map(|host| &host.role_slots).filter(|role_slot| role_slot.address.group == group);
        // An order that was left in some log may have been chosen only now.
        let is_gone = cluster.memberships.get(group).is_none_or(|membership| {
            membership.is_closed || !membership.voters().contains(&node) || membership.voters().len() == 1
        });
        if is_gone || role_slots.any(|role_slot| role_slot.role.diverged_nodes().contains(&node)) {
            return true;
        }
        if ctx.now < *recovered_at + *attempts * (NEW_LEADER_EVERY + 2 * ctx.swarm.slowness.patience()) {
            return false;
        }
        *attempts += 1;
        if *attempts > ATTEMPTS {
            let text = format!("the state of {node} was changed, and {group} has not noticed");
            ctx.fail("digests", ViolationClass::Liveness, text);
            return true;
        }
        leadership::hand_over(ctx, cluster, group);
        false
    }
}

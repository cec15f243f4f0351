//! The invariant `lost-tails`: elections after any number of logs have provably lost their ends.
//!
//! In every state, all nodes lose power, and each returns with its whole log, without its last write of entries, or
//! with only the group's first entry. Then one of them campaigns. Any leader must have every chosen entry. And unless
//! the nodes with a loss are a majority of some set of voters, there must be a leader.
//!
//! With this invariant, the damage of `--doubt` is a proven loss, too. So such a replica also takes part in the search.

use std::panic::{AssertUnwindSafe, catch_unwind};

use drachma_protocol::ids::NodeId;

use super::members::{FAULT_FREE, deliver, elects};
use super::node::{FOUNDERS, Node};
use super::{PaxosModel, State, node_at};
use crate::model::shared::{Hashed, digest};

pub(super) const LOST_TAILS: &str = "lost-tails";

/// The logs of the leaders that some disks can elect, as digests; `None` if a role panics.
pub(super) type LeaderLogs = Option<Vec<Vec<u128>>>;

/// Whether the invariant holds for every combination of lost tails in this state.
pub(super) fn holds(model: &PaxosModel, state: &State) -> bool {
    if state.violation.is_some() {
        return true;
    }
    let is_deleted = |index: &usize| model.is_deleted(state, *index);
    let disks: Vec<_> = state.nodes.iter().map(|node| (node.durable(), node.disk.losses_digest())).collect();
    model.recoveries.get(digest(&(disks, state.is_released, &state.chosen)), || {
        let mut all: Vec<Vec<Option<Node>>> = vec![Vec::new()];
        for (index, node) in state.nodes.iter().enumerate() {
            let ways = if is_deleted(&index) {
                vec![None]
            } else {
                node.possible_restarts(FAULT_FREE).into_iter().map(Some).collect()
            };
            let extend = |some: &Vec<Option<Node>>| {
                ways.iter().map(|way| [some.clone(), vec![way.clone()]].concat()).collect::<Vec<_>>()
            };
            all = all.iter().flat_map(extend).collect();
        }
        all.iter().all(|nodes| is_sound(model, nodes, &state.chosen))
    })
}

/// Whether every leader that these nodes can elect has all `chosen` entries, and there is one if a majority is intact.
fn is_sound(model: &PaxosModel, nodes: &[Option<Node>], chosen: &[u128]) -> bool {
    let has_lost = |id: &NodeId| nodes[usize::from(id.0) - 1].as_ref().is_none_or(|node| node.disk.is_in_doubt());
    let exchanged = usize::from(model.options.exchanged);
    let new = FOUNDERS[..FOUNDERS.len() - exchanged].iter().copied().chain((FOUNDERS.len()..nodes.len()).map(node_at));
    let is_majority = |set: Vec<NodeId>| 2 * set.iter().filter(|id| has_lost(id)).count() > set.len();
    let may_wait = is_majority(FOUNDERS.into()) || is_majority(new.collect());
    let disks: Vec<_> = nodes.iter().map(|node| node.as_ref().map(Node::durable)).collect();
    let elected =
        model.elections.get(digest(&disks), || catch_unwind(AssertUnwindSafe(|| leaders(nodes, may_wait))).ok());
    elected.is_some_and(|logs| logs.iter().all(|log| log.starts_with(chosen)) && (may_wait || !logs.is_empty()))
}

/// Lets each node campaign first, and returns the logs of the resulting leaders.
fn leaders(nodes: &[Option<Node>], may_wait: bool) -> Vec<Vec<u128>> {
    let log = |nodes: &[Option<Node>]| {
        let leader = nodes.iter().flatten().find(|node| node.leader.is_serving())?;
        Some(leader.disk.log().iter().map(Hashed::digest).collect::<Vec<_>>())
    };
    let campaign = |index: usize| {
        let mut nodes = nodes.to_vec();
        let outputs = nodes[index].as_mut()?.campaign(FAULT_FREE);
        deliver(&mut nodes, outputs, |_| true);
        log(&nodes)
    };
    let mut logs: Vec<_> = (0..nodes.len()).filter_map(campaign).collect();
    if logs.is_empty() && !may_wait {
        // It may take several attempts, in which candidates learn of the members.
        let mut nodes = nodes.to_vec();
        if elects(&mut nodes) {
            logs.extend(log(&nodes));
        }
    }
    logs
}

//! The placer's policies: when to move leaders and shards, when to replace a node, and which copies are allowed.
//!
//! The placer asks every node for a [report](drachma_protocol::message::load::NodeReport), and gives the answers to its
//! [`LoadObserver`]. [`assess`] then proposes at most one event. Nothing here is replicated: a new placer starts with a
//! new observer, and so waits for a whole period of load, and for a whole `dead_after` of silence.
//!
//! - `repair` replaces a dead node, or one with a failing disk, by a spare. It comes first, and has its own switch.
//! - `balance` has one objective, so that no two goals undo each other's moves: to lower the load of the busiest group.
//!   `rebalance` searches for the shards to move.
//! - [`LoadObserver::check_copy`] and [`check_zones`] also apply to the events of operators.

mod balance;
mod observer;
mod period;
mod rebalance;
mod repair;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use observer::LoadObserver;
pub use rules::check_zones;

use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::load::{BalanceAdvice, PlacementStatus, ZoneRisk};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::placement::event::EventState;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::placement::policy::{BalanceMode, Cooldown, Policy};
use drachma_protocol::time::{Date, Span, Time};

/// Everything that the policies use besides the reports.
#[derive(Clone, Debug)]
pub struct BalancerInput<'a> {
    /// The placer's clock.
    pub now: Time,
    /// The placement group's date.
    pub date: Date,
    pub policy: &'a Policy,
    /// The nodes and groups.
    pub map: &'a ClusterMap,
    pub shards: &'a ShardMap,
    pub spares: BTreeSet<NodeId>,
    pub maintenance: BTreeSet<NodeId>,
    /// The last move of each shard.
    pub cooldowns: &'a BTreeMap<ShardId, Cooldown>,
    /// When each group's leadership was last moved on purpose.
    pub leader_moves: &'a BTreeMap<GroupId, Date>,
    /// Whether any event has not ended.
    pub has_events: bool,
    /// The nodes that an open event replaces, with the state of that event.
    pub replaced: BTreeMap<NodeId, EventState>,
    /// The old and the new node of recent replacements that ended before they had changed all groups.
    pub unfinished: BTreeSet<(NodeId, NodeId)>,
}

/// An event that the placer submits itself.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BalancerProposal {
    pub action: BalancerAction,
    /// The explanation for operators.
    pub reason: String,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum BalancerAction {
    /// Moves each shard to its group.
    MoveShards(Vec<(ShardId, GroupId)>),
    /// Hands a group's leadership over to a node.
    MoveLeader(GroupId, NodeId),
    /// Replaces a node in all its groups.
    Replace { dead: NodeId, spare: NodeId },
}

impl BalancerAction {
    fn commands(&self) -> Vec<String> {
        match self {
            BalancerAction::MoveShards(moves) => {
                let targets: BTreeSet<GroupId> = moves.iter().map(|(_, to)| *to).collect();
                let shards =
                    |target| moves.iter().filter(move |(_, to)| *to == target).map(|(shard, _)| shard.to_string());
                let command = |to| format!("drachma shard move {} {to}", shards(to).collect::<Vec<_>>().join(","));
                targets.into_iter().map(command).collect()
            }
            BalancerAction::MoveLeader(group, node) => vec![format!("drachma leader move {group} {node}")],
            BalancerAction::Replace { dead, spare } => vec![format!("drachma group member replace {dead} {spare}")],
        }
    }
}

/// The conclusions of the policies.
#[derive(Clone, Debug)]
pub struct Assessment {
    /// For operators.
    pub status: PlacementStatus,
    /// The event to submit now.
    pub proposal: Option<BalancerProposal>,
}

/// Applies the policies to the reports. A repair comes before balancing.
pub fn assess(observer: &LoadObserver, input: &BalancerInput<'_>) -> Assessment {
    let map = input.map;
    let crowding =
        |fact: &GroupFact| Some(ZoneRisk { group: fact.group, zone: map.majority_zone(&fact.voters)?.to_owned() });
    let groups = balance::group_loads(observer, input);
    let crowded = map.open_groups().filter_map(crowding).collect();
    let mut status = PlacementStatus { groups, crowded, ..PlacementStatus::default() };
    let repair = repair::propose(observer, input, &mut status);
    let mode = input.policy.balance();
    let step = (mode != BalanceMode::Off).then(|| balance::propose(observer, input, &mut status)).flatten();
    assert!(step.is_none() || !input.has_events, "balancing is proposed while an event is open");
    status.advice =
        step.as_ref().map(|step| BalanceAdvice { commands: step.action.commands(), reason: step.reason.clone() });
    Assessment { status, proposal: repair.or(step.filter(|_| mode == BalanceMode::On)) }
}

/// Formats a duration in the largest unit that fits into it at least twice.
fn format_span(span: Span) -> String {
    let units = [(3_600_000_000, "h"), (60_000_000, "min"), (1_000_000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| span.0 >= 2 * size).unwrap_or((1_000, "ms"));
    format!("{} {unit}", span.0 / size)
}

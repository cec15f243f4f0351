//! Connects the [`balancer`](super::balancer) to the placer: polls the nodes, turns proposals into events, and vetoes
//! copies.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::catalog::Catalog;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::load::NodeReport;
use drachma_protocol::message::operator::{NoArguments, OperatorCall};
use drachma_protocol::model::MemberRole;
use drachma_protocol::placement::catalog::NodeMarker;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::placement::event::{
    ClusterEvent, ClusterEventKind, EventRequest, EventState, Goal, MembersGoal, MoveGoal,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, Time};

use super::balancer::{BalancerAction, BalancerInput, BalancerProposal, LoadObserver, assess};
use super::reports::OutgoingCall;
use super::steps::StepStatus;

/// The number of ended events among which an unfinished repair is looked for.
const RECENT_EVENTS: usize = 32;

/// The policies' view of a catalog and the maps.
pub(super) fn balancer_input<'a>(
    now: Time,
    date: Date,
    catalog: &'a Catalog,
    map: &'a ClusterMap,
    shards: &'a ShardMap,
) -> BalancerInput<'a> {
    let marked = |wanted| catalog.marks.iter().filter(|(_, mark)| **mark == wanted).map(|(node, _)| *node).collect();

    let replaced = catalog.open().flat_map(|event| replacements(event).map(|(old, _)| (old, event.state))).collect();
    let ended = catalog.ended().rev().take(RECENT_EVENTS).filter(|event| event.state != EventState::Done);
    let unfinished = ended.flat_map(|event| replacements(event).filter_map(|(old, new)| Some((old, new?)))).collect();
    BalancerInput {
        now,
        date,
        policy: &catalog.policy,
        map,
        shards,
        spares: marked(NodeMarker::Spare),
        maintenance: marked(NodeMarker::Maintenance),
        cooldowns: catalog.configurations.cooldowns(),
        leader_moves: &catalog.leader_moves,
        has_events: catalog.open().next().is_some(),
        replaced,
        unfinished,
    }
}

/// For each step of a replacement: the node that leaves, and the one that takes its place.
fn replacements(event: &ClusterEvent) -> impl Iterator<Item = (NodeId, Option<NodeId>)> {
    let goals = if event.request.kind == ClusterEventKind::Replace { &event.request.goals[..] } else { &[] };
    goals.iter().filter_map(|goal| {
        let Goal::Members(goal) = goal else { return None };
        let find = |leaves: bool| goal.roles.iter().find(|(_, role)| role.is_none() == leaves).map(|(node, _)| *node);
        Some((find(true)?, find(false)))
    })
}

/// The state of the policies while a placer serves.
#[derive(Clone, Debug)]
pub(super) struct Policies {
    pub(super) observer: LoadObserver,
    /// The request number that all polls share: a late report is still useful.
    number: u64,
    /// The nodes that have not answered the last poll; `None` once the policies have evaluated it.
    awaited: Option<BTreeSet<NodeId>>,
    rng: Rng,
}

impl Policies {
    pub(super) fn new(mut rng: Rng) -> Policies {
        Policies { observer: LoadObserver::default(), number: rng.next_u64(), awaited: None, rng }
    }

    pub(super) fn on_report(&mut self, node: NodeId, number: u64, report: &NodeReport, input: &BalancerInput<'_>) {
        if number == self.number {
            self.observer.on_report(node, report, input);
            if let Some(awaited) = &mut self.awaited {
                awaited.remove(&node);
            }
        }
    }

    /// Returns the polls that are due, and the event to submit. The policies evaluate each poll once: when all nodes
    /// have answered it, or else when the next one begins.
    pub(super) fn run(
        &mut self,
        input: &BalancerInput<'_>,
        may_submit: bool,
    ) -> (Vec<OutgoingCall>, Option<EventRequest>) {
        let is_due = input.now >= self.observer.next_poll(input.policy);
        // Poll before assessing, because that discards the stale observations of a stalled placer.
        let asked = self.observer.poll(input);
        let is_complete = self.awaited.take_if(|awaited| may_submit && (is_due || awaited.is_empty())).is_some();
        let proposal = is_complete.then(|| assess(&self.observer, input).proposal).flatten();
        if is_due {
            self.awaited = Some(asked.iter().copied().collect());
        }
        let call = OperatorCall::Load(NoArguments {});
        let ask = |node| OutgoingCall { node, group: GroupId::NONE, number: self.number, call: call.clone() };
        let calls = asked.into_iter().map(ask).collect();
        (calls, proposal.map(|proposal| request(self.rng.next_u128(), proposal, input)))
    }

    /// Returns a check that refuses or cancels the steps that would fill a disk.
    pub(super) fn veto<'a>(
        &'a self,
        input: &'a BalancerInput<'_>,
    ) -> impl Fn(&ClusterEvent, &Goal, StepStatus) -> Option<String> + 'a {
        let arriving = RefCell::new(BTreeMap::new());
        move |event, goal, status| {
            let is_running = status == StepStatus::Running;
            let observer = &self.observer;
            let nodes = receivers(goal, is_running, input);
            if event.request.force || nodes.is_empty() {
                return None;
            } else if is_running {
                return observer.overflow(&nodes, input);
            }
            let bytes = match goal {
                // An event's moves to one group fit together, or not at all.
                Goal::Move(MoveGoal { to, .. }) => {
                    let count = || arriving_bytes(event, *to, observer, input.shards);
                    *arriving.borrow_mut().entry((event.number, *to)).or_insert_with(count)
                }
                Goal::Members(goal) => observer.bytes(goal.group),
                // The size of single accounts is unknown, and small beside their group.
                _ => 0,
            };
            observer.check_copy(&nodes, bytes, input).err().map(|why| format!("{why}; --force ignores that"))
        }
    }
}

/// The nodes to whose disks a step still copies.
fn receivers(goal: &Goal, is_running: bool, input: &BalancerInput<'_>) -> Vec<NodeId> {
    match goal {
        Goal::Move(goal) if input.shards.ownership(goal.shard).is_some_and(|current| current.owner == goal.to) => {
            Vec::new()
        }
        Goal::Members(goal) => {
            let Some(fact) = input.map.group(goal.group) else { return Vec::new() };
            let is_new = |node: &NodeId| !fact.voters.contains(node) && (is_running || !fact.read_only.contains(node));
            let full = goal.roles.iter().filter(|(_, role)| role.is_some_and(|role| role != MemberRole::Witness));
            full.map(|(node, _)| *node).filter(is_new).collect()
        }
        goal if goal.is_move() => input.map.group(goal.groups()[1]).map(GroupFact::full_replicas).unwrap_or_default(),
        _ => Vec::new(),
    }
}

/// The size of the shards that an event has yet to move to a group.
fn arriving_bytes(event: &ClusterEvent, target: GroupId, observer: &LoadObserver, shards: &ShardMap) -> u64 {
    let bytes = |(goal, _): (&Goal, _)| {
        let Goal::Move(MoveGoal { shard, to, .. }) = goal else { return None };
        let sizes =
            observer.shards(shards.ownership(*shard).filter(|current| *to == target && current.owner != target)?.owner);
        sizes.binary_search_by_key(shard, |size| size.shard).ok().map(|at| sizes[at].bytes)
    };
    event.goals().filter(|(_, step)| !step.stage.has_ended()).filter_map(bytes).fold(0, u64::saturating_add)
}

fn request(id: u128, BalancerProposal { action, reason }: BalancerProposal, input: &BalancerInput<'_>) -> EventRequest {
    let (kind, subject, goals) = match action {
        BalancerAction::MoveShards(moves) => {
            let subject = moves.iter().map(|(shard, to)| format!("{shard} to {to}")).collect::<Vec<_>>().join(", ");
            let goal = |(shard, to)| Goal::Move(MoveGoal { shard, from: input.shards.owner(shard), to });
            (ClusterEventKind::Balance, subject, moves.into_iter().map(goal).collect())
        }
        BalancerAction::MoveLeader(group, node) => {
            (ClusterEventKind::Balance, format!("leader of {group} to {node}"), vec![Goal::Leader((group, node))])
        }
        BalancerAction::Replace { dead, spare } => {
            let goal = |fact: &GroupFact| {
                let role = if fact.read_only.contains(&dead) {
                    MemberRole::ReadOnly
                } else if !fact.voters.contains(&dead) {
                    return None;
                } else if fact.witnesses.contains(&dead) {
                    MemberRole::Witness
                } else {
                    MemberRole::Voter
                };
                let roles = vec![(dead, None), (spare, Some(role))];
                Some(Goal::Members(MembersGoal { group: fact.group, roles, even: false }))
            };
            // Data groups come first: a lost placement group can be bootstrapped again, but lost data cannot.
            let groups = input.map.data_groups().chain(input.map.placement_group());
            (ClusterEventKind::Replace, format!("{dead} with {spare}"), groups.filter_map(goal).collect())
        }
    };
    EventRequest { reason, ..EventRequest::new(id, kind, subject, goals) }
}

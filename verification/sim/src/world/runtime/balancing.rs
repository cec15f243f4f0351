//! Provides the load reports and settings for automatic balancing and repair, and checks these properties:
//!
//! - The placer moves no shard within `rest_for` of its last move. In half of the runs that is longer than the run, so
//!   it moves no shard twice.
//! - It replaces a node only by a spare, and not before it has itself watched the node for `dead_after`.
//! - Without `force`, no step begins a copy to a disk that the placer knows to be too full, or gives a zone a majority
//!   of a group, or a larger one.

use std::collections::BTreeMap;

use drachma_ledger::catalog::Catalog;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::load::{DiskUse, GroupReport, NodeReport};
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::message::placer::InternalCall;
use drachma_protocol::model::MemberRole;
use drachma_protocol::placement::catalog::{CatalogCommand, CatalogOrder, EventAdvance, NodeMarker};
use drachma_protocol::placement::event::{ClusterEvent, ClusterEventKind, EventAuthor, EventRequest, Goal, StepStage};
use drachma_protocol::placement::policy::Setting;
use drachma_protocol::time::{Span, Time};

use super::placement::PlacerMonitor;
use crate::checkers::ViolationClass;
use crate::coverage::CoverageKind;
use crate::faults::Swarm;
use crate::node::Node;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::Memberships;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;

/// The time for which an operation keeps a group's thread busy, in microseconds.
const OPERATION_TIME: u64 = 20_000;
/// The shortest `dead_after` of any run.
const MIN_DEAD_AFTER: Span = Span::from_millis(500);
/// The setting `rest_for` in the runs in which a shard may move twice, in microseconds.
const SHORT_REST: u64 = 3_000_000;

/// For the placer on each node: the call number that its polls carry, which changes with each leadership, and the
/// node's time at the first such poll.
pub(crate) type FirstPolls = BTreeMap<NodeId, (u64, Time)>;

/// A node's report, as its gateway would make it.
pub(crate) fn node_report(ctx: &Context<'_>, nodes: &mut Nodes, node: usize) -> NodeReport {
    let disk = Some(DiskUse { free: (100 - used_percent(ctx, nodes, node)) << 30, total: 100 << 30 });
    let host = &mut nodes[node];
    let supported_format = host.supported_format;
    let now = host.last_step_time.max(host.clock(ctx.now));
    let Node { role_slots, .. } = host;
    let leaders: Vec<_> =
        role_slots.iter().filter_map(|hosted| Some((hosted.address.group, hosted.role.status()?))).collect();
    let of_group = |(group, status)| {
        let replica = role_slots
            .iter_mut()
            .find(|hosted| (hosted.address.group, hosted.address.role) == (group, RoleKind::Replica));
        let measurement = replica?.role.measure(now)?;
        let worked = Span(measurement.load.operations * OPERATION_TIME);
        GroupReport::of(group, &status, measurement, worked, |_| None)
    };
    NodeReport {
        uptime: Span(now.0),
        disk,
        groups: leaders.into_iter().filter_map(of_group).collect(),
        supported_format,
        is_disk_failing: false,
    }
}

/// Until the healing, some disks are beyond the limit for new copies, and some pass the limit for running ones now and
/// then.
fn used_percent(ctx: &Context<'_>, nodes: &Nodes, node: usize) -> u64 {
    match ctx.swarm.policies.filter(|_| !ctx.healed).map(|every| (every + u64::from(nodes[node].id.0)) % 24) {
        Some(0) => 85,
        Some(1) if ctx.now / 2_000_000 % 3 == 2 => 95,
        _ => 30,
    }
}

/// The settings of a run. After the healing the policies are off, so that the cluster comes to rest.
fn settings(swarm: &Swarm, is_healed: bool) -> Vec<(Setting, u64)> {
    let Some(every) = swarm.policies else { return Vec::new() };
    if is_healed {
        return vec![(Setting::Balance, 0), (Setting::Repair, 0)];
    }
    let every = every.max(100_000);
    vec![
        // The values are 0 for `off`, 1 for `advise` and 2 for `on`.
        (Setting::Balance, if swarm.shard_moves.is_some() { 2 } else { 1 }),
        (Setting::Repair, swarm.members.is_some().into()),
        (Setting::ReportEvery, every),
        (Setting::SkewFor, every),
        (Setting::BusyAbove, 1),
        (Setting::UpFor, every),
        (Setting::RestFor, if every / 24 % 2 == 0 { SHORT_REST } else { 3_600_000_000 }),
    ]
}

/// The orders that a placement group needs to have the settings and the spares of this run.
pub(crate) fn orders(ctx: &Context<'_>, cluster: &Cluster, catalog: &Catalog) -> Vec<CatalogOrder> {
    let mut values = settings(ctx.swarm, ctx.healed);
    values.retain(|(name, value)| catalog.policy.get(*name) != *value);
    if !values.is_empty() && catalog.policy.get(Setting::DeadAfter) > 60_000_000 {
        values.push((Setting::DeadAfter, MIN_DEAD_AFTER.0));
    }
    // Any node that is in no group may serve.
    let nodes = cluster.nodes.iter().filter(|_| ctx.swarm.policies.is_some() && !ctx.healed).map(|node| node.id);
    let marks: Vec<_> = nodes
        .filter(|node| node.0 > 1 && !catalog.marks.contains_key(node))
        .map(|node| (node, Some(NodeMarker::Spare)))
        .collect();
    let orders = [
        (!values.is_empty()).then_some(CatalogOrder::Set(values)),
        (!marks.is_empty()).then_some(CatalogOrder::Mark(marks)),
    ];
    orders.into_iter().flatten().collect()
}

/// Checks what a placement group has applied since `before`.
pub(crate) fn check_applied(ctx: &mut Context<'_>, memberships: &Memberships, before: &Catalog, catalog: &Catalog) {
    for event in catalog.open() {
        let old = before.event(event.number);
        if old.is_none() && matches!(event.by, EventAuthor::Placer(_)) {
            ctx.count(CoverageKind::Growth, coverage_name(&event.request));
            if let Some(text) = premature_move(event, before) {
                ctx.fail("balancing", ViolationClass::Safety, text);
            }
        }
        if let Some(text) = zone_violation(ctx, memberships, event) {
            ctx.fail("balancing", ViolationClass::Safety, text);
        }
    }
    let ended = catalog.ended().filter(|event| before.event(event.number).is_none_or(|old| !old.state.has_ended()));
    for text in ended.filter_map(|event| Some(&event.first_skip()?.text)) {
        let rules = [("would be in zone", "zone refused"), ("disk_limit", "disk refused")];
        for (_, name) in rules.into_iter().filter(|(part, _)| text.contains(part)) {
            ctx.count(CoverageKind::Growth, name);
        }
    }
}

fn coverage_name(request: &EventRequest) -> &'static str {
    match request.goals.first() {
        Some(Goal::Move(_)) => "placer moves shards",
        Some(Goal::Leader(_)) => "placer moves a leader",
        _ => "placer replaces a node",
    }
}

/// Describes a shard that an event moves again before `rest_for` has passed.
fn premature_move(event: &ClusterEvent, before: &Catalog) -> Option<String> {
    event.request.goals.iter().find_map(|goal| {
        let Goal::Move(goal) = goal else { return None };
        let rested = event.submitted.since(before.configurations.cooldowns().get(&goal.shard)?.since);
        // The setting may have been the default until this entry.
        let rest = before.policy.span(Setting::RestFor);
        let is_set = before.policy.get(Setting::Balance) == 2;
        (is_set && rested < rest).then(|| format!("the placer moves {} again after {rested:?} of {rest:?}", goal.shard))
    })
}

/// A logged order for the current members of a group that gives a zone a majority, or a larger one.
fn zone_violation(ctx: &Context<'_>, memberships: &Memberships, event: &ClusterEvent) -> Option<String> {
    let majority = |voters: &[NodeId]| {
        let zones: Vec<_> = voters.iter().filter_map(|node| ctx.swarm.shape.zone(*node)).collect();
        let counted = zones.iter().map(|zone| (zone.clone(), zones.iter().filter(|other| *other == zone).count()));
        counted.into_iter().find(|(_, count)| voters.len() > 1 && 2 * count > voters.len())
    };
    event.goals().filter(|_| !event.request.force).find_map(|(goal, step)| {
        let (Goal::Members(goal), StepStage::Sending(order)) = (goal, &step.stage) else { return None };
        let members = memberships.members(goal.group).filter(|members| u64::from(members.last.0) == order.version)?;
        let before: Vec<NodeId> = members.voters.iter().map(|member| member.node).collect();
        let after = goal.result(members).into_iter().filter(|(_, role)| *role != MemberRole::ReadOnly);
        let (zone, count) = majority(&after.map(|(node, _)| node).collect::<Vec<_>>())?;
        let is_worse = majority(&before).is_none_or(|(old_zone, old_count)| old_zone != zone || old_count < count);
        is_worse.then(|| format!("event {} puts {count} voters of {} into zone {zone}", event.number, goal.group))
    })
}

/// Notes when a placer first asks for reports.
pub(crate) fn on_call(nodes: &Nodes, placer_monitor: &mut PlacerMonitor, from: Address, call: &InternalCall) {
    let Some(node) = nodes.index_of(from.node).filter(|_| matches!(call.of_placer(), Some(OperatorCall::Load(_))))
    else {
        return;
    };
    let now = nodes[node].last_step_time;
    let first_poll = placer_monitor.first_polls.entry(from.node).or_insert((call.number, now));
    if first_poll.0 != call.number {
        *first_poll = (call.number, now);
    }
}

/// Checks what a placer proposes.
pub(crate) fn check_proposals(
    ctx: &mut Context<'_>,
    cluster: &Cluster,
    placer_monitor: &PlacerMonitor,
    node: usize,
    from: Address,
    commands: &[Command],
) {
    let check = |command: &Command| match command {
        Command::Catalog(numbered) => match &numbered.1 {
            CatalogCommand::Order((CatalogOrder::Submit(request), EventAuthor::Placer(_))) => {
                premature_repair(&cluster.nodes, placer_monitor, node, request)
            }
            CatalogCommand::Advance(advance) => copy_to_full_disk(ctx, cluster, placer_monitor, node, from, advance),
            _ => None,
        },
        _ => None,
    };
    if let Some(text) = commands.iter().find_map(check) {
        ctx.fail("balancing", ViolationClass::Safety, format!("the placer on {} {text}", from.node));
    }
}

/// Describes a repair by a placer that has not watched for long enough, or that uses n1, which is never a spare.
fn premature_repair(
    nodes: &Nodes,
    placer_monitor: &PlacerMonitor,
    node: usize,
    request: &EventRequest,
) -> Option<String> {
    let (Some(Goal::Members(goal)), ClusterEventKind::Replace) = (request.goals.first(), request.kind) else {
        return None;
    };
    let host = &nodes[node];
    let watched = host.last_step_time.since(placer_monitor.first_polls.get(&host.id)?.1);
    let has_spare = goal.roles.iter().all(|(node, role)| role.is_none() || node.0 > 1);
    (watched < MIN_DEAD_AFTER || !has_spare)
        .then(|| format!("replaces {} after watching for {watched:?}", request.subject))
}

/// A copy that begins although the placer knows a disk to be beyond the limit. Only groups with their first members are
/// checked, because the placer's map may lag.
fn copy_to_full_disk(
    ctx: &Context<'_>,
    cluster: &Cluster,
    placer_monitor: &PlacerMonitor,
    node: usize,
    placer: Address,
    advance: &EventAdvance,
) -> Option<String> {
    let (_, catalog) = placer_monitor.catalog(&cluster.memberships).filter(|(group, _)| *group == placer.group)?;
    let event =
        catalog.event(advance.event).filter(|event| event.version == advance.version && !event.request.force)?;
    let first_members = |group: GroupId| {
        let fact = ctx.swarm.shape.cluster().group(group)?.clone();
        cluster
            .memberships
            .members(group)
            .is_some_and(|members| members.last.0 as usize == fact.founders.len())
            .then_some(fact)
    };
    let role = &cluster.nodes[node].role_slots[cluster.nodes[node].role_slot_of(placer)?].role;
    advance.stages.iter().find_map(|(index, stage)| {
        let (goal, step) = event.goals().nth(*index as usize)?;
        let receivers = match (goal, &step.stage, stage) {
            (Goal::Move(goal), StepStage::Planned(_), StepStage::Sending(_)) => first_members(goal.to)?.full_replicas(),
            (Goal::Members(goal), StepStage::Planned(_), StepStage::Sending(_)) => {
                let fact = first_members(goal.group)?;
                let full =
                    goal.roles.iter().filter(|(node, role)| *role == Some(MemberRole::Voter) && !fact.has(*node));
                full.map(|(node, _)| *node).collect()
            }
            _ => return None,
        };
        let full =
            receivers.into_iter().find(|node| role.disk(*node).is_some_and(|disk| disk.free < disk.total / 5))?;
        Some(format!("begins to {goal}, although the disk of {full} is too full"))
    })
}

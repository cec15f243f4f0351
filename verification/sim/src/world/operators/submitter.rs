//! An operator who submits events to the placement group, pauses, resumes and cancels them, and now and then replaces
//! that group.
//!
//! It works against the operators who order moves and changes of members directly, and only makes the kinds of changes
//! that they make in the run. After the healing it resumes what it has paused, and cancels the events whose moves
//! cannot end.

use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::message::placer::CatalogCall;
use drachma_protocol::model::MemberRole;
use drachma_protocol::placement::catalog::CatalogOrder;
use drachma_protocol::placement::cluster::{ClusterOrder, GroupFact, GroupStage};
use drachma_protocol::placement::event::{
    ClusterEventKind, EventRequest, EventState, Goal, MembersGoal, MoveGoal, MovePace, StepStage,
};
use drachma_protocol::placement::policy::Setting;
use drachma_protocol::rng::Rng;

use super::members::MemberOperator;
use super::moves::ShardOperator;
use super::{SUBMITTER_CLIENT, upgrade};
use crate::coverage::CoverageKind;
use crate::draw::{between, exponential, pick};
use crate::faults::Swarm;
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::Membership;
use crate::world::cluster::shards::ShardTracker;
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::runtime::maps::ClusterMaps;
use crate::world::runtime::{Runtime, access, balancing};

/// The interval between its turns after the healing, in microseconds.
const FINISH_EVERY: u64 = 300_000;
/// The setting `dead_after` from the healing on, in microseconds. Some nodes never return.
const DEAD_AFTER: u64 = 500_000;
/// The submitter submits nothing while this many events are open, so that all of them can end in time.
const MAX_OPEN_EVENTS: usize = 3;
/// The submitter's groups take their ids from here downwards. The member operator uses ids above all known ones.
const FIRST_GROUP: u16 = 60;

/// The operator who works through the placement group.
pub(crate) struct Submitter {
    rng: Rng,
    /// The mean interval between its turns, in microseconds.
    mean_interval: u64,
    last_correlation: u64,
    /// The number of groups that it has planned.
    planned: u16,
    last_request: Option<EventRequest>,
}

impl Submitter {
    pub(crate) fn new(mut rng: Rng) -> Submitter {
        let mean = pick(&mut rng, &[200_000, 700_000, 2_000_000]);
        Submitter { rng, mean_interval: mean, last_correlation: 0, planned: 0, last_request: None }
    }

    /// May change the access list, and then changes settings, or submits, pauses, resumes or cancels an event.
    pub(crate) fn on_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime) {
        let Submitter { rng, mean_interval: mean, .. } = self;
        let mut rng = rng.fork();
        let mean = *mean;
        let pause = if ctx.healed { FINISH_EVERY } else { 1 + exponential(&mut rng, mean).min(4 * FINISH_EVERY) };
        ctx.schedule_in(pause, Event::Submit);
        self.continue_reset(ctx, cluster, &mut runtime.maps, &mut runtime.member_operator, &mut rng);
        let change = access::draw_change(ctx, cluster, runtime, &mut rng);
        if let Some((call, group)) =
            change.zip(runtime.placer_monitor.catalog(&cluster.memberships).map(|(group, _)| group))
        {
            self.send(ctx, cluster, &mut rng, group, call);
        }
        let Some((group, catalog)) = runtime.placer_monitor.catalog(&cluster.memberships) else { return };
        let open: Vec<_> = catalog.open().map(|event| (event.number, event.state)).collect();
        let paused = open
            .iter()
            .filter(|(_, state)| *state == EventState::Paused)
            .map(|(number, _)| CatalogOrder::Resume(*number));
        let dead_after = |value| CatalogOrder::Set(vec![(Setting::DeadAfter, value)]);
        let settings = balancing::orders(ctx, cluster, catalog);
        let orders: Vec<CatalogOrder> = match (rng.below(100), open.is_empty()) {
            _ if !settings.is_empty() => settings,
            _ if ctx.healed => {
                // After the healing every open event must end, so remove whatever keeps one waiting.
                let waits_too_long = !open.is_empty() && catalog.policy.get(Setting::DeadAfter) > DEAD_AFTER;
                let blocked = catalog
                    .open()
                    .filter(|event| event.goals().any(|(goal, step)| is_blocked(cluster, goal, &step.stage)));
                let cancels = blocked.map(|event| CatalogOrder::Cancel(event.number));
                paused.chain(cancels).chain(waits_too_long.then(|| dead_after(DEAD_AFTER))).collect()
            }
            (0..10, _) => vec![dead_after(between(&mut rng, DEAD_AFTER, 6 * DEAD_AFTER))],
            (10..20, false) => vec![CatalogOrder::Pause(pick(&mut rng, &open).0)],
            (20..30, false) => vec![CatalogOrder::Cancel(pick(&mut rng, &open).0)],
            (30..45, false) => paused.collect(),
            (45..47, _) => return reset_placement_group(ctx, cluster, &mut runtime.maps, group),
            _ if open.len() >= MAX_OPEN_EVENTS => return,
            _ => self
                .draw_request(ctx, cluster, &mut runtime.member_operator, &mut runtime.shard_operator, &mut rng)
                .map(|request| CatalogOrder::Submit(Box::new(request)))
                .into_iter()
                .collect::<Vec<_>>(),
        };
        for order in orders {
            self.send(ctx, cluster, &mut rng, group, OperatorCall::Catalog(CatalogCall { order }));
        }
    }

    fn send(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        rng: &mut Rng,
        group: GroupId,
        call: OperatorCall,
    ) {
        let leader = cluster.leaders.get(&group).copied().filter(|_| rng.chance(90));
        let node = leader.unwrap_or_else(|| pick(rng, &cluster.memberships.voters(group)));
        self.last_correlation += 1;
        let request = Request { group, call: Call::Operator(call) };
        cluster.transport.send_request(
            ctx,
            ctx.swarm.client_count + SUBMITTER_CLIENT,
            node,
            self.last_correlation,
            &request,
        );
    }

    /// A new request, or the last one again.
    fn draw_request(
        &mut self,
        ctx: &Context<'_>,
        cluster: &mut Cluster,
        member_operator: &mut MemberOperator,
        shard_operator: &mut ShardOperator,
        rng: &mut Rng,
    ) -> Option<EventRequest> {
        let moves = ctx.swarm.shard_moves.is_some();
        let changes = ctx.swarm.members.is_some();
        let data: Vec<_> = cluster.memberships.data_groups().map(Membership::id).collect();
        let grows = moves && changes && ctx.swarm.new_groups > 0;
        let group = pick(rng, &data);
        let (kind, goals) = match rng.below(100) {
            // An operator retries, so the same request may arrive twice.
            0..10 => return self.last_request.clone(),
            10..16 if grows && self.planned == 0 => {
                (ClusterEventKind::ScaleUp, self.scale_up(cluster, member_operator, rng)?)
            }
            16..19 if grows && data.len() > 2 && member_operator.closing.is_none() => {
                member_operator.close_group(ctx, cluster, shard_operator, group);
                let others: Vec<_> = data.into_iter().filter(|other| *other != group).collect();
                let away = |shard| Goal::Move(MoveGoal { shard, from: group, to: pick(rng, &others) });
                (
                    ClusterEventKind::ScaleDown,
                    cluster.shards.map.shards_of(group).into_iter().map(away).chain([Goal::Close(group)]).collect(),
                )
            }
            19..50 if changes => {
                let all: Vec<_> = cluster.memberships.open_groups().map(Membership::id).collect();
                let groups: Vec<_> = (0..between(rng, 1, 2)).map(|_| pick(rng, &all)).collect();
                let kind = pick(rng, &[ClusterEventKind::Relocate, ClusterEventKind::Replace, ClusterEventKind::Drain]);
                (
                    kind,
                    groups.into_iter().filter_map(|group| draw_members_goal(cluster, member_operator, group)).collect(),
                )
            }
            50..60 if ctx.swarm.leader_handovers.is_some() => {
                (ClusterEventKind::Balance, vec![Goal::Leader((group, pick(rng, &cluster.memberships.voters(group))))])
            }
            60..80 if moves && ctx.swarm.account_moves > 0 => (
                ClusterEventKind::Reshard,
                (0..between(rng, 1, 3))
                    .filter_map(|_| shard_operator.mover.accounts_goal(&cluster.shards.map))
                    .collect(),
            ),
            _ if moves => (ClusterEventKind::Move, draw_moves(&cluster.shards, rng, group)),
            _ => return None,
        };
        let pace =
            MovePace { bytes_per_second: pick(rng, &[None, None, Some(5_000), Some(100_000)]), longest_pause: None };
        let request = EventRequest::new(rng.next_u128(), kind, format!("{group}"), goals);
        self.last_request = Some(EventRequest { pace, force: rng.chance(50), ..request });
        self.last_request.clone()
    }

    fn scale_up(
        &mut self,
        cluster: &Cluster,
        member_operator: &mut MemberOperator,
        rng: &mut Rng,
    ) -> Option<Vec<Goal>> {
        let (founders, witnesses) = member_operator.changer.founders(&intact_nodes(cluster))?;
        let group = self.next_group();
        let bootstrap = Goal::Bootstrap(Box::new(GroupFact::bootstrap(group, founders, witnesses)));
        Some([vec![bootstrap], draw_moves(&cluster.shards, rng, group)].concat())
    }

    fn next_group(&mut self) -> GroupId {
        self.planned += 1;
        GroupId(FIRST_GROUP.saturating_sub(self.planned))
    }

    /// Closes a placement group that was given up on further nodes, and bootstraps its successor.
    fn continue_reset(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        maps: &mut ClusterMaps,
        member_operator: &mut MemberOperator,
        rng: &mut Rng,
    ) {
        if cluster.memberships.get(GroupId(0)).is_none_or(|group| !group.is_closed) {
            return;
        }
        abandon(ctx, cluster, maps);
        let is_needed = cluster.memberships.open_groups().all(|group| group.initial.is_data())
            && !member_operator.is_bootstrapping();
        let nodes = intact_nodes(cluster);
        if is_needed && !ctx.healed && !nodes.is_empty() && self.planned < 20 && rng.chance(70) {
            let founders = cluster.nodes[0].map_sync.draft().placement_founders(&nodes);
            let group = self.next_group();
            member_operator.bootstrap_group(GroupFact::bootstrap_placement(group, founders));
        }
    }
}

pub(crate) fn is_active(swarm: &Swarm) -> bool {
    swarm.shape.has_placement
        && [swarm.shard_moves, swarm.members, swarm.leader_handovers, swarm.policies].iter().any(Option::is_some)
}

/// Whether a goal waits for an upgrade that cannot be finalized.
fn is_blocked(cluster: &Cluster, goal: &Goal, stage: &StepStage) -> bool {
    match goal {
        _ if stage.has_ended() => false,
        Goal::Move(goal) => upgrade::blocks_moves(cluster, cluster.shards.map.owner(goal.shard), goal.to),
        Goal::Accounts(goal) => upgrade::blocks_moves(cluster, goal.from, goal.to),
        _ => false,
    }
}

fn draw_moves(shards: &ShardTracker, rng: &mut Rng, to: GroupId) -> Vec<Goal> {
    let owners = &shards.map.owners;
    let count = between(rng, 1, 3);
    let goal = |at: u64| Goal::Move(MoveGoal { shard: ShardId(at as u16), from: owners[at as usize], to });
    (0..count).map(|_| rng.below(owners.len() as u64)).map(goal).collect()
}

/// The goal of an order that the operator who changes members might give.
fn draw_members_goal(cluster: &Cluster, member_operator: &mut MemberOperator, group: GroupId) -> Option<Goal> {
    let call = member_operator.draw_change(cluster, group).filter(|call| !call.cancel)?;
    let voter = MemberRole::Voter;
    let witness = MemberRole::Witness;
    let read_only = MemberRole::ReadOnly;
    let lists = [
        (call.remove, None),
        (call.add, Some(voter)),
        (call.add_witnesses, Some(witness)),
        (call.add_read_only, Some(read_only)),
    ];
    let roles = lists.into_iter().flat_map(|(nodes, role)| nodes.into_iter().map(move |node| (node, role))).collect();
    Some(Goal::Members(MembersGoal { group, roles, even: call.even }))
}

fn intact_nodes(cluster: &Cluster) -> Vec<NodeId> {
    cluster.nodes.iter().filter(|node| !node.damaged && cluster.includes(node.id)).map(|node| node.id).collect()
}

/// Gives up the first placement group, as `cluster placement reset` does. It still works, so its placer may go on for a
/// while.
fn reset_placement_group(ctx: &mut Context<'_>, cluster: &mut Cluster, maps: &mut ClusterMaps, group: GroupId) {
    // Faults have no budget for a closed group, so all its nodes must learn of its end.
    let is_sound = cluster
        .nodes
        .iter()
        .all(|node| node.is_up() && !node.paused && !node.may_have_lost_votes() && node.outdated.is_empty());
    if group == GroupId(0) && ctx.swarm.members.is_some() && is_sound {
        ctx.record(b"reset", || TraceEvent::World("Group reset", group.to_string()));
        ctx.count(CoverageKind::Growth, "placement group replaced");
        if let Some(group) = cluster.memberships.get_mut(group) {
            group.is_closed = true;
        }
        cluster.leaders.remove(&group);
        abandon(ctx, cluster, maps);
    }
}

fn abandon(ctx: &mut Context<'_>, cluster: &mut Cluster, maps: &mut ClusterMaps) {
    for node in 0..cluster.nodes.len() {
        if cluster.nodes[node].map_sync.draft().group(GroupId(0)).is_some_and(|fact| fact.stage == GroupStage::Open) {
            maps.apply_order(ctx, cluster, node, ClusterOrder::AbandonGroup(GroupId(0)));
        }
    }
}

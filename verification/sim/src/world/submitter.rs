//! An operator who submits events to the placement group, pauses, resumes and cancels them, and now and then replaces that group.
//!
//! It works against the operators who order moves and changes of members directly, and only makes the kinds of changes that they
//! make in the run. After the healing it resumes what it has paused, and cancels the events whose moves cannot end.

use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::message::placer::CatalogCall;
use drachma_protocol::model::MemberRole;
use drachma_protocol::placement::catalog::CatalogOrder;
use drachma_protocol::placement::cluster::{ClusterOrder, GroupFact, GroupStage};
use drachma_protocol::placement::event::{
    EventKind, EventRequest, EventState, Goal, MembersGoal, MoveGoal, Pace, Stage,
};
use drachma_protocol::placement::policy::Setting;
use drachma_protocol::rng::Rng;

use super::census::Group;
use super::events::Event;
use super::{World, balancing, placing, upgrade};
use crate::coverage::Kind;
use crate::draw::{between, exponential, pick};
use crate::faults::Swarm;
use crate::trace_event::TraceEvent;

/// The interval between its turns after the healing, in microseconds.
const FINISH_EVERY: u64 = 300_000;
/// The setting `dead_after` from the healing on, in microseconds. Some nodes never return.
const DEAD_AFTER: u64 = 500_000;
/// It submits nothing while this many events are open, so that all of them can end in time.
const OPEN: usize = 3;
/// Its groups take their ids from here downwards. Those of the other operator are above all known ones.
const FIRST_GROUP: u16 = 60;

/// See the module.
pub(super) struct Submitter {
    rng: Rng,
    /// The mean interval between its turns, in microseconds.
    mean: u64,
    asked: u64,
    /// The number of groups that it has planned.
    planned: u16,
    last: Option<EventRequest>,
}

impl Submitter {
    pub(super) fn new(mut rng: Rng) -> Submitter {
        let mean = pick(&mut rng, &[200_000, 700_000, 2_000_000]);
        Submitter { rng, mean, asked: 0, planned: 0, last: None }
    }
}

/// Whether it works in this run.
pub(super) fn is_active(swarm: &Swarm) -> bool {
    swarm.shape.has_placement
        && [swarm.shard_moves, swarm.members, swarm.moves, swarm.policies].iter().any(Option::is_some)
}

/// Its turn.
pub(super) fn on_turn(world: &mut World<'_>) {
    let Submitter { rng, mean, .. } = &mut world.operator.submitter;
    let mut rng = rng.fork();
    let mean = *mean;
    let pause = if world.healed { FINISH_EVERY } else { 1 + exponential(&mut rng, mean).min(4 * FINISH_EVERY) };
    world.at(world.now + pause, Event::Submit);
    go_on_replacing(world, &mut rng);
    let change = super::access::turn(world, &mut rng);
    if let Some((call, group)) = change.zip(placing::catalog(world).map(|(group, _)| group)) {
        send(world, &mut rng, group, call);
    }
    let Some((group, catalog)) = placing::catalog(world) else { return };
    let open: Vec<_> = catalog.open().map(|event| (event.number, event.state)).into_iter().collect();
    let paused = open.iter().filter(|(_, state)| *state == EventState::Paused).map(|it| CatalogOrder::Resume(it.0));
    let dead_after = |value| CatalogOrder::Set(vec![(Setting::DeadAfter, value)]);
    let settings = balancing::orders(world, catalog);
    let orders: Vec<CatalogOrder> = match (rng.below(100), open.is_empty()) {
        _ if !settings.is_empty() => settings,
        _ if world.healed => {
            let is_patient = !open.is_empty() && catalog.policy.get(Setting::DeadAfter) > DEAD_AFTER;
            let blocked =
                catalog.open().filter(|event| event.goals().any(|(goal, step)| is_blocked(world, goal, &step.stage)));
            let cancels = blocked.map(|event| CatalogOrder::Cancel(event.number));
            paused.chain(cancels).chain(is_patient.then(|| dead_after(DEAD_AFTER))).collect()
        }
        (0..10, _) => vec![dead_after(between(&mut rng, DEAD_AFTER, 6 * DEAD_AFTER))],
        (10..20, false) => vec![CatalogOrder::Pause(pick(&mut rng, &open).0)],
        (20..30, false) => vec![CatalogOrder::Cancel(pick(&mut rng, &open).0)],
        (30..45, false) => paused.collect(),
        (45..47, _) => return replace(world, group),
        _ if open.len() >= OPEN => return,
        _ => request(world, &mut rng)
            .map(|request| CatalogOrder::Submit(Box::new(request)))
            .into_iter()
            .collect::<Vec<_>>(),
    };
    for order in orders {
        send(world, &mut rng, group, OperatorCall::Catalog(CatalogCall { order }));
    }
}

/// Whether a goal waits for a format level that cannot be raised.
fn is_blocked(world: &World<'_>, goal: &Goal, stage: &Stage) -> bool {
    match goal {
        _ if stage.has_ended() => false,
        Goal::Move(goal) => upgrade::blocks_moves(world, world.newest.map.owner(goal.shard), goal.to),
        Goal::Accounts(goal) => upgrade::blocks_moves(world, goal.from, goal.to),
        _ => false,
    }
}

fn send(world: &mut World<'_>, rng: &mut Rng, group: GroupId, call: OperatorCall) {
    let leader = world.leaders.get(&group).copied().filter(|_| rng.chance(90));
    let node = leader.unwrap_or_else(|| pick(rng, &world.census.voters(group)));
    world.operator.submitter.asked += 1;
    let request = Request { group, call: Call::Operator(call) };
    world.ask(world.swarm.client_count + 4, node, world.operator.submitter.asked, &request);
}

/// A new request, or the last one again.
fn request(world: &mut World<'_>, rng: &mut Rng) -> Option<EventRequest> {
    let moves = world.swarm.shard_moves.is_some();
    let changes = world.swarm.members.is_some();
    let data: Vec<_> = world.census.data().map(Group::id).into_iter().collect();
    let grows = moves && changes && world.swarm.new_groups > 0;
    let group = pick(rng, &data);
    let (kind, goals) = match rng.below(100) {
        0..10 => return world.operator.submitter.last.clone(),
        10..16 if grows && world.operator.submitter.planned == 0 => (EventKind::ScaleUp, scale_up(world, rng)?),
        16..19 if grows && data.len() > 2 && world.operator.closing.is_none() => {
            world.close_group(group);
            let others: Vec<_> = data.into_iter().filter(|other| *other != group).collect();
            let away = |shard| Goal::Move(MoveGoal { shard, from: group, to: pick(rng, &others) });
            (
                EventKind::ScaleDown,
                world.newest.map.shards_of(group).into_iter().map(away).chain([Goal::Close(group)]).collect(),
            )
        }
        19..50 if changes => {
            let all: Vec<_> = world.census.open().map(Group::id).into_iter().collect();
            let groups: Vec<_> = (0..between(rng, 1, 2)).map(|_| pick(rng, &all)).collect();
            let kind = pick(rng, &[EventKind::Relocate, EventKind::Replace, EventKind::Drain]);
            (kind, groups.into_iter().filter_map(|group| change(world, group)).collect())
        }
        50..60 if world.swarm.moves.is_some() => {
            (EventKind::Balance, vec![Goal::Leader((group, pick(rng, &world.census.voters(group))))])
        }
        60..80 if moves && world.swarm.account_moves > 0 => (
            EventKind::Reshard,
            (0..between(rng, 1, 3)).filter_map(|_| world.newest.operator.accounts_goal(&world.newest.map)).collect(),
        ),
        _ if moves => (EventKind::Move, some_moves(world, rng, group)),
        _ => return None,
    };
    let pace = Pace { bytes_per_second: pick(rng, &[None, None, Some(5_000), Some(100_000)]), longest_pause: None };
    let request = EventRequest::new(rng.next_u128(), kind, format!("{group}"), goals);
    world.operator.submitter.last = Some(EventRequest { pace, force: rng.chance(50), ..request });
    world.operator.submitter.last.clone()
}

fn some_moves(world: &World<'_>, rng: &mut Rng, to: GroupId) -> Vec<Goal> {
    let owners = &world.newest.map.owners;
    let count = between(rng, 1, 3);
    let goal = |at: u64| Goal::Move(MoveGoal { shard: ShardId(at as u16), from: owners[at as usize], to });
    (0..count).map(|_| rng.below(owners.len() as u64)).map(goal).collect()
}

fn scale_up(world: &mut World<'_>, rng: &mut Rng) -> Option<Vec<Goal>> {
    let (founders, witnesses) = world.operator.changer.founders(&intact(world))?;
    let group = next_group(world);
    let found = Goal::Found(Box::new(GroupFact::founding(group, founders, witnesses)));
    Some([vec![found], some_moves(world, rng, group)].concat())
}

/// The goal of an order that the operator who changes members might give.
fn change(world: &mut World<'_>, group: GroupId) -> Option<Goal> {
    let call = super::growth::draw_change(world, group).filter(|call| !call.cancel)?;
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

fn intact(world: &World<'_>) -> Vec<NodeId> {
    world.nodes.iter().filter(|node| !node.damaged && world.is_inside(node.id)).map(|node| node.id).collect()
}

fn next_group(world: &mut World<'_>) -> GroupId {
    world.operator.submitter.planned += 1;
    GroupId(FIRST_GROUP.saturating_sub(world.operator.submitter.planned))
}

/// Gives up the first placement group, as `cluster placement reset` does. It still works, so its placer may go on for a while.
fn replace(world: &mut World<'_>, group: GroupId) {
    // Faults have no budget for a closed group, so all its nodes must learn of its end.
    let is_sound =
        world.nodes.iter().all(|node| node.is_up() && !node.paused && !node.is_unsure() && node.outdated.is_empty());
    if group == GroupId(0) && world.swarm.members.is_some() && is_sound {
        world.trace.event(world.now, b"reset", || TraceEvent::World("RESET", group.to_string()));
        world.count(Kind::Growth, "placement group replaced");
        for group in world.census.get_mut(group) {
            group.is_closed = true;
        }
        world.leaders.remove(&group);
        abandon(world);
    }
}

fn abandon(world: &mut World<'_>) {
    for node in 0..world.nodes.len() {
        if world.nodes[node].keeper.draft().group(GroupId(0)).is_some_and(|fact| fact.stage == GroupStage::Open) {
            world.order_cluster(node, ClusterOrder::AbandonGroup(GroupId(0)));
        }
    }
}

/// Closes a placement group that was given up on further nodes, and founds its successor.
fn go_on_replacing(world: &mut World<'_>, rng: &mut Rng) {
    if world.census.get(GroupId(0)).is_none_or(|group| !group.is_closed) {
        return;
    }
    abandon(world);
    let is_needed = world.census.open().all(|group| group.founding.is_data()) && !world.operator.is_founding();
    let nodes = intact(world);
    if is_needed && !world.healed && !nodes.is_empty() && world.operator.submitter.planned < 20 && rng.chance(70) {
        let founders = world.nodes[0].keeper.draft().placement_founders(&nodes);
        let group = next_group(world);
        world.found_group(GroupFact::founding_placement(group, founders));
    }
}

//! The placer in the simulated world: how nodes handle its calls, and what must hold of its events and configurations.
//!
//! - Every order belongs to a stage that its placement group has applied.
//! - Configurations are numbered without gaps, are never ahead of the groups' logs, and catch up with them in the end.
//! - Every event ends after the healing, unless its placement group was replaced (hazard P16).

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, NodeId, Origin, ShardId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request, Response, Why};
use drachma_protocol::message::members::ClusterDone;
use drachma_protocol::message::moves::MoveAction;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use drachma_protocol::message::placer::{PlacerAnswer, PlacerCall};
use drachma_protocol::message::{Message, TxnMessage};
use drachma_protocol::model::Grant;
use drachma_protocol::placement::catalog::Catalog;
use drachma_protocol::placement::cluster::{ClusterOrder, GroupStage};
use drachma_protocol::placement::configuration::Configuration;
use drachma_protocol::placement::event::{Goal, Stage, Verb};
use drachma_protocol::role::Input;

use super::census::Group;
use super::{World, balancing};
use crate::checkers::Class;
use crate::coverage::Kind;

/// What an order does, to which shard or group, and from which version.
type Deed = (&'static str, u16, u64);

/// What the placement groups have applied.
#[derive(Default)]
pub(super) struct Logged {
    /// The newest catalog of each, with the number of entries behind it.
    catalogs: BTreeMap<GroupId, (u64, Catalog)>,
    deeds: BTreeSet<(GroupId, Deed)>,
}

/// The open placement group with its newest catalog.
pub(super) fn catalog<'a>(world: &'a World<'_>) -> Option<(GroupId, &'a Catalog)> {
    let group = world.census.open().find(|group| !group.founding.is_data())?.id();
    Some((group, &world.operator.logged.catalogs.get(&group)?.1))
}

/// Takes in the catalog of a replica that has applied further entries.
pub(super) fn look(world: &mut World<'_>, node: usize, role_slot: usize) {
    let place = &world.nodes[node].role_slots[role_slot];
    let group = place.address.group;
    let is_placement = world.census.get(group).is_some_and(|group| !group.founding.is_data());
    let Some(ledger) = place.role.ledger().filter(|_| is_placement) else { return };
    let applied = ledger.applied().0;
    let catalog = Catalog::clone(ledger.catalog());
    let logged = &mut world.operator.logged;
    let steps = catalog.open().flat_map(|event| event.goals());
    logged.deeds.extend(steps.filter_map(|(goal, step)| Some((group, deed_of_stage(goal, &step.stage)?))));
    if logged.catalogs.get(&group).is_some_and(|(newest, _)| *newest > applied) {
        return;
    }
    let before = logged.catalogs.insert(group, (applied, catalog.clone())).unwrap_or_default().1;
    for event in catalog.ended().filter(|it| before.event(it.number).is_none_or(|old| !old.state.has_ended())) {
        world.count(Kind::Growth, &format!("event {}", event.state));
    }
    balancing::judge_applied(world, &before, &catalog);
    let old = before.configurations.newest().number;
    let new = catalog.configurations.newest().number;
    let judge = |number| match catalog.configurations.get(number).filter(|it| it.number == number) {
        Some(configuration) => untrue(world, &configuration).map(|text| format!("configuration {number} {text}")),
        None => Some(format!("configuration {number} is missing")),
    };
    let back = (new < old).then(|| format!("configuration {new} follows {old}"));
    if let Some(text) = back.or_else(|| (old + 1..=new).find_map(judge)) {
        world.fail("events", Class::Safety, format!("{group}: {text}"));
    }
}

/// What a configuration says that no log has said.
fn untrue(world: &World<'_>, configuration: &Configuration) -> Option<String> {
    let owner = configuration
        .owners
        .iter()
        .find(|it| world.newest.map.ownership(it.shard).is_none_or(|now| now.term <= it.term && now != **it));
    let group = configuration.groups.iter().find(|it| {
        let now = world.census.get(it.group).map(Group::fact);
        now.is_none_or(|now| now.version <= it.version && (now.version, &now.voters) != (it.version, &it.voters))
    });
    owner.map(|it| format!("has {it:?}")).or(group.map(|it| format!("has {it:?}")))
}

/// An event that has not ended, or a change that the newest configuration lacks.
pub(super) fn unrest(world: &World<'_>) -> Option<String> {
    let (group, catalog) = catalog(world)?;
    if let Some(event) = catalog.open().next() {
        return Some(format!("an event of {group} does not end: {event:?}"));
    }
    if !balancing::orders(world, catalog).is_empty() {
        return Some(format!("the policies of {group} are not switched off"));
    }
    let newest = catalog.configurations.newest();
    let is_logged = |group: &&Group| {
        newest.groups.iter().find(|fact| fact.group == group.id()).is_some_and(|fact| {
            if group.is_closed {
                fact.stage == GroupStage::Closed
            } else {
                fact.voters.clone().into_iter().collect::<BTreeSet<_>>()
                    == group.voters().into_iter().collect::<BTreeSet<_>>()
            }
        })
    };
    let members = world.census.all().find(|group| !is_logged(group)).map(|group| format!("{:?}", group.fact()));
    let owner = world.newest.map.moved().into_iter().find(|it| newest.owner(it.shard) != Some(it));
    let lacking = members.or(owner.map(|it| format!("{it:?}")))?;
    Some(format!("configuration {} of {group} lacks {lacking}", newest.number))
}

fn deed_of_stage(goal: &Goal, stage: &Stage) -> Option<Deed> {
    Some(match (goal, stage) {
        (Goal::Move(it), Stage::Sending(order)) if order.verb == Verb::Pause => ("pause", it.shard.0, order.version),
        (Goal::Move(it), Stage::Sending(order)) => ("move", it.shard.0, order.version),
        (Goal::Move(it), Stage::Cancelling((order, _))) => ("cancel", it.shard.0, order.version),
        (Goal::Accounts(_), Stage::Sending(order)) if order.verb == Verb::Pause => {
            ("pause", ShardId::NONE.0, order.version)
        }
        (Goal::Accounts(_), Stage::Sending(order)) => ("move", ShardId::NONE.0, order.version),
        (Goal::Accounts(_), Stage::Cancelling((order, _))) => ("cancel", ShardId::NONE.0, order.version),
        (Goal::Members(it), Stage::Sending(order)) => ("change", it.group.0, order.version),
        (Goal::Members(it), Stage::Cancelling(_)) => ("undo", it.group.0, 0),
        (Goal::Found(it), Stage::Sending(order)) if order.verb == Verb::Found => ("found", it.group.0, 0),
        (Goal::Found(it), Stage::Sending(_)) => ("reserve", it.group.0, 0),
        (Goal::Close(group), Stage::Sending(_)) => ("close", group.0, 0),
        (Goal::Leader((group, _)), Stage::Sending(_)) => ("lead", group.0, 0),
        _ => return None,
    })
}

fn deed_of_call(group: GroupId, call: &OperatorCall) -> Option<Deed> {
    let verb = |action| match action {
        MoveAction::Start(_) => "move",
        MoveAction::Pause(_) => "pause",
        MoveAction::Cancel(_) => "cancel",
    };
    Some(match call {
        OperatorCall::Move(it) => (verb(it.order.action), it.order.shard.0, it.order.term.0),
        OperatorCall::MoveAccounts(it) => (verb(it.order.action), ShardId::NONE.0, it.order.number),
        OperatorCall::ChangeMembers(it) if it.cancel => ("undo", group.0, 0),
        OperatorCall::ChangeMembers(it) => ("change", group.0, it.after.0.into()),
        OperatorCall::ChangeCluster(it) => match &it.order {
            ClusterOrder::FoundGroup(fact) => ("found", fact.group.0, 0),
            ClusterOrder::ReserveGroup(fact) => ("reserve", fact.group.0, 0),
            _ => return None,
        },
        OperatorCall::Close(_) => ("close", group.0, 0),
        OperatorCall::LeaderTransfer(_) => ("lead", group.0, 0),
        _ => return None,
    })
}

/// Checks a message that a role sends.
pub(super) fn on_sent(world: &mut World<'_>, from: Address, to: Address, message: &Message) {
    let Message::Txn(TxnMessage::Call(call)) = message else { return };
    balancing::on_call(world, from, call);
    let Some(deed) = deed_of_call(to.group, &call.call) else { return };
    if !world.operator.logged.deeds.contains(&(from.group, deed)) {
        let text = format!("the placer on {} orders a step that is not logged: {:?}", from.node, call.call);
        world.fail("events", Class::Safety, text);
    }
    if world.leaders.get(&from.group) != Some(&from.node) {
        world.count(Kind::Growth, "deposed placer orders");
    }
}

/// Handles an input as a node's gateway does, if it is a placer's call. Returns any other input.
pub(super) fn divert(world: &mut World<'_>, node: usize, to: Address, input: Input) -> Option<Input> {
    match input {
        Input::Message { from, message: Message::Txn(TxnMessage::Call(call)) } if to.role == RoleKind::Placer => {
            on_call(world, node, (from.node, to.group), *call);
            None
        }
        other => Some(other),
    }
}

fn on_call(world: &mut World<'_>, node: usize, (from, group): (NodeId, GroupId), call: PlacerCall) {
    let Some(origin) = call.admit(world.nodes[node].keeper.draft(), from, group) else { return };
    let is_allowed = is_allowed(world, group, &call);
    let paused = world.nodes[node].paused;
    let id = world.nodes[node].id;
    let request = Request { group, call: Call::Operator(call.call) };
    let to = Address { node: id, group, role: world.assembly.takes(&request) };
    let response = match request.call {
        _ if paused && (!is_allowed || group == GroupId::NONE) => return,
        _ if !is_allowed => Response::refused(Why::Malformed),
        Call::Operator(OperatorCall::Load(_)) => {
            Response::Operator(OperatorAnswer::Load(balancing::report(world, node)))
        }
        Call::Operator(OperatorCall::ChangeCluster(call)) => {
            let (result, writes) =
                world.with_keeper(node, |keeper, _| (keeper.order(call.order), keeper.writes_left()));
            // A real node responds once its map is saved. Here the placer has to ask again for that.
            match writes {
                0 => Response::Operator(OperatorAnswer::ChangeCluster(ClusterDone { result })),
                _ => Response::refused(Why::Overloaded),
            }
        }
        _ if world.nodes[node]
            .put(to, Input::Request { origin, request: request.clone(), by: Grant::UNRESTRICTED }) =>
        {
            return;
        }
        _ if paused => return,
        _ => Response::refused(Why::WrongNode),
    };
    answer(world, to, origin, &response);
}

/// Whether an order stays within the budgets of the faults; see [`growth`](super::growth).
fn is_allowed(world: &mut World<'_>, group: GroupId, call: &PlacerCall) -> bool {
    match &call.call {
        // A late order could move the state that was altered on purpose.
        call if world.altered.is_some() => !call.is_change(),
        OperatorCall::ChangeMembers(it) => world.lets_through(group, call.number, it),
        OperatorCall::Close(_) => world.operator.closing == Some(group),
        OperatorCall::ChangeCluster(it) => match &it.order {
            ClusterOrder::FoundGroup(fact) if world.census.get(fact.group).is_none() => {
                let is_inside = fact.founders.iter().all(|node| world.is_inside(*node));
                let is_allowed = !world.healed && is_inside && super::growth::may_begin(world, fact);
                if is_allowed {
                    world.begin_group(fact.clone());
                }
                is_allowed
            }
            _ => true,
        },
        _ => true,
    }
}

/// Sends a response if the request was a placer's, and returns whether it was.
pub(super) fn answer(world: &mut World<'_>, role: Address, origin: Origin, response: &Response) -> bool {
    let Some((from, to, answer)) = PlacerAnswer::to(origin, role.node, response) else { return false };
    // The order may be in the log, although its leader was deposed.
    if matches!(response, Response::Operator(_)) {
        world.on_operator_reply(role.group, origin.correlation, response);
    }
    let message = Message::Txn(TxnMessage::Answer(Box::new(answer)));
    match world.index_of(to.node) {
        Some(node) if to.node == from.node => drop(world.nodes[node].put(to, Input::Message { from, message })),
        _ => world.send(from, to, &message),
    }
    true
}

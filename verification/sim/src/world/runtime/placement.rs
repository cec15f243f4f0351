//! Checks the placer's orders, events and configurations.
//!
//! - Every order belongs to a stage that its placement group has applied.
//! - Configurations are numbered without gaps, are never ahead of the groups' logs, and catch up with them in the end.
//! - Every event ends after the healing, unless its placement group was replaced.

use std::collections::{BTreeMap, BTreeSet};

use drachma_actors::role::Message;
use drachma_ledger::catalog::Catalog;
use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::moves::MoveAction;
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::placement::cluster::{ClusterOrder, GroupStage};
use drachma_protocol::placement::configuration::Configuration;
use drachma_protocol::placement::event::{Goal, OrderKind, StepStage};

use super::balancing::{self, FirstPolls};
use crate::checkers::ViolationClass;
use crate::coverage::CoverageKind;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::{Membership, Memberships};
use crate::world::context::Context;

/// What an order does, to which shard or group, and from which version.
type OrderKey = (&'static str, u16, u64);

/// Tracks what the placement groups have applied, to check the placers' orders against it.
#[derive(Default)]
pub(crate) struct PlacerMonitor {
    /// The newest catalog of each placement group, with the number of entries applied to produce it.
    catalogs: BTreeMap<GroupId, (u64, Catalog)>,
    logged_orders: BTreeSet<(GroupId, OrderKey)>,
    pub(crate) first_polls: FirstPolls,
}

impl PlacerMonitor {
    /// The open placement group with its newest catalog.
    pub(crate) fn catalog(&self, memberships: &Memberships) -> Option<(GroupId, &Catalog)> {
        let group = memberships.open_groups().find(|group| !group.initial.is_data())?.id();
        Some((group, &self.catalogs.get(&group)?.1))
    }

    /// Reads the catalog of a replica that has applied further entries.
    pub(crate) fn observe_catalog(&mut self, ctx: &mut Context<'_>, cluster: &Cluster, node: usize, role_slot: usize) {
        let hosted = &cluster.nodes[node].role_slots[role_slot];
        let group = hosted.address.group;
        let is_placement = cluster.memberships.get(group).is_some_and(|group| !group.initial.is_data());
        let Some(ledger) = hosted.role.ledger().filter(|_| is_placement) else { return };
        let applied = ledger.applied().0;
        let catalog = Catalog::clone(ledger.catalog());
        let steps = catalog.open().flat_map(|event| event.goals());
        self.logged_orders.extend(steps.filter_map(|(goal, step)| Some((group, key_of_stage(goal, &step.stage)?))));
        if self.catalogs.get(&group).is_some_and(|(newest, _)| *newest > applied) {
            return;
        }
        let before = self.catalogs.insert(group, (applied, catalog.clone())).unwrap_or_default().1;
        for event in catalog.ended().filter(|event| before.event(event.number).is_none_or(|old| !old.state.has_ended()))
        {
            ctx.count(CoverageKind::Growth, &format!("event {}", event.state));
        }
        balancing::check_applied(ctx, &cluster.memberships, &before, &catalog);
        let old = before.configurations.newest().number;
        let new = catalog.configurations.newest().number;
        let check =
            |number| match catalog.configurations.get(number).filter(|configuration| configuration.number == number) {
                Some(configuration) => {
                    unlogged_fact(cluster, &configuration).map(|text| format!("configuration {number} {text}"))
                }
                None => Some(format!("configuration {number} is missing")),
            };
        let back = (new < old).then(|| format!("configuration {new} follows {old}"));
        if let Some(text) = back.or_else(|| (old + 1..=new).find_map(check)) {
            ctx.fail("events", ViolationClass::Safety, format!("{group}: {text}"));
        }
    }

    /// An event that has not ended, or a change that the newest configuration lacks.
    pub(crate) fn pending_work(&self, ctx: &Context<'_>, cluster: &Cluster) -> Option<String> {
        let (group, catalog) = self.catalog(&cluster.memberships)?;
        if let Some(event) = catalog.open().next() {
            return Some(format!("an event of {group} does not end: {event:?}"));
        }
        if !balancing::orders(ctx, cluster, catalog).is_empty() {
            return Some(format!("the policies of {group} are not switched off"));
        }
        let newest = catalog.configurations.newest();
        let is_logged = |group: &&Membership| {
            newest.groups.iter().find(|fact| fact.group == group.id()).is_some_and(|fact| {
                if group.is_closed {
                    fact.stage == GroupStage::Closed
                } else {
                    fact.voters.iter().copied().collect::<BTreeSet<_>>()
                        == group.voters().into_iter().collect::<BTreeSet<_>>()
                }
            })
        };
        let members =
            cluster.memberships.all().find(|group| !is_logged(group)).map(|group| format!("{:?}", group.fact()));
        let owner =
            cluster.shards.map.moved().into_iter().find(|ownership| newest.owner(ownership.shard) != Some(ownership));
        let lacking = members.or(owner.map(|ownership| format!("{ownership:?}")))?;
        Some(format!("configuration {} of {group} lacks {lacking}", newest.number))
    }

    /// Checks a message that a role sends.
    pub(crate) fn on_sent(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &Cluster,
        from: Address,
        to: Address,
        message: &Message,
    ) {
        let Message::Txn(TxnMessage::Call(call)) = message else { return };
        balancing::on_call(&cluster.nodes, self, from, call);
        let Some(key) = call.of_placer().and_then(|order| key_of_call(to.group, order)) else { return };
        if !self.logged_orders.contains(&(from.group, key)) {
            let text = format!("the placer on {} orders a step that is not logged: {:?}", from.node, call.call);
            ctx.fail("events", ViolationClass::Safety, text);
        }
        if cluster.leaders.get(&from.group) != Some(&from.node) {
            ctx.count(CoverageKind::Growth, "deposed placer orders");
        }
    }
}

/// Describes a fact in a configuration that no group has logged.
fn unlogged_fact(cluster: &Cluster, configuration: &Configuration) -> Option<String> {
    let owner = configuration.owners.iter().find(|ownership| {
        cluster
            .shards
            .map
            .ownership(ownership.shard)
            .is_none_or(|now| now.generation <= ownership.generation && now != **ownership)
    });
    let group = configuration.groups.iter().find(|fact| {
        let now = cluster.memberships.get(fact.group).map(Membership::fact);
        now.is_none_or(|now| now.version <= fact.version && (now.version, &now.voters) != (fact.version, &fact.voters))
    });
    owner.map(|ownership| format!("has {ownership:?}")).or(group.map(|fact| format!("has {fact:?}")))
}

fn key_of_stage(goal: &Goal, stage: &StepStage) -> Option<OrderKey> {
    Some(match (goal, stage) {
        (Goal::Move(goal), StepStage::Sending(order)) if order.verb == OrderKind::Pause => {
            ("pause", goal.shard.0, order.version)
        }
        (Goal::Move(goal), StepStage::Sending(order)) => ("move", goal.shard.0, order.version),
        (Goal::Move(goal), StepStage::Cancelling((order, _))) => ("cancel", goal.shard.0, order.version),
        (Goal::Accounts(_), StepStage::Sending(order)) if order.verb == OrderKind::Pause => {
            ("pause", ShardId::NONE.0, order.version)
        }
        (Goal::Accounts(_), StepStage::Sending(order)) => ("move", ShardId::NONE.0, order.version),
        (Goal::Accounts(_), StepStage::Cancelling((order, _))) => ("cancel", ShardId::NONE.0, order.version),
        (Goal::Members(goal), StepStage::Sending(order)) => ("change", goal.group.0, order.version),
        (Goal::Members(goal), StepStage::Cancelling(_)) => ("undo", goal.group.0, 0),
        (Goal::Bootstrap(goal), StepStage::Sending(order)) if order.verb == OrderKind::Bootstrap => {
            ("bootstrap", goal.group.0, 0)
        }
        (Goal::Bootstrap(goal), StepStage::Sending(_)) => ("reserve", goal.group.0, 0),
        (Goal::Close(group), StepStage::Sending(_)) => ("close", group.0, 0),
        (Goal::Leader((group, _)), StepStage::Sending(_)) => ("lead", group.0, 0),
        _ => return None,
    })
}

fn key_of_call(group: GroupId, call: &OperatorCall) -> Option<OrderKey> {
    let verb = |action| match action {
        MoveAction::Start(_) => "move",
        MoveAction::Pause(_) => "pause",
        MoveAction::Cancel(_) => "cancel",
    };
    Some(match call {
        OperatorCall::Move(call) => (verb(call.order.action), call.order.shard.0, call.order.generation.0),
        OperatorCall::MoveAccounts(call) => (verb(call.order.action), ShardId::NONE.0, call.order.number),
        OperatorCall::ChangeMembers(change) if change.cancel => ("undo", group.0, 0),
        OperatorCall::ChangeMembers(change) => ("change", group.0, change.after.0.into()),
        OperatorCall::ChangeCluster(change) => match &change.order {
            ClusterOrder::BootstrapGroup(fact) => ("bootstrap", fact.group.0, 0),
            ClusterOrder::ReserveGroup(fact) => ("reserve", fact.group.0, 0),
            _ => return None,
        },
        OperatorCall::Close(_) => ("close", group.0, 0),
        OperatorCall::LeaderHandover(_) => ("lead", group.0, 0),
        _ => return None,
    })
}

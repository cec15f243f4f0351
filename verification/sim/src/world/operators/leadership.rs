//! An operator who hands over leaderships.

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::operator::{LeaderHandoverCall, OperatorCall};

use super::MAINTENANCE_CLIENT;
use crate::leader_mover::LeaderMover;
use crate::world::cluster::Cluster;
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::runtime::placement::PlacerMonitor;

/// Orders a handover, now and then in the placement group.
pub(crate) fn on_turn(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    placer_monitor: &PlacerMonitor,
    leader_mover: &mut LeaderMover,
) {
    let Some(mean) = ctx.swarm.leader_handovers.filter(|_| !ctx.healed) else { return };
    let placement = placer_monitor.catalog(&cluster.memberships).map(|(group, _)| group);
    if let Some(group) = placement.filter(|_| ctx.rng.chance(20)) {
        hand_over(ctx, cluster, group);
    } else {
        let (node, correlation, request) = leader_mover.next_request(&cluster.topology, &cluster.leaders);
        cluster.transport.send_request(ctx, ctx.swarm.client_count + MAINTENANCE_CLIENT, node, correlation, &request);
    }
    let pause = leader_mover.pause(mean);
    ctx.schedule_in(pause, Event::LeaderHandover);
}

/// An operator asks the leader of a group to hand over its leadership.
pub(crate) fn hand_over(ctx: &mut Context<'_>, cluster: &mut Cluster, group: GroupId) {
    let Some(leader) = cluster.leaders.get(&group).copied() else { return };
    let call = Call::Operator(OperatorCall::LeaderHandover(LeaderHandoverCall { target: None }));
    let correlation = ctx.rng.next_u64();
    cluster.transport.send_request(
        ctx,
        ctx.swarm.client_count + MAINTENANCE_CLIENT,
        leader,
        correlation,
        &Request { group, call },
    );
}

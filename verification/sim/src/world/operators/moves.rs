//! An operator who moves shards and accounts between groups.

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::moves::{Departure, DeparturePhase, Destination, MoveAction};
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::Nothing;

use super::{SHARDS_CLIENT, upgrade};
use crate::client::Alarm;
use crate::clock::EPOCH;
use crate::coverage::CoverageKind;
use crate::draw::{exponential, pick};
use crate::faults::Swarm;
use crate::shard_mover::{ScheduledOrder, ShardMover, order, order_for_move};
use crate::world::cluster::Cluster;
use crate::world::context::Context;
use crate::world::events::Event;

/// Interval at which the operator looks after the remaining moves once the cluster is healed, in microseconds.
const FINISH_EVERY: u64 = 300_000;
/// A move from a group whose date is further ahead than this waits for the dates to agree, which may take hours.
const MAX_DATE_LEAD: Span = Span::from_millis(900);

/// Sends the orders that a [`ShardMover`] draws, and sees to it that all moves can end after the healing.
pub(crate) struct ShardOperator {
    pub(crate) mover: ShardMover,
    rng: Rng,
    last_correlation: u64,
}

impl ShardOperator {
    pub(crate) fn new(swarm: &Swarm, mut rng: Rng) -> ShardOperator {
        ShardOperator { mover: ShardMover::new(swarm, rng.fork()), rng, last_correlation: 0 }
    }

    /// Draws orders for moves. After the healing, only gives those that let the open moves end.
    pub(crate) fn on_turn(&mut self, ctx: &mut Context<'_>, cluster: &Cluster) {
        let Some(mean) = ctx.swarm.shard_moves else { return };
        let open = cluster.shards.undecided();
        let (orders, pause) = if ctx.healed {
            if open.iter().any(|record| upgrade::blocks_moves(cluster, record.id.source, record.to.target)) {
                ctx.count(CoverageKind::Growth, "move blocked by a format version");
            }
            (open.iter().filter_map(|record| finishing_order(ctx, cluster, record)).collect(), FINISH_EVERY)
        } else {
            (self.mover.orders(&cluster.shards.map, &open), self.mover.pause(mean))
        };
        for ScheduledOrder { after, group, call } in orders {
            ctx.schedule_in(after, Event::MoveOrder { group, call });
        }
        ctx.schedule_in(pause.min(until_healing(ctx)), Event::ShardTurn);
    }

    /// Orders the move of one of a group's shards, if it has any.
    pub(crate) fn move_shard(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        source: GroupId,
        target: GroupId,
        number: usize,
    ) {
        let shards = cluster.shards.map.shards_of(source);
        let shard = number.checked_rem(shards.len()).and_then(|index| cluster.shards.map.ownership(shards[index]));
        if let Some(shard) = shard {
            self.send_order(ctx, cluster, source, order(shard, MoveAction::Start(Destination::new(target))).call);
        }
    }

    /// Sends an order, mostly to the leader.
    pub(crate) fn send_order(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        group: GroupId,
        call: OperatorCall,
    ) {
        let rng = &mut self.rng;
        let leader = cluster.leaders.get(&group).copied().filter(|_| ctx.is_scripted || rng.chance(90));
        let node = leader.unwrap_or_else(|| pick(rng, &cluster.memberships.voters(group)));
        self.last_correlation += 1;
        let correlation = self.last_correlation;
        let call = Call::Operator(call);
        cluster.transport.send_request(
            ctx,
            ctx.swarm.client_count + SHARDS_CLIENT,
            node,
            correlation,
            &Request { group, call },
        );
    }

    /// May let a client use a shard whose move has just entered a phase.
    pub(crate) fn race_with_client(&mut self, ctx: &mut Context<'_>, record: &Departure) {
        let rng = &mut self.rng;
        let swarm = ctx.swarm;
        if swarm.client_count > 0 && rng.chance(40) {
            let client = rng.below(swarm.client_count.into()) as u32;
            let at = ctx.now + exponential(rng, swarm.network.mean_delay + swarm.disk.mean_sync);
            let of_accounts =
                self.mover.accounts.orders.get(record.id.order as usize).filter(|_| record.id.is_account_move());
            ctx.schedule_at(
                at,
                Event::Alarm { client, alarm: Alarm::Moving(of_accounts.copied().unwrap_or(record.id.shard)) },
            );
        }
    }
}

fn until_healing(ctx: &Context<'_>) -> u64 {
    if ctx.healed { u64::MAX } else { (ctx.heals_at() + 1).saturating_sub(ctx.now) }
}

/// The order that lets a move end in time, if it needs one. It is only cancelled if it waits for the dates, or for an
/// upgrade that cannot be finalized.
fn finishing_order(ctx: &Context<'_>, cluster: &Cluster, record: &Departure) -> Option<ScheduledOrder> {
    let mut source = cluster.healthy_replicas().filter(|(.., group)| *group == record.id.source);
    let waits_for_dates = source.any(|(_, ledger, _)| ledger.date() > Date(EPOCH + ctx.now) + MAX_DATE_LEAD);
    if waits_for_dates || upgrade::blocks_moves(cluster, record.id.source, record.to.target) {
        return Some(order_for_move(record, MoveAction::Cancel(Nothing {})));
    }
    let usual = Destination::new(record.to.target);
    let is_hindered = record.to != usual || matches!(record.phase, DeparturePhase::Paused(_));
    is_hindered.then(|| order_for_move(record, MoveAction::Start(usual)))
}

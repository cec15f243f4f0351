//! Injects the faults that the injector draws or a script prescribes. The submodules damage disks, and add the faults
//! that have schedules of their own.

pub(crate) mod bit_rot;
pub(crate) mod damage;
pub(crate) mod forged_maps;
pub(crate) mod links;
pub(crate) mod memory;
pub(crate) mod scripted;
pub(crate) mod space;

use drachma_protocol::ids::NodeId;

use super::cluster::Cluster;
use super::context::Context;
use super::events::Event;
use super::operators::leadership;
use super::runtime::Runtime;
use crate::coverage::CoverageKind;
use crate::disk::Crash;
use crate::draw::shuffle;
use crate::faults::{DiskDamage, FaultAction, Injector, InjectorView, TrapPoint};
use crate::node::{Node, SlowSyncs};
use crate::trace_event::{FaultStage, TraceEvent};
use damage::RESTART_DELAY;

/// Time that a process takes to restart, in microseconds.
const RESTART_DURATION: u64 = 20_000;

pub(crate) fn schedule_next(ctx: &mut Context<'_>, injector: &mut Injector) {
    if let Some(gap) = injector.next_gap() {
        ctx.schedule_in(gap, Event::Fault);
    }
}

/// Draws the next fault and injects it.
pub(crate) fn on_turn(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime, injector: &mut Injector) {
    if ctx.healed {
        return;
    }
    schedule_next(ctx, injector);
    // A node without replicas is not a target, and does not count as down.
    let is_used = |node: &&Node| {
        cluster.memberships.open_groups().any(|group| group.fact().nodes().any(|other| other == node.id))
    };
    let used = || cluster.nodes.iter().filter(is_used);
    let running: Vec<NodeId> = used().filter(|n| n.is_up() && !n.paused).map(|n| n.id).collect();
    let leaders: Vec<NodeId> = cluster.leaders.values().copied().collect();
    let down = used().count() - running.len();
    injector.set_topology(&cluster.topology);
    let Some((kind, action)) = injector.next_fault(&InjectorView { running: &running, down, leaders: &leaders }) else {
        return;
    };
    ctx.count(CoverageKind::Fault, kind.name());
    ctx.record(b"fault", || TraceEvent::Fault(FaultStage::of(std::slice::from_ref(&action)), action.to_string()));
    inject(ctx, cluster, runtime, action);
}

/// Carries out an action of the injector or of a script.
fn inject(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime, action: FaultAction) {
    match action {
        FaultAction::Cut(links, duration) => cluster.transport.cut(ctx, &cluster.nodes, links, duration),
        FaultAction::Clog(clogs) => {
            for (link, duration) in clogs {
                cluster.transport.network.clog(link, ctx.now + duration);
            }
        }
        FaultAction::Swizzle(stops) => {
            for (node, stop, release) in stops {
                ctx.schedule_in(stop, Event::Clog { node, until: ctx.now + release });
            }
        }
        FaultAction::Crash(node, crash, duration) => {
            let Some(node) = cluster.nodes.index_of(node) else { return };
            cluster.crash(ctx, node, crash, duration);
        }
        FaultAction::CrashAt(node, point, skip, crash, duration) => {
            cluster.traps.set(&cluster.nodes, node, point, skip, Some(crash), duration);
        }
        FaultAction::CrashLoop(node, duration, crashes) => {
            cluster.traps.set(&cluster.nodes, Some(node), TrapPoint::BeforeSync, 0, Some(Crash::Kill), duration);
            cluster.traps.crash_loop = crashes;
        }
        FaultAction::PauseAt(node, point, skip, duration) => {
            cluster.traps.set(&cluster.nodes, node, point, skip, None, duration)
        }
        FaultAction::Damage(node, disk_damage, duration) => {
            let Some(node) = cluster.nodes.index_of(node) else { return };
            damage::inject(ctx, cluster, &mut runtime.maps, &mut runtime.bit_rot, node, disk_damage, duration);
        }
        FaultAction::Pause(node, duration) => {
            let Some(node) = cluster.nodes.index_of(node) else { return };
            cluster.nodes.pause(ctx, node, duration);
        }
        FaultAction::Slow(node, step, duration) => {
            let Some(node) = cluster.nodes.index_of(node) else { return };
            cluster.nodes[node].step_duration = step;
            ctx.schedule_in(duration, Event::EndSlowdown { node, slow: step });
        }
        FaultAction::SlowSyncs { node, time, length } => {
            let Some(node) = cluster.nodes.index_of(node) else { return };
            let slow_syncs = &mut cluster.nodes[node].slow_syncs;
            slow_syncs.retain(|fault| fault.until > ctx.now);
            slow_syncs.push(SlowSyncs { time, until: ctx.now + length });
        }
        FaultAction::Blackout(crash, downtimes) => {
            for (node, duration) in downtimes {
                let Some(node) = cluster.nodes.index_of(node) else { continue };
                cluster.crash(ctx, node, crash, duration);
            }
        }
        FaultAction::ClockJump(node, by) => {
            let Some(node) = cluster.nodes.index_of(node) else { return };
            cluster.nodes[node].clocks.jump(ctx.now, by);
            cluster.nodes.arm_timers(ctx, node);
        }
        FaultAction::ClockDrift(node, rate) => {
            let Some(node) = cluster.nodes.index_of(node) else { return };
            cluster.nodes[node].clocks.set_rate(ctx.now, rate);
            cluster.nodes.arm_timers(ctx, node);
        }
        FaultAction::LinkFaults(links, rates, duration) => {
            cluster.transport.network.add_faults(&links, rates);
            ctx.schedule_in(duration, Event::EndLinkFaults(links, rates));
        }
        FaultAction::Rot(node) => {
            let Some(node) = cluster.nodes.index_of(node) else { return };
            damage::inject(ctx, cluster, &mut runtime.maps, &mut runtime.bit_rot, node, DiskDamage::Rot, RESTART_DELAY);
        }
        FaultAction::Restart(node) => {
            let Some(node) = cluster.nodes.index_of(node) else { return };
            if cluster.nodes[node].is_up() {
                cluster.crash(ctx, node, Crash::Kill, RESTART_DURATION);
            } else {
                let boot = cluster.nodes[node].boot;
                ctx.schedule_in(RESTART_DURATION, Event::Start { node, boot });
            }
        }
        FaultAction::Resume(node) => {
            let Some(node) = cluster.nodes.index_of(node) else { return };
            runtime.resume(ctx, cluster, node);
        }
        FaultAction::LeaderHandover(group) => leadership::hand_over(ctx, cluster, group),
        FaultAction::MoveShard(source, target, number) => {
            runtime.shard_operator.move_shard(ctx, cluster, source, target, number)
        }
        FaultAction::ChangeMembers(group, call) => {
            runtime.member_operator.order_until_changed(ctx, cluster, group, call)
        }
        FaultAction::AddGroup(fact) => runtime.member_operator.bootstrap_group(fact),
        FaultAction::RemoveGroup(group) => {
            runtime.member_operator.close_group(ctx, cluster, &mut runtime.shard_operator, group)
        }
        FaultAction::WallClock => set_wall_clocks(ctx, cluster),
    }
}

/// Sets the wall clocks: some wrong, the others correct. In most runs only those of a minority of each group are
/// wrong, including those whose old readings may still count.
fn set_wall_clocks(ctx: &mut Context<'_>, cluster: &mut Cluster) {
    let now = ctx.now;
    let mut order = (0..cluster.nodes.len()).collect::<Vec<usize>>();
    shuffle(&mut ctx.rng, &mut order);
    for node in order {
        let id = cluster.nodes[node].id;
        let is_wrong = |other| {
            other == id || cluster.nodes.index_of(other).is_some_and(|index| cluster.nodes[index].clocks.was_wrong(now))
        };
        let is_tolerable = cluster.groups_with(id).all(|group| group.tolerates(is_wrong));
        // Correct half of the wrong clocks, or the same ones would stay wrong forever.
        let is_corrected = cluster.nodes[node].clocks.was_wrong(now) && ctx.rng.chance(50);
        let host = &mut cluster.nodes[node];
        if ctx.swarm.wrong_majority || (is_tolerable && !is_corrected) {
            host.clocks.set_wrong(now, &mut host.rng);
        } else {
            host.clocks.set_right(now);
        }
    }
}

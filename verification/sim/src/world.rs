//! The simulated world: nodes with real roles, a network, disks, clients and faults, driven by one queue of events in
//! simulated time. Everything that happens follows from the seed.
//!
//! [`World`] is the event loop. It passes each event to one of these parts, together with the other parts that it
//! needs:
//!
//! - `context`: the clock, the event queue, the trace, the checkers and the verdict.
//! - `cluster`: the nodes, the network between them, and the true state of the groups and shards.
//! - `runtime`: runs the roles of a node and executes their effects.
//! - `clients`: the workload, and the clients that audit, back up and restore the cluster.
//! - `operators`: create the cluster, change members, move shards, replace disks and upgrade nodes.
//! - `faults`: crashes, partitions, wrong clocks and damaged disks.
//! - `checks`: decide whether the cluster has recovered, and run the final checks.
//!
//! A run has two phases. In the first, faults are injected and only safety is checked. The *healing* ends the faults
//! for at least a quorum of each group, and in the second phase the cluster must finish all its work within a time
//! limit.
//!
//! A *turn* is a scheduled event at which one part acts. An *order* is an operator's request, such as to move a shard.

mod checks;
mod clients;
mod cluster;
mod context;
mod delivery;
mod events;
mod faults;
mod healing;
mod operators;
mod random;
mod runtime;
pub mod saved;
pub mod scale;
#[cfg(test)]
mod tests;

pub use clients::failover::LeaderLoss;
pub use faults::scripted::{InjectedFault, ScriptLog, ScriptObserver};

use drachma_actors::role::Input;
use drachma_protocol::rng::Rng;

use crate::checkers::{Checkers, ViolationClass};
use crate::client::Alarm;
use crate::coverage::Coverage;
use crate::ending::{NotJudged, RunVerdict};
use crate::faults::{Injector, Swarm};
use crate::history::History;
use crate::leader_mover::LeaderMover;
use crate::node::SimulatedRoleFactory;
use crate::panics;
use crate::shop::ShopAlarm;
use crate::trace::{Trace, TraceRetention};
use crate::trace_event::TraceEvent;
use checks::disaster::DisasterDrills;
use checks::divergence::DivergenceCheck;
use checks::erasure::{self, ErasureCheck};
use checks::recovery::{self, Watchdog};
use checks::steady::SteadyChecks;
use clients::{Clients, restorer};
use cluster::Cluster;
use context::Context;
use events::Event;
use faults::bit_rot::{self, BitRot, scrubbers};
use faults::links::BrokenLink;
use faults::scripted::ScriptRunner;
use operators::creation::{Creation, Restores};
use operators::members::{self, MemberOperator};
use operators::moves::ShardOperator;
use operators::submitter::{self, Submitter};
use operators::upgrade::Upgrader;
use operators::{disks, leadership};
use random::{RandomStreams, side_stream};
use runtime::Runtime;
use runtime::delays::DelayedProposals;
use runtime::maps::{self, ClusterMaps};
use runtime::placement::PlacerMonitor;
use runtime::stalls::Stalls;

/// Interval at which the accounts of all replicas are checked, in microseconds.
const SAMPLE_EVERY: u64 = 250_000;
/// Interval at which the cluster is checked for recovery once it is healed, in microseconds.
const CHECK_RECOVERY_EVERY: u64 = 100_000;
/// More events than any run needs: a role must be looping.
const EVENT_LIMIT: u64 = 20_000_000;

/// One simulated run: an event loop that passes each event to the part that handles it.
pub struct World<'a> {
    ctx: Context<'a>,
    cluster: Cluster,
    runtime: Runtime,
    clients: Clients,

    // Operators that act only on their own turns. The others belong to the runtime.
    creation: Creation,
    leader_mover: LeaderMover,
    submitter: Submitter,

    // Sources of faults.
    injector: Injector,
    broken_link: BrokenLink,
    script: Option<ScriptRunner>,

    // Checks that need more than the notifications that the checkers get.
    disasters: DisasterDrills,
    watchdog: Watchdog,
    erasure: ErasureCheck,
    divergence: DivergenceCheck,
}

#[derive(Debug)]
pub struct RunOutcome {
    pub verdict: RunVerdict,
    /// The hash of the trace, which is equal for equal runs.
    pub hash: u64,
    pub events: u64,
    /// Its length in simulated microseconds.
    pub length: u64,
    pub faults: u64,
    /// The duration of the recovery after the healing, in simulated microseconds.
    pub recovery_time: u64,
    /// The longest permitted recovery, in simulated microseconds.
    pub recovery_bound: u64,
    /// The counts of everything that happened: faults, messages, transitions, timers, events of roles.
    pub coverage: Coverage,
    /// The requests and responses of the clients.
    pub history: History,
    /// The number of dropped lines before `lines`.
    pub dropped_lines: u64,
    /// The last lines of the trace, if requested.
    pub lines: Vec<String>,
}

impl<'a> World<'a> {
    /// Creates a world that keeps the last `lines` lines of its trace.
    pub fn new(
        swarm: &'a Swarm,
        role_factory: &'a dyn SimulatedRoleFactory,
        checkers: Checkers,
        rng: &mut Rng,
        lines: usize,
    ) -> Self {
        World::with_restores(swarm, role_factory, checkers, Restores::default(), rng, lines)
    }

    fn with_restores(
        swarm: &'a Swarm,
        role_factory: &'a dyn SimulatedRoleFactory,
        checkers: Checkers,
        restores: Restores,
        rng: &mut Rng,
        lines: usize,
    ) -> Self {
        let mut streams = RandomStreams::new(rng);
        let clients = Clients::new(swarm, &mut streams);
        let mut ctx = Context::new(swarm, role_factory, checkers, streams.shared, TraceRetention::lines(lines));
        let mut cluster = Cluster::new(swarm, streams.nodes, streams.network.clone());

        let mut creation = Creation::new(&swarm.shape, restores, side_stream(&streams.base, b"init"));
        let created = creation.begin(&mut ctx, &mut cluster);
        ctx.check(created);

        // Each part has its own random stream, so that its draws do not shift those of the others.
        let mut growth_rng = side_stream(&streams.base, b"growth");
        let maps_rng = growth_rng.fork();
        let changer_rng = growth_rng.fork();
        let submitter = Submitter::new(side_stream(&growth_rng, b"events"));
        let runtime = Runtime {
            maps: ClusterMaps::new(swarm.shape.cluster(), creation.users(), maps_rng),
            delayed: DelayedProposals::default(),
            stalls: Stalls::new(side_stream(&streams.base, b"stalls")),
            placer_monitor: PlacerMonitor::default(),
            steady: SteadyChecks::default(),
            member_operator: MemberOperator::new(swarm, changer_rng, growth_rng),
            shard_operator: ShardOperator::new(swarm, streams.scenarios.clone()),
            upgrader: Upgrader::new(swarm, side_stream(&streams.scenarios, b"raise")),
            bit_rot: BitRot::new(side_stream(&streams.scenarios, b"decay")),
        };

        World {
            ctx,
            cluster,
            runtime,
            clients,
            creation,
            leader_mover: LeaderMover::new(streams.network),
            submitter,
            injector: Injector::new(swarm, streams.faults),
            broken_link: BrokenLink::new(side_stream(&streams.base, b"broken")),
            script: None,
            disasters: DisasterDrills::new(swarm.disasters, side_stream(&streams.scenarios, b"disast")),
            watchdog: Watchdog::default(),
            erasure: ErasureCheck::default(),
            divergence: DivergenceCheck::default(),
        }
    }

    /// Keeps this part of the trace.
    pub fn with_trace_retention(mut self, retention: TraceRetention) -> Self {
        self.ctx.trace = Trace::new(retention);
        self
    }

    /// Abandons the run after this many events, without a result.
    pub fn with_event_limit(mut self, events: u64) -> Self {
        self.ctx.max_events = events;
        self
    }

    /// Runs until everything has recovered, the time is over, or a violation is found. A role that panics is a
    /// violation, in builds that can catch panics. In some runs, the backup or the result of a recovery is then
    /// restored in a second world.
    pub fn run(mut self) -> RunOutcome {
        self.run_catching_panics();
        let recovered = self.disasters.to_restore();
        let restores = self.ctx.verdict.has_passed()
            && self.ctx.swarm.restores
            && (recovered.is_some() || !self.ctx.history.backup.is_empty());
        let mut rng = self.ctx.rng.fork();
        let has_text = !self.ctx.trace.has_states();
        let mut outcome = self.outcome();
        if restores {
            restorer::after_run(&mut outcome, recovered, &mut rng, has_text);
        }
        outcome
    }

    /// Runs the event loop, and turns a panic into a violation.
    fn run_catching_panics(&mut self) {
        if let Err(text) = panics::catch(|| self.run_events()) {
            self.ctx.record(b"panic", || TraceEvent::World("Panic", text.clone()));
            self.ctx.fail("assertion", ViolationClass::Crash, text);
        }
    }

    /// Starts the nodes, and schedules the first turn of every part that this run uses.
    fn begin(&mut self) {
        self.ctx.start_checkers();
        self.runtime.upgrader.begin(&mut self.ctx, &mut self.cluster.nodes);
        for node in 0..self.cluster.nodes.len() {
            self.runtime.start(&mut self.ctx, &mut self.cluster, node);
        }
        for client in 0..self.ctx.swarm.client_count {
            self.ctx.schedule_in(1 + u64::from(client), Event::Alarm { client, alarm: Alarm::Begin });
        }
        self.ctx.started_at = self.ctx.now;
        schedule_first_turns(&mut self.ctx);
        faults::schedule_next(&mut self.ctx, &mut self.injector);
        self.runtime.bit_rot.begin(&mut self.ctx);
    }

    fn run_events(&mut self) {
        self.begin();
        while !self.ctx.verdict.has_failed() && self.ctx.trace.events() < self.ctx.max_events {
            let Some((at, event)) = self.ctx.queue.pop() else { break };
            self.ctx.now = at;
            if matches!(event, Event::CheckRecovery) && self.is_finished() {
                return;
            }
            self.dispatch(event);
            if self.ctx.trace.events() > EVENT_LIMIT {
                self.ctx.fail("world", ViolationClass::Liveness, "a role spins: too many events".to_owned());
            }
        }
        // The checks of erasure and of a corrupted state follow the final checks, and may have been cut short.
        if !self.ctx.verdict.has_failed() {
            self.ctx.verdict = RunVerdict::NotJudged(NotJudged::Unfinished);
        }
    }

    fn outcome(self) -> RunOutcome {
        let recovered_at = self.divergence.corrupted.as_ref().map_or(self.ctx.now, |replica| replica.recovered_at);
        let recovered_at = self.erasure.deadline.as_ref().map_or(recovered_at, |deadline| deadline.recovered_at);
        let recovery_time = recovered_at.saturating_sub(self.ctx.heals_at());
        RunOutcome {
            verdict: self.ctx.verdict,
            hash: self.ctx.trace.hash(),
            events: self.ctx.trace.events(),
            length: self.ctx.now,
            recovery_time,
            recovery_bound: self.ctx.swarm.recovery_bound(),
            coverage: self.ctx.coverage,
            history: self.ctx.history,
            faults: self.injector.drawn(),
            dropped_lines: self.ctx.trace.left_out(),
            lines: self.ctx.trace.into_lines(),
        }
    }

    /// Passes an event to the part that handles it.
    fn dispatch(&mut self, event: Event) {
        let World { ctx, cluster, runtime, clients, .. } = self;
        if event.process().is_some_and(|(node, boot)| !cluster.nodes.is_current(node, boot)) {
            return;
        }

        match event {
            // The network.
            Event::Frame { link, number, arrival, bytes } => {
                delivery::on_frame(ctx, cluster, runtime, clients, (link, number), arrival, &bytes)
            }
            Event::Backlog { link, report, direction } => {
                delivery::on_backlog(ctx, cluster, runtime, link, report, direction)
            }
            Event::FrameTimeout { link, connection } => {
                cluster.transport.on_frame_timeout(ctx, &cluster.nodes, link, connection)
            }
            Event::Link { node, peer, change, .. } => runtime.on_link(ctx, cluster, node, peer, change),

            // The nodes.
            Event::Start { node, boot } => runtime.restart(ctx, cluster, node, boot),
            Event::Resume { node, .. } => runtime.resume(ctx, cluster, node),
            Event::Timer { node, role_slot, .. } => runtime.on_timer(ctx, cluster, node, role_slot),
            Event::Continue { node, role_slot, .. } => runtime.continue_turn(ctx, cluster, node, role_slot),
            Event::LocalInput { node, to, input, .. } => runtime.deliver(ctx, cluster, node, to, *input),
            Event::StallOver { node, .. } => runtime.end_stalls(ctx, cluster, node),
            Event::ThreadReconnects { node, role_slot, peer, .. } => {
                runtime.reconnect_thread(ctx, cluster, node, role_slot, peer);
            }
            Event::StepDone { node, .. } => runtime.on_step_done(ctx, cluster, node),
            Event::Synced { node, .. } => runtime.on_synced(ctx, cluster, node),
            Event::Fetched { node, role_slot, start, entries, .. } => {
                runtime.complete_io(ctx, cluster, node, role_slot, Input::Fetched { start, entries });
            }
            Event::Snapshotted { node, role_slot, slot, bytes, .. } => {
                let host = &mut cluster.nodes[node];
                host.disk.finish_snapshot(host.role_slots[role_slot].address.group);
                runtime.complete_io(ctx, cluster, node, role_slot, Input::Snapshotted { slot, bytes });
            }
            Event::SnapshotRead { node, role_slot, slot, offset, piece, .. } => {
                runtime.complete_io(ctx, cluster, node, role_slot, Input::SnapshotRead { slot, offset, piece });
            }
            Event::TaskDone { node, role_slot, task, .. } => runtime.finish_task(ctx, cluster, node, role_slot, &task),
            Event::MapSaved { node, map, .. } => maps::on_map_saved(ctx, cluster, runtime, node, &map),
            Event::Map { node, from, message } => maps::on_map(ctx, cluster, runtime, node, from, &message),
            Event::ExchangeMaps => runtime.maps.exchange(ctx, cluster),
            Event::Scrub => scrubbers::on_turn(ctx, cluster, runtime),
            Event::Erase => erasure::on_turn(ctx, cluster, runtime),

            // The clients.
            Event::Alarm { client, alarm } => clients.on_alarm(ctx, &mut cluster.transport, client, alarm),
            Event::Shop(alarm) => clients.on_shop_alarm(ctx, &mut cluster.transport, alarm),
            Event::HostileTurn => clients.on_hostile_turn(ctx, cluster),
            Event::Audit => clients.auditor.on_turn(ctx, cluster),
            Event::Stream => clients.follower.on_turn(ctx, cluster),
            Event::Books => clients.bookkeeper.on_turn(ctx, cluster),
            Event::Periods => clients.bookkeeper.on_period_turn(ctx, cluster),
            Event::Restore => {
                if let Some(restorer) = &mut clients.restorer {
                    restorer.on_turn(ctx, cluster);
                }
            }

            // The operators.
            Event::Creation => self.creation.on_turn(ctx, cluster, runtime),
            Event::LeaderHandover => leadership::on_turn(ctx, cluster, &runtime.placer_monitor, &mut self.leader_mover),
            Event::ShardTurn => runtime.shard_operator.on_turn(ctx, cluster),
            Event::MoveOrder { group, call } => runtime.shard_operator.send_order(ctx, cluster, group, call),
            Event::MemberTurn => runtime.member_operator.on_turn(ctx, cluster, &mut runtime.shard_operator),
            Event::FollowUp => members::follow_up(ctx, cluster, runtime),
            Event::Submit => self.submitter.on_turn(ctx, cluster, runtime),
            Event::Upgrade => runtime.upgrader.on_turn(ctx, cluster),
            Event::Downgrade { node } => runtime.upgrader.downgrade(ctx, cluster, node),
            Event::Repair => disks::on_turn(ctx, cluster, &mut runtime.maps),
            Event::PutBackDisk { node } => disks::put_back(ctx, cluster, &runtime.maps, node),

            // The faults.
            Event::Fault => faults::on_turn(ctx, cluster, runtime, &mut self.injector),
            Event::BitRot => runtime.bit_rot.damage_group(ctx, cluster),
            Event::BreakLink => self.broken_link.on_turn(ctx, cluster),
            Event::HealLinks(links) => cluster.transport.heal_links(ctx, &cluster.nodes, &links),
            Event::Clog { node, until } => cluster.transport.clog(ctx, &cluster.nodes, node, until),
            Event::CrashAgain { node, crashes, .. } => cluster.crash_again(ctx, node, crashes),
            Event::DelayedProposal { number } => runtime.delayed.on_due(ctx, number),
            Event::EndLinkFaults(links, faults) if !ctx.healed => {
                cluster.transport.network.remove_faults(&links, faults)
            }
            Event::EndSlowdown { node, slow } if cluster.nodes[node].step_duration == slow => {
                cluster.nodes[node].step_duration = 0
            }
            // The healing or a later fault has superseded these.
            Event::EndLinkFaults(..) | Event::EndSlowdown { .. } => {}
            Event::KillLeader => {
                if let Some(probe) = &mut clients.failover {
                    probe.kill_leader(ctx, cluster);
                }
            }
            Event::PollScript => {
                if let Some(script) = &mut self.script {
                    script.poll(ctx, cluster, runtime, clients.committed);
                }
            }

            // The checks, and the end of the run.
            Event::Sample => checks::sample(ctx, cluster),
            Event::InspectDisks => bit_rot::inspect(ctx, cluster, runtime),
            Event::Disaster => self.disasters.on_turn(ctx, cluster),
            Event::CheckRecovery => ctx.schedule_in(CHECK_RECOVERY_EVERY, Event::CheckRecovery),
            Event::Heal => self.heal(),
        }
    }

    /// Advances through the checks that end a run: recovery, erasure, and divergence. Returns whether all are done.
    fn is_finished(&mut self) -> bool {
        let World { ctx, cluster, runtime, clients, .. } = self;
        if ctx.is_state_corrupted {
            return self.divergence.is_over(ctx, cluster);
        }

        let is_over = if self.erasure.deadline.is_some() {
            self.erasure.is_over(ctx, cluster)
        } else {
            self.watchdog.is_over(ctx, cluster, runtime, clients, &mut self.broken_link)
                && !self.erasure.begin_waiting(ctx, cluster)
        };
        if !is_over {
            return false;
        }

        // A restored state is checked after the run, so it must stay intact.
        let may_corrupt = ctx.verdict.has_passed()
            && recovery::pending_work(ctx, cluster, runtime, clients).is_none()
            && !ctx.is_restored;
        !(may_corrupt && self.divergence.corrupt_replica(ctx, cluster))
    }

    /// Starts the liveness phase: nothing fails any more, and clients finish their open operations.
    fn heal(&mut self) {
        let World { ctx, cluster, runtime, clients, .. } = self;
        cluster.traps.armed = None;
        runtime.delayed.release_all(ctx);
        for node in cluster.nodes.iter_mut() {
            node.disk.device_mut().disarm_fault();
        }
        self.creation.heal(ctx, cluster);
        runtime.upgrader.heal(ctx, cluster);
        healing::heal_network(ctx, cluster, &mut runtime.upgrader, &runtime.bit_rot);
        self.broken_link.keep_after_healing(ctx, cluster, &runtime.upgrader, &runtime.bit_rot);
        healing::heal_nodes(ctx, cluster, runtime);
        clients.stop(ctx, &mut cluster.transport);
        ctx.schedule_in(CHECK_RECOVERY_EVERY, Event::CheckRecovery);
    }
}

fn schedule_first_turns(ctx: &mut Context<'_>) {
    let swarm = ctx.swarm;
    // Events at the same time run in this order.
    let turns = [
        (true, SAMPLE_EVERY, Event::Sample),
        (swarm.malformed_client, SAMPLE_EVERY, Event::HostileTurn),
        (swarm.leader_handovers.is_some(), SAMPLE_EVERY, Event::LeaderHandover),
        (swarm.payments.is_some(), SAMPLE_EVERY, Event::Shop(ShopAlarm::Customer)),
        (swarm.controls.is_some(), SAMPLE_EVERY, Event::Shop(ShopAlarm::Case)),
        (swarm.controls.is_some(), SAMPLE_EVERY, Event::Periods),
        (swarm.audits.is_some(), SAMPLE_EVERY, Event::Audit),
        (swarm.stream.is_some(), SAMPLE_EVERY, Event::Stream),
        (swarm.books.is_some(), SAMPLE_EVERY, Event::Books),
        (swarm.disasters > 0, SAMPLE_EVERY, Event::Disaster),
        (swarm.shard_moves.is_some(), SAMPLE_EVERY, Event::ShardTurn),
        (swarm.clients.members_change, SAMPLE_EVERY, Event::MemberTurn),
        (swarm.clients.members_change, members::FOLLOW_UP_EVERY, Event::FollowUp),
        (submitter::is_active(swarm), SAMPLE_EVERY, Event::Submit),
        (true, maps::EXCHANGE_EVERY, Event::ExchangeMaps),
        (swarm.repairs.is_some(), SAMPLE_EVERY, Event::Repair),
        (swarm.shape.erasure > 0, SAMPLE_EVERY, Event::Erase),
        (true, swarm.safety, Event::Heal),
        (true, SAMPLE_EVERY, Event::BreakLink),
    ];
    for (is_enabled, delay, event) in turns {
        if is_enabled {
            ctx.schedule_in(delay, event);
        }
    }
}

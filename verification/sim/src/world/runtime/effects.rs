//! Executes the effects of roles: messages, responses and disk operations. A trap may crash the node before or after
//! any of them.

use drachma_actors::role::{self, Effect, Input, LocalMessage, Message, Trace};
use drachma_ledger::lsm::{StorageTask, TaskPriority};
use drachma_ledger::output::TxnOutput;
use drachma_ledger::snapshot::Snapshot;
use drachma_protocol::ids::Slot;
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::faults::FailpointStep;
use drachma_protocol::message::moves::{CopyState, DeparturePhase, MoveCommand, MoveMessage, MoveOutput};
use drachma_protocol::message::step_batch::batch_steps;

use super::{Runtime, access, balancing, gateway, maps, role_name};
use crate::checkers::{LogWrite, SentReply, ViolationClass};
use crate::coverage::{self, CoverageKind, Wire};
use crate::draw::{between, exponential, permille};
use crate::faults::{FaultPoint, MoveStep, TrapPoint};
use crate::node::PendingFetch;
use crate::trace_event::{TraceEvent, TracedContent, TracedMessage};
use crate::world::checks::erasure;
use crate::world::cluster::Cluster;
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::faults::bit_rot::audits;
use crate::world::faults::space;

/// Maximum duration of a read from the disk, in microseconds.
const LONGEST_FETCH: u64 = 2_000;
/// Maximum duration of writing a snapshot, in microseconds.
const LONGEST_SNAPSHOT: u64 = 2_000_000;
/// Maximum delay before a long turn continues, in microseconds.
const LONGEST_YIELD: u64 = 50;

impl Runtime {
    /// Executes an effect, unless a trap crashes the node first.
    pub(crate) fn execute_with_traps(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
        role_slot: usize,
        effect: Effect,
    ) {
        let step = if cluster.traps.is_set_for(node) { fault_point(&effect) } else { None };
        let is_trapped = cluster.traps.is_due_at_effect(node)
            || step.is_some_and(|point| cluster.traps.is_due_at(node, TrapPoint::Before(point)));
        if is_trapped && cluster.fire_trap(ctx) {
            return;
        }
        self.execute(ctx, cluster, node, role_slot, effect);
        if step.is_some_and(|step| cluster.traps.is_due_at(node, TrapPoint::After(step))) {
            cluster.fire_trap(ctx);
        }
    }

    fn execute(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize, role_slot: usize, effect: Effect) {
        let from = cluster.nodes[node].role_slots[role_slot].address;
        let boot = cluster.nodes[node].boot;
        if let Effect::Send { message, .. } = &effect {
            count_batched(ctx, message);
        }
        match effect {
            Effect::Send { to, message } if to.node == from.node => {
                ctx.record(b"local", || {
                    let content = TracedContent::Message(&message);
                    TraceEvent::Local(TracedMessage { from: from.into(), to: to.into(), number: 0, content })
                });
                match &message {
                    Message::Paxos(message) => ctx.count(CoverageKind::Paxos, message.kind()),
                    Message::Txn(message) => ctx.count(CoverageKind::Txn, message.kind()),
                    Message::Local(message) => {
                        ctx.count(CoverageKind::Local, message.kind());
                        self.observe_moves(ctx, cluster, message);
                    }
                }
                if !matches!(message, Message::Local(_)) {
                    self.observe_message(ctx, cluster, from, to, &message, 0);
                }
                if let Message::Local(LocalMessage::Propose(commands)) = &message {
                    space::check_proposals(ctx, &cluster.nodes, node, commands);
                    balancing::check_proposals(ctx, cluster, &self.placer_monitor, node, from, commands);
                    duplicate_proposals(ctx, node, boot, from, to, commands);
                }
                if matches!((&message, to.role), (Message::Local(LocalMessage::Serve(_)), RoleKind::Coordinator)) {
                    self.delayed.on_new_leadership(ctx, node, from.group);
                }
                if matches!(message, Message::Local(LocalMessage::Serve(_))) {
                    self.stalls.on_serve(ctx, &mut cluster.nodes[node], node, to);
                }
                let message = self.delayed.intercept(ctx, node, boot, from, to, message);
                if let Some(input) =
                    self.intercept_internal_call(ctx, cluster, node, to, Input::Message { from, message })
                {
                    cluster.nodes[node].enqueue_input(to, input);
                }
            }
            Effect::Send { to, message } => {
                space::count_refused_copy(ctx, &message);
                self.send(ctx, cluster, from, to, &message);
            }
            Effect::Persist { token, records } => {
                ctx.record(b"persist", || TraceEvent::Persists(from, token, &records));
                let chosen = cluster.chosen.get(&from.group).map_or(&[][..], Vec::as_slice);
                let disk = &mut cluster.nodes[node].disk;
                let filled = records.iter().try_for_each(|record| match record {
                    WalRecord::Snapshot(slot) => disk.fill(from.group, *slot, chosen),
                    _ => Ok(()),
                });
                if let Err(text) = filled.and_then(|()| disk.append(from.group, &records)) {
                    return ctx.fail("log", ViolationClass::Safety, format!("{}: {text}", role_name(from)));
                }
                let observed = LogWrite { node: from.node, group: from.group, token, records: &records };
                ctx.notify_checkers(|checker| checker.on_persist(&observed));
                cluster.nodes[node].unsynced_writes.push((role_slot, token));
                self.sync(ctx, cluster, node);
            }
            Effect::Fetch { from, until, bytes } => {
                // Appended records must be readable, so they are committed first.
                let host = &mut cluster.nodes[node];
                let after = host.syncs_started + u64::from(host.disk.is_queued());
                host.fetches.push_back((after, PendingFetch { role_slot, from, until, bytes }));
                serve_fetches(ctx, cluster, node);
            }
            Effect::Snapshot(snapshot) => {
                let chosen = cluster.chosen.get(&from.group).map_or(&[][..], Vec::as_slice);
                cluster.nodes[node].disk.expect_snapshot(from.group, snapshot.slot(), chosen);
                start_snapshot(ctx, cluster, node, role_slot, snapshot);
            }
            Effect::ReadSnapshot { slot, offset } => {
                let piece = match cluster.nodes[node].disk.read_snapshot(from.group, slot, offset) {
                    Ok(piece) => piece,
                    Err(error) => return cluster.on_disk_failure(ctx, node, &error),
                };
                let is_damaged = std::mem::take(&mut cluster.nodes[node].disk.device_mut().has_unreported_damage);
                let role = &mut cluster.nodes[node].role_slots[role_slot];
                if is_damaged {
                    role.mailbox.push_back(Input::SnapshotDamaged(slot));
                }
                let at = (ctx.now + between(&mut ctx.rng, 1, LONGEST_FETCH)).max(role.fetch_done_at);
                role.fetch_done_at = at;
                ctx.schedule_at(at, Event::SnapshotRead { node, boot, role_slot, slot, offset, piece });
            }
            // A snapshot or another flush may complete before it.
            Effect::RunTask(task) => {
                let is_slow = match task.priority() {
                    // An entry or a move waits for these tasks, so they are only slow when the disk hangs.
                    TaskPriority::Urgent | TaskPriority::Scan => {
                        !ctx.healed && permille(&mut ctx.rng, ctx.swarm.disk.slow)
                    }
                    // A good disk never hangs: see `Swarm::scripted`.
                    TaskPriority::Normal | TaskPriority::Background => ctx.rng.chance(10) && ctx.swarm.disk.slow > 0,
                    // Decoding ahead happens fully, partly or never, which makes the replicas of a group differ in what
                    // they have decoded; the checkers verify that their states still agree. No random number is drawn,
                    // because a seed must give the same run with or without these tasks.
                    TaskPriority::Decode => {
                        let limits = [0, usize::MAX, 1, usize::MAX, 3];
                        return task.decode_at_most(limits[(ctx.now as usize + node) % limits.len()]);
                    }
                };
                let longest = if is_slow { LONGEST_SNAPSHOT } else { LONGEST_FETCH };
                let at = ctx.now + between(&mut ctx.rng, 1, longest);
                ctx.schedule_at(at, Event::TaskDone { node, boot, role_slot, task });
            }
            Effect::Reply { to, response } if self.answer_internal_call(ctx, cluster, from, to, &response) => {}
            Effect::Reply { to, response } => {
                let role = cluster.nodes[node]
                    .role_slots
                    .iter()
                    .find(|role| (role.address.group, role.address.role) == (from.group, RoleKind::Replica));
                let applied = role.map_or(Slot(0), |role| role.applied);
                let clock = cluster.nodes[node].clocks.now(ctx.now);
                let observed = SentReply { from, to, response: &response, applied, clock };
                ctx.notify_checkers(|checker| checker.on_reply(&observed));
                gateway::reply(ctx, cluster, from, to, &response);
            }
            Effect::Owners(owners) => self.maps.with_sync(ctx, cluster, node, |sync, _| sync.on_own_owners(owners)),
            Effect::Access(list) => access::on_applied(ctx, cluster, &mut self.maps, node, list),
            Effect::AccountLocations(list) => {
                cluster.shards.learn_account_locations((node, cluster.nodes[node].boot), list)
            }
            Effect::Group(fact) => {
                if let Some((group, replica)) =
                    cluster.memberships.get_mut(fact.group).zip(cluster.nodes[node].disk.incarnation(fact.group))
                {
                    group.report(replica, fact.version);
                }
                self.maps.with_sync(ctx, cluster, node, |sync, hosted| sync.on_own_report(hosted, &fact));
            }
            Effect::Continue => {
                let at = ctx.now + between(&mut ctx.rng, 1, LONGEST_YIELD);
                ctx.schedule_at(at, Event::Continue { node, boot, role_slot });
            }
            Effect::Trace(trace) => {
                ctx.record(trace.name().as_bytes(), || TraceEvent::Role(from, &trace));
                count_role_trace(ctx, &trace);
                self.upgrader.on_trace(ctx, from, &trace);
                audits::on_trace(ctx, cluster, &mut self.bit_rot, from, &trace);
            }
        }
    }

    /// Does a storage task whose time has passed. A copy that it completes must equal the file that was once written.
    pub(crate) fn finish_task(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
        role_slot: usize,
        task: &StorageTask,
    ) {
        let replica = cluster.nodes[node].role_slots[role_slot].address;
        for (name, bytes) in cluster.nodes[node].disk.run_task(replica.group, task) {
            let Some(source) = cluster.nodes.index_of(name.source) else { continue };
            let Some(original) = cluster.nodes[source].disk.history().get(name.number) else { continue };
            if original.content().bytes != bytes {
                let text = format!("{} has accepted a damaged copy of {:016x}", role_name(replica), name.number);
                return ctx.fail("healing", ViolationClass::Safety, text);
            }
        }
        self.complete_io(ctx, cluster, node, role_slot, Input::TaskDone);
    }

    /// Starts a sync, if there is something to sync and none is in progress. Creating or deleting a replica goes first.
    pub(crate) fn sync(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
        if cluster.nodes[node].syncing {
            return;
        }
        match self
            .bit_rot
            .scrubbers
            .report_to_log(&mut cluster.nodes, node)
            .and_then(|()| self.maps.begin_reconcile(ctx, cluster, node))
        {
            Ok(true) => {}
            Ok(false) if cluster.nodes[node].unsynced_writes.is_empty() => return,
            Ok(false) => {
                let host = &mut cluster.nodes[node];
                host.syncs_started += 1;
                host.syncing_writes = std::mem::take(&mut host.unsynced_writes);
                match host.disk.start_sync(ctx.swarm.shape.snapshot_every) {
                    Ok(None) => {}
                    Ok(Some(group)) => cluster.nodes.request_snapshot(node, group),
                    Err(error) => return cluster.on_disk_failure(ctx, node, &error),
                }
            }
            Err(error) => return cluster.on_disk_failure(ctx, node, &error),
        }
        cluster.nodes[node].syncing = true;
        let options = &ctx.swarm.disk;
        let slowness = if !ctx.healed && permille(&mut ctx.rng, options.slow) { 100 } else { 1 };
        // A slow node's disk is slow, too. But a sync in progress at the healing must still end within the bound.
        let slowness = slowness.max(1 + cluster.nodes[node].step_duration / 20).min(100);
        let host = &cluster.nodes[node];
        let faults = host.slow_syncs.iter().filter(|fault| !ctx.healed && fault.until > ctx.now);
        let steady_time = faults.map(|fault| fault.time).fold(host.sync_time, u64::max);
        let at = ctx.now + 1 + steady_time + exponential(&mut ctx.rng, options.mean_sync * slowness);
        let boot = cluster.nodes[node].boot;
        ctx.schedule_at(at, Event::Synced { node, boot });
    }

    /// Completes a sync, notifies the roles whose records are now durable, and starts the next one.
    pub(crate) fn on_synced(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
        let action = maps::reconcile_point(&cluster.nodes, node);
        if cluster.crashes_at(ctx, node, TrapPoint::BeforeSync, action.map(TrapPoint::Before)) {
            return;
        }
        cluster.nodes[node].disk.finish_sync();
        if cluster.crashes_at(ctx, node, TrapPoint::AfterSync, action.map(TrapPoint::After)) {
            return;
        }

        maps::finish_reconcile(ctx, cluster, node);
        let host = &mut cluster.nodes[node];
        host.syncing = false;
        host.syncs_completed = host.syncs_started;
        let boot = host.boot;
        let id = host.id;
        let mut verdict = Ok(());
        for (role_slot, token) in std::mem::take(&mut host.syncing_writes) {
            let group = host.role_slots[role_slot].address.group;
            verdict = verdict.and_then(|()| ctx.checkers.check_each(|checker| checker.on_durable(id, group, token)));
            host.role_slots[role_slot].mailbox.push_back(Input::Persisted(token));
        }
        ctx.check(verdict);
        ctx.record(b"synced", || TraceEvent::Node(id, "synced", String::new()));
        serve_fetches(ctx, cluster, node);
        erasure::step_if_due(ctx, cluster, node);
        if cluster.nodes.is_current(node, boot) {
            self.sync(ctx, cluster, node);
        }
        self.run_node(ctx, cluster, node);
        if cluster.nodes.is_current(node, boot) && cluster.traps.is_due_at(node, TrapPoint::AfterPersisted) {
            cluster.fire_trap(ctx);
        }
    }

    /// Follows the steps of moves that a message within a node shows.
    fn observe_moves(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, message: &LocalMessage) {
        match message {
            LocalMessage::Propose(commands) => {
                for command in commands {
                    if let Command::Move(command) = command {
                        ctx.count(CoverageKind::MoveCommand, command.kind());
                    }
                }
            }
            LocalMessage::Events(events) => {
                for event in events {
                    match event {
                        TxnOutput::Move(MoveOutput::Changed(departure)) => {
                            ctx.count(CoverageKind::MovePhase, departure.phase.kind());
                            if departure.id.is_account_move() && matches!(departure.phase, DeparturePhase::Committed(_))
                            {
                                ctx.count(CoverageKind::Growth, "accounts moved");
                            }
                            self.shard_operator.race_with_client(ctx, departure);
                            self.member_operator.close_too_soon(ctx, cluster, departure.id.source);
                        }
                        TxnOutput::Move(MoveOutput::Progress(progress)) => {
                            ctx.count(CoverageKind::Copy, coverage::copy(progress.state))
                        }
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
}

/// The step that an effect belongs to, if nodes can crash or be paused before and after it.
fn fault_point(effect: &Effect) -> Option<FaultPoint> {
    let is_decide = |commands: &[Command]| {
        commands
            .iter()
            .flat_map(Command::steps)
            .any(|step| matches!(step, Command::Decide(_) | Command::BundleDecide(_)))
    };
    let is_decided = |events: &[TxnOutput]| {
        events.iter().any(|event| matches!(event, TxnOutput::Decided { .. } | TxnOutput::BundleDecided(_)))
    };
    match effect {
        Effect::Persist { .. } => Some(FaultPoint::Append),
        Effect::Reply { .. } => Some(FaultPoint::Send(FailpointStep::Answer)),
        Effect::Snapshot(_) => Some(FaultPoint::Snapshot),
        Effect::Send { message, .. } => match message {
            Message::Local(LocalMessage::Propose(commands)) if is_decide(commands) => Some(FaultPoint::Decide),
            Message::Local(LocalMessage::Events(events)) if is_decided(events) => Some(FaultPoint::Decided),
            message => move_step(message).map(FaultPoint::Move).or(message.failpoint_step().map(FaultPoint::Send)),
        },
        _ => None,
    }
}

/// The step of a move that a message belongs to, if any.
fn move_step(message: &Message) -> Option<MoveStep> {
    match message {
        Message::Local(LocalMessage::Propose(commands)) => commands.iter().find_map(|command| match command {
            Command::Move(MoveCommand::Drain(_)) => Some(MoveStep::Drain),
            Command::Move(MoveCommand::Commit(_)) => Some(MoveStep::Commit),
            Command::Move(MoveCommand::End(_)) => Some(MoveStep::Arrive),
            _ => None,
        }),
        Message::Txn(TxnMessage::Move(message)) => match message {
            MoveMessage::Piece(piece) => Some(if piece.seal.is_some() { MoveStep::Seal } else { MoveStep::Piece }),
            MoveMessage::Progress(progress) => {
                Some(if progress.state == CopyState::Complete { MoveStep::Complete } else { MoveStep::Progress })
            }
            MoveMessage::End(_) => Some(MoveStep::End),
            MoveMessage::Ended(_) => Some(MoveStep::Ended),
            MoveMessage::Offer(_) => None,
        },
        _ => None,
    }
}

/// Counts the batched steps of transactions in a message, for the coverage.
fn count_batched(ctx: &mut Context<'_>, message: &Message) {
    match message {
        Message::Local(LocalMessage::Propose(commands)) => {
            for batch in commands.iter().filter(|command| matches!(command, Command::StepBatch(_))) {
                for step in batch.steps() {
                    ctx.count(CoverageKind::Batched, step.kind());
                }
                if batch.grants().windows(2).any(|pair| pair[0].user() != pair[1].user()) {
                    ctx.count(CoverageKind::Batched, "several users");
                }
            }
        }
        Message::Txn(TxnMessage::StepBatchReply(reply)) => {
            for (attempts, name) in [(&reply.yes, "Vote"), (&reply.resolved, "Resolved"), (&reply.waiting, "waiting")] {
                for _ in attempts {
                    ctx.count(CoverageKind::Batched, name);
                }
            }
        }
        _ => {}
    }
}

/// Starts writing a snapshot, which takes a while, sometimes long.
fn start_snapshot(ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize, role_slot: usize, snapshot: Snapshot) {
    let from = cluster.nodes[node].role_slots[role_slot].address;
    let boot = cluster.nodes[node].boot;
    let slot = snapshot.slot();
    ctx.record(b"snapshot", || {
        TraceEvent::Node(from.node, "writes a snapshot", format!("of {} at slot {slot}", from.group))
    });
    let bytes = match cluster.nodes[node].disk.start_snapshot(from.group, snapshot) {
        Ok(Some(bytes)) => bytes,
        Ok(None) => return cluster.nodes[node].role_slots[role_slot].mailbox.push_back(Input::SnapshotAbandoned),
        Err(error) => return cluster.on_disk_failure(ctx, node, &error),
    };
    let longest = if !ctx.healed && ctx.rng.chance(30) { LONGEST_SNAPSHOT } else { LONGEST_SNAPSHOT / 50 };
    let at = ctx.now + cluster.nodes[node].sync_time + between(&mut ctx.rng, 1_000, longest);
    ctx.schedule_at(at, Event::Snapshotted { node, boot, role_slot, slot, bytes });
}

/// May deliver proposals to the leader a second time, which must be harmless because records are validated when they
/// are applied. A Begin is never duplicated: its coordinator proposes it once, and no copy may arrive after the attempt
/// was forgotten.
fn duplicate_proposals(
    ctx: &mut Context<'_>,
    node: usize,
    boot: u32,
    from: Address,
    to: Address,
    commands: &[Command],
) {
    if ctx.healed || !permille(&mut ctx.rng, ctx.swarm.duplicate_proposals) {
        return;
    }
    let may_repeat = |command: &Command| {
        matches!(command, Command::Prepare(_) | Command::Decide(_) | Command::Resolve(_) | Command::BundleDecide(_))
    };
    let commands = batch_steps(commands.iter().flat_map(Command::steps).filter(may_repeat), from.group);
    if commands.is_empty() {
        return;
    }
    ctx.count(CoverageKind::Wire, coverage::wire(Wire::Echoed));
    let at = ctx.now + 1 + exponential(&mut ctx.rng, ctx.swarm.mean_duplicate_delay);
    let input = Input::Message { from, message: Message::Local(LocalMessage::Propose(commands)) };
    ctx.schedule_at(at, Event::LocalInput { node, boot, to, input: Box::new(input) });
}

fn count_role_trace(ctx: &mut Context<'_>, trace: &Trace) {
    let (event, detail) = match trace {
        Trace::Timer(timer) => return ctx.count(CoverageKind::Timer, timer.name()),
        Trace::Event { event, detail, .. } => (event, detail),
    };
    ctx.count(CoverageKind::Event, event.name());
    if let role::Event::Inquiry | role::Event::Recovery = event {
        let row = detail.split(' ').next().unwrap_or_default();
        ctx.count(CoverageKind::Recovery, row);
    }
}

/// Serves the reads of roles whose entries are committed.
fn serve_fetches(ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
    let boot = cluster.nodes[node].boot;
    while let Some((_, wanted)) = {
        let host = &mut cluster.nodes[node];
        let ended = host.syncs_completed;
        host.fetches.pop_front_if(|(after, _)| *after <= ended)
    } {
        let host = &mut cluster.nodes[node];
        let PendingFetch { role_slot, from: start, until, bytes } = wanted;
        let group = host.role_slots[role_slot].address.group;
        let entries = match host.disk.read(group, start, until, bytes) {
            Ok(entries) => entries,
            Err(error) => return cluster.on_disk_failure(ctx, node, &error),
        };
        cluster.nodes[node].report_log_damage();
        let hosted = &mut cluster.nodes[node].role_slots[role_slot];
        let at = (ctx.now + between(&mut ctx.rng, 1, LONGEST_FETCH)).max(hosted.fetch_done_at);
        hosted.fetch_done_at = at;
        ctx.schedule_at(at, Event::Fetched { node, boot, role_slot, start, entries });
    }
}

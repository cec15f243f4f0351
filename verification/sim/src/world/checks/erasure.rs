//! Runs erasure on each node's log, and checks its deadline.
//!
//! After the cluster has recovered and passed all other checks, it stays idle until the deadline. Then no log may have
//! an entry from before, and no snapshot a change of a key or a stored reply from before. Every value that a client has
//! stored by then is in one of those entries.

use std::collections::BTreeSet;

use drachma_ledger::Ledger;
use drachma_ledger::wal::erasure::grace;
use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::command::Entry;
use drachma_protocol::time::{Date, Span};

use crate::checkers::{Checkers, ViolationClass};
use crate::clock::EPOCH;
use crate::coverage::CoverageKind;
use crate::disk::device::File;
use crate::disk::faults::FileFaults;
use crate::node::Node;
use crate::world::cluster::Cluster;
use crate::world::cluster::transport::FRAME_TIMEOUT;
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::runtime::Runtime;

/// The interval between two steps of erasure, in microseconds.
const STEP_EVERY: u64 = 50_000;
/// What a deadline of seconds cannot include, in microseconds: a leader's delay of up to a second, and the time of the
/// disks.
const SLACK: u64 = 3_000_000;
/// How long a node that can send but not receive may delay erasure, in microseconds. A replica keeps a snapshot for a
/// second after each of its first 16 offers, so that a peer can fetch it, and an entry may have to wait for two
/// snapshots.
const SNAPSHOT_HOLD: u64 = 2 * 16 * 1_000_000;
/// An entry is recognised by this many bytes, which have its log time and its date.
const MARKER_BYTES: usize = 16;

/// Checks that the nodes erase old data in time.
#[derive(Default)]
pub(crate) struct ErasureCheck {
    /// Set once the cluster has recovered, if the run has a deadline.
    pub(crate) deadline: Option<ErasureDeadline>,
}

pub(crate) struct ErasureDeadline {
    /// When the cluster had recovered, in microseconds.
    pub(crate) recovered_at: u64,
    /// How much longer a link may stay blocked, in microseconds.
    blocked_for: u64,
    /// The beginnings of the entries that were chosen by then.
    markers: BTreeSet<Vec<u8>>,
}

impl ErasureCheck {
    /// Checks the disks once the deadline has passed. Returns whether the check is complete.
    pub(crate) fn is_over(&self, ctx: &mut Context<'_>, cluster: &Cluster) -> bool {
        let Some(ErasureDeadline { recovered_at, blocked_for, markers }) = &self.deadline else { return true };
        let slack = SLACK + 2 * ctx.swarm.slowness.patience();
        let deadline = recovered_at + blocked_for + period(ctx).0 + grace(period(ctx)).0 + slack;
        if ctx.now < deadline {
            return false;
        }
        let nodes = || cluster.nodes.iter().filter(|node| must_erase(cluster, node));
        let is_due = |node: &&Node| ctx.now >= deadline + SNAPSHOT_HOLD || !may_be_held(cluster, node);
        let due_until = latest_date(*recovered_at);
        if let Some(text) = nodes().filter(is_due).find_map(|node| unerased_data(ctx, node, markers, due_until)) {
            ctx.fail("erasure", ViolationClass::Safety, text);
            return true;
        }
        nodes().all(|node| is_due(&node) || unerased_data(ctx, node, markers, due_until).is_none())
    }

    /// Returns false if there is no deadline: without the setting, or while a wrong clock has left dates in the future.
    pub(crate) fn begin_waiting(&mut self, ctx: &mut Context<'_>, cluster: &Cluster) -> bool {
        let is_set = |(_, ledger, _): (_, &Ledger, _)| ledger.view().capacity().retention().is_some();
        if ctx.swarm.shape.erasure == 0 || !ctx.verdict.has_passed() {
            return false;
        }
        let entries = || cluster.chosen.values().flatten();
        if entries().filter_map(|bytes| Entry::date(bytes)).max() > Some(latest_date(ctx.now))
            || !cluster.healthy_replicas().all(is_set)
        {
            ctx.count(CoverageKind::Growth, "erasure had no deadline");
            return false;
        }
        // A leader's first entry is dated in 1970 if the clocks have not agreed yet, and then stays until a later entry
        // is erased. It neither has a value nor drops one.
        let may_stay = |bytes: &[u8]| Entry::leader(bytes).is_some() && Entry::date(bytes) < Some(Date(EPOCH / 2));
        let due = entries().filter(|bytes| !may_stay(bytes));
        let markers = due.filter_map(|bytes| Some(bytes.get(..MARKER_BYTES)?.to_vec())).collect();
        ctx.count(CoverageKind::Growth, "erasure checked");
        // A frame whose length was damaged before the healing blocks its link until it times out. Meanwhile a leader
        // may not hear a full replica, and a witness must keep the entries that this replica might lack.
        let blocked_for = if cluster.transport.network.is_in_mid_frame() { FRAME_TIMEOUT } else { 0 };
        self.deadline = Some(ErasureDeadline { recovered_at: ctx.now, blocked_for, markers });
        // They have given their verdicts on a history that has ended.
        ctx.checkers = Checkers::none();
        true
    }
}

/// The latest date that sound clocks give an entry at this time, which is in microseconds.
fn latest_date(now: u64) -> Date {
    Date(EPOCH + now + SLACK / 10)
}

fn period(ctx: &Context<'_>) -> Span {
    Span(ctx.swarm.shape.erasure * 1_000_000)
}

/// Asks each log for a step.
pub(crate) fn on_turn(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime) {
    ctx.schedule_in(STEP_EVERY, Event::Erase);
    for node in 0..cluster.nodes.len() {
        cluster.nodes[node].is_erasure_due = true;
        if step_if_due(ctx, cluster, node) {
            runtime.run_node(ctx, cluster, node);
        }
    }
}

/// Takes a requested step if the log is between two commits, as the log's thread does. A slow disk may have no other
/// pause. Returns whether replicas were asked for snapshots.
pub(crate) fn step_if_due(ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) -> bool {
    let period = period(ctx);
    let host = &mut cluster.nodes[node];
    if !host.is_up() || host.paused || host.syncing || !std::mem::take(&mut host.is_erasure_due) {
        return false;
    }
    let now = Date(host.clocks.wall(ctx.now));
    match host.disk.with_store(|store| store.erase(now, period, false)) {
        Ok(groups) => {
            for group in &groups {
                cluster.nodes.request_snapshot(node, *group);
            }
            !groups.is_empty()
        }
        Err(refusal) => {
            cluster.on_disk_failure(ctx, node, &refusal);
            false
        }
    }
}

/// Whether a node shares a group with one that runs but has not healed, and so may ask for offers of a snapshot in
/// vain.
fn may_be_held(cluster: &Cluster, node: &Node) -> bool {
    let unhealed = cluster.nodes.iter().filter(|other| other.is_up() && !cluster.healthy.contains(&other.id));
    unhealed.flat_map(|other| other.disk.hosted().keys()).any(|group| node.disk.hosted().contains_key(group))
}

/// Whether a node must meet the deadline: its disk is sound, it votes in all its groups, and as a witness it waits for
/// no full replica.
fn must_erase(cluster: &Cluster, node: &Node) -> bool {
    let applies = |id: NodeId, group: GroupId| {
        cluster.admits(group, id) && cluster.healthy_replicas().any(|(other, _, of)| (other.id, of) == (id, group))
    };
    let is_served = |group: GroupId, is_witness: bool| {
        let voters = cluster.memberships.voters(group);
        let mut others = voters.iter().filter(|other| **other != node.id);
        cluster.memberships.get(group).is_some_and(|membership| !membership.is_closed)
            && if is_witness {
                cluster.admits(group, node.id) && others.all(|other| applies(*other, group))
            } else {
                applies(node.id, group)
            }
    };
    let is_sound = !node.damaged && !node.has_latent_damage && node.disk_faults().is_empty();
    let is_running = node.is_up() && cluster.healthy.contains(&node.id);
    is_running && is_sound && node.disk.hosted().iter().all(|(group, id)| is_served(*group, id.is_witness()))
}

/// Describes the first thing on a node's disk that should be gone.
fn unerased_data(ctx: &Context<'_>, node: &Node, markers: &BTreeSet<Vec<u8>>, due_until: Date) -> Option<String> {
    let device = node.disk.device();
    let shape = &ctx.swarm.shape;
    device.files().into_iter().find_map(|(file, _)| {
        let what = match file {
            // The simulated device keeps the bytes of a file that it has lost. On a real one, nothing would be left to
            // erase.
            _ if device.faults_of(file).is_some_and(FileFaults::is_missing) => return None,
            File::Segment(_) => {
                let mut windows = device.bytes(file).windows(MARKER_BYTES);
                windows.any(|window| window[0] != 0 && markers.contains(window)).then_some("an old entry")?
            }
            File::Snapshot(group, slot) | File::Mirror(group, slot) => {
                let ledger = node.disk.peek(slot, &shape.genesis(group), shape.parts)?;
                // The network can delay a request until after the recovery. What it writes has a later deadline. This
                // hides nothing from before, because the date is that of the oldest data.
                let oldest = ledger.view().retained_since();
                if oldest.is_some_and(|(date, _)| date > due_until) {
                    return None;
                }
                let shards = (0..shape.map.layout.shards() as u16).map(ShardId);
                let mut queues = shards.filter_map(|shard| ledger.timeline().key_queues(shard)).flatten();
                let has_change = queues.any(|queue| !queue.numbers().is_empty());
                has_change.then_some("a change of a key").or(oldest.map(|(_, cause)| cause))?
            }
            _ => return None,
        };
        Some(format!("after the deadline, {file:?} of {} still has {what}", node.id))
    })
}

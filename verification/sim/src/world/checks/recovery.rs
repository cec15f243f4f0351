//! Decides whether the healed cluster has finished all its work in time, and then runs the final checks.

use std::collections::BTreeMap;

use drachma_ledger::Ledger;
use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::model::Key;
use drachma_protocol::time::{Date, Span, Time};
use drachma_workload::spec::{FinalReads, WorkloadSpec};

use super::{all_keys, replica_view};
use crate::checkers::{FinalState, LeaderDate, ReplicaView, cut};
use crate::client::key_ranges::KeyRanges;
use crate::client::revisions;
use crate::clock::EPOCH;
use crate::coverage::CoverageKind;
use crate::ending::{NotJudged, RunVerdict};
use crate::node::RoleSlot;
use crate::world::clients::Clients;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::Membership;
use crate::world::cluster::shards::ShardTracker;
use crate::world::context::Context;
use crate::world::faults::bit_rot::repair_checks;
use crate::world::faults::links::BrokenLink;
use crate::world::operators::disks;
use crate::world::runtime::{Runtime, access, maps};

/// Time after the healing by which every leader knows the date, in microseconds.
const CLOCKS_SETTLE: u64 = 3_000_000;

const YEAR: Span = Span::from_millis(365 * 86_400_000);

/// Decides how long the cluster may take to recover.
#[derive(Default)]
pub(crate) struct Watchdog {
    progress: Progress,
    /// A cluster that does not recover leaves the run without a verdict, instead of failing it.
    pub(crate) is_recovery_optional: bool,
}

/// The work that was still unfinished at the last check after the healing.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    /// The number of requests with a response, of rows in the backup, and of the bookkeeper's steps.
    answered: usize,
    /// The number of entries that replicas have to catch up on.
    missing: u64,
    /// When either last got better.
    at: u64,
}

impl Watchdog {
    /// Whether everything has recovered, or has failed to in time. The run has its verdict then.
    pub(crate) fn is_over(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        runtime: &Runtime,
        clients: &Clients,
        broken_link: &mut BrokenLink,
    ) -> bool {
        let stuck = broken_link
            .pending_work_or_heal(ctx, cluster, &runtime.upgrader, &runtime.bit_rot, clients)
            .or_else(|| pending_work(ctx, cluster, runtime, clients));
        if stuck.is_some() && self.has_time_left(ctx, cluster, clients) {
            return false;
        }
        for node in 0..cluster.nodes.len() {
            cluster.nodes.count_transitions(ctx, node, None);
        }
        match final_verdict(ctx, cluster, runtime, self, stuck.as_deref()) {
            RunVerdict::Failed(violation) => ctx.check(Err(violation)),
            ending => ctx.verdict = ending,
        }
        true
    }

    /// Whether there is time left. The remaining work is finite but may be long and sequential, so the bound is
    /// extended as long as something gets its first response, or a replica catches up, within each extension.
    fn has_time_left(&mut self, ctx: &Context<'_>, cluster: &Cluster, clients: &Clients) -> bool {
        let bound = ctx.swarm.recovery_bound();
        if ctx.now < ctx.heals_at() + ctx.grace + bound {
            return true;
        }
        if ctx.swarm.liveness.is_some() {
            return false;
        }
        let Progress { answered, missing, at } = self.progress;
        let history = &ctx.history;
        let transfers = history.transfers.values().filter(|record| !record.answers.is_empty()).count();
        let transactions = history.transactions.values().chain(history.pending_accounts.values());
        let transactions = transactions.filter(|record| !record.answers.is_empty()).count();
        let read = clients.follower.rows + clients.bookkeeper.steps;
        let now_answered = transfers + transactions + clients.shop.answers() + read;
        let now_missing = total_lag(cluster);
        if now_answered > answered || now_missing < missing {
            self.progress = Progress { answered: now_answered, missing: now_missing, at: ctx.now };
            return true;
        }
        ctx.now < at + bound
    }
}

fn leader_dates(ctx: &Context<'_>, cluster: &Cluster) -> Vec<LeaderDate> {
    let now = Date(EPOCH + ctx.now);
    let healthy = cluster.nodes.iter().filter(|node| cluster.healthy.contains(&node.id));
    let leaders =
        healthy.flat_map(|node| node.role_slots.iter().map(move |role_slot| (node.clock(ctx.now), role_slot)));
    let date = |(clock, role_slot): (Time, &RoleSlot)| {
        Some(LeaderDate { group: role_slot.address.group, date: role_slot.role.date(clock)?, now })
    };
    leaders.filter_map(date).collect()
}

/// The first key of each part used by the clients, with its owner.
fn key_ranges(ctx: &Context<'_>, shards: &ShardTracker) -> Vec<(GroupId, Key)> {
    let map = &shards.map;
    match ctx.swarm.clients.play.as_ref().map(WorkloadSpec::final_reads) {
        Some(FinalReads::Keys(keys) | FinalReads::Parts(keys)) => {
            keys.into_iter().map(|key| (map.owner_of_key(&key), key)).collect()
        }
        Some(FinalReads::Accounts(_)) => Vec::new(),
        None => {
            let parts = KeyRanges::of(&ctx.swarm.shape).parts.into_iter();
            parts.filter_map(|(_, part)| Key::new(part)).map(|key| (map.owner_of_key(&key), key)).collect()
        }
    }
}

/// The number of entries that healthy replicas have not applied, but another one of their group has.
fn total_lag(cluster: &Cluster) -> u64 {
    let applied: Vec<(GroupId, Slot)> =
        cluster.healthy_replicas().map(|(_, ledger, group)| (group, ledger.applied())).collect();
    let behind = |(group, own): &(GroupId, Slot)| {
        let others = applied.iter().filter(|(other, _)| other == group).map(|(_, applied)| *applied);
        others.max().map_or(0, |first| first.distance_from(*own) as u64)
    };
    applied.iter().map(behind).sum()
}

/// The first thing among the healed nodes and the clients that has not recovered yet.
pub(crate) fn pending_work(
    ctx: &Context<'_>,
    cluster: &Cluster,
    runtime: &Runtime,
    clients: &Clients,
) -> Option<String> {
    // Everything else may wait for a repair.
    if let Some(waiting) =
        repair_checks::pending_work(ctx, cluster, &runtime.bit_rot).or_else(|| clients.pending_work())
    {
        return Some(waiting);
    }
    if let Some(down) = cluster.nodes.iter().find(|node| cluster.healthy.contains(&node.id) && !node.is_up()) {
        return Some(format!("{} has not come back", down.id));
    }
    if let Some((node, group)) = disks::unnoticed_rollback(cluster) {
        return Some(format!("{node} runs on an old copy of its disk, and {group} has not noticed"));
    }
    if let Some(unsettled) = runtime.member_operator.pending_work(cluster).filter(|_| ctx.swarm.clients.members_change)
    {
        return Some(unsettled);
    }
    if let Some(unfinished) = runtime.upgrader.pending_work(cluster) {
        return Some(unfinished);
    }
    if let Some(unknown) = maps::unknown_owner(cluster)
        .or_else(|| runtime.placer_monitor.pending_work(ctx, cluster))
        .or_else(|| access::pending_work(cluster, &runtime.maps, &runtime.placer_monitor))
    {
        return Some(unknown);
    }
    let restore = clients.restorer.as_ref().and_then(|restorer| restorer.pending_work());
    if let Some(unfinished) =
        restore.or_else(|| clients.follower.pending_work(ctx, cluster)).or_else(|| clients.bookkeeper.pending_work(ctx))
    {
        return Some(unfinished);
    }
    if ctx.now < ctx.heals_at() + CLOCKS_SETTLE + ctx.swarm.slowness.patience() {
        return Some("the clocks were set right just now".to_owned());
    }
    let mut lengths: BTreeMap<GroupId, Slot> = BTreeMap::new();
    for (node, ledger, group) in cluster.healthy_replicas() {
        if let Some(unfinished) = unfinished(group, node.id, ledger) {
            return Some(unfinished);
        }
        let applied = ledger.applied();
        let length = *lengths.entry(group).or_insert(applied);
        if length != applied {
            return Some(format!("{group} on {} has applied {applied}, another replica {length}", node.id));
        }
    }
    None
}

/// Runs the final checks. `stuck` describes what has not recovered in time, if anything.
fn final_verdict(
    ctx: &mut Context<'_>,
    cluster: &Cluster,
    runtime: &Runtime,
    watchdog: &Watchdog,
    stuck: Option<&str>,
) -> RunVerdict {
    if ctx.verdict.has_failed() {
        return ctx.verdict.clone();
    }
    // A group that need not recover often does all the same. An idle one is at rest even without a quorum, and its
    // replicas may then lack what it has acknowledged, so it must also have a leader.
    let dates = leader_dates(ctx, cluster);
    let has_leader = |group: &Membership| dates.iter().any(|led| led.group == group.id());
    let has_recovered = stuck.is_none() && cluster.memberships.open_groups().all(has_leader);
    if cluster.is_unrecoverable && !has_recovered {
        return RunVerdict::NotJudged(NotJudged::TooManyDisksLost);
    }
    if stuck.is_some() && watchdog.is_recovery_optional {
        return RunVerdict::NotJudged(NotJudged::NotRecovered);
    }
    // The checkers read all rows, so none may have a hole.
    if let Err(violation) = repair_checks::at_end(ctx, cluster, &runtime.bit_rot, stuck) {
        return RunVerdict::Failed(violation);
    }
    for name in revisions::coverage(&ctx.history) {
        ctx.count(CoverageKind::Key, name);
    }
    let parts = key_ranges(ctx, &cluster.shards);
    let mut groups: BTreeMap<GroupId, Vec<ReplicaView>> = BTreeMap::new();
    for (node, ledger, group) in cluster.healthy_replicas() {
        groups.entry(group).or_default().push(replica_view(node.id, ledger, all_keys(ledger, group, &parts)));
    }
    let mut end = FinalState::new(&ctx.swarm.shape, &ctx.history, &groups, stuck);
    end.map = &cluster.shards.map;
    end.local_transfers = Some(&cluster.shards.single_group_transfers);
    end.dates = dates;
    end.account_shards = runtime.shard_operator.mover.accounts.named.clone();
    end.facts = cluster.memberships.open_groups().map(Membership::fact).collect();
    RunVerdict::from_final_checks(&mut ctx.checkers, &end)
}

/// Describes the work that a replica's group has not finished.
pub(crate) fn unfinished(group: GroupId, node: NodeId, ledger: &Ledger) -> Option<String> {
    if ledger.is_busy() {
        return Some(format!("{group} on {node} is in the midst of an entry"));
    }
    let totals = ledger.view().totals();
    if totals.in_doubt + totals.coordinated + totals.waiting > 0 {
        return Some(format!("{group} on {node} is not at rest: {totals:?}"));
    }
    let departures = ledger.view().departures();
    let arrivals = ledger.view().arrivals();
    if !departures.is_empty() || !arrivals.is_empty() {
        return Some(format!("{group} on {node} still has moves: {departures:?} {arrivals:?}"));
    }
    // Holds and keys expire within seconds, or after at least a decade. This check finds the planted bug
    // `expiry-not-told`.
    let is_near = |due: Date| due.since(ledger.date()) < YEAR;
    if ledger.view().next_expiry().is_some() || ledger.view().next_due().is_some_and(is_near) {
        return Some(format!("{group} on {node} holds what is to expire"));
    }
    // The group's own index of expiries may be what is wrong.
    let (key, entry) = cut::keys(ledger).into_iter().find(|(_, entry)| entry.expires_at.is_some_and(is_near))?;
    Some(format!("{group} on {node} has not deleted {key:?}, which is {entry:?}"))
}

//! Damages any disk at any time, as long as each *unit* (a page of rows, a log entry or a snapshot) keeps a good copy.
//!
//! Each round draws a group and a kind of file, and damages one of the group's nodes or all of them. They may be
//! running or stopped, and may restart before they have noticed.
//!
//! - [`targets`] finds the bytes, and works out what is lost with them.
//! - [`budget`] rejects a fault that would leave no good copy.
//! - [`repair_checks`] demands that all other faults are found and repaired, and [`audits`] verifies the repairs.
//! - [`destroy`] exceeds the budget on purpose.
//! - [`last_copy`] leaves only a copy that the budget does not count, but from which the group must still recover.

pub(crate) mod audits;
pub(crate) mod budget;
mod destroy;
mod last_copy;
pub(crate) mod removals;
pub(crate) mod repair_checks;
pub(crate) mod scrubbers;
mod targets;

use std::collections::BTreeMap;

use drachma_ledger::wal::store::WalStore;
use drachma_protocol::ids::GroupId;
use drachma_protocol::rng::Rng;

use crate::coverage::CoverageKind;
use crate::disk::faults::{DiskFault, FaultEffect, VoteRisk};
use crate::disk::{Crash, Disk, DiskError};
use crate::draw::{exponential, pick, shuffle};
use crate::faults::{DamageKind, DamageSite};
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::{Membership, Memberships};
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::runtime::Runtime;
use audits::PendingAudits;
use destroy::DestroyedUnit;
use scrubbers::Scrubbers;
use targets::{Target, TargetBias};

/// Interval of the checks, in microseconds.
const INSPECT_EVERY: u64 = 250_000;
/// How many targets are tried on a node until one is within the budget.
const TRIES: usize = 4;

/// Damages files, and tracks whether the nodes find and repair the damage.
pub(crate) struct BitRot {
    rng: Rng,
    /// The number of disk faults so far.
    fault_count: u64,
    /// From when a unit is to be destroyed.
    destroys_at: Option<u64>,
    destroyed: Option<DestroyedUnit>,
    /// For each disk fault that its running node has not read, by id: the node's boot, and how long the node has run
    /// with the fault, in microseconds.
    unread: BTreeMap<u64, (u32, u64)>,
    /// Whether a majority of some group has been damaged at one time.
    has_hit_majority: bool,
    audits: PendingAudits,
    pub(crate) scrubbers: Scrubbers,
}

impl BitRot {
    pub(crate) fn new(rng: Rng) -> BitRot {
        BitRot {
            rng,
            fault_count: 0,
            destroys_at: None,
            destroyed: None,
            unread: BTreeMap::new(),
            has_hit_majority: false,
            audits: PendingAudits::new(),
            scrubbers: Scrubbers::default(),
        }
    }

    /// Whether some unit has no good copy.
    pub(crate) fn has_destroyed(&self) -> bool {
        self.destroyed.is_some()
    }

    /// Whether an entry or all snapshots of a group are destroyed. It reports that only when its read-only members have
    /// responded, too, because each may have the last copy. For rows, `destroy` checks the report of a group that still
    /// waits for one.
    pub(crate) fn needs_read_only(&self, group: GroupId) -> bool {
        self.destroyed.as_ref().is_some_and(|unit| unit.group == group && unit.site != DamageSite::Rows)
    }

    /// Schedules the first round of damage, the scrubbers and the checks.
    pub(crate) fn begin(&mut self, ctx: &mut Context<'_>) {
        let swarm = ctx.swarm;
        let now = ctx.now;
        let Some(gap) = swarm.bit_rot.gap else { return };
        let first = exponential(&mut self.rng, gap);
        let at = swarm.safety / 2 + self.rng.below(swarm.safety / 3 + 1);
        self.destroys_at = swarm.bit_rot.destroys.then_some(now + at);
        ctx.schedule_in(first, Event::BitRot);
        ctx.schedule_in(scrubbers::TURN_EVERY, Event::Scrub);
        ctx.schedule_in(INSPECT_EVERY, Event::InspectDisks);
    }

    /// Damages the files of a random group, on one of its nodes or on all.
    pub(crate) fn damage_group(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let options = &ctx.swarm.bit_rot;
        let Some(gap) = options.gap.filter(|_| !ctx.healed) else { return };
        let rng = &mut self.rng.fork();
        ctx.schedule_in(1 + exponential(rng, gap), Event::BitRot);
        targets::register_new_files(&mut cluster.nodes, self);
        let group = draw_group(&cluster.memberships, rng);
        // The history and the log have most of the bytes, and most of the code.
        let weight = |site: &DamageSite| if matches!(site, DamageSite::Rows | DamageSite::Log) { 3 } else { 1 };
        let sites: Vec<_> = options.sites.iter().flat_map(|site| vec![*site; weight(site)]).collect();
        let site = pick(rng, &sites);
        let kinds: Vec<_> = options.kinds.iter().copied().collect();
        let mut nodes = hosts(&cluster.nodes, group);
        shuffle(rng, &mut nodes);
        if rng.chance(30) {
            let is_witness =
                |node: &usize| cluster.nodes[*node].disk.incarnation(group).is_some_and(|replica| replica.is_witness());
            nodes.sort_by_key(|node| !is_witness(node));
            nodes.truncate(1);
        }

        // The chances, in percent, that a node restarts just before and just after the damage.
        let (stops_before, stops_after) = pick(rng, &[(0, 0), (0, 0), (0, 0), (30, 0), (0, 30), (50, 50)]);
        let mut bias = TargetBias::draw(rng);
        for node in nodes {
            maybe_crash(ctx, cluster, node, stops_before, rng);
            let site = if rng.chance(80) { site } else { pick(rng, &sites) };
            if self.damage_file(ctx, cluster, (node, group), (site, pick(rng, &kinds)), &mut bias, rng) {
                maybe_crash(ctx, cluster, node, stops_after, rng);
            }
        }
        self.count_majority(ctx, cluster);
    }

    /// Damages a random file of a node within the budget, on behalf of `damage::inject`. Returns whether it did.
    pub(crate) fn damage_node(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
        kind: DamageKind,
    ) -> bool {
        let options = &ctx.swarm.bit_rot;
        let rng = &mut self.rng.fork();
        let groups: Vec<_> = cluster.nodes[node].disk.hosted().keys().copied().collect();
        if groups.is_empty() || !options.kinds.contains(&kind) {
            return false;
        }
        let group = pick(rng, &groups);
        let site = pick(rng, &options.sites.iter().copied().collect::<Vec<_>>());
        self.damage_file(ctx, cluster, (node, group), (site, kind), &mut TargetBias::Anywhere, rng)
    }

    /// Damages a file of a group on a node. Returns false if the budget allows none of those tried.
    fn damage_file(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        (node, group): (usize, GroupId),
        (site, kind): (DamageSite, DamageKind),
        bias: &mut TargetBias,
        rng: &mut Rng,
    ) -> bool {
        let host = &cluster.nodes[node];
        let mut targets = if host.damaged || host.lost { Vec::new() } else { targets::at_site(host, group, site) };
        bias.order(&mut targets, rng);
        for target in targets.iter().take(TRIES) {
            let Some(effect) = target.draw_change(&cluster.nodes[node], kind, &targets, rng) else { continue };
            let fault = self.add_fault(&mut cluster.nodes, node, target, effect);
            if !budget::allows(ctx, cluster, node, &fault) {
                cluster.nodes[node].disk.remove_fault(fault.id);
                continue;
            }
            cluster.nodes[node].is_at_risk |= fault.risk == VoteRisk::Loss;
            *bias = bias.after(target);
            let (_, site_name) = DamageSite::ALL[site as usize];
            let (_, kind_name) = DamageKind::ALL[kind as usize];
            ctx.count(CoverageKind::BitRot, site_name);
            ctx.count(CoverageKind::BitRot, kind_name);
            ctx.count(
                CoverageKind::BitRot,
                if cluster.nodes[node].is_up() { "while it runs" } else { "while it is stopped" },
            );
            trace_fault(ctx, &cluster.nodes, node, target, &fault);
            return true;
        }
        false
    }

    /// Adds a disk fault, whatever the budget says.
    fn add_fault(&mut self, nodes: &mut Nodes, node: usize, target: &Target, effect: FaultEffect) -> DiskFault {
        let host = &mut nodes[node];
        self.fault_count += 1;
        let (loss, risk) = target.possible_loss(host, &effect);
        let fault = DiskFault { id: self.fault_count, effect, loss, risk, is_read: false };
        host.disk.inject_fault(target.location, fault.clone());
        fault
    }

    /// Counts the run once, if a majority of some group's voters has disk faults at this moment.
    fn count_majority(&mut self, ctx: &mut Context<'_>, cluster: &Cluster) {
        let is_hit = |group: &Membership| {
            let voters = group.voters();
            let nodes = cluster.nodes.iter();
            2 * nodes.filter(|node| voters.contains(&node.id) && !node.disk_faults().is_empty()).count() > voters.len()
        };
        if !self.has_hit_majority && cluster.memberships.open_groups().any(is_hit) {
            self.has_hit_majority = true;
            ctx.count(CoverageKind::BitRot, "seeds with a damaged majority");
        }
    }
}

/// Checks the repairs, and advances the scenarios that destroy copies.
pub(crate) fn inspect(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime) {
    if ctx.is_state_corrupted {
        return;
    }
    ctx.schedule_in(INSPECT_EVERY, Event::InspectDisks);
    // Commits write most summaries. An idle log gets its last one here.
    for node in 0..cluster.nodes.len() {
        if runtime.bit_rot.rng.chance(30) {
            between_commits(ctx, cluster, node, |disk| disk.with_store(WalStore::write_summary));
        }
    }
    targets::register_new_files(&mut cluster.nodes, &mut runtime.bit_rot);
    destroy::on_turn(ctx, cluster, &mut runtime.bit_rot);
    last_copy::on_turn(ctx, cluster, &mut runtime.bit_rot);
    repair_checks::on_turn(ctx, cluster, runtime, INSPECT_EVERY);
}

/// Draws the group to damage, preferring data groups and groups whose members are changing.
fn draw_group(memberships: &Memberships, rng: &mut Rng) -> GroupId {
    let mut groups: Vec<_> = memberships.open_groups().collect();
    shuffle(rng, &mut groups);
    if rng.chance(80) {
        groups.sort_by_key(|group| !group.initial.is_data());
    }
    let changing = groups.iter().find(|group| !group.is_steady()).filter(|_| rng.chance(50));
    changing.unwrap_or(&groups[0]).id()
}

fn hosts(nodes: &Nodes, group: GroupId) -> Vec<usize> {
    (0..nodes.len()).filter(|node| nodes[*node].disk.incarnation(group).is_some()).collect()
}

/// Stops a node for a moment in this many percent of the calls, so that its start meets the damage.
fn maybe_crash(ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize, percent: u64, rng: &mut Rng) {
    if rng.chance(percent) {
        if rng.chance(30) {
            between_commits(ctx, cluster, node, Disk::stop);
        }
        let crash = pick(rng, &[Crash::Kill, Crash::PowerLoss { torn: 0 }]);
        // A replica that lags may get rows that its peer has garbage-collected meanwhile.
        let mean = pick(rng, &[50_000, 50_000, 1_000_000]);
        cluster.crash(ctx, node, crash, 1 + exponential(rng, mean));
    }
}

/// Calls the disk of a running node, unless it is busy with its log.
fn between_commits(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    node: usize,
    call: impl FnOnce(&mut Disk) -> Result<(), DiskError>,
) {
    let host = &mut cluster.nodes[node];
    let is_idle = host.is_up() && !host.paused && !host.syncing;
    if is_idle && let Err(error) = call(&mut host.disk) {
        cluster.on_disk_failure(ctx, node, &error);
    }
}

fn trace_fault(ctx: &mut Context<'_>, nodes: &Nodes, node: usize, target: &Target, fault: &DiskFault) {
    let id = nodes[node].id;
    ctx.record(b"wound", || TraceEvent::Node(id, "gets a disk fault", format!("{}: {fault}", target.location)));
}

//! Pretends that disks are lost, and recovers from the others with the real [`Collector`] and [`Merge`].
//! [`recovery`](crate::checkers::cut::recovery) checks the result.
//!
//! A disaster only reads: it has its own random stream, and the run continues as if nothing had happened. A replica
//! survives with what its disk has called durable. Up to two groups keep only a minority, or nothing; each of the
//! others keeps a random majority. Half of the drills are followed by one on [`old_copies`] of the disks.

mod old_copies;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use bytes::Bytes;
use drachma_ledger::backup::chain::{BackupHeader, BackupPart};
use drachma_ledger::lsm::{MemoryDevice, catch_holes};
use drachma_ledger::recover::{
    ApplyStep, BackupCollector, Collector, KnownLogMarks, Merge, MergeOutput, RecoveryFinding, RecoveryPlan,
    ReplicaLog, ResendDates, Salvage, SalvageBlock, SalvagedState,
};
use drachma_ledger::{Genesis, Ledger};
use drachma_protocol::ids::{ClusterId, GroupId, NodeId, Slot};
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::message::command::Entry;
use drachma_protocol::rng::Rng;
use drachma_protocol::wire::codec::{from_slice, to_vec};

use crate::backup;
use crate::checkers::ViolationClass;
use crate::checkers::cut::recovery::{Disaster, PanickingEntry, UsedReplica};
use crate::coverage::CoverageKind;
use crate::draw::{exponential, pick, shuffle};
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::Membership;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::events::Event;
use old_copies::DiskCopies;

/// The interval between searches for replicas whose accepted entries were superseded, in microseconds.
const POLL_EVERY: u64 = 250_000;
/// How often a disaster is put off until groups have something in doubt.
const TRIES: u32 = 400;

type Failure = Box<dyn Error>;

/// Schedules the pretended disasters of a run.
pub(crate) struct DisasterDrills {
    rng: Rng,
    /// The number of drills still to come.
    left: u64,
    /// When the next drill is due.
    due: Option<u64>,
    /// How often the drill that is due has been put off.
    tries: u32,
    /// Earlier states of replicas that had accepted entries in whose slots others were chosen.
    deposed: BTreeMap<(GroupId, Slot), Survivor>,
    copies: DiskCopies,
    /// The backup that the last recovery has made.
    result: Option<(BackupHeader, Vec<BackupPart>)>,
}

/// A replica as it is on a disk, or once was.
#[derive(Clone)]
struct Survivor {
    group: GroupId,
    node: NodeId,
    node_index: usize,
    recovered: RecoveredLog,
    /// All its entries, from slot 0 on; none for a witness.
    log: Vec<Bytes>,
}

/// The replicas that survive a disaster.
#[derive(Default)]
struct Survivors {
    survivors: Vec<Survivor>,
    /// The groups whose survivor is an earlier state.
    outdated: Vec<GroupId>,
    /// The groups that are healthy beyond doubt: a majority of full voters survives, and no change of members is under
    /// way.
    sound: Vec<GroupId>,
    /// The state of one survivor before an entry that is said to panic, and the step that does.
    poisoned: Option<(Ledger, ApplyStep, PanickingEntry)>,
}

/// The salvages of the survivors and perhaps the backup, each with its encoded blocks.
#[derive(Default)]
struct Collected {
    salvages: Vec<Salvage>,
    blocks: Vec<Vec<Vec<u8>>>,
}

struct Merged {
    parts: Vec<BackupPart>,
    findings: Vec<RecoveryFinding>,
    resend: ResendDates,
}

impl Collected {
    fn run(&self, merge: Merge<'_>) -> Result<Merged, Failure> {
        let mut parts = Vec::new();
        let mut findings = Vec::new();
        let read = |salvage: usize, block: u64| -> Result<SalvageBlock, Failure> {
            Ok(from_slice(&self.blocks[salvage][block as usize])?)
        };
        let resend = merge.run(read, |merged| {
            match merged {
                MergeOutput::Part(part) => parts.push(part),
                MergeOutput::Finding(finding) => findings.push(finding),
            }
            Ok(())
        })?;
        Ok(Merged { parts, findings, resend })
    }
}

impl DisasterDrills {
    pub(crate) fn new(count: u64, rng: Rng) -> DisasterDrills {
        DisasterDrills {
            rng,
            left: count,
            due: None,
            tries: 0,
            deposed: BTreeMap::new(),
            copies: DiskCopies::default(),
            result: None,
        }
    }

    /// The result of the last recovery, in a few runs: a second world costs more than all recoveries.
    pub(crate) fn to_restore(&self) -> Option<(BackupHeader, Vec<BackupPart>)> {
        self.result.as_ref().filter(|_| self.rng.clone().chance(30)).cloned()
    }

    /// Runs a drill if one is due, preferably while transactions across groups are in doubt.
    pub(crate) fn on_turn(&mut self, ctx: &mut Context<'_>, cluster: &Cluster) {
        if ctx.healed {
            return;
        }
        self.remember_deposed(cluster);
        let now = ctx.now;
        self.copies.take_if_due(now, cluster);
        let swarm = ctx.swarm;
        let is_due = self.due.is_some_and(|due| due <= now);
        let aims_at_bundles = self.left % 2 == 1;
        let is_in_doubt =
            is_due && (has_votes_in_doubt(ctx, cluster) || (aims_at_bundles && has_unfinished_commit(cluster)));
        let has_begun = swarm.shape.groups.iter().all(|(group, _)| !chosen(cluster, *group).is_empty());
        let time_left = ctx.heals_at().saturating_sub(now);
        let mut rng = self.rng.fork();
        let left = self.left;
        self.due.get_or_insert(now + rng.below(1 + 2 * time_left / (left + 1)));
        self.tries += u32::from(is_due);
        let mut pause = POLL_EVERY;
        if is_due && has_begun && (is_in_doubt || self.tries >= TRIES) {
            self.left = left - 1;
            self.due = None;
            self.tries = 0;
            if let Err(error) = self.run_drill(ctx, cluster, &mut rng) {
                ctx.fail("cut", ViolationClass::Safety, format!("a recovery at {now} us: {error}"));
            } else if rng.chance(50)
                && let Err(error) = self.copies.run_drill(ctx, cluster, &mut rng)
            {
                ctx.fail("cut", ViolationClass::Safety, format!("a recovery from old copies at {now} us: {error}"));
            }
        } else if is_due && has_begun {
            pause = 1 + exponential(&mut rng, 2 * (swarm.network.mean_delay + swarm.disk.mean_sync));
        }
        if self.left > 0 {
            ctx.schedule_in(pause, Event::Disaster);
        }
    }

    fn remember_deposed(&mut self, cluster: &Cluster) {
        let mut found = Vec::new();
        for (index, node) in cluster.nodes.iter().enumerate() {
            for group in node.disk.hosted().keys().copied() {
                let Some(RecoveredLog { chosen: slot, tail, .. }) = node.disk.acknowledged(group) else { continue };
                let truth = chosen(cluster, group).get(slot.0 as usize..).unwrap_or_default();
                let is_new = !self.deposed.contains_key(&(group, *slot));
                if is_new && tail.iter().zip(truth).any(|(own, other)| own != other) {
                    found.extend(survivor(&cluster.nodes, index, group).filter(|survivor| !survivor.log.is_empty()));
                }
            }
        }
        self.deposed.extend(found.into_iter().map(|survivor| ((survivor.group, survivor.recovered.chosen), survivor)));
    }

    /// Draws the survivors, recovers from them, and shows the result to the checkers.
    fn run_drill(&mut self, ctx: &mut Context<'_>, cluster: &Cluster, rng: &mut Rng) -> Result<(), Failure> {
        let surviving = Survivors::draw(ctx, cluster, self, rng);
        let has_backup = !ctx.history.backup.is_empty() && rng.chance(50);
        let collected = surviving.collect_all(ctx, &cluster.nodes, has_backup)?;
        let Collected { salvages, blocks } = &collected;
        if salvages.iter().all(|salvage| salvage.contents.is_none()) {
            return Ok(());
        }

        // Merge them into a new backup.
        let merge = Merge::new(salvages, &[])?;
        let plan = merge.plan().clone();
        let origin = merge.origin();
        let Some(used) = surviving.used_replicas(cluster, &plan)? else { return Ok(()) };
        let Merged { parts, findings, resend } =
            collected.run(merge).map_err(|error| format!("{error}; the plan is {plan:?}"))?;

        // The checkers also need the rows of the survivors that the plan has used.
        let mut traces = Vec::new();
        for (survivor, blocks) in surviving.survivors.iter().zip(blocks) {
            let is_used =
                plan.groups.iter().any(|own| own.group == survivor.group && own.chosen == Some(survivor.node));
            for block in blocks.iter().filter(|_| is_used) {
                if let SalvageBlock::Rows(rows) = from_slice(block)? {
                    traces.extend(rows.into_iter().map(|row| row.change));
                }
            }
        }
        let stop = surviving.poisoned.as_ref().map(|(.., stop)| stop);
        let has_all = |group| used.iter().any(|own| own.group == group && own.log.starts_with(chosen(cluster, group)));
        let is_covered = plan.missing.is_empty() && plan.awaited.is_empty();
        let is_current =
            stop.is_none() && is_covered && cluster.memberships.data_groups().all(|group| has_all(group.id()));
        let disaster = Disaster {
            at: ctx.now,
            plan: &plan,
            used,
            stop,
            has_backup,
            is_current,
            traces,
            resend_from: resend.if_current,
            origin: &origin,
            parts: &parts,
            findings,
        };
        ctx.notify_checkers(|checker| checker.on_disaster(&disaster));
        count_coverage(ctx, &disaster);
        self.result = Some((BackupHeader { id: 2, cluster: ClusterId(2), origin }, parts));
        Ok(())
    }
}

impl Survivor {
    /// The same replica when it had only some of its chosen entries, and did not know yet that the last ones were.
    fn lagging(mut self, rng: &mut Rng) -> Survivor {
        let mean = pick(rng, &[3, 10, 100]);
        let length = self.recovered.chosen.0.saturating_sub(exponential(rng, mean));
        self.log.truncate(length as usize);
        self.recovered.chosen = Slot(length.saturating_sub(rng.below(4)));
        self.recovered.tail = self.log[self.recovered.chosen.0 as usize..].to_vec();
        self
    }

    /// Finds a late chosen entry that writes rows, and a step in it after some of them.
    fn poison(&self, genesis: &Genesis, rng: &mut Rng) -> Option<(Ledger, ApplyStep, PanickingEntry)> {
        let known = self.recovered.chosen.0;
        let mut outputs = Vec::new();
        let from = known.saturating_sub(1 + exponential(rng, 20));
        let mut ledger = Ledger::with_parts(0, genesis, 1);
        for (slot, entry) in (0..known).map(Slot).zip(&self.log) {
            let before = (slot.0 >= from).then(|| ledger.clone());
            let mut end = ledger.timeline().end();
            let mut done = 0;
            let mut steps = Vec::new();
            ledger.begin(slot, entry.clone());
            while !ledger.apply(1, &mut outputs) {
                done += 1;
                if before.is_some() && ledger.timeline().end() != end {
                    steps.push((done, ledger.timeline().changes(end)));
                    end = ledger.timeline().end();
                }
            }
            outputs.clear();
            steps.retain(|(_, rows)| !rows.is_empty());
            if let Some(before) = before.filter(|_| !steps.is_empty()) {
                steps.truncate(1 + rng.below(steps.len() as u64) as usize);
                let step = ApplyStep { slot, done: steps.last()?.0 };
                let rows = steps.into_iter().flat_map(|(_, rows)| rows).collect();
                return Some((before, step, PanickingEntry { group: self.group, slot, rows }));
            }
        }
        None
    }
}

impl Survivors {
    fn draw(ctx: &Context<'_>, cluster: &Cluster, disasters: &DisasterDrills, rng: &mut Rng) -> Survivors {
        let mut surviving = Survivors::default();
        let mut groups: Vec<_> = cluster.memberships.data_groups().collect();
        shuffle(rng, &mut groups);
        let lost = pick(rng, &[0, 1, 1, 1, 2]);
        for (number, group) in groups.into_iter().enumerate() {
            let mut all: Vec<_> =
                (0..cluster.nodes.len()).filter_map(|node| survivor(&cluster.nodes, node, group.id())).collect();
            shuffle(rng, &mut all);
            if number < lost {
                surviving.lose_majority(ctx, disasters, group, all, rng)
            } else {
                surviving.keep_majority(group, all, rng)
            }
        }
        surviving
    }

    /// Keeps a majority of the voters, as far as their disks are good, and sometimes another replica.
    fn keep_majority(&mut self, group: &Membership, all: Vec<Survivor>, rng: &mut Rng) {
        let voters = group.voters();
        let majority = group.voters().len() / 2 + 1;
        let (mut kept, others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|survivor| voters.contains(&survivor.node));
        kept.truncate(majority);
        let is_plain = |survivor: &Survivor| {
            let RecoveredLog { incarnation, maybe_truncated, tail, chosen, .. } = &survivor.recovered;
            let voter = group.members.as_ref().and_then(|members| members.voter(survivor.node));
            voter.is_some_and(|voter| voter.is(*incarnation))
                && !(incarnation.is_witness() || *maybe_truncated || *chosen == Slot(0))
                && tail.iter().all(|entry| Entry::members(entry).is_none())
        };
        if group.is_steady() && kept.len() == majority && kept.iter().all(is_plain) {
            self.sound.push(group.id());
        }
        self.survivors.extend(kept.into_iter().chain(others.into_iter().take(usize::from(rng.chance(30)))));
    }

    fn lose_majority(
        &mut self,
        ctx: &Context<'_>,
        disasters: &DisasterDrills,
        group: &Membership,
        mut all: Vec<Survivor>,
        rng: &mut Rng,
    ) {
        let deposed: Vec<_> = disasters.deposed.values().filter(|survivor| survivor.group == group.id()).collect();
        let full = all.iter().find(|survivor| !survivor.log.is_empty()).cloned();
        match (rng.below(10), full) {
            (0, _) => {}
            (1..=3, _) if !deposed.is_empty() => {
                self.outdated.push(group.id());
                self.survivors.push(pick(rng, &deposed).clone());
            }
            (4 | 5, Some(full)) if self.poisoned.is_none() => {
                self.poisoned = full.poison(&ctx.swarm.shape.genesis(group.id()), rng);
                self.survivors.push(full);
            }
            (1..=7, Some(full)) => {
                self.outdated.push(group.id());
                self.survivors.push(full.lagging(rng));
            }
            _ => {
                all.truncate(group.voters().len() / 2);
                self.survivors.extend(all);
            }
        }
    }

    /// Collects each survivor, and perhaps the backup. The results are encoded and decoded, as if they were files.
    fn collect_all(&self, ctx: &Context<'_>, nodes: &Nodes, has_backup: bool) -> Result<Collected, Failure> {
        let shape = &ctx.swarm.shape;
        let layout = shape.map.layout.clone();
        let accounts = shape.accounts;
        let initial_balance = shape.initial_balance;
        let origin = StreamOrigin { layout, accounts, initial_balance, ancestors: Vec::new() };
        let mut collected = Collected::default();
        for survivor in self.survivors.iter().map(Some).chain(has_backup.then_some(None)) {
            let (contents, blocks) =
                survivor.map_or_else(|| collect_backup(ctx), |survivor| self.collect(ctx, nodes, survivor))?;
            let replica = survivor.map(|survivor| ReplicaLog::new(survivor.group, survivor.node, &survivor.recovered));
            let mut marks = KnownLogMarks::default();
            if let Some(survivor) = survivor {
                marks.add(survivor.group, &survivor.recovered);
            }
            let salvage = Salvage { cluster: nodes.cluster_id(), origin: origin.clone(), replica, contents, marks };
            collected.salvages.push(from_slice(&to_vec(&salvage))?);
            collected.blocks.push(blocks);
        }
        Ok(collected)
    }

    /// Collects a survivor, from the real snapshot if its disk still has it with all rows.
    fn collect(
        &self,
        ctx: &Context<'_>,
        nodes: &Nodes,
        survivor: &Survivor,
    ) -> Result<(Option<SalvagedState>, Vec<Vec<u8>>), Failure> {
        let Survivor { group, node_index, recovered, log, .. } = survivor;
        let mut blocks = Vec::new();
        if recovered.incarnation.is_witness() {
            return Ok((None, blocks));
        }
        let genesis = ctx.swarm.shape.genesis(*group);
        let parts = ctx.swarm.shape.parts;
        let mut collector = match self.poisoned.as_ref().filter(|(.., stop)| stop.group == *group) {
            Some((ledger, step, _)) => Collector::new(ledger.clone(), recovered.chosen, Some(*step)),
            None => {
                let start = Some(recovered.start).filter(|start| (Slot(1)..=recovered.chosen).contains(start));
                let loaded = start.and_then(|slot| nodes[*node_index].disk.peek(slot, &genesis, parts));
                // Undoing the disk faults does not bring back a file that was missing when it was linked, or pages that
                // a repair lacked. A merge rightly refuses such a survivor without a backup.
                let loaded = loaded.filter(|ledger| catch_holes(|| ledger.files().verify_sums()).is_ok());
                let ledger = loaded.unwrap_or_else(|| Ledger::with_parts(0, &genesis, parts));
                Collector::new(ledger, recovered.chosen, None)
            }
        };
        let mut device = MemoryDevice::default();
        while let Some(entry) = collector.next_slot().and_then(|slot| log.get(slot.0 as usize)) {
            let Ok(()) = collector.apply(entry.clone(), &mut device);
        }
        Ok((Some(collector.finish(store(&mut blocks))?), blocks))
    }

    /// The log that the plan uses for each group. Returns `None` if the plan mistakes an outdated replica for a healthy
    /// group. That is unavoidable for a sole voter unless another group has seen a later state, and
    /// [`old_copies`] checks what recovery still guarantees then.
    ///
    /// A group that the plan calls healthy must have every entry that any replica has applied, and the plan must call
    /// every `sound` group healthy.
    fn used_replicas<'a>(
        &'a self,
        cluster: &Cluster,
        plan: &RecoveryPlan,
    ) -> Result<Option<Vec<UsedReplica<'a>>>, Failure> {
        let mut used = Vec::new();
        for planned in &plan.groups {
            let group = planned.group;
            let is_healthy = planned.is_healthy;
            if is_healthy && self.outdated.contains(&group) {
                return Ok(None);
            }
            let survivor =
                self.survivors.iter().find(|other| (other.group, Some(other.node)) == (group, planned.chosen));
            let log = survivor.map_or(&[][..], |survivor| &survivor.log);
            let is_right =
                if is_healthy { log.starts_with(chosen(cluster, group)) } else { !self.sound.contains(&group) };
            if !is_right {
                return Err(format!("the plan is wrong about the health of {planned:?}").into());
            }
            used.extend(survivor.map(|survivor| UsedReplica {
                group,
                is_healthy,
                chosen: survivor.recovered.chosen,
                log,
            }));
        }
        // No disk tells a closed group from a lost one, so anything that still waits for one makes the plan cautious.
        let awaits_closed =
            cluster.memberships.all().any(|membership| membership.is_closed && plan.awaited.contains(&membership.id()));
        if plan.exact_until.is_some() && !awaits_closed && self.sound.len() == cluster.memberships.data_groups().count()
        {
            return Err(format!("all groups are healthy, but the plan is {plan:?}").into());
        }
        Ok(Some(used))
    }
}

/// The entries of a group that any replica has applied.
fn chosen(cluster: &Cluster, group: GroupId) -> &[Bytes] {
    cluster.chosen.get(&group).map_or(&[], Vec::as_slice)
}

/// Whether two groups hold votes, or there is only one.
fn has_votes_in_doubt(ctx: &Context<'_>, cluster: &Cluster) -> bool {
    let voting = cluster.replicas().filter(|(_, ledger, _)| ledger.timeline().watermark() != ledger.timeline().next());
    let mut groups = voting.map(|(.., group)| group);
    ctx.swarm.shape.groups.len() == 1 || groups.next().is_some_and(|first| groups.any(|group| group != first))
}

/// Whether a home has committed a part of a bundle that its target still holds. Only the target is then in doubt.
fn has_unfinished_commit(cluster: &Cluster) -> bool {
    let votes = cluster.replicas().flat_map(|(_, ledger, _)| ledger.bundles().votes());
    let open: BTreeSet<_> = votes.map(|vote| vote.id).collect();
    cluster.replicas().flat_map(|(_, ledger, _)| ledger.bundles().ends()).any(|end| open.contains(&end.id))
}

/// The replica of a group on a node. A disk that has lost something without knowing it is left out: a recovery cannot
/// tell it from a good one, any more than an election can before its group has noticed.
fn survivor(nodes: &Nodes, index: usize, group: GroupId) -> Option<Survivor> {
    let host = &nodes[index];
    let recovered = host.disk.acknowledged(group).filter(|state| !host.damaged || state.maybe_truncated)?.clone();
    let mut log = Vec::new();
    if !recovered.incarnation.is_witness() {
        let known = host.disk.appended(group, Slot(0), recovered.chosen);
        // If chosen entries are missing, the replica is being recreated, and does not count.
        log = (known.len() as u64 == recovered.chosen.0).then(|| [known, &recovered.tail].concat())?;
    }
    Some(Survivor { group, node: host.id, node_index: index, recovered, log })
}

fn store(blocks: &mut Vec<Vec<u8>>) -> impl FnMut(&SalvageBlock) -> Result<(), Failure> {
    move |block| {
        blocks.push(to_vec(block));
        Ok(())
    }
}

/// Collects the backup that the follower has written so far.
fn collect_backup(ctx: &Context<'_>) -> Result<(Option<SalvagedState>, Vec<Vec<u8>>), Failure> {
    let (header, parts) = ctx.history.backup.read()?;
    let mut blocks = Vec::new();
    let mut collector = BackupCollector::new(&header.origin);
    for (part, tip) in parts.iter().zip(backup::tips(&header.origin, &parts)?) {
        collector.add(part, &tip, store(&mut blocks))?;
    }
    Ok((Some(collector.finish(store(&mut blocks))?), blocks))
}

fn count_coverage(ctx: &mut Context<'_>, Disaster { plan, stop, has_backup, is_current, findings, .. }: &Disaster<'_>) {
    let cases = [
        ("all healthy", plan.exact_until.is_none()),
        ("majority lost", plan.exact_until.is_some()),
        ("current survivor", plan.exact_until.is_some() && *is_current),
        ("went back", plan.groups.iter().any(|group| group.rolled_back)),
        ("shard lost", !plan.missing.is_empty()),
        ("entry stopped", stop.is_some()),
        ("backup merged", *has_backup),
    ];
    let cases = cases.into_iter().filter_map(|(name, is_so)| is_so.then_some(name));
    let name = |finding: &RecoveryFinding| match finding {
        RecoveryFinding::LeftOut(left_out) => left_out.cause.name(),
        other => other.kind(),
    };
    for name in cases.chain(findings.iter().map(name)) {
        ctx.count(CoverageKind::Disaster, name);
    }
}

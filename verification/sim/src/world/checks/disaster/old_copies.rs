//! Recovers from old copies of disks, such as volume snapshots or the salvage files of a rehearsal.
//!
//! Each node's disk is lost, current, or from an earlier time, so all may be old and agree with each other. The
//! recovery need not notice that, but it must use the proof that it has, and its date for resending must be early
//! enough.

use drachma_ledger::recover::{GroupPlan, Merge, MergeError};
use drachma_protocol::message::command::Entry;
use drachma_protocol::model::Member;
use drachma_protocol::rng::Rng;

use super::{Failure, Merged, POLL_EVERY, Survivor, Survivors, chosen, survivor};
use crate::checkers::cut::recovery::OldCopyRecovery;
use crate::coverage::CoverageKind;
use crate::draw::pick;
use crate::world::cluster::Cluster;
use crate::world::context::Context;

/// The number of earlier times of which the disks are kept.
const COPIES_KEPT: usize = 8;

/// Earlier states of all disks.
#[derive(Default)]
pub(super) struct DiskCopies {
    /// The replicas at each time, the oldest first.
    copies: Vec<Vec<Survivor>>,
    taken: usize,
    due: u64,
}

impl DiskCopies {
    pub(super) fn take_if_due(&mut self, now: u64, cluster: &Cluster) {
        if now < self.due {
            return;
        }
        if self.copies.len() == COPIES_KEPT {
            // Mostly a recent one makes room, so that the ages of the others spread out.
            let age = (self.taken.trailing_zeros() as usize + 2).min(COPIES_KEPT);
            self.copies.remove(COPIES_KEPT - age);
        }
        self.copies.push(all_replicas(cluster));
        self.taken += 1;
        self.due = now + POLL_EVERY;
    }

    fn draw(&self, cluster: &Cluster, rng: &mut Rng) -> Survivors {
        let current = all_replicas(cluster);
        let copies: Vec<&Vec<Survivor>> = self.copies.iter().collect();
        let last_night = pick(rng, &copies);
        let percent_current = pick(rng, &[0, 30, 60]);
        let mut surviving = Survivors::default();
        for node in 0..cluster.nodes.len() {
            let replicas = match rng.below(5) {
                0 => continue,
                _ if rng.chance(percent_current) => &current,
                1 | 2 => pick(rng, &copies),
                _ => last_night,
            };
            surviving.survivors.extend(replicas.iter().filter(|replica| replica.node_index == node).cloned());
        }
        surviving
    }

    /// Draws the disks, recovers from them, and shows the result to the checkers.
    pub(super) fn run_drill(&self, ctx: &mut Context<'_>, cluster: &Cluster, rng: &mut Rng) -> Result<(), Failure> {
        let surviving = self.draw(cluster, rng);
        let has_backup = !ctx.history.backup.is_empty() && rng.chance(30);
        let collected = surviving.collect_all(ctx, &cluster.nodes, has_backup)?;
        if collected.salvages.iter().all(|salvage| salvage.contents.is_none()) {
            return Ok(());
        }

        // Like the command, start over whenever the rows reveal a group that is not healthy.
        let mut rollbacks = Vec::new();
        let (plan, origin, Merged { parts, resend, .. }) = loop {
            let merge = Merge::new(&collected.salvages, &rollbacks)?;
            let plan = merge.plan().clone();
            let origin = merge.origin();
            for planned in plan.groups.iter().filter(|planned| is_mistaken(&surviving, cluster, planned)) {
                check_proof_is_used(&surviving, cluster, planned)?;
            }
            match collected.run(merge) {
                Ok(merged) => break (plan, origin, merged),
                Err(error) => match error.downcast_ref() {
                    Some(MergeError::RolledBack(found)) if !rollbacks.contains(found) => rollbacks.push(*found),
                    _ => return Err(format!("{error}; the plan is {plan:?}").into()),
                },
            }
        };

        let recovery =
            OldCopyRecovery { at: ctx.now, plan: &plan, resend_from: resend.safe, origin: &origin, parts: &parts };
        ctx.notify_checkers(|checker| checker.on_old_copies(&recovery));
        if plan.groups.iter().any(|planned| !planned.old_copies.is_empty()) {
            ctx.count(CoverageKind::Disaster, "old copy recognised");
        }
        if plan.groups.iter().any(|planned| is_mistaken(&surviving, cluster, planned)) {
            ctx.count(CoverageKind::Disaster, "old copy unnoticed");
        }
        Ok(())
    }
}

fn all_replicas(cluster: &Cluster) -> Vec<Survivor> {
    let mut replicas = Vec::new();
    for group in cluster.memberships.data_groups() {
        replicas.extend((0..cluster.nodes.len()).filter_map(|node| survivor(&cluster.nodes, node, group.id())));
    }
    replicas
}

fn used<'a>(surviving: &'a Survivors, planned: &GroupPlan) -> Option<&'a Survivor> {
    surviving.survivors.iter().find(|replica| (replica.group, Some(replica.node)) == (planned.group, planned.chosen))
}

/// Whether the plan calls a group healthy whose replica lacks chosen entries.
fn is_mistaken(surviving: &Survivors, cluster: &Cluster, planned: &GroupPlan) -> bool {
    planned.is_healthy
        && used(surviving, planned).is_some_and(|used| !used.log.starts_with(chosen(cluster, planned.group)))
}

/// Checks that a group which is mistaken for healthy has a majority of voters that no surviving disk contradicts.
fn check_proof_is_used(surviving: &Survivors, cluster: &Cluster, planned: &GroupPlan) -> Result<(), Failure> {
    let (Some(used), Some(members)) = (used(surviving, planned), cluster.memberships.members(planned.group)) else {
        return Ok(());
    };
    // Only the present voters are known here.
    let truth = chosen(cluster, planned.group);
    let shared = truth.len().min(used.recovered.chosen.0 as usize);
    if truth[shared..].iter().chain(&used.log[shared..]).any(|entry| Entry::members(entry).is_some()) {
        return Ok(());
    }

    let replicas = || surviving.survivors.iter().filter(|replica| replica.group == planned.group);
    let counts = |voter: &&Member| {
        let Some(own) = replicas().find(|replica| replica.node == voter.node) else { return false };
        let mut known = replicas().flat_map(|replica| &replica.recovered.remembered);
        let has = (own.recovered.accepted, own.recovered.reached);
        !known.any(|ack| ack.replica == voter.replica && (ack.ballot, ack.length) > has)
    };
    if 2 * members.voters.iter().filter(counts).count() > members.voters.len() {
        return Ok(());
    }
    Err(format!("a disk proves that another is an old copy, but the plan is {planned:?}").into())
}

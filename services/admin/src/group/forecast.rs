//! Estimates the cost and the gain of adding or removing a group.

use std::collections::{BTreeMap, BTreeSet};

use drachma_actors::placer::plan::balance::choose_by_traffic;
use drachma_actors::placer::plan::capacity::{GroupTraffic, KINDS, ThroughputGain, Traffic, WorkloadKind};
use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::message::moves::Destination;
use drachma_protocol::message::operator::{PageCall, PostedPage, ShardStatus};
use drachma_protocol::model::{PostedTransfer, Sides};
use drachma_protocol::placement::account_locations::AccountLocator;
use drachma_protocol::placement::plan::CurrentPlacement;

use super::Rebalance;
use crate::shard::{self, MovePace, ShardMoveStep, ShardSurvey, Targets};
use crate::{Admin, Error, estimate, reshard};

/// The number of each group's newest transfers that are examined.
const SAMPLE: u32 = 4000;
/// Fewer transfers say too little about the traffic.
const SMALLEST_SAMPLE: usize = 500;
/// The time that even the move of an empty shard takes, in seconds.
const HANDOVER_SECONDS: f64 = 0.1;

/// The estimated cost and gain of a set of moves.
#[derive(Clone, Debug, PartialEq)]
pub struct Forecast {
    /// The moves, by source and target.
    pub routes: BTreeMap<(GroupId, GroupId), MoveEstimate>,
    /// The duration of all moves. Sources work in parallel; the moves of each share its rate.
    pub seconds: f64,
    /// The number of recent transfers that the figures below rest on; `None` if there were too few, so that they assume
    /// random accounts.
    pub sample: Option<usize>,
    /// The present share of transfers across groups, from 0 to 1.
    pub across_now: f64,
    /// That share after the moves.
    pub across_after: f64,
    /// The number of machines that hold shards at present. Nodes with the same host in their address count as one.
    pub machines_now: usize,
    /// That number after the moves.
    pub machines_after: usize,
    /// The gain for each of the [`KINDS`] of payments between the same accounts.
    pub gains: [(WorkloadKind, ThroughputGain); KINDS.len()],
}

/// The moves from one group to another.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MoveEstimate {
    /// The shards, ascending.
    pub shards: Vec<ShardId>,
    /// Their accounts.
    pub accounts: u64,
    /// The estimated size of their copy, with their history.
    pub bytes: u64,
    /// The estimated space that they take on the disk of each replica.
    pub disk_bytes: u64,
    pub seconds: f64,
}

pub(super) async fn forecast(
    admin: &Admin,
    Rebalance { survey, targets, machines, .. }: &Rebalance,
    pace: MovePace,
) -> Result<Option<Forecast>, Error> {
    let steps = shard::steps(survey, targets)?;
    if steps.is_empty() {
        return Ok(None);
    }
    let newest = newest_transfers(admin, survey).await?;
    let routes = routes(survey, &steps, pace);
    let of_source =
        |source| routes.iter().filter(|((from, _), _)| *from == source).map(|(_, route)| route.seconds).sum::<f64>();
    let seconds = routes.keys().map(|(from, _)| of_source(*from)).fold(0.0, f64::max);

    // Compare the load under the present owners with that under the planned ones.
    let owners: Vec<GroupId> = survey
        .ids()
        .map(|shard| targets.get(&shard).copied().unwrap_or_else(|| survey.eventual_owner(shard)))
        .collect();
    let sample = sample(&reshard::locate(admin, survey).await?, newest.values());
    let load = |owners| {
        sample.as_ref().map_or_else(
            || Traffic::Random.load(owners),
            |transfers| GroupTraffic::of(transfers.iter().copied(), owners),
        )
    };
    let now = load(&survey.map().owners);
    let after = load(&owners);
    let traffic = traffic(sample.as_deref());
    let gain = |kind: WorkloadKind| (kind, kind.gain(&traffic, &survey.map().owners, &owners, machines));
    let machines_in_use =
        |owners: &[GroupId]| machines.iter().filter(|groups| groups.iter().any(|group| owners.contains(group))).count();
    Ok(Some(Forecast {
        routes,
        seconds,
        sample: sample.as_ref().map(Vec::len),
        across_now: now.across(),
        across_after: after.across(),
        machines_now: machines_in_use(&survey.map().owners),
        machines_after: machines_in_use(&owners),
        gains: KINDS.map(gain),
    }))
}

/// Exchanges shards in a plan for others of the same groups, if the recent transfers favour them.
pub(super) async fn refine_by_traffic(admin: &Admin, survey: &ShardSurvey, targets: &mut Targets) -> Result<(), Error> {
    let owners: Vec<GroupId> = survey.ids().map(|shard| survey.eventual_owner(shard)).collect();
    let planned: Vec<GroupId> =
        survey.ids().zip(&owners).map(|(shard, now)| *targets.get(&shard).unwrap_or(now)).collect();
    // A shard that is on its way cannot be given another target.
    if planned != owners && survey.ids().all(|shard| survey.undecided_move(shard).is_none()) {
        let sample = sample(&reshard::locate(admin, survey).await?, newest_transfers(admin, survey).await?.values());
        *targets = survey.ids().zip(choose_by_traffic(&owners, planned, &traffic(sample.as_deref()))).collect();
    }
    Ok(())
}

/// Who pays whom in a [`sample`].
fn traffic(sample: Option<&[[ShardId; 3]]>) -> Traffic {
    let Some(sample) = sample else { return Traffic::Random };
    Traffic::Sampled(sample.iter().map(|&[debit, credit, _]| (debit, credit)).collect())
}

/// The newest transfers of each group that has shards and a leader.
async fn newest_transfers(admin: &Admin, survey: &ShardSurvey) -> Result<BTreeMap<GroupId, PostedPage>, Error> {
    let mut pages = BTreeMap::new();
    for group in survey.map().owners.iter().copied().collect::<BTreeSet<_>>() {
        let Some(leader) = survey.leader(group) else { continue };
        let total = estimate::postings(admin, group, leader, PageCall { from: 0, limit: 0 }).await?.total;
        let page = PageCall { from: total.saturating_sub(SAMPLE.into()), limit: SAMPLE };
        pages.insert(group, estimate::postings(admin, group, leader, page).await?);
    }
    Ok(pages)
}

fn routes(survey: &ShardSurvey, steps: &[ShardMoveStep], pace: MovePace) -> BTreeMap<(GroupId, GroupId), MoveEstimate> {
    let mut routes: BTreeMap<_, MoveEstimate> = BTreeMap::new();
    for ShardMoveStep { shard, from, to, .. } in steps.iter().copied() {
        let size = |status: &ShardStatus| (status.accounts, estimate::shard_bytes(status), status.disk_bytes);
        let (accounts, bytes, disk_bytes) = survey.size(shard).map(size).unwrap_or_default();
        let route = routes.entry((from, to)).or_default();
        route.shards.push(shard);
        route.accounts = route.accounts.saturating_add(accounts);
        route.bytes = route.bytes.saturating_add(bytes);
        route.disk_bytes = route.disk_bytes.saturating_add(disk_bytes);
        route.seconds += HANDOVER_SECONDS + bytes as f64 / Destination::at(to, pace).bytes_per_second as f64;
    }
    routes
}

/// The transfers in the period that all pages cover, so that a busy group counts for more than an idle one; `None` if
/// they are too few. Each has the shards of its debit account, its credit account, and its name or else its debit
/// account.
fn sample<'a>(
    CurrentPlacement { map, hosts }: &CurrentPlacement,
    pages: impl Iterator<Item = &'a PostedPage> + Clone,
) -> Option<Vec<[ShardId; 3]>> {
    let partial = pages.clone().filter(|page| page.total > SAMPLE.into());
    let since = partial.filter_map(|page| page.rows.iter().map(|row| row.posted_at).min()).max();
    // A transfer across groups has a row in each of them.
    let counts = |row: &&PostedTransfer| row.sides != Sides::Credit && since.is_none_or(|since| row.posted_at >= since);
    let shards = |PostedTransfer { transfer, transaction, .. }: &PostedTransfer| {
        let home = transaction.map(|txn| txn.first).filter(|first| first.is_name_home()).unwrap_or(transfer.debit);
        Some([hosts.shard_of(map, transfer.debit)?, hosts.shard_of(map, transfer.credit)?, hosts.shard_of(map, home)?])
    };
    let sample: Vec<_> = pages.flat_map(|page| &page.rows).filter(counts).filter_map(shards).collect();
    (sample.len() >= SMALLEST_SAMPLE).then_some(sample)
}

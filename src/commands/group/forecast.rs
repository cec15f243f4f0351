//! What the moves of `group add` and `group remove` take, and what they bring.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::message::operator::{PageCall, PostedPage};
use drachma_protocol::model::{Posted, Sides};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;

use super::capacity::{COST_IN_BATCHES, COST_OF_SINGLES, Traffic};
use crate::commands::shard::plan::{self, Planned};
use crate::commands::shard::survey::Survey;
use crate::commands::shard::{self, Pace};
use crate::commands::{Context, estimate};
use crate::exit::Failure;
use crate::output::{self, Cell, Format};

/// The number of each group's newest transfers that are examined.
const SAMPLE: u32 = 4000;
/// Fewer transfers say too little about the traffic.
const SMALLEST_SAMPLE: usize = 500;
/// The time that even the move of an empty shard takes, in seconds.
const HANDOVER: f64 = 0.1;
/// From this share of transfers across groups on, locality is worth a hint.
const MANY_ACROSS: f64 = 0.2;

/// The moves from one group to another.
#[derive(Default)]
struct Route {
    shards: Vec<ShardId>,
    accounts: u64,
    bytes: u64,
    seconds: f64,
}

/// Shows the moves that bring shards to their `targets`, and the capacity afterwards: as the result of a dry run, otherwise
/// as remarks.
pub(super) async fn show(
    context: &Context,
    survey: &Survey,
    targets: &BTreeMap<ShardId, GroupId>,
    pace: Pace,
    is_dry_run: bool,
) -> Result<(), Failure> {
    let plan = plan::plan(survey, targets)?;
    if plan.is_empty() {
        return Ok(());
    }
    let newest = newest(context, survey).await?;
    let routes = routes(survey, &plan, &newest, pace);
    let row = |((from, to), route): (&(GroupId, GroupId), &Route)| {
        let counts = [route.accounts, route.bytes, route.seconds.ceil() as u64].map(Cell::number);
        [Cell::text(from), Cell::text(to), Cell::text(shard::shards(route.shards.clone()))]
            .into_iter()
            .chain(counts)
            .collect()
    };
    let rows: Vec<Vec<Cell>> = routes.iter().map(row).collect();
    let headers = ["from", "to", "shards", "accounts", "bytes", "seconds"];
    if is_dry_run {
        output::print(context.format, &headers, &rows)?;
    } else if context.format == Format::Table {
        output::remark(output::table(&headers, &rows).trim_end());
    }
    // Sources work in parallel, each on one shard at a time.
    let of_source = |source| routes.iter().filter(|((from, _), _)| *from == source).map(|it| it.1.seconds).sum::<f64>();
    let seconds = routes.keys().map(|(from, _)| of_source(*from)).fold(0.0, f64::max);
    output::remark(format!(
        "{} of {} shards {}: about {}, {}",
        plan.len(),
        survey.map.owners.len(),
        if is_dry_run { "would move" } else { "will move" },
        output::bytes(routes.values().map(|route| route.bytes).fold(0, u64::saturating_add)),
        estimate::time(seconds.ceil() as u64)
    ));
    let after: Vec<GroupId> =
        survey.shards().map(|shard| targets.get(&shard).copied().unwrap_or_else(|| survey.heading(shard))).collect();
    output::remark(capacity(&survey.map, &after, &traffic(&survey.map, newest.values())));
    Ok(())
}

/// The newest transfers of each group that has shards and a leader.
async fn newest(context: &Context, survey: &Survey) -> Result<BTreeMap<GroupId, PostedPage>, Failure> {
    let mut pages = BTreeMap::new();
    for group in survey.owners(&survey.shards().collect::<Vec<_>>()) {
        let Ok(leader) = survey.leader(group) else { continue };
        let total = estimate::postings(context, group, leader, PageCall { from: 0, limit: 0 }).await?.total;
        let page = PageCall { from: total.saturating_sub(SAMPLE.into()), limit: SAMPLE };
        pages.insert(group, estimate::postings(context, group, leader, page).await?);
    }
    Ok(pages)
}

fn routes(
    survey: &Survey,
    plan: &[Planned],
    newest: &BTreeMap<GroupId, PostedPage>,
    pace: Pace,
) -> BTreeMap<(GroupId, GroupId), Route> {
    let mut routes: BTreeMap<_, Route> = BTreeMap::new();
    for Planned { shard, from, to, .. } in plan.iter().copied() {
        // A group does not count its history by shard.
        let postings = newest.get(&from).map_or(0, |page| page.total / survey.map.shards_of(from).len().max(1) as u64);
        let (accounts, bytes) =
            survey.size(shard).map_or((0, 0), |it| (it.accounts, estimate::shard_bytes(it, postings)));
        let route = routes.entry((from, to)).or_default();
        route.shards.push(shard);
        route.accounts = route.accounts.saturating_add(accounts);
        route.bytes = route.bytes.saturating_add(bytes);
        route.seconds += HANDOVER + bytes as f64 / pace.destination(to).bytes_per_second as f64;
    }
    routes
}

/// The transfers in the period that all pages cover, so that a busy group counts for more than an idle one.
fn traffic<'a>(map: &ShardMap, pages: impl Iterator<Item = &'a PostedPage> + Clone) -> Traffic {
    let partial = pages.clone().filter(|page| page.total > SAMPLE.into());
    let since = partial.filter_map(|page| page.rows.iter().map(|row| row.posted_at).min()).max();
    // A transfer across groups has a row in each of them.
    let counts = |row: &&Posted| row.sides != Sides::Credit && since.is_none_or(|since| row.posted_at >= since);
    let shards = |row: &Posted| Some((map.shard_of(row.transfer.debit)?, map.shard_of(row.transfer.credit)?));
    let pairs: Vec<_> = pages.flat_map(|page| &page.rows).filter(counts).filter_map(shards).collect();
    if pairs.len() >= SMALLEST_SAMPLE { Traffic::Sampled(pairs) } else { Traffic::Random }
}

/// The capacity with the owners `after`, in words.
fn capacity(map: &ShardMap, after: &[GroupId], traffic: &Traffic) -> String {
    let (now, then) = (traffic.load(&map.owners), traffic.load(after));
    let gain = |cost| then.capacity(cost) / now.capacity(cost);
    let source = match traffic {
        Traffic::Sampled(pairs) => format!("from the last {} transfers", pairs.len()),
        Traffic::Random => "assuming random accounts; there are too few transfers to measure".to_owned(),
    };
    let mut text = format!(
        "Transfers across groups: {:.0} % now, {:.0} % afterwards ({source})\n\
         Expected capacity: {:.2} times the present one, {:.2} times in large batches, if each group has its own machines",
        now.across() * 100.0,
        then.across() * 100.0,
        gain(COST_OF_SINGLES),
        gain(COST_IN_BATCHES)
    );
    if then.across() >= MANY_ACROSS {
        text += "\nhint: a transfer across groups costs about three times as much. ";
        text += &match &map.layout {
            Layout::Hash(hash) => format!(
                "Accounts stay together if their ids differ only in the lowest `locality_bits` bits ({} in this cluster)",
                hash.locality_bits
            ),
            Layout::Range(_) => "Keep ranges that pay each other in one group, with `drachma shard load`".to_owned(),
        };
    }
    text
}

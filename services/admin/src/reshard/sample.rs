//! Samples recent transactions from the histories of all groups.
//!
//! Pages are read in random order until there are enough transactions, so a busy group counts for more than an idle
//! one. They come from followers, so that no write waits for the disk.

use std::collections::{BTreeMap, BTreeSet};

use drachma_actors::placer::plan::reshard::{SAMPLE_LIMIT, TrafficSample};
use drachma_protocol::ids::{AccountId, GroupId, NodeId, TxnId};
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall, PageCall, PostedPage};
use drachma_protocol::model::{PostedTransfer, Sides};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Date;

use crate::{Admin, Error, estimate};

const PAGE: u32 = 2048;
/// The newest rows of a group that are always candidates.
const NEWEST: u64 = 1 << 16;
/// Maximum number of pages that are read, even if most of their rows are too old or count for another group.
const PAGES_LIMIT: usize = 4 * SAMPLE_LIMIT / PAGE as usize;

/// Up to [`SAMPLE_LIMIT`] transactions that were posted since a date, the oldest first. `progress` gets their number so
/// far.
///
/// # Errors
/// If a group has no replica that responds.
pub async fn sample(admin: &Admin, since: Date, mut progress: impl FnMut(usize)) -> Result<TrafficSample, Error> {
    let mut pages = Vec::new();
    for group in admin.client.map().map.owners.into_iter().collect::<BTreeSet<_>>() {
        let (node, total) = choose_replica(admin, group).await?;
        let start = find_start(admin, node, group, total, since).await?;
        pages.extend((start..total).step_by(PAGE as usize).map(|from| (node, group, from)));
    }
    Rng::new(pages.len() as u64).shuffle(&mut pages);
    let mut found = Transactions::default();
    for (node, group, from) in pages.into_iter().take(PAGES_LIMIT) {
        let page = estimate::postings(admin, group, node, PageCall { from, limit: PAGE }).await?;
        for row in page.rows.iter().filter(|row| row.posted_at >= since) {
            found.add(row);
        }
        progress(found.len());
        if found.len() == SAMPLE_LIMIT {
            break;
        }
    }
    Ok(found.into_sample())
}

/// The follower with the longest history, or else the leader; with its number of rows.
async fn choose_replica(admin: &Admin, group: GroupId) -> Result<(NodeId, u64), Error> {
    let leader = admin.leader(group).await.map(|(node, _)| node);
    let replicas = admin.full_replicas(|other| other == group);
    let answers = admin.ask_replicas(&replicas, OperatorCall::Posted(PageCall { from: 0, limit: 0 })).await;
    let total = |((node, _), answer)| {
        if let Ok(OperatorAnswer::Posted(page)) = answer { Some((node, page.total)) } else { None }
    };
    let totals = replicas.into_iter().zip(answers).filter_map(total);
    totals.max_by_key(|(node, total)| (Some(*node) != leader, *total)).ok_or(Error::NoLeader(group))
}

/// A position before the recent rows, at most twice as far back as needed.
///
/// A move appends old rows, so the dates are not sorted, and a binary search could stop at such a block. This probes
/// the whole history, at distances that double.
async fn find_start(admin: &Admin, node: NodeId, group: GroupId, total: u64, since: Date) -> Result<u64, Error> {
    let mut span = NEWEST;
    let mut distance = NEWEST;
    while distance < total {
        let PostedPage { rows, .. } =
            estimate::postings(admin, group, node, PageCall { from: total - distance, limit: PAGE }).await?;
        distance = distance.saturating_mul(2);
        if rows.iter().any(|row| row.posted_at >= since) {
            span = distance;
        }
    }
    // Cap the span, so that a node that reports a huge total cannot make the list of pages exhaust the memory.
    Ok(total.saturating_sub(span.min(1 << 32)))
}

/// The accounts of the transactions found, with their dates.
#[derive(Default)]
struct Transactions {
    transfers: Vec<(Date, [AccountId; 2])>,
    /// The transactions that may consist of several transfers, posted in different groups.
    chains: BTreeMap<TxnId, (Date, Vec<AccountId>)>,
}

impl Transactions {
    fn len(&self) -> usize {
        self.transfers.len() + self.chains.len()
    }

    fn add(&mut self, row: &PostedTransfer) {
        // A transfer across groups has a row in each of them.
        if row.sides == Sides::Credit || self.len() == SAMPLE_LIMIT {
            return;
        }
        let accounts = [row.transfer.debit, row.transfer.credit];
        match row.transaction {
            None => self.transfers.push((row.posted_at, accounts)),
            // If it has a name or begins with a key, its first account is a reserved one.
            Some(txn) => {
                let (_, known) = self.chains.entry(txn).or_insert_with(|| (row.posted_at, vec![txn.first]));
                known.extend(accounts);
            }
        }
    }

    fn into_sample(self) -> TrafficSample {
        let transfers = self.transfers.iter().map(|(date, accounts)| (*date, &accounts[..]));
        let mut all: Vec<_> =
            transfers.chain(self.chains.values().map(|(date, accounts)| (*date, &accounts[..]))).collect();
        all.sort_by_key(|(date, _)| *date);
        let mut sample = TrafficSample::default();
        for (_, accounts) in all {
            sample.push(accounts.iter().copied());
        }
        sample
    }
}

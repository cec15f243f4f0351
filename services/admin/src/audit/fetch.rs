//! Requests to replicas, page by page.

use std::ops::Range;
use std::time::Duration;

use drachma_client::Client;
use drachma_protocol::ids::{Epoch, GroupId, NodeId, TxnId};
use drachma_protocol::message::operator::{
    AccountsCall, NoArguments, OperatorAnswer, OperatorCall, OutcomesCall, PageCall, PostedDigest, ShardsPage, Totals,
};
use drachma_protocol::model::{Account, Outcome, PostedTransfer};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::placement::ShardListing;
use super::totals::{GroupView, ReplicaView};
use crate::{FullReplicas, account_locations};

/// Factor on the timeout for totals: a replica goes through all of its accounts for them, in the background.
const TOTALS_TIMEOUT_FACTOR: u32 = 10;
/// Rows per page. The outcomes for one page still fit in a frame.
const PAGE: u32 = 8190;
const TRIES: u32 = 3;
const PAUSE: Duration = Duration::from_millis(100);

/// Reads the state of single replicas. Cheap to clone.
#[derive(Clone)]
pub struct ReplicaReader {
    client: Client,
    timeout: Duration,
}

/// A replica that did not respond, or not with what was requested.
#[derive(Debug)]
pub struct ReplicaError {
    pub node: NodeId,
    pub group: GroupId,
    pub reason: String,
}

impl ReplicaReader {
    /// `timeout` applies to each response.
    pub fn new(client: Client, timeout: Duration) -> ReplicaReader {
        ReplicaReader { client, timeout }
    }

    /// The cluster's present groups, each with the replicas that have its state. Witnesses have none, and learners may
    /// have only a part.
    pub async fn groups(&self) -> Vec<FullReplicas> {
        self.client.refresh_map(self.timeout).await;
        FullReplicas::from_map(&self.client.map())
    }

    /// The totals of every replica, requested in parallel.
    pub(super) async fn totals(&self, groups: &[FullReplicas]) -> Vec<GroupView> {
        let mut requests = JoinSet::new();
        for (group_index, group) in groups.iter().enumerate() {
            for (index, node) in group.nodes.iter().copied().enumerate() {
                let reader = self.clone();
                let group = group.id;
                requests.spawn(async move { (group_index, index, reader.totals_of(node, group).await) });
            }
        }
        let view = |group: &FullReplicas| GroupView {
            group: group.id,
            replicas: group.nodes.iter().map(|node| ReplicaView { node: *node, totals: None }).collect(),
        };
        let mut views: Vec<GroupView> = groups.iter().map(view).collect();
        while let Some(Ok((group_index, index, totals))) = requests.join_next().await {
            views[group_index].replicas[index].totals = totals;
        }
        views
    }

    async fn totals_of(&self, node: NodeId, group: GroupId) -> Option<Totals> {
        match self
            .client
            .operator(node, group, OperatorCall::Totals(NoArguments {}), self.timeout * TOTALS_TIMEOUT_FACTOR)
            .await
        {
            Ok(OperatorAnswer::Totals(totals)) => Some(totals),
            _ => None,
        }
    }

    /// Whether in every group the replicas that respond have applied the same entries, and hold nothing in doubt.
    pub async fn is_converged(&self, groups: &[FullReplicas]) -> bool {
        let is_converged = |view: &GroupView| {
            let first = view.responding().next().map(|(_, totals)| totals.applied);
            view.responding().all(|(_, totals)| Some(totals.applied) == first && totals.in_doubt == 0)
        };
        self.totals(groups).await.iter().all(is_converged)
    }

    /// Every account whose totals differ from the opening ones.
    ///
    /// # Errors
    /// If the replica does not respond to three attempts.
    pub async fn changed_accounts(&self, node: NodeId, group: GroupId) -> Result<Vec<Account>, ReplicaError> {
        let mut accounts = Vec::new();
        let mut from = 0;
        loop {
            let call = AccountsCall { from, limit: PAGE, changed: true, reserved: false };
            let answer = self.ask(node, group, OperatorCall::Accounts(call)).await?;
            let OperatorAnswer::Accounts(page) = answer else { return Err(unexpected_response(node, group)) };
            accounts.extend(page.accounts);
            match page.next {
                Some(next) if next > from => from = next,
                _ => return Ok(accounts),
            }
        }
    }

    pub(super) async fn shards(&self, node: NodeId, group: GroupId) -> Result<ShardsPage, ReplicaError> {
        match self.ask(node, group, OperatorCall::Shards(NoArguments {})).await? {
            OperatorAnswer::Shards(page) => Ok(page),
            _ => Err(unexpected_response(node, group)),
        }
    }

    /// The shards of a replica and the accounts that have moved into them; `None` unless it has them at this epoch.
    pub(super) async fn shard_listing(&self, node: NodeId, group: GroupId, epoch: Epoch) -> Option<ShardListing> {
        // Read the locations first: if the epoch is still the same afterwards, they belong to that epoch, too.
        let locations = account_locations::lists(&self.client, node, group, self.timeout).await.ok()?;
        let page =
            self.shards(node, group).await.ok().filter(|page| page.map.epoch == epoch && page.map.check().is_ok())?;
        Some((page.shards.iter().filter_map(|status| page.map.ownership(status.shard)).collect(), locations))
    }

    /// The first page of the postings at these positions, and the start of the next one; that is the same start at the
    /// end. Postings of shards that have left are not included, so a page may be empty before the end.
    pub(super) async fn posted(
        &self,
        node: NodeId,
        group: GroupId,
        positions: Range<u64>,
    ) -> Result<(Vec<PostedTransfer>, u64), ReplicaError> {
        let from = positions.start;
        let limit = u32::try_from(positions.end.saturating_sub(from)).unwrap_or(PAGE).min(PAGE);
        match self.ask(node, group, OperatorCall::Posted(PageCall { from, limit })).await? {
            OperatorAnswer::Posted(page) => Ok((page.rows, page.next.max(from))),
            _ => Err(unexpected_response(node, group)),
        }
    }

    /// A digest of at most `limit` postings from an index on.
    pub(super) async fn digest(
        &self,
        node: NodeId,
        group: GroupId,
        from: u64,
        limit: u32,
    ) -> Result<PostedDigest, ReplicaError> {
        match self.ask(node, group, OperatorCall::PostedDigest(PageCall { from, limit })).await? {
            OperatorAnswer::PostedDigest(digest) => Ok(digest),
            _ => Err(unexpected_response(node, group)),
        }
    }

    /// The outcomes of at most 8,190 ids.
    pub(super) async fn outcomes(
        &self,
        node: NodeId,
        group: GroupId,
        ids: Vec<TxnId>,
    ) -> Result<Vec<Option<Outcome>>, ReplicaError> {
        let count = ids.len();
        match self.ask(node, group, OperatorCall::Outcomes(OutcomesCall { ids })).await? {
            OperatorAnswer::Outcomes(page) if page.outcomes.len() == count => Ok(page.outcomes),
            _ => Err(unexpected_response(node, group)),
        }
    }

    async fn ask(&self, node: NodeId, group: GroupId, call: OperatorCall) -> Result<OperatorAnswer, ReplicaError> {
        let mut tries = 1;
        loop {
            match self.client.operator(node, group, call.clone(), self.timeout).await {
                Ok(answer) => return Ok(answer),
                Err(error) if tries == TRIES => return Err(ReplicaError { node, group, reason: error.to_string() }),
                Err(_) => tries += 1,
            }
            sleep(PAUSE).await;
        }
    }
}

fn unexpected_response(node: NodeId, group: GroupId) -> ReplicaError {
    ReplicaError { node, group, reason: "unexpected response".to_owned() }
}

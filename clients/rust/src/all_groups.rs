//! Reads across all groups. One pass over the groups is called a *walk*; it is repeated if a shard or an account has
//! moved meanwhile.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use drachma_protocol::ids::{Epoch, GroupId};
use drachma_protocol::message::client::{Call, MapDone, ReadCall, Response};
use drachma_protocol::placement::map::ShardMap;
use tokio::time::Instant;

use crate::backoff::Backoff;
use crate::batch::join_all;
use crate::position::refresh_from_leader;
use crate::{Client, Inner, Status, single};

/// Maximum number of attempts to read all groups without a concurrent move.
const MAX_WALKS: u32 = 16;

impl Client {
    /// The shard map with every move that had ended before this call. Asks the leaders of all groups that have shards.
    ///
    /// # Errors
    /// `Unavailable` or `Unknown` if a group does not respond in time.
    pub async fn current_map(&self, deadline: Option<Duration>) -> Result<MapDone, Status> {
        refresh_from_all_leaders(&self.inner, self.until(deadline)).await?;
        Ok(self.map())
    }

    /// Runs `walk`, which reads from all groups, and repeats it if a shard or an account has moved meanwhile. So it
    /// sees each account exactly once. Use it for lists by code or user data. `deadline` applies to each check, not to
    /// `walk`. An error of `walk` is returned at once, as the inner result.
    ///
    /// # Errors
    /// `Unavailable` or `Unknown` if a group does not respond in time; `Unknown` if something has moved during each of
    /// 16 walks, or accounts are still between two groups at the deadline.
    pub async fn between_moves<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        deadline: Option<Duration>,
        walk: impl Fn() -> F,
    ) -> Result<Result<T, E>, Status> {
        between_moves(&self.inner, || self.until(deadline), walk).await
    }
}

/// See [`Client::between_moves`]. `until` returns the deadline of a check that begins now.
pub(crate) async fn between_moves<T, E, F: Future<Output = Result<T, E>>>(
    inner: &Inner,
    until: impl Fn() -> Option<Instant>,
    walk: impl Fn() -> F,
) -> Result<Result<T, E>, Status> {
    for _ in 0..MAX_WALKS {
        let map = settled_map(inner, until()).await?;
        await_arrivals(inner, &map.map, until()).await?;
        let found = walk().await;
        if found.is_err() || refresh_from_all_leaders(inner, until()).await? == map.map.epoch {
            return Ok(found);
        }
    }
    Err(Status::Unknown)
}

/// Waits for a shard map in which no account is in transit. Such an account has left its source group and is not yet
/// listed by its target, so a walk could miss it although no shard's generation changes during the walk.
async fn settled_map(inner: &Inner, until: Option<Instant>) -> Result<Arc<MapDone>, Status> {
    let mut backoff = Backoff::for_moves();
    loop {
        let map = inner.router.map();
        if map.map.has_each_account_once() {
            return Ok(map);
        }
        if refresh_from_all_leaders(inner, until).await? == map.map.epoch {
            single::pause(&mut backoff, until).await;
        }
    }
}

/// Waits until the shards that have moved are served again: a map names the new owner shortly before it has the shard.
async fn await_arrivals(inner: &Inner, map: &ShardMap, until: Option<Instant>) -> Result<(), Status> {
    let reads = map.moved().into_iter().map(|moved| {
        let account = ShardMap::reserved(moved.shard);
        let call = move |deadline, epoch| Call::Read(ReadCall { account, deadline, epoch });
        single::ask(inner, account, until, call, |response| matches!(response, Response::Read(_)).then_some(()))
    });
    // A denial counts as success: only an account's owner checks the rights, so the shard has arrived.
    let mut errors = join_all(reads).await.into_iter().filter_map(|read| read.result?.err());
    let failed = errors.find(|status| *status != Status::Denied);
    failed.map_or(Ok(()), Err)
}

/// Learns the moves of every shard from the leader of its owner, and of each later owner. Returns the epoch of the
/// resulting map.
pub(crate) async fn refresh_from_all_leaders(inner: &Inner, until: Option<Instant>) -> Result<Epoch, Status> {
    let mut asked = BTreeSet::new();
    loop {
        let (map, routing) = inner.router.versioned_map();
        let owners = map.map.owners.iter().copied();
        // An owner that is closed has passed its shards on, so keep asking until the map names their new owners.
        let next: BTreeSet<GroupId> =
            owners.filter(|group| !asked.contains(group) || map.closed.contains(group)).collect();
        if next.is_empty() {
            return Ok(routing.epoch);
        }
        let learned = join_all(next.iter().map(|group| refresh_from_leader(inner, *group, until))).await;
        learned.into_iter().collect::<Result<(), Status>>()?;
        asked.extend(next);
    }
}

//! Follows shards that move between groups.
//!
//! A group that no longer has a shard answers `Moved`, and its nodes know the new owner. For a few milliseconds the new
//! owner answers `Moved`, too. A group that is down says nothing, so the [retry loop](crate::request) looks for moves itself.

use std::future::Future;
use std::time::Duration;

use drachma_protocol::ids::{Epoch, GroupId, NodeId};
use drachma_protocol::message::client::{Call, MapDone, ReadCall, Response};
use drachma_protocol::placement::map::ShardMap;
use tokio::time::Instant;

use crate::backoff::Backoff;
use crate::batch::join_all;
use crate::level::position;
use crate::request::within;
use crate::router::Seen;
use crate::single::{self, pause};
use crate::{Client, Inner, Status};

/// Maximum number of times that a read of all groups begins.
const WALKS: u32 = 16;

/// The reason why a group has no answer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Miss {
    /// The request must be routed again. The node may know the new owner.
    Moved(Option<NodeId>),
    /// The request has ended.
    Over(Status),
}

impl From<Status> for Miss {
    fn from(status: Status) -> Miss {
        Miss::Over(status)
    }
}

/// The pauses of a request that follows its shards.
#[derive(Clone, Debug)]
pub(crate) struct Follower(Backoff);

impl Follower {
    pub(crate) fn new() -> Follower {
        Follower(Backoff::of_moves())
    }

    /// Waits until a request that was routed by the map `seen` should be routed again: not at all once there is a newer
    /// map, otherwise for a short pause.
    pub(crate) async fn follow(&mut self, inner: &Inner, seen: Seen, node: Option<NodeId>, until: Option<Instant>) {
        within(until, inner.router.refresh(seen, node)).await;
        if inner.router.map().1.epoch == seen.epoch {
            pause(&mut self.0, until).await;
        }
    }

    /// Follows a move, or returns the status of a request that has ended.
    pub(crate) async fn after(
        &mut self,
        inner: &Inner,
        seen: Seen,
        miss: Miss,
        until: Option<Instant>,
    ) -> Result<(), Status> {
        match miss {
            Miss::Over(status) => Err(status),
            Miss::Moved(_) if until.is_some_and(|until| until <= Instant::now()) => Err(Status::Unknown),
            Miss::Moved(node) => {
                self.follow(inner, seen, node, until).await;
                Ok(())
            }
        }
    }
}

impl Client {
    /// The shard map with every move that had ended before this call. Asks the leaders of all groups.
    ///
    /// # Errors
    /// `Unavailable` or `Unknown` if a group does not respond in time.
    pub async fn current_map(&self, deadline: Option<Duration>) -> Result<MapDone, Status> {
        learn_all(&self.inner, self.until(deadline)).await?;
        Ok(self.map())
    }

    /// Runs `walk`, which reads from all groups, and repeats it if a shard has moved meanwhile. So it sees each shard
    /// exactly once. Use it for lists by code or user data. `deadline` applies to each check, not to `walk`. An error
    /// of `walk` is returned at once, as the inner result.
    ///
    /// # Errors
    /// `Unavailable` or `Unknown` if a group does not respond in time; `Unknown` if shards have moved during each of 16
    /// walks.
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
    for _ in 0..WALKS {
        let (map, seen) = inner.router.map();
        await_arrivals(inner, &map.map, until()).await?;
        let found = walk().await;
        if found.is_err() || learn_all(inner, until()).await? == seen.epoch {
            return Ok(found);
        }
    }
    Err(Status::Unknown)
}

/// Waits until the shards that have moved are served again: a map names the new owner shortly before it has the shard.
async fn await_arrivals(inner: &Inner, map: &ShardMap, until: Option<Instant>) -> Result<(), Status> {
    let asked = map.moved().into_iter().map(|moved| {
        let account = ShardMap::reserved(moved.shard);
        let call = move |deadline, epoch| Call::Read(ReadCall { account, deadline, epoch });
        single::ask(inner, account, until, call, |response| matches!(response, Response::Read(_)).then_some(()))
    });
    // Only the owner of an account denies it.
    let failed =
        join_all(asked).await.into_iter().find_map(|asked| asked.result?.err().filter(|it| *it != Status::Denied));
    failed.map_or(Ok(()), Err)
}

/// Learns the moves of every group from its leader. Returns the epoch of the resulting map.
async fn learn_all(inner: &Inner, until: Option<Instant>) -> Result<Epoch, Status> {
    let groups: Vec<GroupId> = inner.router.map().0.groups.iter().map(|nodes| nodes.group).collect();
    let learned = join_all(groups.into_iter().map(|group| learn(inner, group, until))).await;
    learned.into_iter().collect::<Result<(), Status>>()?;
    Ok(inner.router.map().1.epoch)
}

/// Learns every move from or to a group that had ended before this call.
pub(crate) async fn learn(inner: &Inner, group: GroupId, until: Option<Instant>) -> Result<(), Status> {
    let mut backoff = Backoff::of_requests();
    loop {
        match position(inner, group, false, None, until).await {
            Ok((_, Some(leader))) if within(until, inner.router.learn_from(leader)).await == Some(true) => {
                return Ok(());
            }
            Err(Miss::Over(status)) => return Err(status),
            _ => pause(&mut backoff, until).await,
        }
    }
}

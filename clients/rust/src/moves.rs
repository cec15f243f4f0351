//! Follows shards that move between groups.
//!
//! A group that no longer has a shard answers `Moved`, and its nodes know the new owner. For a few milliseconds the new
//! owner answers `Moved`, too. A group that is down says nothing, so the [retry loop](crate::request) looks for moves itself.

use drachma_protocol::ids::NodeId;
use tokio::time::{Instant, sleep};

use crate::backoff::Backoff;
use crate::race::within;
use crate::router::Seen;
use crate::{Inner, Status};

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
            within(until, sleep(self.0.pause())).await;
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

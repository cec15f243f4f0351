//! Follows shards and accounts that move between groups.
//!
//! A group that no longer has them answers `Moved`, and its nodes know the new owner. For a few milliseconds the new
//! owner answers `Moved`, too. A group that is down says nothing, so the [retry loop](crate::request) looks for moves
//! itself.

use drachma_protocol::ids::NodeId;
use tokio::time::{Instant, sleep};

use crate::backoff::Backoff;
use crate::race::within;
use crate::route::RoutingContext;
use crate::{Inner, Status};

/// The reason why a group has no answer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum GroupError {
    /// The request must be routed again. The node may know the new owner.
    Moved(Option<NodeId>),
    /// The request has ended.
    Failed(Status),
}

impl From<Status> for GroupError {
    fn from(status: Status) -> GroupError {
        GroupError::Failed(status)
    }
}

/// For this many rounds, a request assumes that any move that the client learns of concerns its own data, and that the
/// old owner knows the new one.
const OPTIMISTIC_ROUNDS: u32 = 4;

/// The pauses of a request that follows its data.
#[derive(Clone, Debug)]
pub(crate) struct Rerouter {
    backoff: Backoff,
    rounds: u32,
}

impl Rerouter {
    pub(crate) fn new() -> Rerouter {
        Rerouter { backoff: Backoff::for_moves(), rounds: 0 }
    }

    /// Waits until a request should be routed again: not at all if there is news of a move, otherwise for a short
    /// pause.
    pub(crate) async fn await_new_route(
        &mut self,
        inner: &Inner,
        routed: &RoutingContext,
        node: Option<NodeId>,
        until: Option<Instant>,
    ) {
        let is_optimistic = self.rounds < OPTIMISTIC_ROUNDS;
        self.rounds = self.rounds.wrapping_add(1);
        // Ask other nodes, too: one that is cut off from an account's new group never learns the account's location.
        let node = if is_optimistic || self.rounds.is_multiple_of(2) { node } else { None };
        within(until, inner.router.refresh(routed, node)).await;
        // The epoch rises when data moves. The version also rises when the client learns an account's location, which
        // other requests may cause all the time. So after the first rounds, only a new epoch skips the pause.
        let current = inner.router.version();
        if current.epoch == routed.routed_at.epoch && (current.version == routed.routed_at.version || !is_optimistic) {
            within(until, sleep(self.backoff.pause())).await;
        }
    }

    /// Follows a move, or returns the status of a request that has ended.
    pub(crate) async fn on_error(
        &mut self,
        inner: &Inner,
        routed: &RoutingContext,
        error: GroupError,
        until: Option<Instant>,
    ) -> Result<(), Status> {
        match error {
            GroupError::Failed(status) => Err(status),
            GroupError::Moved(_) if until.is_some_and(|until| until <= Instant::now()) => Err(Status::Unknown),
            GroupError::Moved(node) => {
                self.await_new_route(inner, routed, node, until).await;
                Ok(())
            }
        }
    }
}

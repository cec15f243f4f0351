//! Asks a group's leader for its log position and its shards.

use std::collections::BTreeSet;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::{Call, RefusalReason, Response};
use drachma_protocol::message::level::{PositionCall, PositionDone};
use drachma_protocol::time::Span;
use tokio::time::Instant;

use crate::maps;
use crate::moves::{GroupError, Rerouter};
use crate::race::within;
use crate::request::{AttemptResult, RetryLoop};
use crate::route::RoutingContext;
use crate::single::on_unexpected_response;
use crate::{Inner, Status};

/// Gets the position of a group, which includes everything acknowledged before, and the leader that has reported it.
/// With `everywhere`, the response also says whether every replica has reached that position.
///
/// Fails with `Moved` if the group is closed, or if it is down and has lost a shard or an account since `routed`.
pub(crate) async fn leader_position(
    inner: &Inner,
    group: GroupId,
    everywhere: bool,
    routed: Option<&RoutingContext>,
    until: Option<Instant>,
) -> Result<(PositionDone, Option<NodeId>), GroupError> {
    let epoch = inner.router.version().epoch;
    let call = |deadline: Span| Call::Position(PositionCall { everywhere, deadline, epoch });
    let mut retries = RetryLoop::new(&inner.router, group, BTreeSet::from([group]), until);
    if let Some(routed) = routed {
        retries = retries.routed_by(routed);
    }
    loop {
        match retries.next_response(&call).await {
            AttemptResult::Answer(Response::Position(done)) => return Ok((done, retries.last_node())),
            AttemptResult::Answer(_) => on_unexpected_response(&mut retries, group),
            AttemptResult::Refused(RefusalReason::Moved) => return Err(GroupError::Moved(None)),
            AttemptResult::Refused(RefusalReason::Malformed) => return Err(Status::Unknown.into()),
            AttemptResult::Refused(_) => retries.retry(),
            AttemptResult::GaveUp => return Err(retries.status().into()),
        }
    }
}

/// Learns every move from or to a group that had ended before this call.
pub(crate) async fn refresh_from_leader(inner: &Inner, group: GroupId, until: Option<Instant>) -> Result<(), Status> {
    let mut rerouter = Rerouter::new();
    loop {
        let route = inner.router.route([]);
        if maps::is_gone(&route.map, group) {
            return Ok(());
        }
        match leader_position(inner, group, false, None, until).await {
            Ok((_, Some(leader))) if within(until, inner.router.learn_from(leader)).await == Some(true) => {
                return Ok(());
            }
            Err(GroupError::Failed(status)) => return Err(status),
            _ => rerouter.await_new_route(inner, &route.routed, None, until).await,
        }
    }
}

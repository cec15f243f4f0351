//! Asks a group's leader for its log position and its shards.

use std::collections::BTreeSet;

use drachma_types::ids::{GroupId, NodeId};
use drachma_types::message::client::{Call, Response, Why};
use drachma_types::message::level::{PositionCall, PositionDone};
use drachma_types::time::Span;
use tokio::time::Instant;

use crate::maps;
use crate::moves::{Follower, Miss};
use crate::race::within;
use crate::request::{AttemptResult, RetryLoop};
use crate::route::Routed;
use crate::single::wrong_answer;
use crate::{Inner, Status};

/// Gets the position of a group, which includes everything acknowledged before, and the leader that has reported it. If
/// the group was chosen by a route, it ends if the group is down and has lost a shard or an account since. It ends in
/// any case if the group is closed.
pub(crate) async fn position(
    inner: &Inner,
    group: GroupId,
    everywhere: bool,
    routed: Option<&Routed>,
    until: Option<Instant>,
) -> Result<(PositionDone, Option<NodeId>), Miss> {
    let epoch = inner.router.map().1.epoch;
    let call = |deadline: Span| Call::Position(PositionCall { everywhere, deadline, epoch });
    let mut retries = RetryLoop::new(&inner.router, group, BTreeSet::from([group]), until);
    if let Some(routed) = routed {
        retries = retries.routed_by(routed);
    }
    loop {
        match retries.answer(&call).await {
            AttemptResult::Answer(Response::Position(done)) => return Ok((done, retries.last())),
            AttemptResult::Answer(_) => wrong_answer(&mut retries, group),
            AttemptResult::Refused(Why::Moved) => return Err(Miss::Moved(None)),
            AttemptResult::Refused(Why::Malformed) => return Err(Status::Unknown.into()),
            AttemptResult::Refused(_) => retries.again(false),
            AttemptResult::Over => return Err(retries.status().into()),
        }
    }
}

/// Learns every move from or to a group that had ended before this call.
pub(crate) async fn learn(inner: &Inner, group: GroupId, until: Option<Instant>) -> Result<(), Status> {
    let mut rerouter = Follower::new();
    loop {
        let route = inner.router.route([]);
        if maps::is_gone(&route.map, group) {
            return Ok(());
        }
        match position(inner, group, false, None, until).await {
            Ok((_, Some(leader))) if within(until, inner.router.learn_from(leader)).await == Some(true) => {
                return Ok(());
            }
            Err(Miss::Over(status)) => return Err(status),
            _ => rerouter.follow(inner, &route.routed, None, until).await,
        }
    }
}

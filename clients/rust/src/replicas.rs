//! Reads from any replica.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::level::{ReplicaReadCall, ReplicaReadDone};
use drachma_protocol::model::{Operation, Reason, Reply};
use drachma_protocol::time::Span;
use tokio::time::{Instant, sleep, timeout_at};

use crate::backoff::{Backoff, random};
use crate::batch::join_all;
use crate::moves::GroupError;
use crate::race::{race, within};
use crate::round_trips::span;
use crate::route::RoutingContext;
use crate::single::pause;
use crate::{Inner, Status};

/// Replicas that have not responded for this long, plus the network's allowance, are skipped.
const REPLICA_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest wait for a replica whose responses are still arriving over a narrow link.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct ReplicaAnswer {
    pub(crate) replies: Vec<Reply>,
    pub(crate) slot: Slot,
    pub(crate) age: Option<Duration>,
}

/// The nodes of a group, in the order in which a read tries them.
pub(crate) fn read_order(inner: &Inner, group: GroupId) -> Vec<NodeId> {
    let mut nodes = inner.router.readers(group);
    let turn = usize::try_from(random() % nodes.len().max(1) as u64).unwrap_or(0);
    nodes.rotate_left(turn);
    nodes.sort_by_key(|node| !inner.preferred_nodes.contains(node));
    inner.router.sort_responsive_first(&mut nodes);
    nodes
}

/// Asks the replicas in turn, and concurrently if one is slow, until one responds. For a session (`settled`) each is
/// asked once. Otherwise the rounds are repeated until the deadline, because any reachable replica can respond.
/// Returns `None` if no replica has applied enough.
pub(crate) async fn read_from_any(
    inner: &Inner,
    group: GroupId,
    routed: &RoutingContext,
    operations: &[Operation],
    after: Slot,
    settled: bool,
    until: Option<Instant>,
) -> Result<Option<ReplicaAnswer>, GroupError> {
    let mut backoff = Backoff::for_requests();
    loop {
        let reads = read_order(inner, group).into_iter().map(|node| async move {
            match ask(inner, (group, node), operations, after, settled, until).await? {
                Response::ReplicaRead(done) if done.slot >= after => {
                    return Some(to_answer(done, operations.len()).map(Some).map_err(GroupError::Failed));
                }
                Response::Refused(refused) if refused.why == RefusalReason::Moved => {
                    return Some(Err(GroupError::Moved(Some(node))));
                }
                Response::Refused(refused) if refused.why == RefusalReason::Malformed => {
                    return Some(Err(Status::Unknown.into()));
                }
                Response::Refused(refused) if refused.why == RefusalReason::Denied => {
                    return Some(Err(Status::Denied.into()));
                }
                Response::Refused(refused) => {
                    tracing::debug!(%group, %node, why = ?refused.why, "trying the next replica");
                }
                _ => tracing::error!(%group, %node, "unexpected response"),
            }
            None
        });
        if let Some(found) = race(reads.collect(), inner.router.hedge_delay()).await {
            return found;
        }
        if until.is_some_and(|until| until <= Instant::now()) {
            return Err(crate::request::status(&inner.router, [&group]).into());
        }
        if settled {
            return Ok(None);
        }
        inner.router.queue_locate(routed);
        if inner.router.take_probe_turn() {
            within(until, inner.router.probe_map(group)).await;
        }
        if inner.router.has_lost(&BTreeSet::from([group]), routed.routed_at) || inner.router.is_closed(group) {
            return Err(GroupError::Moved(None));
        }
        pause(&mut backoff, until).await;
    }
}

fn to_answer(done: ReplicaReadDone, count: usize) -> Result<ReplicaAnswer, Status> {
    let ReplicaReadDone { slot, age, found } = done;
    let found = found.ok_or(Status::Rejected(Reason::TooLarge))?;
    if found.len() != count {
        return Err(Status::Unknown);
    }
    let age = age.map(|age| Duration::from_micros(age.0));
    Ok(ReplicaAnswer { replies: found.into_iter().map(|found| found.reply).collect(), slot, age })
}

/// The responses of all voters of a group that have its state; `None` for those that have not applied enough in time.
pub(crate) async fn read_from_all(
    inner: &Inner,
    group: GroupId,
    operations: &[Operation],
    after: Slot,
    until: Option<Instant>,
) -> Result<Vec<Option<ReplicaReadDone>>, GroupError> {
    let nodes = inner.router.nodes(group);
    if nodes.is_empty() {
        return Err(GroupError::Moved(None));
    }
    join_all(nodes.into_iter().map(|node| read_from_one(inner, (group, node), operations, after, until)))
        .await
        .into_iter()
        .collect()
}

async fn read_from_one(
    inner: &Inner,
    at: (GroupId, NodeId),
    operations: &[Operation],
    after: Slot,
    until: Option<Instant>,
) -> Result<Option<ReplicaReadDone>, GroupError> {
    let (group, node) = at;
    let mut backoff = Backoff::for_requests();
    loop {
        match ask(inner, at, operations, after, true, until).await {
            Some(Response::ReplicaRead(done)) if done.slot >= after => return Ok(Some(done)),
            Some(Response::Refused(refused)) if refused.why == RefusalReason::Moved => {
                return Err(GroupError::Moved(Some(node)));
            }
            Some(Response::Refused(refused))
                if matches!(refused.why, RefusalReason::Malformed | RefusalReason::Denied) =>
            {
                return Ok(None);
            }
            _ if until.is_some_and(|until| until <= Instant::now()) => return Ok(None),
            // The replica was replaced, so the read begins again with the new members.
            _ if !inner.router.nodes(group).contains(&node) => return Err(GroupError::Moved(None)),
            answer => {
                if answer.is_none() && inner.router.take_probe_turn() {
                    inner.router.request_refresh(None);
                }
                pause(&mut backoff, until).await;
            }
        }
    }
}

/// Whether two responses have different data with the same version.
pub(crate) fn differ<'a>(answers: impl Iterator<Item = &'a ReplicaReadDone>) -> bool {
    let mut known: BTreeMap<(usize, Slot), &Reply> = BTreeMap::new();
    let found = answers.flat_map(|done| done.found.iter().flatten().enumerate());
    found.into_iter().any(|(index, found)| *known.entry((index, found.version)).or_insert(&found.reply) != &found.reply)
}

/// Asks one replica once; `None` if it does not respond.
async fn ask(
    inner: &Inner,
    at: (GroupId, NodeId),
    operations: &[Operation],
    after: Slot,
    settled: bool,
    until: Option<Instant>,
) -> Option<Response> {
    let operations = operations.to_vec();
    let epoch = inner.router.map().map.epoch;
    let call = |deadline| Call::ReplicaRead(ReplicaReadCall { operations, after, settled, deadline, epoch });
    ask_node(inner, at, call, until).await
}

/// Sends a call to one replica once; `None` if it does not respond. `call` gets the time that the replica has left.
pub(crate) async fn ask_node(
    inner: &Inner,
    (group, node): (GroupId, NodeId),
    call: impl FnOnce(Span) -> Call,
    until: Option<Instant>,
) -> Option<Response> {
    let link = inner.router.link(node)?;
    let now = Instant::now();
    let deadline = until.map_or(REPLICA_TIMEOUT, |until| REPLICA_TIMEOUT.min(until - now));
    let request = Request { group, call: call(span(deadline)) };
    let response = async {
        let (connection, _) = link.connect().await.ok()?;
        connection.send(&request).await.ok()?.await
    };
    let silence = async {
        sleep(REPLICA_TIMEOUT + inner.router.network_allowance()).await;
        while now.elapsed() < ARRIVAL_TIMEOUT && link.connection().is_some_and(|open| open.is_receiving()) {
            sleep(REPLICA_TIMEOUT).await;
        }
    };
    let asking = within(until, async {
        tokio::select! {
            biased;
            response = response => response,
            () = silence => None,
        }
    });
    tokio::pin!(asking);
    let answer = match timeout_at(now + inner.router.hedge_delay(), &mut asking).await {
        Ok(answer) => answer,
        Err(_) => {
            inner.router.mark_silent(node);
            asking.await
        }
    };
    match answer.flatten() {
        Some(answer) => {
            inner.router.mark_responsive(node);
            if matches!(&answer, Response::Refused(refused) if refused.why == RefusalReason::WrongNode) {
                inner.router.request_refresh(Some(node));
            }
            Some(answer)
        }
        None => {
            link.start_connecting(); // This determines whether the node is reachable.
            None
        }
    }
}

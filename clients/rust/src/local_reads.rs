//! Reads rows of the history from the nearest replica, without confirmation.
//!
//! The replica may lag by any amount, so a row that it lacks proves nothing. A *local read* is only a shortcut: it is
//! tried once, and after any failure the caller reads with confirmation.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::client::{Call, Request, Response, VersionedReply};
use drachma_protocol::message::level::ReplicaReadCall;
use drachma_protocol::model::{OPERATIONS_LIMIT, Operation, Reply};
use drachma_protocol::time::Span;
use tokio::time::{Instant, timeout_at};

use crate::Inner;
use crate::batch::join_all;
use crate::connection::Connection;
use crate::transaction::{route, split_by_group, subjects_of};

/// After a timeout, a replica is skipped for this many times as long, so a hanging one delays few reads.
const SKIP_FACTOR: u32 = 32;

/// The replicas that have not responded in time, each with when to try it again.
#[derive(Default)]
pub(crate) struct SkippedReplicas(Mutex<BTreeMap<(GroupId, NodeId), Instant>>);

impl SkippedReplicas {
    fn contains(&self, group: GroupId, node: NodeId) -> bool {
        let mut skipped = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        skipped.retain(|_, until| Instant::now() < *until);
        skipped.contains_key(&(group, node))
    }

    fn insert(&self, group: GroupId, node: NodeId, duration: Duration) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert((group, node), Instant::now() + duration);
    }
}

/// The reply to each read; `None` if the nearest replica gives none.
pub(crate) async fn read(inner: &Inner, reads: &[Operation], until: Option<Instant>) -> Vec<Option<Reply>> {
    let mut replies = vec![None; reads.len()];
    let shares = split_by_group(&route(inner, subjects_of(reads)), reads, &mut replies);
    let answers = shares.iter().map(|(group, share)| read_group(inner, *group, &share.operations, until));
    for (share, found) in shares.values().zip(join_all(answers).await) {
        for (index, reply) in share.indexes.iter().zip(found) {
            replies[*index] = Some(reply);
        }
    }
    replies
}

/// The replies to the first reads, up to the first failure.
async fn read_group(inner: &Inner, group: GroupId, reads: &[Operation], until: Option<Instant>) -> Vec<Reply> {
    let mut replies = Vec::with_capacity(reads.len());
    while let Some(next) = reads[replies.len()..].chunks(OPERATIONS_LIMIT).next() {
        let found = ask(inner, group, next, until).await.unwrap_or_default();
        let before = replies.len();
        replies
            .extend(found.into_iter().map(|found| found.reply).take_while(|reply| !matches!(reply, Reply::Later(_))));
        if replies.len() == before {
            break;
        }
    }
    replies
}

async fn ask(
    inner: &Inner,
    group: GroupId,
    reads: &[Operation],
    until: Option<Instant>,
) -> Option<Vec<VersionedReply>> {
    let (node, connection) = nearest_replica(inner, group)?;
    // An unsettled read would make the replica ask its leader for its age. The deadline keeps it from waiting.
    let epoch = inner.router.version().epoch;
    let call = ReplicaReadCall { operations: reads.to_vec(), after: Slot(0), settled: true, deadline: Span(0), epoch };
    let request = Request { group, call: Call::ReplicaRead(call) };
    // By then, the leader would have answered a confirmed read.
    let timeout = inner.router.hedge_delay();
    let give_up_at = Instant::now() + timeout;
    let asking = async { connection.send(&request).await.ok()?.await };
    let Ok(response) = timeout_at(until.map_or(give_up_at, |until| until.min(give_up_at)), asking).await else {
        if Instant::now() >= give_up_at {
            inner.skipped_replicas.insert(group, node, timeout * SKIP_FACTOR);
        }
        return None;
    };
    let Response::ReplicaRead(done) = response? else { return None };
    inner.router.mark_responsive(node);
    done.found.filter(|found| found.len() == reads.len())
}

/// A connected replica on a preferred node, or else the leader's, which at least saves the confirmation. Among several
/// preferred nodes the leader comes first, because its replica lags least.
fn nearest_replica(inner: &Inner, group: GroupId) -> Option<(NodeId, Arc<Connection>)> {
    let leader = inner.router.next_node(group, |_| false);
    let mut nodes = inner.router.readers(group);
    nodes.retain(|node| inner.preferred_nodes.contains(node) || Some(*node) == leader);
    nodes.sort_by_key(|node| (!inner.preferred_nodes.contains(node), Some(*node) != leader));
    for node in nodes.into_iter().filter(|node| !inner.skipped_replicas.contains(group, *node)) {
        let Some(link) = inner.router.link(node) else { continue };
        match link.connection() {
            Some(connection) => return Some((node, connection)),
            None => link.start_connecting(),
        }
    }
    None
}

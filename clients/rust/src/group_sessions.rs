//! Per-group sessions, and account creation, which needs them.
//!
//! These sessions let a group recognize a repeated command. They are unrelated to the public `Session`, which provides
//! consistency levels.
//!
//! A session is registered in a group when the first command there needs it. A command keeps its session and sequence
//! number in all attempts. A group that does not know the session has not executed the command under it, but may have
//! executed an earlier attempt under a previous session. Registering again and resending is still right, because
//! creating an account is idempotent: accounts created by an earlier attempt return `Exists`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use drachma_protocol::ids::{AccountId, GroupId, NodeId, Session, SessionId};
use drachma_protocol::message::client::{Call, RefusalReason, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{BATCH_LIMIT, CreateResult, NewAccount};
use drachma_protocol::wire::codec::{Encode, encode_array_len, to_vec};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::backoff::random;
use crate::moves::{GroupError, Rerouter};
use crate::race::{first_completed, within};
use crate::request::{AttemptResult, RetryLoop};
use crate::route::{Route, RoutingContext, RoutingVersion};
use crate::single::on_unexpected_response;
use crate::{Inner, Status};

/// Maximum number of commands in flight per session.
const WINDOW: usize = 1024;

type SessionCell = Arc<tokio::sync::Mutex<Option<Session>>>;

/// The sessions of this client: one id, registered in each group that needs it.
pub(crate) struct Sessions {
    id: SessionId,
    next: AtomicU64,
    // A cell stays locked during registration, so that it happens only once.
    groups: Mutex<BTreeMap<GroupId, SessionCell>>,
    window: Semaphore,
}

impl Sessions {
    /// A new session id, not registered anywhere.
    pub(crate) fn new() -> Sessions {
        let id = SessionId(u128::from(random()) << 64 | u128::from(random()));
        Sessions { id, next: AtomicU64::new(1), groups: Mutex::default(), window: Semaphore::new(WINDOW) }
    }

    fn sequence(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    fn cell(&self, group: GroupId) -> SessionCell {
        let mut groups = self.groups.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(groups.entry(group).or_default())
    }

    /// The session in `group`. Registers it if there is none, or if the group has lost it (`lost`).
    async fn in_group(
        &self,
        inner: &Inner,
        group: GroupId,
        routed: &RoutingContext,
        lost: Option<Session>,
        deadline: Option<Instant>,
    ) -> Result<Session, GroupError> {
        let cell = self.cell(group);
        let timeout_status = || crate::request::status(&inner.router, [&group]);
        let mut session = within(deadline, cell.lock()).await.ok_or_else(timeout_status)?;
        if let Some(session) = *session
            && Some(session) != lost
        {
            return Ok(session);
        }
        let registered = self.register(inner, group, routed, deadline).await?;
        Ok(*session.insert(registered))
    }

    async fn register(
        &self,
        inner: &Inner,
        group: GroupId,
        routed: &RoutingContext,
        deadline: Option<Instant>,
    ) -> Result<Session, GroupError> {
        let body = Bytes::from(to_vec(&self.id));
        let epoch = routed.routed_at.epoch;
        let call = |deadline| {
            let body = body.clone();
            let kind = CommandKind::Register;
            Call::Command(ClientCommand { kind, session: None, sequence: 0, deadline, epoch, count: 1, body })
        };
        let mut retries = RetryLoop::new(&inner.router, group, BTreeSet::from([group]), deadline).routed_by(routed);
        loop {
            match retries.next_response(&call).await {
                AttemptResult::Answer(Response::Registered(session)) if session.id == self.id => return Ok(session),
                AttemptResult::Answer(_) => on_unexpected_response(&mut retries, group),
                AttemptResult::Refused(RefusalReason::Moved) => return Err(GroupError::Moved(None)),
                AttemptResult::Refused(RefusalReason::Malformed) => return Err(Status::Unknown.into()),
                AttemptResult::Refused(_) => retries.retry(false),
                AttemptResult::GaveUp => return Err(retries.status().into()),
            }
        }
    }
}

/// The result for one account.
pub(crate) type CreationResult = Result<CreateResult, Status>;

/// New accounts in one command.
struct Chunk {
    group: GroupId,
    routed_at: RoutingVersion,
    items: Vec<(usize, NewAccount)>,
}

/// The result of a chunk.
struct ChunkResult {
    results: Vec<(usize, CreationResult)>,
    // Accounts that the group does not own.
    moved: Vec<(usize, NewAccount)>,
    node: Option<NodeId>,
}

/// Creates all accounts. Returns one result for each, in order.
pub(crate) async fn create(inner: &Inner, accounts: &[NewAccount], deadline: Option<Instant>) -> Vec<CreationResult> {
    let mut results = vec![Ok(CreateResult::Moved); accounts.len()];
    let mut pending: Vec<(usize, NewAccount)> = accounts.iter().copied().enumerate().collect();
    let mut rerouter = Rerouter::new();
    let mut running = Vec::new();
    // A group's `Moved` is never final, however often it repeats: during a handover, no group has the shard.
    loop {
        let route = inner.router.route(ids(&pending));
        let routed_at = route.routed.routed_at;
        for chunk in split(&route, pending) {
            let mut rerouter = rerouter.clone();
            running.push(Box::pin(async move {
                let report = execute_chunk(inner, chunk, deadline).await;
                if !report.moved.is_empty() {
                    rerouter
                        .await_new_route(
                            inner,
                            &RoutingContext { routed_at, accounts: ids(&report.moved) },
                            report.node,
                            deadline,
                        )
                        .await;
                }
                (report, rerouter)
            }));
        }
        if running.is_empty() {
            return results;
        }
        let report;
        (report, rerouter) = first_completed(&mut running).await;
        for (index, result) in report.results {
            results[index] = result;
        }
        pending = report.moved;
    }
}

fn ids(items: &[(usize, NewAccount)]) -> Vec<AccountId> {
    items.iter().map(|(_, account)| account.id).collect()
}

/// Splits accounts into commands. Reserved ids and those outside all ranges cannot be created anywhere, and stay
/// `Moved`.
fn split(route: &Route, items: Vec<(usize, NewAccount)>) -> Vec<Chunk> {
    let mut chunks: Vec<Chunk> = Vec::new();
    // For each group, the index of the chunk that is being filled.
    let mut filling: BTreeMap<GroupId, usize> = BTreeMap::new();
    for item in items {
        let id = item.1.id;
        let is_reserved = route.shards().layout.is_reserved(id) || id.needs_label();
        let Some(group) = route.owner_of(id) else { continue };
        if is_reserved {
            continue;
        }
        let chunk_index = filling.entry(group).or_insert(usize::MAX);
        if chunks.get(*chunk_index).is_none_or(|chunk| chunk.items.len() == BATCH_LIMIT) {
            *chunk_index = chunks.len();
            chunks.push(Chunk { group, routed_at: route.routed.routed_at, items: Vec::new() });
        }
        chunks[*chunk_index].items.push(item);
    }
    chunks
}

/// Resends a chunk until there is a response, or the deadline passes.
async fn execute_chunk(inner: &Inner, chunk: Chunk, deadline: Option<Instant>) -> ChunkResult {
    let Chunk { group, routed_at, items } = chunk;
    let routed = RoutingContext { routed_at, accounts: ids(&items) };
    let epoch = routed_at.epoch;
    let mut body = Vec::with_capacity(8 + items.len() * 16);
    encode_array_len(&mut body, items.len());
    for (_, account) in &items {
        account.encode(&mut body);
    }
    let body = Bytes::from(body);
    let count = u32::try_from(items.len()).unwrap_or(u32::MAX);
    let same_for_all = |result: CreationResult, node| ChunkResult {
        results: items.iter().map(|(index, _)| (*index, result)).collect(),
        moved: Vec::new(),
        node,
    };
    let Some(_permit) = within(deadline, inner.sessions.window.acquire()).await else {
        return same_for_all(Err(Status::Unknown), None);
    };
    let mut lost = None;
    let mut sequence = inner.sessions.sequence();
    let mut retries = RetryLoop::new(&inner.router, group, BTreeSet::from([group]), deadline).routed_by(&routed);
    loop {
        let session = match inner.sessions.in_group(inner, group, &routed, lost, deadline).await {
            Ok(session) => session,
            Err(GroupError::Moved(node)) => return ChunkResult { results: Vec::new(), moved: items, node },
            Err(GroupError::Failed(status)) => return same_for_all(Err(status), None),
        };
        let call = |deadline| {
            let kind = CommandKind::CreateAccounts;
            let session = Some(session);
            let body = body.clone();
            Call::Command(ClientCommand { kind, session, sequence, deadline, epoch, count, body })
        };
        match retries.next_response(&call).await {
            AttemptResult::Answer(Response::Created(done)) if done.results.len() == items.len() => {
                return report(&items, &done.results, retries.last_node());
            }
            AttemptResult::Answer(_) => on_unexpected_response(&mut retries, group),
            AttemptResult::Refused(RefusalReason::Moved) => {
                return ChunkResult { results: Vec::new(), moved: items, node: retries.last_node() };
            }
            AttemptResult::Refused(RefusalReason::UnknownSession) => {
                lost = Some(session);
                retries.retry(false);
            }
            AttemptResult::Refused(RefusalReason::SessionWindow) => {
                // Later commands have pushed this one out of the window, so it needs a new number.
                sequence = inner.sessions.sequence();
                retries.retry(false);
            }
            AttemptResult::Refused(RefusalReason::Malformed) => {
                tracing::error!(%group, "a node rejected a command as malformed");
                return same_for_all(Err(Status::Unknown), None);
            }
            AttemptResult::Refused(_) => retries.retry(false),
            AttemptResult::GaveUp => return same_for_all(Err(retries.status()), None),
        }
    }
}

fn report(items: &[(usize, NewAccount)], results: &[CreateResult], node: Option<NodeId>) -> ChunkResult {
    let mut report = ChunkResult { results: Vec::new(), moved: Vec::new(), node };
    for (item, result) in items.iter().zip(results) {
        match result {
            CreateResult::Moved => report.moved.push(*item),
            CreateResult::Denied => report.results.push((item.0, Err(Status::Denied))),
            other => report.results.push((item.0, Ok(*other))),
        }
    }
    report
}

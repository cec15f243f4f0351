//! Creates accounts by number, with one command for each group.
//!
//! A group does not recognize a repeated command, and need not: an account that an earlier attempt created has the
//! result `Exists`.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, GroupId, NodeId};
use drachma_protocol::message::client::{Call, RefusalReason, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{BATCH_LIMIT, CreateResult, NewAccount};
use tokio::time::Instant;

use crate::moves::Rerouter;
use crate::race::first_completed;
use crate::request::{AttemptResult, RetryLoop, command};
use crate::route::{Route, RoutingContext, RoutingVersion};
use crate::single::on_unexpected_response;
use crate::{Inner, Status};

/// The result for one account.
pub(crate) type CreationResult = Result<CreateResult, Status>;

/// An account without a result.
#[derive(Clone, Copy)]
struct PendingAccount {
    /// Its position in the caller's list.
    index: usize,
    account: NewAccount,
    /// Whether an attempt at its previous group may have created it.
    is_in_doubt: bool,
}

/// New accounts in one command.
struct Chunk {
    group: GroupId,
    items: Vec<PendingAccount>,
}

/// The result of a chunk.
struct ChunkResult {
    // By position in the caller's list.
    results: Vec<(usize, CreationResult)>,
    // Accounts that the group does not own.
    moved: Vec<PendingAccount>,
    // The node that responded, and may know their owner.
    node: Option<NodeId>,
}

/// Creates all accounts. Returns one result for each, in order.
pub(crate) async fn create(inner: &Inner, accounts: &[NewAccount], deadline: Option<Instant>) -> Vec<CreationResult> {
    let mut results = vec![Ok(CreateResult::Moved); accounts.len()];
    let unsent = |(index, &account)| PendingAccount { index, account, is_in_doubt: false };
    let mut pending: Vec<PendingAccount> = accounts.iter().enumerate().map(unsent).collect();
    let mut rerouter = Rerouter::new();
    let mut running = Vec::new();
    // A group's `Moved` is never final, however often it repeats: during a handover, no group has the shard.
    loop {
        let route = inner.router.route(ids(&pending));
        let routed_at = route.routed.routed_at;
        for chunk in split(&route, pending) {
            let mut rerouter = rerouter.clone();
            running.push(Box::pin(async move {
                let report = execute_chunk(inner, chunk, routed_at, deadline).await;
                if !report.moved.is_empty() {
                    let routed = RoutingContext { routed_at, accounts: ids(&report.moved) };
                    rerouter.await_new_route(inner, &routed, report.node, deadline).await;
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

fn ids(items: &[PendingAccount]) -> Vec<AccountId> {
    items.iter().map(|item| item.account.id).collect()
}

/// Splits accounts into commands. Reserved ids and those outside all ranges cannot be created anywhere, and stay
/// `Moved`.
fn split(route: &Route, items: Vec<PendingAccount>) -> Vec<Chunk> {
    let mut chunks: Vec<Chunk> = Vec::new();
    // For each group, the index of the chunk that is being filled.
    let mut filling: BTreeMap<GroupId, usize> = BTreeMap::new();
    for item in items {
        let id = item.account.id;
        let is_reserved = route.shards().layout.is_reserved(id) || id.needs_label();
        let Some(group) = route.owner_of(id) else { continue };
        if is_reserved {
            continue;
        }
        let chunk_index = filling.entry(group).or_insert(usize::MAX);
        if chunks.get(*chunk_index).is_none_or(|chunk| chunk.items.len() == BATCH_LIMIT) {
            *chunk_index = chunks.len();
            chunks.push(Chunk { group, items: Vec::new() });
        }
        chunks[*chunk_index].items.push(item);
    }
    chunks
}

/// Resends a chunk until there is a response, or the deadline passes.
async fn execute_chunk(
    inner: &Inner,
    Chunk { group, items }: Chunk,
    routed_at: RoutingVersion,
    deadline: Option<Instant>,
) -> ChunkResult {
    let routed = RoutingContext { routed_at, accounts: ids(&items) };
    let command = command(CommandKind::CreateAccounts, routed_at.epoch, items.iter().map(|item| &item.account));
    let call = |deadline| Call::Command(ClientCommand { deadline, ..command.clone() });
    let for_all = |result: CreationResult| vec![result; items.len()];
    let mut retries = RetryLoop::new(&inner.router, group, BTreeSet::from([group]), deadline).routed_by(&routed);
    let mut is_answered = false;
    let results = loop {
        match retries.next_response(&call).await {
            AttemptResult::Answer(Response::Created(done)) if done.results.len() == items.len() => {
                is_answered = true;
                break done.results.into_iter().map(Ok).collect();
            }
            AttemptResult::Answer(_) => on_unexpected_response(&mut retries, group),
            AttemptResult::Refused(RefusalReason::Moved) => break for_all(Ok(CreateResult::Moved)),
            AttemptResult::Refused(RefusalReason::Malformed) => {
                tracing::error!(%group, "a node rejected a command as malformed");
                break for_all(Err(Status::Unknown));
            }
            AttemptResult::Refused(_) => retries.retry(),
            AttemptResult::GaveUp => break for_all(Err(retries.status())),
        }
    };

    // A denial is only reported if no other attempt can have created the account while the user still had the right.
    let is_denied = |result: &CreationResult| matches!(result, Ok(CreateResult::Denied) | Err(Status::Denied));
    let had_no_effect = if results.iter().any(is_denied) {
        retries.take_other_attempts().have_no_effect().await
    } else {
        // Accounts that have moved are sent on at once, so an attempt that is still open counts as executed. Only the
        // answered one has certainly not created them.
        if is_answered {
            retries.count_refusal();
        }
        retries.all_refused()
    };

    let mut report = ChunkResult { results: Vec::new(), moved: Vec::new(), node: retries.last_node() };
    for (mut item, result) in items.into_iter().zip(results) {
        item.is_in_doubt |= !had_no_effect;
        if result == Ok(CreateResult::Moved) {
            report.moved.push(item);
        } else if is_denied(&result) {
            report.results.push((item.index, Err(if item.is_in_doubt { Status::Unknown } else { Status::Denied })));
        } else {
            report.results.push((item.index, result));
        }
    }
    report
}

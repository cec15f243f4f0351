//! Batches of transfers: splits them into commands by group and kind, and sends each until every transfer has a final
//! result.
//!
//! The transfers of a command have the same debit group and kind: either all accounts are in that group, or the credit
//! accounts are elsewhere. A command is resent, without the transfers that are final by then, until all are final or
//! the deadline passes. Every transfer keeps its id, so none is executed twice. If an account has moved, its transfers
//! are routed again.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use drachma_protocol::ids::{AccountId, GroupId, NodeId, TransferId};
use drachma_protocol::message::client::{Call, RefusalReason, Response, TransactionDone, TransfersDone};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{BATCH_LIMIT, ItemResult, Outcome, Reason, Transfer, TransferResult};
use drachma_protocol::wire::frame::LIMIT_CLIENT;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::task::{coop, yield_now};
use tokio::time::{Instant, timeout};

use crate::batcher::{Batchable, Batcher, Groups, Lane, execute_batched};
use crate::moves::Rerouter;
use crate::race::first_completed;
use crate::request::{AttemptResult, RetryLoop, TYPICAL_TRANSFER_BYTES, command, status};
use crate::route::{Route, RoutingContext, RoutingVersion};
use crate::single::on_unexpected_response;
use crate::{Answer, Inner, Status};

/// Maximum encoded size of a transfer: five 128-bit numbers of 18 bytes, numbers of 9, 5, 5 and 3, and the head.
const TRANSFER_BYTES: usize = 5 * 18 + 9 + 5 + 5 + 3 + 1;
// A full batch with its envelope fits a client's frame, whatever its content.
const _: () = assert!(BATCH_LIMIT * TRANSFER_BYTES + 1024 <= LIMIT_CLIENT);

/// Maximum number of transfers per command: a node processes the first part of a batch while the next arrives.
const MAX_CHUNK_TRANSFERS: usize = 4096;
/// A command with at least this many transfers waits for capacity in the group's window.
const LARGE_CHUNK_TRANSFERS: usize = 256;

/// In a window, a transfer across groups counts as this many transfers within a group.
const CROSS_GROUP_WEIGHT: usize = 4;
/// Interval at which a chunk in the window checks whether one of its groups has become unavailable.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A transfer in progress.
struct Item {
    // Its index in the caller's batch.
    index: usize,
    // The credit account's group, if any owns it.
    credit: Option<GroupId>,
    attempts: u32,
    // According to the coordinator's last response, a participant is unreachable.
    unavailable: bool,
}

impl Item {
    fn answer(&self, status: Status) -> Answer {
        Answer { status, replayed: false, attempts: self.attempts }
    }
}

/// The transfers of one command.
struct Chunk {
    group: GroupId,
    kind: CommandKind,
    routed_at: RoutingVersion,
    items: Vec<Item>,
}

/// The result of a chunk: answers, and transfers that must be routed again.
struct ChunkResult {
    answers: Vec<(usize, Answer)>,
    moved: Vec<Item>,
    // The node that reported the move.
    node: Option<NodeId>,
}

/// Executes all transfers. Returns one answer for each, in order.
pub(crate) async fn transfers(inner: &Arc<Inner>, transfers: &[Transfer], deadline: Option<Instant>) -> Vec<Answer> {
    // `execute_batch` is boxed, because its future is large, and a single transfer rarely needs it.
    let [transfer] = transfers else { return Box::pin(execute_batch(inner, transfers, deadline)).await };
    let ([home, target], routed_at) = inner.router.groups_of([transfer.debit, transfer.credit]);
    let groups = home.zip(target).and_then(|(home, target)| Groups::of(home, [target]));
    let Some(groups) = groups.filter(|groups| transfer.id != TransferId(0) && groups.are_others_available(inner))
    else {
        return Box::pin(execute_batch(inner, transfers, deadline)).await;
    };
    match execute_batched(inner, Lane::of_transfer(groups), groups, routed_at, *transfer, deadline).await {
        (Some(answer), _) => vec![answer],
        (None, sent) => {
            let mut answers = Box::pin(execute_batch(inner, transfers, deadline)).await;
            for answer in &mut answers {
                answer.attempts += sent.attempts;
            }
            answers
        }
    }
}

impl Batchable for Transfer {
    const LIMIT: usize = BATCH_LIMIT;
    type Answer = Answer;

    fn kind(lane: Lane) -> CommandKind {
        if lane.is_across { CommandKind::TransfersAcrossAtOnce } else { CommandKind::TransfersAtOnce }
    }

    fn accounts(&self) -> impl Iterator<Item = AccountId> {
        [self.debit, self.credit].into_iter()
    }

    fn batcher(inner: &Inner) -> &Batcher<Transfer> {
        &inner.transfers
    }

    fn results(response: Response, count: usize) -> Option<Vec<TransactionDone>> {
        let Response::Transfers(done) = response else { return None };
        let to_done = |item: ItemResult| TransactionDone { replayed: item.replayed, ..item.result.into() };
        results(count, &done).map(|results| results.into_iter().map(to_done).collect())
    }

    fn answer(TransactionDone { result, replayed, .. }: TransactionDone, attempts: u32) -> Option<Answer> {
        match result {
            TransferResult::Done(outcome) => Some(Answer { status: Status::from(outcome), replayed, attempts }),
            _ => None,
        }
    }

    fn without_outcome(status: Status, attempts: u32) -> Answer {
        Answer { status, replayed: false, attempts }
    }
}

/// Executes the transfers in commands of their own, without those of other callers.
async fn execute_batch(inner: &Inner, transfers: &[Transfer], deadline: Option<Instant>) -> Vec<Answer> {
    let unknown = Answer { status: Status::Unknown, replayed: false, attempts: 0 };
    let mut answers = vec![unknown; transfers.len()];
    let item = |index| Item { index, credit: None, attempts: 0, unavailable: false };
    let mut unrouted: Vec<Item> = (0..transfers.len()).map(item).collect();
    let mut rerouter = Rerouter::new();
    let mut running = Vec::new();
    // Each chunk follows a move on its own, so that none waits for another one's group.
    loop {
        let route = inner.router.route(accounts(transfers, &unrouted));
        let routed_at = route.routed.routed_at;
        for chunk in split(&route, transfers, unrouted, &mut answers) {
            let mut rerouter = rerouter.clone();
            running.push(Box::pin(async move {
                let chunk_result = execute_chunk(inner, transfers, chunk, deadline).await;
                if !chunk_result.moved.is_empty() {
                    let routed = RoutingContext { routed_at, accounts: accounts(transfers, &chunk_result.moved) };
                    rerouter.await_new_route(inner, &routed, chunk_result.node, deadline).await;
                }
                (chunk_result, rerouter)
            }));
        }
        if running.is_empty() {
            return answers;
        }
        let chunk_result;
        (chunk_result, rerouter) = first_completed(&mut running).await;
        for (index, answer) in chunk_result.answers {
            answers[index] = answer;
        }
        unrouted = chunk_result.moved;
    }
}

fn accounts(transfers: &[Transfer], items: &[Item]) -> Vec<AccountId> {
    items.iter().flat_map(|item| [transfers[item.index].debit, transfers[item.index].credit]).collect()
}

/// Splits transfers into commands. Some get their answer here: an id belongs to its debit account, so if no group owns
/// that account, the transfer cannot be executed or recorded. And transfers with the id 0 could not be distinguished.
fn split(route: &Route, transfers: &[Transfer], items: Vec<Item>, answers: &mut [Answer]) -> Vec<Chunk> {
    let mut chunks: Vec<Chunk> = Vec::new();
    // For each group and kind, the index of the chunk being filled.
    let mut filling: BTreeMap<(GroupId, bool), usize> = BTreeMap::new();
    for mut item in items {
        let transfer = &transfers[item.index];
        if transfer.id == TransferId(0) {
            answers[item.index] = item.answer(Status::Rejected(Reason::ZeroId));
            continue;
        }
        let Some(group) = route.owner_of(transfer.debit) else {
            answers[item.index] = item.answer(Status::Rejected(Reason::NoSuchAccount));
            continue;
        };
        item.credit = route.owner_of(transfer.credit);
        // The debit account's group rejects and records transfers to accounts without an owner.
        let across = item.credit.is_some_and(|credit| credit != group);
        let chunk_index = filling.entry((group, across)).or_insert(usize::MAX);
        if chunks.get(*chunk_index).is_none_or(|chunk| chunk.items.len() == MAX_CHUNK_TRANSFERS) {
            let kind = if across { CommandKind::TransfersAcross } else { CommandKind::Transfers };
            *chunk_index = chunks.len();
            chunks.push(Chunk { group, kind, routed_at: route.routed.routed_at, items: Vec::new() });
        }
        chunks[*chunk_index].items.push(item);
    }
    chunks
}

/// Executes a chunk. A large one first waits for capacity in the group's window.
async fn execute_chunk(inner: &Inner, transfers: &[Transfer], chunk: Chunk, deadline: Option<Instant>) -> ChunkResult {
    let is_large = chunk.items.len() >= LARGE_CHUNK_TRANSFERS;
    // Transfers to an unavailable group wait until their deadline, and would block the window for all others.
    let credits: BTreeSet<GroupId> = chunk.items.iter().filter_map(|item| item.credit).collect();
    let is_blocked = || credits.iter().any(|group| inner.router.is_unavailable(*group));
    if !is_large || is_blocked() {
        return retry(inner, transfers, chunk, deadline, is_large).await;
    }
    let window = inner.windows.of(chunk.group, chunk.kind);
    let weight = if chunk.kind == CommandKind::TransfersAcross { CROSS_GROUP_WEIGHT } else { 1 };
    let Some(permit) = window.acquire(chunk.items.len() * TYPICAL_TRANSFER_BYTES * weight, deadline).await else {
        let answers =
            chunk.items.iter().map(|item| (item.index, answer_at_deadline(inner, chunk.group, item))).collect();
        return ChunkResult { answers, moved: Vec::new(), node: None };
    };
    let mut retrying = pin!(retry(inner, transfers, chunk, deadline, true));
    while !is_blocked() {
        if let Ok(report) = timeout(OUTAGE_CHECK_INTERVAL, &mut retrying).await {
            window.release(permit);
            return report;
        }
    }
    // An outage says nothing about the group's capacity, so the window keeps its size.
    drop(permit);
    retrying.await
}

/// Resends a chunk until all its transfers are final, one has moved, or the deadline passes.
async fn retry(
    inner: &Inner,
    transfers: &[Transfer],
    chunk: Chunk,
    deadline: Option<Instant>,
    is_large: bool,
) -> ChunkResult {
    let Chunk { group, kind, routed_at, mut items } = chunk;
    let routed = RoutingContext { routed_at, accounts: accounts(transfers, &items) };
    let epoch = routed_at.epoch;
    let needed: BTreeSet<GroupId> = items.iter().filter_map(|item| item.credit).chain([group]).collect();
    let mut retries = RetryLoop::new(&inner.router, group, needed, deadline).routed_by(&routed);
    if is_large {
        retries.limit_hedging();
    }
    let mut report = ChunkResult { answers: Vec::with_capacity(items.len()), moved: Vec::new(), node: None };
    let mut counted = 0;
    let mut sent = command(kind, epoch, items.iter().map(|item| &transfers[item.index]));
    loop {
        let attempt =
            retries.next_response(&|deadline| Call::Command(ClientCommand { deadline, ..sent.clone() })).await;
        let attempts = retries.attempts() - counted;
        counted = retries.attempts();
        for item in &mut items {
            item.attempts += attempts;
        }
        match attempt {
            AttemptResult::Answer(Response::Transfers(done)) => match results(items.len(), &done) {
                Some(results) => {
                    let before = items.len();
                    items = record_results(items, &results, &mut report);
                    if items.is_empty() || !report.moved.is_empty() {
                        report.moved.append(&mut items);
                        break;
                    }
                    // How soon to resend depends on why the remaining transfers have no outcome.
                    if items.len() == before && results.iter().all(|item| item.result == TransferResult::Retry) {
                        retries.retry_after_handover();
                    } else if items.len() == before && items.iter().all(|item| item.unavailable) {
                        retries.retry_after_outage();
                    } else {
                        if items.len() < before {
                            retries.record_progress();
                        }
                        retries.retry();
                    }
                    if items.len() < before {
                        sent = command(kind, epoch, items.iter().map(|item| &transfers[item.index]));
                    }
                }
                None => on_unexpected_response(&mut retries, group),
            },
            AttemptResult::Answer(_) => on_unexpected_response(&mut retries, group),
            AttemptResult::Refused(RefusalReason::Moved) => {
                report.moved.append(&mut items);
                break;
            }
            AttemptResult::Refused(RefusalReason::Malformed) => {
                tracing::error!(%group, ?kind, "a node rejected a command as malformed");
                report.answers.extend(items.iter().map(|item| (item.index, item.answer(Status::Unknown))));
                break;
            }
            AttemptResult::Refused(_) => retries.retry(),
            AttemptResult::GaveUp if retries.status() == Status::Denied => {
                report.answers.extend(items.iter().map(|item| (item.index, item.answer(Status::Denied))));
                break;
            }
            AttemptResult::GaveUp => {
                report.answers.extend(items.iter().map(|item| (item.index, answer_at_deadline(inner, group, item))));
                break;
            }
        }
    }
    if !report.moved.is_empty() {
        report.node = retries.last_node();
    }
    report
}

/// The result of each transfer, in order, including those that a response omits because they have just committed.
/// `None` if the response does not match the request.
pub(crate) fn results(count: usize, done: &TransfersDone) -> Option<Vec<ItemResult>> {
    let mut listed = vec![None; count];
    for item in &done.items {
        let entry = listed.get_mut(usize::try_from(item.index).ok()?)?;
        if entry.replace(*item).is_some() {
            return None;
        }
    }
    let committed = |index| ItemResult { index, result: TransferResult::Done(Outcome::Committed), replayed: false };
    Some(listed.into_iter().zip(0..).map(|(item, index)| item.unwrap_or(committed(index))).collect())
}

/// Removes the transfers that are final or moved, and returns the others.
fn record_results(items: Vec<Item>, results: &[ItemResult], report: &mut ChunkResult) -> Vec<Item> {
    let mut rest = Vec::new();
    for (mut item, ItemResult { result, replayed, .. }) in items.into_iter().zip(results) {
        item.unavailable = *result == TransferResult::Unavailable;
        match result {
            TransferResult::Done(outcome) => {
                report
                    .answers
                    .push((item.index, Answer { replayed: *replayed, ..item.answer(Status::from(*outcome)) }));
            }
            TransferResult::Moved => report.moved.push(item),
            TransferResult::Denied => report.answers.push((item.index, item.answer(Status::Denied))),
            TransferResult::Retry | TransferResult::Unavailable | TransferResult::Unknown | TransferResult::Waiting => {
                rest.push(item)
            }
        }
    }
    rest
}

fn answer_at_deadline(inner: &Inner, group: GroupId, item: &Item) -> Answer {
    let groups = [Some(group), item.credit];
    let status = if item.unavailable { Status::Unavailable } else { status(&inner.router, groups.iter().flatten()) };
    item.answer(status)
}

/// Runs several futures concurrently, and returns all their outputs, in order. Polls only those that were woken.
pub(crate) async fn join_all<T, F: Future<Output = T>>(futures: impl IntoIterator<Item = F>) -> Vec<T> {
    let mut running = FuturesUnordered::new();
    for (index, future) in futures.into_iter().enumerate() {
        running.push(future.map(move |value| (index, value)));
    }
    let mut results: Vec<Option<T>> = (0..running.len()).map(|_| None).collect();
    while let Some((index, value)) = running.next().await {
        results[index] = Some(value);
        // Once the task's cooperative budget is spent, the other futures would only return `Pending`.
        if !coop::has_budget_remaining() {
            yield_now().await;
        }
    }
    results.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn many_futures_are_only_polled_when_they_can_continue_and_keep_their_order() {
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..1000).map(|_| oneshot::channel::<usize>()).unzip();
        let polls = &Cell::new(0);
        let counted = receivers.into_iter().map(|mut receiver| {
            poll_fn(move |context| {
                polls.set(polls.get() + 1);
                receiver.poll_unpin(context)
            })
        });
        let send = async {
            for (index, sender) in senders.into_iter().enumerate().rev() {
                if index % 250 == 249 {
                    yield_now().await;
                }
                sender.send(index).unwrap();
            }
        };
        let (results, ()) = tokio::join!(join_all(counted), send);
        assert_eq!(results, (0..1000).map(Ok).collect::<Vec<_>>());
        assert!(polls.get() < 2100, "{} polls", polls.get());
    }
}

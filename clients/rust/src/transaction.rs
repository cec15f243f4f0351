//! Transactions, and reads of several keys and accounts as one snapshot.
//!
//! A transaction goes to the group that owns its first account or key: if that group owns all of its data, to the log,
//! otherwise to its coordinator. It is resent with the same id until it is final. A small transaction
//! is first combined with others (`batcher`).
//!
//! **Reads across groups** need no transaction while nothing changes. Each group is read twice: first its leader's
//! applied state, then, after all groups have responded, linearizably. Data that has the same version both times did
//! not change in between, so all of it existed at the same moment. Data that changed is read again. If some is in
//! doubt, or keeps changing, a transaction reads it under locks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use drachma_protocol::ids::{AccountId, GroupId, TransferId};
use drachma_protocol::message::changes::full_ownership_checksum;
use drachma_protocol::message::client::{
    Call, QueryCall, QueryDone, RefusalReason, Response, TransactionDone, TransactionItem, VersionedReply,
};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{
    KeyList, KeyPage, List, ListPage, OPERATIONS_LIMIT, Operation, Outcome, Reason, Reply, SMALL_TRANSACTIONS_LIMIT,
    ScanRows, Subject, Transaction, TransferResult,
};
use drachma_protocol::wire::codec::{Encode, Nothing, to_vec_with_capacity};
use drachma_protocol::wire::frame::LIMIT_CLIENT;
use tokio::time::Instant;

use crate::backoff::random;
use crate::batch::join_all;
use crate::batcher::{Batchable, Batcher, Groups, Lane, PriorAttempts, execute_batched};
use crate::maps;
use crate::moves::{GroupError, Rerouter};
use crate::request::{AttemptResult, RetryLoop};
use crate::route::{Route, RoutingContext};
use crate::single::on_unexpected_response;
use crate::{Inner, Status, TransactionAnswer};

/// Maximum difference in bytes between a request and its body.
pub(crate) const ENVELOPE_BYTES: usize = 1024;
/// Enough for an encoded payment with a reference and some metadata.
const TYPICAL_PAYMENT_BYTES: usize = 384;
/// Maximum number of optimistic attempts before a read across groups takes locks.
const OPTIMISTIC_READ_ATTEMPTS: u32 = 3;

/// A transaction that is small enough to share a command with others.
#[derive(Clone, PartialEq)]
pub(crate) struct SmallTransaction {
    encoded: Bytes,
    accounts: Vec<AccountId>,
    is_unrecorded: bool,
}

/// Maximum encoded size of a transaction that is combined with others. Such a transaction cannot exceed the limit of
/// operations.
const SMALL_TRANSACTION_BYTES: usize = 1000;
const _: () = assert!(SMALL_TRANSACTION_BYTES / 3 < OPERATIONS_LIMIT); // An operation takes at least three bytes.

impl Encode for SmallTransaction {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.encoded);
    }
}

impl Batchable for SmallTransaction {
    // Together they have at most the usual size of an entry in the log.
    const LIMIT: usize = SMALL_TRANSACTIONS_LIMIT;
    type Answer = TransactionAnswer;

    fn kind(lane: Lane) -> CommandKind {
        if lane.is_across { CommandKind::TransactionsAcrossAtOnce } else { CommandKind::TransactionsAtOnce }
    }

    fn accounts(&self) -> impl Iterator<Item = AccountId> {
        self.accounts.iter().copied()
    }

    fn is_unrecorded(&self) -> bool {
        self.is_unrecorded
    }

    fn batcher(inner: &Inner) -> &Batcher<SmallTransaction> {
        &inner.transactions
    }

    fn results(response: Response, count: usize) -> Option<Vec<TransactionDone>> {
        let Response::Transactions(done) = response else { return None };
        let mut results = vec![TransferResult::Done(Outcome::Committed).into(); count];
        for TransactionItem { index, done } in done.items {
            *results.get_mut(usize::try_from(index).ok()?)? = done;
        }
        Some(results)
    }

    fn answer(done: TransactionDone, attempts: u32) -> Option<TransactionAnswer> {
        match done.result {
            TransferResult::Done(outcome) => {
                Some(TransactionAnswer { attempts, ..TransactionAnswer::of(outcome, done) })
            }
            _ => None,
        }
    }

    fn without_outcome(status: Status, attempts: u32) -> TransactionAnswer {
        TransactionAnswer { attempts, ..TransactionAnswer::without_outcome(status) }
    }
}

/// Executes a transaction.
pub(crate) async fn transact(
    inner: &Arc<Inner>,
    transaction: &Transaction,
    deadline: Option<Instant>,
) -> TransactionAnswer {
    if transaction.id == TransferId(0) {
        return TransactionAnswer::unsent(Reason::ZeroId);
    }
    let body = Bytes::from(to_vec_with_capacity(transaction, TYPICAL_PAYMENT_BYTES));
    let mut sent = PriorAttempts::default();
    // A malformed one would invalidate the whole command.
    if body.len() <= SMALL_TRANSACTION_BYTES
        && transaction.validation_error().is_none()
        && let Some((groups, RoutingContext { routed_at, accounts })) = groups_for_batching(inner, transaction)
    {
        let lane = Lane::of_transaction(groups, transaction);
        let small = SmallTransaction { encoded: body.clone(), accounts, is_unrecorded: transaction.is_unrecorded };
        match execute_batched(inner, lane, groups, routed_at, small, deadline).await {
            (Some(done), _) => {
                let replies = done.replies.or_else(|| default_replies(transaction, done.status));
                return TransactionAnswer { replies, ..done };
            }
            (None, attempts) => sent = attempts,
        }
    }
    // Boxed, because futures are moved, and the one for a separate transaction is large and rarely needed.
    Box::pin(execute_unbatched(inner, transaction, body, sent, deadline)).await
}

/// Routes a request with these accounts, keys and names.
pub(crate) fn route<'a>(inner: &Inner, subjects: impl Iterator<Item = Subject<'a>>) -> Route {
    inner.router.route(subjects.filter_map(Subject::anchor))
}

/// The account or key of each read.
pub(crate) fn subjects_of(reads: &[Operation]) -> impl Iterator<Item = Subject<'_>> {
    reads.iter().filter_map(|read| read.subjects()[0])
}

/// The groups of a transaction, if it can be combined with others.
fn groups_for_batching(inner: &Inner, transaction: &Transaction) -> Option<(Groups, RoutingContext)> {
    let route = route(inner, transaction.subjects());
    let home = route.owner(transaction.subjects().next()?)?;
    let groups = Groups::of(home, transaction.subjects().filter_map(|subject| route.owner(subject)))?;
    let can_be_combined = !groups.is_across() || (transaction.is_small() && groups.are_others_available(inner));
    can_be_combined.then_some((groups, route.routed))
}

/// Sends a transaction in a command of its own, after it was `sent` together with others.
async fn execute_unbatched(
    inner: &Inner,
    transaction: &Transaction,
    body: Bytes,
    sent: PriorAttempts,
    deadline: Option<Instant>,
) -> TransactionAnswer {
    if body.len() > LIMIT_CLIENT - ENVELOPE_BYTES {
        return TransactionAnswer::unsent(Reason::TooLarge);
    }
    let mut rerouter = Rerouter::new();
    let mut attempts = sent.attempts;
    let mut had_no_effect = !sent.is_in_doubt;
    loop {
        let route = route(inner, transaction.subjects());
        let first = transaction.txn(route.shards()).first;
        let Some(group) = route.owner_of(first) else { return TransactionAnswer::unsent(Reason::NoSuchAccount) };
        let needed: BTreeSet<GroupId> =
            transaction.subjects().filter_map(|subject| route.owner(subject)).chain([group]).collect();
        let kind = if needed.len() > 1 { CommandKind::TransactionAcross } else { CommandKind::Transaction };
        let epoch = route.routed.routed_at.epoch;
        let count = 1;
        let call = |deadline| Call::Command(ClientCommand { kind, deadline, epoch, count, body: body.clone() });
        let mut retries = RetryLoop::new(&inner.router, group, needed, deadline).routed_by(&route.routed);
        let ended = send_until_final(&mut retries, group, &call, sent.waited_for).await;
        attempts += retries.attempts();
        let Some(ended) = ended else {
            had_no_effect &= retries.all_refused();
            rerouter.await_new_route(inner, &route.routed, retries.last_node(), deadline).await;
            continue;
        };

        // A denial is only reported if no other attempt can have committed while the user still had the right. The same
        // goes for the failed condition of an unrecorded transaction, which may be due to its own commit.
        let copies = retries.take_other_attempts();
        let claims_no_effect = match ended.status {
            Status::Denied => needs_final_denial(transaction),
            Status::Rejected(Reason::Condition) => transaction.is_unrecorded,
            _ => false,
        };
        if claims_no_effect && !(had_no_effect && copies.have_no_effect().await) {
            return TransactionAnswer { attempts, ..TransactionAnswer::without_outcome(Status::Unknown) };
        }
        let replies = ended.replies.or_else(|| default_replies(transaction, ended.status));
        return TransactionAnswer { attempts, replies, ..ended };
    }
}

/// Whether a transaction has a name or manages accounts. Callers take its denial to mean that this call had no effect.
fn needs_final_denial(transaction: &Transaction) -> bool {
    let manages = |operation: &Operation| {
        matches!(operation, Operation::Create(_) | Operation::Close(_) | Operation::Open(_) | Operation::Update(_))
    };
    transaction.naming.is_some() || transaction.operations.iter().any(manages)
}

/// The replies of a commit whose operations all return `Done`. Groups do not store these, so a retry gets none.
pub(crate) fn default_replies(transaction: &Transaction, status: Status) -> Option<Vec<Reply>> {
    let all = status == Status::Committed && !transaction.operations.iter().any(Operation::has_reply);
    all.then(|| vec![Reply::Done(Nothing {}); transaction.operations.len()])
}

/// Resends a transaction to one group until it is final; returns `None` if the data has moved.
async fn send_until_final(
    retries: &mut RetryLoop<'_>,
    group: GroupId,
    call: &(impl Fn(drachma_protocol::time::Span) -> Call + Sync),
    mut waited_for: Option<u32>,
) -> Option<TransactionAnswer> {
    let mut unavailable = false;
    loop {
        match retries.next_response(call).await {
            AttemptResult::Answer(Response::Transaction(done)) => match done.result {
                TransferResult::Done(outcome) => return Some(TransactionAnswer::of(outcome, done)),
                TransferResult::Moved => {
                    retries.count_refusal();
                    return None;
                }
                TransferResult::Denied => return Some(TransactionAnswer::without_outcome(Status::Denied)),
                TransferResult::Retry => {
                    unavailable = false;
                    waited_for = done.waited_for.or(waited_for);
                    retries.count_refusal();
                    retries.retry_after_handover();
                }
                TransferResult::Unavailable => {
                    unavailable = true;
                    retries.retry_after_outage();
                }
                _ => {
                    unavailable = false;
                    retries.retry();
                }
            },
            AttemptResult::Answer(_) => on_unexpected_response(retries, group),
            AttemptResult::Refused(RefusalReason::Moved) => return None,
            AttemptResult::Refused(RefusalReason::Malformed) => {
                tracing::error!(%group, "a node rejected a transaction as malformed");
                return Some(TransactionAnswer::without_outcome(Status::Unknown));
            }
            AttemptResult::Refused(_) => retries.retry(),
            AttemptResult::GaveUp => {
                let status = if unavailable { Status::Unavailable } else { retries.status() };
                return Some(TransactionAnswer { waited_for, ..TransactionAnswer::without_outcome(status) });
            }
        }
    }
}

impl TransactionAnswer {
    pub(crate) fn of(outcome: Outcome, done: TransactionDone) -> TransactionAnswer {
        let TransactionDone { replayed, replies, decision, revision, .. } = done;
        TransactionAnswer {
            replayed,
            replies,
            decision,
            revision,
            ..TransactionAnswer::without_outcome(outcome.into())
        }
    }

    pub(crate) fn without_outcome(status: Status) -> TransactionAnswer {
        TransactionAnswer {
            status,
            replayed: false,
            replies: None,
            decision: None,
            revision: None,
            waited_for: None,
            attempts: 0,
        }
    }

    fn unsent(reason: Reason) -> TransactionAnswer {
        TransactionAnswer::without_outcome(Status::Rejected(reason))
    }
}

/// The reads of a request that one group answers.
#[derive(Default)]
pub(crate) struct GroupReads {
    /// The index of each operation in the request.
    pub(crate) indexes: Vec<usize>,
    pub(crate) operations: Vec<Operation>,
}

type ReadsByGroup = BTreeMap<GroupId, GroupReads>;

/// Splits reads by owner. Accounts without an owner do not exist, and get their reply here.
pub(crate) fn split_by_group(route: &Route, operations: &[Operation], replies: &mut [Option<Reply>]) -> ReadsByGroup {
    let mut shares = ReadsByGroup::new();
    for (index, operation) in operations.iter().enumerate() {
        let owner = operation.subjects()[0].and_then(|subject| route.owner(subject));
        match owner {
            Some(group) => {
                let share = shares.entry(group).or_default();
                share.indexes.push(index);
                share.operations.push(operation.clone());
            }
            None => replies[index] = Some(Reply::Done(Nothing {})),
        }
    }
    shares
}

/// Reads all keys and accounts as one snapshot. Returns one reply for each; `Done` for an account that does not exist.
pub(crate) async fn query(
    inner: &Arc<Inner>,
    operations: &[Operation],
    deadline: Option<Instant>,
) -> Result<Vec<Reply>, Status> {
    let mut rerouter = Rerouter::new();
    loop {
        let route = route(inner, subjects_of(operations));
        match read_optimistically(inner, &route, operations, deadline).await {
            Ok(Some(replies)) => return Ok(replies),
            Ok(None) => return read_with_locks(inner, operations, deadline).await,
            Err(error) => rerouter.on_error(inner, &route.routed, error, deadline).await?,
        }
    }
}

/// Reads without a transaction; returns `None` if some of the data is in doubt, or keeps changing.
async fn read_optimistically(
    inner: &Inner,
    route: &Route,
    operations: &[Operation],
    deadline: Option<Instant>,
) -> Result<Option<Vec<Reply>>, GroupError> {
    let mut replies = vec![None; operations.len()];
    let shares = split_by_group(route, operations, &mut replies);
    let routed = &route.routed;
    let read = async |kind: LeaderRead| -> Result<Option<Vec<Vec<VersionedReply>>>, GroupError> {
        let requests =
            shares.iter().map(|(group, share)| read_group(inner, *group, &share.operations, routed, kind, deadline));
        join_all(requests).await.into_iter().collect()
    };
    let mut before = if shares.len() > 1 { read(LeaderRead::Unconfirmed).await? } else { None };
    for _ in 0..OPTIMISTIC_READ_ATTEMPTS {
        let Some(found) = read(LeaderRead::Confirmed).await? else { break };
        // A single group's read is a snapshot by itself. Several groups must return the same versions twice in a row.
        if shares.len() > 1 && before.as_ref() != Some(&found) {
            before = Some(found);
            continue;
        }
        for (share, found) in shares.values().zip(found) {
            for (index, found) in share.indexes.iter().zip(found) {
                replies[*index] = Some(found.reply);
            }
        }
        return Ok(Some(replies.into_iter().flatten().collect()));
    }
    Ok(None)
}

/// Whether a leader confirms that it still leads before it answers, which makes the read linearizable.
#[derive(Clone, Copy)]
pub(crate) enum LeaderRead {
    Confirmed,
    Unconfirmed,
}

/// Reads the data of one group; returns `None` if some of it is in doubt.
pub(crate) async fn read_group(
    inner: &Inner,
    group: GroupId,
    share: &[Operation],
    routed: &RoutingContext,
    read: LeaderRead,
    deadline: Option<Instant>,
) -> Result<Option<Vec<VersionedReply>>, GroupError> {
    let mut retries = RetryLoop::new(&inner.router, group, BTreeSet::from([group]), deadline).routed_by(routed);
    let epoch = routed.routed_at.epoch;
    let confirmed = matches!(read, LeaderRead::Confirmed);
    let call = |deadline| Call::Query(QueryCall { operations: share.to_vec(), confirmed, deadline, epoch });
    loop {
        match retries.next_response(&call).await {
            AttemptResult::Answer(Response::Queried(done)) => match done.found {
                Some(found) if found.len() != share.len() => on_unexpected_response(&mut retries, group),
                found => return Ok(found),
            },
            AttemptResult::Answer(_) => on_unexpected_response(&mut retries, group),
            AttemptResult::Refused(RefusalReason::Moved) => return Err(GroupError::Moved(retries.last_node())),
            AttemptResult::Refused(RefusalReason::Malformed) => return Err(Status::Unknown.into()),
            AttemptResult::Refused(_) => retries.retry(),
            AttemptResult::GaveUp => return Err(retries.status().into()),
        }
    }
}

/// Reads a page of a list: from the owner of its account if it has one, otherwise from `group`.
pub(crate) async fn list(
    inner: &Inner,
    group: GroupId,
    list: List,
    deadline: Option<Instant>,
) -> Result<ListPage, Status> {
    let [page] = lists(inner, group, [list], deadline).await?;
    Ok(page)
}

/// As [`list`], for several lists of the same account, at one position of the log. They share the work that a group
/// does for a request, so the later pages may end early.
pub(crate) async fn lists<const N: usize>(
    inner: &Inner,
    group: GroupId,
    lists: [List; N],
    deadline: Option<Instant>,
) -> Result<[ListPage; N], Status> {
    let account = lists[0].of.account();
    let reads = lists.clone().map(Operation::List);
    let mut rerouter = Rerouter::new();
    loop {
        let route = inner.router.route(account);
        let group = account.and_then(|account| route.owner_of(account)).unwrap_or(group);
        if maps::is_gone(&route.map, group) {
            return match account {
                Some(_) => Err(Status::Rejected(Reason::NoSuchAccount)),
                None => Ok(lists.map(|list| ListPage { rows: list.of.no_rows(), next: None, by: Vec::new() })),
            };
        }
        match read_when_settled(inner, group, &route.routed, &reads, deadline).await {
            Ok(found) => {
                let pages = found.into_iter().map(page_of).collect::<Result<Vec<_>, Status>>()?;
                return pages.try_into().map_err(|_| Status::Unknown);
            }
            Err(error) => rerouter.on_error(inner, &route.routed, error, deadline).await?,
        }
    }
}

fn page_of(found: VersionedReply) -> Result<ListPage, Status> {
    match found.reply {
        Reply::Listed(page) => Ok(page),
        Reply::Done(_) => Err(Status::Rejected(Reason::NoSuchAccount)),
        Reply::Account(_) => Err(Status::Rejected(Reason::NoHistory)),
        _ => Err(Status::Unknown),
    }
}

/// Reads a page of keys: from one group if the range is within a part, otherwise from all groups that have shards.
pub(crate) async fn list_keys(inner: &Inner, list: &KeyList, deadline: Option<Instant>) -> Result<ScanRows, Status> {
    let reads = [Operation::Keys(list.clone())];
    let mut rerouter = Rerouter::new();
    loop {
        let route = route(inner, subjects_of(&reads));
        let groups: BTreeSet<GroupId> = match list.within_part() {
            Some(key) => route.owner(Subject::Key(key)).into_iter().collect(),
            None => route.shards().owners.iter().copied().collect(),
        };
        let read_page =
            async |group| match read_when_settled(inner, group, &route.routed, &reads, deadline).await?.pop() {
                Some(VersionedReply { reply: Reply::Keys(page), .. }) => Ok(page),
                _ => Err(GroupError::Failed(Status::Unknown)),
            };
        let pages = join_all(groups.into_iter().map(read_page)).await.into_iter().collect();
        let error = match pages {
            Ok(pages) => match KeyPage::merge(list, pages, full_ownership_checksum(&route.shards().layout)) {
                Some(page) => return Ok(page),
                // A shard is between two groups, or in a group that this client does not know yet.
                None => GroupError::Moved(None),
            },
            Err(error) => error,
        };
        rerouter.on_error(inner, &route.routed, error, deadline).await?;
    }
}

/// Reads the history or a list of one group, and repeats that while some of the data is in doubt. The group may defer any of the
/// reads with `Reply::Later`, except for the first.
pub(crate) async fn read_when_settled(
    inner: &Inner,
    group: GroupId,
    routed: &RoutingContext,
    reads: &[Operation],
    deadline: Option<Instant>,
) -> Result<Vec<VersionedReply>, GroupError> {
    let mut retries = RetryLoop::new(&inner.router, group, BTreeSet::from([group]), deadline).routed_by(routed);
    let epoch = routed.routed_at.epoch;
    let call = |deadline| Call::Query(QueryCall { operations: reads.to_vec(), confirmed: true, deadline, epoch });
    let fits = |found: &[VersionedReply]| found.len() == reads.len() && !matches!(found[0].reply, Reply::Later(_));
    loop {
        match retries.next_response(&call).await {
            AttemptResult::Answer(Response::Queried(QueryDone { found: None, .. })) => retries.retry(),
            AttemptResult::Answer(Response::Queried(QueryDone { found: Some(found), .. })) if fits(&found) => {
                return Ok(found);
            }
            AttemptResult::Answer(_) => on_unexpected_response(&mut retries, group),
            AttemptResult::Refused(RefusalReason::Moved) => return Err(GroupError::Moved(retries.last_node())),
            AttemptResult::Refused(RefusalReason::Malformed)
                if matches!(reads, [Operation::List(List { from: Some(_), .. }), ..]) =>
            {
                return Err(crate::Client::BAD_CURSOR.into());
            }
            AttemptResult::Refused(RefusalReason::Malformed) => return Err(Status::Unknown.into()),
            AttemptResult::Refused(_) => retries.retry(),
            AttemptResult::GaveUp => return Err(retries.status().into()),
        }
    }
}

/// Reads in a transaction, under locks. An account that does not exist rejects the whole transaction.
async fn read_with_locks(
    inner: &Arc<Inner>,
    operations: &[Operation],
    deadline: Option<Instant>,
) -> Result<Vec<Reply>, Status> {
    let id = TransferId(u128::from(random()) << 64 | u128::from(random()));
    let transaction = Transaction::new(id, Vec::new(), operations.to_vec());
    let done = transact(inner, &transaction, deadline).await;
    match (done.status, done.replies) {
        (Status::Committed, Some(replies)) => Ok(replies),
        (Status::Committed, None) => Err(Status::Unknown),
        (status, _) => Err(status),
    }
}

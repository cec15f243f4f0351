//! Requests with consistency levels, in a session.
//!
//! A [`Session`] records how far it has written and read in each group, as a [`SessionToken`]. So from any replica it
//! reads its own writes, and never less than it has seen before. The response to a write within one group contains the
//! group's position; after a write across groups, the session asks each group for it. Level `all` is met when every
//! replica of every group involved has the data.
//!
//! Reads at the levels `session` and `any` use the replicas of a group in turn, including read-only members, but no
//! witnesses: first those named as endpoints, if these are not all nodes, then the others in random order. If a replica
//! lags or is slow, the next one is asked, too. If no replica can serve a session, its leader does.
//!
//! A position says nothing about a shard that the session has used in another group: if the shard has moved away and
//! back, a lagging replica still has its old state. So the token also records in which groups it has seen each shard,
//! and the first read after a move gets the current position of the new owner. The token names an account by its
//! original shard, wherever the account is, so the same holds for accounts that move.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use drachma_protocol::ids::{AccountId, GroupId, ShardId, Slot, TransferId};
use drachma_protocol::message::client::{Call, RefusalReason, Response, TransactionDone};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::level::{Level, WriteCall, WriteResult};
use drachma_protocol::message::token::SessionToken;
use drachma_protocol::model::{
    Account, OPERATIONS_LIMIT, Operation, Reply, Subject, Transaction, Transfer, TransferResult,
};
use drachma_protocol::wire::codec::to_vec;
use drachma_protocol::wire::frame::LIMIT_CLIENT;
use tokio::time::Instant;

use crate::batch::{join_all, results};
use crate::conflict::{explain, explain_transaction};
use crate::history::{Invocation, RecordEnd};
use crate::moves::{GroupError, Rerouter};
use crate::position::{leader_position, refresh_from_leader};
use crate::race::within;
use crate::replicas;
use crate::request::{AttemptResult, RetryLoop};
use crate::route::Route;
use crate::single::on_unexpected_response;
use crate::transaction::{ENVELOPE_BYTES, LeaderRead, default_replies, read_group, route, split_by_group, subjects_of};
use crate::{Answer, Client, Inner, Status, TransactionAnswer};

/// The reason why a level is impossible.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum LevelError {
    /// A write at level `any` involves several groups. A move can separate accounts that were in one group.
    #[error("level `any` works only within one group; this request needs several")]
    SeveralGroups,
}

/// The token belongs to another cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("this session token belongs to another cluster")]
pub struct OtherCluster;

/// The reason why a read has no result.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ReadError {
    /// `Unavailable`, `Unknown`, or `Rejected` as described in [`Client::query`].
    Status(Status),
    /// At level `all`: two replicas of this group have different data at the same version. One of them is faulty.
    Differ(GroupId),
}

impl From<Status> for ReadError {
    fn from(status: Status) -> ReadError {
        ReadError::Status(status)
    }
}

/// An answer, and whether the consistency level was met.
#[derive(Clone, Debug)]
pub struct WithLevel<T> {
    pub answer: T,
    /// At level `all`: whether every replica has the data. At other levels, false if a write is final but the
    /// session did not get the groups' positions, so that its next reads may not include the write. At every level,
    /// false if the write is `Unavailable`, `Unknown` or `Denied`.
    pub level_met: bool,
}

#[derive(Clone, Debug)]
pub struct ReadAtLevel {
    /// One reply per operation; `Done` for an account that does not exist.
    pub replies: Vec<Reply>,
    /// The position in each group's log at which it was read.
    pub slots: BTreeMap<GroupId, Slot>,
    /// At level `any`: the maximum age of the state when the response left its replica; for several groups, that of the
    /// oldest. `None` if it is unknown, and at other levels.
    pub age: Option<Duration>,
    /// At level `all`: whether every replica has responded. Always true at other levels.
    pub level_met: bool,
}

/// A session, in which requests see the effects of earlier ones. Cheap to clone; clones are the same session.
#[derive(Clone)]
pub struct Session {
    client: Client,
    token: Arc<Mutex<SessionToken>>,
}

/// A write within one group.
struct SingleGroupWrite {
    kind: CommandKind,
    body: Bytes,
}

impl Client {
    /// A session that has not read or written anything yet.
    pub fn session(&self) -> Session {
        let token = SessionToken::new(self.inner.router.cluster());
        Session { client: self.clone(), token: Arc::new(Mutex::new(token)) }
    }

    /// Resumes the session of a token.
    ///
    /// # Errors
    /// If the token belongs to another cluster.
    pub fn resume(&self, token: SessionToken) -> Result<Session, OtherCluster> {
        if token.cluster() != self.inner.router.cluster() {
            return Err(OtherCluster);
        }
        Ok(Session { client: self.clone(), token: Arc::new(Mutex::new(token)) })
    }
}

impl Session {
    /// A token with everything that the session has seen so far.
    pub fn token(&self) -> SessionToken {
        self.with_token(|token| token.clone())
    }

    // No panic can leave the state inconsistent, so a poisoned lock is still usable.
    fn with_token<T>(&self, with: impl FnOnce(&mut SessionToken) -> T) -> T {
        with(&mut self.token.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn inner(&self) -> &Arc<Inner> {
        &self.client.inner
    }

    /// As [`Client::transfer`], with a consistency level.
    ///
    /// # Errors
    /// If the level is impossible for this transfer.
    pub async fn transfer(
        &self,
        transfer: Transfer,
        level: Level,
        deadline: Option<Duration>,
    ) -> Result<WithLevel<Answer>, LevelError> {
        let recording = self.client.record_start(Invocation::Transfer(&transfer), level);
        let mut done = self.send_transfer(transfer, level, deadline).await;
        match &done {
            Ok(done) => recording.end_transfer(&done.answer),
            Err(_) => recording.end_cancel(Err(Status::Unknown)), // Nothing was sent, so there is no outcome.
        }
        if let Ok(done) = &mut done {
            let until = self.client.until(deadline);
            explain(self.inner(), &[transfer], std::slice::from_mut(&mut done.answer), until).await;
        }
        done
    }

    async fn send_transfer(
        &self,
        transfer: Transfer,
        level: Level,
        deadline: Option<Duration>,
    ) -> Result<WithLevel<Answer>, LevelError> {
        let until = self.client.until(deadline);
        let map = self.inner().router.map();
        // The id 0 is invalid, and refused without sending the transfer.
        let is_sent = map.map.shard_of(transfer.debit).is_some() && transfer.id != TransferId(0);
        let subjects: Vec<_> =
            [transfer.debit, transfer.credit].map(Subject::Account).into_iter().filter(|_| is_sent).collect();
        let write = SingleGroupWrite { kind: CommandKind::Transfers, body: Bytes::from(to_vec(&vec![transfer])) };
        let ended = self.write(&subjects, &write, level, until).await?;
        let Some(WithLevel { answer: done, level_met }) = ended else {
            let answer = self.client.transfer_until(transfer, until).await;
            let level_met = self.observe_after_write(answer.status, &subjects, level, until).await;
            return Ok(WithLevel { answer, level_met });
        };
        let TransactionAnswer { status, replayed, attempts, .. } = done;
        Ok(WithLevel { answer: Answer { status, replayed, attempts }, level_met })
    }

    /// As [`Client::transact`], with a consistency level. An [unrecorded](Transaction::is_unrecorded) transaction waits
    /// for its outcome even at the level `any`.
    ///
    /// # Errors
    /// If the level is impossible for this transaction.
    pub async fn transact(
        &self,
        transaction: &Transaction,
        level: Level,
        deadline: Option<Duration>,
    ) -> Result<WithLevel<TransactionAnswer>, LevelError> {
        let recording = self.client.record_start(Invocation::Transact(transaction), level);
        let mut done = self.send_transaction(transaction, level, deadline).await;
        match &done {
            Ok(done) => recording.end_transaction(&done.answer),
            Err(_) => recording.end_cancel(Err(Status::Unknown)), // Nothing was sent, so there is no outcome.
        }
        if let Ok(done) = &mut done {
            explain_transaction(self.inner(), transaction, &mut done.answer.status, self.client.until(deadline)).await;
        }
        done
    }

    async fn send_transaction(
        &self,
        transaction: &Transaction,
        level: Level,
        deadline: Option<Duration>,
    ) -> Result<WithLevel<TransactionAnswer>, LevelError> {
        let until = self.client.until(deadline);
        let map = self.inner().router.map();
        let is_sent = map.map.shard_of(transaction.txn(&map.map).first).is_some() && transaction.id != TransferId(0);
        let subjects: Vec<Subject<'_>> = transaction.subjects().filter(|_| is_sent).collect();
        let body = Bytes::from(to_vec(transaction));
        let write = SingleGroupWrite { kind: CommandKind::Transaction, body };
        let fits = write.body.len() <= LIMIT_CLIENT - ENVELOPE_BYTES;
        // Only the ordinary path can tell the failed condition of an unrecorded transaction from a repeat of its commit.
        let is_direct = fits && !transaction.is_unrecorded;
        let ended = if is_direct { self.write(&subjects, &write, level, until).await? } else { None };
        let Some(WithLevel { answer: done, level_met }) = ended else {
            let answer = self.client.transact_until(transaction, until).await;
            let level_met = self.observe_after_write(answer.status, &subjects, level, until).await;
            return Ok(WithLevel { answer, level_met });
        };
        let replies = done.replies.or_else(|| default_replies(transaction, done.status));
        Ok(WithLevel { answer: TransactionAnswer { replies, ..done }, level_met })
    }

    /// Sends a write to the group of its accounts and keys. Returns `None` if there are several groups, or none.
    async fn write(
        &self,
        subjects: &[Subject<'_>],
        write: &SingleGroupWrite,
        level: Level,
        until: Option<Instant>,
    ) -> Result<Option<WithLevel<TransactionAnswer>>, LevelError> {
        let router = &self.inner().router;
        let mut rerouter = Rerouter::new();
        let mut attempts = 0;
        let mut is_first = true;
        let mut has_refreshed = false;
        loop {
            let route = route(self.inner(), subjects.iter().copied());
            let groups = shards_by_group(&route, subjects.iter().copied());
            let Some((group, shards)) = groups.first_key_value() else { return Ok(None) };
            if groups.len() > 1 {
                // If a move has separated them meanwhile, the write continues at a stronger level.
                if level != Level::Any || !is_first {
                    return Ok(None);
                }
                // A move may have brought them together, so refresh the map once before refusing the write.
                if std::mem::replace(&mut has_refreshed, true)
                    || !(router.has_moved_accounts() || router.take_probe_turn())
                {
                    return Err(LevelError::SeveralGroups);
                }
                within(until, router.refresh(&route.routed, None)).await;
                continue;
            }
            is_first = false;
            let mut retries = RetryLoop::new(router, *group, BTreeSet::from([*group]), until).routed_by(&route.routed);
            let ended = self.write_in(&mut retries, *group, shards, write, level).await;
            attempts += retries.attempts();
            if let Some(WithLevel { answer: done, level_met }) = ended {
                return Ok(Some(WithLevel { answer: TransactionAnswer { attempts, ..done }, level_met }));
            }
            rerouter.await_new_route(self.inner(), &route.routed, retries.last_node(), until).await;
        }
    }

    /// Resends a write to one group until there is an answer; returns `None` if the data has moved.
    async fn write_in(
        &self,
        retries: &mut RetryLoop<'_>,
        group: GroupId,
        shards: &BTreeSet<ShardId>,
        write: &SingleGroupWrite,
        level: Level,
    ) -> Option<WithLevel<TransactionAnswer>> {
        let inner = self.inner();
        let epoch = inner.router.map().map.epoch;
        let call = |deadline| {
            let kind = write.kind;
            let body = write.body.clone();
            let command = ClientCommand { kind, deadline, epoch, count: 1, body };
            Call::Write(WriteCall { level, command })
        };
        let failed = |status| WithLevel { answer: TransactionAnswer::without_outcome(status), level_met: false };
        let mut unavailable = false;
        let mut awaited = None;
        loop {
            match retries.next_response(&call).await {
                AttemptResult::Answer(Response::Written(done)) => {
                    let written = match done.result {
                        WriteResult::Accepted(_) if level == Level::Any => {
                            return Some(WithLevel {
                                answer: TransactionAnswer::without_outcome(Status::Accepted),
                                level_met: true,
                            });
                        }
                        WriteResult::Transaction(answer) => answer,
                        WriteResult::Transfers(answer) => match results(1, &answer).as_deref() {
                            Some([item]) => TransactionDone { replayed: item.replayed, ..item.result.into() },
                            _ => TransferResult::Unknown.into(),
                        },
                        WriteResult::Accepted(_) => TransferResult::Unknown.into(),
                    };
                    match written.result {
                        TransferResult::Done(outcome) => {
                            self.record_position(group, done.slot, shards.iter().copied());
                            let answer = TransactionAnswer::of(outcome, written);
                            return Some(WithLevel { answer, level_met: done.level_met || level != Level::All });
                        }
                        TransferResult::Moved => return None,
                        TransferResult::Denied => return Some(failed(Status::Denied)),
                        TransferResult::Retry => {
                            unavailable = false;
                            awaited = written.waited_for.or(awaited);
                            retries.retry_after_handover();
                        }
                        result => {
                            unavailable = result == TransferResult::Unavailable;
                            retries.retry();
                        }
                    }
                }
                AttemptResult::Answer(_) => on_unexpected_response(retries, group),
                AttemptResult::Refused(RefusalReason::Moved) => return None,
                AttemptResult::Refused(why @ (RefusalReason::Malformed | RefusalReason::Level)) => {
                    tracing::error!(%group, ?why, "a node refused a write");
                    return Some(failed(Status::Unknown));
                }
                AttemptResult::Refused(_) => retries.retry(),
                AttemptResult::GaveUp => {
                    let status = if unavailable { Status::Unavailable } else { retries.status() };
                    let answer =
                        TransactionAnswer { waited_for: awaited, ..TransactionAnswer::without_outcome(status) };
                    return Some(WithLevel { answer, level_met: false });
                }
            }
        }
    }

    /// Records that the session has used these shards in a group, at this position.
    fn record_position(&self, group: GroupId, slot: Slot, shards: impl IntoIterator<Item = ShardId>) {
        self.with_token(|token| {
            token.observe(group, slot);
            for shard in shards {
                token.observe_shard(shard, group);
            }
        });
    }

    /// Gets the positions of the owners of these accounts and keys after a write. Returns whether the level is met.
    async fn observe_after_write(
        &self,
        status: Status,
        subjects: &[Subject<'_>],
        level: Level,
        until: Option<Instant>,
    ) -> bool {
        match status {
            Status::Unavailable | Status::Unknown | Status::Denied => false,
            _ => !status.is_final() || self.observe_positions(subjects, level == Level::All, until).await.is_some(),
        }
    }

    /// Gets the positions of the owners of these accounts and keys, and returns them. `None` unless all have responded,
    /// and, if requested, every replica has reached its group's position.
    ///
    /// The map may be outdated: a replica at the current position of an earlier owner says that the data has moved.
    async fn observe_positions(
        &self,
        subjects: &[Subject<'_>],
        everywhere: bool,
        until: Option<Instant>,
    ) -> Option<BTreeMap<GroupId, Slot>> {
        let inner = self.inner();
        let mut rerouter = Rerouter::new();
        loop {
            let has_moved_accounts = inner.router.has_moved_accounts();
            let before = route(inner, subjects.iter().copied());
            let groups = shards_by_group(&before, subjects.iter().copied());
            let before = &before;
            let requests = groups.iter().map(|(group, shards)| async move {
                if everywhere && has_moved_accounts {
                    confirm_owner(inner, before, *group, until).await?;
                }
                let (reached, leader) = leader_position(inner, *group, everywhere, Some(&before.routed), until).await?;
                self.record_position(*group, reached.slot, shards.iter().copied());
                // Learn the leader's map, to notice if this group is only a former owner, whose replicas do not count.
                if everywhere
                    && reached.everywhere
                    && let Some(leader) = leader
                    && within(until, inner.router.learn_from(leader)).await != Some(true)
                {
                    refresh_from_leader(inner, *group, until).await?;
                }
                if everywhere && !reached.everywhere {
                    Err(GroupError::Failed(Status::Unknown))
                } else {
                    Ok((*group, reached.slot))
                }
            });
            let current_groups = || shards_by_group(&route(inner, subjects.iter().copied()), subjects.iter().copied());
            match join_all(requests).await.into_iter().collect() {
                // The data may have moved meanwhile, so ask again.
                Ok(_)
                    if everywhere
                        && (current_groups() != groups || inner.router.has_moved_accounts() != has_moved_accounts) => {}
                Ok(slots) => return Some(slots),
                Err(error) => rerouter.on_error(inner, &before.routed, error, until).await.ok()?,
            }
        }
    }

    /// Reads an account with a consistency level. Returns `None` if there is no such account.
    ///
    /// # Errors
    /// As [`Session::query`].
    pub async fn read(
        &self,
        account: AccountId,
        level: Level,
        deadline: Option<Duration>,
    ) -> Result<(Option<Account>, ReadAtLevel), ReadError> {
        let read = self.query(&[Operation::Read(account)], level, deadline).await?;
        let found = match read.replies.first() {
            Some(Reply::Account(found)) => Some(*found),
            _ => None,
        };
        Ok((found, read))
    }

    /// Reads keys and accounts: `Get`, `Scan` and `Read` operations, at most as many as a transaction may have. The
    /// levels `linearizable` and `all` return one consistent snapshot, `session` and `any` a separate one per group.
    ///
    /// # Errors
    /// If there is no result in time, or replicas differ. If level `all` is not met, [`ReadAtLevel::level_met`] is
    /// false.
    pub async fn query(
        &self,
        operations: &[Operation],
        level: Level,
        deadline: Option<Duration>,
    ) -> Result<ReadAtLevel, ReadError> {
        let recording = self.client.record_start(Invocation::Query(operations), level);
        let until = self.client.until(deadline);
        let read = match level {
            Level::Linearizable => self.query_leaders(operations, until).await,
            Level::All => self.query_everywhere(operations, until).await,
            Level::Session | Level::Any => self.query_replicas(operations, level == Level::Session, until).await,
        };
        if let Some(recording) = recording {
            recording.end_read(match &read {
                Ok(read) => Ok(&read.replies),
                Err(ReadError::Status(status)) => Err(*status),
                Err(ReadError::Differ(_)) => Err(Status::Unknown),
            });
        }
        read
    }

    /// Reads linearizably, and records the positions in the session.
    async fn query_leaders(&self, operations: &[Operation], until: Option<Instant>) -> Result<ReadAtLevel, ReadError> {
        let replies = crate::transaction::query(self.inner(), operations, until).await?;
        let subjects: Vec<Subject<'_>> = subjects_of(operations).collect();
        let slots = self.observe_positions(&subjects, false, until).await.ok_or(Status::Unknown)?;
        Ok(ReadAtLevel { replies, slots, age: None, level_met: true })
    }

    /// Reads linearizably, then from every replica. Data with the same version must be the same.
    async fn query_everywhere(
        &self,
        operations: &[Operation],
        until: Option<Instant>,
    ) -> Result<ReadAtLevel, ReadError> {
        let mut rerouter = Rerouter::new();
        loop {
            let mut read = self.query_leaders(operations, until).await?;
            let route = route(self.inner(), subjects_of(operations));
            let shares = split_by_group(&route, operations, &mut vec![None; operations.len()]);
            let slots = &read.slots;
            let requests = shares.iter().map(|(group, share)| async move {
                let after = slots.get(group).copied().ok_or(GroupError::Moved(None))?;
                Ok((*group, replicas::read_from_all(self.inner(), *group, &share.operations, after, until).await?))
            });
            let responses: Vec<_> = match join_all(requests).await.into_iter().collect() {
                Ok(responses) => responses,
                Err(error) => {
                    rerouter.on_error(self.inner(), &route.routed, error, until).await?;
                    continue;
                }
            };
            for (group, answers) in responses {
                read.level_met &= answers.iter().all(Option::is_some);
                if replicas::differ(answers.iter().flatten()) {
                    return Err(ReadError::Differ(group));
                }
            }
            return Ok(read);
        }
    }

    /// Reads from one replica of each group. `settled` is true at level `session`, and false at level `any`.
    async fn query_replicas(
        &self,
        operations: &[Operation],
        settled: bool,
        until: Option<Instant>,
    ) -> Result<ReadAtLevel, ReadError> {
        let mut rerouter = Rerouter::new();
        loop {
            let mut replies = vec![None; operations.len()];
            let route = route(self.inner(), subjects_of(operations));
            let shares = split_by_group(&route, operations, &mut replies);
            let requests =
                shares.iter().map(|(group, share)| self.query_one(&route, *group, &share.operations, settled, until));
            let response: Vec<_> = match join_all(requests).await.into_iter().collect() {
                Ok(response) => response,
                Err(error) => {
                    rerouter.on_error(self.inner(), &route.routed, error, until).await?;
                    continue;
                }
            };
            let mut read =
                ReadAtLevel { replies: Vec::new(), slots: BTreeMap::new(), age: Some(Duration::ZERO), level_met: true };
            for ((group, share), response) in shares.iter().zip(response) {
                read.slots.insert(*group, response.slot);
                read.age = read.age.zip(response.age).map(|(oldest, age)| oldest.max(age));
                for (index, reply) in share.indexes.iter().zip(response.replies) {
                    replies[*index] = Some(reply);
                }
            }
            if settled {
                read.age = None;
            }
            read.replies = replies.into_iter().flatten().collect();
            return Ok(read);
        }
    }

    /// Reads the data of one group from one of its replicas, or finally from its leader, and records that in the
    /// session.
    async fn query_one(
        &self,
        route: &Route,
        group: GroupId,
        share: &[Operation],
        settled: bool,
        until: Option<Instant>,
    ) -> Result<replicas::ReplicaAnswer, GroupError> {
        let inner = self.inner();
        let routed = &route.routed;
        let shards = shards_by_group(route, subjects_of(share)).remove(&group).unwrap_or_default();
        let (mut after, before) = self.with_token(|token| {
            let has_moved = settled && shards.iter().any(|shard| token.needs_position(*shard, group));
            (if settled { token.slot(group) } else { Slot(0) }, has_moved.then(|| token.clone()))
        });
        // After a move, the token's slot does not cover the shard. The owner's current position does.
        if before.is_some() {
            after = after.max(leader_position(inner, group, false, Some(routed), until).await?.0.slot);
        }
        let Some(answer) = replicas::read_from_any(inner, group, routed, share, after, settled, until).await? else {
            let replies = crate::transaction::query(inner, share, until).await?;
            let slot = leader_position(inner, group, false, Some(routed), until).await?.0.slot;
            self.record_position(group, slot, shards);
            return Ok(replicas::ReplicaAnswer { replies, slot, age: None });
        };
        self.record_position(group, answer.slot, shards.iter().copied());
        if let Some(before) = before {
            self.with_token(|token| {
                for shard in &shards {
                    token.confirm_shard(*shard, group, &before);
                }
            });
        }
        Ok(answer)
    }
}

/// The groups that own some accounts and keys, each with their original shards, by which a token identifies them.
fn shards_by_group<'a>(
    route: &Route,
    subjects: impl Iterator<Item = Subject<'a>>,
) -> BTreeMap<GroupId, BTreeSet<ShardId>> {
    let mut groups: BTreeMap<GroupId, BTreeSet<ShardId>> = BTreeMap::new();
    for subject in subjects {
        let shard = match subject {
            Subject::Account(account) => route.shards().shard_of(account),
            Subject::Key(key) => Some(route.shards().shard_of_key(key)),
            Subject::Name(name) => Some(route.shards().layout.shard_of_name(name)),
        };
        if let Some((group, shard)) = route.owner(subject).zip(shard) {
            groups.entry(group).or_default().insert(shard);
        }
    }
    groups
}

/// Checks that a group has the accounts that a route expects there. Even a committed write does not prove that, because
/// a coordinator finds moved accounts by itself.
async fn confirm_owner(inner: &Inner, route: &Route, group: GroupId, until: Option<Instant>) -> Result<(), GroupError> {
    let own = route.routed.accounts.iter().filter(|account| route.owner_of(**account) == Some(group));
    let reads: Vec<Operation> = own.map(|account| Operation::Read(*account)).collect();
    for reads in reads.chunks(OPERATIONS_LIMIT) {
        match read_group(inner, group, reads, &route.routed, LeaderRead::Unconfirmed, until).await {
            // A user who may not read them has to rely on the account locations that the nodes report.
            Err(GroupError::Failed(Status::Denied)) => {
                _ = within(until, inner.router.refresh(&route.routed, None)).await
            }
            read => _ = read?,
        }
    }
    Ok(())
}

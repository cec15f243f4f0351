//! Requests with consistency levels, in a session.
//!
//! A [`Session`] records how far it has written and read in each group, as a [`SessionToken`]. So from any replica it
//! reads its own writes, and never less than it has seen before. The response to a write within one group contains the
//! group's position; after a write across groups, the session asks each group for it. Level `all` is met when every
//! replica of every group involved has the data.
//!
//! Reads at the levels `session` and `any` use the replicas of a group in turn: first those named as endpoints, if
//! these are not all nodes, then the others in random order. If a replica lags or is slow, the next one is asked, too.
//! If no replica can serve a session, its leader does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use drachma_protocol::ids::{AccountId, GroupId, Slot, TransferId};
use drachma_protocol::message::client::{Call, Response, Why};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::level::{Level, PositionCall, PositionDone, WriteCall, WriteResult};
use drachma_protocol::message::token::SessionToken;
use drachma_protocol::model::{Account, Operation, Reply, Transaction, Transfer, TransferResult};
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::to_vec;
use drachma_protocol::wire::frame::LIMIT_CLIENT;
use tokio::time::Instant;

use crate::backoff::Backoff;
use crate::batch::{join_all, results};
use crate::conflict::{explain, explain_transaction};
use crate::history::{Asked, Ended};
use crate::replicas;
use crate::request::{AttemptResult, RetryLoop, within};
use crate::single::{pause, wrong_answer};
use crate::transaction::{ENVELOPE_BYTES, Shares, plain, shares};
use crate::{Answer, Client, Inner, Status, TransactionAnswer};

/// The reason why a level is impossible.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum LevelError {
    /// A write at level `any` involves several groups.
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
    /// The answer.
    pub answer: T,
    /// At level `all`: whether every replica has the data. At other levels, false only if a write is final but the
    /// session did not get the groups' positions, so that its next reads may not include the write.
    pub level_met: bool,
}

/// The result of a read.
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
struct OneGroup {
    kind: CommandKind,
    body: Bytes,
}

impl Client {
    /// A new session.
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
        self.known(|token| token.clone())
    }

    // No panic can leave the state inconsistent, so a poisoned lock is still usable.
    fn known<T>(&self, with: impl FnOnce(&mut SessionToken) -> T) -> T {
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
        let begun = self.client.begin(Asked::Transfer(&transfer), level);
        let mut done = self.send_transfer(transfer, level, deadline).await;
        match &done {
            Ok(done) => begun.transferred(&done.answer),
            Err(_) => begun.settled(Err(Status::Unknown)), // Nothing was sent, so there is no outcome.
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
        let owners = || {
            let map = &self.inner().router.map().0.map;
            // The id 0 is invalid, and refused without sending the transfer.
            let debit = map.owner_of(transfer.debit).filter(|_| transfer.id != TransferId(0))?;
            Some((debit, BTreeSet::from_iter([Some(debit), map.owner_of(transfer.credit)].into_iter().flatten())))
        };
        let write = OneGroup { kind: CommandKind::Transfers, body: Bytes::from(to_vec(&vec![transfer])) };
        let ended = self.write(owners, &write, level, until).await?;
        let Some((done, level_met)) = ended else {
            let answer = self.client.transfer_until(transfer, until).await;
            let level_met = self.see_after(answer.status, owners().map(|(_, all)| all), level, until).await;
            return Ok(WithLevel { answer, level_met });
        };
        let TransactionAnswer { status, replayed, attempts, .. } = done;
        Ok(WithLevel { answer: Answer { status, replayed, attempts }, level_met })
    }

    /// As [`Client::transact`], with a consistency level.
    ///
    /// # Errors
    /// If the level is impossible for this transaction.
    pub async fn transact(
        &self,
        transaction: &Transaction,
        level: Level,
        deadline: Option<Duration>,
    ) -> Result<WithLevel<TransactionAnswer>, LevelError> {
        let begun = self.client.begin(Asked::Transact(transaction), level);
        let mut done = self.send_transaction(transaction, level, deadline).await;
        match &done {
            Ok(done) => begun.transacted(&done.answer),
            Err(_) => begun.settled(Err(Status::Unknown)), // Nothing was sent, so there is no outcome.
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
        let owners = || {
            let map = &self.inner().router.map().0.map;
            let first = map.owner_of(transaction.txn(map).first).filter(|_| transaction.id != TransferId(0))?;
            Some((first, transaction.participants(map).groups().collect()))
        };
        let body = Bytes::from(to_vec(transaction));
        let write = OneGroup { kind: CommandKind::Transaction, body };
        let fits = write.body.len() <= LIMIT_CLIENT - ENVELOPE_BYTES;
        let ended = if fits { self.write(owners, &write, level, until).await? } else { None };
        let Some((done, level_met)) = ended else {
            let answer = self.client.transact_until(transaction, until).await;
            let level_met = self.see_after(answer.status, owners().map(|(_, all)| all), level, until).await;
            return Ok(WithLevel { answer, level_met });
        };
        let replies = done.replies.or_else(|| plain(transaction, done.status));
        Ok(WithLevel { answer: TransactionAnswer { replies, ..done }, level_met })
    }

    /// Sends a write to its group; returns `None` if there are several groups, or none.
    async fn write(
        &self,
        owners: impl Fn() -> Option<(GroupId, BTreeSet<GroupId>)>,
        write: &OneGroup,
        level: Level,
        until: Option<Instant>,
    ) -> Result<Option<(TransactionAnswer, bool)>, LevelError> {
        let mut moving = Backoff::of_requests();
        let mut attempts = 0;
        loop {
            let seen = self.inner().router.map().1;
            let Some((group, all)) = owners() else { return Ok(None) };
            if all.len() > 1 {
                return if level == Level::Any { Err(LevelError::SeveralGroups) } else { Ok(None) };
            }
            let mut retries = RetryLoop::new(&self.inner().router, group, BTreeSet::from([group]), until);
            let ended = self.write_in(&mut retries, group, write, level).await;
            attempts += retries.attempts();
            if let Some((done, level_met)) = ended {
                return Ok(Some((TransactionAnswer { attempts, ..done }, level_met)));
            }
            within(until, self.inner().router.refresh(seen, retries.last())).await;
            pause(&mut moving, until).await;
        }
    }

    /// Resends a write to one group until there is an answer; returns `None` if the data has moved.
    async fn write_in(
        &self,
        retries: &mut RetryLoop<'_>,
        group: GroupId,
        write: &OneGroup,
        level: Level,
    ) -> Option<(TransactionAnswer, bool)> {
        let inner = self.inner();
        let sequence = inner.sequence.fetch_add(1, Ordering::Relaxed);
        let epoch = inner.router.map().0.map.epoch;
        let call = |deadline| {
            let (kind, body) = (write.kind, write.body.clone());
            let command = ClientCommand { kind, session: None, sequence, deadline, epoch, count: 1, body };
            Call::Write(WriteCall { level, command })
        };
        let mut unavailable = false;
        loop {
            match retries.answer(&call).await {
                AttemptResult::Answer(Response::Written(done)) => {
                    let (result, replayed, replies) = match done.result {
                        WriteResult::Accepted(_) if level == Level::Any => {
                            return Some((TransactionAnswer::without(Status::Accepted), true));
                        }
                        WriteResult::Transaction(told) => (told.result, told.replayed, told.replies),
                        WriteResult::Transfers(told) => match results(1, &told).as_deref() {
                            Some([(result, replayed)]) => (*result, *replayed, None),
                            _ => (TransferResult::Unknown, false, None),
                        },
                        WriteResult::Accepted(_) => (TransferResult::Unknown, false, None),
                    };
                    match result {
                        TransferResult::Done(outcome) => {
                            self.known(|token| token.see(group, done.slot));
                            let told = TransactionAnswer { status: outcome.into(), replayed, replies, attempts: 0 };
                            return Some((told, done.level_met || level != Level::All));
                        }
                        TransferResult::Moved => return None,
                        TransferResult::Denied => return Some((TransactionAnswer::without(Status::Denied), true)),
                        result => {
                            unavailable = result == TransferResult::Unavailable;
                            retries.again(false);
                        }
                    }
                }
                AttemptResult::Answer(_) => wrong_answer(retries, group),
                AttemptResult::Refused(Why::Moved) => return None,
                AttemptResult::Refused(why @ (Why::Malformed | Why::Level)) => {
                    tracing::error!(%group, ?why, "a node refused a write");
                    return Some((TransactionAnswer::without(Status::Unknown), true));
                }
                AttemptResult::Refused(_) => retries.again(false),
                AttemptResult::Over => {
                    let status = if unavailable { Status::Unavailable } else { retries.status() };
                    return Some((TransactionAnswer::without(status), true));
                }
            }
        }
    }

    /// Gets the positions of these groups after a write. Returns whether the level is met.
    async fn see_after(
        &self,
        status: Status,
        groups: Option<BTreeSet<GroupId>>,
        level: Level,
        until: Option<Instant>,
    ) -> bool {
        match groups {
            Some(groups) if status.is_final() => self.see(&groups, level == Level::All, until).await,
            _ => true, // It is unknown whether the write took effect.
        }
    }

    /// Gets the positions of several groups. Returns whether all have responded, and, if requested, whether every
    /// replica has reached its group's position.
    async fn see(&self, groups: &BTreeSet<GroupId>, everywhere: bool, until: Option<Instant>) -> bool {
        let asked = groups.iter().map(|group| async move { (*group, self.position(*group, everywhere, until).await) });
        let mut met = true;
        for (group, told) in join_all(asked).await {
            met &= told.is_ok_and(|told| told.everywhere || !everywhere);
            if let Ok(told) = told {
                self.known(|token| token.see(group, told.slot));
            }
        }
        met
    }

    /// Gets the position of a group, which includes everything acknowledged before.
    async fn position(&self, group: GroupId, everywhere: bool, until: Option<Instant>) -> Result<PositionDone, Status> {
        let epoch = self.inner().router.map().0.map.epoch;
        let call = |deadline: Span| Call::Position(PositionCall { everywhere, deadline, epoch });
        let mut retries = RetryLoop::new(&self.inner().router, group, BTreeSet::from([group]), until);
        loop {
            match retries.answer(&call).await {
                AttemptResult::Answer(Response::Position(done)) => return Ok(done),
                AttemptResult::Answer(_) => wrong_answer(&mut retries, group),
                AttemptResult::Refused(Why::Malformed) => return Err(Status::Unknown),
                AttemptResult::Refused(_) => retries.again(false),
                AttemptResult::Over => return Err(retries.status()),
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
        let begun = self.client.begin(Asked::Query(operations), level);
        let until = self.client.until(deadline);
        let read = match level {
            Level::Linearizable => self.query_leaders(operations, until).await,
            Level::All => self.query_everywhere(operations, until).await,
            Level::Session | Level::Any => self.query_replicas(operations, level == Level::Session, until).await,
        };
        if let Some(begun) = begun {
            begun.read(match &read {
                Ok(read) => Ok(&read.replies),
                Err(ReadError::Status(status)) => Err(*status),
                Err(ReadError::Differ(_)) => Err(Status::Unknown),
            });
        }
        read
    }

    fn shares(&self, operations: &[Operation], replies: &mut [Option<Reply>]) -> (Shares, u64) {
        let (map, seen) = self.inner().router.map();
        (shares(&map.map, operations, replies), seen)
    }

    /// Reads linearizably, and records the positions in the session.
    async fn query_leaders(&self, operations: &[Operation], until: Option<Instant>) -> Result<ReadAtLevel, ReadError> {
        let replies = crate::transaction::query(self.inner(), operations, until).await?;
        let groups: BTreeSet<GroupId> =
            self.shares(operations, &mut vec![None; operations.len()]).0.into_keys().collect();
        if !self.see(&groups, false, until).await {
            return Err(Status::Unknown.into());
        }
        let slots = groups.iter().map(|group| (*group, self.known(|token| token.slot(*group)))).collect();
        Ok(ReadAtLevel { replies, slots, age: None, level_met: true })
    }

    /// Reads linearizably, then from every replica. Data with the same version must be the same.
    async fn query_everywhere(
        &self,
        operations: &[Operation],
        until: Option<Instant>,
    ) -> Result<ReadAtLevel, ReadError> {
        let mut read = self.query_leaders(operations, until).await?;
        let (shares, _) = self.shares(operations, &mut vec![None; operations.len()]);
        let asked = shares.iter().map(|(group, (_, share))| {
            let after = read.slots.get(group).copied().unwrap_or_default();
            async move { (*group, replicas::every(self.inner(), *group, share, after, until).await) }
        });
        for (group, answers) in join_all(asked).await {
            read.level_met &= answers.iter().all(Option::is_some);
            if replicas::differ(answers.iter().flatten()) {
                return Err(ReadError::Differ(group));
            }
        }
        Ok(read)
    }

    /// Reads from one replica of each group.
    async fn query_replicas(
        &self,
        operations: &[Operation],
        settled: bool,
        until: Option<Instant>,
    ) -> Result<ReadAtLevel, ReadError> {
        let mut moving = Backoff::of_requests();
        loop {
            let mut replies = vec![None; operations.len()];
            let (shares, seen) = self.shares(operations, &mut replies);
            let asked = shares.iter().map(|(group, (_, share))| self.query_one(*group, share, settled, until));
            let told = join_all(asked).await.into_iter().collect::<Result<Option<Vec<_>>, Status>>()?;
            let Some(told) = told else {
                within(until, self.inner().router.refresh(seen, None)).await;
                pause(&mut moving, until).await;
                if until.is_some_and(|until| until <= Instant::now()) {
                    return Err(Status::Unknown.into());
                }
                continue;
            };
            let mut read =
                ReadAtLevel { replies: Vec::new(), slots: BTreeMap::new(), age: Some(Duration::ZERO), level_met: true };
            for ((group, (places, _)), told) in shares.iter().zip(told) {
                self.known(|token| token.see(*group, told.slot));
                read.slots.insert(*group, told.slot);
                read.age = read.age.zip(told.age).map(|(oldest, age)| oldest.max(age));
                for (place, reply) in places.iter().zip(told.replies) {
                    replies[*place] = Some(reply);
                }
            }
            if settled {
                read.age = None;
            }
            read.replies = replies.into_iter().flatten().collect();
            return Ok(read);
        }
    }

    /// Reads the data of one group from one of its replicas, or finally from its leader; returns `None` if it has
    /// moved.
    async fn query_one(
        &self,
        group: GroupId,
        share: &[Operation],
        settled: bool,
        until: Option<Instant>,
    ) -> Result<Option<replicas::ReplicaAnswer>, Status> {
        let after = if settled { self.known(|token| token.slot(group)) } else { Slot(0) };
        match replicas::any(self.inner(), group, share, (after, settled), until).await? {
            replicas::Found::Answer(told) => Ok(Some(told)),
            replicas::Found::Moved => Ok(None),
            replicas::Found::Nothing => {
                let replies = crate::transaction::query(self.inner(), share, until).await?;
                let slot = self.position(group, false, until).await?.slot;
                Ok(Some(replicas::ReplicaAnswer { replies, slot, age: None }))
            }
        }
    }
}

//! The queue of waiting operations: one per group, bounded and deterministic, with deadlines in log time.
//!
//! Operations are in order of arrival, except that freezes and reads of an account go to the front. A read holds
//! nothing, and there it catches the first moment at which nothing is in doubt.
//!
//! Each operation also stands in the *line* of one [point](WaitPoint) that blocks it. A change there only wakes the
//! first in line, and the next one follows when that has left the line.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drachma_protocol::ids::{AccountId, CommandRef, TransferId, TxnId};
use drachma_protocol::model::{ContentDigest, Grant, REQUESTERS_LIMIT, Transaction, Transfer};
use drachma_protocol::share::Pool;
use drachma_protocol::time::LogTime;
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct};

use super::lock_set::{AccountEffects, LockSet};
use super::order::{QueuePosition, WaitPoint};
use crate::collections::table::Table;
use crate::collections::usage::UsageByUser;
use crate::digest::DigestSum;
use crate::section::{InvalidRow, SectionRow};
use crate::shards::AccountRef;
use crate::users::UserNumber;

/// Maximum memory of the waiting transactions of a group, in bytes. Their coordinators limit that of prepares.
const BYTES_LIMIT: usize = 32 * 1024 * 1024;

/// The recipient of a result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    pub(crate) command: CommandRef,
    /// The index in its batch.
    pub(crate) index: u32,
    /// Whether the command is a single transaction instead of a batch.
    pub(crate) is_unbatched: bool,
}
wire_struct!(Requester { command, index, is_unbatched });

/// A waiting transfer within this group.
#[derive(Clone, Debug)]
pub(crate) struct QueuedTransfer {
    pub(crate) transfer: Transfer,
    pub(crate) effects: AccountEffects,
    pub(crate) by: UserNumber,
}
wire_struct!(QueuedTransfer { transfer, effects, by });

/// A waiting transaction within this group.
#[derive(Clone, Debug)]
pub(crate) struct QueuedTransaction {
    pub(crate) txn: TxnId,
    pub(crate) transaction: Arc<Transaction>,
    pub(crate) digest: ContentDigest,
    pub(crate) by: UserNumber,
}
wire_struct!(QueuedTransaction { txn, transaction, digest, by });

/// The content of a waiting operation.
#[derive(Clone, Debug)]
pub(crate) enum QueuedKind {
    /// A transfer within this group.
    Transfer(Box<QueuedTransfer>),
    /// A transaction within this group.
    Transaction(Box<QueuedTransaction>),
    /// A prepare and its user; [`CommitRecords`](crate::commit::CommitRecords) has its content.
    Prepare(TxnId, UserNumber),
    /// A read of an account, on behalf of all clients that want it.
    Read(AccountId, AccountRef),
}

impl QueuedKind {
    /// The user whose share it takes. Reads are shared.
    pub(super) fn user(&self) -> Option<&UserNumber> {
        let user = match self {
            QueuedKind::Transfer(waiting) => &waiting.by,
            QueuedKind::Transaction(waiting) => &waiting.by,
            QueuedKind::Prepare(_, by) => by,
            QueuedKind::Read(..) => return None,
        };
        Some(user).filter(|user| **user != UserNumber::NONE)
    }
}

impl Encode for QueuedKind {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            QueuedKind::Transfer(waiting) => (1u8, waiting).encode(out),
            QueuedKind::Transaction(waiting) => (2u8, waiting).encode(out),
            QueuedKind::Prepare(txn, by) => (3u8, (txn, by)).encode(out),
            QueuedKind::Read(account, place) => (4u8, (account, place)).encode(out),
        }
    }
}

impl Decode for QueuedKind {
    fn decode(reader: &mut Reader<'_>) -> Result<QueuedKind, DecodeError> {
        reader.array_of(2)?;
        match reader.uint()? {
            1 => Decode::decode(reader).map(QueuedKind::Transfer),
            2 => Decode::decode(reader).map(QueuedKind::Transaction),
            3 => Decode::decode(reader).map(|(txn, by)| QueuedKind::Prepare(txn, by)),
            4 => Decode::decode(reader).map(|(account, place)| QueuedKind::Read(account, place)),
            tag => Err(DecodeError::Tag(tag)),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct QueuedOperation {
    pub(crate) kind: QueuedKind,
    pub(crate) deadline: LogTime,
    /// Its needs, which later operations must leave room for.
    pub(crate) claims: LockSet,
    /// The point in whose line it stands.
    pub(crate) waits_at: WaitPoint,
    /// The recipients of the result; only for transfers and transactions within this group.
    pub(crate) requesters: Vec<Requester>,
}
wire_struct!(QueuedOperation { kind, deadline, claims, waits_at, requesters });

impl QueuedOperation {
    /// How much of its user's share it takes.
    fn places(&self) -> usize {
        self.requesters.len().max(1)
    }

    pub(crate) fn digest(&self, position: QueuePosition, sum: &mut DigestSum) {
        // The claims and the point follow from the same entries as the rest of the state.
        let QueuedOperation { kind, deadline, claims: _, waits_at: _, requesters } = self;
        let arrival = position.arrival;
        let (tag, txn, content, by) = match kind {
            QueuedKind::Transfer(waiting) => {
                (1u8, TxnId::from(&waiting.transfer), waiting.transfer.checksum(), waiting.by)
            }
            QueuedKind::Prepare(txn, by) => (2, *txn, 0, *by),
            QueuedKind::Read(account, _) => (3, TxnId { id: TransferId(0), first: *account }, 0, UserNumber::NONE),
            QueuedKind::Transaction(waiting) => (4, waiting.txn, waiting.digest.checksum(), waiting.by),
        };
        sum.row(b'w', &[&position, deadline, &tag, &txn, &content, &by]);
        for (number, requester) in requesters.iter().enumerate() {
            let number = number as u64;
            sum.row(b'q', &[&arrival, &number, &requester.command, &requester.index, &requester.is_unbatched]);
        }
    }
}

impl SectionRow for (QueuePosition, Arc<QueuedOperation>) {
    fn digest(&self, sum: &mut DigestSum) {
        self.1.digest(self.0, sum);
    }
}

#[derive(Clone)]
pub(crate) struct WaitQueue {
    limit: usize,
    waiters: BTreeMap<QueuePosition, Arc<QueuedOperation>>,
    lines: BTreeMap<WaitPoint, BTreeSet<QueuePosition>>,
    by_id: Table<TxnId, QueuePosition>,
    reads: Table<AccountId, QueuePosition>,
    expiry: BTreeSet<(LogTime, QueuePosition)>,
    arrivals: u64,
    /// The number of requesters beyond the first of each operation.
    attached: usize,
    /// The memory of the waiting transactions in bytes, in total and by user.
    bytes: usize,
    bytes_of: BTreeMap<UserNumber, usize>,
    requesters_by_user: UsageByUser<UserNumber>,
}

impl WaitQueue {
    /// An empty queue. `limit` is the maximum number of operations and additional requesters.
    pub(crate) fn new(seed: u64, limit: usize) -> WaitQueue {
        WaitQueue {
            limit,
            waiters: BTreeMap::new(),
            lines: BTreeMap::new(),
            by_id: Table::new(seed, 64),
            reads: Table::new(seed, 64),
            expiry: BTreeSet::new(),
            arrivals: 0,
            attached: 0,
            bytes: 0,
            bytes_of: BTreeMap::new(),
            requesters_by_user: UsageByUser::default(),
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.waiters.len() + self.attached >= self.limit
    }

    /// The queue's capacity, and a user's share of it.
    pub(crate) fn pool_for(&self, user: UserNumber) -> Pool {
        let own = (user != UserNumber::NONE).then(|| self.requesters_by_user.used_by(Some(&user)));
        Pool { limit: self.limit, used: self.waiters.len() + self.attached, own }
    }

    /// Whether a transaction fits into its user's share of the queue's memory.
    pub(crate) fn has_memory_for(&self, queued: &QueuedTransaction, by: &Grant) -> bool {
        let own = self.bytes_of.get(&queued.by).copied().unwrap_or(0);
        by.may_take(queued.transaction.memory(), Pool { limit: BYTES_LIMIT, used: self.bytes, own: Some(own) })
    }

    /// Whether even the reserve is used up.
    fn is_exhausted(&self) -> bool {
        self.waiters.len() + self.attached >= Pool::ceiling(self.limit)
    }

    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    pub(crate) fn prepares_len(&self) -> usize {
        self.waiters.len() - self.by_id.len() - self.reads.len()
    }

    /// Asserts its invariants. Takes constant time.
    pub(crate) fn check(&self) {
        assert_eq!(self.expiry.len(), self.waiters.len(), "every waiting operation expires");
        assert!(self.waiters.len() + self.attached <= Pool::ceiling(self.limit), "the queue is within its limit");
        assert!(self.by_id.len() + self.reads.len() <= self.waiters.len(), "only waiting operations have names");
        assert!(self.bytes == 0 || !self.waiters.is_empty(), "only waiting transactions take memory");
    }

    pub(crate) fn next_position(&mut self, is_ordinary: bool) -> QueuePosition {
        self.arrivals += 1;
        QueuePosition { is_ordinary, arrival: self.arrivals }
    }

    pub(crate) fn insert(&mut self, position: QueuePosition, waiter: QueuedOperation) {
        assert!(!self.is_exhausted(), "the queue is not full");
        let before = match &waiter.kind {
            QueuedKind::Transfer(waiting) => self.by_id.insert(TxnId::from(&waiting.transfer), position),
            QueuedKind::Transaction(waiting) => {
                let bytes = waiting.transaction.memory();
                self.bytes += bytes;
                *self.bytes_of.entry(waiting.by).or_default() += bytes;
                self.by_id.insert(waiting.txn, position)
            }
            QueuedKind::Read(account, _) => self.reads.insert(*account, position),
            QueuedKind::Prepare(..) => None,
        };
        assert!(before.is_none(), "only one operation waits under an id");
        self.lines.entry(waiter.waits_at).or_default().insert(position);
        self.expiry.insert((waiter.deadline, position));
        self.requesters_by_user.add(waiter.kind.user(), waiter.places());
        let before = self.waiters.insert(position, Arc::new(waiter));
        assert!(before.is_none(), "each waiting operation has its own position");
    }

    pub(crate) fn remove(&mut self, position: QueuePosition) -> Option<QueuedOperation> {
        let waiter = Arc::unwrap_or_clone(self.waiters.remove(&position)?);
        assert!(self.expiry.remove(&(waiter.deadline, position)), "every waiting operation expires");
        self.leave_line(waiter.waits_at, position);
        self.requesters_by_user.remove(waiter.kind.user(), waiter.places());
        match &waiter.kind {
            QueuedKind::Transfer(waiting) => {
                self.by_id.remove(&TxnId::from(&waiting.transfer));
                self.attached -= waiter.requesters.len() - 1;
            }
            QueuedKind::Transaction(waiting) => {
                let bytes = waiting.transaction.memory();
                self.bytes -= bytes;
                *self.bytes_of.get_mut(&waiting.by).expect("every waiting transaction was counted") -= bytes;
                self.by_id.remove(&waiting.txn);
                self.attached -= waiter.requesters.len() - 1;
            }
            QueuedKind::Read(account, _) => {
                self.reads.remove(account);
            }
            QueuedKind::Prepare(..) => {}
        }
        Some(waiter)
    }

    pub(crate) fn get(&self, position: QueuePosition) -> Option<&QueuedOperation> {
        self.waiters.get(&position).map(|waiter| &**waiter)
    }

    /// Replaces the claims of an operation, and returns the old ones.
    pub(super) fn replace_claims(&mut self, position: QueuePosition, claims: LockSet) -> LockSet {
        std::mem::replace(&mut self.waiter(position).claims, claims)
    }

    /// Moves an operation to another line, where it keeps its position.
    pub(super) fn change_line(&mut self, position: QueuePosition, point: WaitPoint) {
        let before = std::mem::replace(&mut self.waiter(position).waits_at, point);
        self.leave_line(before, position);
        self.lines.entry(point).or_default().insert(position);
    }

    fn leave_line(&mut self, point: WaitPoint, position: QueuePosition) {
        let line = self.lines.get_mut(&point).expect("every waiting operation stands in a line");
        assert!(line.remove(&position), "an operation stands in the line that it was put in");
        if line.is_empty() {
            self.lines.remove(&point);
        }
    }

    /// The first operation of each line, with the length of the line.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (QueuePosition, usize)> {
        self.lines.values().filter_map(|line| Some((*line.first()?, line.len())))
    }

    pub(super) fn first_in_line(&self, point: WaitPoint) -> Option<QueuePosition> {
        self.lines.get(&point)?.first().copied()
    }

    fn waiter(&mut self, position: QueuePosition) -> &mut QueuedOperation {
        Arc::make_mut(self.waiters.get_mut(&position).expect("the operation is in the queue"))
    }

    /// The operation of this group that waits under an id, if any.
    pub(crate) fn position_of(&self, txn: TxnId) -> Option<QueuePosition> {
        if self.by_id.is_empty() { None } else { self.by_id.get(&txn).copied() }
    }

    pub(crate) fn read(&self, account: AccountId) -> Option<QueuePosition> {
        self.reads.get(&account).copied()
    }

    /// Adds a retry to a waiting operation, to share its result. Returns false if the queue is full.
    pub(crate) fn attach(&mut self, position: QueuePosition, requester: Requester) -> bool {
        let is_crowded = |waiter: &QueuedOperation| {
            matches!(waiter.kind, QueuedKind::Transaction(_)) && waiter.requesters.len() >= REQUESTERS_LIMIT
        };
        let user = self.get(position).and_then(|waiter| waiter.kind.user()).copied();
        if !self.pool_for(user.unwrap_or(UserNumber::NONE)).admits(1) || self.get(position).is_some_and(is_crowded) {
            return false;
        }
        self.requesters_by_user.add(user.as_ref(), 1);
        self.attached += 1;
        self.waiter(position).requesters.push(requester);
        true
    }

    /// Extends the deadline of a waiting read if necessary.
    pub(crate) fn extend_deadline(&mut self, position: QueuePosition, deadline: LogTime) {
        let waiter = Arc::make_mut(self.waiters.get_mut(&position).expect("the operation is in the queue"));
        if deadline > waiter.deadline {
            assert!(self.expiry.remove(&(waiter.deadline, position)), "every waiting operation expires");
            waiter.deadline = deadline;
            self.expiry.insert((deadline, position));
        }
    }

    pub(crate) fn next_expiry(&self) -> Option<LogTime> {
        self.expiry.first().map(|(deadline, _)| *deadline)
    }

    /// The first operation whose deadline has passed.
    pub(crate) fn expired(&self, now: LogTime) -> Option<QueuePosition> {
        self.expiry.first().filter(|(deadline, _)| *deadline <= now).map(|(_, position)| *position)
    }

    /// All operations, in queue order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&QueuePosition, &QueuedOperation)> {
        self.waiters.iter().map(|(position, waiter)| (position, &**waiter))
    }

    /// All operations, in queue order, sharing their content with the queue.
    pub(crate) fn snapshot(&self) -> Vec<(QueuePosition, Arc<QueuedOperation>)> {
        // The other fields are derived from the operations, or in the head of the snapshot.
        let WaitQueue {
            limit: _,
            waiters,
            lines: _,
            by_id: _,
            reads: _,
            expiry: _,
            arrivals: _,
            attached: _,
            bytes: _,
            bytes_of: _,
            requesters_by_user: _,
        } = self;
        waiters.iter().map(|(position, waiter)| (*position, Arc::clone(waiter))).collect()
    }

    pub(crate) fn prepares(&self) -> impl Iterator<Item = (QueuePosition, TxnId)> {
        self.waiters.iter().filter_map(|(position, waiter)| match &waiter.kind {
            QueuedKind::Prepare(txn, _) => Some((*position, *txn)),
            _ => None,
        })
    }

    /// Sets the number of operations that have ever waited, from the head of a snapshot.
    pub(crate) fn load_arrivals(&mut self, arrivals: u64) {
        self.arrivals = arrivals;
    }

    pub(crate) fn load(&mut self, position: QueuePosition, waiter: QueuedOperation) -> Result<(), InvalidRow> {
        let attached = match &waiter.kind {
            QueuedKind::Transfer(_) | QueuedKind::Transaction(_) => waiter.requesters.len().checked_sub(1),
            QueuedKind::Prepare(..) | QueuedKind::Read(..) => waiter.requesters.is_empty().then_some(0),
        };
        let attached = attached.ok_or("a waiter without a requester, or with one that cannot be notified")?;
        let known = match &waiter.kind {
            QueuedKind::Transfer(waiting) => self.by_id.get(&TxnId::from(&waiting.transfer)),
            QueuedKind::Transaction(waiting) => self.by_id.get(&waiting.txn),
            QueuedKind::Read(account, _) => self.reads.get(account),
            QueuedKind::Prepare(..) => None,
        };
        let last = self.waiters.last_key_value().map(|(last, _)| *last);
        if known.is_some() || last.is_some_and(|last| last >= position) || position.arrival > self.arrivals {
            return Err("a waiter twice, or out of order");
        }
        if self.waiters.len() + self.attached + attached >= Pool::ceiling(self.limit) {
            return Err("more waiters than the limit");
        }
        self.attached += attached;
        self.insert(position, waiter);
        Ok(())
    }

    /// The number of operations that have ever waited.
    pub(crate) fn arrivals(&self) -> u64 {
        self.arrivals
    }
}

//! Batches of transfers, transactions or accounts, decoded and applied in steps.

use bytes::Bytes;
use drachma_protocol::ids::{CommandRef, TransferId, TxnId};
use drachma_protocol::message::client::{RefusalReason, TransactionDone, TransactionItem};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{
    BATCH_LIMIT, CreateResult, ItemResult, NewAccount, Operation, Outcome, Reply, Transfer, TransferResult,
};
use drachma_protocol::time::LogTime;
use drachma_protocol::wire::codec::{Decode, DecodeError, Reader};

use super::capacity;
use super::decoded::{CommandEnd, DecodedTransaction};
use super::transfer::{LOOKAHEAD, SubmitResult};
use super::{execute, prefetch};
use crate::access::AccessCheck;
use crate::admission::budget::STEPS_PER_USER;
use crate::admission::queue::Requester;
use crate::apply::entry::client_output;
use crate::output::{ApplyOutput, CommandResult};
use crate::shards::accounts::AccountLookup;
use crate::shards::moves::MoveRestriction;
use crate::state::LedgerState;
use crate::users::Author;

/// Items of a body that are decoded in one step.
const DECODE_STEP: usize = 4;

/// Buffers that each batch of transfers passes on to the next.
#[derive(Clone, Default)]
pub(crate) struct BatchBuffers {
    items: Vec<(Transfer, u128)>,
    places: Vec<[AccountLookup; 2]>,
}

#[derive(Clone)]
pub(crate) struct TransferBatch {
    command: CommandRef,
    by: Author,
    deadline: LogTime,
    /// Whether results are streamed to the client, which then has to know which transfers are waiting.
    at_once: bool,
    body: BatchBody<(Transfer, u128)>,
    next: usize,
    /// The number of transfers looked up so far.
    looked_up: usize,
    /// The accounts of the next transfers, up to [`LOOKAHEAD`]. Valid during the whole batch, because no account is
    /// created meanwhile.
    places: Vec<[AccountLookup; 2]>,
    items: Vec<ItemResult>,
    waiting: u32,
}

impl TransferBatch {
    /// Reads the head of the body; returns `None` if it is malformed.
    pub(crate) fn open(
        command_ref: CommandRef,
        command: &ClientCommand,
        by: Author,
        deadline: LogTime,
        buffers: BatchBuffers,
    ) -> Option<Box<TransferBatch>> {
        let BatchBuffers { mut items, places } = buffers;
        items.clear();
        Some(Box::new(TransferBatch {
            command: command_ref,
            by,
            deadline,
            at_once: command.kind == CommandKind::TransfersAtOnce,
            body: BatchBody::open(command, items)?,
            next: 0,
            looked_up: 0,
            places,
            items: Vec::new(),
            waiting: 0,
        }))
    }
}

/// The size of a batch's replies beyond which its remaining transactions must be retried. It leaves space in the
/// response for one more transaction's replies of any size.
const REPLY_BYTES_LIMIT: usize = 512 * 1024;

#[derive(Clone)]
pub(crate) struct TransactionBatch {
    command: CommandRef,
    by: Author,
    deadline: LogTime,
    body: BatchBody<DecodedTransaction>,
    end: CommandEnd,
    next: usize,
    /// The number of transactions whose pages of the history were prefetched.
    prefetched: usize,
    /// The steps of the operations that are decoded.
    steps: usize,
    items: Vec<TransactionItem>,
    /// The size of all replies so far.
    bytes: usize,
}

impl TransactionBatch {
    /// Reads the head of the body; returns `None` if it is malformed.
    pub(super) fn open(
        command_ref: CommandRef,
        end: CommandEnd,
        command: &ClientCommand,
        by: Author,
        deadline: LogTime,
    ) -> Option<Box<TransactionBatch>> {
        Some(Box::new(TransactionBatch {
            command: command_ref,
            by,
            deadline,
            body: BatchBody::open(command, Vec::new())?,
            end,
            next: 0,
            prefetched: 0,
            steps: 0,
            items: Vec::new(),
            bytes: 0,
        }))
    }

    /// Records the result of the next transaction. A plain commit is the default, and is left out of the response.
    fn push_result(&mut self, result: TransactionDone) {
        let plain = |reply: &Reply| matches!(reply, Reply::Done(_));
        let replies = result.replies.as_deref().unwrap_or_default();
        let committed = result.result == TransferResult::Done(Outcome::Committed);
        if !committed
            || result.replayed
            || result.decision.is_some()
            || result.revision.is_some()
            || !replies.iter().all(plain)
        {
            self.bytes += replies.iter().map(Reply::bytes).sum::<usize>();
            self.items.push(TransactionItem { index: self.next as u32, done: result });
        }
        self.next += 1;
    }
}

#[derive(Clone)]
pub(crate) struct AccountBatch {
    command: CommandRef,
    by: Author,
    body: BatchBody<NewAccount>,
    next: usize,
    results: Vec<CreateResult>,
}

impl AccountBatch {
    /// Reads the head of the body; returns `None` if it is malformed.
    pub(crate) fn open(command_ref: CommandRef, command: &ClientCommand, by: Author) -> Option<Box<AccountBatch>> {
        Some(Box::new(AccountBatch {
            command: command_ref,
            by,
            body: BatchBody::open(command, Vec::new())?,
            next: 0,
            results: Vec::new(),
        }))
    }
}

/// The body of a batch. It is decoded in steps, completely before any of it is applied.
#[derive(Clone)]
struct BatchBody<T> {
    bytes: Bytes,
    offset: usize,
    remaining: usize,
    items: Vec<T>,
}

impl<T> BatchBody<T> {
    /// Checks that the number of items matches the envelope and is within the limit.
    fn open(command: &ClientCommand, mut items: Vec<T>) -> Option<BatchBody<T>> {
        let mut reader = Reader::new(&command.body);
        let count = reader.array_len().ok()?;
        let remaining = count as usize;
        // Every item has several bytes, so the allocation is at most a multiple of what has arrived.
        if count != command.count || remaining > BATCH_LIMIT || remaining > reader.remaining() {
            return None;
        }
        items.reserve(remaining);
        Some(BatchBody {
            bytes: command.body.clone(),
            offset: command.body.len() - reader.remaining(),
            remaining,
            items,
        })
    }

    /// Decodes some items; returns whether all are decoded.
    fn step(&mut self, item: impl Fn(&mut Reader<'_>, &[u8]) -> Result<T, DecodeError>) -> Result<bool, DecodeError> {
        let rest = &self.bytes[self.offset..];
        let mut reader = Reader::new(rest);
        for _ in 0..self.remaining.min(DECODE_STEP) {
            let from = &rest[rest.len() - reader.remaining()..];
            self.items.push(item(&mut reader, from)?);
            self.remaining -= 1;
        }
        self.offset = self.bytes.len() - reader.remaining();
        if self.remaining > 0 {
            return Ok(false);
        }
        reader.finish().map(|()| true)
    }

    fn has_undecoded(&self) -> bool {
        self.remaining > 0 || self.offset < self.bytes.len()
    }
}

/// A transfer with its checksum, from the received bytes: each value has only one valid encoding.
fn transfer_item(reader: &mut Reader<'_>, from: &[u8]) -> Result<(Transfer, u128), DecodeError> {
    let transfer = Transfer::decode(reader)?;
    Ok((transfer, xxhash_rust::xxh3::xxh3_128(&from[..from.len() - reader.remaining()])))
}

fn account_item(reader: &mut Reader<'_>, _from: &[u8]) -> Result<NewAccount, DecodeError> {
    NewAccount::decode(reader)
}

impl LedgerState {
    /// Performs the next step of a batch of transfers; returns `None` after the last.
    pub(crate) fn step_transfers(
        &mut self,
        mut batch: Box<TransferBatch>,
        buffers: &mut BatchBuffers,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<TransferBatch>> {
        // Decode the whole body first, so that a malformed batch has no effect.
        if batch.body.has_undecoded() {
            match batch.body.step(transfer_item) {
                Err(_) => {
                    outputs.push(client_output(batch.command, CommandResult::Refused(RefusalReason::Malformed)));
                    return None;
                }
                Ok(false) => return Some(batch),
                // Apply a single transfer, the common case, in the same step.
                Ok(true) if batch.body.items.len() > DECODE_STEP => return Some(batch),
                Ok(true) => {}
            }
        }

        // Look up the next few transfers together, and pause if that needs pages from disk.
        if batch.next == batch.looked_up {
            self.history.unpin_pages();
            let ahead = &batch.body.items[batch.next..];
            batch.places.clear();
            self.look_up(&ahead[..ahead.len().min(LOOKAHEAD)], &mut batch.places);
            batch.looked_up += batch.places.len();
            if self.history.lacks_pages() {
                return Some(batch);
            }
        }

        // Apply one transfer. A commit is the default result, and is left out of the response.
        if let Some((transfer, checksum)) = batch.body.items.get(batch.next) {
            let index = batch.next as u32;
            let places = batch.places[batch.next % LOOKAHEAD];
            let requester = Requester { command: batch.command, index, is_unbatched: false };
            match self.submit_transfer(transfer, *checksum, places, requester, &batch.by, batch.deadline) {
                SubmitResult::Committed => {}
                SubmitResult::Waiting => {
                    batch.waiting += 1;
                    if batch.at_once {
                        batch.items.push(ItemResult { index, result: TransferResult::Waiting, replayed: false });
                    }
                }
                SubmitResult::Finished { result, replayed } => batch.items.push(ItemResult { index, result, replayed }),
            }
            batch.next += 1;
        }
        if batch.next < batch.body.items.len() {
            return Some(batch);
        }

        *buffers = BatchBuffers { items: batch.body.items, places: batch.places };
        let result = CommandResult::Transfers { items: batch.items, waiting: batch.waiting };
        outputs.push(client_output(batch.command, result));
        None
    }

    /// Performs the next step of a batch of transactions; returns `None` after the last.
    pub(crate) fn step_transactions(
        &mut self,
        mut batch: Box<TransactionBatch>,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<TransactionBatch>> {
        // Decode first, but stop at the user's budget: the rest could not run in this entry anyway.
        if batch.body.has_undecoded() && (batch.steps < STEPS_PER_USER || batch.body.remaining == 0) {
            let decoded = batch.body.items.len();
            let end = &batch.end;
            if batch.body.step(|reader, from| end.transaction(reader, from)).is_err() {
                outputs.push(client_output(batch.command, CommandResult::Refused(RefusalReason::Malformed)));
                return None;
            }
            let steps = batch.body.items[decoded..].iter().map(|item| item.transaction.steps()).sum();
            batch.steps += steps;
            self.admission.budget.add_debt(steps);
            return Some(batch);
        }

        // Prefetch for the next few transactions, and pause if that needs pages from disk.
        if batch.next == batch.prefetched {
            self.history.unpin_pages();
            let mut operations = 0;
            while operations < LOOKAHEAD
                && let Some(upcoming) = batch.body.items.get(batch.prefetched)
            {
                operations += upcoming.transaction.operations.len().max(1);
                batch.prefetched += 1;
            }
            let next = batch.body.items.get(batch.next..batch.prefetched).unwrap_or_default();
            if next.len() > 2 {
                let mut ahead = prefetch::CacheWarmer::new(self, next.len());
                for upcoming in next {
                    ahead.add(&upcoming.transaction);
                }
                ahead.warm();
            }
            for upcoming in next {
                prefetch::transaction(&mut self.history, &self.shards, &upcoming.transaction);
            }
            if self.history.lacks_pages() {
                return Some(batch);
            }
        }

        // Apply one transaction. Those that were not decoded must be retried.
        if let Some(decoded) = batch.body.items.get(batch.next) {
            let requester = Requester { command: batch.command, index: batch.next as u32, is_unbatched: false };
            let result = match batch.bytes {
                0..=REPLY_BYTES_LIMIT => self.submit_transaction(decoded, requester, &batch.by, batch.deadline),
                _ => Some(TransferResult::Retry.into()),
            };
            batch.push_result(result.unwrap_or(TransferResult::Waiting.into()));
        } else if batch.body.remaining > 0 {
            batch.push_result(TransferResult::Retry.into());
        }
        if batch.next < batch.body.items.len() + batch.body.remaining {
            return Some(batch);
        }

        outputs.push(client_output(batch.command, CommandResult::Transactions(batch.items)));
        None
    }

    /// Performs the next step of a batch of new accounts; returns `None` after the last.
    pub(crate) fn step_accounts(
        &mut self,
        mut batch: Box<AccountBatch>,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<AccountBatch>> {
        if batch.body.has_undecoded() {
            return match batch.body.step(account_item) {
                Err(_) => {
                    outputs.push(client_output(batch.command, CommandResult::Refused(RefusalReason::Malformed)));
                    None
                }
                Ok(_) => Some(batch),
            };
        }

        let must_wait = |new: &NewAccount| {
            self.is_being_created(new.id) || self.shards.account_restriction([new.id]) == Some(MoveRestriction::Frozen)
        };
        if batch.next == 0 && batch.body.items.iter().any(must_wait) {
            // A transaction in doubt creates the account, or its shard is frozen. Both end soon, so the client should
            // retry.
            outputs.push(client_output(batch.command, CommandResult::Refused(RefusalReason::Overloaded)));
            return None;
        }

        if let Some(new) = batch.body.items.get(batch.next).copied() {
            batch.results.push(self.create(new, &batch.by));
            batch.next += 1;
        }
        if batch.next < batch.body.items.len() {
            return Some(batch);
        }

        outputs.push(client_output(batch.command, CommandResult::Created(batch.results)));
        None
    }

    /// Creates an account unless it exists. The limit only applies to a missing account, so that a retry in a full
    /// group still finds the account that its first copy created.
    fn create(&mut self, new: NewAccount, by: &Author) -> CreateResult {
        let creation = Operation::Create(new);
        if !by.grant.permissions().has_all(creation.permissions())
            || AccessCheck::cross_group(self, &by.grant).operations(&[creation]).is_err()
        {
            return CreateResult::Denied;
        }
        if self.shards.is_reserved(new.id) || new.id.needs_label() {
            return CreateResult::Moved;
        }
        match self.shards.lookup(new.id) {
            AccountLookup::Remote | AccountLookup::Unowned => CreateResult::Moved,
            AccountLookup::NotFound if capacity::check_accounts(self, &[new.ledger], Some(&by.grant)).is_err() => {
                CreateResult::Limit
            }
            AccountLookup::NotFound => {
                let stamp = self.clock.stamp(by.number, TxnId { id: TransferId(0), first: new.id });
                execute::create(self, new, None, stamp);
                CreateResult::Created
            }
            AccountLookup::Local(place) => {
                let same = new.matches(&self.shards.scope(None).account(place));
                if same { CreateResult::Exists } else { CreateResult::ExistsDifferent }
            }
        }
    }
}

//! Decodes and hashes the transactions of upcoming entries on a background thread, while they are being synced and
//! earlier entries are being applied. They are in the commands of clients, and in each `Begin`, `Prepare` and
//! `BundleDecide`.
//!
//! That thread only fills a cache: for a position in an entry, what the bytes there decode to. Applying takes the same
//! steps with and without it, and never waits for it. If it is late, applying decodes the rest of the command itself,
//! and the thread skips to the next one. So no result depends on which thread decoded a transaction, and little is
//! decoded twice.

use std::collections::VecDeque;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use drachma_protocol::ids::Slot;
use drachma_protocol::log::entry;
use drachma_protocol::message::command::{Begin, ClientCommand, Command, CommandKind, Entry, Prepare, Submission};
use drachma_protocol::model::{Action, ContentDigest, Decision, EncodedAction, Record, Transaction, Transfer};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader};

use crate::history::records::EncodedRecord;
use crate::lsm::StorageTask;

/// The maximum number of entries that are decoded and not applied.
const MAX_ENTRIES: usize = 16;
/// The total size of these entries at which decoding pauses. It also caps the size from which one entry's memory budget
/// is computed.
const MAX_BYTES: usize = 1024 * 1024;
/// An entry's decoded transactions take at most about this many times its size. Payments need half of that.
const EXPANSION: usize = 16;
/// The memory of a decoded transaction, condition, operation or label in bytes, apart from its texts and values.
const PART_MEMORY: usize = 256;
/// The transactions that begin within this many bytes are published together.
const PIECE_BYTES: usize = 2048;
/// How many commands at the start of an entry are searched for transactions. Searching all of them would slow down raw
/// transfers.
const FIRST_COMMANDS: usize = 8;
const COMMANDS_TAG: u64 = 2;

/// A client's transaction, with the values derived from its bytes.
#[derive(Clone)]
pub(crate) struct DecodedTransaction {
    pub(super) transaction: Arc<Transaction>,
    pub(super) digest: ContentDigest,
    /// If it was decoded ahead at its home: its record, for the case that it commits at the date of its entry.
    pub(crate) record: Option<Arc<EncodedRecord>>,
}

impl DecodedTransaction {
    /// Reads a transaction. `from` has the bytes that the reader has left.
    fn read(reader: &mut Reader<'_>, from: &[u8]) -> Result<DecodedTransaction, DecodeError> {
        let transaction = Decode::decode(reader)?;
        let digest = ContentDigest::of_encoded(&from[..from.len() - reader.remaining()]);
        Ok(DecodedTransaction { transaction, digest, record: None })
    }
}

/// The action of a `Begin` or `Prepare`, with the values derived from its bytes.
#[derive(Clone)]
pub(crate) struct DecodedAction {
    pub(super) action: Action,
    pub(super) digest: ContentDigest,
    /// See [`DecodedTransaction::record`].
    pub(super) record: Option<Arc<EncodedRecord>>,
}

/// An item of a `BundleDecide`.
#[derive(Clone)]
pub(super) enum DecodedItem {
    Transfer(Transfer),
    Payment(DecodedTransaction),
}

impl DecodedItem {
    pub(super) fn transfers(&self) -> impl Iterator<Item = &Transfer> {
        let (single, payment) = match self {
            DecodedItem::Transfer(transfer) => (Some(transfer), None),
            DecodedItem::Payment(payment) => (None, Some(&payment.transaction)),
        };
        single.into_iter().chain(payment.into_iter().flat_map(|transaction| transaction.transfers()))
    }
}

/// Reads a bundled raw transfer. For a payment, it returns `None`, and stops where the transaction begins.
fn read_raw_item(reader: &mut Reader<'_>) -> Result<Option<Transfer>, DecodeError> {
    reader.array_of(2)?;
    match reader.uint()? {
        Action::TRANSFER_TAG => Transfer::decode(reader).map(Some),
        Action::TRANSACTION_TAG => Ok(None),
        tag => Err(DecodeError::Tag(tag)),
    }
}

/// A transaction that was decoded ahead.
struct CachedTransaction {
    /// The end offset of its command, minus the bytes from this transaction to the end of the body. A `Begin` or
    /// `Prepare` counts from its last byte. So a key lies within its command, and keys are unique and ascending.
    key: usize,
    /// Its size in the entry, in bytes.
    len: usize,
    decoded: DecodedTransaction,
}

/// An entry, and the transactions that are decoded so far.
pub(crate) struct DecodedEntry {
    entry: Bytes,
    /// The transactions, by their keys in units of [`PIECE_BYTES`].
    pieces: Box<[OnceLock<Vec<CachedTransaction>>]>,
    /// Commands that end at this offset or before are no longer wanted.
    skip_until: AtomicUsize,
}

impl DecodedEntry {
    fn new(entry: &Bytes) -> DecodedEntry {
        let pieces = (0..=entry.len() / PIECE_BYTES).map(|_| OnceLock::new()).collect();
        DecodedEntry { entry: entry.clone(), pieces, skip_until: AtomicUsize::new(0) }
    }

    /// Fills the cache with up to `limit` transactions, within the memory budget. Runs on the background thread.
    fn fill(&self, limit: usize) {
        let Some(date) = Entry::date(&self.entry) else { return };
        let commit = Decision::of(None, date);
        let mut piece = Vec::<CachedTransaction>::new();
        let mut budget = self.entry.len().min(MAX_BYTES) * EXPANSION;
        let wanted = commands(&self.entry).take_while(|_| self.is_wanted(self.entry.len()));
        for found in wanted.flat_map(|(command, end)| self.transactions(command, end, commit)).take(limit) {
            let Some(left) = budget.checked_sub(memory(&found)) else { break };
            if piece.last().is_some_and(|last| last.key / PIECE_BYTES != found.key / PIECE_BYTES) {
                self.publish(std::mem::take(&mut piece));
            }
            piece.push(found);
            budget = left;
        }
        self.publish(piece);
    }

    /// Whether applying has not yet taken over the command that ends at `end`.
    fn is_wanted(&self, end: usize) -> bool {
        self.skip_until.load(Relaxed) < end
    }

    /// Decodes the transactions of a command that ends at `end`, until applying takes over.
    fn transactions(
        &self,
        command: Command,
        end: usize,
        commit: Decision,
    ) -> Box<dyn Iterator<Item = CachedTransaction> + '_> {
        if !may_have_transactions(&command) || !self.is_wanted(end) {
            return Box::new(std::iter::empty());
        }
        match command {
            Command::Client(Submission { command, .. }) => {
                Box::new(decode_body(command, end, commit).take_while(move |_| self.is_wanted(end)))
            }
            Command::BundleDecide(decide) => {
                Box::new(decode_bundle(decide.body, end, commit).take_while(move |_| self.is_wanted(end)))
            }
            Command::StepBatch(batch) => {
                let mut steps = batch.steps();
                let located = std::iter::from_fn(move || Some((steps.next()?, end - steps.remaining())));
                let wanted = located.take_while(move |_| self.is_wanted(end));
                Box::new(wanted.filter_map(move |(step, step_end)| decode_step(&step, step_end, commit)))
            }
            step => Box::new(decode_step(&step, end, commit).into_iter()),
        }
    }

    fn publish(&self, piece: Vec<CachedTransaction>) {
        if let Some(number) = piece.first().map(|first| first.key / PIECE_BYTES) {
            self.pieces[number].get_or_init(|| piece);
        }
    }

    /// The cached transaction that starts `left` bytes before `end`. On a miss, the background thread skips the rest of
    /// that command.
    fn find(&self, end: usize, left: usize) -> Option<&CachedTransaction> {
        let key = end - left;
        let piece = self.pieces[key / PIECE_BYTES].get().map_or(&[][..], Vec::as_slice);
        let found = piece.binary_search_by_key(&key, |found| found.key).ok().map(|at| &piece[at]);
        // Write at most once per command, to avoid contention with the thread that polls this.
        if found.is_none() && self.is_wanted(end) {
            self.skip_until.store(end, Relaxed);
        }
        found
    }
}

/// Decodes the transactions of a client's command that ends at `end`, until one is malformed.
fn decode_body(command: ClientCommand, end: usize, commit: Decision) -> impl Iterator<Item = CachedTransaction> {
    let ClientCommand { kind, body, .. } = command;
    let mut reader = Reader::new(&body);
    let count = if kind == CommandKind::Transaction { 1 } else { reader.array_len().unwrap_or(0) };
    let mut left = reader.remaining();
    (0..count).map_while(move |_| decode_next(&body, &mut left, end, commit))
}

/// Decodes the payments of a `BundleDecide` that ends at `end`, until an item is malformed.
fn decode_bundle(body: Bytes, end: usize, commit: Decision) -> impl Iterator<Item = CachedTransaction> {
    let mut left = body.len();
    std::iter::from_fn(move || {
        let mut reader = Reader::new(&body[body.len() - left..]);
        while read_raw_item(&mut reader).ok()?.is_some() {}
        left = reader.remaining();
        decode_next(&body, &mut left, end, commit)
    })
}

/// Decodes the transaction that begins `left` bytes before the end of a body, and advances past it.
fn decode_next(body: &[u8], left: &mut usize, end: usize, commit: Decision) -> Option<CachedTransaction> {
    let from = &body[body.len() - *left..];
    let mut reader = Reader::new(from);
    let mut decoded = DecodedTransaction::read(&mut reader, from).ok()?;
    decoded.record = encode_record(&decoded.transaction, commit);
    *left = reader.remaining();
    Some(CachedTransaction { key: end - from.len(), len: from.len() - *left, decoded })
}

/// Decodes the transaction of a `Begin` or `Prepare` that ends at `end`.
fn decode_step(step: &Command, end: usize, commit: Decision) -> Option<CachedTransaction> {
    let encoded = action_of(step)?;
    let Action::Transaction(transaction) = encoded.decode()? else { return None };
    let record = if matches!(step, Command::Begin(_)) { encode_record(&transaction, commit) } else { None };
    let decoded = DecodedTransaction { transaction, digest: encoded.digest(), record };
    Some(CachedTransaction { key: end - 1, len: encoded.encoded_len(), decoded })
}

fn encode_record(transaction: &Transaction, decision: Decision) -> Option<Arc<EncodedRecord>> {
    Record::of(transaction, decision).map(|record| Arc::new(EncodedRecord::of(&record)))
}

/// An estimate in bytes. The transaction and its record each have a copy of the texts.
fn memory(CachedTransaction { len, decoded, .. }: &CachedTransaction) -> usize {
    let Transaction { conditions, operations, labels, .. } = &*decoded.transaction;
    4 * len + PART_MEMORY * (1 + conditions.len() + operations.len() + labels.len())
}

/// The commands of an entry, each with the offset of its end.
fn commands(entry: &Bytes) -> impl Iterator<Item = (Command, usize)> {
    let mut reader = Reader::sharing(entry, 0);
    let count = match entry::decode_header(&mut reader) {
        Ok(header) if header.tag == COMMANDS_TAG => reader.array_len().unwrap_or(0),
        _ => 0,
    };
    (0..count).map_while(move |_| Some((Command::decode(&mut reader).ok()?, entry.len() - reader.remaining())))
}

fn action_of(command: &Command) -> Option<&EncodedAction> {
    match command {
        Command::Begin(Begin { action, .. }) | Command::Prepare(Prepare { action, .. }) => Some(action),
        _ => None,
    }
}

/// Searches neither step batches nor bundles, because this also runs on the applying thread.
fn may_have_transactions(command: &Command) -> bool {
    match command {
        Command::Client(Submission { command, .. }) => {
            matches!(command.kind, CommandKind::Transaction | CommandKind::TransactionsAtOnce)
        }
        Command::StepBatch(_) => true,
        Command::BundleDecide(decide) => matches!(read_raw_item(&mut Reader::new(&decide.body)), Ok(None)),
        other => action_of(other).is_some_and(EncodedAction::is_transaction),
    }
}

/// The end of a command in the entry that is being applied.
#[derive(Clone)]
pub(super) struct CommandEnd {
    /// The offset of the command's end in the entry.
    pub(super) offset: usize,
    /// The entry, if another thread decodes it, too.
    pub(super) entry: Option<Arc<DecodedEntry>>,
}

impl CommandEnd {
    /// Reads the next transaction of the command. `from` has the bytes that the reader has left, up to the end of the
    /// body.
    ///
    /// # Errors
    /// If it is malformed.
    pub(super) fn transaction(&self, reader: &mut Reader<'_>, from: &[u8]) -> Result<DecodedTransaction, DecodeError> {
        match self.entry.as_ref().and_then(|entry| entry.find(self.offset, from.len())) {
            Some(found) => reader.take(found.len).map(|_| found.decoded.clone()),
            None => DecodedTransaction::read(reader, from),
        }
    }

    /// As [`CommandEnd::transaction`], for the next item of a `BundleDecide`.
    pub(super) fn bundled_item(&self, reader: &mut Reader<'_>, from: &[u8]) -> Result<DecodedItem, DecodeError> {
        if let Some(transfer) = read_raw_item(reader)? {
            return Ok(DecodedItem::Transfer(transfer));
        }
        self.transaction(reader, &from[from.len() - reader.remaining()..]).map(DecodedItem::Payment)
    }

    /// The action of a `Begin` or `Prepare`, unless it is malformed. `after` is the number of bytes that follow the
    /// step in its batch, or 0 if it is the command itself.
    pub(super) fn action(&self, step: &Command, after: usize) -> Option<DecodedAction> {
        let encoded = action_of(step)?;
        // Other actions are never cached, and a miss would make the background thread skip the rest of the batch.
        if encoded.is_transaction()
            && let Some(entry) = &self.entry
            && let Some(found) = entry.find(self.offset, after + 1)
        {
            let DecodedTransaction { transaction, digest, record } = found.decoded.clone();
            return Some(DecodedAction { action: Action::Transaction(transaction), digest, record });
        }
        Some(DecodedAction { action: encoded.decode()?, digest: encoded.digest(), record: None })
    }
}

/// The entries that another thread decodes, until they are applied.
#[derive(Clone, Default)]
pub(crate) struct Lookahead {
    entries: VecDeque<(Slot, Arc<DecodedEntry>)>,
    /// The first slot that was not considered yet.
    next: Slot,
}

impl Lookahead {
    /// The cache for a chosen entry. The bytes are compared, because the slot may have held a different entry when it
    /// was decoded.
    pub(crate) fn of(&self, slot: Slot, entry: &Bytes) -> Option<Arc<DecodedEntry>> {
        self.entries
            .iter()
            .find(|(at, cached)| *at == slot && cached.entry == *entry)
            .map(|(_, cached)| Arc::clone(cached))
    }

    /// A task that frees the transactions of an applied entry. That is cheapest on the thread that has allocated them.
    pub(crate) fn free(&mut self, applied: Slot) -> Option<StorageTask> {
        let (_, spent) = self.entries.pop_front_if(|(slot, _)| *slot < applied)?;
        spent.skip_until.store(usize::MAX, Relaxed);
        // The task only holds the last reference, until its thread drops it.
        Some(StorageTask::decode(move |_| drop(Arc::clone(&spent))))
    }

    /// A task that decodes the next entry from `first` on that has transactions and at least `min_bytes`.
    pub(crate) fn decode<'a>(
        &mut self,
        first: Slot,
        min_bytes: usize,
        entry_at: impl Fn(Slot) -> Option<&'a Bytes>,
    ) -> Option<StorageTask> {
        if self.entries.len() >= MAX_ENTRIES
            || self.entries.iter().map(|(_, cached)| cached.entry.len()).sum::<usize>() >= MAX_BYTES
        {
            return None;
        }
        loop {
            let slot = self.next.max(first);
            let entry = entry_at(slot)?;
            self.next = slot.next();
            let has_transactions = |(command, _): (Command, usize)| may_have_transactions(&command);
            // Each other group may have a bundle and an end in front of this group's own decision.
            let own =
                commands(entry).filter(|(command, _)| !matches!(command, Command::Bundle(_) | Command::BundleEnd(_)));
            if entry.len() >= min_bytes && own.take(FIRST_COMMANDS).any(has_transactions) {
                let decoded = Arc::new(DecodedEntry::new(entry));
                self.entries.push_back((slot, Arc::clone(&decoded)));
                return Some(StorageTask::decode(move |limit| decoded.fill(limit)));
            }
        }
    }

    /// The cached transactions, and whether there has been a cache miss.
    #[cfg(test)]
    pub(crate) fn cached(&self) -> (Vec<DecodedTransaction>, bool) {
        let pieces = self.entries.iter().flat_map(|(_, cached)| cached.pieces.iter().filter_map(OnceLock::get));
        let is_taken = self.entries.iter().any(|(_, cached)| cached.skip_until.load(Relaxed) > 0);
        (pieces.flatten().map(|found| found.decoded.clone()).collect(), is_taken)
    }
}

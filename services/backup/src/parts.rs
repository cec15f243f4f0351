//! Decodes the parts of a backup on all cores, and checks the chain in order.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use drachma_ledger::backup::Verifier;
use drachma_ledger::backup::chain::{BackupCorruption, BackupLink, BackupPart, BackupTip, unpacked_len};
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::wire_struct;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;

use crate::fetch::{FETCHED_BYTES, FetchedObject, ObjectFetcher, Task, WorkEstimate};
use crate::read::{ChainPosition, StoredLink};
use crate::store::BackupStore;
use crate::{Backup, Error};

/// The most bytes of encoded parts that are decoded ahead. A larger part is decoded alone.
const DECODED_BYTES: usize = 32 << 20;
/// Small parts are decoded together, up to this many bytes or this many parts.
const BATCH_BYTES: usize = 256 << 10;
const BATCH_PARTS: usize = 256;

pub(crate) struct PartPosition {
    object: u64,
    /// The hash of that object, which covers all before it.
    hash: Bytes,
    /// The number of its parts before the position.
    pub(crate) parts: u64,
    pub(crate) tip: BackupTip,
}
wire_struct!(PartPosition { object, hash, parts, tip });

enum Step {
    /// The beginning of an object, whose parts follow.
    Object {
        link: Box<BackupLink>,
        hash: Bytes,
        size: usize,
    },
    Parts {
        decoding: Task<VecDeque<Result<BackupPart, Error>>>,
        bytes: usize,
    },
    Failure(Error),
}

pub(crate) struct PartReader<'a> {
    pub(crate) backup: &'a Backup,
    /// The state after the last part.
    pub(crate) tip: BackupTip,
    /// Whether the decoding threads also run [`Verifier::check_outcomes`].
    pub(crate) checks_outcomes: bool,
    /// The object of the last part, and the number of its parts that were returned.
    object: ChainPosition,
    returned: u64,
    estimate: WorkEstimate,
    store: Arc<BackupStore>,
    cores: usize,

    // The stages of the pipeline, from first to last.
    fetcher: ObjectFetcher,
    packed: PackedObject,
    steps: VecDeque<Step>,
    decoded: VecDeque<Result<BackupPart, Error>>,
}

/// The parts of one object whose decoding has not begun.
#[derive(Default)]
struct PackedObject {
    number: u64,
    parts: VecDeque<Bytes>,
    memory: Option<OwnedSemaphorePermit>,
}

/// The larger of a part's sizes before and after decompression.
fn part_bytes(packed: &Bytes) -> usize {
    packed.len().max(unpacked_len(packed) as usize)
}

impl<'a> PartReader<'a> {
    pub(crate) fn new(backup: &'a Backup, after: ChainPosition) -> PartReader<'a> {
        let store = Arc::new(backup.store.clone());
        let numbers = after.number + 1..backup.last.number + 1;
        PartReader {
            backup,
            tip: after.tip.clone(),
            checks_outcomes: false,
            object: after,
            returned: 0,
            estimate: WorkEstimate::uniform(numbers.clone()),
            fetcher: ObjectFetcher::new(store.clone(), backup.id(), numbers, FETCHED_BYTES),
            store,
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            packed: PackedObject::default(),
            steps: VecDeque::new(),
            decoded: VecDeque::new(),
        }
    }

    /// Continues at the position of an earlier reader, if that has read the same chain.
    pub(crate) async fn resume(backup: &'a Backup, position: PartPosition) -> Result<PartReader<'a>, Error> {
        let number = position.object;
        let store = &backup.store;
        if position.hash == backup.first.hash {
            return Ok(PartReader::new(backup, backup.first.clone()));
        }
        let other_chain = || Error::Resume(format!("it has read another backup than {}, or a longer one", store.url));
        if !(1..=backup.last.number).contains(&number) {
            return Err(other_chain());
        }
        let StoredLink { link, hash, .. } = backup.require_link(number).await?;
        if hash != position.hash {
            return Err(other_chain());
        }
        let object = ChainPosition::after(&link, hash);
        let parts = link.parts.into_iter().skip(position.parts as usize).collect();
        let packed = PackedObject { number, parts, memory: None };
        Ok(PartReader { tip: position.tip, returned: position.parts, packed, ..PartReader::new(backup, object) })
    }

    /// The position after the last part.
    pub(crate) fn position(&self) -> PartPosition {
        let hash = self.object.hash.clone();
        PartPosition { object: self.object.number, hash, parts: self.returned, tip: self.tip.clone() }
    }

    /// Measures the progress against the objects up to the first check that covers a cut.
    pub(crate) async fn expect_cut(&mut self, cut: Timestamp) -> Result<(), Error> {
        let backup = self.backup;
        let mut last = backup.last.number;
        // Only the progress depends on this, so damage far beyond the cut must not stop the reader.
        if cut < backup.last.tip.checked
            && let Ok(before) = backup.last_position_where(|tip| tip.checked < cut).await
        {
            last = self.object.number.max(before.number + 1);
        }
        self.estimate = WorkEstimate::sampled(&self.store, self.object.number + 1..last + 1).await?;
        Ok(())
    }

    pub(crate) async fn next(&mut self) -> Result<Option<BackupPart>, Error> {
        loop {
            if let Some(part) = self.decoded.pop_front() {
                return self.advance(part?).map(Some);
            }
            self.decode_ahead().await;
            // The step stays while it is awaited, so that a cancelled call skips no parts.
            if let Some(Step::Parts { decoding, .. }) = self.steps.front_mut() {
                // The requests and the caller's progress line may need this thread.
                tokio::task::yield_now().await;
                self.decoded = decoding.result().await;
            }
            match self.steps.pop_front() {
                Some(Step::Parts { .. }) => {}
                Some(Step::Object { link, hash, size }) => self.enter(*link, hash, size)?,
                Some(Step::Failure(error)) => return Err(error),
                None if self.object.hash == self.backup.last.hash => return self.check_summary().map(|()| None),
                None => return Err(self.store.corrupt(self.object.number, BackupCorruption::Unlinked)),
            }
        }
    }

    /// Adds steps while there are cores and memory for them. It waits for the store only if there is no step.
    async fn decode_ahead(&mut self) {
        // A small object takes two steps.
        while self.steps.len() < 2 * (self.cores + 1) {
            if let Some(packed) = self.packed.parts.front() {
                if !self.has_room_for(part_bytes(packed)) {
                    return;
                }
                self.decode_batch();
                continue;
            }
            // Release the finished object first, or the next one might wait for its memory forever.
            self.packed.memory = None;
            if !self.steps.is_empty() && !self.fetcher.is_ready() {
                return;
            }
            match self.fetcher.next().await {
                Some(Ok(FetchedObject { mut link, hash, size, memory })) => {
                    let parts = std::mem::take(&mut link.parts).into();
                    self.packed = PackedObject { number: link.number, parts, memory: Some(memory) };
                    self.steps.push_back(Step::Object { link: Box::new(link), hash, size });
                }
                Some(Err(error)) => self.steps.push_back(Step::Failure(error)),
                None => return,
            }
        }
    }

    fn has_room_for(&self, mut total: usize) -> bool {
        let mut batches = 0;
        for step in &self.steps {
            if let Step::Parts { bytes, .. } = step {
                batches += 1;
                total += bytes;
            }
        }
        batches == 0 || (batches <= self.cores && total <= DECODED_BYTES)
    }

    fn decode_batch(&mut self) {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(size) = self.packed.parts.front().map(part_bytes)
            && (batch.is_empty() || (bytes + size <= BATCH_BYTES && batch.len() < BATCH_PARTS))
        {
            bytes += size;
            batch.extend(self.packed.parts.pop_front());
        }
        let store = self.store.clone();
        let number = self.packed.number;
        let checks_outcomes = self.checks_outcomes;
        let decode = move |packed: Bytes| -> Result<BackupPart, Error> {
            let part = store.unpack(number, &packed)?;
            if checks_outcomes && let Err(cause) = Verifier::check_outcomes(&part) {
                return Err(Error::Books { place: store.object_url(number), cause });
            }
            Ok(part)
        };
        let decoding = Task(spawn_blocking(move || batch.into_iter().map(decode).collect()));
        self.steps.push_back(Step::Parts { decoding, bytes });
    }

    fn advance(&mut self, part: BackupPart) -> Result<BackupPart, Error> {
        self.tip
            .advance(&part, self.backup.origin().layout.shards())
            .map_err(|corruption| self.store.corrupt(self.object.number, corruption))?;
        self.returned += 1;
        self.store.activity.send_modify(|activity| {
            activity.changes += part.rows().len() as u64;
            activity.position = self.tip.end;
        });
        Ok(part)
    }

    /// Checks the current object after its last part.
    fn check_summary(&self) -> Result<(), Error> {
        if self.tip == self.object.tip {
            return Ok(());
        }
        Err(self.store.corrupt(self.object.number, BackupCorruption::Invalid("its summary differs from its parts")))
    }

    /// Moves to the next object, which must name the current one by its hash.
    fn enter(&mut self, link: BackupLink, hash: Bytes, size: usize) -> Result<(), Error> {
        self.check_summary()?;
        let number = link.number;
        if link.previous != self.object.hash {
            return Err(self.store.corrupt(number, BackupCorruption::Unlinked));
        }
        let earlier = self.object.users_at.map(|users_at| users_at.object);
        let newest = if link.users.is_some() { Some(number) } else { earlier };
        if link.users_at.map(|users_at| users_at.object) != newest {
            return Err(self.store.corrupt(number, BackupCorruption::Invalid("it does not point to the newest users")));
        }
        self.store.activity.send_modify(|activity| {
            activity.bytes += size as u64;
            activity.done = self.estimate.done_before(number);
        });
        self.object = ChainPosition::after(&link, hash);
        self.returned = 0;
        Ok(())
    }

    /// The error for a broken rule in the last part.
    pub(crate) fn books_error(&self, cause: impl ToString) -> Error {
        Error::Books { place: self.store.object_url(self.object.number), cause: cause.to_string() }
    }
}

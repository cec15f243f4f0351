//! Decodes a ledger from the chunks of a snapshot.

use std::fmt;
use std::sync::Arc;

use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::bundle::{Bundle, BundleLeg, BundleVote};
use drachma_protocol::model::{Flags, Sides};
use drachma_protocol::wire::codec::{Decode, DecodeError, Reader, from_slice};

use super::encode::{SnapshotChunk, is_forgotten};
use super::{CHUNK_BYTES, CHUNK_LIMIT, Counts, End, Head, ROW_LIMIT, Section};
use crate::LentList;
use crate::collections::table::PARTS;
use crate::commit::Participation;
use crate::commit::bundles::{HeldItem, LocalLeg, LocalLegs, OpenBundle};
use crate::digest::DigestSum;
use crate::history::linked::{HistoryLog, HistoryPosition, LinkedHistory};
use crate::history::{self, History};
use crate::lsm::row_log::FileOpener;
use crate::lsm::row_log::OtherVersion;
use crate::lsm::{RowFile, StorageTask};
use crate::section::InvalidRow;
use crate::shards::accounts::AccountLookup;
use crate::shards::reserve::pending_balances_match_holds;
use crate::shards::{Shards, accounts, flows, key_changes, keys, moved_accounts, own, reserve};
use crate::state::{LedgerState, LedgerView};
use crate::{Genesis, HistoryFileSet, Ledger};

/// The reason why chunks are not a valid snapshot of this group's ledger.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SnapshotDecodeError {
    #[error("not a chunk of a snapshot: {0}")]
    Chunk(DecodeError),
    #[error("chunk {found} of a snapshot, expected chunk {expected}")]
    Order {
        /// The number of the next chunk.
        expected: u32,
        /// The number of the received chunk.
        found: u32,
    },
    #[error("chunk {0} of the snapshot is damaged, or of another snapshot than those before")]
    Checksum(u32),
    #[error("a row of the snapshot is malformed: {0}")]
    Row(DecodeError),
    #[error("the rows of the snapshot contradict each other: {0}")]
    Inconsistent(&'static str),
    /// The snapshot has a format version that the node does not support.
    #[error("written by a newer version, at format version {0}")]
    NewerFormat(u8),
    #[error("a snapshot of group {found}, expected {expected}")]
    Group { expected: GroupId, found: GroupId },
    /// The snapshot is from a cluster with a different configuration.
    #[error("a snapshot from a cluster with other {0}")]
    ConfigMismatch(&'static str),
    /// The last chunk is missing.
    #[error("the snapshot is not complete")]
    Incomplete,
    #[error("the state loaded has the digest {found:032x}, the snapshot {expected:032x}")]
    Digest {
        expected: u128,
        /// The digest of the loaded rows.
        found: u128,
    },
    /// A file of the history is intact, but of another version of the format.
    #[error("file {file:016x} of the history has the format {found}, which this build cannot read")]
    HistoryVersion { file: u64, found: u16 },
    /// An earlier chunk was refused after some of its rows were loaded.
    #[error("an earlier chunk of the snapshot was refused")]
    Refused,
}

/// The first rows of a group's history. They are determined by its log, so every snapshot that is not older begins with
/// them.
#[derive(Clone)]
pub struct KnownRows(pub(crate) History);

impl fmt::Debug for KnownRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KnownRows").field(&self.len()).finish()
    }
}

impl KnownRows {
    /// A function that opens the copied files of a list as at a restart, on any thread. It fails with the numbers of
    /// the files that cannot be opened; with none if the tables have another size.
    ///
    /// `own` gives the number of shards, and `seed` is for the logs without files.
    pub fn opener(
        own: &Ledger,
        seed: u64,
        parts: usize,
    ) -> impl Fn(&LentList, FileOpener<'_>) -> Result<KnownRows, Vec<u64>> + use<> {
        let owners = own.state.history.row_owners().clone();
        move |list, files| list.open(seed, parts, &owners, files).map(KnownRows)
    }

    pub fn len(&self) -> u64 {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Read access to their files.
    pub fn files(&self) -> HistoryFileSet<'_> {
        HistoryFileSet(&self.0)
    }
}

impl LedgerView<'_> {
    /// The rows of its history. Fast, because files and full chunks are shared. Only the hash table of the newest ids
    /// is copied, up to 9 MB.
    pub fn known_rows(self) -> KnownRows {
        KnownRows(history::into_reusable(self.state.history.clone()))
    }
}

/// The rows in the linked files of a snapshot, for sending them to another replica.
#[derive(Clone, Debug)]
pub struct LinkedRows(LinkedHistory);

impl LinkedRows {
    /// Collects the description of the linked files from a chunk of a snapshot. Returns false if the chunk is after
    /// that part. Chunks must come in order.
    pub fn gather(chunk: &[u8], description: &mut Vec<u8>) -> bool {
        let Ok(SnapshotChunk { section, rows, .. }) = SnapshotChunk::from_bytes(chunk) else { return false };
        if section == Section::Linked {
            description.extend_from_slice(rows);
        }
        section <= Section::Linked
    }

    /// Decodes the collected description.
    ///
    /// # Errors
    /// If it is incomplete.
    pub fn new(description: &[u8]) -> Result<LinkedRows, DecodeError> {
        from_slice(description).map(LinkedRows)
    }

    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        HistoryLog::ALL.into_iter().flat_map(|log| self.0.of(log).numbers())
    }

    /// Some rows from a position on; none after the last, or in a hole. `open` finds a file by its number.
    pub fn read(&self, at: HistoryPosition, open: &mut dyn FnMut(u64) -> Option<Arc<dyn RowFile>>) -> EncodedRows {
        let links = self.0.of(at.log);
        let mut bytes = Vec::with_capacity(CHUNK_BYTES + 4096);
        let count = links.read(at.position, CHUNK_BYTES - 4096, open, &mut bytes);
        EncodedRows { bytes, count }
    }
}

/// Consecutive rows of one log of the history.
#[derive(Debug)]
pub struct EncodedRows {
    pub bytes: Vec<u8>,
    pub count: u32,
}

/// The expected number of the next chunk, and the checksum of the last one, which it must contain.
#[derive(Clone)]
struct Chain {
    next: u32,
    checksum: u64,
}

/// The node's parameters for a new ledger: those of its hash tables, and the highest supported format version.
#[derive(Clone, Copy)]
struct LoadOptions {
    seed: u64,
    parts: usize,
    supported_format: u8,
}

/// Builds a ledger from the chunks of a snapshot, in their order.
///
/// A chunk that is damaged or not the next one is refused without changing anything, so the right one can still follow.
/// After any other error the decoder is unusable.
#[derive(Clone)]
pub struct SnapshotDecoder {
    options: LoadOptions,
    genesis: Genesis,
    chain: Chain,
    section: Section,
    // The beginning of an incomplete row.
    buffer: Vec<u8>,
    // History rows that this replica has, until the first chunk arrives.
    known: Option<KnownRows>,
    loading: Option<(LedgerState, Counts)>,
    linked: Option<LinkedHistory>,
    // The number of following rows that the history has already.
    known_rows: u64,
    // The digest of the accounts loaded so far.
    sum: DigestSum,
    digest: Option<u128>,
    refused: bool,
}

impl SnapshotDecoder {
    /// A decoder for the ledger that [`Ledger::new`] would create with the same arguments.
    pub fn new(seed: u64, genesis: &Genesis) -> SnapshotDecoder {
        SnapshotDecoder::with_parts(seed, genesis, PARTS)
    }

    /// As [`SnapshotDecoder::new`], with the large tables split into `parts` parts.
    ///
    /// # Panics
    /// When the first chunk arrives, if `parts` is not a power of two.
    pub fn with_parts(seed: u64, genesis: &Genesis, parts: usize) -> SnapshotDecoder {
        SnapshotDecoder {
            options: LoadOptions { seed, parts, supported_format: FORMAT },
            genesis: genesis.clone(),
            chain: Chain { next: 0, checksum: 0 },
            section: Section::Head,
            buffer: Vec::new(),
            known: None,
            loading: None,
            linked: None,
            known_rows: 0,
            sum: DigestSum::default(),
            digest: None,
            refused: false,
        }
    }

    /// Accepts snapshots up to this format version, instead of [`FORMAT`].
    pub fn with_supported_format(mut self, version: u8) -> SnapshotDecoder {
        self.options.supported_format = version;
        self
    }

    pub fn next(&self) -> u32 {
        self.chain.next
    }

    /// Decodes the next chunk.
    ///
    /// # Errors
    /// If it is not the next chunk, or cannot be loaded here.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), SnapshotDecodeError> {
        if self.refused {
            return Err(SnapshotDecodeError::Refused);
        }
        if chunk.len() > CHUNK_LIMIT {
            return Err(SnapshotDecodeError::Chunk(DecodeError::TooMany(CHUNK_LIMIT)));
        }
        let chunk = SnapshotChunk::from_bytes(chunk).map_err(SnapshotDecodeError::Chunk)?;
        if chunk.number != self.chain.next {
            return Err(SnapshotDecodeError::Order { expected: self.chain.next, found: chunk.number });
        }
        if !chunk.follows(self.chain.checksum) {
            return Err(SnapshotDecodeError::Checksum(chunk.number));
        }
        let result = self.load_chunk(&chunk);
        self.refused = result.is_err();
        result
    }

    /// The next background task for the history, as [`Ledger::next_task`].
    pub fn next_task(&mut self) -> Option<StorageTask> {
        self.loading.as_mut().and_then(|(ledger, _)| ledger.history.next_task())
    }

    /// As [`flush_lags`](crate::LedgerState::flush_lags).
    pub fn flush_lags(&self) -> bool {
        self.loading.as_ref().is_some_and(|(ledger, _)| ledger.flush_lags())
    }

    /// Frees the memory of rows that have been flushed.
    pub fn collect_finished(&mut self) {
        if let Some((ledger, _)) = &mut self.loading {
            ledger.history.collect_finished();
        }
    }

    /// Provides the first rows of the history. Must be called before the first chunk.
    pub fn reuse_rows(&mut self, rows: KnownRows) {
        self.known = Some(rows);
    }

    /// The files of the history loaded so far.
    pub(crate) fn files(&self) -> Option<HistoryFileSet<'_>> {
        let Some((ledger, _)) = &self.loading else { return self.known.as_ref().map(KnownRows::files) };
        Some(HistoryFileSet(&ledger.history))
    }

    /// Returns the history loaded so far, when the snapshot is abandoned.
    pub fn into_known(self) -> Option<KnownRows> {
        let Some((mut ledger, _)) = self.loading else { return self.known };
        update_history(&mut ledger, self.linked.as_ref());
        Some(KnownRows(history::into_reusable(ledger.history)))
    }

    /// The next row that is needed before the next chunk, because the snapshot only links its file.
    pub fn next_missing_row(&self) -> Option<HistoryPosition> {
        let (ledger, _) = self.loading.as_ref()?;
        let linked = self.linked.as_ref()?;
        linked.first_missing(&ledger.history)
    }

    /// Loads the rows from there on, as returned by [`LinkedRows::read`].
    ///
    /// # Errors
    /// If they are not the expected rows.
    pub fn push_rows(&mut self, rows: &[u8]) -> Result<(), SnapshotDecodeError> {
        let mut reader = Reader::new(rows);
        while reader.remaining() > 0 {
            let Some(HistoryPosition { log, .. }) = self.next_missing_row() else {
                return Err(SnapshotDecodeError::Inconsistent("more rows than linked"));
            };
            let Some((ledger, _)) = &mut self.loading else { return Err(SnapshotDecodeError::Incomplete) };
            load_row(log, &mut ledger.history, &mut reader)?;
        }
        Ok(())
    }

    /// Opens the files that the snapshot links, instead of loading their rows. Missing and damaged ones become holes.
    ///
    /// # Errors
    /// If one is of another version, or they do not fit the parameters of the tables.
    pub fn open_linked(
        &mut self,
        open: &mut dyn FnMut(u64) -> Option<Arc<dyn RowFile>>,
    ) -> Result<(), SnapshotDecodeError> {
        if self.next_missing_row().is_none() {
            return Ok(());
        }
        let (Some((ledger, _)), Some(linked)) = (&mut self.loading, &self.linked) else { return Ok(()) };
        if !linked.fits(&ledger.history) {
            return Err(SnapshotDecodeError::ConfigMismatch("tables"));
        }
        let opened = linked.open(&mut ledger.history, self.options.parts, open);
        opened.map_err(|OtherVersion(file, found)| SnapshotDecodeError::HistoryVersion { file, found })
    }

    /// Returns the ledger, after the last chunk. Does not scan the large tables again.
    ///
    /// # Errors
    /// If chunks are missing, or the state differs from what the snapshot says.
    pub fn finish(mut self) -> Result<Ledger, SnapshotDecodeError> {
        let (Some((mut ledger, counts)), Some(expected)) = (self.loading, self.digest) else {
            return Err(SnapshotDecodeError::Incomplete);
        };
        if self.refused || !self.buffer.is_empty() {
            return Err(SnapshotDecodeError::Incomplete);
        }
        update_history(&mut ledger, self.linked.as_ref());
        // A planted bug that omits a section skips the checks, so that the simulator has to find its effects.
        if Section::ALL.iter().any(|(section, _)| is_forgotten(*section)) {
            return Ok(ledger.into());
        }

        // Check the invariants that span sections, and then the digest.
        if Counts::of(&ledger) != counts {
            return Err(SnapshotDecodeError::Inconsistent("other numbers of rows than the head says"));
        }
        if !ledger.commits.agrees_with_queue(ledger.admission.queue()) {
            return Err(SnapshotDecodeError::Inconsistent(
                "a prepare that waits and is not in the queue, or the reverse",
            ));
        }
        if !pending_balances_match_holds(&ledger.shards) {
            return Err(SnapshotDecodeError::Inconsistent(
                "accounts with other pending amounts than the pending transfers hold",
            ));
        }
        if !moved_accounts::is_consistent(&ledger.shards) {
            return Err(SnapshotDecodeError::Inconsistent(
                "moved accounts that disagree with the map and the ownership periods",
            ));
        }
        ledger.view().digest_all_but_accounts(&mut self.sum);
        let found = self.sum.total();
        if found == expected { Ok(ledger.into()) } else { Err(SnapshotDecodeError::Digest { expected, found }) }
    }

    fn load_chunk(&mut self, chunk: &SnapshotChunk<'_>) -> Result<(), SnapshotDecodeError> {
        if chunk.section != self.section && !self.buffer.is_empty() {
            return Err(SnapshotDecodeError::Row(DecodeError::Truncated));
        }
        if chunk.section < self.section || self.digest.is_some() {
            return Err(SnapshotDecodeError::Inconsistent("sections out of order"));
        }
        if chunk.section > Section::Linked && self.next_missing_row().is_some() {
            return Err(SnapshotDecodeError::Inconsistent("rows before those that they follow"));
        }

        if chunk.section != self.section {
            self.known_rows = self.known_rows_of(chunk.section);
        }
        self.chain.next = self.chain.next.saturating_add(1);
        self.chain.checksum = chunk.checksum;
        self.section = chunk.section;

        // Load the complete rows, and keep the beginning of an incomplete one.
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.extend_from_slice(chunk.rows);
        let mut reader = Reader::stored(&buffer);
        let mut left = reader.remaining();
        while left > 0 {
            match self.load_next_row(&mut reader) {
                Ok(()) => left = reader.remaining(),
                // The rest of the row is in the next chunk.
                Err(SnapshotDecodeError::Row(DecodeError::Truncated)) => break,
                Err(error) => return Err(error),
            }
        }
        if left > ROW_LIMIT {
            return Err(SnapshotDecodeError::Row(DecodeError::TooMany(ROW_LIMIT)));
        }
        self.buffer = buffer.split_off(buffer.len() - left);
        Ok(())
    }

    /// The number of a section's first rows that the history already has.
    fn known_rows_of(&self, section: Section) -> u64 {
        let (Some((ledger, _)), Some(linked)) = (&self.loading, &self.linked) else { return 0 };
        log_of(section).map_or(0, |log| linked.known_after(&ledger.history, log))
    }

    fn load_next_row(&mut self, reader: &mut Reader<'_>) -> Result<(), SnapshotDecodeError> {
        if self.section == Section::Head {
            let head = Head::decode(reader, self.options.supported_format)?;
            return self.begin(head);
        }
        let (ledger, counts) =
            self.loading.as_mut().ok_or(SnapshotDecodeError::Inconsistent("rows before the head"))?;
        if self.known_rows > 0
            && let Some(log) = log_of(self.section)
        {
            log.skip_row(&ledger.history, reader).map_err(SnapshotDecodeError::Row)?;
            self.known_rows -= 1;
            return Ok(());
        }
        match self.section {
            Section::Head => Ok(()),
            Section::Linked => {
                let linked: LinkedHistory = decode(reader)?;
                history::lending::inherit_garbage(&mut ledger.history, &linked);
                let most = [counts.posted, counts.ids, counts.balances, counts.transitions, counts.records];
                if HistoryLog::ALL.into_iter().zip(most).any(|(log, most)| linked.of(log).rows() > most) {
                    Err("more rows in files than there are")
                } else if self.linked.replace(linked).is_some() {
                    Err("the files of the history twice")
                } else {
                    Ok(())
                }
            }
            Section::Users => ledger.users.load(decode(reader)?),
            Section::Accounts => {
                accounts::load(&mut ledger.shards, decode(reader)?, ledger.clock.applied, &mut self.sum)
            }
            Section::Periods => moved_accounts::load(&mut ledger.shards, decode(reader)?),
            Section::Keys => keys::load(&mut ledger.shards, decode(reader)?),
            Section::KeyChanges => key_changes::load(&mut ledger.shards, decode(reader)?),
            Section::OutcomeSums => own::load(&mut ledger.shards, decode(reader)?),
            Section::Ids | Section::Posted | Section::Balances | Section::Transitions | Section::NameRecords => {
                let log = log_of(self.section).expect("these sections have logs");
                load_row(log, &mut ledger.history, reader)?;
                if log == HistoryLog::Balances { check_last_balances(ledger) } else { Ok(()) }
            }
            Section::Pendings => reserve::load(&mut ledger.shards, decode(reader)?),
            Section::Flows => flows::load(&mut ledger.shards, decode(reader)?),
            Section::Fences => ledger.admission.fences.load(decode(reader)?),
            Section::Records => ledger.commits.load_record(decode(reader)?, ledger.shards.group()),
            Section::Held => load_held(ledger, decode(reader)?),
            Section::Bundles => load_bundle(ledger, decode(reader)?),
            Section::BundleEnds => ledger.commits.bundles.load_end(decode(reader)?),
            Section::BundleMarks => ledger.commits.bundles.load_mark(decode(reader)?),
            Section::Queue => ledger.admission.load_waiter(&mut ledger.shards, decode(reader)?),
            Section::Replies => ledger.replies.load(decode(reader)?),
            Section::Moves => ledger.moves.load(&mut ledger.shards, decode(reader)?),
            Section::Copies => ledger.moves.load_row(&mut ledger.shards, decode(reader)?, ledger.clock.applied),
            Section::Catalog => Arc::make_mut(&mut ledger.catalog).load(decode(reader)?),
            Section::End => {
                let End { digest } = decode(reader)?;
                self.digest.replace(digest).map_or(Ok(()), |_| Err("two ends"))
            }
        }
        .map_err(SnapshotDecodeError::Inconsistent)
    }

    fn begin(&mut self, head: Head) -> Result<(), SnapshotDecodeError> {
        let genesis = &self.genesis;
        if head.group != genesis.group {
            return Err(SnapshotDecodeError::Group { expected: genesis.group, found: head.group });
        }
        if head.limits != genesis.limits {
            return Err(SnapshotDecodeError::ConfigMismatch("limits"));
        }
        let map = &head.map;
        // The layout never changes, and a shard changes its group only with its generation.
        let mut expected = genesis.initial_map();
        if map.check().is_ok() {
            expected.learn(map.moved());
        }
        if *map != expected {
            return Err(SnapshotDecodeError::ConfigMismatch("shards"));
        }
        if self.loading.is_some() {
            return Err(SnapshotDecodeError::Inconsistent("two heads"));
        }

        let mut ledger = state_of(self.options, &head);
        accounts::set_opening(&mut ledger.shards, genesis);
        match self.known.take() {
            Some(KnownRows(history)) => ledger.history = history,
            None => history::clear_row_owners(&mut ledger.history),
        }
        self.loading = Some((ledger, head.counts));
        Ok(())
    }
}

/// Sets which of the loaded rows count, and whether garbage collection is due.
fn update_history(state: &mut LedgerState, linked: Option<&LinkedHistory>) {
    if let Some(linked) = linked {
        linked.restore_local_state(&mut state.history);
    }
    state.history.set_row_owners(state.moves.row_owners(&state.shards), state.clock.applied);
}

fn log_of(section: Section) -> Option<HistoryLog> {
    match section {
        Section::Posted => Some(HistoryLog::Posted),
        Section::Ids => Some(HistoryLog::Ids),
        Section::Balances => Some(HistoryLog::Balances),
        Section::Transitions => Some(HistoryLog::Transitions),
        Section::NameRecords => Some(HistoryLog::Records),
        _ => None,
    }
}

fn decode<T: Decode>(reader: &mut Reader<'_>) -> Result<T, SnapshotDecodeError> {
    T::decode(reader).map_err(SnapshotDecodeError::Row)
}

/// A state with the clocks and limits of a head, but without rows.
fn state_of(LoadOptions { seed, parts, .. }: LoadOptions, head: &Head) -> LedgerState {
    let Head { group, limits, capacity, clock, arrivals, map, shards, counts: _ } = head;
    let shards = Shards::empty(seed, *group, map.clone(), shards, clock.applied, parts);
    let mut state = LedgerState::new(seed, *limits, shards, parts);
    state.clock = clock.clone();
    state.capacity = *capacity;
    state.admission.load_arrivals(*arrivals);
    state
}

fn load_row(log: HistoryLog, history: &mut History, reader: &mut Reader<'_>) -> Result<(), SnapshotDecodeError> {
    log.load(history, reader).map_err(SnapshotDecodeError::Row)?.map_err(SnapshotDecodeError::Inconsistent)
}

/// Checks the row of the balance history that was just loaded.
fn check_last_balances(state: &LedgerState) -> Result<(), InvalidRow> {
    let log = state.history.balances();
    let Some(row) = log.at(log.len() - 1) else { return Ok(()) };
    match state.shards.lookup(row.after.account) {
        AccountLookup::Local(place) if state.shards.row(place).flags.has(Flags::HISTORY) => Ok(()),
        AccountLookup::Remote => Ok(()), // Its shard has left, or is arriving.
        _ => Err("balances of an account that keeps no history"),
    }
}

/// Adds the next bundle, and holds again what it needs.
fn load_bundle(state: &mut LedgerState, (bundle, vote): (Bundle, BundleVote)) -> Result<(), InvalidRow> {
    let id = bundle.id;
    let items = bundle.items().ok_or("a bundle without its items")?;
    let belongs = vote.id == id && vote.count == bundle.count && vote.is_well_formed() && vote.holds_any();
    if state.commits.bundles.open(id).is_some() || id.target != state.shards.group() || id.home == id.target || !belongs
    {
        return Err("a bundle twice, or with votes that do not belong to it");
    }

    let mut held = Vec::new();
    for (position, item) in (0..).zip(items).filter(|(position, _)| vote.refusal(*position).is_none()) {
        let place = |account| match state.shards.lookup(account) {
            AccountLookup::Local(place) => Ok(place),
            _ => Err("a side of a bundle at an account that is not here"),
        };
        let mut legs = LocalLegs::new();
        for &BundleLeg { index, transfer, sides } in &item.legs {
            let debit = (sides != Sides::Credit).then(|| place(transfer.debit)).transpose()?;
            let credit = (sides != Sides::Debit).then(|| place(transfer.credit)).transpose()?;
            legs.push(LocalLeg { index, transfer, debit, credit });
        }
        let item = HeldItem { position, txn: item.txn(), is_payment: item.payment.is_some(), legs };
        let effects = item.effects().ok_or("more in doubt at an account than fits")?;
        state.admission.load_held(&mut state.shards, &effects.into(), item.txn)?;
        held.push(item);
    }
    state.commits.bundles.insert(OpenBundle { bundle, vote, held });
    Ok(())
}

/// Adds the next prepared transaction, and takes its locks again.
fn load_held(state: &mut LedgerState, held: Participation) -> Result<(), InvalidRow> {
    if state.commits.held(held.txn).is_some() {
        return Err("a transaction held twice");
    }
    if held.waiting.is_none() {
        state.admission.load_held(&mut state.shards, &held.needs, held.txn)?;
    }
    state.commits.load_held(held, &state.shards)
}

//! The snapshot file format: a header, compressed chunks, and an end, each with its checksum. All numbers are
//! big-endian, all checksums CRC32C.
//!
//! | bytes of the header | field |
//! |---|---|
//! | 0..8 | the text `DRACHSNP` |
//! | 8..12 | checksum of the rest of the header, up to byte 64 |
//! | 12..14 | version of the format |
//! | 16..32 | cluster |
//! | 32..34, 34..42 | group, and slot: the number of entries applied in the state |
//! | 42..46 | [edition](super::mirror) |
//!
//! | bytes of a chunk | field |
//! |---|---|
//! | 0..4 | checksum of the rest |
//! | 4..8 | length of the data after the head; 0 for the end |
//! | 8..12 | length before compression; 0 for the end |
//! | 12..16 | the header's checksum; in rows of the history, their number |
//! | 16..24 | offset of the chunk in the file |
//! | 24.. | a chunk of [`crate::snapshot`], compressed with LZ4 (block format) |
//!
//! Each chunk contains its offset, so it can be read, sent and verified on its own. A replica that fetches a snapshot
//! requests each chunk by offset.
//!
//! **The history** is not in this file: a snapshot links the files with its rows, and only new ones have to be written.
//! A replica that fetches a snapshot requests these rows by offset, too, from 2^63 on: bits 60 to 62 select the log,
//! the lower ones are the position of the row. The response is a chunk that contains rows.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use drachma_protocol::ids::{ClusterId, GroupId, Slot};
use drachma_protocol::wire;

use super::mirror::{self, Header, SnapshotCopy, SnapshotSource};
use crate::lsm::{RowDevice, RowFile, StorageTask, catch_holes};
use crate::snapshot::{
    CHUNK_LIMIT, EncodedRows, HistoryLog, HistoryPosition, KnownRows, LinkedRows, Snapshot, SnapshotDecodeError,
    SnapshotDecoder, SnapshotEncoder,
};
use crate::{Genesis, HistoryFileSet, Ledger};

/// Storage for snapshots, used at another pace than the log. Errors are final, as for
/// [`Device`](crate::wal::device::Device).
pub trait SnapshotDevice {
    type Error;

    /// Begins a snapshot, and removes any unfinished one of the same group. It is written to two files.
    ///
    /// # Errors
    /// If there is no space.
    fn begin_snapshot(&mut self, group: GroupId) -> Result<(), Self::Error>;

    /// Links a file of the history to the unfinished snapshot, which will have this `slot`. The file is then durable,
    /// and exists as long as the snapshot does. A previous snapshot of the same slot may have linked it already.
    /// Returns how many bytes had to be written to disk for it.
    ///
    /// # Errors
    /// If the file may not be durable.
    fn link(&mut self, group: GroupId, slot: Slot, file: &dyn RowFile) -> Result<u64, Self::Error>;

    /// Opens a linked file of a complete snapshot by its number; `None` if there is none.
    ///
    /// # Errors
    /// If it cannot be read.
    fn open_linked(&mut self, group: GroupId, slot: Slot, number: u64)
    -> Result<Option<Arc<dyn RowFile>>, Self::Error>;

    /// Appends to the unfinished snapshot.
    ///
    /// # Errors
    /// If there is no space.
    fn append_snapshot(&mut self, group: GroupId, bytes: &[u8]) -> Result<(), Self::Error>;

    /// Completes the unfinished snapshot: makes first its contents durable, then its names, which make it visible.
    ///
    /// # Errors
    /// If it may not be durable.
    fn finish_snapshot(&mut self, group: GroupId, slot: Slot) -> Result<(), Self::Error>;

    /// Fills `into` with the bytes of one file of a complete snapshot from `offset` on. Returns their number, which is
    /// smaller only at the end, and 0 if there is no such file or the disk cannot read them.
    ///
    /// # Errors
    /// If reading fails for another reason than damage.
    fn read_snapshot(
        &mut self,
        file: (GroupId, Slot, SnapshotCopy),
        offset: u64,
        into: &mut [u8],
    ) -> Result<usize, Self::Error>;

    /// Reports that [`read`] had to take a part from the other file. The replica should learn of it.
    fn record_damaged(&mut self, group: GroupId, slot: Slot);

    /// Where [`read`] keeps the decoded list of a snapshot's files, which it needs for every chunk of rows. The device
    /// empties it when it completes another snapshot of the group.
    fn cached_list(&mut self, _group: GroupId, _slot: Slot) -> Option<&mut Option<Arc<LinkedRows>>> {
        None
    }
}

pub const HEADER_BYTES: u64 = 64;
pub const CHUNK_HEAD_BYTES: usize = 24;

/// Offsets from here on refer to rows of the history.
const FIRST_ROW_OFFSET: u64 = 1 << 63;
/// An upper limit for the size of a snapshot, because offsets come from other nodes.
const MAX_FILE_OFFSET: u64 = 1 << 60;
/// The position of the bits that select the log.
const LOG_SHIFT: u32 = 60;

fn offset_of(HistoryPosition { log, position }: HistoryPosition) -> u64 {
    FIRST_ROW_OFFSET | (log as u64) << LOG_SHIFT | position
}

/// The row of the history that an offset refers to, if any.
pub fn row_at(offset: u64) -> Option<HistoryPosition> {
    let log = HistoryLog::ALL
        .get(((offset & !FIRST_ROW_OFFSET) >> LOG_SHIFT) as usize)
        .copied()
        .unwrap_or(HistoryLog::Records);
    (offset >= FIRST_ROW_OFFSET).then_some(HistoryPosition { log, position: offset & ((1 << LOG_SHIFT) - 1) })
}

/// Whether an offset refers to the snapshot's own bytes, and not to rows of the history.
pub fn is_in_file(offset: u64) -> bool {
    offset < MAX_FILE_OFFSET
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SnapshotName {
    pub cluster: ClusterId,
    pub group: GroupId,
    /// The number of entries applied in the state.
    pub slot: Slot,
}

/// The reason why bytes are not a valid snapshot.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SnapshotError {
    /// The header is intact, but of another version of the format.
    #[error("the snapshot has the format {0}, which this build cannot read")]
    Version(u16),
    #[error("the snapshot's header is damaged, or another's")]
    Header,
    /// A chunk is damaged, missing or misplaced.
    #[error("offset {0}: a chunk of the snapshot is damaged")]
    Chunk(u64),
    #[error("the snapshot is not a valid state: {0}")]
    Snapshot(#[from] SnapshotDecodeError),
}

/// Encodes a snapshot file, piece by piece, and lists the files that it links.
pub struct SnapshotWriter {
    files: std::vec::IntoIter<Arc<dyn RowFile>>,
    header: Option<Vec<u8>>,
    snapshot: Option<SnapshotEncoder>,
    offset: u64,
    stamp: u32,
    is_abandoned: bool,
}

impl SnapshotWriter {
    /// The number of files to which each piece is written.
    pub const COPIES: u64 = 2;

    /// A writer for the first snapshot of its slot.
    pub fn new(cluster: ClusterId, group: GroupId, snapshot: Snapshot) -> SnapshotWriter {
        SnapshotWriter::replacing(0, cluster, group, snapshot)
    }

    /// Begins a snapshot on a device, and returns its writer.
    ///
    /// # Errors
    /// If the device fails.
    pub fn begin<D: SnapshotDevice>(
        device: &mut D,
        cluster: ClusterId,
        group: GroupId,
        snapshot: Snapshot,
    ) -> Result<SnapshotWriter, D::Error> {
        let replaced = sources(device, Some(cluster), group, snapshot.slot())?.map_or(0, |all| all[0].header.edition);
        let writer = SnapshotWriter::replacing(replaced, cluster, group, snapshot);
        device.begin_snapshot(group)?;
        Ok(writer)
    }

    fn replacing(replaced: u32, cluster: ClusterId, group: GroupId, snapshot: Snapshot) -> SnapshotWriter {
        let edition = replaced.saturating_add(1);
        let header = Header { name: SnapshotName { cluster, group, slot: snapshot.slot() }, edition };
        let files = snapshot.files().cloned().collect::<Vec<_>>().into_iter();
        SnapshotWriter {
            files,
            header: Some(header.encode()),
            stamp: header.stamp(),
            snapshot: Some(snapshot.encoder()),
            offset: HEADER_BYTES,
            is_abandoned: false,
        }
    }

    /// The next file to link. All of them must be linked before the snapshot is completed.
    pub fn next_file(&mut self) -> Option<Arc<dyn RowFile>> {
        self.files.next()
    }

    /// Whether the pieces have ended early, because rows that the snapshot contains are in a hole. It must not be
    /// completed then.
    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// The next piece to append; `None` after the last.
    pub fn next_piece(&mut self) -> Option<Vec<u8>> {
        if let Some(header) = self.header.take() {
            return Some(header);
        }
        let encoder = self.snapshot.as_mut()?;
        let stamp = self.stamp;
        let Ok(chunk) = catch_holes(|| encoder.next_chunk()) else {
            self.snapshot = None;
            self.is_abandoned = true;
            return None;
        };
        let piece = match chunk {
            Some(chunk) => encode_chunk(self.offset, stamp, &lz4_flex::block::compress(&chunk), chunk.len()),
            None => {
                self.snapshot = None;
                encode_chunk(self.offset, stamp, &[], 0)
            }
        };
        self.offset += piece.len() as u64;
        Some(piece)
    }
}

/// Writes a whole snapshot, and returns its size in bytes, including its mirror; `None` if it is
/// [abandoned](SnapshotWriter::is_abandoned).
///
/// # Errors
/// If the device fails.
pub fn write<D: SnapshotDevice>(
    device: &mut D,
    cluster: ClusterId,
    group: GroupId,
    snapshot: Snapshot,
) -> Result<Option<u64>, D::Error> {
    let slot = snapshot.slot();
    let mut bytes = 0;
    let mut writer = SnapshotWriter::begin(device, cluster, group, snapshot)?;
    while let Some(file) = writer.next_file() {
        device.link(group, slot, &*file)?;
    }
    while let Some(piece) = writer.next_piece() {
        device.append_snapshot(group, &piece)?;
        bytes += SnapshotWriter::COPIES * piece.len() as u64;
    }
    if writer.is_abandoned() {
        return Ok(None);
    }
    device.finish_snapshot(group, slot)?;
    Ok(Some(bytes))
}

fn encode_chunk(offset: u64, stamp: u32, compressed: &[u8], length: usize) -> Vec<u8> {
    assert!(length <= CHUNK_LIMIT, "a chunk of {length} bytes is too large");
    let mut out = vec![0; 4];
    out.extend_from_slice(&(compressed.len() as u32).to_be_bytes());
    out.extend_from_slice(&(length as u32).to_be_bytes());
    out.extend_from_slice(&stamp.to_be_bytes());
    out.extend_from_slice(&offset.to_be_bytes());
    out.extend_from_slice(compressed);
    let checksum = wire::checksum(&out[4..]);
    out[..4].copy_from_slice(&checksum.to_be_bytes());
    out
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ChunkContent {
    /// A decompressed chunk of the snapshot.
    Snapshot(Vec<u8>),
    End,
}

/// The length in the chunk's head, including the head.
pub(super) fn declared_length(head: &[u8]) -> Option<usize> {
    let length = u32::from_be_bytes(*head.get(4..8)?.first_chunk()?) as usize;
    (length <= lz4_flex::block::get_maximum_output_size(CHUNK_LIMIT)).then_some(CHUNK_HEAD_BYTES + length)
}

/// The offset after a chunk that was [read] at `offset`; `None` at the end of the file. Rows may have ended there, too.
pub fn next_offset(offset: u64, chunk: &[u8]) -> Option<u64> {
    if u32_at(chunk, 8)? == 0 {
        return None;
    }
    offset.checked_add(if is_in_file(offset) { chunk.len() as u64 } else { u32_at(chunk, 12)?.into() })
}

/// Removes the first of several chunks, and returns it. Takes all bytes if its head is invalid, so that [`decode`]
/// fails.
pub fn split_chunk(chunks: &mut Bytes) -> Bytes {
    let length = declared_length(chunks).unwrap_or(usize::MAX).min(chunks.len());
    chunks.split_to(length)
}

/// The four bytes at a position, as a number.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().copied().map(u32::from_be_bytes)
}

/// Whether the bytes are an intact chunk that belongs at `offset`.
pub(super) fn is_intact_chunk(offset: u64, bytes: &[u8]) -> bool {
    let place = bytes.get(16..24).and_then(|field| field.first_chunk()).copied().map(u64::from_be_bytes);
    declared_length(bytes) == Some(bytes.len())
        && place == Some(offset)
        && u32_at(bytes, 0) == Some(wire::checksum(&bytes[4..]))
}

/// Decodes the chunk at `offset`.
///
/// # Errors
/// If the bytes, which may come from a disk or another node, are not valid.
pub fn decode(offset: u64, bytes: &[u8]) -> Result<ChunkContent, SnapshotError> {
    let bad = || SnapshotError::Chunk(offset);
    let length = u32_at(bytes, 8).ok_or_else(bad)? as usize;
    if length > CHUNK_LIMIT || !is_intact_chunk(offset, bytes) {
        return Err(bad());
    }
    if length == 0 {
        return Ok(ChunkContent::End);
    }
    let chunk = lz4_flex::block::decompress(&bytes[CHUNK_HEAD_BYTES..], length).map_err(|_| bad())?;
    if chunk.len() == length { Ok(ChunkContent::Snapshot(chunk)) } else { Err(bad()) }
}

/// Reads the chunk at `offset` of a complete snapshot, including its head; `None` if there is none or it is damaged.
///
/// # Errors
/// If the device fails.
pub fn read<D: SnapshotDevice>(
    device: &mut D,
    group: GroupId,
    slot: Slot,
    offset: u64,
) -> Result<Option<Bytes>, D::Error> {
    match row_at(offset) {
        Some(at) => read_rows(device, group, slot, at),
        None if is_in_file(offset) => read_chunk(device, group, slot, offset),
        None => Ok(None),
    }
}

/// The list of the files that a snapshot links; `None` if it is damaged.
fn read_list<D: SnapshotDevice>(
    device: &mut D,
    group: GroupId,
    slot: Slot,
) -> Result<Option<Arc<LinkedRows>>, D::Error> {
    if let Some(Some(list)) = device.cached_list(group, slot) {
        return Ok(Some(list.clone()));
    }
    let mut offset = HEADER_BYTES;
    let mut description = Vec::new();
    while let Some(bytes) = read_chunk(device, group, slot, offset)? {
        let Ok(ChunkContent::Snapshot(chunk)) = decode(offset, &bytes) else { break };
        if !LinkedRows::gather(&chunk, &mut description) {
            break;
        }
        offset += bytes.len() as u64;
    }
    let list = LinkedRows::new(&description).ok().map(Arc::new);
    if let Some(cached) = device.cached_list(group, slot) {
        cached.clone_from(&list);
    }
    Ok(list)
}

/// Reads rows of the history from a position on, as a chunk.
fn read_rows<D: SnapshotDevice>(
    device: &mut D,
    group: GroupId,
    slot: Slot,
    at: HistoryPosition,
) -> Result<Option<Bytes>, D::Error> {
    let Some(linked) = read_list(device, group, slot)? else { return Ok(None) };
    let mut opened = Ok(());
    let EncodedRows { bytes, count } =
        linked.read(at, &mut |number| open_linked(device, group, slot, number, &mut opened));
    opened?;
    let encode = || encode_chunk(offset_of(at), count, &lz4_flex::block::compress(&bytes), bytes.len()).into();
    Ok((count > 0).then(encode))
}

/// Opens a file, unless it is missing. If the device fails, stores the error in `opened`.
fn open_linked<D: SnapshotDevice>(
    device: &mut D,
    group: GroupId,
    slot: Slot,
    number: u64,
    opened: &mut Result<(), D::Error>,
) -> Option<Arc<dyn RowFile>> {
    device.open_linked(group, slot, number).map_err(|error| *opened = Err(error)).ok().flatten()
}

fn read_chunk<D: SnapshotDevice>(
    device: &mut D,
    group: GroupId,
    slot: Slot,
    offset: u64,
) -> Result<Option<Bytes>, D::Error> {
    let Ok(sources) = sources(device, None, group, slot)? else { return Ok(None) };
    let chunk = sources[0].chunk(&mut |copy, at, into| device.read_snapshot((group, slot, copy), at, into), offset)?;
    // A single source means that the header of the other file is damaged or missing.
    let lacks_header = sources.len() == 1 && sources[0].header.edition > 0;
    if chunk.as_ref().is_some_and(|chunk| chunk.is_from_other_file || lacks_header) {
        device.record_damaged(group, slot);
    }
    Ok(chunk.map(|chunk| chunk.bytes))
}

fn sources<D: SnapshotDevice>(
    device: &mut D,
    cluster: Option<ClusterId>,
    group: GroupId,
    slot: Slot,
) -> Result<Result<Vec<SnapshotSource>, SnapshotError>, D::Error> {
    mirror::sources(&mut |copy, at, into| device.read_snapshot((group, slot, copy), at, into), cluster, group, slot)
}

/// The reason why a snapshot cannot be loaded.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum LoadError<E> {
    #[error("{0}")]
    Device(E),
    #[error("{0}")]
    Snapshot(#[from] SnapshotError),
}

/// What a ledger needs besides its snapshot: the arguments of [`Ledger::with_parts`].
#[derive(Clone, Copy)]
pub struct LedgerSetup<'a> {
    /// For the hash tables; it may differ between replicas.
    pub seed: u64,
    pub genesis: &'a Genesis,
    /// The number of parts of the large tables, which determines the size of the history's files.
    pub parts: usize,
}

/// Loads a complete snapshot into a ledger. The ledger's history is flushed to `history` while loading.
///
/// # Errors
/// If it is damaged, its format is newer than `supported_version`, or the device fails.
pub fn load<D: SnapshotDevice<Error: From<H::Error>>, H: RowDevice>(
    device: &mut D,
    history: &mut H,
    name: SnapshotName,
    setup: LedgerSetup<'_>,
    supported_version: u8,
) -> Result<Ledger, LoadError<D::Error>> {
    let sources = sources(device, Some(name.cluster), name.group, name.slot).map_err(LoadError::Device)??;
    let loaded = load_from(device, history, sources[0], setup, supported_version);
    match (&loaded, sources.get(1)) {
        // The two files may be different editions. Both hold the state at this slot, so either will do.
        (Err(LoadError::Snapshot(_)), Some(other)) => {
            load_from(device, history, *other, setup, supported_version).or(loaded)
        }
        _ => loaded,
    }
}

fn load_from<D: SnapshotDevice<Error: From<H::Error>>, H: RowDevice>(
    device: &mut D,
    history: &mut H,
    source: SnapshotSource,
    LedgerSetup { seed, genesis, parts }: LedgerSetup<'_>,
    supported_version: u8,
) -> Result<Ledger, LoadError<D::Error>> {
    let name = source.header.name;
    let mut loader = SnapshotReader::new(name.slot, seed, genesis, parts).with_supported_format(supported_version);
    loop {
        let chunk = read_at(device, source, loader.offset())?;
        if let Some(ledger) = loader.push(&chunk)? {
            return Ok(*ledger);
        }
        let mut opened = Ok(());
        let linked = loader.open_linked(&mut |number| open_linked(device, name.group, name.slot, number, &mut opened));
        opened.map_err(LoadError::Device)?;
        linked?;
        while history.has_space()
            && let Some(task) = loader.next_task()
        {
            task.execute(history).map_err(|error| LoadError::Device(error.into()))?;
            loader.collect_finished();
        }
    }
}

fn read_at<D: SnapshotDevice>(
    device: &mut D,
    source: SnapshotSource,
    offset: u64,
) -> Result<Bytes, LoadError<D::Error>> {
    let SnapshotName { group, slot, .. } = source.header.name;
    let chunk = source.chunk(&mut |copy, at, into| device.read_snapshot((group, slot, copy), at, into), offset);
    Ok(chunk.map_err(LoadError::Device)?.ok_or(SnapshotError::Chunk(offset))?.bytes)
}

/// Builds a ledger from the chunks of a snapshot file, in order.
#[derive(Clone)]
pub struct SnapshotReader {
    slot: Slot,
    offset: u64,
    loader: Option<SnapshotDecoder>,
}

impl SnapshotReader {
    /// A reader for the snapshot at `slot`. `seed` and `parts` are for the hash tables, as in [`Ledger::with_parts`].
    pub fn new(slot: Slot, seed: u64, genesis: &Genesis, parts: usize) -> SnapshotReader {
        SnapshotReader { slot, offset: HEADER_BYTES, loader: Some(SnapshotDecoder::with_parts(seed, genesis, parts)) }
    }

    /// Provides the first rows of the history, so that only the others are requested. Must be called before the first
    /// chunk.
    pub fn reuse_rows(&mut self, rows: KnownRows) {
        if let Some(loader) = &mut self.loader {
            loader.reuse_rows(rows);
        }
    }

    /// The files of the history loaded so far.
    pub fn files(&self) -> Option<HistoryFileSet<'_>> {
        self.loader.as_ref()?.files()
    }

    /// Returns the history loaded so far, when the snapshot is abandoned, for loading one that is not older.
    pub fn into_known(self) -> Option<KnownRows> {
        self.loader?.into_known()
    }

    /// The offset of the next chunk. Rows that the snapshot links come first.
    pub fn offset(&self) -> u64 {
        self.next_missing_row().map_or(self.offset, offset_of)
    }

    /// Whether the next chunk contains rows of the history.
    pub fn lacks_rows(&self) -> bool {
        self.next_missing_row().is_some()
    }

    fn next_missing_row(&self) -> Option<HistoryPosition> {
        self.loader.as_ref()?.next_missing_row()
    }

    /// Opens the files that the snapshot links, if they are available locally, instead of loading their rows.
    ///
    /// # Errors
    /// If one is of another version.
    pub fn open_linked(&mut self, open: &mut dyn FnMut(u64) -> Option<Arc<dyn RowFile>>) -> Result<(), SnapshotError> {
        Ok(self.loader.iter_mut().try_for_each(|loader| loader.open_linked(open))?)
    }

    pub fn slot(&self) -> Slot {
        self.slot
    }

    /// See [`SnapshotDecoder::with_supported_format`].
    pub fn with_supported_format(mut self, version: u8) -> SnapshotReader {
        self.loader = self.loader.map(|loader| loader.with_supported_format(version));
        self
    }

    /// The next background task for the history, as [`Ledger::next_task`].
    pub fn next_task(&mut self) -> Option<StorageTask> {
        self.loader.as_mut()?.next_task()
    }

    /// Frees the memory of rows that have been flushed.
    pub fn collect_finished(&mut self) {
        if let Some(loader) = &mut self.loader {
            loader.collect_finished();
        }
    }

    /// As [`flush_lags`](crate::LedgerState::flush_lags): push no more chunks until it returns false.
    pub fn flush_lags(&self) -> bool {
        self.loader.as_ref().is_some_and(SnapshotDecoder::flush_lags)
    }

    /// Reads the next chunk, including its head. Returns the ledger after the last one.
    ///
    /// # Errors
    /// If the chunk is damaged, or the chunks are not the state that the snapshot describes.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Option<Box<Ledger>>, SnapshotError> {
        let offset = self.offset();
        let lacks_rows = self.lacks_rows();
        let chunk = decode(offset, bytes)?;
        let loader = self.loader.as_mut().ok_or(SnapshotError::Chunk(offset))?;
        match chunk {
            ChunkContent::Snapshot(rows) if lacks_rows => {
                loader.push_rows(&rows)?;
                return Ok(None);
            }
            ChunkContent::Snapshot(chunk) => loader.push(&chunk)?,
            ChunkContent::End => {
                let ledger = self.loader.take().ok_or(SnapshotError::Chunk(self.offset))?.finish()?;
                if ledger.applied() != self.slot {
                    return Err(SnapshotError::Header);
                }
                return Ok(Some(Box::new(ledger)));
            }
        }
        self.offset += bytes.len() as u64;
        Ok(None)
    }
}

impl fmt::Debug for SnapshotReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Loader").field("slot", &self.slot).field("offset", &self.offset).finish_non_exhaustive()
    }
}

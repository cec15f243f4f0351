//! Reads a snapshot from its two files, and compares them.
//!
//! Each snapshot has a mirror with the same bytes, so a damaged chunk is read from the same offset of the other file.
//! But a snapshot may replace one of the same slot, and a crash between the two renames leaves two *editions*, whose
//! chunks must not be mixed. So the header numbers the edition, and each chunk carries the header's checksum as its
//! *stamp*.

use bytes::Bytes;
use drachma_protocol::ids::{ClusterId, GroupId, Slot};
use drachma_protocol::wire;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::LinkedRows;
use super::file::{
    CHUNK_HEAD_BYTES, ChunkContent, HEADER_BYTES, SnapshotError, SnapshotName, declared_length, decode,
    is_intact_chunk, u32_at,
};

const MAGIC: [u8; 8] = *b"DRACHSNP";
const VERSION: u16 = 2;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum SnapshotCopy {
    Primary,
    /// Its copy in another directory.
    Mirror,
}

impl SnapshotCopy {
    pub const BOTH: [SnapshotCopy; 2] = [SnapshotCopy::Primary, SnapshotCopy::Mirror];
}

/// Fills a buffer from an offset of one of the files, as [`read_snapshot`](super::file::SnapshotDevice::read_snapshot)
/// does.
pub type ReadAt<'a, E> = &'a mut dyn FnMut(SnapshotCopy, u64, &mut [u8]) -> Result<usize, E>;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Header {
    pub(super) name: SnapshotName,
    /// Counts the snapshots of this slot from 1.
    pub(super) edition: u32,
}

impl Header {
    /// Encodes the header. All versions share the layout of the first 14 bytes, and the way the checksum is computed.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES as usize);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&VERSION.to_be_bytes());
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&self.name.cluster.0.to_be_bytes());
        out.extend_from_slice(&self.name.group.0.to_be_bytes());
        out.extend_from_slice(&self.name.slot.0.to_be_bytes());
        out.extend_from_slice(&self.edition.to_be_bytes());
        out.resize(HEADER_BYTES as usize, 0);
        let checksum = wire::checksum(&out[12..]);
        out[8..12].copy_from_slice(&checksum.to_be_bytes());
        out
    }

    fn decode(bytes: &[u8; HEADER_BYTES as usize], group: GroupId, slot: Slot) -> Result<Header, SnapshotError> {
        let version = u16::from_be_bytes([bytes[12], bytes[13]]);
        let is_intact = bytes.starts_with(&MAGIC) && u32_at(bytes, 8) == Some(wire::checksum(&bytes[12..]));
        if is_intact && version != VERSION {
            return Err(SnapshotError::Version(version));
        }
        // The cluster is in bytes 16..32. Encoding the header again verifies all other fields.
        let cluster = ClusterId(u128::from_be_bytes(bytes.as_chunks().0[1]));
        let header = Header { name: SnapshotName { cluster, group, slot }, edition: u32_at(bytes, 42).unwrap_or(0) };
        if header.encode() == bytes { Ok(header) } else { Err(SnapshotError::Header) }
    }

    /// The header's checksum, which each chunk of this edition repeats in its head.
    pub(super) fn stamp(&self) -> u32 {
        wire::checksum(&self.encode()[12..])
    }
}

/// A way to read a snapshot: the chunks of one edition, from one file if it has them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct SnapshotSource {
    pub(super) header: Header,
    copy: SnapshotCopy,
}

/// The sources that the intact headers offer, the newest edition first. There is at least one. Without a `cluster`, any
/// will do.
pub(super) fn sources<E>(
    read: ReadAt<'_, E>,
    cluster: Option<ClusterId>,
    group: GroupId,
    slot: Slot,
) -> Result<Result<Vec<SnapshotSource>, SnapshotError>, E> {
    let mut found = Vec::new();
    for copy in SnapshotCopy::BOTH {
        let mut bytes = [0; HEADER_BYTES as usize];
        if read(copy, 0, &mut bytes)? < bytes.len() {
            continue;
        }
        match Header::decode(&bytes, group, slot) {
            Ok(header) if cluster.is_none_or(|expected| expected == header.name.cluster) => {
                found.push(SnapshotSource { header, copy })
            }
            Err(error @ SnapshotError::Version(_)) => return Ok(Err(error)),
            _ => {}
        }
    }
    found.sort_by_key(|source| std::cmp::Reverse(source.header.edition));
    Ok(if found.is_empty() { Err(SnapshotError::Header) } else { Ok(found) })
}

/// An intact chunk with its head.
pub(super) struct FoundChunk {
    pub(super) bytes: Bytes,
    /// Whether the source's own file is damaged there.
    pub(super) is_from_other_file: bool,
}

impl SnapshotSource {
    /// Reads the chunk at `offset`; `None` if it is in neither file.
    pub(super) fn chunk<E>(&self, read: ReadAt<'_, E>, offset: u64) -> Result<Option<FoundChunk>, E> {
        if let Some(bytes) = self.chunk_of(read, self.copy, offset)? {
            return Ok(Some(FoundChunk { bytes, is_from_other_file: false }));
        }
        let other = if self.copy == SnapshotCopy::Primary { SnapshotCopy::Mirror } else { SnapshotCopy::Primary };
        Ok(self.chunk_of(read, other, offset)?.map(|bytes| FoundChunk { bytes, is_from_other_file: true }))
    }

    fn chunk_of<E>(&self, read: ReadAt<'_, E>, copy: SnapshotCopy, offset: u64) -> Result<Option<Bytes>, E> {
        let mut bytes = vec![0; CHUNK_HEAD_BYTES];
        if read(copy, offset, &mut bytes)? < CHUNK_HEAD_BYTES {
            return Ok(None);
        }
        let is_same_edition = u32_at(&bytes, 12) == Some(self.header.stamp());
        if !is_same_edition {
            return Ok(None);
        }
        let Some(length) = declared_length(&bytes) else { return Ok(None) };
        bytes.resize(length, 0);
        let count = read(copy, offset + CHUNK_HEAD_BYTES as u64, &mut bytes[CHUNK_HEAD_BYTES..])?;
        Ok((count == length - CHUNK_HEAD_BYTES && is_intact_chunk(offset, &bytes)).then(|| bytes.into()))
    }
}

/// Reads a snapshot of any cluster, and passes it to `write` as one of the cluster in `name`, because a restore writes
/// its snapshots before their cluster has an id. Returns a hash of the contents, which is the same for every cluster;
/// `None` if a part is in neither file.
///
/// # Errors
/// If `read` or `write` fails.
pub fn restamp<E>(
    read: ReadAt<'_, E>,
    name: SnapshotName,
    mut write: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<Option<u64>, E> {
    let Ok(sources) = sources(read, None, name.group, name.slot)? else { return Ok(None) };
    let header = Header { name, edition: 1 };
    write(&header.encode())?;
    let mut offset = HEADER_BYTES;
    let mut hash = 0;
    while let Some(found) = sources[0].chunk(read, offset)? {
        // A head begins with the checksum of all that follows it, which includes the stamp.
        let mut chunk = Vec::from(found.bytes);
        chunk[12..16].copy_from_slice(&header.stamp().to_be_bytes());
        let checksum = wire::checksum(&chunk[4..]);
        chunk[..4].copy_from_slice(&checksum.to_be_bytes());
        write(&chunk)?;
        // An empty chunk ends the snapshot.
        if chunk.len() == CHUNK_HEAD_BYTES {
            return Ok(Some(hash));
        }
        hash = xxh3_64_with_seed(&chunk[CHUNK_HEAD_BYTES..], hash);
        offset += chunk.len() as u64;
    }
    Ok(None)
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct SnapshotHealth {
    /// For each of [`SnapshotCopy::BOTH`], whether it is damaged, missing, or of an older edition.
    pub is_bad: [bool; 2],
    /// Whether some part of the newest edition is in neither file.
    pub is_lost: bool,
}

impl SnapshotHealth {
    /// Whether either file is bad, so that a new snapshot is needed.
    pub fn is_damaged(&self) -> bool {
        self.is_bad != [false; 2]
    }
}

/// Verifies the checksums of a snapshot's files and compares them, a chunk at a time.
#[derive(Clone, Debug)]
pub struct SnapshotChecker {
    name: SnapshotName,
    source: Option<SnapshotSource>,
    offset: u64,
    verdict: SnapshotHealth,
}

impl SnapshotChecker {
    /// A checker that has read nothing yet.
    pub fn new(name: SnapshotName) -> SnapshotChecker {
        SnapshotChecker { name, source: None, offset: HEADER_BYTES, verdict: SnapshotHealth::default() }
    }

    pub fn name(&self) -> SnapshotName {
        self.name
    }

    /// Reads the headers, or the next chunk of both files: about 256 KiB each. Returns the verdict after the last one.
    /// A file of a newer format is not damaged.
    ///
    /// # Errors
    /// If `read` fails.
    pub fn step<E>(&mut self, read: ReadAt<'_, E>) -> Result<Option<SnapshotHealth>, E> {
        let Some(source) = self.source else { return self.begin(read) };
        let primary = source.chunk_of(read, SnapshotCopy::Primary, self.offset)?;
        let mirror = source.chunk_of(read, SnapshotCopy::Mirror, self.offset)?;
        self.verdict.is_bad[SnapshotCopy::Primary as usize] |= primary.is_none();
        // If two intact chunks differ, either may be wrong. Marking the mirror is enough to get a new snapshot.
        self.verdict.is_bad[SnapshotCopy::Mirror as usize] |=
            mirror.is_none() || (primary.is_some() && primary != mirror);
        let Some(chunk) = primary.or(mirror) else { return Ok(Some(SnapshotHealth { is_lost: true, ..self.verdict })) };
        self.offset += chunk.len() as u64;
        Ok((chunk.len() == CHUNK_HEAD_BYTES).then_some(self.verdict))
    }

    /// Takes all steps.
    ///
    /// # Errors
    /// If `read` fails.
    pub fn finish<E>(mut self, read: ReadAt<'_, E>) -> Result<SnapshotHealth, E> {
        loop {
            if let Some(verdict) = self.step(read)? {
                return Ok(verdict);
            }
        }
    }

    fn begin<E>(&mut self, read: ReadAt<'_, E>) -> Result<Option<SnapshotHealth>, E> {
        let sources = match sources(read, Some(self.name.cluster), self.name.group, self.name.slot)? {
            Ok(sources) => sources,
            Err(SnapshotError::Version(_)) => return Ok(Some(SnapshotHealth::default())),
            Err(_) => return Ok(Some(SnapshotHealth { is_bad: [true; 2], is_lost: true })),
        };
        let header = sources[0].header;
        let lacks = |copy| !sources.contains(&SnapshotSource { header, copy });
        self.verdict.is_bad = SnapshotCopy::BOTH.map(lacks);
        self.source = Some(sources[0]);
        Ok(None)
    }
}

/// The numbers of the history files that a snapshot links; `None` if their list is in neither file.
///
/// # Errors
/// If `read` fails.
pub fn linked_files<E>(read: ReadAt<'_, E>, name: SnapshotName) -> Result<Option<Vec<u64>>, E> {
    let Ok(sources) = sources(read, Some(name.cluster), name.group, name.slot)? else { return Ok(None) };
    let mut offset = HEADER_BYTES;
    let mut list = Vec::new();
    while let Some(FoundChunk { bytes, .. }) = sources[0].chunk(read, offset)?
        && let Ok(ChunkContent::Snapshot(chunk)) = decode(offset, &bytes)
        && LinkedRows::gather(&chunk, &mut list)
    {
        offset += bytes.len() as u64;
    }
    Ok(LinkedRows::new(&list).ok().map(|linked| linked.numbers().collect()))
}

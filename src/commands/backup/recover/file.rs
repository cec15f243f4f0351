//! Reads and writes salvage files. A *salvage* is the data recovered from one replica. A file contains the salvages of
//! all replicas of one node, so that none can be lost unnoticed when files are copied between machines.
//!
//! The blocks come first, then the footer, and then the footer's length in 8 bytes. Blocks and footer are compressed
//! and sealed like the objects of a backup. The footer has the position and the hash of every block.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use drachma_ledger::backup::chain::{self, BackupCorruption, Envelope, OBJECT_LIMIT};
use drachma_ledger::recover::{Salvage, SalvageBlock};
use drachma_protocol::format::{FORMAT, OLDEST};
use drachma_protocol::ids::NodeId;
use drachma_protocol::placement::access::AccessList;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{Decode, Encode, wire_struct};

use bytes::Bytes;

use super::path_error;
use crate::cli::exit::Failure;

const EXTENSION: &str = "salvage";

pub(super) fn path(directory: &Path, node: NodeId) -> PathBuf {
    directory.join(format!("{node}.{EXTENSION}"))
}

/// The files in a directory, without the hidden ones that some systems add when they copy.
pub(super) fn all(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let paths =
        std::fs::read_dir(directory).and_then(|all| all.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>, _>>());
    let is_hidden = |path: &Path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    let is_salvage = |path: &PathBuf| {
        path.extension().is_some_and(|extension| extension == EXTENSION) && path.is_file() && !is_hidden(path)
    };
    Ok(paths.map_err(path_error(directory))?.into_iter().filter(is_salvage).collect())
}

/// The part of the footer that describes the node as a whole.
pub(super) struct NodeMetadata {
    pub(super) source: CollectedNode,
    pub(super) map: ClusterMap,
    /// One for each replica that was unusable.
    pub(super) warnings: Vec<String>,
}
wire_struct!(NodeMetadata { source, map, warnings });

pub(super) struct CollectedNode {
    pub(super) node: NodeId,
    pub(super) collected_at: Date,
    pub(super) users: NodeUsers,
}
wire_struct!(CollectedNode { node, collected_at, users });

#[derive(Default)]
pub(super) struct NodeUsers {
    pub(super) list: Option<AccessList>,
    pub(super) denials: Vec<String>,
}
wire_struct!(NodeUsers { list, denials });

/// The position of a block in the file, in bytes, and its SHA-256.
#[derive(Clone, PartialEq)]
pub(super) struct Extent {
    offset: u64,
    length: u64,
    hash: Bytes,
}
wire_struct!(Extent { offset, length, hash });

#[derive(Clone, PartialEq)]
pub(super) struct StoredSalvage {
    pub(super) salvage: Salvage,
    pub(super) blocks: Vec<Extent>,
}
wire_struct!(StoredSalvage { salvage, blocks });

/// The maximum size of an encoded block or footer that begins at this offset. The footer grows with the blocks before
/// it, so a fixed limit would cap the history. Without a limit, a small forged file could claim any amount of memory.
/// The format stores the size in 32 bits.
fn limit(offset: u64) -> u32 {
    u32::try_from(offset.saturating_add(OBJECT_LIMIT as u64)).unwrap_or(u32::MAX)
}

pub(super) struct SalvageFile {
    file: File,
    path: PathBuf,
    length: u64,
    pub(super) salvages: Vec<StoredSalvage>,
    /// The blocks of the salvage that is being written.
    blocks: Vec<Extent>,
}

impl SalvageFile {
    /// Begins to write an empty file. `path` is for errors.
    pub(super) fn new(file: File, path: &Path) -> SalvageFile {
        SalvageFile { file, path: path.to_owned(), length: 0, salvages: Vec::new(), blocks: Vec::new() }
    }

    fn append(&mut self, value: &impl Encode) -> Result<Extent, Failure> {
        let content = chain::pack(value, limit(self.length))
            .map_err(|corruption| Failure::failed(format!("{} {corruption}", self.path.display())))?;
        let bytes = Envelope { format_version: FORMAT, is_encrypted: false, content }.seal();
        let offset = self.length;
        let length = bytes.len() as u64;
        self.file.write_all_at(&bytes, offset).map_err(path_error(&self.path))?;
        self.length += length;
        Ok(Extent { offset, length, hash: chain::hash_of(&bytes) })
    }

    pub(super) fn push(&mut self, block: &SalvageBlock) -> Result<(), Failure> {
        self.append(block).map(|extent| self.blocks.push(extent))
    }

    /// Ends a salvage, whose blocks must have been pushed.
    pub(super) fn add(&mut self, salvage: Salvage) {
        self.salvages.push(StoredSalvage { salvage, blocks: std::mem::take(&mut self.blocks) });
    }

    pub(super) fn seal(mut self, metadata: NodeMetadata) -> Result<(), Failure> {
        let footer = (metadata, std::mem::take(&mut self.salvages));
        let length = self.append(&footer)?.length;
        self.file.write_all_at(&length.to_be_bytes(), self.length).map_err(path_error(&self.path))
    }

    pub(super) fn open(path: &Path) -> Result<(SalvageFile, NodeMetadata), Failure> {
        let mut file = SalvageFile::new(File::open(path).map_err(path_error(path))?, path);
        file.length = file.file.metadata().map_err(path_error(path))?.len();
        let end = file.length.saturating_sub(8);
        let mut length = [0; 8];
        length.copy_from_slice(&file.read_at(end, 8)?);
        let length = u64::from_be_bytes(length);
        let offset = end.saturating_sub(length);
        let (metadata, salvages): (NodeMetadata, _) = file.unseal(offset, &file.read_at(offset, length)?)?;
        metadata.map.check().map_err(|reason| file.corrupt(BackupCorruption::Invalid(reason)))?;
        Ok((SalvageFile { salvages, ..file }, metadata))
    }

    pub(super) fn block(&self, salvage: usize, number: u64) -> Result<SalvageBlock, Failure> {
        let extent = self.salvages.get(salvage).and_then(|stored| stored.blocks.get(usize::try_from(number).ok()?));
        let Extent { offset, length, hash } =
            extent.ok_or_else(|| self.corrupt(BackupCorruption::Invalid("a block is missing")))?;
        let bytes = self.read_at(*offset, *length)?;
        if chain::hash_of(&bytes) == *hash {
            self.unseal(*offset, &bytes)
        } else {
            Err(self.corrupt(BackupCorruption::Checksum))
        }
    }

    fn read_at(&self, offset: u64, length: u64) -> Result<Bytes, Failure> {
        // LZ4 makes some data a little longer.
        let most = u64::from(limit(offset)) * 9 / 8;
        if length > most || offset.saturating_add(length) > self.length {
            return Err(self.corrupt(BackupCorruption::Invalid("it is truncated, or not a salvage file")));
        }
        let mut bytes = vec![0; length as usize];
        self.file.read_exact_at(&mut bytes, offset).map_err(path_error(&self.path))?;
        Ok(bytes.into())
    }

    fn unseal<T: Decode>(&self, offset: u64, bytes: &Bytes) -> Result<T, Failure> {
        let envelope = Envelope::open(bytes).map_err(|corruption| self.corrupt(corruption))?;
        if envelope.format_version < OLDEST {
            return Err(Failure::usage(format!("{} was collected by an earlier version", self.path.display()))
                .hint("finish the recovery with that version; this one can restore the backup that it writes"));
        }
        chain::unpack(&envelope.content, limit(offset)).map_err(|corruption| self.corrupt(corruption))
    }

    fn corrupt(&self, corruption: BackupCorruption) -> Failure {
        Failure::failed(format!("{} {corruption}", self.path.display()))
            .hint("copy it again, or repeat `drachma backup recover collect` for that node with this release")
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use drachma_protocol::ids::ClusterId;
    use drachma_protocol::message::changes::StreamOrigin;
    use drachma_protocol::placement::layout::Layout;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn the_head_of_a_large_file_may_exceed_the_limits_of_arrays_and_objects() {
        // Long hashes stand in for millions of blocks. They repeat too far apart for LZ4 to shorten them.
        let noise: Bytes = (0..24 * 1024u64).flat_map(|index| xxh3_64(&index.to_be_bytes()).to_be_bytes()).collect();
        let hashes = noise.chunks(192).map(|chunk| noise.slice_ref(chunk)).cycle();
        let blocks: Vec<Extent> =
            (0..360_000).zip(hashes).map(|(offset, hash)| Extent { offset, length: 1, hash }).collect();
        let origin = StreamOrigin { layout: Layout::hash(1), accounts: 0, initial_balance: 0, ancestors: Vec::new() };
        let salvage =
            Salvage { cluster: ClusterId(1), origin, replica: None, contents: None, marks: Default::default() };
        let salvages = vec![StoredSalvage { salvage, blocks }];
        let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        // The blocks are a hole in a sparse file.
        let length = OBJECT_LIMIT as u64;
        let file = SalvageFile { length, salvages: salvages.clone(), ..SalvageFile::new(file, &path) };
        let source = CollectedNode { node: NodeId(1), collected_at: Date(0), users: NodeUsers::default() };
        file.seal(NodeMetadata { source, map: ClusterMap::default(), warnings: Vec::new() }).unwrap();
        let (file, _) = SalvageFile::open(&path).unwrap();
        assert!(file.length > 2 * length && file.salvages == salvages);
    }

    #[test]
    fn a_file_of_an_earlier_version_is_left_to_that_version() {
        let footer = Envelope { format_version: OLDEST - 1, is_encrypted: false, content: Bytes::new() }.seal();
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        std::fs::write(&path, [&footer[..], &(footer.len() as u64).to_be_bytes()[..]].concat()).unwrap();
        assert!(SalvageFile::open(&path).is_err_and(|failure| failure.message.contains("an earlier version")));
    }

    #[test]
    fn a_small_file_cannot_claim_a_large_head() {
        let content = chain::pack(&Bytes::from(vec![0u8; OBJECT_LIMIT]), u32::MAX).unwrap();
        let footer = Envelope { format_version: FORMAT, is_encrypted: false, content }.seal();
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        for (length, expected) in [(footer.len() as u64, "cannot be decompressed"), (u64::MAX, "truncated")] {
            std::fs::write(&path, [&footer[..], &length.to_be_bytes()[..]].concat()).unwrap();
            assert!(SalvageFile::open(&path).is_err_and(|failure| failure.message.contains(expected)), "{expected}");
        }
    }
}

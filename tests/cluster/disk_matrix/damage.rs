//! Finds the files of a node, damages them, and tells from the disk alone whether the damage is still there.

use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use drachma_protocol::ids::NodeId;
use drachma_protocol::wire::codec::{Decode, Reader};

use super::Baseline;
use super::faults::{DamageKind, NodeDamage, TargetFile};
use super::sectors::Disk;

/// The size of a segment's header, and of the largest block that is damaged.
const BLOCK: usize = 4096;

/// The files below a directory, in order. A running node may delete some meanwhile.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut all: Vec<_> = entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    all.sort();
    all
}

/// The segments that have records. The next one is allocated ahead.
pub(super) fn segments(directory: &Path) -> Vec<PathBuf> {
    let first_record = |path: &PathBuf| sample(&fs::File::open(path).ok()?, BLOCK as u64);
    let has_records = |path: &PathBuf| first_record(path).is_some_and(|bytes| bytes.iter().any(|byte| *byte != 0));
    files(&directory.join("segments")).into_iter().filter(has_records).collect()
}

/// The slots of g1's snapshots.
pub(super) fn snapshot_slots(directory: &Path) -> impl Iterator<Item = u64> {
    let slot =
        |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix("g1-")?.strip_suffix(".snapshot")?.parse().ok();
    fs::read_dir(directory.join("snapshots")).into_iter().flatten().flatten().filter_map(slot)
}

fn snapshot_slot(directory: &Path) -> Option<u64> {
    snapshot_slots(directory).max()
}

pub(super) fn writes_snapshot(directory: &Path) -> bool {
    let folders = ["snapshots", "twins"].map(|name| fs::read_dir(directory.join(name)));
    let mut entries = folders.into_iter().flatten().flatten().flatten();
    entries.any(|entry| entry.path().extension().is_some_and(|extension| extension == "unfinished"))
}

fn snapshot_of(directory: &Path, folder: &str, slot: u64) -> PathBuf {
    directory.join(format!("{folder}/g1-{slot}.snapshot"))
}

fn snapshot(directory: &Path, folder: &str) -> PathBuf {
    snapshot_of(directory, folder, snapshot_slot(directory).unwrap())
}

pub(super) fn snapshot_bytes(directory: &Path) -> Vec<u8> {
    fs::read(snapshot(directory, "snapshots")).unwrap()
}

/// The kind of content of a history file, and for rows the position of the first. Both come from the file's index,
/// because its pages may be compressed.
fn classify(path: &Path) -> (TargetFile, u64) {
    let bytes = fs::read(path).unwrap();
    let index = u64::from_be_bytes(*bytes.last_chunk().unwrap()) as usize;
    // A checksum and a version; then the ends of the pages, whether they are packed, and the data of this kind of file.
    let mut reader = Reader::new(&bytes[index + 10..]);
    reader.array_of(3).unwrap();
    Vec::<u64>::decode(&mut reader).and_then(|_| bool::decode(&mut reader)).unwrap();
    let mut rest = Reader::new(&bytes[bytes.len() - reader.remaining()..]);
    match rest.array_len() {
        Ok(2) => (TargetFile::Attributes, 0),
        Ok(_) => (TargetFile::Ids, 0),
        Err(_) => (TargetFile::Rows, reader.uint().unwrap()),
    }
}

/// The history files of a kind that g1's snapshot links, sorted by size. For rows, node N gets only the Nth file of
/// each sequence of rows, so that no two nodes lose the same ones.
fn history(directory: &Path, file: TargetFile, node: NodeId) -> Vec<PathBuf> {
    let first = if file == TargetFile::Rows { 64 * u64::from(node.0 - 1) } else { 0 };
    let mut all = files(&snapshot(directory, "snapshots").with_extension("history"));
    all.retain(|path| classify(path) == (file, first));
    all.sort_by_key(|path| path.metadata().unwrap().len());
    assert!(!all.is_empty(), "{node} has no file of {file:?}");
    all
}

/// The file to damage, and its older contents.
fn find(base: &Baseline, (node, directory): (NodeId, &Path), damage: &NodeDamage) -> (PathBuf, Vec<u8>) {
    let path = match damage.file {
        TargetFile::Rows | TargetFile::Attributes | TargetFile::Ids => {
            let all = history(directory, damage.file, node);
            let path = &all[all.len() * damage.position / 1000];
            let other = files(path.parent().unwrap()).into_iter().find(|other| other != path).unwrap();
            return (path.clone(), fs::read(other).unwrap());
        }
        TargetFile::Snapshot => return (snapshot(directory, "snapshots"), base.snapshots[&node].clone()),
        TargetFile::SnapshotMirror => return (snapshot(directory, "twins"), base.snapshots[&node].clone()),
        TargetFile::Log => segments(directory).into_iter().nth_back(1).unwrap(),
        TargetFile::Tail => segments(directory).pop().unwrap(),
        TargetFile::Summary => directory.join("summary"),
        TargetFile::Promises => directory.join("promises/g1"),
        TargetFile::Map => directory.join("map"),
        TargetFile::MapMirror => directory.join("twins/map"),
        TargetFile::Identity => directory.join("identity"),
        TargetFile::IdentityMirror => directory.join("twins/identity"),
    };
    let older = base.scratch.0.join(format!("data/{node}")).join(path.strip_prefix(directory).unwrap());
    (path, fs::read(older).unwrap_or_default())
}

pub(super) struct InjectedDamage {
    directory: PathBuf,
    path: PathBuf,
    signature: Signature,
}

/// How to recognise that the damage is still on the disk.
enum Signature {
    /// The file is missing, and g1 has no snapshot after this slot, and no other of this slot. The snapshot stays open,
    /// so that no other gets its inode.
    Missing(u64, fs::File),
    /// The file has these bytes at this offset, or none can be read there. It stays open, so that no other gets its
    /// inode.
    Bytes(fs::File, u64, Option<Vec<u8>>),
}

/// Some bytes of a file, with zeros beyond its end.
fn sample(file: &fs::File, offset: u64) -> Option<Vec<u8>> {
    let mut bytes = vec![0; 80];
    file.read_at(&mut bytes, offset).ok().map(|_| bytes)
}

impl InjectedDamage {
    pub(super) fn is_unrepaired(&self) -> bool {
        match &self.signature {
            Signature::Missing(slot, old) => {
                let present = snapshot_of(&self.directory, "snapshots", *slot).metadata();
                let is_replaced = present.is_ok_and(|metadata| metadata.ino() != old.metadata().unwrap().ino());
                !self.path.exists() && snapshot_slot(&self.directory) <= Some(*slot) && !is_replaced
            }
            Signature::Bytes(file, offset, bytes) => {
                let inode = file.metadata().unwrap().ino();
                let is_live = |path: &PathBuf| !path.starts_with(self.directory.join("aside"));
                let is_same = |path: PathBuf| path.metadata().is_ok_and(|metadata| metadata.ino() == inode);
                files(&self.directory).into_iter().filter(is_live).any(is_same) && sample(file, *offset) == *bytes
            }
        }
    }
}

impl fmt::Display for InjectedDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.path.display())
    }
}

/// Damages a node's file in place, because history files have several names.
pub(super) fn inject(
    base: &Baseline,
    (node, directory): (NodeId, &Path),
    damage: &NodeDamage,
    disk: Option<&Disk>,
) -> InjectedDamage {
    let (path, older) = find(base, (node, directory), damage);
    let file = fs::File::options().read(true).write(true).open(&path).unwrap();
    let mut good = vec![0; file.metadata().unwrap().len() as usize];
    file.read_exact_at(&mut good, 0).unwrap();

    // In the tail only the trial's own small entries count. A large one could be hit on all replicas.
    let is_old = |at: usize| damage.file == TargetFile::Tail && older.get(at) == Some(&good[at]);
    let data: Vec<_> = (0..good.len()).filter(|at| good[*at] != 0 && !is_old(*at)).collect();
    let at = data[data.len() * damage.position / 1000];
    let length = data[data.len() - 1] + 1;
    let size = BLOCK.min(length / 4);
    let start = (at / size * size).min(length - size);
    let injected = |signature| InjectedDamage { directory: directory.to_owned(), path: path.clone(), signature };

    let mut bad = good.clone();
    match damage.kind {
        DamageKind::Flip => bad[at] ^= 1 << (damage.position % 8),
        DamageKind::Zero => bad[start..start + size].fill(0),
        DamageKind::Truncate => bad.truncate(at),
        DamageKind::Swap => {
            let other = if start < length / 2 { length - size - size / 2 } else { size / 2 };
            bad[other..other + size].copy_from_slice(&good[start..start + size]);
            bad[start..start + size].copy_from_slice(&good[other..other + size]);
            // Both blocks may lie in the padding of a large value, which repeats one word.
            if bad == good {
                bad[at] ^= 1;
            }
        }
        DamageKind::Older => bad = older,
        DamageKind::Missing => {
            let inode = file.metadata().unwrap().ino();
            let slot = snapshot_slot(directory).unwrap();
            let snapshot = fs::File::open(snapshot_of(directory, "snapshots", slot)).unwrap();
            let links = files(directory)
                .into_iter()
                .filter(|path| path.metadata().is_ok_and(|metadata| metadata.ino() == inode));
            for link in links {
                fs::remove_file(link).unwrap();
            }
            return injected(Signature::Missing(slot, snapshot));
        }
        DamageKind::Unreadable => {
            disk.unwrap().make_unreadable(&file, at as u64);
            return injected(Signature::Bytes(file, at as u64, None));
        }
    }

    let byte = |bytes: &[u8], at: usize| bytes.get(at).copied().unwrap_or(0);
    let changed: Vec<_> = (0..good.len().max(bad.len())).filter(|at| byte(&good, *at) != byte(&bad, *at)).collect();
    assert!(!changed.is_empty(), "the damage changes nothing in {}", path.display());
    // Only these bytes, because a running node may append to the file meanwhile.
    let range = changed[0].min(bad.len())..(changed[changed.len() - 1] + 1).min(bad.len());
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(&bad[range.clone()], range.start as u64).unwrap();
    file.set_len(bad.len() as u64).unwrap();
    // A failing disk leaves the time alone.
    file.set_modified(modified).unwrap();
    // A swap also fills the padding between a file's two promises, which is never read or written.
    let first = changed.iter().find(|at| byte(&good, **at) != 0).unwrap_or(&changed[0]);
    // With the checksum before it: a flipped bit in a promise's counter may equal the next write.
    let from = first.saturating_sub(64) as u64;
    let bytes = sample(&file, from);
    injected(Signature::Bytes(file, from, bytes))
}

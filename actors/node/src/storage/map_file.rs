//! The cluster map file, which gets a mirror once the cluster has started.
//!
//! A node deletes replicas because of its map, so only the mirror can stand in for a missing or damaged file. The
//! file's version also records that the directory has mirrors and a summary.

use std::path::Path;

use drachma_ledger::mirror::MAP;
use drachma_ledger::wal::segment::LogOwner;
use drachma_protocol::ids::{ClusterId, NodeId};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::wire::codec::{from_slice, to_vec};

use super::StorageError;
use super::files::{self, DataLayout};
use super::mirror::{MirroredContents, MirroredFile};

/// The map, with the cluster and node to which the file belongs.
pub(super) struct MapContents {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) map: ClusterMap,
}

/// The cluster map as it was read from a directory.
pub(super) struct StoredMap {
    pub(super) contents: MapContents,
    /// Whether the map has had a mirror.
    pub(super) has_mirror: bool,
    /// The copies as they were read.
    pub(super) copies: MirroredContents,
}

/// The cluster map of `node` in its data directory. The node may be running.
///
/// # Errors
/// If the file and its mirror are missing, damaged, or belong to another node.
pub fn cluster_map(data: &Path, cluster: ClusterId, node: NodeId) -> Result<ClusterMap, StorageError> {
    Ok(read(&DataLayout::new(data), Some((cluster, node)))?.contents.map)
}

/// Reads the newest copy that belongs to `owner`, or to any node.
pub(super) fn read(layout: &DataLayout, owner: Option<(ClusterId, NodeId)>) -> Result<StoredMap, StorageError> {
    stored_map(layout, file(layout).read(|bytes| check(bytes, owner))?)
}

/// As [`read`], and replaces a bad copy.
pub(super) fn repair(layout: &DataLayout, owner: LogOwner) -> Result<StoredMap, StorageError> {
    stored_map(layout, file(layout).repair(|bytes| check(bytes, Some((owner.cluster, owner.node))))?)
}

/// As [`read`], for copies that the caller has read.
pub(super) fn choose(
    layout: &DataLayout,
    copies: [Option<Vec<u8>>; 2],
    owner: LogOwner,
) -> Result<StoredMap, StorageError> {
    stored_map(layout, file(layout).choose(copies, |bytes| check(bytes, Some((owner.cluster, owner.node))))?)
}

/// Replaces the file atomically and durably, and then its mirror if `has_mirror` is set.
pub(super) fn write(
    layout: &DataLayout,
    owner: LogOwner,
    map: &ClusterMap,
    has_mirror: bool,
) -> Result<(), StorageError> {
    let contents = to_vec(&(owner.cluster, owner.node, map.clone()));
    if has_mirror {
        file(layout).write(&contents)
    } else {
        files::replace_file(&layout.map(), &MAP.encode(0, &contents))
    }
}

pub(super) fn file(layout: &DataLayout) -> MirroredFile {
    MirroredFile::new(&layout.data, "map", MAP)
}

fn stored_map(layout: &DataLayout, read: Result<MirroredContents, &'static str>) -> Result<StoredMap, StorageError> {
    let bad = |what| StorageError::BadMap { path: layout.map(), what };
    let read = read.map_err(bad)?;
    Ok(StoredMap { contents: decode(&read.bytes).map_err(bad)?, has_mirror: read.counter > 0, copies: read })
}

fn decode(bytes: &[u8]) -> Result<MapContents, &'static str> {
    let (cluster, node, map) = from_slice(bytes).map_err(|_| "malformed")?;
    let contents = MapContents { cluster, node, map };
    contents.map.check().map(|()| contents)
}

fn check(bytes: &[u8], owner: Option<(ClusterId, NodeId)>) -> Result<(), &'static str> {
    let MapContents { cluster, node, .. } = decode(bytes)?;
    if owner.is_none_or(|owner| owner == (cluster, node)) { Ok(()) } else { Err("belongs to another node") }
}

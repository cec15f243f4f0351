//! The cluster map file.
//!
//! A node deletes replicas because of its map, so there is no substitute for a missing or damaged file.

use std::fs;
use std::path::Path;

use drachma_protocol::ids::{ClusterId, NodeId};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::wal::segment::Owner;
use drachma_protocol::wire::checksum;
use drachma_protocol::wire::codec::{from_slice, to_vec};

use super::StorageError;
use super::files::{self, Layout};

/// How the file begins. The checksum of the contents and the contents follow.
const TITLE: &[u8] = b"Drachma cluster map\n";

/// The cluster and node to which the file belongs, and the map.
pub(super) type Contents = (ClusterId, NodeId, ClusterMap);

/// The cluster map of `node` in its data directory. The node may be running.
///
/// # Errors
/// If the file is missing, damaged, or belongs to another node.
pub fn cluster_map(data: &Path, cluster: ClusterId, node: NodeId) -> Result<ClusterMap, StorageError> {
    let layout = Layout::new(data);
    match read(&layout)? {
        (of_cluster, of_node, map) if (of_cluster, of_node) == (cluster, node) => Ok(map),
        _ => Err(StorageError::BadMap { path: layout.map(), what: "belongs to another node" }),
    }
}

pub(super) fn read(layout: &Layout) -> Result<Contents, StorageError> {
    let path = layout.map();
    match fs::read(&path) {
        Ok(bytes) => decode(&bytes).map_err(|what| StorageError::BadMap { path, what }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            Err(StorageError::BadMap { path, what: "missing" })
        }
        Err(error) => Err(StorageError::Io { path, error }),
    }
}

/// Replaces the file atomically and durably.
pub(super) fn write(layout: &Layout, owner: Owner, map: &ClusterMap) -> Result<(), StorageError> {
    files::replace_file(&layout.map(), &encode(&(owner.cluster, owner.node, map.clone())))
}

fn encode(contents: &Contents) -> Vec<u8> {
    let body = to_vec(contents);
    [TITLE, &checksum(&body).to_be_bytes(), &body].concat()
}

fn decode(bytes: &[u8]) -> Result<Contents, &'static str> {
    let parts = bytes.strip_prefix(TITLE).and_then(<[u8]>::split_first_chunk);
    let (sum, body) = parts.ok_or("damaged: wrong beginning")?;
    if u32::from_be_bytes(*sum) != checksum(body) {
        return Err("damaged: the checksum does not match");
    }
    let contents: Contents = from_slice(body).map_err(|_| "malformed")?;
    contents.2.check().map(|()| contents)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_comes_back_and_every_flipped_bit_is_seen() {
        let contents = (ClusterId(5), NodeId(1), crate::testing::map(&[(1, "a:1".to_owned())], &[1, 2]));
        let bytes = encode(&contents);
        assert_eq!(decode(&bytes), Ok(contents));
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&bad).is_err(), "bit {bit}");
        }
        assert!((0..bytes.len()).all(|cut| decode(&bytes[..cut]).is_err()));
    }
}

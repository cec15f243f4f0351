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

/// How the file begins, in every version of the format. The checksum of the rest, that version and the contents follow.
const TITLE: &[u8] = b"Drachma cluster map\n";
const VERSION: u16 = 1;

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
        Ok(bytes) => decode(&bytes, &path),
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
    encode_as(VERSION, contents)
}

fn encode_as(version: u16, contents: &Contents) -> Vec<u8> {
    let body = [&version.to_be_bytes()[..], &to_vec(contents)].concat();
    [TITLE, &checksum(&body).to_be_bytes(), &body].concat()
}

fn decode(bytes: &[u8], path: &Path) -> Result<Contents, StorageError> {
    let bad = |what| StorageError::BadMap { path: path.to_owned(), what };
    let parts = bytes.strip_prefix(TITLE).and_then(<[u8]>::split_first_chunk);
    let (sum, body) = parts.ok_or_else(|| bad("damaged: wrong beginning"))?;
    if u32::from_be_bytes(*sum) != checksum(body) {
        return Err(bad("damaged: the checksum does not match"));
    }
    let (version, body) = body.split_first_chunk().ok_or_else(|| bad("malformed"))?;
    if u16::from_be_bytes(*version) != VERSION {
        return Err(StorageError::OtherFormat { path: path.to_owned(), found: u16::from_be_bytes(*version) });
    }
    let contents: Contents = from_slice(body).map_err(|_| bad("malformed"))?;
    contents.2.check().map(|()| contents).map_err(bad)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_comes_back_and_every_flipped_bit_is_seen() {
        let contents = (ClusterId(5), NodeId(1), crate::testing::map(&[(1, "a:1".to_owned())], &[1, 2]));
        let (bytes, decode) = (encode(&contents), |bytes: &[u8]| decode(bytes, Path::new("map")));
        assert!(matches!(decode(&encode_as(9, &contents)), Err(StorageError::OtherFormat { found: 9, .. })));
        assert_eq!(decode(&bytes).unwrap(), contents);
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode(&bad), Err(StorageError::BadMap { .. })), "bit {bit}");
        }
        assert!((0..bytes.len()).all(|cut| decode(&bytes[..cut]).is_err()));
    }
}

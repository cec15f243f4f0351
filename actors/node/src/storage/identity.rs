//! The identity of a data directory: which node it belongs to.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use drachma_ledger::wal::segment::LogOwner;
use drachma_protocol::ids::{ClusterId, DirectoryId, NodeId};
use drachma_protocol::log::proof::ProofKey;

use super::files::DataLayout;
use super::{DirectoryIdentity, StorageError, map_file, mirror};

/// The owner of a directory; `None` if it is not formatted.
///
/// # Errors
/// If the identity cannot be read, or is damaged.
pub fn identity(data: &Path) -> Result<Option<DirectoryIdentity>, StorageError> {
    let stored = StoredIdentity::read(&DataLayout::new(data))?;
    Ok(stored.map(|StoredIdentity { owner, bootstrap, .. }| DirectoryIdentity {
        cluster: owner.cluster,
        node: owner.node,
        bootstrap,
    }))
}

/// The secret of a directory; `None` if its identity cannot be read, which opening it reports.
pub(crate) fn proof_key(data: &Path) -> Option<ProofKey> {
    Some(StoredIdentity::read(&DataLayout::new(data)).ok()??.proof_key)
}

/// Whether a directory is empty, except for `lost+found`.
pub(super) fn is_empty(path: &Path) -> std::io::Result<bool> {
    Ok(entries(path)?.is_empty())
}

/// The entries of a directory, without the `lost+found` that it has if it is the root of a file system.
pub(super) fn entries(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    let all = fs::read_dir(path)?.map(|entry| Ok(entry?.path()));
    all.filter(|path| !path.as_ref().is_ok_and(|path| path.ends_with("lost+found"))).collect()
}

/// A random number, which no other directory or replica has.
pub(super) fn random_id() -> Result<u128, StorageError> {
    let path = Path::new("/dev/urandom");
    let mut bytes = [0; 16];
    File::open(path).and_then(|mut file| file.read_exact(&mut bytes)).map_err(StorageError::io(path))?;
    Ok(u128::from_be_bytes(bytes))
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct StoredIdentity {
    pub(super) owner: LogOwner,
    pub(super) proof_key: ProofKey,
    pub(super) bootstrap: String,
}

/// How the identity begins in every format.
const TITLE_PREFIX: &str = "Drachma data directory, format ";
/// Raise its number together with the [oldest format version](drachma_protocol::format::OLDEST). Every command reads
/// the identity first, and so refuses an earlier directory before it could take the other files for damaged.
const TITLE: &str = "Drachma data directory, format 8. Do not edit: the checksum covers every line.";

/// The format of an identity that another version has written.
fn other_format(content: &[u8]) -> Option<u16> {
    let format = |text: &str| text.strip_prefix(TITLE_PREFIX)?.split_once('.')?.0.parse().ok();
    format(str::from_utf8(content).ok()?).filter(|found| Some(*found) != format(TITLE))
}

impl StoredIdentity {
    /// Reads the identity of a directory, if it has one, from the file or its mirror. It never changes, so any intact
    /// copy will do.
    pub(super) fn read(layout: &DataLayout) -> Result<Option<StoredIdentity>, StorageError> {
        let [first, mirror] = StoredIdentity::paths(layout).map(StoredIdentity::read_copy);
        match (first, mirror) {
            (Ok(Some(first)), Ok(Some(mirror))) if first != mirror => {
                // One copy belongs to another directory. The owner in the cluster map decides which.
                let map_file::MapContents { cluster, node, .. } = map_file::read(layout, None)?.contents;
                match [&first, &mirror].map(|copy| (copy.owner.cluster, copy.owner.node) == (cluster, node)) {
                    [true, false] => Ok(Some(first)),
                    [false, true] => Ok(Some(mirror)),
                    _ => Err(StorageError::BadIdentity { path: layout.identity(), what: "differs from its mirror" }),
                }
            }
            (Ok(Some(stored)), _) | (_, Ok(Some(stored))) => Ok(Some(stored)),
            (Ok(None), mirror) => mirror,
            (first, _) => first,
        }
    }

    /// The paths of the file and its mirror.
    pub(super) fn paths(layout: &DataLayout) -> [PathBuf; 2] {
        [layout.identity(), layout.mirrors().join("identity")]
    }

    fn read_copy(path: PathBuf) -> Result<Option<StoredIdentity>, StorageError> {
        match fs::read(&path) {
            Ok(content) => match (StoredIdentity::decode(&content), other_format(&content)) {
                (Ok(stored), _) => Ok(Some(stored)),
                (Err(_), Some(..=6)) => {
                    Err(StorageError::EarlierVersion { path, version: "0.3.0 or earlier", successor: "0.4.0" })
                }
                (Err(_), Some(7)) => {
                    Err(StorageError::EarlierVersion { path, version: "0.4.0", successor: "this version" })
                }
                (Err(_), Some(found)) => Err(StorageError::OtherFormat { path, found }),
                (Err(what), None) => Err(StorageError::BadIdentity { path, what }),
            },
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StorageError::Io { path, error }),
        }
    }

    /// Replaces the file durably, and its mirror if `has_mirror` is set.
    pub(super) fn write(&self, layout: &DataLayout, has_mirror: bool) -> Result<(), StorageError> {
        let mut paths = StoredIdentity::paths(layout).into_iter().take(1 + usize::from(has_mirror));
        paths.try_for_each(|path| mirror::write_copy(layout, &path, self.encode().as_bytes()))
    }

    /// Writes the copies that differ from this identity, and returns their paths.
    pub(super) fn repair(&self, layout: &DataLayout) -> Result<Vec<PathBuf>, StorageError> {
        let bytes = self.encode().into_bytes();
        let mut bad = Vec::new();
        for path in StoredIdentity::paths(layout) {
            if mirror::read_copy(&path)?.as_ref() != Some(&bytes) {
                mirror::write_copy(layout, &path, &bytes)?;
                bad.push(path);
            }
        }
        Ok(bad)
    }

    pub(super) fn encode(&self) -> String {
        let LogOwner { cluster, node, directory } = self.owner;
        let head = format!("cluster {cluster}\nnode {node}\ndirectory {directory}\nsecret {:032x}", self.proof_key.0);
        let body = format!("{head}\nfounding\n{}", self.bootstrap);
        format!("{TITLE}\nchecksum {:08x}\n{body}", crc32c(&body))
    }

    fn decode(content: &[u8]) -> Result<StoredIdentity, &'static str> {
        let text = str::from_utf8(content).map_err(|_| "damaged: not UTF-8 text")?;
        let rest = text.strip_prefix(TITLE).ok_or("damaged: wrong first line")?;
        let (checksum, body) =
            rest.strip_prefix("\nchecksum ").and_then(|rest| rest.split_once('\n')).ok_or("damaged: no checksum")?;
        if checksum != format!("{:08x}", crc32c(body)) {
            return Err("damaged or edited: the checksum does not match");
        }
        let malformed = "malformed";
        let (head, bootstrap) = body.split_once("\nfounding\n").ok_or(malformed)?;
        let mut lines = head.lines();
        let mut line =
            |name: &str| lines.next().and_then(|line| line.strip_prefix(name)?.strip_prefix(' ')).ok_or(malformed);
        let cluster: ClusterId = line("cluster")?.parse().map_err(|_| malformed)?;
        let node: NodeId = line("node")?.parse().map_err(|_| malformed)?;
        let directory: DirectoryId = line("directory")?.parse().map_err(|_| malformed)?;
        let proof_key = ProofKey(u128::from_str_radix(line("secret")?, 16).map_err(|_| malformed)?);
        Ok(StoredIdentity { owner: LogOwner { cluster, node, directory }, proof_key, bootstrap: bootstrap.to_owned() })
    }
}

fn crc32c(text: &str) -> u32 {
    drachma_protocol::wire::checksum(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored() -> StoredIdentity {
        let owner = LogOwner { cluster: ClusterId(5), node: NodeId(3), directory: DirectoryId(u128::MAX) };
        StoredIdentity { owner, proof_key: ProofKey(77), bootstrap: "[cluster]\n\nname = \"ä\"\n".into() }
    }

    #[test]
    fn the_identity_of_another_version_names_the_way_out() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("identity");
        for (format, advice) in [
            ("format 6", "`drachma backup restore` with 0.4.0"),
            ("format 7", "`drachma backup restore` with this version"),
            ("format 9", "the version that wrote it"),
        ] {
            fs::write(&path, stored().encode().replace("format 8", format)).unwrap();
            let error = identity(directory.path()).unwrap_err().to_string();
            assert!(error.contains(advice), "{error}");
        }
    }

    #[test]
    fn an_identity_comes_back_and_every_flipped_bit_is_seen() {
        let text = stored().encode();
        assert_eq!(StoredIdentity::decode(text.as_bytes()), Ok(stored()));
        for bit in 0..text.len() * 8 {
            let mut bad = text.clone().into_bytes();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(StoredIdentity::decode(&bad).is_err(), "bit {bit}");
        }
        for cut in 0..text.len() {
            assert!(StoredIdentity::decode(&text.as_bytes()[..cut]).is_err(), "cut at {cut}");
        }
    }
}

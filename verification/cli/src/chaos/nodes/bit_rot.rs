//! Flips bits in the files of running nodes, and sees from their disks which flips are not repaired yet.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use drachma_protocol::ids::NodeId;
use drachma_protocol::rng::Rng;

/// The subdirectories that hold data; "" is the top level. One is drawn before the file, or nearly all flips would hit
/// the many history files.
const SUBDIRECTORIES: [&str; 9] =
    ["segments", "segments", "history", "history", "snapshots", "twins", "promises", "", ""];
/// The top-level files that contain data.
const TOP_LEVEL_FILES: [&str; 3] = ["identity", "map", "summary"];
/// The subdirectories whose files have no local mirror: their only other copies are on other nodes.
const REPLICATED: [&str; 2] = ["segments", "history"];
/// A record that is rewritten in place begins at a multiple of this.
const BLOCK: usize = 4096;
/// Maximum number of draws to find a file that is safe to damage.
const TRIES: usize = 20;
/// The percentage of the requested flips that must happen. A node nearly always has a file that may be hit, unless
/// repairs lag.
const MIN_PERCENT: usize = 80;

struct Flip {
    node: NodeId,
    subdirectory: &'static str,
    path: PathBuf,
    /// Kept open, so that the flip can be followed when the file is renamed or linked.
    file: File,
    offset: u64,
    /// The bytes by which the flip is recognised. They end with the one at `offset`.
    signature: Vec<u8>,
}

impl Flip {
    fn link_count(&self) -> u64 {
        self.file.metadata().map_or(0, |metadata| metadata.nlink())
    }

    /// Whether the file is still in use, with the flipped bit.
    fn is_unrepaired(&self) -> bool {
        let mut bytes = vec![0; self.signature.len()];
        let start = self.offset + 1 - bytes.len() as u64;
        // A damaged segment may be set aside.
        let is_used = self.link_count() > 0 && (self.subdirectory == "history" || self.path.exists());
        is_used && self.file.read_exact_at(&mut bytes, start).is_ok() && bytes == self.signature
    }
}

#[derive(Default)]
pub(in crate::chaos) struct BitRot {
    outstanding: Vec<Flip>,
    count: usize,
    /// The number of flips that the script has asked for.
    requested: usize,
}

impl BitRot {
    /// Flips a random bit of a node's data, and describes where. Returns `None` if every flip that it tries would
    /// destroy the last good copy of something. `groups` lists the other replicas of each of the node's groups.
    pub(super) fn flip(
        &mut self,
        node: NodeId,
        directory: &Path,
        groups: &[Vec<NodeId>],
        rng: &mut Rng,
    ) -> Option<String> {
        self.requested += 1;
        self.outstanding.retain(|flip| flip.is_unrepaired());
        let flip = (0..TRIES).find_map(|_| {
            let subdirectory = SUBDIRECTORIES[rng.below(SUBDIRECTORIES.len() as u64) as usize];
            let path = draw_file(directory, subdirectory, rng)
                .filter(|path| self.keeps_a_copy(node, subdirectory, path, groups))?;
            // The node may delete the file at any time.
            let file = File::options().read(true).write(true).open(&path).ok()?;
            let mut bytes = vec![0; usize::try_from(file.metadata().ok()?.len()).ok()?];
            file.read_exact_at(&mut bytes, 0).ok()?;
            // Zeros may be padding, which no checksum covers.
            let data: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
            let at = *data.get(rng.below(data.len().max(1) as u64) as usize)?;
            bytes[at] ^= 1 << rng.below(8);
            file.write_all_at(&bytes[at..=at], at as u64).ok()?;
            // The flipped byte alone is a weak signature: a repair in place may write that very value, as when a
            // promise's counter goes from 2 to 3. So the signature reaches back to the checksum at the start of the
            // block. Replicated files use only the byte, because they may have several flips at once, which would
            // change each other's signatures.
            let start = if REPLICATED.contains(&subdirectory) { at } else { at - at % BLOCK };
            Some(Flip { node, subdirectory, path, file, offset: at as u64, signature: bytes[start..=at].to_vec() })
        })?;
        let description =
            format!("flipped a bit of byte {} of {}", flip.offset, flip.path.strip_prefix(directory).ok()?.display());
        self.outstanding.push(flip);
        self.count += 1;
        Some(description)
    }

    /// Whether a good copy survives a flip in this file. Files are not decoded, so a node's whole log counts as one
    /// unit, and so does its history. A file and its mirror have the same name.
    fn keeps_a_copy(&self, node: NodeId, subdirectory: &str, path: &Path, groups: &[Vec<NodeId>]) -> bool {
        if !REPLICATED.contains(&subdirectory) {
            return !self.outstanding.iter().any(|flip| flip.node == node && flip.path.file_name() == path.file_name());
        }
        let is_intact = |peer: &NodeId| {
            !self.outstanding.iter().any(|flip| flip.node == *peer && flip.subdirectory == subdirectory)
        };
        groups.iter().all(|peers| peers.iter().any(is_intact))
    }

    /// The number of flips; an error if there were too few to prove anything.
    pub(in crate::chaos) fn check_flip_count(&self) -> Result<usize, String> {
        let count = self.count;
        let requested = self.requested;
        if count == 0 || 100 * count < MIN_PERCENT * requested {
            return Err(format!("only {count} of {requested} bits were flipped; {MIN_PERCENT} % are required"));
        }
        Ok(count)
    }

    /// The files that still have a flipped bit. History files that no snapshot links are left out: they are not
    /// scrubbed, and are discarded when their process ends.
    pub(in crate::chaos) fn unrepaired(&self) -> Vec<String> {
        let is_unlinked = |flip: &Flip| flip.subdirectory == "history" && flip.link_count() == 1 && flip.path.exists();
        let open = self.outstanding.iter().filter(|flip| flip.is_unrepaired() && !is_unlinked(flip));
        open.map(|flip| format!("byte {} of {}", flip.offset, flip.path.display())).collect()
    }
}

fn draw_file(directory: &Path, subdirectory: &str, rng: &mut Rng) -> Option<PathBuf> {
    let entries = fs::read_dir(directory.join(subdirectory)).ok()?.flatten().map(|entry| entry.path());
    let mut files: Vec<_> = entries.filter(|path| path.is_file()).collect();
    files.retain(|path| !subdirectory.is_empty() || TOP_LEVEL_FILES.iter().any(|name| path.ends_with(name)));
    // An unfinished snapshot is renamed later, so both it and its mirror could end up damaged.
    files.retain(|path| !path.to_string_lossy().ends_with("unfinished"));
    files.sort();
    files.get(rng.below(files.len().max(1) as u64) as usize).cloned()
}

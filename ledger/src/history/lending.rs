//! The history files of a snapshot, as one replica lends them and another copies them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::{from_stored, to_vec, wire_struct};
use xxhash_rust::xxh3::xxh3_64;

use super::holes::HistoryFileSet;
use super::linked::{HistoryLog, HistorySnapshot, LinkedHistory};
use super::row_owners::RowOwners;
use super::{History, clear_row_owners};
use crate::lsm::RowFile;
use crate::lsm::copy::CopyName;
use crate::lsm::row_log::{FileOpener, OtherVersion, SnapshotRowFiles};

/// Maximum size of a listed file in bytes, so that sums of sizes cannot overflow. The largest has about 6 GiB.
const FILE_LIMIT: u64 = 1 << 36;

/// The files that a snapshot links. They exist as long as this value does, whatever replaces them in the ledger.
pub struct LendableFiles {
    slot: Slot,
    linked: LinkedHistory,
    logs: [SnapshotRowFiles; HistoryLog::ALL.len()],
    // Most snapshots are never copied, so the first reader computes these.
    by_number: OnceLock<BTreeMap<u64, Arc<dyn RowFile>>>,
    list: OnceLock<Bytes>,
}

impl LendableFiles {
    /// The files of a history after `slot` entries; `None` if it links none.
    pub(crate) fn new(slot: Slot, history: &HistorySnapshot) -> Option<Arc<LendableFiles>> {
        history.files().next()?;
        let logs = HistoryLog::ALL.map(|log| history.rows(log).files.clone());
        let linked = history.linked.clone();
        Some(Arc::new(LendableFiles { slot, linked, logs, by_number: OnceLock::new(), list: OnceLock::new() }))
    }

    fn files(&self) -> impl Iterator<Item = &Arc<dyn RowFile>> {
        self.logs.iter().flat_map(SnapshotRowFiles::iter)
    }

    pub fn file(&self, number: u64) -> Option<&dyn RowFile> {
        let files = self.by_number.get_or_init(|| self.files().map(|file| (file.number(), file.clone())).collect());
        Some(&**files.get(&number)?)
    }

    /// The encoded [`LentList`], followed by its checksum. May wait for the disk.
    pub fn list(&self) -> &Bytes {
        self.list.get_or_init(|| {
            let sizes = self.files().map(|file| file.size()).collect();
            let mut bytes = to_vec(&LentList { slot: self.slot, linked: self.linked.clone(), sizes });
            let checksum = xxh3_64(&bytes);
            bytes.extend(checksum.to_be_bytes());
            bytes.into()
        })
    }
}

impl fmt::Debug for LendableFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LendableFiles").field(&self.slot).finish()
    }
}

/// Describes the files that a snapshot links.
#[derive(Clone, Debug)]
pub struct LentList {
    /// The snapshot's slot. Every later snapshot of any replica begins with the rows in these files.
    pub slot: Slot,
    linked: LinkedHistory,
    sizes: Vec<u64>,
}
wire_struct!(LentList { slot, linked, sizes });

impl LentList {
    /// Decodes the result of [`LendableFiles::list`]; `None` if it is invalid, or made of pieces of different lists.
    pub fn from_bytes(bytes: &[u8]) -> Option<LentList> {
        let (content, checksum) = bytes.split_last_chunk()?;
        if xxh3_64(content) != u64::from_be_bytes(*checksum) {
            return None;
        }
        let list: LentList = from_stored(content).ok()?;
        let files: usize = list.linked.files.iter().map(|links| links.numbers().count()).sum();
        (files == list.sizes.len() && list.sizes.iter().all(|size| *size <= FILE_LIMIT)).then_some(list)
    }

    /// The name of each file's incomplete copy, and its size in bytes. A missing file counts as one damaged byte.
    pub fn copies(&self, source: NodeId) -> impl Iterator<Item = (CopyName, u64)> {
        let names = self.linked.files.iter().flat_map(move |links| {
            links.numbers().map(move |number| CopyName { source, seed: links.seed, number, is_complete: false })
        });
        names.zip(self.sizes.iter().map(|size| (*size).max(1)))
    }

    /// Opens the files as at a restart. `seed` is for the logs without files, and `owners` gives the number of shards.
    ///
    /// # Errors
    /// The numbers of the files that cannot be opened; none if the tables have another size.
    pub(crate) fn open(
        &self,
        seed: u64,
        parts: usize,
        owners: &RowOwners,
        open: FileOpener<'_>,
    ) -> Result<History, Vec<u64>> {
        let mut history = History::new(seed, parts, owners.clone());
        clear_row_owners(&mut history);
        // Accounts may move away before the snapshot that continues these rows. See `inherit_garbage`.
        history.has_garbage = true;
        let mut linked = self.linked.clone();
        if planted!(Bug::CopyWithOwnSeed => true, else false) {
            for links in &mut linked.files {
                links.seed = seed;
            }
        }
        if !linked.fits(&history) {
            return Err(Vec::new());
        }
        linked.open(&mut history, parts, open).map_err(|OtherVersion(number, _)| vec![number])?;
        let files = HistoryFileSet(&history);
        let holes = files.holes();
        if holes.is_empty() {
            return Ok(history);
        }
        Err(holes.iter().filter_map(|(log, hole)| Some(files.origin_of(*log, hole.part)?.number)).collect())
    }
}

/// Spares a copied history a garbage collection, which reads everything. If a snapshot links the same files, they have
/// garbage only if the snapshot says so.
pub(crate) fn inherit_garbage(history: &mut History, linked: &LinkedHistory) {
    let is_linked = |log| in_log!(&*history, log, rows => rows.is_prefix_of(linked.of(log)));
    if history.len() > 0 && HistoryLog::ALL.into_iter().all(is_linked) {
        history.has_garbage = linked.needs_gc;
    }
}

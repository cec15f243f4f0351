//! Account and key versions: the slot of the last change. Clients compare them between repeated reads.
//!
//! A version changes when data is written or posted, and when it becomes or stops being in doubt. An account's version
//! is in its row. Keys are grouped into buckets by hash, so that absent keys have a version, too; a change of another
//! key in the bucket only causes an unnecessary repetition. Versions are not part of the replicated state. Equal
//! versions from different replicas still mean that nothing has changed, because a version is the slot of the last
//! change, or a later slot before which nothing changed.

use drachma_protocol::ids::Slot;
use drachma_protocol::model::Key;
use drachma_protocol::planted::planted;

/// Buckets per part of the large tables.
const BUCKETS_PER_PART: usize = 64;

#[derive(Clone)]
pub(crate) struct Versions {
    keys: Box<[Slot]>,
    parts: Box<[Slot]>,
}

impl Versions {
    /// The versions after loading a snapshot: as if everything had changed right before slot `applied`. This may be
    /// later than the actual change, so a read that is repeated around the load is repeated once more.
    pub(crate) fn since(applied: Slot, parts: usize) -> Versions {
        let buckets = || vec![applied; parts * BUCKETS_PER_PART].into_boxed_slice();
        Versions { keys: buckets(), parts: buckets() }
    }

    /// Records a change of a key in the entry at `slot`.
    pub(crate) fn touch_key(&mut self, key: &Key, slot: Slot) {
        planted!(Bug::VersionsStay => return, else {});
        let bucket = hash(key.as_bytes(), self.keys.len());
        let part = hash(key.part(), self.parts.len());
        self.keys[bucket] = slot.next();
        self.parts[part] = slot.next();
    }

    pub(crate) fn of_key(&self, key: &Key) -> Slot {
        self.keys[hash(key.as_bytes(), self.keys.len())]
    }

    /// The version of all keys with the same part.
    pub(crate) fn of_part(&self, key: &Key) -> Slot {
        self.parts[hash(key.part(), self.parts.len())]
    }
}

fn hash(bytes: &[u8], buckets: usize) -> usize {
    xxhash_rust::xxh3::xxh3_64(bytes) as usize & (buckets - 1)
}

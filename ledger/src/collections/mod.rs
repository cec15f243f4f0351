//! In-memory tables, some with copy-on-write snapshots.

pub(crate) mod arena;
pub(crate) mod chunk;
pub(crate) mod fifo;
pub(crate) mod index;
pub(crate) mod ordered;
pub mod round_robin;
pub(crate) mod small_map;
pub mod table;
pub mod usage;

/// A hash table for the volatile state of roles. Its order only depends on the insertions and removals, never on the
/// hashes.
pub type DenseMap<K, V> = indexmap::IndexMap<K, V, foldhash::fast::FixedState>;

/// An empty table. `seed` should be secret if clients choose the keys.
pub fn dense_map<K, V>(seed: u64) -> DenseMap<K, V> {
    DenseMap::with_hasher(foldhash::fast::FixedState::with_seed(seed))
}

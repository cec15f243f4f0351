//! The hash table of replicated state: seeded, and partitioned so that growth never stalls.
//!
//! A single table moves all its rows when it grows: 0.4 s at seven million rows. Every replica would stall at the same
//! slot, so failover would not help. With many parts, each growth moves a thousandth. The constructor takes the seed,
//! which differs between nodes because clients choose the ids. So the order of the hashes must not leak into the state.

use std::hash::{BuildHasher, Hash};

use foldhash::quality::FixedState;
use hashbrown::HashTable;

/// A map from `K` to `V`.
#[derive(Clone)]
pub struct Table<K, V> {
    hasher: FixedState,
    parts: Vec<HashTable<(K, V)>>,
    len: usize,
}

/// The default number of parts.
pub const PARTS: usize = 1024;

impl<K: Eq + Hash, V> Table<K, V> {
    /// An empty table of `parts` parts.
    ///
    /// # Panics
    /// If `parts` is not a power of two.
    pub fn new(seed: u64, parts: usize) -> Table<K, V> {
        assert!(parts.is_power_of_two(), "the number of parts must be a power of two");
        Table { hasher: FixedState::with_seed(seed), parts: (0..parts).map(|_| HashTable::new()).collect(), len: 0 }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub fn get(&self, key: &K) -> Option<&V> {
        // The tables of locks and waiting transactions are mostly empty, and every transfer asks them.
        if self.is_empty() {
            return None;
        }
        let hash = self.hasher.hash_one(key);
        self.parts[self.part(hash)].find(hash, |row| row.0 == *key).map(|row| &row.1)
    }

    /// The value of `key`, for changing it.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let hash = self.hasher.hash_one(key);
        let part = self.part(hash);
        self.parts[part].find_mut(hash, |row| row.0 == *key).map(|row| &mut row.1)
    }

    /// Sets the value of `key` and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let hash = self.hasher.hash_one(&key);
        let part = self.part(hash);
        if let Some(row) = self.parts[part].find_mut(hash, |row| row.0 == key) {
            return Some(std::mem::replace(&mut row.1, value));
        }
        let hasher = &self.hasher;
        self.parts[part].insert_unique(hash, (key, value), |row| hasher.hash_one(&row.0));
        self.len += 1;
        None
    }

    /// The value of `key`, which is the default if there was none.
    pub fn or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        let hasher = &self.hasher;
        let hash = self.hasher.hash_one(&key);
        let part = self.part(hash);
        let entry = self.parts[part].entry(hash, |row| row.0 == key, |row| hasher.hash_one(&row.0));
        let new = || {
            self.len += 1;
            (key, V::default())
        };
        &mut entry.or_insert_with(new).into_mut().1
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let hash = self.hasher.hash_one(key);
        let part = self.part(hash);
        let entry = self.parts[part].find_entry(hash, |row| row.0 == *key).ok()?;
        self.len -= 1;
        Some(entry.remove().0.1)
    }

    /// All values, in an order that differs between replicas: only for sums and searches.
    pub fn unsorted(&self) -> impl Iterator<Item = &V> {
        self.parts.iter().flatten().map(|(_, value)| value)
    }

    /// All values, sorted by key.
    pub fn sorted(&self) -> impl Iterator<Item = &V>
    where
        K: Ord,
    {
        let mut rows: Vec<&(K, V)> = self.parts.iter().flatten().collect();
        rows.sort_unstable_by(|left, right| left.0.cmp(&right.0));
        rows.into_iter().map(|(_, value)| value)
    }

    fn part(&self, hash: u64) -> usize {
        part_of(hash, self.parts.len())
    }
}

#[inline]
fn part_of(hash: u64, parts: usize) -> usize {
    // The table itself uses the lowest bits and the highest seven.
    (hash >> 32) as usize & (parts - 1)
}

#[cfg(test)]
mod tests {
    use super::Table;

    #[test]
    fn rows_are_found_replaced_and_removed() {
        let mut table = Table::new(5, 8);
        for key in 0..1000u64 {
            assert_eq!(table.insert(key, key * 2), None);
        }
        assert_eq!(table.insert(7, 1), Some(14));
        assert_eq!(table.len(), 1000);
        assert_eq!(table.get(&7), Some(&1));
        assert_eq!(table.remove(&7), Some(1));
        assert_eq!(table.remove(&7), None);
        assert_eq!((table.get(&7), table.len()), (None, 999));
    }
}

//! A sorted map optimised for very few entries.

use std::collections::BTreeMap;

use smallvec::SmallVec;

/// With more entries than this, the map becomes a tree.
const FEW: usize = 8;

/// A map from `K` to `V`, ordered by key. One entry needs no allocation, a few need one.
#[derive(Clone, Debug)]
pub(crate) enum SmallMap<K, V> {
    /// Sorted by key.
    Few(SmallVec<(K, V), 1>),
    Many(BTreeMap<K, V>),
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> SmallMap<K, V> {
        SmallMap::Few(SmallVec::new())
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            SmallMap::Few(few) => few.is_empty(),
            SmallMap::Many(many) => many.is_empty(),
        }
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        match self {
            SmallMap::Few(few) => few.iter().find(|(other, _)| other == key).map(|(_, value)| value),
            SmallMap::Many(many) => many.get(key),
        }
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        match self {
            SmallMap::Few(few) => few.iter_mut().find(|(other, _)| other == key).map(|(_, value)| value),
            SmallMap::Many(many) => many.get_mut(key),
        }
    }

    /// The value of a key, which is `new` if there was none.
    pub(crate) fn or_insert(&mut self, key: K, new: V) -> &mut V {
        if let SmallMap::Few(few) = self
            && few.len() >= FEW
            && !few.iter().any(|(other, _)| *other == key)
        {
            *self = SmallMap::Many(std::mem::take(few).into_iter().collect());
        }
        match self {
            SmallMap::Few(few) => {
                let index = few.iter().position(|(other, _)| *other >= key).unwrap_or(few.len());
                if few.get(index).is_none_or(|(other, _)| *other != key) {
                    few.insert(index, (key, new));
                }
                &mut few[index].1
            }
            SmallMap::Many(many) => many.entry(key).or_insert(new),
        }
    }

    pub(crate) fn insert(&mut self, key: K, value: V)
    where
        V: Default,
    {
        *self.or_insert(key, V::default()) = value;
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        match self {
            SmallMap::Few(few) => few.iter().position(|(other, _)| other == key).map(|index| few.remove(index).1),
            SmallMap::Many(many) => many.remove(key),
        }
    }

    /// Removes all entries, and returns them sorted by key.
    pub(crate) fn into_entries(self) -> impl Iterator<Item = (K, V)> {
        let (few, many) = match self {
            SmallMap::Few(few) => (few, BTreeMap::new()),
            SmallMap::Many(many) => (SmallVec::new(), many),
        };
        few.into_iter().chain(many)
    }

    /// All entries from a key on, sorted by key.
    pub(crate) fn range_from<'a>(&'a self, from: &K) -> impl Iterator<Item = (&'a K, &'a V)> {
        let (few, many) = match self {
            SmallMap::Few(few) => {
                let index = few.iter().position(|(key, _)| key >= from).unwrap_or(few.len());
                (Some(few[index..].iter().map(|(key, value)| (key, value))), None)
            }
            SmallMap::Many(many) => (None, Some(many.range(from..))),
        };
        few.into_iter().flatten().chain(many.into_iter().flatten())
    }

    /// All entries, sorted by key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let (few, many) = match self {
            SmallMap::Few(few) => (Some(few.iter().map(|(key, value)| (key, value))), None),
            SmallMap::Many(many) => (None, Some(many.iter())),
        };
        few.into_iter().flatten().chain(many.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use drachma_protocol::rng::Rng;

    use super::{FEW, SmallMap};

    #[test]
    fn a_small_map_agrees_with_a_btree_map_at_any_size() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut small = SmallMap::default();
            let mut tree = BTreeMap::new();
            let keys = rng.below(4 * FEW as u64) + 1;
            for step in 0..200 {
                let key = rng.below(keys);
                match rng.below(4) {
                    0 => assert_eq!(small.remove(&key), tree.remove(&key)),
                    1 => assert_eq!(*small.or_insert(key, step), *tree.entry(key).or_insert(step)),
                    2 => assert_eq!(small.get_mut(&key), tree.get_mut(&key)),
                    _ => {
                        small.insert(key, step);
                        tree.insert(key, step);
                    }
                }
                assert_eq!((small.get(&key), small.is_empty()), (tree.get(&key), tree.is_empty()));
                assert!(small.iter().eq(&tree) && small.range_from(&key).eq(tree.range(key..)), "seed {seed}");
            }
            assert!(small.into_entries().eq(tree), "seed {seed}");
        }
    }
}

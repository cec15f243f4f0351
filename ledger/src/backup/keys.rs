//! The keys of the books, with a running digest. A backup has a check for every hour, so hashing all keys for each
//! would let one user with many keys multiply the time of every restore.

use std::collections::{BTreeMap, btree_map};
use std::ops::{Deref, DerefMut};

use drachma_protocol::model::{Key, Value, checksum};

/// A map of keys. Changing it through `DerefMut` discards the digest, so that is never out of date.
#[derive(Clone, Default)]
pub struct BookedKeys {
    values: BTreeMap<Key, Value>,
    digest: Option<u128>,
}

impl BookedKeys {
    /// Sets or removes a key.
    pub(super) fn set(&mut self, key: &Key, value: Option<&Value>) {
        let before = match value {
            Some(value) => self.values.insert(key.detached(), value.detached()),
            None => self.values.remove(key),
        };
        if let Some(digest) = &mut self.digest {
            let hash = |value: Option<&Value>| value.map_or(0, |value| checksum::of_key(key, value));
            *digest = digest.wrapping_sub(hash(before.as_ref())).wrapping_add(hash(value));
        }
    }

    /// Removes the keys that `is_lost` selects.
    pub(super) fn remove_all(&mut self, is_lost: impl Fn(&Key) -> bool) {
        for (key, value) in self.values.extract_if(.., |key, _| is_lost(key)) {
            self.digest = self.digest.map(|digest| digest.wrapping_sub(checksum::of_key(&key, &value)));
        }
    }

    /// Hashes all keys unless that is done, so that later digests cost nothing.
    pub(super) fn hash(&mut self) {
        self.digest = Some(self.digest());
    }

    pub(super) fn digest(&self) -> u128 {
        let add = |sum: u128, (key, value)| sum.wrapping_add(checksum::of_key(key, value));
        self.digest.unwrap_or_else(|| self.values.iter().fold(0, add))
    }

    pub fn into_map(self) -> BTreeMap<Key, Value> {
        self.values
    }
}

impl From<BTreeMap<Key, Value>> for BookedKeys {
    fn from(values: BTreeMap<Key, Value>) -> BookedKeys {
        BookedKeys { values, digest: None }
    }
}

impl Deref for BookedKeys {
    type Target = BTreeMap<Key, Value>;

    fn deref(&self) -> &BTreeMap<Key, Value> {
        &self.values
    }
}

impl DerefMut for BookedKeys {
    fn deref_mut(&mut self) -> &mut BTreeMap<Key, Value> {
        self.digest = None;
        &mut self.values
    }
}

impl IntoIterator for BookedKeys {
    type Item = (Key, Value);
    type IntoIter = btree_map::IntoIter<Key, Value>;

    fn into_iter(self) -> Self::IntoIter {
        self.values.into_iter()
    }
}

impl<'a> IntoIterator for &'a BookedKeys {
    type Item = (&'a Key, &'a Value);
    type IntoIter = btree_map::Iter<'a, Key, Value>;

    fn into_iter(self) -> Self::IntoIter {
        self.values.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_running_digest_is_that_of_the_keys_after_every_kind_of_change() {
        let [first, second] = ["a", "b"].map(|key| Key::new(key).unwrap());
        let mut keys = BookedKeys::default();
        let is_current = |keys: &BookedKeys| keys.digest == Some(BookedKeys::from(keys.values.clone()).digest());
        keys.set(&first, Some(&Value::from(1)));
        keys.hash();
        for (key, value) in [(&second, Some(2)), (&first, Some(3)), (&first, None), (&first, None), (&first, Some(4))] {
            keys.set(key, value.map(Value::from).as_ref());
            assert!(is_current(&keys));
        }
        keys.remove_all(|key| *key == second);
        assert!(is_current(&keys) && keys.len() == 1);
        keys.clear();
        assert_eq!((keys.digest, keys.digest()), (None, 0));
    }
}

//! The keys of the books, with a running digest. A backup has a check for every hour, so hashing all keys for each
//! would let one user with many keys multiply the time of every restore.

use std::collections::{BTreeMap, btree_map};
use std::ops::{Deref, DerefMut};

use drachma_protocol::model::{Key, KeyEntry, checksum};

/// A map of keys. Changing it through `DerefMut` discards the digest, so that is never out of date.
#[derive(Clone, Default)]
pub struct BookedKeys {
    entries: BTreeMap<Key, KeyEntry>,
    digest: Option<u128>,
}

impl BookedKeys {
    /// Sets or removes a key.
    pub(super) fn set(&mut self, key: &Key, entry: Option<&KeyEntry>) {
        let before = match entry {
            Some(entry) => self.entries.insert(key.detached(), entry.detached()),
            None => self.entries.remove(key),
        };
        if let Some(digest) = &mut self.digest {
            let hash = |entry: Option<&KeyEntry>| entry.map_or(0, |entry| checksum::of_key(key, entry));
            *digest = digest.wrapping_sub(hash(before.as_ref())).wrapping_add(hash(entry));
        }
    }

    /// Removes the keys that `is_lost` selects.
    pub(super) fn remove_all(&mut self, is_lost: impl Fn(&Key) -> bool) {
        for (key, entry) in self.entries.extract_if(.., |key, _| is_lost(key)) {
            self.digest = self.digest.map(|digest| digest.wrapping_sub(checksum::of_key(&key, &entry)));
        }
    }

    /// Hashes all keys unless that is done, so that later digests cost nothing.
    pub(super) fn hash(&mut self) {
        self.digest = Some(self.digest());
    }

    pub(super) fn digest(&self) -> u128 {
        let add = |sum: u128, (key, entry)| sum.wrapping_add(checksum::of_key(key, entry));
        self.digest.unwrap_or_else(|| self.entries.iter().fold(0, add))
    }

    pub fn into_map(self) -> BTreeMap<Key, KeyEntry> {
        self.entries
    }
}

impl From<BTreeMap<Key, KeyEntry>> for BookedKeys {
    fn from(entries: BTreeMap<Key, KeyEntry>) -> BookedKeys {
        BookedKeys { entries, digest: None }
    }
}

impl Deref for BookedKeys {
    type Target = BTreeMap<Key, KeyEntry>;

    fn deref(&self) -> &BTreeMap<Key, KeyEntry> {
        &self.entries
    }
}

impl DerefMut for BookedKeys {
    fn deref_mut(&mut self) -> &mut BTreeMap<Key, KeyEntry> {
        self.digest = None;
        &mut self.entries
    }
}

impl IntoIterator for BookedKeys {
    type Item = (Key, KeyEntry);
    type IntoIter = btree_map::IntoIter<Key, KeyEntry>;

    fn into_iter(self) -> Self::IntoIter {
        self.entries.into_iter()
    }
}

impl<'a> IntoIterator for &'a BookedKeys {
    type Item = (&'a Key, &'a KeyEntry);
    type IntoIter = btree_map::Iter<'a, Key, KeyEntry>;

    fn into_iter(self) -> Self::IntoIter {
        self.entries.iter()
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::Value;

    use super::*;

    #[test]
    fn the_running_digest_is_that_of_the_keys_after_every_kind_of_change() {
        let [first, second] = ["a", "b"].map(|key| Key::new(key).unwrap());
        let mut keys = BookedKeys::default();
        let is_current = |keys: &BookedKeys| keys.digest == Some(BookedKeys::from(keys.entries.clone()).digest());
        keys.set(&first, Some(&Value::from(1).into()));
        keys.hash();
        for (key, value) in [(&second, Some(2)), (&first, Some(3)), (&first, None), (&first, None), (&first, Some(4))] {
            keys.set(key, value.map(|number| Value::from(number).into()).as_ref());
            assert!(is_current(&keys));
        }
        keys.remove_all(|key| *key == second);
        assert!(is_current(&keys) && keys.len() == 1);
        keys.clear();
        assert_eq!((keys.digest, keys.digest()), (None, 0));
    }
}

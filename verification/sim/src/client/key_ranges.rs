//! The keys that clients use, the same for all clients of a run. Each group has one *part* (the prefix before the
//! slash, which determines a key's shard), with keys of every kind.

use drachma_protocol::ids::GroupId;
use drachma_protocol::model::Key;

use crate::shape::ClusterShape;

/// Size in bytes of the tokens that are appended to lists, or stored as unique values.
pub const TOKEN_BYTES: usize = 6;
pub const RING_KEYS: usize = 7;
/// The number of keys whose values are exchanged.
pub const SWAP_KEYS: usize = 5;
/// The number of lists per group in use at a time.
pub const LISTS: u64 = 3;
pub const COUNTERS: u64 = 2;
pub const UNORDERED_KEYS: u64 = 3;
pub const TIMED_KEYS: u64 = 3;
/// Maximum number of attempts to find a part that belongs to a group.
const TRIES: u32 = 100_000;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum KeyRange {
    /// Only appended to.
    List,
    /// Only incremented.
    Counter,
    /// Replaced by a new token in all groups together, on condition that it has a known value.
    Chain,
    /// Replaced by a new token in all groups together.
    Broadcast,
    /// Contains the number of the next key in the ring.
    Ring,
    /// Contains a number that is exchanged with those of other keys.
    Swapped,
    /// Any use.
    Unordered,
    /// A short number, often with a lifetime, that any write may change.
    Timed,
    /// A lock: a token of its holder, with a lifetime.
    Lock,
}

impl KeyRange {
    const ALL: [(KeyRange, u8); 9] = [
        (KeyRange::List, b'l'),
        (KeyRange::Counter, b'c'),
        (KeyRange::Chain, b'h'),
        (KeyRange::Broadcast, b'b'),
        (KeyRange::Ring, b'r'),
        (KeyRange::Swapped, b's'),
        (KeyRange::Unordered, b'x'),
        (KeyRange::Timed, b't'),
        (KeyRange::Lock, b'm'),
    ];

    /// The purpose of a key; `None` if it is not a client's key.
    pub fn of(key: &Key) -> Option<KeyRange> {
        let below = key.as_bytes().get(key.part().len() + 1..).filter(|below| below.len() == 5)?;
        let (letter, number) = below.split_first()?;
        if !number.iter().all(u8::is_ascii_digit) {
            return None; // The key belongs to a workload.
        }
        KeyRange::ALL.iter().find(|(_, own)| own == letter).map(|(key_range, _)| *key_range)
    }

    fn letter(self) -> char {
        KeyRange::ALL.iter().find(|(key_range, _)| *key_range == self).map_or('?', |(_, letter)| char::from(*letter))
    }
}

#[derive(Clone, Debug)]
pub struct KeyRanges {
    /// The part of each group.
    pub parts: Vec<(GroupId, String)>,
}

impl KeyRanges {
    pub fn of(shape: &ClusterShape) -> KeyRanges {
        let part = |group: &GroupId| {
            let parts = (0..TRIES).map(|number| format!("p{number}"));
            let owned =
                |part: &String| Key::new(part.clone()).is_some_and(|key| shape.map.owner_of_key(&key) == *group);
            parts.into_iter().find(owned).map(|part| (*group, part))
        };
        KeyRanges { parts: shape.groups.iter().filter_map(|(group, _)| part(group)).collect() }
    }

    /// A key in the part at `index`, modulo the number of parts.
    ///
    /// # Panics
    /// If no group owns keys.
    pub fn key(&self, index: usize, key_range: KeyRange, number: u64) -> Key {
        let (_, part) = &self.parts[index % self.parts.len()];
        Key::new(format!("{part}/{}{number:04}", key_range.letter())).expect("a short name is a key")
    }

    /// The key with this purpose in every group.
    pub fn everywhere(&self, key_range: KeyRange) -> Vec<Key> {
        (0..self.parts.len()).map(|index| self.key(index, key_range, 0)).collect()
    }

    /// `count` keys, distributed over the groups.
    pub fn spread(&self, key_range: KeyRange, count: usize) -> Vec<Key> {
        (0..count).map(|number| self.key(number, key_range, number as u64)).collect()
    }

    /// The range of all keys with a purpose in a part.
    pub fn range(&self, index: usize, key_range: KeyRange) -> (Key, Key) {
        let (_, part) = &self.parts[index % self.parts.len()];
        let end = char::from(key_range.letter() as u8 + 1);
        let named = |name: String| Key::new(name).expect("a short name is a key");
        (named(format!("{part}/{}", key_range.letter())), named(format!("{part}/{end}")))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use drachma_protocol::rng::Rng;

    use super::*;

    #[test]
    fn every_group_has_distinct_keys_of_every_kind() {
        for seed in 0..50 {
            let shape = ClusterShape::draw(&mut Rng::new(seed), 3);
            let key_ranges = KeyRanges::of(&shape);
            assert_eq!(key_ranges.parts.len(), 3, "seed {seed}");
            let mut names = BTreeSet::new();
            for index in 0..3 {
                for (key_range, _) in KeyRange::ALL {
                    let key = key_ranges.key(index, key_range, 1);
                    assert_eq!(shape.map.owner_of_key(&key), key_ranges.parts[index].0);
                    assert_eq!(KeyRange::of(&key), Some(key_range));
                    let (from, to) = key_ranges.range(index, key_range);
                    assert!(from <= key && key < to);
                    assert!(names.insert(key));
                }
            }
        }
    }
}

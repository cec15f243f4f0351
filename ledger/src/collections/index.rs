//! A compact hash index of replicated state. Like a [`Table`](super::table::Table), it is seeded, and grows part by
//! part.

use std::hash::{BuildHasher, Hash};

use foldhash::quality::FixedState;

/// Eight words in one cache line, so reading them waits for memory once.
#[derive(Clone, Copy, Debug, Default)]
#[repr(align(64))]
pub(crate) struct CacheLine(pub(crate) [u64; 8]);

/// An index from keys to rows that are stored elsewhere. Each entry is one word: the row's number in the lower `BITS`
/// bits (plus one, so that 0 means free), and as much of the key's hash as fits above them.
#[derive(Clone)]
pub(crate) struct HashIndex<const BITS: u32> {
    hasher: FixedState,
    parts: Vec<Partition<BITS>>,
}

/// Words are in the line given by the hash, or in a following one if that was full. Free words are 0 and come last in
/// their line.
#[derive(Clone, Default)]
struct Partition<const BITS: u32> {
    lines: Vec<CacheLine>,
    len: usize,
}

impl<const BITS: u32> Partition<BITS> {
    /// The lines that may contain a hash, the most likely one first.
    fn lines_of(&self, upper: u64) -> impl Iterator<Item = usize> + use<BITS> {
        let lines = self.lines.len();
        let first = ((upper * lines as u64) >> (u64::BITS - BITS)) as usize;
        (first..lines).chain(0..first)
    }

    fn insert(&mut self, word: u64) {
        let line = self.lines_of(word >> BITS).find(|at| self.lines[*at].0.last() == Some(&0));
        let CacheLine(words) = &mut self.lines[line.expect("a quarter of the words is free")];
        // A binary search has no branch to mispredict.
        words[words.partition_point(|used| *used != 0)] = word;
    }

    /// Counts one more entry, and doubles the capacity once three quarters are used.
    fn reserve(&mut self) {
        self.len += 1;
        if self.len * 4 > self.lines.len() * CacheLine::default().0.len() * 3 {
            let larger = vec![CacheLine::default(); (self.lines.len() * 2).max(1)];
            let before = std::mem::replace(&mut self.lines, larger);
            for word in before.iter().flat_map(|line| line.0).filter(|word| *word != 0) {
                self.insert(word);
            }
        }
    }
}

impl<const BITS: u32> HashIndex<BITS> {
    /// An empty index of `parts` parts.
    ///
    /// # Panics
    /// If `parts` is not a power of two.
    pub(crate) fn new(seed: u64, parts: usize) -> HashIndex<BITS> {
        const { assert!(BITS >= 32 && BITS <= 48, "an entry has room for bits of the hash") };
        assert!(parts.is_power_of_two(), "the number of parts must be a power of two");
        HashIndex { hasher: FixedState::with_seed(seed), parts: vec![Partition::default(); parts] }
    }

    /// The part for a hash (from its lowest bits), and the upper bits, which its entry stores.
    fn locate(&self, hash: u64) -> (usize, u64) {
        (hash as usize & (self.parts.len() - 1), hash >> BITS)
    }

    /// Reads a word of the line that may contain `key`. Calling this for many keys in a tight loop prefetches all their
    /// lines in parallel.
    pub(crate) fn peek<K: Hash>(&self, key: &K) -> u64 {
        self.peek_hash(self.hasher.hash_one(key))
    }

    /// Like `peek`, but takes the key's hash, which all indexes with one seed share: that of [`FixedState`].
    pub(crate) fn peek_hash(&self, hash: u64) -> u64 {
        let (part, upper) = self.locate(hash);
        let part = &self.parts[part];
        part.lines_of(upper).next().map_or(0, |line| part.lines[line].0[0])
    }

    /// The row number of `key`. `has_key` checks whether the row with a given number has that key.
    pub(crate) fn find<K: Hash>(&self, key: &K, has_key: impl FnMut(u64) -> bool) -> Option<u64> {
        self.find_hash(self.hasher.hash_one(key), has_key)
    }

    /// Like `find`, but takes the key's [hash](HashIndex::peek_hash).
    pub(crate) fn find_hash(&self, hash: u64, mut has_key: impl FnMut(u64) -> bool) -> Option<u64> {
        let (part, upper) = self.locate(hash);
        let part = &self.parts[part];
        for line in part.lines_of(upper) {
            let CacheLine(words) = &part.lines[line];
            // No branch per word: most lines do not contain the key, and the others have it anywhere.
            let mut matches = 0u32;
            if words.iter().fold(false, |any_match, word| any_match | (word >> BITS == upper)) {
                matches = words.iter().rfold(0, |bits, word| bits << 1 | u32::from(word >> BITS == upper));
            }
            while matches != 0 {
                let word = words[matches.trailing_zeros() as usize];
                if let Some(number) = (word & ((1 << BITS) - 1)).checked_sub(1)
                    && has_key(number)
                {
                    return Some(number);
                }
                matches &= matches - 1;
            }
            if words[words.len() - 1] == 0 {
                break;
            }
        }
        None
    }

    /// Adds an entry. A key that is in the index already gets a second one.
    ///
    /// # Panics
    /// If `number` does not fit `BITS` bits, or is the greatest such number.
    pub(crate) fn insert<K: Hash>(&mut self, key: &K, number: u64) {
        self.insert_hash(self.hasher.hash_one(key), number);
    }

    /// Like `insert`, but takes the key's [hash](HashIndex::peek_hash).
    pub(crate) fn insert_hash(&mut self, hash: u64, number: u64) {
        assert!(number < (1 << BITS) - 1, "{number} does not fit {BITS} bits");
        let (part, upper) = self.locate(hash);
        self.parts[part].reserve();
        self.parts[part].insert(upper << BITS | (number + 1));
    }
}

#[cfg(test)]
mod tests {
    use super::HashIndex;

    #[test]
    fn only_inserted_keys_are_found() {
        fn check<const BITS: u32>(rows: u64, parts: usize) {
            let key = |row: u64| row * 7;
            let mut index = HashIndex::<BITS>::new(5, parts);
            let find = |index: &HashIndex<BITS>, wanted: u64| index.find(&wanted, |row| key(row) == wanted);
            for row in 0..rows {
                assert_eq!(find(&index, key(row)), None, "{row} of {rows}");
                index.insert(&key(row), row);
                assert_eq!(find(&index, key(row / 2)), Some(row / 2), "{row} of {rows}");
            }
            for wanted in 0..key(rows) {
                assert_eq!(find(&index, wanted), wanted.is_multiple_of(7).then_some(wanted / 7), "{wanted} of {rows}");
            }
        }
        check::<32>(20_000, 8);
        check::<44>(20_000, 1);
        check::<48>(5_000, 2);
    }

    #[test]
    fn rows_with_the_same_hash_are_distinguished() {
        let mut index = HashIndex::<44>::new(5, 1);
        for row in 0..100 {
            index.insert(&1, row);
        }
        assert!((0..100).all(|row| index.find(&1, |at| at == row) == Some(row)));
        assert_eq!(index.find(&1, |_| false), None);
    }
}

//! Checks with one memory access whether a run may contain an id: a blocked Bloom filter (Putze, Sanders and
//! Singler, "Cache-, Hash- and Space-Efficient Bloom Filters", section 3).

use bytes::Bytes;

use crate::collections::index::CacheLine;

/// Bits per block: a cache line.
const BLOCK: usize = 8 * size_of::<CacheLine>();
const WORDS: usize = BLOCK / u64::BITS as usize;

/// A blocked Bloom filter.
pub(super) struct BloomFilter {
    blocks: Box<[CacheLine]>,
}

impl BloomFilter {
    /// An empty filter of at least this many bits.
    pub(super) fn with_bits(bits: usize) -> BloomFilter {
        BloomFilter { blocks: vec![CacheLine::default(); bits.div_ceil(BLOCK).max(1)].into() }
    }

    /// A filter that may have any id.
    pub(super) fn full() -> BloomFilter {
        BloomFilter { blocks: [CacheLine([u64::MAX; WORDS])].into() }
    }

    /// Decodes a filter; returns `None` if the size is wrong.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<BloomFilter> {
        let (words, rest) = bytes.as_chunks();
        let (blocks, more) = words.as_chunks();
        let whole = rest.is_empty() && more.is_empty() && !blocks.is_empty();
        whole.then(|| BloomFilter {
            blocks: blocks.iter().map(|words| CacheLine(words.map(u64::from_be_bytes))).collect(),
        })
    }

    /// Encodes the filter.
    pub(super) fn to_bytes(&self) -> Bytes {
        self.blocks.iter().flat_map(|block| block.0).flat_map(|word| word.to_be_bytes()).collect()
    }

    /// Adds an id, given its hash.
    pub(super) fn add(&mut self, hash: u64) {
        let at = self.block(hash);
        for (word, bit) in self.blocks[at].0.iter_mut().zip(bits(hash)) {
            *word |= bit;
        }
    }

    /// Reads a word of the block for `hash`. Calling this for many hashes in a tight loop prefetches their blocks in
    /// parallel.
    pub(super) fn peek(&self, hash: u64) -> u64 {
        self.blocks[self.block(hash)].0[0]
    }

    /// Whether the id may have been added: `false` is certain.
    pub(super) fn may_have(&self, hash: u64) -> bool {
        // Checks all words without a branch: stopping at the first missing bit would be mispredicted, and would keep
        // the processor from fetching the next blocks in parallel.
        let words = self.blocks[self.block(hash)].0.iter().zip(bits(hash));
        words.fold(0, |lacking, (word, bit)| lacking | (!word & bit)) == 0
    }

    /// The upper half of the hash selects the block.
    fn block(&self, hash: u64) -> usize {
        (((hash >> 32) * self.blocks.len() as u64) >> 32) as usize
    }
}

/// The lower half selects one bit in each word of the block, with a different odd factor for each, so that no
/// computation waits for another.
fn bits(hash: u64) -> [u64; WORDS] {
    const FACTORS: [u32; WORDS] =
        [0x9e37_79b1, 0x85eb_ca77, 0xc2b2_ae3d, 0x27d4_eb2f, 0x1656_67b1, 0xd3a2_646d, 0xfd70_46c5, 0xb55a_4f09];
    FACTORS.map(|factor| 1 << ((hash as u32).wrapping_mul(factor) >> 26))
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::BloomFilter;

    #[test]
    fn the_filter_has_no_false_negatives_and_few_false_positives() {
        let hash = |id: u64| xxh3_64(&id.to_le_bytes());
        let ids = 100_000u64;
        let mut filter = BloomFilter::with_bits(12 * ids as usize);
        for id in 0..ids {
            filter.add(hash(id));
        }
        assert!((0..ids).all(|id| filter.may_have(hash(id))));
        let wrong = (ids..11 * ids).filter(|id| filter.may_have(hash(*id))).count();
        assert!(wrong < 5_000, "{wrong} false positives in a million");
    }
}

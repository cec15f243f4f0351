//! Checks with one memory access whether a run may contain an id: a blocked Bloom filter (Putze, Sanders and
//! Singler, "Cache-, Hash- and Space-Efficient Bloom Filters", section 3).

use std::hint::black_box;

use bytes::Bytes;

use crate::collections::index::CacheLine;

/// Bits per block: a cache line.
const BLOCK: usize = 8 * size_of::<CacheLine>();
const WORDS: usize = BLOCK / u64::BITS as usize;

/// The bits to look for in a filter of any size. It is computed once for all the filters that a lookup checks.
pub(super) struct Probe {
    hash: u64,
    bits: [u64; WORDS],
}

impl Probe {
    #[inline]
    pub(super) fn new(hash: u64) -> Probe {
        Probe { hash, bits: bits(hash) }
    }
}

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

    pub(super) fn to_bytes(&self) -> Bytes {
        let blocks: Vec<_> = self.blocks.iter().map(|block| block.0.map(u64::to_be_bytes)).collect();
        blocks.into_flattened().into_flattened().into()
    }

    /// Adds some ids, given their hashes. Their blocks are loaded first, so that the cache misses overlap.
    pub(super) fn add_all(&mut self, hashes: &[u64]) {
        self.warm(hashes);
        for hash in hashes {
            let at = self.block(*hash);
            for (word, bit) in self.blocks[at].0.iter_mut().zip(bits(*hash)) {
                *word |= bit;
            }
        }
    }

    /// Loads the blocks for these hashes into the CPU cache, in parallel.
    pub(super) fn warm(&self, hashes: &[u64]) {
        black_box(hashes.iter().fold(0, |all, hash| all | self.blocks[self.block(*hash)].0[0]));
    }

    /// Whether the id may have been added: `false` is certain.
    #[inline]
    pub(super) fn may_have(&self, probe: &Probe) -> bool {
        // Checks all words without a branch: stopping at the first missing bit would be mispredicted, and would keep
        // the processor from fetching the next blocks in parallel.
        let words = self.blocks[self.block(probe.hash)].0.iter().zip(&probe.bits);
        words.fold(0, |lacking, (word, bit)| lacking | (!word & bit)) == 0
    }

    /// The upper half of the hash selects the block.
    fn block(&self, hash: u64) -> usize {
        (((hash >> 32) * self.blocks.len() as u64) >> 32) as usize
    }
}

/// The lower half selects one bit in each word of the block, with a different odd factor for each, so that no
/// computation waits for another.
#[inline]
fn bits(hash: u64) -> [u64; WORDS] {
    const FACTORS: [u32; WORDS] =
        [0x9e37_79b1, 0x85eb_ca77, 0xc2b2_ae3d, 0x27d4_eb2f, 0x1656_67b1, 0xd3a2_646d, 0xfd70_46c5, 0xb55a_4f09];
    FACTORS.map(|factor| 1 << ((hash as u32).wrapping_mul(factor) >> 26))
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::{BloomFilter, Probe};

    #[test]
    fn the_filter_has_no_false_negatives_and_few_false_positives() {
        let hash = |id: u64| xxh3_64(&id.to_le_bytes());
        let ids = 100_000u64;
        let hashes: Vec<u64> = (0..ids).map(hash).collect();
        for (bits, limit) in [(12, 5_000), (18, 600)] {
            let mut filter = BloomFilter::with_bits(bits * hashes.len());
            filter.add_all(&hashes);
            assert!(hashes.iter().all(|hash| filter.may_have(&Probe::new(*hash))));
            let wrong = (ids..11 * ids).filter(|id| filter.may_have(&Probe::new(hash(*id)))).count();
            assert!(wrong < limit, "{wrong} false positives in a million with {bits} bits");
        }
    }
}

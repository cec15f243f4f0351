//! Sorts, packs and merges the entries of the [id index](super::id_index).
//!
//! An entry has three numbers: the id, its account and the position of its row. In a packed list, each takes its
//! lowest bytes, in little-endian order, up to the highest one that differs among the numbers of its kind. So all
//! entries have one size, and a list can be searched without unpacking it. A trailer has one entry's numbers in full,
//! which give the other bytes, and then the three widths.

use std::hint::select_unpredictable;
use std::ops::{Deref, Range};

use drachma_protocol::ids::{AccountId, TransferId, TxnId};

/// An id, and the position of the row with its outcome.
pub(super) type IdEntry = (TxnId, u64);

/// The size of the widest number.
const WORD: usize = size_of::<u128>();
/// The size of the trailer. It is more than a word, so any number can be read and written as a whole word.
const TRAILER: usize = 3 * WORD + 3;

fn numbers((txn, position): &IdEntry) -> [u128; 3] {
    [txn.id.0, txn.first.0, u128::from(*position)]
}

/// Sorted entries: those of a flushed batch, or of a page of a run.
#[derive(Default)]
pub(super) struct PackedIds<B = Vec<u8>> {
    bytes: B,
    widths: [usize; 3],
    /// The numbers of any entry.
    sample: [u128; 3],
    len: usize,
}

impl PackedIds {
    pub(super) fn from_sorted(entries: &[IdEntry]) -> PackedIds {
        PackedIds::pack(entries, 0..entries.len())
    }

    pub(super) fn from_unsorted(entries: &[IdEntry]) -> PackedIds {
        let Some((first, _)) = entries.first() else { return PackedIds::default() };

        // Words sort several times as fast as entries. Each has the first bits in which the ids differ, then an index.
        let differing = entries.iter().fold(1, |bits, (txn, _)| bits | (txn.id.0 ^ first.id.0));
        let index_mask = entries.len().next_power_of_two() as u64 - 1;
        let prefix = |id: TransferId| (id.0 << differing.leading_zeros() >> u64::BITS) as u64 & !index_mask;
        let mut keys: Vec<u64> = entries.iter().zip(0..).map(|((txn, _), index)| prefix(txn.id) | index).collect();
        keys.sort_unstable();

        let index_of = |key: &u64| (key & index_mask) as usize;
        for ties in keys.chunk_by_mut(|one, next| one ^ next <= index_mask) {
            ties.sort_by_key(|key| &entries[index_of(key)]);
        }
        PackedIds::pack(entries, keys.iter().map(index_of))
    }

    fn pack(entries: &[IdEntry], order: impl Iterator<Item = usize>) -> PackedIds {
        let sample = entries.first().map(numbers).unwrap_or_default();
        let mut differing = [1u128; 3];
        for entry in entries {
            for (kind, number) in numbers(entry).into_iter().enumerate() {
                differing[kind] |= number ^ sample[kind];
            }
        }
        let widths = differing.map(|bits| (bits.ilog2() / u8::BITS) as usize + 1);

        let mut bytes = vec![0; entries.len() * widths.iter().sum::<usize>() + TRAILER];
        let mut offset = 0;
        for index in order {
            for (number, width) in numbers(&entries[index]).iter().zip(&widths) {
                bytes[offset..offset + WORD].copy_from_slice(&number.to_le_bytes());
                offset += width;
            }
        }
        bytes.truncate(offset);
        bytes.extend_from_slice(sample.map(u128::to_le_bytes).as_flattened());
        bytes.extend(widths.map(|width| width as u8));
        PackedIds { bytes, widths, sample, len: entries.len() }
    }
}

impl<B: Deref<Target = [u8]>> PackedIds<B> {
    /// The list with these [bytes](PackedIds::as_bytes), whose checksum has been verified.
    pub(super) fn from_bytes(bytes: B) -> PackedIds<B> {
        let (entries, trailer) = bytes.split_last_chunk::<TRAILER>().expect("a list of ids has a trailer");
        let (words, widths) = trailer.as_chunks();
        let sample = [words[0], words[1], words[2]].map(u128::from_le_bytes);
        let widths = [widths[0], widths[1], widths[2]].map(usize::from);
        let len = entries.len() / widths.iter().sum::<usize>();
        PackedIds { bytes, widths, sample, len }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The entries with these indexes, as far as they exist.
    pub(super) fn entries(&self, indexes: Range<usize>) -> impl Iterator<Item = IdEntry> {
        (indexes.start..indexes.end.min(self.len)).map(self.reader())
    }

    /// The entries from the first one on whose id is not less than `txn`.
    pub(super) fn entries_from(&self, txn: TxnId) -> impl Iterator<Item = IdEntry> {
        let entry_at = self.reader();
        let mut range = 0..self.len;
        while !range.is_empty() {
            let middle = range.start.midpoint(range.end);
            if entry_at(middle).0 < txn {
                range.start = middle + 1;
            } else {
                range.end = middle;
            }
        }
        (range.start..self.len).map(entry_at)
    }

    /// A function that unpacks the entry with an index.
    fn reader(&self) -> impl Fn(usize) -> IdEntry {
        let bytes = self.as_bytes();
        let [id_width, account_width, position_width] = self.widths;
        let masks = self.widths.map(|width| !u128::MAX.unbounded_shl(width as u32 * u8::BITS));
        let sample = self.sample;
        let number = move |kind: usize, at: usize| {
            let word = u128::from_le_bytes(*bytes[at..].first_chunk().expect("the trailer follows"));
            word & masks[kind] | sample[kind] & !masks[kind]
        };
        move |index| {
            let start = index * (id_width + account_width + position_width);
            let id = TransferId(number(0, start));
            let first = AccountId(number(1, start + id_width));
            (TxnId { id, first }, number(2, start + id_width + account_width) as u64)
        }
    }
}

/// Stands for the end of a source. It is greater than any entry, because no row has this position.
const END: IdEntry = (TxnId { id: TransferId(u128::MAX), first: AccountId(u128::MAX) }, u64::MAX);

/// Merges sorted sources with a tournament tree (Knuth, "The Art of Computer Programming", section 5.4.1). Unlike a
/// heap, it moves no entries and needs no branch that random ids would make unpredictable.
pub(super) struct MergedIds<S> {
    sources: Vec<S>,
    /// The next entry of each source.
    heads: Vec<IdEntry>,
    /// For each node, the source with the least head below it. The root is node 1, the children of node `n` are `2n`
    /// and `2n + 1`, and the second half are the leaves.
    winners: Vec<usize>,
}

impl<S: Iterator<Item = IdEntry>> MergedIds<S> {
    pub(super) fn new(mut sources: Vec<S>) -> MergedIds<S> {
        let heads: Vec<IdEntry> = sources.iter_mut().map(|source| source.next().unwrap_or(END)).collect();
        let mut winners = vec![0; sources.len()];
        winners.extend(0..sources.len());
        for node in (1..sources.len()).rev() {
            winners[node] = lesser(&heads, winners[2 * node], winners[2 * node + 1]);
        }
        MergedIds { sources, heads, winners }
    }
}

/// The one of two sources whose head is less.
#[inline]
fn lesser(heads: &[IdEntry], one: usize, other: usize) -> usize {
    if heads[one].0.id == heads[other].0.id {
        return if heads[one] < heads[other] { one } else { other };
    }
    select_unpredictable(heads[one].0.id.0 < heads[other].0.id.0, one, other)
}

impl<S: Iterator<Item = IdEntry>> Iterator for MergedIds<S> {
    type Item = IdEntry;

    #[inline]
    fn next(&mut self) -> Option<IdEntry> {
        let mut winner = *self.winners.get(1)?;
        let least = self.heads[winner];
        if least.1 == END.1 {
            return None;
        }
        self.heads[winner] = self.sources[winner].next().unwrap_or(END);
        let mut node = self.sources.len() + winner;
        while node > 1 {
            winner = lesser(&self.heads, winner, self.winners[node ^ 1]);
            node /= 2;
            self.winners[node] = winner;
        }
        Some(least)
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::rng::Rng;

    use super::*;

    fn entry(id: u128, first: u128, position: u64) -> IdEntry {
        (TxnId { id: TransferId(id), first: AccountId(first) }, position)
    }

    /// Entries with numbers of any width. Many ids are equal, or differ only in their last bits.
    fn random_entries(rng: &mut Rng) -> Vec<IdEntry> {
        let id_shift = rng.below(129) as u32;
        let account_shift = rng.below(129) as u32;
        let position_shift = 1 + rng.below(63);
        let base = if rng.chance(50) { 0 } else { rng.next_u128() };
        let mut entries = Vec::new();
        for _ in 0..rng.below(70) {
            let id = if rng.chance(30) { rng.below(3).into() } else { rng.next_u128().unbounded_shr(id_shift) };
            let first = rng.next_u128().unbounded_shr(account_shift);
            entries.push(entry(base ^ id, first, rng.next_u128() as u64 >> position_shift));
        }
        if rng.chance(20) {
            entries.push((END.0, 1));
        }
        entries
    }

    #[test]
    fn packed_entries_are_sorted_and_found() {
        for seed in 0..500 {
            let mut entries = random_entries(&mut Rng::new(seed));
            let batch = PackedIds::from_unsorted(&entries);
            entries.sort_unstable();
            assert!(batch.entries(0..usize::MAX).eq(entries.iter().copied()), "seed {seed}");

            let page = PackedIds::from_bytes(PackedIds::from_sorted(&entries).bytes);
            for txn in entries.iter().map(|entry| entry.0).chain([TxnId::default(), END.0]) {
                let expected = entries.iter().copied().filter(|entry| entry.0 >= txn);
                assert!(page.entries_from(txn).eq(expected), "seed {seed}");
            }
        }
    }

    #[test]
    fn a_merge_of_any_number_of_sources_has_all_entries_in_order() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut sources: Vec<_> = (0..seed % 20).map(|_| random_entries(&mut rng)).collect();
            for source in &mut sources {
                source.sort_unstable();
            }
            let mut expected = sources.concat();
            expected.sort_unstable();
            assert!(MergedIds::new(sources.into_iter().map(Vec::into_iter).collect()).eq(expected), "seed {seed}");
        }
    }

    #[test]
    fn stored_pages_never_change() {
        let page = PackedIds::from_sorted(&[entry(1, 0x0907, 0x03_0405), entry(0x0102, 0x0908, 6)]);
        let sample = [1, 0x0907, 0x03_0405].map(u128::to_le_bytes);
        let expected = [&[1, 0, 7, 5, 4, 3][..], &[2, 1, 8, 6, 0, 0], sample.as_flattened(), &[2, 1, 3]].concat();
        assert_eq!(page.as_bytes(), expected);
    }
}

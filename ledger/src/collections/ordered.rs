//! A sorted index that stores no keys.

/// Maximum number of entries in a chunk. An insertion moves half of them on average.
const CHUNK: usize = if cfg!(test) { 4 } else { 256 };

/// Numbers of rows that are stored elsewhere, sorted by a key that the caller derives from each. An entry takes 4 to 8
/// bytes, however long its key is. A key must not change while its number is here, and no two may be equal.
#[derive(Clone, Default)]
pub(crate) struct SortedIndex {
    /// No chunk is empty.
    chunks: Vec<Vec<u32>>,
}

impl SortedIndex {
    /// The chunk and the index of the first number that is not `is_before`; after the last one if there is none.
    fn locate(&self, is_before: impl Fn(u32) -> bool) -> (usize, usize) {
        let chunk = self.chunks.partition_point(|chunk| is_before(chunk[0])).saturating_sub(1);
        (chunk, self.chunks.get(chunk).map_or(0, |numbers| numbers.partition_point(|number| is_before(*number))))
    }

    /// The number with the least key.
    pub(crate) fn first(&self) -> Option<u32> {
        self.chunks.first().map(|numbers| numbers[0])
    }

    pub(crate) fn insert<K: Ord>(&mut self, number: u32, key: impl Fn(u32) -> K) {
        let own = key(number);
        let (chunk, index) = self.locate(|other| key(other) < own);
        let Some(numbers) = self.chunks.get_mut(chunk) else { return self.chunks.push(vec![number]) };
        numbers.insert(index, number);
        if numbers.len() == CHUNK {
            let upper = numbers.split_off(CHUNK / 2);
            numbers.shrink_to_fit();
            self.chunks.insert(chunk + 1, upper);
        }
    }

    /// # Panics
    /// If the number is not here.
    pub(crate) fn remove<K: Ord>(&mut self, number: u32, key: impl Fn(u32) -> K) {
        let own = key(number);
        let (chunk, after) = self.locate(|other| key(other) <= own);
        let numbers = &mut self.chunks[chunk];
        assert_eq!(numbers.remove(after - 1), number, "only what was inserted is removed");
        if numbers.is_empty() {
            self.chunks.remove(chunk);
        } else if numbers.len() < numbers.capacity() / 4 {
            numbers.shrink_to_fit();
        }
    }

    /// The numbers whose keys are at least `first` and at most `last`, in order.
    pub(crate) fn between<K: Ord, F: Fn(u32) -> K>(
        &self,
        (first, last): (K, K),
        key: F,
    ) -> impl DoubleEndedIterator<Item = u32> + use<'_, K, F> {
        let start @ (start_chunk, start_index) = self.locate(|number| key(number) < first);
        let (end_chunk, end_index) = self.locate(|number| key(number) <= last).max(start);
        (start_chunk..self.chunks.len().min(end_chunk + 1)).flat_map(move |chunk| {
            let numbers = &self.chunks[chunk];
            let from = if chunk == start_chunk { start_index } else { 0 };
            numbers[from..if chunk == end_chunk { end_index } else { numbers.len() }].iter().copied()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use drachma_protocol::rng::Rng;

    use super::*;

    #[test]
    fn it_agrees_with_an_ordered_map_while_it_grows_and_shrinks() {
        let key = |number: u32| u64::from(number) * 37 % 101;
        let mut ordered = SortedIndex::default();
        let mut map = BTreeMap::new();
        let mut rng = Rng::new(1);
        for step in 0..4_000 {
            let number = rng.below(101) as u32;
            let grows = step % 2_000 < 500;
            if map.remove(&key(number)).is_some() {
                ordered.remove(number, key);
            } else if grows {
                map.insert(key(number), number);
                ordered.insert(number, key);
            }
            let first = rng.below(103);
            let last = rng.below(103);
            let wanted = map.iter().filter(|(key, _)| (first..=last).contains(*key)).map(|(_, number)| *number);
            assert!(ordered.between((first, last), key).eq(wanted.clone()), "step {step}");
            assert!(ordered.between((first, last), key).rev().eq(wanted.rev()), "step {step}");
        }
        assert!(ordered.chunks.is_empty());
    }
}

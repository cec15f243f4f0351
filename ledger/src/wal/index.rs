//! Locates a group's entries in the log, using eight bytes per slot.

use std::collections::VecDeque;

use drachma_protocol::ids::Slot;

#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct RecordPosition {
    pub segment: u32,
    /// Bytes from the start of the segment.
    pub offset: u32,
}

impl RecordPosition {
    fn pack(self) -> u64 {
        u64::from(self.segment) << 32 | u64::from(self.offset)
    }

    fn unpack(packed: u64) -> RecordPosition {
        RecordPosition { segment: (packed >> 32) as u32, offset: packed as u32 }
    }
}

/// Slots per chunk. Chunks never move, so growing never stalls. In unit tests they are small, so that short logs cross
/// their edges.
const CHUNK: usize = if cfg!(test) { 4 } else { 8192 };

/// Maps each slot that is still kept to its record. A record may contain the entries of several slots.
#[derive(Clone, Debug, Default)]
pub struct EntryIndex {
    /// The first slot that is kept.
    start: Slot,
    /// The first slot of the first chunk; at most `start`.
    origin: Slot,
    chunks: VecDeque<Vec<u64>>,
}

impl EntryIndex {
    /// An empty index whose next slot is `start`.
    pub fn starting_at(start: Slot) -> EntryIndex {
        EntryIndex { start, origin: start, chunks: VecDeque::new() }
    }

    /// The number of slots, including those that are no longer kept.
    pub fn len(&self) -> Slot {
        match self.chunks.back() {
            None => self.origin,
            Some(last) => self.origin.plus((self.chunks.len() - 1) * CHUNK + last.len()),
        }
    }

    /// Whether no slot is kept.
    pub fn is_empty(&self) -> bool {
        self.start == self.len()
    }

    /// The first slot that is kept.
    pub fn start(&self) -> Slot {
        self.start
    }

    /// Adds the record of the next slot.
    pub fn push(&mut self, position: RecordPosition) {
        match self.chunks.back_mut() {
            Some(last) if last.len() < CHUNK => last.push(position.pack()),
            _ => {
                // The first chunk grows on demand, so a group with a short log uses little memory.
                let mut chunk = Vec::with_capacity(if self.chunks.is_empty() { 0 } else { CHUNK });
                chunk.push(position.pack());
                self.chunks.push_back(chunk);
            }
        }
    }

    /// Removes the slots from `length` on, if there are any.
    pub fn truncate(&mut self, length: Slot) {
        let length = length.clamp(self.start, self.len()).distance_from(self.origin);
        self.chunks.truncate(length.div_ceil(CHUNK));
        if let Some(last) = self.chunks.back_mut()
            && !length.is_multiple_of(CHUNK)
        {
            last.truncate(length % CHUNK);
        }
    }

    /// Removes the slots below `start`. If there are fewer, the next slot is `start`.
    pub fn release(&mut self, start: Slot) {
        if start >= self.len() {
            *self = EntryIndex::starting_at(start.max(self.start));
            return;
        }
        self.start = self.start.max(start);
        while self.start.distance_from(self.origin) >= CHUNK {
            self.chunks.pop_front();
            self.origin = self.origin.plus(CHUNK);
        }
    }

    /// The first kept slot whose record is at or after a position; the length if there is none. Positions rise with
    /// slots.
    pub fn first_at(&self, position: RecordPosition) -> Slot {
        let chunks = self.chunks.iter().map(|chunk| chunk.partition_point(|packed| *packed < position.pack()));
        self.origin.plus(chunks.sum()).max(self.start)
    }

    /// The record of a slot, if the slot is kept.
    pub fn get(&self, slot: Slot) -> Option<RecordPosition> {
        if slot < self.start {
            return None;
        }
        let slot = slot.distance_from(self.origin);
        self.chunks.get(slot / CHUNK)?.get(slot % CHUNK).copied().map(RecordPosition::unpack)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_found_at_and_around_the_edges_of_chunks() {
        let at = |n: usize| RecordPosition { segment: n as u32 / 100, offset: 4096 + n as u32 };
        for length in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK] {
            let mut index = EntryIndex::default();
            for n in 0..2 * CHUNK + 5 {
                index.push(at(n));
            }
            index.truncate(Slot(length as u64));
            assert_eq!(index.len(), Slot(length as u64));
            assert_eq!(index.is_empty(), length == 0);
            for n in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK, 2 * CHUNK + 4] {
                assert_eq!(index.get(Slot(n as u64)), (n < length).then(|| at(n)), "slot {n} of {length}");
            }
            index.push(at(7));
            assert_eq!(index.get(Slot(length as u64)), Some(at(7)), "the slot after {length}");
        }
    }

    #[test]
    fn truncating_beyond_the_end_removes_nothing() {
        for kept in 0..=2 * CHUNK {
            let mut index = EntryIndex::starting_at(Slot(3));
            for n in 0..kept {
                index.push(RecordPosition { segment: 1, offset: n as u32 });
            }
            for length in kept..4 * CHUNK {
                index.truncate(Slot(3).plus(length));
                assert_eq!(index.len(), Slot(3).plus(kept), "to {length}");
            }
        }
    }

    #[test]
    fn a_slot_beyond_all_memory_is_not_found() {
        let mut index = EntryIndex::default();
        index.push(RecordPosition { segment: 1, offset: 4096 });
        assert_eq!(index.get(Slot(u64::MAX)), None);
    }

    #[test]
    fn slots_are_released_at_and_around_the_edges_of_chunks() {
        let at = |n: usize| RecordPosition { segment: 1, offset: n as u32 };
        for start in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK, 2 * CHUNK + 5, 3 * CHUNK] {
            let mut index = EntryIndex::default();
            for n in 0..2 * CHUNK + 5 {
                index.push(at(n));
            }
            index.release(Slot(start as u64));
            index.release(Slot(0));
            let length = start.max(2 * CHUNK + 5);
            assert_eq!((index.start(), index.len()), (Slot(start as u64), Slot(length as u64)));
            assert_eq!(index.is_empty(), start >= 2 * CHUNK + 5);
            index.push(at(length));
            for n in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK + 4, length, length + 1] {
                let kept = n >= start && n <= length;
                assert_eq!(index.get(Slot(n as u64)), kept.then(|| at(n)), "slot {n} from {start}");
            }
            index.truncate(Slot(0));
            assert_eq!((index.start(), index.len()), (Slot(start as u64), Slot(start as u64)));
        }
    }
}

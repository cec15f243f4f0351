//! A queue of numbered rows, with copy-on-write snapshots.

use std::collections::VecDeque;
use std::ops::Range;

use super::chunk::Chunk;

/// A segment is full when it has this many rows, or this many bytes.
const SEGMENT_ROWS: usize = 64;
const SEGMENT_BYTES: usize = 16 * 1024;

/// Rows in the order of their arrival, of which the oldest leave first. A row's memory is freed with its segment.
#[derive(Clone)]
pub(crate) struct Fifo<T> {
    /// Each with the number of its first row.
    segments: VecDeque<(u64, Chunk<T>)>,
    numbers: Range<u64>,
    /// The size of the rows in the last segment.
    last_bytes: usize,
}

impl<T> Default for Fifo<T> {
    fn default() -> Fifo<T> {
        Fifo::starting_at(0)
    }
}

impl<T> Fifo<T> {
    /// An empty queue whose first row gets this number.
    pub(crate) fn starting_at(number: u64) -> Fifo<T> {
        Fifo { segments: VecDeque::new(), numbers: number..number, last_bytes: 0 }
    }

    pub(crate) fn numbers(&self) -> Range<u64> {
        self.numbers.clone()
    }

    pub(crate) fn len(&self) -> usize {
        (self.numbers.end - self.numbers.start) as usize
    }
}

impl<T: Clone> Fifo<T> {
    /// The row with this number, unless it has left.
    pub(crate) fn get(&self, number: u64) -> Option<&T> {
        self.numbers.contains(&number).then(|| {
            let (first, rows) = &self.segments[self.segments.partition_point(|(first, _)| *first <= number) - 1];
            &rows.rows()[(number - first) as usize]
        })
    }

    /// A mutable reference to the item with this number.
    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut T> {
        if !self.numbers.contains(&number) {
            return None;
        }
        let segment = self.segments.partition_point(|(first, _)| *first <= number) - 1;
        let (first, rows) = &mut self.segments[segment];
        rows.make_mut().get_mut((number - *first) as usize)
    }

    pub(crate) fn front(&self) -> Option<&T> {
        let (first, rows) = self.segments.front()?;
        rows.rows().get((self.numbers.start - first) as usize)
    }

    /// Appends a row of about this size; returns its number.
    pub(crate) fn push(&mut self, row: T, bytes: usize) -> u64 {
        let number = self.numbers.end;
        let is_full = |(_, last): &(u64, Chunk<T>)| last.rows().len() >= SEGMENT_ROWS;
        if self.segments.back().is_none_or(is_full) || self.last_bytes >= SEGMENT_BYTES {
            self.segments.push_back((number, Chunk::with_capacity(1)));
            self.last_bytes = 0;
        }
        self.segments.back_mut().expect("there is a segment").1.make_mut().push(row);
        self.last_bytes += bytes;
        self.numbers.end = number + 1;
        number
    }

    /// Removes the oldest row.
    ///
    /// # Panics
    /// If there is none.
    pub(crate) fn drop_front(&mut self) {
        let (first, rows) = self.segments.front().expect("only a row that is there can leave");
        self.numbers.start += 1;
        if self.numbers.start == first + rows.rows().len() as u64 {
            self.segments.pop_front();
        }
    }

    /// A copy of the current rows, which shares their segments.
    pub(crate) fn freeze(&mut self) -> Fifo<T> {
        let segments = self.segments.iter_mut().map(|(first, rows)| (*first, Chunk::Shared(rows.share()))).collect();
        Fifo { segments, numbers: self.numbers(), last_bytes: self.last_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(fifo: &Fifo<u64>) -> Vec<u64> {
        (0..2000).filter_map(|number| fifo.get(number).copied()).collect()
    }

    #[test]
    fn rows_keep_their_numbers_and_a_frozen_copy_does_not_change() {
        let mut fifo = Fifo::starting_at(7);
        let mut copies = Vec::new();
        for number in 7..1000 {
            assert_eq!(fifo.push(number, if number % 90 == 0 { SEGMENT_BYTES } else { 1 }), number);
            // It is empty at times, and has several segments at others.
            for _ in 0..if number % 300 == 0 { fifo.len() } else { number as usize % 2 } {
                fifo.drop_front();
            }
            assert_eq!(fifo.front().copied(), fifo.numbers().next());
            if number % 70 == 0 {
                copies.push((fifo.freeze(), fifo.numbers()));
            }
        }
        assert!(copies.iter().all(|(copy, numbers)| rows(copy) == numbers.clone().collect::<Vec<_>>()));
        assert_eq!(rows(&fifo), fifo.numbers().collect::<Vec<_>>());
    }
}

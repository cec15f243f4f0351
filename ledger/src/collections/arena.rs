//! Rows in chunks: growing never moves a row, and a frozen copy shares the chunks.
//!
//! Freezing costs a few instructions per chunk. Afterwards each chunk is copied once, before its first change.

use std::sync::Arc;

use super::chunk::Chunk;

/// A list that grows and shrinks at its end, and whose rows can be changed in place. Allocates, shares and copies
/// `CHUNK` rows at a time.
#[derive(Clone)]
pub(crate) struct Arena<T, const CHUNK: usize> {
    chunks: Vec<Chunk<T>>,
    len: usize,
}

impl<T: Clone, const CHUNK: usize> Arena<T, CHUNK> {
    pub(crate) fn new() -> Arena<T, CHUNK> {
        const { assert!(CHUNK.is_power_of_two()) };
        Arena { chunks: Vec::new(), len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn push(&mut self, row: T) -> usize {
        if self.len.is_multiple_of(CHUNK) {
            self.chunks.push(Chunk::with_capacity(CHUNK));
        }
        let chunk = self.chunks[self.len / CHUNK].make_mut();
        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact(CHUNK - chunk.len()); // A copy of a shared chunk has no spare capacity.
        }
        chunk.push(row);
        self.len += 1;
        self.len - 1
    }

    /// Removes the last row, which must exist.
    pub(crate) fn pop(&mut self) {
        self.len -= 1;
        if self.len.is_multiple_of(CHUNK) {
            drop(self.chunks.pop())
        } else {
            drop(self.chunks[self.len / CHUNK].make_mut().pop())
        }
    }

    /// The row at `position`, which must exist.
    pub(crate) fn at(&self, position: usize) -> &T {
        &self.chunks[position / CHUNK].rows()[position % CHUNK]
    }

    /// The row at `position`, which must exist, for changing it.
    pub(crate) fn at_mut(&mut self, position: usize) -> &mut T {
        &mut self.chunks[position / CHUNK].make_mut()[position % CHUNK]
    }

    /// Frees the full chunk with this number, and uses `rows` in its place until one of them changes.
    pub(crate) fn replace_chunk(&mut self, chunk: usize, rows: &Arc<Vec<T>>) {
        assert!(self.chunks[chunk].rows().len() == CHUNK && rows.len() == CHUNK, "only full chunks are replaced");
        self.chunks[chunk] = Chunk::Shared(Arc::clone(rows));
    }

    /// Whether a frozen copy may use the row at `position`, which must exist.
    pub(crate) fn is_shared(&self, position: usize) -> bool {
        matches!(self.chunks[position / CHUNK], Chunk::Shared(_))
    }

    /// Iterates over the rows, starting at `position`.
    pub(crate) fn from(&self, position: usize) -> impl Iterator<Item = &T> {
        (position..self.len).map(|position| self.at(position))
    }

    /// A copy of the current rows, which shares their chunks.
    pub(crate) fn freeze(&mut self) -> FrozenArena<T, CHUNK> {
        FrozenArena { chunks: self.chunks.iter_mut().map(Chunk::share).collect(), len: self.len }
    }
}

/// The rows of an arena as of one moment.
#[derive(Clone)]
pub(crate) struct FrozenArena<T, const CHUNK: usize> {
    chunks: Vec<Arc<Vec<T>>>,
    len: usize,
}

impl<T, const CHUNK: usize> Default for FrozenArena<T, CHUNK> {
    fn default() -> FrozenArena<T, CHUNK> {
        FrozenArena { chunks: Vec::new(), len: 0 }
    }
}

impl<T, const CHUNK: usize> FrozenArena<T, CHUNK> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The row at `position`, which must exist.
    pub(crate) fn at(&self, position: usize) -> &T {
        &self.chunks[position / CHUNK][position % CHUNK]
    }

    /// The first position from `position` on whose chunk this copy does not share with an `older` one of the same
    /// arena. Compares at most `chunks` pointers.
    pub(crate) fn skip_shared(&self, older: &FrozenArena<T, CHUNK>, position: usize, chunks: usize) -> usize {
        let first = position / CHUNK;
        let pairs = self.chunks.iter().zip(&older.chunks).skip(first).take(chunks);
        let shared = pairs.take_while(|(new, old)| Arc::ptr_eq(new, old)).count();
        ((first + shared) * CHUNK).clamp(position, self.len)
    }

    pub(crate) fn into_chunks(self) -> impl Iterator<Item = Arc<Vec<T>>> {
        self.chunks.into_iter()
    }

    /// Removes and returns the last chunk, with the position of its first row.
    pub(crate) fn pop(&mut self) -> Option<(usize, Arc<Vec<T>>)> {
        let rows = self.chunks.pop()?;
        self.len -= rows.len();
        Some((self.len, rows))
    }
}

#[cfg(test)]
mod tests {
    use super::Arena;

    #[test]
    fn rows_keep_their_positions_over_chunks() {
        let mut arena: Arena<usize, 4> = Arena::new();
        for row in 0..11 {
            assert_eq!(arena.push(row), row);
        }
        *arena.at_mut(7) = 70;
        assert_eq!(arena.from(6).copied().collect::<Vec<_>>(), [6, 70, 8, 9, 10]);
        assert_eq!((arena.len(), *arena.at(10)), (11, 10));
        assert_eq!(arena.from(20).count(), 0);
    }

    #[test]
    fn a_frozen_copy_stays_as_it_was() {
        let mut arena: Arena<usize, 4> = Arena::new();
        for row in 0..6 {
            assert_eq!(arena.push(row), row);
        }
        let first = arena.freeze();
        *arena.at_mut(1) = 10;
        arena.push(6);
        let second = arena.freeze();
        *arena.at_mut(1) = 100;
        drop(arena.freeze());
        *arena.at_mut(5) = 50; // The frozen copy is gone, so nothing is copied.
        for row in 7..10 {
            assert_eq!(arena.push(row), row);
        }
        let rows =
            |frozen: &super::FrozenArena<usize, 4>| (0..frozen.len()).map(|row| *frozen.at(row)).collect::<Vec<_>>();
        assert_eq!(rows(&first), [0, 1, 2, 3, 4, 5]);
        assert_eq!(rows(&second), [0, 10, 2, 3, 4, 5, 6]);
        assert_eq!(arena.from(0).copied().collect::<Vec<_>>(), [0, 100, 2, 3, 4, 50, 6, 7, 8, 9]);
    }
}

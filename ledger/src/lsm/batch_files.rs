//! The files of a log's batches. An old log has tens of thousands, so neither a copy of the list for a background task
//! nor its total size may visit each of them.

use std::ops::{Index, Range};
use std::sync::Arc;

use super::file::PagedFile;

/// Files in a part, which copies of the list share until it changes.
const FILES_PER_PART: usize = 256;

/// Consecutive files, each with its number.
type Part<T> = Arc<Vec<(u64, Arc<T>)>>;

/// One file for each batch.
pub(super) struct BatchFiles<T> {
    parts: Vec<Part<T>>,
    len: usize,
    bytes: u64,
}

impl<T: AsRef<PagedFile>> BatchFiles<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The size of all files, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn get(&self, batch: usize) -> Option<&Arc<T>> {
        (batch < self.len).then(|| &self[batch])
    }

    /// The files of some batches, which must exist.
    pub(super) fn range(&self, batches: Range<usize>) -> impl Iterator<Item = &Arc<T>> {
        batches.map(move |batch| &self[batch])
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<T>> {
        self.range(0..self.len)
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.parts.iter().flat_map(|part| part.iter().map(|(number, _)| *number))
    }

    pub(super) fn push(&mut self, file: Arc<T>) {
        if self.len.is_multiple_of(FILES_PER_PART) {
            self.parts.push(Arc::default());
        }
        let pages = T::as_ref(&file);
        self.bytes += pages.bytes();
        Arc::make_mut(&mut self.parts[self.len / FILES_PER_PART]).push((pages.file().number(), file));
        self.len += 1;
    }

    pub(super) fn replace(&mut self, batch: usize, file: Arc<T>) {
        let pages = T::as_ref(&file);
        self.bytes = self.bytes + pages.bytes() - T::as_ref(&self[batch]).bytes();
        Arc::make_mut(&mut self.parts[batch / FILES_PER_PART])[batch % FILES_PER_PART] = (pages.file().number(), file);
    }
}

impl<T> Index<usize> for BatchFiles<T> {
    type Output = Arc<T>;

    fn index(&self, batch: usize) -> &Arc<T> {
        &self.parts[batch / FILES_PER_PART][batch % FILES_PER_PART].1
    }
}

impl<T> Default for BatchFiles<T> {
    fn default() -> BatchFiles<T> {
        BatchFiles { parts: Vec::new(), len: 0, bytes: 0 }
    }
}

impl<T> Clone for BatchFiles<T> {
    fn clone(&self) -> BatchFiles<T> {
        BatchFiles { parts: self.parts.clone(), ..*self }
    }
}

#[cfg(test)]
mod tests {
    use super::super::file::{MemoryDevice, PageWriter};
    use super::*;

    #[test]
    fn a_copy_keeps_its_files_and_shares_the_parts_that_have_not_changed() {
        let mut device = MemoryDevice::default();
        let mut file = |footer: u64| Arc::new(PageWriter::new(&mut device, false).unwrap().finish(&footer).unwrap());
        let mut list = BatchFiles::default();
        for _ in 0..600 {
            list.push(file(0));
        }
        let copy = list.clone();
        list.replace(300, file(u64::MAX));
        list.push(file(0));
        assert!(copy.numbers().eq(1..=600) && copy.get(600).is_none());
        assert!(list.numbers().eq(list.iter().map(|pages| pages.file().number())));
        assert_eq!(list.bytes(), list.iter().map(|pages| pages.bytes()).sum::<u64>());
        assert_eq!((list[300].file().number(), Arc::strong_count(&list[0])), (601, 1));
    }
}

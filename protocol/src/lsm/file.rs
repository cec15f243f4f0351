//! Paged files, written once sequentially and read one page at a time.
//!
//! Each page has a checksum, seeded with the page's and the file's number. A damaged or misplaced page ends the
//! process, like any other disk error. The last page, the *index*, contains the end of each other page and the data for
//! finding their contents; the eight bytes after it say where it begins. So a file can be reopened given only its
//! number. In every version of the format, the index begins with its checksum and that version, in two bytes.
//!
//! A *packed* file has its pages compressed with LZ4. All files are packed except those of new postings, because every
//! raw transfer would pay for that.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::wire::codec::{Decode, Encode, Reader, encode_array_len, from_slice};

/// Storage for the rows that a ledger does not keep in memory.
pub trait RowDevice {
    /// The reason for a failure. Failures are final: the caller stops.
    type Error;
    /// A file, deleted when it is dropped.
    type File: RowFile + 'static;

    /// Creates an empty file.
    ///
    /// # Errors
    /// If there is no space.
    fn create(&mut self) -> Result<Self::File, Self::Error>;

    /// Appends to a file. The bytes can be read at once, and are durable once the file is [linked](RowFile::link).
    ///
    /// # Errors
    /// If there is no space.
    fn append(&mut self, file: &mut Self::File, bytes: &[u8]) -> Result<(), Self::Error>;

    /// Completes a file: nothing more will be written to it.
    ///
    /// # Errors
    /// If written data is lost.
    fn finish(&mut self, _file: &mut Self::File) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// A file that can be read.
pub trait RowFile: Send + Sync {
    /// Fills `into` with the bytes from `offset` on. Leaves the part beyond the end of the file unchanged. A read error
    /// ends the process.
    fn read(&self, offset: u64, into: &mut [u8]);

    /// As [`read`](Self::read) if the bytes are in the page cache; otherwise returns `false` at once.
    fn read_at_once(&self, _offset: u64, _into: &mut [u8]) -> bool {
        false
    }

    /// The size in bytes.
    fn size(&self) -> u64;

    /// A number that is almost certainly unique, even when disk space is reused.
    fn number(&self) -> u64;

    /// Makes the file durable and gives it an additional, permanent name. Returns how many bytes had to be written to
    /// disk for this.
    ///
    /// # Errors
    /// If the file may not be durable; in memory it never is.
    fn link(&self, _name: &Path) -> std::io::Result<u64> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    /// Reports a damaged page: ends the process, and prevents the file from ever being opened again.
    fn refuse(&self, page: usize) -> ! {
        panic!("history file {:016x}: page {page} is damaged", self.number());
    }
}

/// A device in memory. Counts its files to number them.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryDevice(u64);

/// A file in memory.
#[derive(Clone, Debug)]
pub struct MemoryFile {
    /// The file's number.
    pub number: u64,
    /// The content.
    pub bytes: Vec<u8>,
}

impl RowDevice for MemoryDevice {
    type Error = Infallible;
    type File = MemoryFile;

    fn create(&mut self) -> Result<MemoryFile, Infallible> {
        self.0 += 1;
        Ok(MemoryFile { number: self.0, bytes: Vec::new() })
    }

    fn append(&mut self, file: &mut MemoryFile, bytes: &[u8]) -> Result<(), Infallible> {
        file.bytes.extend_from_slice(bytes);
        Ok(())
    }
}

impl RowFile for MemoryFile {
    fn read(&self, offset: u64, into: &mut [u8]) {
        let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(self.bytes.len());
        let count = into.len().min(self.bytes.len() - offset);
        into[..count].copy_from_slice(&self.bytes[offset..offset + count]);
    }

    fn size(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn number(&self) -> u64 {
        self.number
    }
}

/// The version of this format, including that of the rows.
const VERSION: u16 = 1;
/// Bytes collected before a write.
const WRITE: usize = 256 * 1024;
/// The size of a checksum in bytes.
const HEAD: usize = 8;
/// The page number of the index, for its checksum.
const INDEX: usize = usize::MAX;

thread_local! {
    static READS: Cell<usize> = const { Cell::new(0) };
}

/// Pages that this thread has read from files so far. Callers with little time stop after a few.
pub(crate) fn reads() -> usize {
    READS.get()
}

/// A page's content, shared: a buffer, and where the content begins in it.
#[derive(Clone)]
pub(super) struct Page(Arc<Vec<u8>>, usize);

impl std::ops::Deref for Page {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0[self.1..]
    }
}

/// The pages of a file.
pub(super) struct Pages {
    ends: Box<[u64]>,
    file: Arc<dyn RowFile>,
    bytes: u64,
    is_packed: bool,
    at_hand: Mutex<PageCache>,
}

/// The pages of a file that are in memory.
#[derive(Default)]
struct PageCache {
    // The last page read, because reads of neighbouring rows tend to follow.
    last: Option<(usize, Page)>,
    // Pages prefetched for later reads.
    ahead: BTreeMap<usize, Page>,
}

impl PageCache {
    fn get(&self, number: usize) -> Option<&Page> {
        let last = self.last.as_ref().filter(|(of, _)| *of == number).map(|(_, page)| page);
        last.or_else(|| self.ahead.get(&number))
    }
}

impl Pages {
    /// Opens a file written earlier, and returns the data from its index; `None` if either is damaged, or of another
    /// version.
    pub(super) fn open<T: Decode>(file: Arc<dyn RowFile>) -> Option<(Pages, T)> {
        let (size, (_, content)) = (file.size(), read_index(&*file).filter(|(version, _)| *version == VERSION)?);
        let (ends, is_packed, leads): (Vec<u64>, bool, T) = from_slice(&content).ok()?;
        Some((Pages { ends: ends.into(), file, bytes: size, is_packed, at_hand: Mutex::default() }, leads))
    }

    pub(super) fn file(&self) -> &Arc<dyn RowFile> {
        &self.file
    }

    /// The size of the file.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn is_packed(&self) -> bool {
        self.is_packed
    }

    /// The cached pages. Never locked during a disk read, because a snapshot's thread can wait and other threads
    /// cannot.
    fn at_hand(&self) -> MutexGuard<'_, PageCache> {
        self.at_hand.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads a page, which must exist. Ends the process if it is damaged.
    pub(super) fn page(&self, number: usize) -> Page {
        if let Some(page) = self.at_hand().get(number) {
            return page.clone();
        }
        READS.set(READS.get().wrapping_add(1));
        let page = self.read_or_end(number);
        self.at_hand().last = Some((number, page.clone()));
        page
    }

    /// Whether a page can be read without the disk. Takes it from the page cache if it is there.
    pub(super) fn comes_at_once(&self, number: usize) -> bool {
        if self.at_hand().get(number).is_some() {
            return true;
        }
        let page = self.read_with(number, |offset, into| self.file.read_at_once(offset, into));
        let Some(page) = page else { return false };
        READS.set(READS.get().wrapping_add(1));
        self.at_hand().last = Some((number, page));
        true
    }

    /// Reads a page and keeps it until [`forget`](Self::forget) is called.
    pub(super) fn read_ahead(&self, number: usize) {
        let page = self.read_or_end(number);
        self.at_hand().ahead.insert(number, page);
    }

    /// Releases a page kept by [`read_ahead`](Self::read_ahead).
    pub(super) fn forget(&self, number: usize) {
        self.at_hand().ahead.remove(&number);
    }

    /// Reads a page without the cache, for a thread that goes through the file. Ends the process if it is damaged.
    pub(super) fn read_or_end(&self, number: usize) -> Page {
        // Retry once, because a disk error may be transient.
        self.read(number).or_else(|| self.read(number)).unwrap_or_else(|| self.file.refuse(number))
    }

    /// Reads a page from the disk; returns `None` if it is damaged.
    pub(super) fn read(&self, number: usize) -> Option<Page> {
        self.read_with(number, |offset, into| {
            self.file.read(offset, into);
            true
        })
    }

    fn read_with(&self, number: usize, read: impl FnOnce(u64, &mut [u8]) -> bool) -> Option<Page> {
        let start = number.checked_sub(1).map_or(0, |before| self.ends[before]);
        let mut bytes = vec![0; (self.ends[number] - start) as usize];
        if !read(start, &mut bytes) {
            return None;
        }
        let (head, content) = bytes.split_at(HEAD);
        if head != checksum(&*self.file, number, content) {
            return None;
        }
        match self.is_packed {
            true => Some(Page(Arc::new(lz4_flex::block::decompress_size_prepended(content).ok()?), 0)),
            false => Some(Page(Arc::new(bytes), HEAD)),
        }
    }
}

/// The version of a file, and the rest of its index; `None` if that is damaged.
fn read_index(file: &dyn RowFile) -> Option<(u16, Vec<u8>)> {
    let end = file.size().checked_sub(size_of::<u64>() as u64)?;
    let mut start = [0; size_of::<u64>()];
    file.read(end, &mut start);
    let start = u64::from_be_bytes(start);
    let mut bytes = vec![0; usize::try_from(end.checked_sub(start)?).ok()?];
    file.read(start, &mut bytes);
    let (head, content) = bytes.split_at_checked(HEAD)?;
    let version = u16::from_be_bytes(*content.first_chunk()?);
    (head == checksum(file, INDEX, content)).then(|| (version, content[size_of::<u16>()..].to_vec()))
}

/// The version of a file that is intact, but that this build cannot read. Such a file must not be taken for damaged, and replaced.
pub(crate) fn other_version(file: &dyn RowFile) -> Option<u16> {
    read_index(file).map(|(version, _)| version).filter(|version| *version != VERSION)
}

fn checksum(file: &dyn RowFile, page: usize, content: &[u8]) -> [u8; HEAD] {
    xxh3_64_with_seed(content, file.number().wrapping_add(page as u64)).to_be_bytes()
}

/// Writes a file of pages.
pub(super) struct PageWriter<'a, D: RowDevice> {
    device: &'a mut D,
    file: D::File,
    ends: Vec<u64>,
    written: u64,
    buffer: Vec<u8>,
    is_packed: bool,
}

impl<'a, D: RowDevice> PageWriter<'a, D> {
    /// Creates the file.
    pub(super) fn new(device: &'a mut D, is_packed: bool) -> Result<PageWriter<'a, D>, D::Error> {
        let file = device.create()?;
        Ok(PageWriter { device, file, ends: Vec::new(), written: 0, buffer: Vec::new(), is_packed })
    }

    /// Appends a page.
    pub(super) fn push(&mut self, content: &[u8]) -> Result<(), D::Error> {
        let packed = self.is_packed.then(|| lz4_flex::block::compress_prepend_size(content));
        let content = packed.as_deref().unwrap_or(content);
        self.buffer.extend_from_slice(&checksum(&self.file, self.ends.len(), content));
        self.buffer.extend_from_slice(content);
        self.ends.push(self.written + self.buffer.len() as u64);
        if self.buffer.len() >= WRITE { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), D::Error> {
        self.device.append(&mut self.file, &self.buffer)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Completes the file. The index also stores `leads`, the data for finding the pages' contents.
    pub(super) fn finish(mut self, leads: &impl Encode) -> Result<Pages, D::Error> {
        let start = self.written + self.buffer.len() as u64;
        let mut index = VERSION.to_be_bytes().to_vec();
        encode_array_len(&mut index, 3);
        self.ends.encode(&mut index);
        self.is_packed.encode(&mut index);
        leads.encode(&mut index);
        self.buffer.extend_from_slice(&checksum(&self.file, INDEX, &index));
        self.buffer.extend_from_slice(&index);
        self.buffer.extend_from_slice(&start.to_be_bytes());
        self.flush()?;
        self.device.finish(&mut self.file)?;
        let PageWriter { file, ends, written: bytes, is_packed, .. } = self;
        Ok(Pages { ends: ends.into(), file: Arc::new(file), bytes, is_packed, at_hand: Mutex::default() })
    }
}

/// Whether `bytes` are this page of the file with this number, including its checksum.
pub(crate) fn is_intact(number: u64, page: usize, bytes: &[u8]) -> bool {
    let file = MemoryFile { number, bytes: Vec::new() };
    bytes.split_at_checked(HEAD).is_some_and(|(head, content)| head == checksum(&file, page, content))
}

/// Whether an index may begin with these bytes.
pub(crate) fn may_be_index(bytes: &[u8]) -> bool {
    let rest = bytes.get(HEAD..).and_then(|rest| rest.strip_prefix(&VERSION.to_be_bytes()));
    rest.is_some_and(|rest| Reader::new(rest).array_of(3).is_ok())
}

/// The ends of a file's pages, from its `index`, which begins at `start`; `None` if that is damaged.
pub(crate) fn page_ends(number: u64, start: u64, index: &[u8]) -> Option<Vec<u64>> {
    let is_valid = is_intact(number, INDEX, index) && may_be_index(index);
    let mut reader = Reader::new(index.get(HEAD + size_of::<u16>()..).filter(|_| is_valid)?);
    let ends = reader.array_len().and_then(|_| Vec::<u64>::decode(&mut reader)).ok()?;
    (ends.is_sorted() && ends.last().copied().unwrap_or_default() == start).then_some(ends)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(pages: &[&[u8]], is_packed: bool) -> Pages {
        let mut device = MemoryDevice::default();
        let mut writer = PageWriter::new(&mut device, is_packed).unwrap();
        pages.iter().for_each(|page| writer.push(page).unwrap());
        writer.finish(&7u64).unwrap()
    }

    #[test]
    fn pages_are_read_as_they_were_written_and_after_the_file_was_opened_again() {
        let large = vec![7; WRITE + 1];
        for is_packed in [false, true] {
            let pages = written(&[b"one", &large, b"", b"four"], is_packed);
            let (again, leads) = Pages::open::<u64>(pages.file().clone()).unwrap();
            assert_eq!((leads, again.bytes(), pages.bytes() < WRITE as u64), (7, pages.bytes(), is_packed));
            for (number, content) in [(3, &b"four"[..]), (0, b"one"), (1, &large), (1, &large), (2, b"")] {
                assert_eq!(&*pages.page(number), content, "page {number}");
                assert_eq!(&*again.page(number), content, "page {number}");
            }
        }
    }

    #[test]
    fn what_is_damaged_or_another_file_s_is_never_read() {
        let pages = written(&[b"one", b"two"], false);
        let mut bytes = vec![0; pages.file().size() as usize];
        pages.file().read(0, &mut bytes);
        let number = pages.file().number();
        let open = |bytes: &[u8], number| Pages::open::<u64>(Arc::new(MemoryFile { number, bytes: bytes.to_vec() }));
        assert!(open(&bytes, number).is_some() && open(&bytes, number + 1).is_none());
        for at in 0..bytes.len() {
            assert!(open(&bytes[..at], number).is_none(), "cut at {at}");
            bytes[at] ^= 1;
            let read = open(&bytes, number).map(|(pages, _)| [0, 1].map(|page| pages.read(page).is_some()));
            // Eleven bytes per page, then the index.
            assert_eq!(read, [Some([false, true]), Some([true, false])].get(at / 11).copied().flatten(), "byte {at}");
            bytes[at] ^= 1;
        }
        let mut rotten = pages;
        rotten.file = Arc::new(MemoryFile { number, bytes: vec![0; bytes.len()] });
        let read = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| rotten.page(0).to_vec()));
        assert!(read.is_err(), "the process ends");
    }
}

//! Paged files, written once sequentially and read one page at a time.
//!
//! Each page has a checksum, seeded with the page's and the file's number. A damaged, misplaced or unreadable page is a
//! *hole*: the file remembers it, and the reader's result is discarded ([`catch_holes`]).
//!
//! The last page, the *index*, contains the end offset of every other page, and a footer for finding their contents.
//! The eight bytes after it say where it begins, so a file can be reopened given only its number. In every version of
//! the format, the index begins with its checksum and the version, in two bytes.
//!
//! Files are *compressed*, which means that their pages are [packed](mod@super::pack), except for those of new raw
//! transfers, where that would be a large part of their cost.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::{Decode, Encode, Reader, encode_array_len, from_stored};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::copy::CopyStore;
use super::effort;
use super::pack::{Packing, pack, unpack};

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

    /// Whether loading a snapshot should flush its rows. Otherwise they stay in memory until the replica runs.
    fn has_space(&self) -> bool {
        true
    }

    /// The files that the group's replica copies from a peer. Without such a store, it fetches their rows.
    fn copies(&mut self) -> Option<&mut dyn CopyStore> {
        None
    }
}

/// A file that can be read.
pub trait RowFile: Send + Sync {
    /// Fills `into` with the bytes from `offset` on. Leaves the part that it cannot read unchanged, so that the
    /// checksum fails.
    fn read(&self, offset: u64, into: &mut [u8]);

    /// As [`read`](Self::read) if the bytes are in the page cache; otherwise returns `false` at once.
    fn read_at_once(&self, _offset: u64, _into: &mut [u8]) -> bool {
        false
    }

    /// The size in bytes; 0 if the file is missing.
    fn size(&self) -> u64;

    /// A number that is almost certainly unique, even when disk space is reused.
    fn number(&self) -> u64;

    /// Makes the file durable and gives it an additional, permanent name. Returns how many bytes had to be written to
    /// disk for this. A missing file stays missing without an error, so that it does not prevent snapshots.
    ///
    /// # Errors
    /// If the file may not be durable; in memory it never is.
    fn link(&self, _name: &Path) -> std::io::Result<u64> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    /// Replaces the content under all names of the file. Only a planted bug does that.
    #[doc(hidden)]
    fn overwrite(&self, _bytes: &[u8]) {}
}

/// Stands in for a file that a snapshot names, and that is gone.
struct MissingFile(u64);

impl RowFile for MissingFile {
    fn read(&self, _offset: u64, _into: &mut [u8]) {}

    fn size(&self) -> u64 {
        0
    }

    fn number(&self) -> u64 {
        self.0
    }

    fn link(&self, _name: &Path) -> std::io::Result<u64> {
        Ok(0)
    }
}

/// A device in memory. Counts its files to number them.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryDevice(u64);

impl MemoryDevice {
    /// A device whose first file has the number after this one.
    pub fn after(number: u64) -> MemoryDevice {
        MemoryDevice(number)
    }
}

#[derive(Clone, Debug)]
pub struct MemoryFile {
    pub number: u64,
    pub bytes: Vec<u8>,
}

impl RowDevice for MemoryDevice {
    type Error = Infallible;
    type File = MemoryFile;

    fn create(&mut self) -> Result<MemoryFile, Infallible> {
        self.0 = self.0.wrapping_add(1);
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

/// The version of this format, including that of the rows and the hashes in the indexes.
const VERSION: u16 = 4;
const WRITE_BUFFER_BYTES: usize = 256 * 1024;
const CHECKSUM_BYTES: usize = 8;
/// The size of the checksum and the version with which an index begins.
const INDEX_HEAD: usize = CHECKSUM_BYTES + size_of::<u16>();
/// The page number of the index, for its checksum.
const INDEX_PAGE: usize = usize::MAX;
/// The files whose last page a thread keeps in memory: about 2 MiB, and at most 16 MiB.
const CACHED_FILES: usize = 256;

thread_local! {
    static READS: Cell<usize> = const { Cell::new(0) };
    /// Within [`catch_holes`]: whether a read has met a hole.
    static HAS_FAILED: Cell<Option<bool>> = const { Cell::new(None) };
    /// The caches in which this thread has left a page, the oldest first.
    static CACHES: RefCell<VecDeque<Weak<Mutex<PageCache>>>> = const { RefCell::new(VecDeque::new()) };
}

/// Counts the files that were found damaged, so that a log need not look at all of its files in each turn. It only
/// triggers that search, so it does no harm that all logs of a process share it.
static DAMAGED_FILE_COUNT: AtomicU64 = AtomicU64::new(0);

pub(super) fn damaged_file_count() -> u64 {
    DAMAGED_FILE_COUNT.load(Ordering::Acquire)
}

/// A read has met a hole.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("a page of the history is damaged or missing")]
pub struct Unreadable;

/// Runs code that reads the history, and discards its result if it has met a hole. To that code a hole looks like
/// absent rows, so it must change nothing that is used afterwards. Outside this function a hole panics, because a
/// lookup that took it for absent rows could post a transfer twice.
///
/// # Errors
/// If a page could not be read. Its file is then marked as damaged.
pub fn catch_holes<T>(read: impl FnOnce() -> T) -> Result<T, Unreadable> {
    struct Outer(Option<bool>);
    impl Drop for Outer {
        fn drop(&mut self) {
            HAS_FAILED.set(self.0);
        }
    }
    let _outer = Outer(HAS_FAILED.replace(Some(false)));
    let result = read();
    if HAS_FAILED.get() == Some(true) { Err(Unreadable) } else { Ok(result) }
}

/// Pages that this thread has read from files so far. Callers with little time stop after a few.
pub(crate) fn reads() -> usize {
    READS.get()
}

/// A page's content. Clones share it.
#[derive(Clone)]
pub(super) struct Page {
    buffer: Arc<Vec<u8>>,
    /// The content begins after the checksum, unless it was unpacked into a buffer of its own.
    start: usize,
}

impl std::ops::Deref for Page {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.buffer[self.start..]
    }
}

pub(crate) struct PagedFile {
    /// Empty if the file or its index cannot be read.
    ends: Box<[u64]>,
    file: Arc<dyn RowFile>,
    bytes: u64,
    is_compressed: bool,
    /// Whether a repair has written the file.
    is_repair: bool,
    /// Whether the file must be replaced.
    is_damaged: AtomicBool,
    cache: Arc<Mutex<PageCache>>,
}

impl AsRef<PagedFile> for PagedFile {
    fn as_ref(&self) -> &PagedFile {
        self
    }
}

/// The pages of a file that are in memory, and those that cannot be read.
#[derive(Default)]
struct PageCache {
    // The last page read, because reads of neighbouring rows tend to follow.
    last: Option<(usize, Page)>,
    // Pages that stay in memory for as long as their readers keep them.
    pinned: BTreeMap<usize, (Weak<Vec<u8>>, usize)>,
    holes: BTreeSet<usize>,
    // The holes that no replica can fill.
    lost: BTreeSet<usize>,
}

impl PageCache {
    fn get(&self, number: usize) -> Option<Page> {
        let last = self.last.as_ref().filter(|(of, _)| *of == number).map(|(_, page)| page.clone());
        last.or_else(|| {
            self.pinned.get(&number).and_then(|(bytes, start)| Some(Page { buffer: bytes.upgrade()?, start: *start }))
        })
    }

    fn pin(&mut self, number: usize, page: &Page) {
        let is_new = self.pinned.insert(number, (Arc::downgrade(&page.buffer), page.start)).is_none();
        if is_new && self.pinned.len().is_multiple_of(32) {
            self.forget_released();
        }
    }

    fn forget_released(&mut self) {
        self.pinned.retain(|_, (bytes, _)| bytes.strong_count() > 0);
    }
}

/// A page that cannot be read.
pub(super) struct Hole {
    pub(super) page: usize,
    /// Whether no replica has it either.
    pub(super) is_lost: bool,
}

/// Why a page is not available at once.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PageMiss {
    /// It must be read from the disk.
    OnDisk,
    /// It cannot be read until its file is repaired.
    Hole,
}

impl PagedFile {
    fn new(file: Arc<dyn RowFile>, ends: Vec<u64>, bytes: u64, is_compressed: bool) -> PagedFile {
        PagedFile {
            ends: ends.into(),
            file,
            bytes,
            is_compressed,
            is_repair: false,
            is_damaged: AtomicBool::new(false),
            cache: Arc::default(),
        }
    }

    /// Opens a file written earlier, and returns the data from its index; `None` if either is damaged, or of another
    /// version.
    pub(super) fn open<T: Decode>(file: Arc<dyn RowFile>) -> Option<(PagedFile, T)> {
        // Retry once, because a disk error may be transient.
        let index = read_index(&*file).or_else(|| read_index(&*file));
        let size = file.size();
        let index = index?;
        let (ends, is_compressed, footer): (Vec<u64>, _, _) = from_stored(&index[INDEX_HEAD..]).ok()?;
        if !ends.is_sorted() || ends.last().is_some_and(|end| *end > size) {
            return None;
        }
        let pages = PagedFile::new(file, ends, size, is_compressed);
        Some((pages, footer))
    }

    /// A file that is missing, or whose index is damaged: all of its pages are holes.
    pub(super) fn unusable(number: u64, file: Option<Arc<dyn RowFile>>) -> PagedFile {
        let file = file.unwrap_or_else(|| Arc::new(MissingFile(number)));
        let bytes = file.size();
        let pages = PagedFile::new(file, Vec::new(), bytes, true);
        pages.record_hole(0);
        pages
    }

    pub(super) fn file(&self) -> &Arc<dyn RowFile> {
        &self.file
    }

    /// In bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The offset after each page.
    pub(super) fn ends(&self) -> &[u64] {
        &self.ends
    }

    pub(super) fn is_compressed(&self) -> bool {
        self.is_compressed
    }

    pub(super) fn is_repair(&self) -> bool {
        self.is_repair
    }

    /// Whether the file must be replaced, even if all of its pages can still be read.
    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Acquire)
    }

    /// Whether a page is known to be unreadable.
    pub(super) fn has_holes(&self) -> bool {
        self.is_damaged() && !self.cache().holes.is_empty()
    }

    /// Whether a page has no good copy on any replica.
    pub(super) fn has_lost_pages(&self) -> bool {
        self.is_damaged() && !self.cache().lost.is_empty()
    }

    /// The known holes among the first `count` pages.
    pub(super) fn holes(&self, count: usize) -> Vec<Hole> {
        let cache = self.cache();
        let pages = (0..count).filter(|page| self.is_hole(&cache, *page));
        pages.map(|page| Hole { page, is_lost: cache.lost.contains(&page) }).collect()
    }

    fn is_hole(&self, cache: &PageCache, number: usize) -> bool {
        number >= self.ends.len() || cache.holes.contains(&number)
    }

    pub(super) fn record_damage(&self) {
        if !self.is_damaged.swap(true, Ordering::AcqRel) {
            DAMAGED_FILE_COUNT.fetch_add(1, Ordering::AcqRel);
        }
    }

    pub(super) fn record_hole(&self, number: usize) {
        self.cache().holes.insert(number);
        self.record_damage();
    }

    /// Records which holes no replica can fill.
    pub(super) fn set_lost(&self, pages: BTreeSet<usize>) {
        self.cache().lost = pages;
    }

    /// The cached pages. Never locked during a disk read, because a snapshot's thread can wait and other threads
    /// cannot.
    fn cache(&self) -> MutexGuard<'_, PageCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the page that was read last. Another file may have to give up its own.
    fn keep(&self, number: usize, page: &Page) {
        let had_page = self.cache().last.replace((number, page.clone())).is_some();
        if had_page {
            return;
        }
        let oldest = CACHES.with_borrow_mut(|caches| {
            caches.push_back(Arc::downgrade(&self.cache));
            if caches.len() > CACHED_FILES { caches.pop_front()?.upgrade() } else { None }
        });
        if let Some(oldest) = oldest {
            let mut cache = oldest.lock().unwrap_or_else(PoisonError::into_inner);
            cache.last = None;
            cache.forget_released();
        }
    }

    /// Reads a page, which must exist; `None` for a hole, see [`catch_holes`].
    pub(super) fn page(&self, number: usize) -> Option<Page> {
        if let Some(page) = self.cache().get(number) {
            return Some(page);
        }
        READS.set(READS.get().wrapping_add(1));
        let page = self.uncached(number)?;
        self.keep(number, &page);
        Some(page)
    }

    /// Returns a page if that needs no wait for the disk, for example from the page cache. While the result is kept,
    /// reading the page again cannot fail, so applying never meets a hole in the middle of a command.
    pub(super) fn pin(&self, number: usize) -> Result<Page, PageMiss> {
        let mut cache = self.cache();
        let page = match cache.get(number) {
            Some(page) => page,
            None if self.is_hole(&cache, number) => return Err(PageMiss::Hole),
            None => {
                drop(cache);
                let page = self.read_with(number, |offset, into| self.file.read_at_once(offset, into));
                let page = page.ok_or(PageMiss::OnDisk)?;
                READS.set(READS.get().wrapping_add(1));
                self.keep(number, &page);
                cache = self.cache();
                page
            }
        };
        cache.pin(number, &page);
        Ok(page)
    }

    /// Reads a page from the disk and pins it; `None` for a hole.
    pub(super) fn read_ahead(&self, number: usize) -> Option<Page> {
        let page = self.read(number)?;
        self.cache().pin(number, &page);
        Some(page)
    }

    /// As [`page`](Self::page), but bypasses the cache. For sequential scans.
    pub(super) fn uncached(&self, number: usize) -> Option<Page> {
        effort::spend(effort::PAGE);
        // A failing disk may take seconds for each attempt.
        let is_hole = self.is_damaged() && self.is_hole(&self.cache(), number);
        let page = if is_hole { None } else { self.read(number) };
        if page.is_none() && planted!(Bug::HoleIsGap => false, else true) {
            let is_expected = HAS_FAILED.get().is_some();
            assert!(is_expected, "history file {:016x}: page {number} is damaged", self.file.number());
            HAS_FAILED.set(Some(true));
        }
        page
    }

    /// Reads a page from the disk, even a known hole. If that fails, records the hole and returns `None`.
    pub(super) fn read(&self, number: usize) -> Option<Page> {
        let read = || {
            self.read_with(number, |offset, into| {
                self.file.read(offset, into);
                true
            })
        };
        // Retry once, because a disk error may be transient.
        let page = read().or_else(read);
        if page.is_none() {
            self.record_hole(number);
        }
        page
    }

    fn read_with(&self, number: usize, read: impl FnOnce(u64, &mut [u8]) -> bool) -> Option<Page> {
        let end = *self.ends.get(number)?;
        let start = number.checked_sub(1).map_or(0, |before| self.ends[before]);
        let mut bytes = vec![0; (end - start) as usize];
        if !read(start, &mut bytes) {
            return None;
        }
        let content = checked_content(self.file.number(), number, &bytes)?;
        if self.is_compressed {
            Some(Page { buffer: Arc::new(unpack(content)?), start: 0 })
        } else {
            Some(Page { buffer: Arc::new(bytes), start: CHECKSUM_BYTES })
        }
    }
}

/// Where a file says that its index is. If its last bytes are zeroed or unreadable, that is the whole file, which may
/// not fit into memory.
fn find_index(file: &dyn RowFile) -> Option<Range<u64>> {
    let end = file.size().checked_sub(size_of::<u64>() as u64)?;
    let mut start = [0; size_of::<u64>()];
    file.read(end, &mut start);
    let start = u64::from_be_bytes(start);
    (end.checked_sub(start)? >= INDEX_HEAD as u64).then_some(start..end)
}

fn read_range(file: &dyn RowFile, range: Range<u64>) -> Vec<u8> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read(range.start, &mut bytes);
    bytes
}

/// The index of a file; `None` if it is damaged, or of another version.
fn read_index(file: &dyn RowFile) -> Option<Vec<u8>> {
    let Range { start, end } = find_index(file)?;
    if end - start > WRITE_BUFFER_BYTES as u64 && !may_be_index(&read_range(file, start..start + 64)) {
        return None;
    }
    Some(read_range(file, start..end))
        .filter(|index| may_be_index(index) && checked_content(file.number(), INDEX_PAGE, index).is_some())
}

/// The version of a file that is intact, but that this build cannot read. Such a file must not be taken for damaged,
/// and replaced.
pub(crate) fn other_version(file: &dyn RowFile) -> Option<u16> {
    let Range { start, end } = find_index(file)?;
    let head = read_range(file, start..start + INDEX_HEAD as u64);
    let version = Some(u16::from_be_bytes(*head.last_chunk()?)).filter(|version| *version != VERSION)?;
    let mut hasher = Xxh3::with_seed(seed(file.number(), INDEX_PAGE));
    for from in (start + CHECKSUM_BYTES as u64..end).step_by(WRITE_BUFFER_BYTES) {
        hasher.update(&read_range(file, from..end.min(from + WRITE_BUFFER_BYTES as u64)));
    }
    (head[..CHECKSUM_BYTES] == hasher.digest().to_be_bytes()).then_some(version)
}

fn seed(file: u64, page: usize) -> u64 {
    file.wrapping_add(page as u64)
}

fn checksum(file: u64, page: usize, content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    xxh3_64_with_seed(content, seed(file, page)).to_be_bytes()
}

/// The bytes after the checksum of a stored page, if that is right for this page of the file with this number.
fn checked_content(file: u64, page: usize, bytes: &[u8]) -> Option<&[u8]> {
    let (head, content) = bytes.split_first_chunk()?;
    (*head == checksum(file, page, content)).then_some(content)
}

pub(super) struct PageWriter<'a, D: RowDevice> {
    device: &'a mut D,
    file: D::File,
    ends: Vec<u64>,
    written: u64,
    buffer: Vec<u8>,
    is_compressed: bool,
    is_repair: bool,
}

impl<'a, D: RowDevice> PageWriter<'a, D> {
    pub(super) fn new(device: &'a mut D, is_compressed: bool) -> Result<PageWriter<'a, D>, D::Error> {
        let file = device.create()?;
        Ok(PageWriter {
            device,
            file,
            ends: Vec::new(),
            written: 0,
            buffer: Vec::new(),
            is_compressed,
            is_repair: false,
        })
    }

    /// Creates a file that replaces a damaged one.
    pub(super) fn for_repair(device: &'a mut D, is_compressed: bool) -> Result<PageWriter<'a, D>, D::Error> {
        Ok(PageWriter { is_repair: true, ..PageWriter::new(device, is_compressed)? })
    }

    /// Appends a hole: a page with a wrong checksum, which earlier versions take for damage, too.
    pub(super) fn push_hole(&mut self) {
        self.buffer.extend(checksum(self.file.number(), self.ends.len(), &[]).map(|byte| !byte));
        self.ends.push(self.written + self.buffer.len() as u64);
    }

    /// Appends a page. `packing` only matters in a compressed file.
    pub(super) fn push(&mut self, page: &[u8], packing: Packing) -> Result<(), D::Error> {
        let start = self.buffer.len();
        self.buffer.extend([0; CHECKSUM_BYTES]);
        if self.is_compressed {
            pack(page, packing, &mut self.buffer);
        } else {
            self.buffer.extend_from_slice(page);
        }
        let (head, content) = self.buffer[start..].split_at_mut(CHECKSUM_BYTES);
        head.copy_from_slice(&checksum(self.file.number(), self.ends.len(), content));
        self.ends.push(self.written + self.buffer.len() as u64);
        if self.buffer.len() >= WRITE_BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), D::Error> {
        self.device.append(&mut self.file, &self.buffer)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Completes the file. The index also stores `footer`, the data for finding the pages' contents.
    pub(super) fn finish(mut self, footer: &impl Encode) -> Result<PagedFile, D::Error> {
        let start = self.written + self.buffer.len() as u64;
        // In place, because the filter of a large run has hundreds of megabytes.
        let at = self.buffer.len();
        self.buffer.extend([0; CHECKSUM_BYTES].into_iter().chain(VERSION.to_be_bytes()));
        encode_array_len(&mut self.buffer, 3);
        self.ends.encode(&mut self.buffer);
        self.is_compressed.encode(&mut self.buffer);
        footer.encode(&mut self.buffer);
        let (head, content) = self.buffer[at..].split_at_mut(CHECKSUM_BYTES);
        head.copy_from_slice(&checksum(self.file.number(), INDEX_PAGE, content));
        self.buffer.extend_from_slice(&start.to_be_bytes());
        self.flush()?;
        self.device.finish(&mut self.file)?;
        let PageWriter { file, ends, written, is_compressed, is_repair, .. } = self;
        Ok(PagedFile { is_repair, ..PagedFile::new(Arc::new(file), ends, written, is_compressed) })
    }
}

/// Reads a file, and returns whether its index and all its pages are intact.
pub fn is_whole(file: &dyn RowFile) -> bool {
    let read_table = || PageTable::from_index(file.number(), find_index(file)?.start, &read_index(file)?);
    let Some(table) = read_table() else { return false };
    let mut start = 0;
    let mut page = 0;
    // Many pages in each read, because a read opens the file.
    for ends in table.ends.chunks(64) {
        let first = start;
        let bytes = read_range(file, first..ends[ends.len() - 1]);
        for end in ends {
            if !table.is_intact(page, &bytes[(start - first) as usize..(end - first) as usize]) {
                return false;
            }
            start = *end;
            page += 1;
        }
    }
    true
}

/// Whether an index may begin with these bytes.
pub(crate) fn may_be_index(bytes: &[u8]) -> bool {
    let rest = bytes.get(CHECKSUM_BYTES..).and_then(|rest| rest.strip_prefix(&VERSION.to_be_bytes()));
    rest.is_some_and(|rest| Reader::new(rest).array_of(3).is_ok())
}

/// The part of a file's index that is needed to verify its pages.
#[derive(Clone, Debug)]
pub(crate) struct PageTable {
    file: u64,
    /// The offset after each page.
    pub(crate) ends: Vec<u64>,
    is_compressed: bool,
}

impl PageTable {
    /// Reads the `index` of the file with this number, which begins at `start`; `None` if it is damaged.
    pub(crate) fn from_index(file: u64, start: u64, index: &[u8]) -> Option<PageTable> {
        checked_content(file, INDEX_PAGE, index).filter(|_| may_be_index(index))?;
        let mut reader = Reader::stored(&index[INDEX_HEAD..]);
        let ends = reader.array_len().and_then(|_| Vec::<u64>::decode(&mut reader)).ok()?;
        let is_compressed = bool::decode(&mut reader).ok()?;
        let is_valid = ends.is_sorted() && ends.last().copied().unwrap_or_default() == start;
        is_valid.then_some(PageTable { file, ends, is_compressed })
    }

    /// Whether `bytes` are this page, including its checksum. A packed page must also unpack to what was written, or a
    /// reader would find the hole only when it needs the rows.
    pub(crate) fn is_intact(&self, page: usize, bytes: &[u8]) -> bool {
        checked_content(self.file, page, bytes).is_some_and(|content| !self.is_compressed || unpack(content).is_some())
    }
}

/// Makes a page of a compressed file contradict the checksum of its unpacked bytes, as with a faulty later build. The
/// checksum of its stored bytes is right. `range` is its place in the file.
#[cfg(test)]
pub(super) fn make_page_unpack_wrongly(file: &mut MemoryFile, page: usize, range: Range<usize>) {
    let (head, content) = file.bytes[range].split_at_mut(CHECKSUM_BYTES);
    // The content begins with the checksum of the unpacked page.
    content[0] ^= 1;
    head.copy_from_slice(&checksum(file.number, page, content));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(pages: &[&[u8]], is_compressed: bool) -> PagedFile {
        let mut device = MemoryDevice::default();
        let mut writer = PageWriter::new(&mut device, is_compressed).unwrap();
        for page in pages {
            writer.push(page, Packing::Plain).unwrap();
        }
        writer.finish(&7u64).unwrap()
    }

    #[test]
    fn pages_are_read_as_they_were_written_and_after_the_file_was_opened_again() {
        let large = vec![7; WRITE_BUFFER_BYTES + 1];
        for is_compressed in [false, true] {
            let pages = written(&[b"one", &large, b"", b"four"], is_compressed);
            let (again, footer) = PagedFile::open::<u64>(pages.file().clone()).unwrap();
            assert_eq!(
                (footer, again.bytes(), pages.bytes() < WRITE_BUFFER_BYTES as u64),
                (7, pages.bytes(), is_compressed)
            );
            for (number, content) in [(3, &b"four"[..]), (0, b"one"), (1, &large), (1, &large), (2, b"")] {
                assert_eq!(&*pages.page(number).unwrap(), content, "page {number}");
                assert_eq!(&*again.page(number).unwrap(), content, "page {number}");
            }
        }
    }

    /// A file that fails the test if much of it is read at once.
    struct InSteps(MemoryFile);

    impl RowFile for InSteps {
        fn read(&self, offset: u64, into: &mut [u8]) {
            assert!(into.len() <= WRITE_BUFFER_BYTES, "a read of {} bytes", into.len());
            self.0.read(offset, into);
        }

        fn size(&self) -> u64 {
            self.0.size()
        }

        fn number(&self) -> u64 {
            self.0.number
        }
    }

    #[test]
    fn a_file_with_a_zeroed_end_is_not_loaded_whole() {
        let pages = written(&[&vec![7; 3 * WRITE_BUFFER_BYTES]], false);
        let mut file = MemoryFile { number: pages.file().number(), bytes: vec![0; pages.bytes() as usize] };
        pages.file().read(0, &mut file.bytes[..3 * WRITE_BUFFER_BYTES]);
        let file = Arc::new(InSteps(file));
        assert_eq!((other_version(&*file), PagedFile::open::<u64>(file).is_some()), (None, false));
    }

    #[test]
    fn an_index_of_another_version_is_recognised_at_any_size_unless_it_is_damaged() {
        for size in [0, WRITE_BUFFER_BYTES - 1, WRITE_BUFFER_BYTES, 2 * WRITE_BUFFER_BYTES + 1] {
            let mut file = MemoryFile { number: 5, bytes: Vec::new() };
            let content = [&9u16.to_be_bytes()[..], &vec![7; size]].concat();
            file.bytes =
                [&b"page"[..], &checksum(file.number, INDEX_PAGE, &content), &content, &4u64.to_be_bytes()].concat();
            assert_eq!(other_version(&InSteps(file.clone())), Some(9), "{size} bytes");
            file.bytes[4 + CHECKSUM_BYTES + content.len() - 1] ^= 1;
            assert_eq!(other_version(&InSteps(file)), None, "{size} bytes");
        }
    }

    #[test]
    fn a_file_of_millions_of_pages_is_opened_and_scrubbed() {
        // The array of page ends exceeds the limit for arrays in messages.
        let pages = written(&vec![&b""[..]; (1 << 21) + 1], false);
        let file = pages.file();
        let start = *pages.ends().last().unwrap();
        assert!(PagedFile::open::<u64>(file.clone()).is_some_and(|(again, _)| again.ends() == pages.ends()));
        let table = PageTable::from_index(file.number(), start, &read_index(&**file).unwrap());
        assert!(table.is_some_and(|table| table.ends == pages.ends()));
    }

    #[test]
    fn damaged_pages_and_pages_of_another_file_are_rejected() {
        let pages = written(&[b"one", b"two"], false);
        let mut bytes = vec![0; pages.file().size() as usize];
        pages.file().read(0, &mut bytes);
        let number = pages.file().number();
        let open =
            |bytes: &[u8], number| PagedFile::open::<u64>(Arc::new(MemoryFile { number, bytes: bytes.to_vec() }));
        assert!(open(&bytes, number).is_some() && open(&bytes, number + 1).is_none());
        for at in 0..bytes.len() {
            assert!(open(&bytes[..at], number).is_none(), "cut at {at}");
            bytes[at] ^= 1;
            let read = open(&bytes, number).map(|(pages, _)| [0, 1].map(|page| pages.read(page).is_some()));
            assert!(!is_whole(&MemoryFile { number, bytes: bytes.clone() }), "byte {at}");
            // Eleven bytes per page, then the index.
            assert_eq!(read, [Some([false, true]), Some([true, false])].get(at / 11).copied().flatten(), "byte {at}");
            bytes[at] ^= 1;
        }
        let mut rotten = pages;
        rotten.file = Arc::new(MemoryFile { number, bytes: vec![0; bytes.len()] });
        assert_eq!(catch_holes(|| rotten.page(1).is_some()), Err(Unreadable));
        assert!(matches!(rotten.holes(2)[..], [Hole { page: 1, is_lost: false }]));
        let read = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| rotten.page(0).is_some()));
        assert!(read.is_err(), "a reader that expects no hole gets no result");
    }

    #[test]
    fn only_some_files_keep_a_page_but_pinned_pages_stay() {
        let files: Vec<PagedFile> = (0..2 * CACHED_FILES).map(|_| written(&[b"one"], false)).collect();
        files[0].page(0).unwrap();
        let _pinned = files[0].pin(0).unwrap();
        for pages in &files {
            pages.page(0).unwrap();
        }
        assert_eq!(files.iter().filter(|pages| pages.cache().last.is_some()).count(), CACHED_FILES);
        assert_eq!([files[0].pin(0).err(), files[1].pin(0).err()], [None, Some(PageMiss::OnDisk)]);
    }

    #[test]
    fn a_file_with_the_hashes_of_version_1_is_refused() {
        let pages = written(&[], false);
        let mut file = MemoryFile { number: 1, bytes: read_range(&**pages.file(), 0..pages.bytes()) };
        file.bytes[INDEX_HEAD - 1] = 1;
        let sum = checksum(file.number, INDEX_PAGE, &file.bytes[CHECKSUM_BYTES..file.bytes.len() - size_of::<u64>()]);
        file.bytes[..CHECKSUM_BYTES].copy_from_slice(&sum);
        assert_eq!(other_version(&file), Some(1));
        assert!(PagedFile::open::<u64>(Arc::new(file)).is_none());
    }

    #[test]
    fn checksums_never_change() {
        assert_eq!(u64::from_be_bytes(checksum(5, 2, b"page")), 0x9917_a51d_7fd2_c667);
    }
}

//! Reads files bypassing the page cache, which would hide a bad sector.

use std::fs::File;
use std::io::{ErrorKind, Result};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Advice, Mode, OFlags};
use rustix::io::Errno;

use super::files;

/// A multiple of the sector size of any disk. Direct reads need it for their offset, length and buffer.
const ALIGNMENT: usize = 4096;

/// Replaces the contents of `into` by `length` bytes from `offset` on, or fewer at the end of the file. Returns the
/// file's size.
pub(super) fn read(path: &Path, offset: u64, length: usize, into: &mut Vec<u8>) -> Result<u64> {
    match read_direct(path, offset, length, into) {
        // The file system has no direct reads, or needs another alignment.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => read_evicted(path, offset, length, into),
        read => read,
    }
}

fn read_direct(path: &Path, offset: u64, length: usize, into: &mut Vec<u8>) -> Result<u64> {
    let file = File::from(rustix::fs::open(path, OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty())?);
    let size = file.metadata()?.len();
    let length = readable_length(size, offset, length);
    let padding = (offset % ALIGNMENT as u64) as usize;
    let aligned = (padding + length).next_multiple_of(ALIGNMENT);

    // Allocate one extra block, so that the buffer contains an aligned range.
    into.clear();
    into.resize(aligned + ALIGNMENT, 0);
    let start = into.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    let mut filled = 0;
    while length > 0 && filled < padding + length {
        match file.read_at(&mut into[start + filled..start + aligned], offset - padding as u64 + filled as u64) {
            Ok(0) => break,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            read => filled += read?,
        }
    }

    into.truncate(start + filled.min(padding + length));
    into.drain(..into.len().min(start + padding));
    Ok(size)
}

/// Asks the kernel to drop the bytes from its cache, and then reads them as usual.
fn read_evicted(path: &Path, offset: u64, length: usize, into: &mut Vec<u8>) -> Result<u64> {
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    into.clear();
    into.resize(readable_length(size, offset, length), 0);
    // The kernel only drops whole pages. If it refuses, a cached read still finds lost and misdirected writes.
    let before = offset % ALIGNMENT as u64;
    let all = into.len() as u64;
    let pages = (before + all).next_multiple_of(ALIGNMENT as u64).try_into().ok();
    let _ = pages.map(|pages| rustix::fs::fadvise(&file, offset - before, Some(pages), Advice::DontNeed));
    let count = files::read_at(&file, offset, into)?;
    into.truncate(count);
    Ok(size)
}

fn readable_length(size: u64, offset: u64, length: usize) -> usize {
    size.saturating_sub(offset).min(length as u64) as usize
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::storage::tests::Directory;

    /// The bytes that this thread has fetched from a disk.
    fn fetched() -> Option<u64> {
        let counters = std::fs::read_to_string("/proc/thread-self/io").ok()?;
        counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok())
    }

    #[test]
    fn both_ways_of_reading_pass_the_page_cache_and_give_the_same_bytes() {
        let directory = Directory::formatted();
        let path = directory.0.join("file");
        let mut into = Vec::new();
        let bytes: Vec<u8> = (0..300_001u32).map(|at| (at % 251) as u8).collect();
        let file = files::make_file(&path, |file| file.write_all(&bytes)).unwrap();
        // Files in memory have no disk, and some kernels do not count.
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        let before = fetched();
        std::fs::read(&path).unwrap();
        let has_disk = fetched() > before;
        for read in [read, read_evicted] {
            std::fs::read(&path).unwrap();
            let before = fetched();
            assert_eq!(read(&path, 0, usize::MAX, &mut into).unwrap(), 300_001);
            assert!(into == bytes && (!has_disk || fetched() >= before.map(|before| before + 200_000)));
            for (offset, length) in [(0, 0), (1, 1), (4095, 2), (4096, 4096), (299_990, 99), (300_001, 5), (400_000, 5)]
            {
                read(&path, offset as u64, length, &mut into).unwrap();
                assert_eq!(into, bytes[offset.min(300_001)..(offset + length).min(300_001)], "{length} at {offset}");
            }
        }
    }
}

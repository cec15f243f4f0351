//! The simulated disk as the scrubber reads it.

use drachma_ledger::scrub::{DataFile, FileInventory, ReadError, ScrubDevice, TransientError};

use super::device::File;
use super::{Disk, State};

/// The small files, by their names on a real node.
const METADATA_FILES: [(&str, File); 4] = [
    ("identity", File::Identity(0)),
    ("twins/identity", File::Identity(1)),
    ("map", File::Map(0)),
    ("twins/map", File::Map(1)),
];

impl Disk {
    /// Whether any of its files has ever had a fault.
    pub fn has_had_faults(&self) -> bool {
        !self.injected_faults.is_empty()
    }
}

impl ScrubDevice for Disk {
    fn inventory(&mut self) -> Result<FileInventory, TransientError> {
        let State::Up(store) = &self.state else { return Err(TransientError) };
        Ok(FileInventory {
            metadata_files: METADATA_FILES.map(|(name, _)| name).to_vec(),
            ..FileInventory::from_store(store, self.owner)
        })
    }

    fn read(&mut self, file: DataFile, offset: u64, length: usize, into: &mut Vec<u8>) -> Result<u64, ReadError> {
        let file = match file {
            DataFile::Metadata(_) => unreachable!("the disk checks its small files itself"),
            DataFile::Promise(group) => File::Promise(group),
            DataFile::Summary => File::Summary,
            DataFile::Segment(number) => File::Segment(number),
            DataFile::Snapshot(group, slot, side) => File::of_snapshot(group, slot, side),
            DataFile::History(group, slot, number) => File::Linked(group, slot, number),
        };
        let (size, read) = self.device_mut().read_up_to(file, offset, length, into).ok_or(ReadError::Missing)?;
        if read.has_failed { Err(ReadError::Unreadable) } else { Ok(size as u64) }
    }

    fn is_intact(&mut self, name: &'static str) -> Result<bool, TransientError> {
        Ok(METADATA_FILES.iter().all(|(of, file)| *of != name || !self.is_own_file_damaged(*file)))
    }

    fn save_cursor(&mut self, bytes: &[u8]) {
        self.device_mut().cursor = bytes.to_vec();
    }
}

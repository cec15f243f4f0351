//! The files that only their node has: its cluster map and its identity, with their mirrors.
//!
//! The map has the format of real nodes. The identity has only the directory's id, in the same envelope.

use drachma_ledger::mirror::{self, CopyError, MirrorFormat, needs_mirrors};
use drachma_protocol::wire::codec::{from_slice, to_vec};

use super::device::File;
use super::{Disk, DiskError};

const IDENTITY: MirrorFormat = MirrorFormat { title: b"identity\n", version: 1, single_version: None };

impl Disk {
    /// Whether the node writes mirrors and a summary.
    pub fn has_mirrors(&self) -> bool {
        self.map_counter > 0
    }

    /// Writes the first copy of [`map`](Disk::map), which may switch on mirrors and the log summary. The node acts on
    /// it after [`save_mirror_of_map`](Disk::save_mirror_of_map).
    pub fn save_map(&mut self) {
        let begins = !self.has_mirrors() && needs_mirrors(&self.map);
        if begins {
            self.write_own(File::Identity(1));
        }
        self.map_counter += u64::from(begins || self.has_mirrors());
        self.write_own(File::Map(0));
    }

    /// Writes the second copy of the map, if it has one.
    pub fn save_mirror_of_map(&mut self) {
        if self.has_mirrors() {
            self.write_own(File::Map(1));
        }
    }

    /// Writes all copies of both files from memory.
    pub fn rewrite_own_files(&mut self) {
        for copy in 0..=u8::from(self.has_mirrors()) {
            self.write_own(File::Identity(copy));
            self.write_own(File::Map(copy));
        }
    }

    /// The copies that differ from what the node has in memory.
    pub fn damaged_own_files(&mut self) -> Vec<File> {
        let copies = [0, 1].into_iter().flat_map(|copy| [File::Identity(copy), File::Map(copy)]);
        copies.filter(|file| self.is_own_file_damaged(*file)).collect()
    }

    pub(super) fn is_own_file_damaged(&mut self, file: File) -> bool {
        let is_expected = self.has_mirrors() || matches!(file, File::Identity(0) | File::Map(0));
        is_expected && self.device_mut().read_copy(file) != Some(self.own_bytes(file))
    }

    /// Reads both files at a start, and rewrites their bad copies.
    pub(super) fn open_own_files(&mut self) -> Result<(), DiskError> {
        self.read_own(IDENTITY, File::Identity)?;
        let (counter, contents) = self.read_own(mirror::MAP, File::Map)?;
        self.map =
            from_slice(&contents).map_err(|error| DiskError::Broken(format!("its map is malformed: {error}")))?;
        self.map_counter = counter;
        for file in self.damaged_own_files() {
            self.write_own(file);
        }
        if !self.has_mirrors() && needs_mirrors(&self.map) {
            self.save_map();
            self.save_mirror_of_map();
        }
        Ok(())
    }

    fn read_own(&mut self, format: MirrorFormat, file: fn(u8) -> File) -> Result<(u64, Vec<u8>), DiskError> {
        let copies = [0, 1].map(|copy| self.device_mut().read_copy(file(copy)));
        match format.newest(copies.each_ref().map(Option::as_deref), |_| Ok(())) {
            Ok(newest) => Ok((newest.counter, newest.contents.to_vec())),
            Err(CopyError::Damaged(reason)) => Err(DiskError::Unusable(format!("{:?}: {reason}", file(0)))),
            Err(CopyError::Version(found)) => Err(DiskError::Broken(format!("{:?} has the format {found}", file(0)))),
        }
    }

    fn own_bytes(&self, file: File) -> Vec<u8> {
        match file {
            File::Map(_) => mirror::MAP.encode(self.map_counter, &to_vec(&self.map)),
            _ => IDENTITY.encode(1, &self.owner.directory.0.to_be_bytes()),
        }
    }

    fn write_own(&mut self, file: File) {
        let bytes = self.own_bytes(file);
        self.device_mut().replace(file, bytes);
    }
}

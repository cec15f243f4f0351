//! The log's interface to the disk: files on a node, bytes in memory in the simulator.

use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::planted::planted;

use super::index::RecordPosition;
use super::state::GroupLog;

/// Fills a block that the disk cannot read. Not with zeros, which would look like the clean end of the log.
pub fn fill_unreadable(block: &mut [u8]) {
    block.fill(planted!(Bug::UnreadableIsBlank => 0, else 0xff));
}

/// Storage for the log.
///
/// Written bytes can be read at once, and are durable after the next sync of their file; until then a power failure may
/// keep any part of them. A file name is durable when [`create`](Self::create) returns. Errors are final: the caller
/// stops and never uses the device again, because after a failed sync the next one may report success without having
/// written the data.
///
/// Lost contents are no error: an unreadable block is returned as [`fill_unreadable`] leaves it, and a missing file is
/// empty.
pub trait Device {
    type Error;

    /// The numbers of the existing segments, in ascending order.
    ///
    /// # Errors
    /// If the device fails, as for all other methods.
    fn segments(&mut self) -> Result<Vec<u32>, Self::Error>;

    /// Replaces the contents of `into` by a whole segment.
    ///
    /// # Errors
    /// If the device fails.
    fn read_segment(&mut self, segment: u32, into: &mut Vec<u8>) -> Result<(), Self::Error>;

    /// Fills `into` from a position on and returns the number of bytes read, which is smaller only at the end of the
    /// segment.
    ///
    /// # Errors
    /// If the device fails.
    fn read(&mut self, at: RecordPosition, into: &mut [u8]) -> Result<usize, Self::Error>;

    /// Writes within a segment.
    ///
    /// # Errors
    /// If there is no such segment.
    fn write(&mut self, at: RecordPosition, bytes: &[u8]) -> Result<(), Self::Error>;

    /// Makes all written bytes of a segment durable.
    ///
    /// # Errors
    /// If they may not be durable.
    fn sync(&mut self, segment: u32) -> Result<(), Self::Error>;

    /// Creates a segment filled with zeros, of at least `least` bytes and usually of `size`, and returns its size.
    /// Replaces an existing segment with the same number. The name and the zeros are durable, so later syncs only have
    /// to write the new data.
    ///
    /// # Errors
    /// If there is no space.
    fn create(&mut self, segment: u32, size: u32, least: u32) -> Result<u32, Self::Error>;

    /// Announces a segment that [`create`](Self::create) will probably be called for soon. Called repeatedly until
    /// then.
    fn prepare(&mut self, segment: u32, size: u32);

    /// Removes a segment if it exists; durable after [`sync_names`](Self::sync_names).
    ///
    /// # Errors
    /// If it still exists.
    fn remove(&mut self, segment: u32) -> Result<(), Self::Error>;

    /// The complete snapshots of all groups.
    ///
    /// # Errors
    /// If the device fails.
    fn snapshots(&mut self) -> Result<Vec<(GroupId, Slot)>, Self::Error>;

    /// Removes a snapshot; durable after [`sync_names`](Self::sync_names).
    ///
    /// # Errors
    /// If it still exists.
    fn remove_snapshot(&mut self, group: GroupId, slot: Slot) -> Result<(), Self::Error>;

    /// Makes the creation and removal of segments, snapshots and promise files durable.
    ///
    /// # Errors
    /// If they may not be durable.
    fn sync_names(&mut self) -> Result<(), Self::Error>;

    /// The contents of a group's promise file; empty if there is no file.
    ///
    /// # Errors
    /// If the device fails.
    fn read_promise(&mut self, group: GroupId) -> Result<Vec<u8>, Self::Error>;

    /// Writes within a group's promise file, and creates it if necessary; its name is then durable after
    /// [`sync_names`](Self::sync_names).
    ///
    /// # Errors
    /// If there is no space.
    fn write_promise(&mut self, group: GroupId, offset: usize, bytes: &[u8]) -> Result<(), Self::Error>;

    /// Removes a group's promise file if it exists; durable after [`sync_names`](Self::sync_names).
    ///
    /// # Errors
    /// If it still exists.
    fn remove_promise(&mut self, group: GroupId) -> Result<(), Self::Error>;

    /// Makes all written bytes of a group's promise file durable.
    ///
    /// # Errors
    /// If they may not be durable.
    fn sync_promise(&mut self, group: GroupId) -> Result<(), Self::Error>;

    /// The contents of the [summary](super::summary); `None` if there is no file.
    ///
    /// # Errors
    /// If the device fails.
    fn read_summary(&mut self) -> Result<Option<Vec<u8>>, Self::Error>;

    /// Creates or replaces the summary, atomically and durably.
    ///
    /// # Errors
    /// If the old one may still be there.
    fn write_summary(&mut self, bytes: &[u8]) -> Result<(), Self::Error>;

    /// Preserves the files of a replica that is about to be deleted because of damage. Its records end before `end`.
    ///
    /// # Errors
    /// If they are not preserved.
    fn set_aside(&mut self, _group: GroupId, _log: &GroupLog, _end: RecordPosition) -> Result<(), Self::Error> {
        Ok(())
    }
}

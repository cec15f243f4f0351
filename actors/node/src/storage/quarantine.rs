//! Records entries that panicked: `quarantine/g1` has the slot and its panic count.

use std::fs;
use std::path::PathBuf;

use drachma_protocol::ids::{GroupId, Slot};

use super::files::{self, DataLayout};
use super::{StorageError, private};

/// The number of panics at one slot after which a replica is quarantined.
const PANIC_LIMIT: u32 = 2;

fn path(layout: &DataLayout, group: GroupId) -> PathBuf {
    layout.quarantine().join(group.to_string())
}

/// The slot and its number of panics. An unreadable file counts as missing: the next panic replaces it.
fn read(layout: &DataLayout, group: GroupId) -> Option<(Slot, u32)> {
    let text = fs::read_to_string(path(layout, group)).ok()?;
    let (slot, panics) = text.trim().strip_prefix("slot ")?.split_once(", panics ")?;
    Some((Slot(slot.parse().ok()?), panics.parse().ok()?))
}

fn write(layout: &DataLayout, group: GroupId, slot: Slot, panics: u32) -> Result<(), StorageError> {
    private::make_directory(&layout.quarantine()).map_err(StorageError::io(&layout.quarantine()))?;
    files::replace_file(&path(layout, group), format!("slot {}, panics {panics}\n", slot.0).as_bytes())?;
    files::sync_directory(&layout.data)
}

/// Counts a panic; returns whether the replica is now quarantined.
pub(super) fn record_panic(layout: &DataLayout, group: GroupId, slot: Slot) -> Result<bool, StorageError> {
    let before = read(layout, group).filter(|(noted, _)| *noted == slot).map_or(0, |(_, panics)| panics);
    let panics = before.saturating_add(1);
    write(layout, group, slot, panics).map(|()| panics >= PANIC_LIMIT)
}

/// The slot at which a replica is quarantined.
pub(super) fn slot(layout: &DataLayout, group: GroupId) -> Option<Slot> {
    read(layout, group).filter(|(_, panics)| *panics >= PANIC_LIMIT).map(|(slot, _)| slot)
}

/// Ends a quarantine. One more panic at its slot begins it again.
pub(super) fn end(layout: &DataLayout, group: GroupId) -> Result<(), StorageError> {
    slot(layout, group).map_or(Ok(()), |slot| write(layout, group, slot, PANIC_LIMIT - 1))
}

/// Deletes the file of a replica that leaves, so that a later replica of the group is not quarantined.
pub(super) fn forget(layout: &DataLayout, group: GroupId) -> Result<(), StorageError> {
    files::remove_file(&path(layout, group))
}

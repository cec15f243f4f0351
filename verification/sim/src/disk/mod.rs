//! The simulated disk: the real code of the log, on files in memory.
//!
//! Only the [`device`] is simulated. A [`Disk`] opens it with the [`WalStore`] of `drachma_ledger`, which also runs
//! on the files of real nodes: every record is encoded, and every restart recovers from bytes. A commit is executed at
//! once and takes its time afterwards: the device queues its operations, and a crash before the end cuts the queue.
//!
//! The disk also keeps a reference state, [`image`]: the sum of all records. Reads must match it, and a node must
//! recover everything that was acknowledged, or report that the tail of its log may be truncated.

#[cfg(test)]
mod damage_tests;
pub mod device;
#[cfg(test)]
mod erasure_tests;
pub mod faults;
mod image;
mod injection;
mod metadata;
pub mod rows;
mod scrub;
#[cfg(test)]
mod tests;
pub mod trials;

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use drachma_ledger::lsm::copy::CopyName;
use drachma_ledger::lsm::{MemoryDevice, StorageTask};
use drachma_ledger::mirror::needs_mirrors;
use drachma_ledger::snapshot::file::{self, LedgerSetup, LoadError, SnapshotDevice, SnapshotError, SnapshotName};
use drachma_ledger::snapshot::mirror::{self, SnapshotChecker};
use drachma_ledger::wal::recover::{Corruption, WalDamage};
use drachma_ledger::wal::segment::LogOwner;
use drachma_ledger::wal::store::{self, DamagedFile, StoreError, WalStore};
use drachma_ledger::{Genesis, Ledger, RESTORED_SLOT, snapshot as ledger};
use drachma_protocol::format::NEXT;
use drachma_protocol::ids::{ClusterId, DirectoryId, GroupId, Incarnation, NodeId, Slot};
use drachma_protocol::log::record::{LogDamage, RecoveredLog, WalRecord};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::rng::Rng;

use device::{Device, DeviceError};
use image::ReferenceLog;

/// Segment size in bytes: small, so that a log has many segments.
pub const SEGMENT: u32 = 64 << 10;
/// About one of this many commits is followed by a summary.
const SUMMARY_EVERY: u32 = 13;

/// How a node goes down.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Crash {
    /// The process is killed: its writes stay in the page cache.
    Kill,
    /// The machine loses power: unsynced writes are lost from some point on or, in `torn` of 1,000 cases, a random set
    /// of their sectors.
    PowerLoss {
        /// Per 1,000.
        torn: u64,
    },
}

/// A fault that the device has prepared for a later operation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DeviceFault {
    /// No space for another segment until the operator frees some.
    Full,
    /// The sync after this many good ones fails.
    FailedSync(u32),
    /// The next read has a flipped bit at this position; the disk has the correct data.
    Misread(u64),
}

/// Why a node cannot continue.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum DiskError {
    /// The directory was never formatted, or is empty.
    NotFormatted,
    /// The device failed, or returned wrong data.
    Failed(String),
    Unusable(String),
    /// The data is intact, and has a format version that the node does not know.
    NewerFormat(u8),
    /// The store broke its guarantee: it found less than it had acknowledged, or something else.
    Broken(String),
}

impl fmt::Display for DiskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskError::NotFormatted => write!(f, "not formatted"),
            DiskError::NewerFormat(version) => write!(f, "written at format version {version}"),
            DiskError::Failed(text) | DiskError::Unusable(text) | DiskError::Broken(text) => write!(f, "{text}"),
        }
    }
}

/// The device, open in a running node or closed.
#[derive(Debug)]
enum State {
    Down(Device),
    Up(Box<WalStore<Device>>),
}

#[derive(Debug)]
pub struct Disk {
    /// The node's cluster map, as it was last written or read.
    pub map: ClusterMap,
    /// The write counter of the map's file; 0 until the node writes mirrors and a log summary.
    map_counter: u64,
    /// The highest format version that the process on it knows. Without a node, entries are opaque.
    pub supported_format: u8,
    owner: LogOwner,
    /// The replicas, as of the last start or completed commit.
    hosted: BTreeMap<GroupId, Incarnation>,
    state: State,
    formatted: bool,
    /// Records appended since the last commit began.
    queued: Vec<(GroupId, WalRecord)>,
    images: BTreeMap<GroupId, ReferenceLog>,
    /// The log of each group, as far as it was acknowledged as durable.
    acknowledged: BTreeMap<GroupId, RecoveredLog>,
    maybe_truncated: bool,
    /// The size of each group's last snapshot, if known since the start.
    sizes: BTreeMap<GroupId, u64>,
    /// What the log had after each commit.
    commit_points: Vec<injection::CommitPoint>,
    /// The number of each fault, and its file.
    injected_faults: Vec<(u64, faults::FaultTarget)>,
}

impl Disk {
    pub fn new(
        cluster: ClusterId,
        node: NodeId,
        directory: DirectoryId,
        replicas: &[(GroupId, Incarnation)],
        map: ClusterMap,
    ) -> Disk {
        let mut disk = Disk::empty(cluster, node, directory, map);
        disk.format(directory, replicas);
        disk
    }

    /// A disk that is not formatted yet.
    pub fn empty(cluster: ClusterId, node: NodeId, directory: DirectoryId, map: ClusterMap) -> Disk {
        let owner = LogOwner { cluster, node, directory };
        let mut disk = Disk {
            map,
            map_counter: 0,
            supported_format: u8::MAX,
            owner,
            hosted: BTreeMap::new(),
            state: State::Down(Device::default()),
            formatted: false,
            queued: Vec::new(),
            images: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            maybe_truncated: false,
            sizes: BTreeMap::new(),
            commit_points: Vec::new(),
            injected_faults: Vec::new(),
        };
        disk.device_mut().history = rows::Files::new(directory.0 as u64);
        disk
    }

    pub fn cluster(&self) -> ClusterId {
        self.owner.cluster
    }

    /// A copy of the disk of a node that is down.
    ///
    /// # Panics
    /// If the node runs.
    pub fn copy(&self) -> Disk {
        let State::Down(device) = &self.state else { panic!("the node is up") };
        Disk {
            state: State::Down(device.clone()),
            map: self.map.clone(),
            hosted: self.hosted.clone(),
            queued: Vec::new(),
            images: self.images.clone(),
            acknowledged: self.acknowledged.clone(),
            sizes: BTreeMap::new(),
            commit_points: self.commit_points.clone(),
            injected_faults: self.injected_faults.clone(),
            ..*self
        }
    }

    /// A snapshot is about to replace the first entries, which are `chosen`; the reference state keeps them.
    ///
    /// # Errors
    /// If the snapshot has more entries than were ever chosen: a bug in the replica.
    pub fn fill(&mut self, group: GroupId, slot: Slot, chosen: &[Bytes]) -> Result<(), String> {
        self.images.entry(group).or_default().fill(slot, chosen)
    }

    /// A snapshot of the first entries, which are `chosen`, is being written. After damage, a start may begin there
    /// without its record.
    pub fn expect_snapshot(&mut self, group: GroupId, slot: Slot, chosen: &[Bytes]) {
        let known = &mut self.images.entry(group).or_default().snapshotted;
        known.extend(chosen.iter().take(slot.0 as usize).skip(known.len()).cloned());
    }

    /// Writes records of a group. They are durable after the next commit.
    ///
    /// # Errors
    /// If the records do not follow from the previous ones: a bug in the replica.
    pub fn append(&mut self, group: GroupId, records: &[WalRecord]) -> Result<(), String> {
        let image = self.images.entry(group).or_default();
        for record in records {
            image.apply(record)?;
            self.queued.push((group, record.clone()));
        }
        Ok(())
    }

    /// Whether records wait for a commit.
    pub fn is_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Starts a commit of everything appended so far.
    ///
    /// Returns the group that should take a snapshot, if there is one: a group whose log has grown by `snapshot_every`
    /// bytes since its last snapshot, or by the size of that snapshot.
    ///
    /// # Errors
    /// If the device fails: the node stops at once.
    pub fn start_sync(&mut self, snapshot_every: u64) -> Result<Option<GroupId>, DiskError> {
        let State::Up(store) = &mut self.state else { return Ok(None) };
        let queued = std::mem::take(&mut self.queued);
        let has_new_files = needs_mirrors(&self.map);
        let mut commit = || {
            if has_new_files {
                store.upgrade_format()?;
            }
            queued.iter().try_for_each(|(group, record)| store.push(*group, record))?;
            store.write()?;
            store.sync()?;
            store.write_promise_copies(true)?;
            store.prepare();
            if store.position().offset.is_multiple_of(SUMMARY_EVERY) { store.write_summary() } else { Ok(()) }
        };
        commit().map_err(|error: DeviceError| DiskError::Failed(error.to_string()))?;
        let placement = self.map.placement_group().map(|fact| fact.group);
        Ok(store.overdue(snapshot_every, |group| self.sizes.get(&group).copied().unwrap_or(0), placement))
    }

    /// Completes the commit.
    pub fn finish_sync(&mut self) {
        if let State::Up(store) = &mut self.state {
            store.device_mut().complete_ops();
            self.acknowledged = states(store);
            self.hosted = incarnations(&self.acknowledged);
        }
        self.record_commit_point();
    }

    /// Calls the log of a running node between two commits, and completes all that is queued.
    ///
    /// # Errors
    /// If the device fails: the node stops at once.
    pub fn with_store<T: Default>(
        &mut self,
        call: impl FnOnce(&mut WalStore<Device>) -> Result<T, DeviceError>,
    ) -> Result<T, DiskError> {
        let State::Up(store) = &mut self.state else { return Ok(T::default()) };
        let result = call(store).map_err(|error| DiskError::Failed(error.to_string()))?;
        store.device_mut().complete_ops();
        Ok(result)
    }

    /// See [`WalStore::report`].
    ///
    /// # Errors
    /// If the device fails: the node stops at once.
    pub fn report(&mut self, file: DamagedFile) -> Result<bool, DiskError> {
        self.with_store(|store| store.report(file))
    }

    /// See [`WalStore::take_damage`].
    pub fn take_damage(&mut self) -> Vec<(GroupId, LogDamage)> {
        if let State::Up(store) = &mut self.state { store.take_damage() } else { Vec::new() }
    }

    /// Closes the log gracefully. A [`crash`](Self::crash) must follow.
    ///
    /// # Errors
    /// If the device fails.
    pub fn stop(&mut self) -> Result<(), DiskError> {
        self.with_store(|store| store.close().and_then(|()| store.write_summary()))
    }

    /// Creates an empty replica, in place of a commit.
    ///
    /// # Errors
    /// If the device fails: the node stops at once.
    pub fn create_replica(&mut self, group: GroupId, incarnation: Incarnation) -> Result<(), DiskError> {
        let State::Up(store) = &mut self.state else { return Ok(()) };
        // A crash may have kept a snapshot of the former replica, at which a start on a damaged disk begins.
        let snapshotted = self.images.remove(&group).map(|image| image.snapshotted).unwrap_or_default();
        self.images.entry(group).or_default().snapshotted = snapshotted;
        store.add_groups(&[(group, incarnation)]).map_err(|error| DiskError::Failed(error.to_string()))
    }

    /// Deletes a replica whose roles have stopped, in place of a commit.
    ///
    /// # Errors
    /// If the device fails: the node stops at once.
    pub fn delete_replica(&mut self, group: GroupId) -> Result<(), DiskError> {
        let State::Up(store) = &mut self.state else { return Ok(()) };
        self.queued.retain(|(other, _)| *other != group);
        self.sizes.remove(&group);
        store.device_mut().complete_snapshot_ops(group);
        store.remove_group(group).map_err(|error| DiskError::Failed(error.to_string()))?;
        store.device_mut().remove_group(group);
        Ok(())
    }

    pub fn hosted(&self) -> &BTreeMap<GroupId, Incarnation> {
        &self.hosted
    }

    pub fn incarnation(&self, group: GroupId) -> Option<Incarnation> {
        self.hosted.get(&group).copied()
    }

    /// Starts writing a snapshot, which is durable after [`finish_snapshot`](Self::finish_snapshot). Returns its size
    /// in bytes; `None` if it has met a hole.
    ///
    /// # Errors
    /// If the device fails: the node stops at once.
    pub fn start_snapshot(&mut self, group: GroupId, image: ledger::Snapshot) -> Result<Option<u64>, DiskError> {
        let cluster = self.owner.cluster;
        let written = file::write(self.device_mut(), cluster, group, image);
        let bytes = written.map_err(|error| DiskError::Failed(error.to_string()))?;
        self.sizes.extend(bytes.map(|bytes| (group, bytes)));
        Ok(bytes)
    }

    /// Completes the snapshot.
    pub fn finish_snapshot(&mut self, group: GroupId) {
        self.device_mut().complete_snapshot_ops(group);
    }

    /// Reads a chunk of a complete snapshot.
    ///
    /// # Errors
    /// If the device fails.
    pub fn read_snapshot(&mut self, group: GroupId, slot: Slot, offset: u64) -> Result<Option<Bytes>, DiskError> {
        let read = file::read(self.device_mut(), group, slot, offset);
        read.map_err(|error| DiskError::Failed(error.to_string()))
    }

    /// Whether the files of a snapshot are not both intact and equal.
    pub fn is_snapshot_damaged(&mut self, group: GroupId, slot: Slot) -> bool {
        let checker = SnapshotChecker::new(SnapshotName { cluster: self.owner.cluster, group, slot });
        let device = self.device_mut();
        let verdict = checker.finish(&mut |side, at, into| device.read_snapshot((group, slot, side), at, into));
        verdict.is_ok_and(|verdict| verdict.is_damaged())
    }

    /// The state from which a group's log continues.
    ///
    /// # Errors
    /// If the snapshot is unusable.
    pub fn load(&mut self, slot: Slot, seed: u64, genesis: &Genesis, parts: usize) -> Result<Ledger, DiskError> {
        let name = SnapshotName { cluster: self.owner.cluster, group: genesis.group, slot };
        let mut history = self.history();
        let supported_format = self.supported_format;
        let loaded =
            file::load(self.device_mut(), &mut history, name, LedgerSetup { seed, genesis, parts }, supported_format);
        loaded.map_err(|error| match error {
            LoadError::Device(error) => DiskError::Failed(error.to_string()),
            LoadError::Snapshot(SnapshotError::Snapshot(ledger::SnapshotDecodeError::NewerFormat(version))) => {
                DiskError::NewerFormat(version)
            }
            LoadError::Snapshot(error) => DiskError::Unusable(error.to_string()),
        })
    }

    /// Like [`load`](Self::load), but from a copy, so that the node notices nothing; `None` if the snapshot is gone or
    /// unusable.
    pub fn peek(&self, slot: Slot, genesis: &Genesis, parts: usize) -> Option<Ledger> {
        let name = SnapshotName { cluster: self.owner.cluster, group: genesis.group, slot };
        let mut device = self.device().without_faults();
        let mut history = MemoryDevice::default();
        file::load(&mut device, &mut history, name, LedgerSetup { seed: 0, genesis, parts }, NEXT).ok()
    }

    /// The device for the history of its groups. The main device only has the files that snapshots link to.
    pub fn history(&self) -> rows::Files {
        self.device().history.clone()
    }

    /// Does a task on a group's history. Returns the copies of a peer's files that it has completed.
    pub(crate) fn run_task(&mut self, group: GroupId, task: &StorageTask) -> Vec<(CopyName, Vec<u8>)> {
        let files = self.history();
        let copies = self.device_mut().copies.entry(group).or_default();
        let mut device = rows::GroupFiles { files, copies, completed: Vec::new() };
        let Ok(()) = task.execute(&mut device);
        device.completed
    }

    /// The node goes down.
    pub fn crash(&mut self, crash: Crash, rng: &mut Rng) {
        self.queued.clear();
        self.sizes.clear();
        let device = self.take();
        self.state = State::Down(device);
        self.device_mut().crash(crash, rng);
    }

    fn take(&mut self) -> Device {
        match std::mem::replace(&mut self.state, State::Down(Device::default())) {
            State::Down(device) => device,
            State::Up(store) => store.into_device(),
        }
    }

    /// Starts the node, and returns the recovered state of each group. That state is made durable first: it may have
    /// been only in the page cache, and the replica is about to acknowledge it.
    ///
    /// # Errors
    /// If the node must not start.
    pub fn start(&mut self) -> Result<BTreeMap<GroupId, RecoveredLog>, DiskError> {
        if !self.formatted {
            return Err(DiskError::NotFormatted);
        }
        self.open_own_files()?;
        let device = self.device().clone();
        let (store, problems) = match WalStore::open(device, self.owner, SEGMENT, self.supported_format) {
            Ok(opened) => opened,
            Err(StoreError::Device(error)) => return Err(DiskError::Failed(error.to_string())),
            Err(StoreError::Damage(WalDamage { corruption: Corruption::FormatVersion(version), .. })) => {
                return Err(DiskError::NewerFormat(version));
            }
            Err(error) => return Err(DiskError::Unusable(error.to_string())),
        };
        if problems.is_damaged() && !store.device().was_damaged {
            return Err(DiskError::Broken(format!("finds damage on a disk that never had any: {problems:?}")));
        }
        let found = states(&store);
        self.state = State::Up(Box::new(store));
        self.device_mut().complete_ops();
        self.device_mut().on_started();
        for (group, recovered) in &found {
            let acknowledged = self.acknowledged.remove(group).unwrap_or_default();
            let resumed = self.images.entry(*group).or_default().resume(&acknowledged, recovered);
            resumed.map_err(|text| DiskError::Broken(format!("{group} {text}")))?;
        }
        self.maybe_truncated = found.values().any(|recovered| recovered.maybe_truncated);
        self.acknowledged.clone_from(&found);
        self.hosted = incarnations(&found);
        self.record_commit_point();
        Ok(found)
    }

    /// The node starts and goes down again before its recovery is complete.
    pub fn crash_during_start(&mut self, crash: Crash, rng: &mut Rng) {
        let device = self.device().clone();
        if let Ok((store, _)) = WalStore::open(device, self.owner, SEGMENT, self.supported_format) {
            self.state = State::Up(Box::new(store));
            self.crash(crash, rng);
        }
    }

    /// Entries in `[from, until)`: as many as exist and fit in `bytes`, but at least one. Everything appended must have
    /// been committed.
    ///
    /// # Errors
    /// If the device returns wrong data.
    pub fn read(&mut self, group: GroupId, from: Slot, until: Slot, bytes: usize) -> Result<Vec<Bytes>, DiskError> {
        let State::Up(store) = &mut self.state else { return Ok(Vec::new()) };
        let read = store.entries(group, (from, until), bytes);
        let entries = read.map_err(|error| DiskError::Failed(error.to_string()))?;
        let image = self.images.get(&group);
        let expected = image.map_or(&[][..], |image| image.entries(from, until));
        // Entries replaced by a snapshot may or may not be deleted yet, and damage makes holes.
        let gone = image.is_some_and(|image| from < image.start) || store.device().was_damaged;
        if !expected.starts_with(&entries) || (entries.is_empty() && !expected.is_empty() && !gone) {
            return Err(DiskError::Broken(format!(
                "{group} reads {} entries from {from} that it never wrote",
                entries.len()
            )));
        }
        Ok(entries)
    }

    /// The entries in `[from, until)` as appended, committed or not. For the checkers.
    pub fn appended(&self, group: GroupId, from: Slot, until: Slot) -> &[Bytes] {
        self.images.get(&group).map_or(&[], |image| image.entries(from, until))
    }

    /// A group's log, as far as it was acknowledged as durable.
    pub fn acknowledged(&self, group: GroupId) -> Option<&RecoveredLog> {
        self.acknowledged.get(&group)
    }

    /// Whether at least the first entry of a group's log is acknowledged.
    pub fn has_begun(&self, group: GroupId) -> bool {
        let Some(state) = self.acknowledged.get(&group) else { return false };
        let first = if state.start == RESTORED_SLOT { RESTORED_SLOT } else { Slot(0) };
        state.chosen > first || !state.tail.is_empty()
    }

    /// Whether the log of any group may have a truncated tail.
    pub fn is_maybe_truncated(&self) -> bool {
        match &self.state {
            State::Down(_) => self.maybe_truncated,
            State::Up(store) => states(store).values().any(|recovered| recovered.maybe_truncated),
        }
    }

    pub fn device(&self) -> &Device {
        match &self.state {
            State::Down(device) => device,
            State::Up(store) => store.device(),
        }
    }

    pub fn device_mut(&mut self) -> &mut Device {
        match &mut self.state {
            State::Down(device) => device,
            State::Up(store) => store.device_mut(),
        }
    }

    /// Removes everything on the disk of a node that is down.
    pub fn wipe(&mut self) {
        self.device_mut().wipe();
        self.images.clear();
        self.acknowledged.clear();
        self.hosted.clear();
        self.commit_points.clear();
        self.formatted = false;
        self.maybe_truncated = false;
    }

    /// Formats the empty disk of a node that is down, with a new directory id and these replicas.
    ///
    /// # Panics
    /// If it is not empty.
    pub fn format(&mut self, directory: DirectoryId, replicas: &[(GroupId, Incarnation)]) {
        self.format_at(directory, replicas, &[]);
    }

    /// Takes the snapshot of a group from the device on which it was restored, before this disk is formatted.
    pub(crate) fn install(&mut self, built: &mut Device, group: GroupId) -> Result<(), DeviceError> {
        let name = SnapshotName { cluster: self.owner.cluster, group, slot: RESTORED_SLOT };
        let device = self.device_mut();
        device.history = built.history.clone();
        device.begin_snapshot(group)?;
        for (_, file) in built.links(group).filter(|(slot, _)| *slot == name.slot) {
            device.link(group, name.slot, file)?;
        }
        let mut read = |side, at, into: &mut [u8]| built.read_snapshot((group, name.slot, side), at, into);
        let hash = mirror::restamp(&mut read, name, |piece| device.append_snapshot(group, piece))?;
        hash.ok_or(DeviceError::Missing(device::File::Snapshot(group, name.slot)))?;
        device.finish_snapshot(group, name.slot)?;
        device.complete_snapshot_ops(group);
        Ok(())
    }

    /// Like [`format`](Self::format), with logs that begin at these snapshots.
    pub(crate) fn format_at(
        &mut self,
        directory: DirectoryId,
        replicas: &[(GroupId, Incarnation)],
        snapshots: &[(GroupId, Slot)],
    ) {
        assert!(!self.formatted, "the directory is empty");
        self.owner.directory = directory;
        self.hosted = replicas.iter().copied().collect();
        let formatted = store::format(self.take(), self.owner, replicas, snapshots, SEGMENT);
        let mut device = formatted.expect("a new device does not fail");
        device.complete_ops();
        self.state = State::Down(device);
        self.formatted = true;
        self.map_counter = 0;
        self.rewrite_own_files();
    }
}

fn states(store: &WalStore<Device>) -> BTreeMap<GroupId, RecoveredLog> {
    store.groups().iter().map(|(group, state)| (*group, state.recovered())).collect()
}

fn incarnations(states: &BTreeMap<GroupId, RecoveredLog>) -> BTreeMap<GroupId, Incarnation> {
    states.iter().map(|(group, state)| (*group, state.incarnation)).collect()
}

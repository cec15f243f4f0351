//! A test node's disk.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use drachma_ledger::Ledger;
use drachma_ledger::lsm::copy::{CopyStore, MemoryCopies};
use drachma_ledger::lsm::{MemoryDevice, MemoryFile, RowDevice, RowFile, StorageTask};
use drachma_ledger::snapshot::{Snapshot, file};
use drachma_protocol::durable::PersistToken;
use drachma_protocol::format::NEXT;
use drachma_protocol::ids::{ClusterId, Slot};
use drachma_protocol::log::lineage::Leadership;
use drachma_protocol::log::record::{LogDamage, RecoveredLog, TruncationRecord, WalRecord};

use super::{GROUP, genesis};

/// Records in order. Those up to `synced` survive a crash.
#[derive(Default)]
pub(super) struct Disk {
    pub(super) incarnation: u128,
    pub(super) records: Vec<WalRecord>,
    pub(super) synced: usize,
    // Set if the end is unreadable; true if that part was synced.
    pub(super) doubt: Option<bool>,
    // The chosen entries that cannot be read.
    pub(super) holes: Vec<Range<Slot>>,
    pub(super) hold: bool,
    // Whether the program on it knows the test format version.
    pub(super) is_upgraded: bool,
    // Tasks that read pages, while these reads hang.
    pub(super) unread: Option<Vec<StorageTask>>,
    pub(super) starts: u64,
    // Its configured wait after a start, in milliseconds.
    pub(super) start_wait: u64,
    // The durable snapshots, each as its pieces, and the one being written.
    pub(super) snapshots: BTreeMap<Slot, Vec<Bytes>>,
    pub(super) snapshot: Option<Snapshot>,
    // Each token, with the number of records up to it.
    pub(super) writing: VecDeque<(PersistToken, usize)>,
    // The number of history files created so far, those that snapshots link, and those copied from a peer.
    pub(super) created: u64,
    pub(super) linked: Vec<Arc<dyn RowFile>>,
    pub(super) copies: MemoryCopies,
}

impl RowDevice for Disk {
    type Error = Infallible;
    type File = MemoryFile;

    fn create(&mut self) -> Result<MemoryFile, Infallible> {
        self.created += 1;
        Ok(MemoryFile { number: ((self.incarnation as u64) << 16) + self.created, bytes: Vec::new() })
    }

    fn append(&mut self, file: &mut MemoryFile, bytes: &[u8]) -> Result<(), Infallible> {
        MemoryDevice::default().append(file, bytes)
    }

    fn copies(&mut self) -> Option<&mut dyn CopyStore> {
        Some(&mut self.copies)
    }
}

impl Disk {
    /// The state that recovery finds, derived from the meaning of the records.
    pub(super) fn recover(&mut self) -> (RecoveredLog, Vec<Bytes>) {
        self.records.truncate(self.synced);
        self.writing.clear();
        if let Some(rot) = self.doubt.take() {
            if rot {
                self.records.pop();
            }
            self.records.push(WalRecord::Doubt(TruncationRecord::default()));
            self.synced = self.records.len();
        }
        let mut found = RecoveredLog::default();
        let mut log: Vec<Bytes> = Vec::new();
        for record in &self.records {
            match record {
                WalRecord::Promise(ballot) => found.promise = found.promise.max(*ballot),
                WalRecord::Remember(rows) => found.remembered.clone_from(rows),
                WalRecord::Neighbours(rows) => found.neighbours.clone_from(rows),
                WalRecord::Claims(claims) => found.claims.clone_from(claims),
                WalRecord::Skip(other) => found.skipped = *other,
                WalRecord::Accept(accept) => {
                    assert_eq!(accept.slot, Slot(log.len() as u64), "accepts are contiguous");
                    log.push(accept.entry.clone());
                    found.reached = found.reached.max(Slot(log.len() as u64));
                    found.chosen = found.chosen.max(accept.chosen);
                }
                WalRecord::Synchronise(sync) => {
                    log.truncate(sync.from.0 as usize);
                    log.extend(sync.entries.iter().cloned());
                    found.accepted = sync.ballot;
                    found.reached = Slot(log.len() as u64);
                    found.promise = found.promise.max(sync.ballot);
                    found.chosen = found.chosen.max(sync.chosen);
                    found.maybe_truncated = false;
                    found.lost_tail = false;
                }
                WalRecord::Learn(learn) => {
                    let start = learn.start.0 as usize;
                    for (index, entry) in learn.entries.iter().enumerate() {
                        if log.get(start + index).is_some_and(|own| own != entry) {
                            log.truncate(start + index);
                        }
                        if log.len() == start + index {
                            log.push(entry.clone());
                        }
                    }
                    found.chosen = found.chosen.max(learn.start.plus(learn.entries.len()));
                }
                WalRecord::Chosen(chosen) => found.chosen = found.chosen.max(*chosen),
                WalRecord::Doubt(doubt) => {
                    found.maybe_truncated = true;
                    found.lost_tail = found.lost_tail || doubt.lost_tail;
                }
                WalRecord::Snapshot(slot) => {
                    found.start = *slot;
                    found.chosen = found.chosen.max(*slot);
                    // Entries that this replica never had.
                    log.resize(log.len().max(slot.0 as usize), Bytes::new());
                }
                WalRecord::Base(_) => unreachable!("only the log itself writes bases"),
            }
        }
        found.chosen = found.chosen.min(Slot(log.len() as u64));
        // As for a replica that has fetched its snapshot: earlier entries are not known.
        found.leadership = Leadership::among(found.start, &log[found.start.0 as usize..found.chosen.0 as usize]).last();
        found.tail = log[found.chosen.0 as usize..].to_vec();
        found.damage = self.damage();
        (found, log)
    }

    pub(super) fn damage(&self) -> LogDamage {
        LogDamage { holes: self.holes.clone(), until: self.holes.last().map(|hole| hole.end).unwrap_or_default() }
    }

    /// Provably loses the records from the one that has accepted a slot on. The promise has a second copy.
    pub(super) fn lose(&mut self, slot: Slot) {
        let promise = self.recover().0.promise;
        let is_it = |record: &WalRecord| matches!(record, WalRecord::Accept(accept) if accept.slot == slot);
        self.records.truncate(self.records.iter().position(is_it).expect("the slot was accepted"));
        self.records.extend([WalRecord::Doubt(TruncationRecord { lost_tail: true }), WalRecord::Promise(promise)]);
        self.synced = self.records.len();
    }

    /// A copy of its contents. A replica that starts from a copy gets other random numbers than one that starts from
    /// the original.
    pub(super) fn copy(&self) -> Disk {
        Disk {
            incarnation: self.incarnation,
            records: self.records[..self.synced].to_vec(),
            synced: self.synced,
            starts: self.starts + 50,
            snapshots: self.snapshots.clone(),
            created: self.created,
            linked: self.linked.clone(),
            ..Disk::default()
        }
    }

    /// Completes the snapshot that is being written.
    pub(super) fn write_snapshot(&mut self) -> Option<Slot> {
        let snapshot = self.snapshot.take()?;
        let slot = snapshot.slot();
        self.linked.extend(snapshot.files().cloned());
        let mut writer = file::SnapshotWriter::new(ClusterId(1), GROUP, snapshot);
        let pieces = std::iter::from_fn(|| writer.next_piece()).map(Bytes::from).collect();
        self.snapshots.insert(slot, pieces);
        Some(slot)
    }

    pub(super) fn piece(&self, slot: Slot, offset: u64) -> Option<Bytes> {
        let mut at = 0;
        let pieces = self.snapshots.get(&slot)?.iter();
        let mut found = pieces.skip_while(|piece| {
            let before = at < offset;
            at += if before { piece.len() as u64 } else { 0 };
            before
        });
        found.next().filter(|_| at == offset).cloned()
    }

    pub(super) fn load(&self, slot: Slot, seed: u64) -> Ledger {
        let mut loader = file::SnapshotReader::new(slot, seed, &genesis(), 16).with_supported_format(NEXT);
        let pieces = self.snapshots.get(&slot).expect("a snapshot is durable before its record");
        let mut pieces = pieces.iter().skip(1);
        loop {
            let piece = pieces.next().expect("the last piece completes the snapshot");
            if let Some(ledger) = loader.push(piece).expect("a written snapshot can be read") {
                return *ledger;
            }
            let mut open = |number| self.linked.iter().find(|file| file.number() == number).cloned();
            loader.open_linked(&mut open).expect("the files are of this version");
        }
    }
}

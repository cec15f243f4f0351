//! The disk of a node in the model: written and durable records.

use bytes::Bytes;

use drachma_ledger::wal::index::RecordPosition;
use drachma_ledger::wal::state::{self, GroupLog};
use drachma_protocol::durable::PersistToken;
use drachma_protocol::log::record::{RecoveredLog, TruncationRecord, WalRecord};

use crate::model::shared::{Hashed, digest};

/// An entry of the log with its digest.
pub(super) type Entry = Hashed<Bytes>;

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// The sum of the synced records, as recovery finds it.
    durable: GroupLog,
    /// Every entry of the synced log, including the chosen ones.
    synced: Vec<Entry>,
    /// Every entry of the log as the replica sees it.
    written: Vec<Entry>,
    /// Written but not synced.
    writing: Vec<(PersistToken, Vec<WalRecord>)>,
    /// What remains if the last record with entries turns out to be damaged. Kept only while that may happen.
    intact: Option<Box<(GroupLog, Vec<Entry>)>>,
    /// The tail of the log was lost, and no synced synchronisation has restored it.
    in_doubt: bool,
    /// The states to which a proven loss may roll the log back: after its first write of entries, and before its last.
    /// `None` if losses are not proven.
    rollback_points: Option<Vec<(GroupLog, Vec<Entry>)>>,
}

impl Disk {
    /// An empty disk. A loss is *proven* if recovery knows that records are missing, rather than only suspecting it.
    pub(super) fn new(are_losses_proven: bool) -> Disk {
        Disk { rollback_points: are_losses_proven.then(Vec::new), ..Disk::default() }
    }

    /// Writes records. A crash loses them until they are synced.
    pub(super) fn write(&mut self, token: PersistToken, records: Vec<WalRecord>) {
        for record in &records {
            write_entries(&mut self.written, record);
        }
        self.writing.push((token, records));
    }

    /// Whether a crash would lose anything.
    pub(super) fn is_dirty(&self) -> bool {
        !self.writing.is_empty()
    }

    /// Makes everything durable; returns the last token given for it, if any. With `rots`, the last record may be
    /// damaged later.
    ///
    /// # Errors
    /// If the records do not follow from the previous ones: a bug in the replica.
    pub(super) fn sync(&mut self, rots: bool) -> Result<Option<PersistToken>, String> {
        let mut last = None;
        if !rots {
            self.intact = None;
        }
        for (token, records) in std::mem::take(&mut self.writing) {
            for record in &records {
                if rots && state::entries(record.clone()).is_some() {
                    self.intact = Some(Box::new((self.durable.clone(), self.synced.clone())));
                }
                if !record.entries().is_empty()
                    && !self.synced.is_empty()
                    && let Some(points) = &mut self.rollback_points
                {
                    points.truncate(1);
                    points.push((self.durable.clone(), self.synced.clone()));
                }
                let nowhere = RecordPosition { segment: 0, offset: 0 };
                self.in_doubt &= !matches!(record, WalRecord::Synchronise(_));
                self.durable.apply(record, nowhere).map_err(|violation| violation.to_string())?;
                write_entries(&mut self.synced, record);
            }
            last = Some(token);
        }
        Ok(last)
    }

    /// The node goes down and loses everything not synced.
    pub(super) fn crash(&mut self, rots: bool) {
        self.writing.clear();
        if !rots {
            self.intact = None;
        }
        self.written.clone_from(&self.synced);
    }

    /// Whether the last record with entries may be damaged.
    pub(super) fn can_rot(&self) -> bool {
        self.intact.is_some()
    }

    /// The node goes down, and the last synced record with entries is found damaged. It is cut off with everything
    /// after it, and the log has a possibly truncated tail. The promise survives, because it is stored a second time
    /// outside the log.
    pub(super) fn rot(&mut self) {
        let intact = self.intact.take();
        self.roll_back(intact.map(|intact| *intact));
    }

    /// The disks that a proven loss may leave.
    pub(super) fn losses(&self) -> impl Iterator<Item = Disk> {
        self.rollback_points.iter().flatten().map(|point| {
            let mut disk = self.clone();
            disk.roll_back(Some(point.clone()));
            disk
        })
    }

    /// Identifies the disks that a proven loss may leave.
    pub(super) fn losses_digest(&self) -> u128 {
        digest(&self.losses().map(|disk| disk.durable_digest()).collect::<Vec<_>>())
    }

    fn roll_back(&mut self, point: Option<(GroupLog, Vec<Entry>)>) {
        let promise = self.durable.promise();
        if let Some(point) = point {
            (self.durable, self.synced) = point;
        }
        self.crash(false);
        self.in_doubt = true;
        for record in [
            WalRecord::Promise(promise),
            WalRecord::Doubt(TruncationRecord { lost_tail: self.rollback_points.is_some() }),
        ] {
            let nowhere = RecordPosition { segment: 0, offset: 0 };
            self.durable.apply(&record, nowhere).expect("promises and doubts may follow any record");
        }
    }

    /// Whether the log may have a truncated tail.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.in_doubt
    }

    /// What a starting node recovers.
    pub(super) fn recovered(&self) -> RecoveredLog {
        self.durable.recovered()
    }

    pub(super) fn durable_digest(&self) -> u128 {
        let RecoveredLog { promise, accepted, chosen, maybe_truncated, lost_tail, reached, remembered, .. } =
            self.recovered();
        let entries: Vec<u128> = self.synced.iter().map(Hashed::digest).collect();
        digest(&(promise, accepted, chosen, maybe_truncated, lost_tail, reached, remembered, entries))
    }

    pub(super) fn synced_len(&self) -> u64 {
        self.durable.len().0
    }

    pub(super) fn log(&self) -> &[Entry] {
        &self.written
    }
}

/// The log after a record, as [`GroupLog`] computes it, but with the chosen entries kept.
fn write_entries(log: &mut Vec<Entry>, record: &WalRecord) {
    let whole = matches!(record, WalRecord::Synchronise(_));
    let Some((start, entries)) = state::entries(record.clone()) else { return };
    let start = start.0 as usize;
    let end = start + entries.len();
    for (index, entry) in entries.into_iter().enumerate() {
        let slot = start + index;
        let entry = Hashed::new(entry);
        if log.get(slot).is_some_and(|own| *own != entry) {
            log.truncate(slot);
        }
        if log.len() == slot {
            log.push(entry);
        }
    }
    if whole {
        log.truncate(end);
    }
}

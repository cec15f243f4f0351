//! A naive model of a group's log: the reference for what the store reads and recovers.

use bytes::Bytes;

use drachma_protocol::ids::{Ballot, Slot};
use drachma_protocol::log::record::{LearnRecord, RecoveredLog, SynchroniseRecord, WalRecord};

/// The state after some records, with the whole log.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ReferenceLog {
    promise: Ballot,
    accepted: Ballot,
    chosen: Slot,
    /// Earlier entries are in a snapshot on the disk; this reference keeps them.
    pub(super) start: Slot,
    pub(super) log: Vec<Bytes>,
    /// The entries in the longest snapshot that was begun.
    pub(super) snapshotted: Vec<Bytes>,
}

impl ReferenceLog {
    /// Applies a record.
    ///
    /// # Errors
    /// If it does not follow from the previous ones: a bug in the replica.
    pub(super) fn apply(&mut self, record: &WalRecord) -> Result<(), String> {
        match record {
            WalRecord::Promise(ballot) if *ballot < self.promise => {
                return Err(format!("promises {ballot} after {}", self.promise));
            }
            WalRecord::Promise(ballot) => self.promise = *ballot,
            WalRecord::Accept(accept) => {
                if accept.slot != self.length() {
                    return Err(format!("accepts slot {} with a log of {}", accept.slot, self.length()));
                }
                self.log.push(accept.entry.clone());
                self.raise_chosen(accept.chosen)?;
            }
            WalRecord::Synchronise(record) => self.synchronise(record)?,
            WalRecord::Learn(record) => self.learn(record)?,
            WalRecord::Chosen(chosen) => self.raise_chosen(*chosen)?,
            WalRecord::Doubt(_)
            | WalRecord::Remember(_)
            | WalRecord::Neighbours(_)
            | WalRecord::Claims(_)
            | WalRecord::Skip(_) => {}
            WalRecord::Base(_) => return Err("writes a base, which is the log's own".to_owned()),
            WalRecord::Snapshot(slot) => {
                if *slot < self.start || *slot > self.length() {
                    return Err(format!("begins its log at {slot} instead of {}", self.start));
                }
                self.start = *slot;
                self.chosen = self.chosen.max(*slot);
            }
        }
        Ok(())
    }

    /// A snapshot at `slot` replaces entries. Entries that were never here are taken from `chosen`. Accepted entries
    /// beyond the snapshot stay.
    pub(super) fn fill(&mut self, slot: Slot, chosen: &[Bytes]) -> Result<(), String> {
        // A witness may delete entries that it has, and that are chosen, before any replica has applied them.
        let is_own = self.log.len() >= slot.0 as usize;
        let from = self.chosen.0 as usize;
        let until = (slot.0 as usize).min(if is_own { chosen.len() } else { usize::MAX });
        if until <= from {
            return Ok(());
        }
        let Some(entries) = chosen.get(from..until) else {
            return Err(format!("has a snapshot at {slot}, and only {} entries were ever applied", chosen.len()));
        };
        let kept = self.log.split_off(self.log.len().min(until));
        self.log.truncate(from);
        self.log.extend_from_slice(entries);
        self.log.extend(kept);
        Ok(())
    }

    fn synchronise(&mut self, record: &SynchroniseRecord) -> Result<(), String> {
        if record.from < self.chosen || record.from > self.length() {
            let chosen = self.chosen;
            let length = self.length();
            return Err(format!("is synchronised from {} with {chosen} chosen of {length}", record.from));
        }
        if record.ballot < self.accepted || record.ballot < self.promise {
            return Err(format!("is synchronised under {} after {}", record.ballot, self.promise));
        }
        self.log.truncate(record.from.0 as usize);
        self.log.extend(record.entries.iter().cloned());
        self.accepted = record.ballot;
        self.promise = record.ballot;
        self.raise_chosen(record.chosen)
    }

    fn learn(&mut self, record: &LearnRecord) -> Result<(), String> {
        // A replica may know of more chosen entries than it has written.
        if record.start < self.chosen || record.start > self.length() {
            let chosen = self.chosen;
            let length = self.length();
            return Err(format!("learns from {} with {chosen} chosen of {length}", record.start));
        }
        let start = record.start.0 as usize;
        let overlap = record.entries.len().min(self.log.len() - start);
        if self.log[start..start + overlap] != record.entries[..overlap] {
            self.log.truncate(start);
        }
        let known = self.log.len() - start;
        self.log.extend(record.entries.iter().skip(known).cloned());
        self.raise_chosen(record.start.plus(record.entries.len()))
    }

    fn raise_chosen(&mut self, chosen: Slot) -> Result<(), String> {
        if chosen > self.length() {
            return Err(format!("has {chosen} chosen with a log of {}", self.length()));
        }
        self.chosen = self.chosen.max(chosen);
        Ok(())
    }

    fn length(&self) -> Slot {
        Slot(self.log.len() as u64)
    }

    /// The existing entries in `[from, until)`.
    pub(super) fn entries(&self, from: Slot, until: Slot) -> &[Bytes] {
        let until = (until.0 as usize).min(self.log.len());
        &self.log[(from.0 as usize).min(until)..until]
    }

    /// Continues with the recovered log. Nothing `acknowledged` may be missing, unless the log reports a possibly
    /// truncated tail; a promise must not be missing even then.
    ///
    /// # Errors
    /// What is missing.
    pub(super) fn resume(&mut self, acknowledged: &RecoveredLog, found: &RecoveredLog) -> Result<(), String> {
        if found.promise < acknowledged.promise {
            return Err(format!("has promised {} and remembers {}", acknowledged.promise, found.promise));
        }
        if found.start > self.start && found.start.0 as usize <= self.snapshotted.len() {
            self.fill(found.start, &self.snapshotted.clone())?;
        }
        if found.chosen > self.length() {
            return Err(format!("recovers {} chosen entries and never had more than {}", found.chosen, self.length()));
        }
        if !found.maybe_truncated {
            // With a possibly truncated tail the last record may be missing, even if it is that of a snapshot.
            if found.start < acknowledged.start {
                return Err(format!("its log began at {} and now at {}", acknowledged.start, found.start));
            }
            covers(acknowledged, found)?;
        }
        self.log.truncate(found.chosen.0 as usize);
        self.log.extend(found.tail.iter().cloned());
        self.promise = found.promise;
        self.accepted = found.accepted;
        self.start = found.start;
        self.chosen = found.chosen;
        Ok(())
    }
}

/// Checks that everything acknowledged was found.
fn covers(acknowledged: &RecoveredLog, found: &RecoveredLog) -> Result<(), String> {
    let length = |state: &RecoveredLog| state.chosen.plus(state.tail.len());
    let have = format!("{} of {} under {}", found.chosen, length(found), found.accepted);
    let had = format!("{} of {} under {}", acknowledged.chosen, length(acknowledged), acknowledged.accepted);
    let less = found.accepted < acknowledged.accepted || found.chosen < acknowledged.chosen;
    // Only chosen entries may replace accepted ones under the same ballot.
    let same = (found.accepted, found.chosen) == (acknowledged.accepted, acknowledged.chosen);
    if less || (same && !found.tail.starts_with(&acknowledged.tail)) {
        return Err(format!("has acknowledged {had} and recovers {have}"));
    }
    Ok(())
}

//! Damage to stored bytes, kept beside them.
//!
//! A file keeps what was written to it, and its faults change what a read returns. So the simulator always knows what
//! is damaged and what was there. A fault ends with its file, or when its bytes are written again.

use std::fmt;
use std::ops::Range;

use drachma_ledger::snapshot::HistoryLog;
use drachma_ledger::wal::device::fill_unreadable;
use drachma_protocol::ids::{GroupId, Slot};

use super::device::File;

/// A file into which faults can be injected.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum FaultTarget {
    /// One with a name of its own.
    File(File),
    /// A file of the history, by its number.
    History(u64),
}

impl fmt::Display for FaultTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FaultTarget::File(file) => write!(f, "{file:?}"),
            FaultTarget::History(number) => write!(f, "history file {number:016x}"),
        }
    }
}

/// What a fault does to its file.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum FaultEffect {
    /// The bytes at this offset are replaced.
    Bytes(usize, Vec<u8>),
    /// A read of these bytes fails.
    Unreadable(Range<usize>),
    /// The file ends here.
    Cut(usize),
    /// The file has no name any more.
    Missing,
    /// The file is still the one that it should have replaced.
    Stale(Vec<u8>),
}

impl FaultEffect {
    /// The bytes that it takes from a file of this size.
    pub fn range(&self, size: usize) -> Range<usize> {
        match self {
            FaultEffect::Bytes(offset, bytes) => *offset..offset + bytes.len(),
            FaultEffect::Unreadable(range) => range.clone(),
            FaultEffect::Cut(left) => *left..size,
            FaultEffect::Missing | FaultEffect::Stale(_) => 0..size,
        }
    }

    /// The same change without the bytes at its ends that are as `written`; nothing if all are.
    pub fn narrowed(self, written: &[u8]) -> Option<FaultEffect> {
        match self {
            FaultEffect::Bytes(at, bytes) => {
                let differing = || (0..bytes.len()).filter(|n| bytes[*n] != written[at + n]);
                let first = differing().next()?;
                let last = differing().next_back()?;
                Some(FaultEffect::Bytes(at + first, bytes[first..=last].to_vec()))
            }
            FaultEffect::Stale(bytes) if bytes == written => None,
            other => Some(other),
        }
    }
}

/// What a node may have lost with a fault, at most.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum PossibleLoss {
    /// Nothing: it has a mirror, or can derive the file.
    Nothing,
    /// Rows of a group's history. They were there when the group had applied this many entries.
    Rows(GroupId, HistoryLog, Range<u64>, Slot),
    /// Entries of each of these groups.
    Entries(Vec<(GroupId, Range<Slot>)>),
    /// The snapshot of a group at this slot, and with it the way to its rows.
    State(GroupId, Slot),
    /// A second copy of a promise.
    Promise,
    /// The last copy of its map or identity.
    Node,
}

/// What a fault may do to the votes of its node at the next start.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum VoteRisk {
    None,
    /// Its replicas may be in doubt, as after a torn write, although they have lost nothing.
    Doubt,
    /// They may have lost what they have acknowledged.
    Loss,
}

#[derive(Clone, Debug)]
pub struct DiskFault {
    /// Its number in the run.
    pub id: u64,
    pub effect: FaultEffect,
    /// The data that may be lost through it.
    pub loss: PossibleLoss,
    /// How it may affect the replica's votes.
    pub risk: VoteRisk,
    pub is_read: bool,
}

impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.effect {
            FaultEffect::Bytes(at, bytes) if bytes.iter().all(|byte| *byte == 0) => {
                write!(f, "{} zeros at {at}", bytes.len())
            }
            FaultEffect::Bytes(at, bytes) => write!(f, "{} other bytes at {at}", bytes.len()),
            FaultEffect::Stale(_) => write!(f, "Stale"),
            other => write!(f, "{other:?}"),
        }?;
        write!(f, ", may lose {:?}, risk {:?}", self.loss, self.risk)
    }
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ReadResult {
    /// The number of bytes, which is smaller than requested only at the end of the file.
    pub count: usize,
    /// Whether some of them were unreadable. Garbage stands in their place.
    pub has_failed: bool,
}

/// The faults of a file, oldest first.
#[derive(Clone, Debug, Default)]
pub struct FileFaults(pub Vec<DiskFault>);

impl FileFaults {
    /// Whether the file has lost its name.
    pub fn is_missing(&self) -> bool {
        self.0.iter().any(|fault| fault.effect == FaultEffect::Missing)
    }

    /// Looks the file up by its name; returns whether it is there.
    pub fn look_up(&mut self) -> bool {
        for fault in self.0.iter_mut().filter(|fault| fault.effect == FaultEffect::Missing) {
            fault.is_read = true;
        }
        !self.is_missing()
    }

    /// The size of a file that was written with `size` bytes.
    pub fn size(&self, size: usize) -> usize {
        self.0.iter().fold(size, |size, fault| match &fault.effect {
            FaultEffect::Cut(left) => size.min(*left),
            FaultEffect::Stale(bytes) => bytes.len(),
            _ => size,
        })
    }

    /// Reads from `offset` on in a file to which `written` was written.
    pub fn read(&mut self, written: &[u8], offset: usize, into: &mut [u8]) -> ReadResult {
        let stale =
            self.0.iter().rev().find_map(|fault| {
                if let FaultEffect::Stale(bytes) = &fault.effect { Some(bytes.clone()) } else { None }
            });
        let written = stale.as_deref().unwrap_or(written);
        let rest = written[..self.size(written.len())].get(offset..).unwrap_or_default();
        let mut read = ReadResult { count: rest.len().min(into.len()), has_failed: false };
        into[..read.count].copy_from_slice(&rest[..read.count]);
        for fault in &mut self.0 {
            let range = fault.effect.range(written.len());
            let from = range.start.max(offset);
            let until = range.end.min(offset + read.count);
            let part = if from < until { &mut into[from - offset..until - offset] } else { &mut [] };
            fault.is_read |= match &fault.effect {
                FaultEffect::Bytes(at, bytes) if from < until => {
                    part.copy_from_slice(&bytes[from - at..until - at]);
                    true
                }
                FaultEffect::Unreadable(_) if from < until => {
                    fill_unreadable(part);
                    read.has_failed = true;
                    true
                }
                other => matches!(other, FaultEffect::Cut(_) | FaultEffect::Stale(_)),
            };
        }
        read
    }

    pub fn read_all(&mut self, written: &[u8], into: &mut Vec<u8>) -> ReadResult {
        into.resize(self.size(written.len()), 0);
        self.read(written, 0, into)
    }

    /// Ends the faults in bytes that are written again. `written` is the file afterwards.
    pub fn overwrite(&mut self, written: &[u8], range: &Range<usize>) {
        for fault in std::mem::take(&mut self.0) {
            let own = fault.effect.range(written.len());
            if range.end <= own.start {
                self.0.push(fault);
                continue;
            }
            let parts = [own.start..range.start.min(own.end), range.end.max(own.start)..own.end];
            for part in parts.into_iter().filter(|part| !part.is_empty()) {
                let change = match &fault.effect {
                    FaultEffect::Bytes(at, bytes) => {
                        FaultEffect::Bytes(part.start, bytes[part.start - at..part.end - at].into())
                    }
                    FaultEffect::Unreadable(_) => FaultEffect::Unreadable(part.clone()),
                    // A write beyond the end leaves zeros before it.
                    FaultEffect::Cut(_) | FaultEffect::Missing | FaultEffect::Stale(_) => {
                        FaultEffect::Bytes(part.start, vec![0; part.len()])
                    }
                };
                if !matches!(&change, FaultEffect::Bytes(_, bytes) if *bytes == written[part]) {
                    self.0.push(DiskFault { effect: change, ..fault.clone() });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_faults(changes: impl IntoIterator<Item = FaultEffect>) -> FileFaults {
        let fault = |change| DiskFault {
            id: 0,
            effect: change,
            loss: PossibleLoss::Nothing,
            risk: VoteRisk::None,
            is_read: false,
        };
        FileFaults(changes.into_iter().map(fault).collect())
    }

    #[test]
    fn a_read_sees_the_faults_in_its_bytes_and_no_others() {
        let mut faults =
            file_faults([FaultEffect::Bytes(1, vec![7, 7]), FaultEffect::Unreadable(4..5), FaultEffect::Cut(6)]);
        let written = [1; 8];
        let mut into = [0; 2];
        assert_eq!((faults.read(&written, 2, &mut into), into), (ReadResult { count: 2, has_failed: false }, [7, 1]));
        assert!(faults.0[0].is_read && !faults.0[1].is_read);
        let mut all = Vec::new();
        assert_eq!(faults.read_all(&written, &mut all), ReadResult { count: 6, has_failed: true });
        assert_eq!(all, [1, 7, 7, 1, 0xff, 1]);
    }

    #[test]
    fn a_fault_ends_where_its_bytes_are_written_again() {
        let mut faults = file_faults([FaultEffect::Missing]);
        let written = [1, 1, 0, 0, 2, 2];
        let mut all = Vec::new();
        faults.overwrite(&written, &(4..6));
        faults.read_all(&written, &mut all);
        assert!(faults.look_up() && all == [0, 0, 0, 0, 2, 2]);
        faults.overwrite(&written, &(0..2));
        assert!(faults.0.is_empty());
    }
}

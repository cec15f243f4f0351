//! Reports of damage on a disk: what is open, what is lost, and how much was found and repaired.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Maximum number of holes that a [`DamageStatus`] lists.
pub const HOLES_LIMIT: usize = 32;

/// The damage of a replica, or of the files that a node's replicas share. The counters count files, and begin at 0 in
/// each process.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct DamageStatus {
    /// The files that were found damaged or missing. A file counts once, however many of its pages are bad.
    pub found: u64,
    /// The damaged files that were repaired, or are no longer needed.
    pub repaired: u64,
    /// The damaged files that an earlier repair had written.
    pub relapses: u64,
    pub open: u64,
    /// The first [`HOLES_LIMIT`] of them, lost ones first.
    pub holes: Vec<Hole>,
}

/// Damaged data that is not repaired yet.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Hole {
    /// What is damaged, such as `rows of postings`, `log entries` or `the snapshot`.
    pub what: String,
    /// The position of the first missing row or entry.
    pub start: u64,
    /// The position after the last one; equal to `start` if the damage is not a range.
    pub end: u64,
    /// Whether no replica has a good copy.
    pub is_lost: bool,
    /// Whether the node has another copy, so that no request waits for the repair.
    pub is_covered: bool,
}

impl Hole {
    /// Rows or entries that a peer must send.
    pub fn range(what: impl Into<String>, Range { start, end }: Range<u64>) -> Hole {
        Hole { what: what.into(), start, end, is_lost: false, is_covered: false }
    }

    /// Something that is needed as a whole, such as an index.
    pub fn whole(what: impl Into<String>) -> Hole {
        Hole::range(what, 0..0)
    }

    /// A file whose contents the node also has in memory, or in a mirror.
    pub fn covered(what: impl Into<String>) -> Hole {
        Hole { is_covered: true, ..Hole::whole(what) }
    }

    /// The same hole, lost or not.
    pub fn lost_if(self, is_lost: bool) -> Hole {
        Hole { is_lost, ..self }
    }
}

impl fmt::Display for Hole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        if self.start < self.end { write!(f, " {} to {}", self.start, self.end - 1) } else { Ok(()) }
    }
}

impl DamageStatus {
    pub fn add(&mut self, hole: Hole) {
        self.open = self.open.saturating_add(1);
        self.list(hole);
    }

    /// Adds the counters and holes of another part.
    pub fn merge(&mut self, other: DamageStatus) {
        self.found = self.found.saturating_add(other.found);
        self.repaired = self.repaired.saturating_add(other.repaired);
        self.relapses = self.relapses.saturating_add(other.relapses);
        self.open = self.open.saturating_add(other.open);
        for hole in other.holes {
            self.list(hole);
        }
    }

    // The limit drops the least serious holes, so the list always shows whether any is lost, or makes requests wait.
    fn list(&mut self, hole: Hole) {
        let rank = |hole: &Hole| (!hole.is_lost, hole.is_covered);
        self.holes.insert(self.holes.partition_point(|listed| rank(listed) <= rank(&hole)), hole);
        self.holes.truncate(HOLES_LIMIT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_serious_holes_stay_listed_beyond_the_limit() {
        let mut status = DamageStatus::default();
        for _ in 0..=HOLES_LIMIT {
            status.add(Hole::covered("the snapshot"));
        }
        let mut other = DamageStatus { found: 2, ..DamageStatus::default() };
        other.add(Hole::range("log entries", 7..9));
        other.add(Hole::range("rows of postings", 64..128).lost_if(true));
        status.merge(other);
        assert_eq!((status.found, status.open, status.holes.len()), (2, HOLES_LIMIT as u64 + 3, HOLES_LIMIT));
        let first: Vec<String> = status.holes.iter().take(3).map(Hole::to_string).collect();
        assert_eq!(first, ["rows of postings 64 to 127", "log entries 7 to 8", "the snapshot"]);
    }
}

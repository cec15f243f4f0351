//! Assesses a disk by the damage of the last day.

use std::collections::{BTreeMap, VecDeque};

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::damage::DamageStatus;
use drachma_protocol::time::{Span, Time};

/// How long damage counts.
const DAY: Span = Span::from_millis(86_400_000);
/// A disk is failing if it damages this many files in a day.
const FAILING_FILES: usize = 10;

/// The recent damage on a node's disk.
#[derive(Clone, Debug, Default)]
pub struct DiskHealth {
    /// The counts of damaged files and of *relapses* (repaired files that were damaged again) that each replica, and
    /// the node itself, has last reported.
    counted: BTreeMap<GroupId, (u64, u64)>,
    /// When the last [`FAILING_FILES`] were found, oldest first.
    found: VecDeque<Time>,
    /// When a hole was last open, or a file found damaged.
    damaged: Option<Time>,
    relapsed: Option<Time>,
}

impl DiskHealth {
    /// Takes in the status of a group's replica, or with [`GroupId::NONE`] that of the node's other files. Returns
    /// whether it has new damage.
    pub fn note(&mut self, now: Time, group: GroupId, status: &DamageStatus) -> bool {
        let (found, relapses) = self.counted.insert(group, (status.found, status.relapses)).unwrap_or_default();
        // A replica that has left the node and come back counts from zero.
        let growth = |before: u64, after: u64| after.checked_sub(before).unwrap_or(after);
        let new = growth(found, status.found);
        self.found.extend(std::iter::repeat_n(now, new.min(FAILING_FILES as u64) as usize));
        self.found.drain(..self.found.len().saturating_sub(FAILING_FILES));
        if growth(relapses, status.relapses) > 0 {
            self.relapsed = Some(now);
        }
        if new > 0 || status.open > 0 {
            self.damaged = Some(now);
        }
        new > 0
    }

    /// How long ago the last damage was open, if that is less than a day.
    pub fn since_damage(&self, now: Time) -> Option<Span> {
        self.damaged.map(|at| now.since(at)).filter(|since| *since < DAY)
    }

    /// Why the disk counts as failing; `None` if it does not.
    pub fn failing(&self, now: Time) -> Option<&'static str> {
        let is_recent = |at: &Time| now.since(*at) < DAY;
        if self.found.len() == FAILING_FILES && self.found.iter().all(is_recent) {
            return Some("ten or more files were damaged within a day");
        }
        self.relapsed.filter(is_recent).map(|_| "a repaired file was damaged again")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000_000;

    #[test]
    fn ten_damaged_files_in_a_day_or_one_relapse_are_a_failing_disk_for_a_day() {
        let mut health = DiskHealth::default();
        // Returns whether there is new damage, whether there is recent damage, and whether the disk is failing.
        let mut note = |hour: u64, group: u16, found, relapses| {
            let status = DamageStatus { found, relapses, ..DamageStatus::default() };
            let now = Time(hour * HOUR);
            (
                health.note(now, GroupId(group), &status),
                health.since_damage(now).is_some(),
                health.failing(now).is_some(),
            )
        };
        assert_eq!(note(0, 1, 0, 0), (false, false, false));
        assert_eq!(note(0, 1, 1, 0), (true, true, false));
        assert_eq!(note(23, 2, 8, 0), (true, true, false));
        assert_eq!(note(24, 1, 2, 0), (true, true, false), "the first one is a day old");
        assert_eq!(note(25, 1, 1, 0), (true, true, true), "a new replica of g1");
        assert_eq!(note(46, 1, 1, 0), (false, true, true));
        assert_eq!(note(47, 1, 1, 0), (false, true, false));
        assert_eq!(note(49, 1, 1, 0), (false, false, false));
        assert_eq!(note(50, 1, 2, 1), (true, true, true));
        assert_eq!(note(74, 1, 2, 1), (false, false, false));
        assert_eq!(note(75, 1, u64::MAX, 1), (true, true, true));
    }
}

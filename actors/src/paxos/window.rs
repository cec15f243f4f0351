//! The in-memory part of a log.

use std::collections::VecDeque;

use bytes::Bytes;
use drachma_protocol::ids::{Ballot, Slot};
use drachma_protocol::log::lineage::{Leadership, LogMark};
use drachma_protocol::message::command::Entry;

/// The entries of a log from `start` on. Earlier ones are only on disk.
///
/// - All entries that are not known to be chosen are here: `start <= chosen <= length`.
/// - `chosen` never decreases, and entries below it never change.
#[derive(Clone, Debug)]
pub(crate) struct LogWindow {
    start: Slot,
    entries: VecDeque<Bytes>,
    bytes: usize,
    chosen: Slot,
    // The ballot of the last leader whose first entry is known to be chosen, as far as those entries were seen here.
    leader: Ballot,
    // That leadership, unless entries were skipped since.
    leadership: Option<Leadership>,
}

impl LogWindow {
    /// A log with `chosen` entries that are chosen and on disk, followed by `tail`. `leader` is the last leader whose
    /// first entry is among the chosen ones.
    pub(crate) fn new(chosen: Slot, leader: Ballot, tail: Vec<Bytes>) -> LogWindow {
        let bytes = tail.iter().map(Bytes::len).sum();
        LogWindow { start: chosen, entries: tail.into(), bytes, chosen, leader, leadership: None }
    }

    /// Sets the leadership of the last chosen entry, if it is known.
    pub(crate) fn led_by(self, leadership: Option<Leadership>) -> LogWindow {
        LogWindow { leadership, ..self }
    }

    /// Identifies the chosen entries, if their last leader's first entry was seen here.
    pub(crate) fn mark(&self) -> Option<LogMark> {
        self.leadership.map(|leadership| LogMark { leadership, length: self.chosen })
    }

    /// The ballot of the last leader whose first entry is before `slot`, which must not be below the chosen length.
    pub(crate) fn leader_before(&self, slot: Slot) -> Ballot {
        assert!(slot >= self.chosen, "earlier leaders are not known");
        self.last_leader(self.chosen, slot)
    }

    fn last_leader(&self, from: Slot, until: Slot) -> Ballot {
        let between = self.entries.iter().skip(from.distance_from(self.start)).take(until.distance_from(from));
        between.filter_map(|entry| Entry::leader(entry)).fold(self.leader, Ballot::max)
    }

    pub(crate) fn start(&self) -> Slot {
        self.start
    }

    pub(crate) fn chosen(&self) -> Slot {
        self.chosen
    }

    pub(crate) fn length(&self) -> Slot {
        self.start.plus(self.entries.len())
    }

    /// The entry at `slot`, if it is in memory.
    pub(crate) fn get(&self, slot: Slot) -> Option<&Bytes> {
        if slot < self.start { None } else { self.entries.get(slot.distance_from(self.start)) }
    }

    /// The entries from `slot` on, as many as fit `bytes`, but at least one.
    ///
    /// # Panics
    /// If `slot` is no longer in memory.
    pub(crate) fn entries_from(&self, slot: Slot, until: Slot, bytes: usize) -> Vec<Bytes> {
        assert!(slot >= self.start, "the caller must check the start");
        let mut taken = 0;
        let wanted = until.distance_from(slot);
        let rest = self.entries.iter().skip(slot.distance_from(self.start)).take(wanted);
        rest.take_while(|entry| {
            let fits = taken == 0 || taken + entry.len() <= bytes;
            taken += entry.len();
            fits
        })
        .cloned()
        .collect()
    }

    pub(crate) fn append(&mut self, entry: Bytes) {
        self.bytes += entry.len();
        self.entries.push_back(entry);
    }

    /// Removes all entries from `slot` on.
    ///
    /// # Panics
    /// If any of them is known to be chosen.
    pub(crate) fn truncate(&mut self, slot: Slot) {
        assert!(slot >= self.chosen, "chosen entries are never removed");
        while self.length() > slot {
            let Some(entry) = self.entries.pop_back() else { return };
            self.bytes -= entry.len();
        }
    }

    /// Raises the chosen length. Ignores lower values.
    ///
    /// # Panics
    /// If the log is shorter.
    pub(crate) fn choose(&mut self, chosen: Slot) {
        assert!(chosen <= self.length(), "the chosen length is at most the length of the log");
        let newly_chosen =
            self.entries.iter().skip(self.chosen.distance_from(self.start)).take(chosen.distance_from(self.chosen));
        for leadership in Leadership::among(self.chosen, newly_chosen) {
            self.leader = self.leader.max(leadership.ballot);
            self.leadership = Some(leadership);
        }
        self.chosen = self.chosen.max(chosen);
    }

    /// Moves the start to `slot`, because everything before it is chosen and in a snapshot. Later entries stay.
    pub(crate) fn skip_to(&mut self, slot: Slot) {
        if slot > self.chosen {
            self.leadership = None;
        }
        while self.start < slot {
            match self.entries.pop_front() {
                Some(entry) => {
                    self.bytes -= entry.len();
                    self.start = self.start.next();
                }
                None => self.start = slot,
            }
        }
        self.chosen = self.chosen.max(slot);
    }

    /// Frees entries below `limit` until about `keep` bytes remain.
    pub(crate) fn trim(&mut self, limit: Slot, keep: usize) {
        let limit = limit.min(self.chosen);
        while self.bytes > keep && self.start < limit {
            let Some(entry) = self.entries.pop_front() else { return };
            self.bytes -= entry.len();
            self.start = self.start.next();
        }
    }

    /// Asserts the invariants. Takes constant time.
    pub(crate) fn check(&self) {
        assert!(self.start <= self.chosen, "entries that are not chosen are in memory");
        assert!(self.chosen <= self.length(), "chosen entries are in the log");
        assert!(self.bytes == 0 || !self.entries.is_empty(), "only entries have a size");
    }

    pub(crate) fn bytes_from(&self, slot: Slot) -> usize {
        self.entries.iter().skip(slot.distance_from(self.start)).map(Bytes::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(len: usize) -> Bytes {
        Bytes::from(vec![7; len])
    }

    #[test]
    fn entries_come_and_go_at_both_ends() {
        let mut window = LogWindow::new(Slot(5), Ballot::default(), vec![entry(1), entry(2)]);
        assert_eq!((window.start(), window.chosen(), window.length()), (Slot(5), Slot(5), Slot(7)));
        window.append(entry(3));
        window.truncate(Slot(6));
        window.append(entry(4));
        window.choose(Slot(7));
        window.choose(Slot(6));
        assert_eq!(window.chosen(), Slot(7));
        assert_eq!(window.get(Slot(6)).map(Bytes::len), Some(4));
        assert_eq!(window.entries_from(Slot(5), Slot(9), 1).len(), 1);
        assert_eq!(window.entries_from(Slot(5), Slot(9), 5).len(), 2);
        window.trim(Slot(6), 0);
        assert_eq!((window.start(), window.get(Slot(5))), (Slot(6), None));
        window.trim(Slot(100), 0);
        assert_eq!(window.start(), Slot(7));
    }

    #[test]
    fn a_snapshot_takes_the_place_of_what_lies_before_it_and_leaves_the_rest() {
        for (slot, left, length) in [(6, 1, 7), (7, 0, 7), (9, 0, 9)] {
            let mut window = LogWindow::new(Slot(5), Ballot::default(), vec![entry(1), entry(2)]);
            window.skip_to(Slot(slot));
            window.skip_to(Slot(3));
            assert_eq!((window.start(), window.chosen(), window.length()), (Slot(slot), Slot(slot), Slot(length)));
            assert_eq!(window.bytes_from(Slot(0)), 2 * left);
        }
    }

    #[test]
    #[should_panic(expected = "chosen entries are never removed")]
    fn truncating_chosen_entries_panics() {
        let mut window = LogWindow::new(Slot(0), Ballot::default(), vec![entry(1), entry(1)]);
        window.choose(Slot(2));
        window.truncate(Slot(1));
    }
}

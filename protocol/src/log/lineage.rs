//! Detects whether two logs share their chosen entries, without comparing the entries.
//!
//! A log consists of leaderships: a leader's first entry, and the entries up to the next such entry. One leader writes
//! one sequence, so two logs that have the same leadership at a position are equal up to there. Chosen entries never
//! differ, unless a majority has forgotten them: with old copies of disks, or after a power loss without `fsync`.

use super::entry;
use crate::ids::{Ballot, Slot};
use crate::time::Date;
use crate::wire::codec::wire_struct;

/// The number of leaderships that a [`Lineage`] keeps. A fork that is older than these goes undetected.
const LEADERSHIPS_LIMIT: usize = 64;

/// Identifies a leader's first entry.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Leadership {
    pub ballot: Ballot,
    /// The entry's position.
    pub slot: Slot,
    /// The entry's date. An old copy of a disk has forgotten its ballots, and may use one again at the same position.
    pub date: Date,
}
wire_struct!(Leadership { ballot, slot, date });

impl Leadership {
    /// The leaderships that begin among `entries`, of which the first is at `start`.
    pub fn among<E: AsRef<[u8]>>(
        start: Slot,
        entries: impl IntoIterator<Item = E>,
    ) -> impl Iterator<Item = Leadership> {
        entries.into_iter().enumerate().filter_map(move |(index, bytes)| {
            let (ballot, date) = entry::leader_start(bytes.as_ref())?;
            Some(Leadership { ballot, slot: start.plus(index), date })
        })
    }
}

/// Identifies the chosen entries of a log.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct LogMark {
    /// The leadership of the last chosen entry.
    pub leadership: Leadership,
    /// The number of chosen entries.
    pub length: Slot,
}
wire_struct!(LogMark { leadership, length });

/// Where a full replica's log begins, and how others recognise the chosen entries before that in their own logs.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct LogStart {
    /// The position of the replica's first entry.
    pub start: Slot,
    pub applied: Slot,
    /// The ballot of the last leader whose first entry is among the applied ones.
    pub leader: Ballot,
}
wire_struct!(LogStart { start, applied, leader });

/// The last leaderships of a log.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Lineage {
    // Oldest first, and none is left out.
    leaderships: Vec<Leadership>,
}
wire_struct!(Lineage { leaderships });

impl Lineage {
    /// Adds the next leadership.
    pub fn push(&mut self, leadership: Leadership) {
        self.leaderships.push(leadership);
        self.leaderships.drain(..self.leaderships.len().saturating_sub(LEADERSHIPS_LIMIT));
    }

    /// The leaderships, the oldest first.
    pub fn all(&self) -> &[Leadership] {
        &self.leaderships
    }

    /// The newest leadership; `None` for an empty log.
    pub fn last(&self) -> Option<Leadership> {
        self.leaderships.last().copied()
    }

    /// The mark of the log's first `length` entries, and at least of its newest leader's first entry.
    #[inline]
    pub fn mark(&self, length: Slot) -> Option<LogMark> {
        let after = |leadership: Leadership| Slot(leadership.slot.0.saturating_add(1));
        self.last().map(|leadership| LogMark { leadership, length: length.max(after(leadership)) })
    }

    /// Whether the leadership of `mark` is among these, and is not replaced before the mark.
    pub fn contains(&self, mark: LogMark) -> bool {
        self.leaderships.contains(&mark.leadership) && !self.contradicts(Slot(0), mark)
    }

    /// Whether this log's first `length` entries include those of `mark`.
    pub fn has(&self, length: Slot, mark: LogMark) -> bool {
        mark.length <= length && !self.contradicts(length, mark)
    }

    /// Shortens `mark` by the trailing leaderships that consist of only their first entry, because those contain no
    /// write.
    pub fn last_write(&self, mut mark: LogMark) -> LogMark {
        for pair in self.leaderships.windows(2).rev() {
            let [earlier, later] = [pair[0], pair[1]];
            if later == mark.leadership && mark.length.0 <= later.slot.0.saturating_add(1) {
                mark = LogMark { leadership: earlier, length: later.slot };
            }
        }
        mark
    }

    /// Whether the entries of `mark` and this log's first `length` entries have forked: neither is a prefix of the
    /// other.
    pub fn contradicts(&self, length: Slot, mark: LogMark) -> bool {
        let all = &self.leaderships;
        let other = mark.leadership;
        let (Some(first), Some(last)) = (all.first(), all.last()) else { return false };
        match all.iter().position(|own| *own == other) {
            // Both logs have the leadership. They fork if ours replaces it before the mark.
            Some(index) => all.get(index + 1).is_some_and(|next| next.slot < mark.length),
            // It is older than all that we remember, so it must end before our first one, and have a lower ballot.
            None if other.slot < first.slot => first.slot < mark.length || first.ballot <= other.ballot,
            // It can only follow this log, and the ballots in a log rise.
            None => other.slot <= last.slot || other.slot < length || other.ballot <= last.ballot,
        }
    }
}

impl LogMark {
    /// Whether its entries include those of `other`, as far as the marks alone show.
    pub fn includes(self, other: LogMark) -> bool {
        self.leadership == other.leadership && self.length >= other.length
    }

    /// Whether no log can contain the entries of both marks, as far as the marks alone show.
    pub fn contradicts(self, other: LogMark) -> bool {
        Lineage { leaderships: vec![self.leadership] }.contradicts(self.length, other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ReplicaId;

    fn led(round: u64, slot: u64) -> Leadership {
        Leadership { ballot: Ballot { round, replica: ReplicaId(1) }, slot: Slot(slot), date: Date(7) }
    }

    #[test]
    fn prefixes_and_continuations_fit_and_forks_do_not() {
        let own = Lineage { leaderships: vec![led(3, 10), led(5, 20)] };
        let forks = |leadership, length| own.contradicts(Slot(30), LogMark { leadership, length: Slot(length) });
        assert!(!forks(led(1, 0), 10) && !forks(led(3, 10), 20) && !forks(led(5, 20), 99) && !forks(led(6, 30), 31));
        assert!(forks(led(3, 10), 21) && forks(led(1, 0), 11), "the next leader lacked an entry");
        assert!(forks(led(4, 15), 16) && forks(led(9, 29), 99), "a leader that this log never had");
        assert!(forks(led(4, 40), 41) && forks(led(3, 0), 1), "ballots that do not rise");
        assert!(forks(Leadership { date: Date(8), ..led(5, 20) }, 21), "a ballot that was used twice");
    }

    #[test]
    fn elections_without_writes_are_not_worth_a_claim() {
        let own = Lineage { leaderships: vec![led(1, 0), led(2, 10), led(3, 11)] };
        let mark = |leadership, length| LogMark { leadership, length: Slot(length) };
        assert_eq!(own.last_write(mark(led(3, 11), 12)), mark(led(1, 0), 10));
        assert_eq!(own.last_write(mark(led(3, 11), 13)), mark(led(3, 11), 13));
        assert!(own.has(Slot(12), mark(led(1, 0), 10)));
        assert!(!own.has(Slot(12), mark(led(1, 0), 11)) && !own.has(Slot(12), mark(led(3, 11), 13)));
    }

    #[test]
    fn only_the_last_leaderships_are_kept() {
        let mut lineage = Lineage::default();
        for round in 1..=100 {
            lineage.push(led(round, 10 * round));
        }
        assert_eq!((lineage.leaderships.len(), lineage.last()), (LEADERSHIPS_LIMIT, Some(led(100, 1000))));
        assert!(!lineage.contradicts(Slot(1001), LogMark { leadership: led(2, 20), length: Slot(30) }));
    }
}

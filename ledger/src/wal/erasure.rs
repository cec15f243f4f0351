//! Tracks the age of a log's entries, so that the values in them are erased in time.
//!
//! A value leaves a group's state with an entry, and that entry stays in the log until a snapshot without the value
//! replaces it. So a log that deletes each entry within the [`grace`] period also deletes each outdated snapshot. The
//! entries' own dates say when that is due: restarts postpone nothing, and a log without entries causes no work.

use std::collections::BTreeMap;

use drachma_protocol::log::entry;
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::Reader;

const DAY: Span = Span::from_millis(86_400_000);
/// A leader whose clocks have not agreed yet dates its entries in 1970. Those before this date, in 2000, age from the
/// first step of erasure that sees them. A restart loses that age, so they are due at once after it.
const UNDATED: Date = Date(946_684_800_000_000);
/// The number of erasure rounds that fit in a grace period. An idle log needs three to delete an entry, and a witness's
/// log four.
const ROUNDS: u64 = 16;

/// How long files may keep a value after its group has dropped it. `period` is `key_change_seconds`.
pub fn grace(period: Span) -> Span {
    period.min(DAY)
}

/// How much of the grace period passes before erasure begins. The other half is for the snapshots.
fn wait(period: Span) -> Span {
    Span(grace(period).0 / 2)
}

/// Whether something should be deleted now, if it may stay for the grace period from a date on.
pub fn is_due(since: Date, now: Date, period: Span) -> bool {
    now.since(since) > wait(period)
}

/// The date of the oldest entry in each segment that has any, and that of the last round of erasure.
#[derive(Debug, Default)]
pub(crate) struct EntryAges {
    oldest: BTreeMap<u32, Date>,
    /// The last segment with [undated](UNDATED) entries. A leader's first one does not count: it has no values, and
    /// every group begins with one.
    undated: Option<u32>,
    /// The date from which the undated entries age. They share one, because a new segment may repeat them.
    undated_since: Option<Date>,
    /// Whether some of them are from before the node's start.
    is_age_lost: bool,
    round: Date,
}

impl EntryAges {
    pub(crate) fn record(&mut self, segment: u32, record: &WalRecord) {
        for bytes in record.entries() {
            match entry::decode_header(&mut Reader::new(bytes)) {
                Ok(entry::EntryHeader { date, .. }) if date >= UNDATED => {
                    self.oldest.entry(segment).and_modify(|oldest| *oldest = date.min(*oldest)).or_insert(date);
                }
                Ok(_) if entry::leader_ballot(bytes).is_none() => self.undated = self.undated.max(Some(segment)),
                _ => {}
            }
        }
    }

    /// Marks the entries that were noted so far as those from before the node's start.
    pub(crate) fn recovered(self) -> EntryAges {
        EntryAges { is_age_lost: self.undated.is_some(), ..self }
    }

    /// Dates the undated entries. They are not younger than any `now`, so a clock that was ahead postpones nothing.
    pub(crate) fn date_undated(&mut self, now: Date, period: Span) {
        // Just due, and no older: the snapshots get their half of the grace period before the node reports a stall.
        let age = if self.is_age_lost { wait(period).0 + 1 } else { 0 };
        let latest = Date(now.0.saturating_sub(age));
        self.undated_since = self.undated.map(|_| self.undated_since.map_or(latest, |since| since.min(latest)));
    }

    /// Forgets the segments before `first`, which are deleted.
    pub(crate) fn release(&mut self, first: u32) {
        self.oldest.retain(|segment, _| *segment >= first);
        if self.undated < Some(first) {
            self.undated = None;
            self.undated_since = None;
            self.is_age_lost = false;
        }
    }

    pub(crate) fn oldest(&self) -> Option<Date> {
        self.oldest.values().copied().chain(self.undated_since).min()
    }

    /// Begins a round, unless the last one was recent. The clock may have been set back since.
    pub(crate) fn begin_round(&mut self, now: Date, period: Span) -> bool {
        let is_time = now.0.abs_diff(self.round.0) >= grace(period).0 / ROUNDS;
        if is_time {
            self.round = now;
        }
        is_time
    }
}

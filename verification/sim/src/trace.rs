//! The trace of a run: always a hash, and lines on request, since formatting every event would cost more than running
//! it.
//!
//! A run is a function of its seed, so failures are found without lines and then run again with them.

use std::collections::{BTreeMap, VecDeque};

use drachma_actors::role::RoleSummary;
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::address::Address;
use drachma_trace::Recording;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::checkers::Violation;
use crate::trace_event::TraceEvent;
use crate::trace_rows;

/// How much of a trace is kept.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct TraceRetention {
    /// Maximum number of lines; with zero no line is formatted.
    pub lines: usize,
    /// Maximum size in bytes, with line ends.
    pub bytes: usize,
    pub form: TraceFormat,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TraceFormat {
    Text,
    /// Rows of the trace viewer, with the states of the roles.
    Rows,
}

impl TraceRetention {
    /// Only the hash.
    pub const NOTHING: TraceRetention = TraceRetention::lines(0);

    /// The last lines, of any length.
    pub const fn lines(lines: usize) -> TraceRetention {
        TraceRetention { lines, bytes: usize::MAX, form: TraceFormat::Text }
    }

    /// The last lines that fit in this many bytes.
    pub const fn bytes(bytes: usize) -> TraceRetention {
        TraceRetention { lines: usize::MAX, bytes, form: TraceFormat::Text }
    }

    /// The viewer rows that fit in this many bytes: the last ones, and those around faults.
    pub const fn rows(bytes: usize) -> TraceRetention {
        TraceRetention { lines: usize::MAX, bytes, form: TraceFormat::Rows }
    }
}

#[derive(Debug)]
pub struct Trace {
    hash: u64,
    events: u64,
    retention: TraceRetention,
    lines: VecDeque<String>,
    bytes: usize,
    left_out: u64,
    // Format `Rows`: the latest state of each role.
    states: BTreeMap<Address, RoleSummary>,
    // Format `Rows`: replaces `lines`.
    rows: Recording,
}

impl Trace {
    /// A trace that keeps this part of its events.
    pub fn new(retention: TraceRetention) -> Trace {
        let states = BTreeMap::new();
        let rows = Recording::new(retention.bytes);
        Trace { hash: 0, events: 0, retention, lines: VecDeque::new(), bytes: 0, left_out: 0, states, rows }
    }

    /// Records an event at `now` microseconds. `hashed` contains everything that must be equal in two runs of a seed.
    pub fn event<'a>(&mut self, now: u64, hashed: &[u8], describe: impl FnOnce() -> TraceEvent<'a>) {
        self.events += 1;
        self.hash = xxh3_64_with_seed(hashed, self.hash.rotate_left(23) ^ now.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        self.note(now, describe);
    }

    /// Adds a line for the reader that repeats other events; it does not change the hash.
    pub fn note<'a>(&mut self, now: u64, describe: impl FnOnce() -> TraceEvent<'a>) {
        if self.retention.lines == 0 {
            return;
        }
        match self.retention.form {
            TraceFormat::Text => self.push(format!("{:>4}.{:06} {}", now / 1_000_000, now % 1_000_000, describe())),
            TraceFormat::Rows => self.rows.push(&describe().row(now)),
        }
    }

    /// Whether it records the states of roles; computing one costs as much as a step.
    pub fn has_states(&self) -> bool {
        self.retention.form == TraceFormat::Rows
    }

    /// Records the state of a role after a step.
    pub fn state(&mut self, now: u64, role: Address, summary: RoleSummary) {
        // The roles of a deleted replica belong to no group.
        if role.group != GroupId::NONE && self.states.get(&role) != Some(&summary) {
            self.rows.push(&trace_rows::state(now, role.into(), &summary));
            self.states.insert(role, summary);
        }
    }

    /// Records a failed check. Plain text omits it, since the report has it.
    pub fn violation(&mut self, now: u64, violation: &Violation) {
        if self.retention.form == TraceFormat::Rows {
            self.rows.push(&trace_rows::violation(now, violation));
        }
    }

    fn push(&mut self, line: String) {
        self.bytes += line.len() + 1;
        self.lines.push_back(line);
        while self.lines.len() > self.retention.lines || self.bytes > self.retention.bytes {
            let Some(text) = self.lines.pop_front() else { break };
            self.bytes -= text.len() + 1;
            self.left_out += 1;
        }
    }

    /// Equal for equal runs.
    pub fn hash(&self) -> u64 {
        xxh3_64(&self.hash.to_be_bytes())
    }

    pub fn events(&self) -> u64 {
        self.events
    }

    /// The number of lines that were dropped.
    pub fn left_out(&self) -> u64 {
        self.left_out + self.rows.omitted()
    }

    /// The lines or rows that were kept.
    pub fn into_lines(self) -> Vec<String> {
        match self.retention.form {
            TraceFormat::Text => self.lines.into(),
            TraceFormat::Rows => self.rows.into_lines(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Trace, TraceEvent, TraceRetention};

    fn numbered_event(n: u64) -> TraceEvent<'static> {
        TraceEvent::World("day", n.to_string())
    }

    #[test]
    fn the_hash_sees_time_content_and_order() {
        let hash = |events: &[(u64, &[u8])]| {
            let mut trace = Trace::new(TraceRetention::NOTHING);
            for (now, what) in events {
                trace.event(*now, what, || unreachable!("nothing is kept"));
            }
            trace.hash()
        };
        assert_eq!(hash(&[(1, b"a"), (2, b"b")]), hash(&[(1, b"a"), (2, b"b")]));
        assert_ne!(hash(&[(1, b"a"), (2, b"b")]), hash(&[(1, b"a"), (3, b"b")]));
        assert_ne!(hash(&[(1, b"a"), (1, b"b")]), hash(&[(1, b"b"), (1, b"a")]));
    }

    #[test]
    fn only_the_last_lines_are_kept_and_the_others_counted() {
        let mut trace = Trace::new(TraceRetention::lines(2));
        for n in 0..5 {
            trace.event(n, b"", || numbered_event(n));
        }
        assert_eq!(trace.left_out(), 3);
        assert_eq!(trace.into_lines(), ["   0.000003 day 3", "   0.000004 day 4"]);
    }

    #[test]
    fn what_is_kept_fits_its_bytes() {
        let mut trace = Trace::new(TraceRetention::bytes(40));
        for n in 0..5 {
            trace.note(n, || numbered_event(n));
        }
        assert_eq!((trace.left_out(), trace.events()), (3, 0));
        assert_eq!(trace.into_lines(), ["   0.000003 day 3", "   0.000004 day 4"]);
    }
}

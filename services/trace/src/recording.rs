//! Keeps a trace of any length within a size limit: its end, and the surroundings of its faults.

use std::collections::BTreeMap;

use crate::row::{Category, Row, RowKind};

/// Rows are dropped in slices, of which this many fill the limit.
const SLICES: usize = 2048;
/// The time after a fault is this many times more interesting than the time before it.
const AFTERMATH_WEIGHT: u64 = 8;

/// The rows of a run. Once they exceed the limit, the latest keep half of it, because they lead to a failure if there
/// is one. The rows that are closest to a fault keep the other half.
#[derive(Debug)]
pub struct Recording {
    limit: usize,
    bytes: usize,
    slices: Vec<Slice>,
}

/// Consecutive rows, or the gap that they have left.
#[derive(Debug, Default)]
struct Slice {
    from: u64,
    until: u64,
    lines: Vec<Line>,
    bytes: usize,
    has_fault: bool,
    is_gap: bool,
    omitted: u64,
}

#[derive(Debug)]
struct Line {
    text: String,
    /// The role or node whose state this line sets. A gap keeps the last such line, on which later rows depend.
    state_of: Option<String>,
}

impl Recording {
    /// `limit` is in bytes before compression. Only the last state of each role and node may exceed it.
    pub fn new(limit: usize) -> Recording {
        Recording { limit, bytes: 0, slices: Vec::new() }
    }

    /// Adds a row, which must not be older than the previous one.
    pub fn push(&mut self, row: &Row) {
        let is_state = matches!(row.kind, RowKind::State | RowKind::Down | RowKind::Up);
        let line = Line { text: row.to_line(), state_of: is_state.then(|| row.place.clone()) };
        let has_room = |slice: &mut Slice| !slice.is_gap && slice.bytes < self.limit / SLICES;
        let mut slice = self.slices.pop_if(has_room).unwrap_or_else(|| Slice { from: row.at, ..Slice::default() });
        self.bytes += line.bytes();
        slice.bytes += line.bytes();
        slice.lines.push(line);
        slice.until = row.at;
        slice.has_fault |= matches!(row.kind, RowKind::Fault | RowKind::Armed | RowKind::Triggered);
        self.slices.push(slice);
        if self.bytes > self.limit {
            self.shrink();
        }
    }

    /// The number of rows that were dropped.
    pub fn omitted(&self) -> u64 {
        self.slices.iter().map(|slice| slice.omitted).sum()
    }

    /// The lines for a [`Page`](crate::Page), with one at each gap.
    pub fn into_lines(self) -> Vec<String> {
        let mut lines = Vec::new();
        for slice in self.slices {
            if slice.omitted > 0 {
                let gap = Row::new(slice.from, RowKind::Gap, Category::Fault, "", "");
                lines.push(Row { number: slice.omitted, ..gap }.to_line());
            }
            lines.extend(slice.lines.into_iter().map(|line| line.text));
        }
        lines
    }

    /// Frees a tenth of the limit, so that it runs rarely.
    fn shrink(&mut self) {
        let target = self.limit - self.limit / 10;
        loop {
            let mut excess = self.bytes.saturating_sub(target);
            let candidates = self.least_interesting();
            if excess == 0 || candidates.is_empty() {
                return;
            }
            for index in candidates {
                self.slices[index].is_gap = true;
                excess = excess.saturating_sub(self.slices[index].bytes);
                if excess == 0 {
                    break;
                }
            }
            self.close_gaps();
        }
    }

    /// The slices that may be dropped, the farthest from a fault first. The latest ones are not among them, unless
    /// there are no others; the very last one never is.
    fn least_interesting(&self) -> Vec<usize> {
        let mut older = self.slices.len().saturating_sub(1);
        let mut latest_bytes = 0;
        while older > 0 && latest_bytes < self.limit / 2 {
            latest_bytes += self.slices[older].bytes;
            older -= 1;
        }
        let kept_before = |end: usize| (0..end).filter(|index| !self.slices[*index].is_gap).collect::<Vec<_>>();
        let mut candidates = kept_before(older);
        if candidates.is_empty() {
            return kept_before(self.slices.len().saturating_sub(1));
        }
        let faults: Vec<&Slice> = self.slices.iter().filter(|slice| slice.has_fault && !slice.is_gap).collect();
        let distance = |slice: &Slice| {
            let next = faults.partition_point(|fault| fault.until < slice.from);
            let since_last = next.checked_sub(1).map(|last| slice.from - faults[last].until);
            let until_next = faults.get(next).map(|fault| fault.from.saturating_sub(slice.until) * AFTERMATH_WEIGHT);
            since_last.into_iter().chain(until_next).min().unwrap_or(u64::MAX - slice.from)
        };
        candidates.sort_by_cached_key(|index| {
            let slice = &self.slices[*index];
            // If even the faults do not fit, the first ones stay.
            (!slice.has_fault, distance(slice), *index)
        });
        candidates.reverse();
        candidates
    }

    /// Joins adjacent gaps, and drops their rows.
    fn close_gaps(&mut self) {
        let mut joined: Vec<Slice> = Vec::new();
        for mut slice in std::mem::take(&mut self.slices) {
            match joined.last_mut() {
                Some(gap) if gap.is_gap && slice.is_gap => {
                    gap.until = slice.until;
                    gap.omitted += slice.omitted;
                    gap.lines.append(&mut slice.lines);
                }
                _ => joined.push(slice),
            }
        }
        for gap in joined.iter_mut().filter(|slice| slice.is_gap) {
            gap.keep_last_states();
        }
        self.bytes = joined.iter().map(|slice| slice.bytes).sum();
        self.slices = joined;
    }
}

impl Slice {
    fn keep_last_states(&mut self) {
        let mut last_index = BTreeMap::new();
        for (index, line) in self.lines.iter().enumerate() {
            if let Some(place) = &line.state_of {
                last_index.insert(place.clone(), index);
            }
        }
        for (index, line) in std::mem::take(&mut self.lines).into_iter().enumerate() {
            if line.state_of.as_ref().is_some_and(|place| last_index[place] == index) {
                self.lines.push(line);
            } else {
                self.omitted += 1;
            }
        }
        self.bytes = self.lines.iter().map(Line::bytes).sum();
    }
}

impl Line {
    fn bytes(&self) -> usize {
        self.text.len() + 1
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    const LIMIT: usize = 100_000;
    const ROWS: u64 = 20_000;

    /// Records one row for each microsecond, and returns those that were kept.
    fn record(limit: usize, kind_at: impl Fn(u64) -> RowKind) -> Vec<Value> {
        let mut recording = Recording::new(limit);
        for at in 0..ROWS {
            recording.push(&Row::new(at, kind_at(at), Category::Internal, "n1", "event"));
            assert!(recording.bytes <= limit.max(200), "{} bytes at {at}", recording.bytes);
        }
        let omitted = recording.omitted();
        let rows: Vec<Value> = recording.into_lines().iter().map(|line| serde_json::from_str(line).unwrap()).collect();
        let gaps: Vec<u64> = rows.iter().filter_map(|row| row["number"].as_u64()).collect();
        assert_eq!(gaps.iter().sum::<u64>(), omitted);
        assert_eq!((rows.len() - gaps.len()) as u64 + omitted, ROWS, "each row is kept or counted");
        assert!(rows.is_sorted_by_key(|row| row["at"].as_u64()));
        rows
    }

    fn has(rows: &[Value], at: u64) -> bool {
        rows.iter().any(|row| row["at"] == at && row["kind"] != "gap")
    }

    #[test]
    fn a_long_trace_keeps_its_end_and_the_surroundings_of_its_faults() {
        let faults = [3_000, 11_000];
        let rows = record(LIMIT, |at| if faults.contains(&at) { RowKind::Fault } else { RowKind::Event });
        for fault in faults {
            assert!((fault - 10..fault + 100).all(|at| has(&rows, at)), "around {fault}");
        }
        assert!((ROWS - 500..ROWS).all(|at| has(&rows, at)));
        assert!(!has(&rows, 7_000));
    }

    #[test]
    fn a_gap_keeps_the_last_state_of_each_place() {
        let rows = record(LIMIT, |at| if at == 10 || at == 20 { RowKind::Down } else { RowKind::Event });
        assert!(!has(&rows, 10) && has(&rows, 20) && !has(&rows, 21));
    }

    #[test]
    fn the_limit_holds_even_if_every_row_is_a_fault() {
        let rows = record(LIMIT, |_| RowKind::Fault);
        assert!(has(&rows, 0) && has(&rows, ROWS - 1));
    }

    #[test]
    fn the_last_row_is_kept_under_any_limit() {
        assert!(has(&record(0, |_| RowKind::Event), ROWS - 1));
    }
}

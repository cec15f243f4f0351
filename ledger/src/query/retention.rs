//! Finds the data in a state that may contain overwritten or deleted values of keys.

use drachma_protocol::time::Date;

use crate::shards::key_changes;
use crate::state::LedgerView;

/// A quiet group logs at most one entry for erasure in this many microseconds.
const ERASURE_INTERVAL_MICROS: u64 = 1_000_000;

impl LedgerView<'_> {
    /// The date at which a key change or stored reply expires. An idle group must log an entry then, or it would keep
    /// deleted values forever.
    pub fn next_erasure(self) -> Option<Date> {
        let state = self.state;
        let period = state.capacity.retention()?;
        let oldest = key_changes::oldest(&state.shards).into_iter().chain(state.replies.oldest()).min()?;
        (oldest + period).0.checked_next_multiple_of(ERASURE_INTERVAL_MICROS).map(Date)
    }

    /// A date before which no old value in the state was overwritten or deleted, and a description of the data that
    /// determines this date. `None` if there is no such data. Examines every transaction in progress.
    pub fn retained_since(self) -> Option<(Date, &'static str)> {
        let state = self.state;
        let held = state.commits.participations().map(|held| held.since.date);
        // A record has its operations until every participant has acknowledged the decision.
        let decided =
            state.commits.all_coordinated().filter(|record| record.verdict.is_some()).map(|record| record.at.date);
        // A copy has the changes that its source kept when it was begun.
        let period = state.capacity.retention().unwrap_or_default();
        let copies = state.moves.arrivals.values().map(|arrival| Date(arrival.begun.0.saturating_sub(period.0)));
        let all = [
            (key_changes::oldest(&state.shards), "a change of a key"),
            (state.replies.oldest(), "a stored reply"),
            (held.chain(decided).min(), "an unfinished transaction"),
            (copies.min(), "the copy of an unfinished move"),
        ];
        all.into_iter().filter_map(|(date, cause)| Some((date?, cause))).min()
    }
}

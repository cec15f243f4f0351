//! Request latencies by kind: since the start, and since the last query.
//!
//! Measured at the gateway, from reading a request to encoding its response. The histograms have two significant
//! digits, and are allocated when their kind first occurs. Everything is counted once; figures since the last query are
//! differences from a stored copy.

use drachma_protocol::message::client::Response;
use drachma_protocol::message::operator::{KindPerformance, Performance};
use drachma_protocol::time::{Span, Time};
use hdrhistogram::Histogram;

use crate::transport::RequestKind;

/// The longest distinguishable latency: an hour.
const MAX_LATENCY: u64 = 3_600_000_000;

const KINDS: [(RequestKind, &str); 13] = [
    (RequestKind::Transfer, "transfer"),
    (RequestKind::TransfersAcross, "transact"),
    (RequestKind::Balance, "balance"),
    (RequestKind::CreateAccounts, "create_accounts"),
    (RequestKind::Cancel, "cancel"),
    (RequestKind::Transaction, "transaction"),
    (RequestKind::TransactionAcross, "transact_over"),
    (RequestKind::Query, "query"),
    (RequestKind::ReplicaRead, "replica_read"),
    (RequestKind::Lookup, "lookup"),
    (RequestKind::Map, "map"),
    (RequestKind::Ping, "ping"),
    (RequestKind::Operator, "operator"),
];

#[derive(Clone)]
struct Record {
    latencies: Histogram<u64>,
    // The sum of all latencies in microseconds.
    sum: u64,
    refused: u64,
}

impl Record {
    fn new() -> Record {
        let latencies = Histogram::new_with_bounds(1, MAX_LATENCY, 2).expect("these bounds are valid constants");
        Record { latencies, sum: 0, refused: 0 }
    }

    /// The difference from `before`, an earlier copy of this record.
    fn since(&self, before: Option<&Record>) -> Record {
        let mut new = self.clone();
        if let Some(before) = before {
            new.latencies.subtract(&before.latencies).expect("`before` is an earlier copy of this record");
            new.refused -= before.refused;
        }
        new
    }
}

/// The figures of one kind since the start.
pub(crate) struct KindTotals {
    pub(crate) kind: &'static str,
    /// The histogram: for each bound, the number of latencies up to it and above the previous bound.
    pub(crate) buckets: Vec<(Span, u64)>,
    /// Without the refused ones.
    pub(crate) count: u64,
    /// The sum of their latencies in microseconds.
    pub(crate) sum: u64,
    pub(crate) refused: u64,
}

pub(crate) struct LatencyRecorder {
    kinds: [Option<Box<Record>>; KINDS.len()],
    // The time of the last query, and a copy of the records from then.
    since: Time,
    reported: [Option<Box<Record>>; KINDS.len()],
}

impl LatencyRecorder {
    /// Begins at `now`.
    pub(crate) fn new(now: Time) -> LatencyRecorder {
        LatencyRecorder { kinds: Default::default(), since: now, reported: Default::default() }
    }

    /// Records the latency of a request that was answered or refused.
    pub(crate) fn record(&mut self, kind: RequestKind, latency: Span, response: &Response) {
        let record = self.kinds[kind as usize].get_or_insert_with(|| Box::new(Record::new()));
        if matches!(response, Response::Refused(_)) {
            record.refused += 1;
        } else {
            record.latencies.saturating_record(latency.0.max(1));
            record.sum = record.sum.saturating_add(latency.0);
        }
    }

    /// The figures since the last call.
    pub(crate) fn take(&mut self, now: Time) -> Performance {
        let row = |(index, (_, name)): (usize, (RequestKind, &str))| {
            let record = self.kinds[index].as_ref()?.since(self.reported[index].as_deref());
            let quantile = |q| record.latencies.value_at_quantile(q);
            let any = !record.latencies.is_empty() || record.refused > 0;
            any.then(|| KindPerformance {
                kind: name.to_owned(),
                count: record.latencies.len(),
                refused: record.refused,
                p50: quantile(0.5),
                p99: quantile(0.99),
                max: record.latencies.max(),
            })
        };
        let kinds = KINDS.into_iter().enumerate().filter_map(row).collect();
        let window = now.since(self.since).0;
        self.since = now;
        self.reported = self.kinds.clone();
        Performance { window, kinds }
    }

    /// All figures since the start, by kind, with histograms for these ascending bounds.
    pub(crate) fn totals(&self, bounds: &[Span]) -> Vec<KindTotals> {
        let total = |(record, (_, kind)): (&Option<Box<Record>>, (RequestKind, &'static str))| {
            let record = record.as_ref()?;
            let Record { latencies, sum, refused } = &**record;
            let mut buckets: Vec<(Span, u64)> = bounds.iter().map(|bound| (*bound, 0)).collect();
            for step in latencies.iter_recorded() {
                let least = latencies.lowest_equivalent(step.value_iterated_to());
                if let Some((_, count)) = buckets.iter_mut().find(|(bound, _)| least <= bound.0) {
                    *count += step.count_since_last_iteration();
                }
            }
            Some(KindTotals { kind, buckets, count: latencies.len(), sum: *sum, refused: *refused })
        };
        self.kinds.iter().zip(KINDS).filter_map(total).collect()
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::Slot;
    use drachma_protocol::message::client::{ReadDone, RefusalReason};

    use super::*;

    #[test]
    fn the_table_of_kinds_is_in_discriminant_order() {
        for (index, (kind, name)) in KINDS.into_iter().enumerate() {
            assert_eq!(kind as usize, index, "{name}");
        }
    }

    #[test]
    fn quantiles_cover_the_time_since_the_last_query() {
        let mut recorder = LatencyRecorder::new(Time(0));
        let good = Response::Read(ReadDone { account: None, slot: Slot(0) });
        for latency in 1..=100 {
            recorder.record(RequestKind::Balance, Span(latency * 1000), &good);
        }
        recorder.record(RequestKind::Balance, Span(1), &Response::refused(RefusalReason::NotLeader));
        let performance = recorder.take(Time(5_000_000));
        let [row] = &performance.kinds[..] else { panic!("{performance:?}") };
        assert_eq!((performance.window, row.kind.as_str(), row.count, row.refused), (5_000_000, "balance", 100, 1));
        assert!(row.p50.abs_diff(50_000) <= 1_000 && row.p99.abs_diff(99_000) <= 1_000, "{row:?}");
        assert!(row.max.abs_diff(100_000) <= 1_000, "{row:?}");
        let empty = recorder.take(Time(6_000_000));
        assert_eq!((empty.window, empty.kinds.len()), (1_000_000, 0));
        recorder.record(RequestKind::Balance, Span(7), &good);
        let [row] = &recorder.take(Time(7_000_000)).kinds[..] else { panic!("one kind was asked for") };
        assert_eq!((row.count, row.refused, row.p50, row.max), (1, 0, 7, 7));
    }

    #[test]
    fn queries_do_not_reset_the_totals() {
        let mut recorder = LatencyRecorder::new(Time(0));
        let good = Response::Read(ReadDone { account: None, slot: Slot(0) });
        for latency in [1, 100, 101, 10_000, 2_000_000] {
            recorder.record(RequestKind::Balance, Span(latency), &good);
            recorder.take(Time(latency));
        }
        recorder.record(RequestKind::Balance, Span(1), &Response::refused(RefusalReason::NotLeader));
        let totals = recorder.totals(&[Span(100), Span(1_000), Span(1_000_000)]);
        let [row] = &totals[..] else { panic!("one kind was asked for") };
        assert_eq!(row.buckets, [(Span(100), 2), (Span(1_000), 1), (Span(1_000_000), 1)]);
        assert_eq!((row.kind, row.count, row.sum, row.refused), ("balance", 5, 2_010_202, 1));
    }
}

//! The data that a closing keeps: the ledger's chart, and the totals of all postings before its date.
//!
//! The cluster computes the totals with a [`Reporter`](super::report::Reporter). The check of a backup computes them a
//! second way (`ledger/src/backup/recount.rs`).

use std::collections::BTreeMap;

use super::report::SumsRequest;
use crate::model::{
    Chart, GroupBy, Grouping, KeptChart, Key, LineKey, LineSums, PeriodFence, Put, Scan, Turnover, Value,
};
use crate::time::{Date, DateBasis};
use crate::wire::codec::{from_slice, to_vec, wire_struct};

/// The maximum number of account codes whose totals a closing keeps. With it, the largest closing fits one value.
pub const KEPT_CODES_LIMIT: usize = 1_000;

/// The number of a ledger's latest charts whose totals a restore, the check of a backup and an audit recompute. Each
/// chart sorts all accounts and postings anew, so without a limit one ledger could multiply their time.
pub const RECOMPUTED_CHARTS_LIMIT: usize = 16;

/// The first field of a stored closing.
const VERSION: u8 = 1;

/// The kinds of totals, in their stored order.
pub const KINDS: [(GroupBy, DateBasis); 4] = [
    (GroupBy::Code, DateBasis::Effective),
    (GroupBy::Code, DateBasis::Posted),
    (GroupBy::Chart, DateBasis::Effective),
    (GroupBy::Chart, DateBasis::Posted),
];

#[derive(Clone, Debug, Eq, PartialEq)]
struct StoredLine {
    key: LineKey,
    /// All postings up to the closing date.
    during: Turnover,
    /// The closing entries among them.
    closing_entries: Turnover,
}
wire_struct!(StoredLine { key, during, closing_entries });

/// A closing with its chart and its totals. Any kind of totals may be absent; reports then read postings.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct KeptClosing {
    pub fence: PeriodFence,
    /// The chart that the ledger had.
    pub chart: Option<Chart>,
    /// One entry for each of the [`KINDS`].
    totals: Vec<Option<Vec<StoredLine>>>,
}

impl KeptClosing {
    /// A closing without totals.
    pub fn new(fence: PeriodFence, chart: Option<Chart>) -> KeptClosing {
        KeptClosing { fence, chart, totals: vec![None; KINDS.len()] }
    }

    /// The sums to take once no posting can join the period.
    pub fn requests(&self) -> Vec<SumsRequest> {
        KINDS.into_iter().filter_map(|(by, dated)| self.request(by, dated)).collect()
    }

    fn request(&self, by: GroupBy, dated: DateBasis) -> Option<SumsRequest> {
        let chart = if by == GroupBy::Chart { Some(self.chart.as_ref()?) } else { None };
        let selectors = chart.into_iter().flat_map(Chart::lines).map(|line| line.selector.clone()).collect();
        Some(SumsRequest {
            ledger: self.fence.ledger,
            grouping: Grouping { by, pattern: None, chart: selectors, only: None },
            since: None,
            until: Some(self.fence.before),
            dated,
            balances: true,
            closing_code: chart.and_then(Chart::closing_code),
        })
    }

    /// The index of the totals that are grouped and dated as in a request.
    fn kind_of(&self, request: &SumsRequest) -> Option<usize> {
        let index = KINDS.iter().position(|kind| *kind == (request.grouping.by, request.dated))?;
        let own = self.request(request.grouping.by, request.dated)?;
        are_alike(&own, request).then_some(index)
    }

    /// Keeps the result of one of its [requests](KeptClosing::requests), unless that has more than
    /// [`KEPT_CODES_LIMIT`] lines.
    pub fn keep(&mut self, request: &SumsRequest, lines: &BTreeMap<LineKey, LineSums>) {
        if let Some(index) = self.kind_of(request)
            && lines.len() <= KEPT_CODES_LIMIT
        {
            let stored = lines.iter().map(|(key, sums)| StoredLine {
                key: key.clone(),
                during: sums.during,
                closing_entries: sums.closing_entries,
            });
            self.totals[index] = Some(stored.collect());
        }
    }

    /// The sums from the ledger's beginning to the closing date, if they are kept with the request's grouping and kind
    /// of date. The request's period does not matter.
    pub fn totals(&self, request: &SumsRequest) -> Option<BTreeMap<LineKey, LineSums>> {
        let stored = self.totals[self.kind_of(request)?].clone()?;
        let before = Turnover::default();
        let line = |StoredLine { key, during, closing_entries }| (key, LineSums { before, during, closing_entries });
        Some(stored.into_iter().map(line).collect())
    }

    /// Splits a request of a later closing into the totals that this one keeps for it, and the request for the postings
    /// in between.
    pub fn split(&self, later: &SumsRequest) -> Option<(BTreeMap<LineKey, LineSums>, SumsRequest)> {
        Some((self.totals(later)?, SumsRequest { since: Some(self.fence.before), balances: false, ..later.clone() }))
    }

    /// Whether all its totals are those of a recomputed closing. If that has left out the totals of an
    /// [old chart](RECOMPUTED_CHARTS_LIMIT), they are not compared.
    pub fn agrees_with(&self, recomputed: &KeptClosing) -> bool {
        self.totals.iter().zip(&recomputed.totals).zip(KINDS).all(|((own, other), (by, _))| {
            let is_left_out = by == GroupBy::Chart && recomputed.chart.is_some() && other.is_none();
            own.is_none() || own == other || is_left_out
        })
    }

    /// The scan for a ledger's first closing with this date or a later one.
    pub fn first_since(ledger: u32, date: Date) -> Scan {
        let from = PeriodFence { ledger, before: date }.key();
        // `:` follows the digits.
        Scan { from, to: Some(Key::of_ledger(ledger, "closings/:")), limit: 1 }
    }

    /// The scan for a ledger's first closing that is at most as far before `date` as `later` is after it. Working
    /// forward from there probably reads fewer postings than working backward from `later`.
    pub fn first_nearer(ledger: u32, date: Date, later: Date) -> Scan {
        let distance = later.0.saturating_sub(date.0);
        KeptClosing::first_since(ledger, Date(date.0.saturating_sub(distance)))
    }

    /// The earliest date that the next closing can have.
    pub fn next_date(&self) -> Date {
        Date(self.fence.before.0.saturating_add(1))
    }

    /// The value of its key.
    pub fn to_value(&self) -> Value {
        Value::new(to_vec(&(VERSION, (&self.chart, &self.totals)))).expect("the largest closing has 252 KiB")
    }

    /// The write that stores it.
    pub fn put(&self) -> Put {
        Put::new(self.fence.key(), self.to_value())
    }

    /// Decodes a stored closing.
    pub fn from_entry(key: &Key, value: &Value) -> Option<KeptClosing> {
        let fence = PeriodFence::of_key(key)?;
        let (version, (chart, totals)): (u8, (Option<KeptChart>, Vec<_>)) = from_slice(value.as_bytes()).ok()?;
        let chart = chart.map(|kept| kept.0);
        (version == VERSION && totals.len() == KINDS.len()).then_some(KeptClosing { fence, chart, totals })
    }
}

/// Whether two requests differ at most in their periods.
pub fn are_alike(one: &SumsRequest, other: &SumsRequest) -> bool {
    one.ledger == other.ledger
        && one.grouping == other.grouping
        && one.dated == other.dated
        && one.closing_code == other.closing_code
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::model::{AccountSelector, AccountType, CHART_LIMIT, ChartLine, LABEL_LIMIT, Total};

    const LEDGER: u32 = 978;

    fn fence(before: u64) -> PeriodFence {
        PeriodFence { ledger: LEDGER, before: Date(before) }
    }

    #[test]
    fn a_scan_finds_only_the_later_closings_of_its_ledger() {
        let scan = KeptClosing::first_since(LEDGER, Date(10));
        assert_eq!([9, 10, u64::MAX].map(|date| scan.covers(&fence(date).key())), [false, true, true]);
        assert!(!scan.covers(&Key::of_ledger(LEDGER, "time_zone")));
        assert_eq!(PeriodFence::of_key(&scan.from), Some(fence(10)));
        assert_eq!(PeriodFence::of_key(&Key::of_ledger(LEDGER, "closings/10")), None);
    }

    #[test]
    fn the_largest_closing_fits_a_value_and_more_codes_are_not_kept() {
        let line = |index| ChartLine {
            label: format!("{index:LABEL_LIMIT$}"),
            kind: AccountType::Asset,
            selector: AccountSelector { pattern: format!("{index:0255}*").parse().ok(), code: Some(u16::MAX) },
        };
        let chart = Chart::new((0..CHART_LIMIT).map(line).collect()).unwrap();
        let mut kept = KeptClosing::new(fence(5), chart.with_closing_code(Some(u16::MAX)).ok());
        let most = Total { carries: u64::MAX, low: u128::MAX };
        let sums = LineSums { during: Turnover { debits: most, credits: most }, ..LineSums::default() };
        let codes = |count| (1_000..u16::MAX).take(count).map(|code| (LineKey::Code(code), sums)).collect();
        for request in kept.requests() {
            kept.keep(&request, &codes(KEPT_CODES_LIMIT + 1));
            assert_eq!(kept.totals(&request), None);
            let lines = if request.grouping.by == GroupBy::Code {
                codes(KEPT_CODES_LIMIT)
            } else {
                let sums = LineSums { closing_entries: sums.during, ..sums };
                (0..=CHART_LIMIT).map(|index| (LineKey::Chart(index as u8), sums)).collect()
            };
            kept.keep(&request, &lines);
            assert_eq!(kept.totals(&request), Some(lines));
        }
        let Put { key, value, .. } = kept.put();
        assert_eq!(KeptClosing::from_entry(&key, &value), Some(kept));
    }
}

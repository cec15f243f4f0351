//! Closed periods: the fences that keep transfers out of them, and the totals that are kept of them.

use std::collections::BTreeMap;

use crate::ids::{AccountId, TransferId};
use crate::time::Date;
use crate::wire::codec::{from_slice, to_vec, wire_struct};

use super::chart::{AccountSelector, LineKey, Turnover};
use super::controls::{AppliedUpdate, Update};
use super::key::{Key, Value};
use super::operation::Operation;
use super::transaction::Transaction;

/// The first field of stored totals.
const VERSION: u8 = 1;

/// The end of a ledger's closed periods. A group that has it rejects transfers with an earlier effective date.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PeriodFence {
    /// The ledger.
    pub ledger: u32,
    /// The first date that stays open.
    pub before: Date,
}
wire_struct!(PeriodFence { ledger, before });

impl PeriodFence {
    /// The transaction that records the closing. All groups must have the fence, and have decided what they had
    /// admitted before it.
    pub fn record(self, id: TransferId) -> Transaction {
        let unchanged = Update::of(AccountId::of_ledger(self.ledger), self.ledger);
        let update = Update { closed_before: Some(self.before), ..unchanged };
        Transaction::new(id, Vec::new(), vec![Operation::Update(update)])
    }

    /// The closing that an update has recorded. A repeated one closes nothing.
    pub fn of(updated: &AppliedUpdate) -> Option<PeriodFence> {
        let before = updated.after.closed_before;
        (before > updated.before.closed_before).then_some(PeriodFence { ledger: updated.ledger, before })
    }
}

/// The debits and credits of a chart's lines before a closing date, by effective dates.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ClosingTotals(pub BTreeMap<LineKey, Turnover>);

impl ClosingTotals {
    /// Their key. It depends on what the chart's lines select, but not on their labels and types.
    pub fn key(PeriodFence { ledger, before }: PeriodFence, chart: &[AccountSelector]) -> Key {
        let hash = xxhash_rust::xxh3::xxh3_128(&to_vec(chart));
        Key::of_ledger(ledger, &format!("totals/{}/{hash:032x}", before.0))
    }

    /// The closing whose totals a key holds.
    pub fn closing_of(key: &Key) -> Option<PeriodFence> {
        let ledger = key.ledger()?;
        let rest = key.as_bytes().strip_prefix(Key::of_ledger(ledger, "totals/").as_bytes())?;
        let (date, _) = std::str::from_utf8(rest).ok()?.split_once('/')?;
        Some(PeriodFence { ledger, before: Date(date.parse().ok()?) })
    }

    /// The value of that key; `None` if it has far more lines than a chart.
    pub fn to_value(&self) -> Option<Value> {
        Value::new(to_vec(&(VERSION, self.0.iter().collect::<Vec<_>>())))
    }

    /// Decodes the totals of a chart with this many lines. Any manager of the ledger can write the key, so the value
    /// may be invalid.
    pub fn from_value(value: &Value, lines: usize) -> Option<ClosingTotals> {
        let (version, rows): (u8, Vec<(LineKey, Turnover)>) = from_slice(value.as_bytes()).ok()?;
        let totals: BTreeMap<_, _> = rows.into_iter().collect();
        let mut all = Turnover::default();
        for turnover in totals.values() {
            all += *turnover;
        }
        let is_line = |key: &LineKey| match key {
            LineKey::Chart(index) => usize::from(*index) < lines,
            other => *other == LineKey::Unassigned,
        };
        (version == VERSION && totals.keys().all(is_line) && all.debits == all.credits).then_some(ClosingTotals(totals))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Chart;

    #[test]
    fn a_key_of_totals_tells_its_closing_and_depends_on_the_lines() {
        let closing = PeriodFence { ledger: 978, before: Date(5) };
        let key = |code| ClosingTotals::key(closing, &[AccountSelector { pattern: None, code: Some(code) }]);
        assert!(key(1).as_bytes().starts_with(b"\xffdrachma:978/totals/5/") && key(1) != key(2));
        assert_eq!([key(1), Chart::key(978)].map(|key| ClosingTotals::closing_of(&key)), [Some(closing), None]);
    }

    #[test]
    fn stored_totals_must_balance_and_fit_their_chart() {
        let line = |debits: u128, credits: u128| Turnover { debits: debits.into(), credits: credits.into() };
        let totals =
            |credits| ClosingTotals([(LineKey::Chart(1), line(7, 0)), (LineKey::Unassigned, line(0, credits))].into());
        let read = |credits, lines| ClosingTotals::from_value(&totals(credits).to_value().unwrap(), lines);
        assert_eq!([read(7, 2), read(6, 2), read(7, 1)], [Some(totals(7)), None, None]);
        assert_eq!(ClosingTotals::from_value(&Value::from(7), 2), None);
    }
}

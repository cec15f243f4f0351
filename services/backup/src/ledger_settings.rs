//! The time zones and charts of the ledgers at the end of a backup.

use std::collections::BTreeMap;

use drachma_client::books::{Calendar, LedgerRef};
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Chart, KeyParts, LedgerSetting, PeriodFence};
use drachma_protocol::time::Date;

use crate::VerifiedBooks;
use crate::export::ExportError;
use crate::read::Backup;

impl Backup {
    /// The calendar of a ledger; without one, the calendar that all defined ledgers share. Verifies the whole backup.
    ///
    /// # Errors
    /// If the backup is damaged or has lost a zone, or if the zones differ.
    pub async fn calendar(&self, ledger: Option<&LedgerRef>) -> Result<Calendar, ExportError> {
        let mut zones = self.verify().await?.settings.zones;
        match ledger {
            Some(LedgerRef::Name(name)) => zones.retain(|id, _| *id == name.account()),
            Some(LedgerRef::Number(number)) => zones.retain(|id, _| *id == AccountId::of_ledger(*number)),
            None => {}
        }
        let zones: Option<Vec<_>> = zones.values().map(Option::as_deref).collect();
        Ok(Calendar::shared(zones.ok_or(ExportError::LostTimeZone)?)?)
    }
}

pub(crate) enum PeriodChart {
    /// A closing has kept it, so it no longer changes.
    Kept(Chart),
    /// No closing has kept a chart for the period, so the ledger's latest applies, if there is one.
    Latest(Option<Chart>),
}

/// The settings that a verification keeps for exports, so that they need no replay of their own.
#[derive(Clone, Debug, Default)]
pub(crate) struct LedgerSettings {
    /// The zone of each account that defines a ledger; `None` if its key is lost.
    pub(crate) zones: BTreeMap<AccountId, Option<String>>,
    latest_charts: BTreeMap<u32, Chart>,
    /// The charts of the closings, oldest first.
    kept_charts: Vec<(PeriodFence, Chart)>,
    lost: Option<KeyParts>,
}

impl LedgerSettings {
    pub(crate) fn of(VerifiedBooks { books, lost, .. }: &VerifiedBooks) -> LedgerSettings {
        let mut zones = BTreeMap::new();
        let mut latest_charts = BTreeMap::new();
        for account in books.accounts().filter(|account| account.id.is_definition()) {
            let key = LedgerSetting::TimeZone.key(account.ledger);
            let zone = match books.keys.get(&key) {
                Some(entry) => Some(String::from_utf8_lossy(entry.value.as_bytes()).into_owned()),
                None if lost.as_ref().is_some_and(|lost| lost.has(&key)) => None,
                None => Some(Calendar::DEFAULT_ZONE.to_owned()),
            };
            zones.insert(account.id, zone);
            if let Some(chart) =
                books.keys.get(&Chart::key(account.ledger)).and_then(|entry| Chart::from_value(&entry.value))
            {
                latest_charts.insert(account.ledger, chart);
            }
        }
        let kept_charts = books.closings().into_iter().filter_map(|kept| Some((kept.fence, kept.chart?))).collect();
        LedgerSettings { zones, latest_charts, kept_charts, lost: lost.clone() }
    }

    /// The chart of a ledger's first closing since a date, or else its latest.
    pub(crate) fn chart(&self, ledger: u32, since: Date) -> Result<PeriodChart, ExportError> {
        if self.lost.as_ref().is_some_and(|lost| lost.has(&Chart::key(ledger))) {
            return Err(ExportError::LostChart);
        }
        match self.kept_charts.iter().find(|(fence, _)| fence.ledger == ledger && fence.before >= since) {
            Some((_, chart)) => Ok(PeriodChart::Kept(chart.clone())),
            None => Ok(PeriodChart::Latest(self.latest_charts.get(&ledger).cloned())),
        }
    }
}

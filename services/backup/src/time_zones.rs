//! The time zones of the ledgers in a backup.

use std::collections::BTreeMap;

use drachma_client::books::{Calendar, LedgerRef};
use drachma_types::ids::AccountId;
use drachma_types::model::LedgerSetting;

use crate::Error;
use crate::export::ExportError;
use crate::read::Backup;

impl Backup {
    /// The calendar of a ledger; without one, the calendar that all defined ledgers share. Reads the whole backup.
    ///
    /// # Errors
    /// If the backup is damaged or has lost a zone, or if the zones differ.
    pub async fn calendar(&self, ledger: Option<&LedgerRef>) -> Result<Calendar, ExportError> {
        let mut zones = self.time_zones().await?;
        match ledger {
            Some(LedgerRef::Name(name)) => zones.retain(|id, _| *id == name.account()),
            Some(LedgerRef::Number(number)) => zones.retain(|id, _| *id == AccountId::of_ledger(*number)),
            None => {}
        }
        let zones: Option<Vec<_>> = zones.values().map(Option::as_deref).collect();
        Ok(Calendar::shared(zones.ok_or(ExportError::LostTimeZone)?)?)
    }

    /// The zone of each account that defines a ledger; `None` if its key is lost.
    pub(crate) async fn time_zones(&self) -> Result<BTreeMap<AccountId, Option<String>>, Error> {
        let (mut books, lost) = self.replay_without_lost_keys::<Error>(self.end(), async |_, _| Ok(())).await?;
        books.remove_forged_keys();
        let mut zones = BTreeMap::new();
        for account in books.accounts().filter(|account| account.id.is_definition()) {
            let key = LedgerSetting::TimeZone.key(account.ledger);
            let zone = match books.keys.get(&key) {
                Some(value) => Some(String::from_utf8_lossy(value.as_bytes()).into_owned()),
                None if lost.as_ref().is_some_and(|lost| lost.has(&key)) => None,
                None => Some(Calendar::DEFAULT_ZONE.to_owned()),
            };
            zones.insert(account.id, zone);
        }
        Ok(zones)
    }
}

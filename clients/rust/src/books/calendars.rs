//! Reads and sets the time zones of ledgers.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::time::Duration;

use drachma_protocol::model::{LedgerSetting, Operation, Reason, Reply, Value};

use super::{
    Books, Calendar, CallDeadline, Code, Date, Error, GivenDate, Ledger, LedgerName, LedgerRef, PAGE_LIMIT, Paging,
};
use crate::batch::join_all;
use crate::{Status, new_id};

/// Maximum number of time zones in the cache.
const CACHE_CAPACITY: usize = 4096;
/// Maximum number of time zones that one call reads at once.
const ZONES_AT_ONCE: usize = 128;

/// A time zone as it is stored.
pub(super) fn zone_value(calendar: &Calendar) -> Value {
    Value::new(calendar.name().as_bytes().to_vec()).expect("the name of a zone is short")
}

impl Books {
    /// The calendar of a ledger, which turns its plain dates into instants.
    ///
    /// # Errors
    /// As [`Books::ledger`]; [`Code::Invalid`] if this program does not know the zone.
    pub async fn calendar(&self, ledger: &LedgerRef, deadline: Option<Duration>) -> Result<Calendar, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        Calendar::shared(self.stored_time_zone(&ledger, until).await?.as_deref())
    }

    /// As [`Books::calendar`], for a request with these dates. Nodes cannot check the name of a zone, and an unknown
    /// one must not make a ledger unreadable: unless a date is plain, the answer is then in UTC.
    ///
    /// # Errors
    /// As [`Books::calendar`].
    pub async fn calendar_of_request(
        &self,
        ledger: &LedgerRef,
        dates: &[Option<GivenDate>],
        deadline: Option<Duration>,
    ) -> Result<Calendar, Error> {
        let has_plain_date = dates.iter().flatten().any(|date| date.instant().is_none());
        match self.calendar(ledger, deadline).await {
            Err(error) if error.code() == Some(Code::Invalid) && !has_plain_date => Ok(Calendar::default()),
            result => result,
        }
    }

    /// The instant of a date in a ledger; without one, in the zone that all of the user's defined ledgers share.
    ///
    /// # Errors
    /// [`Code::Invalid`] for a plain date if their zones differ.
    pub async fn instant(
        &self,
        ledger: Option<&LedgerRef>,
        given: GivenDate,
        deadline: Option<Duration>,
    ) -> Result<Date, Error> {
        Ok(self.calendar_for(ledger, &[Some(given)], deadline).await?.unwrap_or_default().resolve(given))
    }

    /// The calendar that [`Books::instant`] uses for these dates; `None` if none of them is plain.
    ///
    /// # Errors
    /// As [`Books::instant`].
    pub async fn calendar_for(
        &self,
        ledger: Option<&LedgerRef>,
        dates: &[Option<GivenDate>],
        deadline: Option<Duration>,
    ) -> Result<Option<Calendar>, Error> {
        if dates.iter().flatten().all(|date| date.instant().is_some()) {
            return Ok(None);
        }
        if let Some(ledger) = ledger {
            return self.calendar(ledger, deadline).await.map(Some);
        }
        let until = self.until(deadline);
        let mut zones = BTreeSet::new();
        let mut paging = Paging { cursor: None, limit: PAGE_LIMIT };
        loop {
            let page = self.ledgers(&paging, until.left()).await?;
            zones.extend(self.time_zones(&page.rows, until.left()).await?);
            if page.next.is_none() || zones.len() > 1 {
                return Calendar::shared(zones.iter().map(String::as_str)).map(Some);
            }
            paging.cursor = page.next;
        }
    }

    /// The name of each ledger's time zone.
    ///
    /// # Errors
    /// [`Error::Unknown`] if a group does not respond.
    pub async fn time_zones(&self, ledgers: &[Ledger], deadline: Option<Duration>) -> Result<Vec<String>, Error> {
        let until = self.until(deadline);
        let mut zones = Vec::with_capacity(ledgers.len());
        for chunk in ledgers.chunks(ZONES_AT_ONCE) {
            let reads: Vec<_> = chunk.iter().map(|ledger| self.stored_time_zone(ledger, until)).collect();
            for zone in join_all(reads).await {
                zones.push(zone?.unwrap_or_else(|| Calendar::DEFAULT_ZONE.to_owned()));
            }
        }
        Ok(zones)
    }

    /// Whether a ledger's time zone is set. A ledger from version 0.3.0 is in UTC until it is.
    ///
    /// # Errors
    /// As [`Books::ledger`].
    pub async fn has_time_zone(&self, ledger: &LedgerRef, deadline: Option<Duration>) -> Result<bool, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        Ok(self.stored_time_zone(&ledger, until).await?.is_some())
    }

    async fn stored_time_zone(&self, ledger: &Ledger, until: CallDeadline) -> Result<Option<String>, Error> {
        let cache = || self.time_zones.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = cache().get(&ledger.number).cloned();
        if cached.is_some() || ledger.name.is_none() {
            return Ok(cached);
        }
        let read = [Operation::Get(LedgerSetting::TimeZone.key(ledger.number))];
        let replies = Box::pin(self.client.query(&read, until.left())).await?;
        let [Reply::Value(entry)] = &replies[..] else { return Err(Status::Unknown.into()) };
        let Some(entry) = entry else { return Ok(None) };
        let zone = String::from_utf8_lossy(entry.value.as_bytes()).into_owned();
        let mut cache = cache();
        if cache.len() >= CACHE_CAPACITY {
            cache.clear();
        }
        cache.insert(ledger.number, zone.clone());
        Ok(Some(zone))
    }

    /// Gives a ledger from version 0.3.0 its time zone, for good, even if it has closed periods. Closings and transfers
    /// keep their instants, so the local months may have other figures than those that were closed.
    ///
    /// # Errors
    /// As [`Books::ledger`]; [`Code::ExistsDifferent`] if it has another time zone.
    pub async fn set_time_zone(
        &self,
        ledger: &LedgerName,
        calendar: &Calendar,
        deadline: Option<Duration>,
    ) -> Result<(), Error> {
        let until = self.until(deadline);
        self.store_time_zone(&self.resolve(&ledger.clone().into(), until).await?, calendar, until).await
    }

    /// As [`Books::set_time_zone`], unless that would shift closed months. Applications repeat their definitions at
    /// every start, with no person to confirm that.
    pub(super) async fn require_time_zone(
        &self,
        ledger: &Ledger,
        calendar: &Calendar,
        until: CallDeadline,
    ) -> Result<(), Error> {
        let reference = LedgerRef::from(ledger);
        let leaves_utc = *calendar != Calendar::default() && self.stored_time_zone(ledger, until).await?.is_none();
        // In this order, a closing that finishes in between is not missed.
        if leaves_utc
            && (self.closing_before(&reference, until.left()).await?.is_some()
                || self.closing_of(ledger, until.left()).await?.is_some())
        {
            let detail = format!(
                "{ledger} has periods that were closed in UTC, and another time zone shifts their months; confirm that \
                 with `drachma ledger define {ledger} --scale {} --time-zone {calendar}`",
                ledger.scale
            );
            return Err(Error::refused(Code::ExistsDifferent, detail));
        }
        self.store_time_zone(ledger, calendar, until).await
    }

    /// Checks that a defined ledger has this time zone, after setting it if the ledger has none.
    async fn store_time_zone(&self, ledger: &Ledger, calendar: &Calendar, until: CallDeadline) -> Result<(), Error> {
        if self.stored_time_zone(ledger, until).await?.is_none() {
            let transaction = LedgerSetting::TimeZone.transaction(new_id(), ledger.number, zone_value(calendar));
            match self.client.transact(&transaction, until.left()).await.status {
                Status::Committed | Status::Rejected(Reason::ExistsDifferent) => {}
                status => return Err(setting_error(status)),
            }
        }
        let zone = self.stored_time_zone(ledger, until).await?.ok_or(Status::Unknown)?;
        if zone != calendar.name() {
            let detail = format!("{ledger} has the time zone {zone}, which never changes");
            return Err(Error::refused(Code::ExistsDifferent, detail));
        }
        Ok(())
    }
}

/// The error of a transaction that was to set a time zone.
pub(super) fn setting_error(status: Status) -> Error {
    if status == Status::Rejected(Reason::KeyBytesLimit) {
        return Error::refused(Code::Invalid, "there is no space for the ledger's time zone: raise [limits] key_bytes");
    }
    Error::of_creation(status)
}

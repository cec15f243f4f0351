//! Defines and looks up ledgers, and adds them up.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::PoisonError;
use std::time::Duration;

use drachma_payments::{Ledgers, VerifiedRecord};
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{
    Label, LedgerDefinition, LedgerName, LedgerSetting, Permission, Reason, SCALE_LIMIT, Transaction,
};
use tokio::time::Instant;

use super::calendars::{setting_error, zone_value};
use super::{
    Books, CachedLedger, Calendar, CallDeadline, Code, CreateOutcome, Error, Ledger, LedgerRef, Receipt, TrialBalance,
};
use crate::batch::join_all;
use crate::{Status, new_id};

/// Maximum number of entries in the cache, which has two for each ledger.
const CACHE_CAPACITY: usize = 4096;
/// How long a number counts as undefined before it is looked up again.
const UNDEFINED_LEDGER_TTL: Duration = Duration::from_secs(1);
/// How long an unknown name's error may wait for a suggestion, which may need another group.
const SUGGESTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for fetching the user's rights, if the call has no deadline.
pub(super) const GRANT_TIMEOUT: Duration = Duration::from_secs(10);

/// The numbers that [`Books::define_ledger`] chooses from. They fit a signed 32-bit integer, and are far from those
/// that people choose, which a user's rights or a program may contain before their ledger has any account.
const CHOSEN_NUMBERS: Range<u32> = 1_000_000_000..2_000_000_000;
/// The number of ledger numbers that are tried for one name.
const CANDIDATES: u32 = 16;

/// The numbers to try for a ledger. They follow from its name, so it normally gets the same one in every cluster.
fn candidates(name: &LedgerName) -> Range<u32> {
    let choices = CHOSEN_NUMBERS.end - CHOSEN_NUMBERS.start - CANDIDATES;
    let first = CHOSEN_NUMBERS.start + (name.account().0 % u128::from(choices)) as u32;
    first..first + CANDIDATES
}

fn check_scale(scale: u8) -> Result<(), Error> {
    if scale > SCALE_LIMIT {
        return Err(Error::refused(Code::Invalid, format!("a scale is at most {SCALE_LIMIT}")).at("/scale"));
    }
    Ok(())
}

fn exists_different(detail: String) -> Error {
    Error::refused(Code::ExistsDifferent, detail + "; a definition never changes")
}

impl Books {
    /// Defines a new, empty ledger in UTC with this many digits after the point, for good. It needs a manager of all ledgers,
    /// and a response from every group. Repeating it is harmless, also concurrently.
    ///
    /// # Errors
    /// [`Code::ExistsDifferent`] if the name is defined with another scale.
    pub async fn define_ledger(
        &self,
        name: &LedgerName,
        scale: u8,
        deadline: Option<Duration>,
    ) -> Result<CreateOutcome<Ledger>, Error> {
        self.define_in_zone(name, scale, None, None, deadline).await
    }

    /// As [`Books::define_ledger`], or with a `number` as [`Books::define`], but in a time zone. A ledger from version
    /// 0.3.0 has none, and gets this one for good. With `None`, a new ledger is in UTC, and any other stays as it is.
    ///
    /// # Errors
    /// [`Code::ExistsDifferent`] if the ledger has another definition or time zone, or has closed periods in UTC; see
    /// [`Books::set_time_zone`].
    pub async fn define_in_zone(
        &self,
        name: &LedgerName,
        scale: u8,
        number: Option<u32>,
        time_zone: Option<&Calendar>,
        deadline: Option<Duration>,
    ) -> Result<CreateOutcome<Ledger>, Error> {
        check_scale(scale)?;
        let until = self.until(deadline);
        let calendar = time_zone.cloned().unwrap_or_default();
        let outcome = match number {
            Some(number) => {
                self.define_numbered(&LedgerDefinition { name: name.clone(), number, scale }, &calendar, until).await?
            }
            None => self.define_with_free_number(name, scale, &calendar, until).await?,
        };
        if time_zone.is_some() && !outcome.is_new {
            self.require_time_zone(&outcome.value, &calendar, until).await?;
        }
        Ok(outcome)
    }

    async fn define_with_free_number(
        &self,
        name: &LedgerName,
        scale: u8,
        calendar: &Calendar,
        until: CallDeadline,
    ) -> Result<CreateOutcome<Ledger>, Error> {
        let mut numbers = candidates(name);
        loop {
            match self.find_ledger_by_name(name, until.left()).await? {
                Some(value) if value.scale == scale => return Ok(CreateOutcome { value, is_new: false }),
                Some(known) => return Err(exists_different(format!("{name} has the scale {}", known.scale))),
                None => {}
            }
            let Some(number) = numbers.next() else {
                let detail = format!("the numbers that follow from the name {name} are in use; give a free number");
                return Err(Error::refused(Code::ExistsDifferent, detail));
            };
            // A definition would turn the balances of raw accounts into money of the new ledger.
            if self.has_accounts(number, until).await? {
                continue;
            }
            // One transaction takes the name and the number, so the loser of a race for either has changed nothing.
            match self.define_numbered(&LedgerDefinition { name: name.clone(), number, scale }, calendar, until).await {
                Err(error) if error.code() == Some(Code::ExistsDifferent) => {}
                result => return result,
            }
        }
    }

    /// As [`Books::define_ledger`], but with a given number. Raw accounts that have this number become the ledger's.
    ///
    /// # Errors
    /// [`Code::ExistsDifferent`] if the name or the number has another definition.
    pub async fn define(
        &self,
        definition: &LedgerDefinition,
        deadline: Option<Duration>,
    ) -> Result<CreateOutcome<Ledger>, Error> {
        self.define_in_zone(&definition.name, definition.scale, Some(definition.number), None, deadline).await
    }

    async fn define_numbered(
        &self,
        definition: &LedgerDefinition,
        calendar: &Calendar,
        until: CallDeadline,
    ) -> Result<CreateOutcome<Ledger>, Error> {
        let value = Ledger::from(definition.clone());
        match self.find_ledger_by_name(&definition.name, until.left()).await? {
            Some(known) if known == value => return Ok(CreateOutcome { value, is_new: false }),
            Some(other) => {
                return Err(exists_different(format!("{other} is ledger {} with scale {}", other.number, other.scale)));
            }
            None => {}
        }
        let mut transaction = Transaction::define(new_id(), definition.clone());
        transaction.operations.extend(LedgerSetting::TimeZone.operations(definition.number, zone_value(calendar)));
        match self.transact(&transaction, until).await? {
            Status::Committed => {
                self.cache_ledger(&value);
                Ok(CreateOutcome { value, is_new: true })
            }
            Status::Rejected(Reason::ExistsDifferent) => {
                // A concurrent call may have made the same definition in another time zone.
                if self.find_ledger_by_name(&definition.name, until.left()).await?.as_ref() == Some(&value) {
                    return Ok(CreateOutcome { value, is_new: false });
                }
                Err(exists_different(format!("the number {} or the name {value} has another definition", value.number)))
            }
            status => Err(setting_error(status)),
        }
    }

    /// A ledger. A number without a definition is a ledger without a name, and with scale 0.
    ///
    /// # Errors
    /// [`Code::NoSuchLedger`] for an unknown name; its detail suggests `EUR` for `eur`. A user who is limited to some
    /// ledgers gets [`Code::Denied`] for every other name, defined or not.
    pub async fn ledger(&self, ledger: &LedgerRef, deadline: Option<Duration>) -> Result<Ledger, Error> {
        self.resolve(ledger, self.until(deadline)).await
    }

    pub(super) async fn resolve(&self, wanted: &LedgerRef, until: CallDeadline) -> Result<Ledger, Error> {
        match self.cached(wanted) {
            Some(ledger) => Ok(ledger),
            None => Box::pin(self.look_up(wanted, until)).await.inspect(|ledger| self.cache_ledger(ledger)),
        }
    }

    pub(super) fn cached(&self, wanted: &LedgerRef) -> Option<Ledger> {
        let cache = self.ledgers.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = cache.get(wanted)?;
        cached.expires_at.is_none_or(|end| Instant::now() < end).then(|| cached.ledger.clone())
    }

    async fn look_up(&self, wanted: &LedgerRef, until: CallDeadline) -> Result<Ledger, Error> {
        match wanted {
            LedgerRef::Name(name) => match self.find_ledger_by_name(name, until.left()).await? {
                Some(ledger) => Ok(ledger),
                None => Err(self.unknown_ledger_error(name, until).await),
            },
            LedgerRef::Number(number) => {
                match self.client.labels(&[AccountId::of_ledger(*number)], until.left()).await?.pop() {
                    Some(Some(Label::Ledger(definition))) => Ok(definition.into()),
                    _ => Ok(Ledger { name: None, number: *number, scale: 0 }),
                }
            }
        }
    }

    async fn find_ledger_by_name(
        &self,
        name: &LedgerName,
        deadline: Option<Duration>,
    ) -> Result<Option<Ledger>, Error> {
        if let Some(ledger) = self.cached(&name.clone().into()) {
            return Ok(Some(ledger));
        }
        let account = self.client.read_account(name.account(), deadline).await.account?;
        let definition = account.and_then(|account| LedgerDefinition::in_account(name, &account));
        Ok(definition.map(Ledger::from).inspect(|ledger| self.cache_ledger(ledger)))
    }

    /// The error for an unknown name. A definition is permanent, so the error must not suggest defining `eur` if `EUR`
    /// exists. Only the usual spellings are tried, because listing all ledgers would let one wrong request query every
    /// group.
    async fn unknown_ledger_error(&self, name: &LedgerName, until: CallDeadline) -> Error {
        let upper = name.as_str().to_ascii_uppercase();
        let lower = name.as_str().to_ascii_lowercase();
        let capitalised = upper.chars().take(1).chain(lower.chars().skip(1)).collect();
        let others = BTreeSet::from([upper, lower, capitalised]).into_iter().filter(|other| other != name.as_str());
        let deadline = until.left().min(Some(SUGGESTION_TIMEOUT));
        let found = join_all(
            others.map(|other| async move { self.find_ledger_by_name(&other.parse().ok()?, deadline).await.ok()? }),
        )
        .await;
        let similar = found.into_iter().flatten().next();
        let advice = |otherwise: &str| {
            similar
                .as_ref()
                .map_or(otherwise.to_owned(), |other| format!("did you mean {other}? Names are case-sensitive"))
        };
        // The ledgers that a user may not read look missing, so it must not be told that there is none.
        match self.client.grant(until.left().unwrap_or(GRANT_TIMEOUT)).await {
            Ok(grant) if grant.has_in_all_ledgers(Permission::Read) => {
                Error::refused(Code::NoSuchLedger, format!("no ledger is named {name}; {}", advice("define it first")))
            }
            Ok(_) => {
                let advice = advice("`access whoami` shows the user's ledgers");
                Error::refused(Code::Denied, format!("the user may read no ledger named {name}; {advice}"))
            }
            Err(_) => Status::Unavailable.into(),
        }
    }

    fn cache_ledger(&self, ledger: &Ledger) {
        let mut cache = self.ledgers.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.len() + 2 > CACHE_CAPACITY {
            cache.clear();
        }
        let expires_at = ledger.name.is_none().then(|| Instant::now() + UNDEFINED_LEDGER_TTL);
        for key in [LedgerRef::Number(ledger.number), ledger.into()] {
            cache.insert(key, CachedLedger { ledger: ledger.clone(), expires_at });
        }
    }

    /// The receipt of a record, in the scales of its ledgers.
    pub(super) async fn render(&self, stored: VerifiedRecord, until: CallDeadline) -> Result<Receipt, Error> {
        let mut ledgers = Ledgers::default();
        while let Some(wanted) = ledgers.missing(stored.ledgers()) {
            ledgers.0.push(self.resolve(&wanted, until).await?);
        }
        Ok(stored.receipt(&ledgers, false))
    }

    /// The posted debits and credits of a ledger by account code, at one moment during the call. Reads all its
    /// accounts.
    ///
    /// # Errors
    /// [`Code::Invalid`] if a sum exceeds 128 bits.
    pub async fn trial_balance(&self, ledger: &LedgerRef, deadline: Option<Duration>) -> Result<TrialBalance, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        let found = self.client.trial_balance(ledger.number, until.left()).await?;
        Ok(TrialBalance::of(ledger, &found))
    }
}

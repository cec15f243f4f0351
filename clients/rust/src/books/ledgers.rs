//! Defines and looks up ledgers, and adds them up.

use std::sync::PoisonError;
use std::time::Duration;

use drachma_payments::{Ledgers, Stored};
use drachma_types::ids::AccountId;
use drachma_types::model::{Label, LedgerDefinition, Reason, SCALE_LIMIT, Transaction};
use tokio::time::Instant;

use super::{Books, Code, Error, Ledger, LedgerRef, Made, Receipt, TrialBalance, Until};
use crate::{Status, new_id};

/// Maximum number of entries in the cache, which has two for each ledger.
const CACHED: usize = 4096;
/// How long a number counts as undefined before it is looked up again.
const UNDEFINED_FOR: Duration = Duration::from_secs(1);

impl Books {
    /// Gives a ledger its name and scale, for good. Needs a manager of all ledgers. Repeating it is harmless.
    ///
    /// # Errors
    /// [`Code::ExistsDifferent`] if the name or the number has another definition.
    pub async fn define(
        &self,
        definition: &LedgerDefinition,
        deadline: Option<Duration>,
    ) -> Result<Made<Ledger>, Error> {
        if definition.scale > SCALE_LIMIT {
            return Err(Error::refused(Code::Invalid, format!("a scale is at most {SCALE_LIMIT}")).at("/scale"));
        }
        let (until, value) = (self.until(deadline), Ledger::from(definition.clone()));
        let different = |detail: String| Error::refused(Code::ExistsDifferent, detail + "; a definition never changes");
        match self.resolve(&definition.name.clone().into(), until).await {
            Ok(known) if known == value => return Ok(Made { value, is_new: false }),
            Ok(it) => return Err(different(format!("{it} is ledger {} with scale {}", it.number, it.scale))),
            Err(error) if error.code() == Some(Code::NoSuchLedger) => {}
            Err(error) => return Err(error),
        }
        match self.client.transact(&Transaction::define(new_id(), definition.clone()), until.left()).await.status {
            Status::Committed => {
                self.remember(&value);
                Ok(Made { value, is_new: true })
            }
            Status::Rejected(Reason::ExistsDifferent) => {
                Err(different(format!("the number {} or the name {value} has another definition", value.number)))
            }
            status => Err(Error::of_creation(status)),
        }
    }

    /// A ledger. A number without a definition is a ledger without a name, and with scale 0.
    ///
    /// # Errors
    /// [`Code::NoSuchLedger`] for an unknown name.
    pub async fn ledger(&self, ledger: &LedgerRef, deadline: Option<Duration>) -> Result<Ledger, Error> {
        self.resolve(ledger, self.until(deadline)).await
    }

    pub(super) async fn resolve(&self, wanted: &LedgerRef, until: Until) -> Result<Ledger, Error> {
        match self.cached(wanted) {
            Some(ledger) => Ok(ledger),
            None => Box::pin(self.look_up(wanted, until)).await.inspect(|ledger| self.remember(ledger)),
        }
    }

    pub(super) fn cached(&self, wanted: &LedgerRef) -> Option<Ledger> {
        let cache = self.ledgers.lock().unwrap_or_else(PoisonError::into_inner);
        cache
            .get(wanted)
            .filter(|(_, end)| end.is_none_or(|end| Instant::now() < end))
            .map(|(ledger, _)| ledger.clone())
    }

    async fn look_up(&self, wanted: &LedgerRef, until: Until) -> Result<Ledger, Error> {
        match wanted {
            LedgerRef::Name(name) => {
                let account = self.client.read_account(name.account(), until.left()).await.account?;
                let definition = account.and_then(|account| LedgerDefinition::in_account(name, &account));
                let unknown =
                    || Error::refused(Code::NoSuchLedger, format!("no ledger is named {name}; define it first"));
                definition.map(Ledger::from).ok_or_else(unknown)
            }
            LedgerRef::Number(number) => {
                match self.client.labels(&[AccountId::of_ledger(*number)], until.left()).await?.pop() {
                    Some(Some(Label::Ledger(definition))) => Ok(definition.into()),
                    _ => Ok(Ledger { name: None, number: *number, scale: 0 }),
                }
            }
        }
    }

    fn remember(&self, ledger: &Ledger) {
        let mut cache = self.ledgers.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.len() + 2 > CACHED {
            cache.clear();
        }
        let end = ledger.name.is_none().then(|| Instant::now() + UNDEFINED_FOR);
        cache.extend([LedgerRef::Number(ledger.number), ledger.into()].map(|key| (key, (ledger.clone(), end))));
    }

    /// The receipt of a record, in the scales of its ledgers.
    pub(super) async fn render(&self, stored: Stored, until: Until) -> Result<Receipt, Error> {
        let mut ledgers = Ledgers::default();
        while let Some(wanted) = ledgers.missing(stored.ledgers()) {
            ledgers.0.push(self.resolve(&wanted, until).await?);
        }
        Ok(stored.receipt(&ledgers, false))
    }

    /// The posted debits and credits of a ledger by account code, at one moment during the call. Reads all its accounts.
    ///
    /// # Errors
    /// [`Code::Invalid`] if a sum exceeds 128 bits.
    pub async fn trial_balance(&self, ledger: &LedgerRef, deadline: Option<Duration>) -> Result<TrialBalance, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        let found = self.client.trial_balance(ledger.number, until.left()).await?;
        TrialBalance::of(ledger, &found)
    }
}

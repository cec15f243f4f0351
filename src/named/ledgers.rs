//! Looks up the ledgers of run files, to find the numbers of their accounts, and reports those that a backup lacks.

use std::collections::BTreeMap;
use std::time::Duration;

use drachma_client::books::{AccountRef, Books, Code, Ledger, LedgerName};
use drachma_formats::literals::{LedgerWord, Word};
use drachma_formats::run_file::{Action, Scenario};
use drachma_protocol::ids::AccountId;

use super::request;
use crate::cli::exit::Failure;

/// The ledgers of a scenario's named rows.
#[derive(Debug, Default)]
pub struct Ledgers(BTreeMap<LedgerWord, Ledger>);

impl Ledgers {
    /// Looks them up.
    ///
    /// # Errors
    /// Exit status 2 with the first row of a ledger that is not defined; 3 if a group does not respond in time.
    pub async fn of(books: &Books, scenario: &Scenario, timeout: Option<Duration>) -> Result<Ledgers, Failure> {
        let mut ledgers = BTreeMap::new();
        for row in scenario.named_rows() {
            let Some((word, _)) = words(&row.action).filter(|(word, _)| !ledgers.contains_key(word)) else { continue };
            let ledger = match word.number() {
                // Its amounts are smallest units, whatever its definition says.
                Some(number) => Ledger { name: None, number, scale: 0 },
                None => books.ledger(&request::ledger(&word), timeout).await.map_err(|error| {
                    let at = (error.code() == Some(Code::NoSuchLedger)).then(|| scenario.place(row.index));
                    Failure { at, ..error.into() }
                })?,
            };
            ledgers.insert(word, ledger);
        }
        Ok(Ledgers(ledgers))
    }

    /// The ledger of a named row, with its valid accounts.
    pub fn named(&self, action: &Action) -> Option<(&Ledger, Vec<AccountRef>)> {
        let (ledger, accounts) = words(action)?;
        let accounts = accounts.into_iter().filter_map(|word| request::account(&ledger, word).ok()).collect();
        Some((self.0.get(&ledger)?, accounts))
    }

    /// The accounts of any row.
    pub fn accounts(&self, action: &Action) -> Vec<AccountId> {
        match self.named(action) {
            Some((ledger, accounts)) => accounts.iter().map(|account| account.id(ledger.number)).collect(),
            None => action.accounts().collect(),
        }
    }
}

/// The message for a name that is not among the ledgers that a backup has `defined`.
pub fn not_in_backup(name: &LedgerName, defined: impl IntoIterator<Item = LedgerName>) -> String {
    let similar = defined.into_iter().find(|other| other.as_str().eq_ignore_ascii_case(name.as_str()));
    let advice = similar.map(|other| format!("; did you mean {other}?")).unwrap_or_default();
    format!("the backup has no ledger named {name} at that moment{advice}")
}

/// The ledger and the accounts of a named row.
fn words(action: &Action) -> Option<(LedgerWord, Vec<&Word>)> {
    match action {
        Action::Pay(payment) => {
            Some((payment.ledger.clone(), payment.transfers.iter().flat_map(|[from, to, _]| [from, to]).collect()))
        }
        Action::Balance(ledger, account) => Some((LedgerWord::Name(ledger.clone()), vec![account])),
        _ => None,
    }
}
